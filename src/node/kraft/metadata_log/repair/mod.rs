//! Repair of the files in `__cluster_metadata-0` before the log is opened
//! (`docs/developing/repair.md`).
//!
//! The repair keeps the newest intact snapshot and the intact batches that continue it, and the
//! node fetches the rest from the quorum leader. A controller first stores where its log ended,
//! because it may have acknowledged the removed records. Each step can be interrupted and repeated.
//!
//! Apache Kafka only truncates a damaged log, which can lose committed records:
//!
//! 1. Voters A and B store a record, which commits it. Voter C lags behind.
//! 2. A stops. B restarts, finds the record damaged, and truncates it.
//! 3. B votes for C, which becomes the leader without the record.
//!
//! Here, B votes as if its log still had its old length, and so rejects C. The terms:
//!
//! - The *intact part* is the newest intact snapshot and the *run* of batches that continues it.
//! - The *lost end* is where the log ended before the damage. A controller keeps it in the file
//!   `lost-offset` until it has fetched the records again.
//! - A log *ends early* if its last records are missing, but nothing else is damaged. A backup of a
//!   running node looks like this. All voters may come from such backups, so the records are given
//!   up if no voter has them.
//! - A *change* is a record other than a NoOpRecord. The file `committed-offset` has the end of the
//!   last committed change, and `synced-offset` has the end of the log at the last fsync.
//!
//! A repair has three phases: `RepairPlan::make` reads the files and finds the lost end, `check`
//! refuses the cases that need a decision of the operator, and `apply` changes the files.
//!
//! Reading order: `scan`, this file, `manual` (the repairs that need a decision of the operator).

pub mod manual;
mod scan;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_base::ids::{METADATA_TOPIC, METADATA_TOPIC_ID};
use ottla_config::BrokerConfig;
use ottla_metadata::raft::LogPosition;
use ottla_storage::disk::Disk;
use ottla_storage::names::FileKind;
use ottla_storage::{Log, LogDirs, read_topic_id};
use tracing::{info, warn};

use self::scan::{Scan, Tail};
use super::positions::{self, COMMITTED, LOST, SYNCED};
use super::quorum_state::{self, QuorumState, QuorumStateError};
use super::store::{MetadataLog, MetadataLogError, io_error, log_config};

/// Suffix of the removed data that a controller keeps until it has the records again. The only
/// voter never deletes it.
const DAMAGED_SUFFIX: &str = "damaged";

/// Repairs the metadata log and opens it. `dirs` starts with the directory that contains it.
/// Blocks.
pub fn open(
    config: &BrokerConfig,
    dirs: &LogDirs,
    now_ms: i64,
) -> Result<Arc<Log>, MetadataLogError> {
    if let (Some(plan), Some(first)) = (RepairPlan::make(config)?, dirs.dirs().first()) {
        plan.check(config)?;
        plan.apply(config, first.disk())?;
    }
    Ok(dirs.open_metadata_log(Arc::new(log_config(config)), now_ms)?)
}

/// Returns the command line of `ottla repair-metadata` for this node, for error messages.
pub fn command(config: &BrokerConfig, option: &str) -> String {
    match config.file() {
        Some(file) => format!("ottla repair-metadata --config {} {option}", file.display()),
        None => format!("ottla repair-metadata {option}"),
    }
}

/// Returns the path of `__cluster_metadata-0`.
pub(super) fn log_dir(config: &BrokerConfig) -> PathBuf {
    let name = TopicPartition::new(METADATA_TOPIC, 0).to_string();
    config.metadata_log_dir.join(name)
}

/// The damage in the metadata log directory of a node.
pub struct RepairPlan {
    dir: PathBuf,
    scan: Scan,
    /// The state that `quorum-state` and its copy must contain. An error if the file is damaged and
    /// has no current copy; `check` and `restore_quorum_state` handle that case.
    quorum_state: Result<Option<QuorumState>, QuorumStateError>,
    /// End of the records that the log has contained, if its intact part ends earlier.
    lost_end: Option<LogPosition>,
    /// Whether the lost records are only missing from the end of the log, as in a backup of a
    /// running node.
    ends_early: bool,
}

