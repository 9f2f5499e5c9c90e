//! Scripted scenarios: faults at chosen times, with reviewed expected output.
//!
//! A script is a text file. Lines starting with `#` describe the outage, lines starting with `> `
//! are directives, and the indented lines below a directive are its output. Running a script
//! returns the same text with the output of this run.

mod inject;
mod operator;
mod parse;
mod play;

use pgha_core::free_space::FreeSpace;

use crate::script::parse::Line;
use crate::script::play::Stage;
use crate::time::Nanos;

/// A script that cannot be run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct ScriptError {
    /// The line number, starting at 1.
    pub line: usize,
    /// What is wrong with it, and what would be right.
    pub what: String,
}

/// Runs a script, and returns the text that it should have.
///
/// # Errors
///
/// Fails on an unknown directive or member.
pub fn play(text: &str, tracing: bool) -> Result<String, ScriptError> {
    let mut stage: Option<Stage> = None;
    let mut out = String::new();
    for (number, line) in text.lines().enumerate() {
        let wrong = |what: String| ScriptError {
            line: number + 1,
            what,
        };
        match parse::line(line).map_err(wrong)? {
            Line::Told => continue,
            Line::Text => {}
            Line::Cluster { seed, shape } => stage = Some(Stage::new(seed, shape, tracing)),
            Line::Order(order) => {
                let needed = "an order before `> cluster members N seed S`";
                let stage = stage.as_mut().ok_or_else(|| wrong(needed.to_owned()))?;
                out.push_str(line);
                out.push('\n');
                for told in stage.carry_out(order).map_err(wrong)? {
                    out.push_str("    ");
                    out.push_str(&told);
                    out.push('\n');
                }
                continue;
            }
        }
        out.push_str(line);
        out.push('\n');
    }
    Ok(out)
}

/// A reference to a member: its name, its current role, or an alias defined by the script.
type Who = String;

/// A part of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Node,
    Sidecar,
    Guard,
    Postgres,
}

/// A member's background job, which may fail halfway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Clone,
    Rewind,
    Promotion,
    Checkpoint,
}

/// A condition to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    /// The primary of this epoch or a later one serves writes.
    Open(u64),
    /// The cluster's data is of this major version.
    Version(u32),
    /// No gate lets a write through.
    NobodyWrites,
    /// There is one primary, and all other members stream from it.
    Whole,
    /// A member's PostgreSQL is gone.
    Gone(Who),
    /// A member's shadow instance is built.
    HasTwin(Who),
    /// A member has begun this work and not completed it.
    Working(Who, Work),
}

/// One directive of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Order {
    /// Runs until the cluster is healthy, discarding the transcript.
    Form,
    /// Defines an alias for the member that the reference currently resolves to.
    Let(String, Who),
    Run(Nanos),
    Until(Goal, Nanos),
    Kill(Part, Who),
    /// An operator stops PostgreSQL in an orderly way, bypassing the sidecar.
    StopPostgres(Who),
    /// The sidecar gets SIGTERM.
    StopSidecar(Who),
    /// A killed node or sidecar comes back.
    Start(Who),
    Freeze(Part, Who),
    Thaw(Who),
    /// The second member does not receive messages of the first any more.
    CutOneWay(Who, Who),
    Cut(Who, Who),
    CutOff(Who),
    /// Messages from the first to the second take this much longer.
    Slow(Who, Who, Nanos),
    /// Restores all links and removes their delays.
    Join,
    /// The node dies, and its data directory is gone when it is back.
    Wipe(Who),
    /// The node dies, and its Raft store is gone when it is back.
    WipeStore(Who),
    /// Removes the data directory under a running primary.
    RemoveData(Who),
    /// A primary removes all WAL that the slots of the connected standbys do not keep.
    RemoveWal(Who),
    /// The present work of the member fails half way.
    Fail(Work, Who),
    /// Nothing reaches the disk of the Raft store.
    StallDisk(Who),
    MendDisk(Who),
    /// Nothing reaches the disk of PostgreSQL's data.
    StallDataDisk(Who),
    /// A promotion of this member replays WAL for this long first.
    Backlog(Who, Nanos),
    /// This member sends its standbys history files, and no WAL.
    WithholdWal(Who),
    MendDataDisk(Who),
    /// Sets the free space on PostgreSQL's disks.
    LeaveRoom(Who, FreeSpace),
    /// Sets or clears a collation mismatch on the host.
    Sort(Who, bool),
    /// Corrupts a data page.
    DamagePage(Who),
    /// A package upgrade replaces the binaries of every running PostgreSQL.
    ReplaceBinaries,
    PromoteByHand(Who),
    /// At the next promotion, an operator manually promotes another replica to the same timeline
    /// number.
    PromoteTwin,
    Hang(Who),
    Answer(Who),
    Lead(Who),
    Switchover(Option<Who>),
    Failover {
        to: Who,
        allow_data_loss: bool,
    },
    Set(String, String),
    /// `quorum recover` on this member.
    RecoverQuorum(Who),
    /// Commits a stale Revoke although the primary still renews its lease.
    RevokeLate,
    Heal,
    /// Prints whether acknowledged writes were lost.
    Writes,
    /// Prints the primary's slots.
    Slots,
    /// An operator has the first member stream from the second.
    StreamFrom(Who, Who),
    /// An operator keeps the member from becoming primary.
    KeepFromLeading(Who),
    /// Prints each standby's upstream.
    Streams,
    /// Rolls out the newest binary to every member, replacing release 0.1.0.
    Upgrade,
    /// Starts an upgrade to the next major version, with this member as the subscriber.
    ChangeVersion(Who),
    /// Rolls back to the former major version.
    GoBack,
}
