//! Consumer for share groups (KIP-932): the broker delivers ranges of records, and the consumer
//! acknowledges each record.
//!
//! A response to ShareFetch must not be lost, because the broker counts the delivery of its
//! records. Therefore, nothing here may be cancelled; [`ShareConsumer::poll`] takes a time limit
//! instead.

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
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest, TopicName,
};
use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use tokio::time::{Instant, sleep};

use super::ConsumedRecord;
use super::fetch::FetchedRecords;
use crate::partitions::api_error;
use crate::{ApiError, Client, ClientError, Isolation, check, millis, text};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of records in a response.
const RECORDS_MAX: i32 = 500;
/// Member epochs that join and leave the group. As share session epochs, they open and close the
/// session.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

/// How a consumer acknowledges a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The offset has no record.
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
    epoch: i32,
    partitions: BTreeSet<i32>,
}

/// Pending acknowledgements of a partition, as (first offset, last offset, type).
type Acknowledged = Vec<(i64, i64, Acknowledgement)>;

pub struct ShareConsumer {
    client: Arc<Client>,
    group: String,
    topic: String,
    topic_id: Uuid,
    member_id: String,
    member_epoch: i32,
    heartbeat_at: Instant,
    assigned: Vec<i32>,
    /// Leader id of each assigned partition.
    partitions: BTreeMap<i32, i32>,
    /// Share session with each leader.
    sessions: BTreeMap<i32, Session>,
    acknowledged: BTreeMap<i32, Acknowledged>,
    /// First error of each partition since the last call of [`Self::take_acknowledgement_errors`].
    acknowledgement_errors: BTreeMap<i32, ApiError>,
    ready: VecDeque<SharedRecord>,
    /// Maximum size of a response.
    response_bytes: i32,
}

impl ShareConsumer {
    pub fn new(client: Arc<Client>, group: &str, topic: &str) -> Self {
        Self {
            client,
            group: group.to_owned(),
            topic: topic.to_owned(),
            topic_id: Uuid::nil(),
            member_id: uuid_to_string(ottla_base::ids::random_id()),
            member_epoch: JOIN,
            heartbeat_at: Instant::now(),
            assigned: Vec::new(),
            partitions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            acknowledgement_errors: BTreeMap::new(),
            ready: VecDeque::new(),
            response_bytes: 50 << 20,
        }
    }

    /// Limits the size of responses. The default is 50 MiB.
    pub fn limit_response(&mut self, bytes: i32) {
        self.response_bytes = bytes;
    }

    /// Returns the next record, or `None` if the broker has none within `wait`. This method is not
    /// cancel safe.
    pub async fn poll(&mut self, wait: Duration) -> Result<Option<SharedRecord>, ClientError> {
        if self.ready.is_empty() {
            let polled = async {
                if self.heartbeat_at <= Instant::now() {
                    self.send_heartbeat().await?;
                    self.find_leaders().await?;
                }
                self.fetch(wait).await
            };
            match polled.await {
                Err(error) if error.is_temporary() => {
                    tracing::debug!(%error, "fetch failed");
                    self.heartbeat_at = Instant::now();
                    sleep(RETRY_BACKOFF).await;
                }
                polled => polled?,
            }
        }
        Ok(self.ready.pop_front())
    }

    /// Returns whether [`Self::poll`] returns a record without waiting.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Queues an acknowledgement, which is sent with the next request.
    pub fn acknowledge(&mut self, record: &SharedRecord, how: Acknowledgement) {
        let (partition, offset) = (
            record.record.partition.partition,
            record.record.record.offset,
        );
        self.add(partition, offset, offset, how);
    }

    /// Drops the acknowledgements since the last request, so that the broker delivers these records
    /// again.
    pub fn discard_acknowledgements(&mut self) {
        self.acknowledged.clear();
    }

    fn add(&mut self, partition: i32, first: i64, last: i64, how: Acknowledgement) {
        self.acknowledged
            .entry(partition)
            .or_default()
            .push((first, last, how));
    }

