-- A row in this table makes the other version refresh a materialized view.
CREATE TABLE pgha_upgrade.refreshed (relation oid PRIMARY KEY, populated boolean NOT NULL);

CREATE FUNCTION pgha_upgrade.refresh() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    command text := concat('REFRESH MATERIALIZED VIEW ', NEW.relation::regclass, CASE WHEN NOT NEW.populated THEN ' WITH NO DATA' END);
BEGIN
    -- A session of the users may run as a replica too.
    IF session_user = 'pgha_sidecar' THEN
        -- For the view's functions, which run as its owner: the search_path of that role, or of the database.
        PERFORM set_config('search_path', coalesce((SELECT option_value FROM pg_db_role_setting, pg_options_to_table(setconfig)
            WHERE option_name = 'search_path' AND setrole IN (0, relowner)
                AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
            ORDER BY setrole DESC, setdatabase DESC LIMIT 1), format('"$user", public, %s', relnamespace::regnamespace)), true)
        FROM pg_class WHERE oid = NEW.relation;
        EXECUTE command;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER pgha_upgrade AFTER INSERT ON pgha_upgrade.refreshed FOR EACH ROW EXECUTE FUNCTION pgha_upgrade.refresh();
ALTER TABLE pgha_upgrade.refreshed ENABLE REPLICA TRIGGER pgha_upgrade;
