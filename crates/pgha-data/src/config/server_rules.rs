//! The `pg_hba.conf` rules of an adopted server, and those that pgha cannot keep.

use std::collections::{BTreeSet, HashSet};

use super::hba_line::HbaLine;
use super::hba_lint::lint_hba;

/// Methods that proved nothing about a client whose address was hidden.
const WEAK_METHODS: [&str; 3] = ["trust", "password", "ident"];
/// Accepts both SCRAM and MD5 passwords; roles from before version 14 have MD5.
const PASSWORD_METHOD: &str = "md5";
/// Addresses that match every client.
const ANY_ADDRESS: [&str; 3] = ["all", "0.0.0.0/0", "::/0"];
/// What the proxy's connections match.
const PROXY_ADDRESS: &str = "samehost";
/// The final rule, which rejects all other clients.
pub(crate) const FINAL_REJECT: &str = "host all all samehost reject";

/// What changes in a server's rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TranslatedRules {
    /// The lines that could not be kept unchanged, each with its replacement.
    pub changed: Vec<(String, String)>,
}

const DROPPED_PREFIX: &str = "left out: ";

/// Adapts a line for matching by real client address. `ident` queries the client's host, which is
/// impossible through the proxy, so it admits nobody. A password instead would admit clients that
/// the server rejected.
pub fn reject_ident(line: &str) -> String {
    match HbaLine::parse(line) {
        Ok(Some(rule)) if rule.address.is_some() && rule.method.is("ident") => {
            rule.render_with(rule.databases.raw, &rule.address_and_mask(), "reject")
        }
        _ => line.to_owned(),
    }
}

/// Returns the changes to a server's rules.
pub fn rules_by_address(lines: &[String]) -> TranslatedRules {
    let changed = lines.iter().filter_map(|line| {
        let now = reject_ident(line);
        match lint_hba(std::slice::from_ref(&now)) {
            Ok(()) => (now != *line).then(|| (line.clone(), now)),
            Err(error) => Some((line.clone(), format!("{DROPPED_PREFIX}{error}"))),
        }
    });
    TranslatedRules {
        changed: changed.collect(),
    }
}

/// The form in which releases up to 0.6 could store a server's rules. To PostgreSQL all clients were
/// local then, so rules for their addresses became rules for this host.
pub(crate) fn rules_behind_proxy(lines: &[String]) -> Vec<String> {
    let translate = |line: &String| {
        let rule = HbaLine::parse(line).ok()??;
        let is_weak = WEAK_METHODS.contains(&rule.method.text.to_ascii_lowercase().as_str());
        let method = match rule.kind {
            _ if !is_weak => rule.method.raw,
            "local" => "peer",
            _ => PASSWORD_METHOD,
        };
        let address = rule.address_and_mask();
        if rule.address.is_none() || rule.databases.text == "replication" {
            return Some(rule.render_with(rule.databases.raw, &address, method));
        }
        let is_for_any =
            ANY_ADDRESS.contains(&address.replace('"', "").to_ascii_lowercase().as_str());
        (is_for_any || rule.method.text != "reject")
            .then(|| rule.render_with(rule.databases.raw, PROXY_ADDRESS, method))
    };
    let last = (!lines.is_empty()).then(|| FINAL_REJECT.to_owned());
    let mut seen = HashSet::new();
    let all = lines.iter().filter_map(translate).chain(last);
    all.filter(|line| seen.insert(line.clone())).collect()
}

/// Rules that reject each role which one of `lines` allows over TCP by its name or group, as
/// PostgreSQL does if no line matches.
pub fn implicit_rejects(lines: &[String]) -> Vec<String> {
    let rules = lines
        .iter()
        .filter_map(|line| HbaLine::parse(line).ok().flatten());
    let is_named = |rule: &HbaLine<'_>| rule.users.raw.split(',').all(|user| user != "all");
    let allowing =
        rules.filter(|it| it.address.is_some() && !it.method.is("reject") && is_named(it));
    let rejects = allowing.flat_map(|rule| {
        // Physical replication and ordinary sessions are restricted separately.
        let kinds = rule.databases.raw.split(',');
        let kinds = kinds.map(|name| if name == "replication" { name } else { "all" });
        kinds.map(move |databases| format!("host {databases} {} all reject", rule.users.raw))
    });
    Vec::from_iter(rejects.collect::<BTreeSet<_>>())
}

impl TranslatedRules {
    /// The dropped lines, each with the reason. Without them clients may be wrongly admitted or
    /// rejected.
    pub fn dropped(&self) -> impl Iterator<Item = (&str, &str)> {
        let changed = self.changed.iter();
        changed.filter_map(|(line, now)| Some((line.as_str(), now.strip_prefix(DROPPED_PREFIX)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(lines: &[&str]) -> Vec<String> {
        rules_behind_proxy(
            &lines
                .iter()
                .map(|line| (*line).to_owned())
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn rules_by_address_are_unchanged_except_ident() {
        let lines = [
            "local all all ident map=staff",
            "host all app 10.0.0.5/32 scram-sha-256",
            "host all app 10.0.0.0 255.0.0.0 reject",
            "host all all 127.0.0.1/32 ident map=staff",
            "host all all",
        ];
        let changed = rules_by_address(&lines.map(str::to_owned)).changed;
        let (was, now): (Vec<_>, Vec<_>) = changed.into_iter().unzip();
        assert_eq!(was, lines[3..]);
        assert_eq!(now[0], "host all all 127.0.0.1/32 reject");
        assert!(now[1].starts_with(DROPPED_PREFIX), "{now:?}");
    }

    #[test]
    fn client_addresses_become_samehost() {
        let rules = translated(&[
            "local   all  postgres  peer",
            "hostssl shop, \"Old Shop\" app 10.0.0.0/8 scram-sha-256",
            "host all all 192.168.1.0 255.255.255.0 ldap ldapserver=x",
            "host replication rep 10.0.0.2/32 md5",
            "host all all all reject",
        ]);
        assert_eq!(
            rules,
            [
                "local all postgres peer",
                "hostssl shop, \"Old Shop\" app samehost scram-sha-256",
                "host all all samehost ldap ldapserver=x",
                "host replication rep 10.0.0.2/32 md5",
                "host all all samehost reject",
            ]
        );
    }

    #[test]
    fn reject_for_all_addresses_is_kept() {
        let rules = translated(&[
            "host all guest 0.0.0.0/0 reject",
            "host all all 10.0.0.9/32 reject",
            "host all all 10.0.0.0/8 scram-sha-256",
        ]);
        assert_eq!(
            rules,
            [
                "host all guest samehost reject",
                "host all all samehost scram-sha-256",
                "host all all samehost reject",
            ]
        );
    }

    /// The rules that `initdb` writes with `--auth=trust` or without `--auth`.
    #[test]
    fn trust_becomes_a_password() {
        let rules = translated(&[
            "local all all trust",
            "host all all 127.0.0.1/32 trust",
            "host all all ::1/128 trust",
            "host replication all 10.0.0.0/8 \"trust\"",
        ]);
        assert_eq!(
            rules,
            [
                "local all all peer",
                "host all all samehost md5",
                "host replication all 10.0.0.0/8 md5",
                "host all all samehost reject",
            ]
        );
    }

    #[test]
    fn malformed_lines_are_dropped() {
        let rules = translated(&["host all all", "@more", "local all all", "local x x peer"]);
        assert_eq!(rules, ["local x x peer", FINAL_REJECT]);
        assert!(translated(&[]).is_empty());
    }
}
