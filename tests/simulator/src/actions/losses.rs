//! Faults and mistakes that destroy data of one node. They leave out the cases in
//! `docs/developing/repair-limits.md`.

use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use ottla_base::ids::METADATA_TOPIC;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::info;

use super::faults::{DURATION_MAX_S, crash_repeatedly};
use crate::cluster::{Cluster, any, connect, feature_level, one_in, some, wait_up_to};
use crate::kernel::{self, Crash, Volume, VolumeId};
use crate::load::is_compacted;
use crate::node::{Hold, Node, path};

/// Stops or crashes a node. Operators often work on the disks while all brokers are stopped, and
/// start them in any order.
async fn take_down(cluster: &Cluster, node: &'static Node) -> Hold<'static> {
    let stops_all = cluster.is_disturbed.get() && fastrand::bool();
    let others = cluster.nodes_where(|other| stops_all && other.is_broker && other.id != node.id);
    let others = join_all(others.into_iter().map(async |other| {
        wait_up_to(5).await;
        other.stop().await
    }));
    let own = async {
        wait_up_to(5).await;
        match fastrand::u8(..4) {
            0 => node.crash(Crash::Kill),
            1 => node.crash(Crash::PowerLoss),
            _ => node.stop().await,
        }
    };
    let (down, others) = tokio::join!(own, others);
    wait_up_to(DURATION_MAX_S).await;
    restart_later(others, 20);
    down
}

fn restart_later(nodes: impl IntoIterator<Item = Hold<'static>>, max_s: u64) {
    for down in nodes {
        spawn_local(async move {
            wait_up_to(max_s).await;
            drop(down);
        });
    }
}

/// Returns the paths of the files on some volumes.
fn files(volumes: &[VolumeId]) -> Vec<String> {
    let of_volume = |id: &VolumeId| {
        let root = path(*id);
        kernel::with(|kernel| {
            let volume = &kernel.volumes[*id];
            let files = volume
                .walk()
                .into_iter()
                .filter(|(_, inode)| !volume.inode(*inode).is_directory);
            files
                .map(|(path, _)| format!("{root}{path}"))
                .collect::<Vec<_>>()
        })
    };
    volumes.iter().flat_map(of_volume).collect()
}

/// Returns a few or all of the files that a node can restore, all with the same extension.
fn restorable_files(cluster: &Cluster, node: &Node) -> Result<Vec<String>> {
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
    let has_other_copy = cluster.quorum_survives(node) && !cluster.is_disturbed.get();
    let mut files = files(&node.volumes);
    files.retain(|path| {
        path.ends_with(suffix)
            && !path.contains("bootstrap")
            && (has_other_copy || !path.contains(METADATA_TOPIC))
    });
    Ok(if one_in(3) {
        files
    } else {
        some(files).into_iter().take(8).collect()
    })
}

fn sync(node: &Node) {
    kernel::with(|kernel| {
        node.volumes
            .iter()
            .for_each(|volume| kernel.volumes[*volume].sync_all())
    });
}

pub async fn power_loss(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    if fastrand::bool() || !crash_repeatedly(node, Crash::PowerLoss).await {
        let _down = node.crash(Crash::PowerLoss);
        wait_up_to(DURATION_MAX_S).await;
    }
    Ok(())
}

/// All brokers crash at once, and each partition keeps at least one replica with its page cache.
pub async fn partial_blackout(cluster: &Cluster) -> Result<()> {
    ensure!(!cluster.is_disturbed.get(), "all replicas must be in sync");
    ensure!(
        cluster.plan.min_isr > 1 && feature_level("eligible.leader.replicas.version").await? > 0,
        "the election needs ELR"
    );
    let mut brokers = cluster.brokers();
    fastrand::shuffle(&mut brokers);
    join_all(brokers.into_iter().zip(1..).map(async |(node, number)| {
        let _down = node.crash(if number < cluster.plan.replication_factor {
            Crash::PowerLoss
        } else {
            Crash::Kill
        });
        wait_up_to(10).await;
    }))
    .await;
    Ok(())
}

pub async fn damaged_files(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let _down = take_down(cluster, node).await;
    for path in restorable_files(cluster, node)? {
        let (mut bytes, modified) = (fs::read(&path)?, fs::metadata(&path)?.modified()?);
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
            continue;
        };
        let at = fastrand::usize(..=last);
        let sector = at / 512 * 512..(at + 1).next_multiple_of(512).min(bytes.len());
        let damage = any([
            "flipped bit",
            "zeroed sector",
            "random sector",
            "misdirected sector",
            "truncation",
        ])?;
        info!("{damage} at byte {at} of {} in {path}", bytes.len());
        match damage {
            "flipped bit" => bytes[at] ^= 1 << fastrand::u8(..8),
            "zeroed sector" => bytes[sector].fill(0),
            "random sector" => fastrand::fill(&mut bytes[sector]),
            "misdirected sector" => {
                let from = 512 * fastrand::usize(..=(bytes.len() - sector.len()) / 512);
                bytes.copy_within(from..from + sector.len(), sector.start);
            }
            _ => bytes.truncate(at),
        }
        fs::write(&path, bytes)?;
        fs::File::open(&path)?.set_modified(modified)?;
    }
    sync(node);
    Ok(())
}

