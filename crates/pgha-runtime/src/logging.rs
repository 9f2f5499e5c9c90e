//! Logs to standard error, in human-readable form by default. A dedicated thread writes the lines:
//! the reader may be stalled or gone, and neither may block a lease renewal.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// Levels for libraries that would log too much at pgha's own level, including statements that
/// contain the replication role's secret.
const QUIET: &str = "openraft=off,sled=warn,h2=warn,hyper=warn,tower=warn,tonic=warn,\
     tokio_postgres=info";

/// Maximum number of queued lines; beyond it, new lines are dropped.
const LINES_MAX: usize = 4096;

/// How long an exiting process waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);

/// Whether the log format is JSON.
static IS_JSON: AtomicBool = AtomicBool::new(false);

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Human,
    /// One JSON object per line.
    Json,
}

impl std::fmt::Display for LogFormat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Human => "human",
            Self::Json => "json",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub format: LogFormat,
    /// A level or directives, known to parse as a `tracing` filter.
    pub filter: String,
}

/// Starts logging.
pub fn start(config: &LogConfig) {
    let lines = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
    let (lines, writer) = lines.finish(std::io::stderr());
    *WRITER.lock() = Some(writer);
    // The library would report a line that cannot be written to the same standard error, which
    // panics.
    let lines = fmt::layer().log_internal_errors(false).with_writer(lines);
    let (filter, handle) = reload::Layer::new(filter(config));
    let _ = FILTER.set(handle);
    let filtered = tracing_subscriber::registry().with(filter);
    IS_JSON.store(config.format == LogFormat::Json, Ordering::Relaxed);
    match config.format {
        LogFormat::Human => filtered
            .with(lines.with_target(false).with_ansi(false))
            .init(),
        LogFormat::Json => filtered.with(lines.json().flatten_event(true)).init(),
    }
}

/// Changes the log level.
pub fn set_level(config: &LogConfig) {
    if let Some(handle) = FILTER.get() {
        // It fails only if logging has ended.
        let _ = handle.reload(filter(config));
    }
}

fn filter(config: &LogConfig) -> EnvFilter {
    let filter = EnvFilter::try_new(format!("{QUIET},{}", config.filter));
    filter.unwrap_or_else(|_| EnvFilter::new("info"))
}

/// An optional field's value. If absent, it is omitted from human-readable logs and is an empty
/// string in JSON.
pub fn field(value: Option<&str>) -> Option<&str> {
    let empty = IS_JSON.load(Ordering::Relaxed).then_some("");
    value.or(empty)
}

/// A field value that appears only in JSON logs, because the message already conveys it.
pub fn json_only(value: &str) -> Option<&str> {
    IS_JSON.load(Ordering::Relaxed).then_some(value)
}

/// Flushes the queued lines, for about a second at most. Call this before the process exits or is
/// replaced; nothing is logged afterwards.
pub fn shutdown() {
    let Some(writer) = WRITER.lock().take() else {
        return;
    };
    // If the reader is stalled, the writer reports that on standard output, which may have the same
    // reader.
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        drop(writer);
        let _ = ended.send(());
    });
    let _ = end.recv_timeout(FLUSH_TIMEOUT);
}
