//! Health of a cluster: what is wrong with it, and which nodes have to keep running.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_client::quorum::{Quorum, QuorumReplica};
use ottla_client::{Client, ClientError, Topic};
use serde::Serialize;
use tokio::time::timeout;

use super::output::count;

const MIN_INSYNC: &str = "min.insync.replicas";
/// A voter lags if it last had the whole metadata log more than this time before the leader.
const LAG_MAX_MS: i64 = 10_000;
/// A log directory with less free space is reported as full, because a batch of the default maximum size does not fit.
const FULL_BELOW_BYTES: i64 = 1 << 20;
/// Timeout for the responses of the active controller and of each broker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of partitions that a message names.
const NAMED_MAX: usize = 3;

#[derive(Debug, Default, Serialize)]
pub struct Health {
    pub healthy: bool,
    pub brokers: usize,
    pub partitions: usize,
    pub controller: Option<i32>,
    pub problems: Vec<String>,
    pub required_nodes: Vec<RequiredNode>,
}

/// A node that cannot be stopped now without an interruption.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RequiredNode {
    pub id: i32,
    pub reason: String,
}

/// State of a cluster from which its health is derived.
#[derive(Debug, Default)]
pub struct State {
    pub topics: Vec<Topic>,
    /// Descriptions of the damaged replicas.
    pub damaged_replicas: Vec<String>,
    pub min_insync: BTreeMap<String, usize>,
    pub brokers: Vec<i32>,
    pub fenced: Vec<i32>,
    /// Broker and path of the log directories that have failed or are full.
    pub unwritable_dirs: Vec<(i32, String)>,
    /// `None` if it is unknown. ZooKeeper-based clusters have no quorum.
    pub quorum: Option<Quorum>,
    /// Whether the brokers cannot reach an active controller.
    pub has_no_controller: bool,
}

impl State {
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let nodes = client.describe_nodes(true).await?;
        let topics = client.all_topics().await?;
        let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let configs = client.topic_configs(&names, Some(MIN_INSYNC)).await?;
        // Topics whose configs the user may not describe are left out.
        let min_insync = configs.into_iter().filter_map(|(topic, configs)| {
            let min_insync = configs.ok()?.into_iter().next()?.value?;
            Some((topic, min_insync.parse().ok()?))
        });
        let min_insync = min_insync.collect();
        let with_state = |is_fenced: bool| -> Vec<i32> {
            let nodes = nodes.iter().filter(move |(_, fenced)| *fenced == is_fenced);
            nodes.map(|(node, _)| node.id).collect()
        };
        // Brokers forward this request to the active controller, and answer late or not at all if there is none.
        let quorum = timeout(RESPONSE_TIMEOUT, client.describe_quorum()).await;
        let has_no_controller = matches!(
            quorum,
            Err(_) | Ok(Err(ClientError::TimedOut { .. } | ClientError::NoController))
        );
        let brokers = with_state(false);
        let dirs = join_all(brokers.iter().map(|id| check_log_dirs(client, *id))).await;
        let (dirs, damaged): (Vec<_>, Vec<_>) = dirs.into_iter().unzip();
        Ok(Self {
            damaged_replicas: damaged.concat(),
            unwritable_dirs: dirs.concat(),
            brokers,
            fenced: with_state(true),
            has_no_controller,
            quorum: quorum.ok().and_then(Result::ok),
            min_insync,
            topics,
        })
    }
}

/// Returns the log directories of a broker that have failed or are full, and its damaged replicas. Returns none if the broker does
/// not answer, or if the user may not describe the cluster.
async fn check_log_dirs(client: &Client, broker: i32) -> (Vec<(i32, String)>, Vec<String>) {
    let Ok(Ok(dirs)) = timeout(RESPONSE_TIMEOUT, client.log_dirs(broker)).await else {
        return Default::default();
    };
    let unwritable = dirs
        .iter()
        .filter(|dir| dir.error_code != 0 || (0..FULL_BELOW_BYTES).contains(&dir.usable_bytes))
        .map(|dir| (broker, dir.log_dir.to_string()));
    let mut damaged = Vec::new();
    for topic in dirs.iter().flat_map(|dir| &dir.topics) {
        for replica in &topic.partitions {
            let (name, index, offset) = (&topic.name, replica.partition_index, replica.first_damaged_offset);
            if offset >= 0 {
                damaged.push(format!(
                    "The replica of {name}-{index} on broker {broker} is damaged at offset {offset}."
                ));
            }
        }
    }
    (unwritable.collect(), damaged)
}

