//! Rewinds a diverged data directory onto another member's timeline history (manual, "pg_rewind").

use pgha_core::TimelineId;

use super::base_backup::kill_leftover_process;
use super::output::parse_divergence;
use super::process::{Invocation, run};
use super::{Job, JobError, JobOptions, JobOutcome};
use crate::session::DEFAULT_DATABASES;
use pgha_data::config::NO_LIBRARIES;
use pgha_data::files::{remove_durably, sync_file_systems};
use pgha_data::marker::{JobKind, Marker};
use pgha_data::{Installation, Layout, mark_rewound, prepare_standby, stale_postmaster_pid, swap};

/// What to rewind to, and how.
#[derive(Clone, Debug)]
pub struct RewindOptions {
    /// The source, and the other options shared with a clone. The source must be a primary that has
    /// checkpointed on its timeline: until then its control file shows the old timeline, and
    /// `pg_rewind` would do nothing. The replication role may execute the four functions that
    /// `pg_rewind` needs.
    pub job: JobOptions,
    /// The timeline of the data, if the cluster never assigned it. The source may have a different
    /// timeline with the same number, and the two history files may be the same, byte for byte.
    pub unassigned: Option<TimelineId>,
}

/// Starts a rewind. PostgreSQL must be stopped. After a crash, `pg_rewind` runs crash recovery
/// automatically (version 13 and later).
pub fn rewind(installation: Installation, layout: Layout, options: RewindOptions) -> Job {
    Job::spawn(JobKind::Rewind, move |control| async move {
        kill_leftover_process(&layout).await?;
        refuse_unfinished(&layout)?;
        let mut marker = Marker::begin(&layout.run_dir, JobKind::Rewind, options.job.epoch)?;
        let [first, second] = DEFAULT_DATABASES;
        let mut output = RewindOutput::default();
        let mut attempt = async |database, output: &mut RewindOutput| {
            // Crash recovery in single-user mode refuses to run as a standby.
            remove_durably(&layout.data_dir.join("standby.signal"))?;
            let args = vec![
                format!("--target-pgdata={}", layout.data_dir.display()),
                format!("--source-server={}", conninfo(&options, database)?),
                "--progress".to_owned(),
            ];
            let limit = options.job.stall_timeout;
            let step = Invocation {
                ignored_pid: stale_postmaster_pid(&layout.data_dir, None),
                ..Invocation::new(&installation, "pg_rewind", args, limit, &control)
            };
            run(step, &mut marker, |line| output.parse_line(line)).await
        };
        let done = match attempt(first, &mut output).await {
            Err(error) if mentions_database(&error, first) => attempt(second, &mut output).await,
            done => done,
        };
        let done = done.and_then(|()| output.reject_forked_timeline(options.unassigned));
        if done.is_ok() || !output.touched {
            let is_flushed = !output.recovered || (done.is_ok() && !output.not_needed);
            if !is_flushed {
                // The crash recovery that `pg_rewind` runs does not flush: `pg_rewind` flushes
                // once, at its end.
                sync_file_systems(&layout.data_dir)?;
            }
            prepare_standby(&layout.data_dir)?;
            if done.is_ok() && !output.not_needed {
                mark_rewound(&layout.run_dir, options.job.epoch)?;
            }
            marker.finish()?;
        }
        done.map_err(|error| refine_error(error, &output))?;
        Ok(match output.not_needed {
            true => JobOutcome::RewindNotNeeded,
            false => JobOutcome::Rewound {
                diverged: output.diverged,
            },
        })
    })
}

/// What the output of `pg_rewind` has shown so far.
#[derive(Default)]
struct RewindOutput {
    diverged: Option<(pgha_core::Lsn, TimelineId)>,
    not_needed: bool,
    /// `pg_rewind` has run crash recovery in the directory.
    recovered: bool,
    /// From here on the directory holds a mixture of old and new data.
    touched: bool,
}

impl RewindOutput {
    fn parse_line(&mut self, line: &str) {
        self.diverged = self.diverged.or_else(|| parse_divergence(line));
        self.not_needed |= line.contains("no rewind required");
        self.recovered |= line.contains("to complete crash recovery");
        self.touched |= line.contains("need to copy");
    }

