//! What a client may conclude from the responses that it has received.

use super::script::Action;

#[derive(Default)]
pub(super) struct Ledger {
    committed: Vec<Action>,
    /// The completed statements of the open transaction.
    pub(super) open: Vec<Action>,
    /// The statements that were answered with 08007.
    pub(super) in_doubt: Vec<Action>,
    pub(super) is_in_block: bool,
    pub(super) is_aborted: bool,
    /// The open transaction has received 40001.
    pub(super) is_lost: bool,
    /// Whether the named statement exists, and whether a Parse message created it.
    pub(super) is_prepared: bool,
    pub(super) is_parsed: bool,
}

fn rows(actions: &[Action]) -> Vec<u64> {
    let row = |action: &Action| match action {
        Action::Insert(id) | Action::Utility(id) => Some(*id),
        _ => None,
    };
    actions.iter().filter_map(row).collect()
}

impl Ledger {
    /// Records a statement that succeeded with this command tag.
    pub(super) fn complete(&mut self, action: Action, tag: &[u8]) {
        match action {
            Action::Commit { chains } => {
                assert!(!self.is_lost, "COMMIT of a lost transaction must fail");
                assert_eq!(
                    tag == b"ROLLBACK\0",
                    self.is_aborted,
                    "wrong outcome of COMMIT"
                );
                self.end_transaction(!self.is_aborted);
                self.is_in_block = chains;
            }
            Action::Rollback => self.end_transaction(false),
            Action::RollbackToSavepoint => {
                let savepoint = self.open.iter().rposition(|it| *it == Action::Savepoint);
                self.open.truncate(savepoint.unwrap() + 1);
                self.is_aborted = false;
            }
            Action::Prepare | Action::Deallocate => {
                (self.is_prepared, self.is_parsed) = (action == Action::Prepare, false);
            }
            _ => {
                assert!(!self.is_aborted, "{action:?} ran in an aborted transaction");
                self.is_in_block |= action == Action::Begin;
                self.open.push(action);
            }
        }
    }

    pub(super) fn end_transaction(&mut self, commits: bool) {
        self.committed
            .extend(self.open.drain(..).filter(|_| commits));
        (self.is_in_block, self.is_aborted, self.is_lost) = (false, false, false);
    }

    /// The transaction status in ReadyForQuery.
    pub(super) fn status(&self) -> u8 {
        b"ITE"[usize::from(self.is_in_block) + usize::from(self.is_aborted)]
    }

    pub(super) fn setting(&self, wanted: &str) -> String {
        let value = self
            .committed
            .iter()
            .chain(&self.open)
            .rev()
            .find_map(|it| match it {
                Action::Set(name, value) if *name == wanted => Some(*value),
                _ => None,
            });
        value.unwrap_or(0).to_string()
    }

    pub(super) fn acknowledged_rows(&self) -> Vec<u64> {
        rows(&self.committed)
    }

    /// Apart from those in doubt, exactly the acknowledged rows must exist.
    pub(super) fn check_rows(&self, mut found: Vec<u64>) {
        found.sort_unstable();
        assert!(found.is_sorted_by(|a, b| a < b), "duplicate row: {found:?}");
        let acknowledged = self.acknowledged_rows();
        found.retain(|id| acknowledged.contains(id) || !rows(&self.in_doubt).contains(id));
        assert_eq!(found, acknowledged, "stored and acknowledged rows differ");
    }
}
