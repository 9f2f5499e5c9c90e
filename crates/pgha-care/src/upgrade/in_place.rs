//! The change for data that logical replication cannot carry. The lead's twin is a physical standby until the primary has stopped,
//! and is converted while clients wait. The data that served stays as it is, so it goes on where that fails.

use anyhow::Context as _;
use pgha_core::upgrade::{Seal, TwinState};
use pgha_postgres::session::logical::Prevents;
use pgha_postgres::twins::{Role, Twin};
use pgha_postgres::{Installation, Session};

use super::door::Behind;
use super::duty::{Duty, Lasting, lasting};
use super::lead::pass_primary;
use super::seal::{own_end, replays, sealed};
use super::site::Site;
use super::standby;

/// Rows of each table that are read for its first statistics, in units of 300.
const ROUGH: u32 = 5;

pub(super) async fn run(duty: &Duty<'_>, running: &mut Option<Twin>) -> anyhow::Result<()> {
    let (site, upgrade) = (&duty.site, &duty.upgrade);
    let programs = site.programs(upgrade.other).map_err(lasting)?;
    let (door, mut primary) = duty.enter(Behind::Data).await?;
    let mut obstacles = primary.obstacles().await?.into_iter();
    if let Some(obstacle) = obstacles.find(|obstacle| obstacle.prevents != Prevents::Replication) {
        return Err(Lasting(obstacle.text).into());
    }
    site.clear().await?;
    let role = standby::role(duty, &door, &primary).await?;
    pass_primary(duty, &primary).await?;
    let copy = running.insert(site.copy_own(&role, &|text| duty.say(text)).await?);
    let session = copy.session().await?;
    let revoke = tokio::select! {
        revoke = duty.primary_stops() => revoke,
        Err(error) = standby::watch(duty, (&door, &mut primary), copy, &session) => return Err(error),
    };
    duty.say(format!(
        "pg_upgrade converts the copy to PostgreSQL {}, and clients wait",
        upgrade.other
    ));
    let seal = seal(duty, (copy, session), &programs, revoke)
        .await
        .map_err(lasting)?;
    duty.is(
        TwinState::Sealed(seal),
        "it was converted too late".to_owned(),
    );
    std::future::pending().await
}

async fn seal(
    duty: &Duty<'_>,
    (copy, session): (&mut Twin, Session),
    programs: &Installation,
    revoke: u64,
) -> anyhow::Result<Seal> {
    let (timeline, end) = own_end(duty, revoke).await?;
    // Without the last WAL the copy would wait for it as long as the clients do.
    let replayed = tokio::time::timeout(super::site::ANSWER_MAX, replays(&session, end)).await;
    replayed.context("the copy lacks the last WAL of the primary")??;
    let has = convert(&duty.site, copy, programs).await?;
    sealed(duty, programs, revoke, (timeline, has))
}

/// All that clients wait for. Returns the position of the cluster's data before which the twin has every commit.
pub(super) async fn convert(
    site: &Site<'_>,
    copy: &mut Twin,
    programs: &Installation,
) -> anyhow::Result<pgha_core::Lsn> {
    let has = site.convert(copy, programs).await?;
    // PostgreSQL 18 keeps the statistics of the planner.
    if programs.version.major < 18 {
        let own = site.own_session().await?;
        let mut twin = site.start(programs, &Role::Subscriber(0), &own).await?;
        twin.session().await?.analyze_all(Some(ROUGH)).await?;
        twin.stop().await?;
    }
    Ok(has)
}
