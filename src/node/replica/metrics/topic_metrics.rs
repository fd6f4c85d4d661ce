//! Traffic counters of a partition on this node, equivalent to Kafka's BrokerTopicMetrics.
//!
//! Updating them costs one or two additions per request. Records are not counted at all: their
//! number is calculated from the offsets when the metrics are read. The average rates are updated
//! after each MiB and when they are read, so idle partitions cost nothing.
//!
//! The average rates cover about 15 minutes. They are for the *balancer*, which reassigns replicas
//! to even out the load. Followers also estimate the rate of the producers, so that a partition
//! does not appear idle after a leader change.

use std::iter::Sum;
use std::ops::{AddAssign, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use ottla_base::{Clock, ErrorCode};
use parking_lot::Mutex;

use crate::metrics::traffic_average::{ClientBytes, TrafficAverage, TrafficRates};

/// A request updates the average only if it takes a counter past a multiple of this size.
///
/// The bytes since the previous update are treated as evenly spread over time, because their real
/// times are not recorded. This changes an average over 15 minutes by at most 1 KiB/s.
const AVERAGE_STEP_BYTES: u64 = 1 << 20;
/// Value of `leader_end` until the first append from the current leader.
const UNKNOWN_OFFSET: i64 = -1;

/// Counters of one partition since it was assigned to this node.
pub struct TrafficCounters {
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    bytes_rejected: AtomicU64,
    produce_requests: AtomicU64,
    failed_produce_requests: AtomicU64,
    fetch_requests: AtomicU64,
    failed_fetch_requests: AtomicU64,

    replication_bytes_in: AtomicU64,
    replication_bytes_out: AtomicU64,
    /// Bytes that producers have written to other leaders while this node followed them.
    followed_bytes_in: AtomicU64,
    /// Highest offset that the current leader is known to have reached.
    leader_end: AtomicI64,

    leader_traffic: Mutex<LeaderTraffic>,
    /// Locked after `leader_traffic`.
    average: Mutex<TrafficAverage>,
    clock: Arc<dyn Clock>,
}

/// Number of records received as the leader. Only leaders receive records from producers, so each
/// leadership counts from the log end offset at its start.
#[derive(Debug, Default)]
struct LeaderTraffic {
    /// Records of the leaderships that have ended.
    earlier_records: u64,
    /// Log end offset at the start of the current leadership, or `None` if this node is not the
    /// leader.
    since_offset: Option<i64>,
}

/// Snapshot of [`TrafficCounters`], for one partition or as a total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounts {
    pub messages_in: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Size of the batches that were rejected with MESSAGE_TOO_LARGE.
    pub bytes_rejected: u64,
    pub produce_requests: u64,
    pub failed_produce_requests: u64,
    pub fetch_requests: u64,
    pub failed_fetch_requests: u64,
    pub replication_bytes_in: u64,
    pub replication_bytes_out: u64,
}

/// Recipient of fetched data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBy {
    Consumer,
    Follower,
}

fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}

/// Adds bytes to a counter from which the average is computed. Returns whether the counter has
/// passed a multiple of [`AVERAGE_STEP_BYTES`].
fn add_averaged(counter: &AtomicU64, bytes: u64) -> bool {
    let previous_total = counter.fetch_add(bytes, Ordering::Relaxed);
    let bytes_since_step = previous_total % AVERAGE_STEP_BYTES + bytes;
    bytes_since_step >= AVERAGE_STEP_BYTES
}

