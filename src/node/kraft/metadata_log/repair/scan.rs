//! Finds the intact part of a metadata log: the newest intact snapshot, and the batches that
//! continue it without a gap.
//!
//! A *run* is a sequence of batches with valid checksums, consecutive offsets and plausible leader
//! epochs. A batch is *needed* if it has records that the snapshot lacks. Damage divides the log
//! into up to three parts:
//!
//! ```text
//! |------------ snapshot ------------|
//! | batches | bad | batches          | needed batches | bad | batches |
//! |  old damage   |                run                |   after run   |
//! ```
//!
//! *Old damage* loses nothing, because the snapshot has those records. The batches *after the run*
//! are removed, but they show how long the log was.
//!
//! The checksum of a batch covers neither its offset nor its leader epoch, so both are compared
//! with the neighboring batches. The metadata log has no offset gaps, and each epoch normally
//! begins with a LeaderChange record. In Apache Kafka 3, the first batches of an epoch can overtake
//! that record, which then follows them with an earlier timestamp.
//!
//! The first batch of an epoch is *unconfirmed* until a second batch has the same epoch, because a
//! damaged epoch field can look like a new epoch. If other evidence contradicts an unconfirmed
//! batch, it is removed from the run.
//!
//! One such piece of evidence is the file `synced-offset`, which has the end offset and the epoch
//! of the log at its last fsync.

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

/// A segment file of the metadata log.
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
    /// End of the last batch.
    pub end: Boundary,
    /// Leader epoch of the last batch.
    pub epoch: i32,
    /// Whether the last batch has the epoch of its predecessor. Otherwise only the next batch can
    /// confirm its epoch.
    is_confirmed: bool,
    /// Timestamp of the first batch of the epoch, while its LeaderChange record is missing.
    unannounced_since_ms: Option<i64>,
}

impl Run {
    /// Returns whether the epoch of `header` is valid for the next batch of this run.
    /// `starts_epoch` is set if that batch has a LeaderChange record.
    fn accepts_epoch(&self, header: &BatchHeader, starts_epoch: bool) -> bool {
        match header.leader_epoch.cmp(&self.epoch) {
            Ordering::Less => false,
            // A LeaderChange record within an epoch is valid only if the earlier batches have
            // overtaken it.
            Ordering::Equal if starts_epoch => self
                .unannounced_since_ms
                .is_some_and(|since_ms| header.max_timestamp <= since_ms),
            Ordering::Equal => true,
            // A new epoch without a LeaderChange record may be the overtaking of Apache Kafka 3.
            // This is not accepted directly after an unconfirmed batch.
            Ordering::Greater => starts_epoch || self.is_confirmed,
        }
    }
}

/// Result of reading all snapshots and segments of a metadata log.
#[derive(Default)]
pub(super) struct Scan {
    /// The newest intact snapshot.
    pub snapshot: Option<(SnapshotId, PathBuf)>,
    /// Newest first.
    pub damaged_snapshots: Vec<(SnapshotId, PathBuf)>,
    pub segments: Vec<Segment>,

    /// The batches that remain after the repair.
    pub run: Option<Run>,
    /// Whether the log is damaged before the run, in records that the snapshot contains.
    pub has_old_damage: bool,
    /// Highest epoch and end offset of the batches after the run that have a valid checksum.
    pub after_run: Option<LogPosition>,
    /// Ids of the voters in the last readable control record that lists them.
    pub voters: Option<Vec<i32>>,
    /// The run without its last batch, which `drop_unconfirmed` goes back to. `None` if the run has
    /// at most one batch, and also after `drop_unconfirmed` has gone back, which it can do by only
    /// one batch.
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
        for index in 0..scan.segments.len() {
            scan.read_segment(index)?;
        }

