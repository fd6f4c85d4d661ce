//! `kafka-console-producer`: writes lines from standard input to a topic.

use std::io::{BufRead as _, IsTerminal as _, Write as _, stdin, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_base::ErrorCode;
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::{ClientError, Producer, ProducerSettings};
use ottla_config::ClientConfig;

use crate::connect::{
    COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, connect_with, interrupted, load,
    properties,
};
use crate::options::Options;
use crate::records::line_reader::{Line, LineReader};
use crate::{Stop, bail};

const OPTIONS: &str = "\
--topic <TOPIC>                       The topic to write to.
--reader-property <KEY=VALUE>         How to parse a line. The properties with their defaults:
                                        parse.key=false          key.separator=<TAB>
                                        parse.headers=false      headers.delimiter=<TAB>
                                        headers.separator=,      headers.key.separator=:
                                        ignore.error=false       null.marker=  (text for a null \
                       key or value)
                                      With headers and keys, a line is \
                       'h1:v1,h2:v2<TAB>key<TAB>value'.
--reader-config <FILE>                Properties file for the reader.
--line-reader <CLASS>                 Only Kafka's LineMessageReader is supported.
--sync                                Wait for each record to be written before the next line is \
                       read.
--compression-codec [CODEC]           none, gzip (without a value), snappy, lz4 or zstd.
--request-required-acks <ACKS>        0, 1 or all (acks).
--batch-size <BYTES>                  Maximum size of a batch (batch.size).
--max-partition-memory-bytes <BYTES>  Deprecated. Use --batch-size.
--max-memory-bytes <BYTES>            Memory for records that are not written yet (buffer.memory).
--max-block-ms <MS>                   Time to wait for metadata or memory (max.block.ms).
--timeout <MS>                        Time that a batch waits for more records (linger.ms).
--request-timeout-ms <MS>             Time to wait for a response (request.timeout.ms).
--message-send-max-retries <COUNT>    With 0, a record is sent only once (retries).
--retry-backoff-ms <MS>               Has no effect.
--metadata-expiry-ms <MS>             Has no effect.
--socket-buffer-size <BYTES>          Has no effect.
--producer-property <KEY=VALUE>       Deprecated name of --command-property.
--producer.config <FILE>              Deprecated name of --command-config.
--property <KEY=VALUE>                Deprecated name of --reader-property.";

/// Options that set a producer configuration.
const SETTINGS: &[(&str, &str)] = &[
    ("request-required-acks", "acks"),
    ("batch-size", "batch.size"),
    ("max-partition-memory-bytes", "batch.size"),
    ("max-memory-bytes", "buffer.memory"),
    ("max-block-ms", "max.block.ms"),
    ("timeout", "linger.ms"),
    ("request-timeout-ms", "request.timeout.ms"),
    ("message-send-max-retries", "retries"),
];

const LINE_READER: &str = "org.apache.kafka.tools.LineMessageReader";

/// Kafka's default message for MESSAGE_TOO_LARGE. It replaces this client's default message, so
/// that the output matches. A more specific message is printed unchanged.
const TOO_LARGE: &str =
    "The request included a message larger than the max message size the server will accept.";

/// Sizes of key and value, for the error message of a record. `None` stands for null.
#[derive(Clone, Copy)]
struct Sizes {
    key: Option<usize>,
    value: Option<usize>,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Writes lines from standard input to a topic.",
        &[SERVER, PROPERTY, OPTIONS],
        arguments,
    )?;
    options.required("topic")?;
    warn_deprecated(&options);
    if let Some(class) = options.value("line-reader")
        && class != LINE_READER
    {
        bail!("--line-reader: only {LINE_READER} is supported");
    }

    let reader_overrides = properties(options.values("reader-property"));
    let reader_config = load(options.value("reader-config"), reader_overrides, &[])?;
    let reader = LineReader::new(&reader_config).map_err(Stop::failed)?;

    let config = producer_config(&options)?;
    block_on(produce(&options, &config, reader))
}

fn warn_deprecated(options: &Options) {
    for (old, new) in options.deprecated() {
        println!(
            "Warning: --{old} is deprecated and will be removed in a future version. Use --{new} \
             instead."
        );
    }
    if options.has("max-partition-memory-bytes") {
        println!(
            "Warning: --max-partition-memory-bytes is deprecated and will be removed in Apache \
             Kafka 5.0. Use --batch-size instead."
        );
    }
}

/// Builds the producer configuration. Dedicated options override `--command-property`, which
/// overrides the configuration file.
fn producer_config(options: &Options) -> Result<ClientConfig, Stop> {
    let mut overrides = properties(options.values(COMMAND_PROPERTY));
    for (option, key) in SETTINGS {
        if let Some(value) = options.value(option) {
            overrides.push(((*key).to_owned(), value.to_owned()));
        }
    }
    if options.has("compression-codec") {
        let codec = match options.value("compression-codec") {
            None | Some("") => "gzip",
            Some(codec) => codec,
        };
        overrides.push(("compression.type".to_owned(), codec.to_owned()));
    }

    let defaults = [("client.id", "console-producer")];
    load(options.value(COMMAND_CONFIG), overrides, &defaults)
}

