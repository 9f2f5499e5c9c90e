//! The managed settings, which pgha passes to PostgreSQL in a file at start or on reload.

use std::collections::BTreeMap;
use std::sync::Arc;

use pgha_core::decide::Upstream;
use pgha_core::lineage::HistoryEnd;
use pgha_core::redact;
use pgha_core::report::{Finding, PendingValue, RejectedParameter};
use pgha_core::settings::{MEMBER_PREFIX, PARAMETER_PREFIX};
use pgha_core::{ClusterState, MemberName, Source, TimelineId};
use pgha_data::config::{self, CheckError, ParameterTrust, Trial, UserParameters};
use pgha_data::existing::stored_slots;
use pgha_data::files::blocking_io;

use super::scoped_parameters::with_scoped;
use super::slot_copies::SLOT_SYNC_MIN_VERSION;
use super::{ExclusiveSession, STATEMENT_TIMEOUT, declared_slots, host_and_port};

/// The longest time before changes reach the backup repository.
const ARCHIVE_TIMEOUT: &str = "5min";
const WAL_KEEP_SIZE: &str = "wal_keep_size";

/// The parameters with which PostgreSQL starts, and those that had to be left out, by name.
#[derive(Default)]
pub(super) struct Startable {
    pub(super) accepted: UserParameters,
    pub(super) left_out: BTreeMap<String, RejectedParameter>,
}

/// See [`config::ManagedSettings::opened_timeline`].
pub fn opened_timeline(state: &ClusterState, name: &MemberName) -> Option<TimelineId> {
    let record = state
        .primary()
        .filter(|record| record.opened && record.node == *name);
    record.map(|record| record.timeline)
}

impl ExclusiveSession {
    /// Sets the cluster's PostgreSQL parameters, overridden by this member's own, for the next
    /// start or reload. Returns a finding for values that are not in effect here.
    pub async fn set_parameters(&mut self, state: &ClusterState) -> Option<Finding> {
        let own = state.members.get(&self.server.config.name);
        self.source.clone_from(&state.source);
        self.settings.apply_delay_ms = own.map_or(0, |member| member.tags.apply_delay_ms);
        self.settings.max_slot_wal = Some(state.settings.max_slot_wal);
        self.settings.opened_timeline = opened_timeline(state, &self.server.config.name);
        self.settings.cluster_settings = serde_json::json!(state.settings.published()).to_string();
        self.settings.supports_syncfs = self.server.supports_syncfs();
        self.settings.version = Some(self.server.installation().version);
        self.settings.certificate = blocking_io(|| self.server.certificate());
        self.settings.require_tls = self.server.requires_tls(state);
        let major = self.server.installation().version.major;
        let stored = blocking_io(|| stored_slots(&self.server.layout.data_dir));
        let mut given = declared_slots::parameters(state, major, &stored);
        self.settings.wal_bounds = *self.server.cache.wal_bounds.lock();
        let is_given = state
            .settings
            .postgres_parameters
            .contains_key(WAL_KEEP_SIZE);
        if self.settings.wal_bounds.wal_keep_size.is_some() && !is_given {
            // The value derived from `use_slots` is only a default too.
            given.remove(WAL_KEEP_SIZE);
        }
        if self.server.config.backup.is_some() {
            given
                .entry("archive_timeout".to_owned())
                .or_insert_with(|| ARCHIVE_TIMEOUT.to_owned());
        }
        let fitted = self.server.fitted_sizes(state);
        self.settings.auto_tuned = fitted.keys().cloned().collect();
        given.extend(fitted);
        let given = &with_scoped(state, &self.server.config.name, given);
        self.scoped_keys = state
            .scoped_parameters(&self.server.config.name)
            .into_iter()
            .map(|(name, (key, _))| (name, key.clone()))
            .collect();
        // The parameters were checked before they were stored, but perhaps by a more lenient
        // version.
        let (from_cluster, refused) =
            UserParameters::filter_valid(given, ParameterTrust::from(&state.settings));
        let mut merged = from_cluster.overridden_by(&self.server.own_parameters());
        self.cluster_parameters = from_cluster;
        let mut ineffective: Vec<(String, String)> = refused
            .into_iter()
            .chain(merged.overridden_error())
            .map(|error| {
                (
                    self.removal_hint(&error.name, &error.value),
                    error.to_string(),
                )
            })
            .collect();
        if let Some(mode) = merged.archive_mode().map(str::to_owned)
            && !merged.has_archiver()
            && self.server.archives_by_file().await == Some(false)
        {
            // PostgreSQL would keep all WAL until the disk is full.
            merged = merged.without(["archive_mode"]);
            let text = format!(
                "archive_mode = {mode}: archive_command is not set on this member, so no WAL is archived"
            );
            ineffective.push((self.removal_hint("archive_mode", &mode), text));
        }
        if self.checked_parameters.as_ref() != Some(&merged) {
            self.left_out
                .retain(|name, left_out| merged.get(name) == Some(&left_out.value));
            let tried = self.without_left_out(&merged);
            let startable = self.find_startable(&tried, None).await;
            self.checked_parameters = startable.is_some().then_some(merged);
            let startable = startable.unwrap_or_else(|| Startable {
                accepted: tried,
                left_out: BTreeMap::new(),
            });
            self.settings.parameters = startable.accepted;
            self.unreadable = startable.left_out;
        }
        let unreadable = self.unreadable.iter();
        ineffective.extend(unreadable.map(|(name, RejectedParameter { value, why })| {
            (
                self.removal_hint(name, value),
                format!("{name} = {}: {why}", redact::value(name, value)),
            )
        }));
        self.record_unusable();
        let (hints, texts): (Vec<String>, Vec<String>) = ineffective.into_iter().unzip();
        (!texts.is_empty()).then(|| Finding {
            text: format!(
                "these parameters are ignored on this member (all others are in effect): {}",
                texts.join("; and ")
            ),
            hint: hints.join(", "),
        })
    }

