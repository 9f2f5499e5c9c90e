//! Parses `notify_file`, which lists the notification targets and their events.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lettre::message::Mailbox;
use pgha_core::duration;
use pgha_core::notification::NotificationKind;
use pgha_input::parse_bool;
use pgha_input::yaml::{self, Node};

use crate::web::Form;
use crate::{Channel, Hook, Mail, Target};

/// More than any team has.
const TARGETS_MAX: usize = 20;
const CHANNELS: [&str; 6] = ["mail", "slack", "teams", "pagerduty", "webhook", "script"];
const OPTIONS: [&str; 11] = [
    "name", "events", "pause", "from", "server", "user", "password", "tls", "secret", "url",
    "ca_file",
];
const PAGERDUTY: &str = "https://events.pagerduty.com/v2/enqueue";

/// The file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{0}")]
    Unreadable(#[from] std::io::Error),
    /// The file is not a list of targets.
    #[error("{0}")]
    Syntax(String),
    /// A target is invalid.
    #[error("target {number}: {what}")]
    Target { number: usize, what: String },
}

/// The keys of one target that have not been used yet.
struct Entry(BTreeMap<String, Node>);

impl Entry {
    fn new(node: Node) -> Result<Self, String> {
        let Node::Map(mut keys) = node else {
            return Err("expected keys such as `slack: URL`".to_owned());
        };
        let known = [&CHANNELS[..], &OPTIONS].concat();
        if let Some((key, _)) = keys.iter().find(|(key, _)| !known.contains(&key.as_str())) {
            return Err(format!(
                "unknown key {key:?}: expected {}",
                known.join(", ")
            ));
        }
        keys.retain(|(_, value)| *value != Node::Null);
        Ok(Self(keys.into_iter().collect()))
    }

    fn text(&mut self, key: &str) -> Result<Option<String>, String> {
        let text = |node: Node| {
            node.typed()
                .ok_or_else(|| format!("`{key}` requires a single value"))
        };
        self.0.remove(key).map(text).transpose()
    }

    /// Takes a list, or a text with commas.
    fn items(&mut self, key: &str) -> Result<Option<Vec<String>>, String> {
        let texts = match self.0.remove(key) {
            None => return Ok(None),
            Some(Node::Text(text)) => text.split(',').map(str::to_owned).collect(),
            Some(node) => node
                .into_strings()
                .ok_or_else(|| format!("`{key}` needs a list such as [a, b]"))?,
        };
        let texts = texts.iter().map(|text| text.trim());
        let texts = texts.filter(|text| !text.is_empty());
        Ok(Some(texts.map(str::to_owned).collect()))
    }
}

/// Reads the file. It holds passwords, so only its owner and group may read it.
pub fn read(path: &Path, host: &str) -> Result<Vec<Target>, FileError> {
    parse(&pgha_tls::read_private(path)?, host)
}

/// Parses the file's text. The default mail sender is an address at `host`.
pub fn parse(text: &str, host: &str) -> Result<Vec<Target>, FileError> {
    let entries = match yaml::parse(text).map_err(FileError::Syntax)? {
        Node::Null => Vec::new(),
        Node::List(entries) => entries,
        _ => {
            let what = "expected a list of targets such as `- slack: URL`";
            return Err(FileError::Syntax(what.to_owned()));
        }
    };
    let count = entries.len();
    if count > TARGETS_MAX {
        let what = format!("too many targets ({count}): the maximum is {TARGETS_MAX}");
        return Err(FileError::Syntax(what));
    }
    let mut names = BTreeSet::new();
    let mut targets = Vec::new();
    for (index, entry) in entries.into_iter().enumerate() {
        let number = index + 1;
        let target = target(entry, host).map_err(|what| FileError::Target { number, what })?;
        if !names.insert(target.name.clone()) {
            let name = target.name;
            let what = format!("duplicate target name {name:?}: set a unique `name`");
            return Err(FileError::Target { number, what });
        }
        targets.push(target);
    }
    Ok(targets)
}

