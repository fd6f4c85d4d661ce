//! Calls that validate, create and update the settings of a connector.
//!
//! Each call first plans an `Edit`, which has the unmasked settings for the worker and the masked
//! changes for the caller. The edit is then either validated or saved.
//!
//! In a *masked* value, each secret is replaced by `MASK`. A *reference* is a placeholder such as
//! `${file:/path:key}`, which the worker resolves with a config provider.

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::mask_in_background;
use crate::connector::CLASS;
use crate::rest::{config_path, connector_path, parse, plugin_config_path};
use crate::secrets::Secrets;
use crate::{Connect, ConnectError, Definition, MASK, Patch, Settings};

/// Change of one setting with masked values, for previews and audit lines. `None` means that the
/// setting is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

/// Result of a validation. The settings are valid if no field has errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Validation {
    /// Changes that saving the settings would make.
    pub changes: Vec<Change>,
    pub fields: Vec<Field>,
}

/// Validation result of one setting. It omits the value, because the worker returns it with
/// references resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Field {
    pub name: String,
    /// `None` if the plugin reports an error for a setting that it does not define.
    pub definition: Option<Definition>,
    pub errors: Vec<String>,
    pub recommended_values: Vec<String>,
    /// Whether the setting applies, given the values of the other settings.
    pub visible: bool,
}

/// Unmasked response to a validation request.
#[derive(Deserialize)]
struct RawValidation {
    configs: Vec<RawField>,
}

#[derive(Deserialize)]
struct RawField {
    definition: Option<Definition>,
    value: Option<RawValue>,
}

#[derive(Deserialize)]
struct RawValue {
    name: String,
    value: Option<String>,
    errors: Vec<String>,
    recommended_values: Vec<Option<String>>,
    visible: bool,
}

/// A change of a connector that has not been sent yet.
struct Edit {
    /// Unmasked values of the changed settings.
    patch: Patch,
    /// All unmasked settings after the change.
    settings: Settings,
    /// Secrets of the old and the new settings.
    secrets: Secrets,
    changes: Vec<Change>,
}

/// A requested value that differs from the stored one.
struct Difference<'a> {
    key: &'a str,
    masked_old: Option<String>,
    new: Option<&'a str>,
}

impl Connect {
    /// Validates the arguments of [`create`](Self::create) without saving them.
    pub async fn validate_create(
        &self,
        name: &str,
        settings: &Settings,
    ) -> Result<Validation, ConnectError> {
        let edit = self.plan_create(name, settings).await?;
        self.validate(edit).await
    }

    /// Creates and starts a connector, and returns its masked settings as changes. Fails if a value
    /// contains [`MASK`].
    pub async fn create(
        &self,
        name: &str,
        settings: &Settings,
    ) -> Result<Vec<Change>, ConnectError> {
        let edit = self.plan_create(name, settings).await?;

        let request = json!({ "name": name, "config": edit.settings });
        self.rest
            .send(Method::POST, "connectors", Some(request), &edit.secrets)
            .await?;
        Ok(edit.changes)
    }

    /// Validates the settings that [`update`](Self::update) would produce, including the stored
    /// secrets, without saving them.
    pub async fn validate_update(
        &self,
        name: &str,
        patch: &Patch,
    ) -> Result<Validation, ConnectError> {
        let (stored, secrets) = self.stored_settings(name).await?;
        let edit = self.plan(stored, secrets, patch).await?;
        self.validate(edit).await
    }

    /// Changes settings of a connector, and returns the changes. Requires workers of Apache Kafka
    /// 3.8 or later.
    ///
    /// Values that equal those in [`Connector::settings`](crate::Connector::settings) are not sent,
    /// so `patch` may contain all fields of a form. Fails if any other value contains [`MASK`].
    pub async fn update(&self, name: &str, patch: &Patch) -> Result<Vec<Change>, ConnectError> {
        let path = config_path(name)?;
        let (stored, secrets) = self.stored_settings(name).await?;
        let edit = self.plan(stored, secrets, patch).await?;

        if !edit.patch.is_empty() {
            self.rest
                .send(Method::PATCH, &path, Some(json!(edit.patch)), &edit.secrets)
                .await?;
        }
        Ok(edit.changes)
    }

    /// Plans a new connector as a patch of empty settings.
    async fn plan_create(&self, name: &str, settings: &Settings) -> Result<Edit, ConnectError> {
        // No later request could address a connector with an invalid name.
        connector_path(name)?;

        let mut patch: Patch = settings
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect();
        patch.insert("name".to_owned(), Some(name.to_owned()));
        self.plan(Settings::new(), Secrets::default(), &patch).await
    }

