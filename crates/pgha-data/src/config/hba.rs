//! Generated `pg_hba.conf` and `pg_ident.conf` (manual, 21.1 and 21.2).

use std::fs;
use std::io;

use ipnet::IpNet;
use pgha_core::clients::POOLED;

use super::client_auth::ClientAuth;
use super::clients::{HbaAddress, LocalNetworks};
use super::direct_rules::without_other_hosts;
use super::hba_line::HbaLine;
use super::hba_lint::lint_hba;
use super::quote::{QuoteError, quote_hba, reject_control_chars};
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
    /// Whether direct connections from other hosts are allowed (`postgres.direct`).
    pub direct: bool,
    /// How clients of the proxy ports authenticate.
    pub client_auth: ClientAuth,
    /// User `local` rules also apply to the superuser. Without `server_lines`, a client that
    /// matches no rule is trusted.
    pub local_trust: bool,
    /// [`SIDECAR_ROLE`] can log in, and the users' rules decide the superuser's logins.
    pub has_sidecar_role: bool,
    /// The users' own lines, from the configuration of this member.
    pub user_lines: Vec<String>,
    /// The rules that the server had without pgha. A client that matches none of them is rejected.
    pub server_lines: Vec<String>,
    /// The networks to which that server limited its `listen_addresses`.
    pub listen_networks: Option<Vec<IpNet>>,
    /// The addresses of this host.
    pub local_networks: LocalNetworks,
    /// User lines for `pg_ident.conf`.
    pub ident_lines: Vec<String>,
    /// Validated `pg_hba.conf` lines from the cluster settings.
    pub shared_lines: Vec<String>,
    /// Validated `pg_ident.conf` lines from the cluster settings.
    pub shared_maps: Vec<String>,
}

const HEADER: &str = "# Written by pgha and replaced at every change.";

/// Writes the files. Those for PostgreSQL's own port take effect at once, and the others at the
/// next start or reload.
pub fn write_authentication(layout: &Layout, options: &HbaOptions) -> Result<(), FileError> {
    fs::create_dir_all(&layout.conf_dir).at("create", &layout.conf_dir)?;
    let [direct, members] = layout.direct_hba_files();
    for (file, lines) in [
        (members, options.member_rules()),
        (direct, options.direct_rules()),
        (layout.hba_file(), options.port_rules()),
    ] {
        let text = lines.and_then(|lines| render(&lines)).at("write", &file)?;
        write_atomically(&file, text.as_bytes())?;
    }
    let ident = layout.ident_file();
    let map = options.render_ident().at("write", &ident)?;
    write_atomically(&ident, map.as_bytes())
}

fn render(lines: &[String]) -> io::Result<String> {
    let mut text = format!("{HEADER}\n");
    for line in lines {
        text.push_str(reject_control_chars(line)?);
        text.push('\n');
    }
    Ok(text)
}

/// The default rules for clients at `address`. Backups and standby clusters connect with a
/// replication role, which always needs a password.
fn default_rules(address: &str, method: ClientAuth) -> [String; 2] {
    [
        format!("host all all {address} {method}"),
        format!(
            "host replication all {address} {}",
            method.require_password()
        ),
    ]
}

/// The first line that matches decides. So pgha's own lines come first in each file: no line of a
/// user can lock pgha out, or let the replication role in from elsewhere.
impl HbaOptions {
    /// The rules for the socket, and for the clients of pgha's ports.
    fn port_rules(&self) -> io::Result<Vec<String>> {
        lint_hba(&self.user_lines)?;
        let (own, superuser) = (quote_hba(SIDECAR_ROLE)?, quote_hba(&self.superuser)?);
        let replication = quote_hba(&self.replication_user)?;
        let mut lines = vec![
            "# PostgreSQL's own TCP port has its rules in pg_hba.conf.direct.".to_owned(),
            format!("local all,replication {own} peer map=pgha"),
        ];
        let socket_rules = self.socket_rules();
        let trusts_all = socket_rules
            .first()
            .is_some_and(|line| is_trust_for_all(line));
        if !(self.has_sidecar_role || trusts_all) {
            lines.push(format!("local all,replication {superuser} peer map=pgha"));
        }
        lines.push(format!("local all,replication {replication} reject"));
        lines.push(format!(
            "host all,replication {own},{replication} all reject"
        ));
        lines.extend(socket_rules);
        let has_defaults = self.server_lines.is_empty();
        // Roles may have an MD5 or a SCRAM password.
        let pooled = if has_defaults {
            self.client_auth
        } else {
            ClientAuth::Md5
        };
        lines.extend(default_rules(
            &format!("{POOLED}/32"),
            pooled.max(ClientAuth::Md5),
        ));
        lines.push("# The users' rules.".to_owned());
        lines.extend(self.lines());
        if has_defaults {
            lines.push("# The default rules.".to_owned());
            lines.push("local all all peer map=pgha".to_owned());
            lines.extend(default_rules("all", self.client_auth));
        }
        Ok(lines)
    }

    /// The rules by which the members log in to PostgreSQL's own port. They alone apply while
    /// PostgreSQL rejects a user's rule, so that replication goes on.
    fn member_rules(&self) -> io::Result<Vec<String>> {
        let (own, replication) = (quote_hba(SIDECAR_ROLE)?, quote_hba(&self.replication_user)?);
        let host = if self.require_tls { "hostssl" } else { "host" };
        let source_role = self.source_user.as_deref().map(quote_hba).transpose()?;
        let mut lines = vec![format!("host all,replication {own} all reject")];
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
        lines.push(format!("host all,replication {replication} all reject"));
        Ok(lines)
    }

