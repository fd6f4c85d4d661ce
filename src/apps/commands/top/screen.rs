//! Full-screen terminal output and keyboard input.

use std::io::{self, Read as _, Write as _, stdin, stdout};
use std::thread;

use crossterm::terminal::{disable_raw_mode, enable_raw_mode, window_size};
use ottla_client::terminal::escape_line;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Escape sequences that switch to the alternate screen and hide the cursor, and that undo both.
const OPEN: &str = "\x1b[?1049h\x1b[?25l";
const CLOSE: &str = "\x1b[?25h\x1b[?1049l";
/// Escape sequences for a synchronized update: the terminal renders the output between them at
/// once. The first also moves the cursor to the top left, and the second erases the rest of the
/// screen.
const BEGIN_UPDATE: &str = "\x1b[?2026h\x1b[H";
const END_UPDATE: &str = "\x1b[J\x1b[?2026l";
const CLEAR_REST_OF_LINE: &str = "\x1b[K";
/// In raw mode, Ctrl-C arrives as this byte instead of a signal.
const CTRL_C: u8 = 3;
const ESCAPE: u8 = 0x1b;
/// Size of terminals that do not report one.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// Terminal in raw mode on the alternate screen. Dropping it restores the terminal.
pub struct Screen {
    keys: Receiver<Event>,
    resized: Signal,
    terminated: Signal,
    hung_up: Signal,
}

/// A key press or a signal.
pub enum Event {
    Quit,
    Resized,
    /// Sort by a column further to the right, or to the left if negative.
    SortTopics(isize),
    SortGroups(isize),
}

impl Screen {
    pub fn open() -> io::Result<Self> {
        let (sender, keys) = channel(1);
        // Create the screen before changing the terminal, so that `drop` restores it after an
        // error.
        let screen = Self {
            keys,
            resized: signal(SignalKind::window_change())?,
            terminated: signal(SignalKind::terminate())?,
            hung_up: signal(SignalKind::hangup())?,
        };
        enable_raw_mode()?;
        write(OPEN)?;

        // The thread is detached and runs until the process exits, because a read from the terminal
        // cannot be cancelled.
        thread::Builder::new().spawn(move || read_keys(&sender))?;
        Ok(screen)
    }

    /// Replaces the contents of the screen.
    pub fn draw(&mut self, lines: &[String]) -> io::Result<()> {
        let lines: Vec<String> = lines
            .iter()
            .map(|line| format!("{line}{CLEAR_REST_OF_LINE}"))
            .collect();
        write(&format!("{BEGIN_UPDATE}{}{END_UPDATE}", lines.join("\r\n")))
    }

    /// Waits for the next key press or signal.
    pub async fn event(&mut self) -> Event {
        tokio::select! {
            key = self.keys.recv() => key.unwrap_or(Event::Quit),
            _ = self.resized.recv() => Event::Resized,
            _ = self.terminated.recv() => Event::Quit,
            _ = self.hung_up.recv() => Event::Quit,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = write(CLOSE);
        let _ = disable_raw_mode();
    }
}

/// Reads key presses and sends them as events, until the terminal is closed.
fn read_keys(events: &Sender<Event>) {
    let mut bytes = [0; 32];
    while let Ok(length @ 1..) = stdin().read(&mut bytes) {
        let key = bytes.get(..length).unwrap_or_default();
        if let Some(event) = key_event(key)
            && events.blocking_send(event).is_err()
        {
            return;
        }
    }
}

/// Interprets the bytes of a key. An arrow key sends Escape, then `[` or `O` depending on the
/// terminal's cursor key mode, and then `A` for up, `B` for down, `C` for right or `D` for left.
fn key_event(key: &[u8]) -> Option<Event> {
    match key {
        [b'q' | b'Q' | CTRL_C, ..] => Some(Event::Quit),
        [b'\t', ..] | [ESCAPE, b'[' | b'O', b'C', ..] => Some(Event::SortTopics(1)),
        [ESCAPE, b'[' | b'O', b'D', ..] => Some(Event::SortTopics(-1)),
        [ESCAPE, b'[' | b'O', b'B', ..] => Some(Event::SortGroups(1)),
        [ESCAPE, b'[' | b'O', b'A', ..] => Some(Event::SortGroups(-1)),
        _ => None,
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut terminal = stdout().lock();
    terminal.write_all(text.as_bytes())?;
    terminal.flush()
}

/// Cuts a line to the width of the screen. Control characters are escaped.
pub fn fit(line: &str, width: usize) -> String {
    escape_line(line).chars().take(width).collect()
}

/// Returns the width and the height of the terminal.
pub fn size() -> (usize, usize) {
    match window_size() {
        Ok(size) if size.columns > 0 && size.rows > 0 => (size.columns.into(), size.rows.into()),
        _ => DEFAULT_SIZE,
    }
}
