//! Random sessions compete for a few rows, through two proxies with `--replay` and through a member's
//! port, while the primary fails. One server must have been able to give their answers and the rows.
//!
//! `PGHA_ORDER_ROUNDS` sets the number of faults, and `PGHA_SEED` the random choices.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use pgha_core::Epoch;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut};
use pgha_harness::sql::{Session, Target};
use pgha_harness::{Cluster, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::client::Request::{Extended, Simple};
use super::{Proxy, network, options, recover, session_status, until_primary};
use crate::helpers::TIMEOUT;

const LEASE_MS: u32 = 2000;
const CELLS: i64 = 6;
const CLIENTS_PER_PROXY: usize = 5;
/// Each write appends its ID to a row, which its response does not show.
const SCHEMA: &str = "
    CREATE TABLE cells AS SELECT id, '{}'::bigint[] writes FROM generate_series(0, 5) id;
    CREATE TABLE jobs AS SELECT id, '{}'::bigint[] writes FROM generate_series(1, 20000) id;
    CREATE INDEX ON jobs (id); CREATE INDEX ON jobs (id) WHERE writes = '{}';
    CREATE TABLE notes (id int, writes bigint[], body text)";
const ROWS: &str = "SELECT tableoid::regclass::text, writes FROM cells
    UNION ALL SELECT 'jobs', writes FROM jobs WHERE writes <> '{}' UNION ALL SELECT 'notes', writes FROM notes";
const TAKE_JOB: &str =
    "SELECT id FROM jobs WHERE writes = '{}' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Committed,
    /// It failed, or was given up before its commit.
    #[default]
    Aborted,
    Unknown,
}

/// One transaction as its client saw it.
#[derive(Debug, Default)]
struct Transaction {
    /// When the statement that locked its row was answered.
    locked_at: Option<Instant>,
    commit_sent_at: Option<Instant>,
    outcome: Outcome,
}

enum Connection {
    Kept(Client),
    Plain(Session),
}

enum Response {
    Rows(Vec<String>),
    /// The session continues.
    Error,
    Closed,
}

impl Connection {
    async fn request(&mut self, sql: &str, rng: &mut StdRng) -> anyhow::Result<Response> {
        let client = match self {
            Self::Kept(client) => client,
            Self::Plain(session) => {
                // A connection to a silent host would wait for minutes.
                let rows = timeout(Duration::from_secs(3), session.rows(sql)).await;
                let Ok(Ok(rows)) = rows else {
                    return Ok(Response::Closed);
                };
                let ids = rows.iter().map(|row| row.get::<_, i32>(0).to_string());
                return Ok(Response::Rows(ids.collect()));
            }
        };
        client
            .send(if rng.random() {
                Simple(sql)
            } else {
                Extended(sql)
            })
            .await;
        // A session that has canceled a commit cannot be kept, which would leave few to replay.
        if sql.contains("UPDATE") && rng.random_ratio(1, 200) {
            client.send_cancel().await?;
        }
        let answer = client.receive().await?;
        Ok(match (answer.code.as_str(), answer.status) {
            (_, None) => Response::Closed,
            ("", _) => Response::Rows(answer.rows),
            ("40001" | "57014", Some('I')) => Response::Error,
            // A cancel request can also hit the rollback.
            ("40001" | "57014", Some(_)) => {
                match client.request(Simple("ROLLBACK")).await?.status {
                    Some('I') => Response::Error,
                    _ => Response::Closed,
                }
            }
            _ => anyhow::bail!("{sql}: {answer:?}"),
        })
    }
}

#[derive(Default)]
struct Load {
    last_id: AtomicI64,
    transactions: Mutex<BTreeMap<i64, Transaction>>,
    should_stop: AtomicBool,
}

impl Load {
    fn next_id(&self) -> i64 {
        self.last_id.fetch_add(1, Relaxed) + 1
    }

