//! Finds the functions of a database that may change session state. Such changes do not show in
//! the protocol.

use std::collections::HashMap;

use crate::batch::{Batch, Response};
use crate::sql::{Calls, Changes, Effects, Work, analyze_function, is_custom_setting, name_hash};

/// A longer function may do anything.
const SOURCE_BYTES_MAX: usize = 1_000_000;
/// Returns each function's name, source and language, and what runs it without naming it: `r` for
/// an object such as a view, `w` for a default or constraint, `t` for a trigger, or `x` for an
/// extension's own object. Of the C functions, it returns those that may have side effects.
/// A row without a name means that there are foreign tables. Text is read as bytes, because the
/// client's encoding may lack some characters.
const SOURCES: &str = "/* pgha proxy */ \
SELECT pg_catalog.convert_to(proname, 'SQL_ASCII'), pg_catalog.substr(pg_catalog.convert_to(
  CASE WHEN prosrc = '' THEN pg_catalog.substr(pg_catalog.pg_get_functiondef(p.oid), 7) ELSE prosrc END,
  'SQL_ASCII'), 1, $1),
 (SELECT lanname FROM pg_catalog.pg_language WHERE oid = prolang),
 (SELECT pg_catalog.min(CASE
    WHEN (SELECT true FROM pg_catalog.pg_depend a LEFT JOIN pg_catalog.pg_depend e
      ON e.classid = a.refclassid AND e.objid = a.refobjid AND e.deptype = 'e'
      WHERE a.classid = d.classid AND a.objid = d.objid
       AND (a.deptype = 'e' OR a.deptype IN ('a', 'i') AND e.deptype = 'e') LIMIT 1) THEN 'x'
    WHEN relname = 'pg_trigger' THEN 't'
    WHEN relname IN ('pg_attrdef', 'pg_constraint') THEN 'w'
    WHEN prolang <> 13 OR relname IN ('pg_rewrite', 'pg_policy') THEN 'r' END)
  FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_class c ON c.oid = classid
  WHERE refclassid = p.tableoid AND refobjid = p.oid AND relname NOT IN ('pg_proc', 'pg_event_trigger'))
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = pronamespace
WHERE p.oid >= 16384 AND nspname <> 'pgha_commits'
 AND (prolang NOT IN (12, 13) OR prolang = 13 AND provolatile = 'v' AND proparallel <> 's')
UNION ALL (SELECT NULL, NULL, NULL, NULL FROM pg_catalog.pg_foreign_table LIMIT 1)";
/// Returns a row if a query that names no function may write nevertheless.
const HIDDEN_WRITES: &str = "/* pgha proxy */ SELECT FROM pg_catalog.pg_foreign_table UNION ALL
SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_proc p ON p.oid = refobjid
WHERE refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND refobjid >= 16384
 AND classid = ANY ('{pg_rewrite,pg_policy,pg_operator,pg_cast}'::pg_catalog.regclass[])
 AND provolatile = 'v' AND proparallel <> 's' LIMIT 1";

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// Includes the effects of the functions that it calls.
    pub(crate) effects: Effects,
    work: Work,
    hash: u32,
    /// A trigger, view or similar object can run it in any session.
    pub(crate) is_implicit: bool,
}

/// What the functions of one database may do to a session. Sessions can share it.
#[derive(Debug, Default)]
pub struct Functions {
    with_effects: Vec<Function>,
    /// The custom settings that any function names.
    pub(crate) settings: Changes,
    /// A foreign server commits before the local transaction does, and without its ID.
    pub(crate) has_foreign_tables: bool,
    /// What reading any table may cause, and what writing one may.
    on_read: Work,
    on_write: Work,
}

