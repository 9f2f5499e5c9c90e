//! The replicated state of a PostgreSQL major upgrade, including cutover and rollback.
//!
//! Each data member keeps a **shadow instance** beside its data: the same rows under the other
//! version. The shadow of one member, the **subscriber**, follows the primary by logical
//! replication, and the other shadows are its standbys. Once the primary has stopped and the
//! subscriber has proved that its shadow has every commit (a [`CutoverProof`]), one entry makes the
//! shadows the cluster's data. The former data directories then become the shadows and follow in
//! the same way, which allows a rollback.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lineage::Lineage;
use crate::{Epoch, Lsn, MemberName, SystemIdentifier, TimelineId};

/// How long clients wait, and the cluster with them, while `pg_upgrade` converts the data in place.
pub const IN_PLACE_TIMEOUT_MS: u64 = 600_000;

/// A major upgrade in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// Raft index of the entry that began the current set of shadows, which it identifies.
    pub index: u64,
    /// The major version that serves.
    pub serves: u32,
    /// The major version of the shadows.
    pub other: u32,
    /// The only member with the slots that feed the subscriber.
    pub primary: MemberName,
    /// The member whose shadow applies the primary's changes.
    #[serde(rename = "lead")]
    pub subscriber: MemberName,
    /// The shadows are physical standbys of the primary, and are converted while clients wait.
    pub in_place: bool,
    /// The current stage.
    pub stage: Stage,
    /// The number of failed cutover attempts.
    pub tries: u32,
    /// Describes the shadows if they are the data that served before.
    pub former: Option<FormerData>,
    /// The comparison that must succeed before the cutover. `None` for in-place upgrades and below
    /// feature level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<ComparisonRequest>,
    /// Only the subscriber builds a shadow, and there is no cutover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsal: bool,
    /// There is no cutover before [`UpgradeStep::Proceed`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
    /// The catalog differences that do not stop a cutover, in either direction.
    #[serde(default, skip_serializing_if = "AcceptedDifferences::is_empty")]
    pub accepted: AcceptedDifferences,
}

/// The objects whose catalog differences an operator has accepted, named as in the comparison's
/// messages. A name that ends with `*` covers all names that begin with the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AcceptedDifferences(Vec<String>);

impl AcceptedDifferences {
    /// Even with every character escaped, the names fit into a Raft entry.
    const BYTES_MAX: usize = 6 << 10;

    /// Validates the names.
    pub fn new(names: Vec<String>) -> Result<Self, String> {
        let is_vague = |name: &&String| !name.trim_end_matches('*').trim().contains(' ');
        if let Some(name) = names.iter().find(is_vague) {
            return Err(format!(
                "{name:?} does not name a difference: expected a name from the comparison, such as \
                 'database shop: function public.f()'"
            ));
        }
        let bytes: usize = names.iter().map(String::len).sum();
        if bytes > Self::BYTES_MAX {
            return Err(format!(
                "the accepted differences have {bytes} bytes, and the limit is {}: end a name \
                 with * to cover several objects",
                Self::BYTES_MAX
            ));
        }
        Ok(Self(names))
    }

    /// The names, as they were given.
    pub fn names(&self) -> &[String] {
        &self.0
    }

    /// Returns true if no difference is accepted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a difference of this object is accepted.
    pub fn covers(&self, object: &str) -> bool {
        self.0.iter().any(|name| match name.strip_suffix('*') {
            Some(start) => object.starts_with(start),
            None => object == name,
        })
    }

    pub(crate) fn with(mut self, more: &Self) -> Self {
        let more: Vec<_> = more
            .0
            .iter()
            .filter(|it| !self.0.contains(it))
            .cloned()
            .collect();
        self.0.extend(more);
        self
    }
}

/// The command-line option that accepts a difference of this object.
pub fn accept_option(object: &str) -> String {
    format!("--accept-difference '{}'", object.replace('\'', r"'\''"))
}

/// A request to compare the two versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonRequest {
    /// Raft index of the entry that asked for the cutover. An earlier comparison does not count.
    pub index: u64,
    /// How to compare the rows.
    pub rows: RowCheck,
}

/// The subscriber's answer to a [`ComparisonRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonResult {
    /// See [`ComparisonRequest::index`].
    pub request: u64,
    /// False if the versions have a difference that is not accepted, or could not be compared.
    pub equal: bool,
    /// What was compared, or what differs.
    pub text: String,
}

/// How the rows of the tables are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCheck {
    /// The method for large tables. All others get a checksum.
    pub large_tables: RowMethod,
    /// The size from which a table is large.
    pub large_bytes: u64,
    /// The limit for reading on each server; 0 for none.
    pub bytes_per_second: u64,
    /// How long a snapshot waits for open transactions, if not [`TRANSACTION_WAIT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction_wait_ms: Option<u64>,
}

