//! In-place major upgrade, for data that logical replication cannot handle. Each shadow instance is
//! a physical standby until the primary has stopped. While clients wait, the subscriber runs
//! `pg_upgrade` on its shadow, and the others reproduce the result from its [`catalog_archive`]. The live
//! data stays untouched, and resumes service if the upgrade fails.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::Lsn;
use pgha_core::major_upgrade::{CutoverProof, ShadowState, ShadowTask};
use pgha_data::files::blocking_io;
use pgha_data::{ControlData, Installation};
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::time::{Instant, sleep, timeout};

use crate::catalog_archive::{self, Before, Stop};
use crate::catalogs::SavedCatalogs;
use crate::cutover::{own_end, replays, sealed};
use crate::shadow::{Role, Twin};
use crate::sql::{self, Prevents};
use crate::standby;
use crate::subscriber::pass_primary;
use crate::tunnel::{self, Behind, Door};
use crate::work_dir::{ANSWER_MAX, Site, parcel_of};
use crate::worker::{Duty, Lasting, lasting};

/// Rows of each table that are read for its first statistics, in units of 300.
const ROUGH: u32 = 5;
const LOOK: Duration = Duration::from_millis(10);
/// Clients wait for another member as long as the conversion took, and at least this long. A member
/// that is late re-clones afterwards.
const REPEAT_MIN: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    duty: &Duty<'_>,
    task: ShadowTask,
    running: &mut Option<Twin>,
) -> anyhow::Result<()> {
    let (site, upgrade) = (duty.site, &duty.upgrade);
    let programs = site.programs(upgrade.other).map_err(lasting)?;
    let (door, mut primary) = duty.enter(Behind::Data).await?;
    let mut obstacles = sql::obstacles::obstacles_of_server(&primary)
        .await?
        .into_iter();
    if let Some(obstacle) = obstacles.find(|obstacle| obstacle.prevents != Prevents::Replication) {
        return Err(Lasting(obstacle.text).into());
    }
    site.clear().await?;
    let role = standby::role(duty, &door, &primary).await?;
    let copy = running.insert(copy(duty, (&door, &primary), &role).await?);
    let session = copy.session().await?;
    let revoke = tokio::select! {
        revoke = duty.primary_stops() => revoke,
        Err(error) = standby::watch(duty, (&door, &mut primary), copy, &session) => return Err(error),
    };
    drop(door);
    if task == ShadowTask::Follow {
        let Err(error) = follow(duty, (copy, session), &programs).await;
        return Err(lasting(error));
    }
    duty.say(format!(
        "pg_upgrade converts the copy to PostgreSQL {}, and clients wait",
        upgrade.other
    ));
    let seal = seal(duty, (copy, session), &programs, revoke)
        .await
        .map_err(lasting)?;
    duty.is(
        ShadowState::Proven(seal),
        "it is converted, and waits for the exchange".to_owned(),
    );
    std::future::pending().await
}

/// Clones this member's own data, or the primary's if this member is delayed or stopped and would
/// keep all others waiting.
async fn copy(
    duty: &Duty<'_>,
    (door, primary): (&Door, &Session),
    role: &Role,
) -> anyhow::Result<Twin> {
    let (site, say) = (duty.site, |text| duty.say(text));
    let own = site.state().members.remove(&site.node.config.name);
    if own.is_some_and(|own| own.tags.apply_delay_ms > 0 || own.tags.stopped) {
        let programs = site.server.installation();
        standby::copy_through(duty, door, &programs, &site.copy_directory()).await?;
        return site.start_copy(role, &say).await;
    }
    pass_primary(duty, primary).await?;
    site.copy_own(role, &say).await
}

/// Lets the clone replay the primary's WAL to `end`, and flush its pages.
async fn stop_at(site: &Site<'_>, copy: &Session, end: Lsn) -> anyhow::Result<Stop> {
    // A clone that lacks the last WAL would keep waiting for it, and so would the clients.
    let replayed = timeout(ANSWER_MAX, replays(copy, end)).await;
    replayed.context("the copy lacks the last WAL of the primary")??;
    let end = copy.position().await?;
    copy.checkpoint(CHECKPOINT_TIMEOUT).await?;
    let programs = site.server.installation();
    let control = blocking_io(|| ControlData::read(&programs, &site.copy_directory()))?;
    Ok(Stop {
        timeline: control.timeline,
        checkpoint: control.checkpoint,
        end,
    })
}

