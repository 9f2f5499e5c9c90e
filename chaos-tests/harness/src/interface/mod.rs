//! Compatibility check of this build against `docs/interface.txt`, which lists one guarantee per
//! line.
//!
//! [`ObservedOutput`] checks the binaries' output and its types.
//! [`BinaryRunner::assert_inputs_accepted`] checks the input that they accept.

mod accepts;
mod help;
mod observed;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use parking_lot::Mutex;

use crate::binaries::Binaries;
use crate::ctl::CommandOutput;

pub use observed::ObservedOutput;

/// If set, adds new interface items to the list, for a release. Existing lines never change.
const UPDATE_VARIABLE: &str = "PGHA_UPDATE_GOLDEN";

/// Tests that run side by side may add to the list.
static FILE: Mutex<()> = Mutex::new(());
/// What the guard of 0.1.0 writes to `pgha release`, here with no peer to notify. A guard outlives
/// the sidecar that started it, and the binary may have been replaced by then.
const RELEASE_NOTE: &str = r#"{"cluster_id":"c","generation":1,"epoch":1,"holder":"n1","peers":[],
    "secret":"0000000000000000000000000000000000000000000000000000000000000000",
    "seen_to_fenced_us":1,"seen_to_empty_us":1,"cause":"deadline"}"#;

/// The list without its introduction.
pub fn guarantees() -> anyhow::Result<Vec<String>> {
    let _alone = FILE.lock();
    let text = std::fs::read_to_string(file()).context("docs/interface.txt")?;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

/// Splits a line into its subject and the allowed types. Commands, reasons and flags without a
/// value have no type.
pub fn split_line(line: &str) -> (&str, Vec<&str>) {
    let bare = ["command ", "reason ", "role ", "state "]
        .iter()
        .any(|sort| line.starts_with(sort));
    match line.rsplit_once(' ') {
        Some((subject, kinds)) if !bare && !kinds.starts_with('-') => {
            (subject, kinds.split('|').collect())
        }
        _ => (line, Vec::new()),
    }
}

/// True for what only a running cluster shows.
pub fn needs_cluster(line: &str) -> bool {
    let sorts = [
        "exit pgha-ctl outcome unknown ",
        "exit pgha-ctl refused ",
        "http ",
        "json ",
        "metric ",
    ];
    // Some operations have their own tests, which check their output.
    let elsewhere = [
        "json check-config ",
        "json quorum recover ",
        "json switchover ",
    ];
    let starts = |starts: &[&str]| starts.iter().any(|start| line.starts_with(start));
    starts(&sorts) && !starts(&elsewhere)
}

/// Fails with the list of broken guarantees.
pub fn assert_none_broken(broken: &[String]) -> anyhow::Result<()> {
    anyhow::ensure!(
        broken.is_empty(),
        "docs/interface.txt: users rely on what is gone or has changed:\n{}",
        broken.join("\n")
    );
    Ok(())
}

impl BinaryRunner {
    /// Fails where a command, flag, variable, key, setting or reason of the list is gone or takes
    /// something else.
    pub fn assert_inputs_accepted(&self) -> anyhow::Result<()> {
        update_golden(help::lines(self)?)?;
        let mut broken = Vec::new();
        for line in guarantees()? {
            if let Some(why) = accepts::rejection_reason(self, &line)? {
                broken.push(format!("{line}: {why}"));
            }
        }
        assert_none_broken(&broken)
    }
}

/// If an update is requested, adds the `lines` whose subject is not yet in the list.
fn update_golden(lines: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    if std::env::var_os(UPDATE_VARIABLE).is_none() {
        return Ok(());
    }
    let _alone = FILE.lock();
    let text = std::fs::read_to_string(file())?;
    let (head, known): (Vec<&str>, Vec<&str>) = text.lines().partition(|l| l.starts_with('#'));
    let subjects: BTreeSet<&str> = known.iter().map(|line| split_line(line).0).collect();
    let new = lines
        .into_iter()
        .filter(|line| !subjects.contains(split_line(line).0));
    let all: BTreeSet<String> = known.iter().map(|l| (*l).to_owned()).chain(new).collect();
    let text = head.into_iter().chain(all.iter().map(String::as_str));
    let text: String = text.flat_map(|line| [line, "\n"]).collect();
    Ok(std::fs::write(file(), text)?)
}

fn file() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/interface.txt")
}

