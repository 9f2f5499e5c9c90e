//! The functions and tables that statements may use.

/// PostgreSQL truncates identifiers to this length.
pub(super) const IDENTIFIER_BYTES_MAX: usize = 63;
const WORDS: usize = 64;

/// How a statement uses an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Use {
    Call,
    Read,
    Write,
}

/// A use of the objects with one name, in any schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Object {
    pub(crate) how: Use,
    hash: u32,
}

impl Object {
    /// Hashes the name regardless of case, quoting and encoding (FNV-1a).
    pub(crate) fn new(how: Use, name: &[u8]) -> Self {
        let bytes = name.iter().take(IDENTIFIER_BYTES_MAX);
        let bytes = bytes.take_while(|it| it.is_ascii() && **it != b'"');
        let hash = bytes.fold(0x811c_9dc5 + how as u32, |hash, byte| {
            (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193)
        });
        Self { how, hash }
    }

    fn bits(self) -> [(usize, u64); 3] {
        let hash = self.hash;
        [hash, hash >> 10, hash >> 20].map(|it| (it as usize / 64 % WORDS, 1 << (it % 64)))
    }
}

/// A Bloom filter. An empty one takes no memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Objects(Vec<u64>);

impl Objects {
    pub(crate) fn insert(&mut self, object: Object) {
        self.0.resize(WORDS, 0);
        for (word, bit) in object.bits() {
            self.0[word] |= bit;
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (word, more) in self.0.iter_mut().zip(&other.0) {
            *word |= more;
        }
    }

    pub(crate) fn contains(&self, object: Object) -> bool {
        let has = |(word, bit): (usize, u64)| self.0[word] & bit != 0;
        !self.0.is_empty() && object.bits().into_iter().all(has)
    }
}
