-- Pairs of an index and a collation that its contents depend on. `indcollation` covers only keys of collatable types.
-- Collation 100 is the database's default; access method 405 is hash, 2742 is GIN.
WITH RECURSIVE indexes AS (
    SELECT indexrelid, indrelid, indkey, indclass, indcollation, indnkeyatts, relam, concat(indexprs, indpred) AS trees
    FROM pg_index JOIN pg_class ON oid = indexrelid
), compared (indexrelid, type) AS (
    SELECT indexrelid, atttypid FROM indexes JOIN pg_attribute ON attrelid = indexrelid AND attnum <= indnkeyatts WHERE relam <> 405
    -- GiST and BRIN may store another type than they compare.
    UNION SELECT indexrelid, atttypid FROM indexes JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::int2[])[:indnkeyatts - 1])
    WHERE relam NOT IN (405, 2742)
    UNION SELECT indexrelid, found[1]::oid
    FROM indexes, regexp_matches(trees, ':(?:vartype|consttype|[a-z]*resulttype|row_typeid) (\d+)', 'g') AS found WHERE trees <> ''
), ranges AS MATERIALIZED (
    -- PostgreSQL 13 has no multiranges.
    SELECT rngtypid, rngsubtype, rngcollation, (to_jsonb(r)->>'rngmultitypid')::oid AS multirange FROM pg_range AS r
), parts (root, type, collid) AS (
    SELECT type, type, 0::oid FROM compared
    UNION SELECT root, part.* FROM parts JOIN pg_type AS t ON t.oid = type, LATERAL (
        VALUES (typbasetype, 0::oid), (typelem, 0::oid)
        UNION ALL SELECT 0::oid, 100::oid WHERE t.oid = 'jsonb'::regtype
        UNION ALL SELECT atttypid, attcollation FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped
        UNION ALL SELECT rngsubtype, rngcollation FROM ranges WHERE t.oid IN (rngtypid, multirange)
    ) AS part
)
SELECT indexrelid, unnest(indcollation::oid[]) AS collid FROM indexes
UNION SELECT indexrelid, collid FROM compared JOIN parts ON root = compared.type
-- Operators and functions in expressions and predicates. A row comparison has a list of collations.
UNION SELECT indexrelid, unnest(string_to_array(found[1], ' '))::oid
FROM indexes, regexp_matches(trees, ':inputcollid(?:s \(o)? (\d+(?: \d+)*)', 'g') AS found WHERE trees <> ''
-- A user's function may compare text in its body.
UNION SELECT indexrelid, 100 FROM indexes JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = indexrelid
WHERE trees <> '' AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)
-- GIN sorts text keys by the default collation if the column has none, as with hstore.
UNION SELECT indexrelid, 100 FROM indexes, unnest(indclass::oid[], indcollation::oid[]) AS key (class, collid)
JOIN pg_opclass AS o ON o.oid = class JOIN pg_amproc ON amprocfamily = opcfamily
WHERE relam = 2742 AND collid = 0 AND amprocnum = 1 AND amproc = 'bttextcmp'::regproc
