//! `kafka-console-consumer`: prints records.
//!
//! Without `--group`, Kafka's tool joins a group with a random name. This tool assigns the
//! partitions directly, which avoids the initial rebalance delay.

use std::io::{Write, stderr};
use std::time::Duration;

use ottla_base::TopicPartition;
use ottla_client::terminal;
use ottla_client::{
    ClientError, ConsumedRecord, Consumer, ConsumerEvent, ConsumerSettings, GroupConsumer,
    Position, Subscription,
};
use ottla_config::ClientConfig;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, close_consumer,
    connect_with, interrupted, load, properties,
};
use crate::records::formatter::{FormatError, Formatter};
use crate::topic_filter::invalid_regex;
use crate::{Options, Stop, bail};

const OPTIONS: &str = "\
--include <REGEX>          Read all topics whose whole name matches.
--partition <PARTITION>    Read one partition, from its end unless --offset is given.
--offset <OFFSET>          Where to start in the partition: a number, earliest or latest.
--from-beginning           Start with the oldest record if the group has no committed offset.
--group <GROUP>            Read as a member of this consumer group.
--isolation-level <LEVEL>  read_committed skips the records of transactions that are open or \
                       aborted.
--skip-message-on-error    Continue if a record cannot be formatted.
--consumer.config <FILE>   Deprecated name of --command-config.
--property <KEY=VALUE>     Deprecated name of --formatter-property.";

/// Options of the tools that print records.
pub const PRINT_OPTIONS: &str = "\
--topic <TOPIC>                   The topic to read.
--max-messages <NUMBER>           Exit after this number of records.
--timeout-ms <MS>                 Exit if no record arrives for this time.
--formatter <CLASS>               Java class that formats the records; Kafka's own classes are \
                                 supported.
--formatter-property <KEY=VALUE>  Property of the formatter, such as print.key=true.
--formatter-config <FILE>         File with properties of the formatter.
--key-deserializer <CLASS>        Java class that decodes keys.
--value-deserializer <CLASS>      Java class that decodes values.
--enable-systest-events           Print when the consumer has shut down.
--consumer-property <KEY=VALUE>   Deprecated name of --command-property.";

const GROUP_ID: &str = "group.id";
const RESET: &str = "auto.offset.reset";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let tables = [SERVER, PROPERTY, PRINT_OPTIONS, OPTIONS];
    let options = Options::parse("Prints the records of topics.", &tables, arguments)?;
    check_options(&options)?;
    let config = consumer_config(&options)?;
    let group = group_id(&options, &config)?;
    let start = start_position(&options)?;
    let mut printer = Printer {
        formatter: formatter(&options)?,
        limit: record_limit(&options)?,
        timeout: idle_timeout(&options)?,
        skip_invalid: options.has("skip-message-on-error"),
        out: terminal::record_output(),
        is_closed: false,
        count: 0,
    };

    let result = block_on(async {
        let mut source = Source::open(&options, &config, group.as_deref(), start).await?;
        let result = printer.print(&mut source).await;
        printer.flush();
        let is_written = !printer.is_closed;
        source.close(is_written).await;
        result
    });

    print_total(printer.count);
    // Kafka's system tests wait for this line. It is left out if standard output is closed.
    if options.has("enable-systest-events") && !printer.is_closed {
        println!("shutdown_complete");
    }
    result
}

/// Returns the value of `--max-messages`; `None` means unlimited. Only -1 disables the limit: with
/// any other negative number, no record is read.
pub fn record_limit(options: &Options) -> Result<Option<u64>, Stop> {
    match options.number::<i64>("max-messages")? {
        None | Some(-1) => Ok(None),
        Some(limit) => Ok(Some(u64::try_from(limit).unwrap_or(0))),
    }
}

/// Returns the value of `--timeout-ms`; `None` means unlimited, as does a negative value.
pub fn idle_timeout(options: &Options) -> Result<Option<Duration>, Stop> {
    let timeout_ms: Option<i64> = options.number("timeout-ms")?;
    let timeout_ms = timeout_ms.and_then(|timeout_ms| u64::try_from(timeout_ms).ok());
    Ok(timeout_ms.map(Duration::from_millis))
}

fn check_options(options: &Options) -> Result<(), Stop> {
    options.exactly_one(&["topic", "include"])?;
    if options.has("partition") {
        if !options.has("topic") {
            return Err(options.usage("The topic is required when partition is specified."));
        }
        if options.has("from-beginning") && options.has("offset") {
            return Err(
                options.usage("Options from-beginning and offset cannot be specified together.")
            );
        }
    } else if options.has("offset") {
        return Err(options.usage("The partition is required when offset is specified."));
    }
    options.required(BOOTSTRAP_SERVER)?;

    warn_deprecated(options);
    Ok(())
}

