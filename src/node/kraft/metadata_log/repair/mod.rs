//! Repair of the files in `__cluster_metadata-0` before the log is opened (decision 27).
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

use self::scan::Scan;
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

impl RepairPlan {
    /// Reads the directory without changing it. Returns `None` if it does not exist. Blocks.
    pub fn make(config: &BrokerConfig) -> Result<Option<Self>, MetadataLogError> {
        let dir = log_dir(config);
        if !dir.exists() {
            return Ok(None);
        }

        let synced = positions::read(&dir, SYNCED);
        let mut scan = Scan::of(&dir, synced)?;

        // Damage may have raised the epoch of the last batch, and a broker would then reject every
        // leader as outdated. A broker rarely syncs its log, so `synced-offset` does not reveal
        // this. An epoch above the one in `quorum-state` does.
        if !config.is_controller
            && let Ok(Some(state)) = QuorumState::read(&dir)
            && state.leader_epoch < scan.end().epoch
        {
            scan.drop_unconfirmed();
        }

        // Damaged contents are part of the plan, but an I/O error cannot be repaired.
        let quorum_state = QuorumState::restored(&dir, scan.end().epoch, config.is_controller);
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
        plan.find_lost_records(config, synced);
        Ok(Some(plan))
    }

    /// Sets `lost_end` and `ends_early` from all evidence that the log was longer than its intact
    /// part. In the comparisons, `None` is less than any position.
    fn find_lost_records(&mut self, config: &BrokerConfig, synced: Option<LogPosition>) {
        let intact_end = self.scan.end();

        // Certain evidence: a damaged or missing snapshot, or a repair that is not complete.
        let snapshot_end = self.lost_snapshot_end();
        let earlier_repair_end = stored_lost_end(&self.dir).map(|end| self.limit_epoch(end));
        let certain_end = snapshot_end.max(earlier_repair_end);

        // Weaker evidence: records that were synced, or intact batches that follow the damage.
        let synced_end = if self.may_be_backup(config) {
            None
        } else {
            synced
        };
        let after_run_end = self.scan.after_run.map(|end| self.limit_epoch(end));

        // The only voter cannot fetch records from anywhere. It ignores the weaker evidence if the
        // missing records contain no committed change.
        let has_certain_loss = certain_end > Some(intact_end);
        if !has_certain_loss && self.is_only_voter_with_all_changes(config, synced_end) {
            return;
        }

        let highest_end = certain_end.max(synced_end).max(after_run_end);
        if highest_end <= Some(intact_end) {
            return;
        }
        self.lost_end = highest_end;

        // Distinguish damage from an early end. The `lost-offset` file of an earlier repair counts
        // as damage, unless that repair has noted an early end in it.
        let damaged_end = if positions::has_early_end(&self.dir) {
            snapshot_end
        } else {
            certain_end
        };
        self.ends_early = damaged_end <= Some(intact_end) && self.scan.ends_without_damage();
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
        // One of several voters must also have all changes that it knows as committed. Otherwise it
        // could help to elect a leader that lacks them.
        let shares_quorum = config.is_controller && self.has_other_voters(config);
        let committed = positions::read(&self.dir, COMMITTED);
        let has_all_changes = committed.is_some_and(|committed| committed <= self.scan.end());

        self.scan.ends_with_whole_batch() && (has_all_changes || !shares_quorum)
    }

    /// Returns whether this is the only voter, and its intact records include all changes that it
    /// is known to have committed. Any later records are NoOpRecords, or were not synced before a
    /// power failure.
    fn is_only_voter_with_all_changes(
        &self,
        config: &BrokerConfig,
        synced: Option<LogPosition>,
    ) -> bool {
        if !config.is_controller || self.has_other_voters(config) {
            return false;
        }

        // If Apache Kafka has run on this directory, `committed-offset` and `synced-offset` are
        // outdated. Only Ottla writes the copy of `quorum-state`, so a current copy shows that
        // Ottla has written the last epoch.
        let end = self.scan.end();
        let last_epoch = self.scan.after_run.unwrap_or(end).epoch;
        if !QuorumState::has_current_copy(&self.dir, last_epoch) {
            return false;
        }

        // Without `committed-offset`, every synced record may be a committed change. If both files
        // are missing, no loss is known.
        let committed = positions::read(&self.dir, COMMITTED).or(synced);
        committed.is_none_or(|committed| committed <= end)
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

        match (self.lost_end, self.scan.damaged_snapshots.last()) {
            (Some(lost_end), _) if !has_other_voters => refuse(format!(
                "{} is damaged: the metadata log is intact up to offset {}, but it ended at {}, \
                 and no other controller is known. If the cluster has other controllers, list all \
                 controllers in controller.quorum.bootstrap.servers, and run: {}. Otherwise \
                 restore the directory from a backup, or give up the damaged records: {}",
                self.damaged_file().display(),
                self.scan.end().end_offset,
                lost_end.end_offset,
                command(config, "--fetch-from-quorum"),
                command(config, "--accept-loss")
            )),
            // Only the snapshot from formatting is damaged. No metadata is lost, but its initial
            // voters and feature levels are needed.
            (None, Some((_, path))) if self.scan.end().end_offset == 0 => refuse(format!(
                "{} is damaged. The metadata log is still empty: remove meta.properties and \
                 __cluster_metadata-0 from {}, and run `ottla format` again",
                path.display(),
                config.metadata_log_dir.display()
            )),
            _ => Ok(()),
        }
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

        let last_intact = self
            .scan
            .run
            .and_then(|run| self.scan.segments.get(run.end.segment));
        match (self.scan.rest().next(), last_intact) {
            // Damaged bytes follow the run in its last segment.
            (Some((segment, position)), _) if position > 0 => &segment.path,
            // The last segment of the run has lost its end.
            (_, Some(segment)) => &segment.path,
            (Some((segment, _)), None) => &segment.path,
            (None, None) => &self.dir,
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
        for (segment, position) in self.scan.rest().rev() {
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

        // If the snapshot contains the whole run, all segments of the run are removed. Otherwise
        // the first needed batch must begin a segment that is named after its offset. Unless it
        // already does, it is copied to such a segment together with the batches that follow it.
        let mut old_segment_count = run.end.segment + 1;
        if let Some(start) = run.needed_from
            && let Some(segment) = self.scan.segments.get(start.segment)
        {
            let path = self.dir.join(FileKind::Log.file_name(start.offset));
            let keeps_name = path == segment.path;
            if start.position > 0 || !keeps_name {
                copy_from(disk, &segment.path, start.position, &path)?;
            }
            // If the copy has another name, the segment from which it was made is removed too.
            old_segment_count = if keeps_name {
                start.segment
            } else {
                start.segment + 1
            };
        }

        for segment in self.scan.segments.iter().take(old_segment_count) {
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

    /// Returns whether the log may come from a backup, like those of all other voters, so that none
    /// of them has the lost records.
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
/// unreadable. Any record may then be lost, so no candidate's log may count as long enough.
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
