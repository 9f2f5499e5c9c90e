//! Generated `pg_hba.conf` and `pg_ident.conf` (manual, 21.1 and 21.2).

use std::fs;
use std::io;
use std::sync::Arc;

use pgha_core::alias_address::AliasRange;

use super::clients::{HbaAddress, LocalNetworks};
use super::hba_line::HbaLine;
use super::hba_lint::{HbaError, lint_hba};
use super::port_rules::ClientAuth;
use super::port_rules::{HostRules, PortRules};
use super::quote::{QuoteError, quote_hba, reject_control_chars};
use super::server_rules::rules_behind_proxy;
use crate::Layout;
use crate::files::{At, FileError, write_atomically};

/// The superuser that pgha itself logs in as. It has no password, and `pg_hba.conf` admits it over
/// the socket only.
pub const SIDECAR_ROLE: &str = "pgha_sidecar";

/// The inputs for the generated files.
#[derive(Clone, Debug, Default)]
pub struct HbaOptions {
    /// The operating system user that is the superuser over the socket.
    pub system_user: String,
    /// The superuser.
    pub superuser: String,
    /// The replication role.
    pub replication_user: String,
    /// The role that the members of a standby cluster have at their source. They use it among
    /// themselves too, as the replicated data has no other password that they know.
    pub source_user: Option<String>,
    /// The addresses of the members: replication connections come from there.
    pub members: Vec<HbaAddress>,
    /// Members must connect with TLS.
    pub require_tls: bool,
    /// Whether direct connections from other hosts are allowed (`postgres.direct`). Such sessions
    /// bypass the gate.
    pub direct: bool,
    /// How clients of the proxy ports authenticate.
    pub client_auth: ClientAuth,
    /// User `local` rules also apply to the superuser. Without `server_lines`, a client that
    /// matches no rule is trusted.
    pub local_trust: bool,
    /// [`SIDECAR_ROLE`] can log in, so pgha does not need the superuser.
    pub has_sidecar_role: bool,
    /// The users' own lines, from the configuration of this member.
    pub user_lines: Vec<String>,
    /// The rules that the server had without pgha. A client that matches none of them is rejected.
    pub server_lines: Vec<String>,
    /// Set if proxy clients are matched by their real addresses. With `None` they appear to come
    /// from this host.
    pub local_networks: Option<LocalNetworks>,
    /// User lines for `pg_ident.conf`.
    pub ident_lines: Vec<String>,
    /// Validated `pg_hba.conf` lines from the cluster settings.
    pub shared_lines: Vec<String>,
    /// Validated `pg_ident.conf` lines from the cluster settings.
    pub shared_maps: Vec<String>,
}

/// Writes both files. They take effect at the next start or reload. `ports` holds the rules for
/// proxy clients, if these are matched by their real addresses.
pub fn write_authentication(
    layout: &Layout,
    options: &HbaOptions,
    ports: &[Arc<PortRules>],
) -> Result<(), FileError> {
    fs::create_dir_all(&layout.conf_dir).at("create", &layout.conf_dir)?;
    let (hba, ident) = (layout.hba_file(), layout.ident_file());
    let rules = options.render_hba(ports).at("write", &hba)?;
    write_atomically(&hba, rules.as_bytes())?;
    let map = options.render_ident().at("write", &ident)?;
    write_atomically(&ident, map.as_bytes())
}

