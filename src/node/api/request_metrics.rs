//! Number, duration and size of requests by API and version, like Kafka's RequestMetrics.
//!
//! Each request costs one addition to a counter of its core. Only every sixteenth Produce and Fetch
//! request is timed, because reading the clock is more expensive than counting.
//!
//! Requests are counted by *name*: the name of an API, or one of the two kinds of Fetch. The
//! counters of a core are one flat array, with an element for each version of each API:
//!
//! ```text
//! Produce v3..v13 | Fetch v4..v18 (consumers) | ListOffsets v1.. | ... | Fetch v4..v18 (followers)
//! ```

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::ApiKey;
use ottla_base::per_core::{PerCore, cores};
use ottla_wire::service::ConnectionInfo;
use parking_lot::Mutex;

use super::ctx::NodeRef;
use super::event_counts::EventCounts;
use super::request_failures::RequestFailures;
use super::table::{Class, ROWS, Row};
use super::{MaybeReady, Response};

const FETCH_KEY: i16 = ApiKey::Fetch as i16;
const FETCH_CONSUMER: &str = "FetchConsumer";
const FETCH_FOLLOWER: &str = "FetchFollower";
/// Kafka reports consumer and follower fetches separately, in addition to their total.
const FETCH_NAMES: [&str; 2] = [FETCH_CONSUMER, FETCH_FOLLOWER];
/// Positions of these two names in [`request_names`].
const FETCH_CONSUMER_INDEX: usize = ROWS.len();
const FETCH_FOLLOWER_INDEX: usize = ROWS.len() + 1;
/// Number of API names whose durations are recorded separately.
const NAMES: usize = ROWS.len() + FETCH_NAMES.len();

/// One of this many Produce and Fetch requests is timed.
const TIMING_INTERVAL: u64 = 16;

/// Index of the first counter of each API, which has one counter per version. The counters of
/// follower fetches come last.
static FIRST_COUNTER: [usize; ROWS.len() + 1] = first_counters();
const FIRST_FOLLOWER_COUNTER: usize = first_counters()[ROWS.len()];
const COUNTERS: usize = FIRST_FOLLOWER_COUNTER + version_count(FETCH_KEY as usize);

const fn version_count(row: usize) -> usize {
    let versions = &ROWS[row].versions;
    // Removed APIs have no versions and therefore no counters.
    (*versions.end() + 1 - *versions.start()) as usize
}

const fn first_counters() -> [usize; ROWS.len() + 1] {
    let mut first = [0; ROWS.len() + 1];
    let mut row = 0;
    while row < ROWS.len() {
        first[row + 1] = first[row] + version_count(row);
        row += 1;
    }
    first
}

/// Property of requests that has a histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantity {
    TotalTime,
    /// Time until the response is ready or the request starts to wait for replicas, records or
    /// other group members.
    LocalTime,
    /// Time that the request waits for replicas, records or other group members.
    RemoteTime,
    RequestBytes,
}

const QUANTITIES: usize = 4;

/// The request metrics of a node.
pub struct RequestMetrics {
    pub failures: RequestFailures,
    pub events: EventCounts,
    /// Number of requests by API and version; see [`FIRST_COUNTER`].
    counters: PerCore<[AtomicU64; COUNTERS]>,
    /// In the order of [`request_names`], and allocated when the first such request is timed.
    histograms: [OnceLock<Box<[Histogram; QUANTITIES]>>; NAMES],
    started_at: Instant,
}

/// Number of requests of one API and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestCount {
    pub request: &'static str,
    pub version: i16,
    pub count: u64,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            failures: RequestFailures::default(),
            events: EventCounts::default(),
            counters: PerCore::new(cores(), || std::array::from_fn(|_| AtomicU64::new(0))),
            histograms: std::array::from_fn(|_| OnceLock::new()),
            started_at: Instant::now(),
        }
    }
}

