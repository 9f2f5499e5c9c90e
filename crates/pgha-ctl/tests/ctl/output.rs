//! Tests the output. Field names and their order are a contract, and so is the human-readable text.

use crate::fake::{Fake, ctl, run, run_command, without_quorum};

/// Compares with a golden file. `PGHA_UPDATE_GOLDEN=1` rewrites it, for review as a diff.
fn golden(name: &str, text: &str) {
    let path = format!("{}/tests/ctl/golden/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("PGHA_UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, text).expect("writable");
    }
    let wanted = std::fs::read_to_string(&path).expect("reviewed text");
    assert_eq!(text, wanted, "{name}");
}

async fn out(fake: Fake, arguments: &[&str]) -> String {
    fake.run(arguments, 0).await.out
}

#[tokio::test]
async fn json_matches_the_golden_files() {
    let mut forming = Fake::new();
    forming.status = pgha_proto::v1::StatusReply {
        cluster: "main".into(),
        reason: Some("forming".into()),
        detail: Some("waiting for n3".into()),
        answered_by: "n1".into(),
        ..Default::default()
    };
    for (fake, command, name) in [
        (Fake::new(), "status", "status.json"),
        (forming, "status", "status_forming.json"),
        (Fake::new(), "history", "history.json"),
        (Fake::new(), "explain", "explain.json"),
    ] {
        golden(name, &out(fake, &[command, "--output", "json"]).await);
    }
}

#[tokio::test]
async fn yaml_equals_json() {
    for command in ["status", "history", "explain", "doctor"] {
        let json = out(Fake::new(), &[command, "--output", "json"]).await;
        let yaml = out(Fake::new(), &[command, "--output", "yaml"]).await;
        let json: serde_json::Value = serde_json::from_str(&json).expect("json");
        let yaml: serde_json::Value = serde_saphyr::from_str(&yaml).expect("yaml");
        assert_eq!(json, yaml, "{command}");
    }
}

#[tokio::test]
async fn status_text_matches_the_golden_files() {
    golden("status.txt", &out(Fake::new(), &["status"]).await);
    let fake = Fake {
        status: without_quorum(),
        ..Fake::new()
    };
    golden("status_no_quorum.txt", &out(fake, &["status"]).await);
}

/// Facts may come in any order, and include keys that this client does not know.
#[tokio::test]
async fn member_facts_are_shown_unchanged() {
    let mut fake = Fake::new();
    let facts = r#"{"to_come":1,"disks":[{"free_bytes":2147483648,"total_bytes":53687091200,"holds":["data","WAL"]}],
        "warnings":{"disk of data":{"text":"it is nearly full","way_out":"make room"}}}"#;
    fake.status.members[0].facts = facts.to_owned();
    let json = out(fake.clone(), &["status", "--output", "json"]).await;
    let json: serde_json::Value = serde_json::from_str(&json).expect("json");
    let disk = &json["members"][0]["disks"][0];
    assert_eq!(disk["free_bytes"], 2_147_483_648_u64);
    let text = out(fake, &["status"]).await;
    let full = "n1: it is nearly full\n    -> make room";
    assert!(text.contains(full), "{text}");
}

#[tokio::test]
async fn slow_disks_are_not_blamed_on_the_network() {
    let mut fake = Fake::new();
    let facts = r#"{"round_trip_us":{"n2":310,"n3":160000},"fsync_us":1200000}"#;
    fake.status.members[0].facts = facts.to_owned();
    fake.status.reason = Some("no_quorum".to_owned());
    fake.status.detail = Some(format!("{}: 1.2 s", pgha_proto::json::status::SLOW_DISKS));
    let text = out(fake, &["status"]).await;
    let times = "round trip up to 160 ms (n1 to n3), fsync up to 1.2 s (n1)";
    assert!(text.contains(times) && text.contains("disks"), "{text}");
    assert!(!text.contains("quorum recover"), "{text}");
}

#[tokio::test]
async fn history_and_explain_text_match_the_golden_files() {
    golden("history.txt", &out(Fake::new(), &["history"]).await);
    golden("explain.txt", &out(Fake::new(), &["explain"]).await);
    let result = Fake::new().run(&["explain", "--epoch", "9"], 1).await;
    let expected = "pgha-ctl: epoch 9 never had a primary; see `pgha-ctl history`\n";
    assert_eq!(result.err, expected);
}

