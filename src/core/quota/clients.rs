//! Client quotas: produced and fetched bytes, request time, and partition changes.
//!
//! Without quotas, a request only checks one flag. Otherwise it looks up the limit without a lock,
//! and then briefly locks one of sixteen shards of the clients' meters.
//!
//! An *entity* is the user, the client id, or the pair of both, for which a quota is measured. A
//! *meter* holds the recent usage of one entity. Rates are measured over Kafka's sample *windows*
//! (`quota.window.num` and `quota.window.size.seconds`).
//!
//! [`ClientQuotas`] has one `Quota` for each quota type, with its limits and its meters. The meter
//! is a `ClientRate` for bytes and request time, and a `TokenBucket` for partition changes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use ottla_base::per_core::{CachePadded, PerCore};
use parking_lot::Mutex;

use super::bucket::TokenBucket;
use super::limits::{ApplicableQuota, Limits};
use super::meters::Meters;
use super::windows::{Meter, WindowedRate, Windows};

/// Number of locks among which the meters of one quota type are divided.
const SHARDS: usize = 16;
/// Maximum number of entities in the result of [`ClientQuotas::usage`].
const REPORTED_ENTITIES_MAX: usize = 500;
/// Entities with longer names have no metrics. This bounds the memory of a meter.
const ENTITY_BYTES_MAX: usize = 512;

/// User and client id of a request.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub user: &'a str,
    pub client_id: &'a str,
}

/// Quantities that are measured as a rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measured {
    ProducedBytes,
    FetchedBytes,
    /// In percent of one thread.
    RequestTime,
}

/// The limits and the measured usage of all clients of a broker.
pub struct ClientQuotas {
    is_any_set: AtomicBool,
    produced_bytes: Quota<ClientRate>,
    fetched_bytes: Quota<ClientRate>,
    request_time: Quota<ClientRate>,
    partition_changes: Quota<TokenBucket>,
    /// Request time that no quota applies to. It is measured only for the metrics.
    exempt_time: PerCore<Mutex<WindowedRate>>,
}

/// Limits of each quota type.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AllLimits {
    pub produced_bytes: Limits,
    pub fetched_bytes: Limits,
    pub request_time: Limits,
    pub partition_changes: Limits,
}

impl ClientQuotas {
    /// `changes` contains the windows for partition changes, `windows` those for all other quotas.
    pub fn new(windows: Windows, changes: Windows) -> Self {
        Self {
            is_any_set: AtomicBool::new(false),
            produced_bytes: Quota::new(windows),
            fetched_bytes: Quota::new(windows),
            request_time: Quota::new(windows),
            partition_changes: Quota::new(changes),
            exempt_time: PerCore::default(),
        }
    }

    /// Whether any quota is set. If not, callers can skip the other methods.
    pub fn is_any_set(&self) -> bool {
        self.is_any_set.load(Ordering::Relaxed)
    }

    /// Replaces the limits. The measured values are kept.
    pub fn set(&self, limits: AllLimits) {
        let is_any_set = limits != AllLimits::default();

        self.produced_bytes.set_limits(limits.produced_bytes);
        self.fetched_bytes.set_limits(limits.fetched_bytes);
        self.request_time.set_limits(limits.request_time);
        self.partition_changes.set_limits(limits.partition_changes);

        self.is_any_set.store(is_any_set, Ordering::Relaxed);
    }

    fn quota(&self, measured: Measured) -> &Quota<ClientRate> {
        match measured {
            Measured::ProducedBytes => &self.produced_bytes,
            Measured::FetchedBytes => &self.fetched_bytes,
            Measured::RequestTime => &self.request_time,
        }
    }

    /// Records an amount and returns the throttle time of the client in milliseconds.
    pub fn record(&self, measured: Measured, client: Client<'_>, amount: f64, now_ms: i64) -> i64 {
        let quota = self.quota(measured);
        let wait_ms_max = match measured {
            // Throttling by request time is limited to one window, because the client may have to
            // send heartbeats.
            Measured::RequestTime => quota.windows.length_ms(),
            Measured::ProducedBytes | Measured::FetchedBytes => i64::MAX,
        };

        let wait_ms = quota.with_meter(client, now_ms, |meter, applicable| {
            meter.set_entity(&applicable);
            meter.rate.record(quota.windows, amount, now_ms);
            meter.rate.wait_ms(quota.windows, applicable.limit, now_ms)
        });

        wait_ms.unwrap_or(0).min(wait_ms_max)
    }

