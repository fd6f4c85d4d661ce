//! Leader side of the metadata log: serves whole batches to followers, or the snapshot from which
//! they have to start.
//!
//! Only records that are durable on this node are served, committed or not. The fetch offset of a
//! follower confirms that it has all earlier records, which can then be committed. So no follower
//! has records that this node could lose in a power failure, and no follower ever has to truncate
//! records that it considers committed: Apache Kafka nodes stop when that happens.
//!
//! Unlike Apache Kafka, the leader verifies the batches and snapshots that it serves. It records
//! the offset of any damage in `MetadataLog::served_damage`. The controller thread then writes a
//! new snapshot from its image and advances the log start offset past the damage, so that the
//! follower fetches that snapshot instead (`docs/developing/repair.md`).

use std::cmp;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_base::ErrorCode;
use ottla_metadata::raft::ReplicaKey;
use ottla_storage::{Log, ReadBound, ReadError, ReadOptions};
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use super::batches::BATCH_BYTES_MAX;
use super::followers::{Followers, Progress};
use super::history::first_intact_batch;
use super::snapshot_file::{self, SnapshotId};
use super::store::{MetadataLog, MetadataLogError, ServedDamage, list_snapshots, read_slice};

/// Largest part of a snapshot in a response, whatever size was requested.
const PIECE_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// Fetch request of a follower.
#[derive(Clone, Copy, Debug)]
pub struct FollowerFetch {
    pub leader_epoch: i32,
    /// Log end offset of the follower. `last_epoch` is the epoch of the last record before it.
    pub offset: i64,
    pub last_epoch: i32,
    /// High watermark known to the follower; `i64::MAX` if a new high watermark alone must not
    /// complete the fetch.
    pub high_watermark: i64,
    pub max_bytes: usize,
    /// How long to wait for new data.
    pub wait_max: Duration,
    /// The follower; `None` for a client that only reads.
    pub replica: Option<ReplicaKey>,
}

/// What a follower needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchResult {
    /// Whole batches from the fetch offset on; empty if the follower has all durable records.
    Records(Bytes),
    /// The follower's log diverges: the last common epoch, and the offset at which it ended in the
    /// leader's log.
    Diverging { epoch: i32, end_offset: i64 },
    /// The requested offset has been deleted from the log; the follower needs this snapshot.
    Snapshot(SnapshotId),
}

/// Response to a [`FollowerFetch`].
#[derive(Clone, Debug)]
pub struct BatchRange {
    pub high_watermark: i64,
    pub log_start_offset: i64,
    pub result: FetchResult,
}

/// Part of a snapshot, not aligned to batches.
#[derive(Clone, Debug)]
pub struct Piece {
    /// Size of the whole snapshot.
    pub size_bytes: i64,
    pub bytes: Bytes,
}

/// Offsets up to which the log can be served.
#[derive(Clone, Copy, Debug)]
struct ReadLimits {
    /// Records before this offset are durable and may be served.
    durable_end: i64,
    /// Records before this offset are committed. -1 until this leader has committed a record,
    /// because its predecessor may have reported a higher value.
    high_watermark: i64,
    /// The leadership has ended. Another leader may have written records after the committed ones.
    is_over: bool,
    /// See [`LeaderLog::lead_until`].
    leads_until: Option<Instant>,
}

impl ReadLimits {
    /// Returns whether followers have to look for another leader.
    fn is_leaderless(&self) -> bool {
        let has_timed_out = self
            .leads_until
            .is_some_and(|until| until <= Instant::now());
        self.is_over || has_timed_out
    }
}

/// Called with the log end offset that a follower reports; `None` for a follower that is still
/// fetching a snapshot.
pub type Confirmations = Box<dyn Fn(ReplicaKey, Option<i64>) + Send + Sync>;

/// The log during one leader epoch.
pub struct LeaderLog {
    log: Arc<Log>,
    dir: PathBuf,
    damage: Arc<ServedDamage>,
    epoch: i32,
    limits: watch::Sender<ReadLimits>,
    followers: Mutex<Followers>,
    confirmations: Confirmations,
}

