//! Fixtures for the tests of this crate: a log in a temporary directory, batches, and failing
//! disks.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use nix::errno::Errno;
use ottla_base::{FileSlice, TopicPartition, Uuid};
use parking_lot::Mutex;

use crate::batch::control::{EndTxn, end_txn_marker};
use crate::batch::{BatchBuilder, BatchOptions, ValidBatch};
use crate::disk::{Disk, DiskOp, Faults};
use crate::error::Result;
use crate::log::load::{Checkpointed, LogIdentity, UnrecoveredLog};
use crate::partition_dir::PartitionDir;
use crate::{AppendError, AppendInfo, AppendOrigin, Log, LogConfig};

pub type Appended = Result<AppendInfo, AppendError>;

/// A log in a temporary directory, without [`LogDirs`](crate::dirs::LogDirs).
pub struct Bench {
    pub dir: tempfile::TempDir,
    pub config: Arc<LogConfig>,
    pub log: Arc<Log>,
}

impl Bench {
    pub fn new(config: LogConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = Arc::new(config);
        let log = open(dir.path(), &config, Checkpointed::NOTHING);
        Self { dir, config, log }
    }

    /// Injects faults until the next restart.
    pub fn with_faults(config: LogConfig, faults: Arc<dyn Faults>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = Arc::new(config);
        let disk = Disk::with_faults(dir.path(), faults);
        let log = try_open(disk, &config, Checkpointed::NOTHING).unwrap();
        Self { dir, config, log }
    }

    /// Closes the log cleanly and opens it again.
    pub fn restart_cleanly(&mut self) {
        self.log.close().unwrap();
        self.restart(Checkpointed {
            clean_shutdown: true,
            ..self.known()
        });
    }

    /// Reopens the log without a clean shutdown, as after a kill.
    pub fn restart_after_kill(&mut self) {
        self.restart(self.known());
    }

    pub fn restart(&mut self, known: Checkpointed) {
        self.log = open(self.dir.path(), &self.config, known);
    }

    /// Returns the state that a checkpoint would record now.
    pub fn known(&self) -> Checkpointed {
        Checkpointed {
            clean_shutdown: false,
            recovery_point: self.log.recovery_point(),
            log_start: self.log.log_start_offset(),
            high_watermark: self.log.high_watermark(),
            cleaned_to: self.log.cleaned_to(),
            segments_hash: None,
        }
    }

    /// Appends a batch and commits it.
    pub fn append(&self, timestamp: i64, values: &[&str]) -> AppendInfo {
        let appended = produce(&self.log, batch_of(timestamp, values), 0);
        committed(&self.log, appended).unwrap()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

pub fn open(dir: &Path, config: &Arc<LogConfig>, known: Checkpointed) -> Arc<Log> {
    try_open(Disk::new(dir), config, known).unwrap()
}

/// Opens the log in the root directory of `disk`.
pub fn try_open(disk: Disk, config: &Arc<LogConfig>, known: Checkpointed) -> Result<Arc<Log>> {
    let identity = LogIdentity {
        topic_partition: TopicPartition::new("t", 0),
        topic_id: Uuid::from_u128(7),
        dir_id: Uuid::from_u128(8),
    };
    let unrecovered = UnrecoveredLog::open(partition_dir(disk), identity, Arc::clone(config), 0)?;
    unrecovered.recover(known, Arc::default(), 0)
}

pub fn partition_dir(disk: Disk) -> Arc<PartitionDir> {
    let path = disk.root().to_path_buf();
    PartitionDir::new(Arc::new(disk), path)
}

/// Returns the checkpointed state after a crash, with only a recovery point.
pub fn synced_to(recovery_point: i64) -> Checkpointed {
    Checkpointed {
        recovery_point,
        ..Checkpointed::NOTHING
    }
}

/// Returns the paths of the directory entries that end with `suffix`, in order.
pub fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut paths: Vec<_> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_string_lossy().ends_with(suffix))
        .collect();
    paths.sort();
    paths
}

pub fn change_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

pub fn bytes_of(slice: &FileSlice) -> Vec<u8> {
    let mut bytes = vec![0; slice.len];
    slice
        .file
        .read_exact_at(&mut bytes, slice.position)
        .unwrap();
    bytes
}

pub fn batch_of(timestamp: i64, values: &[&str]) -> ValidBatch {
    built(BatchOptions::default(), timestamp, values)
}

pub fn built(options: BatchOptions, timestamp: i64, values: &[&str]) -> ValidBatch {
    let mut builder = BatchBuilder::new(options);
    for value in values {
        builder.append(timestamp, None, Some(value.as_bytes()), &[]);
    }
    ValidBatch::trusted(&builder.build()).unwrap()
}

pub fn idempotent(producer_id: i64, producer_epoch: i16, base_sequence: i32) -> BatchOptions {
    BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence,
        ..BatchOptions::default()
    }
}

