//! Warns if PostgreSQL admits more sessions than the guard can suspend within the lease.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::Finding;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;

use crate::HealthMonitor;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: &str = "SELECT pg_catalog.current_setting('max_connections')";

/// Polls until the process exits.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    sessions: watch::Receiver<Option<Arc<Session>>>,
) {
    loop {
        tick::next(POLL_INTERVAL).await;
        let session = sessions.borrow().clone();
        let Some((session, joined)) = session.zip(monitor.node.joined()) else {
            continue;
        };
        let value = session.value(MAX_CONNECTIONS, STATEMENT_TIMEOUT).await;
        let Some(count) = value.ok().flatten().and_then(|it| it.parse().ok()) else {
            continue;
        };
        let lease = joined.raft.state().borrow().state.settings.lease();
        // The lease of the only voter does not lapse.
        let needed = lease
            .lease_ms_needed(count)
            .filter(|_| !joined.grants.is_unbounded());
        let finding = needed.map(|needed| Finding {
            text: format!(
                "max_connections = {count} allows more sessions than pgha can fence in time with \
                 lease_ms={}, so a direct connection could still write after a failover",
                lease.lease_ms()
            ),
            hint: format!(
                "run `pgha-ctl settings set lease_ms={needed}`, or lower max_connections"
            ),
        });
        monitor.node.findings.warn("fencing time", finding);
    }
}
