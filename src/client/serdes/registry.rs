//! Reads schemas from a registry with Confluent's HTTP API.
//!
//! This module configures a [`Registry`], sends its requests, and resolves the references of a
//! schema. The requests about subjects are in `subjects` and `subject_changes`.
//!
//! Terms:
//!
//! - A *subject* is a name, such as `orders-value`, under which the registry keeps the versions of
//!   a schema.
//! - A *reference* names a version of another subject whose types a schema uses.
//! - A *node* is one server of the registry, not a Kafka node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::{ClientConfig, Credentials, SettingError, StartError, WebService};
use ottla_peers::http_client::{HttpClient, HttpError};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use crate::input::Invalid;

const URL_KEY: &str = "schema.registry.url";
const KEY_PREFIX: &str = "schema.registry.";
const BEARER_SOURCE_KEY: &str = "bearer.auth.credentials.source";
const BASIC_SOURCE_KEY: &str = "basic.auth.credentials.source";

/// Maximum total size of a schema and its references, and maximum number of references.
const SCHEMA_BYTES_MAX: usize = 8 << 20;
const REFERENCES_MAX: usize = 1000;
/// Time for which a node is skipped after a failed connection or a timeout.
const RETRY_BACKOFF: Duration = Duration::from_secs(15);

/// Identifies a schema in the registry. It is serialized as a string: the number, or the GUID with
/// hyphens.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    Number(u32),
    Guid([u8; 16]),
}

impl std::fmt::Display for SchemaId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(id) => write!(f, "{id}"),
            Self::Guid(guid) => write!(f, "{}", Uuid::from_bytes(*guid)),
        }
    }
}

impl Serialize for SchemaId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A schema with the schemas that it refers to.
pub struct SchemaText {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub kind: String,
    pub text: String,
    /// Referenced schemas in dependency order: each comes after the schemas that it references.
    pub references: Vec<String>,
}

/// Reason why a request to the registry has no usable result.
#[derive(Debug, Error)]
pub enum RegistryError {
    /// The name is empty, or a server could take it for a relative path. No request was sent.
    #[error("invalid subject {0:?}: the name is empty, or has '.' or '..' as a path segment")]
    InvalidSubject(String),
    /// The field describes the requested subject, version or schema.
    #[error("the schema registry does not have {0}")]
    NotFound(String),
    /// The schema is invalid or too large, a schema that it refers to is missing, or the registry
    /// has refused a change.
    #[error(transparent)]
    Schema(#[from] Invalid),
    #[error(transparent)]
    Unavailable(#[from] RegistryUnavailable),
}

/// Reason why the settings do not select a usable registry.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("schema.registry.url is not set")]
    MissingUrl,
    /// The error message omits the URL, because a malformed URL could contain a password anywhere.
    #[error(
        "invalid URL of the schema registry: expected http[s]://[USER:PASSWORD@]HOST[:PORT], with \
         %2C for a comma"
    )]
    InvalidUrl,
    #[error(transparent)]
    Settings(#[from] StartError),
}

/// No node of the registry has answered a request successfully.
#[derive(Debug, Error)]
#[error("failed to read {schema} from the schema registry: {}", failures.join("; "))]
pub struct RegistryUnavailable {
    /// Description of the requested schema or list.
    pub schema: String,
    /// Address and failure of each node.
    pub failures: Vec<String>,
}

/// A schema as the registry stores it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "SchemaResponse")]
pub struct StoredSchema {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub kind: String,
    pub text: String,
    /// Direct references only.
    pub references: Vec<Reference>,
}

impl StoredSchema {
    /// Returns the size in memory of the text and the list of references.
    fn size_bytes(&self) -> usize {
        let name_bytes: usize = self
            .references
            .iter()
            .map(|reference| reference.name.len() + reference.subject.len())
            .sum();
        self.text.len() + name_bytes + size_of_val(self.references.as_slice())
    }
}

/// A schema in a response of the registry, which leaves out the type of an Avro schema.
#[derive(Deserialize)]
struct SchemaResponse {
    schema: String,
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Reference>>,
}

