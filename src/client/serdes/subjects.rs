//! Lists the subjects of a schema registry, with their versions and compatibility levels.
//!
//! A *subject* is a name, such as `orders-value`, under which the registry keeps the versions of a
//! schema. A *node* is one server of the registry.

use serde::{Deserialize, Serialize};

use crate::registry::{Registry, RegistryError, StoredSchema, path_segment};

/// One version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
    /// Id of the schema, as records contain it.
    pub id: u32,
    #[serde(flatten)]
    pub schema: StoredSchema,
}

/// The rule by which the registry accepts new versions of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Compatibility {
    /// For example `BACKWARD` or `FULL_TRANSITIVE`. `None` if the registry does not report a level.
    pub level: Option<String>,
    /// Whether the subject has no level of its own, so that the registry's default applies.
    pub is_default: bool,
}

#[derive(Deserialize)]
struct ConfigResponse {
    #[serde(rename = "compatibilityLevel")]
    level: Option<String>,
}

/// Each of these requests fails with [`RegistryError::Unavailable`] if no node responds, and with
/// [`RegistryError::InvalidSubject`] for a name such as `..`.
impl Registry {
    /// Returns the names of all subjects, sorted.
    pub async fn subjects(&self) -> Result<Vec<String>, RegistryError> {
        let mut subjects: Vec<String> = self.get("subjects", "the list of subjects").await?;
        subjects.sort_unstable();
        Ok(subjects)
    }

    /// Returns the version numbers of a subject, oldest first, or [`RegistryError::NotFound`].
    pub async fn versions(&self, subject: &str) -> Result<Vec<i32>, RegistryError> {
        let path = format!("subjects/{}/versions", path_segment(subject)?);
        let mut versions: Vec<i32> = self.get(&path, &format!("subject {subject}")).await?;
        versions.sort_unstable();
        Ok(versions)
    }

    /// Returns a version of a subject, or [`RegistryError::NotFound`]. `None` selects the latest
    /// version.
    pub async fn version(
        &self,
        subject: &str,
        version: Option<i32>,
    ) -> Result<SubjectVersion, RegistryError> {
        let what = match version {
            Some(version) => format!("version {version} of {subject}"),
            None => format!("subject {subject}"),
        };
        let version = match version {
            Some(version) => version.to_string(),
            None => "latest".to_owned(),
        };

        let path = format!("subjects/{}/versions/{version}", path_segment(subject)?);
        self.get(&path, &what).await
    }

    /// Returns the compatibility level that applies to a subject. The subject does not have to
    /// exist.
    pub async fn compatibility(&self, subject: &str) -> Result<Compatibility, RegistryError> {
        let path = format!("config/{}", path_segment(subject)?);
        let mut level = self.level(&path).await?;

        let is_default = level.is_none();
        if is_default {
            level = self.default_compatibility().await?;
        }
        Ok(Compatibility { level, is_default })
    }

    /// Returns the level of the subjects that have none of their own. `None` if the registry does
    /// not report it.
    pub async fn default_compatibility(&self) -> Result<Option<String>, RegistryError> {
        self.level("config").await
    }

    /// Reads a compatibility level. Returns `None` if the registry has none at this path.
    async fn level(&self, path: &str) -> Result<Option<String>, RegistryError> {
        let response: Result<ConfigResponse, _> = self.get(path, "the compatibility level").await;
        match response {
            Ok(config) => Ok(config.level),
            Err(RegistryError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::SchemaId;
    use crate::test_registry::TestRegistry;

    #[tokio::test]
    async fn subjects_versions_and_levels_are_read() {
        let latest = r#"{"subject":"a","version":2,"id":7,"schema":"\"B\"",
            "references":[{"name":"B","subject":"b","version":1}]}"#;
        let server = TestRegistry::start(&[
            ("/subjects", r#"["b","a"]"#),
            ("/subjects/a/versions", "[2,1]"),
            ("/subjects/a/versions/latest", latest),
            ("/config/a", r#"{"compatibilityLevel":"FULL"}"#),
            ("/config", r#"{"compatibilityLevel":"BACKWARD"}"#),
        ]);
        let registry = server.client();

        assert_eq!(registry.subjects().await.unwrap(), ["a", "b"]);
        assert_eq!(registry.versions("a").await.unwrap(), [1, 2]);

        let latest = registry.version("a", None).await.unwrap();
        assert_eq!((latest.id, latest.schema.kind.as_str()), (7, "AVRO"));
        assert_eq!(latest.schema.references[0].subject, "b");

        let missing = registry.version("a", Some(3)).await;
        assert!(matches!(missing, Err(RegistryError::NotFound(_))));

        for (subject, level, is_default) in [("a", "FULL", false), ("b", "BACKWARD", true)] {
            let found = registry.compatibility(subject).await.unwrap();
            assert_eq!(
                (found.level.as_deref(), found.is_default),
                (Some(level), is_default)
            );
        }
    }

    #[tokio::test]
    async fn names_reach_only_their_own_path() {
        let hostile = r#"{"schema":"int","references":[{"name":"x","subject":"..","version":1}]}"#;
        let server = TestRegistry::start(&[("/schemas/ids/1", hostile)]);
        let registry = server.client();

        for name in ["", ".", "..", "../x", "a/../../config", "..\\x"] {
            let errors = [
                registry.versions(name).await.err(),
                registry.version(name, None).await.err(),
                registry.compatibility(name).await.err(),
            ];
            for error in errors {
                assert!(
                    matches!(error, Some(RegistryError::InvalidSubject(_))),
                    "{name}"
                );
            }
        }

        let id = SchemaId::Number(1);
        let schema = registry.schema(&id).await.unwrap();
        assert!(registry.with_references(&id, schema).await.is_err());
        assert_eq!(server.paths(), ["/schemas/ids/1"]);

        for (name, segment) in [
            ("%2e%2e", "%252e%252e"),
            ("a?b", "a%3Fb"),
            ("a#b", "a%23b"),
            ("//host/x", "%2F%2Fhost%2Fx"),
            ("..;\r\n", "..%3B%0D%0A"),
        ] {
            assert!(matches!(
                registry.versions(name).await,
                Err(RegistryError::NotFound(_))
            ));
            assert_eq!(
                server.paths().pop(),
                Some(format!("/subjects/{segment}/versions"))
            );
        }
    }

    #[tokio::test]
    async fn redirects_are_not_followed() {
        let trap = TestRegistry::start(&[("/subjects", "[]")]);
        let server = TestRegistry::start(&[("/subjects", &format!("{}/subjects", trap.url))]);
        let error = server.client().subjects().await.unwrap_err().to_string();
        assert!(error.contains("307"), "{error}");
        assert!(trap.paths().is_empty());
    }
}
