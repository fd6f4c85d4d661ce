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

use patterns::{Entry, Hosts, Patterns, Rule};

/// Name of the only resource of type [`Resource::Cluster`].
pub const CLUSTER: &str = "kafka-cluster";

const WILDCARD_PRINCIPAL: &str = "User:*";

// Kafka's codes in the fields of an ACL.
const OPERATION_ALL: i8 = 2;
const PERMISSION_ALLOW: i8 = 3;
const PATTERN_PREFIXED: i8 = 4;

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

/// A set of operations. The code of an operation is the position of its bit.
type Operations = u16;

const fn bit(operation: Operation) -> Operations {
    1 << operation as i8
}

/// Returns the operations that the code in an ACL stands for: one operation, or all of them.
fn named_operations(operation: i8) -> Operations {
    if operation == OPERATION_ALL {
        return Operations::MAX;
    }

    // The ACL may contain an operation of a newer Kafka version. This broker never checks such
    // operations, so their bits have no effect.
    match u32::try_from(operation) {
        Ok(code) => 1_u16.checked_shl(code).unwrap_or(0),
        Err(_) => 0,
    }
}

/// Returns the operations that an ALLOW for `operation` covers, including implied ones.
fn allowed_operations(operation: i8) -> Operations {
    const IMPLY_DESCRIBE: Operations = bit(Operation::Read)
        | bit(Operation::Write)
        | bit(Operation::Delete)
        | bit(Operation::Alter);

    let mut operations = named_operations(operation);
    if operations & IMPLY_DESCRIBE != 0 {
        operations |= bit(Operation::Describe);
    }
    if operations & bit(Operation::AlterConfigs) != 0 {
        operations |= bit(Operation::DescribeConfigs);
    }
    operations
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

impl<'a> Acl<'a> {
    /// Converts the ACL for the index of its principal. Returns `None` if it applies to no request,
    /// because its resource type is unknown or its host matches no client.
    fn to_entry(self) -> Option<Entry<'a>> {
        let resource = Resource::from_code(self.resource_type)?;
        let hosts = Hosts::parse(self.host)?;

        let (allows, denies) = match self.permission_type {
            PERMISSION_ALLOW => (allowed_operations(self.operation), 0),
            // A DENY implies no further operations.
            _ => (0, named_operations(self.operation)),
        };
        let rule = Rule {
            is_prefix: self.pattern_type == PATTERN_PREFIXED,
            hosts,
            allows,
            denies,
        };

        Some(Entry {
            resource,
            name: self.resource_name,
            rule,
        })
    }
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
    /// No ACL allows or denies the operation for this client.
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
    /// Patterns of `User:*`, which apply to all clients.
    wildcard: Arc<Patterns>,
    /// Patterns of each other principal. Successive indexes share those that have not changed.
    by_principal: HashMap<Arc<str>, Arc<Patterns>>,
    /// Patterns of all principals, used only to determine whether a resource has any ACLs. `None`
    /// unless `allow.everyone.if.no.acl.found` is true.
    all_patterns: Option<Patterns>,
}

