//! The tokens that this cluster has written to the repository. They exist only in memory, and spread
//! through the members' reports.

use std::collections::VecDeque;

/// More than the members can report at once.
const KNOWN_MAX: usize = 64;
/// The newest token may not have reached the repository.
const REPORTED: usize = 2;

/// The most current one comes last.
#[derive(Default)]
pub(crate) struct Tokens(VecDeque<u64>);

impl Tokens {
    pub(crate) fn contains(&self, token: u64) -> bool {
        self.0.contains(&token)
    }

    /// Remembers a token, which may be outdated.
    pub(crate) fn learn(&mut self, token: u64) {
        if !self.contains(token) {
            self.confirm(token);
        }
    }

    /// Remembers a token as the current one.
    pub(crate) fn confirm(&mut self, token: u64) {
        self.0.retain(|it| *it != token);
        self.0.push_back(token);
        self.0.drain(..self.0.len().saturating_sub(KNOWN_MAX));
    }

    pub(crate) fn reported(&self) -> Vec<u64> {
        let older = self.0.len().saturating_sub(REPORTED);
        self.0.range(older..).copied().collect()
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
}
