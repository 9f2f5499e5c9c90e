-- Tells a client that has lost its connection whether its transaction counts. Run this in each database that needs it, as its owner.
-- It may be run again. See pgha's docs/commit-status.md.
--
-- A transaction leaves a row, which commits or vanishes with it. A transaction's number would not do: after a crash or a failover
-- PostgreSQL gives the numbers of lost transactions to others.
BEGIN;
SET LOCAL client_min_messages = warning;
CREATE SCHEMA IF NOT EXISTS pgha_commits;
GRANT USAGE ON SCHEMA pgha_commits TO PUBLIC;

CREATE SEQUENCE IF NOT EXISTS pgha_commits.numbers;
-- A ring of a million rows, so nothing has to delete old ones.
CREATE TABLE IF NOT EXISTS pgha_commits.ring (
    place integer PRIMARY KEY,
    number bigint NOT NULL,
    token uuid NOT NULL,
    xact xid8 NOT NULL
) WITH (fillfactor = 90);
-- Tells this database's tokens from those of others.
CREATE TABLE IF NOT EXISTS pgha_commits.issuer (name text PRIMARY KEY);
INSERT INTO pgha_commits.issuer SELECT left(gen_random_uuid()::text, 8) WHERE NOT EXISTS (TABLE pgha_commits.issuer);

CREATE OR REPLACE FUNCTION pgha_commits.token() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    next bigint;
    drawn uuid := gen_random_uuid();
BEGIN
    -- status() compares flush positions, so the commit must be flushed before it becomes visible.
    IF current_setting('synchronous_commit') = 'off' AND current_setting('synchronous_standby_names') <> '' THEN
        SET LOCAL synchronous_commit = local;
    END IF;
    LOOP
        next := nextval('pgha_commits.numbers');
        -- A transaction of the round before may still hold this place.
        CONTINUE WHEN NOT pg_try_advisory_xact_lock(1885825121, (next % 1000000)::integer);
        INSERT INTO pgha_commits.ring AS r VALUES (next % 1000000, next, drawn, pg_current_xact_id())
            ON CONFLICT (place) DO UPDATE SET (number, token, xact) = (next, drawn, excluded.xact) WHERE r.number < next;
        EXIT WHEN FOUND;
    END LOOP;
    RETURN concat_ws('.', left(md5((SELECT min(name) FROM pgha_commits.issuer) || current_database()), 8), next, drawn);
END $$;

CREATE OR REPLACE FUNCTION pgha_commits.status(token text) RETURNS text
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    parts text[] := regexp_match(token, '^([0-9a-f]{8})\.([0-9]{1,18})\.([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})$');
    asked bigint := parts[2];
    there pgha_commits.ring;
    standbys text := current_setting('synchronous_standby_names');
    flushed pg_lsn;
BEGIN
    IF parts[1] IS DISTINCT FROM left(md5((SELECT min(name) FROM pgha_commits.issuer) || current_database()), 8) THEN
        RAISE invalid_parameter_value USING
            MESSAGE = format('%L is not a token of database %I', left(token, 80), current_database()),
            HINT = 'Ask in the database in which pgha_commits.token() has returned it.';
    END IF;
    -- A replica may lack the row, or have one that the next primary lacks.
    IF current_setting('transaction_read_only')::boolean THEN
        RETURN 'not known';
    END IF;
    -- Read first: after a write, the caller's own commit would wait for the standbys.
    SELECT * INTO there FROM pgha_commits.ring r WHERE r.place = asked % 1000000 AND r.token = parts[3]::uuid;
    IF NOT FOUND THEN
        BEGIN
            -- Unlike a query, this waits for a transaction that is still open, and sees one that has committed since the snapshot.
            INSERT INTO pgha_commits.ring AS r VALUES (asked % 1000000, 0, gen_random_uuid(), '0')
                ON CONFLICT (place) DO UPDATE SET number = r.number RETURNING * INTO there;
            RAISE SQLSTATE 'PGHA0';
        EXCEPTION
            WHEN SQLSTATE 'PGHA0' THEN NULL;
            WHEN lock_not_available OR serialization_failure OR deadlock_detected THEN RETURN 'not known';
        END;
    END IF;
    IF there.number > asked THEN
        RETURN 'not known';
    ELSIF there.token <> parts[3]::uuid THEN
        -- Until the members have committed this primary's opening, the next one may go on with the former primary's data.
        RETURN CASE WHEN nullif(current_setting('pgha.opened', true), '')::bigint
            <> ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint THEN 'not known' ELSE 'rolled back' END;
    ELSIF there.xact = pg_current_xact_id_if_assigned() THEN
        RETURN 'not known';
    ELSIF standbys = '' THEN
        RETURN 'committed';
    END IF;
    -- A commit that did not wait, or that crash recovery replayed, is visible before the synchronous standbys have it.
    flushed := pg_current_wal_flush_lsn();
    FOR attempt IN 1..45 LOOP
        PERFORM pg_stat_clear_snapshot();
        -- flush_lsn is hidden from an owner without pg_read_all_stats. An active physical slot shows the same position.
        PERFORM FROM pg_stat_replication w LEFT JOIN pg_replication_slots s ON s.active_pid = w.pid
            WHERE strpos(standbys, '"' || w.application_name || '"') > 0
                AND s.slot_type IS DISTINCT FROM 'logical'
                AND CASE WHEN w.state IS NULL THEN s.restart_lsn ELSE w.flush_lsn END >= flushed
            HAVING count(DISTINCT w.application_name) >= substring(standbys, '^[A-Z]+ ([0-9]+) ')::integer;
        IF FOUND THEN
            RETURN 'committed';
        END IF;
        -- One second in total.
        PERFORM pg_sleep(attempt * 0.001);
    END LOOP;
    RETURN 'not known';
END $$;

GRANT EXECUTE ON FUNCTION pgha_commits.token(), pgha_commits.status(text) TO PUBLIC;
COMMIT;
