//! Translates `pg_hba.conf` rules into PgBouncer's HBA file. PostgreSQL cannot enforce them itself:
//! it sees only PgBouncer's connection, which is always encrypted and carries no client
//! certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pgha_core::clients::Clients;
use pgha_data::config::hba_line::{Field, HbaLine, elements};
use pgha_data::config::{ClientAuth, LocalNetworks, quote_literal};

use crate::session::response::Row;
use crate::session::{Session, SessionError};

/// The first PgBouncer version that forwards replication connections.
const REPLICATION_SINCE: (u32, u32) = (1, 23);

/// A line of `pg_hba.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    kind: String,
    databases: Vec<String>,
    users: Vec<String>,
    /// The client networks that the rule matches.
    networks: Vec<IpNet>,
    method: String,
    options: Vec<String>,
}

/// Builds rules from user-supplied HBA lines, which match real client addresses. `others` is the
/// method for all other clients; `None` rejects them.
pub fn rules_from_lines(
    lines: &[String],
    own: &LocalNetworks,
    others: Option<ClientAuth>,
) -> Vec<Rule> {
    let mut rules: Vec<Rule> = lines
        .iter()
        .filter_map(|line| Rule::from_line(line, own))
        .collect();
    // The pooler must authenticate to PostgreSQL as the client, unless everyone is trusted.
    if others != Some(ClientAuth::Trust) {
        let trusting = rules.iter_mut().filter(|rule| rule.method == "trust");
        trusting.for_each(|rule| "md5".clone_into(&mut rule.method));
    }
    let rest = others.map(|by| format!("host all,replication all all {by}"));
    rules.extend(rest.and_then(|line| Rule::from_line(&line, own)));
    rules
}

/// All rules, and the names that their patterns and groups expand to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    rules: Vec<Rule>,
    /// Role names by pattern (`/^app`) or group (`+staff`).
    users: BTreeMap<String, Vec<String>>,
    /// Database names by pattern.
    databases: BTreeMap<String, Vec<String>>,
}

impl Session {
    /// Expands the patterns and groups in `rules`. With `None`, uses PostgreSQL's rules for
    /// `seen_at`, the address it sees for all clients.
    pub async fn rules(
        &self,
        databases: &[String],
        rules: Option<Vec<Rule>>,
        seen_at: IpAddr,
        limit: Duration,
    ) -> Result<Rules, SessionError> {
        let rules = match rules {
            Some(rules) => rules,
            None => self.rules_for(seen_at, limit).await?,
        };
        let mut found = Rules {
            rules,
            ..Rules::default()
        };
        let users = found.rules.iter().flat_map(|rule| &rule.users);
        let groups = users.filter(|name| name.starts_with(['+', '/']));
        let mut groups: BTreeSet<String> = groups.cloned().collect();
        if found.rules.iter().any(Rule::uses_samerole) {
            groups.extend(databases.iter().map(|name| format!("+{name}")));
        }
        for group in groups {
            let names = self
                .rows(&matching_users_sql(&group)?, limit)
                .await?
                .first_column();
            found.users.insert(group, names);
        }
        let named = found.rules.iter().flat_map(|rule| &rule.databases);
        let patterns: Vec<String> = named
            .filter(|name| name.starts_with('/'))
            .cloned()
            .collect();
        for pattern in patterns {
            let text = quote_literal(&pattern[1..])?;
            let sql = format!("SELECT datname FROM pg_catalog.pg_database WHERE datname ~ {text}");
            found
                .databases
                .insert(pattern, self.rows(&sql, limit).await?.first_column());
        }
        Ok(found)
    }

    /// Returns PostgreSQL's rules for clients at a local address.
    async fn rules_for(&self, address: IpAddr, limit: Duration) -> Result<Vec<Rule>, SessionError> {
        let sql = "SELECT type, pg_catalog.to_json(database) AS databases, pg_catalog.to_json(user_name) AS users, \
                   address, netmask, auth_method, pg_catalog.to_json(options) AS options \
                   FROM pg_catalog.pg_hba_file_rules() WHERE error IS NULL";
        let rows = self.rows(sql, limit).await?;
        Ok(rows
            .iter()
            .filter(|row| matches_address(row, address))
            .map(rule)
            .collect())
    }
}

