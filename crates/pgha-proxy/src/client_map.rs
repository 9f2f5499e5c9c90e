//! Maps each session with the local PostgreSQL to its real client address.
//!
//! PostgreSQL sees only the client's alias address. A file with one line per session holds the real
//! one, and operators read it through a function in PostgreSQL.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::{File, OpenOptions};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Lines have a fixed length, so each can be written independently. Fits two IPv6 addresses with
/// ports.
const LINE_BYTES: usize = 100;

/// The alias address that PostgreSQL sees, and the client's real address.
pub(crate) type AddressPair = (SocketAddr, SocketAddr);

/// The client map file, and an optional listener for new sessions.
pub struct ClientMap {
    file: File,
    lines: Mutex<Lines>,
    listener: Mutex<Option<mpsc::Sender<AddressPair>>>,
}

#[derive(Default)]
struct Lines {
    free: Vec<u64>,
    next: u64,
    /// The number of sessions per client address.
    sessions: HashMap<IpAddr, u64>,
}

/// A session; its line is cleared when this is dropped.
pub(crate) struct ClientMapEntry {
    map: Arc<ClientMap>,
    line: u64,
    client: IpAddr,
}

impl ClientMap {
    /// Creates or truncates the file. Its directory belongs to the user.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        Ok(Self {
            file: options.open(path)?,
            lines: Mutex::default(),
            listener: Mutex::default(),
        })
    }

    /// Sets the channel that is notified of each new session. Notifications are dropped while it is
    /// full.
    pub fn set_listener(&self, to: Option<mpsc::Sender<(SocketAddr, SocketAddr)>>) {
        *self.listener.lock() = to;
    }

    /// The addresses with the most sessions, and how many they have.
    pub fn busiest(&self, max: usize) -> Vec<(IpAddr, u64)> {
        let sessions = self.lines.lock().sessions.clone();
        let mut clients: Vec<_> = sessions.into_iter().collect();
        clients.sort_unstable_by_key(|(ip, count)| (Reverse(*count), *ip));
        clients.truncate(max);
        clients
    }

    pub(crate) fn register(
        self: &Arc<Self>,
        alias: SocketAddr,
        client: SocketAddr,
    ) -> ClientMapEntry {
        let mut lines = self.lines.lock();
        let line = lines.free.pop().unwrap_or_else(|| {
            lines.next += 1;
            lines.next - 1
        });
        *lines.sessions.entry(client.ip()).or_default() += 1;
        drop(lines);
        let fields = [alias, client].map(|address| format!("{} {}", address.ip(), address.port()));
        self.write(line, &fields.join(" "));
        let listener = self.listener.lock();
        if let Some(listener) = listener.as_ref() {
            let _ = listener.try_send((alias, client));
        }
        ClientMapEntry {
            map: Arc::clone(self),
            line,
            client: client.ip(),
        }
    }

    fn write(&self, line: u64, text: &str) {
        let text = format!("{text:<width$}\n", width = LINE_BYTES - 1);
        let at = line * LINE_BYTES as u64;
        if let Err(error) = self.file.write_all_at(text.as_bytes(), at) {
            tracing::debug!(%error, "could not record the client address of a session");
        }
    }
}

impl Drop for ClientMapEntry {
    fn drop(&mut self) {
        self.map.write(self.line, "");
        let mut lines = self.map.lines.lock();
        lines.free.push(self.line);
        if let Entry::Occupied(mut sessions) = lines.sessions.entry(self.client) {
            *sessions.get_mut() -= 1;
            if *sessions.get() == 0 {
                sessions.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_reused() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("clients");
        let map = Arc::new(ClientMap::open(&path).expect("a file"));
        let address = |text: &str| text.parse().expect("an address");
        let (alias, client) = (address("127.64.0.1:40000"), address("[2001:db8::7]:41000"));
        let lines = || -> Vec<String> {
            let text = std::fs::read_to_string(&path).expect("read");
            let lines = text.lines().map(str::trim_end);
            lines.map(str::to_owned).collect()
        };
        let first = map.register(alias, client);
        let second = map.register(alias, address("192.0.2.7:1"));
        let of_first = "127.64.0.1 40000 2001:db8::7 41000";
        assert_eq!(lines(), [of_first, "127.64.0.1 40000 192.0.2.7 1"]);
        drop(second);
        assert_eq!(lines(), [of_first, ""]);
        assert_eq!(map.busiest(5), [(client.ip(), 1)]);
        drop(first);
        let _third = map.register(alias, client);
        assert_eq!(lines(), [of_first, ""]);
    }
}
