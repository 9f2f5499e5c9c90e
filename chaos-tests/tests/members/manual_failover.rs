//! Manual failover: the operator names the next primary, even if the current one is healthy, and
//! decides whether data may be lost. An impossible operation is refused in one line and changes
//! nothing.

use anyhow::Context;
use pgha_core::Lsn;
use pgha_harness::ctl::CommandOutput;
use pgha_harness::interface::{self, ObservedOutput};
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut};
use pgha_harness::status::{HistoryEntry, MemberStatus};
use pgha_harness::{Cluster, ClusterOptions, wait};
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use tonic::Code;

use crate::helpers::{
    TIMEOUT, assert_prints, cut_replication, finish_converged, primary_first, start_load,
    status_of, stop_and_check_load, until_converged, until_member, until_no_quorum, until_rows,
    until_state,
};

/// Long enough that the request arrives before an unresponsive host's epoch ends.
const LEASE_MS: u64 = 6_000;
const LAG_MAX: u64 = 1 << 20;

/// Returns a cluster with an empty table on all members, its primary and its replicas.
async fn cluster(options: ClusterOptions) -> anyhow::Result<(Cluster, String, [String; 2])> {
    let cluster = Cluster::start_with(options.in_namespaces()).await?;
    let [primary, one, other] = primary_first(&cluster).await?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE ordered (n int, filler text)")
        .await?;
    until_rows(&cluster, "ordered", 0).await?;
    Ok((cluster, primary, [one, other]))
}

/// Adds 1000 rows, and waits until all members have `rows`.
async fn write(cluster: &Cluster, through: &str, rows: i64) -> anyhow::Result<()> {
    let port = cluster.read_write(through)?;
    port.run("INSERT INTO ordered SELECT n FROM generate_series(1, 1000) n")
        .await?;
    until_rows(cluster, "ordered", rows).await
}

/// Fails over, and checks that on return `to` is primary, has all its rows, and accepts writes.
async fn fail_over(
    cluster: &Cluster,
    from: &str,
    to: &str,
    accepted: &[&str],
    rows: i64,
) -> anyhow::Result<(HistoryEntry, String)> {
    let request = ["failover", "--to", to, "--yes", "--output", "json"];
    let request = [&request, accepted].concat();
    let ctl = cluster.ctl_of(to)?;
    let expected = format!("{to} is primary (epoch ");
    let answer = assert_prints(&ctl, &request, &[&expected]).await?;
    let direct = cluster.direct(to)?;
    let in_recovery: bool = direct.value("SELECT pg_is_in_recovery()").await?;
    anyhow::ensure!(!in_recovery, "{to} is a replica");
    let found: i64 = direct.value("SELECT count(*) FROM ordered").await?;
    anyhow::ensure!(found == rows, "{to} has {found} rows");
    let port = cluster.read_write(to)?;
    port.run("DELETE FROM ordered WHERE n < 0").await?;

    let history: Vec<HistoryEntry> = ctl.json(&["history"]).await?;
    let last = history.into_iter().next_back().context("no history")?;
    anyhow::ensure!(last.cause == "operator_failover", "{last:?}");
    anyhow::ensure!(last.primary == to, "{last:?}");
    anyhow::ensure!(last.previous_primary.as_deref() == Some(from), "{last:?}");
    let why = format!("an operator requested a failover to {to}");
    let text = assert_prints(&ctl, &["explain"], &[&why]).await?;
    let accepts = text.contains("accepting data loss");
    anyhow::ensure!(accepts != accepted.is_empty(), "{text}");
    Ok((last, answer))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_or_isolated_primary_is_replaced() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_healthy_or_isolated_primary_is_replaced") {
        return Ok(());
    }
    let options = ClusterOptions::new(3).initial("lease_ms", LEASE_MS);
    let (cluster, first, [one, other]) = cluster(options).await?;
    write(&cluster, &first, 1000).await?;
    let load = start_load(cluster.read_write_except(&[])?, 60).await?;
    fail_over(&cluster, &first, &one, &[], 1000).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    stop_and_check_load(&cluster, load, false).await?;
    assert_eq!(cluster.primary().await?, one);

    write(&cluster, &one, 2000).await?;
    // During a Raft election, the automatic failover would have time to end the epoch first.
    cluster.wait_raft_leader_other_than(&one).await?;
    let network = cluster.network.as_ref().context("no namespaces")?;
    network.cut(Cut::Host(cluster.index(&one)?))?;
    fail_over(&cluster, &one, &other, &[], 2000).await?;
    network.heal()?;
    assert_eq!(until_converged(&cluster).await?, other);
    until_rows(&cluster, "ordered", 2000).await?;
    let history = cluster.history().await?;
    let primaries: Vec<&String> = history.iter().map(|entry| &entry.primary).collect();
    assert_eq!(primaries, [&first, &one, &other]);
    cluster.finish();
    Ok(())
}

