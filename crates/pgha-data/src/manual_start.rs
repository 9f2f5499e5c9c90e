//! Keeps `pg_ctl` from starting a primary that has no gate and no guard (P1).

use std::fs;
use std::io::Write as _;
use std::path::Path;

use crate::config::{INCLUDE_FILE, NO_STANDBY};
use crate::files::{At as _, FileError, read_if_present};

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

/// Makes the commits of a server that is started by hand on a former primary's data wait forever.
/// pgha writes the file again before its own next start.
pub fn prevent_commits(data_dir: &Path) -> Result<(), FileError> {
    let file = data_dir.join(INCLUDE_FILE);
    let line = format!("synchronous_standby_names = '{NO_STANDBY}'\n");
    if read_if_present(&file)?.is_none_or(|text| text.ends_with(&line)) {
        return Ok(());
    }
    let appended = fs::File::options().append(true).open(&file);
    let appended = appended.and_then(|mut it| it.write_all(line.as_bytes()));
    appended.at("write", &file)
}
