//! Consumer for share groups (KIP-932): the broker delivers ranges of records, and the consumer
//! acknowledges each record.
//!
//! The broker *acquires* the records of a ShareFetch response for this member: it locks them and
//! raises their delivery count. A dropped response would use up a delivery attempt for records that
//! the caller has never seen. Therefore, nothing here may be cancelled; [`ShareConsumer::poll`]
//! takes a time limit instead.
//!
//! The consumer has one *share session* with each leader. Acknowledgements are queued, and are sent
//! with the next ShareFetch request of the session, or with the request that closes the session.
//! Partitions are identified by their index, because the consumer reads only one topic.
//!
//! ```text
//! poll -> heartbeat, if one is due -> one ShareFetch per leader -> `ready` -> caller
//!                                              ^                                |
//!                                              +------- `acknowledged` <--------+
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::messages::fetch_response::PartitionData as FetchedData;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch as FinalAcknowledgement,
};
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic,
};
use kafka_protocol::messages::share_fetch_response::{AcquiredRecords, PartitionData};
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest, TopicName,
};
use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use tokio::time::{Instant, sleep};

use super::ConsumedRecord;
use super::fetch::FetchedRecords;
use crate::partitions::api_error;
use crate::{ApiError, Client, ClientError, Isolation, check, millis, text};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Longest heartbeat interval while the member waits for an assignment. Assignments only arrive in
/// heartbeat responses, so the broker's interval would delay the first records.
const UNASSIGNED_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Default limit for the size of a response.
const RESPONSE_BYTES_DEFAULT: i32 = 50 << 20;
/// Maximum number of records in a response.
const RECORDS_MAX: i32 = 500;
/// Member epochs that join and leave the group.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// Share session epochs that open and close a session.
const OPEN_SESSION: i32 = 0;
const CLOSE_SESSION: i32 = -1;

type PartitionIndex = i32;
type LeaderId = i32;

/// How a consumer acknowledges a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The offset has no record for a consumer, for example because it is a transaction marker.
    Gap = 0,
    Accept = 1,
    /// The broker delivers the record again.
    Release = 2,
    /// The broker does not deliver the record again.
    Reject = 3,
}

/// A record and how often it has been delivered, including this time.
#[derive(Clone, Debug)]
pub struct SharedRecord {
    pub record: ConsumedRecord,
    pub delivery_count: i16,
}

/// Share session with one leader.
#[derive(Default)]
struct Session {
    /// Share session epoch of the next request.
    epoch: i32,
    /// Indexes of the partitions in the last request.
    partitions: BTreeSet<i32>,
}

/// Consecutive offsets of a partition that are acknowledged in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AcknowledgedRange {
    first_offset: i64,
    last_offset: i64,
    how: Acknowledgement,
}

type RangesByPartition = BTreeMap<PartitionIndex, Vec<AcknowledgedRange>>;

impl AcknowledgedRange {
    /// Returns the part of this range that lies after `offset`, if there is one.
    fn after(self, offset: i64) -> Option<Self> {
        if self.last_offset <= offset {
            return None;
        }
        Some(Self {
            first_offset: self.first_offset.max(offset + 1),
            ..self
        })
    }

    /// Returns whether this range directly follows `previous`, with the same acknowledgement.
    fn continues(self, previous: Self) -> bool {
        self.how == previous.how && self.first_offset == previous.last_offset + 1
    }

    fn for_share_fetch(self) -> AcknowledgementBatch {
        AcknowledgementBatch::default()
            .with_first_offset(self.first_offset)
            .with_last_offset(self.last_offset)
            .with_acknowledge_types(vec![self.how as i8])
    }

    fn for_share_acknowledge(self) -> FinalAcknowledgement {
        FinalAcknowledgement::default()
            .with_first_offset(self.first_offset)
            .with_last_offset(self.last_offset)
            .with_acknowledge_types(vec![self.how as i8])
    }
}

/// Member of a share group that reads one topic. It has no background task: [`Self::poll`] also
/// sends the heartbeats.
pub struct ShareConsumer {
    client: Arc<Client>,
    group: String,
    topic: String,
    topic_id: Uuid,
    /// Maximum size of a response.
    response_bytes: i32,

