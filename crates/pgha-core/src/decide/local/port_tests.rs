//! A voter's test connections to the port at which clients reach the primary.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::{ClusterState, Epoch, MemberName, Mono};

/// The time between two tests. With [`super::Host::latency`], it is also their timeout, which allows
/// for a lost SYN.
pub const PORT_TEST_INTERVAL: Duration = Duration::from_secs(2);

/// The results since the primary's port last worked. They outlast its restart in place.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PortTests {
    /// The first decision after this time begins the next test.
    due: Mono,
    /// The epoch and the primary of the last test.
    tested: Option<(Epoch, MemberName)>,
    /// The epoch of the last failure.
    pub(in crate::decide) failed_in: Epoch,
    /// The number of failures in a row. Unlike a duration, it does not grow while the host is paused.
    pub(in crate::decide) failures: u32,
    pub(in crate::decide) error: String,
    /// The other members whose ports work.
    pub(in crate::decide) working: BTreeSet<MemberName>,
}

impl PortTests {
    /// Follows [`crate::decide::Decision::tests_port`], and returns the members to test now. After a
    /// failure they include the possible successors, which a firewall may block too.
    pub fn begin(
        &mut self,
        is_wanted: bool,
        (state, me): (&ClusterState, &MemberName),
        now: Mono,
    ) -> Vec<MemberName> {
        let Some(primary) = state.primary() else {
            return Vec::new();
        };
        if self.tested.as_ref().is_some_and(|it| it.1 != primary.node) {
            self.failures = 0;
        }
        let is_retest =
            self.failures > 0 && self.tested.as_ref().is_some_and(|it| it.0 != primary.epoch);
        if !is_wanted || now < self.due && !is_retest {
            return Vec::new();
        }
        self.tested = Some((primary.epoch, primary.node.clone()));
        // Aligned with the sidecar's other periodic work.
        let interval = PORT_TEST_INTERVAL.as_secs() * 1_000_000_000;
        self.due = Mono::from_nanos((now.as_nanos() / interval + 1) * interval);
        if self.failures == 0 {
            self.working.clear();
        }
        let names = state.data_members().map(|(name, _)| name);
        let is_due = |it: &&MemberName| **it == primary.node || self.failures > 0 && *it != me;
        names.filter(is_due).cloned().collect()
    }

    /// Records the result of a test that began in `epoch`.
    pub fn record(&mut self, epoch: Epoch, name: MemberName, result: Result<(), String>) {
        let Some((_, primary)) = self.tested.as_ref().filter(|it| it.0 == epoch) else {
            return;
        };
        match (name == *primary, result) {
            (true, Ok(())) => self.failures = 0,
            (true, Err(error)) => {
                (self.failures, self.failed_in, self.error) = (self.failures + 1, epoch, error);
            }
            (false, Ok(())) => drop(self.working.insert(name)),
            (false, Err(_)) => drop(self.working.remove(&name)),
        }
    }
}
