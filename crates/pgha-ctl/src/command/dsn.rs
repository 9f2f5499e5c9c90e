//! `pgha-ctl dsn` prints connection strings for the primary or the replicas, and `psql` opens a
//! session with one.

mod superuser;

use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;

use pgha_proto::json::outcome::Dsn;
use pgha_proto::json::status::Status;

use super::{settings, status};
use crate::cli::{DsnArgs, Notation, PsqlArgs, TargetArgs};
use crate::error::{CtlError, Result};
use crate::session::Session;

pub(crate) async fn run(session: &Session, args: &DsnArgs) -> Result {
    let status = status::fetch(session).await?;
    if args.read_your_writes {
        check_reads(session).await?;
    }
    let dsn = build(&status, &args.target, args.read_your_writes)?;
    session.print(&dsn, |Dsn { libpq, uri }| match args.notation {
        Some(Notation::Libpq) => format!("{libpq}\n"),
        Some(Notation::Uri) => format!("{uri}\n"),
        None => format!("libpq: {libpq}\nuri:   {uri}\n"),
    })
}

/// Checks that read-your-writes can work: commits must wait for the replicas behind the read-only
/// port.
async fn check_reads(session: &Session) -> Result {
    let values = settings::fetch(session).await?.values;
    let mode = values.get("read.mode").map_or("any", String::as_str);
    if mode == "any" {
        return Err(CtlError::Refused(
            "read-your-writes does not work with read.mode=any, because reads can go to an \
             asynchronous replica: first run `pgha-ctl settings set read.mode=sync`, or set \
             read.mode=primary"
                .to_owned(),
        ));
    }
    let mut slots = values.iter();
    let receives = |(key, value): &(&String, &String)| {
        key.starts_with("slots.") && value.as_str() == "synchronous"
    };
    if let Some((key, _)) = slots.find(receives) {
        return Err(CtlError::Refused(format!(
            "{key} is synchronous, but its receiver never applies WAL, so read-your-writes \
             commits would wait indefinitely: run `pgha-ctl settings set {key}=physical` first"
        )));
    }
    Ok(())
}

/// The `options` value that makes a session's commits wait until they are visible on the replicas.
const REMOTE_APPLY_OPTION: &str = "-c synchronous_commit=remote_apply";

pub(super) fn build(status: &Status, args: &TargetArgs, read_your_writes: bool) -> Result<Dsn> {
    let ports = status
        .members
        .iter()
        .filter_map(|member| match args.read_only {
            true => member.proxy_ro.clone(),
            false => member.proxy_rw.clone(),
        });
    // The read-write ports follow, for a client that cannot reach the others or has missed the primary.
    let direct = primary_ports(status).filter(|_| !args.read_only);
    let addresses: Vec<String> = direct.chain(ports).collect();
    if addresses.is_empty() {
        let by = &status.answered_by;
        return Err(CtlError::Refused(format!(
            "{by} does not know the client ports of any member yet; see `pgha-ctl status`"
        )));
    }
    // Through the read-only port a session may reach the primary or a replica.
    let target = if args.read_only { "any" } else { "read-write" };
    Ok(Dsn {
        libpq: libpq(&addresses, args, target, read_your_writes),
        uri: uri(&addresses, args, target, read_your_writes),
    })
}

/// The ports that refuse connections while another member is primary. A member that does not report
/// is assumed to have the same port as the others.
fn primary_ports(status: &Status) -> impl Iterator<Item = String> {
    let usual = status.members.iter().find_map(|it| it.facts.primary_port);
    let data_members = status.members.iter().filter(|it| it.kind != "witness");
    data_members.filter_map(move |member| {
        let port = member
            .facts
            .primary_port
            .or_else(|| usual.filter(|_| member.version.is_none()))?;
        let (host, _) = member.proxy_rw.as_ref()?.rsplit_once(':')?;
        Some(format!("{host}:{port}"))
    })
}

/// Without these, libpq waits minutes for a lost host, both when it connects and in a session. A
/// connection that is held during a failover is served within `connect_timeout`. `keepalives_count`
/// is omitted: `tcp_user_timeout` overrides it.
const TIMEOUTS: [&str; 5] = [
    "connect_timeout=5",
    "tcp_user_timeout=10000",
    "keepalives=1",
    "keepalives_idle=5",
    "keepalives_interval=1",
];

fn libpq(addresses: &[String], args: &TargetArgs, target: &str, read_your_writes: bool) -> String {
    let pairs = addresses.iter().map(|address| {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        (host.trim_matches(['[', ']']), port)
    });
    let (hosts, ports): (Vec<&str>, Vec<&str>) = pairs.unzip();
    let user = args.user.as_ref();
    let user = user.map_or_else(String::new, |user| format!(" user={}", quoted(user)));
    let options = match read_your_writes {
        true => format!(" options={}", quoted(REMOTE_APPLY_OPTION)),
        false => String::new(),
    };
    format!(
        "host={} port={} dbname={}{user} target_session_attrs={target} {}{options}",
        hosts.join(","),
        ports.join(","),
        quoted(&args.dbname),
        TIMEOUTS.join(" "),
    )
}

