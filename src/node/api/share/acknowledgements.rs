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
        let mut has_acknowledgements = false;
        // As in Kafka, only the last entry of a partition counts.
        let mut seen = HashSet::new();
        for topic in topics.iter().rev() {
            let refusal = self.refusal(&image, topic);
            for data in topic.partitions.iter().rev() {
                let id = TopicIdPartition {
                    topic_id: topic.topic_id,
                    partition: data.partition_index,
                };
                if !seen.insert(id) {
                    continue;
                }
                let outcome = match refusal {
                    Some(error @ ErrorCode::UnknownTopicId) => Outcome::Refused(error),
                    _ => self.of_partition(&image, id, data, refusal),
                };
                has_acknowledgements |= matches!(outcome, Outcome::Applied(_));
                outcomes.push((id, outcome));
            }
        }
        // As in Kafka, the response includes partitions without acknowledgements only if another
        // partition has some.
        outcomes.retain(|(_, outcome)| has_acknowledgements || !matches!(outcome, Outcome::Empty));
        join_all(
            outcomes
                .into_iter()
                .rev()
                .map(|(id, outcome)| outcome.end_session(id)),
        )
    }

    fn refusal(&self, image: &Image, topic: &FetchTopic) -> Option<ErrorCode> {
        let Some(known) = image.topics.by_id(topic.topic_id) else {
            return Some(ErrorCode::UnknownTopicId);
        };
        let is_allowed = self
            .ctx
            .authorize(Operation::Read, Resource::Topic, &known.name);
        (!is_allowed).then_some(ErrorCode::TopicAuthorizationFailed)
    }

    fn of_partition(
        &self,
        image: &Image,
        id: TopicIdPartition,
        data: &FetchPartition,
        refusal: Option<ErrorCode>,
    ) -> Outcome {
        let Some(batches) = self.batches(&data.acknowledgement_batches) else {
            return Outcome::Refused(ErrorCode::InvalidRequest);
        };
        if let Some(error) = refusal {
            return Outcome::Refused(error);
        }
        let topic = image.topics.by_id(id.topic_id);
        if !topic.is_some_and(|topic| topic.partitions.contains_key(&id.partition)) {
            return Outcome::Refused(ErrorCode::UnknownTopicOrPartition);
        }
        if batches.is_empty() {
            return Outcome::Empty;
        }
        let Member {
            group_id,
            member_id,
        } = self.member;
        let unknown = AcknowledgeError::Unwritten(ErrorCode::UnknownTopicOrPartition);
        Outcome::Applied(match self.ctx.node.shares.partitions.get(group_id, &id) {
            Some(share) => {
                let node = self.ctx.node.clone();
                let applied = share.acknowledge(member_id, &batches, self.settings);
                applied
                    .map_ok(move |()| node.meters.events.record_acknowledged(&batches))
                    .boxed()
            }
            None => ready(Err(unknown)).boxed(),
        })
    }

    /// Returns `None` if the batches are invalid.
    fn batches(&self, batches: &[AcknowledgementBatch]) -> Option<Vec<AcknowledgedBatch>> {
        let mut last_before = -1;
        let batches = batches.iter().map(|batch| {
            let (first_offset, last_offset) = (batch.first_offset, batch.last_offset);
            let types = batch
                .acknowledge_types
                .iter()
                .map(|code| self.acknowledgement(*code));
            let types: Vec<Acknowledgement> = types.collect::<Option<_>>()?;
            let is_each = i64::try_from(types.len()).ok()?
                == last_offset.checked_sub(first_offset)?.checked_add(1)?;
            let is_valid = first_offset <= last_offset
                && first_offset >= last_before
                && (types.len() == 1 || (is_each && !types.is_empty()));
            last_before = last_offset;
            is_valid.then_some(AcknowledgedBatch {
                first_offset,
                last_offset,
                acknowledgements: types,
            })
        });
        batches.collect()
    }

    fn acknowledgement(&self, code: i8) -> Option<Acknowledgement> {
        let may_renew = self.is_renewal && self.ctx.api_version >= RENEWAL_FROM;
        Acknowledgement::from_code(code)
            .filter(|acknowledgement| may_renew || *acknowledgement != Acknowledgement::Renew)
    }
}

enum Outcome {
    Refused(ErrorCode),
    /// The request has no acknowledgements for the partition.
    Empty,
    Applied(BoxFuture<'static, Result<(), AcknowledgeError>>),
}

impl Outcome {
    async fn end_session(self, partition: TopicIdPartition) -> Acknowledged {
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
