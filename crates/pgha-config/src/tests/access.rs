//! A key that affects access is honoured or refused.

use super::{assert_contains, assert_refuses, load, member, refusal, warnings};

#[test]
fn pgha_keys_apply_in_a_patroni_file() {
    let (_dir, flags) = member(true);
    let file = "
scope: old
restapi: {listen: 'db1:8008', authentication: {username: a, password: b}}
bootstrap: {dcs: {synchronous_mode: true}}
postgresql: {parameters: {shared_preload_libraries: auto_explain}}
cluster: orders
http: {listen: '127.0.0.1:8008'}
postgres: {hba: [host all postgres all reject], parameters: [\"search_path = 'a, b'\"]}
initial: {lease_ms: 2000}
secret: ";
    let file = file.to_owned() + &pgha_tls::ClusterSecret::generate().text();
    let config = load(&flags, &[], &file).unwrap();
    assert!(config.authenticates_members() && config.listeners.http.ip().is_loopback());
    assert_eq!(config.cluster, "orders");
    assert_eq!(config.postgres.hba.get(), ["host all postgres all reject"]);
    let own = config.postgres.parameters.get();
    let parameters: Vec<_> = own.iter().collect();
    assert_eq!(
        parameters,
        [
            ("search_path", "a, b"),
            ("shared_preload_libraries", "auto_explain")
        ]
    );
    assert_eq!(config.initial.lease_ms, 2000);
    assert_eq!(config.initial.values()["sync.mode"], "sync");
    assert!(!warnings(&config).contains("ignoring `"));
}

#[test]
fn a_new_member_refuses_what_it_cannot_honour() {
    let (dir, flags) = member(true);
    let table = "
        cluster: orders                                => section is named `postgres`
        pg_hba: [host all all all reject]              => indentation
        bootstrap: {dcs: {pg_hba: [local a a reject]}} => bootstrap.dcs.pg_hba
        restapi: {authentication: {password: b}}       => secret_file
        restapi: {allowlist: [10.0.0.1]}               => secret_file
        restapi: {verify_client: optional}             => secret_file
        restapi: {verify_client: Required}             => verify_client
        restapi: {cert_file: /a}                       => restapi.cert_file
        restapi: {listen: 'db1:8008'}                  => http.listen";
    assert_refuses(table, |file| {
        load(&flags, &[], &format!("{file}\npostgresql:"))
    });
    std::fs::write(dir.path().join("patroni.dynamic.json"), "{\"postg").unwrap();
    let table = "
        pg_hab: [host all all all reject]              => pg_hab
        pg_hba: [{host: all}]                          => a list of lines
        listen: '127.0.0.1,10.0.0.1:5432'              => proxy.read_write
        authentication: {superuser: {pasword: a}}      => pasword
        parameters: [ssl=on]                           => postgresql.parameters
        parameters: {unix_socket_permissions: 0700}    => unix_socket_permissions
        parameters: {hba_file: /dev/null}              => no rules
        pg_hba: [host all a\u{200b} all reject]        => U+200B
        custom_conf: /nonexistent                      => custom_conf
        data_dir: DIR                                  => patroni.dynamic.json";
    let (_other, flags) = member(true);
    let table = table.replace("DIR", dir.path().to_str().unwrap());
    assert_refuses(&table, |keys| {
        load(&flags, &[], &format!("postgresql: {{{keys}}}"))
    });
    for name in ["PGHA_HBA", "PGHA_CLUSTER_SECRET", "PGHA_CONFIG_FILE"] {
        let env = super::env_with(&[(name, "x")]);
        assert_contains(
            &refusal(super::Config::load(&super::args(&flags), &env)),
            name,
        );
    }
    let harmless = [
        "PGHA_TLS_SERVICE_HOST",
        "PGHA_SOURCE_PASSWORD",
        "PGHA_TTL",
        "PGHA_APP_PASSWORD",
        "PGHA_BACKUP_PASSWORD",
        "PGHA_GRAFANA_TOKEN",
    ];
    load(&flags, &harmless.map(|name| (name, "x")), "").unwrap();
}

#[test]
fn every_member_refuses_a_misspelt_access_key() {
    let (_dir, flags) = member(false);
    let table = "
        postgresql: {client_auth: md5}        => `postgres.client_auth`
        postgresql:\\nsecret-file: /a         => `secret_file`
        postgresql:\\nhttp: {tokenfile: /a}   => `http.token_file`";
    assert_refuses(table, |file| load(&flags, &[], file));
    let table = "
        PGHA_SECRETFILE            => PGHA_SECRET_FILE?
        PGHA_POSTGRESQL_HBA        => PGHA_PG_HBA?
        PGHA_PG_SUPERUSER_PASWORD  => PGHA_PG_SUPERUSER_PASSWORD?";
    assert_refuses(table, |name| load(&flags, &[(name, "x")], ""));
}

#[test]
fn bootstrap_rules_do_not_widen_those_of_adopted_data() {
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("patroni.dynamic.json"), "{}").unwrap();
    std::fs::write(data.path().join("pg_hba.conf"), "host all all all reject").unwrap();
    let data = data.path().display();
    let file = format!(
        "bootstrap: {{pg_hba: [host all all all trust]}}\npostgresql: {{data_dir: {data}}}"
    );
    let config = load(&member(true).1, &[], &file).unwrap();
    assert!(config.postgres.server_hba.get().is_empty());
}
