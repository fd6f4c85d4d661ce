//! Generates a request around one array of a schema. All other fields have plausible values, so
//! that the request passes the validation and reaches the code that handles the elements.

use std::collections::BTreeSet;

use ottla_storage::batch::{BatchBuilder, BatchOptions};
use ottla_wire::schema::Message;
use ottla_wire::schema::fill::{Place, Values, fill};

/// Name of the existing topic, classic group and transactional id.
const NAME: &str = "abc";
pub const LONG_BYTES: usize = 32_000;
/// Number of partitions of the existing topic.
pub const PARTITIONS: usize = 30;

/// Names of an array and of the arrays and structures that contain it.
pub type ArrayPath = Vec<&'static str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elements {
    Distinct,
    /// Each element names the same existing resource.
    Repeated,
}

/// The strings of maximum length. In the array itself, only the first element has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Long {
    Nothing,
    /// All except topic names, so that the topic exists.
    Ids,
    Everything,
}

#[derive(Clone)]
pub struct Request {
    pub message: &'static Message,
    pub version: i16,
    pub array: ArrayPath,
    pub count: usize,
    pub elements: Elements,
    pub long: Long,
    pub topic_id: u128,
    pub first_partition: usize,
    /// Number of records in a batch. They have no keys.
    pub records: usize,
    /// Values that replace the plausible ones, by field name.
    pub numbers: Vec<(&'static str, i128)>,
    pub texts: Vec<(&'static str, String)>,
    pub nulls: Vec<&'static str>,
}

impl Request {
    pub fn new(message: &'static Message, version: i16) -> Self {
        Self {
            message,
            version,
            array: Vec::new(),
            count: 1,
            elements: Elements::Distinct,
            long: Long::Nothing,
            topic_id: 0,
            first_partition: 0,
            records: 1,
            numbers: Vec::new(),
            texts: Vec::new(),
            nulls: Vec::new(),
        }
    }

    pub fn with_array(mut self, array: &[&'static str], count: usize) -> Self {
        self.array = array.to_vec();
        self.count = count;
        self
    }

    pub fn with_number(mut self, field: &'static str, value: i128) -> Self {
        self.numbers.push((field, value));
        self
    }

    pub fn with_text(mut self, field: &'static str, value: &str) -> Self {
        self.texts.push((field, value.to_owned()));
        self
    }

    pub fn body(&self) -> Vec<u8> {
        fill(self.message, self.version, &mut self.clone())
    }

    pub fn client_id(&self) -> String {
        match self.long {
            Long::Nothing => NAME.to_owned(),
            Long::Ids | Long::Everything => "c".repeat(LONG_BYTES),
        }
    }

    /// Returns the position in the large array, if the field is inside it.
    fn position(&self, place: &Place<'_>) -> Option<usize> {
        let is_inside = !self.array.is_empty() && place.path.starts_with(&self.array);
        // All other arrays have at most one element.
        is_inside.then(|| place.indexes.iter().sum())
    }

    /// Returns the number that distinguishes this element from the others.
    fn distinction(&self, place: &Place<'_>) -> Option<usize> {
        self.position(place)
            .filter(|_| self.elements == Elements::Distinct)
    }

    fn is_long(&self, place: &Place<'_>) -> bool {
        let is_selected = match self.long {
            Long::Nothing => false,
            // Share groups accept only short member ids.
            Long::Ids => {
                !is_topic_name(place) && (name(place) != "MemberId" || !self.is_of("Share"))
            }
            Long::Everything => true,
        };
        is_selected && self.position(place).unwrap_or(0) == 0
    }

    fn is_of(&self, family: &str) -> bool {
        self.message.name.contains(family)
    }
}

impl Values for Request {
    fn count(&mut self, place: &Place<'_>) -> Option<usize> {
        const REQUIRED: &[&str] = &[
            "Entity",
            "PartitionData",
            "PartitionIndexes",
            "Partitions",
            "Protocols",
            "SourceTopics",
            "SubscribedTopicNames",
            "Subtopologies",
            "Topics",
        ];

        if place.path == self.array {
            Some(self.count)
        } else if self.array.starts_with(place.path) {
            Some(1)
        } else if place.is_nullable && self.position(place).is_some() {
            // Null selects all topics of a group, or all settings of a resource.
            None
        } else {
            Some(REQUIRED.contains(&name(place)).into())
        }
    }

    fn text(&mut self, place: &Place<'_>) -> Option<String> {
        let field = name(place);
        if let Some((_, text)) = self.texts.iter().find(|(name, _)| *name == field) {
            return Some(text.clone());
        }

        // Clients without a member id may commit offsets and join.
        let has_no_member = self.is_of("OffsetCommit") || self.is_of("JoinGroup");
        let text = match field {
            _ if self.nulls.contains(&field) => return None,
            "ServerAssignor" | "SubscribedTopicRegex" | "TransactionalIdPattern" => return None,
            "GroupInstanceId" if has_no_member && self.long != Long::Everything => return None,
            "MemberId" if has_no_member => return Some(String::new()),
            "Principal" => "User:abc",
            "PrincipalType" => return Some("User".to_owned()),
            "GroupId" | "GroupIds" if self.is_of("Share") => "share",
            "GroupId" | "GroupIds" if self.is_of("Streams") => "streams",
            "GroupId" | "GroupIds" if self.is_of("Consumer") => "consumer",
            _ => NAME,
        };

        Some(match self.distinction(place) {
            _ if self.is_long(place) => text.to_owned() + &"a".repeat(LONG_BYTES),
            Some(position) => format!("{text}{position}"),
            None => text.to_owned(),
        })
    }

    fn bytes(&mut self, place: &Place<'_>) -> Vec<u8> {
        if name(place) != "Records" {
            return NAME.into();
        }

        let mut batch = BatchBuilder::new(BatchOptions::default());
        for _ in 0..self.records {
            batch.append(0, None, None, &[]);
        }
        batch.build().to_vec()
    }

    fn number(&mut self, place: &Place<'_>) -> i128 {
        const DELEGATION_TOKEN: i128 = 6;
        const UNKNOWN_TYPE: i128 = 99;

        let field = name(place);
        if let Some((_, number)) = self.numbers.iter().find(|(name, _)| *name == field) {
            return *number;
        }

        let distinction = self.distinction(place).unwrap_or(0) as i128;
        match field {
            "TopicId" if self.is_of("DeleteTopics") => 0,
            "TopicId" => self.topic_id.cast_signed().wrapping_add(distinction),
            "Partitions" if place.path.contains(&"Topology") => 0,
            "Index" | "Partition" | "PartitionIndex" | "PartitionIndexes" | "Partitions" => {
                self.first_partition as i128 + distinction
            }
            // These ACLs do not affect the other requests.
            "ResourceType" | "ResourceTypeFilter" if self.is_of("Acls") => DELEGATION_TOKEN,
            "ResourceType" if self.long == Long::Everything && self.is_long(place) => UNKNOWN_TYPE,
            "ResourceType" => 2,
            "ResourcePatternType" | "PatternTypeFilter" | "Operation" | "PermissionType" => 3,
            // Streams groups must not create their internal topics, which would take long.
            "ReplicationFactor" if self.is_of("Streams") => 2,
            "Acks" | "NumPartitions" | "ReplicationFactor" | "ValidateOnly" | "validateOnly" => 1,
            "IncludeAuthorizedOperations"
            | "IncludeDocumentation"
            | "IncludeSynonyms"
            | "RequireStable" => 1,
            "MaxBytes"
            | "PartitionMaxBytes"
            | "MaxRecords"
            | "BatchSize"
            | "ResponsePartitionLimit" => 100,
            "SessionTimeoutMs" | "RebalanceTimeoutMs" => 1,
            "TimeoutMs" | "timeoutMs" | "TransactionTimeoutMs" => 600_000,
            "CurrentLeaderEpoch"
            | "GenerationIdOrMemberEpoch"
            | "LastFetchedEpoch"
            | "ReplicaId" => -1,
            "RetentionTimeMs" | "StateEpoch" | "Timestamp" => -1,
            _ => 0,
        }
    }
}

fn name(place: &Place<'_>) -> &'static str {
    place.path.last().unwrap()
}

fn is_topic_name(place: &Place<'_>) -> bool {
    match place.path {
        [.., parent, "Name"] => parent.contains("Topic"),
        _ => name(place).contains("Topic") || name(place) == "ResourceName",
    }
}

/// The arrays and strings of a request in one version.
#[derive(Default, PartialEq)]
pub struct Shape {
    pub arrays: BTreeSet<ArrayPath>,
    texts: BTreeSet<ArrayPath>,
}

impl Shape {
    pub fn of(message: &Message, version: i16) -> Self {
        let mut shape = Self::default();
        fill(message, version, &mut shape);
        shape
    }

    /// Returns whether `later` has all arrays and strings of this version.
    pub fn is_part_of(&self, later: &Self) -> bool {
        self.arrays.is_subset(&later.arrays) && self.texts.is_subset(&later.texts)
    }
}

impl Values for Shape {
    fn count(&mut self, place: &Place<'_>) -> Option<usize> {
        self.arrays.insert(place.path.to_vec());
        Some(1)
    }

    fn text(&mut self, place: &Place<'_>) -> Option<String> {
        self.texts.insert(place.path.to_vec());
        None
    }

    fn bytes(&mut self, _: &Place<'_>) -> Vec<u8> {
        Vec::new()
    }

    fn number(&mut self, _: &Place<'_>) -> i128 {
        0
    }
}
