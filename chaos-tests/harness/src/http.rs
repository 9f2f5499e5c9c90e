//! HTTP client for health checks and metrics that behaves like a load balancer. `/metrics` is
//! parsed as strictly as Prometheus parses its text format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use pgha_http_client::Connection;

use crate::netns::{self, Namespace};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Status code and body.
#[derive(Debug, Clone)]
pub struct Response {
    /// 200, 503 ...
    pub status: u16,
    /// The complete body.
    pub body: String,
}

/// One GET over a connection of its own.
pub async fn get(address: SocketAddr, path: &str) -> anyhow::Result<Response> {
    get_from(None, address, path).await
}

/// Sends a GET from the given network namespace.
pub async fn get_from(
    namespace: Option<&Namespace>,
    address: SocketAddr,
    path: &str,
) -> anyhow::Result<Response> {
    send_request("GET", namespace, address, path).await
}

/// Sends a request with any HTTP method.
pub async fn send_request(
    method: &str,
    namespace: Option<&Namespace>,
    address: SocketAddr,
    path: &str,
) -> anyhow::Result<Response> {
    let exchange = async {
        let stream = netns::stream(namespace, address, RESPONSE_TIMEOUT).await?;
        let mut connection = Connection::open(stream, address, usize::MAX).await?;
        anyhow::Ok(connection.request(method.parse()?, path).await?)
    };
    let (status, body) = tokio::time::timeout(RESPONSE_TIMEOUT, exchange)
        .await
        .with_context(|| format!("{address}{path} is silent"))?
        .with_context(|| format!("{address}{path}"))?;
    Ok(Response {
        status: status.as_u16(),
        body,
    })
}

/// The value of the first sample of that name (Prometheus text format).
pub fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '))
        .find(|(sample, _)| sample.split('{').next() == Some(name))
        .and_then(|(_, value)| value.parse().ok())
}

/// The metrics of one response, by name.
pub type Metrics = BTreeMap<String, Metric>;

/// One metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    /// `counter`, `gauge` or `histogram`.
    pub kind: String,
    /// Values by the whole name of the sample, labels included.
    pub samples: BTreeMap<String, f64>,
}

/// Parses a whole response, and fails at the first invalid line.
pub fn parse(text: &str) -> anyhow::Result<Metrics> {
    anyhow::ensure!(text.ends_with('\n'), "the last line does not end: {text}");
    let mut metrics = Metrics::new();
    let mut helped = BTreeSet::new();
    for line in text.lines() {
        parse_line(line, &mut metrics, &mut helped).with_context(|| line.to_owned())?;
    }
    for (name, metric) in &metrics {
        anyhow::ensure!(!metric.samples.is_empty(), "{name} has no sample");
        if metric.kind == "histogram" {
            validate_histogram(name, metric).with_context(|| format!("{metric:?}"))?;
        }
    }
    Ok(metrics)
}

/// Returns the documented metric names with their types.
pub fn documented_metrics() -> anyhow::Result<BTreeMap<String, String>> {
    let rows = table("metrics")?.into_iter();
    rows.map(|cells| {
        let [name, kind, _] = cells[..] else {
            anyhow::bail!("not a name, a type and a text: {cells:?}");
        };
        Ok((name.trim_matches('`').to_owned(), kind.to_owned()))
    })
    .collect()
}

/// The documented names of PostgreSQL's own statistics.
pub fn documented_statistics() -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for cells in table("statistics")? {
        let [begin, _, rest, _] = cells[..] else {
            anyhow::bail!("not a begin, labels, names and a text: {cells:?}");
        };
        let begin = begin.trim_matches('`');
        let rest = rest.split(", ").map(|rest| rest.trim_matches('`'));
        names.extend(rest.map(|rest| format!("{begin}{rest}")));
    }
    Ok(names)
}

