//! One round of the balancer: from an observation of the cluster to the next actions.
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
use crate::planner::{Planner, Scope, obstacles};
use crate::running::{Cancellations, Running};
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
    Drive,
    Watch,
    Stop,
}

/// The changes that a round has decided on.
#[derive(Default)]
struct Decisions {
    cancellations: Cancellations,
    started: Vec<(usize, Move)>,
    new_requests: Vec<Directive>,
    /// Names of configs.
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
    running.own.retain(|part| {
        let mut replicas = planner.model.parts[*part].current.replicas.iter();
        replicas.any(|replica| replica.is_removing && brokers.contains(&replica.broker))
    });
    Action::Reassign(
        running
            .cancel(&mut planner, &ownership, &Triggers::default(), true)
            .reassignments,
    )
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

    fn run(&mut self, cluster: &Cluster, now_ms: u64, mode: Mode) -> Round {
        let ownership = Ownership::of(cluster);
        self.growth.observe(cluster, now_ms);
        let mut planner = self.planner(cluster, &ownership);
        self.triggers.observe(&planner, now_ms);
        self.history.observe(
            &planner.model,
            Scope::requested(cluster).has_optional_work(),
            now_ms,
        );
        let running = Running::of(&planner.model, &ownership);
        let mut decisions = Decisions {
            cancellations: running.cancel(
                &mut planner,
                &ownership,
                &self.triggers,
                mode == Mode::Stop,
            ),
            ..Decisions::default()
        };
        let mut moves = Vec::new();
        if mode == Mode::Stop {
            decisions.finished_requests = all_requests(cluster);
        } else {
            (moves, decisions.new_requests) = self.plan_round(&mut planner, &ownership, &running);
            if !cluster.directives.contains(&Directive::Paused) {
                decisions.started =
                    admit(&mut planner, &moves, &running, &ownership, &self.history);
            } else if let Some((_, first)) = moves.first() {
                let message = "The balancer is paused. `ottla balance resume` continues.";
                planner
                    .obstacles
                    .add(first.cause, (Reason::Paused, message.to_owned()), None);
            }
            decisions.finished_requests =
                finished_requests(&planner, moves.is_empty() && running.own.is_empty());
        }
        for (part, change) in decisions.started.iter().filter(|_| mode == Mode::Drive) {
            self.history
                .record(&planner.model.parts[*part], change.cause, now_ms);
        }
        let rates = Rates::of(&planner.model, &running, &ownership, &decisions.started);
        rates.report_starved(&mut planner, &running);
        let started = decisions
            .started
            .iter()
            .map(|(_, change)| change.clone())
            .collect();
        let actions = actions(&planner, &ownership, &rates, decisions);
        let status = Status {
            is_idle: actions.is_empty()
                && moves.is_empty()
                && running.own.is_empty()
                && planner.obstacles.is_empty(),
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

    fn planner<'a>(&self, cluster: &'a Cluster, ownership: &'a Ownership<'a>) -> Planner<'a> {
        Planner::new(
            Model::new(cluster, |partition| self.growth.traffic(partition)),
            ownership,
        )
    }

    /// Returns the moves that are due, and the requests that the automation adds.
    fn plan_round(
        &mut self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        running: &Running,
    ) -> (Vec<(usize, Move)>, Vec<Directive>) {
        let cluster = planner.model.cluster;
        let mut scope = Scope::requested(cluster);
        let has_request = scope.has_optional_work();
        report_maintenance_of_drained(planner);
        let foreign = running
            .has_foreign_reassignments
            .then(obstacles::foreign_move);
        let mut requests = Vec::new();
        if let Some(obstacle) = self.triggers.reason_to_wait(&planner.model).or(foreign) {
            scope = Scope::default();
            if has_request {
                planner.obstacles.add(Cause::Load, obstacle, None);
            }
        } else {
            requests = self.triggers.requests(&planner.model);
            requests
                .iter()
                .for_each(|request| scope.add(cluster, request));
            scope.repairs_racks |= cluster.settings.auto.contains(&Automation::Racks);
            (scope.copied, scope.reordered) = (self.history.copied(), self.history.reordered());
        }
        self.triggers.add_urgent_work(planner, &mut scope);
        planner.run(&scope);
        let moves = planner.moves();
        if !moves.iter().any(|(_, change)| change.cause >= Cause::Load) {
            requests.clear();
        }
        self.history.record_automatic(&requests);
        if has_request
            && moves.is_empty()
            && running.own.is_empty()
            && self.waits_for_cooldown(cluster, ownership, scope)
        {
            let message = "The partitions that would have to move were copied less than \
                           ottla.balancer.cooldown.ms ago.";
            planner
                .obstacles
                .add(Cause::Load, (Reason::Waiting, message.to_owned()), None);
        }
        (moves, requests)
    }

