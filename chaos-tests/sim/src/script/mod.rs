//! Scripts: faults at chosen moments, with their consequences written down and reviewed.
//!
//! A script is a text file. Lines that begin with `#` describe the outage, lines that begin
//! with `> ` are orders, and the indented lines below an order are its consequences. Running a
//! script returns the same text, with the consequences of this run.

mod damage;
mod parse;
mod people;
mod play;

use pgha_core::room::Room;

use crate::script::parse::Line;
use crate::script::play::Stage;
use crate::time::Nanos;

/// A script that cannot be run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct ScriptError {
    /// Where, from 1.
    pub line: usize,
    /// What is wrong with it, and what would be right.
    pub what: String,
}

/// Runs a script, and returns the text that it should have.
///
/// # Errors
///
/// An order that does not exist, or a member that does not.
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

/// A member: by its name, by its role at this moment, or by a name that the script gave.
type Who = String;

/// A part of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Node,
    Sidecar,
    Guard,
    Postgres,
}

/// Work that a member does beside its loop, and that may fail half way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Clone,
    Rewind,
    Promotion,
    Checkpoint,
}

/// What is waited for.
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
    /// A member's twin is built.
    HasTwin(Who),
    /// A member has begun this work and not completed it.
    Working(Who, Work),
}

/// One order.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Order {
    /// Runs until the cluster is whole, without describing how.
    Form,
    /// Gives a name to the member that this is now.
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
    /// All links carry messages again, as fast as ever.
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
    /// The disks of PostgreSQL have this room from now on.
    LeaveRoom(Who, Room),
    /// The host sorts differently from now on, or alike.
    Sort(Who, bool),
    /// A page of the data is damaged.
    DamagePage(Who),
    /// A package upgrade replaces the binaries of every running PostgreSQL.
    ReplaceBinaries,
    PromoteByHand(Who),
    /// At the next promotion an operator promotes another replica by hand to the same timeline number.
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
    /// Everything is mended.
    RevokeLate,
    Heal,
    /// What became of the acknowledged writes.
    Writes,
    /// The slots of the primary.
    Slots,
    /// An operator has the first member stream from the second.
    StreamFrom(Who, Who),
    /// An operator keeps the member from becoming primary.
    KeepFromLeading(Who),
    /// Who streams from whom.
    Streams,
    /// Every member runs the newest program from now on, in place of release 0.1.0.
    Upgrade,
    /// An operator orders the next major version of PostgreSQL, with this member as the lead.
    ChangeVersion(Who),
    /// An operator orders the way back to the former version.
    GoBack,
}
