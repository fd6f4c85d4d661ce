//! Reads partitions and their end offsets as a consumer does, and records the results in the
//! history.
//!
//! The history is the list of operations that the judge checks after the run. Its times are ticks
//! of a logical clock. The link sends and retries the requests. Some runs damage segments for a
//! while, and then expect corrupt batches. The final deadline is the time by which the whole run
//! must have ended.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, TopicName,
};
use tokio::time::{Instant, sleep};

use crate::history::{Action, Isolation, Outcome, Partition, Poll};

use super::link::{Link, Resend, UNKNOWN_SERVER_ERROR, is_temporary};
use super::records::{self, Fetched};
use super::routes::Destination;
use super::shared::Shared;

const FETCH_VERSION: i16 = 12;
const LIST_OFFSETS_VERSION: i16 = 7;

const OFFSET_OUT_OF_RANGE: i16 = ResponseError::OffsetOutOfRange.code();
const CORRUPT_MESSAGE: i16 = ResponseError::CorruptMessage.code();

const LATEST_TIMESTAMP: i64 = -1;
const FETCH_MAX_WAIT_MS: i32 = 50;
const FETCH_MAX_BYTES: i32 = 1 << 20;
const BACKOFF: Duration = Duration::from_millis(15);

/// A consumer without a group.
pub struct Reader {
    shared: Shared,
    link: Link,
}

/// The decoded response to one Fetch request.
struct Page {
    fetched: Fetched,
    high_watermark: i64,
    last_stable_offset: i64,
    leader_epoch: Option<i32>,
}

impl Page {
    /// Returns whether the page reaches both the high watermark and `end_offset_min`, and the
    /// partition has no open transaction.
    fn is_at_stable_end(&self, end_offset_min: i64) -> bool {
        let is_at_end = self.fetched.next_offset >= self.high_watermark.max(end_offset_min);
        let is_stable = self.last_stable_offset >= self.high_watermark;
        is_at_end && is_stable
    }
}

impl Reader {
    pub fn new(shared: &Shared) -> Self {
        Self {
            shared: shared.clone(),
            link: Link::new(shared.clone()),
        }
    }

    /// Follows all partitions, and sometimes restarts one from its beginning.
    pub async fn watch(mut self, isolation: Isolation) -> Result<()> {
        let mut positions: BTreeMap<Partition, i64> = BTreeMap::new();
        while !self.shared.poll_stop() {
            let partition = self.shared.random_partition();
            let position = positions.entry(partition).or_default();
            if self.shared.one_in(50) {
                *position = 0;
            }

            // The judge checks that the recorded end offsets never decrease across leaders.
            if self.shared.is_cluster() && self.shared.one_in(10) {
                self.record_end_offset(partition).await;
            }

            let polled = self.poll(partition, isolation, *position).await?;
            // After a failure, the position may be out of range, so the reader starts again at
            // offset 0.
            *position = polled.map_or(0, |fetched| fetched.next_offset);
            sleep(self.shared.pause() * 3 / 2).await;
        }
        Ok(())
    }

    /// Returns the records from an offset on and the next position, or `None` if there is no
    /// response or the offset is out of range.
    pub async fn poll(
        &mut self,
        partition: Partition,
        isolation: Isolation,
        from: i64,
    ) -> Result<Option<Fetched>> {
        let called = self.shared.tick();
        let Some(page) = self.fetch(partition, isolation, from).await? else {
            return Ok(None);
        };

        let poll = Poll {
            isolation,
            partition,
            from,
            is_final: false,
            leader_epoch: page.leader_epoch,
            high_watermark: page.high_watermark,
            last_stable_offset: page.last_stable_offset,
            records: page.fetched.records.clone(),
        };
        self.shared.record(called, Action::Poll(poll), Outcome::Ok);
        Ok(Some(page.fetched))
    }

    /// Reads a partition from start to end, after all its transactions have ended.
    pub async fn drain(&mut self, partition: Partition, isolation: Isolation) -> Result<()> {
        let called = self.shared.tick();

        // A new leader may return an outdated high watermark, at which the read would end too
        // early. ListOffsets fails until the high watermark is current, so read at least up to the
        // end offset that it returns.
        let end_offset_min = if self.shared.is_cluster() {
            self.record_end_offset(partition).await.unwrap_or(0)
        } else {
            0
        };

        let mut position = 0;
        let mut records = Vec::new();
        let last_page = loop {
            let Some(mut page) = self.fetch(partition, isolation, position).await? else {
                bail!("partition {partition} cannot be read to its end");
            };
            records.append(&mut page.fetched.records);
            if page.is_at_stable_end(end_offset_min) {
                break page;
            }

            // An incomplete read is recorded too, so that the judge reports a hanging transaction.
            let is_stuck = page.fetched.next_offset == position;
            if is_stuck && Instant::now() >= self.shared.final_deadline() {
                break page;
            }

            position = page.fetched.next_offset;
            sleep(BACKOFF).await;
        };

        let poll = Poll {
            isolation,
            partition,
            from: 0,
            is_final: true,
            leader_epoch: last_page.leader_epoch,
            high_watermark: last_page.high_watermark,
            last_stable_offset: last_page.last_stable_offset,
            records,
        };
        self.shared.record(called, Action::Poll(poll), Outcome::Ok);
        Ok(())
    }

