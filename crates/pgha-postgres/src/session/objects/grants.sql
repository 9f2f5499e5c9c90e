-- The statements that give $role its $level on all that users have made in this database, and on all that they will make.
WITH spaces AS (
    SELECT * FROM pg_namespace WHERE nspname !~ '^(pg_|pgha(_commits|_upgrade)?$|information_schema$)'
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_namespace'::regclass AND deptype = 'e')
), tables AS (
    SELECT * FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relnamespace IN (SELECT oid FROM spaces)
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
), owners AS (
    SELECT datdba AS oid FROM pg_database WHERE datname = current_database()
    UNION SELECT nspowner FROM spaces WHERE nspname <> 'public' UNION SELECT relowner FROM tables
), makers AS (
    -- Default privileges count for the role that makes a table, and migrations often run as a member of the owner.
    SELECT * FROM pg_roles AS r WHERE rolname !~ '^pg_' AND EXISTS (
        SELECT FROM owners WHERE owners.oid = r.oid OR NOT r.rolsuper AND pg_has_role(r.oid, owners.oid, 'MEMBER'))
), objects (kind, prefix, target, acl, owner) AS (
    SELECT 'd', '', format('DATABASE %I', datname), datacl, datdba FROM pg_database WHERE datname = current_database()
    UNION ALL SELECT 'n', '', format('SCHEMA %I', nspname), nspacl, nspowner FROM spaces
    UNION ALL SELECT CASE relkind WHEN 'S' THEN 'S' ELSE 'r' END, '',
        CASE relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || oid::regclass, relacl, relowner FROM tables
    UNION ALL SELECT kind, format('ALTER DEFAULT PRIVILEGES FOR ROLE %I ', rolname), target,
        (SELECT defaclacl FROM pg_default_acl WHERE defaclrole = makers.oid AND defaclnamespace = 0 AND defaclobjtype::text = kind), oid
    FROM makers, (VALUES ('n', 'SCHEMAS'), ('r', 'TABLES'), ('S', 'SEQUENCES')) AS future (kind, target)
), privileges (kind, privilege, level) AS (
    VALUES ('d', 'CONNECT', 1), ('n', 'USAGE', 1), ('r', 'SELECT', 1), ('S', 'SELECT', 1),
        ('r', 'INSERT', 2), ('r', 'UPDATE', 2), ('r', 'DELETE', 2), ('S', 'USAGE', 2)
), asked (name, wanted) AS (VALUES ($role, $level))
SELECT format(CASE WHEN level <= wanted THEN '%sGRANT %s ON %s TO %I' ELSE '%sREVOKE %s ON %s FROM %I' END,
    prefix, string_agg(privilege, ', '), target, name)
FROM objects JOIN privileges USING (kind), asked LEFT JOIN pg_roles AS role ON rolname = name
WHERE owner IS DISTINCT FROM role.oid AND (level <= wanted) <> EXISTS (
    SELECT FROM aclexplode(acl) WHERE grantee = role.oid AND grantor = owner AND privilege_type = privilege)
GROUP BY prefix, target, name, level <= wanted
