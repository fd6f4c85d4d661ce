//! Progress of the moves on standard error: a bar on a terminal, and otherwise a line from time to
//! time.
//!
//! A *move* reassigns the replicas of a partition. A *note* is a line above the bar about an
//! *obstacle*: a reason why a move cannot start or finish.

use std::collections::{BTreeMap, VecDeque};
use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, Instant};

use ottla_client_operations::balancer::{Obstacle, Progress, Reason};

use super::duration;
use super::view::bytes;
use crate::output::count;

/// Number of characters of the bar.
const WIDTH: usize = 20;
/// The rate is the average of this time.
const RATE_WINDOW: Duration = Duration::from_secs(30);
/// Minimum time between two lines if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between two notes that differ only in their figures.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct ProgressBar {
    /// The remaining bytes within [`RATE_WINDOW`], the oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// The largest remaining work seen so far, which counts as 100 %.
    total_bytes: u64,
    total_moves: usize,
    /// The latest progress line, if standard error is not a terminal.
    last_line: Option<Printed>,
    /// The last output of each current note. The key is the note without its digits.
    notes: BTreeMap<String, Printed>,
}

/// A text and the time at which it was printed.
struct Printed {
    time: Instant,
    text: String,
}

impl ProgressBar {
    /// Shows the remaining work, and the `notes` that are new.
    pub fn update(&mut self, progress: &Progress, notes: Vec<Obstacle>) {
        self.note(notes);

        let moves = progress.remaining_moves();
        if moves == 0 {
            return self.clear();
        }

        let now = Instant::now();
        let (share, line) = self.record(now, moves, progress.remaining_bytes());
        if stderr().is_terminal() {
            let bar = "#".repeat((share * WIDTH as f64) as usize);
            // Return to the start of the line and erase it. This crate's own `eprint!` would escape
            // the control characters.
            std::eprint!("\r\x1b[K[{bar:WIDTH$}] {line}");
        } else if self.is_line_due(now, &line) {
            eprintln!("{line}");
            self.last_line = Some(Printed {
                time: now,
                text: line,
            });
        }
    }

    fn is_line_due(&self, now: Instant, line: &str) -> bool {
        match &self.last_line {
            Some(last) => now - last.time >= LINE_INTERVAL && last.text != line,
            None => true,
        }
    }

    /// Adds a sample. Returns the completed share of the work, and its description.
    fn record(&mut self, now: Instant, moves: usize, remaining_bytes: u64) -> (f64, String) {
        self.total_bytes = self.total_bytes.max(remaining_bytes);
        self.total_moves = self.total_moves.max(moves);
        self.samples.retain(|(time, _)| now - *time <= RATE_WINDOW);
        self.samples.push_back((now, remaining_bytes));

        // Moves that copy no data are measured by their number. The caller ensures that there is at
        // least one.
        let share = match self.total_bytes {
            0 => 1.0 - moves as f64 / self.total_moves as f64,
            total => 1.0 - remaining_bytes as f64 / total as f64,
        };
        let percent = (share * 100.0).floor();
        let moves = count(moves, "move");
        let mut line = format!(
            "{percent:.0} %, {moves} and {} left",
            bytes(remaining_bytes)
        );

        // A rate and an estimate exist only if the remaining bytes have decreased within the
        // window.
        if let Some(&(time, earlier_bytes)) = self.samples.front()
            && earlier_bytes > remaining_bytes
        {
            let rate = (earlier_bytes - remaining_bytes) as f64 / (now - time).as_secs_f64();
            let left =
                Duration::try_from_secs_f64(remaining_bytes as f64 / rate).unwrap_or(Duration::MAX);
            line += &format!(", {}/s, about {}", bytes(rate as u64), duration(left));
        }

        (share, line)
    }

    /// Prints the `notes` that the previous call did not have.
    ///
    /// A note often contains figures that change with every call. To keep it from flooding the
    /// output, notes that differ only in their digits count as the same note, which is printed
    /// again at most once per `NOTE_INTERVAL`.
    pub fn note(&mut self, notes: Vec<Obstacle>) {
        let mut previous = std::mem::take(&mut self.notes);
        for obstacle in notes {
            let text = obstacle.to_string();
            let key = text.replace(|c: char| c.is_ascii_digit(), "");
            if self.notes.contains_key(&key) {
                continue;
            }

            let printed = match previous.remove(&key) {
                Some(last) if last.text == text || last.time.elapsed() < NOTE_INTERVAL => last,
                _ => {
                    self.print(&waiting_line(&obstacle));
                    Printed {
                        time: Instant::now(),
                        text,
                    }
                }
            };
            self.notes.insert(key, printed);
        }
    }

    /// Prints a line in place of the bar.
    pub fn print(&self, line: &str) {
        self.clear();
        eprintln!("{line}");
    }

    /// Erases the bar.
    pub fn clear(&self) {
        if stderr().is_terminal() {
            std::eprint!("\r\x1b[K");
        }
    }
}

/// Formats an obstacle as a line that starts with "waiting". Its reason is omitted if it is the
/// same word.
fn waiting_line(obstacle: &Obstacle) -> String {
    if obstacle.reason == Some(Reason::Waiting.to_string()) {
        format!("waiting: {}", obstacle.message)
    } else {
        format!("waiting: {obstacle}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_follows_the_recent_rate() {
        let mut bar = ProgressBar::default();
        let start = Instant::now();
        let mut line = |seconds, moves, mib: u64| {
            let (_, line) = bar.record(start + Duration::from_secs(seconds), moves, mib << 20);
            line
        };

        assert_eq!(line(0, 4, 400), "0 %, 4 moves and 400 MiB left");
        assert_eq!(
            line(20, 2, 200),
            "50 %, 2 moves and 200 MiB left, 10.0 MiB/s, about 20 s"
        );
        assert_eq!(
            line(40, 1, 100),
            "75 %, 1 move and 100 MiB left, 5.0 MiB/s, about 20 s"
        );
    }
}
