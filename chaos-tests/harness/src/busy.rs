//! Sessions that commit rows in a tight loop and record when each was acknowledged.
//!
//! They use kernel receive timestamps, so that a client that is scheduled late does not appear to
//! have been answered late.

use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::{Client, NoTls};

use crate::sql::Target;
use crate::wait;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the table that all sessions write to.
pub const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS busy (id bigserial PRIMARY KEY, at timestamptz)";
const COMMIT: &str = "INSERT INTO busy (at) VALUES (clock_timestamp())";

/// A session that commits continuously.
pub struct BusySession {
    /// The pid of its backend.
    pub backend: i32,
    acknowledged: Arc<Mutex<Vec<SystemTime>>>,
    task: tokio::task::JoinHandle<()>,
}

impl BusySession {
    /// Opens a session that commits until it breaks.
    pub async fn start(target: &Target) -> anyhow::Result<Self> {
        let stream = TimestampedStream::new(target.stream(CONNECT_TIMEOUT).await?)?;
        let stamp = stream.stamp();
        let mut config = tokio_postgres::Config::new();
        config
            .user("postgres")
            .dbname("postgres")
            .password(&target.password)
            .application_name("pgha-busy");
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        tokio::spawn(connection);
        let row = client.query_one("SELECT pg_backend_pid()", &[]).await?;
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let task = tokio::spawn(commit(client, stamp, Arc::clone(&acknowledged)));
        Ok(Self {
            backend: row.try_get(0)?,
            acknowledged,
            task,
        })
    }

    /// When the kernel had received each acknowledgement so far.
    pub fn acknowledged(&self) -> Vec<SystemTime> {
        let acknowledged = self.acknowledged.lock();
        acknowledged.clone()
    }

    /// Waits for `by` more acknowledged commits.
    pub async fn wait_for_commits(&self, by: usize, within: Duration) -> anyhow::Result<()> {
        let from = self.acknowledged().len();
        wait::until_true("acknowledged commits", within, || {
            self.acknowledged().len() >= from + by
        })
        .await
    }

    /// Waits until the session breaks, and returns the times of all acknowledgements.
    pub async fn wait_for_disconnect(
        mut self,
        within: Duration,
    ) -> anyhow::Result<Vec<SystemTime>> {
        tokio::time::timeout(within, &mut self.task)
            .await
            .with_context(|| format!("backend {} still serves", self.backend))??;
        Ok(self.acknowledged())
    }
}

impl Drop for BusySession {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn commit(client: Client, stamp: ReceiveTime, acknowledged: Arc<Mutex<Vec<SystemTime>>>) {
    while client.batch_execute(COMMIT).await.is_ok() {
        let at = stamp.last();
        let mut acknowledged = acknowledged.lock();
        acknowledged.push(at);
    }
}

/// Wall-clock arrival time of the latest bytes, shared with the task that waits for a response.
#[derive(Debug, Clone, Default)]
pub struct ReceiveTime(Arc<AtomicU64>);

/// A TCP connection that keeps a [`ReceiveTime`].
#[derive(Debug)]
pub struct TimestampedStream {
    stream: TcpStream,
    stamp: ReceiveTime,
}

impl ReceiveTime {
    /// Returns the arrival time of the bytes read last.
    pub fn last(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.0.load(Ordering::Acquire))
    }

    fn set(&self, at: SystemTime) {
        let at = at.duration_since(SystemTime::UNIX_EPOCH);
        let nanos = u64::try_from(at.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
        self.0.store(nanos, Ordering::Release);
    }
}

impl TimestampedStream {
    /// Enables kernel receive timestamps on the stream.
    pub fn new(stream: TcpStream) -> anyhow::Result<Self> {
        setsockopt(&stream, sockopt::ReceiveTimestampns, &true)?;
        Ok(Self {
            stream,
            stamp: ReceiveTime::default(),
        })
    }

    /// Returns a shared handle to the latest receive time.
    pub fn stamp(&self) -> ReceiveTime {
        self.stamp.clone()
    }

    /// Returns the number of bytes read and their arrival time. The time may be `None`: the kernel
    /// starts timestamping a little after the first socket on the machine requests it.
    fn receive(&self, space: &mut [u8]) -> io::Result<(usize, Option<SystemTime>)> {
        let mut control = nix::cmsg_space!(TimeSpec);
        let mut parts = [IoSliceMut::new(space)];
        let message = recvmsg::<()>(
            self.stream.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let stamped = message.cmsgs()?.find_map(|part| match part {
            ControlMessageOwned::ScmTimestampns(at) => Some(Duration::from(at)),
            _ => None,
        });
        let at = stamped.map(|since_epoch| SystemTime::UNIX_EPOCH + since_epoch);
        Ok((message.bytes, at))
    }
}

impl AsyncRead for TimestampedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            std::task::ready!(self.stream.poll_read_ready(context))?;
            let space = buffer.initialize_unfilled();
            match self
                .stream
                .try_io(Interest::READABLE, || self.receive(space))
            {
                Ok((read, at)) => {
                    self.stamp.set(at.unwrap_or_else(SystemTime::now));
                    buffer.advance(read);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for TimestampedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn wait_for_kernel_timestamps(
        client: &TimestampedStream,
        server: &mut TcpStream,
    ) -> anyhow::Result<()> {
        let began = SystemTime::now();
        loop {
            server.write_all(b"0").await?;
            let read = || client.receive(&mut [0]);
            let (_, at) = client.stream.async_io(Interest::READABLE, read).await?;
            if at.is_some() {
                return Ok(());
            }
            let waited = began.elapsed()?;
            anyhow::ensure!(waited < Duration::from_secs(5), "no stamp in {waited:?}");
        }
    }

    #[tokio::test]
    async fn a_late_read_reports_the_arrival_time() -> anyhow::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let stream = TcpStream::connect(listener.local_addr()?).await?;
        let mut client = TimestampedStream::new(stream)?;
        let (mut server, _) = listener.accept().await?;
        wait_for_kernel_timestamps(&client, &mut server).await?;
        let before = SystemTime::now();
        server.write_all(b"1").await?;
        let sent = SystemTime::now();
        tokio::time::sleep(Duration::from_millis(300)).await;
        client.read_exact(&mut [0]).await?;
        let at = client.stamp().last();
        assert!(at >= before, "{at:?} {before:?}");
        let late = at.duration_since(sent).unwrap_or_default();
        assert!(late < Duration::from_millis(200), "{late:?}");
        Ok(())
    }
}
