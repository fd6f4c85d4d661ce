//! `kafka-verifiable-consumer`: reads as a member of a group, and prints a JSON object for each
//! event.
//!
//! Kafka's system tests parse these events, so their names and fields match those of Kafka's tool.
//! A *batch* here is not a record batch. It corresponds to the result of one `poll` of the Java
//! consumer: records that are reported in one event and committed together.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write as _, stdout};
use std::time::Duration;

use ottla_base::TopicPartition;
use ottla_client::terminal;
use ottla_client::{
    ClientError, CommittedOffsets, ConsumedRecord, ConsumerEvent, ConsumerSettings, GroupConsumer,
    OffsetAndEpoch, Subscription,
};
use ottla_config::ClientConfig;
use tokio::time::timeout;

use crate::Stop;
use crate::connect::{
    COMMAND_CONFIG, SERVER, block_on, close_consumer, connect_with, interrupted, load,
};
use crate::options::Options;
use crate::records::json_object::JsonObject;

const OPTIONS: &str = "\
--topic <TOPIC>                 The topic to read.
--group-id <GROUP>              The consumer group to join.
--group-instance-id <ID>        Id of a static member.
--group-protocol <PROTOCOL>     classic (the default) or consumer.
--group-remote-assignor <NAME>  Assignor of the broker, for the consumer protocol.
--assignment-strategy <CLASS>   Assignor of the members, for the classic protocol.
--session-timeout <MS>          Session timeout, for the classic protocol.
--max-messages <COUNT>          Number of records. Default: until the tool is stopped.
--verbose                       Print each record.
--enable-autocommit             Commit offsets from time to time instead of after each batch.
--close-timeout <MS>            Time limit for the last commit and for leaving the group. Default: \
                       30000.
--reset-policy <POLICY>         Where to start without a committed offset: earliest (the default), \
                       latest or none.
--consumer.config <FILE>        Deprecated name of --command-config.";

/// Maximum number of records per batch, like `max.poll.records` of the Java consumer.
const BATCH_RECORDS: usize = 500;
/// Default of `--close-timeout`.
const CLOSE_TIMEOUT_MS: u64 = 30_000;

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let description =
        "Reads a topic as a member of a group, and prints what happens as JSON objects.";
    let options = Options::parse_or_help(description, &[SERVER, OPTIONS], arguments)?;
    for name in ["bootstrap-server", "topic", "group-id"] {
        options.required(name)?;
    }
    options.warn_deprecated();

    let config = load(
        options.value(COMMAND_CONFIG),
        settings(&options),
        &[("client.id", "consumer-1")],
    )?;
    let limit = options.number::<i64>("max-messages")?.unwrap_or(-1);
    let close_timeout_ms = options.number("close-timeout")?.unwrap_or(CLOSE_TIMEOUT_MS);
    let mut tool = VerifiableConsumer {
        // A negative number means unlimited.
        remaining: usize::try_from(limit).unwrap_or(usize::MAX),
        is_verbose: options.has("verbose"),
        commits_each_batch: !options.has("enable-autocommit"),
        close_timeout: Duration::from_millis(close_timeout_ms),
    };

    block_on(tool.run(&options, &config))
}

/// Returns the client settings that the options specify.
fn settings(options: &Options) -> Vec<(String, String)> {
    let protocol = options.value("group-protocol").unwrap_or("classic");
    let reset = options.value("reset-policy").unwrap_or("earliest");
    let auto_commit = if options.has("enable-autocommit") {
        "true"
    } else {
        "false"
    };
    let mut settings = vec![
        ("group.protocol", Some(protocol)),
        ("group.instance.id", options.value("group-instance-id")),
        ("session.timeout.ms", options.value("session-timeout")),
        ("auto.offset.reset", Some(reset)),
        ("enable.auto.commit", Some(auto_commit)),
    ];

    if protocol.eq_ignore_ascii_case("classic") {
        let strategy = options.value("assignment-strategy").unwrap_or("range");
        settings.push(("partition.assignment.strategy", Some(strategy)));
    } else {
        let assignor = options.value("group-remote-assignor");
        settings.push(("group.remote.assignor", assignor));
    }

    settings
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
        .collect()
}

struct VerifiableConsumer {
    /// Number of records left to consume.
    remaining: usize,
    is_verbose: bool,
    commits_each_batch: bool,
    close_timeout: Duration,
}

impl VerifiableConsumer {
    /// Joins the group, consumes until the limit, a signal or an error, and leaves the group.
    async fn run(&mut self, options: &Options, config: &ClientConfig) -> Result<(), Stop> {
        let client = connect_with(options, config).await?;
        print(JsonObject::event("startup_complete"))?;

        let subscription = Subscription::Topics {
            names: vec![options.required("topic")?.to_owned()],
            create: true,
        };
        let settings = ConsumerSettings::new(config)?;
        let group = options.value("group-id");
        let mut consumer = GroupConsumer::new(client, settings, config, group, subscription)?;

        let result = tokio::select! {
            result = self.consume(&mut consumer) => result,
            code = interrupted() => {
                print(JsonObject::event("shutdown_requested")).and(Err(Stop::Code(code)))
            }
        };

        let closed = timeout(self.close_timeout, close(consumer, &result)).await;
        if closed.is_err() {
            eprintln!("The consumer has not left the group within --close-timeout.");
        }

        let printed = print(JsonObject::event("shutdown_complete"));
        result.and(printed)
    }