    /// Adds a throttle time to the metrics of the quota that has determined it.
    pub fn record_throttle(
        &self,
        measured: Measured,
        client: Client<'_>,
        wait_ms: i64,
        now_ms: i64,
    ) {
        let quota = self.quota(measured);
        let windows = throttle_windows();

        quota.with_meter(client, now_ms, |meter, _| {
            meter.throttled_requests.record(windows, 1.0, now_ms);
            meter.throttle_ms.record(windows, wait_ms as f64, now_ms);
        });
    }

    /// Records the time of a request that no quota applies to, in the unit of
    /// [`Measured::RequestTime`].
    pub fn record_exempt_time(&self, amount: f64, now_ms: i64) {
        let mut rate = self.exempt_time.local().lock();
        rate.record(self.request_time.windows, amount, now_ms);
    }

    /// Returns the time of the exempt requests in the last windows, in percent of one thread.
    pub fn exempt_time(&self, now_ms: i64) -> f64 {
        self.exempt_time
            .iter()
            .map(|rate| rate.lock().per_second(self.request_time.windows, now_ms))
            .sum()
    }

    /// Returns the usage of the entities that have a quota and were active in the last windows, by
    /// user and client id. A name is empty if the quota does not depend on it. Clients choose their
    /// ids, so the result has at most 500 entities: the throttled ones, and then those with the
    /// highest rates.
    pub fn usage(&self, measured: Measured, now_ms: i64) -> BTreeMap<(String, String), QuotaUsage> {
        let quota = self.quota(measured);

        let mut usages = Vec::new();
        for shard in &quota.shards {
            let mut meters = shard.lock();
            for meter in meters.unshared() {
                if !meter.is_idle(quota.windows, now_ms)
                    && let Some(entity) = meter.entity.clone()
                {
                    usages.push((entity, meter.usage(quota.windows, now_ms)));
                }
            }
        }

        usages.sort_unstable_by(|(_, a), (_, b)| {
            let throttled_first = b.was_throttled().cmp(&a.was_throttled());
            let highest_rate_first = b.per_second.total_cmp(&a.per_second);
            throttled_first.then(highest_rate_first)
        });
        usages.into_iter().take(REPORTED_ENTITIES_MAX).collect()
    }

    /// Subtracts an amount that was recorded but not sent to the client.
    pub fn revert(&self, measured: Measured, client: Client<'_>, amount: f64, now_ms: i64) {
        let quota = self.quota(measured);
        quota.with_meter(client, now_ms, |meter, _| {
            meter.rate.record(quota.windows, -amount, now_ms);
        });
    }

    /// Returns the maximum amount that an idle client may take at once without being throttled, or
    /// `None` if there is no limit.
    pub fn burst_max(&self, measured: Measured, client: Client<'_>) -> Option<f64> {
        let quota = self.quota(measured);
        let applicable = quota.limits.load().find(client.user, client.client_id)?;
        // A rate is averaged over at least `full_ms`, so the quota of that period can be used at
        // once.
        Some(applicable.limit * quota.windows.full_ms() as f64 / 1000.0)
    }

    /// Records partition changes, or returns the time in milliseconds for which the client must
    /// wait before making any.
    pub fn change_partitions(
        &self,
        client: Client<'_>,
        partitions: usize,
        now_ms: i64,
    ) -> Result<(), i64> {
        let quota = &self.partition_changes;

        let result = quota.with_meter(client, now_ms, |bucket, applicable| {
            let wait_ms = bucket.wait_ms(quota.windows, applicable.limit, now_ms);
            if wait_ms != 0 {
                return Err(wait_ms);
            }

            bucket.consume(quota.windows, applicable.limit, partitions as f64, now_ms);
            Ok(())
        });

        result.unwrap_or(Ok(()))
    }

