//! The order of the candidates.

use std::cmp::Reverse;

use super::election::{Answer, Election};
use crate::journal::Cause;
use crate::profile::Readiness;
use crate::report::WalPosition;
use crate::settings::{OnPrimaryCrash, Preferred};
use crate::{ClusterState, Lsn, MemberName, StartKind, TimelineId};

/// Crash recovery of no more WAL than this is surely faster than a promotion.
pub(super) const QUICK_REDO_BYTES: u64 = 64 << 20;

/// The candidate with the greatest rank is promoted. The fields count in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    /// False for a fenced primary that should be replaced, whatever WAL it has.
    may_lead: bool,
    /// A timeline that is not known to have opened may still have served, and its writes are newer
    /// however far an older timeline extends.
    timeline: TimelineId,
    end: Lsn,
    /// False for such a primary also if it runs as a replica again, and after a switchover.
    is_change: bool,
    pub(super) preference: Preference,
    priority: u32,
    name: Reverse<&'a MemberName>,
}

/// What makes a member worth a short WAL fetch. The greater is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Preference {
    readiness: Reverse<Readiness>,
    replay_backlog: Reverse<u32>,
    /// It is in the last primary's site, and the site preference is enabled.
    is_same_site: bool,
}

impl<'a> Rank<'a> {
    pub(super) fn of(election: &Election<'_>, answer: Answer<'a>) -> Self {
        let Answer {
            report,
            wal_position,
        } = answer;
        let (state, revoked) = (election.input.state, election.revoked);
        let was_primary = revoked
            .previous
            .as_ref()
            .is_some_and(|it| it.node == report.name);
        let is_replaced = was_primary && is_replica_preferred(election, wal_position);
        Self {
            may_lead: !(wal_position.former_primary && (is_replaced || restart_failed(election))),
            timeline: wal_position.position.timeline,
            end: wal_position.position.end,
            is_change: !(is_replaced || was_primary && revoked.cause == Cause::Switchover),
            preference: Preference {
                readiness: Reverse(report.readiness),
                replay_backlog: Reverse(report.backlog_class()),
                is_same_site: is_same_site(state, &report.name),
            },
            priority: state
                .members
                .get(&report.name)
                .map_or(0, |member| member.priority),
            name: Reverse(&report.name),
        }
    }
}

/// Whether a replica should replace a crashed primary that has more WAL. Synchronous standbys have
/// every confirmed commit, so a long crash recovery would only save commits that were not confirmed.
fn is_replica_preferred(election: &Election<'_>, former: &WalPosition) -> bool {
    let (state, revoked) = (election.input.state, election.revoked);
    match state.settings.on_primary_crash {
        OnPrimaryCrash::Restart => false,
        OnPrimaryCrash::Failover => state.data_members().count() > 1,
        OnPrimaryCrash::Auto => {
            let epoch = revoked.previous.as_ref().map(|it| it.epoch);
            let entry = state.journal.iter().rfind(|it| Some(it.epoch) == epoch);
            // Other clusters may rely on the restart for sessions that opt out of synchronous commit.
            state.settings.sync_by_default
                && state.guaranteed_sets().is_some()
                && entry.is_some_and(|it| it.local_commits.is_none() && it.unconfirmed == 0)
                && former.redo_bytes > Some(QUICK_REDO_BYTES)
        }
    }
}

/// Whether the last restart did not come to serve. Then other members go first, if there are any.
pub(super) fn restart_failed(election: &Election<'_>) -> bool {
    let previous = election.revoked.previous.as_ref();
    previous.is_some_and(|previous| previous.kind == StartKind::Restart && !previous.opened)
        && election.input.state.data_members().count() > 1
}

fn is_same_site(state: &ClusterState, name: &MemberName) -> bool {
    let site = |name| state.members.get(name).map(|member| &member.tags.site);
    let last = state.last_primary.as_ref();
    state.settings.failover_prefer == Preferred::Site
        && last.is_some_and(|last| site(&last.node) == site(name))
}
