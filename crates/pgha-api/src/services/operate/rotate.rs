//! Rotates the cluster's secret online. All members accept both secrets, then all use the new one,
//! then all drop the old one. No step begins before every member has finished the previous one.

mod probe;

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::operation::{Lock, Record};
use pgha_core::{ClusterState, MemberName};
use pgha_node::access::SecretFile;
use pgha_node::context::Joined;
use pgha_node::operations::requested;
use pgha_node::operations::task::{Cancelable, Task};
use pgha_node::rpc::progress::{
    ProgressSender, ProgressStream, progress_response, send_outcome, send_progress,
};
use pgha_node::rpc::{RpcResult, with_leader};
use pgha_proto::v1;
use pgha_proto::v1::member_client::MemberClient;
use pgha_proto::v1::order_request::Change;
use pgha_proto::v1::outcome::Kind;
use pgha_tls::{ClusterSecret, Secrets};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::{OperateService, known_member};
use probe::{MemberSecrets, RotationStage, RotationStep, probe_secrets};

const PROGRESS_MAX: usize = 32;
/// Limit for one member to write the file.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the outcome to reach the operator.
const OUTCOME_DELIVERY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn rotate(
    service: &OperateService,
    request: v1::RotateSecretRequest,
) -> RpcResult<ProgressStream> {
    let refused = Status::failed_precondition;
    let context = &service.context;
    let node = &service.context.node;
    let joined = node.require_joined()?;
    let state = joined.raft.state().borrow().state.clone();
    if context.node.access.fingerprints().is_empty() {
        let why = "this member has no cluster secret: see `pgha secret new`";
        return Err(refused(why.to_owned()));
    }
    let without: BTreeSet<MemberName> = request.without.iter().cloned().map(MemberName).collect();
    for name in &without {
        known_member(&state, name.to_string())?;
    }
    if without.contains(&context.node.config.name) {
        let me = &context.node.config.name;
        return Err(refused(format!(
            "cannot exclude {me}, which is handling this request: connect to a different member"
        )));
    }
    let found = probe_secrets(service, joined, &state, &without).map_err(refused)?;
    let file = SecretFile::of(&context.node.config).map_err(refused)?;
    let secrets = file.read().map_err(refused)?;
    let new = match found.stage(state.next_secret.as_ref()) {
        RotationStage::Settled => ClusterSecret::generate(),
        RotationStage::InProgress(mark) => {
            match secrets.all().find(|secret| secret.fingerprint() == mark) {
                Some(new) => new.clone(),
                None => return forward(joined, &found, &mark, request).await,
            }
        }
        RotationStage::Manual(name) => {
            return Err(refused(format!(
                "the secrets on {name} differ from the other members' because of a manual change: \
                 finish that change first; see `pgha-ctl secret status`"
            )));
        }
    };
    let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
    if request.dry_run {
        let names = found.members.iter().map(|(name, _)| name.as_str());
        let names = names.collect::<Vec<_>>().join(", ");
        let text = format!("would rotate the cluster secret on {names}, in three steps");
        send_outcome(&sender, Kind::Done, text).await;
        return Ok(progress_response(receiver));
    }
    let title = format!("rotation of the cluster secret to {}", new.fingerprint());
    let record = Record {
        locks: [Lock::Secret].into(),
        ..requested(&request.by).record("secret_rotate", &title)
    };
    let task = Task::start(node, record, Cancelable::No).await?;
    // If this member has only the new secret, no member needs the old one any more.
    let old = secrets.all().find(|secret| **secret != new);
    let old = old.unwrap_or(&new).clone();
    let rotation = Rotation {
        service: service.clone(),
        file,
        old,
        new,
        without,
    };
    tokio::spawn(async move {
        task.run(&sender, rotation.run(request.by, &sender)).await;
        // The connection that carries the progress may have been authenticated with the old secret.
        tokio::time::sleep(OUTCOME_DELIVERY_DELAY).await;
        rotation.reload_secrets();
    });
    Ok(progress_response(receiver))
}

/// Forwards the request to a member that has the new secret, to resume the rotation.
async fn forward(
    joined: &Joined,
    found: &MemberSecrets,
    mark: &String,
    request: v1::RotateSecretRequest,
) -> RpcResult<ProgressStream> {
    let has_it = found.members.iter().find(|(_, marks)| marks.contains(mark));
    let has_it = has_it.ok_or_else(|| Status::not_found("no member has the new secret"))?;
    joined.relay(&has_it.0, request).await
}

