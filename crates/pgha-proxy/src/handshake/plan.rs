//! Which servers could serve a connection now.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use pgha_core::Epoch;

use crate::balance;
use crate::gate::{Gate, Permit};
use crate::postmaster::Postmaster;
use crate::preamble::{PortKind, Preamble};
use crate::protocol::FirstPacket;
use crate::routes::{ReadOnlyAddress, ReadOnlyTarget, Route, Routes};
use crate::shared::Shared;

/// Where a candidate is.
pub(super) enum Address {
    /// A PostgreSQL of this host.
    Postgres(Postmaster),
    Member(Member),
}

/// The port of a member.
pub(super) enum Member {
    /// As another sidecar reaches it, with a preamble first.
    Sidecar(String, Preamble),
    /// As an application reaches it.
    Port(SocketAddr, PortKind),
}

/// A server that may serve the connection, and the permit for its traffic.
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) address: Address,
    pub(super) permit: Permit,
    /// For the balancer: the target's key and count.
    pub(super) load: Option<(String, Arc<AtomicUsize>)>,
}

impl Candidate {
    const fn new(name: String, address: Address, permit: Permit) -> Self {
        Self {
            name,
            address,
            permit,
            load: None,
        }
    }
}

/// What to do with a connection now.
pub(super) enum Plan {
    /// Hold the connection, for this reason.
    Hold(String),
    /// Try these servers in turn.
    Try(Vec<Candidate>),
    /// Refuse the connection at once, for this reason.
    Refuse(String),
}

/// Decides by routes, gate and admission.
pub(super) fn plan(shared: &Shared, port: PortKind, routes: &Routes, client: IpAddr) -> Plan {
    match port {
        PortKind::ReadWrite => match primary(shared, routes, Gate::enter) {
            Ok(candidates) => Plan::Try(candidates),
            Err(why) if matches!(routes.read_write, Route::Refuse { .. }) => Plan::Refuse(why),
            Err(why) => Plan::Hold(why),
        },
        PortKind::ReadOnly => read_only(shared, routes, client),
    }
}

/// The servers that get a cancel request: it is let through while new sessions are held.
pub(super) fn plan_cancel(shared: &Shared, port: PortKind) -> Vec<Candidate> {
    let routes = shared.routes();
    let mut candidates = match port {
        PortKind::ReadWrite => Vec::new(),
        PortKind::ReadOnly => all_replicas(shared, &routes),
    };
    if port == PortKind::ReadWrite || routes.fallback_to_primary {
        candidates.extend(primary(shared, &routes, Gate::enter_to_cancel).unwrap_or_default());
    }
    candidates
}

/// The server for a connection that another sidecar forwards, if it may be served here. That is
/// only this member's own PostgreSQL and, as primary, only in the very epoch that the other sidecar
/// names.
pub(super) fn forwarded(
    shared: &Shared,
    port: PortKind,
    received: &Preamble,
    packet: FirstPacket,
) -> Option<Candidate> {
    let same_cluster = shared.cluster.get() == Some(&received.cluster);
    if !same_cluster || received.kind != port || shared.is_stopping() {
        return None;
    }
    let routes = shared.routes();
    match received.kind {
        PortKind::ReadWrite => {
            let Route::Local { postgres } = &routes.read_write else {
                return None;
            };
            let permit = match packet {
                FirstPacket::Cancel => shared.gate.enter_to_cancel()?,
                FirstPacket::DirectTls
                | FirstPacket::GssEncryption
                | FirstPacket::Ssl
                | FirstPacket::Startup => shared.gate.enter()?,
                // A forwarded connection is never forwarded again.
                FirstPacket::Forward(_) => return None,
            };
            (routes.epoch == received.epoch && permit.epoch() == received.epoch)
                .then(|| local_primary(postgres, permit))
        }
        // A read violates no invariant, whatever epoch its sender knows: only admission decides.
        PortKind::ReadOnly => {
            let replicas = match packet {
                FirstPacket::Cancel => all_replicas(shared, &routes),
                _ => replicas(shared, &routes, None),
            };
            let is_own = |candidate: &Candidate| matches!(candidate.address, Address::Postgres(_));
            replicas.into_iter().find(is_own)
        }
    }
}

