//! Query results: rows with all values as text, or an error classified by what it implies about
//! PostgreSQL's state.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

/// A session could not be opened, or a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// No socket, or no process listens on it: PostgreSQL is not running, or has not opened it yet.
    #[error("PostgreSQL refused the connection: {0}")]
    Refused(String),
    /// PostgreSQL is running but not accepting connections: it is starting, not yet consistent in
    /// recovery, or stopping.
    #[error("PostgreSQL is not accepting connections: {0}")]
    Starting(String),
    /// No response in time. PostgreSQL may be hung or the machine slow: a single timeout proves
    /// nothing.
    #[error("PostgreSQL did not respond within {waited:?}")]
    Timeout {
        /// How long pgha waited.
        waited: Duration,
    },
    /// All connections are in use. PostgreSQL is alive.
    #[error("PostgreSQL has no free connection slots: {0}")]
    TooManyConnections(String),
    /// An open session was terminated.
    #[error("PostgreSQL closed the connection: {0}")]
    Closed(String),
    /// PostgreSQL answered with an error.
    #[error("PostgreSQL reported: {message}")]
    Server {
        /// The five characters of the SQLSTATE (manual, appendix A).
        code: String,
        /// The message.
        message: String,
    },
    /// pgha aborted the login because it lacks the password or does not trust the server.
    #[error("{0}")]
    Login(String),
    /// The response does not match the query.
    #[error("unexpected response from PostgreSQL: {0}")]
    Unexpected(String),
    /// A string cannot be quoted for use in a statement.
    #[error(transparent)]
    Quote(#[from] pgha_data::config::QuoteError),
}

impl SessionError {
    /// An answer that does not fit the query.
    pub fn unexpected(what: impl Into<String>) -> Self {
        Self::Unexpected(what.into())
    }

    /// Classifies an error of a connection attempt.
    pub fn from_connect(error: tokio_postgres::Error) -> Self {
        if let Some(source) = io_cause(&error) {
            return match source.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                    Self::Refused(source.to_string())
                }
                _ => Self::Closed(source.to_string()),
            };
        }
        Self::from_server(error)
    }

    /// Classifies an error of a statement. `closed` is true if the connection has closed.
    pub fn from_query(error: tokio_postgres::Error, closed: bool) -> Self {
        match error.as_db_error() {
            Some(_) => Self::from_server(error),
            None if closed || error.is_closed() || io_cause(&error).is_some() => {
                Self::Closed(error.to_string())
            }
            None => Self::Unexpected(error.to_string()),
        }
    }

    fn from_server(error: tokio_postgres::Error) -> Self {
        let Some(answer) = error.as_db_error() else {
            let cause = std::error::Error::source(&error);
            let cause = cause.map_or_else(String::new, |cause| format!(": {cause}"));
            return if error.is_closed() {
                Self::Closed(error.to_string())
            } else {
                Self::Unexpected(format!("{error}{cause}"))
            };
        };
        Self::from_code(answer.code().code().to_owned(), answer.message().to_owned())
    }

    pub(crate) fn from_code(code: String, message: String) -> Self {
        let is = |state: &SqlState| state.code() == code;
        if is(&SqlState::CANNOT_CONNECT_NOW) {
            Self::Starting(message)
        } else if is(&SqlState::TOO_MANY_CONNECTIONS) {
            Self::TooManyConnections(message)
        } else if is(&SqlState::ADMIN_SHUTDOWN) || is(&SqlState::CRASH_SHUTDOWN) {
            Self::Closed(message)
        } else {
            Self::Server { code, message }
        }
    }

    /// Returns the message if the error shows that PostgreSQL is working. A file or disk error
    /// shows only that one process is alive (manual, appendix A: classes 53 and 58, and XX for
    /// corrupt data).
    pub fn refusal(&self) -> Option<&str> {
        let of_disk = |code: &str| {
            code == SqlState::DISK_FULL.code() || code.starts_with("58") || code.starts_with("XX")
        };
        match self {
            Self::Starting(message) | Self::TooManyConnections(message) => Some(message),
            Self::Server { code, message } if !of_disk(code) => Some(message),
            _ => None,
        }
    }

    /// Returns true if the cause is the operating system or PostgreSQL's files, rather than a rule,
    /// a configured limit or a full disk (manual, appendix A). PostgreSQL reports a file permission
    /// error in class 42, like a missing privilege.
    pub fn is_system_error(&self) -> bool {
        let Self::Server { code, message } = self else {
            return false;
        };
        self.is_code(&SqlState::INSUFFICIENT_RESOURCES)
            || self.is_code(&SqlState::OUT_OF_MEMORY)
            || code.starts_with("58")
            || code.starts_with("XX")
            || code.starts_with("42") && message.starts_with("could not ")
    }

    /// Whether PostgreSQL hit a corrupt or unreadable page.
    pub fn is_corruption(&self) -> bool {
        self.is_code(&SqlState::DATA_CORRUPTED) || self.is_code(&SqlState::IO_ERROR)
    }

    /// Returns true if the same statement would fail again: the data, the schema or a configured
    /// limit is the cause (manual, appendix A).
    pub fn is_permanent(&self) -> bool {
        const CODES: [&str; 13] = [
            "22", "23", "2B", "2F", "38", "39", "3F", "42", "44", "53200", "53400", "54", "P0",
        ];
        match self {
            Self::Server { code, .. } => CODES.iter().any(|start| code.starts_with(start)),
            other => matches!(other, Self::Quote(_)),
        }
    }

    /// Whether the server answered with this SQLSTATE.
    pub fn is_code(&self, state: &SqlState) -> bool {
        matches!(self, Self::Server { code, .. } if code == state.code())
    }
}

