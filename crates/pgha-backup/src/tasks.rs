//! Runs this crate's tasks so that they cannot hold up other features, or the agent during a clone.
//!
//! Each runtime has one worker thread, and nearly every step of a backup or restore waits for a disk.
//! Every entry point therefore goes through this module, and the code behind it may block.
//! `clippy.toml` forbids the other ways to start a task.

use std::future::poll_fn;
use std::sync::Arc;

use pgha_data::files::blocking_io;
use pgha_node::context::Node;

/// While `work` runs, the worker's other tasks continue on another thread.
pub(crate) fn off_worker<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);
    poll_fn(move |context| blocking_io(|| work.as_mut().poll(context)))
}

#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(off_worker(work));
}

/// Starts a task that runs until the process exits.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub(crate) fn supervise(
    node: &Arc<Node>,
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) {
    node.supervise(name, off_worker(work));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[expect(clippy::disallowed_methods, reason = "it stands for another feature")]
    async fn a_blocked_task_leaves_the_worker_free() {
        let ((release, released), (finish, finished)) = (mpsc::channel(), mpsc::channel());
        spawn(async move {
            tokio::spawn(async move { release.send(()) });
            let _ = finish.send(released.recv_timeout(Duration::from_secs(10)));
        });
        assert_eq!(finished.recv(), Ok(Ok(())));
    }
}
