//! An authorized request: the handler's access to the metadata, the ACLs and the brokers.
//!
//! The router creates a [`Call`] for each request that passes the checks of its route. The handler
//! uses it for four things:
//!
//! - Checking further permissions of the user.
//! - Sending Kafka requests. A request to another broker is *relayed*: it has the principal of this
//!   node, and the console checks the user's permissions itself.
//! - Running expensive work on threads that all users share. Such work is a *scan* if it reads and
//!   decodes records.
//! - Reporting *omissions*. An omission tells the user which part of a response is missing and why,
//!   so that one failure does not fail the whole request.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_api::Ctx;
use ottla_api::activity::retain_visible;
use ottla_api::authorizer::{Operation, Resource};
use ottla_base::ErrorCode;
use ottla_client::{Client, ClientSettings};
use ottla_client_operations::clients::{ClusterActivity, Query, Report};
use ottla_config::Address;
use ottla_peers::brokers::Connector;
use ottla_quota::Measured;
use ottla_security::acls::CLUSTER;
use serde::Serialize;

use super::Request;
use super::access::{Checks, Permission, resource_type};
use super::transport::{CLIENT_ID, UserTransport};
use crate::budget::Account;
use crate::error::{Code, Error, sentence};
use crate::login::User;
use crate::scan_threads::{AnyValue, downcast};
use crate::state::State;

/// Limit of a string in the Kafka protocol. The authorizer logs the name of each denied resource.
const NAME_BYTES_MAX: usize = i16::MAX as usize;

/// How long a call waits for brokers and for quotas.
#[derive(Clone, Copy)]
pub(super) struct WaitPolicy {
    /// Time limit of one request to a broker.
    request_timeout: Duration,
    /// Time limit of all retries of an operation.
    retry_timeout: Duration,
    /// Whether each Fetch waits for its throttle time. Otherwise, the next request of the user
    /// does.
    paces_fetches: bool,
}

impl WaitPolicy {
    /// A page shows an omission instead of waiting for a broker.
    pub const PAGE: Self = Self {
        request_timeout: Duration::from_secs(3),
        retry_timeout: Duration::from_millis(500),
        paces_fetches: false,
    };
    /// Changes and streams wait for a leader election.
    pub const LONG: Self = Self {
        request_timeout: Duration::from_secs(15),
        retry_timeout: Duration::from_secs(15),
        paces_fetches: true,
    };
}

/// A part that a response lacks.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Omission {
    pub broker: Option<i32>,
    /// The missing figures, such as `offsets`.
    pub subject: &'static str,
    /// Number of affected partitions.
    partitions: Option<usize>,
    pub code: Code,
    pub message: String,
}

/// A request that has passed the checks of its route. Cheap to clone.
#[derive(Clone)]
pub struct Call {
    pub state: Arc<State>,
    /// The user's principal and address, and this node.
    pub ctx: Ctx,
    pub account: Account,

    user: User,
    /// The permissions that the route requires, each with the name of its resource.
    required: Arc<[(Permission, String)]>,
    /// Whether a check has granted a permission. All clones share it.
    has_grant: Arc<AtomicBool>,
    transport: Arc<UserTransport>,
    wait_policy: WaitPolicy,
}

impl Call {
    /// Checks the login and the permissions that the route requires for `input`. This is the only
    /// way to create a call.
    pub(super) fn authorize(
        request: &Request,
        account: Account,
        checks: &Checks,
        input: &dyn Any,
        wait_policy: WaitPolicy,
    ) -> Result<Self, Error> {
        let state = request.state.clone();
        let user = request.logged_in()?.clone();
        if checks.needs_broker && !state.node.config.is_broker {
            let why = "This node is only a controller. Use the console of a broker.";
            return Err(Error::new(Code::Unavailable, why));
        }

        // The authorizer ignores the port, so it is 0.
        let client_address = (request.caller.address, 0).into();
        let mut ctx = Ctx::inside(&state.node, &user.principal, client_address);
        ctx.client_id = Some(CLIENT_ID.into());

        let transport = UserTransport::new(
            request.guarded.brokers.clone(),
            ctx.clone(),
            checks.declared(),
            account.clone(),
            wait_policy.paces_fetches,
        );

        let required = checks.required(input).ok_or_else(Error::internal)?;
        let call = Self {
            state,
            ctx,
            account,
            user,
            required: required.into(),
            has_grant: Arc::default(),
            transport: Arc::new(transport),
            wait_policy,
        };
        call.check_required()?;

        Ok(call)
    }

