//! A mock server that logs in any client and echoes each query.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::message;

/// How the server treats new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behavior {
    /// Accepts encryption and closes at the next byte.
    AcceptsEncryption,
    /// Requests a password and accepts any.
    Challenges,
    /// Logs in.
    Normal,
    /// Declines encryption, then logs in.
    DeclinesEncryption,
    /// Declines encryption, then closes instead of answering the startup message.
    DeclinesThenCloses,
    /// Closes after the first packet without an answer.
    Closes,
    /// Reports that it is shutting down.
    ShutsDown,
    /// Accepts and never responds.
    Silent,
    /// Takes this long for each connection before it accepts the next, like a postmaster's fork.
    ForksSlowly(Duration),
}

#[derive(Default)]
struct Recorded {
    packets: Mutex<Vec<Vec<u8>>>,
    queries: Mutex<Vec<String>>,
    connections: AtomicUsize,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    recorded: Arc<Recorded>,
    behavior: Arc<Mutex<Behavior>>,
    /// Lets a query "wait" be answered.
    pub(crate) answer: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    pub(crate) async fn start(behavior: Behavior) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let recorded = Arc::new(Recorded::default());
        let behavior = Arc::new(Mutex::new(behavior));
        let answer = Arc::new(Notify::new());
        let serving = (
            Arc::clone(&recorded),
            Arc::clone(&behavior),
            Arc::clone(&answer),
        );
        let task = tokio::spawn(async move {
            let (recorded, behavior, answer) = serving;
            while let Ok((stream, _)) = listener.accept().await {
                recorded.connections.fetch_add(1, Ordering::SeqCst);
                let behavior = *behavior.lock();
                if let Behavior::ForksSlowly(delay) = behavior {
                    tokio::time::sleep(delay).await;
                }
                let (recorded, answer) = (Arc::clone(&recorded), Arc::clone(&answer));
                tokio::spawn(async move { serve(stream, behavior, &recorded, &answer).await });
            }
        });
        Self {
            address,
            recorded,
            behavior,
            answer,
            task,
        }
    }

    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        *self.behavior.lock() = behavior;
    }

    pub(crate) fn connections(&self) -> usize {
        self.recorded.connections.load(Ordering::SeqCst)
    }

    /// All first packets, without their lengths.
    pub(crate) fn packets(&self) -> Vec<Vec<u8>> {
        self.recorded.packets.lock().clone()
    }

    pub(crate) fn queries(&self) -> Vec<String> {
        self.recorded.queries.lock().clone()
    }
}

async fn read_packet(stream: &mut TcpStream, recorded: &Recorded) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    let mut packet = vec![0; length - 4];
    stream.read_exact(&mut packet).await?;
    recorded.packets.lock().push(packet.clone());
    Ok(packet)
}

async fn serve(
    mut stream: TcpStream,
    behavior: Behavior,
    recorded: &Recorded,
    answer: &Notify,
) -> io::Result<()> {
    let mut packet = read_packet(&mut stream, recorded).await?;
    let is_request = |packet: &[u8]| packet.len() == 4 && packet[..2] == 1234_u16.to_be_bytes();
    match behavior {
        Behavior::Normal | Behavior::ForksSlowly(_) => {}
        Behavior::AcceptsEncryption => {
            stream.write_all(b"S").await?;
            return stream.read_u8().await.map(drop);
        }
        Behavior::Challenges => {
            stream.write_all(&message(b'R', &[0, 0, 0, 3])).await?;
            stream.read_u8().await?;
            read_packet(&mut stream, recorded).await?;
        }
        Behavior::DeclinesEncryption | Behavior::DeclinesThenCloses => {
            while is_request(&packet) {
                stream.write_all(b"N").await?;
                packet = read_packet(&mut stream, recorded).await?;
            }
            if behavior == Behavior::DeclinesThenCloses {
                return Ok(());
            }
        }
        Behavior::Closes => return Ok(()),
        Behavior::ShutsDown => {
            let error = message(b'E', b"SFATAL\0C57P03\0Mshutting down\0\0");
            return stream.write_all(&error).await;
        }
        Behavior::Silent => return std::future::pending().await,
    }
    if packet[..4] == 80_877_102_u32.to_be_bytes() {
        return Ok(());
    }
    let mut hello = message(b'R', &[0; 4]);
    hello.extend(message(b'Z', b"I"));
    stream.write_all(&hello).await?;
    answer_queries(stream, recorded, answer).await
}

async fn answer_queries(
    mut stream: TcpStream,
    recorded: &Recorded,
    answer: &Notify,
) -> io::Result<()> {
    let mut state = b'I';
    loop {
        let kind = stream.read_u8().await?;
        let length = stream.read_u32().await? as usize;
        let mut content = vec![0; length - 4];
        stream.read_exact(&mut content).await?;
        if kind == b'X' {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&content).into_owned();
        recorded.queries.lock().push(text.clone());
        match text.as_str() {
            "begin" => state = b'T',
            "commit" => state = b'I',
            "wait" => answer.notified().await,
            _ => {}
        }
        let mut reply = message(b'D', text.as_bytes());
        reply.extend(message(b'Z', &[state]));
        stream.write_all(&reply).await?;
    }
}
