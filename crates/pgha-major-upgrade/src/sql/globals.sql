-- Global objects belong to no database, so they pass neither logical replication nor the guard. Each row is one fact, with the
-- statement that establishes it on the other server, and the one that removes it here. A statement is NULL where pgha cannot
-- do that. `fact` and `value` are the same on all versions.
WITH roles AS (
    SELECT oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication, rolbypassrls, rolconnlimit,
        nullif(rolpassword, '********') AS rolpassword, rolvaliduntil
    FROM {roles} WHERE rolname !~ '^pg_' AND rolname NOT IN ({own})
), settings AS (
    SELECT coalesce('ROLE ' || quote_ident(rolname), 'ROLE ALL') || coalesce(' IN DATABASE ' || quote_ident(datname), '') AS owner,
        rolname, datname, split_part(setting, '=', 1) AS name, substr(setting, strpos(setting, '=') + 1) AS value
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN roles r ON r.oid = setrole,
        unnest(setconfig) AS setting
    WHERE setrole = 0 OR r.oid IS NOT NULL
), places AS (
    SELECT 'DATABASE ' || quote_ident(datname) AS place, datname, oid, tableoid AS catalog, datdba AS owner,
        coalesce(datacl, acldefault('d', datdba)) AS acl
    FROM pg_database WHERE datname <> 'template0'
    UNION ALL
    SELECT 'TABLESPACE ' || quote_ident(spcname), '', oid, tableoid, spcowner, coalesce(spcacl, acldefault('t', spcowner))
    FROM pg_tablespace WHERE spcname !~ '^pg_'
), labelled AS (
    SELECT place, NULL::name AS rolname, datname, oid, catalog FROM places
    UNION ALL SELECT format('ROLE %I', rolname), rolname, NULL, oid, 'pg_authid'::regclass::oid FROM roles
), memberships AS (
    -- Since PostgreSQL 16 each grantor's grant is a row of its own, with options. Before, the member's attribute decides on INHERIT.
    SELECT roleid::regrole AS role, r.rolname, r.rolinherit,
        CASE WHEN {grantors} AND (grantor <> 10 OR NOT {own_options}) THEN ' GRANTED BY ' || quote_ident(g.rolname) END AS granted,
        bool_or(admin_option) AS admin, bool_or(coalesce((to_jsonb(m) ->> 'inherit_option')::boolean, r.rolinherit)) AS inherit,
        bool_or(coalesce((to_jsonb(m) ->> 'set_option')::boolean, true)) AS set,
        string_agg(format('REVOKE %s FROM %I%s', roleid::regrole, r.rolname,
            CASE WHEN {own_options} THEN format(' GRANTED BY %I CASCADE', g.rolname) END), '; ') AS revoke
    FROM pg_auth_members m JOIN pg_roles r ON r.oid = member LEFT JOIN pg_roles g ON g.oid = grantor AND ({own_options} OR g.rolname NOT IN ({own}))
    WHERE r.rolname NOT IN ({own}) AND (r.rolname !~ '^pg_' OR roleid >= 16384)
    GROUP BY 1, 2, 3, 4
)
SELECT 1 AS step, place AS fact, '' AS value, NULL AS make, NULL AS undo, NULL::name AS role, datname AS database FROM places
UNION ALL
SELECT 1, format('the tablespace of DATABASE %I', datname), spcname::text, NULL, NULL, NULL, ''
FROM pg_database JOIN pg_tablespace t ON t.oid = dattablespace WHERE datname <> 'template0'
UNION ALL
SELECT 1, format('the locale or ALLOW_CONNECTIONS of DATABASE %I', datname),
    concat_ws(' ', encoding, datcollate, datctype, to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale', datallowconn),
    NULL, NULL, NULL, datname
FROM pg_database d WHERE datname <> 'template0'
UNION ALL
SELECT 2, format('ROLE %I', rolname), '', format('CREATE ROLE %I', rolname), format('DROP ROLE %I', rolname), rolname, NULL FROM roles
UNION ALL
SELECT 3, format('%s of ROLE %I', word, rolname), value, format('ALTER ROLE %I %s %s', rolname, word, value),
    format('ALTER ROLE %I %s', rolname, reset), rolname, NULL
FROM roles, LATERAL (VALUES
    (rolsuper, 'SUPERUSER', '', 'NOSUPERUSER'), (NOT rolinherit, 'NOINHERIT', '', 'INHERIT'), (rolcanlogin, 'LOGIN', '', 'NOLOGIN'),
    (rolcreaterole, 'CREATEROLE', '', 'NOCREATEROLE'), (rolcreatedb, 'CREATEDB', '', 'NOCREATEDB'),
    (rolreplication, 'REPLICATION', '', 'NOREPLICATION'), (rolbypassrls, 'BYPASSRLS', '', 'NOBYPASSRLS'),
    (rolconnlimit <> -1, 'CONNECTION LIMIT', rolconnlimit::text, 'CONNECTION LIMIT -1'),
    (rolpassword IS NOT NULL, 'PASSWORD', quote_literal(rolpassword), 'PASSWORD NULL'),
    (rolvaliduntil < 'infinity', 'VALID UNTIL', quote_literal(rolvaliduntil), 'VALID UNTIL ''infinity''')
) AS a (has, word, value, reset) WHERE has
UNION ALL
SELECT 4, format('the membership of %I in ROLE %s%s%s', rolname, role, options, granted), '',
    format('GRANT %s TO %I', role, rolname) || CASE WHEN {other_options} THEN options
        WHEN set AND inherit = rolinherit THEN CASE WHEN admin THEN ' WITH ADMIN OPTION' ELSE '' END END || coalesce(granted, ''),
    revoke, rolname, NULL
FROM memberships, format(' WITH ADMIN %s, INHERIT %s, SET %s', admin::text, inherit::text, set::text) AS options
-- The creator of a role gets a grant that only allows administering it. Older versions have CREATEROLE for that.
WHERE {other_options} OR inherit OR set
UNION ALL
SELECT 5, format('the owner of %s', place), owner::regrole::text, format('ALTER %s OWNER TO %s', place, owner::regrole), NULL, NULL, datname
FROM places
UNION ALL
SELECT 5, format('the options of DATABASE %I', datname), options, format('ALTER DATABASE %I %s', datname, options), NULL, NULL, datname
FROM pg_database, format('CONNECTION LIMIT %s IS_TEMPLATE %s', datconnlimit, datistemplate::text) AS options WHERE datname <> 'template0'
UNION ALL
SELECT 5, format('%s of TABLESPACE %I', option_name, spcname), option_value,
    format('ALTER TABLESPACE %I SET (%I = %L)', spcname, option_name, option_value),
    format('ALTER TABLESPACE %I RESET (%I)', spcname, option_name), NULL, ''
FROM pg_tablespace, pg_options_to_table(spcoptions)
UNION ALL
SELECT 6, concat(grants, ' GRANTED BY ' || by), '', concat('SET LOCAL ROLE ' || by || '; ', grants),
    concat('SET LOCAL ROLE ' || by || '; ', format('REVOKE %s ON %s FROM %s CASCADE', privilege_type, place, whom)), rolname, datname
FROM (SELECT place, datname, owner, acl FROM places {parameters}) AS p CROSS JOIN aclexplode(acl) LEFT JOIN pg_roles r ON r.oid = grantee,
    LATERAL (SELECT coalesce(quote_ident(rolname), 'PUBLIC'), nullif(grantor, owner)::regrole::text) AS w (whom, by),
    format('GRANT %s ON %s TO %s%s', privilege_type, place, whom, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) AS grants
WHERE coalesce(rolname, '') NOT IN ({own}) AND (grantee <> 10 OR datname IS NOT NULL)
UNION ALL
SELECT 7, format('the setting %s of %s', lower(name), owner), value,
    -- As one literal a list would become a list of one name.
    CASE WHEN name ~ '^(search_path|temp_tablespaces|(session|local)_preload_libraries)$'
        THEN format('SELECT pg_catalog.set_config(%L, %L, true); ALTER %s SET %I FROM CURRENT', name, value, owner, name)
        ELSE format('ALTER %s SET %I TO %L', owner, name, value) END,
    format('ALTER %s RESET %I', owner, name), rolname, datname
FROM settings
UNION ALL
SELECT 8, format('the comment on %s', place), description, format('COMMENT ON %s IS %L', place, description),
    format('COMMENT ON %s IS NULL', place), rolname, datname
FROM labelled l JOIN pg_shdescription ON (objoid, classoid) = (l.oid, catalog)
UNION ALL
SELECT 8, format('the security label of %I on %s', provider, place), label,
    format('SECURITY LABEL FOR %I ON %s IS %L', provider, place, label),
    format('SECURITY LABEL FOR %I ON %s IS NULL', provider, place), rolname, datname
FROM labelled l JOIN pg_shseclabel ON (objoid, classoid) = (l.oid, catalog)
