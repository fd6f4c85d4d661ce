//! Conditions for taking part in an election, and the first records of a new leader: the leader
//! change, the voters, and the bootstrap records that the log still lacks.
//!
//! The *bootstrap records* are the feature levels and SCRAM users that formatting has stored for a
//! new cluster. With `kraft.version` 0, the voters are *static*: they come from
//! `controller.quorum.voters`, and their directory ids are unknown (nil). With version 1, they are
//! stored in the log (KIP-853). The *consensus module* is the Raft state machine in
//! `ottla_metadata::raft`.

use std::sync::Arc;

use ottla_base::Uuid;
use ottla_base::ids::{ottla_incarnation, uuid_to_string};
use ottla_config::{Address, BrokerConfig, Key, SettingError, Settings as _, keys};
use ottla_metadata::Image;
use ottla_metadata::features::{KRAFT_VERSION, SUPPORTED};
use ottla_metadata::image::{Endpoint, FeatureRange, Voter};
use ottla_metadata::raft::{EpochStart, PersistedState, QuorumHistory, ReplicaKey, Settings};
use ottla_metadata::records::{AbortTransactionRecord, Record, RegisterControllerRecord};
use ottla_peers::PeerSettings;
use ottla_storage::batch::control::{ControlRecord, LeaderChange};
use tracing::warn;

use super::active::Active;
use super::{OpenError, Options};
use crate::metadata_log::committed::CommittedMetadata;
use crate::metadata_log::leading::{Confirmations, LeaderLog};
use crate::metadata_log::quorum_state::{NO_NODE, QuorumState};
use crate::metadata_log::store::{MetadataLog, QuorumChange, control_voters};
use crate::observer::configured_controllers;

/// Creates the state of a new leader with its first records, which are not durable yet. Also
/// returns the offset of the first one.
pub(super) fn become_active(
    options: &Options,
    metadata: &CommittedMetadata,
    start: &EpochStart,
    recent_leaders: impl Iterator<Item = i32>,
    registration: RegisterControllerRecord,
    confirmations: Confirmations,
) -> Result<(Active, i64), OpenError> {
    // A leader commits its whole log, so its state includes the uncommitted records of earlier
    // epochs.
    let loaded = metadata.log.read_to_end(&metadata.loaded)?;
    loaded.replay.image().check_for_controller()?;

    let now_ms = options.clock.now_ms();
    // The first metadata records of a log are its feature levels.
    let was_empty = loaded.replay.image().features.is_empty();
    let uncommitted_bytes = loaded.bytes_since_snapshot - metadata.loaded.bytes_since_snapshot;
    let served = Arc::new(LeaderLog::new(&metadata.log, start.epoch, confirmations));
    let mut active = Active::new(
        metadata.log.clone(),
        served,
        loaded.replay,
        uncommitted_bytes,
        start.epoch,
        options,
    );

    let first_offset = active.append_control(&first_batch(options, start), now_ms)?;

    // The previous leader may have stopped in the middle of a metadata transaction.
    if active.in_transaction() {
        let reason = Some("the controller stopped".to_owned());
        active.append(&[Record::from(AbortTransactionRecord { reason })], now_ms)?;
    }

    let bootstrap_records = bootstrap_records_to_append(options, &metadata.log, was_empty)?;
    active.bootstrap(bootstrap_records, now_ms)?;

    // The log comes from a backup. The cluster may have used further partition leader epochs and
    // producer ids after the backup was taken, and they must not be used twice.
    if metadata.log.is_restored() {
        active.skip_used_ids(now_ms)?;
    }

    // Apache Kafka does not apply Ottla's authorization to requests for node maintenance and
    // balancing. If the previous leader may have been Apache Kafka, the stored requests must
    // therefore not take effect unconfirmed.
    //
    // Any voter can have been the previous leader. The recent leaders are added, because the
    // previous leader may have removed itself from the voters.
    let predecessors: Vec<i32> = start
        .voters
        .iter()
        .map(|key| key.id)
        .chain(recent_leaders)
        .collect();
    active.hold_unchecked_requests(&predecessors, now_ms)?;

    active.register_controller(registration, now_ms)?;
    active.activate();
    active.propose(Vec::new(), Vec::new());
    Ok((active, first_offset))
}

/// Returns all bootstrap records if the log is empty, and otherwise those that it lacks.
fn bootstrap_records_to_append(
    options: &Options,
    log: &MetadataLog,
    is_empty: bool,
) -> Result<Vec<Record>, OpenError> {
    if is_empty {
        return log
            .bootstrap_records(&options.bootstrap)
            .map_err(OpenError::Bootstrap);
    }

    match log.missing_bootstrap_records() {
        Ok(records) => Ok(records),
        // This check reads the oldest records and the first snapshot. Damage there must not stop
        // the leader, which already has that metadata in its image.
        Err(error) => {
            warn!(%error, "failed to check the bootstrap records of the metadata log");
            Ok(Vec::new())
        }
    }
}

