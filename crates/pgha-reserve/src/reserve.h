/* Declarations shared by the parts of the library. `reserve.c` has the overview. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define PATH_BYTES 4096
/* Stands for the disk of `pg_wal` where a file descriptor is expected. */
#define WAL_DISK (-1)

/* PostgreSQL 13 and later export these to extensions. They are absent in any other program. */
extern unsigned int MyDatabaseId __attribute__((weak));
extern volatile uint32_t CritSectionCount __attribute__((weak));
extern int wal_segment_size __attribute__((weak));
extern const char *debug_query_string __attribute__((weak));
extern int MyBackendType __attribute__((weak));
extern const char *GetBackendTypeDesc(int) __attribute__((weak));

/* Temporary files stop at SHORT, half a reserve before tables do: one query must not make the inserts of others fail. */
enum space { PLENTY, ENOUGH, SHORT, FULL, EXHAUSTED };

struct disk {
    uint64_t left, reserve;
};

#pragma GCC visibility push(hidden)

/* space.c */
const char *init_space(const char *settings);
struct disk disk_of(int fd);
enum space space_of(int fd);
bool has_plenty(int fd);
bool is_own_disk(int fd);
void count_growth(int fd, off_t bytes);

/* growth.c */
bool lacks_space(int fd);

#pragma GCC visibility pop

/* Compares with `backend_type` of `pg_stat_activity`. The numbers differ between major versions. */
static inline bool is_process(const char *type) {
    return !strcmp(GetBackendTypeDesc(MyBackendType), type);
}

static inline int64_t now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static inline uint64_t read_number(const char **text) {
    uint64_t number = 0;
    for (; **text >= '0' && **text <= '9'; ++*text)
        number = number * 10 + (uint64_t)(**text - '0');
    return number;
}

/* Returns `path`, filled with the name of the open file, or empty if that is unknown. */
static inline char *path_of(int fd, char path[PATH_BYTES]) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    long length = syscall(SYS_readlinkat, (long)AT_FDCWD, link, path, PATH_BYTES - 1L);
    path[length > 0 ? length : 0] = 0;
    return path;
}
