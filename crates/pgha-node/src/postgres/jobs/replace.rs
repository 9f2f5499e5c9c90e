//! Replaces this member's data: by `pg_rewind`, by a base backup of another member, with restored
//! data, or with its shadow instance at cutover.

use anyhow::bail;
use pgha_core::backlog::Backlog;
use pgha_core::decide::{JobDone, may_rewind_unsaved};
use pgha_core::journal::LostRange;
use pgha_core::lineage::Verdict;
use pgha_core::{Epoch, Lsn, MemberName};
use pgha_data::config::setting_in_files;
use pgha_data::existing::keep_rules_of_plain_source;
use pgha_data::files::{blocking_io, remove_durably};
use pgha_data::swap::COPIED_FILE;
use pgha_data::{ControlData, own_config, own_logs, restored, shadow_directory};
use pgha_guard::clock;
use pgha_postgres::Job;
use pgha_postgres::job::{self, CloneOptions, JobOutcome, RewindOptions};
use pgha_postgres::private_processes::kill_processes;
use tokio::time::timeout;

use super::source::{QUERY_TIMEOUT, options, password, usable_source};
use super::space::check_clone_space;
use super::{JobContext, discard};

/// Runs a job that would replace the member's configuration files and logs with those of its source.
pub(super) async fn keeping_config(
    context: &JobContext,
    job: impl Future<Output = anyhow::Result<JobDone>>,
) -> anyhow::Result<JobDone> {
    let server = context.worker.server();
    let data = context.state.system_identifier.unwrap_or_default();
    // A corrupt file must not prevent the repair.
    if context.keeps_config
        && let Err(error) = blocking_io(|| own_config::save(&server.layout, data))
    {
        tracing::warn!(%error, "could not save this member's configuration files: it gets those of its source");
    }
    blocking_io(|| server.stop_foreign_server())?;
    let (installation, data_dir) = (server.installation(), &server.layout.data_dir);
    if let Some(logs) =
        setting_in_files(&installation, data_dir, "log_directory", QUERY_TIMEOUT).await
        && let Err(error) = blocking_io(|| own_logs::save(&server.layout, logs.as_ref()))
    {
        tracing::warn!(%error, "could not save the logs in the data directory");
    }
    let done = Box::pin(job).await;
    blocking_io(|| server.restore_logs());
    if let Err(error) = blocking_io(|| own_config::restore(&server.layout, data)) {
        tracing::warn!(%error, "could not restore this member's configuration files yet");
    }
    done
}

pub(super) async fn clone(
    context: &JobContext,
    from: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<JobDone> {
    if let Some(catch_up) = &context.catch_up {
        match catch_up(context).await {
            Ok(false) => {}
            Ok(true) => {
                return Ok(JobDone::Replaced {
                    lost: None,
                    commits: None,
                    rewound: None,
                });
            }
            Err(why) if context.cancel.is_cancelled() => return Err(why),
            Err(why) => tracing::warn!(
                why = format!("{why:#}"),
                "could not fetch the missing WAL from the archive: re-cloning instead"
            ),
        }
    }
    let server = context.worker.server();
    let from = usable_source(server, &context.state, from).await;
    let options = CloneOptions {
        job: options(server, &context.state, from, epoch)?,
        password: password(&context.state),
        max_rate: Some(context.state.settings.clone_max_rate).filter(|rate| *rate > 0),
        replaces_unproven: context.replaces_unproven,
        wal_location_of: None,
        wal_dir: server.config.postgres.initdb.wal_dir(),
    };
    let lost = lost_range(context, None);
    let commits = discard::save(context).await.and_then(|saved| saved.commits);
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
        check_clone_space(server, &context.state).await?;
        let running = job::clone(server.installation(), server.layout.clone(), options);
        wait_with_progress(running, from, "copied", context).await?;
    }
    remove_durably(&server.layout.data_dir.join(COPIED_FILE))?;
    if context.state.source.is_some() {
        blocking_io(|| keep_rules_of_plain_source(&server.layout.data_dir))?;
    }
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
    let saved = discard::save(context).await;
    let commits = saved.as_ref().and_then(|saved| saved.commits);
    if let Some(problem) = saved.and_then(|saved| saved.problem)
        && !may_rewind_unsaved(&context.state, commits)
    {
        bail!(
            "the WAL that only this member has was not saved completely ({problem}): re-cloning \
             instead, which keeps the old data; set on_divergence=rewind to discard it"
        );
    }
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
