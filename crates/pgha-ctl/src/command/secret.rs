//! `pgha-ctl secret` and `identity`: secret rotation and its status, and identities issued from the
//! secret.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pgha_proto::json::status::Status;
use pgha_proto::v1;
use pgha_tls::Identity;
use serde::Serialize;

use super::change;
use super::follow::follow_operation;
use crate::cli::{CredentialArgs, NewIdentityArgs, RotateArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::session::Session;
use crate::{credentials, output};

/// Rotation only writes files, which is quick even on a slow disk.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Rotates the secret on the members.
pub(crate) async fn rotate(session: &Session, args: RotateArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes || args.dry.dry_run)?;
    permission.obtain(
        "Rotate the cluster secret on every member? Identities issued from the old secret become \
         invalid, and skipped members will need the new secret file.",
    )?;
    let mut client = session.operate_client().await?;
    let request = v1::RotateSecretRequest {
        passed_on_by: None,
        by: caller_name(),
        without: args.without,
        dry_run: args.dry.dry_run,
    };
    let within = session.timeout_or(ROTATION_TIMEOUT);
    let rotated =
        follow_operation(session, &args.wait, within, client.rotate_secret(request)).await?;
    if args.dry.dry_run {
        return change::print_dry_run(session, &rotated.text);
    }
    change::print(session, rotated)
}

/// The state of a member that does not answer.
const UNREACHABLE: &str = "unreachable";

#[derive(Serialize)]
struct Secrets {
    members: Vec<Member>,
    /// True if all members have the same secrets in the same order, or none has any.
    agree: bool,
}

#[derive(Serialize)]
struct Member {
    name: String,
    /// Null where the member does not answer or has no secret.
    own: Option<String>,
    also_accepted: Option<String>,
}

/// Shows each member's secrets as fingerprints, which do not reveal them.
pub(crate) async fn status(session: &Session) -> Result {
    let status: Status = session.contact().await?.status.into();
    let first = status.members.first().map(|member| &member.secrets);
    // An unreachable member may have any secret.
    let mut members = status.members.iter();
    let agree = members.all(|member| member.state != UNREACHABLE && Some(&member.secrets) == first);
    let members = status.members.into_iter().map(|member| {
        let mut secrets = member.secrets.into_iter();
        Member {
            name: member.name,
            own: secrets.next(),
            also_accepted: secrets.next(),
        }
    });
    let members = members.collect();
    session.print(&Secrets { members, agree }, text)
}

fn text(secrets: &Secrets) -> String {
    let row = |member: &Member| {
        [
            member.name.clone(),
            output::cell(member.own.as_ref()),
            output::cell(member.also_accepted.as_ref()),
        ]
    };
    let table = output::format_table(
        &["MEMBER", "OWN", "ALSO ACCEPTED"],
        secrets.members.iter().map(row),
    );
    let has_none = secrets.members.iter().all(|member| member.own.is_none());
    let next = if secrets.agree && has_none {
        "no member has a cluster secret: see docs/security.md for what it protects"
    } else if secrets.agree {
        "all members have the same secrets: if you are rotating, continue with the next step"
    } else {
        "secrets differ between members: finish the current rotation step first"
    };
    format!("{table}\n{next}\n")
}

const DAY: u64 = 24 * 60 * 60;

#[derive(Serialize)]
struct NewIdentity {
    file: PathBuf,
    name: String,
    role: String,
    ends: String,
}

/// Issues an identity and writes it to a file, without contacting a member.
pub(crate) fn new_identity(
    session: &Session,
    auth: &CredentialArgs,
    args: NewIdentityArgs,
) -> Result {
    let secret = credentials::secret(auth)?.ok_or_else(|| {
        let text = "issuing an identity requires the cluster secret: specify the members' secret \
                    file with --secret-file FILE";
        CtlError::Usage(text.to_owned())
    })?;
    let expires = SystemTime::now() + Duration::from_secs(args.days * DAY);
    let text = Identity::issue(&secret, &args.name, args.role, Some(expires));
    let text = text.map_err(|error| CtlError::Refused(error.to_string()))?;
    let file = args
        .file
        .unwrap_or_else(|| format!("{}.identity", args.name).into());
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&file)
        .and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| {
        CtlError::Refused(format!(
            "could not write {}: {error}; specify a different file with --file FILE",
            file.display()
        ))
    })?;
    let expires =
        Timestamp::try_from(expires).map_err(|error| CtlError::Refused(error.to_string()))?;
    let written = NewIdentity {
        file,
        name: args.name,
        role: args.role.to_string(),
        ends: expires.to_zoned_datetime(TimeZone::UTC).date().to_string(),
    };
    session.print(&written, |written| {
        format!(
            "identity {} has role {} until {}: use it with `--identity {}` or PGHA_IDENTITY\n",
            written.name,
            written.role,
            written.ends,
            written.file.display()
        )
    })
}
