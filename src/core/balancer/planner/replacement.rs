//! Plans the changes of replicas for repairs, drains, new replication factors and the rack rule.
//!
//! Each affected partition becomes a [`Task`]. The planner edits a [`Draft`] of its replicas, and
//! commits the draft only if the result is safe.
//!
//! The rack rule: a change must not raise the number of replicas that share a rack, and prefers
//! racks with few of them.
//!
//! A *repair* replaces an offline replica. A *drain* moves all replicas off a broker or a log
//! directory, and is requested by a *directive*, which is a dynamic config. An *obstacle* tells the
//! operator why work cannot proceed.
//!
//! A `node` is a broker and a `part` is a partition, both as indexes in the planner's model. A node
//! is *active* if it takes replicas, and *absent* if it is expected to take them again soon. Its
//! *pressure* is how overloaded it is with the kind of load that a partition brings.

use std::cmp::Reverse;
use std::collections::HashMap;

use ottla_config::balancer::Directive;

use super::model::{Model, Node, Nodes, Part, REPLICA_GOALS};
use super::obstacles::{self, Obstacle};
use super::{Destination, Planner, Scope};
use crate::{BrokerState, Cause, Log, Reason};

/// The replicas of one partition while it is being planned.
pub(super) struct Draft {
    part: usize,
    replicas: Nodes,
    copies: Vec<Destination>,
}

/// Work for one partition.
struct Task {
    part: usize,
    cause: Cause,
    /// Nodes whose replica must leave its log directory.
    leaving: Nodes,
    /// The number of replicas that the partition should have.
    factor: usize,
}

/// How urgently a partition needs a new replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Normal,
    /// The partition lacks a replica until the copy is complete. The copy may therefore fill its
    /// destination further, or go to a broker whose free space is unknown.
    Repair,
}

/// The conditions for the destination of a new replica.
struct Requirements<'a> {
    /// The replicas that stay.
    others: &'a [usize],
    /// At most this many of `others` may be in the rack of the destination.
    in_rack_max: usize,
    /// The log directory must remain less full than this.
    percent: u64,
    needs_known_space: bool,
}

/// Rank of a node as the destination of a new replica. The fields are compared in order, and the
/// lowest rank wins.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct DestinationRank {
    replicas_in_rack: usize,
    has_unknown_space: bool,
    pressure: f64,
}

/// Reasons to remove a replica. The fields are compared in order, and the highest rank is removed
/// first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RemovalRank {
    is_lagging_or_damaged: bool,
    must_leave: bool,
    replicas_in_rack: usize,
    has_disk_fault: bool,
    /// False for a replica that the draft has just added.
    exists: bool,
    is_follower: bool,
}

impl Draft {
    /// Replaces the replica at `position` by a new one.
    fn replace(&mut self, position: usize, destination: Destination) {
        self.replicas[position] = destination.node;
        self.copies.push(destination);
    }
}

