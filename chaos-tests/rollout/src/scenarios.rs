//! Scenarios for a mixed-version cluster: every sequence in which three members can be upgraded,
//! with operations and faults in between. Once all members support a feature level the cluster uses
//! it, and the old binary then refuses a member's store.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use pgha_core::Level;
use serde::Deserialize;

use super::TIMEOUT;
use super::checks::{self, ExpectedChange};
use super::rollout::Rollout;
use super::versions::Version;
use pgha_harness::member::Component;
use pgha_harness::scratch::DirSnapshot;
use pgha_harness::status::Status;
use pgha_harness::{ctl, startup_failure, wait};

use InitialRole::{OneReplica, OtherReplica, Primary};
use Version::{New, Old};

/// The level that a cluster reaches automatically once all members run this checkout's version.
const EXPECTED_LEVEL: u64 = Level::KNOWN.0 as u64;
pub(super) const REPLICAS_FIRST: UpgradeSequence = [OneReplica, OtherReplica, Primary];
pub(super) const PRIMARY_LAST: UpgradeSequence = [OtherReplica, OneReplica, Primary];
pub(super) const PRIMARY_FIRST: UpgradeSequence = [Primary, OneReplica, OtherReplica];
pub(super) const PRIMARY_FIRST_REVERSED: UpgradeSequence = [Primary, OtherReplica, OneReplica];
pub(super) const PRIMARY_SECOND: UpgradeSequence = [OneReplica, Primary, OtherReplica];
pub(super) const PRIMARY_SECOND_REVERSED: UpgradeSequence = [OtherReplica, Primary, OneReplica];

impl Rollout {
    /// Upgrades one member, runs settings changes, switchovers and failovers, then downgrades it.
    pub(super) async fn one_ahead(&mut self) -> anyhow::Result<()> {
        let [first, ahead, other] = self.by_role().await?;
        self.replace_step(&ahead, New).await?;
        self.settings_step(&[&first, &ahead]).await?;
        let by_old = self.ctl(Old, &other)?;
        self.switchover_step(&ahead, &by_old).await?;
        self.settings_step(&[&other, &ahead]).await?;
        self.kill_primary_step(&ahead).await?;
        let primary = self.cluster.primary().await?;
        self.kill_primary_step(&primary).await?;
        if self.cluster.primary().await? != ahead {
            let by_old = self.ctl(Old, &ahead)?;
            self.switchover_step(&ahead, &by_old).await?;
        }
        let by_new = self.ctl(New, &ahead)?;
        self.switchover_step(&other, &by_new).await?;
        self.wait_for_level(self.old_level).await?;
        self.replace_step(&ahead, Old).await?;
        self.settings_step(&[&ahead]).await
    }

    /// Stops a member while all run the old binary, and restarts it after the other two are
    /// upgraded.
    pub(super) async fn one_late(&mut self) -> anyhow::Result<()> {
        let [primary, other, late] = self.by_role().await?;
        let what = format!("{late} stops while all run the old program");
        self.step(&what, ExpectedChange::Nothing, async |rollout| {
            rollout.stop(&late).await
        })
        .await?;
        for name in [&other, &primary] {
            let what = format!("{name} gets the new program, without a quorum meanwhile");
            self.step(&what, ExpectedChange::NoQuorum, async |rollout| {
                rollout.replace(name, New).await
            })
            .await?;
        }
        self.wait_for_level(self.old_level).await?;
        // With one member down, the primary needs the grant of the one that has just started, which
        // waits at first, so the primary may change again. Query each member directly: the other
        // may still have a report from its previous process.
        let both = [primary.clone(), other.clone()];
        wait::until("two members that support the primary", TIMEOUT, || async {
            for name in &both {
                let status: Status = self.cluster.ctl_of(name)?.json(&["status"]).await?;
                let member = status.member(name).context("no such member")?;
                let works = ["running", "streaming"].contains(&member.state.as_str());
                anyhow::ensure!(works && member.supports_primary == Some(true), "{member:?}");
            }
            Ok(())
        })
        .await?;
        self.check_primary_changes(&ExpectedChange::NoQuorum)
            .await?;
        let from = self.cluster.primary().await?;
        let to = if from == other { &primary } else { &other };
        let by_old = self.ctl(Old, to)?;
        self.switchover_step(to, &by_old).await?;
        self.snapshot_step(to).await?;
        let what = format!("{late} comes back with the old program");
        self.step(&what, ExpectedChange::Nothing, async |rollout| {
            rollout.start(&late)
        })
        .await?;
        self.settings_step(&[&late, to]).await?;
        self.wait_for_level(self.old_level).await?;
        self.replace_step(&late, New).await?;
        self.check_level_rises().await?;
        // Compact away the entry that raised the level, so that the old binary learns it only from
        // the snapshot.
        self.snapshot_step(to).await?;
        self.check_old_binary_refuses().await
    }

