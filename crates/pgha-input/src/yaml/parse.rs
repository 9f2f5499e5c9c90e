//! The parser's options, limits and error messages.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};
use serde_saphyr::{Error, NonFiniteFloatPolicy, Spanned, TagPolicy, UserMessageFormatter};

use super::node::Node;
use crate::check_visible;

const DEPTH_MAX: usize = 32;
/// Keys and values, with aliases expanded.
const NODES_MAX: usize = 250_000;
const EXPANDED_MIB_MAX: usize = 16;
/// A key together with its parent keys. Flattening repeats those for every value.
const KEY_BYTES_MAX: usize = 512;

/// Parses one document. An error is a single line, and never shows a value, which may be a
/// password.
pub fn parse(text: &str) -> Result<Node, String> {
    let options = serde_saphyr::options! {
        // `on` and `off` are PostgreSQL values here, not YAML 1.1 booleans.
        strict_booleans: true,
        with_snippet: false,
        emit_comments: false,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        // Otherwise `password: !abc` is null.
        tag_policy: TagPolicy::RejectUnsupported,
        budget: serde_saphyr::budget! {
            enforce_alias_anchor_ratio: false,
            max_depth: DEPTH_MAX,
            max_nodes: NODES_MAX,
            max_aliases: NODES_MAX,
            max_anchors: NODES_MAX,
            max_merge_keys: NODES_MAX,
            max_total_scalar_bytes: EXPANDED_MIB_MAX << 20,
        },
    };
    let root = serde_saphyr::from_str_with_options::<Spanned<RawNode>>(text, options);
    let root = root.map_err(|error| likely_cause(text, &error) + &explain(&error))?;
    if let Some(line) = stray_anchor(text) {
        return Err(format!("line {line}: {}", needs_quotes('&')));
    }
    to_node(root, text, 0)
}

fn needs_quotes(first: char) -> String {
    format!("a value that starts with `{first}` needs quotes")
}

fn explain(error: &Error) -> String {
    let what = match error {
        Error::AliasError { error, .. } | Error::WithSnippet { error, .. } => {
            return explain(error);
        }
        Error::DuplicateMappingKey { key, .. } => {
            let key = key.as_deref().unwrap_or_default().escape_debug();
            format!("key `{key}` appears twice; keep one")
        }
        Error::MultipleDocuments { .. } => {
            "a second document starts here; remove the `---` before it".to_owned()
        }
        Error::NullIntoString { .. } => "a key is empty or `null`; put it in quotes".to_owned(),
        Error::Unexpected { .. } => format!("expected a key; {}", needs_quotes('{')),
        Error::UnsupportedTag { .. } | Error::TagNotAllowed { .. } => {
            format!("tags are not supported; {}", needs_quotes('!'))
        }
        Error::UnknownAnchor { .. } => format!("an alias has no anchor; {}", needs_quotes('*')),
        Error::Budget {
            breach: BudgetBreach::Depth { .. },
            ..
        } => {
            format!("nesting exceeds the limit of {DEPTH_MAX} levels")
        }
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => format!(
            "with aliases expanded, the document exceeds the limit of {NODES_MAX} keys and values or {EXPANDED_MIB_MAX}MiB"
        ),
        _ => {
            let syntax = error.render_with_formatter(&UserMessageFormatter);
            let syntax = syntax.split_whitespace().collect::<Vec<_>>().join(" ");
            return format!("invalid YAML: {syntax}");
        }
    };
    match error.location() {
        Some(location) => format!("line {}: {what}", location.line()),
        None => what,
    }
}

/// Points to a likely cause of a syntax error: YAML treats a no-break space as a letter, and
/// reserves some characters at the start of a value.
fn likely_cause(text: &str, error: &Error) -> String {
    let reserved = || {
        let number = error.location()?.line();
        let line = text
            .lines()
            .nth(usize::try_from(number).ok()?.checked_sub(1)?)?;
        let first = line.split_once(": ")?.1.trim_start().chars().next()?;
        "%@`"
            .contains(first)
            .then(|| format!("line {number}: {}; ", needs_quotes(first)))
    };
    let invisible =
        |(line, number)| Some(format!("line {number} {}; ", check_visible(line).err()?));
    reserved()
        .or_else(|| text.lines().zip(1..).find_map(invisible))
        .unwrap_or_default()
}

