//! `ottla consume`: prints the records of topics.
//!
//! This module reads a range of offsets from the selected partitions, and `group` reads as a member
//! of a consumer group. Both pass the records to a [`RecordPrinter`], which filters and formats
//! them.
//!
//! An *outage* is a period in which the leader of a partition does not respond. The consumer keeps
//! retrying, so the command only warns of it, unless the cause is that its only topic was deleted.

mod group;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ottla_base::TopicPartition;
use ottla_client::signals::StopSignal;
use ottla_client::time::now_ms;
use ottla_client::{
    Client, ConsumedRecord, ConsumerSettings, Isolation, Position, Subscription, Topic, terminal,
};
use ottla_client_operations::lookup::find_topic;
use ottla_client_operations::records::{self, Bound, OutOfRange, RangeReader, RecordRange};
use ottla_tasks::run_blocking;
use tokio::sync::watch;

use super::connection::block_on;
use super::error::permission;
use super::record_format;
use super::record_printer::{RecordOptions, RecordPrinter, output_closed};
use super::schema_registry::SchemaOptions;
use super::times::{parse_time, reject_timestamp_as_offset};
use super::{CommandError, Connection};

/// Time allowed for flushing the output after a signal, when consuming without a group.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  ottla consume orders                              all records, and new ones as they arrive
  ottla consume orders -e                           all records up to the current end
  ottla consume orders --from end                   only new records
  ottla consume orders --from 2h --grep error       since two hours ago, if they contain 'error'
  ottla consume orders --where 'value.total > 100'  records by a field of their JSON value
  ottla consume orders --last 10                    the last ten records
  ottla consume orders -p 0 --from 100 -n 1         one record by its offset
  ottla consume orders -e -o json | jq .value       JSON lines
  ottla consume orders -f '%t %p %o %k %s\\n'        a format string
  ottla consume orders --schema-registry http://localhost:8081
                                                    Avro, Protobuf or JSON Schema as JSON
  ottla consume -r 'orders.*' -g billing            several topics, as a member of a group";

#[derive(Args)]
#[command(after_help = format!("{}\n\n{EXAMPLES}", record_format::HELP))]
pub struct Consume {
    /// Topics to read.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// The topics are regular expressions for whole names.
    #[arg(short = 'r', long)]
    regex: bool,
    /// Only read these partitions, such as 0,3.
    #[arg(
        short = 'p',
        long = "partition",
        value_name = "PARTITION,...",
        value_delimiter = ','
    )]
    partitions: Vec<i32>,
    /// Where to start: start, end, an offset, a time (now, 2026-12-01T10:00 in UTC, or @MILLIS
    /// since 1970), or how long ago (2h). With --group, this is only used if the group has no
    /// committed offset.
    #[arg(
        long,
        visible_alias = "offset",
        value_name = "WHERE",
        default_value = "start",
        value_parser = parse_bound,
        allow_hyphen_values = true
    )]
    from: Bound,
    /// Where to stop: end, an offset, or a time.
    #[arg(long, value_name = "WHERE", value_parser = parse_bound)]
    until: Option<Bound>,
    /// Exit at the current end. Otherwise, wait for new records, also in new partitions and topics.
    #[arg(short = 'e', long, conflicts_with = "until")]
    exit: bool,
    /// Exit after this number of records. -10 prints the last 10, like --last 10.
    #[arg(
        short = 'n',
        short_alias = 'c',
        long = "count",
        value_name = "NUMBER",
        allow_hyphen_values = true
    )]
    count: Option<i64>,
    /// Print the last records of all partitions together, and exit.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["count", "from", "until", "group"])]
    last: Option<u32>,
    /// Read as a member of this consumer group, and commit the offsets.
    #[arg(short = 'g', long, conflicts_with_all = ["partitions", "until"])]
    group: Option<String>,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    schemas: SchemaOptions,
    #[command(flatten)]
    connection: Connection,
}