    member_id: String,
    member_epoch: i32,
    /// Time of the next heartbeat.
    heartbeat_at: Instant,
    /// Indexes of the assigned partitions.
    assigned: Vec<PartitionIndex>,

    /// Leader of each assigned partition that has one.
    leaders: BTreeMap<PartitionIndex, LeaderId>,
    /// Share session with each leader.
    sessions: BTreeMap<LeaderId, Session>,
    /// Acquired records that the caller has not received yet.
    ready: VecDeque<SharedRecord>,

    /// Acknowledgements of each partition that have not been sent yet.
    acknowledged: RangesByPartition,
    /// First error of each partition since the last call of [`Self::take_acknowledgement_errors`].
    acknowledgement_errors: BTreeMap<PartitionIndex, ApiError>,
}

impl ShareConsumer {
    pub fn new(client: Arc<Client>, group: &str, topic: &str) -> Self {
        Self {
            client,
            group: group.to_owned(),
            topic: topic.to_owned(),
            topic_id: Uuid::nil(),
            response_bytes: RESPONSE_BYTES_DEFAULT,
            member_id: uuid_to_string(ottla_base::ids::random_id()),
            member_epoch: JOIN,
            heartbeat_at: Instant::now(),
            assigned: Vec::new(),
            leaders: BTreeMap::new(),
            sessions: BTreeMap::new(),
            ready: VecDeque::new(),
            acknowledged: BTreeMap::new(),
            acknowledgement_errors: BTreeMap::new(),
        }
    }

    /// Limits the size of responses. The default is 50 MiB.
    pub fn limit_response(&mut self, bytes: i32) {
        self.response_bytes = bytes;
    }

    /// Returns the next record, or `None` if the broker has none within `wait`. This method is not
    /// cancel safe.
    pub async fn poll(&mut self, wait: Duration) -> Result<Option<SharedRecord>, ClientError> {
        if let Some(record) = self.ready.pop_front() {
            return Ok(Some(record));
        }

        match self.heartbeat_and_fetch(wait).await {
            Ok(()) => {}
            Err(error) if error.is_temporary() => {
                tracing::debug!(%error, "fetch failed");
                // The next poll starts with a heartbeat, and so looks up the leaders again.
                self.heartbeat_at = Instant::now();
                sleep(RETRY_BACKOFF).await;
            }
            Err(error) => return Err(error),
        }
        Ok(self.ready.pop_front())
    }

    /// Updates the assignment and its leaders if a heartbeat is due, and then fetches records.
    async fn heartbeat_and_fetch(&mut self, wait: Duration) -> Result<(), ClientError> {
        if self.heartbeat_at <= Instant::now() {
            self.send_heartbeat().await?;
            self.find_leaders().await?;
        }
        self.fetch(wait).await
    }

    /// Returns whether [`Self::poll`] returns a record without waiting.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Queues an acknowledgement, which is sent with the next request.
    pub fn acknowledge(&mut self, record: &SharedRecord, how: Acknowledgement) {
        let ConsumedRecord {
            partition, record, ..
        } = &record.record;
        self.acknowledge_range(partition.partition, record.offset, record.offset, how);
    }

    /// Drops the acknowledgements since the last request, so that the broker delivers these records
    /// again.
    pub fn discard_acknowledgements(&mut self) {
        self.acknowledged.clear();
    }

    fn acknowledge_range(
        &mut self,
        partition: PartitionIndex,
        first_offset: i64,
        last_offset: i64,
        how: Acknowledgement,
    ) {
        let range = AcknowledgedRange {
            first_offset,
            last_offset,
            how,
        };
        self.acknowledged.entry(partition).or_default().push(range);
    }

    /// Returns the partitions whose acknowledgements have failed since the last call, for example
    /// because the acquisition lock had expired. The broker may deliver their records again.
    pub fn take_acknowledgement_errors(&mut self) -> BTreeMap<i32, ApiError> {
        std::mem::take(&mut self.acknowledgement_errors)
    }

    fn fail_acknowledgements(&mut self, partition: PartitionIndex, error: ApiError) {
        self.acknowledgement_errors
            .entry(partition)
            .or_insert(error);
    }

