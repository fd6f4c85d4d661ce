//! Topic identifiers in requests and responses.

use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;

/// A topic as identified by the request: by name in older versions, by id in newer ones (KIP-516).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TopicKey {
    Name(StrBytes),
    Id(Uuid),
}

/// A partition as identified by the request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub index: i32,
}
