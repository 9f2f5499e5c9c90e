//! Tracks the members for `pgha proxy`, with or without `--keep-sessions`.

mod router;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Mono;
use pgha_proxy::Routes;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::config::MemberAddress;
use crate::members::probe::{ProbeResult, probe_regularly};
use crate::members::{View, update};
use crate::poll::poll_status;
use crate::shared::{Shared, now};
use router::Router;

/// Two primaries for longer than this cannot be explained by a stale answer.
const CONFLICT_WARNING_DELAY: Duration = Duration::from_secs(10);
/// Capacity of the queue of probe results. Senders wait when it is full.
const QUEUE_CAPACITY: usize = 64;

/// Polls the members, and publishes what the ports need to know of them.
pub struct Tracker {
    pub(crate) view: watch::Sender<Arc<View>>,
    /// With `--keep-sessions`, the members' session status is polled too.
    pub(crate) sessions: Option<Arc<Shared>>,
    router: Router,
    routes: watch::Sender<Arc<Routes>>,
}

impl Tracker {
    /// New connections wait up to `hold` for a member.
    pub fn new(hold: Duration, sends_proxy_header: bool) -> Self {
        let first = Routes {
            hold_timeout: hold,
            ..Routes::hold("no member has been reached yet")
        };
        Self {
            view: watch::Sender::default(),
            sessions: None,
            router: Router::new(hold, sends_proxy_header),
            routes: watch::Sender::new(Arc::new(first)),
        }
    }

    pub fn routes(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.subscribe()
    }

    /// Follows the members at `addresses`. `on_target` gets each new description of where
    /// connections go.
    pub async fn run(
        mut self,
        mut addresses: watch::Receiver<Vec<MemberAddress>>,
        on_target: impl Fn(&str),
    ) -> ! {
        let (results, mut probed) = mpsc::channel(QUEUE_CAPACITY);
        let (mut pollers, mut target) = (BTreeMap::new(), None);
        let mut conflict = PrimaryConflict::default();
        loop {
            tokio::select! {
                Ok(()) = addresses.changed() => {
                    let addresses = addresses.borrow_and_update().clone();
                    update(&self.view, |view| view.set_members(&addresses));
                    pollers.retain(|address, _| addresses.contains(address));
                    for address in addresses {
                        let entry = pollers.entry(address);
                        entry.or_insert_with_key(|address| self.start_polls(address, &results));
                    }
                }
                Some((address, result)) = probed.recv() => self.record_probe(&address, result, now()),
            }
            let view = self.publish_routes();
            if let Some(text) = describe_target(&view).filter(|text| Some(text) != target.as_ref())
            {
                on_target(target.insert(text));
            }
            conflict.observe(conflicting_primaries(&view));
        }
    }

    /// The polls stop when the result is dropped.
    fn start_polls(
        &self,
        address: &MemberAddress,
        results: &mpsc::Sender<(MemberAddress, ProbeResult)>,
    ) -> JoinSet<()> {
        let mut polls = JoinSet::new();
        polls.spawn(probe_regularly(address.clone(), results.clone()));
        if let Some(shared) = &self.sessions {
            polls.spawn(poll_status(Arc::clone(shared), address.clone()));
        }
        polls
    }

    fn record_probe(&mut self, address: &MemberAddress, result: ProbeResult, now: Mono) {
        update(&self.view, |view| view.record_probe(address, result, now));
        if let Some(member) = self.view.borrow().member(address) {
            self.router.close_if_lost(member);
        }
    }

    /// Returns the view that the routes were derived from.
    fn publish_routes(&mut self) -> Arc<View> {
        let view = Arc::clone(&self.view.borrow());
        let next = self.router.routes(&view);
        update(&self.routes, |routes| *routes = next);
        view
    }
}

/// Describes where new connections go. Without a primary, returns `None` until every member has been
/// probed, as the next probe may change it.
fn describe_target(view: &View) -> Option<String> {
    if let Some((member, health)) = view.primaries().first() {
        let (name, address) = (&health.name, &member.address);
        return Some(format!(
            "routing connections to the primary {name} at {address}"
        ));
    }
    if view.members.iter().any(|member| member.probe.is_none()) {
        return None;
    }
    Some(match view.open_members().first() {
        Some(member) => format!(
            "no member reports being primary: routing connections to {}, which forwards them to \
             the primary or waits for one",
            member.address
        ),
        None => "no member is reachable: holding new connections".to_owned(),
    })
}

/// Returns two members that both claim to be primary, which never lasts long within one cluster.
fn conflicting_primaries(view: &View) -> Option<(&MemberAddress, &MemberAddress)> {
    let primaries = view.primaries();
    let &(first, one) = primaries.first()?;
    // A member may have several addresses.
    let (second, _) = primaries
        .into_iter()
        .find(|(_, other)| (&other.name, other.epoch) != (&one.name, one.epoch))?;
    Some((&first.address, &second.address))
}

/// Warns if the addresses belong to two different clusters.
#[derive(Default)]
struct PrimaryConflict {
    since: Option<Mono>,
    warned: bool,
}

impl PrimaryConflict {
    fn observe(&mut self, found: Option<(&MemberAddress, &MemberAddress)>) {
        let Some((one, other)) = found else {
            *self = Self::default();
            return;
        };
        let since = *self.since.get_or_insert_with(now);
        if now() >= since + CONFLICT_WARNING_DELAY && !self.warned {
            self.warned = true;
            tracing::warn!(
                "{one} and {other} are both primary: --servers lists members of two clusters; \
                 specify the members of only one"
            );
        }
    }
}