impl HbaOptions {
    /// The first line that matches decides. So pgha's own lines come first: no line of a user
    /// can lock pgha out, or let the replication role in from elsewhere.
    fn render_hba(&self, ports: &[Arc<PortRules>]) -> io::Result<String> {
        let members = self
            .local_networks
            .is_none()
            .then_some(self.members.as_slice());
        lint_hba(&self.user_lines, members)?;
        let (own, superuser) = (quote_hba(SIDECAR_ROLE)?, quote_hba(&self.superuser)?);
        let replication = quote_hba(&self.replication_user)?;
        let mut lines = vec![
            "# Written by pgha and replaced at every change.".to_owned(),
            format!("local all,replication {own} peer map=pgha"),
            format!("host all,replication {own} all reject"),
        ];
        let socket_rules = self.socket_rules();
        let trusts_all = socket_rules
            .first()
            .is_some_and(|line| is_trust_for_all(line));
        if !(self.local_trust && (self.has_sidecar_role || trusts_all)) {
            lines.push(format!("local all,replication {superuser} peer map=pgha"));
        }
        let host = if self.require_tls { "hostssl" } else { "host" };
        let source_role = self.source_user.as_deref().map(quote_hba).transpose()?;
        for address in &self.members {
            let address = address.field();
            let roles = [Some(&replication), source_role.as_ref()];
            for role in roles.into_iter().flatten() {
                lines.push(format!("{host} replication {role} {address} scram-sha-256"));
                // pg_rewind and slot copying read files through an ordinary session. Allow all
                // databases, because operators may drop any of them.
                lines.push(format!("{host} all {role} {address} scram-sha-256"));
            }
        }
        lines.push(format!("local all,replication {replication} reject"));
        for line in &socket_rules {
            lines.push(reject_control_chars(line)?.to_owned());
        }
        lines.push(format!("host all,replication {replication} all reject"));
        let users = match &self.local_networks {
            Some(own) => {
                lines.extend(ports.iter().map(|rules| rules.text.trim_end().to_owned()));
                lines.push("# Connections to PostgreSQL's own port.".to_owned());
                let all = self.lines();
                HostRules::read(&all, own)?.for_direct_port(own, self.direct)
            }
            None => {
                let translated = rules_behind_proxy(&self.server_lines).lines;
                let own = self.user_lines.iter().chain(&translated);
                own.chain(&self.shared_lines).cloned().collect()
            }
        };
        for line in &users {
            lines.push(reject_control_chars(line)?.to_owned());
        }
        if self.local_networks.is_some() && !self.server_lines.is_empty() {
            return Ok(lines.join("\n") + "\n");
        }
        lines.push("# What remains.".to_owned());
        lines.push("local all all peer map=pgha".to_owned());
        lines.push(format!("host all all samehost {}", self.client_auth));
        // Backups and standby clusters connect through the proxy with a replication role, which
        // always needs a password.
        lines.push(format!(
            "host replication all samehost {}",
            self.client_auth.require_password()
        ));
        if self.direct {
            lines.push("host all all all scram-sha-256".to_owned());
        }
        Ok(lines.join("\n") + "\n")
    }

    /// With `local_trust`, the rules that decide every login over the socket.
    fn socket_rules(&self) -> Vec<String> {
        if !self.local_trust {
            return Vec::new();
        }
        let mut lines = self.lines();
        lines.retain(|line| line.split_whitespace().next() == Some("local"));
        let others = if self.server_lines.is_empty() {
            "trust"
        } else {
            "reject"
        };
        lines.push(format!("local all,replication all {others}"));
        lines
    }

    /// All user-supplied lines, highest precedence first.
    pub fn lines(&self) -> Vec<String> {
        let lines = self.user_lines.iter().chain(&self.server_lines);
        lines.chain(&self.shared_lines).cloned().collect()
    }

    /// The rules for proxy clients that are matched by their real addresses.
    pub fn port_rules(&self, turn: AliasRange) -> Result<PortRules, HbaError> {
        let own = self.local_networks.clone().unwrap_or_default();
        let others = self.server_lines.is_empty().then_some(self.client_auth);
        HostRules::read(&self.lines(), &own)?.for_proxy(turn, others)
    }

    fn render_ident(&self) -> Result<String, QuoteError> {
        let mut text = format!(
            "# Written by pgha and replaced at every change.\npgha {user} {}\npgha {user} {}\n",
            quote_hba(SIDECAR_ROLE)?,
            quote_hba(&self.superuser)?,
            user = quote_hba(&self.system_user)?,
        );
        // A line for pgha's own map would let other users log in as its superuser.
        let is_user_map = |line: &&String| {
            let map = line.split_whitespace().next().unwrap_or_default();
            map.trim_matches('"') != "pgha"
                && !line.contains(['\n', '\r', '\0'])
                && !line.ends_with('\\')
        };
        for line in self.ident_lines.iter().filter(is_user_map) {
            text.push_str(&format!("{line}\n"));
        }
        for line in &self.shared_maps {
            text.push_str(reject_control_chars(line)?);
            text.push('\n');
        }
        Ok(text)
    }
}

