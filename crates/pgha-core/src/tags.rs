//! Parses and formats member tags.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::duration::parse_setting;
use crate::{Addresses, Member, MemberKind, MemberName, RaftId};

/// The highest priority.
const PRIORITY_MAX: u32 = 1000;
/// A standby that is a month behind is a backup, not a replica.
const DELAY_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const SITE_CHARS_MAX: usize = 63;

/// The definition of a tag: its name, its alias in other tools, and its help text.
pub struct Tag {
    /// The name.
    pub name: &'static str,
    /// What Patroni calls it.
    pub alias: &'static str,
    /// What is accepted, and what it does.
    pub help: &'static str,
}

/// Every tag that can be set.
pub const TAGS: [Tag; 8] = [
    Tag {
        name: "priority",
        alias: "failover_priority",
        help: "0 to 1000; among equally up-to-date members the highest priority is promoted; 0 means never promote",
    },
    Tag {
        name: "no_load_balance",
        alias: "noloadbalance",
        help: "true or false; true excludes the member from the read-only ports",
    },
    Tag {
        name: "no_sync",
        alias: "nosync",
        help: "true or false; true prevents the member from being a synchronous standby",
    },
    Tag {
        name: "clone_from",
        alias: "clonefrom",
        help: "the member to clone from, or empty to choose automatically",
    },
    Tag {
        name: "replicate_from",
        alias: "replicatefrom",
        help: "the replica to stream from, or empty for the primary; falls back to the primary \
               while that replica is unavailable",
    },
    Tag {
        name: "no_fallback",
        alias: "",
        help: "true or false; true waits for an unavailable replicate_from member instead of streaming from another",
    },
    Tag {
        name: "apply_delay",
        alias: "",
        help: "a replay delay such as 1h, or 0; a delayed replica is never promoted",
    },
    Tag {
        name: "site",
        alias: "",
        help: "a name of your choice for the member's location, of at most 63 characters",
    },
];

/// Checks the tags that a member brings along when it joins.
pub fn check_tags(tags: &BTreeMap<String, String>) -> Result<(), String> {
    let mut member = Member::new(MemberKind::Data, RaftId(0), "".into(), Addresses::default());
    tags.iter()
        .try_for_each(|(key, value)| member.set_tag(key, value))
}

