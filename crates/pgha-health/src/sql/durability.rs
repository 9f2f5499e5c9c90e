//! Finds what can expose a commit outside the cluster before the replicas have it: logical
//! replication and `pgha_commits`.

use std::time::Duration;

use pgha_core::decide::is_member_slot;
use pgha_data::config::quote_identifier;
use pgha_postgres::session::logical::OBJECT_NAME;
use pgha_postgres::session::{Session, SessionError};

/// A permanent replication slot that serves no member, major upgrade or initial table copy.
#[derive(Clone, Debug, Default)]
pub struct ConsumerSlot {
    /// The slot's name.
    pub name: String,
    /// False for a physical slot.
    pub is_logical: bool,
    /// It retains WAL, and neither a consumer nor slot synchronization advances it.
    pub is_unused: bool,
    /// PostgreSQL has invalidated it.
    pub is_lost: bool,
    /// Whether PostgreSQL synchronizes it to the replicas. `None` before version 17, where pgha
    /// copies declared slots.
    pub fails_over: Option<bool>,
    /// Its consumer waits for the synchronous members.
    pub is_held_back: bool,
}

/// A user-defined subscription.
#[derive(Clone, Debug, Default)]
pub struct Subscription {
    /// The subscription's name.
    pub name: String,
    /// The database that it writes to.
    pub database: String,
    /// Its `synchronous_commit` option, as it was typed.
    pub synchronous_commit: String,
}

/// The users' slots and subscriptions on one server.
#[derive(Clone, Debug, Default)]
pub struct ExternalReplication {
    /// Sorted by name.
    pub slots: Vec<ConsumerSlot>,
    /// Sorted by name.
    pub subscriptions: Vec<Subscription>,
}

/// Lists the users' slots and subscriptions in all databases.
pub async fn external_replication(
    session: &Session,
    limit: Duration,
) -> Result<ExternalReplication, SessionError> {
    let (failover, synced) = match session.version().major {
        17.. => ("failover", "synced"),
        _ => ("false", "false"),
    };
    let slots = format!(
        "SELECT slot_name, slot_type = 'logical' AS logical, restart_lsn IS NOT NULL AND NOT (active OR {synced}) AS unused, \
         {failover} AND current_setting('sync_replication_slots', true) = 'on' AS fails_over, \
         {failover} AND current_setting('synchronized_standby_slots', true) ~ 'pgha_t' AS held_back, \
         wal_status = 'lost' AS lost \
         FROM pg_replication_slots WHERE NOT temporary AND slot_name !~ '^({OBJECT_NAME}|pg_[0-9]+_sync_)' ORDER BY 1"
    );
    let subscriptions = format!(
        "SELECT subname, datname, subsynccommit FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
         WHERE NOT starts_with(subname, '{OBJECT_NAME}') ORDER BY 1, 2"
    );
    let mut found = ExternalReplication::default();
    let rows = session
        .prepared_rows(("pgha_consumer_slots", &slots), limit)
        .await?;
    for row in rows.iter() {
        found.slots.push(ConsumerSlot {
            name: row.required("slot_name")?,
            is_logical: row.flag("logical"),
            is_unused: row.flag("unused"),
            is_lost: row.flag("lost"),
            fails_over: (session.version().major >= 17).then(|| row.flag("fails_over")),
            is_held_back: row.flag("held_back"),
        });
    }
    found.slots.retain(|slot| !is_member_slot(&slot.name));
    let rows = session
        .prepared_rows(("pgha_subscriptions", &subscriptions), limit)
        .await?;
    for row in rows.iter() {
        found.subscriptions.push(Subscription {
            name: row.required("subname")?,
            database: row.required("datname")?,
            synchronous_commit: row.required("subsynccommit")?,
        });
    }
    Ok(found)
}

/// Makes a subscription wait for the synchronous standbys before it confirms changes to its
/// publisher.
pub async fn make_synchronous(
    session: &Session,
    subscription: &Subscription,
    limit: Duration,
) -> Result<(), SessionError> {
    let name = quote_identifier(&subscription.name)?;
    let sql = format!(
        "SET lock_timeout = '1s'; ALTER SUBSCRIPTION {name} SET (synchronous_commit = 'on')"
    );
    let visited = session
        .connect_to_database(&subscription.database, limit)
        .await?;
    visited.query(&sql, limit).await.map(drop)
}

/// Returns true if `database` has the `pgha_commits.status()` of release 0.3.0, which ignores
/// synchronous standbys.
pub async fn has_outdated_commit_status(
    session: &Session,
    database: &str,
    limit: Duration,
) -> Result<bool, SessionError> {
    let sql = "SELECT 1 FROM pg_proc WHERE proname = 'status' AND pronamespace = to_regnamespace('pgha_commits') \
               AND strpos(prosrc, 'synchronous_standby_names') = 0";
    let visited = session.connect_to_database(database, limit).await?;
    Ok(visited.value(sql, limit).await?.is_some())
}
