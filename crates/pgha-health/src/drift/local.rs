//! Keeps this member's profile current.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::Lsn;
use pgha_core::report::Finding;
use pgha_core::text::single_line;
use pgha_node::context::Event;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_proto::v1;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use super::profile::{self, ServerInfo};
use crate::checks::join_truncated;
use crate::sql::inventory::Inventory;
use crate::{HealthMonitor, sql};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between catalog scans as a multiple of the last scan's duration, clamped to
/// `SCAN_INTERVAL_MIN` and `SCAN_INTERVAL_MAX`.
const SCAN_INTERVAL_FACTOR: u32 = 50;
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Rescan at this interval even without new WAL, because configuration files name libraries too.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A restart or a dropped database explains fewer failures in a row.
const FAILURES_MIN: u32 = 3;
const TABLES_SHOWN: usize = 10;

/// When the catalogs were last read.
struct CatalogScan {
    at: Instant,
    pause: Duration,
    position: Option<Lsn>,
}

/// Polls until the process exits. While PostgreSQL is down, its last results stay in effect.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    session: watch::Receiver<Option<Arc<Session>>>,
) {
    let (mut server, mut last, mut failures) = (ServerInfo::default(), None, 0);
    loop {
        let session = session
            .borrow()
            .clone()
            .filter(|_| monitor.node.is_serving());
        if let Some(session) = session {
            let error = refresh(&monitor, &session, &mut server, &mut last)
                .await
                .err();
            failures = error.as_ref().map_or(0, |_| failures + 1);
            let warning = error.filter(|_| failures >= FAILURES_MIN).map(|error| Finding {
                text: format!("could not check that this host has the files that the databases need: {error:#}"),
                hint: "check that a superuser can connect to each database; until then, this \
                       member is the last choice for promotion".to_owned(),
            });
            monitor.node.findings.warn_unchecked("catalog", warning);
        }
        if let Ok(profile) = profile::read(&monitor, server.clone()).await {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&profile);
            monitor.checks.profile.send_replace(profile);
            monitor.node.send(Event::Profile(hash));
        }
        monitor
            .checks
            .unlogged
            .send_replace(unlogged(&server.inventory));
        tick::next(POLL_INTERVAL).await;
    }
}

async fn refresh(
    monitor: &HealthMonitor,
    session: &Session,
    server: &mut ServerInfo,
    last: &mut Option<CatalogScan>,
) -> anyhow::Result<()> {
    server.parameters = sql::inventory::takeover_parameters(session, STATEMENT_TIMEOUT).await?;
    server.version = Some(session.version());
    let joined = monitor
        .node
        .joined()
        .context("this member has not joined a cluster")?;
    let position = (joined.published.borrow().report.as_ref()).and_then(|it| it.replayed);
    let is_due = last.as_ref().is_none_or(|last| {
        let pause = if last.position == position {
            SCAN_INTERVAL_MAX
        } else {
            last.pause
        };
        last.at.elapsed() >= pause
    });
    if !is_due {
        return Ok(());
    }
    let (view, reports) = (
        joined.raft.state().borrow().clone(),
        joined.latest_reports(),
    );
    let primary = reports
        .primary(&view)
        .and_then(|name| reports.report(&name));
    let slots = primary.iter().flat_map(|report| report.logical.values());
    let plugins: Vec<_> = slots.map(|(_, plugin)| plugin.clone()).collect();
    let began = Instant::now();
    server.inventory = sql::inventory::inventory(session, &plugins, STATEMENT_TIMEOUT).await?;
    *last = Some(CatalogScan {
        at: began,
        pause: (began.elapsed() * SCAN_INTERVAL_FACTOR).clamp(SCAN_INTERVAL_MIN, SCAN_INTERVAL_MAX),
        position,
    });
    Ok(())
}

/// This member's profile and unlogged tables. `read` reads the catalogs first.
pub(crate) async fn profile_reply(
    monitor: &HealthMonitor,
    read: bool,
) -> anyhow::Result<v1::SurveyReply> {
    let (profile, unlogged) = match monitor.node.server.as_ref().filter(|_| read) {
        Some(local) => {
            let session = Session::connect(&local.session_options(), STATEMENT_TIMEOUT).await?;
            let mut server = ServerInfo::default();
            refresh(monitor, &session, &mut server, &mut None).await?;
            let unlogged = unlogged(&server.inventory);
            (profile::read(monitor, server).await?, unlogged)
        }
        None => (
            monitor.checks.profile.borrow().clone(),
            monitor.checks.unlogged.borrow().clone(),
        ),
    };
    Ok(v1::SurveyReply {
        profile: serde_json::to_string(&profile)?,
        unlogged,
        ..Default::default()
    })
}

fn unlogged(inventory: &Inventory) -> Option<String> {
    let names = inventory.unlogged.iter().map(|name| single_line(name));
    let names = join_truncated(names, TABLES_SHOWN, ", ");
    (!names.is_empty())
        .then(|| format!("a failover or switchover empties these unlogged tables: {names}"))
}
