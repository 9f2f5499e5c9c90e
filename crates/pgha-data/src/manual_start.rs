//! Keeps `pg_ctl` from starting a server that has no gate and no guard (P1).

use std::fs;
use std::path::Path;

use pgha_board::MANUAL_START_FILE;

use crate::files::{At as _, FileError, read_if_present, write_atomically};

/// PostgreSQL quotes this in its error about an invalid argument.
const NO_RESTART: &str = " \"pgha manages this server: use pgha-ctl restart\"\n";

/// Makes the start of `pg_ctl restart` fail. It repeats the arguments in `postmaster.opts`, which
/// the running server has written.
pub fn prevent_restart(data_dir: &Path) -> Result<(), FileError> {
    let file = data_dir.join("postmaster.opts");
    match read_if_present(&file)?.filter(|text| !text.ends_with(NO_RESTART)) {
        Some(text) => fs::write(&file, text.trim_end().to_owned() + NO_RESTART).at("write", &file),
        None => Ok(()),
    }
}

/// Makes `pg_ctl start` fail, also after a crash of the host. Single-user mode and pgha's private
/// postmasters still work, because they read no `hba_file` or name their own.
pub fn prevent_start(data_dir: &Path) -> Result<(), FileError> {
    let file = data_dir.join(MANUAL_START_FILE);
    let text = format!(
        "hba_file = '/pgha manages this server: use pgha-ctl start, or delete {MANUAL_START_FILE} from a copy'\n"
    );
    match read_if_present(&file)? {
        Some(known) if known == text => Ok(()),
        _ => write_atomically(&file, text.as_bytes()),
    }
}
