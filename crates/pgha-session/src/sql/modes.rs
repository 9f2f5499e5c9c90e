//! The characteristics of a transaction, which `AND CHAIN` passes on to the next one.

use super::lexer::{Lexer, Token};

/// Each with the index of its characteristic, and the word that identifies it.
const MODES: [(usize, &str, &str); 8] = [
    (0, "serializable", "ISOLATION LEVEL SERIALIZABLE"),
    (0, "repeatable", "ISOLATION LEVEL REPEATABLE READ"),
    (0, "committed", "ISOLATION LEVEL READ COMMITTED"),
    (0, "uncommitted", "ISOLATION LEVEL READ UNCOMMITTED"),
    (1, "only", "READ ONLY"),
    (1, "write", "READ WRITE"),
    (2, "deferrable", "DEFERRABLE"),
    (2, "not", "NOT DEFERRABLE"),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Modes {
    /// Those that differ from the session's defaults.
    given: [Option<&'static str>; 3],
    pub(crate) is_unknown: bool,
}

impl Modes {
    /// Reads the rest of a `BEGIN` or `SET TRANSACTION` statement.
    pub(super) fn scan(&mut self, mut rest: Lexer<'_>) {
        while let Some(token) = rest.next().filter(|it| *it != Token::Other(b';')) {
            if let Some((index, _, mode)) = MODES.iter().find(|it| token.is_any(&[it.1])) {
                self.given[*index] = Some(mode);
            }
            if token.is_any(&["not"]) {
                rest.next();
            }
        }
    }

    pub(crate) fn apply(&mut self, later: &Self) {
        self.given = std::array::from_fn(|index| later.given[index].or(self.given[index]));
        self.is_unknown |= later.is_unknown;
    }

    /// The statement that begins such a transaction.
    pub(crate) fn begin(&self) -> String {
        let modes: Vec<_> = self.given.into_iter().flatten().collect();
        format!("BEGIN {}", modes.join(", "))
    }
}
