//! Connection limits: the number of open connections and the rate of new ones, in total, per
//! listener and per address.
//!
//! What happens to a new connection depends on the limit that it exceeds:
//!
//! - `max.connections`: as in Kafka, the listener stops accepting, and new connections wait in the
//!   listen backlog.
//! - `max.connection.creation.rate`: the connection is admitted after a delay.
//! - `max.connections.per.ip`: the connection is closed immediately.
//! - The `connection_creation_rate` quota of its address: the connection is closed after a delay,
//!   because the client would otherwise reconnect at once.
//!
//! The inter-broker listener is *protected*: the limits for all listeners together do not apply to
//! it, so clients cannot lock out other brokers. The total can therefore exceed `max.connections`,
//! as it can after the setting is lowered. `connection_eviction` then selects connections to close.
//! Exceeding the limit of a single listener does not close connections.
//!
//! `Admission` holds the configured limits. A `ConnectionLimiter` enforces them, and returns a
//! `ConnectionPermit` for each admitted connection. `ConnectionCounts` has the two limiters of a
//! node: one for the broker listeners, and one for the controller listeners.
//!
//! Rates are measured over sliding *sample windows*, like Kafka's quotas. The *login* of a
//! connection is its TLS handshake and its SASL authentication.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_config::{Listener, SecurityProtocol};
use ottla_quota::{Meters, WindowedRate, Windows};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::connection_eviction::{ConnectionActivity, OpenConnections};
use super::disconnect_log::DisconnectLog;

/// Minimum time before a connection above the rate of its address is closed. Kafka's acceptor
/// closes such connections after its poll of this duration, which slows down a client that
/// reconnects at once.
const REJECTION_DELAY_MIN: Duration = Duration::from_millis(500);

/// Connection limits. They can change at runtime.
#[derive(Clone, Debug, PartialEq)]
pub struct Admission {
    /// Limits for all listeners together.
    pub all: ListenerAdmission,
    /// Limits of single listeners by name; other listeners use `all`.
    pub listeners: HashMap<String, ListenerAdmission>,
    /// The inter-broker listener. Client connections on other listeners cannot block it.
    pub protected_listener: Option<String>,
    /// `max.connections.per.ip`
    pub connections_per_ip_max: usize,
    /// `max.connections.per.ip.overrides`
    pub connections_per_ip_overrides: HashMap<IpAddr, usize>,
    /// Maximum number of open connections before each new one closes the longest-idle one, so that
    /// idle clients do not use up the limit on open files.
    pub open_connections_max: usize,
    /// Replaces `open_connections_max` for the controller listeners.
    pub open_controller_connections_max: usize,
    /// Sample windows of the rates.
    pub windows: Windows,
}

/// Connection limits of one listener, or of all listeners together.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ListenerAdmission {
    /// `max.connections`
    pub connections_max: usize,
    /// `max.connection.creation.rate`
    pub creation_rate_max: f64,
}

impl Default for ListenerAdmission {
    fn default() -> Self {
        Self {
            connections_max: usize::MAX,
            creation_rate_max: f64::INFINITY,
        }
    }
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            all: ListenerAdmission::default(),
            listeners: HashMap::new(),
            protected_listener: None,
            connections_per_ip_max: usize::MAX,
            connections_per_ip_overrides: HashMap::new(),
            open_connections_max: usize::MAX,
            open_controller_connections_max: usize::MAX,
            // Kafka's defaults: 11 windows (`quota.window.num`) of 1 second
            // (`quota.window.size.seconds`).
            windows: Windows::new(11, 1),
        }
    }
}

impl Admission {
    /// Returns the limits that apply to the controller listeners.
    fn for_controllers(&self) -> Self {
        Self {
            open_connections_max: self.open_controller_connections_max,
            ..self.clone()
        }
    }

    fn listener_limits(&self, name: &str) -> ListenerAdmission {
        self.listeners.get(name).copied().unwrap_or(self.all)
    }

    /// Returns whether the listener is exempt from the limits of all listeners together.
    fn is_protected(&self, listener: &str) -> bool {
        self.protected_listener.as_deref() == Some(listener)
    }

