//! Talks to any member that answers.

use std::error::Error;
use std::time::Duration;

use pgha_core::{Level, TooOld};
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use pgha_proto::v1::backup_client::BackupClient;
use pgha_proto::v1::objects_client::ObjectsClient;
use pgha_proto::v1::operate_client::OperateClient;
use pgha_proto::v1::readiness_client::ReadinessClient;
use pgha_proto::v1::upgrade_client::UpgradeClient;
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::cli::CredentialArgs;
use crate::effects::Effects;
use crate::endpoint::Endpoint;
use crate::error::{CtlError, Result};
use crate::output::Output;

/// The result of a gRPC call to a member.
pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// A stub over one connection.
pub(crate) type Client = AdminClient<Channel>;

/// The timeout without `--timeout`.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one member may take to report its status: a frozen member must not hide the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long one member may take to answer a request for which it has to ask other members.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the user gave for every command: the endpoints to try, the time for all of them together,
/// and the form of the result.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) timeout: Duration,
    /// `--timeout`, which also overrides the defaults of long operations.
    pub(crate) given_timeout: Option<Duration>,
    pub(crate) output: Output,
    pub(crate) effects: Effects,
    pub(crate) credentials: CredentialArgs,
}

/// A connection to a live member, with its view of the cluster.
pub(crate) struct Contact {
    pub(crate) client: Client,
    pub(crate) status: v1::StatusReply,
    endpoint: Endpoint,
}

impl Contact {
    /// Asks this member for the status as `member` sees it.
    pub(crate) async fn status_of(&self, member: &str) -> Result<v1::StatusReply, Failure> {
        let request = |mut client: Client| async move {
            let member = member.to_owned();
            client
                .member_status(v1::MemberStatusRequest { member })
                .await
        };
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        attempt(&self.endpoint, deadline, STATUS_TIMEOUT, request).await
    }

    /// Connects to this member's service for operations on members and PostgreSQL.
    pub(crate) async fn operate_client(&self) -> Result<OperateClient<Channel>> {
        Ok(OperateClient::new(self.channel().await?))
    }

    /// Connects to this member's backup service.
    pub(crate) async fn backup_client(&self) -> Result<BackupClient<Channel>> {
        Ok(BackupClient::new(self.channel().await?))
    }

    /// Connects to this member's major upgrade service.
    pub(crate) async fn upgrade_client(&self) -> Result<UpgradeClient<Channel>> {
        Ok(UpgradeClient::new(self.channel().await?))
    }

    /// Connects to this member's service for failover drills.
    pub(crate) async fn readiness_client(&self) -> Result<ReadinessClient<Channel>> {
        Ok(ReadinessClient::new(self.channel().await?))
    }

    /// Connects to this member's service for roles and databases.
    pub(crate) async fn objects_client(&self) -> Result<ObjectsClient<Channel>> {
        Ok(ObjectsClient::new(self.channel().await?))
    }

    async fn channel(&self) -> Result<Channel> {
        let builder = Channel::builder(self.endpoint.uri()).connect_timeout(CONNECT_TIMEOUT);
        let opened = pgha_tls::open(&builder).await;
        opened.map_err(|error| {
            let why = root_cause(&error);
            CtlError::Unreachable(vec![(self.endpoint.clone(), why)])
        })
    }
}

impl Session {
    /// Returns a copy of this session with other endpoints.
    pub(crate) fn with_endpoints(&self, endpoints: Vec<Endpoint>) -> Self {
        Self {
            endpoints,
            ..self.clone()
        }
    }

    /// Returns a copy of this session with another overall timeout.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// The timeout of a long operation that has its own default.
    pub(crate) fn timeout_or(&self, default: Duration) -> Duration {
        self.given_timeout.unwrap_or(default)
    }

    /// Waits for an operation of the members that has no timeout by default.
    pub(crate) async fn await_operation<T>(
        &self,
        what: &str,
        outcome: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let outcome = timeout(self.timeout_or(Duration::MAX), outcome).await;
        outcome.map_err(|_| CtlError::TimedOut(format!("{what} has not finished")))?
    }

