//! `pgha-ctl apply` reconciles a cluster with the manual's example file, and follows changes to it.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;
use tokio::process::Command;

use crate::access::{SECRET_FLAG, new_secret};
use crate::helpers::{TIMEOUT, others, path_string, until_value};

const MANUAL: &str = include_str!("../../../docs/apply.md");

/// What psql prints, as this role in the database `shop`.
async fn psql(port: &Target, (role, password): (&str, &str), sql: &str) -> anyhow::Result<String> {
    let (host, port) = (port.address.ip(), port.address.port());
    let to = format!("host={host} port={port} dbname=shop user={role}");
    let mut psql = Command::new("psql");
    let psql = psql
        .args(["-XAtqw", "-c", sql, &to])
        .env("PGPASSWORD", password);
    let output = psql.output().await?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_reconciled_with_its_file() -> anyhow::Result<()> {
    let options = ClusterOptions::new(2).initial("postgres.parameters.log_statement", "all");
    let mut cluster = Cluster::prepare(options)?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    for member in &mut cluster.members {
        member.set_flag(SECRET_FLAG, &path_string(&secret));
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let primary = cluster.primary().await?;
    let ctl = cluster.ctl_of(&others(&cluster, &primary)[0])?;
    let (port, folder) = (cluster.read_write("n1")?, cluster.scratch.path());
    let (app, analyst) = (("app", "it's \u{aa} \\one"), ("analyst", "two"));
    for (role, password) in [app, analyst] {
        fs::write(
            folder.join(format!("{role}.password")),
            format!("{password}\n"),
        )?;
    }
    let example = MANUAL
        .split("```")
        .nth(1)
        .and_then(|it| it.strip_prefix("yaml"));
    let (example, file) = (
        example.context("no example")?,
        path_string(&folder.join("cluster.yml")),
    );
    let changes = async |text: &str, flag| {
        fs::write(&file, text)?;
        let applied: Value = ctl.json(&["apply", &file, flag]).await?;
        anyhow::Ok(serde_json::from_value::<Vec<String>>(
            applied["changes"].clone(),
        )?)
    };

    let tried = changes(example, "--dry-run").await?;
    ensure!(
        tried.len() > 10 && changes(example, "--yes").await? == tried,
        "{tried:?}"
    );
    let made = "CREATE TABLE bills AS SELECT similarity('a', 'a'); SHOW statement_timeout";
    ensure!(psql(&port, app, made).await? == "30s\n");
    ensure!(psql(&port, analyst, "TABLE billing.bills").await? == "1\n");
    let delete = "DELETE FROM billing.bills";
    ensure!(
        psql(&port, analyst, delete)
            .await?
            .contains("permission denied")
    );
    let again = changes(example, "--yes").await?;
    ensure!(again.is_empty(), "{again:?}");

    let odd = r#"a"b'; --"#;
    let more = format!(
        "roles: {{{odd:?}: {{member_of: [app]}}}}\ndatabases: {{shop: {{grants: {{{odd:?}: write, readers: write}}}}}}"
    );
    ensure!(changes(&more, "--yes").await?.len() == 4);
    ensure!(psql(&port, analyst, delete).await?.is_empty());
    fs::write(&file, "databases: {shop: {grants: {analyst: read}}}")?;
    let differs = ctl.run(&["apply", &file, "--yes"]).await?;
    ensure!(
        differs.code == 1
            && differs.stdout.contains("through the role readers")
            && !differs.stdout.contains("matches the file"),
        "{differs:?}"
    );
    let less = "roles: {analyst: {member_of: []}, readers: {absent: true}}\ndatabases: {shop: {grants: {analyst: none}}}\n\
                settings: {postgres.parameters.work_mem: null}\nmembers: {n2: {site: null}}";
    ensure!(changes(less, "--yes").await?.len() == 5);
    ensure!(
        psql(&port, analyst, "TABLE billing.bills")
            .await?
            .contains("permission denied")
    );

    for (text, word) in [
        (
            "databases: {shop: {extensions: [none_such]}}",
            "none_such is not available",
        ),
        (
            "databases: {shop: {owner: none_such}}",
            "role none_such does not exist",
        ),
        (
            "databases: {shop: {encoding: latin1}}",
            "to latin1; edit the file",
        ),
        ("settings: {postgres.parameters.work_mem: much}", "much"),
    ] {
        fs::write(&file, format!("roles: [early]\n{text}"))?;
        ctl.run(&["apply", &file, "--yes"])
            .await?
            .assert_refused(1, &[word])?;
    }
    ensure!(
        port.value::<bool>("SELECT to_regrole('early') IS NULL")
            .await?
    );

    fs::write(&file, example)?;
    let mut watch = Command::new(&ctl.binary);
    let watch = watch.args([
        "--endpoint",
        &ctl.endpoints[0],
        "apply",
        "--yes",
        "--watch",
        &file,
    ]);
    let _watch = watch
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    until_value(&port, "SHOW work_mem", &"64MB".to_owned()).await?;
    fs::write(folder.join("app.password"), "three")?;
    wait::until("the new password", TIMEOUT, || async {
        ensure!(psql(&port, ("app", "three"), "SELECT 1").await? == "1\n");
        Ok(())
    })
    .await?;
    let log = cluster
        .member(&primary)?
        .postgres_directory()
        .with_file_name("run/postgres.log");
    let log = fs::read_to_string(log)?;
    ensure!(log.contains("CREATE TABLE bills") && !log.contains("SCRAM-SHA-256$"));
    cluster.finish();
    Ok(())
}

/// Otherwise any host could create a superuser in a cluster without authentication.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_cluster_refuses_to_apply_roles() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(1)).await?;
    let file = cluster.scratch.path().join("cluster.yml");
    fs::write(&file, "roles: {intruder: {}}\n")?;
    let answer = cluster
        .ctl()
        .run(&["apply", &path_string(&file), "--yes"])
        .await?;
    answer.assert_refused(
        1,
        &[
            "roles and databases requires authentication",
            "docs/security.md",
        ],
    )?;
    let made = "SELECT count(*) FROM pg_roles WHERE rolname = 'intruder'";
    assert_eq!(cluster.direct("n1")?.value::<i64>(made).await?, 0);
    cluster.finish();
    Ok(())
}