impl TrafficCounters {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            bytes_rejected: AtomicU64::new(0),
            produce_requests: AtomicU64::new(0),
            failed_produce_requests: AtomicU64::new(0),
            fetch_requests: AtomicU64::new(0),
            failed_fetch_requests: AtomicU64::new(0),
            replication_bytes_in: AtomicU64::new(0),
            replication_bytes_out: AtomicU64::new(0),
            followed_bytes_in: AtomicU64::new(0),
            leader_end: AtomicI64::new(UNKNOWN_OFFSET),
            leader_traffic: Mutex::default(),
            average: Mutex::new(TrafficAverage::new(clock.monotonic_ms())),
            clock,
        }
    }

    /// Starts counting at this offset when the node becomes the leader. Has no effect if it already
    /// is the leader.
    pub(crate) fn lead(&self, log_end: i64) {
        // The average counts consumers only for the time as the leader, so it must be up to date
        // before the role changes.
        self.refresh_average();
        self.leader_traffic
            .lock()
            .since_offset
            .get_or_insert(log_end);
    }

    /// Stops counting when the node is no longer the leader. Must be called before the log is
    /// truncated.
    pub(crate) fn resign(&self, log_end: i64) {
        // As in `lead`, attribute the time so far to the role that ends.
        self.refresh_average();

        let mut leader_traffic = self.leader_traffic.lock();
        leader_traffic.earlier_records = leader_traffic.count(log_end);
        leader_traffic.since_offset = None;
    }

    /// Returns the number of offsets by which a follower with this log end offset was behind its
    /// leader at its last append.
    pub fn follower_lag(&self, log_end: i64) -> i64 {
        let leader_end = self.leader_end.load(Ordering::Relaxed);
        leader_end.saturating_sub(log_end).max(0)
    }

    /// Forgets the offsets of the previous leader.
    pub(crate) fn follow(&self) {
        self.leader_end.store(UNKNOWN_OFFSET, Ordering::Relaxed);
    }

    /// Counts an append as the leader. Its bytes count only if it has succeeded.
    pub(crate) fn produced(&self, bytes: usize, error: Option<ErrorCode>) {
        add(&self.produce_requests, 1);

        match error {
            None => self.add_produced(&self.bytes_in, bytes as u64),
            Some(error) => self.record_failure(&self.failed_produce_requests, error),
        }
    }

    /// Counts a batch that was rejected before the append.
    pub fn refused(&self, bytes: usize, error: ErrorCode) {
        // As in Kafka, only oversized batches count as rejected bytes.
        if error == ErrorCode::MessageTooLarge {
            add(&self.bytes_rejected, bytes);
        }
        self.produced(0, Some(error));
    }

    /// Counts a fetch response with this number of bytes from the partition.
    pub fn fetched(&self, by: ReadBy, bytes: usize, error: ErrorCode) {
        add(&self.fetch_requests, 1);

        if bytes > 0 {
            match by {
                ReadBy::Consumer => self.consumed(bytes),
                ReadBy::Follower => add(&self.replication_bytes_out, bytes),
            }
        }

        if error != ErrorCode::None {
            self.record_failure(&self.failed_fetch_requests, error);
        }
    }

    /// Counts bytes that were sent to a consumer or a share group member. Kafka has a separate
    /// counter for share fetches, but counts their bytes together with other fetches.
    pub fn consumed(&self, bytes: usize) {
        let consumed = bytes as u64;
        let is_update_due = add_averaged(&self.bytes_out, consumed);
        if is_update_due {
            self.update_average(ClientBytes {
                produced: 0,
                consumed,
            });
        }
    }

    /// Counts an append as a follower.
    ///
    /// `offsets` are the appended offsets, and `high_watermark` is that of the leader.
    ///
    /// A follower that is catching up appends old records, which say nothing about the current rate
    /// of the producers. The produced bytes are therefore estimated: the offsets by which the
    /// leader has grown since the previous append, times the average size of the appended records.
    /// For an in-sync follower, this equals `bytes`.
    pub(crate) fn replicated(&self, bytes: usize, offsets: Range<i64>, high_watermark: i64) {
        add(&self.replication_bytes_in, bytes);

        let produced_offsets = self.advance_leader_end(&offsets, high_watermark);
        let appended_offsets = offsets.end.saturating_sub(offsets.start).max(1);
        let ratio = produced_offsets as f64 / appended_offsets as f64;

        // The conversion to `u32` saturates, which limits the estimate to 4 GiB per append.
        let produced_bytes = (bytes as f64 * ratio).round() as u32;
        self.add_produced(&self.followed_bytes_in, u64::from(produced_bytes));
    }

    /// Updates `leader_end` after an append as a follower. Returns the number of offsets by which
    /// the log of the leader has grown since the previous append.
    fn advance_leader_end(&self, appended: &Range<i64>, high_watermark: i64) -> i64 {
        // The leader has at least the records that it has sent, and those below its high watermark.
        let leader_end = appended.end.max(high_watermark);
        let previous_end = self.leader_end.fetch_max(leader_end, Ordering::Relaxed);

        let is_first_append = previous_end == UNKNOWN_OFFSET;
        if is_first_append {
            // Without an earlier value, only the records above the high watermark count as new.
            let first_new_offset = appended.start.max(high_watermark);
            return leader_end.saturating_sub(first_new_offset);
        }
        leader_end.saturating_sub(previous_end)
    }

    /// Adds bytes of producers to `counter`, and updates the average if that is due.
    fn add_produced(&self, counter: &AtomicU64, produced: u64) {
        let is_update_due = add_averaged(counter, produced);
        if is_update_due {
            self.update_average(ClientBytes {
                produced,
                consumed: 0,
            });
        }
    }

    /// Returns the bytes that producers have written, to this node or to a leader that it followed.
    fn produced_bytes(&self) -> u64 {
        let followed = self.followed_bytes_in.load(Ordering::Relaxed);
        self.bytes_in.load(Ordering::Relaxed).wrapping_add(followed)
    }

    /// Returns the average traffic of clients.
    pub fn rates(&self) -> TrafficRates {
        self.refresh_average();
        self.average.lock().rates()
    }

    /// Brings the average up to date outside of a request.
    fn refresh_average(&self) {
        self.update_average(ClientBytes::default());
    }

    /// Adds the growth of the counters to the average. `latest` is the part that the current
    /// request has added.
    #[cold]
    fn update_average(&self, latest: ClientBytes) {
        let leader_traffic = self.leader_traffic.lock();
        let mut average = self.average.lock();

        let totals = ClientBytes {
            produced: self.produced_bytes(),
            consumed: self.bytes_out.load(Ordering::Relaxed),
        };
        let was_leader = leader_traffic.since_offset.is_some();
        average.update(totals, latest, was_leader, self.clock.monotonic_ms());
    }

    /// Counts a failed request. Errors that are part of normal cluster operation, or that the
    /// client detects itself, are not failures.
    fn record_failure(&self, counter: &AtomicU64, error: ErrorCode) {
        let is_expected = matches!(
            error,
            ErrorCode::UnknownTopicOrPartition
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::OffsetOutOfRange
                | ErrorCode::MessageTooLarge
                | ErrorCode::RecordListTooLarge
                | ErrorCode::CorruptMessage
                | ErrorCode::KafkaStorageError
        );

        if !is_expected {
            add(counter, 1);
        }
    }

    pub(crate) fn counts(&self, log_end: i64) -> TrafficCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        TrafficCounts {
            messages_in: self.leader_traffic.lock().count(log_end),
            bytes_in: read(&self.bytes_in),
            bytes_out: read(&self.bytes_out),
            bytes_rejected: read(&self.bytes_rejected),
            produce_requests: read(&self.produce_requests),
            failed_produce_requests: read(&self.failed_produce_requests),
            fetch_requests: read(&self.fetch_requests),
            failed_fetch_requests: read(&self.failed_fetch_requests),
            replication_bytes_in: read(&self.replication_bytes_in),
            replication_bytes_out: read(&self.replication_bytes_out),
        }
    }
}

