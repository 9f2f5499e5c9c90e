//! Preflight checks for a major upgrade of this member's data.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use pgha_core::major_upgrade::{AcceptedDifferences, ShadowTask};
use pgha_core::settings::PARAMETER_PREFIX;
use pgha_core::text::human_bytes;
use pgha_data::{Installation, is_mount_point, shadow_directory};
use pgha_node::context::Node;
use pgha_node::postgres::free_space;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_proto::v1;
use tokio::time::Instant;

use crate::policy::{backrest_obstacle, needed_parameters};
use crate::replies::comparison;
use crate::sql::{self, Prevents, STATISTICS_DELAY};
use crate::work_dir::{QUERY_TIMEOUT, WorkDir, shadow_location, task};
use crate::{schema_trial, shadow};

/// Locks the shadow instance's directories, unless they are in use or may hold data that is still
/// needed.
pub(crate) async fn acquire_work_dir(node: &Arc<Node>) -> anyhow::Result<WorkDir<'_>> {
    ensure!(node.server.is_some(), "a witness has no data");
    let joined = node
        .joined()
        .context("this member has not joined a cluster yet")?;
    let state = || joined.raft.state().borrow().state.clone();
    ensure!(
        state().upgrade.is_none(),
        "a major upgrade is in progress: see `pgha-ctl upgrade postgres`"
    );
    // Wait briefly, in case the member is only restarting.
    let is_ready = || task(joined, &state()) == ShadowTask::Remove && node.is_serving();
    let until = Instant::now() + QUERY_TIMEOUT;
    let work_dir = loop {
        let is_late = Instant::now() > until;
        ensure!(
            !is_late || is_ready(),
            "this member is neither a running primary nor a streaming replica: see `pgha-ctl status`"
        );
        match WorkDir::try_lock(node).filter(|_| is_ready()) {
            Some(work_dir) => break work_dir,
            None => ensure!(
                !is_late,
                "another upgrade check or rehearsal is in progress on this member: wait for it to finish"
            ),
        }
        tokio::time::sleep(crate::ACTIVE_POLL_INTERVAL).await;
    };
    work_dir.clear().await?;
    Ok(work_dir)
}

/// The binaries of the new version.
pub(crate) fn target_binaries(work_dir: &WorkDir<'_>, major: u32) -> anyhow::Result<Installation> {
    let own = work_dir.server.installation().version.major;
    ensure!(
        major > own,
        "this member already runs PostgreSQL {own}: specify a later version with --to"
    );
    let binaries = work_dir.binaries(major)?;
    for name in ["pg_upgrade", "pg_dump", "pg_restore"] {
        let (directory, exists) = (binaries.bin_dir.display(), binaries.binary(name).exists());
        ensure!(
            exists,
            "{name} is missing from {directory}: install all PostgreSQL {major} binaries"
        );
    }
    Ok(binaries)
}

/// Fails unless there is free space for a clone of the data, plus 10% for its WAL. Returns the size
/// of the data.
pub(crate) async fn ensure_space_for_clone(
    work_dir: &WorkDir<'_>,
    own: &Session,
) -> anyhow::Result<u64> {
    let bytes = own.data_bytes(QUERY_TIMEOUT * 6).await?;
    let (needed, parent) = (
        bytes + bytes / 10,
        work_dir
            .data_dir()
            .parent()
            .unwrap_or_else(|| work_dir.data_dir()),
    );
    if let Some(left) = free_space(parent).filter(|left| *left < needed) {
        let (left, needed) = (human_bytes(left), human_bytes(needed));
        bail!(
            "cloning the data needs {needed}, but only {left} is free in {}: free up disk space",
            parent.display()
        );
    }
    Ok(bytes)
}

/// Runs the preflight checks without changing anything. With `accepted`, the primary also compares
/// the catalogs on a copy of its schema.
pub(crate) async fn check(
    node: &Arc<Node>,
    (major, accepted): (u32, Option<&AcceptedDifferences>),
    progress: &ProgressFn<'_>,
) -> v1::VersionCheck {
    let mut found = v1::VersionCheck {
        member: node.config.name.to_string(),
        major: node
            .server
            .as_ref()
            .map_or(0, |server| server.installation().version.major),
        ..v1::VersionCheck::default()
    };
    let checked = match acquire_work_dir(node).await {
        Ok(work_dir) => {
            let checked = examine(&work_dir, (major, accepted), progress, &mut found).await;
            checked.and(work_dir.clear().await)
        }
        Err(error) => Err(error),
    };
    found
        .obstacles
        .extend(checked.err().map(|error| format!("{error:#}")));
    found
}

