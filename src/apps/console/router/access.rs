//! The declaration of a route: which ACLs protect it.

use std::fmt;

use ottla_api::authorizer::{Operation, Resource};

/// An operation on a type of resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Permission {
    pub operation: Operation,
    pub resource: Resource,
}

impl Permission {
    pub fn only_describes(self) -> bool {
        matches!(self.operation, Operation::Describe | Operation::DescribeConfigs)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on {}", self.operation, resource_type(self.resource))
    }
}

pub(super) fn resource_type(resource: Resource) -> &'static str {
    match resource {
        Resource::Topic => "topic",
        Resource::Group => "group",
        Resource::Cluster => "cluster",
        Resource::TransactionalId => "transactional id",
        Resource::DelegationToken => "delegation token",
        Resource::User => "user",
    }
}

/// Returns the name of a resource in the input of a route.
type Name<I> = fn(&I) -> &str;

enum Check<I> {
    Requires(Permission, Name<I>),
    FilteredBy(Permission),
    InProcess,
}

/// The checks of a route whose input has the type `I`.
///
/// A route can send another broker only requests whose permission it declares with [`Self::requires`] or
/// [`Self::filtered_by`].
pub struct Access<I> {
    checks: Vec<Check<I>>,
    pub(super) needs_broker: bool,
}

impl<I> Access<I> {
    /// The router refuses the request unless the user has this permission on the named resource. The name of the cluster is
    /// `ottla_security::acls::CLUSTER`.
    pub fn requires(operation: Operation, resource: Resource, name: fn(&I) -> &str) -> Self {
        Self::of(Check::Requires(Permission { operation, resource }, name))
    }

    /// The handler leaves out everything for which the user lacks this permission, with `Call::allows`.
    pub fn filtered_by(operation: Operation, resource: Resource) -> Self {
        Self::of(Check::FilteredBy(Permission { operation, resource }))
    }

    /// This node or the controller authorizes the handler's requests, as for a Kafka client.
    pub fn in_process() -> Self {
        Self::of(Check::InProcess)
    }

    pub fn and(mut self, other: Self) -> Self {
        self.checks.extend(other.checks);
        self
    }

    /// Also serves the route on a node without the broker role. Its handler cannot use `Call::client` there.
    pub fn also_on_controllers(mut self) -> Self {
        self.needs_broker = false;
        self
    }

    fn of(check: Check<I>) -> Self {
        Self {
            checks: vec![check],
            needs_broker: true,
        }
    }

    /// Returns the permissions that the router must check, each with the name of its resource.
    pub(super) fn required(&self, input: &I) -> Vec<(Permission, String)> {
        let required = self.checks.iter().filter_map(|check| match check {
            Check::Requires(permission, name) => Some((*permission, name(input).to_owned())),
            Check::FilteredBy(_) | Check::InProcess => None,
        });
        required.collect()
    }

    /// Returns the permissions of the requests that may go to other brokers.
    pub(super) fn declared(&self) -> Vec<Permission> {
        let declared = self.checks.iter().filter_map(|check| match check {
            Check::Requires(permission, _) | Check::FilteredBy(permission) => Some(*permission),
            Check::InProcess => None,
        });
        declared.collect()
    }

    /// Describes each check, for the OpenAPI file.
    pub(super) fn describe(&self) -> Vec<String> {
        let described = self.checks.iter().map(|check| match check {
            Check::Requires(permission, _) => format!("requires {permission}"),
            Check::FilteredBy(permission) => format!("filtered by {permission}"),
            Check::InProcess => "checked by the broker in process".to_owned(),
        });
        described.collect()
    }
}
