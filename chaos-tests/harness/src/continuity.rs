//! Checks that a cluster rides out a fault: no change of primary or timeline, no restart of
//! PostgreSQL, no ended session and no lost row. A later epoch that reinstates the same primary is
//! allowed.

use std::time::Duration;

use anyhow::Context;

use crate::checker;
use crate::cluster::Cluster;
use crate::load::{Load, LoadOptions};
use crate::member::Component;
use crate::sql::Session;

/// After an outage of 20 s, TCP's next retransmission may take as long again.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Rows that each session must write to count as working.
const ROWS: usize = 3;

/// Long-lived sessions: a writer on each read-write port, one directly on the primary from its own
/// host, and an idle session on each read-only port.
pub struct Continuity {
    before: Identity,
    writers: Vec<(String, Load)>,
    readers: Vec<(String, Session)>,
}

/// What must not change.
#[derive(Debug, PartialEq, Eq)]
struct Identity {
    primary: String,
    timeline: Option<u32>,
    postmasters: Vec<i32>,
}

impl Identity {
    async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        let status = cluster.wait_healthy(TIMEOUT).await?;
        let mut postmasters = Vec::new();
        for member in &cluster.members {
            postmasters.extend(
                member
                    .processes_of(Component::Postmaster)?
                    .iter()
                    .map(|one| one.pid),
            );
        }
        Ok(Self {
            primary: status.primary.context("no primary")?,
            timeline: status.timeline,
            postmasters,
        })
    }
}

impl Continuity {
    /// Opens the sessions. Each use on one cluster needs its own `number`; a writer inserts a row
    /// `interval` so often.
    pub async fn begin(cluster: &Cluster, number: u32, interval: Duration) -> anyhow::Result<Self> {
        let before = Identity::of(cluster).await?;
        let direct = cluster.direct(&before.primary)?;
        let mut targets = vec![("the direct session".to_owned(), direct)];
        let mut readers = Vec::new();
        for name in cluster.names() {
            let port = cluster.read_write(&name)?;
            targets.push((
                format!("the session on the read-write port of {name}"),
                port,
            ));
            let reader = cluster.read_only(&name)?.connect(TIMEOUT).await?;
            readers.push((
                format!("the session on the read-only port of {name}"),
                reader,
            ));
        }
        // Negative, to stay apart from the writers of a chaos round.
        let numbers = -100 * (i32::try_from(number)? + 1)..;
        let mut writers = Vec::new();
        for ((name, target), writer) in targets.into_iter().zip(numbers) {
            let options = LoadOptions {
                interval,
                connect_timeout: TIMEOUT,
                statement_timeout: TIMEOUT,
                positions: false,
                ..LoadOptions::new(writer, vec![target])
            };
            let load = Load::start(options).await?;
            load.wait_for_rows(ROWS, TIMEOUT).await?;
            writers.push((name, load));
        }
        Ok(Self {
            before,
            writers,
            readers,
        })
    }

    /// Waits until every session works again, and fails if one has ended or a server has changed.
    pub async fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for (name, load) in &self.writers {
            let advanced = load.wait_for_rows(ROWS, TIMEOUT).await;
            advanced.with_context(|| format!("{name} does not write"))?;
        }
        let (before, now) = (&self.before, Identity::of(cluster).await?);
        anyhow::ensure!(now == *before, "changed from {before:?} to {now:?}");
        for (name, load) in &self.writers {
            anyhow::ensure!(load.failed() == 0, "{name} was ended");
        }
        for (name, session) in &self.readers {
            let answered = session.run("SELECT 1").await;
            answered.with_context(|| format!("{name} was ended"))?;
        }
        Ok(())
    }

    /// Checks once more, closes the sessions, and fails if an acknowledged row is missing. Returns
    /// the number of rows.
    pub async fn end(self, cluster: &Cluster) -> anyhow::Result<usize> {
        self.check(cluster).await?;
        let mut attempts = Vec::new();
        for (_, load) in self.writers {
            attempts.extend(load.stop().await?.attempts);
        }
        let present = checker::read_rows(&cluster.direct(&self.before.primary)?).await?;
        let verdict = checker::compare(&attempts, &present)?;
        verdict.assert_nothing_lost()?;
        Ok(verdict.acknowledged)
    }
}