    fn ip_connections_max(&self, ip: IpAddr) -> usize {
        let overridden = self.connections_per_ip_overrides.get(&ip);
        overridden.copied().unwrap_or(self.connections_per_ip_max)
    }
}

/// Limits of new connections per address: the quota `connection_creation_rate`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IpRates {
    pub by_ip: HashMap<IpAddr, f64>,
    /// Limit for each address that has no limit of its own.
    pub others: Option<f64>,
}

/// Reason for rejecting a connection.
#[derive(Debug, PartialEq)]
pub enum AdmissionError {
    /// A connection limit is reached; the text describes which one.
    TooMany(String),
    /// The address exceeds its rate. Close the connection after this delay.
    TooOften(Duration),
}

/// Result of one attempt to admit a connection.
enum Decision {
    /// The connection is counted as open.
    Admitted(Arc<ConnectionActivity>),
    /// The connection exceeds a limit of its address.
    Rejected(AdmissionError),
    /// `max.connections` is reached, so the connection must wait until another one closes.
    Full,
}

/// Counts the connections of a group of listeners, and admits or rejects new ones.
#[derive(Debug)]
pub struct ConnectionLimiter {
    admission: ArcSwap<Admission>,
    ip_rates: ArcSwap<IpRates>,

    counters: Mutex<Counters>,
    /// Notified when waiting listeners may be able to accept a connection.
    freed: Notify,

    /// Origin of the millisecond clock that the rates use.
    created: Instant,
    /// Maps an address to its key in `Counters::rate_by_ip`.
    hasher: RandomState,
    disconnect_log: DisconnectLog,
}

#[derive(Debug, Default)]
struct Counters {
    // Open connections.
    open: usize,
    connections: OpenConnections,
    open_by_ip: HashMap<IpAddr, usize>,
    open_by_listener: HashMap<String, usize>,

    // Rates of new connections.
    rate: WindowedRate,
    rate_by_listener: HashMap<String, WindowedRate>,
    rate_by_ip: Meters<WindowedRate>,

    // Totals by listener, for the metrics.
    failed_handshakes: HashMap<String, u64>,
    accepted: HashMap<String, u64>,
}

impl Counters {
    fn listener_open(&self, listener: &str) -> usize {
        self.open_by_listener.get(listener).copied().unwrap_or(0)
    }

    fn ip_open(&self, ip: IpAddr) -> usize {
        self.open_by_ip.get(&ip).copied().unwrap_or(0)
    }

    /// Counts a connection as open.
    fn add_connection(
        &mut self,
        listener: &str,
        ip: IpAddr,
        is_protected: bool,
    ) -> Arc<ConnectionActivity> {
        self.open += 1;
        *self.accepted.entry(listener.to_owned()).or_default() += 1;
        *self.open_by_ip.entry(ip).or_default() += 1;
        *self
            .open_by_listener
            .entry(listener.to_owned())
            .or_default() += 1;

        self.connections.add(is_protected)
    }

    /// Stops counting a connection as open.
    fn remove_connection(&mut self, listener: &str, ip: IpAddr, activity: &ConnectionActivity) {
        self.open = self.open.saturating_sub(1);
        self.connections.remove(activity);
        if let Some(listener_open) = self.open_by_listener.get_mut(listener) {
            *listener_open = listener_open.saturating_sub(1);
        }

        // Addresses without connections are removed, so that the map does not grow forever.
        let ip_open = self.ip_open(ip);
        if ip_open > 1 {
            self.open_by_ip.insert(ip, ip_open - 1);
        } else {
            self.open_by_ip.remove(&ip);
        }
    }

    /// Records a new connection in the rates of all listeners and of its own. Returns the delay
    /// that `max.connection.creation.rate` requires.
    fn record_attempt(&mut self, admission: &Admission, listener: &str, now_ms: i64) -> Duration {
        let windows = admission.windows;

        let mut total_wait_ms = 0;
        if !admission.is_protected(listener) {
            self.rate.record(windows, 1.0, now_ms);
            total_wait_ms = self
                .rate
                .wait_ms(windows, admission.all.creation_rate_max, now_ms);
        }

        let listener_rate_max = admission.listener_limits(listener).creation_rate_max;
        let listener_rate = self.listener_rate(listener);
        listener_rate.record(windows, 1.0, now_ms);
        let listener_wait_ms = listener_rate.wait_ms(windows, listener_rate_max, now_ms);

        // Both rates must be met, so the longer delay applies.
        at_most_one_window(windows, total_wait_ms.max(listener_wait_ms))
    }

