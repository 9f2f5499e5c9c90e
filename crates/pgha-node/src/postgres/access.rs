//! Generates `pg_hba.conf`, `pg_ident.conf` and the password files with which this member logs in
//! to the others.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use pgha_core::report::Finding;
use pgha_core::settings::{HBA_PREFIX, IDENT_PREFIX, SettingError};
use pgha_core::{ClusterState, Settings};
use pgha_data::Layout;
use pgha_data::config::hba_line::HbaLine;
use pgha_data::config::{
    HbaAddress, HbaOptions, LocalNetworks, check_shared_hba, check_shared_ident,
    is_address_restricted, lint_hba, write_authentication, write_passfile,
};
use pgha_data::existing::{expand_name_files, implicit_rejects, read_adopted_access};
use pgha_postgres::pooler_rules::{Rule, rules_from_lines};

use super::{LocalPostgres, files};

impl LocalPostgres {
    /// Writes the generated files that depend on the members and on the settings. Returns whether
    /// PostgreSQL has to read them again.
    pub fn write_access(&self, state: &ClusterState) -> anyhow::Result<bool> {
        std::fs::create_dir_all(&self.layout.conf_dir)?;
        let files = [self.layout.hba_file(), self.layout.ident_file()];
        let read = || files.each_ref().map(|file| std::fs::read(file).ok());
        let before = read();
        let options = self.hba_options(state)?;
        write_authentication(&self.layout, &options)?;
        let is_ambiguous = self.client_address_finding(state).is_some();
        self.cache
            .has_ambiguous_rules
            .store(is_ambiguous, Ordering::Release);
        *self.cache.local_networks.lock() = Some(options.local_networks);
        files::ensure_certificate(self)?;
        let (passfile, user) = (
            self.layout.passfile(),
            &self.config.postgres.replication_user,
        );
        write_passfile(&passfile, user, &state.replication_secret)?;
        if let Some(source) = &state.source {
            let passfile = self.layout.source_passfile();
            write_passfile(&passfile, &source.user, &source.password)?;
        }
        self.record_generated_files();
        Ok(before != read())
    }

