//! The guard's events, and its reasons for refusing a command.

use std::fmt;
use std::path::PathBuf;

use pgha_core::{Epoch, Mono};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::process::LivingProcess;

/// What the guard reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The guard, which runs a standby, now accepts commands from this sidecar.
    Adopted(RunningStandby),
    /// From now on the running tree is that of this epoch's primary.
    Assumed {
        /// The command's epoch.
        epoch: Epoch,
    },
    /// Nothing of the tree is left.
    Empty(EmptyReport),
    /// The guard itself is gone. [`crate::GuardHandle`] reports this, as the last event.
    GuardGone {
        /// A description of how the guard exited.
        status: String,
    },
    /// A primary has crashed. Its gate is closed and all its processes are stopped, so none will run
    /// again. The guard goes on to kill them, and then sends [`Self::Empty`] without the secret.
    Halted(EmptyReport),
    /// The postmaster is gone; the guard is killing what it left behind.
    PostmasterExited {
        /// The postmaster.
        pid: u32,
        /// How it exited.
        status: PostmasterStatus,
        /// When the guard saw it.
        at: Mono,
    },
    /// The guard is ready for commands.
    Ready {
        /// The guard.
        pid: u32,
        /// Whether its pages stay in memory; if not, why.
        memory_lock: Result<(), String>,
    },
    /// A command was not executed.
    Refused {
        /// The command's name.
        #[serde(rename = "order")]
        command: String,
        /// The reason for the refusal.
        #[serde(deserialize_with = "Refusal::of_any_version")]
        why: Refusal,
    },
    /// The release program has exited. The guard ran it because no sidecar took over the release.
    ReleaseFinished {
        /// The released epoch.
        epoch: Epoch,
        /// The outcome of the release.
        outcome: ReleaseOutcome,
    },
    /// The lease is held again, and the suspended tree was continued.
    Resumed {
        /// The epoch under which it runs now.
        epoch: Epoch,
        /// For how long it was suspended.
        suspended_ms: u64,
    },
    /// A postmaster runs.
    Started {
        /// The postmaster.
        pid: u32,
        /// The command's epoch.
        epoch: Epoch,
        /// Whether it runs under a deadline.
        primary: bool,
    },
    /// The tree is a standby's again.
    StoodDown {
        /// The epoch that was assumed.
        epoch: Epoch,
    },
    /// Some processes have outlived SIGKILL so far, as a process in uninterruptible sleep does.
    Stuck {
        /// Time since the emptying began.
        since_us: u64,
        /// The processes that are left.
        processes: Vec<LivingProcess>,
    },
    /// The lease has lapsed, and every process of the tree was sent SIGSTOP.
    Suspended {
        /// The epoch of the lease.
        epoch: Epoch,
    },
    /// The guard sent a message that this version does not know. [`crate::GuardHandle`] reports
    /// this.
    Unread {
        /// The message's name.
        name: String,
    },
}

/// A standby that keeps running under another sidecar.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningStandby {
    /// The postmaster.
    pub pid: u32,
    /// The epoch of its start command.
    pub epoch: Epoch,
    /// When it was started.
    pub since: Mono,
    /// The guard's version.
    pub version: String,
}

/// How a postmaster exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PostmasterStatus {
    /// Exited with this code.
    Exited(i32),
    /// Killed by this signal.
    Killed(i32),
}

/// The outcome of running the release program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseOutcome {
    /// It reported failure, or died.
    Failed(String),
    /// It reported success.
    Sent,
    /// It was killed at its deadline.
    TimedOut,
}

/// Why a command is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The guard runs the tree of another data directory.
    #[error("PostgreSQL is running in a different data directory: {}", .runs_in.display())]
    AnotherDirectory {
        /// Where it runs.
        runs_in: PathBuf,
    },
    /// The guard has a tree already.
    #[error("a postmaster is already running for epoch {epoch}; all its processes must exit first")]
    AlreadyRunning {
        /// Its epoch.
        epoch: Epoch,
    },
    /// What is left of the tree is being killed.
    #[error("PostgreSQL has exited or is being killed")]
    BeingEmptied,
    /// The guard's files could not be made.
    #[error("{0}")]
    Files(String),
    /// The guard has been asked to exit.
    #[error("the guard is shutting down; a new guard is required")]
    Leaving,
    /// The board has no deadline for the epoch, or the deadline has passed.
    #[error(
        "no valid lease for epoch {epoch}: the last lease is for epoch {board_epoch} until \
         {board_kill_at:?} (now {now:?}); it must be renewed first"
    )]
    LeaseNotHeld {
        /// The command's epoch.
        epoch: Epoch,
        /// The board's epoch.
        board_epoch: Epoch,
        /// The board's deadline.
        board_kill_at: Mono,
        /// When the guard checked.
        now: Mono,
    },
    /// The lock beside the data directory is taken.
    #[error("{0}")]
    Locked(String),
    /// The guard and the sidecar have incompatible libraries for PostgreSQL. A guard of 0.6, which
    /// has none with a gate, misses a lease board in the request instead.
    #[error("PostgreSQL runs with the library of another pgha version")]
    OtherLibrary,
    /// No postmaster runs.
    #[error("no postmaster is running")]
    NotRunning,
    /// The tree is not that epoch's primary.
    #[error("PostgreSQL is not running as the primary of epoch {epoch}")]
    NotThatPrimary {
        /// The command's epoch.
        epoch: Epoch,
    },
    /// A reason that this version does not know.
    #[error("unrecognized reason from a different pgha version: {0}")]
    Other(String),
    /// The guard's current sidecar is still alive.
    #[error("another sidecar is attached to the guard; stop that sidecar first")]
    SidecarLives,
    /// The binary could not be started.
    #[error("could not start {program}: {error}")]
    Spawn {
        /// The binary.
        program: PathBuf,
        /// The operating system's error.
        error: String,
    },
    /// The command's epoch is over.
    #[error("epoch {epoch} was superseded by epoch {seen}")]
    Stale {
        /// The command's epoch.
        epoch: Epoch,
        /// The highest epoch seen in any command.
        seen: Epoch,
    },
    /// The guard cannot exit yet.
    #[error("PostgreSQL processes are still running and must be stopped first")]
    TreeNotEmpty,
    /// The guard does not know the command, or not in this form.
    #[error("guard version {version} does not support this command")]
    Unknown {
        /// The guard's version.
        version: String,
    },
    /// A tree of this epoch has ended: each start as primary needs an epoch of its own.
    #[error(
        "epoch {epoch} has already ended on this member; each start as primary requires a new epoch"
    )]
    Used {
        /// The command's epoch.
        epoch: Epoch,
    },
    /// The host's watchdog device cannot be armed, and no primary runs without it.
    #[error("could not arm watchdog.device {}: {error}", .device.display())]
    Watchdog {
        /// The device.
        device: PathBuf,
        /// The operating system's error.
        error: String,
    },
    /// The guard has another watchdog device, or none.
    #[error("watchdog.device has changed since the guard started")]
    WatchdogChanged,
    /// The tree is, or was, this epoch's primary.
    #[error("PostgreSQL is, or was, the primary of epoch {epoch}")]
    WasPrimary {
        /// The epoch.
        epoch: Epoch,
    },
}

