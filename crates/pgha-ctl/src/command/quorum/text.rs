//! Human-readable output of `pgha-ctl quorum show`. It compares the queried member's data with that
//! of other reachable members, because recovering from the most advanced one loses least.

use std::fmt::Write;

use pgha_core::Lsn;
use pgha_proto::json::status::Quorum;
use pgha_proto::v1::{QuorumMember, QuorumMember as Member};

use crate::output;
use crate::output::human_bytes;

/// Formats the queried member, then all members, then the reasons not to recover from it.
pub(super) fn text(quorum: &Quorum) -> String {
    let row = |member: &QuorumMember| {
        let silent = || "does not answer".to_owned();
        [
            member.name.clone(),
            member.kind.clone(),
            if member.votes { "yes" } else { "no" }.to_owned(),
            member.address.clone(),
            member.answer.clone().unwrap_or_else(silent),
        ]
    };
    let headings = ["MEMBER", "KIND", "VOTES", "RAFT", "ANSWERS"];
    let table = output::format_table(&headings, quorum.members.iter().map(row));
    let mut text = format!("{}\n{table}", describe_survivor(quorum));
    // Writing to a string cannot fail.
    if let Some(better) = furthest_ahead(quorum) {
        let _ = writeln!(text, "\n{}", describe_extra_wal(quorum, better));
    }
    if let Some(obstacle) = &quorum.obstacle {
        let _ = writeln!(text, "\n{} cannot go on alone: {obstacle}", quorum.name);
    }
    text
}

fn describe_survivor(quorum: &Quorum) -> String {
    let age = quorum.stale_ms.map_or_else(
        || "has heard no other member since it started".to_owned(),
        |ms| format!("last heard from the others {:.1} s ago", ms as f64 / 1000.0),
    );
    let open = quorum.last_index.saturating_sub(quorum.committed_index);
    let open = match open {
        0 => String::new(),
        _ => format!(", {open} of them not known to be committed, which will count"),
    };
    format!(
        "cluster {} ({}), generation {}, quorum {}\n\
         this is {}: {}, timeline {}, end of WAL {}\n\
         {age}; epoch {}, adopted {}; {} log entries{open}\n\
         {}\n",
        quorum.cluster,
        quorum.cluster_id,
        quorum.generation,
        if quorum.quorum { "yes" } else { "NO" },
        quorum.name,
        quorum.state,
        output::cell(quorum.timeline),
        output::cell(quorum.end_of_wal),
        quorum.epoch,
        quorum.adopted_epoch,
        quorum.last_index,
        describe_loss(quorum),
    )
}

/// Describes the known data loss of recovering from this member alone.
pub(super) fn describe_loss(quorum: &Quorum) -> String {
    let left = quorum.left_line_at.map_or_else(String::new, |at| {
        format!("; its data left the cluster's line at {at}, and what it has beyond that goes on")
    });
    format!(
        "last primary known here: {}, WAL flushed to {} as it last reported here; {}{left}",
        output::cell(quorum.last_primary.as_ref()),
        output::cell(quorum.primary_flush_lsn),
        describe_missing_wal(quorum)
    )
}

fn describe_missing_wal(quorum: &Quorum) -> String {
    let name = &quorum.name;
    match (quorum.known_loss_bytes, &quorum.last_primary) {
        (Some(_), Some(primary)) if primary == name && quorum.left_line_at.is_none() => {
            format!("{name} was it, and lacks only what a primary after it may have written")
        }
        (Some(0), _) => format!("{name} lacks nothing of that"),
        (Some(bytes), _) => format!("{name} lacks {} of that", human_bytes(bytes)),
        (None, _) => format!("how much of its WAL {name} lacks is not known here"),
    }
}

/// How far a member is ahead of another. A later timeline sorts above any number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ahead {
    /// More WAL in the same timeline history.
    Bytes(u64),
    /// A later timeline than the other's.
    Timeline(u32),
}

impl Ahead {
    pub(super) fn of(survivor: &Quorum, member: &Member) -> Option<Self> {
        let (theirs, end) = member.timeline.zip(member.end_of_wal)?;
        let has = survivor.left_line_at.or(survivor.end_of_wal);
        let (ours, has) = survivor.timeline.zip(has)?;
        // If the queried member has diverged from the cluster's history, its timeline number is not
        // comparable.
        if theirs > ours && survivor.left_line_at.is_none() {
            return Some(Self::Timeline(theirs));
        }
        let bytes = has.bytes_behind(Lsn(end));
        (bytes > 0 && (theirs == ours || survivor.left_line_at.is_some()))
            .then_some(Self::Bytes(bytes))
    }
}

