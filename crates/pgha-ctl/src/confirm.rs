//! Asks for confirmation before a change.

use std::io::{BufRead, IsTerminal, Write};

use crate::error::{CtlError, Result};

/// How a change gets its permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Given on the command line.
    Given,
    /// The user has to be asked on the terminal.
    Ask,
}

impl Permission {
    /// If there is no terminal to ask on, refuses before any member is contacted.
    pub(crate) fn from_flag(yes: bool) -> Result<Self> {
        Self::decide(yes, std::io::stdin().is_terminal())
    }

    /// Asks only on a terminal, for a command that released scripts run without `--yes`.
    pub(crate) fn unless_unattended(yes: bool) -> Self {
        Self::from_flag(yes).unwrap_or(Self::Given)
    }

    fn decide(yes: bool, terminal: bool) -> Result<Self> {
        match (yes, terminal) {
            (true, _) => Ok(Self::Given),
            (false, true) => Ok(Self::Ask),
            (false, false) => Err(CtlError::Usage(
                "this command changes the cluster, but there is no terminal to ask for confirmation; use --yes"
                    .to_owned(),
            )),
        }
    }

    /// Asks, unless the permission was given.
    pub(crate) fn obtain(self, question: &str) -> Result {
        self.obtain_by(question, None)
    }

    /// Asks the user to type a specific word, which cannot be done by habit, unless permission was
    /// given.
    pub(crate) fn obtain_typed(self, question: &str, word: &str) -> Result {
        self.obtain_by(question, Some(word))
    }

    fn obtain_by(self, question: &str, word: Option<&str>) -> Result {
        match self {
            Self::Given => Ok(()),
            Self::Ask => {
                let (mut input, mut out) = (std::io::stdin().lock(), std::io::stderr().lock());
                ask(question, word, &mut input, &mut out)
            }
        }
    }
}

/// Prompts for `word`, or for "yes" if there is none.
fn ask(
    question: &str,
    word: Option<&str>,
    input: &mut impl BufRead,
    out: &mut impl Write,
) -> Result {
    let answers = if word.is_some() { ":" } else { " [y/N]" };
    write!(out, "{question}{answers} ")?;
    out.flush()?;
    let mut answer = String::new();
    input.read_line(&mut answer)?;
    let answer = answer.trim();
    let is_yes = || matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes");
    if word.map_or_else(is_yes, |word| answer == word) {
        return Ok(());
    }
    let why = "not confirmed, nothing was changed; use --yes to skip the prompt";
    Err(CtlError::Usage(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_terminal_only_the_flag_permits() {
        for (yes, terminal, permission) in [
            (true, false, Ok(Permission::Given)),
            (false, true, Ok(Permission::Ask)),
            (false, false, Err(2)),
        ] {
            let decided = Permission::decide(yes, terminal);
            assert_eq!(decided.map_err(|error| error.exit_code()), permission);
        }
    }

    #[test]
    fn only_yes_or_the_exact_word_confirms() {
        for (word, answer, accepted) in [
            (Some("n1"), "n1\n", true),
            (Some("n1"), " n1 ", true),
            (Some("n1"), "y\n", false),
            (Some("n1"), "N1\n", false),
            (Some("n1"), "", false),
            (None, "y\n", true),
            (None, "YES\n", true),
            (None, "\n", false),
            (None, "", false),
            (None, "n\n", false),
            (None, "yo\n", false),
        ] {
            let mut shown = Vec::new();
            let result = ask("Which?", word, &mut answer.as_bytes(), &mut shown);
            let code = result.map_or_else(|error| error.exit_code(), |()| 0);
            assert_eq!(code, if accepted { 0 } else { 2 }, "{answer:?}");
            let prompt: &[u8] = if word.is_some() {
                b"Which?: "
            } else {
                b"Which? [y/N] "
            };
            assert_eq!(shown, prompt);
        }
    }
}
