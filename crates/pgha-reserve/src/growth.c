/* Decides which files may grow on a full disk (PostgreSQL's manual, "Database File Layout"). */

#include "reserve.h"

/* Files with lower numbers belong to the catalog, which TRUNCATE, DROP and VACUUM have to change. */
#define FIRST_USER_FILE 16384
#define LARGE_OBJECTS 2613
#define MAP_MAGIC 0x592717
#define MAP_ENTRIES_MAX 64

/* VACUUM FULL and REINDEX give catalogs high file numbers. `pg_filenode.map` lists the current ones of `pg_class`, the other core
 * catalogs and their indexes. */
static bool is_mapped_catalog(const char *directory, uint64_t number) {
    struct {
        uint32_t magic, count;
        struct {
            uint32_t oid, number;
        } entries[MAP_ENTRIES_MAX];
    } map = {0};
    char path[PATH_BYTES + sizeof "/pg_filenode.map"];
    snprintf(path, sizeof path, "%s/pg_filenode.map", directory);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    bool is_valid = read(fd, &map, sizeof map) > 0 && map.magic == MAP_MAGIC && map.count <= MAP_ENTRIES_MAX;
    close(fd);
    for (uint32_t i = 0; is_valid && i < map.count; i++)
        if (map.entries[i].number == number)
            return true;
    return false;
}

/* Skips comments and punctuation, consumes one word of SQL, and compares it with `keyword`. */
static bool next_word_is(const char **sql, const char *keyword) {
    static const char LETTERS[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_";
    const char *at = *sql;
    for (int depth = 0; *at && (depth || !strchr(LETTERS, *at));) {
        if (!strncmp(at, "/*", 2))
            depth++, at += 2;
        else if (depth && !strncmp(at, "*/", 2))
            depth--, at += 2;
        else
            at += !depth && !strncmp(at, "--", 2) ? strcspn(at, "\r\n") : 1;
    }
    size_t length = strspn(at, LETTERS);
    *sql = at + length;
    return length == strlen(keyword) && !strncasecmp(at, keyword, length);
}

/* Returns true in autovacuum and in VACUUM without FULL. VACUUM cannot run in a function or beside another statement, so the
 * query begins with that word. */
static bool is_plain_vacuum(void) {
    if (is_process("autovacuum worker"))
        return true;
    const char *sql = debug_query_string;
    if (!sql || !next_word_is(&sql, "vacuum"))
        return false;
    while (*sql)
        if (next_word_is(&sql, "full"))
            return false;
    return true;
}

/* Returns true if `fd` is a temporary file, or a user's table or index, and has no space to grow. */
bool lacks_space(int fd) {
    enum space own = space_of(fd);
    bool is_full = own >= FULL || space_of(WAL_DISK) >= FULL;
    if (own < SHORT && !is_full)
        return false;
    char path[PATH_BYTES];
    if (strstr(path_of(fd, path), "/pgsql_tmp/"))
        return own >= SHORT;
    /* The directory is the number of a database: `pg_xact` has files named by numbers too. */
    char *slash = strrchr(path, '/');
    if (!is_full || !slash || slash == path || slash[-1] < '0' || slash[-1] > '9')
        return false;
    *slash = 0;
    const char *name = slash + 1;
    /* A temporary table is `t3_16384`. */
    if (*name == 't') {
        name++;
        read_number(&name);
        name += *name == '_';
    }
    uint64_t number = read_number(&name);
    /* The maps, `16384_fsm` and `16384_vm`, may always grow. */
    bool is_users = (*name == 0 || *name == '.') && (number >= FIRST_USER_FILE || number == LARGE_OBJECTS);
    /* VACUUM extends indexes: it merges the pending list of GIN, and summarizes ranges of BRIN. */
    return is_users && (own == EXHAUSTED || !is_plain_vacuum()) && !is_mapped_catalog(path, number);
}
