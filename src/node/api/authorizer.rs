//! Authorization of client requests. Each handler checks the permissions for everything that it
//! changes or returns. The rules and the ACLs are in [`ottla_security::acls`].
//!
//! Without an authorizer everything is allowed, and a check costs one branch. With an authorizer,
//! the ACLs of the current image are prepared in advance: a check takes no lock and allocates
//! nothing.
//!
//! Like Kafka, denied requests are logged at INFO. Resources that are left out of a response are
//! logged for the same APIs as in Kafka.
//!
//! Ottla also keeps a list of *refusals*: recent requests that it has rejected, which operators can
//! query. The three checks return the same result, and differ in how they report a denial:
//!
//! - `Ctx::authorize` logs it at INFO and lists it as a refusal.
//! - `Ctx::audit` only logs it at INFO.
//! - `Ctx::allows` only logs it at TRACE.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use ottla_base::address::java_text;
use ottla_base::{ErrorCode, quote};
use ottla_config::{ANONYMOUS, AuthorizerSettings, BrokerConfig};
use ottla_metadata::image::{self, acls::changed_principals};
use ottla_metadata::{Image, Problem};
use ottla_security::acls::{Acl, Acls, CLUSTER, Client, Decision};
pub use ottla_security::acls::{Operation, Resource};
use ottla_wire::service::ConnectionInfo;
use parking_lot::Mutex;

use super::{Ctx, table};

/// ACLs of the cluster as of the last committed metadata record that this node has applied.
pub struct Authorizer {
    settings: Arc<AuthorizerSettings>,
    acls: ArcSwap<Acls>,
    /// Number of updates of `acls`.
    version: AtomicU64,
    /// The ACLs of the metadata image from which `acls` was built.
    source: Mutex<Option<image::Acls>>,
}

impl Authorizer {
    /// Returns `None` if no authorizer is configured. Before the first [`Self::update`], only super
    /// users have permissions.
    pub fn of(config: &BrokerConfig) -> Option<Self> {
        let settings = Arc::new(AuthorizerSettings::of(config)?);
        tracing::info!(
            super_users = ?settings.super_users,
            allows_without_acls = settings.allows_without_acls,
            "authorizer started"
        );

        // Kafka allows `User:ANONYMOUS` as a super user, but it is rarely intended: all
        // unauthenticated clients then have all permissions.
        if settings.super_users.contains(ANONYMOUS) {
            tracing::warn!(
                "super.users contains {ANONYMOUS}: unauthenticated clients have all permissions"
            );
        }

        // Until the ACLs are loaded, every resource appears to have none.
        // `allow.everyone.if.no.acl.found` must not apply to that state.
        let startup_settings = AuthorizerSettings {
            allows_without_acls: false,
            ..AuthorizerSettings::clone(&settings)
        };
        let no_acls = Acls::new(Arc::new(startup_settings), &[]);

        Some(Self {
            settings,
            acls: ArcSwap::from_pointee(no_acls),
            version: AtomicU64::new(0),
            source: Mutex::new(None),
        })
    }

    /// Replaces the ACLs with those of `image`. After the first call, only the entries of
    /// principals whose ACLs have changed are rebuilt.
    pub fn update(&self, image: &Image) {
        let acls: Vec<Acl<'_>> = image
            .acls
            .values()
            .map(|acl| Acl {
                resource_type: acl.resource_type,
                resource_name: &acl.resource_name,
                pattern_type: acl.pattern_type,
                principal: &acl.principal,
                host: &acl.host,
                operation: acl.operation,
                permission_type: acl.permission_type,
            })
            .collect();

        let mut source = self.source.lock();
        let prepared = match &*source {
            Some(previous) => {
                let principals = changed_principals(previous, &image.acls);
                self.acls.load().with_changed(&acls, &principals)
            }
            None => Acls::new(Arc::clone(&self.settings), &acls),
        };

        self.acls.store(Arc::new(prepared));
        self.version.fetch_add(1, Ordering::Release);
        *source = Some(image.acls.clone());
    }

