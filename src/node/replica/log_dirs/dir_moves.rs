//! Moves a replica to another log directory of this node while it serves reads and writes.
//!
//! A copy of the log follows the original as a follower replicates its leader. When the copy has
//! almost caught up, appends are blocked for a short time while the remaining records are copied
//! and the copy replaces the original. No new compaction of the original starts during the move.
//!
//! Kafka calls the copy the *future log*. In the code, `future` is the copy and `current` is the
//! original. Cancelling a move closes the copy.
//!
//! The original may be truncated during the move, if this replica is a follower. A log counts its
//! truncations, and the copy starts again whenever that count changes.
//!
//! As in Apache Kafka, the controller assigns the replica to the new directory before the copy
//! replaces the original (KIP-858). After a crash, a start without that directory would otherwise
//! create an empty replica in the old one. A start without the old directory finds the copy, and
//! keeps the replica offline.
//!
//! The `changes` lock of the replica manager is held to start a move, to swap the logs and to
//! delete the copy, so that no metadata delta deletes the partition at the same time.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ids::DIRECTORY_LOST;
use ottla_base::{ErrorCode, FileSlice, TopicPartition, Uuid};
use ottla_storage::batch::AnyBatch;
use ottla_storage::{AppendError, Log, ReadBound, ReadError, ReadOptions, StorageError};
use tokio::time::Instant;

use crate::error::ReplicaError;
use crate::manager::ReplicaManager;
use crate::partition::Partition;

/// Maximum number of bytes per copy step.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of bytes left to copy when appends are blocked.
const LAST_CHUNK_BYTES: usize = 1 << 20;
/// Maximum sleep of a throttled move. Afterwards it checks whether it was cancelled or its limit
/// was raised.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Maximum length of a directory name. While a replica is moved, the name of its new directory is
/// the topic name with the suffix `-<partition>.<32 digits>-future`.
const DIR_NAME_BYTES_MAX: usize = 255;

/// Reason why a replica cannot be moved.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the topic name is too long for a future log directory")]
    NameTooLong,
    #[error("unknown or offline log directory")]
    UnknownDirectory,
    #[error("the log directory is cordoned")]
    Cordoned,
    #[error("this node does not host the partition")]
    NotHosted,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl MoveError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NameTooLong => ErrorCode::InvalidTopicException,
            Self::UnknownDirectory => ErrorCode::KafkaStorageError,
            Self::Cordoned => ErrorCode::InvalidReplicaAssignment,
            // AlterReplicaLogDirs keeps the older error code for compatibility, as in Apache Kafka.
            Self::NotHosted => ErrorCode::ReplicaNotAvailable,
            Self::Replica(error) => error.code(),
        }
    }
}

/// A move that was started and must be carried out with [`Move::run`].
pub struct Move {
    manager: Arc<ReplicaManager>,
    partition: Arc<Partition>,
    /// The copy in the target directory, which Kafka calls the future log.
    future: Arc<Log>,
    /// Truncation count of the original when the copy was started.
    truncations: u64,
}

impl ReplicaManager {
    /// Starts moving a replica to the log directory `dir`. Returns `None` if it is already there or
    /// already moving there. Cancels a move to a different directory. If this node has no such
    /// replica, a later one is created in `dir`.
    pub fn start_move(
        self: &Arc<Self>,
        name: &TopicPartition,
        dir: Uuid,
    ) -> Result<Option<Move>, MoveError> {
        let suffix = format!("-{}.{}-future", name.partition, dir.simple());
        if name.topic.len() + suffix.len() > DIR_NAME_BYTES_MAX {
            return Err(MoveError::NameTooLong);
        }

        let _changes = self.changes.lock();
        let partition = match self.find_by_name(&name.topic, name.partition) {
            Ok(partition) => partition,
            // The lookup returns this error for every partition that is not hosted here.
            Err(ReplicaError::NotLeader) => {
                self.dirs.set_preferred_dir(name, dir);
                return Err(MoveError::NotHosted);
            }
            Err(error) => return Err(error.into()),
        };
        let current = partition.log();

        if let Some(ongoing) = self.dirs.future_log(name) {
            if ongoing.dir_id() == dir {
                return Ok(None);
            }
            self.dirs
                .cancel_future(&ongoing, self.clock.now_ms())
                .map_err(ReplicaError::from)?;
        }

        if current.dir_id() == dir {
            return Ok(None);
        }

        let future = self
            .dirs
            .create_future(&current, dir, self.clock.now_ms())
            .map_err(ReplicaError::from)?;
        Ok(Some(Move {
            manager: self.clone(),
            partition,
            future,
            truncations: current.truncations(),
        }))
    }

