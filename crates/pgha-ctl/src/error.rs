//! How a command fails, and the exit code that shows it to scripts.

use std::io;

use pgha_proto::json::outcome::Refusal;

use crate::endpoint::Endpoint;

/// The result of a command or of one of its steps.
pub(crate) type Result<T = (), E = CtlError> = std::result::Result<T, E>;

/// The exit code for success.
pub(crate) const EXIT_DONE: u8 = 0;

/// A command's error, split by exit code, which is what scripts act on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CtlError {
    /// The cluster refused, or tried and failed.
    #[error("{0}")]
    Refused(String),
    /// The cluster refused, with a machine-readable reason code.
    #[error("{text}")]
    RefusedWithReason {
        /// The reason code, as listed in docs/reference/pgha-ctl.md.
        reason: String,
        /// The member's message.
        text: String,
    },
    /// The cluster started the operation but did not complete it.
    #[error("{0}")]
    Failed(String),
    /// The same, with a machine-readable reason code.
    #[error("{text}")]
    FailedWithReason { reason: String, text: String },
    /// The client gave up on an operation that the cluster may still run.
    #[error("{why}; the outcome is unknown: see `pgha-ctl operations follow {id}`")]
    StoppedWaiting { why: String, id: String },
    /// A missing argument or confirmation.
    #[error("{0}")]
    Usage(String),
    /// No endpoint answered.
    #[error("no endpoint is reachable: {}; specify a running member with --endpoint HOST:PORT or \
             PGHA_ENDPOINTS", list_failures(.0))]
    Unreachable(Vec<(Endpoint, String)>),
    /// The change was submitted and may or may not have happened.
    #[error(
        "{0}; the outcome is unknown: check `pgha-ctl status` and `pgha-ctl history` before retrying"
    )]
    OutcomeUnknown(String),
    /// The timeout expired before the cluster reached the wanted state.
    #[error("timed out: {0}; see `pgha-ctl status`, or increase --timeout")]
    TimedOut(String),
    /// The problem was already printed; only the exit code remains.
    #[error("")]
    Reported(u8),
    /// Standard output cannot be written to. A closed pipe is no failure.
    #[error(
        "could not write to standard output: {0}; redirect it elsewhere, for example `pgha-ctl status >FILE`"
    )]
    Output(#[from] io::Error),
}

impl CtlError {
    /// The documented exit code.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => EXIT_DONE,
            Self::Reported(code) => *code,
            Self::Refused(_)
            | Self::RefusedWithReason { .. }
            | Self::Failed(_)
            | Self::FailedWithReason { .. }
            | Self::Output(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
            Self::OutcomeUnknown(_) | Self::StoppedWaiting { .. } | Self::TimedOut(_) => 4,
        }
    }

    /// Returns the machine-readable result of a failed operation. `None` if it was already printed,
    /// or stdout is unusable.
    pub(crate) fn to_refusal(&self, hint_command: &str) -> Option<Refusal> {
        let (outcome, reason) = match self {
            Self::Reported(_) | Self::Output(_) => return None,
            Self::Refused(_) => ("refused", "not_possible"),
            Self::RefusedWithReason { reason, .. } => ("refused", reason.as_str()),
            Self::Usage(_) => ("refused", "usage"),
            Self::Unreachable(_) => ("refused", "no_endpoint"),
            Self::Failed(_) => ("failed", "failed"),
            Self::FailedWithReason { reason, .. } => ("failed", reason.as_str()),
            Self::OutcomeUnknown(_) | Self::StoppedWaiting { .. } | Self::TimedOut(_) => {
                ("unknown", "timed_out")
            }
        };
        Some(Refusal {
            outcome,
            reason: reason.to_owned(),
            text: with_hint(self, hint_command),
        })
    }
}

/// Returns the error message, adding a hint if the member's text has none.
pub(crate) fn with_hint(error: &CtlError, hint_command: &str) -> String {
    let text = error.to_string();
    let has_hint = text.contains('`') || text.contains("--");
    match error {
        CtlError::Refused(_)
        | CtlError::RefusedWithReason { .. }
        | CtlError::Failed(_)
        | CtlError::FailedWithReason { .. }
            if !has_hint =>
        {
            format!("{text}; see `pgha-ctl {hint_command}`")
        }
        CtlError::Usage(_) if !has_hint => format!("{text}; see `pgha-ctl --help`"),
        _ => text,
    }
}

fn list_failures(failures: &[(Endpoint, String)]) -> String {
    let each = failures
        .iter()
        .map(|(endpoint, why)| format!("{endpoint} ({why})"));
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_a_hint() {
        let text = || "n1 lags by 20 MiB".to_owned();
        let full = io::Error::other("no space");
        let errors = [
            CtlError::Refused(text()),
            CtlError::Failed(text()),
            CtlError::Usage(text()),
            CtlError::Unreachable(Vec::new()),
            CtlError::OutcomeUnknown(text()),
            CtlError::TimedOut(text()),
            CtlError::Output(full),
        ];
        for error in errors {
            let message = with_hint(&error, "status");
            assert!(
                message.contains('`') || message.contains("--endpoint"),
                "{message}"
            );
        }
        let named = CtlError::Refused("no secret: see `pgha secret new`".to_owned());
        assert_eq!(with_hint(&named, "status"), named.to_string());
    }
}
