//! Applies the legacy variables that affect the cluster rather than this node: admission, tags and
//! switchover. A helper process beside the sidecar runs each operation once.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context as _;
use pgha_data::write_atomically;
use pgha_postgres::session::SIDECAR_ROLE;
use serde::{Deserialize, Serialize};

use super::ctl::{Ctl, Status};
use super::node::member_address;
use crate::container::BUILTIN_PREFIX;

pub(super) const COMMAND_NAME: &str = "orders";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Attempts for an operation that the cluster refuses.
const ATTEMPTS_MAX: u32 = 60;
/// The file that records which values were already applied.
const APPLIED_FILE: &str = "older-names.json";

/// The cluster operations that a node's variables call for.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::container) struct StartupTasks {
    /// The gRPC port of the sidecar.
    pub(super) port: u16,
    pub(super) directory: PathBuf,
    pub(super) secret_file: PathBuf,
    /// Addresses of the cluster that a new node wants to join.
    #[serde(rename = "doors")]
    pub(super) join_addresses: Vec<String>,
    /// The node to stream from.
    pub(super) upstream: Option<String>,
    /// `NODE_PRIORITY`.
    pub(super) priority: Option<String>,
    /// `PGREPL_ROLE`.
    pub(super) role: Option<String>,
    /// Statements for the first primary.
    pub(super) sql: Option<String>,
    /// The tag that `BACKENDS` asks for, by host.
    pub(super) no_load_balance: BTreeMap<String, bool>,
}

impl StartupTasks {
    /// Spawns the helper process, which runs the tasks once the sidecar is up.
    pub(in crate::container) fn spawn(&self, binary: &Path) -> anyhow::Result<()> {
        let mut child = Command::new(binary)
            .args([
                "container",
                "--",
                &format!("{BUILTIN_PREFIX}{COMMAND_NAME}"),
            ])
            .stdin(Stdio::piped())
            .spawn()
            .context(
                "pgha: could not start the helper process that adds this node to the cluster",
            )?;
        let mut input = child
            .stdin
            .take()
            .context("could not open a pipe to the helper process")?;
        input.write_all(&serde_json::to_vec(self)?)?;
        Ok(())
    }

    fn local_ctl(&self) -> Ctl {
        Ctl::local(self.port)
    }

