//! pgBackRest's configuration, as pgha writes it.

use std::fmt;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::options::{Options, for_stanza};
use crate::repository::Repository;

/// How long backups are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// This many full backups, and those that depend on them.
    Count(u32),
    /// Enough backups for PITR this many days back.
    Days(u32),
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Days(days) => write!(f, "{days}d"),
        }
    }
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (number, keep): (_, fn(u32) -> Self) = match text.strip_suffix('d') {
            Some(days) => (days, Self::Days),
            None => (text, Self::Count),
        };
        let number = number
            .parse()
            .ok()
            .filter(|number| (1..=9999).contains(number));
        number.map(keep).ok_or_else(|| {
            "expected a number of full backups (4) or of days (14d), up to 9999".to_owned()
        })
    }
}

/// The PostgreSQL server to back up.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its port.
    pub port: u16,
    /// Directory of its socket.
    pub socket_dir: PathBuf,
    /// A superuser that can log in over the socket.
    pub user: String,
}

/// The complete pgBackRest configuration.
#[derive(Clone, Debug)]
pub struct Conf {
    /// The directory for the configuration file and pgBackRest's working files.
    pub directory: PathBuf,
    /// The cluster's name.
    pub stanza: String,
    /// This member's name.
    pub member: String,
    /// Where backups are kept.
    pub repository: Repository,
    /// How long backups are kept.
    pub retention: Retention,
    /// User-supplied options.
    pub options: Options,
    /// User-supplied options from the private credentials file.
    pub credentials: Options,
    /// None on a witness, which may hold the repository.
    pub server: Option<Server>,
    /// The shell command that replaces ssh for running pgBackRest on another member.
    pub remote: String,
}

pub(crate) fn file_in(directory: &Path) -> PathBuf {
    directory.join("pgbackrest.conf")
}

impl Conf {
    /// Writes the configuration file and creates the directories that it names.
    pub fn write(&self) -> io::Result<()> {
        for name in ["", "lock", "log", "spool"] {
            let directory = self.directory.join(name);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)?;
        }
        let remote = format!("#!/bin/sh\nexec {} \"$@\"\n", self.remote);
        write_atomically(&self.directory.join("remote"), &remote, 0o700)?;
        write_atomically(&file_in(&self.directory), &self.text(), 0o600)
    }

    /// Whether the user's options let a backup expire older ones.
    pub fn expires(&self) -> bool {
        !self.text().lines().any(|line| line == "expire-auto=n")
    }

    fn text(&self) -> String {
        let mut lines = Lines(String::from("# Written by pgha.\n[global]\n"));
        // Defaults, which user options may override.

        let mut global = Options::from(
            [
                // pgBackRest retries several times, and an unreachable repository must be noticed
                // quickly.
                ("io-timeout", "15".to_owned()),
                ("start-fast", "y".to_owned()),
            ]
            .map(|(name, value)| (name.to_owned(), value)),
        );
        global.extend(self.options.clone());
        global.extend(for_stanza(&self.credentials, &self.stanza));
        self.repository.add_options(&mut global);
        // A user's number counts backups, as in pgBackRest. It must not get the unit of `backup.keep`.
        if !global.contains_key("repo1-retention-full") {
            let (kind, number) = match self.retention {
                Retention::Count(count) => ("count", count),
                Retention::Days(days) => ("time", days),
            };
            global.insert("repo1-retention-full".to_owned(), number.to_string());
            global
                .entry("repo1-retention-full-type".to_owned())
                .or_insert_with(|| kind.to_owned());
        }
        add_speed_defaults(&mut global);
        // pgBackRest warns at every call if this deprecated option stands beside `compress-type`.
        let compression = match global.remove("compress").as_deref() {
            Some("n") => "none",
            _ => "lz4",
        };
        global
            .entry("compress-type".to_owned())
            .or_insert_with(|| compression.to_owned());
        let (mut of_commands, global): (Options, Options) =
            global.into_iter().partition(|(name, _)| name.contains(':'));
        // pgha runs `expire` after the backup, instead of as a part of it.
        for (name, value) in of_commands.clone() {
            if let Some(name) = name
                .strip_prefix("backup:")
                .filter(|it| it.contains("-retention-"))
            {
                of_commands.insert(format!("expire:{name}"), value);
            }
        }
        for (name, values) in &global {
            lines.add_all(name, values);
        }
        let other = self.repository.member.as_ref();
        if let Some(member) = other.filter(|member| **member != self.member) {
            lines.add("repo1-host", member);
        }
        for (name, file) in [
            ("cmd-ssh", "remote"),
            ("lock-path", "lock"),
            ("log-path", "log"),
            ("spool-path", "spool"),
        ] {
            lines.add(name, &self.directory.join(file).display());
        }
        // Replicas archive too, so that a new primary can push what the old one had not. pgha
        // coordinates that.
        lines.add("archive-mode-check", &"n");
        for (name, values) in &of_commands {
            let (command, name) = name.split_once(':').unwrap_or_default();
            let _ = writeln!(lines.0, "\n[global:{command}]");
            lines.add_all(name, values);
        }
        let _ = writeln!(lines.0, "\n[{}]", self.stanza);
        match &self.server {
            Some(server) => {
                lines.add("pg1-path", &server.data_dir.display());
                lines.add("pg1-port", &server.port);
                lines.add("pg1-socket-path", &server.socket_dir.display());
                lines.add("pg1-user", &server.user);
            }
            // The option is required, but unused on a repository host.
            None => lines.add("pg1-path", &"/nowhere"),
        }
        lines.0
    }
}

