//! Detects that a node has restarted.
//!
//! Ottla restarts faster than any polling can observe, so its brokers report the incarnation ids of
//! all nodes. Apache Kafka's do not, but they take seconds to start, and the interruption is
//! visible.
//!
//! An *incarnation id* is the random id with which each process of a node registers with the
//! controller, so a new id proves a restart.

use std::io::ErrorKind;
use std::time::Duration;

use ottla_base::Uuid;
use ottla_client::quorum::{Quorum, QuorumReplica};
use ottla_client::{Client, ClientError};
use ottla_peers::PeerError;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::view::View;
use super::{MaintenanceError, Wait, Waiting};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A voter fetches every 500 ms, so after this time without a fetch it has stopped.
const SILENT_AFTER_MS: i64 = 2_000;
/// A broker of Apache Kafka has stopped if all requests fail for this time. A single failure may be
/// a closed connection.
const DOWN_AFTER: Duration = Duration::from_secs(2);
/// Timeout of the request that checks whether a broker is fenced.
const FENCED_TIMEOUT: Duration = Duration::from_secs(1);

/// Identity of a node before its restart.
pub(super) struct Watch {
    id: i32,
    is_voter: bool,
    before: Before,
    failures: Failures,
}

/// Consecutive failed requests to a broker.
#[derive(Default)]
struct Failures {
    first_at: Option<Instant>,
}

impl Failures {
    /// Records a failure, and returns whether the broker counts as stopped.
    fn add(&mut self, now: Instant) -> bool {
        let first_at = *self.first_at.get_or_insert(now);
        now - first_at >= DOWN_AFTER
    }
}

/// State of a node before its restart, which determines how the restart is detected.
enum Before {
    /// The node is down, so any sign of life comes from a new process.
    Down { is_broker: bool },
    /// A broker with its own incarnation id, or `None` for Apache Kafka.
    Broker(Option<Uuid>),
    /// A dedicated controller with the incarnation id that Ottla's brokers report.
    Controller(Uuid),
    /// A dedicated controller in a cluster without Ottla's brokers.
    UnreportedController {
        /// Ends with the process. `None` if this machine cannot reach the controller.
        connection: Option<TcpStream>,
        /// The leader epoch, if this is the active controller.
        led_epoch: Option<i32>,
    },
}

impl Watch {
    /// Records the current state of the node. Call this before the restart begins.
    pub async fn start(client: &Client, view: &View, id: i32) -> Result<Self, MaintenanceError> {
        let is_broker = view.is_broker(id);
        let before = if view.state.fenced.contains(&id) {
            Before::Down { is_broker }
        } else if is_broker {
            Before::Broker(own_incarnation(client, id).await?)
        } else if let Some(incarnation) = reported_incarnation(client, id).await {
            Before::Controller(incarnation)
        } else if view.voters.caught_up.contains(&id) {
            Before::UnreportedController {
                connection: connect(&view.quorum, id).await,
                led_epoch: (view.quorum.leader == id).then_some(view.quorum.leader_epoch),
            }
        } else {
            Before::Down { is_broker }
        };

        let is_voter = view.voters.all.contains(&id);
        Ok(Self {
            id,
            is_voter,
            before,
            failures: Failures::default(),
        })
    }

    /// Waits until a new process of the node serves requests and, if it is a voter, has caught up
    /// with the metadata log.
    pub async fn restarted(
        mut self,
        client: &Client,
        waiting: Waiting<'_>,
    ) -> Result<(), MaintenanceError> {
        let mut wait = waiting.start();

        while !self.poll_restart(client).await {
            let id = self.id;
            let reason = match self.before {
                Before::Down { .. } => format!("node {id} is not running yet"),
                _ => format!("node {id} has not restarted yet"),
            };
            wait.pause(MaintenanceError::Pending(reason), POLL_INTERVAL)
                .await?;
        }

        if self.is_voter {
            wait_until_caught_up(client, self.id, &mut wait).await?;
        }
        Ok(())
    }

    /// Checks the node once, and returns whether it has restarted. Records the signs of a stop for
    /// the next call.
    async fn poll_restart(&mut self, client: &Client) -> bool {
        let id = self.id;
        match &self.before {
            // For a dedicated controller, the caller's wait for it to catch up is the only check.
            Before::Down { is_broker: false } => true,
            Before::Down { is_broker: true } => own_incarnation(client, id).await.is_ok(),
            Before::Broker(previous) => self.poll_broker(client, *previous).await,
            Before::Controller(previous) => {
                let current = reported_incarnation(client, id).await;
                current.is_some_and(|current| current != *previous)
            }
            Before::UnreportedController {
                connection,
                led_epoch,
            } => {
                connection.as_ref().is_some_and(is_closed)
                    || has_left_quorum(client, id, *led_epoch).await
            }
        }
    }

