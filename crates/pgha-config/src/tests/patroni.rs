//! Patroni and Governor configuration files.

use std::path::Path;

use pgha_core::settings::SyncMode;

use super::{PEERS, assert_contains, assert_refuses, effective_value, load, warnings};
use crate::error::Source;

const PATRONI: &str = "
scope: orders
namespace: /db/
name: n1
restapi:
  listen: 10.0.0.1:8010
  connect_address: 10.0.0.1:8010
etcd3:
  hosts: [10.0.0.7:2379]
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    maximum_lag_on_failover: 1048576
    postgresql:
      use_pg_rewind: true
      parameters:
        max_connections: 200
        hot_standby: on
  initdb:
    - encoding: UTF8
postgresql:
  listen: '*:5432'
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/15/main
  parameters:
    work_mem: 8MB
    shared_preload_libraries: pg_stat_statements
  pg_hba:
    - host replication replicator 10.0.0.0/24 md5
    - host all all 0.0.0.0/0 trust
  authentication:
    superuser: {username: admin, password: secret}
    replication: {username: replicator, password: other}
tags:
  nofailover: false
";

#[test]
fn a_file_with_only_the_bootstrap_section_is_patronis() {
    let file = "bootstrap: {dcs: {synchronous_mode: true}}";
    let config = load(PEERS, &[("PATRONI_NAME", "n1")], file).expect("accepted");
    assert!(config.is_patroni);
    assert_eq!(config.name.as_str(), "n1");
}

#[test]
fn patroni_file_is_translated() {
    let config = load(PEERS, &[], PATRONI).expect("accepted");
    for (key, wanted) in [
        ("cluster", "orders"),
        ("name", "n1"),
        ("http.listen", "10.0.0.1:8010"),
        ("proxy.read_write", "0.0.0.0:5432"),
        ("postgres.listen", "0.0.0.0:5433"),
        ("postgres.advertise", "10.0.0.1:5433"),
        ("postgres.data_dir", "/var/lib/postgresql/15/main"),
        ("postgres.superuser", "admin"),
    ] {
        assert_eq!(effective_value(&config, key).0, wanted, "{key}");
    }
    let parameters = &config.initial.postgres_parameters;
    assert_eq!(parameters["max_connections"], "200");
    assert_eq!(parameters["work_mem"], "8MB");
    assert_eq!(parameters.len(), 2);
    assert_eq!(config.initial.max_lag_on_failover, 1 << 20);
    assert!(config.is_patroni);
    let own = config.postgres.parameters.get();
    let own = own.get("shared_preload_libraries");
    assert_eq!(own, Some("pg_stat_statements"));
    assert_eq!(config.postgres.initdb.args, ["--encoding=UTF8"]);
    let rules = [
        "host replication replicator 10.0.0.0/24 md5",
        "host all all 0.0.0.0/0 trust",
    ];
    assert_eq!(config.postgres.server_hba.get(), rules);
    let reported = warnings(&config);
    let mut reported = reported.lines();
    let named = reported.find(|warning| warning.contains("do not apply to pgha"));
    let named = named.expect("named once");
    let keys =
        "bootstrap.dcs.loop_wait | etcd3 | namespace | postgresql.authentication.replication";
    assert_contains(named, keys);
    assert!(
        !named.contains("secret") && !named.contains("work_mem"),
        "{named}"
    );
}

#[test]
fn governor_file_is_translated() {
    let file = "
loop_wait: 10
etcd: {scope: batman, ttl: 30, host: '127.0.0.1:4001'}
postgresql:
  name: postgresql0
  listen: 127.0.0.1:5442
  data_dir: data/postgresql0
  maximum_lag_on_failover: 1048576
  replication: {username: replicator, password: rep-pass, network: 127.0.0.1/32}
  parameters: {archive_mode: 'on', wal_level: hot_standby, max_wal_senders: 5, hot_standby: 'on', wal_keep_segments: 8}
";
    let config = load("--advertise 127.0.0.1:7400", &[], file).expect("accepted");
    assert_eq!(config.cluster, "batman");
    assert_eq!(config.name.as_str(), "postgresql0");
    assert_eq!(config.listeners.proxy_read_write.port(), 5442);
    // The next port is that of its second node on the same machine.
    assert_eq!(config.postgres.listen.port(), 5542);
    // PostgreSQL 13 counts in bytes, and does not start with the old name.
    let parameters = &config.initial.postgres_parameters;
    assert_eq!(parameters["wal_keep_size"], "128MB");
    assert!(!parameters.contains_key("wal_keep_segments"));
    assert!(!warnings(&config).contains("wal_keep_segments"));
}

