//! Errors of requests to a cluster.

use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_config::StartError;
use ottla_pattern::MatchError;
use ottla_peers::PeerError;
use ottla_storage::batch::BatchError;
use ottla_wire::PeerRequest;
use thiserror::Error;

use crate::versions;

/// Error of a client operation.
#[derive(Debug, Error)]
pub enum ClientError {
    /// An invalid setting of the client.
    #[error("{0}")]
    Settings(#[from] StartError),
    #[error("invalid address {0}: expected HOST:PORT")]
    Address(String),
    /// No node could be reached, or the node closed the connection.
    #[error("{}", versions::describe(.0))]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The operation timed out while retrying. `last` is the error of the last attempt.
    #[error("no success within {:.1} s: {last}", .after.as_secs_f32())]
    TimedOut {
        after: Duration,
        last: Box<ClientError>,
    },
    /// The cluster has no node with this id.
    #[error("broker {0} is not available")]
    NoBroker(i32),
    #[error("the cluster has no active controller")]
    NoController,
    /// The broker answers other requests, but not one that it forwards to the active controller.
    #[error("broker {0} is running, but has received no response from an active controller")]
    NotForwarded(i32),
    /// Matching a topic name against the subscription pattern failed.
    #[error(transparent)]
    Pattern(#[from] MatchError),
    /// Fetched records that cannot be decoded.
    #[error("invalid records in {partition} at offset {offset} from broker {broker}: {source}")]
    Records {
        broker: i32,
        partition: TopicPartition,
        offset: i64,
        source: BatchError,
    },
}

/// An error code in a response.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{message}")]
pub struct ApiError {
    pub code: ErrorCode,
    /// The broker's message, or Kafka's default message for the code.
    pub message: String,
}

/// Java exception names that cannot be derived from the name of the error code.
const IRREGULAR_EXCEPTIONS: &[(ErrorCode, &str)] = &[
    (ErrorCode::UnknownServerError, "UnknownServerException"),
    (ErrorCode::CorruptMessage, "CorruptRecordException"),
    (ErrorCode::RequestTimedOut, "TimeoutException"),
    (ErrorCode::MessageTooLarge, "RecordTooLargeException"),
    (ErrorCode::OffsetMetadataTooLarge, "OffsetMetadataTooLarge"),
    (
        ErrorCode::RecordListTooLarge,
        "RecordBatchTooLargeException",
    ),
    (ErrorCode::TopicAlreadyExists, "TopicExistsException"),
    (ErrorCode::InvalidConfig, "InvalidConfigurationException"),
    (ErrorCode::KafkaStorageError, "KafkaStorageException"),
    (
        ErrorCode::SaslAuthenticationFailed,
        "SaslAuthenticationException",
    ),
    (
        ErrorCode::DelegationTokenAuthDisabled,
        "DelegationTokenDisabledException",
    ),
    (
        ErrorCode::DelegationTokenRequestNotAllowed,
        "UnsupportedByAuthenticationException",
    ),
    (ErrorCode::NonEmptyGroup, "GroupNotEmptyException"),
    (
        ErrorCode::InvalidRegularExpression,
        "InvalidRegularExpression",
    ),
];

impl ApiError {
    /// Creates an error. A missing or empty `message` selects Kafka's default message for the code.
    pub fn new(code: ErrorCode, message: Option<&str>) -> Self {
        let message = message.filter(|message| !message.is_empty());
        let message = message.unwrap_or(code.message()).to_owned();
        Self { code, message }
    }

    /// Returns whether the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        is_retriable(self.code)
    }

    /// Name of the exception that Kafka's Java clients throw, such as
    /// `UnknownTopicOrPartitionException`.
    pub fn exception(&self) -> String {
        let irregular = IRREGULAR_EXCEPTIONS
            .iter()
            .find(|(code, _)| *code == self.code);
        if let Some((_, name)) = irregular {
            return (*name).to_owned();
        }

        let capitalize = |word: &str| {
            let (first, rest) = word.split_at(1);
            format!("{first}{}", rest.to_lowercase())
        };
        let camel_case: String = self.code.name().split('_').map(capitalize).collect();

        // Some codes, such as INVALID_TOPIC_EXCEPTION, already have the suffix.
        let name = camel_case.strip_suffix("Exception").unwrap_or(&camel_case);
        match name.strip_suffix("AuthorizationFailed") {
            Some(resource) => format!("{resource}AuthorizationException"),
            None => format!("{name}Exception"),
        }
    }

    /// The error as Kafka's tools print it: the class of the exception and the message.
    pub fn java_text(&self) -> String {
        format!(
            "org.apache.kafka.common.errors.{}: {}",
            self.exception(),
            self.message
        )
    }
}

/// Converts the error code of a response. Codes of later versions of Kafka become
/// `UnknownServerError`.
pub fn check(code: i16, message: Option<&StrBytes>) -> Result<(), ApiError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(()),
        code => Err(ApiError::new(
            code.unwrap_or(ErrorCode::UnknownServerError),
            message.map(|message| &**message),
        )),
    }
}

