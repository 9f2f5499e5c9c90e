//! The clients of a round: writers, register clients, a reader and the sampler.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::cluster::Cluster;
use crate::load::{self, Attempt, Load, LoadOptions};
use crate::reader::{Read, Reader};
use crate::registers::{self, Operation, Registers};
use crate::sampler::{self, Sampler, Samples};
use crate::sql::Target;
use crate::wait;

/// A round's writer ids start at the round number times this.
const WRITERS_MAX: i32 = 100;
/// Offset of the register clients within a round's writer ids.
pub(super) const REGISTER_WRITER_OFFSET: i32 = 50;
/// Between two rows of one writer.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout for logins and statements; the register clients explain its length.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a writer that outwaits every freeze and receives the delayed response.
const LONG_CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for creating the tables through the first port.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// All running clients, on a shared clock.
pub(super) struct Workload {
    first_writer: i32,
    origin: Instant,
    loads: Vec<Load>,
    registers: Registers,
    reader: Reader,
    sampler: Sampler,
}

/// What the clients observed. All times are relative to `origin`.
pub(super) struct History {
    /// The lowest number of a writer.
    pub first_writer: i32,
    /// The rows of all writers, including the register clients.
    pub attempts: Vec<Attempt>,
    /// The operations of the register clients.
    pub operations: Vec<Operation>,
    /// The reader's results.
    pub reads: Vec<Read>,
    /// The sampler's results.
    pub samples: Samples,
    /// When the clock began.
    pub origin: Instant,
    /// When the writers were asked to stop.
    pub stopped: Duration,
}

/// Creates all tables of the workload through a port.
async fn make_tables(
    cluster: &Cluster,
    targets: &[Target],
    first_register: i32,
) -> anyhow::Result<()> {
    let port = targets.first().context("no ports")?;
    let session = port.connect(CLIENT_TIMEOUT).await?;
    for table in [load::TABLE, sampler::TABLE] {
        session.run(table).await?;
    }
    registers::prepare(&session, first_register).await?;
    drop(session);
    // Direct sessions need the tables on every server.
    cluster.wait_healthy(SETUP_TIMEOUT).await.map(drop)
}

impl Workload {
    /// Starts one writer per member's port, which tries the next port on failure. If the schedule
    /// has a freeze, each port gets another writer with a long timeout. Such a writer proves
    /// nothing about a cut, because its kernel retransmits what was dropped.
    pub(super) async fn start(
        cluster: &Cluster,
        round: u32,
        freezes: bool,
    ) -> anyhow::Result<Self> {
        let first_writer = i32::try_from(round)? * WRITERS_MAX;
        let mut targets = cluster.read_write_except(&[])?;
        let make = || make_tables(cluster, &targets, first_writer + REGISTER_WRITER_OFFSET);
        wait::until("the tables", SETUP_TIMEOUT, make).await?;
        let origin = Instant::now();
        let mut loads = Vec::new();
        let patient = if freezes { targets.len() } else { 0 };
        for (index, writer) in (first_writer..).take(targets.len() + patient).enumerate() {
            let statement_timeout = if index < targets.len() {
                CLIENT_TIMEOUT
            } else {
                LONG_CLIENT_TIMEOUT
            };
            let options = LoadOptions {
                interval: WRITE_INTERVAL,
                connect_timeout: CLIENT_TIMEOUT,
                statement_timeout,
                ..LoadOptions::new(writer, targets.clone())
            };
            loads.push(Load::resume_with_origin(options, origin));
            targets.rotate_left(1);
        }
        let registers = Registers::start(&targets, first_writer + REGISTER_WRITER_OFFSET, origin);
        let reader = Reader::start(targets, first_writer, origin);
        let sampler = Sampler::start(cluster, origin)?;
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
    pub(super) async fn wait_for_rows(&self, rows: usize, within: Duration) -> anyhow::Result<()> {
        let acknowledged = || self.loads.iter().map(Load::acknowledged).sum::<usize>();
        let goal = acknowledged() + rows;
        wait::until_true(&format!("{rows} more acknowledged rows"), within, || {
            acknowledged() >= goal
        })
        .await
    }

    /// Stops all clients, the sampler last so that it covers everything that the others observed.
    pub(super) async fn stop(self) -> anyhow::Result<History> {
        let stopped = self.origin.elapsed();
        let mut attempts = Vec::new();
        for load in self.loads {
            attempts.extend(load.stop().await?.attempts);
        }
        let operations = self.registers.stop().await?;
        attempts.extend(operations.iter().filter_map(Operation::attempt));
        Ok(History {
            first_writer: self.first_writer,
            attempts,
            operations,
            reads: self.reader.stop().await?,
            samples: self.sampler.stop().await?,
            origin: self.origin,
            stopped,
        })
    }
}
