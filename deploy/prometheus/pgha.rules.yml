# Alerts for Prometheus. docs/monitoring.md says what to do for each. The scrape job is `pgha`, with all members of one cluster; for several
# clusters give each target a label `cluster`.
groups:
  - name: pgha
    rules:
      - alert: PghaNoPrimary
        expr: sum by (cluster) (pgha_gate_open) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: No member takes writes
      - alert: PghaNoQuorum
        expr: max by (cluster) (pgha_quorum) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: Most members are away, and none can become primary
      - alert: PghaMemberDown
        expr: up{job="pgha"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not answer'
      - alert: PghaMemberUnwell
        expr: pgha_is_healthy == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL of {{ $labels.instance }} serves nothing
      - alert: PghaReplicaBehind
        expr: pgha_replay_lag_bytes > 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is {{ $value | humanize1024 }}B behind'
      - alert: PghaPrimaryChanged
        expr: max by (cluster) (changes(pgha_epoch[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: Another epoch began
      - alert: PghaClientsRefused
        expr: increase(pgha_proxy_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Clients of {{ $labels.instance }} waited in vain
      - alert: PghaCommitsUnconfirmed
        expr: increase(pgha_proxy_unconfirmed_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Commits at {{ $labels.instance }} did not wait for their replicas
      - alert: PghaPoolFull
        expr: pgha_pool_waiting > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Clients of the {{ $labels.port }} pooler at {{ $labels.instance }} wait for a session
      - alert: PghaCertificateEnds
        # Of a certificate that lives for days only, a fifth of its life has to be left.
        expr: >-
          pgha_certificate_end_timestamp_seconds - time() <
          clamp_max((pgha_certificate_end_timestamp_seconds - pgha_certificate_start_timestamp_seconds) / 5, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}
      - alert: PghaReplicaNotStreaming
        expr: max by (cluster, member) (pgha_member_streaming) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.member }} does not stream from the primary'
      - alert: PghaWritesLost
        expr: >-
          max by (cluster, cause) (pgha_last_change_lost_bytes) > 0
          unless max by (cluster, cause) (pgha_last_change_lost_commits) == 0
          unless max by (cluster, cause) (pgha_last_change_lost_bytes) == max by (cluster, cause) (pgha_last_change_lost_bytes offset 1h)
        labels: {severity: warning}
        annotations:
          summary: The last change of primary lost {{ $value | humanize1024 }}B of WAL
      - alert: PghaStatisticsMissing
        expr: pg_up == 0 and on (cluster, instance) pgha_is_healthy == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL of {{ $labels.instance }} does not tell its statistics
      - alert: PghaConnectionsNearLimit
        expr: >-
          sum without (datname, state, wait_event_type) (pg_stat_activity_count)
          > 0.9 * (pg_settings_max_connections - pg_settings_superuser_reserved_connections)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL of {{ $labels.instance }} has {{ $value }} connections, and soon takes no more
      - alert: PghaLongTransaction
        expr: pg_long_running_transactions_oldest_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A transaction at {{ $labels.instance }} is open for {{ $value | humanizeDuration }}
      - alert: PghaWraparoundNear
        expr: >-
          max by (cluster, datname) (pg_database_wraparound_age_datfrozenxid_seconds) > 1e9
          or max by (cluster, datname) (pg_database_wraparound_age_datminmxid_seconds) > 1e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The database {{ $labels.datname }} has used {{ $value | humanize }} of 2.1G transactions without being frozen
      - alert: PghaVacuumHeld
        expr: pgha_vacuum_held_transactions > 2e8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Something at {{ $labels.instance }} holds vacuum back by {{ $value | humanize }} transactions
      - alert: PghaLockQueue
        expr: min_over_time(pgha_lock_queue_sessions[1m]) > 0 or increase(pgha_lock_queues_cancelled_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sessions at {{ $labels.instance }} have queued behind a statement that waits for a table
      - alert: PghaSortsDifferently
        expr: pgha_sorts_differently == 1 or pgha_stale_indexes > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sorts text in another order than the indexes have'
      - alert: PghaDamagedPages
        expr: increase(pgha_damage_found_total[1h]) > 0 or pgha_damaged_pages > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has damaged pages, or had some within the last hour'
      - alert: PghaSlotKeepsWal
        expr: pg_replication_slots_pg_wal_lsn_diff > 8 * 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The slot {{ $labels.slot_name }} at {{ $labels.instance }} keeps {{ $value | humanize1024 }}B of WAL
      - alert: PghaDiskLow
        expr: pgha_disk_spare_bytes > 0 and pgha_disk_spare_bytes < pgha_disk_total_bytes / 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk with {{ $labels.holds }} at {{ $labels.instance }} has {{ $value | humanize1024 }}B left
      - alert: PghaDiskFull
        expr: pgha_disk_spare_bytes == 0 or pgha_disk_full_in_seconds < 6 * 3600
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk with {{ $labels.holds }} at {{ $labels.instance }} is full, or will be within six hours
      - alert: PghaArchiverFails
        expr: increase(pg_stat_archiver_failed_count[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: PostgreSQL of {{ $labels.instance }} cannot archive its WAL
      - alert: PghaBackupProblem
        expr: max by (cluster) (pgha_backup_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Something is wrong with the backups
      - alert: PghaBackupOld
        expr: time() - max by (cluster) (pgha_backup_last_end_timestamp_seconds) > 8 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The last backup is {{ $value | humanizeDuration }} old
      - alert: PghaBackupUnproven
        expr: time() - max by (cluster) (pgha_backup_proof_timestamp_seconds) > 15 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No backup was restored for {{ $value | humanizeDuration }} to prove that it can be