fn matching_users_sql(group: &str) -> Result<String, SessionError> {
    let name = quote_literal(&group[1..])?;
    Ok(match group.starts_with('/') {
        true => format!(
            "SELECT rolname FROM pg_catalog.pg_roles WHERE rolcanlogin AND rolname ~ {name}"
        ),
        false => format!(
            "WITH RECURSIVE m(oid) AS (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = {name} \
              UNION SELECT a.member FROM pg_catalog.pg_auth_members AS a JOIN m ON a.roleid = m.oid) \
             SELECT rolname FROM pg_catalog.pg_roles JOIN m USING (oid) WHERE rolcanlogin"
        ),
    })
}

fn rule(row: &Row) -> Rule {
    let text = |name| row.text(name).unwrap_or_default().to_owned();
    let list = |name| serde_json::from_str(row.text(name).unwrap_or_default()).unwrap_or_default();
    Rule {
        kind: text("type"),
        databases: list("databases"),
        users: list("users"),
        networks: all_networks(),
        method: text("auth_method"),
        options: list("options"),
    }
}

fn all_networks() -> Vec<IpNet> {
    vec![Ipv4Net::default().into(), Ipv6Net::default().into()]
}

/// Whether a rule matches connections from this local address. Host names are left to PostgreSQL.
fn matches_address(row: &Row, address: IpAddr) -> bool {
    let mask = row.text("netmask").and_then(|mask| mask.parse().ok());
    match row.text("address").unwrap_or_default() {
        "all" | "samehost" | "samenet" => true,
        "localhost" => address.is_loopback(),
        network => {
            let network = network.parse().ok().zip(mask);
            let network = network.and_then(|(ip, mask)| IpNet::with_netmask(ip, mask).ok());
            network.is_some_and(|network| network.contains(&address))
        }
    }
}

impl Rule {
    /// Parses a user-supplied HBA line, which matches real client addresses.
    fn from_line(line: &str, own: &LocalNetworks) -> Option<Self> {
        let line = HbaLine::parse(line).ok()??;
        let is_refusal = line.method.text == "reject";
        let networks = match line.clients(own).ok()? {
            Clients::All => all_networks(),
            Clients::In(networks) => networks,
            // PgBouncer does not resolve host names, so reject every client that might match.
            Clients::Named(_) if is_refusal => all_networks(),
            Clients::Named(_) => return None,
        };
        let list = |field: &Field<'_>| {
            let each = elements(field.raw).into_iter();
            each.map(|name| name.replace('"', "")).collect()
        };
        Some(Self {
            kind: line.kind.to_owned(),
            databases: list(&line.databases),
            users: list(&line.users),
            networks,
            method: line.method.text.clone(),
            options: line
                .options
                .iter()
                .map(|option| option.text.clone())
                .collect(),
        })
    }

    fn uses_samerole(&self) -> bool {
        let is_samerole = |name: &String| ["samerole", "samegroup"].contains(&name.as_str());
        self.databases.iter().any(is_samerole)
    }

    /// The authentication method for PgBouncer. Methods that it cannot check become `reject`, as
    /// PostgreSQL would reject PgBouncer anyway.
    fn method(&self) -> &str {
        let wants_certificate = self
            .options
            .iter()
            .any(|option| option.starts_with("clientcert="));
        match self.method.as_str() {
            "trust" | "md5" | "scram-sha-256" if !wants_certificate => &self.method,
            _ => "reject",
        }
    }
}

impl Rules {
    /// Renders PgBouncer's HBA file.
    pub fn text(&self, version: Option<(u32, u32)>) -> String {
        let mut text = String::from("# Written by pgha from the rules of PostgreSQL.\n");
        for rule in &self.rules {
            let kind = match rule.kind.as_str() {
                "host" | "hostnogssenc" => "host",
                kind @ ("hostssl" | "hostnossl") => kind,
                _ => continue,
            };
            let users = expand_names(&rule.users, &self.users, &["all"]);
            let replicates = version.is_some_and(|version| version >= REPLICATION_SINCE);
            let keywords: &[&str] = match replicates {
                true => &["all", "sameuser", "replication"],
                false => &["all", "sameuser"],
            };
            let databases = expand_names(&rule.databases, &self.databases, keywords);
            let mut pairs = vec![(databases, users.clone())];
            if rule.uses_samerole() {
                let groups = self
                    .users
                    .iter()
                    .filter(|(group, _)| group.starts_with('+'));
                pairs.extend(groups.map(|(group, members)| {
                    let is_matched =
                        |user: &&String| users == ["all"] || users.contains(&quoted(user));
                    let members = members.iter().filter(is_matched).map(|user| quoted(user));
                    (vec![quoted(&group[1..])], members.collect())
                }));
            }
            for (databases, users) in pairs
                .iter()
                .filter(|(databases, users)| !databases.is_empty() && !users.is_empty())
            {
                for address in &rule.networks {
                    let (databases, users, method) =
                        (databases.join(","), users.join(","), rule.method());
                    text.push_str(&format!("{kind} {databases} {users} {address} {method}\n"));
                }
            }
        }
        text
    }
}

