//! Samples which server completes a write, and measures how regularly each port and server was
//! polled.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};
use tokio::time::{sleep_until, timeout_at};

use super::{POLL_INTERVAL, SamplerState, Samples, Server, Via, Write};
use crate::client_group::ticks;
use crate::sql::{ConnectError, Session, Target};

/// The table of all samples. Each row records the server that accepted it.
pub const TABLE: &str = "CREATE TABLE IF NOT EXISTS pgha_sample (\
     via text, \
     started timestamptz DEFAULT pg_postmaster_start_time(), \
     address inet DEFAULT inet_server_addr(), \
     port text DEFAULT current_setting('port'), \
     timeline text DEFAULT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8), \
     epoch bigint)";
const INSERT: &str = "INSERT INTO pgha_sample (via, epoch) VALUES ($1, $2) RETURNING \
     (extract(epoch FROM started) * 1000000)::bigint, host(address) || ':' || port, timeline";
const ADDRESS: &str = "SELECT host(inet_server_addr()) || ':' || current_setting('port')";
/// Finds epochs with rows from more than one server, or from a server that restarted.
const TWO_STARTS: &str = "SELECT format('epoch %s: %s', epoch, string_agg(DISTINCT \
     format('%s:%s started %s', host(address), port, started), ' and ')) FROM pgha_sample \
     WHERE epoch IS NOT NULL GROUP BY epoch HAVING count(DISTINCT (address, port, started)) > 1";
/// A port holds clients while there is no primary, and a hung server accepts none. A lane that
/// waited long for them would not be sampling.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(500);
/// One login of each lane waits this long. On a busy machine every login takes more than
/// [`LOGIN_TIMEOUT`], and a lane that gave up each of them would keep the machine busy and never
/// write.
const LONG_LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between logins to a target that is listening, because constant logins would saturate
/// the machine. A slower login continues alongside the next.
const LOGIN_INTERVAL: Duration = Duration::from_millis(200);
/// A write that takes longer continues in the background, and the lane moves on.
const DETACH_DELAY: Duration = Duration::from_millis(300);
/// A later response reveals little about when the write happened.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest permitted pause between two polls of a lane. A longer one could miss a second
/// writer, which may serve for less than a lease. A blocked poll delays the next by at most 300 ms,
/// which leaves twice that as margin for two cores that are busy with members, clients and other
/// tests.
const PAUSE_MAX: Duration = Duration::from_millis(1_000);

/// A session and the member that it is connected to.
struct LaneSession {
    session: Session,
    /// The member, identified by the address that the server reports.
    member: Option<String>,
    /// When it was opened, on the sampler's clock.
    opened: Duration,
}

struct Poller {
    state: SamplerState,
    via: Via,
    target: Target,
    /// Logins in progress. The first to succeed is used.
    logins: JoinSet<Result<LaneSession, LoginError>>,
    /// The login among them that has [`LONG_LOGIN_TIMEOUT`].
    long_login: Option<AbortHandle>,
    /// Writes that were not waited for.
    late: Vec<JoinHandle<Option<LaneSession>>>,
}

/// Why there is no session.
enum LoginError {
    /// The host itself refused the connection, which costs nothing.
    NoListener,
    /// The login was rejected or timed out.
    Failed,
}

pub(super) async fn run_lane(state: SamplerState, via: Via, target: Target) {
    let mut poller = Poller {
        state,
        via,
        target,
        logins: JoinSet::new(),
        long_login: None,
        late: Vec::new(),
    };
    let mut tick = ticks(POLL_INTERVAL);
    let mut connection = None;
    while !poller.state.recorder.should_stop() {
        tick.tick().await;
        connection = match connection.take() {
            Some(connection) => poller.write(connection).await,
            None => poller.log_in().await,
        };
    }
    for late in poller.late {
        joined(late.await);
    }
}

impl Poller {
    fn record_poll(&mut self) {
        let at = self.state.recorder.now();
        let mut samples = self.state.recorder.lock();
        let lane = samples.lanes.entry(self.via.clone()).or_default();
        lane.polls.push(at);
    }

