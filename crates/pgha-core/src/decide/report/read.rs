//! Whether the local replica may serve reads. As far as this member can know, readers never see
//! rows outside the cluster's timeline history.

use std::time::Duration;

use crate::decide::member::follow::source;
use crate::decide::member::shadows;
use crate::decide::{Input, Local, Tree};
use crate::lineage::{Lineage, Verdict};
use crate::report::ReadStatus;
use crate::state::PrimaryRecord;
use crate::{Epoch, Lsn, Mono, Phase, TimelineId};

/// How long readers may stay on a replica that does not follow the serving primary. After that its
/// data is too stale.
pub const STALE_READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether this replica is current, behind, or must not be read.
pub fn read_status(input: &Input<'_>) -> ReadStatus {
    let has_diverged =
        !is_on_history(input) || input.local.has_restored_data() || shadows::is_outdated(input);
    if !is_usable_standby(input.local) || has_diverged || may_have_unreplicated_wal(input) {
        return ReadStatus::Refused;
    }
    match serving_primary(input) {
        _ if input.local.host.integrity.reason().is_some() => ReadStatus::Refused,
        Some(record) if input.raft.quorum && !is_streaming(input.local, record.epoch) => {
            ReadStatus::Behind
        }
        Some(_) | None => ReadStatus::Current,
    }
}

/// How much of the primary's writes is visible to a replica's readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayProgress {
    /// Nothing is known to arrive. Without a quorum, this member may be partitioned while the
    /// others keep writing.
    Nothing,
    /// Replayed up to this LSN, and the primary has more. The receiver of a replica whose WAL is
    /// gone also streams briefly, without progress.
    UpTo(Lsn),
    /// Everything that the primary has reported is replayed.
    All,
    /// A quorum knows of no primary, so nothing is written. A returning member may also briefly
    /// know of none.
    NothingWritten,
}

/// The replay progress of the local replica.
pub fn replay_progress(input: &Input<'_>) -> ReplayProgress {
    let (epoch, end) = match (serving_primary(input), &input.state.source) {
        (Some(record), _) => {
            // Against a stale report, a partitioned replica would seem caught up.
            let primary = input.live_report(&record.node);
            (record.epoch, primary.and_then(|primary| primary.received))
        }
        (None, Some(_)) => {
            let seen = source::recent_source(input);
            (input.state.epoch, seen.map(|seen| seen.status.end))
        }
        (None, None) if input.raft.quorum => return ReplayProgress::NothingWritten,
        (None, None) => return ReplayProgress::Nothing,
    };
    let probe = input.local.run.probe.as_ref();
    let probe = probe.filter(|_| is_streaming(input.local, epoch));
    // Readers see only replayed WAL.
    match probe.map(|probe| probe.replayed) {
        Some(replayed) if end.is_some_and(|end| replayed >= end) => ReplayProgress::All,
        Some(replayed) => ReplayProgress::UpTo(replayed),
        None => ReplayProgress::Nothing,
    }
}

fn serving_primary<'a>(input: &Input<'a>) -> Option<&'a PrimaryRecord> {
    input.state.primary().filter(|record| record.opened)
}

/// Whether the receiver streams from the upstream of this epoch.
fn is_streaming(local: &Local, epoch: Epoch) -> bool {
    let upstream = local.run.upstream.as_ref();
    local.run.detached_since.is_none() && upstream.is_some_and(|upstream| upstream.epoch == epoch)
}

/// Whether PostgreSQL answers as a standby, and nothing shows that it stops, is being promoted or
/// has lost its data.
fn is_usable_standby(local: &Local) -> bool {
    let answers = local
        .run
        .probe
        .as_ref()
        .is_some_and(|probe| probe.in_recovery)
        && !local.run.hung;
    let stays = local.run.stopping.is_none()
        && local.last_run.left_recovery.is_none()
        && !local.last_run.data_removed;
    answers && stays && matches!(local.tree, Tree::Standby { .. })
}

/// Whether this member was the last primary according to its own state, while another member is
/// already in a later epoch. The next primary may lack the last local rows, and the entry that
/// shows this has not arrived yet.
fn may_have_unreplicated_wal(input: &Input<'_>) -> bool {
    let state = input.state;
    let named = state.primary().map(|record| &record.node);
    let last = named.or_else(|| Some(&state.last_primary.as_ref()?.node));
    last == Some(&input.me.name)
        && input
            .live_reports()
            .any(|other| other.adopted > state.epoch)
}

fn is_on_history(input: &Input<'_>) -> bool {
    let lineage = &input.state.lineage;
    // Fitness for promotion is not enough: it accepts an interrupted promotion, and WAL fetched from
    // one, which is indistinguishable from a manual promotion to the same timeline id.
    let target = match &input.state.phase {
        Phase::Primary(record) if record.node != input.me.name => record.timeline,
        Phase::Primary(_) | Phase::Revoked(_) | Phase::Bootstrap { .. } | Phase::Empty => {
            lineage.head
        }
    };
    match input.settled_position() {
        Some(position) => lineage.check(position, target) == Verdict::OnHistory,
        None => may_be_on_history(input.local, lineage, target),
    }
}

/// While the data is being re-inspected, the verdict from before it followed its last primary
/// holds, unless that primary was promoted manually meanwhile and sent WAL of another timeline. If
/// WAL is not replayed yet, rows of that timeline may still appear.
fn may_be_on_history(local: &Local, lineage: &Lineage, target: TimelineId) -> bool {
    let path = lineage.path_to(target).unwrap_or_default();
    let probed = local.run.probe.as_ref().map(|probe| probe.timeline);
    let known = path.iter().any(|(timeline, _)| Some(*timeline) == probed);
    local.last_run.lineage_checked && local.wal.settled.is_none() && known
}

/// Tracks whether this replica admits read sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    admitted: bool,
    current_at: Mono,
    /// When the replica was last up to date, unless its data was refused since.
    up_to_date_at: Option<Mono>,
    /// The last replay LSN seen on the current stream.
    last_replayed: Option<Lsn>,
}

impl Readers {
    /// Whether sessions may read now. When the replica falls behind, admitted readers get a grace
    /// period.
    pub fn are_admitted(&mut self, status: ReadStatus, now: Mono) -> bool {
        if status == ReadStatus::Current {
            self.current_at = now;
        }
        self.admitted = match status {
            ReadStatus::Current => true,
            ReadStatus::Behind => self.admitted && now < self.current_at + STALE_READ_TIMEOUT,
            ReadStatus::Refused => false,
        };
        self.admitted
    }

    /// Until when load balancers, which have other replicas to choose from, may route readers here.
    /// The ports keep serving, because this may be the last replica.
    pub fn routable_until(
        &mut self,
        status: ReadStatus,
        progress: ReplayProgress,
        now: Mono,
    ) -> Option<Mono> {
        let is_up_to_date = match progress {
            ReplayProgress::Nothing => {
                self.last_replayed = None;
                false
            }
            ReplayProgress::UpTo(end) => self
                .last_replayed
                .replace(end)
                .is_some_and(|last| end > last),
            ReplayProgress::All => true,
            ReplayProgress::NothingWritten => self
                .up_to_date_at
                .is_some_and(|at| now < at + STALE_READ_TIMEOUT),
        };
        if status == ReadStatus::Refused {
            self.up_to_date_at = None;
        } else if is_up_to_date {
            self.up_to_date_at = Some(now);
        }
        self.up_to_date_at.map(|at| at + STALE_READ_TIMEOUT)
    }
}
