//! Synchronous sets that change under load while primaries fail. Covers every interleaving of
//! walsender reloads, commits, confirmations, lost connections, reports, promotions, and former
//! primaries that are not yet fenced.

mod actions;
mod properties;
mod rules;
mod settle;
mod state;
#[cfg(test)]
mod tests;

use pgha_core::sync::Method;
use stateright::{Model, Property};

use actions::Action;
use properties::{RECEIVER, Set};
pub(crate) use rules::Rules;
use state::State;

#[derive(Clone, Debug)]
pub(crate) struct SyncModel {
    pub(crate) name: &'static str,
    rules: Rules,
    /// Whether a set is followed only by one that is a single step away.
    single_steps: bool,
    /// Whether connections can be lost. Irrelevant for quorum sets, where a disconnected standby
    /// equals one that stops flushing. With priority sets, the next standby on the list takes over.
    loses_connections: bool,
    /// Whether the last node is an external receiver, which confirms WAL but never reports.
    has_receiver: bool,
    /// Whether a set may list its own primary, which never confirms anything.
    lists_primary: bool,
    sets: Vec<Set>,
    members: usize,
    counts: Vec<usize>,
    changes: u8,
    commits: u8,
    /// The number of promotions executed; for one more, only the eligible candidates are checked.
    promotions: u8,
}

impl SyncModel {
    /// A primary and `standbys` standbys, with quorum sets of the given counts that change in
    /// single steps.
    pub(crate) fn new(
        name: &'static str,
        standbys: u8,
        counts: &[usize],
        changes: u8,
        commits: u8,
    ) -> Self {
        let model = Self {
            name,
            rules: Rules::Ours,
            single_steps: true,
            loses_connections: false,
            has_receiver: false,
            lists_primary: false,
            sets: Vec::new(),
            members: usize::from(standbys) + 1,
            counts: counts.to_vec(),
            changes,
            commits,
            promotions: 0,
        };
        model.with_methods(&[Method::Quorum])
    }

    /// Uses all sets of these methods, in every distinct permutation.
    fn with_methods(self, methods: &[Method]) -> Self {
        let fits = |set: &Set| {
            let receives = set.receiver().is_some();
            let lists_receiver = set.lists(&RECEIVER);
            (!self.has_receiver || !lists_receiver)
                && (!receives || self.has_receiver)
                && self.counts.contains(&set.count())
                && methods.contains(&set.method())
                && set
                    .names()
                    .iter()
                    .all(|name| usize::from(*name) < self.members)
        };
        Self {
            sets: Set::all().filter(fits).collect(),
            loses_connections: methods.contains(&Method::Priority),
            ..self
        }
    }

    /// The last member is a receiver outside of the cluster, which comes and goes.
    pub(crate) fn with_receiver(self) -> Self {
        let all = Self {
            has_receiver: true,
            ..self
        };
        all.with_methods(&[Method::Priority])
    }

    /// With changes of several things at once, as at a change of primary.
    pub(crate) fn in_large_steps(self) -> Self {
        Self {
            single_steps: false,
            ..self
        }
    }

    fn with_promotions(self, promotions: u8) -> Self {
        Self { promotions, ..self }
    }

    fn listing_the_primary(self) -> Self {
        Self {
            lists_primary: true,
            ..self
        }
    }

    /// Whether this primary may use the set.
    fn is_valid_set(&self, set: Set, primary: usize) -> bool {
        self.lists_primary || !set.lists(&(primary as u8))
    }

    pub(crate) fn with_rules(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }
}

impl Model for SyncModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let fits = self.sets.iter().filter(|set| self.is_valid_set(**set, 0));
        let state = |set: &Set| {
            let mut state = State::initial(self.members, *set, self.changes, self.commits);
            self.settle(&mut state);
            state
        };
        fits.map(state).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.add_enabled_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.act(&mut state, action)?;
        self.settle(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.all_properties()
    }
}
