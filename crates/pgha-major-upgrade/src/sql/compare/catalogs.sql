-- The schema of a database, in a form that is the same on all versions. `catalogs.rs` expands the macros in braces, and drops a
-- line unless the conditions in its comment hold. Each query reads one catalog, as `o`, and returns a row for each object.
--
-- `expression`, `query` and `statement` hold deparsed SQL, which versions print differently. `context` says how to parse it again.
--
-- A query with a line `ALTERED` is for built-in objects, which differ between versions. It compares only those objects for which
-- that line's condition holds on the source. The copy may lack an `optional` one, such as a function whose grants were revoked
-- again because the new version has removed it.
--
-- The guard runs these queries with a snapshot from before a command. Most catalog functions ignore snapshots, so a property
-- that ALTER can change has to be read from a column.

SELECT nspowner::regrole AS owner, {acl coalesce(nspacl, acldefault('n', nspowner))} AS privileges,
    format('schema %I', nspname) AS object
FROM pg_namespace o WHERE {schema o.oid} AND {standalone o.oid}
    AND nspname <> 'pg_catalog' -- compare

SELECT relname AS name, relnamespace::regnamespace AS schema, relowner::regrole AS owner,
    {acl coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))} AS privileges,
    CASE WHEN relkind NOT IN ('p', 'I') THEN relpersistence END AS persistence, -- 15+ compare
    CASE WHEN relkind NOT IN ('p', 'I', 'S') THEN relpersistence END AS persistence, -- <15 compare
    relpersistence AS persistence, -- guard
    {sorted reloptions} AS options,
    (SELECT {sorted t.reloptions} FROM pg_class t WHERE t.oid = o.reltoastrelid AND t.reloptions IS NOT NULL) AS "TOAST options",
    (SELECT amname FROM pg_am WHERE oid = relam) AS "access method", -- 12+
    (SELECT spcname FROM pg_tablespace WHERE oid = reltablespace) AS tablespace, -- upgrade data
    relrowsecurity AS "row security", relforcerowsecurity AS "forced row security", reloftype::regtype AS type,
    CASE WHEN relkind NOT IN ('r', 'p') THEN NULL
        WHEN relreplident = 'f' AND to_regclass(format('pgha_upgrade.keyless_%s_n', o.oid)) IS NOT NULL THEN 'n' -- move compare
        WHEN relreplident = 'f' AND to_regclass(format('pgha_upgrade.keyless_%s_d', o.oid)) IS NOT NULL THEN 'd' -- move compare
        WHEN relreplident = 'i' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = o.oid AND indisreplident) THEN 'd' -- compare
        ELSE relreplident END AS "replica identity",
    pg_get_expr(relpartbound, 0) AS "partition bound",
    ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = o.oid AND attnum > 0 AND NOT attisdropped AND relkind NOT IN ('i', 'I')
        AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = o.oid) -- move
        ORDER BY attnum) AS columns,
    {identity} AS object
FROM pg_class o WHERE {relation o.oid}

-- The types of a view's columns follow from its definition, and change with those of the catalogs that it reads.
-- Recent minor versions store the LSN at which a column was defined as its option `pg_attver`.
SELECT CASE WHEN {stored attrelid} THEN format_type(atttypid, atttypmod) END AS type, attnotnull AS "NOT NULL",
    CASE WHEN {stored attrelid} THEN attstorage END AS storage,
    attidentity AS identity, -- 17+
    CASE WHEN attrelid NOT IN (SELECT oid FROM pg_class WHERE relispartition) THEN attidentity END AS identity, -- <17
    attgenerated AS generated, -- 12+
    attcompression AS compression, -- 14+
    CASE WHEN {stored attrelid} THEN {collation attcollation} END AS collation, nullif(attstattarget, -1) AS "statistics target",
    ARRAY(SELECT item COLLATE "C" FROM unnest(attoptions || attfdwoptions) AS item
        WHERE split_part(item, '=', 1) <> 'pg_attver' ORDER BY 1) AS options, {acl attacl} AS privileges,
    format('column %s.%I', attrelid::regclass, attname) AS object