    /// Restarts the moves that the previous process did not finish. Must be called once, after the
    /// partitions are loaded.
    pub fn resume_moves(self: &Arc<Self>) -> Vec<Move> {
        let mut moves = Vec::new();
        for (name, dir) in self.dirs.take_interrupted_moves() {
            match self.start_move(&name, dir) {
                Ok(resumed) => moves.extend(resumed),
                Err(error) => {
                    tracing::warn!(partition = %name, %error, "failed to resume replica move");
                }
            }
        }
        moves
    }

    /// Interrupts all moves for a shutdown, and waits for one that is replacing its original. A log
    /// must not enter a directory that is already closed. The next start resumes them. Blocks.
    pub fn interrupt_moves(&self) {
        let _changes = self.changes.lock();
        self.dirs.close_future_logs();
    }

    /// Cancels the move of a partition that was deleted or has failed.
    pub(crate) fn cancel_move(&self, name: &TopicPartition) {
        let Some(future) = self.dirs.future_log(name) else {
            return;
        };

        if let Err(error) = self.dirs.cancel_future(&future, self.clock.now_ms()) {
            tracing::error!(
                partition = %name,
                %error,
                "failed to delete the future log of a cancelled move"
            );
        }
    }
}

impl Partition {
    /// Returns the log directory to which the controller should assign this replica.
    pub(crate) fn dir_to_report(&self) -> Uuid {
        // An offline replica reports its failed directory, so that another leader is elected.
        let next_dir = self.next_dir.lock().filter(|_| !self.is_offline());
        next_dir.unwrap_or_else(|| self.log().dir_id())
    }
}

/// Returns whether a repair may still add records at an offset gap that readers skip.
pub(crate) fn may_fill_gap(log: &Log) -> bool {
    // The order of these reads follows the steps of a repair, so that none is missed.
    !log.suspected_gaps().is_empty()
        || log.missing_segment().is_some()
        || log.has_requested_offsets()
        || log.is_being_rewritten()
}

/// Result of one attempt to copy the log and replace the original.
enum Step {
    Done,
    /// The move was cancelled, or the original was closed.
    Aborted,
    /// The original was truncated or awaits a repair, the copy has not reached its log end, or the
    /// controller has not assigned the new directory yet.
    Again,
}

impl Move {
    pub fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// Returns the target directory of the move.
    pub fn dir_id(&self) -> Uuid {
        self.future.dir_id()
    }

    /// Copies the log and replaces the original. Returns false if the move was cancelled. Blocks
    /// until finished.
    pub fn run(&self) -> Result<bool, ReplicaError> {
        let outcome = self.copy_until_replaced();

        // Report the directory that has the log now. A later move may have set its own target.
        let is_own_target = |dir: &mut Uuid| *dir == self.dir_id();
        self.partition.next_dir.lock().take_if(is_own_target);
        self.manager.cluster.writability_changed.notify_one();
        self.partition.repair_if_damaged();

        match outcome {
            Ok(true) => self.checkpoint(),
            Ok(false) => {}
            Err(_) => self.delete_copy(),
        }
        outcome
    }

    /// Checkpoints the high watermark and the recovery point in the new directory. Missing entries
    /// are safe, so this runs after appends have resumed.
    fn checkpoint(&self) {
        let dirs = &self.manager.dirs;
        if let Some(dir) = dirs.dir(self.dir_id())
            && let Err(error) = dirs.checkpoint(dir)
        {
            tracing::error!(
                partition = %self.partition.name(),
                %error,
                "failed to write the checkpoints after a replica move"
            );
        }
    }

    /// Deletes the partial copy after a failure. Otherwise it would waste disk space, and the next
    /// attempt would mistake it for a move in progress.
    fn delete_copy(&self) {
        let _changes = self.manager.changes.lock();

        // Once the original is closed, the copy is the only remaining log.
        if self.future.is_closed() || self.partition.log().is_closed() {
            return;
        }

        let now_ms = self.manager.clock.now_ms();
        if let Err(error) = self.manager.dirs.cancel_future(&self.future, now_ms) {
            tracing::error!(
                partition = %self.partition.name(),
                %error,
                "failed to delete future log"
            );
        }
    }