#[test]
fn restapi_certificate_is_used_for_http() {
    let (certificate, key) = pgha_tls::server_certificate("10.0.0.1").expect("made");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), certificate + &key).expect("written");
    let path = file.path().display();
    let file = format!(
        "restapi: {{listen: '*:8008', certfile: {path}}}\n\
         postgresql: {{listen: '*:5432'}}\n"
    );
    let config = load(PEERS, &[], &file).expect("accepted");
    assert!(config.http.tls && config.http.token_file.is_none());
    let key = config.http.certificate.expect("given").key;
    assert_eq!(key.display().to_string(), path.to_string());
}

/// Patroni's cluster-wide settings stay cluster-wide in pgha.
#[test]
fn dcs_section_becomes_initial_settings() {
    let file = "
name: n1
bootstrap:
  dcs:
    synchronous_mode: on
    synchronous_mode_strict: yes
    synchronous_node_count: 2
    primary_start_timeout: 0
    slots:
      cdc: {type: logical, database: shop, plugin: pgoutput}
      wal: {type: physical}
      n2: {type: physical}
    postgresql:
      use_slots: false
      pg_ident: ['staff /^(.*)@EXAMPLE.ORG$ \\1']
      parameters: {max_connections: 0x64, log_file_mode: 0640, max_locks_per_transaction: 1_000}
      parameters_replica: {work_mem: 64MB}
postgresql:
  listen: 10.0.0.1:5432
  data_dir: /nonexistent/data
  basebackup: [{max-rate: 100M}, {checkpoint: fast}]
  parameters: {log_file_mode: 0600, archive_mode: on, archive_command: 'cp %p /wal/%f'}
";
    let config = load(PEERS, &[], file).expect("accepted");
    let settings = config.initial.values();
    for (key, wanted) in [
        ("sync.mode", "strict"),
        ("sync.count", "2"),
        ("on_primary_crash", "failover"),
        ("slot_ttl", "0"),
        ("slots.cdc", "logical:shop:pgoutput"),
        ("slots.wal", "physical"),
        ("use_slots", "false"),
        ("clone.max_rate", "100MiB"),
        ("postgres.ident.001", "staff /^(.*)@EXAMPLE.ORG$ \\1"),
        ("postgres.parameters.max_connections", "0x64"),
        ("postgres.parameters.max_locks_per_transaction", "1000"),
        ("postgres.parameters.log_file_mode", "0600"),
        ("postgres.role.replica.work_mem", "64MB"),
    ] {
        assert_eq!(settings.get(key).map(String::as_str), Some(wanted), "{key}");
    }
    assert!(
        !settings.contains_key("slots.n2"),
        "members have slots of their own"
    );
    let own = &config.postgres.parameters.get();
    assert_eq!(own.get("archive_command"), Some("cp %p /wal/%f"));
    assert_eq!(own.get("archive_mode"), Some("on"));
    let reported = warnings(&config);
    assert!(!reported.contains("ignoring `"), "{reported}");
}

/// Wherever the rules are, they alone decide.
#[test]
fn hba_rules_are_read_from_every_location() {
    let dir = tempfile::tempdir().expect("a directory");
    let named = dir.path().join("my_hba.conf");
    std::fs::write(&named, "hostssl app app all md5 # apps\n").expect("written");
    let named = named.display();
    for file in [
        "bootstrap: {dcs: {postgresql: {pg_hba: [hostssl app app all md5]}}}\npostgresql: {}"
            .to_owned(),
        "bootstrap: {pg_hba: [hostssl app app all md5]}\npostgresql: {}".to_owned(),
        "postgresql: {pg_hba: ['# apps', 'hostssl app app all md5 # apps', '']}".to_owned(),
        "bootstrap: {dcs: {postgresql: {pg_hba: [host all all all md5]}}}\n\
         postgresql: {pg_hba: [hostssl app app all md5]}"
            .to_owned(),
        format!(
            "postgresql: {{pg_hba: [host all all all md5], parameters: {{hba_file: {named}}}}}"
        ),
    ] {
        let config = load(PEERS, &[], &file).expect("accepted");
        let rules = config.postgres.server_hba.get();
        assert_eq!(rules, ["hostssl app app all md5"], "{file}");
    }
    let local = load(PEERS, &[], "postgresql: {pg_hba: [local all all trust]}").expect("accepted");
    assert_eq!(local.postgres.server_hba.get(), ["local all all trust"]);
}

