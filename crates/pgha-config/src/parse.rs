//! Turns the values that were given into a checked configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pgha_core::MemberName;
use pgha_core::membership::VOTERS_MAX;
use pgha_core::tags::check_tags;
use pgha_input::pair;
use pgha_runtime::logging::{LogConfig, LogFormat};
use pgha_runtime::scripts::{self, Scripts};
use pgha_tls::{CertificateFiles, OwnCertificate, OwnFiles};

use crate::address::HostPort;
use crate::error::{ConfigError, Source};
use crate::layers::ProcessEnv;
use crate::names::{is_stored_as, parse_cluster, parse_member};
use crate::peers::PeerList;
use crate::resolver::{GivenItems, Resolver, parse_bool, parse_path};
use crate::{
    CLUSTER_FILE, Config, ConfigArgs, NAME_FILE, RAFT_DIR, Warning, backup, http, initial, keys,
    listeners, paths, pooler, postgres, secret, standby, virtual_ip, warning,
};

pub(crate) fn parse(
    given: BTreeMap<&'static str, GivenItems>,
    env: &ProcessEnv,
    file: Option<&Path>,
) -> Result<Config, ConfigError> {
    let mut resolver = Resolver::new(given);
    let resolver = &mut resolver;
    let stored = read_stored_name(resolver, CLUSTER_FILE);
    let cluster = resolver.required("cluster", |typed| {
        parse_cluster(as_stored(typed, stored.as_deref()))
    })?;
    let name = parse_name(resolver, env)?;
    let data_dir = resolver.path("data_dir", Path::new(keys::DATA_DIR))?;
    paths::refuse_misplaced(resolver, "data_dir", &data_dir, RAFT_DIR, file)?;
    let is_new = !data_dir.join(RAFT_DIR).exists();
    let peers = parse_peers(resolver, &name)?;
    let join = parse_join(resolver)?;
    let (discover, expect) = parse_discover(resolver)?;
    let seed = discover.as_ref().or_else(|| join.first());
    let mut listeners = listeners::parse(resolver, peers.address(&name))?;
    let witness = resolver.required("witness", parse_bool)?;
    if !witness {
        postgres::check_guard_socket(&data_dir)?;
    }
    let postgres = postgres::parse(resolver, &data_dir)?;
    paths::refuse_misplaced(
        resolver,
        "postgres.data_dir",
        &postgres.data_dir,
        "PG_VERSION",
        file,
    )?;
    let backup = backup::parse(resolver, &cluster, &data_dir, &postgres.parameters.get())?;
    listeners::refuse_collisions(&listeners, postgres.listen)?;
    let pooler = pooler::parse(resolver, &listeners, postgres.listen, witness)?;
    let pooled = pooler.iter().flat_map(|it| {
        [
            ("pooler.listen", it.read_write),
            ("pooler.read_only", it.read_only),
        ]
    });
    let pooled = pooled.filter_map(|(key, address)| Some((key, address?)));
    let others = listeners.ports(postgres.listen).into_iter().chain(pooled);
    let primary = listeners::parse_primary(resolver, listeners.proxy_read_write, others)?;
    listeners.proxy_primary = primary.filter(|_| !witness);
    let advertised = listeners::parse_advertised(
        resolver,
        &name,
        &peers,
        &listeners,
        postgres.listen,
        seed,
        |seed| env.address_towards(seed, listeners.grpc.ip()),
    )?;
    let virtual_ip = virtual_ip::parse(resolver, &peers, &join, &advertised, &listeners, witness)?;
    let initial = initial::parse(resolver);
    let mut initial_keys = initial::keys(resolver);
    postgres::check_hba(&postgres, is_new)?;
    let initial = initial.and_then(|new| postgres::check_initial(&new).map(|()| new));
    let (initial, initial_error) =
        initial::ignore_error_if_formed(initial, &data_dir.join(RAFT_DIR))?;
    if initial::implies_async(&initial, &postgres) {
        initial_keys.insert("sync.mode".to_owned());
    }
    let (secrets, secret_file) = secret::cluster_secrets(resolver)?;
    let tls = parse_certificate(resolver, &name)?;
    let mut warnings = Vec::new();
    for error in ["backup.repository", "site"]
        .into_iter()
        .filter_map(|key| env_file_syntax(resolver, key))
    {
        // An existing member has been running with this value.
        match is_new {
            true => return Err(error),
            false => warnings.push(Warning::Doubtful(error.to_string())),
        }
    }
    // 0.4.0 had neither key, and `PGHA_TAG` often selects the version of an image.
    let is_version = resolver.source("tags") == Source::Environment
        && resolver
            .items("tags")
            .iter()
            .all(|item| !item.contains('='));
    let tags = match parse_tags(resolver) {
        Err(error) if !is_new || is_version => {
            warnings.push(Warning::Ignored(error.to_string()));
            resolver.remove("tags");
            parse_tags(resolver).unwrap_or_default()
        }
        tags => tags?,
    };
    let config = Config {
        cluster,
        name,
        data_dir,
        peers,
        join,
        discover,
        expect,
        listeners,
        advertised,
        http: http::parse(resolver)?,
        secrets,
        secret_file,
        tls,
        insecure: resolver.required("insecure", parse_bool)?,
        witness,
        tags,
        watchdog: paths::parse_watchdog(resolver, is_new)?,
        reserve: paths::parse_reserve(resolver)?,
        pooler,
        backup,
        virtual_ip,
        postgres,
        scripts: parse_scripts(resolver)?.into(),
        notify_file: resolver.optional_path("notify_file")?,
        initial,
        source: standby::parse(resolver)?,
        initial_keys,
        is_patroni: false,
        initial_error,
        agent_stall: resolver.millis("agent_stall_ms", 500..=60_000)?,
        primary_hang: resolver.millis("primary_hang_ms", 1000..=600_000)?,
        log: parse_log(resolver)?,
        warnings: Vec::new().into(),
        effective: resolver.take_effective().into(),
        args: ConfigArgs::default(),
    };
    warnings.extend(warning::collect(&config, resolver, file));
    config.warnings.set(warnings);
    Ok(config)
}

