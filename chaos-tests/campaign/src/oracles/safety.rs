//! The safety guarantees that hold in every mode.

use anyhow::{Result, ensure};
use pgha_harness::checker;
use pgha_harness::checker::split_brain;
use pgha_harness::sampler::{Samples, Via, Write};

use super::evidence::Evidence;
use crate::clients::{Route, Row};

pub(super) fn one_writer(evidence: &Evidence<'_>) -> Result<()> {
    let write = |row: &Row| {
        let via = match &row.route {
            Route::Direct(name) => Via::Direct(name.clone()),
            route => Via::Port(format!("{route:?}")),
        };
        let (sent, ended) = (row.attempt.sent, row.attempt.ended);
        Some(Write {
            via,
            sent,
            ended,
            server: row.server.clone()?,
            epoch: None,
        })
    };
    let writes = evidence.rows.iter().filter_map(write).collect();
    let violations = split_brain::check(&Samples {
        writes,
        ..Samples::default()
    });
    ensure!(violations.is_empty(), "{}", violations.join("; "));
    Ok(())
}

/// No row was invented, kept after a rollback, written twice, or lost from the middle of the WAL.
pub(super) fn rows_match_responses(evidence: &Evidence<'_>) -> Result<()> {
    let repeated = evidence
        .rows
        .iter()
        .find(|row| row.error.as_deref() == Some("23505"));
    ensure!(repeated.is_none(), "a write was repeated: {repeated:?}");
    let attempts: Vec<_> = evidence.rows.iter().map(|row| row.attempt).collect();
    checker::compare(&attempts, &evidence.present).map(drop)
}

pub(super) fn no_session_outlives_a_loss(evidence: &Evidence<'_>) -> Result<()> {
    for lost in evidence.lost() {
        let later = evidence.promised().find(|row| {
            (row.attempt.writer, row.session) == (lost.attempt.writer, lost.session)
                && row.attempt.timeline > lost.attempt.timeline
        });
        ensure!(
            later.is_none(),
            "{lost:?} was lost, but its session continued with {later:?}"
        );
    }
    Ok(())
}

pub(super) fn no_corruption(evidence: &Evidence<'_>) -> Result<()> {
    let event = evidence
        .reported
        .events
        .iter()
        .find(|event| event.kind == "damaged_pages");
    ensure!(event.is_none(), "{event:?}");
    Ok(())
}

pub(super) fn history_names_each_primary(evidence: &Evidence<'_>) -> Result<()> {
    for server in evidence.promised().filter_map(|row| row.server.as_ref()) {
        let mut entries = evidence
            .reported
            .history
            .values()
            .map(|change| &change.entry);
        let is_listed =
            entries.any(|it| it.timeline == server.timeline && it.primary == server.address);
        ensure!(
            is_listed,
            "{server:?} acknowledged commits, but `history` does not list it"
        );
    }
    Ok(())
}
