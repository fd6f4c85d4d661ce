//! Decides from the metadata when the balancer runs: `has_work` says whether it needs rounds at
//! all, and a change of `Triggers` starts the next round early.
//!
//! The balancer keeps its state in dynamic broker configs with a common prefix. Such a config is
//! either a setting or a *directive*: a request of an operator, or a note of the balancer about a
//! move, throttle or cordon that it has started and must clean up.
//!
//! A *round* is one cycle in which the balancer reads the cluster, plans, and starts or ends
//! partition moves. The *driver* is the broker that runs the rounds. A *cordon*
//! (`cordoned.log.dirs`) keeps new replicas away from log directories. *Automation* is a setting
//! that lets the balancer start moves without a request.

use std::sync::Arc;

use ottla_base::TopicIdPartition;
use ottla_config::balancer::{BalancerSettings, Directive, PREFIX, needs_confirmation};
use ottla_metadata::Image;
use ottla_metadata::image::{Broker, ConfigKind, ConfigResource, Partition};

/// The cordon and the throttles that the balancer may set on a broker.
const BROKER_KEYS: [&str; 4] = [
    "cordoned.log.dirs",
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];
/// The throttles that the balancer may set on a topic.
const TOPIC_KEYS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Returns whether a config of the balancer needs rounds: a request, automation, or a change that
/// it has to revert.
pub fn has_work(image: &Image) -> bool {
    for (resource, configs) in image.configs.of_kind(ConfigKind::Broker) {
        // The cluster-wide defaults are the resource with an empty name.
        let broker_id = resource.parse().ok();

        let balancer_configs = configs
            .range(PREFIX.to_owned()..)
            .take_while(|(name, _)| name.starts_with(PREFIX));
        for (name, value) in balancer_configs {
            let is_work = match broker_id {
                Some(id) => is_work_on_broker(image, id, name),
                None => is_cluster_work(image, name, value, configs.keys()),
            };
            if is_work {
                return true;
            }
        }
    }
    false
}

/// Returns whether a config of one broker needs rounds.
///
/// Only the note about a throttle or a cordon does, because the balancer must remove these later.
/// That is possible only while the broker runs.
fn is_work_on_broker(image: &Image, broker_id: i32, name: &str) -> bool {
    let needs_cleanup = matches!(
        Directive::parse(name),
        Some(Directive::OwnsRate(..) | Directive::OwnsCordon(_))
    );
    needs_cleanup && image.active_broker(broker_id).is_some()
}

/// Returns whether a cluster-wide config needs rounds. `all_names` has the names of all
/// cluster-wide configs.
fn is_cluster_work<'a>(
    image: &Image,
    name: &str,
    value: &str,
    mut all_names: impl Iterator<Item = &'a String>,
) -> bool {
    match Directive::parse(name) {
        // These have a meaning only in the configs of one broker.
        Some(Directive::OwnsRate(..) | Directive::OwnsCordon(_)) => false,

        // These describe a state, and request no action.
        Some(Directive::Paused | Directive::Maintenance(_) | Directive::Decommissioned(_)) => false,

        // A controller of Apache Kafka may have stored requests without authorization. This
        // directive blocks them until an operator confirms them. If no such request is left, the
        // only work is to delete the directive.
        Some(Directive::Unconfirmed) => {
            let waits_for_operator = all_names.any(|name| needs_confirmation(name));
            !waits_for_operator
        }

        // A move between the log directories of broker `id`. While that broker is down and still
        // has the replica, the driver can only wait.
        Some(Directive::DirMove(moved, id)) => {
            let topic = image.topics.by_id(moved.topic_id);
            let partition = topic.and_then(|topic| topic.partitions.get(&moved.partition));
            let has_replica = partition.is_some_and(|state| state.replicas.contains(&id));
            image.active_broker(id).is_some() || !has_replica
        }

        // Any other directive is a request to execute, or a move or throttle to clean up.
        Some(_) => true,

        // The config is a setting. Only one that enables automation is work.
        None => {
            let settings = BalancerSettings::from_configs([(name, value)]);
            !settings.auto.is_empty()
        }
    }
}

