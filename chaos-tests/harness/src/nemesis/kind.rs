//! The kinds of faults, their command-line names, and which of them must end the primary's epoch.

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

/// The lease is 1.5 s. A fault needs time to affect all of a busy member, and the others may have
/// to elect a Raft leader first.
const OUTLASTS_LEASE: Option<Duration> = Some(Duration::from_secs(3));
/// PostgreSQL counts as hung after 10 s without a response (`primary_hang_ms`). The first probe
/// takes two seconds to fail and the last one more, and a response still saves it for two thirds of
/// a lease after that. The rest is margin for a busy machine.
const OUTLASTS_HANG_TIMEOUT: Option<Duration> = Some(Duration::from_secs(17));
const IMMEDIATELY: Option<Duration> = Some(Duration::ZERO);
/// On an idle machine a primary serves again within three seconds.
const FAILOVER_LIMIT: Option<Duration> = Some(Duration::from_secs(10));
const HANG_FAILOVER_LIMIT: Option<Duration> = Some(Duration::from_secs(17 + 10));

const INSTANT: FaultLength = FaultLength::Between(0, 0);
const SHORT: FaultLength = FaultLength::Between(0, 4_000);
const MEDIUM: FaultLength = FaultLength::Between(1_000, 8_000);
const HANG_LENGTH: FaultLength = FaultLength::Between(2_000, 14_000);
/// Long enough for gradual effects to appear.
const SUSTAINED: FaultLength = FaultLength::Between(4_000, 8_000);
/// The total outages that pgha guarantees to ride out.
const UP_TO_20_S: FaultLength = FaultLength::Between(300, 20_000);

/// The properties of a kind of fault.
pub(super) struct FaultRule {
    /// It may happen to any member.
    pub(super) targets_any_member: bool,
    /// If it hits the primary for at least this long, the epoch must end.
    fatal_after: Option<Duration>,
    /// Time limit from injection on the primary, with no other fault, until a later epoch serves,
    /// whether or not the fault has been healed. `None` if that depends on other things: free disk
    /// space, an operator's request, or data that no member can compare.
    failover_limit: Option<Duration>,
    pub(super) length: FaultLength,
}

