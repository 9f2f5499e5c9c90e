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
    let (mut serves, mut last) = (None, None);
    loop {
        let changed = published.wait_for(|published| serving(published, serves) != serves);
        let now = tokio::select! {
            Ok(published) = changed => Some(serving(&published, serves)),
            _ = &mut ended => None,
        };
        for (action, role) in actions((serves, last), now.flatten()) {
            run(&context, action, role).await;
        }
        let Some(now) = now else { return };
        (serves, last) = (now, now.or(last));
    }
}

/// The role in which this member serves. A replica counts as one until its promotion is over.
fn serving(published: &Published, before: Option<Role>) -> Option<Role> {
    let report = published.report.as_ref()?;
    match (report.role, report.state) {
        _ if report.gate_open.is_some() => Some(Role::Primary),
        (Role::Replica, _) => Some(Role::Replica),
        (_, MemberState::Promoting | MemberState::Starting) => {
            before.filter(|it| *it == Role::Replica)
        }
        _ => None,
    }
}

/// The scripts to run, each with its role. `last` is the role in which the member served last.
fn actions(
    (before, last): (Option<Role>, Option<Role>),
    now: Option<Role>,
) -> Vec<(&'static str, Role)> {
    let all = [
        ("on_stop", before.filter(|_| now.is_none())),
        ("on_start", now.filter(|_| before.is_none())),
        ("on_role_change", now.filter(|_| now != last)),
    ];
    let due = all
        .into_iter()
        .filter_map(|(action, role)| Some((action, role?)));
    due.collect()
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
    match scripts
        .call_back(command, [action, &role.to_string(), cluster])
        .await
    {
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
