//! The moves that the balancer has started, according to its directives. It changes no others.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicIdPartition;
use ottla_config::balancer::{Directive, MoveDirective};

use crate::Cluster;
use crate::planner::model::{Model, Part};

pub(crate) struct Ownership<'a> {
    all: &'a BTreeSet<Directive>,
    reassignments: BTreeMap<TopicIdPartition, Vec<&'a MoveDirective>>,
    /// Brokers on which a partition moves between log directories.
    dir_moves: BTreeMap<TopicIdPartition, Vec<i32>>,
}

impl<'a> Ownership<'a> {
    pub fn of(cluster: &'a Cluster) -> Self {
        let mut ownership = Self {
            all: &cluster.directives,
            reassignments: BTreeMap::new(),
            dir_moves: BTreeMap::new(),
        };
        for directive in &cluster.directives {
            match directive {
                Directive::Move(directive) => ownership
                    .reassignments
                    .entry(directive.partition)
                    .or_default()
                    .push(directive),
                Directive::DirMove(partition, broker) => ownership
                    .dir_moves
                    .entry(*partition)
                    .or_default()
                    .push(*broker),
                _ => {}
            }
        }
        ownership
    }

    pub fn has_moves(&self) -> bool {
        !self.reassignments.is_empty() || !self.dir_moves.is_empty()
    }

    /// Returns whether a directive names the partition, even if its move has ended.
    fn is_marked(&self, partition: TopicIdPartition) -> bool {
        self.reassignments.contains_key(&partition) || self.dir_moves.contains_key(&partition)
    }

    /// Returns whether the directives of an earlier move have to be deleted first. An observation
    /// without them includes the outcome of that move. A move on an offline broker must not delay a
    /// repair.
    pub fn awaits_cleanup(&self, part: &Part<'_>) -> bool {
        let mut brokers = self.dir_moves.get(&part.id()).into_iter().flatten();
        self.reassignments.contains_key(&part.id())
            || brokers.any(|broker| {
                part.replica(*broker)
                    .is_none_or(|replica| !replica.is_offline)
            })
    }

    pub fn directives(&self, partition: TopicIdPartition) -> &[&'a MoveDirective] {
        self.reassignments
            .get(&partition)
            .map_or(&[], Vec::as_slice)
    }

    /// A reassignment whose target another tool has replaced is no longer the balancer's.
    pub fn owns_reassignment(&self, part: &Part<'_>) -> bool {
        let mut directives = self.directives(part.id()).iter();
        part.current.is_reassigning()
            && directives.any(|directive| directive.target == part.current.target_replicas())
    }

    pub fn owns_dir_move(&self, part: &Part<'_>, broker: i32) -> bool {
        let brokers = self.dir_moves.get(&part.id());
        brokers.is_some_and(|brokers| brokers.contains(&broker))
    }

    pub fn owns_all_moves(&self, part: &Part<'_>) -> bool {
        let mut dir_moves = part
            .current
            .replicas
            .iter()
            .filter(|replica| replica.future_log.is_some());
        (!part.current.is_reassigning() || self.owns_reassignment(part))
            && dir_moves.all(|replica| self.owns_dir_move(part, replica.broker))
    }

    /// Returns the directives whose moves have ended or never started.
    ///
    /// The directive of a replaced reassignment stays until that one ends, because its tool may
    /// rely on the same throttled replicas.
    pub fn ended(&self, model: &Model<'_>) -> BTreeSet<&'a Directive> {
        let (mut reassigning, mut dir_moves) = (BTreeSet::new(), BTreeSet::new());
        let parts = model
            .parts
            .iter()
            .filter(|part| self.has_moves() && self.is_marked(part.id()));
        for part in parts {
            reassigning.extend(part.current.is_reassigning().then_some(part.id()));
            for replica in &part.current.replicas {
                // The move resumes when its broker returns.
                let is_unknown = replica.log.is_none()
                    && model
                        .node(replica.broker)
                        .is_none_or(|node| node.dirs.is_empty());
                dir_moves.extend(
                    (replica.future_log.is_some() || is_unknown)
                        .then_some((part.id(), replica.broker)),
                );
            }
        }
        let has_ended = |directive: &&Directive| match directive {
            Directive::Move(directive) => !reassigning.contains(&directive.partition),
            Directive::DirMove(partition, broker) => !dir_moves.contains(&(*partition, *broker)),
            _ => false,
        };
        self.all.iter().filter(has_ended).collect()
    }
}