    async fn log_in(&mut self) -> Option<LaneSession> {
        let next = tokio::time::Instant::now() + LOGIN_INTERVAL;
        self.record_poll();
        let (state, via, target) = (self.state.clone(), self.via.clone(), self.target.clone());
        if self
            .long_login
            .as_ref()
            .is_none_or(AbortHandle::is_finished)
        {
            let login = log_in(state, via, target, LONG_LOGIN_TIMEOUT);
            self.long_login = Some(self.logins.spawn(login));
        } else {
            self.logins.spawn(log_in(state, via, target, LOGIN_TIMEOUT));
        }
        while let Some(ended) = timeout_at(next, self.logins.join_next()).await.ok()? {
            match joined(ended) {
                Some(Ok(connection)) => {
                    self.logins = JoinSet::new();
                    return Some(connection);
                }
                Some(Err(LoginError::NoListener)) => return None,
                Some(Err(LoginError::Failed)) | None => {}
            }
        }
        sleep_until(next).await;
        None
    }

    /// Writes a sample. Returns the session if it is reusable at once: the write was acknowledged,
    /// or refused in recovery.
    async fn write(&mut self, connection: LaneSession) -> Option<LaneSession> {
        self.record_poll();
        self.late.retain(|late| !late.is_finished());
        let mut task = tokio::spawn(write(self.state.clone(), self.via.clone(), connection));
        match tokio::time::timeout(DETACH_DELAY, &mut task).await {
            Ok(outcome) => joined(outcome).flatten(),
            Err(_) => {
                self.late.push(task);
                None
            }
        }
    }
}

async fn log_in(
    state: SamplerState,
    via: Via,
    target: Target,
    within: Duration,
) -> Result<LaneSession, LoginError> {
    let login = async {
        let session = target.connect(within).await?;
        let answer = session.client().query_one(ADDRESS, &[]).await;
        let address: Option<String> = answer.ok().and_then(|row| row.try_get(0).ok());
        Ok(LaneSession {
            member: address.and_then(|address| state.members.get(&address).cloned()),
            session,
            opened: state.recorder.now(),
        })
    };
    let failure = match tokio::time::timeout(within, login).await {
        Ok(Ok(connection)) => return Ok(connection),
        Ok(Err(failure)) => failure,
        Err(_) => return Err(LoginError::Failed),
    };
    let no_listener = matches!(&failure, ConnectError::Socket(_, why)
        if why.kind() == std::io::ErrorKind::ConnectionRefused);
    if no_listener || failure.code().is_some() {
        record_response(&state, &via);
    }
    Err(if no_listener {
        LoginError::NoListener
    } else {
        LoginError::Failed
    })
}

/// Returns a task's result, and propagates its panic.
fn joined<T>(ended: Result<T, JoinError>) -> Option<T> {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(returned) => Some(returned),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => None,
    }
}

fn record_response(state: &SamplerState, via: &Via) {
    let at = state.recorder.now();
    let mut samples = state.recorder.lock();
    let lane = samples.lanes.entry(via.clone()).or_default();
    lane.answers.push(at);
}

/// Returns the epoch for which the gate of the session's member is open. A poll from before the
/// session is ignored, because it may describe the previous server.
fn epoch(state: &SamplerState, connection: &LaneSession) -> Option<u64> {
    let gate = *state.gates().get(connection.member.as_ref()?)?;
    gate.epoch.filter(|_| gate.sent >= connection.opened)
}

async fn write(state: SamplerState, via: Via, connection: LaneSession) -> Option<LaneSession> {
    let epoch = epoch(&state, &connection);
    let stored = epoch.and_then(|epoch| i64::try_from(epoch).ok());
    let label = via.to_string();
    let values: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&label, &stored];
    let sent = state.recorder.now();
    let answer = connection.session.client().query_one(INSERT, &values);
    match tokio::time::timeout(WRITE_TIMEOUT, answer).await {
        Ok(Ok(row)) => {
            let ended = state.recorder.now();
            record_response(&state, &via);
            let server = server(&row)?;
            state.recorder.lock().writes.push(Write {
                via,
                sent,
                ended,
                server,
                epoch,
            });
            Some(connection)
        }
        Ok(Err(error)) => {
            let code = error.code()?;
            record_response(&state, &via);
            (code.code() == "25006").then_some(connection)
        }
        Err(_) => None,
    }
}

fn server(row: &tokio_postgres::Row) -> Option<Server> {
    let timeline: String = row.try_get(2).ok()?;
    Some(Server {
        started_us: row.try_get(0).ok()?,
        address: row.try_get(1).ok()?,
        timeline: u32::from_str_radix(&timeline, 16).ok()?,
    })
}

