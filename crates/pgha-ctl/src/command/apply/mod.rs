//! `pgha-ctl apply`: reconciles settings, tags, roles and databases with a declarative file.

mod file;

use std::time::Duration;

use pgha_core::settings::PARAMETER_PREFIX;
use pgha_core::text::single_line;
use pgha_core::{Addresses, Member, MemberKind, RaftId, StoreId, Tags};
use pgha_proto::v1;
use pgha_proto::v1::order_request::Change;
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Code;

use super::{operate, settings, status};
use crate::cli::{DryRun, FileArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::effects::Effects;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Session, change_error, deadline_exceeded};
use file::{DesiredState, Pairs};

/// How soon `--watch` notices a change, or tries again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Applied {
    /// `done`, `failed` if differences remain, or `tried` after `--dry-run`.
    outcome: &'static str,
    changes: Vec<String>,
    /// What differs from the file and is not removed by applying it.
    differences: Vec<String>,
}

pub(crate) async fn run(session: &Session, args: &FileArgs) -> Result {
    let permission = Permission::from_flag(args.yes || args.dry_run)?;
    if !args.watch {
        return apply(session, &file::read(&args.file)?, permission, args.dry_run).await;
    }
    if args.file.as_os_str() == "-" {
        return Err(CtlError::Usage(
            "--watch needs a file, not standard input".to_owned(),
        ));
    }
    let (mut applied, mut last_error) = (None, String::new());
    loop {
        let done = async {
            let wanted = file::read(&args.file)?;
            if applied.as_ref() != Some(&wanted) {
                // After a partial failure, even the previous file has to be applied again.
                applied = None;
                let session = &Session {
                    effects: Effects::default(),
                    ..session.clone()
                };
                match apply(session, &wanted, permission, false).await {
                    // Another attempt would only print the same differences.
                    Ok(()) | Err(CtlError::Reported(_)) => applied = Some(wanted),
                    Err(error) => return Err(error),
                }
            }
            Ok::<_, CtlError>(())
        };
        let failure = done.await.err().map(|error| error.to_string());
        if let Some(failure) = failure.as_ref().filter(|it| **it != last_error) {
            note(&format!("pgha-ctl: {failure}; retrying"));
        }
        last_error = failure.unwrap_or_default();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn apply(
    session: &Session,
    wanted: &DesiredState,
    permission: Permission,
    dry_run: bool,
) -> Result {
    let (wanted, mut changes) = (&choose_passwords(session, wanted).await?, Vec::new());
    let mut differences = reconcile(session, wanted, true, &mut changes).await?;
    if !dry_run && !changes.is_empty() {
        permission.obtain(&format!("{}Apply these changes?", lines(&changes)))?;
        note("applying the file");
        changes.clear();
        if let Err(error) = reconcile(session, wanted, false, &mut changes).await {
            note(&format!(
                "{}changes made before the failure: {}",
                lines(&changes),
                changes.len()
            ));
            return Err(error);
        }
        differences = read_back(session, wanted).await?;
    }
    let has_failed = !dry_run && !differences.is_empty();
    if has_failed {
        session.effects.set_operation(None);
    }
    let outcome = match (dry_run, has_failed) {
        (true, _) => "tried",
        (false, true) => "failed",
        (false, false) => "done",
    };
    session.print(
        &Applied {
            outcome,
            changes,
            differences,
        },
        |applied| {
            let mut text = lines(&applied.changes);
            if !applied.differences.is_empty() {
                text += "the cluster differs from the file in ways that `apply` cannot change:\n";
                text += &lines(&applied.differences);
            }
            if dry_run && !text.is_empty() {
                text += "nothing was changed\n";
            } else if !has_failed {
                text += "the cluster matches the file\n";
            }
            text
        },
    )?;
    if has_failed {
        Err(CtlError::Reported(1))
    } else {
        Ok(())
    }
}

/// Release 0.3.0 kept white space at the end of a password file, and later ones remove it. A role
/// that has the password with that white space keeps it.
async fn choose_passwords(session: &Session, wanted: &DesiredState) -> Result<DesiredState> {
    let mut wanted = wanted.clone();
    let Some(text) = &mut wanted.objects else {
        return Ok(wanted);
    };
    // An open cluster refuses this, before a password travels without TLS.
    apply_objects(session, "{}", true).await?;
    let mut objects: Value = serde_json::from_str(text).map_err(std::io::Error::from)?;
    let roles = objects.get_mut("roles").and_then(Value::as_object_mut);
    for (name, role) in roles.into_iter().flatten() {
        let Some([trimmed, as_typed]) = role["password"].as_array().map(Vec::as_slice) else {
            continue;
        };
        let probe = json!({"roles": {name: {"password": as_typed}}}).to_string();
        let reply = apply_objects(session, &probe, true).await?;
        reply
            .failure
            .map_or(Ok(()), |why| Err(CtlError::Failed(why)))?;
        role["password"] = if reply.changes.is_empty() {
            as_typed
        } else {
            trimmed
        }
        .clone();
    }
    *text = objects.to_string();
    Ok(wanted)
}

/// Returns how roles and databases still differ. A GRANT or REVOKE can succeed without any effect.
async fn read_back(session: &Session, wanted: &DesiredState) -> Result<Vec<String>> {
    let Some(wanted) = &wanted.objects else {
        return Ok(Vec::new());
    };
    let reply = apply_objects(session, wanted, true).await?;
    let ineffective = reply
        .changes
        .iter()
        .map(|change| format!("{change}: did not take effect"));
    let unknown = reply
        .failure
        .map(|why| format!("could not verify the result: {why}"));
    Ok(ineffective
        .chain(reply.differences)
        .chain(unknown)
        .collect())
}

fn lines(changes: &[String]) -> String {
    let line = |change: &String| format!("  {}\n", single_line(change));
    changes.iter().map(line).collect()
}

/// Returns the differences that no change removes. An extension may need a parameter, so those for
/// it come first. Other settings come last: a slot names its database.
async fn reconcile(
    session: &Session,
    wanted: &DesiredState,
    dry_run: bool,
    changes: &mut Vec<String>,
) -> Result<Vec<String>> {
    let (mut differences, mut needed) = (Vec::new(), wanted.settings.clone());
    needed.retain(|key, _| is_for_extension(key) && wanted.objects.is_some() && !dry_run);
    let mut hint = "";
    if !needed.is_empty() {
        changes.extend(settings::merge(session, &needed, false).await?);
        if !changes.is_empty() {
            session.effects.add("settings were changed");
        }
        hint = "; if it needs a preloaded library, run `pgha-ctl restart --pending`, and apply the file again";
    }
    if let Some(wanted) = &wanted.objects {
        let reply = apply_objects(session, wanted, dry_run).await?;
        if !dry_run && !reply.changes.is_empty() {
            session.effects.add("roles or databases were changed");
        }
        session.effects.set_succeeded(reply.failure.is_none());
        changes.extend(reply.changes);
        differences = reply.differences;
        reply.failure.map_or(Ok(()), |why| {
            let hint = if why.contains("extension") { hint } else { "" };
            Err(CtlError::Failed(why + hint))
        })?;
    }
    for (name, wanted) in &wanted.tags {
        changes.extend(apply_tags(session, name, wanted, dry_run).await?);
    }
    let settings = settings::merge(session, &wanted.settings, dry_run).await?;
    if !dry_run && !settings.is_empty() {
        session.effects.add("settings were changed");
    }
    changes.extend(settings);
    Ok(differences)
}

/// Whether the setting preloads an extension, or is one of its own parameters.
fn is_for_extension(key: &str) -> bool {
    let name = key.strip_prefix(PARAMETER_PREFIX).unwrap_or_default();
    name.ends_with("_preload_libraries") || name.contains('.')
}

async fn apply_objects(
    session: &Session,
    objects: &str,
    dry_run: bool,
) -> Result<v1::ApplyObjectsReply> {
    let request = v1::ApplyObjectsRequest {
        passed_on_by: None,
        by: caller_name(),
        objects: objects.to_owned(),
        dry_run,
    };
    let mut client = session.contact().await?.objects_client().await?;
    let reply = tokio::time::timeout(session.timeout, client.apply(request)).await;
    match reply.unwrap_or_else(|_| Err(deadline_exceeded())) {
        Ok(reply) => {
            session.effects.read_operation(reply.metadata());
            Ok(reply.into_inner())
        }
        Err(status) if status.code() == Code::InvalidArgument => Err(CtlError::Usage(format!(
            "{}; nothing was changed; see docs/apply.md for valid keys",
            status.message()
        ))),
        Err(status) => Err(change_error(status)),
    }
}

async fn apply_tags(
    session: &Session,
    name: &str,
    wanted: &Pairs,
    dry_run: bool,
) -> Result<Vec<String>> {
    let refused = |why| CtlError::Refused(format!("members.{name}: {why}"));
    let members = status::fetch(session).await?.members;
    let current = members.into_iter().find(|member| member.name == name);
    let current = current.ok_or_else(|| refused("the cluster has no such member".to_owned()))?;
    // Compare with the core's parser, so that `90min` equals `5400s`.
    let mut member = Member {
        kind: MemberKind::Data,
        raft_id: RaftId::default(),
        store_id: StoreId::default(),
        addresses: Addresses::default(),
        priority: 100,
        excluded: false,
        tags: Tags::default(),
    };
    for (key, value) in &current.tags {
        let _not_a_user_tag = member.set_tag(key, value);
    }
    let (mut tags, mut changes) = (Vec::new(), Vec::new());
    for (key, value) in wanted {
        let (before, given) = (member.clone(), value.clone().unwrap_or_default());
        member.set_tag(key, &given).map_err(refused)?;
        if member != before {
            changes.push(match value {
                Some(value) => format!("member {name}: {key} = {value}"),
                None => format!("member {name}: unset {key}"),
            });
            tags.push((key.clone(), given));
        }
    }
    if !tags.is_empty() {
        let (name, tags) = (name.to_owned(), tags.into_iter().collect());
        operate::submit(
            session,
            Change::Set(v1::SetTags { name, tags }),
            DryRun { dry_run },
        )
        .await?;
    }
    Ok(changes)
}
