//! Authentication and authorization on this member's gRPC port.

mod credentials;
mod listener;
mod permissions;
pub mod require_secret;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pgha_config::Config;
use pgha_core::MemberName;
use pgha_tls::{Caller, Dialer, Keyring, OwnCertificate, ProvenNames, Role};
use tonic::{Request, Status};

use permissions::Requirement;

pub use credentials::{SecretFile, certificate_expiry};
pub use listener::{IncomingConnection, accept_connections, accept_local_connections};
pub use permissions::{Authorized, required_role};
pub use require_secret::watch_settings;

/// The cluster's secret, and whether callers must authenticate.
#[derive(Debug, Default)]
pub struct Access {
    keyring: Option<Arc<Keyring>>,
    own_certificate: Option<Arc<OwnCertificate>>,
    /// The cluster's members, as known locally.
    members: Mutex<BTreeSet<MemberName>>,
    /// If set, root and this process's user on this host need no credentials, and this member
    /// connects to members that lack the secret.
    is_secret_optional: Arc<AtomicBool>,
    /// While the secret is optional, no other caller needs credentials either.
    admits_any_host: bool,
    /// Names whose identities are refused.
    revoked: Mutex<BTreeSet<String>>,
}

impl Access {
    /// Makes this process authenticate with the secret, if it has one. `is_member` is true if it
    /// already belongs to a cluster, which may have been formed without a secret.
    pub fn prepare(config: &Config, is_member: bool) -> anyhow::Result<Self> {
        if !config.authenticates_members() {
            return Ok(Self::without_secret(config.insecure));
        }
        let secrets = config.secrets.as_ref();
        let own_certificate = config
            .tls
            .as_ref()
            .map(|files| credentials::watch(files, &config.name));
        let own_certificate = own_certificate.transpose()?;
        let keyring = Keyring::of(secrets, config.name.as_str(), own_certificate.clone())?;
        let keyring = Arc::new(keyring);
        let is_optional = is_member && !require_secret::is_closed(&config.data_dir);
        // Members on other hosts may not have the secret yet.
        let admits_any_host = config.insecure || is_optional && config.remote_peer().is_some();
        let is_secret_optional = Arc::new(AtomicBool::new(is_optional));
        pgha_tls::set_default_dialer(Dialer::Member {
            keyring: Arc::clone(&keyring),
            allow_plaintext: Arc::clone(&is_secret_optional),
        });
        Ok(Self {
            keyring: Some(keyring),
            own_certificate,
            is_secret_optional,
            admits_any_host,
            ..Self::default()
        })
    }

    /// The access rules of a member without a secret.
    pub fn without_secret(admits_any_host: bool) -> Self {
        Self {
            is_secret_optional: Arc::new(AtomicBool::new(true)),
            admits_any_host,
            ..Self::default()
        }
    }

    /// Whether this member has the cluster's secret, or a certificate in its place.
    pub fn has_secret(&self) -> bool {
        self.keyring.is_some()
    }

    /// Fingerprints of the secrets that this member accepts, its own first.
    pub fn fingerprints(&self) -> Vec<String> {
        let keyring = self.keyring.as_ref();
        keyring.map_or_else(Vec::new, |keyring| keyring.fingerprints())
    }

    /// A dialer that connects only to members that have the secret.
    pub fn strict_dialer(&self) -> Option<Dialer> {
        Some(Dialer::Member {
            keyring: Arc::clone(self.keyring.as_ref()?),
            allow_plaintext: Arc::default(),
        })
    }

    /// Whether members must authenticate with the secret or a certificate.
    pub fn requires_secret(&self) -> bool {
        !self.is_secret_optional.load(Ordering::Relaxed)
    }

    /// Whether any host may do everything.
    pub fn is_open(&self) -> bool {
        self.admits_any_host && !self.requires_secret()
    }

