//! Reads schemas from a registry with Confluent's HTTP API.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::{ClientConfig, Credentials, SettingError, StartError};
use ottla_peers::http_client::{HttpClient, HttpError};
use serde::Deserialize;
use thiserror::Error;
use uuid::Uuid;

use crate::input::Invalid;

const URL: &str = "schema.registry.url";
const PREFIX: &str = "schema.registry.";
/// Maximum total size of a schema and its references, and maximum number of references.
const SCHEMA_BYTES_MAX: usize = 8 << 20;
const REFERENCES_MAX: usize = 1000;

/// Identifies a schema in the registry.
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

/// A schema with the schemas that it refers to.
pub struct SchemaText {
    pub kind: String,
    pub text: String,
    /// Referenced schemas in dependency order: each comes after the schemas that it references.
    pub references: Vec<String>,
}

pub enum RegistryError {
    /// The schema is too large, or a schema that it refers to is missing.
    Schema(Invalid),
    Unavailable(RegistryUnavailable),
}

/// Reason why the settings do not select a usable registry.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("schema.registry.url is not set")]
    MissingUrl,
    /// The error message omits the URL, because a malformed URL could contain a password anywhere.
    #[error(
        "invalid URL of the schema registry: expected http[s]://[USER:PASSWORD@]HOST[:PORT], with %2C for a comma"
    )]
    InvalidUrl,
    #[error(transparent)]
    Settings(#[from] StartError),
}

/// No node of the registry has answered a request successfully.
#[derive(Debug, Error)]
#[error("failed to read {schema} from the schema registry: {}", failures.join("; "))]
pub struct RegistryUnavailable {
    /// Description of the requested schema.
    pub schema: String,
    /// Address and failure of each node.
    pub failures: Vec<String>,
}

#[derive(Deserialize)]
struct Response {
    schema: String,
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Clone, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Reference {
    subject: String,
    version: i32,
}

/// Client for a schema registry.
pub struct Registry {
    /// Nodes of the registry. Each has all schemas.
    nodes: Vec<Node>,
}

struct Node {
    /// Client for the URL of the node, with the credentials removed from the URL.
    client: HttpClient,
    authorization: Option<String>,
}

impl Registry {
    /// Creates a client from the settings of Confluent's clients. `url` overrides `schema.registry.url`.
    pub fn open(url: Option<&str>, config: &ClientConfig) -> Result<Self, OpenError> {
        let urls = url.or_else(|| config.get(URL)).ok_or(OpenError::MissingUrl)?;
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
            });
        }
        Ok(Self { nodes })
    }

    /// Reads a schema, and all schemas that it refers to. Returns `None` if the registry does not have the id.
    pub(crate) async fn schema(&self, id: &SchemaId) -> Result<Option<SchemaText>, RegistryError> {
        let kind = match id {
            SchemaId::Number(_) => "ids",
            SchemaId::Guid(_) => "guids",
        };
        let found = self
            .get(&format!("schemas/{kind}/{id}"), &format!("schema {id}"))
            .await?;
        let Some(found) = found else {
            return Ok(None);
        };
        let kind = found.kind.unwrap_or_else(|| "AVRO".to_owned());
        let mut references = Vec::new();
        let mut size = found.schema.len();
        // Records with a JSON Schema are plain JSON, so decoding them does not need the referenced schemas.
        let direct = found.references.filter(|_| kind != "JSON").unwrap_or_default();
        // Depth-first search: the schemas on the current path, each with the references that remain to be read.
        let mut stack = vec![(found.schema, direct)];
        let mut known = BTreeSet::new();
        while let Some((_, remaining)) = stack.last_mut() {
            let Some(reference) = remaining.pop() else {
                references.extend(stack.pop().map(|(text, _)| text));
                continue;
            };
            if !known.insert(reference.clone()) {
                continue;
            }
            let Reference { subject, version } = &reference;
            let path = format!("subjects/{}/versions/{version}?deleted=true", encoded(subject));
            let what = format!("version {version} of {subject}, to which schema {id} refers");
            let missing =
                || RegistryError::Schema(format!("the schema registry does not have {what}").into());
            let found = self.get(&path, &what).await?.ok_or_else(missing)?;
            size += found.schema.len();
            if known.len() > REFERENCES_MAX || size > SCHEMA_BYTES_MAX {
                let reason = format!("schema {id} is too large or has too many references");
                return Err(RegistryError::Schema(reason.into()));
            }
            stack.push((found.schema, found.references.unwrap_or_default()));
        }
        let text = references.pop().unwrap_or_default();
        Ok(Some(SchemaText {
            kind,
            text,
            references,
        }))
    }

    /// Sends a GET request to the first node that responds. `what` names the schema in errors. Returns `None` for status 404.
    async fn get(&self, path: &str, what: &str) -> Result<Option<Response>, RegistryError> {
        let mut failures = Vec::new();
        for Node {
            client,
            authorization,
        } in &self.nodes
        {
            let response = client.get_below(path, authorization.as_deref()).await;
            let host = client
                .url()
                .authority()
                .map_or("", |authority| authority.as_str());
            let failure = match response {
                Ok(response) => match serde_json::from_slice(&response) {
                    Ok(response) => return Ok(Some(response)),
                    Err(error) => format!("invalid response: {error}"),
                },
                Err(HttpError::Status(status)) if status == 404 => return Ok(None),
                Err(HttpError::Status(status)) if status == 401 || status == 403 => {
                    format!("{status}; the credentials are in basic.auth.user.info or bearer.auth.token")
                }
                Err(error) => error.to_string(),
            };
            failures.push(format!("{host}: {failure}"));
        }
        let schema = what.to_owned();
        Err(RegistryError::Unavailable(RegistryUnavailable {
            schema,
            failures,
        }))
    }
}

/// Splits a URL into the URL without credentials, and `USER:PASSWORD`. The credentials end at the last `@`, so a password
/// may contain a slash. Returns `None` for an invalid scheme or port.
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

/// Returns the value of the `Authorization` header. `url_user` is the `USER:PASSWORD` part of the URL.
fn authorization(config: &ClientConfig, url_user: Option<String>) -> Result<Option<String>, StartError> {
    // Confluent's clients accept these keys with and without the prefix.
    let get = |key: &str| config.get(&format!("{PREFIX}{key}")).or_else(|| config.get(key));
    let refuse = |key: &str, source: &str, supported: &str| {
        let problem = format!("{source} is not supported; supported are {supported}");
        Err(StartError::from(config.locate(SettingError::new(key, problem))))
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
        None | Some("USER_INFO" | "URL") => get("basic.auth.user.info").map(str::to_owned).or(url_user),
        Some(source) => return refuse(BASIC_SOURCE, source, "USER_INFO, URL and SASL_INHERIT"),
    };
    Ok(user.map(|user| format!("Basic {}", BASE64.encode(user))))
}

/// Encodes a subject for the path of a URL.
fn encoded(subject: &str) -> String {
    let mut path = String::new();
    for byte in subject.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            path.push(char::from(byte));
        } else {
            path.push_str(&format!("%{byte:02X}"));
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_urls_and_belong_to_one_node() {
        let open = |urls| Registry::open(Some(urls), &ClientConfig::default());
        let registry = open("HTTP://u:a%40b%@one:1/x, [::1]:2, v:SEC/RET@three").expect("valid URLs");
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
