//! A minimal client for the replication protocol (manual, "Streaming Replication Protocol"), which
//! the client library lacks. A few messages suffice: the socket uses peer authentication, so there
//! is no password exchange.

use std::io;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{Session, SessionError};

/// An answer has a few hundred bytes; a longer one is not from PostgreSQL.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// A connection that uses the streaming replication protocol.
pub struct ReplicationConnection {
    stream: UnixStream,
    buffer: BytesMut,
}

impl ReplicationConnection {
    /// Connects to the server of `session`: for logical replication of a database, or for physical
    /// replication.
    pub async fn open(
        session: &Session,
        database: Option<&str>,
        options: &str,
    ) -> Result<Self, SessionError> {
        let stream = UnixStream::connect(session.options.socket()).await;
        let mut connection = Self {
            stream: stream.map_err(|error| SessionError::Refused(error.to_string()))?,
            buffer: BytesMut::new(),
        };
        let kind = database.map_or("true", |_| "database");
        let startup = [
            ("user", session.role.as_str()),
            ("replication", kind),
            ("application_name", "pgha"),
            ("options", options),
        ];
        let startup = startup
            .into_iter()
            .chain(database.map(|name| ("database", name)));
        let startup: Vec<_> = startup.collect();
        connection
            .send(|buffer| frontend::startup_message(startup, buffer))
            .await?;
        connection.until_ready().await?;
        Ok(connection)
    }

    /// Runs a command that returns one row. NULL is an empty text.
    pub async fn command(&mut self, text: &str) -> Result<Vec<String>, SessionError> {
        self.send(|buffer| frontend::query(text, buffer)).await?;
        let row = self.until_ready().await?;
        let row =
            row.ok_or_else(|| SessionError::unexpected(format!("{text} returned no rows")))?;
        let fields = row.ranges().map(|range| {
            let bytes = range.and_then(|range| row.buffer().get(range));
            Ok(String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned())
        });
        fields.collect().map_err(broken)
    }

    /// Sends Terminate and closes the connection. There is no response to wait for.
    pub async fn close(mut self) -> Result<(), SessionError> {
        self.send(|buffer| {
            frontend::terminate(buffer);
            Ok(())
        })
        .await
    }

    async fn send(
        &mut self,
        message: impl FnOnce(&mut BytesMut) -> io::Result<()>,
    ) -> Result<(), SessionError> {
        let mut bytes = BytesMut::new();
        message(&mut bytes).map_err(broken)?;
        self.stream.write_all(&bytes).await.map_err(broken)
    }

    /// Reads until the server is ready for the next query. Returns the last row on the way.
    async fn until_ready(&mut self) -> Result<Option<DataRowBody>, SessionError> {
        let mut row = None;
        loop {
            match self.next().await? {
                Message::ReadyForQuery(_) => return Ok(row),
                Message::DataRow(body) => row = Some(body),
                Message::ErrorResponse(body) => return Err(server_error(&body)),
                Message::AuthenticationCleartextPassword
                | Message::AuthenticationMd5Password(_)
                | Message::AuthenticationSasl(_) => {
                    return Err(SessionError::unexpected(
                        "password requested on the Unix socket",
                    ));
                }
                // Parameters, cancel key, row description, command tag, notices.
                _ => (),
            }
        }
    }

    async fn next(&mut self) -> Result<Message, SessionError> {
        loop {
            if let Some(message) = Message::parse(&mut self.buffer).map_err(broken)? {
                return Ok(message);
            }
            if self.buffer.len() > ANSWER_BYTES_MAX {
                return Err(SessionError::unexpected("the response is too long"));
            }
            let read = self.stream.read_buf(&mut self.buffer).await;
            if read.map_err(broken)? == 0 {
                return Err(SessionError::Closed("no response was received".to_owned()));
            }
        }
    }
}

fn broken(error: io::Error) -> SessionError {
    SessionError::Closed(error.to_string())
}

fn server_error(body: &ErrorResponseBody) -> SessionError {
    let mut message = String::new();
    let mut code = String::new();
    let mut fields = body.fields();
    while let Ok(Some(field)) = fields.next() {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'M' => message = value,
            b'C' => code = value,
            _ => (),
        }
    }
    SessionError::from_code(code, message)
}
