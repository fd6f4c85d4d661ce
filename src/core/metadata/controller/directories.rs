//! AssignReplicasToDirs: a broker reports in which log directory each replica is (KIP-858).
//!
//! The reserved id `DIRECTORY_LOST` means that the replica is offline. An Ottla broker also reports
//! it for a replica that it cannot write, for example on a full disk, so that another replica takes
//! over.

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
        let mut response = Vec::with_capacity(replicas.len());
        for (id, directory) in replicas {
            match assign_replica(image, &rules, broker_id, id, *directory) {
                Ok(record) => {
                    records.extend(record);
                    response.push(ErrorCode::None);
                }
                Err(error) => response.push(error),
            }
        }
        Ok(Outcome { records, response })
    }
}

/// Returns the record that assigns one replica to a log directory, or `None` if nothing changes.
fn assign_replica(
    image: &Image,
    rules: &Rules,
    broker_id: i32,
    id: &TopicIdPartition,
    directory: Uuid,
) -> Result<Option<Record>, ErrorCode> {
    let topic = image
        .topics
        .by_id(id.topic_id)
        .ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic
        .partitions
        .get(&id.partition)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if !partition.replicas.contains(&broker_id) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }

    if directory == DIRECTORY_LOST && partition.isr == [broker_id] {
        // The broker is the last in-sync replica, but does not know it yet, for example because the
        // disks of all replicas have filled up at the same time. Keep it, because an empty ISR
        // could cause an unclean election (decision 19).
        return Ok(None);
    }

    let rules = rules.for_topic(image, topic);
    let mut change = rules.change(image, topic, id.partition, partition);
    change.set_directory(broker_id, directory);

    let broker = image.brokers.get(&broker_id);
    if broker.is_some_and(|broker| !broker.has_online_directory(directory)) {
        // The log directory failed before the broker could report that it contains the replica, so
        // remove the replica from the ISR now.
        change.remove_from_isr(broker_id);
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
        let epoch = image.brokers[&1].epoch;
        let topic_id = image.topics.by_name("t").unwrap().id;
        let replica = TopicIdPartition {
            topic_id,
            partition: 0,
        };
        let assignments = [(replica, DIRECTORY_LOST)];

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
        let epoch = image.brokers[&1].epoch;
        let topic_id = image.topics.by_name("t").unwrap().id;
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

        let partition = harness.image().partition("t", 0).unwrap().clone();
        assert_eq!((partition.leader, &partition.isr), (-1, &vec![]));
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
        let partition = harness.image().partition("t", 0).unwrap().clone();
        assert_eq!((partition.leader, &partition.isr), (-1, &vec![]));
    }
}