impl Planner<'_> {
    /// Plans repairs, drains and replication factors.
    pub(super) fn replace_replicas(&mut self, scope: &Scope) {
        self.report_unresponsive_drains();

        // The partitions with the fewest in-sync replicas get the first choice. Among equals, large
        // partitions come first, so that the small ones can even out the destinations.
        let mut tasks = self.tasks(scope);
        tasks.sort_by_cached_key(|task| {
            let part = &self.model.parts[task.part];
            (task.cause, part.isr_size(), Reverse(part.size_bytes))
        });

        for task in tasks {
            // The balancer's own move is no obstacle. A later round plans the work that remains
            // after it.
            let part = &self.model.parts[task.part];
            if part.is_moving() && self.ownership.owns_all_moves(part) {
                continue;
            }

            self.count_topic_replicas();
            if let Err(obstacle) = self.plan_task(&task) {
                let part = &self.model.parts[task.part];
                self.obstacles.add(task.cause, obstacle, Some(part));
            }
        }
    }

    /// Reports the draining log directories whose brokers have not described them, so that their
    /// replicas are unknown.
    fn report_unresponsive_drains(&mut self) {
        for directive in &self.model.cluster.directives {
            if let Directive::DrainDir(id, path) = directive
                && let Some(node) = self.model.node(*id)
                && node.dirs.is_empty()
            {
                let message =
                    format!("Broker {id} has to run and respond while {path} is drained.");
                let obstacle = (Reason::Waiting, message);
                self.obstacles.add(Cause::Drain, obstacle, None);
            }
        }
    }

    /// Returns a task for each partition that has to lose a replica or change its replication
    /// factor.
    fn tasks(&self, scope: &Scope) -> Vec<Task> {
        let mut factors = HashMap::new();
        for directive in &self.model.cluster.directives {
            if let Directive::Replicas(topic_id, factor) = directive {
                factors.insert(*topic_id, *factor);
            }
        }

        let is_affected: Vec<bool> = self
            .model
            .nodes
            .iter()
            .map(|node| node.is_draining() || scope.lost.contains(&node.id))
            .collect();

        let mut tasks = Vec::new();
        for (index, part) in self.model.parts.iter().enumerate() {
            let mut causes = Vec::new();
            let mut leaving = Nodes::new();
            for &node in &part.replicas {
                if is_affected[node]
                    && let Some(cause) = self.cause_to_leave(scope, index, node)
                {
                    causes.push(cause);
                    leaving.push(node);
                }
            }

            let current_factor = part.replicas.len();
            let factor = *factors.get(&part.topic.id).unwrap_or(&current_factor);
            let cause = match causes.into_iter().min() {
                Some(most_urgent) => most_urgent,
                None if factor != current_factor => Cause::ReplicationFactor,
                None => continue,
            };

            tasks.push(Task {
                part: index,
                cause,
                leaving,
                factor,
            });
        }

        tasks
    }

    /// Returns why the replica on a node has to leave its log directory, or `None` if it can stay.
    fn cause_to_leave(&self, scope: &Scope, part: usize, node: usize) -> Option<Cause> {
        let node = &self.model.nodes[node];
        let replica = self.model.parts[part].replica(node.id)?;

        let is_in_draining_dir = match replica.log {
            Some(log) => node.dirs.get(log.dir).is_some_and(|dir| dir.is_draining),
            // A failed directory does not list its replicas.
            None if replica.is_offline => node
                .described_dirs()
                .any(|(dir, described)| dir.is_draining && described.is_offline),
            None => false,
        };
        let is_draining = node.state == BrokerState::Draining || is_in_draining_dir;

        if replica.is_offline && (is_draining || scope.lost.contains(&node.id)) {
            Some(Cause::Repair)
        } else if is_draining {
            Some(Cause::Drain)
        } else {
            None
        }
    }

    /// Commits as much of a task as possible. Returns the first obstacle to the rest.
    fn plan_task(&mut self, task: &Task) -> Result<(), Obstacle> {
        self.check_movable(task.part)?;

        let (draft, first_obstacle) = self.draft_task(task);
        let outcome = self.finish(draft, task.cause);

        match first_obstacle {
            Some(obstacle) => Err(obstacle),
            None => outcome,
        }
    }

    /// Drafts as much of a task as possible. Also returns the first obstacle to the rest.
    fn draft_task(&self, task: &Task) -> (Draft, Option<Obstacle>) {
        let part = &self.model.parts[task.part];
        let mut first_obstacle = None;
        let mut draft = self.draft(task.part);

        let min_isr = part.topic.min_isr;
        let shrinks_below_min_isr = task.factor < draft.replicas.len() && task.factor < min_isr;
        let factor = if shrinks_below_min_isr {
            let message = format!(
                "Topic {} has min.insync.replicas={min_isr}, which is more than the replication \
                 factor {}. Lower it first.",
                part.topic.name, task.factor
            );
            first_obstacle = Some((Reason::MinIsr, message));
            draft.replicas.len()
        } else {
            task.factor
        };

        // Removals come first, because a leaving replica that is removed needs no copy.
        while draft.replicas.len() > factor {
            let position = self.most_dispensable(&draft, &task.leaving);
            draft.replicas.remove(position);
        }

        for &node in &task.leaving {
            let replica = part.replica(self.model.nodes[node].id);
            let urgency = match replica {
                Some(replica) if replica.is_offline => Urgency::Repair,
                _ => Urgency::Normal,
            };
            if let Err(obstacle) = self.relocate(&mut draft, node, urgency) {
                first_obstacle.get_or_insert(obstacle);
            }
        }

        while draft.replicas.len() < factor {
            if let Err(obstacle) = self.grow(&mut draft, factor) {
                first_obstacle.get_or_insert(obstacle);
                break;
            }
        }

        (draft, first_obstacle)
    }

    /// Moves replicas out of racks that have at least two more of a partition than another rack.
    pub(super) fn repair_racks(&mut self) {
        if self.model.has_mixed_racks() {
            self.warnings.push(obstacles::MIXED_RACKS.to_owned());
            return;
        }

        let mut one_node_per_rack: Vec<usize> = self.model.active().collect();
        one_node_per_rack.sort_by_key(|node| self.model.nodes[*node].rack);
        one_node_per_rack.dedup_by_key(|node| self.model.nodes[*node].rack);

        let mut without_space = 0;
        for part in 0..self.model.parts.len() {
            let needs_repair = self.has_uneven_racks(part, &one_node_per_rack);
            if !needs_repair || self.cause_of(part).is_some() || !self.is_optionally_movable(part) {
                continue;
            }

            self.count_topic_replicas();
            let mut draft = self.draft(part);
            let reason_to_stop = self.spread(&mut draft);
            if matches!(reason_to_stop, Reason::NoSpace | Reason::ReplicaLimit) {
                without_space += 1;
            }

            // The draft only replaces in-sync replicas one for one, so the safety checks of
            // `finish` cannot fail.
            let _ = self.finish(draft, Cause::Racks);
        }

        if without_space > 0 {
            self.warnings.push(format!(
                "Partitions that keep too many replicas in one rack, because the other racks have \
                 no room: {without_space}."
            ));
        }
    }

    /// Returns whether a rack has at least two more replicas of a partition than the rack of one of
    /// `nodes`.
    fn has_uneven_racks(&self, part: usize, nodes: &[usize]) -> bool {
        let replicas = &self.model.parts[part].replicas;
        let in_rack = |node: &usize| self.model.in_rack_of(*node, replicas);

        let most = replicas.iter().map(in_rack).max().unwrap_or(0);
        most >= 2 && nodes.iter().any(|node| in_rack(node) + 2 <= most)
    }

    /// Spreads the replicas of a draft over the racks as far as possible. Returns why no further
    /// replica can move.
    fn spread(&self, draft: &mut Draft) -> Reason {
        loop {
            if let Err(reason) = self.spread_one_replica(draft) {
                return reason;
            }
        }
    }

    /// Replaces one replica of the most crowded rack by one in a rack with at least two replicas
    /// fewer.
    fn spread_one_replica(&self, draft: &mut Draft) -> Result<(), Reason> {
        let position = self.most_dispensable(draft, &[]);
        let source = draft.replicas[position];
        let in_source_rack = self.model.in_rack_of(source, &draft.replicas);
        let in_rack_max = in_source_rack.checked_sub(2).ok_or(Reason::Racks)?;

        let destination = self.destination(draft, &draft.replicas, in_rack_max, Urgency::Normal)?;
        draft.replace(position, destination);
        Ok(())
    }

    /// Starts a draft from the planned replicas of a partition.
    pub(super) fn draft(&self, part: usize) -> Draft {
        Draft {
            part,
            replicas: self.model.parts[part].replicas.clone(),
            copies: Vec::new(),
        }
    }

    /// Checks that a partition is not moving already, and has a leader to copy from.
    pub(super) fn check_movable(&self, part: usize) -> Result<(), Obstacle> {
        let part = &self.model.parts[part];
        // `replace_replicas`, the only caller that reports this obstacle, skips the balancer's own
        // moves.
        if part.is_moving() {
            Err(obstacles::foreign_move())
        } else if part.current.leader.is_none() {
            Err(obstacles::no_leader())
        } else {
            Ok(())
        }
    }

    /// Moves the replica of a node to another of its log directories, or else to another broker.
    pub(super) fn relocate(
        &self,
        draft: &mut Draft,
        node: usize,
        urgency: Urgency,
    ) -> Result<(), Obstacle> {
        // A lower replication factor may have removed the replica already.
        let Some(position) = draft.replicas.iter().position(|listed| *listed == node) else {
            return Ok(());
        };
        let part = &self.model.parts[draft.part];
        let source = &self.model.nodes[node];
        let percent = self.percent_max(urgency);

        if source.is_active()
            && let Some(log) = part.log(source.id)
            && let Some(dir) = source.dir_with_room(part.space_bytes(), percent, Some(log.dir))
        {
            draft.copies.push(Destination {
                node,
                dir: Some(dir),
            });
            return Ok(());
        }

        let mut others = draft.replicas.clone();
        others.remove(position);

        // The rack of a broker that is not registered is unknown, so the rack rule cannot apply.
        let directives = &self.model.cluster.directives;
        let is_relaxed = directives.contains(&Directive::RelaxRacks(source.id));
        let in_rack_max = if is_relaxed || source.broker.is_none() {
            usize::MAX
        } else {
            self.model.in_rack_of(node, &others)
        };

        let destination = self
            .destination(draft, &others, in_rack_max, urgency)
            .map_err(|reason| self.explain_failed_relocation(reason, draft, source, percent))?;
        draft.replace(position, destination);
        Ok(())
    }

    /// Tells the operator why the replica on `source` has no destination, and what would help.
    fn explain_failed_relocation(
        &self,
        reason: Reason,
        draft: &Draft,
        source: &Node<'_>,
        percent: u64,
    ) -> Obstacle {
        let log = self.model.parts[draft.part].log(source.id);

        match reason {
            Reason::Racks => rack_rule_obstacle(source, log),
            Reason::ReplicaLimit => obstacles::replica_limit(),
            Reason::Waiting => obstacles::absent_destination(),
            Reason::TooFewBrokers if !source.is_active() => {
                too_few_brokers(&self.model, draft.replicas.len())
            }
            Reason::TooFewBrokers if log.is_none() => {
                let message = format!(
                    "A log directory of broker {} has failed, and all other brokers have these \
                     partitions already. Replace the disk, or add a broker.",
                    source.id
                );
                (reason, message)
            }
            // This includes too few brokers for an intact replica on an active source, because
            // space in another directory of the source would have helped too.
            _ => obstacles::no_space(percent),
        }
    }

    /// Adds a replica in one of the racks that have the fewest.
    fn grow(&self, draft: &mut Draft, factor: usize) -> Result<(), Obstacle> {
        // A broker that is only temporarily absent counts too. For example, if the only broker of
        // the unused rack is in maintenance, the new replica waits for that broker. Otherwise it
        // would share a rack with another replica.
        let fewest_in_rack = self
            .model
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.is_active() || node.is_absent())
            .filter(|(index, _)| !draft.replicas.contains(index))
            .map(|(index, _)| self.model.in_rack_of(index, &draft.replicas))
            .min()
            .unwrap_or(0);

        let destination = self
            .destination(draft, &draft.replicas, fewest_in_rack, Urgency::Normal)
            .map_err(|reason| match reason {
                Reason::NoSpace => obstacles::no_space(self.percent_max(Urgency::Normal)),
                Reason::ReplicaLimit => obstacles::replica_limit(),
                Reason::Waiting => obstacles::absent_destination(),
                _ => too_few_brokers(&self.model, factor),
            })?;

        draft.replicas.push(destination.node);
        draft.copies.push(destination);
        Ok(())
    }

    /// Returns the usage that a log directory must stay below when it receives a copy.
    fn percent_max(&self, urgency: Urgency) -> u64 {
        match urgency {
            Urgency::Normal => self.limits.moves,
            Urgency::Repair => self.limits.repairs,
        }
    }

    /// Returns the best node and log directory for a new replica.
    ///
    /// `others` are the replicas that stay. At most `in_rack_max` of them may be in the rack of the
    /// chosen node.
    ///
    /// If no node qualifies, each may have been rejected for another reason. The error is then the
    /// greatest [`Reason`]: `Waiting` if waiting for any node could help, or else `ReplicaLimit`,
    /// `NoSpace` or `Racks`. It is `TooFewBrokers` if there was no node to consider.
    fn destination(
        &self,
        draft: &Draft,
        others: &[usize],
        in_rack_max: usize,
        urgency: Urgency,
    ) -> Result<Destination, Reason> {
        let part = &self.model.parts[draft.part];

        // Only a repair accepts a broker whose free space is unknown, unless no broker reports its
        // space.
        let needs_known_space =
            urgency == Urgency::Normal && self.model.nodes.iter().any(|node| !node.dirs.is_empty());
        let requirements = Requirements {
            others,
            in_rack_max,
            percent: self.percent_max(urgency),
            needs_known_space,
        };

        let mut reason = Reason::TooFewBrokers;
        let mut best = None;
        for (index, node) in self.model.nodes.iter().enumerate() {
            let has_replica = draft.replicas.contains(&index) || part.replica(node.id).is_some();
            let is_candidate = node.is_active() || node.is_absent();
            if has_replica || !is_candidate {
                continue;
            }

            match self.rank_destination(draft.part, index, &requirements) {
                Ok((rank, destination)) => {
                    if best.is_none_or(|(best_rank, _)| rank < best_rank) {
                        best = Some((rank, destination));
                    }
                }
                Err(rejection) => reason = reason.max(rejection),
            }
        }

        best.map(|(_, destination)| destination).ok_or(reason)
    }

    /// Returns the rank of a node and the place for a new replica on it, or why it cannot take the
    /// replica.
    fn rank_destination(
        &self,
        part: usize,
        index: usize,
        requirements: &Requirements<'_>,
    ) -> Result<(DestinationRank, Destination), Reason> {
        let node = &self.model.nodes[index];
        let replicas_in_rack = self.model.in_rack_of(index, requirements.others);
        let has_unknown_space = node.dirs.is_empty();

        if replicas_in_rack > requirements.in_rack_max {
            return Err(Reason::Racks);
        }
        if node.spare_replicas == 0 {
            return Err(Reason::ReplicaLimit);
        }
        if node.is_absent() || (has_unknown_space && requirements.needs_known_space) {
            return Err(Reason::Waiting);
        }

        let space_bytes = self.model.parts[part].space_bytes();
        let dir = node.dir_with_room(space_bytes, requirements.percent, None);
        if dir.is_none() && !has_unknown_space {
            return Err(Reason::NoSpace);
        }

        let rank = DestinationRank {
            replicas_in_rack,
            has_unknown_space,
            // 0.5 evaluates the node halfway through the move, with half of the partition's load
            // added.
            pressure: self.pressure(part, index, REPLICA_GOALS, 0.5),
        };
        Ok((rank, Destination { node: index, dir }))
    }

    /// Returns the position of the replica whose removal does the least harm. Among equal replicas,
    /// it is the one whose broker is under the most pressure.
    fn most_dispensable(&self, draft: &Draft, leaving: &[usize]) -> usize {
        let rank = |node| self.removal_rank(draft, node, leaving);
        // -0.5 evaluates the node halfway through the removal, without half of the partition's
        // load.
        let pressure = |node| self.pressure(draft.part, node, REPLICA_GOALS, -0.5);

        let best = draft
            .replicas
            .iter()
            .enumerate()
            .max_by(|&(_, &a), &(_, &b)| {
                let by_rank = rank(a).cmp(&rank(b));
                by_rank.then_with(|| pressure(a).total_cmp(&pressure(b)))
            });
        best.map_or(0, |(position, _)| position)
    }

    fn removal_rank(&self, draft: &Draft, index: usize, leaving: &[usize]) -> RemovalRank {
        let part = &self.model.parts[draft.part];
        let node = &self.model.nodes[index];
        let replica = part.replica(node.id);

        RemovalRank {
            is_lagging_or_damaged: replica
                .is_some_and(|replica| !replica.is_in_sync || replica.is_damaged),
            must_leave: leaving.contains(&index) || node.is_rejected(),
            replicas_in_rack: self.model.in_rack_of(index, &draft.replicas),
            has_disk_fault: node.has_disk_fault(),
            exists: replica.is_some(),
            is_follower: part.current.leader != Some(node.id),
        }
    }

    /// Commits a draft that changes something, if it is safe and the controller would accept it.
    pub(super) fn finish(&mut self, draft: Draft, cause: Cause) -> Result<(), Obstacle> {
        let is_reassignment = draft.replicas != self.model.parts[draft.part].replicas;
        if !is_reassignment && draft.copies.is_empty() {
            return Ok(());
        }

        if is_reassignment {
            // These moves must not wait for a drain. If the cordon of a drain fails the check in
            // this round, the round removes that cordon, and a later round passes the check.
            if matches!(cause, Cause::Repair | Cause::Disk) {
                self.uncordon_draining_nodes(&draft);
            }

            self.check_controller_accepts(&draft)?;
            self.check_safety(&draft)?;
        }

        self.commit(draft.part, cause, draft.replicas, &draft.copies);
        Ok(())
    }

    /// Makes this round remove the balancer's cordons from the draining brokers in a draft.
    fn uncordon_draining_nodes(&mut self, draft: &Draft) {
        for &index in &draft.replicas {
            let node = &self.model.nodes[index];
            if node.is_draining() {
                self.uncordoned.insert(node.id);
            }
        }
    }

    /// Checks that the draft has no replica on a broker that is cordoned or not registered.
    fn check_controller_accepts(&self, draft: &Draft) -> Result<(), Obstacle> {
        let mut nodes = draft.replicas.iter().map(|node| &self.model.nodes[*node]);
        if let Some(node) = nodes.find(|node| node.is_rejected()) {
            let id = node.id;
            let message = format!(
                "The controller rejects reassignments that keep a replica on broker {id}, which \
                 is cordoned or not registered. Uncordon it, or run `ottla broker decommission \
                 {id}`."
            );
            return Err((Reason::Cordoned, message));
        }

        Ok(())
    }

    /// Checks that the draft endangers neither the availability nor the data of the partition.
    fn check_safety(&self, draft: &Draft) -> Result<(), Obstacle> {
        let part = &self.model.parts[draft.part];
        let target = self.model.ids(&draft.replicas);

        let message = if !has_sufficient_isr(part, &target) {
            "Too few of the remaining replicas are in sync."
        } else if self.loses_reliable_replicas(part, &target) {
            "Too many of the remaining replicas are on brokers that are in maintenance, or whose \
             disk is full or hangs."
        } else if may_lose_intact_copy(part, &target) {
            "A damaged replica has to be repaired first. `ottla repair` shows its state."
        } else {
            return Ok(());
        };
        Err((Reason::Waiting, message.to_owned()))
    }

    /// Returns whether `target` has fewer replicas that can be expected to stay in the ISR than the
    /// partition has now. Replicas beyond `min.insync.replicas` are spare, and do not count.
    fn loses_reliable_replicas(&self, part: &Part<'_>, target: &[i32]) -> bool {
        let reliable_count = |ids: &[i32]| {
            let reliable = ids.iter().filter(|id| self.is_reliable(part, **id));
            reliable.count().min(part.topic.min_isr)
        };
        reliable_count(target) < reliable_count(&part.current.brokers())
    }

    /// Returns whether the current or new replica on a broker can be expected to stay in the ISR.
    fn is_reliable(&self, part: &Part<'_>, broker: i32) -> bool {
        // A broker in maintenance may stop at any time.
        let directives = &self.model.cluster.directives;
        if directives.contains(&Directive::Maintenance(broker)) {
            return false;
        }

        // A new replica gets a directory with room, so a full disk of its broker does not matter.
        let Some(replica) = part.replica(broker) else {
            return true;
        };

        let has_disk_fault = self.model.node(broker).is_some_and(Node::has_disk_fault);
        replica.is_in_sync && !has_disk_fault
    }
}

