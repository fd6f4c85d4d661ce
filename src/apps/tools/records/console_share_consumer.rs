//! `kafka-console-share-consumer`: prints records as a member of a share group, and acknowledges
//! them.

use std::io::Write;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use ottla_client::consumer::share::{Acknowledgement, ShareConsumer};
use ottla_client::terminal;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, connect_with,
    interrupted, load, properties,
};
use crate::records::console_consumer::{
    PRINT_OPTIONS, formatter, limits, output_closed, print_total, warn_deprecated,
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
const POLL: Duration = Duration::from_millis(500);
const GROUP: &str = "console-share-consumer";

struct Printer {
    formatter: Formatter,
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
    let (limit, timeout) = limits(&options)?;
    let mut printer = Printer {
        formatter: formatter(&options)?,
        acknowledgement: match (options.has("reject"), options.has("release")) {
            (true, _) => Acknowledgement::Reject,
            (_, true) => Acknowledgement::Release,
            _ => Acknowledgement::Accept,
        },
        rejects_invalid: options.has("reject-message-on-error"),
        limit,
        timeout,
        count: 0,
        is_closed: false,
    };
    let result = block_on(async {
        let client = connect_with(&options, &config).await?;
        let mut consumer = ShareConsumer::new(client, group, topic);
        let result = printer.print(&mut consumer).await;
        if printer.is_closed {
            output_closed();
            consumer.discard_acknowledgements();
        }
        let closed = consumer.close().await;
        result?;
        Ok(closed?)
    });
    print_total(printer.count);
    if options.has("enable-systest-events") && !printer.is_closed {
        println!("shutdown_complete");
    }
    result
}

impl Printer {
    async fn print(&mut self, consumer: &mut ShareConsumer) -> Result<(), Stop> {
        let mut out = terminal::record_output();
        let result = self.print_to(&mut out, consumer).await;
        self.is_closed |= out.flush().is_err();
        result
    }

    async fn print_to(
        &mut self,
        out: &mut impl Write,
        consumer: &mut ShareConsumer,
    ) -> Result<(), Stop> {
        let mut interrupted = std::pin::pin!(interrupted());
        let mut idle_since = Instant::now();
        while self.limit.is_none_or(|limit| self.count < limit) {
            // Flush before the next request, which acknowledges all records returned so far.
            if !consumer.is_ready() && out.flush().is_err() {
                self.is_closed = true;
                return Ok(());
            }
            if let Some(code) = interrupted.as_mut().now_or_never() {
                return Err(Stop::Code(code));
            }
            let left = self
                .timeout
                .map(|timeout| timeout.saturating_sub(idle_since.elapsed()));
            let record = consumer.poll(left.unwrap_or(POLL).min(POLL)).await?;
            for (partition, error) in consumer.take_acknowledgement_errors() {
                eprintln!("Failed to acknowledge records of partition {partition}: {error}");
            }
            let Some(record) = record else {
                if left.is_some_and(|left| left.is_zero()) {
                    eprintln!("No record arrived in time.");
                    break;
                }
                continue;
            };
            idle_since = Instant::now();
            self.count += 1;
            match self
                .formatter
                .write(&record.record, Some(record.delivery_count), out)
            {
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
}
