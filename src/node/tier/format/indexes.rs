//! `.indexes`: the offset index, the time index, the producer snapshot, the leader epochs and the
//! optional transaction index, joined. Each one has the format of the local file. It is encrypted
//! as a whole unless it is empty, and never compressed.
//!
//! The format is that of the *plugin*, Aiven's `RemoteStorageManager` for Apache Kafka. The
//! *manifest*, another object of the segment, has the range of each index. Ottla appends the
//! CRC-32C of each of the five. The plugin reads only the ranges in the manifest, and writes no
//! checksums.

use bytes::Buf as _;
use ottla_storage::EpochStart;
use ottla_storage::txn_index::{self, AbortedTxn};

use super::Result;
use super::encryption::Cipher;
use super::manifest::{IndexKind, IndexRange, IndexRanges};

/// Size of the five checksums at the end of the object.
pub const CHECKSUMS_BYTES: usize = 20;

/// The indexes of a segment that is being copied.
pub struct Indexes {
    pub offset: Vec<u8>,
    pub timestamp: Vec<u8>,
    pub producer_snapshot: Vec<u8>,
    pub epochs: Vec<EpochStart>,
    pub aborted: Vec<AbortedTxn>,
}

impl Indexes {
    /// Returns the object, and the places of the indexes in it.
    pub fn encode(&self, cipher: Option<&Cipher>) -> Result<(Vec<u8>, IndexRanges)> {
        let epochs = encode_epochs(&self.epochs);
        let aborted: Vec<u8> = self.aborted.iter().flat_map(AbortedTxn::encode).collect();

        let mut object = Vec::new();
        let mut checksums = Vec::new();
        let mut append = |index: &[u8]| -> Result<_> {
            let position = object.len();
            match cipher {
                Some(cipher) if !index.is_empty() => cipher.encrypt(index, &mut object)?,
                _ => object.extend_from_slice(index),
            }

            let stored = object.get(position..).unwrap_or_default();
            checksums.extend(checksum(stored));
            Ok(IndexRange {
                position: position as u32,
                size: stored.len() as u32,
            })
        };

        // The order is that of `IndexKind`, by which `verify` finds a checksum.
        let offset = append(&self.offset)?;
        let timestamp = append(&self.timestamp)?;
        let producer_snapshot = append(&self.producer_snapshot)?;
        let leader_epoch = append(epochs.as_bytes())?;
        let transaction = if aborted.is_empty() {
            None
        } else {
            Some(append(&aborted)?)
        };

        // The checksum of a missing transaction index is 0.
        checksums.resize(CHECKSUMS_BYTES, 0);
        object.extend(checksums);

        let ranges = IndexRanges {
            offset,
            timestamp,
            producer_snapshot,
            leader_epoch,
            transaction,
        };
        Ok((object, ranges))
    }
}

fn checksum(stored: &[u8]) -> [u8; 4] {
    crc_fast::crc32_iscsi(stored).to_be_bytes()
}

/// Checks an index as it is stored. `checksums` are the bytes after the last index.
pub fn verify(kind: IndexKind, stored: &[u8], checksums: &[u8]) -> Result<()> {
    // The plugin writes no checksums.
    if checksums.is_empty() {
        return Ok(());
    }

    let (checksums, _) = checksums.as_chunks();
    if checksums.get(kind as usize) != Some(&checksum(stored)) {
        return Err(format!("the checksum of the {kind:?} index does not match"));
    }

    Ok(())
}

/// Returns the offset and the position of each entry of an offset index.
pub fn offset_entries(index: &[u8], base_offset: i64) -> impl Iterator<Item = (i64, u64)> {
    let (entries, _) = index.as_chunks::<8>();

    entries.iter().map(move |entry| {
        let mut fields = entry.as_slice();
        let relative_offset = fields.get_i32();
        let position = fields.get_u32();
        (
            base_offset.saturating_add(relative_offset.into()),
            position.into(),
        )
    })
}

/// Returns the timestamp and the offset of each entry of a time index.
pub fn time_entries(index: &[u8], base_offset: i64) -> impl Iterator<Item = (i64, i64)> {
    let (entries, _) = index.as_chunks::<12>();

    entries.iter().map(move |entry| {
        let mut fields = entry.as_slice();
        let timestamp = fields.get_i64();
        let relative_offset = fields.get_i32();
        (
            timestamp,
            base_offset.saturating_add(relative_offset.into()),
        )
    })
}

/// Returns the text of a leader epoch checkpoint: the version 0, the number of entries, and a line
/// for each one.
fn encode_epochs(epochs: &[EpochStart]) -> String {
    let lines: String = epochs
        .iter()
        .map(|entry| format!("{} {}\n", entry.epoch, entry.start_offset))
        .collect();
    format!("0\n{}\n{lines}", epochs.len())
}

/// Decodes a leader epoch checkpoint, and checks that its entries are in order.
pub fn decode_epochs(index: &[u8]) -> Result<Vec<EpochStart>> {
    parse_epochs(index).ok_or_else(|| "the leader epochs are invalid".to_owned())
}

fn parse_epochs(index: &[u8]) -> Option<Vec<EpochStart>> {
    let words = str::from_utf8(index).ok()?.split_whitespace();
    let numbers: Vec<i64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;

    // The header is the version, which must be 0, and the number of entries.
    let ([0, count], rest) = numbers.split_first_chunk()? else {
        return None;
    };

    let (pairs, _) = rest.as_chunks();
    let mut entries = Vec::new();
    for &[epoch, start_offset] in pairs {
        entries.push(EpochStart {
            epoch: epoch.try_into().ok()?,
            start_offset,
        });
    }

    let is_sorted =
        entries.is_sorted_by(|a, b| a.epoch < b.epoch && a.start_offset <= b.start_offset);
    (entries.len() as i64 == *count && is_sorted).then_some(entries)
}

/// Decodes the transaction index of the segment with these offsets. The index may have no checksum,
/// so each entry must be plausible, with its abort marker inside the segment.
pub fn decode_aborted(index: &[u8], offsets: std::ops::Range<i64>) -> Result<Vec<AbortedTxn>> {
    let (entries, rest) = index.as_chunks::<{ txn_index::ENTRY_BYTES }>();
    let is_possible = |txn: &AbortedTxn| {
        offsets.contains(&txn.last_offset)
            && (0..=txn.last_offset).contains(&txn.first_offset)
            && txn.producer_id >= 0
    };

    let transactions: Option<Vec<_>> = entries
        .iter()
        .map(|entry| AbortedTxn::decode(entry).ok().filter(is_possible))
        .collect();
    match transactions {
        Some(transactions) if rest.is_empty() => Ok(transactions),
        _ => Err("the transaction index is invalid".to_owned()),
    }
}
