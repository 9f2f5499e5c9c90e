//! Setup's plan: printed first, then executed. Afterwards it prints the commands to paste on the
//! other hosts.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use nix::unistd::User;
use pgha_config::ConfigArgs;
use pgha_node::adopt::Difference;
use pgha_tls::Secrets;

use super::check::CheckedConfig;
use super::debian::Cluster;
use super::directories::ServiceDir;
use super::{CONFIG_PATH, system};

/// Everything that the steps need. Nothing was changed so far.
pub(super) struct Plan {
    pub(super) config: ConfigArgs,
    pub(super) account: User,
    pub(super) data_dir: PathBuf,
    /// `None` if certificates are used instead.
    pub(super) secrets: Option<Secrets>,
    /// True if the secret did not come from another host, so the others may not have it yet.
    pub(super) must_share_secret: bool,
    /// What changes for the server that is adopted.
    pub(super) differences: Vec<Difference>,
    pub(super) clusters_to_stop: Vec<Cluster>,
    pub(super) directories: Vec<ServiceDir>,
    /// True if systemd would otherwise delete PostgreSQL's shared memory.
    pub(super) disables_remove_ipc: bool,
    pub(super) checked: CheckedConfig,
}

impl Plan {
    /// Describes the steps, one per line.
    pub(super) fn describe(&self) -> String {
        let stopped = self.clusters_to_stop.iter();
        let mut steps: Vec<String> = stopped
            .map(|cluster| cluster.describe_stop(&self.checked))
            .collect();
        let account = &self.account;
        steps.extend(
            self.directories
                .iter()
                .filter_map(|dir| dir.describe(account)),
        );
        if self.disables_remove_ipc {
            steps.push(system::describe_remove_ipc(account));
        }
        if self.secrets.is_some() {
            let file = self.data_dir.join("secret");
            steps.push(format!("write the cluster secret to {}", file.display()));
        }
        if self.has_virtual_address() {
            steps.push(system::describe_capabilities());
        }
        steps.push(format!("write the configuration to {CONFIG_PATH}"));
        steps.push("start the pgha service and enable it at boot".to_owned());
        let steps = steps.iter().map(|step| format!("  {step}\n"));
        let warnings = self.checked.warnings.iter();
        let warnings = warnings.map(|warning| format!("warning: {warning}\n"));
        let name = self.config.get("name").unwrap_or_default().concat();
        let differences = self.differences.iter().map(|it| format!("  {it}\n"));
        let heading = self.differences.first();
        let heading = heading.map(|_| "What changes for the adopted server:\n".to_owned());
        let all = steps.chain(heading).chain(differences).chain(warnings);
        format!("Setting up {name}:\n{}", all.collect::<String>())
    }

    fn has_virtual_address(&self) -> bool {
        let keys = ["virtual_ip", "virtual_ip_read_only"];
        keys.iter().any(|key| self.config.get(key).is_some())
    }

    /// The configuration to write.
    pub(super) fn config_text(&self) -> String {
        format!(
            "# Written by `pgha setup`. To apply a change, run `pgha-ctl restart --sidecars`.\n\
             # All keys: /usr/share/doc/pgha/docs/reference/configuration.md\n{}",
            self.config.as_file()
        )
    }

    /// Executes the plan, and returns the operator's next steps.
    pub(super) fn execute(self) -> anyhow::Result<String> {
        let has_data = self.checked.postgres_data.join("PG_VERSION").exists();
        let (uid, gid) = (self.account.uid.as_raw(), self.account.gid.as_raw());
        if self.disables_remove_ipc {
            system::disable_remove_ipc()?;
        }
        for dir in &self.directories {
            dir.prepare(&self.account)?;
        }
        if !self.data_dir.exists() {
            system::make_private_dir(&self.data_dir, (uid, gid))?;
        }
        if let Some(secrets) = &self.secrets {
            let file = self.data_dir.join("secret");
            system::write(&file, &secrets.text(), (uid, gid), 0o600)?;
        }
        system::set_capabilities(self.has_virtual_address())?;
        let config = Path::new(CONFIG_PATH);
        if config.exists() {
            fs::rename(config, config.with_extension("yml.before"))?;
        }
        // Not world-readable: passwords may be added later.
        system::write(config, &self.config_text(), (0, gid), 0o640)?;
        system::enable_service()?;
        // The downtime begins here.
        for cluster in &self.clusters_to_stop {
            cluster.stop()?;
        }
        let status = system::start_service()?;
        let secret = self.data_dir.join("secret");
        let is_new = self.secrets.is_some() && self.must_share_secret;
        let secret = is_new.then_some(secret.as_path());
        let mut text = next_steps(&self.config, &self.checked, secret, &status);
        if is_new
            && !has_data
            && self
                .config
                .get("postgres.superuser_password_file")
                .is_none()
        {
            text += &format!(
                "A new cluster writes the superuser password to {} on every data member.\n",
                self.data_dir.join("superuser.password").display()
            );
        }
        Ok(text)
    }
}