/// Returns the metric names in an expression that do not exist.
pub fn unknown_metrics(expression: &str) -> anyhow::Result<Vec<String>> {
    let (documented, statistics) = (documented_metrics()?, documented_statistics()?);
    let is_known = |name: &str| {
        let parts = ["_bucket", "_sum", "_count"];
        let base = parts.iter().find_map(|part| name.strip_suffix(part));
        let of_histogram = |base| documented.get(base).is_some_and(|kind| kind == "histogram");
        documented.contains_key(name) || statistics.contains(name) || base.is_some_and(of_histogram)
    };
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = expression.split(|c| !is_part(c));
    let names = words.filter(|word| word.starts_with("pg_") || word.starts_with("pgha_"));
    Ok(names
        .filter(|name| !is_known(name))
        .map(str::to_owned)
        .collect())
}

/// The cells of each row of a table in the manual, without its head.
fn table(name: &str) -> anyhow::Result<Vec<Vec<&'static str>>> {
    let manual = include_str!("../../../docs/reference/http.md");
    let list = manual
        .split_once(&format!("<!-- {name}: begin"))
        .and_then(|(_, rest)| rest.split_once(&format!("<!-- {name}: end")));
    let (list, _) =
        list.with_context(|| format!("docs/reference/http.md has no list of {name}"))?;
    let rows = list.lines().filter(|line| line.starts_with("| `"));
    let cells = |row: &'static str| row.trim_matches(['|', ' ']).split(" | ").collect();
    Ok(rows.map(cells).collect())
}

fn parse_line(
    line: &str,
    metrics: &mut Metrics,
    helped: &mut BTreeSet<String>,
) -> anyhow::Result<()> {
    if let Some(help) = line.strip_prefix("# HELP ") {
        let (name, _) = help.split_once(' ').context("no text")?;
        validate_name(name)?;
        anyhow::ensure!(!metrics.contains_key(name), "help after the type");
        anyhow::ensure!(helped.insert(name.to_owned()), "a second help");
        return Ok(());
    }
    if let Some(kind) = line.strip_prefix("# TYPE ") {
        let (name, kind) = kind.split_once(' ').context("no type")?;
        validate_name(name)?;
        let known = ["counter", "gauge", "histogram"].contains(&kind);
        anyhow::ensure!(known, "type {kind}");
        let metric = Metric {
            kind: kind.to_owned(),
            samples: BTreeMap::new(),
        };
        let before = metrics.insert(name.to_owned(), metric);
        anyhow::ensure!(before.is_none(), "a second type");
        return Ok(());
    }
    let (sample, value) = line.rsplit_once(' ').context("no value")?;
    let value = value.parse::<f64>()?;
    let name = sample.split('{').next().unwrap_or_default();
    validate_name(name)?;
    validate_labels(sample.strip_prefix(name).unwrap_or_default())?;
    let metric = metric_for_sample(name, metrics).context("no type before it")?;
    anyhow::ensure!(value >= 0.0, "below zero or no number");
    let before = metric.samples.insert(sample.to_owned(), value);
    anyhow::ensure!(before.is_none(), "a second value");
    Ok(())
}

/// Finds the metric that a sample belongs to. Histogram samples have suffixed names.
fn metric_for_sample<'a>(sample: &str, metrics: &'a mut Metrics) -> Option<&'a mut Metric> {
    let parts = ["_bucket", "_sum", "_count"];
    let base = parts.iter().find_map(|part| sample.strip_suffix(part));
    match base.filter(|base| metrics.get(*base).is_some_and(|m| m.kind == "histogram")) {
        Some(base) => metrics.get_mut(base),
        None => metrics.get_mut(sample).filter(|m| m.kind != "histogram"),
    }
}

fn validate_name(name: &str) -> anyhow::Result<()> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let begins = name.starts_with(|c: char| c.is_ascii_lowercase());
    anyhow::ensure!(begins && name.chars().all(fits), "the name `{name}`");
    Ok(())
}

/// `{name="value",...}` or nothing. In a value, quotes, backslashes and line feeds are escaped.
fn validate_labels(labels: &str) -> anyhow::Result<()> {
    if labels.is_empty() {
        return Ok(());
    }
    let inner = labels.strip_prefix('{').and_then(|l| l.strip_suffix('}'));
    let mut rest = inner.context("no brackets")?;
    loop {
        let (name, value) = rest.split_once("=\"").context("no label")?;
        validate_name(name)?;
        let mut escaped = false;
        let end = value.find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        });
        rest = &value[end.context("the value does not end")? + 1..];
        if rest.is_empty() {
            return Ok(());
        }
        rest = rest.strip_prefix(',').context("no comma between labels")?;
    }
}