/// Returns the reachable member with the most data, if it has more than the queried one.
pub(super) fn furthest_ahead(survivor: &Quorum) -> Option<&Member> {
    let members = survivor.members.iter();
    let ahead = members.filter_map(|member| Some((Ahead::of(survivor, member)?, member)));
    let furthest = ahead.max_by_key(|(ahead, _)| *ahead);
    furthest.map(|(_, member)| member)
}

/// Returns a reachable data member that reports no WAL position. A new host has no data, so it does
/// not count. A manually promoted member does report one, but its data is unusable.
pub(super) fn member_with_unknown_wal(survivor: &Quorum) -> Option<&Member> {
    let members = survivor.members.iter();
    let others = members.filter(|member| member.name != survivor.name);
    let mut data = others.filter(|member| member.kind == "data" && member.end_of_wal.is_none());
    data.find(|member| {
        let answer = member.answer.as_ref();
        answer.is_some_and(|a| !a.starts_with("nothing") && !a.contains("end of WAL"))
    })
}

/// Describes how far a member is ahead, without a final period.
pub(super) fn describe_extra_wal(survivor: &Quorum, member: &Member) -> String {
    let (them, us) = (&member.name, &survivor.name);
    match Ahead::of(survivor, member) {
        Some(Ahead::Bytes(bytes)) => {
            let bytes = human_bytes(bytes);
            format!("{them} answers and has {bytes} of WAL that {us} lacks")
        }
        Some(Ahead::Timeline(timeline)) => format!(
            "{them} answers and has data of timeline {timeline}, {us} only of timeline {}",
            survivor.timeline.unwrap_or_default()
        ),
        None => format!("{them} has no more WAL than {us}"),
    }
}

/// Lists the consequences to read before confirming, one per line.
pub(super) fn consequences(survivor: &Quorum) -> String {
    let others = survivor.members.iter();
    let others = others.filter(|member| member.name != survivor.name);
    let (reachable, silent): (Vec<&Member>, Vec<&Member>) =
        others.partition(|member| member.answer.is_some());
    let mut lines = vec![format!("Going on with {} alone means:", survivor.name)];
    lines.extend((!silent.is_empty()).then(|| describe_unreachable(survivor, &silent)));
    lines.extend(
        reachable
            .iter()
            .map(|member| describe_reachable(survivor, member)),
    );
    lines.push(format!(
        "What only the others have is given up. {}.",
        capitalized(&describe_loss(survivor))
    ));
    lines.push(format!(
        "The Raft stores of the others will never vote again. They join anew where they come back, and \
         what their data has beyond the data of {} is taken out of it.",
        survivor.name
    ));
    lines.join("\n- ")
}

fn describe_unreachable(survivor: &Quorum, silent: &[&Member]) -> String {
    let name = &survivor.name;
    let names: Vec<&str> = silent.iter().map(|member| member.name.as_str()).collect();
    let (answer, are, reach) = match silent {
        [_] => ("does not answer", "It has", "it reaches"),
        _ => ("do not answer", "They have", "they reach"),
    };
    format!(
        "{} {answer}. {are} to be lost for ever, or stopped and kept from starting until {reach} \
         {name}{}.",
        names.join(", "),
        split_brain_warning(survivor, silent)
    )
}

/// Warns of split brain if the unreachable members could form a quorum of their own.
fn split_brain_warning(survivor: &Quorum, silent: &[&Member]) -> String {
    let voters = |members: &[&Member]| members.iter().filter(|member| member.votes).count();
    let all: Vec<&Member> = survivor.members.iter().collect();
    let quorum = voters(&all) / 2 + 1;
    if voters(silent) < quorum {
        return String::new();
    }
    format!(
        ": any {quorum} of them that still run, and do not reach {}, may serve writes beside it",
        survivor.name
    )
}

fn describe_reachable(survivor: &Quorum, member: &Member) -> String {
    let what = if Ahead::of(survivor, member).is_some() {
        format!(
            "WARNING: {}. That is given up",
            describe_extra_wal(survivor, member)
        )
    } else if member.end_of_wal.is_some() {
        format!(
            "{} answers, and has no more WAL than {}",
            member.name, survivor.name
        )
    } else if member.kind == "data" {
        format!(
            "{} answers, and how far its data goes is not known here: ask it as well (--endpoint {})",
            member.name, member.address
        )
    } else {
        format!("{} answers", member.name)
    };
    format!("{what}. It stops as soon as it hears of this, and joins anew.")
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
