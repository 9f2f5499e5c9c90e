//! Orders the work on a new primary: first the answered statements of lost transactions, as they
//! were answered, and then all other requests. This only avoids errors. A replay that comes too late
//! fails its own checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pgha_core::Mono;
use tokio::sync::Notify;

/// The sessions that have statements to replay, by the position of the next one and their id.
#[derive(Default)]
pub(crate) struct ReplayQueue(Mutex<BTreeMap<(Mono, usize), Arc<Notify>>>);

impl ReplayQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Waits until no other session is ahead of this place.
    pub(crate) async fn until_first(&self, place: (Mono, usize)) {
        loop {
            let woken = {
                let queue = self.0.lock();
                let is_behind = queue.keys().next().is_some_and(|first| *first < place);
                queue.get(&place).filter(|_| is_behind).cloned()
            };
            match woken {
                Some(woken) => woken.notified().await,
                None => return,
            }
        }
    }
}

/// A session's place in the queue. Dropping it leaves the queue.
pub(crate) struct Ticket {
    queue: Arc<ReplayQueue>,
    id: usize,
    position: Option<Mono>,
}

impl Ticket {
    pub(crate) fn new(queue: &Arc<ReplayQueue>, id: usize) -> Self {
        Self {
            queue: Arc::clone(queue),
            id,
            position: None,
        }
    }

    pub(crate) fn place(&self) -> Option<(Mono, usize)> {
        Some((self.position?, self.id))
    }

    pub(crate) fn move_to(&mut self, position: Option<Mono>) {
        if position == self.position {
            return;
        }
        let mut queue = self.queue.0.lock();
        self.place().and_then(|it| queue.remove(&it));
        self.position = position;
        queue.extend(self.place().map(|it| (it, Arc::default())));
        if let Some(first) = queue.values().next() {
            first.notify_one();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.move_to(None);
    }
}
