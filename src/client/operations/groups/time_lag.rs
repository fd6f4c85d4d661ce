//! Lag in time: the age of the first unread record of each partition, and the time until retention
//! deletes it.
//!
//! Brokers do not report the isolation level of a group. Before the last stable offset, the first
//! unread record is the first committed one. From there on, it is the first record of any
//! transaction.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::ConfigEntry;
use ottla_client::consumer::FirstRecord;
use ottla_client::transactions::TransactionFilter;
use ottla_client::{ApiError, Client, Isolation, OffsetSpec, PartitionResults, topic_names};
use tokio::time::Instant;

use super::leaders::{of_broker, offset_in, offsets_on, until};
use super::{Expiry, GroupView, OpenTransaction, PartitionView};

/// Maximum number of positions at which one call reads records.
const POSITIONS_MAX: usize = 1000;
/// Maximum number of in-flight Fetch requests per broker. Each request has one partition, because a
/// broker returns a batch that exceeds the size limit only for the first partition.
const IN_FLIGHT_MAX: usize = 8;
/// Tolerance for producers whose clock is ahead.
const CLOCK_SKEW_MAX_MS: i64 = 10_000;

/// Unread offsets of a partition. Groups at the same position share one read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    leader: i32,
    partition: TopicPartition,
    offset: i64,
    end: i64,
}

/// Content of the log at a [`Position`].
struct Unread {
    deleted: i64,
    first: Result<FirstRecord, ApiError>,
    open_transaction: Option<OpenTransaction>,
}

type Reads = BTreeMap<Position, Result<Unread, ApiError>>;
type TopicConfigs = BTreeMap<String, Result<Vec<ConfigEntry>, ApiError>>;

/// Reads the first unread record of each partition with lag, and completes the views with its age,
/// its expiry and the open transaction that it belongs to. The lag of a partition becomes 0 if only
/// transaction markers and aborted or deleted records are left.
///
/// Reads only topics that `may_read` accepts, and only the 1,000 positions with the largest lag.
/// Takes at most `limit`, and `limit` again for transactional ids. A figure that stays unknown has
/// its reason in the [`PartitionView`].
///
/// The expiry needs the settings of the topic, which are requested only if `may_describe_configs`
/// accepts it.
pub async fn add_time_lag(
    client: &Client,
    groups: &mut [GroupView],
    limit: Duration,
    may_read: impl Fn(&str) -> bool,
    may_describe_configs: impl Fn(&str) -> bool,
) {
    let positions = select_positions(groups, &may_read);
    let mut topics = topic_names(positions.iter().map(|position| &position.partition));
    topics.retain(|topic| may_describe_configs(topic));
    let deadline = Instant::now() + limit;
    let (mut reads, configs) = tokio::join!(
        read_all(client, &positions, deadline),
        read_configs(client, &topics, deadline),
    );
    add_transactional_ids(client, &mut reads, Instant::now() + limit).await;
    for group in groups {
        for partition in &mut group.partitions {
            if !partition.has_lag() {
                continue;
            }
            let result = match position(partition).map(|position| reads.get(&position)) {
                _ if !may_read(&partition.topic) => Err(reason(&denied())),
                None => Err("the end offset is unknown".to_owned()),
                Some(None) => Err(format!(
                    "only the {POSITIONS_MAX} partitions with the largest lag are read"
                )),
                Some(Some(Err(error))) => Err(reason(error)),
                Some(Some(Ok(unread))) => apply(unread, partition, group.time_ms),
            };
            partition.time_lag_error = result.err();
            partition.is_compacted = is_compacted(&configs, &partition.topic);
            if let Some(age_ms) = partition.time_lag_ms.filter(|_| partition.has_lag()) {
                match expiry(&configs, &partition.topic, age_ms) {
                    Ok((expiry, has_size_limit)) => {
                        partition.expiry = Some(expiry);
                        partition.has_size_limit = has_size_limit;
                    }
                    Err(reason) => partition.expiry_error = Some(reason),
                }
            }
        }
        group.update_totals();
    }
}

fn denied() -> ApiError {
    ApiError::new(ErrorCode::TopicAuthorizationFailed, None)
}

fn reason(error: &ApiError) -> String {
    match error.code {
        ErrorCode::TopicAuthorizationFailed => "requires read on the topic".to_owned(),
        _ => error.to_string(),
    }
}

fn position(partition: &PartitionView) -> Option<Position> {
    Some(Position {
        leader: partition.leader?,
        partition: partition.name(),
        offset: partition.offset?,
        end: partition.end?,
    })
}

/// Returns the positions to read, with the largest lag first.
fn select_positions(groups: &[GroupView], may_read: &impl Fn(&str) -> bool) -> Vec<Position> {
    let partitions = groups.iter().flat_map(|group| &group.partitions);
    let partitions =
        partitions.filter(|partition| partition.has_lag() && may_read(&partition.topic));
    let distinct: BTreeSet<Position> = partitions.filter_map(position).collect();
    let mut positions = Vec::from_iter(distinct);
    positions.sort_by_key(|position| Reverse(position.end.saturating_sub(position.offset)));
    positions.truncate(POSITIONS_MAX);
    positions
}

