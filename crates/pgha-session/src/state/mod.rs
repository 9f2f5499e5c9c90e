//! The state of a session that outlasts its transactions.
//!
//! A statement's words mark parts of the state as changed. Those parts are read back from the
//! server when the transaction has ended, and the session cannot move until then.

mod prepared;
mod settings;

use std::collections::BTreeMap;

pub(crate) use prepared::{PreparedStatements, Statement, significant};
pub(crate) use settings::Parameters;

use crate::batch::{Batch, Response};
use crate::functions::Functions;
use crate::reason::EndReason;
use crate::sql::{Changes, Effects, Kind, Objects, Summary, Work, analyze, is_date_format};
use crate::wire::{Message, OWN_NAME, Writer};
use settings::Settings;

/// The state that cannot move, each kind with the rows that show it.
const IMMOVABLE: [(Effects, EndReason, &str); 4] = [
    (
        Effects::ADVISORY_LOCKS,
        EndReason::AdvisoryLock,
        "pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' \
         AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (
        Effects::LISTEN,
        EndReason::Listen,
        "pg_catalog.pg_listening_channels()",
    ),
    (
        Effects::TEMPORARY,
        EndReason::TemporaryTable,
        "(SELECT FROM pg_catalog.pg_get_replication_slots() \
         WHERE temporary AND active_pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() \
         UNION ALL SELECT FROM pg_catalog.pg_depend \
         WHERE refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass \
         AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()) objects",
    ),
    (
        Effects::HELD_CURSORS,
        EndReason::HeldCursor,
        "pg_catalog.pg_cursors WHERE is_holdable",
    ),
];
const PREPARED: &[u8] = b"/* pgha proxy */ SELECT 'prepared', name, \
    CASE WHEN from_sql THEN statement END FROM pg_catalog.pg_prepared_statements";
const ANY_SETTINGS: Effects = Effects::NAMED_SETTINGS.union(Effects::SETTINGS);
const SURVIVES_ROLLBACK: Effects = Effects::ADVISORY_LOCKS.union(Effects::PREPARED);

#[derive(Clone, Default)]
pub(crate) struct State {
    settings: Settings,
    pub(crate) prepared: PreparedStatements,
    /// The state that cannot move, as last read.
    held: Effects,
    /// What the open transaction may have done.
    pub(crate) uncommitted: Effects,
    pub(crate) work: Work,
    objects: Objects,
    /// The table or function that prevents its replay.
    pub(crate) blocker: Option<String>,
    /// What earlier transactions may have changed since it was read.
    stale: Effects,
    /// The last attempt to read `stale` failed, and nothing has changed since.
    is_unreadable: bool,
    /// `UNTRACKED` and `ASYNC_COMMIT`, which nothing clears.
    permanent: Effects,
    /// What `EXECUTE` may do: the changes of everything that was ever prepared.
    executable: Changes,
    calls: Objects,
    /// A commit could not be preceded by a query for `synchronous_commit`.
    has_unchecked_commits: bool,
    /// A statement has run since all state was last read, so a function may have changed it.
    pub(crate) has_run: bool,
    /// A function that may have changed state that is not known.
    pub(crate) suspect: Option<String>,
}

impl State {
    /// Analyzes the text in a Query message, or in a Parse message for the statement `name`.
    pub(crate) fn analyze(&mut self, message: Message<'_>, name: &[u8], text: &[u8]) -> Summary {
        if message.missing > 0 {
            self.permanent |= Effects::UNTRACKED;
            return Summary::opaque(Kind::Unpredictable, Effects::empty());
        }
        let summary = analyze(text, self.settings.dialect);
        self.calls.merge(&summary.changes.calls);
        if !name.is_empty() || summary.changes.effects.contains(Effects::PREPARED) {
            self.executable.merge(&summary.changes);
            self.executable.effects -= Effects::PREPARED | Effects::EXECUTE;
        }
        summary
    }

    /// Records what a statement that is being sent may change.
    pub(crate) fn note(&mut self, changes: &Changes) {
        self.has_run = true;
        self.work |= changes.work;
        self.prepared.are_formats_unsettled |= changes.sets_date_format;
        self.objects.merge(&changes.calls);
        self.objects.merge(&changes.tables);
        let mut effects = self.resolve(changes.effects);
        for name in &changes.names {
            effects |= self.settings.track(name);
        }
        self.permanent |= effects & Effects::UNTRACKED;
        self.uncommitted |= effects;
        if effects.contains(Effects::EXECUTE) {
            self.note(&self.executable.clone());
        }
    }

    /// Adds the state that a reset or release affects. Pools send those even if there is none.
    fn resolve(&self, mut effects: Effects) -> Effects {
        if effects.contains(Effects::RESET) && !self.settings.is_empty() {
            effects |= Effects::NAMED_SETTINGS;
        }
        if effects.contains(Effects::OPAQUE) {
            effects |= Effects::READABLE;
        }
        if effects.contains(Effects::RELEASE) {
            effects |= self.held;
        }
        effects
    }

