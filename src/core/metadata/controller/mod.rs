//! State machine of the active controller. Its inputs are a request, the metadata image and the
//! time; its outputs are records and a response.
//!
//! Each operation reads an image that includes all records proposed so far, and returns an
//! [`Outcome`]. The records of an outcome form one atomic batch. State that is not in the log is
//! kept in [`Controller`]: the last heartbeat of each broker with its report, the brokers whose
//! leaders return after maintenance, and the random number generator. Losing this state delays the
//! fencing of a broker by at most one session timeout, and leaves these leaders to
//! `auto.leader.rebalance.enable`.
//!
//! Ottla adds these concepts to Kafka's controller:
//!
//! - A *report* is a part of a heartbeat that describes the broker's logs and disks. Elections use
//!   it to prefer healthy replicas.
//! - A node in *maintenance* is one that an operator is about to stop. Its leaders move to other
//!   brokers, and return gradually afterwards.
//! - The *balancer* moves replicas between brokers. It stores its state in dynamic configs whose
//!   keys start with `ottla.balancer.` (`PREFIX`).
//!
//! Each file of this module adds the operations of one subject to [`Controller`]. Those that change
//! an existing partition build their records with [`PartitionChange`].

mod acls;
mod alter_partition;
mod bootstrap;
mod brokers;
mod configs;
mod decommissioned;
mod directories;
mod elections;
mod eligible_leaders;
mod features;
mod maintenance;
mod partition_change;
mod partitions;
mod placement;
mod producer_ids;
mod quotas;
mod random;
mod reassignments;
mod registration;
mod remote_log_metadata;
mod replica_limits;
mod replica_reports;
mod replica_states;
mod restore;
mod scram;
mod stop_check;
mod suspected_brokers;
mod tokens;
mod topics;
mod unconfirmed;

#[cfg(test)]
mod sim_tests;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_config::balancer::PREFIX;
use ottla_config::{BrokerConfig, EffectiveConfig, Settings as _, keys};

pub use alter_partition::{AlterPartition, AlterPartitionResult, IsrMember};
pub use brokers::{Heartbeat, HeartbeatResponse};
pub use configs::{AlterConfigsResult, AlterOptions};
pub use elections::{ElectionKind, ElectionResult};
pub use features::{FeatureUpdate, UpgradeType, failed_for_all};
pub use partition_change::{Election, PartitionChange};
pub use partitions::CreatePartitions;
pub use producer_ids::ProducerIdBlock;
pub use quotas::QuotaChange;
pub use random::Random;
pub use reassignments::{OngoingReassignment, Reassignment, ongoing as ongoing_reassignments};
pub use registration::RegisterBroker;
pub use replica_reports::{DamagedReplica, ReplicaReport, ReportedEpoch, ReportedLog};
pub use replica_states::Impairment;
pub use scram::ScramChange;
pub use stop_check::{Impairments, Obstacle, PartitionState, StopCheck, Voters};
pub use suspected_brokers::Failover;
pub use tokens::{CreateToken, TokenChange};
pub use topics::{CreateTopic, CreateTopicsResult, CreatedTopic, validate_topic_name};

use self::replica_reports::ReplicaReports;
use self::replica_states::ReplicaStates;
use crate::delta::Delta;
use crate::image::{ConfigResource, Image, Partition, Topic};
use crate::records::Record;

/// Records and response of an operation.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome<T> {
    /// One atomic batch; empty if nothing changes.
    pub records: Vec<Record>,
    pub response: T,
}

impl<T> Outcome<T> {
    fn new(records: Vec<Record>, response: T) -> Self {
        Self { records, response }
    }

    /// Returns an outcome that writes no records.
    pub fn nothing(response: T) -> Self {
        Self::new(Vec::new(), response)
    }

    /// Converts the response and keeps the records.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Outcome<U> {
        Outcome::new(self.records, f(self.response))
    }
}

/// Error code and message that the client receives.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Problem {
    pub code: ErrorCode,
    pub message: String,
}

impl Problem {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}

/// Maximum number of records that one request writes, as in Kafka. Requests that create partitions
/// are limited by the number of partitions instead.
const RECORDS_PER_REQUEST_MAX: usize = 10_000;

/// Rejects the whole request if it would write too many records.
fn limit_records<K, T>(
    outcome: Outcome<Vec<(K, Result<T, Problem>)>>,
) -> Outcome<Vec<(K, Result<T, Problem>)>> {
    if outcome.records.len() <= RECORDS_PER_REQUEST_MAX {
        return outcome;
    }

    let message = format!("The request makes more than {RECORDS_PER_REQUEST_MAX} changes.");
    let problem = Problem::new(ErrorCode::PolicyViolation, message);
    let response = outcome
        .response
        .into_iter()
        .map(|(key, _)| (key, Err(problem.clone())))
        .collect();
    Outcome::nothing(response)
}

/// Called with the number of partitions before they are created or deleted. It returns an error if
/// the client has exceeded its quota (KIP-599).
pub type Permit<'a> = &'a mut dyn FnMut(usize) -> Result<(), Problem>;

/// A [`Permit`] for clients without a quota.
pub fn unlimited(_partitions: usize) -> Result<(), Problem> {
    Ok(())
}

/// State of the active controller that is not in the log.
#[derive(Clone, Debug)]
pub struct Controller {
    config: Arc<BrokerConfig>,
    random: Random,

