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
use ottla_client::transactions::{TransactionFilter, TransactionListing};
use ottla_client::{ApiError, Client, Isolation, OffsetSpec, PartitionResults, topic_names};
use tokio::time::Instant;

use super::leaders::{of_broker, offset_in, offsets_on, until};
use super::{
    Expiry, Filter, FirstRecords, GroupView, OpenTransaction, PartitionView, RESPONSE_TIMEOUT,
};

/// Maximum number of positions at which one call reads records.
const POSITIONS_MAX: usize = 1000;
/// Maximum number of in-flight Fetch requests per broker. Each request has one partition, because a
/// broker returns a batch that exceeds the size limit only for the first partition.
const IN_FLIGHT_MAX: usize = 8;
/// Tolerance for producers whose clock is ahead.
const CLOCK_SKEW_MAX_MS: i64 = 10_000;
/// The reason for an unknown lag in time if the user may not read the topic.
const READ_DENIED: &str = "requires read on the topic";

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
    /// Number of unread offsets before the log start offset.
    deleted: i64,
    first: Result<FirstRecord, ApiError>,
    open_transaction: Option<OpenTransaction>,
}

/// The log start offsets and the last stable offsets of the partitions of one leader.
struct LogBounds {
    starts: PartitionResults<i64>,
    last_stable: PartitionResults<i64>,
}

type Reads = BTreeMap<Position, Result<Unread, ApiError>>;
type TopicConfigs = BTreeMap<String, Result<Vec<ConfigEntry>, ApiError>>;

/// Reads first unread records on behalf of a user.
#[derive(Clone, Copy)]
pub struct RecordReader<'a> {
    /// Time limit for the records, and again for the transactional ids.
    pub limit: Duration,
    /// The permissions of the user, for a client that has more. The filters get the name of a topic
    /// or a transactional id.
    pub may_read: Filter<'a>,
    pub may_describe_configs: Filter<'a>,
    pub may_describe_transaction: Filter<'a>,
    pub cache: Option<&'a FirstRecords>,
}

impl RecordReader<'_> {
    /// Requests everything, and leaves the authorization to the brokers.
    pub const UNRESTRICTED: Self = Self {
        limit: RESPONSE_TIMEOUT,
        may_read: &|_| true,
        may_describe_configs: &|_| true,
        may_describe_transaction: &|_| true,
        cache: None,
    };

    /// Reads the first unread record of each partition with lag, and completes the views with its
    /// age, its expiry and the open transaction that it belongs to. The lag of a partition becomes
    /// 0 if only transaction markers and aborted or deleted records are left.
    ///
    /// Reads only the 1,000 positions with the largest lag. A figure that stays unknown has its
    /// reason in the [`PartitionView`].
    pub async fn add_time_lag(&self, client: &Client, groups: &mut [GroupView]) {
        let positions = select_positions(groups, &self.may_read);
        let mut topics = topic_names(positions.iter().map(|position| &position.partition));
        topics.retain(|topic| (self.may_describe_configs)(topic));

        let deadline = Instant::now() + self.limit;
        let (mut reads, configs) = tokio::join!(
            read_all(client, &positions, self.cache, deadline),
            read_configs(client, &topics, deadline),
        );

        add_transactional_ids(client, &mut reads, Instant::now() + self.limit).await;
        for (_, transaction) in open_transactions(&mut reads) {
            let id = &mut transaction.transactional_id;
            id.take_if(|id| !(self.may_describe_transaction)(id));
        }

        let confirmation_deadline = Instant::now() + self.limit;
        for group in groups {
            for partition in group.partitions.iter_mut().filter(|view| view.has_lag()) {
                let result = if (self.may_read)(&partition.topic) {
                    find_read(&reads, partition)
                        .and_then(|unread| apply(unread, partition, group.time_ms))
                } else {
                    Err(READ_DENIED.to_owned())
                };
                partition.time_lag_error = result.err();
                add_retention(partition, &configs);
            }
            confirm_deletions(client, group, confirmation_deadline).await;
            group.update_totals();
        }
    }
}

