//! Translates the node's names, addresses, directories and logging.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use pgha_input::yaml::Node;
use pgha_runtime::scripts;

use super::translator::Theirs;
use crate::NAME_FILE;
use crate::ignored::{CLOSED_BY, Weight};
use crate::keys::DATA_DIR;
use crate::paths::watchdog_obstacle;
use crate::resolver::parse_path;

/// Patroni keys and their pgha equivalents.
const SAME: [(&str, &str); 12] = [
    ("scope", "cluster"),
    ("etcd.scope", "cluster"),
    ("name", "name"),
    ("postgresql.name", "name"),
    ("postgresql.data_dir", "postgres.data_dir"),
    ("postgresql.bin_dir", "postgres.bin_dir"),
    (
        "postgresql.authentication.superuser.username",
        "postgres.superuser",
    ),
    (
        "postgresql.authentication.superuser.password",
        "postgres.superuser_password",
    ),
    ("postgresql.superuser.username", "postgres.superuser"),
    (
        "postgresql.superuser.password",
        "postgres.superuser_password",
    ),
    ("postgresql.before_stop", "scripts.before_stop"),
    ("postgresql.pre_promote", "scripts.pre_promote"),
];
const LEVELS: [(&str, &str); 7] = [
    ("DEBUG", "debug"),
    ("INFO", "info"),
    ("WARN", "warn"),
    ("WARNING", "warn"),
    ("ERROR", "error"),
    ("FATAL", "error"),
    ("CRITICAL", "error"),
];
const POSTGRES_PORT: u16 = 5432;
const HTTP_PORT: u16 = 8008;

pub(super) fn translate(file: &mut Theirs) {
    for (theirs, ours) in SAME {
        let Some(value) = file.text(theirs) else {
            continue;
        };
        if ours.starts_with("scripts.")
            && let Err(why) = parse_path(&value).and_then(|path| scripts::check(&path))
        {
            // Patroni's scripts may have arguments.
            let way = "a program without arguments: put the command into a script";
            file.refuse(theirs, format!("{ours} is {way} ({value:?}: {why})"));
            continue;
        }
        file.give(ours, value);
    }
    // A relative directory, as in Patroni's and Governor's examples, means a trial with several
    // nodes on one host.
    let data_dir = file.given("postgres.data_dir");
    let relative = data_dir.filter(|path| !path.starts_with(['/', '~']));
    if let Some(beside) = &relative
        && !is_known(file.given("name").as_deref())
    {
        let beside = beside.trim_end_matches('/');
        file.give("data_dir", format!("{beside}.pgha"));
    }
    ports(file, relative.is_some());
    https(file);
    api_access(file);
    log(file);
    watchdog(file);
}

/// Whether the default `data_dir` already holds this member's store.
fn is_known(name: Option<&str>) -> bool {
    let noted = std::fs::read_to_string(format!("{DATA_DIR}/{NAME_FILE}")).ok();
    noted.is_some_and(|noted| Some(noted.trim()) == name)
}

/// Translates the ports. Applications keep the port they know, which now routes to the primary.
/// PostgreSQL moves to the next port, or further away if several nodes share the host and that port
/// belongs to another.
fn ports(file: &mut Theirs, is_trial: bool) {
    const KEY: &str = "postgresql.listen";
    let next = if is_trial { 100 } else { 1 };
    if let Some(text) = file.text(KEY) {
        let (listen, is_exact) = listen(&text, POSTGRES_PORT);
        let port = listen.port().checked_add(next);
        file.give("proxy.read_write", listen.to_string());
        if let Some(port) = port {
            let listen = SocketAddr::new(listen.ip(), port);
            file.give("postgres.listen", listen.to_string());
        }
        if !is_exact {
            needs_address(file, KEY, &text, &["proxy.read_write"]);
            needs_address(file, KEY, &text, &["postgres.listen"]);
        }
        let told = file.text("postgresql.connect_address");
        let host = told.as_deref().map(|told| split(told).0.to_owned());
        if let (Some(host), Some(port)) = (host, port) {
            file.give("postgres.advertise", format!("{host}:{port}"));
        }
    }
    for key in ["restapi.listen", "haproxy_status.listen"] {
        if let Some(text) = file.text(key) {
            let (listen, is_exact) = listen(&text, HTTP_PORT);
            file.give("http.listen", listen.to_string());
            if !is_exact {
                needs_address(file, key, &text, &["http.listen"]);
            }
        }
    }
}

fn needs_address(file: &mut Theirs, key: &str, text: &str, ours: &'static [&'static str; 1]) {
    let why = format!(
        "{text:?} is not a single IP address, and pgha then listens on all addresses; add `{}: IP:PORT`",
        ours[0]
    );
    file.not_taken(key, why, Weight::VitalWithout(ours));
}

