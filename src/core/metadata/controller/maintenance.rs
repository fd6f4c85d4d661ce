//! Maintenance of nodes: prepares the cluster for a planned stop, such as a restart (decision 32).
//!
//! An operator announces the stop with a *directive*: the cluster-wide config
//! `ottla.balancer.maintenance.<node>`, whose value contains an expiry time. The directive is a
//! lock: the controller accepts it only if the cluster stays available without all nodes that have
//! one. The leaders move off these nodes, and return gradually after the directive has been deleted
//! or has expired. The order of the replicas does not change.
//!
//! A broker is *displaced* from the start of its maintenance until its leaders have returned.
//! `Controller::displaced` maps each such broker to the number of *passes*, that is calls of
//! `run_maintenance`, in which it was running again but still missing from an ISR.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_config::balancer::{Directive, Maintenance};

use super::configs::{AlterOptions, directive_record, is_node};
use super::{Controller, Draft, Election, Outcome, PartitionState, Problem, Rules, StopCheck};
use crate::image::{ConfigKind, ConfigResource, Image, Partition};
use crate::records::Record;

const DIRECTIVE_PREFIX: &str = "ottla.balancer.maintenance.";
/// Maximum number of leaders that return to a broker in one pass.
const RETURNED_PER_PASS_MAX: usize = 50;
/// After this many passes (10 minutes) in which a running broker is missing from an ISR, its
/// leaders are left to `auto.leader.rebalance.enable`. Otherwise one replica that never catches up
/// would prevent the return of all leaders of its broker.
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
    image
        .configs
        .with_prefix(&ConfigResource::cluster_default(), DIRECTIVE_PREFIX)
        .filter_map(|(name, value)| parse_directive(name, value))
}

/// Returns `None` if the config is not a maintenance directive.
fn parse_directive(name: &str, value: &str) -> Option<(i32, Option<Maintenance>)> {
    match Directive::parse(name)? {
        Directive::Maintenance(id) => Some((id, Maintenance::parse(value))),
        _ => None,
    }
}

/// Returns the directives that these records set.
fn directives_set_by(records: &[Record]) -> Vec<(i32, Option<Maintenance>)> {
    let mut directives = Vec::new();
    for record in records {
        let Record::Config(config) = record else {
            continue;
        };

        let is_cluster_default =
            config.resource_type == ConfigKind::Broker.code() && config.resource_name.is_empty();
        if is_cluster_default && let Some(value) = &config.value {
            directives.extend(parse_directive(&config.name, value));
        }
    }
    directives
}

/// Returns all partitions in the form that [`StopCheck`] needs.
fn partition_states<'a>(
    image: &'a Image,
    rules: &'a Rules,
) -> impl Iterator<Item = PartitionState<'a>> {
    image.topics.iter().flat_map(move |topic| {
        let min_isr = rules.for_topic(image, topic).min_isr;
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
    })
}

/// Returns those of `brokers` that are missing from an ISR.
///
/// Offline partitions do not count, because they have no leader to catch up with. Neither do
/// replicas that a reassignment is still adding.
fn lagging_brokers(image: &Image, brokers: &BTreeSet<i32>) -> BTreeSet<i32> {
    let online_partitions = image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
        .filter(|partition| partition.has_leader());

    let mut lagging = BTreeSet::new();
    for partition in online_partitions {
        if lagging.len() == brokers.len() {
            break;
        }
        for id in &partition.replicas {
            let is_behind = !partition.isr.contains(id) && !partition.adding.contains(id);
            if is_behind && brokers.contains(id) {
                lagging.insert(*id);
            }
        }
    }
    lagging
}

