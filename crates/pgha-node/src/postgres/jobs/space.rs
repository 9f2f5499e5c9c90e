//! Checks that a clone fits beside the data that it replaces.

use anyhow::ensure;
use pgha_core::ClusterState;
use pgha_core::text::human_bytes;
use pgha_data::{staging_dir, usage};

use super::source::query_primary;
use crate::postgres::{LocalPostgres, free_space};

const DATA_BYTES: &str = "SELECT pg_catalog.sum(pg_catalog.pg_database_size(oid)) FROM pg_catalog.pg_database \
     WHERE pg_catalog.has_database_privilege(oid, 'CONNECT')";

/// Fails if a second copy of the data does not fit on one of its disks. What an interrupted clone
/// has copied counts as free.
pub async fn check_clone_space(server: &LocalPostgres, state: &ClusterState) -> anyhow::Result<()> {
    let data_dir = server.layout.data_dir.clone();
    let measure = move || {
        (
            usage::by_device(&data_dir),
            usage::by_device(&staging_dir(&data_dir)),
        )
    };
    let (old, staged) = tokio::task::spawn_blocking(measure).await?;
    let old_bytes: u64 = old.values().map(|it| it.bytes).sum();
    for (device, usage) in &old {
        let free = free_space(&usage.directory).unwrap_or(u64::MAX);
        let free = free.saturating_add(staged.get(device).map_or(0, |it| it.allocated));
        if usage.allocated <= free {
            continue;
        }
        // The data may have shrunk since this member had all of it.
        let answer = query_primary(server, state, DATA_BYTES).await.ok();
        let bytes = answer
            .and_then(|it| it.first()?.parse().ok())
            .map_or(old_bytes, |it| old_bytes.min(it));
        let needed = u64::try_from(
            u128::from(usage.allocated) * u128::from(bytes) / u128::from(old_bytes.max(1)),
        )?;
        let name = &server.config.name;
        let first = if server.config.backup.is_some() {
            ""
        } else {
            "set backup.repository and "
        };
        ensure!(
            needed <= free,
            "not enough free space to re-clone {name}, which keeps its old data until the clone is \
             complete: {} free in {}, {} needed. Free up space, or {first}overwrite the old data \
             with `pgha-ctl reinit --in-place {name}`",
            human_bytes(free),
            usage.directory.display(),
            human_bytes(needed)
        );
    }
    Ok(())
}