/// Evidence that the log was longer than its intact part. Each field is the log end according to
/// one source, or `None` if that source shows nothing beyond the intact part.
struct LossEvidence {
    /// A snapshot that is damaged or missing.
    lost_snapshot: Option<LogPosition>,
    /// The `lost-offset` file of a repair that is not complete.
    earlier_repair: Option<LogPosition>,
    /// The `synced-offset` file.
    synced: Option<LogPosition>,
    /// Intact batches that follow the damage.
    after_run: Option<LogPosition>,
}

impl LossEvidence {
    /// Returns whether the loss always counts. With the other two sources alone, the missing
    /// records may be NoOpRecords, or may never have been committed.
    fn is_certain(&self) -> bool {
        self.lost_snapshot.is_some() || self.earlier_repair.is_some()
    }

    fn highest_end(&self) -> Option<LogPosition> {
        let ends = [
            self.lost_snapshot,
            self.earlier_repair,
            self.synced,
            self.after_run,
        ];
        ends.into_iter().flatten().max()
    }
}

impl RepairPlan {
    /// Reads the directory without changing it. Returns `None` if it does not exist. Blocks.
    pub fn make(config: &BrokerConfig) -> Result<Option<Self>, MetadataLogError> {
        let dir = log_dir(config);
        if !dir.exists() {
            return Ok(None);
        }

        let synced = positions::read(&dir, SYNCED);
        let mut scan = Scan::of(&dir, synced)?;

        // If damage has raised the epoch of the last batch, a broker would reject every leader as
        // outdated. The scan detects such damage with `synced-offset`, but a broker rarely writes
        // that file. Its last epoch is therefore also compared with `quorum-state`.
        if !config.is_controller
            && let Ok(Some(state)) = QuorumState::read(&dir)
            && state.leader_epoch < scan.end().epoch
        {
            scan.drop_unconfirmed();
        }

        // Damaged contents are part of the plan, but an I/O error cannot be repaired.
        let quorum_state = QuorumState::recover(&dir, scan.end().epoch, config.is_controller);
        if let Err(error @ QuorumStateError::Io { .. }) = quorum_state {
            return Err(error.into());
        }

        let mut plan = Self {
            dir,
            scan,
            quorum_state,
            lost_end: None,
            ends_early: false,
        };
        let evidence = plan.loss_evidence(config, synced);
        plan.lost_end = plan.find_lost_end(config, &evidence);
        plan.ends_early = plan.lost_end.is_some() && plan.is_early_end(&evidence);
        Ok(Some(plan))
    }

    fn loss_evidence(&self, config: &BrokerConfig, synced: Option<LogPosition>) -> LossEvidence {
        let earlier_repair = stored_lost_end(&self.dir).map(|end| self.limit_epoch(end));
        let after_run = self.scan.after_run.map(|end| self.limit_epoch(end));
        let synced = if self.may_be_backup(config) {
            None
        } else {
            synced
        };

        let intact_end = self.scan.end();
        let is_beyond_intact_part = |end: &LogPosition| *end > intact_end;
        LossEvidence {
            lost_snapshot: self.lost_snapshot_end().filter(is_beyond_intact_part),
            earlier_repair: earlier_repair.filter(is_beyond_intact_part),
            synced: synced.filter(is_beyond_intact_part),
            after_run: after_run.filter(is_beyond_intact_part),
        }
    }

    /// Returns where the log ended before the damage; `None` if no records have to be recovered.
    fn find_lost_end(&self, config: &BrokerConfig, evidence: &LossEvidence) -> Option<LogPosition> {
        if evidence.is_certain() {
            return evidence.highest_end();
        }

        // The only voter cannot fetch records from anywhere, so a loss keeps it from starting. It
        // continues without the missing records if they contain no committed change.
        let is_only_voter = config.is_controller && !self.has_other_voters(config);
        if is_only_voter && self.has_all_committed_changes(evidence) {
            return None;
        }
        evidence.highest_end()
    }

    /// Returns whether the lost records are missing from the end of an otherwise undamaged log.
    fn is_early_end(&self, evidence: &LossEvidence) -> bool {
        if evidence.lost_snapshot.is_some() {
            return false;
        }

        // An earlier repair has already removed any damaged bytes, so only its `lost-offset` file
        // shows whether there were some.
        if evidence.earlier_repair.is_some() && !positions::has_early_end(&self.dir) {
            return false;
        }
        self.scan.ends_without_damage()
    }

