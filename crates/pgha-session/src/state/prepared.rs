//! The session's prepared statements.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::batch::{Batch, Response};
use crate::sql::{Dialect, Kind, Summary, analyze};
use crate::wire::Writer;

/// The memory for the named statements of one session.
const BYTES_MAX: usize = 32 << 20;
/// The bookkeeping for one statement.
const OVERHEAD_BYTES: usize = 256;

/// PostgreSQL ignores the rest of a longer statement or portal name.
pub(crate) fn significant(name: &[u8]) -> &[u8] {
    name.get(..63).unwrap_or(name)
}

#[derive(Default)]
pub(crate) struct Statement {
    pub(crate) name: Vec<u8>,
    pub(crate) summary: Arc<Summary>,
    pub(crate) text: Vec<u8>,
    /// The parameter types in the Parse message. `None` if the text is an SQL `PREPARE`.
    declared_types: Option<Vec<u8>>,
    /// The ParameterDescription that the client received.
    pub(crate) parameter_types: OnceLock<Vec<u8>>,
    /// The hash of the result columns that the client received.
    pub(crate) columns: OnceLock<u64>,
    /// The current server does not have the statement.
    is_missing: AtomicBool,
    /// Sending the text again would not recreate just this statement.
    is_unrepeatable: AtomicBool,
}

impl Statement {
    pub(crate) fn new(name: &[u8], text: &[u8], types: &[u8], summary: Summary) -> Self {
        Self {
            name: significant(name).to_vec(),
            summary: Arc::new(summary),
            text: text.to_vec(),
            declared_types: Some(types.to_vec()),
            ..Self::default()
        }
    }

    fn from_sql(name: &[u8], text: &[u8], dialect: Dialect) -> Self {
        let summary = analyze(text, dialect);
        Self {
            // PostgreSQL keeps the whole query string, which may contain other statements.
            is_unrepeatable: (!summary.is_prepare).into(),
            declared_types: None,
            ..Self::new(
                name,
                text,
                &[],
                Summary {
                    kind: Kind::Atomic,
                    may_have_dates: summary.may_have_dates,
                    changes: summary.changes,
                    ..Summary::default()
                },
            )
        }
    }

    const fn size(&self) -> usize {
        self.text.len() + OVERHEAD_BYTES
    }

    /// Whether its meaning may depend on the date formats at the time when it was prepared.
    fn may_have_dates(&self) -> bool {
        self.summary.may_have_dates && self.summary.kind != Kind::Harmless
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing.load(Ordering::Relaxed)
    }

    /// Prepares the statement again, and asks for its result columns.
    pub(crate) fn write(&self, to: &mut Writer) {
        to.close_statement(&self.name);
        match &self.declared_types {
            Some(declared) => {
                let types = self.parameter_types.get().unwrap_or(declared);
                to.message(b'P', &[&self.name, b"\0", &self.text, b"\0", types]);
            }
            None => to.execute(&self.text, &[]),
        }
        to.message(b'D', &[b"S", &self.name, b"\0"]);
    }

    /// Accepts the newly prepared statement, unless the client would misread its rows.
    pub(crate) fn confirm(&self, columns: u64) -> bool {
        let is_same = self.columns.get().is_none_or(|known| *known == columns);
        self.is_missing.store(!is_same, Ordering::Relaxed);
        is_same
    }
}

/// Cheap to clone, so that the changes of a lost request can be undone.
#[derive(Clone, Default)]
pub(crate) struct PreparedStatements {
    unnamed: Option<Arc<Statement>>,
    by_name: Arc<BTreeMap<Vec<u8>, Arc<Statement>>>,
    bytes: usize,
    has_overflowed: bool,
    /// The transaction has changed a date format, so the one that applies may not last.
    pub(super) are_formats_unsettled: bool,
}

