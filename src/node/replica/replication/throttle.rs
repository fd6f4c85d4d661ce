//! Replication throttles (KIP-73), so that replicas that catch up leave bandwidth for other
//! traffic.
//!
//! The topic configuration lists the throttled replicas, and the broker configuration contains
//! their total rate. Fetches of in-sync replicas count towards the rate but are never delayed,
//! because the replicas would fall out of the ISR.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_config::{Key, Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;
use ottla_quota::{WindowedRate, Windows};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The sample windows of a throttle, which bound its token bucket.
///
/// Kafka measures a rate over several sample windows (`replication.quota.window.num` and
/// `replication.quota.window.size.seconds`), and forgets older traffic. The bucket imitates that:
/// it saves up the bytes of at most one window, and owes those of at most all windows.
#[derive(Clone, Copy, Debug)]
struct Periods {
    window_count: i32,
    window_s: i32,
}

impl Periods {
    fn of(config: &impl Settings, windows_key: Key<i32>, window_seconds_key: Key<i32>) -> Self {
        Self {
            window_count: config.get(windows_key),
            window_s: config.get(window_seconds_key),
        }
    }

    fn windows(self) -> Windows {
        Windows::new(self.window_count, self.window_s)
    }

    /// Maximum burst after a short pause, in seconds at the configured rate: one window.
    fn burst_max_s(self) -> f64 {
        f64::from(self.window_s)
    }

    /// Maximum delay after a burst, in seconds: all windows.
    fn delay_max_s(self) -> f64 {
        f64::from(self.window_s) * f64::from(self.window_count)
    }
}

/// Replication throttles of a node.
#[derive(Default)]
pub(crate) struct Throttles {
    /// Data sent as the leader.
    pub sent: Throttle,
    /// Data fetched as a follower.
    pub fetched: Throttle,
    /// Data copied between log directories.
    pub moved: Throttle,
}

impl Throttles {
    pub fn set_limits(&self, broker: &impl Settings) {
        let replication = Periods::of(
            broker,
            keys::REPLICATION_QUOTA_WINDOW_NUM,
            keys::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
        );
        let moves = Periods::of(
            broker,
            keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_NUM,
            keys::ALTER_LOG_DIRS_REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
        );

        self.sent.set_limit(
            broker.get(keys::LEADER_REPLICATION_THROTTLED_RATE),
            replication,
        );
        self.fetched.set_limit(
            broker.get(keys::FOLLOWER_REPLICATION_THROTTLED_RATE),
            replication,
        );
        self.moved.set_limit(
            broker.get(keys::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND),
            moves,
        );
    }
}

/// Throttle with a byte rate.
#[derive(Default)]
pub(crate) struct Throttle {
    /// `None` if there is no limit.
    budget: Mutex<Option<Budget>>,
    /// Whether there is a budget. Without one, the replica fetchers share no lock.
    has_limit: AtomicBool,
}

/// Token bucket of a throttle that has a limit.
struct Budget {
    /// Bytes per second.
    limit: i64,
    periods: Periods,

    /// Bytes that may be transferred as of `refilled_at`. Negative if the limit was exceeded.
    available_bytes: f64,
    refilled_at: Instant,

    /// Transferred bytes, for the metrics and to detect an idle throttle. Its times are relative to
    /// `created_at`.
    rate: WindowedRate,
    created_at: Instant,
}

impl Throttle {
    /// Sets the limit in bytes per second; `i64::MAX` removes it. Bytes in excess of the previous
    /// limit still count, so frequent changes do not raise the rate.
    fn set_limit(&self, limit: i64, periods: Periods) {
        let mut budget = self.budget.lock();
        let (available_bytes, rate, created_at) = match budget.take() {
            Some(mut old) => {
                old.refill();
                (old.available_bytes, old.rate, old.created_at)
            }
            None => (0.0, WindowedRate::default(), Instant::now()),
        };

        if limit != i64::MAX {
            *budget = Some(Budget {
                limit,
                periods,
                available_bytes,
                refilled_at: Instant::now(),
                rate,
                created_at,
            });
        }
        self.has_limit.store(budget.is_some(), Ordering::Relaxed);
    }

    /// Counts transferred bytes, even if they exceed the limit.
    pub fn record(&self, bytes: usize) {
        let mut budget = self.budget.lock();
        let Some(budget) = budget.as_mut() else {
            return;
        };

        budget.refill();
        let now_ms = budget.age_ms();
        let windows = budget.periods.windows();

        // As in Kafka, a throttle without traffic in any window starts without saved bytes, so the
        // first transfer gets no burst. A debt remains.
        let is_idle = budget.rate.per_second(windows, now_ms) == 0.0;
        if is_idle {
            budget.available_bytes = budget.available_bytes.min(0.0);
        }

        budget.available_bytes -= bytes as f64;
        budget.rate.record(windows, bytes as f64, now_ms);
        budget.clamp();
    }

    /// Returns the rate of the throttled replicas, or 0 if there is no limit.
    pub fn bytes_per_second(&self) -> f64 {
        let mut budget = self.budget.lock();
        let Some(budget) = budget.as_mut() else {
            return 0.0;
        };

        let now_ms = budget.age_ms();
        budget.rate.per_second(budget.periods.windows(), now_ms)
    }

    /// Returns the time until which transfers must pause, or `None` if they are permitted now.
    pub fn closed_until(&self) -> Option<Instant> {
        if !self.has_limit.load(Ordering::Relaxed) {
            return None;
        }

        let mut budget = self.budget.lock();
        let budget = budget.as_mut()?;
        budget.refill();
        if budget.available_bytes >= 0.0 {
            return None;
        }

        let excess_bytes = -budget.available_bytes;
        let delay = Duration::from_secs_f64(excess_bytes / budget.bytes_for(1.0));
        Some(budget.refilled_at + delay)
    }
}

