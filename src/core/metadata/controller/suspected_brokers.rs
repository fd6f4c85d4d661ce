//! Failover before the session of a broker expires, because the broker refuses connections
//! (decision 13).
//!
//! Such a broker is called *suspected*. Its process has probably ended, but a proxy or a firewall
//! causes the same symptom. The controller therefore only makes changes that do no harm if the
//! broker is still running. All others wait for the session timeout.

use super::brokers::{State, check_epoch};
use super::{Controller, Draft, Election, Impairment, Outcome, PartitionChange, Problem};
use crate::image::{Image, Partition};

/// Result of [`Controller::suspect_broker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// The broker is already fenced, or runs in the process of the controller.
    NotNeeded,
    /// The broker has left the ISRs that are large enough without it. It stays unfenced, because
    /// some partitions need it, or because it is the last active broker.
    Partial,
    /// The broker has left all ISRs and is fenced.
    Complete,
}

impl Controller {
    /// Removes a broker that refuses connections from each ISR that keeps `min.insync.replicas`
    /// other members, and fences it if no partition needs it afterwards. The broker is suspected
    /// until its next heartbeat.
    ///
    /// Topics that allow unclean elections keep their ISRs. Otherwise, the smaller ISR could
    /// acknowledge records without this broker, then fail, and an unclean election of this broker
    /// would lose these records. Apache Kafka would not have acknowledged them before the session
    /// expired.
    pub fn suspect_broker(
        &mut self,
        image: &Image,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<Outcome<Failover>, Problem> {
        let broker = check_epoch(image, broker_id, broker_epoch)?;
        // A broker in the controller's own process cannot have ended.
        if broker.fenced || Some(broker_id) == self.local_broker() {
            return Ok(Outcome::nothing(Failover::NotNeeded));
        }

        if let Some(session) = self.sessions.get_mut(&broker_id) {
            session.is_suspected = true;
        }

        let is_in_sync =
            |partition: &Partition| partition.has_leader() && partition.isr.contains(&broker_id);
        let records = self.changes_on_broker(image, broker_id, is_in_sync, |change| {
            if self.can_spare(image, change, broker_id) {
                change.remove_from_isr(broker_id);
            }
        });
        let mut draft = Draft::new(image);
        draft.extend(records)?;

        // Fencing would harm a running broker's partitions if it is the last active broker, or if
        // some of them may still need it as their leader.
        let has_successor = image
            .brokers
            .keys()
            .any(|id| self.can_take_over(image, *id, broker_id));
        if !has_successor || is_eligible_leader(&draft.image, broker_id) {
            return Ok(draft.into_outcome(Failover::Partial));
        }

        self.change_state(&mut draft, broker, State::Fenced)?;
        self.sessions.remove(&broker_id);
        Ok(draft.into_outcome(Failover::Complete))
    }

    /// Returns whether the suspected broker can leave the ISR of a partition without harm.
    fn can_spare(&self, image: &Image, change: &PartitionChange<'_>, suspect_id: i32) -> bool {
        // The topic allows unclean elections, which could lose the records that a smaller ISR
        // acknowledges.
        if change.election == Election::Unclean {
            return false;
        }

        // A replica with a fault, such as a full disk or a damaged log, is in the ISR but fails
        // reads or writes. At least one other replica must remain, as the leader.
        let has_fault = |id: i32| change.impairment(id).is_some_and(Impairment::is_fault);
        let others = change
            .isr
            .iter()
            .filter(|id| self.can_take_over(image, **id, suspect_id) && !has_fault(**id));
        others.count() >= change.min_isr.max(1)
    }

    /// Returns whether broker `id` can replace the suspected broker.
    fn can_take_over(&self, image: &Image, id: i32, suspect_id: i32) -> bool {
        id != suspect_id && image.active_broker(id).is_some() && !self.is_suspected(id)
    }

    /// Returns whether the broker has refused a connection since its last heartbeat.
    pub(super) fn is_suspected(&self, broker_id: i32) -> bool {
        let session = self.sessions.get(&broker_id);
        session.is_some_and(|session| session.is_suspected)
    }
}

/// Returns whether the broker is in an ISR or an ELR. A fenced member of an ELR cannot be elected,
/// so the failure of the leader would leave the partition offline or cause an unclean election.
fn is_eligible_leader(image: &Image, broker_id: i32) -> bool {
    let is_eligible = |partition: &Partition| {
        partition.isr.contains(&broker_id) || partition.elr.contains(&broker_id)
    };
    image
        .topics
        .partitions_on(broker_id)
        .any(|partition| is_eligible(partition))
}

#[cfg(test)]
mod tests {
    use ottla_base::{ErrorCode, TopicPartition, Uuid};