/// Describes the epochs whose stored rows come from two server starts, including rows that were
/// never acknowledged. The gate was open for that epoch while the row's server was running.
pub async fn two_starts(primary: &Target) -> anyhow::Result<Vec<String>> {
    let session = primary.connect(WRITE_TIMEOUT).await?;
    let rows = session.rows(TWO_STARTS).await?;
    rows.iter()
        .map(|row| {
            Ok(format!(
                "two starts in one epoch, stored: {}",
                row.try_get::<_, String>(0)?
            ))
        })
        .collect()
}

/// The polls of one port or server, on the sampler's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lane {
    /// The start time of each poll, which is a login or a write.
    pub polls: Vec<Duration>,
    /// When the server or its host responded, with success or refusal.
    pub answers: Vec<Duration>,
}

/// The summary of a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct LaneStats {
    /// Which port or server.
    pub lane: String,
    /// Polls started.
    #[serde(rename = "looks")]
    pub polls: usize,
    /// Responses received.
    pub answers: usize,
    /// The longest time without a new poll, in milliseconds.
    pub longest_pause_ms: u64,
}

impl Lane {
    /// Returns the longest pause between two polls that extends past `since`.
    fn longest_pause(&self, since: Duration, ended: Duration) -> Duration {
        let mut last = Duration::ZERO;
        let mut longest = Duration::ZERO;
        for at in self.polls.iter().copied().chain([ended]) {
            if at > since {
                longest = longest.max(at.saturating_sub(last));
            }
            last = at;
        }
        longest
    }
}

impl LaneStats {
    /// Summarises every lane from `since` on.
    pub(crate) fn of(samples: &Samples, since: Duration) -> Vec<Self> {
        let stats = |(via, lane): (&Via, &Lane)| {
            let after = |times: &[Duration]| times.iter().filter(|at| **at >= since).count();
            let pause = lane.longest_pause(since, samples.ended).as_millis();
            Self {
                lane: via.to_string(),
                polls: after(&lane.polls),
                answers: after(&lane.answers),
                longest_pause_ms: u64::try_from(pause).unwrap_or(u64::MAX),
            }
        };
        BTreeMap::iter(&samples.lanes).map(stats).collect()
    }

    /// Returns why the lane's samples are inconclusive, if they are.
    pub fn inconclusive_reason(&self) -> Option<String> {
        if Duration::from_millis(self.longest_pause_ms) > PAUSE_MAX {
            let ms = self.longest_pause_ms;
            return Some(format!("nobody looked at the {} for {ms} ms", self.lane));
        }
        (self.answers == 0).then(|| format!("the {} never answered", self.lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paces(polls: &[u64], since: u64, ended: u64) -> Vec<LaneStats> {
        let lane = Lane {
            polls: polls.iter().copied().map(Duration::from_millis).collect(),
            answers: vec![Duration::from_millis(since)],
        };
        let samples = Samples {
            lanes: [(Via::Port("n1".to_owned()), lane)].into(),
            ended: Duration::from_millis(ended),
            ..Samples::default()
        };
        LaneStats::of(&samples, Duration::from_millis(since))
    }

    #[test]
    fn the_longest_pause_counts_up_to_the_end_and_not_before_the_first_fault() {
        let pause = |polls, since, ended| paces(polls, since, ended)[0].longest_pause_ms;
        assert_eq!(pause(&[100, 150, 900, 950], 0, 1000), 750);
        assert_eq!(pause(&[100, 900, 950, 1300], 910, 1400), 350);
        assert_eq!(pause(&[100, 900, 950], 500, 1000), 800);
        assert_eq!(pause(&[100], 500, 3000), 2900);
        assert_eq!(pause(&[], 500, 3000), 3000);
    }

    #[test]
    fn a_stalled_or_unanswered_lane_is_inconclusive() {
        let steady: Vec<u64> = (0..40).map(|poll| poll * 50).collect();
        let stats = &paces(&steady, 500, 2000)[0];
        assert_eq!((stats.polls, stats.inconclusive_reason()), (30, None));
        let still = &paces(&steady, 500, 2960)[0];
        assert!(
            still
                .inconclusive_reason()
                .is_some_and(|doubt| doubt.contains("port of n1 for 1010 ms"))
        );
        let deaf = LaneStats {
            answers: 0,
            ..stats.clone()
        };
        assert!(deaf.inconclusive_reason().is_some());
    }
}
