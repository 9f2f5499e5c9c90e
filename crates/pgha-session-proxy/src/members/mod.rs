//! What `pgha proxy` knows of the members, and how it asks them.

mod client;
pub(crate) mod probe;
pub(crate) mod view;

use std::sync::Arc;

use tokio::sync::watch;

pub(crate) use client::Client;
pub(crate) use view::{Member, Stage, View};

/// Changes a published value, and wakes its receivers only if it differs.
pub(crate) fn update<T: Clone + PartialEq>(
    sender: &watch::Sender<Arc<T>>,
    change: impl FnOnce(&mut T),
) {
    sender.send_if_modified(|value| {
        let before = Arc::clone(value);
        change(Arc::make_mut(value));
        *value != before
    });
}
