//! The members and the proxy of a demo: assigns their ports and supervises them like a service
//! manager.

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
/// The proxy's ports come just before those of the members.
const PROXY_NUMBER: u16 = 0;
const GRPC: u16 = 7400;
const HTTP: u16 = 8100;
pub(super) const READ_WRITE: u16 = 6500;
pub(super) const READ_ONLY: u16 = 6600;
const POSTGRES: u16 = 5500;
/// How long the sidecars may take to exit. The data is not worth waiting for a clean shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// A process that exits sooner than this counts as a failed start.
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
    running: Vec<Running>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Service {
    Sidecar(u16),
    Proxy,
}

impl Service {
    fn name(self) -> String {
        match self {
            Self::Sidecar(number) => format!("n{number}"),
            Self::Proxy => "proxy".to_owned(),
        }
    }
}

struct Running {
    service: Service,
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
        }
        let sidecars = NUMBERS.map(Service::Sidecar);
        for service in sidecars.into_iter().chain([Service::Proxy]) {
            let process = self.start(service)?;
            self.running.push(Running {
                service,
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

    /// Starts a service in a process group of its own, as Ctrl-C is meant for the demo. If the demo
    /// is killed, the service gets SIGTERM.
    fn start(&self, service: Service) -> anyhow::Result<Child> {
        let log = log_file(&self.log_path(service))?;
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
        match service {
            Service::Sidecar(number) => self.configure_sidecar(&mut command, number),
            Service::Proxy => self.configure_proxy(&mut command),
        }
        // The services must not inherit the caller's settings.
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path);
        command.env("LC_ALL", "C.UTF-8");
        command.env("HOME", self.directory.path()).process_group(0);
        command.stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log);
        let started = command.spawn();
        started.context("could not run setpriv (part of util-linux)")
    }

    fn configure_sidecar(&self, command: &mut Command, number: u16) {
        let name = Service::Sidecar(number).name();
        let home = self.directory.path().join(&name);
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
    }

    fn configure_proxy(&self, command: &mut Command) {
        let flags = [
            ("--servers", self.addresses(READ_WRITE)),
            ("--read-only-port", self.ports(READ_ONLY)),
            ("--health-port", self.ports(HTTP)),
            ("--listen", self.address(READ_WRITE, PROXY_NUMBER)),
            ("--listen-read-only", self.address(READ_ONLY, PROXY_NUMBER)),
            ("--http-listen", self.address(HTTP, PROXY_NUMBER)),
        ];
        command.args(["proxy", "--keep-sessions", "--replay"]);
        for (flag, value) in flags {
            command.args([flag, &value]);
        }
        // This is how the next demo recognizes a leftover proxy.
        command.current_dir(self.directory.path());
    }

    /// Restarts services that have exited, like a service manager. Fails if one repeatedly cannot
    /// start.
    pub(super) fn restart_exited(&mut self) -> anyhow::Result<()> {
        for index in 0..self.running.len() {
            let running = &mut self.running[index];
            if running.process.try_wait()?.is_none() {
                continue;
            }
            let (service, name) = (running.service, running.service.name());
            let lived = running.since.elapsed() >= UPTIME_MIN;
            running.failed_starts = if lived { 0 } else { running.failed_starts + 1 };
            if running.failed_starts == FAILED_STARTS_MAX {
                bail!("could not start {name}: {}", self.last_log_line(service));
            }
            let subject = match service {
                Service::Sidecar(_) => format!("sidecar on {name}"),
                Service::Proxy => name,
            };
            print_text(&format!(
                "the {subject} exited: restarting it, as a service manager would\n"
            ));
            let process = self.start(service)?;
            let running = &mut self.running[index];
            running.process = process;
            running.since = Instant::now();
        }
        Ok(())
    }

    fn log_path(&self, service: Service) -> PathBuf {
        self.file(&format!("{}.log", service.name())).into()
    }

    fn last_log_line(&self, service: Service) -> String {
        let text = fs::read_to_string(self.log_path(service)).unwrap_or_default();
        text.lines().last().unwrap_or("its log is empty").to_owned()
    }

    /// Sends SIGTERM to the sidecars, and soon afterwards kills whatever remains.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        // The proxy stops last, because the sidecars wait for it to confirm their drains.
        let proxy = self.running.pop_if(|it| it.service == Service::Proxy);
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
        if let Some(mut proxy) = proxy {
            let _ = proxy.process.kill().await;
        }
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

    /// Like [`Self::addresses`], without the hosts.
    fn ports(&self, base: u16) -> String {
        let ports = NUMBERS.map(|number| (base + self.offset + number).to_string());
        ports.join(",")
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

    fn environment(&self) -> [(&'static str, String); 8] {
        let proxy = self.address(READ_WRITE, PROXY_NUMBER);
        [
            ("PGHA_DEMO_DIR", self.directory.path().display().to_string()),
            ("PGHA_DEMO_PROXY", format!("postgresql://{proxy}")),
            ("PGHA_ENDPOINTS", self.addresses(GRPC)),
            ("PGHOST", NUMBERS.map(|_| "127.0.0.1").join(",")),
            ("PGPORT", self.ports(READ_WRITE)),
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
        let proxy = [HTTP, READ_WRITE, READ_ONLY].map(|base| base + offset + PROXY_NUMBER);
        ports.chain(proxy).all(is_free)
    };
    (0..100).step_by(10).find(all_free).context(
        "too many ports are in use in the ranges starting at 5500, 6500, 6600, 7400 and 8100: run \
         `ss -ltnp` to see which processes use them",
    )
}
