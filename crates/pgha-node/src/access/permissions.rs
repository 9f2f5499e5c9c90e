//! The permission that each gRPC call requires, and the middleware that enforces it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use Requirement::{Member, Nothing};
use pgha_proto::v1::order_request::Change;
use pgha_tls::Role;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

use super::{Access, Sender};

const VIEWER: Requirement = Requirement::Role(Role::Viewer);
const OPERATOR: Requirement = Requirement::Role(Role::Operator);
const ADMIN: Requirement = Requirement::Role(Role::Admin);
/// Requirements by service and method. Unlisted calls are refused.
pub(super) const CALLS: &[(&str, Requirement)] = &[
    ("Admin/Status", VIEWER),
    ("Admin/MemberStatus", VIEWER),
    ("Admin/History", VIEWER),
    ("Admin/Explain", VIEWER),
    ("Admin/Doctor", VIEWER),
    ("Admin/Settings", VIEWER),
    ("Admin/Quorum", VIEWER),
    ("Admin/Switchover", OPERATOR),
    // With `allow_data_loss` it needs an admin.
    ("Admin/Failover", OPERATOR),
    ("Admin/SetSettings", ADMIN),
    ("Admin/TrySettings", ADMIN),
    ("Admin/RecoverQuorum", ADMIN),
    ("Operate/Events", VIEWER),
    ("Operate/Settled", VIEWER),
    ("Operate/Operations", VIEWER),
    ("Operate/RollingRestart", OPERATOR),
    ("Operate/Cancel", OPERATOR),
    ("Operate/Track", Member),
    ("Operate/Maintain", OPERATOR),
    // Some operations need a higher role: see `required_role`.
    ("Operate/Order", OPERATOR),
    ("Operate/TestNotify", OPERATOR),
    ("Operate/RotateSecret", ADMIN),
    ("Backup/List", VIEWER),
    ("Backup/Run", OPERATOR),
    ("Backup/Remote", Member),
    ("Upgrade/State", VIEWER),
    // Exposes users' statements and uses disk space.
    ("Upgrade/Examine", ADMIN),
    ("Upgrade/Compare", ADMIN),
    ("Upgrade/Reach", Member),
    ("Readiness/LastRehearsal", VIEWER),
    ("Readiness/UnloggedTables", VIEWER),
    ("Readiness/Rehearse", OPERATOR),
    ("Readiness/NoteRehearsal", Member),
    ("Readiness/Survey", Member),
    ("Readiness/HotPages", Member),
    ("Objects/Apply", ADMIN),
    ("Member/Hello", Member),
    ("Member/Form", Member),
    ("Member/Rejoin", Member),
    ("Member/Watch", Member),
    ("Member/Examine", Member),
    ("Member/TakeSecrets", Member),
    ("Member/Sizes", Member),
    // It carries the secret of an epoch that has ended. A handshake would delay the next primary.
    ("Member/Release", Nothing),
    ("Lease/Renew", Member),
    ("Raft/Append", Member),
    ("Raft/Vote", Member),
    ("Raft/PreVote", Member),
    ("Raft/InstallSnapshot", Member),
    ("Raft/Elect", Member),
];

/// What a call requires of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    /// Nothing: the message authenticates itself.
    Nothing,
    /// At least this role. A member has every role.
    Role(Role),
    /// Another member.
    Member,
}

/// The requirement for an HTTP path, or `None` if the path is not listed.
pub(super) fn requirement(path: &str) -> Option<Requirement> {
    let call = path.strip_prefix("/pgha.v1.")?;
    let found = CALLS.iter().find(|(name, _)| *name == call);
    found.map(|(_, needs)| *needs)
}

/// The role that an operation requires. Permission to restart a member does not imply permission to
/// remove one.
pub const fn required_role(change: &Change) -> Role {
    match change {
        Change::Admit(_)
        | Change::Remove(_)
        | Change::Set(_)
        | Change::RevokeIdentity(_)
        | Change::RestoreIdentity(_)
        | Change::RotateSecret(_)
        | Change::DemoteCluster(_)
        | Change::UpgradePostgres(_)
        | Change::PromoteCluster(_) => Role::Admin,
        Change::Stop(_)
        | Change::Start(_)
        | Change::Pause(_)
        | Change::Resume(_)
        | Change::Schedule(_)
        | Change::Unschedule(_)
        | Change::Drain(_)
        | Change::Undrain(_) => Role::Operator,
    }
}

/// Wraps a service and refuses unauthorized calls.
#[derive(Clone)]
pub struct Authorized<S> {
    inner: S,
    access: Arc<Access>,
}

impl<S> Authorized<S> {
    pub fn new(inner: S, access: &Arc<Access>) -> Self {
        let access = Arc::clone(access);
        Self { inner, access }
    }
}

impl<S: NamedService> NamedService for Authorized<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Authorized<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, !>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let sender = request.extensions().get::<Sender>().cloned();
        let authorized = match sender {
            Some(sender) => {
                let authorized = self.access.authorize(request.uri().path(), &sender);
                request.extensions_mut().insert(sender.names);
                authorized
            }
            None => Err(tonic::Status::internal(
                "could not identify the sender of the request",
            )),
        };
        match authorized {
            Ok(()) => Box::pin(self.inner.call(request)),
            Err(refusal) => Box::pin(std::future::ready(Ok(refusal.into_http()))),
        }
    }
}
