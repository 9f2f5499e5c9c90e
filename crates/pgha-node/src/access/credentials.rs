//! This member's credentials: the cluster's secret, and a certificate signed by the user's CA. The
//! sidecar reloads both when they change.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use pgha_config::Config;
use pgha_core::{ClusterState, MemberName};
use pgha_data::write_atomically;
use pgha_runtime::watched_files::WatchedFiles;
use pgha_tls::{OwnCertificate, OwnFiles, ProvenNames, Secrets, read_private};
use tonic::Status;

use super::Access;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long before a certificate expires to start warning.
const WARN_BEFORE: Duration = DAY.saturating_mul(14);
/// Short-lived certificates are renewed constantly, so warn only when the time left is below the
/// lifetime divided by this.
const WARN_LIFETIME_DIVISOR: u32 = 5;

pub(super) fn watch(files: &OwnFiles, name: &MemberName) -> anyhow::Result<Arc<OwnCertificate>> {
    let member = &files.member;
    let all = [&files.authority, &member.certificate, &member.key];
    let watched = WatchedFiles::new(all.map(Clone::clone).into());
    let own = Arc::new(OwnCertificate::read(files.clone(), name.as_str())?);
    let changed = Arc::clone(&own);
    watched.watch(move || changed.reload().map_err(|error| error.to_string()))?;
    let shown = Arc::clone(&own);
    tokio::spawn(async move {
        loop {
            if let Some(finding) = expiry_warning(&shown.validity_period(), now()) {
                tracing::warn!("{finding}");
            }
            tokio::time::sleep(DAY).await;
        }
    });
    Ok(own)
}

fn now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

impl Access {
    /// This member's certificate, if one is configured.
    pub const fn certificate(&self) -> Option<&Arc<OwnCertificate>> {
        self.own_certificate.as_ref()
    }

    /// Updates the cached member names.
    pub(super) fn update_members(&self, state: &ClusterState) {
        *self.members.lock() = state.members.keys().cloned().collect();
    }

    /// Refuses operations under a certificate that names no member. Otherwise a personal
    /// certificate without a role URI would grant admin rights.
    pub(super) fn check_names(&self, names: &ProvenNames) -> Result<(), Status> {
        let members = self.members.lock();
        if names.matches_any(members.iter().map(MemberName::as_str)) {
            return Ok(());
        }
        Err(Status::unauthenticated(
            "the certificate identifies neither a member of this cluster nor a user: a user \
             certificate needs a URI such as `pgha:viewer/ann`",
        ))
    }

    /// A warning if this member's certificate has expired or expires soon.
    pub fn certificate_warning(&self) -> Option<String> {
        expiry_warning(&self.own_certificate.as_ref()?.validity_period(), now())
    }

    /// Switches to these secrets.
    pub fn use_secrets(&self, secrets: &Secrets) -> Result<(), String> {
        let keyring = self
            .keyring
            .as_ref()
            .ok_or("this member was started without a cluster secret")?;
        if keyring.fingerprints() == secrets.fingerprints() {
            return Ok(());
        }
        let changed = keyring.set_secrets(secrets);
        changed.map_err(|error| error.to_string())?;
        tracing::info!(
            accepts = secrets.fingerprints().join(", "),
            "cluster secret changed"
        );
        Ok(())
    }
}

fn expiry_warning(valid: &Range<Duration>, now: Duration) -> Option<String> {
    let ends = describe_expiry(valid, now)?;
    Some(format!(
        "the certificate in tls.cert_file {ends}: renew it; members accept an expired certificate, but other clients do not"
    ))
}

/// `ends on DAY` or `ended on DAY`, once it is time to renew the certificate in this file.
pub fn certificate_expiry(file: &Path) -> Option<String> {
    describe_expiry(&pgha_tls::validity(file).ok()?, now())
}

