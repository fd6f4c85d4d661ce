//! Replication of the metadata log: appends, truncations, and both sides of a Fetch request.

use anyhow::Result;
use ottla_kraft::metadata_log::batches::{Entry, decode_first};
use ottla_storage::batch::control::ControlRecord;
use ottla_wire::messages::FetchPartition;

use super::MetadataFetch;
use super::elections::check_accepted_epoch;
use super::history::{History, Position};
use super::replicas::{Replica, is_damaged};
use super::snapshots::durable_snapshot_end;
use crate::guarantees::require;
use crate::kernel::Changes;
use crate::observer::{Batch, Cause, Exchange, FetchedPartition, Log, LogChange, Request, World};

/// The file in which a node stores the position up to which it has applied the log.
const APPLIED_FILE: &str = "committed-offset";

/// Returns the end of the sender's log according to a Fetch request.
pub fn fetch_position(partition: &FetchPartition) -> Position {
    Position {
        epoch: partition.last_fetched_epoch,
        end_offset: partition.fetch_offset,
    }
}

/// Checks a batch that no log has had before. Only the leader of its epoch may write it.
pub fn check_new_batch(
    world: &World<'_>,
    history: &History,
    replica: &Replica,
    log: &Log,
    batch: &Batch,
) -> Result<()> {
    let header = &batch.header;
    let state = replica.states.latest();
    require!(
        ONLY_LEADER_APPENDS,
        (state.leader_id, state.leader_epoch) == (log.node, header.leader_epoch),
        "{log} has the new batch with {batch}, but the node has synced {state:?}"
    );

    let previous = Position::in_log(world, log, header.base_offset);
    if let Some(term) = history.terms.get(&header.leader_epoch) {
        let is_continued = previous == Some(history.leader_end(header.leader_epoch));
        require!(
            ONLY_LEADER_APPENDS,
            is_continued && term.process == world.process(log.node),
            "{log} has continued its epoch with {batch} after a restart or a gap"
        );
        return Ok(());
    }

    let (_, entries) = decode_first(&batch.bytes)?.unwrap_or((*header, Vec::new()));
    let names_leader = matches!(
        entries.first(),
        Some(Entry::Control(ControlRecord::LeaderChange(change))) if change.leader_id == log.node
    );
    let start = previous.unwrap_or_default();
    require!(
        ONLY_LEADER_APPENDS,
        names_leader && start.epoch < header.leader_epoch,
        "{log} starts an epoch with {batch} after {start}: {entries:?}"
    );

    // A slow leader may write its first batch after a successor has committed other ones.
    let committed = world.metadata.batches.last().map(Position::after);
    if let Some(committed) = committed.filter(|it| it.epoch < header.leader_epoch) {
        require!(
            QUORUM_LEADER_HAS_COMMITTED_RECORDS,
            history.contains(start, committed),
            "node {} leads with a log up to {start}, but {committed} is committed",
            log.node
        );
    }
    Ok(())
}

/// Checks that the leaders of later epochs have a batch that has just been committed.
pub fn check_later_leaders(history: &History, batch: &Batch) -> Result<()> {
    // The batches of older epochs are committed together with one of the current epoch, and the
    // leaders in between may lack them. Only the latest leader must therefore have each batch.
    let committed = Position::after(batch);
    if let Some((&epoch, term)) = history.terms.last_key_value() {
        require!(
            QUORUM_LEADER_HAS_COMMITTED_RECORDS,
            history.contains(history.leader_end(epoch), committed),
            "node {} leads epoch {epoch} without the committed {batch}",
            term.leader
        );
    }
    Ok(())
}

/// Checks that a batch is a copy of the leader's, and follows the same batch as there.
pub fn check_copy(world: &World<'_>, history: &History, log: &Log, batch: &Batch) -> Result<()> {
    let header = &batch.header;
    let Some(term) = history.terms.get(&header.leader_epoch) else {
        return Ok(());
    };
    require!(
        METADATA_LOGS_MATCH,
        term.checksums.get(&header.base_offset) == Some(&header.crc),
        "{log} has other records at {batch} than their leader {}",
        term.leader
    );

    let expected = if header.base_offset == term.start.end_offset {
        term.start
    } else {
        Position {
            epoch: header.leader_epoch,
            end_offset: header.base_offset,
        }
    };
    let previous = Position::in_log(world, log, header.base_offset);
    require!(
        METADATA_LOGS_MATCH,
        previous == Some(expected) || is_damaged(world, log.node),
        "in {log}, {batch} follow {previous:?} instead of {expected}"
    );
    Ok(())
}

