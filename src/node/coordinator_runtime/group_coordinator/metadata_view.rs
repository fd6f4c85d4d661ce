//! Cluster metadata that the shards of the group coordinator need: topics, and settings of groups.
//!
//! A *shard* is the state machine for the groups of one partition of `__consumer_offsets`. The
//! *managed* settings are those of groups whose assignment the coordinator computes: consumer,
//! streams and share groups.
//!
//! A shard receives the complete state when this node becomes leader of its partition, and
//! afterwards only the changes that affect groups. Leader changes do not, so frequent leader
//! elections cause no updates.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::Uuid;
use ottla_config::EffectiveConfig;
use ottla_coordinator::Command;
use ottla_coordinator::config::ManagedConfig;
use ottla_coordinator::modern_group::topics::{Topic, Topics};
use ottla_metadata::image::{self, ConfigKind, ConfigResource, Partition};
use ottla_metadata::{Delta, Image};

use super::group_settings::{group_managed_config, managed_config};

/// Version of the topics before the first update.
const NO_VERSION: i64 = 0;

/// State after the last applied change.
#[derive(Default)]
pub(super) struct MetadataView {
    topics: Arc<Topics>,
    /// Racks of the brokers; brokers without a rack are not included.
    racks: BTreeMap<i32, String>,
    /// Group settings of the broker.
    pub managed: ManagedConfig,
    /// Groups whose own settings differ from the broker's.
    groups: BTreeMap<String, ManagedConfig>,
}

/// Changes to send to the existing shards.
pub(super) struct MetadataChanges {
    /// Commands for all shards.
    pub all: Vec<Command>,
    /// Commands for the shards of single groups.
    pub groups: Vec<(String, Command)>,
}

impl MetadataView {
    /// Applies a metadata change, and returns the commands that pass it on to the shards.
    pub fn apply(
        &mut self,
        image: &Image,
        delta: &Delta,
        broker: &EffectiveConfig,
    ) -> MetadataChanges {
        let is_first = self.topics.version() == NO_VERSION;
        let mut all = Vec::new();

        let have_topics_changed = self.update_topics(image, delta, is_first);
        if have_topics_changed {
            all.push(Command::SetTopics(self.topics.clone()));
        }

        let has_managed_changed = self.update_managed(delta, broker, is_first);
        if has_managed_changed {
            all.push(Command::SetManagedConfig(self.managed.clone()));
        }

        // Groups inherit from the broker the settings that they do not override.
        let affected_groups = if has_managed_changed {
            self.groups_with_overrides(image)
        } else {
            reconfigured_groups(delta)
        };

        let mut groups = Vec::new();
        for group in affected_groups {
            if let Some(command) = self.update_group(&group, image, broker) {
                groups.push((group, command));
            }
        }

        MetadataChanges { all, groups }
    }

    /// Returns the complete state for a new shard that coordinates these groups.
    pub fn full_state(&self, is_of_shard: impl Fn(&str) -> bool) -> impl Iterator<Item = Command> {
        let topics = Command::SetTopics(self.topics.clone());
        let groups = self
            .groups
            .iter()
            .filter(move |(group, _)| is_of_shard(group))
            .map(|(group, config)| Command::SetGroupConfig(group.clone(), Some(config.clone())));
        std::iter::once(topics).chain(groups)
    }

    /// Returns the groups that override settings in `image`, or did so before. A group can appear
    /// twice.
    fn groups_with_overrides(&self, image: &Image) -> Vec<String> {
        let current = image
            .configs
            .of_kind(ConfigKind::Group)
            .map(|(name, _)| name);
        let previous = self.groups.keys().map(String::as_str);
        current.chain(previous).map(str::to_owned).collect()
    }

    /// Updates the topics, and returns whether anything has changed that is visible to groups.
    fn update_topics(&mut self, image: &Image, delta: &Delta, is_first: bool) -> bool {
        // The metadata offset serves as the version. It can be 0 or less in a new cluster, but the
        // version must differ from `NO_VERSION`, or the next update would count as the first again.
        let version = image.offset.max(NO_VERSION + 1);

        // The rack of a broker may appear in any topic, so a change rebuilds all of them.
        let racks_changed = self.update_racks(image, delta);
        if is_first || racks_changed {
            let topics = image.topics.iter().map(|topic| self.topic(topic));
            self.topics = Arc::new(Topics::new(version, topics));
            return true;
        }

        // The delta also lists topics of which only a leader or an ISR has changed. Comparing them
        // with the previous view removes those.
        let is_known = |id: &Uuid| self.topics.by_id(*id).is_some();
        let deleted: Vec<Uuid> = delta
            .deleted_topics
            .keys()
            .copied()
            .filter(is_known)
            .collect();
        let changed: Vec<Topic> = delta
            .topics
            .keys()
            .filter_map(|id| image.topics.by_id(*id))
            .map(|topic| self.topic(topic))
            .filter(|topic| self.topics.by_id(topic.id) != Some(topic))
            .collect();
        if deleted.is_empty() && changed.is_empty() {
            return false;
        }

        self.topics = Arc::new(self.topics.changed(version, deleted, changed));
        true
    }

