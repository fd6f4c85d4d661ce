//! Client for another node. It reconnects when the connection has ended, and keeps the API versions
//! that the node supports.
//!
//! A request passes through [`Peer::call`], [`Peer::call_untyped`], which waits for a connection,
//! and `Peer::exchange`, which sends the frame. A new connection needs the TCP and TLS handshakes,
//! an ApiVersions request, and the SASL login.
//!
//! A connection is *misrouted* if it leads to another node than the intended one, for example
//! because a stale DNS record pointed to an address that now belongs to another broker. Such a
//! connection stays open, but every request fails with an error such as NOT_LEADER_OR_FOLLOWER.
//! `Peer::reconnect_if_misrouted` detects this and connects again, which repeats the name lookup.
//!
//! A response is *overdue* when its time limit has passed and no large frame is being transferred
//! in either direction. `FrameProgress` records these transfers.
//!
//! The *stores* are this node's TLS key store and trust store. After their files have been
//! replaced, the previous ones remain as a *fallback* for nodes that still reject the new ones.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::{NodeApiVersions, PRIVATE_APIS, PeerRequest, WireError, activity, peer_call};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::PeerError;
use super::connect::dial;
use super::connection::{Connection, Deadline, FrameProgress};
use super::failure_log::{FailureLog, explain};
use super::login::log_in;
use super::memory::Memory;
use super::security::Security;
use super::traffic::TrafficCounters;
use super::transport::{Transport, UntypedRequest};

/// Initial and maximum backoff between connection attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout for the ApiVersions response on a new connection.
const VERSIONS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Version of ApiVersions. All KRaft nodes support it, and later versions only add information
/// about features.
const API_VERSIONS_VERSION: i16 = 3;
/// Length of the size field that precedes each frame.
const SIZE_BYTES: usize = 4;
/// Minimum interval between the reports of [`Peer::reporting_progress`].
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a connection may return only [`MISROUTED`] errors before it is replaced. The delay is
/// needed because the intended node also returns these errors until it has applied a leader change.
pub(super) const MISROUTED_MAX: Duration = Duration::from_secs(1);
/// Errors that a node returns for requests that are meant for another node or another cluster.
const MISROUTED: [ErrorCode; 13] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::NotCoordinator,
    ErrorCode::NotController,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::BrokerNotAvailable,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::UnknownTopicId,
    ErrorCode::UnknownLeaderEpoch,
    ErrorCode::InvalidVoterKey,
    ErrorCode::InconsistentClusterId,
    ErrorCode::InvalidRequest,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TopicAuthorizationFailed,
];

/// Errors that indicate a misconfigured node, and are therefore logged.
const REJECTIONS: [ErrorCode; 5] = [
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::BrokerNotAvailable,
    ErrorCode::InconsistentClusterId,
    ErrorCode::InvalidVoterKey,
];

/// Settings that all connections from this node to others share.
#[derive(Clone)]
pub struct PeerSettings {
    /// Identifies this node in the logs of the other node.
    pub client_id: String,
    pub security: Arc<Security>,
    /// Maximum size of a response.
    pub response_bytes_max: usize,
}

/// A connection to one node. Requests can be sent concurrently; the responses arrive in request
/// order.
pub struct Peer {
    address: Address,
    settings: PeerSettings,
    /// If set, no connection is opened. Requests go to this transport, with this broker id as their
    /// destination. The web console uses it to serve some requests within the process.
    transport: Option<(i32, Arc<dyn Transport>)>,

    slot: Mutex<ConnectionSlot>,
    progress: Arc<FrameProgress>,
    correlation_id: AtomicI32,
    /// API versions from the latest ApiVersions response.
    api_versions: ArcSwapOption<NodeApiVersions>,

    /// Time since which all responses have had [`MISROUTED`] errors.
    misrouted_since: parking_lot::Mutex<Option<Instant>>,
    failures: FailureLog,
    traffic: Option<Arc<TrafficCounters>>,
    memory: Memory,
}

/// Connection state. The first caller that finds no connection opens one, and the other callers
/// wait for it.
struct ConnectionSlot {
    connected: Option<Arc<Connected>>,
    /// Delay after the next attempt. It doubles with each failure.
    backoff: Duration,
    /// Earliest time of the next attempt.
    retry_at: Instant,
    /// IP address and port of the last TCP connection.
    last_addr: Option<SocketAddr>,
}

