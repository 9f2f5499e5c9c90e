//! Records the output of the binaries and of a running cluster, by path and type.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{assert_none_broken, guarantees, split_line, update_golden};
use crate::member::Member;
use crate::netns::Namespace;
use crate::{Cluster, http};

/// Objects used as maps: their keys are data and not part of the interface.
const MAPS: [&str; 6] = [
    "keys",
    "own_parameters",
    "restart_values",
    "steps_ms",
    "tags",
    "values",
];
/// Commands that change nothing.
const READ_ONLY_COMMANDS: [&str; 12] = [
    "status",
    "events",
    "member list",
    "settings history",
    "topology",
    "upgrade --check",
    "history",
    "explain",
    "doctor",
    "dsn",
    "quorum show",
    "settings show",
];

/// Subjects as the list names them, with how often each kind was seen.
#[derive(Debug, Default)]
pub struct ObservedOutput(BTreeMap<String, BTreeMap<String, usize>>);

impl ObservedOutput {
    /// Records one observation.
    pub fn record(&mut self, subject: &str, kind: &str) {
        let kinds = self.0.entry(subject.to_owned()).or_default();
        *kinds.entry(kind.to_owned()).or_default() += 1;
    }

    /// Records every field of `command`'s output under its jq path.
    pub fn record_json(&mut self, command: &str, text: &str) -> anyhow::Result<()> {
        self.record_value(command, ".", &serde_json::from_str(text)?);
        Ok(())
    }

    /// Fails where what `command` printed lacks a field that users rely on.
    pub fn assert_json_compatible(command: &str, text: &str) -> anyhow::Result<()> {
        let mut seen = Self::default();
        seen.record_json(command, text)?;
        let begin = format!("json {command} ");
        seen.assert_compatible(|line| line.starts_with(&begin))
    }

