//! Requests to a Connect worker: path encoding, retries during rebalances, and error responses.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use ottla_peers::http_client::HttpClient;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::sleep;

use crate::ConnectError;
use crate::secrets::Secrets;

/// Maximum size of a response. The list of connectors contains a stack trace of several kilobytes
/// for each failed task.
pub(crate) const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Delays before the retries of a request that a rebalance has prevented.
pub(crate) const BACKOFFS_MS: [u64; 5] = [100, 200, 400, 800, 1600];
/// All characters except the unreserved ones of RFC 3986.
pub(crate) const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Sends requests to the REST API of a worker.
pub(crate) struct Rest {
    pub(crate) http: HttpClient,
    pub(crate) authorization: Option<String>,
}

#[derive(Deserialize)]
struct ErrorResponse {
    message: String,
}

impl Rest {
    /// Sends a GET request with [`Self::send`], and parses the response.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        secrets: &Secrets,
    ) -> Result<T, ConnectError> {
        let body = self.send(Method::GET, path, None, secrets).await?;
        parse(&body)
    }

    /// Returns the unmasked body of a successful response. `secrets` are masked in the message of
    /// an error response.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        json: Option<Value>,
        secrets: &Secrets,
    ) -> Result<Bytes, ConnectError> {
        let json = match json {
            Some(json) => Bytes::from(json.to_string()),
            None => Bytes::new(),
        };
        let authorization = self.authorization.as_deref();
        let mut backoffs_ms = BACKOFFS_MS.into_iter();

        loop {
            let response = self.http.send_json(
                method.clone(),
                path,
                authorization,
                json.clone(),
                RESPONSE_BYTES_MAX,
            );
            let (status, body) = response.await?;
            if status.is_success() {
                return Ok(body);
            }

            // Connect returns 409 during a rebalance, which is worth a retry. It also returns 409
            // if the name of a new connector is in use, and only the message tells the two apart.
            let message = error_message(status, &body);
            let is_rebalancing =
                status == StatusCode::CONFLICT && !message.ends_with("already exists");
            if is_rebalancing && let Some(backoff_ms) = backoffs_ms.next() {
                sleep(Duration::from_millis(backoff_ms)).await;
                continue;
            }

            return Err(ConnectError::Refused {
                status: status.as_u16(),
                message: secrets.mask(&message),
            });
        }
    }
}

/// Returns the unmasked message of an error response.
fn error_message(status: StatusCode, body: &[u8]) -> String {
    match parse::<ErrorResponse>(body) {
        Ok(response) => response.message,
        // Jetty and proxies return HTML pages.
        Err(_) => status
            .canonical_reason()
            .unwrap_or("unknown status")
            .to_owned(),
    }
}

/// Parses a response. The error has only a position, because the message of the JSON parser can
/// quote a secret.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ConnectError> {
    serde_json::from_slice(body).map_err(|error| ConnectError::InvalidResponse {
        line: error.line(),
        column: error.column(),
    })
}

pub(crate) fn connector_path(name: &str) -> Result<String, ConnectError> {
    Ok(format!("connectors/{}", segment(name)?))
}

/// Returns the path of the settings of a connector, relative to the URL of a worker.
pub fn config_path(name: &str) -> Result<String, ConnectError> {
    Ok(format!("{}/config", connector_path(name)?))
}

/// Returns the path of the offsets of a connector, relative to the URL of a worker.
pub fn offsets_path(name: &str) -> Result<String, ConnectError> {
    Ok(format!("{}/offsets", connector_path(name)?))
}

pub(crate) fn plugin_config_path(class: &str) -> Result<String, ConnectError> {
    Ok(format!("connector-plugins/{}/config", segment(class)?))
}

/// Encodes a name as one segment of a path.
///
/// Encoding is not sufficient for some characters: a proxy, or a worker that forwards a request to
/// the leader, decodes the path and builds a new one. The workers of Apache Kafka 4.4 refuse an
/// encoded `/` or `%` anyway.
fn segment(name: &str) -> Result<String, ConnectError> {
    let is_unsafe = |c: char| c.is_control() || matches!(c, '/' | '\\' | '%' | ';');
    if matches!(name.trim(), "" | "." | "..") || name.contains(is_unsafe) {
        return Err(ConnectError::InvalidName(name.to_owned()));
    }
    Ok(utf8_percent_encode(name, ENCODED).to_string())
}
