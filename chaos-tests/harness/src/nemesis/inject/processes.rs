//! Process faults: kills, freezes and restarts, operator actions, and interrupted clones and
//! rewinds.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::task::JoinHandle;

use super::{Held, NoEffect};
use crate::cluster::Cluster;
use crate::ctl::Answer;
use crate::member::Part;
use crate::netns::{Cut, POSTGRES};
use crate::process::{self, Process};
use crate::{trial, wait};

const HEALTHY_WITHIN: Duration = Duration::from_secs(60);
const PROMOTED_WITHIN: Duration = Duration::from_secs(20);
const SEEN_WITHIN: Duration = Duration::from_secs(40);
/// Time for a process to stop or exit after SIGSTOP.
const STOPPED_WITHIN: Duration = Duration::from_secs(10);
/// Interval between progress checks.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// A process that has written this much has started its work but not finished it.
const BEGUN_BYTES: u64 = 64 << 10;
/// A tail that no replica receives.
const TAIL_BYTES: i64 = 16 << 10;

/// Sends SIGKILL. Whole nodes are all frozen first, so that they die simultaneously as in a power
/// failure. Unflushed writes survive in the kernel's page cache.
pub(super) fn kill(cluster: &mut Cluster, names: &[String], part: Part) -> anyhow::Result<Held> {
    if part == Part::Node {
        stop_all(cluster, names, part)?;
    }
    for name in names {
        cluster.member_mut(name)?.kill(part)?;
    }
    Ok(Held::Down(names.to_vec()))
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
pub(super) fn freeze(cluster: &Cluster, names: &[String], part: Part) -> anyhow::Result<Held> {
    stop_all(cluster, names, part)?;
    Ok(Held::Frozen(
        names.iter().map(|name| (name.clone(), part)).collect(),
    ))
}

/// Freezes all or none, because only a [`Held`] thaws them.
fn stop_all(cluster: &Cluster, names: &[String], part: Part) -> anyhow::Result<()> {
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
pub(super) fn thaw(cluster: &mut Cluster, parts: &[(String, Part)]) -> anyhow::Result<()> {
    for (name, part) in parts {
        let _killed_meanwhile = cluster.member(name)?.thaw(*part);
    }
    let names: Vec<String> = parts.iter().map(|(name, _)| name.clone()).collect();
    start(cluster, &names)
}

/// Asks for another primary; clients and faults go on meanwhile.
pub(super) fn switchover(cluster: &Cluster) -> Held {
    let ctl = cluster.ctl();
    Held::Switchover(tokio::spawn(async move {
        ctl.run(&["switchover", "--yes", "--timeout", "20"]).await
    }))
}

/// Waits for a switchover to finish. During another fault it may be refused or time out.
pub(super) async fn outcome(
    task: JoinHandle<anyhow::Result<Answer>>,
    alone: bool,
) -> anyhow::Result<()> {
    let answer = task.await??;
    match answer.code {
        0 => Ok(()),
        1 | 3 | 4 if !alone => Err(NoEffect(format!("no switchover: {answer:?}")).into()),
        _ => anyhow::bail!("a switchover ended with {answer:?}"),
    }
}

/// Runs `pg_ctl promote` without pgha's knowledge, and waits until the server accepts writes or has
/// been fenced.
pub(super) async fn promote(cluster: &Cluster, victim: &str) -> anyhow::Result<Held> {
    let postmaster = cluster.member(victim)?.part(Part::Postmaster)?;
    trial::pg_ctl(cluster, victim, &["promote"])?;
    let direct = cluster.direct(victim)?;
    let sql = "SELECT pg_is_in_recovery()";
    wait::until("a server promoted by hand", PROMOTED_WITHIN, || async {
        if postmaster.iter().any(Process::is_running) {
            let recovers: bool = direct.value(sql).await?;
            anyhow::ensure!(!recovers, "it is in recovery");
        }
        Ok(())
    })
    .await?;
    Ok(Held::Nothing)
}

/// `pg_ctl stop`.
pub(super) fn stop(cluster: &Cluster, victim: &str) -> anyhow::Result<Held> {
    trial::pg_ctl(cluster, victim, &["stop", "-m", "fast"])?;
    Ok(Held::Nothing)
}

/// Removes the data directory, and kills its processes unless the sidecar has already done so.
pub(super) fn remove_data(cluster: &Cluster, victim: &str) -> anyhow::Result<Held> {
    let member = cluster.member(victim)?;
    member.remove_postgres_directory()?;
    process::signal_all(&member.postgres_processes(), Signal::SIGKILL);
    Ok(Held::Nothing)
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
            .done(&["switchover", "--to", name, "--yes"])
            .await?;
        cluster.wait_healthy(HEALTHY_WITHIN).await?;
    }
    Ok(())
}

/// Removes a replica's data, and kills the node during the re-clone.
pub(super) async fn interrupt_clone(cluster: &mut Cluster, name: &str) -> anyhow::Result<Held> {
    // Start before the removal, because the clone may be done by the time that returns.
    let looking = Looking::begin(cluster, name, "pg_basebackup")?;
    remove_data(cluster, name)?;
    interrupt(cluster, name, looking).await
}

/// Makes the primary write unreplicated WAL, fails over, and kills the node during its `pg_rewind`.
pub(super) async fn interrupt_rewind(cluster: &mut Cluster, name: &str) -> anyhow::Result<Held> {
    let cut = vec![Cut::Port(cluster.index(name)?, POSTGRES)];
    super::cut(cluster, cut.clone())?;
    write_alone(cluster, name).await?;
    cluster.member_mut(name)?.kill(Part::Node)?;
    // Heal only after the failover: the dead node's kernel would still send its buffered data.
    cluster.wait_primary_other_than(name, SEEN_WITHIN).await?;
    super::mend(cluster, &cut)?;
    let looking = Looking::begin(cluster, name, "pg_rewind")?;
    cluster.member_mut(name)?.start()?;
    interrupt(cluster, name, looking).await
}

/// Waits until the clients have made the primary write unreplicated WAL.
async fn write_alone(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let direct = cluster.direct(name)?;
    let sql = "SELECT pg_wal_lsn_diff(pg_current_wal_flush_lsn(), '0/0')::bigint";
    let first = || async { direct.value::<i64>(sql).await };
    let cut_at = wait::until("the end of its WAL", SEEN_WITHIN, first).await?;
    wait::until("a tail that nobody has", SEEN_WITHIN, || async {
        let tail = direct.value::<i64>(sql).await? - cut_at;
        anyhow::ensure!(tail >= TAIL_BYTES, "{tail} bytes");
        Ok(())
    })
    .await
}

async fn interrupt(cluster: &mut Cluster, name: &str, looking: Looking) -> anyhow::Result<Held> {
    looking.stop_in_the_middle().await?;
    cluster.member_mut(name)?.kill(Part::Node)?;
    Ok(Held::Down(vec![name.to_owned()]))
}

/// Waits for a member to run a given binary, and suspends it. It has its own thread, because on a
/// busy machine the process could finish before a task is scheduled.
struct Looking {
    program: &'static str,
    directory: String,
    deadline: Instant,
    found: JoinHandle<Vec<Process>>,
}

impl Looking {
    fn begin(cluster: &Cluster, name: &str, program: &'static str) -> anyhow::Result<Self> {
        let directory = format!("{}/", cluster.member(name)?.directory.display());
        let deadline = Instant::now() + SEEN_WITHIN;
        Ok(Self {
            found: look(program, directory.clone(), deadline),
            program,
            directory,
            deadline,
        })
    }

    /// Leaves the processes suspended once they have started to write. Until then they run in short
    /// steps.
    async fn stop_in_the_middle(mut self) -> anyhow::Result<()> {
        let program = self.program;
        while Instant::now() < self.deadline {
            let found = self.found.await?;
            while found.iter().any(Process::is_running) {
                process::signal_all(&found, Signal::SIGSTOP);
                let settled = || found.iter().all(|p| p.is_stopped() || !p.is_running());
                wait::until_true(&format!("{program} to stop"), STOPPED_WITHIN, settled).await?;
                let mut stopped = found.iter().filter(|process| process.is_stopped());
                if stopped.any(|process| process.written_bytes() >= BEGUN_BYTES) {
                    return Ok(());
                }
                process::signal_all(&found, Signal::SIGCONT);
                tokio::time::sleep(LOOK_EVERY).await;
            }
            // It exited before it started writing, so there will be another attempt.
            self.found = look(program, self.directory.clone(), self.deadline);
        }
        anyhow::bail!("{program} was not seen at work within {SEEN_WITHIN:?}")
    }
}

/// Finds and suspends the processes of a binary that works in `directory`. Returns none after the
/// deadline.
fn look(program: &'static str, directory: String, deadline: Instant) -> JoinHandle<Vec<Process>> {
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
            std::thread::sleep(LOOK_EVERY);
        }
        Vec::new()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ClusterOptions;

    #[test]
    fn who_was_frozen_with_somebody_who_is_not_there_goes_on() -> anyhow::Result<()> {
        let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
        cluster.member_mut("n1")?.start()?;
        let sidecar = Process::of(cluster.member("n1")?.sidecar_pid()?).expect("it was started");
        let names = ["n1", "n2"].map(str::to_owned);
        assert!(freeze(&cluster, &names, Part::Sidecar).is_err());
        assert!(sidecar.is_running() && !sidecar.is_stopped());
        freeze(&cluster, &names[..1], Part::Sidecar)?;
        assert!(sidecar.is_stopped());
        cluster.finish();
        Ok(())
    }
}
