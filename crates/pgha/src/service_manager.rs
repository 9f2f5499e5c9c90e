//! Reports the sidecar's state to systemd when it runs in a `Type=notify` unit (`man sd_notify`).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use pgha_core::Reason;
use pgha_core::decide::Rationale;
use pgha_core::report::{Role, state_label};
use pgha_runtime::environment::{self, NOTIFY_SOCKET};
use sd_notify::NotifyState;

/// systemd drops a message of more than 4096 bytes.
const STATUS_CHARS_MAX: usize = 1000;

/// The socket of the service manager.
pub(crate) struct ServiceManager(UnixDatagram);

impl ServiceManager {
    /// Connects to the notification socket. Returns `None` if no service manager is listening.
    pub(crate) fn from_env() -> Option<Self> {
        let (_, socket) = environment::hidden().find(|(name, _)| name == NOTIFY_SOCKET)?;
        match Self::connect(&socket) {
            Ok(manager) => Some(manager),
            Err(error) => {
                tracing::warn!(%error, ?socket, "could not connect to the notification socket: \
                    the service manager may terminate this sidecar");
                None
            }
        }
    }

    fn connect(socket: &OsStr) -> io::Result<Self> {
        let address = match socket.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(socket)?,
        };
        let datagrams = UnixDatagram::unbound()?;
        // A service manager that does not read its socket must not block the sidecar.
        datagrams.set_nonblocking(true)?;
        datagrams.connect_addr(&address)?;
        Ok(Self(datagrams))
    }

    /// Sets the text that `systemctl status` shows.
    pub(crate) fn notify_status(&self, status: &str) {
        // A line break would begin another message.
        let words: Vec<&str> = status.split_whitespace().collect();
        let line: String = words.join(" ").chars().take(STATUS_CHARS_MAX).collect();
        self.notify(&NotifyState::Status(&line));
    }

    /// `sd_notify::notify` cannot send this: it may block, and it needs `NOTIFY_SOCKET` in the
    /// environment, which PostgreSQL would inherit.
    pub(crate) fn notify(&self, state: &NotifyState<'_>) {
        let message = state.to_string();
        if let Err(error) = self.0.send(message.as_bytes()) {
            tracing::debug!(%error, message, "could not notify the service manager");
        }
    }
}

/// Role, state and reason of this member in one line.
pub(crate) fn status_line(why: &Rationale) -> String {
    let what = match why.role {
        Role::None => why.state.to_string(),
        role => format!(
            "{role}, {}",
            state_label(&role.to_string(), &why.state.to_string())
        ),
    };
    let reason = why.reason.map(Reason::summary);
    let cluster = why.cluster.as_ref().map(|(_, text)| text.as_str());
    let parts = [Some(what.as_str()), reason, why.detail.as_deref(), cluster];
    parts.into_iter().flatten().collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use pgha_core::report::MemberState;

    use super::*;

    #[test]
    fn each_message_arrives_as_one_datagram() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify");
        let name = format!("pgha-notify-{}", std::process::id());
        let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (UnixDatagram::bind(&path), path.into_os_string()),
            (UnixDatagram::bind_addr(&hidden), format!("@{name}").into()),
        ];
        for (systemd, variable) in sockets {
            let systemd = systemd.expect("bound");
            let manager = ServiceManager::connect(&variable).expect("connected");
            manager.notify(&NotifyState::Ready);
            manager.notify_status("failed: FATAL\nREADY=0");
            manager.notify_status(&"ä".repeat(5000));
            manager.notify(&NotifyState::Watchdog);
            manager.notify(&NotifyState::Stopping);
            let mut buffer = [0; 4096];
            let mut next = || {
                let length = systemd.recv(&mut buffer).expect("a message");
                String::from_utf8_lossy(&buffer[..length]).into_owned()
            };
            assert_eq!(next(), "READY=1");
            assert_eq!(next(), "STATUS=failed: FATAL READY=0");
            assert_eq!(next(), format!("STATUS={}", "ä".repeat(STATUS_CHARS_MAX)));
            assert_eq!(next(), "WATCHDOG=1");
            assert_eq!(next(), "STOPPING=1");
        }
    }

    #[test]
    fn the_status_has_role_state_and_reason() {
        let mut why = Rationale {
            role: Role::Replica,
            state: MemberState::Streaming,
            ..Rationale::default()
        };
        assert_eq!(status_line(&why), "replica, streaming");
        why.role = Role::None;
        why.state = MemberState::Stopped;
        why.reason = Some(Reason::NoPrimary);
        let reason = Reason::NoPrimary.summary();
        assert_eq!(status_line(&why), format!("stopped: {reason}"));
    }
}
