//! Decides which work `ottla.balancer.auto` starts, and when the work that can wait has to pause.
//!
//! Most automatic work starts only after a [`Condition`] has held for some time. These timers exist
//! only in memory, and start when this process first observes the condition. If another process
//! takes over as the *driver*, which runs the rounds, its timers start at 0. A failover can
//! therefore delay automatic work, but never starts it early.
//!
//! A log directory that is filling up *sheds* replicas: they move to other directories or brokers.
//!
//! A *directive* is a dynamic config that holds state of the balancer, and a *request* is a
//! directive that asks for work. To *fill* a broker is to move replicas to it. The *scope* is the
//! work to plan in one round. The *cooldown* is the time for which a copied partition stays put.
//!
//! A *goal* is a quantity to even out, such as the size. A broker's *share* is its target load in a
//! goal, and its *band* is the tolerance on either side of the share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_config::balancer::{Automation, Directive};

use crate::planner::model::{LEADER_GOALS, Model, Node, REPLICA_GOALS, REPLICAS};
use crate::planner::obstacles::Obstacle;
use crate::planner::{DiskLimits, Planner, Scope, SheddingDir};
use crate::{BrokerState, Cause, Reason};

const MINUTE_MS: u64 = 60_000;
/// Lets brokers that are added together join one plan.
const FILL_DELAY_MS: u64 = 5 * MINUTE_MS;
const LEADERS_DELAY_MS: u64 = 5 * MINUTE_MS;
/// Deviation at which balancing starts by itself, in multiples of the tolerance.
const TRIGGER_BANDS: f64 = 3.0;
/// A directory stops shedding when no replica has left it for this time.
const SHEDDING_IDLE_MS: u64 = 10 * MINUTE_MS;

/// A condition whose duration matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Fenced(i32),
    /// A disk of the broker hangs.
    Hanging(i32),
    /// A running broker has offline replicas.
    FailedDir(i32),
    /// A broker is active and almost empty.
    Empty(i32),
    UnevenReplicas,
    UnevenLeaders,
}

/// Tracks for how long the conditions that start automatic work have held.
#[derive(Debug, Default)]
pub(crate) struct Triggers {
    /// Time of the last observation.
    now_ms: u64,
    /// The conditions that hold now, with the time at which each was first observed.
    since_ms: BTreeMap<Condition, u64>,
    /// The log directories that are shedding replicas, by broker id and path.
    shedding: BTreeMap<(i32, String), Shedding>,
}

#[derive(Debug)]
struct Shedding {
    /// Used space of the file system apart from the logs, when shedding began.
    ///
    /// It is not measured again. A replica that has moved away no longer counts as a log, but its
    /// files remain until the broker deletes them. They would look like other files, and the
    /// directory would shed more replicas than necessary.
    other_bytes: u64,
    /// When shedding began, or when a replica was last seen leaving the directory.
    active_ms: u64,
}

impl Triggers {
    /// Starts the timers of new conditions, and discards those of conditions that no longer hold.
    pub fn observe(&mut self, planner: &Planner<'_>, now_ms: u64) {
        let conditions = current_conditions(planner);

        self.since_ms
            .retain(|condition, _| conditions.contains(condition));
        for condition in conditions {
            self.since_ms.entry(condition).or_insert(now_ms);
        }
        self.now_ms = now_ms;
    }

    /// Returns for how long a broker has been fenced, or 0.
    pub fn fenced_ms(&self, broker: i32) -> u64 {
        self.duration_ms(Condition::Fenced(broker)).unwrap_or(0)
    }

    /// Returns for how long a disk of a broker has been hanging, or 0.
    pub fn hanging_ms(&self, broker: i32) -> u64 {
        self.duration_ms(Condition::Hanging(broker)).unwrap_or(0)
    }

    /// Returns for how long a condition has held, or `None` if it does not hold.
    fn duration_ms(&self, condition: Condition) -> Option<u64> {
        let since_ms = *self.since_ms.get(&condition)?;
        Some(self.now_ms.saturating_sub(since_ms))
    }

    /// Adds the repairs and the full disks to the scope.
    pub fn add_urgent_work(&mut self, planner: &mut Planner<'_>, scope: &mut Scope) {
        let auto = &planner.model.cluster.settings.auto;
        if auto.contains(&Automation::DeadBrokers) {
            scope.lost = self.select_lost_brokers(planner);
        }
        if auto.contains(&Automation::Disks) {
            self.update_shedding(&planner.model);
            scope.shedding = self.shedding_dirs(&planner.model);
        }
    }