    /// Rewrites the files before a start if they were modified externally or the superuser has
    /// changed.
    pub fn refresh_access(&self, state: &ClusterState) {
        let superuser_changed = self.detect_superuser();
        // The data directory may be new.
        let depends_on_data = self.has_plain_socket_rules();
        *self.cache.has_own_role.lock() = None;
        if (superuser_changed || depends_on_data || self.are_generated_files_modified())
            && let Err(error) = self.write_access(state)
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not regenerate access rules: starting PostgreSQL with rules that may have been modified outside pgha"
            );
        }
    }

    /// The layout for a trial, with the access rules of `state` in a directory of their own.
    pub(super) fn trial_layout(
        &self,
        state: &ClusterState,
        directory: &Path,
    ) -> anyhow::Result<Layout> {
        let layout = Layout {
            conf_dir: directory.to_owned(),
            ..self.layout.clone()
        };
        write_authentication(&layout, &self.hba_options(state)?)?;
        Ok(layout)
    }

    /// Whether this host's addresses have changed since the rules were written.
    pub fn has_new_addresses(&self) -> bool {
        let written = self.cache.local_networks.lock().clone();
        written.is_some_and(|written| LocalNetworks::read().is_ok_and(|now| now != written))
    }

    /// Whether the rules were last written with a [`Self::client_address_finding`].
    pub fn has_ambiguous_rules(&self) -> bool {
        self.cache.has_ambiguous_rules.load(Ordering::Acquire)
    }

    /// Collects the inputs for `pg_hba.conf`.
    fn hba_options(&self, state: &ClusterState) -> anyhow::Result<HbaOptions> {
        let members = addresses(state)?;
        // A line that an earlier release accepted must not lock the members out.
        let refused = refused_lines(state);
        for error in &refused {
            tracing::warn!(
                "{error}; the setting is ignored: remove it with `pgha-ctl settings set --unset {}`",
                error.key
            );
        }
        let lines = |prefix| {
            let lines = state.settings.lines_of(prefix);
            let valid = lines.filter(|(key, _)| refused.iter().all(|error| error.key != *key));
            valid.map(|(_, line)| line.to_owned()).collect()
        };
        // Without the preserved rules, anyone with a password could log in.
        let kept = read_adopted_access(&self.layout.data_dir)?;
        let postgres = &self.config.postgres;
        let (mut user_lines, mut server_lines) = (postgres.hba.get(), postgres.server_hba.get());
        let mut shared_lines: Vec<String> = lines(HBA_PREFIX);
        // These must override an adopted server's rules. A later `reject` cannot move up too: it
        // would lock out the clients of the rules before it.
        let rejects = shared_lines
            .iter()
            .take_while(|line| is_reject(line))
            .count();
        user_lines.extend(shared_lines.drain(..rejects));
        if postgres.local_trust && !server_lines.is_empty() {
            // As in PostgreSQL, a container's `hba_file` replaces the rules in the data directory.
        } else {
            if kept.is_initial && !kept.rules.is_empty() && server_lines.is_empty() {
                // These rules end with one for all clients, which would hide the cluster's
                // settings.
                user_lines.append(&mut shared_lines);
            }
            server_lines.extend(kept.rules);
        }
        // Operators may have edited these lines, and an invalid one must not keep PostgreSQL from
        // starting.
        user_lines.retain(is_valid_line);
        // Expand names from external files (`@/etc/admins`), so that they apply to a pooler too.
        let file = self.layout.hba_file();
        for line in user_lines.iter_mut().chain(&mut server_lines) {
            if let Ok(Some(named)) = expand_name_files(line, &file) {
                *line = named;
            }
        }
        if !server_lines.is_empty() {
            server_lines = self.valid_or_previous_lines(server_lines);
        } else if state.settings.implicit_reject {
            shared_lines.extend(implicit_rejects(&[&*user_lines, &*shared_lines].concat()));
        }
        Ok(HbaOptions {
            system_user: pgha_data::effective_user_name().unwrap_or_default(),
            superuser: self.current_superuser(),
            replication_user: postgres.replication_user.clone(),
            source_user: state.source.as_ref().map(|source| source.user.clone()),
            require_tls: self.requires_tls(state),
            direct: postgres.direct,
            client_auth: postgres.client_auth,
            local_trust: postgres.local_trust,
            has_sidecar_role: self.has_plain_socket_rules() && self.has_own_role(),
            listen_networks: state.settings.listen_networks(),
            user_lines,
            server_lines,
            local_networks: LocalNetworks::read()?,
            ident_lines: kept.ident,
            shared_lines,
            shared_maps: lines(IDENT_PREFIX),
            members,
        })
    }

    /// Like PostgreSQL, keeps the previous lines while any new line is invalid. If there are no
    /// previous lines, omits the invalid ones.
    fn valid_or_previous_lines(&self, lines: Vec<String>) -> Vec<String> {
        let mut known = self.cache.last_valid_hba.lock();
        let Err(error) = lint_hba(&lines) else {
            known.clone_from(&lines);
            return lines;
        };
        if !known.is_empty() {
            tracing::warn!("pg_hba.conf: {error}; the previous rules remain in effect");
            return known.clone();
        }
        let valid = lines.into_iter().filter(is_valid_line);
        let valid: Vec<String> = valid.collect();
        match valid.is_empty() {
            true => vec!["host all all all reject".to_owned()],
            false => valid,
        }
    }

    /// Reports invalid lines in this member's configuration.
    pub fn local_hba_finding(&self) -> Option<Finding> {
        if let Err(refused) = lint_hba(&self.config.postgres.hba.get()) {
            return Some(Finding {
                text: format!("postgres.hba: {refused}; the line is ignored"),
                hint: "correct the line".to_owned(),
            });
        }
        let kept = read_adopted_access(&self.layout.data_dir).ok()?;
        let file = self.layout.data_dir.join("pgha.hba");
        let hint = |what: &str| format!("{what} in {}, then run `pgha-ctl reload`", file.display());
        if let Err(refused) = lint_hba(&kept.rules) {
            return Some(Finding {
                text: format!(
                    "{refused}; the previously loaded rules remain in effect or, if there are none, the line is ignored"
                ),
                hint: hint("correct the line"),
            });
        }
        (!kept.widened.is_empty()).then(|| Finding {
            text: format!(
                "these rules, written by an earlier pgha version, allow clients from any address \
                 because their original addresses are unknown on this member: `{}`",
                kept.widened.join("`, `")
            ),
            hint: hint("replace samehost with the intended addresses"),
        })
    }

    /// Warns of `reject` rules in the cluster settings that an adopted server's rules may override.
    pub fn late_reject_finding(&self, state: &ClusterState) -> Option<Finding> {
        let mut lines = self
            .hba_options(state)
            .ok()
            .filter(|it| !it.server_lines.is_empty())?
            .shared_lines;
        lines.retain(|line| is_reject(line));
        (!lines.is_empty()).then(|| Finding {
            text: format!(
                "these cluster settings do not reject clients that a rule of the adopted server allows: `{}`",
                lines.join("`, `")
            ),
            hint: format!(
                "give them names that sort before all rules that allow clients, such as {HBA_PREFIX}00-NAME"
            ),
        })
    }

    /// The rules for a pooler's clients.
    pub fn pooler_rules(&self, state: &ClusterState) -> Option<Vec<Rule>> {
        let options = self.hba_options(state).ok()?;
        let own = &options.local_networks;
        let others = options
            .server_lines
            .is_empty()
            .then_some(self.config.postgres.client_auth);
        Some(rules_from_lines(&options.lines(), own, others))
    }

    /// Reports rules that were written while the ports hid the addresses of clients. As written, they
    /// could admit other clients than they did, so the ports serve none until an operator consents.
    pub fn client_address_finding(&self, state: &ClusterState) -> Option<Finding> {
        if state.settings.client_addresses {
            return None;
        }
        let mut lines = self.hba_options(state).ok()?.lines();
        lines.retain(|line| is_address_restricted(line));
        (!lines.is_empty()).then(|| Finding {
            text: format!(
                "its PostgreSQL gets no clients, because these pg_hba.conf lines have not been matched against \
                 real client addresses before: `{}`",
                lines.join("`, `")
            ),
            hint: "check the lines, then run `pgha-ctl settings set proxy.client_addresses=true`".to_owned(),
        })
    }
}

