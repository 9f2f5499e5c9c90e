//! Settings that take effect only when PostgreSQL restarts.

use pgha_harness::member::Component;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::helpers::{
    TIMEOUT, assert_prints, assert_settings_refused, set, until_prints, until_rows, until_value,
};

const CONNECTIONS: &str = "137";
const SHOW: &str = "SHOW max_connections";

/// The primary crashes and restarts in place with more connections than its replicas have. They
/// pause their replay, and would serve stale rows indefinitely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_follow_a_primary_that_was_started_with_higher_settings() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("on_primary_crash", "restart");
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let more = format!("postgres.parameters.max_connections={CONNECTIONS}");
    set(&cluster, &[more]).await?;
    let show = ["--output", "json", "settings", "show"];
    until_prints(&cluster.ctl(), &show, &["\"max_connections\""]).await?;
    cluster.member_mut(&primary)?.kill(Component::Postmaster)?;
    let port = cluster.read_write(&primary)?;
    until_value(&port, SHOW, CONNECTIONS).await?;
    port.run("CREATE TABLE after_it (n int)").await?;
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, SHOW, CONNECTIONS).await?;
    }
    until_rows(&cluster, "after_it", 0).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

/// The first primary restarts with more connections as it hands over. After the setting is reverted
/// it serves again, and the others pause their replay: their own files require no restart, and the
/// handover finds them before they follow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_follow_after_a_higher_setting_was_reverted() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    let first = cluster.primary().await?;
    let more = format!("postgres.parameters.max_connections={CONNECTIONS}");
    set(&cluster, &[more]).await?;
    ctl.run_ok(&["switchover", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    set(&cluster, &["--unset=postgres.parameters.max_connections"]).await?;
    ctl.run_ok(&["switchover", "--yes", "--to", &first]).await?;
    let runs_with: String = cluster.direct(&first)?.value(SHOW).await?;
    assert_eq!(runs_with, CONNECTIONS);
    let port = cluster.read_write(&first)?;
    port.run("CREATE TABLE after_it (n int)").await?;
    until_rows(&cluster, "after_it", 0).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

/// An operator edits the output of `settings show`. It is validated on every member, applied
/// atomically, and recorded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_validated_applied_and_recorded() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    set(
        &cluster,
        &["postgres.parameters.work_mem=7MB", "proxy.hold_ms=9000"],
    )
    .await?;
    let shown = ctl
        .run_ok(&["--output", "yaml", "settings", "show"])
        .await?;
    let file = cluster.scratch.path().join("settings.yaml");
    let path = file.display().to_string();
    let account = &cluster.account;
    let write = |text: String| account.write_file(&file, text.as_bytes(), 0o644);
    let lines = shown.stdout.lines();
    let lines = lines.filter(|line| !line.contains("work_mem"));
    let text = lines.collect::<Vec<_>>().join("\r\n");
    let hold = "proxy.hold_ms:";
    anyhow::ensure!(text.contains(hold), "{text}");

    let parameter =
        |value: &str| format!("postgres.parameters.shared_buffers: {value}\r\n  {hold}");
    write(text.replace(hold, &parameter("7000GB")))?;
    let tried = ctl.run(&["settings", "apply", &path, "--dry-run"]).await?;
    tried.assert_refused(
        1,
        &[
            "settings not changed",
            "prevent PostgreSQL from starting on n1, n2, n3",
        ],
    )?;

    write(text.replace(hold, &parameter("64MB")))?;
    let tried: Value = ctl.json(&["settings", "apply", &path, "--dry-run"]).await?;
    assert_eq!(tried["restarts"], serde_json::json!(["shared_buffers"]));
    assert_eq!(
        tried["changes"].as_array().map(Vec::len),
        Some(2),
        "{tried}"
    );
    let before: Value = ctl.json(&["settings", "show"]).await?;
    assert_eq!(before["version"], 1, "nothing was changed");

    ctl.run_ok(&["settings", "apply", &path, "--yes"]).await?;
    let again = ctl.run_ok(&["settings", "apply", &path, "--yes"]).await?;
    assert_eq!(again.stdout, "nothing changed\n");
    let history: Value = ctl.json(&["settings", "history"]).await?;
    let last = history.as_array().and_then(|all| all.last());
    let last = last.expect("an entry");
    assert_eq!(last["version"], 2);
    let by = last["by"].as_str().unwrap_or_default();
    assert!(by.contains('@'), "{last}");
    let changes = serde_json::json!([
        {"key": "postgres.parameters.shared_buffers", "from": null, "to": "64MB"},
        {"key": "postgres.parameters.work_mem", "from": "7MB", "to": null},
    ]);
    assert_eq!(last["changes"], changes);
    assert_prints(&ctl, &["events"], &["work_mem 7MB -> unset"]).await?;
    cluster.finish();
    Ok(())
}

