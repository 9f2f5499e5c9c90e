//! The proxy's own queries, which run between the client's transactions.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::wire::{Builtin, Message, Writer};

/// Limits the results of one batch. The largest is the source code of a database's functions.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The values of a result row.
pub type Row = Vec<Option<Vec<u8>>>;

/// The responses up to one ReadyForQuery.
#[derive(Default)]
pub(crate) struct Response {
    pub(crate) rows: Vec<Row>,
    pub(crate) error: Option<String>,
    /// The [`column_hash`] of a described statement.
    pub(crate) columns: Option<u64>,
    /// The transaction status afterwards.
    pub(crate) status: u8,
}

impl Response {
    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.rows.first()?.first()?.as_deref()
    }
}

/// Requests that are sent together, and their responses.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) requests: Writer,
    pub(crate) responses: Vec<Response>,
    completed: usize,
    result_bytes: usize,
}

impl Batch {
    /// Ends a request of the extended protocol.
    pub(crate) fn sync(&mut self) {
        self.requests.message(b'S', &[]);
        self.responses.push(Response::default());
    }

    /// Exempts the rest of the request from the client's `statement_timeout`.
    pub(crate) fn disable_timeout(&mut self) {
        self.requests.execute(
            b"SELECT pg_catalog.set_config('statement_timeout', '0', true)",
            &[],
        );
    }

    pub(crate) fn call(&mut self, function: Builtin, arguments: &[&[u8]]) {
        self.requests.call(function, arguments);
        self.responses.push(Response::default());
    }

    pub(crate) const fn is_complete(&self) -> bool {
        self.completed == self.responses.len()
    }

    pub(crate) fn receive(&mut self, message: Message<'_>) {
        let Some(response) = self.responses.get_mut(self.completed) else {
            return;
        };
        let mut body = message.body();
        self.result_bytes += message.bytes.len();
        match message.tag() {
            b'D' | b'V' if message.missing > 0 || self.result_bytes > RESULT_BYTES_MAX => {
                response.error = Some("the result is too large".to_owned());
            }
            tag @ (b'D' | b'V') => {
                let count = if tag == b'D' { body.count() } else { 1 };
                let row = (0..count.min(body.0.len())).map(|_| body.value().map(<[u8]>::to_vec));
                response.rows.push(row.collect());
            }
            b'T' | b'n' => response.columns = Some(column_hash(message)),
            b'E' => response.error = Some(message.error_text()),
            b'Z' => {
                response.status = body.byte();
                self.completed += 1;
            }
            _ => {}
        }
    }
}

/// Hashes the column names and types of a RowDescription or NoData message.
pub(crate) fn column_hash(message: Message<'_>) -> u64 {
    let (mut body, mut hasher) = (message.body(), DefaultHasher::new());
    for _ in 0..body.count().min(body.0.len()) {
        // Between the source column and the format are the type, its size and its modifier.
        (body.string(), body.take(18).get(6..16)).hash(&mut hasher);
    }
    hasher.finish()
}
