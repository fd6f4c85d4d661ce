//! `.indexes`: the offset index, the time index, the producer snapshot, the leader epochs and the
//! optional transaction index, joined. Each one has the format of the local file. It is encrypted
//! as a whole unless it is empty, and never compressed.
//!
//! Ottla appends the CRC-32C of each of the five. The plugin reads only the ranges in the manifest,
//! and writes no checksums.

use ottla_storage::EpochStart;
use ottla_storage::txn_index::{self, AbortedTxn};

use super::Result;
use super::encryption::Cipher;
use super::manifest::{IndexKind, IndexRange, IndexRanges};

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
    pub fn encode(&self, cipher: Option<&Cipher>) -> Result<(Vec<u8>, IndexRanges)> {
        let (mut object, mut checksums) = (Vec::new(), Vec::new());
        let mut add = |index: &[u8]| -> Result<_> {
            let position = object.len();
            match cipher.filter(|_| !index.is_empty()) {
                Some(cipher) => cipher.encrypt(index, &mut object)?,
                None => object.extend_from_slice(index),
            }
            checksums.extend(checksum(object.get(position..).unwrap_or_default()));
            let (position, size) = (position as u32, (object.len() - position) as u32);
            Ok(IndexRange { position, size })
        };
        let lines = self
            .epochs
            .iter()
            .map(|entry| format!("{} {}\n", entry.epoch, entry.start_offset));
        let epochs = format!("0\n{}\n{}", self.epochs.len(), lines.collect::<String>());
        let aborted: Vec<u8> = self.aborted.iter().flat_map(AbortedTxn::encode).collect();
        let ranges = IndexRanges {
            offset: add(&self.offset)?,
            timestamp: add(&self.timestamp)?,
            producer_snapshot: add(&self.producer_snapshot)?,
            leader_epoch: add(epochs.as_bytes())?,
            transaction: (!aborted.is_empty()).then(|| add(&aborted)).transpose()?,
        };
        // The checksum of a missing transaction index is 0.
        checksums.resize(CHECKSUMS_BYTES, 0);
        object.extend(checksums);
        Ok((object, ranges))
    }
}

fn checksum(stored: &[u8]) -> [u8; 4] {
    crc_fast::crc32_iscsi(stored).to_be_bytes()
}

/// Checks an index as it is stored. `checksums` are the bytes after the last index.
pub fn verify(kind: IndexKind, stored: &[u8], checksums: &[u8]) -> Result<()> {
    let is_intact = checksums.is_empty()
        || checksums.as_chunks().0.get(kind as usize) == Some(&checksum(stored));
    is_intact
        .then_some(())
        .ok_or_else(|| format!("the checksum of the {kind:?} index does not match"))
}

/// Returns the offset and the position of each entry.
pub fn offset_entries(index: &[u8], base_offset: i64) -> impl Iterator<Item = (i64, u64)> {
    index
        .as_chunks()
        .0
        .iter()
        .map(move |&[a, b, c, d, e, f, g, h]| {
            let relative = i32::from_be_bytes([a, b, c, d]);
            (
                base_offset.saturating_add(relative.into()),
                u32::from_be_bytes([e, f, g, h]).into(),
            )
        })
}

/// Returns the timestamp and the offset of each entry.
pub fn time_entries(index: &[u8], base_offset: i64) -> impl Iterator<Item = (i64, i64)> {
    index
        .as_chunks::<12>()
        .0
        .iter()
        .map(move |&[timestamp @ .., a, b, c, d]| {
            let relative = i32::from_be_bytes([a, b, c, d]);
            (
                i64::from_be_bytes(timestamp),
                base_offset.saturating_add(relative.into()),
            )
        })
}

pub fn decode_epochs(index: &[u8]) -> Result<Vec<EpochStart>> {
    let parse = || {
        let words = str::from_utf8(index).ok()?.split_whitespace();
        let numbers: Vec<i64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let ([0, count], entries) = numbers.split_first_chunk()? else {
            return None;
        };
        let entries = entries.as_chunks().0.iter().map(|&[epoch, start_offset]| {
            let epoch = epoch.try_into().ok()?;
            Some(EpochStart {
                epoch,
                start_offset,
            })
        });
        let entries: Vec<_> = entries.collect::<Option<_>>()?;
        let is_sorted =
            entries.is_sorted_by(|a, b| a.epoch < b.epoch && a.start_offset <= b.start_offset);
        (entries.len() as i64 == *count && is_sorted).then_some(entries)
    };
    parse().ok_or_else(|| "the leader epochs are invalid".to_owned())
}

/// Decodes the transaction index of the segment with these offsets.
pub fn decode_aborted(index: &[u8], offsets: std::ops::Range<i64>) -> Result<Vec<AbortedTxn>> {
    let (entries, rest) = index.as_chunks::<{ txn_index::ENTRY_BYTES }>();
    let is_possible = |txn: &AbortedTxn| {
        offsets.contains(&txn.last_offset)
            && (0..=txn.last_offset).contains(&txn.first_offset)
            && txn.producer_id >= 0
    };
    let entries = entries
        .iter()
        .map(|entry| AbortedTxn::decode(entry).ok().filter(is_possible));
    let entries = entries
        .collect::<Option<Vec<_>>>()
        .filter(|_| rest.is_empty());
    entries.ok_or_else(|| "the transaction index is invalid".to_owned())
}