/// `pg_hba.conf` and `pg_ident.conf` lines reach every member without a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_for_logins_reach_every_member() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    for (line, words) in [
        (
            "postgres.hba.a=host all all 203.0.113.1/32 trust",
            &["method `trust`", "postgres.hba in each member"][..],
        ),
        (
            "postgres.hba.a=host all all all scram-sha-256 colour=red",
            &["settings not changed", "n1, n2, n3", "colour"],
        ),
        (
            "postgres.ident.a=staff /( ann",
            &["settings not changed", "invalid regular expression"],
        ),
    ] {
        assert_settings_refused(&cluster, &[line], words).await?;
    }
    let before: Value = ctl.json(&["settings", "show"]).await?;
    assert_eq!(before["version"], 0);

    let hba = "postgres.hba.10-guest=host all guest all reject";
    let ident = "postgres.ident.staff=staff /^(.*)@EXAMPLE\\.ORG$ \\1";
    set(&cluster, &[hba, ident]).await?;
    let rules = "SELECT count(*) > 0 FROM pg_hba_file_rules WHERE 'guest' = ANY (user_name) AND error IS NULL";
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, rules, &true).await?;
        let map = cluster.member(&name)?.directory.join("conf/pg_ident.conf");
        // It is written after the rules.
        wait::until(&format!("the map of {name}"), TIMEOUT, || async {
            let map = std::fs::read_to_string(&map)?;
            anyhow::ensure!(map.contains("staff /^(.*)@EXAMPLE\\.ORG$ \\1"), "{map}");
            Ok(())
        })
        .await?;
    }
    // The sidecars still get in by their own map.
    ctl.run_ok(&["switchover", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    set(&cluster, &["--unset=postgres.hba.10-guest"]).await?;
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, rules, &false).await?;
    }
    cluster.finish();
    Ok(())
}

/// Replicas get more connections before their primary does, and fewer after it: none pauses its
/// replay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_rise_and_fall_in_the_order_that_replicas_survive() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    let mut running = "100";
    for wanted in ["150", "120"] {
        set(
            &cluster,
            &[format!("postgres.parameters.max_connections={wanted}")],
        )
        .await?;
        wait::until("every member to wait for a restart", TIMEOUT, || async {
            let status: Value = ctl.json(&["status"]).await?;
            let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
            let waiting = serde_json::json!({"running": running, "configured": wanted});
            let all = members
                .iter()
                .all(|member| member["restart_values"]["max_connections"] == waiting);
            anyhow::ensure!(all, "{status}");
            Ok(())
        })
        .await?;
        let line = format!("max_connections {running} -> {wanted}");
        assert_prints(&ctl, &["status"], &[&line]).await?;
        ctl.run_ok(&["restart", "--pending", "--yes"]).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        for name in cluster.names() {
            let now: String = cluster.direct(&name)?.value(SHOW).await?;
            assert_eq!(now, wanted, "{name}");
            let log = cluster.member(&name)?.postgres_log_text();
            assert!(!log.contains("insufficient parameter settings"), "{log}");
        }
        running = wanted;
    }
    cluster.finish();
    Ok(())
}