impl Refusal {
    /// Reads a reason of any version: a reason that this version does not know must not hide the
    /// refusal.
    pub(super) fn of_any_version<'de, D: Deserializer<'de>>(given: D) -> Result<Self, D::Error> {
        let given = Value::deserialize(given)?;
        Ok(Self::deserialize(&given).unwrap_or_else(|_| Self::Other(given.to_string())))
    }
}

/// The tree is empty: the guard has no child and no descendant left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptyReport {
    /// The epoch of the tree: the primary's, or the epoch that a standby's member had adopted.
    pub epoch: Epoch,
    /// The epoch's secret if the tree was the primary's. With it the sidecar releases the epoch,
    /// and answers [`Ack`](super::GuardCommand::Ack) at once. Without that answer the guard runs
    /// the release program.
    pub secret: Option<Secret>,
    /// Why the tree was emptied.
    #[serde(deserialize_with = "EmptyCause::of_any_version")]
    pub cause: EmptyCause,
    /// When the guard saw the cause.
    pub seen_at: Mono,
    /// From `seen_at` until every process of the tree was stopped or had been sent SIGKILL.
    pub seen_to_fenced_us: u64,
    /// From `seen_at` until this report.
    pub seen_to_empty_us: u64,
}

/// Why a tree was emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EmptyCause {
    /// The board's deadline passed.
    Deadline,
    /// A process of the suspended tree did not stop, or was continued from outside.
    Escaped,
    /// The sidecar requested it.
    #[serde(rename = "ordered")]
    Requested,
    /// A cause that this version does not know. The tree is empty regardless.
    Other,
    /// The postmaster exited: on its own, by a signal or on a requested stop.
    PostmasterExited,
    /// Another sidecar retired the guard, and PostgreSQL did not stop in the given time.
    Retired,
    /// The sidecar of a primary died.
    SidecarGone,
}

impl EmptyCause {
    pub(super) fn of_any_version<'de, D: Deserializer<'de>>(given: D) -> Result<Self, D::Error> {
        let given = Value::deserialize(given)?;
        Ok(Self::deserialize(&given).unwrap_or(Self::Other))
    }

    /// The cause's name in releases, the journal and `history`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::Escaped => "escaped",
            Self::Requested => "ordered",
            Self::Other => "other",
            Self::PostmasterExited => "postmaster_exited",
            Self::Retired => "retired",
            Self::SidecarGone => "sidecar_gone",
        }
    }
}

impl fmt::Display for EmptyCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

const SECRET_BYTES: usize = 32;

/// An epoch's secret, generated by the lease holder and kept by its guard. Renewals carry its hash.
/// Revealing the secret proves that no process of the guard's tree can run any more.
///
/// Never printed: `Debug` hides it. It is hexadecimal in commands and in the release note.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Secret([u8; SECRET_BYTES]);

impl Secret {
    /// Creates a secret from bytes of the operating system's random source.
    pub const fn new(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(bytes)
    }

    /// The bytes, for the release and its hash.
    pub const fn bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

impl From<Secret> for String {
    fn from(secret: Secret) -> Self {
        secret.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl TryFrom<String> for Secret {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let digits = text.chars().map(|digit| digit.to_digit(16));
        match digits.collect::<Option<Vec<u32>>>() {
            Some(digits) if digits.len() == 2 * SECRET_BYTES => {
                let byte = |at: usize| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8;
                Ok(Self(std::array::from_fn(byte)))
            }
            _ => {
                let length = text.chars().count();
                Err(format!(
                    "invalid epoch secret ({length} characters): expected 64 hexadecimal digits"
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_round_trips_and_is_never_printed() {
        let secret = Secret::new(std::array::from_fn(|index| index as u8 * 8));
        let text = String::from(secret.clone());
        assert_eq!(text.len(), 64);
        assert_eq!(Secret::try_from(text.clone()), Ok(secret.clone()));
        assert!(!format!("{secret:?}").contains(&text[..8]));
    }

    #[test]
    fn refuses_malformed_secrets() {
        for text in [
            String::new(),
            "0".repeat(63),
            "g".repeat(64),
            "+f".repeat(32),
        ] {
            assert!(Secret::try_from(text).is_err());
        }
    }
}
