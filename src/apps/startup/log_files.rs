//! `server.log` and `kafka-authorizer.log`, with the names, the layout and the hourly rotation of
//! Apache Kafka's default log4j configuration. As there, old files are never deleted.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use file_rotate::compression::Compression;
use file_rotate::suffix::{SuffixScheme, TimestampSuffix};
use file_rotate::{ContentLimit, FileRotate, SuffixInfo, TimeFrequency};
use jiff::ZonedDateTime;
use ottla_api::configs::loggers::AUTHORIZER_TARGET;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

use super::log_output::{EventWriter, LogOutput};

pub const SERVER_LOG: &str = "server.log";
pub(super) const AUTHORIZER_LOG: &str = "kafka-authorizer.log";

/// The outputs of both files. Each has its own thread, so a slow disk stops no request.
#[derive(Clone)]
pub(super) struct LogFiles {
    server: Arc<LogOutput>,
    authorizer: Arc<LogOutput>,
}

impl LogFiles {
    /// Creates the directory and the files if they do not exist.
    pub fn open(directory: &Path) -> Result<Self> {
        let open = |name| {
            let path = directory.join(name);
            RotatingFile::open(&path)
                .and_then(LogOutput::start)
                .with_context(|| format!("failed to open the log file {}", path.display()))
        };

        Ok(Self {
            server: open(SERVER_LOG)?,
            authorizer: open(AUTHORIZER_LOG)?,
        })
    }

    /// Writes a message that is not an event of `tracing`, such as that of a panic.
    pub fn print_error(&self, message: &str) {
        let line = format!("{} {message} (ottla)\n", line_start(Level::ERROR));
        self.server.print(line.into_bytes());
    }

    pub fn flush(&self) {
        self.server.flush();
        self.authorizer.flush();
    }
}

impl MakeWriter<'_> for LogFiles {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter::new(self.server.clone())
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> EventWriter {
        if metadata.target().starts_with(AUTHORIZER_TARGET) {
            EventWriter::new(self.authorizer.clone())
        } else {
            self.make_writer()
        }
    }
}

/// A file that is renamed when the first line of a new hour is written.
struct RotatingFile {
    path: PathBuf,
    file: FileRotate<HourOfLastLine>,
}

impl RotatingFile {
    fn open(path: &Path) -> io::Result<Self> {
        // The library ignores an error of the file.
        let path = std::path::absolute(path)?;
        create_parent(&path)?;
        open_for_appending(&path)?;

        let limit = ContentLimit::Time(TimeFrequency::Hourly);
        let file = FileRotate::new(&path, HourOfLastLine, limit, Compression::None, None);
        Ok(Self { path, file })
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        create_parent(&self.path)?;

        // If the file cannot be renamed, it grows instead.
        self.file
            .write(line)
            .or_else(|_| open_for_appending(&self.path)?.write(line))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Must precede each call of the library, which panics if it cannot create the directory.
fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

fn open_for_appending(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

/// Names a closed file after the hour of its lines, as in `server.log.2027-01-05-17`. The library's
/// own scheme uses the time of the rotation, which in a quiet log can be days later.
struct HourOfLastLine;

impl SuffixScheme for HourOfLastLine {
    type Repr = TimestampSuffix;

    fn rotate_file(
        &mut self,
        path: &Path,
        _newest: Option<&TimestampSuffix>,
        _previous: &Option<TimestampSuffix>,
    ) -> io::Result<TimestampSuffix> {
        let modified =
            ZonedDateTime::try_from(fs::metadata(path)?.modified()?).map_err(io::Error::other)?;
        let mut suffix = TimestampSuffix {
            timestamp: modified.strftime("%Y-%m-%d-%H").to_string(),
            number: None,
        };

        // An hour repeats when the clock is set back.
        while fs::exists(format!("{}.{suffix}", path.display()))? {
            suffix.number = Some(suffix.number.unwrap_or(0) + 1);
        }
        Ok(suffix)
    }

    // No old file is renamed or deleted, so the library needs no list of them.

    fn scan_suffixes(&self, _path: &Path) -> BTreeSet<SuffixInfo<TimestampSuffix>> {
        BTreeSet::new()
    }

    fn parse(&self, _suffix: &str) -> Option<TimestampSuffix> {
        None
    }

    fn too_old(&self, _suffix: &TimestampSuffix, _number: usize) -> bool {
        false
    }
}

/// The log4j pattern `[%d] %p %m (%c)%n`, which log shippers for Apache Kafka expect.
pub(super) struct KafkaLayout;

impl<S, N> FormatEvent<S, N> for KafkaLayout
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        write!(writer, "{} ", line_start(*metadata.level()))?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer, " ({})", metadata.target().replace("::", "."))
    }
}

/// Returns the local time and the level.
fn line_start(level: Level) -> String {
    let time = ZonedDateTime::now()
        .strftime("%Y-%m-%d %H:%M:%S,%3f")
        .to_string();
    format!("[{time}] {level}")
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_file_of_an_earlier_hour_is_kept_under_the_name_of_that_hour() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(SERVER_LOG);
        let earlier = jiff::civil::date(2020, 2, 3).at(4, 5, 0, 0);
        let earlier = earlier.to_zoned_datetime(jiff::tz::TimeZone::system());
        let earlier = SystemTime::try_from(earlier.expect("a time").timestamp()).expect("a time");

        for text in ["first\n", "second\n"] {
            fs::write(&path, text).expect("written");
            let file = File::options().write(true).open(&path).expect("a file");
            file.set_modified(earlier).expect("set");

            let mut log = RotatingFile::open(&path).expect("a log");
            log.write_all(b"new\n").expect("written");
        }

        let read = |name| fs::read_to_string(directory.path().join(name)).expect(name);
        assert_eq!(read("server.log.2020-02-03-04"), "first\n");
        assert_eq!(read("server.log.2020-02-03-04.1"), "second\n");
        assert_eq!(read("server.log"), "new\n");
    }
}