/// Expands and quotes names for PgBouncer. Before 1.23 it skips a whole line that has an unknown
/// keyword.
fn expand_names(
    given: &[String],
    expansions: &BTreeMap<String, Vec<String>>,
    keywords: &[&str],
) -> Vec<String> {
    const OTHERS: [&str; 3] = ["samerole", "samegroup", "replication"];
    if given.iter().any(|name| name == "all") && !keywords.contains(&"replication") {
        return vec!["all".to_owned()];
    }
    let each = given.iter().flat_map(|name| match expansions.get(name) {
        _ if keywords.contains(&name.as_str()) => vec![name.clone()],
        _ if keywords.len() > 1 && OTHERS.contains(&name.as_str()) => Vec::new(),
        Some(names) => names.iter().map(|name| quoted(name)).collect(),
        None => vec![quoted(name)],
    });
    // A newline would start another rule. PgBouncer has no users with such names.
    each.filter(|name| !name.contains(char::is_control))
        .collect()
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(kind: &str, databases: &[&str], users: &[&str], method: &str) -> Rule {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Rule {
            kind: kind.to_owned(),
            databases: owned(databases),
            users: owned(users),
            networks: all_networks(),
            method: method.to_owned(),
            ..Rule::default()
        }
    }

    /// The lines for IPv4, without the address.
    fn lines(rules: Vec<Rule>, version: (u32, u32)) -> Vec<String> {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let rules = Rules {
            rules,
            users: [
                ("+staff".to_owned(), owned(&["ann", "b\"ob"])),
                ("+shop".to_owned(), owned(&["ann"])),
            ]
            .into(),
            databases: [("/^s".to_owned(), owned(&["shop", "stock"]))].into(),
        };
        let text = rules.text(Some(version));
        let lines = text.lines().filter(|line| line.contains(" 0.0.0.0/0 "));
        lines.map(|line| line.replace(" 0.0.0.0/0", "")).collect()
    }

    #[test]
    fn hba_rules_apply_to_pooler_clients() {
        let certificate = Rule {
            options: vec!["clientcert=verify-full".to_owned()],
            ..rule("hostssl", &["all"], &["eve"], "scram-sha-256")
        };
        let rules = vec![
            rule("local", &["all"], &["all"], "peer"),
            rule("hostssl", &["all"], &["app"], "scram-sha-256"),
            rule("hostnossl", &["all"], &["app", "+staff"], "reject"),
            rule("host", &["/^s", "sameuser"], &["all"], "md5"),
            rule("host", &["all"], &["kerberos"], "gss"),
            certificate,
        ];
        let expected = [
            "hostssl all \"app\" scram-sha-256",
            "hostnossl all \"app\",\"ann\",\"b\"\"ob\" reject",
            "host \"shop\",\"stock\",sameuser all md5",
            "host all \"kerberos\" reject",
            "hostssl all \"eve\" reject",
        ];
        assert_eq!(lines(rules, (1, 18)), expected);
    }

    #[test]
    fn clients_are_matched_by_real_address() {
        let lines = [
            "host app app 10.0.0.0/8 md5",
            "host all all .example.org md5",
            "host all all guest.example.org reject",
        ];
        let lines = lines.map(str::to_owned);
        let rules = Rules {
            rules: rules_from_lines(&lines, &LocalNetworks::default(), None),
            ..Rules::default()
        };
        let text = rules.text(Some((1, 18)));
        let expected = [
            "host \"app\" \"app\" 10.0.0.0/8 md5",
            "host all all 0.0.0.0/0 reject",
            "host all all ::/0 reject",
        ];
        assert_eq!(text.lines().skip(1).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn unsupported_keywords_are_expanded() {
        let replication = || rule("host", &["all", "replication"], &["all"], "md5");
        assert_eq!(lines(vec![replication()], (1, 18)), ["host all all md5"]);
        assert_eq!(
            lines(vec![replication()], (1, 23)),
            ["host all,replication all md5"]
        );
        let only = rule("host", &["replication"], &["all"], "md5");
        assert!(lines(vec![only], (1, 18)).is_empty());
        let same = rule("host", &["samerole"], &["ann"], "md5");
        assert_eq!(
            lines(vec![same], (1, 18)),
            ["host \"shop\" \"ann\" md5", "host \"staff\" \"ann\" md5"]
        );
    }
}
