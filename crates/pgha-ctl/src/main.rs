//! `pgha-ctl`: shows and changes a cluster over gRPC, through any living member.

mod cli;
mod command;
mod confirm;
mod credentials;
mod effects;
mod endpoint;
mod error;
mod metrics;
mod output;
mod session;

use std::process::ExitCode;

use clap::CommandFactory;
use pgha_proto::v1::Nothing;
use pgha_proto::v1::order_request::Change;

use cli::upgrade::UpgradeTarget;
use cli::{
    Cli, Command, CredentialArgs, DryRun, IdentityCommand, NotifyCommand, QuorumCommand,
    SecretCommand, SettingsCommand,
};
use command::{
    apply, backup, bundle, change, check, doctor, dsn, events, failover_drill, history,
    major_upgrade, member, operate, operations, pool, quorum, restart, restore, rollout, secret,
    settings, standby_cluster, status, top, topology, wait, watch,
};
use error::{CtlError, EXIT_DONE, Result, with_hint};
use output::{Output, note, write_out};
use session::Session;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = match Cli::from_arguments() {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(&error),
    };
    let command = Command::from(cli.command);
    let session = Session {
        endpoints: cli.endpoints,
        timeout: cli.timeout.unwrap_or(session::DEFAULT_TIMEOUT),
        given_timeout: cli.timeout,
        output: cli.output,
        effects: effects::Effects::default(),
        credentials: cli.proof.clone(),
    };
    let (hint_command, is_operation) = (command.hint_command(), command.is_operation());
    let is_check = matches!(command, Command::Check(_));
    let done = match command
        .needs_member()
        .then(|| credentials::install(&cli.proof))
    {
        None | Some(Ok(())) => run(&session, &cli.proof, command).await,
        Some(Err(error)) => Err(error),
    };
    match done.map_err(|error| session.effects.explain(error)) {
        Ok(()) => ExitCode::from(EXIT_DONE),
        Err(error) if is_check && !matches!(error, CtlError::Reported(_)) => {
            ExitCode::from(check::unknown(session.output, &error.to_string()))
        }
        Err(error) => {
            let code = error.exit_code();
            if code != EXIT_DONE && !matches!(error, CtlError::Reported(_)) {
                note(&format!("pgha-ctl: {}", with_hint(&error, hint_command)));
            }
            if let Some(refusal) = error.to_refusal(hint_command).filter(|_| is_operation) {
                // The exit code reports the failure too, for callers that do not read stdout.
                let _ = session.print(&refusal, |_| String::new());
            }
            ExitCode::from(code)
        }
    }
}

/// Prints help and version unchanged, and a usage error on one line like every other error.
fn report_usage_error(error: &clap::Error) -> ExitCode {
    use clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if !error.use_stderr() || error.kind() == DisplayHelpOnMissingArgumentOrSubcommand {
        error.exit();
    }
    let arguments = std::env::args_os().skip(1);
    let arguments: Vec<_> = arguments
        .map(|it| it.to_string_lossy().into_owned())
        .collect();
    let mistake = cli::patronictl::hint(error, &arguments)
        .unwrap_or_else(|| pgha_core::text::format_usage_error(&error.to_string()));
    let usage = CtlError::Usage(format!("{mistake}; see `pgha-ctl --help`"));
    if check::is_check_command(&Cli::command(), std::env::args_os().skip(1)) {
        return ExitCode::from(check::unknown(Output::Table, &usage.to_string()));
    }
    note(&format!("pgha-ctl: {usage}"));
    ExitCode::from(usage.exit_code())
}

