# Prometheus alert rules for pgha. docs/monitoring.md explains how to respond to each alert.
# The rules expect a scrape job named `pgha` that includes all members. To monitor several clusters, give each target
# a `cluster` label.
# Severities follow `pgha-ctl doctor`: a problem is `critical`, and a warning is `warning`.
groups:
  - name: pgha
    rules:
      # These three series exist only while their condition holds. They precede the alerts that use them.
      # A member without a quorum may have an outdated view, which must not suppress an alert.
      - record: pgha:standby_cluster
        expr: min by (cluster) (pgha_standby_cluster) == 1
      - record: pgha:member_in_maintenance
        expr: max by (cluster, member) (pgha_member_maintenance and on (cluster, instance) pgha_quorum == 1) == 1
      # A member that is down cannot report its name, so this remembers the name for 7 days.
      - record: pgha:instance_in_maintenance
        expr: max by (cluster, instance) (last_over_time(pgha_info[7d]) and on (cluster, member) pgha:member_in_maintenance)
      - alert: PghaNoPrimary
        # Allows 2 minutes for the promotion of a standby cluster, and for planned work on the last primary.
        # After a switchover, the new primary may not have been scraped yet.
        expr: >-
          sum by (cluster) (pgha_gate_open) == 0
          unless on (cluster) max_over_time(pgha:standby_cluster[2m])
          unless on (cluster) (max_over_time(pgha_gate_open[2m]) == 1 and on (cluster, instance) pgha:instance_in_maintenance)
          unless on (cluster) time() - pgha_last_change_timestamp_seconds{cause="switchover"} < 120
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: No member is accepting writes
      - alert: PghaCommitsBlocked
        expr: max by (cluster) (pgha_commits_blocked) == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The primary cannot complete commits
      - alert: PghaNoQuorum
        expr: max by (cluster) (pgha_quorum) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no quorum and cannot accept writes
      - alert: PghaMemberDown
        expr: up{job="pgha"} == 0 unless on (cluster, instance) pgha:instance_in_maintenance
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Member {{ $labels.instance }} is unreachable
      - alert: PghaMemberUnwell
        expr: pgha_is_healthy == 0 unless on (cluster, instance) pgha:instance_in_maintenance
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: PostgreSQL on {{ $labels.instance }} is not serving clients
      - alert: PghaReplicaBehind
        expr: pgha_replay_lag_bytes > 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replication lag on {{ $labels.instance }} is {{ $value | humanize1024 }}B
      - alert: PghaPrimaryChanged
        expr: max by (cluster) (changes(pgha_epoch[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: A failover, switchover or primary restart occurred
      - alert: PghaClientsRefused
        expr: increase(pgha_proxy_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refused client connections'
      - alert: PghaPoolFull
        expr: pgha_pool_waiting > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.port }} connection pool on {{ $labels.instance }} is exhausted
      - alert: PghaCertificateEnds
        # Fires 14 days before expiry, or with 20% of the lifetime left for a short-lived certificate.
        expr: >-
          pgha_certificate_end_timestamp_seconds - time() <
          clamp_max((pgha_certificate_end_timestamp_seconds - pgha_certificate_start_timestamp_seconds) / 5, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
      - alert: PghaReplicaNotStreaming
        expr: max by (cluster, member) (pgha_member_streaming) == 0 unless on (cluster, member) pgha:member_in_maintenance
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.member }} is not streaming
      - alert: PghaMaintenanceLong
        # Looks back 15 minutes, so that a clone that keeps failing and starting again counts as one.
        expr: >-
          max by (cluster, member) (pgha_member_streaming) == 0
          and on (cluster, member) max_over_time(pgha:member_in_maintenance[15m])
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.member }} has been out of service for more than 4 hours
      - alert: PghaStandbyNotStreaming
        # At least one member must be expected to stream. None is during the first clone.
        expr: >-
          max by (cluster) (pgha_member_streaming) == 0
          and on (cluster) pgha:standby_cluster
          and on (cluster) (pgha_member_streaming unless on (cluster, member) pgha:member_in_maintenance)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The standby cluster is not streaming from its source
      - alert: PghaCommitsUnprotected
        expr: max by (cluster) (pgha_commits_wait_for == 0 and pgha_sync_expected == 1 and pgha_gate_open == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Commits wait for no standby, and may exist on one host only
      - alert: PghaWritesLost
        expr: >-
          max by (cluster, cause) (pgha_last_change_lost_bytes) > 0
          unless max by (cluster, cause) (pgha_last_change_lost_commits) == 0
          unless max by (cluster, cause) (pgha_last_change_lost_bytes) == max by (cluster, cause) (pgha_last_change_lost_bytes offset 1h)
        labels: {severity: warning}
        annotations:
          summary: The last failover lost {{ $value | humanize1024 }}B of WAL
      - alert: PghaStatisticsMissing
        expr: pg_up == 0 and on (cluster, instance) pgha_is_healthy == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Could not read PostgreSQL statistics on {{ $labels.instance }}
      - alert: PghaConnectionsNearLimit
        expr: >-
          sum without (datname, state, wait_event_type) (pg_stat_activity_count)
          > 0.9 * (pg_settings_max_connections - pg_settings_superuser_reserved_connections)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL on {{ $labels.instance }} has {{ $value }} connections and is near max_connections
      - alert: PghaLongTransaction
        expr: pg_long_running_transactions_oldest_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}
      - alert: PghaWraparoundNear
        expr: >-
          max by (cluster, datname) (pg_database_wraparound_age_datfrozenxid_seconds) > 1e9
          or max by (cluster, datname) (pg_database_wraparound_age_datminmxid_seconds) > 1e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Database {{ $labels.datname }} is at risk of wraparound (age {{ $value | humanize }} of 2.1G)
      - alert: PghaVacuumHeld
        expr: pgha_vacuum_held_transactions > 2e8
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Vacuum on {{ $labels.instance }} is held back by {{ $value | humanize }} transactions
      - alert: PghaLockQueue
        expr: min_over_time(pgha_lock_queue_sessions[1m]) > 0 or increase(pgha_lock_queues_cancelled_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Sessions on {{ $labels.instance }} were blocked behind a statement waiting for a table lock
      - alert: PghaSortsDifferently
        expr: pgha_sorts_differently == 1 or pgha_stale_indexes > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Collation mismatch on {{ $labels.instance }}
      - alert: PghaDamagedPages
        expr: increase(pgha_damage_found_total[1h]) > 0 or pgha_damaged_pages > 0
        labels: {severity: critical}
        annotations:
          summary: Corrupt pages were found on {{ $labels.instance }}
      - alert: PghaSlotKeepsWal
        expr: pg_replication_slots_pg_wal_lsn_diff > 8 * 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replication slot {{ $labels.slot_name }} on {{ $labels.instance }} retains {{ $value | humanize1024 }}B of WAL
      - alert: PghaDiskLow
        expr: pgha_disk_spare_bytes > 0 and pgha_disk_spare_bytes < pgha_disk_total_bytes / 20
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.holds }} disk on {{ $labels.instance }} has {{ $value | humanize1024 }}B free
      - alert: PghaDiskFull
        # A clone looks like rapid growth, and stays in the forecast for some minutes after it ends.
        expr: >-
          pgha_disk_spare_bytes == 0
          or (pgha_disk_full_in_seconds < 6 * 3600 unless on (cluster, instance) max_over_time(pgha:instance_in_maintenance[10m]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.holds }} disk on {{ $labels.instance }} is full or will be full within 6 hours
      - alert: PghaArchiverFails
        # PostgreSQL counts no failure if the command hangs, is killed or is not found.
        expr: >-
          (increase(pg_stat_archiver_failed_count[5m]) > 0 unless on (cluster, instance) pgha:instance_in_maintenance)
          or (pgha_archive_wait_seconds > 300 and pgha_is_primary == 1)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: WAL archiving is failing on {{ $labels.instance }}
      - alert: PghaBackupProblem
        expr: max by (cluster) (pgha_backup_problems) > 0 unless on (cluster) pgha:standby_cluster
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Backups need attention
      - alert: PghaBackupOld
        # The timestamp is 0 until the first backup ends. PghaBackupProblem reports one that fails or is overdue.
        expr: >-
          time() - max by (cluster) (pgha_backup_last_end_timestamp_seconds != 0) > 8 * 86400
          unless on (cluster) pgha:standby_cluster
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The latest backup is {{ $value | humanizeDuration }} old
      - alert: PghaBackupUnproven
        expr: >-
          time() - max by (cluster) (pgha_backup_proof_timestamp_seconds) > 15 * 86400
          unless on (cluster) pgha:standby_cluster
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last successful test restore was {{ $value | humanizeDuration }} ago
