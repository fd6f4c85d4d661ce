//! One read pass over the partitions of a fetch, which divides the response size between them.
//!
//! Partitions are read in order, each up to its own limit and the remaining size of the response.
//! The first batch of the first partition with data is always returned completely, even if it
//! exceeds the limits, so that the reader makes progress.
//!
//! A pass changes no replication state. [`ReadPlan::record_follower_progress`] does that, with the
//! results of a pass.
//!
//! Besides consumers and followers, Ottla has a third kind of reader. A *repair* is a broker that
//! has found damaged records in its log, and fetches them again from another replica.
//!
//! Requests use -1 (`NO_EPOCH`) for a leader epoch that the client does not know. `.max(NO_EPOCH)`
//! gives all other negative epochs the same meaning.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_replica::remote::RemoteReader;
use ottla_replica::{
    FollowerFetch, NO_EPOCH, NewBatch, Partition, ReadBy, ReadRequest, ReplicaError,
};
use ottla_storage::{Blocking, ReadBound, ReadError, ReadOptions, ReadResult};
use ottla_wire::messages::FetchPartition;
use tokio::time::Instant;

/// Partitions to read. They are looked up only once, because a waiting fetch reads them repeatedly.
pub(super) struct ReadPlan {
    pub partitions: Arc<Vec<FetchPartition>>,
    /// Replica of each partition, or the reason why it cannot be read.
    pub replicas: Vec<Result<Arc<Partition>, ErrorCode>>,
    pub reader: Reader,
    /// Offset at which reads stop: the log end offset, the high watermark or the last stable
    /// offset.
    pub bound: ReadBound,
    /// Whether a replica that is not the leader rejects the read.
    pub leader_only: bool,
    /// Limit for the records of all partitions together.
    pub max_bytes: usize,
}

/// Type of the fetching client.
#[derive(Clone)]
pub(super) enum Reader {
    Consumer {
        /// Set if the consumer may be redirected to a nearby replica (KIP-392).
        location: Option<Location>,
    },
    Follower {
        replica_id: i32,
        broker_epoch: i64,
    },
    /// A replica that repairs its log. It may read from any replica, and is not tracked.
    Repair,
}

/// Rack of a consumer, and the listener to which it is connected.
#[derive(Clone)]
pub(super) struct Location {
    pub rack: String,
    pub listener: String,
}

impl Reader {
    pub fn is_broker(&self) -> bool {
        !matches!(self, Self::Consumer { .. })
    }
}

/// Entry of a partition in a Fetch response.
#[derive(Clone, Debug)]
pub struct PartitionResult {
    pub read: ReadResult,
    pub error: ErrorCode,
    /// Replica from which the consumer should read instead (KIP-392).
    pub preferred_replica: Option<i32>,
    /// Leader id and leader epoch, if the request was sent to the wrong broker.
    pub current_leader: Option<(i32, i32)>,
    /// The fetch session has no changes for this partition, so the response omits it.
    pub is_unchanged: bool,
}

impl PartitionResult {
    pub fn new(read: ReadResult) -> Self {
        Self {
            read,
            error: ErrorCode::None,
            preferred_replica: None,
            current_leader: None,
            is_unchanged: false,
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            ..Self::new(ReadResult::empty())
        }
    }

    /// Returns whether the read has accepted the fetch offset: the epochs match, and the offset is
    /// within the log.
    pub fn is_accepted(&self) -> bool {
        self.error == ErrorCode::None && self.read.diverging_epoch.is_none()
    }
}

/// The results of one read pass, with an entry for each partition of the plan. They accumulate as
/// the partitions are read.
pub(super) struct ReadPass {
    pub partitions: Vec<PartitionResult>,
    /// Size of the records of all partitions.
    pub bytes: usize,
    /// The part of `bytes` that is from remote storage.
    remote_bytes: usize,

    /// True if the response must not wait: because of an error, a diverging log, or data in an
    /// older segment, which no longer grows.
    pub must_respond: bool,
    /// Blocking was forbidden and the data of a partition is not in memory. The pass must be
    /// repeated for the response.
    pub would_block: bool,
    /// A partition waits for a download from remote storage.
    ///
    /// This is also set if the last download has failed. That error does not end the wait, and is
    /// returned only when the wait is over. Consumers repeat a failed fetch without a backoff, so
    /// an immediate error would make them send requests in a tight loop.
    pub awaits_remote: bool,
    /// Set if this pass has withheld records from a follower, because the balancer is moving the
    /// partition and the move has exceeded its rate. The fetch must read again at this time.
    pub paused_until: Option<Instant>,
}