impl LeaderLog {
    pub fn new(log: &MetadataLog, epoch: i32, confirmations: Confirmations) -> Self {
        Self {
            log: Arc::clone(log.log()),
            dir: log.dir().to_owned(),
            damage: Arc::clone(&log.served_damage),
            epoch,
            limits: watch::Sender::new(ReadLimits {
                durable_end: 0,
                high_watermark: -1,
                is_over: false,
                leads_until: None,
            }),
            followers: Mutex::default(),
            confirmations,
        }
    }

    /// Sets the durable end and the high watermark. Both are set together, so that waiting fetches
    /// are woken only once.
    pub fn advance(&self, durable_end: i64, high_watermark: Option<i64>) {
        // Neither offset may decrease. An unknown high watermark is -1, and so leaves the stored
        // one unchanged.
        self.limits.send_if_modified(|limits| {
            let before = *limits;
            limits.durable_end = before.durable_end.max(durable_end);
            limits.high_watermark = before.high_watermark.max(high_watermark.unwrap_or(-1));
            limits.durable_end != before.durable_end
                || limits.high_watermark != before.high_watermark
        });
    }

    /// Sets the time at which the leader resigns unless a majority of the voters fetches before it;
    /// `None` if there is no other voter.
    ///
    /// The controller thread moves this time forward as long as it runs. If it hangs, for example
    /// in an fsync, fetches are refused from then on. Otherwise the followers would never time out,
    /// and would not elect a leader that can write.
    pub fn lead_until(&self, until: Option<Instant>) {
        // Pending fetches have their own timeout and need not be woken.
        self.limits.send_if_modified(|limits| {
            limits.leads_until = until;
            false
        });
    }

    /// Ends the leadership; no more records are served. Must be called before the log changes.
    pub fn end(&self) {
        self.limits.send_modify(|limits| limits.is_over = true);
    }

    /// Returns whether the log has any followers.
    pub fn is_followed(&self, now_ms: i64) -> bool {
        !self.followers.lock().retain_active(now_ms).is_empty()
    }

    /// Returns the progress of the voters and observers that have fetched recently.
    pub fn followers(&self, now_ms: i64) -> Vec<(ReplicaKey, Progress)> {
        let mut followers = self.followers.lock();
        followers
            .retain_active(now_ms)
            .iter()
            .map(|(key, progress)| (*key, *progress))
            .collect()
    }

    /// Records the progress of a follower. Clients that only read have no id.
    pub fn record_follower(&self, key: ReplicaKey, offset: i64, now_ms: i64) {
        if key.id >= 0 {
            let leader_end = self.limits.borrow().durable_end;
            self.followers
                .lock()
                .record_fetch(key, offset, leader_end, now_ms);
        }
    }

    /// Returns the next records as soon as there are any, or when the wait time has expired.
    pub async fn fetch(self: &Arc<Self>, request: FollowerFetch) -> Result<BatchRange, ErrorCode> {
        self.check_epoch(request.leader_epoch)?;
        // `wait_for` below also checks the current limits, so records that arrive during the first
        // read are not missed.
        let mut limits = self.limits.subscribe();
        let response = self.respond_on_blocking_pool(request).await?;

        // The fetch offset confirms the earlier records only if the follower's log does not
        // diverge.
        if matches!(response.result, FetchResult::Records(_))
            && let Some(replica) = request.replica
        {
            (self.confirmations)(replica, Some(request.offset));
        }

        let is_empty =
            matches!(&response.result, FetchResult::Records(records) if records.is_empty());
        if !is_empty || response.high_watermark > request.high_watermark {
            return Ok(response);
        }

        let completes_fetch = |limits: &ReadLimits| {
            limits.durable_end > request.offset
                || limits.high_watermark > request.high_watermark
                || limits.is_over
        };
        let has_changed = timeout(request.wait_max, limits.wait_for(completes_fetch))
            .await
            .is_ok();
        if has_changed {
            return self.respond_on_blocking_pool(request).await;
        }

        // The leadership may have timed out during the wait.
        self.check_epoch(request.leader_epoch)?;
        Ok(response)
    }