/// Inserts a row that only this member has. Returns a position between the row and its commit.
async fn write_unreplicated(cluster: &Cluster, on: &str) -> anyhow::Result<Lsn> {
    let sql = "INSERT INTO ordered VALUES (1) RETURNING pg_current_wal_insert_lsn()::text";
    let at: String = cluster.direct(on)?.value(sql).await?;
    Ok(at.parse()?)
}

fn is_reported_lost(entry: &HistoryEntry, row: Lsn) -> bool {
    let range = entry.lost_from_lsn.zip(entry.lost_to_lsn);
    range.is_some_and(|(from, to)| from < row && row < to)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loss_beyond_the_lag_limit_needs_consent_and_is_reported() -> anyhow::Result<()> {
    let name = "loss_beyond_the_lag_limit_needs_consent_and_is_reported";
    if netns::skip_if_unavailable(name) {
        return Ok(());
    }
    let options = ClusterOptions::new(3).initial("max_lag_on_failover", LAG_MAX);
    let (mut cluster, first, [one, other]) = cluster(options.asynchronous()).await?;
    write(&cluster, &first, 1000).await?;
    cut_replication(&cluster, &[(&first, &one), (&first, &other)])?;
    let begin = write_unreplicated(&cluster, &first).await?;
    let much = "INSERT INTO ordered SELECT n, repeat('x', 1000) FROM generate_series(1, 3000) n";
    cluster.direct(&first)?.run(much).await?;
    let end = write_unreplicated(&cluster, &first).await?;
    // No voter knows of WAL written after the last renewal, so the limit does not apply to it.
    for name in [&one, &other] {
        let ctl = cluster.ctl_of(name)?;
        wait::until("what the primary told", TIMEOUT, || async {
            let shown: serde_json::Value = ctl.json(&["quorum", "show"]).await?;
            let reported = shown["primary_flush_lsn"].as_str();
            let reported: Lsn = reported.with_context(|| shown.to_string())?.parse()?;
            anyhow::ensure!(reported > end, "{name} heard of {reported}, not of {end}");
            Ok(())
        })
        .await?;
    }
    cluster.member_mut(&first)?.kill(Component::Node)?;

    let unknown = assert_no_promotion(&cluster, &one, &other).await?;
    // This state, and the later one with a lost range, produce all the output that users rely on.
    let mut seen = ObservedOutput::default();
    seen.record("exit pgha-ctl outcome unknown", &unknown.code.to_string());
    seen.inspect(&cluster, &[&one, &other]).await?;
    let accepted = ["--allow-data-loss"];
    let (entry, done) = fail_over(&cluster, &first, &one, &accepted, 1000).await?;
    seen.record_json("failover", &done)?;
    let is_reported = is_reported_lost(&entry, begin) && is_reported_lost(&entry, end);
    assert!(is_reported, "{begin} {end} {entry:?}");
    assert_eq!(entry.lost_final, Some(false), "{entry:?}");

    cluster.member_mut(&first)?.start()?;
    cluster.network.as_ref().context("no namespaces")?.heal()?;
    assert_eq!(until_converged(&cluster).await?, one);
    until_rows(&cluster, "ordered", 1000).await?;
    let history = cluster.history().await?;
    let entry = history.last().context("no history")?;
    assert!(
        is_reported_lost(entry, begin) && is_reported_lost(entry, end),
        "{entry:?}"
    );
    assert_eq!(entry.lost_final, Some(true), "{entry:?}");
    // Autovacuum may have added some.
    wait::until("the number of lost commits", TIMEOUT, || async {
        let history = cluster.history().await?;
        let commits = history.last().and_then(|entry| entry.lost_commits);
        anyhow::ensure!(commits >= Some(3), "{commits:?} of at least 3");
        Ok(())
    })
    .await?;
    seen.inspect(&cluster, &[&one, &first, &other]).await?;
    seen.record_operations(&cluster).await?;
    seen.assert_compatible(interface::needs_cluster)?;
    cluster.finish();
    Ok(())
}

/// Checks that neither an automatic failover nor a manual one without accepted loss happens, and
/// that both report why.
async fn assert_no_promotion(
    cluster: &Cluster,
    one: &str,
    other: &str,
) -> anyhow::Result<CommandOutput> {
    let ctl = cluster.ctl_of(one)?;
    // The Raft leader decides, but every member reports the reason.
    for name in [one, other] {
        wait::until("the reason", TIMEOUT, || async {
            let status = status_of(cluster, name).await?;
            let seen = (status.primary.as_deref(), status.reason.as_deref());
            anyhow::ensure!(seen == (None, Some("lag_too_high")), "{name}: {status:?}");
            Ok(())
        })
        .await?;
    }
    let request = ["failover", "--to", one, "--yes", "--timeout", "4"];
    let answer = ctl.run(&request).await?;
    anyhow::ensure!(answer.code == 4, "{answer:?}");
    for word in [
        "bytes behind",
        "max_lag_on_failover (1048576)",
        "--allow-data-loss",
    ] {
        anyhow::ensure!(answer.stderr.contains(word), "no `{word}` in {answer:?}");
    }
    for name in [one, other] {
        let direct = cluster.direct(name)?;
        let in_recovery: bool = direct.value("SELECT pg_is_in_recovery()").await?;
        anyhow::ensure!(in_recovery, "{name} was promoted");
    }
    let history: Vec<HistoryEntry> = ctl.json(&["history"]).await?;
    anyhow::ensure!(history.len() == 1, "{history:?}");
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_operations_are_refused() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("max_lag_on_failover", "1MiB");
    let mut cluster = Cluster::start_with(options).await?;
    let [primary, slow, gone] = primary_first(&cluster).await?;
    for request in ["switchover", "failover"] {
        for (target, words) in [
            (primary.as_str(), ["is already the primary", &slow, &gone]),
            ("n9", ["is not a member of cluster chaos", &slow, &gone]),
        ] {
            for name in cluster.names() {
                let ctl = cluster.ctl_of(&name)?;
                let answer = ctl.run(&[request, "--to", target, "--yes"]).await?;
                if (request, target) == ("switchover", &primary) {
                    assert!(answer.code == 0 && answer.stdout.contains(words[0]));
                    continue;
                }
                answer.assert_refused(1, &[&[target], &words[..]].concat())?;
            }
        }
    }
    assert_foreign_forward_refused(&cluster, &slow).await?;

    // The target lags.
    let before = cluster.status().await?.epoch;
    let replica = cluster.direct(&slow)?;
    replica.run("SELECT pg_wal_replay_pause()").await?;
    let much = "CREATE TABLE much AS SELECT repeat('x', 1000) FROM generate_series(1, 5000)";
    cluster.read_write(&primary)?.run(much).await?;
    let lags = |member: &MemberStatus| member.lag_bytes > Some(2 << 20);
    until_member(&cluster, &slow, "lags", lags).await?;
    let switch = ["switchover", "--to", &slow, "--yes"];
    let answer = cluster.ctl().run(&switch).await?;
    let limit = "max_lag_on_failover (1048576)";
    answer.assert_refused(1, &[&slow, "bytes behind", limit, "wait"])?;
    replica.run("SELECT pg_wal_replay_resume()").await?;
    assert_eq!(until_converged(&cluster).await?, primary);
    assert_eq!(cluster.status().await?.epoch, before);
    assert_eq!(cluster.history().await?.len(), 1);

    // The target is down.
    cluster.member_mut(&gone)?.stop(TIMEOUT).await?;
    let address = cluster.member(&gone)?.addresses.raft.to_string();
    until_state(&cluster, &gone, "unreachable").await?;
    for request in ["switchover", "failover"] {
        let ctl = cluster.ctl_of(&primary)?;
        let answer = ctl.run(&[request, "--to", &gone, "--yes"]).await?;
        answer.assert_refused(
            1,
            &[
                &gone,
                "is unreachable at",
                &address,
                "check that pgha is running",
            ],
        )?;
    }

    // Without a quorum every operation is refused, with the names of the missing members.
    cluster.member_mut(&slow)?.kill(Component::Node)?;
    until_no_quorum(&cluster, &primary).await?;
    for request in [
        &["switchover", "--yes"][..],
        &["switchover", "--to", &slow, "--yes"],
        &["failover", "--to", &slow, "--yes"],
        &["failover", "--to", &primary, "--allow-data-loss", "--yes"],
        &["settings", "set", "proxy.hold_ms=9000", "--yes"],
    ] {
        let answer = cluster.ctl_of(&primary)?.run(request).await?;
        let missing = ["3 voters", &slow, &gone];
        answer.assert_refused(1, &["no quorum", "start enough"])?;
        answer.assert_refused(1, &missing)?;
    }
    cluster.restart_stopped()?;
    finish_converged(cluster).await
}

/// A member of another cluster may forward a request here, if its Raft leader's address has been
/// reused.
async fn assert_foreign_forward_refused(cluster: &Cluster, to: &str) -> anyhow::Result<()> {
    let before = cluster.history().await?.len();
    for name in cluster.names() {
        let address = cluster.member(&name)?.addresses.raft;
        let mut admin = AdminClient::connect(format!("http://{address}")).await?;
        let request = v1::FailoverRequest {
            to: to.to_owned(),
            by: String::new(),
            allow_data_loss: true,
            timeout_ms: 5_000,
            seen_epoch: None,
            passed_on_by: Some(v1::Identity {
                cluster_id: "elsewhere".to_owned(),
                generation: 1,
                from_raft_id: 1,
                from_store_id: "a store".to_owned(),
                to_raft_id: 2,
                to_store_id: String::new(),
                feature_level: 0,
            }),
            dry_run: false,
        };
        let refused = admin.failover(request).await.map(drop).err();
        let code = refused.as_ref().map(tonic::Status::code);
        anyhow::ensure!(
            matches!(code, Some(Code::InvalidArgument | Code::FailedPrecondition)),
            "{name}: {refused:?}"
        );
    }
    assert_eq!(cluster.history().await?.len(), before);
    Ok(())
}
