//! A mock of the library in PostgreSQL, in front of a mock server. `real.rs` has the real ones.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use pgha_board::gate::Verdict;
use pgha_board::offer::{ANSWERED, DECLINED, LOGGED_IN, NOT_READY, Offer};
use pgha_guard::{LeaseBoard, preload};
use pgha_proxy::{Clock as _, Postmaster};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpStream, UnixDatagram, UnixStream};

use super::TestClock;

pub(super) fn start(server: SocketAddr, board: LeaseBoard, clock: Arc<TestClock>) -> Postmaster {
    let directory = tempfile::tempdir().unwrap();
    let inbox = preload::bind_inbox(directory.path()).unwrap();
    inbox.set_nonblocking(true).unwrap();
    let inbox = UnixDatagram::from_std(inbox).unwrap();
    tokio::spawn(async move {
        while let Ok((offer, fds)) = inbox.async_io(Interest::READABLE, || receive(&inbox)).await {
            let (board, clock) = (board.clone(), Arc::clone(&clock));
            let verdict = move || {
                board
                    .gate()
                    .verdict(offer.client(), || false, || clock.now().as_nanos())
            };
            if let Ok(server) = TcpStream::connect(server).await {
                tokio::spawn(backend(fds, server, verdict));
            }
        }
    });
    Postmaster::connect(&directory.path().join(preload::INBOX)).unwrap()
}

#[allow(unsafe_code)]
fn receive(inbox: &UnixDatagram) -> io::Result<(Offer, [OwnedFd; 2])> {
    let (mut offer, mut space) = (Offer([0; Offer::BYTES]), nix::cmsg_space!([RawFd; 2]));
    let mut parts = [IoSliceMut::new(&mut offer.0)];
    let message = recvmsg::<()>(
        inbox.as_raw_fd(),
        &mut parts,
        Some(&mut space),
        MsgFlags::MSG_CMSG_CLOEXEC,
    )?;
    let Some(ControlMessageOwned::ScmRights(fds)) = message.cmsgs()?.next() else {
        panic!("an offer without descriptors");
    };
    // SAFETY: the kernel has just made these descriptors.
    Ok((
        offer,
        [0, 1].map(|at| unsafe { OwnedFd::from_raw_fd(fds[at]) }),
    ))
}

async fn backend(
    [client, ticket]: [OwnedFd; 2],
    mut server: TcpStream,
    verdict: impl Fn() -> Verdict,
) -> io::Result<()> {
    let ticket = std::os::unix::net::UnixStream::from(ticket);
    ticket.set_nonblocking(true)?;
    let mut ticket = UnixStream::from_std(ticket)?;
    let mut answer = Vec::new();
    while answer.is_empty() || answer == b"N" {
        if std::mem::take(&mut answer) == b"N" {
            ticket.write_u8(DECLINED).await?;
        }
        let mut packet = Vec::new();
        ticket.read_buf(&mut packet).await?;
        server.write_all(&packet).await?;
        answer.reserve(8192);
        if packet.is_empty() || server.read_buf(&mut answer).await? == 0 {
            return Ok(());
        }
    }
    if answer.windows(6).any(|field| field == b"C57P03") {
        return ticket.write_u8(NOT_READY).await;
    }
    ticket.write_u8(ANSWERED).await?;
    let mut client = TcpStream::from_std(client.into())?;
    let (mut request, mut is_logged_in) = (Vec::new(), false);
    loop {
        while verdict() != Verdict::Pass {
            if verdict() == Verdict::End {
                // The port's copy of the socket stays open, so the port resets the client.
                return ticket.read_u8().await.map(drop);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        client.write_all(&answer).await?;
        server.write_all(&request).await?;
        if answer.ends_with(b"Z\0\0\0\x05I") && !std::mem::replace(&mut is_logged_in, true) {
            let _ = ticket.write_u8(LOGGED_IN).await;
        }
        (answer, request) = (Vec::with_capacity(8192), Vec::with_capacity(8192));
        let read = tokio::select! {
            read = server.read_buf(&mut answer) => read?,
            read = client.read_buf(&mut request) => read?,
        };
        if read == 0 {
            return Ok(());
        }
    }
}