impl Controller {
    /// Returns POLICY_VIOLATION if the config records begin or renew the maintenance of nodes that
    /// cannot be stopped now.
    pub(super) fn check_maintenance(
        &self,
        image: &Image,
        records: &[Record],
        options: &AlterOptions,
    ) -> Result<(), Problem> {
        // Partitions may become unavailable only if every directive of the request allows it.
        let mut allows_unavailable = true;
        let mut stopping = Vec::new();
        for (id, value) in directives_set_by(records) {
            let maintenance = self.check_directive(image, id, value, options.now_ms)?;
            allows_unavailable &= maintenance.allows_unavailable;
            stopping.push(id);
        }
        if stopping.is_empty() {
            return Ok(());
        }

        // The records may also end the maintenance of other nodes or change `min.insync.replicas`,
        // so check the image that results from them.
        let mut draft = Draft::new(image);
        draft.extend(records.to_vec())?;
        let after = &draft.image;

        let is_inactive = |id: &i32| after.active_broker(*id).is_none();
        let check = StopCheck {
            stopping,
            in_maintenance: nodes(after).collect(),
            fenced: after.brokers.keys().copied().filter(is_inactive).collect(),
            allows_unavailable,
        };
        self.run_stop_check(after, &check, options)
    }

    /// Runs `check` for all partitions and the quorum. An obstacle becomes POLICY_VIOLATION.
    fn run_stop_check(
        &self,
        image: &Image,
        check: &StopCheck,
        options: &AlterOptions,
    ) -> Result<(), Problem> {
        let rules = self.rules(image);

        // An in-sync replica cannot replace a stopping one if, for example, its disk is full. The
        // metadata does not show such impairments; the controller knows them from heartbeats and
        // refused connections.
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

        let partitions = partition_states(image, &rules);
        check
            .run(partitions, &impairment, &options.voters)
            .map_err(|obstacle| Problem::new(ErrorCode::PolicyViolation, obstacle.reason))
    }

    /// Checks that a directive names a node of the cluster and ends in the future.
    fn check_directive(
        &self,
        image: &Image,
        id: i32,
        value: Option<Maintenance>,
        now_ms: i64,
    ) -> Result<Maintenance, Problem> {
        if !is_node(image, &self.config, id) {
            let message = format!("The cluster has no node {id}.");
            return Err(Problem::new(ErrorCode::BrokerIdNotRegistered, message));
        }

        match value {
            Some(maintenance) if maintenance.expiry_ms > now_ms => Ok(maintenance),
            _ => {
                let message = format!(
                    "The maintenance of node {id} must end after the controller's time, {now_ms}."
                );
                Err(Problem::new(ErrorCode::InvalidConfig, message))
            }
        }
    }

    /// If the records set maintenance directives, adds the records that move the leaders off these
    /// nodes.
    pub(super) fn begin_maintenance(&mut self, image: &Image, records: &mut Vec<Record>) {
        let begun = directives_set_by(records);
        if begun.is_empty() {
            return;
        }
        // These nodes have not waited for any pass yet.
        self.displaced.extend(begun.iter().map(|(id, _)| (*id, 0)));

        // The caller rejects records that contradict the image.
        let mut draft = Draft::new(image);
        if draft.extend(records.clone()).is_ok() {
            records.extend(self.move_leaders_away(&draft.image));
        }
    }

    /// Deletes expired directives, and moves leaders off the nodes in maintenance. After a
    /// maintenance, completes the reassignments that have waited for it, and returns some leaders.
    /// Call it once per second. The response lists the nodes whose directive has expired.
    pub fn run_maintenance(&mut self, image: &Image, now_ms: i64) -> Outcome<Vec<i32>> {
        // A directive with an invalid value expires at once.
        let expired: Vec<i32> = directives(image)
            .filter(|(_, value)| value.is_none_or(|value| value.expiry_ms <= now_ms))
            .map(|(id, _)| id)
            .collect();
        let records = self.next_maintenance_step(image, &expired);
        Outcome::new(records, expired)
    }

