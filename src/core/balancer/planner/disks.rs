//! Moves replicas out of log directories that are filling up, and evens out the directories of a
//! broker.
//!
//! A directory that is filling up *sheds* replicas: they move to another directory of the same
//! broker if one has room, and otherwise to another broker. Shedding starts at
//! `DiskLimits::shed_from` and continues down to the lower `DiskLimits::shed_to`. The *excess* of
//! a directory is the number of bytes above such a limit.
//!
//! A `node` is a broker and a `part` is a partition, both as indexes in the planner's model. The
//! `Scope` is the work to plan. A *draft* holds the new replicas of a partition until `finish` has
//! checked and committed them.

use std::cell::OnceCell;

use super::model::{Dir, Model};
use super::replacement::Urgency;
use super::{Destination, Planner, Scope, SheddingDir, obstacles};
use crate::Cause;

/// A smaller difference between two directories is ignored.
const NEGLIGIBLE_BYTES: f64 = (1 << 30) as f64;

/// The log of a partition in one directory.
#[derive(Clone, Copy)]
struct PartLog {
    part: usize,
    size_bytes: u64,
}

/// The logs that are not empty, by node and directory. Most rounds do not need them, so they are
/// collected on first use.
#[derive(Default)]
struct LogsByDir {
    by_node: OnceCell<Vec<NodeLogs>>,
}

/// The logs in each directory of one node.
type NodeLogs = Vec<Vec<PartLog>>;

/// The fullest and the emptiest directory of a node.
struct UnevenDirs {
    fullest: usize,
    emptiest: usize,
    /// Moving this many bytes would make them equally full.
    surplus_bytes: u64,
}

impl Planner<'_> {
    /// Plans the moves out of the directories that are filling up.
    pub(super) fn shed_replicas(&mut self, scope: &Scope) {
        // All directories are marked first, so that none receives the replicas of another.
        for shedding in &scope.shedding {
            self.model.nodes[shedding.node].dirs[shedding.dir].is_shedding = true;
        }

        let logs_by_dir = LogsByDir::default();
        for shedding in &scope.shedding {
            self.count_topic_replicas();
            let logs = logs_by_dir
                .get(&self.model, shedding.node, shedding.dir)
                .to_vec();
            self.shed_logs(shedding, logs);

            // Missing `shed_to` is harmless. The operator has to act only if the directory stays
            // above the level at which shedding starts.
            if self.excess_bytes(shedding, self.limits.shed_from) > 0 {
                self.report_full_dir(shedding);
            }
        }
    }

    /// Moves `logs` out of their directory until it is down to the level at which shedding ends.
    fn shed_logs(&mut self, shedding: &SheddingDir, mut logs: Vec<PartLog>) {
        let percent = self.limits.shed_to;

        // The first pass prefers the logs that grow fastest for their size. It skips a log that is
        // larger than the remaining excess, because that move would copy more than necessary.
        let growth = |log: &PartLog| {
            let traffic = self.model.parts[log.part].traffic;
            traffic.produced_bytes_per_s as f64 / log.size_bytes as f64
        };
        logs.sort_by(|a, b| {
            let fastest_first = growth(b).total_cmp(&growth(a));
            fastest_first.then(b.size_bytes.cmp(&a.size_bytes))
        });

        let mut remaining = Vec::new();
        for log in logs {
            if log.size_bytes > self.excess_bytes(shedding, percent) {
                remaining.push(log);
                continue;
            }

            let has_moved = self.try_shed(log.part, shedding.node);
            if !has_moved {
                remaining.push(log);
            }
        }

        // If an excess remains, the second pass accepts the skipped logs too, the smallest first.
        remaining.sort_by_key(|log| log.size_bytes);
        for log in remaining {
            if self.excess_bytes(shedding, percent) > 0 {
                self.try_shed(log.part, shedding.node);
            }
        }
    }

    /// Returns by how many bytes a directory exceeds `percent` after the running and the planned
    /// moves.
    fn excess_bytes(&self, shedding: &SheddingDir, percent: u64) -> u64 {
        let dir = &self.model.nodes[shedding.node].dirs[shedding.dir];
        let used_bytes = shedding.used_bytes.saturating_sub(dir.outgoing_bytes);
        let log_bytes = dir.log_bytes.saturating_sub(dir.outgoing_bytes);

        dir.bytes_above(percent, used_bytes, log_bytes).unwrap_or(0)
    }

    /// Plans the move of a replica to another directory or broker. Returns whether that was
    /// possible.
    fn try_shed(&mut self, part: usize, node: usize) -> bool {
        // A partition has at most one planned move, and needs a leader and no running move.
        if self.cause_of(part).is_some() || self.check_movable(part).is_err() {
            return false;
        }

        let mut draft = self.draft(part);
        if self.relocate(&mut draft, node, Urgency::Normal).is_err() {
            return false;
        }

        self.finish(draft, Cause::Disk).is_ok()
    }

    fn report_full_dir(&mut self, shedding: &SheddingDir) {
        let node = &self.model.nodes[shedding.node];
        let percent = self.limits.shed_from;
        let (reason, advice) = obstacles::no_space(self.limits.moves);

        let message = format!(
            "{} of broker {} is more than {percent} % full. {advice}",
            node.path(shedding.dir),
            node.id
        );
        self.obstacles.add(Cause::Disk, (reason, message), None);
    }

    /// Moves replicas from the fullest to the emptiest directory of each broker, until both are
    /// within the tolerance.
    pub(super) fn balance_dirs(&mut self, scope: &Scope) {
        let logs_by_dir = LogsByDir::default();

        for node in 0..self.model.nodes.len() {
            let broker = &self.model.nodes[node];
            let is_in_scope = scope.replica_destinations.contains(&broker.id);
            if !is_in_scope || !broker.is_active() || broker.dirs.len() < 2 {
                continue;
            }

            while let Some(uneven) = self.uneven_dirs(node) {
                let logs = logs_by_dir.get(&self.model, node, uneven.fullest);
                let Some(log) = self.log_to_even_out(scope, node, &uneven, logs) else {
                    break;
                };

                let replicas = self.model.parts[log.part].replicas.clone();
                let copy = Destination {
                    node,
                    dir: Some(uneven.emptiest),
                };
                self.commit(log.part, Cause::Load, replicas, &[copy]);
            }
        }
    }

    /// Returns the one of `logs` whose move reduces the difference between two directories the
    /// most: the largest that does not overshoot.
    fn log_to_even_out(
        &self,
        scope: &Scope,
        node: usize,
        uneven: &UnevenDirs,
        logs: &[PartLog],
    ) -> Option<PartLog> {
        let destination = &self.model.nodes[node].dirs[uneven.emptiest];
        logs.iter()
            .filter(|log| log.size_bytes <= uneven.surplus_bytes)
            .filter(|log| self.can_change_dir(scope, log.part, destination))
            .max_by_key(|log| log.size_bytes)
            .copied()
    }

    /// Returns whether a partition may move to `destination` to even out the directories.
    fn can_change_dir(&self, scope: &Scope, index: usize, destination: &Dir) -> bool {
        let part = &self.model.parts[index];
        self.cause_of(index).is_none()
            && self.is_optionally_movable(index)
            && !scope.copied.contains(&part.id())
            && destination.has_room(part.space_bytes(), self.limits.moves)
    }

    /// Returns the fullest and the emptiest directory of a node, if they differ by more than the
    /// tolerance.
    fn uneven_dirs(&self, node: usize) -> Option<UnevenDirs> {
        let dirs = &self.model.nodes[node].dirs;
        let (fullest, emptiest) = fullest_and_emptiest(dirs)?;
        let source = &dirs[fullest];
        let destination = &dirs[emptiest];

        // `even_usage` is the fraction to which both directories would be filled if they were even.
        let capacity_bytes = source.total_bytes as f64 + destination.total_bytes as f64;
        let even_usage = (planned_bytes(source) + planned_bytes(destination)) / capacity_bytes;
        let surplus_bytes = planned_bytes(source) - even_usage * source.total_bytes as f64;

        // The tolerance is a percentage of the bytes that the smaller directory would then hold.
        // The lower limit keeps almost empty directories from exchanging replicas.
        let tolerance = self.model.cluster.settings.tolerance_percent as f64 / 100.0;
        let smaller_bytes = source.total_bytes.min(destination.total_bytes) as f64;
        let tolerated_bytes = (tolerance * even_usage * smaller_bytes).max(NEGLIGIBLE_BYTES);

        (surplus_bytes > tolerated_bytes).then_some(UnevenDirs {
            fullest,
            emptiest,
            surplus_bytes: surplus_bytes as u64,
        })
    }
}

