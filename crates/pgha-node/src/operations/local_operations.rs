//! Records operations on this member's PostgreSQL, by operators or by the health checks, for
//! `pgha-ctl events`. The records survive a sidecar restart.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pgha_core::report::LocalOperation;
use pgha_data::write_atomically;

use crate::context::{Event, Node};

const FILE: &str = "orders.json";
/// Small because every member report includes the stored operations.
const KEPT_MAX: usize = 10;

/// Serializes concurrent operations.
static TURN: Mutex<()> = Mutex::new(());

/// Records an operation and reports it to the other members.
pub async fn note_order(node: &Node, order: LocalOperation) {
    let path = path(node);
    let noted = tokio::task::spawn_blocking(move || add(&path, order)).await;
    node.send(Event::OwnOrders(noted.unwrap_or_default()));
}

/// Reports the operations recorded by earlier sidecars to the other members.
pub fn begin(node: &Node) {
    node.send(Event::OwnOrders(noted(&path(node))));
}

fn path(node: &Node) -> PathBuf {
    node.config.data_dir.join(FILE)
}

fn noted(path: &Path) -> Vec<LocalOperation> {
    let text = fs::read(path).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn add(path: &Path, order: LocalOperation) -> Vec<LocalOperation> {
    let _turn = TURN.lock();
    let mut orders = noted(path);
    orders.push(order);
    orders.drain(..orders.len().saturating_sub(KEPT_MAX));
    let text = serde_json::to_vec(&orders).unwrap_or_default();
    if let Err(error) = write_atomically(path, &text) {
        tracing::warn!(%error, "an order is not noted, and is forgotten with this sidecar");
    }
    orders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_orders_outlive_the_sidecar() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        assert_eq!(noted(&path), []);
        for index in 1..=12 {
            let order = LocalOperation {
                index,
                at: "2026-12-24T18:00:00.000Z".to_owned(),
                by: "ann@db1".to_owned(),
                kind: "reload".to_owned(),
                text: "PostgreSQL of n1 reads its configuration again".to_owned(),
            };
            assert_eq!(add(&path, order).last().map(|last| last.index), Some(index));
        }
        let indexes: Vec<u64> = noted(&path).iter().map(|order| order.index).collect();
        assert_eq!(indexes, Vec::from_iter(3..=12));
    }
}
