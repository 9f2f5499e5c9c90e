//! The command with which the recovery instance fetches WAL.

use std::path::Path;

use crate::recovery::{Purpose, Recovery};
use crate::repository::timeline::TimelineHistory;

impl Recovery {
    /// Tries each source of WAL in turn.
    pub(super) fn restore_command(&self, history: &TimelineHistory) -> String {
        let get = format!(
            "{} --config={} --stanza={} --pg1-path={} archive-get $f \"%p\"",
            quoted(&self.tool.binary),
            quoted(&self.tool.directory.join("pgbackrest.conf")),
            quoted(Path::new(&self.tool.stanza)),
            quoted(&self.data_dir),
        );
        let first = match self.purpose {
            Purpose::Clone | Purpose::CatchUp => {
                let processes = self.process_max.as_deref().unwrap_or_default();
                format!("{get} --archive-async --archive-timeout=5 {processes}")
            }
            // A failed copy must not lead on to the original segment.
            _ => {
                let rewritten = quoted(&self.rewritten_wal_dir());
                format!("[ ! -e {rewritten}/%f ] || exec cp {rewritten}/%f \"%p\"; {get}")
            }
        };
        // At a timeline switch, two prefetching processes can race for the lock, and the loser's file
        // never arrives. It is then fetched directly.
        let mut sources = vec![first, format!("{get} --no-archive-async")];
        // The last streamed segment is incomplete and has the suffix `.partial`.
        for more in self.more_wal.iter().map(|it| quoted(it)) {
            sources.extend(["", ".partial"].map(|suffix| format!("cp {more}/%f{suffix} \"%p\"")));
        }
        format!(
            "f=%f; {}{}",
            history.stored_name_script(),
            sources.join(" || ")
        )
    }
}

fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    format!("'{}'", text.replace('\'', r"'\''").replace('%', "%%"))
}
