//! Applies changed settings and members to this node.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::decide::Tree;
use pgha_core::report::{Finding, RejectedParameter};
use pgha_postgres::SessionError;
use pgha_raft::StateView;
use tokio::runtime::Handle;

use super::{Agent, Event};
use crate::formation::join;
use crate::postgres::{CLIENTS_FIRST_DELAY, ineffective_lines, opened_timeline};

/// Delay before retrying after a PostgreSQL or disk error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RELOAD: &str = "reload PostgreSQL settings and access rules";

impl Agent {
    pub(super) fn apply_settings(&mut self, view: &StateView) {
        self.apply_opening(&view.state);
        let applied = view.applied_index();
        let must_reapply = self.handled.members == 0 || self.handled.parameters == 0;
        if !view.state.is_created() || (self.handled.applied == applied && !must_reapply) {
            return;
        }
        self.handled.applied = applied;
        let state = &view.state;
        let access = (
            &state.members,
            &state.settings.lines,
            &state.source,
            state.settings.client_addresses,
            state.level,
        );
        let members = hash(&format!("{access:?}"));
        if self.handled.members != members {
            self.handled.members = members;
            self.joined.peers.watch_members(&view.state);
            self.write_access(&view.state);
            let (config, state) = (Arc::clone(&self.context.node.config), view.state.clone());
            tokio::task::spawn_blocking(move || {
                join::save_members(&config.data_dir, &config.name, &state);
            });
            self.reroute_guard(view);
            self.report_missing_tags(&view.state);
        }
        let own = view.state.members.get(self.own_name());
        let delay = own.map(|member| member.tags.apply_delay_ms);
        // The role may change while the settings do not.
        let scoped = view.state.scoped_parameters(self.own_name());
        let inputs = (&state.settings, delay, scoped, state.replication_limit());
        let parameters = hash(&format!("{inputs:?}"));
        if self.handled.parameters != parameters {
            self.handled.parameters = parameters;
            self.prune_left_out(&view.state);
            let lease = view.state.settings.lease();
            if let Some(record) = view.state.primary() {
                self.lease.set_timing(record.epoch, lease);
            }
            if let Some(guard) = &self.guard {
                guard.board().set_lease(lease.lease());
            }
            if let Some(prober) = &self.prober {
                prober.set_renew_interval(lease.renew_interval());
            }
            self.apply_parameters(&view.state);
        }
    }

    /// The tags in the configuration apply only when a member first joins.
    fn report_missing_tags(&self, state: &ClusterState) {
        let (node, name) = (&self.context.node, self.own_name());
        let own = state.members.get(name);
        let missing = own.map(|member| member.missing_tags(&node.config.tags).join(" "));
        let finding = missing.filter(|it| !it.is_empty()).map(|tags| Finding {
            text: format!("its configuration has the tags {tags}, but the cluster does not"),
            hint: format!(
                "run `pgha-ctl member set {name} {tags}`, or remove them from the configuration"
            ),
        });
        node.findings.warn("tags", finding);
    }

    /// Passes the opened timeline to PostgreSQL. A reload makes every backend reread its files, so
    /// opening is applied only after the held clients have logged in. Closing is applied at once,
    /// as only a delay there could make PostgreSQL give a wrong answer.
    fn apply_opening(&mut self, state: &ClusterState) {
        let opened = opened_timeline(state, self.own_name());
        if self.handled.opened != opened {
            if self.handled.opened.is_some() {
                self.handled.parameters = 0;
            }
            self.handled.opened = opened;
            self.handled.opening_reload_pending = opened.is_some();
        }
        if self.handled.opening_reload_pending && self.local.epochs.gate_open.is_some() {
            self.handled.opening_reload_pending = false;
            self.spawn_task(async {
                tokio::time::sleep(CLIENTS_FIRST_DELAY).await;
                Event::ApplyParameters
            });
        }
    }

