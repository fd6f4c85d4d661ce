//! ACL authorization with the rules of Kafka's StandardAuthorizer:
//!
//! - Super users have all permissions.
//! - An ACL applies if its pattern matches the resource name (literal, prefix, or `*`), its
//!   principal is that of the client or `User:*`, and its host is the client's address, a range
//!   that contains it, or `*`.
//! - A single applicable DENY is sufficient to refuse the operation.
//! - READ, WRITE, DELETE and ALTER imply DESCRIBE, and ALTER_CONFIGS implies DESCRIBE_CONFIGS, but
//!   only for ALLOW.
//! - Without an applicable ACL the operation is refused, unless the resource has no ACLs at all and
//!   `allow.everyone.if.no.acl.found` is true.
//!
//! ACLs are indexed by principal. For each principal, an ordered index finds all patterns that
//! match a resource name without scanning the others (`patterns`).

mod patterns;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use ottla_config::AuthorizerSettings;

use patterns::{Patterns, Rule};

/// Name of the only resource of type [`Resource::Cluster`].
pub const CLUSTER: &str = "kafka-cluster";

const WILDCARD_PRINCIPAL: &str = "User:*";
const ALL: i8 = 2;
const ALLOW: i8 = 3;
const PREFIXED: i8 = 4;

/// Resource types with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum Resource {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
}

impl Resource {
    pub const EVERY: [Self; 6] = [
        Self::Topic,
        Self::Group,
        Self::Cluster,
        Self::TransactionalId,
        Self::DelegationToken,
        Self::User,
    ];

    fn from_code(code: i8) -> Option<Self> {
        Self::EVERY
            .into_iter()
            .find(|resource| *resource as i8 == code)
    }
}

/// Operations with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
}

/// A set of operations, one bit each.
type Operations = u16;

const fn bit(operation: Operation) -> Operations {
    1 << operation as i8
}

/// Returns the operations that a DENY for `operation` covers.
fn denied(operation: i8) -> Operations {
    match operation {
        ALL => Operations::MAX,
        // The ACL may contain an operation of a newer Kafka version. This broker never checks such
        // operations, so their bits have no effect.
        _ => u32::try_from(operation).map_or(0, |code| 1_u16.checked_shl(code).unwrap_or(0)),
    }
}

/// Returns the operations that an ALLOW for `operation` covers, including implied ones.
fn allowed(operation: i8) -> Operations {
    const DESCRIBE: Operations = bit(Operation::Describe);
    const DESCRIBE_CONFIGS: Operations = bit(Operation::DescribeConfigs);
    const IMPLY_DESCRIBE: Operations = bit(Operation::Read)
        | bit(Operation::Write)
        | bit(Operation::Delete)
        | bit(Operation::Alter);
    let own = denied(operation);
    let describe = if own & IMPLY_DESCRIBE != 0 {
        DESCRIBE
    } else {
        0
    };
    let configs = if own & bit(Operation::AlterConfigs) != 0 {
        DESCRIBE_CONFIGS
    } else {
        0
    };
    own | describe | configs
}

/// An ACL as stored, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acl<'a> {
    pub resource_type: i8,
    pub resource_name: &'a str,
    pub pattern_type: i8,
    pub principal: &'a str,
    pub host: &'a str,
    pub operation: i8,
    pub permission_type: i8,
}

/// Principal and address of a client.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub principal: &'a str,
    /// Canonical address: IPv4-mapped IPv6 addresses are converted to IPv4.
    pub host: IpAddr,
}

/// Result of an authorization check, with the reason for log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    SuperUser,
    AllowedByAcl,
    /// `allow.everyone.if.no.acl.found`.
    AllowedWithoutAcl,
    DeniedByAcl,
    NotAllowed,
}

impl Decision {
    pub fn is_allowed(self) -> bool {
        matches!(
            self,
            Self::SuperUser | Self::AllowedByAcl | Self::AllowedWithoutAcl
        )
    }
}

/// Index of all ACLs of the cluster.
pub struct Acls {
    settings: Arc<AuthorizerSettings>,
    wildcard: Arc<Patterns>,
    by_principal: HashMap<Arc<str>, Arc<Patterns>>,
    /// Patterns of all principals, used only to determine whether a resource has any ACLs. `None`
    /// unless `allow.everyone.if.no.acl.found` is true.
    any: Option<Patterns>,
}

