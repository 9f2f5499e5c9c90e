//! The sidecar daemon: one process per node that owns the local PostgreSQL.

mod container;
mod daemon;
mod demo;
mod proxy;
mod service_manager;
mod setup;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use pgha_config::{Config, ConfigArgs, ConfigError, ProcessEnv, ReportFormat};
use pgha_core::Level;
use pgha_node::{adopt, postgres, release};
use pgha_runtime::{environment, logging};

/// Exit code for an invalid configuration or command line.
const EXIT_USAGE: u8 = 2;

/// Keeps one PostgreSQL cluster writable: one sidecar per node.
#[derive(Parser)]
#[command(name = "pgha", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the sidecar of this node.
    Run(ConfigArgs),
    /// Make this host a member: write the configuration of the installed service, and start it.
    Setup(Box<setup::SetupArgs>),
    /// Print the configuration in force and where each value comes from; refuse it if it is wrong.
    CheckConfig {
        #[command(flatten)]
        config: ConfigArgs,
        /// How to print it.
        #[arg(long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Say what it takes to run a PostgreSQL that is there already under pgha; without --dry-run, do it.
    Adopt {
        #[command(flatten)]
        args: adopt::AdoptArgs,
        /// Move this database of another server into the running cluster, by logical replication; its password may be in
        /// PGHA_SOURCE_PASSWORD.
        #[arg(long, value_name = "DSN")]
        from: Option<String>,
        #[command(flatten)]
        step: pgha_major_upgrade::migration::StepArgs,
    },
    /// Move a database to any other PostgreSQL, by logical replication.
    Move(pgha_major_upgrade::migration::MoveArgs),
    /// Run as the first command of a container, with the arguments and variables of the official image of PostgreSQL.
    Container {
        /// Parameters of PostgreSQL (`-c NAME=VALUE`), or another program with its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Start three members on this machine to try things out; Ctrl-C ends and removes them.
    Demo(demo::DemoArgs),
    /// Bring data back from a backup, on a host without a running sidecar.
    Restore(Box<pgha_backup::RestoreArgs>),
    /// Keep the cluster's WAL on another host, up to the last commit.
    Receive(pgha_backup::ReceiveArgs),
    /// Run the cluster's ports on the host of an application, which then connects to localhost.
    Proxy(proxy::ProxyArgs),
    /// Make the secret by which the members of a cluster prove themselves.
    Secret {
        #[command(subcommand)]
        command: SecretCommand,
    },
    /// Print a completion script.
    Completions {
        /// The shell that is to complete.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands to a directory, for packages.
    #[command(hide = true)]
    Manual {
        /// Where to.
        directory: std::path::PathBuf,
    },
    /// Bring a WAL file into the repository; started by PostgreSQL.
    #[command(hide = true)]
    ArchiveWal(pgha_backup::ArchiveArgs),
    /// Run pgBackRest on another member; started by pgBackRest in the place of ssh.
    #[command(hide = true)]
    BackupRemote(pgha_backup::RemoteArgs),
    /// Say by the exit code whether this program may run in a cluster at this feature level. A sidecar asks the program
    /// that is to take its place, which may be of any version: this has to stay as it is.
    #[command(hide = true)]
    KnowsLevel {
        /// The cluster's.
        level: u32,
    },
    /// Send the release of an emptied tree; started by `pgha guard`.
    #[command(hide = true)]
    Release,
}

#[derive(Subcommand)]
enum SecretCommand {
    /// Print a new one. Every member gets the same, by `secret_file`.
    New,
}

fn main() -> ExitCode {
    // Dispatch to the guard first: it must stay small, and not touch memory pages that only the
    // sidecar needs.
    let mut args = std::env::args_os().skip(1);
    if args.next().is_some_and(|first| first == "guard") {
        return pgha_guard::guard_main(args, pgha_runtime::resident::keep);
    }
    environment::hide(pgha_config::secret_variables());
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(&error),
    };
    match cli.command {
        Command::Run(args) => run(&args).unwrap_or_else(report_config_error),
        Command::Setup(args) => setup::main(*args),
        Command::Adopt {
            args, from: None, ..
        } => adopt_in_place(&args).unwrap_or_else(report_config_error),
        Command::Adopt {
            args,
            from: Some(from),
            step,
        } => {
            let adopt = |config| {
                pgha_major_upgrade::migration::adopt(
                    &config,
                    &from,
                    &step,
                    args.dry_run,
                    args.output,
                )
            };
            load(&args.config).map_or_else(report_config_error, adopt)
        }
        Command::Move(args) => pgha_major_upgrade::migration::main(&args),
        Command::CheckConfig { config, output } => {
            check_config(&config, output).map_or_else(report_config_error, |()| ExitCode::SUCCESS)
        }
        Command::Container { command } => container::main(&command),
        Command::Demo(args) => demo::main(&args),
        Command::Restore(args) => pgha_backup::restore(&args),
        Command::Receive(args) => pgha_backup::receive(&args),
        Command::ArchiveWal(args) => pgha_backup::archive(args),
        Command::BackupRemote(args) => pgha_backup::connect_remote(&args),
        Command::Proxy(args) => proxy::main(&args),
        Command::Secret {
            command: SecretCommand::New,
        } => {
            println!("{}", *pgha_tls::ClusterSecret::generate().text());
            ExitCode::SUCCESS
        }
        Command::Completions { shell } => {
            let mut out = std::io::stdout();
            clap_complete::generate(shell, &mut Cli::command(), "pgha", &mut out);
            ExitCode::SUCCESS
        }
        Command::Manual { directory } => {
            match clap_mangen::generate_to(Cli::command(), directory) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => {
                    eprintln!("pgha: the manual cannot be written: {error}");
                    ExitCode::FAILURE
                }
            }
        }
        Command::KnowsLevel { level } if Level(level) <= Level::KNOWN => ExitCode::SUCCESS,
        Command::KnowsLevel { .. } => ExitCode::FAILURE,
        Command::Release => release::main(),
    }
}

