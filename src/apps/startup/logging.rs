//! Logging to standard error, and optionally to files (`log_files`): filter and format.
//!
//! `OTTLA_LOG` or else `RUST_LOG` contains the filter, in the usual syntax
//! (`info,ottla_net=debug`). The levels can be changed at runtime with IncrementalAlterConfigs on a
//! broker logger. Repeated lines are suppressed (`log_rate_limit`). Control characters are escaped,
//! because clients choose many of the logged names.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _, Write as _};
use std::panic::{self, PanicHookInfo};
use std::path::Path;
use std::sync::{Arc, LazyLock, OnceLock};
use std::{fmt, thread};

use clap::ValueEnum;
use ottla_api::configs::loggers;
use ottla_client::terminal::{Escaping, escape_line};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use super::log_files::{KafkaLayout, LogFiles};
use super::log_output::{EventWriter, LogOutput};
use super::log_rate_limit::RateLimited;

/// `None` if the thread could not be started. Callers then write their lines themselves.
static OUTPUT: LazyLock<Option<Arc<LogOutput>>> =
    LazyLock::new(|| LogOutput::start(io::stderr()).ok());

/// Empty unless the node has a directory for log files.
static FILES: OnceLock<LogFiles> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Makes the node also write `server.log` and `kafka-authorizer.log`. Call this before [`init`].
pub fn open_files(directory: &Path) -> anyhow::Result<()> {
    let _ = FILES.set(LogFiles::open(directory)?);
    Ok(())
}

/// Initializes logging for the process of a node, including its panic messages. Call once.
pub fn init(format: LogFormat) {
    init_at_level(format, "info");
    panic::set_hook(Box::new(print_panic));
}

/// Initializes logging. `level` is the default if no environment variable sets a filter.
pub fn init_at_level(format: LogFormat, level: &str) {
    let directives = std::env::var("OTTLA_LOG")
        .or_else(|_| std::env::var("RUST_LOG"))
        .unwrap_or_else(|_| level.to_owned());
    // This prepends default levels for the root logger and for Kafka's request logger.
    let filter = parse_filter(&loggers::with_request_logger(&directives));
    let (filter, handle) = reload::Layer::new(filter);

    let layer = match OUTPUT.clone() {
        Some(output) => {
            let open = move || EventWriter::new(output.clone());
            format_layer(format, uses_colors(), open)
        }
        None => format_layer(format, uses_colors(), io::stderr),
    };

    let mut layers = vec![layer];
    layers.extend(FILES.get().cloned().map(file_layer));

    // A second call, for example in tests, keeps the first configuration.
    let subscriber = tracing_subscriber::registry().with(layers.with_filter(filter));
    if subscriber.try_init().is_ok() {
        // IncrementalAlterConfigs changes the levels through this callback.
        loggers::install(&directives, move |directives| {
            handle.reload(parse_filter(directives)).is_ok()
        });
    }
}

/// Like `eprintln!`, but blocks only briefly if standard error is stalled. The text is also an
/// error in `server.log`.
pub fn print_line(text: &str) {
    if let Some(files) = FILES.get() {
        files.print_error(text);
    }

    match &*OUTPUT {
        Some(output) => output.print(format!("{text}\n").into_bytes()),
        None => _ = writeln!(io::stderr(), "{text}"),
    }
}

/// Waits briefly until the queued lines are written. Call this before the process exits.
pub fn flush() {
    if let Some(output) = &*OUTPUT {
        output.flush();
    }
    if let Some(files) = FILES.get() {
        files.flush();
    }
}

/// Replaces the default hook, which writes to standard error itself and could block the thread
/// forever.
fn print_panic(info: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let mut text = format!("thread '{}' {info}", thread.name().unwrap_or("<unnamed>"));

    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text = format!("{text}\nstack backtrace:\n{backtrace}");
    }

    print_line(&text);
    flush();
}

/// Returns the layer that formats events and writes them to the writers that `open` returns.
fn format_layer<W: io::Write + 'static>(
    format: LogFormat,
    has_colors: bool,
    open: impl Fn() -> W + Send + Sync + 'static,
) -> Box<dyn Layer<Registry> + Send + Sync> {
    let layer = tracing_subscriber::fmt::layer().with_timer(SystemTime);
    match format {
        LogFormat::Text => layer
            .with_writer(open)
            .with_ansi(has_colors)
            .fmt_fields(EscapedFields)
            .map_event_format(RateLimited::new)
            .boxed(),
        LogFormat::Json => layer
            // Escape the output, because JSON encoding leaves some control characters unescaped.
            .with_writer(move || Escaping::new(open()))
            .json()
            .flatten_event(true)
            .map_event_format(RateLimited::new)
            .boxed(),
    }
}

fn file_layer(files: LogFiles) -> Box<dyn Layer<Registry> + Send + Sync> {
    tracing_subscriber::fmt::layer()
        .with_writer(files)
        .with_ansi(false)
        .fmt_fields(EscapedFields)
        .event_format(RateLimited::new(KafkaLayout))
        .boxed()
}

/// Formats the message and the fields of an event as a single line, so that a client cannot forge
/// other lines.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_line(&text))
    }
}

/// Parses directives such as `info,ottla_net=debug`, and skips the invalid ones. The audit log
/// always has the level INFO, so that no directive can turn it off.
fn parse_filter(directives: &str) -> Targets {
    let valid: Vec<&str> = directives
        .split(',')
        .map(str::trim)
        .filter(|directive| !directive.is_empty() && directive.parse::<Targets>().is_ok())
        .collect();

    let filter: Targets = valid.join(",").parse().unwrap_or_default();
    filter.with_target(loggers::AUDIT_TARGET, tracing::Level::INFO)
}

fn uses_colors() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_forge_lines_or_control_a_terminal() {
        for format in [LogFormat::Text, LogFormat::Json] {
            let log = tempfile::NamedTempFile::new().expect("a file");
            let file = log.reopen().expect("a file");
            let layer = format_layer(format, false, move || file.try_clone().expect("a file"));

            let name = "a\x1b[2J\u{9b}\r\nforged";
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                tracing::warn!(user = %name, client_id = name, "login of {name} failed");
            });

            let text = std::fs::read_to_string(log.path()).expect("text");
            let line = text.strip_suffix('\n').expect("a line");
            assert!(!line.contains(char::is_control), "{line:?}");
            assert_eq!(line.matches(r"\r\nforged").count(), 3, "{line}");
        }
    }
}
