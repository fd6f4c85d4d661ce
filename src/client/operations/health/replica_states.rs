//! The part of the health check about replicas that the cluster cannot rely on, even if they are in
//! the ISR, and about the brokers that cannot be stopped because of them.
//!
//! A replica has a *fault* (`Impairment`) if it is damaged, its broker does not respond, or its
//! disk hangs or is full. Operators also announce states with *directives*, which are cluster-wide
//! broker configs: the decommission of a broker, or the *maintenance* of a node, during which it
//! may stop at any time. `docs/operating/replica-states.md` lists all states.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::partitions::log_dirs::DescribeLogDirsResult;
use ottla_client::repairs::Status;
use ottla_client::{Client, count};
use ottla_config::balancer::Directive;
use ottla_metadata::controller::{Impairment, PartitionState, StopCheck};
use tokio::time::timeout;

use super::{Problem, ProblemKind, RESPONSE_TIMEOUT, State, names};

/// A log directory with less free space is reported as full, because a batch of the default maximum
/// size does not fit.
const FULL_BELOW_BYTES: i64 = 1 << 20;

/// Returns the log directories with their brokers. Omits the brokers that do not respond or deny
/// the request.
pub(super) async fn read_log_dirs(
    client: &Client,
    brokers: &[i32],
) -> Vec<(i32, DescribeLogDirsResult)> {
    let read = |id: &i32| timeout(RESPONSE_TIMEOUT, client.log_dirs(*id));
    let responses = join_all(brokers.iter().map(read)).await;

    let mut all_dirs = Vec::new();
    for (id, response) in brokers.iter().zip(responses) {
        if let Ok(Ok(dirs)) = response {
            all_dirs.extend(dirs.into_iter().map(|dir| (*id, dir)));
        }
    }
    all_dirs
}

impl State {
    /// Records the directories that have failed or are full, and their replicas. `repairs` must be
    /// set.
    pub(super) fn add_log_dirs(&mut self, dirs: Vec<(i32, DescribeLogDirsResult)>) {
        for (broker, dir) in dirs {
            let is_reported_full = self
                .repairs
                .get(&broker)
                .is_some_and(|status| status.full_dirs.contains(&dir.log_dir));
            let has_failed = dir.error_code != 0;
            // The usable space is -1 if it is unknown.
            let lacks_space = (0..FULL_BELOW_BYTES).contains(&dir.usable_bytes);
            let is_unwritable = is_reported_full || has_failed || lacks_space;
            if !is_unwritable {
                continue;
            }

            for topic in &dir.topics {
                for replica in topic
                    .partitions
                    .iter()
                    .filter(|replica| !replica.is_future_key)
                {
                    let name = TopicPartition::new(&*topic.name, replica.partition_index);
                    self.unwritable_replicas.insert((broker, name));
                }
            }
            self.unwritable_dirs.push((broker, dir.log_dir));
        }
    }

    /// Returns a function that finds the fault of a partition's replica on a broker, as the
    /// controller derives it from the heartbeats.
    pub(crate) fn faults(&self) -> impl Fn(&PartitionState<'_>, i32) -> Option<Impairment> {
        let mut damaged = BTreeSet::new();
        for (broker, status) in &self.repairs {
            for damage in &status.damage {
                let name = TopicPartition::new(&*damage.offsets.topic, damage.offsets.partition);
                damaged.insert((*broker, name));
            }
        }

        move |partition, broker| {
            if self.unresponsive.contains(&broker) {
                Some(Impairment::Suspected)
            } else if self.has_hanging_dir(broker) {
                Some(Impairment::DiskHanging)
            } else if contains_replica(&self.unwritable_replicas, broker, partition) {
                Some(Impairment::DiskFull)
            } else if contains_replica(&damaged, broker, partition) {
                Some(Impairment::Damaged)
            } else {
                None
            }
        }
    }

    fn has_hanging_dir(&self, broker: i32) -> bool {
        self.repairs
            .get(&broker)
            .is_some_and(|status| !status.hanging_dirs.is_empty())
    }

    /// Returns the ids of the nodes in maintenance.
    pub(super) fn in_maintenance(&self) -> impl Iterator<Item = i32> {
        self.directives
            .iter()
            .filter_map(|directive| match directive {
                Directive::Maintenance(id) => Some(*id),
                _ => None,
            })
    }

