//! What the data directory holds before this process is a member of a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use pgha_core::formation::ExistingData;
use pgha_core::settings::LISTEN_ADDRESSES;
use pgha_core::{Lsn, SystemIdentifier, TimelineId};
use pgha_data::config::LocalNetworks;
use pgha_data::control::ClusterState;
use pgha_data::existing::{
    AdoptedServer, RESTORED_PREFIX, UNFINISHED_RESTORE, is_untouched, listen_setting,
    resolve_addresses, restored_settings, rules_by_address, stored_superusers,
};
use pgha_data::{
    ADOPTED_FILE, Cluster, ControlData, DataDirectory, Marker, end_of_wal, wal_before, wal_between,
    write_atomically,
};
use pgha_proto::v1;
use sha2::{Digest, Sha256};

use crate::postgres::LocalPostgres;

/// A segment may be stored under an earlier timeline. At most this many are searched.
const TIMELINES_MAX: u32 = 32;

/// What the data directory holds. Nothing on a witness.
#[derive(Default)]
pub struct ExistingCluster {
    server: Option<Arc<LocalPostgres>>,
    /// The directory carries a cluster's mark.
    pub is_marked: bool,
    system_identifier: Option<SystemIdentifier>,
    /// Data that no cluster of pgha has marked.
    pub found: Option<ExistingData>,
    /// PostgreSQL parameters of the existing data that can only be preserved as cluster settings.
    parameters: BTreeMap<String, String>,
}

impl ExistingCluster {
    /// Inspects the data directory. If this is already a member, its data is not considered for
    /// adoption again.
    pub fn inspect(server: Option<&Arc<LocalPostgres>>, is_member: bool) -> anyhow::Result<Self> {
        let Some(server) = server else {
            return Ok(Self::default());
        };
        let unfinished = server.layout.run_dir.join(UNFINISHED_RESTORE);
        if !is_member && unfinished.exists() {
            bail!(
                "`pgha restore` has not finished in {}: empty that directory and run it again, or else delete {}",
                server.layout.data_dir.display(),
                unfinished.display()
            );
        }
        let is_marked = server.is_marked();
        let found = match is_member || is_marked {
            true => None,
            false => inspect_unmarked(server)?,
        };
        let mut parameters = BTreeMap::new();
        if let Some(found) = &found {
            check_superuser(server)?;
            let mut preserved = read_server(server)?;
            if let Some(why) = unpreservable_rejects(&preserved.access).first() {
                bail!("{why}, then start pgha again");
            }
            preserved
                .settings
                .protect_lagging_slots(&preserved.slots, found.end);
            parameters = preserved.settings.cluster;
            let restored = restored_settings(&server.layout.data_dir)?.into_iter();
            parameters
                .extend(restored.map(|(key, value)| (format!("{RESTORED_PREFIX}{key}"), value)));
        }
        Ok(Self {
            server: Some(Arc::clone(server)),
            is_marked,
            system_identifier: server.system_identifier(),
            found,
            parameters,
        })
    }

    /// The description sent to other members.
    pub fn to_wire(&self) -> v1::DataDirectory {
        let found = self.found.as_ref();
        v1::DataDirectory {
            system_identifier: self.system_identifier.map_or(0, |id| id.0),
            timeline: found.map_or(0, |found| found.timeline.0),
            lsn: found.map_or(0, |found| found.end.0),
            major_version: 0,
            is_primary: found.is_some_and(|found| found.is_primary),
            is_untouched: found.is_some_and(|found| found.is_untouched),
            parameters: self.parameters.clone().into_iter().collect(),
        }
    }

    /// The newest local WAL range and its hash.
    pub fn newest_wal(&self) -> Option<(v1::WalRange, Vec<u8>)> {
        let (server, found) = self.server.as_ref().zip(self.found)?;
        let (from, bytes) = wal_before(&server.layout.data_dir, found.timeline, found.end)?;
        let range = v1::WalRange {
            timeline: found.timeline.0,
            from: from.0,
            to: found.end.0,
        };
        Some((range, Sha256::digest(bytes).to_vec()))
    }