    use super::*;
    use crate::controller::tests::{cluster, config, elr_cluster};
    use crate::controller::{AlterPartition, ElectionKind, Heartbeat, IsrMember, RegisterBroker};
    use crate::delta::Delta;
    use crate::image::{ConfigKind, FeatureRange};
    use crate::records::{ConfigRecord, PartitionRecord, Record, TopicRecord};

    /// The id of each broker, and whether it is fenced.
    const BROKERS: [(i32, bool); 3] = [(1, false), (2, false), (3, false)];

    /// Three brokers, and topics with one partition.
    struct Cluster {
        controller: Controller,
        image: Image,
    }

    /// A topic with one partition. The first member of the ISR is the leader.
    struct TestTopic {
        name: &'static str,
        replicas: &'static [i32],
        isr: &'static [i32],
        elr: &'static [i32],
        min_isr: usize,
        allows_unclean_election: bool,
    }

    /// Returns a topic whose replicas are all in sync, with `min.insync.replicas` 1.
    fn topic(name: &'static str, replicas: &'static [i32]) -> TestTopic {
        TestTopic {
            name,
            replicas,
            isr: replicas,
            elr: &[],
            min_isr: 1,
            allows_unclean_election: false,
        }
    }

    impl TestTopic {
        fn with_isr(self, isr: &'static [i32]) -> Self {
            Self { isr, ..self }
        }

        fn with_elr(self, elr: &'static [i32]) -> Self {
            Self { elr, ..self }
        }

        fn with_min_isr(self, min_isr: usize) -> Self {
            Self { min_isr, ..self }
        }

        fn with_unclean_election(self) -> Self {
            Self {
                allows_unclean_election: true,
                ..self
            }
        }
    }

    impl Cluster {
        fn new(image: Image) -> Self {
            let mut controller = Controller::new(config(), 1);
            controller.activate(&image, 0);
            Self { controller, image }
        }

        fn apply(&mut self, records: Vec<Record>) {
            for record in records {
                let offset = self.image.offset + 1;
                self.image
                    .apply(&record, offset, &mut Delta::default())
                    .unwrap();
            }
        }

        fn create(&mut self, topic: TestTopic) -> Uuid {
            let TestTopic {
                name,
                replicas,
                isr,
                elr,
                min_isr,
                allows_unclean_election,
            } = topic;
            let topic_id = Uuid::from_u128(1000 + self.image.topics.len() as u128);
            let setting = |key: &str, value: String| ConfigRecord {
                resource_type: ConfigKind::Topic as i8,
                resource_name: name.to_owned(),
                name: key.to_owned(),
                value: Some(value),
            };
            let partition = PartitionRecord {
                partition_id: 0,
                topic_id,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                leader: isr[0],
                eligible_leader_replicas: Some(elr.to_vec()),
                ..PartitionRecord::default()
            };

            self.apply(vec![
                TopicRecord {
                    name: name.to_owned(),
                    topic_id,
                }
                .into(),
                partition.into(),
                setting("min.insync.replicas", min_isr.to_string()).into(),
                setting(
                    "unclean.leader.election.enable",
                    allows_unclean_election.to_string(),
                )
                .into(),
            ]);
            topic_id
        }

        fn suspect(&mut self, id: i32) -> Failover {
            let epoch = self.image.brokers[&id].epoch;
            let outcome = self
                .controller
                .suspect_broker(&self.image, id, epoch)
                .unwrap();
            self.apply(outcome.records);
            outcome.response
        }

        fn fence(&mut self, id: i32) {
            let outcome = self.controller.fence(&self.image, &self.image.brokers[&id]);
            self.apply(outcome.unwrap().records);
        }