/// Corrects the deleted records by the current offsets of the group. Kafka Streams deletes the
/// records of a repartition topic just after its commit, which may be after the view was read.
async fn confirm_deletions(client: &Client, group: &mut GroupView, deadline: Instant) {
    let has_deletion = |view: &PartitionView| view.deleted.is_some_and(|deleted| deleted > 0);
    if !group.partitions.iter().any(has_deletion) || Instant::now() >= deadline {
        return;
    }
    let Ok(offsets) = until(deadline, client.group_offsets(&group.group)).await else {
        return;
    };

    for view in &mut group.partitions {
        if let Some((deleted, earlier)) = view.deleted.zip(view.offset)
            && let Some(current) = offsets.get(&view.name())
        {
            let advance = current.offset.saturating_sub(earlier).max(0);
            view.deleted = Some((deleted - advance).max(0));
        }
    }
}

/// Returns the result of the read at the position of a partition, or the reason why there is none.
fn find_read<'a>(reads: &'a Reads, partition: &PartitionView) -> Result<&'a Unread, String> {
    let Some(position) = position(partition) else {
        return Err("the end offset is unknown".to_owned());
    };

    match reads.get(&position) {
        Some(Ok(unread)) => Ok(unread),
        Some(Err(error)) => Err(reason(error)),
        None => Err(format!(
            "only the {POSITIONS_MAX} partitions with the largest lag are read"
        )),
    }
}

/// Sets the fields of the view that depend on the configs of the topic.
fn add_retention(partition: &mut PartitionView, configs: &Result<TopicConfigs, ApiError>) {
    partition.is_compacted = is_compacted(configs, &partition.topic);

    // The read may have shown that the partition has no unread records.
    if partition.has_lag()
        && let Some(age_ms) = partition.time_lag_ms
    {
        match retention(configs, &partition.topic) {
            Ok(retention) => {
                partition.expiry = Some(retention.expiry(age_ms));
                partition.has_size_limit = retention.has_size_limit;
            }
            Err(reason) => partition.expiry_error = Some(reason),
        }
    }
}

