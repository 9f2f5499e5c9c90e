//! Reports liveness to the service manager, and a missing watchdog device to operators.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pgha_config::watchdog_obstacle;
use pgha_core::report::Finding;
use pgha_guard::clock;
use pgha_node::context::Context;
use sd_notify::NotifyState;
use tokio::sync::watch;

use super::shutdown::wait_for_shutdown;
use crate::service_manager::{ServiceManager, status_line};

/// How often to report. The service manager's watchdog timeout must exceed `agent_stall_ms` plus
/// this.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the tasks for the service manager and the watchdog device, if there are any.
pub(super) fn start(context: &Arc<Context>, shutdown: watch::Receiver<bool>) {
    if let Some(manager) = ServiceManager::from_env() {
        let task = notify_service_manager(manager, Arc::clone(context), shutdown);
        context.node.supervise("service manager", task);
    }
    if let Some(device) = context.node.config.watchdog.clone() {
        let task = check_watchdog_device(device, Arc::clone(context));
        context.node.supervise("watchdog device", task);
    }
}

/// Reports readiness to the service manager, then status changes, agent liveness and shutdown. A
/// frozen agent stops the watchdog pings, which gets the sidecar restarted.
async fn notify_service_manager(
    manager: ServiceManager,
    context: Arc<Context>,
    shutdown: watch::Receiver<bool>,
) {
    manager.notify(&NotifyState::Ready);
    let (mut shown, mut is_stopping) = (String::new(), false);
    loop {
        let status = match context.node.joined() {
            Some(joined) => status_line(&joined.published.borrow().why),
            None => context.node.waiting.borrow().1.clone(),
        };
        if status != shown {
            manager.notify_status(&status);
            shown = status;
        }
        // Before there is an agent, this task shows that the process is not frozen.
        let agent_age = || context.holder.agent_age(clock::now());
        if context.node.joined().is_none() || agent_age() <= context.node.config.stall_timeout() {
            manager.notify(&NotifyState::Watchdog);
        }
        if is_stopping {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if tokio::time::timeout(POLL_INTERVAL, wait_for_shutdown(shutdown.clone()))
            .await
            .is_ok()
        {
            is_stopping = true;
            manager.notify(&NotifyState::Stopping);
        }
    }
}

const WATCHDOG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Reports a missing watchdog device. The guard lets no primary run without it.
async fn check_watchdog_device(device: PathBuf, context: Arc<Context>) {
    loop {
        let finding = watchdog_obstacle(&device).map(|why| Finding {
            text: format!(
                "watchdog.device = {}: {why}; this member cannot become primary",
                device.display()
            ),
            hint: "load the device's kernel module, for example with `modprobe softdog`, and \
                   grant this user write permission on the device"
                .to_owned(),
        });
        context.node.findings.set("watchdog", finding);
        tokio::time::sleep(WATCHDOG_POLL_INTERVAL).await;
    }
}
