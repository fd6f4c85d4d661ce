//! Authorized operations as bit fields in responses (KIP-430).
//!
//! The bit position is the operation code of Kafka's ACL protocol. Without an authorizer, all
//! operations that a resource type supports are allowed, as in Kafka.

use super::Ctx;
use super::authorizer::Operation::{self, *};
use super::authorizer::Resource;

/// Value of the field if the request does not ask for the operations.
pub const NOT_REQUESTED: i32 = i32::MIN;

const TOPIC: &[Operation] = &[
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
];
const GROUP: &[Operation] = &[Read, Delete, Describe, DescribeConfigs, AlterConfigs];
const CLUSTER: &[Operation] = &[
    Create,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
];

/// Returns the operations that the client may perform on a topic, if requested.
pub fn topic_operations(ctx: &Ctx, requested: bool, topic: &str) -> i32 {
    if !requested {
        return NOT_REQUESTED;
    }

    bits(TOPIC, |operation| {
        ctx.allows(operation, Resource::Topic, topic)
    })
}

/// Returns the operations that the client may perform on a group, if requested.
pub fn group_operations(ctx: &Ctx, requested: bool, group: &str) -> i32 {
    if !requested {
        return NOT_REQUESTED;
    }

    bits(GROUP, |operation| {
        ctx.allows(operation, Resource::Group, group)
    })
}

/// Returns the operations that the client may perform on the cluster, if requested. Without
/// DESCRIBE on the cluster, the result is 0.
pub fn cluster_operations(ctx: &Ctx, requested: bool) -> i32 {
    if !requested {
        return NOT_REQUESTED;
    }
    if !ctx.authorize_cluster(Describe) {
        return 0;
    }

    bits(CLUSTER, |operation| ctx.allows_on_cluster(operation))
}

/// Returns a bit field of the allowed ones among `operations`.
fn bits(operations: &[Operation], is_allowed: impl Fn(Operation) -> bool) -> i32 {
    let mut bits = 0;
    for &operation in operations {
        if is_allowed(operation) {
            bits |= 1 << (operation as i8);
        }
    }
    bits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_without_an_authorizer_equal_kafkas() {
        for (operations, expected) in [(TOPIC, 3576), (GROUP, 3400), (CLUSTER, 8096)] {
            assert_eq!(bits(operations, |_| true), expected);
        }
        assert_eq!(bits(TOPIC, |operation| operation == Read), 8);
    }
}
