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
        let silent = || "unreachable".to_owned();
        [
            member.name.clone(),
            member.kind.clone(),
            if member.votes { "yes" } else { "no" }.to_owned(),
            member.address.clone(),
            member.answer.clone().unwrap_or_else(silent),
        ]
    };
    let headings = ["MEMBER", "KIND", "VOTES", "RAFT", "STATUS"];
    let table = output::format_table(&headings, quorum.members.iter().map(row));
    let mut text = format!("{}\n{table}", describe_survivor(quorum));
    // Writing to a string cannot fail.
    if let Some(better) = furthest_ahead(quorum) {
        let _ = writeln!(text, "\n{}", describe_extra_wal(quorum, better));
    }
    if let Some(obstacle) = &quorum.obstacle {
        let _ = writeln!(
            text,
            "\ncannot recover the cluster from {}: {obstacle}",
            quorum.name
        );
    }
    text
}

fn describe_survivor(quorum: &Quorum) -> String {
    let age = quorum.stale_ms.map_or_else(
        || "no contact with other members since startup".to_owned(),
        |ms| {
            format!(
                "last contact with other members {:.1} s ago",
                ms as f64 / 1000.0
            )
        },
    );
    let open = quorum.last_index.saturating_sub(quorum.committed_index);
    let open = match open {
        0 => String::new(),
        _ => format!(" ({open} possibly uncommitted, which recovery will treat as committed)"),
    };
    format!(
        "cluster {} ({}), generation {}, quorum {}\n\
         member {}: {}, timeline {}, end of WAL {}\n\
         {age}; epoch {}, adopted {}; {} Raft log entries{open}\n\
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
        format!(
            "; its data diverged from the cluster's timeline history at {at}, and its changes \
             after that point will be kept"
        )
    });
    format!(
        "last known primary: {}, last reported WAL flush position {}; {}{left}",
        output::cell(quorum.last_primary.as_ref()),
        output::cell(quorum.primary_flush_lsn),
        describe_missing_wal(quorum)
    )
}

fn describe_missing_wal(quorum: &Quorum) -> String {
    let name = &quorum.name;
    match (quorum.known_loss_bytes, &quorum.last_primary) {
        (Some(_), Some(primary)) if primary == name && quorum.left_line_at.is_none() => {
            format!(
                "{name} was that primary, so it can only be missing WAL written by a later primary"
            )
        }
        (Some(0), _) => format!("{name} has all of that WAL"),
        (Some(bytes), _) => format!("{name} is missing {} of that WAL", human_bytes(bytes)),
        (None, _) => format!("{name} may be missing an unknown amount of that WAL"),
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
            format!("{them} is reachable and has {bytes} of WAL that {us} is missing")
        }
        Some(Ahead::Timeline(timeline)) => format!(
            "{them} is reachable and is on timeline {timeline}, while {us} is still on timeline {}",
            survivor.timeline.unwrap_or_default()
        ),
        None => format!("{them} is not ahead of {us}"),
    }
}

/// Lists the consequences to read before confirming, one per line.
pub(super) fn consequences(survivor: &Quorum) -> String {
    let others = survivor.members.iter();
    let others = others.filter(|member| member.name != survivor.name);
    let (reachable, silent): (Vec<&Member>, Vec<&Member>) =
        others.partition(|member| member.answer.is_some());
    let mut lines = vec![format!(
        "If you recover the cluster from {} alone:",
        survivor.name
    )];
    lines.extend((!silent.is_empty()).then(|| describe_unreachable(survivor, &silent)));
    lines.extend(
        reachable
            .iter()
            .map(|member| describe_reachable(survivor, member)),
    );
    lines.push(format!(
        "Commits that exist only on other members will be lost. {}.",
        capitalized(&describe_loss(survivor))
    ));
    lines.push(format!(
        "The other members' existing Raft stores can never vote again. Members that come back \
         will rejoin, and any of their changes that are not on {} will be discarded.",
        survivor.name
    ));
    lines.join("\n- ")
}

fn describe_unreachable(survivor: &Quorum, silent: &[&Member]) -> String {
    let name = &survivor.name;
    let names: Vec<&str> = silent.iter().map(|member| member.name.as_str()).collect();
    let (answer, are, reach) = match silent {
        [_] => ("is unreachable", "It", "it can reach"),
        _ => ("are unreachable", "They", "they can reach"),
    };
    format!(
        "{} {answer}. {are} must be either permanently lost, or stopped and kept from starting until {reach} {name}{}.",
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
        ": if any {quorum} of them are still running and cannot reach {}, they may also accept writes (split brain)",
        survivor.name
    )
}

fn describe_reachable(survivor: &Quorum, member: &Member) -> String {
    let what = if Ahead::of(survivor, member).is_some() {
        format!(
            "WARNING: {}. That data will be lost",
            describe_extra_wal(survivor, member)
        )
    } else if member.end_of_wal.is_some() {
        format!(
            "{} is reachable and is not ahead of {}",
            member.name, survivor.name
        )
    } else if member.kind == "data" {
        format!(
            "{} is reachable, but its WAL position is unknown: check it as well (--endpoint {})",
            member.name, member.address
        )
    } else {
        format!("{} is reachable", member.name)
    };
    format!("{what}. That member will stop as soon as it learns of the recovery, then rejoin.")
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
