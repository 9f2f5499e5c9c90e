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
use crate::script::play::ScriptRunner;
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
    let mut runner: Option<ScriptRunner> = None;
    let mut out = String::new();
    for (number, line) in text.lines().enumerate() {
        let wrong = |what: String| ScriptError {
            line: number + 1,
            what,
        };
        match parse::line(line).map_err(wrong)? {
            Line::Output => continue,
            Line::Text => {}
            Line::Cluster { seed, shape } => runner = Some(ScriptRunner::new(seed, shape, tracing)),
            Line::Directive(directive) => {
                let needed = "an order before `> cluster members N seed S`";
                let runner = runner.as_mut().ok_or_else(|| wrong(needed.to_owned()))?;
                out.push_str(line);
                out.push('\n');
                for output in runner.execute(directive).map_err(wrong)? {
                    out.push_str("    ");
                    out.push_str(&output);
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
type MemberRef = String;

/// A part of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Component {
    Node,
    Sidecar,
    Guard,
    Postgres,
}

/// A member's background job, which may fail halfway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScriptJob {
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
    NoOpenGate,
    /// There is one primary, and all other members stream from it.
    Healthy,
    /// A member's PostgreSQL is gone.
    Gone(MemberRef),
    /// A member's shadow instance is built.
    HasShadow(MemberRef),
    /// A member has begun this work and not completed it.
    Working(MemberRef, ScriptJob),
}

/// One directive of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Directive {
    /// Runs until the cluster is healthy, discarding the transcript.
    Form,
    /// Defines an alias for the member that the reference currently resolves to.
    Let(String, MemberRef),
    Run(Nanos),
    Until(Goal, Nanos),
    Kill(Component, MemberRef),
    /// An operator stops PostgreSQL in an orderly way, bypassing the sidecar.
    StopPostgres(MemberRef),
    /// The sidecar gets SIGTERM.
    StopSidecar(MemberRef),
    /// A killed node or sidecar comes back.
    Start(MemberRef),
    Freeze(Component, MemberRef),
    Thaw(MemberRef),
    /// The second member does not receive messages of the first any more.
    CutOneWay(MemberRef, MemberRef),
    Cut(MemberRef, MemberRef),
    CutOff(MemberRef),
    /// Messages from the first to the second take this much longer.
    Slow(MemberRef, MemberRef, Nanos),
    /// Restores all links and removes their delays.
    HealLinks,
    /// The node dies, and its data directory is gone when it is back.
    Wipe(MemberRef),
    /// The node dies, and its Raft store is gone when it is back.
    WipeStore(MemberRef),
    /// Removes the data directory under a running primary.
    RemoveData(MemberRef),
    /// A primary removes all WAL that the slots of the connected standbys do not keep.
    RemoveWal(MemberRef),
    /// The present work of the member fails half way.
    Fail(ScriptJob, MemberRef),
    /// Nothing reaches the disk of the Raft store.
    StallDisk(MemberRef),
    HealDisk(MemberRef),
    /// Nothing reaches the disk of PostgreSQL's data.
    StallDataDisk(MemberRef),
    /// A promotion of this member replays WAL for this long first.
    Backlog(MemberRef, Nanos),
    /// This member sends its standbys history files, and no WAL.
    WithholdWal(MemberRef, bool),
    /// An operator empties `synchronous_standby_names` on this member.
    OverrideStandbys(MemberRef),
    /// This member's WAL receiver exits only when killed.
    HangReceiver(MemberRef),
    /// This member's WAL ends in the middle of a record.
    IncompleteRecord(MemberRef),
    /// This member's PostgreSQL has this many idle sessions.
    Sessions(MemberRef, u32),
    HealDataDisk(MemberRef),
    /// Sets the free space on PostgreSQL's disks.
    SetFreeSpace(MemberRef, FreeSpace),
    /// Sets or clears a collation mismatch on the host.
    SetCollationMismatch(MemberRef, bool),
    /// Corrupts a data page.
    CorruptPage(MemberRef),
    /// A package upgrade replaces the binaries of every running PostgreSQL.
    ReplaceBinaries,
    PromoteManually(MemberRef),
    /// At the next promotion, an operator manually promotes another replica to the same timeline
    /// number.
    ForkTimeline,
    Hang(MemberRef),
    Unhang(MemberRef),
    TransferLeadership(MemberRef),
    Switchover(Option<MemberRef>),
    Failover {
        to: MemberRef,
        allow_data_loss: bool,
    },
    Set(String, String),
    /// `quorum recover` on this member.
    RecoverQuorum(MemberRef),
    /// Commits a stale Revoke although the primary still renews its lease.
    RevokeLate,
    Heal,
    /// Prints whether acknowledged writes were lost.
    Writes,
    /// Prints the primary's slots.
    Slots,
    /// An operator has the first member stream from the second.
    StreamFrom(MemberRef, MemberRef),
    /// An operator keeps the member from becoming primary.
    KeepFromLeading(MemberRef),
    /// Prints each standby's upstream.
    Streams,
    /// Starts an upgrade to the next major version, with this member as the subscriber.
    MajorUpgrade(MemberRef),
    /// Rolls back to the former major version.
    Rollback,
}
