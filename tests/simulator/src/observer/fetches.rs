//! Joins each partition of a Fetch response with what was requested for it.
//!
//! An incremental request lists only the partitions whose parameters have changed (KIP-227), so
//! the observer follows the fetch sessions like the broker.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, Result};
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;
use ottla_base::ErrorCode;
use ottla_base::ids::TopicIdPartition;
use ottla_wire::messages::{FetchPartition, FetchRequest};
use ottla_wire::{PartitionKey, TopicKey};

use super::logs::parse_batches;
use super::{Batch, Exchange, Metadata};
use crate::kernel::ProcessId;

/// The replica id in the Fetch requests of a repair.
const REPAIR_REPLICA_ID: i32 = -3;

/// A partition in a Fetch response.
pub struct FetchedPartition {
    pub id: TopicIdPartition,
    /// The follower or the voter that has fetched. It is negative for consumers and repairs.
    pub replica_id: i32,
    pub is_read_committed: bool,

    /// The parameters from this request, or from an earlier one of its session.
    pub requested: FetchPartition,
    pub response: PartitionData,
    /// The complete batches in the response, up to the first one with a wrong checksum.
    pub batches: Vec<Batch>,
}

impl FetchedPartition {
    /// Returns the log start offset of a replica that has already deleted the records that a repair
    /// requests. For an offset beyond its log end, a replica reports `i64::MAX` in that field.
    pub fn log_start_shown_to_repair(&self) -> Option<i64> {
        let start = self.response.log_start_offset;
        let is_deleted = self.replica_id == REPAIR_REPLICA_ID
            && self.response.error_code == ErrorCode::OffsetOutOfRange.code()
            && self.requested.fetch_offset < start
            && start < i64::MAX;
        is_deleted.then_some(start)
    }
}

/// The partitions of each session, by the process of the broker and the session id.
#[derive(Default)]
pub(super) struct FetchSessions(BTreeMap<(ProcessId, i32), HashMap<PartitionKey, FetchPartition>>);

impl FetchSessions {
    /// Returns the partitions of a response. It omits those that are requested by a name that
    /// several topics have had.
    pub fn resolve(
        &mut self,
        metadata: &Metadata,
        exchange: &Exchange,
    ) -> Result<Vec<FetchedPartition>> {
        let request: FetchRequest = exchange.request.decode()?;
        let response: FetchResponse = exchange.decode()?;
        if response.error_code != 0 {
            return Ok(Vec::new());
        }

        // A full request starts a new session. Those without a session share the id 0.
        let session = self
            .0
            .entry((exchange.server, response.session_id))
            .or_default();
        if request.session_epoch <= 0 {
            session.clear();
        }
        for partition in &request.partitions {
            session.insert(partition.key.clone(), partition.clone());
        }

        let mut fetched = Vec::new();
        for topic in response.responses {
            let key = if request.uses_topic_ids {
                TopicKey::Id(topic.topic_id)
            } else {
                TopicKey::Name(topic.topic.0)
            };
            let Some(topic_id) = metadata.topic_id(&key) else {
                continue;
            };

            for data in topic.partitions {
                let key = PartitionKey {
                    topic: key.clone(),
                    index: data.partition_index,
                };
                let requested = session
                    .get(&key)
                    .with_context(|| format!("the response to {} has {key:?}", exchange.request))?;

                fetched.push(FetchedPartition {
                    id: TopicIdPartition {
                        topic_id,
                        partition: key.index,
                    },
                    replica_id: request.replica_id,
                    is_read_committed: request.isolation_level == 1,
                    requested: requested.clone(),
                    batches: parse_batches(data.records.as_deref().unwrap_or_default()),
                    response: data,
                });
            }
        }
        Ok(fetched)
    }
}
