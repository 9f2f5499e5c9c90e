//! `pgha-ctl status --watch`: prints the status whenever it changes.

use std::io::IsTerminal;
use std::time::Duration;

use pgha_proto::json::status::Status;
use tokio::time::{Interval, MissedTickBehavior};

use super::status;
use crate::error::Result;
use crate::output::{has_reader, note};
use crate::session::Session;

/// How often the status is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: &Session) -> Result {
    let mut shown: Option<Status> = None;
    let poll = async || status::fetch(session).await;
    poll_loop(POLL_INTERVAL, poll, |status, reconnected| {
        if reconnected || shown.as_ref().is_none_or(|shown| differs(shown, &status)) {
            let text = |status: &Status| frame(status, shown.is_none());
            session.output.print_item(&status, text)?;
            shown = Some(status);
        }
        Ok(())
    })
    .await
}

/// Polls the cluster and passes each result to `show`, with a flag for the first success after an
/// error. Runs until the output is closed or a signal arrives.
pub(super) async fn poll_loop<T>(
    interval: Duration,
    mut poll: impl AsyncFnMut() -> Result<T>,
    mut show: impl FnMut(T, bool) -> Result,
) -> Result {
    let mut lost = None;
    let mut ticks = ticks(interval);
    while has_reader() {
        ticks.tick().await;
        match poll().await {
            Ok(found) => show(found, lost.take().is_some())?,
            Err(error) => {
                // Print each distinct error once, not every second.
                let why = error.to_string();
                if lost.as_ref() != Some(&why) {
                    note(&format!("pgha-ctl: {why}"));
                }
                lost = Some(why);
            }
        }
    }
    Ok(())
}

/// Returns an interval that does not catch up on ticks missed during a slow poll.
pub(super) fn ticks(interval: Duration) -> Interval {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Compares two statuses, ignoring their age.
fn differs(shown: &Status, status: &Status) -> bool {
    let aged = Status {
        stale_ms: shown.stale_ms,
        ..status.clone()
    };
    *shown != aged
}

fn frame(status: &Status, first: bool) -> String {
    let text = status::text(status);
    match std::io::stdout().is_terminal() {
        true => redraw(&text, first),
        false => text + "\n",
    }
}

/// Overwrites the screen line by line, because clearing it first would flicker.
pub(super) fn redraw(text: &str, first: bool) -> String {
    const CLEAR: &str = "\x1b[2J";
    const HOME: &str = "\x1b[H";
    // A terminal in raw mode needs an explicit carriage return.
    const CLEAR_LINE: &str = "\x1b[K\r\n";
    const CLEAR_BELOW: &str = "\x1b[J";
    let clear = if first { CLEAR } else { "" };
    format!(
        "{clear}{HOME}{}{CLEAR_BELOW}",
        text.replace('\n', CLEAR_LINE)
    )
}

#[cfg(test)]
mod tests {
    use pgha_proto::v1;

    use super::*;

    #[test]
    fn age_alone_is_no_change() {
        let old = Status::from(v1::StatusReply {
            stale_ms: 1,
            ..Default::default()
        });
        let aged = Status {
            stale_ms: 900,
            ..old.clone()
        };
        assert!(!differs(&old, &aged));
        let other = Status {
            quorum: true,
            ..aged
        };
        assert!(differs(&old, &other));
    }

    #[test]
    fn only_the_first_frame_clears_the_screen() {
        assert_eq!(
            redraw("a\nb\n", true),
            "\x1b[2J\x1b[Ha\x1b[K\r\nb\x1b[K\r\n\x1b[J"
        );
        assert_eq!(redraw("a\n", false), "\x1b[Ha\x1b[K\r\n\x1b[J");
    }
}
