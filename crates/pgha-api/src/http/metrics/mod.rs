//! The `/metrics` endpoint, in the Prometheus text format.

pub(super) mod cached;
mod cluster;
mod findings;
mod member;
mod postgres;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use pgha_proxy::Stats;
use prometheus::core::Collector as _;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{TEXT_FORMAT, TextEncoder};

use super::HttpState;
use cluster::cluster_metrics;
use member::{
    backup_metrics, client_metrics, disk_metrics, member_metrics, pool_metrics, proxy_metrics,
};
use postgres::postgres_metrics;

pub(super) use findings::Prober;
pub(super) use postgres::{PostgresStatistics, statistics};

pub(super) async fn metrics(State(http): State<HttpState>) -> Response {
    let postgresql = match &http.statistics {
        Some(statistics) => postgres_metrics(statistics).await,
        None => Vec::new(),
    };
    let mut families = families(&http);
    families.push(findings::findings_metric(&http.monitor, &http.prober).await);
    families.extend(postgresql);
    // The library refuses a metric that has no value now.
    families.retain(|family| !family.get_metric().is_empty());
    encode_response(&families)
}

/// A response with only the proxy's counters, for a standalone proxy.
pub fn proxy_metrics_response(stats: &Stats) -> Response {
    encode_response(&proxy_metrics(stats).collect::<Vec<_>>())
}

/// The response to a scrape of these metrics.
pub fn encode_response(families: &[MetricFamily]) -> Response {
    match TextEncoder::new().encode_to_string(families) {
        Ok(text) => ([(header::CONTENT_TYPE, TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn families(http: &HttpState) -> Vec<MetricFamily> {
    let mut families = member_metrics(http);
    families.extend(
        http.node
            .joined()
            .into_iter()
            .flat_map(|joined| cluster_metrics(joined, &http.node.config.name)),
    );
    families.push(client_metrics(http));
    families.extend(pool_metrics(http));
    families.extend(disk_metrics(http));
    families.extend(
        pgha_health::metrics::read(&http.monitor)
            .iter()
            .map(|metric| {
                let kind = match metric.name.ends_with("_total") {
                    true => MetricType::COUNTER,
                    false => MetricType::GAUGE,
                };
                family(metric.name, metric.help, kind, metric.value)
            }),
    );
    families.extend(backup_metrics(http));
    families.extend(proxy_metrics(&http.stats));
    families.extend(http.holder.renewal_times.collect());
    families.extend(http.holder.gap_times.collect());
    families
}

/// Values of the labels, and the value of the metric.
type Sample = (Vec<String>, f64);

fn gauge(name: &str, help: &str, value: u64) -> MetricFamily {
    family(name, help, MetricType::GAUGE, value)
}

fn family(name: &str, help: &str, kind: MetricType, value: u64) -> MetricFamily {
    labelled(name, help, kind, &[], [(Vec::new(), value as f64)])
}

/// A metric with one value for each set of labels. The library refuses one without any value.
fn labelled(
    name: &str,
    help: &str,
    kind: MetricType,
    labels: &[&str],
    samples: impl IntoIterator<Item = Sample>,
) -> MetricFamily {
    let metrics = samples.into_iter().map(|(values, value)| {
        let (mut gauge, mut counter) = (Gauge::default(), Counter::default());
        gauge.set_value(value);
        counter.set_value(value);
        let mut metric = Metric::from_gauge(gauge);
        metric.set_counter(counter);
        let pairs = labels.iter().zip(values).map(|(label, value)| {
            let mut pair = LabelPair::default();
            pair.set_name((*label).to_owned());
            pair.set_value(value);
            pair
        });
        metric.set_label(pairs.collect());
        metric
    });
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(metrics.collect());
    family
}

#[cfg(test)]
mod tests {
    use prometheus::proto::MetricType;

    use super::*;
    use pgha_node::lease::HolderShared;

    #[test]
    fn scrapers_read_the_names_types_and_help_of_earlier_releases() {
        let times = HolderShared::default().renewal_times;
        times.observe(0.0015);
        let mut families = vec![
            gauge("pgha_epoch", "Newest epoch applied here.", 3),
            family("pgha_proxy_cut_total", "", MetricType::COUNTER, 1 << 40),
        ];
        families.extend(times.collect());
        let text = TextEncoder::new().encode_to_string(&families).unwrap();
        let expected = "# HELP pgha_epoch Newest epoch applied here.\n\
             # TYPE pgha_epoch gauge\n\
             pgha_epoch 3\n\
             # TYPE pgha_proxy_cut_total counter\n\
             pgha_proxy_cut_total 1099511627776\n\
             # HELP pgha_lease_renewal_seconds Round-trip time of lease renewals.\n\
             # TYPE pgha_lease_renewal_seconds histogram\n\
             pgha_lease_renewal_seconds_bucket{le=\"0.001\"} 0\n\
             pgha_lease_renewal_seconds_bucket{le=\"0.002\"} 1\n";
        assert!(text.starts_with(expected), "{text}");
        let end = "_bucket{le=\"+Inf\"} 1\n\
             pgha_lease_renewal_seconds_sum 0.0015\n\
             pgha_lease_renewal_seconds_count 1\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn label_values_are_escaped() {
        let name = "a\"b<c>\\d\ne,f=\"1\"} 7".to_owned();
        let labels = ["datname"];
        let samples = [(vec![name], 7.0)];
        let family = labelled("pg_x", "Help.", MetricType::GAUGE, &labels, samples);
        let text = TextEncoder::new().encode_to_string(&[family]).unwrap();
        let expected = r#"pg_x{datname="a\"b<c>\\d\ne,f=\"1\"} 7"} 7"#;
        assert_eq!(text.lines().nth(2), Some(expected), "{text}");
        assert_eq!(text.lines().count(), 3, "{text}");
    }
}