impl RequestMetrics {
    /// Returns the start time if this request is to be timed. The version must be one that the API
    /// supports.
    pub(super) fn start_timer(
        &self,
        row: &Row,
        version: i16,
        connection: &ConnectionInfo,
    ) -> Option<Instant> {
        // The request counter of this core also selects the sample.
        if row.class.is_data() {
            let counter = self.counter(row, version, connection);
            if !counter
                .load(Ordering::Relaxed)
                .is_multiple_of(TIMING_INTERVAL)
            {
                return None;
            }
        }

        Some(Instant::now())
    }

    /// Counts a request. Called after the handler has started, because only then is it known
    /// whether a fetch is from a follower.
    pub(super) fn count(&self, row: &Row, version: i16, connection: &ConnectionInfo) {
        self.counter(row, version, connection)
            .fetch_add(1, Ordering::Relaxed);
    }

    fn counter(&self, row: &Row, version: i16, connection: &ConnectionInfo) -> &AtomicU64 {
        let first = if is_for_replica(row, connection) {
            FIRST_FOLLOWER_COUNTER
        } else {
            FIRST_COUNTER[row.key as usize]
        };
        &self.counters.local()[first + (version - row.versions.start()) as usize]
    }

    /// Returns the total of a counter over all cores.
    fn sum(&self, counter: usize) -> u64 {
        self.counters
            .iter()
            .map(|counters| counters[counter].load(Ordering::Relaxed))
            .sum()
    }

    /// Returns the number of requests by API and version.
    pub fn counts(&self) -> Vec<RequestCount> {
        let mut counts = Vec::new();
        let mut add = |request, version, count| {
            if count > 0 {
                counts.push(RequestCount {
                    request,
                    version,
                    count,
                });
            }
        };

        for row in ROWS {
            for (index, version) in row.versions.clone().enumerate() {
                let count = self.sum(FIRST_COUNTER[row.key as usize] + index);
                if row.key == FETCH_KEY {
                    let follower_count = self.sum(FIRST_FOLLOWER_COUNTER + index);
                    add(row.name, version, count + follower_count);
                    add(FETCH_CONSUMER, version, count);
                    add(FETCH_FOLLOWER, version, follower_count);
                } else {
                    add(row.name, version, count);
                }
            }
        }

        counts
    }

    /// Returns the number of Produce, consumer Fetch and ShareFetch requests.
    pub fn client_data_requests(&self) -> u64 {
        self.counts()
            .into_iter()
            .filter(|count| ["Produce", FETCH_CONSUMER, "ShareFetch"].contains(&count.request))
            .map(|count| count.count)
            .sum()
    }

    /// Records a timed request under the name with this index in [`request_names`].
    fn record_sample(
        &self,
        name_index: usize,
        local: Duration,
        remote: Duration,
        request_bytes: usize,
    ) {
        let histograms = self.histograms[name_index].get_or_init(Box::default);
        let since_start = self.started_at.elapsed();
        let local_us = local.as_micros() as u64;
        let remote_us = remote.as_micros() as u64;

        for (quantity, value) in [
            (Quantity::TotalTime, local_us + remote_us),
            (Quantity::LocalTime, local_us),
            (Quantity::RemoteTime, remote_us),
            (Quantity::RequestBytes, request_bytes as u64),
        ] {
            histograms[quantity as usize].record(value, since_start);
        }
    }

    /// Returns the distribution of each timed API, in microseconds or bytes. `shares` selects the
    /// quantiles, such as 0.99 for the 99th percentile.
    pub fn distributions(
        &self,
        quantity: Quantity,
        shares: &[f64],
    ) -> Vec<(&'static str, Distribution)> {
        let counts = self.counts();

        let mut distributions = Vec::new();
        for (name, histograms) in request_names().zip(&self.histograms) {
            let Some(histograms) = histograms.get() else {
                continue;
            };

            let requests = counts
                .iter()
                .filter(|count| count.request == name)
                .map(|count| count.count)
                .sum();
            let histogram = &histograms[quantity as usize];
            distributions.push((name, histogram.distribution(shares, requests)));
        }

        distributions
    }
}

