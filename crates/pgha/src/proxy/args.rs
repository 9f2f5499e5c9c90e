//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use pgha_proxy::{Limits, Listen};
use pgha_session_proxy::Config;

use super::endpoints::{self, Endpoint};
use super::session_args::SessionArgs;
use super::variables::{self, HTTP_LISTEN, LISTEN, LOG_LEVEL, LOG_LEVELS};

const READ_ONLY_PORT: &str = "7432";
const HEALTH_PORT: &str = "8008";

/// Arguments of `pgha proxy`.
#[derive(Debug, Args)]
pub(crate) struct ProxyArgs {
    /// Comma-separated host names or addresses of the members, each optionally with its read-write
    /// port.
    #[arg(
        long,
        visible_alias = "endpoints",
        env = "PGHA_SERVERS",
        required = true,
        value_name = "HOST[:PORT],..."
    )]
    servers: Vec<String>,
    /// Listen address for read-write connections, or `none`.
    #[arg(
        long,
        env = variables::name(LISTEN),
        value_name = "IP:PORT",
        default_value = "127.0.0.1:5432"
    )]
    listen: ListenAddress,
    /// Listen address for read-only connections to the replicas, or `none`.
    #[arg(
        long,
        env = "PGHA_LISTEN_READ_ONLY",
        value_name = "IP:PORT",
        default_value = "127.0.0.1:7432"
    )]
    listen_read_only: ListenAddress,
    /// Also accept read-write connections on a Unix socket in this directory. Without
    /// --keep-sessions, these connections reach the members unencrypted.
    #[arg(long, env = "PGHA_SOCKET_DIR", value_name = "DIRECTORY")]
    pub(super) socket_dir: Option<PathBuf>,
    /// How long to hold a new connection while there is no primary, in milliseconds.
    #[arg(long, env = "PGHA_HOLD_MS", value_name = "MS", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(0..=600_000))]
    hold_ms: u64,
    /// Like --hold-ms, but in seconds; takes precedence over it.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(0..=600))]
    hold: Option<u64>,
    /// Pass client addresses to the members using the PROXY protocol. Each member must list this
    /// host in proxy.trusted_proxies.
    #[arg(long, env = "PGHA_SEND_PROXY")]
    pub(super) send_proxy: bool,
    /// Listen address for GET /health and /metrics; disabled by default.
    #[arg(long, visible_alias = "http", env = variables::name(HTTP_LISTEN), value_name = "IP:PORT", value_parser = parse_address)]
    pub(super) http_listen: Option<SocketAddr>,
    /// Read-only port of the members: one for all, or a comma-separated list with one per server.
    #[arg(
        long,
        env = "PGHA_READ_ONLY_PORT",
        value_name = "PORT,...",
        default_value = READ_ONLY_PORT
    )]
    read_only_port: String,
    /// Health check port of the members: one for all, or one per server.
    #[arg(
        long,
        env = "PGHA_HEALTH_PORT",
        value_name = "PORT,...",
        default_value = HEALTH_PORT
    )]
    health_port: String,
    /// Log level.
    #[arg(long, env = variables::name(LOG_LEVEL), value_name = "LEVEL", default_value = "info", value_parser = LOG_LEVELS)]
    pub(super) log_level: String,
    #[command(flatten)]
    pub(super) sessions: SessionArgs,
}

/// Where to listen, if at all.
#[derive(Clone, Copy, Debug)]
struct ListenAddress(Option<SocketAddr>);

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self(None)),
            _ => parse_address(text).map(Some).map(Self),
        }
    }
}

/// Replaces a Kubernetes service link by the default. If a Service `pgha-health` exists, Kubernetes
/// sets `PGHA_HEALTH_PORT` in every container.
fn ignore_service_link<'a>(text: &'a str, usual: &'a str) -> &'a str {
    match text.starts_with("tcp://") {
        true => usual,
        false => text,
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected IP:PORT, for example 127.0.0.1:5432 or [::1]:5432";
    let address = text.parse().ok();
    address
        .filter(|address: &SocketAddr| address.port() != 0)
        .ok_or_else(|| expected.to_owned())
}

impl ProxyArgs {
    /// How long a new connection waits while there is no primary.
    pub(super) fn hold(&self) -> Duration {
        match self.hold {
            Some(seconds) => Duration::from_secs(seconds),
            None => Duration::from_millis(self.hold_ms),
        }
    }

    /// The read-write and the read-only port.
    pub(super) fn listeners(&self) -> [Option<Listen>; 2] {
        let addresses = [
            (&self.listen, "--listen"),
            (&self.listen_read_only, "--listen-read-only"),
        ];
        addresses.map(|(address, flag)| Some((address.0?, flag)))
    }

    /// The configuration for `--keep-sessions`, or what is wrong with the command line.
    pub(super) fn session_config(&self, limits: &Limits) -> Result<Option<Config>, String> {
        if !self.sessions.keep_sessions {
            return Ok(None);
        }
        let mut listeners = self.listeners().into_iter().flatten();
        if let Some((address, flag)) = listeners.find(|(address, _)| !address.ip().is_loopback()) {
            return Err(format!(
                "{flag} {address} is not a loopback address: with --keep-sessions, applications send \
                 their passwords to the proxy unencrypted; listen on 127.0.0.1, and run the proxy on \
                 the application's host or in its pod"
            ));
        }
        self.sessions
            .config(self.hold(), self.send_proxy, limits.clone())
            .map(Some)
    }

    /// The members, or what is wrong with the command line.
    pub(super) fn endpoints(&self) -> Result<Vec<Endpoint>, String> {
        if self.listeners() == [None, None] {
            return Err(
                "--listen and --listen-read-only are both `none`: enable at least one of them"
                    .to_owned(),
            );
        }
        if self.socket_dir.is_some() && self.listen.0.is_none() {
            return Err(
                "--socket-dir requires --listen, because socket connections are forwarded to that port".to_owned(),
            );
        }
        let read_only_port = ignore_service_link(&self.read_only_port, READ_ONLY_PORT);
        let health_port = ignore_service_link(&self.health_port, HEALTH_PORT);
        let endpoints = endpoints::parse(&self.servers, read_only_port, health_port)?;
        let own = self.listen.0.filter(|own| {
            let here = own.ip().is_loopback() || own.ip().is_unspecified();
            let mut members = endpoints.iter().map(|endpoint| &endpoint.read_write);
            here && members
                .any(|member| member.is_loopback() && *member == member.with_port(own.port()))
        });
        match own {
            None => Ok(endpoints),
            Some(own) => Err(format!(
                "--servers points to this proxy (--listen {own}): specify the cluster members, or listen on a different port"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn parse(flags: &str) -> ProxyArgs {
        let command = ProxyArgs::augment_args(Command::new("pgha").no_binary_name(true));
        let matches = command.try_get_matches_from(flags.split(' '));
        let matches = matches.expect("known flags");
        ProxyArgs::from_arg_matches(&matches).expect("flags")
    }

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        let of_service = parse("--servers db1 --health-port tcp://10.96.0.9:8008");
        let usual = parse("--servers db1");
        assert_eq!(of_service.endpoints(), usual.endpoints());
    }

    #[test]
    fn old_flag_names_still_work() {
        for flags in [
            "--endpoints db1 --hold 2 --http 127.0.0.1:8009",
            "--servers db1 --hold-ms 2000 --http-listen 127.0.0.1:8009",
        ] {
            let args = parse(flags);
            assert_eq!(args.hold(), Duration::from_secs(2));
            assert_eq!(args.http_listen.map(|address| address.port()), Some(8009));
            assert_eq!(args.servers, ["db1"]);
        }
    }
}