/// By its own defaults, pgBackRest copies with one process, and stores each file separately.
fn add_speed_defaults(options: &mut Options) {
    let is_given =
        |name| options.contains_key(name) || options.contains_key(&format!("backup:{name}"));
    // pgBackRest cannot link files in bundles.
    let may_bundle = !is_given("repo1-bundle") && !is_given("repo1-hardlink");
    if !is_given("process-max") {
        // Most cores are left to PostgreSQL.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let processes = (cores / 4).clamp(2, 8);
        options.insert("backup:process-max".to_owned(), processes.to_string());
    }
    if may_bundle {
        options.insert("backup:repo1-bundle".to_owned(), "y".to_owned());
    }
}

struct Lines(String);

impl Lines {
    fn add(&mut self, name: &str, value: &dyn fmt::Display) {
        let _ = writeln!(self.0, "{name}={value}");
    }

    fn add_all(&mut self, name: &str, values: &str) {
        for value in values.split('\n') {
            self.add(name, &value);
        }
    }
}

/// Replaces the file atomically: a running pgBackRest starts more processes, which read it.
fn write_atomically(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&new)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn user_options_are_merged_with_generated_ones() {
        let directory = tempfile::tempdir().expect("a directory");
        let options = |pairs: &[(&str, &str)]| -> Options {
            let pairs = pairs
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            pairs.collect()
        };
        let mut conf = Conf {
            directory: directory.path().join("pgbackrest"),
            stanza: "main".to_owned(),
            member: "n1".to_owned(),
            repository: "n3:/backup".parse().expect("a repository"),
            retention: Retention::Days(14),
            options: options(&[("compress-type", "zst"), ("exclude", "base/1\nbase/2")]),
            credentials: options(&[
                ("main/repo1-cipher-pass", "hush"),
                ("compress", "y"),
                ("archive-push:compress-level", "3"),
            ]),
            server: None,
            remote: "pgha backup-remote x".to_owned(),
        };
        let mut write = |member: &str| {
            conf.member = member.to_owned();
            conf.write().expect("written");
            fs::read_to_string(file_in(&conf.directory)).expect("read")
        };
        let text = write("n1");
        for line in [
            "compress-type=zst",
            "exclude=base/1",
            "exclude=base/2",
            "repo1-bundle=y",
            "repo1-cipher-pass=hush",
            "repo1-host=n3",
            "repo1-path=/backup",
            "repo1-retention-full=14",
            "repo1-retention-full-type=time",
        ] {
            assert_eq!(
                text.lines().filter(|found| *found == line).count(),
                1,
                "{line}: {text}"
            );
        }
        assert!(
            !text.contains("lz4") && !text.contains("compress="),
            "{text}"
        );
        let of_command = "\n[global:archive-push]\ncompress-level=3\n\n[global:backup]\n";
        assert!(text.contains(of_command), "{text}");
        assert!(!write("n3").contains("repo1-host="), "its own directory");
        let mode = fs::metadata(file_in(&conf.directory))
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);

        conf.options = options(&[("repo1-retention-full", "4")]);
        let text = conf.text();
        assert!(text.contains("repo1-retention-full=4\n"), "{text}");
        assert!(!text.contains("retention-full-type"), "{text}");
    }

    #[test]
    fn backups_are_kept_by_count_or_days() {
        assert_eq!("4".parse(), Ok(Retention::Count(4)));
        assert_eq!("30d".parse(), Ok(Retention::Days(30)));
        for text in ["", "0", "d", "2w", "-1", "10000"] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }
}
