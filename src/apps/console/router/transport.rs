//! The path of a user's Kafka requests: in process to this node, and with the credentials of this
//! node to other brokers (decision 24).
//!
//! A request to this node is *local*, and this node authorizes it like that of any Kafka client.
//!
//! A request to another broker is *relayed*. That broker cannot authorize the user, so
//! [`UserTransport`] does it instead, in these steps:
//!
//! 1. The route must have *declared* the permission that the API needs, in its `Access`.
//! 2. The user must have that permission on each resource that the request names.
//! 3. Produce and Fetch are charged to the user's quotas. From other responses, the resources that
//!    the user may not describe are removed.
//!
//! Relayed requests that only describe resources use *shared* connections, which serve all users.
//! Requests that read records or make changes can take long, so they use *dedicated* connections,
//! which belong to one HTTP request.
//!
//! The `Account` of a request charges its buffers to the console's memory limit.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_api::authorizer::{Operation, Resource};
use ottla_api::{Ctx, table};
use ottla_config::{Address, SettingError, Settings, keys};
use ottla_peers::brokers::BrokerPeers;
use ottla_peers::{InProcess, Peer, PeerError, PeerSettings, Transport, UntypedRequest};
use ottla_quota::Measured;
use ottla_wire::service::Service;
use ottla_wire::{WireError, activity, repair};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::access::Permission;
use super::api_key::{API_VERSIONS, FETCH, PRODUCE, WRITE_TXN_MARKERS};
use super::names;
use super::quota::{Throttles, WAIT_MAX};
use crate::Sources;
use crate::budget::Account;

pub const CLIENT_ID: &str = ottla_client_operations::clients::CONSOLE_CLIENT_ID;

const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Size of a Fetch response without partitions, in the version in which it is largest.
const EMPTY_FETCH_BYTES_MAX: usize = 14;
/// Minimum timeout of local requests. Every page needs their responses, and this node may have to
/// wait for the controller before it responds.
const LOCAL_TIMEOUT_MIN: Duration = Duration::from_secs(15);

/// Number of session timeouts without an accepted heartbeat after which the ACLs of this node count
/// as stale.
const STALE_SESSIONS: u32 = 3;

/// This node's request service, and its connections to the other brokers.
pub(super) struct Brokers {
    service: Arc<dyn Service>,
    /// Returns the time since the controller has last accepted a heartbeat of this broker.
    heartbeat_age: Arc<dyn Fn() -> Option<Duration> + Send + Sync>,
    /// The error is the reason why this node cannot connect to brokers.
    others: Result<OtherBrokers, SettingError>,
    throttles: Throttles,
}

struct OtherBrokers {
    settings: PeerSettings,
    /// Connections that all users share, for requests that brokers answer at once.
    shared: BrokerPeers,
}

impl Brokers {
    pub fn new(sources: &Sources) -> Self {
        let others = sources.brokers.clone().map(|node_settings| {
            let settings = PeerSettings {
                client_id: CLIENT_ID.to_owned(),
                response_bytes_max: RESPONSE_BYTES_MAX,
                ..node_settings
            };
            let shared = BrokerPeers::new(settings.clone());
            OtherBrokers { settings, shared }
        });

        Self {
            service: sources.service.clone(),
            heartbeat_age: sources.heartbeat_age.clone(),
            others,
            throttles: Throttles::default(),
        }
    }
}

/// Transport of one HTTP request.
pub(super) struct UserTransport {
    brokers: Arc<Brokers>,
    ctx: Ctx,
    local: InProcess,
    /// Connections for fetches and changes, which would delay other users on a shared connection.
    /// They are closed with the HTTP request.
    dedicated: Mutex<Option<BrokerPeers>>,

    account: Account,
    /// Whether each Fetch waits for its throttle time, as in streams and changes. If false, the
    /// user's next HTTP request waits instead, so that the current page is not delayed.
    paces_fetches: bool,
    /// Whether a broker has throttled a Fetch for longer than a page may wait. All further local
    /// requests then fail at once.
    is_muted: AtomicBool,