    /// Updates the group settings of the broker, and returns whether they have changed.
    fn update_managed(&mut self, delta: &Delta, broker: &EffectiveConfig, is_first: bool) -> bool {
        let is_broker = |resource: &ConfigResource| resource.kind == ConfigKind::Broker;
        if !is_first && !delta.configs.iter().any(is_broker) {
            return false;
        }

        let managed = managed_config(broker);
        let has_changed = managed != self.managed;
        self.managed = managed;
        has_changed
    }

    /// Updates the racks of the brokers, and returns whether one has changed.
    fn update_racks(&mut self, image: &Image, delta: &Delta) -> bool {
        if delta.brokers.is_empty() {
            return false;
        }

        let racks: BTreeMap<i32, String> = image
            .brokers
            .values()
            .filter_map(|broker| Some((broker.id, broker.rack.clone()?)))
            .collect();

        let has_changed = racks != self.racks;
        self.racks = racks;
        has_changed
    }

    /// Returns the parts of a topic that assignors use.
    fn topic(&self, topic: &image::Topic) -> Topic {
        let racks = |partition: &Arc<Partition>| {
            partition
                .replicas
                .iter()
                .filter_map(|id| self.racks.get(id))
                .cloned()
                .collect()
        };

        Topic {
            id: topic.id,
            name: topic.name.clone(),
            partition_racks: topic.partitions.values().map(racks).collect(),
        }
    }

    /// Updates the settings of a group. Returns the command for its shard if they have changed.
    fn update_group(
        &mut self,
        group: &str,
        image: &Image,
        broker: &EffectiveConfig,
    ) -> Option<Command> {
        let resource = ConfigResource::new(ConfigKind::Group, group);
        let overrides = image
            .configs
            .get(&resource)
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .collect();
        let config = group_managed_config(broker, &overrides);

        // A group whose settings equal the broker's needs no entry.
        let config = (config != self.managed).then_some(config);
        let previous = match &config {
            Some(config) => self.groups.insert(group.to_owned(), config.clone()),
            None => self.groups.remove(group),
        };

        if previous == config {
            return None;
        }
        Some(Command::SetGroupConfig(group.to_owned(), config))
    }
}

