//! Finds what a transaction can reach from the tables and functions that it names.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::batch::Row;
use crate::sql::{Object, Objects, Use, Work};

/// Returns how one object uses another, as two pairs of a kind and a name. The kinds are `f` for a
/// call, `r` for reading a table and `w` for writing one. An operator, cast or domain has no name.
/// Instead of the second pair, a table can have a property.
pub(crate) const DEPENDENCIES: &str = "/* pgha proxy */ WITH uses (kind, id, used_kind, used) AS (
 SELECT CASE k.relname WHEN 'pg_proc' THEN 'f' WHEN 'pg_rewrite' THEN 'r' WHEN 'pg_policy' THEN 'r' ELSE 'w' END,
  CASE k.relname WHEN 'pg_proc' THEN objid
   WHEN 'pg_rewrite' THEN (SELECT ev_class FROM pg_catalog.pg_rewrite WHERE oid = objid)
   WHEN 'pg_policy' THEN (SELECT polrelid FROM pg_catalog.pg_policy WHERE oid = objid)
   WHEN 'pg_trigger' THEN (SELECT tgrelid FROM pg_catalog.pg_trigger WHERE oid = objid)
   WHEN 'pg_attrdef' THEN (SELECT adrelid FROM pg_catalog.pg_attrdef WHERE oid = objid)
   WHEN 'pg_constraint' THEN (SELECT conrelid FROM pg_catalog.pg_constraint WHERE oid = objid)
   WHEN 'pg_class' THEN coalesce((SELECT indrelid FROM pg_catalog.pg_index WHERE indexrelid = objid), objid) END,
  CASE refclassid WHEN k.tableoid THEN 'r' ELSE 'f' END, refobjid
 FROM pg_catalog.pg_depend JOIN pg_catalog.pg_class k ON k.oid = classid
 WHERE refobjid >= 16384 AND deptype = 'n' AND k.relname <> 'pg_event_trigger'
  AND (refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
   OR refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND k.relname IN ('pg_rewrite', 'pg_policy'))
 UNION ALL SELECT 'r', inhparent, 'r', inhrelid FROM pg_catalog.pg_inherits
 UNION ALL SELECT 'w', confrelid, 'w', conrelid FROM pg_catalog.pg_constraint
  WHERE confdeltype IN ('c', 'd', 'n') OR confupdtype IN ('c', 'd', 'n')
 UNION ALL SELECT 'w', ev_class, 'rule', NULL FROM pg_catalog.pg_rewrite WHERE ev_type <> '1' AND oid >= 16384
 UNION ALL SELECT 'r', oid, CASE relkind WHEN 'f' THEN 'foreign' ELSE 'unlogged' END, NULL FROM pg_catalog.pg_class
  WHERE relkind = 'f' OR relkind = 'r' AND relpersistence = 'u')
SELECT DISTINCT kind, pg_catalog.convert_to(coalesce(c.relname, p.proname), 'SQL_ASCII'),
 used_kind, pg_catalog.convert_to(coalesce(uc.relname, up.proname), 'SQL_ASCII')
FROM uses
 LEFT JOIN pg_catalog.pg_class c ON c.oid = id AND kind <> 'f'
 LEFT JOIN pg_catalog.pg_proc p ON p.oid = id AND kind = 'f'
 LEFT JOIN pg_catalog.pg_class uc ON uc.oid = used AND used_kind <> 'f'
 LEFT JOIN pg_catalog.pg_proc up ON up.oid = used AND used_kind = 'f'
WHERE c.relkind IS NULL OR c.relkind NOT IN ('m', 'i', 'I')";

/// A use of an object, with everything that it leads to.
#[derive(Clone, Debug, Default)]
struct Node {
    /// Like `table orders`.
    label: Arc<str>,
    work: Work,
    /// The label of an object that prevents a replay.
    blocker: Option<Arc<str>>,
    is_in_extension: bool,
}

impl Node {
    /// Returns true if that has changed anything.
    fn absorb(&mut self, used: &Self) -> bool {
        let is_new = !self.work.contains(used.work);
        // The blocker has to be a cause of the outcome that is reported.
        if (self.work | used.work).refusal() != self.work.refusal() {
            self.blocker.clone_from(&used.blocker);
        }
        self.work |= used.work;
        is_new
    }

    fn describe(&self) -> Option<String> {
        let blocker = self.blocker.as_ref()?;
        Some(match blocker.ends_with(&*self.label) {
            true => blocker.to_string(),
            false => format!("{} (through {blocker})", self.label),
        })
    }
}

/// `None` stands for what any query may use without naming it.
type Key = Option<Object>;

/// The objects of a database that do more than read logged tables.
#[derive(Debug, Default)]
pub(crate) struct Reach(HashMap<Key, Node>);

impl Reach {
    /// Assumes the worst of every query.
    pub(crate) fn unknown() -> Self {
        let mut builder = Builder::default();
        builder.node(None, b"");
        builder.add(
            None,
            Work::UNKNOWN | Work::FOREIGN,
            "an unreadable catalog, for ",
        );
        builder.finish()
    }

