//! Transactional records in a coordinator's log: offsets that take effect when the producer's
//! transaction commits.
//!
//! Transactional records are written in separate batches with the producer's id and epoch. The
//! coordinator's state machine replays them as pending offsets. The marker from the transaction
//! coordinator is written after the records of all commands that were processed before it.

use ottla_storage::batch::BatchOptions;
use ottla_storage::{AppendOrigin, VerificationGuard};

/// Transaction that a command's records belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Proof that the transaction coordinator has confirmed the transaction as open (KIP-890). Set
    /// if these may be its first records in the partition.
    pub guard: Option<VerificationGuard>,
}

/// Returns the origin of an append.
pub(super) fn origin(transaction: Option<InTransaction>) -> AppendOrigin {
    match transaction.and_then(|transaction| transaction.guard) {
        Some(guard) => AppendOrigin::VerifiedCoordinator(guard),
        None => AppendOrigin::Coordinator,
    }
}

/// Only transactional batches have a producer id and epoch. The sequence number is always 0, as in
/// Kafka.
pub(super) fn batch_options(transaction: Option<InTransaction>) -> BatchOptions {
    let plain = BatchOptions {
        base_sequence: 0,
        ..BatchOptions::default()
    };

    match transaction {
        None => plain,
        Some(transaction) => BatchOptions {
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            transactional: true,
            ..plain
        },
    }
}

/// Returns the `producer_id` that the machine gets for records; a fixed value outside a
/// transaction.
pub(super) fn producer_id(transaction: Option<InTransaction>) -> i64 {
    const NO_PRODUCER: i64 = -1;
    transaction.map_or(NO_PRODUCER, |transaction| transaction.producer_id)
}
