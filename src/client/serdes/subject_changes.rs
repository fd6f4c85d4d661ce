//! Changes the subjects of a schema registry: registers and deletes versions, and sets
//! compatibility levels.
//!
//! A *subject* is a name, such as `orders-value`, under which the registry keeps the versions of a
//! schema. Its *compatibility level*, such as `BACKWARD`, decides which new versions are accepted.
//! A *transitive* level compares a new version with all earlier ones, not only with the latest.

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::registry::{Registry, RegistryError, RegistryUnavailable, StoredSchema, path_segment};

/// Schema types that a registry supports.
const KINDS: [&str; 3] = ["AVRO", "PROTOBUF", "JSON"];
/// Prefixes of the URLs of the standard JSON Schema dialects.
const DIALECT_SITES: [&str; 2] = ["http://json-schema.org/", "https://json-schema.org/"];

/// A request that changes a subject. The fields allow the caller to show it before
/// [`Registry::apply`] sends it.
#[derive(Clone, Debug)]
pub struct SubjectChange {
    pub method: Method,
    /// Relative to the URL of the registry.
    pub path: String,
    pub json: Option<String>,
}

/// Each of these fails with [`RegistryError::InvalidSubject`] for a name such as `..`.
impl SubjectChange {
    /// Registers a version. Fails if a JSON Schema refers to a URL, because some registries would
    /// download it.
    pub fn register(subject: &str, schema: &StoredSchema) -> Result<Self, RegistryError> {
        Ok(Self {
            method: Method::POST,
            path: format!("subjects/{}/versions", path_segment(subject)?),
            json: Some(request_body(schema)?),
        })
    }

    /// Deletes one version, or all. Confluent's registry keeps their schemas by id; Apicurio
    /// Registry can remove them.
    pub fn delete(subject: &str, version: Option<i32>) -> Result<Self, RegistryError> {
        let subject = path_segment(subject)?;
        let path = match version {
            Some(version) => format!("subjects/{subject}/versions/{version}"),
            None => format!("subjects/{subject}"),
        };

        Ok(Self {
            method: Method::DELETE,
            path,
            json: None,
        })
    }

    /// Sets the compatibility level of a subject, or the registry's default if `subject` is `None`.
    /// If `level` is `None`, the setting is deleted, so that the default applies again.
    pub fn set_compatibility(
        subject: Option<&str>,
        level: Option<&str>,
    ) -> Result<Self, RegistryError> {
        let path = match subject {
            Some(subject) => format!("config/{}", path_segment(subject)?),
            None => "config".to_owned(),
        };
        let method = if level.is_some() {
            Method::PUT
        } else {
            Method::DELETE
        };
        let json = level.map(|level| json!({ "compatibility": level }).to_string());

        Ok(Self { method, path, json })
    }
}

/// Checks a schema, and returns the JSON that sends it to the registry.
fn request_body(schema: &StoredSchema) -> Result<String, RegistryError> {
    let invalid = |reason: String| RegistryError::Schema(reason.into());

    if !KINDS.contains(&schema.kind.as_str()) {
        let kinds = KINDS.join(", ");
        return Err(invalid(format!(
            "the type of a schema must be one of {kinds}"
        )));
    }

    // Avro schemas and JSON Schemas are JSON documents. Protobuf has a syntax of its own.
    if schema.kind != "PROTOBUF" {
        let document: Value = serde_json::from_str(&schema.text)
            .map_err(|error| invalid(format!("the schema is not valid JSON: {error}")))?;
        if let Some(url) = foreign_url(&document, schema) {
            return Err(invalid(format!(
                "the schema refers to {url}, which is not the name of a reference"
            )));
        }
    }

    let body =
        json!({"schemaType": schema.kind, "schema": schema.text, "references": schema.references});
    Ok(body.to_string())
}

/// Finds a URL that a registry might download. The recursion is bounded, because the JSON parser
/// has limited the depth.
fn foreign_url<'a>(value: &'a Value, schema: &StoredSchema) -> Option<&'a str> {
    match value {
        Value::Array(values) => values.iter().find_map(|value| foreign_url(value, schema)),
        Value::Object(members) => members.iter().find_map(|(key, value)| match value {
            Value::String(url) if is_foreign(key, url, schema) => Some(url.as_str()),
            Value::String(_) => None,
            _ => foreign_url(value, schema),
        }),
        _ => None,
    }
}

