//! Commits and fetches of offsets. Each commit has an offset of its own, by which the checks find
//! it in the log.

use anyhow::{Result, ensure};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, EndTxnRequest, InitProducerIdRequest, OffsetCommitRequest,
    OffsetFetchRequest, TopicName, TransactionalId, TxnOffsetCommitRequest,
};
use ottla_base::ErrorCode;
use ottla_client::text;

use super::link::Link;
use super::{GROUP, Group, Identity, Partitions, Protocol, TOPICS, by_topic, group_id};
use crate::cluster::{one_in, wait_up_to};

pub const TRANSACTIONAL_ID: &str = "members";

const COMMIT_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 9;
/// The version of all requests of a transaction. It works with each level of `transaction.version`.
const TRANSACTION_VERSION: i16 = 3;
const TRANSACTION_TIMEOUT_MS: i32 = 10_000;

/// Two primes, with which the offsets go up and down without repeating.
const OFFSET_STEP: i64 = 618_041;
const OFFSET_LIMIT: i64 = 1_000_003;

/// Commits an offset for the partitions that `identity` owns.
pub async fn commit(group: &Group, link: &mut Link, id: &str, identity: &Identity) -> Result<()> {
    let offset = next_offset(group);
    let partition = |index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset)
            .with_committed_leader_epoch(offset as i32 % 100)
            .with_committed_metadata(Some(text(format!("at {offset}"))))
    };
    let topic = |(name, indexes): (String, Vec<i32>)| {
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(indexes.into_iter().map(partition).collect())
    };

    let partitions = with_progress(&identity.owned);
    if partitions.is_empty() {
        return Ok(());
    }
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(id))
        .with_member_id(identity.id.clone())
        .with_group_instance_id(identity.instance.clone())
        .with_generation_id_or_member_epoch(identity.epoch)
        .with_topics(by_topic(&partitions).into_iter().map(topic).collect());

    let response = link.call(COMMIT_VERSION, &request).await?;
    for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
        link.verdict(result.error_code)?;
    }
    Ok(())
}

/// Commits an offset in a transaction on behalf of a member (KIP-447), and commits or aborts it.
pub async fn commit_in_transaction(
    group: &Group,
    link: &mut Link,
    transactions: &mut Link,
    identity: &Identity,
) -> Result<()> {
    let id = TransactionalId(text(TRANSACTIONAL_ID));
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
    let producer = transactions.call(TRANSACTION_VERSION, &init).await?;
    succeed(transactions, producer.error_code)?;

    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id.clone())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_group_id(group_id(GROUP));
    let added = transactions.call(TRANSACTION_VERSION, &add).await?;
    succeed(transactions, added.error_code)?;

    let commit = transactional_commit(group, identity)
        .with_transactional_id(id.clone())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch);
    link.call(TRANSACTION_VERSION, &commit).await?;

    // Other clients commit, fetch and delete the offsets while they are pending.
    wait_up_to(4).await;
    let end = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(!one_in(3));
    let ended = transactions.call(TRANSACTION_VERSION, &end).await?;
    succeed(transactions, ended.error_code)
}

/// Fetches the offsets of all partitions, with or without naming them.
pub async fn fetch(group: &Group, link: &mut Link, id: &str, identity: &Identity) -> Result<()> {
    let topic = |(name, indexes): (String, Vec<i32>)| {
        OffsetFetchRequestTopics::default()
            .with_name(TopicName(text(name)))
            .with_partition_indexes(indexes)
    };
    let topics = by_topic(&group.partitions_of(&TOPICS)).into_iter();

    let mut entry = OffsetFetchRequestGroup::default()
        .with_group_id(group_id(id))
        .with_topics(fastrand::bool().then(|| topics.map(topic).collect()));
    if identity.protocol == Protocol::Consumer {
        entry.member_id = Some(identity.id.clone());
        entry.member_epoch = identity.epoch;
    }
    let request = OffsetFetchRequest::default()
        .with_groups(vec![entry])
        .with_require_stable(fastrand::bool());

    let response = link.call(FETCH_VERSION, &request).await?;
    for result in &response.groups {
        link.verdict(result.error_code)?;
    }
    Ok(())
}

fn transactional_commit(group: &Group, identity: &Identity) -> TxnOffsetCommitRequest {
    let offset = next_offset(group);
    let partition = |index| {
        TxnOffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text(format!("in a transaction at {offset}"))))
    };
    let topic = |(name, indexes): (String, Vec<i32>)| {
        TxnOffsetCommitRequestTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(indexes.into_iter().map(partition).collect())
    };

    TxnOffsetCommitRequest::default()
        .with_group_id(group_id(GROUP))
        .with_member_id(identity.id.clone())
        .with_group_instance_id(identity.instance.clone())
        .with_generation_id_or_member_epoch(identity.epoch)
        .with_topics(by_topic(&identity.owned).into_iter().map(topic).collect())
}

/// Returns the partitions that have a new offset. The first partition of a topic is idle, so that
/// its offset becomes older than the retention time.
fn with_progress(partitions: &Partitions) -> Partitions {
    let mut partitions = partitions.clone();
    partitions.retain(|(_, index)| *index > 0 || one_in(20));
    partitions
}

fn next_offset(group: &Group) -> i64 {
    group.commit_count.update(|count| count + 1);
    group.commit_count.get() * OFFSET_STEP % OFFSET_LIMIT
}

fn succeed(link: &mut Link, code: i16) -> Result<()> {
    let error = link.verdict(code)?;
    ensure!(error == ErrorCode::None, "a request failed with {error:?}");
    Ok(())
}
