//! Interface between the network layer and the request handlers, whose crates (`net` and `api`) do
//! not depend on each other.
//!
//! `net` passes a *frame*, which is one request without its size field, to a [`Service`]. It
//! receives a [`MaybeReady`], which is the response or a future of it. Such a future is *exclusive*
//! if no later request of the connection may start before it completes.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;
use ottla_activity::{Cause, ConnectionCounters, RefusedClient};
use ottla_base::listener::{Listener, SecurityProtocol};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{MaybeReady, Response};

/// Handles requests. It is called once per frame of a connection, in the order of arrival. Work
/// done before it returns is therefore ordered. The returned futures run concurrently if the
/// requests may overlap, and the responses are sent in the order of the frames.
pub trait Service: Send + Sync + 'static {
    /// Returns whether the request may start while earlier requests of its connection are in
    /// flight. Even then, it waits for a request that `call` has marked as exclusive.
    ///
    /// A request that may not overlap waits until the previous requests are answered:
    /// Kafka handles one request per connection at a time, and clients rely on it. For example, an
    /// offset fetch after an offset commit must return the new offset.
    fn may_overlap(&self, frame: &[u8]) -> bool;

    /// Starts to handle the request in `frame`.
    fn call(&self, connection: &Arc<ConnectionInfo>, frame: Bytes) -> MaybeReady<Response>;

    /// Returns the maximum frame size for a client that still has to authenticate, otherwise
    /// `None`. Called until it returns `None`.
    fn login_bytes_max(&self, _connection: &ConnectionInfo) -> Option<usize> {
        None
    }

    /// Called when the network layer has refused a connection or a request, so that the broker can
    /// add it to the list of refusals that operators see.
    fn refused(&self, _client: RefusedClient, _cause: Cause) {}
}

/// State of a connection and its client.
pub struct ConnectionInfo {
    pub listener: Arc<Listener>,
    pub local_addr: SocketAddr,
    pub peer_addr: SocketAddr,

    pub principal: Principal,
    /// Name and version of the client software, known after ApiVersions 3 or newer.
    pub client_software: OnceLock<(String, String)>,

    /// Whether another broker uses the connection for replica fetches. These have separate metrics.
    pub is_replica: AtomicBool,
    /// Whether the request arrived in an Envelope request. The other fields then describe the
    /// client of the broker.
    pub is_forwarded: bool,
    /// Counters for the broker's report of client activity. Set by the first request that shows
    /// that the connection belongs to a client, not to another node.
    pub counters: OnceLock<Arc<ConnectionCounters>>,

    pub next_request: NextRequest,
    pub state: ConnectionState,
}

/// Signals that the next request of the connection is blocked until the requests in flight are
/// complete. A Fetch that waits for records then returns early, so that its long poll does not
/// delay the blocked request.
#[derive(Default)]
pub struct NextRequest {
    is_waiting: AtomicBool,
    changed: Notify,
}

impl NextRequest {
    /// Records whether a request is blocked. If it is, wakes the callers of [`Self::waits`].
    pub fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Release);
        if is_waiting {
            self.changed.notify_waiters();
        }
    }

    /// Returns as soon as a request waits.
    pub async fn waits(&self) {
        // Created before the check, so that no notification is lost in between.
        let changed = self.changed.notified();
        if !self.is_waiting.load(Ordering::Acquire) {
            changed.await;
        }
    }
}

/// Authenticated principal, for example `User:alice`. It is `User:ANONYMOUS` before authentication,
/// and always on listeners without authentication, unless the client has a certificate.
pub struct Principal(OnceLock<Arc<str>>);

static ANONYMOUS: LazyLock<Arc<str>> = LazyLock::new(|| Arc::from("User:ANONYMOUS"));

impl Principal {
    /// With SASL, the principal stays unknown until [`Self::prove`]. Otherwise, it is anonymous.
    fn new(protocol: SecurityProtocol) -> Self {
        if protocol.has_sasl() {
            Self(OnceLock::new())
        } else {
            Self(OnceLock::from(ANONYMOUS.clone()))
        }
    }

    /// Returns false while the client still has to authenticate.
    pub fn is_known(&self) -> bool {
        self.0.get().is_some()
    }

    /// Sets the principal after a successful authentication. The principal of a connection cannot
    /// change: returns false if it already has a different one.
    pub fn prove(&self, principal: &str) -> bool {
        let current = self.0.get_or_init(|| Arc::from(principal));
        **current == *principal
    }
}

impl Deref for Principal {
    type Target = Arc<str>;

    fn deref(&self) -> &Arc<str> {
        self.0.get().unwrap_or(&ANONYMOUS)
    }
}

/// State that request handlers keep per connection. Each handler has its own type, which `net` and
/// `wire` do not know.
#[derive(Default)]
pub struct ConnectionState(Mutex<Vec<Box<dyn Any + Send>>>);

impl ConnectionState {
    /// Calls `f` with the connection's state of type `T`. The first call creates the state with its
    /// default value.
    pub fn with<T: Default + Send + 'static, R>(&self, f: impl FnOnce(&mut T) -> R) -> R {
        let mut states = self.0.lock();

        let existing = states
            .iter_mut()
            .find_map(|state| state.downcast_mut::<T>());
        if let Some(state) = existing {
            return f(state);
        }

        let mut state = T::default();
        let result = f(&mut state);
        states.push(Box::new(state));
        result
    }
}

impl ConnectionInfo {
    pub fn new(listener: Arc<Listener>, local_addr: SocketAddr, peer_addr: SocketAddr) -> Self {
        Self {
            principal: Principal::new(listener.protocol),
            listener,
            local_addr,
            peer_addr,
            client_software: OnceLock::new(),
            is_replica: AtomicBool::new(false),
            is_forwarded: false,
            counters: OnceLock::new(),
            next_request: NextRequest::default(),
            state: ConnectionState::default(),
        }
    }

    /// Describes the client for the list of refusals, without a client id.
    pub fn refused_client(&self) -> RefusedClient {
        let principal = self
            .principal
            .is_known()
            .then(|| self.principal.to_string());
        RefusedClient {
            host: self.peer_addr.ip().to_canonical(),
            listener: self.listener.name.clone(),
            principal,
            client_id: None,
        }
    }

    /// Sets the principal from the client's certificate.
    pub fn certified(mut self, principal: &str) -> Self {
        self.principal = Principal(OnceLock::from(Arc::from(principal)));
        self
    }
}

impl fmt::Debug for ConnectionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} -> {} ({})",
            self.peer_addr, self.local_addr, *self.principal
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_proved_once() {
        let open = Principal::new(SecurityProtocol::Plaintext);
        assert!(open.is_known() && !open.prove("User:alice"));

        let closed = Principal::new(SecurityProtocol::SaslPlaintext);
        assert!(!closed.is_known() && closed.as_ref() == "User:ANONYMOUS");
        assert!(closed.prove("User:alice") && closed.prove("User:alice"));
        assert!(!closed.prove("User:bob") && closed.as_ref() == "User:alice");
    }

    #[test]
    fn a_connection_remembers_by_type() {
        let state = ConnectionState::default();
        state.with(|count: &mut u32| *count += 2);
        state.with(|text: &mut String| text.push('a'));
        assert_eq!(state.with(|count: &mut u32| *count), 2);
        assert_eq!(state.with(|text: &mut String| text.clone()), "a");
    }
}
