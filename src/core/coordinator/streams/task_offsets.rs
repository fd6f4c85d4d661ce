//! Task offsets that members report in their heartbeats. The assignor uses them to find members
//! with local state.
//!
//! They are kept in memory only, so a new coordinator has none until the members report them again.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::group::StreamsGroup;
use super::tasks::TaskId;
use crate::command::{HeartbeatError, StreamsHeartbeat};

/// Memory limit for one list of offsets. Unlike the other properties of a member, offsets are not
/// limited by the size of a record batch. The limit is sufficient for 16,000 tasks on one member.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Estimated memory of an entry without its subtopology id.
const ENTRY_BYTES: usize = 64;

/// Sum of the offsets of all changelog partitions, by task.
pub type TaskOffsets = BTreeMap<TaskId, i64>;

/// The last offsets that a member has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedOffsets {
    pub offsets: TaskOffsets,
    /// The same sums for the end offsets of the changelog partitions. The difference to `offsets`
    /// is the lag of the local state.
    pub end_offsets: TaskOffsets,
}

impl StreamsGroup {
    /// Returns the offsets of a member after its heartbeat, or `None` if the request contains none.
    /// An omitted list remains unchanged.
    pub(super) fn offsets_after(
        &self,
        request: &StreamsHeartbeat,
    ) -> Result<Option<ReportedOffsets>, HeartbeatError> {
        if request.task_offsets.is_none() && request.task_end_offsets.is_none() {
            return Ok(None);
        }

        let stored = self.details.task_offsets.get(request.member_id.as_str());
        let mut reported = stored.cloned().unwrap_or_default();
        if let Some(offsets) = &request.task_offsets {
            reported.offsets = by_task(offsets)?;
        }
        if let Some(offsets) = &request.task_end_offsets {
            reported.end_offsets = by_task(offsets)?;
        }

        Ok(Some(reported))
    }

    /// Replaces the stored offsets of a member, which may still be joining.
    pub(super) fn store_offsets(&mut self, member: Arc<str>, reported: ReportedOffsets) {
        // The map is taken out, so that `retain` below can borrow `self`.
        let mut by_member = std::mem::take(&mut self.details.task_offsets);

        // A join whose records could not be written leaves an entry without a member. The next join
        // removes it.
        if self.member(&member).is_none() {
            by_member.retain(|id, _| self.member(id).is_some());
        }

        by_member.insert(member, reported);
        self.details.task_offsets = by_member;
    }
}

/// Converts the list in a request to a map. Fails if the list is too large or contains a task
/// twice.
fn by_task(list: &[(TaskId, i64)]) -> Result<TaskOffsets, HeartbeatError> {
    let size_bytes: usize = list
        .iter()
        .map(|(task, _)| ENTRY_BYTES + task.subtopology.len())
        .sum();
    if size_bytes > LIST_BYTES_MAX {
        let message = format!("The list of {} task offsets is too large.", list.len());
        return Err(HeartbeatError::new(ErrorCode::InvalidRequest, message));
    }

    let mut offsets = TaskOffsets::new();
    for (task, offset) in list {
        let previous = offsets.insert(task.clone(), *offset);
        if previous.is_some() {
            let message = format!(
                "Task {}_{} has more than one offset.",
                task.subtopology, task.partition
            );
            return Err(HeartbeatError::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_list_is_limited() {
        let list = |subtopology: &str, tasks: i32| -> Vec<(TaskId, i64)> {
            let subtopology: Arc<str> = subtopology.into();
            let task = |partition| TaskId {
                subtopology: subtopology.clone(),
                partition,
            };
            (0..tasks).map(|partition| (task(partition), 1)).collect()
        };

        assert_eq!(by_task(&list("0", 16_000)).unwrap().len(), 16_000);
        for too_large in [list("0", 17_000), list(&"0".repeat(30_000), 300)] {
            assert_eq!(
                by_task(&too_large).unwrap_err().error,
                ErrorCode::InvalidRequest
            );
        }
    }
}