impl LeaderTraffic {
    /// Returns the records of all leaderships, including the current one.
    fn count(&self, log_end: i64) -> u64 {
        let Some(since_offset) = self.since_offset else {
            return self.earlier_records;
        };

        let current_records = log_end.saturating_sub(since_offset);
        self.earlier_records + u64::try_from(current_records).unwrap_or(0)
    }
}

impl AddAssign for TrafficCounts {
    fn add_assign(&mut self, more: Self) {
        self.messages_in += more.messages_in;
        self.bytes_in += more.bytes_in;
        self.bytes_out += more.bytes_out;
        self.bytes_rejected += more.bytes_rejected;
        self.produce_requests += more.produce_requests;
        self.failed_produce_requests += more.failed_produce_requests;
        self.fetch_requests += more.fetch_requests;
        self.failed_fetch_requests += more.failed_fetch_requests;
        self.replication_bytes_in += more.replication_bytes_in;
        self.replication_bytes_out += more.replication_bytes_out;
    }
}

impl Sum for TrafficCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        let mut total = Self::default();
        for partition_counts in counts {
            total += partition_counts;
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;
    use std::sync::atomic::AtomicBool;

    use ottla_base::ManualClock;
    use ottla_metadata::records::PartitionChangeRecord;
    use ottla_storage::AppendOrigin;
    use ottla_storage::disk::{Disk, DiskOp, Faults};

    use super::*;
    use crate::Acks;
    use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};

    #[test]
    fn only_records_received_as_leader_are_counted() {
        let mut node = TestNode::new(1);
        node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
        let led = node.partition(0);
        let append = |records| {
            let appended =
                led.append_blocking(batch(records), AppendOrigin::Client, Acks::Leader, 0);
            appended.map(|_| ()).map_err(|error| error.code())
        };

        append(10).unwrap();
        assert_eq!(led.traffic_counts().messages_in, 10);

        node.lead_by(2);
        assert_eq!(append(1), Err(ErrorCode::NotLeaderOrFollower));
        assert_eq!(led.traffic_counts().messages_in, 10);

        node.lead_by(NODE_ID);
        append(5).unwrap();

        // A new epoch with the same leader does not restart the count.
        node.change(PartitionChangeRecord {
            leader: NODE_ID,
            ..PartitionChangeRecord::default()
        });
        append(1).unwrap();

        let counts = led.traffic_counts();
        let bytes: usize = [10, 5, 1]
            .map(|records| batch(records).size_bytes())
            .iter()
            .sum();
        assert_eq!(
            counts,
            TrafficCounts {
                messages_in: 16,
                bytes_in: bytes as u64,
                produce_requests: 4,
                ..TrafficCounts::default()
            }
        );

        assert_eq!(node.manager.all_and_deleted().1, TrafficCounts::default());
        node.delete_topic(TOPIC_ID);
        let (left, deleted) = node.manager.all_and_deleted();
        assert_eq!((left.len(), deleted), (0, counts));
    }

    #[test]
    fn counters_survive_a_failed_disk() {
        #[derive(Default)]
        struct Broken(AtomicBool);

        impl Faults for Broken {
            fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
                if self.0.load(Ordering::Relaxed) {
                    Err(io::Error::other("broken"))
                } else {
                    Ok(())
                }
            }
        }

        let faults = Arc::new(Broken::default());
        let mut node = TestNode::on(1, |path| Disk::with_faults(path, faults.clone()));
        node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
        let led = node.partition(0);
        let append = || led.append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0);

        append().unwrap();
        faults.0.store(true, Ordering::Relaxed);
        assert!(append().is_err());
        node.lead_by(2);

        let (left, deleted) = node.manager.all_and_deleted();
        let left: TrafficCounts = left
            .iter()
            .map(|partition| partition.traffic_counts())
            .sum();
        assert_eq!(left.messages_in + deleted.messages_in, 10);
    }

    #[test]
    fn a_new_leader_knows_the_write_rate_but_does_not_count_the_records_that_it_has_copied() {
        let clock = Arc::new(ManualClock::default());
        let traffic = TrafficCounters::new(clock.clone());

        // Records have 100 bytes. Producers write 1,000 per second, and the follower copies 11,000
        // until it has caught up.
        let mut own_end = 0;
        let mut leader_end = 1_000_000;
        traffic.replicated(100, own_end..1, leader_end);

        for second in 1..=200 {
            clock.advance(1000);
            leader_end += 1000;
            let offsets = own_end..leader_end.min(own_end + 11_000);
            let high_watermark = if second > 100 { own_end } else { leader_end };
            own_end = offsets.end;
            traffic.replicated(100 * offsets.clone().count(), offsets, high_watermark);
            assert!(
                traffic.rates().produced_bytes_per_s.abs_diff(100_000) < 100,
                "{second}"
            );
        }

        traffic.lead(own_end);
        assert!(traffic.rates().consumed_bytes_per_s.abs_diff(100_000) < 100);
    }

    #[test]
    fn old_traffic_decays_although_the_rates_were_never_read() {
        let clock = Arc::new(ManualClock::default());
        let traffic = TrafficCounters::new(clock.clone());
        traffic.lead(0);
        traffic.produced(1 << 30, None);
        traffic.consumed(1 << 30);

        clock.advance(86_400_000);
        assert_eq!(traffic.rates(), TrafficRates::default());
    }

    #[test]
    fn expected_errors_are_not_counted_as_failures() {
        let traffic = TrafficCounters::new(Arc::new(ManualClock::default()));
        for error in [ErrorCode::NotLeaderOrFollower, ErrorCode::InvalidRecord] {
            traffic.refused(100, error);
        }

        traffic.fetched(ReadBy::Consumer, 7, ErrorCode::None);
        traffic.fetched(ReadBy::Follower, 5, ErrorCode::None);
        traffic.fetched(ReadBy::Consumer, 0, ErrorCode::OffsetOutOfRange);
        traffic.fetched(ReadBy::Consumer, 0, ErrorCode::UnknownServerError);

        let expected = TrafficCounts {
            produce_requests: 2,
            failed_produce_requests: 1,
            bytes_out: 7,
            replication_bytes_out: 5,
            fetch_requests: 4,
            failed_fetch_requests: 1,
            ..TrafficCounts::default()
        };
        assert_eq!(traffic.counts(0), expected);
    }
}
