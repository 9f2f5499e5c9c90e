-- A row in this table makes the other version refresh a materialized view.
CREATE TABLE pgha_upgrade.refreshed (relation oid PRIMARY KEY, populated boolean NOT NULL);

CREATE FUNCTION pgha_upgrade.refresh() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, public AS $$
BEGIN
    -- A session of the users may run as a replica too.
    IF session_user OPERATOR(pg_catalog.=) 'pgha_sidecar' THEN
        EXECUTE pg_catalog.textcat(pg_catalog.textcat('REFRESH MATERIALIZED VIEW ', NEW.relation::pg_catalog.regclass::pg_catalog.text),
            CASE WHEN NEW.populated THEN '' ELSE ' WITH NO DATA' END);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER pgha_upgrade AFTER INSERT ON pgha_upgrade.refreshed FOR EACH ROW EXECUTE FUNCTION pgha_upgrade.refresh();
ALTER TABLE pgha_upgrade.refreshed ENABLE REPLICA TRIGGER pgha_upgrade;