/// Returns whether enough replicas of `target` are in sync. New replicas count as in sync.
fn has_sufficient_isr(part: &Part<'_>, target: &[i32]) -> bool {
    let isr_size = target
        .iter()
        .filter(|id| part.replica(**id).is_none_or(|replica| replica.is_in_sync))
        .count();

    // The controller completes a reassignment to fewer replicas only when all of them are in sync.
    let is_shrinking = target.len() < part.replicas.len();
    if is_shrinking && isr_size < target.len() {
        return false;
    }

    part.tolerates_isr(isr_size)
}

/// Returns whether `target` removes an online replica while a replica is damaged. The removed
/// replica may have the only intact copy of the damaged range.
fn may_lose_intact_copy(part: &Part<'_>, target: &[i32]) -> bool {
    let replicas = &part.current.replicas;
    let removes_online_replica = replicas
        .iter()
        .any(|replica| !replica.is_offline && !target.contains(&replica.broker));
    removes_online_replica && replicas.iter().any(|replica| replica.is_damaged)
}

fn too_few_brokers(model: &Model<'_>, factor: usize) -> Obstacle {
    let message = format!(
        "The replication factor is {factor}, but the number of brokers that can take replicas is \
         {}. Add, start or uncordon a broker, or choose a lower factor with `ottla topic alter \
         --replication-factor`.",
        model.active().count()
    );
    (Reason::TooFewBrokers, message)
}

/// Returns the obstacle for a replica that the rack rule keeps on `node`. It offers `--relax-racks`
/// where a decommission would apply.
fn rack_rule_obstacle(node: &Node<'_>, log: Option<Log>) -> Obstacle {
    let id = node.id;
    let is_draining = |log: Log| node.dirs.get(log.dir).is_some_and(|dir| dir.is_draining);

    let advice = if let Some(log) = log
        && is_draining(log)
    {
        format!(
            ", or accept that with `ottla broker decommission {id} --log-dir {} --relax-racks`",
            node.path(log.dir)
        )
    } else if !node.is_active() {
        format!(", or accept that with `ottla broker decommission {id} --relax-racks`")
    } else {
        String::new()
    };

    let message = format!(
        "The replicas of broker {id} could only move to racks that already have a replica of the \
         partition. Add a broker to its rack{advice}."
    );
    (Reason::Racks, message)
}
