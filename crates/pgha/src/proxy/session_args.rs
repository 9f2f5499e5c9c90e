//! The command line of `--keep-sessions`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use pgha_postgres::LibpqTls;
use pgha_proxy::Limits;
use pgha_session::Options;
use pgha_session_proxy::{Config, Tls};

#[derive(Debug, Args)]
#[command(next_help_heading = "Keeping sessions")]
pub(super) struct SessionArgs {
    /// Keep sessions open across a switchover or failover. Applications connect over loopback or
    /// the Unix socket without TLS, and the proxy logs in with their passwords.
    #[arg(long, env = "PGHA_KEEP_SESSIONS", value_parser = BoolishValueParser::new())]
    pub(super) keep_sessions: bool,
    /// Run lost requests again if they had no answer, and lost transactions if they have only read
    /// and get the same results.
    #[arg(long, env = "PGHA_REPLAY", value_parser = BoolishValueParser::new(), requires = "keep_sessions")]
    replay: bool,
    /// TLS mode for the connections to PostgreSQL, as in libpq. The default is prefer, or
    /// verify-full with --sslrootcert.
    #[arg(
        long,
        env = "PGHA_SSLMODE",
        value_name = "MODE",
        requires = "keep_sessions"
    )]
    sslmode: Option<SslMode>,
    /// CA certificates for verifying PostgreSQL, or `system` for those of the operating system.
    #[arg(
        long,
        env = "PGHA_SSLROOTCERT",
        value_name = "FILE",
        requires = "keep_sessions"
    )]
    sslrootcert: Option<PathBuf>,
    /// Host name to expect in PostgreSQL's certificate, instead of the names in --servers.
    #[arg(
        long,
        env = "PGHA_SSLHOST",
        value_name = "NAME",
        requires = "keep_sessions"
    )]
    sslhost: Option<String>,
    /// Refuse servers that do not use SCRAM with channel binding.
    #[arg(long, env = "PGHA_REQUIRE_CHANNEL_BINDING", value_parser = BoolishValueParser::new(), requires = "keep_sessions")]
    require_channel_binding: bool,
    /// CA certificates for verifying the members' health check port, which then must use HTTPS.
    #[arg(
        long,
        env = "PGHA_HEALTH_ROOTCERT",
        value_name = "FILE",
        requires = "keep_sessions"
    )]
    health_rootcert: Option<PathBuf>,
    /// How long a session waits for a new server, in milliseconds.
    #[arg(long, env = "PGHA_RESTORE_TIMEOUT_MS", value_name = "MS", default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(1000..=3_600_000), requires = "keep_sessions")]
    restore_timeout_ms: u64,
    /// Take over the ports of a running proxy, which keeps serving its sessions. Prints this
    /// process's ID once it has them.
    #[arg(long, env = "PGHA_TAKEOVER", value_parser = BoolishValueParser::new(), requires = "keep_sessions")]
    pub(super) takeover: bool,
    /// How long this proxy serves its sessions after another has taken over, in milliseconds.
    #[arg(long, env = "PGHA_TAKEOVER_TIMEOUT_MS", value_name = "MS", default_value_t = 86_400_000, value_parser = clap::value_parser!(u64).range(..=31_536_000_000), requires = "keep_sessions")]
    pub(super) takeover_timeout_ms: u64,
    /// Keep a session even if a function may have changed its state unnoticed.
    #[arg(long, env = "PGHA_TRUST_FUNCTIONS", value_parser = BoolishValueParser::new(), requires = "keep_sessions")]
    trust_functions: bool,
    /// Move each session to a new connection after every transaction. Very slow: only for testing
    /// an application.
    #[arg(long, env = "PGHA_TEST_RECONNECT", value_parser = BoolishValueParser::new(), requires = "keep_sessions")]
    test_reconnect: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl SessionArgs {
    /// The configuration, or what is wrong with the command line.
    pub(super) fn config(
        &self,
        hold_timeout: Duration,
        sends_proxy_header: bool,
        limits: Limits,
    ) -> Result<Config, String> {
        let health_root = self.health_rootcert.as_deref();
        Ok(Config {
            session: Options {
                requires_channel_binding: self.require_channel_binding,
                falls_back_to_plaintext: self.sslmode() == SslMode::Prefer,
                trusts_functions: self.trust_functions,
                replays: self.replay,
                always_reconnects: self.test_reconnect,
            },
            tls: self.tls()?,
            health_tls: health_root
                .map(|root| verifier("--health-rootcert", root, true))
                .transpose()?,
            sends_proxy_header,
            hold_timeout,
            restore_timeout: Duration::from_millis(self.restore_timeout_ms),
            limits,
        })
    }

    const fn sslmode(&self) -> SslMode {
        match (self.sslmode, &self.sslrootcert) {
            (Some(mode), _) => mode,
            (None, Some(_)) => SslMode::VerifyFull,
            (None, None) => SslMode::Prefer,
        }
    }

    fn tls(&self) -> Result<Option<Tls>, String> {
        let mode = self.sslmode();
        if self.sslhost.is_some() && mode != SslMode::VerifyFull {
            return Err("--sslhost requires --sslmode verify-full and --sslrootcert".to_owned());
        }
        let connector = match (mode, &self.sslrootcert) {
            (SslMode::Disable, _) if self.require_channel_binding => {
                return Err(
                    "--require-channel-binding needs TLS: change --sslmode disable".to_owned(),
                );
            }
            (SslMode::Disable, _) => return Ok(None),
            (_, Some(root)) if root == Path::new("system") && mode != SslMode::VerifyFull => {
                return Err("--sslrootcert system requires --sslmode verify-full, because public CAs sign certificates for anyone".to_owned());
            }
            (_, Some(root)) => verifier("--sslrootcert", root, mode == SslMode::VerifyFull)?,
            (SslMode::VerifyCa | SslMode::VerifyFull, None) => {
                return Err("--sslmode verify-ca and verify-full require --sslrootcert".to_owned());
            }
            (SslMode::Prefer | SslMode::Require, None) => {
                LibpqTls::unverified().map_err(|error| format!("could not set up TLS: {error}"))?
            }
        };
        Ok(Some(Tls {
            connector,
            is_verified: self.sslrootcert.is_some(),
            host: self.sslhost.clone(),
        }))
    }
}

fn verifier(flag: &str, root: &Path, checks_name: bool) -> Result<LibpqTls, String> {
    if root != Path::new("system") {
        // OpenSSL has no size limit, and its errors do not say why a file is unreadable.
        let read = pgha_input::read_bytes(root, pgha_input::CONFIG_BYTES_MAX);
        read.map_err(|error| format!("could not read {flag} {root:?}: {error}"))?;
    }
    LibpqTls::verifying(root, checks_name).map_err(|_| {
        format!("could not load {flag} {root:?}: expected CA certificates in PEM format")
    })
}