    /// Prints `value` in the chosen format, with the id of the command's operation. `table` renders
    /// the human-readable form.
    pub(crate) fn print<T: Serialize>(
        &self,
        value: &T,
        table: impl FnOnce(&T) -> String,
    ) -> Result {
        #[derive(Serialize)]
        struct WithOperation<'a, T> {
            #[serde(flatten)]
            value: &'a T,
            operation: String,
        }
        match self.effects.operation() {
            Some(operation) => self
                .output
                .print(&WithOperation { value, operation }, |it| table(it.value)),
            None => self.output.print(value, table),
        }
    }

    /// Returns a session that tries the contacted member, then the given endpoints, then all
    /// members it knows, so that a long-running command survives the loss of an endpoint.
    pub(crate) fn with_all_members(&self, contact: &Contact) -> Self {
        let members = contact.status.members.iter();
        let members = members.filter_map(|member| member.addresses.as_ref()?.raft.parse().ok());
        let mut endpoints = vec![contact.endpoint.clone()];
        for endpoint in self.endpoints.iter().cloned().chain(members) {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        self.with_endpoints(endpoints)
    }

    /// Awaits the reply to a request without retrying, because a retry might apply a change twice.
    pub(crate) async fn send_once<T>(&self, sent: impl Future<Output = RpcResult<T>>) -> Result<T> {
        let answer = timeout(self.timeout, sent).await;
        let answer = answer.unwrap_or_else(|_| Err(deadline_exceeded()));
        self.effects.read_operation(
            answer
                .as_ref()
                .map_or_else(Status::metadata, Response::metadata),
        );
        Ok(answer.map_err(change_error)?.into_inner())
    }

    /// Asks one member after the other until one answers. Members without a quorum come last, as
    /// they may know only what was true before they were cut off.
    pub(crate) async fn query<T, F, A>(&self, request: F) -> Result<T>
    where
        F: Fn(Client) -> A,
        A: Future<Output = RpcResult<T>>,
    {
        let deadline = Instant::now() + self.timeout;
        let mut refusal = None;
        let mut failures = Vec::new();
        for endpoint in self.endpoints_by_quorum(deadline, &mut failures).await {
            match attempt(endpoint, deadline, RESPONSE_TIMEOUT, &request).await {
                Ok(answer) => return Ok(answer),
                // The member is up, but cannot reach another one that it needs. The next member may
                // be able to.
                Err(Failure::Unavailable(text)) => refusal = Some(text),
                Err(Failure::Refused(text)) => return Err(CtlError::Refused(text)),
                Err(Failure::Silent(why)) => failures.push((endpoint.clone(), why)),
            }
        }
        Err(refusal.map_or(CtlError::Unreachable(failures), CtlError::Refused))
    }

    /// The first endpoint that sees a quorum, then those listed after it, and last those that see
    /// none. An endpoint that does not answer is left out.
    async fn endpoints_by_quorum(
        &self,
        deadline: Instant,
        failures: &mut Vec<(Endpoint, String)>,
    ) -> Vec<&Endpoint> {
        let mut remaining = self.endpoints.iter();
        let (mut first, mut without) = (Vec::new(), Vec::new());
        if remaining.len() > 1 {
            for endpoint in remaining.by_ref() {
                match connect_member(endpoint, deadline).await {
                    Ok(contact) if contact.status.quorum => {
                        first.push(endpoint);
                        break;
                    }
                    Err(Failure::Silent(why)) => failures.push((endpoint.clone(), why)),
                    Ok(_) | Err(Failure::Unavailable(_) | Failure::Refused(_)) => {
                        without.push(endpoint);
                    }
                }
            }
        }
        first.into_iter().chain(remaining).chain(without).collect()
    }

    /// Connects to a live member's service for operations on members and PostgreSQL.
    pub(crate) async fn operate_client(&self) -> Result<OperateClient<Channel>> {
        self.contact().await?.operate_client().await
    }

    /// Returns the first member that sees a quorum, or else the first that answers. Among those
    /// with a quorum, members with a hung Raft store come last. A change goes only to this member,
    /// because a retry elsewhere might apply it twice.
    pub(crate) async fn contact(&self) -> Result<Contact> {
        let deadline = Instant::now() + self.timeout;
        let (mut stale, mut first, mut refusal) = (None, None, None);
        let mut failures = Vec::new();
        for endpoint in &self.endpoints {
            match connect_member(endpoint, deadline).await {
                Ok(contact) if contact.status.quorum && contact.status.stale_ms > 0 => {
                    stale = stale.or(Some(contact));
                }
                Ok(contact) if contact.status.quorum => return Ok(contact),
                Ok(contact) => first = first.or(Some(contact)),
                // A member that rejects the caller is reachable, and all members would reject it
                // alike.
                Err(Failure::Refused(text)) => refusal = Some(text),
                Err(failure) => failures.push((endpoint.clone(), failure.text())),
            }
        }
        let first = stale.or(first);
        first.ok_or_else(|| refusal.map_or(CtlError::Unreachable(failures), CtlError::Refused))
    }
}

