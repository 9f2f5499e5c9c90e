//! The subscriber: the shadow instance that applies the primary's changes by logical replication.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::Lsn;
use pgha_core::major_upgrade::{FormerData, ShadowState};
use pgha_data::Installation;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::session::logical::{Database, is_own_slot};
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::catalog_sync::Carrier;
use crate::consumers::{Marks, Seen};
use crate::cutover::seal;
use crate::policy::{head_start, ids_are_ahead};
use crate::shadow::{Role, Twin};
use crate::sql::{self, Prevents};
use crate::standby::is_standby_slot;
use crate::tunnel::{Behind, Door};
use crate::verify::Verifier;
use crate::work_dir::ANSWER_MAX;
use crate::worker::{Duty, Lasting, handover, is_lasting, lasting};

/// Interval between checks of roles and large objects.
const CARRY: Duration = Duration::from_secs(2);

/// Runs the subscriber. Returns `Ok` if a cutover did not complete and the shadow instance has to
/// start again.
pub(crate) async fn run(duty: &Duty<'_>, running: &mut Option<Twin>) -> anyhow::Result<()> {
    let (site, upgrade) = (duty.site, &duty.upgrade);
    let (lead, primary) = Lead::open(duty).await?;
    let twin = match &upgrade.former {
        Some(former) => lead.open_way_back(former, &primary).await?,
        None => match lead.resume(&primary).await {
            Some(twin) => twin,
            None => lead.build(&primary).await?,
        },
    };
    let twin = match is_ahead(&twin.session().await?, &primary).await? {
        true => running.insert(twin),
        false => running.insert(lead.skip_ahead(twin, &primary).await?),
    };
    let mut carrier = lead.follow(twin).await?;
    duty.has(site.identifier(&lead.programs));
    let verifier = lead.verifier(&carrier);
    let revoke = tokio::select! {
        revoke = duty.primary_stops() => revoke,
        Err(error) = lead.watch(primary, twin, &carrier) => return Err(error),
        never = lead.consumers.keep_looking(duty, &lead.door) => match never {},
        never = verifier.serve() => match never {},
    };
    let confirmed = lead.confirmed();
    let (consumers, began) = (lead.consumers.get(), Instant::now());
    let sealed = tokio::select! {
        sealed = seal(duty, (twin, &lead.programs), carrier.get_mut(), revoke, (confirmed, &consumers)) => sealed,
        () = duty.primary_goes_on() => Err(anyhow::anyhow!("it took longer than clients may wait")),
    };
    match sealed {
        Ok(seal) => {
            tracing::info!(
                "PostgreSQL {} has every commit, and has stopped in {:.2} s",
                upgrade.other,
                began.elapsed().as_secs_f32()
            );
            duty.is(
                ShadowState::Proven(seal),
                "it has every commit, and waits for the exchange".to_owned(),
            );
        }
        Err(error) if error.is::<Lasting>() => return Err(error),
        Err(error) => {
            tracing::warn!(
                "PostgreSQL {} does not take over now: {error:#}",
                upgrade.other
            );
            duty.is(ShadowState::Unproven(revoke), format!("{error:#}"));
        }
    }
    duty.primary_goes_on().await;
    Ok(())
}

/// Waits until a clone of this member's data would start after the primary's current position.
/// Returns that position.
pub(crate) async fn pass_primary(duty: &Duty<'_>, primary: &Session) -> anyhow::Result<Lsn> {
    let now = primary.position().await?;
    // A standby's base backup starts at the last checkpoint that it has replayed.
    primary.checkpoint(CHECKPOINT_TIMEOUT).await?;
    let (own, end) = (duty.site.own_session().await?, primary.position().await?);
    while own.position().await? < end {
        duty.say("it waits for its own PostgreSQL to catch up".to_owned());
        sleep(Duration::from_millis(100)).await;
    }
    Ok(now)
}