    /// Returns false if the connection has to be closed.
    async fn transact(
        &self,
        connection: &mut Connection,
        rng: &mut StdRng,
    ) -> anyhow::Result<bool> {
        let (id, cell) = (self.next_id(), rng.random_range(0..CELLS));
        let write = |table, row: &str| {
            format!("UPDATE {table} SET writes = writes || {id}::bigint WHERE id = {row}")
        };
        let blind = write("cells", &cell.to_string());
        let lock = format!("SELECT id FROM cells WHERE id = {cell} FOR UPDATE");
        let (job, note) = (
            write("jobs", "?"),
            format!("INSERT INTO notes VALUES (0, '{{{id}}}')"),
        );
        let statements: &[&str] = match rng.random_range(0..8) {
            0..3 => &["BEGIN", &blind, "COMMIT"],
            3 => &["BEGIN", &lock, &blind, "COMMIT"],
            4 => &["BEGIN", TAKE_JOB, &job, "COMMIT"],
            5 => &["BEGIN", &note, "COMMIT"],
            _ => &[&blind],
        };
        let (mut seen, mut row, mut is_usable) = (Transaction::default(), "0".to_owned(), true);
        for (index, sql) in statements.iter().enumerate() {
            sleep(Duration::from_millis(
                rng.random_range(0..if index > 1 { 300 } else { 40 }),
            ))
            .await;
            let is_commit = index + 1 == statements.len();
            if rng.random_ratio(1, 100) {
                is_usable = false;
                break;
            }
            seen.commit_sent_at = is_commit.then(Instant::now);
            match connection.request(&sql.replace('?', &row), rng).await? {
                Response::Rows(_) if is_commit => seen.outcome = Outcome::Committed,
                Response::Rows(mut rows) if index == 1 => {
                    seen.locked_at = Some(Instant::now());
                    row = rows.pop().unwrap_or(row);
                }
                Response::Rows(_) => {}
                Response::Error => break,
                Response::Closed => {
                    seen.outcome = if is_commit {
                        Outcome::Unknown
                    } else {
                        Outcome::Aborted
                    };
                    is_usable = false;
                    break;
                }
            }
        }
        self.transactions.lock().insert(id, seen);
        Ok(is_usable)
    }

    /// Runs one client, which reconnects to any of the `targets` whenever its session ends.
    async fn run_client(self: Arc<Self>, targets: Vec<Target>, seed: u64) -> anyhow::Result<()> {
        let (mut rng, is_plain) = (StdRng::seed_from_u64(seed), targets.len() > 1);
        let is_wanted = || !self.should_stop.load(Relaxed);
        while is_wanted() {
            sleep(Duration::from_millis(20)).await;
            let target = &targets[rng.random_range(0..targets.len())];
            let connection = match is_plain {
                true => target
                    .connect(Duration::from_secs(3))
                    .await
                    .ok()
                    .map(Connection::Plain),
                false => Client::connect(target).await.ok().map(Connection::Kept),
            };
            if let Some(mut connection) = connection {
                while is_wanted() && self.transact(&mut connection, &mut rng).await? {}
            }
        }
        Ok(())
    }

    async fn until_progress(&self) -> anyhow::Result<()> {
        let last = self.last_id.load(Relaxed);
        wait::until_true("10 new commits", TIMEOUT, || {
            let all = self.transactions.lock();
            all.range(last..)
                .filter(|(_, it)| it.outcome == Outcome::Committed)
                .count()
                >= 10
        })
        .await
    }

    /// Sends writes while there is no primary. One client disconnects, and the other cancels.
    async fn give_up(
        &self,
        [mut leaves, mut cancels]: [Client; 2],
        size: usize,
    ) -> anyhow::Result<([i64; 2], Client)> {
        let ids = [self.next_id(), self.next_id()];
        let insert = |id, size| {
            format!(
                "INSERT INTO notes VALUES (0, '{{{id}}}', '{}')",
                "x".repeat(size)
            )
        };
        leaves.send(Extended(&insert(ids[0], size))).await;
        for sql in ["BEGIN", &insert(ids[1], 1), "COMMIT"] {
            cancels.send(Simple(sql)).await;
        }
        sleep(Duration::from_millis(50)).await;
        drop(leaves);
        cancels.send_cancel().await?;
        sleep(Duration::from_millis(50)).await;
        Ok((ids, cancels))
    }

    /// Compares the answers with the rows, each of which has the IDs of its writes in order.
    fn violations(&self, rows: &[(String, Vec<i64>)]) -> Vec<String> {
        let (transactions, mut found) = (self.transactions.lock(), Vec::new());
        let mut copies: BTreeMap<i64, usize> = BTreeMap::new();
        for (table, writes) in rows {
            if table == "jobs" && writes.len() > 1 {
                found.push(format!("one job was taken by {writes:?}"));
            }
            let mut latest_commit = None;
            for id in writes {
                *copies.entry(*id).or_default() += 1;
                let Some(seen) = transactions.get(id) else {
                    continue;
                };
                if let (Some(locked_at), Some((sent_at, other))) = (seen.locked_at, latest_commit)
                    && locked_at < sent_at
                {
                    found.push(format!("{id} overwrote {other}, although it had the row's lock before {other} committed"));
                }
                latest_commit = latest_commit.max(seen.commit_sent_at.zip(Some(id)));
            }
        }
        for (id, seen) in transactions.iter() {
            match (seen.outcome, copies.get(id).copied().unwrap_or(0)) {
                (Outcome::Committed, 1) | (Outcome::Aborted, 0) | (Outcome::Unknown, 0 | 1) => {}
                (outcome, count) => found.push(format!(
                    "{id} is {outcome:?}, and was written {count} times"
                )),
            }
        }
        found
    }
}