impl ConnectionSlot {
    fn record_success(&mut self, connected: Arc<Connected>) {
        // The minimum backoff also applies if the node closes this connection at once.
        self.backoff = BACKOFF_MIN;
        self.retry_at = Instant::now() + BACKOFF_MIN;
        self.connected = Some(connected);
    }

    fn record_failure(&mut self) {
        self.retry_at = Instant::now() + self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}

/// An open connection and the API versions that were negotiated on it.
pub(super) struct Connected {
    connection: Connection,
    versions: Arc<NodeApiVersions>,
    /// Time at which the connection must be replaced, because its SASL session will expire soon.
    renew_at: Option<Instant>,
}

impl Connected {
    fn is_usable(&self) -> bool {
        !self.connection.is_closed() && self.renew_at.is_none_or(|at| Instant::now() < at)
    }
}

impl Peer {
    /// Creates the client. It connects when the first request is sent.
    pub fn new(address: Address, settings: PeerSettings) -> Self {
        Self {
            address,
            settings,
            transport: None,
            slot: Mutex::new(ConnectionSlot {
                connected: None,
                backoff: BACKOFF_MIN,
                retry_at: Instant::now(),
                last_addr: None,
            }),
            progress: Arc::default(),
            correlation_id: AtomicI32::new(0),
            api_versions: ArcSwapOption::empty(),
            misrouted_since: parking_lot::Mutex::new(None),
            failures: FailureLog::default(),
            traffic: None,
            memory: Memory::default(),
        }
    }

    /// Adds the requests of this client to `traffic`.
    pub fn counted_in(mut self, traffic: Arc<TrafficCounters>) -> Self {
        self.traffic = Some(traffic);
        self
    }

    /// Reserves each large response in `memory` before it is read. If that fails, the connection is
    /// closed.
    pub(super) fn limited_by(mut self, memory: Memory) -> Self {
        self.memory = memory;
        self
    }

    /// Creates a client that never connects, and passes its requests to `transport`.
    pub(super) fn through(transport: Arc<dyn Transport>, broker_id: i32, address: Address) -> Self {
        // The settings apply only to connections, so these are placeholders.
        let unused = PeerSettings {
            client_id: String::new(),
            security: Arc::new(Security::none("")),
            response_bytes_max: 0,
        };

        let mut peer = Self::new(address, unused);
        peer.transport = Some((broker_id, transport));
        peer
    }

    /// API versions of the node, or `None` if there was no connection yet.
    pub fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        self.api_versions.load_full()
    }

    pub fn address(&self) -> &Address {
        &self.address
    }
}

/// Sending requests.
impl Peer {
    /// Sends a request in the newest version that both nodes support. `limit` includes the time for
    /// connecting, and starts again whenever a part of a large frame is transferred. When it
    /// expires, the connection is closed, because later responses would be delayed too. This also
    /// happens if the future has been dropped.
    pub async fn call<C: PeerRequest>(
        &self,
        request: &C,
        limit: Duration,
    ) -> Result<C::Response, PeerError> {
        self.call_up_to(C::VERSION_MAX, request, limit).await
    }

    /// Like [`Self::call`], but uses at most `version_max`. Between brokers, that limit depends on
    /// `metadata.version`.
    pub async fn call_up_to<C: PeerRequest>(
        &self,
        version_max: i16,
        request: &C,
        limit: Duration,
    ) -> Result<C::Response, PeerError> {
        let request = UntypedRequest::new(version_max, request);
        let (version, body) = self.call_untyped(request, limit).await?;
        self.decode::<C>(version, body)
    }

    /// Like [`Self::call`], but returns the version and the body of the response.
    pub async fn call_untyped(
        &self,
        request: UntypedRequest<'_>,
        limit: Duration,
    ) -> Result<(i16, Bytes), PeerError> {
        if let Some((broker_id, transport)) = &self.transport {
            return transport
                .call(*broker_id, &self.address, request, limit)
                .await;
        }

        let deadline = Deadline::after(limit);
        let connected = timeout_at(deadline.at, self.get_or_connect())
            .await
            .map_err(|_| PeerError::Connect {
                address: self.address.clone(),
                source: ErrorKind::TimedOut.into(),
            })??;

        self.call_untyped_on(&connected, request, deadline).await
    }

    /// Selects the version that this connection supports, and sends the request on it.
    async fn call_untyped_on(
        &self,
        connected: &Connected,
        request: UntypedRequest<'_>,
        deadline: Deadline,
    ) -> Result<(i16, Bytes), PeerError> {
        let version = request.version(&connected.versions, &self.address)?;
        let body = self
            .exchange(&connected.connection, version, request, deadline)
            .await?;
        Ok((version, body))
    }

