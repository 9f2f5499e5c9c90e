//! The data of the web UI. The format is internal and changes with the UI; tools should use
//! `pgha-ctl --output json`.

use std::collections::BTreeMap;

use pgha_core::report::{BackupReport, BackupSummary, RestoreTest};
use pgha_core::settings::is_set_by_formation;
use pgha_node::context::Context;
use pgha_proto::json::status::Status;
use pgha_proto::v1;
use pgha_proto::v1::admin_server::Admin;
use pgha_proto::v1::{HistoryEntry, SettingsReply};
use serde::Serialize;
use tonic::{Request, Response};

use super::WebUi;
use super::checks::CheckSummary;
use super::findings::{UiFinding, collect_findings, meaning};
use super::lag::LagHistory;

/// The newest changes of primary; `pgha-ctl history` has all.
const CHANGES_MAX: usize = 50;

#[derive(Debug, Serialize)]
pub(super) struct Data {
    status: Status,
    /// What the reasons in `status` mean, in a few words.
    reasons: BTreeMap<String, String>,
    /// The worst first.
    #[serde(rename = "troubles")]
    findings: Vec<UiFinding>,
    /// Null until the first run since the web UI was opened has finished.
    checks: Option<CheckSummary>,
    lag: LagHistory,
    /// The newest first.
    changes: Vec<HistoryEntry>,
    /// Null before there is a cluster.
    settings: Option<SettingsReply>,
    /// Null where no member has a repository.
    backups: Option<Backups>,
    /// The start time and result of the last failover drill.
    #[serde(rename = "rehearsal")]
    drill: Option<(u64, String)>,
}

impl WebUi {
    pub(super) async fn status(&self) -> Status {
        let reply = self.service.status(Request::new(v1::StatusRequest {}));
        let reply = reply.await.map(Response::into_inner);
        let mut status = Status::from(reply.unwrap_or_default());
        // The web UI does not need the secrets' identifiers, which are for members and operators.
        let secrets = status.members.iter_mut().map(|member| &mut member.secrets);
        secrets.for_each(Vec::clear);
        status
    }

    /// The request has no sender, so the values are redacted.
    async fn settings(&self) -> Option<SettingsReply> {
        let reply = self
            .service
            .settings(Request::new(v1::SettingsRequest::default()));
        let mut settings = reply.await.ok()?.into_inner();
        let values = &settings.values;
        settings.changed.retain(|key| {
            !values
                .get(key)
                .is_some_and(|it| is_set_by_formation(key, it))
        });
        Some(settings)
    }

    async fn changes(&self) -> Vec<HistoryEntry> {
        let reply = self.service.history(Request::new(v1::HistoryRequest {}));
        let reply = reply.await.map(Response::into_inner).unwrap_or_default();
        reply.entries.into_iter().rev().take(CHANGES_MAX).collect()
    }
}

impl Data {
    pub(super) async fn of(web_ui: &WebUi) -> Self {
        let status = web_ui.status().await;
        let checks = CheckSummary::latest(&web_ui.checks).await;
        let lag = web_ui.lag().clone();
        let of_members = status.members.iter().map(|member| &member.reason);
        let codes = of_members.chain([&status.reason]).flatten();
        Self {
            reasons: codes.map(|code| (code.clone(), meaning(code))).collect(),
            findings: collect_findings(&status, checks.as_ref()),
            checks,
            lag,
            changes: web_ui.changes().await,
            settings: web_ui.settings().await,
            backups: Backups::of(&web_ui.context),
            drill: web_ui.context.node.joined().and_then(|joined| {
                let last = joined.last_drill()?;
                Some((last.at, last.summary()))
            }),
            status,
        }
    }
}

/// The backup summary in the web UI.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Backups {
    /// As reported by the primary; null while there is none.
    kept: Option<BackupSummary>,
    /// When the newest WAL file arrived in the repository, in seconds since 1970.
    archived_at: Option<u64>,
    /// The latest restore test.
    #[serde(rename = "proof")]
    restore_test: Option<RestoreTest>,
    /// Descriptions of the running jobs.
    runs: Vec<String>,
}

impl Backups {
    /// None where no member has a repository.
    fn of(context: &Context) -> Option<Self> {
        let joined = context.node.joined()?;
        let (latest, view) = (
            joined.latest_reports(),
            joined.raft.state().borrow().clone(),
        );
        let members = view.state.members.keys();
        let reports = members.filter_map(|name| latest.report(name)?.backup.as_ref());
        Self::from_reports(&reports.collect::<Vec<_>>())
    }

    fn from_reports(reports: &[&BackupReport]) -> Option<Self> {
        let restore_tests = reports
            .iter()
            .filter_map(|report| report.restore_test.clone());
        (!reports.is_empty()).then(|| Self {
            kept: reports.iter().find_map(|report| report.kept.clone()),
            archived_at: reports.iter().filter_map(|report| report.archived_at).max(),
            restore_test: restore_tests.max_by_key(|restore_test| restore_test.at),
            runs: reports.iter().filter_map(|r| r.runs.clone()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_of_what_the_members_know_is_shown() {
        assert_eq!(Backups::from_reports(&[]), None);
        let restore_test = |at| RestoreTest {
            at,
            ..RestoreTest::default()
        };
        let replica = BackupReport {
            archived_at: Some(5),
            restore_test: Some(restore_test(9)),
            ..BackupReport::default()
        };
        let primary = BackupReport {
            archived_at: Some(7),
            kept: Some(BackupSummary::default()),
            restore_test: Some(restore_test(3)),
            ..BackupReport::default()
        };
        let expected = Backups {
            kept: primary.kept.clone(),
            archived_at: Some(7),
            restore_test: Some(restore_test(9)),
            runs: Vec::new(),
        };
        assert_eq!(Backups::from_reports(&[&replica, &primary]), Some(expected));
    }
}
