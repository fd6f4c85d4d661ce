//! A simulated broker with its replica.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_metadata::Image;
use ottla_storage::batch::BatchHeader;
use ottla_storage::{Log, ReadBound, ReadOptions, ReadResult};

use crate::repair::Response;
use crate::test_node::{TOPIC_ID, TestNode};
use crate::{FetchPosition, FollowerFetch, LeaderData, Partition, ReadRequest};

const ID: TopicIdPartition = TopicIdPartition {
    topic_id: TOPIC_ID,
    partition: 0,
};
/// Maximum size of a fetch response. It is small, so that a follower needs many fetches.
const FETCH_BYTES: usize = 200;

pub(super) struct Broker {
    pub id: i32,
    pub node: TestNode,
    /// Number of metadata records that the broker has applied.
    pub applied_records: usize,
    pub epoch: i64,
    pub is_up: bool,
    /// End offset of the records that were already compared with the committed ones.
    pub checked_to: i64,
}

/// A leader's successful response to a fetch.
#[derive(Clone)]
pub(super) enum Found {
    Diverging((i32, i64)),
    Data(LeaderData),
}

impl Broker {
    pub fn partition(&self) -> Option<Arc<Partition>> {
        self.node.manager.get(&ID).filter(|_| self.is_up)
    }

    /// Runs a round of the repair. A broker responds if it is up and in the same leader epoch.
    pub fn repair(&self, brokers: &[Broker]) {
        let Some(partition) = self.partition() else {
            return;
        };
        let Some(state) = partition.state() else {
            return;
        };

        partition.repair_round(&state, &mut |id, offset| {
            let request = ReadRequest {
                current_leader_epoch: state.leader_epoch,
                leader_only: false,
                ..ReadRequest::new(ReadOptions::new(offset, FETCH_BYTES, ReadBound::LogEnd))
            };
            let Some(source) = brokers[id as usize - 1].partition() else {
                return Response::Unavailable;
            };

            match source.read(&request).map_err(|error| error.code()) {
                Ok(found) => Response::Records {
                    records: records_of(&found),
                    high_watermark: found.high_watermark,
                },
                Err(ErrorCode::CorruptMessage | ErrorCode::OffsetOutOfRange) => {
                    Response::Missing { next_offset: None }
                }
                _ => Response::Unavailable,
            }
        });
    }

    /// Returns whether the log has damage that the broker knows, or knew when it stopped.
    pub fn is_damaged(&self) -> bool {
        self.node
            .manager
            .get(&ID)
            .is_some_and(|partition| !partition.damage().is_empty())
    }

    /// Returns the response to a follower's fetch, or `None` if the broker is down.
    pub fn respond(
        &self,
        replica_id: i32,
        epoch: i64,
        at: &FetchPosition,
    ) -> Option<Result<Found, ErrorCode>> {
        if !self.is_up {
            return None;
        }
        let Some(partition) = self.partition() else {
            return Some(Err(ErrorCode::NotLeaderOrFollower));
        };

        let request = ReadRequest {
            current_leader_epoch: at.leader_epoch,
            last_fetched_epoch: at.last_fetched_epoch,
            ..ReadRequest::new(ReadOptions::new(at.offset, FETCH_BYTES, ReadBound::LogEnd))
        };
        let fetch = FollowerFetch {
            replica_id,
            broker_epoch: epoch,
            offset: at.offset,
            log_start_offset: at.log_start_offset,
        };

        let found = partition.read(&request).and_then(|found| {
            if let Some(diverging) = found.diverging_epoch {
                return Ok(Found::Diverging(diverging));
            }
            partition.follower_fetched(&fetch, found.log_end_offset, at.leader_epoch)?;
            let records = records_of(&found);
            Ok(Found::Data(LeaderData {
                high_watermark: found.high_watermark,
                log_start_offset: found.log_start_offset,
                records,
            }))
        });
        Some(found.map_err(|error| error.code()))
    }
}

fn records_of(found: &ReadResult) -> Bytes {
    let mut records = vec![0; found.records_bytes()];
    if let Some(slice) = &found.slice {
        slice
            .file
            .read_exact_at(&mut records, slice.position)
            .unwrap();
    }
    records.into()
}

/// Returns whether this broker is in neither the ISR nor the ELR. The simulation may then destroy
/// any of its data, because other replicas have all committed records.
pub(super) fn is_dispensable(image: &Image, id: i32) -> bool {
    image.partition("t", 0).is_some_and(|state| {
        let may_lead = [&state.isr, &state.elr, &state.last_known_elr];
        may_lead.iter().all(|replicas| !replicas.contains(&id))
    })
}

/// Returns the batches of a log from `offset` on, up to the first damage.
pub(super) fn batches(log: &Log, mut offset: i64, bound: ReadBound) -> Vec<BatchHeader> {
    let mut found = Vec::new();
    while let Ok(read) = log.read(&ReadOptions::new(offset, 1 << 20, bound))
        && read.slice.is_some()
    {
        let bytes = records_of(&read);
        let mut rest = &bytes[..];
        while let Ok(header) = BatchHeader::parse(rest)
            && rest.len() >= header.size_bytes()
        {
            rest = &rest[header.size_bytes()..];
            offset = header.next_offset();
            found.push(header);
        }
    }
    found
}
