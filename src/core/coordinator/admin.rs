//! Group administration: describe, list and delete groups.
//!
//! A shard, the coordinator of one `__consumer_offsets` partition, keeps classic groups in
//! `groups`. The *modern* groups (consumer, streams and share groups) have one collection per type.
//! All types share one namespace of group ids.

use std::collections::BTreeSet;

use ottla_base::ErrorCode;

use crate::classic::State;
use crate::command::{
    DescribedGroup, Descriptions, HeartbeatError, ListGroups, ListedGroup, Response,
};
use crate::machine::{Outcome, Token};
use crate::records::Record;
use crate::shard::GroupShard;

/// State that is reported for a group that does not exist.
const DEAD: &str = "Dead";

impl GroupShard {
    /// Describes classic groups. A missing group and a group of another type are reported as dead.
    pub(crate) fn describe(&self, ids: Vec<String>) -> Vec<DescribedGroup> {
        let describe = |id: String| match self.groups.get(id.as_str()) {
            Some(group) => group.described(),
            None => DescribedGroup {
                message: Some(self.not_found_message("classic", &id)),
                group_id: id,
                error: ErrorCode::GroupIdNotFound,
                state: DEAD,
                protocol_type: String::new(),
                protocol_data: String::new(),
                members: Vec::new(),
            },
        };

        ids.into_iter().map(describe).collect()
    }

    /// Describes consumer, share or streams groups. `describe` returns `None` if no group of that
    /// type has the id.
    pub(crate) fn describe_each<T>(
        &self,
        group_type: &str,
        ids: Vec<String>,
        describe: impl Fn(&str) -> Option<T>,
    ) -> Descriptions<T> {
        let with_id = |id: String| {
            let described = describe(&id).ok_or_else(|| self.not_found_message(group_type, &id));
            (id, described)
        };

        ids.into_iter().map(with_id).collect()
    }

    /// Returns whether a group of any type has this id.
    fn is_id_in_use(&self, id: &str) -> bool {
        self.has_group(id) || self.share.contains(id)
    }

    /// Returns the message of GROUP_ID_NOT_FOUND for a request that needs a group of this type.
    fn not_found_message(&self, group_type: &str, id: &str) -> String {
        if self.is_id_in_use(id) {
            format!("Group {id} is not a {group_type} group.")
        } else {
            format!("Group {id} not found.")
        }
    }

    /// Returns GROUP_ID_NOT_FOUND for a heartbeat. `group_type` is capitalized, such as "Consumer".
    ///
    /// Only the message varies. It is "Group X is not a consumer group" if another type has the id.
    /// For an unused id, it is "Group X not found" if the member leaves, and "Consumer group X not
    /// found" otherwise.
    pub(crate) fn no_group_for_heartbeat(
        &self,
        group_type: &str,
        id: &str,
        member_epoch: i32,
    ) -> HeartbeatError {
        let is_leaving = member_epoch < 0;
        let message = if is_leaving || self.is_id_in_use(id) {
            self.not_found_message(&group_type.to_lowercase(), id)
        } else {
            format!("{group_type} group {id} not found.")
        };

        HeartbeatError::new(ErrorCode::GroupIdNotFound, message)
    }

    /// Lists the groups of all types that match the filter.
    pub(crate) fn list(&self, filter: &ListGroups) -> Vec<ListedGroup> {
        let classic = self.groups.values().map(|group| group.listed());
        let consumer = self.consumer.groups.values().map(|group| group.listed());
        let streams = self.streams.groups.values().map(|group| group.listed());
        let share = self.share.groups.values().map(|group| group.listed());

        classic
            .chain(consumer)
            .chain(streams)
            .chain(share)
            .filter(|group| matches_filter(&filter.states, group.state))
            .filter(|group| matches_filter(&filter.types, group.group_type))
            .collect()
    }

    /// Deletes the groups that can be deleted. The response has an error code for each id.
    pub(crate) fn delete_groups(&self, ids: Vec<String>, token: Token) -> Outcome<Self> {
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(ids.len());
        for id in ids {
            let deleted = self.delete_group(&id, &mut records);
            results.push((id, deleted.err().unwrap_or(ErrorCode::None)));
        }

        Outcome::write(records, token, Response::DeletedGroups(results))
    }

    /// Adds the tombstones of an empty group to `records`: first the offsets, then the group.
    fn delete_group(&self, id: &str, records: &mut Vec<Record>) -> Result<(), ErrorCode> {
        // Each type returns `None` if it has no such group, and an error if the group has members.
        let modern_deletion = self
            .consumer
            .deletion_records(id)
            .or_else(|| self.streams.deletion_records(id))
            .or_else(|| self.share.deletion_records(id));
        if let Some(deletion) = modern_deletion {
            let tombstones = deletion?;
            records.extend(self.offsets.tombstones(id));
            records.extend(tombstones);
            return Ok(());
        }

        let classic = self.groups.get(id).ok_or(ErrorCode::GroupIdNotFound)?;
        if !classic.is_in(State::Empty) {
            return Err(ErrorCode::NonEmptyGroup);
        }

        records.extend(self.offsets.tombstones(id));
        records.push(Record::GroupMetadata(classic.key(), None));
        Ok(())
    }
}

/// Applies one filter of ListGroups. The filter is in lower case, and matches everything if it is
/// empty.
fn matches_filter(filter: &BTreeSet<String>, value: &str) -> bool {
    filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
}
