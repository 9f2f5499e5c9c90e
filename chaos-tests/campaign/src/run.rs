//! Runs one seed from setup to verdict, and keeps the logs of a failure.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures_util::future::join_all;
use pgha_harness::wait;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use crate::actions::Actor;
use crate::clients::{self, Clients};
use crate::features::Feature;
use crate::journal::{Journal, Period};
use crate::monitor::{self, Reported};
use crate::oracles::{self, Evidence};
use crate::plan::{Plan, Step};
use crate::setup::{self, NewerPostgres};
use crate::world::{TIMEOUT, World};
use crate::{recovery, restores};

pub(crate) enum Verdict {
    Clean,
    Failed,
    Interrupted,
}

/// Runs a seed and prints its result.
pub(crate) fn run(plan: &Plan, newer: &NewerPostgres, logs: &Path) -> Verdict {
    let (journal, seed) = (Journal::default(), plan.seed);
    let logs = logs.join(format!("seed-{seed}"));
    println!("seed {seed}: {}", plan.features);
    match run_cluster(plan, newer, &journal, &logs) {
        Ok(false) => return Verdict::Interrupted,
        ended => journal.check("harness", ended.map(drop)),
    }
    let violations = journal.violations.take();
    let counts = journal.counts.take().into_iter();
    let counts: Vec<_> = counts
        .map(|(what, count)| format!("{what} {count}"))
        .collect();
    let summary = format!("{} s; {}", journal.clock.now().as_secs(), counts.join(", "));
    if violations.is_empty() {
        println!("seed {seed}: clean after {summary}");
        return Verdict::Clean;
    }
    let mut lines = journal.lines.take();
    lines.push(format!(
        "seed {seed}: FAILED with {} after {summary}",
        plan.features
    ));
    lines.extend(violations.iter().map(|text| format!("seed {seed}: {text}")));
    lines.push(format!("seed {seed}: the logs are in {}", logs.display()));
    println!("{}", lines.join("\n"));
    Verdict::Failed
}

/// Returns false if a signal interrupted the seed.
fn run_cluster(
    plan: &Plan,
    newer: &NewerPostgres,
    journal: &Journal,
    logs: &Path,
) -> anyhow::Result<bool> {
    // The clients get their own thread, because injecting a fault blocks this one.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let mut world = setup::prepare(&plan.features, newer, journal)?;
    let mut clients = Clients::default();
    let ended = runtime.block_on(wait::unless_interrupted(async {
        journal.check("progress", run_phases(&mut world, &mut clients, plan).await);
        for (name, file) in log_files(&world) {
            if fs::read_to_string(file).is_ok_and(|text| text.contains("panicked at")) {
                journal.violation("processes", format!("{name} contains a panic"));
            }
        }
        Ok(save_logs(&world, &clients, logs).await)
    }));
    drop((clients, runtime));
    // A killed sidecar leaves orphans, such as pgBackRest, that only their namespace identifies.
    world
        .hosts
        .iter()
        .for_each(|host| host.namespace.kill_all());
    for cluster in world
        .standby
        .into_iter()
        .chain([world.cluster.into_inner()])
    {
        cluster.finish();
    }
    Ok(ended.ok().transpose()?.is_some())
}

async fn run_phases(
    world: &mut World<'_>,
    clients: &mut Clients,
    plan: &Plan,
) -> anyhow::Result<()> {
    setup::start(world).await.context("setup")?;
    let (world, journal) = (&*world, world.journal);
    clients.start(world)?;
    clients.wait_for_rows().await.context("setup")?;
    let mut reported = Reported::default();
    let actions = async {
        run_actions(world, plan).await?;
        recovery::wait_recovered(world).await?;
        journal.log(plan.lasting.action.name);
        world.is_recovering.set(false);
        (plan.lasting.action.run)(Actor::new(world, plan.lasting.seed)).await?;
        world.is_recovering.set(true);
        recovery::wait_recovered(world).await?;
        journal.log("the cluster has recovered");
        // `doctor` rightly warns about a saturated server.
        clients.stop_heavy_load(world).await?;
        journal.check("doctor", recovery::wait_doctor_clean(world).await);
        clients.wait_for_rows().await
    };
    tokio::select! {
        // The other oracles may still explain why the cluster did not recover.
        ended = actions => journal.check("progress", ended),
        never = reported.poll(world) => match never {},
        never = monitor::poll_doctor(world) => match never {},
        never = monitor::poll_windows(world) => match never {},
        never = monitor::supervise(world) => match never {},
    }
    clients.stop_writers(world).await?;
    let present = recovery::wait_converged(world).await?;
    let rows = clients.ledger.lock().clone();
    let last = rows.iter().filter(|row| present.contains(&row.key()));
    let last = last
        .max_by_key(|row| row.attempt.before_commit)
        .context("no row was written")?;
    let mut consumed = Vec::new();
    for (_, slot) in world.features.slots() {
        let has_all = || clients::consumed(world, slot).contains(&last.key());
        let what = format!("the last row in slot {slot}");
        journal.check("consumers", wait::until_true(&what, TIMEOUT, has_all).await);
        consumed.push((slot, clients::consumed(world, slot)));
    }
    reported.refresh(world).await?;
    journal.log("all copies have the same rows");
    let slots = world.features.slots();
    let commit_times = rows.iter().map(|row| match row.attempt.is_acknowledged() {
        true => (row.key(), Period::new(row.attempt.sent, row.attempt.ended)),
        false => (
            row.key(),
            Period::new(row.attempt.sent, journal.clock.now()),
        ),
    });
    world.commit_times.replace(commit_times.collect());
    let has_operations = world.has_operations;
    oracles::check(&Evidence {
        journal,
        reported,
        rows,
        present,
        consumed,
        new_slots: slots
            .map(|(_, slot)| (slot, clients::new_slots(world, slot)))
            .collect(),
        has_operations,
    });
    if let Some(step) = plan
        .disaster
        .as_ref()
        .filter(|_| has_operations && journal.violations.borrow().is_empty())
    {
        tokio::select! {
            ended = run_disaster(world, step) => journal.check(step.action.name, ended),
            never = monitor::supervise(world) => match never {},
        }
    }
    Ok(())
}