impl Member {
    /// Those of `tags` that this member does not have, as `KEY=VALUE`.
    pub fn missing_tags(&self, tags: &BTreeMap<String, String>) -> Vec<String> {
        let is_missing = |(key, value): &(&String, &String)| {
            let mut tagged = self.clone();
            tagged.set_tag(key, value).is_ok() && tagged != *self
        };
        let missing = tags.iter().filter(is_missing);
        missing
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    /// Sets one tag by its name or alias. An empty value resets it. The error lists the accepted
    /// values.
    pub fn set_tag(&mut self, key: &str, value: &str) -> Result<(), String> {
        let value = value.trim();
        let parse_bool = |value| match value {
            "" => Ok(false),
            given => parse_bool(given),
        };
        if key == "nofailover" {
            self.priority = if parse_bool(value)? { 0 } else { 100 };
            return Ok(());
        }
        let known = |tag: &&Tag| key == tag.name || (key == tag.alias && !key.is_empty());
        let Some(tag) = TAGS.iter().find(known) else {
            let names: Vec<&str> = TAGS.iter().map(|tag| tag.name).collect();
            return Err(format!(
                "unknown tag {key:?}: expected one of {}",
                names.join(", ")
            ));
        };
        let expected = || format!("invalid {} {value:?}: expected {}", tag.name, tag.help);
        let name = || (!value.is_empty()).then(|| MemberName::from(value));
        match tag.name {
            "priority" if value.is_empty() => self.priority = 100,
            "priority" => {
                let priority = value.parse().ok().filter(|p| *p <= PRIORITY_MAX);
                self.priority = priority.ok_or_else(expected)?;
            }
            "no_load_balance" => self.tags.no_load_balance = parse_bool(value)?,
            "no_sync" => self.tags.no_sync = parse_bool(value)?,
            "clone_from" => self.tags.clone_from = name(),
            "replicate_from" => self.tags.replicate_from = name(),
            "no_fallback" => self.tags.no_fallback = parse_bool(value)?,
            "apply_delay" if value.is_empty() => self.tags.apply_delay_ms = 0,
            "apply_delay" => {
                let delay = parse_setting(value).filter(|delay| *delay <= DELAY_MAX);
                let millis = delay.ok_or_else(expected)?.as_millis();
                self.tags.apply_delay_ms = u64::try_from(millis).unwrap_or(u64::MAX);
            }
            _ => {
                let plain =
                    value.chars().count() <= SITE_CHARS_MAX && !value.chars().any(char::is_control);
                if !plain {
                    return Err(expected());
                }
                value.clone_into(&mut self.tags.site);
            }
        }
        Ok(())
    }

    /// The tags that differ from their defaults, including whether the member is drained or
    /// stopped.
    pub fn shown_tags(&self) -> BTreeMap<String, String> {
        let tags = &self.tags;
        let delay = format!("{}ms", tags.apply_delay_ms);
        let named = |name: &Option<MemberName>| name.as_ref().map(ToString::to_string);
        let yes = |holds: bool| holds.then(|| "true".to_owned());
        let all = [
            (
                "priority",
                (self.priority != 100).then(|| self.priority.to_string()),
            ),
            ("no_load_balance", yes(tags.no_load_balance)),
            ("no_sync", yes(tags.no_sync)),
            ("clone_from", named(&tags.clone_from)),
            ("replicate_from", named(&tags.replicate_from)),
            ("no_fallback", yes(tags.no_fallback)),
            ("apply_delay", (tags.apply_delay_ms > 0).then_some(delay)),
            ("site", (!tags.site.is_empty()).then(|| tags.site.clone())),
            ("drained", yes(tags.drained)),
            ("stopped", yes(tags.stopped)),
        ];
        let shown = all.into_iter();
        shown
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
            .collect()
    }
}

fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("invalid value {text:?}: expected true or false")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        Member::new(
            MemberKind::Data,
            RaftId(1),
            "s".into(),
            Addresses::default(),
        )
    }

    #[test]
    fn tags_are_shown_as_they_were_set() {
        let mut member = member();
        assert!(member.shown_tags().is_empty());
        for (key, value, shown, text) in [
            ("priority", "0", "priority", "0"),
            ("noloadbalance", "TRUE", "no_load_balance", "true"),
            ("nosync", "on", "no_sync", "true"),
            ("clone_from", "n3", "clone_from", "n3"),
            ("replicatefrom", "n2", "replicate_from", "n2"),
            ("no_fallback", "yes", "no_fallback", "true"),
            ("apply_delay", "1h", "apply_delay", "3600000ms"),
            ("site", "Zürich <1>", "site", "Zürich <1>"),
        ] {
            member.set_tag(key, value).unwrap();
            assert_eq!(member.shown_tags()[shown], text, "{key}={value}");
        }
        member.set_tag("nofailover", "").unwrap();
        assert_eq!(member.priority, 100);
        member.set_tag("priority", "7").unwrap();
        for tag in TAGS {
            member.set_tag(tag.name, "").unwrap();
        }
        assert!(member.shown_tags().is_empty());
    }

    #[test]
    fn errors_name_the_accepted_values() {
        for (key, value, expected) in [
            ("priority", "-1", "0 to 1000"),
            ("priority", "1001", "0 to 1000"),
            ("apply_delay", "soon", "such as 1h"),
            ("apply_delay", "31d", "such as 1h"),
            ("no_load_balance", "maybe", "expected true or false"),
            ("site", "a\nb", "at most 63 characters"),
            ("prio", "1", "expected one of priority"),
        ] {
            let refusal = member().set_tag(key, value).unwrap_err();
            assert!(refusal.contains(expected), "{key}={value}: {refusal}");
        }
    }
}
