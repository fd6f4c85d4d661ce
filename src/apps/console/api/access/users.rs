//! Users: the list of principals, and changes to SCRAM credentials.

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
        paging.page(users, |user| {
            Some(match paging.column() {
                Column::Principal => SortKey::Text(user.principal.clone()),
                Column::Acls => SortKey::Count(user.acls),
            })
        })
    })
    .await
}

/// The SCRAM credentials of a user, without their keys.
struct Credentials {
    mechanisms: Vec<Mechanism>,
    iterations: u32,
}

impl Credentials {
    /// Fails if the user has none.
    fn of(call: &Call, name: &str) -> Result<Self, Error> {
        let image = call.ctx.image();
        let stored = |mechanism: Mechanism| {
            image
                .scram
                .get(ScramMechanism::from_code(mechanism.code())?, name)
        };
        let iterations = MECHANISMS
            .into_iter()
            .filter_map(|mechanism| Some(stored(mechanism)?.iterations));
        let missing = || {
            Error::new(
                Code::NotFound,
                format!("User {name} has no SCRAM password."),
            )
        };
        Ok(Self {
            iterations: iterations.max().ok_or_else(missing)?.unsigned_abs(),
            mechanisms: MECHANISMS
                .into_iter()
                .filter(|mechanism| stored(*mechanism).is_some())
                .collect(),
        })
    }

    fn names(&self) -> String {
        join(
            self.mechanisms.iter().map(|mechanism| mechanism.name()),
            ", ",
        )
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

    async fn store(&self, call: &Call, credentials: Credentials) -> Result<(), Error> {
        let Credentials {
            mechanisms,
            iterations,
        } = credentials;
        let client = call.client().await?;
        Ok(
            users::set_password(&client, &self.user, &mechanisms, iterations, &self.password)
                .await?,
        )
    }
}

fn is_self(call: &Call, name: &str) -> bool {
    call.ctx.connection.principal.strip_prefix("User:") == Some(name)
}

/// Warns if this node logs in to other brokers with the SCRAM password of this user.
fn breaks_replication(call: &Call, name: &str) -> Option<String> {
    let login = call.ctx.node.config.broker_link().ok()?.login?;
    let is_own = matches!(&login.credentials, ottla_config::Credentials::Password { user, .. } if user == name);
    (is_own && login.mechanism != SaslMechanism::Plain).then(|| {
        format!(
            "The brokers log in to each other as {name}. Their new connections fail, which stops \
             replication."
        )
    })
}

/// Returns a text such as `3 ACLs`, or `None` if the user has none.
async fn acls_of(call: &Call, name: &str) -> Result<Option<String>, Error> {
    let principal = format!("User:{name}");
    let own = move |call: &Call| {
        call.ctx
            .image()
            .acls
            .values()
            .filter(|acl| acl.principal == principal)
            .count()
    };
    let acls = call.blocking(own).await?;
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
            return Err(Error::new(
                Code::Conflict,
                format!("User {name} exists already."),
            ));
        }
        let credentials = Credentials {
            mechanisms: MECHANISMS.to_vec(),
            iterations: ITERATIONS_MIN,
        };
        let inherited = acls_of(call, name).await?;
        let inherited = inherited
            .map(|acls| format!("This name already has {acls}, which the new password can use."));
        let preview = Preview {
            summary: format!("Create user {name}"),
            differences: vec![Difference {
                name: "mechanisms".to_owned(),
                old: None,
                new: Some(credentials.names()),
            }],
            consequences: inherited.into_iter().collect(),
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
        let warning = breaks_replication(call, name);
        let confirm = warning.as_ref().map(|_| name.clone());
        consequences.extend(warning);
        let iterations =
            Some(credentials.iterations).filter(|iterations| *iterations != ITERATIONS_MIN);
        let option = iterations.map(|iterations| format!("--iterations={iterations}"));
        let preview = Preview {
            summary: format!("Change the password of user {name}"),
            differences: Vec::new(),
            consequences,
            command: command("user passwd", name, option.as_slice()),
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
        let own = "This is your own user. You can no longer log in with its password.";
        let consequences = [
            breaks_replication(call, name),
            is_self(call, name).then(|| own.to_owned()),
            Some(
                "Clients of this user fail at their next authentication. Open connections remain."
                    .to_owned(),
            ),
            acls_of(call, name)
                .await?
                .map(|acls| format!("This does not delete the {acls} of the user.")),
        ];
        let preview = Preview {
            summary: format!("Delete user {name}"),
            differences: vec![Difference {
                name: "mechanisms".to_owned(),
                old: Some(credentials.names()),
                new: None,
            }],
            consequences: consequences.into_iter().flatten().collect(),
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
