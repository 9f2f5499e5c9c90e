//! A configured value that a reload can change.

use tokio::sync::watch;

/// Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct Live<T>(watch::Sender<T>);

impl<T: Clone> Live<T> {
    /// The current value.
    pub fn get(&self) -> T {
        self.0.borrow().clone()
    }

    /// Replaces the value.
    pub fn set(&self, value: T) {
        self.0.send_replace(value);
    }

    /// Waits until the value satisfies the condition.
    pub async fn wait_for(&self, condition: impl FnMut(&T) -> bool) {
        // The sender is in `self`, so it cannot be gone.
        drop(self.0.subscribe().wait_for(condition).await);
    }
}

impl<T> From<T> for Live<T> {
    fn from(value: T) -> Self {
        Self(watch::Sender::new(value))
    }
}

impl<T: PartialEq> PartialEq for Live<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0) || *self.0.borrow() == *other.0.borrow()
    }
}

impl<T: Eq> Eq for Live<T> {}