/// Like [`Options::warn_deprecated`], in the wording of Kafka's console consumers.
pub fn warn_deprecated(options: &Options) {
    for (old, new) in options.deprecated() {
        println!(
            "Option --{old} is deprecated and will be removed in a future version. Use --{new} \
             instead."
        );
    }
}

fn consumer_config(options: &Options) -> Result<ClientConfig, Stop> {
    let file = options.value(COMMAND_CONFIG);
    let mut overrides = properties(options.values(COMMAND_PROPERTY));
    if let Some(level) = options.value("isolation-level") {
        overrides.push(("isolation.level".to_owned(), level.to_owned()));
    }

    let from_beginning = options.has("from-beginning");
    let reset = if from_beginning { "earliest" } else { "latest" };
    let defaults = [("client.id", "console-consumer"), (RESET, reset)];
    let config = load(file, overrides, &defaults)?;

    // `reset` is only a default, so an explicit setting would silently defeat `--from-beginning`.
    if let Some(given) = config.get(RESET)
        && from_beginning
        && given != reset
    {
        bail!(
            "Can't simultaneously specify --from-beginning and '{RESET}={given}', please remove \
             one option"
        );
    }
    Ok(config)
}

/// Returns the group that `--group` or `group.id` names. If both are given, they must be equal.
fn group_id(options: &Options, config: &ClientConfig) -> Result<Option<String>, Stop> {
    let option = options.value("group");
    let setting = config.get(GROUP_ID);
    if let (Some(option), Some(setting)) = (option, setting)
        && option != setting
    {
        let message = format!("--group {option} does not match {GROUP_ID}={setting}.");
        return Err(options.usage(message));
    }

    let group = option.or(setting);
    if group.is_some() && options.has("partition") {
        return Err(options.usage("Options group and partition cannot be specified together."));
    }
    Ok(group.map(str::to_owned))
}

/// Returns the position for `--partition`.
fn start_position(options: &Options) -> Result<Position, Stop> {
    match options.value("offset").map(str::to_lowercase).as_deref() {
        Some("earliest") => Ok(Position::Earliest),
        None if options.has("from-beginning") => Ok(Position::Earliest),
        None | Some("latest") => Ok(Position::Latest),
        Some(offset) => match offset.parse() {
            Ok(offset) if offset >= 0 => Ok(Position::Offset(offset)),
            _ => Err(options.usage(format!(
                "The provided offset value '{offset}' is incorrect. Valid values are 'earliest', \
                 'latest', or a non-negative long."
            ))),
        },
    }
}

fn subscription(options: &Options, config: &ClientConfig) -> Result<Subscription, Stop> {
    match options.value("include") {
        Some(pattern) => {
            Subscription::pattern(pattern).map_err(|error| invalid_regex(pattern, &error))
        }
        None => Ok(Subscription::Topics {
            names: vec![options.required("topic")?.to_owned()],
            create: config.get("allow.auto.create.topics") != Some("false"),
        }),
    }
}

/// Creates the formatter. `--formatter-property` overrides the options for the deserializers, which
/// override `--formatter-config`.
pub fn formatter(options: &Options) -> Result<Formatter, Stop> {
    let class = options
        .value("formatter")
        .unwrap_or("DefaultMessageFormatter");

    let mut overrides = Vec::new();
    for (option, property) in [
        ("key-deserializer", "key.deserializer"),
        ("value-deserializer", "value.deserializer"),
    ] {
        if let Some(class) = options.value(option)
            && !class.is_empty()
        {
            overrides.push((property.to_owned(), class.to_owned()));
        }
    }
    overrides.extend(properties(options.values("formatter-property")));
    let properties = load(options.value("formatter-config"), overrides, &[])?;

    Formatter::new(class, &properties).ok_or_else(|| {
        options.usage(format!(
            "Formatter {class} is not available: only the formatters of Apache Kafka are."
        ))
    })
}

/// The consumer of the partition in `--partition`, or of a subscription.
enum Source {
    Partition(Consumer),
    Subscribed(GroupConsumer),
}

impl Source {
    async fn open(
        options: &Options,
        config: &ClientConfig,
        group: Option<&str>,
        start: Position,
    ) -> Result<Self, Stop> {
        let client = connect_with(options, config).await?;
        let settings = ConsumerSettings::new(config)?;

        if let Some(partition) = options.number("partition")? {
            let mut consumer = Consumer::new(client, settings);
            let partition = TopicPartition::new(options.required("topic")?, partition);
            consumer.assign(partition, start, None);
            return Ok(Self::Partition(consumer));
        }

        let subscription = subscription(options, config)?;
        let consumer = GroupConsumer::new(client, settings, config, group, subscription)?;
        Ok(Self::Subscribed(consumer))
    }

