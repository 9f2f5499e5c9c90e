//! Rehearses the rollback path. The old version, with its catalogs and empty tables, subscribes to
//! the converted clone, in which rows of each table are then written again.

use std::time::Duration;

use anyhow::bail;
use pgha_data::files::blocking_io;
use pgha_data::shadow_directory;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_postgres::session::logical::Database;
use pgha_proto::v1;
use tokio::time::sleep;

use crate::replies::truncated;
use crate::shadow::{Shadow, ShadowRole};
use crate::sql::{self, TrialRows};
use crate::tunnel::{Tunnel, TunnelTarget};
use crate::work_dir::{QUERY_TIMEOUT, WorkDir, limits_of_subscriber, shadow_location};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the trial. `new` is a session with the converted clone.
pub(crate) async fn run(
    work_dir: &WorkDir<'_>,
    new: &Session,
    progress: &ProgressFn<'_>,
) -> anyhow::Result<v1::RollbackTrial> {
    let (binaries, directory) = (work_dir.server.installation(), work_dir.clone_directory());
    blocking_io(|| shadow_directory::reduce_to_catalogs(&directory, binaries.version.major))?;
    let mut location = shadow_location(work_dir.server);
    location.run_dir.set_file_name("old");
    let limits = limits_of_subscriber(new).await?;
    let mut old = Shadow::start(
        &binaries,
        (&directory, &location),
        &ShadowRole::Subscriber(1),
        &limits,
    )
    .await?;
    sql::subscribe::pin_worker_settings(&old.session().await?).await?;
    sql::publish::drop_slots_matching(new, |_| true).await?;
    let tunnel = Tunnel::open(
        work_dir.node,
        work_dir.server,
        (&work_dir.node.config.name, TunnelTarget::Shadow),
        new.version().major,
    )?;
    let mut trial = v1::RollbackTrial::default();
    for database in sql::replicated_databases(new).await? {
        progress(format!(
            "testing the rollback path: database {}",
            database.name
        ));
        let source = new
            .connect_to_database(&database.name, QUERY_TIMEOUT)
            .await?;
        if let Err(error) = try_database((&source, &tunnel), &mut old, &database, &mut trial).await
        {
            trial
                .problems
                .push(format!("database {}: {error:#}", database.name));
            break;
        }
    }
    trial.problems = truncated(trial.problems);
    Ok(trial)
}

async fn try_database(
    (source, tunnel): (&Session, &Tunnel),
    old: &mut Shadow,
    database: &Database,
    trial: &mut v1::RollbackTrial,
) -> anyhow::Result<()> {
    let subscriber = old
        .session()
        .await?
        .connect_to_database(&database.name, QUERY_TIMEOUT)
        .await?;
    let major = subscriber.version().major;
    let slot = database.slot_for(major);
    sql::trial::reindex_empty_tables(&subscriber).await?;
    sql::trial::publish_for_trial(source).await?;
    sql::publish::ensure_publisher_slot(source, database, major).await?;
    tunnel.streams.remove_columns(
        &slot,
        sql::publish::published_generated_columns(source).await?,
    );
    sql::subscribe::subscribe(
        &subscriber,
        0,
        (&tunnel.subscription_conninfo(&database.name)?, &slot),
        source.position().await?,
    )
    .await?;
    sql::subscribe::set_subscription_enabled(&subscriber, true).await?;
    let mut rows = TrialRows::write(source, &subscriber).await?;
    trial.problems.append(&mut rows.problems);
    let end = source.position().await?;
    while tunnel.streams.confirmed(std::slice::from_ref(&slot)) < end {
        old.check_running()?;
        if let Some(error) = old.subscription_errors().pop() {
            bail!("PostgreSQL {major} cannot apply a change: {error}");
        }
        // Fails if the source has crashed.
        source.position().await?;
        sleep(POLL_INTERVAL).await;
    }
    trial.tables += rows.compare(source, &subscriber).await? as u64;
    trial.problems.append(&mut rows.problems);
    sql::subscribe::unsubscribe(&subscriber).await?;
    Ok(sql::publish::drop_slots_matching(source, |name| name == slot).await?)
}
