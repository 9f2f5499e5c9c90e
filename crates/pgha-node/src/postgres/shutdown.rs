//! Reports the progress of a planned stop, from which its deadlines count.

use std::path::PathBuf;
use std::time::Duration;

use pgha_data::ShutdownProgress;
use pgha_data::files::blocking_io;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls one run of PostgreSQL whenever `is_wanted` is set.
pub(super) async fn watch_shutdown(
    data_dir: PathBuf,
    mut is_wanted: watch::Receiver<bool>,
    on_progress: impl Fn(),
) {
    let mut progress = ShutdownProgress::default();
    while is_wanted.wait_for(|it| *it).await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
        if blocking_io(|| progress.poll(&data_dir)) {
            on_progress();
        }
    }
}
