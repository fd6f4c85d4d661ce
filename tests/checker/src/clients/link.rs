//! Retries requests until there is a definite response, and distinguishes requests that failed from
//! those with an unknown outcome.
//!
//! A request consists of one or more attempts. An attempt is unknown if it may have taken effect:
//! its response was lost, or has an indefinite error such as REQUEST_TIMED_OUT. If a later attempt
//! is rejected, the unknown one may still have succeeded, so the outcome of the request is
//! `Unknown` and not `Failed`.
//!
//! Each attempt looks up its route, sends the request, and classifies the result as a `Verdict`.
//! The `Resend` policy of the request then decides whether another attempt follows. The link also
//! discards some responses on purpose, so that retries occur in every run.
//!
//! A route is the address of a leader or coordinator. The final deadline is the time by which the
//! whole run must have ended. A frozen node is one whose process a test has suspended, so that it
//! answers late.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::Connection;
use crate::history::{Outcome, Partition};

use super::routes::{self, Destination, FIND_COORDINATOR_VERSION, METADATA_VERSION, Route};
use super::shared::Shared;

/// Maximum time for the retries of a request. It is longer than the restart of a killed broker,
/// including loading its coordinators.
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// In a cluster, the timeout of a response is the minimum plus a random part of the spread.
const CLUSTER_TIMEOUT_MIN_MS: u64 = 1000;
const CLUSTER_TIMEOUT_SPREAD_MS: u64 = 7000;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// One in this many responses to requests with side effects is discarded.
const DROP_ONE_IN: u64 = 40;
/// Maximum extra delay between a discarded response and the retry.
const DROP_DELAY_MAX_MS: u64 = 1500;
/// Requests without side effects.
const READ_ONLY_APIS: [i16; 5] = [
    ApiKey::Fetch as i16,
    ApiKey::ListOffsets as i16,
    ApiKey::Metadata as i16,
    ApiKey::OffsetFetch as i16,
    ApiKey::FindCoordinator as i16,
];

const NO_LEADER_EPOCH: i32 = -1;

/// The error code of a successful response.
pub const NONE: i16 = 0;
/// Also stands for a response without the requested entry.
pub const UNKNOWN_SERVER_ERROR: i16 = ResponseError::UnknownServerError.code();
const DUPLICATE_SEQUENCE_NUMBER: i16 = ResponseError::DuplicateSequenceNumber.code();

/// Retriable errors after which the request has had no effect: the leader or coordinator is not
/// available yet, or is busy.
const RETRIABLE: [i16; 10] = [
    ResponseError::UnknownTopicOrPartition.code(),
    ResponseError::LeaderNotAvailable.code(),
    ResponseError::CoordinatorLoadInProgress.code(),
    ResponseError::NotEnoughReplicas.code(),
    ResponseError::ConcurrentTransactions.code(),
    ResponseError::FencedLeaderEpoch.code(),
    ResponseError::UnknownLeaderEpoch.code(),
    ResponseError::OffsetNotAvailable.code(),
    ResponseError::UnstableOffsetCommit.code(),
    ResponseError::UnknownTopicId.code(),
];

/// Errors that leave the outcome unknown.
const INDEFINITE: [i16; 5] = [
    ResponseError::UnknownServerError.code(),
    ResponseError::NotLeaderOrFollower.code(),
    ResponseError::RequestTimedOut.code(),
    ResponseError::NotEnoughReplicasAfterAppend.code(),
    ResponseError::KafkaStorageError.code(),
];

/// Errors of a node that does not act as the coordinator.
///
/// On a single node, the request has had no effect. In a cluster, its outcome is unknown: a
/// coordinator also returns these errors while it writes a record, if it loses the leadership of
/// its internal partition or too few replicas are in sync.
const NO_COORDINATOR: [i16; 2] = [
    ResponseError::CoordinatorNotAvailable.code(),
    ResponseError::NotCoordinator.code(),
];