#[tokio::test]
async fn connection_strings_list_every_member() {
    let libpq = "host=127.0.0.1,127.0.0.1,127.0.0.1 port=6501,6502,6503 dbname=app user=web target_session_attrs=read-write connect_timeout=5 tcp_user_timeout=10000 keepalives=1 keepalives_idle=5 keepalives_interval=1";
    let uri = "postgresql://web@127.0.0.1:6501,127.0.0.1:6502,127.0.0.1:6503/app?target_session_attrs=read-write&connect_timeout=5&tcp_user_timeout=10000&keepalives=1&keepalives_idle=5&keepalives_interval=1";
    let arguments = ["dsn", "--dbname", "app", "--user", "web"];
    let both = format!("libpq: {libpq}\nuri:   {uri}\n");
    assert_eq!(out(Fake::new(), &arguments).await, both);
    let bare = [&arguments[..], &["--notation", "libpq"]].concat();
    assert_eq!(out(Fake::new(), &bare).await, format!("{libpq}\n"));
    let read_only = out(Fake::new(), &["show", "uri", "--read-only"]).await;
    assert_eq!(
        read_only,
        "postgresql://127.0.0.1:6601,127.0.0.1:6602,127.0.0.1:6603/postgres?target_session_attrs=any&connect_timeout=5&tcp_user_timeout=10000&keepalives=1&keepalives_idle=5&keepalives_interval=1\n"
    );
}

#[tokio::test]
async fn other_tools_names_mean_the_same() {
    let status = out(Fake::new(), &["status"]).await;
    for arguments in [&["list"][..], &["show", "state"], &["cluster", "show"]] {
        assert_eq!(out(Fake::new(), arguments).await, status, "{arguments:?}");
    }
    let settings = out(Fake::new(), &["settings", "show"]).await;
    for key in ["proxy.hold_ms", "shared_buffers"] {
        assert!(settings.contains(key), "{settings}");
    }
    for arguments in [&["show-config"][..], &["spec"]] {
        assert_eq!(out(Fake::new(), arguments).await, settings, "{arguments:?}");
    }
}

#[tokio::test]
async fn settings_are_set_at_the_version_that_was_read() {
    let fake = Fake::new();
    let member = fake.clone().serve().await;
    let arguments = "settings set lease_ms=2000 --unset proxy.hold_ms --yes";
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let result = run(&member, &arguments, 0).await;
    for words in ["version 5", "lease_ms: 1500 -> 2000"] {
        assert!(result.out.contains(words), "{result:?}");
    }
    let set = r#"{"lease_ms": "2000"} ["proxy.hold_ms"] Some(4)"#;
    assert_eq!(fake.requests(), [set]);
    let result = run(&member, &["settings", "set", "leese_ms=1", "--yes"], 1).await;
    assert!(result.err.contains("no such key"), "{result:?}");
}

#[tokio::test]
async fn settings_are_edited_in_the_users_editor() {
    let fake = Fake::new();
    let member = fake.clone().serve().await;
    let edit = |editor: &'static str| {
        let mut command = ctl(&member, &["settings", "edit", "--yes"]);
        command.env("EDITOR", editor);
        run_command(command)
    };
    let unchanged = edit("true").await;
    let nothing = (0, "nothing changed\n");
    assert_eq!((unchanged.code, &*unchanged.out), nothing);
    assert_eq!(edit("false").await.code, 1);
    assert_eq!(fake.requests(), Vec::<String>::new());
    assert_eq!(edit("sed -i s/lease_ms=1500/lease_ms=3000/").await.code, 0);
    assert_eq!(fake.requests(), [r#"{"lease_ms": "3000"} [] Some(4)"#]);
}

/// What `settings show` prints can be applied again, in each of its forms.
#[tokio::test]
async fn what_is_shown_can_be_applied() {
    let fake = Fake::new();
    let member = fake.clone().serve().await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("text");
    let apply = ["settings", "apply", path, "--yes"];
    for form in ["table", "json", "yaml"] {
        let shown = run(&member, &["settings", "show", "-o", form], 0).await.out;
        std::fs::write(file.path(), &shown).expect("written");
        let result = run(&member, &apply, 0).await;
        assert_eq!(result.out, "nothing changed\n", "{form}");
        std::fs::write(file.path(), shown.replace("1500", "2500")).expect("written");
        let tried = run(&member, &["settings", "apply", path, "--dry-run"], 0).await;
        assert!(tried.out.contains("lease_ms: 1500 -> 2500"), "{tried:?}");
        assert!(tried.out.contains("nothing was changed"), "{tried:?}");
        run(&member, &apply, 0).await;
        let tried = r#"try {"lease_ms": "2500"} []"#;
        let set = r#"{"lease_ms": "2500"} [] Some(4)"#;
        assert_eq!(
            fake.requests().split_off(fake.requests().len() - 2),
            [tried, set]
        );
    }
    std::fs::write(file.path(), "").expect("written");
    let result = run(&member, &apply, 2).await;
    assert!(result.err.contains("no settings"), "{result:?}");
}

#[tokio::test]
async fn completions_list_commands_and_flags() {
    let script = out(Fake::new(), &["completions", "bash"]).await;
    assert!(script.contains("switchover") && script.contains("--allow-data-loss"));
}