async fn run_disaster(world: &World<'_>, step: &Step) -> anyhow::Result<()> {
    let (has_backups, rng) = (
        world.features.has(Feature::Backups),
        &mut StdRng::seed_from_u64(!step.seed),
    );
    let mut earlier = None;
    if has_backups {
        let present = recovery::wait_converged(world).await?;
        restores::check_latest(world, &present).await?;
        earlier = Some(restores::restore_random_time(world, &present, rng).await?);
    }
    world.journal.log(step.action.name);
    world.is_recovering.set(false);
    (step.action.run)(Actor::new(world, step.seed)).await?;
    recovery::wait_recovered(world).await?;
    restores::write_row(world, &world.hosts[0].port).await?;
    let present = recovery::wait_converged(world).await?;
    if let Some(earlier) = earlier {
        restores::check_latest(world, &present).await?;
        restores::check_still_restorable(world, &earlier).await?;
        restores::restore_random_time(world, &present, rng).await?;
    }
    Ok(())
}

async fn run_actions(world: &World<'_>, plan: &Plan) -> anyhow::Result<()> {
    let journal = world.journal;
    let actions = join_all(plan.steps.iter().map(|step| async {
        sleep(step.at).await;
        let primary = world.primary().map_or("none", |host| &host.name);
        journal.log(format_args!("{} (primary: {primary})", step.action.name));
        let result = (step.action.run)(Actor::new(world, step.seed)).await;
        journal.check(step.action.name, result);
    }));
    let end_faults = async {
        sleep(plan.length).await;
        journal.log("all faults end");
        world.is_recovering.set(true);
    };
    let mut both = std::pin::pin!(async { tokio::join!(actions, end_faults) });
    let running = || -> Vec<_> {
        let invocations = journal.invocations.borrow();
        let running = invocations
            .iter()
            .filter(|it| it.period.contains(journal.clock.now()));
        running.map(ToString::to_string).collect()
    };
    let mut has_ended = timeout(plan.length + TIMEOUT, &mut both).await.is_ok();
    // A drill consists of four switchovers, and each may wait a minute for a usable copy of a slot.
    if !has_ended && matches!(&running()[..], [command] if command.contains("rehearse")) {
        has_ended = timeout(TIMEOUT, both).await.is_ok();
    }
    if !has_ended {
        let running = running();
        anyhow::bail!(
            "actions have not ended {TIMEOUT:?} after the last fault; running commands: {running:?}"
        );
    }
    Ok(())
}

/// The log files of all processes, each with a unique name.
fn log_files(world: &World<'_>) -> Vec<(String, PathBuf)> {
    let mut directories = vec![(String::new(), world.root.clone())];
    for host in &world.hosts {
        directories.push((format!("{}.", host.name), host.data.with_file_name("run")));
    }
    if let Some(standby) = &world.standby {
        for directory in [
            standby.scratch.path().to_owned(),
            standby.members[0].directory.join("run"),
        ] {
            directories.push(("standby.".to_owned(), directory));
        }
    }
    let mut files = Vec::new();
    for (prefix, directory) in directories {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry
                .path()
                .extension()
                .is_some_and(|extension| extension == "log")
            {
                files.push((
                    format!("{prefix}{}", entry.file_name().display()),
                    entry.path(),
                ));
            }
        }
    }
    files
}

/// Saves the actions of every seed, and for a failure all that is needed to diagnose it.
async fn save_logs(world: &World<'_>, clients: &Clients, to: &Path) -> anyhow::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir_all(to)?;
    let violations = world.journal.violations.borrow().join("\n");
    let actions = world.journal.lines.borrow().join("\n");
    fs::write(
        to.join("actions.log"),
        format!("{}\n{actions}\n{violations}\n", world.features),
    )?;
    if violations.is_empty() {
        return Ok(());
    }
    let rows: Vec<_> = clients
        .ledger
        .lock()
        .iter()
        .map(|row| format!("{row:?}\n"))
        .collect();
    fs::write(to.join("ledger.log"), rows.concat())?;
    for (name, file) in log_files(world) {
        fs::copy(file, to.join(name))?;
    }
    let operations = world.has_operations.then_some("operations list");
    for line in ["status", "history", "events", "doctor"]
        .into_iter()
        .chain(operations)
    {
        let report = world.operator().query::<serde_json::Value>(line).await;
        let report = report.unwrap_or_else(|error| error.to_string().into());
        fs::write(
            to.join(line.replace(' ', "-") + ".json"),
            format!("{report:#}\n"),
        )?;
    }
    Ok(())
}
