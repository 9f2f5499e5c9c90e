//! Detects, from their files, services that would start a manager or PostgreSQL at the next boot.

use std::fs;
use std::path::{Path, PathBuf};

use pgha_core::report::Finding;

use super::managers::{MANAGERS, disable_command, is_for_other_data_dir, read};

/// Parent of the `.wants` directories, which hold symlinks to enabled systemd units.
const WANTS_DIR: &str = "etc/systemd/system";
/// Directories of the unit files themselves, in case a symlink is dangling.
const UNIT_DIRS: [&str; 3] = [
    "etc/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
/// Debian's cluster configurations, whose `start.conf` controls starting at boot.
const DEBIAN: &str = "etc/postgresql";

/// Debian's script for repmgrd reads here whether and for which server to start it.
const REPMGRD: &str = "etc/default/repmgrd";
/// Init scripts of the default runlevel. Links beginning with S are started.
const INIT_SCRIPTS_DIR: &str = "etc/rc3.d";

/// Services that would start another manager or PostgreSQL on this data directory. `root` is `/`
/// outside tests.
pub(super) fn enabled(root: &Path, data_dir: &Path) -> Vec<Finding> {
    let wanted = list(&root.join(WANTS_DIR)).into_iter();
    let wanted = wanted.filter(|path| path.extension().is_some_and(|kind| kind == "wants"));
    let units = wanted.flat_map(|directory| list(&directory));
    let mut found: Vec<Finding> = units
        .filter_map(|link| service(root, &link, data_dir))
        .collect();
    found.extend(debian(root, data_dir));
    found.extend(repmgrd(root, data_dir));
    found.dedup();
    found
}

/// Debian's enabled backup timers and services, which use the Unix socket.
pub(super) fn backup_units(root: &Path) -> Vec<String> {
    let wanted = list(&root.join(WANTS_DIR)).into_iter();
    let units = wanted.flat_map(|directory| list(&directory));
    let names = units.filter_map(|link| Some(link.file_name()?.to_str()?.to_owned()));
    let kinds = ["pg_basebackup@", "pg_dump@", "pg_receivewal@"];
    let names = names.filter(|name| kinds.iter().any(|kind| name.starts_with(kind)));
    names
        .map(|name| format!("{name}, which runs only on this host"))
        .collect()
}

fn service(root: &Path, link: &Path, data_dir: &Path) -> Option<Finding> {
    let unit = link.file_name()?.to_str()?;
    let name = unit.strip_suffix(".service")?;
    let is_manager = MANAGERS
        .iter()
        .any(|(_, service)| name.starts_with(service));
    // A unit instance uses its template's file.
    let template = name.split_once('@').map(|(of, _)| format!("{of}@.service"));
    let files = [Some(unit.to_owned()), template].into_iter().flatten();
    let files = files.flat_map(|file| UNIT_DIRS.map(|directory| root.join(directory).join(&file)));
    let text = files.chain([link.to_owned()]).find_map(read);
    let text = text.unwrap_or_default();
    // Debian's package of Patroni enables a service that starts only once there is a configuration.
    let mut needed = text
        .lines()
        .filter_map(|line| line.strip_prefix("ConditionPathExists=/"));
    if needed.any(|path| !root.join(path).exists()) {
        return None;
    }
    let configs = text
        .split([' ', '=', '\n'])
        .filter(|word| word.starts_with('/'));
    let configs = configs.filter_map(|path| read(root.join(path.trim_start_matches('/'))));
    let config_text = configs.fold(text.clone(), |all, more| all + "\n" + &more);
    let is_obstacle = match is_manager {
        true => !is_for_other_data_dir(&config_text, data_dir),
        // Debian's own `postgresql.service` names no data directory: see `debian`.
        false => {
            name.starts_with("postgresql")
                && text.contains("PGDATA=")
                && !is_for_other_data_dir(&text, data_dir)
        }
    };
    is_obstacle.then(|| Finding {
        text: format!("the service {name} is enabled"),
        hint: disable_command(unit),
    })
}

/// The Debian cluster for this data directory, if it is started at boot.
fn debian(root: &Path, data_dir: &Path) -> Option<Finding> {
    let clusters = list(&root.join(DEBIAN)).into_iter();
    let mut clusters = clusters.flat_map(|version| list(&version));
    let cluster = clusters.find(|cluster| {
        let text = read(cluster.join("postgresql.conf")).unwrap_or_default();
        text.contains("data_directory") && !is_for_other_data_dir(&text, data_dir)
    })?;
    let start = cluster.join("start.conf");
    let text = read(start.clone())?;
    let is_auto = text.lines().any(|line| line.trim() == "auto");
    is_auto.then(|| Finding {
        text: "Debian starts this PostgreSQL at boot".to_owned(),
        hint: format!("echo disabled > {}", start.display()),
    })
}

/// Checks for repmgrd, which has an init script instead of a unit on Debian.
fn repmgrd(root: &Path, data_dir: &Path) -> Option<Finding> {
    let text = read(root.join(REPMGRD))?;
    let value = |key: &str| {
        let mut lines = text.lines().rev();
        let value = lines.find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='));
        value.map(|value| value.trim_matches(['"', '\'']).to_owned())
    };
    let is_link = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('S') && name.ends_with("repmgrd")
    };
    let is_started = list(&root.join(INIT_SCRIPTS_DIR)).iter().any(is_link);
    let is_enabled = value("REPMGRD_ENABLED").is_some_and(|value| value == "yes");
    let config = value("REPMGRD_CONF").unwrap_or_default();
    let config = read(root.join(config.trim_start_matches('/'))).unwrap_or_default();
    (is_started && is_enabled && !is_for_other_data_dir(&config, data_dir)).then(|| Finding {
        text: "the service repmgrd is enabled".to_owned(),
        hint: disable_command("repmgrd"),
    })
}

fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_services_are_listed_with_their_disable_command() {
        let root = tempfile::tempdir().expect("a directory");
        let file = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("one")).expect("made");
            fs::write(path, text).expect("written");
        };
        let found = || {
            let found = enabled(root.path(), Path::new("/data/here")).into_iter();
            found.map(|obstacle| obstacle.hint).collect::<Vec<_>>()
        };
        let unit = |name: &str, text: &str| {
            let wants = "etc/systemd/system/multi-user.target.wants";
            file(&format!("{wants}/{name}.service"), text);
        };
        let repmgrd = "etc/default/repmgrd";
        let main = "etc/postgresql/15/main";
        assert_eq!(found(), [""; 0]);
        unit("ssh", "ExecStart=/usr/sbin/sshd\n");
        unit("postgresql", "ExecStart=/bin/true\n");
        unit("postgresql-16", "Environment=PGDATA=/data/there\n");
        unit("patroni@there", "ExecStart=patroni /etc/there.yml\n");
        file("etc/there.yml", "postgresql:\n  data_dir: /data/there\n");
        let not_yet = "ConditionPathExists=/etc/new.yml\nExecStart=patroni /etc/new.yml\n";
        unit("patroni-new", not_yet);
        file("etc/rc3.d/S01repmgrd", "");
        file(repmgrd, "REPMGRD_ENABLED=no\n");
        assert_eq!(found(), [""; 0]);
        let enabled = "REPMGRD_ENABLED=yes\nREPMGRD_CONF=\"/etc/repmgr.conf\"\n";
        file(repmgrd, enabled);
        file("etc/repmgr.conf", "data_directory='/data/here'\n");
        assert_eq!(found(), ["systemctl disable --now repmgrd"]);
        file("etc/repmgr.conf", "data_directory='/data/there'\n");
        assert_eq!(found(), [""; 0]);
        unit("patroni", "ExecStart=/usr/bin/patroni /etc/patroni.yml\n");
        unit("postgresql-15", "Environment=PGDATA=/data/here\n");
        let settings = "data_directory = '/data/here' # x\n";
        file(&format!("{main}/postgresql.conf"), settings);
        file(&format!("{main}/start.conf"), "# why\nauto\n");
        let start = root.path().join(main).join("start.conf");
        assert_eq!(
            found(),
            [
                "systemctl disable --now patroni".to_owned(),
                "systemctl disable --now postgresql-15".to_owned(),
                format!("echo disabled > {}", start.display()),
            ]
        );
        file(&format!("{main}/start.conf"), "manual\n");
        assert_eq!(found().len(), 2);
    }
}
