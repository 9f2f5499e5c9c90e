//! Jobs: work that takes longer than one iteration of the agent's loop. Each can be restarted after
//! an interruption at any point.

mod discard;
mod member_slots;
mod promotion;
mod replace;
mod source;
mod space;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pgha_config::InitdbConfig;
use pgha_core::ClusterState;
use pgha_core::decide::{JobDone, JobKind, SlotCopies};
use pgha_core::free_space::FreeSpace;
use pgha_core::lineage::{Position, WalRange};
use pgha_data::files::blocking_io;
use pgha_postgres::{InitdbOptions, PostInit, initdb};
use pgha_raft::StateView;
use pgha_runtime::scripts::ScriptHook;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::STATEMENT_TIMEOUT;
use super::Worker;
use super::clients_first::wait_for_opening;
use crate::lease::HolderShared;

pub use discard::read_summary;
pub use source::{check_clone_source, local_clone_options, query_primary};
pub use space::check_clone_space;

/// A job without progress for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Each step of a promotion may go this long without progress. Creating a slot alone takes 11
/// flushes.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(45);

/// Catches stopped data up with the primary by replaying archived WAL. Completes only after its
/// PostgreSQL has exited. Returns false if there is no archive.
pub type CatchUp = Arc<dyn Fn(&JobContext) -> BoxFuture<'_, anyhow::Result<bool>> + Send + Sync>;

/// Clones from the backup repository. Returns false if a base backup should be taken instead.
pub type RepositoryClone =
    Arc<dyn Fn(&JobContext) -> BoxFuture<'_, anyhow::Result<bool>> + Send + Sync>;

/// The inputs of a job.
pub struct JobContext {
    pub worker: Worker,
    /// The state when the job began.
    pub state: Arc<ClusterState>,
    /// The current state. A clone can take hours.
    pub applied: watch::Receiver<Arc<StateView>>,
    /// Shows whether the gate is open.
    pub holder: Arc<HolderShared>,
    /// The last handover for which a checkpoint has completed.
    pub prepared: Option<u64>,
    pub free_space: FreeSpace,
    /// The data's position before the job, if known.
    pub settled: Option<Position>,
    /// The WAL that the data has beyond the cluster's timeline history.
    pub diverged: Vec<WalRange>,
    /// The state of the local logical slot copies.
    pub copies: SlotCopies,
    /// Tried before a base backup.
    pub repository_clone: Option<RepositoryClone>,
    /// See [`pgha_core::decide::Local::may_clone_from_repository`].
    pub may_use_repository: bool,
    /// See [`pgha_core::decide::Local::reinits_in_place`].
    pub in_place: bool,
    /// See [`pgha_core::decide::Local::is_disposable`].
    pub replaces_unproven: bool,
    /// See [`pgha_core::decide::Local::keeps_config`].
    pub keeps_config: bool,
    /// Tried before cloning if the data only lacks WAL.
    pub catch_up: Option<CatchUp>,
    /// Reports a progress message.
    pub progress: Box<dyn Fn(String) + Send + Sync>,
    /// Cancels a clone or rewind. The task keeps running until its subprocess has exited.
    pub cancel: CancellationToken,
}

/// Runs a job.
pub async fn run_job(kind: JobKind, context: JobContext) -> anyhow::Result<JobDone> {
    let _directory = match kind.replaces_data() {
        true => {
            // These jobs log in with the password file.
            context.worker.wait_for_access_writes().await;
            Some(context.worker.directory().await?)
        }
        false => None,
    };
    if matches!(kind, JobKind::Clone { .. } | JobKind::Rewind { .. }) {
        let server = context.worker.server();
        let archive = server.archive_before_replacing(&context.state, &context.progress);
        context.cancel.run_until_cancelled(archive).await;
    }
    // A job cancelled before it acquired the directory leaves it untouched.
    anyhow::ensure!(!context.cancel.is_cancelled(), "the job was cancelled");
    match kind {
        JobKind::Initialize => initialize(&context).await,
        JobKind::DetachAndReadEnd => promotion::detach_and_read_end(&context).await,
        JobKind::CountCommits => Ok(JobDone::Counted(
            context.diverged.clone(),
            discard::count_commits(&context).await,
        )),
        JobKind::Promote { epoch } => promotion::promote(&context, epoch).await,
        JobKind::Clone { from, epoch } => {
            replace::keeping_config(&context, replace::clone(&context, &from, epoch)).await
        }
        JobKind::Rewind { from, epoch } => {
            replace::keeping_config(&context, replace::rewind(&context, &from, epoch)).await
        }
        JobKind::InstallRestore => blocking_io(|| replace::install_restore(&context)),
        JobKind::RevertRestore => blocking_io(|| replace::revert_restore(&context)),
        JobKind::Exchange => replace::swap_data_directories(&context).await,
        JobKind::Checkpoint { handover } => {
            match handover {
                Some(index) => prepare_handover(&context, index).await?,
                None => wait_for_opening(&context.holder.open_epoch).await,
            }
            context.worker.checkpoint().await?;
            Ok(JobDone::Checkpointed(handover))
        }
    }
}

async fn prepare_handover(context: &JobContext, index: u64) -> anyhow::Result<()> {
    let (worker, is_first) = (&context.worker, context.prepared != Some(index));
    if is_first && let Err(error) = worker.server().run_script(ScriptHook::BeforeStop).await {
        let error = format!("{error:#}");
        tracing::warn!(
            error,
            "the before_stop script failed: continuing with the switchover"
        );
    }
    let mut exclusive = worker.exclusive().await;
    let session = exclusive.session().await?;
    if is_first {
        worker.server().update_collation_record(session).await;
    }
    if context.free_space.is_enough() {
        session.leave_filled_segment(STATEMENT_TIMEOUT).await?;
    }
    Ok(())
}

async fn initialize(context: &JobContext) -> anyhow::Result<JobDone> {
    let server = context.worker.server();
    let config = &server.config;
    let options = InitdbOptions {
        superuser: config.postgres.superuser.clone(),
        password: server.initial_password(&context.state)?,
        locale: "C.UTF-8".to_owned(),
        epoch: context.state.epoch,
        args: config.postgres.initdb.args.clone(),
        post_init: initial_contents(context),
        stall_timeout: STALL_TIMEOUT,
        cancel: context.cancel.clone(),
    };
    if options.post_init.is_some() {
        (context.progress)("populating the new database".to_owned());
    }
    initdb(&server.installation(), &server.layout, &options).await?;
    blocking_io(|| server.mark_fresh())?;
    blocking_io(|| server.mark(&context.state));
    Ok(JobDone::Initialized)
}

fn initial_contents(context: &JobContext) -> Option<PostInit> {
    const DEFAULT_DATABASE: &str = "postgres";
    let server = context.worker.server();
    let InitdbConfig {
        database, scripts, ..
    } = &server.config.postgres.initdb;
    if database.is_none() && scripts.is_none() {
        return None;
    }
    let database = database.as_deref().unwrap_or(DEFAULT_DATABASE);
    let postgres = &server.config.postgres;
    Some(PostInit {
        host_auth: postgres.local_trust.then_some(postgres.client_auth),
        database: database.to_owned(),
        scripts: scripts.clone(),
        parameters: server.parameters(&context.state),
    })
}
