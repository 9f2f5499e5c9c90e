//! What can break, and how each fault ends.

use pgha_core::Command;
use pgha_core::journal::Cause;
use pgha_core::order::Change;

/// Tells the orders of operators from those that the Raft leader gives when their time has come.
pub(crate) const OPERATOR: &str = "an operator";

/// A kind of fault. The simulator draws its target when it strikes.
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
    /// The sidecar stands still.
    SidecarFreezes,
    /// Everything on the node stands still.
    NodeFreezes,
    /// PostgreSQL's tree dies.
    PostgresDies,
    /// PostgreSQL answers nothing and cannot be stopped in an orderly way.
    PostgresHangs,
    /// The guard dies; its sidecar empties the tree.
    GuardDies,
    /// Two members do not receive each other's messages.
    PairCut,
    /// One member does not receive the messages of another.
    OneWayCut,
    /// A member is cut off from all others.
    NodeCut,
    /// Another raft leader is elected.
    LeaderChanges,
    /// A state machine is slow.
    ApplySlow,
    /// A data directory is gone.
    DataWiped,
    /// An operator promotes a replica by hand.
    HandPromotion,
    /// An operator promotes a replica by hand, to the same timeline number that another one is being promoted to.
    HandPromotionMeanwhile,
    /// An operator asks for a switchover.
    Switchover,
    /// An operator orders a failover.
    OperatorFailover,
    /// An operator changes settings.
    Settings,
    /// The sidecar is asked to stop and started again.
    Restart,
    /// Every sidecar but the primary's dies at once; the primary is cut off, and an operator acts quickly.
    OthersDie,
    /// The guard alone hangs.
    GuardFreezes,
    /// Nothing reaches the disk of a Raft store.
    DiskStalls,
    /// A node loses power, and its Raft store with it.
    StoreWiped,
    /// Most members are lost, and an operator goes on with one that is left.
    QuorumLost,
    /// The Raft leader dies if it is not the primary and the primary still reaches all other members.
    LeaderDies,
    /// Nothing reaches the disk of PostgreSQL's data.
    DataDiskStalls,
    /// The primary's PostgreSQL dies, and its disk stands still for longer than crash recovery may take.
    RecoveryStalls,
    /// The primary's data disk stalls for longer than `primary_hang_ms`.
    DataDiskHangs,
    /// A reader holds up the replay of a standby, which receives on.
    ReplayHeld,
    /// The primary's PostgreSQL serves clients, and does not answer its own sidecar.
    ProberDeaf,
    /// A replica is cut off from all others for most of a minute.
    ReplicaLost,
    /// An operator stops members, pauses the cluster, plans a switchover, or works on one member.
    Order,
    /// No message arrives anywhere, for up to 20 seconds.
    NetworkDown,
    /// All nodes are paused, for up to 20 seconds.
    AllFreeze,
    /// A Revoke that a Raft leader decided long ago is committed, although the primary renews its lease.
    RevokeLate,
    /// An operator orders another major version of PostgreSQL, cancels that, goes back, or accepts it.
    Upgrade,
}

impl Fault {
    /// Faults that take the role from no primary: neither the Raft leader's end nor a slow log
    /// nor a stalled disk does, nor another lease time.
    pub const SPARE_PRIMARIES: [Self; 6] = [
        Self::LeaderChanges,
        Self::LeaderDies,
        Self::ApplySlow,
        Self::DiskStalls,
        Self::DataDiskStalls,
        Self::Settings,
    ];
    /// Outages that all members share. They begin no epoch.
    pub const SHARED_OUTAGES: [Self; 2] = [Self::NetworkDown, Self::AllFreeze];
    /// Faults that end no session (P15).
    pub const HICCUPS: [Self; 3] = [Self::NetworkDown, Self::AllFreeze, Self::RevokeLate];
    /// Faults of few runs, which are planned separately.
    pub const RARE: [Self; 6] = [
        Self::DataDiskHangs,
        Self::QuorumLost,
        Self::RecoveryStalls,
        Self::ReplicaLost,
        Self::Order,
        Self::Upgrade,
    ];

    /// All of them.
    pub const ALL: [Self; 38] = [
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
        Self::NetworkDown,
        Self::AllFreeze,
        Self::RevokeLate,
    ];

    /// Whether the plan only prepares the fault: it strikes at the next decision or promotion,
    /// or once its command is committed.
    pub(crate) fn strikes_later(self) -> bool {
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
        )
    }

    /// The operator's action that led to this command.
    pub(crate) fn ordered_by(command: &Command) -> Option<Self> {
        match command {
            Command::Handover { .. } => Some(Self::Switchover),
            Command::ChangeSettings(_) | Command::SetSettings { .. } => Some(Self::Settings),
            Command::Order(order) if matches!(order.change, Change::Settings(_)) => {
                Some(Self::Settings)
            }
            Command::Order(order) if matches!(order.change, Change::Switchover { .. }) => {
                Some(Self::Switchover)
            }
            Command::Order(order) if matches!(order.change, Change::Failover(_)) => {
                Some(Self::OperatorFailover)
            }
            Command::Order(order) if matches!(order.change, Change::Upgrade(_)) => {
                (order.by == OPERATOR).then_some(Self::Upgrade)
            }
            Command::Order(order) => (order.by == OPERATOR).then_some(Self::Order),
            Command::Revoke(revoke) => matches!(revoke.cause, Cause::OperatorFailover { .. })
                .then_some(Self::OperatorFailover),
            _ => None,
        }
    }
}

/// The end of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mend {
    /// The link carries messages again.
    Link(usize, usize),
    /// The sidecar goes on.
    Sidecar(usize),
    /// The node goes on.
    Node(usize),
    /// PostgreSQL answers again, if it is still the same start.
    Postgres(usize, u64),
    /// The reader is gone, if it is still the same start of PostgreSQL.
    Reader(usize, u64),
    /// PostgreSQL answers its sidecar again, if it is still the same start.
    Prober(usize, u64),
    /// The state machine is quick again.
    Apply(usize),
    /// The disk of the Raft store accepts the waiting writes.
    Disk(usize),
    /// The disk of PostgreSQL's data accepts writes again.
    DataDisk(usize),
    /// The guard goes on, if it is still the same one.
    Guard(usize, u64),
    /// The node has power again.
    Boot(usize),
}

/// What stays broken at one member after everything else is mended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its file system is broken: neither a promotion nor a start as primary succeeds.
    Promotions,
    /// PostgreSQL does not start at all.
    Starts,
    /// No data of another member can replace its own.
    Copies,
    /// Its agent hangs, while its other threads vote, grant and answer.
    Agent,
    /// One other member receives nothing from it.
    Link,
}

impl Trouble {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Promotions,
        Self::Starts,
        Self::Copies,
        Self::Agent,
        Self::Link,
    ];
}
