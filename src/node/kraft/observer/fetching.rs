//! One Fetch request to a controller, and the handling of its response.

use std::fmt::Display;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_metadata::Delta;
use ottla_peers::Peer;
use ottla_peers::failure_log::explain;
use ottla_peers::fetch::{Fetched, FetchedPartition};
use tracing::{info, warn};

use super::quorum::ResponseEffect;
use super::{Follower, ObserverError};
use crate::metadata_log::fetching::{FETCH_FAILED, SnapshotFetchError};
use crate::metadata_log::history::LeaderCheck;
use crate::metadata_log::quorum_state::QuorumState;
use crate::metadata_log::snapshot_file::SnapshotId;
use crate::metadata_log::store::MetadataLogError;

/// Delay before the next request after a failed one, to the same or another controller.
const PAUSE: Duration = Duration::from_millis(50);
/// Delay before a retry after an authentication failure, or a snapshot that could not be stored.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of consecutive damaged responses before this node gives up. The retries take
/// about half a minute in total.
const DAMAGED_MAX: u32 = 12;
/// Upper limit of the delay between retries after damaged responses. The delay doubles each time.
const DAMAGED_PAUSE_MAX: Duration = Duration::from_secs(6);
const NOBODY: i32 = -1;

impl Follower {
    /// Sends one Fetch request. Returns the metadata changes if records were committed.
    pub(super) async fn round(&mut self) -> Result<Option<Delta>, ObserverError> {
        let Some(address) = self.quorum.fetch_target().cloned() else {
            tokio::time::sleep(PAUSE).await;
            return Ok(None);
        };
        let epoch = self.quorum.epoch();
        let request = self
            .fetcher
            .next_request(&self.metadata, epoch, &mut self.leader_check);
        let limit = self.fetcher.limit();
        let response = self.peer(&address).fetch(&request, limit).await;
        match response {
            Ok(fetched) => self.handle_fetched(&address, fetched).await,
            Err(error) => {
                self.switch_controller(&address, &error).await;
                if error.is_refusal() {
                    // Other controllers will probably reject this node too.
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                Ok(None)
            }
        }
    }

    pub(super) async fn handle_fetched(
        &mut self,
        sender: &Address,
        fetched: Fetched,
    ) -> Result<Option<Delta>, ObserverError> {
        if fetched.error == ErrorCode::InconsistentClusterId && self.metadata.is_new() {
            return Err(ObserverError::OtherCluster(self.fetcher.cluster_id.clone()));
        }
        let Some(partition) = fetched.partitions.into_iter().next() else {
            self.switch_controller(sender, &explain(fetched.error))
                .await;
            return Ok(None);
        };
        let leader = partition.leader.unwrap_or((NOBODY, self.quorum.epoch()));
        let at = fetched
            .endpoints
            .into_iter()
            .find(|(id, _)| *id == leader.0);
        let effect = self
            .quorum
            .update_leader(leader, at.map(|(_, address)| address), sender);
        if effect == ResponseEffect::News {
            info!(leader = leader.0, epoch = leader.1, "quorum leader changed");
        }
        self.publish_leader();
        let delta = match (effect, partition.error) {
            (ResponseEffect::Older, _) => {
                self.switch_controller(sender, &"the controller has an older epoch")
                    .await;
                None
            }
            (_, ErrorCode::None) => self.append_fetched(sender, partition).await?,
            (ResponseEffect::News, _) if leader.0 >= 0 => {
                self.leader_check = LeaderCheck::Due;
                None
            }
            (_, error) => {
                self.switch_controller(sender, &error).await;
                None
            }
        };
        self.store_quorum_state()?;
        Ok(delta)
    }

    async fn append_fetched(
        &mut self,
        sender: &Address,
        partition: FetchedPartition,
    ) -> Result<Option<Delta>, ObserverError> {
        self.quorum.keep_controller(sender);
        self.last_error.clear();
        self.failures.clear();
        if !self.leader_check.admits(&self.metadata, &partition)? {
            return Ok(None);
        }
        if let Some((end_offset, epoch)) = partition.snapshot {
            let id = SnapshotId { end_offset, epoch };
            return self.fetch_snapshot(sender, id).await;
        }
        if let Some((epoch, end_offset)) = partition.diverging_epoch {
            self.metadata.truncate_diverging(epoch, end_offset)?;
            return Ok(None);
        }
        let now_ms = self.clock.now_ms();
        let epoch = self.quorum.epoch();
        let records = &partition.records;
        if let Err(error) = self.metadata.log.append_fetched(records, epoch, now_ms) {
            return self.refetch_damaged(error).await;
        }
        self.damaged = 0;
        let delta = self.metadata.commit(partition.high_watermark)?;
        let is_complete = self.metadata.offset() + 1 >= partition.high_watermark;
        self.is_caught_up |= partition.high_watermark > 0 && is_complete;
        Ok(delta)
    }

    /// Fetches a snapshot and replaces the state with it, because the leader has deleted the log
    /// segments that this node needs next.
    async fn fetch_snapshot(
        &mut self,
        sender: &Address,
        id: SnapshotId,
    ) -> Result<Option<Delta>, ObserverError> {
        info!(?id, "fetching metadata snapshot from the quorum leader");
        let path = self.metadata.log.snapshot_part(id);
        let (fetcher, epoch) = (self.fetcher.clone(), self.quorum.epoch());
        let peer = self.peer(sender);
        let fetched = fetcher.fetch_snapshot(peer, epoch, id, &path, || {});
        match fetched.await {
            Ok(()) => match self.metadata.install(id) {
                Ok(delta) => {
                    self.damaged = 0;
                    Ok(Some(delta))
                }
                Err(error) => self.refetch_damaged(error).await,
            },
            Err(SnapshotFetchError::Io(source)) => {
                Err(MetadataLogError::Io { path, source }.into())
            }
            Err(error @ SnapshotFetchError::Transient(_)) => {
                self.switch_controller(sender, &error).await;
                tokio::time::sleep(REFUSED_PAUSE).await;
                Ok(None)
            }
            Err(error) => {
                self.switch_controller(sender, &error).await;
                Ok(None)
            }
        }
    }

    /// Fetches damaged data again. Data damaged in transit will be intact the next time. If the
    /// leader's copy is damaged, the next leader's may be intact.
    async fn refetch_damaged(
        &mut self,
        error: MetadataLogError,
    ) -> Result<Option<Delta>, ObserverError> {
        if !error.is_bad_response() || self.damaged >= DAMAGED_MAX {
            return Err(error.into());
        }
        let pause = (PAUSE * 2_u32.saturating_pow(self.damaged)).min(DAMAGED_PAUSE_MAX);
        self.damaged += 1;
        warn!(%error, times = self.damaged, ?pause, "received damaged metadata from a controller; retrying");
        tokio::time::sleep(pause).await;
        Ok(None)
    }

    fn peer(&mut self, address: &Address) -> &Peer {
        let line = self
            .controller
            .take()
            .filter(|peer| peer.address() == address);
        let line = line.unwrap_or_else(|| {
            Peer::new(address.clone(), self.settings.clone())
                .counted_in(self.metadata.log.meters.traffic.clone())
        });
        self.controller.insert(line)
    }

    /// Publishes the quorum leader to the components that send requests to the active controller.
    /// As in Kafka, the address of a static voter comes from `controller.quorum.voters`.
    fn publish_leader(&self) {
        let mut leader = self.quorum.leader().cloned();
        if let Some(leader) = &mut leader
            && self.metadata.loaded.replay.image().features.kraft_version == 0
            && let Some(address) = self.fetcher.config.static_voter_address(leader.id)
        {
            leader.address = address;
        }
        self.leader
            .send_if_modified(|current| std::mem::replace(current, leader) != *current);
    }

    /// Logs why the request to `address` failed, and switches to the next controller.
    async fn switch_controller(&mut self, address: &Address, why: &dyn Display) {
        self.failures.report(FETCH_FAILED, address, why);
        self.update_voters();
        self.last_error = why.to_string();
        self.quorum.switch_controller(address);
        self.leader_check = LeaderCheck::Due;
        tokio::time::sleep(PAUSE).await;
    }

    fn update_voters(&mut self) {
        // After a restart, the latest voters may be in records that are not known to be committed.
        // They are read only once.
        let image = if self.is_caught_up {
            self.metadata.image()
        } else if self.last_error.is_empty() {
            self.metadata.stored_image()
        } else {
            return;
        };
        if let Some(listener) = self.fetcher.config.listeners.controller_names.first() {
            self.quorum.set_voters(&image.voters, listener);
        }
    }

    /// Stores the leader and the epoch, so that this node does not return to an older leader after
    /// a restart, and so that Apache Kafka can take over the directory.
    fn store_quorum_state(&mut self) -> Result<(), MetadataLogError> {
        let is_static = self.metadata.loaded.replay.image().features.kraft_version == 0;
        let static_voters = || {
            self.fetcher
                .config
                .voters
                .iter()
                .map(|voter| voter.id)
                .collect()
        };
        let state = QuorumState {
            leader_id: self.quorum.leader().map_or(NOBODY, |leader| leader.id),
            leader_epoch: self.quorum.epoch(),
            static_voters: is_static.then(static_voters),
            ..QuorumState::unattached(None)
        };
        if self.quorum_state.as_ref() != Some(&state) {
            self.metadata.log.write_quorum_state(&state)?;
            self.quorum_state = Some(state);
        }
        Ok(())
    }
}