impl ReadPlan {
    /// Reads all partitions. `new_batch` is the batch that was passed to the reader when it was
    /// woken. If a partition would block, the others are still read, so that the progress of a
    /// follower in them does not wait for a disk.
    pub fn read(&self, new_batch: Option<&NewBatch>, blocking: Blocking) -> ReadPass {
        let mut pass = ReadPass::with_capacity(self.partitions.len());

        for (partition, replica) in self.partitions.iter().zip(&self.replicas) {
            let result = match replica {
                Ok(replica) => {
                    let new_batch = new_batch.filter(|new| new.partition == replica.id());
                    let request = self.request(partition, pass.bytes, new_batch, blocking);
                    pass.read_partition(&self.reader, replica, request)
                }
                Err(error) => PartitionResult::failed(*error),
            };
            pass.push(result);
        }

        pass
    }

    /// Returns the parameters for reading a partition. `used_bytes` is the size of the records of
    /// the partitions before it.
    fn request<'a>(
        &self,
        partition: &FetchPartition,
        used_bytes: usize,
        new_batch: Option<&'a NewBatch>,
        blocking: Blocking,
    ) -> ReadRequest<'a> {
        let partition_bytes = usize::try_from(partition.max_bytes).unwrap_or(0);
        let max_bytes = partition_bytes.min(self.max_bytes.saturating_sub(used_bytes));

        let mut options = ReadOptions::new(partition.fetch_offset, max_bytes, self.bound);
        options.min_one_batch = used_bytes == 0;
        options.blocking = blocking;
        options.new_batch = new_batch.map(|new| &new.batch);

        ReadRequest {
            options,
            current_leader_epoch: partition.current_leader_epoch.max(NO_EPOCH),
            last_fetched_epoch: partition.last_fetched_epoch.max(NO_EPOCH),
            leader_only: self.leader_only,
        }
    }

    /// Records the fetch offsets of a follower for the partitions at `positions` that `pass` has
    /// accepted. This may raise the high watermark; as in Kafka, `pass` keeps the previous one. If
    /// the leader rejects the update, for example because of a stale broker epoch, the error
    /// replaces the result of the partition.
    ///
    /// A request must record each partition only once, because the update also sets the time of the
    /// follower's last fetch.
    pub fn record_follower_progress(
        &self,
        pass: &mut ReadPass,
        positions: impl IntoIterator<Item = usize>,
    ) {
        let Reader::Follower {
            replica_id,
            broker_epoch,
        } = self.reader
        else {
            return;
        };

        for position in positions {
            let result = &mut pass.partitions[position];
            let replica = match &self.replicas[position] {
                Ok(replica) if result.is_accepted() => replica,
                _ => continue,
            };

            let partition = &self.partitions[position];
            let fetch = FollowerFetch {
                replica_id,
                broker_epoch,
                offset: partition.fetch_offset,
                log_start_offset: partition.log_start_offset,
            };
            let leader_end = result.read.log_end_offset;
            let leader_epoch = partition.current_leader_epoch.max(NO_EPOCH);

            if let Err(error) = replica.follower_fetched(&fetch, leader_end, leader_epoch) {
                pass.bytes -= result.read.records_bytes();
                pass.must_respond = true;
                *result = PartitionResult::failed(error.code());
            }
        }
    }

    /// Updates the metrics for a response.
    pub fn record_metrics(&self, pass: &ReadPass) {
        let read_by = match self.reader {
            Reader::Consumer { .. } => ReadBy::Consumer,
            Reader::Follower { .. } | Reader::Repair => ReadBy::Follower,
        };

        for (replica, result) in self.replicas.iter().zip(&pass.partitions) {
            let Ok(replica) = replica else { continue };

            let bytes = result.read.records_bytes();
            replica.traffic().fetched(read_by, bytes, result.error);
            if read_by == ReadBy::Follower {
                replica.record_sent(bytes);
            }
        }
    }

    /// Returns a pass in which all partitions have failed with this error.
    pub fn failed(&self, error: ErrorCode) -> ReadPass {
        ReadPass {
            partitions: vec![PartitionResult::failed(error); self.partitions.len()],
            must_respond: true,
            ..ReadPass::with_capacity(0)
        }
    }
}

