-- What one database needs from its host, and what only the primary has. It loads no library and locks no user table.
WITH preload(list) AS (
    SELECT substr(setting, strpos(setting, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS setting
    WHERE setting ~ '^(session|local)_preload_libraries='
), dictionary(template, option) AS (
    SELECT tmplname, regexp_matches(dictinitoption, '(\w+) = ''?([a-z0-9_]+)', 'g')
    FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate WHERE d.oid >= 16384
)
SELECT 'library' AS kind, probin AS name FROM pg_proc
WHERE oid >= 16384 AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')
UNION
SELECT 'library', btrim(name, ' "') FROM preload, unnest(string_to_array(list, ',')) AS name
UNION
SELECT 'extension', extname::text FROM pg_extension
UNION
SELECT 'file', option_value FROM pg_foreign_table, pg_options_to_table(ftoptions) WHERE option_name = 'filename'
UNION
SELECT 'dictionary', option[2] || CASE lower(option[1])
    WHEN 'stopwords' THEN '.stop' WHEN 'afffile' THEN '.affix' WHEN 'synonyms' THEN '.syn' WHEN 'rules' THEN '.rules'
    WHEN 'dictfile' THEN CASE template WHEN 'thesaurus' THEN '.ths' ELSE '.dict' END
END FROM dictionary
UNION
SELECT 'unlogged', format('%I.%s', current_database(), c.oid::regclass) FROM pg_class c
WHERE CASE WHEN relpersistence = 'u' AND relkind IN ('r', 'S') THEN (pg_stat_file(pg_relation_filepath(c.oid), true)).size > 0 END
-- The sequence of a column goes with its table.
AND (relkind = 'r' OR NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype IN ('a', 'i')))