async fn examine(
    work_dir: &WorkDir<'_>,
    (major, accepted): (u32, Option<&AcceptedDifferences>),
    progress: &ProgressFn<'_>,
    found: &mut v1::VersionCheck,
) -> anyhow::Result<()> {
    let (server, state) = (work_dir.server, work_dir.state());
    let own = work_dir.own_session().await?;
    let is_primary = state
        .primary()
        .is_some_and(|record| record.node == server.config.name);
    if is_primary {
        check_primary(work_dir, &own, found).await?;
    }
    let to = target_binaries(work_dir, major)?;
    if !work_dir.node.access.requires_secret() && state.data_members().count() > 1 {
        found.obstacles.push(
            "connecting to other members' shadow instances requires a cluster secret: see \
             docs/security.md"
                .to_owned(),
        );
    }
    let data_dir = work_dir.data_dir();
    let is_mounted = is_mount_point(data_dir);
    ensure!(
        !is_mounted,
        "{} is a mount point and cannot be swapped with the shadow instance's directory: move the data to a subdirectory",
        data_dir.display()
    );
    shadow_directory::check_exchange(data_dir).context(
        "the data directory's file system cannot swap two directories atomically (ext4, XFS, Btrfs and ZFS 2.2 can)",
    )?;
    found.obstacles.extend(
        ensure_space_for_clone(work_dir, &own)
            .await
            .err()
            .map(|error| format!("{error:#}")),
    );
    if server.config.backup.is_some() {
        found.obstacles.extend(backup_obstacle(major).await);
    }
    let (from, location, origin) = (
        server.installation(),
        shadow_location(server),
        shadow::convert::initdb_params(&own).await?,
    );
    let conversion = work_dir.conversion((&from, &to), &location, &origin);
    found.obstacles.extend(
        conversion
            .check(server.config.postgres.listen.port())
            .await?,
    );
    if let Some(accepted) = accepted.filter(|_| is_primary && found.obstacles.is_empty()) {
        let began = Instant::now();
        match schema_trial::run(work_dir, (&conversion, &own), accepted, progress).await {
            Ok(report) => found.comparison = Some(comparison(report, began.elapsed())),
            // The upgrade itself compares the catalogs again.
            Err(error) => found.warnings.push(format!(
                "the catalogs were not compared in advance, so run --rehearse first: {error:#}"
            )),
        }
    }
    Ok(())
}

pub(crate) async fn check_primary(
    work_dir: &WorkDir<'_>,
    own: &Session,
    found: &mut v1::VersionCheck,
) -> anyhow::Result<()> {
    for obstacle in sql::obstacles::obstacles(own).await? {
        match obstacle.prevents {
            Prevents::Replication => found.obstacles_of_replication.push(obstacle.text),
            Prevents::InPlace => found.obstacles_in_place.push(obstacle.text),
            Prevents::Both => found.obstacles.push(obstacle.text),
        }
    }
    let deadline = Instant::now() + STATISTICS_DELAY;
    for database in own.databases().await? {
        let session = own
            .connect_to_database(&database.name, QUERY_TIMEOUT)
            .await?;
        found
            .obstacles_of_replication
            .extend(sql::identity::keyless_without_statistics(&session, deadline).await?);
        found
            .warnings_of_replication
            .extend(sql::obstacles::database_warnings(&session).await?);
        found
            .warnings
            .extend(sql::obstacles::database_losses(&session).await?);
    }
    for consumer in sql::consumers::consumers(own).await? {
        let slot = consumer.slot;
        found.warnings.push(format!(
            "the consumer of slot {slot} must be running during the upgrade, and may receive its last changes twice"
        ));
    }
    found.warnings.extend(
        sql::obstacles::foreign_standbys(own, &work_dir.server.config.postgres.replication_user)
            .await?,
    );
    found.needs = needed_settings(work_dir, own).await?;
    Ok(())
}

async fn needed_settings(
    work_dir: &WorkDir<'_>,
    primary: &Session,
) -> anyhow::Result<BTreeMap<String, String>> {
    let (level, slots) = sql::limits::wal_level_and_slot_count(primary).await?;
    // One slot for each database, and two for the comparison. The next primary briefly also has the
    // slots of the other shadow instances.
    let more = sql::replicated_databases(primary).await?.len()
        + work_dir.state().data_members().count()
        + 1;
    let needed = needed_parameters(
        &level,
        slots + u32::try_from(more)?,
        &sql::limits::current_limits(primary).await?,
    );
    let settings = needed
        .into_iter()
        .map(|(name, value)| (format!("{PARAMETER_PREFIX}{name}"), value));
    Ok(settings.collect())
}

async fn backup_obstacle(major: u32) -> Option<String> {
    let mut command = tokio::process::Command::new(pgha_pgbackrest::find_binary()?);
    let output = command.arg("version").output().await.ok()?;
    backrest_obstacle(&String::from_utf8_lossy(&output.stdout), major)
}
