//! The latest rebalances of the groups that a broker coordinates.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{DAY_MS, NAME_BYTES_MAX, shorten};

const REBALANCES_MAX: usize = 1_000;
const GROUP_REBALANCES_MAX: usize = 10;

/// The start of a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Rebalance {
    pub group: String,
    pub time_ms: i64,
    /// May include text from a member (KIP-800).
    pub reason: String,
}

/// The latest 10 rebalances of each group, and at most 1,000 of all groups.
#[derive(Debug, Default)]
pub struct Rebalances {
    latest_first: VecDeque<Rebalance>,
}

impl Rebalances {
    /// Adds a rebalance. Ignores an overlong group id, because ACLs would not match a shortened id.
    pub fn record(&mut self, mut rebalance: Rebalance) {
        if rebalance.group.len() > NAME_BYTES_MAX {
            return;
        }
        shorten(&mut rebalance.reason);

        // If the group has reached its limit, its oldest rebalance makes room for the new one.
        let displaced = self
            .latest_first
            .iter()
            .enumerate()
            .filter(|(_, older)| older.group == rebalance.group)
            .map(|(index, _)| index)
            .nth(GROUP_REBALANCES_MAX - 1);
        if let Some(index) = displaced {
            self.latest_first.remove(index);
        }

        self.latest_first.truncate(REBALANCES_MAX - 1);
        self.latest_first.push_front(rebalance);
    }

    /// Removes all rebalances and returns them, the oldest first.
    pub fn take(&mut self) -> Vec<Rebalance> {
        std::mem::take(&mut self.latest_first)
            .into_iter()
            .rev()
            .collect()
    }

    /// Returns the rebalances of the last day. Those of one group are ordered from the latest to
    /// the oldest.
    pub fn latest(&self, now_ms: i64) -> Vec<Rebalance> {
        self.latest_first
            .iter()
            .filter(|rebalance| now_ms - rebalance.time_ms < DAY_MS)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_group_does_not_displace_the_others() {
        let mut rebalances = Rebalances::default();
        for time_ms in 0..2000 {
            let group = if time_ms == 0 { "calm" } else { "busy" }.to_owned();
            rebalances.record(Rebalance {
                group,
                time_ms,
                reason: String::new(),
            });
        }

        let times: Vec<i64> = rebalances
            .latest(2000)
            .iter()
            .map(|rebalance| rebalance.time_ms)
            .collect();
        assert_eq!(times, Vec::from_iter((1990..2000).rev().chain([0])));
    }
}
