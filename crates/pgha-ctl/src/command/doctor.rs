//! `pgha-ctl doctor`: what is wrong, or soon will be.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use pgha_proto::v1::{self, Finding};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout_at};

use super::status;
use crate::endpoint::Endpoint;
use crate::error::{CtlError, Result};
use crate::output;
use crate::session::{Client, Contact, Failure, RpcResult, Session, connect_member};

/// The level that makes the command fail.
const PROBLEM: &str = "problem";
/// The check of which member reaches which.
const LINKS: &str = "links";

pub(crate) async fn run(session: &Session) -> Result {
    let found = diagnose(session).await?;
    session.print(&found.findings, |_| found.text())?;
    let problems = found.findings.iter();
    let problems = problems.filter(|finding| finding.level == PROBLEM).count();
    if problems > 0 {
        return Err(CtlError::Refused(format!(
            "{problems} problem(s) found: follow the hint under each, then run `pgha-ctl doctor` again"
        )));
    }
    Ok(())
}

/// The findings of the members and of this client.
pub(super) struct Diagnosis {
    pub(super) findings: Vec<Finding>,
    /// The status from the member that was queried.
    pub(super) status: v1::StatusReply,
    reaches: Vec<v1::Reach>,
}

impl Diagnosis {
    /// Formats the findings for the terminal.
    pub(super) fn text(&self) -> String {
        text(&self.findings, &self.reaches)
    }
}

/// Collects the findings. Contacts all endpoints concurrently, so that unresponsive ones add no
/// delay.
pub(super) async fn diagnose(session: &Session) -> Result<Diagnosis> {
    let deadline = Instant::now() + session.timeout;
    let mut attempts = JoinSet::new();
    for (index, endpoint) in session.endpoints.iter().cloned().enumerate() {
        attempts.spawn(async move {
            let results = connect_member(&endpoint, deadline).await;
            (index, (endpoint, results))
        });
    }
    let mut results = BTreeMap::new();
    let mut pending = None;
    while let Some(Ok((index, (endpoint, answer)))) = attempts.join_next().await {
        if let Ok(contact) = &answer
            && contact.status.quorum
            && pending.is_none()
        {
            pending = Some((contact.status.clone(), spawn_request(contact)));
        }
        results.insert(index, (endpoint, answer));
    }
    // Without a quorum a member may know only what was true before it was cut off.
    let mut answers = results
        .values()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    let pending = pending.or_else(|| {
        let contact = answers.next()?;
        Some((contact.status.clone(), spawn_request(contact)))
    });
    let Some((status, reply)) = pending else {
        return Err(no_endpoint_error(results.into_values()));
    };
    let reply = match timeout_at(deadline, reply).await {
        Ok(Ok(Ok(reply))) => reply.into_inner(),
        // That member may have exited meanwhile, so try the next.
        Ok(_) | Err(_) => session.query(request_doctor).await?,
    };
    let mut findings = reply.findings;
    let mut reaches = reply.reaches;
    let found = check_endpoints(results.into_values(), &mut reaches);
    if found.iter().any(|finding| finding.check == LINKS) {
        findings.retain(|finding| finding.check != LINKS || finding.level == PROBLEM);
    }
    findings.extend(found);
    Ok(Diagnosis {
        findings,
        status,
        reaches,
    })
}

async fn request_doctor(mut client: Client) -> RpcResult<v1::DoctorReply> {
    client.doctor(v1::DoctorRequest {}).await
}

fn spawn_request(contact: &Contact) -> JoinHandle<RpcResult<v1::DoctorReply>> {
    tokio::spawn(request_doctor(contact.client.clone()))
}

type EndpointResult = (Endpoint, Result<Contact, Failure>);

/// Explains why no endpoint is usable. A member that rejects the caller is reachable, and all would
/// reject it alike.
fn no_endpoint_error(results: impl Iterator<Item = EndpointResult>) -> CtlError {
    let mut failures = Vec::new();
    for (endpoint, answer) in results {
        match answer {
            Err(Failure::Refused(text)) => return CtlError::Refused(text),
            Err(failure) => failures.push((endpoint, failure.text())),
            Ok(_) => {}
        }
    }
    CtlError::Unreachable(failures)
}

/// Checks what no member can: which endpoints answer, whether they belong to one cluster, and
/// whether a rollout is unfinished. A member that only this client reaches is added to `reaches`.
fn check_endpoints(
    results: impl Iterator<Item = EndpointResult>,
    reaches: &mut Vec<v1::Reach>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut versions = None;
    let mut cluster: Option<(String, String)> = None;
    for (endpoint, answer) in results {
        match answer {
            Ok(contact) => {
                let Some(id) = contact.status.cluster_id.clone() else {
                    continue;
                };
                findings.extend(check_partitioned(&endpoint, &contact.status, reaches));
                versions = versions.or_else(|| status::versions(&contact.status.into()));
                let (first, first_id) =
                    cluster.get_or_insert_with(|| (endpoint.to_string(), id.clone()));
                if *first_id != id {
                    let text = format!(
                        "{first} belongs to cluster {first_id}, but {endpoint} belongs to cluster {id}"
                    );
                    let hint = "correct --endpoint or PGHA_ENDPOINTS";
                    findings.push(finding(PROBLEM, "endpoints", text, hint));
                }
            }
            Err(failure) => {
                let text = format!("{endpoint} is unreachable: {}", failure.text());
                let hint = "start the member, or correct the endpoint";
                findings.push(finding("warning", "endpoints", text, hint));
            }
        }
    }
    findings.extend(versions.map(|text| {
        let hint = "run `pgha-ctl upgrade --check` to see which member to upgrade next";
        finding("warning", "versions", text, hint)
    }));
    findings
}

