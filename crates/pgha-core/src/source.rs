//! What a standby cluster follows: another cluster, or a plain server.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::lineage::{Fork, Lineage, WalRange};
use crate::{Epoch, ForkId, Lsn, MemberName, Secret, SystemIdentifier, TimelineId};

const SLOT_LENGTH_MAX: usize = 63;
/// Marks the slots of a standby cluster, which a pgha source keeps on all of its members.
const SLOT_PREFIX: &str = "pgha_dr_";

/// The source of a standby cluster. While there is one, no member of the cluster becomes primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Its addresses, each `host:port`. The one that accepts writes is used. Empty if the cluster
    /// was formed from standbys, and no source has been specified yet.
    pub addresses: Vec<String>,
    /// The role that the members log in as. It may replicate, and read the files that `pg_rewind`
    /// reads.
    pub user: String,
    /// Its password.
    pub password: Secret,
    /// Whether the source has a replication slot for each member.
    pub slots: bool,
    /// Members connect to the source only over TLS.
    #[serde(default)]
    pub require_tls: bool,
    /// The source's system identifier. No other server at these addresses is followed.
    pub system_identifier: SystemIdentifier,
    /// Raft index of the operation that set the source.
    #[serde(default)]
    pub index: u64,
    /// What the operator agreed to discard. Written from [`crate::Level::V0_5`] on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consent: Option<Consent>,
}

/// A confirmed `demote-cluster` covers the divergence that existed then, but no later one.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Consent {
    /// The timelines that this cluster had written itself.
    pub own_timelines: BTreeSet<TimelineId>,
    /// The timeline that the source was on, and where that began. A restored source may reuse the number.
    pub source_timeline: Option<(TimelineId, Lsn)>,
}

impl Consent {
    /// Whether this WAL may be dropped. `lineage` is the source's history.
    pub fn covers(&self, range: &WalRange, lineage: &Lineage) -> bool {
        let began = lineage
            .forks
            .get(&lineage.head)
            .map_or(Lsn::ZERO, |fork| fork.fork_lsn);
        self.own_timelines.contains(&range.timeline)
            || Some((lineage.head, began)) == self.source_timeline
    }
}

impl Source {
    /// The status message while there is no address.
    pub const UNSPECIFIED: &str = "this cluster was formed from standbys, and is read-only: name \
        their primary with `pgha-ctl demote-cluster`, or if that is gone, run `pgha-ctl \
        promote-cluster --source-is-down`";

    /// A copy without the password, for display.
    pub fn redacted(&self) -> Self {
        Self {
            password: Secret::default(),
            ..self.clone()
        }
    }

    /// The name of the slot that the source keeps for `member` of `cluster`.
    pub fn slot(&self, cluster: &str, member: &MemberName) -> Option<String> {
        // A slot name has at most 63 lower-case letters, digits and `_` (manual, 27.2.6). The
        // member name is never truncated, because two members cannot share a slot.
        let left = SLOT_LENGTH_MAX.saturating_sub(SLOT_PREFIX.len() + 1 + member.0.len());
        let cluster: String = cluster.chars().take(left).collect();
        let text = format!("{SLOT_PREFIX}{cluster}_{member}").to_ascii_lowercase();
        let safe = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        self.slots.then(|| text.chars().map(safe).collect())
    }

    /// Whether a standby cluster has created this slot.
    pub fn is_slot(name: &str) -> bool {
        name.starts_with(SLOT_PREFIX)
    }

    /// The name that releases up to 0.5.0 gave a slot.
    pub fn former_slot(slot: &str) -> String {
        slot.replacen(SLOT_PREFIX, "standby_", 1)
    }

    /// The addresses, separated by commas.
    pub fn name(&self) -> String {
        match self.addresses.is_empty() {
            true => "an unspecified source".to_owned(),
            false => self.addresses.join(", "),
        }
    }
}

/// The status that a member last received from the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// The source's timeline history.
    #[serde(rename = "line")]
    pub history: SourceHistory,
    /// The end of its WAL.
    pub end: Lsn,
}

/// The timeline history that a source reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceHistory {
    /// The source's system identifier.
    pub system_identifier: SystemIdentifier,
    /// The timeline that it is on.
    pub timeline: TimelineId,
    /// The switch point of each earlier timeline.
    pub left: BTreeMap<TimelineId, Lsn>,
    /// The fork ids of the timelines that pgha created.
    pub fork_ids: BTreeMap<TimelineId, ForkId>,
}

impl SourceHistory {
    /// Converts the history to this cluster's lineage. Timeline ids that were assigned here stay
    /// reserved.
    pub fn lineage(&self, before: &Lineage) -> Lineage {
        let forks = self.forks().map(|(child, parent, fork_lsn, fork_id)| {
            let fork = Fork {
                epoch: Epoch::NONE,
                node: None,
                parent,
                fork_lsn,
                fork_id: fork_id.into(),
                fork_row_lsn: None,
            };
            (child, fork)
        });
        Lineage {
            root: self.root(),
            head: self.timeline,
            forks: forks.collect(),
            highest: before.highest.max(self.timeline),
        }
    }

