//! Runs the user's scripts one at a time after this member's role changes, like Patroni's
//! callbacks. No guarantee depends on them, and no change of primary waits for them.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::{self, Finding, MemberState};
use pgha_node::context::{Joined, Node};
use pgha_node::status::standby_leader;
use pgha_runtime::scripts::{Callback, Scripts};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const NAME: &str = "scripts";
/// The standby leader also depends on the reports of other members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that runs a member's callback scripts.
pub struct Callbacks(watch::Sender<()>, JoinHandle<()>);

impl Callbacks {
    /// Starts the task, which is idle until a callback is configured.
    pub fn start(node: &Arc<Node>) -> Self {
        let (end, ended) = watch::channel(());
        Self(end, tokio::spawn(watch_roles(Arc::clone(node), ended)))
    }

    /// Returns once `on_stop` has run for a PostgreSQL that stopped together with its sidecar.
    pub async fn stop(self) {
        drop(self.0);
        let _ended = self.1.await;
    }
}

async fn watch_roles(node: Arc<Node>, mut ended: watch::Receiver<()>) {
    let Some(joined) = node.joined() else {
        return;
    };
    let mut before = Roles::default();
    if !has_callbacks(&node.config.scripts.get()) {
        tokio::select! {
            () = node.config.scripts.wait_for(has_callbacks) => {}
            _ = ended.changed() => return,
        }
        // A reload is no start.
        before = observe(&node, joined, before);
    }
    loop {
        let (now, is_last) = tokio::select! {
            now = wait_for(&node, joined, before, |now| now != before) => (now, false),
            _ = ended.changed() => (before.next(None, false), true),
        };
        let has_script = |next| {
            now.actions(next)
                .any(|(action, _)| !command(&node, action).0.is_empty())
        };
        for (action, role) in before.actions(now) {
            let superseded = async {
                tokio::select! {
                    _ = wait_for(&node, joined, now, has_script) => {}
                    _ = ended.changed() => {}
                }
            };
            run(&node, action, role, superseded).await;
        }
        if is_last {
            return;
        }
        before = now;
    }
}

/// Waits until the roles that follow `before` satisfy `condition`.
async fn wait_for(
    node: &Node,
    joined: &Joined,
    before: Roles,
    condition: impl Fn(Roles) -> bool,
) -> Roles {
    let mut published = joined.published.clone();
    loop {
        let now = observe(node, joined, before);
        if condition(now) {
            return now;
        }
        tokio::select! {
            Ok(()) = published.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// The roles that Patroni passes to its callbacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Primary,
    StandbyLeader,
    Replica,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Roles {
    serving: Option<Role>,
    /// The role last passed to `on_role_change`.
    announced: Option<Role>,
}

impl Roles {
    /// A former primary counts as a replica once another member is primary, even if it never serves
    /// again, because its script has to release the address.
    fn next(self, serving: Option<Role>, is_replaced: bool) -> Self {
        let demoted = self
            .announced
            .filter(|_| is_replaced)
            .map(|_| Role::Replica);
        let announced = serving.or(demoted).or(self.announced);
        Self { serving, announced }
    }

    /// The scripts to run for the transition to `now`, each with its role.
    fn actions(self, now: Self) -> impl Iterator<Item = (&'static str, Role)> {
        let changed = now.announced.filter(|_| now.announced != self.announced);
        let all = [
            ("on_stop", self.serving.filter(|_| now.serving.is_none())),
            ("on_start", now.serving.filter(|_| self.serving.is_none())),
            ("on_role_change", changed),
        ];
        all.into_iter()
            .filter_map(|(action, role)| Some((action, role?)))
    }
}

/// Returns the current roles. A standby keeps its role until its promotion is over.
fn observe(node: &Node, joined: &Joined, before: Roles) -> Roles {
    let name = &node.config.name;
    let (view, reports) = (
        joined.raft.state().borrow().clone(),
        joined.latest_reports(),
    );
    let is_standby_leader = standby_leader(&view.state, |name| reports.report(name)) == Some(name);
    let serves = reports
        .report(name)
        .and_then(|own| match (own.role, own.state) {
            _ if own.gate_open.is_some() => Some(Role::Primary),
            _ if is_standby_leader => Some(Role::StandbyLeader),
            (report::Role::Replica, _) => Some(Role::Replica),
            (_, MemberState::Promoting | MemberState::Starting) => {
                before.serving.filter(|it| *it != Role::Primary)
            }
            _ => None,
        });
    let is_replaced = view.state.source.is_some()
        || view
            .state
            .primary()
            .is_some_and(|record| record.node != *name);
    before.next(serves, is_replaced)
}

fn has_callbacks(scripts: &Scripts) -> bool {
    let all = [&scripts.on_start, &scripts.on_stop, &scripts.on_role_change];
    all.iter().any(|command| !command.0.is_empty())
}

fn command(node: &Node, action: &str) -> Callback {
    let scripts = node.config.scripts.get();
    match action {
        "on_start" => scripts.on_start,
        "on_stop" => scripts.on_stop,
        _ => scripts.on_role_change,
    }
}

async fn run(node: &Node, action: &'static str, role: Role, superseded: impl Future<Output = ()>) {
    let (scripts, cluster) = (node.config.scripts.get(), &node.config.cluster);
    let is_new_primary = role == Role::Primary && action != "on_stop";
    if !is_new_primary {
        node.findings.set(NAME, None);
    }
    let role_name = match role {
        Role::Primary => &scripts.primary_role,
        Role::StandbyLeader => "standby_leader",
        Role::Replica => "replica",
    };
    match scripts
        .run_callback(
            &command(node, action),
            [action, role_name, cluster],
            superseded,
        )
        .await
    {
        // An address may still point to another host.
        Err(error) if is_new_primary => {
            let finding = Finding {
                text: format!("callback script failed on the new primary: {error:#}"),
                hint: "perform the script's actions manually, then fix the script; this problem \
                       clears at the next role change"
                    .to_owned(),
            };
            node.findings.set(NAME, Some(finding));
        }
        // Scripts often fail when releasing an address that the host does not have.
        Err(error) => tracing::warn!(error = format!("{error:#}"), "callback script failed"),
        Ok(()) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_primary_that_stays_down_becomes_a_replica_once() {
        let primary = Roles::default().next(Some(Role::Primary), false);
        let down = primary.next(None, false);
        assert!(primary.actions(down).eq([("on_stop", Role::Primary)]));
        let replaced = down.next(None, true);
        assert!(
            down.actions(replaced)
                .eq([("on_role_change", Role::Replica)])
        );
        let back = replaced.next(Some(Role::Replica), true);
        assert!(replaced.actions(back).eq([("on_start", Role::Replica)]));
    }
}
