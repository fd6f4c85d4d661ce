//! Detects brokers whose process has probably ended, without waiting for
//! `broker.session.timeout.ms` (decision 13).
//!
//! When a process ends, the kernel closes its connections and refuses new ones. The active
//! controller therefore checks a broker when the connection of its heartbeats ends, and all brokers
//! after an election, because the process of the previous active controller may have been a broker,
//! too. A broker whose machine fails or whose network is interrupted refuses no connections; it is
//! fenced when its session expires.
//!
//! A refused connection shows that a process has ended only if the same process accepted one
//! before: a broker opens its port after it was unfenced, and a firewall may reject all connections
//! of the controllers. Each controller therefore connects to each broker once it is unfenced. A
//! broker that has accepted this connection is *reached*.
//!
//! The check can still be wrong, for example if a proxy restarts. The controller therefore only
//! *suspects* the broker: it removes it from the ISRs that keep `min.insync.replicas` other
//! members, and fences it only if no partition needs it. The next refused connection counts only
//! after the broker has accepted one again.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_metadata::Image;
use ottla_metadata::controller::Failover;
use ottla_metadata::image::Broker;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::ControllerHandle;

/// Delays before each attempt to connect to a broker that may have ended.
const DELAYS_MS: [u64; 5] = [0, 5, 20, 100, 500];
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Delay after the first failed attempt to reach a broker that was unfenced. It doubles with each
/// attempt.
const REACH_DELAY_MIN: Duration = Duration::from_millis(10);
/// When the delay reaches this value, the attempts end until the broker is unfenced again.
const REACH_DELAY_MAX: Duration = Duration::from_secs(60);

/// Connections between this controller and the registered brokers, by broker id.
#[derive(Default)]
pub(super) struct BrokerConnections {
    /// Broker epochs of the brokers that have accepted a connection of this controller.
    pub reached: Mutex<BTreeMap<i32, i64>>,
    /// Guard of the connection that carried the latest heartbeat. That connection owns the only
    /// strong reference, so the strong count shows whether it is still open.
    heartbeats: Mutex<BTreeMap<i32, Weak<CheckOnDrop>>>,
}

impl BrokerConnections {
    /// Returns whether a refused connection would show that the process of the broker has ended.
    fn may_have_ended(&self, broker_id: i32, broker_epoch: i64) -> bool {
        let guard = self.heartbeats.lock().get(&broker_id).cloned();
        let has_heartbeat_connection = guard.is_some_and(|guard| guard.strong_count() > 0);
        if has_heartbeat_connection {
            return false;
        }

        // A refusal counts only if the process with this broker epoch was reached before.
        self.reached.lock().get(&broker_id) == Some(&broker_epoch)
    }

    /// Removes the brokers that are no longer registered.
    fn retain_registered(&self, image: &Image) {
        self.reached
            .lock()
            .retain(|id, _| image.brokers.contains_key(id));
        self.heartbeats
            .lock()
            .retain(|id, _| image.brokers.contains_key(id));
    }
}

/// State of a connection on which a broker sends heartbeats. The broker is checked when the
/// connection ends.
#[derive(Default)]
pub struct HeartbeatConnection {
    /// `None` until the first heartbeat.
    guard: Option<Arc<CheckOnDrop>>,
}

/// Guard that starts the check of a broker when it is dropped.
struct CheckOnDrop {
    controller: ControllerHandle,
    runtime: Handle,
    broker_id: i32,
    broker_epoch: i64,
}

impl HeartbeatConnection {
    /// Records a heartbeat that the controller has accepted.
    pub fn record(&mut self, controller: &ControllerHandle, broker_id: i32, broker_epoch: i64) {
        // The guard needs a runtime to spawn the check.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        // A guard belongs to one registration. Dropping an outdated guard starts the check of the
        // previous registration.
        if let Some(guard) = &self.guard
            && guard.broker_epoch != broker_epoch
        {
            self.guard = None;
        }
        let guard = self.guard.get_or_insert_with(|| {
            Arc::new(CheckOnDrop {
                controller: controller.clone(),
                runtime,
                broker_id,
                broker_epoch,
            })
        });

        let heartbeats = &controller.broker_connections.heartbeats;
        heartbeats.lock().insert(broker_id, Arc::downgrade(guard));
    }
}

impl Drop for CheckOnDrop {
    fn drop(&mut self) {
        let controller = self.controller.clone();
        let id = self.broker_id;
        let epoch = self.broker_epoch;
        self.runtime
            .spawn(async move { controller.fail_over_if_ended(id, epoch).await });
    }
}