    /// Returns the records of the first step that has anything to do. A pass takes only one step,
    /// because all its records are built from the same image, and a partition must not get two.
    fn next_maintenance_step(&mut self, image: &Image, expired: &[i32]) -> Vec<Record> {
        if !expired.is_empty() {
            let delete = |id: &i32| directive_record(&Directive::Maintenance(*id), None);
            return expired.iter().map(delete).collect();
        }

        let leader_moves = self.move_leaders_away(image);
        if !leader_moves.is_empty() {
            return leader_moves;
        }

        let has_maintenance_ended = self.nodes_after_maintenance(image).next().is_some();
        if has_maintenance_ended {
            let delayed_changes = self.delayed_changes(image);
            if !delayed_changes.is_empty() {
                return delayed_changes;
            }
        }

        self.return_leaders(image)
    }

    /// Returns the nodes whose maintenance has ended, but whose leaders have not returned yet.
    fn nodes_after_maintenance(&self, image: &Image) -> impl Iterator<Item = i32> {
        self.displaced
            .keys()
            .copied()
            .filter(|id| !is_in_maintenance(image, *id))
    }

    /// Elects another in-sync replica wherever the leader is in maintenance. The ISR stays the
    /// same.
    fn move_leaders_away(&self, image: &Image) -> Vec<Record> {
        let mut records = Vec::new();
        for id in nodes(image) {
            let is_led = |partition: &Partition| partition.leader == id;
            let moves = self.changes_on_broker(image, id, is_led, |change| change.replace_leader());
            records.extend(moves);
        }
        records
    }

    /// Returns the next elections of preferred leaders on brokers whose maintenance has ended, and
    /// that are in all their ISRs. The others wait for a later pass.
    fn return_leaders(&mut self, image: &Image) -> Vec<Record> {
        // A suspected broker has refused a connection since its last heartbeat.
        let is_running = |id: &i32| image.active_broker(*id).is_some() && !self.is_suspected(*id);
        let running: BTreeSet<i32> = self
            .nodes_after_maintenance(image)
            .filter(is_running)
            .collect();

        let lagging = lagging_brokers(image, &running);
        for id in &lagging {
            let waiting_passes = self.displaced.entry(*id).or_default();
            *waiting_passes += 1;
        }

        // Stop waiting for nodes that are not registered brokers, or that do not catch up.
        self.displaced.retain(|id, waiting_passes| {
            image.brokers.contains_key(id) && *waiting_passes < WAITING_PASSES_MAX
        });

        let recovered = running.difference(&lagging).copied();
        self.elect_recovered(image, recovered)
    }

    /// Elects each `recovered` broker in up to `RETURNED_PER_PASS_MAX` of the partitions that
    /// prefer it. A broker is no longer displaced when all its leaders have returned.
    fn elect_recovered(
        &mut self,
        image: &Image,
        recovered: impl Iterator<Item = i32>,
    ) -> Vec<Record> {
        let mut returned_counts: BTreeMap<i32, usize> = recovered.map(|id| (id, 0)).collect();
        if returned_counts.is_empty() {
            return Vec::new();
        }

        let rules = self.rules(image);
        let mut records = Vec::new();
        for topic in image.topics.iter() {
            for (index, partition) in &topic.partitions {
                let preferred = partition.preferred_leader();
                let Some(returned) = returned_counts.get_mut(&preferred) else {
                    continue;
                };
                let can_return =
                    partition.leader != preferred && partition.isr.contains(&preferred);
                if !can_return || *returned >= RETURNED_PER_PASS_MAX {
                    continue;
                }

                let rules = rules.for_topic(image, topic);
                let mut change = rules.change(image, topic, *index, partition);
                change.election = Election::Preferred;
                if let Some(record) = change.build()
                    && record.leader == preferred
                {
                    records.push(record.into());
                    *returned += 1;
                }
            }
        }

        // A broker below the limit has no more leaders that can return.
        for (id, returned) in returned_counts {
            if returned < RETURNED_PER_PASS_MAX {
                self.displaced.remove(&id);
            }
        }
        records
    }
}

#[cfg(test)]
mod tests {
    //! Tests of maintenance, and of the controller's other rules for the balancer.

