//! The gRPC service for backups and restores. The primary takes a backup itself or delegates it to
//! a replica.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use pgha_core::operation::{OutcomeKind, Record};
use pgha_core::{MemberKind, MemberName};
use pgha_node::access;
use pgha_node::context::Node;
use pgha_node::operations::requested;
use pgha_node::operations::task::{Cancelable, Task};
use pgha_node::rpc::RpcResult;
use pgha_node::rpc::progress::{ProgressStream, progress_response, send_progress, send_result};
use pgha_node::rpc::tunnel::RemoteStream;
use pgha_proto::v1;
use pgha_proto::v1::backup_client::BackupClient;
use pgha_proto::v1::backup_server::Backup;
use pgha_proto::v1::run_backup_request::What;
use pgha_tls::Role;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::repository::check;
use crate::repository::ownership::{update_record, wait_until_archiving};
use crate::repository::remote;
use crate::restore::accept;
use crate::restore::preview;
use crate::schedule::create::{self, Plan, RemotePrimary};
use crate::schedule::restore_test;
use crate::{Backups, BoxedProgressFn, list, message, tasks};

/// Buffered progress messages: more than an operator reads while one is in transit.
const PROGRESS_MAX: usize = 256;

/// A change of primary may just be under way.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Serves `Backup`.
#[derive(Clone)]
pub struct BackupService {
    pub node: Arc<Node>,
    /// None without a repository.
    pub backups: Option<Arc<Backups>>,
}

impl BackupService {
    fn backups(&self) -> Result<&Arc<Backups>, Status> {
        let name = &self.node.config.name;
        self.backups.as_ref().ok_or_else(|| {
            Status::failed_precondition(format!(
                "{name} has no backup repository: set backup.repository on every member"
            ))
        })
    }

    /// A witness needs no access to the repository.
    async fn list_on_data_member(
        &self,
        request: v1::ListBackupsRequest,
    ) -> RpcResult<v1::ListBackupsReply> {
        let joined = self.node.require_joined()?;
        let view = joined.raft.state().borrow().clone();
        let reports = joined.latest_reports();
        let found = view.state.members.iter().find(|(name, member)| {
            member.kind == MemberKind::Data && reports.report(name).is_some()
        });
        let none = "no data member is reachable: see `pgha-ctl status`";
        let (name, _) = found.ok_or_else(|| Status::failed_precondition(none))?;
        let peer = joined.connect_to_member(name).await?;
        let reply = BackupClient::new(peer.channel).list(request).await?;
        Ok(Response::new(reply.into_inner()))
    }

