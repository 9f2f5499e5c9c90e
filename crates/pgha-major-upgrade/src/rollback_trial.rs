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

use crate::replies::limited;
use crate::shadow::{Role, Twin};
use crate::sql::{self, TrialRows};
use crate::tunnel::{Behind, Door};
use crate::work_dir::{ANSWER_MAX, Site, limits_of_subscriber, place};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the trial. `new` is a session with the converted clone.
pub(crate) async fn run(
    site: &Site<'_>,
    new: &Session,
    progress: &ProgressFn<'_>,
) -> anyhow::Result<v1::RollbackTrial> {
    let (programs, directory) = (site.server.installation(), site.copy_directory());
    blocking_io(|| shadow_directory::reduce_to_catalogs(&directory, programs.version.major))?;
    let mut place = place(site.server);
    place.run_dir.set_file_name("old");
    let limits = limits_of_subscriber(new).await?;
    let mut old = Twin::start(
        &programs,
        (&directory, &place),
        &Role::Subscriber(1),
        &limits,
    )
    .await?;
    sql::subscribe::pin_worker_settings(&old.session().await?).await?;
    sql::publish::drop_slots_that(new, |_| true).await?;
    let door = Door::open(
        site.node,
        site.server,
        (&site.node.config.name, Behind::Twin),
        new.version().major,
    )?;
    let mut trial = v1::RollbackTrial::default();
    for database in sql::replicated_databases(new).await? {
        progress(format!(
            "trying the rollback path: database {}",
            database.name
        ));
        let source = new.visit(&database.name, ANSWER_MAX).await?;
        if let Err(error) = try_database((&source, &door), &mut old, &database, &mut trial).await {
            trial
                .problems
                .push(format!("database {}: {error:#}", database.name));
            break;
        }
    }
    trial.problems = limited(trial.problems);
    Ok(trial)
}

async fn try_database(
    (source, door): (&Session, &Door),
    old: &mut Twin,
    database: &Database,
    trial: &mut v1::RollbackTrial,
) -> anyhow::Result<()> {
    let subscriber = old
        .session()
        .await?
        .visit(&database.name, ANSWER_MAX)
        .await?;
    let major = subscriber.version().major;
    let slot = database.slot_for(major);
    sql::trial::reindex_empty_tables(&subscriber).await?;
    sql::trial::publish_for_trial(source).await?;
    sql::publish::make_feed(source, database, major).await?;
    door.streams.remove_columns(
        &slot,
        sql::publish::published_generated_columns(source).await?,
    );
    sql::subscribe::subscribe(
        &subscriber,
        0,
        (&door.subscription(&database.name)?, &slot),
        source.position().await?,
    )
    .await?;
    sql::subscribe::take_changes(&subscriber, true).await?;
    let mut rows = TrialRows::write(source, &subscriber).await?;
    trial.problems.append(&mut rows.problems);
    let end = source.position().await?;
    while door.streams.confirmed(std::slice::from_ref(&slot)) < end {
        old.runs()?;
        if let Some(error) = old.errors_of_changes().pop() {
            bail!("PostgreSQL {major} cannot apply a change: {error}");
        }
        // Fails if the source has crashed.
        source.position().await?;
        sleep(POLL_INTERVAL).await;
    }
    trial.tables += rows.compare(source, &subscriber).await? as u64;
    trial.problems.append(&mut rows.problems);
    sql::subscribe::unsubscribe(&subscriber).await?;
    Ok(sql::publish::drop_slots_that(source, |name| name == slot).await?)
}
