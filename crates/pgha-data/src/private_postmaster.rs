//! Launches a postmaster that serves no clients: for init scripts, a trial start, a restore, a reset,
//! or a shadow instance. The guard starts the one that serves.

use std::fs::File;
use std::path::Path;
use std::process::{Output, Stdio};

use tokio::process::{Child, Command};

use crate::control::{ControlData, ControlError};
use crate::files::{At, FileError, write_atomically};
use crate::installation::Installation;

/// The parameters that override the configuration files. Of two values for one name, the later one
/// applies.
#[derive(Clone, Debug, Default)]
pub struct PrivatePostmaster(Vec<(String, String)>);

impl PrivatePostmaster {
    /// Sets one parameter.
    pub fn set(&mut self, name: &str, value: impl ToString) -> &mut Self {
        self.0.retain(|(earlier, _)| earlier != name);
        self.0.push((name.to_owned(), value.to_string()));
        self
    }

    /// Sets several parameters.
    pub fn set_all(
        &mut self,
        parameters: impl IntoIterator<Item = (impl AsRef<str>, impl ToString)>,
    ) -> &mut Self {
        for (name, value) in parameters {
            self.set(name.as_ref(), value);
        }
        self
    }

    /// Sets a limit to `minimum`, unless it has been set higher. Returns true if it changed.
    pub fn raise(&mut self, name: &str, minimum: u32) -> bool {
        let earlier = self.0.iter().find(|(other, _)| other == name);
        let earlier = earlier.and_then(|(_, value)| value.parse().ok());
        let is_raised = earlier < Some(minimum);
        if is_raised {
            self.set(name, minimum);
        }
        is_raised
    }

    /// Raises limits such as `max_connections` to those of the server that wrote the WAL of
    /// `data_dir`, because replay pauses or fails below them. Returns true if any changed.
    pub fn raise_standby_limits(
        &mut self,
        installation: &Installation,
        data_dir: &Path,
    ) -> Result<bool, ControlError> {
        let control = ControlData::read(installation, data_dir)?;
        let mut is_raised = false;
        for (name, minimum) in control.standby_minimums.limits() {
            is_raised |= self.raise(name, minimum);
        }
        Ok(is_raised)
    }

    /// Adds `lines` to the configuration of `data_dir` through `file`. Unlike the command line, that
    /// is hidden from other users, and `ALTER SYSTEM` overrides it.
    pub fn configure_privately(
        &mut self,
        data_dir: &Path,
        file: &Path,
        lines: &str,
    ) -> Result<&mut Self, FileError> {
        let main = data_dir.join("postgresql.conf").display().to_string();
        let main = main.replace('\\', r"\\").replace('\'', "''");
        write_atomically(file, format!("include '{main}'\n{lines}").as_bytes())?;
        Ok(self.set("config_file", file.display()))
    }

    /// Listens only on a socket in `directory`, and writes an `hba_file` that trusts every login
    /// there. The caller must keep other users away from the socket.
    pub fn listen_privately(
        &mut self,
        directory: &Path,
        hba_file: &Path,
    ) -> Result<&mut Self, FileError> {
        write_atomically(hba_file, b"local all,replication all trust\n")?;
        Ok(self
            .set("listen_addresses", "")
            .set("unix_socket_directories", directory.display())
            .set("hba_file", hba_file.display()))
    }

    /// Keeps a copy of a member's data away from that member's archive, replicas, certificate and
    /// huge pages.
    pub fn detach_from_cluster(&mut self) -> &mut Self {
        self.set_all([
            ("archive_mode", "off"),
            ("huge_pages", "off"),
            ("recovery_min_apply_delay", "0"),
            ("ssl", "off"),
            ("synchronous_standby_names", ""),
        ])
    }

    /// Sends the log to standard error.
    pub fn log_to_stderr(&mut self) -> &mut Self {
        self.set_all([("log_destination", "stderr"), ("logging_collector", "off")])
    }

    /// Exits after a crash, and logs to standard error in English, so that pgha can read why.
    pub fn supervise(&mut self) -> &mut Self {
        self.log_to_stderr().set_all([
            ("lc_messages", "C"),
            ("log_min_messages", "warning"),
            ("restart_after_crash", "off"),
        ])
    }

    /// The names and values.
    pub fn parameters(&self) -> &[(String, String)] {
        &self.0
    }

    /// The parameters as arguments of `postgres`.
    pub fn args(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")])
    }

    /// Runs `postgres` on `data_dir`, with its output in the emptied file `log`.
    pub fn spawn(
        &self,
        postgres: &mut Command,
        data_dir: &Path,
        log: &Path,
    ) -> Result<Child, FileError> {
        // In append mode, so that the log can be emptied while the server runs.
        let output = File::options().create(true).append(true).open(log);
        let output = output.at("open", log)?;
        output.set_len(0).at("empty", log)?;
        postgres.arg("-D").arg(data_dir).args(self.args());
        postgres
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output);
        let child = postgres.spawn();
        let child = child.inspect(|it| crate::environment::reset_oom_score(it.id()));
        child.at("run", Path::new(postgres.as_std().get_program()))
    }

    /// Recovers `data_dir` in single-user mode, with the standby limits, and waits for the exit.
    pub fn recover_single_user(
        &mut self,
        installation: &Installation,
        data_dir: &Path,
    ) -> Result<Output, ControlError> {
        let program = installation.binary("postgres");
        self.raise_standby_limits(installation, data_dir)?;
        loop {
            let mut postgres = std::process::Command::new(&program);
            postgres.args(["--single", "-D"]).arg(data_dir);
            postgres.args(self.args()).arg("template1");
            postgres.stdin(Stdio::null()).current_dir("/");
            let output = postgres.output().at("run", &program)?;
            // Replay also fails at a WAL record that raises the limits.
            if output.status.success() || !self.raise_standby_limits(installation, data_dir)? {
                return Ok(output);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_parameter_cannot_open_a_tcp_port() {
        let directory = tempfile::tempdir().unwrap();
        let mut postmaster = PrivatePostmaster::default();
        postmaster.set("listen_addresses", "*");
        postmaster
            .listen_privately(directory.path(), &directory.path().join("hba"))
            .unwrap();
        let listen = postmaster.args().filter(|it| it.starts_with("listen_"));
        assert_eq!(Vec::from_iter(listen), ["listen_addresses="]);
    }

    #[test]
    fn a_limit_is_never_lowered() {
        let mut postmaster = PrivatePostmaster::default();
        let changes = [100, 200, 200, 50].map(|limit| postmaster.raise("max_connections", limit));
        assert_eq!(changes, [true, true, false, false]);
        assert_eq!(postmaster.args().last().unwrap(), "max_connections=200");
    }
}
