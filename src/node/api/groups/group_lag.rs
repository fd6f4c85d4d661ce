//! Group offsets and lag, for the metrics.
//!
//! The offset of a share group is its start offset: all records before it are processed. Share
//! coordinators store it, possibly on other brokers. For all other groups, the offset is the
//! committed offset.

use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition, TopicPartition};
use ottla_coordinator::command::{FetchedTopic, Partitions};
use ottla_coordinator::request::ListShareStates;
use ottla_coordinator::share_state::command::StateSummary;
use ottla_metadata::Image;

use crate::ctx::Node;

/// Offset of a group in a partition.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupOffset {
    pub topic: Arc<str>,
    pub partition: i32,
    pub offset: i64,
    /// Number of records after the offset that are already processed. Share groups can have such
    /// records, because they acknowledge records in any order. `None` if unknown.
    pub done_ahead: Option<i64>,
    pub metadata: String,
    /// High watermark of the partition; `None` if it is unknown. See [`add_log_ends`].
    pub log_end: Option<i64>,
}

impl GroupOffset {
    /// Returns the number of records that remain to be processed; `None` if it is unknown.
    pub fn lag(&self) -> Option<i64> {
        let done = self.offset.saturating_add(self.done_ahead?);
        // The offset can be beyond the high watermark, because clients may commit any offset.
        Some(self.log_end?.saturating_sub(done).max(0))
    }

    pub(crate) fn topic_partition(&self) -> TopicPartition {
        TopicPartition::new(self.topic.clone(), self.partition)
    }
}

/// Sets [`GroupOffset::log_end`] for each partition whose leader responds in time.
pub async fn add_log_ends(node: &Node, offsets: Vec<&mut GroupOffset>) {
    let partitions = offsets
        .iter()
        .map(|offset| offset.topic_partition())
        .collect();
    let ends = node
        .end_offsets
        .of(&node.image.load_full(), partitions)
        .await;

    for offset in offsets {
        offset.log_end = ends.get(&offset.topic_partition()).copied();
    }
}

/// Returns whether the group is a share group. Accepts the spelling of both list and describe
/// responses.
pub fn is_share(kind: &str) -> bool {
    kind.eq_ignore_ascii_case("share")
}

/// Converts the committed offsets of a group. Omits negative offsets: clients may commit -1, which
/// means that the group has no offset.
pub fn committed(topics: Vec<FetchedTopic>) -> Vec<GroupOffset> {
    let topic_offsets = |topic: FetchedTopic| {
        let name: Arc<str> = topic.name.into();
        topic
            .partitions
            .into_iter()
            .filter(|committed| committed.offset >= 0)
            .map(move |committed| GroupOffset {
                topic: name.clone(),
                partition: committed.partition,
                offset: committed.offset,
                done_ahead: Some(0),
                metadata: committed.metadata,
                log_end: None,
            })
    };
    topics.into_iter().flat_map(topic_offsets).collect()
}

/// Returns the partitions that a share group reads.
pub async fn share_partitions(node: &Node, group_id: &str) -> Result<Partitions, ErrorCode> {
    node.groups
        .submit(group_id, ListShareStates(group_id.to_owned()))
        .await
}

/// Returns the offsets of a share group, as far as the share coordinators respond in time.
pub async fn share_offsets(
    node: &Node,
    group_id: &str,
    partitions: Partitions,
) -> Vec<GroupOffset> {
    let image = node.image.load_full();
    let partitions = partitions.into_iter().flat_map(|(topic_id, partitions)| {
        partitions
            .into_iter()
            .map(move |partition| TopicIdPartition {
                topic_id,
                partition,
            })
    });

    let summaries = node.share_persister.summaries(group_id, partitions).await;
    summaries
        .into_iter()
        .filter_map(|(id, summary)| share_offset(&image, id, summary))
        .collect()
}

/// Returns the offset of a share group in one partition; `None` if the topic no longer exists or
/// the group has not read the partition yet.
fn share_offset(image: &Image, id: TopicIdPartition, summary: StateSummary) -> Option<GroupOffset> {
    let topic = image.topics.by_id(id.topic_id)?;
    if summary.start_offset < 0 {
        return None;
    }

    // The count is -1 if the share coordinator does not know it.
    let done = i64::from(summary.delivery_complete_count);
    Some(GroupOffset {
        topic: topic.name.clone(),
        partition: id.partition,
        offset: summary.start_offset,
        done_ahead: (done >= 0).then_some(done),
        metadata: String::new(),
        log_end: None,
    })
}
