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
    total: Work,
    /// The latest progress line, if standard error is not a terminal.
    last_line: Option<Printed>,
    /// The last output of each current note. The key is the note without its digits.
    notes: BTreeMap<String, Printed>,
}

/// A number of moves, and the bytes that they copy.
#[derive(Clone, Copy, Default)]
struct Work {
    moves: usize,
    bytes: u64,
}

/// A text and the time at which it was printed.
struct Printed {
    time: Instant,
    text: String,
}

impl ProgressBar {
    /// Shows the remaining work, and the `notes` that are new.
    pub fn update(&mut self, progress: &Progress, notes: Vec<Obstacle>) {
        self.print_notes(notes);

        let moves = progress.remaining_moves();
        if moves == 0 {
            return self.clear();
        }

        let now = Instant::now();
        let remaining = Work {
            moves,
            bytes: progress.remaining_bytes(),
        };
        self.add_sample(now, remaining);

        let line = self.describe(now, remaining);
        if stderr().is_terminal() {
            let bar = "#".repeat((self.completed_share(remaining) * WIDTH as f64) as usize);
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

    fn add_sample(&mut self, now: Instant, remaining: Work) {
        self.total.bytes = self.total.bytes.max(remaining.bytes);
        self.total.moves = self.total.moves.max(remaining.moves);

        self.samples.retain(|(time, _)| now - *time <= RATE_WINDOW);
        self.samples.push_back((now, remaining.bytes));
    }

    /// Returns the completed share of the work, from 0 to 1.
    fn completed_share(&self, remaining: Work) -> f64 {
        // Moves that copy no data are measured by their number. The caller ensures that there is at
        // least one.
        match self.total.bytes {
            0 => 1.0 - remaining.moves as f64 / self.total.moves as f64,
            total_bytes => 1.0 - remaining.bytes as f64 / total_bytes as f64,
        }
    }

    /// Returns the copied bytes per second, if the remaining bytes have decreased within
    /// [`RATE_WINDOW`].
    fn rate(&self, now: Instant, remaining: Work) -> Option<f64> {
        let &(time, earlier_bytes) = self.samples.front()?;
        if earlier_bytes <= remaining.bytes {
            return None;
        }
        Some((earlier_bytes - remaining.bytes) as f64 / (now - time).as_secs_f64())
    }

    /// Describes the remaining work, with an estimate of its duration if the rate is known.
    fn describe(&self, now: Instant, remaining: Work) -> String {
        let percent = (self.completed_share(remaining) * 100.0).floor();
        let moves = count(remaining.moves, "move");
        let mut line = format!(
            "{percent:.0} %, {moves} and {} left",
            bytes(remaining.bytes)
        );

        if let Some(rate) = self.rate(now, remaining) {
            let left =
                Duration::try_from_secs_f64(remaining.bytes as f64 / rate).unwrap_or(Duration::MAX);
            line += &format!(", {}/s, about {}", bytes(rate as u64), duration(left));
        }
        line
    }

    /// Prints the `notes` that the previous call did not have.
    ///
    /// A note often contains figures that change with every call. To keep it from flooding the
    /// output, notes that differ only in their digits count as the same note, which is printed
    /// again at most once per `NOTE_INTERVAL`.
    pub fn print_notes(&mut self, notes: Vec<Obstacle>) {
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
            let now = start + Duration::from_secs(seconds);
            let remaining = Work {
                moves,
                bytes: mib << 20,
            };
            bar.add_sample(now, remaining);
            bar.describe(now, remaining)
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
