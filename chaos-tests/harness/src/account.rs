//! The operating system account that pgha and PostgreSQL run as, and the server certificate that it
//! is given.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use nix::unistd::{Gid, Uid, User};

use crate::netns::Namespace;
use crate::process;

/// Environment variable that selects PostgreSQL binaries other than the distribution's, for pgha
/// and for tests.
pub const BIN_DIR: &str = "PGHA_PG_BIN_DIR";
/// Every address that a member of a test may have.
const SUBJECT_ALT_NAMES: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1,IP:10.77.0.1,IP:10.77.0.2,\
                     IP:10.77.0.3,IP:10.77.0.4,IP:10.77.0.5";

/// The account of the daemons: `postgres` where the tests run as root, else that of the tests.
#[derive(Debug, Clone)]
pub struct Account {
    uid: Uid,
    gid: Gid,
    home: PathBuf,
    /// True if this process is root and must run its children as another user.
    switch: bool,
}

impl Account {
    /// Finds the account. The error explains how to create one.
    pub fn detect() -> anyhow::Result<Self> {
        let current = Uid::effective();
        let switch = current.is_root();
        let user = if switch {
            User::from_name("postgres")?.context(
                "running as root and there is no account `postgres`: \
                 run scripts/install.sh, it installs the package that creates it",
            )?
        } else {
            User::from_uid(current)?.with_context(|| format!("uid {current} has no account"))?
        };
        Ok(Self {
            uid: user.uid,
            gid: user.gid,
            home: user.dir,
            switch,
        })
    }

    /// Returns true if the tests run as root.
    pub const fn switches_user(&self) -> bool {
        self.switch
    }

    /// The numeric user id.
    pub const fn uid(&self) -> u32 {
        self.uid.as_raw()
    }

    /// Builds a command that runs as this account, in `namespace` if given. It inherits only the
    /// search path, the log filter and the PostgreSQL selection from the caller's environment.
    pub fn command(&self, program: impl AsRef<OsStr>, namespace: Option<&Namespace>) -> Command {
        let mut command = match namespace {
            None => self.local_command(program.as_ref()),
            Some(namespace) => self.namespace_command(namespace, program.as_ref()),
        };
        command
            .env_clear()
            .env("HOME", &self.home)
            .env("PSQLRC", "/dev/null")
            .env("LC_ALL", "C.UTF-8");
        for kept in ["PATH", "RUST_LOG", "RUST_BACKTRACE", BIN_DIR] {
            if let Some(value) = std::env::var_os(kept) {
                command.env(kept, value);
            }
        }
        command
    }

    fn local_command(&self, program: &OsStr) -> Command {
        let mut command = Command::new(program);
        if self.switch {
            command.uid(self.uid.as_raw()).gid(self.gid.as_raw());
        }
        command
    }

    /// `nsenter` needs root, so `setpriv` switches user after it. Both exec, so the child's pid is
    /// the daemon's. `ip` execs too, and also mounts the namespace's own files.
    fn namespace_command(&self, namespace: &Namespace, program: &OsStr) -> Command {
        let mut command = if namespace.etc_directory().is_some() {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", namespace.name(), "setpriv"]);
            command
        } else {
            Namespace::command(Some(namespace), "setpriv")
        };
        command
            .arg(format!("--reuid={}", self.uid))
            .arg(format!("--regid={}", self.gid))
            .args(["--init-groups", "--"])
            .arg(program);
        command
    }

    /// Makes the account the owner of a file or directory.
    pub fn chown(&self, path: &Path) -> anyhow::Result<()> {
        if self.switch {
            std::os::unix::fs::chown(path, Some(self.uid.as_raw()), Some(self.gid.as_raw()))
                .with_context(|| format!("cannot give {} to the account", path.display()))?;
        }
        Ok(())
    }

    /// Makes a directory that belongs to the account, with that mode.
    pub fn create_dir(&self, path: &Path, mode: u32) -> anyhow::Result<()> {
        use std::os::unix::fs::PermissionsExt;
        std::fs::create_dir(path).with_context(|| format!("cannot make {}", path.display()))?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
        self.chown(path)
    }

    /// Writes a file that belongs to the account, with that mode.
    pub fn write_file(&self, path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
        use std::io::Write;
        use std::os::unix::fs::OpenOptionsExt;
        std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(path)
            .and_then(|mut file| file.write_all(content))
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.chown(path)
    }
}

/// Certificate and key of PostgreSQL, the same on every member: the ports pass TLS through, so a
/// client that verifies names meets one certificate on every primary.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// PEM.
    pub certificate: PathBuf,
    /// PEM, readable by the server's account only, as PostgreSQL demands.
    pub key: PathBuf,
}

impl Certificate {
    /// Generates a self-signed certificate with `openssl`.
    pub fn generate(directory: &Path, account: &Account) -> anyhow::Result<Self> {
        let made = Self {
            certificate: directory.join("server.crt"),
            key: directory.join("server.key"),
        };
        account.write_file(&made.key, b"", 0o600)?;
        let mut openssl = Command::new("openssl");
        openssl
            .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes"])
            .args([
                "-days",
                "2",
                "-subj",
                "/CN=pgha-chaos",
                "-addext",
                SUBJECT_ALT_NAMES,
            ])
            .args(["-addext", "basicConstraints=critical,CA:FALSE", "-keyout"])
            .arg(&made.key)
            .arg("-out")
            .arg(&made.certificate);
        process::run_ok(&mut openssl)?;
        account.chown(&made.key)?;
        account.chown(&made.certificate)?;
        Ok(made)
    }

    /// The settings that make PostgreSQL use it.
    pub fn settings(&self) -> Vec<(String, String)> {
        let path = |path: &Path| path.display().to_string();
        vec![
            ("postgres.parameters.ssl".to_owned(), "on".to_owned()),
            (
                "postgres.parameters.ssl_cert_file".to_owned(),
                path(&self.certificate),
            ),
            (
                "postgres.parameters.ssl_key_file".to_owned(),
                path(&self.key),
            ),
        ]
    }
}
