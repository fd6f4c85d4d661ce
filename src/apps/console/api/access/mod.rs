//! Users, ACLs, quotas and delegation tokens.
//!
//! A *preview* describes the effect of a change before the user applies it. Previews read users and
//! ACLs from the metadata image, and require only Alter on the cluster, not Describe. That is safe,
//! because a user with Alter can change the ACLs to obtain Describe anyway.

mod acl_changes;
mod acls;
mod quotas;
mod tokens;
mod users;

use std::collections::BTreeMap;

use ottla_api::authorizer::{Operation, Resource};
use ottla_client::acls::{self as kafka, ResourceType};
use ottla_config::AuthorizerSettings;
use ottla_security::acls::CLUSTER;
use serde::Serialize;

pub(super) use self::users::all as users;
use crate::error::{Error, sentence};
use crate::router::{Access, Call, NoInput, Route};

pub fn routes() -> Vec<Route> {
    let summary = Route::get(
        "access",
        "Describe the authorizer and the user's permissions on the cluster",
        Access::filtered_by(Operation::Describe, Resource::Cluster),
        summary,
    );
    let modules = [
        vec![summary],
        acls::routes(),
        acl_changes::routes(),
        users::routes(),
        quotas::routes(),
        tokens::routes(),
    ];
    modules.into_iter().flatten().collect()
}

/// Requires an operation on the cluster.
fn on_cluster<I: 'static>(operation: Operation) -> Access<I> {
    Access::requires(operation, Resource::Cluster, |_| CLUSTER)
}

/// Converts the message of a parser in `ottla_client_operations`.
fn invalid(message: impl AsRef<str>) -> Error {
    Error::invalid(sentence(message.as_ref()))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AccessSummary"))]
struct Summary {
    has_authorizer: bool,
    allows_without_acls: Option<bool>,
    /// The operations that the user may perform on the cluster.
    operations: Vec<kafka::Operation>,
    /// The operations that ACLs can name, apart from `all`.
    resource_types: BTreeMap<ResourceType, &'static [kafka::Operation]>,
}

async fn summary(call: Call, _: NoInput) -> Result<Summary, Error> {
    let settings = AuthorizerSettings::of(&call.ctx.node.config);
    let has_authorizer = settings.is_some();
    let allows_without_acls = match settings {
        Some(settings) if call.allows_on_cluster(Operation::Describe) => {
            Some(settings.allows_without_acls)
        }
        _ => None,
    };

    Ok(Summary {
        has_authorizer,
        allows_without_acls,
        operations: allowed_cluster_operations(&call),
        resource_types: operations_by_resource_type(),
    })
}

/// Returns the operations on the cluster that the user may perform.
fn allowed_cluster_operations(call: &Call) -> Vec<kafka::Operation> {
    let operations = [
        Operation::Describe,
        Operation::Alter,
        Operation::DescribeConfigs,
        Operation::AlterConfigs,
    ];

    // The authorizer and the client have separate enums for operations and for resource types. Both
    // use the codes of the Kafka protocol, so a value is converted through its code.
    operations
        .into_iter()
        .filter(|operation| call.allows_on_cluster(*operation))
        .map(|operation| kafka::Operation::from_code(operation as i8))
        .collect()
}

fn operations_by_resource_type() -> BTreeMap<ResourceType, &'static [kafka::Operation]> {
    let mut operations = BTreeMap::new();
    for resource in Resource::EVERY {
        let resource_type = ResourceType::from_code(resource as i8);
        operations.insert(resource_type, resource_type.operations());
    }
    operations
}
