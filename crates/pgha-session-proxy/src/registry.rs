//! The open sessions, for cancel requests and for confirming a drain.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pgha_proxy::PortKind;
use tokio::sync::{mpsc, oneshot};

use crate::config::MemberAddress;
use crate::view::{Location, Member};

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

impl Registry {
    pub(crate) fn set_location(&self, session: usize, location: Option<Location>) {
        match location {
            Some(location) => self.locations.lock().insert(session, location),
            None => self.locations.lock().remove(&session),
        };
    }

    pub(crate) fn has_sessions_on(&self, member: &Member) -> bool {
        self.locations.lock().values().any(|it| member.carries(it))
    }

    pub(crate) fn add_cancel_key(&self, key: &[u8]) -> mpsc::Receiver<CancelRequest> {
        let (sender, receiver) = mpsc::channel(1);
        self.cancels.lock().insert(key.to_vec(), sender);
        receiver
    }

    pub(crate) fn remove_cancel_key(&self, key: &[u8]) {
        self.cancels.lock().remove(key);
    }

    pub(crate) async fn cancel(&self, key: &[u8]) -> Option<CancelTarget> {
        let session = self.cancels.lock().get(key)?.clone();
        let (request, response) = oneshot::channel();
        session.send(request).await.ok()?;
        response.await.ok()
    }
}
