//! Counters of one connection.
//!
//! A successful request takes no lock and allocates nothing, except for the first one for each
//! topic or group. The collector resets the counters, so they contain only the activity since the
//! last collection.
//!
//! The *collector* is the task that periodically calls `ConnectionCounters::take` for all
//! connections; one such pass is a *collection*.
//!
//! For each topic, the counters also keep the *farthest* fetch, which is the one with the largest
//! lag. Its repetitions (*refetches*) reveal a consumer that is stuck at one record.

use std::collections::BTreeMap;
use std::ops::BitOr;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU16, AtomicU64, AtomicUsize,
};
use std::sync::{Arc, OnceLock};

use ottla_base::{ErrorCode, Uuid};
use parking_lot::Mutex;

use crate::NAME_BYTES_MAX;
use crate::refetches::FarthestFetch;
use crate::telemetry::PushedMetrics;

/// Maximum number of topics with their own counters, for one connection and for all together.
/// Further topics share the counters of the nil id.
const CONNECTION_TOPICS_MAX: usize = 2_000;
const NODE_TOPICS_MAX: usize = 100_000;
/// A consumer has one group. Only tools that commit offsets for other applications have more.
const GROUPS_MAX: usize = 4;
/// Versions are tracked for the API keys below this number.
const API_KEYS: usize = 128;
/// Marks an API that the connection has not used. It is greater than every real version.
const NO_VERSION: u8 = u8::MAX;

/// Set of the client's settings that are visible in its requests. The lower 8 bits are the
/// compression codecs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientFlags(u16);

impl ClientFlags {
    pub const ACKS_NONE: Self = Self(1 << 8);
    pub const ACKS_LEADER: Self = Self(1 << 9);
    pub const ACKS_ALL: Self = Self(1 << 10);
    pub const IDEMPOTENT: Self = Self(1 << 11);
    pub const TRANSACTIONAL: Self = Self(1 << 12);
    pub const READ_UNCOMMITTED: Self = Self(1 << 13);
    pub const READ_COMMITTED: Self = Self(1 << 14);
    pub const SHARE_GROUP: Self = Self(1 << 15);

    /// Returns the compression codec in the attributes of a record batch.
    pub const fn codec(attributes: i16) -> Self {
        // The lowest three bits of the attributes are the number of the codec.
        Self(1 << (attributes & 7))
    }

