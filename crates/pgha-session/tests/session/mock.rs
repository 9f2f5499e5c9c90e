//! Stand-ins for the members of a cluster and for PostgreSQL.

use pgha_core::continuity::{Change, MemberStatus, Retained, Server, ServerId};
use pgha_core::{Epoch, Mono};
use pgha_session::History;

use crate::wire::{message, value};

const YEAR_2000_MICROS: i64 = 946_684_800_000_000;

/// A sequence of primaries, whose start times are their epochs.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) history: History,
    pub(crate) is_forced: bool,
    epoch: u64,
}

impl Cluster {
    pub(crate) fn formed() -> Self {
        let mut cluster = Self::default();
        cluster.promote(Retained::All, None);
        cluster
    }

    pub(crate) fn promote(&mut self, retained: Retained, first_xid: Option<u64>) {
        self.epoch += 1;
        let (from, to) = (Epoch(self.epoch - 1), Epoch(self.epoch));
        let id = ServerId {
            started_at: YEAR_2000_MICROS + self.epoch as i64,
            is_primary: true,
        };
        let status = MemberStatus {
            server: Some(Server { id, epoch: to }),
            changes: vec![Change {
                from,
                to,
                retained,
                wal_end: None,
                first_xid,
                allows_replay: !self.is_forced,
            }],
            ..MemberStatus::default()
        };
        self.history.record(&status, Mono::ZERO);
    }

    /// The primary's response to a call of `pg_postmaster_start_time`.
    pub(crate) fn start_time(&self) -> Vec<u8> {
        message(b'V', value(&self.epoch.to_be_bytes()))
    }
}

/// Gives plausible responses, so that arbitrary input gets past the login and a restore.
#[derive(Default)]
pub(crate) struct Backend {
    pub(crate) is_replica: bool,
    /// Further responses to the next statement.
    pub(crate) rows: Vec<u8>,
    statement: String,
    is_in_block: bool,
    is_aborted: bool,
    skips_to_sync: bool,
}

impl Backend {
    pub(crate) fn respond(&mut self, request: &[u8], cluster: &Cluster) -> Vec<u8> {
        let (tag, body) = (request[0], &request[5..]);
        if let b'P' | b'Q' = tag {
            let text = body.split(|it| *it == 0).nth((tag == b'P').into());
            self.statement = String::from_utf8_lossy(text.unwrap_or_default()).into();
        }
        match tag {
            0 => [message(b'R', [0; 4]), message(b'K', [1; 8]), self.ready()].concat(),
            b'S' => self.ready(),
            _ if self.skips_to_sync => Vec::new(),
            b'P' => message(b'1', ""),
            b'B' => message(b'2', ""),
            b'C' => message(b'3', ""),
            b'D' => message(b'n', ""),
            b'Q' | b'E' if self.statement.starts_with("COPY") => message(b'G', [0; 3]),
            b'E' | b'c' => self.execute(),
            b'Q' => [self.execute(), self.ready()].concat(),
            b'F' => [self.call(body, cluster), self.ready()].concat(),
            _ => Vec::new(),
        }
    }

    fn call(&self, body: &[u8], cluster: &Cluster) -> Vec<u8> {
        let result = |bytes: &[u8]| message(b'V', value(bytes));
        match body.first_chunk().copied().map(u32::from_be_bytes) {
            Some(2077) => result(b"on"),                     // current_setting
            Some(2560) => cluster.start_time(),              // pg_postmaster_start_time
            Some(3810) => result(&[self.is_replica.into()]), // pg_is_in_recovery
            Some(5066) => result(b"committed"),              // pg_xact_status
            _ => result(&100_u64.to_be_bytes()),
        }
    }

    fn execute(&mut self) -> Vec<u8> {
        let command = self.statement.split(' ').next().unwrap_or_default();
        if let "COMMIT" | "ROLLBACK" = command {
            (self.is_in_block, self.is_aborted) = (self.statement.ends_with("AND CHAIN"), false);
        } else if self.is_aborted || self.statement.contains("::pg_catalog.int4") {
            (self.is_aborted, self.skips_to_sync) = (self.is_in_block, true);
            return message(b'E', "VERROR\0C22P02\0\0");
        }
        self.is_in_block |= command == "BEGIN";
        [
            std::mem::take(&mut self.rows),
            message(b'C', format!("{command}\0")),
        ]
        .concat()
    }

    fn ready(&mut self) -> Vec<u8> {
        self.skips_to_sync = false;
        let status = usize::from(self.is_in_block) + usize::from(self.is_aborted);
        message(b'Z', [b"ITE"[status]])
    }
}
