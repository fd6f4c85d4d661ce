//! The contents of the store, and their comparison with `__remote_log_metadata`. These functions
//! run in `ottla tier`, outside of a broker.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ottla_base::ids::{uuid_from_string, uuid_to_string};
use ottla_base::{TopicIdPartition, TopicPartition, Uuid};
use serde::Serialize;

use crate::error::{Result, TierError};
use crate::format::records::{MetadataRecord, State};
use crate::ranges::merged;
use crate::segments::PartitionSegments;
use crate::store::{RemoteStore, SUFFIXES};

/// Length of an id in base64.
const ID_CHARS: usize = 22;
pub(crate) const REQUESTS_IN_FLIGHT: usize = 16;
/// An object in the directory of a topic, while a restore copies its segments.
pub(crate) const INCOMPLETE: &str = "/ottla-restore-incomplete";

/// A topic that has a directory in the store. Topics that had the same name at different times have
/// different ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredTopic {
    pub name: String,
    pub id: Uuid,
}

impl StoredTopic {
    /// Returns the name of its directory, without the key prefix.
    pub fn directory(&self) -> String {
        format!("{}-{}", self.name, uuid_to_string(self.id))
    }

    fn of_directory(directory: &str) -> Option<Self> {
        let (name, id) = split_id(directory)?;
        let name = name.to_owned();
        Some(Self { name, id })
    }
}

/// The parts of the key of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentKey {
    pub partition: i32,
    pub start_offset: i64,
    pub id: Uuid,
}

/// The sizes of the objects of a segment that exist, in the order of [`SUFFIXES`].
pub(crate) type ObjectSizes = [Option<u64>; 3];

/// The objects of a topic.
#[derive(Default)]
pub struct Listing {
    pub(crate) segments: BTreeMap<SegmentKey, ObjectSizes>,
    /// The time at which the newest object was written.
    pub modified_ms: i64,
    /// Whether the topic is the target of a restore that has not copied all segments.
    pub is_incomplete: bool,
}

impl Listing {
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    pub fn size_bytes(&self) -> u64 {
        self.segments.values().flatten().flatten().sum()
    }

    /// Returns the number of partitions up to the last one with a segment.
    pub fn partitions(&self) -> i32 {
        self.segments
            .keys()
            .last()
            .map_or(0, |last| last.partition.saturating_add(1))
    }
}

/// The replay of `__remote_log_metadata`.
#[derive(Default)]
pub struct Catalog {
    pub(crate) partitions: HashMap<TopicIdPartition, PartitionSegments>,
}

impl Catalog {
    /// Applies the value of a record, and returns the id of its segment. Like a broker, ignores a
    /// record that cannot be decoded.
    pub fn apply(&mut self, value: &[u8]) -> Option<Uuid> {
        let record = MetadataRecord::decode(value).ok()??;
        let (partition, id) = (record.partition(), record.segment_id());
        let name = TopicPartition::new(&*partition.topic, partition.partition);
        let segments = self.partitions.entry(partition.id());
        segments
            .or_insert_with(|| PartitionSegments::new(name))
            .apply(record);
        Some(id)
    }

    /// Returns the topics that have readable segments.
    pub fn topics(&self) -> BTreeSet<StoredTopic> {
        let all = self.partitions.iter();
        all.filter(|(_, segments)| segments.finished().next().is_some())
            .map(|(id, segments)| StoredTopic {
                name: segments.name.topic.to_string(),
                id: id.topic_id,
            })
            .collect()
    }

    /// Returns the ranges of offsets that the readable segments of a partition cover.
    pub fn offsets(&self, topic_id: Uuid, partition: i32) -> Vec<Range<i64>> {
        let segments = self.partitions.get(&TopicIdPartition {
            topic_id,
            partition,
        });
        merged(
            segments
                .into_iter()
                .flat_map(PartitionSegments::finished)
                .map(|segment| segment.offsets.clone()),
        )
    }

    pub(crate) fn state(&self, topic_id: Uuid, partition: i32, segment: Uuid) -> Option<State> {
        let id = TopicIdPartition {
            topic_id,
            partition,
        };
        self.partitions.get(&id)?.state(segment)
    }
}

