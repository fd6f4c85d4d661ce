//! One round of the balancer: from an observation of the cluster to the next actions.
//!
//! A *directive* is a dynamic config in which the balancer keeps its state. Some directives are
//! *requests* for work, such as a drain; others record a move that the balancer has started. An
//! *obstacle* is a reason why requested work cannot proceed, and appears in the status.
//!
//! A *drain* moves all replicas off a broker or a log directory. The *automation*
//! (`ottla.balancer.auto`) adds requests by itself. The *scope* is the work to plan in this round;
//! its *optional* part (racks, load and leaders) waits for a healthy cluster. The *cooldown* is the
//! time for which a partition is not copied again to even out the load. The *driver* is the broker
//! or command that runs the rounds.
//!
//! A round has four steps:
//!
//! 1. It updates the traffic estimates, the timers and the history from the observation.
//! 2. It cancels the running moves that cannot complete.
//! 3. It plans all moves of the scope, and selects those that start now.
//! 4. It turns these decisions into Admin requests, together with the throttles and cordons.
//!
//! The order of the actions makes a round safe to interrupt: a directive is written before the
//! changes that it records, and deleted after they have been undone.

use std::collections::BTreeSet;

use ottla_config::balancer::{Automation, Directive, PREFIX, needs_confirmation};

use crate::admission::admit;
use crate::automation::Triggers;
use crate::growth::Growth;
use crate::history::History;
use crate::ownership::Ownership;
use crate::planner::model::Model;
use crate::planner::obstacles::{self, Obstacle};
use crate::planner::{PlannedMove, Planner, Scope};
use crate::running::{Cancel, Cancellations, Running};
use crate::throttles::{self, Rates};
use crate::{
    Action, BrokerState, Cause, Cluster, ConfigChange, DirChange, Move, Plan, Reason, Reassignment,
    Status, Traffic, cordons,
};

/// The state machine. It remembers only delays, recent moves and estimates, so a new one can take
/// over at any time.
#[derive(Debug, Default)]
pub struct Balancer {
    growth: Growth,
    triggers: Triggers,
    history: History,
}

/// The actions that the balancer has decided on in one round, and its status.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub actions: Vec<Action>,
    /// The moves that the actions start.
    pub started: Vec<Move>,
    pub status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The caller executes the actions.
    Drive,
    /// The caller discards the actions, so the moves do not count as attempts.
    Watch,
    /// The round deletes all requests and cancels the balancer's moves.
    Stop,
}

/// The changes that a round has decided on.
#[derive(Default)]
struct Decisions {
    cancellations: Cancellations,
    /// The planned moves that start in this round.
    started: Vec<PlannedMove>,
    /// The requests that the automation adds.
    new_requests: Vec<Directive>,
    /// Names of the configs to delete.
    finished_requests: Vec<String>,
}

/// Plans the requests in [`Cluster::directives`], regardless of pauses and of `auto`. For a
/// preview, the caller adds the directives that it is about to write, and any hypothetical brokers.
pub fn plan(cluster: &Cluster) -> Plan {
    let ownership = Ownership::of(cluster);
    let mut planner = Planner::new(Model::new(cluster, |_| Traffic::default()), &ownership);

    planner.run(&Scope::requested(cluster));
    let moves = planner.moves();
    planner.into_plan(moves)
}

/// Returns the action that cancels the balancer's reassignments off these brokers, except those
/// whose cancellation is unsafe.
pub fn cancel_moves_off(cluster: &Cluster, brokers: &[i32]) -> Action {
    let ownership = Ownership::of(cluster);
    let mut planner = Planner::new(Model::new(cluster, |_| Traffic::default()), &ownership);

    let mut running = Running::of(&planner.model, &ownership);
    running.owned.retain(|part| {
        let replicas = &planner.model.parts[*part].current.replicas;
        replicas
            .iter()
            .any(|replica| replica.is_removing && brokers.contains(&replica.broker))
    });

    let cancellations = running.cancel(&mut planner, &ownership, &Triggers::default(), Cancel::All);
    Action::Reassign(cancellations.reassignments)
}