    /// Repeats [`Self::copy_and_replace`] until the move ends. Returns false if it was cancelled.
    fn copy_until_replaced(&self) -> Result<bool, ReplicaError> {
        let mut truncations = self.truncations;
        loop {
            let current = self.partition.log();

            // After a truncation, the copy may contain records that the original no longer has.
            if current.truncations() != truncations {
                truncations = current.truncations();
                self.future
                    .truncate_fully_and_start_at(current.log_start_offset())?;
            }

            let local_start = current.local_start_offset();
            let error = match self.copy_and_replace(&current, truncations) {
                Ok(Step::Again) if current.truncations() != truncations => continue,
                // Wait for the controller, or for an append or a repair that closes a gap.
                Ok(Step::Again) => {
                    std::thread::sleep(PAUSE_MAX);
                    continue;
                }
                Ok(Step::Done) => return Ok(true),
                Ok(Step::Aborted) => return Ok(false),
                Err(error) => error,
            };

            // An error is expected if the original was truncated during the attempt.
            if current.truncations() != truncations {
                continue;
            }

            // Retention or DeleteRecords may have advanced the log start offset past the read.
            let lacks_offset = matches!(
                error,
                ReplicaError::Read(ReadError::OffsetOutOfRange { .. } | ReadError::Tiered)
            );
            if lacks_offset && current.local_start_offset() > local_start {
                continue;
            }

            // The move waits for damaged or missing records if the broker expects to get them from
            // another replica or from remote storage.
            if !self.partition.awaits_repair(&error) {
                return Err(error);
            }
            std::thread::sleep(PAUSE_MAX);
        }
    }

    /// Copies most of the log while appends continue, then blocks them to copy the rest and replace
    /// the original. `truncations` is the truncation count of the original for which the copy is
    /// valid.
    fn copy_and_replace(&self, current: &Arc<Log>, truncations: u64) -> Result<Step, ReplicaError> {
        while !self.is_aborted(current) {
            if self.is_almost_copied(current)? {
                return self.replace_original(current, truncations);
            }

            // The rate limit for moves between log directories is exceeded.
            if let Some(until) = self.manager.cluster.throttles.moved.closed_until() {
                let pause = until.saturating_duration_since(Instant::now());
                std::thread::sleep(pause.min(PAUSE_MAX));
                continue;
            }

            let has_copied = self.copy_chunk(current)?;
            if !has_copied {
                return self.replace_original(current, truncations);
            }
        }
        Ok(Step::Aborted)
    }

    /// Returns whether the move was cancelled, or the original was closed.
    fn is_aborted(&self, current: &Log) -> bool {
        self.future.is_closed() || current.is_closed()
    }

    /// Blocks appends, copies the remaining records and replaces the original, unless it was
    /// truncated since it had the count `truncations`.
    fn replace_original(&self, current: &Arc<Log>, truncations: u64) -> Result<Step, ReplicaError> {
        // This check is repeated below. It avoids blocking the appends during a long wait.
        if may_fill_gap(current) {
            return Ok(Step::Again);
        }

        // Flush now, so that less is left to flush while appends are blocked.
        self.future.flush()?;

        let _changes = self.manager.changes.lock();
        if self.is_aborted(current) {
            return Ok(Step::Aborted);
        }
        if !self.request_assignment() {
            return Ok(Step::Again);
        }

        // The move does not wait for this repair, which may need the space of the new directory. If
        // the repair has ended, the check below sees that it has replaced the segments.
        let lacks_segments = current.lacks_compacted_segments();
        self.future.set_lacks_compacted_segments(lacks_segments);

        let is_replaced = self.partition.replace_log(&self.future, || {
            if may_fill_gap(current) || current.truncations() != truncations {
                return Ok(false);
            }
            self.promote_copy(current)
        })?;
        Ok(if is_replaced { Step::Done } else { Step::Again })
    }

    /// Asks the controller to assign the replica to the target directory, unless the metadata has
    /// no directories. Returns whether the copy may replace the original.
    fn request_assignment(&self) -> bool {
        let previous = self.partition.next_dir.lock().replace(self.dir_id());
        if previous != Some(self.dir_id()) {
            self.manager.cluster.writability_changed.notify_one();
        }

        // LOST is also safe: startup does not create such a replica while a directory is offline.
        let has_directories = self
            .manager
            .image()
            .features
            .metadata_version()
            .has_directories();
        let state = self.partition.state().filter(|_| has_directories);
        let assigned = state.and_then(|state| state.directory_of(self.manager.node_id()));
        assigned.is_none_or(|dir| dir == self.dir_id() || dir == DIRECTORY_LOST)
    }

