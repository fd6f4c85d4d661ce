//! `kafka-consumer-perf-test`: measures how fast records are read.
//!
//! The `fetch` columns of the output leave out the time that the consumer has spent in rebalances.

use std::time::{Duration, Instant};

use ottla_client::time::now_ms;
use ottla_client::{ConsumedRecord, ConsumerEvent, ConsumerSettings, GroupConsumer, Subscription};
use ottla_config::ClientConfig;
use tokio::time::timeout;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, close_consumer,
    connect_with, load, properties,
};
use crate::records::perf_settings::{self, PerfSettings, megabytes, per_second};
use crate::topic_filter::invalid_regex;
use crate::{Options, Stop};

const OPTIONS: &str = "\
--include <REGEX>             Read all topics whose whole name matches.
--group <GROUP>               The consumer group to join. Default: none.
--fetch-size <BYTES>          Maximum size of the records of a partition in a response.
--from-latest                 Start at the end if the group has no committed offset.
--show-detailed-stats         Print a line for each reporting interval instead of a summary.";

/// Number of records after which the tool checks whether a report is due.
const REPORT_CHECK_RECORDS: u64 = 1000;

/// Counters since the start of the test.
#[derive(Clone, Copy, Default)]
struct Total {
    records: u64,
    megabytes: f64,
    /// Time spent waiting for a partition assignment.
    joining: Duration,
}

struct PerfTest {
    settings: PerfSettings,
    total: Total,
    /// The total at the last report, and its time.
    reported: Total,
    reported_at: Instant,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse(
        "Measures how fast records are read.",
        &[SERVER, PROPERTY, perf_settings::OPTIONS, OPTIONS],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;
    options.exactly_one(&["topic", "include"])?;

    let is_detailed = options.has("show-detailed-stats");
    let time_columns = if is_detailed {
        "time, threadId"
    } else {
        "start.time, end.time"
    };
    let heading = format!(
        "{time_columns}, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, \
         rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec"
    );
    let mut test = PerfTest {
        settings: PerfSettings::new(&options, &heading)?,
        total: Total::default(),
        reported: Total::default(),
        reported_at: Instant::now(),
    };
    let config = config(&options)?;

    block_on(async {
        let client = connect_with(&options, &config).await?;
        let subscription = subscription(&options)?;

        let group = options.value("group");
        let settings = ConsumerSettings::new(&config)?;

        let start = Instant::now();
        let start_ms = now_ms();
        let mut consumer = GroupConsumer::new(client, settings, &config, group, subscription)?;
        test.consume(&mut consumer).await?;

        if !is_detailed {
            test.print_summary(start_ms, start.elapsed());
        }
        close_consumer(consumer).await;
        Ok(())
    })
}

fn subscription(options: &Options) -> Result<Subscription, Stop> {
    match options.value("include") {
        Some(pattern) => {
            Subscription::pattern(pattern).map_err(|error| invalid_regex(pattern, &error))
        }
        None => Ok(Subscription::Topics {
            names: vec![options.required("topic")?.to_owned()],
            create: true,
        }),
    }
}

fn config(options: &Options) -> Result<ClientConfig, Stop> {
    let reset = if options.has("from-latest") {
        "latest"
    } else {
        "earliest"
    };
    let fetch_size = options.value("fetch-size").unwrap_or("1048576");

    let mut overrides = properties(options.values(COMMAND_PROPERTY));
    overrides.push(("auto.offset.reset".to_owned(), reset.to_owned()));
    overrides.push((
        "max.partition.fetch.bytes".to_owned(),
        fetch_size.to_owned(),
    ));

    let defaults = [("client.id", "perf-consumer-client")];
    load(options.value(COMMAND_CONFIG), overrides, &defaults)
}

impl PerfTest {
    /// Consumes until the record limit is reached, or no event arrives within the timeout.
    async fn consume(&mut self, consumer: &mut GroupConsumer) -> Result<(), Stop> {
        // Start of the current wait for an assignment; `None` while the consumer has one.
        let mut join_start = Some(Instant::now());
        while self.total.records < self.settings.limit {
            if let Some(record) = consumer.next_ready()? {
                self.count(&record);
                // Also report from this branch, because a busy consumer may never run out of
                // fetched records.
                if self.total.records.is_multiple_of(REPORT_CHECK_RECORDS) {
                    self.report_if_due();
                }
                continue;
            }

            self.report_if_due();
            let Ok(event) = timeout(self.settings.timeout, consumer.next()).await else {
                self.settings.warn_timeout();
                break;
            };
            match event? {
                ConsumerEvent::Record(record) => self.count(&record),
                ConsumerEvent::Assigned(_) => {
                    if let Some(start) = join_start.take() {
                        self.total.joining += start.elapsed();
                    }
                }
                ConsumerEvent::Revoked(_) => join_start = Some(Instant::now()),
            }
        }

        self.report_if_due();
        Ok(())
    }

    fn count(&mut self, consumed: &ConsumedRecord) {
        self.total.records += 1;
        self.total.megabytes += megabytes(consumed);
    }

    /// Prints a line of `--show-detailed-stats` if the interval has passed and had records.
    fn report_if_due(&mut self) {
        let Some(interval) = self.settings.interval else {
            return;
        };
        let elapsed = self.reported_at.elapsed();
        if elapsed < interval || self.total.records == self.reported.records {
            return;
        }

        let total = self.total;
        let reported = self.reported;
        let records = (total.records - reported.records) as f64;
        let megabytes = total.megabytes - reported.megabytes;
        let joining = total.joining.saturating_sub(reported.joining);
        let fetching = elapsed.saturating_sub(joining);

        // The constant 0 is the `threadId` column: there is only one consumer.
        println!(
            "{}, 0, {:.4}, {:.4}, {}, {:.4}, {}, {}, {:.4}, {:.4}",
            self.settings.date(now_ms()),
            total.megabytes,
            per_second(megabytes, elapsed),
            total.records,
            per_second(records, elapsed),
            joining.as_millis(),
            fetching.as_millis(),
            per_second(megabytes, fetching),
            per_second(records, fetching),
        );

        self.reported = total;
        self.reported_at = Instant::now();
    }

    fn print_summary(&self, start_ms: i64, elapsed: Duration) {
        let fetching = elapsed.saturating_sub(self.total.joining);
        let records = self.total.records as f64;
        let megabytes = self.total.megabytes;

        println!(
            "{}, {}, {megabytes:.4}, {:.4}, {records}, {:.4}, {}, {}, {:.4}, {:.4}",
            self.settings.date(start_ms),
            self.settings.date(start_ms + elapsed.as_millis() as i64),
            per_second(megabytes, elapsed),
            per_second(records, elapsed),
            self.total.joining.as_millis(),
            fetching.as_millis(),
            per_second(megabytes, fetching),
            per_second(records, fetching),
        );
    }
}
