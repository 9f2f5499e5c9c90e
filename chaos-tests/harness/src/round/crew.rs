//! Everybody who watches a round: writers, clients of registers, a reader, the sampler.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::cluster::Cluster;
use crate::load::{self, Attempt, Load, LoadOptions};
use crate::reader::{Read, Reader};
use crate::registers::{self, Operation, Registers};
use crate::sampler::{self, Sampler, Seen};
use crate::sql::Target;
use crate::wait;

/// Writers of a round have numbers from the round's times this on.
const WRITERS_MAX: i32 = 100;
/// Of these the clients of registers have the numbers from this on.
pub(super) const REGISTERS: i32 = 50;
/// Between two rows of one writer.
const EVERY: Duration = Duration::from_millis(20);

/// Of a login and of an answer; see the clients of registers.
const PATIENCE: Duration = Duration::from_secs(3);
/// Of one that waits out every freeze, and gets the answer that was kept for it.
const LONG_PATIENCE: Duration = Duration::from_secs(30);
/// Until the first port has made the tables.
const TABLES_WITHIN: Duration = Duration::from_secs(60);

/// All of them, at work, on one clock.
pub(super) struct Crew {
    first_writer: i32,
    origin: Instant,
    loads: Vec<Load>,
    registers: Registers,
    reader: Reader,
    sampler: Sampler,
}

/// What they were told; all times count from `origin`.
pub(super) struct Told {
    /// The lowest number of a writer.
    pub first_writer: i32,
    /// Of all writers, the clients of registers among them.
    pub attempts: Vec<Attempt>,
    /// Of the clients of registers.
    pub operations: Vec<Operation>,
    /// Of the reader.
    pub reads: Vec<Read>,
    /// Of the sampler.
    pub seen: Seen,
    /// When the clock began.
    pub origin: Instant,
    /// When the writers were told to stop.
    pub stopped: Duration,
}

/// Every table of the crew, through a port.
async fn make_tables(
    cluster: &Cluster,
    targets: &[Target],
    first_register: i32,
) -> anyhow::Result<()> {
    let port = targets.first().context("no ports")?;
    let session = port.connect(PATIENCE).await?;
    for table in [load::TABLE, sampler::TABLE] {
        session.run(table).await?;
    }
    registers::prepare(&session, first_register).await?;
    drop(session);
    // Who looks directly finds the tables on every server.
    cluster.wait_healthy(TABLES_WITHIN).await.map(drop)
}

impl Crew {
    /// Starts one writer for each member's port, which goes on to the next port when that fails; one more for
    /// each where something `freezes`, who waits for an answer for as long as it takes. Such a client proves
    /// nothing of a cut: its kernel sends again what the cut has dropped.
    pub(super) async fn begin(
        cluster: &Cluster,
        round: u32,
        freezes: bool,
    ) -> anyhow::Result<Self> {
        let first_writer = i32::try_from(round)? * WRITERS_MAX;
        let mut targets = cluster.read_write_except(&[])?;
        let make = || make_tables(cluster, &targets, first_writer + REGISTERS);
        wait::until("the tables", TABLES_WITHIN, make).await?;
        let origin = Instant::now();
        let mut loads = Vec::new();
        let patient = if freezes { targets.len() } else { 0 };
        for (index, writer) in (first_writer..).take(targets.len() + patient).enumerate() {
            let answer_within = if index < targets.len() {
                PATIENCE
            } else {
                LONG_PATIENCE
            };
            let options = LoadOptions {
                every: EVERY,
                connect_within: PATIENCE,
                answer_within,
                ..LoadOptions::new(writer, targets.clone())
            };
            loads.push(Load::begin(options, origin));
            targets.rotate_left(1);
        }
        let registers = Registers::begin(&targets, first_writer + REGISTERS, origin);
        let reader = Reader::begin(targets, first_writer, origin);
        let sampler = Sampler::begin(cluster, origin)?;
        Ok(Self {
            first_writer,
            origin,
            loads,
            registers,
            reader,
            sampler,
        })
    }

    /// Waits for so many more rows of all writers together.
    pub(super) async fn advance(&self, rows: usize, within: Duration) -> anyhow::Result<()> {
        let acknowledged = || self.loads.iter().map(Load::acknowledged).sum::<usize>();
        let goal = acknowledged() + rows;
        wait::until_true(&format!("{rows} more acknowledged rows"), within, || {
            acknowledged() >= goal
        })
        .await
    }

    /// Ends all; the sampler last, so that it has seen what the others were told.
    pub(super) async fn end(self) -> anyhow::Result<Told> {
        let stopped = self.origin.elapsed();
        let mut attempts = Vec::new();
        for load in self.loads {
            attempts.extend(load.stop().await?.attempts);
        }
        let operations = self.registers.end().await?;
        attempts.extend(operations.iter().filter_map(Operation::attempt));
        Ok(Told {
            first_writer: self.first_writer,
            attempts,
            operations,
            reads: self.reader.end().await?,
            seen: self.sampler.end().await?,
            origin: self.origin,
            stopped,
        })
    }
}
