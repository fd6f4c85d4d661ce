//! Reads schemas from a registry with Confluent's HTTP API.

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

const URL: &str = "schema.registry.url";
const PREFIX: &str = "schema.registry.";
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

struct Node {
    /// Client for the URL of the node, with the credentials removed from the URL.
    client: HttpClient,
    authorization: Option<String>,
    /// Time and reason of the last failed connection or timeout.
    outage: Mutex<Option<(Instant, String)>>,
}

impl Registry {
    /// Creates a client from the settings of Confluent's clients. `url` overrides
    /// `schema.registry.url`.
    pub fn open(url: Option<&str>, config: &ClientConfig) -> Result<Self, OpenError> {
        let urls = url
            .or_else(|| config.get(URL))
            .ok_or(OpenError::MissingUrl)?;
        let tls = config.tls_with_prefix(PREFIX)?;
        let mut nodes = Vec::new();
        for url in urls.split(',').map(str::trim) {
            let (url, url_user) = split_credentials(url).ok_or(OpenError::InvalidUrl)?;
            let location = WebLocation {
                url,
                tls: tls.clone().map(Box::new),
                connect_ms_max: None,
                read_ms_max: None,
            };
            let client = HttpClient::open(URL, location);
            nodes.push(Node {
                client: client.map_err(|error| StartError::from(config.locate(error)))?,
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
        let basic =
            |user: &String| format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
        let node = Node {
            client: HttpClient::open(key, service.location.clone())?,
            authorization: service.username.as_ref().map(basic),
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
        self.get(&format!("schemas/{kind}/{id}"), &format!("schema {id}"))
            .await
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
        let mut references = Vec::new();
        let mut size = schema.text.len();
        // Depth-first search: the schemas on the current path, each with the references that remain
        // to be read.
        let mut stack = vec![(schema.text, schema.references)];
        let mut known = BTreeSet::new();
        while let Some((text, mut remaining)) = stack.pop() {
            let Some(reference) = remaining.pop() else {
                references.push(text);
                continue;
            };
            stack.push((text, remaining));
            let Reference {
                subject, version, ..
            } = reference;
            if !known.insert((subject.clone(), version)) {
                continue;
            }
            let found = self.referenced(id, &subject, version).await?;
            let names = found
                .references
                .iter()
                .map(|next| next.name.len() + next.subject.len());
            size +=
                found.text.len() + names.sum::<usize>() + size_of_val(found.references.as_slice());
            if known.len() > REFERENCES_MAX || size > SCHEMA_BYTES_MAX {
                let reason = format!("schema {id} is too large or has too many references");
                return Err(RegistryError::Schema(reason.into()));
            }
            stack.push((found.text, found.references));
        }
        Ok(SchemaText {
            kind: schema.kind,
            text: references.pop().unwrap_or_default(),
            references,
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
            let host = node
                .client
                .url()
                .authority()
                .map_or("", |authority| authority.as_str());
            failures.push(format!("{host}: {failure}"));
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
        for Node {
            client,
            authorization,
            ..
        } in &self.nodes
        {
            let response = client.send_json(
                method.clone(),
                path,
                authorization.as_deref(),
                json.clone(),
                SCHEMA_BYTES_MAX,
            );
            match response.await {
                Err(HttpError::Connect(error)) => failures.push(error.to_string()),
                response => return response.map_err(|error| error.to_string()),
            }
        }
        Err(failures.join("; "))
    }
}

impl Node {
    /// Returns the body of the response, `None` for status 404, or a description of the failure.
    async fn get(&self, path: &str) -> Result<Option<Bytes>, String> {
        let outage = self.outage.lock().clone();
        if let Some((_, failure)) = outage.filter(|(since, _)| since.elapsed() < RETRY_BACKOFF) {
            return Err(failure);
        }
        match self
            .client
            .get_below(path, self.authorization.as_deref())
            .await
        {
            Ok(response) => Ok(Some(response)),
            Err(HttpError::Status(status)) if status == 404 => Ok(None),
            Err(HttpError::Status(status)) if status == 401 || status == 403 => Err(format!(
                "{status}; the credentials are in basic.auth.user.info or bearer.auth.token, or \
                 for the console in ottla.console.schema.registry.username and .password"
            )),
            Err(error) => {
                // Other errors can be specific to the path, and must not let one request block all
                // others.
                if matches!(error, HttpError::Connect(_) | HttpError::TimedOut(_)) {
                    *self.outage.lock() = Some((Instant::now(), error.to_string()));
                }
                Err(error.to_string())
            }
        }
    }
}

/// Splits a URL into the URL without credentials, and `USER:PASSWORD`. The credentials end at the
/// last `@`, so a password may contain a slash. Returns `None` for an invalid scheme or port.
fn split_credentials(url: &str) -> Option<(String, Option<String>)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let scheme = scheme.to_lowercase();
    let (user, rest) = match rest.rsplit_once('@') {
        Some((user, rest)) => (Some(decoded(user)), rest),
        None => (None, rest),
    };
    // Look for the port after the closing bracket, because an IPv6 address also contains colons.
    let port = rest.split('/').next()?.rsplit(']').next()?.split_once(':');
    let is_valid = ["http", "https"].contains(&scheme.as_str())
        && port.is_none_or(|(_, port)| port.parse::<u16>().is_ok());
    is_valid.then(|| (format!("{scheme}://{rest}"), user))
}

/// Decodes the percent-encoding of a URL. A percent sign without two hexadecimal digits is kept.
fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let digits = part.get(..2).filter(|digits| !digits.starts_with('+'));
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(part.bytes().skip(if byte.is_some() { 2 } else { 0 }));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the value of the `Authorization` header. `url_user` is the `USER:PASSWORD` part of the
/// URL.
fn authorization(
    config: &ClientConfig,
    url_user: Option<String>,
) -> Result<Option<String>, StartError> {
    // Confluent's clients accept these keys with and without the prefix.
    let get = |key: &str| {
        config
            .get(&format!("{PREFIX}{key}"))
            .or_else(|| config.get(key))
    };
    let refuse = |key: &str, source: &str, supported: &str| {
        let problem = format!("{source} is not supported; supported are {supported}");
        Err(StartError::from(
            config.locate(SettingError::new(key, problem)),
        ))
    };
    const BEARER_SOURCE: &str = "bearer.auth.credentials.source";
    const BASIC_SOURCE: &str = "basic.auth.credentials.source";
    match get(BEARER_SOURCE) {
        None | Some("STATIC_TOKEN") => {}
        Some(source) => return refuse(BEARER_SOURCE, source, "STATIC_TOKEN"),
    }
    if let Some(token) = get("bearer.auth.token") {
        return Ok(Some(format!("Bearer {token}")));
    }
    let user = match get(BASIC_SOURCE) {
        Some("SASL_INHERIT") => match config.connection()?.login.map(|login| login.credentials) {
            Some(Credentials::Password { user, password }) => Some(format!("{user}:{password}")),
            _ => {
                return refuse(
                    BASIC_SOURCE,
                    "SASL_INHERIT without a password",
                    "USER_INFO and URL",
                );
            }
        },
        None | Some("USER_INFO" | "URL") => {
            get("basic.auth.user.info").map(str::to_owned).or(url_user)
        }
        Some(source) => return refuse(BASIC_SOURCE, source, "USER_INFO, URL and SASL_INHERIT"),
    };
    Ok(user.map(|user| format!("Basic {}", BASE64.encode(user))))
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
        let fail_at =
            |time| *registry.nodes[0].outage.lock() = Some((time, "response timed out".to_owned()));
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