/// Formats the error of a read for the user.
fn reason(error: &ApiError) -> String {
    match error.code {
        ErrorCode::TopicAuthorizationFailed => READ_DENIED.to_owned(),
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
    let distinct: BTreeSet<Position> = groups
        .iter()
        .flat_map(|group| &group.partitions)
        .filter(|partition| partition.has_lag() && may_read(&partition.topic))
        .filter_map(position)
        .collect();

    let mut positions = Vec::from_iter(distinct);
    positions.sort_by_key(|position| Reverse(position.end.saturating_sub(position.offset)));
    positions.truncate(POSITIONS_MAX);
    positions
}

/// Reads the positions on all leaders concurrently.
async fn read_all(
    client: &Client,
    positions: &[Position],
    cache: Option<&FirstRecords>,
    deadline: Instant,
) -> Reads {
    let mut by_leader: BTreeMap<i32, Vec<Position>> = BTreeMap::new();
    for position in positions {
        let of_leader = by_leader.entry(position.leader).or_default();
        of_leader.push(position.clone());
    }

    let mut requests = Vec::new();
    for (leader, positions) in by_leader {
        requests.push(read_on_leader(client, leader, positions, cache, deadline));
    }

    let reads = join_all(requests).await;
    reads.into_iter().flatten().collect()
}

async fn read_on_leader(
    client: &Client,
    leader: i32,
    positions: Vec<Position>,
    cache: Option<&FirstRecords>,
    deadline: Instant,
) -> Reads {
    let bounds = match read_bounds(client, leader, &positions, deadline).await {
        Ok(bounds) => bounds,
        Err(error) => {
            let failed = |position| (position, Err(of_broker(leader, &error)));
            return positions.into_iter().map(failed).collect();
        }
    };

    let mut reads = Reads::new();
    for chunk in positions.chunks(IN_FLIGHT_MAX) {
        let mut requests = Vec::new();
        for position in chunk {
            requests.push(read_one(client, position, &bounds, cache, deadline));
        }
        let results = join_all(requests).await;
        reads.extend(chunk.iter().cloned().zip(results));
    }

    reads
}

async fn read_bounds(
    client: &Client,
    leader: i32,
    positions: &[Position],
    deadline: Instant,
) -> Result<LogBounds, ApiError> {
    let partitions: BTreeSet<_> = positions
        .iter()
        .map(|position| position.partition.clone())
        .collect();
    let partitions = Vec::from_iter(partitions);

    // With `read_committed`, the latest offset is the last stable offset.
    let lookup = |spec| {
        let request = offsets_on(client, leader, &partitions, spec, Isolation::ReadCommitted);
        until(deadline, request)
    };
    let (starts, last_stable) =
        tokio::try_join!(lookup(OffsetSpec::Earliest), lookup(OffsetSpec::Latest))?;
    Ok(LogBounds {
        starts,
        last_stable,
    })
}

/// Finds the first unread record at a position.
async fn read_one(
    client: &Client,
    position: &Position,
    bounds: &LogBounds,
    cache: Option<&FirstRecords>,
    deadline: Instant,
) -> Result<Unread, ApiError> {
    // `until` polls a request before it checks the deadline, so it would still send it.
    if Instant::now() >= deadline {
        let reason = "the time for reading records has expired";
        return Err(ApiError::new(ErrorCode::RequestTimedOut, Some(reason)));
    }

    let Position {
        leader,
        ref partition,
        offset,
        end,
    } = *position;
    // Retention may have deleted the first unread offsets.
    let start = offset_in(&bounds.starts, partition)?.max(offset);
    // The last stable offset was read later than `end`, so it may have passed it.
    let last_stable = offset_in(&bounds.last_stable, partition)?.min(end);
    let read = |offsets, isolation| {
        let request = client.first_record(leader, partition, offsets, isolation);
        until(deadline, request)
    };

    let first_committed = match cache.and_then(|cache| cache.get(partition, start)) {
        Some(record) => Ok(record),
        None => {
            let result = read(start..last_stable, Isolation::ReadCommitted).await;
            if let (Some(cache), Ok(record)) = (cache, &result) {
                cache.insert(partition, start, *record);
            }
            result
        }
    };

    // The search continues after the last stable offset if no committed record is left before it.
    let has_reached_transaction = first_committed == Ok(FirstRecord::Absent) && last_stable < end;
    let first = if has_reached_transaction {
        read(start.max(last_stable)..end, Isolation::ReadUncommitted).await
    } else {
        first_committed
    };

    // A group that is past the last stable offset reads uncommitted records, so the transaction
    // does not block it.
    let open_transaction = if has_reached_transaction && start <= last_stable {
        Some(transaction_at(client, position, last_stable, deadline).await)
    } else {
        None
    };

    Ok(Unread {
        deleted: start - offset,
        first: first.map_err(|error| of_broker(leader, &error)),
        open_transaction,
    })
}

/// Returns the open transaction that starts at `first_offset`, with its producer id if the leader
/// reports it.
async fn transaction_at(
    client: &Client,
    position: &Position,
    first_offset: i64,
    deadline: Instant,
) -> OpenTransaction {
    let request = client.producers(&position.partition, Some(position.leader));
    let producers = until(deadline, request).await.unwrap_or_default();
    let producer = producers
        .iter()
        .find(|producer| producer.current_txn_start_offset == first_offset);

    OpenTransaction {
        first_offset,
        producer_id: producer.map(|producer| producer.producer_id.0),
        transactional_id: None,
        is_ongoing: None,
    }
}

/// Sets `transactional_id` and `is_ongoing` of the open transactions, as far as the transaction
/// coordinators report them.
async fn add_transactional_ids(client: &Client, reads: &mut Reads, deadline: Instant) {
    let transactions = open_transactions(reads);

    let filter = TransactionFilter {
        producer_ids: transactions
            .iter()
            .filter_map(|(_, transaction)| transaction.producer_id)
            .collect(),
        ..TransactionFilter::default()
    };
    // An empty filter would list all transactions.
    if filter.producer_ids.is_empty() {
        return;
    }
    let Ok(listed) = until(deadline, client.list_transactions(&filter)).await else {
        return;
    };

    let partitions_by_producer = describe_partitions(client, &listed, deadline).await;

    for (partition, transaction) in transactions {
        // Without the producer, which the leader has not reported, the state stays unknown.
        let Some(producer_id) = transaction.producer_id else {
            continue;
        };

        let entry = listed.iter().find(|entry| entry.producer_id == producer_id);
        transaction.transactional_id = entry.map(|entry| entry.transactional_id.clone());

        let is_ongoing = match partitions_by_producer.get(&producer_id) {
            // The producer's current transaction may be a later one, without this partition.
            Some(partitions) => partitions.contains(partition),
            // No coordinator lists the producer.
            None if entry.is_none() => false,
            // The transaction could not be described.
            None => continue,
        };

        if is_ongoing {
            transaction.is_ongoing = Some(true);
            continue;
        }

        // The transaction may merely have ended between the requests, so the leader must confirm
        // that it is open without a coordinator.
        if is_still_open(client, partition, transaction.first_offset, deadline).await {
            transaction.is_ongoing = Some(false);
        }
    }
}

/// Returns the partitions of each listed transaction, by producer id. Omits the transactions that
/// cannot be described before the deadline.
async fn describe_partitions(
    client: &Client,
    listed: &[TransactionListing],
    deadline: Instant,
) -> BTreeMap<i64, Vec<TopicPartition>> {
    let mut partitions_by_producer = BTreeMap::new();
    for entry in listed {
        // `until` polls a request before it checks the deadline, so it would still send it.
        if Instant::now() >= deadline {
            break;
        }

        let request = client.describe_transaction(&entry.transactional_id);
        if let Ok(described) = until(deadline, request).await {
            partitions_by_producer.insert(entry.producer_id, described.partitions);
        }
    }
    partitions_by_producer
}

/// Returns the open transactions that the reads have found, with their partitions.
fn open_transactions(reads: &mut Reads) -> Vec<(&TopicPartition, &mut OpenTransaction)> {
    let mut transactions = Vec::new();
    for (position, read) in reads {
        if let Ok(unread) = read
            && let Some(transaction) = &mut unread.open_transaction
        {
            transactions.push((&position.partition, transaction));
        }
    }
    transactions
}

/// Returns whether the leader confirms that a transaction is open at `first_offset`.
async fn is_still_open(
    client: &Client,
    partition: &TopicPartition,
    first_offset: i64,
    deadline: Instant,
) -> bool {
    let request = client.producers(partition, None);
    let producers = until(deadline, request).await.unwrap_or_default();
    producers
        .iter()
        .any(|producer| producer.current_txn_start_offset == first_offset)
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
        FirstRecord::Absent => {
            partition.lag = Some(0);
            partition.time_lag_ms = Some(0);
        }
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

/// Returns the age of a record, or the reason why its timestamp is not plausible.
fn age_ms(timestamp_ms: i64, now_ms: i64) -> Result<i64, &'static str> {
    if timestamp_ms < 0 {
        return Err("the first unread record has no timestamp");
    }

    let age_ms = now_ms.saturating_sub(timestamp_ms);
    if age_ms < -CLOCK_SKEW_MAX_MS {
        return Err("the timestamp of the first unread record is in the future");
    }
    Ok(age_ms.max(0))
}

fn config_value<'a>(entries: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    let entry = entries.iter().find(|entry| entry.name == name)?;
    entry.value.as_deref()
}

