//! The metrics of one member, from its HTTP port. Only the member itself has them.

use std::error::Error;
use std::time::Duration;

use pgha_http_client::{Connection, StatusCode};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a member may take. Its port serves 128 clients at a time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Response size limit, a hundred times the usual size.
const BYTES_MAX: usize = 2 << 20;

/// A member's metrics in the Prometheus text format.
#[derive(Clone, Debug)]
pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    /// Fetches the metrics from this HTTP address.
    pub(crate) async fn fetch(address: &str) -> Result<Self, String> {
        let answer = timeout(RESPONSE_TIMEOUT, get(address)).await;
        let answer = answer.map_err(|_| format!("no response within {RESPONSE_TIMEOUT:?}"))?;
        answer.map(Self).map_err(|error| error.to_string())
    }

    /// Returns the samples of a single-label metric, each with its label value.
    pub(crate) fn by_label<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.0.lines().filter_map(move |line| {
            let labels = line.strip_prefix(name)?.strip_prefix('{')?;
            let (_, rest) = labels.split_once("=\"")?;
            let (label, value) = rest.rsplit_once("\"} ")?;
            Some((label, value.split(' ').next()?.parse().ok()?))
        })
    }

    /// The sum over all labels; `None` where the member does not have the metric.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        let samples = self.0.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            let value = match rest.strip_prefix('{') {
                Some(labels) => labels.rsplit_once("} ")?.1,
                None => rest.strip_prefix(' ')?,
            };
            // A timestamp may follow the value.
            value.split(' ').next()?.parse::<f64>().ok()
        });
        samples.reduce(|sum, value| sum + value)
    }
}

async fn get(address: &str) -> Result<String, Box<dyn Error + Send + Sync>> {
    let stream = TcpStream::connect(address).await?;
    let mut connection = Connection::open(stream, address, BYTES_MAX).await?;
    match connection.get("/metrics").await? {
        (StatusCode::OK, body) => Ok(body),
        (StatusCode::UNAUTHORIZED, _) => {
            Err("the member requires the token from http.token_file".into())
        }
        (status, _) => Err(format!("the member returned HTTP {status}").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_added_up_by_their_whole_name() {
        let text = "# TYPE pgha_pool_clients gauge\n\
            pgha_pool_clients{port=\"read-write\"} 3\n\
            pgha_pool_clients{port=\"a} b\"} 4 1700000000000\n\
            pgha_pool_clients_max 9\n\
            pgha_epoch 2\n";
        let metrics = Metrics(text.to_owned());
        assert_eq!(metrics.sum("pgha_pool_clients"), Some(7.0));
        let ports: Vec<_> = metrics.by_label("pgha_pool_clients").collect();
        assert_eq!(ports, [("read-write", 3.0), ("a} b", 4.0)]);
        assert_eq!(metrics.sum("pgha_epoch"), Some(2.0));
        assert_eq!(metrics.sum("pgha_pool"), None);
    }
}
