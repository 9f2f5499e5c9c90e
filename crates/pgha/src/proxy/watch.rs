//! Polls the members and updates the routes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_proxy::Routes;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::cluster::Cluster;
use super::probe::{Lookout, Seen};
use super::resolver::{Names, Place};
use crate::service_manager::ServiceManager;

/// Interval between polls of a member. New connections do not wait for it, because members forward
/// them.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
const RESOLVE_PAUSE: Duration = Duration::from_secs(5);
/// Two primaries for longer than this cannot be explained by a stale answer.
const RIVALS_MAX: Duration = Duration::from_secs(10);
/// Capacity of the update queue. Senders wait when it is full.
const NEWS_MAX: usize = 64;

enum News {
    Places(Vec<Place>),
    Seen(Place, Seen),
}

/// Keeps the routes up to date. Never returns.
pub(super) async fn watch(
    mut names: Names,
    mut cluster: Cluster,
    routes: watch::Sender<Arc<Routes>>,
    manager: Option<&ServiceManager>,
) -> Infallible {
    let (news, mut heard) = mpsc::channel(NEWS_MAX);
    let sender = news.clone();
    let _resolving = AbortOnDropHandle::new(tokio::spawn(async move {
        while sender
            .send(News::Places(names.places().await))
            .await
            .is_ok()
        {
            sleep(RESOLVE_PAUSE).await;
        }
    }));
    let mut lookouts = BTreeMap::new();
    let mut target = None;
    let mut rivals = Rivals::default();
    loop {
        match heard.recv().await {
            Some(News::Places(places)) => {
                lookouts.retain(|place, _| places.contains(place));
                for place in &places {
                    let look =
                        || AbortOnDropHandle::new(tokio::spawn(look(place.clone(), news.clone())));
                    lookouts.entry(place.clone()).or_insert_with(look);
                }
                cluster.set_places(places);
            }
            Some(News::Seen(place, seen)) => cluster.note(&place, seen),
            // Unreachable while this function holds a sender.
            None => std::future::pending().await,
        }
        let next = cluster.routes();
        routes.send_if_modified(|current| {
            let is_new = **current != next;
            if is_new {
                *current = Arc::new(next);
            }
            is_new
        });
        let now = cluster.target();
        if let Some(text) = &now
            && now != target
        {
            tracing::info!("{text}");
            if let Some(manager) = manager {
                manager.shows(text);
            }
            target = now;
        }
        rivals.note(cluster.rivals());
    }
}

async fn look(place: Place, news: mpsc::Sender<News>) {
    let mut lookout = Lookout::default();
    loop {
        let seen = lookout.look(&place).await;
        if news.send(News::Seen(place.clone(), seen)).await.is_err() {
            return;
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// Warns if the endpoints belong to two different clusters.
#[derive(Default)]
struct Rivals {
    since: Option<Instant>,
    warned: bool,
}

impl Rivals {
    fn note(&mut self, found: Option<(String, String)>) {
        let Some((one, other)) = found else {
            *self = Self::default();
            return;
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() >= RIVALS_MAX && !self.warned {
            self.warned = true;
            tracing::warn!(
                "{one} and {other} are both primary: --endpoints names members of two clusters, name those of one"
            );
        }
    }
}
