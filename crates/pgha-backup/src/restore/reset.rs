//! `pgha reset`: turns a member's data back into that of a plain server, from which a new cluster
//! forms. It recovers a cluster whose data is intact, but whose Raft stores are lost or reject it.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use pgha_config::{Config, ConfigArgs, ProcessEnv, refuse_root};
use pgha_core::text::single_line;
use pgha_data::existing::{detach_from_cluster, read_conf};
use pgha_data::files::{names_in, remove_durably, sync_directory};
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::shadow_directory::major_version;
use pgha_data::{Marker, clear_rewound, write_atomically};
use pgha_guard::tree::{self, Scope};
use pgha_node::postgres::find_binaries;
use pgha_node::rundir;

use crate::conf::conf;
use crate::repository::archive::Archive;
use crate::repository::cluster_file::{self, ClusterFile};
use crate::restore::new_cluster::describe;
use crate::{Backups, REPOSITORY_TIMEOUT, run_main};

/// Arguments of `pgha reset`.
#[derive(Args)]
pub struct ResetArgs {
    /// Name of the cluster, to confirm that this member leaves it.
    #[arg(long, value_name = "CLUSTER")]
    confirm: String,
    /// Also promote this member's data. Use it on one replica if no former primary is left.
    #[arg(long)]
    promote: bool,
    #[command(flatten)]
    config: ConfigArgs,
}

pub fn main(args: &ResetArgs) -> ExitCode {
    run_main(reset(args))
}

async fn reset(args: &ResetArgs) -> Result<()> {
    refuse_root(nix::unistd::geteuid())?;
    let config = Config::load(&args.config, &ProcessEnv::current()?)?;
    ensure!(
        args.confirm == config.cluster,
        "--confirm is {:?}, but this member's cluster is {:?}",
        args.confirm,
        config.cluster
    );
    let _locks = rundir::prepare(&config).context("stop pgha on this host first")?;
    let data_dir = &config.postgres.data_dir;
    let major = major_version(data_dir).filter(|_| !config.witness);
    let is_complete = !Marker::exists(&config.run_dir())?;
    ensure!(
        !args.promote || major.is_some() && is_complete,
        "{} has no complete data to promote: use --promote on another member",
        data_dir.display()
    );
    if let Some(major) = major {
        ensure!(
            tree::find(&Scope::of(data_dir))?.is_empty(),
            "PostgreSQL is running in {}: stop it first",
            data_dir.display()
        );
        // Before anything changes, so that an unreachable repository costs no settings.
        let stored = stored_settings(&config).await.context(
            "could not read the cluster's settings from the backup repository (unset backup.repository to do without them)",
        )?;
        let settings = stored.settings_for(data_dir, false);
        detach(&config)?;
        if let Some(settings) = &settings {
            settings.store(data_dir)?;
        }
        if args.promote {
            promote(&config, major)?;
        }
        print!("{}", describe(&stored, settings.as_ref()));
    }
    let kept = move_state_aside(&config)?;
    println!(
        "Moved the cluster's state to {}. Start pgha once you have reset every member.",
        kept.display()
    );
    Ok(())
}

async fn stored_settings(config: &Config) -> Result<ClusterFile> {
    let Some(backups) = Backups::new(config) else {
        return Ok(ClusterFile::default());
    };
    let host = backups.config.repository.member.as_ref();
    if let Some(host) = host.filter(|it| *it != config.name.as_str()) {
        bail!(
            "it is on {host}: copy the directory here, and pass its path with --backup-repository"
        );
    }
    conf(config, &backups.config).write()?;
    let stanza = backups.tool.info(REPOSITORY_TIMEOUT).await?;
    if let Some(why) = &stanza.error {
        bail!("{why}");
    }
    match Archive::new(&backups.tool, &stanza) {
        Ok(archive) => Ok(archive.load_or_default(cluster_file::FILE).await?.0),
        Err(_) => Ok(ClusterFile::default()),
    }
}

/// Unlike after a restore, the certificates and the user's own archive are still there.
fn detach(config: &Config) -> Result<()> {
    let data_dir = &config.postgres.data_dir;
    let mut given = Vec::new();
    for file in ["postgresql.conf", "postgresql.auto.conf"].map(|it| data_dir.join(it)) {
        given.extend(
            file.exists()
                .then(|| read_conf(&file))
                .transpose()?
                .unwrap_or_default(),
        );
    }
    given.retain(|it| {
        it.name.starts_with("ssl") || it.name.starts_with("archive_") && config.backup.is_none()
    });
    let kept: Vec<_> = given.iter().map(|it| (&*it.name, &*it.value)).collect();
    detach_from_cluster(data_dir, &kept)?;
    Ok(clear_rewound(&config.run_dir())?)
}

/// Replays all of the member's WAL, and starts a new timeline.
fn promote(config: &Config, major: u32) -> Result<()> {
    let data_dir = &config.postgres.data_dir;
    let installation = find_binaries(&config.postgres)?.find_major(major);
    let installation = installation.with_context(|| format!("install PostgreSQL {major}"))?;
    write_atomically(&data_dir.join("recovery.signal"), b"")?;
    remove_durably(&data_dir.join("standby.signal"))?;
    // After a reboot, it may name some other process.
    remove_durably(&data_dir.join("postmaster.pid"))?;
    eprintln!("pgha: replaying WAL");
    let output = PrivatePostmaster::default()
        .log_to_stderr()
        .set_all([
            ("restore_command", "false"),
            ("recovery_target_timeline", "latest"),
            ("recovery_min_apply_delay", "0"),
        ])
        .recover_single_user(&installation, data_dir)?;
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "could not promote the data: {}",
        single_line(log.trim())
    );
    Ok(())
}

/// Moves the Raft stores and the records of the former cluster into a new directory.
fn move_state_aside(config: &Config) -> Result<PathBuf> {
    let home = &config.data_dir;
    let mut free = (1_u32..).map(|number| home.join(format!("before-reset-{number}")));
    let kept = free.find(|it| !it.exists()).context("no free name")?;
    let made = fs::DirBuilder::new().mode(0o700).create(&kept);
    made.with_context(|| kept.display().to_string())?;
    let is_state = |name: &str| {
        ["raft", "formation.json", "members.json"].contains(&name)
            || name.starts_with("raft.quarantined-")
    };
    for name in names_in(home)?
        .iter()
        .filter(|it| is_state(&it.to_string_lossy()))
    {
        let path = home.join(name);
        fs::rename(&path, kept.join(name))
            .with_context(|| format!("could not move {}", path.display()))?;
    }
    sync_directory(&kept)?;
    sync_directory(home)?;
    Ok(kept)
}
