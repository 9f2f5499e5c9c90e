//! The state of a translation: the unread part of the Patroni file, and the result so far.

use std::collections::BTreeMap;

use pgha_core::Settings;
use pgha_input::pair;
use pgha_input::yaml::Node;

use super::{Content, UnsupportedKey};
use crate::ignored::Severity;
use crate::resolver::parse_bool;

/// Sections and keys that need no counterpart: Patroni's DCS, its loop, what it advertises, and how
/// it connects to PostgreSQL.
const IRRELEVANT_KEYS: [&str; 57] = [
    "bootstrap.dcs.check_timeline",
    "bootstrap.dcs.failsafe_mode",
    "bootstrap.dcs.ignore_slots",
    "bootstrap.dcs.loop_wait",
    "bootstrap.dcs.master_stop_timeout",
    "bootstrap.dcs.max_timelines_history",
    "bootstrap.dcs.maximum_lag_on_syncnode",
    "bootstrap.dcs.pause",
    "bootstrap.dcs.primary_race_backoff",
    "bootstrap.dcs.primary_stop_timeout",
    "bootstrap.dcs.retry_timeout",
    "consul",
    "ctl",
    "etcd",
    "etcd3",
    "exhibitor",
    "haproxy_status",
    "kubernetes",
    "log.dateformat",
    "log.deduplicate_heartbeat_logs",
    "log.file_num",
    "log.file_size",
    "log.format",
    "log.loggers",
    "log.max_queue_size",
    "log.mode",
    "log.static_fields",
    "log.traceback_level",
    "loop_wait",
    "namespace",
    "postgresql.authentication",
    "postgresql.config_dir",
    "postgresql.krbsrvname",
    "postgresql.parameters_standby_leader",
    "postgresql.pg_ctl_timeout",
    "postgresql.pgpass",
    "postgresql.proxy_address",
    "postgresql.remove_data_directory_on_diverged_timelines",
    "postgresql.remove_data_directory_on_rewind_failure",
    "postgresql.replication",
    "postgresql.rewind",
    "postgresql.use_pg_rewind",
    "postgresql.use_tcp_for_local_connection",
    "postgresql.use_unix_socket",
    "postgresql.use_unix_socket_repl",
    "raft",
    "restapi.cafile",
    "restapi.ciphers",
    "restapi.connect_address",
    "restapi.http_extra_headers",
    "restapi.https_extra_headers",
    "restapi.request_queue_size",
    "restapi.server_tokens",
    "thread_pool_size",
    "thread_stack_size",
    "watchdog",
    "zookeeper",
];

/// The keys of a role in `postgresql.authentication`.
const LOGIN: [&str; 12] = [
    "channel_binding",
    "gssencmode",
    "password",
    "sslcert",
    "sslcrl",
    "sslcrldir",
    "sslkey",
    "sslmode",
    "sslnegotiation",
    "sslpassword",
    "sslrootcert",
    "username",
];
pub(super) const ROLES: [&str; 3] = ["superuser", "replication", "rewind"];

pub(super) struct Translator {
    file: Node,
    /// Settings of a new cluster.
    initial: Vec<String>,
    /// The initial settings by lower-case key.
    settings: BTreeMap<String, String>,
    content: Content,
}

impl Translator {
    pub(super) fn new(file: Node, initial: Vec<String>) -> Self {
        let content = Content {
            is_patroni: true,
            ..Content::default()
        };
        let pairs = initial.iter().flat_map(|item| pair::parse(item));
        let settings = pairs
            .map(|(key, value)| (key.to_ascii_lowercase(), value))
            .collect();
        Self {
            settings,
            file,
            initial,
            content,
        }
    }

    /// Removes and returns the value at a dotted key.
    pub(super) fn take(&mut self, key: &str) -> Option<Node> {
        take(&mut self.file, key)
    }

    /// Replaces a value that is translated later.
    pub(super) fn put(&mut self, key: &str, text: &str) {
        put(&mut self.file, key, Node::Text(text.to_owned()));
    }

    /// Takes and converts a value. One of the wrong form is refused rather than dropped.
    pub(super) fn take_as<T>(
        &mut self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(Node) -> Option<T>,
    ) -> Option<T> {
        let value = convert(self.take(key)?);
        if value.is_none() {
            self.refuse(key, format!("expected {expected}"));
        }
        value
    }