    /// Records that a follower is fetching a snapshot and has no log yet.
    pub fn record_snapshot_fetch(&self, key: ReplicaKey) {
        if key.id >= 0 {
            (self.confirmations)(key, None);
        }
    }

    /// Returns the part of a snapshot that begins at `position`.
    pub async fn snapshot_piece(
        &self,
        leader_epoch: i32,
        id: SnapshotId,
        position: i64,
        max_bytes: usize,
    ) -> Result<Piece, ErrorCode> {
        self.check_epoch(leader_epoch)?;
        // Followers do not need the bootstrap checkpoint, because its records are also in the log.
        if id.end_offset == 0 {
            return Err(ErrorCode::SnapshotNotFound);
        }

        let path = self.dir.join(id.file_name());
        let damage = Arc::clone(&self.damage);
        let read = spawn_blocking(move || {
            // Verify the snapshot before its first part: Apache Kafka's nodes store it unverified,
            // and then fail to load it.
            if position == 0 && matches!(snapshot_file::is_intact(&path), Ok(false)) {
                warn!(file = %path.display(), "metadata snapshot is damaged; writing a new one");
                // Report the last offset in the snapshot, so that its replacement covers at least
                // the same records.
                damage.record(id.end_offset - 1);
                return Err(ErrorCode::SnapshotNotFound);
            }

            read_piece(&path, position, max_bytes.min(PIECE_BYTES_MAX))
        });
        read.await.unwrap_or(Err(ErrorCode::UnknownServerError))
    }

