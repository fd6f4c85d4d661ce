//! Finds the partitions and the encoding of keys in the newest records of a topic.
//!
//! Kafka's clients have different default partitioners. Compaction works within a partition, so a tombstone or a new value
//! replaces only the records that have the same bytes as their key and are in the same partition.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::Uuid;
use ottla_client::producer::partitioner::partition_of_key;
use ottla_client::{Client, ConsumedRecord, Isolation};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::{RecordMatcher, ScanOptions, Search, SearchEvent, SearchRequest, Verdict};
use crate::OperationError;
use crate::lookup::find_topic;

/// Number of distinct pairs of key and partition from which the partitioner and the encoding are inferred.
const SAMPLE_KEYS_MAX: usize = 1000;
/// A smaller sample is no evidence for unread records.
const SAMPLE_KEYS_MIN: usize = 10;
/// Share of the sample that a partitioner or an encoding must explain. Topics often have a few stray records.
const AGREEMENT_PERCENT: usize = 80;
/// Size that is added for each record, so that the limit also applies to empty ones.
const RECORD_BYTES: usize = 100;
/// Size of the records after which the lookup lets other tasks run.
const TURN_BYTES: usize = 2 << 20;

/// The default partitioner of a client library.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioner {
    #[default]
    Murmur2,
    Crc32,
}

impl Partitioner {
    pub const ALL: [Self; 2] = [Self::Murmur2, Self::Crc32];

    pub fn partition(self, key: &[u8], partitions: usize) -> i32 {
        match self {
            Self::Murmur2 => partition_of_key(key, partitions),
            Self::Crc32 => (crc_fast::crc32_iso_hdlc(key) as usize % partitions.max(1)) as i32,
        }
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Murmur2 => "the Java client's partitioner (murmur2)",
            Self::Crc32 => "librdkafka's partitioner (CRC-32)",
        })
    }
}

/// A binary encoding of data that a user enters as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryForm {
    Int32,
    Int64,
    Uuid,
}

impl BinaryForm {
    const ALL: [Self; 3] = [Self::Int32, Self::Int64, Self::Uuid];

    /// Returns `None` unless decoding would restore the text, so `007` is not a number.
    pub fn encode(self, text: &[u8]) -> Option<Bytes> {
        let text = str::from_utf8(text).ok()?;
        let number = text
            .parse::<i64>()
            .ok()
            .filter(|number| number.to_string() == text);
        Some(match self {
            Self::Int32 => Bytes::copy_from_slice(&i32::try_from(number?).ok()?.to_be_bytes()),
            Self::Int64 => Bytes::copy_from_slice(&number?.to_be_bytes()),
            Self::Uuid => Bytes::copy_from_slice(
                Uuid::try_parse(text)
                    .ok()
                    .filter(|_| text.contains('-'))?
                    .as_bytes(),
            ),
        })
    }

    fn fits(self, key: &[u8]) -> bool {
        let length = match self {
            Self::Int32 => 4,
            Self::Int64 => 8,
            Self::Uuid => 16,
        };
        key.len() == length && !str::from_utf8(key).is_ok_and(|text| !text.contains(char::is_control))
    }
}

impl fmt::Display for BinaryForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Int32 => "32-bit integer",
            Self::Int64 => "64-bit integer",
            Self::Uuid => "binary UUID",
        })
    }
}

/// Evidence for the partition of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEvidence {
    /// The partition has a value for the key.
    Found,
    /// The topic has no value for the key.
    Absent,
    /// The key may be in the unread records. The other keys follow a known partitioner, or there is only one partition.
    Inferred,
    /// The key may be in any partition.
    Unknown,
}

/// The locations of selected keys, and statistics of the other keys of a topic.
pub struct KeyLocations {
    partitions: usize,
    /// By key and partition, the timestamp of the newest value.
    found: BTreeMap<Bytes, BTreeMap<i32, i64>>,
    /// By hash of a selected key and partition, the offset of the last record, and whether it is a tombstone.
    last: BTreeMap<(u64, i32), (i64, bool)>,
    hasher: RandomState,
    sample: HashSet<u64>,
    /// Number of sampled keys that agree with each [`Partitioner`] and each [`BinaryForm`].
    by_partitioner: [usize; 2],
    by_form: [usize; 3],
    is_complete: bool,
}

impl KeyLocations {
    /// Selects these keys, and their binary forms.
    pub fn new(partitions: usize, keys: impl IntoIterator<Item = Bytes>) -> Self {
        let mut found = BTreeMap::new();
        for key in keys {
            let forms = BinaryForm::ALL
                .map(|form| form.encode(&key))
                .into_iter()
                .flatten();
            found.extend(forms.chain([key]).map(|key| (key, BTreeMap::new())));
        }
        Self {
            partitions,
            found,
            last: BTreeMap::new(),
            hasher: RandomState::new(),
            sample: HashSet::new(),
            by_partitioner: [0; 2],
            by_form: [0; 3],
            is_complete: false,
        }
    }