    /// The hash of the local WAL in `range`, if all of it is present.
    pub fn hash(&self, range: &v1::WalRange) -> Option<Vec<u8>> {
        let server = self.server.as_ref()?;
        let newest = range.timeline;
        let oldest = newest.saturating_sub(TIMELINES_MAX).max(1);
        let timelines: Vec<TimelineId> = (oldest..=newest).rev().map(TimelineId).collect();
        let data_dir = &server.layout.data_dir;
        let bytes = wal_between(data_dir, &timelines, Lsn(range.from), Lsn(range.to))?;
        Some(Sha256::digest(bytes).to_vec())
    }

    /// Writes the settings and `pg_hba.conf` rules that the adopted server keeps.
    pub fn preserve_config(&self) -> anyhow::Result<()> {
        let server = self.server.as_ref().context("a witness has no data")?;
        let data_dir = &server.layout.data_dir;
        let preserved = read_server(server)?;
        preserved.write(data_dir)?;
        // An earlier cluster that never formed rejected this data. Remove the marker, or every
        // clone would inherit it.
        match std::fs::remove_file(data_dir.join(ADOPTED_FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        for changed in &preserved.settings.changed {
            tracing::warn!(
                "adoption changed PostgreSQL parameter {} to {:?} (was {:?})",
                changed.name,
                changed.now,
                changed.was
            );
        }
        for (was, now) in rules_by_address(&preserved.access).changed {
            tracing::warn!("adoption changed pg_hba.conf line `{was}` to `{now}`");
        }
        Ok(())
    }

    /// Prevents PostgreSQL from starting on this data. A clone of the cluster's data replaces it;
    /// the original is moved aside and never deleted.
    pub fn reject(&self) -> anyhow::Result<PathBuf> {
        let server = self.server.as_ref().context("a witness has no data")?;
        let data_dir = &server.layout.data_dir;
        write_atomically(&data_dir.join(ADOPTED_FILE), b"")?;
        Marker::reject_data(&server.layout.run_dir)?;
        Ok(data_dir.clone())
    }

    /// Whether an operator has moved the data away since it was inspected.
    pub fn was_moved(&self) -> bool {
        let server = self.server.as_ref().filter(|_| self.found.is_some());
        server.is_some_and(|it| !it.layout.data_dir.join("PG_VERSION").exists())
    }

    /// Whether this data was rejected, possibly by a cluster that never forms.
    pub fn is_rejected(&self) -> bool {
        let marker = self
            .server
            .as_ref()
            .map(|server| Marker::read(&server.layout.run_dir));
        matches!(marker, Some(Ok(Some(marker))) if marker.epoch == pgha_core::Epoch::NONE)
    }
}

/// Reads the server's configuration, and adds what depends on its binaries and on the members.
pub(super) fn read_server(server: &LocalPostgres) -> anyhow::Result<AdoptedServer> {
    let mut adopted = AdoptedServer::read(&server.layout.data_dir)?;
    let Some(listed) = &adopted.listen_addresses else {
        return Ok(adopted);
    };
    let own = resolve_addresses(server.config.advertised.proxy_read_write.host());
    let peers = server.config.peers.iter().map(|(_, address)| address);
    let peers = Vec::from_iter(peers.flat_map(|it| resolve_addresses(it.host())));
    let setting = listen_setting(listed, &LocalNetworks::read()?, (&own, &peers));
    let setting = setting.map(|value| (LISTEN_ADDRESSES.to_owned(), value));
    adopted.settings.cluster.extend(setting);
    let directories = adopted.host.socket_dirs.take();
    adopted.host.socket_dirs =
        directories.or_else(|| default_value(server, "unix_socket_directories"));
    Ok(adopted)
}

/// The value of a parameter that `postgresql.conf` does not set, if this version has the parameter.
pub(super) fn default_value(server: &LocalPostgres, name: &str) -> Option<String> {
    let mut postgres = Command::new(server.installation().binary("postgres"));
    postgres.args(["-C", name, "--config-file=/dev/null", "-D"]);
    let output = postgres.arg(&server.layout.data_dir).output().ok()?;
    let value = String::from_utf8_lossy(output.stdout.trim_ascii());
    output.status.success().then(|| value.into_owned())
}

/// Inspects data that no cluster has marked. Unusable data is an error: if this member appeared
/// empty, the others would form the cluster without its data.
fn inspect_unmarked(server: &LocalPostgres) -> anyhow::Result<Option<ExistingData>> {
    if Marker::exists(&server.layout.run_dir)? {
        return Ok(None);
    }
    let data_dir = &server.layout.data_dir;
    match DataDirectory::inspect(&server.installation(), data_dir)? {
        DataDirectory::Missing | DataDirectory::Empty => Ok(None),
        DataDirectory::Cluster(cluster) => Ok(Some(found(server, &cluster))),
        DataDirectory::Corrupt { reason } => bail!(
            "postgres.data_dir = {} is corrupt and was not created by pgha: {reason}; restore it or move it aside",
            data_dir.display()
        ),
        other => bail!(
            "postgres.data_dir = {} cannot be used: {other:?}",
            data_dir.display()
        ),
    }
}

/// Describes each `reject` rule that cannot be preserved: the clients that it blocks would get in.
pub(super) fn unpreservable_rejects(access: &[String]) -> Vec<String> {
    let changed = rules_by_address(access).changed.into_iter();
    changed
        .filter(|(line, _)| line.split_whitespace().any(|field| field == "reject"))
        .map(|(line, now)| {
            format!("pg_hba.conf line `{line}` cannot be preserved ({now}): replace it with an equivalent rule")
        })
        .collect()
}

/// Checks that the configured superuser exists, because pgha creates its own role through it.
/// Skipped after a crash, when the roles on disk may be stale.
fn check_superuser(server: &LocalPostgres) -> anyhow::Result<()> {
    let control = ControlData::read(&server.installation(), &server.layout.data_dir)?;
    let is_clean = [ClusterState::ShutDown, ClusterState::ShutDownInRecovery];
    if !is_clean.contains(&control.state) {
        return Ok(());
    }
    let superusers = stored_superusers(&server.layout.data_dir);
    let Some(first) = superusers
        .first()
        .filter(|_| !superusers.contains(&server.config.postgres.superuser))
    else {
        return Ok(());
    };
    bail!(
        "postgres.superuser = {} is not a superuser in {} (superusers: {}): set it to {first}",
        server.config.postgres.superuser,
        server.layout.data_dir.display(),
        superusers.join(", ")
    )
}

fn found(server: &LocalPostgres, cluster: &Cluster) -> ExistingData {
    let control = &cluster.control;
    let data_dir = &server.layout.data_dir;
    let ran_as_standby = matches!(
        control.state,
        ClusterState::ShutDownInRecovery | ClusterState::InArchiveRecovery
    );
    let starts_as_standby = cluster.standby || data_dir.join("recovery.signal").exists();
    let timeline = control.newest_timeline();
    // A standby has received more than it has replayed.
    let known = match control.state {
        ClusterState::ShutDown => control.checkpoint,
        _ => control.redo.max(control.min_recovery_end),
    };
    let end = end_of_wal(&server.installation(), data_dir, timeline, known);
    let end = end.unwrap_or_else(|error| {
        tracing::warn!(%error, "could not determine the end of WAL in the existing data directory");
        known
    });
    ExistingData {
        system_identifier: control.system_identifier,
        timeline,
        end,
        is_untouched: is_untouched(data_dir),
        is_primary: !ran_as_standby && !starts_as_standby && !cluster.backup_label,
    }
}