/// Returns the LeaderChange record, followed by the KRaftVersion and KRaftVoters records if the log
/// lacks them or they are outdated.
fn first_batch(options: &Options, start: &EpochStart) -> Vec<ControlRecord> {
    // Version 0 of the LeaderChange record has no directory ids.
    let ids = |keys: &[ReplicaKey]| keys.iter().map(|key| (key.id, Uuid::nil())).collect();
    let mut records = vec![ControlRecord::LeaderChange(LeaderChange {
        version: 0,
        leader_id: options.config.node_id,
        voters: ids(&start.voters),
        granting_voters: ids(&start.granted_by),
    })];

    if let Some((kraft_version, voters)) = &start.quorum {
        records.push(ControlRecord::KRaftVersion(*kraft_version));
        records.push(ControlRecord::KRaftVoters(control_voters(voters)));
    }
    records
}

/// Returns the voter sets by offset, in log order. `at_snapshot` is the state at the end of the
/// newest snapshot.
pub(super) fn history(
    options: &Options,
    at_snapshot: &Image,
    changes: Vec<(i64, QuorumChange)>,
) -> QuorumHistory {
    let kraft_version = at_snapshot.features.kraft_version;
    let voters = match kraft_version {
        0 => static_voters(options),
        _ => at_snapshot.voters.to_vec(),
    };

    let mut history = QuorumHistory::new(at_snapshot.offset + 1, kraft_version, voters);
    for (offset, change) in changes {
        match change {
            QuorumChange::KRaftVersion(version) => history.add_kraft_version(offset, version),
            QuorumChange::Voters(voters) => history.add_voters(offset, voters),
        }
    }
    history
}

/// Returns the voters of `controller.quorum.voters`. Their directory ids are unknown.
fn static_voters(options: &Options) -> Vec<Voter> {
    let voter = |voter: &ottla_config::compound_values::Voter| Voter {
        id: voter.id,
        directory_id: Uuid::nil(),
        endpoints: vec![(listener(options), voter.host.clone(), voter.port)],
        kraft_versions: kraft_versions(),
    };
    options.config.voters.iter().map(voter).collect()
}

/// Rejects a configuration with which this controller could never find or elect a leader.
pub(super) fn check_voters(options: &Options, voters: &[Voter]) -> Result<(), OpenError> {
    let voters: Vec<ReplicaKey> = voters.iter().map(ReplicaKey::of).collect();
    check_membership(
        own_key(options),
        &voters,
        &other_controllers(options),
        &options.controllers,
    )
}

/// Runs the controller's startup check of the voters on metadata that was read without opening the
/// log.
pub fn check_stored_voters(
    config: &BrokerConfig,
    directory_id: Uuid,
    image: &Image,
    endpoints: &[Endpoint],
    controllers: &Result<PeerSettings, SettingError>,
) -> Result<(), OpenError> {
    let key = |id, directory_id| ReplicaKey { id, directory_id };
    let voters: Vec<ReplicaKey> = match image.features.kraft_version {
        0 => config
            .voters
            .iter()
            .map(|voter| key(voter.id, Uuid::nil()))
            .collect(),
        _ => image.voters.iter().map(ReplicaKey::of).collect(),
    };

    let own_key = key(config.node_id, directory_id);
    let other_controllers = configured_controllers_except(config, endpoints);
    check_membership(own_key, &voters, &other_controllers, controllers)
}

/// Accepts the only voter, and any other controller that can find the quorum and connect to it.
fn check_membership(
    own_key: ReplicaKey,
    voters: &[ReplicaKey],
    other_controllers: &[Address],
    peer_settings: &Result<PeerSettings, SettingError>,
) -> Result<(), OpenError> {
    let refuse = |reason: String| Err(OpenError::Quorum(reason));
    let is_voter = voters.iter().any(|voter| voter.matches(&own_key));

    match voters {
        [_] if is_voter => return Ok(()),
        // The only voter has this node's id, but another directory id. No other voter exists that
        // could add this directory to the quorum.
        [voter] if voter.id == own_key.id => {
            return refuse(format!(
                "directory.id of this node is {} in the metadata log, but {} in meta.properties",
                uuid_to_string(voter.directory_id),
                uuid_to_string(own_key.directory_id)
            ));
        }
        [] if other_controllers.is_empty() => {
            return refuse(
                "no voters: set controller.quorum.voters, or format the log directory with \
             --standalone"
                    .to_owned(),
            );
        }
        _ => {}
    }

    if let Err(why) = peer_settings {
        return refuse(format!("cannot connect to the other controllers: {why}"));
    }
    if !is_voter {
        warn!(
            "this controller is not a voter; it remains an observer until \
             kafka-metadata-quorum add-controller adds it"
        );
    }
    Ok(())
}

/// Returns the addresses at which to look for other controllers.
pub(super) fn other_controllers(options: &Options) -> Vec<Address> {
    configured_controllers_except(&options.config, &options.endpoints)
}