impl Budget {
    /// Returns the number of bytes for a duration in seconds. A limit of 0 is treated as 1 byte per
    /// second.
    fn bytes_for(&self, seconds: f64) -> f64 {
        self.limit.max(1) as f64 * seconds
    }

    fn age_ms(&self) -> i64 {
        i64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Adds the bytes that the limit permits for the time since the last refill.
    fn refill(&mut self) {
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(self.refilled_at);

        // The balance may have been carried over from a higher limit. Cut its debt to the maximum
        // of this limit first, so that the elapsed time counts against the reduced debt.
        self.clamp();
        self.available_bytes += self.bytes_for(elapsed.as_secs_f64());
        self.clamp();
        self.refilled_at = now;
    }

    /// Keeps the balance between the maximum debt and the maximum burst.
    fn clamp(&mut self) {
        let burst_max_bytes = self.bytes_for(self.periods.burst_max_s());
        let debt_max_bytes = self.bytes_for(self.periods.delay_max_s());
        self.available_bytes = self
            .available_bytes
            .min(burst_max_bytes)
            .max(-debt_max_bytes);
    }
}

/// Whether a replica on this node is throttled.
#[derive(Debug, Default)]
pub(crate) struct Throttled {
    as_leader: AtomicBool,
    as_follower: AtomicBool,
}

impl Throttled {
    /// Applies the topic's lists of throttled replicas.
    pub fn update(&self, image: &Image, topic: &str, partition: i32, node_id: i32) {
        let config = image.configs.get(&ConfigResource::topic(topic));
        let is_listed = |key: &str| {
            config
                .get(key)
                .is_some_and(|list| contains_replica(list, partition, node_id))
        };

        let as_leader = is_listed(keys::topic::LEADER_REPLICATION_THROTTLED_REPLICAS.name());
        let as_follower = is_listed(keys::topic::FOLLOWER_REPLICATION_THROTTLED_REPLICAS.name());
        self.as_leader.store(as_leader, Ordering::Relaxed);
        self.as_follower.store(as_follower, Ordering::Relaxed);
    }

    pub fn as_leader(&self) -> bool {
        self.as_leader.load(Ordering::Relaxed)
    }

    pub fn as_follower(&self) -> bool {
        self.as_follower.load(Ordering::Relaxed)
    }
}

/// Whether the list contains the replica. It is `*` or a list of `partition:broker` pairs.
fn contains_replica(list: &str, partition: i32, node_id: i32) -> bool {
    list.split(',')
        .map(str::trim)
        .any(|item| match item.split_once(':') {
            Some((index, broker)) => {
                index.parse() == Ok(partition) && broker.parse() == Ok(node_id)
            }
            None => item == "*",
        })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const KAFKA_DEFAULTS: Periods = Periods {
        window_count: 11,
        window_s: 1,
    };

    #[tokio::test(start_paused = true)]
    async fn moves_are_throttled() {
        let throttle = Throttle::default();
        throttle.record(1 << 30);
        assert_eq!(throttle.closed_until(), None);

        // Over a minute, the transfers have the configured rate.
        throttle.set_limit(1000, KAFKA_DEFAULTS);
        let started_at = Instant::now();
        let mut moved = 0;
        while started_at.elapsed() < Duration::from_secs(60) {
            if let Some(until) = throttle.closed_until() {
                sleep_until(until).await;
            }
            throttle.record(300);
            moved += 300;
        }
        assert!((60_000..61_000).contains(&moved), "{moved}");
        assert!((900.0..1100.0).contains(&throttle.bytes_per_second()));

        throttle.record(1 << 30);
        let held_back = throttle.closed_until().unwrap() - Instant::now();
        assert_eq!(held_back.as_secs(), 11, "what came at once is forgotten");

        // A higher limit pays off the remaining debt of 11,000 bytes sooner.
        throttle.set_limit(1 << 20, KAFKA_DEFAULTS);
        sleep_until(Instant::now() + Duration::from_millis(11)).await;
        assert_eq!(throttle.closed_until(), None);

        throttle.set_limit(0, KAFKA_DEFAULTS);
        throttle.record(2);
        assert!(throttle.closed_until().is_some());

        // An idle throttle has saved no bytes, so the first transfer already causes a delay.
        let short = Periods {
            window_count: 2,
            window_s: 2,
        };
        throttle.set_limit(1000, short);
        sleep_until(Instant::now() + Duration::from_secs(60)).await;
        throttle.record(1000);
        assert_eq!(
            throttle.closed_until(),
            Some(Instant::now() + Duration::from_secs(1))
        );

        sleep_until(Instant::now() + Duration::from_millis(3500)).await;
        throttle.record(2000);
        assert_eq!(throttle.closed_until(), None, "two seconds were saved");

        throttle.record(1 << 30);
        let held_back = throttle.closed_until().unwrap() - Instant::now();
        assert_eq!(held_back.as_secs(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_changes_of_the_rate_do_not_exceed_it() {
        let throttle = Throttle::default();
        let mut moved = 0;

        for second in 0..100 {
            throttle.set_limit(999 + second % 2, KAFKA_DEFAULTS);
            if throttle.closed_until().is_none() {
                throttle.record(5000);
                moved += 5000;
            }
            sleep_until(Instant::now() + Duration::from_secs(1)).await;
        }

        assert_eq!(moved, 100_000);
    }

    #[test]
    fn a_list_names_replicas_of_brokers() {
        assert!(contains_replica("*", 3, 1));
        assert!(contains_replica("0:1, 3:1,3:2", 3, 1));
        assert!(!contains_replica("", 3, 1) && !contains_replica("1:3,3:2", 3, 1));
    }
}
