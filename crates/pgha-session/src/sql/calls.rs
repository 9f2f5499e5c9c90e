//! The functions that statements may call.

const WORDS: usize = 64;

/// A Bloom filter of [`name_hash`](super::name_hash) values. An empty one takes no memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Calls(Vec<u64>);

fn bits(hash: u32) -> [(usize, u64); 3] {
    [hash, hash >> 10, hash >> 20].map(|it| (it as usize / 64 % WORDS, 1 << (it % 64)))
}

impl Calls {
    pub(crate) fn insert(&mut self, hash: u32) {
        self.0.resize(WORDS, 0);
        for (word, bit) in bits(hash) {
            self.0[word] |= bit;
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (word, more) in self.0.iter_mut().zip(&other.0) {
            *word |= more;
        }
    }

    pub(crate) fn contains(&self, hash: u32) -> bool {
        !self.0.is_empty()
            && bits(hash)
                .iter()
                .all(|(word, bit)| self.0[*word] & bit != 0)
    }
}
