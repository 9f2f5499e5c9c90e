//! `pgha-ctl wait`: blocks a script until the cluster reaches the state that it needs.

use std::time::Duration;

use pgha_core::Reason;
use pgha_core::membership::will_add_voters;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use crate::cli::{Goal, WaitForArgs};
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Contact, Session, change_error, deadline_exceeded};

/// Time between two requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait before printing what is missing.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for an admitted member to join, in case it was just started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(session: &Session, args: &WaitForArgs) -> Result {
    let begun = Instant::now();
    let deadline = begun + session.timeout;
    let mut shown = String::new();
    let mut last = None;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let error = match fetch_settled_status(&session.with_timeout(left)).await {
            Ok((status, awaits)) => match unmet_condition(&status, args)?
                .or_else(|| pending_operation(&status, &awaits, args.goal))
                .or_else(|| joining(&status, args.goal).filter(|_| begun.elapsed() < JOIN_TIMEOUT))
            {
                Some(missing) => {
                    last = Some(missing.clone());
                    CtlError::TimedOut(missing)
                }
                None => {
                    if let Some(missing) = joining(&status, args.goal) {
                        note(&format!(
                            "warning: {missing}; if it is running, see its log"
                        ));
                    }
                    return session.print(&status, format_result);
                }
            },
            Err(error) => error,
        };
        if Instant::now() + POLL_INTERVAL >= deadline {
            // The last request may have had no time left to be answered.
            return Err(last.map_or(error, CtlError::TimedOut));
        }
        let why = match error {
            CtlError::TimedOut(missing) => missing,
            _ => "no member is reachable".to_owned(),
        };
        if begun.elapsed() >= PROGRESS_DELAY && shown != why {
            note(&format!("waiting: {why}"));
            shown = why;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches a status that reflects all earlier operations, and lists those still in progress.
async fn fetch_settled_status(session: &Session) -> Result<(Status, Vec<v1::Awaited>), CtlError> {
    let mut client = session.operate_client().await?;
    let request = client.settled(v1::SettledRequest {
        knows_sites: true,
        ..Default::default()
    });
    match timeout(session.timeout, request).await {
        Ok(Ok(reply)) => {
            let v1::SettledReply { status, awaits } = reply.into_inner();
            Ok((status.unwrap_or_default().into(), awaits))
        }
        Ok(Err(refusal)) => Err(change_error(refusal)),
        Err(_) => Err(change_error(deadline_exceeded())),
    }
}

/// Describes the first operation that has not taken effect yet.
fn pending_operation(status: &Status, awaits: &[v1::Awaited], goal: Goal) -> Option<String> {
    let counts = |member: &String| goal == Goal::Healthy || status.primary.as_ref() == Some(member);
    let mut counting = awaits
        .iter()
        .filter(|it| it.member.as_ref().is_none_or(counts));
    let v1::Awaited { member, text } = counting.next()?;
    Some(match member {
        Some(member) => format!("{member} {text}"),
        None => text.clone(),
    })
}

/// Describes an admitted member that has not joined yet.
fn joining(status: &Status, goal: Goal) -> Option<String> {
    let name = status.admitted.first().filter(|_| goal == Goal::Healthy)?;
    Some(format!("{name} has not joined yet"))
}

/// Polls the status until the callback reports nothing missing.
pub(super) async fn until(
    session: &Session,
    within: Duration,
    missing: impl FnMut(&Status) -> Option<String>,
) -> Result<Status> {
    Ok(contact_when(session, within, missing).await?.status.into())
}

/// Like [`until`], for a command that acts on the status: a second one could lack what was awaited.
pub(super) async fn contact_when(
    session: &Session,
    within: Duration,
    mut missing: impl FnMut(&Status) -> Option<String>,
) -> Result<Contact> {
    let deadline = Instant::now() + within;
    loop {
        let contact = session.contact().await?;
        let Some(missing) = missing(&contact.status.clone().into()) else {
            return Ok(contact);
        };
        if Instant::now() >= deadline {
            return Err(CtlError::TimedOut(missing));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for a primary, and returns a sentence that names it.
pub(super) async fn for_primary(session: &Session) -> Result<String> {
    let missing = |status: &Status| match &status.primary {
        Some(_) => None,
        None => {
            let why = status.detail.as_deref().unwrap_or_default();
            Some(format!("there is no primary yet: {why}"))
        }
    };
    let status = until(session, session.timeout, missing).await?;
    Ok(format_result(&status).trim_end().to_owned())
}

/// Returns the first condition of the goal that the cluster does not meet.
fn unmet_condition(status: &Status, args: &WaitForArgs) -> Result<Option<String>> {
    if let Some(unknown) = args
        .not
        .as_ref()
        .filter(|name| status.member(name).is_none())
        && !status.members.is_empty()
    {
        let names: Vec<_> = status.members.iter().map(|m| m.name.as_str()).collect();
        return Err(CtlError::Usage(format!(
            "--not {unknown}: no such member; the members are {}",
            names.join(", ")
        )));
    }
    let follows = status.reason.as_deref() == Some(Reason::StandbyCluster.code());
    if follows && args.goal == Goal::Healthy && status.quorum {
        let behind = status.members.iter().find(|member| !is_healthy(member, ""));
        return Ok(behind.map(|member| format!("{} is {}", member.name, member.state_label())));
    }
    let Some(primary) = &status.primary else {
        let why = status.detail.as_ref().map(|detail| format!(": {detail}"));
        return Ok(Some(format!(
            "there is no primary{}",
            why.unwrap_or_default()
        )));
    };
    if args.not.as_ref() == Some(primary) {
        return Ok(Some(format!("{primary} is still primary")));
    }
    if !status.quorum {
        return Ok(Some("there is no quorum".to_owned()));
    }
    let needed = |member: &&Member| args.goal == Goal::Healthy || member.name == *primary;
    let members = status.members.iter().filter(needed);
    let unhealthy = members.filter(|member| !is_healthy(member, primary));
    let unhealthy = unhealthy.map(|member| format!("{} is {}", member.name, member.state_label()));
    let voteless = pending_voter(status).filter(|_| args.goal == Goal::Healthy);
    let voteless = voteless.map(|name| format!("{name} is not a voter yet"));
    Ok(unhealthy.chain(voteless).next())
}

/// Returns a learner that is due to become a voter. Others remain learners, to keep the number of
/// voters odd and the sites balanced.
pub(super) fn pending_voter(status: &Status) -> Option<&String> {
    let (voters, learners) = (&status.raft.voters, &status.raft.learners);
    let sites = status
        .members
        .iter()
        .map(|it| it.tags.get("site").map_or("", String::as_str));
    let gets_votes = will_add_voters(voters.len(), learners.len(), sites);
    let replaces = |name: &&String| voters.contains(name);
    learners.iter().find(|name| gets_votes || replaces(name))
}

fn is_healthy(member: &Member, primary: &str) -> bool {
    let serves = member.name == primary || member.kind == "witness";
    if serves {
        member.state == "running"
    } else {
        member.is_following()
    }
}

fn format_result(status: &Status) -> String {
    let epoch = status.epoch.unwrap_or_default();
    let Some(primary) = status.primary.as_deref() else {
        return format!("{}\n", status.detail.as_deref().unwrap_or_default());
    };
    format!("{primary} is primary in epoch {epoch}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(states: [&str; 3]) -> Status {
        let members = (1..).zip(states).map(|(number, state)| v1::MemberStatus {
            name: format!("n{number}"),
            kind: if number == 3 { "witness" } else { "data" }.to_owned(),
            state: state.to_owned(),
            ..v1::MemberStatus::default()
        });
        Status::from(v1::StatusReply {
            quorum: true,
            primary: Some("n1".to_owned()),
            members: members.collect(),
            ..v1::StatusReply::default()
        })
    }

    #[test]
    fn names_what_is_missing() {
        let (well, n1) = (["running", "streaming", "running"], Some("n1"));
        let cloning = ["running", "cloning", "running"];
        let promoting = ["promoting", "streaming", "running"];
        let args = |goal, not: Option<&str>| WaitForArgs {
            goal,
            not: not.map(str::to_owned),
        };
        for (states, goal, not, lacks) in [
            (well, Goal::Healthy, Some("n2"), None),
            (well, Goal::Primary, n1, Some("n1 is still primary")),
            (cloning, Goal::Primary, None, None),
            (cloning, Goal::Healthy, None, Some("n2 is cloning")),
            (promoting, Goal::Primary, None, Some("n1 is promoting")),
        ] {
            let missing = unmet_condition(&cluster(states), &args(goal, not));
            assert_eq!(missing.expect("a known member").as_deref(), lacks);
        }

        let well = cluster(well);
        let mut joining = well.clone();
        joining.raft.voters = vec!["n1".to_owned(), "n2".to_owned()];
        joining.raft.learners = vec!["n3".to_owned()];
        let lacks = unmet_condition(&joining, &args(Goal::Healthy, None)).expect("a known member");
        assert_eq!(lacks.as_deref(), Some("n3 is not a voter yet"));
        let unknown = unmet_condition(&well, &args(Goal::Primary, Some("n9")));
        assert!(matches!(unknown, Err(CtlError::Usage(text)) if text.contains("n1, n2, n3")));

        let busy = |member: Option<&str>| v1::Awaited {
            member: member.map(str::to_owned),
            text: "carries out what was ordered".to_owned(),
        };
        let replica = [busy(Some("n2"))];
        assert_eq!(pending_operation(&well, &replica, Goal::Primary), None);
        let awaits = pending_operation(&well, &replica, Goal::Healthy);
        assert_eq!(awaits.as_deref(), Some("n2 carries out what was ordered"));
        assert!(pending_operation(&well, &[busy(None)], Goal::Primary).is_some());
    }
}
