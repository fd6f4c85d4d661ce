//! Start of a follower whose next record the leader has only in remote storage. The follower takes
//! the leader epochs and the producer state from the end of a remote segment, and fetches the rest.
//!
//! That state is the *prefix* of the log: it stands in for the records that the follower skips.

use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_config::{Settings, keys};
use ottla_peers::list_offsets::OffsetSpec;
use ottla_peers::{Peer, PeerError};
use ottla_replica::{FetchPosition, Partition};
use ottla_storage::LogPrefix;
use ottla_storage::producer_state::only_open_transactions;
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::error::{Result, TierError};
use crate::format::indexes::decode_epochs;
use crate::format::manifest::IndexKind;
use crate::metadata::REQUEST_TIMEOUT;
use crate::segments::RemoteSegment;
use crate::store::INDEXES;

impl Tier {
    /// Returns the state with which a follower at `position` starts a new log.
    pub(crate) async fn prefix_for_follower(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        leader: i32,
        position: FetchPosition,
    ) -> Result<LogPrefix> {
        let id = partition.id();
        let peer = self.metadata.peer(leader)?;
        let first_fetched = self
            .first_fetched_offset(&peer, partition, position)
            .await?;
        self.metadata.catch_up_for(id).await?;

        // The follower is about to discard its log, and saves the records without a remote copy in
        // the quarantine directory. The log identifies them by its tiered end, the first offset
        // without a remote copy, so that offset is updated first.
        let tier = self.clone();
        let replica = partition.clone();
        spawn_blocking(move || tier.update_tiered_end(&replica)).await??;

        let last_skipped = first_fetched - 1;
        let segment = self
            .segment_in_leader_log(&peer, partition, position, last_skipped)
            .await?;
        self.prefix_after(partition, &segment).await
    }

    /// Returns a segment that contains `offset`, belongs to the log of the leader, and ends after
    /// the follower's position.
    async fn segment_in_leader_log(
        &self,
        leader: &Peer,
        partition: &Partition,
        position: FetchPosition,
        offset: i64,
    ) -> Result<Arc<RemoteSegment>> {
        // Each leader copies its own files, so several segments can contain the offset.
        let candidates: Vec<_> = self.metadata.with_segments(partition.id(), |segments| {
            segments.containing(offset).cloned().collect()
        });

        for segment in candidates {
            if segment.offsets.end <= position.offset {
                continue;
            }
            if self
                .is_in_log_of(leader, partition, position, &segment)
                .await?
            {
                return Ok(segment);
            }
        }

        Err(TierError::NoSegment(offset))
    }

    /// Returns whether all records of a segment belong to the log of the leader. After an unclean
    /// election, a segment may have records that the leader does not have.
    async fn is_in_log_of(
        &self,
        leader: &Peer,
        partition: &Partition,
        position: FetchPosition,
        segment: &RemoteSegment,
    ) -> Result<bool> {
        let Some(last) = segment.epochs.last() else {
            return Ok(false);
        };

        let request = leader.end_offset_for_epoch(
            self.replicas.node_id(),
            partition.name(),
            position.leader_epoch,
            last.epoch,
            REQUEST_TIMEOUT,
        );
        let (epoch, end_offset) = leader_result(request.await)?;

        // If the leader has the last epoch up to the end of the segment, both logs agree on all
        // earlier records too.
        Ok(epoch == last.epoch && end_offset >= segment.offsets.end)
    }

    /// Returns the offset from which the follower must fetch. With
    /// `follower.fetch.last.tiered.offset.enable`, an empty follower also skips the local records
    /// of the leader that are copied already (KIP-1023).
    async fn first_fetched_offset(
        &self,
        leader: &Peer,
        partition: &Partition,
        position: FetchPosition,
    ) -> Result<i64> {
        let request = |spec| {
            leader.list_offset(
                self.replicas.node_id(),
                partition.name(),
                position.leader_epoch,
                spec,
                REQUEST_TIMEOUT,
            )
        };

        let (local_start, _) = leader_result(request(OffsetSpec::EarliestLocal).await)?;

        let skips_copied = self
            .replicas
            .config()
            .get(keys::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE);
        let is_empty = position.offset == position.log_start_offset;
        if skips_copied && is_empty {
            // Skipping is only an optimization, so a failure falls back to the local start offset.
            // The result is never below that offset, because the leader could not serve such a
            // fetch.
            let response = request(OffsetSpec::EarliestPendingUpload).await;
            if let Ok((first_uncopied, _)) = leader_result(response) {
                return Ok(first_uncopied.max(local_start));
            }
        }

        Ok(local_start)
    }

    /// Returns the state of a log at the end of a segment.
    pub(crate) async fn prefix_after(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
    ) -> Result<LogPrefix> {
        let layout = self.layout(partition, segment).wait().await?;
        let (epochs, mut producer_snapshot) = tokio::try_join!(
            self.index(&layout, IndexKind::LeaderEpoch),
            self.index(&layout, IndexKind::ProducerSnapshot)
        )?;
        let key = layout.name.key(INDEXES);

        if segment.is_restored {
            // `ottla tier restore` has imported the segment, possibly from another cluster. This
            // cluster may assign its producer ids again, and the first batches of the new producers
            // could then be dropped as duplicates.
            producer_snapshot =
                only_open_transactions(&producer_snapshot).map_err(TierError::damaged(&key))?;
        }

        let mut epochs = decode_epochs(&epochs).map_err(TierError::damaged(&key))?;
        // An epoch that starts at or after the end of the segment has no record in the prefix.
        epochs.retain(|entry| entry.start_offset < segment.offsets.end);

        Ok(LogPrefix {
            end_offset: segment.offsets.end,
            epochs,
            producer_snapshot,
        })
    }
}

/// Converts both a failed request and an error code in its response.
fn leader_result<T>(response: Result<Result<T, ErrorCode>, PeerError>) -> Result<T> {
    let failed = |why: &dyn std::fmt::Display| {
        TierError::Local(format!("request to the leader failed: {why}"))
    };

    response
        .map_err(|error| failed(&error))?
        .map_err(|code| failed(&code))
}