fn target(node: Node, host: &str) -> Result<Target, String> {
    let mut entry = Entry::new(node)?;
    let (channel_name, channel) = channel(&mut entry, host)?;
    let events = match entry.items("events")? {
        // An incident for a one-time event would never be resolved.
        None if channel_name == "pagerduty" => vec![NotificationKind::Problem],
        None => vec![
            NotificationKind::Primary,
            NotificationKind::Loss,
            NotificationKind::Problem,
        ],
        Some(texts) => kinds(texts)?,
    };
    let name = entry
        .text("name")?
        .unwrap_or_else(|| channel_name.to_owned());
    if name.is_empty() || name.len() > 63 || name.contains(char::is_control) {
        return Err(format!(
            "invalid name {name:?}: expected 1 to 63 characters on one line"
        ));
    }
    let pause = entry
        .text("pause")?
        .as_deref()
        .map_or(Ok(Duration::ZERO), pause)?;
    if let Some(key) = entry.0.keys().next() {
        return Err(format!(
            "`{key}` does not apply to {channel_name} targets: remove it"
        ));
    }
    Ok(Target {
        name,
        events,
        pause,
        channel,
    })
}

fn kinds(texts: Vec<String>) -> Result<Vec<NotificationKind>, String> {
    let kind = |text: String| {
        let kind = text.parse();
        kind.map_err(|expected| format!("invalid value {text:?} in `events`: {expected}"))
    };
    texts.into_iter().map(kind).collect()
}

fn channel(entry: &mut Entry, host: &str) -> Result<(&'static str, Channel), String> {
    let channels = CHANNELS
        .into_iter()
        .filter(|key| entry.0.contains_key(*key));
    let channels: Vec<&str> = channels.collect();
    let [channel_name] = channels[..] else {
        let all = CHANNELS.join(", ");
        let found = match &channels[..] {
            [] => "none".to_owned(),
            channels => channels.join(" and "),
        };
        return Err(format!("expected exactly one of {all}, found {found}"));
    };
    if let Some(script) = entry.text("script")?.map(PathBuf::from) {
        return match script.is_absolute() {
            true => Ok((channel_name, Channel::Script(script))),
            false => Err(format!(
                "invalid script {script:?}: expected an absolute path"
            )),
        };
    }
    if let Some(to) = entry.items("mail")? {
        return Ok((channel_name, Channel::Mail(mail(&to, entry, host)?)));
    }
    let (url, form) = match (
        entry.text("slack")?,
        entry.text("teams")?,
        entry.text("webhook")?,
    ) {
        (Some(url), _, _) => (url, Form::Slack),
        (_, Some(url), _) => (url, Form::Teams),
        (_, _, Some(url)) => {
            let secret = entry.text("secret")?;
            (url, Form::Plain { secret })
        }
        _ => {
            let routing_key = entry.text("pagerduty")?.unwrap_or_default();
            let url = entry.text("url")?.unwrap_or_else(|| PAGERDUTY.to_owned());
            (url, Form::PagerDuty { routing_key })
        }
    };
    if !url.starts_with("https://") && !url.starts_with("http://") {
        return Err(format!(
            "invalid {channel_name} URL {url:?}: expected it to start with https:// or http://"
        ));
    }
    let ca_file = entry.text("ca_file")?.map(PathBuf::from);
    Ok((channel_name, Channel::Hook(Hook { url, form, ca_file })))
}

