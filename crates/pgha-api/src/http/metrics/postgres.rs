//! PostgreSQL's own statistics as metrics, with the names of `postgres_exporter`.

use std::time::Duration;

use pgha_config::Config;
use pgha_postgres::session::{
    FamilySamples, SampleRow, SessionOptions, Statistics, StatisticsReader,
};
use prometheus::proto::{MetricFamily, MetricType};

use super::cached::{CachePolicy, Cached, Source};
use super::{gauge, labelled};

/// Scrapers that come every few minutes still get an answer where PostgreSQL is slow.
const CACHE_POLICY: CachePolicy = CachePolicy {
    fresh_for: Duration::from_secs(10),
    wait_timeout: Duration::from_millis(700),
    max_age: Duration::from_secs(300),
};

/// The cached statistics of PostgreSQL.
pub(crate) type PostgresStatistics = Cached<StatisticsReader>;

impl Source for StatisticsReader {
    /// None where PostgreSQL does not answer.
    type Value = Option<Statistics>;

    async fn fetch(&mut self) -> Self::Value {
        let read = self.read().await;
        read.inspect_err(|error| tracing::debug!(%error, "could not read PostgreSQL statistics"))
            .ok()
    }
}

/// Creates the statistics cache. `None` on a witness, or if disabled in the configuration.
pub(crate) fn statistics(
    config: &Config,
    server: Option<SessionOptions>,
) -> Option<PostgresStatistics> {
    let server = server.filter(|_| config.http.postgres_metrics)?;
    Some(Cached::new(StatisticsReader::new(server), CACHE_POLICY))
}

pub(super) async fn postgres_metrics(statistics: &PostgresStatistics) -> Vec<MetricFamily> {
    let answer = statistics.read().await;
    let answer = answer.as_deref().and_then(Option::as_ref);
    let failed = answer.is_none_or(|answer| answer.failures > 0);
    let found = answer.iter().flat_map(|answer| &answer.families);
    let mut families: Vec<_> = found.flat_map(metrics).collect();
    families.push(gauge(
        "pg_up",
        "1 if PostgreSQL responded to the statistics queries.",
        answer.is_some().into(),
    ));
    families.push(gauge(
        "pg_exporter_last_scrape_error",
        "1 if some PostgreSQL statistics could not be collected.",
        failed.into(),
    ));
    families
}

fn metrics(found: &FamilySamples) -> impl Iterator<Item = MetricFamily> + '_ {
    let family = &found.family;
    family.metrics.iter().enumerate().map(|(index, metric)| {
        let name = format!("{}{}", family.prefix, metric.name);
        let kind = match metric.is_counter {
            true => MetricType::COUNTER,
            false => MetricType::GAUGE,
        };
        let sample = |line: &SampleRow| Some((line.labels.clone(), line.values[index]?));
        let samples = found.rows.iter().filter_map(sample);
        labelled(&name, family.help, kind, family.labels, samples)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgha_config::{ConfigArgs, ProcessEnv};

    #[test]
    fn the_configuration_turns_them_off() {
        let server = || SessionOptions {
            socket_dir: "/nonexistent".into(),
            port: 1,
            superuser: "postgres".to_owned(),
            major: 15,
            postgres: "/nonexistent".into(),
            ..SessionOptions::default()
        };
        for (value, enabled) in [("true", true), ("false", false)] {
            let variables = [
                ("PGHA_ADVERTISE".into(), "127.0.0.1:1".into()),
                ("PGHA_HTTP_POSTGRES_METRICS".into(), value.into()),
            ];
            let environment = ProcessEnv::new(variables, Some("n1".to_owned())).unwrap();
            let config = Config::load(&ConfigArgs::default(), &environment).unwrap();
            assert_eq!(statistics(&config, Some(server())).is_some(), enabled);
            assert!(statistics(&config, None).is_none());
        }
    }
}