async fn read_all(client: &Client, positions: &[Position], deadline: Instant) -> Reads {
    let mut by_leader: BTreeMap<i32, Vec<Position>> = BTreeMap::new();
    for position in positions {
        by_leader
            .entry(position.leader)
            .or_default()
            .push(position.clone());
    }
    let mut requests = Vec::new();
    for (leader, positions) in by_leader {
        requests.push(read_on_leader(client, leader, positions, deadline));
    }
    let reads = join_all(requests).await;
    reads.into_iter().flatten().collect()
}

async fn read_on_leader(
    client: &Client,
    leader: i32,
    positions: Vec<Position>,
    deadline: Instant,
) -> Reads {
    let partitions: BTreeSet<_> = positions
        .iter()
        .map(|position| position.partition.clone())
        .collect();
    let partitions = Vec::from_iter(partitions);
    let lookup = |spec| {
        until(
            deadline,
            offsets_on(client, leader, &partitions, spec, Isolation::ReadCommitted),
        )
    };
    let (starts, stables) =
        match tokio::try_join!(lookup(OffsetSpec::Earliest), lookup(OffsetSpec::Latest)) {
            Ok(offsets) => offsets,
            Err(error) => {
                let failed = |position| (position, Err(of_broker(leader, &error)));
                return positions.into_iter().map(failed).collect();
            }
        };
    let mut reads = Reads::new();
    for chunk in positions.chunks(IN_FLIGHT_MAX) {
        let mut requests = Vec::new();
        for position in chunk {
            requests.push(read_one(client, position, &starts, &stables, deadline));
        }
        let results = join_all(requests).await;
        reads.extend(chunk.iter().cloned().zip(results));
    }
    reads
}

/// `starts` has the log start offsets, and `stables` the last stable offsets.
async fn read_one(
    client: &Client,
    position: &Position,
    starts: &PartitionResults<i64>,
    stables: &PartitionResults<i64>,
    deadline: Instant,
) -> Result<Unread, ApiError> {
    // `until` would still send the request.
    if Instant::now() >= deadline {
        let reason = "the time for reading records has expired";
        return Err(ApiError::new(ErrorCode::RequestTimedOut, Some(reason)));
    }
    let (leader, partition, end) = (position.leader, &position.partition, position.end);
    let from = offset_in(starts, partition)?.max(position.offset);
    let stable = offset_in(stables, partition)?.min(end);
    let read = |offsets, isolation| {
        until(
            deadline,
            client.first_record(leader, partition, offsets, isolation),
        )
    };
    let mut first = read(from..stable, Isolation::ReadCommitted).await;
    let mut open_transaction = None;
    if first == Ok(FirstRecord::Absent) && stable < end {
        first = read(from.max(stable)..end, Isolation::ReadUncommitted).await;
        // A group that is past the last stable offset reads uncommitted records, so the transaction
        // does not block it.
        if from <= stable {
            let producers = until(deadline, client.producers(partition, Some(leader))).await;
            let mut producers = producers.unwrap_or_default().into_iter();
            let producer = producers.find(|producer| producer.current_txn_start_offset == stable);
            open_transaction = Some(OpenTransaction {
                first_offset: stable,
                producer_id: producer.map(|producer| producer.producer_id.0),
                transactional_id: None,
                is_ongoing: None,
            });
        }
    }
    Ok(Unread {
        deleted: from - position.offset,
        first: first.map_err(|error| of_broker(leader, &error)),
        open_transaction,
    })
}

async fn add_transactional_ids(client: &Client, reads: &mut Reads, deadline: Instant) {
    let open: Vec<(&TopicPartition, &mut OpenTransaction)> = reads
        .iter_mut()
        .filter_map(|(position, unread)| {
            Some((
                &position.partition,
                unread.as_mut().ok()?.open_transaction.as_mut()?,
            ))
        })
        .collect();
    let filter = TransactionFilter {
        producer_ids: open
            .iter()
            .filter_map(|(_, open)| open.producer_id)
            .collect(),
        ..TransactionFilter::default()
    };
    if filter.producer_ids.is_empty() {
        return;
    }
    let Ok(listed) = until(deadline, client.list_transactions(&filter)).await else {
        return;
    };
    let mut described = BTreeMap::new();
    for one in &listed {
        if Instant::now() < deadline
            && let Ok(found) =
                until(deadline, client.describe_transaction(&one.transactional_id)).await
        {
            described.insert(one.producer_id, found.partitions);
        }
    }
    for (partition, open) in open {
        let found = listed
            .iter()
            .find(|listed| Some(listed.producer_id) == open.producer_id);
        open.transactional_id = found.map(|listed| listed.transactional_id.clone());
        open.is_ongoing = match found {
            Some(listed) => described
                .get(&listed.producer_id)
                .map(|partitions| partitions.contains(partition)),
            None => open.producer_id.map(|_| false),
        };
        if open.is_ongoing == Some(false) {
            // The transaction may have ended between the requests.
            let producers = until(deadline, client.producers(partition, None))
                .await
                .unwrap_or_default();
            let is_open = producers
                .iter()
                .any(|one| one.current_txn_start_offset == open.first_offset);
            open.is_ongoing = is_open.then_some(false);
        }
    }
}

