//! Encoder for ShareFetch responses. Hand-written, because the records stay in the segment files
//! until they are sent. Both versions have the same format.
//!
//! The format is flexible (KIP-482): each structure ends with its number of tagged fields, which
//! `out.tags(0)` writes.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_replica::share::{AcquiredData, AcquiredRecords, Batches};
use ottla_wire::{Body, ResponseWriter};

use super::acknowledgements::Acknowledged;
use crate::data::fetch_response::{write_downloaded, write_records};
use crate::data::partition_lookup::write_endpoint;
use crate::endpoints::Endpoint;

/// Contents of a ShareFetch response.
#[derive(Debug)]
pub struct ShareFetchResponseData {
    error: ErrorCode,
    lock_duration_ms: i32,
    partitions: BTreeMap<TopicIdPartition, FetchedShare>,
    pub node_endpoints: Vec<Endpoint>,
}

/// Response data of one partition.
#[derive(Debug)]
pub struct FetchedShare {
    pub index: i32,
    pub error: ErrorCode,
    /// Result of the acknowledgements for the partition.
    acknowledge_error: ErrorCode,
    acknowledge_message: Option<String>,
    /// Leader id and leader epoch, if the request was sent to the wrong broker. Otherwise both are
    /// 0, and the client ignores them.
    pub current_leader: (i32, i32),
    records: Option<Batches>,
    /// Offset ranges within `records` that the member has acquired. The batches may contain other
    /// records too.
    acquired: Vec<AcquiredRecords>,
}

impl FetchedShare {
    pub fn new(index: i32, data: Option<AcquiredData>) -> Self {
        let (acquired, records) = match data {
            Some(data) => (data.acquired, Some(data.slice)),
            None => (Vec::new(), None),
        };

        Self {
            index,
            error: ErrorCode::None,
            acknowledge_error: ErrorCode::None,
            acknowledge_message: None,
            current_leader: (0, 0),
            records,
            acquired,
        }
    }

    pub fn failed(index: i32, error: ErrorCode) -> Self {
        Self {
            error,
            ..Self::new(index, None)
        }
    }

    pub fn records_bytes(&self) -> usize {
        self.records.as_ref().map_or(0, Batches::len_bytes)
    }
}

impl ShareFetchResponseData {
    pub fn new(error: ErrorCode, lock_duration_ms: i32) -> Self {
        Self {
            error,
            lock_duration_ms,
            partitions: BTreeMap::new(),
            node_endpoints: Vec::new(),
        }
    }

    pub fn add(&mut self, id: TopicIdPartition, partition: FetchedShare) {
        self.partitions.insert(id, partition);
    }

    /// Adds the result of the acknowledgements for a partition, next to its records if there are
    /// any.
    pub fn acknowledge(&mut self, acknowledged: Acknowledged) {
        let Acknowledged {
            partition: id,
            error,
            message,
        } = acknowledged;

        let partition = self
            .partitions
            .entry(id)
            .or_insert_with(|| FetchedShare::new(id.partition, None));
        partition.acknowledge_error = error;
        partition.acknowledge_message = message;
    }

    /// Groups the partitions by topic.
    fn into_topics(self) -> BTreeMap<Uuid, Vec<FetchedShare>> {
        let mut topics: BTreeMap<Uuid, Vec<FetchedShare>> = BTreeMap::new();
        for (id, partition) in self.partitions {
            topics.entry(id.topic_id).or_default().push(partition);
        }
        topics
    }
}

pub fn encode(mut response: ShareFetchResponseData) -> Body {
    let node_endpoints = std::mem::take(&mut response.node_endpoints);
    let is_flexible = true;
    let mut out = ResponseWriter::new(is_flexible);

    out.i32(0); // ThrottleTimeMs
    out.i16(response.error.code());
    out.text(None); // ErrorMessage
    out.i32(response.lock_duration_ms);

    let topics = response.into_topics();
    out.length(topics.len());
    for (topic_id, partitions) in topics {
        out.bytes(topic_id.as_bytes());
        out.length(partitions.len());
        for partition in partitions {
            write_partition(&mut out, partition);
        }
        out.tags(0);
    }

    out.length(node_endpoints.len());
    for endpoint in &node_endpoints {
        write_endpoint(&mut out, endpoint);
    }

    out.tags(0);
    out.finish()
}

fn write_partition(out: &mut ResponseWriter, partition: FetchedShare) {
    out.i32(partition.index);
    out.i16(partition.error.code());
    out.text(None); // ErrorMessage
    out.i16(partition.acknowledge_error.code());
    out.text(partition.acknowledge_message.as_deref());

    let (leader_id, leader_epoch) = partition.current_leader;
    out.i32(leader_id);
    out.i32(leader_epoch);
    out.tags(0);

    match partition.records {
        Some(Batches::File(slice)) => write_records(out, Some(slice), None),
        // Batches from remote storage are in memory.
        Some(Batches::Downloaded(batches)) => write_downloaded(out, batches),
        None => write_records(out, None, None),
    }

    out.length(partition.acquired.len());
    for records in &partition.acquired {
        out.i64(records.first_offset);
        out.i64(records.last_offset);
        out.i16(records.delivery_count);
        out.tags(0);
    }

    out.tags(0);
}
