//! A directory for a guard and its PostgreSQL.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use nix::unistd::{User, geteuid};
use pgha_core::{Epoch, Generation};
use pgha_guard::{
    GuardCommand, GuardLock, Peer, PrimaryEpoch, ReleaseNote, ReleaseRoute, Secret, Start,
    StartRole,
};

use crate::proc::{self, await_that};
use crate::sidecar::Sidecar;

/// Directories of one test, owned by the user who runs PostgreSQL.
pub(crate) struct World {
    dir: tempfile::TempDir,
    user: Option<User>,
}

impl World {
    pub(crate) fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("pgha-guard.")
            .tempdir_in("/tmp");
        let dir = dir.expect("a directory");
        // PostgreSQL refuses to run as root, and so does pgha.
        let user = geteuid().is_root().then(|| {
            User::from_name("postgres")
                .expect("users")
                .expect("a user postgres to run as")
        });
        let world = Self { dir, user };
        fs::set_permissions(world.dir.path(), fs::Permissions::from_mode(0o700)).expect("ours");
        world.chown_to_postgres(world.dir.path());
        for dir in [world.run_dir(), world.data_dir()] {
            fs::create_dir(&dir).expect("made");
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).expect("ours");
            world.chown_to_postgres(&dir);
        }
        // Copy with `cp`: a binary cannot be run while a fork of this process has it open for
        // writing.
        let copied = Command::new("cp")
            .arg(example())
            .arg(world.program())
            .status();
        assert!(copied.expect("cp").success());
        world
    }

    pub(crate) fn chown_to_postgres(&self, path: &Path) {
        if let Some(user) = &self.user {
            chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw())).expect("root may");
        }
    }

    /// Creates an empty file owned by PostgreSQL's user.
    pub(crate) fn write(&self, name: &str) {
        fs::write(self.path(name), "").expect("written");
        self.chown_to_postgres(&self.path(name));
    }

    fn program(&self) -> PathBuf {
        self.dir.path().join("pgha-guard-test")
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn run_dir(&self) -> PathBuf {
        self.path("run")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.path("postgres")
    }

    /// The path that sidecars use as their watchdog device, if it exists.
    pub(crate) fn watchdog(&self) -> PathBuf {
        self.path("watchdog")
    }

    pub(crate) fn lock_path(&self) -> PathBuf {
        pgha_guard::lock_path_beside(&self.data_dir())
    }

    /// A command run as PostgreSQL's user.
    pub(crate) fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command
            .current_dir("/")
            .env("PGHA_TEST_RELEASE", self.path("released.json"));
        command
    }

    /// Starts a sidecar and waits until its guard is ready.
    pub(crate) fn sidecar(&self) -> Sidecar {
        let mut command = self.command(self.program());
        if self.watchdog().exists() {
            command.env("PGHA_TEST_WATCHDOG", self.watchdog());
        }
        command
            .arg("sidecar")
            .arg(self.run_dir())
            .arg(self.data_dir());
        Sidecar::run(command).await_ready()
    }

    /// A tree that runs `script`, in the data directory.
    pub(crate) fn shell(&self, script: &str, role: StartRole) -> GuardCommand {
        GuardCommand::Start(Start {
            program: "/bin/sh".into(),
            args: vec!["-c".to_owned(), script.to_owned()],
            env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
            cwd: self.data_dir(),
            log_path: self.path("log"),
            role,
        })
    }

    /// The note that the release program was given.
    pub(crate) fn await_released(&self) -> ReleaseNote {
        await_that("a release", || self.was_released());
        let note = fs::read(self.path("released.json")).expect("written");
        serde_json::from_slice(&note).expect("a note")
    }

    pub(crate) fn was_released(&self) -> bool {
        self.path("released.json").exists()
    }

    pub(crate) fn hold_lock(&self) -> GuardLock {
        self.write("postgres.guard.lock");
        GuardLock::try_take(&self.lock_path()).expect("free")
    }

    pub(crate) fn living(&self) -> Vec<u32> {
        proc::living_in(&self.data_dir()).into_keys().collect()
    }
}

/// The path of the helper binary. Cargo builds examples along with all tests, but not with
/// `--test`.
fn example() -> PathBuf {
    let test = std::env::current_exe().expect("a program");
    let profile = test
        .ancestors()
        .nth(5)
        .expect("PROFILE/build/PACKAGE/HASH/out/TEST");
    let example = profile.join("examples/pgha-guard-test");
    let built = |path: &Path| fs::metadata(path).and_then(|file| file.modified());
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let newest = newest_below(&sources.join("src")).max(newest_below(&sources.join("examples")));
    assert!(
        built(&example).is_ok_and(|built| Some(built) > newest),
        "{} is not up to date: cargo build -p pgha-guard --examples",
        example.display()
    );
    example
}

fn newest_below(dir: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(dir).expect("sources").flatten();
    let times = entries.filter_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => newest_below(&entry.path()),
        Ok(_) | Err(_) => entry.metadata().and_then(|file| file.modified()).ok(),
    });
    times.max()
}

pub(crate) fn secret(epoch: u64) -> Secret {
    Secret::new([u8::try_from(epoch).expect("small"); 32])
}

pub(crate) fn route() -> ReleaseRoute {
    let peer = |name: &str, address: &str| Peer {
        name: name.into(),
        address: address.to_owned(),
    };
    ReleaseRoute {
        cluster_id: "c-1".into(),
        generation: Generation(2),
        holder: "n1".into(),
        peers: vec![peer("n2", "127.0.0.1:7402"), peer("n3", "127.0.0.1:7403")],
    }
}

fn primary_epoch(epoch: u64) -> PrimaryEpoch {
    PrimaryEpoch {
        epoch: Epoch(epoch),
        secret: secret(epoch),
        route: route(),
    }
}

pub(crate) fn primary(epoch: u64) -> StartRole {
    StartRole::Primary(primary_epoch(epoch))
}

pub(crate) fn standby(epoch: u64) -> StartRole {
    StartRole::Standby {
        epoch: Epoch(epoch),
    }
}

pub(crate) fn assume(epoch: u64) -> GuardCommand {
    GuardCommand::Assume(primary_epoch(epoch))
}
