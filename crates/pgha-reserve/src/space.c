/* Measures the free space of PostgreSQL's disks. The working directory of every server process is the data directory. */

#include "reserve.h"

#include <dirent.h>
#include <sys/mman.h>
#include <sys/statfs.h>

/* No disk writes so much in so short a time. */
#define PLENTY_BYTES (512 << 20)
#define CACHE_MS 100
#define CACHED_FILES 64
#define CACHED_DISKS 61

#define XFS_MAGIC 0x58465342
/* These three are the same in `free_space.rs`. */
#define PREALLOCATION_MIN (64 << 10)
#define SCAN_DEPTH 3
#define SCAN_ATTEMPTS 3
/* The result of a scan is kept this many times as long as the scan took. */
#define SCAN_PAUSE_FACTOR 10

/* From PGHA_FLOOR, which `lib.rs` writes. */
static struct {
    uint64_t min, max, part, part_max, last;
} rule;

/* The last scan of each XFS disk, shared by all server processes. There is no lock: a lost update only skews an estimate. */
static volatile struct scan {
    uint64_t disk;
    int64_t left, until;
} *scans;

/* Returns why the library cannot work, or NULL. The sidecar takes this mapping in /proc/PID/maps as proof that it is active. */
const char *init_space(const char *settings) {
    uint64_t *fields[] = {&rule.min, &rule.max, &rule.part, &rule.part_max, &rule.last};
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        *fields[i] = read_number(&settings);
        settings += *settings == ' ';
    }
    if (!rule.part || !rule.part_max)
        return "PGHA_FLOOR is invalid";
    int fd = (int)syscall(SYS_memfd_create, "pgha-floor-active", 0L);
    if (fd < 0)
        return "memfd_create failed";
    size_t bytes = CACHED_DISKS * sizeof *scans;
    scans = ftruncate(fd, (off_t)bytes) ? MAP_FAILED : mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    close(fd);
    return scans == MAP_FAILED ? "could not map shared memory" : NULL;
}

static bool stat_disk(int fd, struct statfs *disk) {
    return !(fd == WAL_DISK ? syscall(SYS_statfs, "pg_wal", disk) : syscall(SYS_fstatfs, (long)fd, disk));
}

static int64_t available(const struct statfs *disk) {
    return (int64_t)disk->f_bavail * (int64_t)disk->f_frsize;
}

/* Not `st_dev`, which on overlayfs can differ between a file and its directory. */
static uint64_t id_of(const struct statfs *disk) {
    uint64_t id;
    memcpy(&id, &disk->f_fsid, sizeof id);
    return id ^ (uint64_t)disk->f_type;
}

static bool is_on_disk(const char *path, uint64_t id) {
    struct statfs disk;
    return !syscall(SYS_statfs, path, &disk) && id_of(&disk) == id;
}

/* Sums `measure` over the data directory and the tablespaces, as far as they are on this disk. */
static int64_t sum_directories(uint64_t id, int64_t (*measure)(const char *)) {
    int64_t sum = is_on_disk(".", id) ? measure(".") : 0;
    DIR *links = opendir("pg_tblspc");
    if (!links)
        return sum;
    for (struct dirent *link; (link = readdir(links));) {
        char path[sizeof "pg_tblspc/" + sizeof link->d_name];
        snprintf(path, sizeof path, "pg_tblspc/%s", link->d_name);
        if (link->d_name[0] != '.' && is_on_disk(path, id))
            sum += measure(path);
    }
    closedir(links);
    return sum;
}

static int64_t one(const char *path) {
    (void)path;
    return 1;
}

/* Returns true if the file is on a disk with the data directory, the WAL or a tablespace. */
bool is_own_disk(int fd) {
    struct statfs disk;
    return stat_disk(fd, &disk) && (is_on_disk("pg_wal", id_of(&disk)) || sum_directories(id_of(&disk), one));
}

