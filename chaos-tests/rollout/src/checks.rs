//! The checks after every rollout step: the primary changes only as expected, no member logs an
//! error, and all members have the same settings, applied to PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use serde::Deserialize;

use pgha_harness::cluster::Cluster;
use pgha_harness::member::Member;
use pgha_harness::status::HistoryEntry;

/// The error level as it appears in a log line.
const ERROR: &str = " ERROR ";
const PARAMETER: &str = "postgres.parameters.";

/// The change of primary that a step is expected to cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ExpectedChange {
    /// No change. Any change would indicate a lost lease.
    Nothing,
    /// A handover without data loss, to the named member if there is one.
    Handover {
        /// The old primary.
        from: String,
        /// The required new primary.
        to: Option<String>,
    },
    /// The primary's whole node is killed.
    Death {
        /// The old primary.
        of: String,
    },
    /// Two of three members stop: without a quorum there is no primary, and any may be the next.
    NoQuorum,
}

impl ExpectedChange {
    /// Returns true if the step may lose acknowledged commits.
    pub(super) const fn may_lose_commits(&self) -> bool {
        matches!(self, Self::Death { .. } | Self::NoQuorum)
    }

    /// Fails unless the changes of primary are the expected ones.
    pub(super) fn check(&self, changes: &[HistoryEntry]) -> anyhow::Result<()> {
        let as_expected = match (self, changes) {
            (Self::NoQuorum, _) | (Self::Nothing, []) => true,
            (Self::Handover { from, to }, [change]) => {
                change.cause == "switchover"
                    && change.previous_primary.as_ref() == Some(from)
                    && to.as_ref().is_none_or(|to| change.primary == *to)
                    && change.lost_bytes.unwrap_or(0) == 0
            }
            (Self::Death { of }, [change]) => change.previous_primary.as_ref() == Some(of),
            _ => false,
        };
        anyhow::ensure!(
            as_expected,
            "ordered of the primary: {self:?}, but the journal has {}",
            describe_changes(changes)
        );
        Ok(())
    }
}

fn describe_changes(changes: &[HistoryEntry]) -> String {
    if changes.is_empty() {
        return "no change".to_owned();
    }
    let change = |change: &HistoryEntry| {
        let HistoryEntry {
            epoch,
            primary,
            cause,
            ..
        } = change;
        let before = change.previous_primary.as_deref().unwrap_or("no primary");
        format!("epoch {epoch} from {before} to {primary}, cause {cause}")
    };
    changes.iter().map(change).collect::<Vec<_>>().join("; ")
}

/// How far each log was read.
#[derive(Debug, Default)]
pub(super) struct Logs(BTreeMap<String, usize>);

impl Logs {
    /// Returns the errors logged since the last call, each prefixed with its member's name.
    pub(super) fn new_errors(&mut self, cluster: &Cluster) -> Vec<String> {
        let errors_of = |member: &Member| {
            let text = member.log_text();
            let read = self.0.insert(member.name.clone(), text.len());
            errors(text.get(read.unwrap_or(0)..).unwrap_or(&text))
                .map(|line| format!("{}: {line}", member.name))
                .collect::<Vec<_>>()
        };
        cluster.members.iter().flat_map(errors_of).collect()
    }
}

fn errors(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.contains(ERROR))
}

/// The output of `pgha-ctl settings show --output json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Settings {
    /// Rises with each change.
    pub(super) version: u64,
    /// All settings, by key.
    pub(super) values: BTreeMap<String, String>,
}

/// Returns the settings. Fails unless all these members agree on them and have applied them to
/// PostgreSQL.
pub(super) async fn agreed_settings(
    cluster: &Cluster,
    names: &BTreeSet<String>,
) -> anyhow::Result<Settings> {
    let mut first: Option<(&String, Settings)> = None;
    for name in names {
        let mut known: Settings = cluster.ctl_of(name)?.json(&["settings", "show"]).await?;
        // This default is not stored, and each member shows and applies that of its version.
        if let Some(age) = known.values.get_mut("read.max_age").filter(|it| *it == "0") {
            "30s".clone_into(age);
        }
        check_parameters_applied(cluster, name, &known).await?;
        let (other, expected) = first.get_or_insert_with(|| (name, known.clone()));
        anyhow::ensure!(
            known == *expected,
            "the settings of {name} are {known:?}, those of {other} {expected:?}"
        );
    }
    Ok(first.context("there is no member")?.1)
}

/// Checks that PostgreSQL uses the parameters. Works only for those that need no restart and are
/// shown as they were set.
async fn check_parameters_applied(
    cluster: &Cluster,
    name: &str,
    settings: &Settings,
) -> anyhow::Result<()> {
    let server = cluster.direct(name)?;
    for (key, expected) in &settings.values {
        let Some(parameter) = key.strip_prefix(PARAMETER) else {
            continue;
        };
        let sql = format!("SELECT current_setting('{parameter}')");
        let seen: String = server.value(&sql).await?;
        anyhow::ensure!(
            seen == *expected,
            "{parameter} is {seen} on {name}, and was set to {expected}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(cause: &str) -> HistoryEntry {
        HistoryEntry {
            cause: cause.to_owned(),
            ..HistoryEntry::example(2, None)
        }
    }

    fn handover(from: &str, to: Option<&str>) -> ExpectedChange {
        ExpectedChange::Handover {
            from: from.to_owned(),
            to: to.map(str::to_owned),
        }
    }

    #[test]
    fn an_unexpected_change_of_primary_fails() {
        assert!(ExpectedChange::Nothing.check(&[]).is_ok());
        let found = ExpectedChange::Nothing.check(&[change("lease_expired")]);
        let found = found.map_err(|error| error.to_string());
        assert!(found.is_err_and(|text| text.contains("from n1 to n2, cause lease_expired")));
    }

    #[test]
    fn a_handover_is_one_switchover_to_the_requested_member() {
        let planned = || vec![change("switchover")];
        for (from, to, changes, is_expected) in [
            ("n1", None, planned(), true),
            ("n1", Some("n2"), planned(), true),
            ("n1", Some("n3"), planned(), false),
            ("n3", None, planned(), false),
            ("n1", None, vec![], false),
            ("n1", None, vec![change("released")], false),
            ("n1", None, [planned(), planned()].concat(), false),
        ] {
            let result = handover(from, to).check(&changes);
            assert_eq!(result.is_ok(), is_expected, "{from} {to:?} {changes:?}");
        }
    }

    #[test]
    fn only_a_primary_that_was_killed_may_be_replaced() {
        let death = |of: &str| ExpectedChange::Death { of: of.to_owned() };
        assert!(death("n1").check(&[change("lease_expired")]).is_ok());
        assert!(death("n3").check(&[change("lease_expired")]).is_err());
    }

    #[test]
    fn only_lines_of_level_error_count() {
        let text = "2026-12-21T15:38:47Z  WARN no quorum\n\
            2026-12-21T15:38:48Z ERROR the Raft store failed\n\
            2026-12-21T15:38:49Z  INFO done error=none\n";
        let found: Vec<_> = errors(text).collect();
        assert_eq!(found, ["2026-12-21T15:38:48Z ERROR the Raft store failed"]);
    }
}