    /// Requests the end offset of the partition with ListOffsets, records it in the history, and
    /// returns it.
    async fn record_end_offset(&mut self, partition: Partition) -> Option<i64> {
        let (topic, partition_index) = self.shared.topic_partition(partition);
        let leader = Destination::Leader(partition);
        let build_request =
            |leader_epoch| list_offsets_request(&topic, partition_index, leader_epoch);

        let called = self.shared.tick();
        let result = self
            .link
            .call_with_epoch(
                &leader,
                LIST_OFFSETS_VERSION,
                build_request,
                Resend::Allowed,
                list_offsets_error,
            )
            .await;
        let offset = result.success()?.topics.first()?.partitions.first()?.offset;

        let latest = Action::Latest {
            partition,
            leader_epoch: result.leader_epoch,
            offset,
        };
        self.shared.record(called, latest, Outcome::Ok);
        Some(offset)
    }

    /// Fetches from an offset. Returns `None` after a failure that the faults of the run explain.
    async fn fetch(
        &mut self,
        partition: Partition,
        isolation: Isolation,
        from: i64,
    ) -> Result<Option<Page>> {
        let (topic, partition_index) = self.shared.topic_partition(partition);
        let leader = Destination::Leader(partition);
        let build_request =
            |leader_epoch| fetch_request(&topic, partition_index, leader_epoch, isolation, from);

        let result = self
            .link
            .call_with_epoch(
                &leader,
                FETCH_VERSION,
                build_request,
                Resend::Allowed,
                fetch_error,
            )
            .await;
        let Some(response) = result.success() else {
            if let Some(error) = result.error {
                self.handle_fetch_error(partition, from, error).await?;
            }
            return Ok(None);
        };
        let Some(data) = fetched_partition(response) else {
            return Ok(None);
        };

        let fetched = match records::decode(data, isolation, from) {
            Ok(fetched) => fetched,
            Err(_) if self.shared.expects_damage() => {
                sleep(BACKOFF).await;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        Ok(Some(Page {
            fetched,
            high_watermark: data.high_watermark,
            last_stable_offset: data.last_stable_offset,
            // The epoch is -1 on a single node, where the leader is not looked up.
            leader_epoch: (result.leader_epoch >= 0).then_some(result.leader_epoch),
        }))
    }

    /// Fails unless the error of a Fetch request is expected in this run. Backs off at a damaged
    /// batch.
    async fn handle_fetch_error(&self, partition: Partition, from: i64, error: i16) -> Result<()> {
        match error {
            CORRUPT_MESSAGE if self.shared.expects_damage() => sleep(BACKOFF).await,
            // The judge decides from the history whether records were lost.
            OFFSET_OUT_OF_RANGE => {}
            // A later poll may succeed. A negative code stands for an unknown server error.
            _ if error < 0 || is_temporary(error) => {}
            _ => bail!("Fetch of partition {partition} from {from}: error {error}"),
        }
        Ok(())
    }
}

fn list_offsets_request(
    topic: &TopicName,
    partition_index: i32,
    leader_epoch: i32,
) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(partition_index)
        .with_current_leader_epoch(leader_epoch)
        .with_timestamp(LATEST_TIMESTAMP);
    let topic = ListOffsetsTopic::default()
        .with_name(topic.clone())
        .with_partitions(vec![partition]);

    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topic])
}

fn list_offsets_error(response: &ListOffsetsResponse) -> i16 {
    response
        .topics
        .iter()
        .find_map(|topic| topic.partitions.first())
        .map_or(UNKNOWN_SERVER_ERROR, |partition| partition.error_code)
}

fn fetch_request(
    topic: &TopicName,
    partition_index: i32,
    leader_epoch: i32,
    isolation: Isolation,
    from: i64,
) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(partition_index)
        .with_current_leader_epoch(leader_epoch)
        .with_fetch_offset(from)
        .with_partition_max_bytes(FETCH_MAX_BYTES);
    let topic = FetchTopic::default()
        .with_topic(topic.clone())
        .with_partitions(vec![partition]);

    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(FETCH_MAX_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(FETCH_MAX_BYTES)
        .with_isolation_level(i8::from(isolation == Isolation::Committed))
        // The epoch -1 requests no fetch session.
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

fn fetch_error(response: &FetchResponse) -> i16 {
    fetched_partition(response).map_or(UNKNOWN_SERVER_ERROR, |partition| partition.error_code)
}

fn fetched_partition(response: &FetchResponse) -> Option<&PartitionData> {
    response.responses.first()?.partitions.first()
}