    /// Returns whether the request could continue with the partitions that earlier requests have
    /// copied.
    fn waits_for_cooldown(
        &self,
        cluster: &Cluster,
        ownership: &Ownership<'_>,
        mut scope: Scope,
    ) -> bool {
        let cooling = std::mem::replace(&mut scope.copied, self.history.copied_by_request());
        cooling.len() > scope.copied.len() && {
            let mut planner = self.planner(cluster, ownership);
            planner.run(&scope);
            !planner.moves().is_empty()
        }
    }
}

fn actions(
    planner: &Planner<'_>,
    ownership: &Ownership<'_>,
    rates: &Rates,
    decisions: Decisions,
) -> Vec<Action> {
    let (model, cluster) = (&planner.model, planner.model.cluster);
    let ended = ownership.ended(model);
    let (directives, starts) = start(model, &decisions.started);
    let mut defaults: Vec<_> = ended.iter().map(ConfigChange::delete).collect();
    defaults.extend(decisions.finished_requests.iter().map(ConfigChange::delete));
    defaults.extend(
        decisions
            .new_requests
            .iter()
            .chain(&directives)
            .map(ConfigChange::mark),
    );
    // Kafka's tool clears the lists of a topic when its own reassignment is verified.
    let own = model
        .parts
        .iter()
        .filter(|part| ownership.has_moves() && ownership.owns_reassignment(part));
    let running = own.flat_map(|part| ownership.directives(part.id()));
    let running: Vec<Directive> = running
        .map(|directive| Directive::Move((*directive).clone()))
        .collect();
    let alter_rates = |id: &i32| Action::AlterBroker(*id, rates.changes(cluster, *id));
    let (involved, others): (Vec<i32>, Vec<i32>) =
        cluster.brokers.keys().partition(|id| rates.involves(**id));
    let mut actions = vec![
        Action::Reassign(decisions.cancellations.reassignments),
        Action::MoveToDirs(decisions.cancellations.dir_moves),
        throttles::remove_entries(cluster, ended.iter().copied()),
        Action::AlterDefaults(defaults),
        throttles::add_entries(cluster, directives.iter().chain(&running)),
    ];
    actions.extend(involved.iter().map(alter_rates));
    actions.extend(starts);
    // A failure of these actions delays no move.
    actions.extend(others.iter().map(alter_rates));
    let has_stopped = |id: &i32| {
        let is_kept = decisions
            .finished_requests
            .contains(&Directive::Drain(*id).to_string())
            || cluster.directives.contains(&Directive::Maintenance(*id));
        !is_kept
            && cluster
                .brokers
                .get(id)
                .is_some_and(|broker| broker.is_fenced)
    };
    // The directive is not deleted here: the broker may have returned by then. Ottla's controller
    // deletes it when it unregisters the broker.
    actions.extend(
        drained_brokers(model)
            .filter(has_stopped)
            .map(Action::Unregister),
    );
    for (id, broker) in &cluster.brokers {
        let changes = cordons::changes(cluster, *id, broker, planner.uncordoned.contains(id));
        actions.push(Action::AlterBroker(*id, changes));
    }
    actions.retain(|action| !action.is_empty());
    actions
}

