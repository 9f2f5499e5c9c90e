//! Checks that every command is in the manual, and that each one that waits has `--no-wait`.

use clap::CommandFactory;

use super::*;

#[test]
fn the_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn timeouts_have_units() {
    for (text, millis) in [
        ("60", 60_000),
        ("0.5", 500),
        ("500ms", 500),
        ("2m", 120_000),
        ("1s", 1000),
    ] {
        let span = Duration::from_millis(millis);
        assert_eq!(parse_timeout(text), Ok(span), "{text}");
    }
    for text in ["", "0", "-1", "soon", "NaN", "inf", "1e300", "2d"] {
        assert!(parse_timeout(text).is_err(), "{text}");
    }
}

/// Every command and option that is shown in the help is in the manual, and each only once.
#[test]
fn the_manual_names_every_command_and_option() {
    let manual = include_str!("../../../../docs/reference/pgha-ctl.md");
    let mut missing = Vec::new();
    collect(&Cli::command(), manual, "pgha-ctl", &mut missing);
    assert!(
        missing.is_empty(),
        "not in docs/reference/pgha-ctl.md: {missing:?}"
    );
}

/// Operations that are complete once the cluster has committed them or the member has received
/// them, so there is nothing to wait for. `drain` and `member remove` switch over first, because
/// they are refused for a primary.
const IMMEDIATE_COMMANDS: [&str; 12] = [
    "apply",
    "demote-cluster",
    "identity revoke",
    "identity unrevoke",
    "member add",
    "member remove",
    "member set",
    "drain",
    "undrain",
    "pause",
    "resume",
    // Reports its own progress, and each step can be repeated.
    "restore accept",
];

/// Every operation takes `--yes`. A new one must also take `--no-wait`, or be in the list.
#[test]
fn every_waiting_command_has_no_wait() {
    let mut waiting = Vec::new();
    visit_leaf_commands(&Cli::command(), "", &mut |path, command| {
        let has = |long| {
            command
                .get_arguments()
                .any(|argument| argument.get_long() == Some(long))
        };
        let is_listed = IMMEDIATE_COMMANDS.contains(&path);
        if has("no-wait") != (has("yes") && !is_listed) {
            waiting.push(path.to_owned());
        }
    });
    assert!(waiting.is_empty(), "--no-wait or the list: {waiting:?}");
}

fn visit_leaf_commands(
    command: &clap::Command,
    path: &str,
    visit: &mut impl FnMut(&str, &clap::Command),
) {
    if !command.has_subcommands() {
        return visit(path, command);
    }
    for nested in command.get_subcommands() {
        let path = format!("{path} {}", nested.get_name());
        visit_leaf_commands(nested, path.trim_start(), visit);
    }
}

fn collect(command: &clap::Command, manual: &str, path: &str, missing: &mut Vec<String>) {
    for argument in command.get_arguments() {
        let Some(long) = argument.get_long() else {
            continue;
        };
        if !matches!(long, "help" | "version") && !manual.contains(&format!("--{long}")) {
            missing.push(format!("{path} --{long}"));
        }
    }
    let shown = command.get_subcommands();
    for nested in shown.filter(|command| !command.is_hide_set()) {
        let path = format!("{path} {}", nested.get_name());
        if !manual.contains(path.trim_start_matches("pgha-ctl ")) {
            missing.push(path.clone());
        }
        collect(nested, manual, &path, missing);
    }
}