impl ReadPass {
    fn with_capacity(partition_count: usize) -> Self {
        Self {
            partitions: Vec::with_capacity(partition_count),
            bytes: 0,
            remote_bytes: 0,
            must_respond: false,
            would_block: false,
            awaits_remote: false,
            paused_until: None,
        }
    }

    /// Returns false if no partition has an error, without searching the results. A failed download
    /// sets `awaits_remote`, and every other error sets `must_respond`.
    pub fn may_have_errors(&self) -> bool {
        self.must_respond || self.awaits_remote
    }

    /// Returns the positions of the partitions whose fetch offsets were not accepted.
    pub fn failed_or_diverged_positions(&self) -> Vec<usize> {
        self.partitions
            .iter()
            .enumerate()
            .filter(|(_, result)| !result.is_accepted())
            .map(|(position, _)| position)
            .collect()
    }

    /// Adds the result of the next partition, and includes it in the sizes and in `must_respond`.
    fn push(&mut self, result: PartitionResult) {
        self.must_respond |= self.ends_wait(&result);

        self.bytes += result.read.records_bytes();
        if let Some(records) = &result.read.downloaded {
            self.remote_bytes += records.len();
        }

        self.partitions.push(result);
    }

    /// Returns whether the client must get this result without waiting for more records.
    fn ends_wait(&self, result: &PartitionResult) -> bool {
        if result.read.has_more || result.preferred_replica.is_some() {
            return true;
        }

        // A failed download sets `awaits_remote`, and has the code UNKNOWN_SERVER_ERROR. Unlike
        // other errors, it does not end the wait, because the consumer would retry in a tight loop.
        let is_failed_download =
            self.awaits_remote && result.error == ErrorCode::UnknownServerError;
        !result.is_accepted() && !is_failed_download
    }

    /// Reads a partition. If it has to wait for a disk, a download or a throttle, that is recorded
    /// in this pass.
    fn read_partition(
        &mut self,
        reader: &Reader,
        replica: &Arc<Partition>,
        request: ReadRequest<'_>,
    ) -> PartitionResult {
        let has_room = request.options.max_bytes > 0;
        let outcome = match reader {
            Reader::Consumer { location } => {
                self.read_for_consumer(replica, &request, location.as_ref())
            }
            Reader::Follower { replica_id, .. } => {
                self.read_for_follower(replica, request, *replica_id)
            }
            Reader::Repair => self.read_for_repair(replica, &request),
        };

        let mut result = match outcome {
            Ok(result) => result,
            Err(error) => {
                self.would_block |= error.would_block();
                return PartitionResult::failed(error.code());
            }
        };

        // As in Kafka, the list of aborted transactions is null if the response had room for some
        // bytes of this partition, but not for its first batch.
        if result.read.first_batch_too_large && has_room {
            result.read.aborted = None;
        }

        result
    }

    fn read_for_consumer(
        &mut self,
        replica: &Arc<Partition>,
        request: &ReadRequest<'_>,
        location: Option<&Location>,
    ) -> Result<PartitionResult, ReplicaError> {
        let options = &request.options;

        // While damaged records are being repaired or tiered ones downloaded, a consumer gets an
        // empty result, so its fetch waits.
        let records = match replica.read_or_wait(request) {
            Err(ReplicaError::Read(ReadError::Tiered)) => {
                match self.read_remote(replica, options) {
                    Err(ReplicaError::RemotePending) => replica.log().empty_result(options),
                    remote => remote?,
                }
            }
            local => local?,
        };

        let mut result = PartitionResult::new(records);
        if let Some(location) = location {
            redirect_to_rack(&mut result, replica, location, options.offset);
        }
        Ok(result)
    }

    fn read_for_follower(
        &mut self,
        replica: &Partition,
        mut request: ReadRequest<'_>,
        follower_id: i32,
    ) -> Result<PartitionResult, ReplicaError> {
        // A throttled follower gets no records, but its fetch offset is still checked. There are
        // two throttles: the rate of a replica move by Ottla's balancer, and Kafka's leader
        // replication throttle. Only the first has a known end.
        let paused_until = replica.move_paused_until(follower_id);
        if paused_until.is_some() || replica.is_follower_throttled(follower_id) {
            self.paused_until = self.paused_until.or(paused_until);
            request.options.max_bytes = 0;
            request.options.min_one_batch = false;
        }

        let records = replica.read(&request);
        // A broker that is not a replica is rejected, whatever the result of the read.
        check_follower(replica, follower_id, request.current_leader_epoch)?;

        match records {
            Ok(records) => Ok(PartitionResult::new(records)),
            // Followers do not fetch tiered records. This error makes them skip to the local log.
            Err(ReplicaError::Read(ReadError::Tiered)) => Ok(PartitionResult {
                error: ErrorCode::OffsetMovedToTieredStorage,
                ..PartitionResult::new(replica.log().empty_result(&request.options))
            }),
            Err(error) => Err(error),
        }
    }

