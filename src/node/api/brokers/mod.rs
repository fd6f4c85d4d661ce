//! Requests of brokers to the active controller: registration, heartbeats, ISR changes and
//! forwarded client requests. They are served on controller listeners only and require
//! CLUSTER_ACTION on the cluster. One file per API.
//!
//! Responses are sent after the change is committed. Brokers, including the one in this process,
//! learn about changes from the metadata log.

pub mod allocate_producer_ids;
pub mod alter_partition;
pub mod assign_replicas_to_dirs;
pub mod broker_heartbeat;
pub mod broker_registration;
pub mod envelope;

use ottla_metadata::{Controller, Image, Outcome, Problem};

use super::Ctx;
use super::authorizer::Operation;

/// Runs an operation on the controller of this node on behalf of another node, which needs
/// CLUSTER_ACTION.
pub(super) async fn run_on_controller<T, F>(ctx: &Ctx, operation: F) -> Result<T, Problem>
where
    T: Send + 'static,
    F: FnOnce(&mut Controller, &Image, i64) -> Result<Outcome<T>, Problem> + Send + 'static,
{
    ctx.check_cluster(Operation::ClusterAction)?;

    let controller = ctx.node.controller.local_handle()?;
    controller.try_commit(operation).await
}
