//! Runs `pgha-ctl` as an operator does, and records each mutating command.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use pgha_harness::ctl::{CommandOutput, Ctl};
use pgha_harness::wait;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::journal::{Invocation, Outcome, Period};
use crate::reports::{Finding, Operation};
use crate::world::{Host, TIMEOUT, World};

pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The script in the cluster's directory that `settings edit` runs.
pub(crate) const EDITOR: &str = "editor";

/// `pgha-ctl` for one cluster.
pub(crate) struct Operator<'a> {
    world: &'a World<'a>,
    ctl: Ctl,
}

impl World<'_> {
    /// Each call prefers a different member.
    pub(crate) fn operator(&self) -> Operator<'_> {
        self.operator_at(&self.hosts[self.serial() as usize % self.hosts.len()])
    }

    pub(crate) fn operator_at(&self, first: &Host) -> Operator<'_> {
        let mut ctl = self.cluster.borrow().ctl();
        ctl.endpoints.rotate_left(first.index);
        // During a rotation, all members accept the secret that was written last.
        let files = self.hosts.iter().map(|host| self.secret_file(host));
        let written = files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file)));
        ctl.secret = written.max().map(|(_, file)| file);
        Operator { world: self, ctl }
    }

    pub(crate) fn standby_operator(&self) -> anyhow::Result<Operator<'_>> {
        let mut ctl = self.standby.as_ref().context("no standby cluster")?.ctl();
        ctl.namespace = self.cluster.borrow().client().cloned();
        Ok(Operator { world: self, ctl })
    }

    pub(crate) fn secret_file(&self, host: &Host) -> std::path::PathBuf {
        self.root.join(format!("{}.secret", host.name))
    }

    /// The command that makes the standby cluster follow this cluster.
    pub(crate) fn demote_command(&self) -> String {
        let ports = self
            .data_hosts()
            .iter()
            .map(|host| host.port.address.to_string());
        self.demote_to(&ports.collect::<Vec<_>>().join(","))
    }

    pub(crate) fn demote_to(&self, source: &str) -> String {
        format!(
            "demote-cluster --yes --user postgres --password-file {}/password --source {source}",
            self.root.display()
        )
    }
}