/// Errors after which the leader or coordinator is looked up again, because it or its leader epoch
/// may have changed.
const STALE_ROUTE: [i16; 7] = [
    ResponseError::UnknownTopicOrPartition.code(),
    ResponseError::LeaderNotAvailable.code(),
    ResponseError::NotLeaderOrFollower.code(),
    ResponseError::CoordinatorNotAvailable.code(),
    ResponseError::NotCoordinator.code(),
    ResponseError::FencedLeaderEpoch.code(),
    ResponseError::UnknownLeaderEpoch.code(),
];

/// The connections of one client, and the leaders and coordinators that it has looked up.
pub struct Link {
    shared: Shared,
    /// Connections by address.
    connections: BTreeMap<String, Connection>,
    routes: BTreeMap<Destination, Route>,
    /// Increases whenever a route is dropped. While it stays the same, the requests for a leader or
    /// coordinator keep going to the same node.
    route_generation: u64,
}

/// The retry policy of a request. With either policy, the retries end at a final response or when
/// the time is up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resend {
    /// Retries after every kind of failure.
    Allowed,
    /// Gives up after a lost response, because that attempt may still be on its way and could be
    /// executed after its retry. An attempt with an indefinite error has already reached the
    /// broker, and is followed by one last attempt.
    Restricted,
}

impl Resend {
    pub fn allowed_if(condition: bool) -> Self {
        if condition {
            Self::Allowed
        } else {
            Self::Restricted
        }
    }

    /// Returns whether another attempt may follow one with this verdict.
    fn permits_retry(self, verdict: Verdict, follows_unknown_attempt: bool) -> bool {
        match (self, verdict) {
            (_, Verdict::Final) => false,
            (Self::Allowed, _) => true,
            (Self::Restricted, Verdict::Lost) => false,
            (Self::Restricted, Verdict::NoEffect | Verdict::Indefinite) => !follows_unknown_attempt,
        }
    }
}

/// Why an attempt has no response.
enum NoResponse {
    NotSent,
    /// The request may have arrived.
    Lost,
}

/// What one attempt shows about its request.
#[derive(Clone, Copy)]
enum Verdict {
    /// The response is a success or a permanent error.
    Final,
    /// The request was not sent, or has a retriable error.
    NoEffect,
    /// The error of the response leaves the outcome open.
    Indefinite,
    /// The request may have arrived, but has no response.
    Lost,
}

/// The result of sending a request once.
struct Attempt<R> {
    verdict: Verdict,
    response: Option<R>,
    /// Error code of the response.
    error: Option<i16>,
    leader_epoch: i32,
}

impl<R> Attempt<R> {
    fn without_response(reason: NoResponse, leader_epoch: i32) -> Self {
        let verdict = match reason {
            NoResponse::NotSent => Verdict::NoEffect,
            NoResponse::Lost => Verdict::Lost,
        };
        Self {
            verdict,
            response: None,
            error: None,
            leader_epoch,
        }
    }

    /// Returns whether the leader or coordinator may have changed.
    fn has_stale_route(&self) -> bool {
        match self.error {
            Some(error) => STALE_ROUTE.contains(&error),
            // The node has not responded, so it may be down.
            None => true,
        }
    }

    /// Returns whether the attempt may have taken effect without a response that confirms it.
    fn is_unknown(&self) -> bool {
        matches!(self.verdict, Verdict::Indefinite | Verdict::Lost)
    }
}

/// Result of a request, including its retries.
pub struct CallResult<R> {
    pub outcome: Outcome,
    /// Whether an attempt had no definite response. It may reach the broker after its retry.
    pub has_unknown_attempt: bool,
    /// The last response, even if it contains an error.
    pub response: Option<R>,
    /// Error code of the last attempt, or `None` if it had no response.
    pub error: Option<i16>,
    /// Epoch of the leader that responded; -1 if the request was not sent to a partition leader.
    pub leader_epoch: i32,
}

impl<R> CallResult<R> {
    /// Returns the response if the request succeeded.
    pub fn success(&self) -> Option<&R> {
        match self.outcome {
            Outcome::Ok => self.response.as_ref(),
            Outcome::Failed | Outcome::Unknown => None,
        }
    }
}

impl Link {
    pub fn new(shared: Shared) -> Self {
        Self {
            shared,
            connections: BTreeMap::new(),
            routes: BTreeMap::new(),
            route_generation: 0,
        }
    }

