//! `pgha-ctl check`: the findings of `doctor`, in the format of a Nagios or Icinga plugin.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::time::Duration;

use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::Finding;
use serde::Serialize;

use super::doctor;
use crate::cli::CheckArgs;
use crate::error::{CtlError, Result};
use crate::output::{Output, human_bytes, on_one_line};
use crate::session::Session;

/// Monitoring systems kill a plugin after ten seconds, and then get no result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The standard plugin exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum PluginState {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

#[derive(Serialize)]
struct CheckResult {
    state: PluginState,
    text: String,
    /// Performance data, for graphs.
    performance: Vec<String>,
    /// How far each replica is behind, where that is known.
    lag_bytes: BTreeMap<String, u64>,
}

/// Reports the state UNKNOWN. With the usual exit code of a usage error, monitoring would consider
/// the cluster down.
pub(crate) fn unknown(output: Output, why: &str) -> u8 {
    let answer = CheckResult::unknown(why);
    // Without standard output only the exit code is left.
    let _ = output.print(&answer, line);
    answer.state as u8
}

/// Returns true if an invalid command line was meant for `check`.
pub(crate) fn is_check_command(
    cli: &clap::Command,
    arguments: impl Iterator<Item = OsString>,
) -> bool {
    let mut commands = arguments.filter_map(|argument| cli.find_subcommand(argument));
    let command = commands.next();
    command.is_some_and(|command| command.get_name() == "check")
}

pub(crate) async fn run(session: &Session, args: &CheckArgs) -> Result {
    let session = session.with_timeout(session.timeout.min(CHECK_TIMEOUT));
    let found = tokio::time::timeout(CHECK_TIMEOUT, collect(&session)).await;
    let found =
        found.unwrap_or_else(|_| Err(CtlError::TimedOut("no member is reachable".to_owned())));
    let answer = match found {
        Ok((status, findings)) => evaluate(&status, &findings, args),
        Err(error) => CheckResult::unknown(&error.to_string()),
    };
    session.print(&answer, line)?;
    match answer.state {
        PluginState::Ok => Ok(()),
        state => Err(CtlError::Reported(state as u8)),
    }
}

impl CheckResult {
    fn unknown(why: &str) -> Self {
        Self {
            state: PluginState::Unknown,
            text: why.to_owned(),
            performance: Vec::new(),
            lag_bytes: BTreeMap::new(),
        }
    }
}

async fn collect(session: &Session) -> Result<(Status, Vec<Finding>)> {
    let found = doctor::diagnose(session).await?;
    Ok((found.status.into(), found.findings))
}

fn evaluate(status: &Status, findings: &[Finding], args: &CheckArgs) -> CheckResult {
    let is_included = |finding: &&Finding| {
        let is_of_site = finding.check.starts_with("site ");
        let is_named = |name: &String| *name == finding.check || is_of_site && name == "sites";
        !args.ignore.iter().any(is_named)
    };
    let found = findings.iter().filter(is_included).filter_map(|finding| {
        let state = match finding.level.as_str() {
            "problem" => PluginState::Critical,
            "warning" => PluginState::Warning,
            _ => return None,
        };
        Some((state, format!("{}: {}", finding.check, finding.text)))
    });
    let mut found: Vec<(PluginState, String)> = found.collect();
    found.extend(
        status
            .members
            .iter()
            .filter_map(|member| check_lag(member, args)),
    );
    // The worst first: many screens show only the beginning.
    found.sort_by_key(|(state, _)| std::cmp::Reverse(*state));
    let state = found.first().map_or(PluginState::Ok, |(state, _)| *state);
    let text = if found.is_empty() {
        healthy_summary(status)
    } else {
        let texts: Vec<String> = found.into_iter().map(|(_, text)| text).collect();
        texts.join("; ")
    };
    let limit = |limit: Option<u64>| limit.map(|bytes| bytes.to_string()).unwrap_or_default();
    let (warning, critical) = (limit(args.lag_warning), limit(args.lag_critical));
    let lag = status.members.iter().filter_map(|member| {
        let bytes = member.lag_bytes.filter(|_| member.role == "replica")?;
        Some((member.name.clone(), bytes))
    });
    let lag_bytes: BTreeMap<String, u64> = lag.collect();
    let perfdata = lag_bytes.iter();
    let perfdata =
        perfdata.map(|(name, bytes)| format!("'lag_{name}'={bytes}B;{warning};{critical};0"));
    CheckResult {
        state,
        text,
        performance: perfdata.collect(),
        lag_bytes,
    }
}

