//! Operations on a running node that only `ottla-testing` and the demo use.

use std::time::Duration;

use ottla_metadata::controller::Controller;
use ottla_metadata::{Image, Outcome, Problem};
use ottla_tasks::spawn_blocking;
use tracing::error;

use super::{Broker, BrokerError};

impl Broker {
    /// Stops the node as if its process had been killed: no controlled shutdown, no flush and no
    /// clean-shutdown file. The caller must then drop the runtime, which ends the remaining tasks.
    pub async fn abort(self) {
        drop(self.server);
        if let Some(mut role) = self.broker_role {
            role.abort().await;
            role.end().await;
        }
        if let Some(manager) = self.log_manager {
            manager.stop().await;
        }

        self.node.transactions.close();
        self.node.share_persister.local.close();
        self.node.groups.close();
        self.node.controller.stop().await;
        if let Some(manager) = self.metadata_log_manager {
            manager.stop().await;
        }

        let thread = self.metadata_thread;
        let joined = spawn_blocking(|| thread.join()).await;
        if !matches!(joined, Ok(Ok(()))) {
            error!("metadata log thread panicked");
        }
    }

    /// Fences a broker that was aborted, without waiting for its session timeout. This node must be
    /// the active controller.
    pub async fn fence(&self, broker_id: i32) -> Result<(), Problem> {
        let fence = move |controller: &mut Controller, image: &Image, _now_ms| match image
            .brokers
            .get(&broker_id)
        {
            Some(broker) if !broker.fenced => controller.fence(image, broker),
            _ => Ok(Outcome::nothing(())),
        };
        self.node.controller.try_write(fence).await
    }

    /// Waits until the metadata of this node shows the broker as active or, if `is_active` is
    /// false, as fenced.
    pub async fn wait_for_broker(
        &self,
        broker_id: i32,
        is_active: bool,
    ) -> Result<(), BrokerError> {
        let mut published = self.node.controller.published();
        let shown = published.wait_for(|image| {
            let broker = image.brokers.get(&broker_id);
            broker.is_some_and(|broker| broker.is_active()) == is_active
        });

        match shown.await {
            Ok(_) => Ok(()),
            Err(_) => Err(BrokerError::Unsupported(
                "the metadata log has failed".to_owned(),
            )),
        }
    }

    /// Advances the timers of the group and transaction coordinators, and applies retention. The
    /// caller has already advanced the wall clock of the node's environment. Blocks.
    pub fn advance_timers(&self, by: Duration) -> Result<(), BrokerError> {
        self.node.groups.advance_timers(by);
        self.node.transactions.advance_timers(by);

        // The cleaner applies retention to the logs that it is cleaning.
        let logs = self.log_dirs.data.logs();
        for log in logs.iter().filter(|log| !log.is_being_cleaned()) {
            log.apply_retention(self.node.clock.now_ms())?;
        }

        Ok(())
    }
}