/// Parses a position. As in rpk, a time may have the prefix `@`, which is required for milliseconds
/// since the epoch.
fn parse_bound(text: &str) -> Result<Bound, String> {
    if let Ok(offset) = text.parse::<i64>() {
        // A negative number counts back from the end of the partition.
        if offset < 0 {
            return Ok(Bound::BeforeEnd(offset.saturating_neg()));
        }
        return Ok(Bound::At(Position::Offset(offset)));
    }

    if let Some(time) = text.strip_prefix('@') {
        let time_ms = time.parse::<i64>().or_else(|_| parse_time(time))?;
        return Ok(Bound::At(Position::Time(time_ms)));
    }

    match text {
        "start" | "beginning" | "earliest" | "oldest" => Ok(Bound::At(Position::Earliest)),
        "end" | "latest" | "newest" => Ok(Bound::At(Position::Latest)),
        _ => match parse_time(text) {
            Ok(time_ms) => Ok(Bound::At(Position::Time(time_ms))),
            Err(error) => Err(format!("{error}, start, end, or an offset")),
        },
    }
}

/// The offsets that the command reads without a group.
struct ReadPlan {
    range: RecordRange,
    /// The high watermarks with `--exit`, and otherwise empty.
    high_watermarks: BTreeMap<TopicPartition, i64>,
}