    /// Records a ParameterStatus or NotificationResponse that goes to the client.
    pub(crate) fn observe(&mut self, message: Message<'_>) {
        let mut body = message.body();
        let (name, value) = (body.string(), body.string());
        if message.tag() == b'A' {
            self.held |= Effects::LISTEN;
        } else if self.settings.report(name, value) {
            match name {
                b"client_encoding" => self.prepared.invalidate(|it| !it.is_ascii()),
                b"standard_conforming_strings" => self.prepared.invalidate(|it| *it == b'\\'),
                _ => self.prepared.are_formats_unsettled |= is_date_format(name),
            }
        }
    }

    /// Marks the changes of the open transaction as possibly permanent.
    pub(crate) fn end_transaction(&mut self) {
        self.mark_stale(self.uncommitted);
        self.forget_transaction();
    }

    /// Like [`Self::end_transaction`], if the open transaction may be the same one or a new one.
    pub(crate) fn blur_transaction(&mut self) {
        self.mark_stale(self.uncommitted);
        self.work |= Work::UNKNOWN;
    }

    pub(crate) fn forget_transaction(&mut self) {
        (self.uncommitted, self.work, self.objects, self.blocker) = Default::default();
    }

    /// The state before the open transaction, which began with the statements in `prepared`.
    pub(crate) fn rewound(&self, prepared: PreparedStatements) -> Self {
        let mut state = Self {
            prepared,
            ..self.clone()
        };
        state.forget_transaction();
        state.settings.rewind();
        state
    }

    /// See [`Summary::is_plain_read`].
    pub(crate) const fn has_only_plain_reads(&self) -> bool {
        self.uncommitted.is_empty() && Work::TABLES.contains(self.work)
    }

    /// Like [`Self::end_transaction`], once the server has reported all of its settings.
    pub(crate) fn become_idle(&mut self) {
        if self.settings.has_changed_date_format() {
            self.prepared.invalidate_dates();
        }
        self.uncommitted |= self.settings.end_transaction();
        self.end_transaction();
        // The statements of an SQL `PREPARE` have yet to be read.
        self.prepared.are_formats_unsettled &= self.stale.contains(Effects::PREPARED);
    }

    fn mark_stale(&mut self, effects: Effects) {
        self.stale |= effects & Effects::READABLE;
        self.is_unreadable &= !effects.intersects(Effects::READABLE);
    }

    /// Why the session cannot continue elsewhere, if its open transaction is rolled back.
    pub(crate) fn obstacle(&self) -> Option<EndReason> {
        let mut effects = self.held | self.stale | (self.uncommitted & SURVIVES_ROLLBACK);
        // With this path, any `CREATE` makes a temporary object.
        if (self.settings.get("search_path")).is_some_and(|it| it.starts_with(b"pg_temp")) {
            effects |= Effects::TEMPORARY;
        }
        let is_guess = self.is_unreadable
            || self.stale == Effects::READABLE
            || self.uncommitted.contains(Effects::OPAQUE);
        let is_certain = |kind: Effects| !is_guess || self.held.contains(kind);
        let mut immovable = IMMOVABLE.iter();
        if let Some((_, reason, _)) =
            immovable.find(|it| effects.contains(it.0) && is_certain(it.0))
        {
            Some(*reason)
        } else if !effects.is_empty() || self.permanent.contains(Effects::UNTRACKED) {
            Some(EndReason::UnknownState)
        } else if self.suspect.is_some() {
            Some(EndReason::FunctionState)
        } else {
            (!self.prepared.can_restore()).then_some(EndReason::PreparedStatement)
        }
    }

    pub(crate) const fn commits_asynchronously(&self) -> bool {
        self.permanent.contains(Effects::ASYNC_COMMIT)
    }

    pub(crate) fn note_synchronous_commit(&mut self, value: &[u8]) {
        if !matches!(value, b"on" | b"remote_apply") {
            self.permanent |= Effects::ASYNC_COMMIT;
        }
    }

    /// Records that the open transaction may commit before `synchronous_commit` can be read.
    pub(crate) fn note_unchecked_commit(&mut self) {
        self.has_unchecked_commits = true;
        if self.uncommitted.intersects(Effects::MAY_LOWER_DURABILITY) {
            self.permanent |= Effects::ASYNC_COMMIT;
        }
    }

