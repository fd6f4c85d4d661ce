//! Users: the list of principals, and changes to SCRAM credentials.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::BTreeMap;

use ottla_api::authorizer::Operation::{Alter, Describe};
use ottla_client::{count, join};
use ottla_client_operations::access::acl_text::EVERYONE;
use ottla_client_operations::access::users::{self, MECHANISMS};
use ottla_config::SaslMechanism;
use ottla_metadata::Image;
use ottla_metadata::image::ScramMechanism;
use ottla_security::scram::{ITERATIONS_MIN, Mechanism};
use serde::{Deserialize, Serialize};

use super::on_cluster;
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

pub fn routes() -> Vec<Route> {
    let changes = [
        Route::change::<Create>(),
        Route::change::<ChangePassword>(),
        Route::change::<Delete>(),
    ];
    let summary = "List the principals that have a SCRAM password or ACLs";
    let list = Route::get("users", summary, on_cluster(Describe), list);
    changes.into_iter().flatten().chain([list]).collect()
}

#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "UserRow"))]
pub struct User {
    pub principal: String,
    /// Empty if the user has no SCRAM password.
    pub mechanisms: Vec<&'static str>,
    pub acls: usize,
}

/// Returns the principals that have SCRAM credentials or ACLs, in order.
pub fn all(image: &Image) -> Vec<User> {
    let mut users = BTreeMap::<String, User>::new();

    for (mechanism, name, _) in image.scram.iter() {
        let user = users.entry(format!("User:{name}")).or_default();
        user.mechanisms
            .extend(Mechanism::from_code(mechanism.code()).map(Mechanism::name));
    }

    for acl in image.acls.values().filter(|acl| acl.principal != EVERYONE) {
        users.entry(acl.principal.clone()).or_default().acls += 1;
    }

    users
        .into_iter()
        .map(|(principal, user)| User { principal, ..user })
        .collect()
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Principal,
    Acls,
}

async fn list(call: Call, paging: Paging<Column>) -> Result<Page<User>, Error> {
    call.blocking(move |call| {
        let mut users = all(&call.ctx.image());
        users.retain(|user| paging.matches(&user.principal));
        paging.page(users, |user| match paging.column() {
            Column::Principal => Some(SortKey::Text(user.principal.clone())),
            Column::Acls => Some(SortKey::Count(user.acls)),
        })
    })
    .await
}

/// The SCRAM credentials of a user, without their keys.
struct Credentials {
    mechanisms: Vec<Mechanism>,
    /// The largest number of iterations among the mechanisms.
    iterations: u32,
}

impl Credentials {
    /// Reads the credentials of a user from the metadata image. Fails if the user has none.
    fn of(call: &Call, name: &str) -> Result<Self, Error> {
        let image = call.ctx.image();

        let mut mechanisms = Vec::new();
        let mut iterations_max = None;
        for mechanism in MECHANISMS {
            if let Some(stored_as) = ScramMechanism::from_code(mechanism.code())
                && let Some(credential) = image.scram.get(stored_as, name)
            {
                mechanisms.push(mechanism);
                iterations_max = iterations_max.max(Some(credential.iterations));
            }
        }

        let Some(iterations) = iterations_max else {
            let why = format!("User {name} has no SCRAM password.");
            return Err(Error::new(Code::NotFound, why));
        };
        Ok(Self {
            mechanisms,
            iterations: iterations.unsigned_abs(),
        })
    }

    fn mechanism_names(&self) -> String {
        let names = self.mechanisms.iter().map(|mechanism| mechanism.name());
        join(names, ", ")
    }
}

/// It has no `Debug` and no `Serialize`, so that the password cannot reach a log or a response.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Login {
    user: String,
    password: String,
}

impl Login {
    fn check(&self) -> Result<(), Error> {
        if self.user.is_empty() || self.password.is_empty() {
            return Err(Error::invalid(
                "The name and the password must not be empty.",
            ));
        }
        Ok(())
    }

    /// Sets the password for each mechanism of the credentials.
    async fn store(&self, call: &Call, credentials: Credentials) -> Result<(), Error> {
        let Credentials {
            mechanisms,
            iterations,
        } = credentials;

        let client = call.client().await?;
        users::set_password(&client, &self.user, &mechanisms, iterations, &self.password).await?;
        Ok(())
    }
}

/// Returns whether `name` is the user of the console.
fn is_self(call: &Call, name: &str) -> bool {
    call.ctx.connection.principal.strip_prefix("User:") == Some(name)
}