/// Partitions with a problem.
#[derive(Default)]
struct Affected(Vec<String>);

impl Affected {
    fn report(&self, problems: &mut Vec<String>, what: &str) {
        if !self.0.is_empty() {
            problems.push(format!(
                "{} {what}: {}",
                count(self.0.len(), "partition"),
                names(&self.0)
            ));
        }
    }
}

impl Health {
    pub fn of(state: &State) -> Self {
        let mut problems = Vec::new();
        if state.has_no_controller {
            problems.push("There is no active controller: topics and leaders cannot change.".to_owned());
        }
        let partitions = check_partitions(state, &mut problems);
        for id in &state.fenced {
            problems.push(format!(
                "Broker {id} is fenced: the controller receives no heartbeats from it."
            ));
        }
        for (id, path) in &state.unwritable_dirs {
            problems.push(format!(
                "The log directory {path} of broker {id} is full or has failed."
            ));
        }
        problems.extend_from_slice(&state.damaged_replicas);
        let mut required = required_brokers(state);
        if let Some(quorum) = &state.quorum {
            check_quorum(quorum, &mut problems, &mut required);
        }
        let required_nodes = required
            .into_iter()
            .map(|(id, reason)| RequiredNode { id, reason });
        Self {
            healthy: problems.is_empty(),
            brokers: state.brokers.len(),
            partitions,
            controller: state.quorum.as_ref().map(|quorum| quorum.leader),
            problems,
            required_nodes: required_nodes.collect(),
        }
    }
}

fn check_partitions(state: &State, problems: &mut Vec<String>) -> usize {
    let (mut offline, mut few, mut behind) = (Affected::default(), Affected::default(), Affected::default());
    let mut total = 0;
    for topic in &state.topics {
        let min_insync = state.min_insync.get(&topic.name).copied().unwrap_or(1);
        for partition in &topic.partitions {
            total += 1;
            let affected = if partition.leader.is_none() {
                &mut offline
            } else if partition.isr.len() < min_insync {
                &mut few
            } else if partition.isr.len() < partition.replicas.len() {
                &mut behind
            } else {
                continue;
            };
            affected.0.push(format!("{}-{}", topic.name, partition.index));
        }
    }
    offline.report(problems, "offline (no reads and writes)");
    few.report(
        problems,
        "with fewer in-sync replicas than min.insync.replicas (no writes with acks=all)",
    );
    behind.report(problems, "under-replicated");
    total
}

/// Returns the brokers without which partitions would become unavailable.
fn required_brokers(state: &State) -> BTreeMap<i32, String> {
    let mut required: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    for topic in &state.topics {
        let min_insync = state.min_insync.get(&topic.name).copied().unwrap_or(1).max(1);
        for partition in &topic.partitions {
            // With fewer replicas, the partition is unavailable already.
            if partition.leader.is_some() && partition.isr.len() == min_insync {
                for id in &partition.isr {
                    let name = format!("{}-{}", topic.name, partition.index);
                    required.entry(*id).or_default().push(name);
                }
            }
        }
    }
    let reason = |partitions: Vec<String>| {
        let (count, names) = (count(partitions.len(), "partition"), names(&partitions));
        format!("{count} would become unavailable: {names}")
    };
    required
        .into_iter()
        .map(|(id, partitions)| (id, reason(partitions)))
        .collect()
}

fn check_quorum(quorum: &Quorum, problems: &mut Vec<String>, required: &mut BTreeMap<i32, String>) {
    let Some(leader) = quorum.leader() else {
        problems.push("The controllers are electing a leader.".to_owned());
        return;
    };
    let lagging: BTreeSet<i32> = quorum
        .voters
        .iter()
        .filter(|voter| is_lagging(voter, leader))
        .map(|voter| voter.id)
        .collect();
    for id in &lagging {
        problems.push(format!(
            "Controller {id} is down or lags behind the active controller {}.",
            leader.id
        ));
    }
    let majority = quorum.voters.len() / 2 + 1;
    if quorum.voters.len() - lagging.len() == majority {
        for voter in quorum.voters.iter().filter(|voter| !lagging.contains(&voter.id)) {
            let reason = required.entry(voter.id).or_default();
            if !reason.is_empty() {
                reason.push_str("; ");
            }
            reason.push_str("the controllers would lose their majority");
        }
    }
}

