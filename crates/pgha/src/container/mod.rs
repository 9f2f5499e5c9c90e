//! `pgha container`: the container entrypoint. It accepts the arguments and environment variables
//! of the official PostgreSQL image, then executes the sidecar.

mod access;
mod arguments;
mod compat;
mod directories;
mod existing;
mod links;
pub(crate) mod secret;
mod variables;
mod volume;

use std::ffi::OsString;
use std::io;
use std::net::ToSocketAddrs as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use pgha_data::config::LocalNetworks;
use pgha_runtime::environment::hidden;

use arguments::Invocation;
use compat::Compat;
use variables::Variables;

/// The variable with lines for `pg_hba.conf`.
const HBA_VARIABLE: &str = "PGHA_PG_SERVER_HBA";
const INIT: &str = "/usr/bin/tini";
/// The shell's exit code for "command not found".
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_CANNOT_RUN: u8 = 126;
/// Prefix of commands that are built into pgha and have no binary of their own.
const BUILTIN_PREFIX: &str = "pgha:";

const MISSING_PASSWORD: &str = "Error: Database is uninitialized and superuser password is not \
    specified.\n       Set POSTGRES_PASSWORD to a non-empty value, for example with \"-e \
    POSTGRES_PASSWORD=password\"\n       on \"docker run\". POSTGRES_HOST_AUTH_METHOD=trust \
    allows all connections without a password.";

/// Runs the container's command: a built-in tool, another binary, or the server.
pub(crate) fn main(command: &[OsString]) -> ExitCode {
    if let Some((first, arguments)) = command.split_first()
        && let Some(program) = first
            .to_str()
            .and_then(|name| name.strip_prefix(BUILTIN_PREFIX))
    {
        return compat::tools::run(program, arguments);
    }
    let served = match arguments::parse(command) {
        Ok(Invocation::Program(program)) => return exec_command(&program),
        Ok(Invocation::Server(given)) => exec_sidecar(command, given),
        Err(error) => Err(error),
    };
    let Err(error) = served;
    eprintln!("{error:#}");
    ExitCode::FAILURE
}

fn exec_command(command: &[OsString]) -> ExitCode {
    let (program, arguments) = command.split_first().expect("a program");
    let error = Command::new(program).args(arguments).envs(hidden()).exec();
    eprintln!("pgha: could not run {}: {error}", program.display());
    ExitCode::from(match error.kind() {
        io::ErrorKind::NotFound => EXIT_NOT_FOUND,
        _ => EXIT_CANNOT_RUN,
    })
}