async fn seal(
    duty: &Duty<'_>,
    (twin, session): (&mut Twin, Session),
    programs: &Installation,
    revoke: u64,
) -> anyhow::Result<CutoverProof> {
    let site = duty.site;
    let (timeline, end) = own_end(duty, revoke).await?;
    let stop = stop_at(site, &session, end).await?;
    let before = blocking_io(|| Before::note(&site.copy_directory(), stop))?;
    let has = twin.promote().await?;
    let catalogs =
        SavedCatalogs::read(&twin.session().await?, site.pairing(programs.version.major)).await?;
    site.convert(twin, programs).await?;
    site.remove_copy().await?;
    blocking_io(|| before.pack(&site.directory(), &parcel_of(site.server)))?;
    let own = site.own_session().await?;
    *twin = site.start(programs, &Role::Subscriber(0), &own).await?;
    duty.has(site.identifier(programs));
    analyze_roughly(&twin.session().await?, programs).await?;
    duty.say("comparing the catalogs".to_owned());
    let report = catalogs.compare(&twin.session().await?).await?;
    ensure!(report.is_equal(), "{}", report.summary());
    tracing::info!(text = report.summary(), "compared both versions");
    duty.say("it is converted, and clients wait for its replicas".to_owned());
    while duty.awaits_standby() {
        sleep(LOOK).await;
    }
    twin.stop().await?;
    sealed(duty, programs, revoke, (timeline, has))
}

/// Gathers rough statistics while clients wait. PostgreSQL 18 keeps those of the former version.
pub(crate) async fn analyze_roughly(twin: &Session, programs: &Installation) -> anyhow::Result<()> {
    if programs.version.major < 18 {
        sql::subscribe::analyze_all(twin, Some(ROUGH)).await?;
    }
    Ok(())
}

/// Turns the clone into a standby of the subscriber's shadow instance, and reports its progress.
async fn follow(
    duty: &Duty<'_>,
    (twin, session): (&mut Twin, Session),
    programs: &Installation,
) -> anyhow::Result<Infallible> {
    let (lead, began) = (&duty.upgrade.subscriber, Instant::now());
    duty.say(format!("it waits for pg_upgrade on {lead}"));
    while duty.lead().and_then(|it| it.system_identifier).is_none() {
        sleep(LOOK).await;
    }
    duty.say(format!("it links its files as {lead} has"));
    let limit = began.elapsed().max(REPEAT_MIN);
    let repeated = timeout(limit, repeat(duty, (twin, session), programs)).await;
    let late = || format!("it did not follow {lead} within {} s", limit.as_secs());
    let (_door, session) = repeated.with_context(late)??;
    // The subscriber stops its shadow on this report, and sends its last WAL only to standbys that
    // are streaming.
    duty.has(duty.site.identifier(programs));
    tokio::select! {
        held = standby::holds(duty, &session) => held,
        error = stays_behind(duty) => Err(error),
    }
}

/// Returns an error if this standby has missed the subscriber's last WAL. That shadow does not
/// start again, so clients would wait in vain.
async fn stays_behind(duty: &Duty<'_>) -> anyhow::Error {
    loop {
        let lead = duty.lead().map(|lead| lead.state);
        sleep(ANSWER_MAX).await;
        if let Some(ShadowState::Proven(seal)) = lead
            && !matches!(duty.state(), ShadowState::Holds(end) if end >= seal.end.1)
        {
            return anyhow::anyhow!("it lacks the last WAL of {}", duty.upgrade.subscriber);
        }
    }
}

async fn repeat(
    duty: &Duty<'_>,
    (twin, session): (&mut Twin, Session),
    programs: &Installation,
) -> anyhow::Result<(Door, Session)> {
    let (site, parcel) = (duty.site, parcel_of(duty.site.server));
    tunnel::fetch_parcel(site.node, &duty.upgrade.subscriber, &parcel).await?;
    let stop = stop_at(
        site,
        &session,
        blocking_io(|| catalog_archive::stop_of(&parcel))?.end,
    )
    .await?;
    twin.stop().await?;
    site.unpack(stop).await?;
    let (door, source) = duty.enter(Behind::Twin).await?;
    let role = standby::role(duty, &door, &source).await?;
    *twin = site.start(programs, &role, &source).await?;
    let session = twin.session().await?;
    while !sql::limits::streams(&session).await? {
        sleep(LOOK).await;
    }
    Ok((door, session))
}
