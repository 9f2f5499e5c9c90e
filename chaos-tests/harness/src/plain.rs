//! PostgreSQL and HAProxy without pgha: to test the harness itself, as a baseline, and as foreign
//! servers that get in pgha's way.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::signal::Signal;

use crate::account::{Account, BIN_DIR, Certificate};
use crate::process::{self, KillOnDrop};
use crate::sql::Target;
use crate::wait;

/// Time allowed for killed processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The password of its superuser.
pub const PASSWORD: &str = "plain";
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A data directory and, once started, its postmaster.
pub struct PlainPostgres {
    /// The data directory.
    pub directory: PathBuf,
    /// Where it listens.
    pub port: u16,
    /// Variables for its next start.
    pub environment: Vec<(String, String)>,
    account: Account,
    child: Option<Child>,
    settings: Vec<(String, String)>,
}

/// Returns the bin directory of the selected PostgreSQL, or of the newest one in the Debian and
/// PGDG package layout.
pub fn binaries() -> anyhow::Result<PathBuf> {
    if let Some(chosen) = std::env::var_os(BIN_DIR) {
        return Ok(chosen.into());
    }
    let mut found: Vec<(u32, PathBuf)> = std::fs::read_dir("/usr/lib/postgresql")
        .context("no PostgreSQL: run scripts/install.sh")?
        .flatten()
        .filter_map(|entry| {
            Some((
                entry.file_name().to_str()?.parse().ok()?,
                entry.path().join("bin"),
            ))
        })
        .filter(|(_, path)| path.join("initdb").is_file())
        .collect();
    found.sort();
    found
        .pop()
        .map(|(_, path)| path)
        .context("no initdb: run scripts/install.sh")
}

/// Creates a directory of binaries whose `postgres` is a script that first runs `commands`.
pub fn wrap_postgres(directory: &Path, commands: &str) -> anyhow::Result<()> {
    use std::os::unix::fs::{PermissionsExt, symlink};
    std::fs::create_dir(directory)?;
    let real = binaries()?;
    for entry in std::fs::read_dir(&real)?.flatten() {
        if entry.file_name() != "postgres" {
            symlink(entry.path(), directory.join(entry.file_name()))?;
        }
    }
    let path = directory.join("postgres");
    let real = real.display();
    std::fs::write(
        &path,
        format!("#!/bin/sh\n{commands}\nexec {real}/postgres \"$@\"\n"),
    )?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(())
}

/// Returns the output of `postgres --version`.
pub fn version() -> anyhow::Result<String> {
    process::run_ok(Command::new(binaries()?.join("postgres")).arg("--version"))
}

/// Returns the major version of the selected PostgreSQL.
pub fn major() -> anyhow::Result<u32> {
    let output = version()?;
    let digits = output
        .split(|c: char| !c.is_ascii_digit())
        .find(|part| !part.is_empty());
    let major = digits.and_then(|digits| digits.parse().ok());
    major.with_context(|| format!("`{}` names no version", output.trim()))
}

/// Runs a PostgreSQL binary as the account.
pub fn run_binary(account: &Account, name: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = account.command(binaries()?.join(name), None);
    process::run_ok(command.args(arguments).current_dir("/"))
}

impl PlainPostgres {
    /// Runs `initdb` in `directory`, which need not exist.
    pub fn init(account: &Account, directory: &Path, port: u16) -> anyhow::Result<Self> {
        let password = directory.with_extension("password");
        account.write_file(&password, PASSWORD.as_bytes(), 0o600)?;
        run_binary(
            account,
            "initdb",
            &[
                "--no-sync",
                "--username=postgres",
                "--auth=scram-sha-256",
                &format!("--pwfile={}", password.display()),
                &format!("--pgdata={}", directory.display()),
            ],
        )?;
        Ok(Self::from_existing(account, directory, port))
    }

    /// A server on an existing data directory.
    pub fn from_existing(account: &Account, directory: &Path, port: u16) -> Self {
        Self {
            directory: directory.to_owned(),
            port,
            environment: Vec::new(),
            account: account.clone(),
            child: None,
            settings: Vec::new(),
        }
    }

    /// Sets a parameter for all later starts.
    pub fn set(&mut self, parameter: &str, value: &str) {
        self.settings.push((parameter.to_owned(), value.to_owned()));
    }