/// Docker passes the quotes, comments and trailing spaces of an env file on as part of the value.
fn env_file_syntax(resolver: &Resolver, key: &'static str) -> Option<ConfigError> {
    let text = resolver.text(key)?;
    let is_doubtful = text.starts_with(['"', '\'']) || text.trim() != text || text.contains(" #");
    let why = "quotes, a comment or surrounding spaces are part of the value: remove them";
    is_doubtful.then(|| resolver.refusal(key, why))
}

fn parse_discover(resolver: &mut Resolver) -> Result<(Option<HostPort>, usize), ConfigError> {
    const KEY: &str = "discover";
    let discover: Option<HostPort> = resolver.optional(KEY, str::parse)?;
    if discover.is_some() && (resolver.is_given("peers") || resolver.is_given("join")) {
        let what = "cannot be combined with peers or join; set only one of the three";
        return Err(resolver.refusal(KEY, what));
    }
    Ok((discover, resolver.number("expect", 1..=VOTERS_MAX)?))
}

fn parse_tags(resolver: &mut Resolver) -> Result<BTreeMap<String, String>, ConfigError> {
    const KEY: &str = "tags";
    resolver.record(KEY, resolver.items(KEY).join(";"));
    let mut tags = BTreeMap::new();
    for item in resolver.items(KEY) {
        let refused = |why| resolver.refusal_of(KEY, item, why);
        let (key, value) = pair::parse(item).map_err(refused)?;
        tags.insert(key.to_owned(), value);
        check_tags(&tags).map_err(refused)?;
    }
    let site = resolver.optional("site", |site| {
        match tags.get("site").filter(|tag| *tag != site) {
            Some(tag) => Err(format!(
                "conflicts with the tag site={tag}; remove one of them"
            )),
            None => {
                check_tags(&[("site".to_owned(), site.to_owned())].into()).map(|()| site.to_owned())
            }
        }
    })?;
    tags.extend(site.map(|site| ("site".to_owned(), site)));
    Ok(tags)
}

fn parse_join(resolver: &mut Resolver) -> Result<Vec<HostPort>, ConfigError> {
    const KEY: &str = "join";
    let items = resolver.items(KEY);
    if !items.is_empty() && resolver.is_given("peers") {
        let what = "cannot be combined with peers; use peers to form a new cluster, or join to join an existing one";
        return Err(resolver.refusal(KEY, what));
    }
    let parsed: Result<Vec<HostPort>, String> = items.iter().map(|item| item.parse()).collect();
    let join = parsed.map_err(|what| resolver.refusal(KEY, what))?;
    let shown: Vec<String> = join.iter().map(ToString::to_string).collect();
    resolver.record(KEY, shown.join(","));
    Ok(join)
}

fn parse_name(resolver: &mut Resolver, env: &ProcessEnv) -> Result<MemberName, ConfigError> {
    const KEY: &str = "name";
    let of_host = || {
        let host = env.host_name.as_deref().unwrap_or_default();
        parse_member(host).map_err(|accepted| {
            let what = "is not a valid member name";
            let what = format!("host name {host:?} {what}: {accepted}; specify --name");
            ConfigError::refused(KEY, what)
        })
    };
    let stored = read_stored_name(resolver, NAME_FILE);
    let given = resolver.given(KEY, |typed| {
        parse_member(as_stored(typed, stored.as_deref()))
    })?;
    let known = given.or_else(|| parse_member(&stored?).ok());
    let name = known.map_or_else(of_host, Ok)?;
    resolver.record(KEY, &name);
    Ok(name)
}

/// Reads a name that an earlier start saved in `data_dir`.
fn read_stored_name(resolver: &Resolver, file: &str) -> Option<String> {
    let data_dir = resolver.text("data_dir").unwrap_or(keys::DATA_DIR);
    std::fs::read_to_string(parse_path(data_dir).ok()?.join(file)).ok()
}

fn as_stored<'a>(typed: &'a str, stored: Option<&'a str>) -> &'a str {
    stored
        .filter(|stored| is_stored_as(typed, stored))
        .unwrap_or(typed)
}

