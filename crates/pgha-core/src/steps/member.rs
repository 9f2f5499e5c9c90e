//! The steps that concern one member.

use super::progress::{Checked, Progress, begin, fail, finish};
use super::view::{View, describe};
use crate::operation::{
    Attempt, Change, Maintenance, Obstacle, Record, RefusalCode, RequestState, Transition,
};
use crate::report::{MemberReport, MemberState, Processes, state_label};
use crate::{MemberName, Reason, Tags};

impl View<'_> {
    /// Accepts a restart or re-clone of this member as a replica.
    pub fn check_maintenance(&self, name: &MemberName, kind: Maintenance) -> Result<(), Obstacle> {
        if self
            .state
            .members
            .get(name)
            .is_some_and(|member| member.tags.stopped)
        {
            let text = format!(
                "PostgreSQL on {name} was stopped by an operator: run `pgha-ctl start {name}`"
            );
            return Err(Obstacle::new(RefusalCode::NotPossible, text));
        }
        if self.primary() == Some(name) {
            return Err(is_primary(name, kind));
        }
        match kind {
            Maintenance::Restart => Ok(()),
            Maintenance::Reinit => self.check_spared(|it| it == name),
        }
    }

    /// Refuses to take away standbys that commits need, if the primary would not learn of it (P22).
    pub fn check_spared(&self, leaves: impl Fn(&MemberName) -> bool) -> Result<(), Obstacle> {
        let (set, Some(record)) = (self.state.sync_set(), self.state.primary()) else {
            return Ok(());
        };
        let (primary, mut reports) = (&record.node, self.reports.iter());
        let is_cut_off = reports.clone().all(|it| it.links.silent.contains(primary))
            && reports.any(|it| it.grant.epoch == record.epoch && !it.grant.silent);
        let streams = |name: &&MemberName| self.report(name).is_some_and(|it| self.is_serving(it));
        let standbys = set.names().iter().filter(streams);
        let staying = standbys.clone().filter(|it| !leaves(it)).count();
        if !is_cut_off || staying >= set.count().min(standbys.count()) {
            return Ok(());
        }
        let address = self.state.members.get(primary).map(|it| &it.addresses.raft);
        let text = format!(
            "all commits would block, because no member can tell the primary {primary} to stop \
             waiting for this standby: make {} reachable, or run `pgha-ctl failover --to MEMBER`",
            address.map_or("it", String::as_str)
        );
        Err(Obstacle::new(RefusalCode::Unreachable, text))
    }
}

fn is_primary(name: &MemberName, kind: Maintenance) -> Obstacle {
    let text = match kind {
        Maintenance::Restart => format!(
            "{name} is the primary: run `pgha-ctl switchover` first, or restart it with \
             --in-place, which interrupts writes"
        ),
        Maintenance::Reinit => {
            format!("{name} is the primary and cannot be re-cloned: specify a replica")
        }
    };
    Obstacle::new(RefusalCode::IsPrimary, text)
}

/// Asks a replica for a restart or re-clone, and waits for the result of that very request.
pub(super) fn maintain(
    view: &View<'_>,
    record: &Record,
    name: &MemberName,
    kind: Maintenance,
) -> Checked {
    let Some(Attempt::Request(nonce)) = record.attempt else {
        return request(view, record, name, kind);
    };
    let (report, evidence) = view.report_since(name, record.version)?;
    if report.nonce != nonce {
        let text = format!("the sidecar on {name} restarted during the {kind}");
        return Ok(Progress::Interrupted(Obstacle::new(
            RefusalCode::Interrupted,
            text,
        )));
    }
    let request = evidence
        .requests
        .iter()
        .find(|it| it.id == record.request_id());
    Ok(match request.map(|request| &request.state) {
        None | Some(RequestState::Pending) => return unfinished(report),
        Some(RequestState::Done) if kind == Maintenance::Restart => {
            finish(format!("PostgreSQL on {name} was restarted"))
        }
        Some(RequestState::Done) => finish(format!("{name} has a new data directory")),
        Some(RequestState::IsPrimary) => Progress::Refused(is_primary(name, kind)),
        Some(RequestState::Busy) => {
            let text =
                format!("{name} has just begun another restart or re-clone: wait for it to finish");
            Progress::Refused(Obstacle::new(RefusalCode::Conflict, text))
        }
        Some(RequestState::Failed(why)) if record.in_place => fail(
            RefusalCode::Failed,
            format!("could not {kind} {name} in place: {why}"),
        ),
        Some(RequestState::Failed(why)) => fail(
            RefusalCode::Failed,
            format!("could not {kind} {name}, so it continues with its existing data: {why}"),
        ),
    })
}

fn request(view: &View<'_>, record: &Record, name: &MemberName, kind: Maintenance) -> Checked {
    if let Err(why) = view.check_maintenance(name, kind) {
        return Ok(Progress::Refused(why));
    }
    let (report, evidence) = view.report_since(name, record.version)?;
    // The repair of corruption, or a request that was made without a quorum.
    if let Some(other) = evidence.requests.iter().find(|it| it.is_pending()) {
        unfinished(report)?;
        let text = format!(
            "queued behind the {} of {name} ({})",
            other.kind, other.id.operation
        );
        return Ok(Progress::Working(text));
    }
    let state = view.state;
    // The election or the handover may need this replica.
    let has_upstream = state.primary().is_some() || state.source.is_some();
    if !has_upstream || state.handover.is_some() || evidence.processes == Processes::Primary {
        let text = "the primary is changing: wait for the new one; see `pgha-ctl status`";
        return Err(Obstacle::new(RefusalCode::NoPrimary, text));
    }
    Ok(begin(Attempt::Request(report.nonce), None))
}