    /// Returns these settings if `condition` is true, otherwise none.
    pub const fn only_if(self, condition: bool) -> Self {
        if condition { self } else { Self(0) }
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOr for ClientFlags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Counters of a connection. Any thread may update them.
pub struct ConnectionCounters {
    /// Set after each update, so that the collector can skip idle connections.
    has_changed: AtomicBool,

    requests: AtomicU64,
    producer_ids: AtomicU64,
    throttle_ms: AtomicU64,
    timed_produce_requests: AtomicU64,
    produce_time_us: AtomicU64,

    /// Oldest version in use, by API key.
    versions: [AtomicU8; API_KEYS],
    /// Group ids with their number of requests.
    groups: [OnceLock<(Box<str>, AtomicU64)>; GROUPS_MAX],
    /// Client instance id and metrics of the pushes since the last collection.
    telemetry: Mutex<Option<(Uuid, PushedMetrics)>>,

    writes: TopicTree,
    reads: TopicTree,
    /// Number of nodes in `writes` and `reads`.
    topic_count: AtomicUsize,
    /// Sum of `topic_count` over all connections.
    node_topic_count: Arc<AtomicUsize>,
}

/// Insert-only search tree. Each level branches on two more bits of the topic id. Topic ids are
/// random, so the tree is balanced.
type TopicTree = OnceLock<Box<TopicCounters>>;

/// The writes or reads of one topic, and a node of a [`TopicTree`].
#[derive(Default)]
struct TopicCounters {
    id: Uuid,
    children: [TopicTree; 4],

    /// Appended batches, or partitions in fetch responses.
    operations: AtomicU64,
    bytes: AtomicU64,
    records: AtomicU64,
    duplicates: AtomicU64,

    lag_max: AtomicU64,
    /// Position of the fetch that last raised `lag_max`, and the number of such fetches there.
    farthest_partition: AtomicI32,
    farthest_offset: AtomicI64,
    farthest_fetches: AtomicU64,

    settings: AtomicU16,
    errors: Mutex<BTreeMap<&'static str, u64>>,
}

/// Activity of a connection between two collections.
#[derive(Default)]
pub(crate) struct Counts {
    pub requests: u64,
    pub producer_ids: u64,
    pub throttle_ms: u64,
    pub timed_produce_requests: u64,
    pub produce_time_us: u64,
    /// API keys with their oldest version.
    pub versions: Vec<(i16, i16)>,
    /// Group ids with their number of requests.
    pub groups: Vec<(String, u64)>,
    pub telemetry: Option<(Uuid, PushedMetrics)>,
    pub writes: Vec<TopicCounts>,
    pub reads: Vec<TopicCounts>,
}

/// The values of [`TopicCounters`] between two collections.
#[derive(Default)]
pub(crate) struct TopicCounts {
    /// `None` for unknown and deleted topics, and for those above the limits.
    pub topic: Option<Arc<str>>,
    pub operations: u64,
    pub bytes: u64,
    pub records: u64,
    pub duplicates: u64,
    pub lag_max: u64,
    pub farthest: FarthestFetch,
    pub settings: ClientFlags,
    pub errors: BTreeMap<&'static str, u64>,
}

impl ConnectionCounters {
    pub(crate) fn new(node_topic_count: Arc<AtomicUsize>) -> Self {
        Self {
            has_changed: AtomicBool::new(false),
            requests: AtomicU64::new(0),
            producer_ids: AtomicU64::new(0),
            throttle_ms: AtomicU64::new(0),
            timed_produce_requests: AtomicU64::new(0),
            produce_time_us: AtomicU64::new(0),
            versions: std::array::from_fn(|_| AtomicU8::new(NO_VERSION)),
            groups: Default::default(),
            telemetry: Mutex::default(),
            writes: OnceLock::new(),
            reads: OnceLock::new(),
            topic_count: AtomicUsize::new(0),
            node_topic_count,
        }
    }

    /// Counts a request in a version that the node supports.
    #[inline]
    pub fn record_request(&self, api_key: i16, version: i16) {
        if let Some(oldest) = self.versions.get(api_key as usize)
            && (version as u8) < oldest.load(Relaxed)
        {
            oldest.store(version as u8, Relaxed);
        }
        self.add(&self.requests, 1);
    }

    /// Counts a request for a producer id.
    pub fn record_producer_id(&self) {
        self.add(&self.producer_ids, 1);
    }

    pub fn record_throttle(&self, time_ms: u64) {
        self.add(&self.throttle_ms, time_ms);
    }

    /// Records the duration of a Produce request. It is enough to time some of the requests.
    pub fn record_produce_time(&self, time_us: u64) {
        self.produce_time_us.fetch_add(time_us, Relaxed);
        self.add(&self.timed_produce_requests, 1);
    }

    /// Counts a request of a group member. Ignores overlong ids, because ACLs would not match a
    /// shortened id.
    pub fn record_group(&self, group_id: &str) {
        if group_id.is_empty() || group_id.len() > NAME_BYTES_MAX {
            return;
        }

        // The group takes its existing slot or the first free one. If all are taken, it is not
        // counted.
        for slot in &self.groups {
            let (id, requests) = slot.get_or_init(|| (group_id.into(), AtomicU64::new(0)));
            if **id == *group_id {
                self.add(requests, 1);
                return;
            }
        }
    }

    /// Stores the known metrics of a push (KIP-714). `metrics` is an uncompressed `MetricsData` of
    /// OpenTelemetry.
    pub fn record_telemetry(&self, instance_id: Uuid, metrics: &[u8]) {
        let pushed = PushedMetrics::decode(metrics);
        match &mut *self.telemetry.lock() {
            Some((id, earlier)) if *id == instance_id => earlier.update(pushed),
            slot => *slot = Some((instance_id, pushed)),
        }
        self.has_changed.store(true, Release);
    }

    /// Counts an appended batch.
    #[inline]
    pub fn record_write(&self, topic_id: Uuid, bytes: u64, records: u64, settings: ClientFlags) {
        let topic = self.topic(&self.writes, topic_id);
        topic.records.fetch_add(records, Relaxed);
        topic.record(bytes, settings);
        self.has_changed.store(true, Release);
    }

    /// Counts a batch that an idempotent producer has sent again.
    pub fn record_duplicate(&self, topic_id: Uuid) {
        let topic = self.topic(&self.writes, topic_id);
        self.add(&topic.duplicates, 1);
    }

    /// Counts a partition in a fetch response. `position` is its index and the fetch offset. `lag`
    /// is the number of offsets between the fetch offset and the end.
    #[inline]
    pub fn record_read(
        &self,
        topic_id: Uuid,
        position: (i32, i64),
        bytes: u64,
        lag: u64,
        settings: ClientFlags,
    ) {
        let topic = self.topic(&self.reads, topic_id);
        if lag > topic.lag_max.load(Relaxed) {
            topic.record_farthest(position, bytes, lag);
        }

        topic.record(bytes, settings);
        self.has_changed.store(true, Release);
    }

    /// Counts a failed batch. The id is nil if the topic does not exist.
    pub fn record_write_error(&self, topic_id: Uuid, error: ErrorCode) {
        self.record_error(&self.writes, topic_id, error);
    }

    /// Counts a failed partition of a fetch. The id is nil if the topic does not exist.
    pub fn record_read_error(&self, topic_id: Uuid, error: ErrorCode) {
        self.record_error(&self.reads, topic_id, error);
    }

    #[cold]
    fn record_error(&self, tree: &TopicTree, topic_id: Uuid, error: ErrorCode) {
        let topic = self.topic(tree, topic_id);
        *topic.errors.lock().entry(error.name()).or_default() += 1;
        self.has_changed.store(true, Release);
    }

    #[inline]
    fn add(&self, counter: &AtomicU64, amount: u64) {
        counter.fetch_add(amount, Relaxed);
        self.has_changed.store(true, Release);
    }

    /// Returns the counters of a topic. Only the check for the connection's first topic is inlined.
    #[inline]
    fn topic<'a>(&self, tree: &'a TopicTree, id: Uuid) -> &'a TopicCounters {
        match tree.get() {
            Some(root) if root.id == id => root,
            _ => self.find_or_insert(tree, id),
        }
    }