    /// Returns the end of the latest snapshot that is damaged or missing. A snapshot is missing if
    /// the log starts after the end of the intact part.
    fn lost_snapshot_end(&self) -> Option<LogPosition> {
        let intact_end = self.scan.end();
        let log_start = self
            .scan
            .segments
            .first()
            .map_or(0, |first| first.base_offset);
        let missing_end = (log_start > intact_end.end_offset).then_some(LogPosition {
            end_offset: log_start,
            ..intact_end
        });

        let damaged_end = self
            .scan
            .damaged_snapshots
            .iter()
            .map(|(id, _)| id.position())
            .max();
        missing_end.max(damaged_end)
    }

    /// Caps the epoch of `position` at the highest epoch that this node can have seen.
    ///
    /// The epoch can be too high in two ways. The position may come from a batch after the run,
    /// whose epoch may be damaged. Or it is the stored `lost-offset`, which counts as the highest
    /// possible position if that file is unreadable.
    ///
    /// With an epoch that is too high, this controller would reject every candidate. No valid batch
    /// has a later epoch than `quorum-state`. If that state is unknown, there is no limit to apply.
    fn limit_epoch(&self, position: LogPosition) -> LogPosition {
        let Ok(Some(state)) = &self.quorum_state else {
            return position;
        };

        let epoch_max = state.leader_epoch.max(self.scan.end().epoch);
        LogPosition {
            epoch: position.epoch.min(epoch_max),
            ..position
        }
    }

    /// Returns whether the log looks like a backup of a running node, so that `synced-offset` is no
    /// evidence of a loss.
    ///
    /// A backup copies the segment first and `synced-offset` later. If the node appends records in
    /// between, the copied offset is beyond the end of the copied log. Such a log ends with a whole
    /// batch, which a damaged log rarely does.
    fn may_be_backup(&self, config: &BrokerConfig) -> bool {
        if !self.scan.ends_with_whole_batch() {
            return false;
        }

        let is_one_of_several_voters = config.is_controller && self.has_other_voters(config);
        if !is_one_of_several_voters {
            return true;
        }

        // Such a voter must also have all changes that it knows as committed. Otherwise it could
        // help to elect a leader that lacks them.
        let committed = positions::read(&self.dir, COMMITTED);
        committed.is_some_and(|committed| committed <= self.scan.end())
    }

    /// Returns whether the intact part of the only voter includes all changes that it is known to
    /// have committed.
    fn has_all_committed_changes(&self, evidence: &LossEvidence) -> bool {
        // Apache Kafka does not update `committed-offset` and `synced-offset`, so they count only
        // if Ottla has written the last epoch. A current copy of `quorum-state` proves that,
        // because only Ottla writes the copy.
        let intact_end = self.scan.end();
        let last_epoch = self.scan.after_run.unwrap_or(intact_end).epoch;
        if !QuorumState::has_current_copy(&self.dir, last_epoch) {
            return false;
        }

        match positions::read(&self.dir, COMMITTED) {
            Some(committed) => committed <= intact_end,
            // Any synced record may be a committed change, so none of them may be missing.
            None => evidence.synced.is_none(),
        }
    }

    /// Returns the damaged file, if the node has to fetch lost records from the quorum leader.
    pub fn lost_records(&self) -> Option<&Path> {
        self.lost_end.map(|_| self.damaged_file())
    }

