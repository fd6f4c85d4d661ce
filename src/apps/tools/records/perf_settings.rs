//! Options, warnings and units shared by `kafka-consumer-perf-test` and
//! `kafka-share-consumer-perf-test`.

use std::time::Duration;

use ottla_client::ConsumedRecord;

use crate::date_format::format_date;
use crate::{Options, Stop, bail};

pub const OPTIONS: &str = "\
--topic <TOPIC>               The topic to read.
--num-records <COUNT>         Number of records to read.
--messages <COUNT>            Deprecated name of --num-records.
--timeout [MS]                Exit if no record arrives for this time. Default: 10000.
--reporting-interval <MS>     Interval of --show-detailed-stats. Default: 5000.
--date-format <FORMAT>        Format of times, as in Java's SimpleDateFormat.
--hide-header                 Do not print the heading.
--print-metrics               Has no effect: this client has no metrics.
--socket-buffer-size <BYTES>  Has no effect: the operating system chooses the size.
--consumer.config <FILE>      Deprecated name of --command-config.";

const MB: f64 = 1024.0 * 1024.0;

pub struct PerfSettings {
    /// Number of records to read.
    pub limit: u64,
    /// Time without a record after which the test ends.
    pub timeout: Duration,
    /// Interval of the detailed statistics; `None` without `--show-detailed-stats`.
    pub interval: Option<Duration>,
    date_format: String,
}

impl PerfSettings {
    /// Reads the options, and prints warnings and the heading.
    pub fn new(options: &Options, heading: &str) -> Result<Self, Stop> {
        options.required("num-records")?;
        for (old, new) in options.deprecated() {
            println!("Warning: --{old} is deprecated. Use --{new} instead.");
        }
        if !options.has("hide-header") {
            println!("{heading}");
        }

        let interval_ms = options.number("reporting-interval")?.unwrap_or(5_000);
        if interval_ms == 0 {
            bail!("Reporting interval must be greater than 0.");
        }

        let limit: i64 = options.required_number("num-records")?;
        let timeout_ms = options.number("timeout")?.unwrap_or(10_000);
        let is_detailed = options.has("show-detailed-stats");
        let date_format = options
            .value("date-format")
            .unwrap_or("yyyy-MM-dd HH:mm:ss:SSS");

        Ok(Self {
            // With a negative number, no record is read.
            limit: u64::try_from(limit).unwrap_or(0),
            timeout: Duration::from_millis(timeout_ms),
            interval: is_detailed.then_some(Duration::from_millis(interval_ms)),
            date_format: date_format.to_owned(),
        })
    }

    pub fn date(&self, timestamp_ms: i64) -> String {
        format_date(&self.date_format, timestamp_ms)
    }

    /// Prints the warning that the test timed out before it consumed all records.
    pub fn warn_timeout(&self) {
        println!(
            "WARNING: Exiting before consuming the expected number of records: timeout ({} ms) \
             exceeded. You can use the --timeout option to increase the timeout.",
            self.timeout.as_millis()
        );
    }
}

/// Returns the size of key and value in MB.
pub fn megabytes(consumed: &ConsumedRecord) -> f64 {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    (length(&consumed.record.key) + length(&consumed.record.value)) as f64 / MB
}

/// Returns a rate, or 0 if no time has passed.
pub fn per_second(amount: f64, time: Duration) -> f64 {
    let seconds = time.as_secs_f64();
    if seconds > 0.0 { amount / seconds } else { 0.0 }
}
