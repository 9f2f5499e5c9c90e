//! A scripted fake member, and helpers that run the real binary against it.

mod answers;
mod replies;

use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_proto::v1;
use pgha_proto::v1::admin_server::AdminServer;
use pgha_proto::v1::operate_server::OperateServer;
use pgha_proto::v1::outcome::Kind;
use pgha_proto::v1::readiness_server::ReadinessServer;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::watch;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::{Response, Status};

#[allow(unused_imports, reason = "each test binary uses its own part")]
pub(crate) use replies::{healthy, history, settings, silent, survivor, without_quorum};

/// Longer than any command of these tests may take.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// What a member does with a change of primary.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Reports these lines and then this outcome.
    Outcome(Vec<&'static str>, Kind, &'static str),
    /// Refuses before it begins.
    Refuses(&'static str),
    /// Reports a line and never finishes.
    Hangs,
    /// Reports a line and closes the stream.
    Breaks,
    /// Rejects the first two attempts without a change, because Raft leadership moved.
    LeaderChanges,
}

/// A member.
#[derive(Clone, Debug)]
pub(crate) struct Fake {
    pub(crate) status: v1::StatusReply,
    pub(crate) history: Vec<v1::HistoryEntry>,
    pub(crate) findings: Vec<v1::Finding>,
    /// The event log.
    pub(crate) events: Arc<Mutex<Vec<v1::Event>>>,
    pub(crate) settings: v1::SettingsReply,
    pub(crate) change: Change,
    pub(crate) quorum: v1::QuorumReply,
    /// Quorum replies to send before `quorum`, last first.
    pub(crate) earlier_quorums: Arc<Mutex<Vec<v1::QuorumReply>>>,
    /// If set, queries other than the status fail with this message.
    pub(crate) unavailable: Option<&'static str>,
    pub(crate) requests: Arc<Mutex<Vec<String>>>,
    /// Replaces the status once it is set.
    pub(crate) status_override: Arc<Mutex<Option<v1::StatusReply>>>,
    /// The number of status requests, which also serves as the age of the view.
    pub(crate) status_requests: Arc<watch::Sender<u64>>,
}

impl Fake {
    pub(crate) fn new() -> Self {
        Self {
            status: healthy(),
            history: history(),
            findings: Vec::new(),
            events: Arc::default(),
            settings: settings(),
            change: Change::Outcome(vec!["holding clients"], Kind::Done, "n2 is primary"),
            quorum: survivor(),
            earlier_quorums: Arc::default(),
            unavailable: None,
            requests: Arc::default(),
            status_override: Arc::default(),
            status_requests: Arc::new(watch::Sender::new(0)),
        }
    }

    /// Serves on a free port until the test ends.
    pub(crate) async fn serve(self) -> String {
        let (incoming, address) = listen().await;
        let server = Server::builder()
            .add_service(ReadinessServer::new(self.clone()))
            .add_service(AdminServer::new(self));
        tokio::spawn(server.serve_with_incoming(incoming));
        address
    }

    /// Serves as every member of its cluster, so that the client contacts no other address. Also
    /// serves operations.
    pub(crate) async fn serve_as_all_members(mut self, metrics: &'static str) -> String {
        let (incoming, own) = listen().await;
        let http = answers::serve_metrics(metrics).await;
        for member in &mut self.status.members {
            let addresses = member.addresses.as_mut().expect("listed");
            (addresses.raft, addresses.http) = (own.clone(), http.clone());
        }
        let server = Server::builder()
            .add_service(OperateServer::new(self.clone()))
            .add_service(AdminServer::new(self));
        tokio::spawn(server.serve_with_incoming(incoming));
        own
    }

    /// Starts serving, runs `pgha-ctl`, and asserts its exit code.
    pub(crate) async fn run(self, arguments: &[&str], code: i32) -> RunResult {
        run(&self.serve().await, arguments, code).await
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().clone()
    }

    fn record(&self, what: String) {
        self.requests.lock().push(what);
    }

    fn available(&self) -> Result<(), Status> {
        self.unavailable
            .map_or(Ok(()), |text| Err(Status::unavailable(text)))
    }

    async fn progress_stream(&self) -> Answer<Stream> {
        let line = |text: &str| v1::Progress {
            operation: None,
            text: text.to_owned(),
            outcome: None,
        };
        let messages = match &self.change {
            Change::Refuses(text) => return Err(Status::failed_precondition(*text)),
            Change::Outcome(lines, kind, text) => {
                let outcome = v1::Outcome {
                    kind: (*kind).into(),
                    text: (*text).to_owned(),
                    entry: (*kind == Kind::Done).then(|| history().remove(1)),
                    ..v1::Outcome::default()
                };
                let last = v1::Progress {
                    operation: None,
                    text: String::new(),
                    outcome: Some(outcome),
                };
                lines.iter().map(|text| line(text)).chain([last]).collect()
            }
            Change::Hangs | Change::Breaks => vec![line("waiting")],
            Change::LeaderChanges => Vec::new(),
        };
        let hangs = matches!(self.change, Change::Hangs);
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        tokio::spawn(async move {
            for message in messages {
                let _ = sender.send(Ok(message)).await;
            }
            if hangs {
                sender.closed().await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

async fn listen() -> (TcpListenerStream, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    (TcpListenerStream::new(listener), address)
}

/// Returns an address with no listener.
pub(crate) async fn closed_port() -> String {
    listen().await.1
}

type Answer<T> = Result<Response<T>, Status>;
type Stream = ReceiverStream<Result<v1::Progress, Status>>;

/// Builds a `pgha-ctl` command with these arguments and no stdin.
pub(crate) fn ctl(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pgha-ctl"));
    command.args(["--endpoint", endpoints]).args(arguments);
    command.env_remove("PGHA_ENDPOINTS").env_remove("VISUAL");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Runs `pgha-ctl` and asserts its exit code.
pub(crate) async fn run(endpoints: &str, arguments: &[&str], code: i32) -> RunResult {
    let result = run_command(ctl(endpoints, arguments)).await;
    assert_eq!(result.code, code, "{arguments:?}: {result:?}");
    result
}

/// Runs a prepared command to completion.
pub(crate) async fn run_command(mut command: Command) -> RunResult {
    let output = tokio::time::timeout(DEADLINE, command.output()).await;
    RunResult::from(output.expect("ends in time").expect("can be started"))
}

/// The stdout of a long-running command.
pub(crate) type StdoutLines = Lines<BufReader<ChildStdout>>;

pub(crate) fn lines(child: &mut Child) -> StdoutLines {
    BufReader::new(child.stdout.take().expect("piped")).lines()
}

pub(crate) async fn next(lines: &mut StdoutLines) -> String {
    let line = tokio::time::timeout(DEADLINE, lines.next_line()).await;
    line.expect("in time").expect("readable").expect("a line")
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl RunResult {
    /// Parses stdout as JSON.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).expect("json")
    }
}

impl From<Output> for RunResult {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("not killed"),
            out: String::from_utf8(output.stdout).expect("text"),
            err: String::from_utf8(output.stderr).expect("text"),
        }
    }
}