fn read_only(shared: &Shared, routes: &Routes, client: IpAddr) -> Plan {
    let mut candidates = replicas(shared, routes, Some(client));
    let mut why = "no replica is available for reads".to_owned();
    if routes.fallback_to_primary {
        match primary(shared, routes, Gate::enter) {
            Ok(primary) => candidates.extend(primary),
            Err(held) => why = format!("{why}, and {held}"),
        }
    }
    if candidates.is_empty() {
        Plan::Hold(why)
    } else {
        Plan::Try(candidates)
    }
}

/// The replicas that may serve a new read: the one that `client` reads from already, then the least
/// busy.
fn replicas(shared: &Shared, routes: &Routes, client: Option<IpAddr>) -> Vec<Candidate> {
    if routes.read_only.is_empty() {
        return Vec::new();
    }
    let order = shared.balancer.rank(&routes.read_only, client).into_iter();
    order
        .filter_map(|(target, sessions)| {
            let candidate = replica(shared, routes, target)?;
            Some(Candidate {
                load: Some((balance::key(target), sessions)),
                ..candidate
            })
        })
        .collect()
}

/// All replicas, including those that only run earlier sessions.
fn all_replicas(shared: &Shared, routes: &Routes) -> Vec<Candidate> {
    let targets = routes.read_only.iter().chain(&routes.unfit_to_read);
    targets
        .filter_map(|target| replica(shared, routes, target))
        .collect()
}

fn replica(shared: &Shared, routes: &Routes, target: &ReadOnlyTarget) -> Option<Candidate> {
    let kind = PortKind::ReadOnly;
    let (address, permit) = match &target.address {
        ReadOnlyAddress::Local { postgres } => (
            Address::Postgres(postgres.clone()),
            shared.admission.enter()?,
        ),
        ReadOnlyAddress::Remote { address } => {
            let preamble = preamble(shared, routes.epoch, kind)?;
            let address = Address::Member(Member::Sidecar(address.clone(), preamble));
            (address, shared.enter_unbound())
        }
        ReadOnlyAddress::Member { port } => (
            Address::Member(Member::Port(*port, kind)),
            shared.enter_unbound(),
        ),
    };
    let name = format!("replica {}", target.member);
    Some(Candidate::new(name, address, permit))
}

fn primary(
    shared: &Shared,
    routes: &Routes,
    enter: fn(&Gate) -> Option<Permit>,
) -> Result<Vec<Candidate>, String> {
    let kind = PortKind::ReadWrite;
    match &routes.read_write {
        Route::Hold { why } | Route::Refuse { why } => Err(why.clone()),
        Route::Local { postgres } => match enter(&shared.gate) {
            Some(permit) if permit.epoch() == routes.epoch => {
                Ok(vec![local_primary(postgres, permit)])
            }
            Some(_) => Err("the primary's lease is for a different epoch".to_owned()),
            None => Err("the primary is not accepting writes".to_owned()),
        },
        Route::Remote {
            member,
            address,
            epoch,
            silent: _,
        } => {
            let permit = shared
                .enter_remote(*epoch)
                .ok_or_else(|| format!("the primary {member} of epoch {epoch} was replaced"))?;
            let preamble = preamble(shared, *epoch, kind);
            let preamble = preamble.ok_or("this member does not belong to a cluster yet")?;
            let address = Address::Member(Member::Sidecar(address.clone(), preamble));
            let name = format!("primary {member}");
            Ok(vec![Candidate::new(name, address, permit)])
        }
        Route::Members { ports, epoch } => {
            let member = |port: &SocketAddr| {
                let (name, address) = (
                    format!("the member at {port}"),
                    Address::Member(Member::Port(*port, kind)),
                );
                let permit = shared.enter_remote(*epoch)?;
                Some(Candidate::new(name, address, permit))
            };
            let members: Option<Vec<_>> = ports.iter().map(member).collect();
            members.ok_or_else(|| "the primary was replaced".to_owned())
        }
    }
}

fn local_primary(postgres: &Postmaster, permit: Permit) -> Candidate {
    let name = "the local primary".to_owned();
    Candidate::new(name, Address::Postgres(postgres.clone()), permit)
}

fn preamble(shared: &Shared, epoch: Epoch, kind: PortKind) -> Option<Preamble> {
    let cluster = *shared.cluster.get()?;
    Some(Preamble {
        epoch,
        kind,
        cluster,
    })
}
