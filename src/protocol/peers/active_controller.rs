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

use super::fetch::error;
use super::{Peer, PeerError, PeerSettings};

/// Delay before a request is retried, for example when a controller is no longer the leader and the
/// new one is not yet known.
const PAUSE: Duration = Duration::from_millis(100);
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

pub struct ActiveController {
    leader: watch::Receiver<Option<Leader>>,
    settings: PeerSettings,
    request_timeout: Duration,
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
    pub(super) async fn call_until_response<C: PeerRequest>(
        &self,
        request: &C,
        limit: Duration,
        code_of: impl Fn(&C::Response) -> i16,
    ) -> Result<C::Response, PeerError> {
        let deadline = Instant::now() + limit;
        let mut leader = self.leader.clone();
        let mut failure = None;
        loop {
            let peer = timeout_at(deadline, self.peer(&mut leader)).await;
            let (leader_id, peer) = peer.map_err(|_| PeerError::NoController)??;
            let left = deadline.saturating_duration_since(Instant::now());
            let response = tokio::select! {
                response = peer.call(request, left.min(self.request_timeout)) => response,
                () = replaced(&mut leader, leader_id) => continue,
            };
            let cause = match response.map(|response| (error(code_of(&response)), response)) {
                Ok((ErrorCode::NotController, _)) => {
                    // The leader's host name may have resolved to another controller.
                    peer.reconnect();
                    let address = peer.address().clone();
                    PeerError::NotActive { address }
                }
                Ok((code, response)) => {
                    peer.check_errors([code]);
                    return Ok(response);
                }
                Err(error @ (PeerError::UnsupportedVersion { .. } | PeerError::Wire { .. })) => {
                    return Err(error);
                }
                // The deadline interrupted this retry, so the error of the previous attempt is more
                // informative.
                Err(error) if Instant::now() >= deadline => failure.unwrap_or(error),
                Err(error) => error,
            };
            peer.log_failure("request to the active controller failed", &cause);
            if Instant::now() + PAUSE >= deadline {
                return Err(cause);
            }
            failure = Some(cause);
            sleep(PAUSE).await;
        }
    }

    /// Waits until there is a connection to the leader or the attempt has failed, at most for
    /// `limit`.
    pub(super) async fn connect(&self, limit: Duration) {
        let mut leader = self.leader.clone();
        let connected = async {
            while let Ok((_, peer)) = self.peer(&mut leader).await {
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
        self.connection.lock().as_ref()?.1.api_versions()
    }

    /// Returns whether a connection to the leader exists or can be established within `limit`.
    pub async fn is_there(&self, limit: Duration) -> bool {
        let mut leader = self.leader.clone();
        let reached = async {
            while let Ok((_, peer)) = self.peer(&mut leader).await {
                if peer.connect_if_needed().await {
                    return true;
                }
            }
            false
        };
        timeout(limit, reached).await.unwrap_or(false)
    }

    /// Waits until the leader is known and returns its id and connection.
    async fn peer(
        &self,
        leader: &mut watch::Receiver<Option<Leader>>,
    ) -> Result<(i32, Arc<Peer>), PeerError> {
        let current = leader.wait_for(Option::is_some).await;
        let current = current.map_err(|_| PeerError::NoController)?.clone();
        let current = current.ok_or(PeerError::NoController)?;
        let mut line = self.connection.lock();
        if let Some((connected, peer)) = &*line
            && *connected == current
        {
            return Ok((connected.id, peer.clone()));
        }
        let peer = Arc::new(Peer::new(current.address.clone(), self.settings.clone()));
        let id = current.id;
        *line = Some((current, peer.clone()));
        Ok((id, peer))
    }
}

/// Waits until another controller is the leader, because the previous one may never respond. If the
/// same controller is re-elected, it may have received the request after its election, and an
/// immediate retry would execute the request twice. In this case, the function first allows some
/// time for the response to arrive.
async fn replaced(leader: &mut watch::Receiver<Option<Leader>>, leader_id: i32) {
    if leader.changed().await.is_err() {
        return std::future::pending().await;
    }
    let is_another =
        |now: &Option<Leader>| now.as_ref().is_some_and(|leader| leader.id != leader_id);
    let _ = timeout(REELECTED_WAIT_MAX, leader.wait_for(is_another)).await;
}
