//! Splits a command that does not fit into one Raft entry, and joins its parts again.
//!
//! Entries stay small, so that a failover never waits behind a large one. A command takes effect
//! with its last part, whole or not at all (P24).

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::command::Part;
use crate::{Command, Level, Refusal, Secret};

/// The maximum size of an entry's command as JSON. Store records may be four times as large, so
/// that an entry accepted by one version fits the records of another.
pub const ENTRY_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a command in parts.
pub const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Quoting JSON at most doubles its size. The rest is for the other fields of a [`Part`].
const PART_BYTES_MAX: usize = ENTRY_BYTES_MAX / 2 - 128;

/// A command cannot be written to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command is too large: {bytes} bytes, maximum {max} at feature level {level}")]
pub struct TooLarge {
    bytes: usize,
    max: usize,
    level: Level,
}

impl Command {
    /// The entries that carry this command in a cluster at `level`, to be committed in order.
    pub fn into_entries(self, level: Level) -> Result<Vec<Self>, TooLarge> {
        let json = Secret::new(serde_json::to_string(&self).expect("maps have plain keys"));
        let mut rest = json.expose();
        let bytes = rest.len();
        let max = match level >= Level::V0_7 {
            true => COMMAND_BYTES_MAX,
            false => ENTRY_BYTES_MAX,
        };
        if bytes > max {
            return Err(TooLarge { bytes, max, level });
        }
        if bytes <= ENTRY_BYTES_MAX {
            return Ok(vec![self]);
        }
        let digest = u64::from_be_bytes(Sha256::digest(rest).as_chunks().0[0]);
        let mut texts = Vec::new();
        while !rest.is_empty() {
            let end = (0..=PART_BYTES_MAX).rfind(|end| rest.is_char_boundary(*end));
            let (text, after) = rest.split_at(end.unwrap_or(rest.len()));
            texts.push(Secret::new(text.to_owned()));
            rest = after;
        }
        let count = texts.len();
        let part = |(number, text)| {
            Self::Part(Part {
                digest,
                number,
                count,
                text,
            })
        };
        Ok(texts.into_iter().enumerate().map(part).collect())
    }
}

/// The parts so far of the command that began last. The next such command replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialCommand {
    digest: u64,
    texts: Vec<SharedText>,
}

/// The state is cloned after each entry, which must not copy all earlier parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Secret", into = "Secret")]
struct SharedText(Arc<Secret>);

impl From<Secret> for SharedText {
    fn from(text: Secret) -> Self {
        Self(Arc::new(text))
    }
}

impl From<SharedText> for Secret {
    fn from(text: SharedText) -> Self {
        Arc::unwrap_or_clone(text.0)
    }
}

impl PartialCommand {
    pub(crate) fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Adds a part. Returns the command if that completes it.
    pub(crate) fn add(&mut self, part: &Part) -> Result<Option<Command>, Refusal> {
        if part.number == 0 {
            self.digest = part.digest;
            self.texts.clear();
        }
        if (part.digest, part.number) != (self.digest, self.texts.len()) {
            let text = "another large change was started at the same time: try again";
            return Err(Refusal::Conflict(text.to_owned()));
        }
        self.texts.push(part.text.clone().into());
        if self.texts.len() < part.count {
            return Ok(None);
        }
        let texts = std::mem::take(self).texts;
        let json = Secret::new(texts.iter().map(|it| it.0.expose()).collect());
        let command = serde_json::from_str(json.expose());
        command.map_err(|_| Refusal::Conflict("the parts do not form a command".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{ClusterState, Settings};

    fn set(value: &str) -> Command {
        let mut changed = Settings::default();
        let parameters = &mut changed.postgres_parameters;
        parameters.insert("a.b".to_owned(), value.to_owned());
        Command::ChangeSettings(Settings::default().resolved(&changed))
    }

    #[test]
    fn older_members_get_no_parts() {
        let refused = set(&"x".repeat(ENTRY_BYTES_MAX)).into_entries(Level::V0_6);
        assert!(refused.is_err_and(|error| error.max == ENTRY_BYTES_MAX));
        assert_eq!(set("x").into_entries(Level::V0_6), Ok(vec![set("x")]));
    }

    /// Every order in which two proposals can meet, with a restart from a snapshot at each entry.
    #[test]
    fn concurrent_commands_apply_whole_or_not_at_all() {
        let values = ["a", "b"].map(|it| it.repeat(ENTRY_BYTES_MAX / 2));
        let entries = |value: &String| set(value).into_entries(Level::V0_7).unwrap();
        let entries = values.each_ref().map(entries);
        let (count, mut applied) = (entries[0].len(), 0);
        for order in (0..1_usize << (2 * count)).filter(|it| it.count_ones() as usize == count) {
            let mut next = entries.each_ref().map(|it| it.iter());
            let (mut state, mut last) = (ClusterState::default(), [Ok(()), Ok(())]);
            for step in 0..2 * count {
                let which = order >> step & 1;
                last[which] = state.apply(step as u64, next[which].next().unwrap());
                state = serde_json::from_value(serde_json::to_value(state).unwrap()).unwrap();
            }
            let confirmed = last.iter().position(Result::is_ok);
            assert_eq!(
                state.settings.postgres_parameters.get("a.b"),
                confirmed.map(|which| &values[which]),
                "{order:b}"
            );
            applied += state.settings.version;
        }
        assert!(applied > 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn any_text_arrives_in_entries_that_fit(word in "[\"\\\\\u{1}xé𝄞]{1,5}", times in 1..9000_usize) {
            let (value, mut state) = (word.repeat(times), ClusterState::default());
            for entry in set(&value).into_entries(Level::V0_7).unwrap() {
                prop_assert_eq!(state.settings.version, 0);
                prop_assert!(serde_json::to_vec(&entry).unwrap().len() <= ENTRY_BYTES_MAX);
                prop_assert_eq!(state.apply(1, &entry), Ok(()));
            }
            prop_assert!(state.settings.postgres_parameters["a.b"] == value);
            prop_assert!(state.partial_command.is_empty());
        }
    }
}
