//! Asks the source that a standby cluster follows: where it takes writes, and which line it is on.

use std::time::Duration;

use pgha_core::decide::SourceSeen;
use pgha_core::{HeardSource, Lsn, Secret, Source};
use pgha_guard::clock;
use pgha_postgres::{
    SourceAnswer, SourceError, SourceOptions, advance_source_slot, ask_source, drop_source_slot,
};
use tokio::task::JoinHandle;

use super::host_and_port;

const ANSWER_MAX: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(2);
/// So much WAL may a slot without a reader keep: to move it costs a session.
const UNREAD_MAX: u64 = 16 << 20;
/// The receiver has to be gone before its slot can be dropped.
const DROP_TRIES: u32 = 15;

/// Asks until it is dropped.
pub struct SourceWatch {
    source: Source,
    slot: Option<String>,
    task: JoinHandle<()>,
}

impl SourceWatch {
    /// `hears` gets each answer with the Raft index of the order, and says whether to go on. `relayed` is the end
    /// of WAL here while it comes through another member: the slot has no reader then, and would fill the source's disk.
    pub fn begin(
        source: Source,
        slot: Option<String>,
        relayed: impl Fn() -> Option<Lsn> + Send + 'static,
        hears: impl Fn(u64, Result<SourceSeen, String>) -> bool + Send + 'static,
    ) -> Self {
        let (mut asked, own_slot) = (source.clone(), slot.clone());
        let task = tokio::spawn(async move {
            let mut released = Lsn::ZERO;
            loop {
                let answer = ask(&asked, own_slot.as_deref()).await;
                if let Ok(seen) = &answer {
                    // It goes first from now on: the stream need not move for a member that is back.
                    asked
                        .addresses
                        .sort_by_key(|address| *address != seen.address);
                    let end = relayed().filter(|end| released.bytes_behind(*end) > UNREAD_MAX);
                    if let Some(end) = end {
                        match release(&asked, seen, end).await {
                            Ok(()) => released = end,
                            Err(error) => tracing::debug!(%error, "the slot at the source stays"),
                        }
                    }
                }
                let answer = answer.map_err(|error| format!("{error:#}"));
                if !hears(asked.index, answer) {
                    return;
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Self { source, slot, task }
    }

    /// The Raft index of the order to follow this source.
    pub const fn index(&self) -> u64 {
        self.source.index
    }

    /// Lets the source remove the WAL that it has kept for this member.
    pub fn end(self) {
        self.task.abort();
        let (Some(slot), source) = (self.slot.clone(), self.source.clone()) else {
            return;
        };
        tokio::spawn(async move {
            for _ in 0..DROP_TRIES {
                tokio::time::sleep(INTERVAL).await;
                for address in &source.addresses {
                    let Ok(options) = options(&source, address, None) else {
                        continue;
                    };
                    match drop_source_slot(&options, &slot, ANSWER_MAX).await {
                        // A later order may make one of the same name.
                        Ok(true) => return,
                        Ok(false) => {}
                        Err(error) => {
                            tracing::debug!(%error, address, slot, "the slot at the source is not dropped yet");
                        }
                    }
                }
            }
        });
    }
}

impl Drop for SourceWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn release(source: &Source, seen: &SourceSeen, end: Lsn) -> anyhow::Result<()> {
    if let Some(slot) = &seen.slot {
        let options = options(source, &seen.address, None)?;
        advance_source_slot(&options, (slot, end), ANSWER_MAX).await?;
    }
    Ok(())
}

/// The first address that takes writes, or else the first that answers.
async fn ask(source: &Source, slot: Option<&str>) -> anyhow::Result<SourceSeen> {
    let mut found: Option<SourceSeen> = None;
    let mut failed = None;
    for address in &source.addresses {
        let options = options(source, address, slot.map(str::to_owned))?;
        match ask_source(&options, ANSWER_MAX).await {
            Ok(answer) if answer.line.system_identifier != source.system_identifier => {
                failed = Some(anyhow::anyhow!(
                    "{address} has another system identifier than the source that was named: {} instead of {}",
                    answer.line.system_identifier,
                    source.system_identifier
                ));
            }
            Ok(answer) => {
                let is_writable = answer.is_writable;
                let seen = seen(address, answer, slot.filter(|_| is_writable));
                if is_writable {
                    return Ok(seen);
                }
                found.get_or_insert(seen);
            }
            Err(error) => failed = Some(anyhow::Error::new(error).context(address.clone())),
        }
    }
    found.ok_or_else(|| failed.unwrap_or_else(|| anyhow::anyhow!("no address was named")))
}

fn seen(address: &str, answer: SourceAnswer, slot: Option<&str>) -> SourceSeen {
    SourceSeen {
        address: address.to_owned(),
        heard: HeardSource {
            line: answer.line,
            end: answer.end,
        },
        checkpointed: answer.checkpointed,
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

/// What each address answers.
pub async fn ask_each(source: &Source) -> Vec<(String, Result<SourceAnswer, SourceError>)> {
    let asked = source.addresses.iter().filter_map(|address| {
        let options = options(source, address, None).ok()?;
        Some(async move { (address.clone(), ask_source(&options, ANSWER_MAX).await) })
    });
    futures_util::future::join_all(asked).await
}
