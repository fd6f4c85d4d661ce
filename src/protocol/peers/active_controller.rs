//! Client for the active controller. Requests are sent to the current leader of the metadata log
//! and retried if the leader changes.
//!
//! Responses on a connection arrive in request order. Requests that must not wait for others, such
//! as heartbeats, need their own [`ActiveController`].

use std::sync::Arc;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_wire::{NodeApiVersions, PeerRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::decode_error;
use super::{Peer, PeerError, PeerSettings};

/// Delay before a request is retried, for example when a controller is no longer the leader and the
/// new one is not yet known.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long to wait for the response of a controller that was re-elected while the request was in
/// flight.
const REELECTED_WAIT_MAX: Duration = Duration::from_secs(1);

/// Leader of the metadata quorum and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub id: i32,
    pub epoch: i32,
    pub address: Address,
}

/// A connection that follows the leader of the metadata quorum. Its requests are in
/// `controller_calls` and [`super::quorum`].
pub struct ActiveController {
    leader: watch::Receiver<Option<Leader>>,
    settings: PeerSettings,
    request_timeout: Duration,
    /// The leader of the last request and its client. A new leader or epoch replaces it.
    connection: Mutex<Option<(Leader, Arc<Peer>)>>,
}

impl ActiveController {
    pub fn new(leader: watch::Receiver<Option<Leader>>, settings: PeerSettings) -> Self {
        Self {
            leader,
            settings,
            request_timeout: Duration::MAX,
            connection: Mutex::new(None),
        }
    }

    /// Sets the time after which a request without a response is retried on a new connection. By
    /// default, a single attempt may use the whole time limit of the call.
    pub fn with_request_timeout(self, request_timeout: Duration) -> Self {
        Self {
            request_timeout,
            ..self
        }
    }

    /// Repeats the request until the active controller responds or `limit` expires. If a response
    /// is lost, the request can be executed twice. `code_of` returns the error code of a response,
    /// to detect NOT_CONTROLLER.
    ///
    /// Each attempt goes to the current leader, and may take the rest of `limit`, but at most
    /// `request_timeout`. After a leader change, the next attempt starts without a backoff.
    pub(super) async fn call_until_response<C: PeerRequest>(
        &self,
        request: &C,
        limit: Duration,
        code_of: impl Fn(&C::Response) -> i16,
    ) -> Result<C::Response, PeerError> {
        let deadline = Instant::now() + limit;
        let mut leader_changes = self.leader.clone();
        let mut previous_failure = None;

        loop {
            let (leader_id, peer) = timeout_at(deadline, self.leader_peer(&mut leader_changes))
                .await
                .map_err(|_| PeerError::NoController)??;

            let remaining = deadline.saturating_duration_since(Instant::now());
            let attempt_limit = remaining.min(self.request_timeout);
            let result = tokio::select! {
                result = peer.call(request, attempt_limit) => result,
                () = leader_replaced(&mut leader_changes, leader_id) => continue,
            };

            let failure = match result {
                Ok(response) => match handle_error_code(&peer, code_of(&response)) {
                    Ok(()) => return Ok(response),
                    Err(not_active) => not_active,
                },
                Err(error) if is_permanent(&error) => return Err(error),
                // The deadline interrupted this retry, so the error of the previous attempt is more
                // informative.
                Err(error) if Instant::now() >= deadline => previous_failure.unwrap_or(error),
                Err(error) => error,
            };
            peer.log_failure("request to the active controller failed", &failure);

            // No time would be left for another attempt after the backoff.
            if Instant::now() + RETRY_BACKOFF >= deadline {
                return Err(failure);
            }
            previous_failure = Some(failure);
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Waits until there is a connection to the leader or the attempt has failed, at most for
    /// `limit`.
    pub(super) async fn connect(&self, limit: Duration) {
        let mut leader = self.leader.clone();
        let connected = async {
            while let Ok((_, peer)) = self.leader_peer(&mut leader).await {
                tokio::select! {
                    _ = peer.connect_if_needed() => return,
                    Ok(()) = leader.changed() => {}
                }
            }
        };

        // Ignore connection errors: the next request reports them.
        let _ = timeout(limit, connected).await;
    }

    /// API versions of the leader, or `None` if there was no connection yet.
    pub fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        let connection = self.connection.lock();
        let (_, peer) = connection.as_ref()?;
        peer.api_versions()
    }

    /// Returns whether a connection to the leader exists or can be established within `limit`.
    pub async fn is_reachable(&self, limit: Duration) -> bool {
        let mut leader = self.leader.clone();
        let reached = async {
            while let Ok((_, peer)) = self.leader_peer(&mut leader).await {
                // The loop does not spin, because the peer waits for its backoff after a failure.
                if peer.connect_if_needed().await {
                    return true;
                }
            }
            false
        };

        timeout(limit, reached).await.unwrap_or(false)
    }

    /// Waits until the leader is known and returns its id and connection.
    async fn leader_peer(
        &self,
        leader: &mut watch::Receiver<Option<Leader>>,
    ) -> Result<(i32, Arc<Peer>), PeerError> {
        // `wait_for` fails only if the sender is gone. The `ok_or` cannot fail after it.
        let current = leader
            .wait_for(Option::is_some)
            .await
            .map_err(|_| PeerError::NoController)?
            .clone()
            .ok_or(PeerError::NoController)?;
        let leader_id = current.id;

        let mut connection = self.connection.lock();
        if let Some((connected_to, peer)) = &*connection
            && *connected_to == current
        {
            return Ok((leader_id, peer.clone()));
        }

        let peer = Arc::new(Peer::new(current.address.clone(), self.settings.clone()));
        *connection = Some((current, peer.clone()));
        Ok((leader_id, peer))
    }
}

/// Updates the connection for the error code of a response. Fails only for NOT_CONTROLLER, because
/// the caller of the request handles all other codes.
fn handle_error_code(peer: &Peer, code: i16) -> Result<(), PeerError> {
    let code = decode_error(code);
    if code == ErrorCode::NotController {
        // The leader's host name may have resolved to another controller.
        peer.reconnect();
        let address = peer.address().clone();
        return Err(PeerError::NotActive { address });
    }

    // Logs errors that indicate a misconfiguration, and replaces a connection that seems to lead to
    // the wrong node.
    peer.check_errors([code]);
    Ok(())
}

/// Returns whether a retry would fail in the same way.
fn is_permanent(error: &PeerError) -> bool {
    matches!(
        error,
        PeerError::UnsupportedVersion { .. } | PeerError::Wire { .. }
    )
}

/// Resolves when a request to the controller `leader_id` should be abandoned and sent again.
///
/// - If another controller becomes the leader, it resolves at once, because the previous leader may
///   never respond.
/// - After any other change, such as a re-election of the same controller, it waits for up to
///   `REELECTED_WAIT_MAX`. That controller may have received the request in its new epoch and be
///   about to respond, so an immediate retry would execute the request twice.
async fn leader_replaced(leader: &mut watch::Receiver<Option<Leader>>, leader_id: i32) {
    if leader.changed().await.is_err() {
        // The sender is gone, so the leader never changes again.
        return std::future::pending().await;
    }

    let is_another = |current: &Option<Leader>| {
        current
            .as_ref()
            .is_some_and(|leader| leader.id != leader_id)
    };
    let _ = timeout(REELECTED_WAIT_MAX, leader.wait_for(is_another)).await;
}
