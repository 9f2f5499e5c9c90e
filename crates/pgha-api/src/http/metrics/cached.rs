//! Caches an expensive value: it is fetched once however many scrapers ask, and none waits long for
//! it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

/// How old a value may be, and how long a scraper waits.
#[derive(Clone, Copy)]
pub(crate) struct CachePolicy {
    /// A value younger than this is not refreshed.
    pub(crate) fresh_for: Duration,
    /// How long a scraper waits for a new value before it gets the previous one.
    pub(crate) wait_timeout: Duration,
    /// Older values are not returned. Scrapers that come every few minutes still get a value from a
    /// slow source.
    pub(crate) max_age: Duration,
}

/// Produces the cached value.
pub(crate) trait Source: Send + 'static {
    /// The type of the cached value.
    type Value: Send + Sync + 'static;

    /// Fetches a new value.
    fn fetch(&mut self) -> impl Future<Output = Self::Value> + Send;
}

type Newest<A> = Option<(Instant, Arc<A>)>;

/// The newest value of a source.
pub(crate) struct Cached<S: Source> {
    source: Arc<Mutex<S>>,
    newest: watch::Sender<Newest<S::Value>>,
    times: CachePolicy,
}

impl<S: Source> Cached<S> {
    /// Creates an empty cache without fetching.
    pub(crate) fn new(source: S, times: CachePolicy) -> Self {
        Self {
            source: Arc::new(Mutex::new(source)),
            newest: watch::Sender::new(None),
            times,
        }
    }

    /// Returns the value, refreshed if necessary. `None` if there is none yet, or it has expired.
    pub(crate) async fn read(&self) -> Option<Arc<S::Value>> {
        let CachePolicy {
            fresh_for,
            wait_timeout,
            max_age,
        } = self.times;
        let is_fresh = |newest: &Newest<S::Value>| is_within(newest, fresh_for);
        let mut newest = self.newest.subscribe();
        let is_idle = Arc::clone(&self.source).try_lock_owned();
        if !is_fresh(&newest.borrow())
            && let Ok(mut source) = is_idle
        {
            let newest = self.newest.clone();
            // Fetch in a separate task, because the scraper may disconnect.
            tokio::spawn(async move {
                let value = Arc::new(source.fetch().await);
                newest.send_replace(Some((Instant::now(), value)));
            });
        }
        let _ = timeout(wait_timeout, newest.wait_for(is_fresh)).await;
        let newest = newest.borrow();
        let max_age = newest.as_ref().filter(|_| is_within(&newest, max_age));
        max_age.map(|(_, value)| Arc::clone(value))
    }
}

fn is_within<A>(newest: &Newest<A>, age: Duration) -> bool {
    newest.as_ref().is_some_and(|(at, _)| at.elapsed() < age)
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    /// Counts its fetches, each of which waits for a permit.
    struct Counter(u32, Arc<Semaphore>);

    impl Source for Counter {
        type Value = u32;

        async fn fetch(&mut self) -> u32 {
            self.1.acquire().await.expect("open").forget();
            self.0 += 1;
            self.0
        }
    }

    fn cached(permits: usize, fresh_ms: u64, wait_ms: u64) -> (Cached<Counter>, Arc<Semaphore>) {
        let semaphore = Arc::new(Semaphore::new(permits));
        let times = CachePolicy {
            fresh_for: Duration::from_millis(fresh_ms),
            wait_timeout: Duration::from_millis(wait_ms),
            max_age: Duration::from_secs(300),
        };
        let cached = Cached::new(Counter(0, Arc::clone(&semaphore)), times);
        (cached, semaphore)
    }

    #[tokio::test]
    async fn concurrent_scrapers_share_one_fetch() {
        let (cached, semaphore) = cached(50, 60_000, 60_000);
        for _ in 0..2 {
            let reads = (0..50).map(|_| cached.read());
            for value in futures_util::future::join_all(reads).await {
                assert_eq!(value.as_deref(), Some(&1));
            }
        }
        assert_eq!(semaphore.available_permits(), 49);
    }

    #[tokio::test]
    async fn a_hung_source_blocks_no_scraper() {
        let (mut cached, semaphore) = cached(0, 0, 1);
        assert_eq!(cached.read().await, None);
        semaphore.add_permits(1);
        let mut newest = cached.newest.subscribe();
        let made = newest.wait_for(Option::is_some).await;
        drop(made.expect("a source"));
        // The next fetch hangs, so the previous value is returned.
        assert_eq!(cached.read().await.as_deref(), Some(&1));
        cached.times.max_age = Duration::ZERO;
        assert_eq!(cached.read().await, None);
    }
}
