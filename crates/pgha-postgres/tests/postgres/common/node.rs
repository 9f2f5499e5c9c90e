//! One member's PostgreSQL.

use std::fs::File;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::{Epoch, Lsn, Secret, SystemIdentifier, TimelineId};
use pgha_data::config::{
    HbaOptions, ManagedSettings, StartOptions, Upstream, UserParameters, postgres_command,
    write_authentication, write_passfile,
};
use pgha_data::control::StandbyMinimums;
use pgha_data::environment::postgres_environment;
use pgha_data::{
    Cluster, DataDirectory, Layout, effective_user_name, prepare_primary, prepare_standby,
};
use pgha_postgres::job::{self, CloneOptions, JobError, JobOptions, JobOutcome, RewindOptions};
use pgha_postgres::session::ReloadReport;
use pgha_postgres::{Session, SessionError, SessionOptions, initdb};
use tokio::time::Instant;
use tokio_postgres::{Client, NoTls};

use super::{LIMIT, PASSWORD, REPLICATION, caught_up, initdb_options, installation};

/// Claims a free port that neither another test nor an outgoing connection (ports from 32768) takes
/// before PostgreSQL binds it. Each test is a separate process, so the claim is an abstract socket
/// name, held as long as the listener lives.
fn free_port() -> (u16, UnixListener) {
    const FIRST: u32 = 9_000;
    const COUNT: u32 = 3_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let next = std::process::id() * 50 + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(FIRST + next % COUNT).expect("a port");
        let name =
            SocketAddr::from_abstract_name(format!("pgha-test-port-{port}")).expect("a name");
        let Ok(claim) = UnixListener::bind_addr(&name) else {
            continue;
        };
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return (port, claim);
        }
    }
}

/// A member's PostgreSQL, without a guard.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) layout: Layout,
    pub(crate) port: u16,
    pub(crate) settings: ManagedSettings,
    pub(crate) process: Option<Child>,
    root: tempfile::TempDir,
    _port_claim: UnixListener,
}

impl Node {
    pub(crate) fn new(name: &str) -> Self {
        let root = tempfile::Builder::new()
            .prefix("pgha-test-")
            .tempdir()
            .unwrap();
        let at = |part: &str| root.path().join(part);
        let (port, claim) = free_port();
        let layout = Layout {
            data_dir: at("postgres"),
            run_dir: at("run"),
            conf_dir: at("conf"),
            socket_dir: at("run"),
        };
        std::fs::create_dir_all(&layout.run_dir).unwrap();
        let node = Self {
            name: name.to_owned(),
            layout,
            port,
            settings: ManagedSettings::default(),
            process: None,
            root,
            _port_claim: claim,
        };
        node.write_authentication(&[]);
        let password = Secret::new(PASSWORD.to_owned());
        write_passfile(&node.layout.passfile(), REPLICATION, &password).unwrap();
        node
    }

    pub(crate) fn write_authentication(&self, user_lines: &[&str]) {
        let options = HbaOptions {
            system_user: effective_user_name().unwrap(),
            superuser: "postgres".into(),
            replication_user: REPLICATION.into(),
            members: vec!["127.0.0.1".parse().unwrap()],
            user_lines: user_lines.iter().map(|line| (*line).to_owned()).collect(),
            ..HbaOptions::default()
        };
        write_authentication(&self.layout, &options).unwrap();
        // Without pgha's library, PostgreSQL has one file for all connections.
        let ([direct, _], ports) = (self.layout.direct_hba_files(), self.layout.hba_file());
        let rules = [&direct, &ports].map(|file| std::fs::read(file).unwrap());
        std::fs::write(ports, rules.concat()).unwrap();
    }

    /// Makes a cluster, ready to start as a primary.
    pub(crate) async fn initdb(&self) -> SystemIdentifier {
        let made = initdb(&installation(), &self.layout, &initdb_options()).await;
        prepare_primary(&self.layout.data_dir).unwrap();
        made.unwrap()
    }

    /// Inspects the data directory.
    pub(crate) fn inspect(&self) -> DataDirectory {
        DataDirectory::inspect(&installation(), &self.layout.data_dir).unwrap()
    }

    /// The cluster in the data directory.
    pub(crate) fn cluster(&self) -> Cluster {
        match self.inspect() {
            DataDirectory::Cluster(cluster) => *cluster,
            other => panic!("{other:?}"),
        }
    }

    /// A new cluster with the replication role, started as a primary.
    pub(crate) async fn primary(name: &str) -> (Self, Session) {
        let mut node = Self::new(name);
        node.initdb().await;
        node.start(None);
        let session = node.session().await;
        let password = Secret::new(PASSWORD.to_owned());
        session
            .ensure_replication_role(REPLICATION, &password, LIMIT)
            .await
            .unwrap();
        (node, session)
    }

    /// A clone of `source` that follows it.
    pub(crate) async fn standby(name: &str, source: &Self) -> (Self, Session) {
        let mut node = Self::new(name);
        node.clone_data_from(source).await.unwrap();
        node.settings.upstream = Some(node.upstream(source, None));
        let session = node.start_standby().await;
        (node, session)
    }

    /// Starts as a standby of `source`, and catches up with it.
    pub(crate) async fn follow(&mut self, source: &Self, on_source: &Session) -> Session {
        self.settings.upstream = Some(self.upstream(source, None));
        let mut session = self.start_standby().await;
        caught_up(on_source, self, &mut session).await;
        session
    }

    /// Replaces the data with a clone of `source`.
    pub(crate) async fn clone_data_from(&self, source: &Self) -> Result<JobOutcome, JobError> {
        let options = self.clone_options(source.port);
        let mut job = job::clone(installation(), self.layout.clone(), options);
        job.wait().await
    }

