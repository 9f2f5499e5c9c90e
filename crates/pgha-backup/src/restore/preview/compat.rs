//! A member's part in a `restore accept` that `pgha-ctl` sequences itself, below feature level 10.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Reason;
use pgha_core::report::MemberState;
use pgha_data::{roll_back_restore, swap_in_restored};
use pgha_node::context::Node;
use pgha_runtime::restart;

use super::{finalize, load_record, lock, no_restore_error, server};
use crate::{Backups, tasks};

/// Lets the reply be sent before this process is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// Replaces the data directory with the restored data. PostgreSQL must be stopped.
pub(crate) async fn place_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let mut restore_record =
        load_record(&backups.config.directory).ok_or_else(|| no_restore_error(name.as_str()))?;
    if restore_record.former.is_some() {
        return Ok(format!("the restored data is already in place on {name}"));
    }
    ensure_stopped(node)?;
    let _alone = lock(backups).await?;
    finalize(server, backups, &restore_record).await?;
    let former = swap_in_restored(&server.layout.data_dir).map_err(|error| error.to_string())?;
    tracing::warn!(until = restore_record.until, former = %former.display(), "switched to the restored data directory and kept the previous one");
    let text = format!(
        "{name} now has the data as of {}; its previous data is kept in {}",
        restore_record.until,
        former.display()
    );
    restore_record.former = Some(former);
    restore_record.write(backups)?;
    Ok(text)
}

/// Undoes [`place_restore`].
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
