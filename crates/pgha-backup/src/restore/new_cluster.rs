//! `pgha restore`: creates the data directory of a new cluster from a backup (disaster recovery,
//! PITR) when no member is left.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use pgha_config::{Config, ConfigArgs, ProcessEnv, refuse_root};
use pgha_core::TimelineId;
use pgha_core::text::single_line;
use pgha_data::Installation;
use pgha_data::existing::{UNFINISHED_RESTORE, detach_from_cluster};
use pgha_data::files::{remove_durably, write_atomically};
use pgha_data::timeline::block_timelines;
use pgha_node::postgres::find_binaries;
use pgha_pgbackrest::{Backup, Pgbackrest, Target, find_binary};

use crate::conf::conf;
use crate::recovery::start::{RestoreStart, last_before};
use crate::recovery::{Purpose, Recovery};
use crate::repository::archive::Archive;
use crate::repository::cluster_file::{self, ClusterFile, LIBRARIES};
use crate::repository::stored_settings::StoredSettings;
use crate::{REPOSITORY_TIMEOUT, run_main, sql};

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

async fn restore(args: &RestoreArgs) -> Result<()> {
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
    // A sidecar refuses to adopt the data while this file exists.
    let unfinished = config.run_dir().join(UNFINISHED_RESTORE);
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
    let mut start = RestoreStart::find(&tool, &args.to, timeline, args.wal.as_deref()).await?;
    let is_copy = tool.stanza != config.cluster;
    if is_copy {
        let highest = highest_timeline(&tool, &config.cluster).await?;
        start.highest = start.highest.max(highest);
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(config.run_dir())?;
    let (stored, warning): (ClusterFile, _) =
        start.archive.load_or_default(cluster_file::FILE).await?;
    if let Some(warning) = warning {
        eprintln!("pgha: warning: {}", single_line(&warning));
    }
    let own_parameters = config.postgres.parameters.get();
    let own_libraries = own_parameters.get(LIBRARIES);
    let recovery = Recovery {
        libraries: own_libraries
            .map(str::to_owned)
            .or_else(|| stored.libraries.clone()),
        process_max: None,
        copied: Arc::default(),
        tool: tool.clone(),
        installation,
        data_dir: config.postgres.real_data_dir(),
        socket_dir: config.run_dir(),
        superuser: config.postgres.superuser.clone(),
        purpose: Purpose::NewCluster,
        beside: None,
        more_wal: args.wal.as_deref().map(std::path::absolute).transpose()?,
    };
    write_atomically(&unfinished, b"")?;
    if let Err(why) = recover(&recovery, &args.to, start, is_copy).await {
        if is_empty(&recovery.data_dir)? {
            remove_durably(&unfinished)?;
        }
        return Err(why);
    }
    let mut overrides = Vec::from_iter(recovery.libraries.as_deref().map(|list| (LIBRARIES, list)));
    if is_copy
        && recovery
            .libraries
            .as_ref()
            .is_none_or(|list| list.contains("pg_cron"))
    {
        overrides.push(("cron.launch_active_jobs", "off"));
    }
    let mut settings = stored.settings_for(&recovery.data_dir, is_copy);
    detach_from_cluster(&recovery.data_dir, &overrides)?;
    if let Some(settings) = &mut settings {
        if own_libraries.is_some() {
            settings.override_parameter(LIBRARIES);
        }
        settings.store(&recovery.data_dir)?;
    }
    remove_durably(&unfinished)?;
    print!("{}", describe(&stored, settings.as_ref()));
    println!(
        "Restored the data to {}. Start the sidecar on this host first. Then start the other \
         members with empty data directories; they will clone this one.",
        recovery.data_dir.display()
    );
    Ok(())
}

/// The highest timeline that an earlier copy with this name has archived.
async fn highest_timeline(tool: &Pgbackrest, cluster: &str) -> Result<TimelineId> {
    let tool = Pgbackrest {
        stanza: cluster.to_owned(),
        former: None,
        ..tool.clone()
    };
    let Ok(archive) = Archive::new(&tool, &tool.info(REPOSITORY_TIMEOUT).await?) else {
        return Ok(TimelineId::default());
    };
    Ok(archive
        .list()
        .await?
        .timelines()
        .pop_last()
        .unwrap_or_default())
}

async fn recover(
    recovery: &Recovery,
    target: &Target,
    start: RestoreStart,
    is_copy: bool,
) -> Result<()> {
    let on_progress = |text: String| eprintln!("pgha: {}", single_line(&text));
    let resolved = recovery.resolve(target, start, &on_progress).await?;
    let (start, point) = recovery
        .restore_intact(target, resolved, &on_progress)
        .await?;
    // PostgreSQL would pick the next timeline without a history file, which files in the repository
    // may already use.
    block_timelines(
        &recovery.data_dir,
        start.history.timeline,
        start.highest.next(),
    )?;
    on_progress("replaying WAL".to_owned());
    let running = recovery.recover(&start, &point, &on_progress).await?;
    if is_copy {
        let detached = sql::detach_subscriptions(&running.connect().await?).await;
        for name in detached.context("could not disable a subscription")? {
            on_progress(format!(
                "disabled subscription {name}, because this is a separate copy"
            ));
        }
    }
    running.stop().await?;
    recovery.correct_history()?;
    match point.must_reach {
        Some(lsn) => recovery.ensure_reached(&start, lsn).await,
        None => Ok(()),
    }
}

/// Lists what the new cluster inherits, and what is left to the operator.
pub(super) fn describe(stored: &ClusterFile, settings: Option<&StoredSettings>) -> String {
    let Some(settings) = settings else {
        return "No cluster settings were found: apply yours, including the authentication rules, \
                before clients connect.\n"
            .to_owned();
    };
    let values = settings
        .values
        .iter()
        .map(|(key, value)| format!("{key} = {value}"));
    let notes = settings
        .notes
        .iter()
        .map(|(key, note)| format!("{key}: {note}"));
    let quote = |text: &str| shlex::try_quote(text).unwrap_or_default().into_owned();
    let tags = stored.tags.iter().map(|(name, tags)| {
        let tags: Vec<_> = tags
            .iter()
            .map(|(key, value)| format!("{}={}", quote(key), quote(value)))
            .collect();
        format!("pgha-ctl member set {} {}", quote(name), tags.join(" "))
    });
    let sections: [(&str, Vec<String>); 3] = [
        (
            "The new cluster starts with these settings:\n",
            values.collect(),
        ),
        (
            "These settings differ from the original's:\n",
            notes.collect(),
        ),
        (
            "The members had these tags. Set them if they fit the new hosts:\n",
            tags.collect(),
        ),
    ];
    let mut text = String::new();
    for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        text.push_str(title);
        text.extend(
            lines
                .iter()
                .map(|line| format!("  {}\n", single_line(line))),
        );
    }
    text
}

/// Selects the backups of an earlier major version if only they reach the target. Returns the
/// binaries that match the backups.
async fn choose_version(
    tool: &mut Pgbackrest,
    target: &Target,
    found: Installation,
) -> Result<Installation> {
    let mut stanza = tool.info(REPOSITORY_TIMEOUT).await?;
    let reaches_target = |backup: &Backup| last_before(std::iter::once(backup), target).is_some();
    let is_dated = matches!(target, Target::Backup(_) | Target::Time(_));
    if is_dated && !stanza.backups.iter().any(reaches_target) {
        tool.former = stanza
            .former
            .iter()
            .rfind(|(_, backup)| reaches_target(backup))
            .map(|(id, _)| *id);
        stanza = tool.info(REPOSITORY_TIMEOUT).await?;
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
fn check_readable(directory: &Path) -> Result<()> {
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