impl Balancer {
    /// Returns the next actions. `cluster` must reflect the actions of the previous round. `now_ms`
    /// is a monotonic time.
    pub fn round(&mut self, cluster: &Cluster, now_ms: u64) -> Round {
        self.run(cluster, now_ms, Mode::Drive)
    }

    /// Reports that an action of the last round has failed. Its moves then do not count as
    /// rejected, which would delay them.
    pub fn round_failed(&mut self) {
        self.history.reset_attempts();
    }

    /// Returns the status without starting a round, for callers that do not execute actions.
    pub fn status(&mut self, cluster: &Cluster, now_ms: u64) -> Status {
        self.run(cluster, now_ms, Mode::Watch).status
    }

    /// Like [`Self::round`], but deletes all requests and `auto`, and cancels the balancer's moves.
    /// The caller repeats it until the status is idle.
    pub fn stop(&mut self, cluster: &Cluster, now_ms: u64) -> Round {
        self.run(cluster, now_ms, Mode::Stop)
    }

    /// Observes the cluster, decides what to cancel and to start, and derives the actions.
    fn run(&mut self, cluster: &Cluster, now_ms: u64, mode: Mode) -> Round {
        let ownership = Ownership::of(cluster);
        let mut planner = self.observe(cluster, &ownership, now_ms);
        let running = Running::of(&planner.model, &ownership);

        let (moves, decisions) = match mode {
            Mode::Drive | Mode::Watch => self.decide(&mut planner, &ownership, &running),
            Mode::Stop => (
                Vec::new(),
                self.decide_to_stop(&mut planner, &ownership, &running),
            ),
        };

        if mode == Mode::Drive {
            self.record_attempts(&planner.model, &decisions.started, now_ms);
        }
        let started = decisions
            .started
            .iter()
            .map(|(_, change)| change.clone())
            .collect();

        let rates = Rates::of(&planner.model, &running, &ownership, &decisions.started);
        rates.report_starved(&mut planner, &running);
        let actions = actions(&planner, &ownership, &rates, decisions);

        let is_idle = actions.is_empty()
            && moves.is_empty()
            && running.owned.is_empty()
            && planner.obstacles.is_empty();
        let status = Status {
            is_idle,
            drained_brokers: drained_brokers(&planner.model).collect(),
            drained_dirs: drained_dirs(&planner.model),
            running: running.moves,
            plan: planner.into_plan(moves),
        };

        Round {
            actions,
            started,
            status,
        }
    }