    /// Like [`Self::call_up_to`], on a connection whose login is still in progress.
    pub(super) async fn call_during_login<C: PeerRequest>(
        &self,
        connected: &Connected,
        version_max: i16,
        request: &C,
        deadline: Instant,
    ) -> Result<C::Response, PeerError> {
        let request = UntypedRequest::new(version_max, request);
        let deadline = Deadline::after(deadline.saturating_duration_since(Instant::now()));

        let (version, body) = self.call_untyped_on(connected, request, deadline).await?;
        self.decode::<C>(version, body)
    }

    /// Sends a request and returns the body of the response. Closes the connection if the response
    /// is overdue.
    async fn exchange(
        &self,
        connection: &Connection,
        version: i16,
        request: UntypedRequest<'_>,
        deadline: Deadline,
    ) -> Result<Bytes, PeerError> {
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed);
        let frame = self
            .frame(version, correlation_id, request)
            .map_err(|source| self.wire_error(source))?;
        if let Some(traffic) = &self.traffic {
            traffic.sent(frame.len());
        }

        let call = connection.call(correlation_id, frame.freeze(), deadline);
        let Some(response_if_open) = self.progress.within(deadline, call).await else {
            connection.close();
            return Err(self.timed_out());
        };
        let Some(mut response) = response_if_open else {
            return Err(self.disconnected(connection));
        };

        if let Some(traffic) = &self.traffic {
            traffic.received(SIZE_BYTES + response.len());
        }
        ResponseHeader::read(request.key(), version, &mut response)
            .map_err(|source| self.wire_error(source))?;
        Ok(response)
    }

    /// Sends a request to which the node does not respond, such as Produce with `acks=0`.
    pub async fn send<C: PeerRequest>(
        &self,
        version_max: i16,
        request: &C,
        limit: Duration,
    ) -> Result<(), PeerError> {
        let request = UntypedRequest::new(version_max, request);
        // A transport always waits for a response.
        if self.transport.is_some() {
            return Err(self.unsupported_api(request.key()));
        }

        let deadline = Deadline::after(limit);
        let sending = async {
            let connected = self.get_or_connect().await?;
            let version = request.version(&connected.versions, &self.address)?;
            let unused_correlation_id = 0;
            let frame = self
                .frame(version, unused_correlation_id, request)
                .map_err(|source| self.wire_error(source))?;

            let sent = connected.connection.send(frame.freeze(), deadline).await;
            sent.ok_or_else(|| self.disconnected(&connected.connection))
        };

        let sent = self.progress.within(deadline, sending).await;
        sent.ok_or_else(|| self.timed_out())?
    }

    /// Runs `calls`, and calls `on_progress` at intervals while the parts of a large response
    /// arrive. A follower of the metadata log thereby sees that its leader is alive during a slow
    /// transfer.
    pub async fn reporting_progress<T>(
        &self,
        calls: impl Future<Output = T>,
        on_progress: impl Fn(),
    ) -> T {
        let mut calls = std::pin::pin!(calls);
        loop {
            let progress = async {
                self.progress.received.notified().await;
                sleep(PROGRESS_INTERVAL).await;
            };

            tokio::select! {
                biased;
                done = &mut calls => return done,
                () = progress => on_progress(),
            }
        }
    }

    fn decode<C: PeerRequest>(&self, version: i16, body: Bytes) -> Result<C::Response, PeerError> {
        peer_call::read_response::<C>(version, body).map_err(|source| self.wire_error(source))
    }

    /// Encodes the size field, the header and the body of a request.
    fn frame(
        &self,
        version: i16,
        correlation_id: i32,
        request: UntypedRequest<'_>,
    ) -> Result<BytesMut, WireError> {
        let header = RequestHeader {
            api_key: request.key(),
            api_version: version,
            correlation_id,
            client_id: Some(StrBytes::from_string(self.settings.client_id.clone())),
        };

        // The size is known only after the encoding, so it starts as a placeholder.
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header.write(&mut frame);
        request.write_body(version, &mut frame)?;

        let size = i32::try_from(frame.len() - SIZE_BYTES)
            .map_err(|_| WireError::Unencodable("request exceeds 2 GiB".to_owned()))?;
        if let Some(field) = frame.first_chunk_mut::<SIZE_BYTES>() {
            *field = size.to_be_bytes();
        }
        Ok(frame)
    }
}

