//! What a session can be doing when its server stops, and what must become of it.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use pgha_harness::sql::{Session, Target};
use pgha_harness::wait;

use super::client::Client;
use super::client::Request::{self, Execute, Extended, Prepare, Simple};
use super::{Proxy, until_waiting};
use crate::helpers::TIMEOUT;
use Outcome::{Aborted, Committed, Ended, Idle, RolledBack};

/// The commit of a note waits while the test holds a lock on the note's barrier.
pub(super) const SCHEMA: &str = "
    CREATE ROLE app;
    CREATE TABLE barriers AS SELECT unnest('{early,late}'::text[]) AS name;
    CREATE TABLE notes (barrier text, tenant text DEFAULT current_setting('app.tenant'));
    GRANT ALL ON barriers, notes TO app;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant'));
    CREATE FUNCTION pass_barrier() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM FROM barriers WHERE name = NEW.barrier FOR SHARE; RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER pass AFTER INSERT ON notes INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION pass_barrier();
    CREATE PROCEDURE add_note() LANGUAGE sql AS $$INSERT INTO notes VALUES ('late')$$;
    CREATE FUNCTION choose_region() RETURNS text LANGUAGE sql AS
        $$SELECT set_config('app.region', 'north', false)$$;
    CREATE FUNCTION claim_job() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(2)'";

pub(super) const INSERT: &str = "INSERT INTO notes DEFAULT VALUES";
/// Commits just before a failover.
const EARLY: &str = "INSERT INTO notes VALUES ('early')";
/// Commits only if the stop is planned.
const LATE: &str = "INSERT INTO notes VALUES ('late')";
/// The number of cases that use [`EARLY`].
pub(super) const EARLY_COMMITS: usize = 4;
const STATE: &str = "SELECT concat_ws(' ', current_user, current_setting('app.tenant'),
    current_setting('work_mem'), current_setting('TimeZone'), current_setting('app.region', true))";

/// A session with a role, settings and both kinds of prepared statement.
pub(super) struct Tenant {
    pub(super) client: Client,
    state: String,
}

impl Tenant {
    pub(super) async fn connect(target: &Target, name: &str) -> anyhow::Result<Self> {
        let mut client = Client::connect(target).await?;
        for request in [
            Simple("SET ROLE app; SET work_mem = '7MB'; SET TIME ZONE 'Asia/Tokyo'"),
            Prepare("", "SELECT set_config($1, $2, false)"),
            Execute("", &["app.tenant", name]),
            Simple("BEGIN; SET work_mem = '9MB'; ROLLBACK"),
            Simple("PREPARE count_notes AS SELECT count(*) FROM notes"),
            Prepare("state", STATE),
        ] {
            client.request(request).await?.text()?;
        }
        let state = format!("app {name} 7MB Asia/Tokyo");
        let mut tenant = Self { client, state };
        tenant.assert_intact(0).await?;
        Ok(tenant)
    }

    async fn read_state(&mut self) -> anyhow::Result<String> {
        self.client.request(Execute("state", &[])).await?.text()
    }

