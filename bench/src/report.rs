//! Measures the tables of docs/performance.md, prints them, and saves them with a description of
//! the machine.

use std::path::Path;
use std::time::Instant;

use clap::ValueEnum;
use comfy_table::{Cell, CellAlignment, Table};
use pgha_harness::netns;
use pgha_harness::results::{Machine, save, table_of, timestamp};
use serde::Serialize;

use crate::compare::{Comparison, Profile, readers, reconnect, standbys, tpcb};
use crate::figures::{Better, Figure, Unit, one_line, show};
use crate::{Plan, failover, floor, growth, idle, scale, sync_modes, three_members, throughput};

/// Everything measured in one run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    machine: Machine,
    begun_at: String,
    rounds: usize,
    lease_ms: Option<u64>,
    profile: Profile,
    load_before: f64,
    load_after: f64,
    figures: Vec<Figure>,
    pub(super) comparison: Option<Comparison>,
    failed: Vec<(String, String)>,
}

impl Report {
    pub(super) fn begin(plan: &Plan) -> anyhow::Result<Self> {
        Ok(Self {
            machine: Machine::detect()?,
            begun_at: timestamp(),
            rounds: plan.rounds,
            lease_ms: plan.lease_ms,
            profile: plan.profile,
            load_before: load_average(),
            load_after: f64::NAN,
            figures: Vec::new(),
            comparison: None,
            failed: Vec::new(),
        })
    }

    pub(super) fn add(&mut self, figure: Figure) {
        eprintln!("  {}", one_line(&figure));
        self.figures.push(figure);
    }

    pub(super) fn fail(&mut self, row: &str, error: &anyhow::Error) {
        eprintln!("  {row} was not measured: {error:#}");
        self.failed.push((row.to_owned(), format!("{error:#}")));
    }

    /// Prints the table and writes the file.
    pub(super) fn finish(&mut self, results: &Path) -> anyhow::Result<()> {
        self.load_after = load_average();
        if !self.figures.is_empty() {
            println!("{}", self.table());
        }
        let figures = || self.figures.iter();
        for figure in figures().filter(|figure| !figure.steps_ms.is_empty()) {
            println!("{}: {}", figure.title, steps(figure));
        }
        for figure in figures().filter(|figure| !figure.notes.is_empty()) {
            println!("{}: {}", figure.title, figure.notes.join("; "));
        }
        if let Some(comparison) = &self.comparison {
            comparison.print();
        }
        for (row, error) in &self.failed {
            println!("{row} was not measured: {error}");
        }
        println!(
            "{} cores ({}), {}, load {:.1} before and {:.1} after, {} build",
            self.machine.cores,
            self.machine.cpu,
            self.machine.postgres,
            self.load_before,
            self.load_after,
            if self.machine.release {
                "release"
            } else {
                "DEBUG"
            },
        );
        let path = save(results, &self.begun_at, self)?;
        println!("kept in {}", path.display());
        Ok(())
    }

    /// True where every row was measured and every target met.
    pub(crate) fn all_met(&self) -> bool {
        self.failed.is_empty()
            && self.comparison.as_ref().is_none_or(Comparison::has_passed)
            && self
                .figures
                .iter()
                .all(|figure| figure.meets_targets() != Some(false))
    }

    fn table(&self) -> Table {
        let targets = ["target median", "target worst"];
        let mut table = table_of(["what", "n", "median", "worst", targets[0], targets[1], ""]);
        for figure in &self.figures {
            let value = |value: Option<f64>| {
                let text = value.map_or_else(String::new, |value| show(figure.unit, value));
                Cell::new(text).set_alignment(CellAlignment::Right)
            };
            let sign = if figure.better == Better::Lower {
                "<"
            } else {
                ">="
            };
            let target = |target: Option<f64>| {
                target.map_or_else(String::new, |target| match target {
                    0.0 => "0".to_owned(),
                    _ => format!("{sign} {}", show(figure.unit, target)),
                })
            };
            let verdict = match figure.meets_targets() {
                None => "",
                Some(true) => "met",
                Some(false) => "MISSED",
            };
            table.add_row([
                Cell::new(&figure.title),
                Cell::new(figure.samples.len()),
                value(figure.median()),
                value(figure.worst()),
                Cell::new(target(figure.target_median)),
                Cell::new(target(figure.target_worst)),
                Cell::new(verdict),
            ]);
        }
        table
    }
}

