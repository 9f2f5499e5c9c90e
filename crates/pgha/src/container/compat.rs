//! Compatibility with the environment variables of PostDock and docker-pgrepl
//! (deploy/compose/README.md). They are mapped to this image's variables; anything more involved
//! has a submodule.

mod backends;
mod bootstrap;
mod ctl;
mod names;
mod node;
mod postdock;
mod startup_tasks;
pub(super) mod tools;

use std::collections::BTreeMap;

use anyhow::ensure;
use pgha_core::membership::VOTERS_MAX;

use super::variables::Variables;
use names::{Meaning, NAMES};
use node::{Node, at_port};

/// pgha's own discovery variables. Setting one overrides the legacy ones.
const OWN_WAYS: [&str; 4] = ["PGHA_PEERS", "PGHA_JOIN", "PGHA_DISCOVER", "PGHA_CONFIG"];

/// The configuration derived from PostDock or docker-pgrepl variables.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Older {
    /// Replacements for the legacy variables. Values set by the user take precedence.
    pub(super) variables: BTreeMap<&'static str, String>,
    /// Parameters of PostgreSQL.
    pub(super) parameters: Vec<(String, String)>,
    /// The password that all nodes of the cluster share.
    pub(super) password: String,
    /// The shared password's variable, if it is unset although this node forms the cluster and has
    /// a superuser password. Its default is public.
    pub(super) lacks: Option<&'static str>,
    /// This node forms the cluster, and all others join it.
    is_first: bool,
    /// Hosts of other nodes.
    others: Vec<String>,
    /// The node that this one streams from, possibly a replica.
    upstream: Option<String>,
    priority: Option<String>,
    /// The tag that `BACKENDS` asks for, by host.
    no_load_balance: BTreeMap<String, bool>,
    /// `PRIMARY` or `STANDBY`, for a node of docker-pgrepl.
    role: Option<String>,
    /// SQL for the first primary, which creates the roles that PostDock users log in as.
    sql: Option<String>,
    /// True if the node may start without a superuser password.
    pub(super) draws_password: bool,
    remarks: Vec<String>,
}

/// Returns the legacy variables that may also be given as `NAME_FILE`. Empty unless this is a
/// legacy container.
pub(super) fn names_in_files(variables: &Variables) -> Vec<&'static str> {
    let names = || variables.iter().map(|(name, _)| name);
    let is_there = |name: &str| {
        names().any(|given| given == name || given.strip_suffix("_FILE") == Some(name))
    };
    let is_older = node::is_of_postdock(is_there) || node::is_of_pgrepl(names());
    let names = NAMES.into_iter().filter(|_| is_older);
    names.map(|(name, _)| name).collect()
}

impl Older {
    /// Reads the legacy variables. Returns `None` if the container has none.
    pub(super) fn of(variables: &Variables) -> anyhow::Result<Option<Self>> {
        let host = hostname::get().unwrap_or_default();
        let node = Node {
            variables,
            host: &host.to_string_lossy(),
            resolve: &node::resolve,
        };
        let found = Self::read(&node)?;
        for remark in found.iter().flat_map(|older| &older.remarks) {
            eprintln!("pgha: {remark}");
        }
        Ok(found)
    }

    fn read(node: &Node<'_>) -> anyhow::Result<Option<Self>> {
        let mut older = Self::default();
        if node::is_of_postdock(|name| node.given(name).is_some()) {
            older.read_postdock(node)?;
        } else if node::is_of_pgrepl(node.variables.iter().map(|(name, _)| name)) {
            older.read_pgrepl(node);
        } else {
            return Ok(None);
        }
        for (name, meaning) in NAMES {
            let Some(value) = node.given(name) else {
                continue;
            };
            match meaning {
                Meaning::Is(own) => drop(older.variables.insert(own, value)),
                Meaning::Gone(why) => older.remark(format!("{name} has no effect: {why}")),
                Meaning::Read => {}
            }
        }
        let is_given = |name: &&str| node.variables.get(name).is_some();
        if OWN_WAYS.iter().any(is_given) {
            if !older.no_load_balance.is_empty() {
                older.remark(format!(
                    "the hosts and weights in BACKENDS have no effect beside {}",
                    OWN_WAYS.join(", ")
                ));
            }
            return Ok(Some(Self {
                variables: older.variables,
                parameters: older.parameters,
                remarks: older.remarks,
                ..Self::default()
            }));
        }
        older.find(node)?;
        Ok(Some(older))
    }

    /// Sets this node's advertised address, and how it finds the other nodes.
    fn find(&mut self, node: &Node<'_>) -> anyhow::Result<()> {
        let mut address = node.network_name();
        if self.is_first {
            address = address.or_else(|| node.address());
            ensure!(
                address.is_some(),
                "pgha: {} has no address by which other nodes reach it: give CLUSTER_NODE_NETWORK_NAME",
                node.host
            );
        } else {
            let others: Vec<String> = self.others.iter().map(|other| at_port(other)).collect();
            let others = others.join(",");
            if self.role.is_some() {
                // All containers may have new addresses after a restart. A discovery name is
                // resolved again, and with fewer members than expected it never forms a new
                // cluster.
                self.variables.insert("PGHA_DISCOVER", others);
                self.variables.insert("PGHA_EXPECT", VOTERS_MAX.to_string());
            } else {
                self.variables.insert("PGHA_JOIN", others);
            }
        }
        let (name, default) = match self.role {
            Some(_) => ("PGREPL_TOKEN", postdock::DEFAULT_TOKEN),
            None => ("REPLICATION_PASSWORD", postdock::DEFAULT_PASSWORD),
        };
        let is_given = |name: &str| node.given(name).is_some();
        if self.is_first && !is_given(name) && is_given("POSTGRES_PASSWORD") {
            self.lacks = Some(name);
        } else if self.password == default {
            self.remark(format!(
                "everybody knows the default of {name}, by which the nodes prove themselves to each other: give all of them \
                 another one"
            ));
        }
        if self.role.is_none() {
            let cluster = self.variables.entry("PGHA_CLUSTER");
            cluster.or_insert_with(|| postdock::DEFAULT_CLUSTER.to_owned());
        }
        if let Some(address) = address {
            self.variables.insert("PGHA_ADVERTISE", at_port(&address));
        }
        Ok(())
    }

    fn remark(&mut self, text: impl Into<String>) {
        self.remarks.push(text.into());
    }
}

#[cfg(test)]
mod tests;
