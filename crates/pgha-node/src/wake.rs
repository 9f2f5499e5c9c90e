//! Wakes the agent's loop.

use std::sync::Arc;

use tokio::sync::Notify;

/// Signals an event that a decision may depend on. Several wakeups before the loop runs count as
/// one.
#[derive(Clone, Debug, Default)]
pub struct Wake(Arc<Notify>);

impl Wake {
    pub fn wake(&self) {
        self.0.notify_one();
    }

    pub async fn woken(&self) {
        self.0.notified().await;
    }
}