    /// Sends the last acknowledgements and leaves the group. Records without an acknowledgement are
    /// released. Also fails if there are errors that [`Self::take_acknowledgement_errors`] has not
    /// returned yet.
    pub async fn close(mut self) -> Result<(), ClientError> {
        // Each step runs even if an earlier one has failed. `result` keeps the first error.
        let mut result = Ok(());
        for leader in std::mem::take(&mut self.sessions).into_keys() {
            let closed = self.close_session(leader).await;
            result = result.and(closed);
        }

        // The remaining acknowledgements have no session in which they could be sent.
        if !self.acknowledged.is_empty() {
            let error = ApiError::new(ErrorCode::ShareSessionNotFound, None);
            result = result.and(Err(error.into()));
        }

        self.member_epoch = LEAVE;
        let left = self.send_heartbeat().await;
        result.and(left)?;

        match self.acknowledgement_errors.pop_first() {
            Some((_, error)) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Closes the share session with a leader, and sends the pending acknowledgements for it.
    async fn close_session(&mut self, leader: LeaderId) -> Result<(), ClientError> {
        let mut partitions = Vec::new();
        for (index, ranges) in self.take_acknowledged(leader) {
            let batches = ranges
                .into_iter()
                .map(AcknowledgedRange::for_share_acknowledge);
            let partition = AcknowledgePartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(batches.collect());
            partitions.push(partition);
        }

        let topic = AcknowledgeTopic::default().with_topic_id(self.topic_id);
        let topics = if partitions.is_empty() {
            Vec::new()
        } else {
            vec![topic.with_partitions(partitions)]
        };
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(&*self.group))))
            .with_member_id(Some(text(&*self.member_id)))
            .with_share_session_epoch(CLOSE_SESSION)
            .with_topics(topics);

