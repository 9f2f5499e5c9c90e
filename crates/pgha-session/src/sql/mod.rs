//! Tells from the words of a statement whether it can commit, and which session state it may
//! change. There is no grammar here: the words only say what to read back from the server.

mod dynamic;
mod effects;
mod lexer;
mod modes;
mod objects;
mod scanner;
#[cfg(test)]
mod tests;
mod work;

pub(crate) use effects::{Changes, Effects, is_custom_setting, is_date_format};
pub(crate) use lexer::Dialect;
pub(crate) use modes::Modes;
pub(crate) use objects::{Object, Objects, Use};
pub(crate) use work::Work;

use lexer::{Lexer, Token};
use scanner::Scanner;

/// What a statement can do to the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Changes nothing outside the session, like `SET` and `BEGIN`.
    #[default]
    Harmless,
    /// Commits only when the transaction around it does, like `INSERT`.
    Atomic,
    /// May commit on its own outside a transaction block, like `CALL` and some DDL.
    Utility,
    /// A utility statement that may switch to the copy protocol.
    Copy,
    Commit,
    Rollback,
    RollbackToSavepoint,
    /// May commit even inside a transaction block, like `INSERT ...; COMMIT`.
    Unpredictable,
}

impl Kind {
    pub(crate) const fn ends_transaction(self) -> bool {
        matches!(self, Self::Commit | Self::Rollback)
    }
}

/// The result of analyzing a query string.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) kind: Kind,
    /// The first statement is `BEGIN`, or ends with `AND CHAIN`.
    pub(crate) opens_block: bool,
    /// The first statement ends with `AND CHAIN`.
    pub(crate) chains: bool,
    /// The first statement is `COMMIT` or `PREPARE TRANSACTION`.
    pub(crate) commits_first: bool,
    /// The string is exactly one `PREPARE` statement.
    pub(crate) is_prepare: bool,
    /// The string is exactly one `DEALLOCATE` of this name.
    pub(crate) deallocates: Option<Vec<u8>>,
    /// The text has a placeholder such as `$1`.
    pub(crate) has_parameters: bool,
    /// The text has a string constant with a digit, which may be a date, time or interval.
    pub(crate) may_have_dates: bool,
    pub(crate) changes: Changes,
}

impl Summary {
    /// Whether only a view, a policy or an overloaded name could make the statement do more than read.
    pub(crate) fn is_plain_read(&self) -> bool {
        self.kind == Kind::Atomic
            && self.changes.effects.is_empty()
            && Work::TABLES.contains(self.changes.work)
    }

    /// The summary of a statement whose text is not available.
    pub(crate) fn opaque(kind: Kind, effects: Effects) -> Self {
        let changes = Changes {
            effects,
            work: Work::UNKNOWN,
            ..Changes::default()
        };
        Self {
            kind,
            changes,
            ..Self::default()
        }
    }
}

/// Analyzes a query string.
pub(crate) fn analyze(text: &[u8], dialect: Dialect) -> Summary {
    let (mut calls, mut tables) = (Objects::default(), Objects::default());
    let on_use = &mut |object: Object| match object.how {
        Use::Call => calls.insert(object),
        Use::Read | Use::Write => tables.insert(object),
    };
    let (mut lexer, mut scanner) = (Lexer::new(text, dialect), Scanner::new(dialect, on_use));
    let mut summary: Option<Summary> = None;
    loop {
        let mut rest = lexer.clone();
        let Some(first) = rest.next() else { break };
        scanner.scan_statement(&mut lexer, 0);
        if first != Token::Other(b';') {
            let next = classify(first, rest);
            summary = Some(match summary {
                None => next,
                Some(before) => append(&before, next.kind),
            });
        }
    }
    if lexer.is_ambiguous {
        return Summary::opaque(Kind::Unpredictable, Effects::UNTRACKED);
    }
    let mut summary = Summary {
        has_parameters: scanner.has_parameters,
        may_have_dates: scanner.may_have_dates,
        changes: scanner.finish(),
        ..summary.unwrap_or_default()
    };
    (summary.changes.calls, summary.changes.tables) = (calls, tables);
    summary.changes.modes.is_unknown |= summary.kind == Kind::Unpredictable;
    if summary.deallocates.is_some() {
        summary.changes.effects -= Effects::PREPARED;
    }
    summary
}

