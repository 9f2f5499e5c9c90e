//! Whether the replica here may be read: a reader never finds rows that the cluster's line does not have, as far as
//! this member can know.

use std::time::Duration;

use super::{Input, Local, Tree, standby_cluster, twins};
use crate::lineage::{Lineage, Verdict};
use crate::report::Reading;
use crate::state::PrimaryRecord;
use crate::{Epoch, Lsn, Mono, Phase, TimelineId};

/// Readers may stay for this long on a replica that does not follow the primary that serves. Then its data is too old.
pub const READ_ON_MAX: Duration = Duration::from_secs(20);

/// What readers find on this replica.
pub fn reading(input: &Input<'_>) -> Reading {
    let has_left = !is_on_line(input) || twins::is_outdated(input);
    if !replays(input.local) || has_left || may_have_a_tail(input) {
        return Reading::Refused;
    }
    match serving(input) {
        _ if input.local.flaws.reason().is_some() => Reading::Refused,
        Some(record) if input.raft.quorum && !streams(input.local, record.epoch) => Reading::Behind,
        Some(_) | None => Reading::Current,
    }
}

/// What arrives at the readers of a replica of what is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrives {
    /// Nothing, as far as this member knows. Without a quorum it may be cut off, and the others write on.
    Nothing,
    /// What is up to this position, of more that the primary has. The receiver of a replica whose WAL is gone streams too, for a
    /// moment, and brings nothing.
    UpTo(Lsn),
    /// It has all that the primary has reported.
    All,
    /// A quorum knows of no primary, so nothing is written. A member that was away may know of none for a moment.
    NothingWritten,
}

/// What arrives here.
pub fn arrives(input: &Input<'_>) -> Arrives {
    let (epoch, end) = match (serving(input), &input.state.source) {
        (Some(record), _) => {
            // By an older report a replica that was cut off would have everything.
            let primary = input.living(&record.node);
            (record.epoch, primary.and_then(|primary| primary.received))
        }
        (None, Some(_)) => {
            let seen = standby_cluster::heard(input);
            (input.state.epoch, seen.map(|seen| seen.heard.end))
        }
        (None, None) if input.raft.quorum => return Arrives::NothingWritten,
        (None, None) => return Arrives::Nothing,
    };
    let probe = input.local.probe.as_ref();
    let probe = probe.filter(|_| streams(input.local, epoch));
    // Readers find what is replayed.
    match probe.map(|probe| probe.replayed) {
        Some(replayed) if end.is_some_and(|end| replayed >= end) => Arrives::All,
        Some(replayed) => Arrives::UpTo(replayed),
        None => Arrives::Nothing,
    }
}

fn serving<'a>(input: &Input<'a>) -> Option<&'a PrimaryRecord> {
    input.state.primary().filter(|record| record.opened)
}

/// Whether the receiver streams from the upstream of this epoch.
fn streams(local: &Local, epoch: Epoch) -> bool {
    let upstream = local.upstream.as_ref();
    local.detached_since.is_none() && upstream.is_some_and(|upstream| upstream.epoch == epoch)
}

/// Whether PostgreSQL answers as a standby, and nothing shows that it stops, is being promoted or has lost its data.
fn replays(local: &Local) -> bool {
    let answers = local.probe.as_ref().is_some_and(|probe| probe.in_recovery) && !local.hung;
    let stays = local.stopping.is_none() && local.left_recovery.is_none() && !local.removed;
    answers && stays && matches!(local.tree, Tree::Standby { .. })
}

/// Whether this member was the last primary by its own state, and another member is in a later epoch already. The next primary
/// may lack the last rows here, and the entry that says so has not arrived yet.
fn may_have_a_tail(input: &Input<'_>) -> bool {
    let state = input.state;
    let named = state.primary().map(|record| &record.node);
    let last = named.or_else(|| Some(&state.last_primary.as_ref()?.node));
    let mut others = input.peers.keys().filter_map(|name| input.living(name));
    last == Some(&input.me.name) && others.any(|other| other.adopted > state.epoch)
}

fn is_on_line(input: &Input<'_>) -> bool {
    let lineage = &input.state.lineage;
    let followed = match &input.state.phase {
        Phase::Primary(record) if record.node != input.me.name => Some(record.timeline),
        Phase::Primary(_) | Phase::Revoked(_) | Phase::Bootstrap { .. } | Phase::Empty => None,
    };
    let Some(position) = input.settled() else {
        return may_be_on_line(input.local, lineage, followed.unwrap_or(lineage.head));
    };
    // Fitness to lead is not enough: it accepts this member's own interrupted promotion without the fork row, and a
    // promotion by hand to the same timeline number looks the same.
    let verdict = match followed {
        Some(timeline) => lineage.judge(position, timeline),
        None => lineage.may_lead(position),
    };
    verdict == Verdict::OnLine
}

/// While the data is being read anew, the verdict from before it followed its last primary holds, unless that primary
/// was promoted by hand meanwhile: then the WAL that it sent is of another timeline. If the data has WAL that is not
/// replayed yet, rows of that timeline may still appear.
fn may_be_on_line(local: &Local, lineage: &Lineage, target: TimelineId) -> bool {
    let path = lineage.path_to(target).unwrap_or_default();
    let probed = local.probe.as_ref().map(|probe| probe.timeline);
    let known = path.iter().any(|(timeline, _)| Some(*timeline) == probed);
    local.compared && local.settled.is_none() && known
}

/// The sessions that read on this replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    admitted: bool,
    current_at: Mono,
    /// When the replica was last up to date, unless its data was refused since.
    up_to_date_at: Option<Mono>,
    /// What the present stream had brought last.
    arrived: Option<Lsn>,
}

impl Readers {
    /// Whether the sessions may read now. While the replica falls behind, those that read already go on for a while.
    pub fn are_admitted(&mut self, reading: Reading, now: Mono) -> bool {
        if reading == Reading::Current {
            self.current_at = now;
        }
        self.admitted = match reading {
            Reading::Current => true,
            Reading::Behind => self.admitted && now < self.current_at + READ_ON_MAX,
            Reading::Refused => false,
        };
        self.admitted
    }

    /// Until when load balancers may lead readers here: they have other replicas to choose from. The ports serve on, as
    /// this may be the last replica that is left.
    pub fn are_welcome_until(
        &mut self,
        reading: Reading,
        arrives: Arrives,
        now: Mono,
    ) -> Option<Mono> {
        let is_up_to_date = match arrives {
            Arrives::Nothing => {
                self.arrived = None;
                false
            }
            Arrives::UpTo(end) => self.arrived.replace(end).is_some_and(|last| end > last),
            Arrives::All => true,
            Arrives::NothingWritten => self.up_to_date_at.is_some_and(|at| now < at + READ_ON_MAX),
        };
        if reading == Reading::Refused {
            self.up_to_date_at = None;
        } else if is_up_to_date {
            self.up_to_date_at = Some(now);
        }
        self.up_to_date_at.map(|at| at + READ_ON_MAX)
    }
}
