//! Reads and commits the group's offsets outside of transactions.
//!
//! A coordinator that was frozen and has been replaced answers reads from memory until it learns of
//! its successor; Apache Kafka's does the same. In a cluster, a read therefore counts only if the
//! same coordinator completes a write after it.

use std::time::Duration;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetFetchRequest, TopicName};
use tokio::time::{Instant, sleep};

use crate::history::{Action, Operation, Outcome, Partition};

use super::link::Link;
use super::routes::To;
use super::shared::Shared;

const UNSTABLE_OFFSET_COMMIT: i16 = 88;
/// Maximum time to wait for the markers of a transaction that has ended.
const STABLE_WAIT: Duration = Duration::from_secs(45);
/// Topic whose offset is committed only to confirm reads.
pub const WITNESS: &str = "witness";

pub struct Offsets {
    shared: Shared,
    link: Link,
    unconfirmed: Vec<Operation>,
    /// Value of the link's `invalidated_routes` when the unconfirmed offsets were read. If it has
    /// changed, another coordinator may have answered some of the reads.
    invalidated_routes: u64,
}

pub enum Stable {
    At(i64),
    NotYet,
}

impl Offsets {
    pub fn new(shared: &Shared) -> Self {
        Self {
            shared: shared.clone(),
            link: Link::new(shared.clone()),
            unconfirmed: Vec::new(),
            invalidated_routes: 0,
        }
    }

    /// Waits until no open transaction can change the group's offset, and returns it: -1 if there
    /// is none, `None` if there is no response in time.
    pub async fn committed(&mut self, partition: Partition) -> Option<i64> {
        let deadline = self
            .shared
            .last_response_by()
            .min(Instant::now() + STABLE_WAIT);
        while Instant::now() < deadline {
            if let Stable::At(offset) = self.stable(partition).await?
                && self.confirm().await
            {
                return Some(offset);
            }
            sleep(self.shared.pause()).await;
        }
        None
    }

    pub async fn stable(&mut self, partition: Partition) -> Option<Stable> {
        let (topic, number) = self.shared.topic_partition(partition);
        let topic = OffsetFetchRequestTopics::default()
            .with_name(topic)
            .with_partition_indexes(vec![number]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(self.shared.group())
            .with_member_epoch(-1)
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default()
            .with_groups(vec![group])
            .with_require_stable(true);
        let called = self.shared.tick();
        let result = self.link.ask(&To::Group, 9, &request, true, |response| {
            let group = response.groups.first();
            let partition = group.and_then(|it| it.topics.first()?.partitions.first());
            match (group, partition) {
                (Some(group), _) if group.error_code != 0 => group.error_code,
                // Report no error, so that the link does not retry the request. The caller handles
                // UNSTABLE_OFFSET_COMMIT.
                (_, Some(partition)) if partition.error_code == UNSTABLE_OFFSET_COMMIT => 0,
                (_, Some(partition)) => partition.error_code,
                _ => -1,
            }
        });
        let result = result.await;
        let response = result.response.filter(|_| result.outcome == Outcome::Ok)?;
        let response = response
            .groups
            .first()?
            .topics
            .first()?
            .partitions
            .first()?;
        if response.error_code == UNSTABLE_OFFSET_COMMIT {
            return Some(Stable::NotYet);
        }
        let offset = response.committed_offset;
        let action = Action::Committed { partition, offset };
        let read = self.shared.ended(called, action, Outcome::Ok);
        if self.shared.is_cluster() {
            self.discard_reads_if_rerouted();
            self.unconfirmed.push(read);
        } else {
            self.shared.keep([read]);
        }
        Some(Stable::At(offset))
    }

    /// Returns whether the reads since the last call came from the active coordinator. Only then
    /// are they added to the history.
    pub async fn confirm(&mut self) -> bool {
        if !self.shared.is_cluster() {
            return true;
        }
        let witness = (TopicName(self.shared.text(WITNESS)), 0);
        let outcome = self.commit(witness, 0, false).await;
        self.discard_reads_if_rerouted();
        let reads = std::mem::take(&mut self.unconfirmed);
        let is_sure = outcome == Outcome::Ok && !reads.is_empty();
        if is_sure {
            self.shared.keep(reads);
        }
        is_sure
    }

    pub async fn set(&mut self, partition: Partition, offset: i64) {
        let called = self.shared.tick();
        // In a cluster, a request without a response may be executed long after its retry, and even
        // after the next commit. It is therefore not retried.
        let again = !self.shared.is_cluster();
        let outcome = self
            .commit(self.shared.topic_partition(partition), offset, again)
            .await;
        self.shared
            .record(called, Action::SetOffset { partition, offset }, outcome);
    }

    async fn commit(
        &mut self,
        (topic, number): (TopicName, i32),
        offset: i64,
        again: bool,
    ) -> Outcome {
        let committed = OffsetCommitRequestPartition::default()
            .with_partition_index(number)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic)
            .with_partitions(vec![committed]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.shared.group())
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let result = self.link.ask(&To::Group, 8, &request, again, |response| {
            let partitions = response.topics.iter().flat_map(|it| &it.partitions);
            partitions.map(|it| it.error_code).next().unwrap_or(-1)
        });
        result.await.outcome
    }

    fn discard_reads_if_rerouted(&mut self) {
        if self.link.invalidated_routes() != self.invalidated_routes {
            self.unconfirmed.clear();
            self.invalidated_routes = self.link.invalidated_routes();
        }
    }
}
