//! Verifies that PostgreSQL runs with pgha's library, which holds the gate. A server without it
//! serves no clients.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use pgha_data::files::blocking_io;
use pgha_data::manual_start::prevent_restart;
use pgha_guard::preload;
use pgha_postgres::session::{LoginOutcome, try_login};
use pgha_proxy::Postmaster;
use tokio::time::sleep;

use super::LocalPostgres;

/// Begins each reason why this member's PostgreSQL cannot run.
pub const LIBRARY_UNUSABLE: &str = "PostgreSQL cannot be fenced";
const RETRY_DELAY: Duration = Duration::from_millis(100);
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// The test fails once PostgreSQL has answered this many ordinary logins that came after it. Time
/// alone proves nothing: the server may be slow or suspended.
const OVERTAKEN_MAX: u32 = 3;

fn identity(binary: &Path) -> Option<(u64, i64)> {
    binary
        .metadata()
        .ok()
        .map(|file| (file.ino(), file.ctime()))
}

impl LocalPostgres {
    /// Checks before a start that the binary loads the library.
    pub(super) fn check_library(&self) -> anyhow::Result<()> {
        let binary = self.installation().binary("postgres");
        let (now, known) = (identity(&binary), self.cache.library.lock().clone());
        let outcome = match known {
            Some((of, outcome)) if of == now => outcome,
            _ => preload::check(&binary)
                .inspect(|()| *self.cache.library.lock() = Some((now, Ok(())))),
        };
        outcome.map_err(|why| anyhow::anyhow!("{LIBRARY_UNUSABLE}: {why}"))
    }

    /// Returns the postmaster once a test login has passed through the library. After a failure, the
    /// same binary is not started again.
    pub async fn test_library(&self) -> Result<Postmaster, String> {
        let inbox = self.layout.run_dir.join(preload::INBOX);
        let passed = async {
            loop {
                if let Ok(postmaster) = blocking_io(|| Postmaster::connect(&inbox))
                    && postmaster.test_login().await.is_ok()
                {
                    let prevented = blocking_io(|| prevent_restart(&self.layout.data_dir));
                    if let Err(error) = prevented {
                        tracing::warn!(%error, "could not keep `pg_ctl restart` from working");
                    }
                    // The health checks repeat this, and report a failure.
                    let _ = blocking_io(|| self.publish_host_files());
                    return postmaster;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let overtaken = async {
            let mut answered = 0;
            while answered < OVERTAKEN_MAX {
                sleep(LOGIN_INTERVAL).await;
                let outcome = try_login(&self.session_options(), LOGIN_INTERVAL).await;
                answered = if outcome == LoginOutcome::Answered {
                    answered + 1
                } else {
                    0
                };
            }
        };
        tokio::select! {
            biased;
            postmaster = passed => return Ok(postmaster),
            () = overtaken => {}
        }
        let binary = self.installation().binary("postgres");
        let why = format!(
            "a test login to {} did not pass through pgha's library; install a standard build of \
             PostgreSQL, and check that a wrapper script keeps LD_PRELOAD and all open files",
            binary.display()
        );
        *self.cache.library.lock() = Some((blocking_io(|| identity(&binary)), Err(why.clone())));
        Err(format!("{LIBRARY_UNUSABLE}: {why}"))
    }
}