    /// Requests the incarnation id of the broker, and returns whether it differs from `previous`.
    async fn poll_broker(&mut self, client: &Client, previous: Option<Uuid>) -> bool {
        let id = self.id;
        match own_incarnation(client, id).await {
            Ok(current) => {
                self.failures = Failures::default();
                current != previous
            }
            // A broker that is merely slow also times out, so this is no sign of a stop.
            Err(ClientError::Peer(PeerError::TimedOut { .. })) => false,
            // Apache Kafka has no incarnation id to compare. Once the broker is known to be down,
            // its next response proves the restart.
            Err(_) if previous.is_none() => {
                let keeps_failing = self.failures.add(Instant::now());
                if keeps_failing || is_fenced(client, id).await {
                    self.before = Before::Down { is_broker: true };
                }
                false
            }
            Err(_) => false,
        }
    }
}

/// Returns whether the broker is fenced, or false if no other broker responds.
async fn is_fenced(client: &Client, id: i32) -> bool {
    let with_fenced = true;
    let Ok(Ok(nodes)) = timeout(FENCED_TIMEOUT, client.describe_nodes(with_fenced)).await else {
        return false;
    };

    // Apache Kafka before 4.0 omits fenced brokers.
    let is_unfenced = nodes
        .iter()
        .any(|(node, is_fenced)| node.id == id && !is_fenced);
    !is_unfenced
}

/// Returns the incarnation id that a broker reports for itself, or `None` for Apache Kafka.
async fn own_incarnation(client: &Client, broker: i32) -> Result<Option<Uuid>, ClientError> {
    incarnation(client, broker, broker).await
}

/// Returns the incarnation id of a node according to one broker.
async fn incarnation(client: &Client, broker: i32, node: i32) -> Result<Option<Uuid>, ClientError> {
    let nodes = client.incarnations(broker, RESPONSE_TIMEOUT).await?;
    Ok(nodes.and_then(|nodes| nodes.get(&node).copied()))
}

/// Returns the incarnation id of a node according to the first broker that reports one.
async fn reported_incarnation(client: &Client, node: i32) -> Option<Uuid> {
    for broker in client.current_cluster().await.nodes.keys() {
        if let Ok(Some(incarnation)) = incarnation(client, *broker, node).await {
            return Some(incarnation);
        }
    }
    None
}

/// Opens a connection to the first endpoint of a controller.
async fn connect(quorum: &Quorum, id: i32) -> Option<TcpStream> {
    let address = &quorum.endpoints.get(&id)?.first()?.address;
    let connection = TcpStream::connect((address.host.as_str(), address.port));
    timeout(RESPONSE_TIMEOUT, connection).await.ok()?.ok()
}

/// Returns whether the peer has closed an unused connection. A node sends nothing on it before
/// that.
fn is_closed(connection: &TcpStream) -> bool {
    !matches!(connection.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// A voter as the active controller describes it.
struct VoterState {
    voter: QuorumReplica,
    leader_epoch: i32,
    /// The current time of the active controller.
    now_ms: i64,
}

async fn voter_state(client: &Client, id: i32) -> Option<VoterState> {
    let Ok(Ok(quorum)) = timeout(RESPONSE_TIMEOUT, client.describe_quorum()).await else {
        return None;
    };

    let voter = quorum.voters.iter().find(|voter| voter.id == id)?;
    Some(VoterState {
        voter: voter.clone(),
        leader_epoch: quorum.leader_epoch,
        // The leader reports its current time as its own last fetch time.
        now_ms: quorum.leader()?.last_fetch_ms?,
    })
}

/// Returns whether the voter has lost the leadership that it had in `led_epoch`, or has stopped
/// fetching.
async fn has_left_quorum(client: &Client, id: i32, led_epoch: Option<i32>) -> bool {
    let Some(state) = voter_state(client, id).await else {
        return false;
    };

    match led_epoch {
        Some(epoch) => state.leader_epoch > epoch,
        None => state.voter.last_fetch_ms < Some(state.now_ms - SILENT_AFTER_MS),
    }
}

/// Waits until the voter catches up later than the leader's time in the first response. An earlier
/// caught-up time could be that of the process before the restart.
async fn wait_until_caught_up(
    client: &Client,
    id: i32,
    wait: &mut Wait<'_>,
) -> Result<(), MaintenanceError> {
    let mut first_response_ms = None;

    loop {
        if let Some(state) = voter_state(client, id).await {
            let since_ms = *first_response_ms.get_or_insert(state.now_ms);
            if state.voter.last_caught_up_ms > Some(since_ms) {
                return Ok(());
            }
        }

        let reason = format!("controller {id} has not caught up with the metadata log");
        wait.pause(MaintenanceError::Pending(reason), POLL_INTERVAL)
            .await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_failure_is_no_restart() {
        let mut failures = Failures::default();
        let start = Instant::now();

        let results =
            [Duration::ZERO, POLL_INTERVAL, DOWN_AFTER].map(|time| failures.add(start + time));
        assert_eq!(results, [false, false, true]);
    }
}