    /// The permissions that the route has declared.
    declared: Vec<Permission>,
    /// The permissions of the relayed requests, oldest first. The user has passed these checks, so
    /// `Call::explain` attributes a later denial to the principal of this node.
    relayed: Mutex<Vec<Permission>>,
}

impl Transport for UserTransport {
    fn call<'a>(
        &'a self,
        broker_id: i32,
        address: &'a Address,
        request: UntypedRequest<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(i16, Bytes), PeerError>> {
        if request.key() == FETCH && self.account.check().is_err() {
            // An earlier reservation has failed, for example for a Fetch response. The client would
            // retry and download that response again.
            let error = not_sent(address, "the request has reached its memory limit");
            Box::pin(std::future::ready(Err(error)))
        } else if broker_id == self.ctx.node.config.node_id {
            Box::pin(self.call_local(address, request, timeout))
        } else {
            Box::pin(self.relay(broker_id, address, request, timeout))
        }
    }
}

impl UserTransport {
    pub fn new(
        brokers: Arc<Brokers>,
        ctx: Ctx,
        declared: Vec<Permission>,
        account: Account,
        paces_fetches: bool,
    ) -> Self {
        let local = InProcess::new(brokers.service.clone(), ctx.connection.clone(), CLIENT_ID)
            .limited_by(account.memory());
        Self {
            local,
            brokers,
            ctx,
            dedicated: Mutex::default(),
            account,
            paces_fetches,
            is_muted: AtomicBool::new(false),
            declared,
            relayed: Mutex::default(),
        }
    }

    pub fn relayed(&self) -> Vec<Permission> {
        self.relayed.lock().clone()
    }

    pub fn throttles(&self) -> &Throttles {
        &self.brokers.throttles
    }

    /// Sends a request to another broker, with the checks and the quotas that this broker would
    /// apply to the user.
    async fn relay(
        &self,
        broker_id: i32,
        address: &Address,
        request: UntypedRequest<'_>,
        timeout: Duration,
    ) -> Result<(i16, Bytes), PeerError> {
        let key = request.key();
        let permission = self
            .authorize_relay(key)
            .map_err(|why| not_sent(address, why))?;
        let others = self
            .brokers
            .others
            .as_ref()
            .map_err(|error| not_sent(address, error))?;
        self.record_relayed(permission);

        let peer = self.select_peer(others, broker_id, address, permission)?;
        let exchange = self
            .send_checked(&peer, address, permission, request, timeout)
            .await?;

        let version = exchange.version;
        let mut response = self.charge_or_filter(address, key, exchange).await?;
        if uses_shared_connection(permission) {
            response = self.reserve_shared_response(address, response)?;
        }
        Ok((version, response))
    }

    /// Returns the permission for a request to another broker, or the reason why it must not be
    /// sent.
    fn authorize_relay(&self, key: i16) -> Result<Permission, String> {
        let permission = check_declared(&self.declared, key)?;
        // The cluster has only one name, so this check does not depend on the handler.
        if permission.resource == Resource::Cluster
            && !self.ctx.authorize_cluster(permission.operation)
        {
            return Err(format!("the user lacks the permission {permission}"));
        }
        Ok(permission)
    }

    /// Lists the permission in `relayed` once, at the position of its latest request.
    fn record_relayed(&self, permission: Permission) {
        let mut relayed = self.relayed.lock();
        relayed.retain(|earlier| *earlier != permission);
        relayed.push(permission);
    }

    /// Returns the shared or the dedicated connection to a broker. Fails for a request that reads
    /// records or makes a change while the ACLs of this node may be out of date.
    fn select_peer(
        &self,
        others: &OtherBrokers,
        broker_id: i32,
        address: &Address,
        permission: Permission,
    ) -> Result<Arc<Peer>, PeerError> {
        if uses_shared_connection(permission) {
            return Ok(self.shared_peer(others, broker_id, address));
        }
        if self.has_stale_acls() {
            let why = "this broker cannot reach the controller, so its ACLs may be out of date";
            return Err(not_sent(address, why));
        }
        Ok(self.dedicated_peer(others, broker_id, address))
    }

