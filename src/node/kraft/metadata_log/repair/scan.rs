//! Finds the intact part of a metadata log: the newest intact snapshot, and the batches that
//! continue it without a gap.
//!
//! The checksum of a batch covers neither its offset nor its leader epoch. Both are verified
//! nevertheless, because the metadata log has no offset gaps, and the epoch increases exactly at
//! the LeaderChange records. In Apache Kafka 3, the first batches of an epoch can overtake that
//! record, which then has the earlier timestamp.

use std::cmp::Ordering;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ottla_metadata::raft::LogPosition;
use ottla_storage::batch::control::ControlRecord;
use ottla_storage::batch::{BatchHeader, HEADER_BYTES};

use super::super::batches::{Entry, decode_first};
use super::super::inspection::{IntactBatches, segments};
use super::super::snapshot_file::{self, SnapshotId};
use super::super::store::{MetadataLogError, io_error, list_snapshots};

pub(super) struct Segment {
    pub base_offset: i64,
    pub path: PathBuf,
    pub size_bytes: u64,
}

/// Location of a batch boundary in the segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Boundary {
    /// Index into [`Scan::segments`].
    pub segment: usize,
    pub position: u64,
    pub offset: i64,
}

/// Consecutive intact batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// Start of the first batch that the snapshot does not contain completely.
    pub needed_from: Option<Boundary>,
    pub end: Boundary,
    pub epoch: i32,
    /// Whether the last batch has the epoch of its predecessor. Otherwise only the next batch can
    /// confirm its epoch.
    is_confirmed: bool,
    /// Timestamp of the first batch of the epoch, while its LeaderChange record is missing.
    unannounced_since_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Scan {
    pub snapshot: Option<(SnapshotId, PathBuf)>,
    pub damaged_snapshots: Vec<(SnapshotId, PathBuf)>,
    pub segments: Vec<Segment>,
    pub run: Option<Run>,
    /// Whether the log is damaged before the run, in records that the snapshot contains.
    pub has_old_damage: bool,
    /// Highest epoch and end offset of the batches after the run that have a valid checksum.
    pub after_run: Option<LogPosition>,
    /// Ids of the voters in the last readable control record that lists them.
    pub voters: Option<Vec<i32>>,
    /// The run without its last batch.
    previous: Option<Run>,
}

impl Scan {
    /// Reads all segments. `synced` is the end of the synced records, if it is known. Blocks.
    pub fn of(dir: &Path, synced: Option<LogPosition>) -> Result<Self, MetadataLogError> {
        let mut scan = Self::default();
        scan.read_snapshots(dir)?;
        for (base_offset, path) in segments(dir).map_err(io_error(dir))? {
            let size_bytes = fs::metadata(&path).map_err(io_error(&path))?.len();
            scan.segments.push(Segment {
                base_offset,
                path,
                size_bytes,
            });
        }
        let files: Vec<_> = (scan.segments.iter())
            .map(|segment| (segment.base_offset, segment.path.clone()))
            .collect();
        for (index, (base_offset, path)) in files.iter().enumerate() {
            // Segments overlap after a crash during the removal of old damage.
            let limit = files.get(index + 1).map_or(i64::MAX, |(next, _)| *next);
            let mut reader = IntactBatches::open(path, *base_offset).map_err(io_error(path))?;
            while let Some(header) = reader.next_batch().map_err(io_error(path))?
                && header.base_offset < limit
            {
                let start = Boundary {
                    segment: index,
                    position: reader.batch_position(),
                    offset: header.base_offset,
                };
                let starts_epoch = header.is_control() && scan.read_control(reader.batch());
                scan.add(start, &header, starts_epoch);
            }
        }
        if let (Some(run), Some(synced)) = (scan.run, synced)
            && run.end.offset == synced.end_offset
            && run.epoch != synced.epoch
        {
            scan.drop_unconfirmed();
        }
        Ok(scan)
    }

    /// Returns the end of the intact part.
    pub fn end(&self) -> LogPosition {
        let of_run = self.run.filter(|run| run.needed_from.is_some());
        let of_run = of_run.map(|run| LogPosition {
            epoch: run.epoch,
            end_offset: run.end.offset,
        });
        self.snapshot_end().max(of_run.unwrap_or_default())
    }

    /// Returns the segments with bytes after the run, and the positions at which these bytes start.
    pub fn rest(&self) -> impl DoubleEndedIterator<Item = (&Segment, u64)> {
        let end = self.run.map(|run| run.end);
        let segments = self.segments.iter().enumerate();
        segments.filter_map(move |(index, segment)| match end {
            Some(end) if index < end.segment => None,
            Some(end) if index == end.segment => {
                (end.position < segment.size_bytes).then_some((segment, end.position))
            }
            _ if segment.size_bytes == 0 && segment.base_offset == self.end().end_offset => None,
            _ => Some((segment, 0)),
        })
    }

    /// Returns whether the last byte of the log is that of an intact batch.
    pub fn ends_with_whole_batch(&self) -> bool {
        self.segments.last().is_some_and(|last| last.size_bytes > 0) && self.rest().next().is_none()
    }

