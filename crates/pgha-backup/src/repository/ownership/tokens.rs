//! The tokens that this cluster has written to the repository. They exist only in memory, and spread
//! through the members' reports.

use std::collections::{BTreeSet, VecDeque};

/// More than the members can report at once.
const KNOWN_MAX: usize = 64;
/// The newest token may not have reached the repository.
const REPORTED: usize = 2;

#[derive(Default)]
pub(crate) struct Tokens {
    /// The most current one comes last.
    known: VecDeque<u64>,
    /// Those that a quorum has known, and from which any later primary learns them.
    shared: BTreeSet<u64>,
}

impl Tokens {
    pub(crate) fn contains(&self, token: u64) -> bool {
        self.known.contains(&token)
    }

    pub(crate) fn is_shared(&self, token: u64) -> bool {
        self.shared.contains(&token)
    }

    /// Notes which tokens a quorum knows now.
    pub(crate) fn share(&mut self, has_quorum: impl Fn(u64) -> bool) {
        let known = self.known.iter().copied();
        self.shared = (known.filter(|it| self.is_shared(*it) || has_quorum(*it))).collect();
    }

    /// Remembers a token, which may be outdated.
    pub(crate) fn learn(&mut self, token: u64) {
        if !self.contains(token) {
            self.confirm(token);
        }
    }

    /// Remembers a token as the current one.
    pub(crate) fn confirm(&mut self, token: u64) {
        self.known.retain(|it| *it != token);
        self.known.push_back(token);
        self.known
            .drain(..self.known.len().saturating_sub(KNOWN_MAX));
    }

    pub(crate) fn reported(&self) -> Vec<u64> {
        let older = self.known.len().saturating_sub(REPORTED);
        self.known.range(older..).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_tokens_do_not_displace_the_current_one() {
        let mut tokens = Tokens::default();
        for token in [5, 3, 4] {
            tokens.learn(token);
        }
        tokens.confirm(5);
        tokens.learn(3);
        assert_eq!(tokens.reported(), [4, 5]);
    }

    #[test]
    fn a_token_stays_shared_when_the_quorum_is_lost() {
        let mut tokens = Tokens::default();
        tokens.confirm(1);
        tokens.share(|_| true);
        tokens.confirm(2);
        tokens.share(|_| false);
        assert_eq!([1, 2].map(|it| tokens.is_shared(it)), [true, false]);
    }
}
