//! Invariants about epochs: no split brain (P1, P5), monotonic numbers and valid voters (P6, P9),
//! bounded waits and no spurious failover (P10, P11).

use std::collections::BTreeSet;
use std::time::Duration;

use super::Violation;
use crate::gate::GateSetting;
use crate::{ClusterState, Epoch, MemberName, Mono, RaftId};

/// P6: between two states of one member's state machine epochs grow, and a timeline that was
/// assigned keeps its parent and its fork id.
pub fn check_monotonic(before: &ClusterState, after: &ClusterState) -> Result<(), Violation> {
    let broken = |why: String| Err(Violation::Ordering(why));
    if after.epoch < before.epoch {
        return broken(format!("epoch {} after {}", after.epoch, before.epoch));
    }
    if after.lineage.highest < before.lineage.highest {
        let (was, is) = (before.lineage.highest, after.lineage.highest);
        return broken(format!("highest timeline {is} after {was}"));
    }
    // The rollback of a major upgrade restores the timelines of the former data.
    let former = before.upgrade.as_ref().and_then(|it| it.former.as_ref());
    let former = former.filter(|former| after.system_identifier == Some(former.system_identifier));
    let known = former.map_or(&before.lineage, |former| &former.lineage);
    for (timeline, fork) in &after.lineage.forks {
        match known.forks.get(timeline) {
            Some(was) if was.fork_id != fork.fork_id || was.parent != fork.parent => {
                return broken(format!("timeline {timeline} was assigned twice"));
            }
            None if *timeline <= before.lineage.highest => {
                return broken(format!("timeline {timeline} was assigned late"));
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// How a PostgreSQL is about to become primary.
#[derive(Clone, Debug)]
pub struct StartView<'a> {
    /// The member.
    pub member: &'a MemberName,
    /// The epoch.
    pub epoch: Epoch,
    /// Whether the lease of that epoch is held right now.
    pub lease_held: bool,
    /// The highest epoch on its disk.
    pub adopted: Epoch,
}

/// P6: no PostgreSQL is started as primary or promoted without a held lease of its epoch, nor below
/// an epoch that its member adopted.
pub fn check_start(view: &StartView<'_>) -> Result<(), Violation> {
    let why = if !view.lease_held {
        "its lease is not held".to_owned()
    } else if view.epoch < view.adopted {
        format!("it adopted epoch {}", view.adopted)
    } else {
        return Ok(());
    };
    Err(Violation::Start {
        member: view.member.clone(),
        epoch: view.epoch,
        why,
    })
}

/// P6: a command of one epoch has no effect on a PostgreSQL that a later epoch's command started or
/// made primary.
pub fn check_command_epoch(
    member: &MemberName,
    ordered: Epoch,
    runs_by: Epoch,
) -> Result<(), Violation> {
    if ordered >= runs_by {
        return Ok(());
    }
    Err(Violation::StaleCommand {
        member: member.clone(),
        ordered,
        runs_by,
    })
}

/// P9: no member votes under a Raft id that was ruled out when the quorum was recovered.
pub fn check_voters<'a>(
    state: &ClusterState,
    voters: impl IntoIterator<Item = &'a RaftId>,
) -> Result<(), Violation> {
    let mut voters = voters.into_iter();
    match voters.find(|id| state.ruled_out.contains(id)) {
        Some(raft_id) => Err(Violation::RuledOutVotes {
            raft_id: *raft_id,
            generation: state.generation,
        }),
        None => Ok(()),
    }
}

/// P21: if the voters `before` survive the loss of any one site, so do those `after`.
pub fn check_vote_placement(
    state: &ClusterState,
    [before, after]: [&BTreeSet<RaftId>; 2],
    is_up: impl Fn(RaftId) -> bool,
) -> Result<(), Violation> {
    let needed = |voters| {
        state
            .sites()
            .into_iter()
            .find(|site| !state.has_quorum_without(site, voters, &is_up))
    };
    match (needed(before), needed(after)) {
        (None, Some(site)) if state.is_site_aware() => Err(Violation::SiteNeeded {
            site: site.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// A gate and the reading of its own member's clock.
#[derive(Clone, Debug)]
pub struct GateView<'a> {
    /// The member whose gate it is.
    pub member: &'a MemberName,
    /// What it is set to.
    pub setting: GateSetting,
    /// That member's clock, read at the same instant as the clocks of all others.
    pub now: Mono,
}

impl GateView<'_> {
    /// Whether the gate is open, even if it is holding traffic.
    pub fn is_open(&self) -> bool {
        self.setting.epoch > Epoch::NONE && self.setting.is_open(self.now)
    }
}

/// P1: at most one member's gate is open.
pub fn check_one_gate<'a>(gates: impl IntoIterator<Item = GateView<'a>>) -> Result<(), Violation> {
    let mut open = gates.into_iter().filter(GateView::is_open);
    let (Some(first), Some(second)) = (open.next(), open.next()) else {
        return Ok(());
    };
    Err(Violation::TwoGates {
        first: first.member.clone(),
        first_epoch: first.setting.epoch,
        second: second.member.clone(),
        second_epoch: second.setting.epoch,
    })
}

/// P5: while a quorum has granted `held` to `holder`, no other member's gate is open for an earlier
/// epoch.
pub fn check_one_lease<'a>(
    holder: &MemberName,
    held: Epoch,
    gates: impl IntoIterator<Item = GateView<'a>>,
) -> Result<(), Violation> {
    gates
        .into_iter()
        .find(|gate| gate.member != holder && gate.setting.epoch < held && gate.is_open())
        .map_or(Ok(()), |gate| {
            Err(Violation::TwoPromises {
                holder: holder.clone(),
                held,
                other: gate.member.clone(),
                does: "has its gate open",
                epoch: gate.setting.epoch,
            })
        })
}

/// P5: a voter that restarts now waits until a lease with `left` to run has ended.
pub fn check_start_wait(
    holder: &MemberName,
    left: Duration,
    state: &ClusterState,
) -> Result<(), Violation> {
    let wait = state.settings.start_wait();
    if left <= wait {
        return Ok(());
    }
    let holder = holder.clone();
    Err(Violation::LeaseOutlastsWait { holder, left, wait })
}

/// P10: no wait lasts longer than `most`. `what` names what is still awaited, if anything.
pub fn check_wait_bounded(
    what: Option<&str>,
    waited: Duration,
    most: Duration,
) -> Result<(), Violation> {
    match what {
        Some(what) if waited > most => Err(Violation::EndlessWait {
            what: what.to_owned(),
            waited,
            most,
        }),
        Some(_) | None => Ok(()),
    }
}

/// P11: while the Raft leader changes, dies or is slow, and nothing is taken from the primary, no
/// epoch begins. `begun` are the epochs that did.
pub fn check_primary_stable(begun: impl IntoIterator<Item = Epoch>) -> Result<(), Violation> {
    match begun.into_iter().next() {
        Some(epoch) => Err(Violation::RoleChanged { epoch }),
        None => Ok(()),
    }
}

/// P15: while all members share an outage, or a Revoke is committed late, the primary keeps its
/// PostgreSQL and its sessions. `does` is what `member` does to them.
pub fn check_sessions_kept(
    member: &MemberName,
    does: Option<&'static str>,
) -> Result<(), Violation> {
    let ended = |does| Violation::SessionsEnded {
        member: member.clone(),
        does,
    };
    does.map(ended).map_or(Ok(()), Err)
}

/// P22: a safe primary has been possible for `waited`, and no commit has completed. Each of the
/// `faulty` members may cost one attempt, or two if it loses packets, and `hang` more. The time is
/// that of the default lease.
pub fn check_progress(
    waited: Duration,
    (faulty, lossy): (usize, usize),
    hang: Duration,
    describe: impl FnOnce() -> String,
) -> Result<(), Violation> {
    const ATTEMPT: Duration = Duration::from_secs(5);
    let times = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let most = (ATTEMPT + hang) * times(faulty.max(1)) + ATTEMPT * times(lossy);
    match waited > most {
        true => Err(Violation::NoProgress {
            most,
            members: describe(),
        }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_beyond_its_limit_is_a_violation() {
        let second = Duration::from_secs(1);
        assert!(check_wait_bounded(Some("n1 streams"), second, second).is_ok());
        assert!(check_wait_bounded(Some("n1 streams"), second * 2, second).is_err());
        assert!(check_wait_bounded(None, second * 2, second).is_ok());
    }

    #[test]
    fn an_unprovoked_epoch_is_a_violation() {
        assert!(check_primary_stable([]).is_ok());
        let broken = check_primary_stable([Epoch(4), Epoch(5)]);
        assert_eq!(broken, Err(Violation::RoleChanged { epoch: Epoch(4) }));
    }
}