    /// Changes the settings until a snapshot replaces the Raft log.
    async fn snapshot_step(&mut self, through: &str) -> anyhow::Result<()> {
        let member = self.cluster.grpc_target(through)?;
        let what = "the settings change so often that a snapshot replaces the Raft log";
        self.step(what, ExpectedChange::Nothing, async |_| {
            ctl::force_raft_snapshot(&member, TIMEOUT).await
        })
        .await
    }

    /// Changes the settings through each of these members, with both versions of `pgha-ctl`.
    async fn settings_step(&mut self, through: &[&str]) -> anyhow::Result<()> {
        let what = format!(
            "the settings change through {}, by the old and the new pgha-ctl",
            through.join(" and ")
        );
        self.step(&what, ExpectedChange::Nothing, async |rollout| {
            for name in through {
                for version in [Old, New] {
                    rollout.change_settings(version, name).await?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Sets one pgha setting and one PostgreSQL parameter to new values.
    async fn change_settings(&mut self, version: Version, through: &str) -> anyhow::Result<()> {
        self.changes += 1;
        let wanted = [
            ("read.max_lag", format!("{}MiB", 16 + self.changes)),
            (
                "postgres.parameters.work_mem",
                format!("{}MB", 4 + self.changes),
            ),
        ];
        let set = wanted
            .each_ref()
            .map(|(key, value)| format!("{key}={value}"));
        let ctl = self.ctl(version, through)?;
        let change = ["settings", "set", &set[0], &set[1], "--yes"];
        ctl.run_ok(&change).await?;
        let names = self.running_members();
        wait::until("the change on every member", TIMEOUT, || async {
            let known = checks::agreed_settings(&self.cluster, &names).await?;
            for (key, value) in &wanted {
                let seen = known.values.get(*key);
                anyhow::ensure!(seen == Some(value), "{key} is {seen:?}, not {value}");
            }
            Ok(())
        })
        .await
    }

    /// Kills the primary's whole node, waits for the failover, and restarts the node.
    async fn kill_primary_step(&mut self, primary: &str) -> anyhow::Result<()> {
        let version = self.versions.of(primary);
        let version = version.context("a member without a program")?;
        let what =
            format!("{primary}, primary with the {version} program, is killed and comes back");
        let of = primary.to_owned();
        self.step(&what, ExpectedChange::Death { of }, async |rollout| {
            rollout.cluster.member_mut(primary)?.kill(Component::Node)?;
            let next = rollout.cluster.wait_primary_other_than(primary, TIMEOUT);
            next.await?;
            rollout.start(primary)
        })
        .await
    }
}

/// A member by its role when the rollout begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InitialRole {
    Primary,
    OneReplica,
    OtherReplica,
}

/// The sequence in which the members are upgraded.
type UpgradeSequence = [InitialRole; 3];

impl Rollout {
    /// Upgrades every member. With `handover` an operator switches over before the primary's turn;
    /// otherwise it hands over automatically when it is stopped.
    pub(super) async fn upgrade_all(
        &mut self,
        sequence: UpgradeSequence,
        handover: bool,
    ) -> anyhow::Result<()> {
        let [primary, one, other] = self.by_role().await?;
        for (turn, part) in sequence.into_iter().enumerate() {
            let name = match part {
                Primary => &primary,
                OneReplica => &one,
                OtherReplica => &other,
            };
            self.check_advice().await?;
            if handover && part == Primary {
                let ctl = self.ctl(New, &one)?;
                self.switchover_step(&one, &ctl).await?;
            }
            self.replace_step(name, New).await?;
            // Scripts continue with the next member only if `doctor` passes.
            let ctl = self.ctl(New, name)?;
            wait::until("`doctor` to pass", TIMEOUT, || ctl.run_ok(&["doctor"])).await?;
            if turn + 1 < sequence.len() {
                self.wait_for_level(self.old_level).await?;
            }
        }
        self.check_advice().await?;
        self.check_level_rises().await
    }
}

impl Rollout {
    /// Gives each member the secret along with the new binary, which closes the cluster.
    pub(super) async fn upgrade_and_require_secret(&mut self) -> anyhow::Result<()> {
        let pgha = &self.versions.binaries(New).pgha;
        let generated = Command::new(pgha).args(["secret", "new"]).output()?;
        anyhow::ensure!(generated.status.success(), "{generated:?}");
        let secret = self.cluster.scratch.path().join("secret");
        self.cluster
            .account
            .write_file(&secret, &generated.stdout, 0o600)?;
        for member in &mut self.cluster.members {
            // Use a variable, because the old binary would reject an unknown flag.
            let file = ("PGHA_SECRET_FILE".to_owned(), secret.display().to_string());
            member.environment.push(file);
        }
        self.upgrade_all(REPLICAS_FIRST, true).await?;
        let primary = self.cluster.primary().await?;
        let ctl = self.ctl(New, &primary)?;
        let is_closed = async || {
            let settings: serde_json::Value = ctl.json(&["settings", "show"]).await?;
            anyhow::ensure!(settings["values"]["require_secret"] == "true");
            Ok(())
        };
        self.step(
            "the cluster asks for its secret",
            ExpectedChange::Nothing,
            async |_| wait::until("require_secret", TIMEOUT, is_closed).await,
        )
        .await
    }
}

#[derive(Debug, Deserialize)]
struct Advice {
    done: bool,
    next: Option<String>,
    next_is_primary: bool,
}

impl Rollout {
    /// Waits until `upgrade --check` names a member with the old binary, and the primary only if no
    /// other is left. Skipped if both binaries have the same version number.
    async fn check_advice(&self) -> anyhow::Result<()> {
        if !self.versions.differ {
            return Ok(());
        }
        let primary = self.cluster.primary().await?;
        let names = self.cluster.names().into_iter();
        let old: Vec<String> = names
            .filter(|name| self.versions.of(name) == Some(Old))
            .collect();
        wait::until("advice on the next member", TIMEOUT, || async {
            let ctl = self.cluster.ctl();
            let advice: Advice = ctl.json(&["upgrade", "--check"]).await?;
            let fits = match &advice.next {
                None => old.is_empty() && advice.done,
                Some(next) => {
                    old.contains(next)
                        && (*next == primary) == (old.len() == 1 && old.contains(&primary))
                        && advice.next_is_primary == (*next == primary)
                }
            };
            anyhow::ensure!(fits, "{advice:?}, but the old program is on {old:?}");
            Ok(())
        })
        .await
    }
}

impl Rollout {
    /// Waits until every running member reports this level. Members with the old binary know no
    /// level above their own.
    pub(super) async fn wait_for_level(&self, expected: u64) -> anyhow::Result<()> {
        for name in self.running_members() {
            let ctl = self.ctl(New, &name)?;
            wait::until(&format!("level {expected} on {name}"), TIMEOUT, || async {
                let status: Status = ctl.json(&["status"]).await?;
                let level = status.feature_level.context("no feature level")?;
                anyhow::ensure!(level == expected, "{name} tells level {level}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Checks that the level rises once all members are upgraded, and that the old binary then
    /// refuses to start.
    pub(super) async fn check_level_rises(&mut self) -> anyhow::Result<()> {
        self.wait_for_level(EXPECTED_LEVEL).await?;
        self.check_old_binary_refuses().await
    }

    /// If the level has risen, starts the old binary on a replica's directory and checks that it
    /// refuses.
    pub(super) async fn check_old_binary_refuses(&mut self) -> anyhow::Result<()> {
        if EXPECTED_LEVEL <= self.old_level {
            return Ok(());
        }
        let primary = self.cluster.primary().await?;
        let mut replicas = self
            .running_members()
            .into_iter()
            .filter(|name| *name != primary);
        let name = replicas.next().context("no replica")?;
        let what = format!("{name} refuses the old program, and starts with the new one");
        let member = self.cluster.member(&name)?;
        let paths = [
            member.raft_directory().join("store"),
            member.postgres_directory(),
        ];
        let first = paths.each_ref().map(fs::metadata);
        self.step(&what, ExpectedChange::Nothing, async |rollout| {
            rollout.stop(&name).await?;
            let member = rollout.cluster.member(&name)?;
            let directories = [member.raft_directory(), member.postgres_directory()];
            let before = files(&directories)?;
            let arguments = [&["run".to_owned()], &member.flags[..]].concat();
            let old = &rollout.versions.binaries(Old).pgha;
            let refused = startup_failure::run(&rollout.cluster.account, old, &arguments).await?;
            refused.assert_fatal_error(1, &["newer version of pgha", "Nothing was changed"])?;
            before.assert_same_as(&files(&directories)?)?;
            rollout.start(&name)
        })
        .await?;
        // A store or data directory that the new binary could not use would have been moved aside
        // and recreated.
        for (path, first) in paths.iter().zip(first) {
            let same = first?.ino() == fs::metadata(path)?.ino();
            anyhow::ensure!(same, "{} was made anew", path.display());
        }
        Ok(())
    }
}

/// Returns a member's files, except those that the old binary may write before it refuses.
fn files(directories: &[PathBuf]) -> anyhow::Result<DirSnapshot> {
    DirSnapshot::of_filtered(directories, |path, metadata| {
        // The lock names the process that has the store open. The store's database rewrites its
        // files whenever it is opened; starting the new binary shows whether its contents survived.
        let is_written = path.ends_with("lock")
            || path
                .ancestors()
                .any(|above| above.ends_with("raft/store/log"));
        !metadata.is_dir() && !is_written
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_sequences_cover_all_permutations() {
        let sequences = BTreeSet::from([
            REPLICAS_FIRST,
            PRIMARY_LAST,
            PRIMARY_FIRST,
            PRIMARY_FIRST_REVERSED,
            PRIMARY_SECOND,
            PRIMARY_SECOND_REVERSED,
        ]);
        assert_eq!(sequences.len(), 6);
        for mut sequence in sequences {
            sequence.sort_unstable();
            assert_eq!(sequence, [Primary, OneReplica, OtherReplica]);
        }
    }

    #[test]
    fn changed_added_and_removed_files_are_detected() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().to_owned();
        fs::create_dir_all(path.join("raft/store/log"))?;
        fs::write(path.join("raft/store/tip"), "1")?;
        let content = || files(std::slice::from_ref(&path));
        let before = content()?;
        fs::write(path.join("lock"), "77")?;
        fs::write(path.join("raft/store/log/db"), "77")?;
        before.assert_same_as(&content()?)?;
        fs::write(path.join("raft/store/tip"), "12")?;
        assert!(before.assert_same_as(&content()?).is_err());
        let before = content()?;
        fs::write(path.join("raft/store/opening"), "")?;
        let with = content()?;
        assert!(before.assert_same_as(&with).is_err());
        assert!(with.assert_same_as(&before).is_err());
        Ok(())
    }
}
