//! A private PostgreSQL instance, and raw connections to it.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User, chown};
use pgha_data::Installation;
use tempfile::TempDir;

use crate::wire::{self, message};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Connection(BufReader<UnixStream>);

impl Connection {
    pub(super) fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    pub(super) fn receive(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; 5];
        self.0.read_exact(&mut bytes).expect("a response");
        bytes.resize(wire::size(&bytes).unwrap(), 0);
        self.0.read_exact(&mut bytes[5..]).unwrap();
        bytes
    }

    /// Waits until the backend has processed all input and exited. Returns its unread output.
    pub(super) fn close(mut self) -> Vec<u8> {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
        let mut rest = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut rest) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
        rest
    }

    /// Runs statements that return at most one column of numbers.
    pub(super) fn query(&mut self, sql: &str) -> Vec<u64> {
        self.request(&message(b'Q', format!("{sql}\0")))
    }

    fn request(&mut self, bytes: &[u8]) -> Vec<u64> {
        self.send(bytes);
        let mut rows = Vec::new();
        loop {
            let response = self.receive();
            match response[0] {
                b'D' => rows.push(str::from_utf8(&response[11..]).unwrap().parse().unwrap()),
                b'E' => panic!("{}", response.escape_ascii()),
                b'Z' => return rows,
                _ => {}
            }
        }
    }
}

/// Stopped when dropped.
pub(super) struct Server {
    process: Child,
    directory: TempDir,
}

/// Runs a binary from `PGHA_PG_BIN_DIR`, or the one that pgha would find, but never as root.
fn command(name: &str, data: &Path) -> Command {
    let chosen = std::env::var_os("PGHA_PG_BIN_DIR").map(PathBuf::from);
    let mut command = Command::new(Installation::find(chosen.as_deref()).unwrap().binary(name));
    if Uid::effective().is_root() {
        let user = User::from_name("postgres")
            .unwrap()
            .expect("a user postgres");
        chown(data, Some(user.uid), Some(user.gid)).unwrap();
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
        .current_dir("/")
        .stdout(Stdio::null())
        .arg("-D")
        .arg(data);
    command
}

impl Server {
    pub(super) fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut initdb = command("initdb", directory.path());
        initdb.args(["--auth=trust", "--username=app", "--no-sync", "--no-locale"]);
        assert!(initdb.status().unwrap().success());
        let process = command("postgres", directory.path())
            .args([
                "--listen_addresses=",
                "--port=5432",
                "--fsync=off",
                "--autovacuum=off",
            ])
            .args([
                "--shared_buffers=4MB",
                "--max_connections=10",
                "--log_min_messages=panic",
                "-k",
            ])
            .arg(directory.path())
            .spawn()
            .unwrap();
        let pid_file = directory.path().join("postmaster.pid");
        let (server, started) = (Self { process, directory }, Instant::now());
        while !std::fs::read_to_string(&pid_file).is_ok_and(|it| it.contains("\nready")) {
            assert!(started.elapsed() < TIMEOUT, "PostgreSQL did not start");
            std::thread::sleep(Duration::from_millis(20));
        }
        server
    }

    pub(super) fn connect(&self) -> Connection {
        let stream = UnixStream::connect(self.directory.path().join(".s.PGSQL.5432")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection(BufReader::new(stream))
    }

    pub(super) fn log_in(&self) -> Connection {
        let mut connection = self.connect();
        connection.request(&wire::startup());
        connection
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.process.id() as i32), Signal::SIGQUIT);
        let _ = self.process.wait();
    }
}
