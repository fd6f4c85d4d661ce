//! One Fetch request to a controller, and the handling of its response.
//!
//! Before it replicates from a leader, this node runs the *leader check*: it fetches its own last
//! committed batch and compares it. This detects a leader with an unrelated log, as after the
//! voters have lost their disks. The check is repeated after each failed request, because another
//! process may then answer.

use std::fmt::Display;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_metadata::{Delta, Image};
use ottla_peers::Peer;
use ottla_peers::failure_log::explain;
use ottla_peers::fetch::{Fetched, FetchedPartition};
use tracing::{info, warn};

use super::quorum::ResponseEffect;
use super::{Follower, ObserverError};
use crate::metadata_log::fetching::{FETCH_FAILED, SnapshotFetchError};
use crate::metadata_log::history::{LeaderCheck, ResponseUse};
use crate::metadata_log::quorum_state::{NO_NODE, QuorumState};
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

impl Follower {
    /// Sends one Fetch request. Returns the metadata changes if records were committed.
    pub(super) async fn fetch_once(&mut self) -> Result<Option<Delta>, ObserverError> {
        let Some(address) = self.quorum.fetch_target().cloned() else {
            tokio::time::sleep(PAUSE).await;
            return Ok(None);
        };

        self.leader_check.prepare_request(&self.metadata);
        let epoch = self.quorum.epoch();
        let request = self
            .fetcher
            .next_request(&self.metadata, epoch, &self.leader_check);
        let limit = self.fetcher.limit();
        let response = self.connect(&address).fetch(&request, limit).await;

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

    /// Handles a Fetch response: first the leader and the epoch that it names, then its records.
    pub(super) async fn handle_fetched(
        &mut self,
        sender: &Address,
        fetched: Fetched,
    ) -> Result<Option<Delta>, ObserverError> {
        // With an empty log, this node was probably formatted with the wrong cluster id, so it
        // stops. A node that has records treats the sender as the misconfigured one, and tries
        // another controller.
        if fetched.error == ErrorCode::InconsistentClusterId && self.metadata.is_new() {
            return Err(ObserverError::OtherCluster(self.fetcher.cluster_id.clone()));
        }
        let Some(partition) = fetched.partitions.into_iter().next() else {
            self.switch_controller(sender, &explain(fetched.error))
                .await;
            return Ok(None);
        };

        let effect = self.update_leader(sender, &partition, fetched.endpoints);

        let delta = match (effect, partition.error) {
            (ResponseEffect::Older, _) => {
                self.switch_controller(sender, &"the controller has an older epoch")
                    .await;
                None
            }
            (_, ErrorCode::None) => self.append_fetched(sender, partition).await?,
            // The response named a new leader, which receives the next request immediately.
            (ResponseEffect::Changed, _) if self.quorum.leader().is_some() => {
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

    /// Adopts the leader and the epoch that a response names, unless they are outdated. `endpoints`
    /// are the addresses in the response, by node id.
    fn update_leader(
        &mut self,
        sender: &Address,
        partition: &FetchedPartition,
        endpoints: Vec<(i32, Address)>,
    ) -> ResponseEffect {
        // A response that names no leader and no epoch leaves the known ones unchanged.
        let (node_id, epoch) = partition.leader.unwrap_or((NO_NODE, self.quorum.epoch()));
        let leader_id = (node_id >= 0).then_some(node_id);
        let leader_address = endpoints
            .into_iter()
            .find(|(id, _)| *id == node_id)
            .map(|(_, address)| address);

        let effect = self
            .quorum
            .update_leader(leader_id, epoch, leader_address, sender);
        if effect == ResponseEffect::Changed {
            info!(leader = node_id, epoch, "quorum leader changed");
        }
        self.publish_leader();
        effect
    }

    /// Handles a successful response of the leader. It has records, a diverging epoch or the id of
    /// a snapshot.
    async fn append_fetched(
        &mut self,
        sender: &Address,
        partition: FetchedPartition,
    ) -> Result<Option<Delta>, ObserverError> {
        self.quorum.keep_controller(sender);
        self.last_error = None;
        self.failure_log.clear();

        let response_use = self
            .leader_check
            .handle_response(&self.metadata, &partition)?;
        if response_use == ResponseUse::Discard {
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
        self.damaged_responses = 0;

        let delta = self.metadata.commit(partition.high_watermark)?;
        // A new leader sends no high watermark until it has committed a record.
        let has_high_watermark = partition.high_watermark > 0;
        if has_high_watermark && self.metadata.offset() + 1 >= partition.high_watermark {
            self.is_caught_up = true;
        }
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
        let fetcher = self.fetcher.clone();
        let epoch = self.quorum.epoch();
        let peer = self.connect(sender);

        match fetcher.fetch_snapshot(peer, epoch, id, &path, || {}).await {
            Ok(()) => self.install_snapshot(id).await,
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

    async fn install_snapshot(&mut self, id: SnapshotId) -> Result<Option<Delta>, ObserverError> {
        match self.metadata.install(id) {
            Ok(delta) => {
                self.damaged_responses = 0;
                Ok(Some(delta))
            }
            Err(error) => self.refetch_damaged(error).await,
        }
    }

    /// Fetches damaged data again. Data damaged in transit will be intact the next time. If the
    /// leader's copy is damaged, the next leader's may be intact.
    async fn refetch_damaged(
        &mut self,
        error: MetadataLogError,
    ) -> Result<Option<Delta>, ObserverError> {
        if !error.is_bad_response() || self.damaged_responses >= DAMAGED_MAX {
            return Err(error.into());
        }

        let pause = (PAUSE * 2_u32.saturating_pow(self.damaged_responses)).min(DAMAGED_PAUSE_MAX);
        self.damaged_responses += 1;
        warn!(
            %error,
            times = self.damaged_responses,
            ?pause,
            "received damaged metadata from a controller; retrying"
        );
        tokio::time::sleep(pause).await;
        Ok(None)
    }

    /// Returns the connection to `address`. It is kept as long as the address stays the same.
    fn connect(&mut self, address: &Address) -> &Peer {
        self.connection.take_if(|peer| peer.address() != address);
        self.connection.get_or_insert_with(|| {
            let traffic = self.metadata.log.meters.traffic.clone();
            Peer::new(address.clone(), self.peer_settings.clone()).counted_in(traffic)
        })
    }

    /// Publishes the quorum leader to the components that send requests to the active controller.
    /// As in Kafka, the address of a static voter comes from `controller.quorum.voters`.
    fn publish_leader(&self) {
        let mut leader = self.quorum.leader().cloned();
        if let Some(leader) = &mut leader
            && self.has_static_voters()
            && let Some(address) = self.fetcher.config.static_voter_address(leader.id)
        {
            leader.address = address;
        }

        self.leader_sender.send_if_modified(|current| {
            let is_new = *current != leader;
            *current = leader;
            is_new
        });
    }

    /// Returns whether the voters come from the configuration instead of the metadata log.
    fn has_static_voters(&self) -> bool {
        self.metadata.loaded.replay.image().features.kraft_version == 0
    }

    /// Logs why the request to `address` failed, and switches to the next controller.
    async fn switch_controller(&mut self, address: &Address, reason: &dyn Display) {
        self.failure_log.report(FETCH_FAILED, address, reason);
        let is_first_failure = self.last_error.is_none();
        self.last_error = Some(reason.to_string());

        // Until this node has caught up after a restart, its image may lack the latest voters,
        // because their records are not known to be committed. `stored_image` includes them, but
        // replays the log, so it is called only for the first of several consecutive failures.
        if self.is_caught_up {
            self.update_voters(&self.metadata.image());
        } else if is_first_failure {
            self.update_voters(&self.metadata.stored_image());
        }

        self.quorum.switch_controller(address);
        self.leader_check = LeaderCheck::Due;
        tokio::time::sleep(PAUSE).await;
    }

    /// Adds the voters in `image` to the controllers that this node tries.
    fn update_voters(&mut self, image: &Image) {
        if let Some(listener) = self.fetcher.config.listeners.controller_names.first() {
            self.quorum.set_voters(&image.voters, listener);
        }
    }

    /// Stores the leader and the epoch, so that this node does not return to an older leader after
    /// a restart, and so that Apache Kafka can take over the directory.
    fn store_quorum_state(&mut self) -> Result<(), MetadataLogError> {
        let voters = &self.fetcher.config.voters;
        let static_voters = self
            .has_static_voters()
            .then(|| voters.iter().map(|voter| voter.id).collect());
        let state = QuorumState {
            leader_id: self.quorum.leader().map_or(NO_NODE, |leader| leader.id),
            leader_epoch: self.quorum.epoch(),
            ..QuorumState::unattached(static_voters)
        };

        if self.stored_state.as_ref() != Some(&state) {
            self.metadata.log.write_quorum_state(&state)?;
            self.stored_state = Some(state);
        }
        Ok(())
    }
}