/// While an upgrade waits for a transaction, the primary retains WAL and refuses schema changes.
pub const TRANSACTION_WAIT: Duration = Duration::from_secs(30 * 60);

impl RowCheck {
    /// Checksums of all rows.
    pub const DEFAULT: Self = Self {
        large_tables: RowMethod::Checksum,
        large_bytes: 1 << 30,
        bytes_per_second: 100 << 20,
        transaction_wait_ms: None,
    };
    /// No rows at all, for an urgent rollback.
    pub const SKIP: Self = Self {
        large_tables: RowMethod::Skip,
        large_bytes: 0,
        bytes_per_second: 0,
        transaction_wait_ms: None,
    };

    /// How long each step waits for the transactions that are open when it begins.
    pub fn transaction_wait(self) -> Duration {
        self.transaction_wait_ms
            .map_or(TRANSACTION_WAIT, Duration::from_millis)
    }

    /// The method for a table of this size. A sample is chosen by the primary key, so it needs one.
    pub const fn method(self, bytes: u64, has_key: bool) -> RowMethod {
        match self.large_tables {
            _ if bytes < self.large_bytes => RowMethod::Checksum,
            RowMethod::Sample if !has_key => RowMethod::Checksum,
            method => method,
        }
    }
}

/// How the rows of one table are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowMethod {
    /// The number of rows, and a checksum of all of them.
    Checksum,
    /// The number of rows, and a checksum of 1% of them.
    Sample,
    /// Only the number of rows.
    Count,
    /// Not at all.
    Skip,
}

impl std::str::FromStr for RowMethod {
    type Err = &'static str;

    /// Only a rollback may skip the rows, and has its own option for that.
    fn from_str(word: &str) -> Result<Self, Self::Err> {
        match word {
            "checksum" => Ok(Self::Checksum),
            "sample" => Ok(Self::Sample),
            "count" => Ok(Self::Count),
            _ => Err("expected checksum, sample or count"),
        }
    }
}

/// A rollback path that ended without an operator's command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRollback {
    /// The [`Upgrade::index`] that it had.
    pub index: u64,
    /// The major version that it led to.
    pub major: u32,
    /// Why it ended.
    pub why: String,
}

/// The stage of a major upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The shadows are being built or catching up. The cutover begins when they are ready.
    Preparing,
    /// The cutover: the primary stops, and the subscriber produces its proof.
    Switching,
    /// The cutover is done. The former data follows, if a rollback is possible.
    Switched,
    /// The members delete their shadows, and the primary removes what fed them.
    Ending {
        /// Why.
        why: String,
    },
}

/// The data that served before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerData {
    /// Its system identifier.
    pub system_identifier: SystemIdentifier,
    /// Its timelines.
    pub lineage: Lineage,
    /// Where its primary stopped.
    pub end: Lsn,
    /// The former data has every change of the current data before this LSN.
    pub since: Lsn,
}

/// The subscriber's proof that its shadow has stopped with every commit of the primary (P14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverProof {
    /// Raft index of the Revoke that it answers.
    pub revoke: u64,
    /// The shadow has every commit of the cluster's data before this position.
    pub has: (TimelineId, Lsn),
    /// The shadow's system identifier.
    pub system_identifier: SystemIdentifier,
    /// The shadow's timeline and end of WAL.
    pub end: (TimelineId, Lsn),
}

