//! Creates a new cluster (manual, "initdb") and runs the init scripts before any other process can
//! see it.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_core::{Epoch, Secret, SystemIdentifier};
use pgha_data::config::conf_text;
use pgha_data::config::hba::SIDECAR_ROLE;
use pgha_data::config::{ClientAuth, UserParameters, mark_hba_unused};
use pgha_data::control::ControlData;
use pgha_data::existing::{append_host_rule, store_initial_rules};
use pgha_data::files::{At as _, remove_durably, sync_file_systems, write_atomically};
use pgha_data::marker::{JobKind, Marker};
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::swap::{clear_staging, finish_swap, swap_in};
use pgha_data::{DataDirectory, Installation, Layout, clear_rewound};
use tokio_util::sync::CancellationToken;

use crate::job::{Invocation, JobControl, JobError, run};

/// Options for creating a cluster.
#[derive(Clone, Debug)]
pub struct InitdbOptions {
    /// The superuser's name.
    pub superuser: String,
    /// The superuser's password for TCP. The Unix socket uses peer authentication.
    pub password: Secret,
    /// Defaults to `C.UTF-8`, whose collation does not depend on the operating system's libraries,
    /// so indexes stay valid on replicas with other OS releases.
    pub locale: String,
    /// The epoch for which the cluster is made.
    pub epoch: Epoch,
    /// Extra `initdb` arguments. They take precedence over pgha's own.
    pub args: Vec<String>,
    /// Setup to run after `initdb`.
    pub post_init: Option<PostInit>,
    /// pgha kills `initdb` after this long without output.
    pub stall_timeout: Duration,
    /// Cancels the job.
    pub cancel: CancellationToken,
}

/// Setup of a new cluster after `initdb`.
#[derive(Clone, Debug)]
pub struct PostInit {
    /// A database for applications.
    pub database: String,
    /// Directory of user-supplied init scripts.
    pub scripts: Option<PathBuf>,
    /// PostgreSQL parameters while the scripts run: a script may need a preloaded library.
    pub parameters: UserParameters,
    /// The default method for TCP clients in a container, where `initdb --auth` and the scripts may
    /// change the rules.
    pub host_auth: Option<ClientAuth>,
}

const POST_INIT_SCRIPT: &str = include_str!("fill.sh");
/// Generous, because restoring a large dump prints nothing.
const POST_INIT_STALL_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Only determines the name of the socket file, which is in a directory that no application uses.
const PORT: &str = "5432";

/// Creates a cluster next to the data directory and renames it into place, so a crash never leaves
/// a partial cluster, however far the [`PostInit`] scripts got. The data directory must be missing
/// or empty.
pub async fn initdb(
    installation: &Installation,
    layout: &Layout,
    options: &InitdbOptions,
) -> Result<SystemIdentifier, JobError> {
    let identifier = || ControlData::read(installation, &layout.data_dir);
    if finish_swap(layout, JobKind::Initdb)? {
        return Ok(identifier()?.system_identifier);
    }
    match DataDirectory::inspect(installation, &layout.data_dir)? {
        DataDirectory::Missing | DataDirectory::Empty => (),
        other => {
            let (data_dir, what) = (layout.data_dir.clone(), format!("{other:?}"));
            return Err(JobError::NotEmpty { data_dir, what });
        }
    }
    let control = JobControl {
        cancel: options.cancel.clone(),
        ..JobControl::default()
    };
    let mut marker = Marker::begin(&layout.run_dir, JobKind::Initdb, options.epoch)?;
    let staging = clear_staging(&layout.data_dir)?;
    // A file, because other users can read arguments and environment variables.
    let pwfile = layout.run_dir.join("initdb.password");
    let password = format!("{}\n", options.password.expose());
    write_atomically(&pwfile, password.as_bytes())?;
    let args = initdb_args(options, &staging, &pwfile);
    let step = Invocation::new(
        installation,
        "initdb",
        args,
        options.stall_timeout,
        &control,
    );
    let made = run(step, &mut marker, |_| ()).await;
    remove_durably(&pwfile)?;
    made?;
    if let Some(post_init) = &options.post_init {
        if let Some(method) = post_init.host_auth {
            append_host_rule(&staging, method)?;
        }
        // `initdb` sets up peer authentication, but the superuser's name may differ from the OS
        // user's.
        let hba_file = layout.run_dir.join("initdb.hba");
        let mut postmaster = PrivatePostmaster::default();
        let conf_file = layout.run_dir.join("initdb.conf");
        let lines = conf_text(post_init.parameters.iter()).at("write", &conf_file)?;
        postmaster
            .configure_privately(&staging, &conf_file, &lines)?
            .listen_privately(&layout.run_dir, &hba_file)?
            .set("port", PORT);
        let args = ["-c", POST_INIT_SCRIPT, "pgha-fill"]
            .map(str::to_owned)
            .into_iter();
        let args = args.chain(postmaster.args());
        let step = Invocation {
            env: Some(post_init_env(layout, options, post_init, &staging)),
            ..Invocation::new(
                installation,
                "/bin/bash",
                args.collect(),
                POST_INIT_STALL_TIMEOUT,
                &control,
            )
        };
        let filled = run(step, &mut marker, print_line).await;
        remove_durably(&hba_file)?;
        remove_durably(&conf_file)?;
        filled.map_err(|error| match error {
            JobError::Cancelled { .. } => error,
            error => JobError::PostInit(Box::new(error)),
        })?;
        if let Some(method) = post_init.host_auth {
            let stored = store_initial_rules(&staging, method);
            stored.map_err(|error| JobError::PostInit(Box::new(error.into())))?;
        }
    } else {
        let args = create_role_args(&staging);
        let step = Invocation::new(
            installation,
            "/bin/sh",
            args,
            options.stall_timeout,
            &control,
        );
        run(step, &mut marker, |_| ()).await?;
    }
    sync_file_systems(&staging)?;
    mark_hba_unused(&staging)?;
    marker.mark_staged()?;
    swap_in(&layout.data_dir)?;
    clear_rewound(&layout.run_dir)?;
    marker.finish()?;
    Ok(identifier()?.system_identifier)
}

