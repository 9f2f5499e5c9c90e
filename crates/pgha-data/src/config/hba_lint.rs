//! Checking the users' lines for `pg_hba.conf` and `pg_ident.conf`.
//!
//! Permission to change cluster settings must not imply running commands on the members, which
//! every superuser can. So a line from the settings must not delegate authentication to a server
//! that it names, as `ldap` and `ident` do.

use std::io;

use super::clients::LocalNetworks;
use super::hba_line::{HbaLine, fields};

/// A user's line is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid hba line `{line}`: {reason}")]
pub struct HbaError {
    line: String,
    reason: &'static str,
}

impl From<HbaError> for io::Error {
    fn from(error: HbaError) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Checks user-supplied lines.
pub fn lint_hba(lines: &[String]) -> Result<(), HbaError> {
    let lint = |line: &String| {
        lint_line(line).map_err(|reason| HbaError {
            line: line.clone(),
            reason,
        })
    };
    lines.iter().try_for_each(lint)
}

fn lint_line(line: &str) -> Result<(), &'static str> {
    let Some(rule) = HbaLine::parse(line)? else {
        return Ok(());
    };
    rule.clients(&LocalNetworks::default())?;
    match rule.address.is_some() && rule.method.text.eq_ignore_ascii_case("ident") {
        true => Err(
            "ident authentication queries the client's host, which is not possible through the proxy ports",
        ),
        false => Ok(()),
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
pub fn check_shared_hba(line: &str) -> Result<(), String> {
    lint_hba(&[line.to_owned()]).map_err(|error| error.to_string())?;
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
        lint_hba(&[line.to_owned()])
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
            lint(line).expect_err(line);
        }
    }

    #[test]
    fn accepts_every_method_but_ident() {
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

    }

    #[test]
    fn shared_rules_must_authenticate() {
        let check = check_shared_hba;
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
            ("host all all 203.0.113.5/32 trust", "method `trust`"),
            ("host all all 203.0.113.5 255.255.255.255 ident", "ident"),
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
