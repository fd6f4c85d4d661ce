//! The part of the health check about the voters of the controller quorum.
//!
//! A voter is *silent* if it sends no Fetch request during the check, and *lagging* if it has not
//! reached the end of the leader's log for some time. All other voters are *caught up*.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::Client;
use ottla_client::quorum::{Quorum, QuorumReplica};
use tokio::time::{sleep, timeout};

use super::{Problem, ProblemKind, State};

/// A voter is lagging if its last caught-up time is more than this far behind the leader's.
const LAG_MAX_MS: i64 = 10_000;
/// Maximum time to wait for the next Fetch request of a voter.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two DescribeQuorum requests during that wait.
const FETCH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the next Fetch request of each voter, and returns the voters that send none. A single
/// DescribeQuorum response does not distinguish a voter that has just stopped from a running one.
pub(super) async fn find_silent(client: &Client, quorum: Option<&Quorum>) -> BTreeSet<i32> {
    let Some(quorum) = quorum else {
        return BTreeSet::new();
    };
    // The leader reports its current time as its own last fetch time. Kafka before 3.3 reports no
    // fetch times.
    let Some(start_ms) = quorum.leader().and_then(|leader| leader.last_fetch_ms) else {
        return BTreeSet::new();
    };

    let mut silent: BTreeSet<i32> = quorum
        .voters
        .iter()
        .map(|voter| voter.id)
        .filter(|id| *id != quorum.leader)
        .collect();

    let wait_for_fetches = async {
        while !silent.is_empty() {
            sleep(FETCH_CHECK_INTERVAL).await;
            let latest = client.describe_quorum().await.unwrap_or_default();
            for voter in latest.voters {
                if voter.last_fetch_ms > Some(start_ms) {
                    silent.remove(&voter.id);
                }
            }
        }
    };
    let _ = timeout(FETCH_TIMEOUT, wait_for_fetches).await;

    silent
}

/// Returns one problem for each voter that is not caught up, or a single problem if the quorum has
/// no leader.
pub(super) fn problems(quorum: &Quorum, state: &State) -> Vec<Problem> {
    let Some(leader) = quorum.leader() else {
        let message = "The controllers are electing a leader.";
        return vec![Problem::new(ProblemKind::NoController, None, message)];
    };

    quorum
        .voters
        .iter()
        .filter(|voter| !is_caught_up(state, voter, leader))
        .map(|voter| voter_problem(quorum, voter, leader))
        .collect()
}

/// Returns the caught-up voters without which the quorum would lose its majority.
pub(super) fn required(quorum: &Quorum, state: &State) -> Vec<i32> {
    let Some(leader) = quorum.leader() else {
        return Vec::new();
    };
    let caught_up: Vec<i32> = quorum
        .voters
        .iter()
        .filter(|voter| is_caught_up(state, voter, leader))
        .map(|voter| voter.id)
        .collect();

    let majority = quorum.voters.len() / 2 + 1;
    let mut required = Vec::new();
    for &id in &caught_up {
        // A voter in maintenance may stop at any time, so it does not count towards the majority.
        let remaining = caught_up
            .iter()
            .filter(|other| **other != id && !state.is_in_maintenance(**other))
            .count();
        if remaining < majority {
            required.push(id);
        }
    }
    required
}

pub(super) fn is_caught_up(state: &State, voter: &QuorumReplica, leader: &QuorumReplica) -> bool {
    !state.silent_voters.contains(&voter.id) && !is_lagging(voter, leader)
}

/// Describes a voter that does not keep up with the leader.
fn voter_problem(quorum: &Quorum, voter: &QuorumReplica, leader: &QuorumReplica) -> Problem {
    let id = voter.id;
    let message = if has_new_disk(quorum, voter) {
        format!(
            "Controller {id} has a new disk and cannot vote. See \"Replace a disk\" in \
             docs/operating/replace-disk.md."
        )
    } else {
        format!(
            "Controller {id} is down or lags behind the active controller {}.",
            leader.id
        )
    };
    Problem::new(ProblemKind::Controller, Some(id), message)
}

/// Returns whether the voter has a new disk, with which it fetches as an observer under the same
/// node id.
fn has_new_disk(quorum: &Quorum, voter: &QuorumReplica) -> bool {
    // Compare the fetch times, because an observer entry with the old directory id remains after
    // the voter has been replaced.
    quorum
        .observers
        .iter()
        .any(|observer| observer.id == voter.id && observer.last_fetch_ms > voter.last_fetch_ms)
}

fn is_lagging(voter: &QuorumReplica, leader: &QuorumReplica) -> bool {
    if voter.id == leader.id || voter.log_end_offset >= leader.log_end_offset {
        return false;
    }

    match (leader.last_caught_up_ms, voter.last_caught_up_ms) {
        (Some(leader_ms), Some(voter_ms)) => leader_ms - voter_ms > LAG_MAX_MS,
        // Kafka before 3.3 reports no caught-up times.
        (None, _) => false,
        // The voter has never caught up with this leader.
        (Some(_), None) => true,
    }
}
