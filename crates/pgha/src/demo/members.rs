//! The members of a demo: assigns their ports and supervises their sidecars like a service manager.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User, chown, geteuid};
use tokio::process::{Child, Command};

use super::directory::Directory;
use super::print_text;

const PASSWORD: &str = "password";
const SECRET: &str = "secret";
const BACKUPS: &str = "backups";
/// A shell script that points the clients in another terminal at the demo.
pub(super) const ENVIRONMENT: &str = "env";
const NUMBERS: [u16; 3] = [1, 2, 3];
const GRPC: u16 = 7400;
const HTTP: u16 = 8100;
pub(super) const READ_WRITE: u16 = 6500;
pub(super) const READ_ONLY: u16 = 6600;
const POSTGRES: u16 = 5500;
/// How long the sidecars may take to exit. The data is not worth waiting for a clean shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// A sidecar that exits sooner than this counts as a failed start.
const UPTIME_MIN: Duration = Duration::from_secs(5);
const FAILED_STARTS_MAX: u32 = 3;

pub(super) struct Members {
    pub(super) directory: Directory,
    binary: PathBuf,
    /// The user that runs the members, if this process runs as root.
    account: Option<User>,
    pub(super) password: String,
    /// Added to every default port if one of them is in use.
    offset: u16,
    has_backups: bool,
    running: Vec<Sidecar>,
}

struct Sidecar {
    number: u16,
    process: Child,
    since: Instant,
    failed_starts: u32,
}

impl Members {
    pub(super) fn prepare(directory: Directory, has_backups: bool) -> anyhow::Result<Self> {
        let mut binary = std::env::current_exe()?;
        let account = account()?;
        if account.is_some() {
            // The members' user may lack access to the directory of a binary built by root.
            let copy = directory.path().join("pgha");
            fs::copy(&binary, &copy)?;
            fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
            binary = copy;
        }
        let letter = |_| char::from(b'a' + rand::random::<u8>() % 26);
        let password: String = (0..18).map(letter).collect();
        let members = Self {
            directory,
            binary,
            account,
            password,
            offset: free_offset()?,
            has_backups,
            running: Vec::new(),
        };
        members.write_private(PASSWORD, &members.password)?;
        members.write_private(SECRET, &pgha_tls::ClusterSecret::generate().text())?;
        if has_backups {
            let repository = members.directory.path().join(BACKUPS);
            fs::create_dir(&repository)?;
            members.set_owner(&repository)?;
        }
        Ok(members)
    }

    /// Writes a file that only the members may read.
    fn write_private(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let path = self.directory.path().join(name);
        create_private(&path, text)?;
        self.set_owner(&path)
    }

    pub(super) fn start_all(&mut self) -> anyhow::Result<()> {
        for number in NUMBERS {
            let home = self.directory.path().join(format!("n{number}"));
            fs::create_dir(&home)?;
            self.set_owner(&home)?;
            let process = self.start(number)?;
            self.running.push(Sidecar {
                number,
                process,
                since: Instant::now(),
                failed_starts: 0,
            });
        }
        Ok(())
    }

    fn set_owner(&self, path: &PathBuf) -> anyhow::Result<()> {
        match &self.account {
            Some(user) => Ok(chown(path, Some(user.uid), Some(user.gid))?),
            None => Ok(()),
        }
    }