/// Returns the names under which requests are counted.
pub fn request_names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.name).chain(FETCH_NAMES)
}

/// Returns whether the request is a Fetch from another node instead of a consumer.
pub(super) fn is_for_replica(row: &Row, connection: &ConnectionInfo) -> bool {
    // On controller listeners, only other nodes fetch: they replicate the metadata log.
    row.key == FETCH_KEY
        && (connection.listener.is_controller || connection.is_replica.load(Ordering::Relaxed))
}

/// Records the duration of a request when its response is ready, and the errors that its handler
/// has not counted.
pub(super) fn record_when_ready(
    node: &NodeRef,
    row: &'static Row,
    version: i16,
    connection: &ConnectionInfo,
    started: Instant,
    request_bytes: usize,
    response: MaybeReady<Response>,
) -> MaybeReady<Response> {
    // A fetch is recorded a second time, under one of `FETCH_NAMES`.
    let fetch_name_index = match row.key {
        FETCH_KEY if is_for_replica(row, connection) => Some(FETCH_FOLLOWER_INDEX),
        FETCH_KEY => Some(FETCH_CONSUMER_INDEX),
        _ => None,
    };
    let producer_counters = if row.class == Class::Produce {
        connection.counters.get().cloned()
    } else {
        None
    };

    let node = node.clone();
    let local = started.elapsed();

    response.map(move |response| {
        let remote = started.elapsed().saturating_sub(local);
        let name_indexes = [Some(row.key as usize), fetch_name_index];
        for index in name_indexes.into_iter().flatten() {
            node.meters
                .record_sample(index, local, remote, request_bytes);
        }
        if let Some(counters) = producer_counters {
            counters.record_produce_time((local + remote).as_micros() as u64);
        }

        node.meters
            .failures
            .record_response(row, version, &response);
        response
    })
}

/// Statistics of the timed requests, with an error of up to 7 %. The quantiles cover the last
/// minutes, and the other values the time since the start of the node.
#[derive(Debug, Default)]
pub struct Distribution {
    pub quantiles: Vec<f64>,
    pub min: f64,
    pub max: f64,
    pub mean: f64,
    pub standard_deviation: f64,
    /// Number of all requests, including those that were not timed.
    pub count: u64,
    /// Estimate for all requests. It never decreases.
    pub sum: f64,
}

/// Histogram with eight buckets per power of two. In every minute with requests,
/// the previous counts are halved, so that the quantiles reflect the last minutes.
struct Histogram {
    buckets: [AtomicU32; BUCKETS],
    /// The minute since the start of the node in which the counts were last halved.
    minute: AtomicU64,
    /// Counts that the halving has removed from the buckets. The statistics since the start of the
    /// node still include them.
    expired: Mutex<[u64; BUCKETS]>,
    /// Highest sum that was reported.
    sum: AtomicU64,
}

