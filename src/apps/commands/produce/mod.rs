//! `ottla produce`: writes records to a topic.
//!
//! The command reads its input line by line, encodes each record, and passes it to a producer. A
//! separate task waits for a signal, so that Ctrl-C also works while a read of the input blocks.
//!
//! `encoding` applies the schemas of a registry, `placement` has the options for the bytes and the
//! partition of a key, and `progress` counts the results.

mod encoding;
mod placement;
mod progress;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, stderr, stdin};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use ottla_base::{ErrorCode, Uuid};
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::signals::Signals;
use ottla_client::{Client, ClientError, Producer, ProducerSettings};
use ottla_client_operations::records::Partitioner;
use ottla_config::ClientConfig;
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::connection::block_on;
use super::error::permission;
use super::output::Output;
use super::producer_options::ProducerOptions;
use super::record_format::unescape;
use super::record_input::{InputFormat, InputRecord, Notation};
use super::{CommandError, Connection};
use encoding::{Encoders, EncodingOptions};
use placement::{KeyEncoding, PartitionerName};
use progress::Progress;

/// Time that the command waits for the broker after a signal.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// Buffer for the input of `--file`.
const FILE_BUFFER_BYTES: usize = 1 << 18;

const EXAMPLES: &str = "\
Examples:
  ottla produce orders 'hello'                      one record
  ottla produce orders -k customer-7 'hello'        with a key
  ottla produce orders < orders.txt                 a record for each line
  ottla produce orders -K : < orders.txt            lines with 'key:value'
  ottla produce orders -k customer-7 --tombstone    delete a key from a compacted topic
  ottla produce orders --json --transactional -f orders.json
  ottla produce orders --schema-registry http://localhost:8081 '{\"id\": 7}'
  ottla consume orders -e -o json | ottla produce copy --json

A JSON line is {\"key\": .., \"value\": .., \"headers\": {..}, \"timestamp\": ..}; only the value \
                        is required.
Strings are written without quotes, other JSON values unchanged. 'key_base64' and 'value_base64' \
                        are for binary data.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct Produce {
    /// Name of the topic.
    topic: String,
    /// Values to write, one record each. Default: the lines of standard input.
    #[arg(value_name = "VALUE", conflicts_with_all = ["file", "json", "key_separator"])]
    values: Vec<String>,
    /// Read the records from a file.
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Each line is a JSON object, as 'ottla consume -o json' prints it.
    #[arg(long, conflicts_with = "key_separator")]
    json: bool,
    /// Each line has a key, this separator, and a value. '\t' is a tab.
    #[arg(short = 'K', long, value_name = "TEXT", value_parser = unescape)]
    key_separator: Option<String>,
    /// Key of the records.
    #[arg(short = 'k', long)]
    key: Option<String>,
    /// Encoding of --key. Integers are big-endian, as in the Java client. Default: text.
    #[arg(
        long,
        value_name = "ENCODING",
        requires = "key",
        conflicts_with_all = ["key_schema", "key_message"]
    )]
    key_encoding: Option<KeyEncoding>,
    /// Header of the records. Can be repeated.
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Partition for the records. Default: the one that the partitioner selects for the key.
    #[arg(short = 'p', long)]
    partition: Option<i32>,
    /// Hash function that selects the partition of a key. Use that of the topic's other producers.
    /// Default: murmur2.
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    partitioner: Option<PartitionerName>,
    /// Write each record to the partition that its JSON line names, instead of the one that the key
    /// selects.
    #[arg(long, requires = "json", conflicts_with = "partition")]
    keep_partitions: bool,
    /// Give the records the current time, instead of the timestamps in their JSON lines.
    #[arg(long, requires = "json")]
    new_timestamps: bool,
    /// Write a record without a value, which deletes the key from a compacted topic. It needs the
    /// partition and the encoding that the key has there.
    #[arg(long, requires = "key", conflicts_with_all = ["values", "file", "json", "key_separator"])]
    tombstone: bool,
    /// Write all records in one transaction: after an error or Ctrl-C, consumers see none of them.
    /// Brokers abort it after 60 s; -X transaction.timeout.ms=900000 allows more time.
    #[arg(long)]
    transactional: bool,
    /// Create the topic if it does not exist and the brokers allow it.
    #[arg(long, visible_alias = "allow-auto-topic-creation")]
    create: bool,
    #[command(flatten)]
    producer: ProducerOptions,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    encoding: EncodingOptions,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a header. kcat separates key and value by `=`, rpk by a colon.