        fn heartbeat(&mut self, broker_id: i32) {
            let heartbeat = Heartbeat {
                broker_id,
                broker_epoch: self.image.brokers[&broker_id].epoch,
                ..Heartbeat::default()
            };
            let outcome = self.controller.heartbeat(&self.image, &heartbeat, 1);
            self.apply(outcome.unwrap().records);
        }

        fn elect(&mut self, name: &str, kind: ElectionKind) -> Result<(), ErrorCode> {
            let partitions = [TopicPartition::new(name, 0)];
            let mut outcome = self
                .controller
                .elect_leaders(&self.image, kind, Some(&partitions));
            self.apply(outcome.records);
            outcome.response.remove(0).1.map_err(|problem| problem.code)
        }

        fn partition(&self, name: &str) -> &Partition {
            &self.image.topics.by_name(name).unwrap().partitions[&0]
        }

        /// Returns the leader and the ISR.
        fn state(&self, name: &str) -> (i32, &[i32]) {
            (self.partition(name).leader, &self.partition(name).isr)
        }
    }

    #[test]
    fn only_partitions_that_keep_their_minimum_isr_move() {
        for image in [cluster(&BROKERS), elr_cluster(&BROKERS)] {
            let mut cluster = Cluster::new(image);
            cluster.create(topic("replicated", &[1, 2, 3]).with_min_isr(2));
            cluster.create(topic("single", &[1]));
            cluster.create(topic("lagging", &[1, 2]).with_isr(&[1]));
            cluster.create(topic("led", &[1, 2]).with_min_isr(2));
            cluster.create(topic("followed", &[2, 1]).with_min_isr(2));
            cluster.create(topic("unclean", &[1, 2, 3]).with_unclean_election());

            assert_eq!(cluster.suspect(1), Failover::Partial);
            assert_eq!(cluster.state("unclean"), (1, &[1, 2, 3][..]));
            assert_eq!(cluster.state("replicated"), (2, &[2, 3][..]));
            assert_eq!(cluster.state("single"), (1, &[1][..]));
            assert_eq!(cluster.state("lagging"), (1, &[1][..]));
            assert_eq!(cluster.state("led"), (1, &[1, 2][..]));
            assert_eq!(cluster.state("followed"), (2, &[2, 1][..]));
            assert!(!cluster.image.brokers[&1].fenced);

            // The broker is fenced when its session expires.
            let expired = cluster
                .controller
                .fence_stale(&cluster.image, 9_000)
                .unwrap();
            assert_eq!(expired.response, Some(1));
        }
    }

    #[test]
    fn brokers_behind_one_proxy_leave_an_isr_only_down_to_its_minimum() {
        let mut cluster = Cluster::new(elr_cluster(&BROKERS));
        cluster.create(topic("three", &[1, 2, 3]).with_min_isr(2));
        cluster.create(topic("two", &[1, 2]));

        assert_eq!(cluster.suspect(1), Failover::Complete);
        assert!(cluster.image.brokers[&1].fenced);
        assert_eq!(cluster.suspect(1), Failover::NotNeeded);

        assert_eq!(cluster.suspect(2), Failover::Partial);
        assert_eq!(cluster.suspect(3), Failover::Partial);
        assert_eq!(cluster.state("three"), (2, &[2, 3][..]));
        assert_eq!(cluster.state("two"), (2, &[2][..]));
    }

    #[test]
    fn an_unclean_election_waits_for_the_next_heartbeat_of_a_suspected_broker() {
        for image in [cluster(&BROKERS), elr_cluster(&BROKERS)] {
            let mut cluster = Cluster::new(image);
            cluster.create(topic("single", &[2]));
            cluster.create(topic("t", &[1, 2]));
            cluster.create(
                topic("unclean", &[1, 2])
                    .with_isr(&[1])
                    .with_unclean_election(),
            );

            // The topic `single` keeps broker 2 unfenced. It is the only candidate after broker 1
            // has failed, but is not elected while it is suspected.
            assert_eq!(cluster.suspect(2), Failover::Partial);
            cluster.fence(1);
            let refused = Err(ErrorCode::EligibleLeadersNotAvailable);
            assert_eq!(cluster.elect("t", ElectionKind::Unclean), refused);
            assert!(!cluster.partition("unclean").has_leader());

            // After the heartbeat, only the topic that allows unclean elections gets a leader
            // without a request.
            cluster.heartbeat(2);
            assert_eq!(cluster.state("unclean"), (2, &[2][..]));
            assert!(!cluster.partition("t").has_leader());
            assert_eq!(cluster.elect("t", ElectionKind::Unclean), Ok(()));
        }
    }

