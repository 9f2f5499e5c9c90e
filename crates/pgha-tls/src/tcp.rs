//! Opens TCP connections without waiting for the kernel's retransmission of a lost SYN, which takes
//! 1, 3 and 7 seconds.

use std::io;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::Uri;
use tower::Service;

/// Delay before the next attempt. Earlier attempts continue, so a longer round trip succeeds too.
const STAGGER_DELAY: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: usize = 12;

pub(crate) async fn connect_tcp(mut tcp: HttpConnector, uri: Uri) -> io::Result<TcpStream> {
    let stream = staggered(|| tcp.call(uri.clone())).await?;
    // Only the underlying cause distinguishes a refusal from a silent host.
    let stream = stream.map_err(|error| {
        let cause = std::error::Error::source(&error);
        let cause = cause.and_then(|cause| cause.downcast_ref::<io::Error>());
        match cause {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => io::Error::other(error),
        }
    })?;
    Ok(stream.into_inner())
}

/// Starts staggered attempts, and returns the result of the first to finish.
async fn staggered<A>(mut attempt: impl FnMut() -> A) -> io::Result<A::Output>
where
    A: Future<Output: Send> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    loop {
        if attempts.len() < ATTEMPTS_MAX {
            attempts.spawn(attempt());
        }
        if let Ok(Some(ended)) = tokio::time::timeout(STAGGER_DELAY, attempts.join_next()).await {
            return ended.map_err(io::Error::other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lost_attempt_is_overtaken_and_a_slow_one_is_not_abandoned() {
        let mut number = 0;
        let only_the_second_arrives = || {
            number += 1;
            async move {
                match number {
                    2 => tokio::time::sleep(STAGGER_DELAY * 2).await,
                    _ => std::future::pending().await,
                }
                number
            }
        };
        assert_eq!(staggered(only_the_second_arrives).await.unwrap(), 2);
    }
}
