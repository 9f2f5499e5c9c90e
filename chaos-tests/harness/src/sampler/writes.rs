//! Samples which server completes a write, and measures how regularly each port and server was
//! polled.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};
use tokio::time::{sleep_until, timeout_at};

use super::{Desk, EVERY, Seen, Server, Via, Write};
use crate::client_group::ticks;
use crate::sql::{ConnectError, Session, Target};

/// The table of all samples. Each row records the server that accepted it.
pub const TABLE: &str = "CREATE TABLE IF NOT EXISTS pgha_sample (\
     via text, \
     started timestamptz DEFAULT pg_postmaster_start_time(), \
     address inet DEFAULT inet_server_addr(), \
     port int DEFAULT inet_server_port(), \
     timeline text DEFAULT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8), \
     epoch bigint)";
const INSERT: &str = "INSERT INTO pgha_sample (via, epoch) VALUES ($1, $2) RETURNING \
     (extract(epoch FROM started) * 1000000)::bigint, host(address) || ':' || port, timeline";
const ADDRESS: &str = "SELECT host(inet_server_addr()) || ':' || inet_server_port()";
/// Finds epochs with rows from more than one server, or from a server that restarted.
const TWO_STARTS: &str = "SELECT format('epoch %s: %s', epoch, string_agg(DISTINCT \
     format('%s:%s started %s', host(address), port, started), ' and ')) FROM pgha_sample \
     WHERE epoch IS NOT NULL GROUP BY epoch HAVING count(DISTINCT (address, port, started)) > 1";
/// A port holds clients while there is no primary, and a hung server accepts none. A lane that
/// waited long for them would not be sampling.
const LOGIN_WITHIN: Duration = Duration::from_millis(500);
/// One login of each lane waits this long. On a busy machine every login takes more than
/// [`LOGIN_WITHIN`], and a lane that gave up each of them would keep the machine busy and never
/// write.
const PATIENT_LOGIN_WITHIN: Duration = Duration::from_secs(3);
/// Interval between logins to a target that is listening, because constant logins would saturate
/// the machine. A slower login continues alongside the next.
const LOGIN_EVERY: Duration = Duration::from_millis(200);
/// A write that takes longer continues in the background, and the lane moves on.
const HELD_UP: Duration = Duration::from_millis(300);
/// A later response reveals little about when the write happened.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The longest permitted pause between two polls of a lane. A longer one could miss a second
/// writer, which may serve for less than a lease. A blocked poll delays the next by at most 300 ms,
/// which leaves twice that as margin for two cores that are busy with members, clients and other
/// tests.
const STILL_MAX: Duration = Duration::from_millis(1_000);

/// A session and the member that it is connected to.
struct Line {
    session: Session,
    /// The member, identified by the address that the server reports.
    member: Option<String>,
    /// When it was opened, on the sampler's clock.
    opened: Duration,
}

struct Looker {
    desk: Desk,
    via: Via,
    target: Target,
    /// Logins in progress. The first to succeed is used.
    logins: JoinSet<Result<Line, NoLogin>>,
    /// The login among them that has [`PATIENT_LOGIN_WITHIN`].
    patient: Option<AbortHandle>,
    /// Writes that were not waited for.
    late: Vec<JoinHandle<Option<Line>>>,
}

/// Why there is no session.
enum NoLogin {
    /// The host itself refused the connection, which costs nothing.
    NobodyListens,
    /// The login was rejected or timed out.
    Failed,
}

pub(super) async fn look(desk: Desk, via: Via, target: Target) {
    let mut looker = Looker {
        desk,
        via,
        target,
        logins: JoinSet::new(),
        patient: None,
        late: Vec::new(),
    };
    let mut tick = ticks(EVERY);
    let mut line = None;
    while !looker.desk.seen.is_over() {
        tick.tick().await;
        line = match line.take() {
            Some(line) => looker.write(line).await,
            None => looker.log_in().await,
        };
    }
    for late in looker.late {
        joined(late.await);
    }
}

impl Looker {
    fn begin(&mut self) {
        let at = self.desk.seen.now();
        let mut seen = self.desk.seen.lock();
        let lane = seen.lanes.entry(self.via.clone()).or_default();
        lane.looks.push(at);
    }

    async fn log_in(&mut self) -> Option<Line> {
        let next = tokio::time::Instant::now() + LOGIN_EVERY;
        self.begin();
        let (desk, via, target) = (self.desk.clone(), self.via.clone(), self.target.clone());
        if self.patient.as_ref().is_none_or(AbortHandle::is_finished) {
            let login = log_in(desk, via, target, PATIENT_LOGIN_WITHIN);
            self.patient = Some(self.logins.spawn(login));
        } else {
            self.logins.spawn(log_in(desk, via, target, LOGIN_WITHIN));
        }
        while let Some(ended) = timeout_at(next, self.logins.join_next()).await.ok()? {
            match joined(ended) {
                Some(Ok(line)) => {
                    self.logins = JoinSet::new();
                    return Some(line);
                }
                Some(Err(NoLogin::NobodyListens)) => return None,
                Some(Err(NoLogin::Failed)) | None => {}
            }
        }
        sleep_until(next).await;
        None
    }

    /// Writes a sample. Returns the session if it is reusable at once: the write was acknowledged,
    /// or refused in recovery.
    async fn write(&mut self, line: Line) -> Option<Line> {
        self.begin();
        self.late.retain(|late| !late.is_finished());
        let mut task = tokio::spawn(write(self.desk.clone(), self.via.clone(), line));
        match tokio::time::timeout(HELD_UP, &mut task).await {
            Ok(outcome) => joined(outcome).flatten(),
            Err(_) => {
                self.late.push(task);
                None
            }
        }
    }
}

