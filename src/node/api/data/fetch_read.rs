//! One read pass over the partitions of a fetch, which divides the response size between them.
//!
//! Partitions are read in order, each up to its own limit and the remaining size of the response. The first batch of
//! the first partition with data is always returned completely, even if it exceeds the limits, so that the reader makes
//! progress.
//!
//! A read changes no replication state. [`ReadPlan::record_follower_progress`] does that, with the results of a read.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_replica::remote::RemoteReader;
use ottla_replica::{FollowerFetch, NO_EPOCH, NewBatch, Partition, ReadBy, ReadRequest, ReplicaError};
use ottla_storage::{Blocking, ReadBound, ReadError, ReadOptions, ReadResult};
use ottla_wire::messages::FetchPartition;
use tokio::time::Instant;

/// Partitions to read. They are looked up only once, because a waiting fetch reads them repeatedly.
pub(super) struct ReadPlan {
    pub partitions: Arc<Vec<FetchPartition>>,
    /// Replica of each partition, or the reason why it cannot be read.
    pub replicas: Vec<Result<Arc<Partition>, ErrorCode>>,
    pub reader: Reader,
    pub bound: ReadBound,
    pub leader_only: bool,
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

    /// Returns whether the read has accepted the fetch offset: the epochs match, and the offset is within the log.
    pub fn is_accepted(&self) -> bool {
        self.error == ErrorCode::None && self.read.diverging_epoch.is_none()
    }
}

/// Result of one read pass, with an entry for each partition of the plan.
pub(super) struct FetchRead {
    pub partitions: Vec<PartitionResult>,
    pub bytes: usize,
    /// The part of `bytes` that is from remote storage.
    remote_bytes: usize,
    /// True if the response must not wait: because of an error, a diverging log, or data in an older segment, which no
    /// longer grows.
    pub must_respond: bool,
    /// Blocking was forbidden and the data of a partition is not in memory. The pass must be repeated for the response.
    pub would_block: bool,
    /// A partition waits for remote storage. If its last download has failed, the error is returned only when the wait ends, because
    /// consumers repeat the request without a backoff.
    pub awaits_remote: bool,
    /// When the throttle permits a move of the balancer that this pass has skipped.
    pub paused_until: Option<Instant>,
}

impl FetchRead {
    /// Returns the positions of the partitions whose fetch offsets were not accepted.
    pub fn unaccepted(&self) -> Vec<usize> {
        let results = self.partitions.iter().enumerate();
        let unaccepted = results.filter(|(_, result)| !result.is_accepted());
        unaccepted.map(|(position, _)| position).collect()
    }
}

impl ReadPlan {
    /// Reads all partitions. `new_batch` is the batch that was passed to the reader when it was woken. If a partition
    /// would block, the others are still read, so that the progress of a follower in them does not wait for a disk.
    pub fn read(&self, new_batch: Option<&NewBatch>, blocking: Blocking) -> FetchRead {
        let mut read = FetchRead {
            partitions: Vec::with_capacity(self.partitions.len()),
            bytes: 0,
            remote_bytes: 0,
            must_respond: false,
            would_block: false,
            awaits_remote: false,
            paused_until: None,
        };
        for (partition, replica) in self.partitions.iter().zip(&self.replicas) {
            let result = match replica {
                Ok(replica) => match self.read_one(partition, replica, &mut read, new_batch, blocking) {
                    Ok(result) => result,
                    Err(error) => {
                        read.would_block |= error.would_block();
                        PartitionResult::failed(error.code())
                    }
                },
                Err(error) => PartitionResult::failed(*error),
            };
            let is_deferred = read.awaits_remote && result.error == ErrorCode::UnknownServerError;
            read.must_respond |= !(result.is_accepted() || is_deferred)
                || result.read.has_more
                || result.preferred_replica.is_some();
            read.bytes += result.read.records_bytes();
            read.remote_bytes += result.read.downloaded.as_ref().map_or(0, |records| records.len());
            read.partitions.push(result);
        }
        read
    }

    /// Records the fetch offsets of a follower for the partitions at `positions` that `read` has accepted. This may raise
    /// the high watermark; as in Kafka, `read` keeps the previous one. If the leader rejects the update, for example
    /// because of a stale broker epoch, the error replaces the result of the partition.
    ///
    /// A request must record each partition only once, because the update also sets the time of the follower's last fetch.
    pub fn record_follower_progress(&self, read: &mut FetchRead, positions: impl IntoIterator<Item = usize>) {
        let Reader::Follower {
            replica_id,
            broker_epoch,
        } = self.reader
        else {
            return;
        };
        for position in positions {
            let result = &mut read.partitions[position];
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
            if let Err(error) =
                replica.follower_fetched(&fetch, leader_end, partition.current_leader_epoch.max(NO_EPOCH))
            {
                read.bytes -= result.read.records_bytes();
                read.must_respond = true;
                *result = PartitionResult::failed(error.code());
            }
        }
    }

    /// Updates the metrics for a response.
    pub fn record_metrics(&self, read: &FetchRead) {
        let by = match self.reader {
            Reader::Consumer { .. } => ReadBy::Consumer,
            Reader::Follower { .. } | Reader::Repair => ReadBy::Follower,
        };
        for (replica, result) in self.replicas.iter().zip(&read.partitions) {
            if let Ok(replica) = replica {
                let bytes = result.read.records_bytes();
                replica.traffic().fetched(by, bytes, result.error);
                if by == ReadBy::Follower {
                    replica.record_sent(bytes);
                }
            }
        }
    }

