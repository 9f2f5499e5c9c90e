//! Removes the values of settings that are not harmless from every text that may quote them.

use pgha_core::redact;
use pgha_proto::v1;
use serde_json::Value;

/// The current and former values to remove.
#[derive(Debug, Default)]
pub(super) struct Mask(Vec<String>);

impl Mask {
    pub(super) fn of(settings: Option<&v1::SettingsReply>, events: &[v1::Event]) -> Self {
        let values = settings.into_iter().flat_map(|settings| {
            let own = settings.own_parameters.iter().flat_map(|own| &own.values);
            settings.values.iter().chain(own)
        });
        let changes = events.iter().filter_map(|event| event.settings.as_ref());
        let changed = changes.flat_map(|settings| &settings.changes);
        let changed = changed.flat_map(|change| {
            let values = change.from.iter().chain(&change.to);
            values.map(|value| (&change.key, value))
        });
        let all = values.chain(changed);
        let hidden = all.filter(|(key, value)| !redact::is_harmless(key, value));
        let mut hidden = Vec::from_iter(hidden.map(|(_, value)| value.clone()));
        // A value may contain a shorter one.
        hidden.sort_by_key(|value| std::cmp::Reverse(value.len()));
        Self(hidden)
    }

    pub(super) fn text(&self, text: &str) -> String {
        let hidden = self.0.iter();
        hidden.fold(text.to_owned(), |text, value| redact::without(&text, value))
    }

    pub(super) fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(values) => values.iter_mut().for_each(|value| self.json(value)),
            Value::Object(fields) => {
                // The fingerprints of the cluster secrets.
                if let Some(Value::Array(secrets)) = fields.get_mut("secrets") {
                    secrets.fill(redact::REDACTED.into());
                }
                fields.values_mut().for_each(|value| self.json(value));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}