/// Opening a connection.
impl Peer {
    /// Opens a connection for the next request if there is none. Returns whether there is a
    /// connection.
    pub(super) async fn connect_if_needed(&self) -> bool {
        match self.get_or_connect().await {
            Ok(_) => true,
            Err(error) => {
                tracing::debug!(%error, "failed to connect to node");
                false
            }
        }
    }

    /// Returns the current connection, or makes one attempt to open a new one after the backoff.
    async fn get_or_connect(&self) -> Result<Arc<Connected>, PeerError> {
        let mut slot = self.slot.lock().await;
        if let Some(connected) = &slot.connected
            && connected.is_usable()
        {
            return Ok(connected.clone());
        }

        // The lock stays held during the backoff and the attempt, so that concurrent callers share
        // one new connection.
        sleep_until(slot.retry_at).await;
        match self.open_and_log_in(&mut slot.last_addr).await {
            Ok(connected) => {
                *self.misrouted_since.lock() = None;

                let connected = Arc::new(connected);
                slot.record_success(connected.clone());
                Ok(connected)
            }
            Err(error) => {
                slot.record_failure();
                Err(error)
            }
        }
    }

    /// Connects and authenticates. The future is boxed so that TLS and SASL are compiled once, not
    /// in each crate that sends requests.
    fn open_and_log_in<'a>(
        &'a self,
        last_addr: &'a mut Option<SocketAddr>,
    ) -> BoxFuture<'a, Result<Connected, PeerError>> {
        Box::pin(async move {
            let security = &self.settings.security;
            let (connection, versions) = self.open_with_fallback(last_addr).await?;
            let versions = Arc::new(NodeApiVersions::new(versions));
            self.api_versions.store(Some(versions.clone()));

            let mut connected = Connected {
                connection,
                versions,
                renew_at: None,
            };
            connected.renew_at = log_in(self, &connected, security).await?;
            Ok(connected)
        })
    }

    /// Like [`Self::open`], but falls back to the previous key store and trust store if the
    /// reloaded ones fail.
    async fn open_with_fallback(
        &self,
        last_addr: &mut Option<SocketAddr>,
    ) -> Result<(Connection, Vec<ApiVersion>), PeerError> {
        let first_attempt = self.open(last_addr, None).await;

        // The fallback is looked up after the attempt, because the attempt reloads changed stores
        // and thereby creates it. Without a fallback, the first result is final.
        let Some(stores) = &self.settings.security.tls else {
            return first_attempt;
        };
        let Some(fallback) = stores.fallback(&self.address) else {
            return first_attempt;
        };

        match first_attempt {
            Ok(opened) => {
                // This node accepts the new stores, so the fallback is no longer used for it.
                stores.confirm(&self.address);
                Ok(opened)
            }
            // A node may also reject a client certificate by closing the connection.
            Err(error @ (PeerError::Tls { .. } | PeerError::Disconnected { .. })) => {
                tracing::warn!(
                    %error,
                    "replaced key or trust store failed; trying the previous one"
                );
                self.open(last_addr, Some(fallback)).await
            }
            Err(error) => Err(error),
        }
    }

    /// Opens a connection and sends ApiVersions. With TLS 1.3, only the response to that request
    /// shows that the node has accepted the client certificate.
    async fn open(
        &self,
        last_addr: &mut Option<SocketAddr>,
        fallback: Option<Arc<rustls::ClientConfig>>,
    ) -> Result<(Connection, Vec<ApiVersion>), PeerError> {
        let stream = dial(&self.address, last_addr, &self.settings.security, fallback).await?;
        let connection = Connection::open(
            stream,
            self.settings.response_bytes_max,
            self.memory.clone(),
            self.progress.clone(),
        );

        match self.request_api_versions(&connection).await {
            Ok(versions) => Ok((connection, versions)),
            Err(error) => Err(self.tls_alert(&connection).unwrap_or(error)),
        }
    }

    /// Returns the APIs that the node supports, including those that only Ottla has.
    async fn request_api_versions(
        &self,
        connection: &Connection,
    ) -> Result<Vec<ApiVersion>, PeerError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(activity::SOFTWARE_NAME))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let deadline = Deadline::after(VERSIONS_WAIT_MAX);
        let untyped = UntypedRequest::new(API_VERSIONS_VERSION, &request);

        let body = self
            .exchange(connection, API_VERSIONS_VERSION, untyped, deadline)
            .await?;
        let response = self.decode::<ApiVersionsRequest>(API_VERSIONS_VERSION, body)?;
        if response.error_code != ErrorCode::None.code() {
            return Err(self.unsupported_api(ApiKey::ApiVersions as i16));
        }

        // The private APIs are Ottla's additions to the protocol. A node announces them in tagged
        // fields instead of the list.
        let mut apis = response.api_keys;
        for (tag, key, version) in PRIVATE_APIS {
            if response.unknown_tagged_fields.contains_key(&tag) {
                let api = ApiVersion::default()
                    .with_api_key(key)
                    .with_max_version(version);
                apis.push(api);
            }
        }
        Ok(apis)
    }
}

