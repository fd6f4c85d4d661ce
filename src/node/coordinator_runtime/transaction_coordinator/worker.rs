//! Executes the work that a transaction state machine requests: one worker per shard, and one task
//! per work item.

use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_coordinator::transaction::command::{Markers, MarkersWritten, Work};
use ottla_coordinator::transaction::{Command, Response, TransactionShard};
use ottla_kraft::producer_ids::ProducerIds;
use ottla_metadata::Image;
use ottla_tasks::critical;

use super::markers::MarkerSender;
use crate::coordinator_loop::ShardHandle;

#[derive(Clone)]
pub(super) struct Worker {
    pub shard: ShardHandle<TransactionShard>,
    pub producer_ids: Arc<ProducerIds>,
    pub markers: Arc<dyn MarkerSender>,
    pub image: Arc<ArcSwap<Image>>,
}

impl Worker {
    /// Runs until the shard is closed.
    pub async fn run(self) {
        while let Response::Work(work) = self.shard.submit_after_load(Command::NextWork).await {
            for work in work {
                // Work items run concurrently, so a partition that does not respond delays only its
                // own transactions.
                tokio::spawn(critical("transaction work", self.clone().execute(work)));
            }
        }
    }

    async fn execute(self, work: Work) {
        let done = match work {
            Work::WriteMarkers(markers) => Command::MarkersWritten(self.write(markers).await),
            Work::FetchProducerId(id) => {
                Command::ProducerIdFetched(id, self.producer_ids.next().await)
            }
        };
        self.shard.notify(done);
    }

    async fn write(&self, markers: Markers) -> MarkersWritten {
        let (producer_id, producer_epoch) = (markers.producer_id, markers.producer_epoch);
        let transactional_id = markers.transactional_id.clone();
        let results = self.markers.send(self.image.load_full(), markers).await;
        MarkersWritten {
            transactional_id,
            producer_id,
            producer_epoch,
            results,
        }
    }
}
