//! AssignReplicasToDirs: a broker reports in which log directory each replica is (KIP-858).

use ottla_base::ids::DIRECTORY_LOST;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};

use super::{Controller, Outcome, Problem, Rules};
use crate::image::Image;
use crate::records::Record;

impl Controller {
    /// Records the log directory of each of these replicas of a broker. The response has an error
    /// code for each replica. Replicas that are no longer assigned to the broker get an error,
    /// because the broker is about to delete them.
    pub fn assign_replicas_to_dirs(
        &self,
        image: &Image,
        broker_id: i32,
        broker_epoch: i64,
        replicas: &[(TopicIdPartition, Uuid)],
    ) -> Result<Outcome<Vec<ErrorCode>>, Problem> {
        if !image.features.metadata_version().has_directories() {
            let message = "Directory assignment is not supported yet.";
            return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
        }
        super::brokers::check_epoch(image, broker_id, broker_epoch)?;
        let rules = self.rules(image);
        let mut records = Vec::new();
        let response = replicas.iter().map(|(id, directory)| {
            match assigned(image, &rules, broker_id, id, *directory) {
                Ok(record) => {
                    records.extend(record);
                    ErrorCode::None
                }
                Err(error) => error,
            }
        });
        let response = response.collect();
        Ok(Outcome { records, response })
    }
}

fn assigned(
    image: &Image,
    rules: &Rules,
    broker_id: i32,
    id: &TopicIdPartition,
    directory: Uuid,
) -> Result<Option<Record>, ErrorCode> {
    let topic = image.topics.by_id(id.topic_id);
    let topic = topic.ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partitions.get(&id.partition);
    let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if !partition.replicas.contains(&broker_id) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    if directory == DIRECTORY_LOST && partition.isr == [broker_id] {
        // The broker is the last in-sync replica, but does not know it yet. Keep it, because an
        // empty ISR could cause an unclean election (decision 19).
        return Ok(None);
    }
    let rules = rules.of(image, topic);
    let mut change = rules.change(image, topic, id.partition, partition);
    change.set_directory(broker_id, directory);
    let broker = image.brokers.get(&broker_id);
    if broker.is_some_and(|broker| !broker.has_online_directory(directory)) {
        // The log directory failed before the broker could report that it contains the replica, so
        // remove the replica from the ISR now.
        change.leaving = Some(broker_id);
        change.isr.retain(|id| *id != broker_id);
    }
    Ok(change.build().map(Record::from))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{TestController, topic};
    use super::*;
    use crate::records::RegisterBrokerRecord;

    #[test]
    fn the_last_member_of_the_isr_is_not_assigned_to_lost() {
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let image = harness.image();
        let (epoch, topic_id) = (
            image.brokers[&1].epoch,
            image.topics.by_name("t").unwrap().id,
        );
        let assignments = [(
            TopicIdPartition {
                topic_id,
                partition: 0,
            },
            DIRECTORY_LOST,
        )];
        let outcome = harness
            .controller
            .assign_replicas_to_dirs(&image, 1, epoch, &assignments);
        assert!(outcome.unwrap().records.is_empty());
    }

    #[test]
    fn a_replica_in_a_dir_that_has_failed_does_not_lead() {
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let image = harness.image();
        let (epoch, topic_id) = (
            image.brokers[&1].epoch,
            image.topics.by_name("t").unwrap().id,
        );
        let replica = TopicIdPartition {
            topic_id,
            partition: 0,
        };
        // The log directory failed before the broker could report that it contains the replica.
        let assignments = [(replica, Uuid::from_u128(5001))];
        let outcome = harness
            .controller
            .assign_replicas_to_dirs(&image, 1, epoch, &assignments);
        harness.done(outcome.unwrap());
        let p = harness.image().partition("t", 0).unwrap().clone();
        assert_eq!((p.leader, &p.isr), (-1, &vec![]));
    }

    /// The log directory fails between the upgrade to a `metadata.version` with log directories and
    /// the registration that contains them.
    #[test]
    fn a_replica_in_a_dir_that_fails_during_an_upgrade_does_not_lead() {
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let image = harness.image();
        let own = &image.brokers[&1];
        let registration_without_dirs = RegisterBrokerRecord {
            broker_id: 1,
            incarnation_id: own.incarnation_id,
            broker_epoch: own.epoch,
            fenced: false,
            ..RegisterBrokerRecord::default()
        };
        harness.write(vec![registration_without_dirs.into()]);
        let replica = TopicIdPartition {
            topic_id: image.topics.by_name("t").unwrap().id,
            partition: 0,
        };
        let assignments = [(replica, Uuid::from_u128(5001))];
        let image = harness.image();
        let outcome =
            harness
                .controller
                .assign_replicas_to_dirs(&image, 1, own.epoch, &assignments);
        harness.done(outcome.unwrap());
        assert_eq!(harness.image().partition("t", 0).unwrap().leader, 1);
        harness.register(own.incarnation_id, -1).unwrap();
        let p = harness.image().partition("t", 0).unwrap().clone();
        assert_eq!((p.leader, &p.isr), (-1, &vec![]));
    }
}
