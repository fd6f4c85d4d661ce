//! Reads the partitions of a share fetch: finds the available records of the group and acquires
//! them for the member.
//!
//! A `Plan` holds the partitions and limits of one request. Each attempt has two steps:
//!
//! 1. `Plan::read` finds the available batches without acquiring them, and returns them as a
//!    `ReadPass`.
//! 2. `Plan::acquire` acquires the records if the pass has found enough data, or if the request
//!    cannot wait any longer.
//!
//! The steps are separate so that a request holds no acquisition locks while it waits for
//! `min_bytes`. Another member can therefore acquire the records between the two steps. The attempt
//! is then repeated.
//!
//! A *share partition* is the delivery state of one group in one partition. It determines which
//! records are available.

use std::sync::Arc;

use ottla_base::{Clock, ErrorCode, TopicIdPartition};
use ottla_metadata::Image;
use ottla_replica::Partition;
use ottla_replica::share::{
    AcquireRequest, SharePartition, ShareRead, ShareSettings, UnacquiredBatches,
};
use ottla_storage::Blocking;
use ottla_tasks::spawn_blocking;
use ottla_wire::messages::share_fetch::ShareFetchRequest;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::sessions::Member;
use super::share_fetch_response::FetchedShare;
use crate::Ctx;
use crate::authorizer::{Operation, Resource};
use crate::data::partition_lookup;

/// Acquire mode in which the member receives whole batches, even beyond its record limit.
pub const BATCH_OPTIMIZED: i8 = 0;
/// Acquire mode in which the limit counts records and not batches.
pub const RECORD_LIMIT: i8 = 1;

/// Limits of the request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    min_bytes: usize,
    max_bytes: usize,
    max_records: i64,
    /// Number of records that the member prefers in one acquired range.
    batch_size: i64,
    /// Whether `max_records` is a strict limit, even within a batch.
    counts_records: bool,
    /// Session epoch. It determines with which partition the fetch starts, so that no partition is
    /// always the last one.
    epoch: i32,
}

impl Limits {
    pub fn of(ctx: &Ctx, request: &ShareFetchRequest) -> Self {
        let bytes = |number| usize::try_from(number).unwrap_or(0);
        // The broker's `fetch.max.bytes` and the client's quota also limit the response.
        let max_bytes = bytes(request.max_bytes)
            .min(ctx.node.fetch.bytes_max())
            .min(ctx.fetched_bytes_max());

        Self {
            // A minimum above the maximum could never be reached.
            min_bytes: bytes(request.min_bytes).min(max_bytes),
            max_bytes,
            max_records: request.max_records.into(),
            batch_size: request.batch_size.into(),
            counts_records: request.share_acquire_mode == RECORD_LIMIT,
            epoch: request.share_session_epoch,
        }
    }

    /// Returns whether the limits allow no records at all.
    fn is_empty(&self) -> bool {
        self.max_records <= 0 || self.max_bytes == 0
    }
}

/// Partitions to read. They are resolved only once, because a waiting fetch reads them repeatedly.
#[derive(Default)]
pub struct Plan {
    member_id: Arc<str>,
    limits: Limits,
    targets: Vec<Target>,
}

/// A partition of the session, or the reason why the member cannot read it.
struct Target {
    id: TopicIdPartition,
    share: Result<Arc<SharePartition>, ErrorCode>,
}

/// Where the read of a partition starts.
enum Position<'a> {
    At {
        share: &'a SharePartition,
        offset: i64,
    },
    /// See [`PartitionRead::Skipped`].
    Skipped,
    Failed(ErrorCode),
}

impl Target {
    /// Returns whether the member could read the partition when the request arrived.
    fn was_readable(&self) -> bool {
        self.share.is_ok()
    }

    fn position(&self, settings: &ShareSettings) -> Position<'_> {
        let share = match &self.share {
            Ok(share) => share,
            Err(error) => return Position::Failed(*error),
        };
        match share.next_read_offset(settings) {
            Ok(Some(offset)) => Position::At { share, offset },
            Ok(None) => Position::Skipped,
            Err(error) => Position::Failed(error),
        }
    }
}

/// Result of reading all partitions once, without acquiring records.
pub struct ReadPass {
    /// One entry for each target of the plan, in the same order.
    reads: Vec<PartitionRead>,
    /// True if there is enough data, or if the response must not wait.
    is_enough: bool,
}

/// Result of reading one partition.
enum PartitionRead {
    /// No records can be acquired at the moment, for example because the share partition is loading
    /// or has reached its limit of record locks. The response leaves the partition out.
    Skipped,
    Batches(UnacquiredBatches),
    /// The log has no data for the group.
    Empty,
    Failed(ErrorCode),
}

