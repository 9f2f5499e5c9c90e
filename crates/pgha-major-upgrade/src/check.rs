//! Preflight checks for a major upgrade of this member's data.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use pgha_core::major_upgrade::ShadowTask;
use pgha_core::settings::PARAMETER_PREFIX;
use pgha_core::text::human_bytes;
use pgha_data::{Installation, is_mount_point, shadow_directory};
use pgha_node::context::Node;
use pgha_node::postgres::room;
use pgha_postgres::Session;
use pgha_proto::v1;
use tokio::time::Instant;

use crate::policy::{backrest_obstacle, needed_parameters};
use crate::shadow;
use crate::sql::{self, Prevents, STATISTICS_DELAY};
use crate::work_dir::{ANSWER_MAX, Site, place, task};

/// Locks the shadow instance's directories, unless they are in use or may hold data that is still
/// needed.
pub(crate) async fn free_site(node: &Arc<Node>) -> anyhow::Result<Site<'_>> {
    ensure!(node.server.is_some(), "a witness has no data");
    let joined = node.joined().context("it is no member yet")?;
    let state = || joined.raft.state().borrow().state.clone();
    ensure!(
        state().upgrade.is_none(),
        "a change of version is under way: see `pgha-ctl upgrade postgres`"
    );
    // Wait briefly, in case the member is only restarting.
    let is_ready = || task(joined, &state()) == ShadowTask::Remove && node.is_serving();
    let until = Instant::now() + ANSWER_MAX;
    let site = loop {
        let is_late = Instant::now() > until;
        ensure!(
            !is_late || is_ready(),
            "it neither serves nor streams: see `pgha-ctl status`"
        );
        match Site::reserve(node).filter(|_| is_ready()) {
            Some(site) => break site,
            None => ensure!(
                !is_late,
                "another check or rehearsal runs there: wait for its end"
            ),
        }
        tokio::time::sleep(crate::SOON).await;
    };
    site.clear().await?;
    Ok(site)
}

/// The binaries of the new version.
pub(crate) fn programs(site: &Site<'_>, major: u32) -> anyhow::Result<Installation> {
    let own = site.server.installation().version.major;
    ensure!(
        major > own,
        "it runs PostgreSQL {own}: name a later version by --to"
    );
    let programs = site.programs(major)?;
    for name in ["pg_upgrade", "pg_dump", "pg_restore"] {
        let (directory, is_there) = (programs.bin_dir.display(), programs.binary(name).exists());
        ensure!(
            is_there,
            "{directory} lacks {name}: install all programs of PostgreSQL {major}"
        );
    }
    Ok(programs)
}

/// Fails unless there is free space for a clone of the data, plus 10% for its WAL. Returns the size
/// of the data.
pub(crate) async fn fits(site: &Site<'_>, own: &Session) -> anyhow::Result<u64> {
    let bytes = own.data_bytes(ANSWER_MAX * 6).await?;
    let (needed, around) = (
        bytes + bytes / 10,
        site.data_dir().parent().unwrap_or_else(|| site.data_dir()),
    );
    if let Some(left) = room(around).filter(|left| *left < needed) {
        let (left, needed) = (human_bytes(left), human_bytes(needed));
        bail!(
            "the data is copied, which takes {needed}, and {left} are free in {}: make room",
            around.display()
        );
    }
    Ok(bytes)
}

/// Runs the preflight checks without changing anything.
pub(crate) async fn check(node: &Arc<Node>, major: u32) -> v1::VersionCheck {
    let mut found = v1::VersionCheck {
        member: node.config.name.to_string(),
        major: node
            .server
            .as_ref()
            .map_or(0, |server| server.installation().version.major),
        ..v1::VersionCheck::default()
    };
    let checked = match free_site(node).await {
        Ok(site) => {
            let checked = examine(&site, major, &mut found).await;
            checked.and(site.clear().await)
        }
        Err(error) => Err(error),
    };
    found
        .obstacles
        .extend(checked.err().map(|error| format!("{error:#}")));
    found
}

async fn examine(site: &Site<'_>, major: u32, found: &mut v1::VersionCheck) -> anyhow::Result<()> {
    let (server, state) = (site.server, site.state());
    let own = site.own_session().await?;
    if state
        .primary()
        .is_some_and(|record| record.node == server.config.name)
    {
        of_primary(site, &own, found).await?;
    }
    let to = programs(site, major)?;
    if site.node.access.is_open() && state.data_members().count() > 1 {
        found.obstacles.push("members reach each other's twins only where the cluster has a secret: see docs/security.md".to_owned());
    }
    let data_dir = site.data_dir();
    let is_mounted = is_mount_point(data_dir);
    ensure!(
        !is_mounted,
        "{} is a mount point, and cannot change places with its twin: move the data to a directory below it",
        data_dir.display()
    );
    shadow_directory::check_exchange(data_dir).context(
        "its file system cannot exchange two directories, as ext4, XFS, Btrfs and ZFS 2.2 can",
    )?;
    found.obstacles.extend(
        fits(site, &own)
            .await
            .err()
            .map(|error| format!("{error:#}")),
    );
    if server.config.backup.is_some() {
        found.obstacles.extend(of_backups(major).await);
    }
    let (from, place, origin) = (
        server.installation(),
        place(server),
        shadow::convert::origin(&own).await?,
    );
    let conversion = site.conversion((&from, &to), &place, &origin);
    found.obstacles.extend(
        conversion
            .check(server.config.postgres.listen.port())
            .await?,
    );
    Ok(())
}

pub(crate) async fn of_primary(
    site: &Site<'_>,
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
        let there = own.visit(&database.name, ANSWER_MAX).await?;
        found
            .obstacles_of_replication
            .extend(sql::identity::keyless_without_statistics(&there, deadline).await?);
        found
            .warnings_of_replication
            .extend(sql::obstacles::warnings_here(&there).await?);
        found
            .warnings
            .extend(sql::obstacles::losses_here(&there).await?);
    }
    for consumer in sql::consumers::consumers(own).await? {
        let slot = consumer.slot;
        found.warnings.push(format!(
            "the consumer of the slot {slot} has to run, and may get its last changes twice"
        ));
    }
    found.warnings.extend(
        sql::obstacles::foreign_standbys(own, &site.server.config.postgres.replication_user)
            .await?,
    );
    found.needs = needed_settings(site, own).await?;
    Ok(())
}

async fn needed_settings(
    site: &Site<'_>,
    primary: &Session,
) -> anyhow::Result<BTreeMap<String, String>> {
    let (level, slots) = sql::limits::level_and_slots(primary).await?;
    // One slot for each database, and two for the comparison. The next primary briefly also has the
    // slots of the other shadow instances.
    let more =
        sql::replicated_databases(primary).await?.len() + site.state().data_members().count() + 1;
    let needed = needed_parameters(
        &level,
        slots + u32::try_from(more)?,
        &sql::limits::limits_in_force(primary).await?,
    );
    let settings = needed
        .into_iter()
        .map(|(name, value)| (format!("{PARAMETER_PREFIX}{name}"), value));
    Ok(settings.collect())
}

async fn of_backups(major: u32) -> Option<String> {
    let mut command = tokio::process::Command::new(pgha_pgbackrest::find_program()?);
    let output = command.arg("version").output().await.ok()?;
    backrest_obstacle(&String::from_utf8_lossy(&output.stdout), major)
}
