//! The directories that the service writes to. Setup creates missing ones, and changes the owner of
//! an unused one, such as a freshly mounted disk. Paths that the service could not use are refused
//! before anything is changed.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use nix::unistd::User;
use pgha_config::DATA_DIR;
use pgha_data::is_mount_point;

use super::check::CheckedConfig;
use super::system;

/// The unit's sandboxing options, with the paths that each makes unwritable.
const SANDBOX: [(&str, &[&str]); 2] = [
    ("ProtectHome", &["/home", "/root", "/run/user"]),
    ("ProtectSystem", &["/usr", "/boot", "/efi", "/etc"]),
];

/// A directory that the service's user will own.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServiceDir {
    path: PathBuf,
    exists: bool,
}

/// Returns the directories that need preparing: the sidecar's, and the parent of PostgreSQL's data
/// directory.
pub(super) fn to_prepare(
    data_dir: &Path,
    checked: &CheckedConfig,
    account: &User,
) -> anyhow::Result<Vec<ServiceDir>> {
    refuse_sandboxed("data_dir", data_dir)?;
    let mut dirs = Vec::new();
    // systemd creates the default directory with the right owner (`StateDirectory`).
    if data_dir != Path::new(DATA_DIR) {
        let dir = check_directory(data_dir, account, true).with_context(|| {
            format!(
                "cannot use data_dir = {}: choose a dedicated directory, such as {}",
                data_dir.display(),
                data_dir.join("pgha").display()
            )
        })?;
        dirs.extend(dir);
    }
    let data = &checked.postgres_data;
    if checked.socket_dir.is_none() || data.starts_with(data_dir) {
        return Ok(dirs);
    }
    refuse_sandboxed("postgres.data_dir", data)?;
    // A new data directory is created next to the old one, and renamed into place.
    ensure!(
        !is_mount_point(data) || data.join("PG_VERSION").exists(),
        "postgres.data_dir = {} is a mount point, so pgha cannot replace the data directory: use {}",
        data.display(),
        data.join("postgres").display()
    );
    let parent = data.parent().unwrap_or(data);
    // Directories such as `/srv` remain owned by root.
    let dir = check_directory(parent, account, is_mount_point(parent)).with_context(|| {
        format!(
            "cannot use postgres.data_dir = {}, because pgha also writes to its parent directory: \
             use {}, or run `chown {} {}`",
            data.display(),
            parent.join("pgha/postgres").display(),
            account.name,
            parent.display()
        )
    })?;
    dirs.extend(dir);
    Ok(dirs)
}

/// Returns `None` if the user already owns the directory. An existing one may be taken over only if
/// it holds no files of other users.
fn check_directory(
    path: &Path,
    account: &User,
    may_take: bool,
) -> anyhow::Result<Option<ServiceDir>> {
    let dir = |exists| {
        let path = path.to_owned();
        Ok(Some(ServiceDir { path, exists }))
    };
    let found = match fs::metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return dir(false),
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    let uid = account.uid.as_raw();
    if found.uid() == uid {
        return Ok(None);
    }
    ensure!(
        may_take,
        "{} is not owned by {}",
        path.display(),
        account.name
    );
    let entries = fs::read_dir(path).with_context(|| path.display().to_string())?;
    for entry in entries {
        let entry = entry?;
        // A new file system has `lost+found`.
        let is_others = entry.metadata()?.uid() != uid && entry.file_name() != "lost+found";
        if is_others {
            bail!(
                "{} is not owned by {} and contains {}, which belongs to a different user",
                path.display(),
                account.name,
                entry.file_name().display()
            );
        }
    }
    dir(true)
}

fn refuse_sandboxed(key: &str, path: &Path) -> anyhow::Result<()> {
    for (rule, closed) in SANDBOX {
        let Some(below) = closed.iter().find(|below| path.starts_with(below)) else {
            continue;
        };
        ensure!(
            matches!(system::property(rule).as_str(), "" | "no"),
            "{key} = {}: the service is not allowed to write under {below}. Choose a different \
             directory, or run `systemctl edit pgha` and add the lines `[Service]` and `{rule}=no`",
            path.display()
        );
    }
    Ok(())
}

impl ServiceDir {
    /// Describes what [`Self::prepare`] does to an existing directory.
    pub(super) fn describe(&self, account: &User) -> Option<String> {
        self.exists.then(|| {
            format!(
                "change the owner of {} to {}",
                self.path.display(),
                account.name
            )
        })
    }

    pub(super) fn prepare(&self, account: &User) -> anyhow::Result<()> {
        system::make_private_dir(&self.path, (account.uid.as_raw(), account.gid.as_raw()))
    }
}

#[cfg(test)]
mod tests {
    use nix::unistd::{Uid, getuid};

    use super::*;

    /// The account that runs this test, and one that owns nothing.
    fn accounts() -> (User, User) {
        let own = User::from_uid(getuid()).expect("read").expect("an account");
        let mut other = own.clone();
        other.uid = Uid::from_raw(own.uid.as_raw() + 1);
        (own, other)
    }

    #[test]
    fn an_empty_disk_is_handed_over_and_files_of_others_are_not() {
        let (own, other) = accounts();
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        assert_eq!(check_directory(path, &own, true).expect("its own"), None);
        fs::create_dir(path.join("lost+found")).expect("made");
        let free = check_directory(path, &other, true)
            .expect("free")
            .expect("to prepare");
        assert_eq!(
            free.describe(&other),
            Some(format!(
                "change the owner of {} to {}",
                path.display(),
                other.name
            ))
        );
        fs::write(path.join("letters"), "").expect("written");
        check_directory(path, &other, false).expect_err("not to be taken");
        let error = check_directory(path, &other, true)
            .expect_err("in use")
            .to_string();
        assert!(error.contains("letters"), "{error}");
        let missing = check_directory(&path.join("new"), &other, false)
            .expect("free")
            .expect("to prepare");
        assert_eq!(missing.describe(&other), None);
    }
}