fn check_lag(member: &Member, args: &CheckArgs) -> Option<(PluginState, String)> {
    let has_limit = args.lag_warning.is_some() || args.lag_critical.is_some();
    if member.role != "replica" || !has_limit {
        return None;
    }
    let Some(lag) = member.lag_bytes else {
        // An unknown lag may exceed any limit.
        let text = format!("replication lag of {} is unknown", member.name);
        return Some((PluginState::Warning, text));
    };
    let is_above = |limit: Option<u64>| limit.is_some_and(|limit| lag > limit);
    let state = if is_above(args.lag_critical) {
        PluginState::Critical
    } else if is_above(args.lag_warning) {
        PluginState::Warning
    } else {
        return None;
    };
    let text = format!("{} is {} behind", member.name, human_bytes(lag));
    Some((state, text))
}

fn healthy_summary(status: &Status) -> String {
    let replicas = status.members.iter();
    let replicas = replicas.filter(|member| member.role == "replica").count();
    match &status.primary {
        Some(primary) => format!("primary: {primary}, replicas: {replicas}"),
        None => status.detail.clone().unwrap_or_default(),
    }
}

/// Formats the result on one line, as only the first is shown. A `|` in the text would start the
/// performance data.
fn line(answer: &CheckResult) -> String {
    let word = format!("{:?}", answer.state).to_uppercase();
    let text = on_one_line(&answer.text).replace('|', "/");
    let mut line = format!("PGHA {word} - {text}");
    if !answer.performance.is_empty() {
        // Writing to a string cannot fail.
        let _ = write!(line, " | {}", answer.performance.join(" "));
    }
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use pgha_proto::v1;

    use super::*;

    fn cluster(lag: Option<u64>) -> Status {
        let member = |name: &str, role: &str, lag_bytes| v1::MemberStatus {
            name: name.to_owned(),
            role: role.to_owned(),
            lag_bytes,
            ..v1::MemberStatus::default()
        };
        Status::from(v1::StatusReply {
            primary: Some("n1".to_owned()),
            members: vec![
                member("n1", "primary", Some(0)),
                member("n2", "replica", lag),
            ],
            ..v1::StatusReply::default()
        })
    }

    fn finding(level: &str, text: &str) -> Finding {
        Finding {
            level: level.to_owned(),
            check: "member n3".to_owned(),
            text: text.to_owned(),
            way_out: String::new(),
        }
    }

    #[test]
    fn the_worst_comes_first_and_all_is_on_one_line() {
        let mut args = CheckArgs {
            lag_warning: Some(1024),
            lag_critical: Some(1 << 30),
            ignore: Vec::new(),
        };
        let render = |args: &CheckArgs, lag, findings: &[Finding]| {
            line(&evaluate(&cluster(Some(lag)), findings, args))
        };
        assert_eq!(
            render(&args, 0, &[finding("ok", "fine")]),
            "PGHA OK - primary: n1, replicas: 1 | 'lag_n2'=0B;1024;1073741824;0\n"
        );
        let found = [finding("warning", "paused"), finding("problem", "a | b\nc")];
        assert_eq!(
            render(&args, 2048, &found),
            "PGHA CRITICAL - member n3: a / b c; member n3: paused; n2 is 2.0 KiB behind | 'lag_n2'=2048B;1024;1073741824;0\n"
        );
        assert!(render(&args, 1 << 31, &[]).starts_with("PGHA CRITICAL - n2 is 2.0 GiB behind"));
        let unknown = line(&evaluate(&cluster(None), &[], &args));
        assert_eq!(unknown, "PGHA WARNING - replication lag of n2 is unknown\n");
        args.ignore = vec!["member n3".to_owned()];
        assert!(render(&args, 0, &found).starts_with("PGHA OK - "));
    }

    #[test]
    fn usage_errors_of_the_check_command_are_recognised() {
        let meant = |line: &str| {
            let arguments = line.split(' ').map(OsString::from);
            is_check_command(&crate::cli::Cli::command(), arguments)
        };
        assert!(meant("--endpoint n1:7400 check --lag-warnig 1GB"));
        assert!(!meant("backup check --now"));
        assert!(!meant("upgrade --check"));
    }
}
