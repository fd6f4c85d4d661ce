//! Packs the records of a state machine into batches: as few as the maximum batch size allows, with
//! records that belong together in the same batch.
//!
//! For each command, a coordinator's state machine returns an *outcome*: records, the responses
//! that wait for their commit, and the action after the commit (`then`). This module converts
//! outcomes to *units*, groups of records that are never divided, and fills each batch with whole
//! units.

use bytes::Bytes;
use ottla_base::ErrorCode;
use ottla_coordinator::records::Encoded;
use ottla_coordinator::{AfterCommit, Machine, Outcome, Token};
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec, HEADER_BYTES};

use super::transaction::{InTransaction, batch_options};

/// Upper limit of a record's overhead besides its key and value: lengths, attributes and deltas.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// Records that are appended together, and the action that follows their commit.
pub(super) struct Unit<M: Machine> {
    pub records: Vec<M::Record>,
    /// The encoding of each of `records`.
    pub encoded: Vec<Encoded>,
    /// Responses to send after the commit.
    pub delayed_responses: Vec<(Token, M::Response)>,
    pub then: AfterCommit<M>,
    pub transaction: Option<InTransaction>,
    /// Whether the next unit has further records of the same outcome.
    is_continued: bool,
    /// Upper limit of the size of the records in a batch.
    size_bytes: usize,
}

/// The responses and the action of records that were not committed, and the error to report.
pub(super) struct FailedWrite<M: Machine> {
    pub delayed_responses: Vec<(Token, M::Response)>,
    pub then: AfterCommit<M>,
    pub error: ErrorCode,
}

impl<M: Machine> FailedWrite<M> {
    /// Returns the failure of records that exceed a size limit.
    fn too_large(delayed_responses: Vec<(Token, M::Response)>, then: AfterCommit<M>) -> Self {
        Self {
            delayed_responses,
            then,
            error: ErrorCode::UnknownServerError,
        }
    }
}

/// Converts the outcome of a command to units that are appended as a whole. There is one unit,
/// unless the records may be split and are too large for one batch.
pub(super) fn units<M: Machine>(
    outcome: Outcome<M>,
    transaction: Option<InTransaction>,
    batch_bytes_max: usize,
) -> Result<Vec<Unit<M>>, FailedWrite<M>> {
    let Outcome {
        records,
        splittable,
        delayed_responses,
        then,
        ..
    } = outcome;

    // Records that must stay together have to fit into one batch, so their encoding stops at that
    // size.
    let capacity = batch_bytes_max.saturating_sub(HEADER_BYTES);
    let bytes_max = if splittable { usize::MAX } else { capacity };
    let Some(encoded) = encode_all::<M>(&records, bytes_max) else {
        // The records are too large, or a string or an array of the request is too long for its
        // field. Only this request fails.
        return Err(FailedWrite::too_large(delayed_responses, then));
    };

    let size_bytes: usize = encoded.iter().map(size_in_batch).sum();
    if size_bytes <= capacity {
        return Ok(vec![Unit {
            records,
            encoded,
            delayed_responses,
            then,
            transaction,
            is_continued: false,
            size_bytes,
        }]);
    }

    // Only splittable records get here, because the encoding of others has stopped at `capacity`.
    let mut units = split(records, encoded, &then, transaction, capacity);

    // The responses wait for the last unit, which is committed after the others. It exceeds the
    // capacity only if its single record is larger than a batch.
    let Some(last) = units.last_mut().filter(|last| last.size_bytes <= capacity) else {
        return Err(FailedWrite::too_large(delayed_responses, then));
    };
    last.delayed_responses = delayed_responses;
    last.then = then;
    last.is_continued = false;
    Ok(units)
}

/// Distributes the records over units of at most `capacity` bytes, without responses. A record that
/// is larger than that gets a unit of its own.
fn split<M: Machine>(
    records: Vec<M::Record>,
    encoded: Vec<Encoded>,
    then: &AfterCommit<M>,
    transaction: Option<InTransaction>,
    capacity: usize,
) -> Vec<Unit<M>> {
    let mut units: Vec<Unit<M>> = Vec::new();
    for (record, encoded) in records.into_iter().zip(encoded) {
        let size_bytes = size_in_batch(&encoded);
        match units.last_mut() {
            Some(unit) if unit.size_bytes + size_bytes <= capacity => {
                unit.size_bytes += size_bytes;
                unit.records.push(record);
                unit.encoded.push(encoded);
            }
            _ => units.push(Unit {
                records: vec![record],
                encoded: vec![encoded],
                delayed_responses: Vec::new(),
                then: without_resume(then),
                transaction,
                is_continued: true,
                size_bytes,
            }),
        }
    }
    units
}

/// Encodes the records. Returns `None` if one cannot be encoded, or as soon as they exceed
/// `bytes_max`. The early stop limits the memory: a small request can produce huge records, because
/// each record may repeat a long id that the request contains only once.
fn encode_all<M: Machine>(records: &[M::Record], bytes_max: usize) -> Option<Vec<Encoded>> {
    let mut all = Vec::new();
    let mut bytes_left = bytes_max;
    for record in records {
        let encoded = M::encode(record).ok()?;
        bytes_left = bytes_left.checked_sub(size_in_batch(&encoded))?;
        all.push(encoded);
    }
    Some(all)
}

fn size_in_batch(record: &Encoded) -> usize {
    record.size_bytes() + RECORD_OVERHEAD_BYTES
}

/// Returns the action for the units before the last one. Each unit replays its own records, but the
/// machine must be resumed only once, so only the last unit does that.
fn without_resume<M: Machine>(then: &AfterCommit<M>) -> AfterCommit<M> {
    match then {
        AfterCommit::Replay => AfterCommit::Replay,
        AfterCommit::Nothing | AfterCommit::Resume(_) => AfterCommit::Nothing,
    }
}

/// Takes as many units from the front as fit into one batch, but at least one. All records of a
/// batch belong to the same transaction, or to none.
pub(super) fn next_batch<M: Machine>(
    units: &mut Vec<Unit<M>>,
    batch_bytes_max: usize,
) -> Vec<Unit<M>> {
    let transaction = units.first().and_then(|unit| unit.transaction);
    let mut size_bytes = HEADER_BYTES;
    let mut count = 0;

    for unit in units.iter() {
        size_bytes += unit.size_bytes;
        let fits = size_bytes <= batch_bytes_max && unit.transaction == transaction;
        // A first unit that is too large is taken anyway, so that its append fails and it does not
        // block the queue.
        if !fits && count > 0 {
            break;
        }
        count += 1;
    }

    units.drain(..count).collect()
}

/// Adds the rest of a split outcome to the units of a `failed` batch. Otherwise, the last unit
/// would report success for records that are not in the log.
pub(super) fn take_continuation<M: Machine>(failed: &mut Vec<Unit<M>>, units: &mut Vec<Unit<M>>) {
    if failed.last().is_some_and(|last| last.is_continued)
        && let Some(last) = units.iter().position(|unit| !unit.is_continued)
    {
        failed.extend(units.drain(..=last));
    }
}

/// Builds the batch from units that were [taken](next_batch) together.
pub(super) fn build<M: Machine>(units: &[Unit<M>], codec: Codec, timestamp_ms: i64) -> Bytes {
    let transaction = units.first().and_then(|unit| unit.transaction);
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..batch_options(transaction)
    });

    for record in units.iter().flat_map(|unit| &unit.encoded) {
        builder.append(
            timestamp_ms,
            Some(&record.key),
            record.value.as_deref(),
            &[],
        );
    }
    builder.build()
}
