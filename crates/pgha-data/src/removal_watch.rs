//! Detects the removal of a running PostgreSQL's files. PostgreSQL itself checks its data directory
//! only once a minute; until then existing sessions write to files that are lost at the next
//! restart.

use std::io;
use std::path::Path;
use std::time::Duration;

use inotify::{EventStream, Inotify, WatchMask};
use tokio_stream::StreamExt;

/// Events alone do not suffice: a network file system reports nothing that other hosts remove,
/// and a directory does not report that a directory above it was moved.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns once the control file is gone, without which PostgreSQL cannot start.
pub async fn wait_for_removal(data_dir: &Path) {
    wait_until_gone(&data_dir.join("global/pg_control"), POLL_INTERVAL).await;
}

/// Returns once `standby.signal` is gone. Promotion removes that file before the first write.
pub async fn wait_for_recovery_exit(data_dir: &Path) {
    wait_until_gone(&data_dir.join("standby.signal"), POLL_INTERVAL).await;
}

async fn wait_until_gone(file: &Path, poll_interval: Duration) {
    // Start watching before the first check. Otherwise a change in between is missed until the next
    // poll.
    let mut watch = Watch::begin(file)
        .inspect_err(|error| tracing::debug!(%error, file = %file.display(), "could not watch file; polling instead"))
        .ok();
    loop {
        match tokio::fs::metadata(file).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Ok(_) | Err(_) => {}
        }
        let pause = tokio::time::sleep(poll_interval);
        match &mut watch {
            Some(watch) => tokio::select! {
                () = watch.changed() => {}
                () = pause => {}
            },
            None => pause.await,
        }
    }
}

/// An inotify watch. `None` only during drop.
struct Watch(Option<EventStream<[u8; 256]>>);

impl Drop for Watch {
    /// Closes the watch on a separate thread, because Linux takes 15 ms for it. Watches are dropped
    /// during a failover, when the runtime's threads have other work.
    fn drop(&mut self) {
        let events = self.0.take();
        let _ = std::thread::Builder::new().spawn(move || drop(events));
    }
}

impl Watch {
    /// Watches for moves and for changes of the link count, which reveal an unlink.
    fn begin(file: &Path) -> io::Result<Self> {
        let inotify = Inotify::init()?;
        let mask = WatchMask::ATTRIB | WatchMask::MOVE_SELF;
        inotify.watches().add(file, mask)?;
        Ok(Self(Some(inotify.into_event_stream([0; 256])?)))
    }

    /// Waits for any event. The caller then checks the file.
    async fn changed(&mut self) {
        if let Some(events) = &mut self.0
            && !matches!(events.next().await, Some(Ok(_)))
        {
            // No more events will arrive; rely on polling.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use super::*;

    const SHORT_POLL_INTERVAL: Duration = Duration::from_secs(1);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn detects_removal_immediately_and_ignores_writes() {
        for moves in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            let data = dir.path().join("data");
            fs::create_dir_all(data.join("global")).expect("created");
            let control = data.join("global/pg_control");
            fs::write(&control, "x").expect("written");
            let watched = control.clone();
            let watch =
                tokio::spawn(async move { wait_until_gone(&watched, SHORT_POLL_INTERVAL).await });
            fs::write(&control, "y").expect("written");
            tokio::time::sleep(SHORT_POLL_INTERVAL + SHORT_POLL_INTERVAL / 2).await;
            assert!(!watch.is_finished(), "it is still there");
            let began = Instant::now();
            if moves {
                fs::rename(&data, dir.path().join("elsewhere")).expect("moved");
            } else {
                fs::remove_dir_all(&data).expect("removed");
            }
            let limit = SHORT_POLL_INTERVAL * 5;
            tokio::time::timeout(limit, watch)
                .await
                .expect("noticed")
                .expect("it ends");
            // The next poll is half a second away, so only the event can have revealed the change.
            assert!(
                moves || began.elapsed() < SHORT_POLL_INTERVAL / 4,
                "{:?}",
                began.elapsed()
            );
        }
    }
}