impl From<SchemaResponse> for StoredSchema {
    fn from(response: SchemaResponse) -> Self {
        Self {
            kind: response.kind.unwrap_or_else(|| "AVRO".to_owned()),
            text: response.schema,
            references: response.references.unwrap_or_default(),
        }
    }
}

/// Reference from a schema to a version of another subject.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Reference {
    /// Name in the referring schema: an Avro type, an imported Protobuf file, or the URL of a
    /// `$ref`.
    #[serde(default)]
    pub name: String,
    pub subject: String,
    pub version: i32,
}

/// Client for a schema registry. It sends requests only to the configured URLs, and follows no
/// redirects.
///
/// A node that does not respond is skipped for 15 seconds. Requests fail at once while all nodes
/// are skipped.
pub struct Registry {
    /// Nodes of the registry. Each has all schemas.
    nodes: Vec<Node>,
}

/// One of the configured URLs of a registry.
struct Node {
    /// Client for the URL of the node, with the credentials removed from the URL.
    client: HttpClient,
    authorization: Option<String>,
    outage: Mutex<Option<Outage>>,
}

/// The last failed connection or timeout of a node.
#[derive(Clone)]
struct Outage {
    since: Instant,
    reason: String,
}

/// A schema on the current path of the depth-first search through references.
struct PendingSchema {
    text: String,
    /// References that remain to be read.
    unread: Vec<Reference>,
}

impl Registry {
    /// Creates a client from the settings of Confluent's clients. `url` overrides
    /// `schema.registry.url`.
    pub fn open(url: Option<&str>, config: &ClientConfig) -> Result<Self, OpenError> {
        let urls = url
            .or_else(|| config.get(URL_KEY))
            .ok_or(OpenError::MissingUrl)?;
        let tls = config.tls_with_prefix(KEY_PREFIX)?;

        let mut nodes = Vec::new();
        for url in urls.split(',').map(str::trim) {
            let (url, url_user) = split_credentials(url).ok_or(OpenError::InvalidUrl)?;
            let location = WebLocation {
                url,
                tls: tls.clone().map(Box::new),
                connect_ms_max: None,
                read_ms_max: None,
            };
            let client = HttpClient::open(URL_KEY, location)
                .map_err(|error| StartError::from(config.locate(error)))?;

            nodes.push(Node {
                client,
                authorization: authorization(config, url_user)?,
                outage: Mutex::default(),
            });
        }

        Ok(Self { nodes })
    }

    /// Creates a client for the registry of a server's configuration. `key` is the setting that
    /// contains the URL. Blocks on file I/O.
    pub fn of_service(key: &str, service: &WebService) -> Result<Self, SettingError> {
        let password = service.password.as_deref().unwrap_or_default();
        let authorization = service
            .username
            .as_ref()
            .map(|user| basic_authorization(&format!("{user}:{password}")));

        let node = Node {
            client: HttpClient::open(key, service.location.clone())?,
            authorization,
            outage: Mutex::default(),
        };
        Ok(Self { nodes: vec![node] })
    }

    /// Reads the schema with this id, without the schemas that it refers to.
    pub(crate) async fn schema(&self, id: &SchemaId) -> Result<StoredSchema, RegistryError> {
        let kind = match id {
            SchemaId::Number(_) => "ids",
            SchemaId::Guid(_) => "guids",
        };
        let path = format!("schemas/{kind}/{id}");
        self.get(&path, &format!("schema {id}")).await
    }