/// How long a fault lasts. For a kill, the time until the restart.
pub(super) enum FaultLength {
    /// Milliseconds.
    Between(u64, u64),
    /// A third of them shorter than the lease.
    AroundLease,
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// `kill -9` of a sidecar; started again later.
    SidecarKilled,
    /// `kill -9` of a guard.
    GuardKilled,
    /// `kill -9` of a postmaster.
    PostmasterKilled,
    /// `kill -9` of one backend.
    BackendKilled,
    /// `kill -9` of everything of a member; started again later.
    NodeKilled,
    /// `kill -9` of everything everywhere; started again later.
    AllKilled,
    /// SIGSTOP of a sidecar, SIGCONT later.
    SidecarFrozen,
    /// SIGSTOP of a guard, SIGCONT later.
    GuardFrozen,
    /// SIGSTOP of a postmaster, SIGCONT later.
    PostmasterFrozen,
    /// SIGSTOP of all processes of PostgreSQL, SIGCONT later.
    PostgresFrozen,
    /// SIGSTOP of everything of a member, SIGCONT later.
    NodeFrozen,
    /// SIGSTOP of everything everywhere, SIGCONT later.
    AllFrozen,
    /// All hosts are paused, as virtual machines are, for up to 20 s.
    AllPaused,
    /// The whole network is down for up to 20 s.
    NetworkBlip,
    /// The primary is cut off from the other members for less than `failover_delay_ms`.
    ShortCut,
    /// A member neither receives nor sends packets.
    HostCut,
    /// No packet of a member arrives.
    SendingCut,
    /// A member receives no packets.
    ReceivingCut,
    /// Two members do not hear each other.
    PairCut,
    /// A member's gRPC connections stand still: raft, leases, reports.
    RaftCut,
    /// A member's replication connections stand still.
    ReplicationCut,
    /// No client reaches a member's ports.
    ClientCut,
    /// A member is cut off again and again, for less and more than a lease.
    FlappingCut,
    /// Some of a member's frames are lost.
    PacketLoss,
    /// Up to 5 % of all frames are lost.
    AllPacketLoss,
    /// Everything between a member and others comes late.
    Latency,
    /// Round trips between all members take 150 to 300 ms.
    AllLatency,
    /// The primary's host is lost during `all-latency`.
    DistantFailover,
    /// Every fsync on every host takes 200 ms to 1 s.
    AllFsyncSlow,
    /// The primary's host is lost during `all-fsync-slow`.
    SlowDiskFailover,
    /// The primary's disk stalls for up to 5 s.
    DiskStalled,
    /// The primary's disk hangs for longer than `primary_hang_ms`.
    DiskHung,
    /// Every flush of PostgreSQL fails.
    PostgresFsyncError,
    /// Every flush of PostgreSQL takes long.
    PostgresFsyncSlow,
    /// Every flush of a sidecar, of its Raft store that is, fails.
    StoreFsyncError,
    /// Every flush of a sidecar takes long.
    StoreFsyncSlow,
    /// Another program fills the disk of the WAL.
    WalDiskFull,
    /// No room for data; WAL has some.
    DataDiskFull,
    /// No room for the Raft store.
    StoreDiskFull,
    /// Bytes of the Raft store are other ones after a power cut.
    StoreDamaged,
    /// The Raft store is gone after a power cut.
    StoreDeleted,
    /// The Raft store is an old copy of itself after a power cut.
    StoreRestored,
    /// The wall clock of everything of a member is set by hours, and back.
    WallClockStep,
    /// The wall clock of everything of a member runs too fast or too slow.
    WallClockRate,
    /// The clocks that leases go by run at different rates, within what leases allow for, and the primary
    /// is cut off, frozen or killed.
    ClockRate,
    /// The copy of another member's data is killed in the middle.
    CloneInterrupted,
    /// A rewind is killed in the middle.
    RewindInterrupted,
    /// No fault: a switchover without a target.
    Switchover,
    /// An operator promotes a replica by hand.
    PromotedByHand,
    /// An operator stops PostgreSQL by hand.
    StoppedByHand,
    /// The data directory is gone.
    DataRemoved,
    /// The data directory is gone, and the sidecar has to stop its processes. In no schedule.
    #[value(skip)]
    DataRemovedWhileRunning,
    /// Several of the others at a time, and switchovers meanwhile.
    Mixed,
}