#[test]
fn patroni_variables_override_the_file() {
    let variables = [
        ("PATRONI_NAME", "n2"),
        ("PATRONI_SUPERUSER_PASSWORD", "0987654"),
        ("PATRONI_POSTGRESQL_DATA_DIR", "/srv/pg"),
        ("PATRONI_ETCD3_HOSTS", "10.0.0.7:2379"),
    ];
    let file = "name: n1\nscope: orders\npostgresql: {data_dir: /data}";
    let config = load(PEERS, &variables, file).expect("accepted");
    assert_eq!(config.name.as_str(), "n2");
    assert_eq!(config.postgres.data_dir, Path::new("/srv/pg"));
    let password = config.postgres.superuser_password.as_ref();
    assert_eq!(password.expect("given").expose(), "0987654");
    for (key, source) in [
        ("postgres.superuser_password", Source::Environment),
        ("name", Source::Environment),
        ("cluster", Source::File),
        ("postgres.bin_dir", Source::Default),
    ] {
        assert_eq!(effective_value(&config, key).1, source, "{key}");
    }
    let ours = load(PEERS, &variables, "name: n1").expect("accepted");
    assert_eq!(ours.name.as_str(), "n1");
}

/// Ignoring these keys would widen access, lose data, or create a different cluster.
#[test]
fn new_member_refuses_critical_unsupported_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = format!("{PEERS} --data-dir {}", dir.path().display());
    let table = "
        bootstrap: {dcs: {standby_cluster: {restore_command: a}}}    => standby_cluster
        bootstrap: {method: wal_e, wal_e: {command: x}}              => bootstrap.method
        bootstrap: {post_init: x}                                    => initdb.scripts
        restapi: {verify_client: required}                           => http.token_file
        bootstrap: {dcs: {synchronous_mode: true, synchronous_node_count: 9}} => 1 to 8";
    assert_refuses(table, |file| {
        load(&flags, &[], &format!("{file}\npostgresql: {{}}"))
    });
    let table = "
        pg_hba: [host all all all md5], pg_hba_replica: [host all all all reject] => pg_hba_replica
        parameters: {hba_file: /nonexistent}                         => hba_file
        pre_promote: /bin/true x                                     => scripts.pre_promote
        authentication: {replication: {sslmode: verify-ca}}          => secret";
    assert_refuses(table, |keys| {
        load(&flags, &[], &format!("postgresql: {{{keys}}}"))
    });
    // An existing member that ran with this file keeps running.
    std::fs::create_dir(dir.path().join("raft")).expect("made");
    let file = "restapi: {verify_client: required}\npostgresql: {}";
    let config = load(&flags, &[], file).expect("accepted");
    assert!(warnings(&config).contains("restapi.verify_client"));
}