pub fn transactional(producer_id: i64, producer_epoch: i16, base_sequence: i32) -> BatchOptions {
    BatchOptions {
        transactional: true,
        ..idempotent(producer_id, producer_epoch, base_sequence)
    }
}

/// Returns a message of magic 0 or 1. Its timestamp is 1000 plus its offset.
pub fn message(
    magic: u8,
    attributes: u8,
    offset: i64,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
) -> Vec<u8> {
    let mut covered = vec![magic, attributes];
    if magic == 1 {
        covered.extend((1000 + offset).to_be_bytes());
    }
    for field in [key, value] {
        covered.extend(field.map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
        covered.extend(field.unwrap_or_default());
    }

    let mut crc = flate2::Crc::new();
    crc.update(&covered);

    let size = (covered.len() as i32 + 4).to_be_bytes();
    [
        &offset.to_be_bytes()[..],
        &size,
        &crc.sum().to_be_bytes(),
        &covered,
    ]
    .concat()
}

/// Returns a message set of magic 0, compressed with gzip.
pub fn gzip_set(last_offset: i64, messages: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    io::Write::write_all(&mut gzip, messages).unwrap();
    message(0, 1, last_offset, None, Some(&gzip.finish().unwrap()))
}

/// Appends the batch of a client at the time of its newest record.
pub fn produce(log: &Log, batch: ValidBatch, leader_epoch: i32) -> Appended {
    let now_ms = batch.header.max_timestamp;
    log.append_as_leader(batch, leader_epoch, AppendOrigin::Client, now_ms)
}

/// Appends a marker with `transaction.version` 2.
pub fn end_txn(log: &Log, producer_id: i64, epoch: i16, kind: EndTxn, now_ms: i64) -> Appended {
    let marker = ValidBatch::trusted(&end_txn_marker(kind, producer_id, epoch, 3, now_ms)).unwrap();
    let origin = AppendOrigin::TxnMarker {
        transaction_version: 2,
    };
    log.append_as_leader(marker, 0, origin, now_ms)
}

/// Raises the high watermark to the log end after a successful append.
pub fn committed(log: &Log, appended: Appended) -> Appended {
    let info = appended?;
    log.raise_high_watermark(log.log_end_offset());
    Ok(info)
}

/// Returns faults that call `before` for each disk operation.
pub fn faults(
    before: impl Fn(DiskOp, &Path) -> io::Result<()> + Send + Sync + 'static,
) -> Arc<dyn Faults> {
    struct Calls<F>(F);
    impl<F: Fn(DiskOp, &Path) -> io::Result<()> + Send + Sync> Faults for Calls<F> {
        fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
            self.0(op, path)
        }
    }
    Arc::new(Calls(before))
}

/// Fails one type of operation while it is set.
#[derive(Default)]
pub struct Exhausted(Mutex<Option<(DiskOp, Errno)>>);

impl Exhausted {
    pub fn set(&self, op: DiskOp, errno: Errno) {
        *self.0.lock() = Some((op, errno));
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl Faults for Exhausted {
    fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
        match *self.0.lock() {
            Some((failing, errno)) if failing == op => Err(errno.into()),
            _ => Ok(()),
        }
    }

    fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        Some((u64::MAX, u64::MAX))
    }
}

/// Lets a number of disk operations succeed, then fails only the next one or all later ones.
pub struct FailFrom {
    /// Number of operations that still succeed. It is negative after the first failure.
    left: AtomicI64,
    kind: io::ErrorKind,
    only_once: bool,
}

impl FailFrom {
    /// Nothing fails before [`FailFrom::allow`] is called.
    pub fn new(kind: io::ErrorKind, only_once: bool) -> Arc<Self> {
        let left = AtomicI64::new(i64::MAX);
        Arc::new(Self {
            left,
            kind,
            only_once,
        })
    }

    /// Simulates a crash: after `operations`, no further one has an effect.
    pub fn crash_after(operations: i64) -> Arc<Self> {
        let faults = Self::new(io::ErrorKind::Other, false);
        faults.allow(operations);
        faults
    }

    pub fn allow(&self, operations: i64) {
        self.left.store(operations, Ordering::SeqCst);
    }

    pub fn has_failed(&self) -> bool {
        self.left.load(Ordering::SeqCst) < 0
    }

    /// Returns faults that count and fail only writes.
    pub fn only_writes(self: Arc<Self>) -> Arc<dyn Faults> {
        faults(move |op, path| match op {
            DiskOp::Write => self.before(op, path),
            _ => Ok(()),
        })
    }
}

impl Faults for FailFrom {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        let left = self.left.fetch_sub(1, Ordering::SeqCst);
        let fails = if self.only_once { left == 0 } else { left <= 0 };
        if fails { Err(self.kind.into()) } else { Ok(()) }
    }
}
