//! Detects a crash of PostgreSQL before the postmaster's exit is reported.
//!
//! With many sessions that report takes seconds. A dying postmaster wakes all backends and then
//! competes with them for a CPU, and after a backend's crash it waits for all others to exit.

use crate::process::{self, Stat};

/// The wait status of a PostgreSQL process that got SIGQUIT.
const QUIT_STATUS: i32 = 2 << 8;
/// The postmaster sends SIGQUIT to its newest children first.
const NEWEST_CHILDREN: usize = 16;
/// A single one could be a helper such as the archiver, whose exit the postmaster survives.
const QUIT_CHILDREN_MIN: usize = 2;

/// Whether this postmaster is certain to exit. It does not restart after a crash.
pub(super) fn is_going_down(postmaster: u32) -> bool {
    let Some(stat) = process::stat(postmaster) else {
        return false;
    };
    // Listing the children is slow, and an idle postmaster has reaped the dead ones.
    stat.is_exiting() || (stat.state == 'R' && children_have_quit(postmaster))
}

fn children_have_quit(postmaster: u32) -> bool {
    let children = process::children(postmaster).unwrap_or_default();
    let newest = children.into_iter().rev().take(NEWEST_CHILDREN);
    let has_quit = |stat: &Stat| stat.is_dead() && stat.exit_status == Some(QUIT_STATUS);
    newest.filter_map(process::stat).filter(has_quit).count() >= QUIT_CHILDREN_MIN
}