/// Returns whether the member `key` of a JSON Schema links to anything other than the document
/// itself, one of its references, or a standard dialect.
fn is_foreign(key: &str, url: &str, schema: &StoredSchema) -> bool {
    match key {
        "$schema" => !DIALECT_SITES.iter().any(|site| url.starts_with(site)),
        "$ref" | "$dynamicRef" | "$recursiveRef" => {
            let document = url.split('#').next().unwrap_or_default();
            let is_same_document = document.is_empty();
            !is_same_document
                && !schema
                    .references
                    .iter()
                    .any(|reference| reference.name == document)
        }
        _ => false,
    }
}

/// Response to the lookup of a schema in a subject.
#[derive(Deserialize)]
struct Registered {
    version: i32,
}

/// Response to a compatibility check.
#[derive(Deserialize)]
struct Verdict {
    is_compatible: bool,
    messages: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

/// If the registry rejects a schema or a change, the error is [`RegistryError::Schema`] with the
/// registry's message.
impl Registry {
    /// Sends a change.
    pub async fn apply(&self, change: &SubjectChange) -> Result<(), RegistryError> {
        let method = change.method.clone();
        let response = self.send(method, &change.path, change.json.clone()).await?;

        if response.is_none() {
            let what = "this subject or version, or does not support the request";
            return Err(RegistryError::NotFound(what.to_owned()));
        }
        Ok(())
    }

    /// Returns the version under which a subject already has this schema.
    pub async fn find_version(
        &self,
        subject: &str,
        schema: &StoredSchema,
    ) -> Result<Option<i32>, RegistryError> {
        let path = format!("subjects/{}", path_segment(subject)?);
        let registered: Option<Registered> = self.query(&path, schema).await?;
        Ok(registered.map(|registered| registered.version))
    }

    /// Returns the reasons why the compatibility level of an existing subject forbids this schema.
    /// Empty if it is allowed.
    pub async fn incompatibilities(
        &self,
        subject: &str,
        schema: &StoredSchema,
    ) -> Result<Vec<String>, RegistryError> {
        let versions = format!("compatibility/subjects/{}/versions", path_segment(subject)?);
        // The first path compares with all versions that the level requires. Older registries lack
        // it, so the second one is the fallback. It compares only with the latest version, even if
        // the level is transitive. If neither path exists, the subject is missing.
        let paths = [
            format!("{versions}?verbose=true"),
            format!("{versions}/latest?verbose=true"),
        ];

        for path in paths {
            let Some(verdict) = self.query::<Verdict>(&path, schema).await? else {
                continue;
            };

            if verdict.is_compatible {
                return Ok(Vec::new());
            }

            let mut reasons = verdict.messages.unwrap_or_default();
            if reasons.is_empty() {
                reasons.push("The registry reports no details.".to_owned());
            }
            return Ok(reasons);
        }

        Err(RegistryError::NotFound(format!("subject {subject}")))
    }

    /// Sends a POST request that changes nothing.
    async fn query<T: DeserializeOwned>(
        &self,
        path: &str,
        schema: &StoredSchema,
    ) -> Result<Option<T>, RegistryError> {
        let request = request_body(schema)?;
        let Some(body) = self.send(Method::POST, path, Some(request)).await? else {
            return Ok(None);
        };

        match serde_json::from_slice(&body) {
            Ok(response) => Ok(Some(response)),
            Err(error) => Err(unavailable(format!("invalid response: {error}"))),
        }
    }

    /// Returns the body of the response, or `None` if the registry has nothing at this path (404)
    /// or does not support the method there (405).
    async fn send(
        &self,
        method: Method,
        path: &str,
        json: Option<String>,
    ) -> Result<Option<Bytes>, RegistryError> {
        let request = Bytes::from(json.unwrap_or_default());
        let response = self.send_once(method, path, request).await;
        let (status, body) = response.map_err(unavailable)?;

        let message = || match serde_json::from_slice::<ErrorBody>(&body) {
            Ok(refusal) => refusal.message,
            Err(_) => status.to_string(),
        };
        match status {
            _ if status.is_success() => Ok(Some(body)),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Ok(None),
            _ if status.is_client_error() => Err(RegistryError::Schema(
                format!("the schema registry has refused the request: {}", message()).into(),
            )),
            _ => Err(unavailable(message())),
        }
    }
}

fn unavailable(failure: String) -> RegistryError {
    RegistryError::Unavailable(RegistryUnavailable {
        schema: "the response".to_owned(),
        failures: vec![failure],
    })
}