    /// Checks the session state, and how many notes row security lets the tenant see.
    pub(super) async fn assert_intact(&mut self, notes: usize) -> anyhow::Result<()> {
        let state = self.read_state().await?;
        ensure!(state == self.state, "`{state}` instead of `{}`", self.state);
        let found = self.client.run("EXECUTE count_notes").await?;
        ensure!(
            found == notes.to_string(),
            "{found} notes instead of {notes}"
        );
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// The session notices nothing.
    Idle,
    /// The request in flight succeeds.
    Committed,
    /// The request in flight fails with 40001.
    RolledBack,
    /// The next statement fails with 40001, and the transaction stays aborted until ROLLBACK.
    Aborted,
    /// The SQLSTATE, a part of the message, and the reason in the metrics.
    Ended(&'static str, &'static str, &'static str),
}

const IN_DOUBT: Outcome = Ended("08007", "terminating connection", "commit_unknown");
const LOCKED: Outcome = Ended("57P01", "advisory lock", "advisory_lock");
const HIDDEN: Outcome = Ended("57P01", "function", "function_state");

/// The completed statements, the request in flight, and the outcome for each [`Stop`].
type Case = (
    &'static [&'static str],
    Option<Request<'static>>,
    [Outcome; 2],
);

#[rustfmt::skip]
const CASES: [Case; 19] = [
    (&[], None, [Idle; 2]),
    (&["SELECT pg_advisory_lock(3)", "SELECT pg_advisory_unlock(3)"], None, [Idle; 2]),
    (&["BEGIN", INSERT], None, [Aborted; 2]),
    (&["BEGIN", EARLY], Some(Simple("COMMIT")), [Committed; 2]),
    (&["BEGIN", EARLY], Some(Extended("COMMIT")), [Committed; 2]),
    (&["BEGIN", LATE], Some(Simple("COMMIT")), [Committed, RolledBack]),
    (&["BEGIN", LATE], Some(Extended("COMMIT")), [Committed, RolledBack]),
    (&[], Some(Extended(EARLY)), [Committed; 2]),
    (&[], Some(Extended(LATE)), [Committed, RolledBack]),
    (&[], Some(Simple(EARLY)), [Committed; 2]),
    (&[], Some(Simple(LATE)), [Committed, RolledBack]),
    (&[], Some(Extended("CALL add_note()")), [Committed, IN_DOUBT]),
    (&[], Some(Extended("DO 'BEGIN CALL add_note(); END'")), [Committed, IN_DOUBT]),
    (&["SELECT choose_region()"], None, [Idle, HIDDEN]),
    (&["SELECT claim_job()"], None, [LOCKED, HIDDEN]),
    (&["SELECT pg_advisory_lock(1)"], None, [LOCKED; 2]),
    (&["LISTEN jobs"], None, [Ended("57P01", "LISTEN", "listen"); 2]),
    (&["CREATE TEMP TABLE drafts ()"], None, [Ended("57P01", "temporary", "temporary_table"); 2]),
    (&["DECLARE c CURSOR WITH HOLD FOR SELECT 1"], None, [Ended("57P01", "cursor", "held_cursor"); 2]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Planned,
    Failure,
}

/// One session for each case.
pub(super) struct Cases {
    tenants: Vec<Tenant>,
    early: Session,
    late: Session,
    reasons_before: BTreeMap<String, u64>,
}

impl Cases {
    /// Returns once all requests in flight wait at their barriers.
    pub(super) async fn start(
        proxy: &Proxy,
        primary: &Target,
        label: &str,
    ) -> anyhow::Result<Self> {
        let lock = async |name| {
            let session = primary.connect(TIMEOUT).await?;
            let sql = format!("BEGIN; SELECT FROM barriers WHERE name = '{name}' FOR UPDATE");
            session.run(&sql).await.map(|()| session)
        };
        let (early, late) = (lock("early").await?, lock("late").await?);
        let mut tenants = Vec::new();
        for (index, (completed, in_flight, _)) in CASES.into_iter().enumerate() {
            let mut tenant =
                Tenant::connect(&proxy.read_write, &format!("{label}-{index}")).await?;
            for sql in completed {
                tenant.client.run(sql).await?;
            }
            // This also waits for the proxy to read back the changed state.
            tenant.state = tenant.read_state().await?;
            if let Some(request) = in_flight {
                tenant.client.send(request).await;
            }
            tenants.push(tenant);
        }
        let in_flight = CASES.iter().filter(|(_, request, _)| request.is_some());
        until_waiting(primary, "Lock", in_flight.count()).await?;
        let reasons_before = proxy.reasons().await?;
        Ok(Self {
            tenants,
            early,
            late,
            reasons_before,
        })
    }

    pub(super) async fn release_early(&self) -> anyhow::Result<()> {
        self.early.run("ROLLBACK").await
    }

    pub(super) async fn release_late(&self) -> anyhow::Result<()> {
        self.late.run("ROLLBACK").await
    }

    /// Checks what each client sees, and how the proxy counts it.
    pub(super) async fn check(mut self, proxy: &Proxy, stop: Stop) -> anyhow::Result<()> {
        let outcomes = CASES.map(|(_, _, outcomes)| outcomes[stop as usize]);
        let checks = self.tenants.iter_mut().zip(outcomes);
        let results = join_all(checks.map(|(tenant, outcome)| check(tenant, outcome))).await;
        let failures: Vec<_> = (CASES.iter().zip(results))
            .filter_map(|(case, result)| Some(format!("{case:?}: {:#}", result.err()?)))
            .collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n"));

        let mut expected = self.reasons_before;
        for outcome in outcomes {
            let reason = match outcome {
                Committed if stop == Stop::Failure => "committed",
                Idle | Committed => "idle",
                RolledBack | Aborted => "rolled_back",
                Ended(_, _, reason) => reason,
            };
            *expected.entry(reason.to_owned()).or_default() += 1;
        }
        // The caller may have idle sessions of its own.
        let idle = expected.remove("idle");
        wait::until(&format!("the counts {expected:?}"), TIMEOUT, || async {
            let mut found = proxy.reasons().await?;
            ensure!(
                found.remove("idle") >= idle && found == expected,
                "{found:?}"
            );
            Ok(())
        })
        .await
    }
}

async fn check(tenant: &mut Tenant, outcome: Outcome) -> anyhow::Result<()> {
    let client = &mut tenant.client;
    match outcome {
        Idle => {}
        Committed => {
            let answer = client.receive().await?;
            let has_tag = ["COMMIT", "INSERT 0 1", "CALL", "DO"].contains(&answer.tag.as_str());
            ensure!(
                answer.is_ok() && has_tag && answer.status == Some('I'),
                "{answer:?}"
            );
        }
        RolledBack => client.receive().await?.assert_error("40001", 'I')?,
        Aborted => {
            client
                .request(Extended(INSERT))
                .await?
                .assert_error("40001", 'E')?;
            client
                .request(Simple(INSERT))
                .await?
                .assert_error("25P02", 'E')?;
            client.run("ROLLBACK").await?;
        }
        Ended(code, text, _) => return client.receive().await?.assert_fatal(code, text),
    }
    client.run(INSERT).await.context("on the new primary")?;
    tenant
        .assert_intact(1 + usize::from(matches!(outcome, Committed)))
        .await
}
