//! Helpers that many tests share: running commands, waiting for their effects, and inspecting
//! state.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::ctl::Ctl;
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::member::{Component, Member};
use pgha_harness::netns::{Cut, Network};
use pgha_harness::sql::Target;
use pgha_harness::status::{MemberStatus, Status};
use pgha_harness::{Cluster, http, skip, trial, wait};
use pgha_harness::{ctl::CommandOutput, startup_failure};
use tokio_postgres::types::FromSqlOwned;

/// Long enough for whatever has to happen, on a machine that is busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn path_string(path: &Path) -> String {
    path.display().to_string()
}

/// Returns true, and reports the test as skipped, if a binary is missing.
pub(crate) fn skip_if_missing(test: &str, program: impl AsRef<Path>) -> bool {
    let program = program.as_ref();
    let is_missing = !program.exists();
    if is_missing {
        skip::report(test, format!("there is no {}", program.display()));
    }
    is_missing
}

/// All members but that one.
pub(crate) fn others(cluster: &Cluster, one: &str) -> Vec<String> {
    let names = cluster.names().into_iter();
    names.filter(|name| name != one).collect()
}

/// The other member of three.
pub(crate) fn third(cluster: &Cluster, one: &str, other: &str) -> anyhow::Result<String> {
    let rest = others(cluster, one).into_iter();
    let mut rest = rest.filter(|name| name != other);
    rest.next().context("there are only two members")
}

/// Returns the primary, followed by `N - 1` of its replicas.
pub(crate) async fn primary_first<const N: usize>(
    cluster: &Cluster,
) -> anyhow::Result<[String; N]> {
    let primary = cluster.primary().await?;
    let mut names = others(cluster, &primary);
    names.insert(0, primary);
    names.truncate(N);
    let names = names.try_into();
    names.map_err(|names| anyhow::anyhow!("{N} members are needed, there are only {names:?}"))
}

/// The read-write ports of all members, as commands take them.
pub(crate) fn read_write_ports(cluster: &Cluster) -> String {
    let members = cluster.members.iter();
    let ports = members.map(|member| member.addresses.read_write.to_string());
    ports.collect::<Vec<_>>().join(",")
}

/// `pgha run` as a member that must refuse to start.
pub(crate) async fn run_as(cluster: &Cluster, member: &Member) -> anyhow::Result<CommandOutput> {
    let arguments = [vec!["run".to_owned()], member.flags.clone()].concat();
    let (namespace, pgha) = (member.namespace.as_ref(), &cluster.binaries.pgha);
    startup_failure::run_in(&cluster.account, namespace, pgha, &arguments).await
}

fn set_command(settings: &[impl AsRef<str>]) -> Vec<&str> {
    let settings = settings.iter().map(AsRef::as_ref);
    ["settings", "set", "--yes"]
        .into_iter()
        .chain(settings)
        .collect()
}

/// Changes settings of the cluster.
pub(crate) async fn set(cluster: &Cluster, settings: &[impl AsRef<str>]) -> anyhow::Result<()> {
    cluster.ctl().run_ok(&set_command(settings)).await.map(drop)
}

/// The cluster refuses these settings, in one line that holds all of `words`.
pub(crate) async fn assert_settings_refused(
    cluster: &Cluster,
    settings: &[impl AsRef<str>],
    words: &[&str],
) -> anyhow::Result<()> {
    let answer = cluster.ctl().run(&set_command(settings)).await?;
    answer.assert_refused(1, words)
}

/// Runs a command and returns its stdout, which must contain all of `words`.
pub(crate) async fn assert_prints(
    ctl: &Ctl,
    command: &[&str],
    words: &[&str],
) -> anyhow::Result<String> {
    let text = ctl.run_ok(command).await?.stdout;
    for word in words {
        ensure!(
            text.contains(word),
            "{command:?}: `{word}` is not in: {text}"
        );
    }
    Ok(text)
}

