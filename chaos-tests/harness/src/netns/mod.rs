//! Members in network namespaces of their own, joined by a bridge in a namespace of its own, so
//! that links can be cut without touching the machine's network.

use std::ffi::OsStr;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;
use nix::sched::{CloneFlags, setns};

use crate::{process, skip, sweep};

mod delay;
mod network;

pub use delay::Delay;
pub use network::{Cut, Direction, Network};

/// PostgreSQL's own port in every namespace.
pub const POSTGRES: u16 = 5433;
/// The sidecars' gRPC port in every namespace.
pub const RAFT: u16 = 7400;
/// The read-write port in every namespace.
pub const READ_WRITE: u16 = 5432;
/// The read-only port in every namespace.
pub const READ_ONLY: u16 = 7432;

/// Returns why namespaces are unavailable here, if so. Tests print it and return: see
/// [`skip_if_unavailable`].
pub fn unavailable_reason() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    FOUND.get_or_init(probe_support).clone()
}

fn probe_support() -> Option<String> {
    if !nix::unistd::Uid::effective().is_root() {
        return Some("network namespaces need root".to_owned());
    }
    let missing = ["ip", "nft", "nsenter", "setpriv"]
        .into_iter()
        .find(|tool| Command::new(tool).arg("--version").output().is_err());
    if let Some(tool) = missing {
        return Some(format!("`{tool}` is missing: run scripts/install.sh"));
    }
    // In a container, root may lack the necessary capabilities.
    let name = format!("{}probe", sweep::prefix());
    let added = run(&format!("ip netns add {name}"));
    let tried = added.and_then(|_| {
        let cuts = run(&format!("ip netns exec {name} nft add table bridge cut"));
        let removed = run(&format!("ip netns del {name}"));
        cuts.and(removed)
    });
    tried.err().map(|error| format!("{error:#}"))
}

/// Returns true, and reports the skip on the terminal, if `test` cannot run here.
pub fn skip_if_unavailable(test: &str) -> bool {
    let Some(reason) = unavailable_reason() else {
        return false;
    };
    skip::report(test, reason);
    true
}

/// One network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    name: String,
    path: PathBuf,
}

impl Namespace {
    fn named(name: String) -> Self {
        let path = Path::new(sweep::NAMESPACES).join(&name);
        Self { name, path }
    }

    /// The file that names it for `setns`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The processes in this namespace.
    pub fn processes(&self) -> Vec<process::Process> {
        let inode = |path: &Path| path.metadata().ok().map(|metadata| metadata.ino());
        let own = inode(&self.path);
        let of = |pid| inode(Path::new(&format!("/proc/{pid}/ns/net")));
        process::running_among(|pid| own.is_some() && of(pid) == own)
    }

    /// Kills all processes in this namespace.
    pub fn kill_all(&self) {
        // A scan misses what is being forked.
        for _ in 0..3 {
            process::signal_all(&self.processes(), nix::sys::signal::Signal::SIGKILL);
        }
    }

    /// Builds a command that runs in `namespace`, if given.
    pub fn command(namespace: Option<&Self>, program: impl AsRef<OsStr>) -> Command {
        let Some(namespace) = namespace else {
            return Command::new(program);
        };
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", namespace.path.display()))
            .arg("--")
            .arg(program);
        command
    }

    /// Listens inside; the socket stays in the namespace whichever thread uses it later.
    pub fn listen(&self, at: SocketAddr) -> std::io::Result<TcpListener> {
        self.run_inside(move || TcpListener::bind(at))
    }

    /// Connects from inside; the socket stays in the namespace whichever thread uses it later.
    pub fn connect(&self, to: SocketAddr, within: Duration) -> std::io::Result<TcpStream> {
        self.run_inside(move || TcpStream::connect_timeout(&to, within))
    }

    fn run_inside<T: Send + 'static>(
        &self,
        act: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> std::io::Result<T> {
        let path = self.path.clone();
        // Use a throwaway thread: one that has joined a namespace cannot be reused.
        std::thread::spawn(move || {
            setns(std::fs::File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            act()
        })
        .join()
        .unwrap_or_else(|_| Err(std::io::Error::other("the thread inside panicked")))
    }
}

/// Connects from a namespace, or from where this process is.
pub async fn stream(
    namespace: Option<&Namespace>,
    to: SocketAddr,
    within: Duration,
) -> std::io::Result<tokio::net::TcpStream> {
    let Some(namespace) = namespace.cloned() else {
        let stream = tokio::net::TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        return Ok(stream);
    };
    let stream = tokio::task::spawn_blocking(move || namespace.connect(to, within))
        .await
        .map_err(std::io::Error::other)??;
    stream.set_nonblocking(true)?;
    stream.set_nodelay(true)?;
    tokio::net::TcpStream::from_std(stream)
}

/// Runs a command line and returns its stdout.
fn run(line: &str) -> anyhow::Result<String> {
    let mut words = line.split_whitespace();
    let program = words.next().context("an empty command")?;
    process::run_ok(Command::new(program).args(words))
}
