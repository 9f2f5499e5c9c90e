//! Transport for the remote processes that pgBackRest runs on other members. Instead of ssh, the
//! traffic goes through the sidecars, which authenticate each other with the cluster's
//! certificates.

#![expect(
    clippy::disallowed_methods,
    reason = "these tasks only copy between sockets and pipes, and do so for every chunk"
)]

use std::io::{BufRead as _, BufReader as StdReader, Read, Write};
use std::os::unix::net::UnixStream as StdStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use pgha_node::context::Node;
use pgha_node::rpc::tunnel::{CHUNK_BYTES, CHUNKS_IN_FLIGHT, RemoteStream, bytes, receive, send};
use pgha_proto::v1;
use pgha_proto::v1::backup_client::BackupClient;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::Backups;
use crate::conf::remote_socket;
use crate::message;
use crate::requests::refusal;

const LINE_BYTES_MAX: u64 = 64 << 10;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The arguments that pgBackRest would pass to ssh.
#[derive(Args)]
pub struct RemoteArgs {
    /// Path of the sidecar's socket.
    socket: PathBuf,
    /// The ssh options, user and host, and command.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    ssh: Vec<String>,
}

/// `pgha backup-remote`: connects this process's stdin and stdout to the remote command.
pub fn main(args: &RemoteArgs) -> ExitCode {
    match connect(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn connect(args: &RemoteArgs) -> Result<()> {
    let [.., host, command] = &args.ssh[..] else {
        bail!("expected ssh-style arguments: this command is for use by pgBackRest only");
    };
    let member = host
        .rsplit_once('@')
        .map_or(host.as_str(), |(_, host)| host);
    let stream = StdStream::connect(&args.socket);
    let mut stream = stream.context("could not connect to the sidecar on this host")?;
    stream.write_all(format!("{member}\n{}\n", command.replace('\n', " ")).as_bytes())?;
    let mut answers = StdReader::new(stream.try_clone()?);
    let mut refusal = String::new();
    answers.read_line(&mut refusal)?;
    ensure!(refusal == "\n", "{member}: {}", refusal.trim());
    std::thread::spawn(move || {
        let _ = forward(&mut std::io::stdin().lock(), &mut stream);
        let _ = stream.shutdown(std::net::Shutdown::Write);
    });
    // Exit when the remote command's output ends, even if stdin is still open.
    forward(&mut answers, &mut std::io::stdout().lock())?;
    Ok(())
}

/// Copies bytes and flushes each chunk, because the other side waits for it.
fn forward(from: &mut impl Read, to: &mut impl Write) -> std::io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut chunk) {
            Ok(0) => return Ok(()),
            Ok(length) => {
                to.write_all(&chunk[..length])?;
                to.flush()?;
            }
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Accepts connections from `pgha backup-remote`.
pub(crate) fn listen(node: &Arc<Node>) -> Result<()> {
    let path = remote_socket(&node.config);
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path).with_context(|| path.display().to_string())?;
    let shared = Arc::clone(node);
    node.supervise("backup relay", async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    tokio::spawn(handle_connection(Arc::clone(&shared), stream));
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    });
    Ok(())
}

async fn handle_connection(node: Arc<Node>, stream: UnixStream) {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    let mut head = (&mut read).take(LINE_BYTES_MAX).lines();
    let (Ok(Some(member)), Ok(Some(command))) = (head.next_line().await, head.next_line().await)
    else {
        return;
    };
    // Bytes read beyond the header remain buffered in `read`.
    drop(head);
    match start_remote_command(&node, &member, &command).await {
        Ok((requests, answers)) => {
            if write.write_all(b"\n").await.is_ok() {
                let sends = async move { send(read, &requests, bytes).await };
                tokio::join!(sends, receive(answers, write));
            }
        }
        Err(why) => {
            let why = message(why);
            tracing::warn!(why, "could not run pgBackRest on {member}");
            let why = format!("{}\n", why.replace('\n', " "));
            let _ = write.write_all(why.as_bytes()).await;
        }
    }
}

/// Begins the command on another member.
async fn start_remote_command(
    node: &Node,
    name: &str,
    command: &str,
) -> Result<(mpsc::Sender<v1::RemoteBytes>, Streaming<v1::RemoteBytes>)> {
    let joined = node
        .joined()
        .context("this member has not joined a cluster yet")?;
    if !node.access.requires_secret() {
        bail!(
            "running pgBackRest on another member requires a cluster secret: see docs/security.md"
        );
    }
    let mut arguments =
        shlex::split(command).context("could not parse the pgBackRest command line")?;
    // The binary may have a different path on the other host.
    arguments.drain(..1.min(arguments.len()));
    let member = joined
        .connect_to_member(&name.into())
        .await
        .map_err(refusal)?;
    let first = v1::RemoteBytes {
        identity: Some(member.identity),
        arguments,
        data: Vec::new(),
    };
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let _ = sender.send(first).await;
    let mut client = BackupClient::new(member.channel);
    let answers = client.remote(ReceiverStream::new(receiver)).await;
    Ok((sender, answers.map_err(refusal)?.into_inner()))
}

/// Runs the command here, for another member.
pub(crate) fn serve(
    backups: &Backups,
    arguments: &[String],
    requests: Streaming<v1::RemoteBytes>,
) -> Result<Response<RemoteStream>, Status> {
    let refused = |text: String| Status::failed_precondition(text);
    let running = backups.tool.serve_remote(arguments);
    let mut running = running.map_err(|failure| refused(failure.text))?;
    let (input, output) = (running.stdin.take(), running.stdout.take());
    let (Some(input), Some(output)) = (input, output) else {
        return Err(refused(
            "could not open stdin or stdout of pgbackrest".to_owned(),
        ));
    };
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::spawn(async move {
        let sends = async move { send(output, &sender, |data| Ok(bytes(data))).await };
        // pgBackRest exits when its stdin closes, which happens when the call ends.
        tokio::join!(receive(requests, input), sends);
        let _ = running.wait().await;
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
}
