//! One session, whichever library holds it: tokio-postgres, or libpq inside psql.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::netns::Namespace;
use crate::sql::{Session, Target};
use crate::{plain, process};

/// Which library speaks to the port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Driver {
    /// PostgreSQL's own, inside psql.
    Libpq,
    /// tokio-postgres.
    TokioPostgres,
}

/// How a statement, or the connection, failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    /// The SQLSTATE, if the server sent one.
    pub(super) code: Option<String>,
    /// The error message.
    pub(super) text: String,
}

impl Failure {
    /// Returns true if psql was interrupted before it sent the statement, in which case it exits
    /// silently.
    pub(super) fn is_early_cancel(&self) -> bool {
        self.code.is_none() && self.text.trim().is_empty()
    }

    /// No answer came, and the connection stayed open.
    pub(super) fn is_hang(&self) -> bool {
        self.text.starts_with("HANGS")
    }
}

/// A session.
pub(super) enum DriverSession {
    Psql(Psql),
    Tokio(Session, Target),
}

/// A statement that neither completes nor fails within this time counts as hung.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// A session that rejects a statement has closed, or is about to.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl DriverSession {
    /// Connects, waiting up to the timeout while the port holds the connection.
    pub(super) async fn open(
        driver: Driver,
        target: &Target,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        match driver {
            Driver::Libpq => Psql::open(target, timeout).await.map(Self::Psql),
            Driver::TokioPostgres => match target.connect(timeout).await {
                Ok(session) => Ok(Self::Tokio(session, target.clone())),
                Err(error) => Err(Failure {
                    code: error.code().map(str::to_owned),
                    text: error.to_string(),
                }),
            },
        }
    }

    /// Runs one statement and returns the first column of its rows.
    pub(super) async fn run(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        let answer = tokio::time::timeout(STATEMENT_TIMEOUT, self.execute(sql)).await;
        answer.unwrap_or_else(|_| {
            Err(Failure {
                code: None,
                text: format!("HANGS for {STATEMENT_TIMEOUT:?}: {sql}"),
            })
        })
    }

    async fn execute(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        match self {
            Self::Psql(psql) => psql.run(sql).await,
            Self::Tokio(session, _) => match session.client().simple_query(sql).await {
                Ok(messages) => Ok(messages.iter().filter_map(first_column).collect()),
                Err(error) => Err(session_failure(session, &error).await),
            },
        }
    }

    /// Returns a handle that cancels this session's running statement.
    pub(super) fn canceller(&self) -> Canceller {
        match self {
            Self::Psql(psql) => Canceller::Interrupt(psql.pid()),
            Self::Tokio(session, target) => {
                Canceller::Request(Box::new((session.client().cancel_token(), target.clone())))
            }
        }
    }
}

/// Finds the cause of a failure. Errors sent between two statements are received by the connection
/// task.
async fn session_failure(session: &mut Session, error: &tokio_postgres::Error) -> Failure {
    let final_error = match error.code() {
        Some(_) => None,
        None => session.wait_closed(CLOSE_TIMEOUT).await.ok().flatten(),
    };
    let cause = final_error.as_ref().unwrap_or(error);
    Failure {
        code: cause.code().map(|state| state.code().to_owned()),
        text: cause.to_string(),
    }
}

fn first_column(message: &tokio_postgres::SimpleQueryMessage) -> Option<String> {
    match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }
}

/// Sends a cancel request; whether it arrives is seen on the statement.
pub(super) enum Canceller {
    Interrupt(Option<i32>),
    Request(Box<(tokio_postgres::CancelToken, Target)>),
}

impl Canceller {
    pub(super) async fn send(&self) {
        match self {
            // psql answers the signal with a cancel request on a connection of its own.
            Self::Interrupt(pid) => {
                if let Some(pid) = pid {
                    process::signal(*pid, Signal::SIGINT);
                }
            }
            Self::Request(request) => request.1.cancel(&request.0).await,
        }
    }
}

/// psql, fed line by line. `ON_ERROR_STOP` makes it exit on the first error.
pub(super) struct Psql {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    errors: Arc<Mutex<String>>,
    collector: tokio::task::JoinHandle<()>,
}

