//! The facts that this member reports for operators. To add one, add a field to [`Facts`] and fill
//! it in here.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::{Disk, Facts, Finding};
use pgha_runtime::tick;
use tokio::sync::watch;

use crate::access::certificate_end;
use crate::context::{Event, Node};

const LOOK: Duration = Duration::from_secs(5);
/// Changes smaller than the disk's size divided by this are not reported, because each report wakes
/// every member.
const NEWS: u64 = 1000;

/// Polls until the process exits.
pub async fn watch(node: Arc<Node>, of_disks: watch::Receiver<Facts>) {
    tokio::spawn(probe_store(Arc::clone(&node)));
    let mut told = Facts::default();
    loop {
        tick::next(LOOK).await;
        let of = Arc::clone(&node);
        // A hung disk blocks only this task.
        let looked = tokio::task::spawn_blocking(move || certificates(&of).collect::<Vec<_>>());
        let Ok(warnings) = looked.await else { return };
        let mut facts = of_disks.borrow().clone();
        facts.warnings.extend(warnings);
        facts.warnings.extend(node.troubles.warnings());
        if is_news(&told, &facts) && node.send(Event::Facts(facts.clone())) {
            told = facts;
        }
    }
}

/// Keeps the fsync time current while the Raft store is idle.
async fn probe_store(node: Arc<Node>) {
    while let Some(joined) = node.joined() {
        joined.raft.store().probe_fsync();
        tick::next(LOOK).await;
    }
}

/// Warnings about client-facing certificates that expire soon.
fn certificates(node: &Node) -> impl Iterator<Item = (String, Finding)> {
    let of_postgres = || {
        let (server, joined) = (node.server.as_ref()?, node.joined()?);
        let state = joined.raft.state().borrow().state.clone();
        server.users_certificate(&server.given_parameters(&state))
    };
    let of_http = node.config.http.certificate.as_ref();
    let of_http = of_http.map(|files| files.certificate.clone());
    let renew = "renew the file";
    let all = [
        ("ssl_cert_file", of_postgres(), ", then `pgha-ctl reload`"),
        ("http.cert_file", of_http, ""),
    ];
    all.into_iter().filter_map(move |(key, file, then)| {
        let file = file?;
        let ends = certificate_end(&file)?;
        let trouble = Finding {
            text: format!("the certificate in {} {ends}", file.display()),
            hint: format!("{renew}{then}"),
        };
        Some((key.to_owned(), trouble))
    })
}

fn is_news(told: &Facts, now: &Facts) -> bool {
    let is_same = |(told, now): (&Disk, &Disk)| {
        let change = told.free_bytes.abs_diff(now.free_bytes);
        let rest = |disk: &Disk| {
            let is_full = disk.spare_bytes == 0;
            (
                disk.total_bytes,
                disk.held_bytes,
                disk.full_in_seconds,
                is_full,
            )
        };
        told.holds == now.holds && rest(told) == rest(now) && change <= now.total_bytes / NEWS
    };
    let mut disks = told.disks.iter().zip(&now.disks);
    told.warnings != now.warnings
        || told.is_preloaded != now.is_preloaded
        || told.disks.len() != now.disks.len()
        || !disks.all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_change_is_no_news() {
        let facts = |free_bytes| Facts {
            disks: vec![Disk {
                holds: vec!["data".to_owned()],
                free_bytes,
                total_bytes: 1_000_000,
                ..Disk::default()
            }],
            ..Facts::default()
        };
        assert!(is_news(&Facts::default(), &facts(500_000)));
        assert!(!is_news(&facts(500_000), &facts(499_000)));
        assert!(is_news(&facts(500_000), &facts(498_999)));
    }
}