/// `seen 2, fenced 31 (+29), released 33 (+2) ...`
fn steps(figure: &Figure) -> String {
    let mut before = 0.0;
    let parts = figure.steps_ms.iter().map(|(name, ms)| {
        let text = format!("{name} {ms:.0} ms (+{:.0})", ms - before);
        before = *ms;
        text
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// The load average of one minute.
fn load_average() -> f64 {
    std::fs::read_to_string("/proc/loadavg")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(f64::NAN)
}

/// More formation rounds add no information.
const ROUNDS_MAX: usize = 10;

/// A row, or a group that is measured together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum RowName {
    /// Empty directories to three healthy members.
    Formation,
    /// `kill -9` of the postmaster.
    Postmaster,
    /// `kill -9` of the sidecar.
    Sidecar,
    /// `kill -9` of the whole node.
    Node,
    /// The primary's network is cut; what it still acknowledges.
    Cut,
    /// The whole node is frozen and resumed.
    Frozen,
    /// Planned.
    Switchover,
    /// `kill -9` of the raft leader's node, which is not the primary's.
    RaftLeader,
    /// Memory and processor time of an idle cluster.
    Idle,
    /// The read-write port beside HAProxy.
    Throughput,
    /// Memory for an idle connection.
    Connections,
    /// Clients that wait while there is no primary.
    Held,
    /// Clusters of 3, 7 and 25 members.
    Scale,
    /// Usual and large numbers of timelines, databases, tables, roles, slots, members and rows.
    Growth,
    /// `sync.mode` beside plain PostgreSQL.
    Modes,
    /// Synchronous TPC-B through the read-write port, beside Patroni behind HAProxy.
    SyncThroughput,
    /// How often saturation drops synchronous standbys.
    SyncStandbys,
    /// Many TLS clients reconnect after a failover, beside Patroni behind HAProxy.
    Reconnect,
    /// The gap on the read-only port while the primary changes.
    Readers,
    /// A failover and a switchover of plain PostgreSQL.
    Floor,
}

pub(super) async fn measure(row: RowName, plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let namespaces = matches!(
        row,
        RowName::Cut
            | RowName::Frozen
            | RowName::SyncThroughput
            | RowName::SyncStandbys
            | RowName::Reconnect
            | RowName::Readers
    );
    if let Some(obstacle) = netns::unavailable_reason().filter(|_| namespaces) {
        anyhow::bail!(obstacle);
    }
    match row {
        RowName::Formation => return formation(plan).await,
        RowName::Throughput => return throughput::measure(plan.rounds).await,
        RowName::Connections => return idle::connections().await,
        RowName::Scale => return scale::measure(plan).await,
        RowName::Growth => return growth::measure(plan).await,
        RowName::Modes => return sync_modes::measure(plan.rounds).await,
        RowName::SyncThroughput => return tpcb::measure(plan).await,
        RowName::SyncStandbys => return standbys::measure(plan).await,
        RowName::Reconnect => return reconnect::measure(plan).await,
        RowName::Readers => return readers::measure(plan).await,
        RowName::Floor => return floor::measure(plan).await,
        _ => {}
    }
    // Raise the limit before the members start, so that they inherit it.
    let clients = match row {
        RowName::Held => idle::raise_limits()?,
        _ => 0,
    };
    let mut cluster = three_members(plan, namespaces).await?;
    let figures = match row {
        RowName::Idle => idle::measure(&cluster).await,
        RowName::RaftLeader => failover::raft_leader(&mut cluster, plan.rounds).await,
        RowName::Switchover => failover::switchover(&mut cluster, plan.rounds).await,
        RowName::Cut => failover::cut(&mut cluster, plan.rounds).await,
        RowName::Frozen => failover::frozen(&mut cluster, plan.rounds).await,
        RowName::Postmaster => failover::postmaster(&mut cluster, plan.rounds).await,
        RowName::Sidecar => failover::sidecar(&mut cluster, plan.rounds).await,
        RowName::Node => failover::node(&mut cluster, plan.rounds).await,
        RowName::Held => idle::without_primary(&mut cluster, clients).await,
        RowName::Formation
        | RowName::Throughput
        | RowName::Connections
        | RowName::Scale
        | RowName::Growth
        | RowName::Modes
        | RowName::SyncThroughput
        | RowName::SyncStandbys
        | RowName::Reconnect
        | RowName::Readers
        | RowName::Floor => Ok(Vec::new()),
    }?;
    cluster.finish();
    Ok(figures)
}

pub(super) async fn formation(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let mut seconds = Vec::new();
    for _ in 0..plan.rounds.min(ROUNDS_MAX) {
        let started = Instant::now();
        let cluster = three_members(plan, false).await?;
        seconds.push(started.elapsed().as_secs_f64());
        cluster.finish();
    }
    let title = "empty directories to three healthy members";
    Ok(vec![
        Figure::new(title, Unit::Seconds, seconds).below(Some(6.0), None),
    ])
}
