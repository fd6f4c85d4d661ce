//! `kafka-share-consumer-perf-test`: measures how fast the members of a share group read records.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ottla_client::consumer::share::{Acknowledgement, ShareConsumer};
use ottla_client::time::now_ms;
use ottla_config::ClientConfig;

use crate::connect::{
    BOOTSTRAP_SERVER, COMMAND_CONFIG, COMMAND_PROPERTY, PROPERTY, SERVER, block_on, connect_with,
    load, properties,
};
use crate::records::perf_settings::{self, PerfSettings, megabytes, per_second};
use crate::{Options, Stop, bail};

const OPTIONS: &str = "\
--group <GROUP>               The share group to join. Default: perf-share-consumer.
--threads <COUNT>             Number of consumers. Default: 1.
--fetch-size <BYTES>          Maximum size of a response. Default: 1048576.
--show-detailed-stats         Print a line for each consumer and reporting interval.
--show-consumer-stats         Print a line for each consumer at the end.";

const HEADING: &str = "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, \
                       data.consumed.in.nMsg, fetch.time.ms";
const CLIENT_ID: &str = "client.id";
/// Maximum time of one request.
const POLL: Duration = Duration::from_millis(100);

/// What one member, or all members, have read since the start.
#[derive(Clone, Copy, Default)]
struct Total {
    records: u64,
    megabytes: f64,
}

/// The counters at one moment of the test. The default is its start.
#[derive(Clone, Copy, Default)]
struct Checkpoint {
    total: Total,
    /// Time since the start of the test.
    at: Duration,
}

struct Member {
    client_id: String,
    consumer: ShareConsumer,
}

/// State that all members share. They run concurrently in one task.
struct PerfTest {
    settings: PerfSettings,
    start: Instant,
    start_ms: i64,
    /// Number of records that all members have read.
    records: Cell<u64>,
}

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let description = "Measures how fast the members of a share group read records.";
    let tables = [SERVER, PROPERTY, perf_settings::OPTIONS, OPTIONS];
    let options = Options::parse(description, &tables, arguments)?;
    let topic = options.required("topic")?;
    options.required(BOOTSTRAP_SERVER)?;

    let settings = PerfSettings::new(&options, HEADING)?;
    let overrides = properties(options.values(COMMAND_PROPERTY));
    let defaults = [(CLIENT_ID, "perf-share-consumer-client")];
    let config = load(options.value(COMMAND_CONFIG), overrides, &defaults)?;

    block_on(async {
        let mut members = connect_members(&options, &config, topic).await?;
        let test = PerfTest {
            settings,
            start: Instant::now(),
            start_ms: now_ms(),
            records: Cell::new(0),
        };

        let consumers = members
            .iter_mut()
            .zip(1..)
            .map(|(member, number)| test.consume(&mut member.consumer, number));
        let results = join_all(consumers).await;
        let totals = results.into_iter().collect::<Result<Vec<Total>, Stop>>()?;

        test.print_summary(&members, &totals, options.has("show-consumer-stats"));
        for member in members {
            member.consumer.close().await?;
        }
        Ok(())
    })
}

/// Creates the consumers, each with its own client. If there are several, their client ids are
/// numbered.
async fn connect_members(
    options: &Options,
    config: &ClientConfig,
    topic: &str,
) -> Result<Vec<Member>, Stop> {
    let count = options.number::<u32>("threads")?.unwrap_or(1);
    if count == 0 {
        bail!("--threads must be greater than 0.");
    }
    let group = options.value("group").unwrap_or("perf-share-consumer");
    let response_bytes = options.number("fetch-size")?.unwrap_or(1 << 20);

    let mut members = Vec::new();
    for number in 1..=count {
        let mut config = config.clone();
        let mut client_id = config.get(CLIENT_ID).unwrap_or_default().to_owned();
        if count > 1 {
            client_id += &format!("-{number}");
            config.set(CLIENT_ID, &client_id);
        }

        let client = connect_with(options, &config).await?;
        let mut consumer = ShareConsumer::new(client, group, topic);
        consumer.limit_response(response_bytes);
        members.push(Member {
            client_id,
            consumer,
        });
    }
    Ok(members)
}

impl PerfTest {
    /// Consumes until all members together have reached the record limit, or this member receives
    /// no record within the timeout.
    async fn consume(&self, consumer: &mut ShareConsumer, number: usize) -> Result<Total, Stop> {
        let mut total = Total::default();
        // All times in this function are durations since the start of the test.
        let mut last_record_at = self.start.elapsed();
        let mut last_report = Checkpoint {
            total,
            at: last_record_at,
        };

        // `is_ready` means that fetched records are left. They are all counted and acknowledged,
        // even if they exceed the limit.
        while consumer.is_ready() || self.records.get() < self.settings.limit {
            let record = consumer.poll(POLL).await?;
            for (partition, error) in consumer.take_acknowledgement_errors() {
                eprintln!("Failed to acknowledge records of partition {partition}: {error}");
            }

            let now = self.start.elapsed();
            let Some(record) = record else {
                if now.saturating_sub(last_record_at) > self.settings.timeout {
                    break;
                }
                continue;
            };

            last_record_at = now;
            consumer.acknowledge(&record, Acknowledgement::Accept);
            total.records += 1;
            total.megabytes += megabytes(&record.record);
            self.records.set(self.records.get() + 1);

            if let Some(interval) = self.settings.interval
                && now.saturating_sub(last_report.at) >= interval
            {
                let report = Checkpoint { total, at: now };
                let line = self.line(last_report, report);
                println!("{line} for share consumer {number}");
                last_report = report;
            }
        }
        Ok(total)
    }

    /// Prints the result of the whole test. With `per_member`, a line for each member precedes it.
    fn print_summary(&self, members: &[Member], totals: &[Total], per_member: bool) {
        let end = self.start.elapsed();
        let summary = |total| self.line(Checkpoint::default(), Checkpoint { total, at: end });

        if per_member {
            for ((member, total), number) in members.iter().zip(totals).zip(1..) {
                println!(
                    "Share consumer {number} having client id {} consumption metrics- {}",
                    member.client_id,
                    summary(*total)
                );
            }
        }

        if self.records.get() < self.settings.limit {
            self.settings.warn_timeout();
        }
        let total = Total {
            records: self.records.get(),
            megabytes: totals.iter().map(|total| total.megabytes).sum(),
        };
        println!("{}", summary(total));
    }

    /// Formats a report line. The rates cover the period between the checkpoints, and the totals
    /// the whole test up to `to`.
    fn line(&self, from: Checkpoint, to: Checkpoint) -> String {
        let date = |at: Duration| self.settings.date(self.start_ms + at.as_millis() as i64);
        let elapsed = to.at.saturating_sub(from.at);
        let megabytes = to.total.megabytes - from.total.megabytes;
        let records = to.total.records - from.total.records;

        format!(
            "{}, {}, {:.4}, {:.4}, {:.4}, {}, {}",
            date(from.at),
            date(to.at),
            to.total.megabytes,
            per_second(megabytes, elapsed),
            per_second(records as f64, elapsed),
            to.total.records,
            elapsed.as_millis(),
        )
    }
}
