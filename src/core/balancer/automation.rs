//! Decides which work `ottla.balancer.auto` starts, and when the work that can wait has to pause.
//!
//! All delays count from the first observation of this process, so a new driver can only lengthen
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_config::balancer::{Automation, Directive};

use crate::planner::model::{LEADER_GOALS, Model, Node, REPLICA_GOALS, REPLICAS};
use crate::planner::obstacles::Obstacle;
use crate::planner::{DiskLimits, Planner, Scope};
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

#[derive(Debug, Default)]
pub(crate) struct Triggers {
    now_ms: u64,
    since_ms: BTreeMap<Condition, u64>,
    /// The log directories that are shedding replicas, by broker id and path.
    shedding: BTreeMap<(i32, String), Shedding>,
}

#[derive(Debug)]
struct Shedding {
    /// Size of the other files when shedding began. Later figures include removed logs that are not
    /// deleted yet.
    other_bytes: u64,
    active_ms: u64,
}

impl Triggers {
    pub fn observe(&mut self, planner: &Planner<'_>, now_ms: u64) {
        let model = &planner.model;
        let mut conditions = BTreeSet::new();
        for (index, node) in model.nodes.iter().enumerate() {
            if node.is_fenced() {
                conditions.insert(Condition::Fenced(node.id));
            } else if node.has_offline_replicas {
                conditions.insert(Condition::FailedDir(node.id));
            }
            conditions.extend(node.is_hanging().then_some(Condition::Hanging(node.id)));
            if node.load[REPLICAS] < planner.shares.shares[index][REPLICAS] / 10.0 {
                conditions.insert(Condition::Empty(node.id));
            }
        }
        conditions.extend(is_uneven(planner, REPLICA_GOALS).then_some(Condition::UnevenReplicas));
        conditions.extend(is_uneven(planner, LEADER_GOALS).then_some(Condition::UnevenLeaders));
        let since = |condition| {
            (
                condition,
                self.since_ms.get(&condition).copied().unwrap_or(now_ms),
            )
        };
        self.since_ms = conditions.into_iter().map(since).collect();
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

    fn duration_ms(&self, condition: Condition) -> Option<u64> {
        Some(self.now_ms.saturating_sub(*self.since_ms.get(&condition)?))
    }

    /// Adds the repairs and the full disks to the scope.
    pub fn add_urgent_work(&mut self, planner: &mut Planner<'_>, scope: &mut Scope) {
        let auto = &planner.model.cluster.settings.auto;
        if auto.contains(&Automation::DeadBrokers) {
            scope.lost = self.lost_brokers(planner);
        }
        if auto.contains(&Automation::Disks) {
            scope.shedding = self.full_dirs(&planner.model);
        }
    }

    /// Returns the requests that are due. They outlast their triggers, so balancing continues down
    /// to the tolerance.
    pub fn requests(&self, model: &Model<'_>) -> Vec<Directive> {
        let settings = &model.cluster.settings;
        let is_due = |kind, condition, delay_ms| {
            settings.auto.contains(&kind) && self.duration_ms(condition) >= Some(delay_ms)
        };
        let mut requests = Vec::new();
        let ids = model.nodes.iter().map(|node| node.id);
        let empty = ids.filter(|id| self.since_ms.contains_key(&Condition::Empty(*id)));
        if empty
            .clone()
            .any(|id| is_due(Automation::NewBrokers, Condition::Empty(id), FILL_DELAY_MS))
        {
            requests.extend(empty.map(Directive::Fill));
        }
        // A peak of a few hours is not worth a copy. The delay also keeps the cooldown of an
        // earlier driver.
        if is_due(
            Automation::Load,
            Condition::UnevenReplicas,
            settings.cooldown_ms,
        ) {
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

    /// Returns why racks, load and leaders have to wait for a broker.
    pub fn reason_to_wait(&self, model: &Model<'_>) -> Option<Obstacle> {
        let directives = &model.cluster.directives;
        let in_maintenance = directives.iter().find_map(|directive| match directive {
            Directive::Maintenance(id) => Some(format!("Node {id} is in maintenance.")),
            _ => None,
        });
        let may_return = |node: &&Node<'_>| {
            node.is_fenced()
                && (node.has_replicas || directives.contains(&Directive::Fill(node.id)))
                && self.fenced_ms(node.id) < model.cluster.settings.repair_delay_ms
        };
        let offline = model.nodes.iter().find(may_return).map(|node| {
            format!(
                "Broker {0} is offline. Start it, or run `ottla broker decommission {0}`.",
                node.id
            )
        });
        let hanging = model.nodes.iter().find(|node| node.is_hanging());
        in_maintenance
            .or(offline)
            .or(hanging.map(|node| format!("A disk of broker {} hangs.", node.id)))
            .map(|message| (Reason::Waiting, message))
    }

    fn lost_brokers(&self, planner: &mut Planner<'_>) -> BTreeSet<i32> {
        let Planner {
            model, obstacles, ..
        } = planner;
        let is_unplanned = |node: &&Node<'_>| {
            !matches!(node.state, BrokerState::Draining | BrokerState::Maintenance)
        };
        let failed = model
            .nodes
            .iter()
            .filter(is_unplanned)
            .filter(|node| node.has_offline_replicas);
        let fenced = failed.clone().filter(|node| node.is_fenced()).count();
        if fenced > (model.nodes.len() / 5).max(1) {
            let message = format!(
                "{fenced} brokers are offline, which looks like an outage of a zone or of the \
                 network. Start them, or replace their replicas with `ottla broker decommission`."
            );
            obstacles.add(Cause::Repair, (Reason::TooManyFailures, message), None);
            return BTreeSet::new();
        }
        let mut lost = BTreeSet::new();
        for id in failed.map(|node| node.id) {
            let offline_ms = self
                .duration_ms(Condition::FailedDir(id))
                .unwrap_or(self.fenced_ms(id));
            let left_ms = model
                .cluster
                .settings
                .repair_delay_ms
                .saturating_sub(offline_ms);
            if left_ms == 0 {
                lost.insert(id);
            } else {
                let minutes = left_ms.div_ceil(MINUTE_MS);
                let message = format!(
                    "The offline replicas of broker {id} are replaced in {minutes} min, unless \
                     they return."
                );
                obstacles.add(Cause::Repair, (Reason::Waiting, message), None);
            }
        }
        lost
    }

    /// Returns the directories that are above the limit or whose growth would fill them, and those
    /// that are still shedding.
    fn full_dirs(&mut self, model: &Model<'_>) -> Vec<(usize, usize, u64)> {
        let (limits, now_ms) = (DiskLimits::of(model.cluster), self.now_ms);
        self.shedding
            .retain(|_, shedding| now_ms < shedding.active_ms + SHEDDING_IDLE_MS);
        let mut full = Vec::new();
        for (node_index, node) in model.nodes.iter().enumerate() {
            for (index, dir) in node.dirs.iter().enumerate() {
                let key = (node.id, node.path(index).to_owned());
                if dir.is_filling_up(limits.shed_from) {
                    self.shedding.entry(key.clone()).or_insert(Shedding {
                        other_bytes: dir.used_bytes.saturating_sub(dir.log_bytes),
                        active_ms: now_ms,
                    });
                }
                if let Some(shedding) = self.shedding.get_mut(&key) {
                    if dir.outgoing_bytes > 0 {
                        shedding.active_ms = now_ms;
                    }
                    full.push((
                        node_index,
                        index,
                        dir.used_bytes.min(shedding.other_bytes + dir.log_bytes),
                    ));
                }
            }
        }
        full
    }
}

/// Returns whether a broker is further from its share than fluctuations and the largest partition
/// explain.
fn is_uneven(planner: &Planner<'_>, goals: Range<usize>) -> bool {
    let Planner { model, shares, .. } = planner;
    model.active().any(|node| {
        goals.clone().any(|goal| {
            let difference = model.nodes[node].before[goal] - shares.shares[node][goal];
            difference.abs() > TRIGGER_BANDS * shares.bands[node][goal] + shares.largest[goal]
        })
    })
}