/// Warns if this node logs in to other brokers with the SCRAM password of this user.
fn replication_warning(call: &Call, name: &str) -> Option<String> {
    let login = call.ctx.node.config.broker_link().ok()?.login?;
    let ottla_config::Credentials::Password { user, .. } = &login.credentials else {
        return None;
    };
    // PLAIN does not use the SCRAM credentials, so changing them does not affect such a login.
    if user != name || login.mechanism == SaslMechanism::Plain {
        return None;
    }

    Some(format!(
        "The brokers log in to each other as {name}. Their new connections fail, which stops \
         replication."
    ))
}

/// Returns a text such as `3 ACLs`, or `None` if the user has none.
async fn acl_count_text(call: &Call, name: &str) -> Result<Option<String>, Error> {
    let principal = format!("User:{name}");
    let count_acls = move |call: &Call| {
        let image = call.ctx.image();
        image
            .acls
            .values()
            .filter(|acl| acl.principal == principal)
            .count()
    };

    let acls = call.blocking(count_acls).await?;
    Ok((acls > 0).then(|| count(acls, "ACL")))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
struct Create(Login);

impl Change for Create {
    const NAME: &'static str = "create-user";
    const SUMMARY: &'static str = "Create a SCRAM user";
    type Plan = Credentials;

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("user/{}", self.0.user)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Credentials), Error> {
        self.0.check()?;
        let name = &self.0.user;
        if Credentials::of(call, name).is_ok() {
            let why = format!("User {name} exists already.");
            return Err(Error::new(Code::Conflict, why));
        }

        let credentials = Credentials {
            mechanisms: MECHANISMS.to_vec(),
            iterations: ITERATIONS_MIN,
        };

        let mut consequences = Vec::new();
        if let Some(acls) = acl_count_text(call, name).await? {
            consequences.push(format!(
                "This name already has {acls}, which the new password can use."
            ));
        }

        let preview = Preview {
            summary: format!("Create user {name}"),
            differences: vec![Difference {
                name: "mechanisms".to_owned(),
                old: None,
                new: Some(credentials.mechanism_names()),
            }],
            consequences,
            command: command("user create", name, &[]),
            confirm: None,
        };
        Ok((preview, credentials))
    }

    async fn apply(&self, call: &Call, credentials: Credentials) -> Result<(), Error> {
        self.0.store(call, credentials).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
struct ChangePassword(Login);

impl Change for ChangePassword {
    const NAME: &'static str = "change-password";
    const SUMMARY: &'static str = "Change the password of a SCRAM user";
    type Plan = Credentials;

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("user/{}", self.0.user)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Credentials), Error> {
        self.0.check()?;
        let name = &self.0.user;
        let credentials = Credentials::of(call, name)?;

        let mut consequences =
            vec!["Clients with the old password fail at their next authentication.".to_owned()];
        if is_self(call, name) {
            consequences
                .push("If you have logged in with this password, your session ends.".to_owned());
        }
        let mut confirm = None;
        if let Some(warning) = replication_warning(call, name) {
            consequences.push(warning);
            confirm = Some(name.clone());
        }

        let mut options = Vec::new();
        if credentials.iterations != ITERATIONS_MIN {
            options.push(format!("--iterations={}", credentials.iterations));
        }

        let preview = Preview {
            summary: format!("Change the password of user {name}"),
            differences: Vec::new(),
            consequences,
            command: command("user passwd", name, &options),
            confirm,
        };
        Ok((preview, credentials))
    }

    async fn apply(&self, call: &Call, credentials: Credentials) -> Result<(), Error> {
        self.0.store(call, credentials).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Delete {
    user: String,
}

impl Change for Delete {
    const NAME: &'static str = "delete-user";
    const SUMMARY: &'static str = "Delete a SCRAM user";
    type Plan = Credentials;

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("user/{}", self.user)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Credentials), Error> {
        let name = &self.user;
        let credentials = Credentials::of(call, name)?;

        let mut consequences = Vec::new();
        consequences.extend(replication_warning(call, name));
        if is_self(call, name) {
            let warning = "This is your own user. You can no longer log in with its password.";
            consequences.push(warning.to_owned());
        }
        let effect =
            "Clients of this user fail at their next authentication. Open connections remain.";
        consequences.push(effect.to_owned());
        if let Some(acls) = acl_count_text(call, name).await? {
            consequences.push(format!("This does not delete the {acls} of the user."));
        }

        let preview = Preview {
            summary: format!("Delete user {name}"),
            differences: vec![Difference {
                name: "mechanisms".to_owned(),
                old: Some(credentials.mechanism_names()),
                new: None,
            }],
            consequences,
            command: command("user delete", name, &[]),
            confirm: Some(name.clone()),
        };
        Ok((preview, credentials))
    }

    async fn apply(&self, call: &Call, credentials: Credentials) -> Result<(), Error> {
        let client = call.client().await?;
        Ok(users::delete(&client, &self.user, &credentials.mechanisms).await?)
    }
}
