//! The next step of cluster formation: what blocks it, and which data the cluster begins with.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{ExistingData, Hello, StorageState};
use crate::command::Adopted;
use crate::{ClusterId, Generation, MemberName, Reason};

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationStep {
    /// Poll the peers again shortly.
    Wait(Reason, String),
    /// Bind all members on the list to one new cluster: this member is the first by name.
    Form {
        /// The cluster that this member is already bound to, if any.
        cluster_id: Option<ClusterId>,
        /// The data that the cluster begins with, where there is any.
        adopted: Option<Adopted>,
    },
    /// All members are bound: start the Raft group.
    Start {
        /// Whether this member writes the first entry.
        initialize: bool,
    },
    /// Ask to rejoin this cluster under a new Raft id.
    Rejoin {
        /// The member that confirmed that the cluster lives.
        via: MemberName,
        /// Its id.
        cluster_id: ClusterId,
    },
    /// Forget the binding: the member that made it has lost it, and no member has an entry of that
    /// cluster.
    Unbind,
}

/// Decides from this member's facts, the peers' answers, and the answer that comes from this
/// member's own address. `None` stands for no answer.
pub fn next(
    me: &Hello,
    own: Option<&Hello>,
    peers: &BTreeMap<MemberName, Option<Hello>>,
) -> FormationStep {
    let answers: Vec<&Hello> = peers.values().flatten().collect();
    if let Some((reason, text)) = name_conflict(me, own).or_else(|| peer_conflict(me, peers)) {
        return FormationStep::Wait(reason, text);
    }
    if let Some(next) = join_live_cluster(me, &answers) {
        return next;
    }
    let missing: Vec<&str> = peers
        .iter()
        .filter(|(_, a)| a.is_none())
        .map(|(name, _)| name.as_str())
        .collect();
    if !missing.is_empty() {
        let text = format!("no response from {}", missing.join(", "));
        return FormationStep::Wait(Reason::PeerMissing, text);
    }
    match &me.storage_state {
        StorageState::Nothing | StorageState::Bound(_) => {}
        StorageState::Corrupt if me.generation > Generation::default() => {
            let text = format!(
                "the quorum was recovered without this member's Raft store, and no member of the \
                 recovered cluster (generation {}) is reachable",
                me.generation
            );
            return FormationStep::Wait(Reason::RuledOut, text);
        }
        StorageState::Corrupt | StorageState::Lost | StorageState::Member { .. } => {
            let text = "this member's Raft store is lost and no running cluster is reachable: \
                        start the members that still have their stores, or if none has, run `pgha reset` on each"
                .to_owned();
            return FormationStep::Wait(Reason::StoreDamaged, text);
        }
    }
    if let Some((reason, text)) = lost_store(&answers).or_else(|| unsupported_setting(me, &answers))
    {
        return FormationStep::Wait(reason, text);
    }
    match choose_initial_data(me, &answers) {
        Ok(adopted) => bind(me, &answers, adopted),
        Err((reason, text)) => FormationStep::Wait(reason, text),
    }
}

fn join_live_cluster(me: &Hello, answers: &[&Hello]) -> Option<FormationStep> {
    let mut unconfirmed = None;
    let mut outdated = None;
    // The newest generation first: members that were lost with the quorum may still be a cluster of
    // their own generation.
    let mut answers = answers.to_vec();
    answers.sort_by_key(|answer| Reverse(answer.generation));
    for answer in answers {
        let StorageState::Member {
            cluster_id,
            confirmed,
        } = &answer.storage_state
        else {
            continue;
        };
        if let StorageState::Bound(bound) = &me.storage_state {
            // The first entry exists, and Raft replicates the rest.
            return Some(if bound == cluster_id {
                FormationStep::Start { initialize: false }
            } else if *confirmed {
                FormationStep::Rejoin {
                    via: answer.name.clone(),
                    cluster_id: cluster_id.clone(),
                }
            } else {
                continue;
            });
        }
        if answer.generation < me.generation {
            outdated = Some(answer);
            continue;
        }
        if *confirmed {
            let via = answer.name.clone();
            return Some(FormationStep::Rejoin {
                via,
                cluster_id: cluster_id.clone(),
            });
        }
        unconfirmed = Some(&answer.name);
    }
    if let (None, Some(outdated)) = (unconfirmed, outdated) {
        let text = format!(
            "{} is at generation {}, but this member has seen generation {}, and no member of that generation is reachable",
            outdated.name, outdated.generation, me.generation
        );
        return Some(FormationStep::Wait(Reason::RuledOut, text));
    }
    let name = unconfirmed?;
    let text = format!("{name} belongs to a cluster whose quorum is unreachable");
    Some(FormationStep::Wait(Reason::NoQuorum, text))
}

