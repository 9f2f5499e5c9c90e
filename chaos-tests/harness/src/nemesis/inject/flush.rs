//! Flushes of one member that fail or take long.

use super::ActiveFault;
use crate::cluster::Cluster;
use crate::tracer::Tracer;

async fn attach(
    cluster: &Cluster,
    name: &str,
    pids: &[i32],
    what: &str,
) -> anyhow::Result<ActiveFault> {
    let log = cluster.scratch.path().join(format!("{name}.strace"));
    let tracer = Tracer::attach(log, pids, what).await?;
    Ok(ActiveFault::Flushes(tracer, name.to_owned()))
}

/// Traces all PostgreSQL processes of a member, including future children.
pub(super) async fn inject_into_postgres(
    cluster: &Cluster,
    name: &str,
    what: &str,
) -> anyhow::Result<ActiveFault> {
    let processes = cluster.member(name)?.postgres_processes();
    let pids: Vec<i32> = processes.iter().map(|process| process.pid).collect();
    anyhow::ensure!(!pids.is_empty(), "{name} has no PostgreSQL");
    attach(cluster, name, &pids, what).await
}

/// Traces the sidecar, and makes it write to its Raft store.
pub(super) async fn inject_into_store(
    cluster: &Cluster,
    name: &str,
    what: &str,
) -> anyhow::Result<ActiveFault> {
    let pid = cluster.member(name)?.sidecar_pid()?;
    let fault = attach(cluster, name, &[pid], what).await?;
    super::store::append_entry(cluster);
    Ok(fault)
}
