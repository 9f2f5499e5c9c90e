//! `pgha-ctl settings`: shows and changes the cluster-wide settings.

pub(super) mod file;
mod patroni;
pub(crate) mod sizes;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use pgha_core::settings::display_value;
use pgha_core::settings::{SLOT_PREFIX, is_set_by_formation};
use pgha_proto::json::outcome::{SettingsChange, SettingsEntry, Trial};
use pgha_proto::v1;
use pgha_proto::v1::{ChangedSetting, SettingsReply as Settings};
use tokio::time::{sleep, timeout};

use super::events;
use crate::cli::{ApplyArgs, EditArgs, SetArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output;
use crate::session::{
    Client, Failure, RpcResult, Session, change_error, deadline_exceeded, is_retryable,
};

/// Enough attempts to outlast an election.
const TRIES_MAX: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A new or upgraded cluster chooses these automatically, so omitting them from a file does not
/// reset them.
const AUTO_CHOSEN_KEYS: [&str; 6] = [
    "failover.prefer",
    "proxy.client_addresses",
    "read.prefer_site",
    "implicit_reject",
    "require_secret",
    "sizes",
];

/// The change that the user wants.
#[derive(Clone, Debug, Default, PartialEq)]
struct SettingsEdit {
    values: BTreeMap<String, String>,
    unset: Vec<String>,
}

pub(crate) async fn show(session: &Session) -> Result {
    session.print(&fetch_with_sizes(session).await?, text)
}

/// The settings, and the sizes of the members that answer.
pub(super) async fn fetch_with_sizes(session: &Session) -> Result<Settings> {
    fetch_with(session, v1::SettingsRequest { sizes: true }).await
}

/// The settings as any member knows them.
pub(super) async fn fetch(session: &Session) -> Result<Settings> {
    fetch_with(session, v1::SettingsRequest::default()).await
}

async fn fetch_with(session: &Session, request: v1::SettingsRequest) -> Result<Settings> {
    let call = |mut client: Client| async move { client.settings(request).await };
    session.query(call).await
}

pub(crate) async fn set(session: &Session, args: SetArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes || args.dry_run)?;
    let shown = read(session).await?;
    let change = SettingsEdit {
        values: args.values.into_iter().collect(),
        unset: args.unset,
    };
    let change = patroni::translate(change, format_setting(&shown.1, "sync.mode"));
    if args.dry_run {
        return print_trial(session, shown, &change).await;
    }
    submit(session, shown, change, permission, args.wait.no_wait).await
}

async fn print_trial(
    session: &Session,
    (mut client, before): (Client, Settings),
    change: &SettingsEdit,
) -> Result {
    let trial = Trial {
        outcome: "tried",
        changes: change.list(&before),
        restarts: validate(session, &mut client, &before, change).await?,
    };
    session.print(&trial, |trial| format_trial(trial, change, &before))
}

/// Applies settings as a step of another command, which handles confirmation and output.
pub(super) async fn set_quietly(session: &Session, values: BTreeMap<String, String>) -> Result {
    let (mut client, before) = read(session).await?;
    let unset = Vec::new();
    let request = SettingsEdit { values, unset }.request(&before, false);
    session
        .send_once(set_with_retries(&mut client, &request))
        .await
        .map(drop)
}

pub(crate) async fn edit(session: &Session, args: EditArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes)?;
    let shown = read(session).await?;
    let edited = file::edit(&editable(&shown.1))?;
    let change = difference(&shown.1.values, &parse(&edited)?);
    submit(session, shown, change, permission, args.wait.no_wait).await
}

/// Returns a connection for the change, and the current settings.
async fn read(session: &Session) -> Result<(Client, Settings)> {
    let mut client = session.contact().await?.client;
    let request = v1::SettingsRequest::default();
    let reply = timeout(session.timeout, client.settings(request)).await;
    let reply = reply.unwrap_or_else(|_| Err(deadline_exceeded()));
    let settings = reply.map_err(|status| CtlError::Refused(Failure::from(status).text()))?;
    Ok((client, settings.into_inner()))
}