    /// Applies `requested` to the stored `settings`, whose secrets are `secrets`.
    async fn plan(
        &self,
        mut settings: Settings,
        mut secrets: Secrets,
        requested: &Patch,
    ) -> Result<Edit, ConnectError> {
        let differences = differences(&settings, &secrets, requested)?;

        let mut patch = Patch::new();
        for &Difference { key, new, .. } in &differences {
            match new {
                Some(new) => settings.insert(key.to_owned(), new.to_owned()),
                None => settings.remove(key),
            };
            patch.insert(key.to_owned(), new.map(str::to_owned));
        }

        // The change can add secrets and plugins, so the new values are masked only after the
        // secrets of the resulting settings are known.
        let password_keys = self.password_keys(&[&settings]).await;
        secrets.add_settings(&settings, &password_keys);
        let changes = differences
            .into_iter()
            .map(|difference| difference.mask(&secrets))
            .collect();

        Ok(Edit {
            patch,
            settings,
            secrets,
            changes,
        })
    }

    async fn validate(&self, edit: Edit) -> Result<Validation, ConnectError> {
        // Without a class, the name is empty, which `plugin_config_path` rejects.
        let class = edit.settings.get(CLASS).map_or("", |class| class.trim());
        let path = format!("{}/validate", plugin_config_path(class)?);
        let request = json!(edit.settings);
        let response = self
            .rest
            .send(Method::PUT, &path, Some(request), &edit.secrets)
            .await?;

        mask_in_background(move || {
            let validation: RawValidation = parse(&response)?;
            Ok(validation.mask(edit))
        })
        .await?
    }
}

/// Returns the `requested` values that change the `stored` settings, whose secrets are `secrets`.
/// Fails if one contains [`MASK`].
fn differences<'a>(
    stored: &Settings,
    secrets: &Secrets,
    requested: &'a Patch,
) -> Result<Vec<Difference<'a>>, ConnectError> {
    let mut differences = Vec::new();
    for (key, new) in requested {
        // The new value is compared with the masked old value. A form that returns the mask
        // unchanged thus leaves the secret as it is. Comparing with the unmasked value would let a
        // user test passwords: a correct guess would be reported as no change.
        let masked_old = stored.get(key).map(|old| secrets.mask_setting(key, old));
        if masked_old == *new {
            continue;
        }

        // The user has edited a masked value, such as the host of a URL with a password. Saving it
        // would replace the password by the mask.
        let new = new.as_deref();
        if new.is_some_and(|new| new.contains(MASK)) {
            return Err(ConnectError::ContainsMask(key.clone()));
        }

        differences.push(Difference {
            key,
            masked_old,
            new,
        });
    }
    Ok(differences)
}

impl Difference<'_> {
    fn mask(self, secrets: &Secrets) -> Change {
        Change {
            key: self.key.to_owned(),
            old: self.masked_old,
            new: self.new.map(|new| secrets.mask_setting(self.key, new)),
        }
    }
}

impl RawValidation {
    fn mask(self, edit: Edit) -> Validation {
        // The worker has resolved the references to config providers, and any message can quote the
        // results.
        let mut secrets = edit.secrets;
        for raw in self.configs.iter().filter_map(|field| field.value.as_ref()) {
            secrets.add_resolved_value(&raw.name, raw.value.as_deref().unwrap_or_default());
        }

        let fields = self
            .configs
            .into_iter()
            .filter_map(|field| field.mask(&secrets))
            .collect();
        Validation {
            changes: edit.changes,
            fields,
        }
    }
}

impl RawField {
    /// Returns `None` if the worker has no result for this setting.
    fn mask(self, secrets: &Secrets) -> Option<Field> {
        let raw = self.value?;
        let errors = raw.errors.iter().map(|error| secrets.mask(error)).collect();

        // The values that a plugin recommends for a password may be passwords themselves.
        let is_password = self
            .definition
            .as_ref()
            .is_some_and(Definition::is_password);
        let recommended_values = if is_password {
            Vec::new()
        } else {
            raw.recommended_values
                .iter()
                .flatten()
                .map(|value| secrets.mask(value))
                .collect()
        };

        Some(Field {
            name: raw.name,
            definition: self.definition.map(|definition| definition.mask(secrets)),
            errors,
            recommended_values,
            visible: raw.visible,
        })
    }
}
