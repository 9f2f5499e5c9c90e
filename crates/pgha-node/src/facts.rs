//! The facts that this member reports for operators. To add one, add a field to [`Facts`] and fill
//! it in here.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::{Disk, Facts, Finding};
use pgha_runtime::tick;
use pgha_runtime::watched_files::WatchedFiles;
use tokio::sync::watch;

use crate::access::certificate_expiry;
use crate::context::{Event, Node};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Changes smaller than the disk's size divided by this are not reported, because each report wakes
/// every member.
const CHANGE_THRESHOLD_DIVISOR: u64 = 1000;

/// Polls until the process exits.
pub async fn watch(node: Arc<Node>, of_disks: watch::Receiver<Facts>) {
    node.supervise("store latency", probe_store(Arc::clone(&node)));
    let mut reported = Facts::default();
    let mut certificate = WatchedFiles::new(Vec::new());
    loop {
        tick::next(POLL_INTERVAL).await;
        let task_context = Arc::clone(&node);
        // A hung disk blocks only this task.
        let checked = tokio::task::spawn_blocking(move || {
            reload_renewed_certificate(&task_context, &mut certificate);
            (
                certificate_warnings(&task_context).collect::<Vec<_>>(),
                certificate,
            )
        });
        let Ok((warnings, watched)) = checked.await else {
            return;
        };
        certificate = watched;
        let mut facts = of_disks.borrow().clone();
        facts.is_preloaded = node
            .server
            .as_ref()
            .is_some_and(|it| it.run.lock().postmaster.is_some());
        facts.warnings.extend(warnings);
        facts.warnings.extend(copy_warning(&node));
        facts.warnings.extend(node.findings.warnings());
        if has_significant_change(&reported, &facts) && node.send(Event::Facts(facts.clone())) {
            reported = facts;
        }
    }
}

/// Keeps the fsync time current while the Raft store is idle.
async fn probe_store(node: Arc<Node>) {
    while let Some(joined) = node.joined() {
        joined.raft.store().probe_fsync();
        tick::next(POLL_INTERVAL).await;
    }
}

/// A waiting copy calls several times a second.
fn copy_warning(node: &Node) -> Option<(String, Finding)> {
    let finding = || {
        Finding {
        text: "a cloned host runs with this member's name and Raft store, and would replace the member if it stopped".to_owned(),
        hint: "stop pgha on the copy, or set that host up as a new member".to_owned(),
    }
    };
    let seen_at = (*node.copy_seen_at.lock())?;
    (seen_at.elapsed() < POLL_INTERVAL * 2).then(|| ("copy".to_owned(), finding()))
}

/// PostgreSQL keeps serving a certificate that was replaced until it is reloaded.
fn reload_renewed_certificate(node: &Node, watched: &mut WatchedFiles) {
    let Some((server, joined)) = node.server.as_ref().zip(node.joined()) else {
        return;
    };
    let state = joined.raft.state().borrow().clone();
    let parameters = server.explicit_parameters(&state.state);
    let key = parameters.get("ssl_key_file").unwrap_or("server.key");
    let files = server.user_certificate(&parameters).into_iter();
    let files = files.map(|it| [it, server.layout.data_dir.join(key)]);
    let adopted = server.certificate_in_files(&parameters);
    let adopted = adopted.map(|it| [it.certificate, it.key]);
    let files: Vec<_> = files.chain(adopted).flatten().collect();
    // New files may have been renewed between PostgreSQL's first read and this one.
    let are_new = files != watched.files();
    if are_new {
        *watched = WatchedFiles::new(files.clone());
    }
    if !files.is_empty() && (are_new || watched.have_changed()) {
        tracing::info!("reloading PostgreSQL, so that it uses the current {files:?}");
        node.send(Event::Reload);
    }
}

/// Warnings about client-facing certificates that expire soon or are not used.
fn certificate_warnings(node: &Node) -> impl Iterator<Item = (String, Finding)> {
    let of_postgres = || {
        let (server, joined) = (node.server.as_ref()?, node.joined()?);
        let state = joined.raft.state().borrow().state.clone();
        let parameters = server.explicit_parameters(&state);
        let unused = server.unused_certificate(&parameters);
        let adopted = || Some(server.certificate_in_files(&parameters)?.certificate);
        Some((
            server.user_certificate(&parameters).or_else(adopted),
            unused,
        ))
    };
    let (of_postgres, unused) = of_postgres().unwrap_or_default();
    let of_http = node.config.http.certificate.as_ref();
    let of_http = of_http.map(|files| files.certificate.clone());
    let all = [("ssl_cert_file", of_postgres), ("http.cert_file", of_http)];
    let expiring = all.into_iter().filter_map(|(key, file)| {
        let file = file?;
        let expiry = certificate_expiry(&file)?;
        let finding = Finding {
            text: format!("the certificate in {} {expiry}", file.display()),
            hint: "renew the certificate".to_owned(),
        };
        Some((key.to_owned(), finding))
    });
    expiring.chain(unused.map(|finding| ("ssl".to_owned(), finding)))
}

fn has_significant_change(reported: &Facts, now: &Facts) -> bool {
    let is_same = |(reported, now): (&Disk, &Disk)| {
        let change = reported.free_bytes.abs_diff(now.free_bytes);
        let rest = |disk: &Disk| {
            let is_full = disk.spare_bytes == 0;
            (
                disk.total_bytes,
                disk.held_bytes,
                disk.full_in_seconds,
                is_full,
            )
        };
        reported.holds == now.holds
            && rest(reported) == rest(now)
            && change <= now.total_bytes / CHANGE_THRESHOLD_DIVISOR
    };
    let mut disks = reported.disks.iter().zip(&now.disks);
    reported.warnings != now.warnings
        || reported.is_preloaded != now.is_preloaded
        || reported.disks.len() != now.disks.len()
        || !disks.all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_change_is_not_reported() {
        let facts = |free_bytes| Facts {
            disks: vec![Disk {
                holds: vec!["data".to_owned()],
                free_bytes,
                total_bytes: 1_000_000,
                ..Disk::default()
            }],
            ..Facts::default()
        };
        assert!(has_significant_change(&Facts::default(), &facts(500_000)));
        assert!(!has_significant_change(&facts(500_000), &facts(499_000)));
        assert!(has_significant_change(&facts(500_000), &facts(498_999)));
    }
}
