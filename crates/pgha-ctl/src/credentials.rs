//! Identifies the caller to the members: credentials, and the user and host names.

use std::path::Path;

use nix::unistd::{User, geteuid};
use pgha_tls::{ClusterSecret, Dialer, Identity, Role, Secrets, read_private};

use crate::cli::CredentialArgs;
use crate::error::{CtlError, Result};

/// The environment variable with the secret itself, the same as for members.
const SECRET_VARIABLE: &str = "PGHA_SECRET";

/// Sets the credentials for all later connections.
pub(crate) fn install(args: &CredentialArgs) -> Result {
    let identity = match &args.identity {
        Some(file) => {
            let text = read_private(file).map_err(|error| file_error(file, &error))?;
            Some(Identity::parse(&text).map_err(|error| file_error(file, &error))?)
        }
        None => secret(args)?
            .map(|secret| admin_identity(&secret))
            .transpose()?,
    };
    let dialer = identity.map(Dialer::person).transpose();
    let dialer = dialer.map_err(|error| CtlError::Usage(error.to_string()))?;
    pgha_tls::set_default_dialer(dialer.unwrap_or(Dialer::Account));
    Ok(())
}

/// The secret that the user has given.
pub(crate) fn secret(args: &CredentialArgs) -> Result<Option<ClusterSecret>> {
    if let Some(file) = &args.secret_file {
        let text = read_private(file).map_err(|error| file_error(file, &error))?;
        let secrets: Secrets = text.parse().map_err(|error| file_error(file, &error))?;
        return Ok(Some(secrets.own().clone()));
    }
    let Ok(text) = std::env::var(SECRET_VARIABLE) else {
        return Ok(None);
    };
    let secrets: Result<Secrets, _> = text.parse();
    let secrets =
        secrets.map_err(|error| CtlError::Usage(format!("{SECRET_VARIABLE}: {error}")))?;
    Ok(Some(secrets.own().clone()))
}

/// Issues an admin identity in the user's name. A holder of the secret could issue any identity.
fn admin_identity(secret: &ClusterSecret) -> Result<Identity> {
    // A certificate takes ASCII only.
    let name = caller_name().replace(|c: char| !c.is_ascii_graphic(), "?");
    let text = Identity::issue(secret, &name, Role::Admin, None);
    let text = text.map_err(|error| CtlError::Usage(error.to_string()))?;
    Identity::parse(&text).map_err(|error| CtlError::Usage(error.to_string()))
}

/// The user and the host of this process, for the cluster's events.
pub(crate) fn caller_name() -> String {
    let user = ["SUDO_USER", "USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()));
    // Services and cron set none of them.
    let account = || Some(User::from_uid(geteuid()).ok()??.name);
    let user = user.or_else(account);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}@{}", user.as_deref().unwrap_or("unknown"), host.trim())
}

fn file_error(file: &Path, error: &dyn std::fmt::Display) -> CtlError {
    CtlError::Usage(format!("{}: {error}", file.display()))
}
