//! Binds this member and its peers to a cluster. The binding is on disk before any other member
//! learns of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::future::join_all;
use pgha_core::command::Adopted;
use pgha_core::formation::StorageState;
use pgha_core::{ClusterId, Generation, Level, Member, MemberName, RaftId};
use pgha_data::write_atomically;
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_raft::Binding;
use pgha_runtime::restart;
use serde::{Deserialize, Serialize};

use super::wire::{adopted, formed, member, wire_adopted};
use super::{Formation, join};
use crate::peers::{PeerAddresses, Replies};

/// What the formation agreed on, for the cluster's first entry.
const RECORD_FILE: &str = "formation.json";
/// Time for a reply to be sent before this process restarts.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// Timeout for another member to bind itself, in addition to twice the time that this member
/// needed.
const FORM_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default, Serialize, Deserialize)]
pub struct FormationRecord {
    pub members: BTreeMap<MemberName, Member>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<Adopted>,
    /// The parameters that the adopted data had.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// The feature level that all members' binaries support.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
}

/// Durably writes the formation record. This must precede the binding: a bound member without the
/// record could not write the cluster's first entry, and is never asked again.
fn write_record(path: &Path, record: &FormationRecord) -> anyhow::Result<()> {
    Ok(write_atomically(path, &serde_json::to_vec(record)?)?)
}

/// Whether this is the binding that the request asks for.
fn is_bound_as(binding: Option<&Binding>, request: &v1::FormRequest) -> bool {
    binding.is_some_and(|bound| {
        let listed = request.members.iter().map(formed);
        bound.cluster_id.0 == request.cluster_id && bound.members.iter().cloned().eq(listed)
    })
}

/// The members listed in the request, with their addresses.
fn listed_members(request: &v1::FormRequest) -> PeerAddresses {
    let members = request.members.iter();
    members
        .map(|member| (MemberName(member.name.clone()), member.address.clone()))
        .collect()
}

impl Formation {
    /// Accepts a request to form a cluster. The binding is on disk before the answer.
    pub async fn accept(&self, request: v1::FormRequest) -> Result<(), String> {
        if *self.started.borrow() {
            // The request is repeated if this member's first reply arrived too late, although the
            // member has started since.
            if is_bound_as(self.store.binding().as_ref(), &request) {
                return Ok(());
            }
            let is_ours =
                request.cluster == self.config.cluster && listed_members(&request) == self.peers();
            if is_ours && !self.store.has_entries() {
                // Another member lost its store before the first entry was written, so the earlier
                // cluster will never form. After the restart, this member checks that with all
                // peers and drops the binding.
                tokio::spawn(async {
                    tokio::time::sleep(RESTART_DELAY).await;
                    restart::reexec();
                });
                return Err(
                    "this member is restarting to discard a different cluster that it had started \
                     to form; nothing was written to that cluster"
                        .to_owned(),
                );
            }
            return Err("this member already belongs to a cluster".to_owned());
        }
        pgha_proto::check_form(&request).map_err(|error| error.to_string())?;
        let cluster_id = ClusterId(request.cluster_id.clone());
        match self.storage_state(false) {
            StorageState::Nothing => {}
            StorageState::Bound(bound) if bound == cluster_id => {}
            other => return Err(format!("this member's storage state is {other:?}")),
        }
        if request.cluster != self.config.cluster {
            return Err(format!(
                "this member is configured for cluster {:?}",
                self.config.cluster
            ));
        }
        if listed_members(&request) != self.peers() {
            return Err("the proposed member list differs from this member's peer list".to_owned());
        }
        self.bind(&request)
            .await
            .map_err(|error| format!("{error:#}"))
    }

