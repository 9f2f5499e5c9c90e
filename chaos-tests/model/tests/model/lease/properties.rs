//! The invariants of every state, checked by the same functions as in the simulator.
//!
//! Coverage is recorded outside the states, where it does not multiply them.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pgha_core::gate::GateSetting;
use pgha_core::invariant::{self, GateView};
use pgha_core::lease::Hold;
use pgha_core::{Epoch, MemberName, Mono, RaftId};
use stateright::Property;

use super::LeaseModel;
use super::world::{Gate, PromotionViolation, State};

pub(super) static NAMES: LazyLock<[MemberName; 4]> =
    LazyLock::new(|| std::array::from_fn(|node| MemberName(format!("n{node}"))));

impl LeaseModel {
    pub(super) fn all_properties() -> Vec<Property<Self>> {
        vec![
            Property::always("P1 one gate", |model: &Self, state: &State| {
                model.note(state);
                invariant::check_one_gate(model.views(state)).is_ok()
            }),
            Property::always("P5 one promise at a time", |model: &Self, state: &State| {
                let one = |gate: &Gate| {
                    let member = &NAMES[gate.node];
                    invariant::check_one_lease(member, gate.epoch, model.views(state)).is_ok()
                };
                model.valid_leases(state).count() < 2 && state.gates.iter().all(one)
            }),
            Property::always(
                "P5 no earlier PostgreSQL runs",
                |_: &Self, state: &State| {
                    !Self::is_earlier_primary_running(state, state.highest_held)
                },
            ),
            Property::always("P5 granted by voters that adopted it", Self::is_adopted),
            Property::always("P6 epochs grow", |_: &Self, state: &State| {
                let mut epochs = state.gates.iter().map(|gate| gate.epoch);
                epochs.all(|epoch| epoch >= state.highest_held)
            }),
            Property::always("P6 promoted with the lease", |_: &Self, state: &State| {
                state.violation != Some(PromotionViolation::Start)
            }),
            Property::always(
                "P6 no timeline assigned twice",
                |_: &Self, state: &State| state.violation != Some(PromotionViolation::Timeline),
            ),
        ]
    }

    /// Whether each open gate's epoch is persisted by a quorum of its holder's membership, or of an
    /// earlier one, whose grants remain valid.
    fn is_adopted(&self, state: &State) -> bool {
        state.gates.iter().all(|gate| {
            let adopted = |id: RaftId| state.nodes[id.0 as usize].adopted >= gate.epoch;
            let mut membership = state.nodes[gate.node].membership;
            while !self.electorate(membership).reached(adopted) {
                if membership == 0 {
                    return false;
                }
                membership = Self::previous_membership(membership);
            }
            true
        })
    }

    /// The open gates, with their epochs and deadlines.
    pub(super) fn gates(&self, state: &State) -> Vec<Gate> {
        let now = self.now(state);
        let nodes = state.nodes.iter().enumerate();
        let open = nodes.filter_map(|(index, node)| {
            let mut holder = node.holder.clone()?;
            let epoch = holder.epoch();
            let (epoch, hold_at, close_at) = match (holder.hold(now), node.earlier) {
                // This is the deadline of direct clients and standbys, whatever the guard does. The
                // port's sessions are held sooner, but no invariant relies on that.
                (Hold::Held(until), _) if node.promoted => (epoch, until.close, until.close),
                _ if node.assumes_lease => (epoch, Mono::NEVER, Mono::NEVER),
                (_, Some(earlier)) if now < earlier.close => {
                    (earlier.epoch, earlier.close, earlier.close)
                }
                _ => return None,
            };
            Some(Gate {
                node: index,
                epoch,
                hold_at,
                close_at,
            })
        });
        open.collect()
    }

    fn views<'a>(&self, state: &'a State) -> impl Iterator<Item = GateView<'a>> + use<'a> {
        let now = self.now(state);
        state.gates.iter().map(move |gate| GateView {
            member: &NAMES[gate.node],
            setting: GateSetting {
                epoch: gate.epoch,
                hold_at: gate.hold_at,
                close_at: gate.close_at,
            },
            now,
        })
    }

    /// The epochs whose leases have not expired.
    fn valid_leases(&self, state: &State) -> impl Iterator<Item = Epoch> {
        (0..self.nodes).filter_map(|index| self.valid_lease(state, index))
    }

    fn valid_lease(&self, state: &State, index: usize) -> Option<Epoch> {
        let node = &state.nodes[index];
        let holder = node.holder.as_ref()?;
        let now = self.now(state);
        let lasts = holder.deadlines().is_some_and(|at| now < at.end);
        let own = (node.assumes_lease || lasts).then(|| holder.epoch());
        own.or_else(|| node.earlier.map(|earlier| earlier.epoch))
    }

    fn note(&self, state: &State) {
        if state.highest_held.0 == self.epochs {
            self.coverage.note(Fact::LastEpochHeld);
        }
        self.coverage.observe(|| self.observation(state));
    }

    fn observation(&self, state: &State) -> Observation {
        let mut nodes: Vec<_> = (0..self.nodes)
            .map(|index| (None, self.valid_lease(state, index)))
            .collect();
        for gate in &state.gates {
            nodes[gate.node].0 = Some(gate.epoch);
        }
        (state.tick, state.newest_epoch(), state.restarts_left, nodes)
    }
}

/// The observable part of a state: the tick, the newest epoch, the restarts left, and for each node
/// the epochs of its open gate and of its lease.
pub(crate) type Observation = (u64, Epoch, u8, Vec<(Option<Epoch>, Option<Epoch>)>);

/// Events that must occur in some state, or the check is vacuous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    LastEpochHeld,
    Promoted,
    Released,
    /// A voter refused a new holder during its wait after a restart or membership change.
    Waited,
    /// A voter refused because of an earlier grant.
    GrantedToAnother,
    VotersChanged,
    RolledBack,
    Suspended,
    Resumed,
    LeaseChanged,
}

const FACTS: usize = Fact::LeaseChanged as usize + 1;

#[derive(Debug, Default)]
pub(crate) struct Coverage {
    facts: [AtomicBool; FACTS],
    /// Every observation, if recording is enabled.
    observations: Option<Mutex<BTreeSet<Observation>>>,
}

impl Coverage {
    pub(super) fn observing() -> Self {
        Self {
            observations: Some(Mutex::default()),
            ..Self::default()
        }
    }

    pub(super) fn note(&self, fact: Fact) {
        let noted = &self.facts[fact as usize];
        // Load first, so that threads can share the cache line.
        if !noted.load(Ordering::Relaxed) {
            noted.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn occurred(&self, fact: Fact) -> bool {
        self.facts[fact as usize].load(Ordering::Relaxed)
    }

    pub(super) fn observe(&self, observation: impl FnOnce() -> Observation) {
        if let Some(observations) = &self.observations {
            observations.lock().insert(observation());
        }
    }

    pub(crate) fn observations(&self) -> BTreeSet<Observation> {
        let all = self.observations.as_ref();
        all.map(|all| all.lock().clone()).unwrap_or_default()
    }
}
