//! The faults of the comparison.

use std::time::Duration;

use clap::ValueEnum;
use pgha_harness::hiccup::Hiccup;
use pgha_harness::netns::Cut;

const SLOW_FSYNC: Hiccup = Hiccup::SlowFsync(Duration::from_millis(200));
const LATENCY: Hiccup = Hiccup::Latency(None, Duration::from_millis(300));

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    Crash,
    HostLoss,
    PlannedSwitchover,
    #[value(name = "blip-1s")]
    Blip1,
    #[value(name = "blip-5s")]
    Blip5,
    #[value(name = "blip-20s")]
    Blip20,
    #[value(name = "pause-1s")]
    Pause1,
    #[value(name = "pause-5s")]
    Pause5,
    #[value(name = "pause-20s")]
    Pause20,
    ShortCut,
    LastingCut,
    SlowFsync,
    SlowFsyncHostLoss,
    Latency,
    LatencyHostLoss,
    HungDisk,
    Firewall,
    ClosedReplication,
    NoOutgoing,
    LossyPrimary,
    StandbyLink,
    LoadedCrash,
    LoadedBackendCrash,
    LoadedHostLoss,
    LoadedSwitchover,
}

/// What is done to a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// `kill -9` of the primary's postmaster.
    Crash,
    /// `kill -9` of this backend, as by the OOM killer.
    BackendCrash(i32),
    /// The primary's host loses power, optionally under a condition that lasts until the failover.
    HostLoss(Option<Hiccup>),
    Switchover,
    /// A hiccup of that many milliseconds.
    Timed(Hiccup, u64),
    /// A fault that lasts until another member accepts writes.
    UntilFailover(Hiccup),
    /// Links that fail for a minute. A failover is only one way to cope with that.
    Partial(Cut),
}

/// What a fault aims at.
#[derive(Debug, Clone, Copy)]
pub(super) struct Targets {
    pub(super) primary: usize,
    /// A replica that commits wait for, if there is one.
    pub(super) standby: usize,
    pub(super) postgres_port: u16,
    /// A client's backend on the primary.
    pub(super) backend: i32,
}

impl Scenario {
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Crash => "crash of PostgreSQL",
            Self::HostLoss => "loss of the primary's host",
            Self::PlannedSwitchover => "switchover",
            Self::Blip1 => "network down for 1 s",
            Self::Blip5 => "network down for 5 s",
            Self::Blip20 => "network down for 20 s",
            Self::Pause1 => "all hosts paused for 1 s",
            Self::Pause5 => "all hosts paused for 5 s",
            Self::Pause20 => "all hosts paused for 20 s",
            Self::ShortCut => "primary cut off for 0.9 s",
            Self::LastingCut => "primary cut off permanently",
            Self::SlowFsync => "fsync takes 200 ms",
            Self::SlowFsyncHostLoss => "host loss while fsync takes 200 ms",
            Self::Latency => "round trips of 300 ms",
            Self::LatencyHostLoss => "host loss with round trips of 300 ms",
            Self::HungDisk => "primary's disk hangs",
            Self::Firewall => "primary accepts no connections from members",
            Self::ClosedReplication => "primary's PostgreSQL port closed to members",
            Self::NoOutgoing => "primary cannot connect to members",
            Self::LossyPrimary => "primary loses 30% of packets to members",
            Self::StandbyLink => "link to a synchronous standby fails",
            Self::LoadedCrash => "crash of PostgreSQL, loaded",
            Self::LoadedBackendCrash => "crash of one backend, loaded",
            Self::LoadedHostLoss => "loss of the primary's host, loaded",
            Self::LoadedSwitchover => "switchover, loaded",
        }
    }

    pub(super) const fn fault(self, targets: Targets) -> Fault {
        let primary = targets.primary;
        match self {
            Self::Crash | Self::LoadedCrash => Fault::Crash,
            Self::LoadedBackendCrash => Fault::BackendCrash(targets.backend),
            Self::HostLoss | Self::LoadedHostLoss => Fault::HostLoss(None),
            Self::PlannedSwitchover | Self::LoadedSwitchover => Fault::Switchover,
            Self::Blip1 => Fault::Timed(Hiccup::Blip, 1_000),
            Self::Blip5 => Fault::Timed(Hiccup::Blip, 5_000),
            Self::Blip20 => Fault::Timed(Hiccup::Blip, 20_000),
            Self::Pause1 => Fault::Timed(Hiccup::Pause, 1_000),
            Self::Pause5 => Fault::Timed(Hiccup::Pause, 5_000),
            Self::Pause20 => Fault::Timed(Hiccup::Pause, 20_000),
            Self::ShortCut => Fault::Timed(Hiccup::Isolated(primary), 900),
            Self::LastingCut => Fault::UntilFailover(Hiccup::Isolated(primary)),
            Self::SlowFsync => Fault::Timed(SLOW_FSYNC, 10_000),
            Self::SlowFsyncHostLoss => Fault::HostLoss(Some(SLOW_FSYNC)),
            Self::Latency => Fault::Timed(LATENCY, 10_000),
            Self::LatencyHostLoss => Fault::HostLoss(Some(LATENCY)),
            Self::HungDisk => Fault::UntilFailover(Hiccup::HungDisk(Some(primary))),
            Self::Firewall => Fault::Partial(Cut::Incoming(primary)),
            Self::ClosedReplication => {
                Fault::Partial(Cut::ClosedPort(primary, targets.postgres_port))
            }
            Self::NoOutgoing => Fault::Partial(Cut::Outgoing(primary)),
            Self::LossyPrimary => Fault::Partial(Cut::LossyLink(primary, 30)),
            Self::StandbyLink => Fault::Partial(Cut::Between(primary, targets.standby)),
        }
    }

    /// Returns true for the rows that get `--rounds`. The others mostly wait, and get `--slow-rounds`.
    pub(super) const fn is_repeated(self) -> bool {
        matches!(self, Self::Crash | Self::HostLoss | Self::PlannedSwitchover) || self.is_loaded()
    }

    pub(crate) const fn is_loaded(self) -> bool {
        matches!(
            self,
            Self::LoadedCrash
                | Self::LoadedBackendCrash
                | Self::LoadedHostLoss
                | Self::LoadedSwitchover
        )
    }
}
