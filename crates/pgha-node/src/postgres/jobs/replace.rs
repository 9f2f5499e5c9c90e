//! Replaces this member's data: by `pg_rewind`, by a base backup of another member, with restored
//! data, or with its shadow instance at cutover.

use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_core::backlog::Backlog;
use pgha_core::decide::JobDone;
use pgha_core::journal::LostRange;
use pgha_core::lineage::Verdict;
use pgha_core::{ClusterState, Epoch, Lsn, MemberName, Secret};
use pgha_data::files::{blocking_io, remove_durably};
use pgha_data::swap::COPIED_FILE;
use pgha_data::{ControlData, restored, shadow_directory};
use pgha_guard::clock;
use pgha_postgres::Job;
use pgha_postgres::job::{self, CloneOptions, JobOptions, JobOutcome, RewindOptions};
use pgha_postgres::private_processes::kill_processes;
use tokio::time::timeout;

use super::{JobContext, STALL_TIMEOUT, discard};
use crate::postgres::{LocalPostgres, host_and_port};

/// A login with TLS and a query take about ten round trips.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn clone(
    context: &JobContext,
    from: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<JobDone> {
    if let Some(catch_up) = &context.catch_up {
        match catch_up(context).await {
            Ok(()) => {
                return Ok(JobDone::Replaced {
                    lost: None,
                    commits: None,
                    rewound: None,
                });
            }
            Err(why) if context.cancel.is_cancelled() => bail!("{why}"),
            Err(why) => tracing::warn!(
                why,
                "could not fetch the missing WAL from the backup repository: re-cloning instead"
            ),
        }
    }
    let server = context.worker.server();
    let options = CloneOptions {
        job: options(server, &context.state, from, epoch)?,
        password: password(&context.state),
        max_rate: Some(context.state.settings.clone_max_rate).filter(|rate| *rate > 0),

        wal_location_of: None,
    };
    let lost = lost_range(context, None);
    let commits = discard::save(context).await;
    if let Some(major) = context.state.major {
        server.use_major(major)?;
    } else if shadow_directory::major_version(&server.layout.data_dir).is_none() {
        // Otherwise a member without data would pick the newer binaries installed for a major
        // upgrade.
        let asked = timeout(
            QUERY_TIMEOUT,
            job::query_major_version(&options.job, &options.password),
        )
        .await;
        if let Ok(Ok(major)) = asked {
            server.use_major(major)?;
        }
    }
    let mut is_done = job::finish_interrupted_clone(&server.layout).await?;
    if !is_done && let Some(restore) = &context.repository_clone {
        is_done = restore(context).await?;
    }
    if !is_done {
        super::check_clone_space(server, &context.state).await?;
        let running = job::clone(server.installation(), server.layout.clone(), options);
        wait_with_progress(running, from, "copied", context).await?;
    }
    remove_durably(&server.layout.data_dir.join(COPIED_FILE))?;
    blocking_io(|| server.mark(&context.state));
    // The clone includes the access rules preserved from before adoption.
    let applied = context.applied.borrow().clone();
    blocking_io(|| server.write_access(&applied.state))?;
    Ok(JobDone::Replaced {
        lost,
        commits,
        rewound: None,
    })
}

pub(super) async fn rewind(
    context: &JobContext,
    from: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<JobDone> {
    let server = context.worker.server();
    let options = RewindOptions {
        job: options(server, &context.state, from, epoch)?,
        unassigned: context
            .settled
            .as_ref()
            .map(|position| position.timeline)
            .filter(|timeline| context.state.lineage.path_to(*timeline).is_none()),
    };
    let commits = discard::save(context).await;
    let running = job::rewind(server.installation(), server.layout.clone(), options);
    match wait_with_progress(running, from, "rewound", context).await? {
        JobOutcome::RewindNotNeeded => {
            bail!(
                "pg_rewind found nothing to do, although the data has diverged from the cluster's timeline history"
            )
        }
        JobOutcome::Rewound { diverged } => Ok(JobDone::Replaced {
            lost: lost_range(context, diverged.map(|(lsn, _)| lsn)),
            commits,
            rewound: Some(epoch),
        }),
        JobOutcome::Cloned { .. } => {
            bail!("internal error: a rewind returned the result of a clone")
        }
    }
}

/// Swaps the data directory with the shadow instance's, if that now holds the cluster's data.
pub(super) async fn swap_data_directories(context: &JobContext) -> anyhow::Result<JobDone> {
    let server = context.worker.server();
    let (data_dir, wanted) = (&server.layout.data_dir, context.state.system_identifier);
    let _shadow = server.shadow_lock.lock().await;
    // An earlier sidecar may have left the shadow instance running.
    kill_processes(data_dir).await?;
    let directory = shadow_directory::directory(data_dir);
    let binaries = shadow_directory::major_version(&directory).map(|major| server.binaries(major));
    let control = binaries
        .transpose()?
        .map(|binaries| ControlData::read(&binaries, &directory));
    let found = control
        .and_then(Result::ok)
        .map(|control| control.system_identifier);
    if found == wanted {
        blocking_io(|| shadow_directory::exchange(data_dir))?;
    }
    Ok(JobDone::Exchanged(wanted))
}

pub(super) fn install_restore(context: &JobContext) -> anyhow::Result<JobDone> {
    let server = context.worker.server();
    let former = restored::install(&server.layout.data_dir)?;
    tracing::warn!(path = %former.display(), "moved the previous data directory aside");
    Ok(JobDone::Exchanged(None))
}

pub(super) fn revert_restore(context: &JobContext) -> anyhow::Result<JobDone> {
    restored::revert(&context.worker.server().layout.data_dir)?;
    Ok(JobDone::Exchanged(None))
}

/// Options for cloning this member's own PostgreSQL.
pub fn local_clone_options(
    server: &LocalPostgres,
    state: &ClusterState,
) -> anyhow::Result<CloneOptions> {
    Ok(CloneOptions {
        job: options(server, state, &server.config.name, state.epoch)?,
        password: password(state),
        max_rate: Some(state.settings.clone_max_rate).filter(|rate| *rate > 0),

        wal_location_of: None,
    })
}

/// Checks that this member could clone the member `from`.
pub async fn check_clone_source(
    server: &LocalPostgres,
    state: &ClusterState,
    from: &MemberName,
) -> Result<(), String> {
    let source = options(server, state, from, state.epoch).map_err(|error| format!("{error:#}"))?;
    let password = password(state);
    match timeout(QUERY_TIMEOUT, job::check_clone_source(&source, &password)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "PostgreSQL at {}:{} is not responding",
            source.host, source.port
        )),
    }
}