impl Consume {
    pub fn run(self) -> Result<(), CommandError> {
        self.check_arguments()?;

        let mut printer = RecordPrinter::new(self.records.clone(), terminal::record_output());
        let result = block_on(async {
            let consumed = match self.consume(&mut printer).await {
                Err(CommandError::Interrupted(_)) if !self.has_end() => Ok(()),
                result => result,
            };

            // Flush inside `block_on`: the flush can block, and signals are only handled while the
            // runtime exists.
            let flushed = printer.flush().map_err(CommandError::from);
            consumed.and(flushed)
        });

        match result {
            Ok(()) => printer.check_decoded(),
            // A broken pipe is not an error: the reader of the output, such as `head`, has exited.
            Err(CommandError::Io(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Rejects invalid arguments that the parser cannot detect.
    fn check_arguments(&self) -> Result<(), CommandError> {
        if let Bound::At(Position::Time(at_ms)) = self.from
            && at_ms > now_ms()
        {
            return Err(usage(
                "--from is a time in the future; --from end prints only new records",
            ));
        }
        if self.group.is_some() && self.count.is_some_and(|count| count < 0) {
            return Err(usage("with --group, --count cannot be negative"));
        }

        // Catch `-r URL`: in kcat, `-r` selects the schema registry, but here the URL would be
        // parsed as a topic.
        let is_url = |topic: &String| topic.contains("://") || topic.contains('@');
        if self.topics.iter().any(is_url) {
            // The message omits the URL, because it may contain a password.
            return Err(usage(
                "a URL is not a topic; select a schema registry with --schema-registry URL",
            ));
        }
        Ok(())
    }

    /// Describes the ACLs that the command requires.
    pub fn permissions(&self) -> String {
        let topics = if self.regex {
            "read on the topics".to_owned()
        } else {
            permission("read", "topic", &self.topics)
        };
        match &self.group {
            Some(group) => format!("{topics}; {}", permission("read", "group", [group])),
            None => topics,
        }
    }

    /// Returns whether the command ends by itself. Otherwise, a signal is its normal end.
    fn has_end(&self) -> bool {
        self.exit || self.until.is_some() || self.count.is_some() || self.last.is_some()
    }

    async fn consume(&self, printer: &mut RecordPrinter) -> Result<(), CommandError> {
        let config = self.connection.client_config()?;
        printer.decoder = self.schemas.decoder(&config)?;
        let client = Arc::new(self.connection.connect().await?);

        let mut settings = ConsumerSettings::new(&config)?;
        // Default to `read_committed`, unlike the Java consumer, because users do not expect
        // records of aborted transactions.
        if config.get("isolation.level").is_none() {
            settings.isolation = Isolation::ReadCommitted;
        }

        if let Some(group) = &self.group {
            return self
                .consume_group(group, client, settings, &config, printer)
                .await;
        }

        let signal = StopSignal::listen(Some(FLUSH_LIMIT))?;
        tokio::select! {
            biased;
            result = self.consume_without_group(client, settings, printer, &signal) => result,
            code = signal.wait() => Err(CommandError::Interrupted(code)),
            () = output_closed() => Ok(()),
        }
    }

    async fn consume_without_group(
        &self,
        client: Arc<Client>,
        settings: ConsumerSettings,
        printer: &mut RecordPrinter,
        signal: &StopSignal,
    ) -> Result<(), CommandError> {
        let partitions = self.partitions(&client).await?;
        let Some(count) = self.last_count() else {
            return self
                .consume_range(partitions, client, settings, printer, signal)
                .await;
        };

        // The search uses the printer's filters, so it returns the last records that match.
        let last_records = records::last(&client, &settings, &partitions, count, printer).await?;
        for record in last_records {
            check_signal(signal)?;
            let record = printer.decoder.decode(record).await?;
            printer.print(&record)?;
        }
        Ok(())
    }

    /// Returns the number of records that `--last` or a negative `--count` selects.
    fn last_count(&self) -> Option<i64> {
        match (self.last, self.count) {
            (Some(last), _) => Some(i64::from(last)),
            (None, Some(count)) if count < 0 => Some(count.saturating_neg()),
            _ => None,
        }
    }

    /// Prints the records of `partitions` between `--from` and `--until` or `--exit`.
    async fn consume_range(
        &self,
        partitions: Vec<TopicPartition>,
        client: Arc<Client>,
        settings: ConsumerSettings,
        printer: &mut RecordPrinter,
        signal: &StopSignal,
    ) -> Result<(), CommandError> {
        let plan = self
            .plan_read(&client, &partitions, settings.isolation)
            .await?;

        // The reader also follows new partitions and topics, unless `--partition` selects some.
        let subscription = self.subscription()?;
        let subscription_to_follow = self.partitions.is_empty().then_some(subscription);
        let mut reader = RangeReader::new(
            client.clone(),
            settings,
            &plan.range,
            subscription_to_follow,
        );

        let outage = reader.outage();
        tokio::select! {
            result = self.print_range(&mut reader, printer, signal) => result?,
            topic = self.wait_for_deletion(&client, outage) => {
                return Err(CommandError::Failed(format!("topic {topic} was deleted")));
            }
        }

        if !self.is_limit_reached(printer) {
            plan.warn_of_open_transactions();
        }
        Ok(())
    }

    /// Resolves `--from`, `--until` and `--exit` to offsets, and validates them.
    async fn plan_read(
        &self,
        client: &Client,
        partitions: &[TopicPartition],
        isolation: Isolation,
    ) -> Result<ReadPlan, CommandError> {
        if let Bound::At(Position::Offset(offset)) = self.from {
            check_start_offset(client, partitions, offset).await?;
        }

        // Look up the high watermarks before the range. Otherwise, a record written between the two
        // lookups would look like an open transaction to `warn_of_open_transactions`.
        let latest = Bound::At(Position::Latest);
        let high_watermarks = if self.exit {
            records::offsets(client, partitions, latest, Isolation::ReadUncommitted).await?
        } else {
            BTreeMap::new()
        };

        let until = if self.exit { Some(latest) } else { self.until };
        let range = RecordRange::new(client, partitions, self.from, until, isolation).await?;
        if let Some(Bound::At(Position::Offset(offset))) = until {
            reject_timestamp_as_offset(offset, range.stops.values().copied())?;
        }

        Ok(ReadPlan {
            range,
            high_watermarks,
        })
    }

    /// Prints warnings about outages. Returns only if the command reads a single topic and that
    /// topic is deleted, because nothing is left to read. In all other cases it stays pending, so
    /// that the caller's `select!` keeps reading.
    async fn wait_for_deletion(
        &self,
        client: &Client,
        outage: watch::Receiver<Option<TopicPartition>>,
    ) -> String {
        let deleted = warn_of_outages(client, outage).await;
        let is_only_topic = self.topics.len() == 1 && !self.regex;
        match deleted {
            Ok(topic) if is_only_topic => return topic,
            Ok(topic) => eprintln!("warning: topic {topic} was deleted"),
            // The consumer has closed the channel, so no further outage is reported.
            Err(_) => {}
        }

        std::future::pending().await
    }

    /// Prints records until the range ends or `--count` is reached.
    async fn print_range(
        &self,
        reader: &mut RangeReader,
        printer: &mut RecordPrinter,
        signal: &StopSignal,
    ) -> Result<(), CommandError> {
        while !self.is_limit_reached(printer) {
            check_signal(signal)?;

            let Some(record) = next_record(reader, printer).await? else {
                break;
            };

            let record = printer.decoder.decode(record).await?;
            printer.print(&record)?;
        }
        Ok(())
    }

    fn is_limit_reached(&self, printer: &RecordPrinter) -> bool {
        let limit = self.count.and_then(|count| u64::try_from(count).ok());
        limit.is_some_and(|limit| printer.count >= limit)
    }

    fn subscription(&self) -> Result<Subscription, CommandError> {
        if self.regex {
            let pattern = Subscription::pattern(&self.topics.join("|"));
            return pattern.map_err(|error| usage(&format!("invalid regular expression: {error}")));
        }

        Ok(Subscription::Topics {
            names: self.topics.clone(),
            create: false,
        })
    }

    /// Returns the selected partitions. Fails if a topic does not exist, or if none matches.
    async fn partitions(&self, client: &Client) -> Result<Vec<TopicPartition>, CommandError> {
        let mut topics: Vec<Topic> = Vec::new();
        if self.regex {
            topics = self.subscription()?.topics(client).await?;
            if topics.is_empty() {
                return Err(usage(&format!(
                    "no topic matches {}",
                    self.topics.join(" or ")
                )));
            }
        } else {
            for name in &self.topics {
                topics.push(find_topic(client, name).await?);
            }
        }

        Ok(records::select_partitions(&topics, &self.partitions)?)
    }
}

impl ReadPlan {
    /// Warns of partitions in which an open transaction made `--exit` stop early.
    ///
    /// With `read_committed`, the range ends at the last stable offset. That is below the high
    /// watermark only while a transaction is open.
    fn warn_of_open_transactions(&self) {
        for (partition, high_watermark) in &self.high_watermarks {
            if let Some(stop_offset) = self.range.stops.get(partition)
                && stop_offset < high_watermark
            {
                eprintln!(
                    "warning: {partition} has an open transaction, so records from offset \
                     {stop_offset} on are not printed. To print them: -X \
                     isolation.level=read_uncommitted"
                );
            }
        }
    }
}

/// Returns the next record, or `None` at the end of the range. Flushes the output before it waits,
/// so that the user sees the earlier records meanwhile.
async fn next_record(
    reader: &mut RangeReader,
    printer: &mut RecordPrinter,
) -> Result<Option<ConsumedRecord>, CommandError> {
    if let Some(record) = reader.next_ready()? {
        return Ok(Some(record));
    }

    printer.flush()?;
    Ok(reader.next().await?)
}

/// Checks the offset of `--from` against the partitions. An offset after their end is an error, and
/// one before their start is a warning.
async fn check_start_offset(
    client: &Client,
    partitions: &[TopicPartition],
    offset: i64,
) -> Result<(), CommandError> {
    let Some(out_of_range) = OutOfRange::check(client, partitions, offset).await? else {
        return Ok(());
    };

    if offset > out_of_range.end {
        // If the offset looks like a Unix timestamp, prefer the error that suggests `@`.
        reject_timestamp_as_offset(offset, [out_of_range.end])?;
        return Err(usage(&out_of_range.to_string()));
    }

    eprintln!("warning: {out_of_range}");
    Ok(())
}

/// Fails if a signal has arrived. Loops must call this for each record: while records are buffered,
/// a loop never yields, so the `select!` around it cannot notice the signal.
fn check_signal(signal: &StopSignal) -> Result<(), CommandError> {
    match signal.received() {
        Some(code) => Err(CommandError::Interrupted(code)),
        None => Ok(()),
    }
}

/// Prints a warning for each outage. Returns the topic if it has been deleted.
async fn warn_of_outages(
    client: &Client,
    outage: watch::Receiver<Option<TopicPartition>>,
) -> Result<String, watch::error::RecvError> {
    // Use `run_blocking`: standard error may be a full pipe, and this worker thread also sends the
    // group heartbeats.
    let warn = |partition: &TopicPartition| {
        run_blocking(|| eprintln!("warning: the leader of {partition} does not respond; retrying"));
    };
    records::watch_outages(client, outage, warn).await
}

fn usage(message: &str) -> CommandError {
    CommandError::Usage(message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_parsed() {
        assert_eq!(parse_bound("start"), Ok(Bound::At(Position::Earliest)));
        assert_eq!(parse_bound("100"), Ok(Bound::At(Position::Offset(100))));
        assert_eq!(parse_bound("-10"), Ok(Bound::BeforeEnd(10)));
        assert_eq!(parse_bound("@1000"), Ok(Bound::At(Position::Time(1000))));
        assert_eq!(
            parse_bound("1970-01-01T00:01"),
            Ok(Bound::At(Position::Time(60_000)))
        );
        assert!(parse_bound("tomorrow").is_err());
    }
}
