//! Tunnels a local socket to the PostgreSQL socket of another member. A shadow instance therefore
//! needs no port, password or HBA rule: the sidecars authenticate each other with the cluster's
//! certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use pgha_core::MemberName;
use pgha_data::config::{Conninfo, replication_options};
use pgha_data::files::blocking_io;
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use pgha_node::rpc::tunnel::{CHUNK_BYTES, CHUNKS_IN_FLIGHT, RemoteStream, bytes, receive, send};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_postgres::{Session, SessionOptions};
use pgha_proto::v1;
use pgha_proto::v1::upgrade_client::UpgradeClient;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::relay::{Relay, Streams};
use crate::sql::sender_options;
use crate::work_dir::{QUERY_TIMEOUT, catalog_archive_path, shadow_location};
use crate::{catalog_archive, shadow};

/// The port in the name of the tunnel's socket, which is next to the shadow instance's.
pub(crate) const PORT: u16 = 3;
const CATALOG_ARCHIVE: &str = "parcel";

/// Which of a member's PostgreSQL instances a tunnel leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TunnelTarget {
    Data,
    Shadow,
}

impl TunnelTarget {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Shadow => "twin",
        }
    }

    fn socket(self, server: &LocalPostgres) -> PathBuf {
        let (directory, port) = match self {
            Self::Data => (
                server.layout.socket_dir.clone(),
                server.config.postgres.listen.port(),
            ),
            Self::Shadow => (shadow_location(server).run_dir, shadow::PORT),
        };
        directory.join(format!(".s.PGSQL.{port}"))
    }
}

/// A tunnel to a member's PostgreSQL socket. Dropping it closes all its connections.
pub(crate) struct Tunnel {
    pub(crate) options: SessionOptions,
    pub(crate) streams: Arc<Streams>,
    _task: JoinSet<()>,
}

impl Tunnel {
    /// Opens a tunnel. `major` is the version of the PostgreSQL at its far end.
    pub(crate) fn open(
        node: &Arc<Node>,
        server: &LocalPostgres,
        (member, target): (&MemberName, TunnelTarget),
        major: u32,
    ) -> anyhow::Result<Self> {
        let location = shadow_location(server);
        let path = location.run_dir.join(format!(".s.PGSQL.{PORT}"));
        let listener = blocking_io(|| {
            location.create()?;
            let _absent = std::fs::remove_file(&path);
            UnixListener::bind(&path).with_context(|| path.display().to_string())
        })?;
        let streams = Arc::<Streams>::default();
        let (node, member, shared_streams) =
            (Arc::clone(node), member.clone(), Arc::clone(&streams));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let (node, member, shared_streams) = (
                    Arc::clone(&node),
                    member.clone(),
                    Arc::clone(&shared_streams),
                );
                connections.spawn(async move {
                    if let Err(error) =
                        forward_connection(&node, (&member, target), stream, &shared_streams).await
                    {
                        tracing::debug!(%member, "shadow instance connection closed: {error:#}");
                    }
                });
            }
        });
        let options = SessionOptions {
            socket_dir: location.run_dir,
            port: PORT,
            major,
            ..server.session_options()
        };
        Ok(Self {
            options,
            streams,
            _task: task,
        })
    }

    pub(crate) async fn session(&self) -> anyhow::Result<Session> {
        Ok(Session::connect(&self.options, QUERY_TIMEOUT).await?)
    }

    /// The connection string for a standby that streams through the tunnel.
    pub(crate) fn primary_conninfo(&self) -> anyhow::Result<Conninfo> {
        self.conninfo(&replication_options(self.options.major, "5s"))
    }

    /// The connection string for a subscription through the tunnel.
    pub(crate) fn subscription_conninfo(&self, database: &str) -> anyhow::Result<Conninfo> {
        let options = sender_options(self.options.major, true);
        Ok(self.conninfo(&options)?.with("dbname", database)?)
    }

    fn conninfo(&self, options: &str) -> anyhow::Result<Conninfo> {
        Ok(Conninfo::new()
            .with("host", &self.options.socket_dir.to_string_lossy())?
            .with("port", &PORT.to_string())?
            .with("user", SIDECAR_ROLE)?
            .with("application_name", "pgha upgrade")?
            .with("options", options)?)
    }
}

