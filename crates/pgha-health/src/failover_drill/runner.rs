//! The failover drill: ordinary switchovers from this member to each replica and back, each
//! followed by a check of the clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::StreamExt as _;
use pgha_core::drill::{Application, DrillReport, SessionCounts, Switchover};
use pgha_core::operation::{Obstacle, Outcome};
use pgha_core::profile::differences;
use pgha_core::text::single_line;
use pgha_core::{Epoch, MemberName};
use pgha_guard::clock;
use pgha_node::context::Joined;
use pgha_node::operations::primary_change::PrimaryChange;
use pgha_node::operations::task::Task;
use pgha_node::rpc::RefusalCode;
use pgha_node::rpc::progress::ProgressFn;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::policy::may_continue;
use super::{obstacle, report};
use crate::doctor::examine;
use crate::{HealthMonitor, drift, probe};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a switchover waits for slot copies and for the election together.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for the former primary to stream again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for the proxies to restore their sessions.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60);
/// Long because a member visits each of its databases.
const PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// Limits the report, which is part of every Raft snapshot.
const MISSING_MAX: usize = 20;
const REASON_CHARS_MAX: usize = 500;

/// Seconds since 1970.
pub(super) fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default()
}

fn truncate(text: &str) -> String {
    let text = single_line(text);
    text.chars().take(REASON_CHARS_MAX).collect()
}

pub(super) struct DrillRun<'a> {
    pub(super) task: &'a Task,
    pub(super) allow_slot_loss: bool,
    pub(super) monitor: &'a Arc<HealthMonitor>,
    pub(super) joined: &'a Joined,
    pub(super) on_progress: &'a ProgressFn<'a>,
    /// The expected epoch. After a change of primary that it did not request, the drill requests no
    /// more.
    pub(super) epoch: u64,
    pub(super) report: DrillReport,
}

