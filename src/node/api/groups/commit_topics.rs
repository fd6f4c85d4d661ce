//! Checks of the topics in OffsetCommit and TxnOffsetCommit requests, before the coordinator
//! receives them.
//!
//! Offsets are stored with the topic id, so that a new topic with the same name does not inherit
//! them. Unknown partitions get their own error, even if the group rejects the whole commit.

use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{CommitTopic, TopicErrors};

use crate::Ctx;
use crate::authorizer::{Operation, Resource};

/// Result of each partition of a request, in request order.
pub struct CommitResults(Vec<TopicErrors>);

impl CommitResults {
    /// Resolves the topics by id or by name, and checks the permissions and the partitions.
    /// `refusal` is an error of the whole request. Returns the errors, and the valid partitions for
    /// the coordinator.
    pub fn check(
        ctx: &Ctx,
        topics: impl Iterator<Item = CommitTopic>,
        by_id: bool,
        refusal: Option<ErrorCode>,
    ) -> (Self, Vec<CommitTopic>) {
        let image = ctx.node.image.load();
        let (mut results, mut valid) = (Vec::new(), Vec::new());
        for mut topic in topics {
            let known = if by_id {
                image.topics.by_id(topic.topic_id)
            } else {
                image.topics.by_name(&topic.name)
            };
            if let Some(known) = known {
                (topic.topic_id, topic.name) = (known.id, known.name.to_string());
            }
            let topic_error = refusal.or_else(|| {
                if by_id && known.is_none() {
                    return Some(ErrorCode::UnknownTopicId);
                }
                let may_read = ctx.authorize(Operation::Read, Resource::Topic, &topic.name);
                (!may_read).then_some(ErrorCode::TopicAuthorizationFailed)
            });
            let mut errors = Vec::with_capacity(topic.partitions.len());
            topic.partitions.retain(|commit| {
                let exists =
                    known.is_some_and(|known| known.partitions.contains_key(&commit.partition));
                let error = topic_error.or((!exists).then_some(ErrorCode::UnknownTopicOrPartition));
                errors.push((commit.partition, error.unwrap_or(ErrorCode::None)));
                error.is_none()
            });
            results.push(TopicErrors {
                topic_id: topic.topic_id,
                name: topic.name.clone(),
                partitions: errors,
            });
            if !image.features.metadata_version().has_topic_ids_in_offsets() {
                topic.topic_id = Uuid::nil();
            }
            if !topic.partitions.is_empty() {
                valid.push(topic);
            }
        }
        (Self(results), valid)
    }

    /// Returns the results of all partitions, with the coordinator's response for the valid ones.
    pub fn complete(self, response: Result<Vec<TopicErrors>, ErrorCode>) -> Vec<TopicErrors> {
        let committed = match response {
            Ok(committed) => committed,
            Err(error) => return self.fail(error),
        };
        let mut committed = committed.into_iter().flat_map(|topic| topic.partitions);
        self.set_valid(|| {
            committed
                .next()
                .map_or(ErrorCode::UnknownServerError, |(_, error)| error)
        })
    }

    /// Returns the results of all partitions, with `error` for the valid ones.
    pub fn fail(self, error: ErrorCode) -> Vec<TopicErrors> {
        self.set_valid(|| error)
    }

    /// Returns the results of a request without valid partitions.
    pub fn into_errors(self) -> Vec<TopicErrors> {
        self.0
    }

    fn set_valid(mut self, mut next: impl FnMut() -> ErrorCode) -> Vec<TopicErrors> {
        for (_, error) in self.0.iter_mut().flat_map(|topic| &mut topic.partitions) {
            if *error == ErrorCode::None {
                *error = next();
            }
        }
        self.0
    }
}
