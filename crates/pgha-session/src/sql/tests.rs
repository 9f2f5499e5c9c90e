use proptest::prelude::*;

use super::*;

fn summary(text: &str) -> Summary {
    analyze(text.as_bytes(), Dialect::default())
}

#[test]
fn statements_are_classified_by_what_they_can_commit() {
    for (text, kind) in [
        ("", Kind::Harmless),
        ("-- ping", Kind::Harmless),
        ("BEGIN; SET LOCAL a.b = 1", Kind::Harmless),
        ("(SELECT 1)", Kind::Atomic),
        ("SELECT pg_advisory_unlock_all(), f()", Kind::Atomic),
        (
            "INSERT INTO t VALUES ('; COMMIT', $x$; END$x$, E'\\'; END')",
            Kind::Atomic,
        ),
        ("SELECT E'a'\n'\\'; COMMIT'", Kind::Atomic),
        ("/* a /* b */ */ end transaction;;", Kind::Commit),
        ("ROLLBACK WORK TO a", Kind::RollbackToSavepoint),
        ("COMMIT PREPARED 'a'", Kind::Utility),
        ("CALL p()", Kind::Utility),
        ("SELECT '\\'; COMMIT", Kind::Unpredictable),
        ("SELECT a$b$; COMMIT; SELECT a$b$", Kind::Unpredictable),
        ("ROLLBACK; DELETE FROM t", Kind::Unpredictable),
        ("PREPARE TRANSACTION 'a'", Kind::Unpredictable),
    ] {
        assert_eq!(summary(text).kind, kind, "{text}");
    }
    assert!(summary("COMMIT AND CHAIN").opens_block);
    assert!(!summary("COMMIT AND NO CHAIN").opens_block);
}

#[test]
fn words_show_which_state_may_change() {
    let (none, named) = (Effects::empty(), Effects::NAMED_SETTINGS);
    for (text, effects, names) in [
        ("UPDATE t SET temp = 'setseed(1)'", none, ""),
        ("SELECT pg_advisory_xact_lock(1)", none, ""),
        (
            "-- update\nSET SESSION App.\"Tenant\" TO 1",
            named,
            "app.tenant",
        ),
        ("SET local.user = 1", named, "local.user"),
        (
            "SET LOCAL app.tenant = 1; SET LOCAL work_mem = 64",
            none,
            "app.tenant",
        ),
        ("SELECT set_config('a.b'::text, f(1, 2), true)", none, "a.b"),
        (
            "SELECT set_config('a.b', '1', true AND false)",
            named,
            "a.b",
        ),
        (
            "SELECT set_config('a.' || x, '1', false)",
            Effects::UNTRACKED,
            "",
        ),
        (
            "DO 'BEGIN PERFORM set_config(''a.b'', '''', false); END'",
            named,
            "a.b",
        ),
        (
            "DO $$BEGIN IF a THEN LISTEN c; END IF; END$$",
            Effects::LISTEN,
            "",
        ),
        (
            "SET LOCAL synchronous_commit = off",
            Effects::ASYNC_COMMIT,
            "",
        ),
        ("SET LOCAL synchronous_commit TO 'on'", none, ""),
        ("SELECT 1 INTO TEMP t", Effects::TEMPORARY, ""),
        ("DEALLOCATE a", none, ""),
        (
            "DO $$BEGIN EXECUTE 'UPDATE ' || t || ' SET n = 1'; END$$",
            none,
            "",
        ),
        ("SELECT 1; DEALLOCATE a", Effects::PREPARED, ""),
    ] {
        let changes = summary(text).changes;
        let found = Vec::from_iter(changes.names).join(&b' ');
        assert_eq!(
            (changes.effects, &found[..]),
            (effects, names.as_bytes()),
            "{text}"
        );
    }
}

#[test]
fn code_that_is_not_understood_may_change_anything() {
    let (none, opaque) = (Effects::empty(), Effects::OPAQUE);
    for (body, effects) in [
        ("SELECT a INTO temp FROM t", none),
        ("CREATE TEMP TABLE t (a int) ON COMMIT DROP", none),
        (
            "CREATE TEMP TABLE t (a int) ON COMMIT DELETE ROWS",
            Effects::TEMPORARY,
        ),
        ("EXECUTE 'UPDATE t '\n'SET i = 1'", none),
        (
            "EXECUTE format('INSERT INTO %I.%s (%I) VALUES (%L)', a, f(b), c, d) USING e",
            none,
        ),
        (
            "EXECUTE 'DELETE FROM t_' || to_char(a, 'YY') || ' WHERE b = ' || quote_literal(b)",
            none,
        ),
        ("GRANT EXECUTE ON FUNCTION f TO a", none),
        (
            "EXECUTE 'SELECT pg_advisory' || '_lock(1)'",
            Effects::ADVISORY_LOCKS,
        ),
        ("EXECUTE E'-- a\\nLISTEN c'", Effects::LISTEN),
        ("EXECUTE format('SET %I = 1', a)", Effects::UNTRACKED),
        ("EXECUTE command", opaque),
        ("EXECUTE ('LISTEN c')", opaque),
        ("EXECUTE 'SELECT ' || a INTO b", opaque),
        ("EXECUTE format('SELECT * FROM a.%I()', b)", opaque),
        ("EXECUTE E'\\x4cISTEN c'", opaque),
        ("PERFORM U&\"\\0066\"()", opaque),
        ("DO 'pass' LANGUAGE plpython3u", opaque),
    ] {
        let changes = summary(&format!("DO $$BEGIN {body}; END$$")).changes;
        assert_eq!(changes.effects, effects, "{body}");
    }
    let stored = summary("DO $$BEGIN s := 'SET a.b = 1'; EXECUTE s; END$$");
    assert!(stored.changes.names.contains(&b"a.b"[..]));
    for source in [
        "# it's\nplpy.execute(\"SET a.b = 1\")",
        "plpy.execute('SELECT set_config(\\'a.b\\', $1, false)')",
        "spi_exec {SET a.b = 1}",
    ] {
        let changes = analyze_function(source.as_bytes(), b"other", &mut |_| ());
        assert_eq!(
            changes.effects - Effects::EXECUTE,
            opaque | Effects::NAMED_SETTINGS,
            "{source}"
        );
        assert!(changes.names.contains(&b"a.b"[..]));
    }
}

proptest! {
    #[test]
    fn string_content_neither_hides_nor_fakes_a_commit(content in r#"(['"\\$;*/e\n-]|COMMIT| )*"#) {
        let standard = content.replace('\'', "''");
        let escaped = content.replace('\\', "\\\\").replace('\'', "\\'");
        let select = format!("SELECT '{standard}', E'{escaped}', $q${content}$q$");
        prop_assert_eq!(summary(&select).kind, Kind::Atomic);
        prop_assert_eq!(summary(&format!("{select};COMMIT")).kind, Kind::Unpredictable);
    }
}
