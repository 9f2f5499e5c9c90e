//! PostgreSQL parameters: in a member's local configuration, per member or role in the cluster's
//! settings, and their automatic reversal.

use pgha_harness::member::Component;
use pgha_harness::startup_failure::StoppedReplica;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::helpers::{
    TIMEOUT, assert_prints, assert_settings_refused, others, primary_first, set, until_detail,
    until_prints, until_value,
};
use crate::major_upgrade::bin_dir;

const FLAG: &str = "--pg-parameters";

async fn assert_setting(
    cluster: &Cluster,
    member: &str,
    name: &str,
    value: &str,
) -> anyhow::Result<()> {
    let server = cluster.direct(member)?;
    let sql = format!("SELECT current_setting('{name}')");
    let found: String = server.value(&sql).await?;
    anyhow::ensure!(found == value, "{name} is {found} on {member}, not {value}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_parameters_load_libraries_archive_and_take_precedence() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .initial("postgres.parameters.work_mem", "5MB")
        .flag(FLAG, "shared_preload_libraries=auto_explain")
        .flag(FLAG, "archive_mode=on")
        .flag(FLAG, "archive_command=cp %p ../%f.archived");
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    for name in cluster.names() {
        assert_setting(&cluster, &name, "shared_preload_libraries", "auto_explain").await?;
        assert_setting(&cluster, &name, "work_mem", "5MB").await?;
    }
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE archived (n int)").await?;
    port.run("SELECT pg_switch_wal()").await?;
    let directory = cluster.member(&primary)?.directory.clone();
    wait::until("archived WAL", TIMEOUT, || async {
        let mut found = std::fs::read_dir(&directory)?.flatten();
        let is_archived =
            found.any(|file| file.path().extension().is_some_and(|e| e == "archived"));
        anyhow::ensure!(is_archived, "nothing in {}", directory.display());
        Ok(())
    })
    .await?;

    let own = &others(&cluster, &primary)[0];
    let member = cluster.member_mut(own)?;
    member.stop(TIMEOUT).await?;
    member
        .flags
        .extend([FLAG, "work_mem=7MB"].map(str::to_owned));
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_setting(&cluster, own, "work_mem", "7MB").await?;
    set(&cluster, &["postgres.parameters.work_mem=6MB"]).await?;
    until_value(&cluster.direct(&primary)?, "SHOW work_mem", "6MB").await?;
    assert_setting(&cluster, own, "work_mem", "7MB").await?;
    let shown = cluster.ctl().run_ok(&["settings", "show"]).await?.stdout;
    let prefix = format!("set locally on {own}:");
    let line = shown.lines().find(|line| line.starts_with(&prefix));
    let line = line.expect("a line about the member");
    assert!(line.contains("work_mem=7MB"), "{line}");
    assert!(line.contains("archive_command=<redacted>"), "{line}");

    set(
        &cluster,
        &["postgres.parameters.auto_explain.log_format=jsn"],
    )
    .await?;
    until_prints(
        &cluster.ctl(),
        &["doctor"],
        &["auto_explain.log_format = jsn"],
    )
    .await?;
    cluster.finish();
    Ok(())
}

/// Recovery from a crash fails without the directory, and a boot empties `/run`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_statistics_directory_is_created() -> anyhow::Result<()> {
    let Some(binaries) = bin_dir("a_missing_statistics_directory_is_created", 14) else {
        return Ok(());
    };
    let options = ClusterOptions::new(1).flag("--pg-bin-dir", &binaries);
    let mut cluster = Cluster::start_with(options).await?;
    let member = &mut cluster.members[0];
    member.kill(Component::Node)?;
    let conf = member.postgres_directory().join("postgresql.conf");
    let line = "\nstats_temp_directory = '../14-main.pg_stat_tmp'\n";
    std::fs::write(&conf, std::fs::read_to_string(&conf)? + line)?;
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert!(
        cluster.members[0]
            .directory
            .join("14-main.pg_stat_tmp")
            .is_dir()
    );
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_parameter_is_reported_and_the_cluster_continues() -> anyhow::Result<()> {
    let mut fixture = StoppedReplica::new().await?;
    for (given, words) in [
        (
            "no_such_thing=1",
            ["postgres.parameters", "\"no_such_thing\""],
        ),
        (
            "work_mem=much",
            ["postgres.parameters", "\"work_mem\": \"much\""],
        ),
        (
            "fsync=off",
            ["fsync=off", "this parameter is managed by pgha"],
        ),
        (
            "max_connections=50",
            [
                "must be the same on all members",
                "settings set postgres.parameters.max_connections=50",
            ],
        ),
    ] {
        fixture.assert_refused(2, &[(FLAG, given)], &words).await?;
    }

    // PostgreSQL must not serve without a configured library, so the member stays down and keeps
    // its data.
    let name = fixture.name.clone();
    let member = fixture.cluster.member_mut(&name)?;
    member.set_flag(FLAG, "shared_preload_libraries=no_such_library");
    member.start()?;
    let words = [
        "shared_preload_libraries = no_such_library",
        "configuration",
    ];
    let status = until_detail(&fixture.cluster, &name, &words).await?;
    assert_eq!(status.reason.as_deref(), Some("start_failed"));
    // This error precedes the line with which PostgreSQL announces a start.
    let log = fixture.cluster.member(&name)?.log_text();
    let failed = log
        .lines()
        .rfind(|line| line.contains("failed to start or exited"));
    let failed = failed.expect("a line about the start");
    assert!(failed.contains("no_such_library"), "{failed}");
    fixture.assert_cluster_unaffected().await?;

    // An impossible size falls back to the cluster's value or PostgreSQL's default.
    let member = fixture.cluster.member_mut(&name)?;
    member.stop(TIMEOUT).await?;
    member.set_flag(FLAG, "shared_buffers=7000GB");
    member.start()?;
    fixture.cluster.wait_healthy(TIMEOUT).await?;
    let words = [
        "ignoring shared_buffers = 7000GB",
        "cannot start on this member:",
    ];
    until_detail(&fixture.cluster, &name, &words).await?;
    assert_setting(&fixture.cluster, &name, "shared_buffers", "128MB").await?;
    fixture.assert_cluster_unaffected().await?;

    let member = fixture.cluster.member_mut(&name)?;
    member.stop(TIMEOUT).await?;
    member.set_flag(FLAG, "work_mem=7MB");
    fixture.assert_rejoins().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_and_a_role_have_parameters_of_their_own() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    let [first, own, next] = primary_first(&cluster).await?;
    let of_own = |name: &str, value: &str| format!("postgres.member.{own}.{name}={value}");

    let only_there = format!("prevent PostgreSQL from starting on {own}:");
    for (given, words) in [
        (
            of_own("max_connections", "50"),
            &["must be the same on all members"][..],
        ),
        (
            "postgres.role.replica.shared_buffers=64MB".to_owned(),
            &["shared_buffers requires a PostgreSQL restart"],
        ),
        (
            "postgres.member.n9.work_mem=1MB".to_owned(),
            &["MEMBER is one of n1, n2, n3"],
        ),
        (of_own("work_mem", "much"), &["work_mem", "much"]),
        (of_own("shared_buffers", "7000GB"), &[only_there.as_str()]),
    ] {
        assert_settings_refused(&cluster, &[given], words).await?;
    }

    let shows = async |name: &str, work_mem: &str| {
        until_value(&cluster.direct(name)?, "SHOW work_mem", work_mem).await
    };
    let own_value = of_own("work_mem", "6MB");
    let of_all = [
        "postgres.parameters.work_mem=3MB",
        "postgres.role.primary.work_mem=4MB",
        "postgres.role.replica.work_mem=5MB",
        &own_value,
    ];
    set(&cluster, &of_all).await?;
    shows(&first, "4MB").await?;
    shows(&next, "5MB").await?;
    shows(&own, "6MB").await?;

    ctl.run_ok(&["switchover", "--yes", "--to", &next]).await?;
    shows(&next, "4MB").await?;
    shows(&first, "5MB").await?;
    shows(&own, "6MB").await?;

    set(&cluster, &[of_own("shared_buffers", "64MB")]).await?;
    wait::until("one member to wait for a restart", TIMEOUT, || async {
        let status = ctl.run_ok(&["status"]).await?.stdout;
        // A hint is on the line below its finding.
        let lines = status.lines().zip(status.lines().skip(1));
        let waiting = lines.filter(|(_, hint)| hint.contains("restart --pending"));
        let waiting: Vec<&str> = waiting.map(|(finding, _)| finding).collect();
        let only_own = waiting.len() == 1 && waiting[0].starts_with(&format!("{own}:"));
        anyhow::ensure!(only_own, "{status}");
        Ok(())
    })
    .await?;
    ctl.run_ok(&["restart", "--pending", "--yes"]).await?;
    let server = cluster.direct(&own)?;
    let now: String = server.value("SHOW shared_buffers").await?;
    assert_eq!(now, "64MB");

    let shown: Value = ctl.json(&["settings", "show"]).await?;
    let key = format!("postgres.member.{own}.work_mem");
    assert_eq!(shown["values"][&key], "6MB");
    set(&cluster, &[format!("--unset={key}")]).await?;
    shows(&own, "5MB").await?;
    cluster.finish();
    Ok(())
}

/// Values are stored verbatim, including trailing spaces.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_keeps_its_last_space() -> anyhow::Result<()> {
    let options = ClusterOptions::new(1).initial("postgres.parameters.log_line_prefix", "%m [%p] ");
    let cluster = Cluster::start_with(options).await?;
    let server = cluster.direct("n1")?;
    let show = "SHOW log_line_prefix";
    assert_eq!(server.value::<String>(show).await?, "%m [%p] ");
    set(&cluster, &["postgres.parameters.log_line_prefix=%t "]).await?;
    until_value(&server, show, "%t ").await?;
    cluster.finish();
    Ok(())
}

