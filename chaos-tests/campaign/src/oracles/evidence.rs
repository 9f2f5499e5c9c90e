//! The input of the oracles.

use std::collections::BTreeSet;

use crate::clients::Row;
use crate::journal::Journal;
use crate::monitor::Reported;

type Keys = BTreeSet<(i32, i64)>;

pub(crate) struct Evidence<'a> {
    pub(crate) journal: &'a Journal,
    pub(crate) reported: Reported,
    /// The clients' ledger, in the order of the responses.
    pub(crate) rows: Vec<Row>,
    /// The rows in the database at the end.
    pub(crate) present: Keys,
    /// The rows that the consumer of each slot received.
    pub(crate) consumed: Vec<(&'static str, Keys)>,
    /// Where each consumer started again after it found its slot missing.
    pub(crate) new_slots: std::collections::BTreeMap<&'static str, Vec<pgha_core::Lsn>>,
    /// Whether the binaries record operations and downtime.
    pub(crate) has_operations: bool,
}

impl Evidence<'_> {
    pub(super) fn promised(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.is_promised())
    }

    pub(super) fn kept(&self) -> impl Iterator<Item = &Row> {
        self.promised()
            .filter(|row| self.present.contains(&row.key()))
    }

    pub(super) fn lost(&self) -> impl Iterator<Item = &Row> {
        self.promised()
            .filter(|row| !self.present.contains(&row.key()))
    }
}
