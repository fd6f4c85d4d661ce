//! The declaration of a route: which ACLs protect it.
//!
//! Each route states its checks as an [`Access`]. The router enforces the required permissions
//! before the handler runs. The transport relays only the requests whose permission is declared.
//!
//! The console *relays* a user's request when it sends it to another broker, with the principal of
//! this node. The *transport* is the layer that sends these requests.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;

use ottla_api::authorizer::{Operation, Resource};

/// An operation on a type of resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Permission {
    pub operation: Operation,
    pub resource: Resource,
}

impl Permission {
    pub fn new(operation: Operation, resource: Resource) -> Self {
        Self {
            operation,
            resource,
        }
    }

    /// Returns whether the permission allows neither reading records nor making changes.
    pub fn only_describes(self) -> bool {
        matches!(
            self.operation,
            Operation::Describe | Operation::DescribeConfigs
        )
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} on {}",
            self.operation,
            resource_type(self.resource)
        )
    }
}

/// Returns the name of a resource type as messages show it.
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

/// Returns the name of a resource in the input of a route, or `None` if the input has another type.
type ResourceName = Box<dyn Fn(&dyn Any) -> Option<&str> + Send + Sync>;

/// One check of a route. The constructors of [`Access`] describe the variants.
enum Check {
    Requires(Permission, ResourceName),
    FilteredBy(Permission),
    InProcess,
}

/// The checks of a route whose input has the type `I`.
///
/// A route can send another broker only requests whose permission it declares with
/// [`Self::requires`] or [`Self::filtered_by`].
pub struct Access<I> {
    pub(super) checks: Checks,
    input: PhantomData<fn(&I)>,
}

/// An [`Access`] without the type of its input, so that the checks are compiled once.
pub(super) struct Checks {
    list: Vec<Check>,
    /// Whether a node without the broker role refuses the route.
    pub needs_broker: bool,
}

impl<I: 'static> Access<I> {
    /// The router refuses the request unless the user has this permission on the named resource.
    /// The name of the cluster is `ottla_security::acls::CLUSTER`.
    pub fn requires(operation: Operation, resource: Resource, name: fn(&I) -> &str) -> Self {
        let name: ResourceName = Box::new(move |input| Some(name(input.downcast_ref()?)));
        Self::from_check(Check::Requires(Permission::new(operation, resource), name))
    }

    /// The handler leaves out everything for which the user lacks this permission, with
    /// `Call::allows`.
    pub fn filtered_by(operation: Operation, resource: Resource) -> Self {
        Self::from_check(Check::FilteredBy(Permission::new(operation, resource)))
    }

    /// This node or the controller authorizes the handler's requests, as for a Kafka client.
    pub fn in_process() -> Self {
        Self::from_check(Check::InProcess)
    }

    /// Adds the checks of `other`.
    pub fn and(mut self, other: Self) -> Self {
        self.checks.list.extend(other.checks.list);
        self
    }

    /// Also serves the route on a node without the broker role. Its handler cannot use
    /// `Call::client` there.
    pub fn also_on_controllers(mut self) -> Self {
        self.checks.needs_broker = false;
        self
    }

    fn from_check(check: Check) -> Self {
        Self {
            checks: Checks::new(check),
            input: PhantomData,
        }
    }
}

impl Checks {
    fn new(check: Check) -> Self {
        Self {
            list: vec![check],
            needs_broker: true,
        }
    }

    /// Returns the permissions that the router must check, each with the name of its resource.
    /// Returns `None` if the input has the wrong type.
    pub(super) fn required(&self, input: &dyn Any) -> Option<Vec<(Permission, String)>> {
        let mut required = Vec::new();
        for check in &self.list {
            match check {
                Check::Requires(permission, name_in) => {
                    let name = name_in(input)?;
                    required.push((*permission, name.to_owned()));
                }
                Check::FilteredBy(_) | Check::InProcess => {}
            }
        }
        Some(required)
    }

    /// Returns the permissions of the requests that may go to other brokers.
    pub(super) fn declared(&self) -> Vec<Permission> {
        self.list
            .iter()
            .filter_map(|check| match check {
                Check::Requires(permission, _) | Check::FilteredBy(permission) => Some(*permission),
                Check::InProcess => None,
            })
            .collect()
    }

    /// Describes each check, for the OpenAPI file.
    pub(super) fn describe(&self) -> Vec<String> {
        self.list
            .iter()
            .map(|check| match check {
                Check::Requires(permission, _) => format!("requires {permission}"),
                Check::FilteredBy(permission) => format!("filtered by {permission}"),
                Check::InProcess => "checked by the broker in process".to_owned(),
            })
            .collect()
    }
}