/// Checks that a node removes only batches that a snapshot replaces, or that a later leader lacks.
pub fn check_removals(
    world: &World<'_>,
    history: &History,
    replica: &mut Replica,
    change: &LogChange,
) -> Result<()> {
    let log = &change.log;
    if change.cause != Cause::Node || change.is_gone || is_damaged(world, log.node) {
        replica.announced_end = 0;
        return Ok(());
    }
    if change.removed.is_empty() {
        return Ok(());
    }

    // A leader that lacks one batch also lacks all that follow it.
    let snapshot_end = durable_snapshot_end(world, log);
    let first_lost = change.removed.iter().find(|batch| {
        batch.header.next_offset() > snapshot_end
            && batch.header.base_offset < replica.announced_end
    });
    let Some(batch) = first_lost else {
        return Ok(());
    };

    let position = Position::after(batch);
    let mut later_terms = history.terms.range(position.epoch + 1..);
    require!(
        METADATA_TRUNCATION_NEEDS_CONFLICT,
        later_terms.any(|(epoch, _)| !history.contains(history.leader_end(*epoch), position)),
        "{log} has lost {batch}, which all later leaders have, and which no synced snapshot has"
    );
    replica.announced_end = batch.header.base_offset;
    Ok(())
}

/// Checks the position up to which a node has applied the log, whenever the node stores it.
pub fn check_applied_offset(world: &World<'_>, log: &Log, changes: &Changes) -> Result<()> {
    let inode = log.directory(world.kernel).entries.get(APPLIED_FILE);
    if changes.is_remounted || !inode.is_some_and(|inode| changes.inodes.contains(inode)) {
        return Ok(());
    }
    let Some(applied) = log
        .file(world.kernel, APPLIED_FILE)
        .and_then(parse_position)
    else {
        return Ok(());
    };

    require!(
        ONLY_COMMITTED_METADATA_IS_APPLIED,
        applied.end_offset == 0 || Position::committed(world, applied.end_offset) == Some(applied),
        "node {} has applied the log up to {applied}, which is not committed",
        log.node
    );
    Ok(())
}

fn parse_position(content: &[u8]) -> Option<Position> {
    let (line, _) = str::from_utf8(content).ok()?.split_once('\n')?;
    let (end_offset, epoch) = line.split_once(' ')?;
    Some(Position {
        epoch: epoch.parse().ok()?,
        end_offset: end_offset.parse().ok()?,
    })
}

/// Checks a Fetch request of a node. The node may have changed its log since it built the request.
pub fn fetch_sent(
    world: &World<'_>,
    history: &History,
    replica: &mut Replica,
    request: &Request,
    fetch: &MetadataFetch,
) -> Result<()> {
    let Some(log) = world
        .logs
        .get(replica.log)
        .filter(|_| fetch.replica_id >= 0)
    else {
        return Ok(());
    };
    let position = fetch_position(&fetch.partition);
    let high_watermark = fetch.partition.high_watermark;
    replica.announced_end = position.end_offset.min(log.end_offset());

    if high_watermark != i64::MAX && !is_damaged(world, log.node) {
        let committed = Position::committed(world, high_watermark);
        require!(
            ONLY_COMMITTED_METADATA_IS_APPLIED,
            committed.is_some() && committed == Position::in_log(world, log, high_watermark),
            "{request} has the high watermark {high_watermark}, which covers uncommitted records"
        );
    }

    // The requests of observers commit nothing.
    if !history.voters_at(position).contains(log.node) {
        return Ok(());
    }

    let epoch = fetch.partition.current_leader_epoch;
    let state = replica.states.latest();
    require!(
        QUORUM_STATE_IS_DURABLE_FIRST,
        epoch <= state.leader_epoch,
        "{request} has epoch {epoch}, but the node has synced only {state:?}"
    );
    if is_damaged(world, log.node) {
        return Ok(());
    }

    require!(
        REPLICA_REPORTS_ITS_LOG_END,
        replica.has_ended_at(position),
        "{request} claims a log up to {position}, but it ends at {}",
        replica.positions.latest()
    );

    let last_batch = log.batch_at(position.end_offset - 1);
    if last_batch.is_some_and(|batch| Position::after(batch) == position) {
        let synced_end = log.synced_end_offset(world.kernel);
        require!(
            VOTER_SYNCS_BEFORE_FETCH,
            synced_end >= position.end_offset,
            "{request} acknowledges {position}, but the log is synced only up to {synced_end}"
        );
    }
    Ok(())
}

