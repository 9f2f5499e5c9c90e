//! Decides whether two deparsed definitions mean the same. Versions print SQL differently, so one
//! server parses and prints both.

use std::collections::HashSet;

use pgha_postgres::session::logical::{LONG_TIMEOUT, SHORT_TIMEOUT};
use pgha_postgres::session::{Session, SessionError, SessionOptions};

use super::objects::{Definition, DefinitionKind, Difference, DifferenceKind, Objects, diff};
use crate::sql::PINNED_SETTINGS;

/// Deparsing locks tables. This is less than `deadlock_timeout`, so no client loses a deadlock
/// against pgha.
pub(super) const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '500ms';";
/// Ends the implicit transaction without a warning. If a statement before it fails, no transaction
/// stays open.
pub(crate) const UNDO: &str = "BEGIN; ROLLBACK";

#[derive(Default)]
pub(super) struct Definitions {
    /// A writable source that is newer than the copy, which may not understand its syntax.
    pub(super) newer_source: Option<SessionOptions>,
    /// The texts of the source and of the copy that were found to mean the same.
    equivalent: HashSet<(String, String)>,
}

impl Definitions {
    pub(super) async fn differences(
        &mut self,
        wanted: &Objects,
        (found, copy): (&Objects, &Session),
    ) -> Result<Vec<Difference>, SessionError> {
        let mut diff = diff(wanted, found);
        for (name, wanted, found) in diff.reworded {
            let texts = (wanted.text.clone(), found.text.clone());
            if self.equivalent.contains(&texts)
                || self.are_equivalent(wanted, (found, copy)).await?
            {
                self.equivalent.insert(texts);
            } else {
                let (object, change) = (
                    name.to_owned(),
                    DifferenceKind::Altered("definition".to_owned()),
                );
                diff.differences.push(Difference { object, change });
            }
        }
        Ok(diff.differences)
    }

    /// The copy is asked first, as it has no clients.
    async fn are_equivalent(
        &self,
        wanted: &Definition,
        (found, copy): (&Definition, &Session),
    ) -> Result<bool, SessionError> {
        match (
            is_same_definition(copy, &wanted.text, found).await?,
            &self.newer_source,
        ) {
            (false, Some(options)) => {
                let source = Session::connect(options, SHORT_TIMEOUT)
                    .await?
                    .connect_to_database(copy.database(), SHORT_TIMEOUT)
                    .await?;
                is_same_definition(&source, &found.text, wanted).await
            }
            (is_same, _) => Ok(is_same),
        }
    }
}

async fn is_same_definition(
    session: &Session,
    text: &str,
    own: &Definition,
) -> Result<bool, SessionError> {
    match reparse(session, &own.kind, text).await {
        Ok(printed) => {
            Ok(printed == own.text || printed == reparse(session, &own.kind, &own.text).await?)
        }
        Err(error) if error.is_permanent() => Ok(false),
        Err(error) => Err(error),
    }
}

async fn reparse(
    session: &Session,
    kind: &DefinitionKind,
    text: &str,
) -> Result<String, SessionError> {
    let view = |query: &str| {
        format!(
            "CREATE TEMPORARY VIEW pgha AS {query}; SELECT pg_get_viewdef('pg_temp.pgha'::regclass)"
        )
    };
    let script = match kind {
        DefinitionKind::Expression(from) => view(&format!("SELECT num_nulls({text}) FROM {from}")),
        DefinitionKind::Query => view(text),
        DefinitionKind::Statement(print) => format!("{text}; SELECT {print}"),
    };
    let results = session
        .query(
            &format!("{PINNED_SETTINGS}{LOCK_TIMEOUT} {script}; {UNDO}"),
            LONG_TIMEOUT,
        )
        .await?;
    let printed = results.iter().find_map(|rows| rows.first_column().pop());
    printed.ok_or_else(|| SessionError::unexpected("the query returned no definition"))
}