/// Submits the change against the version that was shown, so that it cannot undo a concurrent
/// change.
async fn submit(
    session: &Session,
    (mut client, before): (Client, Settings),
    change: SettingsEdit,
    permission: Permission,
    no_wait: bool,
) -> Result {
    if change == SettingsEdit::default() {
        return session.print(&before, |_| "nothing changed\n".to_owned());
    }
    let lines = change.lines(&before);
    permission.obtain(&format!("{lines}Change these settings cluster-wide?"))?;
    let request = change.request(&before, no_wait);
    let after = session
        .send_once(set_with_retries(&mut client, &request))
        .await?;
    if no_wait {
        let submitted = SettingsChange {
            outcome: "submitted",
            text: "submitted; see `pgha-ctl settings show`",
        };
        return session.print(&submitted, |submitted| format!("{}\n", submitted.text));
    }
    session.print(&after, |after| format_result(&before, after, &change))
}

/// Retries while the member replies that it changed nothing, as it does while Raft leadership
/// keeps moving. The version in the request prevents applying the change twice.
async fn set_with_retries(
    client: &mut Client,
    request: &v1::SetSettingsRequest,
) -> RpcResult<Settings> {
    let mut tries = 1;
    loop {
        let reply = client.set_settings(request.clone()).await;
        match &reply {
            Err(status) if tries < TRIES_MAX && is_retryable(status) => tries += 1,
            _ => return reply,
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Parses the text that the user saved in the editor.
fn parse(text: &str) -> Result<BTreeMap<String, String>> {
    let refused = |why| CtlError::Usage(format!("{why}; nothing was changed"));
    file::parse(text).map_err(refused)
}

impl SettingsEdit {
    fn request(&self, before: &Settings, no_wait: bool) -> v1::SetSettingsRequest {
        v1::SetSettingsRequest {
            values: self.values.clone(),
            unset: self.unset.clone(),
            expected_version: Some(before.version),
            passed_on_by: None,
            no_wait,
            by: caller_name(),
        }
    }

    /// Each change in a line of its own.
    fn lines(&self, before: &Settings) -> String {
        let mut text = String::new();
        for (key, value) in self.items() {
            let old = format_setting(before, key);
            let value = display_value(key, value);
            // Writing to a string cannot fail.
            let _ = writeln!(text, "  {key}: {old} -> {value}");
        }
        text
    }

    fn list(&self, before: &Settings) -> Vec<ChangedSetting> {
        let changed = |key: &String, to| ChangedSetting {
            key: key.clone(),
            from: before.values.get(key).cloned(),
            to,
            why: None,
        };
        let values = self.values.iter();
        let values = values.map(|(key, value)| changed(key, Some(value.clone())));
        let unset = self.unset.iter().map(|key| changed(key, None));
        values.chain(unset).collect()
    }

    /// Each key with the value it is to get; the default's value is not known here.
    fn items(&self) -> impl Iterator<Item = (&str, &str)> {
        let values = self.values.iter();
        let values = values.map(|(key, value)| (key.as_str(), value.as_str()));
        values.chain(self.unset.iter().map(|key| (key.as_str(), "its default")))
    }
}

fn format_result(before: &Settings, after: &Settings, change: &SettingsEdit) -> String {
    let mut text = format!("settings are at version {}\n", after.version);
    for (key, _) in change.items() {
        let (old, new) = (format_setting(before, key), format_setting(after, key));
        let _ = writeln!(text, "  {key}: {old} -> {new}");
        // Its consumer may only be disconnected, and a dropped slot cannot be brought back.
        let undeclared = key
            .strip_prefix(SLOT_PREFIX)
            .filter(|_| before.values.contains_key(key));
        if let Some(slot) = undeclared.filter(|_| !after.values.contains_key(key)) {
            let _ = writeln!(
                text,
                "slot {slot} stays on the primary and retains WAL; once its consumer is gone, run:\n  \
                 pgha-ctl psql -c \"SELECT pg_drop_replication_slot('{slot}')\""
            );
        }
    }
    text.push_str(&format_pending(after));
    text
}

fn format_setting<'a>(settings: &'a Settings, key: &str) -> &'a str {
    let value = settings.values.get(key);
    value.map_or("unset", |value| display_value(key, value))
}

fn text(settings: &Settings) -> String {
    let rows = settings.values.iter().map(|(key, value)| {
        let is_changed = settings.changed.contains(key) && !is_set_by_formation(key, value);
        let by = if is_changed { "non-default" } else { "default" };
        [key.as_str(), display_value(key, value), by]
    });
    let table = output::format_table(&["KEY", "VALUE", "STATE"], rows);
    let (version, own, pending) = (
        settings.version,
        format_local_parameters(settings),
        format_pending(settings),
    );
    let sizes = sizes::text(settings);
    format!("{table}version {version}\n{own}{pending}{sizes}")
}

/// Formats the parameters that members set in their local configuration.
fn format_local_parameters(settings: &Settings) -> String {
    let mut text = String::new();
    for own in &settings.own_parameters {
        let values = own
            .values
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let (member, values) = (&own.member, values.collect::<Vec<_>>().join(", "));
        let _ = writeln!(text, "set locally on {member}: {values}");
    }
    text
}

fn format_pending(settings: &Settings) -> String {
    if settings.restart_pending.is_empty() {
        return String::new();
    }
    let parameters = settings.restart_pending.join(", ");
    format!("pending a PostgreSQL restart: {parameters}\n")
}

fn editable(settings: &Settings) -> String {
    let mut text = format!(
        "# Cluster-wide settings, version {}. Remove a line to reset that setting to its default.\n",
        settings.version
    );
    for (key, value) in &settings.values {
        let _ = writeln!(text, "{}", pgha_input::pair::format_line(key, value));
    }
    text
}

fn difference(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> SettingsEdit {
    let differs = |(key, value): &(&String, &String)| before.get(*key) != Some(*value);
    let values = after.iter().filter(differs);
    let values = values.map(|(key, value)| (key.clone(), value.clone()));
    let unset = before.keys().filter(|key| !after.contains_key(*key));
    SettingsEdit {
        values: values.collect(),
        unset: unset.cloned().collect(),
    }
}

pub(crate) async fn apply(session: &Session, args: ApplyArgs) -> Result {
    let wanted = file::read(&args.file)?;
    let permission = Permission::from_flag(args.wait.yes || args.dry_run)?;
    let (client, before) = read(session).await?;
    let mut change = difference(&before.values, &wanted);
    // Any other value of `sync.site` was an operator's choice.
    let is_auto_chosen = |key: &str| {
        AUTO_CHOSEN_KEYS.contains(&key) || key == "sync.site" && before.values[key] == "auto"
    };
    let is_reset = |key: &String| before.changed.contains(key) && !is_auto_chosen(key);
    change.unset.retain(is_reset);
    let shown = (client, before);
    if args.dry_run {
        return print_trial(session, shown, &change).await;
    }
    submit(session, shown, change, permission, args.wait.no_wait).await
}

/// Sets the given keys and leaves the others alone; `None` resets one to its default. Returns a
/// line for each change.
pub(super) async fn merge(
    session: &Session,
    wanted: &BTreeMap<String, Option<String>>,
    dry_run: bool,
) -> Result<Vec<String>> {
    let (mut client, before) = read(session).await?;
    let mut change = SettingsEdit::default();
    for (key, value) in wanted {
        match value {
            None if before.changed.contains(key) => change.unset.push(key.clone()),
            Some(value) if before.values.get(key) != Some(value) => {
                change.values.insert(key.clone(), value.clone());
            }
            _ => {}
        }
    }
    let restarts = validate(session, &mut client, &before, &change).await?;
    if !dry_run && change != SettingsEdit::default() {
        let request = change.request(&before, false);
        session
            .send_once(set_with_retries(&mut client, &request))
            .await?;
    }
    let line = |(key, value): (&str, &str)| {
        let waits = restarts
            .iter()
            .any(|name| key.ends_with(&format!(".{name}")));
        let when = if waits {
            ", requires `pgha-ctl restart --pending`"
        } else {
            ""
        };
        let (old, new) = (format_setting(&before, key), display_value(key, value));
        format!("setting {key}: {old} -> {new}{when}")
    };
    Ok(change.items().map(line).collect())
}

/// Validates the change on the cluster and its members. Returns the parameters that need a restart.
async fn validate(
    session: &Session,
    client: &mut Client,
    before: &Settings,
    change: &SettingsEdit,
) -> Result<Vec<String>> {
    if *change == SettingsEdit::default() {
        return Ok(Vec::new());
    }
    let request = change.request(before, false);
    let reply = timeout(session.timeout, client.try_settings(request)).await;
    match reply.unwrap_or_else(|_| Err(deadline_exceeded())) {
        Ok(reply) => Ok(reply.into_inner().restarts),
        Err(status) => Err(change_error(status)),
    }
}

fn format_trial(trial: &Trial, change: &SettingsEdit, before: &Settings) -> String {
    if trial.changes.is_empty() {
        return "the settings match the file\n".to_owned();
    }
    let mut text = change.lines(before);
    if !trial.restarts.is_empty() {
        let names = trial.restarts.join(", ");
        text.push_str(&format!("would require a PostgreSQL restart: {names}\n"));
    }
    text.push_str("every reachable member would start with these settings; nothing was changed\n");
    text
}

pub(crate) async fn history(session: &Session) -> Result {
    let events = events::fetch(session).await?.into_iter();
    let entries: Vec<_> = events.filter_map(SettingsEntry::from_event).collect();
    session.print(&entries, |entries| format_history(entries))
}

fn format_history(entries: &[SettingsEntry]) -> String {
    if entries.is_empty() {
        return "no settings changes are recorded; see `pgha-ctl settings show` for the current values\n"
            .to_owned();
    }
    let mut rows = Vec::new();
    let mut refused = String::new();
    for SettingsEntry {
        version,
        at,
        by,
        changes,
    } in entries
    {
        let mut of_entry = [version.to_string(), at.clone(), by.clone()];
        for change in changes {
            let (from, to) = (
                output::cell(change.from.as_ref()),
                output::cell(change.to.as_ref()),
            );
            if let Some(why) = &change.why {
                let key = &change.key;
                refused += &format!(
                    "version {version}: PostgreSQL failed to start with {key} = {from}: {why}\n"
                );
            }
            // Only an entry's first row shows its version, time and author.
            let begin = std::mem::take(&mut of_entry);
            rows.push(
                begin
                    .into_iter()
                    .chain([change.key.clone(), from, to])
                    .collect::<Vec<_>>(),
            );
        }
    }
    output::format_table(&["VERSION", "AT", "BY", "KEY", "FROM", "TO"], rows) + &refused
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn an_edit_changes_what_differs_and_unsets_what_was_removed() {
        let before = map(&[("a", "1"), ("b", "2"), ("c", "x=y"), ("d", "%m ")]);
        let settings = Settings {
            version: 7,
            values: before.clone(),
            ..Settings::default()
        };
        let unedited = parse(&editable(&settings)).expect("our own text");
        assert_eq!(difference(&before, &unedited), SettingsEdit::default());
        let edited = parse("# note\n a = 5\n\nc=x=y\nd=%m \n").expect("valid");
        let change = difference(&before, &edited);
        let wanted = SettingsEdit {
            values: map(&[("a", "5")]),
            unset: vec!["b".to_owned()],
        };
        assert_eq!(change, wanted);
    }

    #[test]
    fn refuses_an_edit_that_is_not_key_and_value() {
        for text in ["a", "=1", "a=1\na=2"] {
            assert_eq!(parse(text).expect_err(text).exit_code(), 2);
        }
    }
}