    /// Checks the leader epoch of a request. A different epoch means that the requester follows
    /// another leader.
    pub fn check_epoch(&self, epoch: i32) -> Result<(), ErrorCode> {
        if self.limits.borrow().is_leaderless() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        match epoch.cmp(&self.epoch) {
            cmp::Ordering::Less => Err(ErrorCode::FencedLeaderEpoch),
            cmp::Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch),
            cmp::Ordering::Equal if self.log.is_closed() => Err(ErrorCode::BrokerNotAvailable),
            cmp::Ordering::Equal => Ok(()),
        }
    }

    async fn respond_on_blocking_pool(
        self: &Arc<Self>,
        request: FollowerFetch,
    ) -> Result<BatchRange, ErrorCode> {
        let this = Arc::clone(self);
        let joined = spawn_blocking(move || this.respond(&request)).await;

        // If the leadership has ended meanwhile, the records that were read may have been
        // written by another leader.
        if self.limits.borrow().is_leaderless() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        match joined {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                warn!(%error, ?request, "failed to serve metadata log fetch");
                Err(ErrorCode::UnknownServerError)
            }
            Err(_) => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Builds the response from the current log, without waiting for new records. Blocks.
    fn respond(&self, request: &FollowerFetch) -> Result<BatchRange, MetadataLogError> {
        let ReadLimits {
            durable_end,
            high_watermark,
            ..
        } = *self.limits.borrow();

        let result = match self.divergence_or_snapshot(request.offset, request.last_epoch)? {
            Some(result) => result,
            None => {
                let records = self.read(request.offset, request.max_bytes, durable_end)?;
                FetchResult::Records(records)
            }
        };

        Ok(BatchRange {
            high_watermark,
            log_start_offset: self.log.log_start_offset(),
            result,
        })
    }

    /// Returns where the follower has to continue if it cannot continue at its offset: a diverging
    /// epoch or a snapshot.
    fn divergence_or_snapshot(
        &self,
        offset: i64,
        last_epoch: i32,
    ) -> Result<Option<FetchResult>, MetadataLogError> {
        let log_start = self.log.log_start_offset();
        if offset <= log_start {
            let snapshot = self.needed_snapshot(offset, last_epoch, log_start)?;
            return Ok(snapshot.map(FetchResult::Snapshot));
        }

        let (epoch, end_offset) = match self.log.end_offset_for_epoch(last_epoch) {
            Some(end) => end,
            // If this log does not contain the epoch, return its latest epoch and its end offset.
            None => (
                self.log.latest_epoch().unwrap_or(0),
                self.log.log_end_offset(),
            ),
        };
        // The follower has records of an epoch that this log lacks, or more records of that epoch
        // than this log.
        let diverges = epoch != last_epoch || offset > end_offset;
        Ok(diverges.then_some(FetchResult::Diverging { epoch, end_offset }))
    }

    /// Returns the snapshot for a follower whose log ends at or before `log_start`; `None` if it
    /// can continue with the first batch.
    fn needed_snapshot(
        &self,
        offset: i64,
        last_epoch: i32,
        log_start: i64,
    ) -> Result<Option<SnapshotId>, MetadataLogError> {
        let mut snapshots = list_snapshots(&self.dir)?;
        // The snapshot with end offset 0 only has the bootstrap records.
        snapshots.retain(|(id, _)| id.end_offset > 0);

        // A follower can continue at the log start only if its last epoch matches this log. The
        // record before the log start is deleted, so the epoch is compared with that of a snapshot
        // that ends there.
        let position = SnapshotId {
            end_offset: offset,
            epoch: last_epoch,
        };
        let is_at_snapshot = snapshots.iter().any(|(id, _)| *id == position);
        if offset == log_start && is_at_snapshot {
            return Ok(None);
        }

        match snapshots.last() {
            Some((newest, _)) => Ok(Some(*newest)),
            // Nothing has been deleted, so the follower can read from offset 0.
            None if log_start == 0 => Ok(None),
            None => Err(MetadataLogError::NoSnapshot {
                log_start,
                dir: self.dir.clone(),
            }),
        }
    }

    /// Returns whole, intact batches before `bound`; at least one if there is any. Reports damage
    /// to the controller thread, which replaces it with a snapshot.
    fn read(&self, offset: i64, max_bytes: usize, bound: i64) -> Result<Bytes, MetadataLogError> {
        if offset >= bound {
            return Ok(Bytes::new());
        }

        let bytes = match self.read_unverified(offset, max_bytes) {
            Ok(bytes) => Bytes::from(bytes),
            // Unreadable bytes count as damage.
            Err(
                MetadataLogError::Read(ReadError::Corrupt { .. }) | MetadataLogError::Io { .. },
            ) => return Err(self.report_damage(offset)),
            Err(error) => return Err(error),
        };

        let intact_len = self.intact_prefix_len(&bytes, offset..bound);
        if intact_len == 0 {
            return Err(self.report_damage(offset));
        }
        Ok(bytes.slice(..intact_len))
    }

    /// Records damage at `offset` for the controller thread, and returns the error for the fetch.
    fn report_damage(&self, offset: i64) -> MetadataLogError {
        self.damage.record(offset);
        MetadataLogError::NeedsSnapshot { offset }
    }

    fn read_unverified(&self, offset: i64, max_bytes: usize) -> Result<Vec<u8>, MetadataLogError> {
        let options = ReadOptions::new(offset, max_bytes, ReadBound::LogEnd);
        let read = self.log.read(&options)?;
        match &read.slice {
            Some(slice) => read_slice(slice, &self.dir),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the length of the consecutive intact batches at the start of `bytes`, which was read
    /// for `offsets`. The checksum covers neither the base offset nor the leader epoch, so both are
    /// compared with the expected values.
    fn intact_prefix_len(&self, bytes: &[u8], offsets: Range<i64>) -> usize {
        let mut prefix_len = 0;
        let mut offset = offsets.start;
        while offset < offsets.end
            && let Some(header) = bytes.get(prefix_len..).and_then(first_intact_batch)
        {
            if !(header.base_offset..header.next_offset()).contains(&offset) {
                break;
            }
            // Only the first batch may begin before `offset`, because a client that only reads the
            // log can fetch from the middle of a batch.
            let is_first = prefix_len == 0;
            if !is_first && header.base_offset != offset {
                break;
            }
            if self.log.epoch_of(offset) != Some(header.leader_epoch) {
                break;
            }

            prefix_len += header.size_bytes();
            offset = header.next_offset();
        }
        prefix_len
    }
}

/// Reads up to `max_bytes` of a snapshot file from `position` on. Blocks.
fn read_piece(path: &Path, position: i64, max_bytes: usize) -> Result<Piece, ErrorCode> {
    let error_code = |error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound {
            return ErrorCode::SnapshotNotFound;
        }
        warn!(path = %path.display(), %error, "failed to read metadata snapshot for a follower");
        ErrorCode::KafkaStorageError
    };
    let file = File::open(path).map_err(error_code)?;
    let size_bytes = file.metadata().map_err(error_code)?.len();

    let position = match u64::try_from(position) {
        Ok(position) if position < size_bytes => position,
        _ => return Err(ErrorCode::PositionOutOfRange),
    };
    let remaining_bytes = usize::try_from(size_bytes - position).unwrap_or(usize::MAX);

    let mut bytes = vec![0; max_bytes.min(remaining_bytes)];
    file.read_exact_at(&mut bytes, position)
        .map_err(error_code)?;
    Ok(Piece {
        size_bytes: i64::try_from(size_bytes).unwrap_or(i64::MAX),
        bytes: bytes.into(),
    })
}

#[cfg(test)]
mod tests {
    use ottla_metadata::records::NoOpRecord;
    use ottla_metadata::{MetadataVersion, Record};
    use ottla_replica::test_dirs;
    use ottla_storage::batch::BatchHeader;
    use tempfile::TempDir;

    use super::*;

    /// A log with five records of epoch 1 and five of epoch 3, each in its own batch.
    fn leader() -> (
        TempDir,
        Arc<ottla_storage::LogDirs>,
        MetadataLog,
        Arc<LeaderLog>,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let (log, _) =
            MetadataLog::open(dirs.open_metadata_log(Arc::default(), 0).unwrap()).unwrap();

        for epoch in [1, 1, 1, 1, 1, 3, 3, 3, 3, 3] {
            let record = Record::from(NoOpRecord {});
            log.append(&[record], MetadataVersion::LATEST, epoch, 0)
                .unwrap();
        }

        let leader = Arc::new(LeaderLog::new(&log, 3, Box::new(|_, _| {})));
        (dir, dirs, log, leader)
    }

    /// Commits all records, as the only voter does.
    fn commit(log: &MetadataLog, leader: &LeaderLog) {
        let end = log.commit().unwrap();
        leader.advance(end, Some(end));
    }

    fn ask(offset: i64, last_epoch: i32) -> FollowerFetch {
        FollowerFetch {
            leader_epoch: 3,
            offset,
            last_epoch,
            high_watermark: i64::MAX,
            max_bytes: 1,
            wait_max: Duration::ZERO,
            replica: None,
        }
    }

    #[tokio::test]
    async fn only_durable_records_are_sent_to_consistent_followers() {
        let (_dir, _dirs, log, leader) = leader();
        let fetch = async |request| leader.fetch(request).await.unwrap().result;
        assert_eq!(fetch(ask(0, 0)).await, FetchResult::Records(Bytes::new()));

        commit(&log, &leader);
        let FetchResult::Records(first) = fetch(ask(0, 0)).await else {
            panic!("records")
        };
        let header = BatchHeader::parse(&first).unwrap();
        assert_eq!((header.base_offset, header.size_bytes()), (0, first.len()));

        let many = FollowerFetch {
            max_bytes: 1 << 20,
            ..ask(3, 1)
        };
        let FetchResult::Records(rest) = fetch(many).await else {
            panic!("records")
        };
        assert_eq!(rest.len(), 7 * first.len());

        for (offset, last_epoch, epoch, end_offset) in
            [(7, 1, 1, 5), (6, 2, 1, 5), (11, 3, 3, 10), (10, 4, 3, 10)]
        {
            let expected = FetchResult::Diverging { epoch, end_offset };
            assert_eq!(
                fetch(ask(offset, last_epoch)).await,
                expected,
                "{offset} {last_epoch}"
            );
        }
    }

    #[tokio::test]
    async fn other_epochs_are_refused() {
        let (_dir, _dirs, log, leader) = leader();
        let refused = async |leader_epoch| {
            let request = FollowerFetch {
                leader_epoch,
                ..ask(0, 0)
            };
            leader.fetch(request).await.unwrap_err()
        };

        assert_eq!(refused(2).await, ErrorCode::FencedLeaderEpoch);
        assert_eq!(refused(4).await, ErrorCode::UnknownLeaderEpoch);

        log.close().unwrap();
        assert_eq!(refused(3).await, ErrorCode::BrokerNotAvailable);
    }

    #[tokio::test]
    async fn fetches_are_refused_once_the_leadership_has_timed_out() {
        let (_dir, _dirs, log, leader) = leader();
        commit(&log, &leader);
        let pending = FollowerFetch {
            wait_max: Duration::from_millis(100),
            ..ask(10, 3)
        };

        leader.lead_until(Some(Instant::now() + Duration::from_secs(3600)));
        assert!(leader.fetch(pending).await.is_ok());

        // The leadership times out while the fetch waits for new records.
        leader.lead_until(Some(Instant::now() + Duration::from_millis(50)));
        let refused = leader.fetch(pending).await;
        assert_eq!(refused.unwrap_err(), ErrorCode::NotLeaderOrFollower);
        let refused = leader.fetch(ask(0, 0)).await;
        assert_eq!(refused.unwrap_err(), ErrorCode::NotLeaderOrFollower);

        leader.lead_until(None);
        assert!(leader.fetch(ask(0, 0)).await.is_ok());
    }

    #[tokio::test]
    async fn caught_up_followers_wait() {
        let (_dir, _dirs, log, leader) = leader();
        commit(&log, &leader);
        let request = FollowerFetch {
            wait_max: Duration::from_secs(60),
            high_watermark: 10,
            ..ask(10, 3)
        };

        let waiting = tokio::spawn({
            let leader = leader.clone();
            async move { leader.fetch(request).await.unwrap() }
        });

        let behind = FollowerFetch {
            high_watermark: 9,
            ..request
        };
        // The follower has the records, but does not know yet that they are committed.
        assert_eq!(leader.fetch(behind).await.unwrap().high_watermark, 10);

        log.append(&[NoOpRecord {}.into()], MetadataVersion::LATEST, 3, 0)
            .unwrap();
        commit(&log, &leader);
        let response = waiting.await.unwrap();
        assert_eq!(response.high_watermark, 11);
        assert!(matches!(response.result, FetchResult::Records(records) if !records.is_empty()));
    }

    #[tokio::test]
    async fn followers_below_the_log_start_fetch_a_snapshot() {
        let (_dir, _dirs, log, leader) = leader();
        commit(&log, &leader);
        let id = SnapshotId {
            end_offset: 5,
            epoch: 1,
        };
        std::fs::write(log.dir().join(id.file_name()), b"a snapshot").unwrap();

        let fetch = async |request| leader.fetch(request).await.unwrap().result;
        assert_eq!(fetch(ask(0, 0)).await, FetchResult::Snapshot(id));
        assert!(matches!(fetch(ask(2, 1)).await, FetchResult::Records(_)));

        log.log().delete_records_before(5).unwrap();
        let older = SnapshotId {
            end_offset: 1,
            ..id
        };
        std::fs::write(log.dir().join(older.file_name()), b"an older snapshot").unwrap();
        assert_eq!(fetch(ask(2, 1)).await, FetchResult::Snapshot(id));
        assert_eq!(fetch(ask(5, 0)).await, FetchResult::Snapshot(id));
        assert!(matches!(fetch(ask(5, 1)).await, FetchResult::Records(_)));

        let piece = leader.snapshot_piece(3, id, 2, 4).await.unwrap();
        assert_eq!((piece.size_bytes, &piece.bytes[..]), (10, &b"snap"[..]));

        for (id, position, expected) in [
            (id, 10, ErrorCode::PositionOutOfRange),
            (id, -1, ErrorCode::PositionOutOfRange),
            (
                SnapshotId { epoch: 2, ..id },
                0,
                ErrorCode::SnapshotNotFound,
            ),
        ] {
            let refused = leader.snapshot_piece(3, id, position, 4).await;
            assert_eq!(refused.unwrap_err(), expected);
        }
    }
}