fn is_reject(line: &str) -> bool {
    matches!(HbaLine::parse(line), Ok(Some(rule)) if rule.method.is("reject"))
}

fn is_valid_line(line: &String) -> bool {
    match lint_hba(std::slice::from_ref(line)) {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!("pg_hba.conf: {error}; the line is ignored");
            false
        }
    }
}

/// Refuses new lines in the cluster settings that no member would accept. Existing lines are not
/// checked again.
pub fn check_lines(state: &ClusterState, before: &Settings) -> anyhow::Result<()> {
    let refused = refused_lines(state).into_iter();
    let mut new_errors = refused.filter(|error| before.lines.get(&error.key) != Some(&error.value));
    match new_errors.next() {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

/// Reports lines in the cluster settings that are not in effect here, because pgha's rules have
/// changed.
pub fn ineffective_lines(state: &ClusterState) -> Option<Finding> {
    let refused = refused_lines(state);
    let text: Vec<String> = refused.iter().map(ToString::to_string).collect();
    let keys: Vec<&str> = refused.iter().map(|error| error.key.as_str()).collect();
    (!refused.is_empty()).then(|| Finding {
        text: format!(
            "these rules are ignored (all others are in effect): {}",
            text.join("; and ")
        ),
        hint: format!(
            "run `pgha-ctl settings set --unset {}`",
            keys.join(" --unset ")
        ),
    })
}

fn refused_lines(state: &ClusterState) -> Vec<SettingError> {
    let hba = state.settings.lines_of(HBA_PREFIX);
    let hba = hba.map(|(key, line)| (key, line, check_shared_hba(line)));
    let ident = state.settings.lines_of(IDENT_PREFIX);
    let ident = ident.map(|(key, line)| (key, line, check_shared_ident(line)));
    let refused = hba.chain(ident).filter_map(|(key, line, checked)| {
        Some(SettingError {
            key: key.to_owned(),
            value: line.to_owned(),
            accepted: checked.err()?,
        })
    });
    refused.collect()
}

fn addresses(state: &ClusterState) -> anyhow::Result<Vec<HbaAddress>> {
    let members: BTreeSet<HbaAddress> = state
        .data_members()
        .filter_map(|(_, member)| member.addresses.postgres.rsplit_once(':'))
        .flat_map(|(host, _)| {
            // The kernel uses 127.0.0.1 as the source of a connection to any loopback address.
            let loopback = host.starts_with("127.").then_some("127.0.0.1");
            loopback.into_iter().chain([host])
        })
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    Ok(members.into_iter().collect())
}
