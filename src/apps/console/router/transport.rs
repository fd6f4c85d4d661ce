//! The path of a user's Kafka requests: in process to this node, and with the credentials of this
//! node to other brokers (decision 24).
//!
//! A request to this node is *local*, and this node authorizes it like that of any Kafka client. A
//! request to another broker is *relayed*. That broker cannot authorize the user, so
//! [`UserTransport`] does it instead. It relays only the APIs whose permission the route has
//! *declared* in its `Access`, checks the resource names in each request, filters each response,
//! and applies the user's quotas.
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

pub const CLIENT_ID: &str = "ottla-console";

const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Size of a Fetch response without partitions, in the version in which it is largest.
const EMPTY_FETCH_BYTES_MAX: usize = 14;
/// Minimum timeout of requests to this node. No page can do without their responses, and they may
/// wait for the controller.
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

/// The outcome of a request that another broker has answered.
struct Exchange {
    version: i16,
    request_bytes: usize,
    response: Bytes,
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
    /// Whether a Fetch waits for its throttle time, as in a stream or a change. The request of a
    /// page does not wait; the user's next HTTP request does.
    paces_fetches: bool,
    /// Whether this node has throttled a Fetch for longer than a page may wait. All further local
    /// requests then fail at once.
    is_muted: AtomicBool,

    /// The permissions that the route has declared.
    declared: Vec<Permission>,
    /// Permissions of the requests to other brokers, oldest first. `Call::explain` uses them to
    /// attribute a denial to the principal of this node.
    relayed: Mutex<Vec<Permission>>,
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
            format!("{CLIENT_ID} ({})", &*self.ctx.connection.principal)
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
        let limit = session * STALE_SESSIONS;