    /// Reads the newest records of all partitions, until a limit or an error leaves the result incomplete.
    pub async fn read(
        &mut self,
        client: Arc<Client>,
        topic: &str,
        options: ScanOptions,
        bytes_max: usize,
        time_max: Duration,
    ) {
        let options = ScanOptions {
            // An open transaction must not hide the records after its start.
            isolation: Isolation::ReadUncommitted,
            leader_timeout: options.leader_timeout.min(time_max / 2),
            ..options
        };
        let mut reader = Reader {
            locations: self,
            bytes: 0,
            bytes_max,
        };
        let read = async {
            let partitions = find_topic(&client, topic).await?.topic_partitions().collect();
            let request = SearchRequest {
                options,
                ..SearchRequest::new(partitions, 1)
            };
            let mut search = Search::start(client, request).await?;
            loop {
                if let SearchEvent::Done(coverage) = search.next(&mut reader).await? {
                    return Ok::<_, Stop>(coverage.is_complete() && coverage.undecodable() == 0);
                }
            }
        };
        self.is_complete = matches!(timeout(time_max, read).await, Ok(Ok(true)));
    }

    /// Adds a location that the caller knows.
    pub fn insert(&mut self, key: Bytes, partition: i32) {
        self.found
            .entry(key)
            .or_default()
            .entry(partition)
            .or_insert(i64::MIN);
    }

    fn observe(&mut self, key: &[u8], partition: i32, timestamp: i64) {
        if let Some(found) = self.found.get_mut(key) {
            let newest = found.entry(partition).or_insert(timestamp);
            *newest = timestamp.max(*newest);
        }
        if self.sample.len() < SAMPLE_KEYS_MAX && self.sample.insert(self.hasher.hash_one((key, partition))) {
            for partitioner in Partitioner::ALL {
                self.by_partitioner[partitioner as usize] +=
                    usize::from(partitioner.partition(key, self.partitions) == partition);
            }
            for form in BinaryForm::ALL {
                self.by_form[form as usize] += usize::from(form.fits(key));
            }
        }
    }

    fn observe_last(&mut self, key: &[u8], partition: i32, offset: i64, is_tombstone: bool) {
        if self.found.contains_key(key) {
            let last = self
                .last
                .entry((self.hasher.hash_one(key), partition))
                .or_default();
            *last = (offset, is_tombstone).max(*last);
        }
    }

    fn is_deleted(&self, key: &[u8], partition: i32) -> bool {
        matches!(
            self.last.get(&(self.hasher.hash_one(key), partition)),
            Some((_, true))
        )
    }

    fn is_usual(&self, keys: usize) -> bool {
        let keys_min = if self.is_complete { 1 } else { SAMPLE_KEYS_MIN };
        keys >= keys_min && keys * 100 >= self.sample.len() * AGREEMENT_PERCENT
    }

    fn locations(&self, key: &[u8]) -> Option<&BTreeMap<i32, i64>> {
        self.found.get(key).filter(|found| !found.is_empty())
    }

    /// Returns whether all records of the topic have been read.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns whether the topic certainly has no values with keys.
    pub fn has_no_keys(&self) -> bool {
        self.is_complete && self.sample.is_empty()
    }

    /// Returns the partitioner that the keys of the topic follow.
    pub fn partitioner(&self) -> Option<Partitioner> {
        let keys = |partitioner: &Partitioner| self.by_partitioner[*partitioner as usize];
        // The last of equal elements wins, and that must be the default.
        let best = Partitioner::ALL.into_iter().rev().max_by_key(keys);
        best.filter(|best| self.is_usual(keys(best)))
    }

    /// Returns the binary form in which the topic has this key, or else most keys. `None` means that the key remains text.
    pub fn binary_form(&self, text: &[u8]) -> Option<(BinaryForm, Bytes)> {
        if self.locations(text).is_some() {
            return None;
        }
        let mut forms = BinaryForm::ALL
            .into_iter()
            .filter_map(|form| Some((form, form.encode(text)?)));
        let found = forms
            .clone()
            .find(|(form, key)| form.fits(key) && self.locations(key).is_some());
        found.or_else(|| forms.find(|(form, _)| self.is_usual(self.by_form[*form as usize])))
    }

    /// Returns the partitions in which the key was found without a later tombstone.
    pub fn found_partitions(&self, key: &[u8]) -> Vec<i32> {
        let found = self.locations(key).into_iter().flat_map(BTreeMap::keys);
        found
            .copied()
            .filter(|partition| !self.is_deleted(key, *partition))
            .collect()
    }

