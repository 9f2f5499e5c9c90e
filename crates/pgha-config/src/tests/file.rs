//! The configuration file, and the sources that override it.

use pgha_core::Settings;

use super::{PEERS, args, assert_refuses, effective_value, env_with, flags, load};
use crate::error::Source;
use crate::*;

#[test]
fn the_file_takes_sections_dots_lists_and_mappings() {
    let file = "
peers: {n1: '10.0.0.1:7400', n2: '10.0.0.2:7400', n3: '10.0.0.3:7400'}
witness: false
join:
postgres:
  hba:
    - host app app 192.168.0.0/16 scram-sha-256
  listen: 0.0.0.0:5499
proxy.read_write: 0.0.0.0:6000
initial:
  lease_ms: 2000
  read: {max_lag: 1MiB}
  postgres.parameters:
    random_page_cost: 1.1
    wal_compression: on
";
    let config = load("", &[], file).expect("valid");
    assert_eq!(config.peers, flags(PEERS).expect("valid").peers);
    assert_eq!(
        config.postgres.hba.get(),
        ["host app app 192.168.0.0/16 scram-sha-256"]
    );
    let wanted = [
        ("lease_ms", "2000"),
        ("postgres.parameters.random_page_cost", "1.1"),
        ("postgres.parameters.wal_compression", "on"),
        ("read.max_lag", "1MiB"),
    ];
    let mut settings = Settings::default();
    for (key, value) in wanted {
        settings.set(key, value).expect("valid");
    }
    assert_eq!(config.initial, settings);
    let list = "peers: [n1=10.0.0.1:7400, n2=10.0.0.2:7400, n3=10.0.0.3:7400]";
    assert_eq!(load("", &[], list).expect("valid").peers, config.peers);
}

#[test]
fn parameters_of_the_member_are_nested_or_have_dots() {
    let file = "
advertise: 127.0.0.1:7400
postgres:
  parameters:
    Shared_Preload_Libraries: pg_stat_statements, auto_explain
    pg_stat_statements: {max: 5000}
    random_page_cost: 1.1
    wal_compression: on
postgres.parameters.work_mem: 8MB
";
    let config = load("", &[], file).expect("valid");
    let own = config.postgres.parameters.get();
    let taken: Vec<_> = own.iter().collect();
    let wanted = [
        ("pg_stat_statements.max", "5000"),
        ("random_page_cost", "1.1"),
        (
            "shared_preload_libraries",
            "pg_stat_statements, auto_explain",
        ),
        ("wal_compression", "on"),
        ("work_mem", "8MB"),
    ];
    assert_eq!(taken, wanted);
}

#[test]
fn numbers_stay_as_they_were_typed_where_text_is_meant() {
    let file = "
advertise: 127.0.0.1:7400
cluster: 1.10
primary_hang_ms: 10_000
postgres:
  superuser_password: 0987654
  parameters: {log_file_mode: 0640, max_files_per_process: 1_000, work_mem: 1e3}
initial:
  lease_ms: 2_000
  postgres.parameters.log_file_mode: 0640
";
    let config = load("", &[], file).expect("valid");
    assert_eq!(config.cluster, "1.10");
    assert_eq!(config.primary_hang.as_secs(), 10);
    let password = config.postgres.superuser_password.expect("given");
    assert_eq!(password.expose(), "0987654");
    let own = config.postgres.parameters.get();
    let parameters: Vec<_> = own.iter().collect();
    assert_eq!(
        parameters,
        [
            ("log_file_mode", "0640"),
            ("max_files_per_process", "1000"),
            ("work_mem", "1e3")
        ]
    );
    assert_eq!(config.initial.lease_ms, 2000);
    assert_eq!(config.initial.postgres_parameters["log_file_mode"], "0640");
}

#[test]
fn rejects_malformed_files() {
    let table = "
        clustr: x                                       => `clustr` | did you mean `cluster`?
        postgres: {lissten: x}                          => `postgres.lissten` | did you mean `postgres.listen`?
        proxy-rw: x                                     => `proxy-rw` | did you mean `proxy.read_write`?
        proxy: 1                                        => `proxy` | put it under `initial`
        cluster: {a: 1}                                 => cluster | found a mapping
        cluster: [a]                                    => cluster | found a list
        cluster: a\\ncluster: b                         => `cluster` appears twice | line 2
        proxy.read_write: a\\nproxy: {read_write: b}    => proxy.read_write | twice
        - a                                             => mapping | cluster: main
        cluster: 'a                                     => line 1 | cluster: main
        cluster: a\\nname:\u{a0}n1\\nwitness: false       => line 2 | retype it
        initial: {lease_ms: [1]}                        => initial | a single value
        initial: [lease_ms=1500, lease_ms=1600]         => lease_ms | specified more than once
        peers: [[n1=a:1]]                               => peers | not a string
        postgres: {parameters: {work_mem: 1MB}}\\npostgres.parameters.work_mem: 2MB => postgres.parameters | specified more than once";
    assert_refuses(table, |file| load("--advertise a:1", &[], file));
    assert!(load("--advertise a:1", &[], "").is_ok());
    assert_refuses(
        "--config /nonexistent/pgha.yaml => /nonexistent/pgha.yaml
         --config /dev/zero => limit of 8MiB",
        flags,
    );
}

