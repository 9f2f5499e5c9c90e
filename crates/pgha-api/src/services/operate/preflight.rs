//! Preflight checks for operations on this member's PostgreSQL, run before anything is stopped.

use pgha_core::ClusterState;
use pgha_core::report::Finding;
use pgha_data::config::{CheckError, Trial, UserParameters};
use pgha_data::swap::mount_point::nonempty_swap_dir;
use pgha_data::{ADOPTED_FILE, check_replaceable};
use pgha_node::context::Context;
use pgha_node::postgres::{LocalPostgres, check_clone_source, check_clone_space};
use pgha_proto::v1::maintain_request::What;

/// The name of the finding that the data directory cannot be replaced.
pub(super) const RECLONE_FINDING: &str = "copy";

/// The obstacle to the operation with a hint, if there is one.
pub(super) async fn obstacle(
    server: &LocalPostgres,
    state: &ClusterState,
    what: What,
) -> Option<String> {
    match what {
        What::Restart => start_obstacle(server, &server.parameters(state)).await,
        What::Reinit => reclone_obstacle(server, state).await,
        What::ReinitInPlace => in_place_obstacle(server, state),
        What::AcceptSorting if server.differing_collations().is_empty() => Some(format!(
            "{} has no collation mismatch: there is nothing to accept",
            server.config.name
        )),
        What::Reload
        | What::Checkpoint
        | What::Verify
        | What::ArchiveWal
        | What::AcceptSorting
        | What::RestartSidecar
        | What::Unspecified => None,
    }
}

/// Why PostgreSQL refuses these parameters, or the files that they name.
pub(super) async fn refusal(server: &LocalPostgres, parameters: &UserParameters) -> Option<String> {
    match server
        .try_start(parameters, Trial::Concurrent { memory: false })
        .await
    {
        Err(CheckError::Refused(why)) => Some(why),
        Err(CheckError::CannotRun { .. }) | Ok(()) => None,
    }
}

async fn start_obstacle(server: &LocalPostgres, wanted: &UserParameters) -> Option<String> {
    let why = refusal(server, wanted).await?;
    // A real start leaves out the other parameters if they prevent it.
    let (kept, _) = wanted.split_code();
    refusal(server, &kept).await?;
    Some(format!(
        "PostgreSQL on {} would fail to restart, so it was left as it is: {why}",
        server.config.name
    ))
}

async fn reclone_obstacle(server: &LocalPostgres, state: &ClusterState) -> Option<String> {
    let name = &server.config.name;
    let data_dir = &server.layout.data_dir;
    if let Err(error) = check_replaceable(data_dir) {
        return Some(error.to_string());
    }
    if let Err(error) = check_clone_space(server, state).await {
        return Some(format!("{error:#}"));
    }
    let primary = &state.primary()?.node;
    let reached = check_clone_source(server, state, primary).await;
    let why = reached.err()?;
    Some(format!("{name} cannot clone from {primary}: {why}"))
}

fn in_place_obstacle(server: &LocalPostgres, state: &ClusterState) -> Option<String> {
    let data_dir = &server.layout.data_dir;
    let adopted = Some(data_dir.join(ADOPTED_FILE)).filter(|it| it.exists());
    let why = if server.config.backup.is_none() {
        "it has no backup repository: set backup.repository, or omit --in-place".to_owned()
    } else if state.source.is_some() {
        "a standby cluster does not use its repository: omit --in-place".to_owned()
    } else if state.upgrade.is_some() {
        "a major upgrade may keep files in the same directories: finish or cancel it first"
            .to_owned()
    } else {
        let path = adopted.or_else(|| nonempty_swap_dir(data_dir))?;
        format!(
            "that would destroy earlier data that is kept there: remove {} to allow it",
            path.display()
        )
    };
    Some(format!(
        "cannot re-clone {} in place, because {why}",
        server.config.name
    ))
}

/// Warns operators in advance if this member could not be re-cloned.
pub fn report_reclone_obstacle(context: &Context) {
    let Some(server) = &context.node.server else {
        return;
    };
    let checked = check_replaceable(&server.layout.data_dir);
    let finding = checked.err().map(|error| Finding {
        text: format!(
            "this member cannot be re-cloned, which may be necessary after a failover: {error}"
        ),
        hint: "replace the mount point with a symbolic link, then restart the sidecar".to_owned(),
    });
    context.node.findings.set(RECLONE_FINDING, finding);
}
