//! The query parameters of a health check, with Patroni's names.

use std::collections::BTreeMap;

use axum::extract::{FromRequestParts, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use pgha_core::report::MemberState;
use pgha_proto::json::patroni::Tags;

const INVALID_LAG: &str =
    "invalid lag: expected a number of bytes, or a size with a unit such as 16MB";

/// What a caller requires of a replica besides its role. Other parameters are ignored, as in
/// Patroni.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CheckQuery {
    /// The maximum lag in bytes.
    pub(super) lag: Option<u64>,
    /// Whether to use the receive lag instead of the replay lag.
    pub(super) counts_received: bool,
    replication_state: Option<String>,
    tags: BTreeMap<String, String>,
}

impl CheckQuery {
    fn parse(query: Vec<(String, String)>) -> Result<Self, &'static str> {
        let mut wanted = Self::default();
        let given = query.into_iter().filter(|(_, value)| !value.is_empty());
        // The first occurrence of a parameter wins.
        for (name, value) in given.rev() {
            match (name.as_str(), name.strip_prefix("tag_")) {
                ("lag", _) => wanted.lag = Some(parse_size(&value).ok_or(INVALID_LAG)?),
                ("mode", _) => wanted.counts_received = value == "write",
                ("replication_state", _) => wanted.replication_state = Some(value),
                (_, Some(tag)) => _ = wanted.tags.insert(tag.to_owned(), value),
                (_, None) => {}
            }
        }
        Ok(wanted)
    }

    /// Whether the member has every requested tag with the requested value, in Patroni's spelling.
    pub(super) fn matches_tags(&self, tags: &Tags) -> bool {
        let mut wanted = self.tags.iter();
        wanted.all(|(name, value)| tags.get(name).is_some_and(|tag| tag.to_string() == *value))
    }

    pub(super) fn matches_state(&self, state: MemberState) -> bool {
        let is_it = |wanted: &String| wanted == "streaming" && state == MemberState::Streaming;
        self.replication_state.as_ref().is_none_or(is_it)
    }
}

/// Parses a size with a lenient unit. Load balancer configurations contain both `10mb` and `1M`.
fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let factor = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    let number: f64 = number.parse().ok()?;
    Some((number * (1_u64 << factor) as f64) as u64)
}

impl<S: Send + Sync> FromRequestParts<S> for CheckQuery {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        let query = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await;
        let query = query.map_or_else(|_| Vec::new(), |Query(query)| query);
        Self::parse(query).map_err(|why| (StatusCode::BAD_REQUEST, why))
    }
}

#[cfg(test)]
mod tests {
    use pgha_proto::json::patroni::tags;

    use super::*;

    fn parse_query(query: &str) -> Result<CheckQuery, &'static str> {
        let uri = format!("http://member/replica?{query}");
        let query = Query::try_from_uri(&uri.parse().expect("a URI")).expect("pairs");
        CheckQuery::parse(query.0)
    }

    #[test]
    fn tag_filters_use_patroni_names() {
        let shown = [
            ("site", "east"),
            ("no_load_balance", "true"),
            ("priority", "7"),
        ];
        let shown = shown.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let tags = tags(&shown.into());
        for (query, fits) in [
            ("", true),
            ("lag=1MB", true),
            ("tag_site=east", true),
            ("tag_site=east&tag_failover_priority=7&lag=1MB", true),
            ("tag_noloadbalance=true", true),
            ("tag_site=west", false),
            ("tag_site=east&tag_rack=1", false),
            // Patroni ignores a parameter without a value, and uses the first of several.
            ("tag_site=", true),
            ("tag_site=west&tag_site=east", false),
        ] {
            let wanted = parse_query(query).expect(query);
            assert_eq!(wanted.matches_tags(&tags), fits, "{query}");
        }
    }

    #[test]
    fn sizes_accept_common_unit_spellings() {
        for (text, expected) in [
            ("16777216", 16 << 20),
            ("16MB", 16 << 20),
            ("16MiB", 16 << 20),
            ("10mb", 10 << 20),
            ("1M", 1 << 20),
            ("1g", 1 << 30),
            ("64%20kB", 64 << 10),
            ("1.5GB", 3 << 29),
            ("100b", 100),
        ] {
            let wanted = parse_query(&format!("lag={text}")).expect(text);
            assert_eq!(wanted.lag, Some(expected), "{text}");
        }
        for wrong in ["much", "-1", "1XB", "MB", "."] {
            assert_eq!(
                parse_query(&format!("lag={wrong}")),
                Err(INVALID_LAG),
                "{wrong}"
            );
        }
        assert_eq!(parse_query("lag="), Ok(CheckQuery::default()));
    }

    #[test]
    fn the_replication_state_filter_uses_patroni_values() {
        let fits = |query, state| parse_query(query).expect("fine").matches_state(state);
        assert!(fits("", MemberState::Fenced));
        assert!(fits("replication_state=streaming", MemberState::Streaming));
        assert!(!fits("replication_state=streaming", MemberState::Starting));
        let archive = "replication_state=in+archive+recovery";
        assert!(!fits(archive, MemberState::Streaming));
    }
}
