//! The gRPC port. A dedicated thread serves the members' connections and answers lease renewals
//! itself. The core runtime serves operators' connections. Both pass every other call to the runtime
//! that it belongs to.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use pgha_backup::BackupService;
use pgha_health::failover_drill::ReadinessService;
use pgha_major_upgrade::UpgradeService;
use pgha_node::access::{self, Authorized, IncomingConnection};
use pgha_node::context::Context;
use pgha_node::lease::LeaseSlot;
use pgha_proto::MESSAGE_BYTES_MAX;
use pgha_proto::v1::admin_server::AdminServer;
use pgha_proto::v1::backup_server::BackupServer;
use pgha_proto::v1::lease_server::LeaseServer;
use pgha_proto::v1::member_server::MemberServer;
use pgha_proto::v1::objects_server::ObjectsServer;
use pgha_proto::v1::operate_server::OperateServer;
use pgha_proto::v1::readiness_server::ReadinessServer;
use pgha_proto::v1::upgrade_server::UpgradeServer;
use pgha_raft::RaftService;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::Features;
use crate::dispatch::run_on;
use crate::services::{
    AdminService, MemberService, ObjectsService, OperateService, execute_on_leader,
};

/// Only used to close the connections of dead hosts; nothing waits for that.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const STREAMS_MAX: u32 = 256;
/// Connections that may wait to be served.
const WAITING_MAX: usize = 64;

/// The calls that run on the core runtime: those that decisions depend on, and those that an
/// operator needs in an outage. They must not block. All others run on the feature runtime.
const CORE_CALLS: &[&str] = &[
    "Raft/Append",
    "Raft/Vote",
    "Raft/PreVote",
    "Raft/InstallSnapshot",
    "Raft/Elect",
    "Member/Hello",
    "Member/Form",
    "Member/Rejoin",
    "Member/Watch",
    "Member/Release",
    "Admin/Status",
    "Admin/MemberStatus",
    "Admin/History",
    "Admin/Explain",
    "Admin/Switchover",
    "Admin/Failover",
    "Admin/Quorum",
    "Admin/RecoverQuorum",
    "Operate/Operations",
    "Operate/Settled",
    "Operate/Track",
];

/// Starts the thread. Must be called on the core runtime.
pub fn start(
    listener: TcpListener,
    context: &Arc<Context>,
    features: &Arc<Features>,
    raft: RaftService,
    lease: LeaseSlot,
) -> anyhow::Result<()> {
    let core = Handle::current();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let thread = std::thread::Builder::new().name("lease-grantor".to_owned());
    let routes = routes(context, features, raft, lease, &core);
    let (others, operators) = mpsc::channel(WAITING_MAX);
    context
        .node
        .supervise("gRPC server", serve(routes.clone(), operators));
    tokio::spawn(access::accept_local_connections(
        context.node.config.listeners.grpc,
        Arc::clone(&context.node.access),
        others.clone(),
    ));
    let access = Arc::clone(&context.node.access);
    let port = async move {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let (members, served) = mpsc::channel(WAITING_MAX);
        tokio::select! {
            served = serve(routes, served) => served.context("the gRPC server failed"),
            () = access::accept_connections(listener, access, core, members, others) => Ok(()),
        }
    };
    thread.spawn(move || {
        // If the kernel refuses, the thread runs as before.
        let _ = pgha_guard::request_low_latency();
        if let Err(error) = runtime.block_on(port) {
            tracing::error!("{error:#}");
            pgha_runtime::restart::exit(1);
        }
    })?;
    Ok(())
}

/// All services, each wrapped in the access check for its callers.
fn routes(
    context: &Arc<Context>,
    features: &Arc<Features>,
    raft: RaftService,
    lease: LeaseSlot,
    core: &Handle,
) -> Routes {
    let access = &context.node.access;
    let member = MemberServer::new(MemberService {
        context: Arc::clone(context),
        features: Arc::clone(features),
    });
    let admin = AdminServer::new(AdminService {
        context: Arc::clone(context),
        features: Arc::clone(features),
    });
    let operate = OperateServer::new(OperateService {
        context: Arc::clone(context),
        features: Arc::clone(features),
    });
    let upgrade = UpgradeServer::new(UpgradeService {
        node: Arc::clone(&context.node),
        submit: |node, request| Box::pin(execute_on_leader(node, request)),
    });
    let readiness = ReadinessServer::new(ReadinessService(Arc::clone(&features.health)));
    let objects = ObjectsServer::new(ObjectsService(Arc::clone(context)));
    let backup = BackupServer::new(BackupService {
        node: Arc::clone(&context.node),
        backups: features.backups.clone(),
    });
    let member = member.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let admin = admin.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let operate = operate.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let others = Routes::new(Authorized::new(raft.server(), access))
        .add_service(Authorized::new(member, access))
        .add_service(Authorized::new(admin, access))
        .add_service(Authorized::new(operate, access))
        .add_service(Authorized::new(upgrade, access))
        .add_service(Authorized::new(readiness, access))
        .add_service(Authorized::new(objects, access))
        .add_service(Authorized::new(backup, access));
    let others = others.into_axum_router();
    let runtimes = (core.clone(), features.runtime.clone());
    let others = others.layer(middleware::from_fn_with_state(runtimes, dispatch));
    Routes::from(others).add_service(Authorized::new(LeaseServer::new(lease), access))
}

async fn dispatch(
    State((core, features)): State<(Handle, Handle)>,
    request: Request,
    next: Next,
) -> Response {
    let call = request.uri().path().trim_start_matches("/pgha.v1.");
    let is_core = CORE_CALLS.contains(&call);
    run_on(if is_core { &core } else { &features }, request, next).await
}

async fn serve(
    routes: Routes,
    connections: mpsc::Receiver<std::io::Result<IncomingConnection>>,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .max_concurrent_streams(STREAMS_MAX)
        .add_routes(routes)
        .serve_with_incoming(ReceiverStream::new(connections))
        .await
}