        let response = self.client.broker(leader, &request).await?;
        check(response.error_code, response.error_message.as_ref())?;
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        for data in partitions {
            check(data.error_code, data.error_message.as_ref())?;
        }
        Ok(())
    }

    /// Sends a heartbeat, which joins or leaves the group if the member epoch says so, and stores
    /// the assignment.
    async fn send_heartbeat(&mut self) -> Result<(), ClientError> {
        let mut request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&*self.group)))
            .with_member_id(text(&*self.member_id))
            .with_member_epoch(self.member_epoch);
        if self.member_epoch == JOIN {
            request.subscribed_topic_names = Some(vec![TopicName(text(&*self.topic))]);
        }

        let response = self.client.group_coordinator(&self.group, &request).await?;
        if let Err(error) = check(response.error_code, response.error_message.as_ref()) {
            let is_fenced = matches!(
                error.code,
                ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch
            );
            if !is_fenced {
                return Err(error.into());
            }

            // The next heartbeat joins the group again.
            self.member_epoch = JOIN;
            self.assigned.clear();
            return Ok(());
        }
        self.member_epoch = response.member_epoch;

        let mut interval =
            Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        let is_waiting_for_assignment = self.assigned.is_empty() && response.assignment.is_none();
        if is_waiting_for_assignment {
            interval = interval.min(UNASSIGNED_HEARTBEAT_INTERVAL);
        }
        self.heartbeat_at = Instant::now() + interval;

        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            self.assigned = topics.flat_map(|topic| topic.partitions).collect();
        }
        Ok(())
    }

    /// Looks up the leaders of the assigned partitions. Heartbeat responses do not report leader
    /// changes.
    async fn find_leaders(&mut self) -> Result<(), ClientError> {
        let mut new_leaders = BTreeMap::new();
        if !self.assigned.is_empty() {
            let topic = self.client.topic(&self.topic).await?;
            self.topic_id = topic.id;
            new_leaders = topic
                .partitions
                .iter()
                .filter(|partition| self.assigned.contains(&partition.index))
                .filter_map(|partition| Some((partition.index, partition.leader?)))
                .collect();
        }

        // Acknowledgements must go to the leader that has delivered the records. If a partition was
        // revoked or has a new leader, the next ShareFetch request to the old leader would omit the
        // partition. Closing the session sends the pending acknowledgements now.
        for (index, leader) in self.leaders.clone() {
            let has_moved = new_leaders.get(&index) != Some(&leader);
            if has_moved && self.acknowledged.contains_key(&index) {
                self.close_session_early(leader).await;
            }
        }

        self.leaders = new_leaders;
        // Forget the sessions with brokers that no longer lead an assigned partition.
        let leaders: BTreeSet<i32> = self.leaders.values().copied().collect();
        self.sessions.retain(|leader, _| leaders.contains(leader));
        Ok(())
    }

    /// Closes a share session while the consumer keeps running. A failure is recorded for each
    /// partition whose acknowledgements the request carried.
    async fn close_session_early(&mut self, leader: LeaderId) {
        self.sessions.remove(&leader);

        let sent: Vec<i32> = self
            .acknowledged
            .keys()
            .copied()
            .filter(|index| self.is_led_by(*index, leader))
            .collect();
        if let Err(error) = self.close_session(leader).await {
            for index in sent {
                self.fail_acknowledgements(index, api_error(&error));
            }
        }
    }

    fn is_led_by(&self, partition: PartitionIndex, leader: LeaderId) -> bool {
        self.leaders.get(&partition) == Some(&leader)
    }

    /// Removes the pending acknowledgements for one leader, and returns them in the order of their
    /// offsets.
    fn take_acknowledged(&mut self, leader: LeaderId) -> RangesByPartition {
        let (mut taken, remaining): (BTreeMap<_, _>, _) = std::mem::take(&mut self.acknowledged)
            .into_iter()
            .partition(|(index, _)| self.is_led_by(*index, leader));
        self.acknowledged = remaining;

        for ranges in taken.values_mut() {
            sort_and_merge(ranges);
        }
        taken
    }

    /// Sends a request to each leader, and waits for all responses.
    async fn fetch(&mut self, wait: Duration) -> Result<(), ClientError> {
        let leaders: BTreeSet<i32> = self.leaders.values().copied().collect();
        // There is nothing to fetch yet. The pause keeps a caller that polls in a loop from
        // spinning.
        if leaders.is_empty() {
            sleep(wait.min(RETRY_BACKOFF)).await;
            return Ok(());
        }

        let mut requests = Vec::with_capacity(leaders.len());
        for leader in leaders {
            requests.push((leader, self.prepare_fetch(leader, wait)));
        }

        // A leader may hold the request for `wait`, which must not count as a timeout.
        let limit = self.client.settings().request_timeout + wait;
        let mut calls = Vec::new();
        for (leader, request) in &requests {
            calls.push(self.client.broker_within(*leader, request, limit));
        }
        let responses = join_all(calls).await;

        // Process all responses even if one has an error, because the brokers have already acquired
        // their records.
        let mut result = Ok(());
        for ((leader, request), response) in requests.iter().zip(responses) {
            let checked = response.and_then(|response| {
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            });
            let outcome = match checked {
                Ok(response) => self.accept(*leader, response),
                Err(error) => self.fetch_failed(*leader, request, error),
            };
            result = result.and(outcome);
        }
        result
    }

    /// Drops the share session after a failed request, so that the next request opens a new one.
    /// Returns the error unless a new session resolves it.
    fn fetch_failed(
        &mut self,
        leader: LeaderId,
        request: &ShareFetchRequest,
        error: ClientError,
    ) -> Result<(), ClientError> {
        self.sessions.remove(&leader);

        // `prepare_fetch` has removed these acknowledgements from the queue, and a new session
        // cannot send them again.
        for partition in request.topics.iter().flat_map(|topic| &topic.partitions) {
            if !partition.acknowledgement_batches.is_empty() {
                self.fail_acknowledgements(partition.partition_index, api_error(&error));
            }
        }

        match error.code() {
            Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch) => Ok(()),
            _ => Err(error),
        }
    }

    /// Builds the next request for a leader. Moves the pending acknowledgements into it, and
    /// updates the partitions of the share session.
    fn prepare_fetch(&mut self, leader: LeaderId, wait: Duration) -> ShareFetchRequest {
        let mut acknowledged = self.take_sendable_acknowledgements(leader);
        let indexes = self.partitions_led_by(leader);

        let session = self.sessions.entry(leader).or_default();
        let epoch = session.epoch;
        // The broker keeps a partition in the session until a request lists it as forgotten.
        let forgotten: Vec<i32> = session.partitions.difference(&indexes).copied().collect();
        session.partitions.clone_from(&indexes);

        let partitions = indexes.iter().map(|index| {
            let ranges = acknowledged.remove(index).unwrap_or_default();
            let batches = ranges.into_iter().map(AcknowledgedRange::for_share_fetch);
            FetchPartition::default()
                .with_partition_index(*index)
                .with_acknowledgement_batches(batches.collect())
        });
        let topic = FetchTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(partitions.collect());

        let mut forgotten_topics = Vec::new();
        if !forgotten.is_empty() {
            let topic = ForgottenTopic::default()
                .with_topic_id(self.topic_id)
                .with_partitions(forgotten);
            forgotten_topics.push(topic);
        }

        ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(&*self.group))))
            .with_member_id(Some(text(&*self.member_id)))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(millis(wait))
            .with_min_bytes(1)
            .with_max_bytes(self.response_bytes)
            .with_max_records(RECORDS_MAX)
            .with_batch_size(RECORDS_MAX)
            .with_topics(vec![topic])
            .with_forgotten_topics_data(forgotten_topics)
    }

    /// Removes the pending acknowledgements for the next request to a leader. If that request opens
    /// a session, they fail instead: a new session cannot acknowledge records of an earlier one.
    fn take_sendable_acknowledgements(&mut self, leader: LeaderId) -> RangesByPartition {
        let acknowledged = self.take_acknowledged(leader);
        let session = self.sessions.get(&leader);
        if session.is_some_and(|session| session.epoch != OPEN_SESSION) {
            return acknowledged;
        }

        for index in acknowledged.into_keys() {
            let error = ApiError::new(ErrorCode::ShareSessionNotFound, None);
            self.fail_acknowledgements(index, error);
        }
        RangesByPartition::new()
    }

    fn partitions_led_by(&self, leader: LeaderId) -> BTreeSet<PartitionIndex> {
        self.leaders
            .iter()
            .filter(|(_, partition_leader)| **partition_leader == leader)
            .map(|(index, _)| *index)
            .collect()
    }

    /// Queues the records of all partitions in a response. Returns the first error of a partition.
    fn accept(
        &mut self,
        leader: LeaderId,
        response: ShareFetchResponse,
    ) -> Result<(), ClientError> {
        self.sessions.entry(leader).or_default().epoch += 1;

        let mut result = Ok(());
        for topic in response.responses {
            for data in topic.partitions {
                let accepted = self.accept_partition(leader, data);
                result = result.and(accepted);
            }
        }
        result
    }

    /// Applies the response for one partition: the result of its acknowledgements, and its records.
    fn accept_partition(
        &mut self,
        leader: LeaderId,
        data: PartitionData,
    ) -> Result<(), ClientError> {
        let index = data.partition_index;
        let acknowledge_result = check(
            data.acknowledge_error_code,
            data.acknowledge_error_message.as_ref(),
        );
        if let Err(error) = acknowledge_result {
            self.fail_acknowledgements(index, error);
        }
        check(data.error_code, data.error_message.as_ref())?;

        // No record was acquired for this member, so there is nothing to deliver or acknowledge.
        let Some(first_range) = data.acquired_records.first() else {
            return Ok(());
        };
        let partition = TopicPartition::new(&*self.topic, index);
        let batches = FetchedData::default().with_records(data.records);
        // The acquired ranges decide which records are delivered, so the reader needs neither a
        // stop offset nor a list of aborted transactions.
        let stop = None;
        let fetched = FetchedRecords::new(
            leader,
            partition,
            first_range.first_offset,
            stop,
            Isolation::ReadUncommitted,
            batches,
        );
        self.queue_acquired(fetched, &data.acquired_records)
    }

    /// Queues the records within the acquired ranges. Acquired offsets without a record, such
    /// as transaction markers, are acknowledged as gaps.
    ///
    /// For example, with the range 5..=8 and records at 4, 5 and 7, the record 4 is skipped, 5 and
    /// 7 are queued, and the offsets 6 and 8 are gaps.
    fn queue_acquired(
        &mut self,
        mut fetched: FetchedRecords,
        ranges: &[AcquiredRecords],
    ) -> Result<(), ClientError> {
        // The ranges and the records are both sorted by offset, so one pass over them suffices. The
        // record that ends one range is the first candidate for the next range.
        let mut next_record = fetched.read_record()?;
        for range in ranges {
            next_record = self.queue_range(range, next_record, &mut fetched)?;
        }
        Ok(())
    }

    /// Queues the records of one acquired range. Starts with `next_record`, and reads the further
    /// records from `fetched`. Returns the first record after the range, if there is one.
    fn queue_range(
        &mut self,
        range: &AcquiredRecords,
        mut next_record: Option<ConsumedRecord>,
        fetched: &mut FetchedRecords,
    ) -> Result<Option<ConsumedRecord>, ClientError> {
        let index = fetched.partition.partition;
        // First offset of the range that is neither queued nor acknowledged as a gap.
        let mut expected_offset = range.first_offset;

        let record_after_range = loop {
            let Some(consumed) = next_record else {
                break None;
            };
            let offset = consumed.record.offset;
            if offset > range.last_offset {
                break Some(consumed);
            }

            // The broker returns whole batches, which can begin before the range.
            if offset >= expected_offset {
                self.acknowledge_gap(index, expected_offset, offset - 1);
                self.ready.push_back(SharedRecord {
                    record: consumed,
                    delivery_count: range.delivery_count,
                });
                expected_offset = offset + 1;
            }
            next_record = fetched.read_record()?;
        };

        self.acknowledge_gap(index, expected_offset, range.last_offset);
        Ok(record_after_range)
    }

    /// Acknowledges offsets that have no record. Does nothing for an empty range.
    fn acknowledge_gap(&mut self, partition: PartitionIndex, first_offset: i64, last_offset: i64) {
        if first_offset <= last_offset {
            self.acknowledge_range(partition, first_offset, last_offset, Acknowledgement::Gap);
        }
    }
}