    /// Reads all schemas that `schema` refers to, directly or indirectly. `id` names it in errors.
    pub(crate) async fn with_references(
        &self,
        id: &SchemaId,
        mut schema: StoredSchema,
    ) -> Result<SchemaText, RegistryError> {
        // Records with a JSON Schema are plain JSON, so encoding and decoding do not need the
        // referenced schemas.
        if schema.kind == "JSON" {
            schema.references.clear();
        }

        let mut size_bytes = schema.text.len();
        let mut visited = BTreeSet::new();
        let mut finished = Vec::new();
        let mut stack = vec![PendingSchema {
            text: schema.text,
            unread: schema.references,
        }];

        while let Some(mut pending) = stack.pop() {
            // A schema is finished after all of its references, which yields the dependency order.
            let Some(reference) = pending.unread.pop() else {
                finished.push(pending.text);
                continue;
            };
            stack.push(pending);

            let is_new = visited.insert((reference.subject.clone(), reference.version));
            if !is_new {
                continue;
            }

            let referenced = self
                .referenced(id, &reference.subject, reference.version)
                .await?;
            size_bytes += referenced.size_bytes();
            if visited.len() > REFERENCES_MAX || size_bytes > SCHEMA_BYTES_MAX {
                let reason = format!("schema {id} is too large or has too many references");
                return Err(RegistryError::Schema(reason.into()));
            }

            stack.push(PendingSchema {
                text: referenced.text,
                unread: referenced.references,
            });
        }

        // The schema itself is the last to finish.
        let text = finished.pop().unwrap_or_default();
        Ok(SchemaText {
            kind: schema.kind,
            text,
            references: finished,
        })
    }

    /// Reads a version to which the schema `id` refers. If it is missing, that schema is invalid.
    async fn referenced(
        &self,
        id: &SchemaId,
        subject: &str,
        version: i32,
    ) -> Result<StoredSchema, RegistryError> {
        let invalid = |error: RegistryError| match error {
            RegistryError::Unavailable(_) => error,
            _ => RegistryError::Schema(error.to_string().into()),
        };

        let segment = path_segment(subject).map_err(invalid)?;
        // A schema can still refer to a version that has been soft-deleted, which the registry
        // returns only with `deleted=true`.
        let path = format!("subjects/{segment}/versions/{version}?deleted=true");
        let what = format!("version {version} of {subject}, to which schema {id} refers");
        self.get(&path, &what).await.map_err(invalid)
    }

    /// Sends a GET request to the first node that responds. `what` names the requested resource in
    /// errors.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        what: &str,
    ) -> Result<T, RegistryError> {
        let mut failures = Vec::new();
        for node in &self.nodes {
            let failure = match node.get(path).await {
                Ok(Some(response)) => match serde_json::from_slice(&response) {
                    Ok(response) => return Ok(response),
                    Err(error) => format!("invalid response: {error}"),
                },
                Ok(None) => return Err(RegistryError::NotFound(what.to_owned())),
                Err(failure) => failure,
            };
            failures.push(format!("{}: {failure}", node.address()));
        }

        let schema = what.to_owned();
        Err(RegistryUnavailable { schema, failures }.into())
    }

    /// Sends a request to the first node that accepts a connection. It is never repeated, because
    /// it may change a subject.
    pub(crate) async fn send_once(
        &self,
        method: Method,
        path: &str,
        json: Bytes,
    ) -> Result<(StatusCode, Bytes), String> {
        let mut failures = Vec::new();
        for node in &self.nodes {
            let response = node.client.send_json(
                method.clone(),
                path,
                node.authorization.as_deref(),
                json.clone(),
                SCHEMA_BYTES_MAX,
            );
            match response.await {
                // Without a connection, the request cannot have reached this node.
                Err(HttpError::Connect(error)) => failures.push(error.to_string()),
                response => return response.map_err(|error| error.to_string()),
            }
        }

        Err(failures.join("; "))
    }
}

impl Node {
    /// Returns the host and the port of the URL.
    fn address(&self) -> &str {
        match self.client.url().authority() {
            Some(authority) => authority.as_str(),
            None => "",
        }
    }

