//! The cluster and the state that a seed's actions share. Actions take turns on one thread.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use pgha_harness::member::first_number;
use pgha_harness::netns::Namespace;
use pgha_harness::process::Process;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, Member, wait};

use crate::features::Features;
use crate::journal::{Journal, Period};

/// Time limit for a step that no fault disturbs. It allows for a machine that is fully loaded.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A member's host, inspected without pgha.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) index: usize,
    pub(crate) name: String,
    pub(crate) namespace: Namespace,
    /// PostgreSQL's data directory.
    pub(crate) data: PathBuf,
    /// The read-write port, reached from the host itself.
    pub(crate) port: Target,
    pub(crate) postgres: Target,
}

impl Host {
    pub(crate) fn postmaster(&self) -> Option<Process> {
        let process = Process::of(first_number(&self.data.join("postmaster.pid")).ok()?)?;
        // The file outlives a killed postmaster, whose pid may have been reused.
        (process.directory.as_ref() == Some(&self.data)).then_some(process)
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.data.join("standby.signal").exists()
    }

    /// The host's processes whose command line contains `words`.
    pub(crate) fn processes(&self, words: &str) -> Vec<Process> {
        let mut processes = self.namespace.processes();
        processes.retain(|process| process.command.contains(words));
        processes
    }
}

pub(crate) struct World<'a> {
    pub(crate) journal: &'a Journal,
    pub(crate) features: &'a Features,
    /// The standby cluster runs in the clients' namespace, so it is dropped first.
    pub(crate) standby: Option<Cluster>,
    pub(crate) cluster: RefCell<Cluster>,
    /// The data members, and then the witness.
    pub(crate) hosts: Vec<Host>,
    pub(crate) root: PathBuf,
    pub(crate) postgres_bin: PathBuf,
    /// The cluster settings that the features need.
    pub(crate) settings: Vec<(String, String)>,
    /// Whether the binaries have `pgha-ctl operations`.
    pub(crate) has_operations: bool,
    /// Set at the end of the plan: faults end, and actions only undo their changes.
    pub(crate) is_recovering: Cell<bool>,
    /// Commands that undo a request which a fault may deliver late.
    pub(crate) late_undos: RefCell<Vec<String>>,
    pub(crate) claims: RefCell<BTreeSet<String>>,
    pub(crate) serial: Cell<u32>,
    /// When each row can have been committed. Filled once the writers have stopped.
    pub(crate) commit_times: RefCell<BTreeMap<(i32, i64), Period>>,
    /// Every recovery window that `backup list` has shown.
    pub(crate) advertised: RefCell<Vec<Period>>,
}

/// Exclusive use of something by one action, until it is dropped.
pub(crate) struct Claim<'a> {
    claims: &'a RefCell<BTreeSet<String>>,
    name: String,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claims.borrow_mut().remove(&self.name);
    }
}

impl World<'_> {
    pub(crate) fn data_hosts(&self) -> &[Host] {
        &self.hosts[..self.features.data_members()]
    }

    /// A host that runs as a primary, for aiming actions. During a failover there may be none or 2.
    pub(crate) fn primary(&self) -> Option<&Host> {
        let hosts = self.data_hosts().iter().filter(|host| !host.is_standby());
        let running = hosts.filter_map(|host| Some((host, host.postmaster()?)));
        Some(
            running
                .min_by_key(|(_, postmaster)| postmaster.is_stopped())?
                .0,
        )
    }

    pub(crate) fn with_member<T>(&self, host: &Host, act: impl FnOnce(&mut Member) -> T) -> T {
        act(&mut self.cluster.borrow_mut().members[host.index])
    }

    /// Claims a host by its name, or any other resource. Returns `None` if an action has it.
    pub(crate) fn claim(&self, name: &str) -> Option<Claim<'_>> {
        let is_free = self.claims.borrow_mut().insert(name.to_owned());
        is_free.then(|| Claim {
            claims: &self.claims,
            name: name.to_owned(),
        })
    }

    /// A number that no other caller gets.
    pub(crate) fn serial(&self) -> u32 {
        self.serial.replace(self.serial.get() + 1)
    }

    /// Writes a file that the members can read and execute.
    pub(crate) fn write_file(&self, name: &str, text: &str) -> anyhow::Result<String> {
        let path = self.root.join(name);
        self.cluster
            .borrow()
            .account
            .write_file(&path, text.as_bytes(), 0o700)?;
        Ok(path.display().to_string())
    }

    /// The labels of the complete backups in the repository.
    pub(crate) fn backup_labels(&self) -> BTreeSet<String> {
        let list = |path| std::fs::read_dir(path).into_iter().flatten().flatten();
        list(self.root.join("repository/backup"))
            .flat_map(|stanza| list(stanza.path()))
            .filter(|backup| backup.path().join("backup.manifest").exists())
            .filter_map(|backup| backup.file_name().into_string().ok())
            .filter(|label| label != "latest")
            .collect()
    }

    /// Polls until `probe` finds something, the time is over, or the recovery begins.
    pub(crate) async fn watch<T>(
        &self,
        within: Duration,
        mut probe: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let end = self.journal.clock.now() + within;
        while self.journal.clock.now() < end && !self.is_recovering.get() {
            let started = self.journal.clock.now();
            if let Some(found) = probe() {
                return Some(found);
            }
            // A probe that scans the processes must not use up a core.
            let cost = self.journal.clock.now() - started;
            tokio::time::sleep((cost * 10).max(Duration::from_millis(10))).await;
        }
        None
    }

    /// Sleeps, but not beyond the start of the recovery.
    pub(crate) async fn hold(&self, time: Duration) {
        self.watch(time, || None::<()>).await;
    }

    /// Runs idempotent SQL on the primary. A loaded machine can cause a failover at any time.
    pub(crate) async fn execute(&self, sql: &str) -> anyhow::Result<()> {
        wait::until(sql, TIMEOUT, || self.hosts[0].port.run(sql)).await
    }
}
