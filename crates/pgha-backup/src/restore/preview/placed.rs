//! Undoes a `restore accept` that was interrupted after it had replaced the member's data. Only a
//! release before 0.5.0 leaves a restore in that state.

use std::path::Path;
use std::time::Duration;

use pgha_core::Reason;
use pgha_core::report::MemberState;
use pgha_data::roll_back_restore;
use pgha_node::context::Node;
use pgha_runtime::restart;

use super::{load_record, server};
use crate::{Backups, tasks};

/// Lets the reply be sent before this process is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// Moves the member's former data back into place.
pub(super) fn put_back(node: &Node, former: &Path) -> Result<(), String> {
    ensure_stopped(node)?;
    roll_back_restore(&server(node)?.layout.data_dir, former).map_err(|error| error.to_string())
}

fn ensure_stopped(node: &Node) -> Result<(), String> {
    let name = &node.config.name;
    let joined = node.joined();
    let report = joined.and_then(|joined| joined.published.borrow().report.clone());
    let is_stopped = report.is_some_and(|report| {
        report.reason == Some(Reason::StoppedByOperator) && report.state == MemberState::Stopped
    });
    match is_stopped {
        true => Ok(()),
        false => Err(format!(
            "PostgreSQL on {name} must be stopped: run `pgha-ctl stop {name}` first"
        )),
    }
}

/// Whether restored data has replaced this member's data.
pub(crate) fn is_placed(backups: &Backups) -> bool {
    load_record(&backups.config.directory).is_some_and(|record| record.former.is_some())
}

/// Restarts the sidecar after a swap, because its cached view of the data directory is stale.
pub(crate) fn restart_sidecar() {
    tasks::spawn(async {
        tokio::time::sleep(RESTART_DELAY).await;
        restart::reexec();
    });
}