    fn read_for_repair(
        &mut self,
        replica: &Arc<Partition>,
        request: &ReadRequest<'_>,
    ) -> Result<PartitionResult, ReplicaError> {
        let mut outcome = replica.read(request);

        if matches!(outcome, Err(ReplicaError::Read(ReadError::Tiered))) {
            outcome = self.read_remote(replica, &request.options);

            // The error of a failed download would tell the repair that this replica does not have
            // the records. They are in remote storage, so the download is reported as pending.
            if matches!(outcome, Err(ReplicaError::Remote(_))) {
                return Err(ReplicaError::RemotePending);
            }
        }

        match outcome {
            Ok(records) => Ok(PartitionResult::new(records)),
            Err(error) => missing_for_repair(error),
        }
    }

    /// Reads an offset that is only in remote storage. Sets `awaits_remote` if its download is
    /// pending or has failed.
    #[cold]
    fn read_remote(
        &mut self,
        replica: &Arc<Partition>,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult, ReplicaError> {
        let reader = RemoteReader {
            response_bytes: self.remote_bytes,
            ..RemoteReader::default()
        };
        let records = replica.read_remote(options, reader);

        self.awaits_remote |= matches!(
            records,
            Err(ReplicaError::RemotePending | ReplicaError::Remote(_))
        );
        records
    }
}

/// Rejects the fetch of a broker that is not a replica of the partition.
fn check_follower(
    replica: &Partition,
    follower_id: i32,
    leader_epoch: i32,
) -> Result<(), ReplicaError> {
    if let Err(not_a_replica) = replica.check_replica(follower_id) {
        // Errors of the leadership and of the leader epoch take precedence.
        replica.check_leader(leader_epoch)?;

        // `not_a_replica` is sent as UNKNOWN_LEADER_EPOCH, which does not suit a request without an
        // epoch.
        if leader_epoch == NO_EPOCH {
            return Err(ReplicaError::NotLeader);
        }
        return Err(not_a_replica);
    }

    Ok(())
}

/// Refers a consumer to a replica in its rack, if there is a suitable one. The consumer then gets
/// no records from this broker (KIP-392).
fn redirect_to_rack(
    result: &mut PartitionResult,
    replica: &Partition,
    location: &Location,
    fetch_offset: i64,
) {
    result.preferred_replica =
        replica.preferred_replica(&location.rack, &location.listener, fetch_offset);

    if result.preferred_replica.is_some() {
        result.read.slice = None;
        result.read.new_batch = None;
        result.read.downloaded = None;
    }
}

/// Returns the result for a repair that has requested records which this replica cannot read.
///
/// If the error names the next offset that may be readable, the result carries that offset in the
/// field of the log start offset. The repair would otherwise have to request each offset of a
/// damaged range. Other errors are returned unchanged.
#[cold]
fn missing_for_repair(error: ReplicaError) -> Result<PartitionResult, ReplicaError> {
    let next_offset = match &error {
        ReplicaError::Read(error) => error.next_readable_offset(),
        _ => None,
    };

    let Some(next_offset) = next_offset else {
        return Err(error);
    };

    let mut result = PartitionResult::failed(error.code());
    result.read.log_start_offset = next_offset;
    Ok(result)
}

#[cfg(test)]
mod tests {
    //! Tests of a read pass.

    use std::os::unix::fs::FileExt;

    use futures::FutureExt;
    use ottla_metadata::Record;
    use ottla_metadata::records::{PartitionChangeRecord, RegisterBrokerRecord};
    use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
    use ottla_replica::{Acks, WaitingReader};
    use ottla_storage::AppendOrigin;
    use ottla_wire::{PartitionKey, TopicKey};

    use super::*;