/// Replacing a connection that has failed or is misrouted.
impl Peer {
    /// Closes the connection. Calls that wait for a response fail, and the next call connects
    /// again. Returns whether there was a connection.
    pub fn disconnect(&self) -> bool {
        let Some(connected) = self.take_connection() else {
            return false;
        };
        connected.connection.close();
        true
    }

    /// Makes the next request open a new connection. Requests in flight still receive their
    /// responses.
    pub(super) fn reconnect(&self) {
        self.take_connection();
    }

    /// Removes the current connection, so that the next request connects without a backoff.
    fn take_connection(&self) -> Option<Arc<Connected>> {
        // If the lock is held, a connection is still being opened and there is none to take.
        let mut slot = self.slot.try_lock().ok()?;
        let connected = slot.connected.take()?;
        slot.retry_at = Instant::now();
        Some(connected)
    }

    /// Replaces the connection if it seems to lead to the wrong node, for example because of a
    /// stale DNS record. `errors` are the error codes of a response, including those that indicate
    /// success.
    pub fn reconnect_if_misrouted(&self, errors: impl IntoIterator<Item = ErrorCode>) {
        // A single success or other error shows that this is the intended node. A response without
        // any error code is no evidence of a wrong node either.
        let mut errors = errors.into_iter().peekable();
        let is_misrouted =
            errors.peek().is_some() && errors.all(|error| MISROUTED.contains(&error));

        let mut misrouted_since = self.misrouted_since.lock();
        if !is_misrouted {
            *misrouted_since = None;
            return;
        }

        let since = misrouted_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= MISROUTED_MAX {
            self.reconnect();
        }
    }

    /// Calls [`Self::reconnect_if_misrouted`], and logs errors that indicate a misconfigured node,
    /// such as failed authorization.
    pub(super) fn check_errors(&self, errors: impl IntoIterator<Item = ErrorCode> + Clone) {
        let rejection = errors
            .clone()
            .into_iter()
            .find(|error| REJECTIONS.contains(error));
        match rejection {
            Some(error) => self.log_failure("another node rejected a request", &explain(error)),
            None => self.failures.clear(),
        }

        self.reconnect_if_misrouted(errors);
    }

    /// Logs a failed request, as a warning if its cause differs from that of the previous request.
    pub fn log_failure(&self, message: &str, error: &dyn Display) {
        self.failures.report(message, &self.address, error);
    }
}

/// Errors with the address of the other node.
impl Peer {
    fn unsupported_api(&self, key: i16) -> PeerError {
        PeerError::UnsupportedVersion {
            address: self.address.clone(),
            key,
        }
    }

    fn wire_error(&self, source: WireError) -> PeerError {
        PeerError::Wire {
            address: self.address.clone(),
            source,
        }
    }

    /// Returns the error for a request whose connection has ended, with the cause if it is known.
    fn disconnected(&self, connection: &Connection) -> PeerError {
        let why = match connection.close_error() {
            // The connection task has closed the connection because a response was overdue.
            Some(error) if error.kind() == ErrorKind::TimedOut => return self.timed_out(),
            // A protocol violation or a TLS alert. Other causes, such as a reset, add no
            // information.
            Some(error) if error.kind() == ErrorKind::InvalidData => format!(": {error}"),
            _ => String::new(),
        };

        let address = self.address.clone();
        PeerError::Disconnected { address, why }
    }

    /// Returns the TLS alert that has ended a new connection. With TLS 1.3, the rejection of a
    /// client certificate arrives after the client has completed the handshake.
    fn tls_alert(&self, connection: &Connection) -> Option<PeerError> {
        let error = connection.close_error()?.get_ref()?;
        let alert = error.downcast_ref::<rustls::Error>()?.clone();

        Some(PeerError::Tls {
            address: self.address.clone(),
            listener: self.settings.security.listener.clone(),
            source: io::Error::new(ErrorKind::InvalidData, alert),
        })
    }

    fn timed_out(&self) -> PeerError {
        PeerError::TimedOut {
            address: self.address.clone(),
        }
    }
}
