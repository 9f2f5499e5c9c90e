//! Shows the view on the terminal's alternate screen, and restores the terminal afterwards.

use std::io::{self, IsTerminal, Read, stdout};

use crossterm::cursor::{Hide, Show};
use crossterm::execute;
use crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode, size,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::command::watch::redraw;
use crate::error::Result;
use crate::output::write_out;

/// What a terminal in raw mode sends for Ctrl-C.
const CTRL_C: u8 = 3;
/// The size assumed for a terminal that reports none, such as a serial console or `script`.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

/// The terminal, restored on drop.
pub(super) struct Screen {
    is_raw_mode: bool,
    needs_clear: bool,
    resized: Signal,
}

impl Screen {
    /// Returns `None` if stdout is not a terminal, or is a dumb one.
    pub(super) fn open() -> Result<Option<Self>> {
        let is_dumb = std::env::var_os("TERM").is_none_or(|name| name == "dumb");
        if !stdout().is_terminal() || is_dumb {
            return Ok(None);
        }
        let resized = signal(SignalKind::window_change())?;
        // Without terminal input there is no `q`, and Ctrl-C arrives as a signal.
        let is_raw_mode = io::stdin().is_terminal() && enable_raw_mode().is_ok();
        let screen = Self {
            is_raw_mode,
            needs_clear: true,
            resized,
        };
        execute!(stdout(), EnterAlternateScreen, Hide)?;
        Ok(Some(screen))
    }

    /// Starts listening for the keys and signals that quit the view.
    pub(super) fn listen_for_quit(&self) -> Result<QuitListener> {
        let (sender, keys) = mpsc::channel(1);
        if self.is_raw_mode {
            // Use a plain thread, because the runtime would wait for a read that never returns.
            std::thread::spawn(move || {
                let mut keys = io::stdin().lock().bytes().map_while(Result::ok);
                if keys.any(|key| matches!(key, b'q' | b'Q' | CTRL_C)) {
                    let _ = sender.blocking_send(());
                }
            });
        }
        Ok(QuitListener {
            keys,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Draws the text that `frame` renders for the terminal's width, clipped to the screen.
    pub(super) fn draw(&mut self, frame: impl FnOnce(usize) -> String) -> Result {
        let (columns, rows) = size().unwrap_or(DEFAULT_SIZE);
        let known = |cells: u16, otherwise: u16| if cells == 0 { otherwise } else { cells };
        let (columns, rows) = (known(columns, DEFAULT_SIZE.0), known(rows, DEFAULT_SIZE.1));
        let text = frame(columns.into());
        // A line break after the last row would scroll the screen.
        let lines = text.lines().take(usize::from(rows).saturating_sub(1));
        let fits = |line: &str| {
            line.chars()
                .take(columns.into())
                .chain(['\n'])
                .collect::<String>()
        };
        let lines: String = lines.map(fits).collect();
        write_out(&redraw(&lines, std::mem::take(&mut self.needs_clear)))
    }

    /// Waits until the terminal is resized.
    pub(super) async fn resized(&mut self) {
        self.resized.recv().await;
        self.needs_clear = true;
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = execute!(stdout(), Show, LeaveAlternateScreen);
        if self.is_raw_mode {
            let _ = disable_raw_mode();
        }
    }
}

/// Waits for a key or signal that quits the view.
pub(super) struct QuitListener {
    keys: mpsc::Receiver<()>,
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl QuitListener {
    pub(super) async fn wait(&mut self) {
        tokio::select! {
            // Without a sender, only signals can quit.
            Some(()) = self.keys.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}
