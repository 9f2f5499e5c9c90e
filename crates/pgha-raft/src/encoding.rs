//! The replicated state as bytes: in snapshots, on disk and between members.
//!
//! At the first feature level the state is the JSON object of release 0.1.0. Higher levels prefix
//! their number: `[2,{...}]`. Release 0.1.0 rejects such an array with a one-line error, whereas it
//! would accept a bare object and drop unknown fields.

use pgha_core::{ClusterState, Level};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// Why a state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A newer version of pgha wrote the state.
    #[error(transparent)]
    Outdated(#[from] Outdated),
    /// Not a state, or the state of a version that does not write its level.
    #[error("{0}")]
    Content(#[from] serde_json::Error),
}

/// The cluster's feature level is higher than this binary supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {level}, but this binary (pgha {}) only supports up to level \
     {}: install the version that the other members run, or a later one",
    env!("CARGO_PKG_VERSION"),
    Level::KNOWN
)]
pub struct Outdated {
    /// The cluster's level.
    pub level: Level,
}

impl Outdated {
    /// Fails if this binary does not support the level.
    pub(crate) fn check(level: Level) -> Result<(), Self> {
        if level > Level::KNOWN {
            return Err(Self { level });
        }
        Ok(())
    }
}

pub(crate) fn encode(state: &ClusterState) -> Result<Vec<u8>, serde_json::Error> {
    if state.level.is_first() {
        serde_json::to_vec(state)
    } else {
        serde_json::to_vec(&(state.level, state))
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<ClusterState, StateError> {
    if bytes.trim_ascii_start().first() != Some(&b'[') {
        return Ok(serde_json::from_slice(bytes)?);
    }
    // Read the level first: the state of a newer level may have any shape.
    let LevelPrefix(level, IgnoredAny) = serde_json::from_slice(bytes)?;
    Outdated::check(level)?;
    let (_, state): (Level, ClusterState) = serde_json::from_slice(bytes)?;
    Ok(state)
}

#[derive(Deserialize)]
struct LevelPrefix(Level, IgnoredAny);

#[cfg(test)]
mod tests {
    use super::*;

    fn state(level: Level) -> ClusterState {
        ClusterState {
            cluster: "main".to_owned(),
            level,
            ..ClusterState::default()
        }
    }

    #[test]
    fn first_level_uses_first_release_format() {
        let bytes = encode(&state(Level::V0_1)).unwrap();
        let text = String::from_utf8(bytes.clone()).unwrap();
        assert!(text.starts_with(r#"{"cluster":"main""#) && !text.contains("level"));
        assert_eq!(decode(&bytes).unwrap(), state(Level::V0_1));
    }

    #[test]
    fn first_release_rejects_higher_levels() {
        let bytes = encode(&state(Level::KNOWN)).unwrap();
        assert_eq!(decode(&bytes).unwrap(), state(Level::KNOWN));
        // The way release 0.1.0 reads it.
        let error = serde_json::from_slice::<ClusterState>(&bytes).unwrap_err();
        assert!(error.to_string().contains("expected a string"), "{error}");
    }

    #[test]
    fn newer_level_is_rejected_whatever_its_shape() {
        for rest in [r#"{"cluster":{"name":"main"}}"#, "7", r#"[1,"x"]"#] {
            let bytes = format!("[{},{rest}]", Level::KNOWN.0 + 1);
            let error = decode(bytes.as_bytes()).unwrap_err();
            assert!(matches!(error, StateError::Outdated(_)), "{error}");
            assert!(error.to_string().contains("install the version"));
        }
        assert!(matches!(decode(b"[2"), Err(StateError::Content(_))));
    }
}
