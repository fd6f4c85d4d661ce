//! Checks of the records that a share group receives, against the logs of their partition.

use anyhow::Result;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use ottla_base::TopicIdPartition;
use ottla_storage::batch::control::EndTxn;

use crate::guarantees::tolerances::DAMAGED_REPLICA_IS_NOT_CHECKED;
use crate::guarantees::{has_damage, loss_excuses, require};
use crate::load::share::reads_committed;
use crate::observer::{Batch, Log, World, parse_batches};

/// Checks a partition in a ShareFetch response of `node`.
pub fn check_acquired(
    world: &World<'_>,
    node: i32,
    id: TopicIdPartition,
    data: &PartitionData,
) -> Result<()> {
    let Some(last) = data.acquired_records.iter().map(|it| it.last_offset).max() else {
        return Ok(());
    };

    let isr = world.metadata.partition(id).map(|state| &state.isr);
    for &replica in isr.into_iter().flatten() {
        let end = world.logs.on_node(replica, id).map(Log::end_offset).max();
        require!(
            SHARE_DELIVERS_COMMITTED_RECORDS,
            end.is_none_or(|end| last < end) || loss_excuses(world, replica),
            "offset {last} is acquired, but the log of the ISR member {replica} ends at {end:?}"
        );
    }

    let batches = parse_batches(data.records.as_deref().unwrap_or_default());
    let ranges = data.acquired_records.iter();
    for offset in ranges.flat_map(|range| range.first_offset..=range.last_offset) {
        let contains = |batch: &Batch| {
            (batch.header.base_offset..=batch.header.last_offset()).contains(&offset)
        };
        require!(
            SHARE_SKIPS_NO_RECORD,
            batches.iter().any(contains),
            "offset {offset} is acquired, but the response lacks its batch"
        );

        if reads_committed(world.plan) {
            let outcomes = world.logs.on_node(node, id);
            let outcomes: Vec<_> = outcomes.filter_map(|log| outcome(log, offset)).collect();
            let is_damaged = || has_damage(world, node, |log| log.partition_id() == Some(id));
            require!(
                SHARE_DELIVERS_COMMITTED_RECORDS,
                outcomes.is_empty()
                    || outcomes.contains(&Outcome::Visible)
                    || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(is_damaged()),
                "offset {offset} is acquired with read_committed, but is {outcomes:?}"
            );
        }
    }
    Ok(())
}

/// Returns whether the group may have to skip a record. Only the local logs are known, and not the
/// object store.
pub fn may_be_aborted(world: &World<'_>, id: TopicIdPartition, offset: i64) -> bool {
    if !reads_committed(world.plan) {
        return false;
    }

    let logs = world.logs.of_partition(id);
    let outcomes: Vec<_> = logs.filter_map(|log| outcome(log, offset)).collect();
    let is_unknown = outcomes.iter().all(|outcome| *outcome == Outcome::Open);
    is_unknown || outcomes.contains(&Outcome::Aborted)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Visible,
    Aborted,
    Open,
}

/// Returns the outcome of the transaction of a record, or `None` if the log lacks the record.
fn outcome(log: &Log, offset: i64) -> Option<Outcome> {
    let header = log.batch_at(offset)?.header;
    if !header.is_transactional() || header.is_control() {
        return Some(Outcome::Visible);
    }

    let later = log.batches_from(offset);
    let mut own = later.filter(|batch| batch.header.producer_id == header.producer_id);
    Some(match own.find_map(Batch::marker) {
        Some((EndTxn::Commit, _)) => Outcome::Visible,
        Some((EndTxn::Abort, _)) => Outcome::Aborted,
        None => Outcome::Open,
    })
}
