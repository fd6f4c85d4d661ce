//! Checks of the topics in OffsetCommit and TxnOffsetCommit requests, before the coordinator
//! receives them.
//!
//! Offsets are stored with the topic id, so that a new topic with the same name does not inherit
//! them. Unknown partitions get their own error, even if the group rejects the whole commit.

use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{CommitTopic, TopicErrors};
use ottla_metadata::image::Topic;

use crate::Ctx;
use crate::authorizer::{Operation, Resource};

/// Result of each partition of a request, in request order.
pub struct CommitResults {
    /// Partitions that were passed to the coordinator have [`ErrorCode::None`] until it responds.
    topics: Vec<TopicErrors>,
}

impl CommitResults {
    /// Resolves the topics by id or by name, and checks the permissions and the partitions. If
    /// `refusal` is set, every partition gets that error.
    ///
    /// Returns the results so far, and the partitions that passed the checks. The caller sends
    /// those to the coordinator and passes its response to `complete`.
    pub fn check(
        ctx: &Ctx,
        topics: impl Iterator<Item = CommitTopic>,
        by_id: bool,
        refusal: Option<ErrorCode>,
    ) -> (Self, Vec<CommitTopic>) {
        let image = ctx.node.image.load();
        let mut results = Vec::new();
        let mut valid = Vec::new();

        for mut topic in topics {
            let topic_image = if by_id {
                image.topics.by_id(topic.topic_id)
            } else {
                image.topics.by_name(&topic.name)
            };
            if let Some(topic_image) = topic_image {
                topic.topic_id = topic_image.id;
                topic.name = topic_image.name.to_string();
            }

            let topic_error = if refusal.is_some() {
                refusal
            } else if by_id && topic_image.is_none() {
                Some(ErrorCode::UnknownTopicId)
            } else if !ctx.authorize(Operation::Read, Resource::Topic, &topic.name) {
                Some(ErrorCode::TopicAuthorizationFailed)
            } else {
                None
            };

            let result = check_partitions(&topic, topic_image, topic_error);
            remove_failed_partitions(&mut topic, &result);
            results.push(result);

            // Older metadata versions store offsets without the topic id.
            if !image.features.metadata_version().has_topic_ids_in_offsets() {
                topic.topic_id = Uuid::nil();
            }
            if !topic.partitions.is_empty() {
                valid.push(topic);
            }
        }

        (Self { topics: results }, valid)
    }

    /// Returns the results of all partitions, with the coordinator's response for the valid ones.
    pub fn complete(self, response: Result<Vec<TopicErrors>, ErrorCode>) -> Vec<TopicErrors> {
        let committed = match response {
            Ok(committed) => committed,
            Err(error) => return self.fail(error),
        };

        // The coordinator returns the partitions in the order in which it received them.
        let mut committed = committed.into_iter().flat_map(|topic| topic.partitions);
        self.set_valid(|| match committed.next() {
            Some((_, error)) => error,
            // The coordinator has returned fewer results than it received partitions.
            None => ErrorCode::UnknownServerError,
        })
    }

    /// Returns the results of all partitions, with `error` for the valid ones.
    pub fn fail(self, error: ErrorCode) -> Vec<TopicErrors> {
        self.set_valid(|| error)
    }

    /// Returns the results of a request without valid partitions.
    pub fn into_errors(self) -> Vec<TopicErrors> {
        self.topics
    }

    /// Sets the result of each valid partition, in request order.
    fn set_valid(mut self, mut next_result: impl FnMut() -> ErrorCode) -> Vec<TopicErrors> {
        for (_, error) in self
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            if *error == ErrorCode::None {
                *error = next_result();
            }
        }
        self.topics
    }
}

/// Returns the result of each partition: the error of the topic if it has one, and otherwise
/// whether the partition exists.
fn check_partitions(
    topic: &CommitTopic,
    topic_image: Option<&Arc<Topic>>,
    topic_error: Option<ErrorCode>,
) -> TopicErrors {
    let exists =
        |index: i32| topic_image.is_some_and(|topic| topic.partitions.contains_key(&index));
    let partitions = topic.partitions.iter().map(|commit| {
        let error = match topic_error {
            Some(error) => error,
            None if exists(commit.partition) => ErrorCode::None,
            None => ErrorCode::UnknownTopicOrPartition,
        };
        (commit.partition, error)
    });

    TopicErrors {
        topic_id: topic.topic_id,
        name: topic.name.clone(),
        partitions: partitions.collect(),
    }
}

/// Removes the partitions that have an error in `result`, which lists them in the same order.
fn remove_failed_partitions(topic: &mut CommitTopic, result: &TopicErrors) {
    let mut errors = result.partitions.iter().map(|(_, error)| *error);
    topic
        .partitions
        .retain(|_| errors.next() == Some(ErrorCode::None));
}
