//! Reassignments of partitions to other replicas.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, ListPartitionReassignmentsRequest,
};
use ottla_base::TopicPartition;
use ottla_wire::private_fields::{TAG, encode_replicas};

use super::{PartitionResults, by_topic, in_topic};
use crate::topics::{broker_ids, ids};
use crate::versions::AtLeast;
use crate::{Client, ClientError, check};

/// First version of AlterPartitionReassignments that can forbid a change of the replication factor.
const FIXED_REPLICATION_FACTOR_SINCE: i16 = 1;

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// All current replicas, including those that are added or removed.
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// A partition, the replicas that it must currently have, and its target replicas. A target of
/// `None` cancels its reassignment.
pub type ConditionalReassignment = (TopicPartition, Vec<i32>, Option<Vec<i32>>);

/// Returns the entry of a request for one partition. `None` cancels its reassignment.
fn reassignable(partition: &TopicPartition, replicas: Option<&[i32]>) -> ReassignablePartition {
    ReassignablePartition::default()
        .with_partition_index(partition.partition)
        .with_replicas(replicas.map(broker_ids))
}

impl Client {
    /// Returns all reassignments in progress.
    pub async fn reassignments(
        &self,
    ) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
        let request = ListPartitionReassignmentsRequest::default()
            .with_topics(None)
            .with_timeout_ms(self.request_timeout_ms());

        let response = self
            .retry(|| async {
                let response = self.controller(&request).await?;
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            })
            .await?;

        let reassignments = response.topics.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |partition| {
                let reassignment = Reassignment {
                    replicas: ids(partition.replicas),
                    adding: ids(partition.adding_replicas),
                    removing: ids(partition.removing_replicas),
                };
                (partition.partition_index, reassignment)
            })
        });
        Ok(reassignments.collect())
    }

    /// Starts reassignments to the given replicas. A target of `None` cancels the reassignment of
    /// that partition.
    pub async fn reassign(
        &self,
        targets: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
        allow_replication_factor_change: bool,
    ) -> Result<PartitionResults<()>, ClientError> {
        let targets = targets
            .iter()
            .map(|(partition, replicas)| (partition, reassignable(partition, replicas.as_deref())));
        self.alter_reassignments(targets.collect(), allow_replication_factor_change)
            .await
    }

    /// Like [`Self::reassign`], for changes of the form `(partition, expected replicas, target)`.
    /// The replication factor may change.
    ///
    /// Ottla's controller rejects a partition with INVALID_UPDATE_VERSION if its replicas or their
    /// order differ from the expected ones, and with REASSIGNMENT_IN_PROGRESS if a target would
    /// replace a running reassignment. Apache Kafka's controller makes the change regardless.
    pub async fn reassign_if(
        &self,
        changes: &[ConditionalReassignment],
    ) -> Result<PartitionResults<()>, ClientError> {
        let targets = changes.iter().map(|(partition, expected, replicas)| {
            // The expected replicas are sent in a tagged field that only Ottla's controller reads.
            let target = reassignable(partition, replicas.as_deref())
                .with_unknown_tagged_field(TAG, encode_replicas(expected));
            (partition, target)
        });
        let allow_replication_factor_change = true;
        self.alter_reassignments(targets.collect(), allow_replication_factor_change)
            .await
    }

    async fn alter_reassignments(
        &self,
        targets: Vec<(&TopicPartition, ReassignablePartition)>,
        allow_replication_factor_change: bool,
    ) -> Result<PartitionResults<()>, ClientError> {
        let topics = by_topic(targets).map(|(name, partitions)| {
            ReassignableTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        let request = AlterPartitionReassignmentsRequest::default()
            .with_topics(topics.collect())
            .with_allow_replication_factor_change(allow_replication_factor_change)
            .with_timeout_ms(self.request_timeout_ms());

        // Version 0 always allows a change of the replication factor. If the caller forbids it,
        // `AtLeast` makes the request fail on a broker that only has that version.
        let version = if allow_replication_factor_change {
            0
        } else {
            FIXED_REPLICATION_FACTOR_SINCE
        };
        let request = AtLeast { version, request };

        let response = self
            .retry(|| async {
                let response = self.controller(&request).await?;
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            })
            .await?;

        let results = response.responses.into_iter().flat_map(|topic| {
            in_topic(&topic.name, topic.partitions, |result| {
                let outcome = check(result.error_code, result.error_message.as_ref());
                (result.partition_index, outcome)
            })
        });
        Ok(results.collect())
    }
}