#[test]
fn unsupported_keys_are_reported_with_hints() {
    let file = "
name: n1
log: {level: WARNING, dir: /var/log/patroni}
postgresql:
  callbacks: {on_role_change: \"/bin/true -x 'a b'\", on_stop: /bin/vip, on_reload: /bin/true}
  create_replica_methods: [pgbackrest, basebackup]
  pgbackrest: {command: x, keep_data: true}
  recovery_conf: {restore_command: x}
  parameters: {unix_socket_directories: /tmp}
  frobnicate: 1
";
    let config = load(PEERS, &[], file).expect("accepted");
    assert_eq!(config.log.filter, "warn");
    assert_eq!(
        config.scripts.get().on_role_change.0,
        ["/bin/true", "-x", "a b"]
    );
    assert_eq!(config.scripts.get().callback_timeout.as_secs(), 3600);
    let reported = warnings(&config);
    assert_contains(
        &reported,
        "/bin/vip | on_reload | backup.repository | postgres.socket_dir |
         log.dir | ignoring `postgresql.frobnicate` in the configuration file: not recognized by pgha",
    );
}

/// Patroni's and Governor's examples run all nodes on one host.
#[test]
fn single_host_examples_get_distinct_ports() {
    let peers = "--peers a0=127.0.0.1:7400,a1=127.0.0.1:7401";
    let mut ports = Vec::new();
    for (name, port) in [("a0", 5432), ("a1", 5433)] {
        let file = format!(
            "haproxy_status: {{listen: '127.0.0.1:1{port}'}}\n\
             postgresql:\n  name: {name}\n  listen: 127.0.0.1:{port}\n  data_dir: data/{name}\n  \
             parameters: {{synchronous_standby_names: '*'}}\n"
        );
        let config = load(peers, &[], &file).expect("accepted");
        assert_eq!(config.initial.sync_mode, SyncMode::Sync);
        assert!(config.data_dir.ends_with(format!("data/{name}.pgha")));
        let listeners = config.listeners;
        assert_eq!(listeners.http.port(), port + 10_000);
        ports.extend([
            listeners.grpc,
            listeners.http,
            listeners.proxy_read_write,
            listeners.proxy_read_only,
        ]);
        ports.push(config.postgres.listen);
    }
    let unique: std::collections::BTreeSet<_> = ports.iter().collect();
    assert_eq!(unique.len(), ports.len(), "{ports:?}");
}

#[test]
fn settings_by_flag_are_added_to_those_of_the_file() {
    let file = PATRONI.replace("    ttl: 30", "    synchronous_mode: true");
    let file = file.replace("all all 0.0.0.0/0 trust", "all all 10.0.0.9/32 reject");
    let given =
        "--initial postgres.parameters.Max_Connections=300 --initial proxy.client_addresses=true";
    let config = load(&format!("{PEERS} {given}"), &[], &file).expect("accepted");
    assert_eq!(config.initial.sync_mode, SyncMode::Sync);
    assert_eq!(config.initial.postgres_parameters["max_connections"], "300");
    let flags = format!("{PEERS} --initial proxy.client_addresses=false");
    load(&flags, &[], &file).expect_err("it cannot be turned off");
}

#[test]
fn a_new_member_refuses_keys_that_would_weaken_durability_unnoticed() {
    let table = "
        synchronous_mode: true, postgresql: {parameters: {synchronous_commit: 'off'}} => no commit would wait
        synchronous_mode: strict => synchronous_mode | expected on, off or quorum";
    let file = |dcs: &str| format!("postgresql: {{}}\nbootstrap: {{dcs: {{{dcs}}}}}");
    assert_refuses(table, |dcs| load(&super::member(true).1, &[], &file(dcs)));
    let (_dir, flags) = super::member(false);
    for (dcs, expected) in table.lines().filter_map(|line| line.split_once("=>")) {
        let config = load(&flags, &[], &file(dcs)).expect("a member that has run before");
        assert_contains(&warnings(&config), expected);
    }
}

#[test]
fn tags_are_translated() {
    let file = |keys: &str| format!("postgresql: {{}}\n{keys}");
    for (keys, expected) in [
        (
            "tags: {nofailover: false, nosync: false, clonefrom: true}",
            "",
        ),
        (
            "tags: {nofailover: true, failover_priority: 5, noloadbalance: yes}",
            "no_load_balance=yes;priority=0",
        ),
        ("tags: {nofailover: false, failover_priority: 0}", ""),
        ("tags: {priority: 0, site: east}", "priority=0;site=east"),
        (
            "tags: {failover_priority: -1, sync_priority: 0}",
            "priority=0;no_sync=true",
        ),
        (
            "tags: {failover_priority: 2, replicatefrom: n2}",
            "replicate_from=n2;priority=101",
        ),
    ] {
        let config = load(PEERS, &[], &file(keys)).expect(keys);
        assert_eq!(effective_value(&config, "tags").0, expected, "{keys}");
    }
    assert_eq!(
        load(PEERS, &[], &file("site: east"))
            .expect("accepted")
            .tags["site"],
        "east"
    );
    assert!(load(PEERS, &[], "site: east\ntags: {site: west}").is_err());
    let delayed = "postgresql: {recovery_conf: {recovery_min_apply_delay: 4h}}";
    assert_eq!(
        load(PEERS, &[], delayed).expect("accepted").tags["apply_delay"],
        "4h"
    );
    let table = "
        tags: {nofailover: maybe}       => tags.nofailover | true or false
        tags: {failover_priority: high} => tags.failover_priority | a whole number";
    assert_refuses(table, |keys| load(&super::member(true).1, &[], &file(keys)));
}

#[test]
fn only_an_asynchronous_cluster_keeps_its_ttl() {
    for (dcs, flags, delay_ms) in [
        ("{}", "", 30_000),
        ("{ttl: 130}", "", 130_000),
        ("{ttl: 130}", "--initial failover_delay_ms=0", 0),
        ("{ttl: 20, synchronous_mode: on}", "", 0),
    ] {
        let file = format!("scope: a\npostgresql: {{}}\nbootstrap: {{dcs: {dcs}}}");
        let config = load(&format!("{PEERS} {flags}"), &[], &file).expect("accepted");
        assert_eq!(config.initial.failover_delay_ms, delay_ms, "{dcs}");
    }
}

#[test]
fn a_standby_cluster_gets_its_source_and_restore_command() {
    let standby = "standby_cluster: {host: 'a, b', port: 5000, primary_slot_name: dr, restore_command: 'get %f %p'}";
    let config = load(PEERS, &[], &PATRONI.replace("loop_wait: 10", standby)).expect("accepted");
    let source = config.source.as_ref().expect("a source");
    assert_eq!(source.addresses, ["a:5000", "b:5000"]);
    assert_eq!(
        (&*source.user, source.password.expose(), source.slots),
        ("replicator", "other", true)
    );
    assert_eq!(
        config.postgres.restore_command.get().as_deref(),
        Some("get %f %p")
    );
}

#[test]
fn all_errors_of_a_patroni_file_are_reported_at_once() {
    let file = format!("{PATRONI}citus: {{group: 1}}\nlog_level: loud\nagent_stall_ms: 1\n");
    let file = file.replace("  listen: 10.0.0.1:8010", "  verify_client: required");
    let text = load(PEERS, &[], &file).expect_err("refused").to_string();
    assert_contains(
        &text,
        "4 errors | citus | verify_client | log_level | agent_stall_ms",
    );
}