impl PreparedStatements {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        match name {
            b"" => self.unnamed.as_ref(),
            _ => self.by_name.get(significant(name)),
        }
    }

    pub(crate) fn insert(&mut self, statement: Arc<Statement>) {
        self.remove(&statement.name);
        if !self.can_repeat(&statement) {
            statement.is_unrepeatable.store(true, Ordering::Relaxed);
        }
        if statement.name.is_empty() {
            self.unnamed = Some(statement);
        } else if self.bytes + statement.size() > BYTES_MAX {
            self.has_overflowed = true;
        } else {
            self.bytes += statement.size();
            Arc::make_mut(&mut self.by_name).insert(statement.name.clone(), statement);
        }
    }

    pub(crate) fn remove(&mut self, name: &[u8]) {
        if name.is_empty() {
            self.unnamed = None;
        } else if let Some(statement) = Arc::make_mut(&mut self.by_name).remove(significant(name)) {
            self.bytes -= statement.size();
        }
    }

    pub(crate) fn remove_all_named(&mut self) {
        self.has_overflowed = false;
        self.retain_named(|_| false);
    }

    fn retain_named(&mut self, keep: impl Fn(&Statement) -> bool) {
        Arc::make_mut(&mut self.by_name).retain(|_, it| keep(it));
        self.bytes = self.by_name.values().map(|it| it.size()).sum();
    }

    fn named(&self) -> impl Iterator<Item = &Arc<Statement>> {
        self.by_name.values()
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Statement>> {
        self.named().chain(&self.unnamed)
    }

    pub(crate) fn has_missing(&self) -> bool {
        self.named().any(|it| it.is_missing())
    }

    /// The unnamed statement is rarely used again, so it ends the session only then.
    pub(super) fn can_restore(&self) -> bool {
        let mut named = self.named();
        !self.has_overflowed && !named.any(|it| it.is_unrepeatable.load(Ordering::Relaxed))
    }

    /// Whether preparing the statement now would give it the meaning that the client expects.
    pub(crate) fn can_repeat(&self, statement: &Statement) -> bool {
        let may_differ = self.are_formats_unsettled && statement.may_have_dates();
        !may_differ && !statement.is_unrepeatable.load(Ordering::Relaxed)
    }

    /// Marks the statements whose constants PostgreSQL has read with an earlier date format.
    pub(super) fn invalidate_dates(&self) {
        for statement in self.all().filter(|it| it.may_have_dates()) {
            statement.is_unrepeatable.store(true, Ordering::Relaxed);
        }
    }

    /// Marks the statements with bytes whose meaning a setting has just changed.
    pub(super) fn invalidate(&self, is_affected: impl Fn(&u8) -> bool) {
        for statement in self.all() {
            if statement
                .text
                .iter()
                .chain(&statement.name)
                .any(&is_affected)
            {
                statement.is_unrepeatable.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Adopts `pg_prepared_statements`: the names, with the text of those prepared by SQL.
    pub(super) fn reconcile(&mut self, found: &BTreeMap<&[u8], Option<&[u8]>>, dialect: Dialect) {
        self.retain_named(|it| it.is_missing() || found.contains_key(&it.name[..]));
        for (name, text) in found {
            let known = self.get(name).map(|it| &it.text[..]);
            match text {
                Some(text) if known != Some(text) => {
                    self.insert(Arc::new(Statement::from_sql(name, text, dialect)));
                }
                Some(_) => {}
                None => self.has_overflowed |= known.is_none(),
            }
        }
    }

    /// Prepares each named statement in a request of its own. One that fails is tried again at its
    /// next use, because it may depend on the settings or tables of that transaction.
    pub(super) fn restore(&self, batch: &mut Batch) {
        const NO_WAIT: &[u8] = b"SELECT pg_catalog.set_config('lock_timeout', '100', true)";
        for statement in self.all() {
            statement.is_missing.store(true, Ordering::Relaxed);
        }
        for statement in self.named() {
            batch.requests.execute(NO_WAIT, &[]);
            statement.write(&mut batch.requests);
            batch.sync();
        }
    }

    pub(super) fn confirm(&self, responses: &[Response]) {
        for (statement, response) in self.named().zip(responses) {
            if let Some(columns) = response.columns {
                statement.confirm(columns);
            }
        }
    }
}