    /// Updates the traffic estimates, the timers and the history. Returns the planner of the round.
    fn observe<'a>(
        &mut self,
        cluster: &'a Cluster,
        ownership: &'a Ownership<'a>,
        now_ms: u64,
    ) -> Planner<'a> {
        let has_request = Scope::requested(cluster).has_optional_work();

        // The model includes the estimated traffic, so the estimates are updated first.
        self.growth.observe(cluster, now_ms);
        let planner = self.planner(cluster, ownership);
        self.triggers.observe(&planner, now_ms);
        self.history.observe(&planner.model, has_request, now_ms);

        planner
    }

    /// Returns all moves that are due, and the decisions of a regular round, which starts some of
    /// them.
    fn decide(
        &mut self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        running: &Running,
    ) -> (Vec<PlannedMove>, Decisions) {
        let cancellations = running.cancel(planner, ownership, &self.triggers, Cancel::Failed);
        let (moves, new_requests) = self.plan_round(planner, ownership, running);

        let is_paused = planner
            .model
            .cluster
            .directives
            .contains(&Directive::Paused);
        let started = if is_paused {
            report_pause(planner, &moves);
            Vec::new()
        } else {
            admit(planner, &moves, running, ownership, &self.history)
        };

        let is_quiet = moves.is_empty() && running.owned.is_empty();
        let decisions = Decisions {
            cancellations,
            started,
            new_requests,
            finished_requests: finished_requests(planner, is_quiet),
        };
        (moves, decisions)
    }

    /// Returns the decisions that cancel the balancer's moves and delete all requests.
    fn decide_to_stop(
        &self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        running: &Running,
    ) -> Decisions {
        let cancellations = running.cancel(planner, ownership, &self.triggers, Cancel::All);
        Decisions {
            cancellations,
            finished_requests: all_requests(planner.model.cluster),
            ..Decisions::default()
        }
    }

    fn record_attempts(&mut self, model: &Model<'_>, started: &[PlannedMove], now_ms: u64) {
        for (index, change) in started {
            self.history
                .record(&model.parts[*index], change.cause, now_ms);
        }
    }

    fn planner<'a>(&self, cluster: &'a Cluster, ownership: &'a Ownership<'a>) -> Planner<'a> {
        let model = Model::new(cluster, |partition| self.growth.traffic(partition));
        Planner::new(model, ownership)
    }

    /// Returns the moves that are due, and the requests that the automation adds.
    fn plan_round(
        &mut self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        running: &Running,
    ) -> (Vec<PlannedMove>, Vec<Directive>) {
        let cluster = planner.model.cluster;
        let has_request = Scope::requested(cluster).has_optional_work();
        report_maintenance_of_drained(planner);

        let (mut scope, automatic_requests) = self.select_optional_work(planner, running);
        self.triggers.add_urgent_work(planner, &mut scope);
        planner.run(&scope);
        let moves = planner.moves();

        // The automation stores its requests only if they lead to a move.
        let evens_out_load = moves
            .iter()
            .any(|(_, change)| matches!(change.cause, Cause::Load | Cause::Leaders));
        let new_requests = if evens_out_load {
            automatic_requests
        } else {
            Vec::new()
        };
        self.history.record_automatic(&new_requests);

        // A request without moves normally counts as finished and is deleted. If only the cooldown
        // prevents further moves, an obstacle keeps the request open until the cooldown has passed.
        let is_quiet = moves.is_empty() && running.owned.is_empty();
        if has_request && is_quiet && self.waits_for_cooldown(cluster, ownership, scope) {
            let message = "The partitions that would have to move were copied less than \
                           ottla.balancer.cooldown.ms ago.";
            let obstacle = (Reason::Waiting, message.to_owned());
            planner.obstacles.add(Cause::Load, obstacle, None);
        }

        (moves, new_requests)
    }

    /// Returns the scope of the optional work, and the requests that the automation has added to
    /// it. Both are empty while that work has to wait.
    ///
    /// Drains and replication factors do not wait, because the planner includes them in any scope.
    fn select_optional_work(
        &self,
        planner: &mut Planner<'_>,
        running: &Running,
    ) -> (Scope, Vec<Directive>) {
        let cluster = planner.model.cluster;
        let mut scope = Scope::requested(cluster);

        if let Some(obstacle) = self.reason_to_wait(&planner.model, running) {
            if scope.has_optional_work() {
                planner.obstacles.add(Cause::Load, obstacle, None);
            }
            return (Scope::default(), Vec::new());
        }

        let automatic_requests = self.triggers.requests(&planner.model);
        self.add_automatic_work(cluster, &automatic_requests, &mut scope);
        (scope, automatic_requests)
    }

    /// Returns why the optional work has to wait, or `None` if it can proceed.
    fn reason_to_wait(&self, model: &Model<'_>, running: &Running) -> Option<Obstacle> {
        match self.triggers.reason_to_wait(model) {
            None if running.has_foreign_reassignments => Some(obstacles::foreign_move()),
            reason => reason,
        }
    }

    /// Adds the optional work of the automation to the scope, and excludes the partitions that have
    /// moved recently.
    fn add_automatic_work(&self, cluster: &Cluster, new_requests: &[Directive], scope: &mut Scope) {
        for request in new_requests {
            scope.add(cluster, request);
        }
        scope.repairs_racks |= cluster.settings.auto.contains(&Automation::Racks);

        scope.copied = self.history.copied();
        scope.reordered = self.history.reordered();
    }

    /// Returns whether only the cooldown keeps the open request from moving more partitions.
    ///
    /// It plans a second time, and ignores the cooldown of the partitions that earlier requests
    /// have copied. Partitions that the open request itself has copied still cannot move.
    fn waits_for_cooldown(
        &self,
        cluster: &Cluster,
        ownership: &Ownership<'_>,
        mut scope: Scope,
    ) -> bool {
        let copied_by_request = self.history.copied_by_request();
        // `scope.copied` includes the copies of the open request, so any further ones are earlier.
        let has_earlier_copies = scope.copied.len() > copied_by_request.len();
        if !has_earlier_copies {
            return false;
        }

        scope.copied = copied_by_request;
        let mut planner = self.planner(cluster, ownership);
        planner.run(&scope);
        !planner.moves().is_empty()
    }
}

