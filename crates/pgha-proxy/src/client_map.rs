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
use tokio::sync::{mpsc, oneshot};

/// Lines have a fixed length, so each can be written independently. Fits two IPv6 addresses with
/// ports.
const LINE_BYTES: usize = 100;

/// The alias address that PostgreSQL sees, and the client's real address.
pub(crate) type AddressPair = (SocketAddr, SocketAddr);

/// The number of a line, its new text, and a channel that is closed once it is written.
type Update = (u64, String, oneshot::Sender<()>);

/// The client map file, and an optional listener for new sessions.
pub struct ClientMap {
    /// A thread writes the file, so that a hung disk cannot block the ports.
    updates: mpsc::UnboundedSender<Update>,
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

impl Lines {
    /// Counts a new session of `client`, and returns a free line for it.
    fn take(&mut self, client: IpAddr) -> u64 {
        *self.sessions.entry(client).or_default() += 1;
        self.free.pop().unwrap_or_else(|| {
            self.next += 1;
            self.next - 1
        })
    }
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
        let (file, (updates, received)) = (options.open(path)?, mpsc::unbounded_channel());
        let writer = std::thread::Builder::new().name("client map".to_owned());
        writer.spawn(move || write_lines(&file, received))?;
        Ok(Self {
            updates,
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

    /// Returns once the session is in the file.
    pub(crate) async fn register(
        self: &Arc<Self>,
        alias: SocketAddr,
        client: SocketAddr,
    ) -> ClientMapEntry {
        let line = self.lines.lock().take(client.ip());
        let fields = [alias, client].map(|address| format!("{} {}", address.ip(), address.port()));
        let written = self.write(line, fields.join(" "));
        if let Some(listener) = self.listener.lock().as_ref() {
            let _ = listener.try_send((alias, client));
        }
        // It frees the line if the wait is canceled.
        let entry = ClientMapEntry {
            map: Arc::clone(self),
            line,
            client: client.ip(),
        };
        let _closed = written.await;
        entry
    }

    fn write(&self, line: u64, text: String) -> oneshot::Receiver<()> {
        let (done, written) = oneshot::channel();
        let _ = self.updates.send((line, text, done));
        written
    }
}

fn write_lines(file: &File, mut updates: mpsc::UnboundedReceiver<Update>) {
    while let Some((line, text, _done)) = updates.blocking_recv() {
        let text = format!("{text:<width$}\n", width = LINE_BYTES - 1);
        if let Err(error) = file.write_all_at(text.as_bytes(), line * LINE_BYTES as u64) {
            tracing::debug!(%error, "could not record the client address of a session");
        }
    }
}

impl Drop for ClientMapEntry {
    fn drop(&mut self) {
        drop(self.map.write(self.line, String::new()));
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

    #[tokio::test]
    async fn lines_are_reused() {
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
        let first = map.register(alias, client).await;
        let second = map.register(alias, address("192.0.2.7:1")).await;
        let of_first = "127.64.0.1 40000 2001:db8::7 41000";
        assert_eq!(lines(), [of_first, "127.64.0.1 40000 192.0.2.7 1"]);
        drop(second);
        assert_eq!(map.busiest(5), [(client.ip(), 1)]);
        drop(first);
        let _third = map.register(alias, client).await;
        assert_eq!(lines(), [of_first, ""]);
    }
}
