//! `pgha-ctl member`: lists, adds, removes and tags members.

use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use pgha_proto::v1::order_request::Change as Wanted;

use super::{change, operate, status};
use crate::cli::operate::{MemberCommand, RemoveArgs, TagArgs};
use crate::confirm::Permission;
use crate::error::Result;
use crate::output;
use crate::output::note;
use crate::session::{Contact, Session};

const SECRET_FILE: &str = "/var/lib/pgha/secret";

pub(crate) async fn run(session: &Session, command: MemberCommand) -> Result {
    match command {
        MemberCommand::List => {
            let members = status::fetch(session).await?.members;
            session.print(&members, |members| list(members))
        }
        MemberCommand::Add(args) => {
            let status = status::fetch(session).await?;
            if status.quorum && status.member(&args.name).is_some() {
                return change::print_done(session, format!("{} is already a member", args.name));
            }
            let joins =
                operate::submit(session, Wanted::Admit(args.name.clone()), args.dry).await?;
            if args.dry.dry_run {
                return change::print_dry_run(session, &joins);
            }
            let status = status::fetch(session).await?;
            let command = join_command(&args.name, &status);
            let text = format!("{joins}. {}", join_instructions(&args.name, &status));
            change::print_done_with_command(session, text, command)
        }
        MemberCommand::Remove(args) => remove(session, args).await,
        MemberCommand::Set(TagArgs {
            name, tags, dry, ..
        }) => {
            let tags = tags
                .into_iter()
                .map(|(key, value)| (key, value.trim().to_owned()));
            let tags = tags.collect();
            operate::submit_and_print(session, Wanted::Set(v1::SetTags { name, tags }), dry).await
        }
    }
}

/// Returns the commands to paste on the new host. With an existing member's name, they replace that
/// lost member.
pub(super) fn join_instructions(name: &str, status: &Status) -> String {
    let run = join_command(name, status);
    let has_secret = status.members.iter().any(|it| !it.secrets.is_empty());
    match (has_secret, status.open) {
        (true, _) => format!(
            "On its host, with the package, run this as root and paste the cluster secret:\n  \
             {} --yes --secret-file -\nWithout the package, copy the secret to {SECRET_FILE}, and \
             run as postgres:\n  {run} --secret-file {SECRET_FILE}",
            run.replacen("pgha run", "pgha setup", 1)
        ),
        (false, true) => format!("On its host, run as postgres:\n  {run}"),
        (false, false) => format!(
            "On its host, with its certificate in PGHA_TLS_CA_FILE, PGHA_TLS_CERT_FILE and \
             PGHA_TLS_KEY_FILE, run as postgres:\n  {run}"
        ),
    }
}

/// The command without credentials, to which scripts add their own.
fn join_command(name: &str, status: &Status) -> String {
    let others = status.members.iter().filter(|member| member.name != name);
    let addresses = others.filter_map(|member| member.raft.as_deref());
    let addresses: Vec<&str> = addresses.take(3).collect();
    let cluster = match status.cluster.as_str() {
        "main" => String::new(),
        other => format!(" --cluster {other}"),
    };
    format!(
        "pgha run{cluster} --name {name} --join {}",
        addresses.join(",")
    )
}

async fn remove(
    session: &Session,
    RemoveArgs {
        name,
        yes,
        dry,
        slots,
    }: RemoveArgs,
) -> Result {
    let permission = Permission::from_flag(yes || dry.dry_run)?;
    let contact = session.contact().await?;
    if contact.status.primary.as_ref() == Some(&name) {
        change::warn_before_handover(&contact, None).await;
    }
    if !dry.dry_run {
        let first = match contact.status.primary.as_ref() == Some(&name) {
            true => " It is the primary, so a switchover is performed first.",
            false => "",
        };
        let backups = hosted_repository(session, &contact, &name).await;
        let backups = backups.map_or_else(String::new, |repository| {
            format!(
                " THE BACKUP REPOSITORY IS ON ITS HOST ({repository}): without that host, backups \
                 can be neither restored nor taken."
            )
        });
        if permission == Permission::Given && !backups.is_empty() {
            note(backups.trim_start());
        }
        permission.obtain(&format!(
            "Remove {name} from cluster {}? Its data stays on its host.{first}{backups}",
            contact.status.cluster
        ))?;
    }
    operate::submit_after_switchover(
        session,
        contact,
        name,
        Wanted::Remove,
        "would be removed",
        slots,
        dry,
    )
    .await
}

/// Returns the backup repository if it is on this member's host.
async fn hosted_repository(session: &Session, contact: &Contact, name: &str) -> Option<String> {
    let mut client = contact.backup_client().await.ok()?;
    let request = client.list(v1::ListBackupsRequest::default());
    let repository = session.send_once(request).await.ok()?.repository;
    let members = contact.status.members.iter();
    let member = members
        .filter(|member| member.name == name)
        .find_map(|member| member.addresses.as_ref())?;
    is_hosted_on(&repository, name, &member.raft).then_some(repository)
}

/// Whether `HOST:/PATH` is on the host of the member, by its name or its address.
fn is_hosted_on(repository: &str, name: &str, address: &str) -> bool {
    let host = repository.split_once(":/").map(|(host, _)| host);
    let own = address.rsplit_once(':').map(|(host, _)| host);
    host.is_some_and(|host| host == name || Some(host) == own)
}

fn list(members: &[Member]) -> String {
    let row = |member: &Member| {
        let tags = member
            .tags
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        let tags = tags.collect::<Vec<_>>().join(" ");
        [
            member.name.clone(),
            member.kind.clone(),
            member.role.clone(),
            member.state_label().to_owned(),
            output::cell(Some(tags).filter(|tags| !tags.is_empty())),
        ]
    };
    let headings = ["MEMBER", "KIND", "ROLE", "STATE", "TAGS"];
    output::format_table(&headings, members.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_on_the_host_that_it_names() {
        for (repository, expected) in [
            ("db3:/srv/backup", true),
            ("10.0.0.3:/srv/backup", true),
            ("db2:/srv/backup", false),
            ("/srv/backup", false),
            ("s3://bucket/db3", false),
        ] {
            let is_on = is_hosted_on(repository, "db3", "10.0.0.3:7400");
            assert_eq!(is_on, expected, "{repository}");
        }
    }
}
