//! The parts of the metadata that wake the driver.

use std::sync::Arc;

use ottla_config::balancer::{BalancerSettings, Directive, PREFIX, needs_confirmation};
use ottla_metadata::Image;
use ottla_metadata::image::{Broker, ConfigKind, ConfigResource, Partition};

const BROKER_KEYS: [&str; 4] = [
    "cordoned.log.dirs",
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];
const TOPIC_KEYS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Returns whether a config of the balancer needs rounds: a request, automation, or a change that
/// it has to revert.
pub fn has_work(image: &Image) -> bool {
    let mut resources = image.configs.of_kind(ConfigKind::Broker);
    resources.any(|(resource, configs)| {
        let own = configs.range(PREFIX.to_owned()..);
        let mut own = own.take_while(|(name, _)| name.starts_with(PREFIX));
        own.any(
            |(name, value)| match (Directive::parse(name), resource.parse()) {
                // Only a running broker accepts changes of its configs.
                (Some(Directive::OwnsRate(..) | Directive::OwnsCordon(_)), id) => {
                    id.is_ok_and(|id| image.active_broker(id).is_some())
                }
                (_, Ok(_))
                | (
                    Some(
                        Directive::Paused
                        | Directive::Maintenance(_)
                        | Directive::Decommissioned(_),
                    ),
                    _,
                ) => false,
                // The driver deletes this directive once no key needs a confirmation.
                (Some(Directive::Unconfirmed), _) => {
                    !configs.keys().any(|name| needs_confirmation(name))
                }
                // The directive stays until the broker returns or loses the replica.
                (Some(Directive::DirMove(moved, id)), _) => {
                    let topic = image.topics.by_id(moved.topic_id);
                    let partition = topic.and_then(|topic| topic.partitions.get(&moved.partition));
                    image.active_broker(id).is_some()
                        || partition.is_none_or(|one| !one.replicas.contains(&id))
                }
                (Some(_), _) => true,
                (None, _) => !BalancerSettings::from_configs([(name.as_str(), value.as_str())])
                    .auto
                    .is_empty(),
            },
        )
    })
}

/// The metadata whose change starts a round before its time.
#[derive(PartialEq)]
pub struct Triggers {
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
        let configs = image.configs.get(&ConfigResource::cluster_default()).iter();
        let configs = configs.filter(|(name, _)| name.starts_with(PREFIX));
        let configs: Vec<_> = configs
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let (mut moving, mut throttles) = (Vec::new(), Vec::new());
        let mut watch = |resource: ConfigResource, keys: &[&str]| {
            let value = |key: &&str| image.configs.value(&resource, key).map(str::to_owned);
            throttles.extend(keys.iter().map(value));
        };
        image
            .brokers
            .keys()
            .for_each(|id| watch(ConfigResource::broker(*id), &BROKER_KEYS));
        let moved = configs.iter().filter_map(|(name, _)| {
            let moved = match Directive::parse(name)? {
                Directive::Move(directive) => directive.partition,
                Directive::DirMove(partition, _) => partition,
                _ => return None,
            };
            Some((image.topics.by_id(moved.topic_id)?, moved.partition))
        });
        let mut previous = None;
        for (topic, index) in moved {
            moving.extend(topic.partitions.get(&index).cloned());
            // The directives are sorted by topic.
            if previous.replace(topic.id) != Some(topic.id) {
                watch(ConfigResource::topic(&*topic.name), &TOPIC_KEYS);
            }
        }
        Self {
            moving,
            throttles,
            brokers: image.brokers.values().cloned().collect(),
            configs,
        }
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
        image
            .apply(
                &RegisterBrokerRecord::default().into(),
                0,
                &mut Delta::default(),
            )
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
