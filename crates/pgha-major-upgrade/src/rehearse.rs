//! Rehearses a major upgrade: this member runs it without the cutover, examines the result, and
//! deletes it.
//!
//! While it follows the primary, the rehearsal is registered as an upgrade in the cluster's state,
//! so the primary cleans up even if this member fails.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use pgha_core::major_upgrade::{RowCheck, ShadowState, Stage, Upgrade};
use pgha_core::text::human_bytes;
use pgha_core::{ClusterState, Level, Lsn};
use pgha_data::Installation;
use pgha_node::context::Node;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use crate::catalogs::SavedCatalogs;
use crate::check::{fits, free_site, of_primary, programs};
use crate::in_place::analyze_roughly;
use crate::plans::Plans;
use crate::replies::{comparison, millis};
use crate::shadow::{self, Role, Statement, Twin};
use crate::subscriber::Lead;
use crate::tunnel::{Behind, Door};
use crate::work_dir::{ANSWER_MAX, Site};
use crate::worker::Duty;
use crate::{policy, rollback_trial, sql};

/// What the subscriber reports to end a rehearsal.
pub(crate) const OVER: &str = "the rehearsal is over";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What to rehearse.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RehearsalOptions {
    pub major: u32,
    /// How long to follow the primary. Zero rehearses an upgrade in place.
    pub follow: Duration,
    pub rows: RowCheck,
}

/// Runs a rehearsal, unless it is cancelled first. `register` adds it to the cluster's state.
pub(crate) async fn rehearse(
    node: &Arc<Node>,
    options: RehearsalOptions,
    say: &ProgressFn<'_>,
    register: impl Future<Output = anyhow::Result<()>>,
    unwanted: impl Future<Output = ()>,
) -> anyhow::Result<v1::Rehearsal> {
    let site = free_site(node).await?;
    let mut rehearsal = Rehearsal {
        site: &site,
        to: programs(&site, options.major)?,
        options,
        say,
        report: v1::Rehearsal::default(),
        step_began: Instant::now(),
        statements: None,
        plans: None,
    };
    let outcome = tokio::select! {
        outcome = Box::pin(rehearsal.run(register)) => outcome,
        () = unwanted => Err(anyhow!("it was cancelled")),
    };
    let outcome = site.clear().await.and(outcome).map(|()| rehearsal.report);
    let mut states = site.joined.raft.state();
    drop(site);
    say("cleaning up".to_owned());
    let is_own = |it: &Upgrade| it.rehearsal && it.subscriber == node.config.name;
    states
        .wait_for(|view| !view.state.upgrade.as_ref().is_some_and(is_own))
        .await?;
    outcome
}

