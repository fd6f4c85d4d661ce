//! Refuses new partitions that would exceed `ottla.broker.max.replicas` of a broker (decision 39).
//!
//! A broker cannot refuse a replica that is in the metadata log. If it lacks the memory for it, it
//! fails again at each start.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_config::keys;

use super::{Controller, Problem};
use crate::image::Image;

/// A broker that would have `count` replicas, although its limit is `max`.
pub(super) struct ExceededLimit {
    pub broker_id: i32,
    count: usize,
    max: usize,
}

impl Controller {
    /// Returns POLICY_VIOLATION if the replicas of these new partitions exceed the limit of a
    /// broker.
    pub(super) fn check_replica_limits(
        &self,
        image: &Image,
        partitions: &[Vec<i32>],
    ) -> Result<(), Problem> {
        let Some(exceeded) = self.exceeded_limits(image, partitions).next() else {
            return Ok(());
        };

        let ExceededLimit {
            broker_id,
            count,
            max,
        } = exceeded;
        let message = format!(
            "Broker {broker_id} would have {count} replicas, but its limit is {max}. Delete \
             topics, move replicas to other brokers, or raise {} on that broker. The default \
             depends on the broker's memory.",
            keys::OTTLA_BROKER_MAX_REPLICAS.name()
        );
        Err(Problem::new(ErrorCode::PolicyViolation, message))
    }

    /// Returns the limits that the replicas of these new partitions would exceed. Each element of
    /// `partitions` lists the broker ids of one partition.
    pub(super) fn exceeded_limits(
        &self,
        image: &Image,
        partitions: &[Vec<i32>],
    ) -> impl Iterator<Item = ExceededLimit> {
        let mut added: BTreeMap<i32, usize> = BTreeMap::new();
        for broker_id in partitions.iter().flatten() {
            *added.entry(*broker_id).or_default() += 1;
        }

        added.into_iter().filter_map(move |(broker_id, added)| {
            let count = image.topics.replica_count(broker_id) + added;
            // Brokers report their limit in heartbeats. One that has reported none, such as a
            // broker of Apache Kafka, is not limited.
            let max = self.reports.replicas_max(broker_id)?;
            (count > max).then_some(ExceededLimit {
                broker_id,
                count,
                max,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::ids::CONSUMER_OFFSETS_TOPIC;

    use super::*;
    use crate::controller::tests::{TestController, topic};
    use crate::controller::{CreatePartitions, ReplicaReport, unlimited};

    const REFUSED: Option<ErrorCode> = Some(ErrorCode::PolicyViolation);

    fn limited_to(replicas_max: i32) -> TestController {
        let mut harness = TestController::started();
        let report = ReplicaReport {
            replicas_max,
            ..ReplicaReport::default()
        };
        let report = ReplicaReport::from_bytes(&report.to_bytes().unwrap());
        let image = harness.image();
        harness
            .controller
            .record_report(&image, &image.brokers[&1], report.as_ref(), 0);
        harness
    }

    fn codes<T>(results: Vec<(String, Result<T, Problem>)>) -> Vec<Option<ErrorCode>> {
        results
            .into_iter()
            .map(|(_, result)| Some(result.err()?.code))
            .collect()
    }

    #[test]
    fn earlier_topics_of_a_request_count_towards_the_limit() {
        let mut harness = limited_to(10);

        let image = harness.image();
        let topics = [topic("a", 4), topic("b", 7), topic("c", 2)];
        let created = harness
            .controller
            .create_topics(&image, &topics, false, &mut unlimited);
        assert_eq!(codes(harness.done(created)), [None, REFUSED, None]);

        let requests = [("a", 8), ("c", 3)].map(|(name, count)| CreatePartitions {
            topic: name.into(),
            count,
            assignments: None,
        });
        let image = harness.image();
        let added = harness
            .controller
            .create_partitions(&image, &requests, false, &mut unlimited);
        assert_eq!(codes(harness.done(added)), [None, REFUSED]);
        assert_eq!(harness.image().topics.replica_count(1), 10);
    }

    #[test]
    fn internal_topics_and_brokers_without_a_limit_are_exempt() {
        limited_to(10)
            .create(topic(CONSUMER_OFFSETS_TOPIC, 50))
            .unwrap();
        limited_to(0).create(topic("a", 50)).unwrap();
    }
}
