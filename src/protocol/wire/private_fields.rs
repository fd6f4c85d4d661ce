//! Tagged fields with the tag [`TAG`] that Ottla adds to Kafka's messages. Apache Kafka ignores
//! unknown tagged fields, and forwards them unchanged.
//!
//! | message | content |
//! |---|---|
//! | AlterPartitionReassignments request, in a partition | the expected replicas, 4 bytes each |
//! | DescribeConfigs request | empty; requests the keys of the balancer too |
//! | DescribeCluster request | empty; requests the next field |
//! | DescribeCluster response | for each node, its id (4 bytes) and its incarnation id (16 bytes) |
//!
//! - The *expected replicas* are those that the client saw when it planned the reassignment. They
//!   let the controller reject the request if the partition has changed since.
//! - The *keys of the balancer* are the settings of Ottla's partition balancer.
//! - An *incarnation id* is new for each start of a node, so a client can detect a restart.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use ottla_base::Uuid;

pub use crate::activity::TAG;

const NODE_ID_BYTES: usize = 4;
const INCARNATION_ID_BYTES: usize = 16;

/// Encodes the replicas that an AlterPartitionReassignments request expects a partition to have.
pub fn encode_replicas(replicas: &[i32]) -> Bytes {
    replicas.iter().flat_map(|id| id.to_be_bytes()).collect()
}

/// Returns `None` if the field is malformed.
pub fn decode_replicas(field: &[u8]) -> Option<Vec<i32>> {
    field
        .chunks(NODE_ID_BYTES)
        .map(|mut id| id.try_get_i32().ok())
        .collect()
}

/// Encodes the incarnation id of each node for a DescribeCluster response.
pub fn encode_incarnations(nodes: &BTreeMap<i32, Uuid>) -> Bytes {
    let mut field = Vec::new();
    for (id, incarnation) in nodes {
        field.put_i32(*id);
        field.put_u128(incarnation.as_u128());
    }
    field.into()
}

/// Returns `None` if the field is malformed.
pub fn decode_incarnations(field: &[u8]) -> Option<BTreeMap<i32, Uuid>> {
    let mut nodes = BTreeMap::new();
    for mut entry in field.chunks(NODE_ID_BYTES + INCARNATION_ID_BYTES) {
        let id = entry.try_get_i32().ok()?;
        let incarnation = entry.try_get_u128().ok()?;
        nodes.insert(id, Uuid::from_u128(incarnation));
    }
    Some(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_decoded_unless_they_are_truncated() {
        let replicas = encode_replicas(&[3, 1]);
        assert_eq!(decode_replicas(&replicas), Some(vec![3, 1]));
        assert_eq!(decode_replicas(&replicas[..7]), None);

        let nodes = BTreeMap::from([(1, Uuid::from_u128(7)), (2, Uuid::from_u128(u128::MAX))]);
        let field = encode_incarnations(&nodes);
        assert_eq!(decode_incarnations(&field), Some(nodes));
        assert_eq!(decode_incarnations(&field[..39]), None);
    }
}