    /// Returns the connection for a request that only describes resources.
    fn shared_peer(&self, others: &OtherBrokers, broker_id: i32, address: &Address) -> Arc<Peer> {
        // A restarted broker has a new epoch, and then gets a new connection. -1 stands for a
        // broker that is not in the metadata of this node.
        let image = self.ctx.image();
        let epoch = image
            .brokers
            .get(&broker_id)
            .map_or(-1, |broker| broker.epoch);
        others.shared.registered(broker_id, epoch, address.clone())
    }

    /// Returns the connection for a request that reads records or makes a change, and creates it at
    /// the first use.
    fn dedicated_peer(
        &self,
        others: &OtherBrokers,
        broker_id: i32,
        address: &Address,
    ) -> Arc<Peer> {
        let mut dedicated = self.dedicated.lock();
        let peers = dedicated.get_or_insert_with(|| {
            let settings = PeerSettings {
                client_id: self.client_id(),
                ..others.settings.clone()
            };
            BrokerPeers::new(settings).limited_by(self.account.memory())
        });
        peers.at(broker_id, address.clone())
    }

    /// Returns the client id for the dedicated connections. Other brokers list a producer under the
    /// principal of this node, so a route that writes records adds the user to its client id.
    fn client_id(&self) -> String {
        let write = Permission::new(Operation::Write, Resource::Topic);
        if self.declared.contains(&write) {
            format!("{CLIENT_ID} ({})", *self.ctx.connection.principal)
        } else {
            CLIENT_ID.to_owned()
        }
    }

    /// Returns whether this broker has been cut off from the controller for too long to trust its
    /// ACLs.
    ///
    /// The controller fences such a broker and moves its leaders away, so Kafka clients can no
    /// longer read or write through it. Its console can still reach the new leaders. If an
    /// administrator now deletes an ACL, this broker does not learn of it, and would keep relaying
    /// the user's requests.
    fn has_stale_acls(&self) -> bool {
        let node = &self.ctx.node;
        let session_ms = node.config.get(keys::BROKER_SESSION_TIMEOUT_MS);
        let interval_ms = node.config.get(keys::BROKER_HEARTBEAT_INTERVAL_MS);
        // The heartbeat interval is the lower bound: if it exceeds the session timeout of this
        // node, a healthy broker must not count as cut off between two heartbeats.
        let session = Duration::from_millis(session_ms.max(interval_ms).unsigned_abs().into());
        let age_max = session * STALE_SESSIONS;

        // Without an authorizer, there are no ACLs that could be stale. An unknown age counts as
        // stale.
        self.has_acls() && (self.brokers.heartbeat_age)().is_none_or(|age| age > age_max)
    }

    fn has_acls(&self) -> bool {
        self.ctx.node.authorizer.is_some()
    }

    /// Sends a request, unless it names a resource on which the user lacks the permission.
    async fn send_checked(
        &self,
        peer: &Arc<Peer>,
        address: &Address,
        permission: Permission,
        request: UntypedRequest<'_>,
        timeout: Duration,
    ) -> Result<Exchange, PeerError> {
        let check = BodyCheck {
            transport: self,
            permission,
            key: request.key(),
            refusal: OnceLock::new(),
            body_bytes: AtomicUsize::new(0),
        };
        let callback = |version: i16, body: &[u8]| check.run(version, body);
        let result = peer
            .call_untyped(request.checked_by(&callback), timeout)
            .await;

        let (version, response) = result.map_err(|error| match check.refusal.get() {
            Some(why) => not_sent(address, why),
            None => error,
        })?;
        Ok(Exchange {
            version,
            request_bytes: check.body_bytes.load(Ordering::Relaxed),
            response,
        })
    }

    /// Charges Produce and Fetch to the user's quotas, and filters the responses of other APIs.
    /// Produce and Fetch responses need no filter, because they name only the topics of the
    /// request, which have been checked.
    async fn charge_or_filter(
        &self,
        address: &Address,
        key: i16,
        exchange: Exchange,
    ) -> Result<Bytes, PeerError> {
        match key {
            PRODUCE => {
                self.throttles()
                    .record(&self.ctx, Measured::ProducedBytes, exchange.request_bytes);
                Ok(exchange.response)
            }
            FETCH => {
                self.charge_fetch(exchange.response.len()).await;
                // The other broker applies its own quota to the principal of this node, which the
                // reads of other users and other consoles may have exhausted.
                if !self.paces_fetches {
                    self.mute_if_throttled(address, &exchange.response)?;
                }
                Ok(exchange.response)
            }
            _ => self.filter_response(address, (key, exchange.version), exchange.response),
        }
    }