    /// Fails if the repair needs a decision of the operator.
    pub fn check(&self, config: &BrokerConfig) -> Result<(), MetadataLogError> {
        // A broker does not vote, and can fetch all records again.
        if !config.is_controller {
            return Ok(());
        }

        let refuse = |text: String| Err(MetadataLogError::NeedsOperator(text));
        let has_other_voters = self.has_other_voters(config);
        if has_other_voters && let Err(error) = &self.quorum_state {
            return refuse(format!(
                "{error}. The file is damaged, and without it this controller could vote twice in \
                 one epoch. When all other controllers follow the same leader, get its epoch from \
                 `kafka-metadata-quorum describe --status`, and run: {}",
                command(config, "--leader-epoch EPOCH")
            ));
        }

        if !has_other_voters && let Some(lost_end) = self.lost_end {
            return refuse(format!(
                "{} is damaged: the metadata log is intact up to offset {}, but it ended at {}, \
                 and no other controller is known. If the cluster has other controllers, list all \
                 controllers in controller.quorum.bootstrap.servers, and run: {}. Otherwise \
                 restore the directory from a backup, or give up the damaged records: {}",
                self.damaged_file().display(),
                self.scan.end().end_offset,
                lost_end.end_offset,
                command(config, "--fetch-from-quorum"),
                command(config, "--accept-loss")
            ));
        }

        // The only snapshot of an empty log is the one from formatting. If it is damaged, no
        // metadata is lost, but its initial voters and feature levels are needed.
        let is_log_empty = self.lost_end.is_none() && self.scan.end().end_offset == 0;
        if is_log_empty && let Some((_, path)) = self.scan.damaged_snapshots.last() {
            return refuse(format!(
                "{} is damaged. The metadata log is still empty: remove meta.properties and \
                 __cluster_metadata-0 from {}, and run `ottla format` again",
                path.display(),
                config.metadata_log_dir.display()
            ));
        }
        Ok(())
    }

    /// Returns whether there is evidence of another voter. If no record that lists the voters is
    /// readable, several addresses in `controller.quorum.bootstrap.servers` count as evidence.
    fn has_other_voters(&self, config: &BrokerConfig) -> bool {
        let is_other = |id: i32| id >= 0 && id != config.node_id;
        let in_log = match &self.scan.voters {
            Some(voters) => voters.iter().copied().any(is_other),
            None => config.bootstrap_controllers.len() > 1,
        };
        let in_config = config.voters.iter().any(|voter| is_other(voter.id));
        let knows_other_leader =
            matches!(&self.quorum_state, Ok(Some(state)) if is_other(state.leader_id));

        // An earlier repair may have truncated the records that added the other voters. Its
        // `lost-offset` file still proves that they exist, because the only voter never writes it.
        in_log || in_config || knows_other_leader || self.dir.join(LOST).exists()
    }

    /// Returns the file to name in messages: a damaged snapshot, or else the segment in which the
    /// intact part ends.
    fn damaged_file(&self) -> &Path {
        if let Some((_, path)) = self.scan.damaged_snapshots.first() {
            return path;
        }

        if let Some(run) = self.scan.run
            && let Some(segment) = self.scan.segments.get(run.end.segment)
        {
            return &segment.path;
        }

        // There is no run, so the damage begins at the start of the log.
        match self.scan.tails().first() {
            Some(tail) => &tail.segment.path,
            None => &self.dir,
        }
    }

    /// Changes the files so that the log can be opened. Blocks.
    fn apply(&self, config: &BrokerConfig, disk: &Disk) -> Result<(), MetadataLogError> {
        self.restore_quorum_state(disk)?;

        // The old end of the log is stored before anything is removed, so that it survives a crash.
        if let Some(lost_end) = self.lost_end {
            self.record_lost_end(config, disk, lost_end)?;
        }
        self.remove_outdated_synced_offset(disk)?;

        // The removed records of a controller may be the last copy, so it keeps them. A broker can
        // always fetch them again.
        let removes_records = self.lost_end.is_some() || self.scan.after_run.is_some();
        let disposal = if config.is_controller && removes_records {
            Disposal::KeepCopy
        } else {
            Disposal::Delete
        };
        for (_, path) in &self.scan.damaged_snapshots {
            warn!(file = %path.display(), "removing damaged metadata snapshot");
            remove_file(disk, path, disposal)?;
        }
        // The segments are removed from the end, so that an interruption leaves no new gap.
        for Tail { segment, position } in self.scan.tails().into_iter().rev() {
            warn!(
                file = %segment.path.display(),
                position,
                "truncating the metadata log after its last intact batch"
            );
            remove_from(disk, &segment.path, position, disposal)?;
        }
        if self.scan.has_old_damage {
            self.remove_old_damage(disk)?;
        }

        // Neither file has a checksum, and the log writes both again when it is opened.
        disk.remove(&self.dir.join("leader-epoch-checkpoint"))?;
        if !read_topic_id(&self.dir).is_ok_and(|id| id == Some(METADATA_TOPIC_ID)) {
            disk.remove(&self.dir.join("partition.metadata"))?;
        }
        Ok(())
    }

