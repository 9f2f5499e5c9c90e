//! Notifies operators of cluster events. The Raft leader records each notification in the
//! replicated state and sends it to the targets in its own `notify_file`. Every member has the same
//! file.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

pub mod callbacks;
mod log;
mod recorder;
mod sender;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use pgha_core::report::Finding;
use pgha_core::{ClusterState, Level};
use pgha_node::context::{Joined, Node};
use pgha_notify_targets::{Channel, Message, SendError, Target};
use pgha_runtime::scripts;
use pgha_runtime::watched_files::WatchedFiles;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use log::log_primary_changes;
pub use sender::test;

/// The targets in `notify_file`.
pub type Targets = Arc<Vec<Target>>;

/// Current problems, by the name of their check.
pub type Problems = BTreeMap<String, Finding>;

/// Finds the problems to notify about.
pub trait ProblemSource: Send + Sync + 'static {
    /// The problems that the members' reports show.
    fn reported(&self) -> Problems;

    /// What would keep a member from taking over. This is expensive: every member tries to start
    /// PostgreSQL.
    fn takeover(&self) -> impl Future<Output = Problems> + Send;
}

/// Records the outcome of the last message to a target, for `status` and `doctor`.
fn record_delivery(node: &Node, target: &str, failure: Option<String>) {
    let finding = failure.map(|text| Finding {
        text,
        hint: "fix the target in notify_file, then run `pgha-ctl notify test`".to_owned(),
    });
    let name = format!("notifications to {target}");
    node.findings.set(&name, finding);
}

/// Reads the targets file, and clears the delivery failures of the previous targets.
fn load_targets(
    node: &Node,
    current: &watch::Sender<Targets>,
    path: &Path,
    host: &str,
) -> Result<(), String> {
    let read = pgha_notify_targets::read(path, host);
    let read = read.map_err(|error| format!("notify_file = {}: {error}", path.display()));
    let finding = read.as_ref().err().map(|text| Finding {
        text: text.clone(),
        hint: "fix the file; pgha reloads it within 10 seconds".to_owned(),
    });
    node.findings.set("notify_file", finding);
    let targets = read?;
    let names: Vec<&str> = targets.iter().map(|target| target.name.as_str()).collect();
    tracing::info!("notification targets: {}", names.join(", "));
    for target in current.borrow().clone().iter() {
        record_delivery(node, &target.name, None);
    }
    current.send_replace(Arc::new(targets));
    Ok(())
}

/// Starts notifications if `notify_file` is set. An unusable file does not keep the member from
/// serving: it is logged, shown by `doctor`, and read again once repaired.
pub fn start(
    node: &Arc<Node>,
    targets: watch::Sender<Targets>,
    problems: impl ProblemSource,
) -> std::io::Result<()> {
    let Some(path) = node.config.notify_file.clone() else {
        return Ok(());
    };
    let files = WatchedFiles::new(vec![path.clone()]);
    let name = node.config.host_name();
    // Errors are shown by `status` and `doctor`.
    let _ = load_targets(node, &targets, &path, &name);
    let (shared, changes) = (Arc::clone(node), targets.subscribe());
    files.watch(move || load_targets(&shared, &targets, &path, &name))?;
    node.supervise(
        "notification recorder",
        recorder::run(Arc::clone(node), problems),
    );
    node.supervise("notification sender", run(Arc::clone(node), changes));
    Ok(())
}

async fn run(node: Arc<Node>, mut changes: watch::Receiver<Targets>) {
    loop {
        let targets = changes.borrow_and_update().clone();
        let mut senders = JoinSet::new();
        for target in targets.iter() {
            let node = Arc::clone(&node);
            senders.spawn(sender::run(node, target.clone(), changes.clone()));
        }
        // Each sender stops after the file changes, but never in the middle of a message.
        while senders.join_next().await.is_some() {}
        if targets.is_empty() && changes.changed().await.is_err() {
            return;
        }
    }
}

/// The cluster state, if this member is the Raft leader of a cluster that accepts changes.
fn leader_view(joined: &Joined) -> Option<Arc<pgha_raft::StateView>> {
    let role = joined.raft.role().borrow().clone();
    let view = joined.raft.state().borrow().clone();
    let is_supported = |state: &ClusterState| state.level >= Level::OLDEST;
    (role.is_leader && role.quorum_fresh && is_supported(&view.state)).then_some(view)
}

/// Sends as many messages as the target accepts at once, and returns their number.
async fn send(target: &Target, messages: &[Message]) -> Result<usize, SendError> {
    let count = target.batch_size(messages);
    let messages = messages[..count].to_vec();
    let result = match target.channel.clone() {
        Channel::Mail(mail) => blocking(move || mail.send(&messages)).await,
        Channel::Hook(hook) => blocking(move || hook.send(&messages)).await,
        Channel::Script(path) => {
            let json = serde_json::to_vec(&messages.first()).unwrap_or_default();
            let timeout = pgha_notify_targets::RESPONSE_TIMEOUT;
            let run = scripts::run_with_input(&path, json, timeout).await;
            run.map_err(|error| SendError::Failed(format!("{}: {error:#}", path.display())))
        }
    };
    result.map(|()| count)
}

async fn blocking(
    send: impl FnOnce() -> Result<(), SendError> + Send + 'static,
) -> Result<(), SendError> {
    let sent = tokio::task::spawn_blocking(send).await;
    sent.unwrap_or_else(|error| Err(SendError::Failed(error.to_string())))
}