    /// Returns whether at most the start of one batch follows the run, as in a copy of a file that
    /// was growing. Blocks.
    pub fn ends_without_damage(&self) -> bool {
        let is_partial_batch = |(segment, position): (&Segment, u64)| {
            let left_bytes = segment.size_bytes - position;
            let mut bytes = [0; HEADER_BYTES];
            let read =
                File::open(&segment.path).and_then(|file| file.read_exact_at(&mut bytes, position));
            let header = read.ok().and_then(|()| BatchHeader::parse(&bytes).ok());
            left_bytes < HEADER_BYTES as u64
                || header.is_some_and(|header| header.size_bytes() as u64 > left_bytes)
        };
        self.after_run.is_none() && self.rest().all(is_partial_batch)
    }

    fn snapshot_end(&self) -> LogPosition {
        (self.snapshot.as_ref()).map_or_else(LogPosition::default, |(id, _)| id.position())
    }

    fn read_snapshots(&mut self, dir: &Path) -> Result<(), MetadataLogError> {
        for (id, path) in list_snapshots(dir)?.into_iter().rev() {
            // Older snapshots are never read, except for the bootstrap records.
            if self.snapshot.is_some() && id.end_offset > 0 {
                continue;
            }
            if self.voters.is_none() {
                let mut reader = IntactBatches::open(&path, 0).map_err(io_error(&path))?;
                while let Some(header) = reader.next_batch().map_err(io_error(&path))?
                    && header.is_control()
                {
                    self.read_control(reader.batch());
                }
            }
            if snapshot_file::is_intact(&path).map_err(io_error(&path))? {
                self.snapshot.get_or_insert((id, path));
            } else {
                self.damaged_snapshots.push((id, path));
            }
        }
        Ok(())
    }

    /// Records the voters of a control batch. Returns whether it has a LeaderChange record.
    fn read_control(&mut self, batch: &[u8]) -> bool {
        let entries = decode_first(batch)
            .ok()
            .flatten()
            .map(|(_, entries)| entries);
        let mut starts_epoch = false;
        for entry in entries.unwrap_or_default() {
            match entry {
                Entry::Control(ControlRecord::LeaderChange(change)) => {
                    starts_epoch = true;
                    self.voters = Some(change.voters.iter().map(|(id, _)| *id).collect());
                }
                Entry::Control(ControlRecord::KRaftVoters(voters)) => {
                    self.voters = Some(voters.iter().map(|voter| voter.id).collect());
                }
                _ => {}
            }
        }
        starts_epoch
    }

    fn add(&mut self, start: Boundary, header: &BatchHeader, starts_epoch: bool) {
        let (epoch, snapshot) = (header.leader_epoch, self.snapshot_end());
        let is_needed = header.next_offset() > snapshot.end_offset;
        let adjacent = self.run.filter(|run| self.is_adjacent(run.end, start));
        let has_valid_epoch = |run: &Run| match epoch.cmp(&run.epoch) {
            Ordering::Less => false,
            Ordering::Equal => {
                !starts_epoch || Some(header.max_timestamp) <= run.unannounced_since_ms
            }
            Ordering::Greater => starts_epoch || run.is_confirmed,
        };
        let continued = adjacent.filter(has_valid_epoch);
        let is_before_needed = start.offset <= snapshot.end_offset
            && self.run.is_none_or(|run| run.needed_from.is_none());
        let may_restart =
            is_before_needed && (adjacent.is_none() || !is_needed || epoch == snapshot.epoch);
        if self.after_run.is_some() || (continued.is_none() && !may_restart) {
            // The damage before a single batch may reach into its offset.
            let follows_damage = self.has_old_damage && self.previous.is_none();
            if self.after_run.is_none() && (adjacent.is_some() || follows_damage) {
                self.drop_unconfirmed();
            }
            if header.next_offset() > self.end().end_offset {
                self.record_after_run(epoch, header.next_offset());
            }
            return;
        }
        if continued.is_none() {
            let first_offset = self.segments.first().map_or(0, |first| first.base_offset);
            self.has_old_damage |=
                (start.segment, start.position, start.offset) != (0, 0, first_offset);
        }
        self.previous = continued;
        let same_epoch = continued.filter(|run| run.epoch == epoch);
        self.run = Some(Run {
            needed_from: (continued.and_then(|run| run.needed_from)).or(is_needed.then_some(start)),
            end: Boundary {
                segment: start.segment,
                position: start.position + header.size_bytes() as u64,
                offset: header.next_offset(),
            },
            epoch,
            is_confirmed: same_epoch.is_some(),
            unannounced_since_ms: same_epoch
                .map_or(Some(header.max_timestamp), |run| run.unannounced_since_ms)
                .filter(|_| !starts_epoch),
        });
    }

    fn is_adjacent(&self, end: Boundary, start: Boundary) -> bool {
        let ends_segment = |segment: &Segment| segment.size_bytes == end.position;
        let starts_segment =
            |segment: &Segment| start.position == 0 && segment.base_offset == start.offset;
        end == start
            || (end.offset == start.offset
                && self.segments.get(end.segment).is_some_and(ends_segment)
                && self.segments.get(start.segment).is_some_and(starts_segment))
    }

    /// Removes the last batch from the run if its header may be the damaged one.
    pub fn drop_unconfirmed(&mut self) {
        if let Some(run) = (self.run).filter(|run| !run.is_confirmed && run.needed_from.is_some()) {
            self.run = self.previous.take();
            self.record_after_run(run.epoch, run.end.offset);
        }
    }

    fn record_after_run(&mut self, epoch: i32, end_offset: i64) {
        let known = self.after_run.unwrap_or(self.end());
        self.after_run = Some(LogPosition {
            epoch: known.epoch.max(epoch),
            end_offset: known.end_offset.max(end_offset),
        });
    }
}
