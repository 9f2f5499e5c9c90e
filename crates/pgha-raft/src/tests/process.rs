//! Members in separate processes: SIGSTOP and SIGCONT, and resource use while idle.

use std::io::Read;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, SysconfVar, sysconf};
use pgha_core::RaftId;

use crate::tests::harness::Cluster;
use crate::tests::wire::serve;
use crate::{Binding, RaftNode, RaftService, Store};

const DIR: &str = "PGHA_TEST_NODE_DIR";
const BINDING: &str = "PGHA_TEST_NODE_BINDING";
const ADDRESS: &str = "PGHA_TEST_NODE_ADDRESS";

/// A member that runs until its parent is gone.
#[tokio::test]
#[ignore = "child process of the tests below"]
async fn child() {
    let var = |name| std::env::var(name).unwrap();
    let binding: Binding = serde_json::from_str(&var(BINDING)).unwrap();
    let store = Store::open(Path::new(&var(DIR))).unwrap();
    store.bind(binding).await.unwrap();
    let service = RaftService::new();
    serve(&var(ADDRESS), service.clone());
    let _node = RaftNode::start(store, false, &service).await.unwrap();
    let parent_gone = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0]));
    let _ = parent_gone.await;
}

pub(super) struct Process {
    child: Child,
}

impl Process {
    pub(super) fn start(cluster: &Cluster, id: u64) -> Self {
        let member = &cluster.members[&id];
        let binding = Binding {
            raft_id: member.formed.raft_id,
            ..cluster.binding.clone()
        };
        let child = super::child(module_path!())
            .env(DIR, &member.dir)
            .env(BINDING, serde_json::to_string(&binding).unwrap())
            .env(ADDRESS, &member.formed.address)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Self { child }
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).unwrap();
    }

    /// CPU time it has used so far, in clock ticks, and resident memory in KiB (proc(5)).
    pub(super) fn usage(&self) -> (u64, u64) {
        let read =
            |name| std::fs::read_to_string(format!("/proc/{}/{name}", self.child.id())).unwrap();
        let stat = read("stat");
        let behind_name = stat.rsplit_once(") ").unwrap().1;
        let fields: Vec<&str> = behind_name.split(' ').collect();
        let ticks = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
        let status = read("status");
        let resident = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap();
        let kib = resident.trim().trim_end_matches(" kB").parse().unwrap();
        (ticks, kib)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn resumed_follower_does_not_become_leader() {
    let mut cluster = Cluster::new(3);
    let frozen = Process::start(&cluster, 3);
    cluster.start(1);
    cluster.start(2);
    cluster.initialize(1);
    let leader = cluster.wait_for_leader();
    // The other two are a quorum without it.
    cluster.wait_follows(2, leader);
    cluster.assert_commits();
    let term = cluster.role(leader).term;
    for _ in 0..6 {
        frozen.signal(Signal::SIGSTOP);
        cluster.assert_leader_stable(leader, term, Duration::from_millis(1200));
        frozen.signal(Signal::SIGCONT);
        cluster.assert_leader_stable(leader, term, Duration::from_millis(1500));
    }
    cluster.assert_commits();
}

/// The resumed member still believes that it is the leader. The transfer in the next round shows
/// that it has become a follower.
#[test]
fn resumed_leader_follows_new_leader() {
    const FROZEN: u64 = 3;
    let mut cluster = Cluster::new(3);
    let process = Process::start(&cluster, FROZEN);
    cluster.start(1);
    cluster.start(2);
    cluster.initialize(1);
    for _ in 0..3 {
        make_leader(&cluster, FROZEN);
        process.signal(Signal::SIGSTOP);
        let new = cluster.wait_for_other_leader(FROZEN);
        cluster.assert_commits();
        let term = cluster.role(new).term;
        process.signal(Signal::SIGCONT);
        cluster.assert_leader_stable(new, term, Duration::from_millis(1500));
    }
    make_leader(&cluster, FROZEN);
}

/// Transfers leadership to a member in another process, unless it is already the leader.
fn make_leader(cluster: &Cluster, to: u64) {
    let to = RaftId(to);
    let role = cluster.wait_role(1, "knows a leader", |role| {
        role.quorum_fresh && role.leader.is_some()
    });
    let leader = role.leader.map(|leader| leader.raft_id);
    if let Some(RaftId(leader)) = leader.filter(|leader| *leader != to) {
        let moved = cluster.transfer(leader, to.0, Duration::from_secs(5));
        moved.unwrap_or_else(|error| panic!("n{leader} keeps the lead: {error}"));
    }
    for id in cluster.running() {
        cluster.wait_follows(id, to.0);
    }
}

const MEASURE_DURATION: Duration = Duration::from_secs(20);

/// Measures each process's CPU use in percent of a core, and its resident memory in MiB.
fn measure(processes: &[&Process]) -> Vec<(f64, u64)> {
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK).unwrap().unwrap() as f64;
    let before: Vec<_> = processes.iter().map(|process| process.usage().0).collect();
    std::thread::sleep(MEASURE_DURATION);
    let percent =
        |ticks: u64| ticks as f64 / ticks_per_second / MEASURE_DURATION.as_secs_f64() * 100.0;
    let used = processes.iter().zip(before).map(|(process, before)| {
        let (ticks, kib) = process.usage();
        (percent(ticks - before), kib / 1024)
    });
    used.collect()
}

#[test]
#[ignore = "takes 40 s; means something in a release build on a quiet machine"]
fn an_idle_member_costs_next_to_nothing() {
    let mut cluster = Cluster::new(3);
    let (second, third) = (Process::start(&cluster, 2), Process::start(&cluster, 3));
    cluster.start(1);
    cluster.initialize(1);
    assert_eq!(cluster.wait_for_leader(), 1);
    let followers = measure(&[&second, &third]);
    println!("followers (percent of a core, MiB): {followers:?}");

    let moved = cluster.transfer(1, 2, Duration::from_secs(10));
    moved.unwrap();
    let both = measure(&[&second, &third]);
    println!("leader and follower (percent of a core, MiB): {both:?}");
    if !cfg!(debug_assertions) {
        assert!(
            followers.iter().all(|(percent, _)| *percent < 0.5),
            "{followers:?}"
        );
        assert!(both[0].0 < 1.0, "{both:?}");
    }
}