    use ottla_base::{TopicPartition, Uuid};
    use ottla_config::alter::{Change, Op};

    use super::*;
    use crate::controller::configs::config_record;
    use crate::controller::tests::{config, elr_cluster, image_of, topic};
    use crate::controller::{CreateTopic, ElectionKind, Reassignment, Voters, unlimited};
    use crate::delta::Delta;
    use crate::records::{PartitionChangeRecord, PartitionRecord, TopicRecord};

    const BROKERS: [(i32, bool); 4] = [(1, false), (2, false), (3, false), (4, false)];
    const UNTIL_100: &str = "100";
    const UNAVAILABLE: &str = "100,allow-unavailable";

    /// Four brokers with `min.insync.replicas=2`, at the time 0.
    struct Cluster {
        controller: Controller,
        image: Image,
        options: AlterOptions,
    }

    impl Cluster {
        fn new() -> Self {
            Self::of(elr_cluster(&BROKERS))
        }

        fn of(image: Image) -> Self {
            let mut controller = Controller::new(config(), 1);
            controller.activate(&image, 0);
            let options = AlterOptions {
                may_change_balancer: true,
                ..AlterOptions::default()
            };

            let mut cluster = Self {
                controller,
                image,
                options,
            };
            cluster.store(
                &ConfigResource::cluster_default(),
                "min.insync.replicas",
                "2",
            );
            cluster
        }

        fn apply(&mut self, records: Vec<Record>) -> Delta {
            let mut delta = Delta::default();
            for record in records {
                self.image
                    .apply(&record, self.image.offset + 1, &mut delta)
                    .unwrap();
            }
            delta
        }

        /// Writes a config without validation, as Apache Kafka's controller does.
        fn store(&mut self, resource: &ConfigResource, name: &str, value: &str) -> Delta {
            self.apply(vec![config_record(
                resource,
                name.to_owned(),
                Some(value.to_owned()),
            )])
        }

        /// The first member of the ISR is the leader.
        fn create(&mut self, name: &str, partitions: i32, replicas: &[i32], isr: &[i32]) {
            let topic_id = Uuid::from_u128(1000 + self.image.topics.len() as u128);
            let partitions = (0..partitions).map(|partition_id| PartitionRecord {
                partition_id,
                topic_id,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                leader: isr[0],
                ..PartitionRecord::default()
            });

            let name = name.to_owned();
            self.apply(vec![TopicRecord { name, topic_id }.into()]);
            self.apply(partitions.map(Record::from).collect());
        }

        fn set_isr(&mut self, name: &str, isr: &[i32]) {
            let change = PartitionChangeRecord {
                topic_id: self.image.topics.by_name(name).unwrap().id,
                partition_id: 0,
                isr: Some(isr.to_vec()),
                ..PartitionChangeRecord::default()
            };
            self.apply(vec![change.into()]);
        }

        fn fence(&mut self, id: i32) {
            let outcome = self.controller.fence(&self.image, &self.image.brokers[&id]);
            self.apply(outcome.unwrap().records);
        }

        /// Sets or deletes the directives of these nodes in one request.
        fn alter(&mut self, nodes: &[i32], value: Option<&str>) -> Result<(), Problem> {
            let change = |id: &i32| Change {
                key: Directive::Maintenance(*id).to_string(),
                op: if value.is_some() { Op::Set } else { Op::Delete },
                value: value.map(str::to_owned),
            };
            let resources = [(
                ConfigResource::cluster_default(),
                nodes.iter().map(change).collect(),
            )];

            let mut outcome =
                self.controller
                    .incremental_alter_configs(&self.image, &resources, &self.options);
            self.apply(outcome.records);
            outcome.response.pop().unwrap().1
        }

        fn begin(&mut self, nodes: &[i32]) {
            self.alter(nodes, Some(UNTIL_100)).unwrap();
        }

