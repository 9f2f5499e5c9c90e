//! Gray failures: names a member whose disk, link or commit wait is far worse than its peers'. It
//! still works, so that is only a warning.

use std::time::Duration;

use futures_util::future::join_all;
use pgha_core::report::{Facts, human_micros};
use pgha_node::context::Joined;
use pgha_runtime::net::failed_connections;

use super::{CheckStatus, Findings};

/// An outlier takes this many times as long as the median of the others, and at least `SLOW_US`.
const FACTOR: u64 = 10;
const SLOW_US: u64 = 20_000;
/// With 10% packet loss, at least `LOST_MIN` of so many connections fail in 99% of the tests.
const CONNECTIONS: usize = 32;
const LOST_MIN: usize = 2;
/// TCP repeats a lost SYN after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How many test connections from this member to each other one have failed.
#[derive(Default)]
pub(super) struct PacketLoss(Vec<(String, usize)>);

impl PacketLoss {
    pub(super) async fn probe(joined: Option<&Joined>) -> Self {
        let Some(joined) = joined else {
            return Self::default();
        };
        let view = joined.raft.state().borrow().clone();
        let others = view
            .state
            .members
            .iter()
            .filter(|it| it.0 != joined.peers.me());
        let tests = others.map(|(name, member)| async move {
            let was_up = joined.latest_reports().report(name).is_some();
            let test = failed_connections(&member.addresses.raft, CONNECTIONS, CONNECT_TIMEOUT);
            let lost = tokio::time::timeout(CONNECT_TIMEOUT + LOOKUP_TIMEOUT, test)
                .await
                .ok()??;
            // Other checks report a member that is down, or has only just started.
            let is_up = was_up && joined.latest_reports().report(name).is_some();
            (lost < CONNECTIONS || is_up).then(|| (name.0.clone(), lost))
        });
        Self(join_all(tests).await.into_iter().flatten().collect())
    }

    pub(super) fn check(&self, me: &str, findings: &mut Findings) {
        let lossy = Vec::from_iter(self.0.iter().filter(|(_, lost)| *lost >= LOST_MIN));
        let is_mine = lossy.len() > 1 && lossy.len() == self.0.len();
        for (other, lost) in lossy {
            let name = if is_mine { me } else { other };
            let fault = match *lost == CONNECTIONS {
                true => "blocks new connections",
                false => "loses packets",
            };
            let text = format!(
                "the link of {name} {fault}: {lost} of {CONNECTIONS} test connections from {me} to {other} failed"
            );
            let hint =
                format!("check the network of {name}, and keep the primary on another member");
            findings.add(CheckStatus::Warning, "packet loss", &text, &hint);
        }
    }
}

pub(super) fn check(joined: &Joined, loss: &PacketLoss, findings: &mut Findings) {
    let (view, latest) = (
        joined.raft.state().borrow().clone(),
        joined.latest_reports(),
    );
    let reports = view
        .state
        .data_members()
        .filter_map(|(name, _)| latest.report(name));
    check_times(
        &Vec::from_iter(reports.map(|it| (it.name.as_str(), &it.facts))),
        findings,
    );
    loss.check(joined.peers.me().as_str(), findings);
}

fn check_times(members: &[(&str, &Facts)], findings: &mut Findings) {
    let flushes = members
        .iter()
        .filter_map(|(name, it)| Some((*name, it.data_fsync_us?)));
    for (name, times) in outliers(&Vec::from_iter(flushes)) {
        let text = format!("a flush of PostgreSQL's disk on {name} takes {times}");
        let hint = format!("check the storage of {name}, and keep the primary on another member");
        findings.add(CheckStatus::Warning, "slow disk", &text, &hint);
    }
    for (_, primary) in members {
        // Distance is no fault.
        let waits = primary.commit_wait_us.iter().filter_map(|(name, us)| {
            Some((
                name.as_str(),
                us.saturating_sub(*primary.round_trip_us.get(name)?),
            ))
        });
        for (name, times) in outliers(&Vec::from_iter(waits)) {
            let text =
                format!("beyond the round trip, a confirmation of commits by {name} takes {times}");
            let hint = format!(
                "check the storage, network and load of {name}, or run `pgha-ctl member set {name} no_sync=true`"
            );
            findings.add(CheckStatus::Warning, "slow standby", &text, &hint);
        }
    }
}

/// The members whose time stands out, each with a comparison.
fn outliers<'a>(times: &[(&'a str, u64)]) -> impl Iterator<Item = (&'a str, String)> {
    times.iter().filter_map(|&(name, us)| {
        let mut others = Vec::from_iter(times.iter().filter(|it| it.0 != name).map(|it| it.1));
        others.sort_unstable();
        let usual = *others.get(others.len() / 2)?;
        (us >= SLOW_US.max(usual * FACTOR)).then(|| {
            (
                name,
                format!(
                    "{}, against {} for the others",
                    human_micros(us),
                    human_micros(usual)
                ),
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_is_slow_and_far_worse_than_its_peers_is_named() {
        for (times, named) in [
            ([80_000, 900, 2_000], vec!["a"]),
            ([80_000, 70_000, 60_000], vec![]),
            ([80_000, 70_000, 100], vec![]),
            ([9_000, 10, 10], vec![]),
        ] {
            let times = Vec::from_iter(["a", "b", "c"].into_iter().zip(times));
            assert_eq!(Vec::from_iter(outliers(&times).map(|it| it.0)), named);
        }
    }

    #[test]
    fn a_distant_standby_is_not_slow() {
        let by_name = |b, c| [("b".to_owned(), b), ("c".to_owned(), c)].into();
        for (round_trip_us, warnings) in [(80_000, 0), (300, 1)] {
            let facts = Facts {
                commit_wait_us: by_name(1_000, 81_000),
                round_trip_us: by_name(300, round_trip_us),
                ..Facts::default()
            };
            let mut findings = Findings::default();
            check_times(&[("a", &facts)], &mut findings);
            assert_eq!(findings.0.len(), warnings);
        }
    }

    #[test]
    fn loss_to_all_members_is_blamed_on_this_one() {
        for (to_c, blamed) in [(0, "the link of b"), (7, "the link of a")] {
            let mut findings = Findings::default();
            PacketLoss(vec![("b".to_owned(), 6), ("c".to_owned(), to_c)]).check("a", &mut findings);
            assert!(findings.0[0].text.starts_with(blamed));
        }
    }
}