        // No later batch can confirm the epoch of the last batch. But if `synced-offset` has the
        // same end offset and another epoch, the epoch of the batch may be damaged.
        if let (Some(run), Some(synced)) = (scan.run, synced)
            && run.end.offset == synced.end_offset
            && run.epoch != synced.epoch
        {
            scan.drop_unconfirmed();
        }
        Ok(scan)
    }

    /// Adds the batches of a segment that have a valid checksum.
    fn read_segment(&mut self, index: usize) -> Result<(), MetadataLogError> {
        let Some(segment) = self.segments.get(index) else {
            return Ok(());
        };
        let path = segment.path.clone();
        let mut reader =
            IntactBatches::open(&path, segment.base_offset).map_err(io_error(&path))?;

        // The removal of old damage copies the end of a segment to a new segment, and then deletes
        // the original. After a crash in between, both contain the same batches. They are read only
        // from the later segment.
        let next_segment = self.segments.get(index + 1);
        let end_offset = next_segment.map_or(i64::MAX, |next| next.base_offset);

        while let Some(header) = reader.next_batch().map_err(io_error(&path))?
            && header.base_offset < end_offset
        {
            let start = Boundary {
                segment: index,
                position: reader.batch_position(),
                offset: header.base_offset,
            };
            let starts_epoch = header.is_control() && self.read_control(reader.batch());
            self.add_batch(start, &header, starts_epoch);
        }
        Ok(())
    }

    /// Returns the end of the intact part.
    pub fn end(&self) -> LogPosition {
        let run_end = match self.run {
            Some(run) if run.needed_from.is_some() => LogPosition {
                epoch: run.epoch,
                end_offset: run.end.offset,
            },
            // The snapshot contains all intact batches.
            _ => LogPosition::default(),
        };
        self.snapshot_end().max(run_end)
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
            // An empty segment at the end of the intact part is no damage.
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
        self.after_run.is_none()
            && self
                .rest()
                .all(|(segment, position)| ends_in_partial_batch(segment, position))
    }

    fn snapshot_end(&self) -> LogPosition {
        match &self.snapshot {
            Some((id, _)) => id.position(),
            None => LogPosition::default(),
        }
    }

    /// Finds the newest intact snapshot, the damaged ones that matter, and the voters.
    fn read_snapshots(&mut self, dir: &Path) -> Result<(), MetadataLogError> {
        for (id, path) in list_snapshots(dir)?.into_iter().rev() {
            // Older snapshots are never read, except for the bootstrap records.
            if self.snapshot.is_some() && id.end_offset > 0 {
                continue;
            }

            if self.voters.is_none() {
                self.read_snapshot_header(&path)?;
            }

            if snapshot_file::is_intact(&path).map_err(io_error(&path))? {
                self.snapshot.get_or_insert((id, path));
            } else {
                self.damaged_snapshots.push((id, path));
            }
        }
        Ok(())
    }

    /// Reads the control batches at the start of a snapshot, which may be intact even if the rest
    /// is not.
    fn read_snapshot_header(&mut self, path: &Path) -> Result<(), MetadataLogError> {
        let mut reader = IntactBatches::open(path, 0).map_err(io_error(path))?;
        while let Some(header) = reader.next_batch().map_err(io_error(path))?
            && header.is_control()
        {
            self.read_control(reader.batch());
        }
        Ok(())
    }

    /// Records the voters of a control batch. Returns whether it has a LeaderChange record.
    fn read_control(&mut self, batch: &[u8]) -> bool {
        let Ok(Some((_, entries))) = decode_first(batch) else {
            return false;
        };

        let mut starts_epoch = false;
        for entry in entries {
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

    /// Handles the next batch with a valid checksum. It continues the run, starts a new one, or
    /// follows damage. `starts_epoch` is set if it has a LeaderChange record.
    fn add_batch(&mut self, start: Boundary, header: &BatchHeader, starts_epoch: bool) {
        // The run cannot grow once there is a batch after it.
        if self.after_run.is_some() {
            self.add_after_run(header);
            return;
        }

        let adjacent = self.run.filter(|run| self.is_adjacent(run.end, start));
        if let Some(run) = adjacent
            && run.accepts_epoch(header, starts_epoch)
        {
            self.append_to_run(Some(run), start, header, starts_epoch);
            return;
        }

        if self.may_start_run(start, header, adjacent.is_some()) {
            // In an undamaged log, the only run begins with the first batch.
            self.has_old_damage |= start != self.log_start();
            self.append_to_run(None, start, header, starts_epoch);
            return;
        }

        // This batch is the first one after the run. In two cases, the last batch of the run may be
        // the damaged one instead:
        // - The two batches are adjacent, and only their epochs conflict. Either epoch may be
        //   wrong.
        // - The run is a single batch that follows old damage. The damage may extend into the base
        //   offset of that batch, which the checksum does not cover.
        let is_single_batch_after_damage = self.has_old_damage && self.previous.is_none();
        if adjacent.is_some() || is_single_batch_after_damage {
            self.drop_unconfirmed();
        }
        self.add_after_run(header);
    }

    /// Returns whether a new run may begin with this batch, because the snapshot contains all
    /// records before it.
    fn may_start_run(&self, start: Boundary, header: &BatchHeader, is_adjacent: bool) -> bool {
        let snapshot = self.snapshot_end();
        let has_needed_batches = self.run.is_some_and(|run| run.needed_from.is_some());
        if start.offset > snapshot.end_offset || has_needed_batches {
            return false;
        }

        // An adjacent batch gets here only if the run has rejected its epoch, so that epoch may be
        // damaged. This does not matter if the snapshot contains the batch. Otherwise the batch
        // must have the epoch of the snapshot.
        let is_needed = header.next_offset() > snapshot.end_offset;
        !is_adjacent || !is_needed || header.leader_epoch == snapshot.epoch
    }

    /// Makes this batch the last one of the run. It continues `previous`, or begins a new run if
    /// that is `None`.
    fn append_to_run(
        &mut self,
        previous: Option<Run>,
        start: Boundary,
        header: &BatchHeader,
        starts_epoch: bool,
    ) {
        let mut needed_from = previous.and_then(|run| run.needed_from);
        if needed_from.is_none() && header.next_offset() > self.snapshot_end().end_offset {
            needed_from = Some(start);
        }

        let run_in_same_epoch = previous.filter(|run| run.epoch == header.leader_epoch);
        // An epoch that begins without a LeaderChange record keeps the timestamp of its first batch
        // until that record arrives. `accepts_epoch` compares the two.
        let unannounced_since_ms = if starts_epoch {
            None
        } else if let Some(run) = run_in_same_epoch {
            run.unannounced_since_ms
        } else {
            Some(header.max_timestamp)
        };

        self.previous = previous;
        self.run = Some(Run {
            needed_from,
            end: Boundary {
                segment: start.segment,
                position: start.position + header.size_bytes() as u64,
                offset: header.next_offset(),
            },
            epoch: header.leader_epoch,
            is_confirmed: run_in_same_epoch.is_some(),
            unannounced_since_ms,
        });
    }

    /// Records a batch outside the run, unless the intact part contains its offsets.
    fn add_after_run(&mut self, header: &BatchHeader) {
        if header.next_offset() > self.end().end_offset {
            self.record_after_run(header.leader_epoch, header.next_offset());
        }
    }

    /// Returns where the first batch of an undamaged log begins.
    fn log_start(&self) -> Boundary {
        Boundary {
            segment: 0,
            position: 0,
            offset: self.segments.first().map_or(0, |first| first.base_offset),
        }
    }

    /// Returns whether neither bytes nor offsets lie between `end` and `start`.
    fn is_adjacent(&self, end: Boundary, start: Boundary) -> bool {
        if end == start {
            return true;
        }

        // Across segments, `end` must be the end of one file, and `start` the beginning of a file
        // that is named after its offset.
        let ends_segment = |segment: &Segment| segment.size_bytes == end.position;
        let starts_segment =
            |segment: &Segment| start.position == 0 && segment.base_offset == start.offset;
        end.offset == start.offset
            && self.segments.get(end.segment).is_some_and(ends_segment)
            && self.segments.get(start.segment).is_some_and(starts_segment)
    }

    /// Moves the last batch out of the run if it is needed and unconfirmed. Called when other
    /// evidence contradicts its epoch or its offset. The batch then counts as one after the run.
    pub fn drop_unconfirmed(&mut self) {
        if let Some(run) = self.run
            && !run.is_confirmed
            && run.needed_from.is_some()
        {
            self.run = self.previous.take();
            self.record_after_run(run.epoch, run.end.offset);
        }
    }

    /// Raises `after_run` to at least this epoch and this end offset.
    fn record_after_run(&mut self, epoch: i32, end_offset: i64) {
        let highest = self.after_run.unwrap_or(self.end());
        self.after_run = Some(LogPosition {
            epoch: highest.epoch.max(epoch),
            end_offset: highest.end_offset.max(end_offset),
        });
    }
}

/// Returns whether the bytes of a segment from `position` on are fewer than the batch that begins
/// there. Blocks.
fn ends_in_partial_batch(segment: &Segment, position: u64) -> bool {
    let remaining_bytes = segment.size_bytes - position;
    if remaining_bytes < HEADER_BYTES as u64 {
        return true;
    }

    let mut bytes = [0; HEADER_BYTES];
    let read = File::open(&segment.path).and_then(|file| file.read_exact_at(&mut bytes, position));
    if read.is_err() {
        return false;
    }
    BatchHeader::parse(&bytes).is_ok_and(|header| header.size_bytes() as u64 > remaining_bytes)
}