    /// Records the unusable values, so that checks of other setting changes ignore them.
    pub(super) fn record_unusable(&self) {
        let known = self.left_out.iter().chain(&self.unreadable);
        let known = known.map(|(name, left_out)| (name.clone(), left_out.value.clone()));
        *self.server.unusable.lock() = known.collect();
    }

    /// Removes the parameters with which PostgreSQL did not start, so that changing others does not
    /// reintroduce them.
    fn without_left_out(&self, merged: &UserParameters) -> UserParameters {
        let mut without = merged.without(self.left_out.keys().map(String::as_str));
        for (name, left_out) in &self.left_out {
            let from_cluster = self.cluster_parameters.get(name);
            if let Some(other) = from_cluster.filter(|other| *other != left_out.value) {
                without = without.with(name, other);
            }
        }
        without
    }

    /// Finds the parameters with which the local PostgreSQL starts. A refused parameter would
    /// prevent its next start, and an unknown name every reload, so that no WAL receiver could be
    /// stopped and no failover succeed. The parameters may have been stored unchecked, because a
    /// witness acting as Raft leader has no PostgreSQL. Returns `None` if PostgreSQL cannot check
    /// them yet (without a data directory it refuses everything), or refuses one that is never left
    /// out.
    pub(super) async fn find_startable(
        &self,
        merged: &UserParameters,
        trial: Option<Trial>,
    ) -> Option<Startable> {
        if merged.iter().next().is_none() {
            return Some(Startable::default());
        }
        if !blocking_io(|| self.server.layout.data_dir.join("PG_VERSION").exists()) {
            return None;
        }
        if self.rejection_reason(merged, trial).await.is_none() {
            return Some(Startable {
                accepted: merged.clone(),
                left_out: BTreeMap::new(),
            });
        }
        // Without a configured library, PostgreSQL would serve without an extension, auditing or a
        // password policy. So these parameters are never left out.
        let (mut accepted, others) = merged.split_code();
        if self.rejection_reason(&accepted, trial).await.is_some() {
            return None;
        }
        // Parameters can depend on each other: `ssl` needs the file that `ssl_cert_file` names. So
        // retry refused ones whenever another was accepted.
        let mut left_out: BTreeMap<String, RejectedParameter> = BTreeMap::new();
        let mut untried: Vec<(&str, &str)> = others.iter().collect();
        loop {
            let before = untried.len();
            let mut refused = Vec::new();
            for (name, value) in untried {
                let tried = accepted.with(name, value);
                match self.rejection_reason(&tried, trial).await {
                    None => {
                        accepted = tried;
                        left_out.remove(name);
                    }
                    Some(why) => {
                        let value_left_out = RejectedParameter {
                            value: value.to_owned(),
                            why,
                        };
                        left_out.insert(name.to_owned(), value_left_out);
                        refused.push((name, value));
                    }
                }
            }
            untried = refused;
            if untried.is_empty() || untried.len() == before {
                break;
            }
        }
        for (name, RejectedParameter { value, why }) in &left_out {
            let (hint, shown) = (self.removal_hint(name, value), redact::value(name, value));
            tracing::error!(
                why,
                "ignoring {name} = {shown}, with which PostgreSQL cannot start on this member \
                 (other parameters are applied): fix the cause and run `pgha-ctl reload`, or \
                 {hint}"
            );
            // Fall back from the member's own value to the cluster's.
            let from_cluster = self
                .cluster_parameters
                .get(name)
                .filter(|other| other != value);
            if let Some(value) = from_cluster {
                let tried = accepted.with(name, value);
                if self.rejection_reason(&tried, trial).await.is_none() {
                    accepted = tried;
                }
            }
        }
        Some(Startable { accepted, left_out })
    }

