//! `ottla dump-log`: prints log segments, indexes and snapshots like `kafka-dump-log.sh`.
//!
//! Options and output are the same as those of Apache Kafka's tool, so that existing scripts keep
//! working. There are three intentional differences. Where Kafka's tool fails with an exception at
//! the first invalid batch, this one prints the number of invalid bytes and continues with the next
//! file. The first record of a segment is not reported as non-consecutive to offset −1. And the
//! decoder of the metadata log omits secrets.

mod batches;
mod consumer_protocol;
mod decoders;
mod indexes;
mod problems;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use decoders::Decoder;
use ottla_client::terminal;
use ottla_storage::names::{FileKind, file_name};
use problems::Problems;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct DumpLog {
    /// Comma-separated list of log segments, indexes and snapshots to print.
    #[arg(long, value_delimiter = ',', required = true)]
    files: Vec<PathBuf>,
    /// Print all records and not only the batches. Implied by --print-data-log.
    #[arg(long)]
    deep_iteration: bool,
    /// Print the keys and values of records. Implied by all decoder options.
    #[arg(long)]
    print_data_log: bool,
    /// Print only keys and values, without the metadata of the records.
    #[arg(long)]
    skip_record_metadata: bool,
    /// Only run the sanity check that the broker runs on indexes at startup.
    #[arg(long)]
    index_sanity_check: bool,
    /// Verify indexes against the log without printing their entries.
    #[arg(long)]
    verify_index_only: bool,
    /// Size of the largest message, in bytes.
    #[arg(long, default_value_t = 5_242_880)]
    max_message_size: u64,
    /// Maximum number of bytes to read from each .log file.
    #[arg(long, default_value_t = u64::from(i32::MAX.unsigned_abs()))]
    max_bytes: u64,
    /// Decode the records of __consumer_offsets.
    #[arg(long)]
    offsets_decoder: bool,
    /// Decode the records of __transaction_state.
    #[arg(long)]
    transaction_log_decoder: bool,
    /// Decode the records of __share_group_state.
    #[arg(long)]
    share_group_state_decoder: bool,
    /// Decode the records of __cluster_metadata, without passwords and SCRAM keys.
    #[arg(long)]
    cluster_metadata_decoder: bool,
    /// Decoder for keys: StringDecoder, IntegerDecoder, LongDecoder or DefaultDecoder.
    #[arg(long, num_args = 0..=1, value_parser = Decoder::by_class)]
    key_decoder_class: Option<Option<Decoder>>,
    /// Decoder for values: StringDecoder, IntegerDecoder, LongDecoder or DefaultDecoder.
    #[arg(long, num_args = 0..=1, value_parser = Decoder::by_class)]
    value_decoder_class: Option<Option<Decoder>>,
}

pub fn run(arguments: &DumpLog) -> ExitCode {
    match dump_and_flush(arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        // The program that reads the output, for example `head`, has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns false if a file could not be read.
fn dump_and_flush(arguments: &DumpLog) -> io::Result<bool> {
    let mut out = terminal::record_output();
    let all_read = Dump::new(arguments, &mut out).files()?;
    out.flush()?;
    Ok(all_read)
}

/// State of one run of the tool.
struct Dump<'a> {
    options: &'a DumpLog,
    out: &'a mut dyn Write,
    problems: Problems,
}

impl<'a> Dump<'a> {
    fn new(options: &'a DumpLog, out: &'a mut dyn Write) -> Self {
        Self {
            options,
            out,
            problems: Problems::default(),
        }
    }

    /// Prints all files. Returns false if one could not be read.
    fn files(mut self) -> io::Result<bool> {
        let mut all_read = true;
        for path in &self.options.files {
            writeln!(self.out, "Dumping {}", path.display())?;
            match self.file(path) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(error),
                Err(error) => {
                    // Keep the message in order with the buffered output.
                    self.out.flush()?;
                    eprintln!("{}: {error}", path.display());
                    all_read = false;
                }
            }
        }

        self.out.flush()?;
        eprint!("{}", self.problems);
        Ok(all_read)
    }

    /// Prints one file, whose name determines its format.
    fn file(&mut self, path: &Path) -> io::Result<()> {
        if file_name(path) == BOOTSTRAP_SNAPSHOT {
            writeln!(self.out, "KRaft bootstrap snapshot")?;
            return self.log(path);
        }
        if let Some((end_offset, epoch)) = parse_snapshot_name(path) {
            writeln!(
                self.out,
                "Snapshot end offset: {end_offset}, epoch: {epoch}"
            )?;
            return self.log(path);
        }

        match FileKind::parse(file_name(path)) {
            Some((FileKind::Log, base_offset)) => {
                writeln!(self.out, "Log starting offset: {base_offset}")?;
                self.log(path)
            }
            Some((FileKind::OffsetIndex, base_offset)) => self.offset_index(path, base_offset),
            Some((FileKind::TimeIndex, base_offset)) => self.time_index(path, base_offset),
            Some((FileKind::TxnIndex, _)) => self.txn_index(path),
            Some((FileKind::Snapshot, _)) => self.producer_snapshot(path),
            None => {
                self.out.flush()?;
                eprintln!("Ignoring unknown file {}", path.display());
                Ok(())
            }
        }
    }

    /// Returns whether the records are printed, in addition to their batches.
    fn prints_records(&self) -> bool {
        self.options.deep_iteration || self.prints_contents()
    }

    /// Returns whether the keys and values of the records are printed.
    fn prints_contents(&self) -> bool {
        let options = self.options;
        options.print_data_log
            || options.offsets_decoder
            || options.transaction_log_decoder
            || options.share_group_state_decoder
            || options.cluster_metadata_decoder
            // The outer `Option` tells whether the option is present. Its class name is optional.
            || options.key_decoder_class.is_some()
            || options.value_decoder_class.is_some()
    }
}

/// Snapshot that `format` creates for the first leader of the metadata log.
const BOOTSTRAP_SNAPSHOT: &str = "bootstrap.checkpoint";

/// Parses end offset and epoch from the file name of a metadata snapshot, such as
/// `00000000000000000042-0000000007.checkpoint`.
fn parse_snapshot_name(path: &Path) -> Option<(i64, i32)> {
    let (end_offset, epoch) = file_name(path)
        .strip_suffix(".checkpoint")?
        .split_once('-')?;
    Some((end_offset.parse().ok()?, epoch.parse().ok()?))
}

#[cfg(test)]
mod tests;