struct Rehearsal<'a> {
    site: &'a Site<'a>,
    to: Installation,
    options: RehearsalOptions,
    say: &'a ProgressFn<'a>,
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
        let site = self.site;
        self.report.member = site.server.config.name.to_string();
        self.report.data_bytes = fits(site, &site.own_session().await?).await?;
        let twin = if self.ask_primary().await? {
            register.await?;
            self.run_online().await?
        } else {
            self.build().await?.0
        };
        if let Some(plans) = self.plans.take() {
            plans.compare(twin.options(), &mut self.report).await;
        }
        self.end_step("plans after");
        (self.say)("it checks the indexes".to_owned());
        let session = twin.session().await?;
        if let Some((count, damaged)) = shadow::examine::check_indexes(&session).await? {
            (self.report.indexes, self.report.damaged_indexes) =
                (Some(u32::try_from(count)?), damaged);
        }
        self.end_step("indexes");
        if !self.options.follow.is_zero() {
            self.report.rollback = Some(rollback_trial::run(site, &session, self.say).await?);
            self.end_step("rollback");
        }
        Ok(())
    }

    /// Fetches the costliest statements from the primary, which has most of them. Returns true if
    /// the rehearsal can follow the primary.
    async fn ask_primary(&mut self) -> anyhow::Result<bool> {
        let (site, state) = (self.site, self.site.state());
        let primary = &state.primary().context("there is no primary")?.node;
        let major = site.server.installation().version.major;
        let door = Door::open(site.node, site.server, (primary, Behind::Data), major)?;
        let (primary, mut check) = (door.session().await?, v1::VersionCheck::default());
        self.statements = shadow::examine::costly_statements(&primary).await?;
        if self.options.follow.is_zero() || state.level < Level::FOURTH {
            return Ok(false);
        }
        let own = state.members.get(&site.node.config.name);
        ensure!(
            own.is_none_or(|it| it.tags.apply_delay_ms == 0),
            "it has an apply_delay, and cannot follow the primary: choose another member with --on"
        );
        of_primary(site, &primary, &mut check).await?;
        for obstacle in &check.obstacles_of_replication {
            (self.say)(format!("cannot follow the primary: {obstacle}"));
        }
        self.step_began = Instant::now();
        Ok(check.obstacles_of_replication.is_empty() && check.needs.is_empty())
    }

    /// Clones and converts the data. Also returns the position before which the shadow has every
    /// commit.
    async fn build(&mut self) -> anyhow::Result<(Twin, Lsn)> {
        let (site, say, major) = (self.site, self.say, self.options.major);
        let mut copy = site.copy_own(&Role::Standby(None), say).await?;
        self.end_step("copy");
        if let Some(statements) = self.statements.take() {
            say(format!("it plans {} statements", statements.len()));
            self.plans = Some(Plans::of(statements, copy.options()).await);
        }
        self.end_step("plans before");
        say(format!(
            "pg_upgrade converts the copy to PostgreSQL {major}"
        ));
        let end = copy.promote().await?;
        // The rollback trial starts this clone with an apply worker, which would consume the
        // changes of a user's subscription.
        if let Some(obstacle) = sql::obstacles::obstacles_of_server(&copy.session().await?)
            .await?
            .pop()
        {
            bail!(obstacle.text);
        }
        let catalogs = SavedCatalogs::read(&copy.session().await?, site.pairing(major)).await?;
        site.convert(&mut copy, &self.to).await?;
        let twin = site
            .start(&self.to, &Role::Subscriber(0), &site.own_session().await?)
            .await?;
        let session = twin.session().await?;
        analyze_roughly(&session, &self.to).await?;
        let converting = self.end_step("pg_upgrade");
        say("comparing the catalogs".to_owned());
        let (report, comparing) = (catalogs.compare(&session).await?, self.end_step("catalogs"));
        self.report.comparison = Some(comparison(report, comparing));
        self.report.in_place_ms = millis(converting + comparing);
        say("it gathers statistics for the planner".to_owned());
        sql::subscribe::analyze_all(&session, None).await?;
        self.end_step("statistics");
        Ok((twin, end))
    }

    /// The part during which the primary's schema is frozen.
    async fn run_online(&mut self) -> anyhow::Result<Twin> {
        let mut states = self.site.joined.raft.state();
        let applied = timeout(
            ANSWER_MAX,
            states.wait_for(|view| view.state.upgrade.is_some()),
        )
        .await;
        let upgrade = applied
            .ok()
            .and_then(|view| view.ok()?.state.upgrade.clone());
        let duty = Duty::new(
            self.site,
            upgrade.context("this member lags behind the Raft leader")?,
        );
        let why_ended = |state: &ClusterState| match state.upgrade.as_ref().map(|it| &it.stage) {
            Some(Stage::Preparing) => None,
            Some(Stage::Ending { why }) => Some(why.clone()),
            _ => Some(OVER.to_owned()),
        };
        let twin = tokio::select! {
            twin = self.build_and_follow(&duty) => twin,
            why = duty.until(why_ended) => Err(anyhow!(why)),
        };
        duty.is(ShadowState::Failed, OVER.to_owned());
        twin
    }

    async fn build_and_follow(&mut self, duty: &Duty<'_>) -> anyhow::Result<Twin> {
        let (lead, primary) = Lead::open(duty).await?;
        let slots_begin = lead.publish(&primary, self.say).await?;
        self.end_step("publish");
        let (twin, from) = self.build().await?;
        ensure!(
            from >= slots_begin,
            "the copy ends at {from}, before the slots begin at {slots_begin}"
        );
        let mut twin = lead.subscribe(twin, &primary, from).await?;
        let carrier = lead.follow(&twin).await?;
        let watcher = primary.visit(primary.database(), ANSWER_MAX).await?;
        let examine = async {
            self.report.following = Some(self.measure(&lead, &primary, from).await?);
            self.end_step("follow");
            let report = lead
                .verifier(&carrier)
                .compare(self.options.rows, self.say)
                .await?;
            self.report.comparison = Some(comparison(report, self.end_step("compare")));
            anyhow::Ok(())
        };
        tokio::select! {
            examined = examine => examined?,
            Err(error) = lead.watch(watcher, &mut twin, &carrier) => return Err(error),
        }
        carrier.into_inner().take_changes(false).await?;
        Ok(twin)
    }

    /// Compares the rate at which the primary writes WAL with the rate at which the shadow applies
    /// it.
    async fn measure(
        &self,
        lead: &Lead<'_>,
        primary: &Session,
        from: Lsn,
    ) -> anyhow::Result<v1::Following> {
        // The WAL senders first read the WAL that the clone already has.
        let backlog_end = primary.position().await?;
        while lead.confirmed() <= from && lead.confirmed() < backlog_end {
            (self.say)("following the primary: waiting for the first change".to_owned());
            sleep(POLL_INTERVAL / 10).await;
        }
        let (from, mut least_lag) = (lead.confirmed(), u64::MAX);
        let (began, first, limit) = (
            Instant::now(),
            primary.position().await?,
            self.options.follow,
        );
        loop {
            let end = primary.position().await?;
            sleep(POLL_INTERVAL).await;
            let (confirmed, time) = (lead.confirmed().clamp(from.min(end), end), began.elapsed());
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
            (self.say)(format!(
                "following the primary: {} of {} s, lag {}",
                time.as_secs(),
                limit.as_secs(),
                human_bytes(lag)
            ));
        }
    }
}