    /// How an operator can remove a parameter with this value.
    fn removal_hint(&self, name: &str, value: &str) -> String {
        if self.server.own_parameters().get(name) == Some(value) {
            return format!("change postgres.parameters.{name} in this member's configuration");
        }
        if self.settings.auto_tuned.iter().any(|fitted| fitted == name) {
            let member = &self.server.config.name;
            return format!("run `pgha-ctl settings set {MEMBER_PREFIX}{member}.{name}=SIZE`");
        }
        format!("run `pgha-ctl settings set --unset {}`", self.key_of(name))
    }

    /// The key of the cluster setting for this parameter.
    fn key_of(&self, name: &str) -> String {
        let scoped = self.scoped_keys.get(name).cloned();
        scoped.unwrap_or_else(|| format!("{PARAMETER_PREFIX}{name}"))
    }

    /// Why PostgreSQL refuses the parameters, if it does. Only parses them unless `trial` is set,
    /// which runs a slower trial start.
    async fn rejection_reason(
        &self,
        parameters: &UserParameters,
        trial: Option<Trial>,
    ) -> Option<String> {
        let outcome = match trial {
            Some(trial) => self.server.try_start(parameters, trial).await,
            None => self.server.check_parameters(parameters).await,
        };
        match outcome {
            Err(CheckError::Refused(why)) => Some(why),
            Err(CheckError::CannotRun { .. }) | Ok(()) => None,
        }
    }

    /// Applies the managed settings to the running PostgreSQL. Returns the parameters that wait for
    /// a restart, and a finding for values that it rejects. Only a running server has loaded the
    /// extensions that can check their parameters.
    pub async fn reload(
        &mut self,
    ) -> anyhow::Result<(BTreeMap<String, PendingValue>, Option<Finding>)> {
        let server = Arc::clone(&self.server);
        self.session().await?;
        let database = self.receiver_database();
        if let Some(upstream) = &mut self.settings.upstream {
            upstream.database = database;
        }
        let settings = self.settings.clone();
        let session = self.session().await?;
        let report = session
            .apply(&server.layout.data_dir, &settings, STATEMENT_TIMEOUT)
            .await?;
        let (texts, hints): (Vec<_>, Vec<_>) = (report.refused.iter())
            .filter_map(|name| Some((name, settings.parameters.get(name)?)))
            .map(|(name, value)| {
                let text = format!("{name} = {}", redact::value(name, value));
                (text, self.removal_hint(name, value))
            })
            .unzip();
        let rejected = (!texts.is_empty()).then(|| Finding {
            text: format!("PostgreSQL ignores invalid values: {}", texts.join(", ")),
            hint: format!("correct them, or {}", hints.join(", ")),
        });
        Ok((report.pending_restart, rejected))
    }

