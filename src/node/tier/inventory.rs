//! The contents of the store, and their comparison with `__remote_log_metadata`. These functions
//! run in `ottla tier`, outside of a broker.
//!
//! Each segment has three objects: its manifest, its indexes and its records. It is *readable* once
//! the metadata says that its copy is finished. The key of an object is:
//!
//! ```text
//! <key prefix><topic>-<topic id>/<partition>/<start offset>-<segment id>.<suffix>
//! ```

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
/// Number of concurrent requests of a check or a restore.
pub(crate) const REQUESTS_IN_FLIGHT: usize = 16;
/// A marker object that exists in the directory of a topic while `ottla tier restore` copies
/// segments into it.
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

    fn parse_directory(directory: &str) -> Option<Self> {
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

/// The segments of all partitions according to `__remote_log_metadata`.
#[derive(Default)]
pub struct Catalog {
    pub(crate) partitions: HashMap<TopicIdPartition, PartitionSegments>,
}

impl Catalog {
    /// Applies the value of a record, and returns the id of its segment. Like a broker, ignores a
    /// record that cannot be decoded.
    pub fn apply(&mut self, value: &[u8]) -> Option<Uuid> {
        // The inner `None` is a valid record that concerns no segment.
        let record = MetadataRecord::decode(value).ok()??;
        let partition = record.partition();
        let segment_id = record.segment_id();

        let name = TopicPartition::new(&*partition.topic, partition.partition);
        let segments = self
            .partitions
            .entry(partition.id())
            .or_insert_with(|| PartitionSegments::new(name));
        segments.apply(record);

        Some(segment_id)
    }

    /// Returns the topics that have readable segments.
    pub fn topics(&self) -> BTreeSet<StoredTopic> {
        self.partitions
            .iter()
            .filter(|(_, segments)| segments.finished().next().is_some())
            .map(|(id, segments)| StoredTopic {
                name: segments.name.topic.to_string(),
                id: id.topic_id,
            })
            .collect()
    }

    /// Returns the ranges of offsets that the readable segments of a partition cover.
    pub fn offsets(&self, topic_id: Uuid, partition: i32) -> Vec<Range<i64>> {
        match self.partition(topic_id, partition) {
            Some(segments) => merged(segments.finished().map(|segment| segment.offsets.clone())),
            None => Vec::new(),
        }
    }

    pub(crate) fn state(&self, topic_id: Uuid, partition: i32, segment: Uuid) -> Option<State> {
        self.partition(topic_id, partition)?.state(segment)
    }

    pub(crate) fn partition(&self, topic_id: Uuid, partition: i32) -> Option<&PartitionSegments> {
        self.partitions.get(&TopicIdPartition {
            topic_id,
            partition,
        })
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

/// An object on which the store and the metadata disagree.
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

impl Finding {
    fn new(key: String, segment: SegmentKey, end_offset: Option<i64>) -> Self {
        Self {
            key,
            partition: segment.partition,
            start_offset: segment.start_offset,
            end_offset,
            segment: segment.id,
        }
    }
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
        // The prefix need not end with a slash. Its last part then starts the name of each
        // directory.
        let parent = prefix.rsplit_once('/').map_or("", |(parent, _)| parent);
        let directories = self.directories(parent).await?;

        let topics = directories
            .iter()
            .filter_map(|key| key.strip_prefix(prefix))
            .filter_map(StoredTopic::parse_directory)
            .collect();
        Ok(topics)
    }

    /// Returns the key of the directory of a topic.
    pub fn directory_of(&self, topic: &StoredTopic) -> String {
        format!("{}{}", self.settings.key_prefix, topic.directory())
    }

    /// Lists the segments of a topic. Ignores other objects.
    pub async fn listing(&self, topic: &StoredTopic) -> Result<Listing> {
        let directory = self.directory_of(topic);
        let mut objects = self.list(&directory)?;

        let mut listing = Listing::default();
        while let Some(object) = objects.try_next().await? {
            let key = object.location.as_ref().strip_prefix(&directory);
            listing.is_incomplete |= key == Some(INCOMPLETE);
            let Some((segment, suffix_index)) = key.and_then(parse_key) else {
                continue;
            };

            let sizes = listing.segments.entry(segment).or_default();
            if let Some(size) = sizes.get_mut(suffix_index) {
                *size = Some(object.size);
            }

            let modified_ms = object.last_modified.timestamp_millis();
            listing.modified_ms = listing.modified_ms.max(modified_ms);
        }

        Ok(listing)
    }

    /// Returns the key of an object of a segment below the configured prefix.
    pub(crate) fn key_of(&self, topic: &StoredTopic, segment: SegmentKey, suffix: &str) -> String {
        let directory = self.directory_of(topic);
        let id = uuid_to_string(segment.id);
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

        let mut orphaned = Vec::new();
        let mut undeleted = Vec::new();
        for (&segment, sizes) in &listing.segments {
            let findings = match catalog.state(topic.id, segment.partition, segment.id) {
                None => &mut orphaned,
                Some(state) if is_disabled || state == State::DeleteStarted => &mut undeleted,
                // The segment is readable, or is being uploaded.
                Some(_) => continue,
            };

            for (suffix, size) in SUFFIXES.iter().zip(sizes) {
                if size.is_some() {
                    let key = self.key_of(topic, segment, suffix);
                    findings.push(Finding::new(key, segment, None));
                }
            }
        }

        let unlisted = self.unlisted_objects(topic, catalog, &listing);
        let missing = self.confirm_missing(unlisted).await?;

        Ok(Comparison {
            segments: listing.segments(),
            size_bytes: listing.size_bytes(),
            missing,
            orphaned,
            undeleted,
        })
    }

    /// Returns the objects of the readable segments of a topic that are not in `listing`, by
    /// partition and offset.
    fn unlisted_objects(
        &self,
        topic: &StoredTopic,
        catalog: &Catalog,
        listing: &Listing,
    ) -> Vec<Finding> {
        let partitions = catalog
            .partitions
            .iter()
            .filter(|(id, _)| id.topic_id == topic.id);

        let mut unlisted = Vec::new();
        for (id, segments) in partitions {
            for segment in segments.finished() {
                let key = SegmentKey {
                    partition: id.partition,
                    start_offset: segment.offsets.start,
                    id: segment.id,
                };
                let sizes = listing.segments.get(&key).copied().unwrap_or_default();
                let name = self.object_name(*id, &segments.name, segment);

                let absent = SUFFIXES
                    .iter()
                    .zip(sizes)
                    .filter(|(_, size)| size.is_none());
                for (suffix, _) in absent {
                    let end_offset = Some(segment.offsets.end);
                    unlisted.push(Finding::new(name.key(suffix), key, end_offset));
                }
            }
        }

        unlisted.sort_by_key(|finding| (finding.partition, finding.start_offset));
        unlisted
    }

    /// Returns the `unlisted` objects that do not exist. The others were written with another key
    /// prefix, which the custom metadata of their segment names.
    async fn confirm_missing(&self, unlisted: Vec<Finding>) -> Result<Vec<Finding>> {
        let confirm = |finding: Finding| async move {
            match self.size_bytes(&finding.key).await {
                Ok(_) => Ok(None),
                Err(TierError::NotFound { .. }) => Ok(Some(finding)),
                Err(error) => Err(error),
            }
        };

        let results: Vec<_> = stream::iter(unlisted)
            .map(confirm)
            .buffered(REQUESTS_IN_FLIGHT)
            .try_collect()
            .await?;
        Ok(results.into_iter().flatten().collect())
    }
}

/// Splits `<text>-<id>`. Both parts can contain dashes.
fn split_id(name: &str) -> Option<(&str, Uuid)> {
    let id_start = name.len().checked_sub(ID_CHARS)?;
    let (text, id) = name.split_at_checked(id_start)?;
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
    let suffix_index = SUFFIXES.iter().position(|candidate| *candidate == suffix)?;

    Some((segment, suffix_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids_can_contain_dashes() {
        let topic = StoredTopic::parse_directory("a-b--Gs4gNwrQNCQxbCw9sKi-w").unwrap();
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
