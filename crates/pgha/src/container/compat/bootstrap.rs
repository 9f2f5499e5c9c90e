//! Bootstrap: one node forms the cluster and the others join it. If that node lost its volume, the
//! others already have a cluster, so it searches for one before forming a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::MemberName;
use pgha_input::{SECRET_BYTES_MAX, read_text};
use pgha_node::peers::{HELLO_TIMEOUT, ask_peers};
use pgha_proto::v1;
use pgha_proto::v1::hello_reply::State;
use pgha_tls::{Dialer, Keyring, Secrets};
use tokio::net::TcpListener;

use super::Compat;
use super::node::{PORT, member_address};
use super::startup_tasks::StartupTasks;
use crate::container::variables::{MemberDir, Variables};

/// A file that the sidecar writes once it is a member.
const MEMBERS_FILE: &str = "members.json";
/// A cluster calls each of its members several times within this time.
const LISTEN_DURATION: Duration = Duration::from_secs(2);

/// The conclusion drawn from the other nodes' replies.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Join(String),
    Form,
    Wait(String),
}

type Replies = BTreeMap<MemberName, Option<v1::HelloReply>>;

/// Returns the addresses for joining a cluster, or none if this node should form it. Blocks until
/// that is certain.
fn find_join_addresses(
    listen: &str,
    secret: &Path,
    partners: Vec<String>,
) -> anyhow::Result<Vec<String>> {
    let secrets: Secrets = read_text(secret, SECRET_BYTES_MAX)?.parse()?;
    let keyring = Arc::new(Keyring::of(Some(&secrets), "new-node", None)?);
    let allow_plaintext = Arc::default();
    pgha_tls::set_default_dialer(Dialer::Member {
        keyring,
        allow_plaintext,
    });
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let found = runtime.block_on(discover_cluster(listen, &partners))?;
    Ok(found.map_or_else(Vec::new, |endpoint| {
        println!("pgha: joining the existing cluster at {endpoint}");
        std::iter::once(endpoint).chain(partners).collect()
    }))
}

async fn discover_cluster(listen: &str, partners: &[String]) -> anyhow::Result<Option<String>> {
    let port = TcpListener::bind(listen).await;
    let port = port.with_context(|| format!("pgha: could not listen on {listen}"))?;
    let mut callers = BTreeSet::new();
    let mut last_reason = String::new();
    loop {
        let _ = tokio::time::timeout(LISTEN_DURATION, record_callers(&port, &mut callers)).await;
        let endpoints = partners.iter().chain(&callers);
        let endpoints = endpoints.map(|endpoint| (MemberName(endpoint.clone()), endpoint.clone()));
        let replies = ask_peers(
            &endpoints.collect(),
            &v1::HelloRequest::default(),
            HELLO_TIMEOUT,
        )
        .await;
        match evaluate_replies(partners, &replies) {
            Verdict::Join(endpoint) => return Ok(Some(endpoint)),
            Verdict::Form => return Ok(None),
            Verdict::Wait(why) if why != last_reason => {
                println!("pgha: waiting to form a cluster: {why}");
                last_reason = why;
            }
            Verdict::Wait(_) => {}
        }
    }
}

/// Records the addresses that connect to this node. Never returns.
async fn record_callers(port: &TcpListener, callers: &mut BTreeSet<String>) {
    loop {
        if let Ok((_, address)) = port.accept().await {
            callers.insert(member_address(&address.ip().to_canonical().to_string()));
        }
    }
}

