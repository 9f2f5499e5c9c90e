//! Delivers pending notifications to one target. Without a quorum nothing can be recorded in the
//! replicated state, so one of the remaining members reports the outage directly.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pgha_core::notification::{NotificationKind, Notifications};
use pgha_core::{Command, Reason};
use pgha_node::context::{Joined, Node, PROPOSE_TIMEOUT};
use pgha_notify_targets::{Message, SendError, Stage, Target};
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Targets, leader_view, record_delivery, send};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

/// Sends to the target until the targets file changes.
pub(crate) async fn run(node: Arc<Node>, target: Target, changes: watch::Receiver<Targets>) {
    let mut outage = Outage::default();
    let mut pause = RETRY_DELAY_MIN;
    let mut next = Instant::now();
    // The target's delivery position when it last refused a message.
    let mut refused_at = None;
    while !changes.has_changed().unwrap_or(true) {
        tick::next(POLL_INTERVAL).await;
        if Instant::now() < next {
            continue;
        }
        let sent = match outage.message(&node, &target) {
            Some(message) => {
                let sent = send(&target, &[message]).await;
                sent.map(|_| outage.mark_sent()).map_err(Unsent::from)
            }
            None => send_pending(&node, &target).await,
        };
        match sent {
            Ok(()) => pause = RETRY_DELAY_MIN,
            Err(Unsent::Nothing) => {
                // Another leader is sending now, and reports its own failures.
                if refused_at.is_some_and(|at| was_sent_by_another_member(&node, &target, at)) {
                    refused_at = None;
                    record_delivery(&node, &target.name, None);
                }
                continue;
            }
            Err(Unsent::Refused(error)) => {
                let failure = format!("{} rejected a notification: {error}", target.name);
                record_delivery(&node, &target.name, Some(failure));
                refused_at = delivery_position(&node, &target);
                next = Instant::now() + target.pause;
                continue;
            }
            Err(Unsent::Failed(error)) => {
                tracing::warn!(
                    target = target.name,
                    "could not send a notification, will retry: {error}"
                );
                let failure = format!("could not send notifications to {}: {error}", target.name);
                record_delivery(&node, &target.name, Some(failure));
                refused_at = delivery_position(&node, &target);
                next = Instant::now() + pause;
                pause = (pause * 2).min(RETRY_DELAY_MAX);
                continue;
            }
        }
        refused_at = None;
        record_delivery(&node, &target.name, None);
        next = Instant::now() + target.pause;
    }
}

/// The target's delivery position in the replicated state.
fn delivery_position(node: &Node, target: &Target) -> Option<u64> {
    let view = node.joined()?.raft.state().borrow().clone();
    view.state.notifications.sent.get(&target.name).copied()
}

/// Whether another member has sent to the target since it was at `at`.
fn was_sent_by_another_member(node: &Node, target: &Target, at: u64) -> bool {
    let joined = node.joined();
    let is_leader = joined.is_none_or(|joined| leader_view(joined).is_some());
    !is_leader && delivery_position(node, target).is_some_and(|now| now > at)
}

enum Unsent {
    /// There is nothing to send.
    Nothing,
    /// A temporary failure; the message is retried later.
    Failed(String),
    /// The target rejects the message permanently, so it is skipped.
    Refused(String),
}

