//! The connection limits of the HTTP port. Proxies keep their connections open, so they have a
//! limit of their own and cannot crowd out health checks.

use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use pgha_node::session_proxies::PROXIES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

static PROXIES: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(PROXIES_MAX)));

/// The permit of one connection.
#[derive(Clone)]
pub(super) struct ConnectionSlot(Arc<Mutex<OwnedSemaphorePermit>>);

impl ConnectionSlot {
    pub(super) fn new(permit: OwnedSemaphorePermit) -> Self {
        Self(Arc::new(Mutex::new(permit)))
    }

    /// Counts the connection against the limit for proxies. Returns false if that is reached.
    pub(super) fn move_to_proxies(&self) -> bool {
        let mut held = self.0.lock();
        if Arc::ptr_eq(held.semaphore(), &PROXIES) {
            return true;
        }
        let permit = Arc::clone(&PROXIES).try_acquire_owned();
        permit.map(|permit| *held = permit).is_ok()
    }
}