/// Finds the changes that the body of a function may make. `on_use` gets each object that it
/// may use.
pub(crate) fn analyze_function(
    source: &[u8],
    language: &[u8],
    on_use: &mut dyn FnMut(Object),
) -> Changes {
    let mut scanner = Scanner::new(Dialect::default(), on_use);
    scanner.scan_body(source, language, 1);
    scanner.finish()
}

/// The summary of a query string with one more statement.
fn append(before: &Summary, next: Kind) -> Summary {
    let may_end = |kind: Kind| kind.ends_transaction() || kind == Kind::Unpredictable;
    Summary {
        kind: match (before.kind, next) {
            (Kind::Harmless, Kind::Harmless) => Kind::Harmless,
            _ if may_end(before.kind) || may_end(next) => Kind::Unpredictable,
            _ => Kind::Utility,
        },
        opens_block: before.opens_block,
        chains: before.chains,
        commits_first: before.commits_first,
        ..Summary::default()
    }
}

/// Whether a `SELECT` only releases the advisory locks, as pools do when they reset a session.
fn is_unlock_all(mut rest: Lexer<'_>) -> bool {
    if rest.accept(&["pg_catalog"]) {
        rest.next();
    }
    rest.accept(&["pg_advisory_unlock_all"])
        && Iterator::take_while(rest, |it| *it != Token::Other(b';')).eq(b"()".map(Token::Other))
}

fn classify(first: Token<'_>, mut rest: Lexer<'_>) -> Summary {
    const ATOMIC: &[&str] = &[
        "select", "insert", "update", "delete", "merge", "with", "values", "table", "execute",
        "explain", "truncate",
    ];
    let mut summary = Summary::default();
    summary.kind = if first.is_any(&["select"]) && is_unlock_all(rest.clone()) {
        Kind::Harmless
    } else if first.is_any(ATOMIC) || first == Token::Other(b'(') {
        Kind::Atomic
    } else if first.is_any(&["begin", "start"]) {
        summary.opens_block = true;
        Kind::Harmless
    } else if first.is_any(&["commit", "end", "rollback", "abort"]) && !rest.accept(&["prepared"]) {
        rest.accept(&["work", "transaction"]);
        summary.chains = rest.accept(&["and"]) && rest.accept(&["chain"]);
        summary.opens_block = summary.chains;
        summary.commits_first = first.is_any(&["commit", "end"]);
        match summary.commits_first {
            true => Kind::Commit,
            false if rest.accept(&["to"]) => Kind::RollbackToSavepoint,
            false => Kind::Rollback,
        }
    } else if first.is_any(&["prepare"]) {
        summary.commits_first = rest.accept(&["transaction"]);
        summary.is_prepare = !summary.commits_first;
        if summary.is_prepare {
            Kind::Harmless
        } else {
            Kind::Unpredictable
        }
    } else if first.is_any(&["deallocate"]) {
        rest.accept(&["prepare"]);
        summary.deallocates = match (rest.next(), rest.next().unwrap_or(Token::Other(b';'))) {
            (Some(Token::Word(name)), Token::Other(b';')) => Some(name.to_ascii_lowercase()),
            (Some(Token::Quoted(name)), _) if !name.contains(&b'"') => Some(name.to_vec()),
            _ => None,
        };
        Kind::Harmless
    } else if first.is_any(&["set", "reset", "show", "discard", "close", "unlisten"]) {
        Kind::Harmless
    } else if first.is_any(&["copy"]) {
        Kind::Copy
    } else {
        Kind::Utility
    };
    summary
}
