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
        let image = self.ctx.image();
        let mut outcomes = Vec::new();

        // As in Kafka, only the last entry of a repeated partition counts. The loops run backwards,
        // so that this entry is the first one they see.
        let mut seen = HashSet::new();
        for topic in topics.iter().rev() {
            let topic_error = self.topic_error(&image, topic);
            for partition in topic.partitions.iter().rev() {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                };
                if !seen.insert(id) {
                    continue;
                }

                let outcome = self.apply_partition(&image, id, partition, topic_error);
                outcomes.push((id, outcome));
            }
        }

        // As in Kafka, the response includes partitions without acknowledgements only if another
        // partition has some.
        let has_acknowledgements = outcomes
            .iter()
            .any(|(_, outcome)| matches!(outcome, Outcome::Applied(_)));
        if !has_acknowledgements {
            outcomes.retain(|(_, outcome)| !matches!(outcome, Outcome::Empty));
        }

        let in_request_order = outcomes.into_iter().rev();
        join_all(in_request_order.map(|(id, outcome)| outcome.complete(id)))
    }

    /// Returns an error if the topic does not exist or the client may not read it.
    fn topic_error(&self, image: &Image, topic: &FetchTopic) -> Option<ErrorCode> {
        let Some(topic) = image.topics.by_id(topic.topic_id) else {
            return Some(ErrorCode::UnknownTopicId);
        };
        if !self
            .ctx
            .authorize(Operation::Read, Resource::Topic, &topic.name)
        {
            return Some(ErrorCode::TopicAuthorizationFailed);
        }
        None
    }

    fn apply_partition(
        &self,
        image: &Image,
        id: TopicIdPartition,
        partition: &FetchPartition,
        topic_error: Option<ErrorCode>,
    ) -> Outcome {
        // An unknown topic id takes precedence over invalid batches, and those over a missing
        // permission.
        if topic_error == Some(ErrorCode::UnknownTopicId) {
            return Outcome::Refused(ErrorCode::UnknownTopicId);
        }
        let Some(batches) = self.parse_batches(&partition.acknowledgement_batches) else {
            return Outcome::Refused(ErrorCode::InvalidRequest);
        };
        if let Some(error) = topic_error {
            return Outcome::Refused(error);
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
        let Some(share) = self
            .ctx
            .node
            .shares
            .partitions
            .get(&self.member.group_id, &id)
        else {
            // The group has no share partition on this node, so no records are acquired here. This
            // is `Applied` and not `Refused`, because the request itself is valid.
            // `Unwritten` carries the error code of acknowledgements that were not persisted.
            let error = AcknowledgeError::Unwritten(ErrorCode::UnknownTopicOrPartition);
            return Outcome::Applied(ready(Err(error)).boxed());
        };

        let node = self.ctx.node.clone();
        let persisted = share.acknowledge(&self.member.member_id, &batches, self.settings);
        let counted = persisted.map_ok(move |()| node.meters.events.record_acknowledged(&batches));
        Outcome::Applied(counted.boxed())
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

/// State of the acknowledgements for a partition before they are persisted.
enum Outcome {
    Refused(ErrorCode),
    /// The request has no acknowledgements for the partition.
    Empty,
    /// The future completes when the acknowledgements are persisted or have failed.
    Applied(BoxFuture<'static, Result<(), AcknowledgeError>>),
}

impl Outcome {
    async fn complete(self, partition: TopicIdPartition) -> Acknowledged {
        let (error, message) = match self {
            Self::Refused(error) => (error, None),
            Self::Empty => (ErrorCode::None, None),
            Self::Applied(result) => match result.await {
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