/// Checks that the buckets are cumulative and that the last one equals the count.
fn validate_histogram(name: &str, metric: &Metric) -> anyhow::Result<()> {
    let bucket = format!("{name}_bucket{{le=\"");
    let mut buckets = Vec::new();
    for (sample, value) in &metric.samples {
        if let Some(bound) = sample.strip_prefix(&bucket) {
            buckets.push((bound.trim_end_matches("\"}").parse::<f64>()?, *value));
        }
    }
    buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
    let grows = buckets.is_sorted_by(|one, other| one.0 < other.0 && one.1 <= other.1);
    anyhow::ensure!(grows, "the buckets do not grow");
    let count = metric.samples.get(&format!("{name}_count"));
    let all = buckets.last().filter(|(bound, _)| bound.is_infinite());
    anyhow::ensure!(count.is_some() && all.map(|(_, value)| value) == count);
    anyhow::ensure!(
        metric.samples.contains_key(&format!("{name}_sum")),
        "no sum"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_found_by_its_whole_name() {
        let text = "# HELP pgha_raft_id x\npgha_raft_id_max 9\npgha_raft_id{member=\"n1\"} 4\n";
        assert_eq!(metric(text, "pgha_raft_id"), Some(4.0));
        assert_eq!(metric(text, "pgha_raft"), None);
    }

    const GOOD: &str = "# HELP pgha_a What it is.\n# TYPE pgha_a gauge\npgha_a 1\n\
         # TYPE pg_d gauge\npg_d{datname=\"a\\\"b, \\\\\",mode=\"\"} 1\n\
         # TYPE pgha_t histogram\npgha_t_bucket{le=\"0.001\"} 2\npgha_t_bucket{le=\"+Inf\"} 3\n\
         pgha_t_sum 0.5\npgha_t_count 3\n";

    #[test]
    fn every_line_is_read() -> anyhow::Result<()> {
        let metrics = parse(GOOD)?;
        let kinds: Vec<_> = metrics
            .values()
            .map(|metric| metric.kind.as_str())
            .collect();
        assert_eq!(kinds, ["gauge", "gauge", "histogram"]);
        assert_eq!(metrics["pgha_t"].samples["pgha_t_bucket{le=\"+Inf\"}"], 3.0);
        Ok(())
    }

    #[test]
    fn undocumented_metrics_in_expressions_are_found() -> anyhow::Result<()> {
        let good = "max by (member) (pgha_member_streaming) + rate(pgha_lease_renewal_seconds_bucket[1m]) \
             + pg_stat_database_xact_commit{datname=~\"$pg\"}";
        assert!(unknown_metrics(good)?.is_empty());
        let wrong = "pgha_epoch_bucket + pg_locks_count + pg_stat_database_xact_comit";
        assert_eq!(
            unknown_metrics(wrong)?,
            ["pgha_epoch_bucket", "pg_stat_database_xact_comit"]
        );
        Ok(())
    }

    #[test]
    fn invalid_prometheus_text_is_rejected() {
        for (from, to) in [
            ("pgha_a 1", "pgha_a one"),
            ("pgha_a 1", "pgha_a"),
            ("pgha_a 1", "pgha_b 1"),
            ("pgha_a 1", "pgha_a 1\npgha_a 2"),
            ("pgha_a 1\n", ""),
            ("pgha_a 1", "pgha_a -1"),
            ("gauge", "number"),
            ("a\\\"b", "a\"b"),
            ("\",mode", "\" mode"),
            ("# TYPE pgha_a gauge\n", ""),
            ("# HELP", "# HELPS"),
            ("\"0.001\"", "0.001"),
            ("\"0.001\"", "\"0.001"),
            ("} 2", "} 4"),
            ("+Inf", "2"),
            ("pgha_t_sum 0.5\n", ""),
            ("count 3\n", "count 3"),
        ] {
            let text = GOOD.replacen(from, to, 1);
            assert_ne!(text, GOOD, "{from}");
            assert!(parse(&text).is_err(), "{text}");
        }
    }
}
