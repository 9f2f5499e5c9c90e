//! A client that repeatedly reads all of the load's rows from the primary.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_core::Lsn;

use crate::client_group::{ClientGroup, Recorder, ticks};
use crate::sql::{END_OF_WAL, Session, Target, end_of_wal};

const READ_INTERVAL: Duration = Duration::from_millis(300);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Selects each writer's row numbers as contiguous ranges. The WAL position is read after the
/// snapshot is taken, so every visible commit precedes it.
const RANGES_SQL: &str = "WITH runs AS (\
       SELECT writer, min(number) AS first, max(number) AS last FROM (\
         SELECT writer, number, number - row_number() OVER (PARTITION BY writer ORDER BY number) AS run \
         FROM pgha_load WHERE writer >= $1) AS numbered \
       GROUP BY writer, run) \
     SELECT coalesce(string_agg(writer || ':' || first || ':' || last, ','), '')";

/// The row numbers of each writer, as contiguous ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowRanges(BTreeMap<i32, Vec<(i64, i64)>>);

/// The result of one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// When the query was sent, relative to the start of the load.
    pub sent: Duration,
    /// When the result arrived, relative to the start of the load.
    pub ended: Duration,
    /// Every visible commit precedes this position on this timeline.
    pub before: Lsn,
    /// The server's timeline.
    pub timeline: u32,
    /// The visible rows.
    pub rows: RowRanges,
}

/// A client that reads until it is stopped.
pub struct Reader(ClientGroup<Vec<Read>>);

impl RowRanges {
    /// Whether that row was there.
    pub fn contains(&self, writer: i32, number: i64) -> bool {
        self.0.get(&writer).is_some_and(|runs| {
            let after = runs.partition_point(|(first, _)| *first <= number);
            after > 0 && runs[after - 1].1 >= number
        })
    }

    /// All rows.
    pub fn iter(&self) -> impl Iterator<Item = (i32, i64)> {
        self.0.iter().flat_map(|(writer, runs)| {
            let numbers = runs.iter().flat_map(|(first, last)| *first..=*last);
            numbers.map(|number| (*writer, number))
        })
    }
}

impl FromStr for RowRanges {
    type Err = anyhow::Error;

    /// `writer:first:last,...`, as the query makes it.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut runs: BTreeMap<i32, Vec<(i64, i64)>> = BTreeMap::new();
        for run in text.split(',').filter(|run| !run.is_empty()) {
            let mut parts = run.split(':');
            let mut next = || parts.next().with_context(|| format!("`{run}` is no run"));
            let (writer, first, last) = (next()?.parse()?, next()?.parse()?, next()?.parse()?);
            runs.entry(writer).or_default().push((first, last));
        }
        runs.values_mut().for_each(|runs| runs.sort_unstable());
        Ok(Self(runs))
    }
}

impl FromIterator<(i32, i64)> for RowRanges {
    fn from_iter<T: IntoIterator<Item = (i32, i64)>>(rows: T) -> Self {
        let mut runs: BTreeMap<i32, Vec<(i64, i64)>> = BTreeMap::new();
        for (writer, number) in rows {
            runs.entry(writer).or_default().push((number, number));
        }
        runs.values_mut().for_each(|runs| runs.sort_unstable());
        Self(runs)
    }
}

impl Reader {
    /// Reads the rows of all writers from `writer` on, through the ports in turn. Its times count
    /// from `origin`.
    pub fn start(targets: Vec<Target>, writer: i32, origin: Instant) -> Self {
        let mut client = ClientGroup::new(origin);
        client.spawn(read_loop(targets, writer, client.recorder.clone()));
        Self(client)
    }

    /// Stops the reader and returns its reads.
    pub async fn stop(self) -> anyhow::Result<Vec<Read>> {
        self.0.finish("the reader", STOP_TIMEOUT).await
    }
}

async fn read_loop(targets: Vec<Target>, writer: i32, reads: Recorder<Vec<Read>>) {
    let mut tick = ticks(READ_INTERVAL);
    let mut ports = targets.iter().cycle();
    let mut session = None;
    while !reads.should_stop() {
        tick.tick().await;
        if session.is_none() {
            let Some(port) = ports.next() else { return };
            session = port.connect(QUERY_TIMEOUT).await.ok();
        }
        let Some(usable) = session.take() else {
            continue;
        };
        if let Some(read) = read(&usable, writer, reads.origin).await {
            reads.lock().push(read);
            session = Some(usable);
        }
    }
}

async fn read(session: &Session, writer: i32, origin: Instant) -> Option<Read> {
    let sent = origin.elapsed();
    let from: [&(dyn tokio_postgres::types::ToSql + Sync); 1] = [&writer];
    let query = format!("{RANGES_SQL}, {END_OF_WAL} FROM runs");
    let answer = session.client().query_one(&query, &from);
    let row = tokio::time::timeout(QUERY_TIMEOUT, answer)
        .await
        .ok()?
        .ok()?;
    let ended = origin.elapsed();
    let (before, timeline) = end_of_wal(&row, 1);
    Some(Read {
        sent,
        ended,
        before: before?,
        timeline: timeline?,
        rows: row.try_get::<_, &str>(0).ok()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_ranges_contain_their_rows() -> anyhow::Result<()> {
        let runs: RowRanges = "1:5:7,1:1:3,2:9:9".parse()?;
        let held: Vec<_> = runs.iter().collect();
        let expected = [(1, 1), (1, 2), (1, 3), (1, 5), (1, 6), (1, 7), (2, 9)];
        assert_eq!(held, expected);
        for number in 0..10 {
            assert_eq!(runs.contains(1, number), expected.contains(&(1, number)));
        }
        assert!(!runs.contains(3, 1) && runs.contains(2, 9));
        assert!("1:2".parse::<RowRanges>().is_err());
        assert!("".parse::<RowRanges>()?.iter().next().is_none());
        Ok(())
    }
}