    /// A node with three partitions. The first is empty, the others contain one batch of ten
    /// records.
    fn node() -> TestNode {
        let mut node = TestNode::new(1);
        let lone = || partition(&[NODE_ID], &[NODE_ID]);
        node.create_topic("t", TOPIC_ID, vec![lone(), lone(), lone()]);

        for index in [1, 2] {
            let partition = node.partition(index);
            partition
                .append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }
        node
    }

    fn plan(node: &TestNode, max_bytes: usize, wants: &[(i32, i64, i32)]) -> ReadPlan {
        let partitions = wants.iter().map(|(index, offset, bytes)| {
            let key = PartitionKey {
                topic: TopicKey::Id(TOPIC_ID),
                index: *index,
            };
            FetchPartition::new(key, *offset, *bytes)
        });

        ReadPlan {
            partitions: Arc::new(partitions.collect()),
            replicas: wants
                .iter()
                .map(|(index, ..)| Ok(node.partition(*index)))
                .collect(),
            reader: Reader::Consumer { location: None },
            bound: ReadBound::HighWatermark,
            leader_only: true,
            max_bytes,
        }
    }

    fn read_blocking(plan: &ReadPlan, new_batch: Option<&NewBatch>) -> ReadPass {
        let read = plan.read(new_batch, Blocking::Allowed);
        assert!(!read.would_block);
        read
    }

    #[test]
    fn bytes_are_dealt_out_in_order() {
        let node = node();
        let whole = batch(10).size_bytes();
        let half = whole as i32 / 2;

        /// Maximum response size; index, offset and limit of each partition; expected bytes of each
        /// partition.
        type Case<'a> = (usize, &'a [(i32, i64, i32)], &'a [usize]);
        let cases: &[Case<'_>] = &[
            (
                1 << 20,
                &[(0, 0, 1 << 20), (1, 0, 1 << 20), (2, 0, 1 << 20)],
                &[0, whole, whole],
            ),
            // The first partition with data returns a complete batch. After it, the limits apply.
            (1, &[(0, 0, 1), (1, 0, 1), (2, 0, 1)], &[0, whole, 0]),
            (1 << 20, &[(1, 0, half), (2, 0, half)], &[whole, 0]),
            (whole + 10, &[(1, 0, 1 << 20), (2, 0, 1 << 20)], &[whole, 0]),
            (
                2 * whole,
                &[(2, 5, 1 << 20), (1, 9, 1 << 20)],
                &[whole, whole],
            ),
            (1 << 20, &[(2, 10, 1 << 20), (1, 10, 1 << 20)], &[0, 0]),
        ];

        for (max_bytes, wants, expected) in cases {
            let read = read_blocking(&plan(&node, *max_bytes, wants), None);
            let bytes: Vec<_> = read
                .partitions
                .iter()
                .map(|result| result.read.records_bytes())
                .collect();
            assert_eq!(&bytes, expected, "{max_bytes} {wants:?}");
            assert_eq!(read.bytes, expected.iter().sum::<usize>());
            assert!(!read.must_respond);
        }
    }

    #[test]
    fn a_read_that_must_not_block_reports_that_a_file_is_not_open() {
        let node = node();
        let plan = plan(&node, 1 << 20, &[(1, 0, 1 << 20), (2, 0, 1 << 20)]);
        let expected = 2 * batch(10).size_bytes();

        node.partition(2).log().release();
        assert!(plan.read(None, Blocking::Forbidden).would_block);

        for blocking in [Blocking::Allowed, Blocking::Forbidden] {
            let read = plan.read(None, blocking);
            assert!(!read.would_block);
            assert_eq!((read.bytes, read.must_respond), (expected, false));
        }
    }

    #[test]
    fn errors_are_returned_immediately_with_other_partitions() {
        let mut node = node();
        node.change(PartitionChangeRecord {
            leader: 2,
            ..PartitionChangeRecord::default()
        });

        let plan = plan(
            &node,
            1 << 20,
            &[(0, 0, 100), (1, 11, 100), (2, 0, 1 << 20)],
        );
        let read = read_blocking(&plan, None);

        let errors: Vec<_> = read
            .partitions
            .iter()
            .map(|partition| partition.error)
            .collect();
        assert_eq!(
            errors,
            [
                ErrorCode::NotLeaderOrFollower,
                ErrorCode::OffsetOutOfRange,
                ErrorCode::None
            ]
        );
        assert!(read.must_respond && read.bytes > 0);
        assert_eq!(read.partitions[1].read.high_watermark, -1);
        assert_eq!(read.partitions[2].read.high_watermark, 10);
    }

