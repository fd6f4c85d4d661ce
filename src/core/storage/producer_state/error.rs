//! Errors of the producer checks.

/// Reason for rejecting the batch of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    #[error("producer {producer_id} has epoch {current}, but the batch has epoch {found}")]
    InvalidEpoch {
        producer_id: i64,
        found: i16,
        current: i16,
    },
    #[error("producer {producer_id} sent sequence {found} after {last}")]
    OutOfOrderSequence {
        producer_id: i64,
        found: i32,
        last: i32,
    },
    #[error("producer {producer_id} sent a batch outside its open transaction")]
    InvalidTxnState { producer_id: i64 },
    #[error("producer {producer_id} sent a batch of an unverified transaction")]
    Unverified { producer_id: i64 },
    #[error("producer {producer_id}: coordinator epoch {found} is older than {current}")]
    CoordinatorFenced {
        producer_id: i64,
        found: i32,
        current: i32,
    },
}