/// Number of buckets per power of two.
const EIGHTHS: usize = 8;
/// Covers durations of up to a day, in microseconds.
const BUCKETS: usize = 36 * EIGHTHS;

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: std::array::from_fn(|_| AtomicU32::new(0)),
            minute: AtomicU64::new(0),
            expired: Mutex::new([0; BUCKETS]),
            sum: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    fn record(&self, value: u64, since_start: Duration) {
        let minute = since_start.as_secs() / 60;
        // Only the thread that advances the minute halves the counts.
        let is_new_minute = self.minute.load(Ordering::Relaxed) < minute
            && self.minute.fetch_max(minute, Ordering::Relaxed) < minute;
        if is_new_minute {
            self.halve_counts();
        }

        if let Some(bucket) = self.buckets.get(bucket_of(value)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn halve_counts(&self) {
        let mut expired = self.expired.lock();
        for (bucket, expired) in self.buckets.iter().zip(expired.iter_mut()) {
            // Rounded up, so that a count of 1 also expires.
            let half = bucket.load(Ordering::Relaxed).div_ceil(2);
            bucket.fetch_sub(half, Ordering::Relaxed);
            *expired += u64::from(half);
        }
    }

    /// Computes the statistics. The recorded values are a sample of this number of `requests`.
    fn distribution(&self, shares: &[f64], requests: u64) -> Distribution {
        let totals = self.totals();
        // Without samples, the extremes and the mean are NaN.
        let mean = totals.sum / totals.count;
        // Rounding can make the difference slightly negative, and its square root would be NaN.
        let variance = (totals.sum_of_squares / totals.count - mean * mean).max(0.0);
        let quantiles = self.quantiles(shares);

        // The estimate falls if the mean does, but the reported sum must never decrease.
        let estimated_sum = (mean * requests as f64) as u64;
        let reported_sum = self.sum.fetch_max(estimated_sum, Ordering::Relaxed);

        Distribution {
            quantiles,
            min: totals.min.unwrap_or(f64::NAN),
            max: totals.max.unwrap_or(f64::NAN),
            mean,
            standard_deviation: variance.sqrt(),
            count: requests,
            sum: reported_sum.max(estimated_sum) as f64,
        }
    }

    /// Adds up all samples since the start of the node.
    fn totals(&self) -> Totals {
        let expired = self.expired.lock();

        let mut totals = Totals::default();
        for (index, bucket) in self.buckets.iter().enumerate() {
            let count = f64::from(bucket.load(Ordering::Relaxed)) + expired[index] as f64;
            if count > 0.0 {
                totals.add(middle(index), count);
            }
        }
        totals
    }

    /// Returns the quantile for each share from 0 to 1; NaN if there are no recent values.
    fn quantiles(&self, shares: &[f64]) -> Vec<f64> {
        let counts: Vec<u32> = self
            .buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .collect();
        let total: f64 = counts.iter().copied().map(f64::from).sum();

        let quantile = |share: &f64| {
            let mut cumulative = 0.0;
            for (bucket, count) in counts.iter().enumerate() {
                cumulative += f64::from(*count);
                // The first condition makes share 0 skip the empty buckets at the start.
                if cumulative > 0.0 && cumulative >= total * share {
                    return middle(bucket);
                }
            }
            f64::NAN
        };

        shares.iter().map(quantile).collect()
    }
}

/// The extremes and the sums of the samples of a histogram.
#[derive(Default)]
struct Totals {
    min: Option<f64>,
    max: Option<f64>,
    count: f64,
    sum: f64,
    sum_of_squares: f64,
}

impl Totals {
    /// Adds `count` samples of a value. The values must be added in ascending order.
    fn add(&mut self, value: f64, count: f64) {
        self.min = self.min.or(Some(value));
        self.max = Some(value);
        self.count += count;
        self.sum += count * value;
        self.sum_of_squares += count * value * value;
    }
}

/// Returns the bucket of a value. Values below 8 have one each, and form group 0. For larger
/// values, the highest bit selects a group of eight buckets, and the next three bits select the
/// bucket in that group. Group 1 covers 8 to 15, group 2 covers 16 to 31, and so on, so the group
/// is `power - 2`. Values beyond the last group go into the last bucket.
fn bucket_of(value: u64) -> usize {
    match value {
        0..8 => value as usize,
        _ => {
            let power = value.ilog2() as usize;
            let eighth = (value >> (power - 3)) as usize % EIGHTHS;
            ((power - 2) * EIGHTHS + eighth).min(BUCKETS - 1)
        }
    }
}

/// Returns the value in the middle of a bucket, which represents all of its values.
fn middle(bucket: usize) -> f64 {
    match bucket {
        0..8 => bucket as f64,
        _ => {
            // The inverse of `bucket_of`: the buckets of group `g` have the width `2^(g - 1)`, and
            // the group starts at eight times that width.
            let width = (1_u64 << (bucket / EIGHTHS - 1)) as f64;
            width * ((EIGHTHS + bucket % EIGHTHS) as f64 + 0.5)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use ottla_config::{Listener, SecurityProtocol};

    use super::super::table;
    use super::*;

    fn connection() -> ConnectionInfo {
        let listener = Listener {
            name: "PLAINTEXT".into(),
            protocol: SecurityProtocol::Plaintext,
            host: String::new(),
            port: 0,
            advertised: None,
            is_controller: false,
        };
        let address: SocketAddr = "127.0.0.1:1".parse().unwrap();
        ConnectionInfo::new(std::sync::Arc::new(listener), address, address)
    }

    #[test]
    fn requests_are_counted_by_name_and_version() {
        let meters = RequestMetrics::default();
        let connection = connection();
        let count = |key, version| meters.count(table::row(key).unwrap(), version, &connection);

        for (key, version) in [(0, 3), (0, 13), (1, 18), (18, 4), (0, 13), (92, 0)] {
            count(key, version);
        }
        connection.is_replica.store(true, Ordering::Relaxed);
        count(1, 4);
        count(0, 3);

        let counts = meters.counts();
        let counts: Vec<_> = counts
            .iter()
            .map(|c| (c.request, c.version, c.count))
            .collect();
        let expected = [
            ("Produce", 3, 2),
            ("Produce", 13, 2),
            ("Fetch", 4, 1),
            ("FetchFollower", 4, 1),
            ("Fetch", 18, 1),
            ("FetchConsumer", 18, 1),
            ("ApiVersions", 4, 1),
            ("DeleteShareGroupOffsets", 0, 1),
        ];
        assert_eq!(counts, expected);
    }

    #[test]
    fn buckets_are_no_wider_than_an_eighth_and_follow_each_other() {
        let mut last = 0;
        for value in (0..100_000).chain([1 << 20, (1 << 35) + 7, u64::MAX]) {
            let bucket = bucket_of(value);
            assert!(
                bucket == last || bucket == last + 1 || value >= 100_000,
                "{value}"
            );
            last = bucket;

            let off = (middle(bucket) - value as f64).abs();
            assert!(
                value > 1 << 36 || off <= value as f64 / 15.0 + 0.001,
                "{value}: {off}"
            );
        }
    }

    #[test]
    fn a_request_that_waits_has_two_parts() {
        let meters = RequestMetrics::default();
        meters.record_sample(0, Duration::from_millis(2), Duration::from_millis(30), 500);

        let near = |quantity, value: f64| {
            let quantiles = meters.distributions(quantity, &[0.5]);
            let [(name, times)] = &quantiles[..] else {
                panic!("{quantiles:?}")
            };
            assert_eq!(*name, "Produce");
            assert!(
                (times.quantiles[0] - value).abs() <= value / 15.0,
                "{quantity:?}: {times:?}"
            );
        };

        near(Quantity::TotalTime, 32_000.0);
        near(Quantity::LocalTime, 2000.0);
        near(Quantity::RemoteTime, 30_000.0);
        near(Quantity::RequestBytes, 500.0);
    }

    #[test]
    fn histograms_cover_the_last_minutes() {
        let times = Histogram::default();
        let second = Duration::from_secs;

        for _ in 0..100 {
            times.record(100, second(1));
        }
        let near = |found: f64, ms: f64| (found - ms).abs() <= ms / 15.0;
        assert!(near(times.quantiles(&[0.5])[0], 100.0));

        for minute in 1..=8 {
            times.record(2, second(60 * minute));
        }
        let [half, nearly_all] = times.quantiles(&[0.5, 0.999])[..] else {
            panic!("two")
        };
        assert!(
            near(half, 2.0) && near(nearly_all, 2.0),
            "{half} {nearly_all}"
        );

        let all = times.distribution(&[], 216);
        assert!(
            near(all.sum, 20_032.0) && near(all.mean, 92.7) && near(all.standard_deviation, 25.7),
            "{all:?}"
        );
        assert!(near(all.min, 2.0) && near(all.max, 100.0), "{all:?}");
    }
}