/// Waits for an answer, but no longer than `limit`.
pub async fn with_timeout<T, E: From<SessionError>>(
    limit: Duration,
    answer: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let answer = tokio::time::timeout(limit, answer).await;
    answer.unwrap_or_else(|_| Err(SessionError::Timeout { waited: limit }.into()))
}

fn io_cause(error: &tokio_postgres::Error) -> Option<&io::Error> {
    std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>())
}

/// The rows of one statement.
#[derive(Debug, Default)]
pub struct Rows(Vec<Row>);

/// One row.
#[derive(Debug)]
pub struct Row(SimpleQueryRow);

impl Rows {
    /// The first row, if any.
    pub fn first(&self) -> Option<&Row> {
        self.0.first()
    }

    /// All rows.
    pub fn iter(&self) -> impl Iterator<Item = &Row> {
        self.0.iter()
    }

    /// The first row, or an error if there is none.
    pub fn one(&self) -> Result<&Row, SessionError> {
        self.first()
            .ok_or_else(|| SessionError::unexpected("the query returned no rows"))
    }

    /// The first column of every row.
    pub fn first_column(&self) -> Vec<String> {
        self.0
            .iter()
            .filter_map(|row| row.first_text().map(str::to_owned))
            .collect()
    }
}

impl Row {
    /// The first column, or `None` for NULL.
    pub fn first_text(&self) -> Option<&str> {
        self.0.try_get(0).ok().flatten()
    }

    /// The named column, or `None` for NULL.
    pub fn text(&self, column: &str) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }

    /// The names and values of all columns. NULL is an empty text.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        let columns = self.0.columns().iter().enumerate();
        columns.map(|(at, column)| {
            (
                column.name(),
                self.0.try_get(at).ok().flatten().unwrap_or_default(),
            )
        })
    }

    /// `None` for NULL, an error for what does not parse.
    pub fn optional<T: FromStr>(&self, column: &str) -> Result<Option<T>, SessionError> {
        let Some(text) = self.text(column) else {
            return Ok(None);
        };
        match text.parse() {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(SessionError::unexpected(format!(
                "invalid value `{text}` in column {column}"
            ))),
        }
    }

    /// Parses a column that must not be NULL.
    pub fn required<T: FromStr>(&self, column: &str) -> Result<T, SessionError> {
        let missing = || SessionError::unexpected(format!("column {column} is null"));
        self.optional(column)?.ok_or_else(missing)
    }

    /// Returns true if a boolean column is true.
    pub fn flag(&self, column: &str) -> bool {
        self.text(column) == Some("t")
    }
}

/// Splits a multi-statement response into one result per statement.
pub fn split_results(messages: Vec<SimpleQueryMessage>) -> Vec<Rows> {
    let mut results = Vec::new();
    let mut current = Rows::default();
    for message in messages {
        match message {
            SimpleQueryMessage::Row(row) => current.0.push(Row(row)),
            SimpleQueryMessage::CommandComplete(_) => results.push(std::mem::take(&mut current)),
            // Each row carries its column descriptions; the enum is non-exhaustive.
            _ => (),
        }
    }
    results
}
