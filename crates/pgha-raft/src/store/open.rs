//! Creates and opens a store, and quarantines it if it is corrupt.
//!
//! ```text
//! <dir>/lock           held while the store is open; names the process
//! <dir>/store/log/     the database
//! <dir>/store/tip      the number of the last durable write
//! <dir>/store/told     the flushed WAL position that the lease holder last reported
//! <dir>/store/snapshot the newest Raft snapshot
//! <dir>/store/panics   how many processes in a row panicked while opening
//! <dir>/store/log.trial/ a copy of the database, on which a repair is tried
//! <dir>/ruled-out      the generation of the cluster that was recovered without this store
//! <dir>/store.new/     an unfinished store: no other member knows its id
//! ```

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use openraft::EntryPayload;
use pgha_core::{Command, Generation, Level, StoreId};

use super::error::StoreError;
use super::flush_positions::FlushPositionsFile;
use super::panics::PanicCounter;
use super::sled_disk::SledDisk;
use super::slot_file::SlotFile;
use super::snapshot_file::{self, SnapshotError, SnapshotFile};
use super::{Store, quarantine};
use crate::clock;
use crate::encoding::{self, Outdated, StateError};
use crate::store::disk::{
    Disk, DiskError, KeyChange, ignore_not_found, rename, sync_ancestors, sync_dir, sync_tree,
};
use crate::store::image::{self, HEAD_KEY, Head, Image, ImageError};

const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// After this many consecutive panics while opening, the store counts as corrupt.
const OPEN_PANICS_MAX: u32 = 3;
const TRIAL_DIR: &str = "log.trial";

/// The magic number of the file `tip`, which records how far the log was durable.
///
/// sled treats corruption in its newest pages as a torn write, and opens with older content. Losing
/// a vote or an acknowledged entry that way breaks Raft's safety. So the sequence number of the
/// last durable write is also kept in a separate file, and a store that opens with a lower one is
/// corrupt.
const TIP_MAGIC: [u8; 8] = *b"pgha-tip";

/// What an opened store consists of.
pub(crate) struct OpenedStore {
    pub lock: File,
    pub disk: Box<dyn Disk>,
    pub tip: SlotFile<1>,
    pub reported: FlushPositionsFile,
    pub image: Image,
    pub snapshot: Option<SnapshotFile>,
    pub store_dir: PathBuf,
}

/// Why a store does not open. Decides whether the store is moved aside.
enum Failure {
    Host(&'static str, io::Error),
    Corruption(String),
    Newer(String),
    RuledOut(Generation),
}

/// Opens the store in `dir`, and creates one if there never was any.
pub(crate) fn open(dir: &Path) -> Result<OpenedStore, StoreError> {
    let host = |action, error| StoreError::host(dir, action, &error);
    fs::create_dir_all(dir).map_err(|error| host("creating the directory", error))?;
    // The stores hold passwords.
    for store in Store::quarantined_dirs(dir)
        .iter()
        .map(PathBuf::as_path)
        .chain([dir])
    {
        let closed = fs::set_permissions(store, Permissions::from_mode(0o700));
        closed.map_err(|error| host("setting the mode of the directory", error))?;
    }
    let lock = lock(dir)?;
    match open_locked(dir, lock) {
        Ok(opened) => Ok(opened),
        Err(Failure::Host(action, error)) => Err(host(action, error)),
        Err(Failure::Corruption(found)) => Err(quarantine::quarantine_corrupt(dir, found)),
        Err(Failure::Newer(found)) => Err(StoreError::Newer {
            dir: dir.to_owned(),
            found,
        }),
        Err(Failure::RuledOut(generation)) => match Store::quarantine(dir) {
            Ok(moved_to) => Err(StoreError::RuledOut {
                dir: dir.to_owned(),
                generation,
                moved_to,
            }),
            Err(error) => Err(host(
                "moving aside a store excluded by quorum recovery",
                error,
            )),
        },
    }
}

fn lock(dir: &Path) -> Result<File, StoreError> {
    let host = |error| StoreError::host(dir, "opening the lock file", &error);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(dir.join("lock"))
        .map_err(host)?;
    let deadline = clock::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::Error(error)) => return Err(host(error)),
            // After a restart the old process may not have exited yet.
            Err(TryLockError::WouldBlock) if clock::now() < deadline => {
                thread::sleep(LOCK_RETRY_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => {
                return Err(StoreError::Locked {
                    dir: dir.to_owned(),
                    holder: holder(&mut file),
                });
            }
        }
    }
    write_holder_pid(&mut file).map_err(host)?;
    Ok(file)
}