/// Prepares the volume and the environment, then replaces this process with the sidecar.
fn exec_sidecar(command: &[OsString], given: Vec<(String, String)>) -> anyhow::Result<!> {
    let mut variables = Variables::from_env()?;
    variables.read_files(compat::file_variable_names(&variables))?;
    variables.set_data(&volume::find(&variables)?);
    let binary = std::env::current_exe().context("could not locate the pgha binary")?;
    let is_root = nix::unistd::geteuid().is_root();
    // PID 1 must reap orphans, and receives only signals that it handles. tini solves both. It
    // starts after the switch of user, because with `cap_drop: ALL` root may not signal `postgres`.
    let needs_init = std::process::id() == 1 && Path::new(INIT).exists();
    if is_root || needs_init {
        let mut reexec = Command::new(if needs_init { Path::new(INIT) } else { &binary });
        if needs_init {
            reexec.arg("--").arg(&binary);
        }
        // Pass the secrets that were already read: the new user may not be able to read their
        // files.
        reexec.env_clear().envs(variables.iter());
        if is_root {
            let account = directories::chown_to_postgres(&variables)?;
            directories::switch_user(&account)?;
            reexec.env("HOME", &account.dir);
        }
        let error = reexec.arg("container").args(command).exec();
        return Err(error).context("could not restart as user postgres");
    }
    let compat = Compat::detect(&variables)?;
    let implies_async = compat.as_ref().is_some_and(|it| !it.is_synchronous());
    let compat = compat.unwrap_or_default();
    variables.set_defaults(compat.variables.clone());
    if implies_async {
        variables.default_to_async();
    }
    let (member_dir, lock) = directories::claim(&variables)?;
    let has_data =
        existing::move_existing_data(&variables.data(), &variables.major(), &member_dir)?;
    if has_data {
        println!(
            "\nPostgreSQL Database directory appears to contain a database; Skipping initialization\n"
        );
    } else if variables.needs_password() && !compat.generates_password {
        bail!(MISSING_PASSWORD);
    }
    if !has_data && variables.get("POSTGRES_HOST_AUTH_METHOD") == Some("trust") {
        eprintln!(
            "pgha: POSTGRES_HOST_AUTH_METHOD=trust: any client that can reach the port can log in without a password"
        );
    }
    let data = member_dir.directory.join("postgres");
    links::create(&variables.data(), &data)?;
    access::migrate(&variables, &data)?;
    let secret = secret::find_or_create(&variables, &compat)?;
    wait_for_dns(&variables);
    let tasks = compat.configure_bootstrap(&mut variables, &member_dir, secret.as_deref())?;
    let mounted = volume::mounted_settings(&variables.data());
    let given = [compat.parameters, mounted, given].concat();
    let port = arguments::port(&given)?.unwrap_or_else(|| variables.port());
    let mut limits = access::read_limits(&data);
    let wanted = arguments::classify_parameters(given, variables.is_standalone())?;
    limits.extend(wanted.access);
    access::apply(&limits, &mut variables, &member_dir, port)?;
    let addresses = Vec::from_iter(LocalNetworks::read()?.hosts.iter().map(|it| it.addr()));
    let (secret, shared) = (secret.as_deref(), &wanted.shared);
    let mut settings = variables.sidecar_env(&member_dir, secret, port, shared, &addresses);
    if !wanted.rules.is_empty() {
        if variables.get(HBA_VARIABLE).is_some() {
            bail!(
                "pgha: both {HBA_VARIABLE} and hba_file specify authentication rules: remove one of them"
            );
        }
        settings.insert(HBA_VARIABLE.to_owned(), wanted.rules.join("\n"));
    }
    directories::link_socket(&settings)?;
    tail_postgres_log(&member_dir.directory)?;
    if let Some(tasks) = tasks {
        tasks.spawn(&binary)?;
    }
    // Only now: `tail` outlives the sidecar, and would block an entry script that starts the server
    // twice.
    directories::make_inheritable(&lock)?;
    let parameters = wanted.own.iter();
    let parameters = parameters.map(|(name, value)| format!("--pg-parameters={name}={value}"));
    let error = Command::new(binary)
        .arg("run")
        .args(parameters)
        .env_clear()
        .envs(settings)
        .exec();
    Err(error).context("could not run pgha")
}

/// Copies PostgreSQL's log file to stderr, so that it appears in the container's log.
fn tail_postgres_log(directory: &Path) -> anyhow::Result<()> {
    use std::os::fd::AsFd as _;
    let log = directory.join("run/postgres.log");
    let errors = io::stderr().as_fd().try_clone_to_owned()?;
    let mut tail = Command::new("tail");
    tail.args(["--quiet", "--lines=0", "--follow=name", "--retry"]);
    // Poll often on systems without change notification, to catch the last lines of a stopping
    // server.
    tail.arg("--sleep-interval=0.05");
    tail.arg(log).stdin(Stdio::null()).stderr(Stdio::null());
    tail.stdout(errors)
        .spawn()
        .context("could not run tail to forward the PostgreSQL log")?;
    Ok(())
}

const DNS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for DNS. After that, the sidecar reports what is wrong with the name.
const DNS_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the discovery name resolves. Docker Swarm and Kubernetes publish a container's
/// address only after it has started.
fn wait_for_dns(variables: &Variables) {
    let Some(name) = variables.get("PGHA_DISCOVER") else {
        return;
    };
    let deadline = Instant::now() + DNS_TIMEOUT;
    while Instant::now() < deadline && name.to_socket_addrs().is_err() {
        sleep(DNS_POLL_INTERVAL);
    }
}