/// Rejects a value in typographic quotes, which YAML takes as part of the text.
pub fn check_quotes(text: &str) -> Result<(), String> {
    let is_quoted = |value: &str| {
        value.starts_with(['‘', '’', '‚', '“', '”', '„']) && value.ends_with(['‘', '’', '“', '”'])
    };
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if matches!(&event, Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if is_quoted(value))
        {
            let line = span.start.line();
            return Err(format!(
                "line {line}: typographic quotes become part of the value; use ' instead"
            ));
        }
    }
    Ok(())
}

/// Returns the line of an unused anchor without a value, such as `password: &abc`, which would be
/// null.
fn stray_anchor(text: &str) -> Option<usize> {
    if !text.contains('&') {
        return None;
    }
    let mut unused = BTreeMap::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        match event {
            Event::Scalar {
                value,
                style: ScalarStyle::Plain { .. },
                anchor_id: anchor @ 1..,
                ..
            } if matches!(&*value, "" | "~") => {
                unused.insert(anchor, span.start.line());
            }
            Event::Alias {
                anchor_id: anchor, ..
            } => {
                unused.remove(&anchor);
            }
            _ => {}
        }
    }
    unused.into_values().next()
}

/// The document as the library reads it.
enum RawNode {
    Null,
    Text(String),
    Plain(String),
    List(Vec<Spanned<Self>>),
    Map(Vec<(String, Spanned<Self>)>),
}

fn to_node(node: Spanned<RawNode>, document: &str, key_bytes: usize) -> Result<Node, String> {
    let line = node.referenced.line();
    if key_bytes > KEY_BYTES_MAX {
        return Err(format!(
            "line {line}: the full key path exceeds the limit of {KEY_BYTES_MAX} bytes"
        ));
    }
    Ok(match node.value {
        RawNode::Null => Node::Null,
        RawNode::Text(text) => Node::Text(text),
        RawNode::Plain(read) => {
            let span = node.defined.span();
            let typed = || {
                let begin = usize::try_from(span.byte_offset()?).ok()?;
                let end = begin + usize::try_from(span.byte_len()?).ok()?;
                document.get(begin..end).map(str::trim)
            };
            let typed = typed().filter(|typed| !typed.is_empty());
            let typed = typed.unwrap_or(&read).to_owned();
            Node::Plain { typed, read }
        }
        RawNode::List(nodes) => {
            let item = |node| to_node(node, document, key_bytes);
            Node::List(nodes.into_iter().map(item).collect::<Result<_, _>>()?)
        }
        RawNode::Map(entries) => {
            let mut map = Vec::new();
            for (key, node) in entries {
                let line = node.referenced.line();
                check_visible(&key).map_err(|why| format!("line {line}: the key {why}"))?;
                let node = to_node(node, document, key_bytes + key.len())?;
                map.push((key, node));
            }
            Node::Map(map)
        }
    })
}

impl<'de> Deserialize<'de> for RawNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawNodeVisitor)
    }
}

struct RawNodeVisitor;

impl<'de> Visitor<'de> for RawNodeVisitor {
    type Value = RawNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a number, true, false, a list or a mapping")
    }

    fn visit_unit<E>(self) -> Result<RawNode, E> {
        Ok(RawNode::Null)
    }

    fn visit_none<E>(self) -> Result<RawNode, E> {
        Ok(RawNode::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<RawNode, D::Error> {
        RawNode::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_u128<E>(self, value: u128) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<RawNode, E> {
        Ok(RawNode::Plain(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<RawNode, E> {
        Ok(RawNode::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<RawNode, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(RawNode::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<RawNode, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(RawNode::Map(map))
    }
}
