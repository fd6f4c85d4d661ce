//! `kafka-console-share-consumer`: prints records as a member of a share group, and acknowledges
//! them.

use std::io::Write;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use ottla_client::consumer::share::{Acknowledgement, ShareConsumer, SharedRecord};
use ottla_client::terminal;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, connect_with,
    interrupted, load, properties,
};
use crate::records::console_consumer::{
    PRINT_OPTIONS, formatter, idle_timeout, print_total, record_limit, report_closed_output,
    warn_deprecated,
};
use crate::records::formatter::{FormatError, Formatter};
use crate::{Options, Stop};

const OPTIONS: &str = "\
--group <GROUP>            The share group to join. Default: console-share-consumer.
--reject                   Reject the records, so that they are not delivered any more.
--release                  Release the records, so that they are delivered again.
--reject-message-on-error  Reject a record that cannot be formatted, and continue.
--consumer-config <FILE>   Deprecated name of --command-config.
--property <KEY=VALUE>     Deprecated name of --formatter-property.";

/// Maximum time of one request, so that heartbeats and signals are not delayed.
const POLL_TIME_MAX: Duration = Duration::from_millis(500);
/// Default of the group id and of the client id.
const GROUP: &str = "console-share-consumer";

/// Formats records to standard output, acknowledges them, and counts them.
struct Printer {
    formatter: Formatter,
    /// How a record is acknowledged after it is printed.
    acknowledgement: Acknowledgement,
    rejects_invalid: bool,
    limit: Option<u64>,
    timeout: Option<Duration>,
    count: u64,
    /// Whether a write to standard output has failed.
    is_closed: bool,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let tables = [SERVER, PROPERTY, PRINT_OPTIONS, OPTIONS];
    let description = "Prints records as a member of a share group.";
    let options = Options::parse(description, &tables, arguments)?;
    let topic = options.required("topic")?;
    options.required(BOOTSTRAP_SERVER)?;
    if options.has("reject") && options.has("release") {
        return Err(options.usage("At most one of --reject and --release may be specified."));
    }
    warn_deprecated(&options);

    let overrides = properties(options.values(COMMAND_PROPERTY));
    let file = options.value(COMMAND_CONFIG);
    let config = load(file, overrides, &[("client.id", GROUP)])?;
    let group = options
        .value("group")
        .or(config.get("group.id"))
        .unwrap_or(GROUP);

    let limit = record_limit(&options)?;
    let timeout = idle_timeout(&options)?;
    let acknowledgement = if options.has("reject") {
        Acknowledgement::Reject
    } else if options.has("release") {
        Acknowledgement::Release
    } else {
        Acknowledgement::Accept
    };
    let mut printer = Printer {
        formatter: formatter(&options)?,
        acknowledgement,
        rejects_invalid: options.has("reject-message-on-error"),
        limit,
        timeout,
        count: 0,
        is_closed: false,
    };

    let result = block_on(async {
        let client = connect_with(&options, &config).await?;
        let mut consumer = ShareConsumer::new(client, group, topic);
        let result = printer.run(&mut consumer).await;

        if printer.is_closed {
            report_closed_output();
            // Buffered records may not have been printed, so they must not be acknowledged.
            consumer.discard_acknowledgements();
        }
        let closed = consumer.close().await;
        result?;
        Ok(closed?)
    });

    print_total(printer.count);
    // Kafka's system tests wait for this line. It is left out if standard output is closed.
    if options.has("enable-systest-events") && !printer.is_closed {
        println!("shutdown_complete");
    }
    result
}

impl Printer {
    /// Prints records to standard output, and flushes it at the end, also after an error.
    async fn run(&mut self, consumer: &mut ShareConsumer) -> Result<(), Stop> {
        let mut out = terminal::record_output();
        let result = self.print_records(&mut out, consumer).await;
        self.flush(&mut out);
        result
    }

    /// Flushes the output. A failure sets `is_closed`.
    fn flush(&mut self, out: &mut impl Write) {
        if out.flush().is_err() {
            self.is_closed = true;
        }
    }

    /// Prints records until the limit, the timeout, a signal, or an error of the output.
    async fn print_records(
        &mut self,
        out: &mut impl Write,
        consumer: &mut ShareConsumer,
    ) -> Result<(), Stop> {
        let mut interrupted = pin!(interrupted());
        let mut idle_since = Instant::now();
        while self.limit.is_none_or(|limit| self.count < limit) {
            let next = self.next_record(out, consumer, interrupted.as_mut(), idle_since);
            let Some(record) = next.await? else {
                return Ok(());
            };

            idle_since = Instant::now();
            self.count += 1;
            let delivery_count = Some(record.delivery_count);
            match self.formatter.write(&record.record, delivery_count, out) {
                Ok(()) => consumer.acknowledge(&record, self.acknowledgement),
                Err(FormatError::OutputClosed) => {
                    self.is_closed = true;
                    return Ok(());
                }
                Err(FormatError::Record(why)) if self.rejects_invalid => {
                    eprintln!("Rejecting a record: {why}");
                    consumer.acknowledge(&record, Acknowledgement::Reject);
                }
                Err(FormatError::Record(why)) => return Err(Stop::Failed(why)),
            }
        }
        Ok(())
    }

    /// Polls until a record arrives. Returns `None` if the output is closed or the timeout, counted
    /// from `idle_since`, expires.
    async fn next_record(
        &mut self,
        out: &mut impl Write,
        consumer: &mut ShareConsumer,
        mut interrupted: Pin<&mut impl Future<Output = u8>>,
        idle_since: Instant,
    ) -> Result<Option<SharedRecord>, Stop> {
        loop {
            // If no fetched record is left, `poll` sends a request, which acknowledges all records
            // returned so far. Flush first, so that no record is acknowledged without being
            // printed.
            if !consumer.is_ready() {
                self.flush(out);
                if self.is_closed {
                    return Ok(None);
                }
            }

            // `poll` is not cancel safe, so signals are checked between the calls instead of in a
            // `select!`.
            if let Some(code) = interrupted.as_mut().now_or_never() {
                return Err(Stop::Code(code));
            }

            let time_left = match self.timeout {
                Some(timeout) => timeout.saturating_sub(idle_since.elapsed()),
                None => Duration::MAX,
            };
            // After the timeout has expired, the tool polls a last time without waiting.
            let is_last_poll = time_left.is_zero();

            if let Some(record) = poll(consumer, time_left.min(POLL_TIME_MAX)).await? {
                return Ok(Some(record));
            }
            if is_last_poll {
                eprintln!("No record arrived in time.");
                return Ok(None);
            }
        }
    }
}

/// Waits for a record for at most `limit`, and reports the acknowledgements that have failed.
async fn poll(consumer: &mut ShareConsumer, limit: Duration) -> Result<Option<SharedRecord>, Stop> {
    let record = consumer.poll(limit).await?;
    for (partition, error) in consumer.take_acknowledgement_errors() {
        eprintln!("Failed to acknowledge records of partition {partition}: {error}");
    }
    Ok(record)
}
