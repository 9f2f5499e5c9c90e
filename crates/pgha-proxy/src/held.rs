//! Wakes held connections in the order of their arrival, which is then their order in the primary's
//! login queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The connections that are looking for a server.
#[derive(Default)]
pub(crate) struct HeldConnections(Mutex<BTreeMap<u64, Arc<Notify>>>);

impl HeldConnections {
    /// Adds a connection behind all others.
    pub(crate) fn join(&self) -> Place<'_> {
        let (mut places, wake) = (self.0.lock(), Arc::<Notify>::default());
        let number = places.last_key_value().map_or(0, |(last, _)| last + 1);
        places.insert(number, Arc::clone(&wake));
        Place {
            held: self,
            number,
            wake,
        }
    }

    pub(crate) fn wake_all(&self) {
        self.0.lock().values().for_each(|wake| wake.notify_one());
    }
}

/// One connection's place.
pub(crate) struct Place<'a> {
    held: &'a HeldConnections,
    number: u64,
    wake: Arc<Notify>,
}

impl Place<'_> {
    /// Waits for [`HeldConnections::wake_all`], unless that was called since the last wait.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.held.0.lock().remove(&self.number);
    }
}
