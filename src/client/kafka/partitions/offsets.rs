//! Offsets of partitions: ListOffsets and DeleteRecords.

use std::collections::BTreeMap;

use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    BrokerId, DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
};
use ottla_base::TopicPartition;

use super::replica_fetch::DEBUGGING;
use super::{
    LeaderResponse, PartitionResponse, PartitionResults, by_topic, check_leader_results, in_topic,
};
use crate::time::now_ms;
use crate::versions::AtLeast;
use crate::{Client, ClientError, check, non_negative};

/// Replica id that identifies a consumer in ListOffsets.
const CLIENT: BrokerId = BrokerId(-1);

/// The offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// Log start offset.
    Earliest,
    /// High watermark, or the last stable offset with [`Isolation::ReadCommitted`].
    Latest,
    /// First record with the highest timestamp (KIP-734).
    MaxTimestamp,
    /// First offset on the disks of the brokers, if the topic has tiered storage (KIP-405).
    EarliestLocal,
    /// Last offset in tiered storage (KIP-1005).
    LatestTiered,
    /// First offset that is not yet in tiered storage (KIP-1023).
    EarliestPendingUpload,
    /// First record whose timestamp is at least this value, in milliseconds since the epoch.
    Timestamp(i64),
}

/// Position at which a consumer starts or stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Offset(i64),
    Earliest,
    Latest,
    /// First record whose timestamp is at least this value, in milliseconds since the epoch, or the
    /// end offset if there is none.
    Time(i64),
    /// Like [`Self::Time`], for the time this many milliseconds before the lookup.
    Age(i64),
}

impl OffsetSpec {
    /// Converts a ListOffsets timestamp, in which negative values select special offsets.
    pub fn from_timestamp(timestamp: i64) -> Self {
        match timestamp {
            -1 => Self::Latest,
            -2 => Self::Earliest,
            -3 => Self::MaxTimestamp,
            -4 => Self::EarliestLocal,
            -5 => Self::LatestTiered,
            -6 => Self::EarliestPendingUpload,
            timestamp => Self::Timestamp(timestamp),
        }
    }

    /// Selects the first record at or after a time. A time before 1970 selects the earliest offset,
    /// because negative timestamps have special meanings in ListOffsets.
    pub fn at_time(time_ms: i64) -> Self {
        if time_ms < 0 {
            Self::Earliest
        } else {
            Self::Timestamp(time_ms)
        }
    }

    /// Inverse of [`Self::from_timestamp`].
    fn timestamp(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::EarliestLocal => -4,
            Self::LatestTiered => -5,
            Self::EarliestPendingUpload => -6,
            Self::Timestamp(timestamp) => timestamp,
        }
    }

    /// Returns the first ListOffsets version that supports this spec. Older versions would treat it
    /// as an ordinary timestamp.
    fn version_min(self) -> i16 {
        match self {
            Self::Earliest | Self::Latest | Self::Timestamp(_) => 1,
            Self::MaxTimestamp => 7,
            Self::EarliestLocal => 8,
            Self::LatestTiered => 9,
            Self::EarliestPendingUpload => 11,
        }
    }
}

/// Isolation level of reads (`isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    #[default]
    ReadUncommitted = 0,
    ReadCommitted = 1,
}

/// Result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// `None` if no record matches the [`OffsetSpec`].
    pub offset: Option<i64>,
    /// Timestamp of the record, if one was looked up by its timestamp.
    pub timestamp: Option<i64>,
    pub leader_epoch: i32,
}

impl Client {
    /// Looks up one offset for each partition.
    pub async fn lookup_offsets(
        &self,
        specs: &BTreeMap<TopicPartition, OffsetSpec>,
        isolation: Isolation,
    ) -> PartitionResults<FoundOffset> {
        let request = |partitions: &[TopicPartition]| {
            let specs = partitions
                .iter()
                .filter_map(|partition| Some((partition, *specs.get(partition)?)));
            self.list_offsets_request(specs.collect(), isolation)
        };
        self.send_to_leaders(specs.keys().cloned(), request, found_offsets)
            .await
    }

