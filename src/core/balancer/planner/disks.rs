//! Moves replicas out of log directories that are filling up, and evens out the directories of a
//! broker.

use super::model::Dir;
use super::{Planner, Scope, obstacles};
use crate::Cause;

/// A smaller difference between two directories is ignored.
const NEGLIGIBLE_BYTES: f64 = (1 << 30) as f64;

/// Partitions with the sizes of their logs in one directory.
type Logs = Vec<(usize, u64)>;

impl Planner<'_> {
    pub(super) fn shed_replicas(&mut self, scope: &Scope) {
        for &(node, dir, _) in &scope.shedding {
            self.model.nodes[node].dirs[dir].is_shedding = true;
        }
        let mut logs = Vec::new();
        for &(node, dir, used_bytes) in &scope.shedding {
            self.count_topic_replicas();
            let above = |planner: &Self, percent| {
                let dir = &planner.model.nodes[node].dirs[dir];
                let [used_bytes, log_bytes] = [used_bytes, dir.log_bytes]
                    .map(|bytes| bytes.saturating_sub(dir.outgoing_bytes));
                // Exactly the limit is good enough.
                dir.bytes_above(percent, used_bytes, log_bytes)
                    .saturating_sub(1)
            };
            // The replicas that grow fastest for their size come first. If that is not enough, the
            // smallest that fits follows.
            let mut replicas = self.logs_of(&mut logs, node)[dir].clone();
            let growth = |(part, bytes): &(usize, u64)| {
                self.model.parts[*part].traffic.produced_bytes_per_s as f64 / *bytes as f64
            };
            replicas.sort_by(|a, b| growth(b).total_cmp(&growth(a)).then(b.1.cmp(&a.1)));
            replicas.retain(|(part, bytes)| {
                *bytes > above(self, self.limits.shed_to) || !self.shed(*part, node)
            });
            replicas.sort_by_key(|(_, bytes)| *bytes);
            for (part, _) in replicas {
                if above(self, self.limits.shed_to) > 0 {
                    self.shed(part, node);
                }
            }
            if above(self, self.limits.shed_from) > 0 {
                let (node, percent) = (&self.model.nodes[node], self.limits.shed_from);
                let (reason, advice) = obstacles::no_space(self.limits.moves);
                let message = format!(
                    "{} of broker {} is more than {percent} % full. {advice}",
                    node.path(dir),
                    node.id
                );
                self.obstacles.add(Cause::Disk, (reason, message), None);
            }
        }
    }

    /// Returns whether the replica has found another directory or broker.
    fn shed(&mut self, part: usize, node: usize) -> bool {
        let mut draft = self.draft(part);
        self.cause_of(part).is_none()
            && self.check_movable(part).is_ok()
            && self.relocate(&mut draft, node, self.limits.moves).is_ok()
            && self.finish(draft, Cause::Disk).is_ok()
    }

    /// Moves replicas from the fullest to the emptiest directory of each broker, until both are
    /// within the tolerance.
    pub(super) fn balance_dirs(&mut self, scope: &Scope) {
        let mut logs = Vec::new();
        for node in 0..self.model.nodes.len() {
            let broker = &self.model.nodes[node];
            if !broker.is_active()
                || broker.dirs.len() < 2
                || !scope.replica_destinations.contains(&broker.id)
            {
                continue;
            }
            while let Some((from, to, bytes_max)) = self.uneven_dirs(node) {
                let candidates = self.logs_of(&mut logs, node);
                let destination = &self.model.nodes[node].dirs[to];
                let fits = |(part, bytes): &&(usize, u64)| {
                    *bytes <= bytes_max
                        && self.cause_of(*part).is_none()
                        && self.is_optionally_movable(*part)
                        && !scope.copied.contains(&self.model.parts[*part].id())
                        && destination
                            .has_room(self.model.parts[*part].space_bytes(), self.limits.moves)
                };
                let Some(&(part, _)) = candidates[from]
                    .iter()
                    .filter(fits)
                    .max_by_key(|(_, bytes)| *bytes)
                else {
                    break;
                };
                let replicas = self.model.parts[part].replicas.clone();
                self.commit(part, Cause::Load, replicas, &[(node, Some(to))]);
            }
        }
    }

    /// Returns the fullest and the emptiest directory, and the number of bytes that would make them
    /// equal.
    fn uneven_dirs(&self, node: usize) -> Option<(usize, usize, u64)> {
        let dirs = &self.model.nodes[node].dirs;
        let bytes = |dir: &Dir| {
            (dir.log_bytes + dir.incoming_bytes).saturating_sub(dir.outgoing_bytes) as f64
        };
        let usage = |index: &usize| bytes(&dirs[*index]) / dirs[*index].total_bytes as f64;
        let usable = (0..dirs.len())
            .filter(|index| dirs[*index].takes_replicas && dirs[*index].total_bytes > 0);
        let from = usable
            .clone()
            .max_by(|a, b| usage(a).total_cmp(&usage(b)))?;
        let to = usable.min_by(|a, b| usage(a).total_cmp(&usage(b)))?;
        let (full, empty) = (&dirs[from], &dirs[to]);
        let level =
            (bytes(full) + bytes(empty)) / (full.total_bytes as f64 + empty.total_bytes as f64);
        let surplus = bytes(full) - level * full.total_bytes as f64;
        let tolerance = self.model.cluster.settings.tolerance_percent as f64 / 100.0;
        let band = tolerance * level * full.total_bytes.min(empty.total_bytes) as f64;
        (surplus > band.max(NEGLIGIBLE_BYTES)).then_some((from, to, surplus as u64))
    }

    /// Returns the logs that are not empty in each directory of a node. The first call fills
    /// `index` for all nodes.
    fn logs_of<'i>(&self, index: &'i mut Vec<Vec<Logs>>, node: usize) -> &'i [Logs] {
        if index.is_empty() {
            index.extend(
                self.model
                    .nodes
                    .iter()
                    .map(|node| vec![Logs::new(); node.dirs.len()]),
            );
            for (position, part) in self.model.parts.iter().enumerate() {
                for node in &part.replicas {
                    let log = part
                        .replica(self.model.nodes[*node].id)
                        .and_then(|replica| replica.log);
                    if let Some(log) =
                        log.filter(|log| log.size_bytes > 0 && log.dir < index[*node].len())
                    {
                        index[*node][log.dir].push((position, log.size_bytes));
                    }
                }
            }
        }
        &index[node]
    }
}
