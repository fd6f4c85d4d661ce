//! `ottla consume --group`: prints records as a member of a consumer group.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_client::signals::StopSignal;
use ottla_client::{
    Client, ConsumedRecord, ConsumerEvent, ConsumerSettings, GroupConsumer, Isolation, Position,
};
use ottla_client_operations::records::{Bound, METADATA_INTERVAL};
use ottla_config::ClientConfig;
use ottla_tasks::run_blocking;

use super::{Consume, check_signal, usage, warn_of_outages};
use crate::CommandError;
use crate::record_printer::{RecordPrinter, output_closed};

const METADATA_AGE: &str = "metadata.max.age.ms";

impl Consume {
    /// Joins the group, prints its records, and commits their offsets before it leaves.
    pub(super) async fn consume_group(
        &self,
        group: &str,
        client: Arc<Client>,
        mut settings: ConsumerSettings,
        config: &ClientConfig,
        printer: &mut RecordPrinter,
    ) -> Result<(), CommandError> {
        settings.reset = Some(self.reset_position()?);

        if self.exit {
            // With --exit, fail if a topic does not exist. Otherwise, the member waits until it is
            // created.
            self.partitions(&client).await?;
        }

        let signal = StopSignal::listen(None)?;
        let subscription = self.subscription()?;
        let config = with_short_metadata_age(config);
        let mut consumer =
            GroupConsumer::new(client.clone(), settings, &config, Some(group), subscription)?;
        spawn_outage_warnings(client.clone(), &consumer);

        let read_result = self
            .follow_group(&client, &mut consumer, printer, &signal)
            .await;

        // Flush even after an error, because the offsets of the buffered records are about to be
        // committed. An error of the flush takes precedence.
        let result = match printer.flush() {
            Ok(()) => read_result,
            Err(error) => Err(CommandError::from(error)),
        };
        leave_group(group, consumer, result).await
    }

    /// Returns the position of `--from`, which applies to partitions without a committed offset.
    fn reset_position(&self) -> Result<Position, CommandError> {
        match self.from {
            Bound::At(position @ (Position::Earliest | Position::Latest | Position::Time(_))) => {
                Ok(position)
            }
            _ => Err(usage(
                "with --group, --from is start, end or a time; 'ottla group seek' sets other \
                 positions",
            )),
        }
    }

    /// Prints records until the end offsets or `--count` are reached, or a signal arrives.
    ///
    /// While the consumer waits for more records, it may commit the offsets of all records that it
    /// has returned. The output is therefore flushed before each wait. Otherwise, a record could be
    /// committed while it is still in the output buffer, and never be printed if the output fails.
    async fn follow_group(
        &self,
        client: &Client,
        consumer: &mut GroupConsumer,
        printer: &mut RecordPrinter,
        signal: &StopSignal,
    ) -> Result<(), CommandError> {
        // With `--exit`, the offset at which each assigned partition ends. Without it, the map
        // stays empty, which sets no limit.
        let mut ends = BTreeMap::new();
        let mut closed = pin!(output_closed());

        while !self.is_limit_reached(printer) {
            check_signal(signal)?;

            let event = match consumer.next_ready()? {
                Some(record) => Some(ConsumerEvent::Record(record)),
                None => {
                    printer.flush()?;
                    self.wait_for_event(consumer, &ends, signal, closed.as_mut())
                        .await?
                }
            };

            match event {
                Some(ConsumerEvent::Record(record)) => print(record, consumer, printer).await?,
                Some(ConsumerEvent::Assigned(partitions)) if self.exit => {
                    ends.extend(last_stable_offsets(client, partitions).await?);
                }
                Some(ConsumerEvent::Assigned(_)) => {}
                Some(ConsumerEvent::Revoked(partitions)) => {
                    ends.retain(|partition, _| !partitions.contains(partition));
                }
                None => break,
            }
        }
        Ok(())
    }

    /// Waits for a record or a change of the assignment. Returns `None` if all assigned partitions
    /// have reached their offsets in `ends`, or if `--exit` finds none assigned. Fails after a
    /// signal, or if the output is `closed`.
    async fn wait_for_event(
        &self,
        consumer: &mut GroupConsumer,
        ends: &BTreeMap<TopicPartition, i64>,
        signal: &StopSignal,
        closed: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Option<ConsumerEvent>, CommandError> {
        // A member without partitions has no end offsets to reach, so `--exit` would wait forever.
        // It ends instead once the group is stable and has still assigned nothing to this member.
        let exits_if_unassigned = self.exit && ends.is_empty();
        let stable_without_partitions = consumer.unassigned();

        tokio::select! {
            biased;
            code = signal.wait() => Err(CommandError::Interrupted(code)),
            () = closed => Err(io::Error::from(ErrorKind::BrokenPipe).into()),
            event = consumer.next_until(ends) => Ok(event?),
            () = stable_without_partitions, if exits_if_unassigned => {
                eprintln!("warning: the group has assigned all partitions to other members");
                Ok(None)
            }
        }
    }
}

/// Shortens the default of `metadata.max.age.ms` from Kafka's five minutes, so that the member
/// finds new partitions and topics within seconds.
fn with_short_metadata_age(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    if config.get(METADATA_AGE).is_none() {
        config.set(METADATA_AGE, &METADATA_INTERVAL.as_millis().to_string());
    }
    config
}

async fn last_stable_offsets(
    client: &Client,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> Result<BTreeMap<TopicPartition, i64>, CommandError> {
    let latest = partitions
        .into_iter()
        .map(|partition| (partition, Position::Latest))
        .collect();
    Ok(client
        .find_positions(&latest, Isolation::ReadCommitted)
        .await?)
}

/// Leaves the group, and commits the offsets unless the output has failed. `result` is the outcome
/// of reading and printing. Returns the result of the command.
async fn leave_group(
    group: &str,
    consumer: GroupConsumer,
    result: Result<(), CommandError>,
) -> Result<(), CommandError> {
    if let Err(CommandError::Io(_)) = result {
        // Leave without committing, so that the group reads the unprinted records again.
        consumer.leave().await;
        return result;
    }

    if let Err(error) = consumer.close().await {
        let message = format!(
            "failed to commit the offsets, so group {group} reads the last records again: {error}"
        );
        match result {
            Ok(()) | Err(CommandError::Interrupted(_)) => {
                return Err(CommandError::Failed(message));
            }
            // The earlier error remains the error of the command.
            Err(_) => eprintln!("warning: {message}"),
        }
    }
    result
}

/// Starts a task that warns of unresponsive leaders and of a deleted topic.
fn spawn_outage_warnings(client: Arc<Client>, consumer: &GroupConsumer) {
    let outage = consumer.outage();
    tokio::spawn(async move {
        if let Ok(topic) = warn_of_outages(&client, outage).await {
            // A full pipe must not block the worker thread, which sends the heartbeats.
            run_blocking(|| eprintln!("warning: topic {topic} was deleted"));
        }
    });
}

/// Prints a record. If the schema registry is unavailable, seeks back to the record, so that it is
/// not committed as consumed.
async fn print(
    record: ConsumedRecord,
    consumer: &mut GroupConsumer,
    printer: &mut RecordPrinter,
) -> Result<(), CommandError> {
    let partition = record.partition.clone();
    let offset = record.record.offset;

    match printer.decoder.decode(record).await {
        Ok(decoded) => Ok(printer.print(&decoded)?),
        Err(error) => {
            consumer.seek(partition, offset);
            Err(error.into())
        }
    }
}
