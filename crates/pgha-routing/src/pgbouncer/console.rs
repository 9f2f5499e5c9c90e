//! The console of a running PgBouncer.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use pgha_postgres::session::{SessionError, with_timeout};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

/// How long to wait for server logins in progress before interrupting them.
const LOGIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How busy a pooler is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolerLoad {
    /// Clients.
    pub clients: u64,
    /// Clients waiting for a server connection.
    pub waiting: u64,
    /// Server connections to PostgreSQL.
    pub servers: u64,
    /// Server connections that are logging in.
    pub logins: u64,
}

/// The admin console of a running pooler. It admits the OS user that runs PgBouncer.
pub(crate) struct PoolerConsole {
    client: Client,
    /// Timeout for every command except `PAUSE`.
    timeout: Duration,
}

impl PoolerConsole {
    /// Connects to the console.
    pub(crate) async fn open(
        directory: &Path,
        port: u16,
        timeout: Duration,
    ) -> Result<Self, SessionError> {
        // The directory's own path may be too long for a socket address.
        let directory =
            File::open(directory).map_err(|error| SessionError::Refused(error.to_string()))?;
        let mut config = Config::new();
        config
            .host_path(format!("/proc/self/fd/{}", directory.as_raw_fd()))
            .port(port)
            .user("pgbouncer")
            .dbname("pgbouncer");
        let opened = async {
            config
                .connect(NoTls)
                .await
                .map_err(SessionError::from_connect)
        };
        let (client, connection) = with_timeout(timeout, opened).await?;
        tokio::spawn(connection);
        Ok(Self { client, timeout })
    }

    /// Pauses all clients. Returns once their transactions have finished, however long that takes.
    pub(crate) async fn pause(&self) -> Result<(), SessionError> {
        self.drain_logins().await?;
        self.query("PAUSE").await.map(drop)
    }

    /// Resumes clients, with `size` server connections per user and database.
    pub(crate) async fn resume(&self, size: u32) -> Result<(), SessionError> {
        self.set_pool_size(size).await?;
        // It may not have been paused yet.
        self.execute_ignoring_refusal("RESUME").await
    }

    /// Reloads PgBouncer's configuration and sets the pool size per user and database. If PgBouncer
    /// rejects the files, it keeps its old configuration and logs why.
    pub(crate) async fn reload(&self, size: u32) -> Result<(), SessionError> {
        self.drain_logins().await?;
        // Since 1.25, `RELOAD` returns an error if the files are rejected.
        self.execute_ignoring_refusal("RELOAD").await?;
        self.set_pool_size(size).await
    }

    /// Replaces each server connection once it is released, and with it its prepared statements.
    pub(crate) async fn reconnect(&self, size: u32) -> Result<(), SessionError> {
        self.drain_logins().await?;
        self.query_with_timeout("RECONNECT").await?;
        self.set_pool_size(size).await
    }

    async fn set_pool_size(&self, size: u32) -> Result<(), SessionError> {
        let size = format!("SET default_pool_size = {size}");
        self.query_with_timeout(&size).await.map(drop)
    }

    /// Runs a command and treats an error response as success.
    async fn execute_ignoring_refusal(&self, command: &str) -> Result<(), SessionError> {
        match self.query_with_timeout(command).await {
            Ok(_) | Err(SessionError::Server { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until no server login is in progress, and prevents new ones in pools that already have
    /// a connection. `PAUSE` and `RELOAD` interrupt such logins; PgBouncer mistakes that for a
    /// refusal by PostgreSQL and rejects the next client.
    async fn drain_logins(&self) -> Result<(), SessionError> {
        self.set_pool_size(1).await?;
        let until = Instant::now() + LOGIN_DRAIN_TIMEOUT;
        while self.load().await?.logins > 0 && Instant::now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn query(&self, command: &str) -> Result<Vec<SimpleQueryMessage>, SessionError> {
        let answer = self.client.simple_query(command).await;
        answer.map_err(|error| SessionError::from_query(error, self.client.is_closed()))
    }

    /// Runs a command with a timeout, so that a hung PgBouncer cannot block its member forever.
    async fn query_with_timeout(
        &self,
        command: &str,
    ) -> Result<Vec<SimpleQueryMessage>, SessionError> {
        with_timeout(self.timeout, self.query(command)).await
    }

    /// Returns the pooler's connection counts.
    pub(crate) async fn load(&self) -> Result<PoolerLoad, SessionError> {
        let mut load = PoolerLoad::default();
        for message in self.query_with_timeout("SHOW POOLS").await? {
            let SimpleQueryMessage::Row(row) = message else {
                continue;
            };
            if row.try_get("database").ok().flatten() == Some("pgbouncer") {
                continue;
            }
            let number = |name| {
                let text = row.try_get(name).ok().flatten();
                text.and_then(|text: &str| text.parse().ok()).unwrap_or(0)
            };
            let waiting: u64 = number("cl_waiting");
            load.waiting += waiting;
            load.logins += number("sv_login");
            load.clients += waiting + number("cl_active");
            let servers = ["sv_active", "sv_idle", "sv_used", "sv_tested", "sv_login"];
            load.servers += servers.map(number).iter().sum::<u64>();
        }
        Ok(load)
    }
}