async fn log_in(desk: Desk, via: Via, target: Target, within: Duration) -> Result<Line, NoLogin> {
    let login = async {
        let session = target.connect(within).await?;
        let answer = session.client().query_one(ADDRESS, &[]).await;
        let address: Option<String> = answer.ok().and_then(|row| row.try_get(0).ok());
        Ok(Line {
            member: address.and_then(|address| desk.members.get(&address).cloned()),
            session,
            opened: desk.seen.now(),
        })
    };
    let failure = match tokio::time::timeout(within, login).await {
        Ok(Ok(line)) => return Ok(line),
        Ok(Err(failure)) => failure,
        Err(_) => return Err(NoLogin::Failed),
    };
    let nobody_listens = matches!(&failure, ConnectError::Socket(_, why)
        if why.kind() == std::io::ErrorKind::ConnectionRefused);
    if nobody_listens || failure.code().is_some() {
        answered(&desk, &via);
    }
    Err(if nobody_listens {
        NoLogin::NobodyListens
    } else {
        NoLogin::Failed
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

fn answered(desk: &Desk, via: &Via) {
    let at = desk.seen.now();
    let mut seen = desk.seen.lock();
    let lane = seen.lanes.entry(via.clone()).or_default();
    lane.answers.push(at);
}

/// Returns the epoch for which the gate of the session's member is open. A poll from before the
/// session is ignored, because it may describe the previous server.
fn epoch(desk: &Desk, line: &Line) -> Option<u64> {
    let gate = *desk.gates().get(line.member.as_ref()?)?;
    gate.epoch.filter(|_| gate.sent >= line.opened)
}

async fn write(desk: Desk, via: Via, line: Line) -> Option<Line> {
    let epoch = epoch(&desk, &line);
    let stored = epoch.and_then(|epoch| i64::try_from(epoch).ok());
    let label = via.to_string();
    let values: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&label, &stored];
    let sent = desk.seen.now();
    let answer = line.session.client().query_one(INSERT, &values);
    match tokio::time::timeout(ANSWER_WITHIN, answer).await {
        Ok(Ok(row)) => {
            let ended = desk.seen.now();
            answered(&desk, &via);
            let server = server(&row)?;
            desk.seen.lock().writes.push(Write {
                via,
                sent,
                ended,
                server,
                epoch,
            });
            Some(line)
        }
        Ok(Err(error)) => {
            let code = error.code()?;
            answered(&desk, &via);
            (code.code() == "25006").then_some(line)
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
    let session = primary.connect(ANSWER_WITHIN).await?;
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
    pub looks: Vec<Duration>,
    /// When the server or its host responded, with success or refusal.
    pub answers: Vec<Duration>,
}

/// The summary of a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Pace {
    /// Which port or server.
    pub lane: String,
    /// Polls started.
    pub looks: usize,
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
        for at in self.looks.iter().copied().chain([ended]) {
            if at > since {
                longest = longest.max(at.saturating_sub(last));
            }
            last = at;
        }
        longest
    }
}

impl Pace {
    /// Summarises every lane from `since` on.
    pub(crate) fn of(seen: &Seen, since: Duration) -> Vec<Self> {
        let pace = |(via, lane): (&Via, &Lane)| {
            let after = |times: &[Duration]| times.iter().filter(|at| **at >= since).count();
            let pause = lane.longest_pause(since, seen.ended).as_millis();
            Self {
                lane: via.to_string(),
                looks: after(&lane.looks),
                answers: after(&lane.answers),
                longest_pause_ms: u64::try_from(pause).unwrap_or(u64::MAX),
            }
        };
        BTreeMap::iter(&seen.lanes).map(pace).collect()
    }

    /// Returns why the lane's samples are inconclusive, if they are.
    pub fn doubt(&self) -> Option<String> {
        if Duration::from_millis(self.longest_pause_ms) > STILL_MAX {
            let ms = self.longest_pause_ms;
            return Some(format!("nobody looked at the {} for {ms} ms", self.lane));
        }
        (self.answers == 0).then(|| format!("the {} never answered", self.lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paces(looks: &[u64], since: u64, ended: u64) -> Vec<Pace> {
        let lane = Lane {
            looks: looks.iter().copied().map(Duration::from_millis).collect(),
            answers: vec![Duration::from_millis(since)],
        };
        let seen = Seen {
            lanes: [(Via::Port("n1".to_owned()), lane)].into(),
            ended: Duration::from_millis(ended),
            ..Seen::default()
        };
        Pace::of(&seen, Duration::from_millis(since))
    }

    #[test]
    fn the_longest_pause_counts_up_to_the_end_and_not_before_the_first_fault() {
        let pause = |looks, since, ended| paces(looks, since, ended)[0].longest_pause_ms;
        assert_eq!(pause(&[100, 150, 900, 950], 0, 1000), 750);
        assert_eq!(pause(&[100, 900, 950, 1300], 910, 1400), 350);
        assert_eq!(pause(&[100, 900, 950], 500, 1000), 800);
        assert_eq!(pause(&[100], 500, 3000), 2900);
        assert_eq!(pause(&[], 500, 3000), 3000);
    }

    #[test]
    fn who_stands_still_or_never_hears_anything_proves_nothing() {
        let steady: Vec<u64> = (0..40).map(|look| look * 50).collect();
        let pace = &paces(&steady, 500, 2000)[0];
        assert_eq!((pace.looks, pace.doubt()), (30, None));
        let still = &paces(&steady, 500, 2960)[0];
        assert!(
            still
                .doubt()
                .is_some_and(|doubt| doubt.contains("port of n1 for 1010 ms"))
        );
        let deaf = Pace {
            answers: 0,
            ..pace.clone()
        };
        assert!(deaf.doubt().is_some());
    }
}
