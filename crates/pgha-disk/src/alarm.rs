//! Warns operators of disks that are filling up, and frees space where no data is at risk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_core::free_space::FreeSpace;
use pgha_core::report::{Disk, Facts, Finding};
use pgha_core::text::human_bytes;
use pgha_node::context::Node;
use tokio::sync::watch;

use crate::leftovers;
use crate::policy::space::{AlarmLevel, Cleanup};
use crate::trend::{Trend, approximate_duration};
use crate::volumes::{self, DATA, Measurement, STORE, TEMPORARY, bytes_below, has_postgres, holds};

/// Finding the largest consumers reads every directory, and every change of the text is logged.
const TEXT_REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Shorter for a full disk: operators delete what the text names, and something else may fill the
/// disk again.
const FULL_TEXT_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Each checkpoint frees a little space, which must not lower the alarm.
const DOWNGRADE_DELAY: Duration = Duration::from_secs(5);

/// The alarm state of one disk.
#[derive(Default)]
struct DiskAlarm {
    trend: Trend,
    reported: Option<(AlarmLevel, Instant, Finding)>,
    /// When the disk last reached the level of the current alarm.
    level_reached_at: Option<Instant>,
    cleanup: Cleanup,
}

/// Checks each new measurement until the process exits.
pub(crate) async fn watch(
    node: Arc<Node>,
    mut measured: watch::Receiver<Measurement>,
    sender: watch::Sender<Facts>,
) {
    let began = Instant::now();
    let mut watched = BTreeMap::new();
    while measured.changed().await.is_ok() {
        let (now, task_context) = (measured.borrow_and_update().clone(), Arc::clone(&node));
        let work = move || {
            let facts = check_disks(&task_context, now, &mut watched, began.elapsed());
            (facts, watched)
        };
        let Ok((facts, kept)) = tokio::task::spawn_blocking(work).await else {
            return;
        };
        watched = kept;
        sender.send_replace(facts);
    }
}

fn check_disks(
    node: &Node,
    measured: Measurement,
    watched: &mut BTreeMap<String, DiskAlarm>,
    at: Duration,
) -> Facts {
    let mut facts = Facts::default();
    let mut gone = std::mem::take(watched);
    for mut disk in measured.disks {
        let name = format!("disk of {}", disk.holds[0]);
        let mut alarm = gone.remove(&name).unwrap_or_default();
        alarm.trend.add_sample(at, disk.spare_bytes);
        disk.full_in_seconds = alarm.trend.seconds_until_full();
        alarm.clean_up(node, &disk, at);
        let problem = match alarm.evaluate(node, &disk, measured.free_space) {
            Some((AlarmLevel::Low, warning)) => {
                facts.warnings.insert(name.clone(), warning);
                None
            }
            reported => reported.map(|(_, problem)| problem),
        };
        node.findings.set(&name, problem);
        watched.insert(name, alarm);
        facts.disks.push(disk);
    }
    for name in gone.keys() {
        node.findings.set(name, None);
    }
    facts
}

impl DiskAlarm {
    fn clean_up(&mut self, node: &Node, disk: &Disk, now: Duration) {
        if let Some(server) = node.server.as_ref().filter(|_| holds(disk, STORE)) {
            let rotated = leftovers::rotate_log(&server.log_path(), leftovers::log_limit(disk));
            (node.findings).attempted_minor("rotate the PostgreSQL log", rotated.err());
        }
        if self.cleanup.observe(disk, node.is_serving(), now) {
            leftovers::delete(node, disk);
        }
    }