/// Damages or removes closed segments of a running broker.
pub async fn failing_segments(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let mut segments = files(&node.log_dirs);
    segments.retain(|path| path.ends_with(".log") && !path.contains(METADATA_TOPIC));
    let closed = segments
        .array_windows()
        .filter(|[path, next]| Path::new(path).parent() == Path::new(next).parent());
    let closed =
        some(closed.filter(|[path, _]| fs::metadata(path).is_ok_and(|file| file.len() >= 512)));
    ensure!(!closed.is_empty(), "there is no closed segment");
    // No other loss follows an action that has taken time, even if the broker deletes one of these
    // segments meanwhile.
    sleep(Duration::from_millis(1)).await;
    sync(node);
    for [path, _] in closed.into_iter().take(3) {
        let at = 512 * any(0..fs::metadata(path)?.len() / 512)?;
        let damage = any(["zeroed sector", "bad sector", "removal"])?;
        info!("{damage} at byte {at} in {path}");
        match damage {
            "zeroed sector" => {
                let mut file = fs::File::options().write(true).open(path)?;
                file.seek(SeekFrom::Start(at))?;
                file.write_all(&[0; 512])?;
            }
            "bad sector" => kernel::with(|kernel| kernel.break_sector(path, at as usize))?,
            _ => fs::remove_file(path)?,
        }
    }
    sync(node);
    wait_up_to(DURATION_MAX_S).await;
    Ok(())
}

pub async fn missing_files(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let _down = take_down(cluster, node).await;
    for path in restorable_files(cluster, node)?
        .iter()
        .filter(|path| !path.contains(METADATA_TOPIC))
    {
        info!("removing {path}");
        fs::remove_file(path)?;
    }
    sync(node);
    Ok(())
}

pub async fn missing_partitions(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|node| node.is_broker)?;
    let _down = take_down(cluster, node).await;
    let files = files(&node.log_dirs);
    let partitions = files
        .iter()
        .filter_map(|path| path.strip_suffix("/partition.metadata"));
    for partition in some(partitions.filter(|path| !path.contains(METADATA_TOPIC))) {
        info!("removing {partition}");
        fs::remove_dir_all(partition)?;
    }
    sync(node);
    Ok(())
}

/// Takes a snapshot of some volumes of a running node, and lets it become outdated.
async fn old_snapshots(volumes: &[VolumeId]) -> Vec<(VolumeId, Volume)> {
    info!(?volumes, "taking snapshots");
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
    let mut returned = 0;
    for (id, snapshot) in snapshots {
        for (name, inode) in snapshot.walk() {
            let path = format!("{}{name}", path(id));
            let is_segment = name.contains("/000") && !is_compacted(&name[1..]);
            if is_segment
                && !fs::exists(&path)?
                && fs::write(&path, snapshot.inode(inode).file.written()).is_ok()
            {
                info!("restored {path}");
                returned += 1;
            }
        }
    }
    sync(node);
    ensure!(returned > 0, "no segment was deleted meanwhile");
    Ok(())
}

/// Returns a broker with some of its volumes. A controller keeps its metadata log, as Raft
/// requires.
fn replaceable_volumes(cluster: &Cluster) -> Result<(&'static Node, Vec<VolumeId>)> {
    let node = any(cluster.nodes_where(|node| {
        node.is_broker && node.volumes.len() > usize::from(node.is_controller)
    }))?;
    let volumes = node.volumes[usize::from(node.is_controller)..].to_vec();
    Ok((node, if one_in(2) { some(volumes) } else { volumes }))
}

fn replace(id: VolumeId, snapshot: Option<Volume>) {
    info!("replacing {}", path(id));
    kernel::with(|kernel| {
        let volume = &mut kernel.volumes[id];
        *volume = snapshot
            .unwrap_or_else(|| Volume::new(&volume.name, kernel.hardware.has_ordered_journal));
        volume.faults = Default::default();
    });
}

pub async fn empty_volume(cluster: &Cluster) -> Result<()> {
    let (node, volumes) = replaceable_volumes(cluster)?;
    let _down = take_down(cluster, node).await;
    volumes.into_iter().for_each(|volume| replace(volume, None));
    node.format(&cluster.plan, &[])
}

pub async fn old_volume(cluster: &Cluster) -> Result<()> {
    let (node, volumes) = replaceable_volumes(cluster)?;
    let snapshots = old_snapshots(&volumes).await;
    let _down = take_down(cluster, node).await;
    snapshots
        .into_iter()
        .for_each(|(volume, snapshot)| replace(volume, Some(snapshot)));
    Ok(())
}

/// Starts standby controllers of a static quorum with new disks. A majority of them needs the
/// protection of decision 14.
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
    if plan
        .setting("ottla.first.election.requires.all.voters")
        .is_none()
    {
        standby.truncate(1);
    }
    // The only remaining copy may be offline when the others start.
    if standby.len() > 1 {
        restart_later(
            cluster
                .nodes_where(|node| node.id == leader)
                .into_iter()
                .map(|node| node.crash(Crash::Kill)),
            DURATION_MAX_S,
        );
    }
    let _down: Vec<_> = standby.iter().map(|node| node.crash(Crash::Kill)).collect();
    wait_up_to(DURATION_MAX_S).await;
    standby.iter().try_for_each(|node| {
        replace(node.volumes[0], None);
        node.format(plan, &[])
    })
}