    /// Searches the tree, and inserts the topic if it is missing. Returns the counters of the nil
    /// id instead if a limit is reached.
    fn find_or_insert<'a>(&self, tree: &'a TopicTree, id: Uuid) -> &'a TopicCounters {
        let mut slot = tree;
        let mut bits = id.as_u128();
        loop {
            // The nil id is exempt from the limits, so the recursion ends after one level.
            if slot.get().is_none() && !id.is_nil() && self.is_full() {
                return self.find_or_insert(tree, Uuid::nil());
            }

            // Another thread may fill an empty slot with another topic first. The search then
            // continues below that topic.
            let topic = slot.get_or_init(|| {
                self.topic_count.fetch_add(1, Relaxed);
                self.node_topic_count.fetch_add(1, Relaxed);
                Box::new(TopicCounters {
                    id,
                    ..TopicCounters::default()
                })
            });

            if topic.id == id {
                return topic;
            }

            slot = &topic.children[(bits & 3) as usize];
            bits >>= 2;
        }
    }

    fn is_full(&self) -> bool {
        self.topic_count.load(Relaxed) >= CONNECTION_TOPICS_MAX
            || self.node_topic_count.load(Relaxed) >= NODE_TOPICS_MAX
    }

    /// Returns the counts and resets them; `None` if the connection was idle.
    pub(crate) fn take(&self, topic_name: &dyn Fn(Uuid) -> Option<Arc<str>>) -> Option<Counts> {
        if !self.has_changed.swap(false, Acquire) {
            return None;
        }

        let versions = (0..)
            .zip(self.versions.iter().map(|oldest| oldest.load(Relaxed)))
            .filter(|(_, version)| *version != NO_VERSION)
            .map(|(api_key, version)| (api_key, i16::from(version)));
        let groups = self
            .groups
            .iter()
            .filter_map(OnceLock::get)
            .map(|(id, requests)| (id.to_string(), requests.swap(0, Relaxed)))
            .filter(|(_, requests)| *requests > 0);

        Some(Counts {
            requests: self.requests.swap(0, Relaxed),
            producer_ids: self.producer_ids.swap(0, Relaxed),
            throttle_ms: self.throttle_ms.swap(0, Relaxed),
            timed_produce_requests: self.timed_produce_requests.swap(0, Relaxed),
            produce_time_us: self.produce_time_us.swap(0, Relaxed),
            versions: versions.collect(),
            groups: groups.collect(),
            telemetry: self.telemetry.lock().take(),
            writes: take_topics(&self.writes, topic_name),
            reads: take_topics(&self.reads, topic_name),
        })
    }
}

impl Drop for ConnectionCounters {
    fn drop(&mut self) {
        self.node_topic_count
            .fetch_sub(*self.topic_count.get_mut(), Relaxed);
    }
}

