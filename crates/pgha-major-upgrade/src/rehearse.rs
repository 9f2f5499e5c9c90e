//! Rehearses a major upgrade: this member runs it without the cutover, examines the result, and
//! deletes it.
//!
//! While it follows the primary, the rehearsal is registered as an upgrade in the cluster's state,
//! so the primary cleans up even if this member fails.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use pgha_core::major_upgrade::{AcceptedDifferences, RowCheck, ShadowState, Stage, Upgrade};
use pgha_core::text::human_bytes;
use pgha_core::{ClusterState, Lsn};
use pgha_data::Installation;
use pgha_node::context::Node;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use crate::catalogs::SavedCatalogs;
use crate::check::{acquire_work_dir, check_primary, ensure_space_for_clone, target_binaries};
use crate::in_place::analyze_roughly;
use crate::plans::Plans;
use crate::replies::{comparison, millis};
use crate::shadow::{self, Shadow, ShadowRole, Statement};
use crate::subscriber::Subscriber;
use crate::tunnel::{Tunnel, TunnelTarget};
use crate::work_dir::{QUERY_TIMEOUT, WorkDir};
use crate::worker::Worker;
use crate::{policy, rollback_trial, sql};

/// What the subscriber reports to end a rehearsal.
pub(crate) const OVER: &str = "the rehearsal has ended";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What to rehearse.
#[derive(Clone, Debug)]
pub(crate) struct RehearsalOptions {
    pub major: u32,
    /// How long to follow the primary. Zero rehearses an upgrade in place.
    pub follow: Duration,
    pub rows: RowCheck,
    pub accepted: AcceptedDifferences,
}

/// Runs a rehearsal, unless it is cancelled first. `register` adds it to the cluster's state.
pub(crate) async fn rehearse(
    node: &Arc<Node>,
    options: RehearsalOptions,
    on_progress: &ProgressFn<'_>,
    register: impl Future<Output = anyhow::Result<()>>,
    cancelled: impl Future<Output = ()>,
) -> anyhow::Result<v1::Rehearsal> {
    let work_dir = acquire_work_dir(node).await?;
    let mut rehearsal = Rehearsal {
        work_dir: &work_dir,
        to: target_binaries(&work_dir, options.major)?,
        options,
        on_progress,
        report: v1::Rehearsal::default(),
        step_began: Instant::now(),
        statements: None,
        plans: None,
    };
    let outcome = tokio::select! {
        outcome = Box::pin(rehearsal.run(register)) => outcome,
        () = cancelled => Err(anyhow!("the rehearsal was cancelled")),
    };
    let outcome = work_dir
        .clear()
        .await
        .and(outcome)
        .map(|()| rehearsal.report);
    let mut states = work_dir.joined.raft.state();
    drop(work_dir);
    on_progress("cleaning up".to_owned());
    let is_own = |it: &Upgrade| it.rehearsal && it.subscriber == node.config.name;
    states
        .wait_for(|view| !view.state.upgrade.as_ref().is_some_and(is_own))
        .await?;
    outcome
}

struct Rehearsal<'a> {
    work_dir: &'a WorkDir<'a>,
    to: Installation,
    options: RehearsalOptions,
    on_progress: &'a ProgressFn<'a>,
    report: v1::Rehearsal,
    step_began: Instant,
    /// None without `pg_stat_statements`.
    statements: Option<Vec<Statement>>,
    plans: Option<Plans>,
}