    /// Whether [`Self::lineage`] would change nothing. Every decision asks this, so it copies nothing.
    pub(crate) fn is_same_as(&self, lineage: &Lineage) -> bool {
        let is_followed =
            |it: &Fork| it.epoch == Epoch::NONE && it.node.is_none() && it.fork_row_lsn.is_none();
        let forks = lineage.forks.iter();
        let forks = forks.map(|(child, it)| (*child, it.parent, it.fork_lsn, it.fork_id.as_str()));
        (lineage.root, lineage.head) == (self.root(), self.timeline)
            && lineage.highest >= self.timeline
            && lineage.forks.values().all(is_followed)
            && forks.eq(self.forks())
    }

    /// The history without its earlier timelines, for members that know them.
    pub(crate) const fn abridged(&self) -> Self {
        Self {
            system_identifier: self.system_identifier,
            timeline: self.timeline,
            left: BTreeMap::new(),
            fork_ids: BTreeMap::new(),
        }
    }

    pub(crate) fn is_abridged(&self) -> bool {
        self.timeline.0 > 1 && self.left.is_empty()
    }

    fn root(&self) -> TimelineId {
        self.left.keys().next().copied().unwrap_or(self.timeline)
    }

    /// Each timeline after the root, with its parent, switch point and fork id.
    fn forks(&self) -> impl Iterator<Item = (TimelineId, TimelineId, Lsn, &str)> {
        let children = self.left.keys().skip(1).chain([&self.timeline]);
        children.zip(&self.left).map(|(child, (parent, at))| {
            let fork_id = self.fork_ids.get(child).map_or("", ForkId::as_str);
            (*child, *parent, *at, fork_id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::{Position, Verdict};

    fn history(fork_ids: &[(u32, &str)]) -> SourceHistory {
        SourceHistory {
            system_identifier: SystemIdentifier(7),
            timeline: TimelineId(6),
            left: [(1, 0x100), (2, 0x200)]
                .map(|(timeline, at)| (TimelineId(timeline), Lsn(at)))
                .into(),
            fork_ids: fork_ids
                .iter()
                .map(|(timeline, id)| (TimelineId(*timeline), ForkId::from(*id)))
                .collect(),
        }
    }

    fn at(timeline: u32, end: u64, fork_ids: &[(u32, &str)]) -> Position {
        Position {
            timeline: TimelineId(timeline),
            end: Lsn(end),
            fork_ids: history(fork_ids).fork_ids,
            left: BTreeMap::new(),
        }
    }

    #[test]
    fn each_member_has_a_slot_of_its_own_at_the_source() {
        let source = Source {
            addresses: Vec::new(),
            user: String::new(),
            password: Secret::default(),
            slots: true,
            require_tls: false,
            system_identifier: SystemIdentifier(7),
            index: 0,
            consent: None,
        };
        let slot = |cluster: &str, member: &str| source.slot(cluster, &member.into());
        assert_eq!(
            slot("Shop-1", "db.a").as_deref(),
            Some("pgha_dr_shop_1_db_a")
        );
        let cluster = "c".repeat(63);
        let long = slot(&cluster, "n1").expect("a slot");
        assert!(long.len() == 63 && long.ends_with("c_n1"), "{long}");
        assert_ne!(Some(long), slot(&cluster, "n2"));
    }

    #[test]
    fn data_is_checked_against_the_history_of_the_source() {
        let own = Lineage {
            highest: TimelineId(9),
            ..Lineage::new(TimelineId(1))
        };
        let followed = history(&[(6, "b")]).lineage(&own);
        assert_eq!(
            (followed.root, followed.head),
            (TimelineId(1), TimelineId(6))
        );
        assert_eq!(
            followed.next_timeline([]),
            TimelineId(10),
            "numbers from before stay used up"
        );
        let check = |position| followed.check(&position, followed.head);
        assert_eq!(check(at(1, 0x100, &[])), Verdict::OnHistory);
        assert_eq!(check(at(2, 0x180, &[])), Verdict::OnHistory);
        assert_eq!(
            check(at(2, 0x300, &[])),
            Verdict::Diverged { at: Lsn(0x200) }
        );
        assert_eq!(check(at(6, 0x300, &[(6, "b")])), Verdict::OnHistory);
        // Both sites assigned the same timeline id.
        assert!(matches!(
            check(at(6, 0x280, &[(6, "a")])),
            Verdict::Impostor { .. }
        ));
    }

    #[test]
    fn timelines_of_a_plain_server_have_no_fork_ids() {
        let plain = history(&[]).lineage(&Lineage::default());
        let check = |position| plain.check(&position, plain.head);
        assert_eq!(check(at(6, 0x300, &[])), Verdict::OnHistory);
        assert!(matches!(
            check(at(6, 0x300, &[(6, "a")])),
            Verdict::Impostor { .. }
        ));
    }
}
