//! Tests that the bug report bundle contains no secrets.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pgha_proto::v1;

use crate::fake::{Fake, run};

/// Planted wherever an operator may have left a secret.
const CANARY: &str = "canary4711";
const METRICS: &str = "pgha_proxy_sessions_now 7\n";

fn leaky() -> Fake {
    let mut fake = Fake::new();
    let command = format!("push --id {CANARY} %p");
    let values = [
        ("postgres.parameters.archive_command", command.clone()),
        (
            "postgres.member.n1.restore_command",
            format!("KEY='{CANARY}' pull"),
        ),
        (
            "postgres.parameters.primary_conninfo",
            format!("host=db1 password={CANARY}"),
        ),
        ("postgres.parameters.app.api_key", CANARY.to_owned()),
        (
            "postgres.parameters.app.url",
            format!("https://ann:{CANARY}@db1/x"),
        ),
        (
            "postgres.hba.ldap",
            format!("host all all all ldap ldapbindpasswd=\"{CANARY}\""),
        ),
        ("scripts.pre_promote", format!("/bin/tell {CANARY}")),
    ];
    let values = values.map(|(key, value)| (key.to_owned(), value));
    fake.settings.values.extend(values.clone());
    let own: BTreeMap<String, String> = values.into();
    fake.settings.own_parameters[0].values = own.clone();
    fake.status.members[0].own_parameters = own;
    fake.status.members[0].secrets = vec![CANARY.to_owned()];
    fake.status.notices = vec![format!("archive_command = {command} was taken back")];
    fake.status.members[1].detail = Some(format!("FATAL: push --id {CANARY} pg_wal/01 failed"));
    fake.findings = vec![v1::Finding {
        level: "warning".into(),
        check: "takeover".into(),
        text: format!("no login as postgres://app:{CANARY}@db1/app"),
        way_out: format!("PGPASSWORD={CANARY} psql"),
    }];
    let before = format!("push --old {CANARY}-before %p");
    *fake.events.lock() = vec![v1::Event {
        index: 7,
        at: "2026-12-22T10:00:00Z".into(),
        by: "ann@db1".into(),
        text: format!("settings, version 4: archive_command {before} -> {command}"),
        settings: Some(v1::ChangedSettings {
            version: 4,
            changes: vec![v1::ChangedSetting {
                key: "postgres.parameters.archive_command".into(),
                from: Some(before),
                to: Some(command),
                why: None,
            }],
        }),
        ..v1::Event::default()
    }];
    fake
}

/// The files of an archive by their names without the directory.
fn unpack(path: &Path) -> BTreeMap<String, String> {
    let file = std::fs::File::open(path).expect("written");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let entries = archive.entries().expect("an archive");
    let files = entries.map(|entry| {
        let mut entry = entry.expect("whole");
        let path = entry.path().expect("a path").into_owned();
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("text");
        let name = path.file_name().expect("a name").to_string_lossy();
        (name.into_owned(), text)
    });
    files.collect()
}

#[tokio::test]
async fn the_archive_has_everything_but_secrets() {
    let member = leaky().serve_as_all_members(METRICS).await;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("report.tar.gz");
    let shown = path.to_str().expect("text");
    let result = run(&member, &["bundle", shown], 0).await;
    assert!(result.out.contains("journalctl -u pgha"), "{result:?}");
    let mode = std::fs::metadata(&path)
        .expect("there")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);

    let files = unpack(&path);
    for (name, text) in &files {
        assert!(!text.contains("canary"), "{name}: {text}");
        let is_listed = files["contents.txt"].contains(name) || name == "contents.txt";
        assert!(is_listed, "{name}");
    }
    for (name, word) in [
        ("status.txt", "primary n2"),
        ("status-n3.json", "\"voters\""),
        ("settings.json", "\"lease_ms\": \"1500\""),
        ("events.json", "ann@db1"),
        ("doctor.txt", "takeover"),
        ("history.json", "lease_expired"),
        ("journal.txt", "n1 released epoch 1"),
        ("topology.txt", "witness"),
        ("metrics-n1.txt", METRICS),
        ("contents.txt", "n1 runs 0.6.0"),
    ] {
        assert!(files[name].contains(word), "{name}: {}", files[name]);
    }

    let again = run(&member, &["bundle", shown], 1).await;
    assert!(again.err.contains("`pgha-ctl bundle FILE`"), "{again:?}");
    assert_eq!(unpack(&path), files);
}

#[tokio::test]
async fn the_contents_list_what_could_not_be_reached() {
    let fake = Fake {
        unavailable: Some("no quorum answers"),
        ..Fake::new()
    };
    let member = fake.serve_as_all_members(METRICS).await;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("report.tar.gz");
    let result = run(
        &member,
        &["bundle", path.to_str().expect("text"), "-o", "json"],
        0,
    )
    .await;
    let written = result.json();
    let missing = ["settings: no quorum answers", "history: no quorum answers"];
    assert_eq!(written["missing"], serde_json::json!(missing));
    let files = unpack(&path);
    assert!(files["contents.txt"].contains(missing[1]), "{files:?}");
}