    /// Removes a connection from the rates to which [`Self::record_attempt`] has added it.
    fn undo_attempt(&mut self, admission: &Admission, listener: &str, now_ms: i64) {
        let windows = admission.windows;
        self.listener_rate(listener).record(windows, -1.0, now_ms);
        if !admission.is_protected(listener) {
            self.rate.record(windows, -1.0, now_ms);
        }
    }

    fn listener_rate(&mut self, listener: &str) -> &mut WindowedRate {
        self.rate_by_listener
            .entry(listener.to_owned())
            .or_default()
    }
}

/// Connections of a listener since the start of the node.
#[derive(Clone, Copy, Debug)]
pub struct ListenerStats {
    pub open: u64,
    pub accepted: u64,
    pub failed_tls_handshakes: u64,
}

/// Connection counts of a node. Broker and controller listeners are counted separately, as in
/// Kafka.
#[derive(Clone, Debug)]
pub struct ConnectionCounts {
    brokers: Arc<ConnectionLimiter>,
    controllers: Arc<ConnectionLimiter>,
}

impl ConnectionCounts {
    pub fn new(admission: &Admission) -> Self {
        Self {
            brokers: Arc::new(ConnectionLimiter::new(admission.clone())),
            controllers: Arc::new(ConnectionLimiter::new(admission.for_controllers())),
        }
    }

    /// Returns the limiter of this listener.
    pub fn of(&self, listener: &Listener) -> &Arc<ConnectionLimiter> {
        if listener.is_controller {
            &self.controllers
        } else {
            &self.brokers
        }
    }

    fn all(&self) -> [&ConnectionLimiter; 2] {
        [&self.brokers, &self.controllers]
    }

    /// Replaces the limits, and closes idle connections if more than `max.connections` are open.
    pub fn set_admission(&self, admission: &Admission) {
        self.brokers.set_admission(admission.clone());
        self.controllers.set_admission(admission.for_controllers());
    }

    pub fn set_ip_rates(&self, rates: &Arc<IpRates>) {
        for limiter in self.all() {
            limiter.set_ip_rates(rates.clone());
        }
    }

    /// Replaces the rates `before` by `rates`, in which the caller has resolved the quotas for host
    /// names. Does nothing if the quotas have changed during the lookup, because `rates` is then
    /// outdated.
    pub fn refine_ip_rates(&self, before: &Arc<IpRates>, rates: &Arc<IpRates>) {
        for limiter in self.all() {
            limiter.refine_ip_rates(before, rates.clone());
        }
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        self.all().iter().map(|limiter| limiter.open()).sum()
    }

    pub fn stats(&self, listener: &Listener) -> ListenerStats {
        let name = &listener.name;
        let counters = self.of(listener).counters.lock();

        ListenerStats {
            open: counters.listener_open(name) as u64,
            accepted: counters.accepted.get(name).copied().unwrap_or(0),
            failed_tls_handshakes: counters.failed_handshakes.get(name).copied().unwrap_or(0),
        }
    }
}

/// Counts as one open connection until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    listener: Arc<Listener>,
    ip: IpAddr,
    pub activity: Arc<ConnectionActivity>,
}

impl ConnectionPermit {
    /// Records that the TLS handshake and the SASL authentication are complete, as far as the
    /// listener requires them.
    pub fn record_login(&self) {
        let mut counters = self.limiter.counters.lock();
        counters.connections.record_login(&self.activity);
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counters = self.limiter.counters.lock();
        counters.remove_connection(&self.listener.name, self.ip, &self.activity);
        drop(counters);

        self.limiter.freed.notify_waiters();
    }
}

