//! Topic and partition APIs: create, describe, delete, reassign. One file per API.

pub mod alter_partition_reassignments;
pub(crate) mod auto_create;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_topics;
pub mod describe_topic_partitions;
pub mod elect_leaders;
pub mod list_partition_reassignments;
pub mod metadata;
mod partition_view;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_metadata::{Image, Problem};

/// Number of partitions that a request may contain beyond those that exist.
const UNKNOWN_PARTITIONS_MAX: usize = 10_000;

/// Rejects a request that contains far more partitions than exist, because the response would
/// contain an error for each of them.
fn check_partition_count(image: &Image, requested: usize) -> Result<(), Problem> {
    let existing: usize = image
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    if requested > existing + UNKNOWN_PARTITIONS_MAX {
        let message =
            format!("The request names {requested} partitions, but there are only {existing}.");
        return Err(Problem::new(ErrorCode::PolicyViolation, message));
    }

    Ok(())
}

/// Groups values by topic name.
///
/// A request can contain a very long name with many partitions, and each map lookup compares the
/// name. Adjacent partitions whose names are the same `Arc` therefore share one lookup.
pub(crate) fn group_by_topic<T>(
    values: impl IntoIterator<Item = (TopicPartition, T)>,
) -> BTreeMap<Arc<str>, Vec<(i32, T)>> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut values = values.into_iter().peekable();

    while let Some(name) = values.peek().map(|(first, _)| first.topic.clone()) {
        let partitions = topics.entry(name.clone()).or_default();
        while let Some((id, value)) = values.next_if(|(id, _)| Arc::ptr_eq(&id.topic, &name)) {
            partitions.push((id.partition, value));
        }
    }

    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_may_name_some_partitions_that_do_not_exist() {
        assert_eq!(check_partition_count(&Image::empty(), 10_000), Ok(()));
        let refused =
            check_partition_count(&Image::empty(), 10_001).map_err(|problem| problem.code);
        assert_eq!(refused, Err(ErrorCode::PolicyViolation));
    }
}