/// A value of a keyword/value string; quotes and backslashes are escaped by a backslash.
fn quoted(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if !value.is_empty() && value.chars().all(plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

fn uri(addresses: &[String], args: &TargetArgs, target: &str, read_your_writes: bool) -> String {
    let user = args.user.as_ref();
    let user = user.map_or_else(String::new, |user| format!("{}@", percent_encode(user)));
    let (hosts, dbname) = (addresses.join(","), percent_encode(&args.dbname));
    let options = match read_your_writes {
        true => format!("&options={}", percent_encode(REMOTE_APPLY_OPTION)),
        false => String::new(),
    };
    format!(
        "postgresql://{user}{hosts}/{dbname}?target_session_attrs={target}&{}{options}",
        TIMEOUTS.join("&")
    )
}

/// Percent-encodes everything but the unreserved characters of RFC 3986, section 2.3.
fn percent_encode(value: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}

/// Replaces this process with `psql`, which takes over its input, signals and exit code.
pub(crate) async fn psql(session: &Session, args: PsqlArgs) -> Result {
    let status = status::fetch(session).await?;
    let dsn = build(&status, &args.target, false)?;
    let error = Command::new("psql")
        .envs(superuser::environment(session, &args, &dsn.libpq))
        .arg(dsn.libpq)
        .args(args.arguments)
        .exec();
    let why = match error.kind() {
        ErrorKind::NotFound => {
            "psql is not installed: install its package (Debian: postgresql-client, Red Hat: postgresql)".to_owned()
        }
        _ => format!(
            "could not run psql: {error}; use `pgha-ctl dsn` to get a connection string for another client"
        ),
    };
    Err(CtlError::Refused(why))
}

#[cfg(test)]
mod tests {
    use pgha_proto::v1;

    use super::*;

    fn status(addresses: &[&str]) -> Status {
        let members = addresses.iter().map(|address| v1::MemberStatus {
            addresses: Some(v1::Addresses {
                proxy_read_write: (*address).to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        });
        Status::from(v1::StatusReply {
            members: members.collect(),
            ..Default::default()
        })
    }

    fn args(dbname: &str, user: Option<&str>) -> TargetArgs {
        TargetArgs {
            dbname: dbname.to_owned(),
            user: user.map(str::to_owned),
            read_only: false,
        }
    }

    #[test]
    fn primary_ports_come_first_even_for_a_member_that_is_down() {
        let mut status = status(&["down:5432", "new:5432", "old:5432"]);
        status.members[1].facts.primary_port = Some(8432);
        status.members[2].version = Some("0.6.0".to_owned());
        let dsn = build(&status, &args("shop", None), false).expect("three members");
        let expected = "host=down,new,down,new,old port=8432,8432,5432,5432,5432 ";
        assert!(dsn.libpq.starts_with(expected), "{}", dsn.libpq);
    }

    #[test]
    fn hosts_that_need_brackets_and_names_that_need_quotes() {
        let dsn = build(
            &status(&["db1:5432", "[2001:db8::1]:6432"]),
            &args("my db", Some("o'b\\c@d")),
            false,
        );
        let dsn = dsn.expect("two members");
        assert_eq!(
            dsn.libpq,
            r"host=db1,2001:db8::1 port=5432,6432 dbname='my db' user='o\'b\\c@d' target_session_attrs=read-write connect_timeout=5 tcp_user_timeout=10000 keepalives=1 keepalives_idle=5 keepalives_interval=1"
        );
        assert_eq!(
            dsn.uri,
            "postgresql://o%27b%5Cc%40d@db1:5432,[2001:db8::1]:6432/my%20db?target_session_attrs=read-write&connect_timeout=5&tcp_user_timeout=10000&keepalives=1&keepalives_idle=5&keepalives_interval=1"
        );
    }

    #[test]
    fn read_your_writes_sets_remote_apply() {
        let dsn = build(&status(&["db1:5432"]), &args("shop", None), true).expect("a member");
        let end = " options='-c synchronous_commit=remote_apply'";
        assert!(dsn.libpq.ends_with(end), "{dsn:?}");
        let end = "&options=-c%20synchronous_commit%3Dremote_apply";
        assert!(dsn.uri.ends_with(end), "{dsn:?}");
    }

    #[test]
    fn refuses_where_no_port_is_known() {
        let refused = build(&status(&[]), &args("postgres", None), false);
        assert_eq!(refused.expect_err("none").exit_code(), 1);
    }
}