fn parse_header(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once(['=', ':']).ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Fails if the topic does not exist, so that a misspelled name is not auto-created. `option` is
/// appended to the advice in the error message.
pub async fn check_topic(client: &Client, topic: &str, option: &str) -> Result<(), CommandError> {
    match client.topic(topic).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            let problem = format!(
                "topic {topic} does not exist. Create it with 'ottla topic create \
                 {topic}'{option}."
            );
            Err(CommandError::Failed(problem))
        }
        Err(error) => Err(error.into()),
    }
}

/// Producer and topic of this command.
struct Writer {
    producer: Arc<Producer<()>>,
    topic: TopicWriter<()>,
    encoders: Encoders,
    progress: Arc<Progress>,
    /// Held while a record is sent. After a signal, `finish_after_signal` holds it until the
    /// process exits.
    sending: Mutex<()>,
    is_transactional: bool,
    /// Whether SIGINT or SIGTERM has arrived. The signal handler sets this directly.
    ///
    /// In `generate | ottla produce`, Ctrl-C also ends `generate`. This command may then read the
    /// end of its input before `finish_after_signal` wakes up. Without the flag, it would take the
    /// truncated input as complete, and commit the transaction.
    is_interrupted: Arc<AtomicBool>,
}

impl Produce {
    pub fn run(self) -> Result<(), CommandError> {
        block_on(self.produce())
    }

    /// Describes the ACLs that the command requires.
    pub fn permissions(&self) -> String {
        let operations = if self.create {
            "create and write"
        } else {
            "write"
        };
        let transaction = if self.transactional {
            "; write on transactional-id:ottla-produce-*, or on the configured transactional.id"
        } else {
            ""
        };

        permission(operations, "topic", [&self.topic]) + transaction
    }

    async fn produce(&self) -> Result<(), CommandError> {
        let config = self.connection.client_config()?;
        let client = Arc::new(self.connection.connect().await?);
        if !self.create {
            check_topic(&client, &self.topic, ", or add --create").await?;
        }

        let writer = self.open(client.clone(), &config).await?;
        // Check the key in its encoded form, because those bytes determine the partition.
        if self.tombstone {
            let record = self.tombstone_record(&writer)?;
            let key = record.key.as_deref().unwrap_or_default();
            placement::check_tombstone(&client, self, key).await?;
        }

        let writer = Arc::new(writer);
        let signals = writer.catch_signals()?;
        if self.transactional {
            writer.producer.begin()?;
        }
        let signal_task = tokio::spawn(finish_after_signal(writer.clone(), self.output, signals));

        // After an invalid line, the earlier records are still flushed. `finish` then reports the
        // error, and aborts the transaction if there is one.
        let input_result = self.write_all(&writer).await;
        writer.producer.flush().await;
        if writer.is_interrupted.load(Ordering::SeqCst) {
            // `finish_after_signal` exits the process.
            return std::future::pending().await;
        }

        // Hold the lock, so that a signal cannot abort the transaction while it is being committed.
        let _finishing = writer.sending.lock().await;
        let result = writer.finish(input_result).await;
        signal_task.abort();

        writer.progress.print_summary(self.output)?;
        result
    }

    fn producer_settings(
        &self,
        client: &Client,
        config: &ClientConfig,
    ) -> Result<ProducerSettings, CommandError> {
        let mut settings = ProducerSettings::new(config)?;
        self.producer.apply(&mut settings);
        // Wait for metadata or memory only as long as for other operations, instead of
        // `max.block.ms`.
        settings.max_block = client.settings().api_timeout;

        if self.transactional {
            // -1 is `acks=all`.
            if settings.acks != -1 {
                return Err(CommandError::Usage(
                    "--transactional requires --acks all".to_owned(),
                ));
            }
            let random = || format!("ottla-produce-{}", Uuid::new_v4());
            settings.transactional_id.get_or_insert_with(random);
        } else {
            // A `transactional.id` in the client's settings does not by itself make the command use
            // a transaction.
            settings.transactional_id = None;
        }

        Ok(settings)
    }

