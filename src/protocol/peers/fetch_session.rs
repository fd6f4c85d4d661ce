//! Incremental fetch sessions of a follower (KIP-227). The first request contains all partitions,
//! later requests only those whose fetch position has changed. The leader only responds with
//! partitions that have new data or other changes. With thousands of mostly idle partitions, full
//! requests and responses would be many times larger than the records.
//!
//! The caller always passes only the changes. If the leader has lost the session or does not create
//! one, this module sends all partitions. After a failed fetch, however, the session is empty, and
//! the caller must add its partitions again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use ottla_base::{ErrorCode, TopicIdPartition};
use parking_lot::Mutex;

use super::fetch::{Fetch, Fetched, FetchedPartition, PartitionToFetch, fetch_request};
use super::{Peer, PeerError};

/// Session id in the response of a leader that has not created a session.
const NO_SESSION: i32 = 0;
/// Epoch of a request that opens a new session and closes the one whose id it contains.
const INITIAL_EPOCH: i32 = 0;

/// Connection of one fetcher to a leader, with one fetch request in flight at a time.
pub struct FollowedPeer {
    pub peer: Peer,
    session: Mutex<Session>,
}

impl FollowedPeer {
    pub fn new(peer: Peer) -> Self {
        Self {
            peer,
            session: Mutex::default(),
        }
    }

    /// Adds or updates the partitions of `fetch`, removes those in `removed`, and fetches all
    /// partitions of the session. The response contains the partitions with changes, and the last
    /// known offsets of those in `fetch`.
    ///
    /// The session is cleared if the request fails, if [`Fetched::error`] is set, or if the future
    /// is dropped.
    pub async fn fetch(
        &self,
        fetch: &Fetch,
        removed: &[TopicIdPartition],
        limit: Duration,
    ) -> Result<Fetched, PeerError> {
        // The session is taken out, so that no lock is held during the request, and a dropped
        // future leaves an empty session.
        let mut session = std::mem::take(&mut *self.session.lock());

        let request = session.update(fetch, removed);
        let mut response = self.send_fetch(&mut session, fetch, request, limit).await;

        if matches!(&response, Ok(fetched) if is_session_error(fetched.error)) {
            // The leader no longer has the session. The retry opens a new one.
            let request = session.full_request(fetch);
            response = self.send_fetch(&mut session, fetch, request, limit).await;
        }

        let has_succeeded = matches!(&response, Ok(fetched) if fetched.error == ErrorCode::None);
        if !has_succeeded {
            session.reset();
        }

        *self.session.lock() = session;
        response
    }

    async fn send_fetch(
        &self,
        session: &mut Session,
        fetch: &Fetch,
        request: FetchRequest,
        limit: Duration,
    ) -> Result<Fetched, PeerError> {
        let response = self
            .peer
            .call_up_to(fetch.version_max, &request, limit)
            .await?;

        let fetched = session.handle_response(fetch, response);
        // Logs errors that indicate a misconfiguration, and replaces a connection that seems to
        // lead to the wrong node.
        self.peer.check_errors(fetched.errors());
        Ok(fetched)
    }
}

/// Returns whether the leader has rejected the session, so that only a full request can succeed.
fn is_session_error(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::FetchSessionIdNotFound
            | ErrorCode::InvalidFetchSessionEpoch
            | ErrorCode::FetchSessionTopicIdError
    )
}

/// The follower's copy of the leader's session state. It is accurate if the leader has received all
/// requests.
#[derive(Default)]
struct Session {
    id: i32,
    epoch: i32,
    partitions: BTreeMap<TopicIdPartition, SessionPartition>,
    /// Number of changes of fetch positions so far.
    updates: u64,
}

struct SessionPartition {
    position: PartitionToFetch,
    /// Value of `updates` at the last change of the position. The response size is limited and the
    /// leader fills it in request order, so in a full request the partitions that have waited
    /// longest for records come first.
    last_update: u64,
    /// `None` before the first response, and if the previous one contained an error.
    leader_offsets: Option<LeaderOffsets>,
}

/// The offsets that the leader has last reported for a partition.
#[derive(Clone, Copy)]
struct LeaderOffsets {
    high_watermark: i64,
    log_start_offset: i64,
}

impl Session {
    /// Applies the changes and returns the next request.
    fn update(&mut self, fetch: &Fetch, removed: &[TopicIdPartition]) -> FetchRequest {
        let changed = self.update_positions(&fetch.partitions);
        let forgotten = self.forget(removed);

        // The leader has no usable session: this is the first request, the previous one has failed,
        // or the leader has declined to create one.
        if self.epoch == INITIAL_EPOCH {
            return self.full_request(fetch);
        }

        fetch_request(fetch, &changed, fetch.version_max)
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_forgotten_topics_data(forgotten)
    }

