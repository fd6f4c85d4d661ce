//! Suppresses repeated log lines, so that a client that repeats an invalid request cannot fill the
//! disk. The first few identical lines of each minute are written, and the next one after that
//! minute contains the number of suppressed lines. The lines of the authorizer are an audit trail,
//! so all of them are written, as in Kafka.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use ottla_api::configs::loggers::AUTHORIZER_TARGET;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of equal lines to write per window.
const EQUAL_LINES_MAX: u32 = 3;
/// Maximum number of different lines to track. Further ones are always written.
const REMEMBERED_MAX: usize = 1024;

/// Formats events with `F` and suppresses repeated ones.
pub(super) struct RateLimited<F> {
    format: F,
    recent: Mutex<RecentLines>,
}

impl<F> RateLimited<F> {
    pub fn new(format: F) -> Self {
        Self {
            format,
            recent: Mutex::default(),
        }
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        // DEBUG and TRACE lines are never suppressed.
        let is_detail = *event.metadata().level() > Level::INFO;
        if is_detail || event.metadata().target() == AUTHORIZER_TARGET {
            return self.format.format_event(context, writer, event);
        }

        let verdict = self.recent.lock().record(event_hash(event), Instant::now());
        match verdict {
            // Nothing is written for a suppressed line, not even a line break.
            Verdict::Suppress => Ok(()),
            Verdict::Write => self.format.format_event(context, writer, event),
            Verdict::WriteWithCount(count) => {
                let mut line = String::new();
                self.format
                    .format_event(context, Writer::new(&mut line), event)?;
                writeln!(writer, "{}", with_count(line.trim_end(), count))
            }
        }
    }
}

/// Adds the number of previously suppressed lines to a line.
fn with_count(line: &str, count: u32) -> String {
    if line.starts_with('{')
        && let Some(json) = line.strip_suffix('}')
    {
        format!("{json},\"held_back\":{count}}}")
    } else if line.starts_with('[')
        && let Some((message, logger)) = line.rsplit_once(" (")
    {
        // In Apache Kafka's layout, the logger ends the line.
        format!("{message} held_back={count} ({logger}")
    } else {
        format!("{line} held_back={count}")
    }
}

/// What to do with one occurrence of a line.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Write,
    /// Write it with the number of equal lines that were suppressed in the previous window.
    WriteWithCount(u32),
    Suppress,
}

#[derive(Default)]
struct RecentLines {
    /// The current window of each line, by [`event_hash`].
    windows: HashMap<u64, Window>,
}

/// The occurrences of one line since `start`, including the suppressed ones.
struct Window {
    start: Instant,
    lines: u32,
}

impl Window {
    /// Starts a window with its first line.
    fn new(start: Instant) -> Self {
        Self { start, lines: 1 }
    }

    fn is_over(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.start) >= WINDOW
    }
}

impl RecentLines {
    /// Counts an occurrence of the line with this hash, and decides whether it is written.
    fn record(&mut self, hash: u64, now: Instant) -> Verdict {
        let Some(window) = self.windows.get_mut(&hash) else {
            self.track(hash, now);
            return Verdict::Write;
        };

        if window.is_over(now) {
            let suppressed = window.lines.saturating_sub(EQUAL_LINES_MAX);
            *window = Window::new(now);
            return match suppressed {
                0 => Verdict::Write,
                count => Verdict::WriteWithCount(count),
            };
        }

        window.lines = window.lines.saturating_add(1);
        if window.lines <= EQUAL_LINES_MAX {
            Verdict::Write
        } else {
            Verdict::Suppress
        }
    }

    /// Starts the window of a new line, unless too many lines have a current window.
    fn track(&mut self, hash: u64, now: Instant) {
        if self.windows.len() >= REMEMBERED_MAX {
            self.windows.retain(|_, window| !window.is_over(now));
        }
        if self.windows.len() < REMEMBERED_MAX {
            self.windows.insert(hash, Window::new(now));
        }
    }
}

/// Hash of the contents of an event, without its timestamp.
fn event_hash(event: &Event<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    event.metadata().callsite().hash(&mut hasher);
    event.record(&mut FieldHasher(&mut hasher));
    hasher.finish()
}

/// Feeds the formatted fields of an event to a hasher, without allocating their text.
struct FieldHasher<'a>(&'a mut DefaultHasher);

impl fmt::Write for FieldHasher<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

impl Visit for FieldHasher<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a hasher cannot fail.
        let _ = write!(self, "{}={value:?};", field.name());
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn equal_lines_are_written_a_few_times() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(move || writer.clone())
            .with_ansi(false)
            .map_event_format(RateLimited::new)
            .boxed();

        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for round in 0..10 {
                tracing::warn!(topic = "a", "it cannot be created");
                tracing::warn!(topic = "b", round, "it cannot be created");
                tracing::info!(target: AUTHORIZER_TARGET, "authorization");
            }
        });

        let text = String::from_utf8(lines.0.lock().clone()).expect("text");
        let count = |word: &str| text.lines().filter(|line| line.contains(word)).count();
        assert_eq!(
            (count("topic=\"a\""), count("topic=\"b\"")),
            (3, 10),
            "{text}"
        );
        assert_eq!(count("authorization"), 10, "{text}");
        assert_eq!(text.lines().count(), 23, "no empty lines");
    }

    #[test]
    fn the_number_of_suppressed_lines_is_logged() {
        let mut recent = RecentLines::default();
        let started = Instant::now();

        let written = (0..100)
            .filter(|_| recent.record(1, started) != Verdict::Suppress)
            .count();
        assert_eq!(written, 3);

        assert_eq!(recent.record(2, started), Verdict::Write);
        assert_eq!(
            recent.record(1, started + WINDOW),
            Verdict::WriteWithCount(97)
        );
        assert_eq!(recent.record(1, started + WINDOW), Verdict::Write);

        assert_eq!(
            with_count("WARN it fails", 97),
            "WARN it fails held_back=97"
        );
        assert_eq!(with_count("{\"a\":1}", 97), "{\"a\":1,\"held_back\":97}");
    }

    #[test]
    fn different_lines_are_all_written() {
        let mut recent = RecentLines::default();
        let started = Instant::now();

        let many = (0..10_000).all(|text| recent.record(text, started) == Verdict::Write);
        assert!(many && recent.windows.len() == REMEMBERED_MAX);

        recent.record(20_000, started + WINDOW);
        assert_eq!(recent.windows.len(), 1, "those of before are forgotten");
    }
}