/// Sorts ranges by offset, as brokers require, and merges those that touch or overlap. If a record
/// was acknowledged twice, the first acknowledgement applies.
///
/// For example, Accept 1..=3, Accept 4..=5 and Release 5..=6 become Accept 1..=5 and Release 6..=6.
fn sort_and_merge(ranges: &mut Vec<AcknowledgedRange>) {
    ranges.sort_by_key(|range| range.first_offset);

    // The ranges are merged in place: `ranges[..=last_kept]` holds the result so far.
    let mut last_kept = 0;
    for position in 1..ranges.len() {
        let previous = ranges[last_kept];
        let Some(range) = ranges[position].after(previous.last_offset) else {
            continue;
        };

        if range.continues(previous) {
            ranges[last_kept].last_offset = range.last_offset;
        } else {
            last_kept += 1;
            ranges[last_kept] = range;
        }
    }
    ranges.truncate(last_kept + 1);
}

#[cfg(test)]
mod tests {
    use ottla_config::ClientConfig;

    use super::Acknowledgement::{Accept, Gap, Reject};
    use super::*;
    use crate::ClientSettings;

    fn consumer() -> ShareConsumer {
        let settings =
            ClientSettings::new("localhost:1", &ClientConfig::default()).expect("settings");
        ShareConsumer::new(Arc::new(Client::new(settings)), "g", "t")
    }

    #[test]
    fn acknowledgements_are_sorted_by_offset() {
        let mut consumer = consumer();
        consumer.leaders.insert(0, 1);
        for (offset, how) in [(2, Gap), (3, Accept), (1, Accept), (0, Accept), (3, Reject)] {
            consumer.acknowledge_range(0, offset, offset, how);
        }

        let range = |first_offset, last_offset, how| AcknowledgedRange {
            first_offset,
            last_offset,
            how,
        };
        assert_eq!(
            consumer.take_acknowledged(1)[&0],
            [range(0, 1, Accept), range(2, 2, Gap), range(3, 3, Accept)]
        );
    }

    #[test]
    fn acknowledgement_errors_reach_the_caller() {
        let mut consumer = consumer();
        let data = PartitionData::default()
            .with_acknowledge_error_code(ErrorCode::InvalidRecordState.code());

        consumer
            .accept_partition(1, data)
            .expect("the fetch has succeeded");

        assert_eq!(
            consumer.take_acknowledgement_errors()[&0].code,
            ErrorCode::InvalidRecordState
        );
    }
}