fn bind(me: &Hello, answers: &[&Hello], adopted: Option<Adopted>) -> FormationStep {
    let first = me.peers.keys().next();
    let leads = first == Some(&me.name);
    let own = match &me.storage_state {
        StorageState::Bound(id) => Some(id),
        StorageState::Nothing
        | StorageState::Member { .. }
        | StorageState::Corrupt
        | StorageState::Lost => None,
    };
    if leads {
        let all_bound = own.is_some_and(|own| {
            answers
                .iter()
                .all(|answer| answer.storage_state == StorageState::Bound(own.clone()))
        });
        if all_bound {
            return FormationStep::Start { initialize: true };
        }
        return FormationStep::Form {
            cluster_id: own.cloned(),
            adopted,
        };
    }
    let former = answers.iter().find(|answer| Some(&answer.name) == first);
    match (own, former.map(|hello| &hello.storage_state)) {
        (Some(own), Some(StorageState::Bound(theirs))) if own == theirs => {
            FormationStep::Start { initialize: false }
        }
        // All members have answered, and none has an entry of that cluster.
        (Some(_), _) => FormationStep::Unbind,
        (None, _) => {
            let text = first.map_or_else(String::new, |name| {
                format!("waiting for {name} to form the cluster")
            });
            FormationStep::Wait(Reason::Forming, text)
        }
    }
}

/// Chooses the data of the most advanced former primary, or of a standby for a standby cluster.
/// `None` if no member has data, so the cluster runs `initdb` or clones its source. An error
/// explains what must be done first.
pub(super) fn choose_initial_data(
    me: &Hello,
    answers: &[&Hello],
) -> Result<Option<Adopted>, (Reason, String)> {
    let mut members: Vec<&Hello> = answers.iter().copied().chain([me]).collect();
    members.sort_by_key(|member| &member.name);
    let with_data = members
        .iter()
        .filter_map(|member| Some((*member, member.data?)));
    let mut with_data: Vec<(&Hello, ExistingData)> = with_data.collect();
    // Packages create an empty cluster on each new host, where the old server has its data.
    let used = with_data.iter().find(|(_, found)| !found.is_untouched);
    if let Some(used) = used.map(|(_, found)| found.system_identifier) {
        with_data.retain(|(_, found)| !found.is_untouched || found.system_identifier == used);
    }
    let with_source = members.iter().find(|member| member.has_source);
    let Some((one, found)) = with_data.first().copied() else {
        // Any member may write the first entry, and only its own configuration can name the source.
        return match with_source.zip(members.iter().find(|member| !member.has_source)) {
            Some((with, without)) => Err((
                Reason::PeerListsDiffer,
                format!(
                    "standby.source is set on {}, but not on {}: set it on all members or on none",
                    with.name, without.name
                ),
            )),
            None => Ok(None),
        };
    };
    let differs =
        |other: &&(&Hello, ExistingData)| other.1.system_identifier != found.system_identifier;
    if let Some((other, theirs)) = with_data.iter().find(differs) {
        let text = format!(
            "{} has data with system identifier {}, but {} has {}: keep one data directory and move the other away",
            one.name, found.system_identifier, other.name, theirs.system_identifier
        );
        return Err((Reason::SystemIdentifiersDiffer, text));
    }
    // Ties go to a former primary, then to the first by name.
    let reach = |found: &ExistingData| Reverse((found.timeline, found.end, found.is_primary));
    with_data.sort_by_key(|(_, found)| reach(found));
    let (best, found) = with_data[0];
    let former_primary = with_data.iter().find(|(_, found)| found.is_primary);
    if let Some((with, (primary, _))) = with_source.zip(former_primary) {
        let text = format!(
            "standby.source is set on {}, but {} has a primary's data directory: remove \
             standby.source (in a Patroni file, standby_cluster), or move that data away",
            with.name, primary.name
        );
        return Err((Reason::NoCandidate, text));
    }
    // A data member without data may be the primary's host, with a wrong postgres.data_dir.
    let is_complete = members.iter().filter(|it| !it.is_witness).count() <= with_data.len();
    let is_standby = with_source.is_some() || former_primary.is_none() && is_complete;
    if !found.is_primary && !is_standby {
        let text = format!(
            "{} has a standby's data directory, and no member is a former primary with all of \
             that data: give the former primary's member its postgres.data_dir, or set \
             standby.source to form a standby cluster",
            best.name
        );
        return Err((Reason::NoCandidate, text));
    }
    Ok(Some(Adopted {
        node: best.name.clone(),
        system_identifier: found.system_identifier,
        timeline: found.timeline,
        is_standby,
    }))
}