fn is_lagging(voter: &QuorumReplica, leader: &QuorumReplica) -> bool {
    if voter.id == leader.id || voter.log_end_offset >= leader.log_end_offset {
        return false;
    }
    match (leader.last_caught_up_ms, voter.last_caught_up_ms) {
        (Some(leader), Some(voter)) => leader - voter > LAG_MAX_MS,
        // Before Kafka 3.3 the times are unknown.
        (None, _) => false,
        (Some(_), None) => true,
    }
}

fn names(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMED_MAX).map(String::as_str).collect();
    match names.len().saturating_sub(NAMED_MAX) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_client::Partition;

    use super::*;

    fn topic(name: &str, leader: Option<i32>, replicas: &[i32], isr: &[i32]) -> Topic {
        let partition = Partition {
            index: 0,
            leader,
            leader_epoch: 0,
            replicas: replicas.to_vec(),
            isr: isr.to_vec(),
            offline: Vec::new(),
            elr: None,
            last_known_elr: None,
        };
        Topic {
            name: name.to_owned(),
            id: Uuid::nil(),
            is_internal: false,
            partitions: vec![partition],
            authorized_operations: i32::MIN,
        }
    }

    fn quorum(caught_up_ms: &[i64]) -> Quorum {
        let voter = |(index, caught_up_ms): (usize, &i64)| QuorumReplica {
            id: index as i32 + 1,
            directory: Uuid::nil(),
            log_end_offset: *caught_up_ms,
            last_fetch_ms: None,
            last_caught_up_ms: Some(*caught_up_ms),
        };
        Quorum {
            leader: 1,
            voters: caught_up_ms.iter().enumerate().map(voter).collect(),
            ..Quorum::default()
        }
    }

    #[test]
    fn single_copies_are_no_problem_but_their_broker_is_required() {
        let health = Health::of(&State {
            topics: vec![
                topic("a", Some(1), &[1], &[1]),
                topic("b", Some(1), &[1, 2, 3], &[1, 2, 3]),
            ],
            brokers: vec![1, 2, 3],
            quorum: Some(quorum(&[90_000, 90_000, 90_000])),
            ..State::default()
        });
        assert!(health.healthy, "{:?}", health.problems);
        let reason = "1 partition would become unavailable: a-0".to_owned();
        assert_eq!(health.required_nodes, [RequiredNode { id: 1, reason }]);
    }

    #[test]
    fn everything_that_is_wrong_is_reported() {
        let health = Health::of(&State {
            topics: vec![
                topic("a", None, &[3], &[3]),
                topic("b", Some(1), &[1, 2, 3], &[1, 2]),
                topic("c", Some(1), &[1, 3], &[1]),
            ],
            min_insync: BTreeMap::from([("b".to_owned(), 2), ("c".to_owned(), 2)]),
            brokers: vec![1, 2],
            fenced: vec![3],
            damaged_replicas: Vec::new(),
            unwritable_dirs: vec![(2, "/data".to_owned())],
            quorum: Some(quorum(&[90_000, 90_000, 10_000])),
            has_no_controller: false,
        });
        assert!(!health.healthy);
        assert_eq!(
            health.problems,
            [
                "1 partition offline (no reads and writes): a-0",
                "1 partition with fewer in-sync replicas than min.insync.replicas (no writes with acks=all): c-0",
                "1 partition under-replicated: b-0",
                "Broker 3 is fenced: the controller receives no heartbeats from it.",
                "The log directory /data of broker 2 is full or has failed.",
                "Controller 3 is down or lags behind the active controller 1.",
            ]
        );
        let required: Vec<i32> = health.required_nodes.iter().map(|node| node.id).collect();
        assert_eq!(required, [1, 2]);
    }
}
