# promtool test rules pgha.test.yml
rule_files: [pgha.rules.yml]
evaluation_interval: 15s
tests:
  - name: a problem pages after a minute, and a warning is only reported
    interval: 15s
    input_series:
      - {series: 'pgha_findings{cluster="a",instance="n1",check="pooler on n2",level="problem"}', values: '1x20 stale'}
      - {series: 'pgha_findings{cluster="a",instance="n2",check="pooler on n2",level="problem"}', values: '1x20 stale'}
      - {series: 'pgha_findings{cluster="b",instance="n1",check="primary",level="problem"}', values: '0x80'}
      - {series: 'pgha_findings{cluster="b",instance="n1",check="pause",level="warning"}', values: '1x80'}
      - {series: 'up{job="pgha",cluster="a",instance="n1"}', values: '1x80'}
    alert_rule_test:
      - {alertname: PghaProblem, eval_time: 45s, exp_alerts: []}
      - alertname: PghaProblem
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, check: pooler on n2, level: problem}
            exp_annotations: {summary: 'pgha-ctl doctor reports a problem: pooler on n2', runbook: 'docs/troubleshooting.md#findings'}
      - {alertname: PghaProblem, eval_time: 6m, exp_alerts: []}
      - {alertname: PghaNoPrimary, eval_time: 6m, exp_alerts: []}
      - alertname: PghaWarning
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: b, check: pause, level: warning}
            exp_annotations: {summary: 'pgha-ctl doctor warns: pause', runbook: 'docs/troubleshooting.md#findings'}
  - name: an isolated member counts only if no member has a quorum
    interval: 15s
    input_series:
      - {series: 'pgha_quorum{instance="n1"}', values: '0x40'}
      - {series: 'pgha_findings{instance="n1",check="primary",level="problem"}', values: '1x40'}
      - {series: 'pgha_quorum{instance="n2"}', values: '1x20 0x20'}
    alert_rule_test:
      - {alertname: PghaNoPrimary, eval_time: 4m, exp_alerts: []}
      - alertname: PghaNoPrimary
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, check: primary, level: problem}
            exp_annotations: {summary: Clients cannot write, runbook: 'docs/troubleshooting.md#no-primary'}
  - name: the last member dies, and returns after an hour
    interval: 1m
    input_series:
      - {series: 'pgha_findings{cluster="a",instance="n1",check="quorum",level="problem"}', values: '1x5 stale _x59 0x10'}
      - {series: 'up{job="pgha",cluster="a",instance="n1"}', values: '1x5 0x59 1x10'}
    alert_rule_test:
      - alertname: PghaProblem
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, check: quorum, level: problem}
            exp_annotations: {summary: 'pgha-ctl doctor reports a problem: quorum', runbook: 'docs/troubleshooting.md#findings'}
      - alertname: PghaNoPrimary
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a, check: primary, level: problem}
            exp_annotations: {summary: Clients cannot write, runbook: 'docs/troubleshooting.md#no-primary'}
      - {alertname: PghaProblem, eval_time: 67m, exp_alerts: []}
      - {alertname: PghaNoPrimary, eval_time: 67m, exp_alerts: []}
  - name: failover to a replica
    interval: 15s
    input_series:
      - {series: 'pgha_epoch{job="pgha",instance="n2"}', values: '1x20 2x28'}
    alert_rule_test:
      - alertname: PghaPrimaryChanged
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations: {summary: 'A failover, switchover or primary restart occurred', runbook: 'docs/failover.md#finding-out-what-happened'}
  - name: members
    interval: 1m
    input_series:
      - {series: 'up{job="pgha",instance="n1"}', values: '0x30'}
      - {series: 'pgha_replay_lag_bytes{instance="n2"}', values: '536870912x30'}
      - {series: 'pgha_proxy_refused_total{instance="n2"}', values: '0x10 3x20'}
      - {series: 'pgha_pool_waiting{instance="n2",port="read-write"}', values: '4x30'}
    alert_rule_test:
      - alertname: PghaMemberDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: pgha, instance: n1}
            exp_annotations: {summary: Prometheus cannot scrape n1, runbook: 'docs/monitoring.md#other-alerts'}
      - alertname: PghaReplicaBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: Replication lag on n2 is 512MiB, runbook: 'docs/monitoring.md#other-alerts'}
      - alertname: PghaClientsRefused
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: n2 refused client connections, runbook: 'docs/monitoring.md#other-alerts'}
      - alertname: PghaPoolFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2, port: read-write}
            exp_annotations: {summary: The read-write connection pool on n2 is exhausted, runbook: 'docs/monitoring.md#other-alerts'}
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
      - {series: 'pg_replication_slots_pg_wal_lsn_diff{instance="n1",slot_name="backup",database=""}', values: '10737418240x30'}
      - {series: 'pgha_damage_found_total{instance="n2"}', values: '0x10 1x19'}
    alert_rule_test:
      - alertname: PghaStatisticsMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: Could not read PostgreSQL statistics on n1, runbook: 'docs/monitoring.md#other-alerts'}
      - alertname: PghaConnectionsNearLimit
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: PostgreSQL on n1 has 90 connections and is near max_connections, runbook: 'docs/monitoring.md#other-alerts'}
      - {alertname: PghaConnectionsNearLimit, eval_time: 20m, exp_alerts: []}
      - alertname: PghaLongTransaction
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: A transaction on n1 has been open for 2h 0m 0s, runbook: 'docs/troubleshooting.md#blocked-vacuum-and-transaction-id-wraparound'}
      - {alertname: PghaDamagedPages, eval_time: 9m, exp_alerts: []}
      - alertname: PghaDamagedPages
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2}
            exp_annotations: {summary: Corrupt pages were found on n2, runbook: 'docs/troubleshooting.md#corrupt-pages'}
      - alertname: PghaSlotKeepsWal
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, slot_name: backup}
            exp_annotations: {summary: Replication slot backup on n1 retains 10GiB of WAL, runbook: 'docs/troubleshooting.md#release-retained-wal'}
  - name: a drained member is down, and so is its namesake in another cluster
    interval: 1m
    input_series:
      - {series: 'pgha_quorum{cluster="a",instance="a1"}', values: '1x260'}
      - {series: 'pgha_member_maintenance{cluster="a",instance="a1",member="db2"}', values: '0x2 1x257'}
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
          - exp_labels: {severity: warning, job: pgha, cluster: b, instance: b2}
            exp_annotations: {summary: Prometheus cannot scrape b2, runbook: 'docs/monitoring.md#other-alerts'}
  - name: a standby cluster needs test restores once it is promoted
    interval: 1m
    input_series:
      - {series: 'pgha_standby_cluster{instance="n1"}', values: '1x70 0x20'}
      - {series: 'pgha_backup_proof_timestamp_seconds{instance="n1"}', values: '-1728000x90'}
    alert_rule_test:
      - {alertname: PghaBackupUnproven, eval_time: 50m, exp_alerts: []}
      - alertname: PghaBackupUnproven
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: The last successful test restore was 20d 1h 30m 0s ago, runbook: 'docs/backup.md#test-restores'}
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
          - exp_labels: {severity: warning, cluster: old}
            exp_annotations: {summary: The latest backup is 9d 0h 20m 0s old, runbook: 'docs/backup.md#monitor-backups'}
