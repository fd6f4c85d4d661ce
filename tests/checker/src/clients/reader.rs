//! Reads partitions and their end offsets as a consumer does, and records the results in the
//! history.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest};
use tokio::time::{Instant, sleep};

use crate::history::{Action, Isolation, Outcome, Partition, Poll, Value};

use super::link::{Link, is_temporary};
use super::records;
use super::routes::To;
use super::shared::{INPUTS, OUTPUTS, Shared};

const OFFSET_OUT_OF_RANGE: i16 = 1;
const CORRUPT_MESSAGE: i16 = 2;
const LATEST_TIMESTAMP: i64 = -1;
const WAIT_MS: i32 = 50;
const PARTITION_BYTES: i32 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(15);

pub struct Reader {
    shared: Shared,
    link: Link,
}

struct Page {
    high_watermark: i64,
    last_stable_offset: i64,
    records: Vec<(i64, Value)>,
    next: i64,
    leader_epoch: Option<i32>,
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
        while !self.shared.is_over() {
            let chosen = self.shared.below(u64::from(INPUTS + OUTPUTS));
            let partition = u32::try_from(chosen)?;
            let position = positions.entry(partition).or_default();
            if self.shared.below(50) == 0 {
                *position = 0;
            }
            if self.shared.is_cluster() && self.shared.below(10) == 0 {
                self.latest(partition).await;
            }
            let polled = self.poll(partition, isolation, *position).await?;
            *position = polled.map_or(0, |(_, next)| next);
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
    ) -> Result<Option<(Vec<(i64, Value)>, i64)>> {
        let called = self.shared.tick();
        let Some(page) = self.page(partition, isolation, from).await? else {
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
            records: page.records.clone(),
        };
        self.shared.record(called, Action::Poll(poll), Outcome::Ok);
        Ok(Some((page.records, page.next)))
    }

    /// Reads a partition from start to end, after all its transactions have ended.
    pub async fn drain(&mut self, partition: Partition, isolation: Isolation) -> Result<()> {
        let called = self.shared.tick();
        // A new leader may return an outdated high watermark, at which the read would end too
        // early. ListOffsets fails until the high watermark is current, so read at least up to the
        // end offset that it returns.
        let end = if self.shared.is_cluster() {
            self.latest(partition).await.unwrap_or(0)
        } else {
            0
        };
        let (mut next, mut records) = (0, Vec::new());
        loop {
            let Some(page) = self.page(partition, isolation, next).await? else {
                bail!("partition {partition} cannot be read to its end");
            };
            let is_stuck = page.next == next;
            next = page.next;
            records.extend(page.records);
            let is_whole = next >= page.high_watermark.max(end)
                && page.last_stable_offset >= page.high_watermark;
            if is_whole || (is_stuck && Instant::now() >= self.shared.last_response_by()) {
                let poll = Poll {
                    isolation,
                    partition,
                    from: 0,
                    is_final: true,
                    leader_epoch: page.leader_epoch,
                    high_watermark: page.high_watermark,
                    last_stable_offset: page.last_stable_offset,
                    records,
                };
                self.shared.record(called, Action::Poll(poll), Outcome::Ok);
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the end offset of the partition as ListOffsets reports it for the latest timestamp.
    async fn latest(&mut self, partition: Partition) -> Option<i64> {
        let (topic, number) = self.shared.topic_partition(partition);
        let called = self.shared.tick();
        let request = |leader_epoch| {
            let partition = ListOffsetsPartition::default()
                .with_partition_index(number)
                .with_current_leader_epoch(leader_epoch)
                .with_timestamp(LATEST_TIMESTAMP);
            let topic = ListOffsetsTopic::default()
                .with_name(topic.clone())
                .with_partitions(vec![partition]);
            ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_topics(vec![topic])
        };
        let result = self
            .link
            .ask_in_epoch(&To::Leader(partition), 7, request, true, |response| {
                let partitions = response.topics.iter().flat_map(|it| &it.partitions);
                partitions.map(|it| it.error_code).next().unwrap_or(-1)
            })
            .await;
        let response = result.response.filter(|_| result.outcome == Outcome::Ok)?;
        let offset = response.topics.first()?.partitions.first()?.offset;
        let latest = Action::Latest {
            partition,
            leader_epoch: result.leader_epoch,
            offset,
        };
        self.shared.record(called, latest, Outcome::Ok);
        Some(offset)
    }

    async fn page(
        &mut self,
        partition: Partition,
        isolation: Isolation,
        from: i64,
    ) -> Result<Option<Page>> {
        let (topic, number) = self.shared.topic_partition(partition);
        let request = |leader_epoch| {
            let wanted = FetchPartition::default()
                .with_partition(number)
                .with_current_leader_epoch(leader_epoch)
                .with_fetch_offset(from)
                .with_partition_max_bytes(PARTITION_BYTES);
            FetchRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_max_wait_ms(WAIT_MS)
                .with_min_bytes(1)
                .with_max_bytes(PARTITION_BYTES)
                .with_isolation_level(i8::from(isolation == Isolation::Committed))
                .with_session_epoch(-1)
                .with_topics(vec![
                    FetchTopic::default()
                        .with_topic(topic.clone())
                        .with_partitions(vec![wanted]),
                ])
        };
        let result = self
            .link
            .ask_in_epoch(&To::Leader(partition), 12, request, true, |response| {
                only_partition(response).map_or(-1, |it| it.error_code)
            })
            .await;
        let Some(response) = result.response.filter(|_| result.outcome == Outcome::Ok) else {
            if result.error == CORRUPT_MESSAGE && self.shared.expects_damage() {
                sleep(PAUSE).await;
            } else if result.error > 0
                && result.error != OFFSET_OUT_OF_RANGE
                && !is_temporary(result.error)
            {
                bail!(
                    "Fetch of partition {partition} from {from}: error {}",
                    result.error
                );
            }
            return Ok(None);
        };
        let Some(data) = only_partition(&response) else {
            return Ok(None);
        };
        let (records, next) = match records::unpack(data, isolation, from) {
            Err(_) if self.shared.expects_damage() => {
                sleep(PAUSE).await;
                return Ok(None);
            }
            unpacked => unpacked?,
        };
        Ok(Some(Page {
            high_watermark: data.high_watermark,
            last_stable_offset: data.last_stable_offset,
            records,
            next,
            leader_epoch: Some(result.leader_epoch).filter(|epoch| *epoch >= 0),
        }))
    }
}

fn only_partition(response: &FetchResponse) -> Option<&PartitionData> {
    response.responses.first()?.partitions.first()
}