/// The differences between the objects of a topic and its metadata.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// Number of segments that have objects, and the size of these.
    pub segments: usize,
    pub size_bytes: u64,
    /// The objects of readable segments that do not exist.
    pub missing: Vec<Finding>,
    /// The objects of segments that the metadata does not list.
    pub orphaned: Vec<Finding>,
    /// The objects of segments whose deletion has started, or whose topic is no longer tiered.
    pub undeleted: Vec<Finding>,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub key: String,
    pub partition: i32,
    pub start_offset: i64,
    /// Exclusive. Unknown for an orphaned object.
    pub end_offset: Option<i64>,
    #[serde(skip)]
    segment: Uuid,
}

impl Comparison {
    /// Removes the findings for segments whose state has changed during the comparison.
    pub fn ignore(&mut self, changed: &HashSet<Uuid>) {
        for findings in [&mut self.missing, &mut self.orphaned, &mut self.undeleted] {
            findings.retain(|finding| !changed.contains(&finding.segment));
        }
    }
}

impl RemoteStore {
    /// Returns the topics that have objects below the key prefix.
    pub async fn topics(&self) -> Result<BTreeSet<StoredTopic>> {
        let prefix = &self.settings.key_prefix;
        let parent = prefix.rsplit_once('/').map_or("", |(parent, _)| parent);
        let directories = self.directories(parent).await?;
        let names = directories
            .iter()
            .filter_map(|key| key.strip_prefix(prefix));
        Ok(names.filter_map(StoredTopic::of_directory).collect())
    }

    /// Returns the key of the directory of a topic.
    pub fn directory_of(&self, topic: &StoredTopic) -> String {
        format!("{}{}", self.settings.key_prefix, topic.directory())
    }

    /// Lists the segments of a topic. Ignores other objects.
    pub async fn listing(&self, topic: &StoredTopic) -> Result<Listing> {
        let (directory, mut listing) = (self.directory_of(topic), Listing::default());
        let mut objects = self.list(&directory)?;
        while let Some(object) = objects.try_next().await? {
            let key = object.location.as_ref().strip_prefix(&directory);
            listing.is_incomplete |= key == Some(INCOMPLETE);
            if let Some((segment, suffix)) = key.and_then(parse_key)
                && let Some(size) = listing.segments.entry(segment).or_default().get_mut(suffix)
            {
                *size = Some(object.size);
                listing.modified_ms = listing
                    .modified_ms
                    .max(object.last_modified.timestamp_millis());
            }
        }
        Ok(listing)
    }

    pub(crate) fn key_of(&self, topic: &StoredTopic, segment: SegmentKey, suffix: &str) -> String {
        let (directory, id) = (self.directory_of(topic), uuid_to_string(segment.id));
        format!(
            "{directory}/{}/{:020}-{id}.{suffix}",
            segment.partition, segment.start_offset
        )
    }

