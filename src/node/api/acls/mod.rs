//! Access control lists. One file per API.
//!
//! Without an authorizer, these APIs return SECURITY_DISABLED. Clients rely on that: MirrorMaker 2
//! requests the ACLs of every source cluster. It takes this error to mean that there are no ACLs to
//! mirror, and any other error as a failure.

pub mod create_acls;
pub mod delete_acls;
pub mod describe_acls;

use ottla_base::ErrorCode;
use ottla_metadata::Problem;

use super::Ctx;
use super::authorizer::Operation;

/// Code 0 (UNKNOWN) of each enum. Kafka fails to parse requests that contain it and closes the
/// connection.
const UNKNOWN: i8 = 0;
/// Reason for closing such a connection.
const UNREADABLE: &str = "an ACL of an unknown kind";

/// Checks that an authorizer is configured and that the client has this permission on the cluster.
fn check(ctx: &Ctx, operation: Operation) -> Result<(), Problem> {
    if ctx.node.authorizer.is_none() {
        let message = "no authorizer is configured";
        return Err(Problem::new(ErrorCode::SecurityDisabled, message));
    }
    ctx.check_cluster(operation)
}
