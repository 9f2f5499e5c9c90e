//! Clients record every answer while the primary fails again and again. Afterwards the table must
//! agree with those answers.
//!
//! `PGHA_LEDGER_ROUNDS` sets the number of faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut, READ_WRITE};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, wait};
use tokio::task::JoinSet;

use super::client::Request::{Execute, Extended, Prepare, Simple};
use super::client::{Answer, Client};
use super::{Proxy, network, options, recover, until_primary, withhold_wal};
use crate::helpers::{TIMEOUT, until_value};

const LEASE_MS: u32 = 2000;
const CLIENTS: usize = 2 * KINDS.len();
/// How many transactions a session runs before it changes `app.tenant`.
const TRANSACTIONS_PER_TENANT: usize = 10;
/// The index is not unique, so that a repeated write shows. The trigger throttles the clients in a
/// way that makes most faults hit a commit in flight.
const SCHEMA: &str = "
    CREATE ROLE app;
    CREATE TABLE ledger (id bigint, payer int);
    CREATE INDEX ON ledger (id);
    CREATE TABLE accounts AS SELECT generate_series(0, 5) AS id, 0 AS balance;
    GRANT ALL ON ledger, accounts TO app;
    CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_sleep(random() * 0.4); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON ledger INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION delay()";
/// Counts the accounts whose balance is not the sum of their transfers.
const WRONG_BALANCES: &str = "SELECT count(*) FROM accounts a WHERE balance <>
    (SELECT count(*) FILTER (WHERE payer = a.id - 1) - count(*) FILTER (WHERE payer = a.id) FROM ledger)";
/// The server, the newest visible row, and the session state.
const OBSERVATION: &str = "concat_ws('|', pg_postmaster_start_time(),
    (SELECT coalesce(max(id), 0) FROM ledger), current_user, current_setting('app.tenant'))";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    SimpleTransaction,
    ExtendedTransaction,
    SimpleAutocommit,
    ExtendedAutocommit,
    Reader,
    Transfer { is_serializable: bool },
}

const KINDS: [Kind; 7] = [
    Kind::SimpleTransaction,
    Kind::ExtendedTransaction,
    Kind::SimpleAutocommit,
    Kind::ExtendedAutocommit,
    Kind::Reader,
    Kind::Transfer {
        is_serializable: true,
    },
    Kind::Transfer {
        is_serializable: false,
    },
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill(Component),
    CutOff,
}

const FAULTS: [Fault; 4] = [
    Fault::Kill(Component::Node),
    Fault::Kill(Component::Postgres),
    Fault::Kill(Component::Sidecar),
    Fault::CutOff,
];

/// One transaction as its client saw it.
#[derive(Debug, Default)]
struct Entry {
    id: i64,
    /// The server that ran the statement, and the newest row that it showed.
    observed: Option<(String, i64)>,
    /// Whether `answer` belongs to the request that commits.
    is_commit: bool,
    answer: Answer,
}

/// The transactions of one connection to the proxy.
struct History {
    kind: Kind,
    entries: Vec<Entry>,
}

#[derive(Default)]
struct Ledger {
    last_id: AtomicI64,
    /// The latest successful transaction of each client.
    progress: [AtomicI64; CLIENTS],
    histories: Mutex<Vec<History>>,
    should_stop: AtomicBool,
}

async fn pause_up_to(ms: u64) {
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..ms))).await;
}

fn statement(kind: Kind, id: &str) -> String {
    match kind {
        Kind::Reader => format!("SELECT {OBSERVATION} WHERE {id} > 0"),
        _ => format!("INSERT INTO ledger VALUES ({id}) RETURNING {OBSERVATION}"),
    }
}

async fn connect(target: &Target, kind: Kind) -> anyhow::Result<Client> {
    let mut client = Client::connect(target).await?;
    client.run("SET ROLE app; SET app.tenant = 0").await?;
    client
        .request(Prepare("next", &statement(kind, "$1")))
        .await?
        .text()?;
    Ok(client)
}