/// Turns the decisions of a round into Admin requests, in an order that is safe to interrupt.
fn actions(
    planner: &Planner<'_>,
    ownership: &Ownership<'_>,
    rates: &Rates,
    decisions: Decisions,
) -> Vec<Action> {
    let model = &planner.model;
    let cluster = model.cluster;
    let ended_moves = ownership.ended(model);
    let (new_moves, start_actions) = start_moves(model, &decisions.started);

    let mut defaults: Vec<_> = ended_moves.iter().map(ConfigChange::delete).collect();
    defaults.extend(decisions.finished_requests.iter().map(ConfigChange::delete));
    defaults.extend(decisions.new_requests.iter().map(ConfigChange::mark));
    defaults.extend(new_moves.iter().map(ConfigChange::mark));

    let mut actions = vec![
        Action::Reassign(decisions.cancellations.reassignments),
        Action::MoveToDirs(decisions.cancellations.dir_moves),
    ];

    // A directive must exist as long as the throttled replicas that it records. Those of ended
    // moves are therefore removed before the directives change, and the new ones are added after.
    actions.push(throttles::remove_entries(
        cluster,
        ended_moves.iter().copied(),
    ));
    actions.push(Action::AlterDefaults(defaults));

    // Running moves get their throttled replicas again, because
    // `kafka-reassign-partitions --verify` clears the lists of a whole topic.
    let running_moves = running_directives(model, ownership);
    actions.push(throttles::add_entries(
        cluster,
        new_moves.iter().chain(&running_moves),
    ));

    // The rates are set before the moves start. Brokers without a move come afterwards, so that a
    // failure of their actions delays no move.
    let alter_rates = |id: &i32| Action::AlterBroker(*id, rates.changes(cluster, *id));
    let (involved, others): (Vec<i32>, Vec<i32>) =
        cluster.brokers.keys().partition(|id| rates.involves(**id));
    actions.extend(involved.iter().map(alter_rates));
    actions.extend(start_actions);
    actions.extend(others.iter().map(alter_rates));

    actions.extend(unregistrations(model, &decisions.finished_requests));

    for (id, broker) in &cluster.brokers {
        let changes = cordons::changes(cluster, *id, broker, planner.uncordoned.contains(id));
        actions.push(Action::AlterBroker(*id, changes));
    }

    actions.retain(|action| !action.is_empty());
    actions
}

/// Returns the actions that unregister the drained brokers that have stopped.
///
/// The round does not delete their `drain` directives, because a broker may have restarted since
/// the observation. Ottla's controller deletes the directive when it unregisters the broker.
fn unregistrations(model: &Model<'_>, finished_requests: &[String]) -> Vec<Action> {
    let directives = &model.cluster.directives;
    let mut actions = Vec::new();

    for id in stopped_drained_brokers(model) {
        let is_withdrawn = finished_requests.contains(&Directive::Drain(id).to_string());
        let is_in_maintenance = directives.contains(&Directive::Maintenance(id));
        if !is_withdrawn && !is_in_maintenance {
            actions.push(Action::Unregister(id));
        }
    }

    actions
}