    /// Compares the objects of a topic with `catalog`. Brokers may copy and delete segments
    /// meanwhile, so the caller must then read the new metadata records, and call
    /// [`Comparison::ignore`]. If `is_disabled`, the topic is no longer tiered, and all its
    /// segments should be deleted.
    pub async fn compare(
        &self,
        topic: &StoredTopic,
        catalog: &Catalog,
        is_disabled: bool,
    ) -> Result<Comparison> {
        let listing = self.listing(topic).await?;
        let stored = &listing.segments;
        let finding = |key, segment: SegmentKey, end_offset| Finding {
            key,
            partition: segment.partition,
            start_offset: segment.start_offset,
            end_offset,
            segment: segment.id,
        };
        let (mut orphaned, mut undeleted) = (Vec::new(), Vec::new());
        for (segment, sizes) in stored {
            let findings = match catalog.state(topic.id, segment.partition, segment.id) {
                None => &mut orphaned,
                Some(state) if is_disabled || state == State::DeleteStarted => &mut undeleted,
                Some(_) => continue,
            };
            let found = SUFFIXES
                .iter()
                .zip(sizes)
                .filter(|(_, size)| size.is_some());
            findings.extend(
                found.map(|(suffix, _)| {
                    finding(self.key_of(topic, *segment, suffix), *segment, None)
                }),
            );
        }
        let mut unlisted = Vec::new();
        for (id, segments) in catalog
            .partitions
            .iter()
            .filter(|(id, _)| id.topic_id == topic.id)
        {
            for segment in segments.finished() {
                let key = SegmentKey {
                    partition: id.partition,
                    start_offset: segment.offsets.start,
                    id: segment.id,
                };
                let (sizes, name) = (
                    stored.get(&key).copied(),
                    self.name(*id, &segments.name, segment),
                );
                let absent = SUFFIXES
                    .iter()
                    .zip(sizes.unwrap_or_default())
                    .filter(|(_, size)| size.is_none());
                unlisted.extend(
                    absent.map(|(suffix, _)| {
                        finding(name.key(suffix), key, Some(segment.offsets.end))
                    }),
                );
            }
        }
        unlisted.sort_by_key(|finding| (finding.partition, finding.start_offset));
        Ok(Comparison {
            segments: stored.len(),
            size_bytes: listing.size_bytes(),
            missing: self.confirm_missing(unlisted).await?,
            orphaned,
            undeleted,
        })
    }

    /// A segment may have been written with another key prefix, which its custom metadata names.
    async fn confirm_missing(&self, unlisted: Vec<Finding>) -> Result<Vec<Finding>> {
        let confirm = |finding: Finding| async move {
            match self.size_bytes(&finding.key).await {
                Err(TierError::NotFound { .. }) => Ok(Some(finding)),
                found => found.map(|_| None),
            }
        };
        let confirmed = stream::iter(unlisted)
            .map(confirm)
            .buffered(REQUESTS_IN_FLIGHT);
        Ok(confirmed
            .try_collect::<Vec<_>>()
            .await?
            .into_iter()
            .flatten()
            .collect())
    }
}

/// Splits `<text>-<id>`. Both parts can contain dashes.
fn split_id(name: &str) -> Option<(&str, Uuid)> {
    let (text, id) = name.split_at_checked(name.len().checked_sub(ID_CHARS)?)?;
    Some((text.strip_suffix('-')?, uuid_from_string(id)?))
}

/// Parses `/<partition>/<start offset>-<segment id>.<suffix>`, and returns the position of the
/// suffix in [`SUFFIXES`].
fn parse_key(key: &str) -> Option<(SegmentKey, usize)> {
    let (partition, file) = key.strip_prefix('/')?.split_once('/')?;
    let (stem, suffix) = file.split_once('.')?;
    let (start_offset, id) = split_id(stem)?;
    let segment = SegmentKey {
        partition: partition.parse().ok().filter(|partition| *partition >= 0)?,
        start_offset: start_offset.parse().ok().filter(|offset| *offset >= 0)?,
        id,
    };
    Some((segment, SUFFIXES.iter().position(|known| *known == suffix)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids_can_contain_dashes() {
        let topic = StoredTopic::of_directory("a-b--Gs4gNwrQNCQxbCw9sKi-w").unwrap();
        assert_eq!(
            (&*topic.name, &*topic.directory()),
            ("a-b", "a-b--Gs4gNwrQNCQxbCw9sKi-w")
        );
        let (segment, suffix) =
            parse_key("/3/00000000000000000060--Gs4gNwrQNCQxbCw9sKi-w.log").unwrap();
        assert_eq!(
            (segment.partition, segment.start_offset, segment.id),
            (3, 60, topic.id)
        );
        assert_eq!(SUFFIXES.get(suffix), Some(&"log"));
        for other in [
            "/3/x.log",
            "/-1/0--Gs4gNwrQNCQxbCw9sKi-w.log",
            "/3/0--Gs4gNwrQNCQxbCw9sKi-w.tmp",
            "/3/äääääääääääx.log",
        ] {
            assert_eq!(parse_key(other), None, "{other}");
        }
    }
}
