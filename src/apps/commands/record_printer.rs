//! Filters and prints consumed records.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, Write, stdout};
use std::os::fd::AsFd as _;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Args, Command, ValueEnum};
use ottla_client::{ConsumedRecord, terminal};
use ottla_client_filter::Expression;
use ottla_client_operations::records::{
    HeaderFilter, RecordFilter, RecordMatcher, Undecodable, Verdict,
};
use ottla_client_serdes::{DecodedRecord, Decoding, SchemaDecoder};
use ottla_pattern::{JavaPattern, Limits, PatternError};
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use super::CommandError;
use super::output::count;
use super::record_format::RecordFormat;

/// Width of the hex dump of `-o hex`.
const BYTES_PER_LINE: usize = 16;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Filters and output")]
pub struct RecordOptions {
    /// Only print records whose key, value or a header matches this regular expression.
    #[arg(long, value_name = "REGEX", value_parser = search_pattern)]
    grep: Option<JavaPattern>,
    /// Only print records whose key matches.
    #[arg(long, value_name = "REGEX", value_parser = search_pattern)]
    key: Option<JavaPattern>,
    /// Only print records whose value matches.
    #[arg(long, value_name = "REGEX", value_parser = search_pattern)]
    value: Option<JavaPattern>,
    /// Only print records that have this header, optionally with a value that matches. Can be
    /// repeated.
    #[arg(long, value_name = "NAME[=REGEX]", value_parser = header_filter)]
    header: Vec<HeaderFilter>,
    /// Only print records for which this expression is true, such as 'value.customer.id == 17 &&
    /// key != null'. It is a subset of CEL over key, value, headers, partition, offset and
    /// timestamp.
    #[arg(long = "where", value_name = "EXPRESSION")]
    expression: Option<Expression>,
    /// Format of the records.
    #[arg(
        short = 'o',
        long,
        value_parser = OutputParser,
        default_value = "text",
        allow_negative_numbers = true
    )]
    output: RecordOutput,
    /// Format string, such as '%t %p %o %k %s\n'. See below.
    #[arg(short = 'f', long, value_name = "FORMAT", conflicts_with = "output")]
    format: Option<RecordFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RecordOutput {
    /// The values, one per line.
    Text,
    /// A JSON object per line.
    Json,
    /// Keys and values as bytes.
    Hex,
}

/// Parser for `-o` with a tip for users of kcat and rpk, where this option is the offset.
#[derive(Clone)]
struct OutputParser;