/// Returns the directives of the balancer's running reassignments.
fn running_directives(model: &Model<'_>, ownership: &Ownership<'_>) -> Vec<Directive> {
    if !ownership.has_moves() {
        return Vec::new();
    }

    model
        .parts
        .iter()
        .filter(|part| ownership.owns_reassignment(part))
        .flat_map(|part| ownership.directives(part.id()))
        .map(|&directive| Directive::Move(directive.clone()))
        .collect()
}

/// Returns the directives of the moves, and the actions that start them.
fn start_moves(model: &Model<'_>, started: &[PlannedMove]) -> (Vec<Directive>, [Action; 3]) {
    let mut directives = Vec::new();
    let mut dirs = Vec::new();
    let mut reassignments = Vec::new();
    let mut elections = Vec::new();

    for (index, change) in started {
        let part = &model.parts[*index];

        for broker in change.dir_moves() {
            directives.push(Directive::DirMove(part.id(), broker));
        }
        // A new order of the same replicas takes effect at once, so it needs no directive.
        if change.adds_replica() || change.to.len() < change.from.len() {
            directives.push(Directive::Move(throttles::directive(part, change)));
        }

        for (broker, path) in &change.dirs {
            dirs.push(DirChange {
                partition: part.name(),
                broker: *broker,
                path: path.clone(),
            });
        }
        if change.to != change.from {
            reassignments.push(Reassignment {
                partition: part.name(),
                expected: change.from.clone(),
                target: Some(change.to.clone()),
            });
        }

        let preferred_leader = change.to.first().copied();
        if change.cause == Cause::Leaders && preferred_leader != part.current.leader {
            elections.push(part.name());
        }
    }

    // A broker has to know the log directory of a new replica before it creates the replica.
    let actions = [
        Action::MoveToDirs(dirs),
        Action::Reassign(reassignments),
        Action::Elect(elections),
    ];
    (directives, actions)
}

/// Returns the names of the directives whose work is done. `is_quiet` is true if no move is planned
/// or running.
fn finished_requests(planner: &Planner<'_>, is_quiet: bool) -> Vec<String> {
    let directives = &planner.model.cluster.directives;
    directives
        .iter()
        .filter(|directive| is_finished(planner, directive, is_quiet))
        .map(Directive::to_string)
        .collect()
}

fn is_finished(planner: &Planner<'_>, directive: &Directive, is_quiet: bool) -> bool {
    let cluster = planner.model.cluster;
    match directive {
        // Blocked work on racks, load or leaders keeps these requests open. A blocked drain or
        // repair does not, because it is not part of them.
        Directive::Balance | Directive::BalanceLeaders | Directive::Fill(_) => {
            is_quiet && !planner.obstacles.blocks_this_or_lower(Cause::Racks)
        }
        // The rate limit applies to all work, including work that is blocked now.
        Directive::Limit(_) => is_quiet && planner.obstacles.is_empty(),
        // This directive makes an operator confirm the requests that Apache Kafka's controller may
        // have stored without authorization. It is no longer needed once they are all gone.
        Directive::Unconfirmed => !has_defaults_to_confirm(cluster),
        // A drain lasts until the broker is unregistered and no partition lists it, so that the
        // broker gets no new replicas before it stops.
        Directive::Drain(id) => planner.model.node(*id).is_none(),
        Directive::DrainDir(id, path) => is_dir_removed(cluster, *id, path),
        Directive::RelaxRacks(id) => !has_drain(cluster, *id),
        Directive::Replicas(topic_id, factor) => cluster
            .topics
            .iter()
            .filter(|topic| topic.id == *topic_id)
            .flat_map(|topic| &topic.partitions)
            .all(|partition| partition.replicas.len() == *factor && !partition.is_reassigning()),
        // The records of moves are deleted when the moves end. The others, such as a pause, do not
        // describe work that the balancer could finish.
        _ => false,
    }
}

fn has_defaults_to_confirm(cluster: &Cluster) -> bool {
    cluster.defaults.keys().any(|name| needs_confirmation(name))
}

/// Returns whether the operator has removed the directory from `log.dirs`, or the whole broker.
fn is_dir_removed(cluster: &Cluster, id: i32, path: &str) -> bool {
    let Some(broker) = cluster.brokers.get(&id) else {
        return true;
    };

    let has_responded = !broker.dirs.is_empty();
    has_responded && broker.dirs.iter().all(|dir| dir.path != path)
}

