//! Why a session was kept or terminated, for clients, the log and metrics.

macro_rules! end_reasons {
    ($($name:ident => $code:literal, $sqlstate:literal, $text:literal;)*) => {
        /// Why a session could not continue.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum EndReason {
            $(#[doc = $text] $name,)*
        }

        impl EndReason {
            /// Every reason.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The label in metrics and reports.
            pub const fn code(self) -> &'static str {
                match self { $(Self::$name => $code,)* }
            }

            /// Completes the sentence "terminating connection because".
            pub const fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            pub(crate) const fn sqlstate(self) -> &'static str {
                match self { $(Self::$name => $sqlstate,)* }
            }
        }
    };
}

end_reasons! {
    AdvisoryLock => "advisory_lock", "57P01", "its advisory locks cannot move to another server";
    Listen => "listen", "57P01", "it uses LISTEN and could miss notifications on another server";
    TemporaryTable => "temporary_table", "57P01", "its temporary tables or other temporary objects cannot move to another server";
    HeldCursor => "held_cursor", "57P01", "its cursors WITH HOLD cannot move to another server";
    PreparedStatement => "prepared_statement", "57P01", "a prepared statement could not be restored on another server";
    UnknownState => "unknown_state", "57P01", "its session state is not fully known and cannot be restored on another server";
    FunctionState => "function_state", "57P01", "a function may have changed session state that cannot be restored on another server";
    PossibleDataLoss => "possible_data_loss", "08006", "a failover may have lost data that the session wrote or read";
    CommitUnknown => "commit_unknown", "08007", "the outcome of its transaction is unknown";
    PartialMessage => "partial_message", "08006", "the server was lost in the middle of a large result";
    Terminated => "terminated", "57P01", "the server terminated the session";
    ConnectionLost => "connection_lost", "08006", "the connection to the server was lost without a failover";
    UnknownServer => "unknown_server", "08006", "the server was lost, and no other server is known to have its data";
    LoginFailed => "login_failed", "08006", "pgha proxy could not log in to the new server";
    RestoreFailed => "restore_failed", "08006", "its settings could not be restored on the new server";
    Timeout => "timeout", "08006", "no server became available in time";
    Canceled => "canceled", "57014", "it canceled requests that were waiting for a server";
    TooMuchInput => "too_much_input", "54000", "it sent more than 256 MiB while it waited for a server";
    ProxyShutdown => "proxy_shutdown", "57P01", "pgha proxy is shutting down";
    MissingSync => "missing_sync", "08P01", "its driver sent a query without the Sync that must follow an error";
    ProtocolError => "protocol_error", "08P01", "pgha proxy received an unexpected message";
}

/// In which state a session continued on a new connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeepReason {
    /// The client noticed nothing.
    #[default]
    Idle,
    /// Its transaction was rolled back.
    RolledBack,
    /// Its commit was in flight, and had succeeded.
    Committed,
    /// Its transaction was lost, and ran again with the same results.
    Replayed,
}

impl KeepReason {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::Idle,
        Self::RolledBack,
        Self::Committed,
        Self::Replayed,
    ];

    /// The label in metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::RolledBack => "rolled_back",
            Self::Committed => "committed",
            Self::Replayed => "replayed",
        }
    }
}

/// What became of a lost transaction with replay enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayOutcome {
    /// It ran again, with the results that the client had received.
    Succeeded,
    /// It ran again, and was rolled back because a result differed.
    DifferentResult,
    /// A statement whose result the client has received may have written or locked a row.
    PossibleConflict,
    /// A cancel request, a timeout, a planned stop or another failure came in between.
    Interrupted,
    /// Its requests exceeded 1 MiB.
    TooLarge,
    /// It may have held an advisory lock or an explicit table lock.
    Lock,
    /// It may have had an effect that a rollback does not undo.
    ExternalEffect,
    /// It ran DDL, or code that the proxy does not understand.
    UnknownEffect,
    /// It may have used an unlogged table.
    UnloggedTable,
    /// It was chained, shared a request with another one, or was being rolled back.
    NotRecorded,
    /// An operator restored the data, forced the promotion or restarted the primary in place.
    Forced,
}

impl ReplayOutcome {
    /// Every outcome.
    pub const ALL: &[Self] = &[
        Self::Succeeded,
        Self::DifferentResult,
        Self::PossibleConflict,
        Self::Interrupted,
        Self::TooLarge,
        Self::Lock,
        Self::ExternalEffect,
        Self::UnknownEffect,
        Self::UnloggedTable,
        Self::NotRecorded,
        Self::Forced,
    ];

    /// The label in metrics and the log.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::DifferentResult => "different_result",
            Self::PossibleConflict => "possible_conflict",
            Self::Interrupted => "interrupted",
            Self::TooLarge => "too_large",
            Self::Lock => "lock",
            Self::ExternalEffect => "external_effect",
            Self::UnknownEffect => "unknown_effect",
            Self::UnloggedTable => "unlogged_table",
            Self::NotRecorded => "not_recorded",
            Self::Forced => "forced",
        }
    }
}
