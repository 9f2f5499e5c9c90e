//! Tests of the checkers themselves, on which all other verdicts depend. On a plain PostgreSQL the
//! harness must detect exactly what happened, and the patches of `make mutants` must apply to the
//! current code.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pgha_harness::account::Account;
use pgha_harness::account::Certificate;
use pgha_harness::load::Outcome;
use pgha_harness::mix::{Activity, ClientMix};
use pgha_harness::options::Ports;
use pgha_harness::plain::PlainPostgres;
use pgha_harness::reader::Reader;
use pgha_harness::registers::{self, Registers};
use pgha_harness::scratch::Scratch;
use pgha_harness::sql::{Target, Tls};
use pgha_harness::trial::ExtraClients;
use pgha_harness::{checker, skip, wait};

use crate::helpers::{TIMEOUT, start_load};

struct Fixture {
    server: PlainPostgres,
    certificate: Certificate,
    _ports: Ports,
    _scratch: Scratch,
}

async fn plain_server() -> anyhow::Result<Fixture> {
    let account = Account::detect()?;
    let scratch = Scratch::new(&account)?;
    let mut ports = Ports::reserve()?;
    let certificate = Certificate::generate(scratch.path(), &account)?;
    let mut server = PlainPostgres::init(&account, &scratch.path().join("plain"), ports.take()?)?;
    server.start(Some(&certificate)).await?;
    Ok(Fixture {
        server,
        certificate,
        _ports: ports,
        _scratch: scratch,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_makes_a_gap_and_loses_nothing() -> anyhow::Result<()> {
    let mut fixture = plain_server().await?;
    let load = start_load(vec![fixture.server.target()], 60).await?;
    let fault = load.now();
    fixture.server.kill();
    // Killing takes as long as finding what to kill, on a machine with many processes.
    let killed = load.now();
    // On a fast machine the server is back before the client tries again.
    wait::until_true("a refusal", TIMEOUT, || {
        load.has_connection_failure("connection refused")
    })
    .await?;
    fixture.server.start(Some(&fixture.certificate)).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    let record = load.stop().await?;

    let gap = record
        .longest_gap(fault)
        .expect("rows before and after the crash");
    assert!(
        gap.from <= killed + Duration::from_millis(50),
        "{gap:?} begins after {killed:?}"
    );
    assert!(gap.length() > Duration::from_millis(20), "{gap:?}");
    let last = record.acknowledged().last().expect("rows");
    assert!(last.before_commit < last.after_commit, "{last:?}");
    assert_eq!(last.timeline, Some(1));

    let present = checker::read_rows(&fixture.server.target()).await?;
    checker::check(&record.attempts, &present)?.assert_nothing_lost()?;
    assert!(checker::peak_wal_bytes(&record.attempts, Duration::from_secs(1)) > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_row_is_detected() -> anyhow::Result<()> {
    let fixture = plain_server().await?;
    let target = fixture.server.target();
    let load = start_load(vec![target.clone()], 60).await?;
    let record = load.stop().await?;

    let last = record.acknowledged().last().expect("rows").number;
    let delete = format!("DELETE FROM pgha_load WHERE number = {last}");
    target.run(&delete).await?;
    let present = checker::read_rows(&target).await?;
    let verdict = checker::check(&record.attempts, &present)?;
    assert_eq!(verdict.lost.len(), 1);
    assert!(
        verdict.assert_nothing_lost().is_err()
            && verdict.assert_losses_reported(&[], u64::MAX).is_err()
    );

    let delete = "DELETE FROM pgha_load WHERE number = 30";
    target.run(delete).await?;
    let present = checker::read_rows(&target).await?;
    assert!(
        checker::check(&record.attempts, &present).is_err(),
        "a hole passed as a cut tail"
    );
    Ok(())
}

/// Simulates a fork as readers would see it: rows disappear, and a register loses its latest value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_and_registers_detect_undone_writes() -> anyhow::Result<()> {
    const FIRST: i32 = 50;
    let fixture = plain_server().await?;
    let target = fixture.server.target();
    let load = start_load(vec![target.clone()], 0).await?;
    let session = target.connect(TIMEOUT).await?;
    registers::prepare(&session, FIRST).await?;
    for undone in [false, true] {
        let origin = std::time::Instant::now();
        let reader = Reader::start(vec![target.clone()], 1, origin);
        let ports = [target.clone(), target.clone(), target.clone()];
        let clients = Registers::start(&ports, FIRST, origin);
        load.wait_for_rows(100, TIMEOUT).await?;
        if undone {
            session.run("UPDATE pgha_register SET value = -7").await?;
            session
                .run("DELETE FROM pgha_load WHERE writer = 1 AND number = 30")
                .await?;
        }
        load.wait_for_rows(100, TIMEOUT).await?;
        let operations = clients.stop().await?;
        let reads = reader.stop().await?;
        let present = checker::read_rows(&target).await?;
        let report = checker::registers::check(&operations, &reads, &present);
        assert!(report.checked > 100 && !reads.is_empty(), "{report:?}");
        assert_eq!(
            !report.violations.is_empty(),
            undone,
            "{:?}",
            report.violations
        );
        let gone = checker::reads::check(&[], &reads, &present, &[]);
        assert_eq!(!gone.is_empty(), undone, "{gone:?}");
        session.run("TRUNCATE pgha_register").await?;
        session
            .run("DELETE FROM pgha_load WHERE writer >= 50")
            .await?;
        registers::prepare(&session, FIRST).await?;
    }
    load.stop().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_server_refuses_definitely() -> anyhow::Result<()> {
    let fixture = plain_server().await?;
    let target = fixture.server.target();
    let load = start_load(vec![target.clone()], 10).await?;
    let session = target.connect(Duration::from_secs(2)).await?;
    let read_only = "ALTER SYSTEM SET default_transaction_read_only = on";
    session.run(read_only).await?;
    session.run("SELECT pg_reload_conf()").await?;
    wait::until_true("a silent load", Duration::from_secs(20), || {
        let before = load.acknowledged();
        std::thread::sleep(Duration::from_millis(200));
        load.acknowledged() == before
    })
    .await?;
    let record = load.stop().await?;
    let last = record.attempts.last().expect("rows");
    assert_eq!(last.outcome, Outcome::Refused, "{last:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_sessions_are_encrypted_and_verified() -> anyhow::Result<()> {
    let fixture = plain_server().await?;
    let plain = fixture.server.target();
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    assert!(!plain.value::<bool>(encrypted).await?);
    let tls = Tls::trusting(&fixture.certificate.certificate)?;
    assert!(
        Target {
            tls: Some(tls),
            ..plain.clone()
        }
        .value::<bool>(encrypted)
        .await?
    );

    let account = Account::detect()?;
    let elsewhere = Scratch::new(&account)?;
    let other = Certificate::generate(elsewhere.path(), &account)?;
    let tls = Some(Tls::trusting(&other.certificate)?);
    let refused = Target { tls, ..plain }
        .connect(Duration::from_secs(5))
        .await;
    assert!(
        refused.is_err(),
        "a certificate that nobody trusts was accepted"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_mix_detects_a_crash() -> anyhow::Result<()> {
    let mut fixture = plain_server().await?;
    let target = fixture.server.target();
    let tls = Tls::trusting(&fixture.certificate.certificate)?;
    for (round, is_crash) in [(1, false), (2, true)] {
        let mut mix = ClientMix::start(&tls, std::slice::from_ref(&target), round).await?;
        if is_crash {
            fixture.server.kill();
            fixture.server.start(Some(&fixture.certificate)).await?;
        }
        mix.on_service_restored().await?;
        let outcomes = mix.outcomes().iter();
        for (class, outcome) in
            outcomes.flat_map(|(c, outcomes)| outcomes.iter().map(move |f| (c, f)))
        {
            let was_between_two = is_crash && class.activity == Activity::Cancelling;
            let is_right = outcome.session_kept != is_crash || was_between_two;
            assert!(
                is_right && outcome.anomalies.is_empty(),
                "{class:?}: {outcome:?}"
            );
            let committed = (class.activity == Activity::InTransaction).then_some(!is_crash);
            assert_eq!(outcome.committed, committed);
        }
    }
    Ok(())
}

fn patches() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("mutants");
    let mut patches: Vec<PathBuf> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    patches.sort();
    patches
}

/// Mutants take too long to run daily, so a patch that no longer applies would otherwise go
/// unnoticed.
#[test]
fn every_mutant_applies_and_names_its_rule() {
    let patches = patches();
    assert!(patches.len() >= 12, "{patches:?}");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    for patch in patches {
        let name = patch.display();
        let text = std::fs::read_to_string(&patch).unwrap();
        let has_line = |key: &str| text.lines().any(|line| line.starts_with(key));
        assert!(
            has_line("Breaks: "),
            "{name} does not say which rule it breaks"
        );
        assert!(
            has_line("Test: cargo test -p "),
            "{name} does not say which test sees it"
        );
        let output = Command::new("git")
            // The tree may belong to another user than this process.
            .args(["-c", "safe.directory=*", "apply", "--check"])
            .arg(&patch)
            .current_dir(root)
            .output();
        let output = match output {
            Ok(output) => output,
            Err(error) => {
                skip::report("whether the mutants still apply", format!("git: {error}"));
                return;
            }
        };
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{name} does not apply: make it fit again\n{why}"
        );
    }
}
