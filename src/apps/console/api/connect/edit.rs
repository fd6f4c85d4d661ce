//! Creates connectors and edits their settings. The preview is a validation by the worker, which
//! already runs the plugin.
//!
//! To *mask* a secret or a topic name is to replace it by a placeholder.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use axum::http::Method;
use ottla_client_connect::{ConnectError, MASK, Patch, Settings, Validation, config_path};
use serde::Deserialize;
use serde_json::{Value, json};

use super::changes::resource;
use super::hidden::HiddenTopics;
use super::{failure, find_cluster, operate};
use crate::connect_clusters::Cluster;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Change, Difference, Preview, curl};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Create {
    cluster: String,
    connector: String,
    settings: Settings,
}

impl Change for Create {
    const NAME: &'static str = "create-connector";
    const SUMMARY: &'static str = "Create a connector";
    type Plan = ();

    fn access() -> Access<Self> {
        operate()
    }

    fn resource(&self) -> String {
        resource(&self.cluster, &self.connector)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let name = &self.connector;
        let cluster = find_cluster(call, &self.cluster)?;
        cluster.check_editing()?;
        if !self.settings.contains_key("connector.class") {
            return Err(Error::invalid("The setting connector.class is required."));
        }

        match cluster.client()?.connector(name).await {
            Ok(_) => {
                let why = format!("Connector {name} already exists.");
                return Err(Error::new(Code::Conflict, why));
            }
            Err(ConnectError::Refused { status: 404, .. }) => {}
            Err(error) => return Err(failure(call, cluster, error)),
        }

        let validation = cluster
            .client()?
            .validate_create(name, &self.settings)
            .await;
        let differences = differences(call, cluster, validation)?;

        let body = json!({ "name": name, "config": new_values(&differences) });
        let preview = Preview {
            summary: format!("Create connector {name}"),
            differences,
            consequences: consequences("The connector starts at once.", &body),
            command: command(cluster, &Method::POST, "connectors", &body),
            confirm: None,
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        cluster
            .client()?
            .create(&self.connector, &self.settings)
            .await
            .map_err(|error| failure(call, cluster, error))?;
        Ok(())
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Edit {
    cluster: String,
    connector: String,
    settings: Patch,
}

impl Change for Edit {
    const NAME: &'static str = "edit-connector";
    const SUMMARY: &'static str = "Edit the settings of a connector";
    type Plan = ();

    fn access() -> Access<Self> {
        operate()
    }

    fn resource(&self) -> String {
        resource(&self.cluster, &self.connector)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let name = &self.connector;
        let cluster = find_cluster(call, &self.cluster)?;
        cluster.check_editing()?;

        let validation = cluster
            .client()?
            .validate_update(name, &self.settings)
            .await;
        let differences = differences(call, cluster, validation)?;
        if differences.is_empty() {
            return Err(Error::invalid("The connector already has these settings."));
        }

        let path = config_path(name).map_err(|error| cluster.error(error))?;
        let body = json!(new_values(&differences));
        let preview = Preview {
            summary: format!("Edit connector {name}"),
            differences,
            consequences: consequences(
                "A running connector restarts with the new settings.",
                &body,
            ),
            command: command(cluster, &Method::PATCH, &path, &body),
            confirm: None,
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        cluster
            .client()?
            .update(&self.connector, &self.settings)
            .await
            .map_err(|error| failure(call, cluster, error))?;
        Ok(())
    }
}

/// Returns the masked changes, or an error with one line for each invalid setting.
fn differences(
    call: &Call,
    cluster: &Cluster,
    validation: Result<Validation, ConnectError>,
) -> Result<Vec<Difference>, Error> {
    let Validation { changes, fields } =
        validation.map_err(|error| failure(call, cluster, error))?;
    let hidden = HiddenTopics::of(call);

    let problems: Vec<String> = fields
        .iter()
        .filter_map(|field| {
            let error = field.errors.first()?;
            Some(format!("{}: {}", field.name, sentence(error)))
        })
        .collect();
    if !problems.is_empty() {
        return Err(Error::invalid(hidden.mask(&problems.join("\n"))));
    }

    let differences = changes.into_iter().map(|change| Difference {
        old: change.old.map(|old| hidden.mask_setting(&change.key, &old)),
        new: change.new,
        name: change.key,
    });
    Ok(differences.collect())
}

fn new_values(differences: &[Difference]) -> Patch {
    differences
        .iter()
        .map(|changed| (changed.name.clone(), changed.new.clone()))
        .collect()
}

/// The body is built from the differences, in which each secret is masked.
fn has_secret(body: &Value) -> bool {
    body.to_string().contains(MASK)
}

/// Returns the equivalent curl command. With a masked secret, the command would save the mask, so
/// it then reads the settings from a file.
fn command(cluster: &Cluster, method: &Method, path: &str, body: &Value) -> String {
    let data = if has_secret(body) {
        "@connector.json".to_owned()
    } else {
        body.to_string()
    };
    curl(&cluster.settings.service, method, path, Some(&data))
}

fn consequences(effect: &str, body: &Value) -> Vec<String> {
    let mut consequences = vec![effect.to_owned()];
    if has_secret(body) {
        let storage = "Connect stores secrets as plain text. A reference such as ${file:PATH:KEY} \
                       avoids this.";
        let file =
            "The command reads the settings from connector.json, a file that you must write.";
        consequences.extend([storage.to_owned(), file.to_owned()]);
    }
    consequences
}