fn write_holder_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    write!(file, "{}", std::process::id())
}

fn holder(file: &mut File) -> String {
    let mut text = String::new();
    match file.read_to_string(&mut text) {
        Ok(_) if !text.trim().is_empty() => format!("process {}", text.trim()),
        _ => "an unknown process".to_owned(),
    }
}

fn open_locked(dir: &Path, lock: File) -> Result<OpenedStore, Failure> {
    let at = |action| move |error| Failure::Host(action, error);
    if let Some(generation) =
        quarantine::read_marker(dir).map_err(at("looking for the file `ruled-out`"))?
    {
        return Err(Failure::RuledOut(generation));
    }
    let unfinished = dir.join("store.new");
    ignore_not_found(fs::remove_dir_all(&unfinished))
        .map_err(at("removing an incomplete store"))?;
    let store_dir = dir.join("store");
    if !store_dir
        .try_exists()
        .map_err(at("looking for the store"))?
    {
        create(&unfinished)?;
        // Once this store has answered other members, it must not vanish together with a directory
        // above it.
        sync_ancestors(dir).map_err(at("syncing the parent directories"))?;
        rename(&unfinished, &store_dir).map_err(at("moving the new store into place"))?;
    }

    // Corruption of the file `told` does not affect the rest of the store.
    let reported =
        FlushPositionsFile::open(&store_dir.join("told")).map_err(at("opening the file `told`"))?;
    ignore_not_found(fs::remove_dir_all(store_dir.join(TRIAL_DIR)))
        .map_err(at("removing a copy of the database"))?;
    let panics = PanicCounter::start(&store_dir).map_err(at("reading the file `panics`"))?;
    let disk = open_or_repair(&store_dir, panics.earlier)?;
    let (disk, tip, image, snapshot) = read_content(&store_dir, disk)?;
    panics.reset().map_err(at("removing the file `panics`"))?;
    sync_dir(&store_dir).map_err(at("syncing the store directory"))?;
    Ok(OpenedStore {
        lock,
        disk: Box::new(disk),
        tip,
        reported,
        image,
        snapshot,
        store_dir,
    })
}

fn read_content(
    store_dir: &Path,
    mut disk: SledDisk,
) -> Result<(SledDisk, SlotFile<1>, Image, Option<SnapshotFile>), Failure> {
    let at = |action| move |error| Failure::Host(action, error);
    let records = disk.read_all()?;
    let (tip, durable_sequence) =
        SlotFile::open(&store_dir.join("tip"), TIP_MAGIC).map_err(DiskError::from_io)?;
    ignore_not_found(fs::remove_file(store_dir.join(snapshot_file::TEMP_FILE)))
        .map_err(at("removing an incomplete snapshot"))?;
    let snapshot = snapshot_file::read(store_dir).map_err(|error| match error {
        SnapshotError::Read(error) => DiskError::from_io(error).into(),
        newer @ SnapshotError::Meta(_) => Failure::Newer(newer.to_string()),
        corrupt => Failure::Corruption(corrupt.to_string()),
    })?;
    let snapshot_end = snapshot.as_ref().and_then(|found| found.meta.last_log_id);
    let durable_sequence = durable_sequence.map(|[sequence]| sequence);
    let image =
        image::from_records(records, durable_sequence, snapshot_end).map_err(|invalid| {
            match &invalid {
                // This happens after a downgrade. If each member in turn quarantined its store, the
                // quorum would be lost.
                ImageError::Record(error) if error.is_newer() => {
                    Failure::Newer(invalid.to_string())
                }
                _ => Failure::Corruption(invalid.to_string()),
            }
        })?;
    check_feature_level(&image, snapshot.as_ref()).map_err(|Outdated { level }| {
        let known = Level::KNOWN;
        Failure::Newer(format!(
            "its cluster is at feature level {level}, but this binary only supports up to level {known}"
        ))
    })?;
    Ok((disk, tip, image, snapshot))
}