/// Runs one transaction up to its first error, and checks the session state.
async fn transact(client: &mut Client, kind: Kind, id: i64, tenant: i64) -> anyhow::Result<Entry> {
    let number = id.to_string();
    let (sql, parameters) = (statement(kind, &number), [number.as_str()]);
    let (simple, prepared) = (Simple(&sql), Execute("next", &parameters));
    let requests = match kind {
        Kind::SimpleTransaction => vec![Simple("BEGIN"), simple, Simple("COMMIT")],
        Kind::ExtendedTransaction => vec![Extended("BEGIN"), prepared, Extended("COMMIT")],
        Kind::SimpleAutocommit => vec![simple],
        Kind::ExtendedAutocommit | Kind::Reader => vec![prepared],
        Kind::Transfer { is_serializable } => return transfer(client, id, is_serializable).await,
    };
    let mut entry = Entry {
        id,
        ..Entry::default()
    };
    for (index, request) in requests.iter().enumerate() {
        pause_up_to(if kind == Kind::Reader { 500 } else { 80 }).await;
        entry.answer = client.request(*request).await?;
        entry.is_commit = index + 1 == requests.len();
        if let Some(row) = entry.answer.rows.first() {
            let rest = row.strip_suffix(&format!("|app|{tenant}"));
            let fields = rest.and_then(|rest| rest.split_once('|'));
            let (server, newest) =
                fields.with_context(|| format!("tenant {tenant} got `{row}`"))?;
            entry.observed = Some((server.to_owned(), newest.parse()?));
        }
        if !entry.answer.is_ok() {
            break;
        }
    }
    Ok(entry)
}

/// Moves money to the next account. The client computes the new balance from the one that it read.
async fn transfer(client: &mut Client, id: i64, is_serializable: bool) -> anyhow::Result<Entry> {
    let (level, lock) = if is_serializable {
        ("SERIALIZABLE", "")
    } else {
        ("READ COMMITTED", "FOR UPDATE")
    };
    let (payer, mut balance) = (id % 5, 0);
    let mut entry = Entry {
        id,
        ..Entry::default()
    };
    for sql in [
        format!("BEGIN ISOLATION LEVEL {level}"),
        format!("SELECT balance FROM accounts WHERE id = {payer} {lock}"),
        format!("UPDATE accounts SET balance = ? WHERE id = {payer}"),
        format!("UPDATE accounts SET balance = balance + 1 WHERE id = {payer} + 1"),
        format!("INSERT INTO ledger VALUES ({id}, {payer})"),
        "COMMIT".to_owned(),
    ] {
        pause_up_to(20).await;
        let sql = sql.replace('?', &(balance - 1).to_string());
        entry.answer = client
            .request(if id % 2 == 0 {
                Simple(&sql)
            } else {
                Extended(&sql)
            })
            .await?;
        entry.is_commit = sql == "COMMIT";
        if !entry.answer.is_ok() {
            break;
        }
        balance = entry
            .answer
            .rows
            .first()
            .map_or(Ok(balance), |it| it.parse::<i64>())?;
    }
    Ok(entry)
}

impl Ledger {
    /// Runs one client, which reconnects whenever its session ends.
    async fn run_client(self: Arc<Self>, target: Target, number: usize) -> anyhow::Result<()> {
        let kind = KINDS[number % KINDS.len()];
        while !self.should_stop.load(Ordering::Relaxed) {
            let client = wait::until("a session", TIMEOUT, || connect(&target, kind)).await?;
            let mut history = History {
                kind,
                entries: Vec::new(),
            };
            let result = self.run_session(client, number, &mut history).await;
            self.histories.lock().push(history);
            result.with_context(|| format!("{kind:?}"))?;
        }
        Ok(())
    }

