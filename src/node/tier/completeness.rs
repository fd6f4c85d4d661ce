//! Finds records that a replica of a tiered partition should serve, but has neither on its disk nor
//! in remote storage (`docs/developing/repair.md`).
//!
//! Startup cannot find them: only the metadata topic shows whether missing segments were copied
//! before they were removed.
//!
//! The *local start offset* is the first offset on the disk of a replica. Remote storage should
//! have all records from the log start offset up to it. The `Lineage` of a log, its leader epochs,
//! selects the remote segments that belong to it, as opposed to those that an unclean election has
//! discarded.
//!
//! `compare_with_remote` finds the offsets that are in neither place. `compare_with_replicas` then
//! decides whether this replica must leave the ISR, so that a *holder*, an in-sync replica that
//! still has these records on its disk, can lead and copy them.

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

/// Result of the comparison with the other in-sync replicas.
enum Verdict {
    /// Nothing is missing, or too few other replicas have the missing records.
    MayBeInIsr,
    MustLeaveIsr(TierError),
}

impl Tier {
    /// Returns the last range between the log start offset and the local start offset that no
    /// remote segment has. The caller must have caught up with the metadata topic.
    ///
    /// First resolves the offset gaps between local segments, because that can raise the local
    /// start offset: if remote storage continues into a gap, the local segments before it are
    /// removed.
    pub(crate) async fn compare_with_remote(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<Option<Range<i64>>> {
        let tier = self.clone();
        let partition = partition.clone();

        spawn_blocking(move || {
            let log = partition.log();

            // The gaps are compared with the tiered end, the first offset without a remote copy.
            tier.update_tiered_end(&partition)?;
            log.compare_gaps_with_remote(tier.clock.now_ms())?;
            if !partition.is_leader() {
                tier.skip_deleted_segments(&partition)?;
            }

            let local_start = log.local_start_offset();
            let lineage = Lineage::of(&log);
            let missing = tier.metadata.with_segments(partition.id(), |segments| {
                // The log start offset can lag behind a deletion by the leader. Offsets that were
                // deleted on purpose are not missing.
                let start = segments.deleted_before(log.log_start_offset()..local_start, &lineage);
                segments.last_missing(start..local_start, &lineage)
            });
            Ok(missing)
        })
        .await?
    }

    /// Advances the log start offset of a follower past the deleted remote segments. Blocks.
    ///
    /// A crash can reset that offset to its last checkpoint. The leader does not correct it if it
    /// still has the records on its disk, and then all reads of them from the follower would fail.
    fn skip_deleted_segments(&self, partition: &Partition) -> Result<()> {
        let log = partition.log();
        let truncations = log.truncations();
        let remote = log.log_start_offset()..log.local_start_offset();
        let lineage = Lineage::of(&log);

        // Only a recorded deletion counts. The leader epochs of a follower can also start later
        // because it has lost files, which the other replicas may still have.
        let start = self.metadata.with_segments(partition.id(), |segments| {
            let deleted_before = segments.deleted_before(remote.clone(), &lineage);
            deleted_before.min(segments.deleted_end())
        });
        if start > remote.start {
            log.skip_deleted_remote(start, truncations)?;
        }
        Ok(())
    }

    /// Fails, and keeps this replica out of the ISR, if other in-sync replicas still have some of
    /// the `missing` offsets on their disks. One of them can then copy these records as the leader.
    /// Also fails if a replica that may have them does not respond.
    ///
    /// A replica counts as a holder only if its local start offset is lower than this replica's.
    /// Two replicas can therefore never both leave the ISR because of each other.
    pub(crate) async fn compare_with_replicas(
        &self,
        partition: &Partition,
        missing: Option<Range<i64>>,
    ) -> Result<()> {
        let verdict = match missing {
            Some(missing) => self.ask_replicas(partition, &missing).await?,
            None => Verdict::MayBeInIsr,
        };

        match verdict {
            Verdict::MayBeInIsr => {
                partition.set_lacks_uncopied_records(false);
                Ok(())
            }
            Verdict::MustLeaveIsr(reason) => {
                partition.set_lacks_uncopied_records(true);
                Err(reason)
            }
        }
    }

    /// Asks the other in-sync replicas whether they have some of the `missing` offsets. Fails if
    /// the verdict depends on a replica that does not respond.
    async fn ask_replicas(&self, partition: &Partition, missing: &Range<i64>) -> Result<Verdict> {
        // Without a partition state, no ISR is known, so there is no replica to compare with.
        let Some(state) = partition.state() else {
            return Ok(Verdict::MayBeInIsr);
        };

        let node_id = self.replicas.node_id();
        let others: Vec<i32> = state
            .isr
            .iter()
            .copied()
            .filter(|id| *id != node_id)
            .collect();
        let local_starts =
            join_all(others.iter().map(|id| self.local_start_on(*id, partition))).await;

        let mut holders = Vec::new();
        let mut unreachable = Vec::new();
        for (id, local_start) in others.into_iter().zip(local_starts) {
            match local_start {
                Some(local_start) if local_start < missing.end => holders.push(id),
                Some(_) => {}
                None => unreachable.push(id),
            }
        }

        let problem = format!(
            "offsets {} to {} are neither on this replica nor in remote storage",
            missing.start,
            missing.end - 1
        );
        if holders.len() >= holders_required(partition, state.replicas.len())
            && let Some(id) = holders.first()
        {
            return Ok(Verdict::MustLeaveIsr(TierError::Local(format!(
                "{problem}. It stays out of the ISR until broker {id} has copied them as the leader"
            ))));
        }
        if let Some(id) = unreachable.first() {
            return Err(TierError::Local(format!(
                "{problem}, and broker {id}, which may have them, does not respond"
            )));
        }

        Ok(Verdict::MayBeInIsr)
    }

    /// Returns the local start offset of another replica, or `None` if the request fails.
    async fn local_start_on(&self, broker_id: i32, partition: &Partition) -> Option<i64> {
        let peer = self.metadata.peer(broker_id).ok()?;

        // With this replica id, followers also respond to ListOffsets.
        let response = peer.list_offset(
            DEBUGGING_REPLICA_ID,
            partition.name(),
            NO_EPOCH,
            OffsetSpec::EarliestLocal,
            REQUEST_TIMEOUT,
        );
        let (offset, _) = response.await.ok()?.ok()?;

        // ListOffsets returns -1 for an unknown offset.
        (offset >= 0).then_some(offset)
    }

    /// Fails if the log of a leader has offsets that are in neither tier, or if it has lost all its
    /// remote segments. Blocks.
    pub(crate) fn check_complete(&self, partition: &Partition) -> Result<()> {
        let log = partition.log();
        let leader_epoch = partition.leader_epoch();
        // The local start offset is read before the log start offset, because DeleteRecords raises
        // both.
        let local_start = log.local_start_offset();
        let lineage = Lineage::of(&log);

        self.metadata.with_segments(partition.id(), |segments| {
            let remote = log.log_start_offset()..local_start;
            if let Some(offset) = segments.first_missing(remote, &lineage) {
                return Err(TierError::NoSegment(offset));
            }

            // The remote segments are detached if none of them shares a record with this log.
            match segments.detached(log.log_start_offset(), leader_epoch, &lineage) {
                Some(offsets) => Err(TierError::Detached(offsets)),
                None => Ok(()),
            }
        })
    }
}

/// Returns how many in-sync replicas must have the missing records before this one leaves the ISR.
///
/// A leader leaves if there is one. A follower leaves only if there are at least
/// `min.insync.replicas`, so that writes with `acks=all` continue.
fn holders_required(partition: &Partition, replica_count: usize) -> usize {
    if partition.is_leader() {
        return 1;
    }

    // As for writes, the setting is capped at the replication factor.
    let min_isr = partition.log().config().min_insync_replicas;
    usize::try_from(min_isr).unwrap_or(1).min(replica_count)
}
