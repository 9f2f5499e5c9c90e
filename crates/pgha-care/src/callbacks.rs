//! Runs the user's scripts after this member's role has changed, one at a time, as Patroni runs its callbacks. No promise depends
//! on them, and no change of primary waits for them.

use std::sync::Arc;

use pgha_core::report::{MemberState, Role, Trouble};
use pgha_node::context::{Context, Published};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const NAME: &str = "scripts";

/// The scripts of a running member.
pub struct Callbacks(oneshot::Sender<()>, JoinHandle<()>);

impl Callbacks {
    /// None without such scripts.
    pub fn start(context: &Arc<Context>) -> Option<Self> {
        let scripts = &context.config.scripts;
        let all = [&scripts.on_start, &scripts.on_stop, &scripts.on_role_change];
        all.iter().any(|command| !command.0.is_empty()).then(|| {
            let (end, ended) = oneshot::channel();
            Self(end, tokio::spawn(follow(Arc::clone(context), ended)))
        })
    }

    /// Returns once `on_stop` has run for a PostgreSQL that has ended with its sidecar.
    pub async fn end(self) {
        drop(self.0);
        let _ended = self.1.await;
    }
}

async fn follow(context: Arc<Context>, mut ended: oneshot::Receiver<()>) {
    let Some(joined) = context.joined() else {
        return;
    };
    let mut published = joined.published.clone();
    let cluster = joined.raft.state();
    let is_replaced = || {
        let cluster = cluster.borrow();
        let primary = cluster.state.primary();
        primary.is_some_and(|record| record.node != context.config.name)
    };
    let mut before = Roles::default();
    loop {
        let next = |published: &Published| before.next(serving(published, before), is_replaced());
        let changed = published.wait_for(|published| next(published) != before);
        let (now, is_last) = tokio::select! {
            Ok(published) = changed => (next(&published), false),
            _ = &mut ended => (before.next(None, false), true),
        };
        for (action, role) in before.actions(now) {
            run(&context, action, role).await;
        }
        if is_last {
            return;
        }
        before = now;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Roles {
    serves: Option<Role>,
    /// The role that `on_role_change` has last got.
    announced: Option<Role>,
}

impl Roles {
    /// A former primary is a replica once another member is primary, even if it never serves again: its script has to give the address up.
    fn next(self, serves: Option<Role>, is_replaced: bool) -> Self {
        let demoted = self
            .announced
            .filter(|_| is_replaced)
            .map(|_| Role::Replica);
        let announced = serves.or(demoted).or(self.announced);
        Self { serves, announced }
    }

    /// The scripts to run on the way to `now`, each with its role.
    fn actions(self, now: Self) -> impl Iterator<Item = (&'static str, Role)> {
        let changed = now.announced.filter(|_| now.announced != self.announced);
        let all = [
            ("on_stop", self.serves.filter(|_| now.serves.is_none())),
            ("on_start", now.serves.filter(|_| self.serves.is_none())),
            ("on_role_change", changed),
        ];
        all.into_iter()
            .filter_map(|(action, role)| Some((action, role?)))
    }
}

/// The role in which this member serves. A replica counts as one until its promotion is over.
fn serving(published: &Published, before: Roles) -> Option<Role> {
    let report = published.report.as_ref()?;
    match (report.role, report.state) {
        _ if report.gate_open.is_some() => Some(Role::Primary),
        (Role::Replica, _) => Some(Role::Replica),
        (_, MemberState::Promoting | MemberState::Starting) => {
            before.serves.filter(|it| *it == Role::Replica)
        }
        _ => None,
    }
}

async fn run(context: &Context, action: &'static str, role: Role) {
    let (scripts, cluster) = (&context.config.scripts, &context.config.cluster);
    let command = match action {
        "on_start" => &scripts.on_start,
        "on_stop" => &scripts.on_stop,
        _ => &scripts.on_role_change,
    };
    let is_new_primary = role == Role::Primary && action != "on_stop";
    if !is_new_primary {
        context.troubles.note(NAME, None);
    }
    let word = match role {
        Role::Primary => &scripts.primary_role,
        _ => "replica",
    };
    match scripts.call_back(command, [action, word, cluster]).await {
        // An address may lead to another host now.
        Err(error) if is_new_primary => {
            let trouble = Trouble {
                text: format!("it is the primary, and its script has failed: {error:#}"),
                way_out: "do the script's work by hand, and mend it; this ends with the next change of role".to_owned(),
            };
            context.troubles.note(NAME, Some(trouble));
        }
        // Scripts often fail to give back an address that the host does not have.
        Err(error) => tracing::warn!(error = format!("{error:#}"), "a script has failed"),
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
