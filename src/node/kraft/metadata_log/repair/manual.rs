//! The repairs of `ottla repair-metadata`, which need information or consent from the operator. The
//! node must be stopped. Each function blocks, and returns a text for the operator.
//!
//! A `RepairPlan` describes the damage. Its `scan.end()` is the end of the *intact part*: the
//! newest intact snapshot and the batches that continue it. Its *lost end* is where the log ended
//! before the damage. A controller keeps the lost end in the file `lost-offset` (`LOST`), and votes
//! as if it still had these records until it has fetched them again. The file `synced-offset`
//! (`SYNCED`) has the end of the log at the last fsync.

use ottla_base::{Clock as _, SystemClock};
use ottla_config::BrokerConfig;
use ottla_metadata::raft::LogPosition;
use ottla_metadata::records::AbortTransactionRecord;
use ottla_metadata::{Image, Record};
use ottla_storage::LogDirs;
use ottla_storage::disk::Disk;

use super::super::batches::decode_first;
use super::super::inspection::{IntactBatches, StoredMetadata, apply_bootstrap, read_snapshot};
use super::super::positions::{self, LOST, SYNCED};
use super::super::quorum_state::QuorumState;
use super::super::snapshot_file::{self, SnapshotId};
use super::super::snapshots::head;
use super::super::store::{Loaded, MetadataLogError, apply, apply_entry, io_error};
use super::scan::Segment;
use super::{Disposal, RepairPlan, command, log_dir, remove_file};

/// Highest epoch that the operator may set. The quorum adopts the epoch of any voter, and cannot
/// elect a leader after `i32::MAX`. The remaining epochs last for 34 years at one election per
/// second.
const EPOCH_MAX: i32 = 1 << 30;

/// The metadata log directory of a stopped node. It stays locked until this value is dropped.
struct LockedDir {
    plan: RepairPlan,
    disk: Disk,
    _lock: LogDirs,
}

impl LockedDir {
    /// Locks the directory and scans it.
    fn open(config: &BrokerConfig) -> Result<Self, MetadataLogError> {
        let dir = log_dir(config);
        let missing =
            || MetadataLogError::NeedsOperator(format!("{} does not exist", dir.display()));
        if !dir.exists() {
            return Err(missing());
        }

        let lock = LogDirs::open(std::slice::from_ref(&config.metadata_log_dir), None)?;
        Ok(Self {
            plan: RepairPlan::make(config)?.ok_or_else(missing)?,
            disk: Disk::new(&config.metadata_log_dir),
            _lock: lock,
        })
    }
}

/// Replaces `quorum-state` with a state in which this controller does not vote in `epoch`, because
/// it may have done so already. Safe if no other controller has a higher epoch.
pub fn set_leader_epoch(config: &BrokerConfig, epoch: i32) -> Result<String, MetadataLogError> {
    let locked = LockedDir::open(config)?;
    let LockedDir { plan, disk, .. } = &locked;

    // `quorum-state`, `synced-offset` and the log may each be damaged or outdated, so the highest
    // of their epochs counts.
    let stored_epoch = match &plan.quorum_state {
        Ok(Some(state)) => state.leader_epoch,
        _ => 0,
    };
    let synced = positions::read(&plan.dir, SYNCED).unwrap_or_default();
    let known = stored_epoch.max(synced.epoch).max(plan.scan.end().epoch);

    if epoch < known {
        return Err(MetadataLogError::NeedsOperator(format!(
            "this controller already knows epoch {known}, so {epoch} is not the current epoch of \
             the quorum"
        )));
    }
    // An epoch that the quorum has already reached is allowed even above the limit.
    if epoch > EPOCH_MAX.max(known) {
        return Err(MetadataLogError::NeedsOperator(format!(
            "epoch {epoch} leaves too few epochs for future elections; the last epoch that this \
             controller knows is {known}. Get the current epoch with `ottla cluster quorum`"
        )));
    }

    let voter_ids: Vec<i32> = config.voters.iter().map(|voter| voter.id).collect();
    let static_voters = (!voter_ids.is_empty()).then_some(voter_ids);
    QuorumState::abstaining(epoch, static_voters).write(disk, &plan.dir)?;
    Ok(format!(
        "Wrote quorum-state. This controller votes again after epoch {epoch}."
    ))
}

