//! One read pass over the partitions of a fetch, which divides the response size between them.
//!
//! Partitions are read in order, each up to its own limit and the remaining size of the response.
//! The first batch of the first partition with data is always returned completely, even if it
//! exceeds the limits, so that the reader makes progress.
//!
//! If the reader has all records of a partition, it is *at the end*. Later passes of the same fetch
//! keep that result until the partition reports a change.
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

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_replica::purgatory::Registration;
use ottla_replica::remote::RemoteReader;
use ottla_replica::{
    FollowerFetch, NO_EPOCH, NewBatch, Partition, PartitionVersion, PartitionWatcher, ReadBy,
    ReadRequest, ReplicaError,
};
use ottla_storage::{Blocking, ReadBound, ReadError, ReadOptions, ReadResult};
use ottla_wire::messages::FetchPartition;
use ottla_wire::{PartitionKey, TopicKey};
use tokio::time::Instant;

/// Size up to which the records at the end of a log are copied into the response. That needs one
/// system call, and `sendfile` needs three.
const COPIED_PARTITION_BYTES_MAX: usize = 64 << 10;
/// Size of a response above which no more records are copied. A socket accepts about this much at
/// once. The connection releases the copies that it cannot send, so each thread holds those of one
/// response.
const COPIED_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The partitions that a fetch reads, with their latest results.
pub(super) struct ReadPlan {
    pub partitions: Vec<PartitionRead>,
    pub reader: Reader,
    /// Offset at which reads stop: the log end offset, the high watermark or the last stable
    /// offset.
    pub bound: ReadBound,
    /// Whether a replica that is not the leader rejects the read.
    pub leader_only: bool,
    /// Limit for the records of all partitions together.
    pub max_bytes: usize,
    /// Size of the records that ends the wait.
    pub min_bytes: usize,
    /// Receives the changes of the partitions. A fetch that has no session and does not wait needs
    /// none.
    pub watcher: Option<Arc<PartitionWatcher>>,
}

/// A partition of a fetch.
pub(super) struct PartitionRead {
    /// The number with which the partition reports its changes: its slot in the session, or else
    /// its position in the plan.
    pub slot: usize,
    pub request: FetchPartition,
    /// The replica, or the reason why it cannot be read.
    pub replica: Result<Arc<Partition>, ErrorCode>,
    pub result: PartitionResult,

    /// The version of the replica before `result` was read.
    version: PartitionVersion,
    is_at_end: bool,
    /// Set while the replica will report its next change.
    registration: Option<Registration>,
    /// The batch that came with the last change.
    new_batch: Option<Box<NewBatch>>,
    /// Whether the leader has yet to record the fetch offset of a follower.
    is_progress_due: bool,
}

/// Looks up and authorizes the partitions of a fetch.
pub(super) trait FindReplica {
    /// Returns the replica of a partition, or the reason why the client cannot read it.
    fn find(&mut self, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode>;
}

/// Copies topic names, because a reference would keep the whole request or its read buffer in
/// memory. Adjacent partitions of a topic share a copy.
#[derive(Default)]
pub(super) struct NameCopier {
    previous: Option<TopicKey>,
}

impl NameCopier {
    pub fn replace_by_copy(&mut self, topic: &mut TopicKey) {
        let TopicKey::Name(name) = &*topic else {
            return;
        };

        let shared = self.previous.take_if(|previous| previous == topic);
        let copy =
            shared.unwrap_or_else(|| TopicKey::Name(StrBytes::from_string(name.to_string())));
        *topic = self.previous.insert(copy).clone();
    }
}

/// Type of the fetching client.
#[derive(Clone, PartialEq, Eq)]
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
#[derive(Clone, PartialEq, Eq)]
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

/// The summary of one read pass. It accumulates as the partitions are read.
#[derive(Default)]
pub(super) struct ReadPass {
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

impl PartitionRead {
    pub fn new(slot: usize, request: FetchPartition, replicas: &mut impl FindReplica) -> Self {
        Self {
            slot,
            replica: replicas.find(&request.key),
            request,
            result: PartitionResult::new(ReadResult::empty()),
            version: PartitionVersion::default(),
            is_at_end: false,
            registration: None,
            new_batch: None,
            is_progress_due: true,
        }
    }

    /// Makes the next pass read the partition, which has changed during the wait.
    pub fn mark_changed(&mut self, new_batch: Option<Box<NewBatch>>) {
        self.is_at_end = false;
        self.registration = None;
        self.new_batch = new_batch;

        // A follower confirms its fetch offset only at the time of its request.
        self.is_progress_due = false;
    }

    /// Makes the replica report the first change after the last read.
    fn watch(&mut self, watcher: &Arc<PartitionWatcher>) {
        if let (None, Ok(replica)) = (&self.registration, &self.replica) {
            self.registration = Some(replica.watch(watcher, self.slot, self.version));
        }
    }

    /// Returns a registration for the next change if the partition is idle: the reader is at the
    /// end, and is a consumer or an in-sync follower whose offset the leader knows.
    pub fn watch_if_idle(
        &mut self,
        watcher: &Arc<PartitionWatcher>,
        reader: &Reader,
    ) -> Option<Registration> {
        let replica = self.replica.as_ref().ok().filter(|_| self.is_at_end)?;
        if let Reader::Follower { replica_id, .. } = *reader
            && !replica.is_in_sync_at(replica_id, self.request.fetch_offset)
        {
            return None;
        }

        self.watch(watcher);
        self.registration.take()
    }