    /// Adds to the `work` of some statements that of the objects that they name. Also describes
    /// the object that prevents a replay, if there is one.
    pub(crate) fn total(&self, work: Work, named: &Objects) -> (Work, Option<String>) {
        let (mut total, mut blocker) = (work, None);
        let is_named = |key: Key| key.map_or(!work.is_empty(), |it| named.contains(it));
        // What is named can lead to a computed name.
        let nodes = self.0.iter().filter(|(key, _)| is_named(**key));
        let all = nodes.clone().fold(work, |all, (_, node)| all | node.work);
        let is_computed = |key: Key| match key.map(|it| it.how) {
            Some(Use::Read) => all.intersects(Work::ANY_TABLE | Work::UNKNOWN),
            Some(Use::Write) => {
                all.contains(Work::ANY_TABLE | Work::WRITE) || all.contains(Work::UNKNOWN)
            }
            Some(Use::Call) | None => false,
        };
        for (_, node) in nodes.chain(self.0.iter().filter(|(key, _)| is_computed(**key))) {
            if (total | node.work).refusal() != total.refusal() {
                blocker = node.describe();
            }
            total |= node.work;
        }
        (total, blocker)
    }

    /// Describes the objects that prevent a replay. Tables come first, because an application can
    /// reach most functions only through them.
    pub(crate) fn blockers(&self) -> Vec<String> {
        let own = self.0.iter().filter(|(_, node)| !node.is_in_extension);
        let found: BTreeSet<_> = own
            .filter_map(|(key, node)| {
                Some((key.is_some_and(|it| it.how == Use::Call), node.describe()?))
            })
            .collect();
        found.into_iter().map(|(_, text)| text).collect()
    }
}

#[derive(Default)]
pub(crate) struct Builder {
    nodes: HashMap<Key, Node>,
    users: HashMap<Object, Vec<Key>>,
}

impl Builder {
    /// Starts with the rows of [`DEPENDENCIES`]. `is_general` tells whether a function counts for
    /// every query if an operator, cast or domain uses it.
    pub(crate) fn new(rows: &[Row], is_general: impl Fn(Object) -> bool) -> Self {
        let mut this = Self::default();
        let how = |kind: &[u8]| match kind {
            b"f" => Use::Call,
            b"r" => Use::Read,
            _ => Use::Write,
        };
        for row in rows {
            let [Some(kind), name, Some(used_kind), used] = &row[..] else {
                continue;
            };
            let (key, name) = match name {
                Some(name) => (Some(Object::new(how(kind), name)), &name[..]),
                None => (None, &[][..]),
            };
            this.node(key, name);
            let written = Some(Object::new(Use::Write, name));
            if kind == b"r" {
                this.node(written, name);
                this.link(written, Object::new(Use::Read, name));
            }
            match (&used_kind[..], used) {
                (b"foreign", _) => this.add(key, Work::FOREIGN, "foreign "),
                (b"unlogged", _) => this.add(key, Work::UNLOGGED, "unlogged "),
                (b"rule", _) => this.add(key, Work::NOTIFY, ""),
                (_, Some(used)) => {
                    let object = Object::new(how(used_kind), used);
                    if key.is_some() || is_general(object) {
                        this.link(key, object);
                    }
                    // Writing a view or a partitioned table writes the tables below it.
                    if object.how == Use::Read {
                        this.link(written, Object::new(Use::Write, used));
                    }
                }
                (_, None) => {}
            }
        }
        this
    }

    /// Adds a function with the work of its own source.
    pub(crate) fn add_function(&mut self, name: &[u8], work: Work, is_in_extension: bool) {
        let key = Some(Object::new(Use::Call, name));
        self.node(key, name).is_in_extension = is_in_extension;
        self.add(key, work - Work::TABLES - Work::CALL, "");
    }

    /// Records a word in the source of a function.
    pub(crate) fn add_use(&mut self, function: Object, used: Object) {
        // Most words are no table.
        if used.how == Use::Call || self.nodes.contains_key(&Some(used)) {
            self.link(Some(function), used);
        }
    }

    fn node(&mut self, key: Key, name: &[u8]) -> &mut Node {
        self.nodes.entry(key).or_insert_with(|| {
            let name = String::from_utf8_lossy(name);
            let label = match key.map(|it| it.how) {
                Some(Use::Call) => format!("function {name}"),
                Some(Use::Read | Use::Write) => format!("table {name}"),
                None => "every query".to_owned(),
            };
            Node {
                label: label.into(),
                ..Node::default()
            }
        })
    }

    fn add(&mut self, key: Key, work: Work, prefix: &str) {
        if let Some(node) = self.nodes.get_mut(&key) {
            let own = Node {
                work,
                blocker: Some(format!("{prefix}{}", node.label).into()),
                ..Node::default()
            };
            node.absorb(&own);
        }
    }

    fn link(&mut self, user: Key, used: Object) {
        let users = self.users.entry(used).or_default();
        if users.last() != Some(&user) {
            users.push(user);
        }
    }

    pub(crate) fn finish(mut self) -> Reach {
        let mut changed: Vec<_> = self.nodes.keys().flatten().copied().collect();
        while let Some(object) = changed.pop() {
            let used = self.nodes[&Some(object)].clone();
            for user in self.users.get(&object).into_iter().flatten() {
                if self.nodes.get_mut(user).is_some_and(|it| it.absorb(&used)) {
                    changed.extend(user);
                }
            }
        }
        self.nodes.retain(|_, node| !node.work.is_empty());
        Reach(self.nodes)
    }
}
