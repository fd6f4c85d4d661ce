//! Changes the subjects of a schema registry: registers and deletes versions, and sets
//! compatibility levels.

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::registry::{Registry, RegistryError, RegistryUnavailable, StoredSchema, path_segment};

const KINDS: [&str; 3] = ["AVRO", "PROTOBUF", "JSON"];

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
        let version = version.map(|version| format!("/versions/{version}"));
        Ok(Self {
            method: Method::DELETE,
            path: format!(
                "subjects/{}{}",
                path_segment(subject)?,
                version.unwrap_or_default()
            ),
            json: None,
        })
    }

    /// Sets the compatibility level of a subject, or without one the registry's default. Without a
    /// level, the default applies again.
    pub fn set_compatibility(
        subject: Option<&str>,
        level: Option<&str>,
    ) -> Result<Self, RegistryError> {
        Ok(Self {
            method: level.map_or(Method::DELETE, |_| Method::PUT),
            path: match subject {
                Some(subject) => format!("config/{}", path_segment(subject)?),
                None => "config".to_owned(),
            },
            json: level.map(|level| json!({ "compatibility": level }).to_string()),
        })
    }
}

fn request_body(schema: &StoredSchema) -> Result<String, RegistryError> {
    let invalid = |why: String| RegistryError::Schema(why.into());
    if !KINDS.contains(&schema.kind.as_str()) {
        return Err(invalid(format!(
            "the type of a schema must be one of {}",
            KINDS.join(", ")
        )));
    }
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

/// Finds a URL that is neither in the document, a reference, nor a standard dialect. The JSON
/// parser has limited the depth.
fn foreign_url<'a>(value: &'a Value, schema: &StoredSchema) -> Option<&'a str> {
    let is_foreign = |key: &str, url: &str| match key {
        "$schema" => !["http://json-schema.org/", "https://json-schema.org/"]
            .iter()
            .any(|site| url.starts_with(site)),
        "$ref" | "$dynamicRef" | "$recursiveRef" => {
            let document = url.split('#').next().unwrap_or_default();
            !document.is_empty() && !schema.references.iter().any(|known| known.name == document)
        }
        _ => false,
    };
    match value {
        Value::Array(values) => values.iter().find_map(|value| foreign_url(value, schema)),
        Value::Object(members) => members
            .iter()
            .find_map(|(key, value)| match value.as_str() {
                Some(url) => is_foreign(key, url).then_some(url),
                None => foreign_url(value, schema),
            }),
        _ => None,
    }
}

#[derive(Deserialize)]
struct Registered {
    version: i32,
}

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
        let response = self
            .send(change.method.clone(), &change.path, change.json.clone())
            .await?;
        let missing = || {
            RegistryError::NotFound(
                "this subject or version, or does not support the request".to_owned(),
            )
        };
        response.map(drop).ok_or_else(missing)
    }

    /// Returns the version under which a subject already has this schema.
    pub async fn find_version(
        &self,
        subject: &str,
        schema: &StoredSchema,
    ) -> Result<Option<i32>, RegistryError> {
        let path = format!("subjects/{}", path_segment(subject)?);
        let found: Option<Registered> = self.query(&path, schema).await?;
        Ok(found.map(|found| found.version))
    }

    /// Returns the reasons why the compatibility level of an existing subject forbids this schema.
    /// Empty if it is allowed.
    pub async fn incompatibilities(
        &self,
        subject: &str,
        schema: &StoredSchema,
    ) -> Result<Vec<String>, RegistryError> {
        let versions = format!("compatibility/subjects/{}/versions", path_segment(subject)?);
        // Older registries can only compare with one version, which ignores transitive levels.
        for path in [
            format!("{versions}?verbose=true"),
            format!("{versions}/latest?verbose=true"),
        ] {
            let Some(verdict) = self.query::<Verdict>(&path, schema).await? else {
                continue;
            };
            if verdict.is_compatible {
                return Ok(Vec::new());
            }
            let reasons = verdict.messages.filter(|reasons| !reasons.is_empty());
            return Ok(
                reasons.unwrap_or_else(|| vec!["The registry reports no details.".to_owned()])
            );
        }
        Err(RegistryError::NotFound(format!("subject {subject}")))
    }

    /// Sends a POST request that changes nothing.
    async fn query<T: DeserializeOwned>(
        &self,
        path: &str,
        schema: &StoredSchema,
    ) -> Result<Option<T>, RegistryError> {
        let body = self
            .send(Method::POST, path, Some(request_body(schema)?))
            .await?;
        let parsed = body.map(|body| serde_json::from_slice(&body)).transpose();
        parsed.map_err(|error| unavailable(format!("invalid response: {error}")))
    }

    /// Returns the body of the response, or `None` if the registry has nothing at this path.
    async fn send(
        &self,
        method: Method,
        path: &str,
        json: Option<String>,
    ) -> Result<Option<Bytes>, RegistryError> {
        let response = self
            .send_once(method, path, json.unwrap_or_default().into())
            .await;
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
