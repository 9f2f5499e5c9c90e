//! Finds the functions of a database that may change session state. Such changes do not show in
//! the protocol.

use std::collections::HashMap;

use crate::batch::{Batch, Response};
use crate::sql::{Changes, Effects, analyze_function, is_custom_setting, name_hash};

/// A longer function may do anything.
const SOURCE_BYTES_MAX: usize = 1_000_000;
/// Returns each function's name, source and language, and what runs it without naming it: `t` for
/// a trigger, `o` for another object such as a view. A row without a name means that there are
/// foreign tables. Text is read as bytes, because the client's encoding may lack characters.
const SOURCES: &str = "/* pgha proxy */ \
SELECT pg_catalog.convert_to(proname, 'SQL_ASCII'), pg_catalog.substr(pg_catalog.convert_to(
  CASE WHEN prosrc = '' THEN pg_catalog.pg_get_functiondef(p.oid) ELSE prosrc END, 'SQL_ASCII'), 1, $1),
 (SELECT lanname FROM pg_catalog.pg_language WHERE oid = prolang),
 (SELECT CASE WHEN classid = 'pg_catalog.pg_trigger'::pg_catalog.regclass THEN 't' ELSE 'o' END
  FROM pg_catalog.pg_depend WHERE refclassid = p.tableoid AND refobjid = p.oid
   AND classid <> p.tableoid AND classid <> 'pg_catalog.pg_event_trigger'::pg_catalog.regclass LIMIT 1)
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = pronamespace
WHERE p.oid >= 16384 AND prolang NOT IN (12, 13) AND nspname <> 'pgha_commits'
UNION ALL (SELECT NULL, NULL, NULL, NULL FROM pg_catalog.pg_foreign_table LIMIT 1)";

/// The functions that a session may have called: a Bloom filter of their name hashes.
pub(crate) struct Calls([u64; 64]);

impl Default for Calls {
    fn default() -> Self {
        Self([0; 64])
    }
}

impl Calls {
    fn bits(hash: u32) -> [(usize, u64); 3] {
        [hash, hash >> 10, hash >> 20].map(|it| (it as usize / 64 % 64, 1 << (it % 64)))
    }

    pub(crate) fn insert(&mut self, hash: u32) {
        for (word, bit) in Self::bits(hash) {
            self.0[word] |= bit;
        }
    }

    fn contains(&self, hash: u32) -> bool {
        Self::bits(hash)
            .iter()
            .all(|(word, bit)| self.0[*word] & bit != 0)
    }
}

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// Includes the effects of the functions that it calls.
    pub(crate) effects: Effects,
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
}

impl Functions {
    pub(crate) fn query() -> Batch {
        let mut batch = Batch::default();
        batch.disable_timeout();
        batch.requests.execute(
            SOURCES.as_bytes(),
            &[SOURCE_BYTES_MAX.to_string().as_bytes()],
        );
        batch.sync();
        batch
    }

    /// Assumes the worst of a database whose functions could not be read.
    pub(crate) fn unreadable(error: &str) -> Self {
        let any = Function {
            name: format!("unknown, because pg_proc could not be read: {error}"),
            effects: Effects::UNTRACKED,
            hash: 0,
            is_implicit: true,
        };
        Self {
            with_effects: vec![any],
            has_foreign_tables: true,
            ..Self::default()
        }
    }

    pub(crate) fn parse(response: &Response) -> Self {
        let (mut found, mut all, mut triggers) = (Self::default(), Vec::new(), Vec::new());
        let mut callers: HashMap<u32, Vec<usize>> = HashMap::new();
        for row in &response.rows {
            found.has_foreign_tables |= row.first() == Some(&None);
            let [Some(name), Some(source), Some(language), user] = &row[..] else {
                continue;
            };
            let index = all.len();
            let mut changes = analyze_function(source, language, &mut |hash| {
                callers.entry(hash).or_default().push(index);
            });
            if source.len() >= SOURCE_BYTES_MAX {
                changes.effects |= Effects::UNTRACKED;
            }
            all.push(Function {
                name: String::from_utf8_lossy(name).into_owned(),
                effects: std::mem::take(&mut changes.effects),
                hash: name_hash(name),
                is_implicit: user.is_some(),
            });
            changes.names.retain(|name| is_custom_setting(name));
            found.settings.merge(&changes);
            triggers.extend((user.as_deref() == Some(b"t")).then_some(index));
        }
        let mut changed: Vec<usize> = (0..all.len()).collect();
        while let Some(callee) = changed.pop() {
            let effects = all[callee].effects;
            for &caller in callers.get(&all[callee].hash).into_iter().flatten() {
                if !all[caller].effects.contains(effects) {
                    all[caller].effects |= effects;
                    changed.push(caller);
                }
            }
        }
        for index in triggers {
            // A transaction that fires a trigger has written, and so has an ID.
            all[index].effects -= Effects::NOTIFY;
        }
        all.retain(|function| !function.effects.is_empty());
        Self {
            with_effects: all,
            ..found
        }
    }

    /// The functions with effects that may have run in a session.
    pub(crate) fn reachable(&self, calls: &Calls) -> impl Iterator<Item = &Function> {
        let all = self.with_effects.iter();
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
