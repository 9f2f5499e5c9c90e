//! Reports what the scrubber has found: to the core, the metrics, `doctor` and the events.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::report::Finding;
use pgha_node::context::Event;
use pgha_node::findings::CORRUPT_PAGES;
use pgha_node::postgres::{STATEMENT_TIMEOUT, free_space};
use tokio::time::Instant;

use super::{Scrubber, scan};
use crate::checks::record_event;

/// A `DROP` removes the corruption on all members. Reporting a clean scrub before the others have
/// noticed would cause a needless handover.
const PEER_RECHECK_DELAY: Duration = Duration::from_secs(5);

impl Scrubber {
    /// Publishes and stores a change of the known corruption.
    pub(super) async fn announce(&mut self, was_corrupt: bool) {
        let name = &self.monitor.node.config.name;
        let event = match self.state.describe() {
            Some(_) if was_corrupt => None,
            Some(text) => {
                self.monitor.checks.corruption_found.fetch_add(1, Relaxed);
                Some(("damaged_pages", format!("{name} has {text}")))
            }
            None => Some((
                "pages_mended",
                format!("{name} no longer has corrupt pages"),
            )),
        };
        if let Some((kind, text)) = event {
            record_event(&self.monitor.node, kind, &text).await;
        }
        if self.state.corruption.is_none() {
            self.backoff_until = Instant::now() + PEER_RECHECK_DELAY;
        }
        self.integrity.lacks_space_for_clone =
            self.state.corruption.is_some() && self.lacks_space_for_clone().await;
        self.publish();
        self.save();
    }

    async fn lacks_space_for_clone(&self) -> bool {
        let has = async {
            anyhow::Ok(
                scan::connect(&self.server)
                    .await?
                    .data_bytes(STATEMENT_TIMEOUT)
                    .await?,
            )
        };
        let sizes = has.await.ok().zip(free_space(&self.server.layout.data_dir));
        sizes.is_some_and(|(has, left)| has > left)
    }

    pub(super) fn publish(&mut self) {
        let (monitor, state) = (&self.monitor, &self.state);
        self.integrity.corruption = state.corruption;
        let mut integrity = self.integrity.clone();
        // A re-clone would fill the disk below the empty mount point.
        integrity.lacks_space_for_clone |= state.may_be_unmounted();
        monitor.node.send(Event::Integrity(integrity));
        let count =
            state.files.values().map(|file| file.count).sum::<u64>() + state.missing.len() as u64;
        monitor.checks.corrupt_pages.store(count, Relaxed);
        monitor.checks.scrubbed_at.store(state.verified_at, Relaxed);
        monitor.node.findings.set(CORRUPT_PAGES, self.finding());
        let failure = self
            .inventory
            .failure
            .as_ref()
            .filter(|_| self.inventory.keeps_failing);
        let warning = state.skipped.as_ref().or(failure).map(|why| Finding {
            text: format!("could not check all files and pages: {why}"),
            hint: "fix the cause, then run `pgha-ctl verify`".to_owned(),
        });
        monitor.node.findings.warn_unchecked(CORRUPT_PAGES, warning);
    }

    fn finding(&self) -> Option<Finding> {
        let (name, lacks_space) = (
            self.monitor.node.config.name.as_str(),
            self.integrity.lacks_space_for_clone,
        );
        let sound = self.backups().and_then(|kept| kept.sound);
        let peers_are_corrupt =
            self.collect_from_peers(|other| Some(other.integrity.corruption.is_some()));
        self.state.finding(
            name,
            lacks_space,
            !peers_are_corrupt.contains(&false),
            sound.as_ref(),
        )
    }
}
