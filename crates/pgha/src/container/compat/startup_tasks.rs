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
use super::node::at_port;
use crate::container::OWN_PROGRAM;

pub(super) const PROGRAM: &str = "orders";
const PAUSE: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Attempts for an operation that the cluster refuses.
const TRIES: u32 = 60;
/// The file that records which values were already applied.
const NOTES: &str = "older-names.json";

/// The cluster operations that a node's variables call for.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::container) struct Orders {
    /// The gRPC port of the sidecar.
    pub(super) port: u16,
    pub(super) directory: PathBuf,
    pub(super) secret_file: PathBuf,
    /// Addresses of the cluster that a new node wants to join.
    pub(super) doors: Vec<String>,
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

impl Orders {
    /// Spawns the helper process, which runs the tasks once the sidecar is up.
    pub(in crate::container) fn spawn(&self, own: &Path) -> anyhow::Result<()> {
        let mut child = Command::new(own)
            .args(["container", "--", &format!("{OWN_PROGRAM}{PROGRAM}")])
            .stdin(Stdio::piped())
            .spawn()
            .context("pgha: cannot start the process that asks for a place in the cluster")?;
        let mut input = child.stdin.take().context("a pipe")?;
        input.write_all(&serde_json::to_vec(self)?)?;
        Ok(())
    }

    fn own(&self) -> Ctl {
        Ctl::own(self.port)
    }

    fn get_a_place(&self) {
        let cluster = Ctl::at(self.doors.join(","), self.secret_file.clone());
        let (mut known, mut times) = (String::new(), 0_u64);
        loop {
            let own = self.own().status();
            if own.as_ref().is_some_and(|own| own.cluster_id.is_some()) {
                return;
            }
            if let (Some(own), Some(there)) = (own, cluster.status()) {
                let name = own.answered_by.as_str();
                let is_new = there.cluster_id.is_some() && there.state(name).is_none();
                if is_new
                    && !there.admitted.iter().any(|known| known == name)
                    && let Err(why) = cluster.ask(&["member", "add", name])
                {
                    // The first refusal may only mean that the node was admitted in the meantime.
                    times = if why == known { times + 1 } else { 1 };
                    if times == 2 {
                        eprintln!("pgha: {name} gets no place in the cluster yet: {why}");
                    }
                    known = why;
                }
            }
            sleep(PAUSE);
        }
    }

    /// Polls the local status until it satisfies the predicate.
    fn wait(&self, is_wanted: impl Fn(&Status, &str) -> bool) -> (Status, String) {
        loop {
            if let Some(status) = self.own().status() {
                let me = status.answered_by.clone();
                if status.state(&me).is_some() && is_wanted(&status, &me) {
                    return (status, me);
                }
            }
            sleep(PAUSE);
        }
    }

    /// Sets a tag of this member. Retries, because this fails while there is no Raft leader.
    fn set(&self, tag: &str) -> bool {
        let mut why = String::new();
        for _ in 0..TRIES {
            let (_, me) = self.wait(|status, _| status.quorum);
            match self.own().ask(&["member", "set", &me, tag]) {
                Ok(_) => return true,
                Err(refusal) => why = refusal,
            }
            sleep(PAUSE);
        }
        eprintln!("pgha: the tag {tag} was not set: {why}");
        false
    }

    /// Sets up cascading replication if the upstream is a replica.
    fn follow(&self, upstream: &str, is_change: bool) -> bool {
        let there = Ctl::at(at_port(upstream), self.secret_file.clone());
        let status = loop {
            match there.status() {
                Some(status) if status.primary.is_some() => break status,
                _ => sleep(PAUSE),
            }
        };
        let name = status.answered_by.as_str();
        let is_primary = status.primary.as_deref() == Some(name);
        match (is_primary, is_change) {
            (false, _) => self.set(&format!("replicate_from={name}")),
            (true, true) => self.set("replicate_from="),
            (true, false) => true,
        }
    }