    /// Like [`Self::change_partitions`], for clients that do not support THROTTLING_QUOTA_EXCEEDED.
    /// Always records the changes, and returns for how many milliseconds the client must be
    /// throttled.
    pub fn record_partition_changes(
        &self,
        client: Client<'_>,
        partitions: usize,
        now_ms: i64,
    ) -> i64 {
        let quota = &self.partition_changes;

        let wait_ms = quota.with_meter(client, now_ms, |bucket, applicable| {
            bucket.consume(quota.windows, applicable.limit, partitions as f64, now_ms);
            bucket.wait_ms(quota.windows, applicable.limit, now_ms)
        });

        wait_ms.unwrap_or(0)
    }
}

/// Usage of a quota in the last windows.
#[derive(Clone, Copy, Debug)]
pub struct QuotaUsage {
    pub per_second: f64,
    /// Average throttle time of the throttled requests; NaN if there were none.
    pub throttle_ms: f64,
}

impl QuotaUsage {
    fn was_throttled(&self) -> bool {
        !self.throttle_ms.is_nan()
    }
}

/// Returns the windows for throttle times: two of 30 seconds, the defaults of Kafka's metrics. The
/// windows of a quota would not do, because a throttle time can be longer than they are.
fn throttle_windows() -> Windows {
    Windows::new(2, 30)
}

/// The rate of one entity, with the data for its metrics.
#[derive(Default)]
struct ClientRate {
    rate: WindowedRate,
    /// User and client id; `None` if they exceed [`ENTITY_BYTES_MAX`].
    entity: Option<(String, String)>,
    throttled_requests: WindowedRate,
    throttle_ms: WindowedRate,
}

impl ClientRate {
    /// Stores the names for the metrics on first use. [`Meters`] knows only their hash.
    fn set_entity(&mut self, quota: &ApplicableQuota<'_>) {
        let user = quota.user.unwrap_or("");
        let client_id = quota.client_id.unwrap_or("");

        if self.entity.is_none() && user.len() + client_id.len() <= ENTITY_BYTES_MAX {
            self.entity = Some((user.to_owned(), client_id.to_owned()));
        }
    }

    fn usage(&mut self, windows: Windows, now_ms: i64) -> QuotaUsage {
        let per_second = self.rate.per_second(windows, now_ms);
        let throttle_time_rate = self.throttle_ms.per_second(throttle_windows(), now_ms);
        let throttled_request_rate = self
            .throttled_requests
            .per_second(throttle_windows(), now_ms);

        QuotaUsage {
            per_second,
            // The quotient of the two rates is the time per request, or NaN (0 / 0) without any
            // request.
            throttle_ms: throttle_time_rate / throttled_request_rate,
        }
    }
}

impl Meter for ClientRate {
    fn is_idle(&self, windows: Windows, now_ms: i64) -> bool {
        self.rate.is_idle(windows, now_ms) && self.throttle_ms.is_idle(throttle_windows(), now_ms)
    }
}

/// One quota type: its limits, and the meters of the clients that have one.
struct Quota<M> {
    windows: Windows,
    limits: ArcSwap<Limits>,
    hasher: RandomState,
    shards: [CachePadded<Mutex<Meters<M>>>; SHARDS],
}

impl<M: Meter> Quota<M> {
    fn new(windows: Windows) -> Self {
        Self {
            windows,
            limits: ArcSwap::default(),
            hasher: RandomState::new(),
            shards: Default::default(),
        }
    }

    fn set_limits(&self, limits: Limits) {
        self.limits.store(Arc::new(limits));
    }

    /// Calls `f` with the client's meter and quota. Returns `None` if the client has no quota; then
    /// nothing is measured.
    fn with_meter<R>(
        &self,
        client: Client<'_>,
        now_ms: i64,
        f: impl FnOnce(&mut M, ApplicableQuota<'_>) -> R,
    ) -> Option<R> {
        let quota = self.limits.load().find(client.user, client.client_id)?;

        // Clients share a meter if they agree in the names on which the quota depends.
        let hash = self.hasher.hash_one((quota.user, quota.client_id));
        let shard = self.shards.get(hash as usize % SHARDS)?;

        let mut meters = shard.lock();
        let meter = meters.get(hash, self.windows, now_ms);
        Some(f(meter, quota))
    }
}

#[cfg(test)]
mod tests {
    use super::super::limits::Entity;
    use super::*;

    fn quotas(set: impl FnOnce(&mut AllLimits)) -> ClientQuotas {
        let quotas = ClientQuotas::new(Windows::new(11, 1), Windows::new(2, 1));
        let mut limits = AllLimits::default();
        set(&mut limits);
        quotas.set(limits);
        quotas
    }