/// Connects to each broker when it is unfenced, except for the broker `own_id` in this process.
pub(super) async fn reach_new_brokers(controller: ControllerHandle, own_id: i32) {
    let mut published = controller.published.clone();
    // Broker epoch for which an attempt has been started, by broker id.
    let mut attempted = BTreeMap::new();
    loop {
        let image = published.borrow_and_update().clone();

        // The attempts end when a broker is fenced, possibly without success. Forget such a broker,
        // so that they start again when it is unfenced with the same epoch.
        attempted.retain(|id, _| image.brokers.get(id).is_some_and(|broker| !broker.fenced));
        controller.broker_connections.retain_registered(&image);

        for (id, epoch) in other_unfenced_brokers(&image, own_id) {
            let previous_epoch = attempted.insert(id, epoch);
            if previous_epoch != Some(epoch) {
                let controller = controller.clone();
                tokio::spawn(async move { controller.reach(id, epoch).await });
            }
        }

        if published.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the id and the broker epoch of each unfenced broker except for `own_id`.
fn other_unfenced_brokers(image: &Image, own_id: i32) -> impl Iterator<Item = (i32, i64)> {
    image
        .brokers
        .values()
        .filter(move |broker| !broker.fenced && broker.id != own_id)
        .map(|broker| (broker.id, broker.epoch))
}

/// Returns the broker if it is unfenced and this is still its registration.
fn unfenced(image: &Image, id: i32, epoch: i64) -> Option<&Broker> {
    let broker = image.brokers.get(&id)?;
    (broker.epoch == epoch && !broker.fenced).then_some(broker)
}

/// Checks the brokers each time this controller becomes the active one, except for the broker
/// `own_id` in this process.
pub(super) async fn check_after_elections(controller: ControllerHandle, own_id: i32) {
    let mut leadership = controller.known_leader.clone();
    let mut checked_epoch = None;
    while leadership.changed().await.is_ok() {
        let (leader_epoch, is_active) = {
            let leader = leadership.borrow_and_update();
            (leader.epoch, leader.led.is_some())
        };
        // The channel also signals changes within an epoch, such as a new voter set.
        if !is_active || checked_epoch == Some(leader_epoch) {
            continue;
        }
        checked_epoch = Some(leader_epoch);

        let image = controller.published.borrow().clone();
        for (id, epoch) in other_unfenced_brokers(&image, own_id) {
            let controller = controller.clone();
            tokio::spawn(async move { controller.fail_over_if_ended(id, epoch).await });
        }
    }
}

impl ControllerHandle {
    /// Tries to connect to the broker until it accepts, and records this.
    async fn reach(&self, broker_id: i32, broker_epoch: i64) {
        let mut delay = REACH_DELAY_MIN;
        while delay < REACH_DELAY_MAX {
            let image = self.published.borrow().clone();
            let Some(broker) = unfenced(&image, broker_id, broker_epoch) else {
                return;
            };

            let connection = connect(broker, self.inter_broker_listener.as_deref()).await;
            if matches!(connection, Connection::Accepted(_)) {
                let reached = &self.broker_connections.reached;
                reached.lock().insert(broker_id, broker_epoch);
                return;
            }

            sleep(delay).await;
            delay *= 2;
        }
    }

    /// Moves partitions away from the broker if it refuses connections.
    ///
    /// One attempt is not enough, because a process that is ending closes its sockets one by one:
    ///
    /// 1. The heartbeat connection closes, which starts this check.
    /// 2. The listener is still open, and accepts the first attempt.
    /// 3. The listener closes, and with it the accepted connection.
    /// 4. The next attempt is refused.
    ///
    /// The accepted connection is watched during the next delay. If it closes, an additional
    /// attempt is made at once, so that step 4 does not wait for the end of the delay.
    pub(super) async fn fail_over_if_ended(&self, broker_id: i32, broker_epoch: i64) {
        let mut watched_connection = None;
        // Only the first close causes an additional attempt, because a running broker with too many
        // connections closes each new one.
        let mut has_seen_close = false;

        for delay_ms in DELAYS_MS {
            let delay = Duration::from_millis(delay_ms);
            let wakeup = sleep_unless_closed(delay, watched_connection.take()).await;
            if wakeup == Wakeup::ConnectionClosed {
                has_seen_close = true;
                if matches!(self.probe(broker_id, broker_epoch).await, Probe::Decided) {
                    return;
                }
                // The regular attempt still follows after the whole delay.
                sleep(delay).await;
            }

            match self.probe(broker_id, broker_epoch).await {
                Probe::Decided => return,
                Probe::Accepted(stream) if !has_seen_close => watched_connection = Some(stream),
                Probe::Accepted(_) | Probe::Failed => {}
            }
        }
    }

    /// Makes one attempt to connect to the broker, and suspects it if the attempt is refused.
    async fn probe(&self, broker_id: i32, broker_epoch: i64) -> Probe {
        let connections = &self.broker_connections;
        if !connections.may_have_ended(broker_id, broker_epoch) {
            return Probe::Decided;
        }
        let image = self.published.borrow().clone();
        let Some(broker) = unfenced(&image, broker_id, broker_epoch) else {
            return Probe::Decided;
        };

        match connect(broker, self.inter_broker_listener.as_deref()).await {
            Connection::Accepted(stream) => Probe::Accepted(stream),
            Connection::Failed => Probe::Failed,
            Connection::Refused => {
                self.suspect(broker_id, broker_epoch).await;
                Probe::Decided
            }
        }
    }

    /// Reports to the active controller that the broker refuses connections.
    async fn suspect(&self, broker_id: i32, broker_epoch: i64) {
        let failover = self.try_commit(move |controller, image, _now_ms| {
            controller.suspect_broker(image, broker_id, broker_epoch)
        });
        match failover.await {
            Ok(Failover::NotNeeded) => return,
            Ok(Failover::Complete) => warn!(broker_id, "fenced broker: it refuses connections"),
            Ok(Failover::Partial) => warn!(
                broker_id,
                "broker refuses connections; partitions that need it keep it until its session \
                 expires"
            ),
            Err(problem) => {
                debug!(broker_id, %problem, "failed to move the partitions of a broker");
                return;
            }
        }

        // The broker may still run. The next refusal counts only after it has accepted a connection
        // again.
        self.broker_connections.reached.lock().remove(&broker_id);
        self.reach(broker_id, broker_epoch).await;
    }
}

/// State of the check of a broker after one attempt.
enum Probe {
    /// The broker has refused the connection, or needs no check any more.
    Decided,
    /// The broker has accepted the connection, but its process may be ending.
    Accepted(TcpStream),
    /// The attempt has timed out or failed with another error, which says nothing about the
    /// process.
    Failed,
}

/// Reason why [`sleep_unless_closed`] has returned.
#[derive(PartialEq, Eq)]
enum Wakeup {
    DelayElapsed,
    ConnectionClosed,
}

/// Result of an attempt to connect to a broker.
#[derive(Debug)]
enum Connection {
    Accepted(TcpStream),
    Refused,
    /// No answer, or another error.
    Failed,
}

/// Sleeps for `delay`, or until the broker closes `connection`.
async fn sleep_unless_closed(delay: Duration, connection: Option<TcpStream>) -> Wakeup {
    let Some(connection) = connection else {
        sleep(delay).await;
        return Wakeup::DelayElapsed;
    };

    match timeout(delay, closed(connection)).await {
        Ok(()) => Wakeup::ConnectionClosed,
        Err(_elapsed) => Wakeup::DelayElapsed,
    }
}

/// Waits until the broker closes the connection. A broker sends nothing before the first request,
/// so the connection becomes readable only when it is closed.
async fn closed(connection: TcpStream) {
    let _ = connection.readable().await;
}

/// Connects to the listener for connections between brokers. If it is unknown, all listeners are
/// tried, because the addresses of some may be valid for clients only.
async fn connect(broker: &Broker, inter_broker_listener: Option<&str>) -> Connection {
    let inter_broker = inter_broker_listener.and_then(|name| broker.endpoint(name));
    let endpoints = match inter_broker {
        Some(endpoint) => std::slice::from_ref(endpoint),
        None => &broker.endpoints[..],
    };

    // The result is a refusal only if there is an endpoint, and all of them refuse.
    let mut has_failed = endpoints.is_empty();
    for endpoint in endpoints {
        let connecting = TcpStream::connect((endpoint.host.as_str(), endpoint.port));
        match timeout(CONNECT_MAX, connecting).await {
            Ok(Ok(stream)) => return Connection::Accepted(stream),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {}
            _ => has_failed = true,
        }
    }

    if has_failed {
        Connection::Failed
    } else {
        Connection::Refused
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use ottla_base::Uuid;
    use ottla_metadata::image::Endpoint;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn endpoint(name: &str, address: SocketAddr) -> Endpoint {
        Endpoint {
            name: name.to_owned(),
            host: address.ip().to_string(),
            port: address.port(),
            ..Endpoint::default()
        }
    }

    #[tokio::test]
    async fn the_end_of_a_process_closes_its_connections() {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connection = TcpStream::connect(port.local_addr().unwrap())
            .await
            .unwrap();
        drop(port);
        closed(connection).await;
    }

    #[tokio::test]
    async fn addresses_for_clients_do_not_show_whether_a_broker_runs() {
        let served = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // A port that is bound, but not served, refuses connections.
        let refused = TcpSocket::new_v4().unwrap();
        refused.bind("127.0.0.1:0".parse().unwrap()).unwrap();

        let mut broker = Broker {
            id: 1,
            epoch: 1,
            incarnation_id: Uuid::nil(),
            is_migrating_zk_broker: false,
            endpoints: vec![
                endpoint("CLIENTS", refused.local_addr().unwrap()),
                endpoint("BROKERS", served.local_addr().unwrap()),
            ],
            features: Vec::new(),
            rack: None,
            fenced: false,
            in_controlled_shutdown: false,
            directories: Vec::new(),
            cordoned_directories: None,
        };

        let accepts =
            async |listener| matches!(connect(&broker, listener).await, Connection::Accepted(_));
        assert!(accepts(Some("BROKERS")).await);
        assert!(accepts(None).await);

        broker.endpoints.truncate(1);
        assert!(matches!(connect(&broker, None).await, Connection::Refused));
    }
}
