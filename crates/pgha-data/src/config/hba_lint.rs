//! Checking the users' lines for `pg_hba.conf` and `pg_ident.conf`.
//!
//! To PostgreSQL, every proxy client has a member's address. A line that admits a member's address
//! without authentication admits all of these clients.
//!
//! Permission to change cluster settings must not imply running commands on the members, which
//! every superuser can. So a line from the settings must not delegate authentication to a server
//! that it names, as `ldap` and `ident` do.

use std::io;
use std::net::IpAddr;

use pgha_core::alias_address::TooManyRules;

use super::clients::{HbaAddress, LocalNetworks};
use super::hba_line::{HbaLine, fields};

/// A user's line is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HbaError {
    /// Not a line of `pg_hba.conf`.
    #[error("invalid hba line `{line}`: {reason}")]
    Malformed {
        /// The line.
        line: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// The line admits a client without authentication.
    #[error(
        "hba line `{line}` is not allowed: method `{method}` for member addresses would admit \
         every client that connects through the proxy ports; use scram-sha-256 or cert"
    )]
    Weak {
        /// The line.
        line: String,
        /// Its method.
        method: String,
    },
    /// The lines in combination exceed what alias addresses can represent.
    #[error(transparent)]
    TooMany(TooManyRules),
}

impl From<HbaError> for io::Error {
    fn from(error: HbaError) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Methods that prove nothing about the client behind the proxy, or send a password in clear.
pub(super) const WEAK_METHODS: [&str; 3] = ["trust", "password", "ident"];

/// Checks user-supplied lines. If `members` is given, proxy clients appear with those addresses: no
/// line may use a weak method for them, nor for the socket, where it would admit every user of the
/// host. Otherwise clients are matched by their real addresses, and a line may contain what
/// PostgreSQL accepts.
pub fn lint_hba(lines: &[String], members: Option<&[HbaAddress]>) -> Result<(), HbaError> {
    lines.iter().try_for_each(|line| lint_line(line, members))
}

fn lint_line(line: &str, members: Option<&[HbaAddress]>) -> Result<(), HbaError> {
    let malformed = |reason| HbaError::Malformed {
        line: line.to_owned(),
        reason,
    };
    let Some(rule) = HbaLine::parse(line).map_err(malformed)? else {
        return Ok(());
    };
    let method = rule.method.text.to_ascii_lowercase();
    let Some(members) = members else {
        let own = LocalNetworks::default();
        rule.clients(&own).map_err(malformed)?;
        return match method.as_str() {
            "ident" if rule.address.is_some() => Err(malformed(
                "ident authentication queries the client's host, which is not possible through the proxy ports",
            )),
            _ => Ok(()),
        };
    };
    if WEAK_METHODS.contains(&method.as_str()) && matches_members(&rule, members) {
        return Err(HbaError::Weak {
            line: line.to_owned(),
            method: rule.method.text,
        });
    }
    Ok(())
}

fn matches_members(rule: &HbaLine<'_>, members: &[HbaAddress]) -> bool {
    let Some(address) = &rule.address else {
        return true;
    };
    // Each of these keywords matches the member's own address.
    let mut own = ["all", "samehost", "samenet"].iter();
    if own.any(|word| address.is(word)) {
        return true;
    }
    let mask = rule.mask.as_ref().and_then(|mask| mask.text.parse().ok());
    let text = match mask {
        Some(mask) => format!("{}/{}", address.text, prefix_length(mask)),
        None => address.text.clone(),
    };
    match text.parse::<HbaAddress>() {
        Ok(network @ HbaAddress::Network(_)) => {
            is_loopback(&network) || members.iter().any(|member| member.overlaps(&network))
        }
        // A client can make a name or a suffix resolve to its own address.
        Ok(HbaAddress::Name(_)) | Err(_) => true,
    }
}

/// The proxy connects to the local PostgreSQL, over the loopback too.
fn is_loopback(network: &HbaAddress) -> bool {
    let mut loopbacks = ["127.0.0.0/8", "::1"].iter().flat_map(|text| text.parse());
    loopbacks.any(|loopback| network.overlaps(&loopback))
}

fn prefix_length(mask: IpAddr) -> u32 {
    match mask {
        IpAddr::V4(v4) => v4.to_bits().leading_ones(),
        IpAddr::V6(v6) => v6.to_bits().leading_ones(),
    }
}

/// Methods that authenticate against this host, or against a service that its administrators
/// configured.
const SHARED_METHODS: [&str; 8] = [
    "cert",
    "gss",
    "md5",
    "pam",
    "password",
    "peer",
    "reject",
    "scram-sha-256",
];
/// The user name map that lets the sidecar in.
const SIDECAR_MAP: &str = "pgha";
const UNTERMINATED_LINE: &str = "unterminated quoted string or trailing backslash";

/// Checks a `pg_hba.conf` line from the cluster settings. The error lists the accepted forms or
/// gives a hint.
pub fn check_shared_hba(line: &str, members: Option<&[HbaAddress]>) -> Result<(), String> {
    lint_hba(&[line.to_owned()], members).map_err(|error| error.to_string())?;
    let fields = fields(line).ok_or(UNTERMINATED_LINE)?;
    let elements = || fields.iter().flat_map(|field| field.text.split(','));
    if elements().any(|element| element.starts_with('@')) {
        return Err(
            "@file references are not allowed because files are local to each host; list the \
             names instead"
                .to_owned(),
        );
    }
    let method = HbaLine::parse(line)?.map(|rule| rule.method.text);
    match method {
        Some(method) if !SHARED_METHODS.contains(&method.as_str()) => Err(format!(
            "method `{}` is not allowed in cluster settings, because anyone who can change them \
             could admit any client; use one of {}, or put the line in postgres.hba in each \
             member's configuration, where any method is allowed",
            method,
            SHARED_METHODS.join(", ")
        )),
        // A comment has no method.
        Some(_) | None => Ok(()),
    }
}

/// Checks a `pg_ident.conf` line from the cluster settings. The error lists the accepted forms or
/// gives a hint.
pub fn check_shared_ident(line: &str) -> Result<(), String> {
    if line.trim_end().ends_with('\\') {
        return Err(UNTERMINATED_LINE.to_owned());
    }
    let fields = fields(line).ok_or(UNTERMINATED_LINE)?;
    let Some(map) = fields.first() else {
        return Ok(());
    };
    if map.text == SIDECAR_MAP {
        return Err("map name `pgha` is reserved for the sidecar; use a different name".to_owned());
    }
    let names_file = |text: &str| text.starts_with('@') || text.starts_with("include");
    if fields.len() != 3 || names_file(&map.text) {
        return Err(
            "expected a map name, a system user name and a role, for example: staff ann@EXAMPLE.ORG ann"
                .to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lint(line: &str) -> Result<(), HbaError> {
        let members = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(|text| text.parse().unwrap());
        lint_hba(&[line.to_owned()], Some(&members))
    }

    #[test]
    fn refuses_weak_methods_for_members_addresses() {
        for line in [
            "host all all all trust",
            "host all all 0.0.0.0/0 trust",
            "host all all 10.0.0.0/24 trust",
            "host all all 10.0.0.0 255.255.255.0 trust",
            "host all all 10.0.0.2/32 ident",
            "hostssl app app samenet password",
            "host all all samehost trust # the proxy",
            "host all all 127.0.0.1/32 trust",
            "host all all ::1/128 trust",
            "host all all .example.org trust",
            "host all all gateway trust",
            "host \"all\", x all 10.0.0.0/8 \"trust\"",
            "local all all trust",
        ] {
            assert!(
                matches!(lint(line), Err(HbaError::Weak { .. })),
                "{line}: {:?}",
                lint(line)
            );
        }
    }

    #[test]
    fn accepts_strong_methods_and_other_networks() {
        for line in [
            "",
            "# a comment",
            "host all all 0.0.0.0/0 scram-sha-256",
            "hostssl all all all cert clientcert=verify-full",
            "host all all 192.168.7.0/24 trust",
            "host all all 192.168.7.0 255.255.255.0 trust",
            "host all all all reject",
            "host all all all md5",
            "local all app peer",
        ] {
            assert_eq!(lint(line), Ok(()), "{line}");
        }
    }

    #[test]
    fn refuses_what_it_does_not_understand() {
        for line in [
            "include /etc/other",
            "@file",
            "host all all",
            "host all all all",
            "local all all",
            "host \"all x y z",
            "host all all all\ntrust",
            "# x \\",
        ] {
            assert!(
                matches!(lint(line), Err(HbaError::Malformed { .. })),
                "{line}"
            );
        }
    }

    #[test]
    fn weak_methods_are_allowed_with_real_client_addresses() {
        let lint = |line: &str| lint_hba(&[line.to_owned()], None);
        for line in [
            "host all all all trust",
            "host all all 10.0.0.5/32 trust",
            "local all all trust",
            "host all all .example.org reject",
        ] {
            assert_eq!(lint(line), Ok(()), "{line}");
        }
        for line in ["host all all 10.0.0.0/8 ident", "host all all 10.0.0.5 md5"] {
            lint(line).expect_err(line);
        }
    }

    proptest! {
        #[test]
        fn lint_never_panics(line in "\\PC*") {
            let _ = lint(&line);
        }

        #[test]
        fn detects_any_network_containing_a_member(prefix in 0u8..=32, member in 1u8..=3) {
            let line = format!("host all all 10.0.0.{member}/{prefix} trust");
            prop_assert!(lint(&line).is_err());
        }
    }

    #[test]
    fn shared_rules_must_authenticate() {
        let members = ["10.0.0.1".parse().unwrap()];
        let check = |line: &str| check_shared_hba(line, Some(&members));
        for line in [
            "host app app 10.0.0.0/8 scram-sha-256",
            "hostssl all all all cert map=staff",
            "local all ann peer",
            "host all \"Ann\", bob 192.168.7.0 255.255.255.0 md5",
            "host all all 203.0.113.0/24 reject",
            "# host app app all scram-sha-256",
        ] {
            assert_eq!(check(line), Ok(()), "{line}");
        }
        for (line, word) in [
            ("host all all 10.0.0.0/8 trust", "member addresses"),
            ("host all all 203.0.113.5/32 trust", "method `trust`"),
            ("host all all 203.0.113.5 255.255.255.255 ident", "`ident`"),
            ("host all all all ldap ldapserver=198.51.100.1", "`ldap`"),
            ("host all @admins all scram-sha-256", "@file references"),
            (
                "host all bob,@\"a b\" all scram-sha-256",
                "@file references",
            ),
            ("host all all all", "method is missing"),
            ("host all all all scram-sha-256 \\", "line continuation"),
        ] {
            let error = check(line).unwrap_err();
            assert!(error.contains(word), "{line}: {error}");
        }
    }

    #[test]
    fn shared_maps_cannot_extend_sidecar_map() {
        for line in [
            "staff ann@X.ORG ann",
            "staff /^(.*)@X\\.ORG$ \\1 # all",
            "# x",
        ] {
            assert_eq!(check_shared_ident(line), Ok(()), "{line}");
        }
        for line in [
            "pgha mallory pgha_sidecar",
            "\"pgha\" mallory postgres",
            "staff ann",
            "staff ann bob more",
            "include other extra",
            "staff \"ann bob",
            "staff ann ann \\",
        ] {
            check_shared_ident(line).expect_err(line);
        }
    }
}
