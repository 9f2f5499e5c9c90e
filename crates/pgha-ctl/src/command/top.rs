//! `pgha-ctl top`: a live view of the cluster.

mod draw;
mod screen;
mod snapshot;

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::{self, HistoryEntry};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::watch::{poll_loop, ticks};
use crate::error::Result;
use crate::metrics::Metrics;
use crate::output::Output;
use crate::session::{Contact, Session};
use screen::Screen;
use snapshot::{Snapshot, Transactions};

/// The data from one poll of the members.
#[derive(Clone, Debug)]
struct Sample {
    at: Instant,
    status: Status,
    last_change: Option<HistoryEntry>,
    /// The metrics of each member whose HTTP port answers.
    metrics: BTreeMap<String, Metrics>,
    /// The primary's transaction count and rate.
    transactions: Option<Transactions>,
}

/// Runs until `q`, a signal, or the output is closed.
pub(crate) async fn run(session: &Session, interval: Duration) -> Result {
    let screen = match session.output {
        Output::Table => Screen::open()?,
        Output::Json | Output::Yaml => None,
    };
    let Some(mut screen) = screen else {
        return print(session, interval).await;
    };
    let mut quit = screen.listen_for_quit()?;
    tokio::select! {
        done = draw(session, &mut screen, interval) => done,
        () = quit.wait() => Ok(()),
    }
}

/// Prints one snapshot after another, for a pipe or a file.
async fn print(given: &Session, interval: Duration) -> Result {
    let mut sampler = Sampler::new(given);
    let text = |snapshot: &Snapshot| draw::text(snapshot, None) + "\n";
    poll_loop(
        interval,
        async || sampler.next().await,
        |snapshot, _| given.output.print_item(&snapshot, text),
    )
    .await
}

async fn draw(given: &Session, screen: &mut Screen, interval: Duration) -> Result {
    let mut sampler = Sampler::new(given);
    let mut ticks = ticks(interval);
    let mut last = None;
    screen.draw(|width| draw::frame(None, None, width))?;
    loop {
        let lost = match sampler.next().await {
            Ok(snapshot) => {
                last = Some(snapshot);
                None
            }
            // Keep the last snapshot on screen, with the error.
            Err(error) => Some(error.to_string()),
        };
        loop {
            screen.draw(|width| draw::frame(last.as_ref(), lost.as_deref(), width))?;
            tokio::select! {
                _ = ticks.tick() => break,
                () = screen.resized() => {}
            }
        }
    }
}

/// Polls the cluster through any member that answers.
struct Sampler {
    given: Session,
    session: Session,
    previous: Option<Sample>,
}

impl Sampler {
    fn new(given: &Session) -> Self {
        Self {
            given: given.clone(),
            session: given.clone(),
            previous: None,
        }
    }

    async fn next(&mut self) -> Result<Snapshot> {
        let contact = self.session.contact().await?;
        self.session = self.given.with_all_members(&contact);
        let last_change = last_change(&contact, &self.session).await?;
        let status = Status::from(contact.status);
        // Skip unreachable members: connecting to their hosts may hang and freeze the view.
        let reachable = status.members.iter();
        let reachable = reachable.filter(|member| member.state != "unreachable");
        let metrics = metrics(reachable).await;
        let mut sample = Sample {
            at: Instant::now(),
            transactions: None,
            status,
            last_change,
            metrics: metrics
                .into_iter()
                .filter_map(|(name, read)| Some((name, read.ok()?)))
                .collect(),
        };
        sample.transactions = Transactions::of(&sample, self.previous.as_ref());
        let snapshot = Snapshot::of(&sample, self.previous.as_ref());
        self.previous = Some(sample);
        Ok(snapshot)
    }
}

async fn last_change(contact: &Contact, session: &Session) -> Result<Option<HistoryEntry>> {
    // Before there is a cluster, there is no history.
    if contact.status.cluster_id.is_none() {
        return Ok(None);
    }
    let mut client = contact.client.clone();
    let request = v1::HistoryRequest {};
    let mut history = session.send_once(client.history(request)).await?;
    Ok(history.entries.pop())
}

/// Fetches each member's metrics, keyed by member name.
pub(super) async fn metrics(
    members: impl IntoIterator<Item = &Member>,
) -> BTreeMap<String, Result<Metrics, String>> {
    let mut reads = JoinSet::new();
    for member in members {
        let name = member.name.clone();
        if let Some(address) = member.http.clone() {
            reads.spawn(async move { (name, Metrics::fetch(&address).await) });
        }
    }
    reads.join_all().await.into_iter().collect()
}