impl PartitionRead {
    fn is_unavailable(&self) -> bool {
        match self {
            // A failed download from remote storage has this error. After an immediate response,
            // the member would retry at once and get the same error.
            Self::Failed(ErrorCode::UnknownServerError) => false,
            Self::Failed(_) => true,
            Self::Skipped | Self::Batches(_) | Self::Empty => false,
        }
    }

    /// Returns whether the read has stopped at the end of a segment although later segments have
    /// data. Waiting would then not add any.
    fn has_more(&self) -> bool {
        matches!(self, Self::Batches(batches) if batches.has_more)
    }
}

/// Result of an attempt to acquire records.
pub enum Acquisition {
    /// The response can be sent with these partitions.
    Done(Vec<(TopicIdPartition, FetchedShare)>),
    /// There is not enough data yet.
    TooLittle,
    /// There was enough data, but other members have acquired the records in the meantime.
    TakenByOthers,
}

impl Plan {
    /// Authorizes and resolves the partitions of the session.
    pub fn new(
        ctx: &Ctx,
        member: &Member,
        settings: &ShareSettings,
        limits: &Limits,
        mut partitions: Vec<TopicIdPartition>,
    ) -> Self {
        // The first partitions can use up the limits, so each request of a session starts with a
        // different one. A negative epoch closes the session and fetches nothing.
        if let Ok(epoch) = usize::try_from(limits.epoch)
            && !partitions.is_empty()
        {
            let first = epoch % partitions.len();
            partitions.rotate_left(first);
        }

        let image = ctx.image();
        let shares = &ctx.node.shares.partitions;
        let mut targets = Vec::new();
        for id in partitions {
            let share = match readable(ctx, &image, id) {
                // A request that asks for no records only reports the errors.
                Ok(_) if limits.is_empty() => continue,
                Ok(partition) => shares.get_or_load(&member.group_id, &partition, settings),
                Err(error) => Err(error),
            };
            targets.push(Target { id, share });
        }

        Self {
            member_id: member.member_id.clone(),
            limits: *limits,
            targets,
        }
    }

    /// Reads the available records of all partitions. The maximum response size is divided evenly
    /// among the readable partitions. Returns `None` if blocking is forbidden and data is not in
    /// memory.
    pub fn read(&self, settings: &ShareSettings, blocking: Blocking) -> Option<ReadPass> {
        // Find all read offsets first, because the size limit of each read depends on the number of
        // readable partitions.
        let positions: Vec<_> = self
            .targets
            .iter()
            .map(|target| target.position(settings))
            .collect();
        let readable_count = positions
            .iter()
            .filter(|position| matches!(position, Position::At { .. }))
            .count();
        let partition_bytes_max = self.limits.max_bytes / readable_count.max(1);

        let mut reads = Vec::with_capacity(positions.len());
        let mut total_bytes = 0;
        for position in positions {
            let options = ShareRead {
                max_bytes: partition_bytes_max,
                // The first batch of the response may exceed the limit. Otherwise a large batch
                // would never be delivered.
                min_one_batch: total_bytes == 0,
                records_max: self.limits.max_records,
                response_bytes: total_bytes,
                blocking,
            };
            let read = read_partition(position, options, settings)?;
            if let PartitionRead::Batches(batches) = &read {
                total_bytes += batches.len_bytes();
            }
            reads.push(read);
        }

        // Without a readable partition the request waits even if `min_bytes` is 0, because the
        // member would otherwise poll in a tight loop.
        let has_min_bytes = readable_count > 0 && total_bytes >= self.limits.min_bytes;
        let is_enough = has_min_bytes
            || reads.iter().any(PartitionRead::has_more)
            || self.needs_immediate_response(&reads);
        Some(ReadPass { reads, is_enough })
    }

    /// Returns whether an error needs an immediate response. That is the case if a partition has
    /// become unavailable since the request arrived, or if all were unavailable from the start.
    /// Other errors are returned when the wait ends; otherwise a member without permission for one
    /// of its topics would retry in a tight loop.
    fn needs_immediate_response(&self, reads: &[PartitionRead]) -> bool {
        let were_all_unreadable = !self.targets.iter().any(Target::was_readable);
        let has_become_unavailable = self
            .targets
            .iter()
            .zip(reads)
            .any(|(target, read)| target.was_readable() && read.is_unavailable());

        were_all_unreadable || has_become_unavailable
    }

    /// Acquires the available records for the member. `is_last_attempt` is true if the request must
    /// not wait any longer.
    pub fn acquire(
        &self,
        pass: ReadPass,
        settings: &ShareSettings,
        now_ms: i64,
        is_last_attempt: bool,
    ) -> Acquisition {
        if !pass.is_enough && !is_last_attempt {
            return Acquisition::TooLittle;
        }

        let has_found_records = pass
            .reads
            .iter()
            .any(|read| matches!(read, PartitionRead::Batches(_)));
        let fetched = self.acquire_partitions(pass.reads, settings, now_ms);
        let has_results = fetched.iter().any(|(_, partition)| {
            partition.records_bytes() > 0 || partition.error != ErrorCode::None
        });

        // If other members were faster, try again while there is time, instead of sending an empty
        // response.
        let is_taken_by_others = has_found_records && !has_results;
        if is_taken_by_others && !is_last_attempt {
            Acquisition::TakenByOthers
        } else {
            Acquisition::Done(fetched)
        }
    }

