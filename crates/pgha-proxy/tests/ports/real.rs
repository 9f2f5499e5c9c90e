//! A real PostgreSQL with pgha's library, behind a pair of ports.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User};
use pgha_core::gate::GateSetting;
use pgha_core::lease::TreeDeadlines;
use pgha_core::{Epoch, Mono};
use pgha_data::Installation;
use pgha_guard::preload;
use pgha_proxy::Postmaster;
use tempfile::TempDir;
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage};

use crate::common::{Rig, unused_address, with_timeout};

pub(crate) const TRUST: &str = "local all all trust\nhost all,replication all all trust\n";
/// Long enough for bytes to pass that are not held.
pub(crate) const DELIVERY_DELAY: Duration = Duration::from_millis(300);

/// It is stopped when dropped.
pub(crate) struct Postgres {
    pub(crate) rig: Rig,
    pub(crate) postmaster: Postmaster,
    /// PostgreSQL's own port.
    pub(crate) direct: SocketAddr,
    pub(crate) directory: TempDir,
    process: Child,
}

pub(crate) fn installation() -> Installation {
    let chosen = std::env::var_os("PGHA_PG_BIN_DIR").map(PathBuf::from);
    Installation::find(chosen.as_deref()).unwrap()
}

/// PostgreSQL refuses to run as root.
fn user() -> Option<User> {
    let user = || User::from_name("postgres").unwrap();
    let is_root = Uid::effective().is_root();
    is_root.then(|| user().expect("a user postgres, for root"))
}

pub(crate) fn command(name: &str) -> Command {
    let mut command = Command::new(installation().binary(name));
    if let Some(user) = user() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command.current_dir("/").stdout(Stdio::null());
    command
}

impl Postgres {
    /// Starts the primary of epoch 1, whose lease does not expire.
    pub(crate) async fn primary(settings: &str) -> Self {
        let postgres = Self::start(Rig::start(), &[("postgresql.auto.conf", settings)]).await;
        postgres.serve();
        // It may still be starting: the first client is held meanwhile and notices nothing.
        connect(postgres.rig.read_write).await;
        postgres
    }

    /// Starts it with these files in its data directory, and passes the test login.
    pub(crate) async fn start(rig: Rig, files: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        if let Some(user) = user() {
            nix::unistd::chown(directory.path(), Some(user.uid), Some(user.gid)).unwrap();
        }
        let data = directory.path().join("data");
        let mut initdb = command("initdb");
        initdb.args(["--auth=trust", "--username=app", "--no-sync", "-D"]);
        assert!(initdb.arg(&data).status().unwrap().success());
        let rules = [("pg_hba.conf", TRUST), ("pg_hba.conf.direct", TRUST)];
        for (name, text) in rules.iter().chain(files) {
            std::fs::write(data.join(name), text).unwrap();
        }
        let direct = unused_address();
        let mut postgres = command("postgres");
        postgres
            .arg("-D")
            .arg(&data)
            .args(["-c", "fsync=off", "-h", "127.0.0.1"]);
        postgres
            .args(["-p", &direct.port().to_string(), "-k"])
            .arg(directory.path());
        let inbox = preload::bind_inbox(directory.path()).unwrap();
        preload::load_into(&mut postgres, &rig.board, inbox).unwrap();
        let postmaster = Postmaster::connect(&directory.path().join(preload::INBOX)).unwrap();
        // This process plays the clients, not the sidecar.
        rig.board
            .gate()
            .sidecar
            .store(1, std::sync::atomic::Ordering::SeqCst);
        let process = postgres.spawn().unwrap();
        let postgres = Self {
            rig,
            postmaster,
            direct,
            directory,
            process,
        };
        with_timeout(postgres.postmaster.test_login())
            .await
            .unwrap();
        postgres
    }

    pub(crate) fn serve(&self) {
        self.set_lease(Mono::NEVER);
        self.rig.route_locally(1, self.postmaster.clone());
    }

    /// Moves the deadlines of all clients.
    pub(crate) fn set_lease(&self, until: Mono) {
        self.rig
            .board
            .set_deadlines(Epoch(1), TreeDeadlines::kill_at(until));
        let setting = GateSetting {
            epoch: Epoch(1),
            hold_at: until,
            close_at: Mono::NEVER,
        };
        self.rig.gate.set(setting).unwrap();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().cast_signed()), signal).unwrap();
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some()
    }

    /// A session on the Unix socket.
    pub(crate) async fn local(&self) -> Client {
        let host = self.directory.path().display();
        try_connect(&format!("host={host} port={}", self.direct.port()))
            .await
            .unwrap()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.rig.board.set_server(pgha_board::gate::Server::Stopped);
        if !self.has_exited() {
            // Immediate shutdown: the postmaster ends its children.
            self.signal(Signal::SIGQUIT);
            let _ = self.process.wait();
        }
    }
}

pub(crate) async fn try_connect(options: &str) -> Result<Client, Error> {
    let options = format!("user=app dbname=postgres {options}");
    let (client, connection) = with_timeout(tokio_postgres::connect(&options, NoTls)).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(crate) async fn connect(port: SocketAddr) -> Client {
    try_connect(&format!("host={} port={}", port.ip(), port.port()))
        .await
        .unwrap()
}

/// Runs statements, and returns the first value of the last row.
pub(crate) async fn value(client: &Client, sql: &str) -> Result<String, Error> {
    let messages = with_timeout(client.simple_query(sql)).await?;
    let last = messages.iter().rev().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    Ok(last.unwrap_or_default().to_owned())
}

/// Waits until the query returns a row, and returns its first value.
pub(crate) async fn wait_for_row(client: &Client, sql: &str) -> String {
    let found = async {
        loop {
            match value(client, sql).await.unwrap() {
                found if found.is_empty() => tokio::time::sleep(Duration::from_millis(5)).await,
                found => return found,
            }
        }
    };
    tokio::time::timeout(crate::common::TIMEOUT, found)
        .await
        .expect(sql)
}
