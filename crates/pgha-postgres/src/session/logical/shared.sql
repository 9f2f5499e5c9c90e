-- What belongs to no database, and so passes neither logical replication nor its guard: a row for each fact, with the
-- statements that make it and take it back. They are empty where nothing is to be done, and NULL where pgha cannot do it.
-- Every version prints the same.
WITH roles AS (
    SELECT * FROM {roles} WHERE rolname !~ '^pg_' AND rolname NOT IN ({own})
), settings AS (
    SELECT CASE WHEN setrole = 0 THEN 'ROLE ALL' ELSE format('ROLE %s', setrole::regrole) END
            || coalesce(' IN DATABASE ' || quote_ident(datname), '') AS owner,
        split_part(setting, '=', 1) AS name, substr(setting, strpos(setting, '=') + 1) AS value
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting
    WHERE setrole = 0 OR setrole IN (SELECT oid FROM roles)
), places AS (
    SELECT 'DATABASE ' || quote_ident(datname) AS place, oid, 'pg_database' AS catalog, datdba AS owner,
        coalesce(datacl, acldefault('d', datdba)) AS acl
    FROM pg_database WHERE datname <> 'template0'
    UNION ALL
    SELECT 'TABLESPACE ' || quote_ident(spcname), oid, 'pg_tablespace', spcowner, coalesce(spcacl, acldefault('t', spcowner))
    FROM pg_tablespace WHERE spcname !~ '^pg_'
)
SELECT 1 AS step, place AS fact, NULL AS make, NULL AS undo FROM places
UNION ALL
SELECT 1, format('DATABASE %I in tablespace %I, with connections %s', datname, spcname, datallowconn), NULL, NULL
FROM pg_database JOIN pg_tablespace t ON t.oid = dattablespace WHERE datname <> 'template0'
UNION ALL
SELECT 2, format('ROLE %I', rolname), format('CREATE ROLE %I', rolname), format('DROP ROLE %I', rolname) FROM roles
UNION ALL
SELECT 3, format('the attributes of ROLE %I', rolname),
    format('ALTER ROLE %I %s CONNECTION LIMIT %s PASSWORD %L VALID UNTIL %L', rolname,
        (SELECT string_agg(CASE WHEN has THEN '' ELSE 'NO' END || word, ' ') FROM unnest(
            ARRAY[rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication, rolbypassrls],
            ARRAY['SUPERUSER', 'INHERIT', 'CREATEROLE', 'CREATEDB', 'LOGIN', 'REPLICATION', 'BYPASSRLS']) AS u (has, word)),
        rolconnlimit, rolpassword, coalesce(rolvaliduntil, 'infinity')), ''
FROM roles
UNION ALL
SELECT 4, format('%s in ROLE %s%s', member::regrole, roleid::regrole, options),
    -- An older version would give more rights than such a grant has.
    CASE WHEN {has_options} OR to_jsonb(m) ->> 'set_option' IS DISTINCT FROM 'false'
        AND (to_jsonb(m) ->> 'inherit_option' IS DISTINCT FROM 'false' OR NOT rolinherit)
        THEN format('GRANT %s TO %s%s', roleid::regrole, member::regrole, options) END,
    format('REVOKE %s FROM %s', roleid::regrole, member::regrole)
FROM pg_auth_members m JOIN roles r ON r.oid = member, LATERAL (
    SELECT CASE WHEN {has_options}
        THEN format(' WITH ADMIN %s, INHERIT %s, SET %s', admin_option::text, to_jsonb(m) ->> 'inherit_option', to_jsonb(m) ->> 'set_option')
        WHEN admin_option THEN ' WITH ADMIN OPTION' ELSE '' END) AS o (options)
UNION ALL
SELECT 5, format('the owner of %s', place), format('ALTER %s OWNER TO %s', place, owner::regrole), '' FROM places
UNION ALL
SELECT 5, format('the limit of DATABASE %I', datname), format('ALTER DATABASE %I CONNECTION LIMIT %s', datname, datconnlimit), ''
FROM pg_database WHERE datname <> 'template0'
UNION ALL
SELECT 6, grants, grants, format('REVOKE %s ON %s FROM %s', privilege_type, place, whom)
FROM places, aclexplode(acl),
    LATERAL (SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) AS w (whom),
    LATERAL (SELECT format('GRANT %s ON %s TO %s%s', privilege_type, place, whom,
        CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)) AS g (grants)
UNION ALL
SELECT 7, format('%s of %s', name, owner),
    -- As one literal a list would become a list of one name.
    CASE WHEN name ~ '^(search_path|temp_tablespaces|(session|local)_preload_libraries)$'
        THEN format('SELECT pg_catalog.set_config(%L, %L, true); ALTER %s SET %I FROM CURRENT', name, value, owner, name)
        ELSE format('ALTER %s SET %I TO %L', owner, name, value) END,
    format('ALTER %s RESET %I', owner, name)
FROM settings
UNION ALL
SELECT 8, format('the comment on %s', place), format('COMMENT ON %s IS %L', place, shobj_description(oid, catalog)), ''
FROM (SELECT place, oid, catalog FROM places UNION ALL SELECT format('ROLE %I', rolname), oid, 'pg_authid' FROM roles) AS c
{parameters}
ORDER BY 1
