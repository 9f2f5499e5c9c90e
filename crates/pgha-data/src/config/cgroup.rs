//! The cgroup memory limit of this process, as set for a container or a service.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the lowest limit in bytes of this cgroup and its ancestors, or `None` if there is no
/// limit.
pub(super) fn memory_limit() -> Option<u64> {
    // Cache the paths, as a host may have thousands of mounts. Limits change at run time, but the
    // cgroup does not.
    static FILES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
        let read = |name| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        limit_files(&read("cgroup"), &read("mountinfo"))
    });
    lowest_limit(&FILES)
}

/// Returns the memory limit files of this cgroup and its ancestors.
fn limit_files(groups: &str, mounts: &str) -> Vec<PathBuf> {
    let of_mounts = mounts.lines().filter_map(|mount| {
        let (place, kind) = mount.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, directory) = (place.next()?, Path::new(place.next()?));
        let mut kind = kind.split(' ');
        let (controller, file) = match (kind.next()?, kind.nth(1)?) {
            ("cgroup2", _) => ("", "memory.max"),
            ("cgroup", options) if options.split(',').any(|option| option == "memory") => {
                ("memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers
                .split(',')
                .any(|one| one == controller)
                .then_some(path)
        })?;
        // In a container the mount exposes only the subtree below `root`, and the cgroup path may
        // be relative to that or to the top.
        let below = Path::new(own)
            .strip_prefix(root)
            .or_else(|_| Path::new(own).strip_prefix("/"));
        let own = directory.join(below.ok()?);
        let groups = own.ancestors().take_while(|it| it.starts_with(directory));
        Some(groups.map(|group| group.join(file)).collect::<Vec<_>>())
    });
    of_mounts.flatten().collect()
}

fn lowest_limit(files: &[PathBuf]) -> Option<u64> {
    let read = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    files.iter().filter_map(read).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers cgroup v1 and v2, and a limit on the parent only.
    #[test]
    fn the_lowest_limit_counts() {
        let top = tempfile::tempdir().expect("a directory");
        let at = top.path().display();
        let limit = |groups, mounts| lowest_limit(&limit_files(groups, mounts));
        let write = |path: &str, text: &str| {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, text).expect("written");
        };
        write("v2/pod/memory.max", "524288000\n");
        write("v2/pod/db/memory.max", "max\n");
        write("v1/memory.limit_in_bytes", "9223372036854771712\n");
        write("v1/docker/x/memory.limit_in_bytes", "1048576\n");
        let v2 = format!("31 2 0:26 / {at}/v2 rw - cgroup2 cgroup2 rw,nsdelegate\n");
        let v1 = format!("36 2 0:35 / {at}/v1 rw,relatime - cgroup cgroup rw,memory\n");
        assert_eq!(limit("0::/pod/db\n", &v2), Some(524_288_000));
        assert_eq!(limit("0::/\n", &v2), None);
        assert_eq!(limit("4:memory:/docker/x\n0::/\n", &v1), Some(1 << 20));
        // The mount of a container: its own group is the top.
        let own = format!("36 2 0:35 /docker/x {at}/v1/docker/x rw - cgroup cgroup rw,memory\n");
        assert_eq!(limit("4:memory:/docker/x\n", &own), Some(1 << 20));
        assert_eq!(limit("", ""), None);
    }
}
