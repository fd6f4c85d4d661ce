//! Acknowledgements of share group members, from ShareAcknowledge and ShareFetch requests.
//!
//! The acknowledgements of each partition are applied independently, all or none.

use std::collections::HashSet;

use futures::future::{BoxFuture, join_all, ready};
use futures::{FutureExt, TryFutureExt};
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_metadata::Image;
use ottla_replica::share::{AcknowledgeError, AcknowledgedBatch, Acknowledgement, ShareSettings};
use ottla_wire::messages::share_fetch::{AcknowledgementBatch, FetchPartition, FetchTopic};

use super::sessions::Member;
use crate::Ctx;
use crate::authorizer::{Operation, Resource};

/// First version in which members can renew their acquisition locks.
const RENEWAL_FROM: i16 = 2;

/// Result of the acknowledgements for a partition.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub partition: TopicIdPartition,
    pub error: ErrorCode,
    pub message: Option<String>,
}

/// Parameters of the request that apply to all acknowledgements.
pub struct Acknowledger<'a> {
    pub ctx: &'a Ctx,
    pub member: &'a Member,
    pub settings: &'a ShareSettings,
    /// Whether the request contains renewals of acquisition locks.
    pub is_renewal: bool,
}

impl Acknowledger<'_> {
    /// Applies all acknowledgements before it returns. The future completes when they are
    /// persisted.
    pub fn apply(
        &self,
        topics: &[FetchTopic],
    ) -> impl Future<Output = Vec<Acknowledged>> + Send + use<> {
        let mut outcomes = self.apply_each_partition(topics);

        // As in Kafka, the response includes partitions without acknowledgements only if another
        // partition has some.
        let has_acknowledgements = outcomes
            .iter()
            .any(|(_, outcome)| matches!(outcome, Outcome::Submitted(_)));
        if !has_acknowledgements {
            outcomes.retain(|(_, outcome)| !matches!(outcome, Outcome::Empty));
        }

        join_all(
            outcomes
                .into_iter()
                .map(|(id, outcome)| outcome.complete(id)),
        )
    }

    /// Applies the acknowledgements of each partition, and returns the outcomes in request order.
    ///
    /// As in Kafka, only the last entry of a repeated partition counts. The loops run backwards, so
    /// that this entry is the first one they see.
    fn apply_each_partition(&self, topics: &[FetchTopic]) -> Vec<(TopicIdPartition, Outcome)> {
        let image = self.ctx.image();
        let mut outcomes = Vec::new();
        let mut seen = HashSet::new();

        for topic in topics.iter().rev() {
            let access = self.topic_access(&image, topic);
            for partition in topic.partitions.iter().rev() {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                };
                let is_last_entry = seen.insert(id);
                if is_last_entry {
                    outcomes.push((id, self.apply_partition(&image, id, partition, access)));
                }
            }
        }

        outcomes.reverse();
        outcomes
    }

    fn topic_access(&self, image: &Image, topic: &FetchTopic) -> TopicAccess {
        let Some(topic) = image.topics.by_id(topic.topic_id) else {
            return TopicAccess::UnknownTopic;
        };

        if self
            .ctx
            .authorize(Operation::Read, Resource::Topic, &topic.name)
        {
            TopicAccess::Allowed
        } else {
            TopicAccess::Denied
        }
    }

    fn apply_partition(
        &self,
        image: &Image,
        id: TopicIdPartition,
        partition: &FetchPartition,
        access: TopicAccess,
    ) -> Outcome {
        // An unknown topic id takes precedence over invalid batches, and those over a missing
        // permission.
        if access == TopicAccess::UnknownTopic {
            return Outcome::Refused(ErrorCode::UnknownTopicId);
        }
        let Some(batches) = self.parse_batches(&partition.acknowledgement_batches) else {
            return Outcome::Refused(ErrorCode::InvalidRequest);
        };
        if access == TopicAccess::Denied {
            return Outcome::Refused(ErrorCode::TopicAuthorizationFailed);
        }

        let topic = image.topics.by_id(id.topic_id);
        let exists = topic.is_some_and(|topic| topic.partitions.contains_key(&id.partition));
        if !exists {
            return Outcome::Refused(ErrorCode::UnknownTopicOrPartition);
        }
        if batches.is_empty() {
            return Outcome::Empty;
        }

        self.acknowledge(id, batches)
    }

    /// Passes valid acknowledgements to the share partition, and counts them once they are
    /// persisted.
    fn acknowledge(&self, id: TopicIdPartition, batches: Vec<AcknowledgedBatch>) -> Outcome {
        let share_partitions = &self.ctx.node.shares.partitions;
        let Some(share) = share_partitions.get(&self.member.group_id, &id) else {
            // The acknowledgements are valid, but the group has acquired no records on this node.
            // They are reported like acknowledgements that could not be persisted.
            let error = AcknowledgeError::Unwritten(ErrorCode::UnknownTopicOrPartition);
            return Outcome::Submitted(ready(Err(error)).boxed());
        };

        let node = self.ctx.node.clone();
        let persisted = share.acknowledge(&self.member.member_id, &batches, self.settings);
        let counted = persisted.map_ok(move |()| node.meters.events.record_acknowledged(&batches));
        Outcome::Submitted(counted.boxed())
    }

    /// Returns `None` if the batches are invalid or out of order.
    fn parse_batches(&self, batches: &[AcknowledgementBatch]) -> Option<Vec<AcknowledgedBatch>> {
        let mut parsed = Vec::new();
        let mut previous_last_offset = -1;

        for batch in batches {
            // As in Kafka, a batch may start at the last offset of the previous one.
            if batch.first_offset < previous_last_offset {
                return None;
            }
            parsed.push(self.parse_batch(batch)?);
            previous_last_offset = batch.last_offset;
        }

        Some(parsed)
    }

    /// Returns `None` if the batch is invalid. A batch has either one type for all of its offsets
    /// or one type for each.
    fn parse_batch(&self, batch: &AcknowledgementBatch) -> Option<AcknowledgedBatch> {
        let first_offset = batch.first_offset;
        let last_offset = batch.last_offset;
        if first_offset > last_offset {
            return None;
        }

        let acknowledgements: Vec<Acknowledgement> = batch
            .acknowledge_types
            .iter()
            .map(|code| self.parse_type(*code))
            .collect::<Option<_>>()?;

        let offset_count = last_offset.checked_sub(first_offset)?.checked_add(1)?;
        let type_count = i64::try_from(acknowledgements.len()).ok()?;
        if type_count != 1 && type_count != offset_count {
            return None;
        }

        Some(AcknowledgedBatch {
            first_offset,
            last_offset,
            acknowledgements,
        })
    }

    /// Returns `None` for an unknown type, and for a renewal in a request that is not marked as one
    /// or whose version is too old.
    fn parse_type(&self, code: i8) -> Option<Acknowledgement> {
        let may_renew = self.is_renewal && self.ctx.api_version >= RENEWAL_FROM;
        match Acknowledgement::from_code(code)? {
            Acknowledgement::Renew if !may_renew => None,
            acknowledgement => Some(acknowledgement),
        }
    }
}

/// Whether the client may read a topic of the request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicAccess {
    UnknownTopic,
    Denied,
    Allowed,
}

/// State of the acknowledgements for a partition before they are persisted.
enum Outcome {
    Refused(ErrorCode),
    /// The request has no acknowledgements for the partition.
    Empty,
    /// The acknowledgements are valid. The future completes when they are persisted or have failed.
    Submitted(BoxFuture<'static, Result<(), AcknowledgeError>>),
}

impl Outcome {
    async fn complete(self, partition: TopicIdPartition) -> Acknowledged {
        let (error, message) = match self {
            Self::Refused(error) => (error, None),
            Self::Empty => (ErrorCode::None, None),
            Self::Submitted(result) => match result.await {
                Ok(()) => (ErrorCode::None, None),
                Err(error) => (error.code(), Some(error.to_string())),
            },
        };

        Acknowledged {
            partition,
            error,
            message,
        }
    }
}
