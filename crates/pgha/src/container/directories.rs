//! Sets the ownership of a container's directories, and claims one for this member.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use nix::fcntl::{FcntlArg, FdFlag, Flock, FlockArg, fcntl};
use nix::unistd::{Gid, User, getgrouplist, getgroups, setgid, setgroups, setuid};

use pgha_data::sockets;

use super::variables::{MemberDir, Variables};

const ACCOUNT: &str = "postgres";
/// Name prefixes of the member directories in a volume.
const MEMBER_DIR_PREFIXES: [&str; 2] = ["member-", "witness-"];
/// More members than any cluster has.
const MEMBERS_MAX: u32 = 64;

/// Makes the `postgres` user the owner of the mounted directories. Requires root.
pub(super) fn chown_to_postgres(variables: &Variables) -> anyhow::Result<User> {
    let account = User::from_name(ACCOUNT)?;
    let account =
        account.context("pgha: user postgres does not exist: create it, or specify --user")?;
    for directory in std::iter::once(variables.data()).chain(variables.wal()) {
        let given = (|| {
            fs::create_dir_all(&directory)?;
            chown_if_exists(&directory, &account)?;
            fs::set_permissions(&directory, Permissions::from_mode(0o700))
        })();
        given.with_context(|| {
            let directory = directory.display();
            format!("pgha: could not change the owner of {directory} to postgres")
        })?;
    }
    // On a read-only file system, the image's directory needs no change.
    let sockets = variables.sockets();
    let _ = fs::create_dir_all(&sockets).and_then(|()| chown_if_exists(&sockets, &account));
    Ok(account)
}

/// Changes the owner recursively. Missing files are ignored: other members that share the volume
/// may remove them concurrently.
fn chown_if_exists(path: &Path, account: &User) -> io::Result<()> {
    match chown_recursively(path, account) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn chown_recursively(path: &Path, account: &User) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.uid() != account.uid.as_raw() {
        lchown(path, Some(account.uid.as_raw()), None)?;
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_if_exists(&entry?.path(), account)?;
        }
    }
    Ok(())
}

/// Claims this member's directory. On a shared volume it takes the first unlocked one, so a
/// recreated container reuses the data of its predecessor.
pub(super) fn claim(variables: &Variables) -> anyhow::Result<(MemberDir, Flock<File>)> {
    let volume = variables.data();
    let shares = variables.shares_volume();
    let kind = match variables.is_witness() {
        true => "witness",
        false => "member",
    };
    for number in 1..=if shares { MEMBERS_MAX } else { 1 } {
        let name = format!("{kind}-{number}");
        let directory = volume.join(&name);
        if let Some(lock) = try_lock(&directory)? {
            let name = (shares || variables.is_standalone()).then_some(name);
            return Ok((MemberDir { directory, name }, lock));
        }
    }
    let volume = volume.display();
    ensure!(
        !shares,
        "pgha: all {MEMBERS_MAX} member directories in {volume} are already in use"
    );
    bail!(
        "pgha: {volume} is in use by another container: stop that container, or mount a different volume"
    )
}

/// Returns true if this is the name of a member's directory.
pub(super) fn is_member_dir_name(name: &str) -> bool {
    MEMBER_DIR_PREFIXES.iter().any(|own| name.starts_with(own))
}

/// Creates the directory and locks it. Returns `None` if another container has the lock.
fn try_lock(directory: &Path) -> anyhow::Result<Option<Flock<File>>> {
    let lock = directory.with_extension("lock");
    let file = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .and_then(|()| OpenOptions::new().create(true).append(true).open(&lock));
    let file = file.with_context(|| {
        let (directory, user) = (directory.display(), nix::unistd::geteuid());
        format!("pgha: user {user} cannot write to {directory}: make that user the owner of the volume, or omit --user")
    })?;
    Ok(Flock::lock(file, FlockArg::LockExclusiveNonblock).ok())
}

/// Lets the programs that this process runs from now on inherit the lock.
pub(super) fn make_inheritable(lock: &File) -> nix::Result<()> {
    fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty())).map(drop)
}

/// Links the socket name of the application port, which clients in the container expect, to
/// PostgreSQL's socket on its own port.
pub(super) fn link_socket(settings: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let value = |name: &str| settings.get(name).map(String::as_str).unwrap_or_default();
    let port = |name: &str| value(name).rsplit(':').next().unwrap_or_default().parse();
    let (directory, application_port) = (
        Path::new(value("PGHA_PG_SOCKET_DIR")),
        port("PGHA_PROXY_RW"),
    );
    // The sidecar reports an invalid address.
    let (Ok(application_port), Ok(port)) = (application_port, port("PGHA_PG_LISTEN")) else {
        return Ok(());
    };
    sockets::link(directory, application_port, port).with_context(|| {
        let link = sockets::socket_path(directory, application_port);
        let link = link.display();
        format!(
            "pgha: could not create {link}: if the file system is read-only, mount a tmpfs on its directory"
        )
    })
}

/// Switches to the given user. Uses both that user's groups and the container's, because keys and
/// other files may belong to either.
pub(super) fn switch_user(account: &User) -> anyhow::Result<()> {
    let name = CString::new(account.name.as_str())?;
    let own = getgrouplist(&name, account.gid)?;
    let given = getgroups()?.into_iter().filter(|group| group.as_raw() != 0);
    let groups: BTreeSet<u32> = own.into_iter().chain(given).map(Gid::as_raw).collect();
    let groups: Vec<Gid> = groups.into_iter().map(Gid::from_raw).collect();
    setgroups(&groups)
        .and_then(|()| setgid(account.gid))
        .and_then(|()| setuid(account.uid))
        .with_context(|| format!("pgha: could not switch to user {}", account.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_of_a_volume_claims_a_directory_of_its_own() {
        let volume = tempfile::tempdir().expect("a directory");
        let first = volume.path().join("member-1");
        let held = try_lock(&first).expect("a lock");
        assert!(held.is_some());
        assert!(try_lock(&first).expect("a lock").is_none());
        let second = volume.path().join("member-2");
        assert!(try_lock(&second).expect("a lock").is_some());
    }
}
