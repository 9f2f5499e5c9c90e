//! Demotes the cluster to a standby cluster, and promotes it again. pgha queries the source first
//! to prevent split brain between sites, and shows the operator what would be lost.

use pgha_core::operation::Change;
use pgha_core::report::MemberState;
use pgha_core::{ClusterState, Lsn, Secret, Source, SystemIdentifier};
use pgha_node::context::Joined;
use pgha_node::postgres::probe_source_addresses;
use pgha_postgres::{SourceError, SourceProbe};
use pgha_proto::v1;
use pgha_raft::StateView;

use super::preflight::RECLONE_FINDING;

/// More addresses than a cluster has members.
const ADDRESSES_MAX: usize = 20;
const TEXT_MAX: usize = 255;

type Resolved = Result<(Change, String), String>;

pub(super) async fn demote(
    joined: &Joined,
    view: &StateView,
    wanted: v1::DemoteCluster,
) -> Resolved {
    let state = &view.state;
    let mut source = validate_source(wanted)?;
    let name = source.name();
    let answers = probe_source_addresses(&source).await;
    let found = best_answer(&answers);
    source.consent = Some(state.consent_to_follow(found.map(|(_, answer)| &answer.history)));
    let own = state.system_identifier.unwrap_or_default();
    let text = match found {
        Some((address, answer)) => {
            source.system_identifier = answer.history.system_identifier;
            if is_own_address(state, address) {
                return Err(format!(
                    "{address} belongs to this cluster: specify an address of the source cluster"
                ));
            }
            if source.system_identifier != own {
                ensure_all_can_reclone(joined, state)?;
            }
            describe_loss(joined, view, &name, answer)
        }
        None if is_confirmed_read_only(&answers) => {
            source.system_identifier = own;
            format!("{name} is currently read-only, and replication starts once it is promoted")
        }
        None => {
            return Err(format!(
                "cannot replicate from {name}: {}",
                describe_errors(&answers)
            ));
        }
    };
    let text = format!("this cluster becomes a read-only standby of {name}; {text}");
    Ok((Change::DemoteCluster(Box::new(source)), text))
}

pub(super) async fn promote(
    joined: &Joined,
    view: &StateView,
    wanted: &v1::PromoteCluster,
) -> Resolved {
    let state = &view.state;
    let Some(source) = &state.source else {
        let why = "this cluster is not a standby cluster: `pgha-ctl status` shows its primary";
        return Err(why.to_owned());
    };
    let name = source.name();
    let answers = probe_source_addresses(source).await;
    let writable = answers.iter().find_map(|(address, answer)| {
        let answer = answer.as_ref().ok()?;
        answer.is_writable.then_some(address)
    });
    let is_sure = writable.is_none() && is_confirmed_read_only(&answers);
    if !is_sure && !wanted.source_is_down {
        let why = match writable {
            Some(address) => format!("{address} is accepting writes"),
            None => {
                let why = describe_errors(&answers);
                format!("could not determine whether {name} is accepting writes: {why}")
            }
        };
        return Err(format!(
            "{why}. If both sites accept writes (split brain), one site's writes will be lost. \
             Demote the source first, or make sure that it is stopped and retry with \
             --source-is-down"
        ));
    }
    let latest = joined.latest_reports();
    let reports = state.members.keys().filter_map(|name| latest.report(name));
    let best = reports.filter_map(|report| report.received).max();
    let is_rebuilding = |(name, _)| {
        let state = latest.report(name).map(|report| report.state);
        matches!(
            state,
            Some(MemberState::Cloning | MemberState::Rewinding | MemberState::Starting)
        )
    };
    if best.is_none() && state.data_members().all(is_rebuilding) {
        return Err(format!(
            "no member has consistent data yet, and they may need {name} to get there: wait until one accepts connections"
        ));
    }
    let answered = answers
        .iter()
        .filter_map(|(_, answer)| Some(answer.as_ref().ok()?.wal_end));
    let end = answered.max().or_else(|| latest.source_wal_end(state));
    let lacks = match best.zip(end) {
        Some((best, end)) => {
            let lacks = best.bytes_behind(end);
            format!("it is {lacks} bytes behind the last known WAL position of {name}")
        }
        None => format!("the last WAL position of {name} is unknown"),
    };
    let text = format!("this cluster stops replicating from {name} and elects a primary; {lacks}");
    Ok((Change::PromoteCluster, text))
}