const KEY: &str = "postgres.parameters.ssl";

/// Every member's certificate is gone. The first member to restart runs without TLS while the
/// setting stays for the others. Once no member runs with it, it is reverted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_setting_is_reverted_once_no_member_uses_it() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).with_tls()).await?;
    let ctl = cluster.ctl();
    let shown: Value = ctl.json(&["settings", "show"]).await?;
    let certificate = &shown["values"]["postgres.parameters.ssl_cert_file"];
    let certificate = certificate.as_str().expect("a path");
    std::fs::remove_file(certificate)?;

    let [_, replica] = primary_first(&cluster).await?;
    let restart = ["restart", &replica, "--yes"];
    ctl.run_ok(&restart).await?;
    let ignored = "ssl = on, with which PostgreSQL cannot start on this member:";
    until_detail(&cluster, &replica, &[ignored]).await?;
    let shown: Value = ctl.json(&["settings", "show"]).await?;
    assert_eq!(shown["values"][KEY], "on", "the others run with it");

    ctl.run_ok(&["restart", "--rolling", "--yes"]).await?;
    wait::until("the setting to be taken back", TIMEOUT, || async {
        let shown: Value = ctl.json(&["settings", "show"]).await?;
        let value = &shown["values"][KEY];
        anyhow::ensure!(value.is_null(), "{KEY} is {value}");
        Ok(())
    })
    .await?;
    let shown: Value = ctl.json(&["settings", "show"]).await?;
    let file = &shown["values"]["postgres.parameters.ssl_cert_file"];
    assert_eq!(file, certificate, "PostgreSQL starts with the others");
    until_prints(&ctl, &["status"], &["has no effect unless ssl is on"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;

    let history: Value = ctl.json(&["settings", "history"]).await?;
    assert_eq!(history.as_array().map(Vec::len), Some(1), "{history}");
    let entry = &history[0];
    assert_eq!(entry["by"], "pgha");
    let change = &entry["changes"][0];
    assert_eq!(
        (&change["key"], &change["from"]),
        (&KEY.into(), &"on".into())
    );
    let why = change["why"].as_str().expect("what PostgreSQL said");
    assert!(why.contains(certificate), "{why}");
    for command in [&["events"][..], &["status"], &["settings", "history"]] {
        assert_prints(&ctl, command, &[KEY, certificate]).await?;
    }
    cluster.finish();
    Ok(())
}
