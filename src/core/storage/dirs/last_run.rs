//! The content of `.lock`, with which a broker proves that the crash of its previous process has
//! lost no record (decision 31).
//!
//! ```text
//! 362 <page cache id, inode and birth time of .lock> <inode and change time of meta.properties>\n    362 is the broker epoch
//! topic id (16 bytes), partition (4), log end offset (8)                                            for each log
//! ```
//! The file is never synced, because it is valid only in the page cache to which it was written.
//! The end offsets reveal a log that another program has replaced or shortened. Apache Kafka
//! ignores the content, and a clean shutdown removes the file.
//!
//! `chown` and `chmod` leave the same traces as a restore that overwrites the files in place: new
//! change times. The file is then no proof, but the controller still elects the last leader without
//! waiting for the other replicas.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ottla_base::platform;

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
    /// Returns `None` unless the content was written to this file, in the same page cache.
    pub fn read(lock: &File, dir: &Path) -> Option<Self> {
        let file = lock.metadata().ok().filter(|file| file.len() > 0)?;

        // Closing another descriptor of the file would release the lock.
        let mut bytes = Vec::new();
        Read::read_to_end(&mut &*lock, &mut bytes).ok()?;
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let (broker_epoch, rest) = str::from_utf8(parts.next()?).ok()?.split_once(' ')?;
        let (written_origin, written_version) = rest.rsplit_once(' ')?;
        if written_origin != origin(lock)? {
            return None;
        }

        // A restore sets the modification time to that of the original.
        let is_proof = (file.ctime(), file.ctime_nsec()) == (file.mtime(), file.mtime_nsec())
            && written_version == properties_version(dir)?;
        // Without a birth time, a new file can have the same origin, because inode numbers are
        // reused.
        if !is_proof && file.created().is_err() {
            return None;
        }

        // A log that has returned to the directory has several entries, of which the last one is
        // current.
        let entries = parts.next()?.chunks(ENTRY_BYTES).map(|entry| {
            let (key, offset) = entry.split_first_chunk()?;
            Some((*key, i64::from_be_bytes(offset.try_into().ok()?)))
        });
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

    /// Returns the recorded end offset of `log`, or 0 if it has no entry.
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
        bytes.extend(entry(log));
    }

    RunRecorder::start(lock, &bytes)
}

impl Log {
    /// Records the log end offset for the next process. Writes to the page cache, like an append.
    pub fn record_end(&self) {
        let recorder = self.disk().run_recorder.load();
        if let Some(recorder) = &*recorder {
            recorder.write(self.run_entry(), || entry(self));
        }
    }
}

/// Identifies the page cache and the lock file. No program can give a copy the same birth time.
fn origin(lock: &File) -> Option<String> {
    let page_cache = platform::page_cache_id(lock)?;
    let file = lock.metadata().ok()?;
    let birth = file
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let birth_ns = birth.unwrap_or_default().as_nanos();
    Some(format!("{page_cache}/{}/{birth_ns}", file.ino()))
}

/// A copy gives `meta.properties` a new change time, even if it keeps the inode.
fn properties_version(dir: &Path) -> Option<String> {
    let file = dir.join(meta_properties::FILE_NAME).metadata().ok()?;
    Some(format!(
        "{}/{}.{}",
        file.ino(),
        file.ctime(),
        file.ctime_nsec()
    ))
}

fn key(log: &Log) -> Key {
    let mut key = Key::default();
    key[..16].copy_from_slice(log.topic_id().as_bytes());
    key[16..].copy_from_slice(&log.topic_partition().partition.to_be_bytes());
    key
}

fn entry(log: &Log) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    let (name, offset) = entry.split_at_mut(size_of::<Key>());
    name.copy_from_slice(&key(log));
    offset.copy_from_slice(&log.log_end_offset().to_be_bytes());
    entry
}