fn mail(to: &[String], entry: &mut Entry, host: &str) -> Result<Mail, String> {
    let mailbox = |text: &String| {
        let mailbox = text.parse::<Mailbox>();
        mailbox.map_err(|error| format!("invalid mail address {text:?}: {error}"))
    };
    let to: Vec<Mailbox> = to.iter().map(mailbox).collect::<Result<_, _>>()?;
    if to.is_empty() {
        return Err("mail: expected an address".to_owned());
    }
    let from = entry
        .text("from")?
        .unwrap_or_else(|| format!("pgha@{host}"));
    let expected = "mail needs a `server`, for example mail.example.com:587";
    let server = entry.text("server")?.ok_or(expected)?;
    let (host, port) = server.rsplit_once(':').unwrap_or((&server, "587"));
    let port = port.parse();
    let port = port.map_err(|_| format!("invalid server {server:?}: expected HOST:PORT"))?;
    let login = match (entry.text("user")?, entry.text("password")?) {
        (Some(user), Some(password)) => Some((user, password)),
        (None, None) => None,
        _ => return Err("`user` and `password` must be specified together".to_owned()),
    };
    let tls = entry
        .text("tls")?
        .map_or(Ok(true), |text| parse_bool(&text));
    Ok(Mail {
        to,
        from: mailbox(&from)?,
        host: host.trim_matches(['[', ']']).to_owned(),
        port,
        tls: tls.map_err(|why| format!("tls: {why}"))?,
        login,
        ca_file: entry.text("ca_file")?.map(PathBuf::from),
    })
}

fn pause(text: &str) -> Result<Duration, String> {
    let wrong = || {
        format!("invalid pause {text:?}: expected a duration such as 30s, 10m or 2h, up to one day")
    };
    let pause = duration::parse(&text.trim().to_ascii_lowercase());
    pause
        .filter(|pause| *pause <= Duration::from_secs(86_400))
        .ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_the_manual_is_read() {
        let text = include_str!("../../../docs/notifications.md");
        let begin = text.find("```yaml\n").expect("an example") + 8;
        let length = text[begin..].find("```").expect("its end");
        let targets = parse(&text[begin..begin + length], "db1").expect("read");
        let names: Vec<&str> = targets.iter().map(|target| target.name.as_str()).collect();
        assert_eq!(
            names,
            ["mail", "slack", "teams", "pagerduty", "webhook", "script"]
        );
        assert_eq!(targets[3].events, [NotificationKind::Problem]);
    }

    #[test]
    fn an_invalid_target_is_reported_with_a_hint() {
        let refused = |text: &str| parse(text, "db1").expect_err(text).to_string();
        for (text, words) in [
            (
                "- {slack: 'https://a', teams: 'https://b'}",
                "target 1: expected exactly one of mail, slack",
            ),
            (
                "- slack: https://a\n- slack: https://b",
                "target 2: duplicate target name \"slack\"",
            ),
            (
                "- {slack: 'https://a', server: x}",
                "`server` does not apply to slack",
            ),
            (
                "- {slack: 'https://a', events: [primary, sun]}",
                "\"sun\" in `events`: expected one of primary",
            ),
            ("- {slack: 'https://a', pause: 5 days}", "pause \"5 days\""),
            ("- {slack: hooks.slack.com/x}", "start with https://"),
            ("- {mail: dba@example.com}", "needs a `server`"),
            ("- {mail: 'dba', server: x}", "mail address \"dba\""),
            (
                "- {mail: a@b.c, server: x, user: y}",
                "must be specified together",
            ),
            ("- {script: run.sh}", "absolute path"),
            ("- {slak: 'https://a'}", "slak"),
            ("slack: https://a", "expected"),
        ] {
            let error = refused(text);
            assert!(error.contains(words), "{text}: {error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
        assert!(parse("", "db1").expect("empty").is_empty());
    }

    #[test]
    fn values_are_taken_as_typed() {
        let text = "- {mail: a@b.c, server: x, user: 007, password: 1.10, tls: 'no'}";
        let Channel::Mail(mail) = parse(text, "db1").unwrap().remove(0).channel else {
            panic!("no mail");
        };
        assert_eq!(mail.login, Some(("007".to_owned(), "1.10".to_owned())));
        assert!(!mail.tls);
    }
}
