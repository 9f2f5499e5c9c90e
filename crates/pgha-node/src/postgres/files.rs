//! Files that operators may change outside pgha: PostgreSQL's own configuration, and the files that
//! pgha generates, including the certificate.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::report::Finding;
use pgha_core::settings::parse_pg_bool;
use pgha_data::config::{
    INCLUDE_FILE, RejectedConfigError, ServerCertificate, UserParameters, disable_rejected_lines,
    fingerprint,
};
use pgha_data::existing::stored_superusers;
use pgha_data::write_atomically;
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_postgres::{
    Session, SessionError, SourceError, SourceOptions, certificate_problem, check_source_login,
};

use super::LocalPostgres;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl LocalPostgres {
    /// Leaves out the configuration lines that PostgreSQL refuses. If it would still refuse a file,
    /// returns a command-line setting that starts it with only pgha's own file.
    pub(super) fn sanitize_config_files(&self) -> Option<String> {
        let data_dir = &self.layout.data_dir;
        let accepted = &self.cache.accepted_fingerprint;
        if accepted.load(Ordering::Acquire) == fingerprint(data_dir) {
            return None;
        }
        match disable_rejected_lines(&self.installation().binary("postgres"), data_dir) {
            Ok(_) => {
                accepted.store(fingerprint(data_dir), Ordering::Release);
                None
            }
            Err(RejectedConfigError::Unfixable(why)) => {
                tracing::error!(%why, "PostgreSQL rejects a configuration file that pgha cannot \
                    fix: starting without postgresql.conf");
                let own = data_dir.join(INCLUDE_FILE);
                Some(format!("config_file={}", own.display()))
            }
            // The start will show whether PostgreSQL accepts the files.
            Err(error @ (RejectedConfigError::Unknown(_) | RejectedConfigError::File(_))) => {
                tracing::warn!(%error, "could not validate the configuration files: starting \
                    PostgreSQL with them unchanged");
                None
            }
        }
    }

    /// Records the hash of the generated files in their expected state.
    pub(super) fn record_generated_files(&self) {
        let written = &self.cache.generated_hash;
        written.store(self.hash_generated_files(), Ordering::Release);
    }

    /// Whether a generated file that PostgreSQL reads was changed, made inaccessible or removed.
    pub(super) fn are_generated_files_modified(&self) -> bool {
        self.differs_from_generated(self.hash_generated_files())
    }

    /// Whether a result of [`Self::hash_generated_files`] differs from the recorded hash.
    pub fn differs_from_generated(&self, hash: u64) -> bool {
        let written = self.cache.generated_hash.load(Ordering::Acquire);
        written != 0 && written != hash
    }

    pub fn hash_generated_files(&self) -> u64 {
        let layout = &self.layout;
        let [direct, members] = layout.direct_hba_files();
        let files: [PathBuf; 8] = [
            direct,
            members,
            layout.hba_file(),
            layout.ident_file(),
            layout.passfile(),
            layout.source_passfile(),
            layout.certificate(),
            layout.certificate_key(),
        ];
        let mut hasher = DefaultHasher::new();
        for file in files {
            let found = std::fs::metadata(&file).map(|found| (found.mode(), found.uid()));
            let content = std::fs::read(&file).map_err(|error| error.kind());
            // Any other error says nothing about the file.
            if content
                .as_ref()
                .is_err_and(|it| !matches!(it, NotFound | PermissionDenied))
            {
                return self.cache.generated_hash.load(Ordering::Acquire);
            }
            (found.ok(), content.ok()).hash(&mut hasher);
        }
        // 0 stands for files that were not written yet.
        hasher.finish() | 1
    }

    /// The superuser that pgha logs in as when it lacks its own role. Operators may rename the
    /// configured one or disable its login.
    pub(super) fn current_superuser(&self) -> String {
        let known = self.cache.superuser.lock().clone();
        known.unwrap_or_else(|| self.config.postgres.superuser.clone())
    }

    /// If the known role is no longer a superuser, finds one in the stopped server's files. Returns
    /// whether it did.
    pub(super) fn detect_superuser(&self) -> bool {
        let superusers = stored_superusers(&self.layout.data_dir);
        if superusers.contains(&self.current_superuser()) {
            return false;
        }
        let first = superusers.into_iter().find(|name| name != SIDECAR_ROLE);
        first.is_some_and(|name| self.set_superuser(name))
    }

    /// Records the current superuser. Returns whether it changed.
    pub fn set_superuser(&self, name: String) -> bool {
        let differs = self.current_superuser() != name;
        *self.cache.superuser.lock() = Some(name);
        differs
    }

    /// Whether pgha's own role can log in, according to the last check or else the catalog on disk.
    pub(super) fn has_own_role(&self) -> bool {
        let checked = *self.cache.has_own_role.lock();
        checked.unwrap_or_else(|| {
            let superusers = stored_superusers(&self.layout.data_dir);
            superusers.iter().any(|name| name == SIDECAR_ROLE)
        })
    }

    /// Checks pgha's own role. Returns true if the access rules must be rewritten.
    pub async fn check_own_role(&self, session: &Session) -> bool {
        if !pgha_data::files::blocking_io(|| self.has_plain_socket_rules()) {
            return false;
        }
        let found = session.has_own_role(RESPONSE_TIMEOUT).await.ok();
        let before = std::mem::replace(&mut *self.cache.has_own_role.lock(), found);
        found.is_none() || before != found
    }

    /// The certificate that pgha has made for this PostgreSQL.
    pub(super) fn certificate(&self) -> Option<ServerCertificate> {
        let (certificate, key) = (self.layout.certificate(), self.layout.certificate_key());
        let exists = self.config.authenticates_members() && certificate.exists() && key.exists();
        exists.then_some(ServerCertificate { certificate, key })
    }

    /// Whether replication between members requires TLS. All members have a certificate once the
    /// cluster requires its secret.
    pub(super) fn requires_tls(&self, state: &ClusterState) -> bool {
        self.config.authenticates_members() && state.settings.require_secret
    }

    /// The parameters, with `ssl = on` if this member uses their certificate without that.
    pub(super) fn with_implied_ssl(&self, parameters: &UserParameters) -> UserParameters {
        match self.config.authenticates_members() {
            true => parameters.with_implied_ssl(),
            false => parameters.clone(),
        }
    }

    /// Warns of a certificate that is not used, because this member has TLS off by default.
    pub fn unused_certificate(&self, parameters: &UserParameters) -> Option<Finding> {
        let parameters = self.with_implied_ssl(parameters);
        parameters.certificate_without_ssl().map(|file| Finding {
            text: format!("ssl_cert_file = {file} has no effect unless ssl is on"),
            hint: "set postgres.parameters.ssl to on, or to off if you do not want TLS".to_owned(),
        })
    }

    /// The user's server certificate file, if these parameters enable TLS.
    pub fn user_certificate(&self, parameters: &UserParameters) -> Option<PathBuf> {
        let parameters = self.with_implied_ssl(parameters);
        let file = parameters.get("ssl_cert_file").unwrap_or("server.crt");
        let is_on = parameters.get("ssl").and_then(parse_pg_bool) == Some(true);
        is_on.then(|| self.layout.data_dir.join(file))
    }

    /// The certificate in PostgreSQL's own files, unless these parameters override it.
    pub fn certificate_in_files(&self, parameters: &UserParameters) -> Option<ServerCertificate> {
        let names = ["ssl", "ssl_cert_file", "ssl_key_file"];
        let is_overridden = names.iter().any(|name| parameters.get(name).is_some());
        (!is_overridden).then(|| ServerCertificate::in_files(&self.layout.data_dir))?
    }

    /// Why members could not replicate over TLS with these parameters, even though PostgreSQL would
    /// accept them.
    pub async fn certificate_problem(&self, parameters: &UserParameters) -> Option<String> {
        let file = self.user_certificate(parameters);
        let file = file.filter(|_| self.config.authenticates_members())?;
        let key = parameters.get("ssl_key_file").unwrap_or("server.key");
        let why = certificate_problem(&file, &self.layout.data_dir.join(key)).await?;
        Some(format!(
            "ssl_cert_file = {} would prevent other members from cloning or replicating from this member: {why}",
            file.display()
        ))
    }

    /// Why no member can clone this PostgreSQL, found by logging in as they do. Reports nothing if
    /// the server is down or its own host cannot reach its advertised address.
    pub async fn replication_login_problem(&self, state: &ClusterState) -> Option<String> {
        // A delayed replica is never cloned, and may not have replayed the current password.
        state
            .members
            .get(&self.config.name)
            .filter(|it| it.tags.apply_delay_ms == 0)?;
        // The data of a standby cluster has the roles of its source.
        let (user, password) = match &state.source {
            Some(source) => (&source.user, &source.password),
            None => (
                &self.config.postgres.replication_user,
                &state.replication_secret,
            ),
        };
        let source = SourceOptions {
            host: self.config.advertised.postgres.host().to_owned(),
            port: self.config.advertised.postgres.port(),
            user: user.clone(),
            password: password.clone(),
            require_tls: self.requires_tls(state),
            slot: None,
        };
        match check_source_login(&source, RESPONSE_TIMEOUT).await {
            Err(SourceError::Session(
                error @ (SessionError::Server { .. } | SessionError::Unexpected(_)),
            )) => Some(format!(
                "other members cannot clone from this member: {error}"
            )),
            _ => None,
        }
    }
}

/// Generates the certificate if it is missing or corrupt.
pub(super) fn ensure_certificate(server: &LocalPostgres) -> anyhow::Result<()> {
    let is_intact = |path: &Path| {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.contains("-----BEGIN ") && text.contains("-----END ")
    };
    let files = server.certificate();
    let files = files.filter(|files| is_intact(&files.certificate) && is_intact(&files.key));
    if !server.config.authenticates_members() || files.is_some() {
        return Ok(());
    }
    let (certificate, key) =
        pgha_tls::server_certificate(server.config.advertised.postgres.host())?;
    write_atomically(&server.layout.certificate_key(), key.as_bytes())?;
    write_atomically(&server.layout.certificate(), certificate.as_bytes())?;
    Ok(())
}