/// Waits until a command prints all of `words`.
pub(crate) async fn until_prints(
    ctl: &Ctl,
    command: &[&str],
    words: &[&str],
) -> anyhow::Result<()> {
    let what = format!("{words:?} in the output of {command:?}");
    wait::until(&what, TIMEOUT, || assert_prints(ctl, command, words))
        .await
        .map(drop)
}

pub(crate) async fn until_logged(member: &Member, text: &str) -> anyhow::Result<()> {
    wait::until(
        &format!("`{text}` in the log of {}", member.name),
        TIMEOUT,
        || async {
            let log = member.log_text();
            ensure!(log.contains(text), "{log}");
            Ok(())
        },
    )
    .await
}

/// The view of one member alone.
pub(crate) async fn status_of(cluster: &Cluster, name: &str) -> anyhow::Result<Status> {
    cluster.ctl_of(name)?.json(&["status"]).await
}

/// Raft ids by name, from the metrics of each member.
pub(crate) async fn raft_ids(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, u64>> {
    let client = cluster.network.as_ref().map(Network::client);
    wait::until("every member's raft id", TIMEOUT, || async {
        let mut ids = BTreeMap::new();
        for member in &cluster.members {
            let text = http::get_from(client, member.addresses.http, "/metrics")
                .await?
                .body;
            let id = http::metric(&text, "pgha_raft_id");
            let id = id.with_context(|| format!("no pgha_raft_id in {text}"))?;
            ids.insert(member.name.clone(), id as u64);
        }
        Ok(ids)
    })
    .await
}

/// Waits until a member knows that it has lost the quorum, and the primary with it.
pub(crate) async fn until_no_quorum(cluster: &Cluster, name: &str) -> anyhow::Result<Status> {
    wait::until("the loss of the quorum", TIMEOUT, || async {
        let status = status_of(cluster, name).await?;
        ensure!(!status.quorum && status.primary.is_none(), "{status:?}");
        Ok(status)
    })
    .await
}

/// Waits until a member without a quorum serves reads as a fenced standby, and reports why.
pub(crate) async fn until_fenced(cluster: &Cluster, name: &str) -> anyhow::Result<Status> {
    wait::until(&format!("{name} fenced"), TIMEOUT, || async {
        let status = status_of(cluster, name).await?;
        let member = status.member(name).context("it is a member")?;
        let seen = [
            member.role.as_str(),
            &member.state,
            member.reason.as_deref().unwrap_or(""),
        ];
        ensure!(seen == ["replica", "fenced", "no_quorum"], "{member:?}");
        ensure!(member.received_lsn.is_some(), "{member:?}");
        ensure!(!status.quorum && status.primary.is_none(), "{status:?}");
        Ok(status)
    })
    .await
}

/// Waits until a member's status satisfies the predicate.
pub(crate) async fn until_member(
    cluster: &Cluster,
    name: &str,
    what: &str,
    predicate: impl Fn(&MemberStatus) -> bool,
) -> anyhow::Result<MemberStatus> {
    wait::until(&format!("{name}: {what}"), TIMEOUT, || async {
        let status = cluster.status().await?;
        let member = status.member(name).filter(|member| predicate(member));
        member.cloned().with_context(|| format!("{status:?}"))
    })
    .await
}

pub(crate) async fn until_state(cluster: &Cluster, name: &str, state: &str) -> anyhow::Result<()> {
    let predicate = |member: &MemberStatus| member.state == state;
    until_member(cluster, name, state, predicate)
        .await
        .map(drop)
}

/// Waits until a member's status detail contains all of `words`.
pub(crate) async fn until_detail(
    cluster: &Cluster,
    name: &str,
    words: &[&str],
) -> anyhow::Result<MemberStatus> {
    until_member(cluster, name, &format!("{words:?}"), |member| {
        let detail = member.detail.as_deref().unwrap_or_default();
        words.iter().all(|word| detail.contains(word))
    })
    .await
}

/// Waits until a query gives this value.
pub(crate) async fn until_value<V>(server: &Target, sql: &str, wanted: &V) -> anyhow::Result<()>
where
    V: ToOwned<Owned: FromSqlOwned> + PartialEq + Debug + ?Sized,
{
    let what = format!("{wanted:?} at {}: {sql}", server.address);
    wait::until(&what, TIMEOUT, || async {
        let found: V::Owned = server.value(sql).await?;
        let found: &V = found.borrow();
        ensure!(found == wanted, "{found:?}");
        Ok(())
    })
    .await
}

/// Waits until every member has so many rows of a table.
pub(crate) async fn until_rows(cluster: &Cluster, table: &str, rows: i64) -> anyhow::Result<()> {
    let count = format!("SELECT count(*) FROM {table}");
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, &count, &rows).await?;
    }
    Ok(())
}