    async fn run_session(
        &self,
        mut client: Client,
        number: usize,
        history: &mut History,
    ) -> anyhow::Result<()> {
        let (mut tenant, mut status) = (0, Some('I'));
        while status.is_some() && !self.should_stop.load(Ordering::Relaxed) {
            let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
            let entry = transact(&mut client, history.kind, id, tenant).await?;
            // Under this much contention, a serializable transfer can fail many times in a row.
            if entry.answer.is_ok() || entry.answer.message.contains("could not serialize") {
                self.progress[number].store(id, Ordering::Relaxed);
            }
            status = entry.answer.status;
            history.entries.push(entry);
            if status == Some('E') {
                status = client.request(Simple("ROLLBACK")).await?.status;
            }
            if status.is_some()
                && history
                    .entries
                    .len()
                    .is_multiple_of(TRANSACTIONS_PER_TENANT)
            {
                tenant = id;
                status = client
                    .request(Simple(&format!("SET app.tenant = {id}")))
                    .await?
                    .status;
            }
            ensure!(
                matches!(status, None | Some('I')),
                "status {status:?} after {id}"
            );
        }
        Ok(())
    }

    /// Waits until every client has completed a transaction that begins after this call.
    async fn until_progress(&self) -> anyhow::Result<()> {
        let last = self.last_id.load(Ordering::Relaxed);
        wait::until_true("a transaction of every client", TIMEOUT, || {
            self.progress
                .iter()
                .all(|id| id.load(Ordering::Relaxed) > last)
        })
        .await
    }
}

/// The comparison of the answers with the table.
#[derive(Default)]
struct Audit {
    counts: BTreeMap<String, u64>,
    violations: Vec<String>,
    sessions_with_loss: usize,
}

impl Audit {
    /// `rows` maps each ID in the table to its number of rows.
    fn add(
        &mut self,
        History { kind, entries }: &History,
        rows: &BTreeMap<i64, i64>,
        is_sync: bool,
    ) {
        // The server on which the session wrote or read a row that was lost.
        let mut lost_on = None;
        for entry in entries {
            let (answer, copies) = (&entry.answer, rows.get(&entry.id).copied().unwrap_or(0));
            let mut require = |holds: bool, violation: &str| {
                if !holds {
                    self.violations
                        .push(format!("{violation}: {kind:?} {entry:?}"));
                }
            };
            require(copies <= 1, "written twice");
            // Many drivers stop reading at CommandComplete.
            let seems_committed =
                entry.is_commit && *kind != Kind::Reader && !answer.tag.is_empty();
            require(
                !(seems_committed && is_sync) || copies == 1,
                "acknowledged but missing",
            );
            match (answer.code.as_str(), answer.status) {
                ("", Some(_)) => require(
                    entry.observed.is_some() || matches!(kind, Kind::Transfer { .. }),
                    "no result",
                ),
                ("08007", None) => {
                    require(entry.is_commit || copies == 0, "written without COMMIT");
                }
                ("40001", Some(_)) | ("08006" | "57P01", None) => {
                    require(copies == 0, "written despite the error");
                }
                _ => require(false, "unexpected answer"),
            }
            if let Some((server, newest)) = &entry.observed {
                require(
                    lost_on.is_none_or(|it| it == server),
                    "continued after a loss",
                );
                let lost_write = answer.is_ok() && *kind != Kind::Reader && copies == 0;
                if lost_write || (*newest > 0 && !rows.contains_key(newest)) {
                    lost_on = Some(server);
                }
            }
            let code = if answer.is_ok() {
                "success"
            } else {
                &answer.code
            };
            let when = if entry.is_commit { "at" } else { "before" };
            let outcome = format!("{kind:?}, {code} {when} commit, {copies} rows");
            *self.counts.entry(outcome).or_default() += 1;
        }
        self.sessions_with_loss += usize::from(lost_on.is_some());
    }
}