/// Returns the directives of the moves, and the actions that start them.
fn start(model: &Model<'_>, started: &[(usize, Move)]) -> (Vec<Directive>, [Action; 3]) {
    let (mut directives, mut dirs, mut reassignments, mut elections) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (part, change) in started {
        let part = &model.parts[*part];
        directives.extend(
            change
                .dir_moves()
                .map(|broker| Directive::DirMove(part.id(), broker)),
        );
        // A new order of the same replicas takes effect at once.
        if change.added().next().is_some() || change.to.len() < change.from.len() {
            directives.push(Directive::Move(throttles::directive(part, change)));
        }
        dirs.extend(change.dirs.iter().map(|(broker, path)| DirChange {
            partition: part.name(),
            broker: *broker,
            path: path.clone(),
        }));
        if change.to != change.from {
            reassignments.push(Reassignment {
                partition: part.name(),
                expected: change.from.clone(),
                target: Some(change.to.clone()),
            });
        }
        if change.cause == Cause::Leaders && change.to.first() != part.current.leader.as_ref() {
            elections.push(part.name());
        }
    }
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
    let model = &planner.model;
    let directives = &model.cluster.directives;
    let is_finished = |directive: &&Directive| match directive {
        Directive::Balance | Directive::BalanceLeaders | Directive::Fill(_) => {
            is_quiet && !planner.obstacles.blocks_this_or_lower(Cause::Racks)
        }
        Directive::Limit(_) => is_quiet && planner.obstacles.is_empty(),
        Directive::Unconfirmed => !model
            .cluster
            .defaults
            .keys()
            .any(|name| needs_confirmation(name)),
        Directive::Drain(id) => model.node(*id).is_none(),
        // The operator has removed the directory from log.dirs, or the whole broker.
        Directive::DrainDir(id, path) => model.cluster.brokers.get(id).is_none_or(|broker| {
            !broker.dirs.is_empty() && broker.dirs.iter().all(|dir| dir.path != *path)
        }),
        Directive::RelaxRacks(id) => !directives.iter().any(
            |other| matches!(other, Directive::Drain(of) | Directive::DrainDir(of, _) if of == id),
        ),
        Directive::Replicas(topic, factor) => {
            let topics = model
                .cluster
                .topics
                .iter()
                .filter(|found| found.id == *topic);
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            partitions
                .all(|partition| partition.replicas.len() == *factor && !partition.is_reassigning())
        }
        _ => false,
    };
    directives
        .iter()
        .filter(is_finished)
        .map(Directive::to_string)
        .collect()
}

/// Returns the names of all configs that make the balancer start moves, or that modify these
/// requests.
fn all_requests(cluster: &Cluster) -> Vec<String> {
    let is_request = |directive: &&Directive| {
        match directive {
            Directive::Move(_)
            | Directive::DirMove(..)
            | Directive::Maintenance(_)
            | Directive::Decommissioned(_) => false,
            // Deleting this directive before the other keys would let the built-in driver execute
            // them.
            Directive::Unconfirmed => !cluster.defaults.keys().any(|name| needs_confirmation(name)),
            _ => true,
        }
    };
    let auto = format!("{PREFIX}auto");
    let is_enabled = !cluster.settings.auto.is_empty() || cluster.defaults.contains_key(&auto);
    let directives = cluster
        .directives
        .iter()
        .filter(is_request)
        .map(Directive::to_string);
    directives.chain(is_enabled.then_some(auto)).collect()
}

/// Reports the drained brokers that have stopped, but stay registered because they may be
/// restarting.
fn report_maintenance_of_drained(planner: &mut Planner<'_>) {
    let Planner {
        model, obstacles, ..
    } = planner;
    let is_kept = |id: &i32| {
        model
            .cluster
            .directives
            .contains(&Directive::Maintenance(*id))
            && model
                .cluster
                .brokers
                .get(id)
                .is_some_and(|broker| broker.is_fenced)
    };
    for id in drained_brokers(model).filter(is_kept) {
        let message = format!(
            "Broker {id} is drained, and will be unregistered after `ottla broker maintenance end \
             {id}`."
        );
        obstacles.add(Cause::Drain, (Reason::Waiting, message), None);
    }
}

fn drained_brokers<'a>(model: &'a Model<'_>) -> impl Iterator<Item = i32> + 'a {
    let nodes = model.nodes.iter();
    let drained = nodes.filter(|node| node.state == BrokerState::Draining && !node.has_replicas);
    drained.map(|node| node.id)
}

fn drained_dirs(model: &Model<'_>) -> Vec<(i32, String)> {
    let mut drained = Vec::new();
    for node in model
        .nodes
        .iter()
        .filter(|node| node.dirs.iter().any(|dir| dir.is_draining))
    {
        let replicas = model.parts.iter().filter_map(|part| part.replica(node.id));
        let logs = replicas.flat_map(|replica| [replica.log, replica.future_log]);
        let used: BTreeSet<usize> = logs.flatten().map(|log| log.dir).collect();
        let described = node.broker.iter().flat_map(|broker| &broker.dirs);
        for (index, (dir, described)) in node.dirs.iter().zip(described).enumerate() {
            if dir.is_draining
                && !used.contains(&index)
                && !(described.is_offline && node.has_offline_replicas)
            {
                drained.push((node.id, described.path.clone()));
            }
        }
    }
    drained
}