    #[test]
    fn a_repair_learns_where_the_damage_and_the_log_end() {
        let node = node();
        let led = node.partition(0);
        for _ in 0..3 {
            led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }
        assert!(node.damage_log(batch(10).size_bytes() as u64 + 30));

        let plan = ReadPlan {
            reader: Reader::Repair,
            bound: ReadBound::LogEnd,
            ..plan(&node, 1 << 20, &[(0, 10, 1 << 20), (1, 11, 1 << 20)])
        };

        let results = read_blocking(&plan, None).partitions.into_iter();
        let found: Vec<_> = results
            .map(|result| (result.error, result.read.log_start_offset))
            .collect();
        assert_eq!(
            found,
            [
                (ErrorCode::CorruptMessage, 20),
                (ErrorCode::OffsetOutOfRange, i64::MAX)
            ]
        );
    }

    #[test]
    fn a_throttled_follower_gets_nothing_for_now_unless_it_is_in_sync() {
        let mut node = TestNode::new(1);
        let led = partition(&[NODE_ID, 2, 3], &[NODE_ID, 2]);
        node.create_topic("t", TOPIC_ID, vec![led]);
        node.set_config("t", "leader.replication.throttled.replicas", "0:1");
        node.set_broker_config("leader.replication.throttled.rate", "100");

        let appended =
            node.partition(0)
                .append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0);
        appended.unwrap();

        let read = |replica_id| {
            let plan = ReadPlan {
                reader: Reader::Follower {
                    replica_id,
                    broker_epoch: -1,
                },
                bound: ReadBound::LogEnd,
                ..plan(&node, 1 << 20, &[(0, 0, 1 << 20)])
            };

            let read = read_blocking(&plan, None);
            plan.record_metrics(&read);
            assert!(!read.must_respond);
            read.bytes > 0
        };

        assert!(read(3), "before anything has been sent");
        assert!(!read(3));
        assert!(read(2));
    }

