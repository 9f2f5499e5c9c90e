//! Test rig: an agent with its own store and a stub guard process.

use std::path::PathBuf;
use std::sync::Arc;

use pgha_core::decide::{Action, StopMode, Tree};
use pgha_core::{Epoch, Generation, Mono};
use pgha_guard::{self as guard, GuardHandle, GuardOptions, Refusal, clock};
use pgha_proxy::{Limits, Ports};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::access::Access;
use crate::agent::{Agent, Event};
use crate::context::{Context, Joined};
use crate::fixtures::{TEST_TIMEOUT, config, grants, holder};
use crate::formation::Formation;
use crate::single_member::SingleMember;
use crate::store_rollback::RollbackDetector;

/// The epoch for which the tests start PostgreSQL.
pub(super) const EPOCH: Epoch = Epoch(3);

/// Between fork and exec, a stub guard has the files of all tests open. Another rig emptying its
/// tree would find it through its lock file and kill it.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// An agent, its guard and their temporary directory.
pub(super) struct Rig {
    pub(super) agent: Agent,
    pub(super) guard: Arc<GuardHandle>,
    dir: TempDir,
    _serial: MutexGuard<'static, ()>,
}

impl Rig {
    /// Creates a rig with nothing running. The guard accepts commands but executes none.
    pub(super) async fn new() -> Self {
        let turn = ONE_AT_A_TIME.lock().await;
        let dir = tempfile::tempdir().expect("a directory");
        let mut agent = agent(&dir).await;
        let guard = Arc::new(stub_guard(&dir, "exec sleep 600"));
        agent.guard = Some(Arc::clone(&guard));
        Self {
            agent,
            guard,
            dir,
            _serial: turn,
        }
    }

    /// Marks a start as primary as in progress.
    pub(super) fn start_primary(&mut self) {
        let since = clock::now();
        let epoch = EPOCH;
        self.agent
            .local
            .record_start(Tree::Primary { epoch, since });
    }

    /// Has the guard report that it started PostgreSQL.
    pub(super) fn report_started(&mut self) {
        self.send_guard_event(guard::Event::Started {
            pid: 1,
            epoch: EPOCH,
            primary: true,
        });
    }

    /// Simulates a start that failed before its command reached the current guard.
    pub(super) fn fail_start(&mut self) {
        let error = "a disk that stood still".to_owned();
        let number = self.agent.guard_number;
        self.agent.handle_event(Event::StartFailed(number, error));
    }

    /// Makes the guard one that records its commands, and returns the file that it writes.
    pub(super) fn record_commands(&mut self) -> PathBuf {
        let _ = self.guard.kill_and_empty(clock::now() + TEST_TIMEOUT);
        let file = self.dir.path().join("commands");
        // `$1` is the value of `--control-fd`.
        let script = format!("exec cat <&$1 >'{}'", file.display());
        self.guard = Arc::new(stub_guard(&self.dir, &script));
        self.agent.guard = Some(Arc::clone(&self.guard));
        file
    }

    /// Has the guard refuse the named command.
    pub(super) fn refuse_command(&mut self, command: &str) {
        self.send_guard_event(guard::Event::Refused {
            command: command.to_owned(),
            why: Refusal::NotRunning,
        });
    }

    /// Delivers an event from the current guard.
    pub(super) fn send_guard_event(&mut self, event: guard::Event) {
        let number = self.agent.guard_number;
        self.agent.handle_event(Event::Guard(number, event));
    }

    /// Executes a decision to stop PostgreSQL.
    pub(super) fn stop(&mut self, mode: StopMode) {
        self.agent.execute(&Action::Stop(mode));
    }

    /// The mode of the stop that the agent considers requested.
    pub(super) fn stopping(&self) -> Option<StopMode> {
        self.agent.local.run.stopping.map(|(mode, _)| mode)
    }

    /// Marks a standby as running.
    pub(super) fn run_standby(&mut self) {
        let since = clock::now();
        let pinned = None;
        self.agent
            .local
            .record_start(Tree::Standby { since, pinned });
        self.agent.local.confirm_start();
    }

    /// Waits for the agent's background task to finish, and delivers its event.
    pub(super) async fn handle_next_event(&mut self) {
        let event = self.next_event().await;
        self.agent.handle_event(event);
    }

    /// The next event from the agent's background tasks.
    pub(super) async fn next_event(&mut self) -> Event {
        let event = tokio::time::timeout(TEST_TIMEOUT, self.agent.events.1.recv());
        event.await.expect("in time").expect("the agent sends too")
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let _ = self.guard.kill_and_empty(clock::now() + TEST_TIMEOUT);
    }
}

/// A process that holds the guard's file descriptors open and runs `script`.
fn stub_guard(dir: &TempDir, script: &str) -> GuardHandle {
    let data_dir = dir.path().join("postgres");
    let mut options = GuardOptions::new(dir.path(), &data_dir).expect("a program");
    options.program = "/bin/bash".into();
    options.leading_args = vec!["-c".into(), script.into()];
    GuardHandle::spawn(&options, |_| {}).expect("started")
}

async fn agent(dir: &TempDir) -> Agent {
    let member = SingleMember::bound(dir).await;
    let config = Arc::new(config());
    let formation = Formation::new(
        Arc::clone(&config),
        member.store.clone(),
        false,
        Generation(0),
        crate::adopt::ExistingCluster::default(),
    );
    let free = "127.0.0.1:0".parse().expect("an address");
    let limits = Limits::default();
    let ports = Ports::bind(free, free, limits).expect("free ports");
    let context = Context::new(
        config,
        Mono::ZERO,
        Arc::new(Access::without_secret(true)),
        formation,
        None,
        ports.stats(),
    );
    let own = (Arc::clone(&context.holder), Arc::clone(&context.gate));
    let grants = grants(&member, Mono::ZERO, context.node.wake.clone(), own);
    let raft = member.raft;
    let holder = holder(&raft, &grants, context.node.nonce);
    let rollback_detector = Arc::new(RollbackDetector::new(Arc::clone(&raft), context.node.nonce));
    let (publish, published) = watch::channel(Arc::default());
    let joined = Joined::new(&context, raft, grants, rollback_detector, published);
    Agent::new(
        Arc::new(context),
        Arc::new(joined),
        holder,
        publish,
        watch::Sender::new(false).subscribe(),
    )
}
