//! Keeps this member's profile current.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::report::Finding;
use pgha_core::text::single_line;
use pgha_data::pages::databases_with_unlogged_relations;
use pgha_node::context::Event;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_proto::v1;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use super::profile::{self, ServerInfo};
use crate::checks::join_truncated;
use crate::sql::inventory::Catalogs;
use crate::{HealthMonitor, sql};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between catalog scans as a multiple of the last scan's duration, but at least
/// `PAUSE_PER_DATABASE` for each database in it.
const SCAN_INTERVAL_FACTOR: u32 = 50;
const PAUSE_PER_DATABASE: Duration = Duration::from_secs(5);
/// Rescan at this interval even without new WAL, because configuration files name libraries too.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A restart or a dropped database explains fewer failures in a row.
const FAILURES_MIN: u32 = 3;
const TABLES_SHOWN: usize = 10;

/// The catalogs, with the start of the last scan and the pause after it.
#[derive(Default)]
struct CatalogScan {
    catalogs: Catalogs,
    last: Option<(Instant, Duration)>,
}

/// Polls until the process exits. While PostgreSQL is down, its last results stay in effect.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    session: watch::Receiver<Option<Arc<Session>>>,
) {
    let (mut server, mut scan, mut failures) = (ServerInfo::default(), CatalogScan::default(), 0);
    loop {
        let session = session
            .borrow()
            .clone()
            .filter(|_| monitor.node.is_serving());
        if let Some(session) = session {
            let error = refresh(&monitor, &session, &mut server, &mut scan)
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
        let profile = profile::read(&monitor, server.clone()).await;
        let step = "compare this host's files with those of the other members";
        monitor
            .node
            .findings
            .attempted_minor(step, profile.as_ref().err());
        if let Ok(profile) = profile {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&profile);
            monitor.checks.profile.send_replace(profile);
            monitor.node.send(Event::Profile(hash));
        }
        monitor
            .checks
            .unlogged
            .send_replace(unlogged(&server.inventory.unlogged));
        tick::next(POLL_INTERVAL).await;
    }
}

async fn refresh(
    monitor: &HealthMonitor,
    session: &Session,
    server: &mut ServerInfo,
    scan: &mut CatalogScan,
) -> anyhow::Result<()> {
    server.parameters = sql::inventory::takeover_parameters(session, STATEMENT_TIMEOUT).await?;
    server.version = Some(session.version());
    let joined = monitor
        .node
        .joined()
        .context("this member has not joined a cluster")?;
    let position = (joined.published.borrow().report.as_ref()).and_then(|it| it.replayed);
    let is_due = scan.last.is_none_or(|(at, pause)| {
        at.elapsed() >= SCAN_INTERVAL_MAX
            || at.elapsed() >= pause && !scan.catalogs.are_current(position)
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
    let (began, catalogs) = (Instant::now(), &mut scan.catalogs);
    // After a failure, the next poll tries again.
    scan.last = None;
    let visits = catalogs
        .refresh(session, position, STATEMENT_TIMEOUT)
        .await?;
    server.inventory =
        sql::inventory::inventory(session, catalogs, &plugins, STATEMENT_TIMEOUT).await?;
    let least = PAUSE_PER_DATABASE * u32::try_from(visits)?;
    scan.last = Some((began, least.max(began.elapsed() * SCAN_INTERVAL_FACTOR)));
    Ok(())
}

/// This member's profile and unlogged tables.
pub(crate) async fn profile_reply(
    monitor: &HealthMonitor,
    request: &v1::SurveyRequest,
) -> anyhow::Result<v1::SurveyReply> {
    let read = request.read_profile();
    let (profile, unlogged) = match monitor.node.server.as_ref().filter(|_| read) {
        Some(local) if request.only_unlogged => {
            let session = Session::connect(&local.session_options(), STATEMENT_TIMEOUT).await?;
            let (data_dir, major) = (local.layout.data_dir.clone(), session.version().major);
            let list = move || databases_with_unlogged_relations(&data_dir, major);
            let databases = tokio::task::spawn_blocking(list).await??;
            let names = sql::inventory::unlogged_in(&session, databases, STATEMENT_TIMEOUT).await?;
            (monitor.checks.profile.borrow().clone(), unlogged(&names))
        }
        Some(local) => {
            let session = Session::connect(&local.session_options(), STATEMENT_TIMEOUT).await?;
            let mut server = ServerInfo::default();
            refresh(monitor, &session, &mut server, &mut CatalogScan::default()).await?;
            let unlogged = unlogged(&server.inventory.unlogged);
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

fn unlogged(names: &BTreeSet<String>) -> Option<String> {
    let names = names.iter().map(|name| single_line(name));
    let names = join_truncated(names, TABLES_SHOWN, ", ");
    (!names.is_empty())
        .then(|| format!("a failover or switchover empties these unlogged tables: {names}"))
}
