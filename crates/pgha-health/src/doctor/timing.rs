//! Compares the measured round-trip and fsync times with what the settings tolerate, and checks
//! that sidecars stay in memory.

use pgha_core::report::{MemoryResidency, human_micros};
use pgha_node::context::Joined;
use pgha_node::latency::{FactsByMember, describe_slow_fsync, voter_facts};

use super::{CheckStatus, Findings};

/// Shorter round trips fit any `lease_ms` that is accepted.
const NEAR_US: u64 = 20_000;
/// About how many fsyncs a failover waits for, one after the other, if it includes a Raft election.
const FSYNCS_PER_FAILOVER: u64 = 20;

pub(super) fn check(joined: &Joined, findings: &mut Findings) {
    let lease_ms = joined
        .raft
        .state()
        .borrow()
        .state
        .settings
        .lease()
        .lease_ms();
    let voters = voter_facts(joined);
    check_round_trips(&voters, lease_ms, findings);
    check_fsyncs(&voters, findings);
    check_memory_lock(&voters, findings);
}

/// The lease in which three renewals, two stalls of 150 ms, a round trip and one retransmission fit
/// before writes stop.
fn lease_ms_needed(round_trip_us: u64) -> u64 {
    (500 + round_trip_us / 500).saturating_mul(30) / 11
}

fn check_round_trips(voters: &FactsByMember, lease_ms: u64, findings: &mut Findings) {
    let pairs = voters.iter().flat_map(|(from, facts)| {
        let each = facts.round_trip_us.iter();
        each.map(move |(to, us)| (*us, from, to))
    });
    let Some((us, from, to)) = pairs.filter(|it| voters.contains_key(it.2)).max() else {
        return;
    };
    let time = human_micros(us);
    let text = format!("the longest round trip between voters is {time}, from {from} to {to}");
    let needed = lease_ms_needed(us);
    if us <= NEAR_US || needed <= lease_ms {
        return findings.add(CheckStatus::Ok, "round trips", &text, "");
    }
    let text = format!("{text}; with lease_ms={lease_ms}, one lost packet can interrupt writes");
    let value = needed.next_multiple_of(500);
    let hint = format!(
        "run `pgha-ctl settings set lease_ms={value}`; a failover after the loss of a host then \
         takes at least {value} ms, and a restarted voter waits as long before it supports a new primary"
    );
    findings.add(CheckStatus::Warning, "round trips", &text, &hint);
}

fn check_fsyncs(voters: &FactsByMember, findings: &mut Findings) {
    let times = voters
        .iter()
        .filter_map(|(name, it)| Some((it.fsync_us?, name)));
    let Some((us, name)) = times.max() else {
        return;
    };
    let Some(text) = describe_slow_fsync(voters) else {
        let time = human_micros(us);
        let text = format!("the slowest Raft store fsync takes {time}, on {name}");
        return findings.add(CheckStatus::Ok, "fsync", &text, "");
    };
    let failover = human_micros(us.saturating_mul(FSYNCS_PER_FAILOVER));
    let text =
        format!("{text}; a failover that depends on the slowest member can take {failover} longer");
    let hint = "check the disk under data_dir, or move data_dir/raft to a faster one; a longer lease_ms does not help";
    findings.add(CheckStatus::Warning, "fsync", &text, hint);
}

fn check_memory_lock(voters: &FactsByMember, findings: &mut Findings) {
    let known = voters
        .iter()
        .filter_map(|(name, it)| Some((name, it.memory.as_deref()?)));
    let unlocked = known
        .clone()
        .filter(|it| it.1 == MemoryResidency::Unlocked.as_str());
    let unlocked = unlocked
        .map(|it| it.0.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    // Not a warning: most hosts have a low limit, and `check` would never report OK on them.
    let text = match unlocked.is_empty() {
        true if known.count() == 0 => return,
        true => "the sidecars cannot be paged out".to_owned(),
        false => format!(
            "the sidecar runs without locked memory on {unlocked}, which matters only under memory \
             pressure; to lock it, raise the memlock limit (systemd: `LimitMEMLOCK=infinity`, \
             Docker: `--ulimit memlock=-1`), or give the container a memory limit and no swap"
        ),
    };
    findings.add(CheckStatus::Ok, "memory", &text, "");
}

#[cfg(test)]
mod tests {
    use pgha_core::report::Facts;
    use pgha_proto::v1::Finding;

    use super::*;

    /// The finding where n1 reports `facts` and n2 nothing special.
    fn found(facts: Facts, check: impl Fn(&FactsByMember, &mut Findings)) -> Finding {
        let voters = [
            ("n1".to_owned(), facts),
            ("n2".to_owned(), Facts::default()),
        ];
        let mut findings = Findings::default();
        check(&voters.into(), &mut findings);
        findings.0.pop().unwrap_or_default()
    }

    #[test]
    fn a_long_round_trip_between_voters_gets_a_lease_that_fits() {
        let hint = |to: &str, ms: u64, lease_ms| {
            let facts = Facts {
                round_trip_us: [(to.to_owned(), ms * 1000)].into(),
                ..Facts::default()
            };
            found(facts, |voters, to| check_round_trips(voters, lease_ms, to)).way_out
        };
        assert_eq!(hint("n2", 1, 1010), "");
        assert_eq!(hint("n2", 20, 1500), "");
        assert_eq!(
            hint("n2", 160, 1500),
            "run `pgha-ctl settings set lease_ms=2500`; a failover after the loss of a host then \
             takes at least 2500 ms, and a restarted voter waits as long before it supports a new primary"
        );
        assert_eq!(hint("n2", 160, 2500), "");
        assert_eq!(hint("learner", 160, 1500), "");
    }

    #[test]
    fn a_slow_disk_is_a_warning_and_refused_locking_is_only_mentioned() {
        let facts = |fsync_us, residence: MemoryResidency| Facts {
            fsync_us: Some(fsync_us),
            memory: Some(residence.as_str().to_owned()),
            ..Facts::default()
        };
        let (good, bad) = (
            facts(2000, MemoryResidency::Copied),
            facts(400_000, MemoryResidency::Unlocked),
        );
        assert_eq!(found(good.clone(), check_fsyncs).level, "ok");
        assert_eq!(found(good, check_memory_lock).level, "ok");
        let slow = found(bad.clone(), check_fsyncs);
        assert_eq!(slow.level, "warning");
        assert!(slow.text.contains("400 ms on n1"), "{slow:?}");
        let unlocked = found(bad, check_memory_lock);
        assert_eq!(unlocked.level, "ok");
        assert!(unlocked.text.contains("on n1") && unlocked.text.contains("LimitMEMLOCK"));
    }
}
