//! `pgha-ctl upgrade postgres --minor`: a rolling restart onto the installed binaries, whose
//! version is then read back.

use std::time::Duration;

use pgha_core::report::PendingValue;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;

use super::change::{DIFFERENCES_FINDING, print_done, print_dry_run};
use super::{restart, wait};
use crate::cli::operate::RestartArgs;
use crate::cli::upgrade::PostgresArgs;
use crate::cli::{DryRun, SlotLoss};
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::Session;

/// How long the members may take to compare themselves with each other again.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(session: &Session, args: &PostgresArgs) -> Result {
    let permission = Permission::from_flag(args.yes || args.dry_run)?;
    // Make each member re-inspect its binaries: the package may be seconds old.
    let mut client = session.contact().await?.client;
    session
        .send_once(client.doctor(v1::DoctorRequest {}))
        .await?;
    let unknown = |status: &Status| {
        let name = &data_members(status)
            .find(|it| installed(it).is_none())?
            .name;
        Some(format!(
            "{name} has not reported its PostgreSQL version: check that pgha is running there"
        ))
    };
    let contact = wait::contact_when(session, session.timeout, unknown).await?;
    let status = Status::from(contact.status.clone());
    let versions = data_members(&status).filter_map(|it| Some((it.name.as_str(), installed(it)?)));
    let version = common_version(&versions.collect::<Vec<_>>())?;
    let options = RestartArgs {
        in_place: args.in_place,
        slots: SlotLoss {
            allow_slot_loss: args.allow_slot_loss,
        },
        dry: DryRun {
            dry_run: args.dry_run,
        },
        ..restart::PENDING_ARGS
    };
    match restart::rolling(session, contact, permission, &options, Some(version)).await? {
        None => print_done(
            session,
            format!("every member already runs the installed PostgreSQL {version}"),
        ),
        Some(text) if args.dry_run => print_dry_run(
            session,
            &format!("to upgrade to PostgreSQL {version}, {text}"),
        ),
        Some(_) => {
            let outdated = |status: &Status| {
                let is_old = |it: &&Member| {
                    it.facts.postgres_version.as_deref() != Some(version)
                        || !it.restart_pending.is_empty()
                };
                let name = &data_members(status).find(is_old)?.name;
                Some(format!(
                    "{name} is not running the installed PostgreSQL {version} yet"
                ))
            };
            wait::until(session, session.timeout, outdated).await?;
            let difference = |status: &Status| {
                let mut problems = data_members(status).flat_map(|it| &it.troubles);
                Some(
                    problems
                        .find(|it| it.name == DIFFERENCES_FINDING)?
                        .text
                        .clone(),
                )
            };
            // Otherwise a `doctor` right after this command would still report the old version.
            if let Err(CtlError::TimedOut(text)) =
                wait::until(session, COMPARISON_TIMEOUT, difference).await
            {
                note(&format!("warning: {text}"));
            }
            print_done(session, format!("every member runs PostgreSQL {version}"))
        }
    }
}

fn data_members(status: &Status) -> impl Iterator<Item = &Member> {
    status.members.iter().filter(|member| member.kind == "data")
}

fn installed(member: &Member) -> Option<&str> {
    let pending = member.restart_values.get(PendingValue::SERVER_VERSION);
    let pending = pending.map(|it| it.configured.as_str());
    pending.or(member.facts.postgres_version.as_deref())
}

/// The version that all have, from pairs of member and version.
fn common_version<'a>(versions: &[(&str, &'a str)]) -> Result<&'a str> {
    match versions {
        [(_, first), rest @ ..] if rest.iter().all(|(_, other)| other == first) => Ok(first),
        _ => {
            let each: Vec<_> = versions
                .iter()
                .map(|(name, it)| format!("{name} has {it}"))
                .collect();
            Err(CtlError::Refused(format!(
                "install the same version of PostgreSQL on every host first: {}",
                each.join(", ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_the_new_package_is_named() {
        assert_eq!(
            common_version(&[("n1", "15.20"), ("n2", "15.20")]).ok(),
            Some("15.20")
        );
        let refused = common_version(&[("n1", "15.20"), ("n2", "15.18")]).expect_err("they differ");
        assert!(refused.to_string().contains("n2 has 15.18"));
    }
}
