//! Operations report their true outcome when they meet each other, or a fault (P17).

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::ctl::Ctl;
use pgha_harness::member::Component;
use pgha_harness::process;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::access::{SECRET_FLAG, new_secret};
use crate::helpers::{
    TIMEOUT, assert_prints, finish_converged, path_string, primary_first, set, until_logged,
    until_no_quorum, until_prints, until_state,
};

/// Runs a command line, and checks its outcome and reason, such as `refused conflict`.
async fn expect(ctl: &Ctl, line: &str, wanted: &str) -> anyhow::Result<Value> {
    let arguments: Vec<_> = line.split(' ').chain(["--output", "json"]).collect();
    let output = ctl.run(&arguments).await?;
    let result: Value =
        serde_json::from_str(&output.stdout).with_context(|| format!("{line}: {output:?}"))?;
    let found = format!("{} {}", text(&result["outcome"]), text(&result["reason"]));
    ensure!(found.trim_end() == wanted, "{line}: {output:?}");
    ensure!(
        (output.code == 0) == ["done", "submitted"].contains(&wanted),
        "{line}: {output:?}"
    );
    Ok(result)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

async fn submit(ctl: &Ctl, line: &str) -> anyhow::Result<String> {
    let result = expect(ctl, &format!("{line} --yes --no-wait"), "submitted").await?;
    Ok(text(&result["operation"]).to_owned())
}

async fn start(options: ClusterOptions) -> anyhow::Result<(Cluster, Ctl)> {
    let cluster = Cluster::start_with(options).await?;
    let ctl = cluster.ctl();
    ctl.run_ok(&["wait"]).await?;
    Ok((cluster, ctl))
}

fn postmasters(cluster: &Cluster) -> anyhow::Result<Vec<i32>> {
    cluster
        .names()
        .iter()
        .map(|name| cluster.member(name)?.postmaster_pid())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reinit_excludes_a_restart_and_survives_its_sidecar() -> anyhow::Result<()> {
    let (mut cluster, ctl) = start(ClusterOptions::new(3)).await?;
    let [_, replica, _] = primary_first(&cluster).await?;
    let data = cluster.member(&replica)?.postgres_directory();
    let old = data.metadata()?.ino();
    set(&cluster, &["clone.max_rate=256KiB"]).await?;
    let id = submit(&ctl, &format!("reinit {replica}")).await?;
    let refused = expect(
        &ctl,
        &format!("restart {replica} --yes"),
        "refused conflict",
    )
    .await?;
    ensure!(text(&refused["text"]).contains(&id), "{refused}");
    expect(&ctl, &format!("reload {replica}"), "done").await?;
    expect(
        &ctl,
        &format!("operations follow {id} --timeout 2"),
        "unknown timed_out",
    )
    .await?;
    until_state(&cluster, &replica, "cloning").await?;
    expect(&ctl, &format!("operations cancel {id}"), "done").await?;
    expect(&ctl, &format!("operations follow {id}"), "failed canceled").await?;
    ctl.run_ok(&["wait"]).await?;
    assert_eq!(data.metadata()?.ino(), old);

    let id = submit(&ctl, &format!("reinit {replica}")).await?;
    until_state(&cluster, &replica, "cloning").await?;
    set(&cluster, &["clone.max_rate=100MiB"]).await?;
    cluster.member_mut(&replica)?.kill(Component::Sidecar)?;
    cluster.member_mut(&replica)?.start()?;
    expect(&ctl, &format!("operations follow {id}"), "done").await?;
    assert_ne!(data.metadata()?.ino(), old);
    assert_prints(
        &ctl,
        &["events"],
        &[&format!("re-clone of {replica}: failed: canceled by")],
    )
    .await?;
    expect(&ctl, "operations cancel nonsense", "refused not_possible").await?;
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_survives_the_raft_leader_and_checks_first() -> anyhow::Result<()> {
    let (mut cluster, ctl) = start(ClusterOptions::new(3)).await?;
    let before = postmasters(&cluster)?;
    let leader = wait::until("a Raft leader", TIMEOUT, || async {
        cluster.status().await?.raft.leader.context("none")
    })
    .await?;
    let id = submit(&ctl, "restart --rolling").await?;
    cluster.member_mut(&leader)?.kill(Component::Sidecar)?;
    cluster.member_mut(&leader)?.start()?;
    ctl.run_ok(&["wait"]).await?;
    expect(&ctl, &format!("operations follow {id}"), "done").await?;
    let after = postmasters(&cluster)?;
    ensure!(
        after.iter().all(|pid| !before.contains(pid)),
        "{before:?} {after:?}"
    );

    let [primary, first, last] = primary_first(&cluster).await?;
    cluster.member_mut(&last)?.stop(TIMEOUT).await?;
    until_state(&cluster, &last, "unreachable").await?;
    expect(&ctl, "restart --rolling --yes", "refused unreachable").await?;
    ensure!(after.contains(&cluster.member(&first)?.postmaster_pid()?));
    expect(&ctl, &format!("start {last}"), "failed unreachable").await?;

    // Without a quorum the member runs a restart itself, and records it later.
    cluster.member_mut(&primary)?.kill(Component::Sidecar)?;
    until_no_quorum(&cluster, &first).await?;
    expect(&ctl, &format!("restart {first} --yes"), "done").await?;
    ensure!(!after.contains(&cluster.member(&first)?.postmaster_pid()?));
    cluster.restart_stopped()?;
    until_prints(
        &ctl,
        &["operations"],
        &[&format!(
            "restart of {first}: PostgreSQL on {first} is running"
        )],
    )
    .await?;
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_not_done_while_the_cluster_may_still_record_a_failure() -> anyhow::Result<()> {
    let (mut cluster, ctl) = start(ClusterOptions::new(3)).await?;
    let [primary, first, second] = primary_first(&cluster).await?;
    // The Raft leader would keep its own result in its log, and might commit it after its restart.
    let other = cluster.wait_raft_leader_other_than(&primary).await?;
    let replica = if other == first { second } else { first };
    let checkpointer = cluster.member(&replica)?.backends("checkpointer");
    let checkpointer = checkpointer.first().context("no checkpointer")?.pid;
    process::signal(checkpointer, Signal::SIGSTOP);
    let (own, line) = (cluster.ctl_of(&replica)?, format!("checkpoint {replica}"));
    let lose_quorum = async {
        let accepted = format!("operator command: checkpoint on {replica}");
        until_logged(cluster.member(&replica)?, &accepted).await?;
        // The primary goes last, so that no election begins.
        for name in [&other, &primary] {
            cluster.member_mut(name)?.kill(Component::Sidecar)?;
        }
        process::signal(checkpointer, Signal::SIGCONT);
        anyhow::Ok(())
    };
    let (result, ()) = tokio::try_join!(expect(&own, &line, "unknown timed_out"), lose_quorum)?;
    ensure!(text(&result["text"]).contains("completed"), "{result}");

    // The cluster never learns of this one, so it cannot contradict the result.
    until_no_quorum(&cluster, &replica).await?;
    expect(&own, &line, "done").await?;

    cluster.member_mut(&replica)?.kill(Component::Sidecar)?;
    cluster.restart_stopped()?;
    ctl.run_ok(&["wait"]).await?;
    let follow = format!("operations follow {}", text(&result["operation"]));
    expect(&ctl, &follow, "failed interrupted").await?;
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_and_start_wait_for_their_effect_while_paused() -> anyhow::Result<()> {
    let (cluster, ctl) = start(ClusterOptions::new(3)).await?;
    let [primary, replica, _] = primary_first(&cluster).await?;
    expect(&ctl, "pause", "done").await?;
    for name in [&replica, &primary] {
        expect(&ctl, &format!("stop {name} --yes"), "done").await?;
        ensure!(cluster.member(name)?.postgres_processes().is_empty());
        expect(&ctl, &format!("start {name}"), "done").await?;
        let is_standby: bool = cluster
            .direct(name)?
            .value("SELECT pg_is_in_recovery()")
            .await?;
        assert_eq!(is_standby, *name == replica);
    }
    pgha_harness::manual::pg_ctl(&cluster, &replica, &["stop", "-m", "fast"])?;
    until_state(&cluster, &replica, "stopped").await?;
    expect(&ctl, &format!("start {replica}"), "done").await?;
    cluster.direct(&replica)?.run("SELECT 1").await?;
    expect(&ctl, "resume", "done").await?;
    assert_eq!(cluster.primary().await?, primary);
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_without_copies_holds_back_a_switchover_and_fails_a_drill() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .initial("slots.cdc", "logical:postgres:test_decoding")
        .initial("postgres.parameters.hot_standby_feedback", "off");
    let (cluster, ctl) = start(options).await?;
    until_prints(&ctl, &["events"], &["logical slot cdc begins"]).await?;
    let primary = cluster.primary().await?;
    expect(&ctl, "switchover --yes", "refused slot_not_ready").await?;
    assert_eq!(cluster.primary().await?, primary);
    let drill = ctl.run(&["rehearse", "--yes", "--allow-slot-loss"]).await?;
    ensure!(
        drill.code == 1 && drill.stdout.contains("slot cdc was lost"),
        "{drill:?}"
    );
    let drained = expect(&ctl, &format!("drain {primary} --allow-slot-loss"), "done").await?;
    assert_eq!(drained["entry"]["previous_primary"], *primary);
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operation_is_followed_across_a_secret_rotation() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    for member in &mut cluster.members {
        member.set_flag(SECRET_FLAG, &path_string(&secret));
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let ctl = Ctl {
        secret: Some(secret),
        ..cluster.ctl()
    };
    let [_, replica] = primary_first(&cluster).await?;
    set(&cluster, &["clone.max_rate=256KiB"]).await?;
    let id = submit(&ctl, &format!("reinit {replica}")).await?;
    let rotate_and_cancel = async {
        until_state(&cluster, &replica, "cloning").await?;
        expect(&ctl, "secret rotate --yes", "done").await?;
        expect(&ctl, &format!("operations cancel {id}"), "done").await
    };
    let follow = format!("operations follow {id}");
    tokio::try_join!(expect(&ctl, &follow, "failed canceled"), rotate_and_cancel)?;
    cluster.finish();
    Ok(())
}