    /// The session of each broker that has one, by broker id.
    sessions: BTreeMap<i32, brokers::Session>,
    /// Nodes that are in maintenance, or whose leaders have not returned since. The value counts
    /// the calls of `run_maintenance` in which the broker was running again but missing from an
    /// ISR. It limits the wait for that broker.
    displaced: BTreeMap<i32, u32>,
    /// The reports from the latest heartbeats of the brokers.
    reports: Arc<ReplicaReports>,

    /// Topic with which [`Self::balance_leaders`] continues.
    next_balanced_topic: Option<Arc<str>>,
}

impl Controller {
    /// `seed` determines ids and replica placement. It is random in production and fixed in tests.
    pub fn new(config: Arc<BrokerConfig>, seed: u64) -> Self {
        Self {
            config,
            random: Random::new(seed),
            sessions: BTreeMap::new(),
            displaced: BTreeMap::new(),
            reports: Arc::default(),
            next_balanced_topic: None,
        }
    }

    /// Starts a session for each unfenced broker. A new active controller has not received
    /// heartbeats yet, so each broker gets a full session timeout.
    pub fn activate(&mut self, image: &Image, now_ms: i64) {
        let session = brokers::Session::new(brokers::SessionEvent::Election, now_ms);
        self.sessions = image
            .brokers
            .values()
            .filter(|broker| !broker.fenced)
            .map(|broker| (broker.id, session.clone()))
            .collect();

        self.displaced = maintenance::nodes(image).map(|id| (id, 0)).collect();
        self.reports = Arc::new(ReplicaReports::pending(image));
    }

    /// Returns the broker of this process, if it has one.
    fn local_broker(&self) -> Option<i32> {
        self.config.is_broker.then_some(self.config.node_id)
    }

    /// Returns the effective configs of this node: its properties file, overridden by the dynamic
    /// values of the cluster and of the node.
    pub fn effective(&self, image: &Image) -> EffectiveConfig {
        // Skip the keys of the balancer without reading them: there may be thousands, and this runs
        // for each ISR change. The map is sorted, so they lie between the prefix and the prefix
        // followed by the highest character.
        let defaults = image.configs.get(&ConfigResource::cluster_default());
        let before_balancer = defaults.range(..PREFIX.to_owned());
        let after_balancer = defaults.range(format!("{PREFIX}{}", char::MAX)..);
        let cluster = before_balancer
            .chain(after_balancer)
            .map(|(key, value)| (key.as_str(), value.as_str()));

        let broker = config_pairs(image, &ConfigResource::broker(self.config.node_id));
        EffectiveConfig::new(Arc::clone(&self.config), cluster, broker)
    }

    fn rules(&self, image: &Image) -> Rules {
        Rules {
            config: self.effective(image),
            states: self.replica_states(),
        }
    }
}

/// Effective configs and replica states that determine elections. An operation collects them once,
/// and derives the [`TopicRules`] of each topic from them.
struct Rules {
    config: EffectiveConfig,
    states: Arc<ReplicaStates>,
}

impl Rules {
    fn for_topic(&self, image: &Image, topic: &Topic) -> TopicRules {
        let overrides = config_pairs(image, &ConfigResource::topic(&*topic.name));
        let settings = self.config.topic(overrides);

        TopicRules {
            min_isr: usize::try_from(settings.get(keys::topic::MIN_INSYNC_REPLICAS)).unwrap_or(1),
            allows_unclean_election: settings.get(keys::topic::UNCLEAN_LEADER_ELECTION_ENABLE),
            states: Arc::clone(&self.states),
        }
    }
}

/// Election settings of a topic.
struct TopicRules {
    /// `min.insync.replicas`. Nothing can be committed with a smaller ISR, so replicas that leave
    /// it then remain eligible leaders.
    min_isr: usize,
    allows_unclean_election: bool,
    states: Arc<ReplicaStates>,
}

impl TopicRules {
    /// Creates a change of the partition that uses the topic's `min.insync.replicas` and
    /// `unclean.leader.election.enable`.
    fn change<'a>(
        &self,
        image: &'a Image,
        topic: &Topic,
        partition_id: i32,
        partition: &'a Partition,
    ) -> PartitionChange<'a> {
        let mut change = PartitionChange::new(image, topic.id, partition_id, partition);
        // As in Kafka, the minimum is capped at the number of replicas. Otherwise even a complete
        // ISR would be too small.
        change.min_isr = self.min_isr.min(partition.replicas.len());
        change.states = Some(Arc::clone(&self.states));
        if self.allows_unclean_election {
            change.election = Election::Unclean;
        }
        change
    }
}

/// Records that depend on each other. Each is applied to a copy of the image before the next one is
/// created.
struct Draft {
    image: Image,
    records: Vec<Record>,
}

impl Draft {
    fn new(image: &Image) -> Self {
        Self {
            image: image.clone(),
            records: Vec::new(),
        }
    }

    /// Adds a record, or fails if it contradicts the image of the draft.
    fn push(&mut self, record: impl Into<Record>) -> Result<(), Problem> {
        let record = record.into();
        let offset = self.image.offset + 1;
        self.image
            .apply(&record, offset, &mut Delta::default())
            .map_err(|error| Problem::new(ErrorCode::UnknownServerError, error.to_string()))?;

        self.records.push(record);
        Ok(())
    }

    fn extend(&mut self, records: Vec<Record>) -> Result<(), Problem> {
        records.into_iter().try_for_each(|record| self.push(record))
    }

    fn into_outcome<T>(self, response: T) -> Outcome<T> {
        Outcome::new(self.records, response)
    }
}

/// Returns the dynamic configs of a resource as pairs of key and value.
fn config_pairs<'a>(
    image: &'a Image,
    resource: &ConfigResource,
) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let values = image.configs.get(resource);
    values
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
}