/// Returns the controller addresses in the configuration, except for `own_endpoints` and the entry
/// of this node in `controller.quorum.voters`.
fn configured_controllers_except(
    config: &BrokerConfig,
    own_endpoints: &[Endpoint],
) -> Vec<Address> {
    let is_own = |address: &Address| {
        let is_at = |host: &str, port: u16| host == address.host && port == address.port;
        let is_own_endpoint = own_endpoints
            .iter()
            .any(|endpoint| is_at(&endpoint.host, endpoint.port));
        let is_own_voter = config
            .voters
            .iter()
            .any(|voter| voter.id == config.node_id && is_at(&voter.host, voter.port));
        is_own_endpoint || is_own_voter
    };

    let mut addresses = configured_controllers(config);
    addresses.retain(|address| !is_own(address));
    addresses
}

pub(super) fn own_key(options: &Options) -> ReplicaKey {
    ReplicaKey {
        id: options.config.node_id,
        directory_id: options.directory_id,
    }
}

/// Returns the election settings of this node.
pub(super) fn settings(options: &Options, log: &MetadataLog) -> Settings {
    let ms = |key: Key<i32>| i64::from(options.config.get(key));
    Settings {
        me: own_voter(options),
        listener: listener(options),
        election_timeout_ms: ms(keys::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS),
        election_backoff_max_ms: ms(keys::CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS),
        fetch_timeout_ms: ms(keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS),
        request_timeout_ms: ms(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
        retry_backoff_ms: ms(keys::CONTROLLER_QUORUM_RETRY_BACKOFF_MS),
        auto_join: options.config.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE),
        first_election_requires_all: options
            .config
            .get(keys::OTTLA_FIRST_ELECTION_REQUIRES_ALL_VOTERS),
        // A log that comes from a backup, or from which damaged records were removed, may lack
        // committed records. These three fields restrict the elections of such a node.
        is_restored: log.is_restored(),
        lost_end: log.lost_end(),
        may_give_up_lost: log.may_give_up_lost(),
        seed: options.seed,
    }
}

/// Returns the name of the first controller listener, which controllers use among themselves.
fn listener(options: &Options) -> String {
    let names = &options.config.listeners.controller_names;
    names.first().cloned().unwrap_or_default()
}

fn own_voter(options: &Options) -> Voter {
    Voter {
        id: options.config.node_id,
        directory_id: options.directory_id,
        endpoints: endpoints(options),
        kraft_versions: kraft_versions(),
    }
}

/// Returns the name, host and port of each controller listener.
pub(super) fn endpoints(options: &Options) -> Vec<(String, String, u16)> {
    options
        .endpoints
        .iter()
        .map(|endpoint| (endpoint.name.clone(), endpoint.host.clone(), endpoint.port))
        .collect()
}

/// Returns the lowest and the highest `kraft.version` that this build supports.
fn kraft_versions() -> (i16, i16) {
    let kraft = SUPPORTED
        .iter()
        .find(|feature| feature.name == KRAFT_VERSION);
    kraft.map_or((0, 0), |feature| (feature.min, feature.max))
}

/// Returns the registration of this process, with a new incarnation id.
pub(super) fn registration(options: &Options) -> RegisterControllerRecord {
    RegisterControllerRecord {
        controller_id: options.config.node_id,
        incarnation_id: ottla_incarnation(),
        zk_migration_ready: false,
        end_points: options.endpoints.clone(),
        features: supported_features(),
    }
}

/// Converts the stored quorum state to the type of the consensus module.
pub(super) fn persisted_state(state: &QuorumState) -> PersistedState {
    let voted = ReplicaKey {
        id: state.voted_id,
        directory_id: state.voted_directory_id,
    };
    PersistedState {
        epoch: state.leader_epoch,
        leader_id: (state.leader_id >= 0).then_some(state.leader_id),
        voted: (state.voted_id >= 0).then_some(voted),
    }
}

/// Converts the quorum state to its file format. `static_voters` are the voters of the settings, if
/// those are used.
pub(super) fn quorum_state(saved: &PersistedState, static_voters: Option<Vec<i32>>) -> QuorumState {
    QuorumState {
        leader_id: saved.leader_id.unwrap_or(NO_NODE),
        leader_epoch: saved.epoch,
        voted_id: saved.voted.map_or(NO_NODE, |voted| voted.id),
        voted_directory_id: saved
            .voted
            .map_or_else(Uuid::nil, |voted| voted.directory_id),
        static_voters,
    }
}

/// Returns the feature levels that this build supports, in the form used by registrations.
pub(crate) fn supported_features() -> Vec<FeatureRange> {
    let range = |feature: &ottla_metadata::features::SupportedFeature| FeatureRange {
        name: feature.name.to_owned(),
        min_supported_version: feature.min,
        max_supported_version: feature.max,
    };
    SUPPORTED.iter().map(range).collect()
}
