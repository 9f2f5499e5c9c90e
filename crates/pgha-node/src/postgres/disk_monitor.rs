//! Tests the disks of PostgreSQL on a thread of its own, which may block for as long as a disk
//! does.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::health::DiskIo;
use pgha_data::flush_test::{FlushTest, is_disk_failure};
use pgha_guard::clock;
use pgha_runtime::tick;

/// Handle to the disk-testing thread, which exits once this is dropped.
pub struct DiskMonitor(Arc<Mutex<Shared>>);

/// Never locked during I/O.
#[derive(Default)]
struct Shared {
    postgres_runs: bool,
    io: DiskIo,
}

impl DiskMonitor {
    pub fn start(data_dir: PathBuf, interval: Duration) -> Self {
        let shared = Arc::default();
        let weak = Arc::downgrade(&shared);
        let thread = std::thread::Builder::new().name("pgha-disks".to_owned());
        if let Err(error) = thread.spawn(move || run(&weak, &data_dir, interval)) {
            tracing::error!(%error, "could not start the disk monitor");
        }
        Self(shared)
    }

    /// The state of the tests. They begin only while PostgreSQL runs, as a job may otherwise
    /// replace the directory, and go on until a failed disk works again.
    pub fn poll(&self, postgres_runs: bool) -> DiskIo {
        let mut shared = self.0.lock();
        shared.postgres_runs = postgres_runs;
        shared.io.clone()
    }
}

fn run(shared: &Weak<Mutex<Shared>>, data_dir: &Path, interval: Duration) {
    let mut test = FlushTest::default();
    while let Some(shared) = shared.upgrade() {
        let (runs, has_failed) = {
            let shared = shared.lock();
            (shared.postgres_runs, shared.io.pending.is_some())
        };
        if runs || has_failed {
            run_round(&mut test, &shared, data_dir, has_failed);
        } else {
            test = FlushTest::default();
            shared.lock().io = DiskIo::default();
        }
        std::thread::sleep(tick::until_next(interval));
    }
}

fn run_round(test: &mut FlushTest, shared: &Mutex<Shared>, data_dir: &Path, has_failed: bool) {
    let (mut began, mut slowest, mut at) = (clock::now(), Duration::ZERO, PathBuf::new());
    let outcome = test.run(data_dir, |directory| {
        slowest = slowest.max(clock::now().since(began));
        (began, at) = (clock::now(), directory.to_owned());
        if !has_failed {
            let problem = format!("I/O in {} is hanging", at.display());
            shared.lock().io.pending = Some((began, problem));
        }
    });
    let io = &mut shared.lock().io;
    let since = io.pending.take().map_or(began, |(since, _)| since);
    io.flushed_in = outcome
        .is_ok()
        .then(|| slowest.max(clock::now().since(began)));
    if let Some(error) = outcome.err().filter(is_disk_failure) {
        io.pending = Some((since, format!("I/O error in {}: {error}", at.display())));
    }
}