    /// Returns the body of the response, `None` for status 404, or a description of the failure.
    async fn get(&self, path: &str) -> Result<Option<Bytes>, String> {
        // After a recent outage, fail at once. Otherwise, each request would wait for the same
        // timeout.
        if let Some(outage) = self.recent_outage() {
            return Err(outage.reason);
        }

        let authorization = self.authorization.as_deref();
        match self.client.get_below(path, authorization).await {
            Ok(response) => Ok(Some(response)),
            Err(HttpError::Status(status)) if status == 404 => Ok(None),
            Err(HttpError::Status(status)) if status == 401 || status == 403 => Err(format!(
                "{status}; the credentials are in basic.auth.user.info or bearer.auth.token, or \
                 for the console in ottla.console.schema.registry.username and .password"
            )),
            Err(error @ (HttpError::Connect(_) | HttpError::TimedOut(_))) => {
                self.record_outage(error.to_string());
                Err(error.to_string())
            }
            // Other errors can be specific to the path, and must not let one request block all
            // others.
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the last outage, if the node is still skipped because of it.
    fn recent_outage(&self) -> Option<Outage> {
        let outage = self.outage.lock().clone();
        outage.filter(|outage| outage.since.elapsed() < RETRY_BACKOFF)
    }

    fn record_outage(&self, reason: String) {
        let since = Instant::now();
        *self.outage.lock() = Some(Outage { since, reason });
    }
}

/// Splits a URL into the URL without credentials, and `USER:PASSWORD`. The credentials end at the
/// last `@`, so a password may contain a slash. Returns `None` for an invalid scheme or port.
fn split_credentials(url: &str) -> Option<(String, Option<String>)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let scheme = scheme.to_lowercase();
    if !matches!(scheme.as_str(), "http" | "https") {
        return None;
    }

    let (user, rest) = match rest.rsplit_once('@') {
        Some((user, rest)) => (Some(percent_decode(user)), rest),
        None => (None, rest),
    };

    // Look for the port after the closing bracket, because an IPv6 address also contains colons.
    let authority = rest.split('/').next()?;
    let after_ipv6 = authority.rsplit(']').next()?;
    if let Some((_, port)) = after_ipv6.split_once(':')
        && port.parse::<u16>().is_err()
    {
        return None;
    }

    Some((format!("{scheme}://{rest}"), user))
}

/// Decodes the percent-encoding of a URL. A percent sign without two hexadecimal digits is kept.
fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());

    for part in parts {
        // `from_str_radix` would accept a sign.
        if let Some((digits, rest)) = part.split_at_checked(2)
            && !digits.starts_with('+')
            && let Ok(byte) = u8::from_str_radix(digits, 16)
        {
            bytes.push(byte);
            bytes.extend(rest.bytes());
        } else {
            bytes.push(b'%');
            bytes.extend(part.bytes());
        }
    }

    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the value of the `Authorization` header. `url_user` is the `USER:PASSWORD` part of the
/// URL. A bearer token takes precedence over a password.
fn authorization(
    config: &ClientConfig,
    url_user: Option<String>,
) -> Result<Option<String>, StartError> {
    if let Some(token) = bearer_token(config)? {
        return Ok(Some(format!("Bearer {token}")));
    }

    let user_info = match auth_setting(config, BASIC_SOURCE_KEY) {
        None | Some("USER_INFO" | "URL") => auth_setting(config, "basic.auth.user.info")
            .map(str::to_owned)
            .or(url_user),
        Some("SASL_INHERIT") => Some(sasl_user_info(config)?),
        Some(source) => {
            let supported = "USER_INFO, URL and SASL_INHERIT";
            return Err(unsupported_source(
                config,
                BASIC_SOURCE_KEY,
                source,
                supported,
            ));
        }
    };
    Ok(user_info.as_deref().map(basic_authorization))
}

fn bearer_token(config: &ClientConfig) -> Result<Option<&str>, StartError> {
    match auth_setting(config, BEARER_SOURCE_KEY) {
        None | Some("STATIC_TOKEN") => Ok(auth_setting(config, "bearer.auth.token")),
        Some(source) => Err(unsupported_source(
            config,
            BEARER_SOURCE_KEY,
            source,
            "STATIC_TOKEN",
        )),
    }
}

