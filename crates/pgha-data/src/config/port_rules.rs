//! `pg_hba.conf` rules for proxy clients, rewritten for their alias addresses.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use pgha_core::alias_address::{AliasMap, AliasRange, Block, Clients, POOLED};

use super::clients::LocalNetworks;
use super::hba_line::{HbaLine, elements};
use super::hba_lint::HbaError;

/// A role and a database that do not exist. A password request for them shows that PostgreSQL has
/// loaded the rules.
pub const PROBE: &str = "pgha_rules";

/// A part of `pg_hba.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortRules {
    /// The mapping from clients to alias addresses.
    pub aliases: Arc<AliasMap>,
    /// The lines.
    pub text: String,
}

/// Parsed user rules for TCP connections.
pub(super) struct HostRules<'a> {
    rules: Vec<(&'a str, HbaLine<'a>, Clients)>,
}

impl<'a> HostRules<'a> {
    pub(super) fn read(lines: &'a [String], own: &LocalNetworks) -> Result<Self, HbaError> {
        let mut rules = Vec::new();
        for line in lines {
            let malformed = |reason| HbaError::Malformed {
                line: line.clone(),
                reason,
            };
            if let Some(rule) = HbaLine::parse(line).map_err(malformed)? {
                let clients = rule.clients(own).map_err(malformed)?;
                rules.push((line.trim(), rule, clients));
            }
        }
        Ok(Self { rules })
    }

    /// Builds the rules for connections through the proxy. `others` is the method for clients that
    /// match no rule; `None` rejects them.
    pub(super) fn for_proxy(
        &self,
        turn: AliasRange,
        others: Option<ClientAuth>,
    ) -> Result<PortRules, HbaError> {
        let rules = || {
            let rules = self.rules.iter();
            rules.filter(|(_, rule, _)| rule.address.is_some())
        };
        let pooled = Clients::In(vec![POOLED.into()]);
        let all = rules().map(|(_, _, clients)| clients).chain([&pooled]);
        let aliases = AliasMap::new(turn, all).map_err(HbaError::TooMany)?;
        let mut lines = vec![
            "# Clients of the ports, by the addresses that stand in for them. Behind each line stands that of the users.".to_owned(),
            format!("host {PROBE} {PROBE} {} scram-sha-256", format_block(turn.network())),
        ];
        let mut admit = |block: Block, by: ClientAuth| {
            lines.push(format!("host all all {} {by}", format_block(block)));
            lines.push(format!(
                "host replication all {} {}",
                format_block(block),
                by.require_password()
            ));
        };
        for block in aliases.blocks_for(&pooled) {
            // Roles may have an MD5 or a SCRAM password.
            admit(block, others.unwrap_or_default().max(ClientAuth::Md5));
        }
        for (line, rule, clients) in rules() {
            let mut blocks = aliases.blocks_for(clients);
            // Also reject unidentified clients, which the rule might match.
            if rule.method.is("reject") && *clients != Clients::All {
                blocks.push(aliases.unknown());
            }
            let databases = rule.databases.raw;
            let each = blocks.into_iter().map(|block| {
                let rule = rule.render_with(databases, &format_block(block), rule.method.raw);
                format!("{rule} # {line}")
            });
            lines.extend(each);
        }
        if let Some(by) = others {
            let any_client = format_block(turn.network());
            lines.push(format!("host all all {any_client} {by}"));
            lines.push(format!(
                "host replication all {any_client} {}",
                by.require_password()
            ));
        }
        lines.push(format!(
            "host all,replication all {} reject",
            format_block(turn.network())
        ));
        Ok(PortRules {
            aliases: Arc::new(aliases),
            text: lines.join("\n") + "\n",
        })
    }

    /// Builds the rules for PostgreSQL's own port. Only local and replication connections may
    /// bypass the gate.
    pub(super) fn for_direct_port(&self, own: &LocalNetworks, direct: bool) -> Vec<String> {
        let mut lines = Vec::new();
        for (line, rule, clients) in &self.rules {
            if direct || rule.address.is_none() {
                lines.push((*line).to_owned());
                continue;
            }
            let databases = elements(rule.databases.raw);
            let (replication, others): (Vec<_>, Vec<_>) = databases
                .into_iter()
                .partition(|name| *name == "replication");
            if !replication.is_empty() {
                lines.push(rule.render_with(
                    "replication",
                    &rule.address_and_mask(),
                    rule.method.raw,
                ));
            }
            if others.is_empty() {
                continue;
            }
            let is_matched = |host: &&ipnet::IpNet| match clients {
                // The name may refer to this host.
                Clients::Named(_) => rule.method.is("reject"),
                clients => clients.contains(host.addr()),
            };
            let hosts: Vec<_> = own.hosts.iter().filter(is_matched).collect();
            let places = match hosts.len() == own.hosts.len() {
                true => vec!["samehost".to_owned()],
                false => hosts.into_iter().map(ToString::to_string).collect(),
            };
            let databases = others.join(",");
            let each = places.iter();
            lines.extend(each.map(|place| rule.render_with(&databases, place, rule.method.raw)));
        }
        lines
    }
}

fn format_block(Block(address, mask): Block) -> String {
    format!("{address} {mask}")
}

/// Returns true if the `pg_hba.conf` text has rules for this range of alias addresses.
pub fn has_turn(text: &str, turn: AliasRange) -> bool {
    text.contains(&format!(" {} reject", format_block(turn.network())))
}

/// How proxy clients authenticate if no user rule matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientAuth {
    /// With a SCRAM password.
    #[default]
    Scram,
    /// With an MD5 or a SCRAM password.
    Md5,
    /// No authentication: any client may connect as any user.
    Trust,
}

impl ClientAuth {
    /// The method for connections that must always authenticate: replaces trust with SCRAM.
    pub(crate) const fn require_password(self) -> Self {
        match self {
            Self::Trust => Self::Scram,
            other => other,
        }
    }

    const fn method(self) -> &'static str {
        match self {
            Self::Scram => "scram-sha-256",
            Self::Md5 => "md5",
            Self::Trust => "trust",
        }
    }
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.method())
    }
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Scram, Self::Md5, Self::Trust].into_iter();
        let found = all.find(|known| known.method() == text);
        found.ok_or_else(|| "expected scram-sha-256, md5 or trust".to_owned())
    }
}
