//! Whether the text indexes of this PostgreSQL are in the order that its libraries have here. Data that comes from another
//! system may be in another one, and PostgreSQL itself tells that to each session alone, or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Epoch;
use pgha_core::report::Trouble;
use pgha_node::context::{Context, Published};
use pgha_node::postgres::{LocalPostgres, STATEMENT_MAX};
use pgha_postgres::Session;

const LOOK: Duration = Duration::from_secs(1);
/// While people mend it, and after a look that failed.
const AGAIN: Duration = Duration::from_secs(10);
const NAME: &str = "sorting";
/// Databases whose commands are told. The others follow once these are mended.
const TOLD_MAX: usize = 5;

/// Looks once at each start as primary, and again while something is wrong.
pub(super) fn watch(context: &Arc<Context>) {
    if let Some(server) = context.server.clone() {
        tokio::spawn(run(Arc::clone(context), server));
    }
}

async fn run(context: Arc<Context>, server: Arc<LocalPostgres>) {
    let mut looked: Option<Epoch> = None;
    let mut wrong = BTreeSet::new();
    loop {
        let epoch = serves(&context);
        let is_new = epoch != looked;
        if epoch.is_none() {
            wrong.clear();
            looked = None;
            context.troubles.note(NAME, None);
        } else if is_new || !wrong.is_empty() {
            let among = Some(&wrong).filter(|_| !is_new);
            let options = server.session_options();
            match Session::sorted_elsewhere(&options, among, STATEMENT_MAX).await {
                Ok(found) => {
                    context.troubles.note(NAME, trouble(&found));
                    wrong = found.into_keys().collect();
                    looked = epoch;
                }
                Err(error) => tracing::debug!(%error, "the order of text indexes is not known"),
            }
            tokio::time::sleep(AGAIN).await;
        }
        match context.joined() {
            Some(joined) if wrong.is_empty() => {
                let mut published = joined.published.clone();
                let _ = published.wait_for(|now| gate(now) != looked).await;
            }
            Some(_) | None => {}
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The epoch for which this member serves writes.
fn serves(context: &Context) -> Option<Epoch> {
    gate(&context.joined()?.published.borrow())
}

fn gate(published: &Published) -> Option<Epoch> {
    published.report.as_ref()?.gate_open
}

fn trouble(found: &BTreeMap<String, Vec<String>>) -> Option<Trouble> {
    let names: Vec<&str> = found.keys().map(String::as_str).collect();
    let told = found.iter().take(TOLD_MAX);
    let told = told.map(|(name, statements)| format!("in {name}: {};", statements.join("; ")));
    let told: Vec<String> = told.collect();
    (!found.is_empty()).then(|| Trouble {
        text: format!(
            "another system has sorted the text of {}: indexes may miss rows, and unique ones take duplicates",
            names.join(", ")
        ),
        way_out: format!("run {}", told.join(" "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_way_out_names_databases_and_statements() {
        assert_eq!(trouble(&BTreeMap::new()), None);
        let statements = [
            "REINDEX DATABASE shop",
            "ALTER DATABASE shop REFRESH COLLATION VERSION",
        ];
        let found = BTreeMap::from([("shop".to_owned(), statements.map(str::to_owned).to_vec())]);
        let trouble = trouble(&found).expect("a trouble");
        assert!(trouble.text.contains("the text of shop"), "{trouble:?}");
        let way_out =
            "run in shop: REINDEX DATABASE shop; ALTER DATABASE shop REFRESH COLLATION VERSION;";
        assert_eq!(trouble.way_out, way_out);
    }
}
