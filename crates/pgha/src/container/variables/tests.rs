//! Tests the mapping from a container's environment to the sidecar's.

use super::*;

fn variables(given: &[(&str, &str)]) -> anyhow::Result<Variables> {
    let given = given.iter();
    let given = given.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Variables::read(given.collect())
}

fn settings(given: &[(&str, &str)]) -> BTreeMap<String, String> {
    settings_at("127.0.0.1 ::1 fe80::1 10.0.0.1", given)
}

fn settings_at(addresses: &str, given: &[(&str, &str)]) -> BTreeMap<String, String> {
    let addresses = Vec::from_iter(
        addresses
            .split(' ')
            .map(|it| it.parse().expect("an address")),
    );
    let member_dir = MemberDir {
        directory: "/data/member-1".into(),
        name: Some("member-1".to_owned()),
    };
    let shared = BTreeMap::from([("max_connections".to_owned(), "50".to_owned())]);
    let given = variables(given).expect("variables");
    given.sidecar_env(&member_dir, None, given.port(), &shared, &addresses)
}

#[test]
fn official_image_variables_are_mapped() {
    let found = settings(&[
        ("POSTGRES_USER", "app"),
        ("POSTGRES_PASSWORD", "secret"),
        ("POSTGRES_INITDB_ARGS", "--data-checksums"),
        ("POSTGRES_INITDB_WALDIR", "/the wal"),
        ("LANG", "en_US.utf8"),
        ("APP", "kept"),
    ]);
    for (name, value) in [
        ("PGHA_PG_SUPERUSER", "app"),
        ("PGHA_PG_SUPERUSER_PASSWORD", "secret"),
        ("PGHA_INITDB_DATABASE", "app"),
        (
            "PGHA_INITDB_ARGS",
            "--locale=en_US.utf8 --data-checksums --waldir='/the wal'",
        ),
        ("PGHA_LISTEN", "127.0.0.1:7400"),
        ("PGHA_PG_LISTEN", "127.0.0.1:5433"),
        ("PGHA_INITIAL", "postgres.parameters.max_connections=50"),
        ("APP", "kept"),
    ] {
        assert_eq!(found.get(name).map(String::as_str), Some(value), "{name}");
    }
    let inherited = found.get("POSTGRES_PASSWORD");
    assert_eq!(inherited, None, "PostgreSQL would inherit it");
}

#[test]
fn pgha_variables_take_precedence_and_members_listen_on_all_addresses() {
    let found = settings(&[
        ("PGHA_DISCOVER", "db:7400"),
        ("PGHA_PG_SUPERUSER", "root"),
        ("PGHA_INITIAL", "member_ttl=2min"),
        ("PGPORT", "6000"),
    ]);
    assert_eq!(found["PGHA_PG_SUPERUSER"], "root");
    assert_eq!(found["PGHA_PG_LISTEN"], "0.0.0.0:6001");
    let initial = "member_ttl=2min\npostgres.parameters.max_connections=50";
    assert_eq!(found["PGHA_INITIAL"], initial);
}

#[test]
fn ports_listen_on_ipv6_if_the_container_has_it() {
    for (addresses, members) in [
        ("127.0.0.1 fd00::1", "[::]"),
        ("10.0.0.1 fd00::1", "0.0.0.0"),
    ] {
        let found = settings_at(
            addresses,
            &[
                ("PGHA_DISCOVER", "db:7400"),
                ("PGHA_POOLER_RO", "0.0.0.0:6433"),
            ],
        );
        assert_eq!(found["PGHA_POOLER_RO"], format!("{members}:6433"));
        assert_eq!(found["PGHA_PROXY_RW"], "[::]:5432");
        assert_eq!(found["PGHA_HTTP_LISTEN"], "[::]:8008");
        assert_eq!(found["PGHA_LISTEN"], format!("{members}:7400"));
    }
}

#[test]
fn a_password_may_be_in_a_file_and_is_needed() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "\u{feff}from a file \r\n").expect("written");
    let path = file.path().to_str().expect("text");
    let given = ("POSTGRES_PASSWORD_FILE", path);
    let found = variables(&[given]).expect("variables");
    assert_eq!(found.get("POSTGRES_PASSWORD"), Some("from a file"));
    assert!(!found.needs_password());
    assert!(variables(&[given, ("POSTGRES_PASSWORD", "x")]).is_err());
    let without = variables(&[("POSTGRES_USER", "app")]);
    assert!(without.expect("variables").needs_password());
    let trust = variables(&[("POSTGRES_HOST_AUTH_METHOD", "trust")]);
    assert!(!trust.expect("variables").needs_password());
}

#[test]
fn a_legacy_container_is_asynchronous_unless_a_mode_is_given() {
    for (given, expected) in [
        ("", "sync.mode=async"),
        ("use_slots=false", "use_slots=false\nsync.mode=async"),
        ("sync.mode=strict", "sync.mode=strict"),
    ] {
        let mut found = variables(&[("PGHA_INITIAL", given)]).expect("variables");
        found.default_to_async();
        assert_eq!(found.get("PGHA_INITIAL"), Some(expected));
    }
}
