//! The console of a running PgBouncer.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use pgha_postgres::session::{SessionError, within};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

/// A login that takes longer is cut.
const LOGINS_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);

/// How busy a pooler is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolerLoad {
    /// Clients.
    pub clients: u64,
    /// Those that wait for a session.
    pub waiting: u64,
    /// Sessions of PostgreSQL.
    pub servers: u64,
    /// Those that are logging in.
    pub logins: u64,
}

/// The console of a running pooler. It lets in the user that runs it.
pub(crate) struct PoolerConsole {
    client: Client,
    /// For each answer but that of `PAUSE`.
    limit: Duration,
}

impl PoolerConsole {
    /// Opens it.
    pub(crate) async fn open(
        directory: &Path,
        port: u16,
        limit: Duration,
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
                .map_err(SessionError::of_connect)
        };
        let (client, connection) = within(limit, opened).await?;
        tokio::spawn(connection);
        Ok(Self { client, limit })
    }

    /// Holds all clients. Done once all their transactions have ended, however long that takes.
    pub(crate) async fn pause(&self) -> Result<(), SessionError> {
        self.end_logins().await?;
        self.ask("PAUSE").await.map(drop)
    }

    /// Lets them go on, with so many sessions for each user and database.
    pub(crate) async fn resume(&self, size: u32) -> Result<(), SessionError> {
        self.limit_sessions(size).await?;
        // It may not have been paused yet.
        self.try_to("RESUME").await
    }

    /// Has PgBouncer read its files again. Where it refuses them it goes on with what it knew, with so many sessions for each user
    /// and database; its log says why.
    pub(crate) async fn reload(&self, size: u32) -> Result<(), SessionError> {
        self.end_logins().await?;
        // From 1.25 on it also answers that it refuses them.
        self.try_to("RELOAD").await?;
        self.limit_sessions(size).await
    }

    async fn limit_sessions(&self, size: u32) -> Result<(), SessionError> {
        let size = format!("SET default_pool_size = {size}");
        self.answer(&size).await.map(drop)
    }

    /// A refusal is as good as what was asked for.
    async fn try_to(&self, command: &str) -> Result<(), SessionError> {
        match self.answer(command).await {
            Ok(_) | Err(SessionError::Server { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until no session is logging in, and lets none begin where there is another one. `PAUSE` and `RELOAD` cut such
    /// logins. PgBouncer takes that for a PostgreSQL that refuses, and refuses the next client.
    async fn end_logins(&self) -> Result<(), SessionError> {
        self.limit_sessions(1).await?;
        let until = Instant::now() + LOGINS_MAX;
        while self.load().await?.logins > 0 && Instant::now() < until {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn ask(&self, command: &str) -> Result<Vec<SimpleQueryMessage>, SessionError> {
        let answer = self.client.simple_query(command).await;
        answer.map_err(|error| SessionError::of_query(error, self.client.is_closed()))
    }

    /// A PgBouncer that stands still must not hold up its member for good.
    async fn answer(&self, command: &str) -> Result<Vec<SimpleQueryMessage>, SessionError> {
        within(self.limit, self.ask(command)).await
    }

    /// How busy it is.
    pub(crate) async fn load(&self) -> Result<PoolerLoad, SessionError> {
        let mut load = PoolerLoad::default();
        for message in self.answer("SHOW POOLS").await? {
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