/// Splits an address into its host and optional port.
fn split(text: &str) -> (&str, Option<&str>) {
    match text.trim().rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        // Several colons mean an IPv6 address.
        Some((host, port)) if host.parse::<IpAddr>().is_ok() => (host, Some(port)),
        _ => (text.trim(), None),
    }
}

/// Returns a listen address and whether it is an exact translation: Patroni also accepts a host
/// name or a list.
fn listen(text: &str, port: u16) -> (SocketAddr, bool) {
    let (host, given) = split(text);
    let given = given.and_then(|port| port.trim().parse().ok());
    let port = given.unwrap_or(port);
    let any = Ipv4Addr::UNSPECIFIED.into();
    let (ip, is_exact) = match host.trim() {
        "localhost" => (Ipv4Addr::LOCALHOST.into(), true),
        "*" | "" => (any, true),
        host => match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => (ip, true),
            Err(_) => (
                any,
                host.split(',')
                    .any(|one| ["*", "0.0.0.0"].contains(&one.trim())),
            ),
        },
    };
    (SocketAddr::new(ip, port), is_exact)
}

/// Patroni's REST API uses TLS if it has a certificate. The key may be in the same file.
fn https(file: &mut Theirs) {
    let key = file.text("restapi.keyfile");
    let password = file.text("restapi.keyfile_password");
    if let Some(certificate) = file.text("restapi.certfile") {
        file.give("http.tls", "true");
        let key = key.unwrap_or_else(|| certificate.clone());
        file.give("http.key_file", key);
        file.give("http.cert_file", certificate);
        if password.is_some() {
            let way = "pgha reads keys without a password: write it anew by `openssl pkey`";
            file.refuse("restapi.keyfile_password", way);
        }
    }
}

/// Patroni's keys protect commands such as a failover. pgha takes those on its gRPC port, which
/// only a closed cluster protects.
fn api_access(file: &mut Theirs) {
    const VERIFY: &str = "restapi.verify_client";
    const MEMBERS: &str = "restapi.allowlist_include_members";
    let mut protections = vec![
        "restapi.authentication",
        "restapi.auth",
        "restapi.allowlist",
    ];
    protections.retain(|key| file.take(key).is_some_and(has_value));
    protections.extend((file.switch(MEMBERS) == Some(true)).then_some(MEMBERS));
    match file
        .text(VERIFY)
        .map(|mode| mode.to_ascii_lowercase())
        .as_deref()
    {
        None | Some("none") => {}
        Some("optional") => protections.push(VERIFY),
        Some(_) => {
            let way = "the port asks for no certificates: http.token_file guards all but its health checks";
            file.refuse(VERIFY, way);
        }
    }
    for key in protections {
        let why = "without a cluster secret any host can order a failover; run `pgha secret new > FILE` and add `secret_file: FILE`";
        file.not_taken(key, why, Weight::VitalWithout(CLOSED_BY));
    }
}

fn has_value(node: Node) -> bool {
    match node {
        Node::Map(entries) => entries.into_iter().any(|(_, node)| has_value(node)),
        Node::List(nodes) => nodes.into_iter().any(has_value),
        scalar => scalar.typed().is_some_and(|text| !text.is_empty()),
    }
}

fn log(file: &mut Theirs) {
    let level = file.text("log.level").unwrap_or_default();
    let mut levels = LEVELS.iter();
    if let Some((_, ours)) = levels.find(|(theirs, _)| level.eq_ignore_ascii_case(theirs)) {
        file.give("log_level", *ours);
    }
    if file.text("log.type").as_deref() == Some("json") {
        file.give("log_format", "json");
    }
    if file.text("log.dir").is_some() {
        let way = "pgha logs to its standard error, which the service keeps";
        file.leave_out("log.dir", way);
    }
}

/// Translates the watchdog settings. `automatic` uses the device if it is available.
fn watchdog(file: &mut Theirs) {
    const DEVICE: &str = "/dev/watchdog";
    let (mode, device) = (file.text("watchdog.mode"), file.text("watchdog.device"));
    if mode.is_none() && device.is_none() {
        return;
    }
    let device = device.unwrap_or_else(|| DEVICE.to_owned());
    let is_there = || parse_path(&device).is_ok_and(|path| watchdog_obstacle(&path).is_none());
    let mode = mode.map(|mode| mode.to_ascii_lowercase());
    let is_wanted = match mode.as_deref() {
        Some("required") => true,
        Some("automatic" | "auto") | None => is_there(),
        Some(_) => false,
    };
    if is_wanted {
        file.give("watchdog.device", device);
    }
}