/// Runs `pgha` and `pgha-ctl`.
#[derive(Debug)]
pub struct BinaryRunner(Binaries);

impl BinaryRunner {
    /// Finds the binaries of this build.
    pub fn find() -> anyhow::Result<Self> {
        Ok(Self(Binaries::find()?))
    }

    /// Runs the command line `words` with only these environment variables.
    pub fn run(&self, words: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<CommandOutput> {
        self.run_with_input(words, variables, "")
    }

    fn run_with_input(
        &self,
        words: &[&str],
        variables: &[(&str, &str)],
        input: &str,
    ) -> anyhow::Result<CommandOutput> {
        let (program, arguments) = words.split_first().context("no program")?;
        let path: &Path = match *program {
            "pgha-ctl" => &self.0.pgha_ctl,
            _ => &self.0.pgha,
        };
        let mut command = Command::new(path);
        command
            .env_clear()
            .envs(variables.iter().copied())
            .args(arguments);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("{words:?}"))?;
        if let Some(mut stdin) = child.stdin.take() {
            // A command that reads no input may have exited already.
            let _ = stdin.write_all(input.as_bytes());
        }
        Ok(child.wait_with_output()?.into())
    }

    /// The help of a command.
    pub(super) fn help(&self, command: &str) -> anyhow::Result<String> {
        let words: Vec<&str> = command.split(' ').chain(["--help"]).collect();
        Ok(self.run(&words, &[])?.stdout)
    }

    /// Lists the commands at any depth below `parent` that can be run without a subcommand.
    pub fn runnable_commands(&self, parent: &str) -> anyhow::Result<Vec<String>> {
        let help = self.help(parent)?;
        let usage = help.lines().find(|line| line.starts_with("Usage:"));
        let usage = usage.with_context(|| format!("`{parent} --help` prints no usage"))?;
        let mut found = Vec::new();
        if !usage.contains("<COMMAND>") {
            found.push(parent.to_owned());
        }
        for name in help::commands(&help) {
            found.extend(self.runnable_commands(&format!("{parent} {name}"))?);
        }
        Ok(found)
    }

    /// Exit codes, each from its real cause. `closed` is an address without a listener.
    pub fn record_exit_codes(&self, seen: &mut ObservedOutput, closed: &str) -> anyhow::Result<()> {
        let accepted = [
            "pgha",
            "check-config",
            "--name",
            "n1",
            "--advertise",
            "127.0.0.1:7400",
        ];
        let refused = ["pgha", "check-config", "--listen", "db1"];
        let ask = ["pgha-ctl", "--endpoint", closed];
        let report = self.run(&[&accepted[..], &["--output", "json"]].concat(), &[])?;
        seen.record_json("check-config", &report.stdout)?;
        for (cause, answer) in [
            ("pgha check-config accepted", report),
            ("pgha check-config refused", self.run(&refused, &[])?),
            (
                "pgha release not taken",
                self.run_with_input(&["pgha", "release"], &[], RELEASE_NOTE)?,
            ),
            ("pgha wrong usage", self.run(&["pgha", "rum"], &[])?),
            ("pgha-ctl done", self.run(&["pgha-ctl", "version"], &[])?),
            (
                "pgha-ctl wrong usage",
                self.run(&["pgha-ctl", "stauts"], &[])?,
            ),
            (
                "pgha-ctl not confirmed",
                self.run(&[&ask[..], &["switchover"]].concat(), &[])?,
            ),
            (
                "pgha-ctl no endpoint answers",
                self.run(&[&ask[..], &["status"]].concat(), &[])?,
            ),
        ] {
            seen.record(&format!("exit {cause}"), &answer.code.to_string());
        }
        Ok(())
    }
}