    pub(super) fn is_in_maintenance(&self, node: i32) -> bool {
        self.in_maintenance().any(|id| id == node)
    }
}

fn contains_replica(
    replicas: &BTreeSet<(i32, TopicPartition)>,
    broker: i32,
    partition: &PartitionState<'_>,
) -> bool {
    // The set is usually empty, and the key requires an allocation.
    if replicas.is_empty() {
        return false;
    }

    let name = TopicPartition::new(partition.topic, partition.index);
    replicas.contains(&(broker, name))
}

/// Returns one problem for each log directory in which a write does not return.
pub(super) fn hanging_dirs(state: &State) -> impl Iterator<Item = Problem> {
    state.repairs.iter().flat_map(|(id, status)| {
        status.hanging_dirs.iter().map(move |path| {
            let message = format!(
                "The log directory {path} of broker {id} hangs: a write has not returned for \
                 several seconds. Move its leaders with: ottla broker maintenance begin {id}"
            );
            Problem::new(ProblemKind::HangingDir, Some(*id), message)
        })
    })
}

/// Returns the states that an operator has chosen, or that only affect new replicas.
pub(super) fn warnings(state: &State) -> impl Iterator<Item = Problem> {
    let directives = state.directives.iter().filter_map(directive_warning);
    let limits = state
        .repairs
        .iter()
        .filter_map(|(id, status)| replica_limit_warning(*id, status));
    directives.chain(limits)
}

fn directive_warning(directive: &Directive) -> Option<Problem> {
    let (kind, id, message) = match directive {
        Directive::Maintenance(id) => (
            ProblemKind::Maintenance,
            id,
            format!(
                "Node {id} is in maintenance, and may stop at any time. Show when the \
                 maintenance ends: ottla broker maintenance list"
            ),
        ),
        Directive::Drain(id) => (
            ProblemKind::Decommissioning,
            id,
            format!(
                "Broker {id} is being decommissioned, and gets no new replicas. Show the \
                 progress with: ottla balance status"
            ),
        ),
        Directive::DrainDir(id, path) => (
            ProblemKind::Decommissioning,
            id,
            format!(
                "The log directory {path} of broker {id} is being decommissioned. Show the \
                 progress with: ottla balance status"
            ),
        ),
        _ => return None,
    };
    Some(Problem::new(kind, Some(*id), message))
}

fn replica_limit_warning(id: i32, status: &Status) -> Option<Problem> {
    let max = status.replicas_max?;
    if status.replicas < max {
        return None;
    }

    let message = format!(
        "Broker {id} has {}, and gets no new ones, because ottla.broker.max.replicas is {max}.",
        count(status.replicas, "replica")
    );
    Some(Problem::new(ProblemKind::ReplicaLimit, Some(id), message))
}

/// Returns the brokers without which partitions would become unavailable, each with the reason. It
/// counts the remaining replicas with `StopCheck`, as the controller does before it lets a node
/// enter maintenance.
pub(super) fn required_brokers(state: &State) -> BTreeMap<i32, String> {
    let mut partitions_by_broker: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    let faults = state.faults();
    let mut check = StopCheck {
        in_maintenance: state.in_maintenance().collect(),
        ..StopCheck::default()
    };

    for topic in &state.topics {
        for partition in &topic.partitions {
            // The partition is unavailable already.
            if partition.leader.is_none() {
                continue;
            }

            let partition_state = PartitionState {
                topic: &topic.name,
                index: partition.index,
                replicas: &partition.replicas,
                adding: &[],
                isr: &partition.isr,
                elr: &[],
                min_isr: state.min_isr(topic, partition),
            };

            // A partition that is already under min ISR still serves reads, so its in-sync replicas
            // are required too.
            for id in &partition.isr {
                check.stopping = vec![*id];
                if check.remaining(&partition_state, &faults) < partition_state.min_isr {
                    let name = format!("{}-{}", topic.name, partition.index);
                    partitions_by_broker.entry(*id).or_default().push(name);
                }
            }
        }
    }

    let reason = |partitions: Vec<String>| {
        let count = count(partitions.len(), "partition");
        let names = names(&partitions);
        format!("{count} would become unavailable: {names}")
    };
    partitions_by_broker
        .into_iter()
        .map(|(id, partitions)| (id, reason(partitions)))
        .collect()
}
