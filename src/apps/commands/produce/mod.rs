//! `ottla produce`: writes records to a topic.
//!
//! This module turns the arguments or the lines of the input into records, and encodes them.
//! `writer` sends them, and ends the command at the end of the input or after a signal.
//!
//! `encoding` applies the schemas of a registry, `placement` has the options for the bytes and the
//! partition of a key, and `progress` counts the results.

mod encoding;
mod placement;
mod progress;
mod writer;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, stderr, stdin};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use ottla_base::{ErrorCode, Uuid};
use ottla_client::producer::Record;
use ottla_client::{Client, ProducerSettings};
use ottla_client_operations::records::Partitioner;
use ottla_config::ClientConfig;

use super::connection::block_on;
use super::error::permission;
use super::output::Output;
use super::producer_options::ProducerOptions;
use super::record_format::unescape;
use super::record_input::{InputFormat, InputRecord, Notation};
use super::{CommandError, Connection};
use encoding::EncodingOptions;
use placement::{KeyEncoding, PartitionerName};
use writer::Writer;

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
            check_topic(&client, &self.topic, Some("--create")).await?;
        }

        let writer = Arc::new(self.open_writer(client.clone(), &config).await?);
        // Check the key in its encoded form, because those bytes determine the partition.
        if self.tombstone {
            let record = self.tombstone_record(&writer)?;
            let key = record.key.as_deref().unwrap_or_default();
            placement::check_tombstone(&client, self, key).await?;
        }

        let signal_task = writer.begin(self.output)?;
        let input_result = self.write_all(&writer).await;
        writer.close(input_result, signal_task, self.output).await
    }

    /// Loads the schemas and opens the producer.
    async fn open_writer(
        &self,
        client: Arc<Client>,
        config: &ClientConfig,
    ) -> Result<Writer, CommandError> {
        let settings = self.producer_settings(&client, config)?;
        let encoders = self.encoding.encoders(&self.topic, config).await?;
        Writer::open(client, settings, &self.topic, encoders, self.transactional).await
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
            let is_interrupted = writer.is_interrupted();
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
        record.key_notation = Notation::Binary;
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
                Some(Partitioner::Crc32.partition(key, writer.partition_count()))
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

        writer.send(record).await;
    }
}

/// Fails if the topic does not exist, so that a misspelled name is not auto-created. If the command
/// has an option that creates the topic, the error suggests that `create_option`.
pub async fn check_topic(
    client: &Client,
    topic: &str,
    create_option: Option<&str>,
) -> Result<(), CommandError> {
    match client.topic(topic).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            let mut advice = format!("Create it with 'ottla topic create {topic}'");
            if let Some(option) = create_option {
                advice = format!("{advice}, or add {option}");
            }
            Err(CommandError::Failed(format!(
                "topic {topic} does not exist. {advice}."
            )))
        }
        Err(error) => Err(error.into()),
    }
}
