//! Counts the sessions that this host's PostgreSQL has taken over, and their traffic. The port does
//! not see their bytes, so it asks the kernel.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::socket::transferred_bytes;

/// The open sessions.
#[derive(Debug, Default)]
pub(crate) struct LocalSessions {
    open: Mutex<HashMap<RawFd, Arc<LocalSession>>>,
    /// From and to clients.
    bytes: [AtomicU64; 2],
}

/// The port's copy of a client's socket, which it never reads or polls.
#[derive(Debug)]
pub(crate) struct LocalSession {
    pub(crate) socket: TcpStream,
    client: IpAddr,
    counted: [AtomicU64; 2],
}

impl LocalSessions {
    pub(crate) fn insert(&self, socket: TcpStream, client: IpAddr) -> Arc<LocalSession> {
        let (fd, counted) = (socket.as_raw_fd(), Default::default());
        let session = Arc::new(LocalSession {
            socket,
            client,
            counted,
        });
        self.open.lock().insert(fd, Arc::clone(&session));
        session
    }

    pub(crate) fn remove(&self, session: &LocalSession) {
        self.count(session);
        self.open.lock().remove(&session.socket.as_raw_fd());
    }

    fn count(&self, session: &LocalSession) {
        let now = transferred_bytes(&session.socket);
        for ((total, counted), now) in self.bytes.iter().zip(&session.counted).zip(now) {
            let before = counted.fetch_max(now, Ordering::Relaxed);
            total.fetch_add(now.saturating_sub(before), Ordering::Relaxed);
        }
    }

    /// The bytes from and to all clients so far.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        let open: Vec<_> = self.open.lock().values().cloned().collect();
        open.iter().for_each(|session| self.count(session));
        self.bytes
            .each_ref()
            .map(|total| total.load(Ordering::Relaxed))
    }

    /// The addresses with the most sessions, and how many they have.
    pub(crate) fn busiest(&self, max: usize) -> Vec<(IpAddr, u64)> {
        let mut counts = HashMap::new();
        for session in self.open.lock().values() {
            *counts.entry(session.client).or_default() += 1;
        }
        let mut clients: Vec<_> = counts.into_iter().collect();
        clients.sort_unstable_by_key(|(ip, count)| (Reverse(*count), *ip));
        clients.truncate(max);
        clients
    }
}
