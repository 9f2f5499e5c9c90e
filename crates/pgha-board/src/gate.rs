//! The gate: whether a backend may exchange bytes with its client (P1, P12, P15).

/// A deadline that never passes. All times are `CLOCK_BOOTTIME` in nanoseconds.
pub const NEVER: u64 = u64::MAX;

/// The role in which the guard runs PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// Nothing runs, or the guard is killing it.
    Stopped,
    /// A standby, which needs no lease.
    Standby,
    /// A primary, or a standby that pgha is promoting.
    Primary {
        /// The epoch whose lease it needs.
        epoch: u64,
    },
}

/// How a connection reached PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// The sidecar's own session, with which it must be able to inspect a fenced server.
    Sidecar,
    /// Through PostgreSQL's own port or Unix socket. This includes standbys.
    Direct,
    /// Handed over by the port, for the primary.
    Writer {
        /// The id of the term in which it was admitted.
        term: u64,
    },
    /// Handed over by the port, for a replica.
    Reader {
        /// The id of the term in which it was admitted.
        term: u64,
    },
}

/// A period in which sessions are served. Sessions end with their term, and wait while its deadline
/// has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Term {
    /// Zero if no sessions are served.
    pub id: u64,
    /// The deadline.
    pub until: u64,
}

/// What a backend does with the next bytes from or to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Transfer them.
    Pass,
    /// Wait until the deadline is extended.
    Hold,
    /// Reset the connection.
    End,
}

/// Whether `deadline` is still ahead. The clock is read last, immediately before the transfer, so
/// that a process that was paused earlier finds the gate closed.
#[inline]
pub fn may_pass(deadline: u64, now: impl FnOnce() -> u64) -> bool {
    deadline == NEVER || deadline > 0 && now() < deadline
}

/// Decides before each `send` and `recv`. `current` is the lease for a direct client, and the
/// port's term for the others. `is_promoted` returns whether PostgreSQL has left recovery.
#[inline]
pub fn verdict(
    client: Client,
    server: Server,
    current: Term,
    is_promoted: impl Fn() -> bool,
    now: impl FnOnce() -> u64,
) -> Verdict {
    let is_served = match (client, server) {
        (Client::Sidecar, _) => return Verdict::Pass,
        (_, Server::Stopped) | (Client::Writer { .. }, Server::Standby) => false,
        (Client::Direct, Server::Standby) if is_promoted() => false,
        (Client::Direct, Server::Standby) => return Verdict::Pass,
        // The sidecar gets the lease of a later epoch before the guard reinstates the primary.
        (Client::Direct, Server::Primary { epoch }) if epoch != current.id => return Verdict::Hold,
        (Client::Direct, Server::Primary { .. }) => true,
        (Client::Writer { term }, Server::Primary { .. }) => term == current.id,
        (Client::Reader { term }, _) => term == current.id && !is_promoted(),
    };
    match is_served {
        false => Verdict::End,
        true if may_pass(current.until, now) => Verdict::Pass,
        true => Verdict::Hold,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{End, Hold, Pass};
    use super::*;

    const PRIMARY: Server = Server::Primary { epoch: 7 };
    const CLIENTS: [Client; 4] = [
        Client::Sidecar,
        Client::Direct,
        Client::Writer { term: 7 },
        Client::Reader { term: 7 },
    ];

    fn verdicts(server: Server, id: u64, is_promoted: bool, now: u64) -> [Verdict; 4] {
        let current = Term { id, until: 100 };
        CLIENTS.map(|client| verdict(client, server, current, || is_promoted, || now))
    }

    #[test]
    fn primary_holds_its_clients_at_the_deadline() {
        assert_eq!(verdicts(PRIMARY, 7, true, 99), [Pass, Pass, Pass, End]);
        assert_eq!(verdicts(PRIMARY, 7, true, 100), [Pass, Hold, Hold, End]);
    }

    #[test]
    fn deadline_of_another_term_lets_nothing_pass() {
        assert_eq!(verdicts(PRIMARY, 8, true, 0), [Pass, Hold, End, End]);
        assert_eq!(verdicts(Server::Standby, 8, false, 0)[3], End);
    }

    #[test]
    fn standby_serves_reads_until_it_is_promoted_manually() {
        let standby = |is_promoted, now| verdicts(Server::Standby, 7, is_promoted, now);
        assert_eq!(standby(false, 99), [Pass, Pass, End, Pass]);
        assert_eq!(standby(false, 100), [Pass, Pass, End, Hold]);
        assert_eq!(standby(true, 99), [Pass, End, End, End]);
    }

    #[test]
    fn stopped_server_serves_no_client() {
        assert_eq!(verdicts(Server::Stopped, 7, true, 0), [Pass, End, End, End]);
    }
}
