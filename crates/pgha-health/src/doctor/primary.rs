//! Whether clients can write, and whether a failover would restore that.

use pgha_core::report::{Finding, MemberReport, PortFailure};
use pgha_core::{ClusterState, MemberName};
use pgha_node::peers::LatestReports;
use pgha_node::status;
use pgha_raft::StateView;

use super::{CheckStatus, Findings};

pub(super) fn check(view: &StateView, latest: &LatestReports, findings: &mut Findings) {
    let state = &view.state;
    let finding = |level, text: &str| {
        let (text, hint) = (
            text.to_owned(),
            "run `pgha-ctl status` to see why".to_owned(),
        );
        Some((level, Finding { text, hint }))
    };
    let mut good = "one primary is accepting writes".to_owned();
    let bad = match (latest.primary(view), &state.source) {
        (Some(name), _) => latest
            .report(&name)
            .and_then(|it| fault_of(it, state, latest)),
        (None, Some(source)) => {
            good = format!("this cluster is a read-only standby of {}", source.name());
            None
        }
        (None, None) if latest.view(state).is_handing_over() => finding(
            CheckStatus::Warning,
            "a switchover or restart is in progress",
        ),
        (None, None) => match state
            .primary()
            .filter(|it| it.opened && latest.report(&it.node).is_none())
        {
            Some(record) => finding(
                CheckStatus::Problem,
                &format!(
                    "the primary {} is unreachable, so it is unknown whether it accepts writes",
                    record.node
                ),
            ),
            None => finding(CheckStatus::Problem, "no member is accepting writes"),
        },
    };
    match bad {
        Some((level, Finding { text, hint })) => findings.add(level, "primary", &text, &hint),
        None => findings.add(CheckStatus::Ok, "primary", &good, ""),
    }
    if state.paused && state.pause_ends.is_none() {
        let text = "automatic failover is paused, and the pause has no end";
        findings.add(CheckStatus::Warning, "pause", text, "run `pgha-ctl resume`");
    }
}

fn fault_of(
    primary: &MemberReport,
    state: &ClusterState,
    latest: &LatestReports,
) -> Option<(CheckStatus, Finding)> {
    let name = &primary.name;
    if let Some(Finding { text, hint }) = status::write_obstacle(primary) {
        let text = format!("{name} cannot accept writes: {text}");
        return Some((CheckStatus::Problem, Finding { text, hint }));
    }
    let failures = state.members.keys().filter_map(|tester| {
        let failure = latest.report(tester)?.links.port_failure.as_ref()?;
        (failure.epoch == state.epoch).then_some((tester, failure))
    });
    port_fault(name, &Vec::from_iter(failures), state).or_else(|| {
        let text = format!(
            "{name} may not be completing commits: {}",
            primary.write_doubt()?
        );
        let hint = "run `pgha-ctl doctor` again; pgha acts if this lasts".to_owned();
        Some((CheckStatus::Warning, Finding { text, hint }))
    })
}

/// It is only a warning if the testers reach no member's port: a firewall may admit only applications.
fn port_fault(
    primary: &MemberName,
    failures: &[(&MemberName, &PortFailure)],
    state: &ClusterState,
) -> Option<(CheckStatus, Finding)> {
    let error = &failures.first()?.1.error;
    let address = &state.members.get(primary)?.addresses.proxy_read_write;
    let testers = Vec::from_iter(failures.iter().map(|it| it.0.as_str())).join(", ");
    let level = match failures.iter().any(|it| !it.1.working.is_empty()) {
        true => CheckStatus::Problem,
        false => CheckStatus::Warning,
    };
    let text = format!("new connections from {testers} to {primary} at {address} fail: {error}");
    let hint = format!(
        "check the firewall, the MTU, the conntrack table and the open file limit of {primary}"
    );
    Some((level, Finding { text, hint }))
}