fn is_trust_for_all(line: &str) -> bool {
    HbaLine::parse(line).ok().flatten().is_some_and(|rule| {
        let mut databases = rule.databases.raw.split(',');
        databases.any(|name| name == "all") && rule.users.is("all") && rule.method.is("trust")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(direct: bool, user_lines: &[&str]) -> HbaOptions {
        HbaOptions {
            system_user: "postgres".into(),
            superuser: "postgres".into(),
            replication_user: "pgha_replication".into(),
            members: vec!["10.0.0.1".parse().unwrap(), "n2.example".parse().unwrap()],
            direct,
            user_lines: user_lines.iter().map(|line| (*line).to_owned()).collect(),
            shared_lines: vec!["host shared all all scram-sha-256".to_owned()],
            ..HbaOptions::default()
        }
    }

    #[test]
    fn user_maps_cannot_extend_pgha_map() {
        let mut options = options(false, &[]);
        options.ident_lines = ["staff root app", "pgha guest postgres", "\"pgha\" x y"]
            .map(str::to_owned)
            .to_vec();
        let text = options.render_ident().unwrap();
        assert!(text.contains("\nstaff root app\n"), "{text}");
        assert_eq!(text.lines().count(), 4, "{text}");
    }

    #[test]
    fn pgha_rules_precede_user_rules() {
        let render = |options: HbaOptions| options.render_hba(&[]).unwrap();
        let text = render(options(false, &["hostssl app app 192.168.0.0/16 cert"]));
        let at = |needle: &str| {
            text.find(needle)
                .unwrap_or_else(|| panic!("{needle} in {text}"))
        };
        assert!(at("host replication \"pgha_replication\" 10.0.0.1/32") < at("hostssl app"));
        // A member that is given by name may connect from any address.
        let rejected = at("host all,replication \"pgha_replication\" all reject");
        assert!(at("host replication \"pgha_replication\" all scram") < rejected);
        assert!(rejected < at("hostssl app"));
        // pgha's own role logs in over the socket only.
        assert!(at("host all,replication \"pgha_sidecar\" all reject") < at("hostssl app"));
        assert!(at("hostssl app") < at("host shared"));
        assert!(at("host shared") < at("samehost"));
        assert!(!text.contains("host all all all"));
        assert!(render(options(true, &[])).contains("host all all all scram-sha-256"));
        let by_tls = render(HbaOptions {
            require_tls: true,
            ..options(false, &[])
        });
        let is_replicas = |line: &&str| line.contains("scram") && line.contains("_replication");
        let replicas = by_tls.lines().filter(is_replicas);
        let encrypted = replicas.filter(|line| line.starts_with("hostssl "));
        assert_eq!(encrypted.count(), 4, "{by_tls}");
    }

    #[test]
    fn a_container_trusts_its_own_users_but_not_as_pghas_roles() {
        let trusting = HbaOptions {
            local_trust: true,
            client_auth: ClientAuth::Md5,
            ..options(false, &["local all all peer"])
        };
        let text = trusting.render_hba(&[]).unwrap();
        let at = |needle: &str| text.find(needle).unwrap();
        let trust = at("local all,replication all trust");
        assert!(at("local all,replication \"pgha_sidecar\" peer") < trust);
        assert!(at("local all,replication \"pgha_replication\" reject") < trust);
        assert!(at("local all all peer") < trust);
        let end = "host all all samehost md5\nhost replication all samehost md5\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn rejected_line_fails_whole_file() {
        for line in [
            "host all all all trust",
            "local x x peer\nhost all all all trust",
        ] {
            assert!(options(false, &[line]).render_hba(&[]).is_err(), "{line}");
        }
    }

    #[test]
    fn a_container_follows_the_local_lines_of_its_server() {
        for (line, has_sidecar_role, needs_peer) in [
            ("local all all password", true, false),
            ("local all all password", false, true),
            ("local all all trust", false, false),
        ] {
            let options = HbaOptions {
                local_trust: true,
                has_sidecar_role,
                server_lines: vec![line.to_owned()],
                ..options(false, &[])
            };
            let text = options.render_hba(&[]).unwrap();
            assert!(
                text.contains(&format!("{line}\nlocal all,replication all reject\n")),
                "{text}"
            );
            assert_eq!(text.contains("\"postgres\" peer"), needs_peer, "{text}");
        }
    }
}
