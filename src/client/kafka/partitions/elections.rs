//! Elections of partition leaders.

use kafka_protocol::messages::ElectLeadersRequest;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use ottla_base::TopicPartition;

use super::{PartitionResults, in_topic, indexes_by_topic};
use crate::{Client, ClientError, check};

/// Type of a leader election. The discriminants are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The first replica becomes the leader if it is in the ISR.
    Preferred = 0,
    /// Any replica becomes the leader if the partition has none. Committed records can be lost.
    Unclean = 1,
}

impl Client {
    /// Triggers leader elections for `partitions`, or for all partitions if it is `None`. In the
    /// latter case, the result omits partitions that need no election.
    pub async fn elect_leaders(
        &self,
        election: Election,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<PartitionResults<()>, ClientError> {
        let topics = partitions.map(|partitions| {
            let topics = indexes_by_topic(partitions).map(|(name, partitions)| {
                TopicPartitions::default()
                    .with_topic(name)
                    .with_partitions(partitions)
            });
            topics.collect()
        });
        let request = ElectLeadersRequest::default()
            .with_election_type(election as i8)
            .with_topic_partitions(topics)
            .with_timeout_ms(self.request_timeout_ms());

        let response = self
            .retry(|| async {
                let response = self.controller(&request).await?;
                check(response.error_code, None)?;
                Ok(response)
            })
            .await?;

        let results = response
            .replica_election_results
            .into_iter()
            .flat_map(|topic| {
                in_topic(&topic.topic, topic.partition_result, |result| {
                    let outcome = check(result.error_code, result.error_message.as_ref());
                    (result.partition_id, outcome)
                })
            });
        Ok(results.collect())
    }
}
