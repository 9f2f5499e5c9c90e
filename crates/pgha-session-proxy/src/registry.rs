//! The open sessions, for cancel requests and for confirming a drain.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pgha_proxy::PortKind;
use tokio::sync::{mpsc, oneshot};

use crate::config::MemberAddress;
use crate::members::Member;
use crate::placement::Location;

/// Where to forward a cancel request, and with which key.
pub(crate) type CancelTarget = (Arc<MemberAddress>, PortKind, Vec<u8>);
/// Asks a session to cancel. It responds only if its statement is on a server.
pub(crate) type CancelRequest = oneshot::Sender<CancelTarget>;

#[derive(Default)]
pub(crate) struct Registry {
    /// By session id.
    locations: Mutex<HashMap<usize, Location>>,
    /// By the key that the client has: that of its first backend.
    cancels: Mutex<HashMap<Vec<u8>, mpsc::Sender<CancelRequest>>>,
}

/// A session's entries. Dropping it removes them, so that no drain waits for a session that panicked.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    id: usize,
    cancel_key: Vec<u8>,
}

impl Registration {
    pub(crate) fn new(registry: &Arc<Registry>, id: usize) -> Self {
        Self {
            registry: Arc::clone(registry),
            id,
            cancel_key: Vec::new(),
        }
    }

    pub(crate) fn set_location(&self, location: Option<Location>) {
        let mut locations = self.registry.locations.lock();
        match location {
            Some(location) => locations.insert(self.id, location),
            None => locations.remove(&self.id),
        };
    }

    pub(crate) fn set_cancel_key(&mut self, key: Vec<u8>) -> mpsc::Receiver<CancelRequest> {
        let (sender, receiver) = mpsc::channel(1);
        self.registry.cancels.lock().insert(key.clone(), sender);
        self.cancel_key = key;
        receiver
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.set_location(None);
        self.registry.cancels.lock().remove(&self.cancel_key);
    }
}

impl Registry {
    pub(crate) fn has_sessions_on(&self, member: &Member) -> bool {
        self.locations.lock().values().any(|it| member.carries(it))
    }

    pub(crate) async fn cancel(&self, key: &[u8]) -> Option<CancelTarget> {
        let session = self.cancels.lock().get(key)?.clone();
        let (request, response) = oneshot::channel();
        session.send(request).await.ok()?;
        response.await.ok()
    }
}
