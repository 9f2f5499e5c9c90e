//! The faults that can be injected, and how each one heals.

use pgha_core::Command;
use pgha_core::journal::Cause;
use pgha_core::operation::Change;

/// Distinguishes operations requested by operators from those that the Raft leader issues when they
/// are due.
pub(crate) const OPERATOR: &str = "an operator";

/// A kind of fault. Its target is chosen at random when it is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The sidecar dies and comes back.
    SidecarDies,
    /// The sidecar dies between two actions of a decision.
    SidecarDiesDeciding,
    /// The node loses power between two actions of a decision.
    NodeDiesDeciding,
    /// The node loses power and comes back.
    NodeDies,
    /// The sidecar freezes.
    SidecarFreezes,
    /// The whole node freezes.
    NodeFreezes,
    /// PostgreSQL's tree dies.
    PostgresDies,
    /// PostgreSQL is unresponsive and cannot be shut down cleanly.
    PostgresHangs,
    /// The guard dies; its sidecar empties the tree.
    GuardDies,
    /// Two members do not receive each other's messages.
    PairCut,
    /// One member does not receive the messages of another.
    OneWayCut,
    /// A firewall drops the other members' connections to a member, or only those to PostgreSQL.
    PortsClosed,
    /// A member is cut off from all others.
    NodeCut,
    /// Another raft leader is elected.
    LeaderChanges,
    /// A state machine is slow.
    ApplySlow,
    /// A data directory is gone.
    DataWiped,
    /// An operator manually promotes a replica.
    HandPromotion,
    /// An operator manually promotes a replica to the timeline number that another one is being
    /// promoted to.
    HandPromotionMeanwhile,
    /// An operator asks for a switchover.
    Switchover,
    /// An operator requests a failover.
    OperatorFailover,
    /// An operator changes settings.
    Settings,
    /// The sidecar is asked to stop and started again.
    Restart,
    /// Every sidecar but the primary's dies at once; the primary is cut off, and an operator acts
    /// quickly.
    OthersDie,
    /// The guard alone hangs.
    GuardFreezes,
    /// Nothing reaches the disk of a Raft store.
    DiskStalls,
    /// A node loses power, and its Raft store with it.
    StoreWiped,
    /// Most members are lost, and an operator recovers the cluster from a survivor.
    QuorumLost,
    /// The Raft leader dies if it is not the primary and the primary still reaches all other
    /// members.
    LeaderDies,
    /// Nothing reaches the disk of PostgreSQL's data.
    DataDiskStalls,
    /// The primary's PostgreSQL crashes, and its disk stalls for longer than crash recovery may
    /// take.
    RecoveryStalls,
    /// The primary's data disk stalls for longer than `primary_hang_ms`.
    DataDiskHangs,
    /// A query blocks replay on a standby, which keeps receiving WAL.
    ReplayHeld,
    /// The primary's PostgreSQL serves clients, and does not answer its own sidecar.
    ProberDeaf,
    /// A replica is cut off from all others for most of a minute.
    ReplicaLost,
    /// An operator stops members, pauses the cluster, schedules a switchover, or runs maintenance
    /// on a member.
    Order,
    /// No message arrives anywhere, for up to 20 seconds.
    NetworkDown,
    /// All nodes are paused, for up to 20 seconds.
    AllFreeze,
    /// A Revoke that a Raft leader decided long ago is committed, although the primary renews its
    /// lease.
    RevokeLate,
    /// An operator starts, cancels, rolls back or accepts a major upgrade.
    Upgrade,
    /// An operator accepts a restore or makes diverged members wait, or the backup repository is ahead.
    Recovery,
}

impl Fault {
    /// Faults that must not demote a primary: loss of the Raft leader, a slow log, a stalled disk,
    /// or a change of the lease time.
    pub const HARMLESS_TO_PRIMARY: [Self; 6] = [
        Self::LeaderChanges,
        Self::LeaderDies,
        Self::ApplySlow,
        Self::DiskStalls,
        Self::DataDiskStalls,
        Self::Settings,
    ];
    /// Outages that affect all members alike. They must not start a new epoch.
    pub const SHARED_OUTAGES: [Self; 2] = [Self::NetworkDown, Self::AllFreeze];
    /// Faults that must not terminate any session (P15).
    pub const HICCUPS: [Self; 3] = [Self::NetworkDown, Self::AllFreeze, Self::RevokeLate];
    /// Faults that destroy no data and change no setting. They precede the lasting ones.
    pub const KEEPING_DATA: [Self; 17] = [
        Self::SidecarDies,
        Self::NodeDies,
        Self::SidecarFreezes,
        Self::NodeFreezes,
        Self::PostgresDies,
        Self::PostgresHangs,
        Self::GuardDies,
        Self::PairCut,
        Self::OneWayCut,
        Self::NodeCut,
        Self::LeaderChanges,
        Self::Switchover,
        Self::Restart,
        Self::DiskStalls,
        Self::DataDiskStalls,
        Self::ReplayHeld,
        Self::NetworkDown,
    ];

