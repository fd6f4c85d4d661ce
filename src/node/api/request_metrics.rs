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
//!
//! The histograms are a second array, with an element for each name. Both arrays begin with the
//! APIs in the order of their keys, so an API key is an index into `ROWS` and into the histograms.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::ApiKey;
use ottla_base::per_core::{PerCore, cores};
use ottla_wire::Next;
use ottla_wire::service::ConnectionInfo;

use super::ctx::NodeRef;
use super::event_counts::EventCounts;
use super::request_failures::RequestFailures;
pub use super::request_histogram::Distribution;
use super::request_histogram::Histogram;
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
/// Length of [`request_names`].
const NAME_COUNT: usize = ROWS.len() + FETCH_NAMES.len();

/// One of this many Produce and Fetch requests is timed.
const TIMING_INTERVAL: u64 = 16;

/// Index of the first counter of each API, which has one counter per version. The counters of
/// follower fetches come last.
static FIRST_COUNTER_BY_KEY: [usize; ROWS.len() + 1] = first_counters();
const FIRST_FOLLOWER_COUNTER: usize = first_counters()[ROWS.len()];
const COUNTER_COUNT: usize = FIRST_FOLLOWER_COUNTER + version_count(FETCH_KEY as usize);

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
    /// Time for which the client is throttled after the response. It is not part of the total time.
    ThrottleTime,
    RequestBytes,
}

const QUANTITY_COUNT: usize = 5;

/// The request metrics of a node.
pub struct RequestMetrics {
    pub failures: RequestFailures,
    pub events: EventCounts,
    /// Number of requests by API and version; see [`FIRST_COUNTER_BY_KEY`].
    counters: PerCore<[AtomicU64; COUNTER_COUNT]>,
    /// In the order of [`request_names`], and allocated when the first such request is timed.
    histograms: [OnceLock<Box<[Histogram; QUANTITY_COUNT]>>; NAME_COUNT],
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
            let count = counter.load(Ordering::Relaxed);
            if !count.is_multiple_of(TIMING_INTERVAL) {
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
            FIRST_COUNTER_BY_KEY[row.key as usize]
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
                let count = self.sum(FIRST_COUNTER_BY_KEY[row.key as usize] + index);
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
        throttle_ms: u64,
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
            (Quantity::ThrottleTime, throttle_ms.saturating_mul(1000)),
            (Quantity::RequestBytes, request_bytes as u64),
        ] {
            histograms[quantity as usize].record(value, since_start);
        }
    }

    /// Returns the distribution of each timed API, in microseconds or bytes. `fractions` selects
    /// the quantiles, such as 0.99 for the 99th percentile.
    pub fn distributions(
        &self,
        quantity: Quantity,
        fractions: &[f64],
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
            distributions.push((name, histogram.distribution(fractions, requests)));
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
        let throttle_ms = match response.then {
            Next::Mute(throttle_ms) => throttle_ms,
            Next::Continue | Next::Close(_) => 0,
        };

        node.meters
            .record_sample(row.key as usize, local, remote, throttle_ms, request_bytes);
        if let Some(index) = fetch_name_index {
            node.meters
                .record_sample(index, local, remote, throttle_ms, request_bytes);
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
    fn a_request_that_waits_has_two_parts() {
        let meters = RequestMetrics::default();
        let [local, remote] = [2, 30].map(Duration::from_millis);
        meters.record_sample(0, local, remote, 100, 500);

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
        near(Quantity::ThrottleTime, 100_000.0);
        near(Quantity::RequestBytes, 500.0);
    }
}