    /// A leader of two partitions with ten uncommitted records each. Its follower is broker 2 with
    /// broker epoch 200.
    fn leader() -> TestNode {
        let mut node = TestNode::new(1);
        node.apply(&[Record::RegisterBroker(RegisterBrokerRecord {
            broker_id: 2,
            broker_epoch: 200,
            fenced: false,
            ..RegisterBrokerRecord::default()
        })]);

        let led = || partition(&[NODE_ID, 2], &[NODE_ID, 2]);
        node.create_topic("t", TOPIC_ID, vec![led(), led()]);

        for index in [0, 1] {
            let partition = node.partition(index);
            partition
                .append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0)
                .unwrap();
        }
        node
    }

    fn follower_plan(
        node: &TestNode,
        replica_id: i32,
        broker_epoch: i64,
        wants: &[(i32, i64, i32)],
    ) -> ReadPlan {
        ReadPlan {
            reader: Reader::Follower {
                replica_id,
                broker_epoch,
            },
            bound: ReadBound::LogEnd,
            ..plan(node, 1 << 20, wants)
        }
    }

    #[test]
    fn progress_is_recorded_by_its_own_step_and_not_by_a_read() {
        let node = leader();
        let plan = follower_plan(&node, 2, 200, &[(0, 10, 1 << 20)]);

        let mut read = read_blocking(&plan, None);
        assert_eq!(node.partition(0).log().high_watermark(), 0);

        plan.record_follower_progress(&mut read, [0]);
        assert_eq!(node.partition(0).log().high_watermark(), 10);
        assert_eq!(read.partitions[0].read.high_watermark, 0);
        assert_eq!(
            read_blocking(&plan, None).partitions[0].read.high_watermark,
            10
        );
    }

    #[test]
    fn an_invalid_fetch_records_no_progress() {
        let node = leader();

        // Replica id, broker epoch, current leader epoch, last fetched epoch, fetch offset, and the
        // expected error.
        for case in [
            (2, 200, 4, 5, 10, ErrorCode::FencedLeaderEpoch),
            (2, 200, 6, 5, 10, ErrorCode::UnknownLeaderEpoch),
            (2, 200, 5, -1, 11, ErrorCode::OffsetOutOfRange),
            (3, 200, 5, 5, 10, ErrorCode::UnknownLeaderEpoch),
            (2, 199, 5, 5, 5, ErrorCode::NotLeaderOrFollower),
            // The follower's log diverges.
            (2, 200, 5, 5, 11, ErrorCode::None),
        ] {
            let (replica_id, broker_epoch, leader_epoch, last_fetched_epoch, offset, error) = case;
            let mut plan = follower_plan(&node, replica_id, broker_epoch, &[(0, offset, 1 << 20)]);
            let partition = &mut Arc::make_mut(&mut plan.partitions)[0];
            partition.current_leader_epoch = leader_epoch;
            partition.last_fetched_epoch = last_fetched_epoch;

            let mut read = read_blocking(&plan, None);
            plan.record_follower_progress(&mut read, [0]);
            assert_eq!(
                (read.partitions[0].error, read.bytes, read.must_respond),
                (error, 0, true),
                "{case:?}"
            );
            assert_eq!(node.partition(0).log().high_watermark(), 0, "{case:?}");
        }
    }

    #[test]
    fn a_cold_partition_delays_only_its_own_progress() {
        let node = leader();
        let high_watermarks = || [0, 1].map(|index| node.partition(index).log().high_watermark());
        let second =
            node.partition(0)
                .append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0);
        second.unwrap();
        node.partition(0).log().release();

        let plan = follower_plan(&node, 2, 200, &[(0, 10, 1 << 20), (1, 10, 1 << 20)]);
        let mut first = plan.read(None, Blocking::Forbidden);
        plan.record_follower_progress(&mut first, 0..2);
        assert!(first.would_block);

        assert_eq!(high_watermarks(), [0, 10]);
        let unrecorded = first.failed_or_diverged_positions();
        assert_eq!(unrecorded, [0]);

        plan.record_follower_progress(&mut read_blocking(&plan, None), unrecorded);
        assert_eq!(high_watermarks(), [10, 10]);
    }

    #[test]
    fn new_batches_are_sent_from_memory_if_nothing_else_is_requested() {
        let mut node = node();
        let led = node.partition(0);
        let reader = WaitingReader::new(ReadBound::HighWatermark);
        let _registration = led.register_reader(&reader);

        let append = |records| {
            let appended = led.append_blocking(batch(records), AppendOrigin::Client, Acks::All, 0);
            appended.unwrap();
            reader.woken().now_or_never().flatten().unwrap()
        };
        let read = |node: &TestNode, index, offset, max_bytes, new: &NewBatch| {
            let read = read_blocking(
                &plan(node, 1 << 20, &[(index, offset, max_bytes)]),
                Some(new),
            );
            let [partition] = <[_; 1]>::try_from(read.partitions).unwrap();
            partition.read
        };

        let first = append(4);
        let second = append(3);

        let sent = read(&node, 0, 4, 1 << 20, &second);
        let slice = sent.slice.unwrap();
        let in_memory = sent.new_batch.unwrap();
        let mut in_file = vec![0; slice.len];
        slice
            .file
            .read_exact_at(&mut in_file, slice.position)
            .unwrap();
        assert_eq!(
            in_file,
            [&in_memory.header_bytes()[..], &in_memory.body].concat()
        );
        assert_eq!(read(&node, 0, 0, 1, &first).new_batch, Some(first.batch));

        // The new batch is not used: the log contains more than this batch, or the batch belongs to
        // another partition.
        assert!(read(&node, 0, 0, 1 << 20, &second).new_batch.is_none());
        assert!(read(&node, 1, 4, 1 << 20, &second).new_batch.is_none());

        // In a new leader epoch, the batch in memory is not used either, because another leader may
        // have truncated it in the meantime.
        node.change(PartitionChangeRecord {
            leader: NODE_ID,
            ..PartitionChangeRecord::default()
        });
        assert!(led.leader_epoch() > second.batch.header.leader_epoch);
        assert!(read(&node, 0, 4, 1 << 20, &second).new_batch.is_none());
    }

    #[test]
    fn readers_of_committed_data_get_the_list_of_aborted_transactions() {
        let node = node();
        let mut committed = plan(&node, 1 << 20, &[(1, 0, 1 << 20)]);
        assert_eq!(
            read_blocking(&committed, None).partitions[0].read.aborted,
            None
        );

        committed.bound = ReadBound::LastStable;
        assert_eq!(
            read_blocking(&committed, None).partitions[0].read.aborted,
            Some(vec![])
        );
    }
}
