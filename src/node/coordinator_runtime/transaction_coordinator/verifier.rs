//! Verification of transactions: partitions check the state of a transaction before they append its
//! first batch.
//!
//! Without the check, a delayed batch could open a transaction that the coordinator never ends
//! (KIP-890). With `transaction.version` 2, the same request adds the partition to the transaction;
//! otherwise it only verifies that the producer has added it.

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_coordinator::request::AddOrVerifyPartitions;
use ottla_coordinator::transaction::command::AddPartitions;
use ottla_coordinator::transaction::state::{EPOCH_BUMP_VERSION, Partitions};
use ottla_replica::verification::Verifying;
use ottla_replica::{TransactionVerifier, VerifyTransaction};

use super::TransactionCoordinator;
use crate::group_coordinator::internal_topics::TRANSACTION_STATE;

impl TransactionVerifier for TransactionCoordinator {
    fn verify(&self, verification: VerifyTransaction) -> Verifying {
        let has_topic = self
            .image
            .load()
            .topics
            .by_name(TRANSACTION_STATE)
            .is_some();
        if !has_topic {
            // No client has requested a transaction coordinator yet; the first FindCoordinator
            // request creates the topic.
            let responses = vec![ErrorCode::CoordinatorNotAvailable; verification.partitions.len()];
            return Box::pin(std::future::ready(responses));
        }

        let command = AddOrVerifyPartitions {
            add: request(&verification),
            verify_only: !verification.adds_partitions,
        };
        let response = self.submit(&verification.transactional_id, command);
        Box::pin(async move { errors(&verification.partitions, response.await) })
    }
}

fn request(verification: &VerifyTransaction) -> AddPartitions {
    let mut partitions = Partitions::new();
    for TopicPartition { topic, partition } in &verification.partitions {
        partitions
            .entry(topic.clone())
            .or_default()
            .insert(*partition);
    }

    AddPartitions {
        transactional_id: verification.transactional_id.clone(),
        producer_id: verification.producer_id,
        producer_epoch: verification.producer_epoch,
        partitions,
        // Only clients from this version on rely on the partition leaders to add partitions to the
        // transaction (KIP-890).
        client_version: EPOCH_BUMP_VERSION,
    }
}

/// Result of each partition of a verification; `None` if the partitions were added.
type Verified = Option<Vec<(Arc<str>, i32, ErrorCode)>>;

/// Returns one error code for each of `partitions`, in their order.
fn errors(partitions: &[TopicPartition], response: Result<Verified, ErrorCode>) -> Vec<ErrorCode> {
    let results = match response {
        Ok(Some(results)) => results,
        Ok(None) => return vec![ErrorCode::None; partitions.len()],
        Err(error) => return vec![error; partitions.len()],
    };

    let error_of = |partition: &TopicPartition| {
        let result = results
            .iter()
            .find(|(topic, index, _)| *topic == partition.topic && *index == partition.partition);
        // A partition that is missing from the response must not count as verified.
        result.map_or(ErrorCode::UnknownServerError, |(_, _, error)| *error)
    };
    partitions.iter().map(error_of).collect()
}
