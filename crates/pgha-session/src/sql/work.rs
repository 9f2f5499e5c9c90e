//! What a statement may do besides changing its session. That decides whether it may run again.

use super::lexer::Token;
use crate::reason::ReplayOutcome;

bitflags::bitflags! {
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Work: u16 {
        /// Reads tables, and so may run the functions of views and policies.
        const TABLES = 1;
        /// Calls a function that is not known to be harmless.
        const CALL = 1 << 1;
        const WRITE = 1 << 2;
        /// Takes an advisory lock or an explicit table lock.
        const LOCK = 1 << 3;
        /// Has an effect that a rollback does not undo.
        const EXTERNAL = 1 << 4;
        /// Runs code that is not understood, or that was lost with the DDL of its transaction.
        const UNKNOWN = 1 << 5;
        /// May run during `COMMIT`, and get a transaction ID only then. In `CommitTransaction`, that
        /// applies to cursors `WITH HOLD` and to notifications. Deferred triggers follow a write.
        const AT_COMMIT = 1 << 6;
        /// May commit on another server at any time, like `dblink`.
        const REMOTE = 1 << 7;
        /// Uses a foreign table. Its server commits first, and without the local transaction ID.
        const FOREIGN = 1 << 8;
        /// Uses an unlogged table, which is empty on a new primary.
        const UNLOGGED = 1 << 9;
        /// Uses tables whose names are computed.
        const ANY_TABLE = 1 << 10;
    }
}

/// Keywords and built-in functions that often precede a parenthesis in a query. Sorted.
#[rustfmt::skip]
const HARMLESS: &[&[u8]] = &[
    b"abs", b"all", b"and", b"any", b"array", b"array_agg", b"array_to_json", b"as", b"avg",
    b"between", b"bool_and", b"bool_or", b"by", b"case", b"cast", b"char", b"coalesce", b"concat",
    b"count", b"current_database", b"current_schema", b"current_setting", b"date_part",
    b"date_trunc", b"decimal", b"dense_rank", b"distinct", b"else", b"except", b"exists",
    b"extract", b"filter", b"from", b"greatest", b"group", b"having", b"ilike", b"in", b"intersect",
    b"join", b"json_agg", b"json_build_array", b"json_build_object", b"jsonb_agg",
    b"jsonb_build_array", b"jsonb_build_object", b"lateral", b"least", b"length", b"like", b"limit",
    b"lower", b"materialized", b"max", b"min", b"not", b"now", b"nullif", b"numeric", b"offset",
    b"on", b"or", b"over", b"pg_advisory_unlock_all", b"rank", b"round", b"row", b"row_number",
    b"row_to_json", b"select", b"some", b"string_agg", b"substring", b"sum", b"then", b"to_char",
    b"to_json", b"to_jsonb", b"trim", b"union", b"unnest", b"upper", b"using", b"values",
    b"varchar", b"version", b"when", b"where",
];

/// By the beginning of a built-in function's name.
#[rustfmt::skip]
const FUNCTIONS: [(Work, &[&str]); 6] = [
    (Work::LOCK, &["pg_advisory_", "pg_try_advisory_"]),
    (Work::REMOTE, &["dblink"]),
    (Work::EXTERNAL, &[
        "lo_export", "lo_import", "pg_backup_", "pg_cancel_backend", "pg_copy_", "pg_create_",
        "pg_drop_", "pg_export_snapshot", "pg_file_", "pg_log", "pg_promote", "pg_reload_conf",
        "pg_replication_", "pg_rotate_logfile", "pg_stat_reset", "pg_stat_statements_reset",
        "pg_switch_wal", "pg_terminate_backend", "pg_wal_replay_", "setval",
    ]),
    (Work::WRITE, &["lo_", "lowrite", "nextval"]),
    (Work::NOTIFY, &["pg_notify"]),
    (Work::ANY_TABLE, &["database_to_xml", "schema_to_xml", "table_to_xml", "ts_rewrite"]),
];

impl Work {
    pub(crate) const NOTIFY: Self = Self::WRITE.union(Self::AT_COMMIT);

    pub(crate) fn only_reads(self) -> bool {
        (Self::TABLES | Self::CALL | Self::UNLOGGED | Self::ANY_TABLE).contains(self)
    }

    /// Whether a transaction without an ID before its commit is known to commit nothing.
    pub(crate) fn ends_before_commit(self) -> bool {
        // The C code of an extension can register a callback for the commit.
        !self.intersects(
            Self::AT_COMMIT | Self::EXTERNAL | Self::REMOTE | Self::FOREIGN | Self::UNKNOWN,
        )
    }

    /// Why such work must not run again.
    pub(crate) fn refusal(self) -> Option<ReplayOutcome> {
        let outcomes = [
            (Self::LOCK, ReplayOutcome::Lock),
            (
                Self::EXTERNAL | Self::REMOTE | Self::FOREIGN,
                ReplayOutcome::ExternalEffect,
            ),
            (Self::UNKNOWN, ReplayOutcome::UnknownEffect),
            (Self::UNLOGGED, ReplayOutcome::UnloggedTable),
        ];
        let found = outcomes
            .into_iter()
            .find(|(work, _)| self.intersects(*work));
        found.map(|(_, outcome)| outcome)
    }

    /// For the first word of a statement.
    pub(super) fn of_command(word: &[u8]) -> Self {
        match word {
            b"lock" | b"cluster" | b"reindex" => Self::LOCK,
            b"truncate" => Self::LOCK | Self::WRITE,
            b"notify" => Self::NOTIFY,
            b"create" | b"alter" | b"drop" | b"import" | b"refresh" => Self::UNKNOWN,
            b"copy" | b"listen" | b"explain" | b"grant" | b"revoke" | b"comment" => Self::WRITE,
            _ => Self::empty(),
        }
    }

    pub(super) fn of_word(word: &[u8], previous: Token<'_>, is_plpgsql: bool) -> Self {
        match word {
            b"from" | b"table" => Self::TABLES,
            b"insert" | b"update" | b"delete" | b"merge" => Self::WRITE,
            b"hold" if previous.is_any(&["with"]) => Self::AT_COMMIT,
            b"into" if !is_plpgsql => Self::WRITE,
            b"share" if previous.is_any(&["for", "key"]) => Self::WRITE,
            _ => Self::empty(),
        }
    }

    pub(super) fn of_call(name: &[u8]) -> Self {
        if HARMLESS.binary_search(&name).is_ok() {
            return Self::empty();
        }
        let matches = |prefix: &&str| name.starts_with(prefix.as_bytes());
        let known = FUNCTIONS
            .iter()
            .find(|(_, names)| names.iter().any(matches));
        known.map_or(Self::CALL, |(work, _)| *work)
    }
}