/// Whether this member's own address leads to another sidecar: all other members would be sent to
/// that one.
pub(super) fn name_conflict(me: &Hello, own: Option<&Hello>) -> Option<(Reason, String)> {
    let other = own.filter(|answer| answer.store_id != me.store_id)?;
    let address = me.peers.get(&me.name).map_or("", String::as_str);
    let text = format!(
        "{address} is listed for {}, but belongs to a different sidecar named {}",
        me.name, other.name
    );
    Some((Reason::NameTaken, text))
}

pub(super) fn peer_conflict(
    me: &Hello,
    peers: &BTreeMap<MemberName, Option<Hello>>,
) -> Option<(Reason, String)> {
    for (name, answer) in peers {
        let Some(answer) = answer else { continue };
        let address = me.peers.get(name).map_or("", String::as_str);
        if answer.cluster != me.cluster {
            let text = format!(
                "{address} belongs to cluster {:?}, but this member belongs to {:?}",
                answer.cluster, me.cluster
            );
            return Some((Reason::ForeignCluster, text));
        }
        if answer.name != *name {
            let text = format!(
                "{address} is listed as {name}, but identifies itself as {}",
                answer.name
            );
            return Some((Reason::PeerListsDiffer, text));
        }
        if let Err(too_old) = answer.knows.check_member(name) {
            return Some((Reason::VersionTooOld, too_old.to_string()));
        }
        let forming = matches!(
            answer.storage_state,
            StorageState::Nothing | StorageState::Bound(_)
        );
        if forming && answer.peers != me.peers {
            let text = format!(
                "{name} lists the peers {}, but this member lists {}",
                format_peers(&answer.peers),
                format_peers(&me.peers)
            );
            return Some((Reason::PeerListsDiffer, text));
        }
    }
    None
}

pub(super) fn lost_store(answers: &[&Hello]) -> Option<(Reason, String)> {
    let lost = |answer: &&&Hello| {
        matches!(
            answer.storage_state,
            StorageState::Corrupt | StorageState::Lost
        )
    };
    let lost = answers.iter().find(lost)?;
    let text = format!(
        "{} has lost its Raft store, and no member of its cluster is reachable",
        lost.name
    );
    Some((Reason::StoreDamaged, text))
}

/// Detects a peer whose binary does not know an initial setting, and would drop it from its state.
pub(super) fn unsupported_setting(me: &Hello, answers: &[&Hello]) -> Option<(Reason, String)> {
    let (level, key) = me.newest_setting.as_ref()?;
    let old = answers.iter().find(|answer| answer.knows < *level)?;
    let text = format!(
        "the initial settings include {key}, which pgha on {} is too old to support: install this \
         version there, or omit {key} until every member is upgraded",
        old.name
    );
    Some((Reason::VersionTooOld, text))
}

fn format_peers(peers: &BTreeMap<MemberName, String>) -> String {
    let entries: Vec<String> = peers
        .iter()
        .map(|(name, at)| format!("{name}={at}"))
        .collect();
    entries.join(",")
}