/// One step of a major upgrade. All but the first name the [`Upgrade::index`] that they apply to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStep {
    /// An operator starts the upgrade.
    Begin {
        /// The epoch whose primary was checked.
        epoch: Epoch,
        /// The major version that serves.
        from: u32,
        /// The target major version.
        to: u32,
        /// See [`Upgrade::subscriber`].
        #[serde(rename = "lead")]
        subscriber: MemberName,
        /// See [`Upgrade::in_place`].
        in_place: bool,
        /// See [`Upgrade::comparison`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rows: Option<RowCheck>,
        /// See [`Upgrade::rehearsal`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        rehearsal: bool,
        /// See [`Upgrade::deferred`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        deferred: bool,
        /// See [`Upgrade::accepted`].
        #[serde(default, skip_serializing_if = "AcceptedDifferences::is_empty")]
        accepted: AcceptedDifferences,
    },
    /// An operator requests the deferred cutover.
    Proceed {
        /// See [`Upgrade::index`].
        index: u64,
    },
    /// The shadows are ready, so the primary is asked to stop for the cutover.
    #[serde(rename = "switch")]
    Cutover {
        /// See [`Upgrade::index`].
        index: u64,
        /// The epoch that is to end.
        epoch: Epoch,
        /// How long it may take until the primary stops, in milliseconds.
        deadline_ms: u64,
        /// What the subscriber has compared.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        compared: Option<String>,
    },
    /// The shadows become the cluster's data.
    Exchange {
        /// See [`Upgrade::index`].
        index: u64,
        /// The major version of the shadows.
        to: u32,
        /// The subscriber's proof.
        #[serde(rename = "seal")]
        proof: CutoverProof,
        /// How long the cluster waited for the proof, in milliseconds.
        waited_ms: u64,
    },
    /// An operator requests a rollback.
    #[serde(rename = "back")]
    Rollback {
        /// See [`Upgrade::index`].
        index: u64,
        /// See [`Upgrade::comparison`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rows: Option<RowCheck>,
        /// Added to [`Upgrade::accepted`].
        #[serde(default, skip_serializing_if = "AcceptedDifferences::is_empty")]
        accepted: AcceptedDifferences,
    },
    /// An operator gives up the rollback path, or acknowledges its loss.
    Accept {
        /// See [`Upgrade::index`].
        index: u64,
    },
    /// Cancels this rollback attempt. A later one remains possible.
    Stay {
        /// See [`Upgrade::index`].
        index: u64,
        /// Why.
        why: String,
    },
    /// The shadows are discarded.
    End {
        /// See [`Upgrade::index`].
        index: u64,
        /// Why.
        why: String,
    },
    /// The primary has removed what fed the shadows.
    Done {
        /// See [`Upgrade::index`].
        index: u64,
        /// Why the shadows were discarded.
        why: String,
    },
}

/// What a member reports about its shadow instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShadowReport {
    /// The [`Upgrade::index`] that it is about.
    pub index: u64,
    /// The shadow's state.
    pub state: ShadowState,
    /// Its system identifier, once it has one.
    pub system_identifier: Option<SystemIdentifier>,
    /// A description of the state, for operators.
    pub text: String,
    /// The result of the subscriber's last comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ComparisonResult>,
}

/// The state of a shadow instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowState {
    /// Being cloned or converted, or catching up.
    Building,
    /// Caught up and replicating.
    Following,
    /// Caught up, and able to stop at once for the handover at this Raft index.
    Ready(u64),
    /// A standby shadow whose subscriber has stopped, with its end of WAL.
    Holds(Lsn),
    /// The subscriber's shadow has stopped with every commit.
    #[serde(rename = "sealed")]
    Proven(CutoverProof),
    /// The subscriber cannot produce a cutover proof for the Revoke at this Raft index.
    #[serde(rename = "unsealed")]
    Unproven(u64),
    /// Unable to replicate.
    Failed,
    /// Deleted. On the primary, so is everything that fed it.
    Gone,
}

impl ShadowState {
    /// Whether the cutover waits for a standby shadow in this state. In any other state it cannot
    /// catch up without a primary.
    pub const fn is_caught_up(self) -> bool {
        matches!(self, Self::Following | Self::Ready(_) | Self::Holds(_))
    }
}

impl Upgrade {
    /// Whether the shadows are still wanted.
    pub const fn is_live(&self) -> bool {
        !matches!(self.stage, Stage::Ending { .. })
    }

    /// The subscriber's verdict, if it answers the current request.
    pub fn verdict<'a>(&self, subscriber: &'a ShadowReport) -> Option<&'a ComparisonResult> {
        let request = self.comparison?.index;
        subscriber
            .verdict
            .as_ref()
            .filter(|it| it.request == request)
    }

    /// Returns true if the comparison allows the cutover (P14).
    pub fn is_verified(&self, subscriber: &ShadowReport) -> bool {
        self.comparison.is_none() || self.verdict(subscriber).is_some_and(|it| it.equal)
    }

    /// Returns true for a rollback that does not compare the rows.
    pub fn is_urgent(&self) -> bool {
        self.comparison.is_some_and(|it| it.rows == RowCheck::SKIP)
    }

    /// Whether the members should keep shadows.
    pub fn has_shadows(&self) -> bool {
        self.is_live() && (self.stage != Stage::Switched || self.former.is_some())
    }
}

/// What a member may do with its shadow directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShadowTask {
    /// Start nothing, because the directory may hold the cluster's data, now or soon.
    Wait,
    /// Build and run the shadow that applies the primary's changes.
    Subscriber,
    /// Build and run a standby of the subscriber's shadow.
    Follow,
    /// Delete the shadow.
    Remove,
}
