//! The content of `.lock`, with which a broker proves that the crash of its previous process has
//! lost no record (decision 31).
//!
//! ```text
//! one line of text:   <broker epoch> <origin> <version of meta.properties>
//! for each log:       topic id (16 bytes) | partition (4) | log end offset (8)
//!
//! origin:             page cache id (differs after a reboot), and inode and birth time of .lock
//! version:            inode and change time
//! ```
//! The file is never synced, because it is valid only in the page cache to which it was written.
//! The end offsets reveal a log that another program has replaced or shortened. Apache Kafka
//! ignores the content, and a clean shutdown removes the file.
//!
//! At startup, the content has one of three values as evidence:
//!
//! - The origin differs, for example because the machine has restarted or the directory is a copy.
//!   The content is ignored.
//! - The origin matches, and neither `.lock` nor `meta.properties` was touched. The content is a
//!   *proof* that the page cache has all writes of the previous process.
//! - The origin matches, but one of these files has a new change time. The cause may be a harmless
//!   `chown` or `chmod`, or a *restore in place*: a backup was written over the existing files. The
//!   broker cannot distinguish them, so it reports an unclean shutdown. It still compares the end
//!   offsets, so that the controller can elect it as the last leader without waiting for the other
//!   replicas.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ottla_base::{Uuid, platform};

use super::meta_properties;
use crate::disk::RunRecorder;
use crate::log::Log;

/// Topic id and partition.
type Key = [u8; 20];
const ENTRY_BYTES: usize = size_of::<Key>() + size_of::<i64>();

/// The state in which the previous process has left a log directory.
pub(super) struct LastRun {
    broker_epoch: i64,
    end_offsets: HashMap<Key, i64>,
    /// Whether the change times rule out a restore in place.
    is_proof: bool,
}

impl LastRun {
    /// Parses the content of `lock`. Returns `None` if it is invalid, or was written to another
    /// file or in another page cache.
    pub fn read(lock: &File, dir: &Path) -> Option<Self> {
        let metadata = lock.metadata().ok()?;
        if metadata.len() == 0 {
            return None;
        }

        // Read through the locked descriptor. Opening the file again is not possible, because
        // closing the second descriptor would release the lock.
        let mut bytes = Vec::new();
        Read::read_to_end(&mut &*lock, &mut bytes).ok()?;

        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let first_line = str::from_utf8(parts.next()?).ok()?;
        let (broker_epoch, rest) = first_line.split_once(' ')?;
        let (written_origin, written_version) = rest.rsplit_once(' ')?;
        if written_origin != origin(lock)? {
            return None;
        }

        // A write by the broker sets the change time and the modification time to the same value. A
        // restore sets the modification time back to that of the backup, so the two differ.
        let changed_at = (metadata.ctime(), metadata.ctime_nsec());
        let modified_at = (metadata.mtime(), metadata.mtime_nsec());
        let is_proof = changed_at == modified_at && written_version == properties_version(dir)?;

        // The change times suggest a restore, and only the birth time shows that this is still the
        // same file. Without one, a new file can have the same origin, because inode numbers are
        // reused.
        if !is_proof && metadata.created().is_err() {
            return None;
        }

        // A log that was moved to another directory and back has several entries. The last one is
        // current, and replaces the others in the map.
        let entries = parts.next()?.chunks(ENTRY_BYTES).map(decode_entry);
        Some(Self {
            broker_epoch: broker_epoch.parse().ok()?,
            end_offsets: entries.collect::<Option<_>>()?,
            is_proof,
        })
    }

    pub fn broker_epoch(&self) -> i64 {
        self.broker_epoch
    }

    pub fn is_proof(&self) -> bool {
        self.is_proof
    }

    /// Returns the recorded end offset of `log`. Without an entry it is 0, which every log reaches.
    pub fn end_offset(&self, log: &Log) -> i64 {
        self.end_offsets.get(&key(log)).copied().unwrap_or(0)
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
        origin(&lock)?,
        properties_version(dir)?
    );

    let mut bytes = header.into_bytes();
    for log in logs {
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

/// Identifies the page cache and the lock file. No program can give a copy the same birth time.
fn origin(lock: &File) -> Option<String> {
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

fn key(log: &Log) -> Key {
    let mut key = Key::default();
    let (topic_id, partition) = key.split_at_mut(size_of::<Uuid>());
    topic_id.copy_from_slice(log.topic_id().as_bytes());
    partition.copy_from_slice(&log.topic_partition().partition.to_be_bytes());
    key
}

fn encode_entry(log: &Log) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    let (key_bytes, offset_bytes) = entry.split_at_mut(size_of::<Key>());
    key_bytes.copy_from_slice(&key(log));
    offset_bytes.copy_from_slice(&log.log_end_offset().to_be_bytes());
    entry
}

/// Returns the key and the log end offset, or `None` if the entry is incomplete.
fn decode_entry(entry: &[u8]) -> Option<(Key, i64)> {
    let (key, offset_bytes) = entry.split_first_chunk()?;
    Some((*key, i64::from_be_bytes(offset_bytes.try_into().ok()?)))
}