    /// Returns a number that changes after each update of the ACLs.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

/// Length at which a principal is cut in the log. A request can cause a line for each of its
/// elements, and each line repeats the principal.
const LOGGED_PRINCIPAL_BYTES_MAX: usize = 512;
/// Length at which a resource name is cut in the log. Listings log the names of resources that
/// other clients have created. Valid topic names are shorter than this.
const LOGGED_NAME_BYTES_MAX: usize = 255;

/// Logs an authorization decision if the log level is enabled.
macro_rules! log_decision {
    ($level:ident, $ctx:ident, $operation:ident, $resource:ident, $name:ident, $decision:ident) => {
        tracing::$level!(
            principal = %quote::at_most(principal(&$ctx.connection), LOGGED_PRINCIPAL_BYTES_MAX),
            host = %java_text($ctx.connection.peer_addr.ip().to_canonical()),
            operation = ?$operation,
            resource = ?$resource,
            name = &*quote::at_most($name, LOGGED_NAME_BYTES_MAX),
            api = table::row($ctx.api_key).map(|row| row.name),
            decision = ?$decision,
            "authorization"
        )
    };
}

/// Returns the principal of the connection.
fn principal(connection: &ConnectionInfo) -> &Arc<str> {
    &connection.principal
}

impl Ctx {
    /// Returns whether the client has this permission. Denials are logged and listed as refusals,
    /// once per request.
    pub fn authorize(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let Some(authorizer) = &self.node.authorizer else {
            return true;
        };

        let decision = self.decide(authorizer, operation, resource, name);
        if decision.is_allowed() {
            log_decision!(debug, self, operation, resource, name, decision);
            return true;
        }

        let is_first = self.denials.insert(operation, resource, name);
        if is_first {
            self.record_denial(operation, resource, name);
            log_decision!(info, self, operation, resource, name, decision);
        }
        false
    }

    /// Like [`Self::authorize`], but a denial is not listed as a refusal. For resources that the
    /// client has not named, and whose denials Kafka logs.
    pub fn audit(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let Some(authorizer) = &self.node.authorizer else {
            return true;
        };

        let decision = self.decide(authorizer, operation, resource, name);
        if decision.is_allowed() {
            log_decision!(debug, self, operation, resource, name, decision);
            return true;
        }

        let is_first = self.denials.insert(operation, resource, name);
        if is_first {
            log_decision!(info, self, operation, resource, name, decision);
        }
        false
    }

    pub fn authorize_cluster(&self, operation: Operation) -> bool {
        self.authorize(operation, Resource::Cluster, CLUSTER)
    }

    /// Like [`Self::authorize_cluster`], but returns the error for the response.
    pub fn check_cluster(&self, operation: Operation) -> Result<(), Problem> {
        if self.authorize_cluster(operation) {
            Ok(())
        } else {
            let code = ErrorCode::ClusterAuthorizationFailed;
            Err(Problem::new(code, code.message()))
        }
    }

    /// Like [`Self::authorize`], but does not log denials at INFO. For permissions that the client
    /// did not request explicitly: if one is missing, the resource is left out of the response, or
    /// another permission is sufficient.
    pub fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let Some(authorizer) = &self.node.authorizer else {
            return true;
        };

        let decision = self.decide(authorizer, operation, resource, name);
        log_decision!(trace, self, operation, resource, name, decision);
        decision.is_allowed()
    }

    pub fn allows_on_cluster(&self, operation: Operation) -> bool {
        self.allows(operation, Resource::Cluster, CLUSTER)
    }

    /// Returns whether the client may write to any topic, existing or not.
    pub fn allows_write_to_any_topic(&self) -> bool {
        let Some(authorizer) = &self.node.authorizer else {
            return true;
        };

        let principal = principal(&self.connection);
        let acls = authorizer.acls.load();
        acls.allows_for_some_name(self.client(principal), Operation::Write, Resource::Topic)
    }

    fn decide(
        &self,
        authorizer: &Authorizer,
        operation: Operation,
        resource: Resource,
        name: &str,
    ) -> Decision {
        let principal = principal(&self.connection);
        let acls = authorizer.acls.load();
        acls.decide(self.client(principal), operation, resource, name)
    }

    fn client<'a>(&self, principal: &'a str) -> Client<'a> {
        Client {
            principal,
            host: self.connection.peer_addr.ip().to_canonical(),
        }
    }
}

#[cfg(test)]
mod tests {
    use counting_allocator::allocated;

    use super::*;

    /// Produce and Fetch check every topic of every request, so a check must not allocate.
    #[test]
    fn to_decide_allocates_nothing() {
        let names: Vec<String> = (0..1000).map(|number| format!("topic-{number}")).collect();
        let acls = names.iter().map(|name| Acl {
            resource_type: Resource::Topic as i8,
            resource_name: name,
            pattern_type: 4,
            principal: "User:a",
            host: "*",
            operation: Operation::Read as i8,
            permission_type: 3,
        });
        let acls = ArcSwap::from_pointee(Acls::new(Arc::default(), &acls.collect::<Vec<_>>()));
        let client = Client {
            principal: "User:a",
            host: std::net::Ipv4Addr::LOCALHOST.into(),
        };

        // The first load of an ArcSwap allocates a slot for the thread.
        drop(acls.load());

        for (name, expected) in [
            ("topic-99-of-mine", Decision::AllowedByAcl),
            ("other", Decision::NotAllowed),
        ] {
            let decide = || {
                acls.load()
                    .decide(client, Operation::Read, Resource::Topic, name)
            };
            assert_eq!(allocated(decide), (expected, 0));
        }
    }
}
