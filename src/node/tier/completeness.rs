//! Finds records that a replica of a tiered partition should serve, but has neither on its disk nor
//! in remote storage (decision 41).
//!
//! Startup cannot find them: only the metadata topic shows whether missing segments were copied
//! before they were removed.

use std::ops::Range;
use std::sync::Arc;

use futures::future::join_all;
use ottla_peers::list_offsets::OffsetSpec;
use ottla_replica::{DEBUGGING_REPLICA_ID, NO_EPOCH, Partition};
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::error::{Result, TierError};
use crate::metadata::REQUEST_TIMEOUT;
use crate::segments::Lineage;

impl Tier {
    /// Resolves the offset gaps of the local log, and returns the last offsets before it that no
    /// remote segment has. The metadata must be current.
    pub(crate) async fn compare_with_remote(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<Option<Range<i64>>> {
        let (tier, partition) = (self.clone(), partition.clone());
        spawn_blocking(move || {
            let log = partition.log();
            tier.update_tiered_end(&partition)?;
            log.compare_gaps_with_remote(tier.clock.now_ms())?;
            let (local_start, lineage) = (log.local_start_offset(), Lineage::of(&log));
            Ok(tier.metadata.with(partition.id(), |segments| {
                let start = segments.deleted_before(log.log_start_offset()..local_start, &lineage);
                segments.last_missing(start..local_start, &lineage)
            }))
        })
        .await?
    }

    /// Fails, and keeps this replica out of the ISR, if in-sync replicas have some of the `missing`
    /// offsets on their disks. They have a lower local start offset, so two replicas never leave in
    /// favor of each other. A leader leaves if there is one such replica. A follower leaves only if
    /// there are at least `min.insync.replicas`, so that writes with `acks=all` continue.
    pub(crate) async fn compare_with_replicas(
        &self,
        partition: &Partition,
        missing: Option<Range<i64>>,
    ) -> Result<()> {
        let (Some(missing), Some(state)) = (missing, partition.state()) else {
            partition.set_lacks_uncopied_records(false);
            return Ok(());
        };
        let others: Vec<i32> = state
            .isr
            .iter()
            .copied()
            .filter(|id| *id != self.replicas.node_id())
            .collect();
        let starts = join_all(others.iter().map(|id| self.local_start_on(*id, partition))).await;
        let replicas = || others.iter().zip(&starts);
        let offsets = format!(
            "offsets {} to {} are neither on this replica nor in remote storage",
            missing.start,
            missing.end - 1
        );
        let holders =
            replicas().filter(|(_, start)| start.is_some_and(|start| start < missing.end));
        let required = match partition.log().config().min_insync_replicas {
            min_isr if !partition.is_leader() => usize::try_from(min_isr)
                .unwrap_or(1)
                .min(state.replicas.len()),
            _ => 1,
        };
        if let Some((id, _)) = holders
            .clone()
            .next()
            .filter(|_| holders.count() >= required)
        {
            partition.set_lacks_uncopied_records(true);
            return Err(TierError::Local(format!(
                "{offsets}. It stays out of the ISR until broker {id} has copied them as the leader"
            )));
        }
        if let Some((id, _)) = replicas().find(|(_, start)| start.is_none()) {
            return Err(TierError::Local(format!(
                "{offsets}, and broker {id}, which may have them, does not respond"
            )));
        }
        partition.set_lacks_uncopied_records(false);
        Ok(())
    }

    /// Returns the local start offset of another replica, or `None` if the request fails.
    async fn local_start_on(&self, broker_id: i32, partition: &Partition) -> Option<i64> {
        let (peer, spec) = (
            self.metadata.peer(broker_id).ok()?,
            OffsetSpec::EarliestLocal,
        );
        let response = peer.list_offset(
            DEBUGGING_REPLICA_ID,
            partition.name(),
            NO_EPOCH,
            spec,
            REQUEST_TIMEOUT,
        );
        let (offset, _) = response.await.ok()?.ok()?;
        (offset >= 0).then_some(offset)
    }

    /// Fails if the log of a leader has offsets that are in neither tier, or if it has lost all its
    /// remote segments. Blocks.
    pub(crate) fn check_complete(&self, partition: &Partition) -> Result<()> {
        let (log, leader_epoch) = (partition.log(), partition.leader_epoch());
        // The local start offset is read first, because DeleteRecords raises both.
        let (local_start, lineage) = (log.local_start_offset(), Lineage::of(&log));
        self.metadata.with(partition.id(), |segments| {
            if let Some(offset) =
                segments.first_missing(log.log_start_offset()..local_start, &lineage)
            {
                return Err(TierError::NoSegment(offset));
            }
            let detached = segments.detached(log.log_start_offset(), leader_epoch, &lineage);
            detached.map_or(Ok(()), |offsets| Err(TierError::Detached(offsets)))
        })
    }
}
