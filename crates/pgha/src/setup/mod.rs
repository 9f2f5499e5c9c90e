//! `pgha setup`: makes this host a member, from the installed package to the running service.

mod answers;
mod check;
mod debian;
mod directories;
mod peers;
mod plan;
mod system;
mod terminal;

use std::io::IsTerminal as _;
use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use nix::unistd::{User, geteuid};
use pgha_config::ConfigArgs;
use pgha_data::existing::{AdoptedServer, is_untouched};
use pgha_tls::{ClusterSecret, Secrets};

use crate::{EXIT_USAGE, print};
use plan::Plan;

/// The service's configuration file.
const CONFIG_PATH: &str = "/etc/pgha/pgha.yml";
/// The account of the service. PostgreSQL refuses root.
const ACCOUNT: &str = "postgres";
/// Where the clients of Debian's and Red Hat's packages look for the socket.
const STANDARD_SOCKET_DIR: &str = "/var/run/postgresql";

/// The command line of `pgha setup`.
#[derive(Args)]
pub(crate) struct SetupArgs {
    /// Show the planned steps and the configuration file without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt; values that have no default must be given as flags.
    #[arg(short, long)]
    yes: bool,
    /// Set up this host again. The old configuration file is kept next to the new one.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Exits with 2 if nothing was changed, and with 1 if a step has failed.
pub(crate) fn main(args: SetupArgs) -> ExitCode {
    let (dry_run, is_interactive) = (args.dry_run, !args.yes);
    let plan = match prepare(args) {
        Ok(Some(plan)) => plan,
        Ok(None) => {
            let outcome = if dry_run {
                Ok(false)
            } else {
                system::ensure_service()
            };
            return match outcome {
                Ok(has_changed) => {
                    print(match has_changed {
                        true => {
                            "This host is already set up. Its service is now enabled and started.\n"
                        }
                        false => "This host is already set up: nothing was changed.\n",
                    });
                    ExitCode::SUCCESS
                }
                Err(error) => report_failure(&error, 1),
            };
        }
        Err(error) => return report_failure(&error, EXIT_USAGE),
    };
    print(&plan.describe());
    if dry_run {
        print(&format!("\n{CONFIG_PATH}:\n{}", plan.config_text()));
        return ExitCode::SUCCESS;
    }
    if let Err(error) = answers::confirm(is_interactive) {
        return report_failure(&error, EXIT_USAGE);
    }
    match plan.execute() {
        Ok(next) => {
            print(&next);
            ExitCode::SUCCESS
        }
        Err(error) => report_failure(&error, 1),
    }
}

fn report_failure(error: &anyhow::Error, code: u8) -> ExitCode {
    eprintln!("pgha: {error:#}");
    ExitCode::from(code)
}

/// Gathers and validates all input before anything is changed. `None` if the result is already there.
fn prepare(args: SetupArgs) -> anyhow::Result<Option<Plan>> {
    let mut config = args.config;
    ensure!(
        args.dry_run || geteuid().is_root(),
        "setup writes {CONFIG_PATH} and starts a service: run it as root, or add --dry-run to preview the changes"
    );
    ensure!(
        config.file.is_none(),
        "--config is for `pgha run`: copy that file to {CONFIG_PATH}, add `peers` and \
         `secret_file` if they are missing, then run `systemctl enable --now pgha`"
    );
    let is_repeated = !args.replace && Path::new(CONFIG_PATH).exists();
    if !args.dry_run {
        system::require_service()?;
    }
    let what =
        "but is required to run PostgreSQL: install the pgha or PostgreSQL package to create it";
    let account = User::from_name(ACCOUNT)?;
    let account = account.with_context(|| format!("user {ACCOUNT} does not exist, {what}"))?;
    let data_dir = check::data_dir(&config);
    ensure!(
        data_dir.is_absolute(),
        "invalid data_dir = {}: expected an absolute path",
        data_dir.display()
    );
    let secret_path = data_dir.join("secret");
    let mut given = answers::secret_file(&config)?;
    // A member that is set up again keeps its secret, and so stays in its cluster.
    let keeps = given.is_none() && secret_path.exists();
    let kept = keeps.then(|| answers::read_secret(&secret_path));
    let kept = kept.transpose()?;
    let lacks_secret = given.is_none() && kept.is_none() && config.get("tls.ca_file").is_none();
    if !args.yes && !is_repeated && std::io::stdin().is_terminal() {
        let typed = answers::ask(&mut config, lacks_secret, terminal::prompt)?;
        given = given.or(typed);
    }
    let completed = answers::complete(&mut config);
    if is_repeated {
        ensure!(
            completed.is_ok() && is_set_up(config, given.as_ref(), &secret_path),
            "{CONFIG_PATH} already exists with other values: start this member with `systemctl start pgha`, or use --replace to set it up again"
        );
        return Ok(None);
    }
    completed?;
    keep_local_access(&mut config);
    let is_given = given.is_some();
    let mut secrets = given.or(kept);
    if lacks_secret && secrets.is_none() {
        ensure!(
            config.get("join").is_none(),
            "the cluster secret is required to join: specify `--secret-file FILE` with the secret that the other members use"
        );
        secrets = Some(Secrets::from(ClusterSecret::generate()));
    }
    let checked = check::check(&config, secrets.as_ref(), &account)?;
    let running = (!is_given && secrets.is_some())
        .then(|| peers::find_running(&config))
        .flatten();
    if let Some(address) = running.filter(|_| lacks_secret) {
        bail!(
            "a member is already running at {address} and would reject a new secret: copy {} from \
             that host and specify `--secret-file FILE`",
            secret_path.display()
        );
    }
    let must_share_secret = !is_given && running.is_none();
    let clusters_to_stop = debian::clusters_to_stop(&debian::clusters(), &checked)?;
    let data = &checked.postgres_data;
    let adopts = data.join("PG_VERSION").exists() && !is_untouched(data);
    let mut differences = Vec::new();
    if adopts && !data.join("pgha.cluster").exists() {
        let obstacles;
        (differences, obstacles) = check::adoption(&config, secrets.as_ref(), &account)?;
        // A member that is set up again may be running, and hold the ports.
        ensure!(
            args.replace || obstacles.is_empty(),
            obstacles.join("; and ")
        );
    }
    let directories = directories::to_prepare(&data_dir, &checked, &account)?;
    let disables_remove_ipc = system::is_ipc_removed_at_logout(&account);
    if secrets.is_some() {
        config.set("secret_file", vec![secret_path.display().to_string()]);
    }
    Ok(Some(Plan {
        differences,
        config,
        account,
        data_dir,
        secrets,
        must_share_secret,
        clusters_to_stop,
        directories,
        disables_remove_ipc,
        checked,
    }))
}

/// Whether the configuration file has all of these values. Operators may have added others.
fn is_set_up(mut config: ConfigArgs, given: Option<&Secrets>, secret_path: &Path) -> bool {
    config.unset("secret_file");
    let (found, wanted) = (std::fs::read_to_string(CONFIG_PATH), config.as_file());
    let found = found.unwrap_or_default();
    wanted
        .lines()
        .all(|line| found.lines().any(|it| it == line))
        && given.is_none_or(|it| answers::read_secret(secret_path).is_ok_and(|own| own == *it))
}

/// Adds the standard socket, and IPv6 if the server to adopt listens on it.
fn keep_local_access(config: &mut ConfigArgs) {
    let socket = ("postgres.client_socket_dir", STANDARD_SOCKET_DIR);
    let socket = Path::new(socket.1).is_dir().then_some(socket);
    let data_dir = config.get("postgres.data_dir").map(<[String]>::concat);
    let data_dir = data_dir.filter(|it| Path::new(it).join("PG_VERSION").exists());
    let server = data_dir.and_then(|it| AdoptedServer::read(Path::new(&it)).ok());
    let listened = server.and_then(|it| it.listen_addresses);
    let has_ipv6 = |it: &IpAddr| it.is_ipv6() && TcpListener::bind((*it, 0)).is_ok();
    let port = listened.is_some_and(|all| all.iter().any(has_ipv6));
    let port = port.then_some(("proxy.read_write", "[::]:5432"));
    for (key, value) in socket.into_iter().chain(port) {
        if config.get(key).is_none() {
            config.set(key, vec![value.to_owned()]);
        }
    }
}
