//! Invalid values are rejected with a message that names the accepted ones.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;

use super::{
    PEERS, args, assert_contains, assert_refuses, env_with, flags, load, refusal, warnings,
};
use crate::*;

#[test]
fn refuses_with_key_value_and_what_is_accepted() {
    let table = r#"
        --cluster 'a b'               => cluster | "a b" | letters
        --listen localhost:7400       => listen | "localhost:7400" | IP:PORT
        --http-listen 0.0.0.0:0       => http.listen | "0.0.0.0:0" | 1 to 65535
        --pg-advertise 0.0.0.0:1      => postgres.advertise | 0.0.0.0 | other members cannot connect
        --proxy-rw 0.0.0.0:64000      => proxy.read_only | 65535 | IP:PORT
        --proxy-ro 127.0.0.1:5432     => proxy.read_only | proxy.read_write | different ports
        --pg-listen 0.0.0.0:7400      => postgres.listen | listen | different ports
        --pg-superuser pg_root        => postgres.superuser | "pg_root" | a role name
        --pg-replication-user postgres => postgres.replication_user | superuser | separate role
        --pg-data-dir /var/lib/pgha   => postgres.data_dir | /var/lib/pgha | separate directory
        --pg-data-dir /var/lib/pgha/raft/x => postgres.data_dir | overlaps | separate directory
        --initial lease_ms=5          => initial | lease_ms=5 | 1010
        --initial leese_ms=1500       => initial | leese_ms | did you mean lease_ms?
        --initial lease_ms            => initial | "lease_ms" | KEY=VALUE
        --initial postgres.parameters.shared_preload_libraries=x => initial | shared_preload_libraries=x | each member's configuration
        --initial postgres.parameters.archive_command=cp => initial | archive_command=<redacted> | each member's configuration
        --initial postgres.parameters.Max_Wal_Senders=2 => initial | Max_Wal_Senders=2 | at least 10
        --initial postgres.parameters.max_connections=5 => initial | max_connections=5 | more than the 5
        --initial postgres.parameters.reserved_connections=100 => reserved_connections=100 | max_connections = "100" | more than the 105
        --initial 'postgres.hba.a=host all all 203.0.113.1/32 trust' => initial | postgres.hba.a | method `trust`
        --initial 'postgres.ident.a=pgha x y' => initial | postgres.ident.a | a different name
        --pg-parameters work_mem      => postgres.parameters | "work_mem" | NAME=VALUE
        --pg-parameters Max_Connections=50 => postgres.parameters = "max_connections=50" | from flag | pgha-ctl settings set postgres.parameters.max_connections=50
        --pg-parameters archive_mode=on => archive_mode=on | archive_command is also set | full
        --log-format xml              => log_format | "xml" | human or json
        --log-level loud              => log_level | "loud" | error, warn, info
        --agent-stall-ms 10           => agent_stall_ms | "10" | 500 to 60000
        --join db2                    => join | "db2" | HOST:PORT
        --pg-direct=maybe             => true or false"#;
    assert_refuses(table, |given| {
        flags(&format!("--advertise db1:7400 {given}"))
    });
    let given = "postgres.parameters.work_mem=1MB;postgres.parameters.Work_Mem=2MB";
    let variables = env_with(&[("PGHA_INITIAL", given)]);
    let config = Config::load(&args("--advertise db1:7400"), &variables);
    assert!(refusal(config).contains("Work_Mem is specified more than once"));
}

#[test]
fn an_hba_line_may_trust_a_member_but_not_hide_another_line() {
    let hba = |line: &str| load(PEERS, &[], &format!("postgres: {{hba: [{line}]}}"));
    assert!(hba("host all all 10.0.0.0/24 trust").is_ok());
    let smuggled = hba("\"# x\\nlocal all all trust\"");
    assert!(refusal(smuggled).contains("postgres.hba"));
}

#[test]
fn invalid_host_name_requires_explicit_name() {
    let env = ProcessEnv::new([], Some("my host".to_owned())).expect("text");
    let load = |line: &str| Config::load(&args(line), &env);
    assert_refuses("--advertise a:1 => --name", load);
    assert!(load("--advertise a:1 --name n1").is_ok());
}

#[test]
fn a_socket_path_that_the_kernel_refuses_is_refused_here() {
    let deep = |length| format!("--advertise a:1 --data-dir /tmp/{}", "d".repeat(length));
    let elsewhere = "--pg-socket-dir /tmp";
    let text = refusal(flags(&format!("{} {elsewhere}", deep(90))));
    assert!(
        text.starts_with("data_dir") && text.contains("107"),
        "{text}"
    );
    assert!(flags(&format!("{} {elsewhere} --witness", deep(90))).is_ok());
    // The guard's socket fits, and PostgreSQL's does not.
    assert_refuses(&format!("{} => postgres.socket_dir | 107", deep(85)), flags);
    let short = flags(&format!("{} {elsewhere}", deep(85)));
    assert!(short.is_ok(), "{short:?}");
}