    /// Returns whether the remaining records are few enough to copy while appends are blocked.
    /// Comparing the log sizes would not work, because the copy keeps the records that retention
    /// has removed from the original.
    fn is_almost_copied(&self, current: &Log) -> Result<bool, ReplicaError> {
        // Records before the local start offset were deleted, and need not be copied.
        let from = self
            .future
            .log_end_offset()
            .max(current.local_start_offset());

        // A read stops at the end of its segment, so later segments are counted separately.
        let next = current.read(&ReadOptions::new(from, LAST_CHUNK_BYTES, ReadBound::LogEnd))?;
        let segments = current.segments();
        let later_bytes: u64 = segments
            .iter()
            .filter(|segment| segment.base_offset() > from)
            .map(|segment| segment.size_bytes())
            .sum();

        let remaining_bytes = next.records_bytes() as u64 + later_bytes;
        Ok(remaining_bytes < LAST_CHUNK_BYTES as u64)
    }

    /// Copies the remaining records and swaps the logs. Appends are blocked meanwhile. Returns
    /// false if the copy does not end at the log end offset of the original.
    fn promote_copy(&self, current: &Arc<Log>) -> Result<bool, ReplicaError> {
        let mut has_copied = true;
        while has_copied {
            has_copied = self.copy_chunk(current)?;
        }

        let end = current.log_end_offset();
        if self.future.log_end_offset() != end {
            return Ok(false);
        }

        // The copy learns leader epochs from its batches, so it lacks the latest epoch if that has
        // no records yet.
        if let Some(epoch) = current.latest_epoch() {
            self.future.assign_epoch(epoch, end);
        }
        self.future.raise_high_watermark(current.high_watermark());
        self.future
            .delete_records_before(current.log_start_offset())?;

        self.manager
            .dirs
            .promote_future(&self.future, current, self.manager.clock.now_ms())?;
        // A producer may be waiting for the coordinator to verify its transaction (KIP-890). Its
        // batch will be appended to the copy, which must know of that verification.
        self.future.move_verifications(current);
        Ok(true)
    }

    /// Copies the next batches. Returns false if there are none left.
    fn copy_chunk(&self, current: &Log) -> Result<bool, ReplicaError> {
        // Configuration changes are applied only to the original.
        self.future.set_config(current.config());

        // The read continues at the end of the copy. If the original has no local records there,
        // because the copy is new or retention has overtaken it, the read skips to the first ones.
        let copy_end = self.future.log_end_offset();
        let local_start = current.local_start_offset();
        let read_offset = copy_end.max(local_start);
        let read = current.read(&ReadOptions {
            verify: true,
            ..ReadOptions::new(read_offset, CHUNK_BYTES, ReadBound::LogEnd)
        })?;

        let Some(slice) = read.slice else {
            // The original has no local records to copy, but the copy must still end at the same
            // offset.
            if copy_end < local_start {
                self.restart_copy(current, local_start)?;
            }
            return Ok(false);
        };
        let batches = read_batches(current, &slice)?;

        let is_first_local_chunk = read_offset == local_start;
        if is_first_local_chunk {
            let copy_start = copy_start_offset(&batches, local_start)?;
            if copy_start != copy_end {
                self.restart_copy(current, copy_start)?;
            }
        }

        let now_ms = self.manager.clock.now_ms();
        // The copy takes all batches of the original, whatever their leader epoch.
        let leader_epoch_max = i32::MAX;
        self.future
            .append_as_follower(&batches, leader_epoch_max, now_ms)?;
        self.manager.cluster.throttles.moved.record(batches.len());

        Ok(self.future.log_end_offset() > copy_end)
    }

    /// Empties the copy and lets it start at `offset`.
    ///
    /// If the log start offset is lower, the records in between are only in remote storage. The
    /// copy then keeps that log start offset, and takes the state that results from those records
    /// (the `prefix`) from the original.
    fn restart_copy(&self, current: &Log, offset: i64) -> Result<(), StorageError> {
        let log_start = current.log_start_offset();
        if log_start < offset {
            let prefix = current.prefix_before(offset)?;
            self.future.restart_after(log_start, &prefix)
        } else {
            self.future.truncate_fully_and_start_at(offset)
        }
    }
}