    /// Charges a Fetch response to the user's quota. If fetches are paced, waits for the throttle
    /// time.
    async fn charge_fetch(&self, response_bytes: usize) {
        let wait = self
            .throttles()
            .record(&self.ctx, Measured::FetchedBytes, response_bytes);
        if self.paces_fetches && !wait.is_zero() {
            sleep(wait).await;
        }
    }

    /// Removes the resources that the user may not describe from a response.
    fn filter_response(
        &self,
        address: &Address,
        (key, version): (i16, i16),
        response: Bytes,
    ) -> Result<Bytes, PeerError> {
        if !self.has_acls() {
            return Ok(response);
        }

        match names::filter_response(&self.ctx, &self.declared, (key, version), &response) {
            Ok(Some(filtered)) => Ok(Bytes::from(filtered)),
            Ok(None) => Ok(response),
            Err(source) => Err(PeerError::Wire {
                address: address.clone(),
                source,
            }),
        }
    }

    /// Charges a response to the account of this request. A dedicated connection does that before
    /// it reads the response, but a shared connection belongs to no account.
    fn reserve_shared_response(
        &self,
        address: &Address,
        response: Bytes,
    ) -> Result<Bytes, PeerError> {
        let reservation = self
            .account
            .memory()
            .reserve(response.len())
            .map_err(|error| not_sent(address, error))?;
        Ok(reservation.attach(response))
    }

    /// Sends a request to this node, which authorizes the user itself.
    async fn call_local(
        &self,
        address: &Address,
        request: UntypedRequest<'_>,
        timeout: Duration,
    ) -> Result<(i16, Bytes), PeerError> {
        if self.is_muted.load(Ordering::Relaxed) {
            return Err(not_sent(address, "the user is throttled"));
        }

        // Only this node authorizes an undeclared operation, so a denial concerns the user. With
        // earlier requests in `relayed`, `Call::explain` would attribute it to the node instead.
        if self.is_undeclared_operation(request.key()) {
            self.relayed.lock().clear();
        }

        let timeout = timeout.max(LOCAL_TIMEOUT_MIN);
        let (version, body) = self.local.call(address, request, timeout).await?;

        if request.key() == PRODUCE {
            // This node has already charged the bytes to the quota, but it throttles only the
            // in-process connection, which ends with this HTTP request. Charging zero bytes looks
            // up the throttle time, and remembers it for the user's next HTTP request.
            self.throttles()
                .record(&self.ctx, Measured::ProducedBytes, 0);
        } else if request.key() == FETCH && !self.paces_fetches {
            self.mute_if_throttled(address, &body)?;
        }

        Ok((version, body))
    }

    /// Stops the local requests of a page if a broker has throttled a Fetch for longer than a page
    /// may wait. If the response has partitions, the page can still use it; otherwise this fails.
    fn mute_if_throttled(&self, address: &Address, response: &[u8]) -> Result<(), PeerError> {
        let wait = fetch_throttle_time(response);
        if wait <= WAIT_MAX {
            return Ok(());
        }

        self.throttles()
            .extend(&self.ctx, Measured::FetchedBytes, wait);
        self.is_muted.store(true, Ordering::Relaxed);

        // After a response without partitions, the client would sleep for the whole throttle time.
        let has_no_partitions = response.len() <= EMPTY_FETCH_BYTES_MAX;
        if has_no_partitions {
            return Err(not_sent(address, "the user is throttled"));
        }
        Ok(())
    }

    /// Returns whether the route has not declared the permission for this API, so that only this
    /// node authorizes it. Lookups such as Metadata and FindCoordinator do not count, because a
    /// client sends them between its relayed requests.
    fn is_undeclared_operation(&self, key: i16) -> bool {
        let is_lookup = table::row(key).is_some_and(|row| row.class == table::Class::Client);
        if is_lookup {
            return false;
        }
        check_declared(&self.declared, key).is_err()
    }
}