    pub(super) async fn bind(&self, request: &v1::FormRequest) -> anyhow::Result<()> {
        if Level::from_wire(request.level) < Level::OLDEST {
            bail!("pgha on a member is older than 0.6.0: upgrade every member to 0.6.0 first");
        }
        let mine = request
            .members
            .iter()
            .find(|member| member.name == self.config.name.as_str())
            .context("this member is not in the proposed member list")?;
        if mine.store_id != self.store.store_id().0 {
            bail!(
                "the proposed member list has store id {} for this member, but its store id is {}",
                mine.store_id,
                self.store.store_id()
            );
        }
        let record = FormationRecord {
            members: request
                .members
                .iter()
                .map(|m| (m.name.as_str().into(), member(m)))
                .collect(),
            adopted: request.adopted.as_ref().map(adopted),
            parameters: request
                .adopted
                .iter()
                .flat_map(|data| data.parameters.clone())
                .collect(),
            level: Level::from_wire(request.level),
        };
        write_record(&self.record_path(), &record)?;
        let binding = Binding {
            cluster: request.cluster.clone(),
            cluster_id: ClusterId(request.cluster_id.clone()),
            generation: Generation(1),
            raft_id: RaftId(mine.raft_id),
            members: request.members.iter().map(formed).collect(),
        };
        if self.store.binding().as_ref() != Some(&binding) {
            self.store.bind(binding).await?;
            self.bound.notify_one();
        }
        Ok(())
    }

    fn record_path(&self) -> PathBuf {
        self.config.data_dir.join(RECORD_FILE)
    }

