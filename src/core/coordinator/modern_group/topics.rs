//! Topic metadata for groups: names, ids, partitions and their racks. Derived from the metadata
//! image.
//!
//! A *version* is the offset of the image in the metadata log, or 0 before the first image. Each
//! topic name remembers the version that added it, so that a subscription by regular expression
//! only has to be matched against the names that are new since its last match.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use ottla_base::Uuid;

/// The properties of a topic that affect an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: Uuid,
    pub name: Arc<str>,
    /// Racks of the replicas of each partition, in any order.
    pub partition_racks: Vec<Vec<String>>,
}

/// All topics of one version of the metadata image. The maps share their unchanged parts with the
/// previous version, so the cost of a new version depends only on the changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topics {
    version: i64,
    /// Metadata version that added the newest topic name.
    last_topic_added_version: i64,
    by_name: OrdMap<Arc<str>, NameEntry>,
    by_id: OrdMap<Uuid, Arc<Topic>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NameEntry {
    topic: Arc<Topic>,
    /// Metadata version that added the topic name.
    added_version: i64,
}

impl Topics {
    pub fn new(version: i64, topics: impl IntoIterator<Item = Topic>) -> Self {
        Self::default().changed(version, [], topics)
    }

    /// Returns the next version, without deleted topics and with new or changed ones.
    #[must_use]
    pub fn changed(
        &self,
        version: i64,
        deleted: impl IntoIterator<Item = Uuid>,
        changed: impl IntoIterator<Item = Topic>,
    ) -> Self {
        let mut next = Self {
            version,
            ..self.clone()
        };

        for topic in deleted.into_iter().filter_map(|id| self.by_id.get(&id)) {
            next.by_id.remove(&topic.id);
            next.by_name.remove(&topic.name);
        }

        for topic in changed.into_iter().map(Arc::new) {
            // A topic that is recreated within one update keeps its version: its name matches the
            // same regular expressions as before.
            let added_version = match self.by_name.get(&topic.name) {
                Some(entry) => entry.added_version,
                None => version,
            };
            next.last_topic_added_version = next.last_topic_added_version.max(added_version);

            let name = topic.name.clone();
            next.by_id.insert(topic.id, topic.clone());
            next.by_name.insert(
                name,
                NameEntry {
                    topic,
                    added_version,
                },
            );
        }

        next
    }

    pub fn version(&self) -> i64 {
        self.version
    }

    pub fn by_id(&self, id: Uuid) -> Option<&Topic> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub fn by_name(&self, name: &str) -> Option<&Topic> {
        self.by_name.get(name).map(|entry| entry.topic.as_ref())
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(AsRef::as_ref)
    }

    pub fn last_topic_added_version(&self) -> i64 {
        self.last_topic_added_version
    }

    /// Returns the topic names that were added after `version`.
    pub fn names_since(&self, version: i64) -> impl Iterator<Item = &Arc<str>> {
        self.by_name
            .iter()
            .filter(move |(_, entry)| entry.added_version > version)
            .map(|(name, _)| name)
    }

    /// Returns the number of partitions of a topic; 0 if it does not exist.
    pub fn partition_count(&self, id: Uuid) -> i32 {
        let count = self
            .by_id(id)
            .map_or(0, |topic| topic.partition_racks.len());
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// Returns the ids of the given topics. Unknown topics have no id and are skipped.
    pub fn ids<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> BTreeSet<Uuid> {
        names
            .into_iter()
            .filter_map(|name| self.by_name(name))
            .map(|topic| topic.id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(id: u128, name: &str, partitions: usize) -> Topic {
        Topic {
            id: Uuid::from_u128(id),
            name: name.into(),
            partition_racks: vec![Vec::new(); partitions],
        }
    }

    #[test]
    fn a_new_version_does_not_change_the_previous_one() {
        let first = Topics::new(3, [topic(1, "a", 1), topic(2, "b", 2)]);
        let deleted = [Uuid::from_u128(1), Uuid::from_u128(77)];
        let next = first.changed(4, deleted, [topic(2, "b", 5), topic(9, "a", 1)]);

        assert_eq!(next.version(), 4);
        assert_eq!(next.names().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(
            next.by_name("a").map(|topic| topic.id),
            Some(Uuid::from_u128(9))
        );
        assert_eq!(next.by_id(Uuid::from_u128(1)), None);
        assert_eq!(next.partition_count(Uuid::from_u128(2)), 5);

        assert_eq!(first.version(), 3);
        assert_eq!(first.partition_count(Uuid::from_u128(2)), 2);
        assert_eq!(
            first.by_name("a").map(|topic| topic.id),
            Some(Uuid::from_u128(1))
        );
    }
}