/// Returns the `USER:PASSWORD` of the client's SASL login to the brokers.
fn sasl_user_info(config: &ClientConfig) -> Result<String, StartError> {
    let credentials = config.connection()?.login.map(|login| login.credentials);
    let Some(Credentials::Password { user, password }) = credentials else {
        let source = "SASL_INHERIT without a password";
        return Err(unsupported_source(
            config,
            BASIC_SOURCE_KEY,
            source,
            "USER_INFO and URL",
        ));
    };
    Ok(format!("{user}:{password}"))
}

/// Returns a setting for authentication. Confluent's clients accept these keys with and without the
/// prefix.
fn auth_setting<'a>(config: &'a ClientConfig, key: &str) -> Option<&'a str> {
    config
        .get(&format!("{KEY_PREFIX}{key}"))
        .or_else(|| config.get(key))
}

/// Returns the error for the setting `key`, which selects an unsupported source of credentials.
fn unsupported_source(
    config: &ClientConfig,
    key: &str,
    source: &str,
    supported: &str,
) -> StartError {
    let problem = format!("{source} is not supported; supported are {supported}");
    StartError::from(config.locate(SettingError::new(key, problem)))
}

/// Returns the value of the `Authorization` header for `USER:PASSWORD`.
fn basic_authorization(user_info: &str) -> String {
    format!("Basic {}", BASE64.encode(user_info))
}

/// Encodes a subject as one segment of the path of a URL. Names such as `../x` are refused although
/// the slash is encoded, because some proxies decode a path before they normalize it.
pub(crate) fn path_segment(subject: &str) -> Result<String, RegistryError> {
    let is_relative = |part: &str| matches!(part, "." | "..");
    if subject.is_empty() || subject.split(['/', '\\']).any(is_relative) {
        return Err(RegistryError::InvalidSubject(subject.to_owned()));
    }

    let mut path = String::new();
    for byte in subject.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            path.push(char::from(byte));
        } else {
            path.push_str(&format!("%{byte:02X}"));
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_registry::TestRegistry;

    #[tokio::test]
    async fn a_node_that_did_not_respond_is_skipped_for_a_while() {
        let refusing =
            Registry::open(Some("127.0.0.1:1"), &ClientConfig::default()).expect("a URL");
        assert!(refusing.subjects().await.is_err());
        assert!(refusing.nodes[0].outage.lock().is_some());

        let server = TestRegistry::start(&[("/subjects", "[]")]);
        let registry = server.client();
        let fail_at = |since| {
            let reason = "response timed out".to_owned();
            *registry.nodes[0].outage.lock() = Some(Outage { since, reason });
        };

        fail_at(Instant::now() + Duration::from_secs(3600));
        let error = registry.subjects().await.expect_err("skipped").to_string();
        assert!(error.ends_with("response timed out"), "{error}");
        assert!(server.paths().is_empty());

        fail_at(Instant::now() - RETRY_BACKOFF);
        assert!(registry.subjects().await.is_ok());
    }

    #[test]
    fn credentials_are_removed_from_urls_and_belong_to_one_node() {
        let open = |urls| Registry::open(Some(urls), &ClientConfig::default());
        let registry =
            open("HTTP://u:a%40b%@one:1/x, [::1]:2, v:SEC/RET@three").expect("valid URLs");
        let nodes = registry
            .nodes
            .into_iter()
            .map(|node| (node.client.url().to_string(), node.authorization));
        let basic = |user: &str| Some(format!("Basic {}", BASE64.encode(user)));
        let expected = [
            ("http://one:1/x".to_owned(), basic("u:a@b%")),
            ("http://[::1]:2/".to_owned(), None),
            ("http://three/".to_owned(), basic("v:SEC/RET")),
        ];
        assert_eq!(nodes.collect::<Vec<_>>(), expected);

        for url in ["ftp://u:SECRET@host", "http://u:SECRET,x@host"] {
            let error = open(url).err().expect(url).to_string();
            assert!(!error.contains("SECRET"), "{error}");
        }
    }
}
