//! Finds the functions of a database that may change session state. Such changes do not show in
//! the protocol.

use std::collections::{HashMap, HashSet};

use crate::batch::{Batch, Response, Row};
use crate::reach::{Builder, DEPENDENCIES, Reach};
use crate::sql::{
    Changes, Effects, Object, Objects, Use, Work, analyze_function, is_custom_setting,
};

/// A longer function may do anything. [`SOURCES`] has this number too.
const SOURCE_BYTES_MAX: usize = 1_000_000;
/// Returns each function's name, source and language, what runs it without naming it, and whether
/// it belongs to an extension. The former is `u` for an object such as a view or trigger, or `x` for
/// an extension's own object. C functions appear only if they may have side effects (`c`) or query
/// a table, like `crosstab` (`rows`). The listed contrib modules have no effect that outlasts a
/// rollback. Text is read as bytes, because the client's encoding may lack some characters.
const SOURCES: &str = "/* pgha proxy */ \
SELECT pg_catalog.convert_to(proname, 'SQL_ASCII'), pg_catalog.substr(pg_catalog.convert_to(
  CASE WHEN prosrc = '' THEN pg_catalog.substr(pg_catalog.pg_get_functiondef(p.oid), 7) ELSE prosrc END,
  'SQL_ASCII'), 1, 1000000),
 CASE WHEN prolang = 13 AND (provolatile <> 'v' OR proparallel = 's') THEN 'rows'
  ELSE (SELECT lanname FROM pg_catalog.pg_language WHERE oid = prolang) END,
 (SELECT pg_catalog.min(CASE
    WHEN (SELECT true FROM pg_catalog.pg_depend a LEFT JOIN pg_catalog.pg_depend e
      ON e.classid = a.refclassid AND e.objid = a.refobjid AND e.deptype = 'e'
      WHERE a.classid = d.classid AND a.objid = d.objid
       AND (a.deptype = 'e' OR a.deptype IN ('a', 'i') AND e.deptype = 'e') LIMIT 1) THEN 'x'
    ELSE 'u' END)
  FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_class c ON c.oid = classid
  WHERE refclassid = p.tableoid AND refobjid = p.oid AND relname NOT IN ('pg_proc', 'pg_event_trigger')
   AND prolang <> 13),
 (SELECT true FROM pg_catalog.pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = pronamespace
WHERE p.oid >= 16384 AND nspname <> 'pgha_commits' AND (prolang NOT IN (12, 13) OR prolang = 13
 AND (provolatile = 'v' AND proparallel <> 's' OR provolatile <> 'i' AND proretset)
 AND probin !~ '(^|/)(autoinc|insert_username|lo|moddatetime|tcn)$')";
/// Returns a row if a query that names no function may write nevertheless.
const HIDDEN_WRITES: &str = "/* pgha proxy */ SELECT FROM pg_catalog.pg_foreign_table UNION ALL
SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_proc p ON p.oid = refobjid
WHERE refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND refobjid >= 16384
 AND classid = ANY ('{pg_rewrite,pg_policy,pg_operator,pg_cast}'::pg_catalog.regclass[])
 AND provolatile = 'v' AND proparallel <> 's' LIMIT 1";

/// Returns the backends that hold advisory locks as an array literal, unless there are too many to
/// pass on. Reading `pg_locks` takes milliseconds on a large server.
const LOCK_HOLDERS: &str = "/* pgha proxy */ SELECT CASE WHEN pg_catalog.count(DISTINCT pid) OPERATOR(pg_catalog.<=) 1000
 THEN pg_catalog.convert_to(COALESCE(pg_catalog.array_agg(DISTINCT pid), '{}')::pg_catalog.text, 'SQL_ASCII') END
FROM pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid IS NOT NULL";

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// Includes the effects of the functions that it calls.
    pub(crate) effects: Effects,
    call: Object,
    /// A trigger, view or similar object can run it in any session.
    pub(crate) is_implicit: bool,
}

/// What the functions and tables of one database may do. Sessions can share it.
#[derive(Debug, Default)]
pub struct Functions {
    with_effects: Vec<Function>,
    /// The custom settings that any function names.
    pub(crate) settings: Changes,
    pub(crate) reach: Reach,
    /// The result of [`LOCK_HOLDERS`], if a leaving session has read the functions.
    pub(crate) lock_holders: Option<Vec<u8>>,
}

impl Functions {
    /// The statements for [`Self::parse`].
    pub const QUERIES: [&str; 2] = [SOURCES, DEPENDENCIES];

    /// Has one response for each of [`Self::QUERIES`]. A session that `is_leaving` has no
    /// transaction to judge, and asks for [`LOCK_HOLDERS`] in place of the second.
    pub(crate) fn query(is_leaving: bool) -> Batch {
        let mut batch = Batch::default();
        for sql in if is_leaving {
            [SOURCES, LOCK_HOLDERS]
        } else {
            Self::QUERIES
        } {
            batch.disable_timeout();
            // The estimated cost is high, and compiling would take longer than the query.
            batch
                .requests
                .execute(b"SELECT pg_catalog.set_config('jit', 'off', true)", &[]);
            batch.requests.execute(sql.as_bytes(), &[]);
            batch.sync();
        }
        batch
    }

    pub(crate) fn query_hidden_writes() -> Batch {
        let mut batch = Batch::default();
        batch.requests.execute(HIDDEN_WRITES.as_bytes(), &[]);
        batch.sync();
        batch
    }