    /// Returns the new requests that are due. A request remains after its trigger has ended, so
    /// balancing continues until the deviation is within the tolerance.
    pub fn requests(&self, model: &Model<'_>) -> Vec<Directive> {
        let settings = &model.cluster.settings;
        let is_due = |automation, condition, delay_ms| match self.duration_ms(condition) {
            Some(duration_ms) => settings.auto.contains(&automation) && duration_ms >= delay_ms,
            None => false,
        };
        let mut requests = Vec::new();

        // When the first empty broker is due, the others join its plan.
        let empty_brokers = model
            .nodes
            .iter()
            .map(|node| node.id)
            .filter(|id| self.since_ms.contains_key(&Condition::Empty(*id)));
        let is_fill_due = |id| is_due(Automation::NewBrokers, Condition::Empty(id), FILL_DELAY_MS);
        if empty_brokers.clone().any(is_fill_due) {
            requests.extend(empty_brokers.map(Directive::Fill));
        }

        // The imbalance has to last for a whole cooldown, because a peak of a few hours is not
        // worth a copy. This also covers a failover: a new driver does not know which partitions
        // the previous driver has copied, but their cooldown has ended by the time that this delay
        // has passed.
        let cooldown_ms = settings.cooldown_ms;
        if is_due(Automation::Load, Condition::UnevenReplicas, cooldown_ms) {
            requests.push(Directive::Balance);
        }

        if is_due(
            Automation::Leaders,
            Condition::UnevenLeaders,
            LEADERS_DELAY_MS,
        ) {
            requests.push(Directive::BalanceLeaders);
        }

        requests.retain(|directive| !model.cluster.directives.contains(directive));
        requests
    }

    /// Returns why the work on racks, load and leaders has to wait for a broker.
    ///
    /// A broker that is briefly absent has no share, so balancing now would aim at the wrong
    /// targets. A fenced broker causes a wait only if it has replicas or is to be filled, and only
    /// until the repair delay has passed. After that, it is no longer expected to return.
    pub fn reason_to_wait(&self, model: &Model<'_>) -> Option<Obstacle> {
        let directives = &model.cluster.directives;
        for directive in directives {
            if let Directive::Maintenance(id) = directive {
                return Some((Reason::Waiting, format!("Node {id} is in maintenance.")));
            }
        }

        for node in model.nodes.iter().filter(|node| node.is_fenced()) {
            let is_needed = node.has_replicas || directives.contains(&Directive::Fill(node.id));
            let may_return = self.fenced_ms(node.id) < model.cluster.settings.repair_delay_ms;
            if is_needed && may_return {
                let message = format!(
                    "Broker {0} is offline. Start it, or run `ottla broker decommission {0}`.",
                    node.id
                );
                return Some((Reason::Waiting, message));
            }
        }

        let hanging = model.nodes.iter().find(|node| node.is_hanging())?;
        let message = format!("A disk of broker {} hangs.", hanging.id);
        Some((Reason::Waiting, message))
    }

    /// Returns the brokers whose offline replicas are replaced now, and reports why those of other
    /// brokers are not.
    fn select_lost_brokers(&self, planner: &mut Planner<'_>) -> BTreeSet<i32> {
        let model = &planner.model;
        let obstacles = &mut planner.obstacles;

        // The operator expects a draining broker, or a broker in maintenance, to go offline.
        let is_expected_offline = |node: &Node<'_>| {
            matches!(node.state, BrokerState::Draining | BrokerState::Maintenance)
        };
        let failed = model
            .nodes
            .iter()
            .filter(|node| !is_expected_offline(node) && node.has_offline_replicas);

        // If more than a fifth of the brokers are fenced, a zone or the network has probably
        // failed, and nothing is replaced. A single failure is always repaired, even in a small
        // cluster.
        let fenced = failed.clone().filter(|node| node.is_fenced()).count();
        let fenced_max = (model.nodes.len() / 5).max(1);
        if fenced > fenced_max {
            let message = format!(
                "{fenced} brokers are offline, which looks like an outage of a zone or of the \
                 network. Start them, or replace their replicas with `ottla broker decommission`."
            );
            obstacles.add(Cause::Repair, (Reason::TooManyFailures, message), None);
            return BTreeSet::new();
        }