impl TopicCounters {
    /// Records a fetch that has the largest lag since the last collection, and counts its
    /// repetitions. The lag of a stuck consumer grows with each new record, so its next fetch
    /// arrives here again.
    #[cold]
    fn record_farthest(&self, (partition, offset): (i32, i64), bytes: u64, lag: u64) {
        self.lag_max.store(lag, Relaxed);

        // When a fetch response reaches its size limit, the remaining partitions get no records.
        // The client then has to request the same offset again, which must not count as a refetch.
        if bytes == 0 {
            return;
        }

        let previous = (
            self.farthest_partition.load(Relaxed),
            self.farthest_offset.load(Relaxed),
        );
        if previous == (partition, offset) {
            self.farthest_fetches.fetch_add(1, Relaxed);
        } else {
            self.farthest_partition.store(partition, Relaxed);
            self.farthest_offset.store(offset, Relaxed);
            self.farthest_fetches.store(1, Relaxed);
        }
    }

    #[inline]
    fn record(&self, bytes: u64, settings: ClientFlags) {
        self.operations.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        self.settings.fetch_or(settings.0, Relaxed);
    }

    /// Returns the counts, without the name of the topic, and resets them.
    fn take(&self) -> TopicCounts {
        TopicCounts {
            topic: None,
            operations: self.operations.swap(0, Relaxed),
            bytes: self.bytes.swap(0, Relaxed),
            records: self.records.swap(0, Relaxed),
            duplicates: self.duplicates.swap(0, Relaxed),
            lag_max: self.lag_max.swap(0, Relaxed),
            farthest: FarthestFetch {
                partition: self.farthest_partition.load(Relaxed),
                offset: self.farthest_offset.load(Relaxed),
                fetches: self.farthest_fetches.swap(0, Relaxed),
            },
            settings: ClientFlags(self.settings.swap(0, Relaxed)),
            errors: std::mem::take(&mut *self.errors.lock()),
        }
    }
}

/// Returns the counts of the topics with activity, and resets them.
fn take_topics(
    tree: &TopicTree,
    topic_name: &dyn Fn(Uuid) -> Option<Arc<str>>,
) -> Vec<TopicCounts> {
    let mut taken = Vec::new();
    let mut unvisited = Vec::from_iter(tree.get());

    while let Some(topic) = unvisited.pop() {
        unvisited.extend(topic.children.iter().filter_map(OnceLock::get));
        let mut counts = topic.take();

        // Checking `operations` alone could lose counts. The counters are updated and reset one by
        // one, so the bytes of a concurrent request may be taken in another collection than its
        // operation.
        let sum = counts.operations + counts.bytes + counts.records + counts.duplicates;
        if sum > 0 || !counts.errors.is_empty() {
            counts.topic = topic_name(topic.id);
            taken.push(counts);
        }
    }

    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(id: Uuid) -> Option<Arc<str>> {
        (!id.is_nil()).then(|| id.as_u128().to_string().into())
    }

    #[test]
    fn topics_above_the_limit_share_counters() {
        let node_topic_count = Arc::new(AtomicUsize::new(0));
        let counters = ConnectionCounters::new(node_topic_count.clone());

        for id in (1..=3000).chain(1..=3000) {
            counters.record_write(Uuid::from_u128(id), 10, 1, ClientFlags::ACKS_ALL);
        }

        let writes = counters.take(&name).unwrap().writes;
        let (named, others): (Vec<_>, Vec<_>) =
            writes.iter().partition(|counts| counts.topic.is_some());
        assert_eq!(named.len(), CONNECTION_TOPICS_MAX);
        assert!(named.iter().all(|counts| counts.bytes == 20));
        assert_eq!((others.len(), others[0].records), (1, 2000));

        assert!(counters.take(&name).is_none());
        drop(counters);
        assert_eq!(node_topic_count.load(Relaxed), 0);
    }

    #[test]
    fn concurrent_collections_lose_nothing() {
        let counters = ConnectionCounters::new(Arc::default());
        let take = || {
            let writes = counters.take(&name).unwrap_or_default().writes;
            writes.iter().map(|counts| counts.bytes).sum::<u64>()
        };
        let write = || {
            for id in 0..20_000 {
                counters.record_write(Uuid::from_u128(id % 50 + 1), 1, 1, ClientFlags::ACKS_ALL);
            }
        };

        let early: u64 = std::thread::scope(|scope| {
            scope.spawn(write);
            scope.spawn(write);
            (0..200).map(|_| take()).sum()
        });
        assert_eq!(early + take(), 40_000);
    }
}