async fn forward_connection(
    node: &Node,
    (member, target): (&MemberName, TunnelTarget),
    stream: UnixStream,
    streams: &Streams,
) -> anyhow::Result<()> {
    let ((read, write), relay) = (stream.into_split(), Relay::new(streams));
    let (sender, mut receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let relay_requests = async {
        let _ended = relay.forward_requests(read, sender.clone()).await;
    };
    if *member == node.config.name {
        let server = node.server.as_ref().context("a witness has no data")?;
        let (answers, mut requests) = UnixStream::connect(target.socket(server))
            .await?
            .into_split();
        let write_requests = async {
            while let Some(v1::RemoteBytes { data, .. }) = receiver.recv().await {
                requests.write_all(&data).await?;
            }
            Ok::<_, std::io::Error>(())
        };
        tokio::select! {
            () = relay_requests => {}
            _ = write_requests => {}
            _ = relay.forward_replies(answers, write) => {}
        }
        return Ok(());
    }
    let answers = open_stream(node, (member, target.as_str()), &sender, receiver).await?;
    let (received, replies) = tokio::io::duplex(CHUNK_BYTES);
    tokio::select! {
        () = relay_requests => {}
        _ = async { tokio::join!(receive(answers, received), relay.forward_replies(replies, write)) } => {}
    }
    Ok(())
}

/// Downloads the subscriber's catalog archive. Truncation is detected when the archive is read.
pub(crate) async fn fetch_catalog_archive(
    node: &Node,
    subscriber: &MemberName,
    to: &Path,
) -> anyhow::Result<()> {
    let file = tokio::fs::File::from_std(catalog_archive::create_empty(to)?);
    let (sender, receiver) = mpsc::channel(1);
    let answers = open_stream(node, (subscriber, CATALOG_ARCHIVE), &sender, receiver).await?;
    receive(answers, file).await;
    Ok(())
}

/// Opens a stream to the named resource on another member, which then receives everything sent on
/// `sender`.
async fn open_stream(
    node: &Node,
    (member, resource): (&MemberName, &str),
    sender: &mpsc::Sender<v1::RemoteBytes>,
    receiver: mpsc::Receiver<v1::RemoteBytes>,
) -> anyhow::Result<Streaming<v1::RemoteBytes>> {
    let joined = node
        .joined()
        .context("this member has not joined a cluster yet")?;
    let other = joined.connect_to_member(member).await?;
    let first = v1::RemoteBytes {
        identity: Some(other.identity),
        arguments: vec![resource.to_owned()],
        data: Vec::new(),
    };
    sender.send(first).await?;
    let mut client = UpgradeClient::new(other.channel);
    Ok(client
        .reach(ReceiverStream::new(receiver))
        .await?
        .into_inner())
}

/// Connects another member's tunnel to a local PostgreSQL, or sends it the catalog archive.
pub(crate) async fn serve(
    server: &LocalPostgres,
    arguments: &[String],
    requests: Streaming<v1::RemoteBytes>,
) -> Result<Response<RemoteStream>, Status> {
    let unavailable = |error: std::io::Error| Status::unavailable(error.to_string());
    if arguments == [CATALOG_ARCHIVE] {
        let file = tokio::fs::File::open(catalog_archive_path(server)).await;
        return Ok(bridge(
            requests,
            file.map_err(unavailable)?,
            tokio::io::sink(),
        ));
    }
    let is_requested = |target: &TunnelTarget| arguments == [target.as_str()];
    let target = [TunnelTarget::Data, TunnelTarget::Shadow]
        .into_iter()
        .find(is_requested);
    let target =
        target.ok_or_else(|| Status::invalid_argument("expected `data`, `twin` or `parcel`"))?;
    let stream = UnixStream::connect(target.socket(server)).await;
    let (read, write) = stream.map_err(unavailable)?.into_split();
    Ok(bridge(requests, read, write))
}

fn bridge(
    requests: Streaming<v1::RemoteBytes>,
    read: impl AsyncRead + Unpin + Send + 'static,
    write: impl AsyncWrite + Unpin + Send + 'static,
) -> Response<RemoteStream> {
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::spawn(async move {
        let sends = async move { send(read, &sender, |data| Ok(bytes(data))).await };
        tokio::join!(receive(requests, write), sends);
    });
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}
