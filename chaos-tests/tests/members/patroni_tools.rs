//! Tools that operators have set up for Patroni keep working: HAProxy with Patroni's health checks,
//! and `check_patroni`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use pgha_harness::member::Member;
use pgha_harness::plain::HaProxy;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, http, skip, wait};

use crate::helpers::{TIMEOUT, set, until_value};

/// Less than the ten seconds during which a standby may be suspected of a manual promotion.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_PATRONI: &str = "check_patroni==2.2.0";

/// As in Patroni's own example of earlier years, with the read-only ports for the replicas.
fn configuration(members: &[Member], writes: u16, reads: u16) -> String {
    let servers = |port: fn(&Member) -> u16| -> String {
        let line = |member: &Member| {
            let (name, http) = (&member.name, member.addresses.http.port());
            let port = port(member);
            format!("  server {name} 127.0.0.1:{port} maxconn 100 check port {http}\n")
        };
        members.iter().map(line).collect()
    };
    let listen = |name: &str, port: u16, path: &str, servers: String| {
        format!(
            "listen {name}\n  bind 127.0.0.1:{port}\n  option httpchk OPTIONS /{path}\n  \
             http-check expect status 200\n  \
             default-server inter 1s fall 3 rise 2 on-marked-down shutdown-sessions\n{servers}"
        )
    };
    let defaults = "global\n  maxconn 100\ndefaults\n  mode tcp\n  retries 2\n  timeout client 30m\n  \
                    timeout connect 4s\n  timeout server 30m\n  timeout check 5s\n";
    let primary = listen("primary", writes, "master", {
        servers(|member| member.addresses.read_write.port())
    });
    let replicas = listen("replicas", reads, "replica", {
        servers(|member| member.addresses.read_only.port())
    });
    format!("{defaults}{primary}{replicas}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_and_check_patroni_work_unchanged() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let (writes, reads) = (cluster.ports.take()?, cluster.ports.take()?);
    let text = configuration(&cluster.members, writes, reads);
    let file = cluster.scratch.path().join("haproxy.cfg");
    let _haproxy = HaProxy::start(&file, &text, writes).await?;
    let any = cluster.read_write("n1")?;
    let through = |port: u16| Target {
        address: ([127, 0, 0, 1], port).into(),
        ..any.clone()
    };
    let (writes, reads) = (through(writes), through(reads));
    run_with_retry(&writes, "CREATE TABLE IF NOT EXISTS rows (n int)").await?;
    for _ in 0..2 {
        cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
        // HAProxy still sends clients to the former primary, whose port forwards them.
        run_with_retry(&writes, "INSERT INTO rows VALUES (1)").await?;
        until_value(&reads, "SELECT pg_is_in_recovery()", &true).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        let primary = cluster.primary().await?;
        // The former primary too: it streams, so it may be read.
        wait::until(
            "both replicas for load balancers",
            REPLICA_TIMEOUT,
            || async {
                for member in cluster.members.iter().filter(|m| m.name != primary) {
                    let answer = http::get(member.addresses.http, "/replica?lag=10mb").await?;
                    anyhow::ensure!(answer.status == 200, "{}: {}", member.name, answer.body);
                }
                Ok(())
            },
        )
        .await?;
    }
    match check_patroni() {
        Ok(program) => assert_checks_pass(&cluster, &program).await?,
        Err(why) => skip::report("check_patroni", format!("{why:#}")),
    }
    cluster.finish();
    Ok(())
}

/// HAProxy ends the sessions of a server whose checks begin to fail, so a client has to be ready to
/// try again.
async fn run_with_retry(port: &Target, statement: &str) -> anyhow::Result<()> {
    wait::until(statement, TIMEOUT, || port.run(statement)).await
}

/// Installs `check_patroni` in a virtual environment that later runs reuse, and returns its path.
fn check_patroni() -> anyhow::Result<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(CHECK_PATRONI);
    let program = directory.join("bin/check_patroni");
    if program.is_file() {
        return Ok(program);
    }
    let run = |program: &Path, arguments: &[&str]| -> anyhow::Result<()> {
        let output = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .with_context(|| program.display().to_string())?;
        let result = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "{arguments:?}: {result}");
        Ok(())
    };
    let there = directory.display().to_string();
    run(Path::new("python3"), &["-m", "venv", &there])?;
    let pip = directory.join("bin/pip");
    run(&pip, &["install", "--quiet", CHECK_PATRONI])?;
    Ok(program)
}

async fn assert_checks_pass(cluster: &Cluster, program: &Path) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let url = |member: &Member| format!("http://{}", member.addresses.http);
    let check = |member: &Member, arguments: &[&str]| -> anyhow::Result<(Option<i32>, String)> {
        let output = Command::new(program)
            .args(["-e", &url(member)])
            .args(arguments)
            .stdin(Stdio::null())
            .output()?;
        let result = [output.stdout, output.stderr].concat();
        let result = String::from_utf8_lossy(&result).into_owned();
        Ok((output.status.code(), result))
    };
    let timeline = cluster.status().await?.timeline.context("a timeline")?;
    let timeline = timeline.to_string();
    for (index, member) in cluster.members.iter().enumerate() {
        // The leader is the member that holds the lock, which the primary does here.
        let (primary_is, replica_is) = (["node_is_primary", "node_is_leader"], ["node_is_replica"]);
        let (is, is_not) = if member.name == primary {
            (&primary_is[..], &replica_is[..])
        } else {
            (&replica_is[..], &primary_is[..])
        };
        let is: Vec<&[&str]> = is.iter().map(std::slice::from_ref).collect();
        let of_cluster: &[&[&str]] = &[
            &["cluster_has_leader"],
            &["cluster_has_replica", "--critical", "2:"],
            &["cluster_has_scheduled_action"],
            &["cluster_is_in_maintenance"],
            &["cluster_node_count", "--critical", "3:"],
        ];
        let of_node: &[&[&str]] = &[
            &["node_is_alive"],
            &["node_is_pending_restart"],
            &["node_patroni_version", "--patroni-version", "4.1.0"],
            &["node_tl_has_changed", "--timeline", &timeline],
        ];
        // All members report the same about the cluster, so only one is asked.
        let of_cluster = of_cluster.iter().filter(|_| index == 0);
        for arguments in of_cluster.chain(of_node).chain(&is) {
            // A replica stays on the previous timeline until it has received all of it.
            wait::until(&format!("{arguments:?}"), TIMEOUT, || async {
                let result = check(member, arguments)?;
                anyhow::ensure!(result.0 == Some(0), "{} {result:?}", member.name);
                Ok(())
            })
            .await?;
        }
        for other in is_not {
            let result = check(member, &[other])?;
            assert_eq!(result.0, Some(2), "{} {other}: {}", member.name, result.1);
        }
    }
    let at = &cluster.members[0];
    let state = cluster.scratch.path().join("hash").display().to_string();
    let compare = ["cluster_config_has_changed", "--state-file", &state];
    let save = [&compare[..], &["--save"]].concat();
    assert_eq!(check(at, &save)?.0, Some(2), "nothing is remembered yet");
    let same = check(at, &compare)?;
    assert_eq!(same.0, Some(0), "{}", same.1);
    set(cluster, &["max_lag_on_failover=32MiB"]).await?;
    wait::until("a changed configuration", TIMEOUT, || async {
        let result = check(at, &compare)?;
        anyhow::ensure!(result.0 == Some(2), "{result:?}");
        Ok(())
    })
    .await
}
