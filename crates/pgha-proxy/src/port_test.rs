//! The test with which other members find out whether new clients reach the primary (P22).
//!
//! The request has the form of a startup packet, and the port sends it back. Both are larger than a
//! TCP segment, so that they fail where only small packets pass.

use std::io;
use std::time::Duration;

use nix::libc::{EADDRNOTAVAIL, EMFILE, ENFILE};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use crate::protocol::STARTUP_BYTES_MAX;
use crate::routes::Route;
use crate::shared::Shared;

const REQUEST_CODE: [u8; 4] = *b"PGHT";
/// A handover starts a backend, so it is not repeated for each test.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(5);

/// Tests the read-write port at `address`. `None` if the name does not resolve, or this host lacks the
/// descriptor or port for a connection, which says nothing about the other.
pub async fn test_port(address: &str, limit: Duration) -> Option<Result<(), String>> {
    let resolved = Vec::from_iter(timeout(limit, lookup_host(address)).await.ok()?.ok()?);
    let test = async {
        let mut stream = TcpStream::connect(&resolved[..]).await?;
        // This leaves no socket in TIME_WAIT.
        stream.set_zero_linger()?;
        stream.set_nodelay(true)?;
        let size = (SockRef::from(&stream).tcp_mss()? as usize + 1).min(STARTUP_BYTES_MAX);
        let mut packet = [(size as u32).to_be_bytes(), REQUEST_CODE].concat();
        packet.resize(size, 0);
        stream.write_all(&packet).await?;
        stream.read_exact(&mut packet).await
    };
    Some(match timeout(limit, test).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if matches!(error.raw_os_error(), Some(EMFILE | ENFILE | EADDRNOTAVAIL)) => {
            return None;
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err("the connection was closed".to_owned())
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    })
}

pub(crate) fn is_request(packet: &[u8]) -> bool {
    packet.get(4..8) == Some(&REQUEST_CODE)
}

/// Whether a primary's port can hand a client to PostgreSQL. Another port only has to answer.
pub(crate) async fn can_hand_over(shared: &Shared) -> bool {
    let Route::Local { postgres } = &shared.routes().read_write else {
        return true;
    };
    let tested_at = *shared.handover_tested_at.lock();
    if tested_at.is_some_and(|at| at.elapsed() < HANDOVER_INTERVAL) {
        return true;
    }
    let login = timeout(shared.limits.answer_timeout, postgres.test_login()).await;
    let works = matches!(login, Ok(Ok(())));
    *shared.handover_tested_at.lock() = works.then(Instant::now);
    works
}
