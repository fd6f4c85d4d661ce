//! Replaces, adds and removes the replicas that a repair, a drain, a replication factor or the rack
//! rule names.
//!
//! The rack rule: a change must not raise the number of replicas that share a rack, and prefers
//! racks with few of them.

use std::cmp::Reverse;
use std::collections::HashMap;

use ottla_config::balancer::Directive;

use super::model::{Model, Node, Nodes, REPLICA_GOALS};
use super::obstacles::{self, Obstacle};
use super::{Planner, Scope};
use crate::{BrokerState, Cause, Log, Reason};

/// The replicas of one partition while it is being planned.
pub(super) struct Draft {
    part: usize,
    replicas: Nodes,
    copies: Vec<(usize, Option<usize>)>,
}

/// Work for one partition.
struct Task {
    part: usize,
    cause: Cause,
    /// Nodes whose replica must leave its log directory.
    leaving: Nodes,
    factor: usize,
}

impl Planner<'_> {
    /// Plans repairs, drains and replication factors.
    pub(super) fn replace_replicas(&mut self, scope: &Scope) {
        for directive in &self.model.cluster.directives {
            if let Directive::DrainDir(id, path) = directive
                && self
                    .model
                    .node(*id)
                    .is_some_and(|node| node.dirs.is_empty())
            {
                let message =
                    format!("Broker {id} has to run and respond while {path} is drained.");
                self.obstacles
                    .add(Cause::Drain, (Reason::Waiting, message), None);
            }
        }
        let mut tasks = self.tasks(scope);
        // Large partitions come first, so that the small ones can even out the destinations.
        tasks.sort_by_cached_key(|task| {
            let part = &self.model.parts[task.part];
            let in_sync = part
                .current
                .replicas
                .iter()
                .filter(|replica| replica.is_in_sync);
            (task.cause, in_sync.count(), Reverse(part.size_bytes))
        });
        for task in tasks {
            let part = &self.model.parts[task.part];
            if part.is_moving() && self.ownership.owns_all_moves(part) {
                continue;
            }
            self.count_topic_replicas();
            let mut problems = Vec::new();
            let draft = self
                .check_movable(task.part)
                .map(|()| self.draft_task(&task, &mut problems));
            problems.extend(draft.and_then(|draft| self.finish(draft, task.cause)).err());
            if let Some(problem) = problems.into_iter().next() {
                self.obstacles
                    .add(task.cause, problem, Some(&self.model.parts[task.part]));
            }
        }
    }

    fn tasks(&self, scope: &Scope) -> Vec<Task> {
        let directives = self.model.cluster.directives.iter();
        let factors = directives.filter_map(|directive| match directive {
            Directive::Replicas(topic, factor) => Some((*topic, *factor)),
            _ => None,
        });
        let factors: HashMap<_, _> = factors.collect();
        let nodes = self.model.nodes.iter();
        let is_affected = nodes.map(|node| node.is_draining() || scope.lost.contains(&node.id));
        let is_affected: Vec<bool> = is_affected.collect();
        let tasks = self
            .model
            .parts
            .iter()
            .enumerate()
            .filter_map(|(index, part)| {
                let affected = part.replicas.iter().filter(|node| is_affected[**node]);
                let causes = affected
                    .filter_map(|node| Some((self.cause_to_leave(scope, index, *node)?, *node)));
                let causes: Vec<_> = causes.collect();
                let factor = factors
                    .get(&part.topic.id)
                    .copied()
                    .unwrap_or(part.replicas.len());
                let resize = (factor != part.replicas.len()).then_some(Cause::ReplicationFactor);
                Some(Task {
                    part: index,
                    cause: causes.iter().map(|leaving| leaving.0).min().or(resize)?,
                    leaving: causes.iter().map(|leaving| leaving.1).collect(),
                    factor,
                })
            });
        tasks.collect()
    }

    fn cause_to_leave(&self, scope: &Scope, part: usize, node: usize) -> Option<Cause> {
        let node = &self.model.nodes[node];
        let replica = self.model.parts[part].replica(node.id)?;
        let is_in_draining_dir = match replica.log {
            Some(log) => node.dirs.get(log.dir).is_some_and(|dir| dir.is_draining),
            // A failed directory does not list its replicas.
            None => {
                let described = node.broker.iter().flat_map(|broker| &broker.dirs);
                let mut dirs = node.dirs.iter().zip(described);
                replica.is_offline
                    && dirs.any(|(dir, described)| dir.is_draining && described.is_offline)
            }
        };
        let is_draining = node.state == BrokerState::Draining || is_in_draining_dir;
        if replica.is_offline {
            (is_draining || scope.lost.contains(&node.id)).then_some(Cause::Repair)
        } else {
            is_draining.then_some(Cause::Drain)
        }
    }

    /// Does as much of a task as possible, and adds the obstacles of the rest to `problems`.
    fn draft_task(&self, task: &Task, problems: &mut Vec<Obstacle>) -> Draft {
        let part = &self.model.parts[task.part];
        let mut draft = self.draft(task.part);
        let min_isr = part.topic.min_isr;
        let factor = if task.factor < draft.replicas.len().min(min_isr) {
            let message = format!(
                "Topic {} has min.insync.replicas={min_isr}, which is more than the replication \
                 factor {}. Lower it first.",
                part.topic.name, task.factor
            );
            problems.push((Reason::MinIsr, message));
            draft.replicas.len()
        } else {
            task.factor
        };
        while draft.replicas.len() > factor {
            let position = self.most_dispensable(&draft, &task.leaving);
            draft.replicas.remove(position);
        }
        for node in &task.leaving {
            let is_offline = part
                .replica(self.model.nodes[*node].id)
                .is_some_and(|replica| replica.is_offline);
            let percent = if is_offline {
                self.limits.repairs
            } else {
                self.limits.moves
            };
            problems.extend(self.relocate(&mut draft, *node, percent).err());
        }
        while draft.replicas.len() < factor {
            if let Err(problem) = self.grow(&mut draft, factor) {
                problems.push(problem);
                break;
            }
        }
        draft
    }

    /// Moves replicas out of racks that have at least two more of a partition than another rack.
    pub(super) fn repair_racks(&mut self) {
        if self.model.has_mixed_racks() {
            return self.warnings.push(obstacles::MIXED_RACKS.to_owned());
        }
        let mut representatives: Vec<usize> = self.model.active().collect();
        representatives.sort_by_key(|node| self.model.nodes[*node].rack);
        representatives.dedup_by_key(|node| self.model.nodes[*node].rack);
        let mut without_space = 0;
        for part in 0..self.model.parts.len() {
            let replicas = &self.model.parts[part].replicas;
            let most = replicas
                .iter()
                .map(|node| self.model.in_rack_of(*node, replicas))
                .max();
            let is_far_below =
                |rack: &usize| Some(self.model.in_rack_of(*rack, replicas) + 2) <= most;
            let is_uneven = most > Some(1) && representatives.iter().any(is_far_below);
            if !is_uneven || self.cause_of(part).is_some() || !self.is_optionally_movable(part) {
                continue;
            }
            self.count_topic_replicas();
            let mut draft = self.draft(part);
            let problem = loop {
                if let Err(reason) = self.spread_further(&mut draft) {
                    break reason;
                }
            };
            without_space += usize::from(matches!(problem, Reason::NoSpace | Reason::ReplicaLimit));
            // Replacing in-sync replicas one for one cannot fail these checks.
            let _ = self.finish(draft, Cause::Racks);
        }
        if without_space > 0 {
            self.warnings.push(format!(
                "Partitions that keep too many replicas in one rack, because the other racks have \
                 no room: {without_space}."
            ));
        }
    }

    /// Replaces one replica of the most crowded rack by one in a rack with at least two replicas
    /// fewer.
    fn spread_further(&self, draft: &mut Draft) -> Result<(), Reason> {
        let position = self.most_dispensable(draft, &[]);
        let crowd = self
            .model
            .in_rack_of(draft.replicas[position], &draft.replicas);
        let in_rack_max = crowd.checked_sub(2).ok_or(Reason::Racks)?;
        let copy = self.destination(draft, &draft.replicas, in_rack_max, self.limits.moves)?;
        draft.replicas[position] = copy.0;
        draft.copies.push(copy);
        Ok(())
    }

    pub(super) fn draft(&self, part: usize) -> Draft {
        Draft {
            part,
            replicas: self.model.parts[part].replicas.clone(),
            copies: Vec::new(),
        }
    }

    pub(super) fn check_movable(&self, part: usize) -> Result<(), Obstacle> {
        let part = &self.model.parts[part];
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
        percent: u64,
    ) -> Result<(), Obstacle> {
        let Some(position) = draft.replicas.iter().position(|listed| *listed == node) else {
            return Ok(());
        };
        let (part, source) = (&self.model.parts[draft.part], &self.model.nodes[node]);
        let log = part.replica(source.id).and_then(|replica| replica.log);
        let local =
            log.and_then(|log| source.dir_with_room(part.space_bytes(), percent, Some(log.dir)));
        if local.is_some() && source.is_active() {
            draft.copies.push((node, local));
            return Ok(());
        }
        let mut others = draft.replicas.clone();
        others.remove(position);
        let is_relaxed = self
            .model
            .cluster
            .directives
            .contains(&Directive::RelaxRacks(source.id));
        let in_rack_max = if is_relaxed || source.broker.is_none() {
            usize::MAX
        } else {
            self.model.in_rack_of(node, &others)
        };
        let copy = self.destination(draft, &others, in_rack_max, percent);
        let copy = copy.map_err(|reason| match reason {
            Reason::Racks => same_rack(source, log),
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
            _ => obstacles::no_space(percent),
        })?;
        draft.replicas[position] = copy.0;
        draft.copies.push(copy);
        Ok(())
    }

    /// Adds a replica in one of the racks that have the fewest.
    fn grow(&self, draft: &mut Draft, factor: usize) -> Result<(), Obstacle> {
        let nodes = self.model.nodes.iter().enumerate();
        let candidates = nodes
            .filter(|(_, node)| node.is_active() || node.is_absent())
            .map(|(index, _)| index);
        let candidates = candidates.filter(|node| !draft.replicas.contains(node));
        let fewest = candidates
            .map(|node| self.model.in_rack_of(node, &draft.replicas))
            .min();
        let copy = self.destination(
            draft,
            &draft.replicas,
            fewest.unwrap_or(0),
            self.limits.moves,
        );
        let copy = copy.map_err(|reason| match reason {
            Reason::NoSpace => obstacles::no_space(self.limits.moves),
            Reason::ReplicaLimit => obstacles::replica_limit(),
            Reason::Waiting => obstacles::absent_destination(),
            _ => too_few_brokers(&self.model, factor),
        })?;
        draft.replicas.push(copy.0);
        draft.copies.push(copy);
        Ok(())
    }

    /// Returns the best node and log directory for a new replica. Its rack has at most
    /// `in_rack_max` of `others`.
    fn destination(
        &self,
        draft: &Draft,
        others: &[usize],
        in_rack_max: usize,
        percent: u64,
    ) -> Result<(usize, Option<usize>), Reason> {
        let part = &self.model.parts[draft.part];
        let mut reason = Reason::TooFewBrokers;
        let mut best = None;
        let needs_figures = percent < self.limits.repairs
            && self.model.nodes.iter().any(|node| !node.dirs.is_empty());
        for (index, node) in self.model.nodes.iter().enumerate() {
            let is_listed = draft.replicas.contains(&index) || part.replica(node.id).is_some();
            if is_listed || !(node.is_active() || node.is_absent()) {
                continue;
            }
            let in_rack = self.model.in_rack_of(index, others);
            let dir = node.dir_with_room(part.space_bytes(), percent, None);
            let obstacle = if in_rack > in_rack_max {
                Some(Reason::Racks)
            } else if node.spare_replicas == 0 {
                Some(Reason::ReplicaLimit)
            } else if node.is_absent() || (node.dirs.is_empty() && needs_figures) {
                Some(Reason::Waiting)
            } else {
                (dir.is_none() && !node.dirs.is_empty()).then_some(Reason::NoSpace)
            };
            if let Some(obstacle) = obstacle {
                reason = reason.max(obstacle);
                continue;
            }
            // A broker whose free space is unknown is the last choice.
            let rank = (
                in_rack,
                dir.is_none(),
                self.pressure(draft.part, index, REPLICA_GOALS, 0.5),
            );
            if best.is_none_or(|(best, _)| rank < best) {
                best = Some((rank, (index, dir)));
            }
        }
        best.map(|(_, copy)| copy).ok_or(reason)
    }

    /// Returns the position of the replica whose removal does the least harm.
    fn most_dispensable(&self, draft: &Draft, leaving: &[usize]) -> usize {
        let part = &self.model.parts[draft.part];
        let rank = |position: &usize| {
            let index = draft.replicas[*position];
            let node = &self.model.nodes[index];
            let replica = part.replica(node.id);
            let is_behind =
                replica.is_some_and(|replica| !replica.is_in_sync || replica.is_damaged);
            let must_go = leaving.contains(&index) || node.is_rejected();
            let crowd = self.model.in_rack_of(index, &draft.replicas);
            let is_follower = part.current.leader != Some(node.id);
            let pressure = self.pressure(draft.part, index, REPLICA_GOALS, -0.5);
            (
                (
                    is_behind,
                    must_go,
                    crowd,
                    node.has_disk_fault(),
                    replica.is_some(),
                    is_follower,
                ),
                pressure,
            )
        };
        let positions = 0..draft.replicas.len();
        let ranked = positions.map(|position| (rank(&position), position));
        let best = ranked.max_by(|(a, _), (b, _)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        best.map_or(0, |(_, position)| position)
    }

    /// Commits a draft that changes something, if it is safe and the controller would accept it.
    pub(super) fn finish(&mut self, draft: Draft, cause: Cause) -> Result<(), Obstacle> {
        let part = &self.model.parts[draft.part];
        if draft.replicas != part.replicas {
            let kept = draft.replicas.iter().map(|node| &self.model.nodes[*node]);
            let draining = kept.filter(|node| node.is_draining() && cause < Cause::Drain);
            self.uncordoned.extend(draining.map(|node| node.id));
            self.check_reassignment(&draft)?;
        } else if draft.copies.is_empty() {
            return Ok(());
        }
        self.commit(draft.part, cause, draft.replicas, &draft.copies);
        Ok(())
    }

    fn check_reassignment(&self, draft: &Draft) -> Result<(), Obstacle> {
        let part = &self.model.parts[draft.part];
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
        let target = self.model.ids(&draft.replicas);
        let in_sync = target
            .iter()
            .filter(|id| part.replica(**id).is_none_or(|replica| replica.is_in_sync));
        // The controller completes a reassignment to fewer replicas only when all of them are in
        // sync.
        let (in_sync, is_shorter) = (in_sync.count(), target.len() < part.replicas.len());
        if !part.tolerates_isr(in_sync) || (is_shorter && in_sync < target.len()) {
            let message = "Too few of the remaining replicas are in sync.";
            return Err((Reason::Waiting, message.to_owned()));
        }
        // A broker in maintenance may stop at any time.
        let is_available = |id: &&i32| {
            let is_in_sync = part.replica(**id).is_none_or(|replica| replica.is_in_sync);
            // A new replica gets a directory with room.
            let has_fault = part.replica(**id).is_some()
                && self.model.node(**id).is_some_and(Node::has_disk_fault);
            is_in_sync
                && !has_fault
                && !self
                    .model
                    .cluster
                    .directives
                    .contains(&Directive::Maintenance(**id))
        };
        let available = |ids: &[i32]| {
            ids.iter()
                .filter(is_available)
                .count()
                .min(part.topic.min_isr)
        };
        if available(&target) < available(&part.current.brokers()) {
            let message = "Too many of the remaining replicas are on brokers that are in \
                           maintenance, or whose disk is full or hangs.";
            return Err((Reason::Waiting, message.to_owned()));
        }
        // A replica that is removed may have the only intact copy of a damaged range.
        let replicas = &part.current.replicas;
        let removes_copy = replicas
            .iter()
            .any(|replica| !replica.is_offline && !target.contains(&replica.broker));
        if removes_copy && replicas.iter().any(|replica| replica.is_damaged) {
            let message =
                "A damaged replica has to be repaired first. `ottla repair` shows its state.";
            return Err((Reason::Waiting, message.to_owned()));
        }
        Ok(())
    }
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

fn same_rack(node: &Node<'_>, log: Option<Log>) -> Obstacle {
    let id = node.id;
    let dir = log.filter(|log| node.dirs.get(log.dir).is_some_and(|dir| dir.is_draining));
    let advice = match dir {
        Some(log) => format!(
            ", or accept that with `ottla broker decommission {id} --log-dir {} --relax-racks`",
            node.path(log.dir)
        ),
        None if node.is_active() => String::new(),
        None => format!(", or accept that with `ottla broker decommission {id} --relax-racks`"),
    };
    let message = format!(
        "The replicas of broker {id} could only move to racks that already have a replica of the \
         partition. Add a broker to its rack{advice}."
    );
    (Reason::Racks, message)
}
