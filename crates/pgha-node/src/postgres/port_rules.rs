//! Rules for the clients of the ports, from the moment when they are written until PostgreSQL has read them.
//!
//! The rules are written for addresses that stand in for clients. New rules take other addresses than those in force, which stay
//! in the file meanwhile. So each connection is judged by the rules that its address was chosen for.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use pgha_core::stand_in::{StandIns, Turn};
use pgha_data::config::{HbaError, HbaOptions, OwnNetworks, PortRules, has_turn};
use pgha_postgres::asks_for_password;
use pgha_runtime::net::reachable;
use tokio::time::{Instant, timeout};

use super::LocalPostgres;
use super::local::{KnownRules, Rules};

const ANSWER_MAX: Duration = Duration::from_secs(1);
const AGAIN_FIRST: Duration = Duration::from_millis(5);
const AGAIN_MAX: Duration = Duration::from_secs(1);
/// A PostgreSQL that runs reads its files sooner.
const READ_WITHIN: Duration = Duration::from_secs(15);

impl KnownRules {
    /// Asks at once whether a PostgreSQL that has begun to answer has read them: clients wait for that.
    pub(super) fn postgres_answers(&self) {
        self.answers.notify_one();
    }

    /// Pauses before the next question, and returns the pause after that one.
    async fn next_pause(&self, pause: Duration) -> Duration {
        match timeout(pause, self.answers.notified()).await {
            Ok(()) => AGAIN_FIRST,
            Err(_) => (pause * 2).min(AGAIN_MAX),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }

    /// Those that PostgreSQL has still to read.
    fn unread(&self) -> Option<Arc<PortRules>> {
        let rules = self.lock();
        let newest = rules.newest.clone();
        newest.filter(|_| rules.newest != rules.in_force)
    }
}

impl LocalPostgres {
    /// The rules to write, the newest first.
    pub(super) fn port_rules(&self, options: &HbaOptions) -> Result<Vec<Arc<PortRules>>, HbaError> {
        let known = &self.known.rules;
        let mut rules = known.lock();
        let Some(own) = &options.own else {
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
            let again = options.port_rules(rules.stand_ins.turn())?;
            if again == **rules {
                return Ok(Arc::clone(rules));
            }
        }
        // An earlier process may have written the file that PostgreSQL has read.
        let text = fs::read_to_string(self.layout.hba_file()).unwrap_or_default();
        // Not that of the last rules but one: a connection may have been on its way since.
        let first = known
            .newest
            .as_ref()
            .map(|rules| rules.stand_ins.turn().next());
        let first = first.unwrap_or_default();
        let turns = || std::iter::successors(Some(first), |turn| Some(turn.next())).take(3);
        for turn in turns().filter(|turn| has_turn(&text, *turn)) {
            let rules = options.port_rules(turn)?;
            if text.contains(&rules.text) {
                return Ok(Arc::new(rules));
            }
        }
        let is_free = |turn: &Turn| {
            let is_used = before.clone().any(|rules| rules.stand_ins.turn() == *turn);
            !is_used && (known.newest.is_some() || !has_turn(&text, *turn))
        };
        let free = turns().find(is_free);
        options.port_rules(free.unwrap_or_default()).map(Arc::new)
    }

    /// Who stands in for whom, by the rules that PostgreSQL has read.
    pub fn stand_ins(&self) -> Option<Arc<StandIns>> {
        let rules = self.known.rules.lock();
        rules
            .in_force
            .as_ref()
            .map(|rules| Arc::clone(&rules.stand_ins))
    }

    /// Waits until PostgreSQL has read rules that are new. `is_late` is called with true while it does not.
    pub async fn has_read_rules(&self, is_late: impl Fn(bool)) {
        let known = &self.known.rules;
        known.written.notified().await;
        let (began, mut pause) = (Instant::now(), AGAIN_FIRST);
        while let Some(rules) = known.unread() {
            let from = rules.stand_ins.of(None, None);
            let asked =
                asks_for_password(reachable(self.config.postgres.listen), from, ANSWER_MAX).await;
            if let Ok(true) = asked {
                let mut now = known.lock();
                // The file may have changed again since the question.
                if now.newest.as_ref() == Some(&rules) {
                    now.in_force = Some(rules);
                }
                continue;
            }
            is_late(began.elapsed() > READ_WITHIN);
            pause = known.next_pause(pause).await;
        }
        is_late(false);
    }

    /// Whether this host has got other addresses since the rules were written for it.
    pub fn has_moved(&self) -> bool {
        let rules = self.known.rules.lock();
        rules.newest.is_some() && OwnNetworks::read().is_ok_and(|own| own != rules.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clients_do_not_wait_for_the_next_question_once_postgresql_answers() {
        let known = KnownRules::default();
        assert_eq!(known.next_pause(AGAIN_FIRST).await, AGAIN_FIRST * 2);
        let began = Instant::now();
        known.postgres_answers();
        assert_eq!(known.next_pause(AGAIN_MAX).await, AGAIN_FIRST);
        assert!(began.elapsed() < AGAIN_MAX);
    }
}