/// Reports a member that answers this client but not the other members.
fn check_partitioned(
    endpoint: &Endpoint,
    status: &v1::StatusReply,
    reaches: &mut Vec<v1::Reach>,
) -> Option<Finding> {
    let name = &status.answered_by;
    let is_known = reaches.iter().any(|reach| reach.member == *name);
    let lack = reaches.iter().filter(|reach| !reach.others.contains(name));
    let lack: Vec<&str> = lack.map(|reach| reach.member.as_str()).collect();
    if is_known || lack.is_empty() {
        return None;
    }
    let lack = lack.join(", ");
    let text = format!("{name} is reachable at {endpoint} from this host, but not from {lack}");
    let others = status.members.iter();
    let others = others.filter(|other| other.name != *name && other.state != "unreachable");
    reaches.push(v1::Reach {
        member: name.clone(),
        others: others.map(|other| other.name.clone()).collect(),
    });
    let hint =
        "check for a firewall blocking that member, and verify the addresses in `pgha-ctl status`";
    Some(finding(PROBLEM, LINKS, text, hint))
}

fn finding(level: &str, check: &str, text: String, hint: &str) -> Finding {
    Finding {
        level: level.to_owned(),
        check: check.to_owned(),
        text,
        way_out: hint.to_owned(),
    }
}

/// Returns true if the finding is an invariant that holds. Such checks are named after the
/// invariant, for example `P4`.
fn is_satisfied_invariant(finding: &Finding) -> bool {
    let number = finding.check.strip_prefix('P');
    finding.level == "ok" && number.is_some_and(|number| number.parse::<u8>().is_ok())
}

fn text(findings: &[Finding], reaches: &[v1::Reach]) -> String {
    let mut text = String::new();
    let (satisfied, rest): (Vec<_>, Vec<_>) = findings
        .iter()
        .partition(|finding| is_satisfied_invariant(finding));
    if !satisfied.is_empty() {
        let _ = writeln!(
            text,
            "{:<8} safety: {} checks passed",
            "ok",
            satisfied.len()
        );
    }
    let is_cut = |finding: &&&Finding| finding.check == LINKS && finding.level != "ok";
    let last_cut = rest.iter().rfind(is_cut).copied();
    for finding in rest {
        // Writing to a string cannot fail.
        let (level, check) = (&finding.level, &finding.check);
        let _ = writeln!(text, "{level:<8} {check}: {}", finding.text);
        if !finding.way_out.is_empty() {
            let _ = writeln!(text, "{:<8} -> {}", "", finding.way_out);
        }
        if last_cut.is_some_and(|last| std::ptr::eq(last, finding)) {
            for line in reachability_matrix(reaches).lines() {
                let _ = writeln!(text, "{:<8} {line}", "");
            }
        }
    }
    text
}

/// Formats which member (row) reaches which (column). A member that did not answer has a row of
/// question marks.
fn reachability_matrix(reaches: &[v1::Reach]) -> String {
    let reached = reaches.iter().flat_map(|reach| &reach.others);
    let names = reaches.iter().map(|reach| &reach.member).chain(reached);
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    let headings: Vec<&str> = ["FROM"].into_iter().chain(names.iter().copied()).collect();
    let rows = names.iter().map(|from| {
        let reach = reaches.iter().find(|reach| reach.member == *from);
        let cell = |to: &&str| match reach {
            _ if to == from => ".",
            None => "?",
            Some(reach) if reach.others.iter().any(|other| other == to) => "yes",
            Some(_) => "NO",
        };
        let cells: Vec<&str> = [*from].into_iter().chain(names.iter().map(cell)).collect();
        cells
    });
    output::format_table(&headings, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_link_prints_the_reachability_matrix() {
        let reach = |member: &str, others: &[&str]| v1::Reach {
            member: member.to_owned(),
            others: others.iter().map(|other| (*other).to_owned()).collect(),
        };
        let reaches = [reach("n1", &["n2"]), reach("n2", &["n1", "n3"])];
        let links = |level: &str| finding(level, LINKS, "n1 does not reach n3".to_owned(), "");
        let shown = text(&[links(PROBLEM), links(PROBLEM)], &reaches);
        let rows: Vec<String> = shown
            .lines()
            .skip(2)
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(
            rows,
            ["FROM n1 n2 n3", "n1 . yes NO", "n2 yes . yes", "n3 ? ? ."]
        );
        assert_eq!(text(&[links("ok")], &reaches).lines().count(), 1);
    }

    #[test]
    fn a_member_that_only_the_client_reaches_is_partitioned() {
        let endpoint: Endpoint = "db1:7400".parse().expect("an endpoint");
        let status = v1::StatusReply {
            answered_by: "n1".to_owned(),
            members: ["n1", "n2", "n3"]
                .map(|name| v1::MemberStatus {
                    name: name.to_owned(),
                    ..v1::MemberStatus::default()
                })
                .into(),
            ..v1::StatusReply::default()
        };
        let reach = |member: &str, other: &str| v1::Reach {
            member: member.to_owned(),
            others: vec![other.to_owned()],
        };
        let mut reaches = vec![reach("n2", "n3"), reach("n3", "n2")];
        let found = check_partitioned(&endpoint, &status, &mut reaches).expect("it is cut off");
        assert_eq!(
            found.text,
            "n1 is reachable at db1:7400 from this host, but not from n2, n3"
        );
        assert_eq!(reaches[2].others, ["n2", "n3"]);
        // The members themselves check a member that they could query.
        assert_eq!(check_partitioned(&endpoint, &status, &mut reaches), None);
        // No member has reported its links.
        assert_eq!(check_partitioned(&endpoint, &status, &mut Vec::new()), None);
    }
}