impl ConnectionLimiter {
    fn new(admission: Admission) -> Self {
        Self {
            admission: ArcSwap::from_pointee(admission),
            ip_rates: ArcSwap::default(),
            counters: Mutex::default(),
            freed: Notify::new(),
            created: Instant::now(),
            hasher: RandomState::new(),
            disconnect_log: DisconnectLog::default(),
        }
    }

    pub(super) fn record_failed_handshake(&self, listener: &str) {
        let mut counters = self.counters.lock();
        let failures = counters
            .failed_handshakes
            .entry(listener.to_owned())
            .or_default();
        *failures += 1;
    }

    fn set_admission(&self, admission: Admission) {
        self.admission.store(Arc::new(admission));
        self.evict_idle();
        self.freed.notify_waiters();
    }

    /// Closes unauthenticated or idle connections while more are open than `max.connections` or the
    /// limit on open files allows.
    fn evict_idle(&self) {
        let admission = self.admission.load();
        let connections_max = admission
            .all
            .connections_max
            .min(admission.open_connections_max);

        let mut counters = self.counters.lock();
        let excess = counters.open.saturating_sub(connections_max);
        let count = counters.connections.evict(excess, connections_max);
        drop(counters);

        // The warning is rate-limited; `held_back` is the number of suppressed lines.
        if count > 0
            && let Some(held_back) = self.disconnect_log.admit()
        {
            tracing::warn!(
                count,
                connections_max,
                held_back,
                "too many open connections (max.connections, or the limit on open files): closed \
                 unauthenticated or idle ones"
            );
        }
    }

    fn set_ip_rates(&self, rates: Arc<IpRates>) {
        self.ip_rates.store(rates);
    }

    fn refine_ip_rates(&self, before: &Arc<IpRates>, rates: Arc<IpRates>) {
        self.ip_rates.compare_and_swap(before, rates);
    }

    fn open(&self) -> usize {
        self.counters.lock().open
    }

    /// Waits until the listener may accept another connection, and counts the new connection.
    pub async fn admit(
        self: &Arc<Self>,
        listener: &Arc<Listener>,
        ip: IpAddr,
    ) -> Result<ConnectionPermit, AdmissionError> {
        // An IPv4-mapped IPv6 address must count as its IPv4 address.
        let ip = ip.to_canonical();
        let delay = self.record_attempt(&listener.name);
        if !delay.is_zero() {
            sleep(delay).await;
        }

        let admitted = self.admit_when_free(&listener.name, ip).await;
        let permit = admitted.map(|activity| self.permit(listener, ip, activity));

        // The new connection may have taken the total above a limit: it is protected, or file
        // descriptors are running out.
        self.evict_idle();
        permit
    }

    /// Repeats [`Self::try_admit`] until the connection is admitted or rejected.
    async fn admit_when_free(
        &self,
        listener: &str,
        ip: IpAddr,
    ) -> Result<Arc<ConnectionActivity>, AdmissionError> {
        let mut has_waited = false;
        loop {
            // The future is created before the check, so that it also completes for a connection
            // that closes between the check and the wait.
            let freed = self.freed.notified();
            match self.try_admit(listener, ip) {
                Decision::Admitted(activity) => return Ok(activity),
                Decision::Rejected(error) => return Err(error),
                Decision::Full => {}
            }

            if !has_waited {
                self.log_full(listener);
                has_waited = true;
            }
            freed.await;
        }
    }

    fn log_full(&self, listener: &str) {
        if let Some(held_back) = self.disconnect_log.admit() {
            tracing::warn!(%listener, held_back, "max.connections reached; new connections wait");
        }
    }