fn parse_peers(resolver: &mut Resolver, name: &MemberName) -> Result<PeerList, ConfigError> {
    const KEY: &str = "peers";
    let peers = match resolver.is_given(KEY) {
        true => PeerList::parse(resolver.items(KEY)),
        false => Ok(PeerList::default()),
    };
    let peers = peers.map_err(|what| resolver.refusal(KEY, what))?;
    if !peers.is_empty() && peers.address(name).is_none() {
        let what =
            format!("this member ({name}) is not listed; add {name}=HOST:PORT, or specify --name");
        return Err(resolver.refusal(KEY, what));
    }
    resolver.record(KEY, &peers);
    Ok(peers)
}

/// Parses the member certificate from the user's own CA: all three files or none. Checks that they
/// are readable and identify this member as `name`.
fn parse_certificate(
    resolver: &mut Resolver,
    name: &MemberName,
) -> Result<Option<OwnFiles>, ConfigError> {
    const AUTHORITY: &str = "tls.ca_file";
    const CERTIFICATE: &str = "tls.cert_file";
    const KEY: &str = "tls.key_file";
    let authority = resolver.optional_path(AUTHORITY)?;
    let certificate = resolver.optional_path(CERTIFICATE)?;
    let files = match (authority, certificate, resolver.optional_path(KEY)?) {
        (None, None, None) => return Ok(None),
        (Some(authority), Some(certificate), Some(key)) => OwnFiles {
            authority,
            member: CertificateFiles { certificate, key },
        },
        (authority, certificate, _) => {
            let key = match (authority, certificate) {
                (None, _) => AUTHORITY,
                (_, None) => CERTIFICATE,
                _ => KEY,
            };
            let what = "not set; specify all of";
            let what = format!("{what} {AUTHORITY}, {CERTIFICATE} and {KEY}, or none of them");
            return Err(ConfigError::refused(key, what));
        }
    };
    OwnCertificate::read(files.clone(), name.as_str()).map_err(|error| {
        let key = match &error.path {
            path if *path == files.member.certificate => CERTIFICATE,
            path if *path == files.member.key => KEY,
            _ => AUTHORITY,
        };
        ConfigError::refused(key, error.to_string())
    })?;
    Ok(Some(files))
}

/// Parses the user's hook scripts and callbacks.
fn parse_scripts(resolver: &mut Resolver) -> Result<Scripts, ConfigError> {
    let mut script = |key: &'static str| -> Result<Option<PathBuf>, ConfigError> {
        let path = resolver.optional_path(key)?;
        if let Some(path) = &path {
            let expected = "expected an executable file";
            let refused = |what| ConfigError::refused(key, format!("{path:?}: {what}; {expected}"));
            scripts::check_executable(path).map_err(refused)?;
        }
        Ok(path)
    };
    let (before_stop, pre_promote) = (
        script("scripts.before_stop")?,
        script("scripts.pre_promote")?,
    );
    let mut command = |key| {
        resolver
            .optional(key, scripts::parse_command)
            .map(Option::unwrap_or_default)
    };
    let on_start = command("scripts.on_start")?;
    let on_stop = command("scripts.on_stop")?;
    let on_role_change = command("scripts.on_role_change")?;
    let timeout = resolver.millis("scripts.max_ms", 100..=25_000)?;
    const CALLBACK_MAX: &str = "scripts.callback_max_ms";
    let callback_timeout = if resolver.is_given(CALLBACK_MAX) {
        resolver.millis(CALLBACK_MAX, 100..=86_400_000)?
    } else {
        resolver.record(CALLBACK_MAX, timeout.as_millis());
        timeout
    };
    Ok(Scripts {
        before_stop,
        pre_promote,
        on_start,
        on_stop,
        on_role_change,
        primary_role: resolver.required("scripts.primary_role", |text| match text {
            "primary" | "master" => Ok(text.to_owned()),
            _ => Err("expected primary or master".to_owned()),
        })?,
        timeout,
        callback_timeout,
    })
}

fn parse_log(resolver: &mut Resolver) -> Result<LogConfig, ConfigError> {
    let format = resolver.required("log_format", |text| match text {
        "human" => Ok(LogFormat::Human),
        "json" => Ok(LogFormat::Json),
        _ => Err("expected human or json".to_owned()),
    })?;
    let filter = resolver.required("log_level", parse_filter)?;
    Ok(LogConfig { format, filter })
}

fn parse_filter(text: &str) -> Result<String, String> {
    const EXPECTED: &str =
        "expected error, warn, info, debug or trace, or directives such as info,pgha_raft=debug";
    // PostgreSQL and Patroni call the level that.
    if text.eq_ignore_ascii_case("warning") {
        return Ok("warn".to_owned());
    }
    // A lone word that is no level would be taken for the name of a module, and log nothing.
    let words = ["error", "warn", "info", "debug", "trace", "off"];
    let level_first = text
        .split(',')
        .any(|part| words.contains(&part.to_ascii_lowercase().as_str()));
    let parses = tracing_subscriber::EnvFilter::try_new(text).is_ok();
    if parses && (level_first || text.contains('=')) {
        return Ok(text.to_owned());
    }
    Err(EXPECTED.to_owned())
}