    /// Faults that occur in few runs and are planned separately.
    pub const RARE: [Self; 7] = [
        Self::Recovery,
        Self::DataDiskHangs,
        Self::QuorumLost,
        Self::RecoveryStalls,
        Self::ReplicaLost,
        Self::Order,
        Self::Upgrade,
    ];

    /// All faults.
    pub const ALL: [Self; 40] = [
        Self::SidecarDies,
        Self::SidecarDiesDeciding,
        Self::NodeDiesDeciding,
        Self::NodeDies,
        Self::SidecarFreezes,
        Self::NodeFreezes,
        Self::PostgresDies,
        Self::PostgresHangs,
        Self::GuardDies,
        Self::PairCut,
        Self::OneWayCut,
        Self::NodeCut,
        Self::LeaderChanges,
        Self::ApplySlow,
        Self::DataWiped,
        Self::HandPromotion,
        Self::HandPromotionMeanwhile,
        Self::Switchover,
        Self::OperatorFailover,
        Self::Settings,
        Self::Restart,
        Self::OthersDie,
        Self::GuardFreezes,
        Self::DiskStalls,
        Self::StoreWiped,
        Self::QuorumLost,
        Self::LeaderDies,
        Self::DataDiskStalls,
        Self::RecoveryStalls,
        Self::DataDiskHangs,
        Self::ReplayHeld,
        Self::ProberDeaf,
        Self::ReplicaLost,
        Self::Order,
        Self::Upgrade,
        Self::Recovery,
        Self::NetworkDown,
        Self::AllFreeze,
        Self::RevokeLate,
        Self::PortsClosed,
    ];

    /// Whether the plan only arms the fault, which takes effect at the next decision or promotion,
    /// or once its command is committed.
    pub(crate) fn is_deferred(self) -> bool {
        matches!(
            self,
            Self::SidecarDiesDeciding
                | Self::NodeDiesDeciding
                | Self::HandPromotionMeanwhile
                | Self::RevokeLate
                | Self::Switchover
                | Self::OperatorFailover
                | Self::Settings
                | Self::Order
                | Self::Upgrade
                | Self::Recovery
        )
    }

    /// The operator's action that led to this command.
    pub(crate) fn from_command(command: &Command) -> Option<Self> {
        match command {
            Command::Handover { .. } => Some(Self::Switchover),
            Command::ChangeSettings(_) | Command::SetSettings { .. } => Some(Self::Settings),
            Command::Operation(_) | Command::Track(_) => {
                let operation = command.operation()?;
                match operation.change {
                    Change::Settings(_) => Some(Self::Settings),
                    Change::SkipToTimeline(_) => Some(Self::Recovery),
                    Change::Switchover { .. } => Some(Self::Switchover),
                    Change::Failover(_) => Some(Self::OperatorFailover),
                    Change::Upgrade(_) => (operation.by == OPERATOR).then_some(Self::Upgrade),
                    _ => (operation.by == OPERATOR).then_some(Self::Order),
                }
            }
            Command::Revoke(revoke) => matches!(revoke.cause, Cause::OperatorFailover { .. })
                .then_some(Self::OperatorFailover),
            _ => None,
        }
    }
}

/// The event that heals a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Heal {
    /// The link carries messages again.
    Link(usize, usize),
    /// The member's ports are open again.
    Ports(usize),
    /// The sidecar resumes.
    Sidecar(usize),
    /// The node resumes.
    Node(usize),
    /// PostgreSQL responds again, unless it was restarted meanwhile.
    Postgres(usize, u64),
    /// The query that blocks replay finishes, unless PostgreSQL was restarted meanwhile.
    Reader(usize, u64),
    /// PostgreSQL responds to its sidecar again, unless it was restarted meanwhile.
    Prober(usize, u64),
    /// The state machine is quick again.
    Apply(usize),
    /// The disk of the Raft store accepts the waiting writes.
    Disk(usize),
    /// The disk of PostgreSQL's data accepts writes again.
    DataDisk(usize),
    /// The guard resumes, unless it was replaced meanwhile.
    Guard(usize, u64),
    /// The node has power again.
    Boot(usize),
}

/// A fault that remains on one member after all others have healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermanentFault {
    /// Its file system is broken: neither a promotion nor a start as primary succeeds.
    Promotions,
    /// PostgreSQL does not start at all.
    Starts,
    /// The member can be neither cloned nor rewound.
    Copies,
    /// Its agent hangs, while its other threads vote, grant and answer.
    Agent,
    /// One other member receives nothing from it.
    Link,
}

impl PermanentFault {
    /// All permanent faults.
    pub const ALL: [Self; 5] = [
        Self::Promotions,
        Self::Starts,
        Self::Copies,
        Self::Agent,
        Self::Link,
    ];
}