    fn evaluate(
        &mut self,
        node: &Node,
        disk: &Disk,
        free_space: FreeSpace,
    ) -> Option<(AlarmLevel, Finding)> {
        let reported = self.reported.take();
        let (level, before) = (
            AlarmLevel::of(disk, free_space),
            reported.as_ref().map(|reported| reported.0),
        );
        if level >= before {
            self.level_reached_at = Some(Instant::now());
        }
        let lingers = self
            .level_reached_at
            .is_some_and(|at| at.elapsed() < DOWNGRADE_DELAY);
        let level = level.max(before.filter(|_| lingers))?;
        let refresh_interval = match level {
            AlarmLevel::Low | AlarmLevel::Critical => TEXT_REFRESH_INTERVAL,
            AlarmLevel::Full | AlarmLevel::Exhausted => FULL_TEXT_REFRESH_INTERVAL,
        };
        let reported = reported
            .filter(|(reported, at, _)| *reported == level && at.elapsed() < refresh_interval);
        let reported =
            reported.unwrap_or_else(|| (level, Instant::now(), describe(node, disk, level)));
        Some((level, self.reported.insert(reported).2.clone()))
    }
}

fn describe(node: &Node, disk: &Disk, level: AlarmLevel) -> Finding {
    let (path, total) = (&disk.path, human_bytes(disk.total_bytes));
    let state = match level {
        AlarmLevel::Exhausted => {
            "is full and its reserve is exhausted: PostgreSQL is waiting for free space".to_owned()
        }
        AlarmLevel::Full if has_postgres(disk) && node.config.reserve.is_some() => {
            "is full: tables cannot grow, but reads, DELETE, TRUNCATE, DROP and VACUUM still \
             work; statements that write too much WAL are cancelled"
                .to_owned()
        }
        AlarmLevel::Full => "is full".to_owned(),
        AlarmLevel::Low | AlarmLevel::Critical => {
            let soon = disk.full_in_seconds.map(approximate_duration);
            let soon = soon.map(|span| format!(" and will be full in {span}"));
            let spare = human_bytes(disk.spare_bytes);
            format!("has {spare} left{}", soon.unwrap_or_default())
        }
    };
    let aside = leftovers::moved_aside(node, disk);
    let usage = usage_by_category(node, disk, &aside).into_iter().take(3);
    let usage = usage.map(|(bytes, what)| format!("{what} {}", human_bytes(bytes)));
    let usage = usage.collect::<Vec<_>>().join(", ");
    let mut hint =
        "enlarge the disk or free up space; see docs/troubleshooting.md for what is safe to delete"
            .to_owned();
    if !aside.is_empty() {
        let aside: Vec<_> = aside.iter().map(|it| it.display().to_string()).collect();
        let aside = aside.join(", ");
        hint += &format!(
            ". pgha will delete {aside} before the disk fills up: save anything you need from there"
        );
    }
    Finding {
        text: format!("the disk containing {path} ({total}) {state}. Top usage: {usage}"),
        hint,
    }
}

/// The disk usage by category, largest first.
fn usage_by_category(node: &Node, disk: &Disk, aside: &[PathBuf]) -> Vec<(u64, String)> {
    let mut usage = Vec::new();
    let mut add = |what: &str, bytes| usage.push((bytes, what.to_owned()));
    let directories = volumes::directories(node).into_iter();
    let directories = directories.chain(volumes::repository(node));
    for (what, path) in directories.filter(|(what, _)| holds(disk, what)) {
        match what.as_str() {
            DATA => {
                let temporary = bytes_below(&path.join(TEMPORARY));
                let all = bytes_below(&path.join("base"));
                add("tables", all.saturating_sub(temporary));
                add("temporary files", temporary);
                add("logging_collector logs", bytes_below(&path.join("log")));
            }
            STORE => add(
                "log files",
                bytes_below(&node.config.run_dir()).saturating_sub(disk.held_bytes),
            ),
            _ => add(&what, bytes_below(&path)),
        }
    }
    add(
        "data moved aside",
        aside.iter().map(|it| bytes_below(it)).sum(),
    );
    let known: u64 = usage.iter().map(|(bytes, _)| bytes).sum();
    let others = disk.free_bytes + disk.held_bytes + known;
    usage.push((
        disk.total_bytes.saturating_sub(others),
        "other files".to_owned(),
    ));
    usage.retain(|(bytes, _)| *bytes >= disk.total_bytes / 100);
    usage.sort_by(|one, other| other.cmp(one));
    usage
}
