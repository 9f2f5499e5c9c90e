//! Whether a member could take over as primary. Elections, step-downs, handovers and predictions
//! all ask here, so that no primary stops for a successor which the election would refuse.

use crate::report::{MemberReport, MemberState, ReadStatus};
use crate::state::PrimaryRecord;
use crate::sync::{SyncReport, may_promote};
use crate::{ClusterState, Lsn};

/// How good a primary a member would be, whatever WAL it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Eligibility {
    /// Nothing speaks against it.
    Fit,
    /// It is better than no primary, but has this problem.
    Impaired(&'static str),
    /// An operator has ruled out its promotion in this way.
    Excluded(&'static str),
    /// It cannot take writes, for this reason.
    Unfit(String),
}

impl Eligibility {
    /// Whether the member may be promoted.
    pub const fn may_be_promoted(&self) -> bool {
        matches!(self, Self::Fit | Self::Impaired(_))
    }
}

impl ClusterState {
    /// Judges the member of `report`.
    pub fn eligibility(&self, report: &MemberReport) -> Eligibility {
        let exclusion = match self.members.get(&report.name) {
            Some(member) => member.no_failover_reason(),
            None => Some("it is no longer a member"),
        };
        let blocker = report.promotion_blocker().map(Eligibility::Unfit);
        blocker
            .or_else(|| exclusion.map(Eligibility::Excluded))
            .or_else(|| report.impairment().map(Eligibility::Impaired))
            .unwrap_or(Eligibility::Fit)
    }
}

/// The replicas that would answer an election if the primary were gone.
pub struct Replicas<'a> {
    state: &'a ClusterState,
    primary: &'a PrimaryRecord,
    reports: Vec<&'a MemberReport>,
    /// How far the primary's WAL is known to go.
    end: Lsn,
}

impl<'a> Replicas<'a> {
    /// Picks them from `reports`. `end` is the last known position of the primary.
    pub fn new(
        state: &'a ClusterState,
        primary: &'a PrimaryRecord,
        reports: impl IntoIterator<Item = &'a MemberReport>,
        end: Option<Lsn>,
    ) -> Self {
        let would_answer = |report: &&MemberReport| {
            report.name != primary.node
                && report.joins_elections()
                && is_on_history(primary, report)
        };
        Self {
            state,
            primary,
            reports: reports.into_iter().filter(would_answer).collect(),
            end: end.unwrap_or_default().max(primary.inherited_end()),
        }
    }

    /// Those that may be promoted.
    pub fn candidates(&self) -> impl Iterator<Item = &'a MemberReport> {
        let reports = self.reports.iter().copied();
        reports.filter(|report| self.state.eligibility(report).may_be_promoted())
    }

    /// The candidates that an election could promote without the primary's answer.
    pub fn successors(&self) -> impl Iterator<Item = &'a MemberReport> {
        self.candidates()
            .filter(|report| self.has_enough_wal(report))
    }

    /// The candidates to which a clean shutdown of the primary sends the rest of its WAL.
    pub fn streaming(&self) -> impl Iterator<Item = &'a MemberReport> {
        self.candidates()
            .filter(|report| streams(self.primary, report))
    }

    /// The streaming successors without any impairment. Only these justify the stop of a primary
    /// that still serves some clients.
    pub fn fit_successors(&self) -> impl Iterator<Item = &'a MemberReport> {
        self.streaming()
            .filter(|report| report.is_healthy() && self.has_enough_wal(report))
    }

    /// The election's rule for loss: P2 with synchronous standbys, and otherwise P3.
    pub fn has_enough_wal(&self, candidate: &MemberReport) -> bool {
        let Some(in_force) = self.state.guaranteed_sets() else {
            let lag = candidate
                .received
                .unwrap_or_default()
                .bytes_behind(self.end);
            return lag <= self.state.settings.max_lag_on_failover;
        };
        let fork = self.state.lineage.forks.get(&self.primary.timeline);
        // Only the number of answers matters: the candidate can fetch WAL that another replica has.
        let answer = |report: &&MemberReport| SyncReport {
            member: report.name.clone(),
            end: Lsn::ZERO,
            has_promotion_point: fork.is_some_and(|fork| report.received >= Some(fork.fork_lsn)),
            former_primary: false,
        };
        let answers = Vec::from_iter(self.reports.iter().map(answer));
        may_promote(in_force, &answers, &candidate.name).is_ok()
    }
}

/// Whether its PostgreSQL answers as a standby, with data on the primary's timeline history.
pub(crate) fn is_on_history(primary: &PrimaryRecord, report: &MemberReport) -> bool {
    // A corrupt replica serves no reads, but what it streams was verified too.
    let serves_reads = matches!(
        report.reading,
        Some(ReadStatus::Current | ReadStatus::Behind)
    );
    (serves_reads || streams(primary, report)) && !report.disk_hangs()
}

fn streams(primary: &PrimaryRecord, report: &MemberReport) -> bool {
    report.state == MemberState::Streaming && report.timeline == Some(primary.timeline)
}

impl PrimaryRecord {
    /// How far the WAL went before this primary wrote any. If it never opened, its predecessor's WAL
    /// can still be recovered, so a loss is measured against that too. Otherwise each failed
    /// promotion would reset the limit.
    pub(crate) fn inherited_end(&self) -> Lsn {
        match self.opened {
            true => self.lsn,
            false => self.lsn.max(self.known_end),
        }
    }
}