    /// The member that has to run the request, unless that is this one.
    async fn forward_target(
        &self,
        request: &v1::RunBackupRequest,
    ) -> Result<Option<MemberName>, Status> {
        let joined = self.node.require_joined()?;
        let me = &self.node.config.name;
        if !request.member.is_empty() {
            let name = MemberName(request.member.clone());
            return Ok(Some(name).filter(|name| name != me));
        }
        let is_of_primary = match request.what() {
            What::Backup | What::Check => request.primary.is_none(),
            What::Proof => self.node.server.is_none(),
            _ => false,
        };
        if !is_of_primary {
            return Ok(None);
        }
        let until = Instant::now() + PRIMARY_TIMEOUT;
        loop {
            let view = joined.raft.state().borrow().clone();
            if let Some(primary) = joined.latest_reports().primary(&view) {
                return Ok(Some(primary).filter(|name| name != me));
            }
            if Instant::now() >= until {
                let why = "no member is accepting writes: see `pgha-ctl status`";
                return Err(Status::failed_precondition(why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn forward(
        &self,
        name: &MemberName,
        request: v1::RunBackupRequest,
    ) -> RpcResult<ProgressStream> {
        if request.passed_on_by.is_some() {
            let why = "the primary has changed: try again in a moment";
            return Err(Status::unavailable(why));
        }
        self.node.require_joined()?.relay(name, request).await
    }
}

/// Records an operator's request. What one member delegates to another has no requester.
async fn start_task(
    node: &Arc<Node>,
    request: &v1::RunBackupRequest,
) -> Result<Option<Task>, Status> {
    let name = &node.config.name;
    let (kind, title) = match request.what() {
        _ if request.by.is_empty() => return Ok(None),
        What::Accept | What::FindWal | What::Place | What::Unspecified => return Ok(None),
        What::Backup => ("backup", format!("{} backup", request.kind)),
        What::Check => ("backup_check", "check of WAL archiving".to_owned()),
        What::Proof => ("backup_prove", format!("test restore on {name}")),
        What::Restore => (
            "restore",
            format!("restore to {} on {name}", request.target),
        ),
        What::GiveUp => (
            "restore_cancel",
            format!("removal of the restored data on {name}"),
        ),
    };
    let record = Record {
        members: [name.clone()].into(),
        ..requested(&request.by).record(kind, title.trim_start())
    };
    let cancelable = match request.what() {
        What::Restore | What::Backup | What::Check => Cancelable::Yes,
        _ => Cancelable::No,
    };
    Task::start(node, record, cancelable).await.map(Some)
}

/// Runs the request on this member, even if the caller disconnects.
async fn run(
    node: Arc<Node>,
    backups: Arc<Backups>,
    request: v1::RunBackupRequest,
    on_progress: BoxedProgressFn,
) -> Result<String> {
    let kind = Some(request.kind.as_str()).filter(|kind| !kind.is_empty());
    let kind = kind
        .map(str::parse)
        .transpose()
        .map_err(anyhow::Error::msg)?;
    let what = request.what();
    match (what, request.primary.zip(request.primary_data_dir)) {
        (What::Backup, None) => {
            let job = backups.queue_backup(&on_progress).await;
            check::ensure_stanza(&backups, &on_progress).await?;
            if request.resume_expiry {
                wait_until_archiving(&node, &backups, true).await?;
                update_record(&node, &backups, |record| record.keeps_other_history = false).await?;
            }
            create::take_backup(&node, &backups, job, kind, on_progress).await
        }
        (What::Backup, Some((primary, data_dir))) => {
            let remote = RemotePrimary { primary, data_dir };
            let plan = Plan {
                kind: kind.unwrap_or_default(),
                skips_expiry: request.skip_expiry,
            };
            create::take_backup_on_replica(&node, &backups, plan, &remote, on_progress).await
        }
        (What::Check, _) => {
            let is_operator = !request.by.is_empty();
            let text = list::check(&node, &backups, is_operator).await?;
            if is_operator {
                check::ask_other_members(&node, &backups, &on_progress).await?;
                list::check_continuity(&node, &backups, &on_progress).await?;
            }
            Ok(text)
        }
        (What::FindWal, _) => {
            let found = check::find_wal(&backups, Some(request.wal_file)).await;
            found.map(|()| String::new())
        }
        (What::Proof, _) => restore_test::run_restore_test(&node, &backups, on_progress).await,
        (What::GiveUp, _) => preview::cancel_restore(&node, &backups)
            .await
            .map_err(anyhow::Error::msg),
        (What::Restore | What::Accept | What::Place | What::Unspecified, _) => {
            bail!("this member does not recognize the requested backup operation")
        }
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type RunStream = ProgressStream;
    type RemoteStream = RemoteStream;

    async fn list(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> RpcResult<v1::ListBackupsReply> {
        if self.node.server.is_none() {
            let listed = self.list_on_data_member(*request.get_ref()).await;
            if listed.is_ok() || self.backups.is_none() {
                return listed;
            }
        }
        let (backups, joined) = (self.backups()?, self.node.require_joined()?);
        let listed = list::list(&self.node, backups, joined, request.into_inner());
        let listed = tasks::off_worker(listed).await;
        Ok(Response::new(listed.map_err(|why| {
            Status::failed_precondition(message(why))
        })?))
    }

    async fn run(&self, request: Request<v1::RunBackupRequest>) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.node.accept(request)?;
        if request.passed_on_by.is_none() {
            // Without a name, the request would pass for one that a member delegated.
            request.by = sender.audit_name(if request.by.is_empty() {
                "unknown"
            } else {
                &request.by
            });
        }
        if request.primary.is_some() {
            sender.require_member()?;
        }
        // Accepting data loss requires the admin role.
        if matches!(request.what(), What::Restore | What::GiveUp | What::Accept)
            || request.resume_expiry
        {
            sender.require_role(Role::Admin)?;
        }
        let until = Instant::now() + PRIMARY_TIMEOUT;
        while let Some(name) = self.forward_target(&request).await? {
            let forwarded = self.forward(&name, request.clone()).await;
            let is_final = |status: &Status| status.code() != Code::Unavailable;
            if request.passed_on_by.is_some()
                || Instant::now() >= until
                || forwarded.as_ref().err().is_none_or(is_final)
            {
                return forwarded;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let backups = Arc::clone(self.backups()?);
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let node = Arc::clone(&self.node);
        let progress_sender = sender.clone();
        let on_progress: BoxedProgressFn =
            Box::new(move |text| send_progress(&progress_sender, text));
        let task = start_task(&node, &request).await?;
        tasks::spawn(async move {
            if request.what() == What::Accept {
                return accept::run(&node, &backups, &request.by, &sender).await;
            }
            let is_delegated = request.primary.is_some();
            let swaps_data = request.what() == What::GiveUp && preview::placed::is_placed(&backups);
            let accepted = format!("{} accepted the request", node.config.name);
            let work = async {
                match request.what() {
                    What::Restore => {
                        preview::stage_restore(&node, &backups, &request, on_progress).await
                    }
                    _ => run(node, backups, request, on_progress)
                        .await
                        .map_err(message)
                        .into(),
                }
            };
            let outcome = if let Some(task) = task {
                task.run(&sender, work).await
            } else {
                if !is_delegated {
                    send_progress(&sender, accepted);
                }
                let outcome = tokio::select! {
                    outcome = work => outcome,
                    // The primary has canceled the backup, or is gone.
                    () = sender.closed(), if is_delegated => return,
                };
                send_result(&sender, None, outcome.clone(), None).await;
                outcome
            };
            if swaps_data && outcome.kind == OutcomeKind::Done {
                preview::placed::restart_sidecar();
            }
        });
        Ok(progress_response(receiver))
    }

    async fn remote(
        &self,
        request: Request<Streaming<v1::RemoteBytes>>,
    ) -> RpcResult<RemoteStream> {
        let sender = access::Sender::of(&request);
        sender.require_authenticated_member()?;
        let mut requests = request.into_inner();
        let first = requests.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("no command was sent"))?;
        let raft = &self.node.require_joined()?.raft;
        raft.check_sender(sender.names(), first.identity.as_ref())?;
        remote::serve(self.backups()?, &first.arguments, requests)
    }
}