    /// Refuses a call that its sender may not make.
    fn authorize(&self, path: &str, from: &Sender) -> Result<(), Status> {
        if let Caller::Person { name, .. } = &from.caller
            && !from.address.is_empty()
            && self.revoked.lock().contains(name)
        {
            return Err(Status::unauthenticated(format!(
                "identity {name} has been revoked: ask an admin for a new one"
            )));
        }
        match permissions::requirement(path) {
            None => Err(Status::unimplemented(format!(
                "{path} is not supported: this member runs an older version of pgha"
            ))),
            Some(Requirement::Nothing) => Ok(()),
            Some(_) if from.is_unrestricted => Ok(()),
            Some(_) if self.keyring.is_none() => Err(Status::unauthenticated(
                "this member has no cluster secret, so it accepts only root and its own OS user on \
                 its own host: configure the same secret_file on every member; see docs/security.md",
            )),
            Some(Requirement::Member) => match &from.caller {
                Caller::Member(_) => Ok(()),
                Caller::Person { .. } => Err(Status::permission_denied(
                    "only cluster members may send this request",
                )),
                Caller::Unauthenticated(why) => Err(Status::unauthenticated(format!(
                    "this cluster requires its secret or a certificate, but {why}: configure the \
                     same secret_file, or a tls.cert_file, on every member"
                ))),
            },
            Some(Requirement::Role(role)) => {
                from.require_role(role)?;
                self.check_names(&from.names)
            }
        }
    }
}

/// The sender of a request, available to every handler in the request's extensions.
#[derive(Clone, Debug)]
pub struct Sender {
    caller: Caller,
    /// The caller's address; empty for a local caller.
    address: String,
    /// The caller has no credentials, but may do everything because the secret is optional.
    is_unrestricted: bool,
    /// For a member with a certificate, the names that it may use.
    names: ProvenNames,
}

impl Sender {
    pub fn of<T>(request: &Request<T>) -> Self {
        let sender = request.extensions().get::<Self>().cloned();
        // Every request arrives over a `IncomingConnection`. Treat any other as unauthenticated.
        sender.unwrap_or_else(|| Self {
            caller: Caller::Unauthenticated("the sender could not be identified"),
            address: String::new(),
            is_unrestricted: false,
            names: ProvenNames::default(),
        })
    }

    /// Refuses the request unless the sender has at least `role`.
    pub fn require_role(&self, role: Role) -> Result<(), Status> {
        match &self.caller {
            _ if self.is_unrestricted => Ok(()),
            Caller::Member(_) => Ok(()),
            Caller::Person { role: has, .. } if *has >= role => Ok(()),
            Caller::Person { name, role: has } => Err(Status::permission_denied(format!(
                "{name} has role {has}, but this command requires role {role}"
            ))),
            Caller::Unauthenticated(why) => Err(unauthenticated(why)),
        }
    }

    /// Whether the sender may see the settings unredacted, as it must in order to edit them.
    pub fn may_see_secrets(&self) -> bool {
        self.require_role(Role::Admin).is_ok()
    }

    /// Refuses senders without credentials even if the secret is optional. Used for requests that grant
    /// superuser rights.
    pub fn require_authenticated(&self) -> Result<(), Status> {
        match self.caller {
            Caller::Unauthenticated(_) => Err(Status::permission_denied(
                "applying roles and databases requires authentication with the cluster secret or \
                 an identity: see docs/security.md",
            )),
            Caller::Member(_) | Caller::Person { .. } => Ok(()),
        }
    }

    /// Refuses the request unless the sender authenticated as a member. Used for requests that
    /// carry a secret.
    pub fn require_authenticated_member(&self) -> Result<(), Status> {
        match &self.caller {
            Caller::Member(_) => Ok(()),
            _ => Err(Status::permission_denied(
                "only authenticated members may distribute a cluster secret",
            )),
        }
    }

    /// The member names that the sender may use.
    pub const fn names(&self) -> &ProvenNames {
        &self.names
    }

    /// Refuses a request that pretends to come from another member.
    pub fn require_member(&self) -> Result<(), Status> {
        match &self.caller {
            _ if self.is_unrestricted => Ok(()),
            Caller::Member(_) => Ok(()),
            _ => Err(Status::permission_denied(
                "only cluster members may forward commands",
            )),
        }
    }

    /// The requester's name for the cluster's event log. The name claimed in the request is used if
    /// the sender is unauthenticated, or is a member forwarding it from the original sender.
    pub fn audit_name(&self, claimed: &str) -> String {
        match &self.caller {
            Caller::Person { name, role } if self.address.is_empty() => format!("{name} ({role})"),
            Caller::Person { name, role } => format!("{name} ({role}) at {}", self.address),
            Caller::Member(_) | Caller::Unauthenticated(_) => claimed.to_owned(),
        }
    }
}

fn unauthenticated(why: &str) -> Status {
    Status::unauthenticated(format!(
        "this cluster requires an identity, but {why}: run pgha-ctl on a member's host as root or \
         as the user that runs pgha, without --endpoint; or pass --secret-file FILE or --identity FILE"
    ))
}

#[cfg(test)]
mod tests;