/// Returns whether a directive drains the broker or one of its log directories.
fn has_drain(cluster: &Cluster, broker: i32) -> bool {
    cluster.directives.iter().any(|directive| match directive {
        Directive::Drain(id) | Directive::DrainDir(id, _) => *id == broker,
        _ => false,
    })
}

/// Returns the names of all configs that make the balancer start moves, or that modify these
/// requests.
fn all_requests(cluster: &Cluster) -> Vec<String> {
    let is_request = |directive: &&Directive| match directive {
        // These record facts, which remain true after a stop.
        Directive::Move(_)
        | Directive::DirMove(..)
        | Directive::Maintenance(_)
        | Directive::Decommissioned(_) => false,
        // This directive keeps the built-in driver from executing requests that an operator has not
        // confirmed. It is deleted only after those requests are gone, or they could still run.
        Directive::Unconfirmed => !has_defaults_to_confirm(cluster),
        _ => true,
    };
    let mut names: Vec<String> = cluster
        .directives
        .iter()
        .filter(is_request)
        .map(Directive::to_string)
        .collect();

    let auto = format!("{PREFIX}auto");
    if !cluster.settings.auto.is_empty() || cluster.defaults.contains_key(&auto) {
        names.push(auto);
    }

    names
}

/// Reports that the pause keeps the planned moves from starting, if there are any.
fn report_pause(planner: &mut Planner<'_>, moves: &[PlannedMove]) {
    if let Some((_, first)) = moves.first() {
        let message = "The balancer is paused. `ottla balance resume` continues.";
        let obstacle = (Reason::Paused, message.to_owned());
        planner.obstacles.add(first.cause, obstacle, None);
    }
}

/// Reports the drained brokers that have stopped, but stay registered because they may be
/// restarting.
fn report_maintenance_of_drained(planner: &mut Planner<'_>) {
    let directives = &planner.model.cluster.directives;

    for id in stopped_drained_brokers(&planner.model) {
        if directives.contains(&Directive::Maintenance(id)) {
            let message = format!(
                "Broker {id} is drained, and will be unregistered after `ottla broker maintenance \
                 end {id}`."
            );
            let obstacle = (Reason::Waiting, message);
            planner.obstacles.add(Cause::Drain, obstacle, None);
        }
    }
}

/// Returns the brokers with a `drain` directive that have no replicas left.
fn drained_brokers<'a>(model: &'a Model<'_>) -> impl Iterator<Item = i32> + 'a {
    model
        .nodes
        .iter()
        .filter(|node| node.state == BrokerState::Draining && !node.has_replicas)
        .map(|node| node.id)
}

/// Returns the drained brokers that are fenced, but still registered.
fn stopped_drained_brokers<'a>(model: &'a Model<'_>) -> impl Iterator<Item = i32> + 'a {
    let brokers = &model.cluster.brokers;
    drained_brokers(model).filter(|id| brokers.get(id).is_some_and(|broker| broker.is_fenced))
}

/// Returns the broker and the path of each draining log directory that has no replicas left.
fn drained_dirs(model: &Model<'_>) -> Vec<(i32, String)> {
    let mut drained = Vec::new();

    for node in model.nodes.iter().filter(|node| node.has_draining_dir()) {
        let used_dirs: BTreeSet<usize> = model
            .parts
            .iter()
            .filter_map(|part| part.replica(node.id))
            .flat_map(|replica| [replica.log, replica.future_log])
            .flatten()
            .map(|log| log.dir)
            .collect();

        for (index, (dir, described)) in node.described_dirs().enumerate() {
            // A failed directory does not list its replicas, so any offline replica may be in it.
            let may_have_replicas = described.is_offline && node.has_offline_replicas;
            if dir.is_draining && !used_dirs.contains(&index) && !may_have_replicas {
                drained.push((node.id, described.path.clone()));
            }
        }
    }

    drained
}