    /// The rules for PostgreSQL's own port.
    fn direct_rules(&self) -> io::Result<Vec<String>> {
        let mut lines = self.member_rules()?;
        for line in self.lines() {
            let rule = HbaLine::parse(&line).ok().flatten();
            let is_adopted = self.server_lines.contains(&line);
            let is_allowing = rule.is_some_and(|it| !it.method.is("reject"));
            // This port listens everywhere, and an adopted rule must not admit more than it did.
            let limit = self.listen_networks.as_ref();
            match limit.filter(|_| is_adopted && is_allowing) {
                _ if self.direct => lines.push(line),
                Some(networks) if networks.is_empty() => {}
                limit => {
                    let own = &self.local_networks;
                    lines.extend(without_other_hosts(&line, own, limit.is_none()));
                }
            }
        }
        if self.server_lines.is_empty() {
            lines.extend(default_rules("samehost", self.client_auth));
            lines.extend(
                self.direct
                    .then(|| "host all all all scram-sha-256".to_owned()),
            );
        }
        Ok(lines)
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

    fn render_ident(&self) -> Result<String, QuoteError> {
        let mut text = format!(
            "{HEADER}\npgha {user} {}\npgha {user} {}\n",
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
    fn an_adopted_rule_admits_no_host_that_could_not_connect() {
        let own = ["127.0.0.1/32".parse().unwrap()];
        let trusted = |listen_networks| {
            let mut options = options(false, &[]);
            options.server_lines = vec!["host all,replication all all trust".to_owned()];
            options.local_networks.hosts = own.into();
            options.listen_networks = listen_networks;
            let mut rules = options.direct_rules().unwrap();
            rules.retain(|line| line.ends_with("trust"));
            rules
        };
        assert_eq!(trusted(None)[0], "host replication all all trust");
        let local = "host all,replication all samehost trust";
        assert_eq!(trusted(Some(own.into())), [local]);
        assert!(trusted(Some(Vec::new())).is_empty());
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

    /// The positions of the first lines that contain each text.
    fn positions<const N: usize>(lines: &[String], texts: [&str; N]) -> [usize; N] {
        let position = |text| lines.iter().position(|line| line.contains(text));
        texts.map(|text| position(text).unwrap_or_else(|| panic!("{text} in {lines:?}")))
    }

    #[test]
    fn ports_apply_the_rules_as_written_and_admit_none_of_pghas_roles() {
        let rule = "hostssl app app 192.168.0.0/16 cert";
        let lines = options(false, &[rule]).port_rules().unwrap();
        let own = "host all,replication \"pgha_sidecar\",\"pgha_replication\" all reject";
        let order = [
            own,
            "127.63.0.1/32 md5",
            rule,
            "host shared",
            "host all all all scram",
        ];
        assert!(positions(&lines, order).is_sorted(), "{lines:?}");
        assert!(
            !lines.iter().any(|line| line.contains("10.0.0.1")),
            "{lines:?}"
        );
    }

    #[test]
    fn own_port_admits_other_hosts_only_for_replication() {
        let rule = "hostssl app,replication app 192.168.0.0/16 cert";
        let restricted = HbaOptions {
            local_networks: LocalNetworks::read().unwrap(),
            require_tls: true,
            ..options(false, &[&rule.replace("192.168", "198.18")])
        };
        let lines = restricted.direct_rules().unwrap();
        let order = [
            "\"pgha_sidecar\" all reject",
            "hostssl replication \"pgha_replication\" 10.0.0.1/32",
            // A member that is given by name may connect from any address.
            "hostssl replication \"pgha_replication\" all scram",
            "\"pgha_replication\" all reject",
            "hostssl replication app 198.18.0.0/16 cert",
            "host shared all samehost",
            "host all all samehost",
        ];
        assert!(positions(&lines, order).is_sorted(), "{lines:?}");
        let is_open = |line: &String| line.contains("hostssl app") || line.contains("all all all");
        assert!(!lines.iter().any(is_open), "{lines:?}");
        let lines = options(true, &[rule]).direct_rules().unwrap();
        assert!(positions(&lines, [rule, "host all all all scram-sha-256"]).is_sorted());
    }

    #[test]
    fn a_container_trusts_its_own_users_but_not_as_pghas_roles() {
        let trusting = HbaOptions {
            local_trust: true,
            client_auth: ClientAuth::Md5,
            ..options(false, &["local all all peer"])
        };
        let text = render(&trusting.port_rules().unwrap()).unwrap();
        let at = |needle: &str| text.find(needle).unwrap();
        let trust = at("local all,replication all trust");
        assert!(at("local all,replication \"pgha_sidecar\" peer") < trust);
        assert!(at("local all,replication \"pgha_replication\" reject") < trust);
        assert!(at("local all all peer") < trust);
        let end = "host all all all md5\nhost replication all all md5\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn rejected_line_fails_whole_file() {
        for line in [
            "host all all all ident",
            "local x x peer\nhost all all all trust",
        ] {
            assert!(options(false, &[line]).port_rules().is_err(), "{line}");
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
            let text = render(&options.port_rules().unwrap()).unwrap();
            assert!(
                text.contains(&format!("{line}\nlocal all,replication all reject\n")),
                "{text}"
            );
            assert_eq!(text.contains("\"postgres\" peer"), needs_peer, "{text}");
        }
    }
}
