//! A shadow instance that is a physical standby of the subscriber's, so that the other version has
//! replicas right from the cutover.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_core::Lsn;
use pgha_core::major_upgrade::ShadowState;
use pgha_data::Installation;
use pgha_node::postgres::own_copy;
use pgha_postgres::job::{CloneOptions, JobOptions};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_postgres::session::logical::NAME;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::time::{Instant, sleep};

use crate::policy::WAL_AHEAD;
use crate::shadow::{Role, Twin};
use crate::sql;
use crate::tunnel::{self, Behind, Door};
use crate::worker::{Duty, handover, lasting};

const LOOK: Duration = Duration::from_millis(100);
const LOOK_AT_THE_END: Duration = Duration::from_millis(3);
/// A shadow that makes no progress for this long while its source answers lacks WAL or has
/// diverged.
const DETACHED_MAX: Duration = Duration::from_secs(20);

pub(crate) fn is_standby_slot(name: &str) -> bool {
    name.starts_with(&format!("{NAME}_for_"))
}

/// Creates this member's slot on the server behind the tunnel, and returns the role of a standby
/// that streams from it.
pub(crate) async fn role(duty: &Duty<'_>, door: &Door, source: &Session) -> anyhow::Result<Role> {
    let own = duty.own_report().context("it is no member")?;
    let slot = format!("{NAME}_for_{}", own.raft_id);
    sql::publish::make_twin_slot(source, &slot).await?;
    Ok(Role::Standby(Some((door.primary_conninfo()?, Some(slot)))))
}

/// Clones the server behind the tunnel.
pub(crate) async fn copy_through(
    duty: &Duty<'_>,
    door: &Door,
    programs: &Installation,
    directory: &Path,
) -> anyhow::Result<()> {
    let site = duty.site;
    let own = own_copy(site.server, &site.state())?;
    let job = JobOptions {
        host: door.options.socket_dir.display().to_string(),
        port: tunnel::PORT,
        user: SIDECAR_ROLE.to_owned(),
        require_tls: false,
        ..own.job
    };
    let wal_like = Some(site.data_dir().to_owned());
    let options = CloneOptions {
        job,
        wal_like,
        ..own
    };
    let say = |text| duty.say(text);
    site.copy(programs, directory, options, &say).await
}

/// Runs the standby. Returns only with an error.
pub(crate) async fn run(duty: &Duty<'_>, running: &mut Option<Twin>) -> anyhow::Result<()> {
    let (site, upgrade) = (duty.site, &duty.upgrade);
    let programs = site.programs(upgrade.other).map_err(lasting)?;
    let wanted = loop {
        match duty.lead().and_then(|lead| lead.system_identifier) {
            Some(wanted) => break wanted,
            None => duty.is(
                ShadowState::Building,
                format!("it waits for {}", upgrade.subscriber),
            ),
        }
        sleep(LOOK).await;
    };
    let (door, mut source) = duty.enter(Behind::Twin).await?;
    let role = role(duty, &door, &source).await?;
    if site.identifier(&programs) != Some(wanted) {
        site.clear().await?;
        copy_through(duty, &door, &programs, &site.directory()).await?;
    }
    let twin = match site.start(&programs, &role, &source).await {
        Ok(twin) => running.insert(twin),
        Err(error) => return give_up(duty, error).await,
    };
    let session = twin.session().await?;
    sql::publish::drop_slots_that(&session, |_| true).await?;
    duty.has(site.identifier(&programs));
    loop {
        tokio::select! {
            _ = duty.primary_stops() => {}
            Err(error) = watch(duty, (&door, &mut source), twin, &session) => {
                return if error.is::<Detached>() { give_up(duty, error).await } else { Err(error) };
            }
        }
        tokio::select! {
            () = duty.primary_goes_on() => {}
            Err(error) = holds(duty, &session) => return Err(error),
        }
    }
}

/// Deletes the shadow instance, so that the next attempt re-clones it.
async fn give_up(duty: &Duty<'_>, error: anyhow::Error) -> anyhow::Result<()> {
    duty.is(ShadowState::Building, format!("{error:#}"));
    duty.primary_goes_on().await;
    duty.site.clear().await?;
    Err(error)
}

#[derive(Debug, thiserror::Error)]
#[error("it cannot stream, and copies its twin anew")]
pub(crate) struct Detached;

/// Reports whether the standby keeps up, meaning that it has replayed everything its source had one
/// poll ago.
pub(crate) async fn watch(
    duty: &Duty<'_>,
    (door, source): (&Door, &mut Session),
    twin: &mut Twin,
    session: &Session,
) -> anyhow::Result<Infallible> {
    let (mut prepared, mut moved) = (None, (Lsn::ZERO, Instant::now()));
    loop {
        let handover = handover(&duty.site.state());
        let lead = duty.lead().map(|lead| lead.state);
        // A standby flushes pages only up to the last replayed checkpoint, so the subscriber has to
        // checkpoint first.
        if handover != prepared
            && (duty.upgrade.in_place || lead == handover.map(ShadowState::Ready))
        {
            session.checkpoint(CHECKPOINT_TIMEOUT).await?;
            prepared = handover;
        }
        let look = async {
            if source.is_closed() {
                *source = door.session().await?;
            }
            anyhow::Ok(source.position().await?)
        };
        let end = look.await;
        duty.pause(twin).await?;
        let now = session.position().await?;
        match end {
            Ok(end) => {
                let lag = now.bytes_behind(end);
                let keeps_up = lag == 0 && sql::limits::streams(session).await?;
                if keeps_up || now != moved.0 {
                    moved = (now, Instant::now());
                }
                // A huge lag means that the subscriber's WAL has skipped ahead.
                if moved.1.elapsed() > DETACHED_MAX || lag > WAL_AHEAD / 2 {
                    bail!(Detached);
                }
                duty.keeps_up((!keeps_up).then_some(lag), prepared);
            }
            // The source may be stopping for this cutover.
            Err(_) if duty.site.state().cutover_in_progress().is_some() => {}
            Err(error) => {
                moved.1 = Instant::now();
                duty.is(ShadowState::Building, format!("it waits: {error:#}"));
            }
        }
    }
}

/// Reports the end of the standby's WAL once streaming from the subscriber has stopped.
pub(crate) async fn holds(duty: &Duty<'_>, session: &Session) -> anyhow::Result<Infallible> {
    loop {
        sleep(LOOK_AT_THE_END).await;
        // The subscriber sends its last WAL before it stops, and stops before it reports the
        // cutover proof.
        if !sql::limits::streams(session).await? {
            duty.is(
                ShadowState::Holds(session.position().await?),
                "it has stopped with the lead".to_owned(),
            );
        }
    }
}
