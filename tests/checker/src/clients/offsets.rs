//! Reads and commits the group's offsets outside of transactions.
//!
//! A coordinator that was frozen and has been replaced answers reads from memory until it learns of
//! its successor; Apache Kafka's does the same. In a cluster, a read therefore counts only if the
//! same coordinator completes a write after it, which a replaced coordinator cannot do. This write
//! confirms the read. It commits an offset of the witness topic, which has no other purpose.
//!
//! The history is the list of operations that is checked after the run. The link sends and retries
//! the requests, and caches the address of the coordinator. This client is not a member of the
//! group, so its member epoch is -1.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponsePartitions;
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use tokio::time::{Instant, sleep};

use crate::history::{Action, Operation, Outcome, Partition};

use super::link::{Link, NONE, Resend, UNKNOWN_SERVER_ERROR};
use super::routes::Destination;
use super::shared::Shared;

const OFFSET_COMMIT_VERSION: i16 = 8;
const OFFSET_FETCH_VERSION: i16 = 9;

const UNSTABLE_OFFSET_COMMIT: i16 = ResponseError::UnstableOffsetCommit.code();
/// Maximum time to wait for the markers of a transaction that has ended.
const STABLE_WAIT: Duration = Duration::from_secs(45);
/// Topic whose offset is committed only to confirm reads.
pub const WITNESS: &str = "witness";

/// A client of the group coordinator.
pub struct Offsets {
    shared: Shared,
    link: Link,
    unconfirmed: UnconfirmedReads,
}

/// Reads that enter the history when [`Offsets::confirm`] succeeds. The same coordinator has
/// answered all of them.
#[derive(Default)]
struct UnconfirmedReads {
    operations: Vec<Operation>,
    /// The route generation of the link at the time of the reads.
    route_generation: u64,
}

impl UnconfirmedReads {
    /// Discards the reads if the link has dropped its route since they were made. It may now reach
    /// another coordinator, whose writes say nothing about the reads from the old one.
    fn discard_if_rerouted(&mut self, link: &Link) {
        if link.route_generation() != self.route_generation {
            self.operations.clear();
            self.route_generation = link.route_generation();
        }
    }
}

pub enum FetchedOffset {
    Stable(i64),
    /// A transaction has a pending offset for the partition.
    Unstable,
}

impl Offsets {
    pub fn new(shared: &Shared) -> Self {
        Self {
            shared: shared.clone(),
            link: Link::new(shared.clone()),
            unconfirmed: UnconfirmedReads::default(),
        }
    }

    /// Waits until no open transaction can change the group's offset, and returns it: -1 if there
    /// is none, `None` if there is no response in time.
    pub async fn await_stable(&mut self, partition: Partition) -> Option<i64> {
        let deadline = self
            .shared
            .final_deadline()
            .min(Instant::now() + STABLE_WAIT);

        while Instant::now() < deadline {
            if let FetchedOffset::Stable(offset) = self.fetch(partition).await? {
                let is_confirmed = self.confirm().await;
                if is_confirmed {
                    return Some(offset);
                }
            }
            sleep(self.shared.pause()).await;
        }
        None
    }

    /// Reads the group's offset once. Returns `None` if the request fails.
    pub async fn fetch(&mut self, partition: Partition) -> Option<FetchedOffset> {
        let (topic, partition_index) = self.shared.topic_partition(partition);
        let topic = OffsetFetchRequestTopics::default()
            .with_name(topic)
            .with_partition_indexes(vec![partition_index]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(self.shared.group())
            .with_member_epoch(-1)
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default()
            .with_groups(vec![group])
            .with_require_stable(true);

        let called = self.shared.tick();
        let result = self
            .link
            .call(
                &Destination::Group,
                OFFSET_FETCH_VERSION,
                &request,
                Resend::Allowed,
                fetch_error,
            )
            .await;

        let fetched = fetched_partition(result.success()?)?;
        if fetched.error_code == UNSTABLE_OFFSET_COMMIT {
            return Some(FetchedOffset::Unstable);
        }

        let offset = fetched.committed_offset;
        let action = Action::Committed { partition, offset };
        let read = self.shared.complete(called, action, Outcome::Ok);
        if self.shared.is_cluster() {
            self.unconfirmed.discard_if_rerouted(&self.link);
            self.unconfirmed.operations.push(read);
        } else {
            self.shared.add_to_history([read]);
        }
        Some(FetchedOffset::Stable(offset))
    }

    /// Commits the witness offset, and returns whether the reads since the last call came from the
    /// active coordinator. Only then are they added to the history.
    pub async fn confirm(&mut self) -> bool {
        // A single node cannot be replaced, and `fetch` has already added its reads.
        if !self.shared.is_cluster() {
            return true;
        }

        // The topic has a single partition, and the committed offset does not matter.
        let witness = (TopicName(self.shared.prefixed(WITNESS)), 0);
        let outcome = self.send_commit(witness, 0, Resend::Restricted).await;

        self.unconfirmed.discard_if_rerouted(&self.link);
        let reads = std::mem::take(&mut self.unconfirmed.operations);
        let has_reads_to_confirm = !reads.is_empty();
        if outcome != Outcome::Ok || !has_reads_to_confirm {
            return false;
        }

        self.shared.add_to_history(reads);
        true
    }

    /// Commits an offset and records the operation.
    pub async fn commit(&mut self, partition: Partition, offset: i64) {
        // In a cluster, a request without a response may be executed long after its retry, and even
        // after the next commit. It is therefore not retried.
        let resend = Resend::allowed_if(!self.shared.is_cluster());
        let topic_partition = self.shared.topic_partition(partition);

        let called = self.shared.tick();
        let outcome = self.send_commit(topic_partition, offset, resend).await;
        self.shared
            .record(called, Action::SetOffset { partition, offset }, outcome);
    }

    /// Sends an OffsetCommit request without recording it in the history.
    async fn send_commit(
        &mut self,
        (topic, partition_index): (TopicName, i32),
        offset: i64,
        resend: Resend,
    ) -> Outcome {
        let committed = OffsetCommitRequestPartition::default()
            .with_partition_index(partition_index)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic)
            .with_partitions(vec![committed]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.shared.group())
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);

        let result = self
            .link
            .call(
                &Destination::Group,
                OFFSET_COMMIT_VERSION,
                &request,
                resend,
                commit_error,
            )
            .await;
        result.outcome
    }
}

fn fetched_partition(response: &OffsetFetchResponse) -> Option<&OffsetFetchResponsePartitions> {
    response.groups.first()?.topics.first()?.partitions.first()
}

fn fetch_error(response: &OffsetFetchResponse) -> i16 {
    if let Some(group) = response.groups.first()
        && group.error_code != NONE
    {
        return group.error_code;
    }

    match fetched_partition(response) {
        // Report no error, so that the link does not retry the request. The caller handles
        // UNSTABLE_OFFSET_COMMIT.
        Some(partition) if partition.error_code == UNSTABLE_OFFSET_COMMIT => NONE,
        Some(partition) => partition.error_code,
        None => UNKNOWN_SERVER_ERROR,
    }
}

fn commit_error(response: &OffsetCommitResponse) -> i16 {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions
        .next()
        .map_or(UNKNOWN_SERVER_ERROR, |partition| partition.error_code)
}
