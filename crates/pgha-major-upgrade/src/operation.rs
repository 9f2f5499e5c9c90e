//! Validates major upgrade operations on the Raft leader.

use pgha_core::major_upgrade::{AcceptedDifferences, RowCheck, Stage, Upgrade, UpgradeStep};
use pgha_core::{ClusterState, MemberName};
use pgha_node::context::Joined;
use pgha_node::rpc::Refused;
use pgha_proto::v1;
use pgha_proto::v1::upgrade_postgres::Step as Wanted;

/// The upgrade step for a request, or a refusal with a hint.
pub fn resolve(
    joined: &Joined,
    state: &ClusterState,
    wanted: v1::UpgradePostgres,
) -> Result<UpgradeStep, Refused> {
    let rows = row_check(wanted.rows)?;
    let accepted = AcceptedDifferences::new(wanted.accepted)?;
    let wanted = wanted.step.ok_or("no upgrade step was specified")?;
    let upgrade = state.upgrade.as_ref().filter(|upgrade| upgrade.is_live());
    if state.paused
        && matches!(
            wanted,
            Wanted::Begin(v1::BeginUpgrade {
                rehearsal: false,
                ..
            }) | Wanted::Back(_)
                | Wanted::Cutover(_)
        )
    {
        return Err("the cluster is paused: run `pgha-ctl resume` first".into());
    }
    if let (Wanted::Accept(_), Some(lost)) = (&wanted, &state.lost_rollback) {
        return Ok(UpgradeStep::Accept { index: lost.index });
    }
    let (wanted, upgrade) = match (wanted, upgrade) {
        (Wanted::Begin(begin), _) => return self::begin(joined, state, begin, rows, accepted),
        (_, None) => {
            return Err(
                "no major upgrade is in progress, and no rollback is available: see `pgha-ctl \
                 upgrade postgres`"
                    .into(),
            );
        }
        (wanted, Some(upgrade)) => (wanted, upgrade),
    };
    let Upgrade {
        index,
        serves,
        other,
        ..
    } = *upgrade;
    match (wanted, &upgrade.stage, upgrade.former.is_some()) {
        (Wanted::Cutover(_), ..) if upgrade.deferred => Ok(UpgradeStep::Proceed { index }),
        (Wanted::Cutover(_), ..) => {
            Err("no cutover is deferred: see `pgha-ctl upgrade postgres`".into())
        }
        (Wanted::Back(_), Stage::Switched, true) => Ok(UpgradeStep::Rollback {
            index,
            rows: Some(rows),
            accepted,
        }),
        (Wanted::Accept(_), Stage::Switched, _) => Ok(UpgradeStep::Accept { index }),
        (Wanted::Cancel(_), Stage::Preparing | Stage::Switching, is_rollback) => {
            let why = format!("cancelled; the cluster stays on PostgreSQL {serves}");
            Ok(if is_rollback {
                UpgradeStep::Stay { index, why }
            } else {
                UpgradeStep::End { index, why }
            })
        }
        (_, Stage::Switched, true) => Err(format!(
            "the cutover to PostgreSQL {serves} is already complete: run `pgha-ctl upgrade \
             postgres back` to roll back to {other}, or `accept` to make the upgrade permanent"
        )
        .into()),
        _ => Err(format!(
            "the cutover to PostgreSQL {other} has not happened: wait for it, or run `pgha-ctl \
             upgrade postgres cancel`"
        )
        .into()),
    }
}

/// Fills in the defaults.
pub(crate) fn row_check(wanted: Option<v1::RowCheck>) -> Result<RowCheck, Refused> {
    let (wanted, default) = (wanted.unwrap_or_default(), RowCheck::DEFAULT);
    if wanted.skip {
        return Ok(RowCheck::SKIP);
    }
    let method = wanted.large_tables.map(|word| {
        word.parse()
            .map_err(|why| format!("invalid large_tables {word:?}: {why}"))
    });
    Ok(RowCheck {
        large_tables: method.transpose()?.unwrap_or(default.large_tables),
        large_bytes: wanted.large_bytes.unwrap_or(default.large_bytes),
        bytes_per_second: wanted.bytes_per_second.unwrap_or(default.bytes_per_second),
        transaction_wait_ms: wanted.transaction_wait_ms,
    })
}

fn begin(
    joined: &Joined,
    state: &ClusterState,
    wanted: v1::BeginUpgrade,
    rows: RowCheck,
    accepted: AcceptedDifferences,
) -> Result<UpgradeStep, Refused> {
    if rows == RowCheck::SKIP {
        return Err(
            "only a rollback can skip the row comparison: use --large-tables to compare less data"
                .into(),
        );
    }
    if state.upgrade.is_some() {
        return Err(
            "a major upgrade is already in progress: see `pgha-ctl upgrade postgres`".into(),
        );
    }
    if state.source.is_some() {
        return Err(
            "a standby cluster must run the same version as its source: upgrade the source, then re-clone this cluster"
                .into(),
        );
    }
    if wanted.to <= wanted.from || state.major.is_some_and(|major| major != wanted.from) {
        return Err(format!(
            "PostgreSQL {} is not newer than the running version: specify a later version with --to",
            wanted.to
        )
        .into());
    }
    let record = state.primary().filter(|record| record.opened);
    let primary = &record
        .ok_or("no member is accepting writes: see `pgha-ctl status`")?
        .node;
    let reports = joined.latest_reports();
    let targets = reports.view(state);
    // Prefer a replica, because the subscriber's shadow instance does most of the work.
    let replica = || {
        state
            .data_members()
            .map(|(name, _)| name)
            .find(|name| targets.check_ready(name, None).is_ok())
    };
    let subscriber = match wanted.lead.map(MemberName) {
        Some(subscriber) if subscriber != *primary && !wanted.rehearsal => targets
            .check_ready(&subscriber, None)
            .map(|()| subscriber)?,
        Some(subscriber) => subscriber,
        None => replica().unwrap_or(primary).clone(),
    };
    Ok(UpgradeStep::Begin {
        epoch: state.epoch,
        from: wanted.from,
        to: wanted.to,
        subscriber,
        in_place: wanted.in_place,
        rows: (!wanted.in_place && !wanted.rehearsal).then_some(rows),
        rehearsal: wanted.rehearsal,
        deferred: wanted.deferred,
        accepted,
    })
}
