# promtool test rules pgha.test.yml
rule_files: [pgha.rules.yml]
evaluation_interval: 15s
tests:
  - name: failover to a replica
    interval: 15s
    input_series:
      - {series: 'pgha_gate_open{job="pgha",instance="n1"}', values: '1x8 0x40'}
      - {series: 'pgha_gate_open{job="pgha",instance="n2"}', values: '0x20 1x28'}
      - {series: 'pgha_epoch{job="pgha",instance="n2"}', values: '1x20 2x28'}
      - {series: 'pgha_quorum{job="pgha",instance="n2"}', values: '1x48'}
    alert_rule_test:
      - {alertname: PghaNoPrimary, eval_time: 1m, exp_alerts: []}
      - alertname: PghaNoPrimary
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No member is accepting writes}
      - {alertname: PghaNoPrimary, eval_time: 8m, exp_alerts: []}
      - alertname: PghaPrimaryChanged
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations: {summary: 'A failover, switchover or primary restart occurred'}
      - {alertname: PghaNoQuorum, eval_time: 8m, exp_alerts: []}
  - name: one of two clusters has no primary
    interval: 15s
    input_series:
      - {series: 'pgha_gate_open{cluster="a",instance="a1"}', values: '1x20'}
      - {series: 'pgha_gate_open{cluster="b",instance="b1"}', values: '0x20'}
      - {series: 'pgha_quorum{cluster="b",instance="b1"}', values: '0x20'}
    alert_rule_test:
      - alertname: PghaNoPrimary
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations: {summary: No member is accepting writes}
      - alertname: PghaNoQuorum
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations: {summary: The cluster has no quorum and cannot accept writes}
  - name: members
    interval: 1m
    input_series:
      - {series: 'up{job="pgha",instance="n1"}', values: '0x30'}
      - {series: 'pgha_is_healthy{instance="n2"}', values: '0x30'}
      - {series: 'pgha_replay_lag_bytes{instance="n2"}', values: '536870912x30'}
      - {series: 'pgha_proxy_refused_total{instance="n2"}', values: '0x10 3x20'}
      - {series: 'pgha_pool_waiting{instance="n2",port="read-write"}', values: '4x30'}
      - {series: 'pgha_certificate_start_timestamp_seconds{instance="n2"}', values: '-864000x30'}
      - {series: 'pgha_certificate_end_timestamp_seconds{instance="n2"}', values: '86400x30'}
      # A one-day certificate with most of its lifetime left must not fire.
      - {series: 'pgha_certificate_start_timestamp_seconds{instance="n3"}', values: '0x30'}
      - {series: 'pgha_certificate_end_timestamp_seconds{instance="n3"}', values: '86400x30'}
    alert_rule_test:
      - alertname: PghaMemberDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: pgha, instance: n1}
            exp_annotations: {summary: Member n1 is unreachable}
      - alertname: PghaMemberUnwell
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2}
            exp_annotations: {summary: PostgreSQL on n2 is not serving clients}
      - alertname: PghaReplicaBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: Replication lag on n2 is 512MiB}
      - alertname: PghaClientsRefused
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: n2 refused client connections}
      - alertname: PghaPoolFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2, port: read-write}
            exp_annotations: {summary: The read-write connection pool on n2 is exhausted}
      - alertname: PghaCertificateEnds
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: The certificate of n2 expires in 23h 48m 0s}
  - name: replication and data loss
    interval: 1m
    input_series:
      - {series: 'pgha_member_streaming{instance="n1",member="n2"}', values: '1x10 0x80'}
      - {series: 'pgha_member_streaming{instance="n2",member="n2"}', values: '1x20 0x70'}
      - {series: 'pgha_member_streaming{instance="n1",member="n3"}', values: '0x90'}
      - {series: 'pgha_member_streaming{instance="n2",member="n3"}', values: '1x90'}
      - {series: 'pgha_last_change_lost_bytes{instance="n1",cause="lease_expired"}', values: '0x20 4096x110'}
      - {series: 'pgha_last_change_lost_bytes{cluster="b",instance="b1",cause="released"}', values: '0x20 160x110'}
      - {series: 'pgha_last_change_lost_commits{cluster="b",instance="b1",cause="released"}', values: '_x20 0x110'}
    alert_rule_test:
      - {alertname: PghaReplicaNotStreaming, eval_time: 30m, exp_alerts: []}
      - alertname: PghaReplicaNotStreaming
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, member: n2}
            exp_annotations: {summary: Replica n2 is not streaming}
      - {alertname: PghaWritesLost, eval_time: 10m, exp_alerts: []}
      - alertname: PghaWritesLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cause: lease_expired}
            exp_annotations: {summary: The last failover lost 4kiB of WAL}
      - {alertname: PghaWritesLost, eval_time: 100m, exp_alerts: []}
  - name: PostgreSQL
    interval: 1m
    input_series:
      - {series: 'pg_up{instance="n1"}', values: '0x30'}
      - {series: 'pgha_is_healthy{instance="n1"}', values: '1x30'}
      - {series: 'pg_up{instance="n2"}', values: '0x30'}
      - {series: 'pgha_is_healthy{instance="n2"}', values: '0x30'}
      - {series: 'pg_stat_activity_count{instance="n1",datname="a",state="idle",wait_event_type="Client"}', values: '50x30'}
      - {series: 'pg_stat_activity_count{instance="n1",datname="b",state="active",wait_event_type=""}', values: '40x30'}
      - {series: 'pg_settings_max_connections{instance="n1"}', values: '100x10 200x20'}
      - {series: 'pg_settings_superuser_reserved_connections{instance="n1"}', values: '3x30'}
      - {series: 'pg_long_running_transactions_oldest_timestamp_seconds{instance="n1"}', values: '7200x30'}
      - {series: 'pg_database_wraparound_age_datfrozenxid_seconds{instance="n1",datname="a"}', values: '1200000000x30'}
      - {series: 'pg_database_wraparound_age_datminmxid_seconds{instance="n1",datname="a"}', values: '7x30'}
      - {series: 'pg_database_wraparound_age_datfrozenxid_seconds{instance="n1",datname="b"}', values: '200000000x30'}
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{instance="n1",slot_name="backup",database=""}', values: '10737418240x30'}
      - {series: 'pgha_vacuum_held_transactions{instance="n1"}', values: '300000000x30'}
      - {series: 'pgha_lock_queue_sessions{instance="n1"}', values: '0x10 50x19'}
      - {series: 'pgha_sorts_differently{instance="n2"}', values: '1x30'}
      - {series: 'pgha_damaged_pages{instance="n2"}', values: '0x30'}
      - {series: 'pgha_damage_found_total{instance="n2"}', values: '0x10 1x19'}
      - {series: 'pgha_disk_total_bytes{instance="n1",holds="data"}', values: '107374182400x30'}
      - {series: 'pgha_disk_spare_bytes{instance="n1",holds="data"}', values: '1073741824x10 0x19'}
      - {series: 'pgha_disk_full_in_seconds{instance="n2",holds="WAL"}', values: '90000x10 3600x19'}
      - {series: 'pg_stat_archiver_failed_count{instance="n1"}', values: '0+3x30'}
      - {series: 'pg_stat_archiver_failed_count{instance="n2"}', values: '5x30'}
    alert_rule_test:
      - alertname: PghaStatisticsMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: Could not read PostgreSQL statistics on n1}
      - alertname: PghaConnectionsNearLimit
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: PostgreSQL on n1 has 90 connections and is near max_connections}
      - {alertname: PghaConnectionsNearLimit, eval_time: 20m, exp_alerts: []}
      - alertname: PghaLongTransaction
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: A transaction on n1 has been open for 2h 0m 0s}
      - alertname: PghaWraparoundNear
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, datname: a}
            exp_annotations: {summary: Database a is at risk of wraparound (age 1.2G of 2.1G)}
      - alertname: PghaVacuumHeld
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations: {summary: Vacuum on n1 is held back by 300M transactions}
      - {alertname: PghaLockQueue, eval_time: 9m, exp_alerts: []}
      - alertname: PghaLockQueue
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations: {summary: Sessions on n1 were blocked behind a statement waiting for a table lock}
      - alertname: PghaSortsDifferently
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2}
            exp_annotations: {summary: Collation mismatch on n2}
      - {alertname: PghaDamagedPages, eval_time: 9m, exp_alerts: []}
      - alertname: PghaDamagedPages
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2}
            exp_annotations: {summary: Corrupt pages were found on n2}
      - alertname: PghaDiskLow
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, holds: data}
            exp_annotations: {summary: The data disk on n1 has 1GiB free}
      - {alertname: PghaDiskFull, eval_time: 9m, exp_alerts: []}
      - alertname: PghaDiskFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, holds: data}
            exp_annotations: {summary: The data disk on n1 is full or will be full within 6 hours}
          - exp_labels: {severity: critical, instance: n2, holds: WAL}
            exp_annotations: {summary: The WAL disk on n2 is full or will be full within 6 hours}
      - alertname: PghaSlotKeepsWal
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, slot_name: backup}
            exp_annotations: {summary: Replication slot backup on n1 retains 10GiB of WAL}
      - alertname: PghaArchiverFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations: {summary: WAL archiving is failing on n1}
  - name: a re-clone pages only if the member does not stream afterward
    interval: 1m
    input_series:
      - {series: 'pgha_quorum{instance="n1"}', values: '1x90'}
      - {series: 'pgha_info{instance="n2",member="db2"}', values: '1x90'}
      - {series: 'pgha_member_maintenance{instance="n1",member="db2"}', values: '1x60 0x29'}
      - {series: 'pgha_member_streaming{instance="n1",member="db2"}', values: '0x90'}
      - {series: 'pgha_is_healthy{instance="n2"}', values: '0x90'}
      - {series: 'pgha_disk_full_in_seconds{instance="n2",holds="data"}', values: '_x4 3600x85'}
      - {series: 'pgha_disk_spare_bytes{instance="n2",holds="WAL"}', values: '4096x40 0x5 4096x43'}
      - {series: 'pg_stat_archiver_failed_count{instance="n2"}', values: '0+3x50 150x39'}
    alert_rule_test:
      - {alertname: PghaMemberUnwell, eval_time: 65m, exp_alerts: []}
      - {alertname: PghaReplicaNotStreaming, eval_time: 65m, exp_alerts: []}
      - {alertname: PghaArchiverFails, eval_time: 40m, exp_alerts: []}
      - {alertname: PghaDiskFull, eval_time: 30m, exp_alerts: []}
      - alertname: PghaDiskFull
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2, holds: WAL}
            exp_annotations: {summary: The WAL disk on n2 is full or will be full within 6 hours}
      - {alertname: PghaDiskFull, eval_time: 68m, exp_alerts: []}
      - alertname: PghaDiskFull
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2, holds: data}
            exp_annotations: {summary: The data disk on n2 is full or will be full within 6 hours}
      - alertname: PghaMemberUnwell
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n2}
            exp_annotations: {summary: PostgreSQL on n2 is not serving clients}
      - alertname: PghaReplicaNotStreaming
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: critical, member: db2}
            exp_annotations: {summary: Replica db2 is not streaming}
  - name: a drained member is down, and so is its namesake in another cluster
    interval: 1m
    input_series:
      - {series: 'pgha_quorum{cluster="a",instance="a1"}', values: '1x260'}
      - {series: 'pgha_member_maintenance{cluster="a",instance="a1",member="db2"}', values: '0x2 1x257'}
      - {series: 'pgha_member_streaming{cluster="a",instance="a1",member="db2"}', values: '1x2 0x257'}
      - {series: 'pgha_info{cluster="a",instance="a2",member="db2"}', values: '1x2 stale'}
      - {series: 'up{job="pgha",cluster="a",instance="a2"}', values: '1x2 0x257'}
      - {series: 'pgha_quorum{cluster="b",instance="b3"}', values: '0x260'}
      - {series: 'pgha_member_maintenance{cluster="b",instance="b3",member="db2"}', values: '1x260'}
      - {series: 'pgha_info{cluster="b",instance="b2",member="db2"}', values: '1x2 stale'}
      - {series: 'up{job="pgha",cluster="b",instance="b2"}', values: '1x2 0x257'}
    alert_rule_test:
      - alertname: PghaMemberDown
        eval_time: 3h
        exp_alerts:
          - exp_labels: {severity: critical, job: pgha, cluster: b, instance: b2}
            exp_annotations: {summary: Member b2 is unreachable}
      - {alertname: PghaReplicaNotStreaming, eval_time: 3h, exp_alerts: []}
      - {alertname: PghaMaintenanceLong, eval_time: 3h, exp_alerts: []}
      - alertname: PghaMaintenanceLong
        eval_time: 250m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a, member: db2}
            exp_annotations: {summary: Replica db2 has been out of service for more than 4 hours}
  - name: a switchover or rolling restart has 2 minutes to bring back a primary
    interval: 15s
    input_series:
      - {series: 'pgha_quorum{instance="n1"}', values: '1x30'}
      - {series: 'pgha_info{instance="n1",member="db1"}', values: '1x30'}
      - {series: 'pgha_member_maintenance{instance="n1",member="db1"}', values: '0x4 1x25'}
      - {series: 'pgha_gate_open{instance="n1"}', values: '1x4 0x25'}
    alert_rule_test:
      - {alertname: PghaNoPrimary, eval_time: 90s, exp_alerts: []}
      - {alertname: PghaNoPrimary, eval_time: 165s, exp_alerts: []}
      - alertname: PghaNoPrimary
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No member is accepting writes}
  - name: the old primary is scraped after a switchover, before the new one
    interval: 15s
    input_series:
      - {series: 'pgha_gate_open{instance="n1"}', values: '1x4 0x10'}
      - {series: 'pgha_gate_open{instance="n2"}', values: '0x8 1x6'}
      - {series: 'pgha_last_change_timestamp_seconds{instance="n1",cause="switchover"}', values: '_x5 70x10'}
    alert_rule_test:
      - {alertname: PghaNoPrimary, eval_time: 2m, exp_alerts: []}
  - name: the primary fails while another member is in maintenance
    interval: 15s
    input_series:
      - {series: 'pgha_quorum{instance="n2"}', values: '1x10'}
      - {series: 'pgha_info{instance="n1",member="db1"}', values: '1x10'}
      - {series: 'pgha_info{instance="n2",member="db2"}', values: '1x10'}
      - {series: 'pgha_member_maintenance{instance="n2",member="db2"}', values: '1x10'}
      - {series: 'pgha_gate_open{instance="n1"}', values: '1x4 0x5'}
      - {series: 'pgha_gate_open{instance="n2"}', values: '0x10'}
    alert_rule_test:
      - alertname: PghaNoPrimary
        eval_time: 90s
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No member is accepting writes}
  - name: a standby cluster clones, streams, loses its source and is promoted
    interval: 1m
    input_series:
      - {series: 'pgha_standby_cluster{instance="n1"}', values: '1x70 0x20'}
      - {series: 'pgha_quorum{instance="n1"}', values: '1x90'}
      - {series: 'pgha_gate_open{instance="n1"}', values: '0x71 1x18'}
      - {series: 'pgha_member_maintenance{instance="n1",member="db1"}', values: '1x20 0x69'}
      - {series: 'pgha_member_maintenance{instance="n1",member="db2"}', values: '1x30 0x59'}
      - {series: 'pgha_member_streaming{instance="n1",member="db1"}', values: '0x20 1x39 0x29'}
      - {series: 'pgha_member_streaming{instance="n1",member="db2"}', values: '0x30 1x29 0x29'}
      - {series: 'pgha_commits_wait_for{instance="n1"}', values: '0x90'}
      - {series: 'pgha_sync_expected{instance="n1"}', values: '1x90'}
      - {series: 'pgha_backup_problems{instance="n1"}', values: '1x90'}
      - {series: 'pgha_backup_proof_timestamp_seconds{instance="n1"}', values: '-1728000x90'}
    alert_rule_test:
      - {alertname: PghaStandbyNotStreaming, eval_time: 20m, exp_alerts: []}
      - {alertname: PghaReplicaNotStreaming, eval_time: 20m, exp_alerts: []}
      - {alertname: PghaStandbyNotStreaming, eval_time: 30m, exp_alerts: []}
      - {alertname: PghaNoPrimary, eval_time: 50m, exp_alerts: []}
      - {alertname: PghaStandbyNotStreaming, eval_time: 50m, exp_alerts: []}
      - {alertname: PghaReplicaNotStreaming, eval_time: 50m, exp_alerts: []}
      - {alertname: PghaCommitsUnprotected, eval_time: 50m, exp_alerts: []}
      - {alertname: PghaBackupProblem, eval_time: 50m, exp_alerts: []}
      - {alertname: PghaBackupUnproven, eval_time: 50m, exp_alerts: []}
      - alertname: PghaStandbyNotStreaming
        eval_time: 68m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: The standby cluster is not streaming from its source}
      - {alertname: PghaNoPrimary, eval_time: 71m45s, exp_alerts: []}
      - {alertname: PghaStandbyNotStreaming, eval_time: 80m, exp_alerts: []}
      - alertname: PghaBackupProblem
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: Backups need attention}
      - alertname: PghaBackupUnproven
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: The last successful test restore was 20d 1h 30m 0s ago}
  - name: one isolated member still believes in a standby cluster
    interval: 1m
    input_series:
      - {series: 'pgha_standby_cluster{instance="n1"}', values: '1x10'}
      - {series: 'pgha_standby_cluster{instance="n2"}', values: '0x10'}
      - {series: 'pgha_gate_open{instance="n2"}', values: '0x10'}
    alert_rule_test:
      - alertname: PghaNoPrimary
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No member is accepting writes}
  - name: commits without a standby
    interval: 1m
    input_series:
      - {series: 'pgha_commits_wait_for{cluster="alone",instance="n1"}', values: '1x5 0x14'}
      - {series: 'pgha_sync_expected{cluster="alone",instance="n1"}', values: '1x20'}
      - {series: 'pgha_gate_open{cluster="alone",instance="n1"}', values: '1x20'}
      - {series: 'pgha_commits_wait_for{cluster="protected",instance="n1"}', values: '1x20'}
      - {series: 'pgha_sync_expected{cluster="protected",instance="n1"}', values: '1x20'}
      - {series: 'pgha_gate_open{cluster="protected",instance="n1"}', values: '1x20'}
      - {series: 'pgha_commits_wait_for{cluster="async",instance="n1"}', values: '0x20'}
      - {series: 'pgha_sync_expected{cluster="async",instance="n1"}', values: '0x20'}
      - {series: 'pgha_gate_open{cluster="async",instance="n1"}', values: '1x20'}
    alert_rule_test:
      - {alertname: PghaCommitsUnprotected, eval_time: 9m, exp_alerts: []}
      - alertname: PghaCommitsUnprotected
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: alone}
            exp_annotations: {summary: 'Commits wait for no standby, and may exist on one host only'}
  - name: archive_command hangs or is not found
    interval: 1m
    input_series:
      - {series: 'pg_stat_archiver_failed_count{instance="n1"}', values: '0x30'}
      - {series: 'pgha_archive_wait_seconds{instance="n1"}', values: '0+60x30'}
      - {series: 'pgha_is_primary{instance="n1"}', values: '1x30'}
      - {series: 'pgha_archive_wait_seconds{instance="n2"}', values: '0+60x30'}
      - {series: 'pgha_is_primary{instance="n2"}', values: '0x30'}
    alert_rule_test:
      - {alertname: PghaArchiverFails, eval_time: 12m, exp_alerts: []}
      - alertname: PghaArchiverFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations: {summary: WAL archiving is failing on n1}
  - name: an old backup, no backup yet, and a standby cluster
    interval: 1m
    input_series:
      - {series: 'pgha_backup_last_end_timestamp_seconds{cluster="old"}', values: '-777600x30'}
      - {series: 'pgha_backup_last_end_timestamp_seconds{cluster="new"}', values: '0x30'}
      - {series: 'pgha_backup_last_end_timestamp_seconds{cluster="standby"}', values: '-777600x30'}
      - {series: 'pgha_standby_cluster{cluster="standby"}', values: '1x30'}
    alert_rule_test:
      - {alertname: PghaBackupOld, eval_time: 10m, exp_alerts: []}
      - alertname: PghaBackupOld
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: old}
            exp_annotations: {summary: The latest backup is 9d 0h 20m 0s old}
