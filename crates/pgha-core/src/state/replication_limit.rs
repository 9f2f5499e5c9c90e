//! Derives how many WAL senders and replication slots each member is started with.

use super::ClusterState;
use super::refusal::{Applied, Refusal};
use crate::Command;

/// PostgreSQL's default. The limit rises in steps of this size, because each change needs a restart.
pub const REPLICATION_LIMIT_MIN: u32 = 10;
/// With the primary's own share, enough for a clone and one more base backup, at two senders each.
const SPARE: usize = 3;

impl ClusterState {
    /// The least `max_wal_senders` and `max_replication_slots`. It is the same on all members,
    /// because a standby needs as many WAL senders as its primary.
    pub fn replication_limit(&self) -> u32 {
        self.limit_for(0, 0).max(self.replication_limit_peak)
    }

    /// The new limit, if one more member raises it.
    pub fn replication_limit_for_new_member(&self) -> Option<u32> {
        Some(self.limit_for(1, 0)).filter(|it| *it > self.replication_limit())
    }

    /// The limit for the members, and for the declared slots or the users' `clients`, which
    /// include those slots once they exist.
    fn limit_for(&self, new_members: usize, clients: usize) -> u32 {
        let members = self.data_members().count() + self.admitted.len() + new_members;
        let needed = members + self.settings.declared_slots().count().max(clients) + SPARE;
        let needed = u32::try_from(needed).unwrap_or_default();
        needed.next_multiple_of(REPLICATION_LIMIT_MIN)
    }

    /// The command that records a new peak, so that the limit never falls and asks for no restart
    /// that gains nothing.
    pub(crate) fn raise_replication_limit_command(&self, clients: usize) -> Option<Command> {
        let limit = self.limit_for(0, clients);
        (limit > self.replication_limit_peak.max(REPLICATION_LIMIT_MIN))
            .then_some(Command::RaiseReplicationLimit(limit))
    }

    pub(super) fn raise_replication_limit(&mut self, limit: u32) -> Applied {
        if limit <= self.replication_limit_peak {
            return Err(Refusal::Unchanged);
        }
        self.replication_limit_peak = limit;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_members_slots_and_clients_and_never_falls() {
        let mut state = ClusterState::default();
        let names = (1..=7).map(|number| format!("n{number}").into());
        state.admitted.extend(names);
        assert_eq!(state.replication_limit(), 10);
        assert_eq!(state.raise_replication_limit_command(0), None);
        assert_eq!(state.replication_limit_for_new_member(), Some(20));
        state.settings.set("slots.feed", "physical").unwrap();
        assert_eq!(state.replication_limit(), 20);
        assert_eq!(state.replication_limit_for_new_member(), None);
        let command = state.raise_replication_limit_command(11).unwrap();
        state.apply(1, &command).unwrap();
        assert_eq!(state.raise_replication_limit_command(11), None);
        state.admitted.clear();
        assert_eq!(state.replication_limit(), 30);
    }
}
