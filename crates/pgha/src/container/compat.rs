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
use names::{LEGACY_VARIABLES, Mapping};
use node::{Node, member_address};

/// pgha's own discovery variables. Setting one overrides the legacy ones.
const NATIVE_DISCOVERY_VARIABLES: [&str; 4] =
    ["PGHA_PEERS", "PGHA_JOIN", "PGHA_DISCOVER", "PGHA_CONFIG"];

/// The configuration derived from PostDock or docker-pgrepl variables.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Compat {
    /// Replacements for the legacy variables. Values set by the user take precedence.
    pub(super) variables: BTreeMap<&'static str, String>,
    /// Parameters of PostgreSQL.
    pub(super) parameters: Vec<(String, String)>,
    /// The password that all nodes of the cluster share.
    pub(super) password: String,
    /// The shared password's variable, if this node forms the cluster with its public default.
    pub(super) public_secret_variable: Option<&'static str>,
    /// This node forms the cluster, and all others join it.
    is_first: bool,
    /// Hosts of other nodes.
    peers: Vec<String>,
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
    pub(super) generates_password: bool,
    warnings: Vec<String>,
}

/// Returns the legacy variables that may also be given as `NAME_FILE`. Empty unless this is a
/// legacy container.
pub(super) fn file_variable_names(variables: &Variables) -> Vec<&'static str> {
    let names = || variables.iter().map(|(name, _)| name);
    let is_there = |name: &str| {
        names().any(|given| given == name || given.strip_suffix("_FILE") == Some(name))
    };
    let is_legacy = node::is_postdock(is_there) || node::is_pgrepl(names());
    let names = LEGACY_VARIABLES.into_iter().filter(|_| is_legacy);
    names.map(|(name, _)| name).collect()
}

impl Compat {
    /// Reads the legacy variables. Returns `None` if the container has none.
    pub(super) fn detect(variables: &Variables) -> anyhow::Result<Option<Self>> {
        let host = hostname::get().unwrap_or_default();
        let node = Node {
            variables,
            host: &host.to_string_lossy(),
            resolve: &node::resolve,
        };
        let found = Self::read(&node)?;
        for warning in found.iter().flat_map(|compat| &compat.warnings) {
            eprintln!("pgha: {warning}");
        }
        Ok(found)
    }

    /// Returns true if `CONFIGS` asks for synchronous standbys. Otherwise the legacy images
    /// replicate asynchronously.
    pub(super) fn is_synchronous(&self) -> bool {
        let mut parameters = self.parameters.iter();
        parameters.any(|(name, value)| name == "synchronous_standby_names" && !value.is_empty())
    }

    fn read(node: &Node<'_>) -> anyhow::Result<Option<Self>> {
        let mut compat = Self::default();
        if node::is_postdock(|name| node.var(name).is_some()) {
            compat.read_postdock(node)?;
        } else if node::is_pgrepl(node.variables.iter().map(|(name, _)| name)) {
            compat.read_pgrepl(node);
        } else {
            return Ok(None);
        }
        for (name, meaning) in LEGACY_VARIABLES {
            let Some(value) = node.var(name) else {
                continue;
            };
            match meaning {
                Mapping::Alias(own) => drop(compat.variables.insert(own, value)),
                Mapping::Ignored(why) => compat.warn(format!("{name} has no effect: {why}")),
                Mapping::Handled => {}
            }
        }
        let is_given = |name: &&str| node.variables.get(name).is_some();
        if NATIVE_DISCOVERY_VARIABLES.iter().any(is_given) {
            if !compat.no_load_balance.is_empty() {
                compat.warn(format!(
                    "the hosts and weights in BACKENDS have no effect when any of these is set: {}",
                    NATIVE_DISCOVERY_VARIABLES.join(", ")
                ));
            }
            return Ok(Some(Self {
                variables: compat.variables,
                parameters: compat.parameters,
                warnings: compat.warnings,
                ..Self::default()
            }));
        }
        compat.configure_discovery(node)?;
        Ok(Some(compat))
    }

    /// Sets this node's advertised address, and how it finds the other nodes.
    fn configure_discovery(&mut self, node: &Node<'_>) -> anyhow::Result<()> {
        let mut address = node.network_name();
        if self.is_first {
            address = address.or_else(|| node.address());
            ensure!(
                address.is_some(),
                "pgha: {} has no address that other nodes can reach: set CLUSTER_NODE_NETWORK_NAME",
                node.host
            );
        } else {
            let others: Vec<String> = self
                .peers
                .iter()
                .map(|other| member_address(other))
                .collect();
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
        if self.password == default {
            self.public_secret_variable = self.is_first.then_some(name);
            self.warn(format!(
                "{name}, which authenticates the nodes to each other, has its publicly known \
                 default value: set the same new value on all nodes"
            ));
        }
        if self.role.is_none() {
            let cluster = self.variables.entry("PGHA_CLUSTER");
            cluster.or_insert_with(|| postdock::DEFAULT_CLUSTER.to_owned());
        }
        if let Some(address) = address {
            self.variables
                .insert("PGHA_ADVERTISE", member_address(&address));
        }
        Ok(())
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(text.into());
    }
}

#[cfg(test)]
mod tests;
