//! Retries requests until there is a definite response, and distinguishes requests that failed from
//! those with an unknown outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::protocol::{Request, StrBytes};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::Connection;
use crate::history::Outcome;

use super::routes::{self, Route, To};
use super::shared::Shared;

/// Maximum time for the retries of a request. It is longer than the restart of a killed broker,
/// including loading its coordinators.
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);
const RESPONSE_WAIT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(50);

const LOST_ONE_IN: u64 = 40;
const LATE_MS_MAX: u64 = 1500;
/// Fetch, ListOffsets, Metadata, OffsetFetch and FindCoordinator: requests without side effects.
const READS: [i16; 5] = [1, 2, 3, 9, 10];

pub const NONE: i16 = 0;
pub const DUPLICATE_SEQUENCE_NUMBER: i16 = 46;
/// Retriable errors after which the request has had no effect: the leader or coordinator is not
/// available yet, or is busy.
const RETRIABLE: [i16; 12] = [3, 5, 14, 15, 16, 19, 51, 74, 75, 78, 88, 100];
/// Errors that leave the outcome unknown: unknown server error, lost leadership, timeout, too few
/// replicas after the append, disk error.
const INDEFINITE: [i16; 5] = [-1, 6, 7, 20, 56];
/// In a cluster, these errors also leave the outcome unknown. A coordinator returns them if it
/// loses the leadership of its internal partition, or if too few replicas are in sync, while a
/// record is being written.
const INDEFINITE_IN_CLUSTER: [i16; 2] = [15, 16];
/// Errors after which the leader or coordinator is looked up again, because it or its leader epoch
/// may have changed.
const MOVED: [i16; 7] = [3, 5, 6, 15, 16, 74, 75];

pub struct Link {
    shared: Shared,
    /// Connections by address.
    connections: BTreeMap<String, Connection>,
    routes: BTreeMap<To, Route>,
    /// Number of times that the cached leader or coordinator of a request was dropped, because it
    /// was or might have been outdated.
    invalidated_routes: u64,
}

/// Result of a request, including its retries.
pub struct CallResult<A> {
    pub outcome: Outcome,
    /// Whether an attempt had no definite response. It may reach the broker after its retry.
    pub has_unknown_attempt: bool,
    /// The last response, even if it contains an error.
    pub response: Option<A>,
    /// Error code of the last response.
    pub error: i16,
    /// Epoch of the leader that responded; -1 if the request was not sent to a partition leader.
    pub leader_epoch: i32,
}

impl Link {
    pub fn new(shared: Shared) -> Self {
        Self {
            shared,
            connections: BTreeMap::new(),
            routes: BTreeMap::new(),
            invalidated_routes: 0,
        }
    }

    pub fn invalidated_routes(&self) -> u64 {
        self.invalidated_routes
    }

    /// Sends a request until its outcome is known or the time is up. `error_of` extracts the error
    /// code from a response. With `again`, a request without a response is sent again; set it only
    /// for requests that are safe to repeat.
    pub async fn ask<Q: Request + Clone>(
        &mut self,
        to: &To,
        version: i16,
        request: &Q,
        again: bool,
        error_of: fn(&Q::Response) -> i16,
    ) -> CallResult<Q::Response> {
        let request = |_| request.clone();
        self.ask_in_epoch(to, version, request, again, error_of)
            .await
    }

    /// Like `ask`, for requests that contain the leader epoch.
    pub async fn ask_in_epoch<Q: Request>(
        &mut self,
        to: &To,
        version: i16,
        request: impl Fn(i32) -> Q,
        again: bool,
        error_of: fn(&Q::Response) -> i16,
    ) -> CallResult<Q::Response> {
        let now = Instant::now();
        let last = self.shared.last_response_by().max(now + RESPONSE_WAIT);
        let deadline = last.min(now + RETRY_TIME_MAX);
        let mut may_have_happened = false;
        loop {
            let route = self.route(to).await;
            let leader_epoch = route.as_ref().map_or(-1, |it| it.leader_epoch);
            let result = match route {
                Some(route) => {
                    self.once(&route.address, version, &request(leader_epoch))
                        .await
                }
                None => Err(false),
            };
            let error = match &result {
                Ok(response) => error_of(response),
                Err(sent) => {
                    may_have_happened |= *sent;
                    -1
                }
            };
            if result.is_err() || MOVED.contains(&error) {
                self.forget(to);
            }
            if result.is_ok() {
                self.shared.count_error(Q::KEY, error);
            }
            let is_over = Instant::now() >= deadline || (may_have_happened && !again);
            let is_retriable = result.is_err() || RETRIABLE.contains(&error);
            if result.is_ok() && self.is_indefinite(error) {
                may_have_happened = true;
            } else if !is_retriable {
                let outcome = match error {
                    NONE | DUPLICATE_SEQUENCE_NUMBER => Outcome::Ok,
                    _ => refused(may_have_happened),
                };
                return CallResult {
                    outcome,
                    response: result.ok(),
                    has_unknown_attempt: may_have_happened,
                    error,
                    leader_epoch,
                };
            }
            if is_over {
                return CallResult {
                    outcome: refused(may_have_happened),
                    response: result.ok(),
                    has_unknown_attempt: may_have_happened,
                    error,
                    leader_epoch,
                };
            }
            sleep(self.shared.pause().clamp(PAUSE, 10 * PAUSE)).await;
        }
    }