/// Decides whether to join, form or wait. To rule out an unseen cluster with a quorum, a majority
/// of the nodes must report that they belong to none.
fn evaluate_replies(partners: &[String], replies: &Replies) -> Verdict {
    let answers = replies.iter();
    let answers = answers.filter_map(|(endpoint, reply)| Some((endpoint, reply.as_ref()?)));
    let answers: Vec<_> = answers.collect();
    let is_member = |reply: &v1::HelloReply| reply.state() == State::Member;
    if let Some((endpoint, _)) = answers.iter().find(|(_, reply)| is_member(reply)) {
        return Verdict::Join(endpoint.to_string());
    }
    for (endpoint, reply) in &answers {
        let data = reply.data_directory.as_ref();
        let has_data = data.is_some_and(|data| data.system_identifier != 0);
        let why = match reply.state() {
            State::Nothing if has_data => {
                "has existing data: form the cluster from that node, or move its data away"
            }
            State::Nothing => continue,
            _ => "was a cluster member but has lost its Raft store",
        };
        return Verdict::Wait(format!("{endpoint} {why}"));
    }
    let is_silent = |endpoint: &&String| !answers.iter().any(|(known, _)| known.0 == **endpoint);
    let silent = partners.iter().filter(is_silent);
    let silent: Vec<&str> = silent.map(String::as_str).collect();
    let nodes = partners.len() + 1;
    if nodes - silent.len() > nodes / 2 {
        return Verdict::Form;
    }
    Verdict::Wait(format!(
        "too many nodes are unreachable to rule out an existing cluster: {}. Start them, or \
         remove nonexistent nodes from PARTNER_NODES",
        silent.join(", ")
    ))
}

impl Compat {
    /// Sets the variables that make the node form or join the cluster. Returns the tasks to run
    /// after startup.
    pub(in crate::container) fn configure_bootstrap(
        &self,
        variables: &mut Variables,
        member_dir: &MemberDir,
        secret: Option<&Path>,
    ) -> anyhow::Result<Option<StartupTasks>> {
        if !self.is_first && self.peers.is_empty() {
            return Ok(None);
        }
        let secret = secret.context(
            "pgha: PGHA_SECRET cannot be combined with PostDock or docker-pgrepl variables: use PGHA_SECRET_FILE",
        )?;
        let listen = variables.get("PGHA_LISTEN").map(str::to_owned);
        let listen = listen.unwrap_or_else(|| format!("0.0.0.0:{PORT}"));
        let port = listen.rsplit(':').next().and_then(|port| port.parse().ok());
        let mut endpoints: Vec<String> =
            self.peers.iter().map(|host| member_address(host)).collect();
        let is_member = member_dir.directory.join(MEMBERS_FILE).exists();
        if self.is_first {
            if !is_member {
                endpoints = find_join_addresses(&listen, secret, endpoints)?;
            }
            if !endpoints.is_empty() {
                variables.set_defaults([("PGHA_JOIN", endpoints.join(","))]);
            }
        }
        let makes_roles = endpoints.is_empty() || is_member;
        Ok(Some(StartupTasks {
            port: port.unwrap_or(PORT),
            directory: member_dir.directory.clone(),
            secret_file: secret.to_owned(),
            sql: self.sql.clone().filter(|_| makes_roles),
            no_load_balance: self.no_load_balance.clone(),
            join_addresses: if is_member { Vec::new() } else { endpoints },
            upstream: self.upstream.clone(),
            priority: self.priority.clone(),
            role: self.role.clone(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(answers: &[(&str, Option<State>)]) -> Verdict {
        let partners = answers.iter().map(|(endpoint, _)| (*endpoint).to_owned());
        let replies = answers.iter().map(|(endpoint, state)| {
            let reply = state.map(|state| v1::HelloReply {
                state: state.into(),
                ..v1::HelloReply::default()
            });
            (MemberName::from(*endpoint), reply)
        });
        evaluate_replies(&partners.collect::<Vec<_>>(), &replies.collect())
    }

    #[test]
    fn a_cluster_is_formed_only_if_no_other_can_exist() {
        let nothing = Some(State::Nothing);
        assert_eq!(verdict(&[]), Verdict::Form);
        assert_eq!(verdict(&[("b", nothing), ("c", None)]), Verdict::Form);
        let one = verdict(&[("b", nothing), ("c", Some(State::Member))]);
        assert_eq!(one, Verdict::Join("c".to_owned()));
        for unclear in [
            &[("b", None)][..],
            &[("b", None), ("c", None)],
            &[("b", nothing), ("c", None), ("d", None)],
            &[("b", nothing), ("c", Some(State::Lost))],
        ] {
            assert!(matches!(verdict(unclear), Verdict::Wait(_)), "{unclear:?}");
        }
    }
}