    /// Rewinds the data onto the timeline history of `source`.
    pub(crate) async fn rewind(&self, source: &Self) -> Result<JobOutcome, JobError> {
        let options = self.rewind_options(source.port);
        let mut job = job::rewind(installation(), self.layout.clone(), options);
        job.wait().await
    }

    /// Has PostgreSQL read the node's settings.
    pub(crate) async fn apply(&self, session: &Session) -> ReloadReport {
        let applied = session.apply(&self.layout.data_dir, &self.settings, LIMIT);
        applied.await.unwrap()
    }

    pub(crate) async fn stop_receiver(&mut self, session: &Session) {
        let cut = session.stop_receiver(&self.layout.data_dir, &mut self.settings, LIMIT);
        cut.await.unwrap();
    }

    /// Promotes from one timeline to another. Returns where it begins.
    pub(crate) async fn promote(&self, session: &Session, own: u32, assigned: u32) -> Lsn {
        let (own, assigned) = (TimelineId(own), TimelineId(assigned));
        let promoted = session.promote(&self.layout.data_dir, own, assigned, LIMIT, || ());
        promoted.await.unwrap().fork_lsn
    }

    pub(crate) fn clone_options(&self, port: u16) -> CloneOptions {
        CloneOptions {
            replaces_unproven: false,
            wal_location_of: None,
            wal_dir: None,
            job: self.job_options(port, Epoch(1)),
            password: Secret::new(PASSWORD.to_owned()),
            max_rate: None,
        }
    }

    pub(crate) fn rewind_options(&self, port: u16) -> RewindOptions {
        RewindOptions {
            job: self.job_options(port, Epoch(2)),
            unassigned: None,
        }
    }

    fn job_options(&self, port: u16, epoch: Epoch) -> JobOptions {
        JobOptions {
            host: "127.0.0.1".into(),
            port,
            user: REPLICATION.into(),
            passfile: self.layout.passfile(),
            member: self.name.clone(),
            epoch,
            require_tls: false,
            stall_timeout: LIMIT,
        }
    }

    pub(crate) fn upstream(&self, source: &Self, slot: Option<&str>) -> Upstream {
        Upstream {
            host: "127.0.0.1".into(),
            port: source.port,
            major: installation().version.major,
            user: REPLICATION.into(),
            database: "postgres".into(),
            application_name: self.name.clone(),
            slot: slot.map(str::to_owned),
            passfile: self.layout.passfile(),
            require_tls: None,
        }
    }

    pub(crate) async fn start_standby(&mut self) -> Session {
        let minimums = self.cluster().control.standby_minimums;
        prepare_standby(&self.layout.data_dir).unwrap();
        self.start(Some(minimums));
        self.session().await
    }

    pub(crate) fn start_options(&self, parameters: &UserParameters) -> StartOptions {
        StartOptions {
            listen_addresses: "127.0.0.1".into(),
            port: self.port,
            cluster_name: self.name.clone(),
            standby_minimums: None,
            parameters: parameters.clone(),
        }
    }

    /// Starts PostgreSQL. A standby passes its minimum limits.
    pub(crate) fn start(&mut self, minimums: Option<StandbyMinimums>) {
        self.settings.write(&self.layout.data_dir).unwrap();
        let options = StartOptions {
            standby_minimums: minimums,
            ..self.start_options(&self.settings.parameters)
        };
        let command = postgres_command(&installation(), &self.layout, &options).unwrap();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .unwrap();
        let mut spawn = Command::new(&command.program);
        spawn
            .args(&command.args)
            .env_clear()
            .envs(postgres_environment(&self.layout.data_dir))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.process = Some(spawn.spawn().unwrap());
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.root.path().join("log")
    }

    pub(crate) fn log_text(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap_or_default()
    }

    pub(crate) fn session_options(&self) -> SessionOptions {
        SessionOptions {
            socket_dir: self.layout.socket_dir.clone(),
            port: self.port,
            superuser: "postgres".into(),
            major: installation().version.major,
            postgres: installation().binary("postgres"),
            ..SessionOptions::default()
        }
    }

    pub(crate) async fn session(&self) -> Session {
        let deadline = Instant::now() + LIMIT;
        loop {
            match Session::connect(&self.session_options(), LIMIT).await {
                Ok(session) => return session,
                Err(SessionError::Refused(_) | SessionError::Starting(_))
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{}: {error}\n{}", self.name, self.log_text()),
            }
        }
    }

    /// An ordinary client, over the socket.
    pub(crate) async fn client(&self) -> Client {
        self.client_in("postgres").await
    }

    /// An ordinary client in `database`, over the socket.
    pub(crate) async fn client_in(&self, database: &str) -> Client {
        let (client, connection) = tokio_postgres::Config::new()
            .host_path(&self.layout.socket_dir)
            .port(self.port)
            .user("postgres")
            .dbname(database)
            .connect(NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        client
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.process.as_ref().unwrap().id();
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
    }

    /// Stops PostgreSQL: `SIGINT` for fast shutdown, `SIGQUIT` for immediate.
    pub(crate) async fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        let mut process = self.process.take().unwrap();
        let deadline = Instant::now() + LIMIT;
        while process.try_wait().unwrap().is_none() {
            assert!(
                Instant::now() < deadline,
                "{} did not stop\n{}",
                self.name,
                self.log_text()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("log of {}:\n{}", self.name, self.log_text());
        }
        let Some(mut process) = self.process.take() else {
            return;
        };
        let pid = Pid::from_raw(i32::try_from(process.id()).unwrap());
        for signal in [Signal::SIGCONT, Signal::SIGQUIT] {
            let _ = kill(pid, signal);
        }
        for _ in 0..600 {
            if process.try_wait().is_ok_and(|status| status.is_some()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = process.kill();
        let _ = process.wait();
    }
}
