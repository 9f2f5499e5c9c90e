//! Tests a shutdown request that arrives while an earlier sidecar's guard is still stopping
//! PostgreSQL.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User, geteuid};
use pgha_data::BINARIES;

/// Anything slower counts as a failure.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A directory owned by the user who runs the sidecar, which must not be root.
struct Fixture {
    dir: tempfile::TempDir,
    user: Option<User>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("pgha-early.")
            .tempdir_in("/tmp");
        let dir = dir.expect("a directory");
        let user = geteuid().is_root().then(|| {
            let user = User::from_name("postgres").expect("users");
            user.expect("a user postgres to run as")
        });
        let fixture = Self { dir, user };
        for path in ["", "data", "data/run"] {
            let path = fixture.dir.path().join(path);
            fs::create_dir_all(&path).expect("made");
            fixture.set_owner(&path, 0o700);
        }
        for name in BINARIES {
            let path = fixture.dir.path().join(name);
            fs::write(&path, "#!/bin/sh\necho 'postgres (PostgreSQL) 16.4'\n").expect("written");
            fixture.set_owner(&path, 0o755);
        }
        // That user may not have access to the build directory.
        let binary = fixture.dir.path().join("pgha");
        let copy = Command::new("cp")
            .arg(env!("CARGO_BIN_EXE_pgha"))
            .arg(&binary)
            .status();
        assert!(copy.expect("cp").success());
        fixture.set_owner(&binary, 0o755);
        fixture
    }

    fn set_owner(&self, path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("ours");
        if let Some(user) = &self.user {
            chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw())).expect("root may");
        }
    }

    fn spawn_sidecar(&self) -> Child {
        let mut command = Command::new(self.dir.path().join("pgha"));
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command.args(["run", "--name", "n1", "--log-level", "info", "--data-dir"]);
        command.arg(self.dir.path().join("data"));
        command.arg("--pg-bin-dir").arg(self.dir.path());
        let flags = [
            "--listen",
            "--http-listen",
            "--proxy-rw",
            "--proxy-ro",
            "--pg-listen",
        ];
        // Reserve all ports at once, so that they are distinct.
        let taken = flags.map(|_| free_port());
        for (flag, port) in flags.iter().zip(&taken) {
            let address = port.local_addr().expect("bound").to_string();
            command.args([flag, address.as_str()]);
        }
        command.env_clear().current_dir("/").stderr(Stdio::piped());
        drop(taken);
        command.spawn().expect("started")
    }
}

/// Returns a free port below the ephemeral range, so that no outgoing connection takes it
/// meanwhile.
fn free_port() -> TcpListener {
    let mut ports = std::iter::repeat_with(|| rand::random_range(20_000..30_000));
    let free = ports.find_map(|port: u16| TcpListener::bind(("127.0.0.1", port)).ok());
    free.expect("a free port")
}

/// Accepts the new sidecar's connection on the guard's socket.
fn accept_sidecar(listener: &UnixListener, sidecar: &mut Child) -> UnixStream {
    listener.set_nonblocking(true).expect("possible");
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match listener.accept() {
            Ok((connection, _)) => {
                connection.set_nonblocking(false).expect("possible");
                connection
                    .set_read_timeout(Some(TIMEOUT))
                    .expect("possible");
                return connection;
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        if let Some(status) = sidecar.try_wait().expect("ours") {
            let stderr = std::io::read_to_string(sidecar.stderr.take().expect("piped"));
            panic!("it has not come to the door: {status}: {stderr:?}");
        }
        assert!(Instant::now() < deadline, "nobody came to the door");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_sidecar_shuts_down_cleanly_during_takeover() {
    let fixture = Fixture::new();
    let socket = fixture.dir.path().join("data/run/guard.sock");
    let listener = UnixListener::bind(&socket).expect("bound");
    fixture.set_owner(&socket, 0o600);
    let mut sidecar = fixture.spawn_sidecar();
    let mut connection = accept_sidecar(&listener, &mut sidecar);
    assert!(connection.read(&mut [0; 256]).expect("asked to leave") > 0);

    let pid = Pid::from_raw(i32::try_from(sidecar.id()).expect("a pid"));
    kill(pid, Signal::SIGTERM).expect("ours");
    let stderr = sidecar.stderr.take().expect("piped");
    let mut stderr = BufReader::new(stderr)
        .lines()
        .map(|line| line.expect("text"));
    let was_logged = stderr.any(|line| line.contains("received shutdown request"));
    // Simulate the guard's exit.
    drop((connection, listener));
    let rest: Vec<String> = stderr.collect();
    let status = sidecar.wait().expect("ours");
    assert!(was_logged && status.code() == Some(0), "{status}: {rest:?}");
    assert!(!rest.iter().any(|line| line.contains("is up")), "{rest:?}");
}