async fn is_ahead(twin: &Session, primary: &Session) -> anyhow::Result<bool> {
    Ok(ids_are_ahead(
        sql::snapshot::next_transaction_id(twin).await?,
        sql::snapshot::next_transaction_id(primary).await?,
    ))
}

pub(crate) struct Lead<'a> {
    duty: &'a Duty<'a>,
    door: Door,
    programs: Installation,
    databases: Vec<Database>,
    consumers: Seen,
}

impl<'a> Lead<'a> {
    /// Opens the tunnel to the primary. Also returns a session with it.
    pub(crate) async fn open(duty: &'a Duty<'a>) -> anyhow::Result<(Self, Session)> {
        let programs = duty.site.programs(duty.upgrade.other).map_err(lasting)?;
        let (door, primary) = duty.enter(Behind::Data).await?;
        let databases = sql::replicated_databases(&primary).await?;
        Ok((
            Self {
                duty,
                door,
                programs,
                databases,
                consumers: Seen::default(),
            },
            primary,
        ))
    }

    pub(crate) const fn verifier(&'a self, carrier: &'a Mutex<Carrier>) -> Verifier<'a> {
        Verifier {
            duty: self.duty,
            door: &self.door,
            carrier,
        }
    }

    /// The shadow has flushed every commit of the primary before this position.
    pub(crate) fn confirmed(&self) -> Lsn {
        self.door.streams.confirmed(&self.slots())
    }

    /// Enables the subscriptions.
    pub(crate) async fn follow(&self, twin: &Twin) -> anyhow::Result<Mutex<Carrier>> {
        let carrier = Carrier::open(self.duty, (twin, &self.door.options), &self.databases).await?;
        carrier.take_changes(true).await?;
        Ok(Mutex::new(carrier))
    }

    fn slots(&self) -> Vec<String> {
        let slot = |database: &Database| database.slot_for(self.duty.upgrade.other);
        self.databases.iter().map(slot).collect()
    }

    async fn start(&self, primary: &Session) -> anyhow::Result<Twin> {
        for (database, slot) in self.databases.iter().zip(self.slots()) {
            let there = primary.visit(&database.name, ANSWER_MAX).await?;
            self.door.streams.remove_columns(
                &slot,
                sql::publish::published_generated_columns(&there).await?,
            );
        }
        let role = Role::Subscriber(self.databases.len());
        let twin = self.duty.site.start(&self.programs, &role, primary).await?;
        let session = twin.session().await?;
        sql::subscribe::pin_worker_settings(&session).await?;
        // The other slots have no consumer here, and would retain WAL.
        let consumers = sql::consumers::consumers(&session).await?;
        let is_kept =
            |name: &str| is_standby_slot(name) || consumers.iter().any(|it| it.slot == name);
        sql::publish::drop_slots_that(&session, |name| !is_kept(name)).await?;
        Ok(twin)
    }

    async fn is_subscribed(&self, twin: &Twin) -> anyhow::Result<bool> {
        let session = twin.session().await?;
        for database in &self.databases {
            let there = session.visit(&database.name, ANSWER_MAX).await?;
            if !sql::subscribe::is_subscribed(&there, self.duty.upgrade.index).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts the shadow instance of an earlier attempt, if it was built completely.
    async fn resume(&self, primary: &Session) -> Option<Twin> {
        self.duty.site.control(&self.programs)?;
        let twin = self.start(primary).await.ok()?;
        self.is_subscribed(&twin).await.ok()?.then_some(twin)
    }

    /// Freezes the primary's schema and creates its slots. A clone of this member's data then ends
    /// after the returned position.
    pub(crate) async fn publish(
        &self,
        primary: &Session,
        say: &ProgressFn<'_>,
    ) -> anyhow::Result<Lsn> {
        let duty = self.duty;
        say("it prepares the primary".to_owned());
        sql::publish::drop_slots_that(primary, is_own_slot).await?;
        for database in primary.databases().await? {
            sql::publish::guard_schema(
                &primary.visit(&database.name, ANSWER_MAX).await?,
                duty.site.pairing(duty.upgrade.other).dialect,
            )
            .await?;
        }
        let first = self
            .databases
            .first()
            .context("no database admits sessions")?;
        sql::publish::freeze_schemas(primary, first, say).await?;
        let mut obstacles = sql::obstacles::obstacles(primary).await?.into_iter();
        if let Some(obstacle) = obstacles.find(|obstacle| obstacle.prevents != Prevents::InPlace) {
            return Err(Lasting(obstacle.text).into());
        }
        for database in &self.databases {
            let there = primary.visit(&database.name, ANSWER_MAX).await?;
            sql::publish::publish_all(&there, say).await?;
            say(format!(
                "it waits for the transactions that write, to make the slot of database {}",
                database.name
            ));
            sql::publish::make_feed(&there, database, duty.upgrade.other).await?;
        }
        sql::publish::drop_slots_that(primary, |name| name == first.first_slot()).await?;
        pass_primary(duty, primary).await
    }

    async fn build(&self, primary: &Session) -> anyhow::Result<Twin> {
        let (duty, say) = (self.duty, |text| self.duty.say(text));
        duty.forget_twin();
        duty.site.clear().await?;
        let slots_begin = self.publish(primary, &say).await?;
        let mut copy = duty.site.copy_own(&Role::Standby(None), &say).await?;
        say(format!(
            "pg_upgrade converts the copy to PostgreSQL {}",
            duty.upgrade.other
        ));
        let from = copy.promote().await.map_err(lasting)?;
        duty.site
            .convert(&mut copy, &self.programs)
            .await
            .map_err(lasting)?;
        duty.site.remove_copy().await?;
        ensure!(
            from >= slots_begin,
            "the copy ends at {from}, before the slots begin at {slots_begin}"
        );
        let twin = self.start(primary).await?;
        say("it gathers statistics for the planner".to_owned());
        sql::subscribe::analyze_all(&twin.session().await?, None).await?;
        self.subscribe(twin, primary, from).await
    }

    /// Opens the rollback path: this former primary's old data directory subscribes to the changes
    /// since the cutover.
    async fn open_way_back(&self, former: &FormerData, primary: &Session) -> anyhow::Result<Twin> {
        let major = self.duty.upgrade.other;
        if self.duty.site.identifier(&self.programs) != Some(former.system_identifier) {
            let directory = self.duty.site.directory();
            return Err(Lasting(format!(
                "the data of PostgreSQL {major} is not in {} any more",
                directory.display()
            ))
            .into());
        }
        // The primary has these slots from its time as a shadow instance.
        sql::publish::drop_slots_that(primary, is_standby_slot).await?;
        for database in &self.databases {
            sql::subscribe::unsubscribe(&primary.visit(&database.name, ANSWER_MAX).await?).await?;
        }
        let twin = self.start(primary).await?;
        let end = twin.session().await?.position().await?;
        if end < former.end {
            return Err(Lasting(format!(
                "the data of PostgreSQL {major} ends at {end}, and served until {}",
                former.end
            ))
            .into());
        }
        match self.is_subscribed(&twin).await? {
            true => Ok(twin),
            false => self.subscribe(twin, primary, former.since).await,
        }
    }

    /// Moves the shadow's WAL positions and transaction IDs ahead of the primary's. Its standbys
    /// have to re-clone.
    async fn skip_ahead(&self, twin: Twin, primary: &Session) -> anyhow::Result<Twin> {
        let session = twin.session().await?;
        let target = head_start(
            (
                session.position().await?,
                sql::snapshot::next_transaction_id(&session).await?,
            ),
            (
                primary.position().await?,
                sql::snapshot::next_transaction_id(primary).await?,
            ),
        );
        let (consumers, directory) = (
            sql::consumers::consumers(primary).await?,
            self.duty.site.directory(),
        );
        twin.stop_and_skip(&self.programs, &directory, target)
            .await
            .map_err(lasting)?;
        let twin = self.start(primary).await?;
        let session = twin.session().await?;
        for consumer in &consumers {
            sql::consumers::make_slot_like(&session, consumer)
                .await
                .map_err(lasting)?;
        }
        Ok(twin)
    }

    /// Creates the subscriptions of a shadow that has applied no change yet, and has every commit
    /// of the primary before `from`.
    pub(crate) async fn subscribe(
        &self,
        twin: Twin,
        primary: &Session,
        from: Lsn,
    ) -> anyhow::Result<Twin> {
        let (upgrade, twin) = (&self.duty.upgrade, self.skip_ahead(twin, primary).await?);
        let session = twin.session().await?;
        for database in &self.databases {
            let there = session.visit(&database.name, ANSWER_MAX).await?;
            let source = self.door.subscription(&database.name)?;
            sql::subscribe::subscribe(
                &there,
                upgrade.index,
                (&source, &database.slot_for(upgrade.other)),
                from,
            )
            .await?;
        }
        Ok(twin)
    }

    /// Reports whether the shadow keeps up, meaning that it has everything the primary had one poll
    /// ago.
    pub(crate) async fn watch(
        &self,
        primary: Session,
        twin: &mut Twin,
        carrier: &Mutex<Carrier>,
    ) -> anyhow::Result<Infallible> {
        let (duty, slots) = (self.duty, self.slots());
        let (mut primary, mut prepared, mut carry_at) = (primary, None, Instant::now());
        let (mut marks, mut needs_skip) = (Marks::default(), false);
        loop {
            let look = async {
                if primary.is_closed() {
                    primary = self.door.session().await?;
                }
                if let Some(slot) = sql::publish::lost_slot(&primary, &slots).await? {
                    let why = format!(
                        "the primary has dropped the slot {slot}, or its WAL: see max_slot_wal_keep_size, and its room"
                    );
                    return Err(Lasting(why).into());
                }
                let mut carrier = carrier.lock().await;
                needs_skip = !is_ahead(&carrier.first()?.twin, &primary).await?;
                let handover = handover(&duty.site.state()).filter(|_| duty.is_verified());
                if handover.is_some() && handover != prepared {
                    carrier.prepare(duty).await?;
                    prepared = handover;
                } else if Instant::now() >= carry_at {
                    carrier.carry_shared(duty).await?;
                    carry_at = Instant::now() + CARRY;
                }
                let awaited = carrier
                    .carry_consumers(&mut marks, &self.consumers, &primary)
                    .await?;
                ensure!(
                    awaited.is_none(),
                    "the consumer of the slot {} has to confirm what it has read",
                    awaited.unwrap_or_default()
                );
                anyhow::Ok(primary.position().await?)
            };
            let end = look.await;
            duty.pause(twin).await?;
            ensure!(
                !needs_skip,
                "the primary's transaction IDs are about to overtake it"
            );
            if let Some(error) = twin.errors_of_changes().pop() {
                let major = duty.upgrade.other;
                return Err(Lasting(format!(
                    "PostgreSQL {major} cannot take a change of the primary: {error}"
                ))
                .into());
            }
            match end {
                Ok(end) => {
                    let lag = self.confirmed().bytes_behind(end);
                    duty.keeps_up(Some(lag).filter(|lag| *lag > 0), prepared);
                }
                Err(error) if error.is::<Lasting>() => return Err(error),
                // The rollback path cannot be built again, so it waits for an operator's fix.
                Err(error) if is_lasting(&error) && duty.upgrade.former.is_none() => {
                    return Err(error);
                }
                // The primary may be stopping for this cutover.
                Err(_) if duty.site.state().cutover_in_progress().is_some() => {}
                Err(error) => duty.is(ShadowState::Building, format!("it waits: {error:#}")),
            }
        }
    }
}
