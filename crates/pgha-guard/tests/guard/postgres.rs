//! A PostgreSQL to guard.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use pgha_guard::{GuardCommand, Start, StartRole};

use crate::proc::{self, await_that, eventually};
use crate::protocol::Request;
use crate::sidecar::Sidecar;
use crate::world::{World, primary};

/// A workload that killing only the postmaster does not stop.
const BUSY: &str = "CREATE TABLE counted (n int);
CREATE PROCEDURE busy() LANGUAGE plpgsql AS
  $$ BEGIN LOOP INSERT INTO counted VALUES (1); COMMIT; END LOOP; END $$;";

/// The binaries in `PGHA_PG_BIN_DIR`, or else the newest on the host.
fn bin_dir() -> PathBuf {
    if let Some(chosen) = std::env::var_os("PGHA_PG_BIN_DIR") {
        return chosen.into();
    }
    let versions = fs::read_dir("/usr/lib/postgresql").expect("Debian's PostgreSQL packages");
    let dirs = versions.flatten().map(|version| version.path().join("bin"));
    let with_server = dirs.filter(|dir| dir.join("postgres").exists());
    with_server.max().expect("a PostgreSQL server")
}

/// Starts PostgreSQL in a new test environment. Returns that, the sidecar and the postmaster's pid.
pub(crate) fn with_postgres(role: StartRole) -> (World, Sidecar, u32) {
    let world = World::new();
    world.initdb();
    let mut sidecar = world.sidecar();
    if matches!(role, StartRole::Primary(_)) {
        sidecar.request(&Request::AckEmpty);
        sidecar.renew(role.epoch().0, 1200);
    }
    let postmaster = sidecar.start(world.postgres(role));
    world.await_postgres();
    (world, sidecar, postmaster)
}

pub(crate) fn busy_primary(clients: usize) -> (World, Sidecar, u32, Clients) {
    let (world, sidecar, postmaster) = with_postgres(primary(1));
    let clients = world.start_busy_clients(clients);
    (world, sidecar, postmaster, clients)
}

impl World {
    pub(crate) fn initdb(&self) {
        let mut command = self.command(bin_dir().join("initdb"));
        command.args(["--no-sync", "--auth=trust", "--username=postgres", "-D"]);
        let output = command.arg(self.data_dir()).output().expect("initdb");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    pub(crate) fn postgres(&self, role: StartRole) -> GuardCommand {
        if matches!(role, StartRole::Standby { .. }) {
            self.write("postgres/standby.signal");
        }
        let settings = [
            format!("unix_socket_directories={}", self.run_dir().display()),
            "listen_addresses=".to_owned(),
            "restart_after_crash=off".to_owned(),
        ];
        let mut args = vec!["-D".to_owned(), self.data_dir().display().to_string()];
        args.extend(
            settings
                .into_iter()
                .flat_map(|setting| ["-c".to_owned(), setting]),
        );
        GuardCommand::Start(Start {
            program: bin_dir().join("postgres"),
            args,
            env: BTreeMap::from([("LC_ALL".to_owned(), "C".to_owned())]),
            cwd: self.data_dir(),
            log_path: self.path("postgres.log"),
            role,
        })
    }

    fn psql(&self, sql: &str) -> Command {
        let mut command = self.command(bin_dir().join("psql"));
        let options = "-XqtA -v ON_ERROR_STOP=1 -U postgres -d postgres -h";
        command.args(options.split(' '));
        command.arg(self.run_dir()).arg("-c").arg(sql);
        command.stdin(Stdio::null());
        command
    }

    /// The query's result, if it succeeds.
    pub(crate) fn try_query(&self, sql: &str) -> Option<String> {
        let output = self.psql(sql).output().expect("psql");
        let answer = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(answer)
    }

    pub(crate) fn query(&self, sql: &str) -> String {
        self.try_query(sql).expect("an answer")
    }

    pub(crate) fn await_postgres(&self) {
        let answered = eventually(|| self.try_query("SELECT 1").is_some());
        let log = || fs::read_to_string(self.path("postgres.log")).unwrap_or_default();
        assert!(answered, "PostgreSQL never answered: {}", log());
    }

    /// Starts clients that commit without a pause, and waits until all of them have.
    pub(crate) fn start_busy_clients(&self, count: usize) -> Clients {
        self.psql(BUSY).status().expect("psql");
        let client = || {
            let mut client = self.psql("CALL busy()");
            client.stderr(Stdio::null()).spawn().expect("psql")
        };
        let clients = Clients((0..count).map(|_| client()).collect());
        let busy = "SELECT count(*) FROM pg_stat_activity
                    WHERE query = 'CALL busy()' AND state = 'active'";
        await_that("busy backends", || self.query(busy) == count.to_string());
        let before: u64 = self
            .query("SELECT count(*) FROM counted")
            .parse()
            .expect("a number");
        await_that("commits", || {
            let now: u64 = self
                .query("SELECT count(*) FROM counted")
                .parse()
                .expect("a number");
            now > before + 10 * count as u64
        });
        clients
    }

    /// Starts clients whose backends sleep, and returns these backends.
    pub(crate) fn start_waiting_clients(&self, count: usize) -> (Clients, Vec<u32>) {
        const SLEEP: &str = "SELECT pg_sleep(600)";
        let client = || self.psql(SLEEP).stderr(Stdio::null()).spawn();
        let clients = Clients((0..count).map(|_| client().expect("psql")).collect());
        let backends = || self.backends(SLEEP);
        await_that("waiting backends", || backends().len() == count);
        (clients, backends())
    }

    pub(crate) fn busy_backends(&self) -> Vec<u32> {
        self.backends("CALL busy()")
    }

    fn backends(&self, query: &str) -> Vec<u32> {
        let pids = self.query(&format!(
            "SELECT pid FROM pg_stat_activity WHERE query = '{query}'"
        ));
        pids.lines()
            .map(|pid| pid.parse().expect("a process id"))
            .collect()
    }

    /// What `pg_controldata` calls the state of the data directory.
    pub(crate) fn cluster_state(&self) -> String {
        let mut command = self.command(bin_dir().join("pg_controldata"));
        let output = command
            .env("LC_ALL", "C")
            .arg(self.data_dir())
            .output()
            .expect("run");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = text
            .lines()
            .find(|line| line.starts_with("Database cluster state:"));
        line.expect("listed")
            .rsplit(':')
            .next()
            .expect("a value")
            .trim()
            .to_owned()
    }
}

pub(crate) struct Clients(Vec<Child>);

impl Clients {
    /// Waits until every client has failed on losing its connection.
    pub(crate) fn await_exit(&mut self) {
        for client in &mut self.0 {
            await_that("a client's end", || {
                client.try_wait().expect("our child").is_some()
            });
            let status = client.wait().expect("our child");
            assert!(!status.success(), "a busy client never succeeds");
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        for client in &mut self.0 {
            if matches!(client.try_wait(), Ok(None)) {
                proc::signal(client.id(), Signal::SIGKILL);
                let _ = client.wait();
            }
        }
    }
}
