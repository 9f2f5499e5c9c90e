//! Verifies page headers and checksums as PostgreSQL does (manual, "Database Page Layout" and "Data
//! Checksums").

/// PostgreSQL's initial values for its 32 parallel hashes.
#[rustfmt::skip]
const BASE_OFFSETS: [u32; 32] = [
    0x5B1F_36E9, 0xB852_5960, 0x02AB_50AA, 0x1DE6_6D2A, 0x79FF_467A, 0x9BB9_F8A3, 0x217E_7CD2, 0x83E1_3D2C,
    0xF8D4_474F, 0xE39E_B970, 0x42C6_AE16, 0x9932_16FA, 0x7B09_3B5D, 0x98DA_FF3C, 0xF718_902A, 0x0B1C_9CDB,
    0xE58F_764B, 0x1876_36BC, 0x5D7B_3BB1, 0xE73D_E7DE, 0x92BE_C979, 0xCCA6_C0B2, 0x304A_0979, 0x85AA_43D4,
    0x7831_25BB, 0x6CA8_EAA2, 0xE407_EAC6, 0x4B5C_FC3E, 0x9FBF_8C76, 0x15CA_20BE, 0xF2CA_9FD3, 0x959B_D756,
];
const FNV_PRIME: u32 = 16_777_619;
/// One word for each hash.
const ROW_BYTES: usize = 4 * BASE_OFFSETS.len();

/// Offsets in the header.
const CHECKSUM: usize = 8;
const FLAGS: usize = 10;
const LOWER: usize = 12;
const UPPER: usize = 14;
const SPECIAL: usize = 16;
const KNOWN_FLAGS: u16 = 0b111;

/// Returns true if the page is valid. `block` counts from the start of the relation. Without
/// `checksums` only the header is checked.
pub(super) fn is_valid(page: &[u8], block: u32, checksums: bool) -> bool {
    let field = |at: usize| u16::from_ne_bytes([page[at], page[at + 1]]);
    if field(UPPER) == 0 {
        // PostgreSQL extends files with zeroed pages.
        return page.iter().all(|byte| *byte == 0);
    }
    let bounds = [field(LOWER), field(UPPER), field(SPECIAL)].map(usize::from);
    let is_sane = field(FLAGS) <= KNOWN_FLAGS && bounds.is_sorted() && bounds[2] <= page.len();
    is_sane && (!checksums || field(CHECKSUM) == checksum(page, block))
}

fn checksum(page: &[u8], block: u32) -> u16 {
    let (rows, _) = page.as_chunks::<ROW_BYTES>();
    let mut first = rows[0];
    first[CHECKSUM..FLAGS].fill(0);
    let mut hashes = BASE_OFFSETS;
    let zeros = [[0; ROW_BYTES]; 2];
    for row in [&first].into_iter().chain(&rows[1..]).chain(&zeros) {
        for (hash, word) in hashes.iter_mut().zip(row.as_chunks().0) {
            let mixed = *hash ^ u32::from_ne_bytes(*word);
            *hash = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
        }
    }
    let folded = hashes.into_iter().fold(block, |all, hash| all ^ hash);
    (folded % 65_535 + 1) as u16
}
