//! Shared helpers of the transaction APIs.

use ottla_base::ErrorCode;

/// Replaces PRODUCER_FENCED with INVALID_PRODUCER_EPOCH for clients before version `since`, which
/// do not know the newer code.
pub fn downgrade_fenced(error: ErrorCode, version: i16, since: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < since => ErrorCode::InvalidProducerEpoch,
        other => other,
    }
}
