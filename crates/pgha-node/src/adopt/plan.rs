//! The adoption plan: what taking over a server would change, as JSON or text.

use std::collections::BTreeMap;

use anyhow::bail;
use pgha_config::Config;
use pgha_core::report::Finding;
use pgha_data::DataDirectory;
use pgha_data::control::ClusterState;
use pgha_data::existing::{rules_by_address, stored_superusers};
use serde::{Serialize, Serializer};

use super::differences::{self, Difference};
use super::existing::read_server;
use super::preflight::{self, Environment};
use super::{managers, obstacles, running};
use crate::postgres::{LocalPostgres, find_binaries};

/// The adoption plan, also printed as JSON. See [`Plan::of`].
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) data_directory: String,
    pub(super) major_version: u32,
    /// A string, because some JSON parsers round large numbers.
    pub(super) system_identifier: String,
    pub(super) timeline: u32,
    pub(super) is_primary: bool,
    /// What would keep pgha from starting or working. It can be fixed while the server runs.
    pub(super) obstacles: Vec<String>,
    /// Variables of the running server that its archive commands may need.
    pub(super) environment: Option<Environment>,
    /// What has to be stopped before adoption.
    #[serde(serialize_with = "serialize_steps")]
    pub(super) first: Vec<Finding>,
    /// Everything that clients and tools can notice.
    pub(super) differences: Vec<Difference>,
    /// The port that PostgreSQL had.
    pub(super) port: u16,
    /// PostgreSQL's new port, used for replication.
    pub(super) postgres_port: u16,
    /// The port for applications, which routes to the primary.
    pub(super) application_port: u16,
    /// Parameters that pgha overrides.
    pub(super) parameters: Vec<AdoptedValue>,
    /// Parameters that become cluster settings.
    pub(super) cluster_parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`.
    pub(super) rules: Vec<AdoptedValue>,
    /// Roles that are added.
    pub(super) new_roles: Vec<String>,
    /// Whether PostgreSQL gets pgha's library by `LD_PRELOAD`.
    pub(super) ld_preload: bool,
    /// The required value of `postgres.superuser`, if the configured one is wrong.
    pub(super) superuser: Option<String>,
    /// Replication slots, which stay.
    pub(super) slots: Vec<String>,
}

/// A value before and after adoption.
#[derive(Debug, Serialize)]
pub(super) struct AdoptedValue {
    pub(super) name: String,
    pub(super) was: String,
    pub(super) now: String,
}

impl Plan {
    /// Builds the plan. Only reads files, so the server may be running.
    pub(super) fn of(config: &Config) -> anyhow::Result<Self> {
        if config.witness {
            bail!("witness = true: a witness has no PostgreSQL to adopt");
        }
        let installation = find_binaries(&config.postgres)?;
        let server = LocalPostgres::new(config, installation);
        crate::rundir::check_data_dir(&server)?;
        let data_dir = &server.layout.data_dir;
        let shown = data_dir.display().to_string();
        if server.is_marked() {
            bail!(
                "postgres.data_dir = {shown} is already managed by pgha: start it with `pgha run`"
            );
        }
        let cluster = match DataDirectory::inspect(&server.installation(), data_dir)? {
            DataDirectory::Cluster(cluster) => cluster,
            DataDirectory::Corrupt { reason } => {
                bail!("postgres.data_dir = {shown} is corrupt: {reason}")
            }
            _ => bail!(
                "postgres.data_dir = {shown} contains no data: use --pg-data-dir to specify the \
                 data directory of the server to adopt"
            ),
        };
        let mut first = obstacles(data_dir);
        // Stopping a manager stops its PostgreSQL; stopping only PostgreSQL would make the manager
        // restart it.
        let foreign = running::foreign_server(data_dir)?;
        if let Some(running) = &foreign
            && managers::running(data_dir).is_empty()
        {
            let pg_ctl = server.installation().binary("pg_ctl");
            first.push(Finding {
                text: format!("PostgreSQL is running (PID {})", running.pid),
                hint: running::stop_command(running, &pg_ctl, data_dir),
            });
        }
        let mut preserved = read_server(&server)?;
        preserved
            .settings
            .protect_lagging_slots(&preserved.slots, cluster.control.checkpoint);
        preserved.settings.cluster = with_sync_mode(config, preserved.settings.cluster);
        let superusers = stored_superusers(data_dir);
        let superuser_exists =
            superusers.is_empty() || superusers.contains(&server.config.postgres.superuser);
        let standby = [
            ClusterState::ShutDownInRecovery,
            ClusterState::InArchiveRecovery,
        ];
        let lines = [config.postgres.server_hba.get(), preserved.access.clone()].concat();
        let rules = rules_by_address(&lines);
        let change = |name: &str, was: String, now: String| AdoptedValue {
            name: name.to_owned(),
            was,
            now,
        };
        Ok(Self {
            data_directory: shown,
            major_version: cluster.major,
            system_identifier: cluster.control.system_identifier.to_string(),
            timeline: cluster.control.newest_timeline().0,
            is_primary: !cluster.standby && !standby.contains(&cluster.control.state),
            obstacles: preflight::obstacles(&server, &preserved, cluster.control.system_identifier),
            environment: foreign.and_then(|it| preflight::environment(&server, &it)),
            first,
            differences: differences::find(&server, &preserved)?,
            port: preserved.port,
            postgres_port: config.postgres.listen.port(),
            application_port: config.listeners.proxy_read_write.port(),
            parameters: preserved
                .settings
                .changed
                .into_iter()
                .map(|changed| change(&changed.name, changed.was, changed.now))
                .collect(),
            cluster_parameters: preserved.settings.cluster,
            rules: rules
                .changed
                .into_iter()
                .map(|(was, now)| change("pg_hba.conf", was, now))
                .collect(),
            new_roles: vec![
                "pgha_sidecar".to_owned(),
                server.config.postgres.replication_user.clone(),
            ],
            ld_preload: true,
            superuser: superusers.into_iter().next().filter(|_| !superuser_exists),
            slots: preserved.slots.into_iter().map(|slot| slot.name).collect(),
        })
    }
}

/// Adds the mode that the cluster will have.
fn with_sync_mode(
    config: &Config,
    mut settings: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    const KEY: &str = "sync.mode";
    if config.initial_keys.contains(KEY) {
        settings.insert(KEY.to_owned(), config.initial.sync_mode.as_str().to_owned());
    } else if !config.is_patroni {
        settings
            .entry(KEY.to_owned())
            .or_insert_with(|| "sync".to_owned());
    }
    settings
}

pub(super) fn text(plan: &Plan) -> String {
    let role = if plan.is_primary {
        "primary"
    } else {
        "standby"
    };
    let mut lines = vec![format!(
        "{}: PostgreSQL {}, a {role} on timeline {}, system identifier {}",
        plan.data_directory, plan.major_version, plan.timeline, plan.system_identifier
    )];
    let mut section = |title: &str, of: Vec<String>| {
        if !of.is_empty() {
            lines.push(format!("\n{title}"));
            lines.extend(of.iter().map(|line| format!("  {line}")));
        }
    };
    section(
        "Fix these before you stop anything:",
        plan.obstacles.clone(),
    );
    section(
        "The archive commands may need variables of the running server. Give them to pgha's service now, as root:",
        plan.environment
            .iter()
            .map(|it| it.command.clone())
            .collect(),
    );
    let first = plan.first.iter();
    let mut first: Vec<String> = first
        .map(|obstacle| format!("{}: {}", obstacle.text, obstacle.hint))
        .collect();
    if let Some(superuser) = &plan.superuser {
        first.push(format!(
            "the superuser is {superuser}: --pg-superuser {superuser}"
        ));
    }
    section("First:", first);
    let differences = plan.differences.iter().map(Difference::to_string);
    section("What changes:", differences.collect());
    let parameters = plan.cluster_parameters.iter();
    let parameters = parameters.map(|(name, value)| format!("{name} = {value}"));
    section(
        "Settings that move to `pgha-ctl settings`:",
        parameters.collect(),
    );
    section(
        "Replication slots that are kept (drop any whose standby no longer exists):",
        plan.slots.clone(),
    );
    lines.join("\n") + "\n"
}

/// Writes findings with the field names that the released JSON has.
fn serialize_steps<S: Serializer>(steps: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(
        steps
            .iter()
            .map(|step| BTreeMap::from([("what", &step.text), ("command", &step.hint)])),
    )
}
