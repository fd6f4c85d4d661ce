//! What each node has stored in the directory of its metadata log over time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::Position;
use super::timeline::Timeline;
use crate::guarantees::tolerances::DAMAGED_METADATA_LOG_IS_NOT_CHECKED;
use crate::kernel::VolumeId;
use crate::observer::{Log, LogId, QuorumState, World};

/// The metadata log of a node on one disk. A node with another disk is another replica, which has
/// made no promises.
pub struct Replica {
    pub node: i32,
    pub log: LogId,
    disk_identity: u64,

    /// The durable quorum state.
    pub states: Timeline<QuorumState>,
    /// The end of the log in the page cache.
    pub positions: Timeline<Position>,
    /// The greatest position up to which this node has sent records as a leader.
    pub served_ends: Timeline<Position>,
    /// The offset up to which this node has shown its log to other nodes, since it last lost power.
    /// It may remove the later batches, such as those of a failed write.
    pub announced_end: i64,
}

impl Replica {
    /// Reads the durable quorum state again. Returns the previous one if it has changed.
    pub fn refresh_state(&mut self, world: &World<'_>, log: &Log) -> Option<QuorumState> {
        let state = QuorumState::read_durable(world.kernel, log);
        let previous = self.states.latest().clone();
        if state == previous {
            return None;
        }

        self.states.set(world.now, state);
        Some(previous)
    }

    /// Returns whether the log has ever ended at `position`.
    pub fn has_ended_at(&self, position: Position) -> bool {
        let mut positions = self.positions.since(Duration::ZERO).rev();
        positions.any(|end| *end == position)
    }
}

/// Returns whether the metadata log of a node may contain anything, and counts that exemption.
pub fn is_damaged(world: &World<'_>, node: i32) -> bool {
    DAMAGED_METADATA_LOG_IS_NOT_CHECKED.excuses(world.has_damaged_metadata(node))
}

#[derive(Default)]
pub struct Replicas(BTreeMap<i32, Replica>);

impl Replicas {
    pub fn get_mut(&mut self, node: i32) -> Option<&mut Replica> {
        self.0.get_mut(&node)
    }

    /// Returns the replica on a volume with its log.
    pub fn on_volume<'a>(
        &mut self,
        world: &World<'a>,
        volume: VolumeId,
    ) -> Option<(&mut Replica, &'a Log)> {
        let replica = self
            .0
            .values_mut()
            .find(|replica| replica.log.0 == volume)?;
        let log = world.logs.get(replica.log)?;
        Some((replica, log))
    }

    /// Records the new end of a log, and returns its replica.
    pub fn log_changed(&mut self, world: &World<'_>, log: &Log) -> &mut Replica {
        let disk_identity = world.kernel.volumes[log.id.0].identity;
        let new_replica = || Replica {
            node: log.node,
            log: log.id,
            disk_identity,
            states: Timeline::default(),
            positions: Timeline::default(),
            served_ends: Timeline::default(),
            announced_end: 0,
        };

        let replica = self.0.entry(log.node).or_insert_with(new_replica);
        if replica.disk_identity != disk_identity {
            *replica = new_replica();
        }
        replica.log = log.id;

        let position = Position::in_log(world, log, log.end_offset());
        replica
            .positions
            .set(world.now, position.unwrap_or_default());
        replica
    }
}