    /// Refuses a rewind along a timeline that the cluster never assigned. `pg_rewind` compares only
    /// the numbers of timelines, so this happens if the source moved on between the decision and
    /// the connection.
    fn reject_forked_timeline(&mut self, unassigned: Option<TimelineId>) -> Result<(), JobError> {
        match self.diverged {
            Some((lsn, timeline)) if unassigned == Some(timeline) => {
                self.touched = true;
                Err(JobError::NotRewindable {
                    reason: format!(
                        "the data was rewound to {lsn} on timeline {timeline}, which was created \
                         locally; the source has a different timeline with the same number"
                    ),
                })
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Refuses a directory with a `backup_label`: crash recovery would remove the label, and without it
/// the data does not become consistent. Refuses a directory whose rewind was interrupted as well.
fn refuse_unfinished(layout: &Layout) -> Result<(), JobError> {
    let refuse = |reason: &str| {
        Err(JobError::NotRewindable {
            reason: reason.to_owned(),
        })
    };
    if layout.data_dir.join("backup_label").exists() {
        return refuse(
            "the data directory contains a backup_label: recovery never reached a consistent state",
        );
    }
    if let Some(kept) = swap::mount_point::nonempty_swap_dir(&layout.data_dir) {
        // `pg_rewind` removes files that the source does not have.
        return refuse(&format!(
            "pg_rewind would delete the old data in {}, which is kept until you delete it",
            kept.display()
        ));
    }
    match Marker::read(&layout.run_dir) {
        Ok(Some(marker)) if marker.directory_broken || marker.kind == JobKind::Rewind => {
            refuse("an earlier rewind was interrupted")
        }
        Ok(_) => Ok(()),
        Err(error) => refuse(&error.to_string()),
    }
}

/// Whether the source lacks this database or rejects connections to it. The message may be in any
/// language, but it names the database.
fn mentions_database(error: &JobError, database: &str) -> bool {
    let (JobError::Source { tail, .. } | JobError::Failed { tail, .. }) = error else {
        return false;
    };
    tail.contains(&format!("\"{database}\""))
}

/// Messages after which a later attempt would fail as well.
const PERMANENT_ERRORS: [&str; 5] = [
    "could not find common ancestor",
    "could not find previous WAL record",
    "could not open file",
    "source and target clusters are from different systems",
    "could not restore file",
];

fn refine_error(error: JobError, output: &RewindOutput) -> JobError {
    match error {
        JobError::Failed { tail, .. }
            if PERMANENT_ERRORS
                .iter()
                .any(|message| tail.contains(message)) =>
        {
            JobError::NotRewindable { reason: tail }
        }
        other if output.touched => JobError::NotRewindable {
            reason: format!("pg_rewind was interrupted partway: {other}"),
        },
        other => other,
    }
}

fn conninfo(options: &RewindOptions, database: &str) -> Result<String, JobError> {
    let conninfo = options.job.conninfo(JobKind::Rewind)?;
    let conninfo = conninfo
        .with("dbname", database)?
        // Between the decision and this connection the source may have become the standby of
        // another server, on a different timeline with the same number as ours. If a primary
        // becomes a standby later, it ends the connection.
        .with("target_session_attrs", "read-write")?
        .with(
            "options",
            &format!("-c default_transaction_read_only=off {NO_LIBRARIES}"),
        )?;
    Ok(conninfo.to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::time::{Duration, Instant};

    use pgha_core::Epoch;
    use pgha_data::Version;

    use super::*;

    /// Installs a shell script as `pg_rewind`.
    fn fake_pg_rewind(bin_dir: &Path, script: &str) -> Installation {
        let binary = bin_dir.join("pg_rewind");
        // Another test's child may inherit a file that this process has open for writing, and Linux
        // refuses to execute such a file.
        let draft = bin_dir.join("draft");
        fs::write(&draft, format!("#!/bin/sh\n{script}")).unwrap();
        let mut install = std::process::Command::new("install");
        assert!(install.arg(draft).arg(binary).status().unwrap().success());
        Installation {
            bin_dir: bin_dir.to_owned(),
            version: Version {
                major: 15,
                minor: 0,
            },
        }
    }

    fn layout(dir: &Path) -> Layout {
        let layout = Layout {
            data_dir: dir.join("data"),
            run_dir: dir.join("run"),
            conf_dir: dir.join("conf"),
            socket_dir: dir.join("run"),
        };
        fs::create_dir(&layout.data_dir).unwrap();
        layout
    }

    fn options(dir: &Path) -> RewindOptions {
        RewindOptions {
            job: JobOptions {
                host: "127.0.0.1".to_owned(),
                port: 1,
                user: "replicator".to_owned(),
                passfile: dir.join("passfile"),
                member: "n1".to_owned(),
                epoch: Epoch(1),
                require_tls: false,
                stall_timeout: Duration::from_secs(60),
            },
            unassigned: None,
        }
    }

    /// Single-threaded, so output printed before the cancellation is still unread at that point.
    #[tokio::test]
    async fn cancelled_rewind_parses_its_final_output() {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(dir.path());
        // Once released, the script prints that it starts copying, creates a flag file, and sleeps
        // until killed.
        let copies = "cd \"${0%/*}\"\n: >begun\nuntil [ -e go ]; do sleep 0.01; done\n\
                      echo 'pg_rewind: need to copy 1 MB' >&2\n: >copying\nexec sleep 60\n";
        let installation = fake_pg_rewind(dir.path(), copies);
        let mut job = rewind(installation, layout.clone(), options(dir.path()));
        let until = Instant::now() + Duration::from_secs(20);
        let left = |name: &str| {
            assert!(Instant::now() < until, "no {name}");
            dir.path().join(name).exists()
        };
        while !left("begun") {
            tokio::task::yield_now().await;
        }
        fs::write(dir.path().join("go"), "").unwrap();
        while !left("copying") {
            std::thread::yield_now();
        }
        job.cancel();
        let outcome = job.wait().await;
        assert!(
            matches!(outcome, Err(JobError::NotRewindable { .. })),
            "{outcome:?}"
        );
        assert!(Marker::exists(&layout.run_dir).unwrap(), "half rewound");
    }

    /// With two timelines of the same number, data rewound along the wrong one is never started.
    #[tokio::test]
    async fn data_rewound_along_forked_timeline_is_not_used() {
        let script =
            "echo 'pg_rewind: servers diverged at WAL location 0/3000060 on timeline 3' >&2\n";
        for (unassigned, is_used) in [(None, true), (Some(2), true), (Some(3), false)] {
            let dir = tempfile::tempdir().unwrap();
            let layout = layout(dir.path());
            let options = RewindOptions {
                unassigned: unassigned.map(TimelineId),
                ..options(dir.path())
            };
            let mut job = rewind(fake_pg_rewind(dir.path(), script), layout.clone(), options);
            let outcome = job.wait().await;
            let broken = matches!(outcome, Err(JobError::NotRewindable { .. }));
            assert_eq!(broken, !is_used, "{unassigned:?}: {outcome:?}");
            assert_eq!(Marker::exists(&layout.run_dir).unwrap(), !is_used);
        }
    }
}
