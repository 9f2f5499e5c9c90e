//! Virtual IP addresses that follow the primary and the replicas. No guarantee depends on them:
//! every member's port routes to the primary and checks the lease.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Routing;
use anyhow::Context as _;
use ipnet::IpNet;
use pgha_address::{AddressChange, VirtualAddress, rights};
use pgha_config::{Config, Warning};
use pgha_core::MemberName;
use pgha_core::report::{MemberReport, ReadStatus, Role};
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;

/// How soon an address follows a change of role.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps child processes from inheriting the capabilities needed for virtual addresses, and warns
/// if the sidecar lacks them. Call this before a second thread does anything.
pub fn restrict_capabilities(config: Config) -> Config {
    let has_capabilities = rights::has_capabilities();
    if let Err(error) = rights::disable_inheritance()
        && has_capabilities
    {
        tracing::warn!(%error, "could not prevent PostgreSQL and scripts from inheriting CAP_NET_ADMIN and CAP_NET_RAW");
    }
    if config.virtual_ip.is_given() && !has_capabilities {
        tracing::warn!("{}", Warning::MissingCapabilities);
        config
            .warnings
            .set([config.warnings.get(), vec![Warning::MissingCapabilities]].concat());
    }
    config
}

/// The thread that manages the virtual addresses. Dropping it releases them.
pub struct VirtualIpThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for VirtualIpThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        let _ended = self.thread.take().map(JoinHandle::join);
    }
}

/// Manages the configured addresses, if any, on a dedicated thread, because the kernel drops an
/// address that is not renewed in time.
pub fn start(routing: &Arc<Routing>) -> anyhow::Result<Option<VirtualIpThread>> {
    if !routing.node.config.virtual_ip.is_given() || !rights::has_capabilities() {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (end, ended) = oneshot::channel();
    let routing = Arc::clone(routing);
    let thread = std::thread::Builder::new()
        .name("virtual-ip".to_owned())
        .spawn(move || runtime.block_on(follow(&routing, ended)))
        .context("could not start the virtual IP thread")?;
    Ok(Some(VirtualIpThread {
        stop: Some(end),
        thread: Some(thread),
    }))
}

async fn follow(routing: &Routing, mut ended: oneshot::Receiver<()>) {
    let config = &routing.node.config.virtual_ip;
    let both = [
        (
            config.primary,
            should_hold_primary_address as fn(&Routing) -> bool,
        ),
        (config.read_only, should_hold_read_only_address),
    ];
    let mut addresses = Vec::new();
    for (address, is_holder) in both {
        let Some(address) = address else { continue };
        match VirtualAddress::new(address, config.interface.clone()) {
            Ok(held) => addresses.push(ManagedAddress {
                address,
                is_holder,
                held,
                failure: None,
            }),
            Err(error) => {
                tracing::error!("could not set up virtual IP {}: {error}", address.addr());
            }
        }
    }
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_over = tokio::select! {
            _ = &mut ended => true,
            _ = ticker.tick() => false,
        };
        for managed in &mut addresses {
            let holds = !is_over && (managed.is_holder)(routing);
            managed.reconcile(holds).await;
        }
        if is_over {
            return;
        }
    }
}

struct ManagedAddress {
    address: IpNet,
    is_holder: fn(&Routing) -> bool,
    held: VirtualAddress,
    /// The last logged error, which would otherwise be repeated ten times per second.
    failure: Option<String>,
}

impl ManagedAddress {
    async fn reconcile(&mut self, holds: bool) {
        let change = match holds {
            true => self.held.hold().await,
            false => self.held.release().await,
        };
        let address = self.address.addr();
        match change {
            Ok(change) => {
                self.failure = None;
                match change {
                    AddressChange::None => {}
                    AddressChange::Acquired(interface) => {
                        tracing::info!("virtual IP {address}: acquired on {interface}");
                    }
                    AddressChange::Released => {
                        tracing::info!("virtual IP {address}: released");
                    }
                }
            }
            Err(error) => {
                let failure = error.to_string();
                if self.failure.as_ref() != Some(&failure) {
                    tracing::error!("virtual IP {address}: {failure}");
                }
                self.failure = Some(failure);
            }
        }
    }
}

/// The gate closes before the lease expires, so the next primary never waits for the address.
fn should_hold_primary_address(routing: &Routing) -> bool {
    routing.gate.is_open()
}

/// Each member decides from the reports that it has received. If two disagree, the newer
/// announcement wins.
fn should_hold_read_only_address(routing: &Routing) -> bool {
    let Some(joined) = routing.node.joined() else {
        return false;
    };
    let view = joined.raft.state().borrow().clone();
    let latest = joined.latest_reports();
    match first_readable_replica(view.state.members.keys(), |name| latest.report(name)) {
        Some(name) => *name == routing.node.config.name,
        None => routing.gate.is_open() && routing.routes.borrow().fallback_to_primary,
    }
}

/// The first member by name whose replica may be read.
fn first_readable_replica<'a, 'b>(
    mut members: impl Iterator<Item = &'a MemberName>,
    report: impl Fn(&MemberName) -> Option<&'b MemberReport>,
) -> Option<&'a MemberName> {
    let may_be_read = |report: &MemberReport| {
        report.role == Role::Replica && report.reading == Some(ReadStatus::Current)
    };
    members.find(|name| report(name).is_some_and(may_be_read))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::begun;

    #[test]
    fn the_first_replica_that_may_be_read_holds_the_address_for_reads() {
        let report = |name: &str, role, reading| MemberReport {
            role,
            reading,
            ..begun(name)
        };
        let current = Some(ReadStatus::Current);
        let mut reports = vec![
            report("n1", Role::Primary, None),
            report("n2", Role::Replica, Some(ReadStatus::Behind)),
            report("n4", Role::Replica, current),
            report("n5", Role::Replica, current),
        ];
        // The third does not answer.
        let names = ["n1", "n2", "n3", "n4", "n5"].map(MemberName::from);
        let holder = |reports: &[MemberReport]| {
            let found = |name: &MemberName| reports.iter().find(|report| report.name == *name);
            first_readable_replica(names.iter(), found).cloned()
        };
        assert_eq!(holder(&reports), Some("n4".into()));
        reports.truncate(2);
        assert_eq!(holder(&reports), None);
    }
}