    /// Accounts for the functions that may have run. The session cannot move if one of them has an
    /// effect in `unknowable`.
    pub(crate) fn note_functions(&mut self, functions: &Functions, unknowable: Effects) {
        let (work, blocker) = functions.reach.total(self.work, &self.objects);
        (self.work, self.blocker) = (work, blocker.or_else(|| self.blocker.take()));
        for function in functions.reachable(&self.calls) {
            // A deferred trigger runs after the setting was read.
            if self.has_unchecked_commits || function.is_implicit {
                self.permanent |= function.effects & Effects::ASYNC_COMMIT;
            }
            if self.resolve(function.effects).intersects(unknowable) {
                self.suspect = Some(function.name.clone());
            }
        }
    }

    pub(crate) const fn needs_reading(&self) -> bool {
        !self.stale.is_empty() && !self.is_unreadable
    }

    /// The queries for the state that has changed, or with `functions` for all state. If
    /// `lock_holders` are known, only they read `pg_locks`.
    pub(crate) fn read(
        &mut self,
        functions: Option<&Functions>,
        lock_holders: Option<&[u8]>,
    ) -> (Effects, Batch) {
        let (mut parts, mut batch) = (self.stale, Batch::default());
        if let Some(functions) = functions {
            self.note(&functions.settings);
            self.uncommitted = Effects::empty();
            parts = Effects::READABLE;
        }
        if parts.intersects(ANY_SETTINGS) {
            self.settings
                .read_by_name(parts.contains(Effects::SETTINGS), &mut batch.requests);
        }
        if parts != Effects::NAMED_SETTINGS {
            batch.disable_timeout();
        }
        if parts.contains(Effects::SETTINGS) {
            batch.requests.execute(settings::BUILT_IN, &[]);
        }
        if parts.contains(Effects::PREPARED) {
            batch.requests.execute(PREPARED, &[]);
        }
        for (kind, reason, rows) in IMMOVABLE.iter().filter(|it| parts.contains(it.0)) {
            let holders = lock_holders.filter(|_| *kind == Effects::ADVISORY_LOCKS);
            // PostgreSQL checks this condition before it reads any rows.
            let is_holder = match holders {
                Some(_) => {
                    " AND pg_catalog.pg_backend_pid() OPERATOR(pg_catalog.=) ANY ($1::pg_catalog.text::pg_catalog.int4[])"
                }
                None => "",
            };
            let sql = format!(
                "/* pgha proxy */ SELECT 'held', '{}', '' FROM {rows}{is_holder} LIMIT 1",
                reason.code()
            );
            batch.requests.execute(sql.as_bytes(), holders.as_slice());
        }
        batch.sync();
        (parts, batch)
    }

    /// Adopts the response to [`Self::read`].
    pub(crate) fn update(&mut self, parts: Effects, response: &Response) {
        self.is_unreadable = response.error.is_some();
        self.stale = if self.is_unreadable {
            parts
        } else {
            Effects::empty()
        };
        if self.is_unreadable {
            return;
        }
        let rows = |wanted: &[u8]| -> BTreeMap<&[u8], Option<&[u8]>> {
            let rows = response.rows.iter().filter_map(|row| match &row[..] {
                [Some(kind), Some(name), value] if kind == wanted && name != OWN_NAME => {
                    Some((&name[..], value.as_deref()))
                }
                _ => None,
            });
            rows.collect()
        };
        if parts.intersects(ANY_SETTINGS) {
            self.settings.replace(&rows(b"setting"));
            let value = self
                .settings
                .get("synchronous_commit")
                .unwrap_or(b"on")
                .to_vec();
            self.note_synchronous_commit(&value);
        }
        if parts.contains(Effects::PREPARED) {
            self.prepared
                .reconcile(&rows(b"prepared"), self.settings.dialect);
            self.prepared.are_formats_unsettled = false;
        }
        let held = rows(b"held");
        for (kind, reason, _) in IMMOVABLE.iter().filter(|it| parts.contains(it.0)) {
            self.held
                .set(*kind, held.contains_key(reason.code().as_bytes()));
        }
    }

    /// The requests that restore the state on a server that reported `defaults` at login.
    pub(crate) fn restore(&self, defaults: &Parameters) -> Batch {
        let mut batch = Batch::default();
        self.settings.restore(defaults, &mut batch);
        self.prepared.restore(&mut batch);
        self.settings.restore_timeouts(&mut batch);
        batch
    }

    /// Checks the responses to [`Self::restore`], and returns the server's error if it failed.
    pub(crate) fn confirm(&self, responses: &[Response]) -> Result<(), String> {
        let [settings, statements @ .., timeouts] = responses else {
            return Err("responses are missing".to_owned());
        };
        self.prepared.confirm(statements);
        (settings.error.as_ref().or(timeouts.error.as_ref())).map_or(Ok(()), |it| Err(it.clone()))
    }

    /// Tells the client which reported settings differ on a new server.
    pub(crate) fn announce(&mut self, current: &Parameters, to: &mut Writer) {
        self.settings.announce(current, to);
    }
}
