//! Secrets have one source and are never printed. Certificate errors name the offending key.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{args, assert_refuses, env_with, flags, load, refusal, warnings};
use crate::*;

#[test]
fn the_password_comes_from_one_place_and_is_never_shown() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "s3cret \r\n\n").expect("written");
    let path = file.path().to_str().expect("text");
    let from_file = format!("--advertise a:1 --pg-superuser-password-file {path}");
    let variable = [("PGHA_PG_SUPERUSER_PASSWORD", "s3cret")];
    for config in [
        flags(&from_file),
        Config::load(&args("--advertise a:1"), &env_with(&variable)),
    ] {
        let config = config.expect("valid");
        let password = config.postgres.superuser_password.as_ref();
        assert_eq!(password.expect("given").expose(), "s3cret");
        let table = report(&config, ReportFormat::Table);
        let shown = format!("{config:?}{table}{}", report(&config, ReportFormat::Json));
        assert!(!shown.contains("s3cret"), "{shown}");
    }
    let both = Config::load(&args(&from_file), &env_with(&variable));
    assert!(refusal(both).contains("specify only one of them"));
    std::fs::write(file.path(), "s3cret\nsecond\n").expect("written");
    let text = refusal(flags(&from_file));
    assert!(
        text.contains("one line") && !text.contains("s3cret"),
        "{text}"
    );
}

#[test]
fn a_secret_that_others_can_read_is_warned_of() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().display();
    let secret = pgha_tls::ClusterSecret::generate().text();
    for (text, flag) in [
        ("s3cret".to_owned(), "--pg-superuser-password-file"),
        (format!("secret: {}", *secret), "--config"),
        ("postgres.superuser_password: s3cret".to_owned(), "--config"),
    ] {
        std::fs::write(file.path(), text).expect("written");
        let warnings_for = |mode| {
            let mode = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(file.path(), mode).expect("own file");
            let config = flags(&format!("--advertise a:1 {flag} {path}"));
            warnings(&config.expect("valid"))
        };
        assert!(!warnings_for(0o600).contains("chmod"), "{flag}");
        let fix = format!("`chmod o-r \"{path}\"`");
        assert!(
            warnings_for(0o644).contains(&fix),
            "{flag}: {}",
            warnings_for(0o644)
        );
    }
}

/// Each of these is a common mistake, and its error ends up in a log.
#[test]
fn a_secret_in_the_wrong_place_is_refused_without_being_shown() {
    let secret = pgha_tls::ClusterSecret::generate().text();
    let begin = &secret[..40];
    for given in [&secret, begin] {
        let text = refusal(flags(&format!("--advertise a:1 --secret-file {given}")));
        assert!(text.contains("file") && !text.contains(begin), "{text}");
    }
    // YAML gives a meaning to all but the first.
    for password in [
        "s3cret",
        "73.19",
        "*s3cret",
        "&s3cret",
        "!s3cret",
        "[s3cret]",
        "{s3cret: 1}",
        "@s3cret",
        "%s3cret",
        "a: s3cret",
        "'s3cret",
        "\"s3cret",
        "|s3cret",
    ] {
        for key in ["secret", "postgres.superuser_password"] {
            let loaded = load("--advertise a:1", &[], &format!("{key}: {password}\n"));
            let shown = loaded.map_or_else(
                |error| error.to_string(),
                |config| report(&config, ReportFormat::Table),
            );
            assert!(
                !shown.contains("s3cret") && !shown.contains("73.19"),
                "{key}: {password}: {shown}"
            );
        }
    }
}

/// Writes a self-signed certificate and its key.
fn issue(directory: &Path, name: &str) {
    let (certificate, key) = pgha_tls::server_certificate(name).expect("made");
    for (kind, text, mode) in [("crt", &certificate, 0o644), ("key", &key, 0o600)] {
        let path = directory.join(format!("{name}.{kind}"));
        std::fs::write(&path, text).expect("written");
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&path, mode).expect("own file");
    }
}

#[test]
fn certificate_files_must_be_complete_and_match() {
    // Avoid `/tmp`, which may be in memory, where world-readable keys are tolerated.
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).expect("a directory");
    issue(directory.path(), "n1");
    issue(directory.path(), "n2");
    // `@` stands for the directory.
    let load = |given: &str| {
        let given = given.replace('@', &format!("{}/", directory.path().display()));
        flags(&format!("--advertise a:1 --name n1 {given}"))
    };
    let config = load("--tls-ca-file @n1.crt --tls-cert-file @n1.crt --tls-key-file @n1.key");
    let config = config.expect("accepted");
    assert!(config.authenticates_members() && config.tls.is_some());
    assert!(load("--http-cert-file @n1.crt --http-key-file @n1.key --http-tls").is_ok());
    let table = "
        --tls-cert-file @n1.crt                         => tls.ca_file: | not set
        --tls-ca-file @n1.crt --tls-cert-file @n1.crt --tls-key-file @n2.key => tls.key_file: | private key does not match
        --tls-ca-file @n1.crt --tls-cert-file @n1.crt --tls-key-file @n2.crt => tls.key_file: | chmod 600
        --tls-ca-file @n1.crt --tls-cert-file @n2.crt --tls-key-file @n2.key => tls.cert_file: | this member is n1
        --tls-ca-file /nowhere/ca --tls-cert-file @n1.crt --tls-key-file @n1.key => tls.ca_file: | No such file
        --http-cert-file @n1.crt --http-tls             => http.cert_file: | http.key_file is not set
        --http-cert-file @n1.crt --http-key-file @n1.key => http.cert_file: | add http.tls: true
        --http-token-file @n1.crt                       => http.token_file: | chmod 600
        --http-token-file @n1.key                       => http.token_file: | expected one token";
    assert_refuses(table, load);
}

#[test]
fn postgres_inherits_no_variable_that_holds_a_secret() {
    for name in secret_variables() {
        assert!(!pgha_data::environment::is_inherited(&name), "{name}");
    }
}