impl TypedValueParser for OutputParser {
    type Value = RecordOutput;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<RecordOutput, clap::Error> {
        let parsed = EnumValueParser::new().parse_ref(command, arg, value);
        parsed.map_err(|mut error| {
            if let Some(tip) = offset_tip(&value.to_string_lossy()) {
                error.insert(
                    ContextKind::Suggested,
                    ContextValue::StyledStrs(vec![tip.into()]),
                );
            }
            error
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let outputs = RecordOutput::value_variants().iter();
        Some(Box::new(outputs.filter_map(ValueEnum::to_possible_value)))
    }
}

/// Returns the option to use instead, if the value of `-o` is an offset as in kcat or rpk.
fn offset_tip(text: &str) -> Option<String> {
    match text.parse::<i64>() {
        Ok(count @ ..0) => Some(format!(
            "to print the last records, use --last {}",
            count.unsigned_abs()
        )),
        // Text that is neither a number nor a named position is not an offset.
        Err(_) if !["beginning", "start", "end"].contains(&text) => None,
        _ => Some(format!("to choose where to start, use --from {text}")),
    }
}

fn search_pattern(text: &str) -> Result<JavaPattern, PatternError> {
    JavaPattern::anywhere(text, Limits::RECORDS)
}

/// Parses `NAME[=REGEX]`.
fn header_filter(text: &str) -> Result<HeaderFilter, String> {
    let (name, value) = match text.split_once('=') {
        Some((name, pattern)) => {
            let pattern = search_pattern(pattern).map_err(|error| error.to_string())?;
            (name, Some(pattern))
        }
        None => (text, None),
    };

    Ok(HeaderFilter {
        name: name.to_owned(),
        value,
    })
}

/// Prints records to standard output.
pub struct RecordPrinter<W: Write = terminal::RecordOutput> {
    options: RecordOptions,
    filter: RecordFilter,
    out: W,
    /// The record that is being formatted. The allocation is reused for all records.
    buffer: Vec<u8>,
    /// Number of printed records.
    pub count: u64,
    pub decoder: SchemaDecoder,
    /// Number of printed records that could not be decoded.
    undecoded: usize,
}

impl<W: Write> RecordPrinter<W> {
    pub fn new(options: RecordOptions, out: W) -> Self {
        let filter = RecordFilter {
            anywhere: options.grep.clone(),
            key: options.key.clone(),
            value: options.value.clone(),
            headers: options.header.clone(),
            expression: options.expression.clone(),
        };

        Self {
            filter,
            options,
            out,
            buffer: Vec::new(),
            count: 0,
            decoder: SchemaDecoder::default(),
            undecoded: 0,
        }
    }

    fn matches(&self, record: &DecodedRecord) -> bool {
        let undecodable = Undecodable {
            key: matches!(record.key, Decoding::Failed(_)),
            value: matches!(record.value, Decoding::Failed(_)),
        };
        self.filter.matches(record, undecodable)
    }

    /// Prints a record if it matches the filters. The output is buffered until [`Self::flush`].
    pub fn print(&mut self, record: &DecodedRecord) -> io::Result<()> {
        if !self.matches(record) {
            return Ok(());
        }

        let problems = record.problems();
        for problem in &problems {
            eprintln!("warning: {problem}");
        }
        if !problems.is_empty() {
            self.undecoded += 1;
        }
        self.count += 1;

        self.buffer.clear();
        match (&self.options.format, self.options.output) {
            (Some(format), _) => format.write(record, self.count, &mut self.buffer),
            (None, RecordOutput::Text) => {
                let value = record.record.value.as_deref().unwrap_or_default();
                self.buffer.extend(value);
                self.buffer.push(b'\n');
            }
            (None, RecordOutput::Json) => {
                self.buffer.extend(record.to_json().bytes());
                self.buffer.push(b'\n');
            }
            (None, RecordOutput::Hex) => self.buffer.extend(dump(record).bytes()),
        }

        self.out.write_all(&self.buffer).map_err(not_written)
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush().map_err(not_written)
    }

    /// Fails if printed records could not be decoded.
    pub fn check_decoded(&self) -> Result<(), CommandError> {
        if self.undecoded == 0 {
            return Ok(());
        }

        let records = count(self.undecoded, "record");
        Err(CommandError::Failed(format!(
            "{records} could not be decoded"
        )))
    }
}

impl RecordMatcher for RecordPrinter {
    type Error = CommandError;

    async fn check(&mut self, record: &ConsumedRecord) -> Result<Verdict, CommandError> {
        let decoded = self.decoder.decode(record.clone()).await?;
        Ok(Verdict {
            is_match: self.matches(&decoded),
            is_undecodable: !decoded.problems().is_empty(),
        })
    }
}

fn not_written(error: io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("failed to write to standard output: {error}"),
    )
}

/// Waits until the reader of standard output closes the pipe, so that the command exits even if no
/// new records arrive.
pub async fn output_closed() {
    // The unchecked constructor leaves the descriptor in blocking mode. That is fine, because it is
    // only polled for errors.
    if let Ok(output) = stdout().as_fd().try_clone_to_owned()
        && let Ok(output) = Sender::from_owned_fd_unchecked(output)
        && output.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }

    // Standard output cannot be polled, for example because it is a regular file, which has no
    // reader that could close it.
    std::future::pending().await
}