    /// Assumes the worst of a database whose functions could not be read.
    pub(crate) fn unreadable(error: &str) -> Self {
        let any = Function {
            name: format!("unknown, because pg_proc could not be read: {error}"),
            effects: Effects::UNTRACKED,
            call: Object::new(Use::Call, b""),
            is_implicit: true,
        };
        Self {
            with_effects: vec![any],
            reach: Reach::unknown(),
            ..Self::default()
        }
    }

    /// Reads the rows of [`Self::QUERIES`], with values in binary format.
    pub fn parse(sources: &[Row], dependencies: &[Row]) -> Self {
        let sources = sources.iter().filter_map(|row| match &row[..] {
            [Some(name), Some(source), Some(language), user, extension] => {
                Some((name, source, language, user.as_deref(), extension.is_some()))
            }
            _ => None,
        });
        let general: HashSet<_> = sources
            .clone()
            .filter(|(_, _, _, user, _)| *user == Some(b"u"))
            .map(|(name, ..)| Object::new(Use::Call, name))
            .collect();
        let mut reach = Builder::new(dependencies, |it| general.contains(&it));
        let (mut settings, mut all) = (Changes::default(), Vec::new());
        let mut callers: HashMap<Object, Vec<usize>> = HashMap::new();
        for (name, source, language, user, is_in_extension) in sources {
            let call = Object::new(Use::Call, name);
            let of_c = |work| Changes {
                work,
                ..Changes::default()
            };
            let mut changes = match &language[..] {
                b"c" => of_c(Work::EXTERNAL),
                b"rows" => of_c(Work::ANY_TABLE),
                _ => analyze_function(source, language, &mut |used| {
                    reach.add_use(call, used);
                    if used.how == Use::Call {
                        callers.entry(used).or_default().push(all.len());
                    }
                }),
            };
            if source.len() >= SOURCE_BYTES_MAX {
                changes.work |= Work::UNKNOWN;
                changes.effects |= Effects::UNTRACKED;
            }
            reach.add_function(name, std::mem::take(&mut changes.work), is_in_extension);
            all.push(Function {
                name: String::from_utf8_lossy(name).into_owned(),
                effects: std::mem::take(&mut changes.effects),
                call,
                is_implicit: user.is_some(),
            });
            changes.names.retain(|name| is_custom_setting(name));
            settings.merge(&changes);
        }
        let mut changed: Vec<usize> = (0..all.len()).collect();
        while let Some(callee) = changed.pop() {
            let Function { effects, call, .. } = all[callee];
            for &caller in callers.get(&call).into_iter().flatten() {
                if !all[caller].effects.contains(effects) {
                    all[caller].effects |= effects;
                    changed.push(caller);
                }
            }
        }
        // Otherwise, merely installing PostGIS topology would end every session.
        for function in all.iter_mut().filter(|it| !general.contains(&it.call)) {
            function.is_implicit &= !(function.effects - Effects::OPAQUE).is_empty();
        }
        all.retain(|it| !it.effects.is_empty());
        Self {
            with_effects: all,
            settings,
            reach: reach.finish(),
            lock_holders: None,
        }
    }

    /// Reads the responses to [`Self::query`].
    pub(crate) fn from_responses(responses: &[Response], is_leaving: bool) -> Self {
        let (sources, second) = (&responses[0], &responses[1]);
        // Sessions that may not read `pg_locks` find that out themselves.
        let mut errors = sources
            .error
            .iter()
            .chain(second.error.iter().filter(|_| !is_leaving));
        match errors.next() {
            Some(error) => Self::unreadable(error),
            None if is_leaving => Self {
                reach: Reach::unknown(),
                lock_holders: second
                    .rows
                    .last()
                    .filter(|_| second.error.is_none())
                    .and_then(|row| row.first()?.clone()),
                ..Self::parse(&sources.rows, &[])
            },
            None => Self::parse(&sources.rows, &second.rows),
        }
    }

    /// Describes the tables and functions whose use prevents a replay.
    pub fn replay_blockers(&self) -> Vec<String> {
        self.reach.blockers()
    }

    /// The functions with effects that may have run in a session.
    pub(crate) fn reachable(&self, calls: &Objects) -> impl Iterator<Item = &Function> {
        let all = self.with_effects.iter();
        all.filter(|function| function.is_implicit || calls.contains(function.call))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_reach_callers_and_triggers_reach_every_session() {
        let row = |name, source, user: Option<&str>| {
            [Some(name), Some(source), Some("plpgsql"), user, None]
                .map(|it| it.map(Vec::from))
                .to_vec()
        };
        let functions = Functions::parse(
            &[
                row("login", "BEGIN PERFORM Set_Tenant(1); END", None),
                row(
                    "set_tenant",
                    "SELECT set_config('app.tenant', $1, false)",
                    None,
                ),
                row(
                    "touch",
                    "BEGIN UPDATE t SET a = 1; NOTIFY c; END",
                    Some("u"),
                ),
                row("claim", "BEGIN PERFORM pg_advisory_lock(1); END", Some("u")),
            ],
            &[],
        );
        let mut calls = Objects::default();
        calls.insert(Object::new(Use::Call, b"LOGIN"));
        let found: Vec<_> = functions
            .reachable(&calls)
            .map(|it| (&*it.name, it.effects))
            .collect();
        assert_eq!(
            found,
            [
                ("login", Effects::NAMED_SETTINGS),
                ("claim", Effects::ADVISORY_LOCKS)
            ]
        );
        assert!(functions.settings.names.contains(&b"app.tenant"[..]));
    }
}
