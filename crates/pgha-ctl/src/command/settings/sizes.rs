//! The members' memory settings: where they come from, and `settings suggest`.

use pgha_core::settings::MEMBER_PREFIX;
use pgha_core::text::human_bytes;
use pgha_proto::json::outcome::Trial;
use pgha_proto::v1::{ChangedSetting, MemberSizes, SettingsReply as Settings, Size};

use super::{SettingsEdit, fetch_with_sizes, set_with_retries};
use crate::cli::EditArgs;
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::output;
use crate::session::Session;

const KEY: &str = "sizes";
const FITTED: &str = "host";

/// Formats the memory section of `settings show`.
pub(super) fn text(settings: &Settings) -> String {
    if settings.sizes.is_empty() {
        return String::new();
    }
    let table = table(settings, "FROM", |size| Some(&size.source));
    let hint = match is_fitted(settings) || changes(settings).is_empty() {
        true => "",
        false => "run `pgha-ctl settings suggest` for values tuned to each member's memory\n",
    };
    format!("\n{table}{hint}")
}

pub(crate) async fn suggest(session: &Session, args: EditArgs) -> Result {
    let before = fetch_with_sizes(session).await?;
    if !before.values.contains_key(KEY) {
        let text = "a member's pgha version is too old to auto-tune memory settings: upgrade \
                    every member first, see `pgha-ctl upgrade --check`";
        return Err(CtlError::Refused(text.to_owned()));
    }
    if before.sizes.is_empty() {
        let text = "could not determine available memory: no data member is reachable; see `pgha-ctl status`";
        return Err(CtlError::Refused(text.to_owned()));
    }
    let mut trial = Trial {
        outcome: "suggested",
        changes: changes(&before),
        restarts: Vec::new(),
    };
    if is_fitted(&before) || trial.changes.is_empty() {
        trial.changes.clear();
        let text = "nothing to suggest: every memory setting is already auto-tuned or set \
                    explicitly, see `pgha-ctl settings show`\n";
        return session.print(&trial, |_| text.to_owned());
    }
    let table = table(&before, "SUGGESTED", suggested);
    let Ok(permission) = Permission::from_flag(args.wait.yes) else {
        let text = format!("{table}nothing was changed: use --yes to apply these suggestions\n");
        return session.print(&trial, |_| text);
    };
    permission.obtain(&format!(
        "{table}Auto-tune these settings to each member's memory from now on?"
    ))?;
    let change = SettingsEdit {
        values: [(KEY.to_owned(), FITTED.to_owned())].into(),
        unset: Vec::new(),
    };
    let request = change.request(&before, args.wait.no_wait);
    let mut client = session.contact().await?.client;
    let after = session
        .send_once(set_with_retries(&mut client, &request))
        .await?;
    trial.outcome = if args.wait.no_wait {
        "submitted"
    } else {
        "done"
    };
    trial.restarts = after.restart_pending;
    session.print(&trial, |trial| {
        let shown = if args.wait.yes { &table } else { "" };
        let outcome = trial.outcome;
        format!("{shown}{outcome}; run `pgha-ctl restart --pending` to apply shared_buffers\n")
    })
}

fn is_fitted(settings: &Settings) -> bool {
    settings.values.get(KEY).is_some_and(|by| by == FITTED)
}

fn suggested(size: &Size) -> Option<&String> {
    size.fits.as_ref().filter(|fits| **fits != size.value)
}

fn all_sizes(settings: &Settings) -> impl Iterator<Item = (&MemberSizes, &Size)> {
    let members = settings.sizes.iter();
    members.flat_map(|member| member.sizes.iter().map(move |size| (member, size)))
}

fn changes(settings: &Settings) -> Vec<ChangedSetting> {
    let changes = all_sizes(settings).filter_map(|(member, size)| {
        Some(ChangedSetting {
            key: format!("{MEMBER_PREFIX}{}.{}", member.member, size.name),
            from: Some(size.value.clone()),
            to: Some(suggested(size)?.clone()),
            why: None,
        })
    });
    changes.collect()
}

/// A row for each size that has a `last` cell.
fn table(settings: &Settings, heading: &str, last: fn(&Size) -> Option<&String>) -> String {
    let rows = all_sizes(settings).filter_map(|(member, size)| {
        let cells = [&member.member, &memory(member), &size.name, &size.value];
        Some(
            cells
                .into_iter()
                .chain([last(size)?])
                .cloned()
                .collect::<Vec<_>>(),
        )
    });
    output::format_table(&["MEMBER", "MEMORY", "PARAMETER", "VALUE", heading], rows)
}

fn memory(member: &MemberSizes) -> String {
    let bytes = human_bytes(member.memory_bytes);
    let of = if member.is_limit { "limit" } else { "host" };
    match member.members_on_host {
        0 | 1 => format!("{bytes} ({of})"),
        members => format!("{bytes} ({of}) / {members}"),
    }
}