/// Lets the next start fetch the lost records from the quorum leader, even if the files show no
/// other voter.
pub fn fetch_from_quorum(config: &BrokerConfig) -> Result<String, MetadataLogError> {
    let locked = LockedDir::open(config)?;
    let LockedDir { plan, disk, .. } = &locked;
    let lost_end = require_loss(plan)?;

    // The next start also removes the intact records after the damage, so there must be another
    // controller from which it can fetch them.
    let knows_other_controller =
        plan.has_other_voters(config) || config.bootstrap_controllers.len() > 1;
    if !knows_other_controller {
        return Err(MetadataLogError::NeedsOperator(format!(
            "this controller is the only voter in its metadata log and in its configuration, so \
             it cannot fetch the records. If the cluster has other controllers, list all \
             controllers in controller.quorum.bootstrap.servers, and run this command again. \
             Otherwise restore the directory from a backup, or give up the damaged records: {}",
            command(config, "--accept-loss")
        )));
    }

    positions::replace(disk, &plan.dir, LOST, lost_end)?;
    Ok("The next start fetches the damaged records from the quorum leader.".to_owned())
}

/// Describes the consequences of [`accept_loss`]. Changes nothing.
pub fn describe_loss(config: &BrokerConfig) -> Result<String, MetadataLogError> {
    let locked = LockedDir::open(config)?;
    let plan = &locked.plan;
    require_loss(plan)?;

    // One of several voters truncates its log, whereas the only voter salvages what it can.
    let records = if plan.has_other_voters(config) {
        "all records"
    } else {
        "the damaged records, and those that depend on them,"
    };
    Ok(format!(
        "This gives up {records} from offset {} on in {}. Topics, configurations and ACLs can be \
         lost. Brokers no longer serve the partitions of a lost topic, and rename their \
         directories with the suffix -stray. To recover them, see \"Recover a lost topic\" in \
         docs/operating/damaged-metadata.md.",
        plan.scan.end().end_offset,
        plan.dir.display()
    ))
}

/// Gives up the damaged records. One of several voters continues with the intact start of its log.
/// The only voter also keeps the intact records after the damage.
pub fn accept_loss(config: &BrokerConfig) -> Result<String, MetadataLogError> {
    let locked = LockedDir::open(config)?;
    let LockedDir { plan, disk, .. } = &locked;
    let lost_end = require_loss(plan)?;

    if plan.has_other_voters(config) {
        truncate(config, plan, lost_end, disk)
    } else {
        salvage(config, plan, lost_end, disk)
    }
}

/// Truncates the log of one of several voters to its intact part, and lets the controller take part
/// in elections again.
///
/// The removed records may be those that added the other voters. The truncated log then lists only
/// this controller, which would elect itself while the others elect a second leader. In that case,
/// the lost end is only removed if the operator repeats the command:
///
/// 1. The first run lowers the lost end to one record past the end of the log. The controller then
///    votes for any longer log, but is still no candidate.
/// 2. The second run finds that lowered lost end, and removes it.
fn truncate(
    config: &BrokerConfig,
    plan: &RepairPlan,
    lost_end: LogPosition,
    disk: &Disk,
) -> Result<String, MetadataLogError> {
    plan.check(config)?;
    plan.apply(config, disk)?;

    let remaining_voters = StoredMetadata::read(config)?.image.voters;
    let would_elect_itself =
        matches!(remaining_voters.as_slice(), [voter] if voter.id == config.node_id);

    let end = plan.scan.end();
    let lowered_lost_end = LogPosition {
        end_offset: end.end_offset + 1,
        ..end
    };
    let is_first_run = lost_end > lowered_lost_end;

    if would_elect_itself && is_first_run {
        positions::replace(disk, &plan.dir, LOST, lowered_lost_end)?;
        return Ok(format!(
            "The log of this controller ends at offset {}, where it was the only voter. It now \
             votes for any controller with a longer log, but is no candidate. If there is no such \
             controller, delete __cluster_metadata-0 on all other nodes, and run this command \
             again.",
            end.end_offset
        ));
    }

    disk.remove(&plan.dir.join(LOST))?;
    disk.sync_dir(&plan.dir)?;
    Ok(format!(
        "This controller takes part in elections again. Its log ends at offset {}; later changes \
         are lost unless the next leader has them. Nodes that still have these changes stop with \
         \"the quorum leader lacks metadata\"; delete __cluster_metadata-0 on them.",
        end.end_offset
    ))
}

/// Fails unless the log has lost records. Returns the lost end.
fn require_loss(plan: &RepairPlan) -> Result<LogPosition, MetadataLogError> {
    plan.lost_end.ok_or_else(|| {
        MetadataLogError::NeedsOperator(format!(
            "the metadata log in {} has lost no records",
            plan.dir.display()
        ))
    })
}