    /// Empties the session after a failure, because it is unknown which changes the leader has
    /// applied. The id is kept, so that the next full request closes the old session on the leader.
    fn reset(&mut self) {
        self.epoch = INITIAL_EPOCH;
        self.partitions.clear();
    }

    /// Stores the fetch positions, and returns those that are new or have changed.
    fn update_positions(&mut self, positions: &[PartitionToFetch]) -> Vec<PartitionToFetch> {
        let mut changed = Vec::new();
        for position in positions {
            let previous = self.partitions.get(&position.partition);
            if previous.is_some_and(|previous| previous.position == *position) {
                continue;
            }

            self.updates += 1;
            let partition = SessionPartition {
                position: *position,
                last_update: self.updates,
                leader_offsets: previous.and_then(|previous| previous.leader_offsets),
            };
            self.partitions.insert(position.partition, partition);
            changed.push(*position);
        }
        changed
    }

    /// Removes partitions, and returns those that were in the session.
    fn forget(&mut self, removed: &[TopicIdPartition]) -> Vec<ForgottenTopic> {
        let mut forgotten = Vec::new();
        for id in removed {
            if self.partitions.remove(id).is_some() {
                let topic = ForgottenTopic::default()
                    .with_topic_id(id.topic_id)
                    .with_partitions(vec![id.partition]);
                forgotten.push(topic);
            }
        }
        forgotten
    }

    /// Returns a request that opens a new session with all partitions.
    fn full_request(&mut self, fetch: &Fetch) -> FetchRequest {
        self.epoch = INITIAL_EPOCH;

        let mut partitions: Vec<_> = self.partitions.values().collect();
        partitions.sort_unstable_by_key(|partition| partition.last_update);
        let positions: Vec<PartitionToFetch> = partitions
            .iter()
            .map(|partition| partition.position)
            .collect();

        fetch_request(fetch, &positions, fetch.version_max)
            .with_session_id(self.id)
            .with_session_epoch(INITIAL_EPOCH)
    }

    /// Stores the leader's offsets and advances the session epoch, unless the whole response has
    /// failed.
    fn handle_response(&mut self, fetch: &Fetch, response: FetchResponse) -> Fetched {
        let session_id = response.session_id;
        let mut fetched = Fetched::from_response(response);
        if fetched.error != ErrorCode::None {
            return fetched;
        }

        self.store_leader_offsets(&fetched.partitions);
        self.add_omitted(fetch, &mut fetched);

        self.id = session_id;
        self.epoch = match session_id {
            NO_SESSION => INITIAL_EPOCH,
            // The epoch wraps around to 1, because 0 would open a new session.
            _ => self.epoch.checked_add(1).unwrap_or(1),
        };

        fetched
    }

    fn store_leader_offsets(&mut self, responses: &[FetchedPartition]) {
        for response in responses {
            let Some(partition) = self.partitions.get_mut(&response.partition) else {
                continue;
            };

            partition.leader_offsets = match response.error {
                ErrorCode::None => Some(LeaderOffsets {
                    high_watermark: response.high_watermark,
                    log_start_offset: response.log_start_offset,
                }),
                _ => None,
            };
        }
    }