/// Sends a record for each line. A record that cannot be written is reported, but ends the tool
/// only with `--sync`.
async fn produce(options: &Options, config: &ClientConfig, reader: LineReader) -> Result<(), Stop> {
    let client = connect_with(options, config).await?;
    let has_failed = Arc::new(AtomicBool::new(false));
    let callback_has_failed = has_failed.clone();
    let on_completed = move |batch: Completed<'_, Sizes>| {
        if let Err(error) = batch.result {
            callback_has_failed.store(true, Ordering::Relaxed);
            for sizes in batch.contexts.iter() {
                report(batch.topic, *sizes, error);
            }
        }
    };
    let producer = Producer::open(client, ProducerSettings::new(config)?, on_completed).await?;
    let producer = Arc::new(producer);
    let interrupted = tokio::spawn(flush_on_signal(producer.clone()));

    let mut sender = LineSender {
        reader,
        producer: &producer,
        topic: options.required("topic")?,
        writer: None,
        is_sync: options.has("sync"),
        has_failed,
    };
    let result = for_each_line(async |text| sender.send_line(text).await).await;

    producer.flush().await;
    interrupted.abort();
    result
}

/// Turns lines into records of one topic.
struct LineSender<'a> {
    reader: LineReader,
    producer: &'a Producer<Sizes>,
    topic: &'a str,
    /// `None` until the lookup of the topic has succeeded.
    writer: Option<TopicWriter<Sizes>>,
    is_sync: bool,
    /// Set by the producer's callback when a record fails.
    has_failed: Arc<AtomicBool>,
}

impl LineSender<'_> {
    async fn send_line(&mut self, text: &str) -> Result<(), Stop> {
        let line = self.reader.read(text).map_err(Stop::failed)?;
        let sizes = Sizes {
            key: line.key.map(str::len),
            value: line.value.map(str::len),
        };

        // Retry the topic lookup for each line until it succeeds, because the topic may be created
        // in the meantime.
        if self.writer.is_none() {
            match self.producer.topic(self.topic).await {
                Ok(writer) => self.writer = Some(writer),
                Err(error) => report(self.topic, sizes, &error),
            }
        }
        if let Some(writer) = &self.writer {
            send(writer, &line, sizes).await;
        }

        if self.is_sync {
            self.wait_until_written().await?;
        }
        Ok(())
    }

    /// Fails if the record was rejected or the topic lookup has failed. Both errors are already
    /// printed.
    async fn wait_until_written(&self) -> Result<(), Stop> {
        self.producer.flush().await;
        if self.has_failed.load(Ordering::Relaxed) || self.writer.is_none() {
            return Err(Stop::Code(1));
        }
        Ok(())
    }
}

async fn send(writer: &TopicWriter<Sizes>, line: &Line<'_>, sizes: Sizes) {
    let headers: Vec<_> = line
        .headers
        .iter()
        .map(|(key, value)| (key.as_bytes(), value.map(str::as_bytes)))
        .collect();
    let record = Record {
        key: line.key.map(str::as_bytes),
        value: line.value.map(str::as_bytes),
        headers: &headers,
        ..Record::default()
    };
    writer.send(record, sizes).await;
}

/// Calls `each` for every line of standard input. A line ends with `\n`, `\r` or both.
async fn for_each_line(mut each: impl AsyncFnMut(&str) -> Result<(), Stop>) -> Result<(), Stop> {
    let has_prompt = stdin().is_terminal() && stdout().is_terminal();
    let mut input = stdin().lock();
    let mut bytes = Vec::new();
    loop {
        if has_prompt {
            print!(">");
            let _ = stdout().flush();
        }

        bytes.clear();
        let read_bytes = input.read_until(b'\n', &mut bytes).map_err(Stop::failed)?;
        if read_bytes == 0 {
            return Ok(());
        }

        let text = String::from_utf8_lossy(&bytes);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        let text = text.strip_suffix('\r').unwrap_or(text);
        for line in text.split('\r') {
            each(line).await?;
        }
    }
}

/// Waits for SIGINT or SIGTERM, flushes the producer, and exits the process. It cannot leave the
/// exit to the main thread, which may be blocked on standard input.
async fn flush_on_signal(producer: Arc<Producer<Sizes>>) {
    let code = interrupted().await;
    producer.flush().await;
    std::process::exit(code.into());
}

/// Prints the error of a record that was not written.
fn report(topic: &str, sizes: Sizes, error: &ClientError) {
    let size = |size: Option<usize>| size.map_or("null".to_owned(), |size| format!("{size} bytes"));
    let key = size(sizes.key);
    let value = size(sizes.value);

    let reason = match error {
        ClientError::Api(error) if error.code == ErrorCode::MessageTooLarge => {
            let is_default = error.message == error.code.message();
            let message = if is_default {
                TOO_LARGE
            } else {
                &error.message
            };
            format!("RecordTooLargeException: {message}")
        }
        ClientError::Api(error) => format!("{}: {error}", error.exception()),
        error => error.to_string(),
    };

    eprintln!(
        "Error when sending message to topic {topic} with key: {key}, value: {value} with error: \
         {reason}"
    );
}
