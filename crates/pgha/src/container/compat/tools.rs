//! Replacements for the commands that users and probes of legacy images run in the container. The
//! image has a one-line wrapper at each old path, which calls `pgha container`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use super::ctl::{Ctl, Status};
use super::node::PORT;
use super::startup_tasks;

/// The exit code of `pg_ctl status` when no server is running.
const EXIT_NOT_RUNNING: u8 = 3;

/// Runs the named tool.
pub(in crate::container) fn run(program: &str, arguments: &[OsString]) -> ExitCode {
    let args = arguments.iter().map(|word| word.to_string_lossy());
    let args: Vec<_> = args.collect();
    let args: Vec<&str> = args.iter().map(|word| &**word).collect();
    let ctl = Ctl::local(PORT);
    match program {
        startup_tasks::COMMAND_NAME => startup_tasks::run(),
        "pg_ctl" => pg_ctl(&ctl, &args),
        "repmgr" => match args[..] {
            ["cluster", "show", ..] => exit_code(ctl.run(&["status"])),
            ["standby", "promote" | "switchover", ..] => promote(&ctl, ctl.status()),
            _ => refuse(
                "this image does not include repmgr: see `pgha-ctl --help` for equivalent commands",
            ),
        },
        "get_repmgr_schema" => refuse(
            "this image does not include repmgr or its nodes table: list the nodes with `pgha-ctl status`",
        ),
        // A primary that the others do not follow has already fenced itself.
        "is_major_master.sh" => report_check(ctl.status().is_some(), "sidecar is responding"),
        "has_write_node.sh" => {
            let has_primary = |status: Status| status.quorum && status.primary.is_some();
            report_check(
                ctl.status().is_some_and(has_primary),
                "cluster has a primary",
            )
        }
        "has_enough_backends.sh" => {
            let given = args.first().map(|word| (*word).to_owned());
            let wanted = given.or_else(|| std::env::var("REQUIRE_MIN_BACKENDS").ok());
            let wanted = wanted.and_then(|text| text.trim().parse().ok());
            let wanted: usize = wanted.unwrap_or(0);
            let found = ctl.status().map_or(0, |status| status.serving_count());
            let what = format!("enough servers ({found} running, {wanted} required)");
            report_check(found >= wanted, &what)
        }
        _ => refuse(&format!("unknown command {program}")),
    }
}

fn report_check(holds: bool, what: &str) -> ExitCode {
    println!("{what}: {}", if holds { "yes" } else { "no" });
    match holds {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn refuse(text: &str) -> ExitCode {
    eprintln!("pgha: {text}");
    ExitCode::FAILURE
}

fn exit_code(done: std::io::Result<ExitStatus>) -> ExitCode {
    match done {
        Ok(status) => ExitCode::from(u8::try_from(status.code().unwrap_or(1)).unwrap_or(1)),
        Err(error) => refuse(&format!("pgha-ctl: {error}")),
    }
}

/// Emulates `pg_ctl` for the server that pgha manages. Other data directories go to the real
/// `pg_ctl`.
fn pg_ctl(ctl: &Ctl, args: &[&str]) -> ExitCode {
    let mode = args.iter().find(|word| MODES.contains(word));
    let volume = std::env::var("PGDATA").unwrap_or_default();
    let mut directory = None;
    for (index, word) in args.iter().enumerate() {
        match *word {
            "-D" | "--pgdata" => directory = args.get(index + 1).copied(),
            word => {
                let long = word.strip_prefix("--pgdata=");
                directory = long.or_else(|| word.strip_prefix("-D")).or(directory);
            }
        }
    }
    let is_another = directory.is_some_and(|given| !Path::new(given).starts_with(&volume));
    let status = ctl.status();
    let (Some(mode), Some(status), false) = (mode, status, is_another) else {
        return exec_real_pg_ctl(args);
    };
    let me = status.answered_by.clone();
    match *mode {
        "promote" => promote(ctl, Some(status)),
        "status" => match status.state(&me) {
            Some(state @ ("running" | "streaming" | "promoting")) => {
                println!("pg_ctl: server is running ({me}, {state})");
                ExitCode::SUCCESS
            }
            _ => {
                println!("pg_ctl: no server running");
                ExitCode::from(EXIT_NOT_RUNNING)
            }
        },
        "reload" => exit_code(ctl.run(&["reload", &me])),
        mode => refuse(&format!(
            "this PostgreSQL server is managed by pgha: use `pgha-ctl {mode} {me}`"
        )),
    }
}

const MODES: [&str; 6] = ["promote", "status", "reload", "restart", "stop", "start"];

fn exec_real_pg_ctl(args: &[&str]) -> ExitCode {
    let major = std::env::var("PG_MAJOR").unwrap_or_default();
    let program = format!("/usr/lib/postgresql/{major}/bin/pg_ctl");
    let error = Command::new(&program).args(args).exec();
    refuse(&format!("could not run {program}: {error}"))
}

/// Promotes this container's member by switchover or failover, depending on the cluster's state.
fn promote(ctl: &Ctl, status: Option<Status>) -> ExitCode {
    let Some(status) = status else {
        return refuse("the sidecar in this container is not responding");
    };
    let me = status.answered_by.as_str();
    if !status.quorum {
        let id = status.cluster_id.as_deref().unwrap_or("CLUSTER_ID");
        return refuse(&format!(
            "no quorum: the unreachable members may still have a primary. Start them. Only if \
             they are permanently lost, run:\n\
             pgha-ctl quorum recover --confirm {id}"
        ));
    }
    let is_up = |name: &str| matches!(status.state(name), Some("running" | "streaming"));
    let operation = match status.primary.as_deref() {
        Some(primary) if primary == me => {
            return refuse("pg_ctl: cannot promote server; server is not in standby mode");
        }
        Some(primary) if is_up(primary) => "switchover",
        _ => "failover",
    };
    println!("pgha-ctl {operation} --to {me}");
    exit_code(ctl.run(&[operation, "--to", me, "--yes"]))
}