/// Printed by psql after each statement's rows.
const MARK: &str = "~done~";

impl Psql {
    async fn open(target: &Target, timeout: Duration) -> Result<Self, Failure> {
        let mut psql = Self::spawn(target, timeout).map_err(|error| Failure {
            code: None,
            text: format!("psql does not start: {error:#}"),
        })?;
        match tokio::time::timeout(timeout, psql.run("SELECT 1")).await {
            Ok(answer) => answer.map(|_| psql),
            Err(_) => Err(Failure {
                code: None,
                text: format!("HANGS for {timeout:?}"),
            }),
        }
    }

    fn spawn(target: &Target, timeout: Duration) -> anyhow::Result<Self> {
        let program = plain::binaries()?.join("psql");
        let command = Namespace::command(target.namespace.as_ref(), program);
        let mut command = tokio::process::Command::from(command);
        let ssl = if target.tls.is_some() {
            "require"
        } else {
            "disable"
        };
        let connection = format!(
            "host={} port={} user=postgres dbname=postgres sslmode={ssl} gssencmode=disable \
             connect_timeout={}",
            target.address.ip(),
            target.address.port(),
            timeout.as_secs().max(2)
        );
        command
            .args([
                "-X",
                "-A",
                "-t",
                "-q",
                "-v",
                "ON_ERROR_STOP=1",
                "-v",
                "VERBOSITY=verbose",
            ])
            .arg(connection)
            .env("PGPASSWORD", &target.password)
            .env("LC_ALL", "C.UTF-8")
            .kill_on_drop(true)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Self::attach(command.spawn()?)
    }

    fn attach(mut child: Child) -> anyhow::Result<Self> {
        let missing = || anyhow::anyhow!("psql has no pipe");
        let input = child.stdin.take().ok_or_else(missing)?;
        let output = BufReader::new(child.stdout.take().ok_or_else(missing)?).lines();
        let mut stderr = child.stderr.take().ok_or_else(missing)?;
        let errors = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&errors);
        let collector = tokio::spawn(async move {
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = stderr.read(&mut buffer).await {
                let text = String::from_utf8_lossy(&buffer[..read]).into_owned();
                shared.lock().push_str(&text);
            }
        });
        Ok(Self {
            child,
            input,
            output,
            errors,
            collector,
        })
    }

    /// Its process id, until it ended.
    fn pid(&self) -> Option<i32> {
        self.child.id().and_then(|pid| i32::try_from(pid).ok())
    }

    async fn run(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        let line = format!("{sql};\n\\echo {MARK}\n");
        if self.input.write_all(line.as_bytes()).await.is_err() {
            return Err(self.failure().await);
        }
        let mut rows = Vec::new();
        loop {
            match self.output.next_line().await {
                Ok(Some(line)) if line == MARK => return Ok(rows),
                Ok(Some(line)) => rows.push(line),
                Ok(None) | Err(_) => return Err(self.failure().await),
            }
        }
    }

    /// Returns psql's last error. The collector finishes when psql exits and closes stderr.
    async fn failure(&mut self) -> Failure {
        let _ended = tokio::time::timeout(Duration::from_secs(5), &mut self.collector).await;
        let text = self.errors.lock().clone();
        Failure {
            code: sqlstate(&text),
            text,
        }
    }
}

/// `ERROR:  57014: canceling statement ...`
fn sqlstate(text: &str) -> Option<String> {
    let markers = ["ERROR:  ", "FATAL:  "];
    text.lines()
        .filter_map(|line| markers.iter().find_map(|marker| line.split_once(marker)))
        .filter_map(|(_, rest)| rest.split_once(':'))
        .map(|(code, _)| code.to_owned())
        .rfind(|code| code.len() == 5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_is_found_in_verbose_errors() {
        let text = "psql:<stdin>:3: ERROR:  57014: canceling statement due to user request\n\
                    LOCATION:  ProcessInterrupts, postgres.c:3402\n";
        assert_eq!(sqlstate(text).as_deref(), Some("57014"));
        assert_eq!(sqlstate("server closed the connection unexpectedly"), None);
    }
}
