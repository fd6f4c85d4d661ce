//! Maintenance of nodes (decision 32).
//!
//! The directive `ottla.balancer.maintenance.<node>` is a lock: the controller accepts it only if the cluster stays available
//! without all nodes that have one. The leaders move off these nodes, and return gradually after the directive has been deleted or
//! has expired. The order of the replicas does not change.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_config::balancer::{Directive, Maintenance};

use super::configs::{AlterOptions, config_record, is_node};
use super::{Controller, Draft, Election, Outcome, PartitionState, Problem, StopCheck};
use crate::image::{ConfigKind, ConfigResource, Image, Partition};
use crate::records::Record;

const DIRECTIVE_PREFIX: &str = "ottla.balancer.maintenance.";
/// Maximum number of leaders that return to a broker in one pass.
const RETURNED_PER_PASS_MAX: usize = 50;
/// After this many passes in which a running broker is missing from an ISR, its leaders are left to
/// `auto.leader.rebalance.enable`. One replica that never catches up must not keep all of them away.
const WAITING_PASSES_MAX: u32 = 600;

pub(super) fn is_in_maintenance(image: &Image, id: i32) -> bool {
    image.configs.has_directive(&Directive::Maintenance(id))
}

/// Returns the nodes in maintenance.
pub(super) fn nodes(image: &Image) -> impl Iterator<Item = i32> {
    directives(image).map(|(id, _)| id)
}

/// Returns each node with its value, which is `None` if it is invalid.
fn directives(image: &Image) -> impl Iterator<Item = (i32, Option<Maintenance>)> {
    let configs = image
        .configs
        .with_prefix(&ConfigResource::cluster_default(), DIRECTIVE_PREFIX);
    configs.filter_map(|(name, value)| directive(name, value))
}

fn directive(name: &str, value: &str) -> Option<(i32, Option<Maintenance>)> {
    match Directive::parse(name)? {
        Directive::Maintenance(id) => Some((id, Maintenance::parse(value))),
        _ => None,
    }
}

/// Returns the directives that these records set.
fn written(records: &[Record]) -> Vec<(i32, Option<Maintenance>)> {
    let directives = records.iter().filter_map(|record| match record {
        Record::Config(config)
            if config.resource_type == ConfigKind::Broker.code() && config.resource_name.is_empty() =>
        {
            directive(&config.name, config.value.as_deref()?)
        }
        _ => None,
    });
    directives.collect()
}