    /// Starts it and waits until it answers.
    pub async fn start(&mut self, certificate: Option<&Certificate>) -> anyhow::Result<()> {
        let mut command = self.account.command(binaries()?.join("postgres"), None);
        command.arg("-D").arg(&self.directory).current_dir("/");
        command.envs(self.environment.clone());
        let mut settings = vec![
            ("listen_addresses".to_owned(), "127.0.0.1".to_owned()),
            ("port".to_owned(), self.port.to_string()),
            ("unix_socket_directories".to_owned(), String::new()),
            ("fsync".to_owned(), "off".to_owned()),
        ];
        for (key, value) in certificate
            .iter()
            .flat_map(|certificate| certificate.settings())
        {
            settings.push((key.replace("postgres.parameters.", ""), value));
        }
        settings.extend(self.settings.iter().cloned());
        for (key, value) in settings {
            command.arg("-c").arg(format!("{key}={value}"));
        }
        let log = std::fs::File::create(self.directory.with_extension("log"))?;
        command.stderr(log.try_clone()?).stdout(log);
        self.child = Some(command.spawn().context("postgres does not start")?);
        let target = self.target();
        wait::until("a plain PostgreSQL", Duration::from_secs(20), || async {
            let one: i32 = target.value("SELECT 1").await?;
            anyhow::ensure!(one == 1);
            Ok(())
        })
        .await
    }

    /// How to reach it.
    pub fn target(&self) -> Target {
        Target {
            address: std::net::SocketAddr::from(([127, 0, 0, 1], self.port)),
            namespace: None,
            password: PASSWORD.to_owned(),
            tls: None,
        }
    }

    /// Creates another server from a base backup of this one: a standby, or a primary that diverges
    /// on the same timeline.
    pub fn base_backup(
        &self,
        directory: &Path,
        port: u16,
        is_standby: bool,
    ) -> anyhow::Result<Self> {
        let source = format!(
            "host=127.0.0.1 port={} user=postgres password={PASSWORD}",
            self.port
        );
        let target = directory.display().to_string();
        let mut arguments = vec![
            "--no-sync",
            "--checkpoint=fast",
            "-d",
            &source,
            "-D",
            &target,
        ];
        if is_standby {
            arguments.push("--write-recovery-conf");
        }
        run_binary(&self.account, "pg_basebackup", &arguments)?;
        Ok(Self::from_existing(&self.account, directory, port))
    }

    /// Shuts it down cleanly, with a checkpoint.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let directory = self.directory.display().to_string();
        run_binary(
            &self.account,
            "pg_ctl",
            &["stop", "-m", "fast", "-D", &directory],
        )?;
        if let Some(mut child) = self.child.take() {
            child.wait()?;
        }
        Ok(())
    }

    /// Like [`Self::stop`] for a server that this process has started, without pg_ctl's polling delay.
    pub fn shut_down(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().context("it was not started")?;
        process::signal(child.id().try_into()?, Signal::SIGINT);
        anyhow::ensure!(child.wait()?.success(), "the shutdown failed");
        Ok(())
    }

    /// Kills the whole process tree with SIGKILL. Its memory is released when this returns.
    pub fn kill(&mut self) {
        let kill = || {
            let inside = process::in_directory(&self.directory);
            process::signal_all(&inside, Signal::SIGKILL);
            inside.iter().filter(|process| process.is_running()).count()
        };
        kill();
        if let Some(mut child) = self.child.take() {
            let _ended = child.wait();
        }
        // A process forked during the scan holds the shared memory, and would prevent the next
        // postmaster from starting.
        let until = Instant::now() + EXIT_TIMEOUT;
        while kill() > 0 && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for PlainPostgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A running HAProxy.
#[derive(Debug)]
pub struct HaProxy {
    /// Its first process.
    pub child: KillOnDrop,
}

impl HaProxy {
    /// Starts it with that configuration, and waits until it listens on a port of this host.
    pub async fn start(file: &Path, configuration: &str, port: u16) -> anyhow::Result<Self> {
        std::fs::write(file, configuration)?;
        let child = Command::new("haproxy")
            .args(["-db", "-f"])
            .arg(file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("haproxy does not start: run scripts/install.sh")?;
        let started = Self {
            child: KillOnDrop(child),
        };
        wait::until("HAProxy", START_TIMEOUT, || async move {
            tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
            Ok(())
        })
        .await?;
        Ok(started)
    }
}