    /// Returns a result with the same error for all partitions, for a read pass that failed.
    pub fn failed(&self, error: ErrorCode) -> FetchRead {
        FetchRead {
            partitions: vec![PartitionResult::failed(error); self.partitions.len()],
            bytes: 0,
            remote_bytes: 0,
            must_respond: true,
            would_block: false,
            awaits_remote: false,
            paused_until: None,
        }
    }

    /// Reads a partition. `read` contains the partitions before it.
    fn read_one(
        &self,
        partition: &FetchPartition,
        replica: &Arc<Partition>,
        read: &mut FetchRead,
        new_batch: Option<&NewBatch>,
        blocking: Blocking,
    ) -> Result<PartitionResult, ReplicaError> {
        let partition_bytes = usize::try_from(partition.max_bytes).unwrap_or(0);
        let max_bytes = partition_bytes.min(self.max_bytes.saturating_sub(read.bytes));
        let mut options = ReadOptions::new(partition.fetch_offset, max_bytes, self.bound);
        options.min_one_batch = read.bytes == 0;
        options.blocking = blocking;
        options.new_batch = new_batch
            .filter(|new| new.partition == replica.id())
            .map(|new| &new.batch);
        if let Reader::Follower { replica_id, .. } = self.reader {
            let paused_until = replica.move_paused_until(replica_id);
            if paused_until.is_some() || replica.is_follower_throttled(replica_id) {
                read.paused_until = read.paused_until.or(paused_until);
                options.max_bytes = 0;
                options.min_one_batch = false;
            }
        }
        let request = ReadRequest {
            options,
            current_leader_epoch: partition.current_leader_epoch.max(NO_EPOCH),
            last_fetched_epoch: partition.last_fetched_epoch.max(NO_EPOCH),
            leader_only: self.leader_only,
        };
        let found = match self.reader {
            Reader::Consumer { .. } => replica.read_or_wait(&request),
            Reader::Follower { .. } | Reader::Repair => replica.read(&request),
        };
        if let Reader::Follower { replica_id, .. } = self.reader
            && let Err(error) = replica.check_replica(replica_id)
        {
            replica.check_leader(request.current_leader_epoch)?;
            return Err(if request.current_leader_epoch == NO_EPOCH {
                ReplicaError::NotLeader
            } else {
                error
            });
        }
        let mut result = match found {
            Ok(found) => PartitionResult::new(found),
            Err(ReplicaError::Read(ReadError::Tiered)) => self.read_remote(replica, &options, read)?,
            Err(error) if matches!(self.reader, Reader::Repair) => return missing_for_repair(error),
            Err(error) => return Err(error),
        };
        if result.read.first_batch_too_large && max_bytes > 0 {
            result.read.aborted = None;
        }
        if let Reader::Consumer {
            location: Some(Location { rack, listener }),
        } = &self.reader
        {
            result.preferred_replica = replica.preferred_replica(rack, listener, partition.fetch_offset);
            if result.preferred_replica.is_some() {
                (result.read.slice, result.read.new_batch, result.read.downloaded) = (None, None, None);
            }
        }

        Ok(result)
    }

    /// Reads an offset that is only in remote storage.
    #[cold]
    fn read_remote(
        &self,
        replica: &Arc<Partition>,
        options: &ReadOptions<'_>,
        read: &mut FetchRead,
    ) -> Result<PartitionResult, ReplicaError> {
        let without_records = |error| PartitionResult {
            error,
            ..PartitionResult::new(replica.log().empty_result(options))
        };
        if matches!(self.reader, Reader::Follower { .. }) {
            return Ok(without_records(ErrorCode::OffsetMovedToTieredStorage));
        }
        let reader = RemoteReader {
            response_bytes: read.remote_bytes,
            records_max: None,
        };
        let found = replica.read_remote(options, reader);
        read.awaits_remote |= matches!(found, Err(ReplicaError::RemotePending | ReplicaError::Remote(_)));
        match found {
            // For a repair, a response without records or with another error would mean that this replica does not have them.
            Err(ReplicaError::RemotePending) if !self.reader.is_broker() => {
                Ok(without_records(ErrorCode::None))
            }
            Err(ReplicaError::Remote(_)) if self.reader.is_broker() => Err(ReplicaError::RemotePending),
            Err(error) if matches!(self.reader, Reader::Repair) => missing_for_repair(error),
            found => found.map(PartitionResult::new),
        }
    }
}

/// Adds the next offset that this replica may have to an error, in the place of the log start offset. The repair would otherwise
/// have to request each offset of a damaged range.
#[cold]
fn missing_for_repair(error: ReplicaError) -> Result<PartitionResult, ReplicaError> {
    let next_offset = match &error {
        ReplicaError::Read(error) => error.next_readable_offset(),
        _ => None,
    };
    let mut result = PartitionResult::failed(error.code());
    result.read.log_start_offset = next_offset.ok_or(error)?;
    Ok(result)
}

#[cfg(test)]
#[path = "fetch_read_tests.rs"]
mod tests;