    /// Logs the loss. A controller also writes `lost-offset`, because it must vote as if it still
    /// had the records.
    fn record_lost_end(
        &self,
        config: &BrokerConfig,
        disk: &Disk,
        lost_end: LogPosition,
    ) -> Result<(), MetadataLogError> {
        warn!(
            file = %self.damaged_file().display(),
            offset = self.scan.end().end_offset,
            lost_end_offset = lost_end.end_offset,
            "metadata log is damaged; fetching the records again from the quorum leader"
        );
        if !config.is_controller {
            return Ok(());
        }

        // After the truncation, the next start cannot distinguish an early end from damage.
        if self.ends_early {
            positions::replace_with_early_end(disk, &self.dir, lost_end)?;
        } else {
            positions::replace(disk, &self.dir, LOST, lost_end)?;
        }
        Ok(())
    }

    /// Removes `synced-offset` if records are lost, or if it is beyond the end of the repaired log.
    fn remove_outdated_synced_offset(&self, disk: &Disk) -> Result<(), MetadataLogError> {
        let is_ahead_of_log = positions::read(&self.dir, SYNCED) > Some(self.scan.end());
        if self.lost_end.is_none() && is_ahead_of_log {
            warn!(
                offset = self.scan.end().end_offset,
                "metadata log ends before its synced offset, as in a copy of a running node"
            );
        }

        if self.lost_end.is_some() || is_ahead_of_log {
            disk.remove(&self.dir.join(SYNCED))?;
        }
        Ok(())
    }

    /// Writes `quorum-state` and its copy again if one of them is wrong, or removes a file that
    /// cannot be restored.
    fn restore_quorum_state(&self, disk: &Disk) -> Result<(), MetadataLogError> {
        match &self.quorum_state {
            Ok(Some(state)) if !state.is_stored(&self.dir) => {
                // A missing or outdated copy alone is no damage.
                let in_file = QuorumState::read(&self.dir).ok().flatten();
                if in_file.as_ref() != Some(state) {
                    warn!(
                        epoch = state.leader_epoch,
                        "quorum-state is damaged or differs from its copy; restoring it"
                    );
                }
                state.write(disk, &self.dir)?;
            }
            Ok(_) => {}
            // `check` has refused this case for a controller with other voters. A broker does not
            // vote, and the only voter has no rival for its vote, so both can do without the file.
            Err(error) => {
                warn!(
                    %error,
                    "quorum-state is damaged; continuing with the epoch of the metadata log"
                );
                disk.remove(&self.dir.join(quorum_state::FILE_NAME))?;
            }
        }
        Ok(())
    }

    /// Removes the start of the log up to the first batch that the snapshot lacks. That part is
    /// damaged, and as leader this node would serve it to its followers.
    fn remove_old_damage(&self, disk: &Disk) -> Result<(), MetadataLogError> {
        warn!(
            "metadata log is damaged before its latest snapshot; removing the records that the \
             snapshot contains"
        );
        let Some(run) = self.scan.run else {
            return Ok(());
        };

        let Some(start) = run.needed_from else {
            // The snapshot contains the whole run.
            return self.remove_segments_before(disk, run.end.segment + 1);
        };
        let Some(segment) = self.scan.segments.get(start.segment) else {
            return Ok(());
        };

        // The first needed batch must begin a segment that is named after its offset.
        let first_path = self.dir.join(FileKind::Log.file_name(start.offset));
        if segment.path == first_path {
            // The segment has the right name. Any bytes before the batch are removed in place.
            if start.position > 0 {
                copy_from(disk, &segment.path, start.position, &first_path)?;
            }
            self.remove_segments_before(disk, start.segment)
        } else {
            // The needed batches are copied to a new segment, which replaces this one.
            copy_from(disk, &segment.path, start.position, &first_path)?;
            self.remove_segments_before(disk, start.segment + 1)
        }
    }