    fn record_value(&mut self, command: &str, at: &str, value: &Value) {
        self.record(&format!("json {command} {at}"), kind(value));
        match value {
            Value::Array(items) => {
                let at = format!("{at}[]");
                items
                    .iter()
                    .for_each(|item| self.record_value(command, &at, item));
            }
            Value::Object(fields) => {
                let is_map = at
                    .rsplit('.')
                    .next()
                    .is_some_and(|name| MAPS.contains(&name));
                let above = if at == "." { "" } else { at };
                for (name, field) in fields {
                    let at = if is_map {
                        format!("{at}[]")
                    } else {
                        format!("{above}.{name}")
                    };
                    self.record_value(command, &at, field);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    /// Fails unless every observed value has a guaranteed type, and every line selected by `due`
    /// was observed.
    pub fn assert_compatible(&self, due: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let new = self.0.iter().map(|(subject, kinds)| {
            let kinds: Vec<&str> = kinds.keys().map(String::as_str).collect();
            format!("{subject} {}", kinds.join("|"))
        });
        update_golden(new)?;
        let list = guarantees()?;
        let broken = list.iter().filter_map(|line| {
            let why = self.violation(line, &due)?;
            Some(format!("{line}: {why}"))
        });
        assert_none_broken(&broken.collect::<Vec<_>>())
    }

    fn violation(&self, line: &str, due: &impl Fn(&str) -> bool) -> Option<String> {
        let (subject, promised) = split_line(line);
        let Some(kinds) = self.0.get(subject) else {
            // An empty list has no items to check, only the list itself.
            let root = subject.rfind(' ').filter(|_| subject.starts_with("json "));
            let root = root.map(|end| format!("{} .", &subject[..end]));
            let printed = root.is_some_and(|root| self.0.contains_key(&root));
            let is_gone = self.parent_object_count(subject) > 0 || (due(line) && !printed);
            return is_gone.then(|| "it is gone".to_owned());
        };
        let other = kinds.keys().find(|kind| !promised.contains(&kind.as_str()));
        if let Some(other) = other {
            return Some(format!("it is {other} now"));
        }
        let missing = kinds.values().sum::<usize>() < self.parent_object_count(subject);
        missing.then(|| "it is gone from some".to_owned())
    }

    /// How many objects were seen that should have this field.
    fn parent_object_count(&self, subject: &str) -> usize {
        let field = subject
            .rsplit_once('.')
            .filter(|(_, name)| !name.ends_with("[]"));
        let Some((above, _)) = field.filter(|_| subject.starts_with("json ")) else {
            return 0;
        };
        let root = if above.ends_with(' ') { "." } else { "" };
        let kinds = self.0.get(&format!("{above}{root}"));
        let objects = kinds.and_then(|kinds| kinds.get("object"));
        objects.copied().unwrap_or_default()
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

impl ObservedOutput {
    /// Runs every read-only `pgha-ctl` command against the first member, and queries each member
    /// over HTTP.
    pub async fn inspect(&mut self, cluster: &Cluster, names: &[&str]) -> anyhow::Result<()> {
        let client = cluster.client();
        for name in names {
            let member = cluster.member(name)?;
            self.record_health(member, client).await?;
            self.record_metrics(member, client).await?;
        }
        let Some(asked) = names.first() else {
            return Ok(());
        };
        let ctl = cluster.ctl_of(asked)?;
        for command in READ_ONLY_COMMANDS {
            let words: Vec<&str> = command.split(' ').collect();
            let answer = ctl
                .run(&[&["--output", "json"], &words[..]].concat())
                .await?;
            // A command with nothing to report yet returns an error.
            if !answer.stdout.is_empty() {
                self.record_json(command, &answer.stdout)?;
            }
        }
        Ok(())
    }

    /// Records the output of a settings change and of a rejected operation.
    pub async fn record_operations(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let ctl = cluster.ctl();
        let unknown = ["switchover", "--to", "no-such-member", "--yes"];
        let refused = ctl.run(&unknown).await?.code;
        self.record("exit pgha-ctl refused", &refused.to_string());
        let set = ["settings", "set", "proxy.hold_ms=9000", "--yes"];
        for (command, arguments) in [
            ("settings set", &set[..]),
            (
                "settings set --no-wait",
                &[&set[..], &["--no-wait"]].concat(),
            ),
        ] {
            let done = ctl
                .run_ok(&[&["--output", "json"], arguments].concat())
                .await?;
            self.record_json(command, &done.stdout)?;
        }
        Ok(())
    }

    /// Sends every listed HTTP request. A removed path shows up as a different status code.
    async fn record_health(
        &mut self,
        member: &Member,
        from: Option<&Namespace>,
    ) -> anyhow::Result<()> {
        for line in guarantees()? {
            let (subject, _) = split_line(&line);
            let Some((method, path)) = subject
                .strip_prefix("http ")
                .and_then(|s| s.split_once(' '))
            else {
                continue;
            };
            let answer = http::send_request(method, from, member.addresses.http, path).await?;
            self.record(subject, &answer.status.to_string());
            if (method, path) == ("GET", "/primary") {
                self.record_json("GET /primary", &answer.body)?;
            }
        }
        Ok(())
    }

    async fn record_metrics(
        &mut self,
        member: &Member,
        from: Option<&Namespace>,
    ) -> anyhow::Result<()> {
        let answer = http::get_from(from, member.addresses.http, "/metrics").await?;
        let metrics = http::parse(&answer.body)?.into_iter();
        // The others are PostgreSQL's statistics, and come and go with its versions.
        for (name, metric) in metrics.filter(|(name, _)| name.starts_with("pgha_")) {
            let labels = metric
                .samples
                .keys()
                .filter_map(|sample| sample.split_once('{'));
            let labels = labels.filter_map(|(_, labels)| labels.split_once('='));
            let label = labels.map(|(label, _)| label).next();
            let kind = label.map_or_else(
                || metric.kind.clone(),
                |l| format!("{}{{{l}}}", metric.kind),
            );
            self.record(&format!("metric {name}"), &kind);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_and_changed_types_are_reported() -> anyhow::Result<()> {
        let mut seen = ObservedOutput::default();
        let text = r#"{"members": [{"name": "n1", "lag": null}, {"name": "n2"}], "tags": {"a": 1}, "voters": []}"#;
        seen.record_json("status", text)?;
        for (line, why) in [
            ("json status .members[].name string", None),
            ("json status .members[].name null|string", None),
            (
                "json status .members[].name number",
                Some("it is string now"),
            ),
            (
                "json status .members[].lag null|number",
                Some("it is gone from some"),
            ),
            ("json status .members[].role string", Some("it is gone")),
            ("json status .primary string", Some("it is gone")),
            ("json status .tags[] number", None),
            ("json status .voters[] string", None),
            ("json history . array", Some("it is gone")),
            ("metric pgha_epoch gauge", Some("it is gone")),
        ] {
            assert_eq!(
                seen.violation(line, &|_: &str| true).as_deref(),
                why,
                "{line}"
            );
        }
        assert_eq!(
            seen.violation("metric pgha_epoch gauge", &|_: &str| false),
            None
        );
        Ok(())
    }
}