/// Returns the indexes of the directories with the highest and the lowest planned usage, among
/// those that take replicas and have a known size.
fn fullest_and_emptiest(dirs: &[Dir]) -> Option<(usize, usize)> {
    let usage = |index: &usize| planned_bytes(&dirs[*index]) / dirs[*index].total_bytes as f64;
    let by_usage = |a: &usize, b: &usize| usage(a).total_cmp(&usage(b));

    let usable =
        (0..dirs.len()).filter(|index| dirs[*index].takes_replicas && dirs[*index].total_bytes > 0);
    let fullest = usable.clone().max_by(by_usage)?;
    let emptiest = usable.min_by(by_usage)?;
    Some((fullest, emptiest))
}

/// Returns the size of the logs in a directory after the running and the planned moves.
fn planned_bytes(dir: &Dir) -> f64 {
    (dir.log_bytes + dir.incoming_bytes).saturating_sub(dir.outgoing_bytes) as f64
}

impl LogsByDir {
    /// Returns the logs that a directory had at the time of the first call.
    fn get(&self, model: &Model<'_>, node: usize, dir: usize) -> &[PartLog] {
        let by_node = self.by_node.get_or_init(|| collect_logs(model));
        &by_node[node][dir]
    }
}

fn collect_logs(model: &Model<'_>) -> Vec<NodeLogs> {
    let mut by_node: Vec<NodeLogs> = model
        .nodes
        .iter()
        .map(|node| vec![Vec::new(); node.dirs.len()])
        .collect();

    for (index, part) in model.parts.iter().enumerate() {
        for &node in &part.replicas {
            if let Some(log) = part.log(model.nodes[node].id)
                && log.size_bytes > 0
                && let Some(logs) = by_node[node].get_mut(log.dir)
            {
                logs.push(PartLog {
                    part: index,
                    size_bytes: log.size_bytes,
                });
            }
        }
    }

    by_node
}
