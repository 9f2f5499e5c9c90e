//! Spreads a check that logs in to every database over many scans, so that its cost does not grow
//! with their number.

/// The most databases that one scan visits in turn.
const BATCH_MAX: usize = 10;

/// Remembers where the last scan stopped.
#[derive(Default)]
pub(crate) struct Rotation {
    last: String,
}

impl Rotation {
    /// The databases for the next scan, which are all of them on most servers.
    pub(crate) fn next(&mut self, databases: &[String]) -> Vec<String> {
        let mut names = databases.to_vec();
        names.sort();
        let visited = names.partition_point(|name| *name <= self.last);
        names.rotate_left(visited);
        names.truncate(BATCH_MAX);
        self.last = names.last().cloned().unwrap_or_default();
        names
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_database_gets_its_turn() {
        let names = Vec::from_iter((0..25).map(|number| format!("d{number}")));
        let mut rotation = Rotation::default();
        let visits = Vec::from_iter((0..3).flat_map(|_| rotation.next(&names)));
        assert_eq!(visits.len(), 3 * BATCH_MAX);
        assert_eq!(BTreeSet::from_iter(&visits), BTreeSet::from_iter(&names));
        assert_eq!(rotation.next(&names[..3]).len(), 3);
    }
}