    /// Acquires the batches of one partition after another, until the record limit is used up.
    fn acquire_partitions(
        &self,
        reads: Vec<PartitionRead>,
        settings: &ShareSettings,
        now_ms: i64,
    ) -> Vec<(TopicIdPartition, FetchedShare)> {
        let mut request = AcquireRequest {
            member: self.member_id.clone(),
            records_max: self.limits.max_records,
            batch_size: self.limits.batch_size,
            counts_records: self.limits.counts_records,
            now_ms,
        };
        let mut fetched = Vec::with_capacity(self.targets.len());

        for (target, read) in self.targets.iter().zip(reads) {
            let index = target.id.partition;
            let partition = match (&target.share, read) {
                (_, PartitionRead::Skipped) => continue,
                (_, PartitionRead::Failed(error)) => FetchedShare::failed(index, error),
                (Ok(share), PartitionRead::Batches(batches)) if request.records_max > 0 => {
                    let acquired = batches.acquire(share, &request, settings);
                    if let Some(acquired) = &acquired {
                        request.records_max -= acquired.count();
                    }
                    FetchedShare::new(index, acquired)
                }
                // The partition has no data, or earlier partitions have used up the record limit.
                _ => FetchedShare::new(index, None),
            };
            fetched.push((target.id, partition));
        }

        fetched
    }

    /// Waits until there is enough data, an error occurs, or the deadline passes.
    pub async fn wait(
        self: &Arc<Self>,
        settings: &ShareSettings,
        clock: &Arc<dyn Clock>,
        deadline: Instant,
    ) -> Vec<(TopicIdPartition, FetchedShare)> {
        // Register before the first read, so that no change between a read and the wait is missed.
        let changed = Arc::new(Notify::new());
        let _registrations: Vec<_> = self
            .targets
            .iter()
            .filter_map(|target| target.share.as_ref().ok())
            .map(|share| share.register(&changed))
            .collect();

        loop {
            let is_last_attempt = Instant::now() >= deadline;
            let pass = self.read_or_offload(*settings).await;
            match self.acquire(pass, settings, clock.monotonic_ms(), is_last_attempt) {
                Acquisition::Done(fetched) => return fetched,
                // More records may already be available, so read again without waiting for a
                // change.
                Acquisition::TakenByOthers => yield_now().await,
                Acquisition::TooLittle => {
                    // After the timeout, the next attempt is the last one.
                    let _ = timeout_at(deadline, changed.notified()).await;
                }
            }
        }
    }

    /// Reads the partitions, on a blocking thread if disk I/O is needed.
    async fn read_or_offload(self: &Arc<Self>, settings: ShareSettings) -> ReadPass {
        if let Some(pass) = self.read(&settings, Blocking::Forbidden) {
            return pass;
        }

        let plan = Arc::clone(self);
        let task = spawn_blocking(move || plan.read(&settings, Blocking::Allowed));
        if let Ok(Some(pass)) = task.await {
            return pass;
        }

        // The blocking task did not complete, so all partitions fail.
        let failures = self
            .targets
            .iter()
            .map(|_| PartitionRead::Failed(ErrorCode::UnknownServerError));
        ReadPass {
            reads: failures.collect(),
            is_enough: true,
        }
    }
}

/// Reads one partition. Returns `None` if blocking is forbidden and the data is not in memory.
fn read_partition(
    position: Position<'_>,
    options: ShareRead,
    settings: &ShareSettings,
) -> Option<PartitionRead> {
    let result = match position {
        Position::At { share, offset } => share.read(offset, options, settings),
        Position::Skipped => return Some(PartitionRead::Skipped),
        Position::Failed(error) => return Some(PartitionRead::Failed(error)),
    };

    match result {
        Ok(Some(batches)) => Some(PartitionRead::Batches(batches)),
        Ok(None) => Some(PartitionRead::Empty),
        Err(error) if error.would_block() => None,
        Err(error) => {
            error.log_failed_read();
            Some(PartitionRead::Failed(error.code()))
        }
    }
}

/// Returns the local replica, or the reason why the client cannot read it.
fn readable(ctx: &Ctx, image: &Image, id: TopicIdPartition) -> Result<Arc<Partition>, ErrorCode> {
    let topic = image
        .topics
        .by_id(id.topic_id)
        .ok_or(ErrorCode::UnknownTopicId)?;
    if !ctx.authorize(Operation::Read, Resource::Topic, &topic.name) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }

    partition_lookup::of_topic(ctx, topic, id.partition)
}
