//! The facts about the members of a group that monitoring needs.

use std::collections::BTreeSet;

use ottla_activity::Membership;

use crate::classic::ClassicGroup;
use crate::modern_group::{GroupType, ModernGroup};
use crate::shard::GroupShard;

impl GroupShard {
    /// Describes the members of a group of any type. Returns `None` if the group does not exist.
    pub(crate) fn membership(&self, id: &str) -> Option<Membership> {
        if let Some(group) = self.consumer.groups.get(id) {
            return Some(of_modern(group, group.names_subscribed_by(group.members())));
        }
        if let Some(group) = self.streams.groups.get(id) {
            return Some(of_modern(group, group.subscribed_names()));
        }
        if let Some(group) = self.share.groups.get(id) {
            let topics = group.members().flat_map(|member| &member.topics);
            return Some(of_modern(group, topics.map(String::as_str).collect()));
        }

        self.groups.get(id).map(of_classic)
    }
}

fn of_classic(group: &ClassicGroup) -> Membership {
    let timeouts_ms = group.members().map(|member| member.rebalance_timeout_ms);
    Membership {
        has_members: group.members().len() > 0,
        // During its first rebalance, a group still has the empty subscription.
        topics: group.subscribed_topics.clone().filter(is_known),
        rebalance_timeout_ms: timeouts_ms.max(),
        departure: group.departure.clone(),
    }
}

fn of_modern<T: GroupType>(group: &ModernGroup<T>, topics: BTreeSet<&str>) -> Membership {
    let topics = topics.into_iter().map(str::to_owned).collect();
    let timeouts_ms = group.members().map(|member| member.rebalance_timeout_ms);
    Membership {
        has_members: !group.is_empty(),
        // A regular expression matches no topics until it is resolved.
        topics: Some(topics).filter(is_known),
        rebalance_timeout_ms: timeouts_ms.max().filter(|timeout_ms| *timeout_ms > 0),
        departure: group.departure.clone(),
    }
}

fn is_known(topics: &BTreeSet<String>) -> bool {
    !topics.is_empty()
}