struct Rotation {
    service: OperateService,
    file: SecretFile,
    old: ClusterSecret,
    new: ClusterSecret,
    without: BTreeSet<MemberName>,
}

impl Rotation {
    fn reload_secrets(&self) {
        let secrets = self.file.read();
        let used = secrets.and_then(|secrets| self.service.context.node.use_secrets(&secrets));
        used.unwrap_or_else(|why| {
            tracing::warn!("could not reload the cluster secret, keeping the previous one: {why}");
        });
    }

    async fn run(&self, by: String, sender: &ProgressSender) -> Result<String, String> {
        let node = &self.service.context.node;
        let joined = node.require_joined();
        let joined = joined.map_err(|refusal| refusal.message().to_owned())?;
        let me = &self.service.context.node.config.name;
        let mark = self.new.fingerprint();
        if joined.raft.state().borrow().state.next_secret.as_ref() != Some(&mark) {
            let operation = v1::OrderRequest {
                by,
                change: Some(Change::RotateSecret(mark.clone())),
                ..v1::OrderRequest::default()
            };
            let announced = with_leader(|| super::execute_on_leader(node, operation.clone())).await;
            announced.map_err(|status| status.message().to_owned())?;
        }
        for step in RotationStep::ALL {
            let state = joined.raft.state().borrow().state.clone();
            let mut found = probe_secrets(&self.service, joined, &state, &self.without)?;
            if step == RotationStep::Drop {
                // This member keeps accepting the old secret until the outcome is delivered.
                found.members.rotate_left(1);
            }
            for (name, marks) in found.members {
                if step.is_done(&marks, &mark) {
                    continue;
                }
                let secrets = step.secrets(&self.old, &self.new);
                if name == *me {
                    self.file.save(&secrets)?;
                    if step != RotationStep::Drop {
                        self.service.context.node.use_secrets(&secrets)?;
                    }
                } else {
                    let given = self.send_secrets(joined, &state, &name, &secrets).await;
                    given.map_err(|why| self.manual_hint(step, &name, &why))?;
                }
                send_progress(sender, format!("{name} {}", step.describe()));
            }
        }
        let left_out: Vec<&str> = self.without.iter().map(MemberName::as_str).collect();
        let left_out = match left_out.is_empty() {
            true => String::new(),
            false => format!(
                "; to let {} rejoin, copy {} there from {me}",
                left_out.join(", "),
                self.file.path().display()
            ),
        };
        Ok(format!(
            "the cluster secret was rotated to {mark} and the old one is no longer accepted: create new identities{left_out}"
        ))
    }

    async fn send_secrets(
        &self,
        joined: &Joined,
        state: &ClusterState,
        name: &MemberName,
        secrets: &Secrets,
    ) -> Result<(), String> {
        let member = state.members.get(name).ok_or("no longer a member")?;
        let dialer = self
            .service
            .context
            .node
            .access
            .strict_dialer()
            .ok_or("no cluster secret is configured")?;
        let store_id = Some(member.store_id.clone());
        let request = v1::TakeSecretsRequest {
            identity: Some(joined.raft.identity_to(member.raft_id, store_id)),
            secrets: secrets.text().to_string(),
        };
        let takes = async {
            let channel = pgha_runtime::net::open(&dialer, &member.addresses.raft).await?;
            let taken = MemberClient::new(channel).take_secrets(request).await;
            taken
                .map_err(|refusal| refusal.message().to_owned())
                .map(drop)
        };
        let taken = timeout(SEND_TIMEOUT, takes).await;
        taken.unwrap_or_else(|_| Err("the request timed out".to_owned()))
    }

    /// What an operator can do where a member cannot write its file.
    fn manual_hint(&self, step: RotationStep, name: &MemberName, why: &str) -> String {
        let (me, file) = (
            &self.service.context.node.config.name,
            self.file.path().display(),
        );
        let instruction = match step {
            RotationStep::Accept | RotationStep::Use => {
                format!("copy the contents of {file} on {me} into that member's secret file")
            }
            RotationStep::Drop => "delete the second line of that member's secret file".to_owned(),
        };
        format!(
            "could not update the secret on {name}: {why}; {instruction}, then run this command again to resume"
        )
    }
}