    /// Looks up the same offset for partitions that have the same leader, with one request. Does
    /// not retry.
    pub async fn lookup_offsets_on(
        &self,
        leader: i32,
        partitions: &[TopicPartition],
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<PartitionResults<FoundOffset>, ClientError> {
        let specs = partitions
            .iter()
            .map(|partition| (partition, spec))
            .collect();
        let request = self.list_offsets_request(specs, isolation);

        let response = self.broker(leader, &request).await?;
        Ok(check_leader_results(found_offsets(response)).collect())
    }

    /// Returns the log start offset, the local start offset or the log end offset of the replica on
    /// a broker, which may be a follower. Does not retry.
    pub async fn replica_offset(
        &self,
        broker: i32,
        partition: &TopicPartition,
        spec: OffsetSpec,
    ) -> Result<i64, ClientError> {
        // A follower rejects the request of a consumer, but answers one with Kafka's debugging
        // replica id.
        let mut versioned =
            self.list_offsets_request(vec![(partition, spec)], Isolation::default());
        versioned.request.replica_id = DEBUGGING;
        let response = self.broker(broker, &versioned).await?;

        // The result is 0 if the response omits the partition, or has no offset for it.
        let mut offset = 0;
        for (_, entry) in found_offsets(response) {
            check(entry.error_code, None)?;
            if let Some(found) = entry.value.offset {
                offset = found;
            }
        }
        Ok(offset)
    }

    /// Builds a ListOffsets request that is only sent in a version that supports all of the specs.
    fn list_offsets_request(
        &self,
        specs: Vec<(&TopicPartition, OffsetSpec)>,
        isolation: Isolation,
    ) -> AtLeast<ListOffsetsRequest> {
        let version_min = specs.iter().map(|(_, spec)| spec.version_min()).max();

        let queries = specs.into_iter().map(|(partition, spec)| {
            let query = ListOffsetsPartition::default()
                .with_partition_index(partition.partition)
                .with_timestamp(spec.timestamp());
            (partition, query)
        });
        let topics = by_topic(queries).map(|(name, partitions)| {
            ListOffsetsTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id(CLIENT)
            .with_isolation_level(isolation as i8)
            .with_topics(topics.collect())
            .with_timeout_ms(self.request_timeout_ms());

        AtLeast {
            version: version_min.unwrap_or(0),
            request,
        }
    }

    /// Converts positions to offsets.
    pub async fn find_positions(
        &self,
        positions: &BTreeMap<TopicPartition, Position>,
        isolation: Isolation,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let mut offsets = BTreeMap::new();
        let mut specs = BTreeMap::new();
        for (partition, position) in positions {
            let spec = match position {
                Position::Offset(offset) => {
                    offsets.insert(partition.clone(), *offset);
                    continue;
                }
                Position::Earliest => OffsetSpec::Earliest,
                Position::Latest => OffsetSpec::Latest,
                Position::Time(timestamp_ms) => OffsetSpec::at_time(*timestamp_ms),
                Position::Age(age_ms) => OffsetSpec::at_time(now_ms().saturating_sub(*age_ms)),
            };
            specs.insert(partition.clone(), spec);
        }

        offsets.extend(self.lookup_offsets_or_end(specs, isolation).await?);
        Ok(offsets)
    }

    /// Looks up one offset for each partition, or its end offset if no record matches the spec.
    async fn lookup_offsets_or_end(
        &self,
        mut specs: BTreeMap<TopicPartition, OffsetSpec>,
        isolation: Isolation,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let mut offsets = BTreeMap::new();

        // The second pass looks up the end offsets of the partitions without a match. It is
        // normally the last one, because every partition has an end offset.
        while !specs.is_empty() {
            let mut without_match = BTreeMap::new();
            for (partition, found) in self.lookup_offsets(&specs, isolation).await {
                if let Some(offset) = found?.offset {
                    offsets.insert(partition, offset);
                } else {
                    without_match.insert(partition, OffsetSpec::Latest);
                }
            }
            specs = without_match;
        }
        Ok(offsets)
    }

    /// Deletes the records before an offset of each partition; -1 stands for the high watermark.
    /// Returns the new log start offsets.
    pub async fn delete_records(
        &self,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> PartitionResults<i64> {
        let request =
            |partitions: &[TopicPartition]| self.delete_records_request(partitions, offsets);
        self.send_to_leaders(offsets.keys().cloned(), request, low_watermarks)
            .await
    }

    /// Builds the request for the partitions of one leader, which are a subset of those in
    /// `offsets`.
    fn delete_records_request(
        &self,
        partitions: &[TopicPartition],
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> DeleteRecordsRequest {
        let entries = partitions.iter().filter_map(|partition| {
            let entry = DeleteRecordsPartition::default()
                .with_partition_index(partition.partition)
                .with_offset(*offsets.get(partition)?);
            Some((partition, entry))
        });
        let topics = by_topic(entries).map(|(name, partitions)| {
            DeleteRecordsTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });

        DeleteRecordsRequest::default()
            .with_topics(topics.collect())
            .with_timeout_ms(self.request_timeout_ms())
    }
}

/// Returns the error code and the new log start offset of each partition in a response.
fn low_watermarks(response: DeleteRecordsResponse) -> LeaderResponse<i64> {
    let results = response.topics.into_iter().flat_map(|topic| {
        in_topic(&topic.name, topic.partitions, |result| {
            let entry = PartitionResponse {
                error_code: result.error_code,
                value: result.low_watermark,
            };
            (result.partition_index, entry)
        })
    });
    results.collect()
}

/// Returns the error code and the offset of each partition in a response.
fn found_offsets(response: ListOffsetsResponse) -> LeaderResponse<FoundOffset> {
    let results = response.topics.into_iter().flat_map(|topic| {
        in_topic(&topic.name, topic.partitions, |result| {
            let found = FoundOffset {
                offset: non_negative(result.offset),
                timestamp: non_negative(result.timestamp),
                leader_epoch: result.leader_epoch,
            };
            let entry = PartitionResponse {
                error_code: result.error_code,
                value: found,
            };
            (result.partition_index, entry)
        })
    });
    results.collect()
}