/// Returns the groups whose overrides have changed.
fn reconfigured_groups(delta: &Delta) -> Vec<String> {
    delta
        .configs
        .iter()
        .filter(|resource| resource.kind == ConfigKind::Group)
        .map(|resource| resource.name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use ottla_config::BrokerConfig;
    use ottla_config::broker::Source;
    use ottla_metadata::Record;
    use ottla_metadata::records::{
        ConfigRecord, PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord,
        RemoveTopicRecord, TopicRecord,
    };

    use super::*;

    const TOPIC: Uuid = Uuid::from_u128(5);

    #[derive(Default)]
    struct World {
        image: Image,
        view: MetadataView,
    }

    impl World {
        /// Applies the records as one change and returns the resulting commands for the shards.
        fn change(&mut self, records: &[Record]) -> Vec<String> {
            let mut delta = Delta::default();
            for record in records {
                let offset = self.image.offset + 1;
                self.image.apply(record, offset, &mut delta).unwrap();
            }

            let source = Source {
                file: None,
                overrides: &[],
                environment: &|_| None,
            };
            let file = Arc::new(BrokerConfig::load(&source).unwrap());
            let dynamic = self.image.configs.get(&ConfigResource::cluster_default());
            let dynamic = dynamic
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str()));
            let broker = EffectiveConfig::new(file, dynamic, []);
            let changes = self.view.apply(&self.image, &delta, &broker);

            let groups = changes.groups.into_iter().map(|(_, command)| command);
            changes
                .all
                .into_iter()
                .chain(groups)
                .map(|command| shown(&command))
                .collect()
        }
    }

    fn shown(command: &Command) -> String {
        match command {
            Command::SetTopics(topics) => {
                let one = |name: &str| {
                    let topic = topics.by_name(name).unwrap();
                    format!(" {name} {:?}", topic.partition_racks)
                };
                let all: String = topics.names().map(one).collect();
                format!("topics of {}:{all}", topics.version())
            }
            Command::SetManagedConfig(config) => {
                format!(
                    "assignments every {} ms",
                    config.consumer.assignment_interval_ms
                )
            }
            Command::SetGroupConfig(group, Some(config)) => format!(
                "{group}: session {} heartbeat {} assignment {}",
                config.consumer.session_timeout_ms,
                config.consumer.heartbeat_interval_ms,
                config.consumer.assignment_interval_ms
            ),
            Command::SetGroupConfig(group, None) => format!("{group}: as the broker"),
            other => panic!("{other:?}"),
        }
    }

    fn topic(name: &str) -> Record {
        Record::Topic(TopicRecord {
            name: name.into(),
            topic_id: TOPIC,
        })
    }

    fn partition(index: i32, replicas: &[i32]) -> Record {
        Record::Partition(PartitionRecord {
            topic_id: TOPIC,
            partition_id: index,
            replicas: replicas.to_vec(),
            ..PartitionRecord::default()
        })
    }

    fn broker(id: i32, rack: Option<&str>) -> Record {
        Record::RegisterBroker(RegisterBrokerRecord {
            broker_id: id,
            rack: rack.map(str::to_owned),
            ..RegisterBrokerRecord::default()
        })
    }

    fn config(kind: ConfigKind, resource: &str, name: &str, value: Option<&str>) -> Record {
        Record::Config(ConfigRecord {
            resource_type: kind.code(),
            resource_name: resource.into(),
            name: name.into(),
            value: value.map(str::to_owned),
        })
    }

    #[test]
    fn only_visible_topic_changes_are_sent() {
        let mut world = World::default();
        assert_eq!(world.change(&[broker(1, None)]), ["topics of 1:"]);
        let created = [topic("t"), partition(0, &[1, 2])];
        assert_eq!(world.change(&created), ["topics of 3: t [[]]"]);

        let leader = PartitionChangeRecord {
            topic_id: TOPIC,
            partition_id: 0,
            leader: 2,
            ..PartitionChangeRecord::default()
        };
        assert_eq!(world.change(&[leader.into()]), [""; 0]);
        assert_eq!(world.change(&[broker(2, None)]), [""; 0]);

        assert_eq!(
            world.change(&[broker(2, Some("b"))]),
            [r#"topics of 6: t [["b"]]"#]
        );
        assert_eq!(
            world.change(&[partition(1, &[1])]),
            [r#"topics of 7: t [["b"], []]"#]
        );

        let gone = RemoveTopicRecord { topic_id: TOPIC };
        assert_eq!(world.change(&[gone.into()]), ["topics of 8:"]);
    }

    #[test]
    fn group_settings_respect_the_brokers_bounds() {
        const GROUP: ConfigKind = ConfigKind::Group;
        const INTERVAL: &str = "group.consumer.assignment.interval.ms";
        let mut world = World::default();
        world.change(&[broker(1, None)]);

        let heartbeat = |value| config(GROUP, "g", "consumer.heartbeat.interval.ms", value);
        let share = config(GROUP, "other", "share.auto.offset.reset", Some("earliest"));
        assert_eq!(
            world.change(&[heartbeat(Some("1")), share]),
            [""; 0],
            "the least is what the broker has anyway"
        );

        let changed = world.change(&[heartbeat(Some("7000"))]);
        assert_eq!(changed, ["g: session 45000 heartbeat 7000 assignment 1000"]);

        let of_all = config(ConfigKind::Broker, "", INTERVAL, Some("300"));
        assert_eq!(
            world.change(&[of_all]),
            [
                "assignments every 300 ms",
                "g: session 45000 heartbeat 7000 assignment 300"
            ]
        );

        let everything = world.view.full_state(|group| group == "g");
        let everything: Vec<String> = everything.map(|command| shown(&command)).collect();
        assert_eq!(
            everything[1..],
            ["g: session 45000 heartbeat 7000 assignment 300"]
        );
        assert_eq!(world.view.full_state(|_| false).count(), 1);

        assert_eq!(world.change(&[heartbeat(None)]), ["g: as the broker"]);
    }
}
