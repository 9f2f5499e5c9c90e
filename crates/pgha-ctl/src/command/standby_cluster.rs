//! `pgha-ctl demote-cluster` and `promote-cluster`: makes the cluster a standby of another one, or
//! promotes it.

use pgha_proto::v1;
use pgha_proto::v1::order_request::Change as Wanted;

use super::change::{print, print_done, print_dry_run, warn_before_handover};
use super::follow::{follow_recorded, submitted_only};
use super::operate::submit;
use super::wait;
use crate::cli::DryRun;
use crate::cli::operate::{DemoteArgs, PromoteArgs};
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::session::Session;

const PASSWORD_VARIABLE: &str = "PGHA_SOURCE_PASSWORD";
const DRY_RUN: DryRun = DryRun { dry_run: true };

pub(crate) async fn demote(session: &Session, args: DemoteArgs) -> Result {
    let permission = Permission::from_flag(args.yes || args.dry.dry_run)?;
    let wanted = Wanted::DemoteCluster(v1::DemoteCluster {
        password: password(&args)?,
        addresses: args.source,
        user: args.user,
        slots: args.slots,
        require_tls: args.require_tls,
    });
    warn_before_handover(&session.contact().await?, None).await;
    match confirm_and_submit(session, wanted, args.dry, permission).await? {
        Some(text) => {
            follow_recorded(session, session.timeout).await?;
            print_done(session, text)
        }
        None => Ok(()),
    }
}

pub(crate) async fn promote(session: &Session, args: PromoteArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes || args.dry.dry_run)?;
    let wanted = Wanted::PromoteCluster(v1::PromoteCluster {
        source_is_down: args.source_is_down,
    });
    let Some(text) = confirm_and_submit(session, wanted, args.dry, permission).await? else {
        return Ok(());
    };
    if args.wait.no_wait {
        return print(session, submitted_only(session));
    }
    follow_recorded(session, session.timeout).await?;
    let primary = wait::for_primary(session).await?;
    print_done(session, format!("{primary}; {text}"))
}

/// Shows the expected result, asks for confirmation, and submits the change. Returns the result, or
/// `None` in a dry run.
async fn confirm_and_submit(
    session: &Session,
    wanted: Wanted,
    dry: DryRun,
    permission: Permission,
) -> Result<Option<String>> {
    let text = submit(session, wanted.clone(), DRY_RUN).await?;
    if dry.dry_run {
        return print_dry_run(session, &text).map(|()| None);
    }
    permission.obtain(&format!("Expected result: {text}. Continue?"))?;
    submit(session, wanted, DryRun::default()).await.map(Some)
}

fn password(args: &DemoteArgs) -> Result<String> {
    let password = match (&args.password_file, std::env::var(PASSWORD_VARIABLE)) {
        (Some(path), _) => pgha_input::read_value(path)
            .map_err(|error| format!("--password-file {}: {error}", path.display())),
        (None, Ok(text)) => return Ok(text),
        (None, Err(_)) => Err(format!(
            "no password specified for user {}: use --password-file, or set {PASSWORD_VARIABLE}",
            args.user
        )),
    };
    Ok(password.map_err(CtlError::Usage)?.expose().to_owned())
}
