//! Tagged fields with the tag [`TAG`] that Ottla adds to Kafka's messages. Apache Kafka ignores
//! unknown tagged fields, and forwards them unchanged.
//!
//! | message | content |
//! |---|---|
//! | AlterPartitionReassignments request, in a partition | the expected replicas, 4 bytes each |
//! | DescribeConfigs request | empty; requests the keys of the balancer too |
//! | DescribeCluster request | empty; requests the next field |
//! | DescribeCluster response | for each node, its id (4 bytes) and its incarnation id (16 bytes) |

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use ottla_base::Uuid;

pub use crate::activity::TAG;

pub fn encode_replicas(replicas: &[i32]) -> Bytes {
    replicas.iter().flat_map(|id| id.to_be_bytes()).collect()
}

/// Returns `None` if the field is malformed.
pub fn decode_replicas(field: &[u8]) -> Option<Vec<i32>> {
    field
        .chunks(4)
        .map(|mut id| id.try_get_i32().ok())
        .collect()
}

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
    let node = |mut node: &[u8]| {
        Some((
            node.try_get_i32().ok()?,
            Uuid::from_u128(node.try_get_u128().ok()?),
        ))
    };
    field.chunks(20).map(node).collect()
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
