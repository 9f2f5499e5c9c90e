//! Logs decisions.

use pgha_core::decide::{Decision, Rationale};
use pgha_core::report::{MemberState, state_label};
use pgha_core::{Reason, Severity};
use pgha_runtime::logging::field;
use tracing::Level;

use super::Agent;

impl Agent {
    /// Logs what changed, once.
    pub(super) fn log_decision(&mut self, decision: &Decision) {
        let why = &decision.why;
        let summary = |why: &Rationale| {
            let cluster = why.cluster.as_ref().map(|(reason, _)| *reason);
            (why.role, why.state, why.reason, cluster)
        };
        if self.handled.why.as_ref().map(summary) == Some(summary(why)) {
            return;
        }
        let name = self.context.node.config.name.as_str();
        let reason = why.reason.map(|it| it.sentence().replace("NAME", name));
        let reason = field(reason.as_deref());
        let detail = field(why.detail.as_deref());
        let cluster = field(why.cluster.as_ref().map(|(_, text)| text.as_str()));
        let epoch = self.state.borrow().state.epoch;
        let state = why.state.to_string();
        let state = state_label(&why.role.to_string(), &state);
        macro_rules! log {
            ($level:ident) => {
                tracing::$level!(
                    %epoch, role = %why.role, %state, reason, detail, cluster, "member state changed"
                )
            };
        }
        match level(why) {
            Level::ERROR => log!(error),
            Level::WARN => log!(warn),
            _ => log!(info),
        }
        self.handled.why = Some(why.clone());
    }
}

/// The log level of a decision. Warnings alone must show this member's problems and a cluster
/// without a primary, but not the members' steps in an ordinary failover.
fn level(why: &Rationale) -> Level {
    let of_member = why.reason.map(Reason::severity);
    let of_cluster = why.cluster.as_ref().map(|(reason, _)| reason.severity());
    if why.state == MemberState::Failed {
        Level::ERROR
    } else if of_member >= Some(Severity::Problem) || of_cluster >= Some(Severity::Notice) {
        Level::WARN
    } else {
        Level::INFO
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::report::Role;

    use super::*;

    fn why(state: MemberState, reason: Option<Reason>, cluster: Option<Reason>) -> Rationale {
        Rationale {
            role: Role::None,
            state,
            reason,
            detail: None,
            wants_clone: false,
            wants_restart: false,
            cluster: cluster.map(|reason| (reason, String::new())),
        }
    }

    #[test]
    fn warns_about_problems_and_a_missing_primary() {
        let stopped = MemberState::Stopped;
        assert_eq!(level(&why(MemberState::Failed, None, None)), Level::ERROR);
        for reason in Reason::ALL {
            let (of_member, of_cluster) = match reason.severity() {
                Severity::Normal => (Level::INFO, Level::INFO),
                Severity::Notice => (Level::INFO, Level::WARN),
                Severity::Problem => (Level::WARN, Level::WARN),
            };
            assert_eq!(
                level(&why(stopped, Some(*reason), None)),
                of_member,
                "{reason}"
            );
            assert_eq!(
                level(&why(stopped, None, Some(*reason))),
                of_cluster,
                "{reason}"
            );
        }
    }
}