impl Rehearsal<'_> {
    fn end_step(&mut self, name: &str) -> Duration {
        let time = std::mem::replace(&mut self.step_began, Instant::now()).elapsed();
        self.report.steps.push(v1::RehearsedStep {
            name: name.to_owned(),
            ms: millis(time),
        });
        time
    }

    async fn run(
        &mut self,
        register: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let work_dir = self.work_dir;
        self.report.member = work_dir.server.config.name.to_string();
        self.report.data_bytes =
            ensure_space_for_clone(work_dir, &work_dir.own_session().await?).await?;
        let shadow = if self.inspect_primary().await? {
            register.await?;
            self.run_online().await?
        } else {
            self.build().await?.0
        };
        if let Some(plans) = self.plans.take() {
            plans.compare(shadow.options(), &mut self.report).await;
        }
        self.end_step("plans after");
        (self.on_progress)("checking indexes".to_owned());
        let session = shadow.session().await?;
        if let Some((count, corrupt)) = shadow::examine::check_indexes(&session).await? {
            (self.report.indexes, self.report.damaged_indexes) =
                (Some(u32::try_from(count)?), corrupt);
        }
        self.end_step("indexes");
        if !self.options.follow.is_zero() {
            self.report.rollback =
                Some(rollback_trial::run(work_dir, &session, self.on_progress).await?);
            self.end_step("rollback");
        }
        Ok(())
    }

    /// Fetches the costliest statements from the primary, which has most of them. Returns true if
    /// the rehearsal can follow the primary.
    async fn inspect_primary(&mut self) -> anyhow::Result<bool> {
        let (work_dir, state) = (self.work_dir, self.work_dir.state());
        let primary = &state.primary().context("there is no primary")?.node;
        let major = work_dir.server.installation().version.major;
        let tunnel = Tunnel::open(
            work_dir.node,
            work_dir.server,
            (primary, TunnelTarget::Data),
            major,
        )?;
        let (primary, mut check) = (tunnel.session().await?, v1::VersionCheck::default());
        self.statements = shadow::examine::costly_statements(&primary).await?;
        if self.options.follow.is_zero() {
            return Ok(false);
        }
        let own = state.members.get(&work_dir.node.config.name);
        ensure!(
            own.is_none_or(|it| it.tags.apply_delay_ms == 0),
            "this member has an apply_delay and cannot keep up with the primary: choose another member with --on"
        );
        check_primary(work_dir, &primary, &mut check).await?;
        for obstacle in &check.obstacles_of_replication {
            (self.on_progress)(format!("cannot replicate from the primary: {obstacle}"));
        }
        self.step_began = Instant::now();
        Ok(check.obstacles_of_replication.is_empty() && check.needs.is_empty())
    }

    /// Clones and converts the data. Also returns the position before which the shadow has every
    /// commit.
    async fn build(&mut self) -> anyhow::Result<(Shadow, Lsn)> {
        let (work_dir, on_progress, major) = (self.work_dir, self.on_progress, self.options.major);
        let mut clone = work_dir
            .clone_local(&ShadowRole::Standby(None), on_progress)
            .await?;
        self.end_step("copy");
        if let Some(statements) = self.statements.take() {
            on_progress(format!("planning {} statements", statements.len()));
            self.plans = Some(Plans::collect(statements, clone.options()).await);
        }
        self.end_step("plans before");
        on_progress(format!(
            "upgrading the clone to PostgreSQL {major} with pg_upgrade"
        ));
        let end = clone.promote().await?;
        // The rollback trial starts this clone with an apply worker, which would consume the
        // changes of a user's subscription.
        if let Some(obstacle) = sql::obstacles::server_obstacles(&clone.session().await?)
            .await?
            .pop()
        {
            bail!(obstacle.text);
        }
        let catalogs =
            SavedCatalogs::read(&clone.session().await?, work_dir.pairing(major)).await?;
        work_dir.convert(&mut clone, &self.to).await?;
        let shadow = work_dir
            .start(
                &self.to,
                &ShadowRole::Subscriber(0),
                &work_dir.own_session().await?,
            )
            .await?;
        let session = shadow.session().await?;
        analyze_roughly(&session, &self.to).await?;
        let converting = self.end_step("pg_upgrade");
        on_progress("comparing the catalogs".to_owned());
        let (mut report, comparing) =
            (catalogs.compare(&session).await?, self.end_step("catalogs"));
        report.accept(&self.options.accepted);
        self.report.comparison = Some(comparison(report, comparing));
        self.report.in_place_ms = millis(converting + comparing);
        on_progress("collecting planner statistics".to_owned());
        sql::subscribe::analyze_all(&session, None).await?;
        self.end_step("statistics");
        Ok((shadow, end))
    }

    /// The part during which the primary's schema is frozen.
    async fn run_online(&mut self) -> anyhow::Result<Shadow> {
        let mut states = self.work_dir.joined.raft.state();
        let applied = timeout(
            QUERY_TIMEOUT,
            states.wait_for(|view| view.state.upgrade.is_some()),
        )
        .await;
        let upgrade = applied
            .ok()
            .and_then(|view| view.ok()?.state.upgrade.clone());
        let worker = Worker::new(
            self.work_dir,
            upgrade.context("this member lags behind the Raft leader")?,
        );
        let why_ended = |state: &ClusterState| match state.upgrade.as_ref().map(|it| &it.stage) {
            Some(Stage::Preparing) => None,
            Some(Stage::Ending { why }) => Some(why.clone()),
            _ => Some(OVER.to_owned()),
        };
        let shadow = tokio::select! {
            shadow = self.build_and_follow(&worker) => shadow,
            why = worker.wait_for(why_ended) => Err(anyhow!(why)),
        };
        worker.set_state(ShadowState::Failed, OVER.to_owned());
        shadow
    }

    async fn build_and_follow(&mut self, worker: &Worker<'_>) -> anyhow::Result<Shadow> {
        let (subscriber, primary) = Subscriber::open(worker).await?;
        let slots_begin = subscriber
            .publish(&primary, self.options.rows, self.on_progress)
            .await?;
        self.end_step("publish");
        let (shadow, from) = self.build().await?;
        ensure!(
            from >= slots_begin,
            "the clone's WAL ends at {from}, before the replication slots start at {slots_begin}"
        );
        let mut shadow = subscriber.subscribe(shadow, &primary, from).await?;
        let catalog_sync = subscriber.follow(&shadow).await?;
        let watcher = primary
            .connect_to_database(primary.database(), QUERY_TIMEOUT)
            .await?;
        let examine = async {
            self.report.following = Some(self.measure(&subscriber, &primary, from).await?);
            self.end_step("follow");
            let report = subscriber
                .verifier(&catalog_sync)
                .compare(self.options.rows, self.on_progress)
                .await?;
            self.report.comparison = Some(comparison(report, self.end_step("compare")));
            anyhow::Ok(())
        };
        tokio::select! {
            examined = examine => examined?,
            Err(error) = subscriber.watch(watcher, &mut shadow, &catalog_sync) => return Err(error),
        }
        catalog_sync
            .into_inner()
            .set_subscriptions_enabled(false)
            .await?;
        Ok(shadow)
    }

    /// Compares the rate at which the primary writes WAL with the rate at which the shadow applies
    /// it.
    async fn measure(
        &self,
        subscriber: &Subscriber<'_>,
        primary: &Session,
        from: Lsn,
    ) -> anyhow::Result<v1::Following> {
        // The WAL senders first read the WAL that the clone already has.
        let backlog_end = primary.position().await?;
        while subscriber.confirmed() <= from && subscriber.confirmed() < backlog_end {
            (self.on_progress)("following the primary: waiting for the first change".to_owned());
            sleep(POLL_INTERVAL / 10).await;
        }
        let (from, mut least_lag) = (subscriber.confirmed(), u64::MAX);
        let (began, first, limit) = (
            Instant::now(),
            primary.position().await?,
            self.options.follow,
        );
        loop {
            let end = primary.position().await?;
            sleep(POLL_INTERVAL).await;
            let (confirmed, time) = (
                subscriber.confirmed().clamp(from.min(end), end),
                began.elapsed(),
            );
            let (written, applied, lag) = (
                first.bytes_behind(end),
                from.bytes_behind(confirmed),
                confirmed.bytes_behind(end),
            );
            // A single sample may fall into a burst.
            if time >= limit / 2 {
                least_lag = least_lag.min(lag);
            }
            if time >= limit {
                return Ok(v1::Following {
                    ms: millis(time),
                    written_bytes: written,
                    applied_bytes: applied,
                    lag_bytes: lag,
                    keeps_up: policy::keeps_up(time.as_secs(), written, applied, least_lag),
                });
            }
            (self.on_progress)(format!(
                "following the primary: {} of {} s, lag {}",
                time.as_secs(),
                limit.as_secs(),
                human_bytes(lag)
            ));
        }
    }
}