/// Formats key and value like `hexdump -C`.
fn dump(consumed: &DecodedRecord) -> String {
    let record = &consumed.record;
    let mut text = format!("{} offset {}\n", consumed.partition, record.offset);
    for (name, bytes) in [("key", &record.key), ("value", &record.value)] {
        let Some(bytes) = bytes else {
            let _ = writeln!(text, "{name}: null");
            continue;
        };

        let _ = writeln!(text, "{name}: {} bytes", bytes.len());
        for (line, bytes) in bytes.chunks(BYTES_PER_LINE).enumerate() {
            let position = line * BYTES_PER_LINE;
            let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            let hex = hex.join(" ");
            let ascii: String = bytes.iter().copied().map(printable).collect();
            // A full line has 47 characters: 16 pairs of digits and the 15 spaces between them.
            let _ = writeln!(text, "  {position:08x}  {hex:47}  |{ascii}|");
        }
    }
    text
}

/// Returns the ASCII character of a byte, or a dot if it is not printable.
fn printable(byte: u8) -> char {
    match byte {
        b' '..=b'~' => char::from(byte),
        _ => '.',
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use ottla_base::TopicPartition;
    use ottla_storage::batch::{
        AnyBatch, BatchBuilder, BatchHeader, BatchOptions, records, records_shared,
    };

    use super::*;
    use crate::record_input::InputFormat;

    #[test]
    fn produce_reads_the_same_bytes_from_json() {
        let parts: [Option<&[u8]>; 7] = [
            None,
            Some(b""),
            Some(b"null"),
            Some(b"\"quoted\"\n"),
            Some(br#"{"id":12345678901234567890123, "price":1.10}"#),
            Some(br#"{"base64":"AAAA"}"#),
            Some(b"\0\xff"),
        ];

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for part in parts {
            let key = part.unwrap_or_default();
            builder.append(1, part, part, &[(key, part), (b"h", part), (b"h", None)]);
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("a header");

        for record in records(&batch, usize::MAX).expect("records") {
            let consumed = ConsumedRecord {
                partition: TopicPartition::new("orders", 0),
                record: record.expect("a record"),
                batch: AnyBatch::Current(header),
            };
            let consumed = DecodedRecord::from(consumed);

            let line = consumed.to_json();
            let read = InputFormat::Json
                .parse(line.as_bytes())
                .expect("valid input");

            let record = &consumed.record;
            assert_eq!(read.key.as_deref(), record.key.as_deref());
            assert_eq!(read.value.as_deref(), record.value.as_deref());

            let headers: Vec<_> = read
                .headers
                .iter()
                .map(|(key, value)| (&**key, value.as_deref()))
                .collect();
            let expected: Vec<_> = record.headers.iter().collect();
            let expected = expected
                .iter()
                .map(|(key, value)| (&**key, value.as_deref()));
            assert_eq!(headers, expected.collect::<Vec<_>>());
        }
    }

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        records: RecordOptions,
    }

    struct FullDisk;

    impl Write for FullDisk {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn write_errors_are_reported() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(b"value"), &[]);
        let bytes = builder.build();
        let mut records = records_shared(&bytes, 1000).expect("valid records");
        let consumed = ConsumedRecord {
            partition: TopicPartition::new("t", 0),
            record: records.next().expect("a record").expect("a valid record"),
            batch: AnyBatch::parse(&bytes).expect("a valid batch"),
        };

        let mut printer = RecordPrinter::new(Program::parse_from(["test"]).records, FullDisk);
        let result = printer
            .print(&consumed.into())
            .and_then(|()| printer.flush());
        assert_eq!(
            result.expect_err("the disk is full").kind(),
            io::ErrorKind::StorageFull
        );
    }

    #[test]
    fn offsets_of_kcat_get_a_tip() {
        for (value, tip) in [("-3", "--last 3"), ("end", "--from end"), ("xml", "json")] {
            let error = Program::try_parse_from(["test", "-o", value])
                .err()
                .expect("an error");
            assert!(error.to_string().contains(tip), "{error}");
        }
    }
}