    /// Takes a value as it was typed.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        let text = self.take_as(key, "a single value", Node::typed)?;
        Some(text).filter(|text| !text.trim().is_empty())
    }

    /// Takes a number.
    pub(super) fn number(&mut self, key: &str) -> Option<String> {
        self.take_as(key, "a single value", Node::read)
    }

    /// Takes a boolean.
    pub(super) fn boolean(&mut self, key: &str) -> Option<bool> {
        self.take_as(key, "true or false", |node| parse_bool(&node.typed()?).ok())
    }

    /// Takes a list of strings, or a single string.
    pub(super) fn texts(&mut self, key: &str) -> Option<Vec<String>> {
        self.take_as(
            key,
            "a list of lines; quote a line that contains `: `",
            Node::into_strings,
        )
    }

    /// Sets one of pgha's keys. The first value wins.
    pub(super) fn set_key(&mut self, key: &'static str, value: impl Into<String>) {
        self.set_key_items(key, vec![value.into()]);
    }

    pub(super) fn set_key_items(&mut self, key: &'static str, items: Vec<String>) {
        self.content.values.entry(key).or_insert(items);
    }

    /// The translated value of a pgha key.
    pub(super) fn key_value(&self, key: &str) -> Option<String> {
        self.content.values.get(key)?.first().cloned()
    }

    /// The value of an initial setting.
    pub(super) fn setting(&self, key: &str) -> Option<&str> {
        self.settings
            .get(&key.to_ascii_lowercase())
            .map(String::as_str)
    }

    /// Sets an initial setting unless it is already set. Errors name the Patroni key.
    pub(super) fn set_initial(&mut self, patroni_key: &str, key: &str, value: &str) {
        if self.setting(key).is_some() {
            return;
        }
        match Settings::default().set(key, value) {
            Ok(()) => {
                self.initial.push(pair::format(key, value));
                self.settings
                    .insert(key.to_ascii_lowercase(), value.to_owned());
            }
            Err(error) => self.refuse(
                patroni_key,
                format!("invalid value {value:?}: {}", error.accepted),
            ),
        }
    }

    /// Warns of an unsupported key, with a hint on what to use instead.
    pub(super) fn warn_unsupported(&mut self, key: &str, instead: impl Into<String>) {
        self.report_unsupported(key, instead, Severity::Minor);
    }

    /// Reports an unsupported key that keeps a new member from starting.
    pub(super) fn refuse(&mut self, key: &str, instead: impl Into<String>) {
        self.report_unsupported(key, instead, Severity::Critical);
    }

    pub(super) fn report_unsupported(
        &mut self,
        key: &str,
        instead: impl Into<String>,
        severity: Severity,
    ) {
        self.content.unsupported.push(UnsupportedKey {
            key: key.to_owned(),
            instead: instead.into(),
            severity,
        });
    }

    pub(super) fn mark_irrelevant(&mut self, key: impl Into<String>) {
        self.content.irrelevant.push(key.into());
    }

    /// Finishes the translation. Every unread key is either irrelevant or unknown.
    pub(super) fn content(mut self) -> Content {
        let mut rest = Vec::new();
        keys("", &self.file, &mut rest);
        let within = |key: &str, section: &str| {
            let rest = key.strip_prefix(section);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let mut unknown = Vec::new();
        for key in rest {
            let known = IRRELEVANT_KEYS.iter().find(|section| within(&key, section));
            if let Some(section) = known.filter(|_| !is_misspelt_login(&key)) {
                // The superuser's name and password are translated.
                let login = key.splitn(4, '.').take(3).collect::<Vec<_>>().join(".");
                self.mark_irrelevant(match *section {
                    "postgresql.authentication" if login.ends_with("superuser") => key,
                    "postgresql.authentication" => login,
                    section => section.to_owned(),
                });
                continue;
            }
            let severity = match key.as_str() {
                // Sections of the wrong form, with all their keys.
                "postgresql" | "restapi" | "bootstrap.dcs" => Severity::Critical,
                // Patroni's name for the rules, in the wrong place.
                "pg_hba" => Severity::Critical,
                key if key.starts_with("tags.") => Severity::Minor,
                key => Severity::of_unknown(key),
            };
            let instead = match severity {
                Severity::Minor => {
                    unknown.push(key);
                    continue;
                }
                Severity::Misspelt(meant) => format!("did you mean `{meant}`?"),
                _ => "unknown key that may be intended to restrict access; check its spelling and \
                      indentation, or remove it"
                    .to_owned(),
            };
            self.report_unsupported(&key, instead, severity);
        }
        if !unknown.is_empty() {
            self.warn_unsupported(&unknown.join(", "), "not recognized by pgha");
        }
        let mut content = self.content;
        content.irrelevant.sort();
        content.irrelevant.dedup();
        if !self.initial.is_empty() {
            content.values.insert("initial", self.initial);
        }
        content
    }
}

fn is_misspelt_login(key: &str) -> bool {
    let login = key.strip_prefix("postgresql.authentication.");
    login.map(first_section).is_some_and(|(role, name)| {
        !ROLES.contains(&role) || !LOGIN.contains(&name.unwrap_or_default())
    })
}

/// Removes the value at a dotted key from a mapping. Null counts as absent.
pub(super) fn take(node: &mut Node, key: &str) -> Option<Node> {
    let Node::Map(entries) = node else {
        return None;
    };
    let (name, rest) = first_section(key);
    let at = entries.iter().position(|(known, _)| known == name)?;
    match rest {
        Some(rest) => take(&mut entries[at].1, rest),
        None => Some(entries.remove(at).1).filter(|node| *node != Node::Null),
    }
}

/// Sets the value at a dotted key.
pub(super) fn put(node: &mut Node, key: &str, value: Node) {
    if !matches!(node, Node::Map(_)) {
        *node = Node::Map(Vec::new());
    }
    let Node::Map(entries) = node else {
        return;
    };
    let (name, rest) = first_section(key);
    let at = entries.iter().position(|(known, _)| known == name);
    let at = at.unwrap_or_else(|| {
        entries.push((name.to_owned(), Node::Null));
        entries.len() - 1
    });
    match rest {
        Some(rest) => put(&mut entries[at].1, rest, value),
        None => entries[at].1 = value,
    }
}

/// The name of a key's first section, and the key below that.
pub(super) fn first_section(key: &str) -> (&str, Option<&str>) {
    let parts = key.split_once('.');
    parts.map_or((key, None), |(name, rest)| (name, Some(rest)))
}

/// Collects the full dotted key of each value.
fn keys(section: &str, node: &Node, found: &mut Vec<String>) {
    match node {
        Node::Null => {}
        Node::Map(entries) => {
            for (name, node) in entries {
                let dot = if section.is_empty() { "" } else { "." };
                keys(&format!("{section}{dot}{name}"), node, found);
            }
        }
        Node::Text(_) | Node::Plain { .. } | Node::List(_) => found.push(section.to_owned()),
    }
}