impl From<SendError> for Unsent {
    fn from(error: SendError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Sends the next notifications that the target subscribes to.
async fn send_pending(node: &Node, target: &Target) -> Result<(), Unsent> {
    let joined = node.joined().ok_or(Unsent::Nothing)?;
    let view = leader_view(joined).ok_or(Unsent::Nothing)?;
    let notifications = &view.state.notifications;
    let mut refusal = None;
    let (upto, sent) = if notifications.sent.contains_key(&target.name) {
        let (cluster, id) = (&node.config.cluster, view.state.cluster_id.as_str());
        let due = pending_messages(notifications, target, cluster, id);
        if due.is_empty() {
            return Err(Unsent::Nothing);
        }
        let messages: Vec<Message> = due.iter().map(|(_, message)| message.clone()).collect();
        match send(target, &messages).await {
            Ok(count) => (due[count - 1].0, true),
            Err(SendError::Refused(why)) => {
                let text = &messages[0].text;
                tracing::error!(
                    target = target.name,
                    "dropping a notification that the target rejected: {why}: {text}"
                );
                refusal = Some(why);
                (due[0].0, true)
            }
            Err(error @ SendError::Incomplete(_)) => {
                refusal = Some(error.to_string());
                (due[target.batch_size(&messages) - 1].0, true)
            }
            Err(error) => return Err(error.into()),
        }
    } else {
        (
            notifications.kept.last().map_or(0, |(index, _)| *index),
            false,
        )
    };
    let notified = Command::Notified {
        target: target.name.clone(),
        upto,
    };
    let recorded = joined.raft.propose(notified, PROPOSE_TIMEOUT).await;
    if let Some(why) = refusal {
        return Err(Unsent::Refused(why));
    }
    match recorded {
        Ok(_) if sent => Ok(()),
        Ok(_) => Err(Unsent::Nothing),
        Err(error) => {
            tracing::warn!(%error, "could not record the delivery; another Raft leader may send the notification again");
            Err(Unsent::Nothing)
        }
    }
}

fn pending_messages(
    notifications: &Notifications,
    target: &Target,
    cluster: &str,
    id: &str,
) -> Vec<(u64, Message)> {
    let unsent = notifications.unsent(&target.name);
    let wanted =
        unsent.filter(|(_, notification)| target.events.contains(&notification.about.kind()));
    let messages = wanted.map(|(index, notification)| {
        let message = Message::new(cluster, id, *index, notification);
        (*index, message)
    });
    messages.collect()
}

/// Sends a test message to each target, and returns the results.
pub async fn test(node: &Node, targets: Targets) -> Vec<(String, Result<(), String>)> {
    let tests = targets.iter().map(|target| async {
        let result = test_one(node, target).await;
        let result = result.map_err(|error| error.to_string());
        let failure = result.as_ref().err();
        let failure = failure.map(|why| {
            format!(
                "could not send a test notification to {}: {why}",
                target.name
            )
        });
        record_delivery(node, &target.name, failure);
        (target.name.clone(), result)
    });
    join_all(tests).await
}

async fn test_one(node: &Node, target: &Target) -> Result<(), SendError> {
    let at = jiff::Timestamp::now();
    let message = |stage| Message {
        id: format!("test/{}/{stage}", at.as_millisecond()),
        cluster: node.config.cluster.clone(),
        cluster_id: cluster_id(node),
        kind: NotificationKind::Problem,
        subject: "test".to_owned(),
        stage,
        at: at.to_string(),
        text: format!("this is a test, sent from {}", node.config.name),
        hint: String::new(),
    };
    // The second one closes the incident that the first one opens in a pager.
    let messages = [message(Stage::Began), message(Stage::Ended)];
    let mut sent = 0;
    while sent < messages.len() {
        sent += send(target, &messages[sent..]).await?;
    }
    Ok(())
}

/// A shorter outage is an election or a host reboot.
const OUTAGE_REPORT_DELAY: Duration = Duration::from_secs(60);

/// A loss of quorum as seen by this process, and whether it was reported to one target.
#[derive(Default)]
struct Outage {
    since: Option<(Instant, String)>,
    is_reported: bool,
}

impl Outage {
    /// The message that is due.
    fn message(&mut self, node: &Node, target: &Target) -> Option<Message> {
        let is_wanted = target.events.contains(&NotificationKind::Problem);
        let joined = node.joined().filter(|_| is_wanted)?;
        let has_quorum = joined.raft.role().borrow().quorum_fresh;
        if has_quorum && !self.is_reported {
            self.since = None;
            return None;
        }
        let now = || (Instant::now(), jiff::Timestamp::now().to_string());
        let (since, at) = self.since.get_or_insert_with(now);
        let due = has_quorum
            || (!self.is_reported
                && since.elapsed() >= OUTAGE_REPORT_DELAY
                && is_outage_reporter(node, joined));
        due.then(|| outage_message(node, at, has_quorum))
    }

    /// Records that the message was delivered.
    fn mark_sent(&mut self) {
        self.is_reported = !self.is_reported;
        if !self.is_reported {
            self.since = None;
        }
    }
}

/// Whether this member reports the outage: it is the first by name of the members that reach each
/// other.
fn is_outage_reporter(node: &Node, joined: &Joined) -> bool {
    let now = pgha_guard::clock::now();
    let peers = joined.peers.reports();
    let others = peers.iter();
    let mut others = others.filter(|(_, peers)| peers.is_alive(now));
    others.all(|(name, _)| *name > node.config.name)
}

fn cluster_id(node: &Node) -> String {
    let state = node.joined().map(|joined| joined.raft.state());
    state.map_or_default(|it| it.borrow().state.cluster_id.as_str().to_owned())
}

fn outage_message(node: &Node, since: &str, is_over: bool) -> Message {
    let (stage, text, hint) = match is_over {
        true => (Stage::Ended, "quorum restored", ""),
        false => {
            let text = "quorum lost: the cluster is not accepting writes";
            (Stage::Began, text, Reason::NoQuorum.sentence())
        }
    };
    Message {
        id: format!("{}/{since}/{stage}", node.config.name),
        cluster: node.config.cluster.clone(),
        cluster_id: cluster_id(node),
        kind: NotificationKind::Problem,
        subject: "quorum".to_owned(),
        stage,
        at: jiff::Timestamp::now().to_string(),
        text: format!("{text} (reported by {})", node.config.name),
        hint: hint.to_owned(),
    }
}
