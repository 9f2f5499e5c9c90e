//! The worker that runs a shadow instance during a major upgrade: its report, and which errors are
//! fatal.

use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use pgha_core::journal::Cause;
use pgha_core::major_upgrade::{
    AcceptedDifferences, ComparisonRequest, ComparisonResult, ShadowReport, ShadowState, Upgrade,
};
use pgha_core::report::{Finding, MemberReport};
use pgha_core::text::single_line;
use pgha_core::{ClusterState, MemberName, Phase, SystemIdentifier};
use pgha_node::context::Event;
use pgha_postgres::{Session, SessionError};

use crate::policy;
use crate::shadow::{Shadow, ShadowError};
use crate::tunnel::{Tunnel, TunnelTarget};
use crate::work_dir::WorkDir;

/// Poll interval for a shadow instance that is preparing for cutover.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval for a shadow instance that only follows, after cutover.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The text of a report may become part of a Raft entry, whose size is limited.
const TEXT_CHARS_MAX: usize = 3500;
/// The name of the upgrade warning.
pub(crate) const UPGRADE: &str = "upgrade";

/// An error that a retry would not fix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Fatal(pub(crate) String);

pub(crate) fn fatal(error: impl Into<anyhow::Error>) -> anyhow::Error {
    Fatal(format!("{:#}", error.into())).into()
}

/// Returns true if another attempt would fail in the same way.
pub(crate) fn is_fatal(error: &anyhow::Error) -> bool {
    let of_session = match error.downcast_ref() {
        Some(ShadowError::Session(error)) => Some(error),
        _ => error.downcast_ref(),
    };
    error.is::<Fatal>() || of_session.is_some_and(SessionError::is_permanent)
}

/// This member's part in one major upgrade.
pub(crate) struct Worker<'a> {
    pub(crate) work_dir: &'a WorkDir<'a>,
    /// The upgrade as of the worker's start. Its index, versions and members do not change.
    pub(crate) upgrade: Upgrade,
    report: Mutex<ShadowReport>,
    /// Shown instead of the lag.
    activity: Mutex<Option<String>>,
}

impl<'a> Worker<'a> {
    pub(crate) fn new(work_dir: &'a WorkDir<'a>, upgrade: Upgrade) -> Self {
        let report = Mutex::new(ShadowReport {
            index: upgrade.index,
            state: ShadowState::Building,
            system_identifier: None,
            text: String::new(),
            verdict: None,
        });
        Self {
            work_dir,
            upgrade,
            report,
            activity: Mutex::default(),
        }
    }

    /// Opens a tunnel to the primary's PostgreSQL or the subscriber's shadow instance, and a
    /// session through it.
    pub(crate) async fn open_tunnel(
        &self,
        target: TunnelTarget,
    ) -> anyhow::Result<(Tunnel, Session)> {
        let (work_dir, upgrade) = (self.work_dir, &self.upgrade);
        let (member, major) = match target {
            TunnelTarget::Data => (&upgrade.primary, upgrade.serves),
            TunnelTarget::Shadow => (&upgrade.subscriber, upgrade.other),
        };
        let tunnel = Tunnel::open(work_dir.node, work_dir.server, (member, target), major)?;
        let silent = || format!("PostgreSQL {major} on {member} is not responding");
        let session = tunnel.session().await.with_context(silent)?;
        Ok((tunnel, session))
    }

    fn update_report(&self, change: impl FnOnce(&mut ShadowReport)) {
        let mut report = self.report.lock();
        let before = report.clone();
        change(&mut report);
        report.text = reportable(&report.text);
        if *report != before {
            self.work_dir.node.send(Event::Shadow(Some(report.clone())));
        }
    }

    pub(crate) fn set_state(&self, state: ShadowState, text: String) {
        self.update_report(|report| (report.state, report.text) = (state, text));
    }

    pub(crate) fn set_progress(&self, text: String) {
        self.update_report(|report| report.text = text);
    }

    /// Reports the shadow's system identifier. The subscriber's standbys start once it has one.
    pub(crate) fn set_system_identifier(&self, identifier: Option<SystemIdentifier>) {
        self.update_report(|report| report.system_identifier = identifier);
    }

    pub(crate) fn state(&self) -> ShadowState {
        self.report.lock().state
    }

    pub(crate) fn set_activity(&self, text: Option<String>) {
        *self.activity.lock() = text;
    }

    pub(crate) fn set_verdict(&self, request: ComparisonRequest, equal: bool, text: &str) {
        let (request, text) = (request.index, reportable(text));
        self.update_report(|report| {
            report.verdict = Some(ComparisonResult {
                request,
                equal,
                text,
            });
        });
    }

    /// Clears the identifier and the verdict before the shadow is rebuilt.
    pub(crate) fn reset_shadow(&self) {
        self.update_report(|report| (report.system_identifier, report.verdict) = (None, None));
    }

    /// The comparison that this subscriber still has to run.
    pub(crate) fn open_request(&self, state: &ClusterState) -> Option<ComparisonRequest> {
        let answered = self.report.lock().verdict.as_ref().map(|it| it.request);
        policy::open_request(state.upgrade.as_ref()?, state.paused, answered)
    }

    /// A rollback may add to the differences that were accepted when this worker started.
    pub(crate) fn accepted(&self) -> AcceptedDifferences {
        let upgrade = self.work_dir.state().upgrade.clone();
        upgrade.map(|it| it.accepted).unwrap_or_default()
    }

    pub(crate) fn is_verified(&self) -> bool {
        let upgrade = self.work_dir.state().upgrade.clone();
        upgrade.is_some_and(|it| it.is_verified(&self.report.lock()))
    }