    /// Returns whether the result is empty because the reader has reached `bound`.
    fn has_reached(&self, bound: ReadBound) -> bool {
        let read = &self.result.read;
        let bound_offset = match bound {
            ReadBound::HighWatermark => read.high_watermark,
            ReadBound::LastStable => read.last_stable_offset,
            ReadBound::LogEnd => read.log_end_offset,
        };

        self.request.fetch_offset >= bound_offset
            && read.records_bytes() == 0
            && self.result.is_accepted()
            && self.result.preferred_replica.is_none()
    }
}

impl ReadPlan {
    pub fn watcher(&mut self) -> &Arc<PartitionWatcher> {
        self.watcher
            .get_or_insert_with(|| PartitionWatcher::new(self.bound))
    }

    /// Reads the partitions in which the reader is not at the end. If one would block, the others
    /// are still read, so that the progress of a follower in them does not wait for a disk.
    pub fn read(&mut self, blocking: Blocking) -> ReadPass {
        let mut pass = ReadPass::default();

        // The list is moved out, so that its entries can change while the options are borrowed.
        let mut partitions = std::mem::take(&mut self.partitions);
        for read in partitions.iter_mut().filter(|read| !read.is_at_end) {
            read.result = match &read.replica {
                Ok(replica) => {
                    read.version = replica.version();
                    let new_batch = read.new_batch.take();
                    let new_batch = new_batch
                        .as_deref()
                        .filter(|new| new.partition == replica.id());
                    let request = self.request(&read.request, pass.bytes, new_batch, blocking);
                    pass.read_partition(&self.reader, replica, request)
                }
                Err(error) => PartitionResult::failed(*error),
            };

            read.is_at_end = read.has_reached(self.bound);
            pass.add(&read.result);
        }

        self.partitions = partitions;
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

        // With a higher minimum, each pass of the wait would copy the same records again.
        if self.min_bytes <= 1 {
            let unused_bytes = COPIED_RESPONSE_BYTES_MAX.saturating_sub(used_bytes);
            options.copy_bytes_max = unused_bytes.min(COPIED_PARTITION_BYTES_MAX);
        }

        ReadRequest {
            options,
            current_leader_epoch: partition.current_leader_epoch.max(NO_EPOCH),
            last_fetched_epoch: partition.last_fetched_epoch.max(NO_EPOCH),
            leader_only: self.leader_only,
        }
    }

    /// Removes the references to the request of a full fetch, before a wait.
    pub fn release_request(&mut self) {
        let mut names = NameCopier::default();
        for read in &mut self.partitions {
            names.replace_by_copy(&mut read.request.key.topic);
        }
    }

    /// Releases the records of the last pass, which may be in memory. Another pass must follow.
    pub fn discard_records(&mut self) {
        for read in self.partitions.iter_mut().filter(|read| !read.is_at_end) {
            read.result.read = ReadResult::empty();
        }
    }

    /// Makes all partitions report the first change after their last read.
    pub fn watch(&mut self) {
        let watcher = self.watcher().clone();
        for read in &mut self.partitions {
            read.watch(&watcher);
        }
    }

    /// Records the fetch offsets of a follower that `pass` has accepted. This may raise the high
    /// watermark; as in Kafka, the results keep the previous one. If the leader rejects the update,
    /// for example because of a stale broker epoch, the error replaces the result of the partition.
    ///
    /// A fetch records each partition only once, because the update also sets the time of the
    /// follower's last fetch.
    pub fn record_follower_progress(&mut self, pass: &mut ReadPass) {
        let Reader::Follower {
            replica_id,
            broker_epoch,
        } = self.reader
        else {
            return;
        };

        for read in &mut self.partitions {
            let replica = match &read.replica {
                Ok(replica) if read.is_progress_due && read.result.is_accepted() => replica,
                _ => continue,
            };

            let fetch = FollowerFetch {
                replica_id,
                broker_epoch,
                offset: read.request.fetch_offset,
                log_start_offset: read.request.log_start_offset,
            };
            let leader_end = read.result.read.log_end_offset;
            let leader_epoch = read.request.current_leader_epoch.max(NO_EPOCH);

            match replica.follower_fetched(&fetch, leader_end, leader_epoch) {
                Ok(()) => read.is_progress_due = false,
                Err(error) => {
                    pass.bytes -= read.result.read.records_bytes();
                    pass.must_respond = true;
                    read.result = PartitionResult::failed(error.code());
                    read.is_at_end = false;
                }
            }
        }
    }

    /// Updates the metrics for a response.
    pub fn record_metrics(&self) {
        let read_by = match self.reader {
            Reader::Consumer { .. } => ReadBy::Consumer,
            Reader::Follower { .. } | Reader::Repair => ReadBy::Follower,
        };

        for read in &self.partitions {
            let Ok(replica) = &read.replica else { continue };

            let bytes = read.result.read.records_bytes();
            replica.traffic().fetched(read_by, bytes, read.result.error);
            if read_by == ReadBy::Follower {
                replica.record_sent(bytes);
            }
        }
    }
}

impl ReadPass {
    /// Returns false if no partition has an error, without searching the results. A failed download
    /// sets `awaits_remote`, and every other error sets `must_respond`.
    pub fn may_have_errors(&self) -> bool {
        self.must_respond || self.awaits_remote
    }

    /// Includes the result of the next partition in the sizes and in `must_respond`.
    fn add(&mut self, result: &PartitionResult) {
        self.must_respond |= self.ends_wait(result);

        self.bytes += result.read.records_bytes();
        if let Some(records) = &result.read.downloaded {
            self.remote_bytes += records.len();
        }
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
                error.log_failed_read();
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
        result.read.in_memory = None;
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
