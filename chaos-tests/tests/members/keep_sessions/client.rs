//! A minimal PostgreSQL client. Unlike a driver, it sends and receives in separate steps, and
//! exposes the transaction status and the last error of a closed session.

use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::sql::Target;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::helpers::TIMEOUT;

pub(super) const APPLICATION: &str = "kept";
const IN_DOUBT: &str = "08007";
const CANCEL_INTERVAL: Duration = Duration::from_secs(2);
const PROTOCOL_VERSION: u32 = 3 << 16;
const CANCEL_REQUEST: u32 = 1234 << 16 | 5678;
const CLEARTEXT_PASSWORD: [u8; 4] = [0, 0, 0, 3];

/// Messages that the server answers with one ReadyForQuery.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request<'a> {
    Simple(&'a str),
    Extended(&'a str),
    /// A name and a statement.
    Prepare(&'a str, &'a str),
    /// A name and parameters.
    Execute(&'a str, &'a [&'a str]),
    /// `COPY ... FROM STDIN` and its data.
    CopyIn(&'a str, &'a str),
}

impl Request<'_> {
    fn encode(self) -> Vec<u8> {
        let query = |sql| message(b"Q", format!("{sql}\0"));
        let parse = |name, sql| message(b"P", format!("{name}\0{sql}\0\0\0"));
        let sync = message(b"S", "");
        match self {
            Self::Simple(sql) => query(sql),
            Self::Extended(sql) => [parse("", sql), Self::Execute("", &[]).encode()].concat(),
            Self::Prepare(name, sql) => [parse(name, sql), sync].concat(),
            Self::Execute(name, parameters) => {
                let mut bind = format!("\0{name}\0\0\0").into_bytes();
                bind.extend((parameters.len() as u16).to_be_bytes());
                for parameter in parameters {
                    bind.extend((parameter.len() as u32).to_be_bytes());
                    bind.extend(parameter.bytes());
                }
                bind.extend([0, 0]);
                [message(b"B", bind), message(b"E", [0; 5]), sync].concat()
            }
            Self::CopyIn(sql, data) => {
                [query(sql), message(b"d", data), message(b"c", "")].concat()
            }
        }
    }
}

/// Frames a message. Startup packets have an empty `kind`.
fn message(kind: &[u8], body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    [kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Everything up to ReadyForQuery or the end of the connection.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// Rows of one column, or lines of COPY.
    pub(super) rows: Vec<String>,
    /// The last command tag.
    pub(super) tag: String,
    /// The SQLSTATE of the last error, or of a commit in doubt; empty if there was none.
    pub(super) code: String,
    pub(super) message: String,
    /// The transaction status, or `None` if the connection was closed.
    pub(super) status: Option<char>,
}

impl Answer {
    pub(super) fn is_ok(&self) -> bool {
        self.code.is_empty() && self.status.is_some()
    }

    /// Returns the rows as lines, or fails with the error.
    pub(super) fn text(self) -> anyhow::Result<String> {
        ensure!(self.is_ok(), "{self:?}");
        Ok(self.rows.join("\n"))
    }

    /// Expects an error that leaves the session in this transaction status.
    pub(super) fn assert_error(&self, code: &str, status: char) -> anyhow::Result<()> {
        let is_expected = self.code == code && self.status == Some(status);
        ensure!(
            is_expected,
            "expected ERROR {code} and status {status}: {self:?}"
        );
        Ok(())
    }

    /// Expects an error that contains `text` and ends the session.
    pub(super) fn assert_fatal(&self, code: &str, text: &str) -> anyhow::Result<()> {
        let is_expected = self.code == code && self.status.is_none() && self.message.contains(text);
        ensure!(is_expected, "expected FATAL {code} with `{text}`: {self:?}");
        Ok(())
    }
}

pub(super) struct Client {
    stream: BufReader<TcpStream>,
    target: Target,
    cancel_key: Vec<u8>,
}

impl Client {
    /// Logs in as the superuser.
    pub(super) async fn connect(target: &Target) -> anyhow::Result<Self> {
        Self::connect_as(target, "postgres", &target.password).await
    }

    pub(super) async fn connect_as(
        target: &Target,
        user: &str,
        password: &str,
    ) -> anyhow::Result<Self> {
        let mut client = Self {
            stream: BufReader::new(target.stream(TIMEOUT).await?),
            target: Target {
                password: password.to_owned(),
                ..target.clone()
            },
            cancel_key: Vec::new(),
        };
        let parameters =
            format!("user\0{user}\0database\0postgres\0application_name\0{APPLICATION}\0\0");
        let startup = [&PROTOCOL_VERSION.to_be_bytes(), parameters.as_bytes()].concat();
        client.stream.write_all(&message(b"", startup)).await?;
        client.receive().await?.text()?;
        Ok(client)
    }

    pub(super) async fn send(&mut self, request: Request<'_>) {
        // `receive` reports a closed connection, along with the error that preceded it.
        let _closed = self.stream.write_all(&request.encode()).await;
    }

    pub(super) async fn receive(&mut self) -> anyhow::Result<Answer> {
        let text = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .trim_end_matches(['\0', '\n'])
                .to_owned()
        };
        let mut answer = Answer::default();
        while answer.status.is_none() {
            let next = timeout(TIMEOUT, self.read_message()).await;
            let Ok((kind, body)) = next.with_context(|| format!("no answer after {answer:?}"))?
            else {
                break;
            };
            match kind {
                b'R' if body == CLEARTEXT_PASSWORD => {
                    let password = message(b"p", format!("{}\0", self.target.password));
                    self.stream.write_all(&password).await?;
                }
                b'K' => self.cancel_key = body,
                // Skips the column count and the length of the value.
                b'D' => answer.rows.push(text(&body[6..])),
                b'd' => answer.rows.push(text(&body)),
                b'C' => answer.tag = text(&body),
                b'E' => {
                    let field = |name| {
                        body.split(|byte| *byte == 0)
                            .find_map(|it| it.strip_prefix(&[name]))
                    };
                    if answer.code != IN_DOUBT {
                        answer.code = text(field(b'C').context("no SQLSTATE")?);
                    }
                    answer.message = text(field(b'M').context("no message")?);
                }
                // A commit in doubt gets a complete answer, and then the session must end.
                b'Z' if answer.code == IN_DOUBT => {}
                b'Z' => answer.status = Some(body[0].into()),
                _ => {}
            }
        }
        Ok(answer)
    }

    async fn read_message(&mut self) -> std::io::Result<(u8, Vec<u8>)> {
        let kind = self.stream.read_u8().await?;
        let mut body = vec![0; self.stream.read_u32().await? as usize - 4];
        self.stream.read_exact(&mut body).await?;
        Ok((kind, body))
    }

    pub(super) async fn request(&mut self, request: Request<'_>) -> anyhow::Result<Answer> {
        self.send(request).await;
        self.receive().await.with_context(|| format!("{request:?}"))
    }

    /// Runs a simple query that must succeed, and returns its rows as lines.
    pub(super) async fn run(&mut self, sql: &str) -> anyhow::Result<String> {
        let answer = self.request(Request::Simple(sql)).await?;
        answer.text().with_context(|| sql.to_owned())
    }

    /// Returns the connection of the cancel request, which is closed once that has been handled.
    pub(super) async fn send_cancel(&self) -> anyhow::Result<TcpStream> {
        let request = [&CANCEL_REQUEST.to_be_bytes(), self.cancel_key.as_slice()].concat();
        let mut stream = self.target.stream(TIMEOUT).await?;
        stream.write_all(&message(b"", &request)).await?;
        Ok(stream)
    }

    /// Cancels the pending request, and expects the session to stay open.
    pub(super) async fn cancel(&mut self) -> anyhow::Result<()> {
        // A cancel request has no effect if it overtakes the statement.
        for _ in 0..3 {
            let mut stream = self.send_cancel().await?;
            let _closed = timeout(TIMEOUT, stream.read_u8()).await?;
            if timeout(CANCEL_INTERVAL, self.stream.fill_buf())
                .await
                .is_ok()
            {
                break;
            }
        }
        self.receive().await?.assert_error("57014", 'I')
    }
}