/// Starts a continuous writer, and waits until it has written `rows` rows.
pub(crate) async fn start_load(ports: Vec<Target>, rows: usize) -> anyhow::Result<Load> {
    let load = Load::start(LoadOptions::new(1, ports)).await?;
    load.wait_for_rows(rows, TIMEOUT).await?;
    Ok(load)
}

/// Cuts replication between these members. Their other traffic still passes.
pub(crate) fn cut_replication(cluster: &Cluster, pairs: &[(&str, &str)]) -> anyhow::Result<()> {
    let network = cluster.network.as_ref().context("no namespaces")?;
    pairs.iter().try_for_each(|(one, other)| {
        let (one, other) = (cluster.index(one)?, cluster.index(other)?);
        network.cut(Cut::Replication(one, other))
    })
}

/// Kills the primary's node, and returns the next primary.
pub(crate) async fn kill_primary(cluster: &mut Cluster, primary: &str) -> anyhow::Result<String> {
    cluster.member_mut(primary)?.kill(Component::Node)?;
    cluster.wait_primary_other_than(primary, TIMEOUT).await
}

/// Waits until pgha and PostgreSQL both show a healthy cluster, and returns the primary.
pub(crate) async fn until_converged(cluster: &Cluster) -> anyhow::Result<String> {
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.wait_converged(TIMEOUT).await
}

/// Stops the load once the cluster is healthy. Checks that no row is missing or, if a failover may
/// have lost some, that the journal reports them.
pub(crate) async fn stop_and_check_load(
    cluster: &Cluster,
    load: Load,
    in_place: bool,
) -> anyhow::Result<()> {
    cluster.wait_healthy(TIMEOUT).await?;
    let record = load.stop().await?;
    until_converged(cluster).await?;
    trial::check_rows(cluster, record, in_place).await
}

/// Waits for the cluster to converge, and marks the test as passed.
pub(crate) async fn finish_converged(cluster: Cluster) -> anyhow::Result<()> {
    until_converged(&cluster).await?;
    cluster.finish();
    Ok(())
}

/// The value of a metric without labels.
pub(crate) async fn metric_of(cluster: &Cluster, name: &str, metric: &str) -> anyhow::Result<u64> {
    let text = http::get(cluster.member(name)?.addresses.http, "/metrics")
        .await?
        .body;
    let value = http::metric(&text, metric).with_context(|| format!("no {metric} in {text}"))?;
    Ok(value as u64)
}

pub(crate) fn fetch_minio() -> anyhow::Result<std::path::PathBuf> {
    let prefix = Path::new(env!("CARGO_TARGET_TMPDIR")).join("minio");
    let binary = prefix.join("bin/minio");
    if !binary.exists() {
        pgha_harness::process::run_ok(
            std::process::Command::new("micromamba")
                .args(["create", "-yq", "-c", "conda-forge", "minio-server", "-p"])
                .arg(prefix),
        )?;
    }
    Ok(binary)
}
