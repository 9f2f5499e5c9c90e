//! Finds Debian-managed clusters that occupy one of pgha's ports. The `postgresql` package creates
//! one, called main, on port 5432.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::bail;
use pgha_data::existing::is_untouched;

use super::check::CheckedConfig;
use super::system;

/// A cluster, as `pg_lsclusters` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    version: String,
    name: String,
    port: u16,
    is_online: bool,
    data_dir: PathBuf,
}

/// Lists this host's clusters; empty if `pg_lsclusters` is missing.
pub(super) fn clusters() -> Vec<Cluster> {
    let listed = Command::new("pg_lsclusters").arg("--no-header").output();
    let listed = listed.map_or_else(|_| Vec::new(), |output| output.stdout);
    let listed = String::from_utf8_lossy(&listed);
    listed.lines().filter_map(parse).collect()
}

fn parse(line: &str) -> Option<Cluster> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [version, name, port, status, _owner, data_dir, ..] = words[..] else {
        return None;
    };
    Some(Cluster {
        version: version.to_owned(),
        name: name.to_owned(),
        port: port.parse().ok()?,
        is_online: status.starts_with("online"),
        data_dir: data_dir.into(),
    })
}

/// Returns the clusters that setup stops permanently: the one being adopted, and empty ones on a
/// needed port. Fails on any other conflict.
pub(super) fn clusters_to_stop(
    all: &[Cluster],
    checked: &CheckedConfig,
) -> anyhow::Result<Vec<Cluster>> {
    let mut found = Vec::new();
    for cluster in all.iter().filter(|cluster| cluster.is_running_or_enabled()) {
        let is_adopted = cluster.data_dir == checked.postgres_data;
        let taken = checked.ports.iter().find(|(_, port)| *port == cluster.port);
        match taken {
            _ if is_adopted => found.push(cluster.clone()),
            None => {}
            Some(_) if is_untouched(&cluster.data_dir) => found.push(cluster.clone()),
            Some((key, port)) => bail!(
                "{key} = {port} conflicts with the port of PostgreSQL {cluster}, which contains \
                 data: adopt it with `--pg-data-dir {}`, or stop and disable it with `{}`",
                cluster.data_dir.display(),
                cluster.commands().join(" && ")
            ),
        }
    }
    Ok(found)
}

impl Cluster {
    fn start_conf(&self) -> PathBuf {
        format!("/etc/postgresql/{self}/start.conf").into()
    }

    fn is_running_or_enabled(&self) -> bool {
        let start = fs::read_to_string(self.start_conf()).unwrap_or_default();
        self.is_online || start.lines().any(|line| line.trim() == "auto")
    }

    fn commands(&self) -> [String; 2] {
        [
            format!("systemctl stop postgresql@{}-{}", self.version, self.name),
            format!("echo disabled > {}", self.start_conf().display()),
        ]
    }

    /// Stops the cluster and disables its start at boot.
    pub(super) fn stop(&self) -> anyhow::Result<()> {
        let [stop, disable] = self.commands();
        system::shell(&stop)?;
        system::shell(&disable)
    }

    /// Describes what [`Self::stop`] does.
    pub(super) fn describe_stop(&self, checked: &CheckedConfig) -> String {
        let data_dir = self.data_dir.display();
        let data = match self.data_dir == checked.postgres_data {
            true if is_untouched(&self.data_dir) => {
                format!("{data_dir} is empty, and is moved aside if another member has data")
            }
            true => format!("pgha adopts its data in {data_dir}"),
            false => format!("its data stays in {data_dir}"),
        };
        let port = self.port;
        format!("stop and disable PostgreSQL {self} on port {port}; {data}")
    }
}

impl std::fmt::Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.version, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(postgres_data: &str) -> CheckedConfig {
        CheckedConfig {
            ports: vec![("proxy.read_write", 5432), ("postgres.listen", 5433)],
            postgres_data: postgres_data.into(),
            socket_dir: None,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn an_empty_cluster_is_stopped_and_one_with_data_is_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().display().to_string();
        let listed = format!("15 main 5432 online postgres {data} /var/log/postgresql/15.log");
        let main = parse(&listed).expect("a cluster");
        let others = [
            "15 old 5432 down postgres /old /log",
            "16 new 5434 online postgres /new /log",
        ];
        let mut all = vec![main.clone()];
        all.extend(others.iter().filter_map(|line| parse(line)));
        assert_eq!(all.len(), 3);
        let stopped = |moves_in: &str| clusters_to_stop(&all, &checked(moves_in));
        let database = directory.path().join("base/5");
        fs::create_dir_all(&database).expect("made");
        fs::create_dir(directory.path().join("pg_tblspc")).expect("made");
        fs::write(database.join("13441_fsm"), "").expect("written");
        assert_eq!(
            stopped("/new").expect("both"),
            [main.clone(), all[2].clone()]
        );
        fs::write(database.join("16384"), "").expect("written");
        assert_eq!(stopped(&data).expect("its data moves in"), [main]);
        let error = stopped("/var/lib/pgha/postgres")
            .expect_err("data")
            .to_string();
        for hint in [
            "proxy.read_write = 5432",
            "--pg-data-dir",
            "systemctl stop postgresql@15-main",
        ] {
            assert!(error.contains(hint), "{error}");
        }
    }
}
