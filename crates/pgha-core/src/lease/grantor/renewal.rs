//! The renewal that a holder sends to a voter, and the voter's answer.

use std::fmt;
use std::time::Duration;

use super::ReleaseHash;
use crate::lease::LeaseTiming;
use crate::{Epoch, Lsn, Nonce};

/// A renewal as the voter receives it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Renewal<M> {
    /// The epoch that is renewed.
    pub epoch: Epoch,
    /// The process that renews it.
    pub nonce: Nonce,
    /// Lease time of the holder.
    pub timing: LeaseTiming,
    /// How long a voter waits after a start or a change of membership, by the settings that the
    /// holder has applied ([`Settings::start_wait`](crate::Settings::start_wait)).
    pub start_wait: Duration,
    /// The hash of the holder's secret.
    pub release_hash: ReleaseHash,
    /// The primary's flush position.
    pub flush_lsn: Lsn,
    /// The effective membership in which the holder counts its grants.
    pub membership: M,
    /// The highest epoch that the holder has adopted.
    pub adopted: Epoch,
    /// Whether the sender holds the lease, rather than still collecting grants.
    pub held: bool,
}

/// A voter's answer to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The voter supports this holder until its promise lapses.
    Granted,
    /// The epoch is new to this voter, which has to store it on disk before it answers. Pass the
    /// renewal in again after that.
    AdoptFirst(Epoch),
    /// The voter does not support this holder.
    Refused(RenewalRefusal),
}

/// How far a reported epoch may exceed the highest known one and still be accepted.
///
/// An adopted epoch is never lowered, so voters that adopted one that the cluster never reaches
/// would refuse every later primary. Epochs rise by one per committed entry, so a member that is
/// further behind than this has missed a million changes of primary. It must apply them before it
/// grants (`CatchingUp`), and adopts each entry's epoch without this bound. So no honest member is
/// refused permanently.
pub const EPOCH_JUMP_MAX: u64 = 1_000_000;

/// Whether a member that knows of epoch `known` should believe that epoch `reported` exists.
pub fn is_plausible(reported: Epoch, known: Epoch) -> bool {
    reported.0.saturating_sub(known.0) <= EPOCH_JUMP_MAX
}

/// Why a renewal is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalRefusal {
    /// The voter has adopted a newer epoch.
    OldEpoch,
    /// The epoch was released, or belongs to another process.
    Dead,
    /// The voter's promise for an earlier epoch has not lapsed.
    Promised,
    /// Promises from before the voter's start, or from before the change of membership, may not
    /// have lapsed.
    StartWait,
    /// The voter has not applied everything that a current Raft leader reports as committed.
    CatchingUp,
    /// The holder counts in another membership than the voter's.
    Membership,
    /// The renewal names an epoch further ahead than any member can be behind ([`EPOCH_JUMP_MAX`]).
    Unbelievable,
}

impl fmt::Display for RenewalRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OldEpoch => "old_epoch",
            Self::Dead => "dead",
            Self::Promised => "promised",
            Self::StartWait => "start_wait",
            Self::CatchingUp => "catching_up",
            Self::Membership => "membership",
            Self::Unbelievable => "unbelievable_epoch",
        })
    }
}