/// Waits until the cluster and all clients work, injects one fault, and waits for the next primary.
async fn run_round(
    cluster: &mut Cluster,
    ledger: &Ledger,
    round: usize,
    is_sync: bool,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let (primary, epoch) = tokio::try_join!(recover(cluster), ledger.until_progress())?.0;
    let (fault, host) = (FAULTS[round % FAULTS.len()], cluster.index(&primary)?);
    // Every other fault of each kind loses answers or WAL, which is otherwise rare.
    if (round + round / FAULTS.len()).is_multiple_of(2) {
        if is_sync {
            network(cluster)?.cut(Cut::Port(host, READ_WRITE))?;
            pause_up_to(200).await;
        } else {
            withhold_wal(cluster, &primary)?;
            ledger.until_progress().await?;
        }
    }
    match fault {
        Fault::Kill(component) => cluster.members[host].kill(component)?,
        Fault::CutOff => network(cluster)?.cut(Cut::Host(host))?,
    }
    let (next, _) = until_primary(cluster, Some(epoch)).await?;
    println!(
        "round {round}: {fault:?}, {primary} -> {next}, {:.1?}",
        began.elapsed()
    );
    Ok(())
}

async fn run(mode: &str, flags: &[&str]) -> anyhow::Result<()> {
    let rounds = std::env::var("PGHA_LEDGER_ROUNDS").map_or(Ok(FAULTS.len()), |it| it.parse());
    let (rounds, is_sync) = (rounds.context("PGHA_LEDGER_ROUNDS")?, mode == "sync");
    let options = options(3, LEASE_MS)
        .in_namespaces()
        .initial("sync.mode", mode);
    let mut cluster = Cluster::start_with(options).await?;
    let proxy = Proxy::start(&mut cluster, flags).await?;
    recover(&mut cluster).await?;
    Client::connect(&proxy.read_write)
        .await?
        .run(SCHEMA)
        .await?;
    let ledger = Arc::new(Ledger::default());
    let client = |number| Arc::clone(&ledger).run_client(proxy.read_write.clone(), number);
    let mut clients: JoinSet<_> = (0..CLIENTS).map(client).collect();

    let faults = async {
        for round in 0..rounds {
            run_round(&mut cluster, &ledger, round, is_sync).await?;
        }
        network(&cluster)?.heal()?;
        ledger.until_progress().await
    };
    // The answers so far are audited even if a round or a client fails.
    let mut results = vec![tokio::select! {
        result = faults => result,
        Some(result) = clients.join_next() => result?,
    }];
    ledger.should_stop.store(true, Ordering::Relaxed);
    network(&cluster)?.heal()?;
    cluster.restart_stopped()?;
    results.extend(clients.join_all().await);
    let rows = wait::until("the rows", TIMEOUT, || async {
        let session = cluster.read_write("n1")?.connect(TIMEOUT).await?;
        session
            .rows("SELECT id, count(*) FROM ledger GROUP BY id")
            .await
    });
    let rows = rows
        .await?
        .iter()
        .map(|row| (row.get(0), row.get(1)))
        .collect();
    let mut audit = Audit::default();
    for history in ledger.histories.lock().iter() {
        audit.add(history, &rows, is_sync);
    }
    println!("answers: {:#?}", audit.counts);
    println!("kept and ended sessions: {:#?}", proxy.reasons().await?);
    println!(
        "sessions that wrote or read a lost row: {}",
        audit.sessions_with_loss
    );
    ensure!(
        audit.violations.is_empty(),
        "{}",
        audit.violations.join("\n")
    );
    results.into_iter().collect::<anyhow::Result<()>>()?;
    until_value(&proxy.read_write, WRONG_BALANCES, &0_i64).await?;
    ensure!(proxy.reasons().await?.contains_key("replayed") == flags.contains(&"--replay"));
    ensure!(
        is_sync || audit.sessions_with_loss > 0,
        "no fault lost a row"
    );
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_answer_about_a_commit_is_true() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("every_answer_about_a_commit_is_true") {
        return Ok(());
    }
    run("sync", &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_commits_nothing_twice_and_breaks_no_balance() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_replay_commits_nothing_twice_and_breaks_no_balance") {
        return Ok(());
    }
    run("sync", &["--replay"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a minute: make members-long"]
async fn no_session_continues_after_a_loss() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("no_session_continues_after_a_loss") {
        return Ok(());
    }
    run("async", &[]).await
}