/// Returns whether a topic is known to be compacted.
fn is_compacted(configs: &Result<TopicConfigs, ApiError>, topic: &str) -> bool {
    let Ok(configs) = configs else {
        return false;
    };
    let Some(Ok(entries)) = configs.get(topic) else {
        return false;
    };
    config_value(entries, "cleanup.policy").is_some_and(|policy| policy.contains("compact"))
}

/// The limits by which a topic deletes its records.
struct Retention {
    /// `retention.ms`, if it applies.
    time_limit_ms: Option<i64>,
    /// Whether `retention.bytes` applies.
    has_size_limit: bool,
}

impl Retention {
    /// Returns when the time limit lets the broker delete a record of this age.
    fn expiry(&self, age_ms: i64) -> Expiry {
        match self.time_limit_ms {
            Some(limit_ms) => Expiry::InMs((limit_ms - age_ms).max(0)),
            None => Expiry::NoTimeLimit,
        }
    }
}

/// Returns the retention of a topic, or the reason why it is unknown.
fn retention(configs: &Result<TopicConfigs, ApiError>, topic: &str) -> Result<Retention, String> {
    let configs = configs.as_ref().map_err(ToString::to_string)?;
    let entries = match configs.get(topic) {
        Some(Ok(entries)) => entries.as_slice(),
        Some(Err(error)) if error.code != ErrorCode::TopicAuthorizationFailed => {
            return Err(error.to_string());
        }
        // The request was denied, or it has omitted the topic because of `may_describe_configs`.
        _ => return Err("requires describe-configs on the topic".to_owned()),
    };

    let number = |name: &str| config_value(entries, name)?.parse::<i64>().ok();
    let missing = "the broker has not returned the retention of the topic";
    let policy = config_value(entries, "cleanup.policy").ok_or(missing)?;
    let retention_ms = number("retention.ms").ok_or(missing)?;

    let deletes = policy.contains("delete");
    Ok(Retention {
        time_limit_ms: (deletes && retention_ms >= 0).then_some(retention_ms),
        has_size_limit: deletes && number("retention.bytes").is_some_and(|bytes| bytes >= 0),
    })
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
