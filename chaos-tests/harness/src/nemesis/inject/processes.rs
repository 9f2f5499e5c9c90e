//! Process faults: kills, freezes and restarts, operator actions, and interrupted clones and
//! rewinds.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

use super::{ActiveFault, NoEffect};
use crate::cluster::Cluster;
use crate::ctl::CommandOutput;
use crate::member::Component;
use crate::netns::{Cut, POSTGRES};
use crate::process::{self, Process};
use crate::{manual, wait};

const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for a process to stop or exit after SIGSTOP.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A process that has written this much has started its work but not finished it.
const IN_PROGRESS_BYTES: u64 = 64 << 10;
/// A tail that no replica receives.
const TAIL_BYTES: i64 = 16 << 10;

/// Sends SIGKILL. Whole nodes are all frozen first, so that they die simultaneously as in a power
/// failure. Unflushed writes survive in the kernel's page cache.
pub(super) fn kill(
    cluster: &mut Cluster,
    names: &[String],
    part: Component,
) -> anyhow::Result<ActiveFault> {
    if part == Component::Node {
        freeze_all(cluster, names, part)?;
    }
    for name in names {
        cluster.member_mut(name)?.kill(part)?;
    }
    Ok(ActiveFault::Down(names.to_vec()))
}

/// Starts the members that are down, as a service manager or a reboot would.
pub(super) fn start(cluster: &mut Cluster, names: &[String]) -> anyhow::Result<()> {
    for name in names {
        let member = cluster.member_mut(name)?;
        if !member.is_up() {
            member.start()?;
        }
    }
    Ok(())
}

/// SIGSTOP.
pub(super) fn freeze(
    cluster: &Cluster,
    names: &[String],
    part: Component,
) -> anyhow::Result<ActiveFault> {
    freeze_all(cluster, names, part)?;
    Ok(ActiveFault::Frozen(
        names.iter().map(|name| (name.clone(), part)).collect(),
    ))
}

/// Freezes all or none, because only a [`ActiveFault`] thaws them.
fn freeze_all(cluster: &Cluster, names: &[String], part: Component) -> anyhow::Result<()> {
    let members = names.iter().map(|name| cluster.member(name));
    let members = members.collect::<anyhow::Result<Vec<_>>>()?;
    for (index, member) in members.iter().enumerate() {
        if let Err(error) = member.freeze(part) {
            for stopped in &members[..index] {
                let _gone = stopped.thaw(part);
            }
            return Err(error);
        }
    }
    Ok(())
}

/// SIGCONT of what is still there: a stopped process may have been killed and replaced meanwhile.
pub(super) fn thaw(cluster: &mut Cluster, parts: &[(String, Component)]) -> anyhow::Result<()> {
    for (name, part) in parts {
        let _killed_meanwhile = cluster.member(name)?.thaw(*part);
    }
    let names: Vec<String> = parts.iter().map(|(name, _)| name.clone()).collect();
    start(cluster, &names)
}

/// Asks for another primary; clients and faults go on meanwhile.
pub(super) fn switchover(cluster: &Cluster) -> ActiveFault {
    let ctl = cluster.ctl();
    ActiveFault::Switchover(tokio::spawn(async move {
        ctl.run(&["switchover", "--yes", "--timeout", "20"]).await
    }))
}

/// Waits for a switchover to finish. During another fault it may be refused or time out.
pub(super) async fn await_switchover(
    task: JoinHandle<anyhow::Result<CommandOutput>>,
    alone: bool,
) -> anyhow::Result<()> {
    let answer = task.await??;
    match answer.code {
        0 => Ok(()),
        1 | 3 | 4 if !alone => Err(NoEffect(format!("no switchover: {answer:?}")).into()),
        _ => anyhow::bail!("a switchover ended with {answer:?}"),
    }
}

/// Runs `pg_ctl promote` without pgha's knowledge, and waits until the server has left recovery or
/// exited. It answers no client after that.
pub(super) async fn promote(cluster: &Cluster, victim: &str) -> anyhow::Result<ActiveFault> {
    let postmaster = cluster
        .member(victim)?
        .processes_of(Component::Postmaster)?;
    manual::pg_ctl(cluster, victim, &["promote"])?;
    let data = cluster.member(victim)?.postgres_directory();
    wait::until("a server promoted by hand", PROMOTE_TIMEOUT, || async {
        let is_running = postmaster.iter().any(Process::is_running);
        let is_standby = data.join("standby.signal").exists();
        anyhow::ensure!(!(is_running && is_standby), "it is in recovery");
        Ok(())
    })
    .await?;
    Ok(ActiveFault::Nothing)
}

/// `pg_ctl stop`.
pub(super) fn stop(cluster: &Cluster, victim: &str) -> anyhow::Result<ActiveFault> {
    manual::pg_ctl(cluster, victim, &["stop", "-m", "fast"])?;
    Ok(ActiveFault::Nothing)
}

/// Removes the data directory, and kills its processes unless the sidecar has already done so.
pub(super) fn remove_data(cluster: &Cluster, victim: &str) -> anyhow::Result<ActiveFault> {
    let member = cluster.member(victim)?;
    member.remove_postgres_directory()?;
    process::signal_all(&member.postgres_processes(), Signal::SIGKILL);
    Ok(ActiveFault::Nothing)
}

/// SIGTERM; a primary hands over first.
pub(super) async fn stop_member(
    cluster: &mut Cluster,
    name: &str,
    within: Duration,
) -> anyhow::Result<()> {
    let ended = cluster.member_mut(name)?.stop(within).await?;
    anyhow::ensure!(ended.success(), "{name} ended with {ended}");
    Ok(())
}