/// Checks a successful response to a Fetch request against the log of the leader.
pub fn fetch_served(
    world: &World<'_>,
    history: &History,
    replica: &mut Replica,
    exchange: &Exchange,
    fetched: &FetchedPartition,
) -> Result<()> {
    let request = &exchange.request;
    let response = &fetched.response;
    let epoch = fetched.requested.current_leader_epoch;
    check_accepted_epoch(replica, exchange, epoch)?;

    let term = history.terms.get(&epoch);
    require!(
        ONE_LEADER_PER_EPOCH,
        term.is_some_and(|term| term.process == Some(exchange.server)),
        "{request} was served by a process that does not lead epoch {epoch}"
    );

    let leader_end = history.leader_end(epoch);
    if let Some(last) = fetched.batches.last() {
        require!(
            METADATA_LOGS_MATCH,
            history.contains(leader_end, Position::after(last)),
            "the response to {request} has {last}, which the leader of epoch {epoch} never had"
        );
        replica.announced_end = replica.announced_end.max(last.header.next_offset());

        let served_end = Position::after(last).max(*replica.served_ends.latest());
        replica.served_ends.set(world.now, served_end);
    }

    // A snapshot replaces the whole log of the follower.
    if response.snapshot_id.end_offset >= 0 {
        return Ok(());
    }

    let position = fetch_position(&fetched.requested);
    let is_matching = history.contains(leader_end, position);
    let common = history.end_of_epoch(leader_end, position.epoch);
    let diverging = Position {
        epoch: response.diverging_epoch.epoch,
        end_offset: response.diverging_epoch.end_offset,
    };

    // A request may be ahead of the log, which can grow before the response is written.
    let was_ahead = diverging.epoch == epoch
        && position > diverging
        && may_be_log_end(history, replica, exchange, diverging);

    // A leader forgets where an epoch has ended when it deletes that part of its log. The follower
    // then truncates to the log start offset, and gets a snapshot with its next request.
    let log_start = response.log_start_offset;
    let is_correct = if diverging.end_offset < 0 {
        is_matching
    } else if common.end_offset <= log_start {
        diverging.end_offset <= log_start
    } else {
        was_ahead || (!is_matching && diverging == common)
    };
    require!(
        QUORUM_LEADER_REPORTS_DIVERGENCE,
        is_correct,
        "the response to {request} for {position} reports a divergence at {diverging}, but the \
         leader's log has {common}, and starts at {log_start}"
    );
    Ok(())
}

/// Returns whether a leader may have read `end` as the end of its log while it handled a request.
fn may_be_log_end(
    history: &History,
    replica: &Replica,
    exchange: &Exchange,
    end: Position,
) -> bool {
    let received_at = exchange.received_at;
    if replica.positions.since(received_at).any(|it| *it == end) {
        return true;
    }

    // The leader advances its log end offset after the write, so the file can be one batch ahead
    // while the writing thread is delayed. A batch that the leader has served is past that point.
    let written = *replica.positions.before(received_at);
    let term = history.terms.get(&written.epoch);
    let last_batch = term.and_then(|term| term.checksums.range(..written.end_offset).next_back());

    written.epoch == end.epoch
        && last_batch.is_some_and(|(base_offset, _)| *base_offset == end.end_offset)
        && *replica.served_ends.before(received_at) <= end
}