    /// Loads the schemas and opens the producer.
    async fn open(
        &self,
        client: Arc<Client>,
        config: &ClientConfig,
    ) -> Result<Writer, CommandError> {
        let settings = self.producer_settings(&client, config)?;
        let encoders = self.encoding.encoders(&self.topic, config).await?;

        let progress = Arc::new(Progress::new(&self.topic));
        let on_completed = {
            let progress = progress.clone();
            move |batch: Completed<'_, ()>| progress.complete(&batch)
        };
        let linger = settings.linger;
        let producer = Arc::new(Producer::open(client, settings, on_completed).await?);
        tokio::spawn(progress::warn_if_stalled(
            progress.clone(),
            producer.clone(),
            linger,
        ));

        Ok(Writer {
            topic: producer.topic(&self.topic).await?,
            producer,
            encoders,
            progress,
            sending: Mutex::new(()),
            is_transactional: self.transactional,
            is_interrupted: Arc::default(),
        })
    }

    /// Sends all records of the arguments or of the input.
    async fn write_all(&self, writer: &Writer) -> Result<(), CommandError> {
        if self.tombstone {
            let record = self.tombstone_record(writer)?;
            self.send(writer, record).await;
            Ok(())
        } else if self.values.is_empty() {
            self.write_input(writer).await
        } else {
            self.write_values(writer).await
        }
    }

    /// Returns the record of `--tombstone`: the encoded key without a value.
    fn tombstone_record(&self, writer: &Writer) -> Result<InputRecord<'_>, CommandError> {
        self.encode(writer, InputRecord::default())
            .map_err(CommandError::Failed)
    }

    /// Sends a record for each value on the command line.
    async fn write_values(&self, writer: &Writer) -> Result<(), CommandError> {
        // Encode all arguments first, so that an invalid one writes nothing.
        let mut records = Vec::new();
        for value in &self.values {
            let record = InputRecord {
                value: Some(value.as_bytes().into()),
                ..InputRecord::default()
            };
            records.push(self.encode(writer, record).map_err(CommandError::Failed)?);
        }

        for record in records {
            self.send(writer, record).await;
        }
        Ok(())
    }

    /// Sends the records of `--file` or of standard input.
    async fn write_input(&self, writer: &Writer) -> Result<(), CommandError> {
        let format = match &self.key_separator {
            Some(separator) => InputFormat::KeyedLines(separator.clone()),
            None if self.json => InputFormat::Json,
            None => InputFormat::Lines,
        };

        let (mut input, size_bytes): (Box<dyn BufRead>, _) = match &self.file {
            Some(path) => {
                let file = File::open(path)
                    .map_err(|error| CommandError::Usage(format!("{}: {error}", path.display())))?;
                let size_bytes = file.metadata()?.len();
                let reader = BufReader::with_capacity(FILE_BUFFER_BYTES, file);
                (Box::new(reader), Some(size_bytes))
            }
            None => (Box::new(stdin().lock()), None),
        };

        if self.file.is_none() && stdin().is_terminal() {
            eprintln!("Type one record per line. Ctrl-D ends the input.");
        } else if stderr().is_terminal() {
            tokio::spawn(progress::show(writer.progress.clone(), size_bytes));
        }

        self.write_lines(writer, &format, &mut *input).await
    }

    /// Sends a record for each line. Stops at the first invalid line, after a signal, or as soon as
    /// the transaction can no longer be committed.
    async fn write_lines(
        &self,
        writer: &Writer,
        format: &InputFormat,
        input: &mut dyn BufRead,
    ) -> Result<(), CommandError> {
        let mut line = Vec::new();
        for number in 1.. {
            line.clear();
            let read_bytes = input.read_until(b'\n', &mut line)?;

            // After a signal, stop without sending the line, because it may be truncated.
            let is_interrupted = writer.is_interrupted.load(Ordering::SeqCst);
            let has_transaction_failed = self.transactional && writer.progress.has_failed();
            if read_bytes == 0 || is_interrupted || has_transaction_failed {
                break;
            }

            let line = line.strip_suffix(b"\n").unwrap_or(&line);
            let invalid =
                |problem: String| CommandError::Failed(format!("line {number}: {problem}"));
            let record = format
                .parse(line)
                .map_err(|error| invalid(error.to_string()))?;
            let record = self.encode(writer, record).map_err(invalid)?;

            writer.progress.add_read(read_bytes);
            self.send(writer, record).await;
        }
        Ok(())
    }

    /// Adds the key of the options if the record has none, and encodes the key and the value with
    /// their schemas.
    fn encode<'a>(
        &'a self,
        writer: &Writer,
        mut record: InputRecord<'a>,
    ) -> Result<InputRecord<'a>, String> {
        if record.key.is_none() {
            self.add_key(&mut record)?;
        }
        writer.encoders.encode(&mut record)?;
        Ok(record)
    }

    /// Gives a record the key of `--key`, in the encoding of `--key-encoding`.
    fn add_key<'a>(&'a self, record: &mut InputRecord<'a>) -> Result<(), String> {
        record.key_notation = Notation::Text;
        let Some(key) = &self.key else {
            return Ok(());
        };
        let Some(form) = self.key_encoding.and_then(KeyEncoding::binary_form) else {
            record.key = Some(key.as_bytes().into());
            return Ok(());
        };

        let bytes = form
            .encode(key.as_bytes())
            .ok_or_else(|| format!("the key '{key}' cannot be written as a {form}"))?;
        record.key = Some(bytes.to_vec().into());
        // This notation marks binary data, which is not encoded with a schema.
        record.key_notation = Notation::Base64;
        Ok(())
    }

    /// Returns the partition that the options select for a record. `None` leaves the choice to the
    /// producer, which hashes keys with murmur2.
    fn partition_of(&self, writer: &Writer, record: &InputRecord<'_>) -> Option<i32> {
        if self.partition.is_some() {
            return self.partition;
        }
        if self.keep_partitions && record.partition.is_some() {
            return record.partition;
        }

        match (self.partitioner, record.key.as_deref()) {
            (Some(PartitionerName::Crc32), Some(key)) => {
                Some(Partitioner::Crc32.partition(key, writer.topic.partition_count()))
            }
            _ => None,
        }
    }

    /// Sends a record with the headers and the partition of the options.
    async fn send(&self, writer: &Writer, record: InputRecord<'_>) {
        let option_headers = self
            .headers
            .iter()
            .map(|(key, value)| (key.as_bytes(), Some(value.as_bytes())));
        let record_headers = record
            .headers
            .iter()
            .map(|(key, value)| (&**key, value.as_deref()));
        let headers: Vec<_> = option_headers.chain(record_headers).collect();

        let timestamp = if self.new_timestamps {
            None
        } else {
            record.timestamp
        };
        let record = Record {
            partition: self.partition_of(writer, &record),
            timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };

        let _sending = writer.sending.lock().await;
        writer.progress.add_sent();
        writer.topic.send(record, ()).await;
    }
}

