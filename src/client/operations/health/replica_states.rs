//! The part of the health check about the states in `docs/operating/replica-states.md`, and the
//! nodes that cannot be stopped because of them.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::partitions::log_dirs::DescribeLogDirsResult;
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
    let mut all = Vec::new();
    for (id, response) in brokers.iter().zip(join_all(brokers.iter().map(read)).await) {
        if let Ok(Ok(dirs)) = response {
            all.extend(dirs.into_iter().map(|dir| (*id, dir)));
        }
    }
    all
}

impl State {
    /// Records the directories that have failed or are full, and their replicas. `repairs` must be
    /// set.
    pub(super) fn add_log_dirs(&mut self, dirs: Vec<(i32, DescribeLogDirsResult)>) {
        for (broker, dir) in dirs {
            let is_reported = (self.repairs.get(&broker))
                .is_some_and(|status| status.full_dirs.contains(&dir.log_dir));
            if is_reported
                || dir.error_code != 0
                || (0..FULL_BELOW_BYTES).contains(&dir.usable_bytes)
            {
                for topic in &dir.topics {
                    let current = topic.partitions.iter().filter(|one| !one.is_future_key);
                    let names =
                        current.map(|one| TopicPartition::new(&*topic.name, one.partition_index));
                    self.unwritable_replicas
                        .extend(names.map(|name| (broker, name)));
                }
                self.unwritable_dirs.push((broker, dir.log_dir));
            }
        }
    }

    /// Returns the faults of replicas, as the controller derives them from the heartbeats.
    pub(crate) fn faults(&self) -> impl Fn(&PartitionState<'_>, i32) -> Option<Impairment> {
        let mut damaged = BTreeSet::new();
        for (broker, status) in &self.repairs {
            let ranges = status.damage.iter().map(|damage| &damage.offsets);
            damaged.extend(
                ranges.map(|range| (*broker, TopicPartition::new(&*range.topic, range.partition))),
            );
        }
        move |partition, broker| {
            let is_in = |replicas: &BTreeSet<(i32, TopicPartition)>| {
                !replicas.is_empty()
                    && replicas.contains(&(
                        broker,
                        TopicPartition::new(partition.topic, partition.index),
                    ))
            };
            if self.unresponsive.contains(&broker) {
                Some(Impairment::Suspected)
            } else if (self.repairs.get(&broker))
                .is_some_and(|status| !status.hanging_dirs.is_empty())
            {
                Some(Impairment::DiskHanging)
            } else if is_in(&self.unwritable_replicas) {
                Some(Impairment::DiskFull)
            } else {
                is_in(&damaged).then_some(Impairment::Damaged)
            }
        }
    }

    pub(super) fn in_maintenance(&self) -> impl Iterator<Item = i32> {
        self.directives
            .iter()
            .filter_map(|directive| match directive {
                Directive::Maintenance(id) => Some(*id),
                _ => None,
            })
    }
}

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
    let marked = state.directives.iter().filter_map(|directive| {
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
    });
    let limited = state.repairs.iter().filter_map(|(id, status)| {
        let max = status.replicas_max.filter(|max| status.replicas >= *max)?;
        let message = format!(
            "Broker {id} has {}, and gets no new ones, because ottla.broker.max.replicas is {max}.",
            count(status.replicas, "replica")
        );
        Some(Problem::new(ProblemKind::ReplicaLimit, Some(*id), message))
    });
    marked.chain(limited)
}

/// Returns the brokers without which partitions would become unavailable. It counts the other
/// replicas as the maintenance lock does.
pub(super) fn required_brokers(state: &State) -> BTreeMap<i32, String> {
    let mut required: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    let faults = state.faults();
    let mut check = StopCheck {
        in_maintenance: state.in_maintenance().collect(),
        ..StopCheck::default()
    };
    for topic in &state.topics {
        for partition in topic.partitions.iter().filter(|one| one.leader.is_some()) {
            let checked = PartitionState {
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
                if check.remaining(&checked, &faults) < checked.min_isr {
                    let name = format!("{}-{}", topic.name, partition.index);
                    required.entry(*id).or_default().push(name);
                }
            }
        }
    }
    let reason = |partitions: Vec<String>| {
        let (count, names) = (count(partitions.len(), "partition"), names(&partitions));
        format!("{count} would become unavailable: {names}")
    };
    required
        .into_iter()
        .map(|(id, partitions)| (id, reason(partitions)))
        .collect()
}