    /// What the formation agreed on.
    pub fn read_record(&self) -> Option<FormationRecord> {
        let text = std::fs::read(self.record_path()).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// Binds this member first, then all others, to one cluster.
    pub(super) async fn form(
        &self,
        cluster_id: Option<ClusterId>,
        adopted: Option<&Adopted>,
        replies: &Replies,
    ) -> anyhow::Result<()> {
        let cluster_id =
            cluster_id.unwrap_or_else(|| ClusterId(format!("{:032x}", rand::random::<u128>())));
        let own = self.hello_reply(false);
        let mut members: Vec<v1::FormMember> = Vec::new();
        let mut level = own.knows;
        for (index, (name, address)) in self.peers().iter().enumerate() {
            let raft_id = u64::try_from(index)? + 1;
            let reply = if *name == self.config.name {
                &own
            } else {
                replies
                    .get(name)
                    .and_then(Option::as_ref)
                    .with_context(|| format!("{name} at {address} has not responded"))?
            };
            level = level.min(reply.knows);
            members.push(v1::FormMember {
                name: name.0.clone(),
                raft_id,
                store_id: reply.store_id.clone(),
                address: address.clone(),
                witness: reply.witness,
                addresses: reply.addresses.clone(),
                tags: reply.tags.clone(),
            });
        }
        let request = v1::FormRequest {
            cluster: self.config.cluster.clone(),
            cluster_id: cluster_id.0.clone(),
            members,
            adopted: adopted.map(|data| {
                let owner_reply = replies.get(&data.node).and_then(Option::as_ref);
                let is_own = data.node == self.config.name;
                wire_adopted(data, owner_reply.or_else(|| is_own.then_some(&own)))
            }),
            level,
        };
        let began = clock::now();
        self.bind(&request).await?;
        let within = FORM_TIMEOUT + clock::now().since(began) * 2;
        match adopted {
            Some(data) => tracing::info!(
                %cluster_id, system_identifier = %data.system_identifier,
                "forming the cluster from the existing data on {}", data.node
            ),
            None => tracing::info!(%cluster_id, "forming the cluster"),
        }
        // Ask all peers at once: a peer that does not answer in time must not keep the others out.
        let others = self.peers().into_iter();
        let others = others.filter(|(name, _)| *name != self.config.name);
        let asked = others.map(|(name, address)| {
            let request = request.clone();
            async move { form_peer(&name, &address, request, within).await }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// This member's description in a join request.
    pub fn as_member(&self) -> v1::FormMember {
        v1::FormMember {
            name: self.config.name.0.clone(),
            raft_id: 0,
            store_id: self.store.store_id().0,
            address: self.config.addresses().raft,
            witness: self.config.witness,
            addresses: Some((&self.config.addresses()).into()),
            tags: self.config.tags.clone(),
        }
    }

    pub(super) async fn rejoin(
        &self,
        address: &str,
        cluster_id: ClusterId,
        replies: &Replies,
    ) -> anyhow::Result<()> {
        let answers = || replies.values().flatten();
        let member = self.as_member();
        let asked = join::request_admission(
            address,
            &cluster_id,
            self.superseding_generation,
            member.clone(),
            &self.store,
        );
        let (raft_id, generation) = asked.await?;
        // Only the others know the former id of a witness, or of a member that lost its whole
        // directory.
        let known = answers().map(|reply| reply.your_raft_id);
        if let Some(former) = known.filter(|id| (1..raft_id.0).contains(id)).max() {
            tracing::warn!(
                "the Raft store in {} was deleted or replaced: this member gets the new Raft id {raft_id} instead of {former}",
                self.config.raft_dir().display()
            );
        }
        tracing::info!(%cluster_id, %raft_id, "this member was admitted to the cluster");
        let mut mine = formed(&member);
        mine.raft_id = raft_id;
        let binding = Binding {
            cluster: self.config.cluster.clone(),
            cluster_id,
            generation,
            raft_id,
            members: vec![mine],
        };
        self.store.bind(binding).await?;
        Ok(())
    }
}

#[cfg(test)]
#[path = "../../../../fixtures/compare.rs"]
mod compare;

async fn form_peer(
    name: &MemberName,
    address: &str,
    request: v1::FormRequest,
    within: Duration,
) -> anyhow::Result<()> {
    let channel = pgha_runtime::net::channel(address)
        .with_context(|| format!("invalid address \"{address}\" for {name}: expected host:port"))?;
    let mut client = v1::member_client::MemberClient::new(channel);
    let reply = tokio::time::timeout(within, client.form(request))
        .await
        .with_context(|| format!("{name} at {address} did not respond within {within:.1?}"))?
        .with_context(|| format!("{name} is unreachable at {address}"))?
        .into_inner();
    if !reply.accepted {
        bail!("{name} refused to join: {}", reply.reason);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::Value;

    use super::compare::{RELEASES, difference, fixtures};
    use super::*;

    #[test]
    fn record_is_replaced_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RECORD_FILE);
        let old = dir.path().join("old");
        fs::write(&path, "old").unwrap();
        fs::hard_link(&path, &old).unwrap();
        write_record(&path, &FormationRecord::default()).unwrap();
        // The old file was not written into.
        assert_eq!(fs::read(&old).unwrap(), b"old");
        assert_eq!(fs::read(&path).unwrap(), br#"{"members":{}}"#);
        let left = fs::read_dir(dir.path()).unwrap();
        assert_eq!(left.count(), 2, "nothing unfinished is left");
    }

    #[test]
    fn repeated_request_matches_the_binding() {
        let member = |raft_id| v1::FormMember {
            name: format!("n{raft_id}"),
            raft_id,
            ..v1::FormMember::default()
        };
        let request = |cluster_id: &str, members: &[u64]| v1::FormRequest {
            cluster: "main".to_owned(),
            cluster_id: cluster_id.to_owned(),
            members: members.iter().copied().map(member).collect(),
            adopted: None,
            level: 0,
        };
        let first = request("c1", &[1, 2]);
        let bound = Binding {
            cluster: "main".to_owned(),
            cluster_id: "c1".into(),
            generation: Generation(1),
            raft_id: RaftId(1),
            members: first.members.iter().map(formed).collect(),
        };
        assert!(is_bound_as(Some(&bound), &first));
        assert!(!is_bound_as(Some(&bound), &request("c2", &[1, 2])));
        assert!(!is_bound_as(Some(&bound), &request("c1", &[1, 3])));
        assert!(!is_bound_as(None, &first));
    }

    #[test]
    fn unwritable_record_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gone").join(RECORD_FILE);
        assert!(write_record(&path, &FormationRecord::default()).is_err());
    }

    #[test]
    fn reads_member_addresses_of_earlier_releases() {
        for release in &RELEASES[1..] {
            let saved = pgha_config::load_members(&fixtures(release).join("member"));
            let addresses: Vec<_> = saved.values().collect();
            assert_eq!(addresses, ["127.0.0.1:7402", "127.0.0.1:7403"]);
        }
    }

    /// A member that was upgraded between its binding and the cluster's first entry writes that
    /// entry from the record.
    #[test]
    fn reads_records_of_earlier_releases() {
        for release in RELEASES {
            let path = fixtures(release).join("marks").join(RECORD_FILE);
            let text = fs::read(path).expect("there, under the same name");
            let record: FormationRecord = serde_json::from_slice(&text).expect("understood");
            let released: Value = serde_json::from_slice(&text).expect("JSON");
            let present = serde_json::to_value(&record).expect("written");
            assert_eq!(record.members.len(), 3);
            if let Some(difference) = difference(&released, &present, "note") {
                panic!("the note of {release} is read differently: {difference}");
            }
        }
    }
}