        #[track_caller]
        fn refusal(&mut self, nodes: &[i32], value: &str) -> String {
            let before = self.image.offset;
            let problem = self.alter(nodes, Some(value)).unwrap_err();
            assert_eq!(
                (problem.code, self.image.offset),
                (ErrorCode::PolicyViolation, before)
            );
            problem.message
        }

        /// Runs one pass. Returns the nodes whose directive has expired.
        fn pass(&mut self, now_ms: i64) -> Vec<i32> {
            let outcome = self.controller.run_maintenance(&self.image, now_ms);
            self.apply(outcome.records);
            outcome.response
        }

        fn leader(&self, name: &str) -> i32 {
            self.image.partition(name, 0).unwrap().leader
        }

        fn led_by(&self, id: i32) -> usize {
            let partitions = self
                .image
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.values());
            partitions
                .filter(|partition| partition.leader == id)
                .count()
        }

        fn configs(&self, resource: &ConfigResource) -> Vec<String> {
            let configs = self.image.configs.get(resource).iter();
            configs
                .map(|(name, value)| format!("{name}={value}"))
                .collect()
        }
    }

    #[test]
    fn of_two_nodes_that_share_a_partition_only_one_gets_the_lock() {
        let mut cluster = Cluster::new();
        cluster.create("t", 12, &[1, 2, 3], &[1, 2, 3]);

        let message = cluster.refusal(&[1, 2], UNTIL_100);
        assert!(message.starts_with("12 partitions would have fewer"));

        cluster.begin(&[1, 4]);
        for value in [UNTIL_100, UNAVAILABLE] {
            let message = cluster.refusal(&[2], value);
            assert!(
                message.ends_with("t-9 and 2 more; already in maintenance: 1,4"),
                "{message}"
            );
        }

        cluster.alter(&[1], None).unwrap();
        cluster.begin(&[2]);
    }

    #[test]
    fn a_renewal_is_checked_again_but_a_repeated_request_is_not() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2, 3]);
        cluster.begin(&[1]);
        cluster.fence(3);
        cluster.begin(&[1]);
        cluster.refusal(&[1], "101");
    }

    #[test]
    fn a_broker_that_is_out_of_sync_or_fenced_can_be_stopped() {
        let mut cluster = Cluster::of(image_of(&BROKERS, &[("metadata.version", 30)]));
        cluster.create("t", 1, &[1, 2, 3], &[1, 2]);
        cluster.create("offline", 1, &[4], &[4]);
        cluster.fence(4);
        assert_eq!(cluster.image.partition("offline", 0).unwrap().isr, [4]);

        cluster.refusal(&[2], UNTIL_100);
        cluster.begin(&[3, 4]);
    }

    #[test]
    fn a_running_member_of_the_elr_is_needed() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2]);
        let leave = cluster.controller.leave_isrs(&cluster.image, 2);
        cluster.apply(leave);
        assert_eq!(cluster.image.partition("t", 0).unwrap().elr, [2]);

        cluster.refusal(&[2], UNTIL_100);
        cluster.begin(&[3]);
        cluster.fence(2);
        cluster.begin(&[2]);
    }

    #[test]
    fn a_suspected_broker_does_not_count_as_in_sync() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2, 3]);
        cluster
            .controller
            .sessions
            .get_mut(&3)
            .unwrap()
            .is_suspected = true;
        cluster.refusal(&[1], UNTIL_100);
    }

    #[test]
    fn partitions_without_a_spare_replica_need_the_option_and_lose_one_replica_at_a_time() {
        let mut cluster = Cluster::new();
        cluster.create("single", 1, &[1], &[1]);
        cluster.create("pair", 1, &[1, 2], &[1, 2]);

        let message = cluster.refusal(&[1], UNTIL_100);
        assert!(
            message.starts_with("2 partitions would become unavailable"),
            "{message}"
        );

        cluster.alter(&[1], Some(UNAVAILABLE)).unwrap();
        assert_eq!((cluster.leader("single"), cluster.leader("pair")), (1, 2));
        cluster.refusal(&[2], UNAVAILABLE);
    }

    #[test]
    fn the_quorum_keeps_a_caught_up_majority() {
        let mut cluster = Cluster::new();
        let voters = |all: &[i32], caught_up: &[i32]| Voters {
            all: all.to_vec(),
            caught_up: caught_up.to_vec(),
        };

        cluster.options.voters = voters(&[1, 2, 3], &[1, 2]);
        let message = cluster.refusal(&[1], UNAVAILABLE);
        assert!(message.ends_with("of the voters 1,2,3, caught up: 1,2"));
        cluster.begin(&[3, 4]);

        cluster.options.voters = voters(&[1, 2, 3], &[1, 2, 3]);
        cluster.refusal(&[1], UNTIL_100);

        cluster.options.voters = voters(&[1], &[1]);
        let message = cluster.refusal(&[1], UNTIL_100);
        assert!(message.contains("fewer than 3 voters"));
        cluster.alter(&[1], Some(UNAVAILABLE)).unwrap();
    }

    #[test]
    fn unknown_nodes_and_past_times_are_rejected_and_a_dry_run_changes_nothing() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2, 3]);

        let mut code = |id, value| cluster.alter(&[id], Some(value)).unwrap_err().code;
        assert_eq!(code(7, UNTIL_100), ErrorCode::BrokerIdNotRegistered);
        assert_eq!(code(1, "0"), ErrorCode::InvalidConfig);

        cluster.options.validate_only = true;
        cluster.begin(&[1]);
        assert_eq!((cluster.leader("t"), nodes(&cluster.image).count()), (1, 0));
    }

    #[test]
    fn a_broker_in_maintenance_is_the_last_choice() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2, 3]);
        cluster.begin(&[1]);

        let partition = cluster.image.partition("t", 0).unwrap();
        assert_eq!(partition.leader, 2);
        assert_eq!(partition.replicas, [1, 2, 3]);
        assert_eq!(partition.isr, [1, 2, 3]);

        assert_eq!(
            cluster.controller.balance_leaders(&cluster.image).records,
            []
        );
        let election =
            cluster
                .controller
                .elect_leaders(&cluster.image, ElectionKind::Preferred, None);
        assert_eq!(
            election.response[0].1.as_ref().unwrap_err().code,
            ErrorCode::PreferredLeaderNotAvailable
        );

        let new = CreateTopic {
            assignments: vec![(0, vec![1, 4])],
            replication_factor: -1,
            ..topic("new", -1)
        };
        let created =
            cluster
                .controller
                .create_topics(&cluster.image, &[new], false, &mut unlimited);
        cluster.apply(created.records);
        assert_eq!(cluster.leader("new"), 4);

        cluster.fence(2);
        assert_eq!(cluster.leader("t"), 3);
        cluster.fence(3);
        cluster.pass(0);
        assert_eq!(cluster.leader("t"), 1);
    }

    #[test]
    fn a_leader_moves_away_as_soon_as_another_replica_is_in_sync() {
        let mut cluster = Cluster::new();
        cluster.begin(&[1]);
        cluster.create("t", 1, &[1, 2, 3], &[1]);
        cluster.pass(0);
        assert_eq!(cluster.leader("t"), 1);

        cluster.set_isr("t", &[1, 3]);
        cluster.pass(0);
        assert_eq!(cluster.leader("t"), 3);
    }

    #[test]
    fn leaders_return_gradually_when_the_broker_is_in_all_isrs() {
        let mut cluster = Cluster::new();
        cluster.create("t", 120, &[1, 2, 3], &[1, 2, 3]);
        cluster.create("behind", 1, &[2, 3, 1], &[2, 3]);
        cluster.begin(&[1]);

        // A new active controller continues.
        cluster.controller = Controller::new(config(), 2);
        cluster.controller.activate(&cluster.image, 0);
        assert!(cluster.pass(99).is_empty());
        assert_eq!(cluster.pass(100), [1]);

        cluster.pass(101);
        assert_eq!(
            cluster.controller.balance_leaders(&cluster.image).records,
            []
        );
        assert_eq!((cluster.led_by(1), nodes(&cluster.image).count()), (0, 0));

        cluster.set_isr("behind", &[2, 3, 1]);
        for expected in [50, 100, 120] {
            cluster.pass(102);
            assert_eq!(cluster.led_by(1), expected);
        }
        assert!(cluster.controller.displaced.is_empty());
    }

    #[test]
    fn a_replica_that_never_catches_up_does_not_keep_all_leaders_away() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2, 3], &[1, 2, 3]);
        cluster.create("behind", 1, &[2, 3, 1], &[2, 3]);
        cluster.begin(&[1]);
        cluster.alter(&[1], None).unwrap();

        for _ in 0..WAITING_PASSES_MAX {
            assert_eq!(
                cluster.controller.balance_leaders(&cluster.image).records,
                []
            );
            cluster.pass(0);
        }

        let balanced = cluster.controller.balance_leaders(&cluster.image);
        assert_eq!(balanced.records.len(), 1);
    }

    #[test]
    fn an_invalid_directive_expires_at_once() {
        let mut cluster = Cluster::new();
        cluster.store(
            &ConfigResource::cluster_default(),
            &Directive::Maintenance(1).to_string(),
            "soon",
        );
        assert_eq!(cluster.pass(0), [1]);
    }

    #[test]
    fn keys_of_the_balancer_reconfigure_nothing_and_need_the_permission() {
        let mut cluster = Cluster::new();
        let all = ConfigResource::cluster_default();
        let paused = Directive::Paused.to_string();
        let delta = cluster.store(&all, &paused, "true");
        assert!(delta.is_empty());

        cluster.store(&all, "unclean.leader.election.enable", "true");
        let effective = cluster.controller.effective(&cluster.image);
        assert_eq!(ottla_config::describe::cluster_default(&effective).len(), 2);

        cluster.options.may_change_balancer = false;
        let refused = cluster.alter(&[1], Some(UNTIL_100)).unwrap_err();
        assert_eq!(refused.code, ErrorCode::ClusterAuthorizationFailed);
    }

    #[test]
    fn the_old_alter_configs_request_changes_no_key_of_the_balancer() {
        let mut cluster = Cluster::new();
        let all = ConfigResource::cluster_default();
        let broker = ConfigResource::broker(1);
        cluster.begin(&[1]);
        cluster.store(&all, "ottla.balancer.auto", "disks");
        cluster.store(&all, "log.retention.ms", "7");
        cluster.store(&broker, "ottla.balancer.owns.cordon.2a", "true");

        let stale_copy = [
            ("min.insync.replicas", "2"),
            ("ottla.balancer.auto", "load"),
            ("ottla.balancer.drain.3", "true"),
            ("ottla.balancer.maintenance.2", "0"),
        ];
        let stale_copy = stale_copy.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let resources = [
            (all.clone(), stale_copy.into()),
            (broker.clone(), BTreeMap::new()),
        ];
        let outcome =
            cluster
                .controller
                .alter_configs(&cluster.image, &resources, &AlterOptions::default());
        assert!(outcome.response.iter().all(|(_, result)| result.is_ok()));
        cluster.apply(outcome.records);

        let kept = [
            "min.insync.replicas=2",
            "ottla.balancer.auto=disks",
            "ottla.balancer.maintenance.1=100",
        ];
        assert_eq!(cluster.configs(&all), kept);
        assert_eq!(
            cluster.configs(&broker),
            ["ottla.balancer.owns.cordon.2a=true"]
        );
    }

    #[test]
    fn new_partitions_avoid_draining_brokers_without_cordoning() {
        let mut cluster = Cluster::of(image_of(&BROKERS, &[("metadata.version", 29)]));
        let version = cluster.image.features.metadata_version();
        assert!(!version.has_cordoned_dirs());
        cluster.store(
            &ConfigResource::cluster_default(),
            &Directive::Drain(2).to_string(),
            "true",
        );

        let mut place = |factor| cluster.controller.place(&cluster.image, 8, factor);
        assert!(!place(3).unwrap().concat().contains(&2));
        let message = place(4).unwrap_err().message;
        assert!(message.ends_with("Broker 2 is being decommissioned."));
    }

    #[test]
    fn the_unregistration_deletes_only_the_configs_that_the_balancer_owns() {
        const LEADER: &str = "leader.replication.throttled.rate";
        const FOLLOWER: &str = "follower.replication.throttled.rate";
        let mut cluster = Cluster::new();

        // The balancer has set both rates to 5, and has cordoned the `owned` directories. An
        // operator has since changed the follower rate to 6, so that rate must stay.
        for (id, cordoned, owned, remaining) in [
            (1, "*", "*", None),
            (2, "/a, /b", "/a", Some("cordoned.log.dirs=/b")),
        ] {
            let broker = ConfigResource::broker(id);
            let rates = [LEADER, FOLLOWER].map(|key| Directive::OwnsRate(key.to_owned(), 5));
            for directive in rates
                .into_iter()
                .chain([Directive::OwnsCordon(owned.to_owned())])
            {
                cluster.store(&broker, &directive.to_string(), "true");
            }
            for (name, value) in [
                (LEADER, "5"),
                (FOLLOWER, "6"),
                ("cordoned.log.dirs", cordoned),
            ] {
                cluster.store(&broker, name, value);
            }

            let outcome = cluster.controller.unregister_broker(&cluster.image, id, 0);
            cluster.apply(outcome.unwrap().records);

            let expected = remaining
                .map(str::to_owned)
                .into_iter()
                .chain([format!("{FOLLOWER}=6")]);
            assert_eq!(cluster.configs(&broker), expected.collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_reassignment_with_expected_replicas_is_a_compare_and_set() {
        let mut cluster = Cluster::new();
        cluster.create("t", 1, &[1, 2], &[1, 2]);
        let mut reassign = |expected: &[i32], target: Option<&[i32]>| {
            let request = Reassignment {
                partition: TopicPartition::new("t", 0),
                replicas: target.map(<[i32]>::to_vec),
                expected: Some(expected.to_vec()),
            };
            let mut outcome =
                cluster
                    .controller
                    .alter_reassignments(&cluster.image, &[request], true);
            cluster.apply(outcome.records);
            let (_, result) = outcome.response.pop().unwrap();
            result.map_err(|problem| problem.code)
        };

        assert_eq!(
            reassign(&[2, 1], Some(&[1, 3])),
            Err(ErrorCode::InvalidUpdateVersion)
        );
        assert_eq!(reassign(&[1, 2], Some(&[1, 3])), Ok(()));
        assert_eq!(
            reassign(&[1, 3, 2], Some(&[1, 4])),
            Err(ErrorCode::ReassignmentInProgress)
        );
        assert_eq!(
            reassign(&[1, 2], None),
            Err(ErrorCode::InvalidUpdateVersion)
        );
        assert_eq!(reassign(&[1, 3, 2], None), Ok(()));
    }

    #[test]
    fn the_passes_of_the_leader_balancer_continue_and_then_start_again() {
        let mut cluster = Cluster::new();
        let mut pass = |new_topic, partitions| {
            cluster.create(new_topic, partitions, &[1, 2], &[2, 1]);
            let outcome = cluster.controller.balance_leaders(&cluster.image);
            let result = (outcome.records.len(), outcome.response);
            cluster.apply(outcome.records);
            result
        };

        assert_eq!(pass("b", 1500), (1000, true));
        assert_eq!(pass("a", 7), (500, false));
        assert_eq!(pass("c", 1), (8, false));
    }
}
