//! The cutover of a major upgrade: while clients wait, the subscriber has to prove that it has
//! every commit (P14).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::major_upgrade::CutoverProof;
use pgha_core::{Lsn, TimelineId};
use pgha_data::{Installation, commits_between};
use pgha_postgres::Session;
use tokio::time::sleep;

use crate::catalog_sync::Carrier;
use crate::consumers::has_slots;
use crate::shadow::Twin;
use crate::sql::{self, Consumer};
use crate::work_dir::ANSWER_MAX;
use crate::worker::Duty;

const LOOK: Duration = Duration::from_millis(2);
/// Short because clients wait while the WAL of a lagging consumer is read.
const UNREAD_MAX: Duration = Duration::from_millis(200);

/// Verifies that the shadow has every commit of the primary, and stops it. Its subscriptions have
/// confirmed the commits before `confirmed`.
pub(crate) async fn seal(
    duty: &Duty<'_>,
    (twin, programs): (&mut Twin, &Installation),
    carrier: &mut Carrier,
    revoke: u64,
    (confirmed, consumers): (Lsn, &[Consumer]),
) -> anyhow::Result<CutoverProof> {
    let (timeline, end) = own_end(duty, revoke).await?;
    carrier.reopen(duty).await?;
    replays(&carrier.first()?.own, end).await?;
    let (own, data_dir) = (duty.site.server.installation(), duty.site.data_dir());
    let (missing, carried) = tokio::join!(
        commits_between(&own, data_dir, timeline, (confirmed, end), ANSWER_MAX),
        carrier.carry_all(duty),
    );
    let report = carried?;
    ensure!(report.is_equal(), "{}", report.summary());
    let missing = missing
        .with_context(|| format!("pg_waldump could not read the WAL from {confirmed} to {end}"))?;
    ensure!(
        missing == 0,
        "it has the changes up to {confirmed}, and the primary stopped at {end}: its connection was lost in that moment"
    );
    let first = &carrier.first()?.twin;
    let ids = (
        sql::snapshot::next_transaction_id(&carrier.first()?.own).await?,
        sql::snapshot::next_transaction_id(first).await?,
    );
    ensure!(
        ids.0 <= ids.1,
        "transaction IDs would go back from {} to {}",
        ids.0,
        ids.1
    );
    has_slots(consumers, first).await?;
    for consumer in consumers {
        let unread = commits_between(
            &own,
            data_dir,
            timeline,
            (consumer.confirmed, end),
            UNREAD_MAX,
        );
        if unread.await == Some(0) {
            carrier.move_slot(consumer, first.position().await?).await?;
        } else {
            tracing::warn!(
                slot = consumer.slot,
                "the consumer had not confirmed all changes, and may get the last ones twice"
            );
        }
    }
    carrier.take_changes(false).await?;
    twin.stop().await?;
    sealed(duty, programs, revoke, (timeline, end))
}

/// Where the WAL of this member's standby ends, now that it receives no more.
pub(crate) async fn own_end(duty: &Duty<'_>, revoke: u64) -> anyhow::Result<(TimelineId, Lsn)> {
    let mut published = duty.site.joined.published.clone();
    loop {
        let standing = published
            .borrow_and_update()
            .report
            .as_ref()
            .and_then(|report| report.wal_position.clone());
        if let Some(standing) =
            standing.filter(|standing| standing.index == revoke && !standing.former_primary)
        {
            return Ok((standing.position.timeline, standing.position.end));
        }
        published.changed().await?;
    }
}

/// Waits until a standby has replayed its WAL to `end`. Fails if a prepared transaction remains.
pub(crate) async fn replays(standby: &Session, end: Lsn) -> anyhow::Result<()> {
    while standby.position().await? < end {
        sleep(LOOK).await;
    }
    ensure!(
        !sql::obstacles::has_undecided(standby).await?,
        "a transaction was prepared and not committed, which only the version that has prepared it can do: see pg_prepared_xacts"
    );
    Ok(())
}

/// The cutover proof of a shadow instance that has stopped cleanly.
pub(crate) fn sealed(
    duty: &Duty<'_>,
    programs: &Installation,
    revoke: u64,
    has: (TimelineId, Lsn),
) -> anyhow::Result<CutoverProof> {
    let control = duty
        .site
        .control(programs)
        .context("its control file cannot be read")?;
    ensure!(
        control.state == pgha_data::control::ClusterState::ShutDown,
        "it has not stopped cleanly"
    );
    Ok(CutoverProof {
        revoke,
        has,
        system_identifier: control.system_identifier,
        end: (control.timeline, control.checkpoint),
    })
}
