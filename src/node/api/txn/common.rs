//! Shared helpers of the transaction APIs.

use ottla_base::ErrorCode;

/// Converts the error for this version: clients before version `since` do not know PRODUCER_FENCED
/// and get the older code.
pub fn fenced_as(error: ErrorCode, version: i16, since: i16) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < since => ErrorCode::InvalidProducerEpoch,
        other => other,
    }
}
