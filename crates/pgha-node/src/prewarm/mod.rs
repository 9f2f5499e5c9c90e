//! Prewarms replicas so that the next primary is as fast as this one. The primary writes a snapshot
//! of its buffered pages and of the tables due for vacuum. Replicas fetch it and read those pages.
//! A new primary has lost its statistics counters, and analyzes those tables.

mod snapshot;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::report::{Finding, MemberState};
use pgha_core::{ClusterState, Epoch, MemberName};
use pgha_postgres::Session;
use pgha_proto::v1;
use pgha_runtime::tick;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::context::{Context, Joined};
use crate::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use crate::rpc::tunnel::{CHUNKS_IN_FLIGHT, RemoteStream, bytes, send};

const NAME: &str = "prewarm";
/// How soon a change of `prewarm.every` takes effect.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A snapshot of many databases is slow, so the interval is at least this multiple of its duration.
const INTERVAL_FACTOR: u32 = 20;
/// With fewer pages read and rows written, the last snapshot is kept, because a new one would write
/// WAL.
const WORK_MIN: u64 = 1000;
/// Enough for the snapshot of several terabytes of data.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

fn path(server: &LocalPostgres) -> PathBuf {
    server.layout.run_dir.join("hot_pages")
}

/// Runs until the process exits.
pub async fn run(context: Arc<Context>) {
    let (Some(server), Some(joined)) = (&context.node.server, context.node.joined()) else {
        return;
    };
    let mut primary = SnapshotWriter::default();
    let (mut since, mut took) = (Instant::now(), Duration::ZERO);
    loop {
        tick::next(POLL_INTERVAL).await;
        let view = joined.raft.state().borrow().clone();
        let every = Duration::from_millis(view.state.settings.prewarm_every_ms);
        let Some(record) = view.state.primary().filter(|_| !every.is_zero()) else {
            context.node.findings.warn(NAME, None);
            continue;
        };
        if since.elapsed() < every.max(took * INTERVAL_FACTOR) {
            continue;
        }
        let began = Instant::now();
        let done = match context.gate.open_epoch() {
            Some(epoch) => primary.write_snapshot(server, joined, epoch).await,
            None => warm(server, joined, &view.state, &record.node).await,
        };
        (since, took) = (Instant::now(), primary.took.take().unwrap_or_default());
        let lacks = done
            .as_ref()
            .err()
            .filter(|error| error.to_string().contains("pg_buffercache"));
        context.node.findings.warn(
            NAME,
            lacks.map(|error| Finding {
                text: format!("could not list cached pages for prewarming replicas: {error}"),
                hint: "install PostgreSQL's contrib package, or disable prewarming with `pgha-ctl \
                       settings set prewarm.every=0`"
                    .to_owned(),
            }),
        );
        tracing::debug!(?done, took = ?began.elapsed(), "prewarm");
    }
}

#[derive(Default)]
struct SnapshotWriter {
    /// The epoch in which the tables of the last snapshot were analyzed.
    analyzed_epoch: Epoch,
    /// [`Session::activity_counter`] at the last snapshot.
    work: u64,
    took: Option<Duration>,
}

impl SnapshotWriter {
    async fn write_snapshot(
        &mut self,
        server: &LocalPostgres,
        joined: &Joined,
        epoch: Epoch,
    ) -> anyhow::Result<()> {
        let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
        let path = path(server);
        if self.analyzed_epoch != epoch {
            analyze_tables(&session, &path).await?;
            (self.analyzed_epoch, self.work) = (epoch, 0);
        }
        let work = session.activity_counter(STATEMENT_TIMEOUT).await?;
        let has_free_space = joined
            .published
            .borrow()
            .report
            .as_ref()
            .is_some_and(|it| it.free_space.is_enough());
        if work.abs_diff(self.work) < WORK_MIN || !has_free_space {
            return Ok(());
        }
        let (new, began) = (path.with_extension("new"), Instant::now());
        session.dump_buffer_map(&new).await?;
        let mut tables = String::new();
        for (database, table) in session.changed_tables(STATEMENT_TIMEOUT).await? {
            writeln!(tables, "{database}\t{table}")?;
        }
        (self.work, self.took) = (work, Some(began.elapsed()));
        let written = spawn_blocking(move || {
            std::fs::File::options()
                .append(true)
                .open(&new)?
                .write_all(tables.as_bytes())?;
            std::fs::rename(new, path)
        });
        Ok(written.await??)
    }
}

async fn analyze_tables(session: &Session, path: &Path) -> anyhow::Result<()> {
    let path = path.to_owned();
    let mut count = 0;
    for (database, tables) in spawn_blocking(move || snapshot::tables(&path)).await? {
        count += session
            .analyze_stale_tables(database, &tables, STATEMENT_TIMEOUT)
            .await?;
    }
    if count > 0 {
        tracing::info!(
            tables = count,
            "analyzed tables whose autovacuum counters were lost"
        );
    }
    Ok(())
}

/// Fetches the snapshot and reads its pages, if this replica could take over.
async fn warm(
    server: &LocalPostgres,
    joined: &Joined,
    state: &ClusterState,
    primary: &MemberName,
) -> anyhow::Result<()> {
    let own = state.members.get(&server.config.name);
    let streams = joined.published.borrow().why.state == MemberState::Streaming;
    if !streams || own.is_none_or(|own| own.no_failover_reason().is_some()) {
        return Ok(());
    }
    let path = path(server);
    fetch(joined, primary, &path).await?;
    let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
    let data = snapshot::DataFiles {
        directory: server.layout.data_dir.clone(),
        major: session.version().major,
        format: session.page_format(STATEMENT_TIMEOUT).await?,
    };
    drop(session);
    let rate = state.settings.prewarm_max_rate;
    Ok(spawn_blocking(move || data.read_pages(&path, rate)).await??)
}

async fn fetch(joined: &Joined, primary: &MemberName, path: &Path) -> anyhow::Result<()> {
    let member = joined.connect_to_member(primary).await?;
    let request = v1::HotPagesRequest::default();
    let mut chunks = timeout(CHUNK_TIMEOUT, member.forward(request))
        .await??
        .into_inner();
    let (new, mut length) = (path.with_extension("new"), 0);
    let mut file = tokio::fs::File::create(&new).await?;
    while let Some(chunk) = timeout(CHUNK_TIMEOUT, chunks.message()).await?? {
        length += chunk.data.len();
        ensure!(
            length <= SNAPSHOT_BYTES_MAX,
            "the prewarm snapshot exceeds {SNAPSHOT_BYTES_MAX} bytes"
        );
        file.write_all(&chunk.data).await?;
    }
    file.flush().await?;
    tokio::fs::rename(new, path)
        .await
        .context("could not save the prewarm snapshot")
}

/// Streams the snapshot to another member.
pub async fn serve(server: &LocalPostgres) -> Result<RemoteStream, Status> {
    let file = tokio::fs::File::open(path(server)).await;
    let file = file.map_err(|_| Status::not_found("no prewarm snapshot is available yet"))?;
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::spawn(async move { send(file, &sender, |data| Ok(bytes(data))).await });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}
