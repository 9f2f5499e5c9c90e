//! Finds the differences between two lists of catalog objects.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Longer values are not shown in a message.
const SHOWN_BYTES_MAX: usize = 120;

/// The objects of one catalog, by name.
pub(super) type Objects = BTreeMap<String, Object>;

#[derive(Clone, Debug, Default)]
pub(super) struct Object {
    /// Names and values, in the same order on both servers.
    pub(super) properties: Vec<(String, String)>,
    pub(super) definition: Option<Definition>,
    /// The copy may lack it.
    pub(super) is_optional: bool,
}

/// Deparsed SQL. Two servers may print the same definition differently.
#[derive(Clone, Debug)]
pub(super) struct Definition {
    pub(super) kind: DefinitionKind,
    pub(super) text: String,
}

#[derive(Clone, Debug)]
pub(super) enum DefinitionKind {
    /// A list of expressions over this `FROM` clause.
    Expression(String),
    Query,
    /// A `CREATE OR REPLACE`, and the function call that prints its result.
    Statement(String),
}

/// An object that is not the same on the two servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// Its kind and name.
    pub object: String,
    /// How the copy differs from the source.
    pub change: DifferenceKind,
}

/// See [`Difference::change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DifferenceKind {
    /// Only the source has it.
    Missing,
    /// Only the copy has it.
    Extra,
    /// Both have it, and this differs.
    Altered(String),
    /// The step that was to create it failed with this error.
    Failed(String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.change {
            DifferenceKind::Missing => write!(f, "{} is missing in the copy", self.object),
            DifferenceKind::Extra => write!(f, "{} exists only in the copy", self.object),
            DifferenceKind::Altered(what) => write!(f, "{} differs: {what}", self.object),
            DifferenceKind::Failed(why) if why.contains("\"pg_attver\"") => write!(
                f,
                "{} would fail in pg_upgrade, because the target's minor release is older than the \
                 source's, and does not know the column option pg_attver: install the latest minor \
                 release of the target version",
                self.object
            ),
            DifferenceKind::Failed(why) => {
                write!(
                    f,
                    "{} would fail in pg_upgrade: {why}; change or drop that object",
                    self.object
                )
            }
        }
    }
}

/// The result of [`diff`].
#[derive(Debug, Default)]
pub(super) struct Diff<'a> {
    pub(super) differences: Vec<Difference>,
    /// Objects that differ only in the text of their definition: that of the source, then that of
    /// the copy.
    pub(super) reworded: Vec<(&'a str, &'a Definition, &'a Definition)>,
}

pub(super) fn diff<'a>(source: &'a Objects, copy: &'a Objects) -> Diff<'a> {
    let mut diff = Diff::default();
    for name in source.keys().chain(copy.keys()).collect::<BTreeSet<_>>() {
        let change = match (source.get(name), copy.get(name)) {
            (Some(one), None) if one.is_optional => continue,
            (_, None) => DifferenceKind::Missing,
            (None, _) => DifferenceKind::Extra,
            (Some(one), Some(other)) => {
                match (altered(one, other), &one.definition, &other.definition) {
                    (Some(what), ..) => DifferenceKind::Altered(what),
                    (None, Some(one), Some(other)) if one.text != other.text => {
                        diff.reworded.push((name, one, other));
                        continue;
                    }
                    _ => continue,
                }
            }
        };
        let object = name.clone();
        diff.differences.push(Difference { object, change });
    }
    diff
}

/// Describes every property that differs, because an operator accepts them together.
fn altered(source: &Object, copy: &Object) -> Option<String> {
    // The hash of a password must not be shown either.
    let is_shown = |value: &str| value.len() <= SHOWN_BYTES_MAX && !value.starts_with("\\x");
    let pairs = source.properties.iter().zip(&copy.properties);
    let pairs = pairs.filter(|(one, other)| one != other);
    let mut texts: Vec<_> = pairs
        .map(
            |((name, wanted), (_, found))| match is_shown(wanted) && is_shown(found) {
                true => format!("{name} is `{wanted}`, and `{found}` in the copy"),
                false => name.clone(),
            },
        )
        .collect();
    if source.definition.is_some() != copy.definition.is_some() {
        texts.push("definition".to_owned());
    }
    (!texts.is_empty()).then(|| texts.join(", also "))
}

/// Removes the quotes of plain lower-case names. Versions differ in which of these they quote, as
/// keywords.
pub(crate) fn unquote(text: &str) -> String {
    let is_plain = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    let (mut result, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((before, after)) = rest.split_once('"')
        && let Some((name, after)) = after.split_once('"')
    {
        result.push_str(before);
        match is_plain(name) && !result.ends_with('"') && !after.starts_with('"') {
            true => result.push_str(name),
            false => result.extend(["\"", name, "\""]),
        }
        rest = after;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(all: &[(&str, &str, &str)]) -> Objects {
        let object = |(name, owner, query): &(&str, &str, &str)| {
            let definition = Definition {
                kind: DefinitionKind::Query,
                text: (*query).to_owned(),
            };
            let object = Object {
                properties: vec![("owner".to_owned(), (*owner).to_owned())],
                definition: (!query.is_empty()).then_some(definition),
                is_optional: false,
            };
            ((*name).to_owned(), object)
        };
        all.iter().map(object).collect()
    }

    #[test]
    fn each_difference_names_its_object() {
        let source = objects(&[
            ("a", "x", ""),
            ("b", "x", ""),
            ("d", "\\x01", ""),
            ("e", "x", "1"),
            ("f", "x", "t.i"),
            ("g", "x", "1"),
        ]);
        let copy = objects(&[
            ("b", "y", ""),
            ("c", "x", ""),
            ("d", "\\x02", ""),
            ("e", "x", ""),
            ("f", "x", "i"),
            ("g", "x", "1"),
        ]);
        let diff = diff(&source, &copy);
        let texts: Vec<_> = diff.differences.iter().map(ToString::to_string).collect();
        let expected = [
            "a is missing in the copy",
            "b differs: owner is `x`, and `y` in the copy",
            "c exists only in the copy",
            "d differs: owner",
            "e differs: definition",
        ];
        assert_eq!(texts, expected);
        assert!(matches!(diff.reworded[..], [("f", ..)]));
    }

    #[test]
    fn only_needless_quotes_are_removed() {
        assert_eq!(unquote(r#"table "public"."json""#), "table public.json");
        for kept in [r#""Big"."a b""#, r#""a""b""#, r#"5" disk"#] {
            assert_eq!(unquote(kept), kept);
        }
    }
}