impl DrillRun<'_> {
    /// Tests the candidates and saves the report. Also returns the reason code in case it has faults.
    pub(super) async fn run(
        mut self,
        by: &str,
        candidates: Vec<MemberName>,
    ) -> (DrillReport, RefusalCode) {
        // Record the start first, so that a drill that crashes a sidecar does not start again at once.
        let stopped = match report::record(self.monitor, by, &self.report).await {
            Ok(()) => self.test_candidates(candidates).await.err(),
            Err(status) => Some(anyhow!("could not record the start: {}", status.message())),
        };
        let obstacle = stopped
            .as_ref()
            .and_then(|error| error.downcast_ref::<Obstacle>());
        let code = obstacle.map_or(RefusalCode::Failed, |it| it.code);
        let report = DrillReport {
            runs_in: None,
            stopped: stopped.map(|error| truncate(&format!("{error:#}"))),
            ..self.report
        };
        tracing::info!("{}", report.summary());
        // Until the report is saved, the drill seems to run, and no other member can start one.
        while let Err(status) = report::record(self.monitor, by, &report).await {
            (self.on_progress)(format!("waiting to save the report: {}", status.message()));
            sleep(SAVE_INTERVAL).await;
        }
        (report, code)
    }

    async fn test_candidates(&mut self, candidates: Vec<MemberName>) -> anyhow::Result<()> {
        self.report.unfit = self.find_unfit(&candidates).await;
        let original = self.report.primary.clone();
        for name in candidates {
            if self.report.unfit.contains_key(&name) {
                continue;
            }
            if let Some(Outcome { text, .. }) = self.task.stop_reason() {
                bail!(Obstacle::new(
                    RefusalCode::Canceled,
                    format!("{text} before testing {name}")
                ));
            }
            ensure!(
                may_continue(&self.report.switchovers),
                "the drill stopped before testing {name}"
            );
            obstacle::candidates(self.joined)
                .map_err(|why| anyhow!("the drill stopped before testing {name}: {}", why.text))?;
            let mut applications = self.applications(&original, true).await?;
            let outbound = self
                .switch_and_check(&original, &name, &mut applications)
                .await;
            // Switch back to the original primary even if the check of the clients has failed.
            if obstacle::primary(self.joined).is_ok_and(|primary| primary == name) {
                let back = self
                    .switch_and_check(&name, &original, &mut applications)
                    .await;
                back.with_context(|| format!("the switchover back from {name} failed"))?;
            }
            outbound.with_context(|| format!("the switchover to {name} failed"))?;
        }
        Ok(())
    }

    /// The members that are known in advance to be unable to serve like the primary, with the
    /// reason.
    async fn find_unfit(&self, candidates: &[MemberName]) -> BTreeMap<MemberName, String> {
        (self.on_progress)(
            "checking each member: trial start of PostgreSQL, comparison with the primary, and \
             loading of extension libraries"
                .to_owned(),
        );
        let obstacles = examine::obstacles(examine::all_members(self.monitor, None).await);
        let mut unfit = BTreeMap::new();
        for name in candidates {
            let of_start = obstacles
                .iter()
                .find(|(of, _)| of == name)
                .map(|(_, why)| why.clone());
            let why = match obstacle::of_member(self.joined, name).or(of_start) {
                Some(why) => Some(why),
                None => self
                    .difference(name)
                    .await
                    .unwrap_or_else(|error| Some(format!("{error:#}"))),
            };
            unfit.extend(why.map(|why| (name.clone(), truncate(&why))));
        }
        unfit
    }

    /// What the primary has, and that member does not.
    async fn difference(&self, name: &MemberName) -> anyhow::Result<Option<String>> {
        let (primary, mut profiles) = (&self.report.primary, BTreeMap::new());
        for member in [primary, name] {
            let profile = drift::profile_of(self.monitor, member, true).await?;
            profiles.insert(member.clone(), profile);
        }
        match &differences(name, &profiles, Some(primary))[..] {
            [] => self.broken_library(name).await,
            found => Ok(Some(format!("it {}", found.join("; ")))),
        }
    }

    /// The error of a library that the primary loads, and that member does not.
    async fn broken_library(&self, name: &MemberName) -> anyhow::Result<Option<String>> {
        let request = || v1::SurveyRequest {
            libraries: true,
            ..Default::default()
        };
        let mut broken = self.probe(name, request()).await?.broken_libraries;
        if !broken.is_empty() {
            let here = self
                .probe(&self.report.primary, request())
                .await?
                .broken_libraries;
            broken.retain(|library, _| !here.contains_key(library));
        }
        Ok(broken.into_values().next())
    }

    /// Runs one switchover, and removes the applications that did not reconnect from the list.
    async fn switch_and_check(
        &mut self,
        from: &MemberName,
        to: &MemberName,
        applications: &mut Vec<Application>,
    ) -> anyhow::Result<()> {
        let counts = self.proxy_sessions().await;
        let mut logs = Vec::new();
        for name in [from, to] {
            logs.push((
                name,
                self.probe(name, v1::SurveyRequest::default())
                    .await?
                    .log_end,
            ));
        }
        let slots = self.joined.with_view(|view| view.needed_slots());
        let mut switchover = Switchover {
            to: to.clone(),
            gap_ms: self.hand_over(to).await?,
            ..Switchover::default()
        };
        let lost_slot = self
            .joined
            .with_view(|view| view.lost_slot(Epoch(self.epoch), &slots));
        let checked = async {
            self.wait_until_streaming(from).await?;
            if let Some(slot) = lost_slot {
                let text = format!("slot {slot} was lost: resynchronize its consumer");
                bail!(Obstacle::new(RefusalCode::SlotLost, text));
            }
            if let Some(before) = counts {
                switchover.sessions = self.proxy_sessions().await.map(|it| it.since(&before));
            }
            let missing = self.wait_for_applications(to, applications.clone()).await?;
            applications.retain(|application| !missing.contains(application));
            switchover.missing = missing.into_iter().take(MISSING_MAX).collect();
            let mut failed = Vec::new();
            for (name, end) in logs {
                let request = v1::SurveyRequest {
                    log_from: Some(end),
                    ..Default::default()
                };
                failed.push(self.probe(name, request).await?.failed_statements);
            }
            switchover.failed_statements = failed.into_iter().sum();
            Ok(())
        };
        let checked = checked.await;
        self.report.switchovers.push(switchover);
        checked
    }

    /// Requests the switchover. Returns for how many milliseconds no member accepted writes.
    async fn hand_over(&mut self, to: &MemberName) -> anyhow::Result<u64> {
        let to_error = |status: Status| anyhow!("{}", status.message());
        let request = v1::SwitchoverRequest {
            to: Some(to.to_string()),
            seen_epoch: Some(self.epoch),
            by: "rehearsal".to_owned(),
            parent: Some(self.task.id()),
            allow_slot_loss: self.allow_slot_loss,
            timeout_ms: SWITCHOVER_TIMEOUT.as_secs() * 1000,
            ..Default::default()
        };
        let mut progress = PrimaryChange::Switchover(request)
            .request(&self.monitor.node)
            .await
            .map_err(to_error)?
            .into_inner();
        while let Ok(Some(message)) = timeout(SWITCHOVER_TIMEOUT, progress.next()).await {
            let message = message.map_err(to_error)?;
            let Some(outcome) = message.outcome else {
                (self.on_progress)(message.text);
                continue;
            };
            ensure!(outcome.kind() == Kind::Done, "{}", outcome.text);
            let entry = outcome.entry.unwrap_or_default();
            self.epoch = entry.epoch;
            let steps = entry.steps.iter().map(|step| step.ms).max();
            return Ok(entry.downtime_ms.or(steps).unwrap_or_default());
        }
        bail!("the Raft leader did not report the result of the switchover")
    }

    async fn wait_until_streaming(&self, former: &MemberName) -> anyhow::Result<()> {
        let until = Instant::now() + REJOIN_TIMEOUT;
        while let Some(why) = obstacle::of_member(self.joined, former) {
            ensure!(Instant::now() < until, "{why}");
            let epoch = self.joined.raft.state().borrow().state.epoch;
            ensure!(
                epoch.0 <= self.epoch,
                Obstacle::new(RefusalCode::Interrupted, "a failover interrupted the drill")
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for the proxies to restore their sessions and report it, and returns their totals.
    async fn proxy_sessions(&self) -> Option<SessionCounts> {
        let (proxies, began) = (&self.monitor.node.session_proxies, clock::now());
        while !proxies.are_restored(began, clock::now()) && clock::now() < began + RESTORE_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        proxies.totals(clock::now())
    }

    /// Waits for the busy applications to reconnect. Returns all that have not, the busy ones
    /// first.
    async fn wait_for_applications(
        &self,
        primary: &MemberName,
        mut before: Vec<Application>,
    ) -> anyhow::Result<Vec<Application>> {
        let wait = Duration::from_millis(
            self.joined
                .raft
                .state()
                .borrow()
                .state
                .settings
                .rehearse_wait_ms,
        );
        if wait.is_zero() {
            return Ok(Vec::new());
        }
        before.sort_by_key(|application| application.was_idle);
        let (until, mut reported, mut reconnected) = (Instant::now() + wait, None, BTreeMap::new());
        loop {
            for it in self.applications(primary, false).await? {
                reconnected.insert([&it.name, &it.user, &it.host].map(String::clone), it);
            }
            let missing =
                Application::missing(&before, &reconnected.values().cloned().collect::<Vec<_>>());
            let Some(busy) = missing
                .first()
                .filter(|it| !it.was_idle && Instant::now() < until)
            else {
                return Ok(missing);
            };
            if reported.replace(busy.clone()).as_ref() != Some(busy) {
                (self.on_progress)(format!("waiting up to {wait:?} for {busy} to reconnect"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn applications(
        &self,
        primary: &MemberName,
        long_lived: bool,
    ) -> anyhow::Result<Vec<Application>> {
        let request = v1::SurveyRequest {
            lasting: long_lived,
            ..Default::default()
        };
        Ok(serde_json::from_str(
            &self.probe(primary, request).await?.programs,
        )?)
    }

    async fn probe(
        &self,
        name: &MemberName,
        request: v1::SurveyRequest,
    ) -> anyhow::Result<v1::SurveyReply> {
        let reply = timeout(
            PROBE_TIMEOUT,
            probe::probe_member(self.monitor, name, request),
        )
        .await;
        reply.with_context(|| format!("{name} did not respond in time"))?
    }
}
