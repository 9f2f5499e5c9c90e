//! The ports and the gate with a real PostgreSQL and real clients.

use std::path::Path;

use pgha_board::gate::Server;
use pgha_core::{Epoch, Mono};
use pgha_guard::preload;
use pgha_proxy::{ReadOnlyAddress, ReadOnlyTarget};
use tokio::time::sleep;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use crate::common::{Client, Rig, startup, wait_until, with_timeout};
use crate::real::{
    DELIVERY_DELAY, Postgres, TRUST, command, connect, installation, try_connect, value,
    wait_for_row,
};

const PAST: Mono = Mono::from_nanos(1);

#[tokio::test(flavor = "multi_thread")]
async fn pgbench_runs_and_a_query_is_canceled_through_the_port() {
    let postgres = Postgres::primary("").await;
    let port = postgres.rig.read_write;
    for arguments in [
        "-i -q",
        "-c 4 -t 100",
        "-c 4 -t 100 -S -M prepared",
        "-c 2 -t 10 -S -C",
    ] {
        let mut pgbench = command("pgbench");
        pgbench.args([
            "-h",
            "127.0.0.1",
            "-U",
            "app",
            "-n",
            "-p",
            &port.port().to_string(),
        ]);
        pgbench.args(arguments.split(' ')).arg("postgres");
        let run = tokio::task::spawn_blocking(move || pgbench.status().unwrap());
        assert!(with_timeout(run).await.unwrap().success(), "{arguments}");
    }
    let (client, observer) = (connect(port).await, connect(port).await);
    assert_eq!(
        value(&client, "SELECT count(*) FROM pgbench_history")
            .await
            .unwrap(),
        "400"
    );
    assert!(
        postgres
            .rig
            .stats
            .bytes_total()
            .iter()
            .all(|bytes| *bytes > 100_000)
    );
    wait_until("no login", || postgres.rig.gate.logins(Epoch(1)) == 0).await;

    let cancel = async {
        wait_for_row(
            &observer,
            "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        )
        .await;
        with_timeout(client.cancel_token().cancel_query(NoTls))
            .await
            .unwrap();
    };
    let (slept, ()) = tokio::join!(value(&client, "SELECT pg_sleep(60)"), cancel);
    assert_eq!(slept.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_kind_of_connection_passes_the_gate_without_a_lease() {
    let postgres = Postgres::primary("").await;
    let clients = [
        connect(postgres.rig.read_write).await,
        connect(postgres.direct).await,
        postgres.local().await,
    ];
    let own_pid = &postgres.rig.board.gate().sidecar;
    own_pid.store(std::process::id(), std::sync::atomic::Ordering::SeqCst);
    let sidecar = postgres.local().await;
    value(&sidecar, "CREATE TABLE t (n int)").await.unwrap();
    let count = async || value(&sidecar, "SELECT count(*) FROM t").await.unwrap();

    for (before, client) in (0..).step_by(2).zip(&clients) {
        // The first commit completes after the deadline, and the second request arrives after it.
        value(&sidecar, "SELECT pg_advisory_lock(1)").await.unwrap();
        let insert = "SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (1)";
        let mut first = std::pin::pin!(value(client, insert));
        let lapse = async {
            wait_for_row(&sidecar, "SELECT 1 FROM pg_locks WHERE NOT granted").await;
            postgres.set_lease(PAST);
            value(&sidecar, "SELECT pg_advisory_unlock(1)")
                .await
                .unwrap();
            wait_for_row(
                &sidecar,
                &format!("SELECT 1 FROM t HAVING count(*) > {before}"),
            )
            .await;
            sleep(DELIVERY_DELAY).await;
        };
        tokio::select! {
            acknowledged = &mut first => panic!("{acknowledged:?} without a lease"),
            () = lapse => {}
        }
        postgres.set_lease(Mono::NEVER);
        first.await.expect("the session goes on");

        postgres.set_lease(PAST);
        let renew = async {
            sleep(DELIVERY_DELAY).await;
            assert_eq!(count().await, (before + 1).to_string());
            postgres.set_lease(Mono::NEVER);
        };
        tokio::join!(value(client, insert), renew)
            .0
            .expect("the session goes on");
    }

    postgres.rig.board.set_server(Server::Stopped);
    for client in &clients {
        value(client, "INSERT INTO t VALUES (1)")
            .await
            .expect_err("the server is fenced");
    }
    assert_eq!(count().await, "6");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_outlive_the_port_but_not_a_manual_promotion() {
    let rig = Rig::start();
    rig.board.set_server(Server::Standby);
    let postgres = Postgres::start(rig, &[("standby.signal", "")]).await;
    let address = ReadOnlyAddress::Local {
        postgres: postgres.postmaster.clone(),
    };
    let (member, is_distant) = ("local".into(), false);
    postgres.rig.route(|routes| {
        routes.read_only = vec![ReadOnlyTarget {
            member,
            address,
            weight: 1,
            is_distant,
        }];
    });
    postgres.rig.admission.set(Epoch(1), true).unwrap();
    let readers = [
        connect(postgres.rig.read_only).await,
        connect(postgres.direct).await,
    ];
    postgres.rig.shutdown.cancel();
    postgres
        .rig
        .wait_for_count("the port's end", 0, |stats| &stats.connections_now)
        .await;
    for reader in &readers {
        assert_eq!(
            value(reader, "SELECT pg_is_in_recovery()").await.unwrap(),
            "t"
        );
    }
    value(&postgres.local().await, "SELECT pg_promote()")
        .await
        .expect_err("it has no lease");
    for reader in &readers {
        value(reader, "SELECT 1")
            .await
            .expect_err("it has no lease");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_port_has_its_own_rules_for_the_real_address() {
    let rig =
        Rig::with_limits(|limits| limits.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]);
    let files = [
        (
            "pg_hba.conf",
            &*format!("host all all 192.0.2.7/32 reject\n{TRUST}"),
        ),
        ("pg_hba.conf.direct", "host template1 all all trust\n"),
        ("pg_hba.conf.members", "host postgres all all trust\n"),
    ];
    let postgres = Postgres::start(rig, &files).await;
    postgres.serve();
    let forwarder =
        Rig::with_limits(|limits| limits.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]);
    forwarder.forward(1, postgres.rig.read_write);
    for port in [postgres.rig.read_write, forwarder.read_write] {
        for source in ["TCP4 192.0.2.7 127.0.0.1", "TCP6 ::ffff:192.0.2.7 ::1"] {
            let mut client = Client::connect(port).await;
            let header = format!("PROXY {source} 40000 5432\r\n");
            client.send(&[header.as_bytes(), &startup()].concat()).await;
            client
                .expect_error(&["rejects connection for host \"192.0.2.7\""])
                .await;
        }
    }

    let direct = async |database: &str| {
        let port = postgres.direct.port();
        try_connect(&format!("host=127.0.0.1 port={port} dbname={database}"))
            .await
            .is_ok()
    };
    assert_eq!(
        [direct("template1").await, direct("postgres").await],
        [true, false]
    );
    let data = postgres.directory.path().join("data");
    std::fs::write(
        data.join("pg_hba.conf.direct"),
        "host all all all unknown\n",
    )
    .unwrap();
    assert_eq!(
        [direct("template1").await, direct("postgres").await],
        [false, true]
    );
    std::fs::remove_file(data.join("pg_hba.conf.members")).unwrap();
    assert_eq!(
        [direct("template1").await, direct("postgres").await],
        [false, false]
    );
}

#[test]
fn a_program_that_cannot_be_fenced_is_named_before_its_start() {
    let postgres = installation().binary("postgres");
    assert_eq!(preload::check(&postgres), Ok(()));
    let why = preload::check(Path::new("cat")).expect_err("it is not PostgreSQL");
    assert!(why.contains("does not export MyDatabaseId"), "{why}");

    let directory = tempfile::tempdir().unwrap();
    for (line, is_loaded) in [("true", true), ("unset LD_PRELOAD", false)] {
        let wrapper = directory.path().join(is_loaded.to_string());
        let script = format!("#!/bin/sh\n{line}\nexec {} \"$@\"\n", postgres.display());
        // Another test's fork must not inherit this file open for writing.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", "printf %s \"$0\" >\"$1\"; chmod +x \"$1\"", &script]);
        assert!(write.arg(&wrapper).status().unwrap().success());
        assert_eq!(preload::check(&wrapper).is_ok(), is_loaded, "{line}");
    }
}