        let delay_ms = model.cluster.settings.repair_delay_ms;
        let mut lost = BTreeSet::new();
        for id in failed.map(|node| node.id) {
            // The replicas are offline either because a directory has failed or because the broker
            // is fenced. Only one of the two timers runs at a time.
            let failed_dir_ms = self.duration_ms(Condition::FailedDir(id));
            let offline_ms = failed_dir_ms.unwrap_or(self.fenced_ms(id));

            if offline_ms >= delay_ms {
                lost.insert(id);
            } else {
                let minutes = (delay_ms - offline_ms).div_ceil(MINUTE_MS);
                let message = format!(
                    "The offline replicas of broker {id} are replaced in {minutes} min, unless \
                     they return."
                );
                obstacles.add(Cause::Repair, (Reason::Waiting, message), None);
            }
        }

        lost
    }

    /// Starts the shedding of the directories that are above the limit or whose growth would fill
    /// them, and ends that of idle ones.
    fn update_shedding(&mut self, model: &Model<'_>) {
        let limits = DiskLimits::of(model.cluster);
        let now_ms = self.now_ms;
        self.shedding
            .retain(|_, shedding| now_ms < shedding.active_ms + SHEDDING_IDLE_MS);

        for node in &model.nodes {
            for (dir_index, dir) in node.dirs.iter().enumerate() {
                let key = (node.id, node.path(dir_index).to_owned());
                if let Some(shedding) = self.shedding.get_mut(&key) {
                    if dir.outgoing_bytes > 0 {
                        shedding.active_ms = now_ms;
                    }
                } else if dir.is_filling_up(limits.shed_from) {
                    let shedding = Shedding {
                        other_bytes: dir.used_bytes.saturating_sub(dir.log_bytes),
                        active_ms: now_ms,
                    };
                    self.shedding.insert(key, shedding);
                }
            }
        }
    }

    /// Returns the directories of the model that are shedding replicas.
    fn shedding_dirs(&self, model: &Model<'_>) -> Vec<SheddingDir> {
        let mut dirs = Vec::new();

        for ((id, path), shedding) in &self.shedding {
            let Some(node_index) = model.index_of(*id) else {
                continue;
            };
            let node = &model.nodes[node_index];

            for (dir_index, dir) in node.dirs.iter().enumerate() {
                if node.path(dir_index) == path.as_str() {
                    // The sum omits removed logs whose files still exist. The measured value is the
                    // lower one if other files have been deleted since shedding began.
                    dirs.push(SheddingDir {
                        node: node_index,
                        dir: dir_index,
                        used_bytes: dir.used_bytes.min(shedding.other_bytes + dir.log_bytes),
                    });
                }
            }
        }

        // The planner handles the directories of a broker in the order of the model, not of their
        // paths.
        dirs.sort_by_key(|shedding| (shedding.node, shedding.dir));
        dirs
    }
}

fn current_conditions(planner: &Planner<'_>) -> BTreeSet<Condition> {
    let mut conditions = BTreeSet::new();

    for (node, share) in planner.model.nodes.iter().zip(&planner.shares.by_node) {
        if node.is_fenced() {
            conditions.insert(Condition::Fenced(node.id));
        } else if node.has_offline_replicas {
            conditions.insert(Condition::FailedDir(node.id));
        }
        if node.is_hanging() {
            conditions.insert(Condition::Hanging(node.id));
        }
        // A broker counts as empty below a tenth of its share of the replicas. The share of a
        // broker that is not active is 0, so it never counts as empty.
        if node.load[REPLICAS] < share[REPLICAS] / 10.0 {
            conditions.insert(Condition::Empty(node.id));
        }
    }

    if is_uneven(planner, REPLICA_GOALS) {
        conditions.insert(Condition::UnevenReplicas);
    }
    if is_uneven(planner, LEADER_GOALS) {
        conditions.insert(Condition::UnevenLeaders);
    }

    conditions
}

/// Returns whether a broker is further from its share than fluctuations and the largest partition
/// explain.
fn is_uneven(planner: &Planner<'_>, goals: Range<usize>) -> bool {
    let Planner { model, shares, .. } = planner;
    model.active().any(|node| {
        goals.clone().any(|goal| {
            let difference = model.nodes[node].before[goal] - shares.by_node[node][goal];
            let threshold = TRIGGER_BANDS * shares.bands[node][goal] + shares.largest[goal];
            difference.abs() > threshold
        })
    })
}