    const ALICE: Client<'_> = Client {
        user: "alice",
        client_id: "app",
    };
    const BOB: Client<'_> = Client {
        user: "bob",
        client_id: "app",
    };

    #[test]
    fn quotas_apply_to_their_entity_until_removed() {
        use Measured::{FetchedBytes, ProducedBytes};
        let quotas = quotas(|limits| {
            limits
                .produced_bytes
                .set(Entity::User(Some("alice")), 100.0)
        });
        assert!(quotas.is_any_set());

        assert_eq!(quotas.record(ProducedBytes, ALICE, 1500.0, 0), 5000);
        let other_app = Client {
            client_id: "other",
            ..ALICE
        };
        assert_eq!(quotas.record(ProducedBytes, other_app, 0.0, 0), 5000);
        assert_eq!(quotas.record(ProducedBytes, BOB, 1500.0, 0), 0);
        assert_eq!(quotas.record(FetchedBytes, ALICE, 1500.0, 0), 0);

        assert_eq!(quotas.burst_max(ProducedBytes, ALICE), Some(1000.0));
        assert_eq!(quotas.burst_max(FetchedBytes, ALICE), None);

        quotas.revert(ProducedBytes, ALICE, 1500.0, 0);
        assert_eq!(quotas.record(ProducedBytes, ALICE, 1000.0, 0), 0);

        quotas.set(AllLimits::default());
        assert!(!quotas.is_any_set());
        assert_eq!(quotas.record(ProducedBytes, ALICE, 1e9, 0), 0);
    }

    #[test]
    fn usage_is_limited_and_includes_the_throttled_clients() {
        let quotas = quotas(|limits| {
            limits.produced_bytes.set(Entity::ClientId(None), 1e9);
            limits.produced_bytes.set(Entity::User(Some("alice")), 1.0);
        });

        for number in 0..2 * REPORTED_ENTITIES_MAX {
            let client_id = &number.to_string();
            quotas.record(Measured::ProducedBytes, Client { client_id, ..BOB }, 1e3, 0);
        }
        quotas.record(Measured::ProducedBytes, ALICE, 100.0, 0);
        quotas.record_throttle(Measured::ProducedBytes, ALICE, 90_000, 0);

        let usage = quotas.usage(Measured::ProducedBytes, 0);
        assert_eq!(usage.len(), REPORTED_ENTITIES_MAX);
        assert!(usage.keys().any(|(user, _)| user == "alice"));
        assert_eq!(quotas.usage(Measured::ProducedBytes, 50_000).len(), 1);
    }

    #[test]
    fn each_client_id_is_measured_by_itself_where_the_quota_is_for_client_ids() {
        let quotas = quotas(|limits| limits.fetched_bytes.set(Entity::ClientId(None), 100.0));
        let client = |client_id| Client {
            user: "alice",
            client_id,
        };

        assert_eq!(
            quotas.record(Measured::FetchedBytes, client("a"), 1500.0, 0),
            5000
        );
        assert_eq!(
            quotas.record(Measured::FetchedBytes, client("b"), 900.0, 0),
            0
        );

        // The quota applies to the client id, regardless of the user.
        let a = Client {
            user: "bob",
            client_id: "a",
        };
        assert_eq!(quotas.record(Measured::FetchedBytes, a, 0.0, 0), 5000);
    }

    #[test]
    fn time_on_threads_is_never_waited_for_longer_than_a_window() {
        let quotas = quotas(|limits| limits.request_time.set(Entity::User(None), 1.0));
        assert_eq!(quotas.record(Measured::RequestTime, ALICE, 1e6, 0), 1000);
    }

    #[test]
    fn changes_are_refused_or_paid_for_afterwards() {
        let quotas = quotas(|limits| limits.partition_changes.set(Entity::User(None), 5.0));
        assert_eq!(quotas.change_partitions(ALICE, 20, 0), Ok(()));
        assert_eq!(quotas.change_partitions(ALICE, 1, 0), Err(2000));
        assert_eq!(quotas.change_partitions(ALICE, 1, 2000), Ok(()));

        assert_eq!(quotas.record_partition_changes(BOB, 20, 0), 2000);
        assert_eq!(quotas.record_partition_changes(BOB, 5, 0), 3000);
    }
}
