//! Finds how far each member is in a secret rotation.

use std::collections::BTreeSet;

use pgha_core::{ClusterState, MemberName};
use pgha_guard::clock;
use pgha_node::context::Joined;
use pgha_tls::{ClusterSecret, Secrets};

use crate::services::operate::OperateService;

/// A step that every member completes before any starts the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RotationStep {
    /// The member also accepts the new secret.
    Accept,
    /// The member authenticates with the new secret, and still accepts the old one.
    Use,
    /// The member accepts only the new secret.
    Drop,
}

impl RotationStep {
    pub(super) const ALL: [Self; 3] = [Self::Accept, Self::Use, Self::Drop];

    pub(super) fn is_done(self, marks: &[String], new: &str) -> bool {
        match self {
            Self::Accept => marks.iter().any(|mark| mark == new),
            Self::Use => marks.first().is_some_and(|mark| mark == new),
            Self::Drop => marks == [new],
        }
    }

    pub(super) fn secrets(self, old: &ClusterSecret, new: &ClusterSecret) -> Secrets {
        match self {
            Self::Accept => Secrets::new(old.clone(), Some(new.clone())),
            Self::Use => Secrets::new(new.clone(), Some(old.clone())),
            Self::Drop => new.clone().into(),
        }
    }

    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Accept => "accepts both the old and the new secret",
            Self::Use => "authenticates with the new secret",
            Self::Drop => "accepts only the new secret",
        }
    }
}

/// The secrets that the members accept.
#[derive(Debug)]
pub(super) struct MemberSecrets {
    /// The fingerprints of each member's secrets, starting with the one that it uses.
    pub(super) members: Vec<(MemberName, Vec<String>)>,
}

/// The state of a secret rotation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RotationStage {
    /// All members have the same single secret.
    Settled,
    /// An earlier call has begun a rotation to the secret with this fingerprint.
    InProgress(String),
    /// Operators are changing the secret files manually.
    Manual(MemberName),
}

impl MemberSecrets {
    pub(super) fn stage(&self, next: Option<&String>) -> RotationStage {
        let settled = |(_, marks): &(MemberName, Vec<String>)| marks.len() == 1;
        let first = self.members.first().map(|(_, marks)| marks);
        if self.members.iter().all(settled)
            && self.members.iter().all(|(_, marks)| Some(marks) == first)
        {
            return RotationStage::Settled;
        }
        let knows = |mark: &String| self.members.iter().any(|(_, marks)| marks.contains(mark));
        if let Some(next) = next.filter(|next| knows(next)) {
            return RotationStage::InProgress(next.clone());
        }
        let two = self.members.iter().find(|member| !settled(member));
        let (name, _) = two.unwrap_or(&self.members[0]);
        RotationStage::Manual(name.clone())
    }
}

/// Collects the secrets of all members not in `without`. The error names a member that does not
/// answer.
pub(super) fn probe_secrets(
    service: &OperateService,
    joined: &Joined,
    state: &ClusterState,
    without: &BTreeSet<MemberName>,
) -> Result<MemberSecrets, String> {
    let context = &service.context;
    let me = &context.node.config.name;
    let received = joined.peers.reports();
    let now = clock::now();
    // This member goes first, so that the new secret is on its disk before it is sent to others.
    let mut members = vec![(me.clone(), context.node.access.fingerprints())];
    let others = state.members.keys();
    for name in others.filter(|name| *name != me && !without.contains(*name)) {
        let report = received.get(name).filter(|received| received.is_alive(now));
        let marks = report.map(|received| received.report.secrets.clone());
        match marks {
            Some(marks) if !marks.is_empty() => members.push((name.clone(), marks)),
            Some(_) => {
                return Err(format!(
                    "{name} has no cluster secret: copy the secret file from {me} to it first"
                ));
            }
            None => {
                return Err(format!(
                    "{name} is unreachable and would be locked out: start it, or exclude it with `--without {name}`"
                ));
            }
        }
    }
    Ok(MemberSecrets { members })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(members: &[(&str, &[&str])]) -> MemberSecrets {
        let members = members.iter().map(|(name, marks)| {
            let marks = marks.iter().map(|mark| (*mark).to_owned()).collect();
            (MemberName::from(*name), marks)
        });
        MemberSecrets {
            members: members.collect(),
        }
    }

    #[test]
    fn an_interrupted_rotation_resumes() {
        let new = "new".to_owned();
        let begun = RotationStage::InProgress(new.clone());
        for (n1, n2) in [
            (&["old", "new"][..], &["old"][..]),
            (&["old", "new"], &["old", "new"]),
            (&["new", "old"], &["old", "new"]),
            (&["new", "old"], &["new"]),
        ] {
            let found = of(&[("n1", n1), ("n2", n2)]);
            assert_eq!(found.stage(Some(&new)), begun, "{found:?}");
            let manual = found.stage(Some(&"older".to_owned()));
            assert!(matches!(manual, RotationStage::Manual(_)), "{manual:?}");
        }
        let settled = of(&[("n1", &["new"]), ("n2", &["new"])]);
        assert_eq!(settled.stage(Some(&new)), RotationStage::Settled);
    }

    #[test]
    fn a_step_is_done_by_what_a_member_accepts() {
        let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
        for (at, step) in RotationStep::ALL.into_iter().enumerate() {
            let marks = step.secrets(&old, &new).fingerprints();
            for (other, checked) in RotationStep::ALL.into_iter().enumerate() {
                let is_done = checked.is_done(&marks, &new.fingerprint());
                assert_eq!(is_done, other <= at, "{step:?} {checked:?}");
            }
        }
    }
}