/// Prints help and version unchanged, and a usage error on one line like every other error.
fn report_usage_error(error: &clap::Error) -> ExitCode {
    use clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if !error.use_stderr() || error.kind() == DisplayHelpOnMissingArgumentOrSubcommand {
        error.exit();
    }
    let mistake = pgha_core::text::format_usage_error(&error.to_string());
    let command = std::env::args_os().nth(1);
    let command = match command.is_some_and(|command| command == "proxy") {
        true => "proxy",
        false => "run",
    };
    eprintln!("pgha: {mistake}; see `pgha {command} --help`");
    ExitCode::from(EXIT_USAGE)
}

fn report_config_error(error: ConfigError) -> ExitCode {
    eprintln!("pgha: {error}");
    ExitCode::from(EXIT_USAGE)
}

fn load(args: &ConfigArgs) -> Result<Config, ConfigError> {
    Config::load(args, &ProcessEnv::current()?)
}

/// Writes to stdout. Errors are ignored, because the reader may have closed the pipe.
fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn run(args: &ConfigArgs) -> Result<ExitCode, ConfigError> {
    // The check of `postgres.parameters` starts PostgreSQL. If this fails, the daemon warns.
    let _ = pgha_address::rights::disable_inheritance();
    let user = pgha_data::effective_user_name();
    pgha_config::refuse_root(nix::unistd::geteuid())?;
    let config = load(args)?;
    pgha_config::refuse_nameless(user.as_deref(), config.witness)?;
    postgres::check_own_parameters(&config)?;
    logging::start(&config.log);
    if let Err(error) = pgha_guard::forbid_core_dumps() {
        tracing::warn!(%error, "a core dump of the sidecar would hold its secrets");
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let code = daemon::run(config);
    logging::shutdown();
    Ok(code)
}

/// Prints what adoption will change. Without `--dry-run`, then runs the sidecar as `pgha run` does.
fn adopt_in_place(args: &adopt::AdoptArgs) -> Result<ExitCode, ConfigError> {
    pgha_config::refuse_root(nix::unistd::geteuid())?;
    let config = load(&args.config).or_else(|error| match args.dry_run {
        true => load(&args.config.for_local_check()).map_err(|_| error),
        false => Err(error),
    })?;
    match args.render_plan(&config) {
        Ok(text) => print(&text),
        Err(error) => {
            eprintln!("pgha: {error:#}");
            return Ok(ExitCode::FAILURE);
        }
    }
    match args.dry_run {
        true => Ok(ExitCode::SUCCESS),
        false => run(&args.config),
    }
}

fn check_config(args: &ConfigArgs, output: ReportFormat) -> Result<(), ConfigError> {
    let config = load(args)?;
    postgres::check_own_parameters(&config)?;
    print(&pgha_config::report(&config, output));
    Ok(())
}