    fn is_indefinite(&self, error: i16) -> bool {
        let is_coordinator_error =
            self.shared.is_cluster() && INDEFINITE_IN_CLUSTER.contains(&error);
        is_coordinator_error || INDEFINITE.contains(&error)
    }

    fn forget(&mut self, to: &To) {
        self.routes.remove(to);
        self.invalidated_routes += 1;
    }

    /// Returns the node for a request. A single node is the leader and coordinator of everything.
    async fn route(&mut self, to: &To) -> Option<Route> {
        let any_broker = Route::without_epoch(self.shared.any_bootstrap());
        if *to == To::AnyBroker || !self.shared.is_cluster() {
            return Some(any_broker);
        }
        if let Some(route) = self.routes.get(to) {
            return Some(route.clone());
        }
        let found = match to {
            To::Leader(partition) => {
                let request = routes::metadata_request(&self.shared, *partition);
                let response = self.once(&any_broker.address, 9, &request).await.ok()?;
                let found = routes::leader(&self.shared, *partition, &response)?;
                self.shared
                    .is_new_enough(*partition, found.leader_epoch)
                    .then_some(found)
            }
            _ => {
                let request = routes::find_coordinator_request(&self.shared, to)?;
                let response = self.once(&any_broker.address, 4, &request).await.ok()?;
                routes::coordinator(&response)
            }
        }?;
        self.routes.insert(to.clone(), found.clone());
        Some(found)
    }

    /// Sends a request once. The error is `true` if the request may have arrived.
    async fn once<Q: Request>(
        &mut self,
        address: &str,
        version: i16,
        request: &Q,
    ) -> Result<Q::Response, bool> {
        let response_wait = self.response_wait();
        let mut connection = match self.connections.remove(address) {
            Some(connection) => connection,
            None => {
                let client_id = StrBytes::from_static_str("checker");
                let opening = Connection::open(address, &client_id);
                match timeout(response_wait, opening).await {
                    Ok(Ok(connection)) => connection,
                    _ => return Err(false),
                }
            }
        };
        match timeout(response_wait, connection.call(version, request)).await {
            Ok(Ok(_)) if !READS.contains(&Q::KEY) && self.drops_response().await => Err(true),
            Ok(Ok(response)) => {
                self.connections.insert(address.to_owned(), connection);
                Ok(response)
            }
            _ => Err(true),
        }
    }

    /// Returns how long to wait for a response. In a cluster, the time is random, so that some
    /// clients switch to another node before a frozen node is fenced, and others do not.
    fn response_wait(&self) -> Duration {
        if self.shared.is_cluster() {
            Duration::from_millis(1000 + self.shared.below(7000))
        } else {
            RESPONSE_WAIT
        }
    }

    /// Discards some responses, so that the request is sent again, at once or after a delay in
    /// which the broker may have been killed and restarted. For the broker, this is the same as a
    /// response lost by the network.
    async fn drops_response(&self) -> bool {
        let is_lost = self.shared.below(LOST_ONE_IN) == 0;
        if is_lost && self.shared.below(2) == 0 {
            sleep(Duration::from_millis(self.shared.below(LATE_MS_MAX))).await;
        }
        is_lost
    }
}

/// Returns whether a later attempt of a request can succeed after this error.
pub fn is_temporary(error: i16) -> bool {
    RETRIABLE.contains(&error) || INDEFINITE.contains(&error)
}

fn refused(may_have_happened: bool) -> Outcome {
    if may_have_happened {
        Outcome::Unknown
    } else {
        Outcome::Failed
    }
}