async fn read_configs(
    client: &Client,
    topics: &[&str],
    deadline: Instant,
) -> Result<TopicConfigs, ApiError> {
    if topics.is_empty() {
        return Ok(TopicConfigs::new());
    }
    until(deadline, client.topic_configs(topics, None)).await
}

/// Copies the result of a read to the view. Fails with the reason if the lag in time stays unknown.
fn apply(unread: &Unread, partition: &mut PartitionView, now_ms: i64) -> Result<(), String> {
    partition.deleted = Some(unread.deleted);
    partition
        .open_transaction
        .clone_from(&unread.open_transaction);
    match *unread.first.as_ref().map_err(reason)? {
        FirstRecord::Absent => (partition.lag, partition.time_lag_ms) = (Some(0), Some(0)),
        FirstRecord::Undecided { next_offset } => {
            return Err(format!(
                "the search for the first unread record stopped at offset {next_offset}"
            ));
        }
        FirstRecord::At {
            offset,
            timestamp_ms,
        } => {
            partition.first_unread = Some(offset);
            partition.time_lag_ms = Some(age_ms(timestamp_ms, now_ms)?);
        }
    }
    Ok(())
}

fn age_ms(timestamp_ms: i64, now_ms: i64) -> Result<i64, &'static str> {
    match now_ms.saturating_sub(timestamp_ms) {
        _ if timestamp_ms < 0 => Err("the first unread record has no timestamp"),
        age_ms if age_ms < -CLOCK_SKEW_MAX_MS => {
            Err("the timestamp of the first unread record is in the future")
        }
        age_ms => Ok(age_ms.max(0)),
    }
}

fn is_compacted(configs: &Result<TopicConfigs, ApiError>, topic: &str) -> bool {
    let entries = configs
        .as_ref()
        .ok()
        .and_then(|configs| configs.get(topic)?.as_ref().ok());
    let policy = entries
        .into_iter()
        .flatten()
        .find(|entry| entry.name == "cleanup.policy");
    policy
        .and_then(|entry| entry.value.as_ref())
        .is_some_and(|policy| policy.contains("compact"))
}

/// Returns the effect of `retention.ms`, and whether `retention.bytes` applies too.
fn expiry(
    configs: &Result<TopicConfigs, ApiError>,
    topic: &str,
    age_ms: i64,
) -> Result<(Expiry, bool), String> {
    let entries = match configs.as_ref().map_err(ToString::to_string)?.get(topic) {
        Some(Ok(entries)) => entries.as_slice(),
        Some(Err(error)) if error.code != ErrorCode::TopicAuthorizationFailed => {
            return Err(error.to_string());
        }
        _ => return Err("requires describe-configs on the topic".to_owned()),
    };
    let value = |name: &str| {
        entries
            .iter()
            .find(|entry| entry.name == name)?
            .value
            .clone()
    };
    let number = |name: &str| value(name)?.parse::<i64>().ok();
    let (Some(policy), Some(retention_ms)) = (value("cleanup.policy"), number("retention.ms"))
    else {
        return Err("the broker has not returned the retention of the topic".to_owned());
    };
    let deletes = policy.contains("delete");
    let has_size_limit = deletes && number("retention.bytes").is_some_and(|bytes| bytes >= 0);
    if retention_ms < 0 || !deletes {
        return Ok((Expiry::NoTimeLimit, has_size_limit));
    }
    Ok((Expiry::InMs((retention_ms - age_ms).max(0)), has_size_limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn implausible_timestamps_have_no_age() {
        let now_ms = 1_000_000;
        assert_eq!(age_ms(400_000, now_ms), Ok(600_000));
        assert_eq!(age_ms(now_ms + 500, now_ms), Ok(0));
        for timestamp_ms in [-1, i64::MIN, now_ms + 60_000, i64::MAX] {
            assert!(age_ms(timestamp_ms, now_ms).is_err(), "{timestamp_ms}");
        }
    }

    #[test]
    fn reads_are_shared_and_limited_to_the_largest_lags() {
        let partition = |index: i32| PartitionView {
            topic: "t".to_owned(),
            partition: index,
            leader: Some(1),
            offset: Some(0),
            end: Some(index.into()),
            lag: Some(index.into()),
            ..PartitionView::default()
        };
        let group = GroupView {
            partitions: (0..=1500).map(partition).collect(),
            ..GroupView::default()
        };
        let positions = select_positions(&[group.clone(), group], &|_: &str| true);
        let ends: Vec<i64> = positions.iter().map(|position| position.end).collect();
        assert_eq!(ends, (501..=1500).rev().collect::<Vec<i64>>());
    }
}