    /// Tags the nodes whose weight is or was 0. A node that is down is retried, and does not delay
    /// the others.
    fn apply_weights(&self, notes: &mut Notes) {
        let mut is_pending = true;
        while std::mem::take(&mut is_pending) {
            for (host, excluded) in &self.no_load_balance {
                let tag = format!("no_load_balance={excluded}");
                notes.once(&format!("BACKENDS {host}"), Some(&tag), |tag, is_change| {
                    let node = Ctl::at(at_port(host), self.secret_file.clone());
                    let set = |status: Status| {
                        node.ask(&["member", "set", &status.answered_by, tag])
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
        for _ in 0..TRIES {
            let (status, me) = self.wait(is_ready);
            let leads = status.primary.as_deref() == Some(me.as_str());
            let words = match (role.eq_ignore_ascii_case("STANDBY"), leads) {
                (true, true) => vec!["switchover", "--yes"],
                (false, false) => vec!["switchover", "--yes", "--to", &me],
                _ => return,
            };
            let order = words.join(" ");
            println!("pgha: PGREPL_ROLE is {role} now: pgha-ctl {order}");
            match self.own().ask(&words) {
                Ok(_) => return,
                Err(refusal) => why = refusal,
            }
            sleep(PAUSE);
        }
        eprintln!("pgha: the primary stays where it is: {why}");
    }

    fn make_roles(&self, sql: &str) -> anyhow::Result<()> {
        let (status, me) = self.wait(|status, _| status.primary.is_some());
        if status.primary.as_deref() != Some(&me) {
            // A replica gets the roles through replication.
            return Ok(());
        }
        let mut child = Command::new("psql")
            .args(["--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1"])
            .args(["--username", SIDECAR_ROLE, "postgres"])
            .stdin(Stdio::piped())
            .spawn()?;
        let mut input = child.stdin.take().context("a pipe")?;
        input.write_all(sql.as_bytes())?;
        drop(input);
        let status = child.wait()?;
        anyhow::ensure!(status.success(), "psql: {status}");
        Ok(())
    }
}

/// Runs the tasks that are passed on standard input.
pub(super) fn run() -> ExitCode {
    let orders: Orders = match serde_json::from_reader(io::stdin()) {
        Ok(orders) => orders,
        Err(error) => {
            eprintln!("pgha: {error}");
            return ExitCode::FAILURE;
        }
    };
    if !orders.doors.is_empty() {
        orders.get_a_place();
    }
    let mut notes = Notes::read(orders.directory.join(NOTES));
    if let Some(sql) = &orders.sql {
        notes.once("REPLICATION_USER", Some(""), |_, _| {
            let mut tries = (0..TRIES).map(|_| orders.make_roles(sql));
            let is_made = tries.any(|made| made.inspect_err(|_| sleep(PAUSE)).is_ok());
            if !is_made {
                eprintln!("pgha: the role of REPLICATION_USER was not made");
            }
            is_made
        });
    }
    notes.once(
        "NODE_PRIORITY",
        orders.priority.as_deref(),
        |priority, _| orders.set(&format!("priority={priority}")),
    );
    notes.once(
        "upstream",
        orders.upstream.as_deref(),
        |upstream, is_change| orders.follow(upstream, is_change),
    );
    let mut new_role = None;
    notes.once("PGREPL_ROLE", orders.role.as_deref(), |role, is_change| {
        new_role = is_change.then(|| role.to_owned());
        true
    });
    // Only after the role is recorded: a crash in between must not cause a second switchover.
    if let Some(role) = new_role {
        orders.change_role(&role);
    }
    orders.apply_weights(&mut notes);
    ExitCode::SUCCESS
}

/// The variable values that were already applied.
struct Notes {
    file: PathBuf,
    values: BTreeMap<String, String>,
}

impl Notes {
    fn read(file: PathBuf) -> Self {
        let text = std::fs::read(&file).unwrap_or_default();
        let values = serde_json::from_slice(&text).unwrap_or_default();
        Self { file, values }
    }

    /// Applies a value unless that was done before. The callback's second argument is true if it
    /// replaces an earlier value.
    fn once(&mut self, name: &str, value: Option<&str>, order: impl FnOnce(&str, bool) -> bool) {
        let known = self.values.get(name);
        let Some(value) = value.filter(|value| known.is_none_or(|known| known != value)) else {
            return;
        };
        if !order(value, known.is_some()) {
            return;
        }
        self.values.insert(name.to_owned(), value.to_owned());
        let text = serde_json::to_vec(&self.values).unwrap_or_default();
        if let Err(error) = write_atomically(&self.file, &text) {
            eprintln!("pgha: {error}");
        }
    }
}
