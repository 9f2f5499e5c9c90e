//! Numbers every combination of closed links among three members.

use pgha_core::settings::SyncMode;

const MODES: [SyncMode; 3] = [SyncMode::Sync, SyncMode::Strict, SyncMode::Async];

/// One combination.
#[derive(Clone, Copy, Debug)]
pub struct LinkCase {
    /// The cluster's `sync.mode`.
    pub sync_mode: SyncMode,
    /// Whether the third member is a witness.
    pub has_witness: bool,
    /// The Raft leader when the links close. The first member is the primary.
    pub leader: usize,
    /// One bit for each link.
    pub closed: u64,
}

impl LinkCase {
    /// Two data members and a witness have 6 links to a sidecar and 2 to PostgreSQL. Each of the three
    /// may be the Raft leader.
    pub const WITH_WITNESS: u64 = 3 << 8;
    /// Three data members have 6 links of each kind. Which replica leads makes no difference.
    const WITHOUT_WITNESS: u64 = 1 << 12;
    /// The number of cases in one `sync.mode`. Those of the default mode come first.
    const PER_MODE: u64 = Self::WITH_WITNESS + Self::WITHOUT_WITNESS;
    /// The number of all cases.
    pub const COUNT: u64 = Self::PER_MODE * MODES.len() as u64;

    /// The case with this number. Beyond [`Self::COUNT`] they repeat, with other timings.
    pub const fn nth(number: u64) -> Self {
        let sync_mode = MODES[(number % Self::COUNT / Self::PER_MODE) as usize];
        let number = number % Self::PER_MODE;
        let has_witness = number < Self::WITH_WITNESS;
        let (leader, closed) = match has_witness {
            true => (number as usize % 3, number / 3),
            false => (1, number - Self::WITH_WITNESS),
        };
        Self {
            sync_mode,
            has_witness,
            leader,
            closed,
        }
    }
}
