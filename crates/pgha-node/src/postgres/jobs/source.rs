//! How a clone or rewind logs in to its source.

use std::time::Duration;

use anyhow::Context as _;
use pgha_core::{ClusterState, Epoch, MemberName, Secret};
use pgha_postgres::job::{self, CloneOptions, JobOptions};
use tokio::time::timeout;

use super::STALL_TIMEOUT;
use crate::postgres::{LocalPostgres, host_and_port};

/// A login with TLS and a query take about ten round trips.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Options for cloning this member's own PostgreSQL.
pub fn local_clone_options(
    server: &LocalPostgres,
    state: &ClusterState,
) -> anyhow::Result<CloneOptions> {
    Ok(CloneOptions {
        job: options(server, state, &server.config.name, state.epoch)?,
        password: password(state),
        max_rate: Some(state.settings.clone_max_rate).filter(|rate| *rate > 0),
        replaces_unproven: false,
        wal_location_of: None,
        wal_dir: None,
    })
}

/// Checks that this member could clone the member `from`.
pub async fn check_clone_source(
    server: &LocalPostgres,
    state: &ClusterState,
    from: &MemberName,
) -> Result<(), String> {
    let source = options(server, state, from, state.epoch).map_err(|error| format!("{error:#}"))?;
    let password = password(state);
    match timeout(QUERY_TIMEOUT, job::check_clone_source(&source, &password)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "PostgreSQL at {}:{} is not responding",
            source.host, source.port
        )),
    }
}

/// The member to clone instead of the replica `from`, if that has had no restartpoint since a tablespace
/// was created. The clone would replay the creation, and so use the tablespace files of the old data.
pub(super) async fn usable_source<'a>(
    server: &LocalPostgres,
    state: &'a ClusterState,
    from: &'a MemberName,
) -> &'a MemberName {
    const NEW_TABLESPACES: &str = "SELECT spcname FROM pg_catalog.pg_tablespace, pg_catalog.pg_control_checkpoint() \
        WHERE oid >= 16384 AND age(xmin) <= age(split_part(next_xid, ':', 2)::xid)";
    let Some(primary) = state.primary().filter(|it| it.node != *from) else {
        return from;
    };
    match query_member(server, state, from, NEW_TABLESPACES).await {
        Ok(new) if !new.is_empty() => {
            tracing::info!("cloning the primary instead of {from}, because a tablespace is new");
            &primary.node
        }
        // The clone reports a source that does not answer.
        Ok(_) | Err(_) => from,
    }
}

/// Runs a query on the primary as the replication role, and returns its first column.
pub async fn query_primary(
    server: &LocalPostgres,
    state: &ClusterState,
    sql: &str,
) -> anyhow::Result<Vec<String>> {
    let primary = &state.primary().context("there is no primary")?.node;
    query_member(server, state, primary, sql).await
}

async fn query_member(
    server: &LocalPostgres,
    state: &ClusterState,
    member: &MemberName,
    sql: &str,
) -> anyhow::Result<Vec<String>> {
    let (source, password) = (
        options(server, state, member, state.epoch)?,
        password(state),
    );
    let rows = timeout(QUERY_TIMEOUT, job::query_source(&source, &password, sql)).await;
    Ok(rows.with_context(|| format!("PostgreSQL on {member} is not responding"))??)
}

pub(super) fn password(state: &ClusterState) -> Secret {
    match &state.source {
        Some(source) => source.password.clone(),
        None => state.replication_secret.clone(),
    }
}

pub(super) fn options(
    server: &LocalPostgres,
    state: &ClusterState,
    from: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<JobOptions> {
    let (host, port) = postgres_address(state, from)?;
    let own = JobOptions {
        host,
        port,
        user: server.config.postgres.replication_user.clone(),
        passfile: server.layout.passfile(),
        member: server.config.name.0.clone(),
        epoch,
        require_tls: server.requires_tls(state),
        stall_timeout: STALL_TIMEOUT,
    };
    // The data of a standby cluster has the roles of its source.
    Ok(match &state.source {
        Some(source) => JobOptions {
            user: source.user.clone(),
            passfile: server.layout.source_passfile(),
            require_tls: match state.members.contains_key(from) {
                true => own.require_tls,
                false => source.require_tls,
            },
            ..own
        },
        None => own,
    })
}

fn postgres_address(state: &ClusterState, name: &MemberName) -> anyhow::Result<(String, u16)> {
    let member = state.members.get(name);
    let source = state.source.as_ref();
    let source = source.and_then(|source| source.addresses.iter().find(|at| **at == name.0));
    let address = member.map(|member| &member.addresses.postgres).or(source);
    let address = address.with_context(|| format!("unknown member {name}"))?;
    host_and_port(address)
}
