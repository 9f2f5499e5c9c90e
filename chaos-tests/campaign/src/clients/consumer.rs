//! Consumers of logical slots. Each appends the output of `test_decoding` to a file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use pgha_core::Lsn;
use pgha_harness::netns::Namespace;
use pgha_harness::sql::Target;
use tokio::process::Command;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Changes per query, so that a backlog from heavy load cannot make every query time out.
const BATCH: usize = 20_000;
const NEW_SLOT: &str = "new slot at ";

/// Does what the owner of a consumer does about a lost slot: creates it, and notes where it begins.
/// `is_lost` lasts until that is done.
async fn replace_lost_slot(
    port: &Target,
    slot: &str,
    file: &Path,
    is_lost: &mut bool,
) -> anyhow::Result<()> {
    let session = port.connect(POLL_INTERVAL).await?;
    let start = format!(
        "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = '{slot}'"
    );
    if session.rows(&start).await?.is_empty() {
        *is_lost = true;
        let version = "SELECT current_setting('server_version_num')::int";
        let failover = match session.value::<i32>(version).await? {
            ..170_000 => "",
            _ => ", failover => true",
        };
        let create = format!(
            "SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding'{failover})"
        );
        session.run(&create).await?;
    }
    if *is_lost {
        let start: Option<String> = session.value(&start).await?;
        let start = start.context("the slot is still being created")?;
        append(file, &format!("\n{NEW_SLOT}{start}\n"))?;
        *is_lost = false;
    }
    Ok(())
}

fn append(file: &Path, text: &str) -> std::io::Result<()> {
    let mut file = File::options().create(true).append(true).open(file)?;
    file.write_all(text.as_bytes())
}

/// Reads the slot every few seconds.
pub(super) async fn poll(ports: Vec<Target>, slot: &str, file: PathBuf) {
    let mut is_lost = false;
    for port in ports.iter().cycle() {
        if replace_lost_slot(port, slot, &file, &mut is_lost)
            .await
            .is_ok()
        {
            while matches!(read_once(port, slot, &file).await, Ok(BATCH..)) {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Confirms changes only after storing them, so that a lost response loses none. Returns their
/// number.
async fn read_once(port: &Target, slot: &str, file: &Path) -> anyhow::Result<usize> {
    let session = port.connect(POLL_INTERVAL).await?;
    let peek = format!(
        "SELECT lsn::text, data FROM pg_logical_slot_peek_changes('{slot}', NULL, {BATCH})"
    );
    let changes = session.rows(&peek).await?;
    let text: String = changes.iter().flat_map(|row| [row.get(1), "\n"]).collect();
    append(file, &text)?;
    if let Some(last) = changes.last() {
        let lsn: &str = last.get(0);
        session
            .run(&format!(
                "SELECT pg_replication_slot_advance('{slot}', '{lsn}')"
            ))
            .await?;
    }
    Ok(changes.len())
}

/// Streams the slot with `pg_recvlogical`.
pub(super) async fn stream(ports: Vec<Target>, slot: &str, file: PathBuf, bin: PathBuf) {
    let mut is_lost = false;
    for port in ports.iter().cycle() {
        if replace_lost_slot(port, slot, &file, &mut is_lost)
            .await
            .is_err()
        {
            sleep(RECONNECT_INTERVAL).await;
            continue;
        }
        let server = format!(
            "host={} port={} user=postgres dbname=postgres connect_timeout=4 tcp_user_timeout=8000",
            port.address.ip(),
            port.address.port()
        );
        let command = Namespace::command(port.namespace.as_ref(), bin.join("pg_recvlogical"));
        let _retried = Command::from(command)
            .args([
                "--start",
                "--no-loop",
                "--fsync-interval=1",
                "--status-interval=1",
            ])
            .args(["--dbname", &server, "--slot", slot, "--file"])
            .arg(&file)
            .env("PGPASSWORD", &port.password)
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .status()
            .await;
        sleep(RECONNECT_INTERVAL).await;
    }
}

/// The keys of the rows in a consumer's file.
pub(super) fn received(file: &Path) -> BTreeSet<(i32, i64)> {
    let key = |line: &str| {
        let (_, values) = line.split_once("pgha_load: INSERT: writer[integer]:")?;
        let (writer, number) = values.split_once(" number[bigint]:")?;
        Some((writer.parse().ok()?, number.parse().ok()?))
    };
    std::fs::read_to_string(file)
        .unwrap_or_default()
        .lines()
        .filter_map(key)
        .collect()
}

/// Where the slots begin that the consumer's owner has created.
pub(super) fn new_slots(file: &Path) -> Vec<Lsn> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let starts = text.lines().filter_map(|line| line.strip_prefix(NEW_SLOT));
    starts.filter_map(|start| start.parse().ok()).collect()
}
