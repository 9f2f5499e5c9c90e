//! Decides what happens to the data that this member had before it joined the cluster.

use pgha_core::command::Adopted;
use pgha_core::formation::ExistingData;
use pgha_core::{Reason, SystemIdentifier};
use pgha_proto::v1;

use super::Formation;
use super::join::{Refusal, refuse};
use crate::peers::{HELLO_TIMEOUT, PeerAddresses, ask_peers};

const UNTOUCHED: &str = "it is an empty cluster, and another member has data";

impl Formation {
    /// Keeps or rejects the existing data before Raft, and so PostgreSQL, starts. Repeating this,
    /// even in a later process, gives the same decision.
    pub(super) async fn adopt_or_reject_data(&self, seeds: &PeerAddresses) -> anyhow::Result<()> {
        let Some(found) = self.existing.found else {
            return Ok(());
        };
        let adopted = self.read_record().and_then(|record| record.adopted);
        let why = match adopted {
            Some(adopted) if adopted.node == self.config.name => {
                tracing::info!(timeline = %found.timeline, end = %found.end, "using this member's existing data as the cluster's initial data");
                return self.keep_data();
            }
            Some(adopted) if adopted.system_identifier != found.system_identifier => {
                Some(UNTOUCHED.to_owned())
            }
            Some(adopted) => self.find_divergence(&found, &adopted, seeds).await?,
            None => match self.cluster_system_identifier(seeds).await? {
                theirs if theirs == found.system_identifier => {
                    Some("the cluster has been running without it".to_owned())
                }
                _ if found.is_untouched => Some(UNTOUCHED.to_owned()),
                // The agent reports both identifiers and leaves the data untouched.
                _ => return Ok(()),
            },
        };
        let Some(why) = why else {
            tracing::info!(end = %found.end, "the existing data matches the cluster's history: keeping it as a replica");
            return self.keep_data();
        };
        let data_dir = self.existing.reject().map_err(failed)?;
        tracing::warn!(
            "the existing data will be replaced by a clone from the cluster because {why}; it \
             will be moved to {} (or the next free number) and never deleted",
            pgha_data::before_pgha_dir(&data_dir).display()
        );
        Ok(())
    }

    fn keep_data(&self) -> anyhow::Result<()> {
        let kept = self.existing.preserve_config();
        kept.map_err(failed)
    }

    /// Why the local data cannot follow the cluster's initial data, or `None` if it is part of that
    /// history.
    async fn find_divergence(
        &self,
        found: &ExistingData,
        adopted: &Adopted,
        seeds: &PeerAddresses,
    ) -> anyhow::Result<Option<String>> {
        let node = &adopted.node;
        if found.timeline != adopted.timeline {
            return Ok(Some(format!(
                "it is on timeline {}, but {node} is on timeline {}",
                found.timeline, adopted.timeline
            )));
        }
        let Some((range, own)) = self.existing.newest_wal() else {
            return Ok(Some("its latest WAL is missing".to_owned()));
        };
        let seed = seeds.get_key_value(node).into_iter();
        let seed = seed.map(|(name, seed)| (name.clone(), seed.clone()));
        let replies = self.ask(&seed.collect(), Some(range)).await;
        let Some(reply) = replies.into_iter().next() else {
            refuse!(
                PeerMissing,
                "{node} has the cluster's initial data but is unreachable"
            );
        };
        // A clone that diverged has the same timeline but different WAL.
        Ok(
            (reply.wal_hash != own).then(|| match reply.wal_hash.is_empty() {
                true => format!("{node} no longer has the WAL needed to verify it"),
                false => format!("its latest WAL differs from that on {node}"),
            }),
        )
    }

    /// The system identifier of the cluster that this member joins.
    async fn cluster_system_identifier(
        &self,
        seeds: &PeerAddresses,
    ) -> anyhow::Result<SystemIdentifier> {
        let replies = self.ask(seeds, None).await;
        let mut known = replies
            .iter()
            .filter(|reply| reply.name != self.config.name.0)
            .filter_map(|reply| Some(reply.data_directory.as_ref()?.system_identifier))
            .filter(|identifier| *identifier != 0);
        known.next().map(SystemIdentifier).ok_or_else(|| {
            let text = "could not compare the existing data with the cluster's: no member with data is reachable".to_owned();
            Refusal::error(Reason::PeerMissing, text)
        })
    }

    async fn ask(
        &self,
        seeds: &PeerAddresses,
        compare: Option<v1::WalRange>,
    ) -> Vec<v1::HelloReply> {
        let request = self.hello_request(compare);
        let replies = ask_peers(seeds, &request, HELLO_TIMEOUT).await;
        replies.into_values().flatten().collect()
    }

    /// The hash of the WAL that another member compares its own with.
    pub fn wal_hash(&self, range: &v1::WalRange) -> Vec<u8> {
        self.existing.hash(range).unwrap_or_default()
    }
}

fn failed(error: anyhow::Error) -> anyhow::Error {
    Refusal::error(Reason::JobFailed, format!("{error:#}"))
}