    /// Starts a sidecar in a process group of its own, as Ctrl-C is meant for the demo. If the demo
    /// is killed, the sidecar gets SIGTERM.
    fn start(&self, number: u16) -> anyhow::Result<Child> {
        let name = format!("n{number}");
        let home = self.directory.path().join(&name);
        let log = log_file(&self.directory.path().join(format!("{name}.log")))?;
        let mut command = Command::new("setpriv");
        if let Some(user) = &self.account {
            let ids = [
                format!("--reuid={}", user.uid),
                format!("--regid={}", user.gid),
            ];
            // Change the account first, with a `setpriv` of its own: it would undo `--pdeathsig`.
            command.args(ids).args(["--init-groups", "setpriv"]);
        }
        command.args(["--pdeathsig", "TERM"]).arg(&self.binary);
        let at = |base: u16| self.address(base, number);
        let peers = NUMBERS.map(|n| format!("n{n}={}", self.address(GRPC, n)));
        let flags = [
            ("--cluster", "demo".to_owned()),
            ("--name", name),
            ("--peers", peers.join(",")),
            ("--data-dir", home.display().to_string()),
            ("--listen", at(GRPC)),
            ("--http-listen", at(HTTP)),
            ("--proxy-rw", at(READ_WRITE)),
            ("--proxy-ro", at(READ_ONLY)),
            ("--pg-listen", at(POSTGRES)),
            ("--pg-superuser-password-file", self.file(PASSWORD)),
            ("--secret-file", self.file(SECRET)),
        ];
        command.arg("run");
        for (flag, value) in flags {
            command.args([flag, &value]);
        }
        if self.has_backups {
            command.args(["--backup-repository", &self.file(BACKUPS)]);
            // A test restore would occupy the replica that the user is about to restore on.
            command.args(["--backup-proof", "none"]);
        }
        // The members must not inherit the caller's settings.
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path);
        command.env("LC_ALL", "C.UTF-8");
        command.env("HOME", self.directory.path()).process_group(0);
        command.stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log);
        let started = command.spawn();
        started.context("could not run setpriv (part of util-linux)")
    }

    /// Restarts sidecars that have exited, like a service manager. Fails if one repeatedly cannot
    /// start.
    pub(super) fn restart_exited(&mut self) -> anyhow::Result<()> {
        for index in 0..self.running.len() {
            let sidecar = &mut self.running[index];
            if sidecar.process.try_wait()?.is_none() {
                continue;
            }
            let number = sidecar.number;
            let lived = sidecar.since.elapsed() >= UPTIME_MIN;
            sidecar.failed_starts = if lived { 0 } else { sidecar.failed_starts + 1 };
            if sidecar.failed_starts == FAILED_STARTS_MAX {
                bail!("could not start n{number}: {}", self.last_log_line(number));
            }
            print_text(&format!(
                "the sidecar on n{number} exited: restarting it, as a service manager would\n"
            ));
            let process = self.start(number)?;
            let sidecar = &mut self.running[index];
            sidecar.process = process;
            sidecar.since = Instant::now();
        }
        Ok(())
    }

    fn last_log_line(&self, number: u16) -> String {
        let log = self.directory.path().join(format!("n{number}.log"));
        let text = fs::read_to_string(log).unwrap_or_default();
        text.lines().last().unwrap_or("its log is empty").to_owned()
    }

    /// Sends SIGTERM to the sidecars, and soon afterwards kills whatever remains.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        for sidecar in &self.running {
            if let Some(pid) = sidecar.process.id() {
                let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
            }
        }
        let all = async {
            for sidecar in &mut self.running {
                let _ = sidecar.process.wait().await;
            }
        };
        let _ = tokio::time::timeout(STOP_TIMEOUT, all).await;
        self.directory.kill_processes()
    }

    fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.directory.path().display())
    }

    fn address(&self, base: u16, number: u16) -> String {
        format!("127.0.0.1:{}", base + self.offset + number)
    }

    /// Returns every member's address for one kind of port, comma-separated.
    pub(super) fn addresses(&self, base: u16) -> String {
        NUMBERS.map(|number| self.address(base, number)).join(",")
    }

    /// Points `pgha-ctl` and libpq clients at the demo cluster. Removes the user's own libpq
    /// variables (`PGSERVICE`, `PGSSLMODE` and others), which would take precedence or be rejected
    /// here.
    pub(super) fn set_client_env(&self, command: &mut Command) {
        let names = std::env::vars_os().map(|(name, _)| name);
        let libpq = |name: &OsString| {
            let name = name.as_encoded_bytes();
            name.starts_with(b"PG") && !name.starts_with(b"PGHA_")
        };
        for name in names.filter(libpq) {
            command.env_remove(name);
        }
        command.envs(self.environment());
    }

    /// Writes [`ENVIRONMENT`]. It belongs to the caller and not to the members, because root may
    /// run it.
    pub(super) fn write_environment(&self, ctl: &Path) -> anyhow::Result<()> {
        // These would take precedence, and lead the user's experiments to another server.
        let mut text =
            "unset PGSERVICE PGHOSTADDR PGSSLMODE PGHA_IDENTITY PGHA_SECRET_FILE\n".to_owned();
        for (name, value) in self.environment() {
            text += &format!("export {name}={}\n", shlex::try_quote(&value)?);
        }
        let binaries = ctl.parent().unwrap_or(ctl).to_string_lossy();
        text += &format!("PATH={}:$PATH\n", shlex::try_quote(&binaries)?);
        create_private(&self.directory.path().join(ENVIRONMENT), &text)
    }

    fn environment(&self) -> [(&'static str, String); 7] {
        let ports = NUMBERS.map(|number| (READ_WRITE + self.offset + number).to_string());
        [
            ("PGHA_DEMO_DIR", self.directory.path().display().to_string()),
            ("PGHA_ENDPOINTS", self.addresses(GRPC)),
            ("PGHOST", NUMBERS.map(|_| "127.0.0.1").join(",")),
            ("PGPORT", ports.join(",")),
            ("PGUSER", "postgres".to_owned()),
            ("PGPASSWORD", self.password.clone()),
            ("PGDATABASE", "postgres".to_owned()),
        ]
    }
}

/// Returns the user for the members when running as root, which PostgreSQL and pgha refuse.
fn account() -> anyhow::Result<Option<User>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let user = User::from_name("postgres")?.context(
        "PostgreSQL cannot run as root, and user postgres does not exist: create it with `adduser \
         --system --group postgres`",
    )?;
    print_text("PostgreSQL cannot run as root: running the members as user postgres\n");
    Ok(Some(user))
}

fn create_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    Ok(file.write_all(text.as_bytes())?)
}

fn log_file(path: &PathBuf) -> anyhow::Result<File> {
    let log = OpenOptions::new().create(true).append(true).open(path);
    log.with_context(|| format!("could not write {}", path.display()))
}

/// The first offset at which all ports are free.
fn free_offset() -> anyhow::Result<u16> {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let bases = [GRPC, HTTP, READ_WRITE, READ_ONLY, POSTGRES];
    let all_free = |offset: &u16| {
        let ports = bases
            .iter()
            .flat_map(|base| NUMBERS.map(|number| base + offset + number));
        ports.into_iter().all(is_free)
    };
    (0..100).step_by(10).find(all_free).context(
        "too many ports are in use in the ranges starting at 5500, 6500, 6600, 7400 and 8100: run \
         `ss -ltnp` to see which processes use them",
    )
}