/// The outcome of a request that another broker has answered.
struct Exchange {
    version: i16,
    request_bytes: usize,
    response: Bytes,
}

/// The check of the resource names in one relayed request.
///
/// The names are read from the encoded body. Only the peer knows the version and encodes the body,
/// so it runs the check as a callback. That callback is an `Fn` that can return only a wire error,
/// so it leaves its results in the last two fields.
struct BodyCheck<'a> {
    transport: &'a UserTransport,
    permission: Permission,
    key: i16,
    /// The reason why the request must not be sent, if the check has failed.
    refusal: OnceLock<String>,
    /// The size of the body, if the check has passed.
    body_bytes: AtomicUsize,
}

impl BodyCheck<'_> {
    fn run(&self, version: i16, body: &[u8]) -> Result<(), WireError> {
        if self.transport.has_acls() {
            let ctx = &self.transport.ctx;
            let checked = names::check_request(ctx, self.permission, (self.key, version), body);
            if let Err(why) = checked {
                let why = self.refusal.get_or_init(|| why);
                return Err(WireError::Unencodable(why.clone()));
            }
        }

        self.body_bytes.store(body.len(), Ordering::Relaxed);
        Ok(())
    }
}

fn uses_shared_connection(permission: Permission) -> bool {
    permission.only_describes()
}

/// Reads `ThrottleTimeMs`, the first field of a Fetch response.
fn fetch_throttle_time(response: &[u8]) -> Duration {
    let throttle_ms = response
        .first_chunk()
        .map_or(0, |field| u32::from_be_bytes(*field));
    Duration::from_millis(throttle_ms.into())
}

fn not_sent(address: &Address, why: impl std::fmt::Display) -> PeerError {
    PeerError::NotSent {
        address: address.clone(),
        why: why.to_string(),
    }
}

/// Returns the permission for an API. Fails unless the route has declared that permission.
fn check_declared(declared: &[Permission], key: i16) -> Result<Permission, String> {
    let Some(permission) = permission_to_declare(key) else {
        return Err(format!(
            "API {key} has no permission that a route could declare"
        ));
    };
    if !declared.contains(&permission) {
        return Err(format!(
            "the route does not declare the permission {permission}"
        ));
    }
    Ok(permission)
}

/// Returns the permission that a route must declare to relay an API.
fn permission_to_declare(key: i16) -> Option<Permission> {
    let (operation, resource) = match key {
        // DescribeActivity and DescribeRepairs, which only Ottla has.
        activity::KEY | repair::DESCRIBE_KEY => (Operation::Describe, Resource::Cluster),
        // Brokers require no permission for ApiVersions, but each relayed request needs one. The
        // health check sends it to find brokers that do not respond, which describes the cluster.
        API_VERSIONS => (Operation::Describe, Resource::Cluster),
        // Brokers accept Alter instead of ClusterAction, so that administrators can abort hanging
        // transactions.
        WRITE_TXN_MARKERS => (Operation::Alter, Resource::Cluster),
        _ => table::row(key)?.needs?,
    };

    // This node serves the configs of topics and groups itself. A config request is relayed only
    // for the configs of another broker, which need the permission on the cluster.
    let resource = match operation {
        Operation::DescribeConfigs | Operation::AlterConfigs => Resource::Cluster,
        _ => resource,
    };
    Some(Permission::new(operation, resource))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_declared_requests_go_to_other_brokers() {
        let allowed = |declared: &[Permission]| -> Vec<&'static str> {
            table::rows()
                .iter()
                .filter(|row| check_declared(declared, row.key).is_ok())
                .map(|row| row.name)
                .collect()
        };
        let on_topic = |operation| Permission::new(operation, Resource::Topic);

        assert!(allowed(&[]).is_empty());
        assert_eq!(
            allowed(&[on_topic(Operation::Read)]),
            ["Fetch", "DescribeProducers"]
        );
        assert!(allowed(&[on_topic(Operation::AlterConfigs)]).is_empty());
        assert!(check_declared(&[on_topic(Operation::Describe)], activity::KEY).is_err());
    }
}