/// The state of a member that is not where it should be yet. Copying and recovery take as long as
/// the data requires; anything else counts as blocked.
pub(super) fn unfinished(report: &MemberReport) -> Checked {
    let is_working = matches!(
        report.reason,
        Some(
            Reason::Cloning
                | Reason::Rewinding
                | Reason::WaitingToClone
                | Reason::WaitingForCheckpoint
                | Reason::Starting
        )
    );
    match is_working {
        true => Ok(Progress::Working(describe(report))),
        false => Err(Obstacle::new(RefusalCode::NotStreaming, describe(report))),
    }
}

/// Whether a rolling restart may take this member down: it serves nothing, or all the others do.
pub(super) fn can_be_spared(
    view: &View<'_>,
    record: &Record,
    name: &MemberName,
) -> Result<bool, Obstacle> {
    if !view.is_serving(view.report_since(name, record.version)?.0) {
        return Ok(true);
    }
    if view.state.source.is_none() {
        view.serving_primary()?;
    }
    for other in &record.members {
        let (report, _) = view.report_since(other, record.version)?;
        if !view.is_serving(report) {
            return unfinished(report).map(|_| false);
        }
    }
    Ok(true)
}

pub(super) fn await_serving(view: &View<'_>, record: &Record, name: &MemberName) -> Checked {
    let (report, _) = view.report_since(name, record.version)?;
    if !view.is_serving(report) {
        return unfinished(report);
    }
    Ok(finish(format!(
        "{name} is ready ({}, {})",
        report.role,
        state_label(&report.role.to_string(), &report.state.to_string())
    )))
}

pub(super) fn await_running(view: &View<'_>, record: &Record, name: &MemberName) -> Checked {
    let (report, _) = view.report_since(name, record.version)?;
    // Only a PostgreSQL that answers has a replay position.
    let is_leaving = matches!(
        report.state,
        MemberState::Stopping | MemberState::Stopped | MemberState::Failed
    );
    if report.replayed.is_none() || is_leaving {
        return unfinished(report);
    }
    // A standby accepts connections first, and only then meets WAL that it cannot replay.
    if report.catches_up && view.serving_primary().is_ok() {
        return Err(Obstacle::new(
            RefusalCode::NotStreaming,
            format!("{name} has not replayed the primary's WAL yet"),
        ));
    }
    Ok(finish(format!("PostgreSQL on {name} is running")))
}

pub(super) fn await_stopped(view: &View<'_>, record: &Record, name: &MemberName) -> Checked {
    if view
        .state
        .members
        .get(name)
        .is_some_and(|it| !it.tags.stopped)
    {
        let text = format!("{name} was started again meanwhile, for example by a restore");
        return Ok(fail(RefusalCode::ChangedMeanwhile, text));
    }
    let (report, evidence) = view.report_since(name, record.version)?;
    if evidence.processes != Processes::None {
        return unfinished(report).map_err(|why| Obstacle::new(RefusalCode::Failed, why.text));
    }
    Ok(finish(format!("PostgreSQL on {name} has stopped")))
}

pub(super) fn await_replay(view: &View<'_>, record: &Record, name: &MemberName) -> Checked {
    let Some(Attempt::Replay(lsn)) = record.attempt else {
        let (primary, _) = view.report_since(&view.serving_primary()?.node, record.version)?;
        return primary.received.map_or_else(
            || unfinished(primary),
            |end| Ok(begin(Attempt::Replay(end), None)),
        );
    };
    let report = view.reachable(name)?;
    if !view.is_serving(report) {
        return unfinished(report);
    }
    Ok(match report.replayed >= Some(lsn) {
        true => finish(format!("{name} has replayed the primary's new settings")),
        false => Progress::Working(format!("waiting for {name} to replay WAL up to {lsn}")),
    })
}

pub(super) fn await_version(
    view: &View<'_>,
    record: &Record,
    name: &MemberName,
    version: &str,
) -> Checked {
    let (report, _) = view.report_since(name, record.version)?;
    if report.facts.postgres_version.as_deref() != Some(version) {
        let text = format!("{name} is not running the installed PostgreSQL {version}");
        return Err(Obstacle::new(RefusalCode::Failed, text));
    }
    Ok(finish(format!("{name} runs PostgreSQL {version}")))
}

pub(super) fn drain(view: &View<'_>, name: &MemberName) -> Progress {
    let Some(member) = view
        .state
        .members
        .get(name)
        .filter(|_| view.primary() != Some(name))
    else {
        let text = format!("{name} is not a replica any more: check `pgha-ctl status`");
        return fail(RefusalCode::ChangedMeanwhile, text);
    };
    let change = Change::Tag {
        name: name.clone(),
        priority: member.priority,
        tags: Tags {
            drained: true,
            ..member.tags.clone()
        },
    };
    Progress::Advance(
        Transition::Finish(format!("{name} is drained"), None),
        Some(change),
    )
}
