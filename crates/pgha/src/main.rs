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

/// Run a high-availability PostgreSQL cluster with one sidecar per host.
#[derive(Parser)]
#[command(name = "pgha", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the sidecar on this host.
    Run(ConfigArgs),
    /// Set up this host as a cluster member.
    ///
    /// Writes the configuration for the installed service and starts it.
    Setup(Box<setup::SetupArgs>),
    /// Validate and print the effective configuration.
    ///
    /// Shows the source of each value. Fails if the configuration is invalid.
    CheckConfig {
        #[command(flatten)]
        config: ConfigArgs,
        /// Output format.
        #[arg(long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Adopt an existing PostgreSQL server or database.
    ///
    /// Shows the changes needed to run the server under pgha, then makes them unless --dry-run is
    /// given.
    Adopt {
        #[command(flatten)]
        args: adopt::AdoptArgs,
        /// Migrate this database from another server into the running cluster, using logical
        /// replication. The password can be set in PGHA_SOURCE_PASSWORD.
        #[arg(long, value_name = "DSN")]
        from: Option<String>,
        #[command(flatten)]
        step: pgha_major_upgrade::migration::StepArgs,
    },
    /// Migrate a database to another server using logical replication.
    ///
    /// The target can be any PostgreSQL server.
    Move(pgha_major_upgrade::migration::MoveArgs),
    /// Run as a container entrypoint.
    ///
    /// Accepts the arguments and environment variables of the official PostgreSQL image.
    Container {
        /// PostgreSQL parameters (`-c NAME=VALUE`), or a different command and its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Start a three-member demo cluster on this host.
    ///
    /// Ctrl-C stops and removes it.
    Demo(demo::DemoArgs),
    /// Restore from a backup on a host with no running sidecar.
    Restore(Box<pgha_backup::RestoreArgs>),
    /// Prepare a stopped member's data for a new cluster, if the Raft stores are lost.
    ///
    /// Deletes nothing. Run it on every member, then start them.
    Reset(Box<pgha_backup::ResetArgs>),
    /// Stream the cluster's WAL to a separate host, up to the last commit.
    Receive(pgha_backup::ReceiveArgs),
    /// Run a proxy to the cluster on an application host.
    ///
    /// The application then connects to localhost.
    Proxy(Box<proxy::ProxyArgs>),
    /// Generate the cluster secret that members authenticate with.
    Secret {
        #[command(subcommand)]
        command: SecretCommand,
    },
    /// Print a shell completion script.
    Completions {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Write man pages for all commands to a directory, for packaging.
    #[command(hide = true)]
    Manual {
        /// Output directory.
        directory: std::path::PathBuf,
    },
    /// Archive a WAL file to the backup repository.
    ///
    /// Called by PostgreSQL.
    #[command(hide = true)]
    ArchiveWal(pgha_backup::ArchiveArgs),
    /// Run pgBackRest on another member.
    ///
    /// Called by pgBackRest instead of ssh.
    #[command(hide = true)]
    BackupRemote(pgha_backup::RemoteArgs),
    /// Check whether this binary supports a cluster feature level.
    ///
    /// The exit code is the result. A sidecar runs this on its replacement binary, which can be any
    /// version, so this interface must not change.
    #[command(hide = true)]
    KnowsLevel {
        /// Feature level of the cluster.
        level: u32,
    },
    /// Release the lease once no PostgreSQL process can run.
    ///
    /// Called by `pgha guard`.
    #[command(hide = true)]
    Release,
}

#[derive(Subcommand)]
enum SecretCommand {
    /// Generate and print a new cluster secret.
    ///
    /// Give every member the same secret through `secret_file`.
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
    // The sidecar has a hook of its own, which also flushes its log.
    if !matches!(cli.command, Command::Run(_)) {
        pgha_session_proxy::abort_on_panic_outside_sessions();
    }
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
        Command::Reset(args) => pgha_backup::reset(&args),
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
                    eprintln!("pgha: could not write the man pages: {error}");
                    ExitCode::FAILURE
                }
            }
        }
        Command::KnowsLevel { level } if (Level::OLDEST..=Level::KNOWN).contains(&Level(level)) => {
            ExitCode::SUCCESS
        }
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
    let unknown = error.get(clap::error::ContextKind::InvalidSubcommand);
    if let Some(word) = unknown.filter(|it| {
        command
            .as_ref()
            .is_some_and(|first| *first == *it.to_string())
    }) {
        let similar = error.get(clap::error::ContextKind::SuggestedSubcommand);
        let similar = similar
            .map(|it| format!(" (similar: {it})"))
            .unwrap_or_default();
        eprintln!(
            "pgha: unrecognized subcommand '{word}'{similar}; see `pgha --help`, or `pgha-ctl --help` for \
             commands such as status and switchover"
        );
        return ExitCode::from(EXIT_USAGE);
    }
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
        tracing::warn!(%error, "could not disable core dumps, which would contain the sidecar's secrets");
    }
    for warning in config.warnings.get() {
        tracing::warn!("{warning}");
    }
    let code = daemon::run(config);
    logging::shutdown();
    Ok(code)
}

/// Prints what adoption will change. Without `--dry-run`, then runs the sidecar as `pgha run` does.
fn adopt_in_place(args: &adopt::AdoptArgs) -> Result<ExitCode, ConfigError> {
    pgha_config::refuse_root(nix::unistd::geteuid())?;
    let env = ProcessEnv::current()?;
    let load = |flags: &ConfigArgs| Config::load_leniently(flags, &env);
    let (config, errors) = match load(&args.config) {
        Err(error) if args.dry_run => load(&args.config.for_local_check()).map_err(|_| error)?,
        loaded => loaded?,
    };
    let rendered = args.render_plan(&config, &errors);
    match &rendered {
        Ok((text, _)) => print(text),
        Err(error) => eprintln!("pgha: {error:#}"),
    }
    match rendered {
        _ if !errors.is_empty() => Err(ConfigError::all_of(errors)),
        Ok(_) if !args.dry_run => run(&args.config),
        Ok((_, true)) => Ok(ExitCode::SUCCESS),
        Ok((_, false)) | Err(_) => Ok(ExitCode::FAILURE),
    }
}

fn check_config(args: &ConfigArgs, output: ReportFormat) -> Result<(), ConfigError> {
    let config = load(args)?;
    postgres::check_own_parameters(&config)?;
    print(&pgha_config::report(&config, output));
    Ok(())
}