    /// Leaves the group, if there is one. The offsets are committed only if all output was written,
    /// so that records that were not printed are delivered again.
    async fn close(self, is_written: bool) {
        match self {
            Self::Partition(_) => {}
            Self::Subscribed(consumer) if is_written => close_consumer(consumer).await,
            Self::Subscribed(consumer) => consumer.leave().await,
        }
    }

    /// Returns a record that is already fetched, without waiting.
    fn next_ready(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        match self {
            Self::Partition(consumer) => consumer.next_ready(),
            Self::Subscribed(consumer) => consumer.next_ready(),
        }
    }

    /// Waits for the next record. Changes of the assignment are skipped.
    async fn next(&mut self) -> Result<ConsumedRecord, ClientError> {
        loop {
            match self {
                Self::Partition(consumer) => {
                    if let Some(record) = consumer.next().await? {
                        return Ok(record);
                    }
                }
                Self::Subscribed(consumer) => {
                    if let ConsumerEvent::Record(record) = consumer.next().await? {
                        return Ok(record);
                    }
                }
            }
        }
    }
}

/// Formats records to standard output, and counts them.
struct Printer {
    formatter: Formatter,
    out: terminal::RecordOutput,
    /// Whether a write to standard output has failed.
    is_closed: bool,
    count: u64,
    limit: Option<u64>,
    timeout: Option<Duration>,
    skip_invalid: bool,
}

impl Printer {
    /// Flushes the output, unless an earlier write has failed. A failure sets `is_closed`.
    fn flush(&mut self) {
        if self.is_closed {
            return;
        }

        let flushed = self.out.flush();
        if flushed.is_err() {
            self.mark_closed();
        }
    }

    fn mark_closed(&mut self) {
        self.is_closed = true;
        report_closed_output();
    }

    /// Prints records until the limit, the timeout, a signal, or an error of the output.
    async fn print(&mut self, source: &mut Source) -> Result<(), Stop> {
        let mut interrupted = tokio::spawn(interrupted());
        while self.limit.is_none_or(|limit| self.count < limit) {
            let Some(record) = self.next_record(source, &mut interrupted).await? else {
                return Ok(());
            };

            self.count += 1;
            match self.formatter.write(&record, None, &mut self.out) {
                Ok(()) => {}
                Err(FormatError::OutputClosed) => {
                    self.mark_closed();
                    return Ok(());
                }
                Err(FormatError::Record(why)) if self.skip_invalid => {
                    eprintln!("Skipping a record: {why}")
                }
                Err(FormatError::Record(why)) => return Err(Stop::Failed(why)),
            }
        }
        Ok(())
    }

    /// Returns a fetched record, or else flushes the output and waits for one. Returns `None` if
    /// the output is closed or the timeout expires.
    async fn next_record(
        &mut self,
        source: &mut Source,
        interrupted: &mut JoinHandle<u8>,
    ) -> Result<Option<ConsumedRecord>, Stop> {
        // After a signal, fetched records are skipped, so that a backlog does not delay the exit.
        // The `select!` below then returns the exit code.
        let has_signal = interrupted.is_finished();
        if !has_signal && let Some(record) = source.next_ready()? {
            return Ok(Some(record));
        }

        // `source.next()` may commit the offsets of all records returned so far. If some of those
        // records were still in the output buffer and the write failed later, the group would skip
        // records that were never printed. So the buffer is flushed first.
        self.flush();
        if self.is_closed {
            return Ok(None);
        }

        tokio::select! {
            biased;
            code = interrupted => Err(code.map_or_else(Stop::failed, Stop::Code)),
            record = source.next() => Ok(Some(record?)),
            waited = wait_for_timeout(self.timeout) => {
                eprintln!("No record arrived within {} ms.", waited.as_millis());
                Ok(None)
            }
        }
    }
}

/// Sleeps for `timeout`, and returns it. Never returns without a timeout.
async fn wait_for_timeout(timeout: Option<Duration>) -> Duration {
    let Some(timeout) = timeout else {
        return std::future::pending().await;
    };
    sleep(timeout).await;
    timeout
}

/// Reports that standard output is closed. As in Kafka's tool, this is not a failure. Write errors
/// are ignored, because standard error may be the same closed pipe.
pub fn report_closed_output() {
    let _ = writeln!(
        stderr(),
        "Unable to write to standard out, closing consumer."
    );
}

pub fn print_total(count: u64) {
    let _ = writeln!(stderr(), "Processed a total of {count} messages");
}