/// Fails if a member's data directory cannot be replaced by a re-clone.
fn ensure_all_can_reclone(joined: &Joined, state: &ClusterState) -> Result<(), String> {
    let latest = joined.latest_reports();
    let finding = state.members.keys().find_map(|name| {
        let finding = latest.report(name)?.findings.get(RECLONE_FINDING)?;
        Some(format!("{name}: {}: {}", finding.text, finding.hint))
    });
    finding.map_or(Ok(()), Err)
}

fn validate_source(wanted: v1::DemoteCluster) -> Result<Source, String> {
    let v1::DemoteCluster {
        addresses,
        user,
        password,
        slots,
        require_tls,
    } = wanted;
    if addresses.is_empty() || addresses.len() > ADDRESSES_MAX {
        return Err(format!("specify 1 to {ADDRESSES_MAX} source addresses"));
    }
    for address in &addresses {
        let port = address.rsplit_once(':').and_then(|(host, port)| {
            let named = !host.is_empty() && !host.contains([' ', ',', '\'']);
            port.parse::<u16>().ok().filter(|port| named && *port > 0)
        });
        if port.is_none() || address.len() > TEXT_MAX {
            return Err(format!("invalid address {address:?}: expected HOST:PORT"));
        }
    }
    if user.is_empty() || user.len() > TEXT_MAX || password.len() > TEXT_MAX {
        return Err(format!(
            "the role name must not be empty, and the name and password are each limited to {TEXT_MAX} bytes"
        ));
    }
    Ok(Source {
        addresses,
        user,
        password: Secret::new(password),
        slots,
        require_tls,
        system_identifier: SystemIdentifier::default(),
        index: 0,
        consent: None,
    })
}

type Answers = [(String, Result<SourceProbe, SourceError>)];

/// The answer of the writable address, or else any answer.
fn best_answer(answers: &Answers) -> Option<(&String, &SourceProbe)> {
    let answered = answers
        .iter()
        .filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    answered.max_by_key(|(_, answer)| answer.is_writable)
}

/// Whether the source confirmed that it accepts no writes. A missing answer proves nothing.
fn is_confirmed_read_only(answers: &Answers) -> bool {
    let confirms = |answer: &Result<SourceProbe, SourceError>| match answer {
        Ok(answer) => !answer.is_writable,
        Err(error) => error.is_read_only(),
    };
    answers.iter().any(|(_, answer)| confirms(answer))
}

fn describe_errors(answers: &Answers) -> String {
    let failed = answers.iter().filter_map(|(address, answer)| {
        let error = answer.as_ref().err()?;
        Some(format!("{address}: {error}"))
    });
    failed.collect::<Vec<_>>().join("; ")
}

fn is_own_address(state: &ClusterState, address: &str) -> bool {
    let members = state.members.values();
    let mut ports = members.flat_map(|member| {
        let addresses = &member.addresses;
        [
            &addresses.proxy_read_write,
            &addresses.postgres,
            &addresses.proxy_read_only,
        ]
    });
    ports.any(|port| port == address)
}

/// Describes the data that this cluster has and the source lacks.
fn describe_loss(joined: &Joined, view: &StateView, name: &str, answer: &SourceProbe) -> String {
    let state = &view.state;
    if state.system_identifier != Some(answer.history.system_identifier) {
        return format!(
            "all data in this cluster will be replaced by a clone of {name}; each member moves its old data aside"
        );
    }
    let latest = joined.latest_reports();
    let primary = state
        .primary()
        .and_then(|record| latest.report(&record.node));
    let Some(end) = primary.and_then(|primary| primary.received) else {
        return format!(
            "any WAL that {name} does not have will be discarded; its amount is unknown"
        );
    };
    let timeline = state.lineage.head;
    if answer.history.timeline == timeline {
        let behind = answer.wal_end.bytes_behind(end);
        return format!(
            "{name} is {behind} bytes behind and will catch up while this cluster's primary shuts down"
        );
    }
    let own = state.lineage.path_to(timeline).unwrap_or_default();
    let divergence_point = own.iter().rev().find_map(|(timeline, until)| {
        let left = answer.history.left.get(timeline)?;
        Some(until.unwrap_or(end).min(*left))
    });
    let lost = divergence_point.unwrap_or(Lsn::ZERO).bytes_behind(end);
    format!("{lost} bytes of WAL that {name} does not have will be discarded")
}