/// Returns the offset at which the copy must start, given the first local `batches` of the
/// original.
///
/// DeleteRecords can leave `local_start` in the middle of a batch. The copy then starts with that
/// whole batch. If compaction has left a gap before the first batch, the copy starts at
/// `local_start`, like the original.
fn copy_start_offset(batches: &[u8], local_start: i64) -> Result<i64, ReplicaError> {
    let first_batch = AnyBatch::parse(batches).map_err(AppendError::Malformed)?;
    Ok(first_batch.first_offset(batches).min(local_start))
}

/// Reads a slice of a segment of `log` into memory.
fn read_batches(log: &Log, slice: &FileSlice) -> Result<Vec<u8>, StorageError> {
    let mut batches = vec![0; slice.len];
    slice
        .file
        .read_exact_at(&mut batches, slice.position)
        .map_err(|source| StorageError::Io {
            action: "read",
            path: log.path(),
            source,
        })?;
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};
    use std::time::Instant;

    use bytes::Bytes;
    use ottla_metadata::records::{FeatureLevelRecord, PartitionChangeRecord};
    use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
    use ottla_storage::disk::{Disk, DiskOp, Faults};
    use ottla_storage::{AppendOrigin, TransactionStart};

    use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
    use crate::{Acks, LeaderData};

    fn lead_in_first_dir(node: &mut TestNode) {
        let mut led = partition(&[NODE_ID], &[NODE_ID]);
        led.directories = vec![node.dirs[0]];
        node.create_topic("t", TOPIC_ID, vec![led]);
    }

    #[test]
    fn throttled_moves_continue() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        for _ in 0..30 {
            led.append_blocking(batch(1000), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }

        let limit = "replica.alter.log.dirs.io.max.bytes.per.second";
        node.set_broker_config(limit, "1000");
        let replica_move = node
            .manager
            .start_move(led.name(), node.dirs[1])
            .unwrap()
            .unwrap();

        std::thread::scope(|scope| {
            let moving = scope.spawn(|| replica_move.run().unwrap());
            std::thread::sleep(2 * super::PAUSE_MAX);
            assert!(!moving.is_finished());
            assert_eq!(led.log().dir_id(), node.dirs[0]);

            node.set_broker_config(limit, "1000000000");
            assert!(moving.join().unwrap());
        });

        assert_eq!(
            (led.log().dir_id(), led.log().log_end_offset()),
            (node.dirs[1], 30_000)
        );
    }

    #[test]
    fn the_copy_gets_the_settings_that_change_during_the_move() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        node.set_config("t", "retention.ms", "-1");
        assert!(replica_move.unwrap().unwrap().run().unwrap());

        assert_eq!(led.log().config().retention_ms, -1);
    }

    #[test]
    fn deleted_records_in_the_copy_do_not_count_as_progress() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        node.set_config("t", "segment.bytes", "1048576");
        let led = node.partition(0);
        while led.log().segments().len() < 7 {
            led.append_blocking(batch(1000), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let replica_move = replica_move.unwrap().unwrap();
        let log = led.log();
        let start = log.segments()[4].base_offset();
        while replica_move.future.log_end_offset() < start {
            replica_move.copy_chunk(&log).unwrap();
        }

        log.delete_records_before(start).unwrap();
        assert_eq!(log.apply_retention(0).unwrap(), 4);
        assert!(!replica_move.is_almost_copied(&log).unwrap());
        assert!(replica_move.run().unwrap());
    }

    #[test]
    fn moves_continue_after_a_restart() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
            .unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        replica_move
            .unwrap()
            .unwrap()
            .copy_chunk(&led.log())
            .unwrap();

        node.restart(node.image.clone());
        let resumed = node.manager.resume_moves();
        assert_eq!(resumed.len(), 1);
        assert!(resumed[0].run().unwrap());
        let log = node.partition(0).log();
        assert_eq!((log.dir_id(), log.log_end_offset()), (node.dirs[1], 10));

        assert!(node.manager.resume_moves().is_empty());
    }

    #[test]
    fn a_moved_log_keeps_its_offsets_after_a_crash() {
        let mut node = TestNode::new(2);
        let mut led = partition(&[NODE_ID, 2], &[NODE_ID]);
        led.directories = vec![node.dirs[0], node.dirs[0]];
        node.create_topic("t", TOPIC_ID, vec![led]);
        let led = node.partition(0);
        led.append_blocking(batch(10), AppendOrigin::Client, Acks::Leader, 0)
            .unwrap();
        led.delete_records_before(5).unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        assert!(replica_move.unwrap().unwrap().run().unwrap());

        // A follower does not raise its high watermark at startup.
        node.lead_by(2);
        node.restart(node.image.clone());
        let log = node.partition(0).log();
        assert_eq!(
            (log.dir_id(), log.log_start_offset(), log.high_watermark()),
            (node.dirs[1], 5, 10)
        );
    }

    #[test]
    fn a_move_fails_at_a_damaged_batch() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        for _ in 0..4 {
            let led = node.partition(0);
            led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }
        assert!(node.damage_log(250));

        let led = node.partition(0);
        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let error = replica_move.unwrap().unwrap().run().unwrap_err();
        assert_eq!(error.code(), ottla_base::ErrorCode::CorruptMessage);

        assert_eq!(
            (led.log().dir_id(), led.log().log_end_offset()),
            (node.dirs[0], 4)
        );
        assert!(node.manager.log_dirs().future_logs().is_empty());
    }

    /// Simulates a full disk in one of the directories while set.
    #[derive(Default)]
    struct Full(AtomicBool);

    impl Faults for Full {
        fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
            let is_log = path.extension().is_some_and(|suffix| suffix == "log");
            if op == DiskOp::Write && is_log && self.0.load(Ordering::SeqCst) {
                Err(std::io::ErrorKind::StorageFull.into())
            } else {
                Ok(())
            }
        }
    }

    #[test]
    fn moves_can_be_repeated_after_a_full_disk() {
        let full = Arc::new(Full::default());
        let mut node = TestNode::on(2, |path| Disk::with_faults(path, full.clone()));
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
            .unwrap();

        full.0.store(true, Ordering::SeqCst);
        let begin = || node.manager.start_move(led.name(), node.dirs[1]).unwrap();
        assert!(begin().unwrap().run().is_err());
        assert!(node.manager.log_dirs().future_logs().is_empty());

        full.0.store(false, Ordering::SeqCst);
        assert!(begin().unwrap().run().unwrap());
        assert_eq!(
            (led.log().dir_id(), led.log().log_end_offset()),
            (node.dirs[1], 10)
        );
    }

    /// A transaction verification may start before the replica is moved, and the verified batch may
    /// be appended after the move.
    #[test]
    fn a_transaction_that_is_being_verified_moves_along() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        let start = TransactionStart {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            raises_epoch: true,
        };
        let guard = led.log().start_verification(&start, 0).unwrap().unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        assert!(replica_move.unwrap().unwrap().run().unwrap());

        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });
        builder.append(0, None, Some(b"x"), &[]);
        let batch = ValidBatch::trusted(&builder.build()).unwrap();
        let origin = AppendOrigin::VerifiedClient(guard);
        led.append_blocking(batch, origin, Acks::All, 0).unwrap();
        assert_eq!(led.log().dir_id(), node.dirs[1]);
    }

    /// After a truncation of the original, the copy starts again at the log start offset.
    #[test]
    fn the_copy_may_start_again_inside_a_batch() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        for _ in 0..2 {
            led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }
        led.log().delete_records_before(5).unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        led.log().truncate_to(10).unwrap();
        assert!(replica_move.unwrap().unwrap().run().unwrap());

        assert_eq!(
            (led.log().log_start_offset(), led.log().log_end_offset()),
            (5, 10)
        );
    }

    #[test]
    fn the_copy_does_not_keep_records_that_a_reconciliation_removes() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        for _ in 0..2 {
            led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let replica_move = replica_move.unwrap().unwrap();
        let original = led.log();
        while replica_move.copy_chunk(&original).unwrap() {}

        led.reconcile(&original, [1, i64::MAX].into_iter(), 0)
            .unwrap();
        let size_bytes = original.size_bytes();
        assert!(size_bytes < replica_move.future.size_bytes());

        assert!(replica_move.run().unwrap());
        assert_eq!(led.log().size_bytes(), size_bytes);
    }

    /// Returns a batch with one record at `offset`, as a follower receives it.
    fn batch_at(offset: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: offset,
            leader_epoch: 5,
            ..BatchOptions::default()
        });
        builder.append(1_000_000, Some(b"key"), Some(b"x"), &[]);
        builder.build().to_vec()
    }

    #[test]
    fn the_copy_gets_the_batches_with_which_a_repair_fills_a_gap() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        node.set_config("t", "cleanup.policy", "compact");
        let led = node.partition(0);
        let original = led.log();
        for bytes in [0, 2].map(batch_at) {
            original.append_as_follower(&bytes, 5, 0).unwrap();
        }

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let replica_move = replica_move.unwrap().unwrap();
        while replica_move.copy_chunk(&original).unwrap() {}

        let mut rewrite = original.rewrite(0..3, 0).unwrap();
        for bytes in [0, 1, 2].map(batch_at) {
            let batch = super::AnyBatch::parse(&bytes).unwrap();
            rewrite.append(&batch, &bytes).unwrap();
        }
        rewrite.finish(false).unwrap();
        let size_bytes = original.size_bytes();
        assert!(size_bytes > replica_move.future.size_bytes());

        assert!(replica_move.run().unwrap());
        assert_eq!(led.log().size_bytes(), size_bytes);
    }

    #[test]
    fn a_move_waits_for_the_repair_of_a_suspected_gap() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        let original = led.log();
        for bytes in [0, 2].map(batch_at) {
            original.append_as_follower(&bytes, 5, 0).unwrap();
        }
        let gap = 1..2;
        original.suspect_offset_gap(gap.clone());

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let replica_move = replica_move.unwrap().unwrap();
        let waits = || {
            let step = replica_move.copy_and_replace(&original, original.truncations());
            matches!(step.unwrap(), super::Step::Again)
        };
        assert!(waits());

        original.clear_suspected_gaps(&[gap]);
        assert!(!waits());
    }

    #[test]
    fn a_move_waits_until_the_controller_has_assigned_the_new_directory() {
        let mut node = TestNode::new(2);
        let version = FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level: 25,
        };
        node.apply(&[version.into()]);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        let [old_dir, new_dir] = [node.dirs[0], node.dirs[1]];
        let assign = |node: &mut TestNode, dir| {
            node.change(PartitionChangeRecord {
                directories: Some(vec![dir]),
                ..PartitionChangeRecord::default()
            });
        };

        for is_cancelled in [true, false] {
            let replica_move = node.manager.start_move(led.name(), new_dir);
            let replica_move = replica_move.unwrap().unwrap();
            let step = replica_move.copy_and_replace(&led.log(), replica_move.truncations);
            assert!(matches!(step.unwrap(), super::Step::Again));
            assert_eq!(node.manager.pending_assignments(), [(led.id(), new_dir)]);

            assign(&mut node, new_dir);
            if is_cancelled {
                node.manager.start_move(led.name(), old_dir).unwrap();
                assert!(!replica_move.run().unwrap());
                assert_eq!(node.manager.pending_assignments(), [(led.id(), old_dir)]);
                assign(&mut node, old_dir);
            } else {
                assert!(replica_move.run().unwrap());
            }
            assert_eq!(node.manager.pending_assignments(), []);
        }
    }

    /// Lets the syncs of directories fail for lack of descriptors, once a path has this suffix.
    struct ExhaustedAfterRename(&'static str, AtomicBool);

    impl Faults for ExhaustedAfterRename {
        fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
            const EMFILE: i32 = 24;
            if op == DiskOp::Rename && path.to_string_lossy().ends_with(self.0) {
                self.1.store(true, Ordering::SeqCst);
            }
            if op == DiskOp::SyncDir && self.1.swap(false, Ordering::SeqCst) {
                return Err(std::io::Error::from_raw_os_error(EMFILE));
            }
            Ok(())
        }
    }

    #[test]
    fn the_copy_survives_a_failure_after_the_original_is_renamed() {
        let faults = Arc::new(ExhaustedAfterRename("/t-0", AtomicBool::new(false)));
        let mut node = TestNode::on(2, |path| Disk::with_faults(path, faults.clone()));
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        led.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0)
            .unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        replica_move.unwrap().unwrap().run().unwrap_err();

        // An operator cancels the move.
        drop(node.manager.start_move(led.name(), node.dirs[0]));
        node.restart(node.image.clone());
        assert_eq!(node.partition(0).log().log_end_offset(), 10);
    }

    #[test]
    fn a_failed_role_change_cancels_the_move() {
        let faults = Arc::new(ExhaustedAfterRename("never", AtomicBool::new(false)));
        let mut node = TestNode::on(2, |path| Disk::with_faults(path, faults.clone()));
        let mut followed = partition(&[2, NODE_ID], &[2, NODE_ID]);
        followed.directories = vec![node.dirs[0]; 2];
        node.create_topic("t", TOPIC_ID, vec![followed]);
        node.set_config("t", "flush.messages", "1");

        let follower = node.partition(0);
        let log = follower.log();
        log.append_as_follower(&batch_at(0), 5, 0).unwrap();
        let replica_move = node.manager.start_move(follower.name(), node.dirs[1]);

        // The retry opens a new partition, but the move still refers to the old one.
        faults.1.store(true, Ordering::SeqCst);
        node.lead_by(NODE_ID);
        assert!(!replica_move.unwrap().unwrap().run().unwrap());
        assert!(!log.is_closed());
    }

    /// Reports the time of each write to the segments of a copy.
    struct CopyWrites(mpsc::Sender<Instant>);

    impl Faults for CopyWrites {
        fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
            let is_log = path.extension().is_some_and(|suffix| suffix == "log");
            if op == DiskOp::Write && is_log && path.to_string_lossy().contains("-future/") {
                self.0.send(Instant::now()).unwrap();
            }
            Ok(())
        }
    }

    /// Asserts only a minimum duration, so a slow machine cannot fail the test.
    #[test]
    fn a_move_pauses_while_the_original_ends_in_an_offset_gap() {
        let (sender, write_times) = mpsc::channel();
        let writes = Arc::new(CopyWrites(sender));
        let mut node = TestNode::on(2, |path| Disk::with_faults(path, writes.clone()));
        lead_in_first_dir(&mut node);
        node.set_config("t", "cleanup.policy", "compact");
        let led = node.partition(0);
        let original = led.log();
        for bytes in [0, 10].map(batch_at) {
            original.append_as_follower(&bytes, 5, 0).unwrap();
        }
        original.truncate_to(5).unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        let replica_move = replica_move.unwrap().unwrap();
        let first_attempt = std::thread::scope(|scope| {
            let moving = scope.spawn(|| replica_move.run().unwrap());

            // The move copies a small log while it blocks appends. This append therefore closes the
            // gap only after the first attempt has failed.
            let first_attempt = write_times.recv().unwrap();
            led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
            assert!(moving.join().unwrap());
            first_attempt
        });

        let last_attempt = write_times.try_iter().last().unwrap();
        assert!(last_attempt - first_attempt >= super::PAUSE_MAX);
        assert_eq!(
            (led.log().dir_id(), led.log().log_end_offset()),
            (node.dirs[1], 6)
        );
    }

    #[test]
    fn an_interrupted_move_replaces_nothing_and_resumes_after_the_restart() {
        let mut node = TestNode::new(2);
        lead_in_first_dir(&mut node);
        let led = node.partition(0);
        led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap();

        let replica_move = node.manager.start_move(led.name(), node.dirs[1]);
        node.manager.interrupt_moves();
        assert!(!replica_move.unwrap().unwrap().run().unwrap());
        assert_eq!(led.log().dir_id(), node.dirs[0]);

        drop(led);
        node.restart(node.image.clone());
        assert_eq!(node.manager.resume_moves().len(), 1);
    }

    #[test]
    fn the_copy_is_truncated_with_the_original() {
        let mut node = TestNode::new(2);
        let mut led = partition(&[NODE_ID, 2], &[NODE_ID, 2]);
        led.directories = vec![node.dirs[0], node.dirs[0]];
        node.create_topic("t", TOPIC_ID, vec![led]);
        let partition = node.partition(0);
        let append = |records| {
            partition
                .append_blocking(batch(records), AppendOrigin::Client, Acks::All, 0)
                .unwrap()
        };
        append(10);
        append(20);

        node.lead_by(2);
        let replica_move = node
            .manager
            .start_move(partition.name(), node.dirs[1])
            .unwrap()
            .unwrap();
        while replica_move.copy_chunk(&partition.log()).unwrap() {}
        assert_eq!(replica_move.future.log_end_offset(), 30);

        let position = partition.fetch_position(2).unwrap();
        partition.truncate_diverging(&position, (5, 10)).unwrap();
        let position = partition.fetch_position(2).unwrap();
        let data = LeaderData {
            high_watermark: 10,
            log_start_offset: 0,
            records: Bytes::new(),
        };
        partition.append_fetched(&position, &data, 0).unwrap();

        assert!(replica_move.run().unwrap());
        assert_eq!(
            (partition.log().dir_id(), partition.log().log_end_offset()),
            (node.dirs[1], 10)
        );
    }
}
