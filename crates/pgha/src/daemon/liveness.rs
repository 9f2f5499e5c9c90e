//! Reports liveness to the service manager, and a missing watchdog device to operators.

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

/// Reports readiness to the service manager, then status changes, agent liveness and shutdown. A
/// frozen agent stops the watchdog pings, which gets the sidecar restarted.
pub(super) async fn notify_service_manager(context: Arc<Context>, shutdown: watch::Receiver<bool>) {
    let Some(manager) = ServiceManager::from_env() else {
        return;
    };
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
pub(super) async fn check_watchdog_device(context: Arc<Context>) {
    let Some(device) = &context.node.config.watchdog else {
        return;
    };
    loop {
        let finding = watchdog_obstacle(device).map(|why| Finding {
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
