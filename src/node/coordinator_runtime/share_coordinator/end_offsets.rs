//! End offsets of partitions that are led by any broker. They are used to calculate the lag of
//! share groups.

use ottla_base::{ErrorCode, TopicPartition};
use ottla_peers::list_offsets::OffsetSpec;

use super::SharePersister;

/// Replica id that consumers use in ListOffsets requests. For a consumer, the leader returns the
/// end of the committed records, not the log end offset.
const CONSUMER: i32 = -1;
const ANY_EPOCH: i32 = -1;

impl SharePersister {
    pub async fn end_offset(&self, partition: &TopicPartition) -> Result<i64, ErrorCode> {
        let image = self.local.image.load_full();
        let state = image.partition(&partition.topic, partition.partition);
        let leader = state.ok_or(ErrorCode::UnknownTopicOrPartition)?.leader;
        let others = self.others.as_ref();
        if let Some(others) = others.filter(|others| others.node_id != leader) {
            let leader = others
                .get(&image, leader)
                .ok_or(ErrorCode::LeaderNotAvailable)?;
            let latest = OffsetSpec::Latest;
            let request =
                leader
                    .peer
                    .list_offset(CONSUMER, partition, ANY_EPOCH, latest, leader.limit);
            let (offset, _) = leader
                .unless_fenced(request)
                .await
                .map_err(|_| ErrorCode::LeaderNotAvailable)??;
            return Ok(offset);
        }
        let replica = self
            .local
            .replicas
            .by_name(&partition.topic, partition.partition);
        let replica = replica.ok_or(ErrorCode::NotLeaderOrFollower)?;
        let checked = replica
            .check_leader(ANY_EPOCH)
            .and_then(|()| replica.check_offsets_available());
        checked.map_err(|error| error.code())?;
        Ok(replica.log().high_watermark())
    }
}
