//! Notices that a file of a running PostgreSQL is gone. PostgreSQL itself checks only once a minute whether
//! its data directory exists; until then its old sessions write to files that no restart will find.

use std::io;
use std::path::Path;
use std::time::Duration;

use inotify::{EventStream, Inotify, WatchMask};
use tokio_stream::StreamExt;

/// Events alone do not suffice: a network file system reports nothing that other hosts remove,
/// and a directory does not report that a directory above it was moved.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Returns once the control file is gone, without which PostgreSQL cannot start.
pub async fn removed(data_dir: &Path) {
    gone(&data_dir.join("global/pg_control"), LOOK_EVERY).await;
}

/// Returns once `standby.signal` is gone, which keeps PostgreSQL a standby. A promotion removes
/// it before the first write.
pub async fn left_recovery(data_dir: &Path) {
    gone(&data_dir.join("standby.signal"), LOOK_EVERY).await;
}

async fn gone(file: &Path, look_every: Duration) {
    // The watch must begin before the first look. Otherwise only the next look shows a change between the two.
    let mut watch = Watch::begin(file)
        .inspect_err(|error| tracing::debug!(%error, file = %file.display(), "only looked at"))
        .ok();
    loop {
        match tokio::fs::metadata(file).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Ok(_) | Err(_) => {}
        }
        let pause = tokio::time::sleep(look_every);
        match &mut watch {
            Some(watch) => tokio::select! {
                () = watch.changed() => {}
                () = pause => {}
            },
            None => pause.await,
        }
    }
}

/// Empty only while it is dropped.
struct Watch(Option<EventStream<[u8; 256]>>);

impl Drop for Watch {
    /// Linux takes 15 ms to close a watch. Watches end during a failover, when the runtime's threads have other work.
    fn drop(&mut self) {
        let events = self.0.take();
        let _ = std::thread::Builder::new().spawn(move || drop(events));
    }
}

impl Watch {
    /// Watches the file's link count, which changes when a name of the file is removed, and moves.
    fn begin(file: &Path) -> io::Result<Self> {
        let inotify = Inotify::init()?;
        let what = WatchMask::ATTRIB | WatchMask::MOVE_SELF;
        inotify.watches().add(file, what)?;
        Ok(Self(Some(inotify.into_event_stream([0; 256])?)))
    }

    /// The kind of the event does not matter: the caller looks at the file.
    async fn changed(&mut self) {
        if let Some(events) = &mut self.0
            && !matches!(events.next().await, Some(Ok(_)))
        {
            // No event will come any more: only the regular looks are left.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use super::*;

    const LOOK_SOON: Duration = Duration::from_secs(1);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_removed_directory_is_noticed_at_once_and_a_touched_one_not() {
        for moves in [false, true] {
            let dir = tempfile::tempdir().expect("a directory");
            let data = dir.path().join("data");
            fs::create_dir_all(data.join("global")).expect("created");
            let control = data.join("global/pg_control");
            fs::write(&control, "x").expect("written");
            let watched = control.clone();
            let watch = tokio::spawn(async move { gone(&watched, LOOK_SOON).await });
            fs::write(&control, "y").expect("written");
            tokio::time::sleep(LOOK_SOON + LOOK_SOON / 2).await;
            assert!(!watch.is_finished(), "it is still there");
            let began = Instant::now();
            if moves {
                fs::rename(&data, dir.path().join("elsewhere")).expect("moved");
            } else {
                fs::remove_dir_all(&data).expect("removed");
            }
            let limit = LOOK_SOON * 5;
            tokio::time::timeout(limit, watch)
                .await
                .expect("noticed")
                .expect("it ends");
            // Two looks are half a second apart, so only the event can have shown the change.
            assert!(
                moves || began.elapsed() < LOOK_SOON / 4,
                "{:?}",
                began.elapsed()
            );
        }
    }
}
