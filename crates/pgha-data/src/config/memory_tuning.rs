//! Tunes memory settings to the host. PostgreSQL's own defaults are the same on every machine.

use std::collections::BTreeMap;
use std::path::Path;

use super::cgroup;
use super::conf::{ConfEntry, parse_entry, parse_integer, parse_megabytes};
use super::rejected_lines::each_line;

/// The parameters that pgha tunes, with PostgreSQL's defaults.
pub const DEFAULTS: [(&str, &str); 4] = [
    ("shared_buffers", "128MB"),
    ("effective_cache_size", "4GB"),
    ("maintenance_work_mem", "64MB"),
    ("work_mem", "4MB"),
];

const DEFAULT_CONNECTIONS: u32 = 100;
/// Some index builds take all that they are allowed, and gain little above this many megabytes.
const MAINTENANCE_WORK_MEM_MAX: u64 = 2048;
/// One query may have many sorts, each with its parallel workers.
const WORK_MEM_MAX: u64 = 256;

/// The memory available to this process and its PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The amount in bytes.
    pub bytes: u64,
    /// Whether this is a container or service limit below the host's memory.
    pub is_limit: bool,
    /// The size of `/dev/shm`, which holds the shared memory of parallel workers. Docker provides
    /// 64 MB regardless of the memory limit.
    pub shm_bytes: Option<u64>,
}

impl Memory {
    /// Detects the available memory. Returns `None` if `/proc` does not report it.
    pub fn detect() -> Option<Self> {
        let host_bytes = meminfo("MemTotal:")? << 10;
        let limit = cgroup::memory_limit().filter(|limit| *limit < host_bytes);
        let shared = nix::sys::statvfs::statvfs("/dev/shm").ok();
        let shm = shared.map(|there| there.blocks() * there.fragment_size());
        Some(Self {
            // A file system without a limit has no size.
            shm_bytes: shm.filter(|bytes| *bytes > 0),
            bytes: limit.unwrap_or(host_bytes),
            is_limit: limit.is_some(),
        })
    }

    /// Returns a value for each parameter in [`DEFAULTS`], for one of `members` that share the
    /// memory. 25% goes to shared buffers, 25% to three autovacuum workers and one index build, and
    /// 25% to one sort per connection.
    pub fn tune(self, members: u32, max_connections: Option<&str>) -> [String; 4] {
        let megabytes = |bytes: u64| (bytes / u64::from(members)) >> 20;
        let memory = megabytes(self.bytes);
        let shm = megabytes(self.shm_bytes.unwrap_or(u64::MAX));
        let connections = max_connections.and_then(parse_integer);
        let connections = u64::from(connections.unwrap_or(DEFAULT_CONNECTIONS).max(1));
        // Both leave room in `/dev/shm` for other statements.
        let maintenance = (memory / 16).min(shm / 4 * 3);
        let work = (memory / 4 / connections).min(shm / 16);
        [
            memory / 4,
            memory / 4 * 3,
            maintenance.min(MAINTENANCE_WORK_MEM_MAX),
            work.min(WORK_MEM_MAX),
        ]
        .map(|megabytes| format!("{}MB", megabytes.max(1)))
    }

    /// Whether one parallel statement can overfill `/dev/shm` with this setting. A `VACUUM` takes
    /// all of its size there, and a hash join six times its size.
    pub fn exceeds_shm(self, name: &str, value: &str) -> bool {
        let factor = match name {
            "maintenance_work_mem" => 1.0,
            "work_mem" => 6.0,
            _ => return false,
        };
        let kilobytes = parse_integer(value).map(|it| f64::from(it) / 1024.0);
        let shm = self.shm_bytes.and_then(|it| u32::try_from(it >> 20).ok());
        (kilobytes.or_else(|| parse_megabytes(value)).zip(shm))
            .is_some_and(|(size, shm)| size * factor > f64::from(shm))
    }
}

/// Reads a value from `/proc/meminfo`; sizes are in KiB.
pub(super) fn meminfo(name: &str) -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The settings that operators have made in PostgreSQL's own files, by name.
pub fn set_in_files(data_dir: &Path) -> BTreeMap<String, ConfEntry> {
    let mut found = BTreeMap::new();
    each_line(data_dir, &mut |file, _, line| {
        let Some((name, value)) = parse_entry(line) else {
            return;
        };
        // initdb writes this line on every host.
        if (&*name, &*value) == DEFAULTS[0] && file.ends_with("postgresql.conf") {
            found.remove(&name);
        } else {
            let file = Some(file.to_owned());
            found.insert(name.clone(), ConfEntry { name, value, file });
        }
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_memory_and_the_connections() {
        for (megabytes, shm, connections, expected) in [
            (128, Some(64), None, "32MB 96MB 8MB 1MB"),
            (8 << 10, Some(4 << 10), None, "2048MB 6144MB 512MB 20MB"),
            (8 << 10, Some(64), None, "2048MB 6144MB 48MB 4MB"),
            (8 << 10, None, Some("1e3"), "2048MB 6144MB 512MB 2MB"),
            (1 << 20, None, Some("0"), "262144MB 786432MB 2048MB 256MB"),
        ] {
            let memory = Memory {
                bytes: megabytes << 20,
                is_limit: true,
                shm_bytes: shm.map(|megabytes: u64| megabytes << 20),
            };
            assert_eq!(memory.tune(1, connections).join(" "), expected);
        }
    }

    #[test]
    fn large_sizes_exceed_the_shm_of_a_container() {
        let memory = Memory {
            bytes: 8 << 30,
            is_limit: true,
            shm_bytes: Some(64 << 20),
        };
        for (name, value, exceeds) in [
            ("work_mem", "16MB", true),
            ("work_mem", "8192", false),
            ("maintenance_work_mem", "64MB", false),
            ("maintenance_work_mem", "1GB", true),
            ("shared_buffers", "1GB", false),
        ] {
            assert_eq!(memory.exceeds_shm(name, value), exceeds, "{name} {value}");
        }
    }

    #[test]
    fn ignores_initdb_default_and_pgha_conf() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name, text| std::fs::write(dir.path().join(name), text).unwrap();
        let conf = "shared_buffers = 128MB\t# min 128kB\n#work_mem = 4MB\ninclude 'gone.conf'\n\
                    include 'own.conf'\ninclude 'pgha.conf'\n";
        write("postgresql.conf", conf);
        write("pgha.conf", "work_mem = '20MB'\n");
        write("own.conf", "Maintenance_Work_Mem = '1GB'\n");
        let values = || {
            let found = set_in_files(dir.path());
            DEFAULTS.map(|(name, _)| found.get(name).map(|given| given.value.clone()))
        };
        assert_eq!(values(), [None, None, Some("1GB".into()), None]);
        write("postgresql.auto.conf", "shared_buffers = '128MB'\n");
        assert_eq!(values()[0].as_deref(), Some("128MB"));
    }
}