/// Replaces the log of the only voter with a snapshot of all records that are intact and can still
/// be applied.
fn salvage(
    config: &BrokerConfig,
    plan: &RepairPlan,
    lost_end: LogPosition,
    disk: &Disk,
) -> Result<String, MetadataLogError> {
    let (mut loaded, bootstrap) = read_snapshot(plan.scan.snapshot.as_ref())?;
    let first_offset = loaded.replay.image().offset + 1;
    let first_segment = plan.scan.segments.first();
    let has_log_start = first_segment.is_some_and(|segment| segment.base_offset <= 0);
    // Neither a snapshot nor the log has the oldest records, on which the later ones depend.
    if first_offset == 0 && !has_log_start {
        return Err(MetadataLogError::NeedsOperator(format!(
            "{} has no intact snapshot for the start of its log. Restore the directory from a \
             backup, or replace it with a copy from a stopped broker of this cluster",
            plan.dir.display()
        )));
    }

    let epoch = lost_end.epoch;
    let salvaged = apply_intact_records(&plan.scan.segments, &mut loaded, epoch)?;

    // The lost records may include the end of a transaction, or the bootstrap records.
    if loaded.replay.in_transaction() {
        let abort = Record::from(AbortTransactionRecord { reason: None });
        apply(&mut loaded.replay, &abort, salvaged.end_offset, epoch)?;
    }
    if loaded.replay.image().features.is_empty() {
        apply_bootstrap(config, bootstrap, &mut loaded)?;
    }

    // The snapshot also covers the offsets of the lost records, so that no offset is used twice.
    let end_offset = lost_end.end_offset.max(salvaged.end_offset);
    let id = SnapshotId { end_offset, epoch };
    loaded.replay.advance(end_offset - 1, epoch);
    replace_with_snapshot(plan, disk, id, loaded.replay.image())?;

    let lost_count = end_offset - first_offset - salvaged.applied_count;
    Ok(format!(
        "Wrote a snapshot without {lost_count} lost records. The old files have the suffix \
         .damaged. Check the topics, configurations and ACLs. Delete __cluster_metadata-0 on the \
         other brokers, if there are any, and restart them."
    ))
}

/// Writes `image` as the snapshot `id`. The damaged snapshots and all segments are renamed, so that
/// the operator can still examine them.
fn replace_with_snapshot(
    plan: &RepairPlan,
    disk: &Disk,
    id: SnapshotId,
    image: &Image,
) -> Result<(), MetadataLogError> {
    let now_ms = SystemClock.now_ms();

    // The damaged snapshots are renamed first, because the new one may have the name of one of
    // them. The segments follow when the new snapshot is durable.
    for (_, path) in &plan.scan.damaged_snapshots {
        remove_file(disk, path, Disposal::KeepCopy)?;
    }
    let path = plan.dir.join(id.file_name());
    snapshot_file::write(&path, &head(image, now_ms, now_ms), image.records())?;
    for segment in &plan.scan.segments {
        remove_file(disk, &segment.path, Disposal::KeepCopy)?;
    }
    disk.remove(&plan.dir.join(SYNCED))?;
    Ok(())
}

/// Result of [`apply_intact_records`].
struct SalvagedRecords {
    /// Offset after the last intact record.
    end_offset: i64,
    /// Number of intact records that could be applied.
    applied_count: i64,
}

/// Applies the intact records after `loaded`, also those after a gap.
fn apply_intact_records(
    segments: &[Segment],
    loaded: &mut Loaded,
    epoch: i32,
) -> Result<SalvagedRecords, MetadataLogError> {
    let mut next_offset = loaded.replay.image().offset + 1;
    let mut applied_count = 0;

    for segment in segments {
        let path = &segment.path;
        let mut reader = IntactBatches::open(path, segment.base_offset).map_err(io_error(path))?;
        while let Some(header) = reader.next_batch().map_err(io_error(path))? {
            let Some((_, entries)) = decode_first(reader.batch())? else {
                continue;
            };

            for (offset, entry) in (header.base_offset..).zip(entries) {
                if offset < next_offset {
                    continue;
                }
                next_offset = offset + 1;

                // A record fails if it changes something that a lost record has created.
                let result = apply_entry(loaded, &entry, offset, epoch);
                if result.is_ok() {
                    applied_count += 1;
                }
            }
        }
    }
    Ok(SalvagedRecords {
        end_offset: next_offset,
        applied_count,
    })
}