    pub fn route_generation(&self) -> u64 {
        self.route_generation
    }

    /// Sends a request until its outcome is known or the time is up. `error_of` extracts the error
    /// code from a response.
    pub async fn call<Q: Request + Clone>(
        &mut self,
        to: &Destination,
        version: i16,
        request: &Q,
        resend: Resend,
        error_of: fn(&Q::Response) -> i16,
    ) -> CallResult<Q::Response> {
        let build_request = |_leader_epoch| request.clone();
        self.call_with_epoch(to, version, build_request, resend, error_of)
            .await
    }

    /// Like [`Self::call`], for requests that contain the leader epoch.
    pub async fn call_with_epoch<Q: Request>(
        &mut self,
        to: &Destination,
        version: i16,
        build_request: impl Fn(i32) -> Q,
        resend: Resend,
        error_of: fn(&Q::Response) -> i16,
    ) -> CallResult<Q::Response> {
        let deadline = self.retry_deadline();
        let mut has_unknown_attempt = false;

        loop {
            let follows_unknown_attempt = has_unknown_attempt;
            let attempt = self.attempt(to, version, &build_request, error_of).await;
            if attempt.has_stale_route() {
                self.invalidate_route(to);
            }
            if attempt.is_unknown() {
                has_unknown_attempt = true;
            }

            let may_retry = resend.permits_retry(attempt.verdict, follows_unknown_attempt);
            let is_time_up = Instant::now() >= deadline;
            if !may_retry || is_time_up {
                return CallResult {
                    outcome: outcome(attempt.error, has_unknown_attempt),
                    has_unknown_attempt,
                    response: attempt.response,
                    error: attempt.error,
                    leader_epoch: attempt.leader_epoch,
                };
            }

            sleep(self.shared.pause().clamp(BACKOFF_MIN, BACKOFF_MAX)).await;
        }
    }

    /// Looks up the destination, sends the request once, and counts the error of its response.
    async fn attempt<Q: Request>(
        &mut self,
        to: &Destination,
        version: i16,
        build_request: impl Fn(i32) -> Q,
        error_of: fn(&Q::Response) -> i16,
    ) -> Attempt<Q::Response> {
        let Some(Route {
            address,
            leader_epoch,
        }) = self.route(to).await
        else {
            return Attempt::without_response(NoResponse::NotSent, NO_LEADER_EPOCH);
        };

        let request = build_request(leader_epoch);
        let response = match self.send_once(&address, version, &request).await {
            Ok(response) => response,
            Err(reason) => return Attempt::without_response(reason, leader_epoch),
        };

        let error = error_of(&response);
        self.shared.count_error(Q::KEY, error);
        Attempt {
            verdict: self.verdict(error),
            response: Some(response),
            error: Some(error),
            leader_epoch,
        }
    }

    /// Returns when the retries of a request that starts now end. Even after the final deadline of
    /// the run, a request gets the time for one response.
    fn retry_deadline(&self) -> Instant {
        let now = Instant::now();
        self.shared
            .final_deadline()
            .clamp(now + RESPONSE_TIMEOUT, now + RETRY_TIME_MAX)
    }

    /// Classifies the error code of a response.
    fn verdict(&self, error: i16) -> Verdict {
        if NO_COORDINATOR.contains(&error) {
            if self.shared.is_cluster() {
                Verdict::Indefinite
            } else {
                Verdict::NoEffect
            }
        } else if INDEFINITE.contains(&error) {
            Verdict::Indefinite
        } else if RETRIABLE.contains(&error) {
            Verdict::NoEffect
        } else {
            Verdict::Final
        }
    }

    fn invalidate_route(&mut self, to: &Destination) {
        self.routes.remove(to);
        self.route_generation += 1;
    }

