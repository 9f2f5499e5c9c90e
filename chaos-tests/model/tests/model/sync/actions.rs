//! The enabled actions and their effects.

use std::sync::Arc;

use super::properties::{RECEIVER, Set};
use super::state::{Change, State};
use super::{Rules, SyncModel};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// A client of this primary writes.
    Commit(usize),
    Flush(usize),
    Begin(Set),
    /// This primary's walsender for this standby reloads the newest set.
    Reload(usize, usize),
    ReloadCheckpointer(usize),
    /// This primary's walsender for this standby exits.
    Disconnect(usize, usize),
    /// This member connects to the newest primary, through a walsender that has loaded this set.
    Connect(usize, Set),
    /// This member is fenced, or its WAL receiver has exited or was killed. It reports its position.
    Report(usize),
    Promote(usize, Set),
}

impl SyncModel {
    pub(super) fn add_enabled_actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.add_set_changes(state, actions);
        for index in 0..self.members {
            self.add_primary_actions(state, index, actions);
            self.add_member_actions(state, index, actions);
        }
        if state.epoch <= self.promotions {
            for index in self.electable(state) {
                let sets = self
                    .sets
                    .iter()
                    .filter(|set| self.is_valid_set(**set, index));
                actions.extend(sets.map(|set| Action::Promote(index, *set)));
            }
        }
    }

    fn add_set_changes(&self, state: &State, actions: &mut Vec<Action>) {
        let serves = state.members[state.primary].serving.is_some();
        if serves && state.changes_left > 0 && state.change == Change::None {
            let follows = |set: &&Set| {
                **set != state.newest
                    && self.is_valid_set(**set, state.primary)
                    && (!self.single_steps || set.is_one_step_from(&state.newest))
            };
            let sets = self.sets.iter().filter(follows);
            actions.extend(sets.map(|set| Action::Begin(*set)));
        }
    }

    fn add_primary_actions(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        let Some(primary) = &state.members[index].serving else {
            return;
        };
        if primary.opened && state.commits_left > 0 {
            actions.push(Action::Commit(index));
        }
        if primary.backends != primary.configured {
            actions.push(Action::ReloadCheckpointer(index));
        }
        for (standby, sender) in primary.senders.iter().enumerate() {
            let Some(sender) = sender else {
                continue;
            };
            if sender.set != primary.configured {
                actions.push(Action::Reload(index, standby));
            }
            if self.loses_connections {
                actions.push(Action::Disconnect(index, standby));
            }
        }
    }

    fn add_member_actions(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        let member = &state.members[index];
        if member.reported {
            return;
        }
        if let Some(upstream) = member.follows
            && member.wal.end() < state.members[upstream].wal.end()
        {
            actions.push(Action::Flush(index));
        }
        let primary = &state.members[state.primary];
        let is_member = !self.has_receiver || index != usize::from(RECEIVER);
        if is_member {
            actions.push(Action::Report(index));
        }
        if let Some(serving) = &primary.serving
            && index != state.primary
            && member.follows != Some(state.primary)
        {
            actions.push(Action::Connect(index, serving.configured));
            // The postmaster loads a set before the checkpointer does, and new walsenders inherit
            // it.
            if serving.backends != serving.configured {
                actions.push(Action::Connect(index, serving.backends));
            }
        }
    }

    pub(super) fn act(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Commit(index) => {
                let member = &mut state.members[index];
                member.wal.write(member.serving.as_ref()?.epoch);
                state.commits_left -= 1;
            }
            Action::Flush(index) => {
                let upstream = state.members[index].follows?;
                let upstream_wal = state.members[upstream].wal;
                let member = &mut state.members[index];
                let end = member.wal.end() + 1;
                member.wal = upstream_wal.up_to(end);
                let primary = state.members[upstream].serving.as_mut()?;
                primary.senders[index].as_mut()?.flushed = end;
            }
            Action::Begin(set) => {
                let next = if self.single_steps {
                    state.in_force.begin((*set).clone()).ok()?
                } else {
                    state.in_force.replace_step((*set).clone())
                };
                state.in_force = Arc::new(next);
                state.change = Change::InProgress;
                (state.from, state.newest) = (state.newest, set);
                state.changes_left -= 1;
                state.members[state.primary].serving.as_mut()?.configured = set;
            }
            Action::Reload(index, standby) => {
                let primary = state.members[index].serving.as_mut()?;
                primary.senders[standby].as_mut()?.set = primary.configured;
            }
            Action::ReloadCheckpointer(index) => {
                let primary = state.members[index].serving.as_mut()?;
                primary.backends = primary.configured;
            }
            Action::Disconnect(index, standby) => {
                state.members[index].serving.as_mut()?.senders[standby] = None;
                let standby = &mut state.members[standby];
                standby.follows = standby.follows.filter(|upstream| *upstream != index);
            }
            Action::Connect(index, set) => state.connect(index, set),
            Action::Report(index) => {
                state.stop(index);
                if self.rules != Rules::StuckReceiverIgnored {
                    state.members[index].follows = None;
                }
                state.members[index].reported = true;
            }
            Action::Promote(index, set) => self.promote(state, index, set),
        }
        Some(())
    }

    fn promote(&self, state: &mut State, index: usize, set: Set) {
        state.members[state.primary].was_primary = self.rules == Rules::EveryFormerPrimary;
        state.epoch += 1;
        state.members[index].wal.write(state.epoch);
        state.members[index].was_primary = false;
        state.serve(index, set);
        for member in &mut state.members {
            member.reported = false;
        }
        self.at_change_of_primary(state, set);
    }
}