impl Kind {
    /// As the terminal and the results show it.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(|| format!("{self:?}"), |value| value.get_name().to_owned())
    }

    /// Returns true if a member must be prepared for it, so that it can hit no other member.
    pub const fn needs_preparation(self) -> bool {
        matches!(
            self,
            Self::WalDiskFull
                | Self::DataDiskFull
                | Self::StoreDiskFull
                | Self::WallClockStep
                | Self::WallClockRate
                | Self::ClockRate
                | Self::ShortCut
                | Self::RewindInterrupted
        )
    }

    /// Returns true if it must change no primary or timeline, restart no PostgreSQL and end no
    /// session.
    pub const fn is_ridden_out(self) -> bool {
        matches!(
            self,
            Self::AllPaused
                | Self::NetworkBlip
                | Self::ShortCut
                | Self::AllPacketLoss
                | Self::AllLatency
                | Self::AllFsyncSlow
                | Self::DiskStalled
        )
    }

    /// Returns true if the members need disks that can hang.
    pub const fn needs_loop_disks(self) -> bool {
        matches!(self, Self::DiskStalled | Self::DiskHung)
    }

    /// Returns true if it must not change the primary (P11; the wall clock decides nothing),
    /// because it affects neither the primary's lease nor its PostgreSQL.
    pub const fn must_keep_primary(self) -> bool {
        matches!(
            self,
            Self::WallClockStep
                | Self::WallClockRate
                | Self::StoreFsyncSlow
                | Self::ClientCut
                | Self::ReplicationCut
        )
    }

    /// Whether no acknowledged row may be lost for it: only a member with all WAL serves.
    pub const fn must_lose_nothing(self) -> bool {
        self.must_keep_primary() || self.is_ridden_out() || matches!(self, Self::Switchover)
    }

    /// Whether it stops processes that go on later, so that their answers come late.
    pub const fn is_freeze(self) -> bool {
        matches!(
            self,
            Self::SidecarFrozen
                | Self::GuardFrozen
                | Self::PostmasterFrozen
                | Self::PostgresFrozen
                | Self::NodeFrozen
                | Self::AllFrozen
        )
    }

    /// Returns true if it drops frames, so that data is retransmitted and arrives after the fault
    /// is healed.
    pub const fn drops_frames(self) -> bool {
        matches!(
            self,
            Self::HostCut
                | Self::SendingCut
                | Self::ReceivingCut
                | Self::PairCut
                | Self::RaftCut
                | Self::ReplicationCut
                | Self::ClientCut
                | Self::FlappingCut
                | Self::PacketLoss
                | Self::AllPacketLoss
                | Self::NetworkBlip
                | Self::ShortCut
        )
    }

    /// Returns true if it needs a fresh cluster: a store that has grown once has free space in its
    /// own files, and a clock would jump if its rate changed again. Loop disks are mounted before a
    /// cluster starts.
    pub const fn needs_fresh_cluster(self) -> bool {
        matches!(self, Self::StoreDiskFull | Self::ClockRate) || self.needs_loop_disks()
    }

    /// What [`Kind::Mixed`] draws from: every kind that may overlap with any other on the same
    /// member.
    pub const MIXABLE: [Self; 18] = [
        Self::SidecarKilled,
        Self::GuardKilled,
        Self::PostmasterKilled,
        Self::BackendKilled,
        Self::NodeKilled,
        Self::SidecarFrozen,
        Self::GuardFrozen,
        Self::PostmasterFrozen,
        Self::PostgresFrozen,
        Self::NodeFrozen,
        Self::HostCut,
        Self::SendingCut,
        Self::ReceivingCut,
        Self::PairCut,
        Self::RaftCut,
        Self::ReplicationCut,
        Self::PacketLoss,
        Self::Switchover,
    ];

    /// Returns true if hitting the primary for `length` must lead to a new epoch, even if for the
    /// same member. False if that depends on anything else.
    pub fn ends_epoch(self, length: Duration) -> bool {
        self.rule().fatal_after.is_some_and(|least| length >= least)
    }

    /// How soon a later epoch must serve if this fault alone hits the primary.
    pub const fn failover_limit(self) -> Option<Duration> {
        self.rule().failover_limit
    }

    /// Returns its properties, which do not depend on the target.
    pub(super) const fn rule(self) -> FaultRule {
        let (targets_any_member, fatal_after, failover_limit, length) = match self {
            // PostgreSQL stops, or the process responsible for stopping it is gone. Each start has
            // its own epoch.
            Self::SidecarKilled | Self::NodeKilled => (true, IMMEDIATELY, FAILOVER_LIMIT, SHORT),
            Self::GuardKilled | Self::PostmasterKilled => {
                (true, IMMEDIATELY, FAILOVER_LIMIT, INSTANT)
            }
            Self::BackendKilled | Self::StoppedByHand => {
                (false, IMMEDIATELY, FAILOVER_LIMIT, INSTANT)
            }
            Self::StoreDamaged | Self::StoreDeleted => (true, IMMEDIATELY, FAILOVER_LIMIT, SHORT),
            Self::AllKilled | Self::RewindInterrupted => (false, IMMEDIATELY, None, SHORT),
            Self::PostgresFsyncError | Self::StoreFsyncError => {
                (true, IMMEDIATELY, None, SUSTAINED)
            }
            Self::StoreRestored => (true, IMMEDIATELY, None, SUSTAINED),
            Self::DataRemoved | Self::DataRemovedWhileRunning => (true, IMMEDIATELY, None, INSTANT),
            // A refused switchover does not count as successful.
            Self::Switchover => (false, IMMEDIATELY, None, INSTANT),
            // Its renewals or their replies do not arrive. A guard that is unresponsive for half a
            // lease is considered dead (decision 0008).
            Self::SidecarFrozen | Self::GuardFrozen | Self::NodeFrozen => (
                true,
                OUTLASTS_LEASE,
                FAILOVER_LIMIT,
                FaultLength::AroundLease,
            ),
            // No member can replace the primary meanwhile.
            Self::AllFrozen => (false, None, None, FaultLength::AroundLease),
            Self::AllPaused | Self::NetworkBlip => (false, None, None, UP_TO_20_S),
            Self::ShortCut | Self::DiskStalled => {
                (false, None, None, FaultLength::Between(500, 5_000))
            }
            Self::AllPacketLoss | Self::AllLatency | Self::AllFsyncSlow => {
                (false, None, None, FaultLength::Between(8_000, 15_000))
            }
            Self::DiskHung => {
                let length = FaultLength::Between(28_000, 30_000);
                (false, OUTLASTS_HANG_TIMEOUT, HANG_FAILOVER_LIMIT, length)
            }
            Self::HostCut | Self::SendingCut | Self::ReceivingCut | Self::RaftCut => {
                (true, OUTLASTS_LEASE, FAILOVER_LIMIT, MEDIUM)
            }
            Self::PostgresFrozen => (
                true,
                OUTLASTS_HANG_TIMEOUT,
                HANG_FAILOVER_LIMIT,
                HANG_LENGTH,
            ),
            // Existing sessions continue, and there is no guarantee of how soon pgha notices that
            // logins hang.
            Self::PostmasterFrozen => (true, None, None, HANG_LENGTH),
            // It may still reach a quorum.
            Self::PairCut => (false, None, None, MEDIUM),
            Self::PacketLoss | Self::Latency => (true, None, None, MEDIUM),
            // These do not affect the lease, or do not hit the primary.
            Self::ReplicationCut | Self::ClientCut => (true, None, None, MEDIUM),
            Self::PostgresFsyncSlow | Self::StoreFsyncSlow => (true, None, None, SUSTAINED),
            Self::StoreDiskFull => (true, None, None, SUSTAINED),
            Self::WalDiskFull | Self::DataDiskFull => (false, None, None, SUSTAINED),
            Self::WallClockStep | Self::WallClockRate => (true, None, None, SUSTAINED),
            Self::CloneInterrupted => (false, None, None, SHORT),
            Self::PromotedByHand | Self::ClockRate => (false, None, None, INSTANT),
            // Schedules, not faults.
            Self::FlappingCut => (true, None, None, INSTANT),
            Self::DistantFailover | Self::SlowDiskFailover | Self::Mixed => {
                (false, None, None, INSTANT)
            }
        };
        FaultRule {
            targets_any_member,
            fatal_after,
            failover_limit,
            length,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::Schedule;

    #[test]
    fn faults_that_keep_the_primary_end_no_epoch() {
        let long = Duration::from_secs(3600);
        for kind in Kind::value_variants() {
            let both = (kind.must_keep_primary() || kind.is_ridden_out()) && kind.ends_epoch(long);
            assert!(!both, "{kind:?}");
        }
    }

    #[test]
    fn less_than_a_lease_proves_nothing() {
        let short = Duration::from_millis(1_500);
        for kind in [Kind::HostCut, Kind::RaftCut, Kind::NodeFrozen] {
            assert!(
                !kind.ends_epoch(short) && kind.ends_epoch(short * 2),
                "{kind:?}"
            );
        }
        assert!(Kind::PostmasterKilled.ends_epoch(Duration::ZERO));
    }

    #[test]
    fn the_first_round_outlasts_the_failover() {
        let lasting = [
            Kind::SidecarKilled,
            Kind::NodeKilled,
            Kind::SidecarFrozen,
            Kind::GuardFrozen,
            Kind::NodeFrozen,
            Kind::HostCut,
            Kind::SendingCut,
            Kind::ReceivingCut,
            Kind::RaftCut,
        ];
        for kind in lasting {
            for seed in 0..20 {
                let entry = Schedule::generate(kind, seed, 0).entries[0];
                assert!(Some(entry.length) > kind.failover_limit(), "{entry:?}");
            }
        }
    }

    #[test]
    fn the_first_round_of_a_frozen_server_lasts_until_its_epoch_ends() {
        for seed in 0..50 {
            let entries = Schedule::generate(Kind::PostgresFrozen, seed, 0).entries;
            let ends = |entry: &crate::nemesis::Entry| entry.kind.ends_epoch(entry.length);
            assert!(entries.iter().all(ends), "{entries:?}");
        }
    }
}
