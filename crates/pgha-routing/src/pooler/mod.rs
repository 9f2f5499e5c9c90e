//! Runs PgBouncer as a connection pooler in front of the ports, and stops it with this process.

mod failover;
mod process;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::Routing;
use anyhow::{Context as _, bail};
use pgha_config::{Config, PoolMode, PoolerConfig};
use pgha_core::clients::POOLED;
use pgha_core::report::{Finding, PoolReport};
use pgha_data::files::blocking_io;
use pgha_node::context::Event;
use pgha_node::rundir::kill_stray_process;
use pgha_postgres::Session;
use pgha_proxy::{PoolerFence, PortKind};
use pgha_runtime::net::reachable;
use tokio::sync::watch;

use crate::pgbouncer::{
    self, INI_FILE, PID_FILE, PoolerConsole, PoolerFiles, find_binary, version_of,
};
use failover::FailoverWatch;
use process::PoolerProcess;

/// How often the logins and the pooler's load are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// From the start until the console answers.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Stops the poolers that a previous sidecar left running, even if this one will start none.
pub async fn stop_orphans(config: &Config) {
    for port in [PortKind::ReadWrite, PortKind::ReadOnly] {
        let directory = directory(config, port);
        if let Err(error) =
            kill_stray_process(&directory.join(PID_FILE), &directory.join(INI_FILE)).await
        {
            tracing::warn!("{error:#}");
        }
    }
}

fn directory(config: &Config, port: PortKind) -> PathBuf {
    config.run_dir().join(format!("pool-{port}"))
}

/// Starts the configured poolers, each supervised by its own task.
pub fn start(routing: &Arc<Routing>, fence: &Arc<PoolerFence>) {
    let Some(config) = &routing.node.config.pooler else {
        return;
    };
    let listeners = &routing.node.config.listeners;
    let ports = [
        (
            PortKind::ReadWrite,
            config.read_write,
            listeners.proxy_read_write,
        ),
        (
            PortKind::ReadOnly,
            config.read_only,
            listeners.proxy_read_only,
        ),
    ];
    for (port, listen, target) in ports {
        if let Some(listen) = listen {
            let pooler = Pooler {
                port,
                files: files(routing, config, port, (listen, target)),
                routing: Arc::clone(routing),
                paused: routing.pools_paused.clone(),
                fence: Arc::clone(fence),
            };
            routing.node.supervise("pooler", pooler.run());
        }
    }
}

fn files(
    routing: &Routing,
    config: &PoolerConfig,
    port: PortKind,
    (listen, target): (SocketAddr, SocketAddr),
) -> PoolerFiles {
    PoolerFiles {
        directory: directory(&routing.node.config, port),
        listen,
        // The ports recognize a pooler's connections by this address.
        target: SocketAddr::new(POOLED, target.port()),
        mode: config.mode,
        size: config.size,
        clients: config.clients,
        auth: routing.node.config.postgres.client_auth,
        parameters: config.parameters.clone(),
        hold_timeout: Duration::ZERO,
        version: None,
    }
}

struct Pooler {
    port: PortKind,
    fence: Arc<PoolerFence>,
    files: PoolerFiles,
    routing: Arc<Routing>,
    paused: watch::Receiver<Option<u64>>,
}

