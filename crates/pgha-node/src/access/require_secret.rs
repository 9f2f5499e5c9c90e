//! Tracks whether the cluster requires its secret, and persists that for this member's next start.
//! If one side of a connection lacks the other's secret, both log it, since nothing else would
//! reveal a missing or wrong file.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

use parking_lot::Mutex;
use pgha_core::ClusterState;
use pgha_data::files::blocking_io;
use pgha_raft::RaftNode;
use pgha_runtime::net;
use tonic::{Code, Status};

use super::Access;

/// Marker file in `data_dir`, present while the cluster requires its secret. Without it, a starting
/// member would admit every caller until it has read its Raft store.
const FILE: &str = "require-secret";

/// Refuses `require_secret` if it would lock out a member.
pub async fn check(access: &Access, state: &ClusterState) -> Result<(), Status> {
    let Some(dialer) = access.strict_dialer() else {
        return Err(Status::failed_precondition(
            "this member has no cluster secret: configure the same `secret_file` on every member, \
             then restart the sidecars one at a time",
        ));
    };
    let mut missing = Vec::new();
    for (name, member) in &state.members {
        let address = &member.addresses.raft;
        if let Err(why) = net::open(&dialer, address).await {
            missing.push(format!("{name} at {address}: {why}"));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "these members would be locked out: {}; configure the cluster secret on them and restart their sidecars",
        missing.join(", ")
    )))
}

pub(super) fn is_closed(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

fn write(data_dir: &Path, closed: bool) -> io::Result<()> {
    let path = data_dir.join(FILE);
    if closed {
        return fs::write(path, "");
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Opens or closes this member's port as the cluster settings change. The current settings are
/// applied before this returns.
/// Returns the task that applies later changes.
pub fn watch_settings(
    access: &Arc<Access>,
    raft: &RaftNode,
    data_dir: &Path,
) -> Option<impl Future<Output = ()> + use<>> {
    if !access.has_secret() {
        return None;
    }
    let (access, data_dir) = (Arc::clone(access), data_dir.to_owned());
    let mut state = raft.state();
    let apply = move |state: &ClusterState| {
        access.update_members(state);
        // The state is empty before the first entry, so keep the value from before the restart.
        if !state.is_created() {
            return;
        }
        access.revoked.lock().clone_from(&state.revoked_identities);
        let closed = state.settings.require_secret;
        let was_optional = access.is_secret_optional.swap(!closed, Ordering::Relaxed);
        if was_optional == closed || closed != blocking_io(|| is_closed(&data_dir)) {
            let written = blocking_io(|| write(&data_dir, closed));
            written.unwrap_or_else(|error| tracing::warn!(%error, "could not write {FILE}"));
        }
    };
    apply(&state.borrow_and_update().state);
    Some(async move {
        while state.changed().await.is_ok() {
            // A borrow would hold up Raft while the disk hangs.
            let view = state.borrow_and_update().clone();
            apply(&view.state);
        }
    })
}

/// The authentication error from the last call to each address.
static AUTH_ERRORS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Records the outcome of a call to the member at `address`, and logs new authentication errors.
pub fn record_auth_result<T>(address: &str, outcome: &Result<T, Status>) {
    let why = outcome.as_ref().err().and_then(auth_error);
    let mut errors = AUTH_ERRORS.lock();
    match why {
        Some(why) if errors.get(address) != Some(&why) => {
            tracing::warn!("{address}: {why}");
            errors.insert(address.to_owned(), why);
        }
        Some(_) => {}
        None => drop(errors.remove(address)),
    }
}

/// The authentication error from the last call to the member at `address`.
pub fn last_auth_error(address: &str) -> Option<String> {
    let errors = AUTH_ERRORS.lock();
    errors.get(address).cloned()
}

fn auth_error(refusal: &Status) -> Option<String> {
    if refusal.code() == Code::Unauthenticated {
        return Some(refusal.message().to_owned());
    }
    let mut cause: Option<&(dyn Error + 'static)> = refusal.source();
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>()
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            return Some(error.to_string());
        }
        cause = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_authentication_errors_are_recorded() {
        let refused = |refusal: Status| record_auth_result::<()>("n2:7400", &Err(refusal));
        refused(Status::unauthenticated("no secret"));
        assert_eq!(last_auth_error("n2:7400").as_deref(), Some("no secret"));
        refused(Status::unavailable("it starts"));
        assert_eq!(last_auth_error("n2:7400"), None);
        let denied = io::Error::new(io::ErrorKind::PermissionDenied, "another secret");
        refused(Status::from_error(Box::new(denied)));
        assert_eq!(
            last_auth_error("n2:7400").as_deref(),
            Some("another secret")
        );
        record_auth_result("n2:7400", &Ok(()));
        assert_eq!(last_auth_error("n2:7400"), None);
    }
}
