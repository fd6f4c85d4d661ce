//! Changes to ACLs. The previews run the authorizer on the ACLs before and after the change, to
//! warn of side effects.
//!
//! A *rule* is a set of ACLs that differ only in their operation. A `Policy` is a set of ACLs with
//! the authorizer's settings, and decides a `Question`: may this principal perform this operation?
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::BTreeSet;

use ottla_api::authorizer::Operation::Alter;
use ottla_client::acls::{
    Acl, AclFilter, CLUSTER, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use ottla_client::{count, join};
use ottla_client_operations::access::acl_text::{
    ANY_HOST, describe, label, parse_host, parse_operations, parse_resource, principal,
    resource_text, user_name,
};
use ottla_client_operations::access::policy::{Decision, Policy, Question};
use serde::Deserialize;

use super::acls::{Rule, policy, user_argument};
use super::{invalid, on_cluster};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, Preview, Route, command};

/// Maximum number of resources in one change.
const GRANTS_MAX: usize = 100;

pub fn routes() -> Vec<Route> {
    let changes = [Route::change::<Create>(), Route::change::<Delete>()];
    changes.into_iter().flatten().collect()
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Create {
    principal: String,
    permission: Permission,
    host: String,
    grants: Vec<Grant>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Grant {
    resource: ResourcePattern,
    /// Operations and the roles `produce` and `consume`, as in `ottla acl allow`.
    operations: Vec<String>,
}

impl Create {
    /// Validates the request, and returns the rules that it describes.
    fn rules(&self) -> Result<Vec<Rule>, Error> {
        let principal = principal(self.principal.trim());
        // A principal has the form `TYPE:NAME`, and neither part may be empty.
        if principal.starts_with(':') || principal.ends_with(':') {
            return Err(Error::invalid("Name a user, or * for all users."));
        }
        if !matches!(self.permission, Permission::Allow | Permission::Deny) {
            return Err(Error::invalid("The permission must be allow or deny."));
        }
        if !(1..=GRANTS_MAX).contains(&self.grants.len()) {
            return Err(Error::invalid(format!(
                "Name between 1 and {GRANTS_MAX} resources."
            )));
        }
        let host = parse_host(&self.host).map_err(invalid)?;

        let mut acls = Vec::new();
        for grant in &self.grants {
            let resource = normalize(&grant.resource)?;
            let operations = parse_operations(&grant.operations.join(","), resource.resource_type)
                .map_err(invalid)?;
            let rule = Rule {
                principal: principal.clone(),
                permission: self.permission,
                resource,
                host: host.clone(),
                operations: operations.into_iter().collect(),
            };
            acls.extend(rule.acls());
        }

        Ok(Rule::merge(acls))
    }
}

/// Rejects the values that only filters may have, and completes the name of the cluster or a user.
fn normalize(resource: &ResourcePattern) -> Result<ResourcePattern, Error> {
    let resource_type = resource.resource_type;
    if resource_type == ResourceType::Cluster {
        return Ok(ResourcePattern {
            resource_type,
            name: CLUSTER.to_owned(),
            pattern_type: PatternType::Literal,
        });
    }

    // Types such as `any` occur only in filters, and have no operations.
    let has_concrete_type = !resource_type.operations().is_empty();
    let has_concrete_pattern = matches!(
        resource.pattern_type,
        PatternType::Literal | PatternType::Prefixed
    );
    if !has_concrete_type || !has_concrete_pattern || resource.name.is_empty() {
        return Err(Error::invalid(
            "A resource needs a type, and a name or a prefix.",
        ));
    }

    let name = match resource_type {
        ResourceType::User if resource.name != "*" => principal(&resource.name),
        _ => resource.name.clone(),
    };
    Ok(ResourcePattern {
        resource_type,
        name,
        pattern_type: resource.pattern_type,
    })
}

impl Change for Create {
    const NAME: &'static str = "create-acls";
    const SUMMARY: &'static str = "Create ACLs";
    type Plan = Vec<Acl>;

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("acls/{}", principal(self.principal.trim()))
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Vec<Acl>), Error> {
        let rules = self.rules()?;
        call.blocking(move |call| preview_creation(call, &rules))
            .await?
    }

    async fn apply(&self, call: &Call, acls: Vec<Acl>) -> Result<(), Error> {
        Ok(call.client().await?.create_acls(&acls).await?)
    }
}

/// Returns the preview, and the ACLs of the rules that do not exist yet. Must run in
/// [`Call::blocking`].
fn preview_creation(call: &Call, rules: &[Rule]) -> Result<(Preview, Vec<Acl>), Error> {
    let before = policy(call)?;
    let created: Vec<Acl> = rules
        .iter()
        .flat_map(Rule::acls)
        .filter(|acl| !before.contains(acl))
        .collect();

    // All ACLs of a request have the same principal and permission.
    let Some(Acl { entry, .. }) = created.first() else {
        return Err(Error::new(Code::Conflict, "These ACLs exist already."));
    };
    let summary = format!(
        "Create {} for {}",
        count(created.len(), "ACL"),
        entry.principal
    );
    // If one rule has no command line, the preview shows none.
    let commands: Option<Vec<String>> = rules.iter().map(creation_command).collect();
    let command_line = commands.unwrap_or_default().join(" && ");

    let effect = Effect::new(before, &created, &[]);
    let mut preview = effect.preview(call, summary, rules, command_line);
    preview
        .consequences
        .extend(rules.iter().filter_map(wildcard_warning));
    preview
        .consequences
        .extend(effect.overruled_warning(&created));

    Ok((preview, created))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
struct Delete(Rule);

impl Change for Delete {
    const NAME: &'static str = "delete-acls";
    const SUMMARY: &'static str = "Delete ACLs";
    type Plan = Vec<Acl>;

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("acls/{}", self.0.principal)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Vec<Acl>), Error> {
        let rule = self.0.clone();
        call.blocking(move |call| preview_deletion(call, rule))
            .await?
    }

    async fn apply(&self, call: &Call, acls: Vec<Acl>) -> Result<(), Error> {
        let filter = |acl: &Acl| AclFilter::of_resource(&acl.resource).with_entry(&acl.entry);
        let filters: Vec<AclFilter> = acls.iter().map(filter).collect();
        Ok(call.client().await?.delete_acls(&filters).await?)
    }
}

/// Returns the preview, and the ACLs of the rule. Fails unless all of them exist. Must run in
/// [`Call::blocking`].
fn preview_deletion(call: &Call, rule: Rule) -> Result<(Preview, Vec<Acl>), Error> {
    let before = policy(call)?;
    let deleted: Vec<Acl> = rule.acls().collect();

    // This also rejects values such as `any`, with which the filter would delete other ACLs.
    if deleted.is_empty() || !deleted.iter().all(|acl| before.contains(acl)) {
        return Err(Error::new(Code::NotFound, "No such ACL exists."));
    }

    let summary = format!(
        "Delete {} of {}",
        count(deleted.len(), "ACL"),
        rule.principal
    );
    let confirm = Some(user_name(&rule.principal).to_owned());
    let command_line = deletion_command(&rule).unwrap_or_default();

    let effect = Effect::new(before, &[], &deleted);
    let preview = effect.preview(call, summary, &[rule], command_line);
    Ok((Preview { confirm, ..preview }, deleted))
}

/// Warns if the name of the resource is the wildcard, or contains a `*` that is not a wildcard.
///
/// The user may have taken the name from a refused request, whose client can choose the name `*`.
fn wildcard_warning(rule: &Rule) -> Option<String> {
    let kind = label(rule.resource.resource_type.name()).replace('-', " ");
    match (rule.resource.name.as_str(), rule.resource.pattern_type) {
        ("*", PatternType::Literal) => Some(format!(
            "The name * stands for every {kind}, including future ones."
        )),
        (name, _) if name.contains('*') => Some(format!(
            "The * in {name} is not a wildcard: it matches only the character *. Use a prefix \
             without it, or the exact name *."
        )),
        _ => None,
    }
}

fn creation_command(rule: &Rule) -> Option<String> {
    let verb = format!("acl {}", label(rule.permission.name()));
    let host = (rule.host != ANY_HOST).then(|| format!("--host={}", rule.host));
    acl_command(&verb, rule, host.as_slice())
}

fn deletion_command(rule: &Rule) -> Option<String> {
    let host = format!("--host={}", rule.host);
    let only = format!("--only={}", label(rule.permission.name()));
    acl_command("acl remove", rule, &[host, only])
}

/// Returns the command line for a rule, or `None` if `ottla acl` cannot name the resource or the
/// principal, such as a group whose id ends with `*`.
fn acl_command(verb: &str, rule: &Rule, options: &[String]) -> Option<String> {
    // The command parses its arguments. It is equivalent only if that yields the same resource and
    // principal again.
    let resource = resource_text(&rule.resource);
    let parsed_resource = parse_resource(&resource).ok()?;
    let parsed_principal = principal(&rule.principal);
    if parsed_resource != rule.resource || parsed_principal != rule.principal {
        return None;
    }

    let labels = rule
        .operations
        .iter()
        .map(|operation| label(operation.name()));
    let mut arguments = vec![join(labels, ","), resource];
    arguments.extend_from_slice(options);
    Some(command(verb, user_argument(&rule.principal), &arguments))
}

/// The ACLs before and after a change.
struct Effect {
    before: Policy,
    after: Policy,
}

impl Effect {
    fn new(before: Policy, created: &[Acl], deleted: &[Acl]) -> Self {
        let after = before.changed(created, deleted);
        Self { before, after }
    }

    /// Describes the change of the rules, with the warnings that creations and deletions share.
    fn preview(
        &self,
        call: &Call,
        summary: String,
        rules: &[Rule],
        command_line: String,
    ) -> Preview {
        let mut consequences = Vec::new();
        let mut confirm = None;

        if self.locks_out(call) {
            let user: &str = &call.ctx.connection.principal;
            consequences.push(format!(
                "You ({user}) lose the permission Alter on the cluster, and cannot undo this \
                 change."
            ));
            confirm = Some(user_name(user).to_owned());
        }

        let revoking = rules.iter().find(|rule| self.revokes_cluster_action(rule));
        if let Some(Rule { principal, .. }) = revoking {
            consequences.push(format!(
                "{principal} loses the permission ClusterAction. Brokers with this principal can \
                 no longer replicate or send heartbeats."
            ));
            confirm.get_or_insert_with(|| user_name(principal).to_owned());
        }

        for rule in rules {
            consequences.extend(self.open_access_warning(&rule.resource));
        }

        Preview {
            summary,
            differences: rules.iter().map(|rule| self.difference(rule)).collect(),
            consequences,
            command: command_line,
            confirm,
        }
    }

    /// Compares the operations that the principal, host and resource of a rule have before and
    /// after the change.
    fn difference(&self, rule: &Rule) -> Difference {
        let mut name = format!(
            "{} {}",
            label(rule.permission.name()),
            resource_text(&rule.resource)
        );
        if rule.host != ANY_HOST {
            name = format!("{name} from {}", rule.host);
        }

        Difference {
            name,
            old: existing_operations(&self.before, rule),
            new: existing_operations(&self.after, rule),
        }
    }

    /// Returns whether the user lacks Alter on the cluster after the change.
    fn locks_out(&self, call: &Call) -> bool {
        let connection = &call.ctx.connection;
        let question = Question::new(
            connection.principal.to_string(),
            Some(connection.peer_addr.ip()),
            Operation::Alter,
            ResourceType::Cluster,
            String::new(),
        );
        question.is_ok_and(|question| !self.after.decide(&question).is_allowed())
    }

    /// Returns whether the principal of a rule loses ClusterAction. Ignores a permission that only
    /// `allow.everyone.if.no.acl.found` grants, because that has a warning of its own.
    fn revokes_cluster_action(&self, rule: &Rule) -> bool {
        let question = Question::new(
            rule.principal.clone(),
            rule.host.parse().ok(),
            Operation::ClusterAction,
            ResourceType::Cluster,
            String::new(),
        );
        question.is_ok_and(|question| {
            self.before.decide(&question) == Decision::AllowedByAcl
                && !self.after.decide(&question).is_allowed()
        })
    }

    /// Warns if `allow.everyone.if.no.acl.found` stops or starts to apply to a resource.
    fn open_access_warning(&self, resource: &ResourcePattern) -> Option<String> {
        let name = resource_text(resource);
        let others = match resource.resource_type {
            ResourceType::Cluster => "All other users and all brokers",
            _ => "All other users",
        };

        match (self.before.is_open(resource), self.after.is_open(resource)) {
            (true, false) => Some(format!(
                "This is the first ACL for {name}, so allow.everyone.if.no.acl.found stops \
                 applying to it. {others} lose their access, unless they are in super.users."
            )),
            (false, true) => Some(format!(
                "This is the last ACL for {name}, so allow.everyone.if.no.acl.found opens it to \
                 all users."
            )),
            _ => None,
        }
    }

    /// Warns of the first new ACL that has no effect: a Deny ACL overrules it, or its principal is
    /// a super user.
    fn overruled_warning(&self, created: &[Acl]) -> Option<String> {
        created.iter().find_map(|acl| self.why_overruled(acl))
    }

    /// Explains why a new ACL has no effect, or returns `None` if it has one.
    fn why_overruled(&self, Acl { resource, entry }: &Acl) -> Option<String> {
        let host = entry.host.parse().ok();
        let question =
            Question::for_pattern(entry.principal.clone(), host, entry.operation, resource).ok()?;

        match (entry.permission, self.after.decide(&question)) {
            (Permission::Allow, Decision::DeniedByAcl) => {
                let explanation = self.after.explain(&question);
                let denials = join(explanation.acls.iter().map(describe), "; ");
                Some(format!(
                    "A Deny ACL takes precedence until it is deleted: {denials}."
                ))
            }
            (_, Decision::SuperUser) => Some(format!(
                "ACLs have no effect on {}, which is in super.users.",
                entry.principal
            )),
            _ => None,
        }
    }
}

/// Lists the operations of the ACLs in `policy` that have the principal, permission, resource and
/// host of `rule`. Returns `None` if there are none.
fn existing_operations(policy: &Policy, rule: &Rule) -> Option<String> {
    // The policy is asked for each operation that such an ACL may have. The operations of the rule
    // are included, because a stored ACL can have one that does not apply to its resource type.
    let mut candidates = BTreeSet::from([Operation::All]);
    candidates.extend(rule.resource.resource_type.operations());
    candidates.extend(&rule.operations);

    let labels = candidates
        .into_iter()
        .filter(|operation| policy.contains(&rule.acl(*operation)))
        .map(|operation| label(operation.name()));
    let text = join(labels, ", ");
    (!text.is_empty()).then_some(text)
}