    /// Returns the partitions whose acknowledgements have failed since the last call, for example
    /// because the acquisition lock had expired. The broker may deliver their records again.
    pub fn take_acknowledgement_errors(&mut self) -> BTreeMap<i32, ApiError> {
        std::mem::take(&mut self.acknowledgement_errors)
    }

    fn fail_acknowledgements(&mut self, partition: i32, error: ApiError) {
        self.acknowledgement_errors
            .entry(partition)
            .or_insert(error);
    }

    /// Sends the last acknowledgements and leaves the group. Records without an acknowledgement are
    /// released. Also fails if there are errors that [`Self::take_acknowledgement_errors`] has not
    /// returned yet.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let mut result = Ok(());
        for leader in std::mem::take(&mut self.sessions).into_keys() {
            result = result.and(self.close_session(leader).await);
        }
        if !self.acknowledged.is_empty() {
            result = result.and(Err(
                ApiError::new(ErrorCode::ShareSessionNotFound, None).into()
            ));
        }
        self.member_epoch = LEAVE;
        result.and(self.send_heartbeat().await)?;
        let failed = self.acknowledgement_errors.pop_first();
        failed.map_or(Ok(()), |(_, error)| Err(error.into()))
    }

    async fn close_session(&mut self, leader: i32) -> Result<(), ClientError> {
        let acknowledged = self.take_acknowledged(leader).into_iter();
        let partitions = acknowledged.map(|(index, batches)| {
            let batches = batches.into_iter().map(|(first, last, how)| {
                FinalAcknowledgement::default()
                    .with_first_offset(first)
                    .with_last_offset(last)
                    .with_acknowledge_types(vec![how as i8])
            });
            AcknowledgePartition::default()
                .with_partition_index(index)
                .with_acknowledgement_batches(batches.collect())
        });
        let partitions: Vec<_> = partitions.collect();
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic_id);
        let topics = if partitions.is_empty() {
            Vec::new()
        } else {
            vec![topic.with_partitions(partitions)]
        };
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(&*self.group))))
            .with_member_id(Some(text(&*self.member_id)))
            .with_share_session_epoch(LEAVE)
            .with_topics(topics);
        let response = self.client.broker(leader, &request).await?;
        check(response.error_code, response.error_message.as_ref())?;
        for data in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            check(data.error_code, data.error_message.as_ref())?;
        }
        Ok(())
    }

    async fn send_heartbeat(&mut self) -> Result<(), ClientError> {
        let names = vec![TopicName(text(&*self.topic))];
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&*self.group)))
            .with_member_id(text(&*self.member_id))
            .with_member_epoch(self.member_epoch)
            .with_subscribed_topic_names(Some(names).filter(|_| self.member_epoch == JOIN));
        let response = self.client.group_coordinator(&self.group, &request).await?;
        match check(response.error_code, response.error_message.as_ref()) {
            Err(error)
                if [ErrorCode::UnknownMemberId, ErrorCode::FencedMemberEpoch]
                    .contains(&error.code) =>
            {
                self.member_epoch = JOIN;
                self.assigned.clear();
                return Ok(());
            }
            checked => checked?,
        }
        self.member_epoch = response.member_epoch;
        let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        // Send heartbeats more often while waiting for the first assignment.
        let is_waiting = self.assigned.is_empty() && response.assignment.is_none();
        self.heartbeat_at = Instant::now()
            + if is_waiting {
                interval.min(RETRY_BACKOFF * 5)
            } else {
                interval
            };
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            self.assigned = topics.flat_map(|topic| topic.partitions).collect();
        }
        Ok(())
    }

    /// Looks up the leaders of the assigned partitions. Heartbeat responses do not report leader
    /// changes.
    async fn find_leaders(&mut self) -> Result<(), ClientError> {
        let mut current = BTreeMap::new();
        if !self.assigned.is_empty() {
            let topic = self.client.topic(&self.topic).await?;
            self.topic_id = topic.id;
            let partitions = topic.partitions.iter();
            let assigned = partitions.filter(|partition| self.assigned.contains(&partition.index));
            current = assigned
                .filter_map(|partition| Some((partition.index, partition.leader?)))
                .collect();
        }
        // No later request can carry the acknowledgements of a partition that was revoked or has
        // another leader.
        for (index, leader) in self.partitions.clone() {
            if current.get(&index) != Some(&leader) && self.acknowledged.contains_key(&index) {
                self.sessions.remove(&leader);
                let sent = self
                    .acknowledged
                    .keys()
                    .filter(|index| self.partitions.get(index) == Some(&leader));
                let sent: Vec<i32> = sent.copied().collect();
                if let Err(error) = self.close_session(leader).await {
                    for index in sent {
                        self.fail_acknowledgements(index, api_error(&error));
                    }
                }
            }
        }
        self.partitions = current;
        let leaders: BTreeSet<i32> = self.partitions.values().copied().collect();
        self.sessions.retain(|leader, _| leaders.contains(leader));
        Ok(())
    }

    fn take_acknowledged(&mut self, leader: i32) -> BTreeMap<i32, Acknowledged> {
        let is_led = |partition: &i32| self.partitions.get(partition) == Some(&leader);
        let (mut taken, left): (BTreeMap<i32, Acknowledged>, _) =
            std::mem::take(&mut self.acknowledged)
                .into_iter()
                .partition(|(partition, _)| is_led(partition));
        self.acknowledged = left;
        taken.values_mut().for_each(sort_and_merge);
        taken
    }

    /// Sends a request to each leader, and waits for all responses.
    async fn fetch(&mut self, wait: Duration) -> Result<(), ClientError> {
        let leaders: BTreeSet<i32> = self.partitions.values().copied().collect();
        if leaders.is_empty() {
            sleep(wait.min(RETRY_BACKOFF)).await;
            return Ok(());
        }
        let requests: Vec<_> = leaders
            .into_iter()
            .map(|leader| (leader, self.request(leader, wait)))
            .collect();
        let limit = self.client.settings().request_timeout + wait;
        let client = self.client.clone();
        let mut calls = Vec::new();
        for (leader, request) in &requests {
            calls.push(client.broker_within(*leader, request, limit));
        }
        let responses = join_all(calls).await;
        // Process all responses even if one has an error, because the brokers have already acquired
        // their records.
        let mut result = Ok(());
        for (&(leader, ref request), response) in requests.iter().zip(responses) {
            let checked = response.and_then(|response| {
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            });
            match checked {
                Ok(response) => {
                    self.sessions.entry(leader).or_default().epoch += 1;
                    for data in response
                        .responses
                        .into_iter()
                        .flat_map(|topic| topic.partitions)
                    {
                        result = result.and(self.accept_partition(leader, data));
                    }
                }
                // Drop the share session, so that the next request opens a new one.
                Err(error) => {
                    self.sessions.remove(&leader);
                    let sent = request.topics.iter().flat_map(|topic| &topic.partitions);
                    for partition in
                        sent.filter(|partition| !partition.acknowledgement_batches.is_empty())
                    {
                        self.fail_acknowledgements(partition.partition_index, api_error(&error));
                    }
                    let is_session = matches!(
                        error.code(),
                        Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch)
                    );
                    if !is_session {
                        result = result.and(Err(error));
                    }
                }
            }
        }
        result
    }

    fn request(&mut self, leader: i32, wait: Duration) -> ShareFetchRequest {
        let mut acknowledged = self.take_acknowledged(leader);
        let led = self.partitions.iter().filter(|(_, of)| **of == leader);
        let led: BTreeSet<i32> = led.map(|(index, _)| *index).collect();
        let session = self.sessions.entry(leader).or_default();
        let epoch = session.epoch;
        let forgotten: Vec<i32> = session.partitions.difference(&led).copied().collect();
        session.partitions.clone_from(&led);
        // A new session cannot acknowledge records of an earlier one.
        if epoch == JOIN {
            for index in std::mem::take(&mut acknowledged).into_keys() {
                self.fail_acknowledgements(
                    index,
                    ApiError::new(ErrorCode::ShareSessionNotFound, None),
                );
            }
        }
        let partitions = led.iter().map(|index| {
            let batches = acknowledged.remove(index).unwrap_or_default();
            let batches = batches.into_iter().map(|(first, last, how)| {
                AcknowledgementBatch::default()
                    .with_first_offset(first)
                    .with_last_offset(last)
                    .with_acknowledge_types(vec![how as i8])
            });
            FetchPartition::default()
                .with_partition_index(*index)
                .with_acknowledgement_batches(batches.collect())
        });
        let topic = FetchTopic::default().with_topic_id(self.topic_id);
        let forgotten = Some(forgotten).filter(|partitions| !partitions.is_empty());
        let forgotten = forgotten.map(|partitions| {
            ForgottenTopic::default()
                .with_topic_id(self.topic_id)
                .with_partitions(partitions)
        });
        ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(&*self.group))))
            .with_member_id(Some(text(&*self.member_id)))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(millis(wait))
            .with_min_bytes(1)
            .with_max_bytes(self.response_bytes)
            .with_max_records(RECORDS_MAX)
            .with_batch_size(RECORDS_MAX)
            .with_topics(vec![topic.with_partitions(partitions.collect())])
            .with_forgotten_topics_data(forgotten.into_iter().collect())
    }

    /// Queues the acquired records of a partition; the batches may also contain records that were
    /// not acquired. Acquired offsets without a record, such as transaction markers, are
    /// acknowledged as gaps.
    fn accept_partition(&mut self, leader: i32, data: PartitionData) -> Result<(), ClientError> {
        if let Err(error) = check(
            data.acknowledge_error_code,
            data.acknowledge_error_message.as_ref(),
        ) {
            self.fail_acknowledgements(data.partition_index, error);
        }
        check(data.error_code, data.error_message.as_ref())?;
        let (index, acquired) = (data.partition_index, data.acquired_records);
        let Some(first) = acquired.first().map(|range| range.first_offset) else {
            return Ok(());
        };
        let partition = TopicPartition::new(&*self.topic, index);
        let batches = FetchedData::default().with_records(data.records);
        let mut fetched = FetchedRecords::new(
            leader,
            partition.clone(),
            first,
            None,
            Isolation::ReadUncommitted,
            batches,
        );
        let mut next_record = || {
            fetched
                .next_record()
                .map_err(|source| fetched.invalid(source))
        };
        let mut next = next_record()?;
        for range in acquired {
            let mut expected = range.first_offset;
            while let Some((record, batch)) =
                next.take_if(|(record, _)| record.offset <= range.last_offset)
            {
                if record.offset >= expected {
                    self.add_gap(index, expected, record.offset - 1);
                    expected = record.offset + 1;
                    let partition = partition.clone();
                    self.ready.push_back(SharedRecord {
                        record: ConsumedRecord {
                            partition,
                            record,
                            batch,
                        },
                        delivery_count: range.delivery_count,
                    });
                }
                next = next_record()?;
            }
            self.add_gap(index, expected, range.last_offset);
        }
        Ok(())
    }

    fn add_gap(&mut self, partition: i32, first: i64, last: i64) {
        if first <= last {
            self.add(partition, first, last, Acknowledgement::Gap);
        }
    }
}

/// Sorts ranges by offset, as brokers require, and merges those that touch or overlap. If a record
/// was acknowledged twice, the first acknowledgement applies.
fn sort_and_merge(ranges: &mut Acknowledged) {
    ranges.sort_by_key(|(first, _, _)| *first);
    ranges.dedup_by(|(first, last, how), (_, end, previous)| {
        *first = (*first).max(*end + 1);
        if how == previous && *first == *end + 1 {
            *end = (*end).max(*last);
        }
        *last <= *end
    });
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
        consumer.partitions.insert(0, 1);
        for (offset, how) in [(2, Gap), (3, Accept), (1, Accept), (0, Accept), (3, Reject)] {
            consumer.add(0, offset, offset, how);
        }
        assert_eq!(
            consumer.take_acknowledged(1)[&0],
            [(0, 1, Accept), (2, 2, Gap), (3, 3, Accept)]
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
