//! Builds the postmaster command line that the guard spawns, and compares it with that of a running
//! postmaster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pgha_core::state::REPLICATION_LIMIT_MIN;

use super::auto_conf;
use super::conf::parse_integer;
use super::parameters::{IDLE_SLOT_TIMEOUT, UserParameters};
use super::quote::{QuoteError, reject_control_chars};
use crate::control::StandbyMinimums;
use crate::files::FileError;
use crate::marker::Marker;
use crate::{Installation, Layout, tablespaces};

/// Options for starting PostgreSQL.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// `listen_addresses`: comma-separated, `*` for all.
    pub listen_addresses: String,
    /// TCP port; also names the socket file.
    pub port: u16,
    /// `cluster_name`: shows in the process list.
    pub cluster_name: String,
    /// The primary's limits from the control file, to which a standby's are raised. The signal
    /// files, not this field, determine the role.
    pub standby_minimums: Option<StandbyMinimums>,
    /// The users' parameters.
    pub parameters: UserParameters,
}

/// A command to spawn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresCommand {
    /// The `postgres` binary.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
}

/// PostgreSQL must not or cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The job marker exists (P8).
    #[error(
        "cannot start PostgreSQL: a clone, rewind or initdb of {} did not finish and must be \
         repeated first", data_dir.display()
    )]
    JobUnfinished {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A value cannot be quoted.
    #[error(transparent)]
    Quote(#[from] QuoteError),
}

/// Fails if a job marker exists (P8).
pub fn check_no_unfinished_job(layout: &Layout) -> Result<(), StartError> {
    if Marker::exists(&layout.run_dir)? {
        return Err(StartError::JobUnfinished {
            data_dir: layout.data_dir.clone(),
        });
    }
    Ok(())
}

/// Builds the command that starts PostgreSQL. Fails if a job marker exists.
pub fn postgres_command(
    installation: &Installation,
    layout: &Layout,
    options: &StartOptions,
) -> Result<PostgresCommand, StartError> {
    check_no_unfinished_job(layout)?;
    let mut args = vec![
        "-D".to_owned(),
        layout.data_dir.to_string_lossy().into_owned(),
    ];
    let mut settings = settings(layout, options);
    if installation.version.major < 14 {
        // Before version 14 PostgreSQL shows what a process waits for only with `track_activities`.
        // Without it pgha does not see that the startup process has replayed all of its WAL.
        settings.push(("track_activities", "on".to_owned()));
    }
    if installation.version.major >= 18 {
        // Override the timeout wherever it was set: a consumer would otherwise lose its slot.
        settings.push((IDLE_SLOT_TIMEOUT, "0".to_owned()));
    }
    for (name, value) in settings {
        args.push("-c".to_owned());
        args.push(format!("{name}={}", reject_control_chars(&value)?));
    }
    Ok(PostgresCommand {
        program: installation.binary("postgres"),
        args,
    })
}

/// Settings that override every file, `postgresql.auto.conf` included.
fn settings(layout: &Layout, options: &StartOptions) -> Vec<(&'static str, String)> {
    let user =
        |name: &str, default: &str| options.parameters.get(name).unwrap_or(default).to_owned();
    let senders = REPLICATION_LIMIT_MIN.to_string();
    let mut settings = vec![
        ("listen_addresses", options.listen_addresses.clone()),
        ("port", options.port.to_string()),
        (
            "unix_socket_directories",
            layout.socket_dir.to_string_lossy().into_owned(),
        ),
        ("hba_file", layout.hba_file().to_string_lossy().into_owned()),
        (
            "ident_file",
            layout.ident_file().to_string_lossy().into_owned(),
        ),
        ("cluster_name", user("cluster_name", &options.cluster_name)),
        // The postmaster exits after a crash, so that every start goes through the code path that
        // has an epoch.
        ("restart_after_crash", "off".to_owned()),
        ("hot_standby", "on".to_owned()),
        ("fsync", "on".to_owned()),
        ("full_page_writes", "on".to_owned()),
        ("wal_log_hints", "on".to_owned()),
        ("data_sync_retry", "off".to_owned()),
        ("wal_level", user("wal_level", "replica")),
        ("max_wal_senders", user("max_wal_senders", &senders)),
        (
            "max_replication_slots",
            user("max_replication_slots", &senders),
        ),
    ];
    if tablespaces::has_in_place(&layout.data_dir) {
        // Without this, recovery stops at the first in-place tablespace.
        settings.push((tablespaces::ALLOW_IN_PLACE, "on".to_owned()));
    }
    if let Some(minimums) = options.standby_minimums {
        raise_to_minimums(&mut settings, minimums, layout, &options.parameters);
    }
    settings
}

/// Raises each limit of a standby that is below its primary's.
fn raise_to_minimums(
    settings: &mut Vec<(&'static str, String)>,
    minimums: StandbyMinimums,
    layout: &Layout,
    parameters: &UserParameters,
) {
    // The values that PostgreSQL is built with.
    let defaults = [100, 8, REPLICATION_LIMIT_MIN, 0, 64];
    for ((name, minimum), default) in minimums.limits().into_iter().zip(defaults) {
        let given = parameters.get(name).and_then(parse_integer);
        // A setting on the command line overrides `postgresql.auto.conf`.
        let alter_system = match settings.iter().any(|(other, _)| *other == name) {
            true => None,
            false => auto_conf::integer_setting(&layout.data_dir, name),
        };
        let own = alter_system.or(given).unwrap_or(default);
        if minimum > own {
            settings.retain(|(other, _)| *other != name);
            settings.push((name, minimum.to_string()));
        }
    }
}

/// Limits, and the name, that come from user parameters and the control file at startup. A reload
/// reports whether they are pending a restart. The tablespace parameter matters only to recovery,
/// and the idle slot timeout is off unless users set it. The socket's mode is an adopted server's.
const LIMITS: [&str; 11] = [
    "unix_socket_permissions",
    tablespaces::ALLOW_IN_PLACE,
    "cluster_name",
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    IDLE_SLOT_TIMEOUT,
    "wal_level",
];

/// The first setting on the command line that differs between the `running` arguments and those of
/// `command`, apart from limits: no file and no reload can change it.
pub fn changed_argument(running: &[String], command: &PostgresCommand) -> Option<String> {
    let (before, now) = (parse_settings(running), parse_settings(&command.args));
    let names = before.keys().chain(now.keys());
    let mut changed = names.filter(|name| before.get(*name) != now.get(*name));
    changed.next().map(|name| (*name).to_owned())
}

/// Returns true if the arguments are those of a server started by pgha. Every release passes both
/// settings, and a manual start has no reason to.
pub fn is_started_by_pgha(args: &[String]) -> bool {
    let settings = parse_settings(args);
    let is_off = |name: &str| settings.get(name) == Some(&"off");
    is_off("restart_after_crash") && is_off("data_sync_retry")
}

fn parse_settings(args: &[String]) -> BTreeMap<&str, &str> {
    let pairs = args.windows(2).filter_map(|pair| match pair {
        [option, value] if option == "-D" => Some(("data_directory", value.as_str())),
        [option, setting] if option == "-c" => setting.split_once('='),
        _ => None,
    });
    // The first value counts: a second one only adds the sockets that this host allowed at the start.
    let pairs = pairs.rev().filter(|(name, _)| !LIMITS.contains(name));
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;
    use crate::{JobKind, Version};

    /// The arguments for PostgreSQL 15.
    fn args(
        run_dir: &std::path::Path,
        minimums: Option<StandbyMinimums>,
        parameters: &[(&str, &str)],
    ) -> Result<Vec<String>, StartError> {
        args_of(15, run_dir, minimums, parameters)
    }

    /// The arguments for a major version. `run_dir` doubles as the data directory.
    fn args_of(
        major: u32,
        run_dir: &std::path::Path,
        minimums: Option<StandbyMinimums>,
        parameters: &[(&str, &str)],
    ) -> Result<Vec<String>, StartError> {
        let installation = Installation {
            bin_dir: "/bin".into(),
            version: Version { major, minor: 0 },
        };
        let layout = Layout {
            data_dir: run_dir.to_owned(),
            run_dir: run_dir.to_owned(),
            conf_dir: "/conf".into(),
            socket_dir: "/run".into(),
        };
        let options = StartOptions {
            listen_addresses: "127.0.0.1".into(),
            port: 5433,
            cluster_name: "n1".into(),
            standby_minimums: minimums,
            parameters: UserParameters::from_pairs(parameters),
        };
        postgres_command(&installation, &layout, &options).map(|command| command.args)
    }

    fn has(args: &[String], setting: &str) -> bool {
        args.iter().any(|arg| arg == setting)
    }

    fn has_prefix(args: &[String], setting: &str) -> bool {
        args.iter().any(|arg| arg.starts_with(setting))
    }

    #[test]
    fn job_marker_prevents_start() {
        let run = tempfile::tempdir().unwrap();
        let guard = Marker::begin(run.path(), JobKind::Clone, Epoch(1)).unwrap();
        let error = args(run.path(), None, &[]).unwrap_err();
        assert!(matches!(error, StartError::JobUnfinished { .. }));
        guard.finish().unwrap();
        assert!(args(run.path(), None, &[]).is_ok());
    }

    #[test]
    fn track_activities_is_forced_on_version_13() {
        let run = tempfile::tempdir().unwrap();
        for (major, is_on) in [(13, true), (14, false)] {
            let args = args_of(major, run.path(), None, &[("track_activities", "off")]).unwrap();
            assert_eq!(has(&args, "track_activities=on"), is_on, "{major}");
        }
    }

    #[test]
    fn safety_settings_are_on_the_command_line() {
        let run = tempfile::tempdir().unwrap();
        let args = args(run.path(), None, &[("wal_level", "logical")]).unwrap();
        for setting in [
            "fsync=on",
            "full_page_writes=on",
            "wal_log_hints=on",
            "restart_after_crash=off",
            "wal_level=logical",
        ] {
            assert!(has(&args, setting), "{setting}");
        }
        assert!(!has_prefix(&args, "max_connections"));
    }

    const MINIMUMS: StandbyMinimums = StandbyMinimums {
        max_connections: 300,
        max_worker_processes: 8,
        max_wal_senders: 25,
        max_prepared_transactions: 5,
        max_locks_per_transaction: 64,
    };

    #[test]
    fn a_standby_is_never_below_its_primary() {
        let run = tempfile::tempdir().unwrap();
        let parameters = [
            ("max_connections", "400"),
            ("max_prepared_transactions", "2"),
        ];
        let args = args(run.path(), Some(MINIMUMS), &parameters).unwrap();
        assert!(has(&args, "max_wal_senders=25"));
        assert!(!has(&args, "max_wal_senders=10"));
        assert!(has(&args, "max_prepared_transactions=5"));
        assert!(!has_prefix(&args, "max_connections"));
    }

    /// `ALTER SYSTEM` beats the users' parameters, and the command line beats `ALTER SYSTEM`.
    #[test]
    fn limit_from_alter_system_is_raised_too() {
        let run = tempfile::tempdir().unwrap();
        let alter_system = "max_connections = '50'\nmax_wal_senders = '90'\n";
        std::fs::write(run.path().join("postgresql.auto.conf"), alter_system).unwrap();
        let args = args(run.path(), Some(MINIMUMS), &[]).unwrap();
        assert!(has(&args, "max_connections=300"));
        assert!(has(&args, "max_wal_senders=25"));
    }

    fn command(args: &[&str]) -> PostgresCommand {
        PostgresCommand {
            program: "/bin/postgres".into(),
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        }
    }

    #[test]
    fn detects_changed_arguments_that_need_restart() {
        let now = command(&[
            "-D",
            "/data",
            "-c",
            "port=5433",
            "-c",
            "max_connections=100",
        ]);
        let changed = |args: &[&str]| changed_argument(&command(args).args, &now);
        let same = ["-D", "/data", "-c", "max_connections=90", "-c", "port=5433"];
        assert_eq!(changed(&same), None);
        assert_eq!(changed(&["-D", "/data"]).as_deref(), Some("port"));
        let moved = changed(&["-D", "/other", "-c", "port=5433"]);
        assert_eq!(moved.as_deref(), Some("data_directory"));
        let more = changed(&["-D", "/data", "-c", "port=5433", "-c", "fsync=off"]);
        assert_eq!(more.as_deref(), Some("fsync"));
    }

    #[test]
    fn a_server_that_pgha_did_not_start_is_recognised() {
        let is_ours = |args: &[&str]| is_started_by_pgha(&command(args).args);
        let ours = "-D /data -c restart_after_crash=off -c port=5433 -c data_sync_retry=off";
        assert!(is_ours(&ours.split(' ').collect::<Vec<_>>()));
        assert!(!is_ours(&["-D", "/data", "-c", "restart_after_crash=off"]));
        assert!(!is_ours(&["-D", "/data", "--port=5432"]));
        assert!(!is_ours(&[]));
    }
}