#[test]
fn flag_over_variable_over_file_over_default() {
    let file =
        "advertise: db1:7400\ncluster: file\nhttp: {listen: '127.0.0.1:1'}\npostgres.direct: yes\n";
    let variables = [
        ("PGHA_CLUSTER", "variable"),
        ("PGHA_HTTP_LISTEN", "127.0.0.1:2"),
        ("PGHA_LOG_LEVEL", ""),
    ];
    let config = load("--cluster flag", &variables, file).expect("valid");
    let source = |key: &str| effective_value(&config, key);
    assert_eq!(source("cluster"), ("flag".to_owned(), Source::Flag));
    assert_eq!(
        source("http.listen"),
        ("127.0.0.1:2".to_owned(), Source::Environment)
    );
    assert_eq!(source("postgres.direct"), ("true".to_owned(), Source::File));
    assert_eq!(source("log_level"), ("info".to_owned(), Source::Default));
    assert!(config.cluster == "flag" && config.postgres.direct);
    assert_eq!(config.listeners.http.to_string(), "127.0.0.1:2");
}

#[test]
fn every_key_has_an_effective_value() {
    let config = flags(PEERS).expect("valid");
    let reported: Vec<&str> = config
        .effective
        .get()
        .iter()
        .map(|entry| entry.key)
        .collect();
    let wanted: Vec<&str> = keys::KEYS.iter().map(|key| key.name).collect();
    assert_eq!(reported, wanted);
}

#[test]
fn a_repeated_flag_and_a_variable_give_several_settings() {
    let mut wanted = Settings::default();
    wanted.set("lease_ms", "2000").expect("valid");
    let path = "postgres.parameters.search_path";
    wanted.set(path, "a,b").expect("valid");
    let repeated = format!("--initial lease_ms=2000 --initial {path}=a,b");
    let config = flags(&format!("--advertise a:1 {repeated}"));
    assert_eq!(config.expect("valid").initial, wanted);
    let variable = format!("lease_ms=2000;{path}=a,b");
    let variables = env_with(&[("PGHA_INITIAL", &variable)]);
    let config = Config::load(&args("--advertise a:1"), &variables);
    assert_eq!(config.expect("valid").initial, wanted);
}

#[test]
fn relative_paths_of_the_pooler_are_resolved() {
    let file = "pooler: {listen: '0.0.0.0:6432', mode: session, parameters: {client_tls_key_file: a.key, client_tls_sslmode: allow}}";
    let config = load(PEERS, &[], file).expect("accepted");
    let parameters = config.pooler.expect("enabled").parameters;
    let key = std::env::current_dir().expect("exists").join("a.key");
    assert_eq!(parameters["client_tls_key_file"], key.display().to_string());
    assert_eq!(parameters["client_tls_sslmode"], "allow");
}

#[test]
fn usual_spellings_are_accepted() {
    let file = "
log_level: warning
primary_hang_ms: 30s
disk: {reserve: 1G}
initial: {sync.mode: SYNC}
postgres:
  parameters:
    shared_preload_libraries: [a, b]
    work_mem:
    application_name: “shop”
";
    let flags = format!("{PEERS} --initdb-args --data-checksums");
    let config = load(&flags, &[], file).expect("accepted");
    assert_eq!(
        (config.log.filter.as_str(), config.primary_hang.as_secs()),
        ("warn", 30)
    );
    assert_eq!(config.initial.sync_mode.as_str(), "sync");
    assert_eq!(config.postgres.initdb.args, ["--data-checksums"]);
    let own = config.postgres.parameters.get();
    let parameter = |name| own.get(name);
    assert_eq!(
        (parameter("shared_preload_libraries"), parameter("work_mem")),
        (Some("a,b"), None)
    );
    super::assert_contains(&super::warnings(&config), "line 10: typographic quotes");
}

#[test]
fn usual_mistakes_are_explained() {
    let table = "
        name: n1\\ninitdb:\\n  args: %m [%p] => line 3: a value that starts with `%` needs quotes
        name:\u{a0}n1\\ncluster: a         => line 1 contains the invisible character U+00A0
        lease_ms: 2000                     => `lease_ms` is a cluster setting | `initial`
        sync: {mode: sync}                 => `sync` is a cluster setting";
    assert_refuses(table, |file| load(PEERS, &[], file));
}

#[test]
fn local_commits_imply_asynchronous_replication() {
    for (given, expected) in [
        ("", None),
        ("--initial sync.count=2", None),
        ("--initial sync.mode=async", Some("async")),
        (
            "--initial postgres.parameters.Synchronous_Commit=OFF",
            Some("async"),
        ),
        (
            "--initial postgres.parameters.synchronous_commit=remote_apply",
            None,
        ),
        (
            "--initial postgres.role.primary.synchronous_commit=local",
            Some("async"),
        ),
        (
            "--initial postgres.role.replica.synchronous_commit=off",
            None,
        ),
        (
            "--initial postgres.member.n2.synchronous_commit=0",
            Some("async"),
        ),
        ("--initdb-args=--set=synchronous_commit=off", Some("async")),
        ("--pg-parameters synchronous_commit=off", Some("async")),
        (
            "--pg-parameters synchronous_commit=off --initial sync.mode=strict",
            Some("strict"),
        ),
    ] {
        let config = flags(&format!("{PEERS} {given}")).expect(given);
        let is_given = config.initial_keys.contains("sync.mode");
        let mode = is_given.then(|| config.initial.sync_mode.as_str());
        assert_eq!(mode, expected, "{given}");
        assert!(!config.is_patroni);
    }
}