/// A shell command that creates pgha's role, as the post-init script does. Without the role, the
/// first logins would log FATAL lines; if this fails, the sidecar creates it later.
fn create_role_args(staging: &Path) -> Vec<String> {
    let script = format!(
        "echo 'CREATE ROLE {SIDECAR_ROLE} LOGIN SUPERUSER' | postgres --single -F -D \"$1\" template1 || true"
    );
    ["-c", &script, "pgha-role", &staging.display().to_string()]
        .map(str::to_owned)
        .into()
}

fn initdb_args(options: &InitdbOptions, staging: &Path, pwfile: &Path) -> Vec<String> {
    let mut args = vec![
        format!("--pgdata={}", staging.display()),
        "--data-checksums".to_owned(),
        "--no-sync".to_owned(),
        "--auth-local=peer".to_owned(),
        "--auth-host=scram-sha-256".to_owned(),
        "--encoding=UTF8".to_owned(),
        format!("--locale={}", options.locale),
        format!("--username={}", options.superuser),
        format!("--pwfile={}", pwfile.display()),
    ];
    if let Some(method) = options.post_init.as_ref().and_then(|fill| fill.host_auth) {
        // With `md5`, initdb would store MD5 passwords.
        let host = if method == ClientAuth::Md5 {
            ClientAuth::Scram
        } else {
            method
        };
        args.extend([
            "--auth-local=trust".to_owned(),
            format!("--auth-host={host}"),
        ]);
    }
    args.extend(options.args.iter().cloned());
    args
}

/// Prints script output directly to stdout, where operators expect it.
fn print_line(line: &str) {
    // Ignore a failure: a reader that has closed the pipe has seen enough.
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn post_init_env(
    layout: &Layout,
    options: &InitdbOptions,
    post_init: &PostInit,
    staging: &Path,
) -> Vec<(&'static str, OsString)> {
    let password = options.password.expose();
    let scripts = post_init.scripts.clone().unwrap_or_default();
    vec![
        ("PGDATA", staging.into()),
        ("PGHOST", layout.run_dir.clone().into()),
        ("PGPORT", PORT.into()),
        ("PGPASSWORD", password.into()),
        ("POSTGRES_DB", post_init.database.clone().into()),
        ("POSTGRES_PASSWORD", password.into()),
        ("POSTGRES_USER", options.superuser.clone().into()),
        ("PGHA_ROLE", SIDECAR_ROLE.into()),
        ("PGHA_SCRIPTS", scripts.into()),
    ]
}