FROM pg_attribute o WHERE {relation attrelid} AND NOT attisdropped AND (attnum > 0 OR attacl IS NOT NULL)
    AND attrelid NOT IN (SELECT indexrelid FROM pg_index) -- compare

-- A restore drops DEFAULT NULL, unless it overrides the default of a domain.
SELECT pg_get_expr(adbin, adrelid) AS expression, adrelid::regclass AS context,
    format('default of column %s.%I', adrelid::regclass,
        (SELECT attname FROM pg_attribute WHERE attrelid = adrelid AND attnum = adnum)) AS object
FROM pg_attrdef o WHERE {relation adrelid}
    AND NOT {null adbin} -- compare

SELECT conname AS name, contype AS kind, condeferrable AS deferrable, condeferred AS deferred, convalidated AS validated,
    conenforced AS enforced, -- 18+
    connoinherit AND contype IN ('c', 'n') AS "NO INHERIT", conexclop::regoperator[] AS operators,
    CASE WHEN contype IN ('p', 'u', 'f') THEN pg_get_constraintdef(o.oid) END AS definition,
    pg_get_expr(conbin, conrelid) AS expression,
    coalesce((SELECT format('(SELECT NULL::%s AS value) AS v', format_type(typbasetype, typtypmod)) FROM pg_type WHERE oid = contypid),
        conrelid::regclass::text) AS context,
    format('constraint %I on %s', conname, coalesce(nullif(contypid, 0)::regtype::text, conrelid::regclass::text)) AS object
FROM pg_constraint o WHERE {user connamespace} AND (conrelid = 0 OR {relation conrelid})
    AND contype <> 'n' -- <18
    AND contype <> 't' AND (contype <> 'f' OR conparentid = 0) -- compare

SELECT indrelid::regclass AS table, {columns indrelid, indkey} AS columns, indnkeyatts AS "key columns", indoption AS order,
    indisunique AS unique, indisclustered AS "CLUSTER", indisreplident AS "replica identity",
    indnullsnotdistinct AS "NULLS NOT DISTINCT", -- 15+
    indisvalid AS valid, -- guard
    ARRAY(SELECT (SELECT opcname FROM pg_opclass WHERE oid = id) FROM unnest(indclass) AS id) AS "operator classes",
    ARRAY(SELECT {collation id} FROM unnest(indcollation) AS id) AS collations,
    ARRAY(SELECT concat(nullif(attstattarget, -1), attoptions) FROM pg_attribute WHERE attrelid = indexrelid ORDER BY attnum) AS options,
    concat_ws(', ', pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid)) AS expression, indrelid::regclass AS context,
    format('definition of index %s', indexrelid::regclass) AS object
FROM pg_index o WHERE {relation indexrelid}

SELECT inhparent::regclass AS parent,
    inhdetachpending AS "pending detach", -- 14+
    format('inheritance of %s from %s', inhrelid::regclass, inhparent::regclass) AS object
FROM pg_inherits o WHERE {relation inhrelid}

SELECT partstrat AS strategy, {columns partrelid, partattrs} AS columns,
    pg_get_expr(partexprs, partrelid) AS expression, partrelid::regclass AS context,
    format('partition key of %s', partrelid::regclass) AS object
FROM pg_partitioned_table o WHERE {relation partrelid}

SELECT seqtypid::regtype AS type, seqstart AS start, seqincrement AS increment, seqmin AS minimum, seqmax AS maximum,
    seqcache AS cache, seqcycle AS cycle, format('parameters of sequence %s', seqrelid::regclass) AS object
FROM pg_sequence o WHERE {relation seqrelid}

SELECT format('dependency of %s on %s', {name classid, objid, objsubid}, {name refclassid, refobjid, refobjsubid}) AS object
FROM pg_depend o WHERE classid = 'pg_class'::regclass AND {relation objid} AND refobjsubid > 0 AND deptype = 'a'
    AND (objid IN (SELECT seqrelid FROM pg_sequence)) IS TRUE

