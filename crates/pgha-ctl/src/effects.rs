//! What the running command has changed so far. `refused` promises that nothing was, so a later
//! refusal has to become a failure.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use pgha_proto::OPERATION_HEADER;
use tonic::metadata::MetadataMap;

use crate::error::CtlError;

/// Shared by the copies of a session.
#[derive(Clone, Debug, Default)]
pub(crate) struct Effects {
    operation: Rc<RefCell<Option<String>>>,
    done: Rc<RefCell<Vec<String>>>,
    /// Whether the latest operation has succeeded, so that a later error is not its outcome.
    has_succeeded: Rc<Cell<bool>>,
}

impl Effects {
    /// The id of the command's latest operation.
    pub(crate) fn operation(&self) -> Option<String> {
        self.operation.borrow().clone()
    }

    /// Notes the id of an operation. `None` before a request whose id is not known yet.
    pub(crate) fn set_operation(&self, id: Option<String>) {
        self.operation.replace(id);
        self.set_succeeded(false);
    }

    /// Notes the operation that a reply or refusal names.
    pub(crate) fn read_operation(&self, metadata: &MetadataMap) {
        if let Some(id) = metadata
            .get(OPERATION_HEADER)
            .and_then(|id| id.to_str().ok())
        {
            self.set_operation(Some(id.to_owned()));
        }
    }

    /// Notes a change that was made.
    pub(crate) fn add(&self, text: &str) {
        self.done.borrow_mut().push(text.to_owned());
        self.set_succeeded(true);
    }

    pub(crate) fn set_succeeded(&self, has_succeeded: bool) {
        self.has_succeeded.set(has_succeeded);
    }

    /// Completes the error that ends the command.
    pub(crate) fn explain(&self, error: CtlError) -> CtlError {
        if self.has_succeeded.get() {
            self.set_operation(None);
        }
        let done = self.done.borrow().join("; ");
        match (error, self.operation()) {
            (CtlError::OutcomeUnknown(why), Some(id)) => CtlError::StoppedWaiting { why, id },
            (error, _) if done.is_empty() => error,
            (error @ CtlError::Unreachable(_), _) => {
                CtlError::OutcomeUnknown(format!("{error}; already done: {done}"))
            }
            (error, _) => match error.to_refusal("").filter(|it| it.outcome != "unknown") {
                Some(refusal) => CtlError::FailedWithReason {
                    reason: refusal.reason,
                    text: format!("{error}; already done: {done}"),
                },
                None => error,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_does_not_name_an_operation_that_succeeded() {
        let effects = Effects::default();
        let named = || {
            let _ = effects.explain(CtlError::Refused("no primary".to_owned()));
            effects.operation()
        };
        effects.set_operation(Some("first".to_owned()));
        effects.add("the roles were changed");
        assert_eq!(named(), None);
        effects.set_operation(Some("second".to_owned()));
        assert_eq!(named().as_deref(), Some("second"));
    }

    #[test]
    fn a_refusal_after_a_change_is_a_failure() {
        let effects = Effects::default();
        let result = || {
            let refused = CtlError::RefusedWithReason {
                reason: "unreachable".to_owned(),
                text: "n3 is unreachable".to_owned(),
            };
            effects
                .explain(refused)
                .to_refusal("status")
                .expect("a result")
        };
        assert_eq!(result().outcome, "refused");
        effects.add("n2 was restarted");
        assert_eq!(
            (result().outcome, result().reason.as_str()),
            ("failed", "unreachable")
        );
        assert!(result().text.contains("already done: n2 was restarted"));
    }
}
