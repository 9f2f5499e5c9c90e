//! Heavy load: pgbench at saturation and idle sessions, which all reconnect after a fault.

use std::process::Stdio;
use std::time::Duration;

use pgha_harness::pgbench;
use pgha_harness::sql::{Session, Target};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const IDLE_SESSIONS: usize = 300;
/// pgbench does not replace a client that has aborted, so it runs only briefly. TPC-B would wait
/// for the single branch of a database that is small enough for frequent clones.
const RUN: [&str; 2] = ["--time=5", "--builtin=simple-update"];
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the load on these read-write ports. Dropping the tasks stops it.
pub(super) fn start(ports: &[Target]) -> anyhow::Result<JoinSet<()>> {
    let (mut tasks, mut commands) = (JoinSet::new(), Vec::new());
    for port in ports {
        tasks.spawn(hold_sessions(port.clone(), IDLE_SESSIONS / ports.len()));
        let mut command = Command::from(pgbench::command(port)?);
        command
            .args(pgbench::SATURATION)
            .args(RUN)
            .kill_on_drop(true);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        commands.push(command);
    }
    tasks.spawn(run_in_turn(commands));
    Ok(tasks)
}

async fn run_in_turn(mut commands: Vec<Command>) {
    loop {
        for command in &mut commands {
            let ended = timeout(TIMEOUT, command.status()).await;
            if !matches!(ended, Ok(Ok(status)) if status.success()) {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn hold_sessions(port: Target, count: usize) {
    let mut sessions: Vec<Session> = Vec::new();
    loop {
        sessions.retain(|session| !session.client().is_closed());
        if sessions.len() < count
            && let Ok(session) = port.connect(TIMEOUT).await
        {
            sessions.push(session);
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