    async fn consume(&mut self, consumer: &mut GroupConsumer) -> Result<(), Stop> {
        while self.remaining > 0 {
            match consumer.next().await? {
                ConsumerEvent::Assigned(partitions) => {
                    print_assignment_change("partitions_assigned", &partitions)?
                }
                ConsumerEvent::Revoked(partitions) => {
                    print_assignment_change("partitions_revoked", &partitions)?
                }
                ConsumerEvent::Record(first) => self.consume_batch(consumer, first).await?,
            }
        }
        Ok(())
    }

    /// Prints `first` and the records that are already fetched as one batch, and commits them
    /// unless auto-commit is enabled.
    async fn consume_batch(
        &mut self,
        consumer: &mut GroupConsumer,
        first: ConsumedRecord,
    ) -> Result<(), Stop> {
        let mut records = vec![first];
        // Take no more than `--max-messages` allows, so that no further record counts as consumed.
        while records.len() < BATCH_RECORDS.min(self.remaining)
            && let Some(record) = consumer.next_ready()?
        {
            records.push(record);
        }
        self.remaining -= records.len();

        let offsets = self.print_batch(&records)?;
        if self.commits_each_batch {
            let result = consumer.commit(offsets.clone()).await;
            print_commit(&offsets, result.err())?;
        }
        Ok(())
    }

    /// Prints the records of a batch, and returns the offsets to commit.
    fn print_batch(&self, records: &[ConsumedRecord]) -> Result<CommittedOffsets, Stop> {
        let mut partitions: BTreeMap<&TopicPartition, Vec<&ConsumedRecord>> = BTreeMap::new();
        for record in records {
            partitions
                .entry(&record.partition)
                .or_default()
                .push(record);
        }

        let mut offsets = BTreeMap::new();
        let mut summaries = Vec::new();
        for (partition, records) in partitions {
            if self.is_verbose {
                records.iter().try_for_each(|record| print_record(record))?;
            }

            let (Some(first), Some(last)) = (records.first(), records.last()) else {
                continue;
            };
            let summary = with_partition(JsonObject::default(), partition)
                .field("count", records.len())
                .field("minOffset", first.record.offset)
                .field("maxOffset", last.record.offset);
            summaries.push(summary);

            let next = OffsetAndEpoch::new(last.record.offset + 1, last.batch.leader_epoch());
            offsets.insert(partition.clone(), next);
        }

        let event = JsonObject::event("records_consumed")
            .field("count", records.len())
            .array("partitions", summaries);
        print(event)?;
        Ok(offsets)
    }
}

/// Leaves the group after consuming has ended with `result`. After a failure, no offsets are
/// committed, because the last records may not have been printed.
async fn close(consumer: GroupConsumer, result: &Result<(), Stop>) {
    if let Err(Stop::Failed(_)) = result {
        consumer.leave().await;
    } else {
        close_consumer(consumer).await;
    }
}

fn print_assignment_change(name: &str, partitions: &BTreeSet<TopicPartition>) -> Result<(), Stop> {
    let partitions = partitions
        .iter()
        .map(|partition| with_partition(JsonObject::default(), partition));
    print(JsonObject::event(name).array("partitions", partitions))
}

fn print_record(consumed: &ConsumedRecord) -> Result<(), Stop> {
    let record = &consumed.record;
    let key = record.key.as_deref().map(String::from_utf8_lossy);
    let value = record.value.as_deref().map(String::from_utf8_lossy);

    let event = JsonObject::event("record_data")
        .nullable_string("key", key.as_deref())
        .nullable_string("value", value.as_deref());
    print(with_partition(event, &consumed.partition).field("offset", record.offset))
}

fn print_commit(offsets: &CommittedOffsets, error: Option<ClientError>) -> Result<(), Stop> {
    let offsets = offsets.iter().map(|(partition, consumed)| {
        with_partition(JsonObject::default(), partition).field("offset", consumed.offset)
    });

    let mut event = JsonObject::event("offsets_committed").array("offsets", offsets);
    if let Some(error) = &error {
        event = event.string("error", &error.to_string());
    }
    print(event.field("success", error.is_none()))
}

/// Adds the fields `topic` and `partition` to an object.
fn with_partition(object: JsonObject, partition: &TopicPartition) -> JsonObject {
    object
        .string("topic", &partition.topic)
        .field("partition", partition.partition)
}

fn print(event: JsonObject) -> Result<(), Stop> {
    let line = terminal::for_stdout(format_args!("{event}"));
    writeln!(stdout(), "{line}")
        .map_err(|error| Stop::Failed(format!("failed to write to standard output: {error}")))
}
