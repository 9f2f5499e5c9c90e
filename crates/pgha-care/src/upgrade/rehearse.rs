//! A rehearsal: this member converts a copy of its data, examines it, and throws it away.

use std::sync::Arc;

use anyhow::Context as _;
use pgha_node::context::Context;
use pgha_postgres::SessionOptions;
use pgha_postgres::twins::{Plan, Role, Statement};
use pgha_proto::v1;
use tokio::time::Instant;

use super::check::{fits, free_site, programs};
use super::door::{Behind, Door};
use super::in_place::analyze_roughly;
use super::site::{Say, Site};

/// The planners of two versions count a little differently. A plan is worse if it costs so many times as much.
const WORSE_BY: f64 = 2.0;
/// And at least so much more: about that many pages.
const WORSE_MIN: f64 = 10.0;

/// Ends early once `unwanted` does.
pub async fn rehearse(
    context: &Arc<Context>,
    major: u32,
    say: &Say<'_>,
    unwanted: impl Future<Output = ()>,
) -> anyhow::Result<v1::Rehearsal> {
    let site = free_site(context).await?;
    let outcome = tokio::select! {
        outcome = run(&site, major, say) => outcome,
        () = unwanted => Err(anyhow::anyhow!("it was cancelled")),
    };
    site.clear().await.and(outcome)
}

async fn run(site: &Site<'_>, major: u32, say: &Say<'_>) -> anyhow::Result<v1::Rehearsal> {
    let (to, own) = (programs(site, major)?, site.own_session().await?);
    let mut report = v1::Rehearsal {
        member: site.server.config.name.to_string(),
        data_bytes: fits(site, &own).await?,
        ..v1::Rehearsal::default()
    };
    let statements = costly_statements(site).await?;
    let (mut steps, mut began) = (Vec::new(), Instant::now());
    let mut done = |name: &str| {
        let ms = u64::try_from(
            std::mem::replace(&mut began, Instant::now())
                .elapsed()
                .as_millis(),
        )
        .unwrap_or(u64::MAX);
        steps.push(v1::RehearsedStep {
            name: name.to_owned(),
            ms,
        });
        ms
    };
    let mut copy = site.copy_own(&Role::Standby(None), say).await?;
    done("copy");
    let known = statements.as_deref().unwrap_or_default();
    say(format!("it plans {} statements", known.len()));
    let before = plans(known, copy.options()).await;
    done("plans before");
    say(format!(
        "pg_upgrade converts the copy to PostgreSQL {major}"
    ));
    site.convert(&mut copy, &to).await?;
    let twin = site.start(&to, &Role::Subscriber(0), &own).await?;
    let session = twin.session().await?;
    analyze_roughly(&session, &to).await?;
    report.in_place_ms = done("pg_upgrade");
    say("it gathers statistics for the planner".to_owned());
    session.analyze_all(None).await?;
    done("statistics");
    let after = plans(known, twin.options()).await;
    done("plans after");
    say("it checks the indexes".to_owned());
    if let Some((count, damaged)) = session.check_indexes().await? {
        (report.indexes, report.damaged_indexes) = (Some(u32::try_from(count)?), damaged);
    }
    done("indexes");
    let planned = known.iter().zip(before).zip(after);
    // What the present version cannot plan without its values, or without its temporary tables, says nothing.
    let planned: Vec<_> = planned
        .filter_map(|((statement, before), after)| {
            Some((
                statement,
                before.ok().filter(|plan| !plan.is_of_catalogs)?,
                after,
            ))
        })
        .collect();
    report.planned = statements
        .is_some()
        .then_some(u32::try_from(planned.len())?);
    report.worse_plans = planned.into_iter().filter_map(worse).collect();
    Ok(v1::Rehearsal { steps, ..report })
}

/// Each member counts its own statements, and the primary has most of them.
async fn costly_statements(site: &Site<'_>) -> anyhow::Result<Option<Vec<Statement>>> {
    let state = site.state();
    let primary = &state.primary().context("there is no primary")?.node;
    let major = site.server.installation().version.major;
    let door = Door::open(site.context, site.server, (primary, Behind::Data), major)?;
    Ok(door.session().await?.costly_statements().await?)
}

async fn plans(statements: &[Statement], options: &SessionOptions) -> Vec<Result<Plan, String>> {
    let mut plans = Vec::new();
    for statement in statements {
        plans.push(
            statement
                .plan(options)
                .await
                .map_err(|error| error.to_string()),
        );
    }
    plans
}

fn worse(
    (statement, before, after): (&Statement, Plan, Result<Plan, String>),
) -> Option<v1::WorsePlan> {
    let (cost_after, plan_after) = match after {
        Ok(after) if after.cost < (before.cost * WORSE_BY).max(before.cost + WORSE_MIN) => {
            return None;
        }
        Ok(after) => (Some(after.cost), after.steps),
        Err(error) => (None, error),
    };
    Some(v1::WorsePlan {
        database: statement.database.clone(),
        statement: statement.text.clone(),
        cost_before: before.cost,
        plan_before: before.steps,
        cost_after,
        plan_after,
    })
}