/// The metadata whose change starts a round before its time.
#[derive(PartialEq)]
pub struct Triggers {
    /// The cluster-wide configs of the balancer.
    configs: Vec<(String, String)>,
    brokers: Vec<Arc<Broker>>,
    /// The partitions that the balancer moves.
    moving: Vec<Arc<Partition>>,
    /// The values of the throttles and cordons that the balancer may have set. It restores those
    /// that another tool deletes.
    throttles: Vec<Option<String>>,
}

impl Triggers {
    pub fn of(image: &Image) -> Self {
        let configs: Vec<_> = image
            .configs
            .get(&ConfigResource::cluster_default())
            .iter()
            .filter(|(name, _)| name.starts_with(PREFIX))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();

        let mut throttles = Vec::new();
        for id in image.brokers.keys() {
            let resource = ConfigResource::broker(*id);
            throttles.extend(BROKER_KEYS.map(|key| config_value(image, &resource, key)));
        }

        let mut moving = Vec::new();
        let mut previous_topic_id = None;
        for moved in configs.iter().filter_map(|(name, _)| moved_partition(name)) {
            let Some(topic) = image.topics.by_id(moved.topic_id) else {
                continue;
            };
            moving.extend(topic.partitions.get(&moved.partition).cloned());

            // The directives are sorted by topic, so this adds each topic once.
            if previous_topic_id != Some(topic.id) {
                let resource = ConfigResource::topic(&*topic.name);
                throttles.extend(TOPIC_KEYS.map(|key| config_value(image, &resource, key)));
                previous_topic_id = Some(topic.id);
            }
        }

        Self {
            configs,
            brokers: image.brokers.values().cloned().collect(),
            moving,
            throttles,
        }
    }
}

fn config_value(image: &Image, resource: &ConfigResource, key: &str) -> Option<String> {
    image.configs.value(resource, key).map(str::to_owned)
}

/// Returns the partition that a config moves to other brokers or to another log directory.
fn moved_partition(config_name: &str) -> Option<TopicIdPartition> {
    match Directive::parse(config_name)? {
        Directive::Move(directive) => Some(directive.partition),
        Directive::DirMove(partition, _) => Some(partition),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::Delta;
    use ottla_metadata::records::{ConfigRecord, RegisterBrokerRecord};

    use super::*;

    #[test]
    fn the_deletion_of_a_throttle_starts_a_round() {
        let mut image = Image::empty();
        let registration = RegisterBrokerRecord::default().into();
        image
            .apply(&registration, 0, &mut Delta::default())
            .unwrap();

        let mut set_rate = |value: Option<&str>| {
            let record = ConfigRecord {
                resource_type: ConfigKind::Broker.code(),
                resource_name: "0".to_owned(),
                name: "leader.replication.throttled.rate".to_owned(),
                value: value.map(str::to_owned),
            };
            image
                .apply(&record.into(), image.offset + 1, &mut Delta::default())
                .unwrap();
            Triggers::of(&image)
        };

        assert!(set_rate(Some("5")) != set_rate(None));
    }

    #[test]
    fn only_requests_and_automation_are_work() {
        let has_work_with = |resource: &str, name: &str, value: &str| {
            let record = ConfigRecord {
                resource_type: ConfigKind::Broker.code(),
                resource_name: resource.to_owned(),
                name: format!("{PREFIX}{name}"),
                value: Some(value.to_owned()),
            };
            let mut image = Image::empty();
            image
                .apply(&record.into(), 0, &mut Delta::default())
                .unwrap();
            has_work(&image)
        };

        assert!(!has_work(&Image::empty()));
        assert!(has_work_with("", "drain.4", "true") && has_work_with("", "auto", "disks"));

        for (name, value) in [
            ("auto", ""),
            ("paused", "true"),
            ("maintenance.1", "5"),
            ("decommissioned.1", "AAAAAAAAAAAAAAAAAAA-_w"),
            ("rate", "9"),
        ] {
            assert!(!has_work_with("", name, value), "{name}");
        }

        assert!(
            !has_work_with("4", "owns.cordon.2a", "true"),
            "broker 4 is not registered"
        );
        assert!(
            !has_work_with("4", "drain.4", "true"),
            "requests are cluster-wide"
        );
    }
}
