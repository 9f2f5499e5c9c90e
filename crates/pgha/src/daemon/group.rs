//! Starts the Raft group, writes the cluster's first entry, and starts the lease holder and
//! grantor, which use the group's voters.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_config::Config;
use pgha_core::command::{Adopted, Create};
use pgha_core::{Command, Reason, Secret, Source};
use pgha_node::context::Context;
use pgha_node::formation::MemberStartup;
use pgha_node::lease::{
    ElectorateWatch, Grants, HolderHandle, HolderThread, LeaseService, LeaseSlot,
};
use pgha_node::postgres::probe_source_addresses;
use pgha_raft::{Binding, InitializeError, RaftNode, RaftService, RoleView, Store};

use super::initial_settings::initial_settings;

const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
const CREATE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SOURCE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// This member's part in the Raft group.
pub(super) struct RaftGroup {
    pub(super) raft: Arc<RaftNode>,
    pub(super) binding: Binding,
}

impl RaftGroup {
    /// Starts Raft on a store that is bound to a cluster.
    pub(super) async fn start(
        store: &Store,
        service: &RaftService,
        entry: MemberStartup,
    ) -> anyhow::Result<Self> {
        let raft = RaftNode::start(store.clone(), entry.in_doubt, service).await?;
        let binding = store
            .binding()
            .context("the Raft store is not bound to a cluster")?;
        if entry.initialize {
            raft.initialize(&binding.members)
                .await
                .or_else(|error| match error {
                    InitializeError::NotPristine(_) => Ok(()),
                    other => Err(other),
                })?;
        }
        Ok(Self {
            raft: Arc::new(raft),
            binding,
        })
    }
}

/// The source, if the cluster forms as a standby cluster. Existing data decides the system
/// identifier, so that a wrong address cannot replace it.
async fn initial_source(config: &Config, data: Option<&Adopted>) -> Result<Option<Source>, String> {
    let (source, system_identifier) = match (config.source.clone(), data) {
        (source, Some(data)) if data.is_standby => {
            let unspecified = || Source {
                user: config.postgres.replication_user.clone(),
                ..Source::default()
            };
            (source.unwrap_or_else(unspecified), data.system_identifier)
        }
        (Some(source), None) => {
            let mut why = String::new();
            let mut answers = probe_source_addresses(&source).await.into_iter();
            let found = answers.find_map(|(address, answer)| {
                let answer = answer.map_err(|error| why = format!("{address}: {error}"));
                answer.ok()
            });
            (source, found.ok_or(why)?.history.system_identifier)
        }
        _ => return Ok(None),
    };
    Ok(Some(Source {
        system_identifier,
        ..source
    }))
}

/// Writes the cluster's first entry while this member is the Raft leader. Returns once the entry is
/// there.
pub(super) async fn create_cluster(raft: Arc<RaftNode>, context: Arc<Context>) {
    let (mut state, mut role) = (raft.state(), raft.role());
    while !state.borrow_and_update().state.is_created() {
        let is_leader = role.borrow_and_update().is_leader;
        if let (true, Some(agreed)) = (is_leader, context.formation.read_record()) {
            let binding = raft.store().binding();
            let Some(binding) = binding else { return };
            let config = &context.node.config;
            let is_adopted = agreed.adopted.is_some();
            let settings = initial_settings(config, agreed.level, is_adopted, agreed.parameters);
            let source = match initial_source(config, agreed.adopted.as_ref()).await {
                Ok(source) => source.map(Box::new),
                Err(why) => {
                    tracing::warn!(why, "cannot form the standby cluster yet");
                    (context.node.waiting).send_replace((Reason::SourceUnavailable, why));
                    tokio::time::sleep(SOURCE_RETRY_INTERVAL).await;
                    continue;
                }
            };
            let create = Create {
                cluster: binding.cluster,
                cluster_id: binding.cluster_id,
                generation: binding.generation,
                members: agreed.members,
                settings,
                replication_secret: Secret::new(format!("{:032x}", rand::random::<u128>())),
                adopted: agreed.adopted,
                source,
            };
            let created = raft.propose_at(agreed.level, Command::Create(create), CREATE_TIMEOUT);
            let (error, step) = (created.await.err(), "write the cluster's first Raft entry");
            let delay = context.node.findings.attempted(step, error.as_ref());
            if let Some(error) = error {
                let why = format!("could not {step}: {error}");
                context.node.waiting.send_replace((Reason::Forming, why));
                tokio::time::sleep(delay).await;
            }
        }
        tokio::select! {
            _ = tokio::time::timeout(CREATE_RETRY_INTERVAL, state.changed()) => {}
            Ok(()) = role.changed(), if !is_leader => {}
        }
    }
}

/// Both sides of the lease: grantor and holder.
pub(super) struct Lease {
    pub(super) grants: Arc<Grants>,
    pub(super) holder: HolderHandle,
}

impl Lease {
    /// Answers renewals, and is ready to send them.
    pub(super) fn start(
        context: &Context,
        store: &Store,
        group: &RaftGroup,
        slot: &LeaseSlot,
    ) -> anyhow::Result<Self> {
        let binding = &group.binding;
        let electorate = ElectorateWatch::new(store, group.raft.state());
        let grants = Grants::new(
            store.clone(),
            electorate,
            context.started,
            context.node.wake.clone(),
            (Arc::clone(&context.holder), Arc::clone(&context.gate)),
        );
        let grants = Arc::new(grants);
        tokio::spawn(catch_up(Arc::clone(&group.raft), Arc::clone(&grants)));
        let _ = slot.0.set(LeaseService {
            grants: Arc::clone(&grants),
            raft: Arc::clone(&group.raft),
        });
        let thread = HolderThread {
            name: context.node.config.name.clone(),
            nonce: context.node.nonce,
            raft_id: binding.raft_id,
            store_id: store.store_id(),
            cluster_id: binding.cluster_id.clone(),
            generation: binding.generation,
            agent_stall: context.node.config.agent_stall,
            grants: Arc::clone(&grants),
        };
        let (me, own) = (binding.raft_id, Arc::clone(&grants));
        store.watch_membership(move |log| {
            let has_others = log.voters.iter().flatten().any(|id| *id != me);
            own.set_has_other_voters(has_others);
        });
        let holder = thread.start().context("could not start the lease thread")?;
        Ok(Self { grants, holder })
    }
}

/// Notifies the grantor once this member has applied what a current Raft leader has committed;
/// until then it grants nothing. Does not wait for the agent, which may start later.
async fn catch_up(raft: Arc<RaftNode>, grants: Arc<Grants>) {
    let mut role = raft.role();
    if role.wait_for(RoleView::is_caught_up).await.is_ok() {
        let wait = raft.state().borrow().state.settings.start_wait();
        grants.set_caught_up(wait);
    }
}
