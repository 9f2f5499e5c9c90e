//! Validates a requested change of settings.

use pgha_core::settings::{HBA_PREFIX, ReadMode, SyncMode};
use pgha_core::{ClusterState, Settings};
use pgha_data::config::UserParameters;
use pgha_node::postgres::{LocalPostgres, check_lines, check_scoped};
use pgha_proto::v1;
use tonic::Status;

use super::{command, refused};

/// The settings after the requested change. Checks everything that could reject it later: the
/// cluster's rules and, if this member has one, the PostgreSQL that would have to start with it.
pub(in crate::services::admin) async fn resolve(
    server: Option<&LocalPostgres>,
    state: &ClusterState,
    request: &v1::SetSettingsRequest,
) -> Result<Settings, Status> {
    let current = &state.settings;
    let changed = current.changed(&request.values, &request.unset);
    let mut changed = changed.map_err(refused)?;
    let names_mode = request.values.contains_key("sync.mode");
    let resets_mode = request.unset.iter().any(|key| key == "sync.mode");
    if !names_mode && resets_mode {
        changed.sync_mode = default_sync_mode(current);
    }
    changed.returns_to_strict &= !names_mode && !resets_mode;
    // The default mode never blocks commits, so it is no reason to refuse other settings. `status`
    // and `doctor` report if commits wait for no standby.
    let is_default_mode = !names_mode && changed.sync_mode == default_sync_mode(current);
    check_parameters(server, current, &changed).await?;
    check_scoped(server, state, &changed)
        .await
        .map_err(refused)?;
    let new_lines = || ClusterState {
        settings: changed.clone(),
        ..state.clone()
    };
    let of_standbys = ["sync.mode", "sync.count", "sync.site"];
    let standbys = |it: &Settings| (it.sync_mode, it.sync_count, it.sync_site);
    if !is_default_mode
        && standbys(&changed) != standbys(current)
        && of_standbys
            .iter()
            .any(|key| request.values.contains_key(*key))
        && let Some(lacks) = new_lines().standby_shortage()
    {
        return Err(refused(format!(
            "{lacks}: add a data member, or lower sync.count"
        )));
    }
    if changed.read_mode == ReadMode::Sync && changed.sync_mode == SyncMode::Async {
        let text = "read.mode = sync cannot be used with sync.mode = async, which has no \
                    synchronous standby; change both together";
        return Err(refused(text));
    }
    let is_new_conflict = current.commit_conflict().is_none()
        || current.sync_by_default && changed.sync_mode != current.sync_mode;
    if !is_default_mode
        && is_new_conflict
        && let Some(why) = changed.commit_conflict()
    {
        return Err(refused(why));
    }
    if changed.client_addresses != current.client_addresses
        && let Some(why) = client_addresses_obstacle(&changed)
    {
        return Err(refused(why));
    }
    if changed.lines != current.lines || changed.client_addresses != current.client_addresses {
        check_lines(&new_lines(), current).map_err(refused)?;
    }
    command(state, &changed, "")?;
    Ok(changed)
}

/// The value to which `sync.mode` is reset in this cluster.
pub(super) const fn default_sync_mode(settings: &Settings) -> SyncMode {
    match settings.sync_by_default {
        true => SyncMode::Sync,
        false => SyncMode::Async,
    }
}

/// Why `proxy.client_addresses`, which lets HBA rules match client addresses, cannot be turned on
/// or off.
fn client_addresses_obstacle(changed: &Settings) -> Option<String> {
    if !changed.client_addresses {
        let text = "proxy.client_addresses cannot be turned off, because addresses in pg_hba.conf \
                    would no longer identify clients; to match every client, use `all` as the \
                    address";
        return Some(text.to_owned());
    }
    let mut lines = changed.lines_of(HBA_PREFIX);
    let (key, line) =
        lines.find(|(_, line)| line.contains("samehost") || line.contains("samenet"))?;
    Some(format!(
        "{key} = {line:?} currently matches every client of pgha's ports, but would then match \
         only clients on the member's own host: change its address to `all` first"
    ))
}

