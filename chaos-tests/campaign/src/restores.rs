//! The oracles for backups: a restore has exactly the rows that were committed by its target.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pgha_harness::process::run_ok;
use pgha_harness::sql::Target;
use pgha_harness::wait;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::Value;

use crate::journal::Period;
use crate::world::{Host, TIMEOUT, World};

type Rows = BTreeSet<(i32, i64)>;

/// Commits a row after the writers have stopped, and returns its key.
pub(crate) async fn write_row(world: &World<'_>, server: &Target) -> Result<(i32, i64)> {
    let (clock, number) = (world.journal.clock, world.serial().into());
    let (sql, sent) = (
        format!("INSERT INTO pgha_load VALUES (-1, {number}) ON CONFLICT DO NOTHING"),
        clock.now(),
    );
    wait::until(&sql, TIMEOUT, || server.run(&sql)).await?;
    world
        .commit_times
        .borrow_mut()
        .insert((-1, number), Period::new(sent, clock.now()));
    Ok((-1, number))
}

/// Restores beside the data of a replica that pgha chooses, and reads the rows.
async fn restore<'a>(world: &'a World<'_>, target: &str) -> Result<(&'a Host, Rows)> {
    let done = world
        .operator()
        .insist(&format!("restore --to {target}"))
        .await?;
    let text = done.result["text"].as_str().unwrap_or_default();
    let host = world
        .hosts
        .iter()
        .find(|host| text.starts_with(&host.name))
        .context("the result names no member")?;
    let mut psql = world
        .cluster
        .borrow()
        .account
        .command(world.postgres_bin.join("psql"), None);
    psql.args(["-XAt", "-p1", "-Upostgres", "-c", "TABLE pgha_load", "-h"])
        .arg(host.data.with_file_name("run"))
        .current_dir("/");
    let parse = |line: &str| {
        let (writer, number) = line.split_once('|')?;
        writer.parse().ok().zip(number.parse().ok())
    };
    Ok((host, run_ok(&mut psql)?.lines().filter_map(parse).collect()))
}

/// Checks that the backups and the archived WAL restore all rows, across every timeline.
pub(crate) async fn check_latest(world: &World<'_>, present: &Rows) -> Result<()> {
    if world.backup_labels().is_empty() {
        world.operator().insist("backup now --yes").await?;
    }
    world.operator().insist("backup check").await?;
    let name = format!("point{}", world.serial());
    world
        .execute(&format!("SELECT pg_create_restore_point('{name}')"))
        .await?;
    let (_, restored) = restore(world, &name).await?;
    ensure!(
        restored == *present,
        "the restore has {} rows of {}",
        restored.len(),
        present.len()
    );
    Ok(())
}

/// The timeline and the recovery windows that `backup list` advertises.
pub(crate) async fn windows(world: &World<'_>) -> Result<(u64, Vec<Period>)> {
    let listed: Value = world.operator().query("backup list").await?;
    let time = |value: &Value| world.journal.clock.parse(value.as_str()?).ok();
    let windows = listed["windows"].as_array().into_iter().flatten();
    let windows =
        windows.filter_map(|it| Some(Period::new(time(&it["from"])?, time(&it["until"])?)));
    let windows: Vec<_> = windows.collect();
    world.advertised.borrow_mut().extend(&windows);
    Ok((
        listed["windows"][0]["timeline"]
            .as_u64()
            .unwrap_or_default(),
        windows,
    ))
}

/// A restore that has been checked.
pub(crate) struct Restored<'a> {
    pub(crate) host: &'a Host,
    pub(crate) rows: Rows,
    /// The time and the timeline, as arguments.
    target: String,
}

/// Checks that every time that was restorable still is. No seed lasts as long as the retention, and
/// injected damage comes after all that was advertised.
pub(crate) async fn check_still_restorable(
    world: &World<'_>,
    earlier: &Restored<'_>,
) -> Result<()> {
    let advertised = world.advertised.take();
    wait::until("the earlier recovery windows", TIMEOUT, || async {
        world.operator().insist("backup check").await?;
        let (_, now) = windows(world).await?;
        let is_kept = |old: &&Period| {
            now.iter()
                .any(|it| it.from <= old.from && old.until <= it.until)
        };
        let lost = advertised.iter().find(|it| !is_kept(it));
        ensure!(
            lost.is_none(),
            "{lost:?} was restorable, but the windows are now {now:?}"
        );
        Ok(())
    })
    .await?;
    let (_, rows) = restore(world, &earlier.target).await?;
    ensure!(
        rows == earlier.rows,
        "a restore to {} now has other rows",
        earlier.target
    );
    world.journal.count("windows checked", advertised.len());
    Ok(())
}

/// Restores to a random time in a recovery window, and compares the rows with their commit times.
/// `present` has the rows of the cluster's timeline history.
pub(crate) async fn restore_random_time<'a>(
    world: &'a World<'_>,
    present: &Rows,
    rng: &mut impl RngExt,
) -> Result<Restored<'a>> {
    // A backup from before the setup lacks the table.
    let first_commit = world.commit_times.borrow().values().map(|it| it.from).min();
    let begin = first_commit.unwrap_or_default() + Duration::from_secs(1);
    let (timeline, windows) = wait::until("a recovery window", TIMEOUT, || async {
        world.operator().insist("backup check").await?;
        let (timeline, mut windows) = windows(world).await?;
        windows.retain(|it| begin <= it.until);
        ensure!(!windows.is_empty(), "there is none");
        Ok((timeline, windows))
    })
    .await?;
    let window = windows.choose(rng).context("no window")?;
    let from = window.from.max(begin);
    let time = match rng.random_range(0..6) {
        0 => from,
        1 => window.until,
        _ => rng.random_range(from..=window.until),
    };
    let target = format!(
        "{:.6} --timeline {timeline}",
        world.journal.clock.timestamp(time)
    );
    let (host, restored) = restore(world, &target).await?;
    ensure!(
        restored.is_subset(present),
        "the restore to {target} has rows of another history"
    );
    for (key, commit) in world
        .commit_times
        .borrow()
        .iter()
        .filter(|(key, _)| present.contains(key))
    {
        ensure!(
            commit.contains(time) || restored.contains(key) == (commit.until < time),
            "the restore to {target} ({time:?}) is wrong about row {key:?}, committed within {commit:?}"
        );
    }
    world.journal.count("restores checked", 1);
    Ok(Restored {
        host,
        rows: restored,
        target,
    })
}
