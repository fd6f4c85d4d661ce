//! The list of ACLs, and the decision for one operation.
//!
//! A *rule* is a set of ACLs that differ only in their operation. A `Policy` is a set of ACLs with
//! the authorizer's settings, and decides a `Question`: may this principal perform this operation?

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ottla_api::authorizer::Operation::Describe;
use ottla_client::acls::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client_operations::access::acl_text::{
    EVERYONE, label, principal, resource_text, user_name,
};
use ottla_client_operations::access::policy::{Decision, Policy, Question};
use ottla_config::AuthorizerSettings;
use ottla_metadata::image;
use serde::{Deserialize, Serialize};

use super::{invalid, on_cluster};
use crate::api::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Call, Route, command};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get("acls", "List ACLs", on_cluster(Describe), list),
        Route::get(
            "acls/check",
            "Explain whether a principal may perform an operation",
            on_cluster(Describe),
            check,
        ),
    ]
}

/// Returns the current ACLs with the authorizer settings of this node. Must run in
/// [`Call::blocking`].
pub(super) fn policy(call: &Call) -> Result<Policy, Error> {
    let Some(settings) = AuthorizerSettings::of(&call.ctx.node.config) else {
        let why = "No authorizer is configured, so every client may do everything. Set \
                   authorizer.class.name to use ACLs.";
        return Err(Error::new(Code::Disabled, why));
    };

    let image = call.ctx.image();
    let acls = image.acls.values().map(|acl| to_client_acl(acl)).collect();
    Ok(Policy::new(settings, acls))
}

/// Converts an ACL of the metadata image, which stores the codes of the Kafka protocol.
fn to_client_acl(acl: &image::Acl) -> Acl {
    Acl {
        resource: ResourcePattern {
            resource_type: ResourceType::from_code(acl.resource_type),
            name: acl.resource_name.clone(),
            pattern_type: PatternType::from_code(acl.pattern_type),
        },
        entry: AclEntry {
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: Operation::from_code(acl.operation),
            permission: Permission::from_code(acl.permission_type),
        },
    }
}

/// ACLs that differ only in their operation.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AclRule"))]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    pub principal: String,
    pub permission: Permission,
    pub resource: ResourcePattern,
    pub host: String,
    pub operations: BTreeSet<Operation>,
}

impl Rule {
    /// Merges ACLs into rules. The rules are ordered by principal, and Deny comes before Allow.
    pub fn merge(acls: impl IntoIterator<Item = Acl>) -> Vec<Self> {
        let mut merged = BTreeMap::<_, BTreeSet<Operation>>::new();
        for Acl { resource, entry } in acls {
            let key = (entry.principal, entry.permission, resource, entry.host);
            merged.entry(key).or_default().insert(entry.operation);
        }

        let mut rules = Vec::with_capacity(merged.len());
        for ((principal, permission, resource, host), operations) in merged {
            rules.push(Self {
                principal,
                permission,
                resource,
                host,
                operations,
            });
        }
        rules
    }

    /// Returns the ACL of this rule for an operation, which need not be one of the rule's.
    pub fn acl(&self, operation: Operation) -> Acl {
        Acl {
            resource: self.resource.clone(),
            entry: AclEntry {
                principal: self.principal.clone(),
                host: self.host.clone(),
                operation,
                permission: self.permission,
            },
        }
    }

    pub fn acls(&self) -> impl Iterator<Item = Acl> {
        self.operations.iter().map(|operation| self.acl(*operation))
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Principal,
    Resource,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    principal: Option<String>,
    resource_type: Option<ResourceType>,
    /// Selects the ACLs whose pattern matches this name.
    resource: Option<String>,
    #[serde(flatten)]
    paging: Paging<Column>,
}

async fn list(call: Call, query: ListQuery) -> Result<Page<Rule>, Error> {
    call.blocking(move |call| page_of_rules(call, query)).await
}

fn page_of_rules(call: &Call, query: ListQuery) -> Page<Rule> {
    let paging = query.paging;
    let resource_filter = image::AclFilter {
        resource_type: query.resource_type.unwrap_or(ResourceType::Any) as i8,
        resource_name: query.resource,
        pattern_type: PatternType::Match as i8,
        principal: None,
        host: None,
        operation: Operation::Any as i8,
        permission_type: Permission::Any as i8,
    };

    // The ACLs for all users also apply to the selected principal.
    let selected_principal = query.principal.as_deref().map(principal);
    let matches_principal = |acl: &image::Acl| match &selected_principal {
        Some(selected) => acl.principal == EVERYONE || acl.principal == *selected,
        None => true,
    };
    let matches_text =
        |acl: &image::Acl| paging.matches(&acl.principal) || paging.matches(&acl.resource_name);

    let image = call.ctx.image();
    let acls = image
        .acls
        .values()
        .filter(|acl| resource_filter.matches(acl) && matches_principal(acl) && matches_text(acl))
        .map(|acl| to_client_acl(acl));

    paging.page(Rule::merge(acls), |rule| match paging.column() {
        Column::Principal => Some(SortKey::Text(rule.principal.clone())),
        Column::Resource => Some(SortKey::Text(resource_text(&rule.resource))),
    })
}

// Serializes `Decision`, which belongs to another crate.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(remote = "Decision", rename_all = "snake_case")]
enum DecisionName {
    SuperUser,
    AllowedByAcl,
    AllowedWithoutAcl,
    DeniedByAcl,
    NotAllowed,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct CheckQuery {
    principal: String,
    operation: Operation,
    resource_type: ResourceType,
    #[serde(default)]
    resource: String,
    host: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AccessCheck"))]
struct Checked {
    #[serde(with = "DecisionName")]
    decision: Decision,
    is_allowed: bool,
    acls: Vec<Rule>,
    other_hosts: Vec<Rule>,
    command: String,
}

async fn check(call: Call, query: CheckQuery) -> Result<Checked, Error> {
    let parse = |host: &String| {
        host.parse()
            .map_err(|_| Error::invalid("The host must be an IP address."))
    };
    let host: Option<IpAddr> = query.host.as_ref().map(parse).transpose()?;
    let resource = ResourcePattern {
        resource_type: query.resource_type,
        name: query.resource,
        pattern_type: PatternType::Literal,
    };
    let principal = principal(&query.principal);

    let mut arguments = vec![label(query.operation.name()), resource_text(&resource)];
    arguments.extend(host.map(|host| format!("--host={host}")));
    let command = command("acl check", user_argument(&principal), &arguments);

    let question =
        Question::for_pattern(principal, host, query.operation, &resource).map_err(invalid)?;
    let explain = move |call: &Call| policy(call).map(|policy| policy.explain(&question));
    let answer = call.blocking(explain).await??;

    Ok(Checked {
        is_allowed: answer.decision.is_allowed(),
        decision: answer.decision,
        acls: Rule::merge(answer.acls),
        other_hosts: Rule::merge(answer.other_hosts),
        command,
    })
}

/// Returns the first argument of an `ottla acl` command. It must not look like an option, or be the
/// keyword `any`.
pub(super) fn user_argument(principal: &str) -> &str {
    let name = user_name(principal);
    let is_ambiguous = name.starts_with('-') || name == "any";
    if is_ambiguous { principal } else { name }
}
