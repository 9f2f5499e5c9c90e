//! The member as a service of systemd: its unit, the messages to the service manager, and
//! `pgha setup`.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_harness::account::Account;
use pgha_harness::binaries::Binaries;
use pgha_harness::ctl::CommandOutput;
use pgha_harness::options::Ports;
use pgha_harness::scratch::Scratch;
use pgha_harness::skip;

/// No message may take longer, also on a busy machine.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn the_unit_passes_systemd_verification_and_security_analysis() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let unit = directory.path().join("pgha.service");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd/pgha.service");
    // The package is not installed here.
    let text = std::fs::read_to_string(source)?.replace("/usr/bin/pgha", "/bin/true");
    std::fs::write(&unit, text)?;
    let analyze = |arguments: &[&str]| {
        let mut command = Command::new("systemd-analyze");
        command.args(arguments).arg(&unit).output()
    };
    let Ok(verified) = analyze(&["verify", "--man=no"]) else {
        skip::report("the unit of systemd", "systemd-analyze is not installed");
        return Ok(());
    };
    // An unknown key prints a line but does not fail the command.
    let printed = [verified.stdout, verified.stderr].concat();
    ensure!(printed.is_empty(), "{}", String::from_utf8_lossy(&printed));
    let security = analyze(&["security", "--offline=true", "--threshold=30"])?;
    ensure!(security.status.success(), "{security:?}");
    Ok(())
}

#[test]
fn a_member_that_waits_for_others_notifies_readiness() -> anyhow::Result<()> {
    let account = Account::detect()?;
    let scratch = Scratch::new(&account)?;
    let pgha = Binaries::find()?.make_accessible(scratch.path())?.pgha;
    let socket = scratch.path().join("notify");
    let systemd = UnixDatagram::bind(&socket)?;
    account.chown(&socket)?;
    systemd.set_read_timeout(Some(NOTIFY_TIMEOUT))?;
    let mut ports = Ports::reserve()?;
    let mut port = || anyhow::Ok(format!("127.0.0.1:{}", ports.take()?));
    let (own, other) = (port()?, port()?);
    let mut command = account.command(&pgha, None);
    command
        .env("NOTIFY_SOCKET", &socket)
        .args(["run", "--witness", "--name", "n1", "--listen", &own])
        .args(["--peers", &format!("n1={own},n2={other}")])
        .args(["--http-listen", &port()?, "--proxy-rw", &port()?])
        .args(["--proxy-ro", &port()?, "--data-dir"])
        .arg(scratch.path().join("data"))
        .stderr(Stdio::null());
    let mut sidecar = command.spawn()?;
    let received = (|| {
        let next = || {
            let mut buffer = [0; 4096];
            let length = systemd.recv(&mut buffer).context("nothing was told")?;
            anyhow::Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
        };
        let first = [next()?, next()?, next()?];
        kill(Pid::from_raw(i32::try_from(sidecar.id())?), Signal::SIGTERM)?;
        while next()? != "STOPPING=1" {}
        anyhow::Ok(first)
    })();
    if received.is_err() {
        sidecar.kill()?;
    }
    ensure!(sidecar.wait()?.success() || received.is_err(), "it failed");
    let [ready, status, alive] = received?;
    let is_alive = ready == "READY=1" && alive == "WATCHDOG=1";
    ensure!(is_alive, "{ready}, {alive}");
    let has_status = status.starts_with("STATUS=") && status.len() > 10;
    ensure!(has_status, "{status}");
    Ok(())
}

/// `pgha setup` on a host where nothing has its ports.
struct Host {
    pgha: PathBuf,
    free: Vec<String>,
    _scratch: Scratch,
}

impl Host {
    fn new() -> anyhow::Result<Self> {
        let scratch = Scratch::new(&Account::detect()?)?;
        let mut ports = Ports::reserve()?;
        let mut free = Vec::new();
        for flag in ["--proxy-rw", "--proxy-ro", "--pg-listen"] {
            free.extend([flag.to_owned(), format!("0.0.0.0:{}", ports.take()?)]);
        }
        Ok(Self {
            pgha: Binaries::find()?.make_accessible(scratch.path())?.pgha,
            free,
            _scratch: scratch,
        })
    }

    /// `--replace`, as pgha may be installed on the host of the tests.
    fn setup(&self, flags: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.pgha);
        command.args(["setup", "--dry-run", "--yes", "--replace"]);
        Ok(command.args(&self.free).args(flags).output()?)
    }
}

#[test]
fn setup_shows_the_file_and_what_it_would_do() -> anyhow::Result<()> {
    let host = Host::new()?;
    let output = host.setup(&["--name", "db1", "--peers", "db1=127.0.0.1,db2=127.0.0.2:1"])?;
    ensure!(output.status.success(), "{output:?}");
    let shown = String::from_utf8(output.stdout)?;
    for part in [
        "Setting up db1:\n",
        "secret to /var/lib/pgha/secret\n",
        "  write the configuration to /etc/pgha/pgha.yml\n",
        "name: \"db1\"\npeers:\n  - \"db1=127.0.0.1:7400\"\n  - \"db2=127.0.0.2:1\"\n",
        "secret_file: \"/var/lib/pgha/secret\"\n",
    ] {
        ensure!(shown.contains(part), "no {part:?} in {shown}");
    }
    ensure!(!shown.contains("pgha1-"), "the secret is shown: {shown}");
    Ok(())
}

#[test]
fn setup_refuses_in_one_line_what_cannot_work() -> anyhow::Result<()> {
    let host = Host::new()?;
    let running = std::net::TcpListener::bind("127.0.0.1:0")?;
    let peers = &format!("db1=127.0.0.1,db2={}", running.local_addr()?);
    let cases: [(&[&str], &[&str]); 6] = [
        (
            &["--name", "db1", "--peers", peers],
            &["is already running", "--secret-file"],
        ),
        (&["--name", "db1"], &["--peers NAME=ADDRESS", "--join"]),
        (&["--name", "db3", "--peers", peers], &["db3", "peers"]),
        (
            &["--name", "db1", "--peers", peers, "--listen", "db1:1"],
            &["listen = \"db1:1\""],
        ),
        (
            &["--name", "db1", "--peers", peers, "--secret-file", "/none"],
            &["/none", "No such file"],
        ),
        (
            &["--config", "/x.yml"],
            &["/etc/pgha/pgha.yml", "systemctl enable"],
        ),
    ];
    for (flags, words) in cases {
        let output = host.setup(flags)?;
        CommandOutput::from(output).assert_refused(2, words)?;
    }
    Ok(())
}