/// Rejects a store whose feature level this binary does not support, because unknown fields would
/// be dropped.
fn check_feature_level(image: &Image, snapshot: Option<&SnapshotFile>) -> Result<(), Outdated> {
    if let Some(Err(StateError::Outdated(outdated))) =
        snapshot.map(|snapshot| encoding::decode(&snapshot.state))
    {
        return Err(outdated);
    }
    let mut levels = image.entries.values().map(|entry| match &entry.payload {
        EntryPayload::Normal(Command::RaiseLevel { level, .. }) => *level,
        _ => Level::V0_1,
    });
    levels.try_for_each(Outdated::check)
}

/// Builds a store under a temporary name, so that a crash cannot leave one that appears corrupt.
fn create(path: &Path) -> Result<(), Failure> {
    let at = |action| move |error| Failure::Host(action, error);
    let log = path.join("log");
    fs::create_dir_all(&log).map_err(at("creating a new store"))?;
    let head = Head::new(StoreId(format!("{:032x}", rand::random::<u128>())));
    let record = head
        .encode()
        .map_err(|error| Failure::Corruption(error.to_string()))?;
    let mut disk = SledDisk::open(&log)?;
    disk.commit(vec![KeyChange::Put(HEAD_KEY.to_vec(), record)])
        .map_err(at("writing a new store"))?;
    drop(disk);
    SlotFile::create(&path.join("tip"), TIP_MAGIC, [head.sequence])
        .map_err(at("writing the file `tip`"))?;
    // sled never syncs its own configuration, and does not open a database without all of it.
    sync_tree(path).map_err(at("syncing a new store"))
}

/// Opens the database of a store whose last `panics` attempts have panicked.
fn open_or_repair(store_dir: &Path, panics: u32) -> Result<SledDisk, Failure> {
    if panics >= OPEN_PANICS_MAX {
        return Err(Failure::Corruption(format!(
            "pgha panicked {panics} times in a row while opening it"
        )));
    }
    if panics + 1 == OPEN_PANICS_MAX {
        // A broken index may be the cause.
        repair_index(store_dir)?;
    }
    let log = store_dir.join("log");
    match open_disk(&log) {
        Err(Failure::Corruption(_)) if repair_index(store_dir)? => open_disk(&log),
        other => other,
    }
}

/// Sets the database's index aside if a copy without it has every durable write. Otherwise changes
/// nothing and returns false: without an index that it needs, the database erases its data.
fn repair_index(store_dir: &Path) -> Result<bool, Failure> {
    let at = |action| move |error| Failure::Host(action, error);
    let (log, copy) = (store_dir.join("log"), store_dir.join(TRIAL_DIR));
    let content = SledDisk::copy_without_index(&log, &copy)
        .map_err(|error| DiskError::from_io(error).into())
        .and_then(|()| read_content(store_dir, open_disk(&copy)?).map(drop));
    ignore_not_found(fs::remove_dir_all(&copy)).map_err(at("removing a copy of the database"))?;
    if matches!(content, Err(Failure::Corruption(_))) {
        return Ok(false);
    }
    content?;
    tracing::warn!("rebuilding the index of the Raft store");
    SledDisk::set_index_aside(&log).map_err(at("moving the index aside"))?;
    Ok(true)
}

fn open_disk(log: &Path) -> Result<SledDisk, Failure> {
    // sled would create an empty database, which must never be mistaken for this store.
    match log.join("db").try_exists().map_err(DiskError::from_io)? {
        true => Ok(SledDisk::open(log)?),
        false => Err(Failure::Corruption(
            "the data file log/db is missing".to_owned(),
        )),
    }
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::Host(error) => Self::Host("opening the database", error),
            DiskError::Corruption(found) => Self::Corruption(found),
        }
    }
}