    /// Deletes the segments before `index` in [`Scan::segments`].
    fn remove_segments_before(&self, disk: &Disk, index: usize) -> Result<(), MetadataLogError> {
        for segment in self.scan.segments.iter().take(index) {
            remove_file(disk, &segment.path, Disposal::Delete)?;
        }
        Ok(())
    }
}

impl MetadataLog {
    /// Returns where the log ended before its damaged records were removed; `None` if no records
    /// are missing.
    pub(crate) fn lost_end(&self) -> Option<LogPosition> {
        stored_lost_end(self.dir())
    }

    /// Returns whether this controller may give up its lost records if no voter has them. That is
    /// allowed if the log may come from a backup, because all voters may then lack the records.
    pub(crate) fn may_give_up_lost(&self) -> bool {
        self.is_restored() || positions::has_early_end(self.dir())
    }

    /// Records that the log no longer lacks records. Deletes the damaged data, unless
    /// `keeps_copies` is set because the node may have given up records. Blocks.
    pub(crate) fn complete_repair(&self, keeps_copies: bool) -> Result<(), MetadataLogError> {
        // The fetched records must be durable before the evidence of their loss is removed.
        let end_offset = self.sync()?;

        let disk = self.log().disk();
        for entry in fs::read_dir(self.dir()).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_copy = path.extension() == Some(DAMAGED_SUFFIX.as_ref());
            if is_copy && !keeps_copies {
                self.retry(|| disk.remove(&path))?;
            }
        }
        self.retry(|| disk.remove(&self.dir().join(LOST)))?;

        info!(
            end_offset,
            "metadata log repaired; this controller takes part in elections again"
        );
        Ok(())
    }
}

/// Returns the position in `lost-offset`, or the highest possible one if the file exists but is
/// unreadable. Any record may then be lost, so this controller must reject every candidate.
fn stored_lost_end(dir: &Path) -> Option<LogPosition> {
    if !dir.join(LOST).exists() {
        return None;
    }

    let highest = LogPosition {
        epoch: i32::MAX,
        end_offset: i64::MAX,
    };
    Some(positions::read(dir, LOST).unwrap_or(highest))
}

/// What happens to the bytes that the repair removes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposal {
    Delete,
    /// The bytes move to a file with [`DAMAGED_SUFFIX`].
    KeepCopy,
}

/// Durably removes a whole file.
fn remove_file(disk: &Disk, path: &Path, disposal: Disposal) -> Result<(), MetadataLogError> {
    remove_from(disk, path, 0, disposal)
}

/// Durably removes the bytes of a file from `position` on, and the file itself if none remain.
fn remove_from(
    disk: &Disk,
    path: &Path,
    position: u64,
    disposal: Disposal,
) -> Result<(), MetadataLogError> {
    let keeps_copy = disposal == Disposal::KeepCopy;
    let copy = path.with_added_extension(DAMAGED_SUFFIX);

    if position > 0 {
        if keeps_copy {
            copy_from(disk, path, position, &copy)?;
        }
        let file = disk.open(path)?;
        disk.truncate(&file, path, position)?;
        return Ok(disk.sync(&file, path)?);
    }

    if keeps_copy {
        disk.rename(path, &copy)?;
    } else {
        disk.remove(path)?;
    }
    Ok(disk.sync_dir(path.parent().unwrap_or(path))?)
}

/// Atomically creates the file `to` with the bytes of `from` after `position`.
fn copy_from(disk: &Disk, from: &Path, position: u64, to: &Path) -> Result<(), MetadataLogError> {
    // After a crash, opening the log removes files with this suffix.
    let temporary = to.with_added_extension("deleted");
    disk.remove(&temporary)?;
    let mut copy = disk.create(&temporary)?;

    let mut source = File::open(from).map_err(io_error(from))?;
    source
        .seek(SeekFrom::Start(position))
        .map_err(io_error(from))?;
    io::copy(&mut source, &mut copy).map_err(io_error(&temporary))?;

    disk.sync(&copy, &temporary)?;
    disk.rename(&temporary, to)?;
    Ok(disk.sync_dir(to.parent().unwrap_or(to))?)
}