impl Controller {
    /// Returns POLICY_VIOLATION if the config records begin or renew the maintenance of nodes that cannot be stopped now.
    pub(super) fn check_maintenance(
        &self,
        image: &Image,
        records: &[Record],
        options: &AlterOptions,
    ) -> Result<(), Problem> {
        let mut check = StopCheck {
            allows_unavailable: true,
            ..StopCheck::default()
        };
        for (id, value) in written(records) {
            if !is_node(image, &self.config, id) {
                let message = format!("The cluster has no node {id}.");
                return Err(Problem::new(ErrorCode::BrokerIdNotRegistered, message));
            }
            let value = value
                .filter(|value| value.expiry_ms > options.now_ms)
                .ok_or_else(|| {
                    let message = format!(
                        "The maintenance of node {id} must end after the controller's time, {}.",
                        options.now_ms
                    );
                    Problem::new(ErrorCode::InvalidConfig, message)
                })?;
            check.stopping.push(id);
            check.allows_unavailable &= value.allows_unavailable;
        }
        if check.stopping.is_empty() {
            return Ok(());
        }
        let mut draft = Draft::new(image);
        draft.extend(records.to_vec())?;
        let (image, rules) = (&draft.image, self.rules(&draft.image));
        check.in_maintenance = nodes(image).collect();
        let brokers = image.brokers.keys().copied();
        check.fenced = brokers.filter(|id| image.active_broker(*id).is_none()).collect();
        let states = self.replica_states();
        let impairment = |partition: &PartitionState<'_>, broker_id| {
            let topic = image.topics.by_name(partition.topic)?;
            let id = TopicIdPartition {
                topic_id: topic.id,
                partition: partition.index,
            };
            let directory = topic.partitions.get(&id.partition)?.directory_of(broker_id);
            states.impairment(image, broker_id, Some((id, directory)))
        };
        let partitions = image.topics.iter().flat_map(|topic| {
            let min_isr = rules.of(image, topic).min_isr;
            topic
                .partitions
                .iter()
                .map(move |(index, partition)| PartitionState {
                    topic: &topic.name,
                    index: *index,
                    replicas: &partition.replicas,
                    adding: &partition.adding,
                    isr: &partition.isr,
                    elr: &partition.elr,
                    min_isr,
                })
        });
        let checked = check.run(partitions, &impairment, &options.voters);
        checked.map_err(|obstacle| Problem::new(ErrorCode::PolicyViolation, obstacle.reason))
    }

    /// If the records set maintenance directives, adds the records that move the leaders off these nodes.
    pub(super) fn begin_maintenance(&mut self, image: &Image, records: &mut Vec<Record>) {
        let begun = written(records);
        if begun.is_empty() {
            return;
        }
        self.displaced.extend(begun.iter().map(|(id, _)| (*id, 0)));
        let mut draft = Draft::new(image);
        // The caller rejects records that contradict the image.
        if draft.extend(records.clone()).is_ok() {
            records.extend(self.move_leaders_away(&draft.image));
        }
    }

    /// Deletes expired directives, and moves leaders off the nodes in maintenance. After a maintenance, completes the reassignments that
    /// have waited for it, and returns some leaders. Call it once per second. The response lists the nodes whose directive has expired.
    pub fn run_maintenance(&mut self, image: &Image, now_ms: i64) -> Outcome<Vec<i32>> {
        let has_expired = |value: &Option<Maintenance>| value.is_none_or(|value| value.expiry_ms <= now_ms);
        let expired = directives(image).filter(|(_, value)| has_expired(value));
        let expired: Vec<i32> = expired.map(|(id, _)| id).collect();
        let delete = |id: &i32| {
            config_record(
                &ConfigResource::cluster_default(),
                Directive::Maintenance(*id).to_string(),
                None,
            )
        };
        let mut records: Vec<Record> = expired.iter().map(delete).collect();
        // All records of a pass are built from the same image, so a partition must not get two of them.
        if records.is_empty() {
            records = self.move_leaders_away(image);
        }
        if records.is_empty() && self.displaced.keys().any(|id| !is_in_maintenance(image, *id)) {
            records = self.delayed_changes(image);
        }
        if records.is_empty() {
            records = self.return_leaders(image);
        }
        Outcome {
            records,
            response: expired,
        }
    }

    /// Elects another in-sync replica wherever the leader is in maintenance. The ISR stays the same.
    fn move_leaders_away(&self, image: &Image) -> Vec<Record> {
        let moves = nodes(image).flat_map(|id| {
            let is_led = |partition: &Partition| partition.leader == id;
            self.changes_on(image, id, is_led, |change| change.replace_leader())
        });
        moves.collect()
    }

    /// Returns the next elections of preferred leaders on brokers whose maintenance has ended.
    fn return_leaders(&mut self, image: &Image) -> Vec<Record> {
        let mut counts: BTreeMap<i32, usize> = self
            .recovered_brokers(image)
            .into_iter()
            .map(|id| (id, 0))
            .collect();
        let mut records = Vec::new();
        if counts.is_empty() {
            return records;
        }
        let rules = self.rules(image);
        for topic in image.topics.iter() {
            for (index, partition) in &topic.partitions {
                let id = partition.preferred_leader();
                let is_away = partition.leader != id && partition.isr.contains(&id);
                let Some(count) = counts
                    .get_mut(&id)
                    .filter(|count| is_away && **count < RETURNED_PER_PASS_MAX)
                else {
                    continue;
                };
                let mut change = rules.of(image, topic).change(image, topic, *index, partition);
                change.election = Election::Preferred;
                if let Some(record) = change.build().filter(|record| record.leader == id) {
                    records.push(record.into());
                    *count += 1;
                }
            }
        }
        self.displaced
            .retain(|id, _| counts.get(id).is_none_or(|count| *count == RETURNED_PER_PASS_MAX));
        records
    }

    /// Returns the displaced brokers whose maintenance has ended and that are in all their ISRs. Counts a waiting pass for those
    /// that are still catching up.
    fn recovered_brokers(&mut self, image: &Image) -> BTreeSet<i32> {
        let is_running = |id: &i32| image.active_broker(*id).is_some() && !self.is_suspected(*id);
        let ended = self
            .displaced
            .keys()
            .copied()
            .filter(|id| !is_in_maintenance(image, *id));
        let mut recovered: BTreeSet<i32> = ended.filter(is_running).collect();
        let partitions = image.topics.iter().flat_map(|topic| topic.partitions.values());
        for partition in partitions.filter(|partition| partition.has_leader()) {
            if recovered.is_empty() {
                break;
            }
            let is_behind = |id: &&i32| !partition.isr.contains(id) && !partition.adding.contains(id);
            for id in partition
                .replicas
                .iter()
                .filter(is_behind)
                .filter(|id| recovered.remove(id))
            {
                *self.displaced.entry(*id).or_default() += 1;
            }
        }
        self.displaced
            .retain(|id, passes| image.brokers.contains_key(id) && *passes < WAITING_PASSES_MAX);
        recovered
    }
}