    /// Adds an entry with the last known offsets for each partition of `fetch` that the response
    /// omits.
    ///
    /// The leader reports a high watermark or log start offset once, and omits the partition until
    /// something changes. The follower may have been unable to apply those offsets, for example
    /// because it had to truncate its log first. Without this entry, it would not receive them
    /// again while the partition is idle.
    fn add_omitted(&self, fetch: &Fetch, fetched: &mut Fetched) {
        let included: BTreeSet<_> = fetched
            .partitions
            .iter()
            .map(|response| response.partition)
            .collect();

        for position in &fetch.partitions {
            let partition = position.partition;
            if included.contains(&partition) {
                continue;
            }

            let leader_offsets = self
                .partitions
                .get(&partition)
                .and_then(|state| state.leader_offsets);
            if let Some(offsets) = leader_offsets {
                fetched.partitions.push(FetchedPartition {
                    partition,
                    error: ErrorCode::None,
                    high_watermark: offsets.high_watermark,
                    log_start_offset: offsets.log_start_offset,
                    diverging_epoch: None,
                    leader: None,
                    snapshot: None,
                    records: Bytes::new(),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use ottla_base::Uuid;

    use super::*;

    const TOPIC_ID: Uuid = Uuid::from_u128(7);

    fn id(partition: i32) -> TopicIdPartition {
        TopicIdPartition {
            topic_id: TOPIC_ID,
            partition,
        }
    }

    /// Builds a fetch request for these partitions and offsets.
    fn fetch(from: &[(i32, i64)]) -> Fetch {
        let partitions = from.iter().map(|(partition, offset)| PartitionToFetch {
            partition: id(*partition),
            current_leader_epoch: 1,
            offset: *offset,
            last_fetched_epoch: 1,
            log_start_offset: 0,
            max_bytes: 100,
            directory_id: Uuid::nil(),
            high_watermark: None,
        });
        Fetch {
            version_max: 17,
            cluster_id: None,
            replica_id: 2,
            replica_epoch: 5,
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes: 1000,
            partitions: partitions.collect(),
        }
    }

    /// Builds a response with these partitions and high watermarks.
    fn response(session_id: i32, news: &[(i32, i64)]) -> FetchResponse {
        let partitions = news.iter().map(|(partition, high_watermark)| {
            PartitionData::default()
                .with_partition_index(*partition)
                .with_high_watermark(*high_watermark)
        });
        let topic = FetchableTopicResponse::default()
            .with_topic_id(TOPIC_ID)
            .with_partitions(partitions.collect());
        FetchResponse::default()
            .with_session_id(session_id)
            .with_responses(vec![topic])
    }

    /// Returns the session id and epoch, the requested partitions, and the forgotten partitions.
    fn request_contents(request: &FetchRequest) -> ((i32, i32), Vec<i32>, Vec<i32>) {
        let named = request.topics.iter().flat_map(|topic| &topic.partitions);
        let forgotten = request.forgotten_topics_data.iter();
        (
            (request.session_id, request.session_epoch),
            named.map(|partition| partition.partition).collect(),
            forgotten
                .flat_map(|topic| topic.partitions.clone())
                .collect(),
        )
    }

    fn high_watermarks(fetched: &Fetched) -> Vec<(i32, i64)> {
        fetched
            .partitions
            .iter()
            .map(|response| (response.partition.partition, response.high_watermark))
            .collect()
    }

    /// Returns a session in which the leader knows three partitions.
    fn opened() -> Session {
        let mut session = Session::default();
        let all = fetch(&[(0, 10), (1, 20), (2, 30)]);
        assert_eq!(
            request_contents(&session.update(&all, &[])),
            ((0, 0), vec![0, 1, 2], vec![])
        );
        session.handle_response(&all, response(9, &[(0, 10), (1, 20), (2, 30)]));
        session
    }

    #[test]
    fn incremental_requests_contain_only_changes() {
        let mut session = opened();
        let moved = fetch(&[(0, 10), (1, 21)]);
        assert_eq!(
            request_contents(&session.update(&moved, &[])),
            ((9, 1), vec![1], vec![])
        );
        let fetched = session.handle_response(&moved, response(9, &[(1, 21)]));
        assert_eq!(high_watermarks(&fetched), [(1, 21), (0, 10)]);

        let none = fetch(&[]);
        assert_eq!(
            request_contents(&session.update(&none, &[id(0)])),
            ((9, 2), vec![], vec![0])
        );
        assert_eq!(
            high_watermarks(&session.handle_response(&none, response(9, &[]))),
            []
        );
        assert_eq!(
            request_contents(&session.update(&moved, &[])),
            ((9, 3), vec![0], vec![])
        );
    }

    #[test]
    fn without_a_session_requests_contain_all_partitions_with_the_busy_ones_last() {
        let mut session = opened();
        session.handle_response(&fetch(&[]), response(NO_SESSION, &[]));
        let request = session.update(&fetch(&[(0, 11)]), &[id(2)]);
        assert_eq!(request_contents(&request), ((0, 0), vec![1, 0], vec![]));
    }

    #[test]
    fn a_lost_session_is_opened_again_with_all_partitions() {
        let mut session = opened();
        let none = fetch(&[]);

        let lost = response(0, &[]).with_error_code(ErrorCode::FetchSessionIdNotFound.code());
        assert!(is_session_error(session.handle_response(&none, lost).error));
        assert_eq!(
            request_contents(&session.full_request(&none)),
            ((9, 0), vec![0, 1, 2], vec![])
        );

        session.handle_response(&none, response(4, &[]));
        assert_eq!(
            request_contents(&session.update(&none, &[])),
            ((4, 1), vec![], vec![])
        );
    }
}
