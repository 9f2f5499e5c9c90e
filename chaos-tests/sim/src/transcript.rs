//! The transcript of a run: its main events, as text that does not depend on random delays.

use pgha_core::command::SyncStep;
use pgha_core::decide::Rationale;
use pgha_core::major_upgrade::UpgradeStep;
use pgha_core::operation::Change;
use pgha_core::state::Refusal;
use pgha_core::{Command, MemberName};

use crate::model::World;

impl World {
    /// Appends an event on a node to the transcript.
    pub(crate) fn transcribe(&mut self, node: usize, text: impl FnOnce() -> String) {
        let name = self.nodes[node].name.to_string();
        if let Some(transcript) = &mut self.transcript {
            transcript.push(format!("{name}: {}", text()));
        }
    }

    pub(crate) fn transcribe_commit(&mut self, command: &Command, refusal: Option<&Refusal>) {
        let Some(transcript) = &mut self.transcript else {
            return;
        };
        let text = match command {
            Command::Create(_)
            | Command::SlotMissing { .. }
            | Command::Writable { .. }
            | Command::LowerLeaseCeiling { .. } => return,
            // The member has a new Raft id, so the votes and grants of the old id are never used
            // again.
            Command::PutMember {
                name,
                replaces: Some(old),
                member,
                ..
            } => format!("{name} has raft id {} in place of {old}", member.raft_id),
            Command::PutMember { .. } => return,
            Command::Bootstrap { node, .. } => format!("{node} makes the first data directory"),
            Command::Revoke(revoke) => {
                format!("epoch {} is revoked: {}", revoke.expected, revoke.cause)
            }
            Command::Primary(primary) => format!(
                "{} is primary of epoch {} by {}, timeline {}",
                primary.node,
                primary.epoch,
                format!("{:?}", primary.kind).to_lowercase(),
                primary.timeline,
            ),
            Command::Opened(opened) => {
                format!(
                    "epoch {} is open on timeline {}",
                    opened.epoch, opened.timeline
                )
            }
            Command::Handover { epoch, target, .. } => {
                let target = target
                    .as_ref()
                    .map_or("the best replica", |name| name.as_str());
                format!("epoch {epoch} is to be handed over to {target}")
            }
            Command::HandoverEnd { epoch, why } => {
                format!("epoch {epoch} is not handed over: {why}")
            }
            Command::RaiseLevel { level, .. } => format!("the feature level rises to {level}"),
            Command::ChangeSettings(change) => {
                format!(
                    "settings change to those behind version {}",
                    change.expected_version
                )
            }
            Command::SetSettings { set, .. } => format!("settings change: {set:?}"),
            Command::Recover(recover) => format!(
                "{} goes on alone in generation {}",
                recover.survivor, recover.generation
            ),
            Command::Synchronize(change) => match &change.step {
                SyncStep::To(set) => {
                    let names = set.names().iter().map(MemberName::as_str);
                    let names: Vec<_> = names.collect();
                    format!(
                        "commits are to wait for {} of {}",
                        set.count(),
                        names.join(", ")
                    )
                }
                SyncStep::Done => "commits wait so".to_owned(),
                SyncStep::Off => "commits wait for no standby".to_owned(),
                SyncStep::Overridden => "commits may be on no standby".to_owned(),
            },
            Command::Operation(_) | Command::Track(_) => {
                match command.operation().map(|it| &it.change) {
                    Some(Change::Upgrade(step)) => describe_upgrade_step(step),
                    None => return,
                    Some(change) => format!("an operator orders {change:?}"),
                }
            }
            Command::Lost { epoch, .. } => format!("what epoch {epoch} does without is journaled"),
            Command::LostCommits { epoch, commits, .. } => {
                format!("{commits} commits are not in epoch {epoch}")
            }
            Command::Source { history, .. } => {
                format!("the source is on timeline {}", history.timeline)
            }
            Command::Notification(notice) => format!("people hear of {:?}", notice.about),
            Command::RaiseReplicationLimit(limit) => format!("members get {limit} WAL senders"),
            Command::Part(part) => format!("part {} of {}", part.number + 1, part.count),
            Command::Notified { target, upto } => format!("{target} heard up to {upto}"),
            Command::LocalCommits { epoch, value } => {
                format!("synchronous_commit of epoch {epoch} is {value:?}")
            }
            Command::Unconfirmed { epoch, commits } => {
                format!("{commits} commits of epoch {epoch} have no standby")
            }
        };
        transcript.push(match refusal {
            None => text,
            Some(refusal) => format!("refused, {refusal}: {text}"),
        });
    }

    /// Appends the member's own status and its view of the cluster's, if they changed.
    pub(crate) fn transcribe_status(&mut self, node: usize, before: &Rationale) {
        let Some(sidecar) = &self.nodes[node].sidecar else {
            return;
        };
        let now = sidecar.why.clone();
        if (now.state, now.reason) != (before.state, before.reason) {
            let reason = now
                .reason
                .map_or_else(String::new, |reason| format!(" ({})", reason.code()));
            self.transcribe(node, || format!("{}{reason}", now.state));
        }
        let about = |why: &Rationale| why.cluster.as_ref().map(|(reason, _)| *reason);
        if let (Some(reason), true) = (about(&now), about(&now) != about(before)) {
            self.transcribe(node, || format!("the cluster waits ({})", reason.code()));
        }
    }
}

fn describe_upgrade_step(step: &UpgradeStep) -> String {
    match step {
        UpgradeStep::Begin { to, subscriber, .. } => {
            format!("PostgreSQL {to} is to take over on {subscriber}")
        }
        UpgradeStep::Cutover { epoch, .. } => format!("epoch {epoch} is to end for the twins"),
        UpgradeStep::Exchange { to, .. } => {
            format!("the twins of PostgreSQL {to} are the cluster's data")
        }
        UpgradeStep::Rollback { .. } => "the former version is to take over again".to_owned(),
        UpgradeStep::Proceed { .. } => "the deferred cutover may happen".to_owned(),
        UpgradeStep::Accept { .. } => "the new version is accepted".to_owned(),
        UpgradeStep::Stay { why, .. } => format!("the way back is not taken: {why}"),
        UpgradeStep::End { why, .. } => format!("the twins are given up: {why}"),
        UpgradeStep::Done { why, .. } => format!("the change of version is over: {why}"),
    }
}