impl Acls {
    pub fn new(settings: Arc<AuthorizerSettings>, acls: &[Acl<'_>]) -> Self {
        let mut by_principal = index_by_principal(acls.iter());
        let wildcard = by_principal.remove(WILDCARD_PRINCIPAL).unwrap_or_default();
        let all_patterns = settings.allows_without_acls.then(|| all_patterns(acls));

        Self {
            settings,
            wildcard,
            by_principal,
            all_patterns,
        }
    }

    /// Returns the same index as [`Self::new`], provided that only the ACLs of `principals` have
    /// changed since this index was built. `acls` are all ACLs of the cluster.
    ///
    /// The patterns of the other principals are shared with this index instead of being rebuilt.
    pub fn with_changed(&self, acls: &[Acl<'_>], principals: &HashSet<&str>) -> Self {
        let changed_acls = acls.iter().filter(|acl| principals.contains(acl.principal));
        let mut by_principal = index_by_principal(changed_acls);
        let wildcard = if principals.contains(WILDCARD_PRINCIPAL) {
            by_principal.remove(WILDCARD_PRINCIPAL).unwrap_or_default()
        } else {
            self.wildcard.clone()
        };

        for (principal, patterns) in &self.by_principal {
            if !principals.contains(&**principal) {
                by_principal.insert(principal.clone(), patterns.clone());
            }
        }

        Self {
            settings: self.settings.clone(),
            wildcard,
            by_principal,
            all_patterns: self
                .settings
                .allows_without_acls
                .then(|| all_patterns(acls)),
        }
    }

    /// Decides whether the client may perform the operation on the resource with this name.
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

        // An ALLOW does not end the search, because a later DENY overrules it.
        let requested = bit(operation);
        let mut is_allowed = false;
        for patterns in self.patterns_of(client) {
            let rules = patterns.matching(resource, name);
            for rule in rules.filter(|rule| rule.applies_to(client)) {
                if rule.denies_any(requested) {
                    return Decision::DeniedByAcl;
                }
                is_allowed |= rule.allows_any(requested);
            }
        }
        if is_allowed {
            return Decision::AllowedByAcl;
        }

        // `allow.everyone.if.no.acl.found` opens only resources without any ACL. An ACL for another
        // principal or operation is enough to close the resource.
        let has_acls = |patterns: &Patterns| patterns.matching(resource, name).next().is_some();
        match &self.all_patterns {
            Some(patterns) if !has_acls(patterns) => Decision::AllowedWithoutAcl,
            _ => Decision::NotAllowed,
        }
    }

    /// Returns whether the client may perform the operation on at least one resource name, like
    /// Kafka's `authorizeByResourceType`. That is the case if some ALLOW is not completely covered
    /// by a DENY.
    ///
    /// The operation must not be implied by another one; Kafka only checks WRITE on topics.
    pub fn allows_for_some_name(
        &self,
        client: Client<'_>,
        operation: Operation,
        resource: Resource,
    ) -> bool {
        // Like Kafka, first try an arbitrary name, for which Kafka uses the literal "hardcode".
        // This settles the question for super users and for clients that may access nearly all
        // topics.
        let decision = self.decide(client, operation, resource, "hardcode");
        if decision.is_allowed() {
            return true;
        }

        let requested = bit(operation);
        let rules = || {
            self.patterns_of(client)
                .flat_map(|patterns| patterns.of_type(resource))
                .filter(|(_, rule)| rule.applies_to(client))
        };

        for (name, rule) in rules() {
            if rule.denies_any(requested) && matches_all_names(name, rule) {
                return false;
            }
        }

        for (name, rule) in rules() {
            if !rule.allows_any(requested) {
                continue;
            }
            // Only a DENY for `*` could cover an ALLOW for `*`, and there is none.
            if matches_all_names(name, rule) {
                return true;
            }
            if !self.is_overruled(client, requested, resource, name, rule) {
                return true;
            }
        }
        false
    }

    /// Returns whether a DENY covers every name that an ALLOW with the pattern `name` covers.
    ///
    /// A DENY for the prefix `a` overrules an ALLOW for the name `ab` or for the prefix `ab`. A
    /// DENY for the single name `ab` does not overrule an ALLOW for the prefix `ab`, which still
    /// allows `abc`.
    fn is_overruled(
        &self,
        client: Client<'_>,
        requested: Operations,
        resource: Resource,
        name: &str,
        allow: &Rule,
    ) -> bool {
        let mut denials = self
            .patterns_of(client)
            .flat_map(|patterns| patterns.matching(resource, name))
            .filter(|rule| rule.applies_to(client) && rule.denies_any(requested));

        if allow.is_prefix {
            denials.any(|deny| deny.is_prefix)
        } else {
            denials.next().is_some()
        }
    }

    /// Returns the patterns of the client's principal and those of `User:*`.
    fn patterns_of(&self, client: Client<'_>) -> impl Iterator<Item = &Patterns> {
        let of_principal = self.by_principal.get(client.principal);
        of_principal
            .into_iter()
            .chain([&self.wildcard])
            .map(|patterns| &**patterns)
    }
}

/// Returns whether the rule belongs to the literal pattern `*`.
fn matches_all_names(name: &str, rule: &Rule) -> bool {
    name == patterns::ANY_NAME && !rule.is_prefix
}

/// Indexes the ACLs of each principal, including `User:*`.
fn index_by_principal<'a>(
    acls: impl Iterator<Item = &'a Acl<'a>>,
) -> HashMap<Arc<str>, Arc<Patterns>> {
    let mut entries: HashMap<&str, Vec<Entry<'_>>> = HashMap::new();
    for acl in acls {
        if let Some(entry) = acl.to_entry() {
            entries.entry(acl.principal).or_default().push(entry);
        }
    }

    entries
        .into_iter()
        .map(|(principal, entries)| (principal.into(), Arc::new(Patterns::new(entries))))
        .collect()
}

/// Indexes the patterns of all ACLs, whatever their principals, hosts and operations are.
fn all_patterns(acls: &[Acl<'_>]) -> Patterns {
    let entries = acls.iter().filter_map(|acl| {
        Some(Entry {
            resource: Resource::from_code(acl.resource_type)?,
            name: acl.resource_name,
            rule: Rule::without_operations(acl.pattern_type == PATTERN_PREFIXED),
        })
    });
    Patterns::new(entries.collect())
}
