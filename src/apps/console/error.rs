//! Errors of the API, with their HTTP status.
//!
//! Errors of the Kafka client and the schema registry client convert to `Error`. Its responses do
//! not count towards the *budget*, the console's memory limit, so their size is limited.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_base::ErrorCode;
use ottla_client::{ApiError, ClientError};
use ottla_client_operations::OperationError;
use ottla_client_operations::maintenance::MaintenanceError;
use ottla_client_serdes::RegistryError;
use serde::{Serialize, Serializer};

use crate::json;

/// Limit for the message in a response. It can quote the request, and the budget does not cover
/// errors.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Kind of an error. `docs/developing/console-api.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ErrorCode"))]
#[serde(rename_all = "snake_case")]
pub enum Code {
    InvalidRequest,
    ConfirmationRequired,
    LoginRequired,
    LoginFailed,
    Forbidden,
    ReadOnly,
    Disabled,
    Csrf,
    NotFound,
    Conflict,
    TooManyRequests,
    /// The principal of this node lacks a permission on another broker.
    NodeForbidden,
    Unavailable,
    /// Only Ottla brokers have the data.
    Unsupported,
    Internal,
}

// The error of a request. Errors of the client crates convert to it, so handlers can use `?`.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Error {
    pub code: Code,
    /// Complete sentences, which the page shows unchanged.
    #[serde(serialize_with = "serialize_shortened")]
    pub message: String,
    #[serde(serialize_with = "serialize_name")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub kafka_error: Option<ErrorCode>,
    pub retry_after_s: Option<u32>,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            kafka_error: None,
            retry_after_s: None,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidRequest, message)
    }

    pub fn login_required() -> Self {
        Self::new(Code::LoginRequired, "Log in to continue.")
    }

    /// Returns an error with a `Retry-After` header. `what` is a noun in the plural.
    pub fn too_many_requests(what: &str, retry_after_s: u32) -> Self {
        let message = format!("Too many {what}. Try again in {retry_after_s} s.");
        Self {
            retry_after_s: Some(retry_after_s),
            ..Self::new(Code::TooManyRequests, message)
        }
    }

    pub fn internal() -> Self {
        Self::new(Code::Internal, "Internal error. See the log of this node.")
    }

    /// Returns whether an ACL or a setting forbids the request.
    pub fn is_denial(&self) -> bool {
        self.status() == StatusCode::FORBIDDEN
    }

    fn status(&self) -> StatusCode {
        match self.code {
            Code::InvalidRequest | Code::ConfirmationRequired => StatusCode::BAD_REQUEST,
            Code::LoginRequired | Code::LoginFailed => StatusCode::UNAUTHORIZED,
            Code::Forbidden | Code::ReadOnly | Code::Disabled | Code::Csrf => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Conflict => StatusCode::CONFLICT,
            Code::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Code::NodeForbidden => StatusCode::BAD_GATEWAY,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unsupported => StatusCode::NOT_IMPLEMENTED,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

fn serialize_shortened<S: Serializer>(message: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let end = message.floor_char_boundary(MESSAGE_BYTES_MAX);
    serializer.serialize_str(&message[..end])
}

fn serialize_name<S: Serializer>(
    code: &Option<ErrorCode>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    code.map(ErrorCode::name).serialize(serializer)
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        ClientError::from(error).into()
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Self::from(&error)
    }
}

impl From<&ClientError> for Error {
    fn from(error: &ClientError) -> Self {
        let code = match error.code() {
            Some(
                ErrorCode::TopicAuthorizationFailed
                | ErrorCode::GroupAuthorizationFailed
                | ErrorCode::ClusterAuthorizationFailed
                | ErrorCode::TransactionalIdAuthorizationFailed
                | ErrorCode::DelegationTokenAuthorizationFailed,
            ) => Code::Forbidden,
            Some(
                ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::GroupIdNotFound
                | ErrorCode::TransactionalIdNotFound
                | ErrorCode::ResourceNotFound,
            ) => Code::NotFound,
            Some(ErrorCode::TopicAlreadyExists | ErrorCode::NonEmptyGroup) => Code::Conflict,
            Some(ErrorCode::UnknownServerError) => Code::Internal,
            // The broker has rejected the request, and a retry would not help.
            Some(_) if matches!(error, ClientError::Api(_)) && !error.is_temporary() => {
                Code::InvalidRequest
            }
            // The error is temporary, or is not a rejection by a broker, such as a timeout.
            _ => Code::Unavailable,
        };

        Self {
            kafka_error: error.code(),
            ..Self::new(code, sentence(&error.to_string()))
        }
    }
}

impl From<OperationError> for Error {
    fn from(error: OperationError) -> Self {
        let code = match error {
            OperationError::Client(error) => return error.into(),
            OperationError::UnknownTopic { .. } | OperationError::UnknownGroup(_) => Code::NotFound,
            OperationError::GroupHasMembers { .. } => Code::Conflict,
            _ => Code::InvalidRequest,
        };
        Self::new(code, sentence(&error.to_string()))
    }
}

impl From<MaintenanceError> for Error {
    fn from(error: MaintenanceError) -> Self {
        let code = match error {
            MaintenanceError::Client(error) => return error.into(),
            MaintenanceError::UnknownNode(_) => Code::NotFound,
            MaintenanceError::Unavailable(_) | MaintenanceError::Pending(_) => Code::Conflict,
        };
        Self::new(code, sentence(&error.to_string()))
    }
}

impl From<RegistryError> for Error {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::InvalidSubject(_) | RegistryError::Schema(_) => Code::InvalidRequest,
            RegistryError::NotFound(_) => Code::NotFound,
            RegistryError::Unavailable(_) => Code::Unavailable,
        };
        Self::new(code, sentence(&error.to_string()))
    }
}

/// Turns a message of the client crates, which starts in lower case and has no full stop, into a
/// sentence.
pub fn sentence(text: &str) -> String {
    let mut characters = text.trim_end_matches('.').chars();
    let first = characters.next().unwrap_or(' ').to_ascii_uppercase();
    format!("{first}{}.", characters.as_str())
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ErrorBody<'a> {
    error: &'a Error,
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = json::response(&ErrorBody { error: &self });
        *response.status_mut() = self.status();
        if let Some(delay_s) = self.retry_after_s {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(delay_s));
        }

        response
    }
}