    /// Returns true while another member is still cloning the subscriber's shadow instance.
    pub(crate) fn has_unfinished_standby(&self) -> bool {
        let state = self.work_dir.state();
        let others = state
            .data_members()
            .filter(|(name, member)| **name != self.upgrade.subscriber && !member.tags.stopped);
        let mut shadows = others.filter_map(|(name, _)| self.shadow_of(name));
        shadows.any(|shadow| shadow.state == ShadowState::Building)
    }

    /// Reports whether the shadow instance keeps up.
    pub(crate) fn report_lag(&self, lag: Option<u64>, prepared: Option<u64>) {
        let state = self.work_dir.state();
        let (major, handover) = (self.upgrade.other, handover(&state));
        let text = match lag {
            None => format!("PostgreSQL {major} is caught up"),
            Some(bytes) => format!(
                "PostgreSQL {major} is catching up: {} of WAL left",
                pgha_core::text::human_bytes(bytes)
            ),
        };
        let state = policy::shadow_state(
            lag.is_some(),
            state.cutover_in_progress().is_some(),
            handover,
            prepared,
        );
        let activity = self.activity.lock().clone();
        self.set_state(state, activity.unwrap_or(text));
    }

    pub(crate) fn own_report(&self) -> Option<MemberReport> {
        self.work_dir.joined.published.borrow().report.clone()
    }

    fn shadow_of(&self, member: &MemberName) -> Option<ShadowReport> {
        let shadow = self
            .work_dir
            .joined
            .latest_reports()
            .report(member)?
            .shadow
            .clone();
        shadow.filter(|shadow| shadow.index == self.upgrade.index)
    }

    /// The subscriber's report of its shadow instance.
    pub(crate) fn subscriber_report(&self) -> Option<ShadowReport> {
        self.shadow_of(&self.upgrade.subscriber)
    }

    /// Whether a shadow instance that keeps up has yet to be converted.
    pub(crate) fn awaits_standby(&self) -> bool {
        let state = self.work_dir.state();
        let mut shadows = state.members.keys().filter_map(|name| self.shadow_of(name));
        shadows.any(|shadow| shadow.state.is_caught_up() && shadow.system_identifier.is_none())
    }

    /// Waits until the next poll. Fails if the shadow instance has exited, or takes disk space that
    /// the live data needs.
    pub(crate) async fn wait_for_next_poll(&self, shadow: &mut Shadow) -> anyhow::Result<()> {
        let is_idle = |state: &ClusterState| {
            let upgrade = state.upgrade.as_ref();
            upgrade
                .is_some_and(|upgrade| upgrade.stage == pgha_core::major_upgrade::Stage::Switched)
        };
        tokio::time::sleep(POLL_INTERVAL).await;
        let _due = tokio::time::timeout(
            IDLE_POLL_INTERVAL,
            self.wait_for(|state| (!is_idle(state)).then_some(())),
        )
        .await;
        self.ensure_free_space()?;
        Ok(shadow.check_running()?)
    }

    pub(crate) fn ensure_free_space(&self) -> Result<(), Fatal> {
        match self
            .own_report()
            .is_none_or(|report| report.free_space.is_enough())
        {
            true => Ok(()),
            false => Err(Fatal(
                "the disk is full, and the live database needs the space".to_owned(),
            )),
        }
    }

    /// Waits until `find` returns a value for the replicated state.
    pub(crate) async fn wait_for<T>(&self, find: impl Fn(&ClusterState) -> Option<T>) -> T {
        let mut states = self.work_dir.joined.raft.state();
        loop {
            if let Some(found) = find(&states.borrow_and_update().state) {
                return found;
            }
            if states.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until the primary has stopped for the cutover. Returns the Raft index of the Revoke.
    pub(crate) async fn wait_for_primary_stop(&self) -> u64 {
        self.wait_for(|state| match &state.phase {
            Phase::Revoked(revoked) if revoked.cause == Cause::Switchover => {
                state.cutover_in_progress().map(|_| revoked.index)
            }
            _ => None,
        })
        .await
    }

    /// Waits until a primary is named. That means there was no cutover, which would have stopped
    /// this worker.
    pub(crate) async fn wait_for_primary_resume(&self) {
        let is_same = |state: &ClusterState| {
            state
                .upgrade
                .as_ref()
                .is_some_and(|it| it.index == self.upgrade.index)
        };
        self.wait_for(|state| state.primary().filter(|_| is_same(state)).map(drop))
            .await;
    }

    /// Sets the `doctor` warning about what the upgrade costs while it lasts.
    pub(crate) fn set_warning(&self) {
        let (other, serves) = (self.upgrade.other, self.upgrade.serves);
        let (text, hint) = match self.upgrade.former {
            Some(_) => (
                format!(
                    "PostgreSQL {other} is kept for rollback: schema changes are blocked, and the \
                     data uses twice the disk space"
                ),
                "run `pgha-ctl upgrade postgres accept` once you no longer need to roll back",
            ),
            None => (
                format!("PostgreSQL {other} is being prepared to replace PostgreSQL {serves}"),
                "run `pgha-ctl upgrade postgres` to see the progress",
            ),
        };
        let hint = hint.to_owned();
        self.work_dir
            .node
            .findings
            .warn(UPGRADE, Some(Finding { text, hint }));
    }
}

/// One line, which prevents log injection through the names of tables and roles. The log has the
/// whole text.
fn reportable(text: &str) -> String {
    let text = single_line(text);
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}... (see this member's log)", &text[..end]),
        None => text,
    }
}

/// The Raft index of the handover for which the shadow instances have to prepare.
pub(crate) fn handover(state: &ClusterState) -> Option<u64> {
    state
        .cutover_in_progress()
        .and(state.handover.as_ref())
        .map(|handover| handover.index)
}