/* Sums the blocks beyond the end of files. Follows no links and enters no other disks. */
static int64_t preallocated_at(int parent, const char *name, int depth) {
    int fd = openat(parent, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    struct stat top, file;
    DIR *entries = syscall(SYS_fstat, (long)fd, &top) ? NULL : fdopendir(fd);
    if (!entries)
        return close(fd), 0;
    int64_t sum = 0;
    for (struct dirent *entry; (entry = readdir(entries));) {
        if (entry->d_name[0] == '.' || syscall(SYS_newfstatat, (long)fd, entry->d_name, &file, (long)AT_SYMLINK_NOFOLLOW) ||
            file.st_dev != top.st_dev)
            continue;
        int64_t beyond = file.st_blocks * 512 - file.st_size;
        if (S_ISDIR(file.st_mode))
            sum += depth ? preallocated_at(fd, entry->d_name, depth - 1) : 0;
        else if (beyond >= PREALLOCATION_MIN)
            sum += beyond;
    }
    closedir(entries);
    return sum;
}

static int64_t preallocated(const char *path) {
    return preallocated_at(AT_FDCWD, path, SCAN_DEPTH);
}

/* XFS preallocates up to a growing file's size beyond its end, reports that as used, and releases it when a write would fail.
 * Returns the sum of free and preallocated space. Neither step changes that sum, so it can be cached. */
static int64_t left_on_xfs(int fd, struct statfs disk, int64_t tolerance) {
    uint64_t id = id_of(&disk);
    volatile struct scan *scan = &scans[id % CACHED_DISKS];
    int64_t began = now_ms(), left = scan->left;
    if (scan->disk != id || began >= scan->until) {
        /* Space that XFS moves during the scan is counted twice or not at all. */
        for (int attempt = 0; attempt < SCAN_ATTEMPTS; attempt++) {
            int64_t before = available(&disk);
            left = sum_directories(id, preallocated);
            stat_disk(fd, &disk);
            left += available(&disk);
            if (available(&disk) <= before + tolerance && before <= available(&disk) + tolerance)
                break;
        }
        int64_t ended = now_ms();
        scan->left = left;
        scan->disk = id;
        scan->until = ended + CACHE_MS + SCAN_PAUSE_FACTOR * (ended - began);
    }
    return left > available(&disk) ? left : available(&disk);
}

/* Subtracts growth from the cached scan, so that a bulk load cannot pass the reserve between two scans. */
void count_growth(int fd, off_t bytes) {
    struct statfs disk;
    if (!stat_disk(fd, &disk))
        return;
    volatile struct scan *scan = &scans[id_of(&disk) % CACHED_DISKS];
    if (scan->disk == id_of(&disk))
        scan->left -= bytes;
}

/* A disk that does not report its size counts as unlimited. */
struct disk disk_of(int fd) {
    struct statfs seen;
    if (!stat_disk(fd, &seen) || !seen.f_blocks)
        return (struct disk){UINT64_MAX, 0};
    uint64_t total = seen.f_blocks * (uint64_t)seen.f_frsize, reserve = total / rule.part;
    reserve = reserve < rule.min ? rule.min : reserve > rule.max ? rule.max : reserve;
    reserve = reserve > total / rule.part_max ? total / rule.part_max : reserve;
    uint64_t left = (uint64_t)available(&seen);
    if (seen.f_type == XFS_MAGIC && left < reserve + reserve / 2)
        left = (uint64_t)left_on_xfs(fd, seen, (int64_t)reserve / 8);
    return (struct disk){left, reserve};
}

enum space space_of(int fd) {
    struct disk disk = disk_of(fd);
    if (disk.left >= 2 * disk.reserve + PLENTY_BYTES)
        return PLENTY;
    if (disk.left >= disk.reserve)
        return disk.left >= disk.reserve + disk.reserve / 2 ? ENOUGH : SHORT;
    return disk.left < rule.last + (uint64_t)wal_segment_size ? EXHAUSTED : FULL;
}

/* Asks the kernel ten times a second at most: on a network file system each question is a round trip. */
bool has_plenty(int fd) {
    static struct {
        int fd;
        int64_t until;
        bool is_plenty;
    } known[CACHED_FILES];
    int64_t ms = now_ms();
    unsigned place = (unsigned)fd % CACHED_FILES;
    if (known[place].fd != fd || ms >= known[place].until) {
        known[place].fd = fd;
        known[place].until = ms + CACHE_MS;
        known[place].is_plenty = space_of(fd) == PLENTY && space_of(WAL_DISK) == PLENTY;
    }
    return known[place].is_plenty;
}