/// Whether the other members still have the old primary's epoch.
async fn is_unchanged(cluster: &Cluster, primary: &str, epoch: Epoch) -> anyhow::Result<bool> {
    for name in crate::helpers::others(cluster, primary) {
        if session_status(cluster, &name)
            .await?
            .server
            .is_some_and(|it| it.epoch > epoch)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn run_round(
    cluster: &mut Cluster,
    load: &Load,
    proxy: &Proxy,
    rng: &mut StdRng,
) -> anyhow::Result<()> {
    let (primary, epoch) = recover(cluster).await?;
    let target = &proxy.read_write;
    let impatient = tokio::try_join!(Client::connect(target), Client::connect(target))?;
    load.until_progress().await?;
    let (host, fault) = (cluster.index(&primary)?, rng.random_range(0..8));
    match fault {
        0..2 => cluster.members[host].kill(Component::Node)?,
        2 => network(cluster)?.cut(Cut::Host(host))?,
        3..6 => cluster.members[host].kill(Component::Postgres)?,
        6 => cluster.members[host].kill(Component::Sidecar)?,
        _ => drop(cluster.ctl().run_ok(&["switchover", "--yes"]).await?),
    }
    let mut _canceled = None;
    if fault <= 2 {
        let size = rng.random_range(1..3_000_000);
        let (ids, client) = load.give_up(impatient.into(), size).await?;
        let outcome = match is_unchanged(cluster, &primary, epoch).await? {
            true => Outcome::Aborted,
            false => Outcome::Unknown,
        };
        let seen = |id| {
            (
                id,
                Transaction {
                    outcome,
                    ..Transaction::default()
                },
            )
        };
        load.transactions.lock().extend(ids.map(seen));
        _canceled = Some(client);
    }
    until_primary(cluster, Some(epoch)).await?;
    load.until_progress().await
}

fn variable(name: &str, default: u64) -> anyhow::Result<u64> {
    let value = std::env::var(name).map_or(Ok(default), |it| it.parse());
    value.with_context(|| name.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_give_only_results_that_one_server_could_have_given() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("replays_give_only_results_that_one_server_could_have_given") {
        return Ok(());
    }
    let (rounds, seed) = (variable("PGHA_ORDER_ROUNDS", 4)?, variable("PGHA_SEED", 1)?);
    let options = options(3, LEASE_MS)
        .in_namespaces()
        .initial("sync.mode", "strict");
    let mut cluster = Cluster::start_with(options).await?;
    let proxies = [
        Proxy::start(&mut cluster, &["--replay"]).await?,
        Proxy::start(&mut cluster, &["--replay"]).await?,
    ];
    recover(&mut cluster).await?;
    Client::connect(&proxies[0].read_write)
        .await?
        .run(SCHEMA)
        .await?;
    let (load, mut rng) = (Arc::new(Load::default()), StdRng::seed_from_u64(seed));
    let ports: Vec<_> = cluster
        .names()
        .iter()
        .map(|it| cluster.read_write(it))
        .collect::<Result<_, _>>()?;
    let kept = proxies
        .iter()
        .flat_map(|it| vec![vec![it.read_write.clone()]; CLIENTS_PER_PROXY]);
    let mut clients: JoinSet<_> = kept
        .chain([ports.clone(), ports])
        .map(|targets| Arc::clone(&load).run_client(targets, rng.random()))
        .collect();

    let faults = async {
        for round in 0..rounds {
            let result = run_round(&mut cluster, &load, &proxies[0], &mut rng).await;
            result.with_context(|| format!("round {round}"))?;
        }
        Ok(())
    };
    // The answers so far are checked even if a round or a client fails.
    let mut results = vec![tokio::select! {
        result = faults => result,
        Some(result) = clients.join_next() => result?,
    }];
    load.should_stop.store(true, Relaxed);
    recover(&mut cluster).await?;
    results.extend(clients.join_all().await);
    let rows = cluster
        .read_write("n1")?
        .connect(TIMEOUT)
        .await?
        .rows(ROWS)
        .await?;
    let rows: Vec<_> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    let mut replayed = 0;
    for proxy in &proxies {
        let (metrics, reasons) = (proxy.metrics().await?, proxy.reasons().await?);
        let replays = metrics
            .lines()
            .filter(|it| it.starts_with("pgha_proxy_replays_total"));
        println!("{}\n{reasons:?}", Vec::from_iter(replays).join("\n"));
        replayed += reasons.get("replayed").unwrap_or(&0);
    }
    println!(
        "{} transactions in {rounds} faults",
        load.last_id.load(Relaxed)
    );
    let violations = load.violations(&rows);
    ensure!(
        violations.is_empty(),
        "seed {seed}:\n{}",
        violations.join("\n")
    );
    results.into_iter().collect::<anyhow::Result<()>>()?;
    ensure!(replayed > 0, "nothing was replayed");
    cluster.finish();
    Ok(())
}
