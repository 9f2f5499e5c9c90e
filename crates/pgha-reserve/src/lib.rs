//! Builds and installs the C library that PostgreSQL preloads, so that tables cannot grow into the
//! disk reserve. `reserve.c` has its rules.

pub mod free_space;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use pgha_core::free_space::{MIN_FREE_BYTES, Reserve};
use pgha_data::files::write_atomically;

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/reserve.so"));
const FILE: &str = "pgha-floor.so";
/// The name of the shared memory that the library maps once it is active.
const ACTIVE_MAPPING: &str = "memfd:pgha-floor-active";

/// Variables for the environment of a postmaster.
pub type Variables = [(String, String); 2];

/// Writes the library to `directory` unless it is up to date, and returns the environment variables
/// that make PostgreSQL load it.
pub fn install(directory: &Path, reserve: Reserve) -> Result<Variables, String> {
    let path = directory.join(FILE);
    if !fs::read(&path).is_ok_and(|existing| existing == LIBRARY) {
        // A running PostgreSQL keeps the file that it has loaded.
        write_atomically(&path, LIBRARY).map_err(|error| error.to_string())?;
    }
    let rule = [
        reserve.free_min,
        reserve.free_max,
        Reserve::DISK_DIVISOR,
        Reserve::DISK_DIVISOR_MIN,
        MIN_FREE_BYTES,
    ];
    let rule = rule.map(|number| number.to_string()).join(" ");
    let library = ("LD_PRELOAD".to_owned(), path.display().to_string());
    Ok([library, ("PGHA_FLOOR".to_owned(), rule)])
}

/// Checks that `postgres` loads the library and has the symbols that it needs. The library has to
/// confirm that, because some dynamic linkers ignore a preload silently.
pub fn check_loads(postgres: &Path, variables: &Variables) -> Result<(), String> {
    let mut command = Command::new(postgres);
    command.arg("--version").envs(variables.clone());
    command.env("PGHA_FLOOR_CHECK", "1");
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", postgres.display()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let mut lines = stderr.lines().filter(|line| line.contains(FILE));
    // A wrapper script loads the library before the server does.
    match lines
        .next_back()
        .map(|line| (line, line.ends_with(": active")))
    {
        Some((line, false)) => Err(line.to_owned()),
        _ if !output.status.success() => {
            Err(format!("`postgres --version` failed ({})", output.status))
        }
        Some(_) => Ok(()),
        None => Err(format!("{} ignores LD_PRELOAD", postgres.display())),
    }
}

/// The state of the library in a running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The library intercepts writes.
    Active,
    /// The library has disabled itself, or is from release 0.3.0, which does not show whether it is
    /// active.
    Loaded,
    /// The library is not loaded.
    Absent,
}

/// Reads the state of the library from the memory mappings of a process.
pub fn process_state(pid: u32) -> Result<State, String> {
    let path = format!("/proc/{pid}/maps");
    let maps = fs::read(&path).map_err(|error| format!("{path}: {error}"))?;
    let maps = String::from_utf8_lossy(&maps);
    Ok(match (maps.contains(ACTIVE_MAPPING), maps.contains(FILE)) {
        (true, _) => State::Active,
        (false, true) => State::Loaded,
        (false, false) => State::Absent,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgha_data::Installation;

    #[test]
    fn corrupt_library_is_detected_and_replaced() {
        let postgres = Installation::find(None).expect("one").binary("postgres");
        let directory = tempfile::tempdir().expect("a directory");
        let variables = install(directory.path(), Reserve::AUTO).expect("written");
        fs::write(directory.path().join(FILE), "damaged").expect("written");
        let why = check_loads(&postgres, &variables).expect_err("it is no library");
        assert!(why.contains(FILE), "{why}");
        install(directory.path(), Reserve::AUTO).expect("written");
        assert_eq!(check_loads(&postgres, &variables), Ok(()));
    }

    #[test]
    fn ignored_preload_is_an_error() {
        let postgres = Installation::find(None).expect("one").binary("postgres");
        let directory = tempfile::tempdir().expect("a directory");
        let mut variables = install(directory.path(), Reserve::AUTO).expect("written");
        variables[0].1.clear();
        let why = check_loads(&postgres, &variables).expect_err("nothing was loaded");
        assert!(why.contains("ignores LD_PRELOAD"), "{why}");
        assert_eq!(process_state(std::process::id()), Ok(State::Absent));
    }

    #[test]
    fn a_missing_symbol_is_noticed_before_the_start_and_in_the_process() {
        let directory = tempfile::tempdir().expect("a directory");
        let variables = install(directory.path(), Reserve::AUTO).expect("written");
        let why = check_loads(Path::new("cat"), &variables).expect_err("it is not PostgreSQL");
        assert!(why.contains("does not export MyDatabaseId"), "{why}");

        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read line"]).envs(variables);
        let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut shell = shell.expect("started");
        let output = shell.stdout.as_mut().expect("a pipe");
        std::io::Read::read_exact(output, &mut [0]).expect("it runs");
        assert_eq!(process_state(shell.id()), Ok(State::Loaded));
        shell.wait().expect("exited");
    }
}