    /// Stops leaving out cluster parameters whose value has changed. This member's own parameters
    /// are unaffected.
    fn prune_left_out(&mut self, state: &ClusterState) {
        let name = self.me.name.clone();
        let is_unchanged = |parameter: &String, left_out: &RejectedParameter| {
            let given = state.parameter_of(&name, parameter);
            given.is_some_and(|(_, value)| value == left_out.value)
        };
        self.local
            .host
            .left_out
            .retain(|name, one| is_unchanged(name, one));
        let own = &self.local.host.own_parameters;
        self.left_out
            .retain(|name, one| own.contains_key(name) || is_unchanged(name, one));
    }

    /// Retries the left-out parameters: an operator may have provided the file or memory that
    /// PostgreSQL lacked.
    pub(super) fn retry_left_out(&self) {
        let Some(worker) = self.worker.clone().filter(|_| !self.left_out.is_empty()) else {
            return;
        };
        let (events, reloading) = (self.events(), Arc::clone(&self.reloading));
        tokio::spawn(async move {
            let starts = worker.exclusive().await.retry_left_out().await;
            let _ = events.send(match starts {
                true => Event::LeftOutUsable,
                false => Event::ApplyParameters,
            });
            drop(reloading);
        });
    }

    fn write_access(&self, state: &ClusterState) {
        let Some(worker) = &self.worker else {
            return;
        };
        let (context, events, state) = (Arc::clone(&self.context), self.events(), state.clone());
        let (reloading, runtime) = (Arc::clone(&self.reloading), Handle::current());
        // Write outside the loop: the lease is not renewed while the loop waits for a slow disk.
        worker.queue_access_write(move |server| {
            let findings = &context.node.findings;
            findings.set("rules for logins", ineffective_lines(&state));
            findings.set("postgres.hba", server.local_hba_finding());
            findings.set(
                "addresses of clients",
                server.client_address_finding(&state),
            );
            findings.warn("reject rules", server.late_reject_finding(&state));
            match server.write_access(&state) {
                // The reload reads the access rules as well.
                Ok(true) => drop(events.send(Event::ApplyParameters)),
                Ok(false) => {}
                Err(error) => {
                    tracing::error!(%error, "could not write pg_hba.conf");
                    runtime.spawn(async move {
                        tokio::time::sleep(RETRY_DELAY).await;
                        let _ = events.send(Event::WriteAccess);
                    });
                }
            }
            drop(reloading);
            context.node.wake.wake();
        });
    }

    fn apply_parameters(&self, state: &ClusterState) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        let state = state.clone();
        let running = matches!(self.local.tree, Tree::Standby { .. } | Tree::Primary { .. });
        let (events, context) = (self.events.0.clone(), Arc::clone(&self.context));
        let reloading = running.then(|| Arc::clone(&self.reloading));
        tokio::spawn(async move {
            worker.wait_for_access_writes().await;
            let mut exclusive = worker.exclusive().await;
            let ineffective = exclusive.set_parameters(&state).await;
            context.node.findings.set("settings", ineffective);
            if !running {
                return;
            }
            let outcome = exclusive.reload().await;
            // Other tasks must not wait for the exclusive session during the pause.
            drop(exclusive);
            match outcome {
                Ok((pending, rejected)) => {
                    context.node.findings.warn("parameters", rejected);
                    context.node.findings.attempted(RELOAD, None::<String>);
                    drop(reloading);
                    let _ = events.send(Event::Reloaded(pending));
                }
                Err(error) => {
                    // This happens briefly at every start, and a slow start shows in the member's
                    // state.
                    if let Some(SessionError::Refused(_) | SessionError::Starting(_)) =
                        error.downcast_ref()
                    {
                        tracing::debug!(%error, "reload deferred until PostgreSQL accepts connections");
                    } else {
                        context.node.findings.attempted(RELOAD, Some(error));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    let _ = events.send(Event::ApplyParameters);
                }
            }
        });
    }
}

fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    // Never 0, which stands for "nothing seen yet".
    hasher.finish() | 1
}