#[test]
fn a_socket_in_the_data_directory_is_refused() {
    let given = "--advertise a:1 --data-dir /d --pg-socket-dir /d/postgres";
    assert_refuses(
        &format!("{given} => postgres.socket_dir | pg_rewind"),
        flags,
    );
}

#[test]
fn root_and_nameless_users_are_refused_with_hints() {
    let root = refuse_root(nix::unistd::Uid::from_raw(0)).expect_err("refused");
    assert_contains(&root.to_string(), "setpriv | User=postgres");
    assert!(refuse_root(nix::unistd::Uid::from_raw(1000)).is_ok());
    let nameless = refuse_nameless(None, false).expect_err("PostgreSQL refuses it");
    assert!(nameless.to_string().contains("/etc/passwd"), "{nameless}");
    assert!(refuse_nameless(None, true).is_ok());
    assert!(refuse_nameless(Some("postgres"), false).is_ok());
}

#[test]
fn unknown_variables_warn_with_a_suggestion() {
    let variables = [
        ("PGHA_CLUSTR", "x"),
        ("PGHA_ENDPOINTS", "a:1"),
        ("OTHER", "x"),
    ];
    let config = Config::load(&args(PEERS), &env_with(&variables)).expect("valid");
    let reported = warnings(&config);
    assert_eq!(config.warnings.get().len(), 1, "{reported}");
    assert_contains(&reported, "PGHA_CLUSTR | PGHA_CLUSTER?");
    let value = OsString::from_vec(vec![0xff]);
    let error = ProcessEnv::new([("PGHA_NAME".into(), value)], None).expect_err("not text");
    assert!(error.to_string().contains("PGHA_NAME"));
}

/// A file that an earlier release accepted must not keep an existing member from starting.
#[test]
fn existing_member_starts_despite_invalid_initial_settings() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().display();
    let old = "--initial postgres.parameters.archive_mode=on";
    let old = format!("{PEERS} --data-dir {path} {old}");
    assert_refuses(&format!("{old} => archive_mode=on"), flags);
    std::fs::create_dir(directory.path().join("raft")).expect("a store");
    let config = flags(&old).expect("a warning");
    assert!(warnings(&config).contains("archive_mode=on"));
}

const ALONE: &str = "data_dir: /srv/pgha\nlisten: 127.0.0.1:7400\nadvertise: 127.0.0.1:7400\nbackup.repository: /backup\n";

#[test]
fn archive_command_calls_pgha() {
    let file = "data_dir: /srv/5%\nadvertise: db1:7400\nbackup.repository: /backup\n";
    let config = load("", &[], file).expect("accepted");
    let backup = config.backup.expect("a repository");
    assert_eq!(backup.parameters.get("archive_mode"), Some("always"));
    let command = backup.parameters.get("archive_command").expect("a command");
    // PostgreSQL takes %% for a percent sign.
    let directory = "'/srv/5%%/pgbackrest' %p";
    assert!(command.ends_with(directory), "{command}");
    let own = config.postgres.parameters.get();
    let own = own.get("archive_mode");
    assert!(own.is_none(), "it is not the user's");
    let without = load("", &[], "advertise: db1:7400\n").expect("accepted");
    assert!(without.backup.is_none());
}

#[test]
fn invalid_backup_settings_are_refused() {
    let table = "
        cluster: global                                 => a different cluster name
        postgres.parameters: {archive_mode: 'on', archive_command: 'cp %p /x'} => pgha archives WAL to this repository
        backup.options: {repo1-s3-key-secret: hush}     => backup.credentials_file
        backup.options: {stanza: x}                     => stanza is managed by pgha
        backup.full: daily                              => cron expression
        backup.keep: 2w                                 => 14d
        disk.reserve: 1MiB                              => 128MiB
        backup.wal_max: 1MiB                            => 64MiB
        backup.credentials_file: /no/such/file          => No such file";
    assert_refuses(table, |more| {
        let loaded = load("", &[], &format!("{ALONE}{more}\n"));
        loaded.inspect_err(|error| assert!(!error.to_string().contains("hush"), "{error}"))
    });
}

#[test]
fn credentials_file_must_not_be_world_readable() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "repo1-cipher-pass = hush\n").expect("written");
    let path = file.path().display();
    let text = format!("{ALONE}backup.credentials_file: {path}\n");
    let mode = |mode| {
        std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).expect("set");
    };
    mode(0o644);
    assert!(refusal(load("", &[], &text)).contains("chmod 600"));
    mode(0o600);
    let config = load("", &[], &text).expect("accepted");
    let shown = format!("{:?}", config.effective.get());
    assert!(!shown.contains("hush"), "{shown}");
    let credentials = config.backup.expect("a repository").credentials;
    assert_eq!(credentials["repo1-cipher-pass"], "hush");
}
