//! Verifies that the running PostgreSQL has loaded the reserve library.

use std::path::Path;

use pgha_core::report::{Facts, Finding};
use pgha_data::postmaster::running_postmaster;
use pgha_node::context::Node;
use pgha_reserve::State;

/// The state of the library in the last postmaster that was inspected, by its process id. It cannot
/// change while that runs.
#[derive(Default)]
pub(crate) struct Preload(Option<(u32, State)>);

impl Preload {
    /// Adds the result to `facts`, with a warning if the library's state does not match the
    /// configuration.
    pub(crate) fn report(&mut self, node: &Node, facts: &mut Facts) {
        let Some(server) = &node.server else {
            return;
        };
        let state = self.inspect(&server.layout.data_dir);
        if state.is_err() && !node.is_serving() {
            return;
        }
        facts.is_preloaded = state == Ok(State::Active);
        let restart = format!("`pgha-ctl restart {}`", node.config.name);
        let is_wanted = node.config.reserve.is_some();
        let warning = warning(&state, is_wanted, server.reserve_library_error(), &restart);
        let named = warning.map(|warning| ("disk.reserve".to_owned(), warning));
        facts.warnings.extend(named);
    }

    fn inspect(&mut self, data_dir: &Path) -> Result<State, String> {
        let postmaster =
            || running_postmaster(data_dir).ok_or("could not read the postmaster's entry in /proc");
        let known = self.0.take();
        let pid = postmaster()?;
        let state = match known {
            Some((of, state)) if of == pid => state,
            _ => {
                let state = pgha_reserve::process_state(pid)?;
                // A postmaster that has exited meanwhile has no mappings.
                postmaster()?;
                state
            }
        };
        self.0 = Some((pid, state));
        Ok(state)
    }
}

fn warning(
    state: &Result<State, String>,
    is_wanted: bool,
    load_error: Option<String>,
    restart: &str,
) -> Option<Finding> {
    const RISK: &str = "so tables can use up the reserve, and a full disk may stop PostgreSQL";
    const OFF: &str = "`disk.reserve: 0` turns the library off";
    let (text, hint) = match (state, is_wanted) {
        (Ok(State::Active), true) | (Ok(State::Absent) | Err(_), false) => return None,
        (Ok(_), false) => (
            "is still loaded, although disk.reserve is 0".to_owned(),
            format!("run {restart}"),
        ),
        (Ok(State::Loaded), true) => (
            "is loaded, but inactive or from an earlier release".to_owned(),
            format!("run {restart}; {OFF}"),
        ),
        (Ok(State::Absent), true) => {
            let cause = load_error.map(|error| format!(": {error}"));
            (
                format!("is not loaded, {RISK}{}", cause.unwrap_or_default()),
                format!(
                    "check that data_dir has no space or colon in its path and is not mounted noexec, and that `postgres` has no file \
                     capabilities, then run {restart}; {OFF}"
                ),
            )
        }
        (Err(error), true) => (
            format!("could not be verified: {error}"),
            format!(
                "check that `postgres` has no file capabilities and no SELinux transition; {OFF}"
            ),
        ),
    };
    let text = format!("pgha's LD_PRELOAD library for PostgreSQL {text}");
    Some(Finding { text, hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verified_library_passes_where_one_is_configured() {
        let states = [
            Ok(State::Active),
            Ok(State::Loaded),
            Ok(State::Absent),
            Err("permission denied".to_owned()),
        ];
        let warns = |is_wanted| {
            let states = states.each_ref();
            states.map(|state| warning(state, is_wanted, None, "restart").is_some())
        };
        assert_eq!(warns(true), [false, true, true, true]);
        assert_eq!(warns(false), [true, true, false, false]);
    }
}
