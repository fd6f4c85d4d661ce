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
//! with the previous batch: the offsets have no gaps, and the epoch never decreases.
//!
//! The first batch of an epoch is *unconfirmed* until a second batch has the same epoch, because a
//! damaged epoch field can look like a new epoch. An unconfirmed batch is removed from the run if
//! the next batch contradicts it, or the file `synced-offset` does. That file has the end offset
//! and the epoch of the log at its last fsync.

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

/// The bytes of a segment from `position` to its end.
pub(super) struct Tail<'a> {
    pub segment: &'a Segment,
    pub position: u64,
}

/// A batch with a valid checksum.
struct Batch {
    start: Boundary,
    header: BatchHeader,
}

/// How a batch relates to the last batch of the run.
#[derive(Clone, Copy)]
enum Link {
    /// The batch directly follows this run, and has a valid epoch.
    Continues(Run),
    /// The batch directly follows the run, but one of the two epochs must be damaged.
    EpochConflict,
    /// Bytes or offsets lie between the run and the batch, or there is no run yet.
    Gap,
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
    batch_count: usize,
    /// Whether the last batch has the epoch of its predecessor.
    is_confirmed: bool,
}

/// Returns the ids of the voters in the last record of a control batch that lists them.
fn voters_in(batch: &[u8]) -> Option<Vec<i32>> {
    let (_, entries) = decode_first(batch).ok()??;
    entries.into_iter().rev().find_map(|entry| match entry {
        Entry::Control(ControlRecord::LeaderChange(change)) => {
            Some(change.voters.iter().map(|(id, _)| *id).collect())
        }
        Entry::Control(ControlRecord::KRaftVoters(voters)) => {
            Some(voters.iter().map(|voter| voter.id).collect())
        }
        _ => None,
    })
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
    /// The value of `run` before its last batch was appended, with which `drop_unconfirmed` undoes
    /// that append.
    run_before_last_batch: Option<Run>,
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

    /// Finds the newest intact snapshot, the damaged ones that matter, and the voters.
    fn read_snapshots(&mut self, dir: &Path) -> Result<(), MetadataLogError> {
        for (id, path) in list_snapshots(dir)?.into_iter().rev() {
            // The node reads only the newest intact snapshot, and the one with the bootstrap
            // records.
            let has_bootstrap_records = id.end_offset <= 0;
            if self.snapshot.is_some() && !has_bootstrap_records {
                continue;
            }

            if self.voters.is_none() {
                self.read_snapshot_voters(&path)?;
            }

            if !snapshot_file::is_intact(&path).map_err(io_error(&path))? {
                self.damaged_snapshots.push((id, path));
            } else if self.snapshot.is_none() {
                self.snapshot = Some((id, path));
            }
        }
        Ok(())
    }

    /// Reads the voters from the control batches at the start of a snapshot, which may be intact
    /// even if the rest is not.
    fn read_snapshot_voters(&mut self, path: &Path) -> Result<(), MetadataLogError> {
        let mut reader = IntactBatches::open(path, 0).map_err(io_error(path))?;
        while let Some(header) = reader.next_batch().map_err(io_error(path))?
            && header.is_control()
        {
            if let Some(voters) = voters_in(reader.batch()) {
                self.voters = Some(voters);
            }
        }
        Ok(())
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
            if header.is_control()
                && let Some(voters) = voters_in(reader.batch())
            {
                self.voters = Some(voters);
            }
            self.add_batch(&Batch { start, header });
        }
        Ok(())
    }

    /// Handles the next batch. It continues the run, starts a new run, or lies after the run.
    fn add_batch(&mut self, batch: &Batch) {
        // The run cannot grow once there is a batch after it.
        if self.after_run.is_some() {
            self.add_after_run(batch);
            return;
        }

        let link = self.link_to_run(batch);
        if let Link::Continues(run) = link {
            self.append_to_run(Some(run), batch);
        } else if self.may_start_run(batch, link) {
            // In an undamaged log, the only run begins with the first batch.
            if batch.start != self.log_start() {
                self.has_old_damage = true;
            }
            self.append_to_run(None, batch);
        } else {
            if self.may_end_with_damaged_batch(link) {
                self.drop_unconfirmed();
            }
            self.add_after_run(batch);
        }
    }

    fn link_to_run(&self, batch: &Batch) -> Link {
        let Some(run) = self.run else {
            return Link::Gap;
        };

        if !self.is_adjacent(run.end, batch.start) {
            Link::Gap
        } else if batch.header.leader_epoch >= run.epoch {
            Link::Continues(run)
        } else {
            Link::EpochConflict
        }
    }

    /// Returns whether a new run may begin with this batch and replace the current one.
    fn may_start_run(&self, batch: &Batch, link: Link) -> bool {
        let snapshot = self.snapshot_end();

        // All records before a new run are removed, so the snapshot must contain them.
        let has_needed_batches = self.run.is_some_and(|run| run.needed_from.is_some());
        if batch.start.offset > snapshot.end_offset || has_needed_batches {
            return false;
        }

        // After a conflict, the epoch of this batch may be damaged. That matters only for a needed
        // batch, whose epoch the snapshot must then confirm.
        if matches!(link, Link::EpochConflict) && self.is_needed(batch) {
            return batch.header.leader_epoch == snapshot.epoch;
        }
        true
    }

    /// Returns whether the last batch of the run may be the reason why the next batch does not
    /// continue it.
    fn may_end_with_damaged_batch(&self, link: Link) -> bool {
        match link {
            Link::Continues(_) => false,
            // Either of the two epochs may be wrong.
            Link::EpochConflict => true,
            // Old damage may extend into the base offset of the batch that follows it. Only a
            // second batch in the run would have confirmed that offset.
            Link::Gap => self.has_old_damage && self.run.is_some_and(|run| run.batch_count == 1),
        }
    }

    /// Makes this batch the last one of the run. It continues `previous`, or begins a new run if
    /// that is `None`.
    fn append_to_run(&mut self, previous: Option<Run>, batch: &Batch) {
        let Batch { start, header } = batch;

        let mut needed_from = previous.and_then(|run| run.needed_from);
        if needed_from.is_none() && self.is_needed(batch) {
            needed_from = Some(*start);
        }

        self.run_before_last_batch = previous;
        self.run = Some(Run {
            needed_from,
            end: Boundary {
                segment: start.segment,
                position: start.position + header.size_bytes() as u64,
                offset: header.next_offset(),
            },
            epoch: header.leader_epoch,
            batch_count: previous.map_or(0, |run| run.batch_count) + 1,
            is_confirmed: previous.is_some_and(|run| run.epoch == header.leader_epoch),
        });
    }

    /// Records a batch outside the run, unless the intact part contains its offsets.
    fn add_after_run(&mut self, batch: &Batch) {
        let end_offset = batch.header.next_offset();
        if end_offset > self.end().end_offset {
            self.raise_after_run(batch.header.leader_epoch, end_offset);
        }
    }

    /// Returns whether the batch has records that the snapshot lacks.
    fn is_needed(&self, batch: &Batch) -> bool {
        batch.header.next_offset() > self.snapshot_end().end_offset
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
            self.run = self.run_before_last_batch.take();
            self.raise_after_run(run.epoch, run.end.offset);
        }
    }

    /// Raises `after_run` to at least this epoch and this end offset.
    fn raise_after_run(&mut self, epoch: i32, end_offset: i64) {
        let highest = self.after_run.unwrap_or(self.end());
        self.after_run = Some(LogPosition {
            epoch: highest.epoch.max(epoch),
            end_offset: highest.end_offset.max(end_offset),
        });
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

    fn snapshot_end(&self) -> LogPosition {
        match &self.snapshot {
            Some((id, _)) => id.position(),
            None => LogPosition::default(),
        }
    }

    /// Returns everything that follows the run, in log order: the rest of its last segment, and the
    /// later segments.
    pub fn tails(&self) -> Vec<Tail<'_>> {
        let mut tails = Vec::new();
        if let Some(run) = self.run
            && let Some(segment) = self.segments.get(run.end.segment)
            && run.end.position < segment.size_bytes
        {
            let position = run.end.position;
            tails.push(Tail { segment, position });
        }

        let first_later_index = self.run.map_or(0, |run| run.end.segment + 1);
        for segment in self.segments.iter().skip(first_later_index) {
            // An empty segment at the end of the intact part is no damage.
            if segment.size_bytes == 0 && segment.base_offset == self.end().end_offset {
                continue;
            }
            tails.push(Tail {
                segment,
                position: 0,
            });
        }
        tails
    }

    /// Returns whether the last byte of the log is that of an intact batch.
    pub fn ends_with_whole_batch(&self) -> bool {
        let last_segment_has_data = self.segments.last().is_some_and(|last| last.size_bytes > 0);
        last_segment_has_data && self.tails().is_empty()
    }

    /// Returns whether at most the start of one batch follows the run, as in a copy of a file that
    /// was growing. Blocks.
    pub fn ends_without_damage(&self) -> bool {
        self.after_run.is_none() && self.tails().iter().all(Tail::is_partial_batch)
    }
}

impl Tail<'_> {
    /// Returns whether the tail is shorter than the batch that begins there. Blocks.
    fn is_partial_batch(&self) -> bool {
        let size_bytes = self.segment.size_bytes - self.position;
        if size_bytes < HEADER_BYTES as u64 {
            return true;
        }

        let mut bytes = [0; HEADER_BYTES];
        let read = File::open(&self.segment.path)
            .and_then(|file| file.read_exact_at(&mut bytes, self.position));
        if read.is_err() {
            return false;
        }
        BatchHeader::parse(&bytes).is_ok_and(|header| header.size_bytes() as u64 > size_bytes)
    }
}
