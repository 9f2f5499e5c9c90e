//! Runs one short seed, and checks that the campaign keeps up with the commands of `pgha-ctl`.

use std::process::Command;

use anyhow::ensure;
use pgha_harness::cgroup::Freezer;
use pgha_harness::interface::BinaryRunner;
use pgha_harness::process::run_ok;
use pgha_harness::{netns, skip};

const CAMPAIGN: &str = env!("CARGO_BIN_EXE_pgha-campaign");

/// The commands that no action runs, by reason.
const NOT_IN_THE_CAMPAIGN: &[(&str, &[&str])] = &[
    (
        "it only reads the cluster's state",
        &[
            "backup list",
            "backup show",
            "bundle",
            "check",
            "doctor",
            "dsn",
            "events",
            "explain",
            "history",
            "member list",
            "operations",
            "operations list",
            "pool",
            "quorum show",
            "secret status",
            "settings history",
            "settings show",
            "status",
            "top",
            "topology",
            "upgrade",
            "wait",
            "watch",
        ],
    ),
    (
        "it contacts no member",
        &[
            "commit-status-sql",
            "completions",
            "identity new",
            "version",
        ],
    ),
    ("it only starts a client", &["psql"]),
    ("it sends a message, and changes nothing", &["notify test"]),
    (
        "it sizes each cluster for the whole machine; it submits its values as `settings set` does",
        &["settings suggest"],
    ),
    (
        "it discards acknowledged commits by design, which the oracles do not model",
        &["quorum recover"],
    ),
    (
        "a major upgrade starts a new WAL history, which the ledger cannot compare with the old one",
        &[
            "upgrade postgres accept",
            "upgrade postgres back",
            "upgrade postgres cancel",
            "upgrade postgres compare",
            "upgrade postgres cutover",
        ],
    ),
];

#[test]
fn every_command_is_in_the_campaign_or_has_a_reason() -> anyhow::Result<()> {
    let list = run_ok(Command::new(CAMPAIGN).arg("--list"))?;
    let actions = list.lines().filter_map(|line| line.split_once(": "));
    let covered: Vec<_> = actions
        .flat_map(|(_, commands)| commands.split(", "))
        .collect();
    let commands = BinaryRunner::find()?.runnable_commands("pgha-ctl")?;
    let mut commands: Vec<_> = commands
        .iter()
        .filter_map(|it| it.strip_prefix("pgha-ctl "))
        .collect();
    ensure!(
        commands.contains(&"backup now"),
        "the help was not understood: {commands:?}"
    );
    for (reason, excluded) in NOT_IN_THE_CAMPAIGN {
        let both = excluded.iter().find(|command| covered.contains(command));
        ensure!(
            both.is_none(),
            "{both:?} has an action, but is excluded because {reason}"
        );
        commands.retain(|command| !excluded.contains(command));
    }
    commands.retain(|command| !covered.contains(command));
    ensure!(
        commands.is_empty(),
        "add an action for {commands:?}, or a reason to NOT_IN_THE_CAMPAIGN"
    );
    Ok(())
}

#[test]
fn a_short_seed_is_clean() -> anyhow::Result<()> {
    if let Some(reason) = netns::unavailable_reason().or_else(Freezer::unavailable_reason) {
        skip::report("a_short_seed_is_clean", reason);
        return Ok(());
    }
    let status = Command::new(CAMPAIGN)
        .args(["--seed", "1", "--minutes", "0.4"])
        .args(["--only", "sync,secret,tls,pooler,kept-sessions,consumer"])
        .args(["--logs", concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign")])
        .status()?;
    ensure!(status.success(), "the campaign failed: see its output");
    Ok(())
}
