//! End offsets of partitions that are led by any broker. They are used to calculate the lag of
//! share groups.

use ottla_base::{ErrorCode, TopicPartition};
use ottla_peers::list_offsets::OffsetSpec;

use super::SharePersister;
use crate::other_brokers::OtherBroker;

/// Replica id that consumers use in ListOffsets requests. For a consumer, the leader returns the
/// end of the committed records, not the log end offset.
const CONSUMER: i32 = -1;
/// Leader epoch that disables the epoch check.
const ANY_EPOCH: i32 = -1;

impl SharePersister {
    /// Returns the high watermark of a partition from its leader.
    pub async fn end_offset(&self, partition: &TopicPartition) -> Result<i64, ErrorCode> {
        let image = self.local.image.load_full();
        let state = image.partition(&partition.topic, partition.partition);
        let leader = state.ok_or(ErrorCode::UnknownTopicOrPartition)?.leader;

        match &self.others {
            Some(others) if others.node_id != leader => {
                let leader = others
                    .get(&image, leader)
                    .ok_or(ErrorCode::LeaderNotAvailable)?;
                remote_end_offset(&leader, partition).await
            }
            // This node is the leader, or has no connections to other brokers.
            _ => self.local_end_offset(partition),
        }
    }

    fn local_end_offset(&self, partition: &TopicPartition) -> Result<i64, ErrorCode> {
        let replica = self
            .local
            .replicas
            .by_name(&partition.topic, partition.partition)
            .ok_or(ErrorCode::NotLeaderOrFollower)?;

        replica
            .check_leader(ANY_EPOCH)
            .map_err(|error| error.code())?;

        // Just after an election, the high watermark can be lower than that of the previous leader.
        replica
            .check_offsets_available()
            .map_err(|error| error.code())?;
        Ok(replica.log().high_watermark())
    }
}

async fn remote_end_offset(
    leader: &OtherBroker,
    partition: &TopicPartition,
) -> Result<i64, ErrorCode> {
    let request = leader.peer.list_offset(
        CONSUMER,
        partition,
        ANY_EPOCH,
        OffsetSpec::Latest,
        leader.limit,
    );
    let Ok(response) = leader.unless_fenced(request).await else {
        return Err(ErrorCode::LeaderNotAvailable);
    };

    let (offset, _) = response?;
    Ok(offset)
}
