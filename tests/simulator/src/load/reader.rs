//! A consumer that reads all partitions from all replicas during the whole run.
//!
//! It follows the end of each log, returns to old offsets, searches by timestamp, and requests the
//! producer state. It checks nothing itself, because the observer compares each response with the
//! logs. It takes the assignments from the observer, so that it needs no Metadata requests.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    DescribeProducersRequest, FetchRequest, ListOffsetsRequest, TopicName,
};
use ottla_base::ids::TopicIdPartition;
use ottla_checker::connection::Connection;
use ottla_client::text;
use tokio::time::timeout;

use crate::cluster::{Cluster, any, one_in};
use crate::node::CLIENT_PORT;
use crate::observer::{self, Log, parse_batches};

const FETCH_VERSION: i16 = 13;
const LIST_OFFSETS_VERSION: i16 = 7;
const DESCRIBE_PRODUCERS_VERSION: i16 = 0;
const CONSUMER_ID: i32 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;

/// Time for which a fetch waits for remote records.
const FETCH_WAIT_MS: i32 = 200;
const RESPONSE_MAX: Duration = Duration::from_secs(3);
const PARTITIONS_MAX: usize = 6;

/// What the reader has learned about a partition.
#[derive(Default)]
struct Position {
    next_offset: i64,
    log_start_offset: i64,
    high_watermark: i64,
    /// The timestamp of a record that it has read.
    timestamp_ms: i64,
}

impl Position {
    fn choose_offset(&self) -> i64 {
        let start = self.log_start_offset;
        let end = self.high_watermark.max(start);
        match fastrand::u8(..8) {
            // The broker must refuse the offsets just before the log start.
            0 => (start - fastrand::i64(0..3)).max(0),
            1 | 2 => fastrand::i64(start..=end),
            3 => (end - fastrand::i64(0..10)).max(start),
            _ => self.next_offset.max(start),
        }
    }
}

#[derive(Default)]
struct Reader {
    connections: BTreeMap<i32, Connection>,
    positions: BTreeMap<TopicIdPartition, Position>,
}

/// Reads until the load ends.
pub async fn run(cluster: &Cluster) -> Result<()> {
    let mut reader = Reader::default();
    while cluster.has_load.get() {
        // A request that fails or times out closes its connection.
        let _ = timeout(RESPONSE_MAX, reader.read(cluster)).await;
        cluster.pace().await;
    }
    Ok(())
}

impl Reader {
    /// Sends one request to a random broker.
    async fn read(&mut self, cluster: &Cluster) -> Result<()> {
        let node = any(cluster.nodes_where(|node| node.is_broker && node.is_ready()))?;
        let is_search = one_in(5);

        // Only leaders search.
        let mut partitions = Vec::new();
        let image = observer::inspect(|world| world.metadata.image().clone());
        for topic in image.topics.iter() {
            for (&partition, state) in topic.partitions_on(node.id) {
                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition,
                };
                if !is_search || state.leader == node.id {
                    partitions.push((id, topic.name.to_string()));
                }
            }
        }
        fastrand::shuffle(&mut partitions);
        partitions.truncate(PARTITIONS_MAX);
        partitions.sort();

        let mut connection = match self.connections.remove(&node.id) {
            Some(connection) => connection,
            None => Connection::open(&format!("{}:{CLIENT_PORT}", node.name), "reader").await?,
        };
        if is_search {
            self.search(&mut connection, any(partitions)?).await?;
        } else if one_in(5) {
            describe_producers(&mut connection, partitions).await?;
        } else {
            let ids = partitions.into_iter().map(|(id, _)| id);
            self.fetch(&mut connection, Vec::from_iter(ids)).await?;
        }
        self.connections.insert(node.id, connection);
        Ok(())
    }

    /// Fetches partitions, which are sorted by topic.
    async fn fetch(
        &mut self,
        connection: &mut Connection,
        ids: Vec<TopicIdPartition>,
    ) -> Result<()> {
        let mut request = FetchRequest::default()
            .with_replica_id(CONSUMER_ID.into())
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_isolation_level(fastrand::i8(0..=1));
        for of_topic in ids.chunk_by(|first, second| first.topic_id == second.topic_id) {
            let mut topic = FetchTopic::default().with_topic_id(of_topic[0].topic_id);
            for id in of_topic {
                let position = self.positions.entry(*id).or_default();
                let partition = FetchPartition::default()
                    .with_partition(id.partition)
                    .with_fetch_offset(position.choose_offset())
                    .with_partition_max_bytes(any([1, 700, 3000])?);
                topic.partitions.push(partition);
            }
            request.topics.push(topic);
        }

        for topic in connection.call(FETCH_VERSION, &request).await?.responses {
            for data in topic.partitions {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: data.partition_index,
                };
                let position = self.positions.entry(id).or_default();
                if data.error_code != 0 {
                    // The log start offset may have passed all offsets that the reader knows.
                    position.next_offset = common_end_offset(id);
                    continue;
                }

                position.log_start_offset = data.log_start_offset.max(0);
                position.high_watermark = data.high_watermark;
                if let Some(last) = parse_batches(&data.records.unwrap_or_default()).last() {
                    position.next_offset = last.header.next_offset();
                    position.timestamp_ms = last.header.max_timestamp;
                }
            }
        }
        Ok(())
    }

    /// Looks up the log start offset, or a time near that of a record.
    async fn search(
        &mut self,
        connection: &mut Connection,
        (id, topic): (TopicIdPartition, String),
    ) -> Result<()> {
        let seen_ms = self.positions.entry(id).or_default().timestamp_ms;
        let earlier_ms = (seen_ms - fastrand::i64(0..30_000)).max(0);
        let timestamp = any([EARLIEST_TIMESTAMP, seen_ms, seen_ms + 1, earlier_ms])?;

        let partition = ListOffsetsPartition::default()
            .with_partition_index(id.partition)
            .with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER_ID.into())
            .with_topics(vec![topic]);
        connection.call(LIST_OFFSETS_VERSION, &request).await?;
        Ok(())
    }
}

async fn describe_producers(
    connection: &mut Connection,
    partitions: Vec<(TopicIdPartition, String)>,
) -> Result<()> {
    let topics = partitions.into_iter().map(|(id, topic)| {
        TopicRequest::default()
            .with_name(TopicName(text(topic)))
            .with_partition_indexes(vec![id.partition])
    });
    let request = DescribeProducersRequest::default().with_topics(topics.collect());
    connection
        .call(DESCRIBE_PRODUCERS_VERSION, &request)
        .await?;
    Ok(())
}

/// Returns the lowest log end offset of the replicas.
fn common_end_offset(id: TopicIdPartition) -> i64 {
    observer::inspect(|world| {
        let logs = world.logs.of_partition(id);
        logs.map(Log::end_offset).min().unwrap_or(0)
    })
}