async fn run(session: &Session, auth: &CredentialArgs, command: Command) -> Result {
    let submit = async |change, dry| operate::submit_and_print(session, change, dry).await;
    match command {
        Command::Status(args) if args.watch => watch::run(session).await,
        Command::Status(_) => status::run(session).await,
        Command::Watch => watch::run(session).await,
        Command::Top(args) => top::run(session, args.interval).await,
        Command::Topology => topology::run(session).await,
        Command::Wait(args) => wait::run(session, &args).await,
        Command::Switchover(args) if args.plan.at.is_some() || args.plan.cancel => {
            operate::schedule_switchover(session, args.to, &args.plan, args.dry).await
        }
        Command::Switchover(args) => change::switchover(session, args).await,
        Command::Failover(args) => change::failover(session, args).await,
        Command::Quorum { command } => match command {
            QuorumCommand::Show => quorum::show(session).await,
            QuorumCommand::Recover(args) => quorum::recover(session, args).await,
        },
        Command::Rehearse(args) => failover_drill::run(session, &args).await,
        Command::CommitStatusSql => write_out(include_str!("commit_status.sql")),
        Command::Pool => pool::run(session).await,
        Command::History => history::run(session).await,
        Command::Settings { command } => match command {
            SettingsCommand::Show => settings::show(session).await,
            SettingsCommand::Set(args) => settings::set(session, args).await,
            SettingsCommand::Edit(args) => settings::edit(session, args).await,
            SettingsCommand::Apply(args) => settings::apply(session, args).await,
            SettingsCommand::Suggest(args) => settings::sizes::suggest(session, args).await,
            SettingsCommand::History => settings::history(session).await,
        },
        Command::Apply(args) => apply::run(session, &args).await,
        Command::Explain(args) => history::explain(session, args.epoch).await,
        Command::Doctor => doctor::run(session).await,
        Command::Check(args) => check::run(session, &args).await,
        Command::Psql(args) => dsn::psql(session, args).await,
        Command::Upgrade(args) => match args.of {
            Some(UpgradeTarget::Postgres(args)) => major_upgrade::run(session, args).await,
            None => rollout::run(session).await,
        },
        Command::Dsn(args) => dsn::run(session, &args).await,
        Command::Member { command } => member::run(session, command).await,
        Command::Restart(args) => restart::run(session, args).await,
        Command::Work(command) => operate::run_maintenance(session, command).await,
        Command::AcceptCollation(args) => operate::accept_collation(session, args).await,
        Command::Reinit { member, in_place } => operate::reinit(session, member, in_place).await,
        Command::Drain(args) => operate::drain(session, args).await,
        Command::Undrain(args) => submit(Change::Undrain(args.name), args.dry).await,
        Command::Stop(args) => operate::stop(session, args).await,
        Command::Start(args) => operate::start(session, args).await,
        Command::Pause(args) => operate::pause(session, &args).await,
        Command::Resume { yes: _ } => submit(Change::Resume(Nothing {}), DryRun::default()).await,
        Command::DemoteCluster(args) => standby_cluster::demote(session, args).await,
        Command::PromoteCluster(args) => standby_cluster::promote(session, args).await,
        Command::Events(args) if args.follow => events::follow(session).await,
        Command::Events(_) => events::run(session).await,
        Command::Operations { command } => operations::run(session, command).await,
        Command::Restore(args) => restore::run(session, args).await,
        Command::Backup { command } => backup::run(session, command).await,
        Command::Bundle(args) => bundle::run(session, args.file).await,
        Command::Notify {
            command: NotifyCommand::Test,
        } => operate::test_notify(session).await,
        Command::Secret { command } => match command {
            SecretCommand::Status => secret::status(session).await,
            SecretCommand::Rotate(args) => secret::rotate(session, args).await,
        },
        Command::Identity { command } => match command {
            IdentityCommand::New(args) => secret::new_identity(session, auth, args),
            IdentityCommand::Revoke(args) => {
                submit(Change::RevokeIdentity(args.name), args.dry).await
            }
            IdentityCommand::Unrevoke(args) => {
                submit(Change::RestoreIdentity(args.name), args.dry).await
            }
        },
        Command::Completions { shell } => completions(shell),
        Command::Manual { directory } => Ok(clap_mangen::generate_to(Cli::command(), directory)?),
        Command::Version => write_out(&Cli::command().render_version()),
    }
}

fn completions(shell: clap_complete::Shell) -> Result {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "pgha-ctl", &mut script);
    write_out(&String::from_utf8_lossy(&script))
}