    #[test]
    fn a_suspected_member_of_the_isr_is_elected_last() {
        let mut cluster = Cluster::new(elr_cluster(&BROKERS));
        cluster.create(topic("t", &[1, 2, 3]).with_isr(&[2, 1, 3]).with_min_isr(3));

        assert_eq!(cluster.suspect(1), Failover::Partial);
        let refused = Err(ErrorCode::PreferredLeaderNotAvailable);
        assert_eq!(cluster.elect("t", ElectionKind::Preferred), refused);

        // Broker 1 is the preferred leader, but leads only when no other replica is left.
        cluster.fence(2);
        assert_eq!(cluster.partition("t").leader, 3);
        cluster.fence(3);
        assert_eq!(cluster.partition("t").leader, 1);
    }

    #[test]
    fn members_of_an_elr_and_the_last_broker_stay_unfenced() {
        let mut cluster = Cluster::new(elr_cluster(&BROKERS));
        cluster.create(
            topic("t", &[1, 2, 3])
                .with_isr(&[2])
                .with_elr(&[1])
                .with_min_isr(2),
        );
        assert_eq!(cluster.suspect(1), Failover::Partial);
        assert_eq!(cluster.partition("t").elr, [1]);

        let mut last = Cluster::new(elr_cluster(&[(1, true), (2, false)]));
        assert_eq!(last.suspect(2), Failover::Partial);
    }

    #[test]
    fn a_suspected_broker_joins_an_isr_again_after_its_next_heartbeat() {
        let mut cluster = Cluster::new(cluster(&BROKERS));
        cluster.create(topic("single", &[1]));
        let topic_id = cluster.create(topic("t", &[1, 2]));
        cluster.suspect(1);

        let member = |broker_id| IsrMember {
            broker_id,
            broker_epoch: -1,
        };
        let expansion = [AlterPartition {
            topic_id,
            partition_id: 0,
            leader_epoch: cluster.partition("t").leader_epoch,
            isr: vec![member(2), member(1)],
            leader_recovery: 0,
            partition_epoch: cluster.partition("t").partition_epoch,
        }];

        let Cluster {
            mut controller,
            image,
        } = cluster;
        let expand = |controller: &Controller| {
            let outcome =
                controller.alter_partition(&image, 2, image.brokers[&2].epoch, &expansion);
            outcome
                .unwrap()
                .response
                .remove(0)
                .map(|partition| partition.isr)
        };

        assert_eq!(expand(&controller), Err(ErrorCode::IneligibleReplica));

        let heartbeat = Heartbeat {
            broker_id: 1,
            broker_epoch: image.brokers[&1].epoch,
            ..Heartbeat::default()
        };
        controller.heartbeat(&image, &heartbeat, 1).unwrap();
        assert_eq!(expand(&controller), Ok(vec![2, 1]));
    }

    #[test]
    fn a_suspected_broker_can_restart_before_its_session_expires() {
        let mut cluster = Cluster::new(cluster(&BROKERS));
        cluster.create(topic("single", &[1]));
        let request = RegisterBroker {
            broker_id: 1,
            features: vec![FeatureRange {
                name: "metadata.version".to_owned(),
                min_supported_version: 1,
                max_supported_version: 30,
            }],
            log_dirs: vec![Uuid::from_u128(5000)],
            ..RegisterBroker::default()
        };

        let refused = cluster
            .controller
            .register_broker(&cluster.image, &request, 1);
        assert_eq!(
            refused.unwrap_err().code,
            ErrorCode::DuplicateBrokerRegistration
        );

        cluster.suspect(1);
        cluster
            .controller
            .register_broker(&cluster.image, &request, 1)
            .unwrap();
    }
}