SELECT deptype AS kind, format('%s in %s', {name classid, objid, objsubid}, {name refclassid, refobjid, 0}) AS object
FROM pg_depend o WHERE refclassid = 'pg_extension'::regclass AND refobjid >= 16384 AND deptype IN ('e', 'x')
    AND deptype = 'x' -- move compare
    AND NOT EXISTS (SELECT FROM pg_depend i WHERE (i.classid, i.objid) = (o.classid, o.objid) AND i.deptype = 'i' OFFSET 0)

SELECT pg_get_viewdef(ev_class) AS query, format('definition of view %s', ev_class::regclass) AS object
FROM pg_rewrite o WHERE {relation ev_class} AND rulename = '_RETURN'

SELECT ev_enabled AS enabled, regexp_replace(pg_get_ruledef(o.oid), '^CREATE', 'CREATE OR REPLACE') AS statement,
    format('pg_get_ruledef(%s)', o.oid) AS context, format('rule %I on %s', rulename, ev_class::regclass) AS object
FROM pg_rewrite o WHERE {relation ev_class} AND rulename <> '_RETURN'

SELECT tgfoid::regprocedure AS function, tgtype AS events, tgenabled AS enabled, tgargs AS arguments,
    {columns tgrelid, tgattr} AS columns, tgoldtable AS "old table", tgnewtable AS "new table",
    tgdeferrable AS deferrable, tginitdeferred AS deferred, tgconstrrelid::regclass AS "referenced table",
    {tree tgqual} AS condition, -- guard
    CASE WHEN tgqual IS NOT NULL THEN substring(pg_get_triggerdef(o.oid) FROM ' WHEN (\(.*\)) EXECUTE ') END AS expression,
    format('%1$s AS old, %1$s AS new', tgrelid::regclass) AS context, format('trigger %I on %s', tgname, tgrelid::regclass) AS object
FROM pg_trigger o WHERE {relation tgrelid}
    AND (NOT tgisinternal OR tgconstraint = 0 OR tgfoid >= 16384) -- compare

-- `pg_dump` does not keep DISABLE TRIGGER ALL for the triggers that enforce a constraint.
SELECT DISTINCT format('the disabled state of constraint %I on %s', (SELECT conname FROM pg_constraint WHERE oid = tgconstraint),
    tgrelid::regclass) AS object
FROM pg_trigger o WHERE {relation tgrelid} AND tgisinternal AND tgconstraint <> 0 AND tgfoid < 16384 AND tgenabled = 'D' -- compare

SELECT polcmd AS command, polpermissive AS permissive, {sorted polroles::regrole[]} AS roles,
    coalesce(pg_get_expr(polqual, polrelid), 'NULL') || ', ' || coalesce(pg_get_expr(polwithcheck, polrelid), 'NULL') AS expression,
    polrelid::regclass AS context, format('policy %I on %s', polname, polrelid::regclass) AS object
FROM pg_policy o WHERE {relation polrelid}

SELECT stxowner::regrole AS owner, {sorted {columns stxrelid, stxkeys}} AS columns, stxrelid::regclass AS table,
    stxkind AS kinds, -- 12+
    nullif(stxstattarget, -1) AS "statistics target", -- 13+
    pg_get_expr(stxexprs, stxrelid) AS expression, stxrelid::regclass AS context, -- 14+
    format('statistics %s.%I', stxnamespace::regnamespace, stxname) AS object
FROM pg_statistic_ext o WHERE {relation stxrelid}