impl Functions {
    pub(crate) fn query() -> Batch {
        let mut batch = Batch::default();
        batch.disable_timeout();
        // The estimated cost is high, and compiling would take longer than the query.
        batch
            .requests
            .execute(b"SELECT pg_catalog.set_config('jit', 'off', true)", &[]);
        batch.requests.execute(
            SOURCES.as_bytes(),
            &[SOURCE_BYTES_MAX.to_string().as_bytes()],
        );
        batch.sync();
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
            work: Work::UNKNOWN,
            hash: 0,
            is_implicit: true,
        };
        Self {
            with_effects: vec![any],
            has_foreign_tables: true,
            on_read: Work::UNKNOWN,
            ..Self::default()
        }
    }

    pub(crate) fn parse(response: &Response) -> Self {
        let (mut found, mut all, mut users) = (Self::default(), Vec::new(), Vec::new());
        let mut callers: HashMap<u32, Vec<usize>> = HashMap::new();
        for row in &response.rows {
            found.has_foreign_tables |= row.first() == Some(&None);
            let [Some(name), Some(source), Some(language), user] = &row[..] else {
                continue;
            };
            let index = all.len();
            let mut changes = match &language[..] {
                b"c" => Changes {
                    work: Work::EXTERNAL,
                    ..Changes::default()
                },
                _ => analyze_function(source, language, &mut |hash| {
                    callers.entry(hash).or_default().push(index);
                }),
            };
            if source.len() >= SOURCE_BYTES_MAX {
                changes.work |= Work::UNKNOWN;
                changes.effects |= Effects::UNTRACKED;
            }
            all.push(Function {
                name: String::from_utf8_lossy(name).into_owned(),
                effects: std::mem::take(&mut changes.effects),
                work: std::mem::take(&mut changes.work),
                hash: name_hash(name),
                is_implicit: user.is_some(),
            });
            changes.names.retain(|name| is_custom_setting(name));
            found.settings.merge(&changes);
            users.push(user.as_deref().unwrap_or_default());
        }
        let mut changed: Vec<usize> = (0..all.len()).collect();
        while let Some(callee) = changed.pop() {
            let Function { effects, work, .. } = all[callee];
            for &caller in callers.get(&all[callee].hash).into_iter().flatten() {
                if !all[caller].effects.contains(effects) || !all[caller].work.contains(work) {
                    all[caller].work |= work;
                    all[caller].effects |= effects;
                    changed.push(caller);
                }
            }
        }
        found.on_read.set(Work::EXTERNAL, found.has_foreign_tables);
        for (function, user) in all.iter_mut().zip(users) {
            match user {
                b"r" => found.on_read |= function.work,
                b"t" | b"w" => found.on_write |= function.work,
                // Otherwise, merely installing PostGIS topology would end every session.
                b"x" => {
                    function.is_implicit =
                        !(function.effects - Effects::OPAQUE - Effects::NOTIFY).is_empty();
                }
                _ => {}
            }
            if user == b"t" {
                // A transaction that fires a trigger has written, and so has an ID.
                function.effects -= Effects::NOTIFY;
            }
        }
        all.retain(|it| !it.effects.is_empty() || !it.work.is_empty());
        Self {
            with_effects: all,
            ..found
        }
    }

    /// Adds to the `work` of some statements that of the functions that they may have run.
    pub(crate) fn total_work(&self, mut work: Work, calls: &Calls) -> Work {
        for function in self
            .with_effects
            .iter()
            .filter(|it| calls.contains(it.hash))
        {
            work |= function.work;
        }
        if !work.is_empty() {
            work |= self.on_read;
        }
        if work.contains(Work::WRITE) {
            work |= self.on_write;
        }
        work
    }

    /// The functions with effects that may have run in a session.
    pub(crate) fn reachable(&self, calls: &Calls) -> impl Iterator<Item = &Function> {
        let all = self.with_effects.iter().filter(|it| !it.effects.is_empty());
        all.filter(|function| function.is_implicit || calls.contains(function.hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_reach_callers_and_triggers_reach_every_session() {
        let row = |name, source, user: Option<&str>| {
            [Some(name), Some(source), Some("plpgsql"), user]
                .map(|it| it.map(Vec::from))
                .to_vec()
        };
        let functions = Functions::parse(&Response {
            rows: vec![
                row("login", "BEGIN PERFORM Set_Tenant(1); END", None),
                row(
                    "set_tenant",
                    "SELECT set_config('app.tenant', $1, false)",
                    None,
                ),
                row(
                    "touch",
                    "BEGIN UPDATE t SET a = 1; NOTIFY c; END",
                    Some("t"),
                ),
                row("claim", "BEGIN PERFORM pg_advisory_lock(1); END", Some("t")),
            ],
            ..Response::default()
        });
        let mut calls = Calls::default();
        calls.insert(name_hash(b"LOGIN"));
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
