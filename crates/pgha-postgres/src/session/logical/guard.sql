-- Logical replication carries no change of the schema, so this refuses them. It does so only where slots feed another
-- server: a backup or a replica that has these objects is not bound by them.
CREATE SCHEMA pgha_upgrade;
COMMENT ON SCHEMA pgha_upgrade IS 'pgha removes this when the upgrade, or the move, is over';

CREATE FUNCTION pgha_upgrade.guard() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user = 'pgha_sidecar' OR current_setting('pgha.moves', true) = 'on' OR tg_tag = 'REINDEX'
        OR NOT EXISTS (SELECT FROM pg_replication_slots WHERE starts_with(slot_name, 'pgha_upgrade')) THEN
        RETURN;
    ELSIF tg_event = 'ddl_command_start' THEN
        -- These commit on the way, so their end is too late to refuse them.
        IF tg_tag NOT IN ('CREATE INDEX', 'DROP INDEX', 'ALTER TABLE') OR current_query() !~* '\mconcurrently\M' THEN
            RETURN;
        END IF;
    ELSIF tg_event = 'sql_drop' THEN
        IF NOT EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE original AND NOT is_temporary) THEN
            RETURN;
        END IF;
    ELSIF tg_tag = 'REFRESH MATERIALIZED VIEW' AND '{moves}' THEN
        -- A move refreshes all views at its end.
        RETURN;
    ELSIF tg_tag = 'REFRESH MATERIALIZED VIEW' AND to_regclass('pgha_upgrade.refreshed') IS NOT NULL THEN
        INSERT INTO pgha_upgrade.refreshed
            SELECT DISTINCT oid, relispopulated FROM pg_event_trigger_ddl_commands() JOIN pg_class ON oid = objid
            WHERE relkind = 'm';
        DELETE FROM pgha_upgrade.refreshed;
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands()
        WHERE schema_name IS DISTINCT FROM 'pg_temp' AND coalesce(object_identity, '') NOT LIKE '% on pg\_temp.%') THEN
        RETURN;
    END IF;
    RAISE EXCEPTION '% is refused while another PostgreSQL follows this database', tg_tag USING
        ERRCODE = 'object_not_in_prerequisite_state',
        DETAIL = 'That server would not get the change.',
        HINT = '{hint}';
END $$;

CREATE EVENT TRIGGER pgha_upgrade_start ON ddl_command_start EXECUTE FUNCTION pgha_upgrade.guard();
CREATE EVENT TRIGGER pgha_upgrade_end ON ddl_command_end EXECUTE FUNCTION pgha_upgrade.guard();
CREATE EVENT TRIGGER pgha_upgrade_drop ON sql_drop EXECUTE FUNCTION pgha_upgrade.guard();
ALTER EVENT TRIGGER pgha_upgrade_start ENABLE ALWAYS;
ALTER EVENT TRIGGER pgha_upgrade_end ENABLE ALWAYS;
ALTER EVENT TRIGGER pgha_upgrade_drop ENABLE ALWAYS;