/// Switches over to the member, unless it is already primary.
pub(in crate::nemesis) async fn switch_to(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    if cluster.primary().await? != name {
        cluster
            .ctl()
            .run_ok(&["switchover", "--to", name, "--yes"])
            .await?;
        cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    }
    Ok(())
}

/// Removes a replica's data, and kills the node during the re-clone.
pub(super) async fn interrupt_clone(
    cluster: &mut Cluster,
    name: &str,
) -> anyhow::Result<ActiveFault> {
    // Start before the removal, because the clone may be done by the time that returns.
    let catcher = ProcessCatcher::begin(cluster, name, "pg_basebackup")?;
    remove_data(cluster, name)?;
    interrupt(cluster, name, catcher).await
}

/// Makes the primary write unreplicated WAL, fails over, and kills the node during its `pg_rewind`.
pub(super) async fn interrupt_rewind(
    cluster: &mut Cluster,
    name: &str,
) -> anyhow::Result<ActiveFault> {
    let cut = vec![Cut::Port(cluster.index(name)?, POSTGRES)];
    super::cut(cluster, cut.clone())?;
    wait_for_unreplicated_wal(cluster, name).await?;
    cluster.member_mut(name)?.kill(Component::Node)?;
    // Heal only after the failover: the dead node's kernel would still send its buffered data.
    cluster.wait_primary_other_than(name, WAIT_TIMEOUT).await?;
    super::heal_cuts(cluster, &cut)?;
    let catcher = ProcessCatcher::begin(cluster, name, "pg_rewind")?;
    cluster.member_mut(name)?.start()?;
    interrupt(cluster, name, catcher).await
}

/// Waits until the clients have made the primary write unreplicated WAL.
async fn wait_for_unreplicated_wal(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let direct = cluster.direct(name)?;
    let sql = "SELECT pg_wal_lsn_diff(pg_current_wal_flush_lsn(), '0/0')::bigint";
    let first = || async { direct.value::<i64>(sql).await };
    let cut_at = wait::until("the end of its WAL", WAIT_TIMEOUT, first).await?;
    wait::until("a tail that nobody has", WAIT_TIMEOUT, || async {
        let tail = direct.value::<i64>(sql).await? - cut_at;
        anyhow::ensure!(tail >= TAIL_BYTES, "{tail} bytes");
        Ok(())
    })
    .await
}

async fn interrupt(
    cluster: &mut Cluster,
    name: &str,
    catcher: ProcessCatcher,
) -> anyhow::Result<ActiveFault> {
    catcher.suspend_midway().await?;
    cluster.member_mut(name)?.kill(Component::Node)?;
    Ok(ActiveFault::Down(vec![name.to_owned()]))
}

/// Waits for a member to run a given binary, and suspends it. It has its own thread, because on a
/// busy machine the process could finish before a task is scheduled.
struct ProcessCatcher {
    program: &'static str,
    directory: String,
    deadline: Instant,
    found: JoinHandle<Vec<Process>>,
}

impl ProcessCatcher {
    fn begin(cluster: &Cluster, name: &str, program: &'static str) -> anyhow::Result<Self> {
        let directory = format!("{}/", cluster.member(name)?.directory.display());
        let deadline = Instant::now() + WAIT_TIMEOUT;
        Ok(Self {
            found: find_and_suspend(program, directory.clone(), deadline),
            program,
            directory,
            deadline,
        })
    }

    /// Leaves the processes suspended once they have started to write. Until then they run in short
    /// steps.
    async fn suspend_midway(mut self) -> anyhow::Result<()> {
        let program = self.program;
        while Instant::now() < self.deadline {
            let found = self.found.await?;
            while found.iter().any(Process::is_running) {
                process::signal_all(&found, Signal::SIGSTOP);
                let settled = || found.iter().all(|p| p.is_stopped() || !p.is_running());
                wait::until_true(&format!("{program} to stop"), SUSPEND_TIMEOUT, settled).await?;
                let mut stopped = found.iter().filter(|process| process.is_stopped());
                if stopped.any(|process| process.written_bytes() >= IN_PROGRESS_BYTES) {
                    return Ok(());
                }
                process::signal_all(&found, Signal::SIGCONT);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // It exited before it started writing, so there will be another attempt.
            self.found = find_and_suspend(program, self.directory.clone(), self.deadline);
        }
        anyhow::bail!("{program} was not seen at work within {WAIT_TIMEOUT:?}")
    }
}

/// Finds and suspends the processes of a binary that works in `directory`. Returns none after the
/// deadline.
fn find_and_suspend(
    program: &'static str,
    directory: String,
    deadline: Instant,
) -> JoinHandle<Vec<Process>> {
    tokio::task::spawn_blocking(move || {
        while Instant::now() < deadline {
            let mut found = process::running();
            found.retain(|process| {
                process.command.contains(program) && process.command.contains(&directory)
            });
            process::signal_all(&found, Signal::SIGSTOP);
            if !found.is_empty() {
                return found;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Vec::new()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ClusterOptions;

    #[test]
    fn a_failed_freeze_thaws_the_other_members() -> anyhow::Result<()> {
        let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
        cluster.member_mut("n1")?.start()?;
        let sidecar = Process::of(cluster.member("n1")?.sidecar_pid()?).expect("it was started");
        let names = ["n1", "n2"].map(str::to_owned);
        assert!(freeze(&cluster, &names, Component::Sidecar).is_err());
        assert!(sidecar.is_running() && !sidecar.is_stopped());
        freeze(&cluster, &names[..1], Component::Sidecar)?;
        assert!(sidecar.is_stopped());
        cluster.finish();
        Ok(())
    }
}
