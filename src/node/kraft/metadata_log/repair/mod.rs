//! Repair of the files in `__cluster_metadata-0` before the log is opened (decision 27).
//!
//! The repair keeps the newest intact snapshot and the intact batches that continue it, and the
//! node fetches the rest from the quorum leader. A controller first stores where its log ended,
//! because it may have acknowledged the removed records. Each step can be interrupted and repeated.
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

pub(super) fn log_dir(config: &BrokerConfig) -> PathBuf {
    let name = TopicPartition::new(METADATA_TOPIC, 0).to_string();
    config.metadata_log_dir.join(name)
}

/// The damage in the metadata log directory of a node.
pub struct RepairPlan {
    dir: PathBuf,
    scan: Scan,
    /// The state that `quorum-state` and its copy must contain. An error if it is lost.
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
        // A broker rarely syncs its log. With a damaged epoch in its last batch, it would reject
        // each leader.
        if !config.is_controller
            && matches!(QuorumState::read(&dir), Ok(Some(state)) if state.leader_epoch < scan.end().epoch)
        {
            scan.drop_unconfirmed();
        }
        let quorum_state = match QuorumState::restored(&dir, scan.end().epoch, config.is_controller)
        {
            Err(error @ QuorumStateError::Io { .. }) => return Err(error.into()),
            state => state,
        };
        let epoch_max = match &quorum_state {
            Ok(Some(state)) => state.leader_epoch.max(scan.end().epoch),
            _ => i32::MAX,
        };
        // The epochs after the run may be damaged, but a controller appends no records of a later
        // epoch than its own.
        let at_most = |epoch: i32, end_offset| LogPosition {
            epoch: epoch.min(epoch_max),
            end_offset,
        };
        let after_run = scan.after_run.map(|end| at_most(end.epoch, end.end_offset));
        let log_start = scan.segments.first().map_or(0, |first| first.base_offset);
        let before_log = (log_start > scan.end().end_offset).then(|| LogPosition {
            end_offset: log_start,
            ..scan.end()
        });
        let earlier = stored_lost_end(&dir).map(|end| at_most(end.epoch, end.end_offset));
        let snapshots = scan.damaged_snapshots.iter().map(|(id, _)| id.position());
        let found_end = before_log.into_iter().chain(snapshots).max();
        let certain_end = found_end.max(earlier);
        let damaged_end = found_end.max(earlier.filter(|_| !positions::has_early_end(&dir)));

