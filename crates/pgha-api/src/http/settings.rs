//! The settings of the whole cluster as the HTTP port shows them: without a token every host that
//! reaches it can read them.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use pgha_core::{ClusterState, redact};
use pgha_proto::json::patroni::{Configuration, Postgresql};

use super::HttpState;

/// `GET /config`. Like Patroni, returns 502 until there is a cluster.
pub(super) async fn settings(
    State(http): State<HttpState>,
) -> Result<Json<Configuration>, StatusCode> {
    let joined = http.node.joined().ok_or(StatusCode::BAD_GATEWAY)?;
    let view = joined.raft.state().borrow().clone();
    if !view.state.is_created() {
        return Err(StatusCode::BAD_GATEWAY);
    }
    Ok(Json(configuration(&view.state)))
}

fn configuration(state: &ClusterState) -> Configuration {
    let settings = &state.settings;
    let mut parameters = settings.postgres_parameters.clone();
    redact::all(&mut parameters);
    Configuration {
        ttl: settings.lease_ms.div_ceil(1000),
        maximum_lag_on_failover: settings.max_lag_on_failover,
        pause: state.paused,
        postgresql: Postgresql {
            use_pg_rewind: true,
            use_slots: settings.use_slots,
            parameters,
        },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_use_patroni_names() {
        let mut state = ClusterState::default();
        let parameters = &mut state.settings.postgres_parameters;
        parameters.insert("work_mem".to_owned(), "64MB".to_owned());
        parameters.insert("archive_command".to_owned(), "curl -u a:b".to_owned());
        let expected = json!({
            "ttl": 2, "maximum_lag_on_failover": 16 << 20,
            "postgresql": {
                "use_pg_rewind": true, "use_slots": true, "parameters": {"archive_command": "<redacted>", "work_mem": "64MB"},
            },
        });
        let actual = serde_json::to_value(configuration(&state)).expect("written");
        assert_eq!(actual, expected);
    }
}
