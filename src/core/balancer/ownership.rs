//! Tells the balancer's own moves from those of other tools, which it never changes.
//!
//! A *move* is a reassignment of a partition (`Part`), or a move between log directories. Kafka
//! does not record which tool has started it. The balancer therefore first writes a *directive*: a
//! dynamic broker config whose name describes the move. It *owns* a running move if a directive
//! matches that move.
//!
//! In each *round*, the balancer observes the cluster once and acts on that observation. The round
//! that sees that a move has ended deletes its directive.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicIdPartition;
use ottla_config::balancer::{Directive, MoveDirective};

use crate::Cluster;
use crate::planner::model::{Model, Part};

/// Index of the directives that record the balancer's moves.
pub(crate) struct Ownership<'a> {
    directives: &'a BTreeSet<Directive>,
    reassignments: BTreeMap<TopicIdPartition, Vec<&'a MoveDirective>>,
    /// Brokers on which a partition moves between log directories.
    dir_moves: BTreeMap<TopicIdPartition, Vec<i32>>,
}

impl<'a> Ownership<'a> {
    pub fn of(cluster: &'a Cluster) -> Self {
        let mut reassignments: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut dir_moves: BTreeMap<_, Vec<_>> = BTreeMap::new();

        for directive in &cluster.directives {
            match directive {
                Directive::Move(directive) => {
                    let partition = directive.partition;
                    reassignments.entry(partition).or_default().push(directive);
                }
                Directive::DirMove(partition, broker) => {
                    dir_moves.entry(*partition).or_default().push(*broker);
                }
                _ => {}
            }
        }

        Self {
            directives: &cluster.directives,
            reassignments,
            dir_moves,
        }
    }

    /// Returns whether a directive records any move, even one that has ended.
    pub fn has_moves(&self) -> bool {
        !self.reassignments.is_empty() || !self.dir_moves.is_empty()
    }

    /// Returns whether a directive names the partition, even if its move has ended.
    fn is_marked(&self, partition: TopicIdPartition) -> bool {
        self.reassignments.contains_key(&partition) || self.dir_moves.contains_key(&partition)
    }

    /// Returns whether the directives of an earlier move have to be deleted before the partition
    /// moves again. Once they are gone, an observation is certain to include the outcome of that
    /// move.
    pub fn awaits_cleanup(&self, part: &Part<'_>) -> bool {
        if self.reassignments.contains_key(&part.id()) {
            return true;
        }
        let Some(brokers) = self.dir_moves.get(&part.id()) else {
            return false;
        };

        // A move between the log directories of an offline broker must not delay a repair.
        let is_offline = |id: &i32| part.replica(*id).is_some_and(|replica| replica.is_offline);
        !brokers.iter().all(is_offline)
    }

    /// Returns the directives that record reassignments of a partition.
    pub fn directives(&self, partition: TopicIdPartition) -> &[&'a MoveDirective] {
        match self.reassignments.get(&partition) {
            Some(directives) => directives,
            None => &[],
        }
    }

    /// Returns whether a reassignment of the balancer is running. If another tool has replaced the
    /// target, the reassignment is no longer the balancer's.
    pub fn owns_reassignment(&self, part: &Part<'_>) -> bool {
        if !part.current.is_reassigning() {
            return false;
        }

        self.directives(part.id())
            .iter()
            .any(|directive| directive.target == part.current.target_replicas())
    }

    /// Returns whether the balancer has started a move between the log directories of `broker`.
    pub fn owns_dir_move(&self, part: &Part<'_>, broker: i32) -> bool {
        self.dir_moves
            .get(&part.id())
            .is_some_and(|brokers| brokers.contains(&broker))
    }

    /// Returns whether no other tool is moving the partition.
    pub fn owns_all_moves(&self, part: &Part<'_>) -> bool {
        if part.current.is_reassigning() && !self.owns_reassignment(part) {
            return false;
        }

        part.current
            .replicas
            .iter()
            .filter(|replica| replica.future_log.is_some())
            .all(|replica| self.owns_dir_move(part, replica.broker))
    }

    /// Returns the directives whose moves have ended or never started.
    ///
    /// If another tool has replaced the target of a reassignment, the directive stays until the
    /// partition is no longer being reassigned. Deleting the directive also removes its throttled
    /// replicas from the topic's configs, and the other tool may rely on the same entries.
    pub fn ended(&self, model: &Model<'_>) -> BTreeSet<&'a Directive> {
        if !self.has_moves() {
            return BTreeSet::new();
        }

        let mut reassigning = BTreeSet::new();
        let mut dir_moves = BTreeSet::new();
        for part in model.parts.iter().filter(|part| self.is_marked(part.id())) {
            if part.current.is_reassigning() {
                reassigning.insert(part.id());
            }

            for replica in &part.current.replicas {
                // A broker that does not respond reports no logs, so its move cannot be observed.
                // The move counts as running, because the broker resumes it when it returns.
                let node = model.node(replica.broker);
                let is_unknown =
                    replica.log.is_none() && node.is_none_or(|node| node.dirs.is_empty());
                if replica.future_log.is_some() || is_unknown {
                    dir_moves.insert((part.id(), replica.broker));
                }
            }
        }

        let has_ended = |directive: &&Directive| match directive {
            Directive::Move(directive) => !reassigning.contains(&directive.partition),
            Directive::DirMove(partition, broker) => !dir_moves.contains(&(*partition, *broker)),
            _ => false,
        };
        self.directives.iter().filter(has_ended).collect()
    }
}