/// Returns true if another host needs the same flag.
fn is_shared(key: &str, items: &[String]) -> bool {
    const OF_ONE_HOST: [&str; 9] = [
        "postgres.client_socket_dir",
        "advertise",
        "name",
        "postgres.advertise",
        "secret_file",
        "site",
        "tags",
        "virtual_ip_interface",
        "witness",
    ];
    let is_own_address = |item: &String| {
        let address = item.parse::<SocketAddr>();
        address.is_ok_and(|it| !it.ip().is_unspecified() && !it.ip().is_loopback())
    };
    !OF_ONE_HOST.contains(&key) && (key == "standby.source" || !items.iter().any(is_own_address))
}

/// Describes the operator's next steps. `secret` is the secret file, if the other hosts may not
/// have it yet. The commands never contain the secret, because shells keep a history.
fn next_steps(
    config: &ConfigArgs,
    checked: &CheckedConfig,
    secret: Option<&Path>,
    status: &str,
) -> String {
    let name = config.get("name").unwrap_or_default().concat();
    let mut text = format!("\nStatus of {name}: {status}\n");
    let peers = config.get("peers").unwrap_or_default();
    let others = peers.iter().filter_map(|peer| peer.split_once('='));
    let others = others.map(|(other, _)| other);
    let others: Vec<&str> = others.filter(|other| *other != name).collect();
    if config.get("join").is_some() {
        text += &format!(
            "To allow it to join, run `pgha-ctl member add {name}` on an existing member.\n"
        );
    } else if let Some(secret) = secret.filter(|_| !others.is_empty()) {
        text += &format!(
            "\nNext, run the matching command on each other host, as root. It prompts for the \
             cluster secret (run `cat {}` here to show it):\n\n",
            secret.display()
        );
        let shared = config.as_flags(is_shared);
        for other in others {
            text += &format!("pgha setup --yes --name {other}{shared} --secret-file -\n");
        }
    }
    text += "\nRun `pgha-ctl status` on any member to see the cluster status.\n";
    let mut ports = checked.ports.iter();
    let port = ports.find(|(key, _)| *key == "postgres.listen");
    if let (Some(directory), Some((_, port))) = (&checked.socket_dir, port) {
        let directory = directory.display();
        text += &format!(
            "Run `su postgres -c 'psql -h {directory} -p {port}'` to connect to the local PostgreSQL as superuser.\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_other_host_gets_a_command_that_asks_for_the_secret() {
        let mut config = ConfigArgs::default();
        config.set("name", vec!["b".to_owned()]);
        config.set("peers", vec!["a=a:7400".to_owned(), "b=b:7400".to_owned()]);
        config.set("initial", vec!["postgres.parameters.a=it's".to_owned()]);
        config.set("postgres.data_dir", vec!["/pg data".to_owned()]);
        config.set("postgres.listen", vec!["10.0.0.2:5433".to_owned()]);
        let secret = Path::new("/data/secret");
        let checked = CheckedConfig {
            ports: vec![("postgres.listen", 5433)],
            postgres_data: "/data".into(),
            socket_dir: Some("/run/pgha".into()),
            warnings: Vec::new(),
        };
        let shown = next_steps(&config, &checked, Some(secret), "forming");
        let command = "\npgha setup --yes --name a --peers a=a:7400,b=b:7400 --pg-data-dir '/pg data' --initial 'postgres.parameters.a=it'\\''s' --secret-file -\n";
        assert!(shown.contains(command), "{shown}");
        assert!(shown.contains("`cat /data/secret`"), "{shown}");
        assert!(!shown.contains("--name b"), "{shown}");
        assert!(shown.contains("psql -h /run/pgha -p 5433"), "{shown}");
        let later = next_steps(&config, &checked, None, "forming");
        assert!(!later.contains("pgha setup"), "{later}");
    }
}