impl Acls {
    pub fn new(settings: Arc<AuthorizerSettings>, acls: &[Acl<'_>]) -> Self {
        let any = settings.allows_without_acls.then(|| any(acls));
        let mut by_principal: HashMap<&str, Vec<(Resource, &str, Rule)>> = HashMap::new();
        for acl in acls {
            let Some(resource) = Resource::from_code(acl.resource_type) else {
                continue;
            };
            let is_prefix = acl.pattern_type == PREFIXED;
            if let Some(host) = patterns::host(acl.host) {
                let (allows, denies) = match acl.permission_type {
                    ALLOW => (allowed(acl.operation), 0),
                    _ => (0, denied(acl.operation)),
                };
                let rule = Rule {
                    is_prefix,
                    host,
                    allows,
                    denies,
                };
                by_principal.entry(acl.principal).or_default().push((
                    resource,
                    acl.resource_name,
                    rule,
                ));
            }
        }
        Self {
            settings,
            wildcard: Arc::new(Patterns::new(
                by_principal.remove(WILDCARD_PRINCIPAL).unwrap_or_default(),
            )),
            by_principal: by_principal
                .into_iter()
                .map(|(principal, rules)| (principal.into(), Arc::new(Patterns::new(rules))))
                .collect(),
            any,
        }
    }

    /// Like [`Self::new`], if only the ACLs of these principals have changed. Rebuilds only the
    /// index of these principals, and the index that shows which resources have ACLs.
    pub fn with_changed(&self, acls: &[Acl<'_>], principals: &HashSet<&str>) -> Self {
        let settings = AuthorizerSettings {
            allows_without_acls: false,
            ..AuthorizerSettings::default()
        };
        let of_those = acls.iter().filter(|acl| principals.contains(acl.principal));
        let of_those: Vec<Acl<'_>> = of_those.copied().collect();
        let mut changed = Self::new(Arc::new(settings), &of_those);
        let as_before = self.by_principal.iter();
        let as_before = as_before.filter(|(principal, _)| !principals.contains(&***principal));
        let as_before =
            as_before.map(|(principal, patterns)| (principal.clone(), patterns.clone()));
        changed.by_principal.extend(as_before);
        if !principals.contains(WILDCARD_PRINCIPAL) {
            changed.wildcard = self.wildcard.clone();
        }
        Self {
            settings: self.settings.clone(),
            any: self.any.as_ref().map(|_| any(acls)),
            ..changed
        }
    }

    pub fn decide(
        &self,
        client: Client<'_>,
        operation: Operation,
        resource: Resource,
        name: &str,
    ) -> Decision {
        if self.settings.super_users.contains(client.principal) {
            return Decision::SuperUser;
        }
        let mut is_allowed = false;
        for patterns in self.patterns_of(client) {
            for rule in patterns
                .fitting(resource, name)
                .filter(|rule| rule.is_for(client))
            {
                if rule.denies & bit(operation) != 0 {
                    return Decision::DeniedByAcl;
                }
                is_allowed |= rule.allows & bit(operation) != 0;
            }
        }
        let has_acls = |any: &Patterns| any.fitting(resource, name).next().is_some();
        match &self.any {
            _ if is_allowed => Decision::AllowedByAcl,
            Some(any) if !has_acls(any) => Decision::AllowedWithoutAcl,
            _ => Decision::NotAllowed,
        }
    }

    /// Returns whether the client may perform the operation on at least one resource name. The
    /// operation must not be implied by another one; Kafka only checks WRITE on topics.
    pub fn allows_for_some_name(
        &self,
        client: Client<'_>,
        operation: Operation,
        resource: Resource,
    ) -> bool {
        // Kafka checks this fixed name first, which covers super users and clients with permissions
        // for nearly all topics.
        let decision = self.decide(client, operation, resource, "hardcode");
        if decision.is_allowed() {
            return true;
        }
        let rules = || {
            let all = self
                .patterns_of(client)
                .flat_map(|patterns| patterns.of(resource));
            all.filter(|(_, rule)| rule.is_for(client))
        };
        let is_for_all = |name: &str, rule: &Rule| name == patterns::ANY_NAME && !rule.is_prefix;
        let requested = bit(operation);
        if rules().any(|(name, rule)| rule.denies & requested != 0 && is_for_all(name, rule)) {
            return false;
        }
        let mut allowed = rules().filter(|(_, rule)| rule.allows & requested != 0);
        allowed.any(|(name, rule)| {
            is_for_all(name, rule)
                || !self.is_overruled(client, requested, resource, name, rule.is_prefix)
        })
    }

    /// Returns whether other patterns deny everything that this pattern allows. A DENY for a single
    /// name does not overrule an ALLOW for a prefix.
    fn is_overruled(
        &self,
        client: Client<'_>,
        requested: Operations,
        resource: Resource,
        name: &str,
        is_prefix: bool,
    ) -> bool {
        let mut fitting = self
            .patterns_of(client)
            .flat_map(|patterns| patterns.fitting(resource, name));
        fitting.any(|rule| {
            rule.is_for(client) && rule.denies & requested != 0 && (rule.is_prefix || !is_prefix)
        })
    }

    fn patterns_of(&self, client: Client<'_>) -> impl Iterator<Item = &Patterns> {
        let own = self.by_principal.get(client.principal);
        own.into_iter()
            .chain([&self.wildcard])
            .map(|patterns| &**patterns)
    }
}

fn any(acls: &[Acl<'_>]) -> Patterns {
    let rules = acls.iter().filter_map(|acl| {
        let rule = Rule::of_nothing(acl.pattern_type == PREFIXED);
        Some((
            Resource::from_code(acl.resource_type)?,
            acl.resource_name,
            rule,
        ))
    });
    Patterns::new(rules.collect())
}
