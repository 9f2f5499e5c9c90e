//! A member's effective PostgreSQL parameters, and the values that pgha reverted because no
//! PostgreSQL started with them.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::MemberName;
use crate::operation::Change;
use crate::settings::{MEMBER_PREFIX, PARAMETER_PREFIX, ROLE_PREFIX, SettingsChange, ValueChange};

impl ClusterState {
    /// The parameters that this member has by its name or its role, with their keys. It has the
    /// role of a primary from the opening of its gate until another one opens: a promotion must not
    /// wait for a reload.
    pub fn scoped_parameters(&self, member: &MemberName) -> BTreeMap<String, (&String, &String)> {
        let last = self.last_primary.as_ref();
        let role = if last.is_some_and(|last| last.node == *member) {
            "primary"
        } else {
            "replica"
        };
        let mut given = self.settings.scoped_to(&format!("{ROLE_PREFIX}{role}."));
        given.extend(
            self.settings
                .scoped_to(&format!("{MEMBER_PREFIX}{member}.")),
        );
        given
    }

    /// The setting by which the cluster gives this member a parameter, and its value.
    pub fn parameter_of(&self, member: &MemberName, name: &str) -> Option<(String, String)> {
        if let Some((key, value)) = self.scoped_parameters(member).remove(name) {
            return Some((key.clone(), value.clone()));
        }
        let value = self.settings.postgres_parameters.get(name)?;
        Some((format!("{PARAMETER_PREFIX}{name}"), value.clone()))
    }
}

impl ClusterState {
    /// The changes of settings that are remembered, newest first.
    fn settings_changes(&self) -> impl Iterator<Item = &SettingsChange> {
        let newest_first = self.events.iter().rev();
        newest_first.filter_map(|event| match &event.operation.change {
            Change::Settings(change) => Some(change.as_ref()),
            _ => None,
        })
    }

    /// What pgha has reverted since an operator last changed settings, newest first.
    pub fn reverted_settings(&self) -> impl Iterator<Item = (&String, &ValueChange)> {
        let by_pgha =
            |change: &&SettingsChange| change.summary.values().any(|summary| summary.why.is_some());
        self.settings_changes()
            .take_while(by_pgha)
            .flat_map(|change| &change.summary)
    }

    /// Whether pgha reverted this value before. It does so only once, because an operator who sets
    /// the value again insists on it.
    pub(crate) fn was_reverted(&self, key: &str, value: &str) -> bool {
        let mut summary = self
            .settings_changes()
            .filter_map(|change| change.summary.get(key));
        summary.any(|summary| summary.why.is_some() && summary.from.as_deref() == Some(value))
    }

    /// Whether the setting had this value at some time, as far as changes are remembered.
    pub(crate) fn had_value(&self, key: &str, value: &str) -> bool {
        let mut summary = self
            .settings_changes()
            .filter_map(|change| change.summary.get(key));
        summary.any(|summary| summary.from.as_deref() == Some(value))
    }

    /// The setting's value before this one, unless that was reverted too.
    pub(crate) fn value_before(&self, key: &str, value: &str) -> Option<&str> {
        let summary = self
            .settings_changes()
            .filter_map(|change| change.summary.get(key));
        let before = summary
            .filter(|summary| summary.to.as_deref() == Some(value))
            .find_map(|summary| summary.from.as_deref())?;
        (before != value && !self.was_reverted(key, before)).then_some(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;
    use crate::state::LastPrimary;

    fn value_of(state: &ClusterState, member: &str, name: &str) -> Option<String> {
        let given = state.parameter_of(&member.into(), name);
        given.map(|(_, value)| value)
    }

    #[test]
    fn member_overrides_role_and_role_overrides_cluster() {
        let mut state = ClusterState {
            last_primary: Some(LastPrimary {
                node: "n1".into(),
                epoch: Epoch(1),
            }),
            ..ClusterState::default()
        };
        for (key, value) in [
            ("postgres.parameters.work_mem", "1MB"),
            ("postgres.role.replica.Work_Mem", "2MB"),
            ("postgres.member.n2.work_mem", "3MB"),
            ("postgres.role.primary.auto_explain.log_min_duration", "1s"),
            (
                "postgres.member.db.example.org.auto_explain.log_level",
                "log",
            ),
        ] {
            state.settings.set(key, value).expect(key);
        }
        assert_eq!(value_of(&state, "n1", "work_mem").as_deref(), Some("1MB"));
        assert_eq!(value_of(&state, "n2", "work_mem").as_deref(), Some("3MB"));
        assert_eq!(value_of(&state, "n3", "work_mem").as_deref(), Some("2MB"));
        let name = "auto_explain.log_min_duration";
        assert_eq!(value_of(&state, "n1", name).as_deref(), Some("1s"));
        assert_eq!(value_of(&state, "n2", name), None);
        let name = "auto_explain.log_level";
        assert_eq!(
            value_of(&state, "db.example.org", name).as_deref(),
            Some("log")
        );
        for key in state.settings.values().keys() {
            state.settings.unset(key).expect(key);
        }
        assert!(state.settings.scoped_parameters.is_empty());
    }
}