async fn check_parameters(
    server: Option<&LocalPostgres>,
    current: &Settings,
    changed: &Settings,
) -> Result<(), Status> {
    let parameters = UserParameters::check_change(current, changed).map_err(refused)?;
    match server {
        Some(server) if changed.postgres_parameters != current.postgres_parameters => {
            let checked = server
                .check_parameters(&server.without_unusable(&parameters))
                .await;
            checked.map_err(refused)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pgha_core::settings::PARAMETER_PREFIX;

    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    /// Without a PostgreSQL, as on a witness, which may lead the Raft group.
    async fn resolved(
        current: &ClusterState,
        set: &[(&str, &str)],
        unset: &[&str],
    ) -> Result<Settings, Status> {
        let request = v1::SetSettingsRequest {
            values: map(set),
            unset: unset.iter().map(|key| (*key).to_owned()).collect(),
            ..v1::SetSettingsRequest::default()
        };
        resolve(None, current, &request).await
    }

    #[tokio::test]
    async fn a_member_without_postgresql_knows_what_is_refused() {
        let current = ClusterState::default();
        for (name, value, named, word) in [
            (
                "shared_preload_libraries",
                "x",
                "= \"x\"",
                "each member's configuration",
            ),
            (
                "max_wal_senders",
                "2",
                "max_wal_senders = \"2\"",
                "at least 10",
            ),
            (
                "max_connections",
                "3",
                "max_connections = \"3\"",
                "more than the 5",
            ),
            ("reserved_connections", "95", "\"100\"", "more than the 100"),
        ] {
            let key = format!("{PARAMETER_PREFIX}{name}");
            let refused = resolved(&current, &[(&key, value), ("lease_ms", "2000")], &[]).await;
            let refused = refused.expect_err(name);
            let text = refused.message();
            assert!(text.contains(named) && text.contains(word), "{text}");
            assert!(!text.contains("--unset"), "{text}");
        }
        let valid = resolved(&current, &[("postgres.parameters.work_mem", "8MB")], &[]).await;
        valid.expect("valid");
    }

    #[tokio::test]
    async fn a_value_accepted_by_an_older_version_does_not_block_other_changes() {
        let settings = Settings {
            postgres_parameters: map(&[("archive_command", "cp %p /x"), ("archive_mode", "on")]),
            ..Settings::default()
        };
        let current = ClusterState {
            settings,
            ..ClusterState::default()
        };
        let bad = "postgres.parameters.archive_command";
        let other = ("postgres.parameters.work_mem", "8MB");
        for (set, unset, is_valid) in [
            (other, &[][..], true),
            ((bad, "cp %p /y"), &[], false),
            (other, &[bad], true),
            (("lease_ms", "2000"), &[], true),
        ] {
            let resolved = resolved(&current, &[set], unset).await;
            assert_eq!(resolved.is_ok(), is_valid, "{set:?}");
        }
    }

    fn with_mode(sync_mode: SyncMode, sync_by_default: bool) -> ClusterState {
        let settings = Settings {
            sync_mode,
            sync_by_default,
            ..Settings::default()
        };
        ClusterState {
            settings,
            level: pgha_core::Level::KNOWN,
            ..ClusterState::default()
        }
    }

    #[tokio::test]
    async fn the_mode_is_reset_to_the_default_that_the_cluster_was_formed_with() {
        for (by_default, expected) in [(true, SyncMode::Sync), (false, SyncMode::Async)] {
            let current = with_mode(SyncMode::Strict, by_default);
            let reset = resolved(&current, &[], &["sync.mode"]).await;
            assert_eq!(reset.expect("valid").sync_mode, expected);
        }
    }

    #[tokio::test]
    async fn only_a_chosen_mode_conflicts_with_local_commits() {
        let off = ("postgres.parameters.synchronous_commit", "off");
        for chosen in [
            with_mode(SyncMode::Sync, false),
            with_mode(SyncMode::Strict, true),
        ] {
            resolved(&chosen, &[off], &[]).await.expect_err("chosen");
        }
        let mut current = with_mode(SyncMode::Sync, true);
        let both = resolved(&current, &[off, ("sync.mode", "sync")], &[]).await;
        both.expect_err("chosen in the same change");
        current.settings = resolved(&current, &[off], &[]).await.expect("the default");
        assert_eq!(current.settings.sync_mode, SyncMode::Sync);
        let strict = resolved(&current, &[("sync.mode", "strict")], &[]).await;
        strict.expect_err("chosen afterwards");
    }
}