impl Operator<'_> {
    async fn output(&self, line: &str, user: &str) -> anyhow::Result<CommandOutput> {
        let words: Vec<_> = ["--output", "json"]
            .into_iter()
            .chain(line.split_whitespace())
            .collect();
        let mut command = tokio::process::Command::from(self.ctl.command(&words));
        command
            .env("SUDO_USER", user)
            .env("VISUAL", self.world.root.join(EDITOR));
        command.stdin(Stdio::null()).kill_on_drop(true);
        let output = CommandOutput::from(command.output().await?);
        if ![0, 1, 3, 4].contains(&output.code) || output.stderr.contains("panicked") {
            let text = format!("`{line}` crashed or is invalid: {output:?}");
            self.world.journal.violation("processes", text);
        }
        Ok(output)
    }

    /// Runs a read-only command.
    pub(crate) async fn query<T: DeserializeOwned>(&self, line: &str) -> anyhow::Result<T> {
        let output = self
            .output(&format!("--timeout 15 {line}"), "viewer")
            .await?;
        serde_json::from_str(&output.stdout)
            .with_context(|| format!("`{line}` printed: {}", output.stderr.trim()))
    }

    /// The status, unless the member that answered has no quorum and may be outdated.
    pub(crate) async fn status(&self) -> anyhow::Result<Value> {
        let status: Value = self.query("status").await?;
        anyhow::ensure!(status["quorum"] == true, "no quorum");
        Ok(status)
    }

    /// Runs `pgha-ctl wait` until it succeeds, and returns the status.
    pub(crate) async fn wait_healthy(&self) -> anyhow::Result<Value> {
        wait::until("a healthy cluster", TIMEOUT, || self.query("wait")).await
    }

    pub(crate) async fn current_findings(&self) -> anyhow::Result<Vec<Finding>> {
        let (journal, sent) = (self.world.journal, self.world.journal.clock.now());
        let mut findings: Vec<Finding> = self.query("doctor").await?;
        if findings.iter().any(Finding::claims_writes) {
            let period = Period::new(sent, journal.clock.now());
            journal.writable_claims.borrow_mut().push(period);
        }
        findings.retain(Finding::is_current);
        Ok(findings)
    }

    pub(crate) async fn operations(&self) -> anyhow::Result<Vec<Operation>> {
        match self.world.has_operations {
            true => self.query("operations list").await,
            false => Ok(Vec::new()),
        }
    }

    pub(crate) async fn run(&self, line: &str) -> anyhow::Result<Invocation> {
        self.run_at_most(line, Duration::MAX).await
    }

    /// Repeats a command until it is done.
    pub(crate) async fn insist(&self, line: &str) -> anyhow::Result<Invocation> {
        wait::until(line, TIMEOUT, || async {
            let invocation = self.run(line).await?;
            if !invocation.is_done() {
                tokio::time::sleep(RETRY_INTERVAL).await;
                anyhow::bail!("{}", invocation.result);
            }
            Ok(invocation)
        })
        .await
    }

    /// Runs a mutating command. After `limit` it is killed, as by a lost SSH session, and the
    /// operator follows its operation instead.
    pub(crate) async fn run_at_most(
        &self,
        line: &str,
        limit: Duration,
    ) -> anyhow::Result<Invocation> {
        let journal = self.world.journal;
        let index = journal.invocations.borrow().len();
        let mut invocation = Invocation {
            user: format!("op{index}"),
            line: line.trim().to_owned(),
            period: Period::since(journal.clock.now()),
            ..Invocation::default()
        };
        journal.invocations.borrow_mut().push(invocation.clone());
        journal.log(format_args!("  {invocation} via {}", self.ctl.endpoints[0]));
        let hosts = self.world.data_hosts().iter();
        let before: Vec<_> = hosts
            .filter_map(|host| Some((host, host.postmaster()?)))
            .collect();
        let output = match tokio::time::timeout(limit, self.output(line, &invocation.user)).await {
            Ok(output) => Some(output?),
            Err(_) => self.follow(&invocation).await?,
        };
        invocation.period.until = journal.clock.now();
        let exited = before
            .iter()
            .filter(|(_, postmaster)| !postmaster.is_running());
        invocation.exited = exited.map(|(host, _)| host.name.clone()).collect();
        if let Some(output) = output {
            self.interpret(&mut invocation, &output);
        }
        journal.count(
            &format!("commands {:?}", invocation.outcome).to_lowercase(),
            1,
        );
        journal.invocations.borrow_mut()[index] = invocation.clone();
        Ok(invocation)
    }

    /// Follows the operation of a killed command, and returns its result if that is the command's.
    async fn follow(&self, killed: &Invocation) -> anyhow::Result<Option<CommandOutput>> {
        /// The cluster runs all steps of these commands, so they need no client.
        const RUN_BY_THE_CLUSTER: [&str; 9] = [
            "restart",
            "upgrade",
            "reinit",
            "rehearse",
            "switchover",
            "failover",
            "stop",
            "start",
            "backup",
        ];
        self.world
            .journal
            .log(format_args!("  {killed} was killed"));
        self.world.journal.count("commands killed", 1);
        let operations = self.operations().await.unwrap_or_default();
        let own = operations.iter().find(|it| killed.is_requester(&it.by));
        let continues = RUN_BY_THE_CLUSTER
            .iter()
            .any(|name| killed.line.starts_with(name));
        let Some(Operation { id, .. }) = own.filter(|_| continues) else {
            return Ok(None);
        };
        let output = self
            .output(&format!("operations follow {id}"), "viewer")
            .await?;
        // A refusal without the id is that of `follow` itself.
        let result: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        Ok((output.code == 0 || result["operation"] == **id).then_some(output))
    }

    fn interpret(&self, invocation: &mut Invocation, output: &CommandOutput) {
        let journal = self.world.journal;
        let results = serde_json::Deserializer::from_str(&output.stdout).into_iter();
        let result: Value = results.map_while(Result::ok).last().unwrap_or_default();
        // Settings and drills print a report instead of an outcome.
        invocation.outcome = match (output.code, result["outcome"].as_str()) {
            (0, Some("done") | None) => Outcome::Done,
            (1..=3, Some("refused")) | (3, None) => Outcome::Refused,
            (1, Some("failed") | None) => Outcome::Failed,
            (0, Some("submitted")) | (4, Some("unknown") | None) => Outcome::Unknown,
            _ => {
                let text =
                    format!("the exit code of {invocation} contradicts its result: {output:?}");
                journal.violation("outcomes", text);
                Outcome::Unknown
            }
        };
        let text = result["text"]
            .as_str()
            .or_else(|| result["stopped"].as_str());
        let text = text
            .or_else(|| output.stderr.lines().last())
            .unwrap_or_default();
        let reason = result["reason"].as_str().unwrap_or_default();
        journal.log(format_args!(
            "  {invocation}: {:?} {reason}: {text:.300}",
            invocation.outcome
        ));
        invocation.result = result;
    }
}