impl ClientError {
    /// Returns the error code if a broker has answered with one, or does not support the request.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Api(error) => Some(error.code),
            Self::TimedOut { last, .. } => last.code(),
            Self::Peer(error) if versions::is_unsupported(error) => {
                Some(ErrorCode::UnsupportedVersion)
            }
            _ => None,
        }
    }

    /// Returns whether the authorizer of the cluster has denied the request.
    pub fn is_denied(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::TopicAuthorizationFailed
                    | ErrorCode::GroupAuthorizationFailed
                    | ErrorCode::ClusterAuthorizationFailed
                    | ErrorCode::TransactionalIdAuthorizationFailed
            )
        )
    }

    /// Returns whether the error shows that the client has connected to a controller instead of a
    /// broker.
    pub fn is_from_controller(&self) -> bool {
        // Every broker serves Metadata requests, but a controller does not.
        const METADATA: i16 = <MetadataRequest as PeerRequest>::KEY;
        matches!(
            self,
            Self::Peer(PeerError::UnsupportedVersion { key: METADATA, .. })
        )
    }

    /// Returns whether the node accepted the connection and closed it without a response.
    pub fn is_connection_closed(&self) -> bool {
        matches!(self, Self::Peer(PeerError::Disconnected { .. }))
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            // An unsupported request, or a message that cannot be encoded or decoded, fails again.
            Self::Peer(PeerError::UnsupportedVersion { .. } | PeerError::Wire { .. }) => false,
            // So does a refusal, such as a rejected TLS handshake or login. Connection failures and
            // timeouts can end.
            Self::Peer(error) => !error.is_refusal(),
            Self::Api(error) => error.is_temporary(),
            Self::NoBroker(_) | Self::NoController | Self::NotForwarded(_) => true,
            // `TimedOut` is final, because the operation has already used up its retries.
            Self::Settings(_)
            | Self::Address(_)
            | Self::TimedOut { .. }
            | Self::Pattern(_)
            | Self::Records { .. } => false,
        }
    }
}

/// Returns whether the code corresponds to a `RetriableException` in Kafka's Java client.
fn is_retriable(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::CorruptMessage
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::RequestTimedOut
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::NetworkException
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::NotController
            | ErrorCode::KafkaStorageError
            | ErrorCode::FetchSessionIdNotFound
            | ErrorCode::InvalidFetchSessionEpoch
            | ErrorCode::ListenerNotFound
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::PreferredLeaderNotAvailable
            | ErrorCode::EligibleLeadersNotAvailable
            | ErrorCode::ElectionNotNeeded
            | ErrorCode::UnstableOffsetCommit
            | ErrorCode::ThrottlingQuotaExceeded
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::UnknownTopicId
            | ErrorCode::InconsistentTopicId
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_have_javas_names() {
        let name = |code| ApiError::new(code, None).exception();
        assert_eq!(
            name(ErrorCode::UnknownTopicOrPartition),
            "UnknownTopicOrPartitionException"
        );
        assert_eq!(
            name(ErrorCode::InvalidTopicException),
            "InvalidTopicException"
        );
        assert_eq!(
            name(ErrorCode::GroupAuthorizationFailed),
            "GroupAuthorizationException"
        );
        assert_eq!(name(ErrorCode::NonEmptyGroup), "GroupNotEmptyException");
    }
}
