//! The content of `.lock`, from which a broker finds out whether the crash of its previous process
//! has lost records (`docs/developing/repair.md`).
//!
//! If only the process crashes, its unsynced writes survive in the page cache. Each process writes
//! its broker epoch and its log end offsets to `.lock`, and never syncs that file. Apache Kafka
//! ignores the content, and a clean shutdown removes the file.
//!
//! ```text
//! one line of text:   <broker epoch> <id of .lock> <version of meta.properties>
//! for each log:       topic id (16 bytes) | partition (4) | log end offset (8)
//! ```
//!
//! The next process asks two questions about the content:
//!
//! 1. Was it written to this file, and to the current page cache? If not, the machine has restarted
//!    or the directory is a copy, and the content is ignored. See [`lock_file_id`].
//! 2. Are `.lock` and `meta.properties` *untouched* since then? If so, the page cache has all
//!    writes of the previous process. If not, a backup may have been restored over the existing
//!    files. A harmless `chown` looks the same, so the broker reports an unclean shutdown.
//!
//! Whatever the answer to the second question, the end offsets reveal a log that another program
//! has shortened (see `crashes.rs`).

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ottla_base::{Uuid, platform};

use super::meta_properties;
use crate::disk::RunRecorder;
use crate::log::Log;

/// The topic id (16 bytes) and the partition (4 bytes) of a log.
type LogKey = [u8; 20];
const ENTRY_BYTES: usize = size_of::<LogKey>() + size_of::<i64>();

/// The state in which the previous process has left a log directory.
pub(super) struct LastRun {
    broker_epoch: i64,
    end_offsets: HashMap<LogKey, i64>,
    is_untouched: bool,
}

impl LastRun {
    /// Reads the content of `lock`. Returns `None` if it is invalid, or was written to another file
    /// or to another page cache.
    pub fn read(mut lock: &File, dir: &Path) -> Option<Self> {
        let metadata = lock.metadata().ok()?;
        if metadata.len() == 0 {
            return None;
        }

        // Read through the locked descriptor. Opening the file again is not possible, because
        // closing the second descriptor would release the lock.
        let mut bytes = Vec::new();
        lock.read_to_end(&mut bytes).ok()?;
        let saved = Content::parse(&bytes)?;

        if saved.lock_file_id != lock_file_id(lock)? {
            return None;
        }

        let is_untouched = is_unchanged_since_last_write(&metadata)
            && saved.properties_version == properties_version(dir)?;

        // Some file systems have no birth times. The id then does not tell `.lock` from a copy that
        // has reused its inode number, so only an untouched file can be trusted.
        let has_birth_time = metadata.created().is_ok();
        if !is_untouched && !has_birth_time {
            return None;
        }

        Some(Self {
            broker_epoch: saved.broker_epoch,
            end_offsets: saved.end_offsets,
            is_untouched,
        })
    }

    pub fn broker_epoch(&self) -> i64 {
        self.broker_epoch
    }

    /// Returns whether no other program has changed `.lock` or `meta.properties`. This rules out
    /// that a backup was restored over the directory.
    pub fn is_untouched(&self) -> bool {
        self.is_untouched
    }

    /// Returns the recorded end offset of `log`. Without an entry it is 0, which every log reaches.
    pub fn end_offset(&self, log: &Log) -> i64 {
        self.end_offsets.get(&log_key(log)).copied().unwrap_or(0)
    }
}

/// The fields of `.lock`, before they are checked.
struct Content<'a> {
    broker_epoch: i64,
    lock_file_id: &'a str,
    properties_version: &'a str,
    end_offsets: HashMap<LogKey, i64>,
}

impl<'a> Content<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let first_line = str::from_utf8(parts.next()?).ok()?;
        let entries = parts.next()?;

        let (broker_epoch, rest) = first_line.split_once(' ')?;
        let (lock_file_id, properties_version) = rest.rsplit_once(' ')?;

        // A log that was moved to another directory and back has several entries. The last one is
        // current, and replaces the others in the map.
        let mut end_offsets = HashMap::new();
        for entry in entries.chunks(ENTRY_BYTES) {
            let (key, end_offset) = decode_entry(entry)?;
            end_offsets.insert(key, end_offset);
        }

        Some(Self {
            broker_epoch: broker_epoch.parse().ok()?,
            lock_file_id,
            properties_version,
            end_offsets,
        })
    }
}

/// Writes the file for this process, with the current end offsets of `logs`.
pub(super) fn start_recorder(
    lock: Arc<File>,
    dir: &Path,
    broker_epoch: i64,
    logs: &[Arc<Log>],
) -> Option<RunRecorder> {
    let header = format!(
        "{broker_epoch} {} {}\n",
        lock_file_id(&lock)?,
        properties_version(dir)?
    );

    let mut bytes = header.into_bytes();
    for log in logs {
        // `Log::record_end` later overwrites the entry at this position.
        log.run_entry().set_position(bytes.len() as u64);
        bytes.extend(encode_entry(log));
    }

    RunRecorder::start(lock, &bytes)
}

impl Log {
    /// Records the log end offset for the next process. Writes to the page cache, like an append.
    pub fn record_end(&self) {
        let recorder = self.disk().run_recorder.load();
        if let Some(recorder) = &*recorder {
            recorder.write(self.run_entry(), || encode_entry(self));
        }
    }
}

/// Returns whether the last change of a file was an ordinary write, which sets the change time and
/// the modification time to the same value. They differ after a `chown`, and after a restore, which
/// sets the modification time back to that of the backup.
fn is_unchanged_since_last_write(metadata: &Metadata) -> bool {
    metadata.ctime() == metadata.mtime() && metadata.ctime_nsec() == metadata.mtime_nsec()
}

/// Identifies `.lock` in the current page cache. A reboot changes the id of the page cache, and a
/// copy of the file has another inode or another birth time.
fn lock_file_id(lock: &File) -> Option<String> {
    let page_cache = platform::page_cache_id(lock)?;
    let metadata = lock.metadata().ok()?;

    let birth = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let birth_ns = birth.unwrap_or_default().as_nanos();
    Some(format!("{page_cache}/{}/{birth_ns}", metadata.ino()))
}

/// Identifies the current `meta.properties`. A restore gives the file a new change time, even if it
/// keeps the inode.
fn properties_version(dir: &Path) -> Option<String> {
    let metadata = dir.join(meta_properties::FILE_NAME).metadata().ok()?;
    Some(format!(
        "{}/{}.{}",
        metadata.ino(),
        metadata.ctime(),
        metadata.ctime_nsec()
    ))
}

fn log_key(log: &Log) -> LogKey {
    let mut key = LogKey::default();
    let (topic_id, partition) = key.split_at_mut(size_of::<Uuid>());
    topic_id.copy_from_slice(log.topic_id().as_bytes());
    partition.copy_from_slice(&log.topic_partition().partition.to_be_bytes());
    key
}

fn encode_entry(log: &Log) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    let (key_bytes, offset_bytes) = entry.split_at_mut(size_of::<LogKey>());
    key_bytes.copy_from_slice(&log_key(log));
    offset_bytes.copy_from_slice(&log.log_end_offset().to_be_bytes());
    entry
}

/// Returns the key and the log end offset, or `None` if the entry is incomplete.
fn decode_entry(entry: &[u8]) -> Option<(LogKey, i64)> {
    let (key, offset_bytes) = entry.split_first_chunk()?;
    Some((*key, i64::from_be_bytes(offset_bytes.try_into().ok()?)))
}
