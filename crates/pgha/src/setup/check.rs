//! Validates the planned configuration with `pgha check-config`, run as the service's user.

use std::io::Write as _;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};

use anyhow::{Context as _, anyhow, ensure};
use nix::unistd::{User, geteuid};
use pgha_config::{ConfigArgs, DATA_DIR};
use pgha_node::adopt::Difference;
use pgha_tls::Secrets;
use serde_json::Value;
use tempfile::NamedTempFile;

/// The effective values of a validated configuration.
pub(super) struct CheckedConfig {
    /// Ports of this host that pgha needs, with their keys.
    pub(super) ports: Vec<(&'static str, u16)>,
    /// Where PostgreSQL's data is, or will be.
    pub(super) postgres_data: PathBuf,
    /// Where its unix socket is; none on a witness.
    pub(super) socket_dir: Option<PathBuf>,
    pub(super) warnings: Vec<String>,
}

/// The directory of the sidecar.
pub(super) fn data_dir(config: &ConfigArgs) -> PathBuf {
    let given = config.get("data_dir").map(<[String]>::concat);
    given.unwrap_or_else(|| DATA_DIR.to_owned()).into()
}

/// Refuses what `pgha run` would refuse.
pub(super) fn check(
    config: &ConfigArgs,
    secrets: Option<&Secrets>,
    account: &User,
) -> anyhow::Result<CheckedConfig> {
    let output = run(&["check-config"], config, secrets, account)?;
    ensure!(output.status.success(), error_of(&output));
    parse_report(&serde_json::from_slice(&output.stdout)?)
}

/// Returns what adoption changes, and the obstacles to it.
pub(super) fn adoption(
    config: &ConfigArgs,
    secrets: Option<&Secrets>,
    account: &User,
) -> anyhow::Result<(Vec<Difference>, Vec<String>)> {
    let output = run(&["adopt", "--dry-run"], config, secrets, account)?;
    let plan = serde_json::from_slice::<Value>(&output.stdout);
    let mut plan = plan.map_err(|_| anyhow!(error_of(&output)))?;
    let differences = serde_json::from_value(plan["differences"].take())?;
    Ok((
        differences,
        serde_json::from_value(plan["obstacles"].take())?,
    ))
}

fn error_of(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    stderr.trim().trim_start_matches("pgha: ").to_owned()
}

/// Runs a command of pgha with the planned configuration.
fn run(
    words: &[&str],
    config: &ConfigArgs,
    secrets: Option<&Secrets>,
    account: &User,
) -> anyhow::Result<Output> {
    let mut config = config.clone();
    // The secret file does not exist yet.
    config.unset("secret_file");
    let mut file = if geteuid().is_root() {
        // Avoid TMPDIR: libpam-tmpdir makes it accessible only to root.
        let file =
            NamedTempFile::new_in("/run").context("could not create a temporary file in /run")?;
        chown(file.path(), Some(account.uid.as_raw()), None)?;
        file
    } else {
        NamedTempFile::new()?
    };
    file.write_all(config.as_file().as_bytes())?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(words).args(["--output", "json", "--config"]);
    command.arg(file.path()).current_dir("/");
    for (name, _) in std::env::vars_os() {
        // The service will not have these variables.
        if name.to_string_lossy().starts_with("PGHA_") {
            command.env_remove(name);
        }
    }
    if let Some(secrets) = secrets {
        command.env("PGHA_SECRET", secrets.text().as_str());
    }
    if geteuid().is_root() {
        command.gid(account.gid.as_raw()).uid(account.uid.as_raw());
    }
    let output = command.output();
    output.with_context(|| format!("could not run `pgha {}`", words.join(" ")))
}

fn parse_report(report: &Value) -> anyhow::Result<CheckedConfig> {
    let value = |key: &str| report["keys"][key]["value"].as_str().unwrap_or_default();
    let port = |key: &'static str| {
        let port = value(key).rsplit(':').next().unwrap_or_default();
        let port = port.parse().with_context(|| format!("{key} has no port"))?;
        anyhow::Ok((key, port))
    };
    let mut keys = vec!["proxy.read_write", "proxy.read_only"];
    let has_postgres = value("witness") != "true";
    if has_postgres {
        keys.push("postgres.listen");
    }
    let warnings = report["warnings"].as_array().into_iter().flatten();
    Ok(CheckedConfig {
        ports: keys.into_iter().map(port).collect::<Result<_, _>>()?,
        postgres_data: value("postgres.data_dir").into(),
        socket_dir: has_postgres.then(|| value("postgres.socket_dir").into()),
        warnings: warnings
            .filter_map(|warning| warning.as_str().map(str::to_owned))
            .collect(),
    })
}
