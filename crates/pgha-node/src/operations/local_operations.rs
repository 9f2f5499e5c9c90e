//! Records the events of this member's PostgreSQL that are not in the Raft log, for
//! `pgha-ctl events`. The records survive a sidecar restart.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pgha_core::operation::Record;
use pgha_core::report::LocalOperation;
use pgha_core::text::single_line;
use pgha_data::write_atomically;

use crate::context::{Event, Node, wall_clock};

const FILE: &str = "orders.json";
/// Small because every member report includes the stored operations.
const KEPT_MAX: usize = 10;

/// Serializes concurrent operations.
static FILE_LOCK: Mutex<()> = Mutex::new(());

/// Records an operation and reports it to the other members.
pub async fn record_operation(node: &Node, operation: LocalOperation) {
    let path = path(node);
    let stored = tokio::task::spawn_blocking(move || add(&path, operation)).await;
    node.send(Event::LocalOperations(stored.unwrap_or_default()));
}

/// Records an automatic finding or action in the log and in `pgha-ctl events`.
pub async fn record_event(node: &Node, kind: &str, text: &str) {
    let text = single_line(text);
    tracing::warn!("{text}");
    let operation = LocalOperation {
        index: node
            .joined()
            .map_or(0, |joined| joined.raft.state().borrow().applied_index()),
        at: wall_clock(),
        by: "pgha".to_owned(),
        kind: kind.to_owned(),
        text,
    };
    record_operation(node, operation).await;
}

/// Records the start of an operation that the cluster cannot record.
pub async fn record_start(node: &Node, record: &Record) {
    let operation = LocalOperation {
        index: node
            .joined()
            .map_or(0, |joined| joined.raft.state().borrow().applied_index()),
        at: record.at.clone(),
        by: record.by.clone(),
        kind: record.kind.clone(),
        text: format!("{} requested", record.title),
    };
    record_operation(node, operation).await;
}

/// Reports the operations recorded by earlier sidecars to the other members.
pub fn publish_stored(node: &Node) {
    node.send(Event::LocalOperations(load(&path(node))));
}

fn path(node: &Node) -> PathBuf {
    node.config.data_dir.join(FILE)
}

fn load(path: &Path) -> Vec<LocalOperation> {
    let text = fs::read(path).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn add(path: &Path, operation: LocalOperation) -> Vec<LocalOperation> {
    let _lock = FILE_LOCK.lock();
    let mut operations = load(path);
    operations.push(operation);
    operations.drain(..operations.len().saturating_sub(KEPT_MAX));
    let text = serde_json::to_vec(&operations).unwrap_or_default();
    if let Err(error) = write_atomically(path, &text) {
        tracing::warn!(%error, "could not save the record of an operation: it will be lost when the sidecar restarts");
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_operations_survive_a_sidecar_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        assert_eq!(load(&path), []);
        for index in 1..=12 {
            let operation = LocalOperation {
                index,
                at: "2026-12-24T18:00:00.000Z".to_owned(),
                by: "ann@db1".to_owned(),
                kind: "reload".to_owned(),
                text: "PostgreSQL of n1 reads its configuration again".to_owned(),
            };
            assert_eq!(
                add(&path, operation).last().map(|last| last.index),
                Some(index)
            );
        }
        let indexes: Vec<u64> = load(&path)
            .iter()
            .map(|operation| operation.index)
            .collect();
        assert_eq!(indexes, Vec::from_iter(3..=12));
    }
}
