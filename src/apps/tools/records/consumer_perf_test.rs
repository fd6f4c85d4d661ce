//! `kafka-consumer-perf-test`: measures how fast records are read.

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
    let first = if is_detailed {
        "time, threadId"
    } else {
        "start.time, end.time"
    };
    let heading = format!(
        "{first}, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, \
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
        let subscription = match options.value("include") {
            Some(pattern) => {
                Subscription::pattern(pattern).map_err(|error| invalid_regex(pattern, &error))?
            }
            None => Subscription::Topics {
                names: vec![options.required("topic")?.to_owned()],
                create: true,
            },
        };
        let group = options.value("group");
        let settings = ConsumerSettings::new(&config)?;
        let (start, start_ms) = (Instant::now(), now_ms());
        let mut consumer = GroupConsumer::new(client, settings, &config, group, subscription)?;
        test.consume(&mut consumer).await?;
        if !is_detailed {
            test.print_summary(start_ms, start.elapsed());
        }
        close_consumer(consumer).await;
        Ok(())
    })
}

fn config(options: &Options) -> Result<ClientConfig, Stop> {
    let reset = if options.has("from-latest") {
        "latest"
    } else {
        "earliest"
    };
    let mut settings = properties(options.values(COMMAND_PROPERTY));
    settings.push(("auto.offset.reset".to_owned(), reset.to_owned()));
    let fetch_size = options.value("fetch-size").unwrap_or("1048576");
    settings.push((
        "max.partition.fetch.bytes".to_owned(),
        fetch_size.to_owned(),
    ));
    load(
        options.value(COMMAND_CONFIG),
        settings,
        &[("client.id", "perf-consumer-client")],
    )
}

impl PerfTest {
    async fn consume(&mut self, consumer: &mut GroupConsumer) -> Result<(), Stop> {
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
            match timeout(self.settings.timeout, consumer.next()).await {
                Ok(event) => match event? {
                    ConsumerEvent::Record(record) => self.count(&record),
                    ConsumerEvent::Assigned(_) => {
                        self.total.joining += join_start
                            .take()
                            .map_or(Duration::ZERO, |start| start.elapsed());
                    }
                    ConsumerEvent::Revoked(_) => join_start = Some(Instant::now()),
                },
                Err(_) => {
                    self.settings.warn_timeout();
                    break;
                }
            }
        }
        self.report_if_due();
        Ok(())
    }

    fn count(&mut self, consumed: &ConsumedRecord) {
        self.total.records += 1;
        self.total.megabytes += megabytes(consumed);
    }

    fn report_if_due(&mut self) {
        let elapsed = self.reported_at.elapsed();
        if self
            .settings
            .interval
            .is_none_or(|interval| elapsed < interval)
            || self.total.records == self.reported.records
        {
            return;
        }
        let (total, reported) = (self.total, self.reported);
        let records = (total.records - reported.records) as f64;
        let megabytes = total.megabytes - reported.megabytes;
        let joining = total.joining.saturating_sub(reported.joining);
        let fetching = elapsed.saturating_sub(joining);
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
        let (records, megabytes) = (self.total.records as f64, self.total.megabytes);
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