    fn request_admission(&self) {
        let cluster = Ctl::remote(self.join_addresses.join(","), self.secret_file.clone());
        let (mut known, mut times) = (String::new(), 0_u64);
        loop {
            let own = self.local_ctl().status();
            if own.as_ref().is_some_and(|own| own.cluster_id.is_some()) {
                return;
            }
            if let (Some(own), Some(remote)) = (own, cluster.status()) {
                let name = own.answered_by.as_str();
                let is_new = remote.cluster_id.is_some() && remote.state(name).is_none();
                if is_new
                    && !remote.admitted.iter().any(|known| known == name)
                    && let Err(why) = cluster.capture(&["member", "add", name])
                {
                    // The first refusal may only mean that the node was admitted in the meantime.
                    times = if why == known { times + 1 } else { 1 };
                    if times == 2 {
                        eprintln!("pgha: could not add {name} to the cluster yet: {why}");
                    }
                    known = why;
                }
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Polls the local status until it satisfies the predicate.
    fn wait_for_status(&self, is_wanted: impl Fn(&Status, &str) -> bool) -> (Status, String) {
        loop {
            if let Some(status) = self.local_ctl().status() {
                let me = status.answered_by.clone();
                if status.state(&me).is_some() && is_wanted(&status, &me) {
                    return (status, me);
                }
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Sets a tag of this member. Retries, because this fails while there is no Raft leader.
    fn set_tag(&self, tag: &str) -> bool {
        let mut why = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let (_, me) = self.wait_for_status(|status, _| status.quorum);
            match self.local_ctl().capture(&["member", "set", &me, tag]) {
                Ok(_) => return true,
                Err(refusal) => why = refusal,
            }
            sleep(POLL_INTERVAL);
        }
        eprintln!("pgha: could not set tag {tag}: {why}");
        false
    }

    /// Sets up cascading replication if the upstream is a replica.
    fn set_upstream(&self, upstream: &str, is_change: bool) -> bool {
        let remote = Ctl::remote(member_address(upstream), self.secret_file.clone());
        let status = loop {
            match remote.status() {
                Some(status) if status.primary.is_some() => break status,
                _ => sleep(POLL_INTERVAL),
            }
        };
        let name = status.answered_by.as_str();
        let is_primary = status.primary.as_deref() == Some(name);
        match (is_primary, is_change) {
            (false, _) => self.set_tag(&format!("replicate_from={name}")),
            (true, true) => self.set_tag("replicate_from="),
            (true, false) => true,
        }
    }

    /// Tags the nodes whose weight is or was 0. A node that is down is retried, and does not delay
    /// the others.
    fn apply_weights(&self, applied: &mut AppliedValues) {
        let mut is_pending = true;
        while std::mem::take(&mut is_pending) {
            for (host, excluded) in &self.no_load_balance {
                let tag = format!("no_load_balance={excluded}");
                applied.apply_once(&format!("BACKENDS {host}"), Some(&tag), |tag, is_change| {
                    let node = Ctl::remote(member_address(host), self.secret_file.clone());
                    let set = |status: Status| {
                        node.capture(&["member", "set", &status.answered_by, tag])
                            .is_ok()
                    };
                    // The default weight does not override a tag that an operator has set.
                    let is_done = !(*excluded || is_change) || node.status().is_some_and(set);
                    is_pending |= !is_done;
                    is_done
                });
            }
            if is_pending {
                sleep(RETRY_INTERVAL);
            }
        }
    }

    fn change_role(&self, role: &str) {
        let is_ready = |status: &Status, me: &str| {
            let streams = status.state(me) == Some("streaming");
            let primary = status.primary.as_deref();
            primary.is_some_and(|primary| primary == me || streams)
        };
        let mut why = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let (status, me) = self.wait_for_status(is_ready);
            let is_primary = status.primary.as_deref() == Some(me.as_str());
            let args = match (role.eq_ignore_ascii_case("STANDBY"), is_primary) {
                (true, true) => vec!["switchover", "--yes"],
                (false, false) => vec!["switchover", "--yes", "--to", &me],
                _ => return,
            };
            let command_line = args.join(" ");
            println!("pgha: PGREPL_ROLE changed to {role}: running pgha-ctl {command_line}");
            match self.local_ctl().capture(&args) {
                Ok(_) => return,
                Err(refusal) => why = refusal,
            }
            sleep(POLL_INTERVAL);
        }
        eprintln!("pgha: could not perform the switchover: {why}");
    }

    fn create_roles(&self, sql: &str) -> anyhow::Result<()> {
        let (status, me) = self.wait_for_status(|status, _| status.primary.is_some());
        if status.primary.as_deref() != Some(&me) {
            // A replica gets the roles through replication.
            return Ok(());
        }
        let mut child = Command::new("psql")
            .args(["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1"])
            .args(["--username", SIDECAR_ROLE, "postgres"])
            .stdin(Stdio::piped())
            .spawn()?;
        let mut input = child
            .stdin
            .take()
            .context("could not open a pipe to psql")?;
        input.write_all(sql.as_bytes())?;
        drop(input);
        let status = child.wait()?;
        anyhow::ensure!(status.success(), "psql: {status}");
        Ok(())
    }
}

/// Runs the tasks that are passed on standard input.
pub(super) fn run() -> ExitCode {
    let tasks: StartupTasks = match serde_json::from_reader(io::stdin()) {
        Ok(tasks) => tasks,
        Err(error) => {
            eprintln!("pgha: {error}");
            return ExitCode::FAILURE;
        }
    };
    if !tasks.join_addresses.is_empty() {
        tasks.request_admission();
    }
    let mut applied = AppliedValues::read(tasks.directory.join(APPLIED_FILE));
    if let Some(sql) = &tasks.sql {
        applied.apply_once("REPLICATION_USER", Some(""), |_, _| {
            let mut tries = (0..ATTEMPTS_MAX).map(|_| tasks.create_roles(sql));
            let is_made = tries.any(|made| made.inspect_err(|_| sleep(POLL_INTERVAL)).is_ok());
            if !is_made {
                eprintln!("pgha: could not create the role specified by REPLICATION_USER");
            }
            is_made
        });
    }
    applied.apply_once("NODE_PRIORITY", tasks.priority.as_deref(), |priority, _| {
        tasks.set_tag(&format!("priority={priority}"))
    });
    applied.apply_once(
        "upstream",
        tasks.upstream.as_deref(),
        |upstream, is_change| tasks.set_upstream(upstream, is_change),
    );
    let mut new_role = None;
    applied.apply_once("PGREPL_ROLE", tasks.role.as_deref(), |role, is_change| {
        new_role = is_change.then(|| role.to_owned());
        true
    });
    // Only after the role is recorded: a crash in between must not cause a second switchover.
    if let Some(role) = new_role {
        tasks.change_role(&role);
    }
    tasks.apply_weights(&mut applied);
    ExitCode::SUCCESS
}

/// The variable values that were already applied.
struct AppliedValues {
    file: PathBuf,
    values: BTreeMap<String, String>,
}

impl AppliedValues {
    fn read(file: PathBuf) -> Self {
        let text = std::fs::read(&file).unwrap_or_default();
        let values = serde_json::from_slice(&text).unwrap_or_default();
        Self { file, values }
    }

    /// Applies a value unless that was done before. The callback's second argument is true if it
    /// replaces an earlier value.
    fn apply_once(
        &mut self,
        name: &str,
        value: Option<&str>,
        apply: impl FnOnce(&str, bool) -> bool,
    ) {
        let known = self.values.get(name);
        let Some(value) = value.filter(|value| known.is_none_or(|known| known != value)) else {
            return;
        };
        if !apply(value, known.is_some()) {
            return;
        }
        self.values.insert(name.to_owned(), value.to_owned());
        let text = serde_json::to_vec(&self.values).unwrap_or_default();
        if let Err(error) = write_atomically(&self.file, &text) {
            eprintln!("pgha: {error}");
        }
    }
}