fn describe_expiry(valid: &Range<Duration>, now: Duration) -> Option<String> {
    let life = valid.end.saturating_sub(valid.start);
    if now + WARN_BEFORE.min(life / WARN_LIFETIME_DIVISOR) < valid.end {
        return None;
    }
    let seconds = i64::try_from(valid.end.as_secs()).ok()?;
    let day = Timestamp::from_second(seconds).ok()?.strftime("%F");
    let has = if now < valid.end {
        "expires"
    } else {
        "expired"
    };
    Some(format!("{has} on {day}"))
}

/// The file from which this member reads its secret.
#[derive(Clone, Debug)]
pub struct SecretFile(PathBuf);

impl SecretFile {
    /// The configured secret file. Fails if the secret comes from an environment variable, which
    /// only a restart can change.
    pub fn of(config: &Config) -> Result<Self, String> {
        let file = config.secret_file.clone().map(Self);
        file.ok_or_else(|| {
            format!(
                "{} reads its secret from PGHA_SECRET, which cannot be changed without a restart: use secret_file instead",
                config.name
            )
        })
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn read(&self) -> Result<Secrets, String> {
        let text = read_private(&self.0);
        let text = text.map_err(|error| format!("{}: {error}", self.0.display()))?;
        let secrets = text.parse();
        secrets.map_err(|error| format!("{}: {error}", self.0.display()))
    }

    /// Replaces the file's contents, preserving a symlink to it.
    pub fn save(&self, secrets: &Secrets) -> Result<(), String> {
        let file = fs::canonicalize(&self.0);
        let file = file.map_err(|error| format!("{}: {error}", self.0.display()))?;
        let written = write_atomically(&file, secrets.text().as_bytes());
        written.map_err(|error| error.to_string())
    }

    /// Invokes the callback with the file's secrets whenever it changes.
    pub fn watch(
        self,
        on_change: impl Fn(&Secrets) -> Result<(), String> + Send + 'static,
    ) -> std::io::Result<()> {
        let files = WatchedFiles::new(vec![self.0.clone()]);
        files.watch(move || on_change(&self.read()?))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pgha_tls::{ClusterSecret, Keyring};

    use super::*;

    #[test]
    fn warns_two_weeks_before_expiry() {
        let ends = DAY * 20_819;
        let year = ends - DAY * 365..ends;
        assert_eq!(expiry_warning(&year, ends - DAY * 15), None);
        let soon = expiry_warning(&year, ends - DAY * 13).expect("soon");
        assert!(soon.contains("expires on 2027-01-01"), "{soon}");
        let over = expiry_warning(&year, ends + DAY).expect("over");
        assert!(over.contains("expired on 2027-01-01"), "{over}");
        let day = ends - DAY..ends;
        assert_eq!(expiry_warning(&day, ends - DAY / 3), None);
        assert!(expiry_warning(&day, ends - DAY / 6).is_some());
    }

    #[test]
    fn member_uses_the_saved_secrets() {
        let directory = tempfile::tempdir().expect("a directory");
        let kept = directory.path().join("kept");
        let file = SecretFile(directory.path().join("secret"));
        std::os::unix::fs::symlink("kept", file.path()).expect("linked");
        let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()].map(Secrets::from);
        let keyring = Keyring::of(Some(&old), "n1", None).expect("a keyring");
        let access = Access {
            keyring: Some(Arc::new(keyring)),
            ..Access::default()
        };
        file.save(&new).expect_err("the link leads nowhere");
        fs::write(&kept, old.text().as_bytes()).expect("written");
        file.save(&new).expect("written");
        assert!(
            fs::symlink_metadata(file.path())
                .expect("there")
                .is_symlink()
        );
        let read = file.read().expect("as it was written");
        access.use_secrets(&read).expect("a keyring");
        assert_eq!(access.fingerprints(), new.fingerprints());
        fs::write(&kept, &old.text().as_bytes()[..40]).expect("written");
        assert!(file.read().is_err());
    }
}