    /// The parameters that wait for a restart. If a standby runs with higher values than
    /// configured, to match its primary, they appear after its first reload.
    pub async fn pending_restart(&mut self) -> anyhow::Result<BTreeMap<String, PendingValue>> {
        Ok(self
            .session()
            .await?
            .pending_restart(STATEMENT_TIMEOUT)
            .await?)
    }

    /// Points the receiver to an upstream, whose `history` file may be known.
    pub async fn follow(
        &mut self,
        upstream: &Upstream,
        history: Option<HistoryEnd>,
        source: Option<&Source>,
    ) -> anyhow::Result<()> {
        self.source = source.cloned();
        let wanted = self.upstream(upstream)?;
        let data_dir = self.server.layout.data_dir.clone();
        let mut settings = self.settings.clone();
        let session = self.session().await?;
        if let Some(end) = history {
            session
                .install_history(&data_dir, &end, STATEMENT_TIMEOUT)
                .await?;
        }
        session
            .set_upstream(&data_dir, &mut settings, Some(wanted), STATEMENT_TIMEOUT)
            .await?;
        self.settings = settings;
        Ok(())
    }

    /// An upstream as PostgreSQL's settings name it.
    pub(super) fn upstream(&self, upstream: &Upstream) -> anyhow::Result<config::Upstream> {
        let (host, port) = host_and_port(&upstream.address)?;
        let server = &self.server;
        let wanted = config::Upstream {
            host,
            port,
            major: server.installation().version.major,
            user: server.config.postgres.replication_user.clone(),
            database: self.receiver_database(),
            application_name: server.config.name.0.clone(),
            slot: Some(upstream.slot.clone()),
            passfile: server.layout.passfile(),
            require_tls: None,
        };
        let Some(source) = &self.source else {
            return Ok(wanted);
        };
        let is_source = source.addresses.contains(&upstream.address);
        Ok(config::Upstream {
            user: source.user.clone(),
            passfile: server.layout.source_passfile(),
            // A member of the source cluster may have the same name and be a synchronous standby
            // there.
            application_name: match is_source {
                true => format!("standby_{}_{}", server.config.cluster, server.config.name),
                false => wanted.application_name,
            },
            require_tls: is_source.then_some(source.require_tls),
            ..wanted
        })
    }

    /// The database in the WAL receiver's connection string. Only PostgreSQL 17 and later use it,
    /// and changing it restarts the receiver.
    fn receiver_database(&self) -> String {
        match self.server.installation().version.major >= SLOT_SYNC_MIN_VERSION {
            true => self.database.clone(),
            false => "postgres".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::{LocalPostgres, Worker};

    /// An older version may have stored the bad parameter.
    #[tokio::test]
    async fn bad_parameter_is_reported_and_the_others_apply() {
        let dir = tempfile::tempdir().expect("a directory");
        let worker = Worker::new(Arc::new(LocalPostgres::stub(dir.path())));
        let mut state = ClusterState::default();
        for (name, value) in [
            ("archive_command", "cp %p /x"),
            ("archive_mode", "on"),
            ("work_mem", "8MB"),
        ] {
            let parameters = &mut state.settings.postgres_parameters;
            parameters.insert(name.to_owned(), value.to_owned());
        }
        let mut exclusive = worker.exclusive().await;
        let ineffective = exclusive.set_parameters(&state).await;
        let merged: Vec<_> = exclusive.settings.parameters.iter().collect();
        // It is unknown here whether PostgreSQL's own files set an archive command.
        assert_eq!(merged, [("archive_mode", "on"), ("work_mem", "8MB")]);
        let ineffective = ineffective.expect("one is not in force");
        assert!(
            ineffective.text.contains("archive_command"),
            "{ineffective:?}"
        );
        let hint = "run `pgha-ctl settings set --unset postgres.parameters.archive_command`";
        assert_eq!(ineffective.hint, hint);
    }
}
