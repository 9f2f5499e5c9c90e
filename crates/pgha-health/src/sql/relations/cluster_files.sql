-- The required files that belong to no relation.
WITH databases AS (
    -- An interrupted DROP DATABASE leaves -2.
    SELECT * FROM pg_database WHERE datconnlimit <> -2
), logs (directory, owner, oldest, next, per_segment) AS (
    -- The last checkpoint has flushed the entries before its own counters. A segment has 32 pages.
    SELECT 'pg_xact', 'transaction status', datfrozenxid::text::int8, split_part(next_xid, ':', 2)::int8, database_block_size * 4 * 32
    FROM databases, pg_control_checkpoint(), pg_control_init()
    UNION SELECT 'pg_multixact/offsets', 'multixact status', datminmxid::text::int8, next_multixact_id::text::int8,
        database_block_size * 32 / CASE WHEN current_setting('server_version_num')::int < 190000 THEN 4 ELSE 8 END
    FROM databases, pg_control_checkpoint(), pg_control_init()
), files (path, owner) AS (
    SELECT 'global/' || name, 'the shared catalog' FROM unnest('{pg_control,pg_filenode.map}'::text[]) AS name
    UNION SELECT concat_ws('/', CASE dattablespace WHEN 1663 THEN 'base'
            ELSE format('pg_tblspc/%s/PG_%s_%s', dattablespace, current_setting('server_version_num')::int / 10000, catalog_version_no) END, oid, name),
        'database ' || datname
    FROM databases, pg_control_system(), unnest('{PG_VERSION,pg_filenode.map}'::text[]) AS name
    -- The counters wrap around, and VACUUM may have moved `oldest` past the checkpoint.
    UNION SELECT directory || '/' || lpad(upper(to_hex(segment % (4294967296 / per_segment))), 4, '0'), owner
    FROM logs, LATERAL (SELECT (next - oldest) & 4294967295 AS span) AS s, generate_series(oldest / per_segment,
        CASE WHEN span BETWEEN 1 AND 2147483647 THEN (oldest + span - 1) / per_segment END) AS segment
)
SELECT path, owner, false AS may_be_empty, 0 AS pages FROM files
