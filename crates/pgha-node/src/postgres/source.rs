//! Polls the source that a standby cluster follows for its writable address and its timeline
//! history.

use std::time::Duration;

use pgha_core::decide::ObservedSource;
use pgha_core::{Lsn, Secret, Source, SourceStatus};
use pgha_guard::clock;
use pgha_postgres::{
    SourceError, SourceOptions, SourceProbe, advance_source_slot, drop_source_slot, probe_source,
};
use tokio::task::JoinHandle;

use super::host_and_port;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How much WAL an unread slot may retain before it is advanced, which costs a session.
const MAX_UNREAD_BYTES: u64 = 16 << 20;
/// The receiver has to be gone before its slot can be dropped.
const DROP_ATTEMPTS: u32 = 15;

/// Polls the source until dropped.
pub struct SourceWatch {
    source: Source,
    slot: Option<String>,
    task: JoinHandle<()>,
}

impl SourceWatch {
    /// Starts polling. The callback gets each reply with the operation's Raft index, and returns
    /// whether to continue. `relayed` gives the local end of WAL while streaming through another
    /// member: the slot is unread then, and would fill the source's disk.
    pub fn start(
        source: Source,
        slot: Option<String>,
        relayed: impl Fn() -> Option<Lsn> + Send + 'static,
        on_reply: impl Fn(u64, Result<ObservedSource, String>) -> bool + Send + 'static,
    ) -> Self {
        let (mut asked, own_slot) = (source.clone(), slot.clone());
        let task = tokio::spawn(async move {
            let mut released = Lsn::ZERO;
            loop {
                let answer = probe(&asked, own_slot.as_deref()).await;
                if let Ok(seen) = &answer {
                    // Try this address first from now on, so that the stream need not switch when
                    // another member returns.
                    asked
                        .addresses
                        .sort_by_key(|address| *address != seen.address);
                    let end =
                        relayed().filter(|end| released.bytes_behind(*end) > MAX_UNREAD_BYTES);
                    if let Some(end) = end {
                        match advance_slot(&asked, seen, end).await {
                            Ok(()) => released = end,
                            Err(error) => {
                                tracing::warn!(%error, "could not advance the replication slot on the source");
                                // The next attempt comes once as much WAL is unread again.
                                released = end;
                            }
                        }
                    }
                }
                let answer = answer.map_err(|error| format!("{error:#}"));
                if !on_reply(asked.index, answer) {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Self { source, slot, task }
    }

    /// The Raft index of the operation that set this source.
    pub const fn index(&self) -> u64 {
        self.source.index
    }

    /// Stops polling and drops the slot, so that the source can remove the WAL retained for this
    /// member.
    pub fn stop_and_drop_slot(self) {
        self.task.abort();
        let (Some(slot), source) = (self.slot.clone(), self.source.clone()) else {
            return;
        };
        tokio::spawn(async move {
            let mut failure = None;
            for _ in 0..DROP_ATTEMPTS {
                tokio::time::sleep(POLL_INTERVAL).await;
                for address in &source.addresses {
                    let Ok(options) = options(&source, address, None) else {
                        continue;
                    };
                    match drop_source_slot(&options, &slot, RESPONSE_TIMEOUT).await {
                        // Stop here: a later operation may create a slot with the same name.
                        Ok(true) => return,
                        Ok(false) => {}
                        Err(error) => failure = Some(format!("{address}: {error}")),
                    }
                }
            }
            if let Some(error) = failure {
                tracing::warn!(
                    error,
                    slot,
                    "could not drop the replication slot on the source; drop it there, or it retains WAL"
                );
            }
        });
    }
}

impl Drop for SourceWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn advance_slot(source: &Source, seen: &ObservedSource, end: Lsn) -> anyhow::Result<()> {
    if let Some(slot) = &seen.slot {
        let options = options(source, &seen.address, None)?;
        advance_source_slot(&options, (slot, end), RESPONSE_TIMEOUT).await?;
    }
    Ok(())
}

/// Probes the source. Returns the first writable address, or else the first that answers.
async fn probe(source: &Source, slot: Option<&str>) -> anyhow::Result<ObservedSource> {
    let mut found: Option<ObservedSource> = None;
    let mut failed = None;
    for address in &source.addresses {
        let options = options(source, address, slot.map(str::to_owned))?;
        match probe_source(&options, RESPONSE_TIMEOUT).await {
            Ok(answer) if answer.history.system_identifier != source.system_identifier => {
                failed = Some(anyhow::anyhow!(
                    "{address} has system identifier {}, but the configured source has {}",
                    answer.history.system_identifier,
                    source.system_identifier
                ));
            }
            Ok(answer) => {
                let is_writable = answer.is_writable;
                let seen = to_status(address, answer, slot.filter(|_| is_writable));
                if is_writable {
                    return Ok(seen);
                }
                found.get_or_insert(seen);
            }
            Err(error) => failed = Some(anyhow::Error::new(error).context(address.clone())),
        }
    }
    found.ok_or_else(|| failed.unwrap_or_else(|| anyhow::anyhow!(Source::UNSPECIFIED)))
}

fn to_status(address: &str, answer: SourceProbe, slot: Option<&str>) -> ObservedSource {
    ObservedSource {
        address: address.to_owned(),
        status: SourceStatus {
            history: answer.history,
            end: answer.wal_end,
        },
        oldest_wal: answer.oldest_wal,
        checkpointed: answer.checkpoint_timeline,
        slot: slot.map(str::to_owned),
        at: clock::now(),
    }
}

/// How to log in at one address of a source.
pub(crate) fn options(
    source: &Source,
    address: &str,
    slot: Option<String>,
) -> anyhow::Result<SourceOptions> {
    let (host, port) = host_and_port(address)?;
    Ok(SourceOptions {
        host,
        port,
        user: source.user.clone(),
        password: Secret::clone(&source.password),
        require_tls: source.require_tls,
        slot,
    })
}

/// Probes every address of the source.
pub async fn probe_source_addresses(
    source: &Source,
) -> Vec<(String, Result<SourceProbe, SourceError>)> {
    let asked = source.addresses.iter().filter_map(|address| {
        let options = options(source, address, None).ok()?;
        Some(async move {
            (
                address.clone(),
                probe_source(&options, RESPONSE_TIMEOUT).await,
            )
        })
    });
    futures_util::future::join_all(asked).await
}