        // Without an authorizer, there are no ACLs that could be stale. An unknown age counts as
        // stale.
        self.has_acls() && (self.brokers.heartbeat_age)().is_none_or(|age| age > limit)
    }

    /// Sends a request to another broker, with the checks and the quotas that this broker would
    /// apply to the user.
    async fn relay(
        &self,
        broker_id: i32,
        address: &Address,
        request: UntypedRequest<'_>,
        limit: Duration,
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

        let is_shared = permission.only_describes();
        let peer = if is_shared {
            self.shared_peer(others, broker_id, address)
        } else if self.has_stale_acls() {
            // A request that reads records or makes a change needs current ACLs.
            let why = "this broker cannot reach the controller, so its ACLs may be out of date";
            return Err(not_sent(address, why));
        } else {
            self.dedicated_peer(others, broker_id, address)
        };
        let Exchange {
            version,
            request_bytes,
            mut response,
        } = self
            .send_checked(&peer, address, permission, request, limit)
            .await?;

        // Produce and Fetch count towards the user's quotas. Their responses name only the topics
        // of the checked request, so only other responses need the filter.
        match key {
            PRODUCE => {
                self.throttles()
                    .record(&self.ctx, Measured::ProducedBytes, request_bytes);
            }
            FETCH => self.charge_fetch(response.len()).await,
            _ => response = self.filter_response(address, (key, version), response)?,
        }

        // A dedicated connection reserves memory before it reads a response. A shared connection
        // has no account to charge, so its response is charged here.
        if is_shared {
            let reservation = self
                .account
                .memory()
                .reserve(response.len())
                .map_err(|error| not_sent(address, error))?;
            response = reservation.attach(response);
        }

        Ok((version, response))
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
        limit: Duration,
    ) -> Result<Exchange, PeerError> {
        // The peer selects the version and encodes the request, so the names are checked in a
        // callback. The callback can only return a wire error, so `refusal` keeps the real reason.
        let key = request.key();
        let refusal = OnceLock::new();
        let request_bytes = AtomicUsize::new(0);
        let check = |version: i16, body: &[u8]| {
            if self.has_acls()
                && let Err(why) = names::check_request(&self.ctx, permission, (key, version), body)
            {
                let why: &String = refusal.get_or_init(|| why);
                return Err(WireError::Unencodable(why.clone()));
            }
            request_bytes.store(body.len(), Ordering::Relaxed);
            Ok(())
        };

        let result = peer.call_untyped(request.checked_by(&check), limit).await;
        let (version, response) = result.map_err(|error| match refusal.get() {
            Some(why) => not_sent(address, why),
            None => error,
        })?;
        Ok(Exchange {
            version,
            request_bytes: request_bytes.load(Ordering::Relaxed),
            response,
        })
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

    /// Sends a request to this node, which authorizes the user itself.
    async fn call_local(
        &self,
        address: &Address,
        request: UntypedRequest<'_>,
        limit: Duration,
    ) -> Result<(i16, Bytes), PeerError> {
        if self.is_muted.load(Ordering::Relaxed) {
            return Err(not_sent(address, "the user is throttled"));
        }

        self.forget_relayed_before(request.key());
        let limit = limit.max(LOCAL_TIMEOUT_MIN);
        let (version, body) = self.local.call(address, request, limit).await?;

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

    /// Mutes the local connection if a Fetch response has a longer throttle time than a page may
    /// wait. Then fails if the response has no partitions.
    fn mute_if_throttled(&self, address: &Address, response: &[u8]) -> Result<(), PeerError> {
        // The response starts with the throttle time.
        let throttle_ms = response
            .first_chunk()
            .map_or(0, |field| u32::from_be_bytes(*field));
        let wait = Duration::from_millis(throttle_ms.into());
        if wait <= WAIT_MAX {
            return Ok(());
        }

        self.throttles()
            .extend(&self.ctx, Measured::FetchedBytes, wait);
        self.is_muted.store(true, Ordering::Relaxed);

        // After a response without partitions, the client would sleep for the whole throttle time.
        if response.len() <= EMPTY_FETCH_BYTES_MAX {
            return Err(not_sent(address, "the user is throttled"));
        }
        Ok(())
    }

    /// Clears `relayed` before a local request whose permission the route has not declared.
    ///
    /// Once a request has been relayed, `Call::explain` blames a denial on the principal of this
    /// node. That would be wrong in this sequence:
    ///
    /// 1. The handler relays a request, which succeeds.
    /// 2. It sends a local request, which only this node authorizes.
    /// 3. This node denies that request, because the user lacks the permission.
    fn forget_relayed_before(&self, key: i16) {
        // A client sends Metadata and FindCoordinator between its relayed requests, so these
        // lookups must not clear the list.
        let is_lookup = table::row(key).is_some_and(|row| row.class == table::Class::Client);
        if !is_lookup && check_declared(&self.declared, key).is_err() {
            self.relayed.lock().clear();
        }
    }
}

impl Transport for UserTransport {
    fn call<'a>(
        &'a self,
        broker_id: i32,
        address: &'a Address,
        request: UntypedRequest<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<(i16, Bytes), PeerError>> {
        if request.key() == FETCH && self.account.check().is_err() {
            // An earlier reservation has failed, for example for a Fetch response. The client would
            // retry and download that response again.
            let error = not_sent(address, "the request has reached its memory limit");
            Box::pin(std::future::ready(Err(error)))
        } else if broker_id == self.ctx.node.config.node_id {
            Box::pin(self.call_local(address, request, limit))
        } else {
            Box::pin(self.relay(broker_id, address, request, limit))
        }
    }
}

fn not_sent(address: &Address, why: impl std::fmt::Display) -> PeerError {
    PeerError::NotSent {
        address: address.clone(),
        why: why.to_string(),
    }
}

/// Returns the permission that another broker requires for this API, if the route has declared it.
fn check_declared(declared: &[Permission], key: i16) -> Result<Permission, String> {
    let needs = match key {
        // The health check sends ApiVersions to find brokers that do not respond. Brokers require
        // no permission for it.
        activity::KEY | repair::DESCRIBE_KEY | API_VERSIONS => {
            Some((Operation::Describe, Resource::Cluster))
        }
        // Brokers accept Alter instead of ClusterAction, so that administrators can abort hanging
        // transactions.
        WRITE_TXN_MARKERS => Some((Operation::Alter, Resource::Cluster)),
        _ => table::row(key).and_then(|row| row.needs),
    };
    let Some((operation, resource)) = needs else {
        return Err(format!(
            "API {key} has no permission that a route could declare"
        ));
    };

    let resource = match operation {
        // This node serves all configs except those of other brokers, which belong to the cluster.
        Operation::DescribeConfigs | Operation::AlterConfigs => Resource::Cluster,
        _ => resource,
    };

    let permission = Permission::new(operation, resource);
    if declared.contains(&permission) {
        Ok(permission)
    } else {
        Err(format!(
            "the route does not declare the permission {permission}"
        ))
    }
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