/// Runs a query on the primary as the replication role, and returns its first column.
pub async fn query_primary(
    server: &LocalPostgres,
    state: &ClusterState,
    sql: &str,
) -> anyhow::Result<Vec<String>> {
    let primary = &state.primary().context("there is no primary")?.node;
    let (source, password) = (
        options(server, state, primary, state.epoch)?,
        password(state),
    );
    let rows = timeout(QUERY_TIMEOUT, job::query_source(&source, &password, sql)).await;
    Ok(rows.with_context(|| format!("PostgreSQL on {primary} is not responding"))??)
}

fn password(state: &ClusterState) -> Secret {
    match &state.source {
        Some(source) => source.password.clone(),
        None => state.replication_secret.clone(),
    }
}

fn options(
    server: &LocalPostgres,
    state: &ClusterState,
    from: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<JobOptions> {
    let (host, port) = postgres_address(state, from)?;
    let own = JobOptions {
        host,
        port,
        user: server.config.postgres.replication_user.clone(),
        passfile: server.layout.passfile(),
        member: server.config.name.0.clone(),
        epoch,
        require_tls: server.requires_tls(state),
        stall_timeout: STALL_TIMEOUT,
    };
    // The data of a standby cluster has the roles of its source.
    Ok(match &state.source {
        Some(source) => JobOptions {
            user: source.user.clone(),
            passfile: server.layout.source_passfile(),
            require_tls: match state.members.contains_key(from) {
                true => own.require_tls,
                false => source.require_tls,
            },
            ..own
        },
        None => own,
    })
}

/// This member's WAL beyond the point where it diverged from the cluster's timeline history. It is
/// being discarded, so the range is final.
fn lost_range(context: &JobContext, diverged: Option<Lsn>) -> Option<(Epoch, LostRange)> {
    let position = context.settled.as_ref()?;
    let lineage = &context.state.lineage;
    let from = match lineage.check(position, lineage.head) {
        Verdict::Diverged { at } if at > Lsn::ZERO => at,
        Verdict::Diverged { .. } | Verdict::OnHistory | Verdict::Impostor { .. } => diverged?,
    };
    let (_, fork) = lineage
        .forks
        .iter()
        .find(|(_, fork)| fork.parent == position.timeline && fork.fork_lsn == from)?;
    Some((
        fork.epoch,
        LostRange {
            from,
            to: position.end,
            is_final: true,
        },
    ))
}

async fn wait_with_progress(
    mut running: Job,
    from: &MemberName,
    verb: &str,
    context: &JobContext,
) -> anyhow::Result<JobOutcome> {
    let (mut progress, mut backlog) = (running.progress(), Backlog::default());
    loop {
        tokio::select! {
            outcome = running.wait() => return Ok(outcome?),
            () = context.cancel.cancelled() => {
                running.cancel();
                return Ok(running.wait().await?);
            }
            Ok(()) = progress.changed() => {
                let at = *progress.borrow_and_update();
                if at.total_bytes > 0 {
                    backlog.record(clock::now(), at.total_bytes.saturating_sub(at.done_bytes));
                }
                (context.progress)(describe(from, verb, at, &backlog));
            }
        }
    }
}

fn describe(
    from: &MemberName,
    verb: &str,
    at: pgha_postgres::Progress,
    backlog: &Backlog,
) -> String {
    const MIB: u64 = 1 << 20;
    let done = at.done_bytes / MIB;
    match at.total_bytes / MIB {
        0 => format!("{done} MiB {verb} from {from}"),
        total => format!("{done} of {total} MiB {verb} from {from}; {backlog}"),
    }
}

fn postgres_address(state: &ClusterState, name: &MemberName) -> anyhow::Result<(String, u16)> {
    let member = state.members.get(name);
    let source = state.source.as_ref();
    let source = source.and_then(|source| source.addresses.iter().find(|at| **at == name.0));
    let address = member.map(|member| &member.addresses.postgres).or(source);
    let address = address.with_context(|| format!("unknown member {name}"))?;
    host_and_port(address)
}
