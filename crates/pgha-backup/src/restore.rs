//! `pgha restore`: creates the data directory of a new cluster from a backup (disaster recovery,
//! PITR) when no member is left.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use pgha_config::{Config, ConfigArgs, ProcessEnv, refuse_root};
use pgha_core::TimelineId;
use pgha_data::Installation;
use pgha_data::existing::detach_from_cluster;
use pgha_node::postgres::find_binaries;
use pgha_pgbackrest::{Backup, Pgbackrest, Target, find_binary};

use crate::history::{RestoreStart, last_before};
use crate::list::REPOSITORY_TIMEOUT;
use crate::recovery::{Purpose, Recovery};
use crate::{conf, run_main};

/// Arguments of `pgha restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// Recovery target: latest, a time, a WAL position (LSN), a backup label or a restore point
    /// name.
    #[arg(long, value_name = "TARGET", value_parser = str::parse::<Target>)]
    to: Target,
    /// Timeline to recover along, such as one abandoned by an earlier point-in-time recovery
    /// [default: the latest].
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
    /// Name of the cluster that was backed up, if the new cluster has a different name.
    #[arg(long, value_name = "CLUSTER")]
    of: Option<String>,
    /// Directory of WAL stored by `pgha receive`, which may be missing from the repository.
    #[arg(long, value_name = "DIR")]
    wal: Option<PathBuf>,
    #[command(flatten)]
    config: ConfigArgs,
}

pub fn main(args: &RestoreArgs) -> ExitCode {
    run_main(restore(args))
}

async fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    refuse_root(nix::unistd::geteuid())?;
    let config = Config::load(&args.config, &ProcessEnv::current()?)?;
    let own = config.backup.as_ref();
    let own = own.context(
        "no backup repository is configured: set backup.repository or pass --backup-repository",
    )?;
    ensure!(
        !config.witness,
        "a witness has no data: restore on another member"
    );
    let other = own.repository.member.as_ref();
    if let Some(member) = other.filter(|member| **member != config.name.as_str()) {
        bail!(
            "the repository is on {member}, which this host cannot reach without a running \
             cluster: run this command on {member}, or copy the directory here and specify it \
             with --backup-repository"
        );
    }
    for (directory, key) in [
        (&config.postgres.data_dir, "postgres.data_dir"),
        (&config.raft_dir(), "data_dir"),
    ] {
        ensure!(
            is_empty(directory)?,
            "{} is not empty, and a restore never overwrites data: move it aside or set a different {key}",
            directory.display()
        );
    }
    if let Some(directory) = &args.wal {
        check_readable(directory)?;
    }
    let mut conf = conf(&config, own);
    if let Some(cluster) = &args.of {
        conf.stanza.clone_from(cluster);
    }
    let written = conf.write();
    written.with_context(|| {
        format!(
            "could not write the pgBackRest configuration in {}",
            own.directory.display()
        )
    })?;
    let program = find_binary();
    let mut tool = Pgbackrest {
        former: None,
        binary: program.context("pgBackRest is not installed: install the pgbackrest package")?,
        directory: own.directory.clone(),
        stanza: conf.stanza,
    };
    let installation =
        choose_version(&mut tool, &args.to, find_binaries(&config.postgres)?).await?;
    let timeline = args.timeline.map(TimelineId);
    let start = RestoreStart::find(&tool, &args.to, timeline, args.wal.as_deref()).await;
    let start = start.map_err(anyhow::Error::msg)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(config.run_dir())?;
    let recovery = Recovery {
        tool: tool.clone(),
        installation,
        data_dir: config.postgres.data_dir.clone(),
        socket_dir: config.run_dir(),
        superuser: config.postgres.superuser.clone(),
        purpose: Purpose::NewCluster,
        beside: None,
        more_wal: args.wal.as_deref().map(std::path::absolute).transpose()?,
    };
    eprintln!(
        "pgha: restoring {} MiB from backup {} to {}",
        start.backup.bytes >> 20,
        start.backup.label,
        recovery.data_dir.display()
    );
    let on_progress = |text: String| eprintln!("pgha: {text}");
    let running = async {
        let (start, point) = recovery.fetch(&args.to, start, &on_progress).await?;
        eprintln!("pgha: replaying WAL");
        let running = recovery
            .recover(&start.history, &point.stop, &on_progress)
            .await?;
        running.stop().await?;
        recovery.correct_history()?;
        let reaches = point.must_reach;
        reaches.map_or(Ok(()), |lsn| recovery.ensure_reached(lsn))
    };
    running.await.map_err(anyhow::Error::msg)?;
    detach_from_cluster(&recovery.data_dir)?;
    println!(
        "Restored the data to {}. Start the sidecar on this host first. Then start the other \
         members with empty data directories; they will clone this one.",
        recovery.data_dir.display()
    );
    Ok(())
}

/// Selects the backups of an earlier major version if only they reach the target. Returns the
/// binaries that match the backups.
async fn choose_version(
    tool: &mut Pgbackrest,
    target: &Target,
    found: Installation,
) -> anyhow::Result<Installation> {
    let query = async |tool: &Pgbackrest| {
        tool.info(REPOSITORY_TIMEOUT)
            .await
            .map_err(|failure| anyhow::anyhow!(failure.text))
    };
    let mut stanza = query(tool).await?;
    let reaches_target = |backup: &Backup| last_before(std::iter::once(backup), target).is_some();
    let is_dated = matches!(target, Target::Backup(_) | Target::Time(_));
    if is_dated && !stanza.backups.iter().any(reaches_target) {
        tool.former = stanza
            .former
            .iter()
            .rfind(|(_, backup)| reaches_target(backup))
            .map(|(id, _)| *id);
        stanza = query(tool).await?;
    }
    match stanza.major.filter(|major| *major != found.version.major) {
        Some(major) => found.find_major(major).with_context(|| {
            format!("the backup requires PostgreSQL {major}: install that version")
        }),
        None => Ok(found),
    }
}

/// Recovery takes a WAL file that it cannot read for the end of the WAL, and would report success
/// without the commits in it.
fn check_readable(directory: &Path) -> anyhow::Result<()> {
    let hint = |path: &Path| {
        format!(
            "could not read {} (--wal must be a directory whose files this user can read)",
            path.display()
        )
    };
    for entry in fs::read_dir(directory).with_context(|| hint(directory))? {
        let path = entry?.path();
        // A mount point has `lost+found`, which belongs to root.
        if !path.is_dir() {
            fs::File::open(&path).with_context(|| hint(&path))?;
        }
    }
    Ok(())
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory) {
        Ok(mut files) => Ok(files.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}