        let mut plan = Self {
            dir,
            scan,
            quorum_state,
            lost_end: None,
            ends_early: false,
        };
        let end = plan.scan.end();
        let synced = synced.filter(|_| !plan.may_be_backup(config));
        if certain_end > Some(end) || !plan.has_lost_no_change(config, synced) {
            plan.lost_end = certain_end
                .max(synced)
                .max(after_run)
                .filter(|lost| *lost > end);
        }
        plan.ends_early =
            plan.lost_end.is_some() && damaged_end <= Some(end) && plan.scan.ends_without_damage();
        Ok(Some(plan))
    }

    /// Returns whether `synced-offset` can be ignored, because a backup of a running node may have
    /// copied it after the log. Damage rarely ends a file with a whole batch.
    fn may_be_backup(&self, config: &BrokerConfig) -> bool {
        // A voter that lacks a committed change could elect a leader without it.
        let shares_quorum = config.is_controller && self.has_other_voters(config);
        let committed = positions::read(&self.dir, COMMITTED);
        let has_committed_changes = committed.is_some_and(|committed| committed <= self.scan.end());

        self.scan.ends_with_whole_batch() && (has_committed_changes || !shares_quorum)
    }

    /// Returns whether this is the only voter, and its intact records include all changes that it
    /// is known to have committed. The later ones are NoOpRecords, or were not synced before a
    /// power failure.
    fn has_lost_no_change(&self, config: &BrokerConfig, synced: Option<LogPosition>) -> bool {
        let end = self.scan.end();
        let committed = positions::read(&self.dir, COMMITTED).or(synced);

        // Apache Kafka updates none of these files.
        config.is_controller
            && !self.has_other_voters(config)
            && QuorumState::has_current_copy(&self.dir, self.scan.after_run.unwrap_or(end).epoch)
            && committed.is_none_or(|committed| committed <= end)
    }

    /// Returns the damaged file, if the node has to fetch lost records from the quorum leader.
    pub fn lost_records(&self) -> Option<&Path> {
        self.lost_end.map(|_| self.damaged_file())
    }

    /// Fails if the repair needs a decision of the operator.
    pub fn check(&self, config: &BrokerConfig) -> Result<(), MetadataLogError> {
        let refuse = |text: String| Err(MetadataLogError::NeedsOperator(text));
        if !config.is_controller {
            return Ok(());
        }
        let has_other_voters = self.has_other_voters(config);
        if let (Err(error), true) = (&self.quorum_state, has_other_voters) {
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
            (None, Some((_, path))) if self.scan.end().end_offset == 0 => refuse(format!(
                "{} is damaged. The metadata log is still empty: remove meta.properties and \
                 __cluster_metadata-0 from {}, and run `ottla format` again",
                path.display(),
                config.metadata_log_dir.display()
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether there is evidence of another voter. The voters in the log are missing only
    /// if their records are lost.
    fn has_other_voters(&self, config: &BrokerConfig) -> bool {
        let is_other = |id: i32| id >= 0 && id != config.node_id;
        let in_log = match &self.scan.voters {
            Some(voters) => voters.iter().copied().any(is_other),
            None => config.bootstrap_controllers.len() > 1,
        };
        // After the truncation, the log may end before the other voters were added.
        in_log
            || self.dir.join(LOST).exists()
            || config.voters.iter().any(|voter| is_other(voter.id))
            || matches!(&self.quorum_state, Ok(Some(state)) if is_other(state.leader_id))
    }

    fn damaged_file(&self) -> &Path {
        let snapshots = self.scan.damaged_snapshots.iter();
        let snapshot = snapshots.map(|(_, path)| path).next();
        let truncated = (self.scan.run).and_then(|run| self.scan.segments.get(run.end.segment));
        let truncated =
            truncated.filter(|_| self.scan.rest().next().is_none_or(|(_, from)| from == 0));
        let segment = truncated.or(self.scan.rest().next().map(|(segment, _)| segment));
        (snapshot.or(segment.map(|segment| &segment.path))).unwrap_or(&self.dir)
    }

    fn apply(&self, config: &BrokerConfig, disk: &Disk) -> Result<(), MetadataLogError> {
        self.restore_quorum_state(disk)?;
        let keeps_copies =
            config.is_controller && (self.lost_end.is_some() || self.scan.after_run.is_some());
        if let Some(lost_end) = self.lost_end {
            let (file, offset) = (self.damaged_file().display(), self.scan.end().end_offset);
            warn!(%file, offset, lost_end_offset = lost_end.end_offset,
                "metadata log is damaged; fetching the records again from the quorum leader");
            // After the truncation, the next start cannot distinguish an early end from damage.
            if config.is_controller && self.ends_early {
                positions::replace_with_early_end(disk, &self.dir, lost_end)?;
            } else if config.is_controller {
                positions::replace(disk, &self.dir, LOST, lost_end)?;
            }
        }
        let synced = positions::read(&self.dir, SYNCED);
        if self.lost_end.is_none() && synced > Some(self.scan.end()) {
            warn!(
                offset = self.scan.end().end_offset,
                "metadata log ends before its synced offset, as in a copy of a running node"
            );
        }
        if self.lost_end.is_some() || synced > Some(self.scan.end()) {
            disk.remove(&self.dir.join(SYNCED))?;
        }
        for (_, path) in &self.scan.damaged_snapshots {
            warn!(file = %path.display(), "removing damaged metadata snapshot");
            remove_from(disk, path, 0, keeps_copies)?;
        }
        for (segment, position) in self.scan.rest().rev() {
            warn!(file = %segment.path.display(), position, "truncating the metadata log after its last intact batch");
            remove_from(disk, &segment.path, position, keeps_copies)?;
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

    fn restore_quorum_state(&self, disk: &Disk) -> Result<(), MetadataLogError> {
        match &self.quorum_state {
            Ok(Some(state)) if !state.is_stored(&self.dir) => {
                if QuorumState::read(&self.dir).ok().flatten().as_ref() != Some(state) {
                    warn!(
                        epoch = state.leader_epoch,
                        "quorum-state is damaged or differs from its copy; restoring it"
                    );
                }
                state.write(disk, &self.dir)?;
            }
            Ok(_) => {}
            // Neither a broker nor the only voter competes with other candidates.
            Err(error) => {
                warn!(%error, "quorum-state is damaged; continuing with the epoch of the metadata log");
                disk.remove(&self.dir.join(quorum_state::FILE_NAME))?;
            }
        }
        Ok(())
    }

    /// Removes the batches that the snapshot contains, because a leader would serve them to its
    /// followers.
    fn remove_old_damage(&self, disk: &Disk) -> Result<(), MetadataLogError> {
        warn!(
            "metadata log is damaged before its latest snapshot; removing the records that the \
             snapshot contains"
        );
        let Some(run) = self.scan.run else {
            return Ok(());
        };
        let mut old_segments = run.end.segment + 1;
        if let Some(start) = run.needed_from
            && let Some(segment) = self.scan.segments.get(start.segment)
        {
            let path = self.dir.join(FileKind::Log.file_name(start.offset));
            old_segments = start.segment + usize::from(path != segment.path);
            if start.position > 0 || path != segment.path {
                copy_from(disk, &segment.path, start.position, &path)?;
            }
        }
        for segment in self.scan.segments.iter().take(old_segments) {
            remove_from(disk, &segment.path, 0, false)?;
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
        let end_offset = self.sync()?;
        let disk = self.log().disk();
        for entry in fs::read_dir(self.dir()).into_iter().flatten().flatten() {
            if entry.path().extension() == Some(DAMAGED_SUFFIX.as_ref()) && !keeps_copies {
                self.retry(|| disk.remove(&entry.path()))?;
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
/// unreadable.
fn stored_lost_end(dir: &Path) -> Option<LogPosition> {
    let highest = LogPosition {
        epoch: i32::MAX,
        end_offset: i64::MAX,
    };
    (dir.join(LOST).exists()).then(|| positions::read(dir, LOST).unwrap_or(highest))
}

/// Durably removes the bytes of a file from `position` on, and the file itself if none remain.
fn remove_from(
    disk: &Disk,
    path: &Path,
    position: u64,
    keeps_copy: bool,
) -> Result<(), MetadataLogError> {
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
