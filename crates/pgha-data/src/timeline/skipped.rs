//! History files for the timeline numbers that a promotion skipped. PostgreSQL finds the latest
//! timeline by trying one number after the other, so an archive needs a file for each.

use std::path::Path;

use pgha_core::TimelineId;

use super::{Ancestor, TimelineError, history_path, read_history};
use crate::files::read_if_present;

/// The reason in each line of such a file.
const REASON: &str = "skipped by pgha";

/// The numbers below `timeline` that are not in its history, from its first ancestor on.
pub fn skipped_numbers(
    data_dir: &Path,
    timeline: TimelineId,
) -> Result<Vec<TimelineId>, TimelineError> {
    if timeline.0 <= 1 {
        return Ok(Vec::new());
    }
    let ancestors = read_history(data_dir, timeline)?;
    let used = Vec::from_iter(ancestors.iter().map(|it| it.timeline).chain([timeline]));
    let gaps = used.windows(2).flat_map(|pair| pair[0].0 + 1..pair[1].0);
    Ok(gaps.map(TimelineId).collect())
}

/// A valid history, which backup tools accept, in place of the empty file that blocked `skipped`.
/// `fork` is where that timeline began, if it was ever assigned. `None` if there is no such file.
pub fn placeholder_history(
    data_dir: &Path,
    timeline: TimelineId,
    skipped: TimelineId,
    fork: Option<Ancestor>,
) -> Result<Option<String>, TimelineError> {
    if read_if_present(&history_path(data_dir, skipped))?.is_none_or(|text| !text.is_empty()) {
        return Ok(None);
    }
    let mut ancestors = read_history(data_dir, timeline)?;
    ancestors.retain(|it| it.timeline < skipped);
    if let Some(fork) = fork.filter(|fork| ancestors.iter().any(|it| it.timeline == fork.timeline))
    {
        ancestors.retain(|it| it.timeline < fork.timeline);
        ancestors.push(fork);
    }
    let line = |it: &Ancestor| format!("{}\t{}\t{REASON}\n", it.timeline, it.switch);
    Ok(Some(ancestors.iter().map(line).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pgha_core::Lsn;

    use super::*;

    #[test]
    fn only_placeholders_get_a_history() {
        let directory = tempfile::tempdir().unwrap();
        let (data_dir, own) = (directory.path(), TimelineId(7));
        fs::create_dir(data_dir.join("pg_wal")).unwrap();
        let write =
            |number, text: &str| fs::write(history_path(data_dir, TimelineId(number)), text);
        write(7, "1\t0/10\tx\n\n3\t0/30\tx\n").unwrap();
        for (number, text) in [(2, ""), (4, "1\t0/11\treal\n"), (5, "")] {
            write(number, text).unwrap();
        }
        let skipped = skipped_numbers(data_dir, own).unwrap();
        assert_eq!(skipped, [2, 4, 5, 6].map(TimelineId));
        let fork = Ancestor {
            timeline: TimelineId(3),
            switch: Lsn(0x35),
        };
        let history =
            |it: &TimelineId| placeholder_history(data_dir, own, *it, Some(fork.clone())).unwrap();
        let first = "1\t0/10\tskipped by pgha\n".to_owned();
        let forked = format!("{first}3\t0/35\tskipped by pgha\n");
        assert_eq!(
            Vec::from_iter(skipped.iter().map(history)),
            [Some(first), None, Some(forked), None]
        );
    }
}