    /// Creates the permit for a connection that [`Self::try_admit`] has counted.
    fn permit(
        self: &Arc<Self>,
        listener: &Arc<Listener>,
        ip: IpAddr,
        activity: Arc<ConnectionActivity>,
    ) -> ConnectionPermit {
        let permit = ConnectionPermit {
            limiter: self.clone(),
            listener: listener.clone(),
            ip,
            activity,
        };

        // Without TLS and SASL, there is no login to wait for.
        if listener.protocol == SecurityProtocol::Plaintext {
            permit.record_login();
        }
        permit
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.created.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Records a new connection and returns the delay that `max.connection.creation.rate` requires.
    fn record_attempt(&self, listener: &str) -> Duration {
        let admission = self.admission.load();
        let now_ms = self.now_ms();
        self.counters
            .lock()
            .record_attempt(&admission, listener, now_ms)
    }

    /// Counts a connection as open if all limits allow it.
    fn try_admit(&self, listener: &str, ip: IpAddr) -> Decision {
        let admission = self.admission.load();
        let is_protected = admission.is_protected(listener);
        let mut counters = self.counters.lock();

        let listener_open = counters.listener_open(listener);
        let is_listener_full = listener_open >= admission.listener_limits(listener).connections_max;
        let is_node_full = counters.open >= admission.all.connections_max;
        if is_listener_full || (is_node_full && !is_protected) {
            return Decision::Full;
        }

        let rejection_delay = self.throttle_ip(&mut counters, &admission, listener, ip);
        if let Some(delay) = rejection_delay {
            return Decision::Rejected(AdmissionError::TooOften(delay));
        }

        let ip_open_max = admission.ip_connections_max(ip);
        if counters.ip_open(ip) >= ip_open_max {
            let reason = format!("max.connections.per.ip is {ip_open_max}");
            return Decision::Rejected(AdmissionError::TooMany(reason));
        }

        Decision::Admitted(counters.add_connection(listener, ip, is_protected))
    }

    /// Records a new connection in the rate of its address. If that exceeds the quota, returns the
    /// delay after which the connection must be closed.
    fn throttle_ip(
        &self,
        counters: &mut Counters,
        admission: &Admission,
        listener: &str,
        ip: IpAddr,
    ) -> Option<Duration> {
        let quotas = self.ip_rates.load();
        // An address without a quota is not measured.
        let quota = quotas.by_ip.get(&ip).copied().or(quotas.others)?;

        let windows = admission.windows;
        let now_ms = self.now_ms();
        let ip_key = self.hasher.hash_one(ip);
        let ip_rate = counters.rate_by_ip.get(ip_key, windows, now_ms);
        ip_rate.record(windows, 1.0, now_ms);

        let wait_ms = ip_rate.wait_ms(windows, quota, now_ms);
        if wait_ms == 0 {
            return None;
        }

        // The connection is rejected, so it does not count towards any rate.
        ip_rate.record(windows, -1.0, now_ms);
        counters.undo_attempt(admission, listener, now_ms);

        Some(at_most_one_window(windows, wait_ms).max(REJECTION_DELAY_MIN))
    }
}

/// Limits a delay to one sample window, so that a burst of connections cannot stall a listener or
/// keep a rejected socket open for long.
fn at_most_one_window(windows: Windows, wait_ms: i64) -> Duration {
    let wait_ms = wait_ms.min(windows.length_ms());
    Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    //! Tests of the connection limits, with tokio's paused clock.

    use futures::FutureExt;
    use ottla_config::SecurityProtocol;

    use super::*;

    const ONE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const TWO: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

    fn listener(name: &str) -> Arc<Listener> {
        Arc::new(Listener {
            name: name.to_owned(),
            protocol: SecurityProtocol::Plaintext,
            host: String::new(),
            port: 0,
            advertised: None,
            is_controller: false,
        })
    }

    fn at_most(connections_max: usize) -> ListenerAdmission {
        ListenerAdmission {
            connections_max,
            ..ListenerAdmission::default()
        }
    }

    fn new_limiter(admission: Admission) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter::new(admission))
    }

    /// The immediate result, or `None` if the connection has to wait.
    fn admit_now(
        limiter: &Arc<ConnectionLimiter>,
        name: &str,
        ip: IpAddr,
    ) -> Option<Result<ConnectionPermit, AdmissionError>> {
        limiter.admit(&listener(name), ip).now_or_never()
    }

    #[tokio::test]
    async fn a_full_listener_waits_and_a_full_address_is_refused() {
        let limiter = new_limiter(Admission {
            all: at_most(3),
            connections_per_ip_max: 2,
            ..Admission::default()
        });

        let first = admit_now(&limiter, "A", ONE).unwrap().unwrap();
        let _second = admit_now(&limiter, "A", ONE).unwrap().unwrap();
        assert!(matches!(
            admit_now(&limiter, "A", ONE),
            Some(Err(AdmissionError::TooMany(_)))
        ));

        let _third = admit_now(&limiter, "A", TWO).unwrap().unwrap();
        assert!(admit_now(&limiter, "A", TWO).is_none());

        let waiting = tokio::spawn({
            let limiter = limiter.clone();
            async move { limiter.admit(&listener("A"), TWO).await.map(drop) }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());

        drop(first);
        assert_eq!(waiting.await.unwrap(), Ok(()));

        limiter.set_admission(Admission {
            all: at_most(2),
            ..Admission::default()
        });
        assert!(admit_now(&limiter, "A", ONE).is_none());
        assert_eq!(limiter.open(), 2);
    }

    #[tokio::test]
    async fn listeners_have_their_own_limits_and_brokers_are_exempt() {
        let limiter = new_limiter(Admission {
            all: at_most(2),
            listeners: HashMap::from([
                ("SMALL".to_owned(), at_most(1)),
                ("BROKERS".to_owned(), at_most(3)),
            ]),
            protected_listener: Some("BROKERS".to_owned()),
            ..Admission::default()
        });

        let _small = admit_now(&limiter, "SMALL", ONE).unwrap().unwrap();
        assert!(admit_now(&limiter, "SMALL", ONE).is_none());

        let _other = admit_now(&limiter, "OTHER", ONE).unwrap().unwrap();
        assert!(admit_now(&limiter, "OTHER", ONE).is_none());

        let _broker = admit_now(&limiter, "BROKERS", ONE).unwrap().unwrap();
        assert_eq!(limiter.open(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_client_is_closed_but_no_broker() {
        let limited = |connections_max: usize| Admission {
            all: at_most(connections_max),
            protected_listener: Some("BROKERS".to_owned()),
            ..Admission::default()
        };
        let limiter = new_limiter(limited(4));
        let mut permits = Vec::new();
        for name in ["BROKERS", "A", "A", "A"] {
            permits.push(admit_now(&limiter, name, ONE).unwrap().unwrap());
            sleep(Duration::from_secs(1)).await;
        }

        permits[1].activity.record_request(Instant::now());
        let has_to_leave =
            |index: usize| permits[index].activity.eviction().now_or_never().is_some();

        limiter.set_admission(limited(3));
        assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, false]);

        // The idle connection is already closing, so no other connection is closed in its place.
        limiter.set_admission(limited(3));
        assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, false]);

        let _broker = admit_now(&limiter, "BROKERS", ONE).unwrap().unwrap();
        assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, true]);

        limiter.set_admission(limited(0));
        assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, true, true, true]);

        drop(permits);
        assert_eq!(limiter.open(), 1);
    }

    #[tokio::test]
    async fn connection_rates_are_limited_per_listener_and_address() {
        let limiter = new_limiter(Admission {
            all: ListenerAdmission {
                creation_rate_max: 2.0,
                ..ListenerAdmission::default()
            },
            windows: Windows::new(2, 1),
            ..Admission::default()
        });
        for _ in 0..2 {
            assert!(admit_now(&limiter, "A", ONE).unwrap().is_ok());
        }
        assert!(admit_now(&limiter, "A", ONE).is_none());

        let limiter = new_limiter(Admission {
            windows: Windows::new(2, 1),
            ..Admission::default()
        });
        limiter.set_ip_rates(Arc::new(IpRates {
            by_ip: HashMap::from([(TWO, 100.0)]),
            others: Some(1.0),
        }));

        assert!(admit_now(&limiter, "A", ONE).unwrap().is_ok());
        let Some(Err(AdmissionError::TooOften(wait))) = admit_now(&limiter, "A", ONE) else {
            panic!("the second one in a second");
        };
        assert!(wait > Duration::from_millis(500) && wait <= Duration::from_secs(1));

        for _ in 0..5 {
            assert!(admit_now(&limiter, "A", TWO).unwrap().is_ok());
        }

        let rejected = (0..10_000).find_map(|_| admit_now(&limiter, "A", TWO).unwrap().err());
        let Some(AdmissionError::TooOften(wait)) = rejected else {
            panic!("the rate of the address is not limited");
        };
        assert!(wait >= Duration::from_millis(500));

        let before = limiter.ip_rates.load_full();
        limiter.set_ip_rates(Arc::default());
        limiter.refine_ip_rates(&before, before.clone());
        assert!(admit_now(&limiter, "A", ONE).unwrap().is_ok());
    }

    #[tokio::test]
    async fn idle_connections_do_not_use_up_the_open_files() {
        let limiter = new_limiter(Admission {
            open_connections_max: 2,
            ..Admission::default()
        });
        let permits = [0; 3].map(|_| admit_now(&limiter, "A", ONE).unwrap().unwrap());

        let leaving = permits
            .iter()
            .filter(|permit| permit.activity.eviction().now_or_never().is_some());
        assert_eq!(leaving.count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn each_new_connection_replaces_one_idle_connection() {
        let limiter = new_limiter(Admission {
            open_connections_max: 2,
            ..Admission::default()
        });
        let [busy, mut idle] = [0; 2].map(|_| admit_now(&limiter, "A", ONE).unwrap().unwrap());

        for _ in 0..3 {
            sleep(Duration::from_secs(1)).await;
            busy.activity.record_request(Instant::now());
            let new = admit_now(&limiter, "A", ONE).unwrap().unwrap();

            let has_to_leave = [&busy, &idle, &new]
                .map(|permit| permit.activity.eviction().now_or_never().is_some());
            assert_eq!(has_to_leave, [false, true, false]);
            idle = new;
        }
    }

    fn with_sasl(limiter: &Arc<ConnectionLimiter>, name: &str) -> ConnectionPermit {
        let listener = Arc::new(Listener {
            protocol: SecurityProtocol::SaslPlaintext,
            ..Listener::clone(&listener(name))
        });
        limiter
            .admit(&listener, ONE)
            .now_or_never()
            .unwrap()
            .unwrap()
    }

    fn authenticated(limiter: &Arc<ConnectionLimiter>, name: &str) -> ConnectionPermit {
        let permit = with_sasl(limiter, name);
        permit.record_login();
        permit
    }

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit.activity.eviction().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn unauthenticated_connections_do_not_displace_authenticated_ones() {
        for name in ["A", "BROKERS"] {
            let limiter = new_limiter(Admission {
                open_connections_max: 100,
                protected_listener: Some("BROKERS".to_owned()),
                ..Admission::default()
            });
            let idle = [0; 20].map(|_| authenticated(&limiter, name));
            sleep(Duration::from_secs(1)).await;

            let silent = [0; 200].map(|_| with_sasl(&limiter, name));

            assert!(!idle.iter().any(is_evicted));
            assert!(silent[..120].iter().all(is_evicted));
            assert!(!silent[120..].iter().any(is_evicted));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_clients_have_time_to_authenticate_at_the_limit() {
        let limiter = new_limiter(Admission {
            open_connections_max: 4,
            ..Admission::default()
        });
        let idle = [0; 4].map(|_| authenticated(&limiter, "A"));

        let new = [0; 2].map(|_| with_sasl(&limiter, "A"));
        assert_eq!(idle.each_ref().map(is_evicted), [true, true, false, false]);
        assert_eq!(new.each_ref().map(is_evicted), [false, false]);

        sleep(Duration::from_secs(10)).await;
        let _later = with_sasl(&limiter, "A");
        assert_eq!(idle.each_ref().map(is_evicted), [true, true, false, false]);
        assert_eq!(new.each_ref().map(is_evicted), [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_on_a_client_listener_does_not_interrupt_the_login_of_a_broker() {
        let limiter = new_limiter(Admission {
            open_connections_max: 100,
            protected_listener: Some("BROKERS".to_owned()),
            ..Admission::default()
        });
        let broker = with_sasl(&limiter, "BROKERS");

        let silent = [0; 200].map(|_| with_sasl(&limiter, "A"));

        assert!(!is_evicted(&broker) && is_evicted(&silent[0]));
    }
}
