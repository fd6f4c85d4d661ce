//! Faults and mistakes that destroy data of one node. They leave out the cases in
//! `docs/developing/repair-limits.md`, from which a cluster is known not to recover.
//!
//! Most actions stop a node, change its files and sync them. The node restarts when the action
//! drops its `Hold`. The cluster is "disturbed" if other faults run at the same time, and the
//! actions then avoid damage that only an otherwise healthy cluster can repair.
//!
//! A volume is a simulated disk. A crash point is a file system call at which the simulated kernel
//! ends a process. An error means that the action does not apply, and is not a failure of the test.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use ottla_base::ids::METADATA_TOPIC;
use ottla_storage::batch_iter::headers_in;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::info;

use super::faults::{DURATION_MAX_S, crash_repeatedly};
use crate::cluster::{Cluster, any, connect, feature_level, one_in, some, wait_up_to};
use crate::guarantees::tolerances::{COMPACTED_SEGMENTS_STAY_DELETED, METADATA_LOG_IS_SPARED};
use crate::kernel::{self, Crash, SECTOR_BYTES, Volume, VolumeId};
use crate::load::is_compacted;
use crate::node::{Hold, Node, path};

/// Stops or crashes a node, and returns its hold after a random downtime.
///
/// Operators often work on the disks while all brokers are stopped, and start them in any order.
/// The other brokers are therefore sometimes stopped too. This is an additional fault, so it occurs
/// only in a disturbed cluster.
async fn take_down(cluster: &Cluster, node: &'static Node) -> Hold<'static> {
    let stops_all_brokers = cluster.is_disturbed.get() && fastrand::bool();
    let others = if stops_all_brokers {
        cluster.nodes_where(|other| other.is_broker && other.id != node.id)
    } else {
        Vec::new()
    };

    let stop_others = join_all(others.into_iter().map(stop_soon));
    let (down, others_down) = tokio::join!(stop_or_crash_soon(node), stop_others);

    wait_up_to(DURATION_MAX_S).await;
    restart_later(others_down, 20);
    down
}

async fn stop_soon(node: &'static Node) -> Hold<'static> {
    wait_up_to(5).await;
    node.stop().await
}

async fn stop_or_crash_soon(node: &'static Node) -> Hold<'static> {
    wait_up_to(5).await;
    match fastrand::u8(..4) {
        0 => node.crash(Crash::Kill),
        1 => node.crash(Crash::PowerLoss),
        _ => node.stop().await,
    }
}

/// Releases each hold in the background, after its own delay of up to `max_s` seconds.
fn restart_later(holds: impl IntoIterator<Item = Hold<'static>>, max_s: u64) {
    for down in holds {
        spawn_local(async move {
            wait_up_to(max_s).await;
            drop(down);
        });
    }
}

/// Returns the paths of the files on some volumes.
fn files(volumes: &[VolumeId]) -> Vec<String> {
    let mut files = Vec::new();
    for &id in volumes {
        let root = path(id);
        kernel::with(|kernel| {
            let volume = &kernel.volumes[id];
            for (path, inode) in volume.walk() {
                if !volume.inode(inode).is_directory {
                    files.push(format!("{root}{path}"));
                }
            }
        });
    }
    files
}

/// Returns a few or all of the files that a node can restore, all with the same extension.
fn restorable_files(cluster: &Cluster, node: &Node) -> Result<Vec<String>> {
    // Segments are listed three times, so that they are chosen more often.
    let suffix = any([
        ".log",
        ".log",
        ".log",
        ".index",
        ".timeindex",
        ".txnindex",
        ".snapshot",
        "checkpoint",
    ])?;

    // A node can fetch its metadata log again only from a working quorum. `bootstrap.checkpoint`
    // comes from formatting, so no other node supplies it.
    let can_restore_metadata = cluster.quorum_survives(node) && !cluster.is_disturbed.get();
    let spares_metadata = METADATA_LOG_IS_SPARED.excuses(!can_restore_metadata);
    let mut files = files(&node.volumes);
    files.retain(|path| {
        path.ends_with(suffix)
            && !path.contains("bootstrap")
            && !(spares_metadata && path.contains(METADATA_TOPIC))
    });

    if one_in(3) {
        Ok(files)
    } else {
        Ok(some(files).into_iter().take(8).collect())
    }
}

/// Makes all changes on the volumes of a node durable, so that a power loss does not undo them.
pub(super) fn sync(node: &Node) {
    kernel::with(|kernel| {
        for &volume in &node.volumes {
            kernel.volumes[volume].sync_all();
        }
        (kernel.tap.files_changed)(kernel);
    });
}

/// Cuts the power of a broker, at its file calls or at once.
pub async fn power_loss(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let fails_at_once = fastrand::bool();
    let has_crashed = if fails_at_once {
        false
    } else {
        crash_repeatedly(node, Crash::PowerLoss).await
    };

    // The power also fails at once if the broker has reached no crash point in time.
    if !has_crashed {
        let _down = node.crash(Crash::PowerLoss);
        wait_up_to(DURATION_MAX_S).await;
    }
    Ok(())
}

/// Crashes all brokers at once. Fewer brokers than the replication factor lose power, and the
/// others are only killed. Each partition therefore keeps a replica whose page cache has survived,
/// and the election must find that replica.
pub async fn partial_blackout(cluster: &Cluster) -> Result<()> {
    ensure!(!cluster.is_disturbed.get(), "all replicas must be in sync");
    // The controller compares the logs before an election only if it tracks eligible leader
    // replicas (ELR, KIP-966).
    ensure!(
        cluster.plan.min_isr > 1 && feature_level("eligible.leader.replicas.version").await? > 0,
        "the election needs ELR"
    );

    let mut brokers = cluster.brokers();
    fastrand::shuffle(&mut brokers);
    join_all(brokers.into_iter().zip(1..).map(async |(node, number)| {
        let loses_power = number < cluster.plan.replication_factor;
        let crash = if loses_power {
            Crash::PowerLoss
        } else {
            Crash::Kill
        };
        let _down = node.crash(crash);
        wait_up_to(10).await;
    }))
    .await;
    Ok(())
}

/// Damages files of a node that is down. The files keep their modification times.
pub async fn damaged_files(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let _down = take_down(cluster, node).await;

    for path in restorable_files(cluster, node)? {
        damage_file(&path)?;
    }

    sync(node);
    Ok(())
}

/// Damage to a file of a node that is down.
enum FileDamage {
    FlippedBit,
    ZeroedSector,
    RandomSector,
    /// The sector gets the content of a random sector of the same file.
    MisdirectedSector,
    Truncation,
}

impl FileDamage {
    /// Damages the byte at `position`, its sector, or the rest of the file.
    fn apply(self, bytes: &mut Vec<u8>, position: usize) {
        let sector_start = position / SECTOR_BYTES * SECTOR_BYTES;
        let sector = sector_start..(sector_start + SECTOR_BYTES).min(bytes.len());

        match self {
            Self::FlippedBit => bytes[position] ^= 1 << fastrand::u8(..8),
            Self::ZeroedSector => bytes[sector].fill(0),
            Self::RandomSector => fastrand::fill(&mut bytes[sector]),
            Self::MisdirectedSector => {
                let last_sector = (bytes.len() - sector.len()) / SECTOR_BYTES;
                let source = SECTOR_BYTES * fastrand::usize(..=last_sector);
                bytes.copy_within(source..source + sector.len(), sector.start);
            }
            Self::Truncation => bytes.truncate(position),
        }
    }
}

/// Damages a file at a random position before the zeros at its end.
fn damage_file(path: &str) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let modified = fs::metadata(path)?.modified()?;
    let Some(last_nonzero) = bytes.iter().rposition(|byte| *byte != 0) else {
        // The file is empty or has only zeros, so it has no data to damage.
        return Ok(());
    };

    let position = fastrand::usize(..=last_nonzero);
    let (damage, name) = any([
        (FileDamage::FlippedBit, "flipped bit"),
        (FileDamage::ZeroedSector, "zeroed sector"),
        (FileDamage::RandomSector, "random sector"),
        (FileDamage::MisdirectedSector, "misdirected sector"),
        (FileDamage::Truncation, "truncation"),
    ])?;
    info!("{name} at byte {position} of {} in {path}", bytes.len());
    damage.apply(&mut bytes, position);

    fs::write(path, bytes)?;
    fs::File::open(path)?.set_modified(modified)?;
    Ok(())
}

/// Damages a few batches in all replicas of the partitions without compaction, while all brokers
/// are down. Each batch keeps one intact copy, so the replicas must repair each other.
pub async fn damage_on_all_replicas(cluster: &Cluster) -> Result<()> {
    ensure!(!cluster.is_disturbed.get(), "all replicas must be in sync");
    let brokers = cluster.brokers();
    let down: Vec<_> = brokers.iter().map(|node| node.crash(Crash::Kill)).collect();
    sleep(Duration::from_secs(1)).await;

    // For each partition and offset, the file and the position of the last byte of each copy, and
    // whether it is below the log start offset of its replica.
    let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for path in brokers.iter().flat_map(|node| files(&node.log_dirs)) {
        let partition = path.rsplit('/').nth(1).unwrap_or_default();
        if !path.ends_with(".log") || path.contains("/__") || is_compacted(partition) {
            continue;
        }

        let mut batches: Vec<_> = headers_in(&fs::read(&path)?).flatten().collect();
        // After a crash, a damaged last batch looks like a torn write.
        batches.pop();
        let log_start = checkpointed_log_start(&path, partition);
        for batch in batches {
            let key = (partition.to_owned(), batch.first_offset());
            let is_deleted = batch.batch.last_offset() < log_start;
            copies
                .entry(key)
                .or_default()
                .push((path.clone(), batch.end() - 1, is_deleted));
        }
    }

    for mut copies in fastrand::choose_multiple(copies.into_values(), 30) {
        fastrand::shuffle(&mut copies);
        // The replicas may have checkpointed different log start offsets. The intact copy must be
        // one that its replica serves, if there is one.
        copies.sort_by_key(|(_, _, is_deleted)| *is_deleted);

        for (path, position, _) in copies.iter().skip(1) {
            info!("flipped bit at byte {position} in {path}");
            let mut bytes = fs::read(path)?;
            let modified = fs::metadata(path)?.modified()?;
            FileDamage::FlippedBit.apply(&mut bytes, *position as usize);
            fs::write(path, bytes)?;
            fs::File::open(path)?.set_modified(modified)?;
        }
    }

    brokers.into_iter().for_each(sync);
    restart_later(down, 10);
    Ok(())
}

/// Returns the log start offset with which the replica of a segment will restart, or 0 if the
/// checkpoint has none.
fn checkpointed_log_start(segment: &str, partition: &str) -> i64 {
    let partition_dir = Path::new(segment).with_file_name("");
    let checkpoint = partition_dir.with_file_name("log-start-offset-checkpoint");
    let text = fs::read_to_string(checkpoint).unwrap_or_default();

    // An entry consists of the topic, the partition index and the offset.
    let mut entries = text.lines().filter_map(|line| line.rsplit_once(' '));
    let entry = entries.find(|(name, _)| name.replace(' ', "-") == partition);
    entry
        .and_then(|(_, offset)| offset.parse().ok())
        .unwrap_or(0)
}

/// Damages or removes closed segments of a running broker.
pub async fn failing_segments(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let chosen = some(closed_segments(node));
    ensure!(!chosen.is_empty(), "there is no closed segment");

    // `run_one` tries another loss if an action fails before any simulated time has passed, because
    // it assumes that nothing was damaged. This action can fail after its first damage, if the
    // broker deletes a chosen segment. The sleep prevents a second loss in that case.
    sleep(Duration::from_millis(1)).await;

    sync(node);
    for path in chosen.into_iter().take(3) {
        damage_segment(&path)?;
    }
    sync(node);

    wait_up_to(DURATION_MAX_S).await;
    Ok(())
}

/// Returns the closed segments of a broker that fill at least one sector, except for those of the
/// metadata log.
fn closed_segments(node: &Node) -> Vec<String> {
    let mut segments = files(&node.log_dirs);
    segments.retain(|path| path.ends_with(".log") && !path.contains(METADATA_TOPIC));

    let mut closed = Vec::new();
    for [segment, next] in segments.array_windows() {
        // The paths are sorted within a directory, and only its last segment is active.
        let is_closed = Path::new(segment).parent() == Path::new(next).parent();
        if is_closed && fs::metadata(segment).is_ok_and(|file| file.len() >= SECTOR_BYTES as u64) {
            closed.push(segment.clone());
        }
    }
    closed
}

/// Damage to a segment of a running broker.
enum SegmentDamage {
    ZeroedSector,
    /// Reads of the sector fail with EIO.
    BadSector,
    Removal,
}

/// Damages one whole sector of a segment, or removes the segment.
fn damage_segment(path: &str) -> Result<()> {
    let sector_bytes = SECTOR_BYTES as u64;
    let sectors = fs::metadata(path)?.len() / sector_bytes;
    let position = sector_bytes * any(0..sectors)?;
    let (damage, name) = any([
        (SegmentDamage::ZeroedSector, "zeroed sector"),
        (SegmentDamage::BadSector, "bad sector"),
        (SegmentDamage::Removal, "removal"),
    ])?;
    info!("{name} at byte {position} in {path}");

    match damage {
        SegmentDamage::ZeroedSector => {
            let mut file = fs::File::options().write(true).open(path)?;
            file.seek(SeekFrom::Start(position))?;
            file.write_all(&[0; SECTOR_BYTES])?;
        }
        SegmentDamage::BadSector => {
            kernel::with(|kernel| kernel.break_sector(path, position as usize))?
        }
        SegmentDamage::Removal => fs::remove_file(path)?,
    }
    Ok(())
}

/// Removes files of a broker that is down, except for those of the metadata log.
pub async fn missing_files(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let _down = take_down(cluster, node).await;

    let mut files = restorable_files(cluster, node)?;
    files.retain(|path| !path.contains(METADATA_TOPIC));
    for path in files {
        info!("removing {path}");
        fs::remove_file(path)?;
    }

    sync(node);
    Ok(())
}

/// Removes whole partition directories of a broker that is down.
pub async fn missing_partitions(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let _down = take_down(cluster, node).await;

    let files = files(&node.log_dirs);
    let partitions = files
        .iter()
        .filter_map(|path| path.strip_suffix("/partition.metadata"))
        .filter(|path| !path.contains(METADATA_TOPIC));
    for partition in some(partitions) {
        info!("removing {partition}");
        fs::remove_dir_all(partition)?;
    }

    sync(node);
    Ok(())
}

/// Takes a snapshot of some volumes of a running node, and lets it become outdated.
async fn old_snapshots(volumes: &[VolumeId]) -> Vec<(VolumeId, Volume)> {
    info!(?volumes, "taking snapshots");
    // A snapshot of a disk lacks the page cache, as after a power loss.
    let snapshot = |id: &VolumeId| {
        kernel::with(|kernel| {
            let mut snapshot = kernel.volumes[*id].clone();
            snapshot.lose_power(&mut kernel.random);
            (*id, snapshot)
        })
    };
    let snapshots = volumes.iter().map(snapshot).collect();

    wait_up_to(DURATION_MAX_S).await;
    snapshots
}

/// Brings back deleted segments, like a copy of a log directory over an older copy.
pub async fn returned_files(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let snapshots = old_snapshots(&node.log_dirs).await;
    let _down = take_down(cluster, node).await;

    let mut restored_count = 0;
    for (id, snapshot) in snapshots {
        restored_count += restore_deleted_segments(id, &snapshot)?;
    }

    sync(node);
    ensure!(restored_count > 0, "no segment was deleted meanwhile");
    Ok(())
}

/// Copies the segments and indexes that a volume no longer has from its snapshot. Returns the
/// number of restored files.
fn restore_deleted_segments(id: VolumeId, snapshot: &Volume) -> Result<usize> {
    let mut restored_count = 0;
    for (name, inode) in snapshot.walk() {
        // The files of a segment are named after its base offset, which is padded with zeros, as in
        // `/stream-0/00000000000000000000.log`.
        let is_segment_file = name.contains("/000");
        if !is_segment_file {
            continue;
        }
        let target = format!("{}{name}", path(id));
        let is_compacted = is_compacted(name.trim_start_matches('/'));
        if fs::exists(&target)? || COMPACTED_SEGMENTS_STAY_DELETED.excuses(is_compacted) {
            continue;
        }

        // The write fails if the directory of the partition no longer exists.
        let written = fs::write(&target, snapshot.inode(inode).file.written());
        if written.is_ok() {
            info!("restored {target}");
            restored_count += 1;
        }
    }
    Ok(restored_count)
}

/// Chooses a broker, and some or all of its volumes. A broker that is also a controller keeps its
/// first volume, because Raft requires that a voter does not lose its metadata log.
fn replaceable_volumes(cluster: &Cluster) -> Result<(&'static Node, Vec<VolumeId>)> {
    let kept_volumes = |node: &Node| usize::from(node.is_controller);
    let candidates =
        cluster.nodes_where(|node| node.is_broker && node.volumes.len() > kept_volumes(node));
    let node = any(candidates)?;
    if node.is_controller {
        METADATA_LOG_IS_SPARED.count();
    }

    let mut volumes = node.volumes[kept_volumes(node)..].to_vec();
    if one_in(2) {
        volumes = some(volumes);
    }
    Ok((node, volumes))
}

/// Replaces a volume with a snapshot, or else with an empty one. The new volume has no faults.
fn replace(id: VolumeId, snapshot: Option<Volume>) {
    info!("replacing {}", path(id));
    kernel::with(|kernel| {
        let volume = &mut kernel.volumes[id];
        let identity = volume.identity + 1;
        *volume = snapshot
            .unwrap_or_else(|| Volume::new(&volume.name, kernel.hardware.has_ordered_journal));
        volume.faults = Default::default();
        volume.identity = identity;
        (kernel.tap.files_changed)(kernel);
    });
}

/// Starts a broker with new disks, which the operator has formatted.
pub async fn empty_volume(cluster: &Cluster) -> Result<()> {
    let (node, volumes) = replaceable_volumes(cluster)?;
    let _down = take_down(cluster, node).await;

    for volume in volumes {
        replace(volume, None);
    }
    node.format(&cluster.plan, &[])
}

/// Starts a broker with disks that are restored from outdated snapshots.
pub async fn old_volume(cluster: &Cluster) -> Result<()> {
    let (node, volumes) = replaceable_volumes(cluster)?;
    let snapshots = old_snapshots(&volumes).await;
    let _down = take_down(cluster, node).await;

    for (volume, snapshot) in snapshots {
        replace(volume, Some(snapshot));
    }
    Ok(())
}

/// Restarts standby controllers of a static quorum with new, empty disks.
///
/// If a majority of the voters is empty, they could elect a leader without any metadata.
/// `ottla.first.election.requires.all.voters` prevents this (decision 14). With that setting, all
/// standby controllers lose their disks; without it, only one does.
pub async fn empty_controllers(cluster: &Cluster) -> Result<()> {
    let plan = &cluster.plan;
    ensure!(
        plan.has_dedicated_controllers && !plan.has_dynamic_quorum && plan.voters >= 3,
        "the quorum is not suitable"
    );
    ensure!(
        !cluster.is_disturbed.get(),
        "the other controllers must be running"
    );
    ensure!(
        feature_level("kraft.version").await? == 0,
        "the quorum has become dynamic"
    );

    let leader = connect().await?.describe_quorum().await?.leader;
    let mut standby = cluster.nodes_where(|node| node.is_controller && node.id != leader);
    let is_protected = plan
        .setting("ottla.first.election.requires.all.voters")
        .is_some();
    if !is_protected {
        standby.truncate(1);
    }

    // If all standby controllers lose their disks, only the leader has the metadata. It is killed
    // too, so that the empty voters may start first and have to wait for it.
    if standby.len() > 1 {
        for node in cluster.nodes_where(|node| node.id == leader) {
            let down = node.crash(Crash::Kill);
            restart_later([down], DURATION_MAX_S);
        }
    }

    let _down: Vec<_> = standby.iter().map(|node| node.crash(Crash::Kill)).collect();
    wait_up_to(DURATION_MAX_S).await;

    for node in &standby {
        replace(node.volumes[0], None);
        node.format(plan, &[])?;
    }
    Ok(())
}
