//! What this member says of itself for people. A new fact is a field of [`Facts`], and filled in here.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use pgha_core::report::{Disk, Facts, Trouble};
use pgha_node::access::certificate_end;
use pgha_node::context::{Context, Event};

use crate::tell;

const LOOK: Duration = Duration::from_secs(5);
/// A change by less than this part of a disk is no news: each report wakes every member.
const NEWS: u64 = 1000;

/// Looks until the process ends.
pub(super) async fn watch(context: Arc<Context>) {
    let mut told = Facts::default();
    loop {
        tokio::time::sleep(LOOK).await;
        let of = Arc::clone(&context);
        // A disk that hangs keeps this task, and no other.
        let looked = tokio::task::spawn_blocking(move || look(&of));
        let Ok(facts) = looked.await else { return };
        if is_news(&told, &facts) && tell(&context, Event::Facts(facts.clone())) {
            told = facts;
        }
    }
}

fn look(context: &Context) -> Facts {
    let server = context.server.as_ref();
    let disks = server.map(|server| disks(&server.layout.data_dir));
    Facts {
        disks: disks.unwrap_or_default(),
        warnings: certificates(context).collect(),
    }
}

/// Those that clients check, and that end soon.
fn certificates(context: &Context) -> impl Iterator<Item = (String, Trouble)> {
    let of_postgres = || {
        let (server, joined) = (context.server.as_ref()?, context.joined()?);
        let state = joined.raft.state().borrow().state.clone();
        server.users_certificate(&server.parameters(&state))
    };
    let of_http = context.config.http.certificate.as_ref();
    let of_http = of_http.map(|files| files.certificate.clone());
    let renew = "renew the file";
    let all = [
        ("ssl_cert_file", of_postgres(), ", then `pgha-ctl reload`"),
        ("http.cert_file", of_http, ""),
    ];
    all.into_iter().filter_map(move |(key, file, then)| {
        let file = file?;
        let ends = certificate_end(&file)?;
        let trouble = Trouble {
            text: format!("the certificate in {} {ends}", file.display()),
            way_out: format!("{renew}{then}"),
        };
        Some((key.to_owned(), trouble))
    })
}

/// The disk with the data, and that with the WAL where it is another one.
fn disks(data_dir: &Path) -> Vec<Disk> {
    let mut found: Vec<(u64, Disk)> = Vec::new();
    for (what, directory) in [("data", data_dir), ("WAL", &data_dir.join("pg_wal"))] {
        let (Ok(file), Ok(disk)) = (directory.metadata(), statvfs(directory)) else {
            continue;
        };
        if let Some((_, known)) = found.iter_mut().find(|(id, _)| *id == file.dev()) {
            known.holds.push(what.to_owned());
            continue;
        }
        let disk = Disk {
            holds: vec![what.to_owned()],
            free_bytes: disk.blocks_available() * disk.fragment_size(),
            total_bytes: disk.blocks() * disk.fragment_size(),
        };
        found.push((file.dev(), disk));
    }
    found.into_iter().map(|(_, disk)| disk).collect()
}

fn is_news(told: &Facts, now: &Facts) -> bool {
    let is_same = |(told, now): (&Disk, &Disk)| {
        let change = told.free_bytes.abs_diff(now.free_bytes);
        (&told.holds, told.total_bytes) == (&now.holds, now.total_bytes)
            && change < now.total_bytes / NEWS
    };
    let mut disks = told.disks.iter().zip(&now.disks);
    told.warnings != now.warnings || told.disks.len() != now.disks.len() || !disks.all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_and_wal_on_one_disk_are_told_together() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let holds = || {
            let disks = disks(data_dir.path()).into_iter();
            let holds = disks.map(|disk| disk.holds.join(" and "));
            holds.collect::<Vec<_>>()
        };
        assert_eq!(holds(), ["data"]);
        let wal = data_dir.path().join("pg_wal");
        std::fs::create_dir(&wal).expect("made");
        assert_eq!(holds(), ["data and WAL"]);
        std::fs::remove_dir(&wal).expect("removed");
        std::os::unix::fs::symlink("/proc", &wal).expect("linked");
        assert_eq!(holds(), ["data", "WAL"]);
        assert!(disks(&data_dir.path().join("missing")).is_empty());
    }

    #[test]
    fn a_small_change_is_no_news() {
        let facts = |free_bytes| Facts {
            disks: vec![Disk {
                holds: vec!["data".to_owned()],
                free_bytes,
                total_bytes: 1_000_000,
            }],
            ..Facts::default()
        };
        assert!(is_news(&Facts::default(), &facts(500_000)));
        assert!(!is_news(&facts(500_000), &facts(499_001)));
        assert!(is_news(&facts(500_000), &facts(499_000)));
    }
}
