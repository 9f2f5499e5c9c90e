//! Tracks the `pg_hba.conf` rules for proxied clients, from when they are written until PostgreSQL
//! has loaded them.
//!
//! The rules match alias addresses that represent clients. New rules use different addresses than
//! the active ones, which stay in the file meanwhile. So each connection is checked against the
//! rules that its address was chosen for.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use pgha_core::alias_address::{AliasMap, AliasRange};
use pgha_data::config::{HbaError, HbaOptions, LocalNetworks, PortRules, has_turn};
use pgha_data::files::blocking_io;
use pgha_data::postmaster::is_starting;
use pgha_postgres::asks_for_password;
use pgha_runtime::net::reachable;
use tokio::time::{Instant, timeout};

use super::LocalPostgres;
use super::local::{PortRuleTracker, Rules};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A running PostgreSQL reloads its files well within this time.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

impl PortRuleTracker {
    /// Triggers an immediate check of whether a newly responsive PostgreSQL has loaded the rules,
    /// because clients are waiting for that.
    pub(super) fn notify_postgres_ready(&self) {
        self.postgres_ready.notify_one();
    }

    /// Sleeps before the next check, and returns the following delay.
    async fn back_off(&self, pause: Duration) -> Duration {
        match timeout(pause, self.postgres_ready.notified()).await {
            Ok(()) => MIN_RETRY_DELAY,
            Err(_) => (pause * 2).min(MAX_RETRY_DELAY),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }

    /// The rules that PostgreSQL has yet to load.
    fn unread(&self) -> Option<Arc<PortRules>> {
        let rules = self.lock();
        let newest = rules.newest.clone();
        newest.filter(|_| rules.newest != rules.in_force)
    }
}

impl LocalPostgres {
    /// The rules to write, the newest first.
    pub(super) fn port_rules(&self, options: &HbaOptions) -> Result<Vec<Arc<PortRules>>, HbaError> {
        let known = &self.cache.rules;
        let mut rules = known.lock();
        let Some(own) = &options.local_networks else {
            *rules = Rules::default();
            return Ok(Vec::new());
        };
        rules.own.clone_from(own);
        let newest = self.next_rules(&rules, options)?;
        let is_new = rules.newest.as_ref() != Some(&newest);
        rules.newest = Some(Arc::clone(&newest));
        let former = rules.in_force.clone().filter(|former| *former != newest);
        if is_new {
            known.written.notify_one();
        }
        Ok([newest].into_iter().chain(former).collect())
    }

    /// Rules that have not changed keep their addresses.
    fn next_rules(&self, known: &Rules, options: &HbaOptions) -> Result<Arc<PortRules>, HbaError> {
        let before = [&known.newest, &known.in_force].into_iter().flatten();
        for rules in before.clone() {
            let again = options.port_rules(rules.aliases.range())?;
            if again == **rules {
                return Ok(Arc::clone(rules));
            }
        }
        // An earlier process may have written the file that PostgreSQL has read.
        let text = fs::read_to_string(self.layout.hba_file()).unwrap_or_default();
        // Avoid the turn of the second-to-last rules: a connection that uses them may still be in
        // flight.
        let first = known
            .newest
            .as_ref()
            .map(|rules| rules.aliases.range().next());
        let first = first.unwrap_or_default();
        let turns = || std::iter::successors(Some(first), |turn| Some(turn.next())).take(3);
        for turn in turns().filter(|turn| has_turn(&text, *turn)) {
            let rules = options.port_rules(turn)?;
            if text.contains(&rules.text) {
                return Ok(Arc::new(rules));
            }
        }
        let is_free = |turn: &AliasRange| {
            let is_used = before.clone().any(|rules| rules.aliases.range() == *turn);
            !is_used && (known.newest.is_some() || !has_turn(&text, *turn))
        };
        let free = turns().find(is_free);
        options.port_rules(free.unwrap_or_default()).map(Arc::new)
    }

    /// The clients' alias addresses under the rules that PostgreSQL has loaded.
    pub fn aliases(&self) -> Option<Arc<AliasMap>> {
        let rules = self.cache.rules.lock();
        rules
            .in_force
            .as_ref()
            .map(|rules| Arc::clone(&rules.aliases))
    }

    /// Waits until PostgreSQL has loaded new rules. Calls `is_late` with true while that is
    /// overdue.
    pub async fn wait_for_rules_loaded(&self, is_late: impl Fn(bool)) {
        let known = &self.cache.rules;
        known.written.notified().await;
        let (began, mut pause) = (Instant::now(), MIN_RETRY_DELAY);
        while let Some(rules) = known.unread() {
            let from = rules.aliases.alias_for(None, None);
            let address = reachable(self.config.postgres.listen);
            // PostgreSQL logs a FATAL line for each attempt while it starts.
            if !blocking_io(|| is_starting(&self.layout.data_dir))
                && let Ok(true) = asks_for_password(address, from, RESPONSE_TIMEOUT).await
            {
                let mut now = known.lock();
                // The file may have changed again since the check.
                if now.newest.as_ref() == Some(&rules) {
                    now.in_force = Some(rules);
                }
                continue;
            }
            is_late(began.elapsed() > RELOAD_TIMEOUT);
            pause = known.back_off(pause).await;
        }
        is_late(false);
    }

    /// Whether this host's addresses have changed since the rules were written.
    pub fn has_new_addresses(&self) -> bool {
        let rules = self.cache.rules.lock();
        rules.newest.is_some() && LocalNetworks::read().is_ok_and(|own| own != rules.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backoff_is_interrupted_once_postgres_is_ready() {
        let known = PortRuleTracker::default();
        assert_eq!(known.back_off(MIN_RETRY_DELAY).await, MIN_RETRY_DELAY * 2);
        let began = Instant::now();
        known.notify_postgres_ready();
        assert_eq!(known.back_off(MAX_RETRY_DELAY).await, MIN_RETRY_DELAY);
        assert!(began.elapsed() < MAX_RETRY_DELAY);
    }
}