/// Connects to one member and asks for the status.
pub(crate) async fn connect_member(
    endpoint: &Endpoint,
    deadline: Instant,
) -> Result<Contact, Failure> {
    let request = |mut client: Client| async move {
        let status = client.status(v1::StatusRequest {}).await?.into_inner();
        Ok(Response::new((client, status)))
    };
    let (client, status) = attempt(endpoint, deadline, STATUS_TIMEOUT, request).await?;
    check_versions(&status).map_err(|too_old| Failure::Refused(too_old.to_string()))?;
    Ok(Contact {
        client,
        status,
        endpoint: endpoint.clone(),
    })
}

/// Refuses a cluster with an old member, which would ignore options that it does not know.
fn check_versions(status: &v1::StatusReply) -> Result<(), TooOld> {
    if status.quorum && status.feature_level.is_none() {
        return Level::V0_1.check_member(&status.answered_by.as_str().into());
    }
    status.members.iter().try_for_each(|member| {
        let knows = member.knows_level.map_or(Level::KNOWN, Level);
        knows.check_member(&member.name.as_str().into())
    })
}

/// Why one member gave no answer.
pub(crate) enum Failure {
    /// Not reached, or no answer in time.
    Silent(String),
    /// The member answered that it cannot serve the request now.
    Unavailable(String),
    /// The member refused.
    Refused(String),
}

impl Failure {
    /// The reason alone.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Silent(text) | Self::Unavailable(text) | Self::Refused(text) => text,
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        // Only an error of the transport has a source; a message of the member has none.
        if let Some(source) = status.source() {
            return Self::Silent(root_cause(source));
        }
        match status.code() {
            Code::Unavailable => Self::Unavailable(text(&status)),
            _ => Self::Refused(text(&status)),
        }
    }
}

/// Classifies a failed change: a member's message is a refusal, while a transport error leaves the
/// outcome unknown.
pub(crate) fn change_error(status: Status) -> CtlError {
    if let Some(source) = status.source() {
        return CtlError::OutcomeUnknown(root_cause(source));
    }
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            CtlError::OutcomeUnknown(text(&status))
        }
        _ => CtlError::RefusedWithReason {
            reason: reason_code(&status),
            text: text(&status),
        },
    }
}

/// Returns the member's reason code, or one derived from the gRPC status.
fn reason_code(status: &Status) -> String {
    let given = status.metadata().get(pgha_proto::REASON_HEADER);
    let given = given.and_then(|word| word.to_str().ok());
    let of_kind = match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => "not_permitted",
        Code::Unimplemented => "version_too_old",
        Code::Unavailable => "unavailable",
        _ => "not_possible",
    };
    given.unwrap_or(of_kind).to_owned()
}

/// Returns true if the member itself replied that it is unavailable. A transport error has a
/// source.
pub(crate) fn is_retryable(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.source().is_none()
}

/// The status for a client-side timeout.
pub(crate) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("the request timed out")
}

/// The member's own message.
fn text(status: &Status) -> String {
    match (status.message(), status.code()) {
        // The outdated member is the one that answered, or one that it forwarded to.
        ("", Code::Unimplemented) => {
            "a member is running an older version of pgha that does not support this command: \
             upgrade every member first, see `pgha-ctl upgrade --check`"
                .to_owned()
        }
        ("", code) => format!("the member returned {code:?} without an error message"),
        (message, _) => message.to_owned(),
    }
}

async fn attempt<T, F, A>(
    endpoint: &Endpoint,
    deadline: Instant,
    limit: Duration,
    request: F,
) -> Result<T, Failure>
where
    F: Fn(Client) -> A,
    A: Future<Output = RpcResult<T>>,
{
    let builder = Channel::builder(endpoint.uri()).connect_timeout(CONNECT_TIMEOUT);
    let exchange = async {
        let connected = timeout(CONNECT_TIMEOUT, pgha_tls::open(&builder)).await;
        let channel = connected
            .map_err(|_| {
                Failure::Silent(format!("connection timed out after {CONNECT_TIMEOUT:?}"))
            })?
            .map_err(|error| Failure::Silent(root_cause(&error)))?;
        Ok(request(Client::new(channel)).await?.into_inner())
    };
    timeout_at(deadline.min(Instant::now() + limit), exchange)
        .await
        .unwrap_or_else(|_| Err(Failure::Silent("the request timed out".to_owned())))
}

/// Returns the innermost error's message: `connection refused` rather than `transport error`.
fn root_cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
