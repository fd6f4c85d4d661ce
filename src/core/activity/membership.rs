//! The facts about the members of a group that only its coordinator has.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::shortened;

/// Part of the reason with which a Java consumer leaves after `max.poll.interval.ms` (KIP-800).
const POLL_TIMEOUT_REASON: &str = "poll timeout has expired";

/// The members of a group at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub has_members: bool,
    /// The topics that the members subscribe to. `None` if they are unknown.
    pub topics: Option<BTreeSet<String>>,
    /// The longest rebalance timeout of a member. Most clients send `max.poll.interval.ms`. Members
    /// of share groups have none.
    pub rebalance_timeout_ms: Option<i32>,
    /// The latest departure since the coordinator has loaded the group.
    pub departure: Option<Departure>,
}

/// The removal of the last member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Departure {
    pub time_ms: i64,
    pub cause: DepartureCause,
    /// Text from the member (KIP-800). Only the classic protocol has it.
    pub reason: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum DepartureCause {
    /// The member has reported that the application exceeded `max.poll.interval.ms`.
    PollTimeout,
    /// The heartbeats have stopped.
    SessionTimeout,
    /// The member has not completed a rebalance in time.
    RebalanceTimeout,
    /// The member has left. That includes the poll timeouts of clients that send no reason.
    #[serde(other)]
    Left,
}

impl Departure {
    pub fn new(cause: DepartureCause, time_ms: i64) -> Self {
        Self {
            time_ms,
            cause,
            reason: None,
        }
    }

    /// Returns the departure of a member that has sent LeaveGroup.
    pub fn of_request(reason: Option<&str>, time_ms: i64) -> Self {
        let reason = reason.map(shortened).filter(|reason| !reason.is_empty());
        let cause = if reason.is_some_and(|reason| reason.contains(POLL_TIMEOUT_REASON)) {
            DepartureCause::PollTimeout
        } else {
            DepartureCause::Left
        };

        Self {
            time_ms,
            cause,
            reason: reason.map(str::to_owned),
        }
    }
}
