//! Topic identifiers in requests and responses.

use std::hash::{Hash, Hasher};
use std::ptr;

use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;

/// A topic as identified by the request: by name in older versions, by id in newer ones (KIP-516).
#[derive(Clone, Debug, Eq)]
pub enum TopicKey {
    Name(StrBytes),
    Id(Uuid),
}

impl PartialEq for TopicKey {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            // Handlers compare the topic of each partition in a request with the topic of the
            // previous partition. A name can be 32 KiB long, but the partitions of one topic point
            // to the same bytes, so comparing the pointers first avoids reading the name for each
            // partition.
            (Self::Name(one), Self::Name(other)) => {
                ptr::eq(one.as_str(), other.as_str()) || one == other
            }
            (Self::Id(one), Self::Id(other)) => one == other,
            _ => false,
        }
    }
}

impl Hash for TopicKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Name(name) => name.hash(state),
            Self::Id(id) => id.hash(state),
        }
    }
}

/// A partition as identified by the request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub index: i32,
}