    /// Repeats the checks with the current sessions and ACLs. Also fails if the request has
    /// exceeded its share of the budget.
    pub(super) fn check_again(&self) -> Result<(), Error> {
        if !self.user.is_current(&self.state) {
            return Err(Error::login_required());
        }

        self.check_required()?;
        self.account.check()
    }

    /// Returns whether the user has passed at least one check of [`Self::require`] or
    /// [`Self::allows_on_cluster`].
    ///
    /// Some handlers validate their input before they check a permission, so even a user without
    /// permissions can cause errors. The audit log treats an error before the first grant as a
    /// refusal, and limits the number of such lines.
    pub(super) fn has_grant(&self) -> bool {
        self.has_grant.load(Ordering::Relaxed)
    }

    fn record_decision(&self, is_granted: bool) {
        self.has_grant.fetch_or(is_granted, Ordering::Relaxed);
    }

    fn check_required(&self) -> Result<(), Error> {
        for (permission, name) in self.required.iter() {
            self.require(permission.operation, permission.resource, name)?;
        }
        Ok(())
    }

    /// Returns whether the user has a permission. For `Access::filtered_by`; denials are not
    /// logged.
    pub fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        self.ctx.allows(operation, resource, name)
    }

    /// Like [`Self::allows`] for the cluster. Some changes accept this permission in place of one
    /// that they would otherwise [require](Self::require), so a success sets `has_grant`.
    pub fn allows_on_cluster(&self, operation: Operation) -> bool {
        let is_granted = self.allows(operation, Resource::Cluster, CLUSTER);
        self.record_decision(is_granted);
        is_granted
    }

    /// Fails with an error that names the permission, unless the user has it. Denials are logged.
    pub fn require(
        &self,
        operation: Operation,
        resource: Resource,
        name: &str,
    ) -> Result<(), Error> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Error::invalid(format!(
                "A name can have at most {NAME_BYTES_MAX} bytes."
            )));
        }

        let is_granted = self.ctx.authorize(operation, resource, name);
        self.record_decision(is_granted);
        if is_granted {
            return Ok(());
        }

        let principal = &self.user.principal;
        let permission = Permission::new(operation, resource);
        let message = format!("{principal} lacks the permission {permission} {name}.");
        Err(Error::new(Code::Forbidden, message))
    }

    /// Returns a client for the cluster. Its requests to this node and to the controller have the
    /// user's principal. Other brokers see the principal of this node, and only receive requests
    /// that the route has declared.
    pub async fn client(&self) -> Result<Client, Error> {
        let config = &self.ctx.node.config;

        // The address only appears in error messages.
        let listener = config.listeners.by_name(&config.listeners.inter_broker);
        let address = Address {
            host: "localhost".to_owned(),
            port: listener.map_or(0, |listener| listener.port),
        };

        let connector = Connector::Transport(self.transport.clone());
        let settings = ClientSettings::inside_broker(
            config.node_id,
            address,
            connector,
            self.wait_policy.request_timeout,
            self.wait_policy.retry_timeout,
        );
        Ok(Client::connect(settings).await?)
    }

    /// Waits until the user's quota allows reading or writing records. Fails if that takes more
    /// than a moment.
    pub async fn wait_for_quota(&self, measured: Measured) -> Result<(), Error> {
        self.transport.throttles().wait(&self.ctx, measured).await
    }

    /// Runs work on the threads for scans. If it fails while the user is throttled, the error names
    /// the quota.
    pub async fn scan<T: Send + 'static>(
        &self,
        scan: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let result = self.state.scans.run(self.account.owner(), scan).await;

        // If a Fetch was throttled, the scan has failed as if the broker were unavailable, which
        // would mislead the user. `wait_for_quota` fails if the user is still throttled for long,
        // and its error then replaces that of the scan.
        if result.is_err() {
            self.wait_for_quota(Measured::FetchedBytes).await?;
        }
        result
    }

    /// Returns the applications, refusals and history of all brokers, without the resources that
    /// the user may not describe, and an omission for each broker without data. The route must
    /// declare Describe on the cluster.
    ///
    /// # Errors
    /// Fails with [`Code::Forbidden`] if the user lacks that permission.
    pub async fn activity(
        &self,
        client: &Client,
        query: &Query,
    ) -> Result<(ClusterActivity, Vec<Omission>), Error> {
        if !self.allows_on_cluster(Operation::Describe) {
            let why = "Rates, history and clients need the permission Describe on the cluster.";
            return Err(Error::new(Code::Forbidden, why));
        }

        let filter = |report: &mut Report| retain_visible(&self.ctx, report);
        let activity = ClusterActivity::read(client, query, filter).await?;
        let omissions = self.activity_omissions(&activity);
        Ok((activity, omissions))
    }

    /// Returns an omission for each broker whose client data is missing or incomplete. Client data
    /// is what an Ottla broker records about the requests of its clients.
    fn activity_omissions(&self, activity: &ClusterActivity) -> Vec<Omission> {
        let mut omissions = Vec::new();

        for missing in &activity.missing {
            let id = missing.broker;
            let (code, why) = match &missing.error {
                Some(error) => (Code::Unavailable, error.as_str()),
                None => (Code::Unsupported, "it runs Apache Kafka"),
            };
            omissions.push(Omission {
                broker: Some(id),
                subject: "client data",
                partitions: None,
                code,
                message: format!("Broker {id} has no client data. {}", sentence(why)),
            });
        }

        for broker in &activity.brokers {
            let why = if broker.is_truncated {
                "It has omitted the oldest clients."
            } else if broker.has_overflowed {
                "Its table of clients is full, so some of their topics are missing."
            } else {
                continue;
            };
            let error = Error::new(Code::Unavailable, why);
            omissions.push(self.omission("complete client data", Some(broker.broker), None, error));
        }

        omissions
    }

    /// Like [`Self::activity`], but a failure is an omission with this subject.
    pub async fn activity_or_omission(
        &self,
        client: &Client,
        query: &Query,
        subject: &'static str,
    ) -> (ClusterActivity, Vec<Omission>) {
        match self.activity(client, query).await {
            Ok(result) => result,
            Err(error) => {
                let omission = self.omission(subject, None, None, error);
                (ClusterActivity::default(), vec![omission])
            }
        }
    }

    /// Runs work that grows with the size of the cluster on a thread that may block.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let output = self
            .blocking_boxed(Box::new(move |call| Box::new(work(call))))
            .await;
        downcast(output)
    }

    /// The part of [`Self::blocking`] that is not generic, and so is compiled once.
    async fn blocking_boxed(
        &self,
        work: Box<dyn FnOnce(&Self) -> AnyValue + Send>,
    ) -> Result<AnyValue, Error> {
        let call = self.clone();
        let permit = self.state.work_permits.acquire(self.account.owner()).await;
        permit
            .run(move || work(&call))
            .await
            .ok_or_else(Error::internal)
    }

    /// Describes figures that are missing because of `error`.
    pub fn omission(
        &self,
        subject: &'static str,
        broker: Option<i32>,
        partitions: Option<usize>,
        error: Error,
    ) -> Omission {
        let Error { code, message, .. } = self.explain(error);
        let message = match broker {
            Some(id) => format!("Broker {id} has not returned its {subject}. {message}"),
            None => message,
        };

        Omission {
            broker,
            subject,
            partitions,
            code,
            message,
        }
    }

    /// Replaces a misleading error by its cause: a failed reservation, or a permission that the
    /// principal of this node lacks.
    pub(super) fn explain(&self, error: Error) -> Error {
        if let Err(exhausted) = self.account.check() {
            return exhausted;
        }
        let Some(resource) = denied_resource(&error) else {
            return error;
        };

        // The user has passed the check of each relayed request on this node. If another broker
        // then denies the request, it has denied the principal of this node. Without a relayed
        // request, the denial concerns the user, and the error is already correct.
        let relayed = self.transport.relayed();
        if relayed.is_empty() {
            return error;
        }

        let lacking = describe_lacking_permission(&relayed, resource);
        let node_id = self.ctx.node.config.node_id;
        Error {
            code: Code::NodeForbidden,
            message: format!(
                "The principal with which node {node_id} connects to other brokers lacks \
                 {lacking}. Grant it, or add that principal to super.users."
            ),
            ..error
        }
    }
}

/// Returns the type of the resource if the error is a failed authorization on a broker.
fn denied_resource(error: &Error) -> Option<Resource> {
    match error.kafka_error? {
        ErrorCode::TopicAuthorizationFailed => Some(Resource::Topic),
        ErrorCode::GroupAuthorizationFailed => Some(Resource::Group),
        ErrorCode::ClusterAuthorizationFailed => Some(Resource::Cluster),
        ErrorCode::TransactionalIdAuthorizationFailed => Some(Resource::TransactionalId),
        ErrorCode::DelegationTokenAuthorizationFailed => Some(Resource::DelegationToken),
        _ => None,
    }
}

/// Names the permission that a broker has denied. Its error code reveals only the type of the
/// resource, so the operation is taken from the latest relayed request for that type.
fn describe_lacking_permission(relayed: &[Permission], resource: Resource) -> String {
    let latest = relayed
        .iter()
        .rfind(|permission| permission.resource == resource);
    match latest {
        Some(permission) => format!("the permission {permission}"),
        None => format!("a permission on the {}", resource_type(resource)),
    }
}
