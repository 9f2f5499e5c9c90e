//! Lets `pgha-ctl psql` on a member log in with the superuser password that its sidecar saved.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::PsqlArgs;
use crate::session::Session;

const SUPERUSER: &str = "postgres";
const FILE: &str = "superuser.password";

/// The variables that log `psql` in as the superuser. Empty unless it would prompt for a password
/// and no other role is chosen.
pub(super) fn environment(
    session: &Session,
    args: &PsqlArgs,
    dsn: &str,
) -> Vec<(&'static str, String)> {
    let (data_dir, of_container) = (local_data_dir(session), container_login(session));
    if data_dir.is_none() && of_container.is_empty() || chooses_role(args) || !would_prompt(dsn) {
        return Vec::new();
    }
    let Some(data_dir) = data_dir else {
        return of_container;
    };
    let mut variables = vec![("PGUSER", SUPERUSER.to_owned())];
    match read_password(&data_dir) {
        Ok(password) => variables.push(("PGPASSWORD", password)),
        Err(error) => {
            let _ = writeln!(
                io::stderr(),
                "could not use password file {}: {error}; to log in without a prompt, save the \
                 superuser's password there, with the owner of the directory and mode 600",
                data_dir.join(FILE).display()
            );
        }
    }
    variables
}

/// In the image, where `docker exec` runs as root: the superuser, and its password if the container
/// has it and runs the member that the command talks to.
fn container_login(session: &Session) -> Vec<(&'static str, String)> {
    let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    if variable("PG_MAJOR").is_none() {
        return Vec::new();
    }
    let user = variable("POSTGRES_USER").unwrap_or_else(|| SUPERUSER.to_owned());
    let password = variable("POSTGRES_PASSWORD").or_else(|| {
        let file = variable("POSTGRES_PASSWORD_FILE")?;
        Some(
            pgha_input::read_password(file.as_ref())
                .ok()?
                .expose()
                .to_owned(),
        )
    });
    let is_local = session
        .endpoints
        .iter()
        .all(|it| it.to_string() == "127.0.0.1:7400");
    let password = password.filter(|_| is_local).map(|it| ("PGPASSWORD", it));
    [("PGUSER", user)].into_iter().chain(password).collect()
}

/// The data directory of the member that the command talks to, if the caller can read it. The
/// password must not go to another cluster.
fn local_data_dir(session: &Session) -> Option<PathBuf> {
    let mut endpoints = session.endpoints.iter().map(ToString::to_string);
    let (data_dir, is_local): (PathBuf, _) = match std::env::var_os("PGHA_DATA_DIR") {
        Some(given) => (
            given.into(),
            endpoints.all(|it| it.starts_with("127.0.0.1:")),
        ),
        None => (
            "/var/lib/pgha".into(),
            endpoints.all(|it| it == "127.0.0.1:7400"),
        ),
    };
    (is_local && data_dir.join("run").read_dir().is_ok()).then_some(data_dir)
}

fn chooses_role(args: &PsqlArgs) -> bool {
    let is_user_option = |argument: &str| {
        argument.starts_with("--u") || argument.starts_with('-') && argument.contains('U')
    };
    let mut arguments = args.arguments.iter();
    args.target
        .user
        .as_ref()
        .is_some_and(|user| user != SUPERUSER)
        || arguments.any(|argument| is_user_option(&argument.to_string_lossy()))
        || ["PGUSER", "PGPASSWORD", "PGSERVICE"]
            .iter()
            .any(|name| std::env::var_os(name).is_some())
}

/// A login that works through `.pgpass`, a certificate or `trust` keeps its role. libpq does not
/// translate this message.
fn would_prompt(dsn: &str) -> bool {
    let output = Command::new("psql").args(["-Xwc", "", dsn]).output();
    output.is_ok_and(|output| {
        String::from_utf8_lossy(&output.stderr).contains("no password supplied")
    })
}

fn read_password(data_dir: &Path) -> io::Result<String> {
    let file = File::open(data_dir.join(FILE))?;
    // Otherwise the directory's owner could link to a file that only root may read.
    if file.metadata()?.uid() != data_dir.metadata()?.uid() {
        return Err(io::Error::other(
            "the file and its directory have different owners",
        ));
    }
    let checked = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    Ok(pgha_input::read_password(&checked)?.expose().to_owned())
}