SELECT proname AS name, pronamespace::regnamespace AS schema, proowner::regrole AS owner,
    {acl coalesce(proacl, acldefault('f', proowner))} AS privileges, (SELECT lanname FROM pg_language WHERE oid = prolang) AS language,
    prorettype::regtype AS result, proretset AS "SETOF", concat(proargnames, proargmodes, proallargtypes::regtype[]) AS arguments,
    {hash concat(probin, ' ', prosrc)} AS source, prosecdef AS "SECURITY DEFINER", proleakproof AS "LEAKPROOF", proisstrict AS "STRICT",
    provolatile AS volatility, proparallel AS "PARALLEL", procost AS cost, prorows AS rows,
    prosupport AS "support function", -- 12+
    {hash translate(proconfig::text, ' "\', '')} AS settings,
    {tree prosqlbody} AS body, -- 14+ guard
    pg_get_expr(proargdefaults, 0) AS expression, '(SELECT) AS v' AS context, {identity} AS object
FROM pg_proc o WHERE {user pronamespace} AND {explicit}

SELECT pg_get_functiondef(o.oid) AS statement, format('pg_get_functiondef(%s)', o.oid) AS context, -- 14+
    'body of ' || {identity} AS object -- 14+
FROM pg_proc o WHERE {user pronamespace} AND prosqlbody IS NOT NULL -- 14+

SELECT {hash (to_jsonb(o) - ARRAY['aggsortop', 'aggtranstype', 'aggmtranstype', 'aggfnoid', 'aggtransfn', 'aggfinalfn', 'aggcombinefn'])::text}
        AS definition,
    ARRAY[aggtransfn, aggfinalfn, aggcombinefn]::regprocedure[] AS functions, aggsortop::regoperator AS "sort operator",
    ARRAY[aggtranstype, aggmtranstype]::regtype[] AS state, format('definition of aggregate %s', aggfnoid::regprocedure) AS object
FROM pg_aggregate o WHERE aggfnoid >= 16384 AND {standalone aggfnoid, pg_proc}

SELECT typname AS name, typnamespace::regnamespace AS schema, typowner::regrole AS owner, typtype AS kind,
    {acl coalesce(typacl, acldefault('T', typowner))} AS privileges, format_type(typbasetype, typtypmod) AS "base type",
    typnotnull AS "NOT NULL", {collation typcollation} AS collation,
    CASE typtype WHEN 'b' THEN concat_ws(' ', typinput, typoutput, typreceive, typsend, typmodin, typmodout, typanalyze, typlen,
        typstorage, typcategory, typispreferred, typbyval, typalign, typdelim, typelem::regtype, typdefault) END AS definition,
    pg_get_expr(typdefaultbin, 0) AS expression, '(SELECT) AS v' AS context, {identity} AS object
FROM pg_type o WHERE {user typnamespace} AND {explicit}

SELECT (SELECT count(*) FROM pg_enum e WHERE e.enumtypid = o.enumtypid AND e.enumsortorder <= o.enumsortorder) AS position,
    format('value %L of type %s', enumlabel, enumtypid::regtype) AS object
FROM pg_enum o WHERE {standalone enumtypid, pg_type}

SELECT rngsubtype::regtype AS subtype, {collation rngcollation} AS collation,
    (SELECT opcname FROM pg_opclass WHERE oid = rngsubopc) AS "operator class",
    rngmultitypid::regtype AS multirange, -- 14+
    ARRAY[rngcanonical, rngsubdiff]::regprocedure[] AS functions, format('range %s', rngtypid::regtype) AS object
FROM pg_range o WHERE rngtypid >= 16384 AND {standalone rngtypid, pg_type}

SELECT castfunc::regprocedure AS function, castcontext AS use, castmethod AS method, {identity} AS object
FROM pg_cast o WHERE {user} AND {explicit}

SELECT oprnamespace::regnamespace AS schema, oprowner::regrole AS owner, oprcanhash AS "HASHES", oprcanmerge AS "MERGES",
    ARRAY[oprcode, oprrest, oprjoin]::regprocedure[] AS functions, ARRAY[oprcom, oprnegate]::regoperator[] AS "related operators",
    {identity} AS object
FROM pg_operator o WHERE {user oprnamespace} AND oprcode <> 0

-- PostgreSQL 19 prefers its own operator classes for inet to those of btree_gist.
SELECT opcname AS name, opcnamespace::regnamespace AS schema, opcowner::regrole AS owner, opcintype::regtype AS type,
    (SELECT opfname FROM pg_opfamily WHERE oid = opcfamily) AS family, opckeytype::regtype AS storage,
    opcdefault AND opcname NOT IN ('gist_inet_ops', 'gist_cidr_ops') AS default, {identity} AS object
FROM pg_opclass o WHERE {user opcnamespace}

SELECT opfname AS name, opfnamespace::regnamespace AS schema, opfowner::regrole AS owner, {identity} AS object
FROM pg_opfamily o WHERE {user opfnamespace}

SELECT amopopr::regoperator AS operator, amoppurpose AS purpose, {identity} AS object
FROM pg_amop o WHERE o.oid >= 16384 AND {standalone amopfamily, pg_opfamily}

SELECT amproc::regprocedure AS function, {identity} AS object
FROM pg_amproc o WHERE o.oid >= 16384 AND {standalone amprocfamily, pg_opfamily}

SELECT amhandler AS handler, {identity} AS object
FROM pg_am o WHERE {user}

SELECT collowner::regrole AS owner, collprovider AS provider,
    collisdeterministic AS deterministic, -- 12+
    collicurules AS rules, -- 16+
    coalesce(to_jsonb(o) ->> 'colllocale', to_jsonb(o) ->> 'colliculocale', collcollate) AS locale, -- 16+
    CASE collprovider WHEN 'c' THEN concat(collcollate, ' ', collctype) END AS "libc locale",
    format('collation %s.%I', collnamespace::regnamespace, collname) AS object
FROM pg_collation o WHERE {user collnamespace}
    AND collnamespace <> 'pg_catalog'::regnamespace -- compare

SELECT conname AS name, connamespace::regnamespace AS schema, conowner::regrole AS owner, conproc AS function, condefault AS default,
    ARRAY[pg_encoding_to_char(conforencoding), pg_encoding_to_char(contoencoding)] AS encodings, {identity} AS object
FROM pg_conversion o WHERE {user connamespace}

SELECT lanowner::regrole AS owner, {acl coalesce(lanacl, acldefault('l', lanowner))} AS privileges, lanpltrusted AS trusted,
    ARRAY[lanplcallfoid, laninline, lanvalidator]::regproc[] AS functions, format('language %I', lanname) AS object
FROM pg_language o WHERE {user}

SELECT ARRAY[trffromsql, trftosql] AS functions,
    format('transform for %s in %I', trftype::regtype, (SELECT lanname FROM pg_language WHERE oid = trflang)) AS object
FROM pg_transform o WHERE {user}

SELECT cfgname AS name, cfgnamespace::regnamespace AS schema, cfgowner::regrole AS owner,
    (SELECT prsname FROM pg_ts_parser WHERE oid = cfgparser) AS parser, {identity} AS object
FROM pg_ts_config o WHERE {user cfgnamespace}

SELECT mapdict::regdictionary AS dictionary,
    format('mapping %s of token type %s in text search configuration %s', mapseqno, maptokentype, mapcfg::regconfig) AS object
FROM pg_ts_config_map o WHERE {standalone mapcfg, pg_ts_config}
    AND mapcfg >= 16384 -- compare

SELECT dictname AS name, dictnamespace::regnamespace AS schema, dictowner::regrole AS owner, dictinitoption AS options,
    (SELECT tmplname FROM pg_ts_template WHERE oid = dicttemplate) AS template, {identity} AS object
FROM pg_ts_dict o WHERE {user dictnamespace}

SELECT prsname AS name, prsnamespace::regnamespace AS schema, ARRAY[prsstart, prstoken, prsend, prsheadline, prslextype] AS functions,
    {identity} AS object
FROM pg_ts_parser o WHERE {user prsnamespace}

SELECT tmplname AS name, tmplnamespace::regnamespace AS schema, ARRAY[tmplinit, tmpllexize] AS functions, {identity} AS object
FROM pg_ts_template o WHERE {user tmplnamespace}

SELECT fdwowner::regrole AS owner, {acl coalesce(fdwacl, acldefault('F', fdwowner))} AS privileges,
    ARRAY[fdwhandler, fdwvalidator]::regproc[] AS functions, {hash {sorted fdwoptions}::text} AS options,
    format('foreign-data wrapper %I', fdwname) AS object
FROM pg_foreign_data_wrapper o WHERE {user}

SELECT srvowner::regrole AS owner, {acl coalesce(srvacl, acldefault('S', srvowner))} AS privileges, srvtype AS type,
    srvversion AS version, (SELECT fdwname FROM pg_foreign_data_wrapper WHERE oid = srvfdw) AS wrapper,
    {hash {sorted srvoptions}::text} AS options, format('server %I', srvname) AS object
FROM pg_foreign_server o WHERE {user}

SELECT {hash {sorted umoptions}::text} AS options, {identity} AS object -- superuser
FROM pg_user_mapping o WHERE {user} -- superuser

SELECT (SELECT srvname FROM pg_foreign_server WHERE oid = ftserver) AS server, {hash {sorted ftoptions}::text} AS options,
    format('options of foreign table %s', ftrelid::regclass) AS object
FROM pg_foreign_table o WHERE {relation ftrelid}

SELECT extnamespace::regnamespace AS schema,
    extversion AS version, {sorted extconfig::regclass[]} AS "configuration tables", -- upgrade compare
    extversion AS version, -- guard
    format('extension %I', extname) AS object
FROM pg_extension o WHERE extname <> 'plpgsql'

SELECT evtowner::regrole AS owner, evtevent AS event, evtfoid::regprocedure AS function, evtenabled AS enabled,
    {sorted evttags} AS tags, format('event trigger %I', evtname) AS object
FROM pg_event_trigger o WHERE {user}

SELECT pubowner::regrole AS owner, puballtables AS "FOR ALL TABLES", ARRAY[pubinsert, pubupdate, pubdelete, pubtruncate] AS publish,
    pubviaroot AS publish_via_partition_root, -- 13+
    pubgencols AS publish_generated_columns, -- 18+
    format('publication %I', pubname) AS object
FROM pg_publication o WHERE {user}

SELECT prrelid::regclass AS context,
    {sorted {columns prrelid, prattrs}} AS columns, pg_get_expr(prqual, prrelid) AS expression, -- 15+
    format('table %s in publication %I', prrelid::regclass, (SELECT pubname FROM pg_publication WHERE oid = prpubid)) AS object
FROM pg_publication_rel o WHERE {user}

SELECT format('schema %s in publication %I', pnnspid::regnamespace, (SELECT pubname FROM pg_publication WHERE oid = pnpubid)) AS object -- 15+
FROM pg_publication_namespace o WHERE {user} -- 15+

SELECT subenabled AS enabled, format('subscription %I', subname) AS object -- upgrade
FROM pg_subscription o WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) -- upgrade
    AND NOT starts_with(subname, 'pgha_upgrade') -- upgrade

SELECT {acl defaclacl} AS privileges,
    format('default privileges of %s for kind %s in schema %s', defaclrole::regrole, defaclobjtype, defaclnamespace::regnamespace) AS object
FROM pg_default_acl o WHERE {user}

SELECT {hash description} AS text, 'comment on ' || {name classoid, objoid, objsubid} AS object
FROM pg_description o WHERE (classoid <> 'pg_class'::regclass OR {relation objoid})
    AND (objoid >= 16384 OR (classoid, objoid) = ('pg_namespace'::regclass, 2200)) -- compare
    AND objoid IS DISTINCT FROM (SELECT to_regnamespace('public')::oid) -- compare
    AND (classoid <> 'pg_collation'::regclass OR objoid NOT IN (SELECT oid FROM pg_collation WHERE collnamespace = 11)) -- compare
    AND (classoid, objoid) NOT IN (SELECT classid, objid FROM pg_depend WHERE refclassid = 'pg_extension'::regclass) -- move compare

SELECT {hash label} AS label, format('security label of %I on %s', provider, {name classoid, objoid, objsubid}) AS object
FROM pg_seclabel o WHERE (classoid <> 'pg_class'::regclass OR {relation objoid})

SELECT DISTINCT count(*) OVER (PARTITION BY lomowner, acl) AS count, sum(o.oid::int8) OVER (PARTITION BY lomowner, acl) AS "sum of OIDs",
    format('large objects of %s with privileges %s', lomowner::regrole, acl) AS object
FROM pg_largeobject_metadata o, LATERAL (SELECT {acl coalesce(lomacl, acldefault('L', lomowner))}) AS a (acl) WHERE true -- data

SELECT DISTINCT {hash (SELECT string_agg(concat(maptokentype, ' ', mapdict::regdictionary), ' ' ORDER BY maptokentype, mapseqno)
    FROM pg_ts_config_map m WHERE m.mapcfg = o.mapcfg)} AS mappings,
    format('built-in text search configuration %s', mapcfg::regconfig) AS object
FROM pg_ts_config_map o WHERE mapcfg < 16384 -- compare
ALTERED {remapped mapcfg}

SELECT dictinitoption AS options, 'built-in ' || {identity} AS object
FROM pg_ts_dict o WHERE o.oid < 16384 -- compare
ALTERED {written o.xmin}

SELECT proowner::regrole AS owner, {granted coalesce(proacl, acldefault('f', proowner))} AS privileges,
    prosecdef AS "SECURITY DEFINER", proleakproof AS "LEAKPROOF", proisstrict AS "STRICT", provolatile AS volatility,
    proparallel AS "PARALLEL", procost AS cost, prorows AS rows, proconfig AS settings,
    {hash CASE WHEN prolang <> (SELECT oid FROM pg_language WHERE lanname = 'internal') THEN prosrc END} AS source,
    (SELECT proacl @> initial AND proacl <@ initial FROM coalesce((SELECT initprivs FROM pg_init_privs
        WHERE (objoid, classoid, objsubid) = (o.oid, o.tableoid, 0)), acldefault('f', proowner)) AS initial) AS optional,
    'built-in ' || {identity} AS object
FROM pg_proc o WHERE {builtin pronamespace} -- upgrade compare
ALTERED {written o.xmin}

SELECT relowner::regrole AS owner, {granted coalesce(relacl, acldefault('r', relowner))} AS privileges,
    {sorted reloptions} AS options, 'built-in ' || {identity} AS object
FROM pg_class o WHERE {builtin relnamespace} AND relkind NOT IN ('i', 't') -- upgrade compare
-- `pg_upgrade` writes the row of every catalog table, including those that the old version lacks.
ALTERED {written o.xmin} AND (reloptions IS NOT NULL
    OR relacl IS DISTINCT FROM (SELECT initprivs FROM pg_init_privs WHERE (objoid, classoid, objsubid) = (o.oid, o.tableoid, 0))
    OR o.oid >= 16384)

SELECT pg_get_viewdef(ev_class) AS query, format('definition of built-in view %s', ev_class::regclass) AS object
FROM pg_rewrite o WHERE ev_class < 16384 AND rulename = '_RETURN' -- upgrade compare
ALTERED {written o.xmin}

SELECT typowner::regrole AS owner, {granted coalesce(typacl, acldefault('T', typowner))} AS privileges, typstorage AS storage,
    typispreferred AS preferred, 'built-in ' || {identity} AS object
FROM pg_type o WHERE o.oid < 16384 AND typtype <> 'c' -- upgrade compare
ALTERED {written o.xmin}

SELECT castcontext AS use, castmethod AS method, castfunc::regprocedure AS function, 'built-in ' || {identity} AS object
FROM pg_cast o WHERE o.oid < 16384 -- upgrade compare
ALTERED {written o.xmin}

SELECT ARRAY[oprcode, oprrest, oprjoin]::regprocedure[] AS functions, 'built-in ' || {identity} AS object
FROM pg_operator o WHERE o.oid < 16384 -- upgrade compare
ALTERED {written o.xmin}

SELECT {granted coalesce(lanacl, acldefault('l', lanowner))} AS privileges, lanpltrusted AS trusted,
    format('built-in language %I', lanname) AS object
FROM pg_language o WHERE o.oid < 16384 -- upgrade compare
ALTERED {written o.xmin}

SELECT {granted nspacl} AS privileges, format('built-in schema %I', nspname) AS object
FROM pg_namespace o WHERE nspname IN ('pg_catalog', 'information_schema') -- upgrade compare
ALTERED {written o.xmin}