    /// Returns the node for a request. A single node is the leader and coordinator of everything.
    async fn route(&mut self, to: &Destination) -> Option<Route> {
        let any_broker = Route::without_epoch(self.shared.any_bootstrap());
        if *to == Destination::AnyBroker || !self.shared.is_cluster() {
            return Some(any_broker);
        }
        if let Some(route) = self.routes.get(to) {
            return Some(route.clone());
        }

        let route = match to {
            Destination::Leader(partition) => {
                self.find_leader(&any_broker.address, *partition).await?
            }
            _ => self.find_coordinator(&any_broker.address, to).await?,
        };
        self.routes.insert(to.clone(), route.clone());
        Some(route)
    }

    async fn find_leader(&mut self, address: &str, partition: Partition) -> Option<Route> {
        let request = routes::metadata_request(&self.shared, partition);
        let response = self
            .send_once(address, METADATA_VERSION, &request)
            .await
            .ok()?;
        let leader = routes::leader(&self.shared, partition, &response)?;

        let newest_epoch = self
            .shared
            .record_leader_epoch(partition, leader.leader_epoch);
        let is_replaced = leader.leader_epoch < newest_epoch;
        if !is_replaced {
            return Some(leader);
        }

        // A replaced leader may lack the newest records. The workers may use it, but the final
        // reads that follow them must not, because these records would appear to be lost.
        let have_workers_stopped = self.shared.poll_stop();
        if have_workers_stopped {
            None
        } else {
            Some(leader)
        }
    }

    async fn find_coordinator(&mut self, address: &str, to: &Destination) -> Option<Route> {
        let request = routes::find_coordinator_request(&self.shared, to)?;
        let response = self
            .send_once(address, FIND_COORDINATOR_VERSION, &request)
            .await
            .ok()?;
        routes::coordinator(&response)
    }

    /// Sends a request once. The connection is kept only if a response is returned.
    async fn send_once<Q: Request>(
        &mut self,
        address: &str,
        version: i16,
        request: &Q,
    ) -> Result<Q::Response, NoResponse> {
        let response_timeout = self.response_timeout();
        let mut connection = match self.connections.remove(address) {
            Some(connection) => connection,
            None => match timeout(response_timeout, Connection::open(address, "checker")).await {
                Ok(Ok(connection)) => connection,
                _ => return Err(NoResponse::NotSent),
            },
        };

        let result = timeout(response_timeout, connection.call(version, request)).await;
        let Ok(Ok(response)) = result else {
            return Err(NoResponse::Lost);
        };

        // For the broker, a discarded response is the same as one that the network has lost.
        let is_discarded = !READ_ONLY_APIS.contains(&Q::KEY) && self.shared.one_in(DROP_ONE_IN);
        if is_discarded {
            self.delay_after_discard().await;
            return Err(NoResponse::Lost);
        }

        self.connections.insert(address.to_owned(), connection);
        Ok(response)
    }

    /// Returns how long to wait for a response. In a cluster, the time is random, so that some
    /// clients switch to another node before a frozen node is fenced, and others do not.
    fn response_timeout(&self) -> Duration {
        if self.shared.is_cluster() {
            let extra_ms = self.shared.random_below(CLUSTER_TIMEOUT_SPREAD_MS);
            Duration::from_millis(CLUSTER_TIMEOUT_MIN_MS + extra_ms)
        } else {
            RESPONSE_TIMEOUT
        }
    }

    /// Delays half of the retries after a discarded response, so that the broker may be killed and
    /// restarted meanwhile.
    async fn delay_after_discard(&self) {
        if self.shared.one_in(2) {
            let delay_ms = self.shared.random_below(DROP_DELAY_MAX_MS);
            sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

/// Returns whether a later attempt of a request can succeed after this error.
pub fn is_temporary(error: i16) -> bool {
    RETRIABLE.contains(&error) || INDEFINITE.contains(&error) || NO_COORDINATOR.contains(&error)
}

/// Returns the outcome of a request from the error of its last attempt. A rejection does not show
/// that the request failed if another attempt may have taken effect.
fn outcome(error: Option<i16>, has_unknown_attempt: bool) -> Outcome {
    match error {
        // A duplicate sequence number shows that an earlier attempt has written the batch.
        Some(NONE | DUPLICATE_SEQUENCE_NUMBER) => Outcome::Ok,
        _ if has_unknown_attempt => Outcome::Unknown,
        _ => Outcome::Failed,
    }
}
