//! Sends the ISR changes of partition leaders to the controller. If the controller is on another
//! node, these requests have their own connection.

use std::time::Duration;

use futures::future::BoxFuture;
use ottla_base::ErrorCode;
use ottla_kraft::ControllerLink;
use ottla_metadata::Image;
use ottla_metadata::controller::{AlterPartition, AlterPartitionResult, Controller};
use ottla_peers::active_controller::ActiveController;
use ottla_replica::replication::IsrController;

/// Timeout for AlterPartition responses. No other requests share the connection, so a controller
/// that takes longer is probably no longer active.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Sends the ISR changes of this broker's partitions to the controller.
pub struct AlterPartitionManager {
    broker_id: i32,
    controller: ControllerLink,
    /// Connection to a controller on another node; `None` if the only controller is in this
    /// process.
    remote: Option<ActiveController>,
}

impl AlterPartitionManager {
    pub fn new(link: &ControllerLink, broker_id: i32) -> Self {
        let remote = match link {
            ControllerLink::Local(_) => None,
            ControllerLink::InQuorum(_, controllers) | ControllerLink::Remote(_, controllers) => {
                Some(controllers.another_connection())
            }
        };

        Self {
            broker_id,
            controller: link.clone(),
            remote,
        }
    }

    async fn alter(
        &self,
        broker_epoch: i64,
        changes: Vec<AlterPartition>,
    ) -> Result<Vec<AlterPartitionResult>, ErrorCode> {
        let broker_id = self.broker_id;

        // A combined node also has the connection, but does not use it while it is the only voter.
        if let Some(controller) = &self.remote
            && self.controller.remote_controllers().is_some()
        {
            return controller
                .alter_partitions(broker_id, broker_epoch, &changes, RESPONSE_WAIT_MAX)
                .await;
        }

        let local = self
            .controller
            .local_handle()
            .map_err(|problem| problem.code)?;
        let alter = move |controller: &mut Controller, image: &Image, _| {
            controller.alter_partition(image, broker_id, broker_epoch, &changes)
        };
        local
            .try_commit(alter)
            .await
            .map_err(|problem| problem.code)
    }
}

impl IsrController for AlterPartitionManager {
    fn alter_partitions(
        &self,
        broker_epoch: i64,
        changes: Vec<AlterPartition>,
    ) -> BoxFuture<'_, Result<Vec<AlterPartitionResult>, ErrorCode>> {
        Box::pin(self.alter(broker_epoch, changes))
    }
}
