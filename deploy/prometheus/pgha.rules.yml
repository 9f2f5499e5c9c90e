# Prometheus alert rules for pgha. The annotation `runbook` names the page of the manual that explains what to do.
# The rules expect a scrape job named `pgha` that includes all members. To monitor several clusters, give each target
# a `cluster` label.
# Only a problem of `pgha-ctl doctor` is `critical`.
groups:
  - name: pgha
    rules:
      # These series exist only while their condition holds. They precede the alerts that use them.
      # Like `pgha-ctl doctor`, this prefers the view of members that have a quorum. If all members are down, the last
      # findings stay, and there is no primary.
      - record: pgha:findings
        expr: >-
          max by (cluster, check, level) (
            pgha_findings > 0 unless on (cluster, instance) (pgha_quorum == 0 and on (cluster) pgha_quorum == 1)
            or pgha:findings and on (cluster) max by (cluster) (up{job="pgha"}) == 0
            or label_replace(label_replace(
              1 - max by (cluster) (up{job="pgha"}) == 1, "check", "primary", "", ""), "level", "problem", "", "")
          )
      - record: pgha:standby_cluster
        expr: min by (cluster) (pgha_standby_cluster) == 1
      - record: pgha:member_in_maintenance
        expr: max by (cluster, member) (pgha_member_maintenance and on (cluster, instance) pgha_quorum == 1) == 1
      # A member that is down cannot report its name, so this remembers the name for 7 days.
      - record: pgha:instance_in_maintenance
        expr: max by (cluster, instance) (last_over_time(pgha_info[7d]) and on (cluster, member) pgha:member_in_maintenance)
      - alert: PghaNoPrimary
        expr: pgha:findings{level="problem", check="primary"}
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: Clients cannot write
          runbook: docs/troubleshooting.md#no-primary
      - alert: PghaProblem
        expr: pgha:findings{level="problem", check!="primary"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'pgha-ctl doctor reports a problem: {{ $labels.check }}'
          runbook: docs/troubleshooting.md#findings
      - alert: PghaWarning
        expr: pgha:findings{level="warning"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'pgha-ctl doctor warns: {{ $labels.check }}'
          runbook: docs/troubleshooting.md#findings
      - alert: PghaMemberDown
        expr: up{job="pgha"} == 0 unless on (cluster, instance) pgha:instance_in_maintenance
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaReplicaBehind
        expr: pgha_replay_lag_bytes > 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replication lag on {{ $labels.instance }} is {{ $value | humanize1024 }}B
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaPrimaryChanged
        expr: max by (cluster) (changes(pgha_epoch[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: A failover, switchover or primary restart occurred
          runbook: docs/failover.md#finding-out-what-happened
      - alert: PghaClientsRefused
        expr: increase(pgha_proxy_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refused client connections'
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaPoolFull
        expr: pgha_pool_waiting > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.port }} connection pool on {{ $labels.instance }} is exhausted
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaStatisticsMissing
        expr: pg_up == 0 and on (cluster, instance) pgha_is_healthy == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Could not read PostgreSQL statistics on {{ $labels.instance }}
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaConnectionsNearLimit
        expr: >-
          sum without (datname, state, wait_event_type) (pg_stat_activity_count)
          > 0.9 * (pg_settings_max_connections - pg_settings_superuser_reserved_connections)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL on {{ $labels.instance }} has {{ $value }} connections and is near max_connections
          runbook: docs/monitoring.md#other-alerts
      - alert: PghaLongTransaction
        expr: pg_long_running_transactions_oldest_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}
          runbook: docs/troubleshooting.md#blocked-vacuum-and-transaction-id-wraparound
      - alert: PghaDamagedPages
        expr: increase(pgha_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Corrupt pages were found on {{ $labels.instance }}
          runbook: docs/troubleshooting.md#corrupt-pages
      - alert: PghaSlotKeepsWal
        expr: pg_replication_slots_pg_wal_lsn_diff > 8 * 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replication slot {{ $labels.slot_name }} on {{ $labels.instance }} retains {{ $value | humanize1024 }}B of WAL
          runbook: docs/troubleshooting.md#release-retained-wal
      - alert: PghaBackupOld
        # The timestamp is 0 until the first backup ends. PghaProblem reports one that fails or is overdue.
        expr: >-
          time() - max by (cluster) (pgha_backup_last_end_timestamp_seconds != 0) > 8 * 86400
          unless on (cluster) pgha:standby_cluster
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The latest backup is {{ $value | humanizeDuration }} old
          runbook: docs/backup.md#monitor-backups
      - alert: PghaBackupUnproven
        expr: >-
          time() - max by (cluster) (pgha_backup_proof_timestamp_seconds) > 15 * 86400
          unless on (cluster) pgha:standby_cluster
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last successful test restore was {{ $value | humanizeDuration }} ago
          runbook: docs/backup.md#test-restores