    /// Returns the partition for a new value: that of the topic's partitioner, unless the key is only in others. Then it
    /// is that of the key's newest value.
    pub fn partition(&self, key: &[u8]) -> i32 {
        let usual = self
            .partitioner()
            .map(|partitioner| partitioner.partition(key, self.partitions));
        let found = self.locations(key).into_iter().flatten();
        let best = found.max_by_key(|(partition, timestamp)| {
            (
                !self.is_deleted(key, **partition),
                Some(**partition) == usual,
                **timestamp,
            )
        });
        best.map(|(partition, _)| *partition)
            .or(usual)
            .unwrap_or_else(|| Partitioner::default().partition(key, self.partitions))
    }

    /// Returns the partitions that need a tombstone to delete the key. There is at least one.
    pub fn tombstone_partitions(&self, key: &[u8]) -> Vec<i32> {
        let mut partitions = BTreeSet::from([self.partition(key)]);
        // Deleted values count too, because the transaction of their tombstone may still abort.
        partitions.extend(self.locations(key).into_iter().flat_map(BTreeMap::keys));
        let of_unread = self.partitioner().filter(|_| !self.is_complete);
        partitions.extend(of_unread.map(|partitioner| partitioner.partition(key, self.partitions)));
        partitions.into_iter().collect()
    }

    /// Returns the evidence for one of the selected keys.
    pub fn evidence(&self, key: &[u8]) -> KeyEvidence {
        match self.locations(key) {
            Some(_) => KeyEvidence::Found,
            None if self.is_complete => KeyEvidence::Absent,
            None if self.partitions == 1 || self.partitioner().is_some() => KeyEvidence::Inferred,
            None => KeyEvidence::Unknown,
        }
    }

    /// Returns a sentence with the partitions that the default partitioners select.
    pub fn describe_defaults(&self, key: &[u8]) -> String {
        let [java, librdkafka] =
            Partitioner::ALL.map(|partitioner| partitioner.partition(key, self.partitions));
        format!(
            "By default, the Java client writes this key to partition {java}, and librdkafka to partition {librdkafka}."
        )
    }
}

/// Passes the keys of a search to [`KeyLocations`]. It matches no record.
struct Reader<'a> {
    locations: &'a mut KeyLocations,
    bytes: usize,
    bytes_max: usize,
}

/// The lookup has failed or reached its limit.
struct Stop;

impl From<OperationError> for Stop {
    fn from(_: OperationError) -> Self {
        Self
    }
}

impl RecordMatcher for Reader<'_> {
    type Error = Stop;

    fn skips_aborted(&self) -> bool {
        true
    }

    async fn check(&mut self, consumed: &ConsumedRecord) -> Result<Verdict, Stop> {
        let (record, turn) = (&consumed.record, self.bytes / TURN_BYTES);
        if let Some(key) = &record.key {
            self.locations.observe_last(
                key,
                consumed.partition.partition,
                record.offset,
                record.value.is_none(),
            );
        }
        // A tombstone may have missed its key, so only values count.
        if let (Some(key), Some(_)) = (&record.key, &record.value) {
            self.locations
                .observe(key, consumed.partition.partition, record.timestamp);
        }
        self.bytes += RECORD_BYTES + record.data_bytes();
        if self.bytes > self.bytes_max {
            return Err(Stop);
        }
        if self.bytes / TURN_BYTES > turn {
            yield_now().await;
        }
        Ok(false.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unread_key_follows_the_other_keys() {
        let mut locations = KeyLocations::new(60, [Bytes::from("1000")]);
        assert_eq!(locations.evidence(b"1000"), KeyEvidence::Unknown);
        for key in (0..20).map(i64::to_be_bytes) {
            locations.observe(&key, Partitioner::Crc32.partition(&key, 60), 0);
        }
        let (form, key) = locations.binary_form(b"1000").unwrap();
        assert_eq!(
            (form, locations.evidence(&key)),
            (BinaryForm::Int64, KeyEvidence::Inferred)
        );
        assert_eq!(
            locations.tombstone_partitions(&key),
            [Partitioner::Crc32.partition(&key, 60)]
        );
        assert_eq!(locations.binary_form(b"007"), None);
    }

    #[test]
    fn a_stray_record_decides_nothing() {
        let mut locations = KeyLocations::new(60, [Bytes::from("a")]);
        locations.observe(b"a", Partitioner::Murmur2.partition(b"a", 60), 1);
        assert_eq!(locations.partitioner(), None);
        for key in b'a'..=b'z' {
            locations.observe(&[key], Partitioner::Crc32.partition(&[key], 60), 0);
        }
        assert_eq!(locations.found_partitions(b"a").len(), 2);
        assert_eq!(locations.partition(b"a"), Partitioner::Crc32.partition(b"a", 60));
    }

    #[test]
    fn a_number_is_not_taken_for_a_text_with_the_same_bytes() {
        let mut locations = KeyLocations::new(1, [Bytes::from("825373492")]);
        locations.observe(b"1234", 0, 0);
        assert_eq!(locations.binary_form(b"825373492"), None);
    }
}
