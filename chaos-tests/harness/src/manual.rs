//! What an operator does to PostgreSQL behind the sidecar's back.

use crate::cluster::Cluster;
use crate::plain;

/// Runs `pg_ctl` manually as the owner of the data directory, bypassing the sidecar.
pub fn pg_ctl(cluster: &Cluster, name: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let directory = cluster.member(name)?.postgres_directory();
    let directory = directory.display().to_string();
    let arguments = [arguments, &["--no-wait", "-D", &directory]].concat();
    plain::run_binary(&cluster.account, "pg_ctl", &arguments).map(|_| ())
}