impl Pooler {
    async fn run(mut self) {
        let mut pause = RETRY_DELAY_MIN;
        loop {
            let began = tokio::time::Instant::now();
            if let Err(error) = self.serve().await {
                let port = self.files.listen;
                self.set_finding(Some(Finding {
                    text: format!("the pooler on {port} is not running: {error:#}"),
                    hint: "fix the reported error; pgha restarts the pooler automatically"
                        .to_owned(),
                }));
            }
            self.send_event(Event::PoolExited {
                read_only: self.is_read_only(),
            });
            if began.elapsed() > RETRY_DELAY_MAX {
                pause = RETRY_DELAY_MIN;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Runs PgBouncer until it exits.
    async fn serve(&mut self) -> anyhow::Result<()> {
        let binary = find_binary().context(
            "pgbouncer is not installed: install the pgbouncer package, or remove pooler.listen",
        )?;
        self.files.version = version_of(&binary).await;
        if !self.files.supports_prepared_statements() && self.files.mode != PoolMode::Session {
            tracing::info!(
                "this PgBouncer version does not keep prepared statements across transactions: \
                 disable them in your drivers, or install 1.21 or later"
            );
        }
        blocking_io(|| std::fs::create_dir_all(&self.files.directory))?;
        while let Err(error) = self.refresh_files().await {
            // The member's state explains it while PostgreSQL is starting or being cloned.
            let node = &self.routing.node;
            let unexplained = node.is_serving().then_some(error);
            (node.findings).attempted("load the pooler's user list", unexplained);
            tokio::time::sleep(RETRY_DELAY_MIN).await;
        }
        let (fence, port) = (Arc::clone(&self.fence), self.port);
        loop {
            let failovers = FailoverWatch::new(&self.routing)
                .context("this member has not joined a cluster")?;
            let mut process = PoolerProcess::start(&binary, &self.files).await?;
            tokio::select! {
                Err(error) = self.supervise(&mut process) => return Err(error),
                () = failovers.until_loss(&fence, port) => {}
            }
            // Not the console's KILL: it is refused during a pause, and makes PgBouncer reject the
            // next client.
            tracing::warn!(
                "restarting the {port} pooler to disconnect its clients: commits may have been lost with the previous primary"
            );
            process.kill().await?;
        }
    }

    /// Keeps a running PgBouncer's files current, and pauses it for switchovers.
    async fn supervise(&mut self, process: &mut PoolerProcess) -> anyhow::Result<!> {
        let console = tokio::select! {
            console = self.console() => console?,
            why = process.wait_for_exit() => bail!("{why}"),
        };
        tracing::info!(listen = %self.files.listen, "the pooler for the {} port is running", self.port);
        self.report_config_errors(process);
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        let mut reloads = self.reloads();
        loop {
            tokio::select! {
                why = process.wait_for_exit() => bail!("{why}"),
                _ = ticker.tick() => {
                    // A PostgreSQL that does not answer has no new users either.
                    if self.refresh_files().await.unwrap_or(false) {
                        process.take_config_errors();
                        console.reload(self.files.size).await?;
                        self.report_config_errors(process);
                    }
                    if std::mem::replace(&mut reloads, self.reloads()) != reloads {
                        console.reconnect(self.files.size).await?;
                    }
                    self.report_load(&console, None).await?;
                }
                Ok(()) = self.paused.changed() => {
                    let handover = *self.paused.borrow_and_update();
                    if let Some(handover) = handover.filter(|_| !self.is_read_only()) {
                        self.hold_clients(&console, handover).await?;
                    }
                }
            }
        }
    }

    /// How often an operator has reloaded this member.
    fn reloads(&self) -> u64 {
        let joined = self.routing.node.joined();
        joined.map_or(0, |it| it.published.borrow().reloads)
    }

    fn set_finding(&self, finding: Option<Finding>) {
        let name = match self.is_read_only() {
            true => "read-only pooler",
            false => "pooler",
        };
        self.routing.node.findings.set(name, finding);
    }

    /// PgBouncer keeps running without the configuration that it rejects, so new users or databases
    /// may be missing.
    fn report_config_errors(&self, process: &mut PoolerProcess) {
        let port = self.files.listen;
        self.set_finding(process.take_config_errors().map(|why| {
            Finding {
                text: format!(
                    "the pooler on {port} is running, but rejected part of its configuration: {why}"
                ),
                hint:
                    "rename the role or database in the error, or connect through the unpooled port"
                        .to_owned(),
            }
        }));
    }

    /// Whether this is the read-only pooler. A handover affects only the clients of the read-write
    /// one.
    fn is_read_only(&self) -> bool {
        self.port == PortKind::ReadOnly
    }

    /// Holds each client at the end of its transaction until the handover is over. In session mode,
    /// sessions continue until the primary closes them.
    async fn hold_clients(&self, console: &PoolerConsole, handover: u64) -> anyhow::Result<()> {
        let mut paused = self.paused.clone();
        let is_over = async { drop(paused.wait_for(|now| *now != Some(handover)).await) };
        tokio::pin!(is_over);
        if self.files.mode == PoolMode::Session {
            self.report_load(console, Some(handover)).await?;
            is_over.await;
            return self.report_load(console, None).await;
        }
        // The console session that sends `PAUSE` accepts no other command until all transactions
        // have ended.
        let pausing = self.console().await?;
        tokio::select! {
            done = pausing.pause() => {
                done?;
                self.report_load(console, Some(handover)).await?;
                is_over.await;
            }
            _ = &mut is_over => tracing::warn!(
                "pooled transactions did not finish in time for the switchover and were terminated"
            ),
        }
        self.console().await?.resume(self.files.size).await?;
        self.report_load(console, None).await
    }

    async fn console(&self) -> anyhow::Result<PoolerConsole> {
        let (directory, port) = (&self.files.directory, self.files.listen.port());
        let opens = async {
            loop {
                match PoolerConsole::open(directory, port, QUERY_TIMEOUT).await {
                    Ok(console) => return console,
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let opened = tokio::time::timeout(START_TIMEOUT, opens).await;
        let log = self.files.log();
        opened.with_context(|| {
            format!(
                "the PgBouncer admin console is not responding: see {}",
                log.display()
            )
        })
    }

    /// Updates PgBouncer's files with the current users and databases. Returns true if anything
    /// changed.
    async fn refresh_files(&mut self) -> anyhow::Result<bool> {
        if let Some(joined) = self.routing.node.joined() {
            let hold = joined.raft.state().borrow().state.hold_ms();
            self.files.hold_timeout = Duration::from_millis(hold);
        }
        let server = self.routing.node.server.as_ref();
        let server = server.context("a witness has no database users")?;
        let session = Session::connect(&server.session_options(), QUERY_TIMEOUT).await?;
        let joined = self.routing.node.joined();
        let state = joined.map(|joined| joined.raft.state().borrow().state.clone());
        let rules = state.and_then(|state| server.pooler_rules(&state));
        let seen_at = reachable(server.config.postgres.listen).ip();
        let mut clients =
            pgbouncer::pooler_clients(&session, rules, seen_at, QUERY_TIMEOUT).await?;
        // The replication user gets a new verifier at each change of primary, which would cause
        // needless reloads.
        let own = &self.routing.node.config.postgres.replication_user;
        clients.logins.retain(|(name, _)| name != own);
        Ok(self.files.write(&clients)?)
    }

    async fn report_load(
        &self,
        console: &PoolerConsole,
        paused: Option<u64>,
    ) -> anyhow::Result<()> {
        let load = console.load().await?;
        self.send_event(Event::Pool(PoolReport {
            port: self.files.listen.port(),
            read_only: self.is_read_only(),
            paused,
            clients: load.clients,
            waiting: load.waiting,
            servers: load.servers,
        }));
        Ok(())
    }

    fn send_event(&self, event: Event) {
        self.routing.node.send(event);
    }
}