impl Writer {
    /// Catches the signals that end the command, and lets their handlers set `is_interrupted`.
    fn catch_signals(&self) -> Result<Signals, CommandError> {
        let signals = Signals::new()?;
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, self.is_interrupted.clone())?;
        }
        Ok(signals)
    }

    /// Returns the result of the command, and ends its transaction. The transaction is committed
    /// only if the input was valid and all records were written.
    async fn finish(&self, input_result: Result<(), CommandError>) -> Result<(), CommandError> {
        let written = input_result.and_then(|()| self.progress.result());
        if !self.is_transactional {
            return written;
        }

        if let Err(error) = written {
            self.abort().await;
            return Err(error);
        }
        if let Err(error) = self.producer.commit().await {
            self.abort().await;
            return Err(error.into());
        }
        Ok(())
    }

    /// Aborts the transaction, and counts its records as failed.
    async fn abort(&self) {
        let is_fenced = |error: &ClientError| {
            let fenced = [ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch];
            error.code().is_some_and(|code| fenced.contains(&code))
        };

        // A fencing error counts as success: a new producer with the same id, or `ottla txn abort`,
        // has already aborted the transaction.
        if let Err(error) = self.producer.abort().await
            && !is_fenced(&error)
        {
            eprintln!(
                "failed to abort the transaction; the broker aborts it after its timeout: {error}"
            );
        }

        self.progress.discard();
    }
}

/// Waits for a signal, then flushes the records read so far or aborts the transaction, and exits
/// the process. Gives up on the broker after [`FINISH_TIMEOUT`] or a second signal.
async fn finish_after_signal(writer: Arc<Writer>, output: Output, mut signals: Signals) {
    let code = signals.next().await;

    // The future returns the guard, so that no further record is sent before the process exits.
    let finish = async {
        let sending = writer.sending.lock().await;
        if writer.is_transactional {
            writer.abort().await;
        } else {
            writer.producer.flush().await;
        }
        sending
    };
    let sending = tokio::select! {
        sending = timeout(FINISH_TIMEOUT, finish) => sending.ok(),
        _ = signals.next() => None,
    };

    let has_given_up = sending.is_none();
    if has_given_up {
        writer.progress.give_up();
        if writer.is_transactional {
            writer.progress.discard();
        }
    }

    let _ = writer.progress.print_summary(output);
    if let Err(error) = writer.progress.result() {
        eprintln!("error: {error}");
    }
    std::process::exit(code.into());
}
