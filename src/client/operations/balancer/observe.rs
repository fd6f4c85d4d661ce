//! Reads the input of the balancer from a cluster.
//!
//! An [`Observation`] takes the metadata from one broker, the *source*, and the logs, configs and
//! traffic from a [`Probe`] of each broker. Brokers apply the metadata log with a delay, so each of
//! them must first reach the offset that the controller had committed at the beginning.
//!
//! The balancer stores its state as *directives*, which are dynamic broker configs. Those that ask
//! for work, such as the decommission of a broker, are *requests*. A *driver* is a process that
//! executes them, and the *built-in driver* is the one in a broker.
//!
//! Apache Kafka's controller stores a request without checking for Alter on the cluster, so such a
//! request may lack authorization. `Enforcement` says whether the active controller checks it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::join_all;
use ottla_activity::BalancerActivity;
use ottla_balancer::{Broker, Cluster, Log, LogDir, Partition, Replica, Topic, Traffic};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::configs::ConfigEntry;
use ottla_client::repairs::RemoteWait;
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientError, Node, Reassignment, join};
use ottla_config::balancer::{BalancerSettings, Directive, Maintenance, PREFIX};
use ottla_tasks::spawn_blocking;
use tokio::time::sleep;

use super::probe::{self, POLL_INTERVAL, Probe, RESPONSE_WAIT_MAX, SLOW_RESPONSE_WAIT_MAX};
use super::progress::describe_request;
use super::trust::Enforcement;
use super::{failure, planner_failed};

const MIN_ISR: &str = "min.insync.replicas";
pub(super) const THROTTLED_LEADERS: &str = "leader.replication.throttled.replicas";
pub(super) const THROTTLED_FOLLOWERS: &str = "follower.replication.throttled.replicas";
const TOPICS_PER_REQUEST_MAX: usize = 500;
/// Number of attempts to read metadata that agrees with the reassignments.
const ATTEMPTS_MAX: usize = 10;
/// The level of `metadata.version` 4.3-IV0, from which log directories can be cordoned.
const CORDON_LEVEL: i16 = 30;

/// A topic name that is not expected to exist, for testing the permissions. A principal that may
/// describe all topics gets UNKNOWN_TOPIC_OR_PARTITION for it, and other principals get a denial.
pub(super) const UNUSED_TOPIC: &str = "permission-check-of-the-balancer";

type Reassignments = BTreeMap<TopicPartition, Reassignment>;
/// The partitions of a cluster by topic name and index.
type PartitionsByName<'a> = HashMap<(&'a str, i32), &'a mut Partition>;

/// The state of a cluster. It includes all changes that the controller had committed when the
/// observation began.
pub struct Observation {
    pub cluster: Arc<Cluster>,
    /// Unfenced brokers whose figures are missing, with the error.
    pub unresponsive: BTreeMap<i32, String>,
    /// The work of tiered storage that waits, for the topics of `cluster`.
    pub remote_waits: Vec<RemoteWait>,
    /// The state of the built-in driver; `None` while it has no work.
    pub(super) activity: Option<BalancerActivity>,
    /// Unfenced brokers that may or may not be Ottla brokers.
    pub(super) unidentified: BTreeSet<i32>,
    /// Pinned to the broker that has supplied the metadata.
    pub(super) source: Client,
    /// Wall-clock time at which the reading of the directives and the metadata began.
    pub(super) time_ms: i64,
    pub(super) enforcement: Enforcement,
}

/// The topics that an observation covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// The topics that the principal may describe, without configs that it may not describe.
    Permitted,
}

/// The responses of the brokers.
#[derive(Default)]
struct Probes {
    /// The brokers that have responded to the first request.
    by_broker: BTreeMap<i32, Probe>,
    /// The brokers that have failed a request, with the error.
    unresponsive: BTreeMap<i32, String>,
}

impl Observation {
    /// Observes the whole cluster, and retries until the API timeout expires.
    ///
    /// # Errors
    /// Fails without an active controller, and if the principal may not describe the cluster, all
    /// topics or their configs.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        client.retry(|| Self::read_once(client)).await
    }

    /// Like [`Self::read`], but omits the topics and the configs that the principal may not
    /// describe. A driver must not use it.
    pub async fn read_permitted(client: &Client) -> Result<Self, ClientError> {
        client
            .retry(|| Self::read_in(client, Scope::Permitted))
            .await
    }

    /// Like [`Self::read`], without retries.
    pub(super) async fn read_once(client: &Client) -> Result<Self, ClientError> {
        Self::read_in(client, Scope::All).await
    }

    /// Reads the cluster once. The order of the steps matters:
    ///
    /// 1. Choose the source, and test whether the controller checks the permission for requests.
    /// 2. List the reassignments, and then read the committed offset of the metadata log.
    /// 3. Wait until the brokers have reached that offset, and read their configs and logs.
    /// 4. Read the directives and the metadata from the source, and verify that the controller of
    ///    step 1 is still active (`read_cluster`).
    /// 5. Add the logs and the traffic of step 3 to the partitions.
    async fn read_in(client: &Client, scope: Scope) -> Result<Self, ClientError> {
        let (source, mut probes) = Probes::identify(client).await?;
        let enforcement = match scope {
            Scope::All => Enforcement::read(&source).await?,
            Scope::Permitted => Enforcement::Unknown,
        };

        // The reassignments are listed before the offset is read, so that metadata at this offset
        // includes them.
        let earlier_reassignments = source.reassignments().await?;
        let offset = probe::committed_offset(&source).await?;
        if let Some(id) = source.pinned_broker() {
            probe::wait_for_metadata(&source, id, offset).await?;
        }
        let probe_client = source.without_retries(RESPONSE_WAIT_MAX);
        probes.read(&probe_client, offset, scope).await?;

        let time_ms = now_ms();
        let mut cluster = read_cluster(
            &source,
            &probes,
            earlier_reassignments,
            enforcement,
            scope,
            time_ms,
        )
        .await?;

        let unresponsive = probes.errors_of_unfenced(&cluster);
        let unidentified = probes.unidentified(&cluster);
        let activity = probes.driver_activity();
        let remote_waits = probes.remote_waits(&cluster.topics);
        let cluster = spawn_blocking(move || {
            probes.add_figures(&mut cluster);
            Arc::new(cluster)
        })
        .await
        .map_err(planner_failed)?;

        Ok(Self {
            cluster,
            unresponsive,
            remote_waits,
            activity,
            unidentified,
            source,
            time_ms,
            enforcement,
        })
    }

    /// Returns the broker that runs the built-in driver whenever there is work: the unfenced Ottla
    /// broker with the lowest id. There is none while the requests may lack authorization.
    pub fn driver(&self) -> Option<i32> {
        let id = self.first_ottla_broker()?;
        self.distrust().is_none().then_some(id)
    }

    /// Returns the reason why [`Self::driver`] is `None`, as a clause.
    pub fn why_no_driver(&self) -> String {
        match (self.first_ottla_broker(), self.distrust()) {
            (Some(_), Some(why)) => why.to_owned(),
            _ => "no Ottla broker is running".to_owned(),
        }
    }

    /// Names the open requests if they may lack authorization. A command shows this before it
    /// executes them with its principal.
    pub fn request_warning(&self) -> Option<String> {
        let why = self.distrust()?;
        let requests = self.open_requests();
        if requests.is_empty() {
            return None;
        }

        let requests = join(requests, "; ");
        Some(format!(
            "This command also executes these requests: {requests}. Check them, because {why}."
        ))
    }

    /// Describes the requests that are not complete, such as `decommission broker 4`.
    pub(super) fn open_requests(&self) -> Vec<String> {
        self.cluster
            .directives
            .iter()
            .filter_map(|directive| describe_request(&self.cluster, directive))
            .collect()
    }

    /// Returns why the stored requests may lack authorization, or `None` if they can be trusted.
    pub(super) fn distrust(&self) -> Option<&'static str> {
        self.enforcement.distrust(&self.cluster)
    }

    /// Returns the unfenced Ottla broker with the lowest id.
    pub(super) fn first_ottla_broker(&self) -> Option<i32> {
        self.cluster
            .brokers
            .iter()
            .find(|(_, broker)| broker.is_ottla && !broker.is_fenced)
            .map(|(id, _)| *id)
    }

    /// Returns whether a built-in driver has work, and its last round has succeeded.
    pub(super) fn has_working_driver(&self) -> bool {
        let activity = self.activity.as_ref();
        activity.is_some_and(|activity| activity.error.is_none())
    }

    /// Returns whether a built-in driver is working, and waits for nothing.
    pub(super) fn has_unblocked_driver(&self) -> bool {
        let activity = self.activity.as_ref();
        activity.is_some_and(|activity| activity.error.is_none() && activity.obstacles.is_empty())
    }

    /// Returns the names of the settings that are set but have no effect, because Apache Kafka's
    /// brokers hide their values.
    pub fn hidden_settings(&self) -> Vec<&str> {
        if self.first_ottla_broker().is_some() {
            return Vec::new();
        }
        self.own_configs()
            .filter(|name| Directive::parse(name).is_none())
            .collect()
    }

    /// Returns the names of the balancer's cluster-wide settings and directives.
    pub(super) fn own_configs(&self) -> impl Iterator<Item = &str> {
        let names = self.cluster.defaults.keys().map(String::as_str);
        names.filter(|name| name.starts_with(PREFIX))
    }
}

impl Probes {
    /// Finds out which brokers respond, and which of them are Ottla brokers. Also returns the
    /// client for the source, which is pinned to one of the brokers that respond.
    async fn identify(client: &Client) -> Result<(Client, Self), ClientError> {
        // A slow broker must not hold up the observation, so the probes have a short timeout. The
        // observation cannot continue without the source, so its timeout is longer.
        let slow_client = client.without_retries(SLOW_RESPONSE_WAIT_MAX);
        let client = client.without_retries(RESPONSE_WAIT_MAX);

        let cluster = match client.pinned_broker() {
            // A pinned client has no other broker to try, so it waits longer.
            Some(_) => slow_client.refresh().await?,
            None => refresh_or_keep_connecting(&client).await?,
        };
        let requests: Vec<_> = cluster
            .nodes
            .keys()
            .map(|id| probe::report(&client, *id))
            .collect();
        let reports = join_all(requests).await;

        let mut probes = Self::default();
        let mut last_error = ClientError::NoController;
        for (&id, report) in cluster.nodes.keys().zip(reports) {
            match report {
                Ok(report) => probes.by_broker.entry(id).or_default().report = report,
                Err(error) if error.is_denied() => return Err(error),
                Err(error) => {
                    probes.unresponsive.insert(id, error.to_string());
                    probe::keep_connecting(&client, id);
                    last_error = error;
                }
            }
        }

        let source_id = probes.choose_source();
        let Some(source) = source_id.and_then(|id| cluster.nodes.get(&id)) else {
            return Err(last_error);
        };
        Ok((slow_client.pinned_to(source), probes))
    }

    /// Returns the broker that supplies the metadata, or `None` if no broker has responded. An
    /// Ottla broker is preferred, because Apache Kafka's brokers hide the values of the settings.
    fn choose_source(&self) -> Option<i32> {
        for (&id, probe) in &self.by_broker {
            let is_ottla = probe.report.is_some();
            if is_ottla {
                return Some(id);
            }
        }
        self.by_broker.keys().next().copied()
    }

    /// Reads the state of all identified brokers concurrently, as of `offset` or later. Fails only
    /// if the principal lacks a permission.
    async fn read(
        &mut self,
        client: &Client,
        offset: Option<i64>,
        scope: Scope,
    ) -> Result<(), ClientError> {
        let with_configs = scope == Scope::All;
        let mut requests = Vec::new();
        for (&id, probe) in &mut self.by_broker {
            requests.push(async move { (id, probe.read(client, id, offset, with_configs).await) });
        }

        for (id, result) in join_all(requests).await {
            match result {
                Ok(()) => {}
                Err(error) if error.is_denied() => return Err(error),
                Err(error) => {
                    self.unresponsive.insert(id, error.to_string());
                }
            }
        }
        Ok(())
    }

    /// Returns the error of each unfenced broker that has failed a request.
    fn errors_of_unfenced(&self, cluster: &Cluster) -> BTreeMap<i32, String> {
        unfenced_brokers(cluster)
            .filter_map(|id| Some((id, self.unresponsive.get(&id)?.clone())))
            .collect()
    }

    /// Returns the unfenced brokers that have not responded to the first request.
    fn unidentified(&self, cluster: &Cluster) -> BTreeSet<i32> {
        unfenced_brokers(cluster)
            .filter(|id| !self.by_broker.contains_key(id))
            .collect()
    }

    /// Returns the state that the broker with the built-in driver reports.
    fn driver_activity(&self) -> Option<BalancerActivity> {
        self.by_broker
            .values()
            .find_map(|probe| probe.report.as_ref()?.balancer.clone())
    }

    /// Returns the waits of tiered storage that concern `topics`.
    fn remote_waits(&self, topics: &[Topic]) -> Vec<RemoteWait> {
        let is_observed = |name: &str| topics.iter().any(|topic| topic.name == name);
        self.by_broker
            .values()
            .flat_map(|probe| &probe.status.remote_topics)
            .filter(|report| !report.waits.is_empty() && is_observed(&report.topic))
            .flat_map(|report| report.waits.clone())
            .collect()
    }

    /// Returns the topics that have logs but are not among `topics`.
    fn unknown_topics(&self, topics: &[Topic]) -> Vec<&str> {
        let dirs = self.by_broker.values().flat_map(|probe| &probe.dirs);
        let mut names: BTreeSet<&str> = dirs
            .flat_map(|dir| &dir.topics)
            .map(|topic| &*topic.name)
            .collect();
        for topic in topics {
            names.remove(topic.name.as_str());
        }
        names.into_iter().collect()
    }

    /// Combines the registration of a broker with its probe.
    fn broker(&self, node: &Node, is_fenced: bool) -> Broker {
        let registered = Broker {
            rack: node.rack.clone(),
            is_fenced,
            ..Broker::default()
        };
        let Some(probe) = self.by_broker.get(&node.id) else {
            return registered;
        };

        let dirs = probe.dirs.iter().map(|dir| LogDir {
            path: dir.log_dir.clone(),
            configured_path: probe::configured_path(&probe.configured_dirs, &dir.log_dir)
                .map(str::to_owned),
            total_bytes: unsigned(dir.total_bytes),
            usable_bytes: unsigned(dir.usable_bytes),
            is_full: probe.status.full_dirs.contains(&dir.log_dir),
            is_cordoned: dir.is_cordoned,
            is_offline: dir.error_code != 0,
        });
        Broker {
            is_ottla: probe.report.is_some(),
            has_hanging_disk: !probe.status.hanging_dirs.is_empty(),
            replicas_max: probe.status.replicas_max,
            dirs: dirs.collect(),
            configs: probe.configs.clone(),
            ..registered
        }
    }

    /// Adds the logs, the damage and the traffic to the partitions, and marks the replicas of
    /// missing brokers as offline.
    fn add_figures(&self, cluster: &mut Cluster) {
        let mut partitions = PartitionsByName::new();
        for topic in &mut cluster.topics {
            for partition in &mut topic.partitions {
                for replica in &mut partition.replicas {
                    let broker = cluster.brokers.get(&replica.broker);
                    replica.is_offline |= broker.is_none_or(|broker| broker.is_fenced);
                }

                // A report omits idle partitions, so their traffic is zero rather than unknown.
                let is_measured = partition.leader.is_some_and(|id| self.has_traffic(id));
                partition.traffic = is_measured.then(Traffic::default);

                partitions.insert((&topic.name, partition.index), partition);
            }
        }

        for (&id, probe) in &self.by_broker {
            add_logs(&mut partitions, id, probe);
            add_damage(&mut partitions, id, probe);
            add_traffic(&mut partitions, probe);
        }
    }

    /// Returns whether a broker has reported the traffic of its partitions.
    fn has_traffic(&self, broker: i32) -> bool {
        let report = self
            .by_broker
            .get(&broker)
            .and_then(|probe| probe.report.as_ref());
        report.is_some_and(|report| report.has_traffic)
    }
}

/// Reads the brokers, the topics and the balancer's configs from the source. The partitions do not
/// have their logs and traffic yet.
async fn read_cluster(
    source: &Client,
    probes: &Probes,
    earlier_reassignments: Reassignments,
    enforcement: Enforcement,
    scope: Scope,
    time_ms: i64,
) -> Result<Cluster, ClientError> {
    let defaults = match probe::dynamic_configs(source, None).await {
        Err(error) if error.is_denied() && scope == Scope::Permitted => BTreeMap::new(),
        defaults => defaults?,
    };
    let with_fenced = true;
    let nodes = source.describe_nodes(with_fenced).await?;
    let mut topics = read_topics(source, earlier_reassignments).await?;
    add_configs(source, &mut topics, scope).await?;

    if scope == Scope::All {
        // A topic with logs but without metadata may be hidden from the principal.
        check_omitted_topics(source, &probes.unknown_topics(&topics)).await?;
        enforcement.verify(source).await?;
    }

    let features = source.features(None).await?.finalized;
    let supports_cordon = features
        .get("metadata.version")
        .is_some_and(|level| *level >= CORDON_LEVEL);

    let settings = defaults
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let brokers = nodes
        .iter()
        .map(|(node, is_fenced)| (node.id, probes.broker(node, *is_fenced)));
    Ok(Cluster {
        brokers: brokers.collect(),
        topics,
        directives: directives(&defaults, time_ms),
        settings: BalancerSettings::from_configs(settings),
        supports_cordon,
        defaults,
    })
}

fn unfenced_brokers(cluster: &Cluster) -> impl Iterator<Item = i32> {
    cluster
        .brokers
        .iter()
        .filter(|(_, broker)| !broker.is_fenced)
        .map(|(id, _)| *id)
}

/// Refreshes the cluster metadata. After a failure, continues to connect to the known brokers in
/// the background.
async fn refresh_or_keep_connecting(
    client: &Client,
) -> Result<Arc<ottla_client::Cluster>, ClientError> {
    let refreshed = client.refresh().await;
    if refreshed.is_err() {
        for &id in client.cluster().nodes.keys() {
            probe::keep_connecting(client, id);
        }
    }
    refreshed
}

/// Adds the directory and the size of each log of a broker to its replica.
fn add_logs<'a>(partitions: &mut PartitionsByName<'a>, broker: i32, probe: &'a Probe) {
    for (dir_index, dir) in probe.dirs.iter().enumerate() {
        for topic in &dir.topics {
            for reported in &topic.partitions {
                let name = (&*topic.name, reported.partition_index);
                let Some(replica) = find_replica(partitions, name, broker) else {
                    continue;
                };

                let log = Log {
                    dir: dir_index,
                    size_bytes: unsigned(reported.partition_size),
                };
                if reported.is_future_key {
                    // The future log is the copy that a move between log directories creates. If
                    // the source directory fails, the move is over, although the broker may still
                    // report the copy.
                    replica.future_log = (!replica.is_offline).then_some(log);
                } else {
                    replica.log = Some(log);
                }
            }
        }
    }
}

fn add_damage<'a>(partitions: &mut PartitionsByName<'a>, broker: i32, probe: &'a Probe) {
    for damage in &probe.status.damage {
        let name = (&*damage.offsets.topic, damage.offsets.partition);
        if let Some(replica) = find_replica(partitions, name, broker) {
            replica.is_damaged = true;
        }
    }
}

/// Adds the traffic that a broker reports, even if it is not the leader. If the leader has just
/// changed, only the previous one has figures.
fn add_traffic<'a>(partitions: &mut PartitionsByName<'a>, probe: &'a Probe) {
    for row in probe.report.iter().flat_map(|report| &report.traffic) {
        if let Some(partition) = partitions.get_mut(&(&*row.topic, row.partition)) {
            partition.traffic = Some(Traffic {
                produced_bytes_per_s: row.produced_bytes_per_s,
                consumed_bytes_per_s: row.consumed_bytes_per_s,
            });
        }
    }
}

fn find_replica<'a, 'b>(
    partitions: &'b mut PartitionsByName<'a>,
    name: (&'a str, i32),
    broker: i32,
) -> Option<&'b mut Replica> {
    let partition = partitions.get_mut(&name)?;
    partition
        .replicas
        .iter_mut()
        .find(|replica| replica.broker == broker)
}

/// Converts a size from DescribeLogDirs, where -1 means unknown.
fn unsigned(bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap_or(0)
}

/// Returns the cluster-wide directives, or none if the principal may not read them.
pub async fn read_directives(client: &Client) -> Result<BTreeSet<Directive>, ClientError> {
    match probe::dynamic_configs(client, None).await {
        Err(error) if error.is_denied() => Ok(BTreeSet::new()),
        defaults => Ok(directives(&defaults?, now_ms())),
    }
}

/// Returns the directives among the cluster-wide defaults, without maintenance that has expired.
/// Apache Kafka's brokers hide the value with the expiry time; the maintenance then still counts.
pub fn directives(defaults: &BTreeMap<String, String>, now_ms: i64) -> BTreeSet<Directive> {
    let directives = defaults.iter().filter_map(|(name, value)| {
        let directive = Directive::parse(name)?;
        let has_expired = matches!(directive, Directive::Maintenance(_))
            && Maintenance::parse(value).is_some_and(|maintenance| maintenance.expiry_ms <= now_ms);
        (!has_expired).then_some(directive)
    });
    directives.collect()
}

/// Reads the topics with their reassignments. The metadata must already include the `earlier`
/// reassignments.
///
/// The metadata comes from a broker and the reassignments come from the controller, so the two can
/// disagree. If a reassignment starts in between, the metadata lacks its new replicas, and both are
/// read again.
async fn read_topics(
    source: &Client,
    mut earlier: Reassignments,
) -> Result<Vec<Topic>, ClientError> {
    for _ in 0..ATTEMPTS_MAX {
        let metadata = source.all_topics().await?;
        let later = source.reassignments().await?;

        let task = spawn_blocking(move || combine_all(&metadata, earlier, later));
        match task.await.map_err(planner_failed)? {
            TopicsAttempt::Consistent(topics) => return Ok(topics),
            TopicsAttempt::StaleMetadata { listed_so_far } => earlier = listed_so_far,
        }

        sleep(POLL_INTERVAL).await;
    }

    let why = "reassignments start faster than the metadata can be read";
    Err(failure(ErrorCode::RequestTimedOut, why))
}

/// The result of one attempt of [`read_topics`].
enum TopicsAttempt {
    Consistent(Vec<Topic>),
    /// The metadata lacks a reassignment. For the next attempt, all reassignments that have been
    /// listed so far are earlier than the metadata.
    StaleMetadata {
        listed_so_far: Reassignments,
    },
}

/// Applies [`combine`] to all topics.
fn combine_all(
    metadata: &[ottla_client::Topic],
    earlier: Reassignments,
    later: Reassignments,
) -> TopicsAttempt {
    let mut topics = Vec::with_capacity(metadata.len());
    for topic in metadata {
        let Some(combined) = combine(topic, &earlier, &later) else {
            let mut listed_so_far = earlier;
            listed_so_far.extend(later);
            return TopicsAttempt::StaleMetadata { listed_so_far };
        };
        topics.push(combined);
    }
    TopicsAttempt::Consistent(topics)
}

/// Combines the metadata of a topic with the reassignments that the controller has listed before
/// and after it was read. Returns `None` if the metadata lacks a reassignment.
fn combine(
    topic: &ottla_client::Topic,
    earlier: &Reassignments,
    later: &Reassignments,
) -> Option<Topic> {
    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for (name, partition) in topic.named_partitions() {
        let agrees = |running: &Reassignment| running.replicas == partition.replicas;
        let running = match later.get(&name) {
            Some(running) if agrees(running) => Some(running),
            Some(_) => return None,
            // The reassignment may have ended after the metadata was read.
            None => earlier.get(&name).filter(|running| agrees(running)),
        };

        let replicas = partition.replicas.iter().map(|id| Replica {
            broker: *id,
            is_in_sync: partition.isr.contains(id),
            is_offline: partition.offline.contains(id),
            is_adding: running.is_some_and(|running| running.adding.contains(id)),
            is_removing: running.is_some_and(|running| running.removing.contains(id)),
            ..Replica::default()
        });
        partitions.push(Partition {
            index: partition.index,
            replicas: replicas.collect(),
            leader: partition.leader,
            traffic: None,
        });
    }

    Some(Topic {
        id: topic.id,
        name: topic.name.clone(),
        // Kafka's default, until `add_configs` sets the value of the topic.
        min_isr: 1,
        partitions,
        ..Topic::default()
    })
}

/// Adds their configs to the topics, and removes the topics that have been deleted meanwhile.
async fn add_configs(
    source: &Client,
    topics: &mut Vec<Topic>,
    scope: Scope,
) -> Result<(), ClientError> {
    const KEYS: [&str; 3] = [MIN_ISR, THROTTLED_LEADERS, THROTTLED_FOLLOWERS];

    let mut deleted = BTreeSet::new();
    for batch in topics.chunks_mut(TOPICS_PER_REQUEST_MAX) {
        let names: Vec<&str> = batch.iter().map(|topic| topic.name.as_str()).collect();
        let mut results = source.selected_topic_configs(&names, &KEYS).await?;

        for topic in batch {
            let entries = match results.remove(&topic.name).unwrap_or(Ok(Vec::new())) {
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => {
                    deleted.insert(topic.id);
                    continue;
                }
                Err(_) if scope == Scope::Permitted => continue,
                entries => entries?,
            };
            apply_configs(topic, entries);
        }
    }

    topics.retain(|topic| !deleted.contains(&topic.id));
    Ok(())
}

fn apply_configs(topic: &mut Topic, entries: Vec<ConfigEntry>) {
    for entry in entries {
        let value = entry.value.unwrap_or_default();
        match entry.name.as_str() {
            MIN_ISR => topic.min_isr = value.parse().unwrap_or(1),
            THROTTLED_LEADERS => topic.throttled_leaders = value,
            THROTTLED_FOLLOWERS => topic.throttled_followers = value,
            _ => {}
        }
    }
}

/// Checks that the topics `names`, which a listing of all topics has omitted, do not exist.
///
/// A listing silently omits the topics that the principal may not describe, whereas a request by
/// name reports the denial. A topic that turns out to exist was created or made visible after the
/// listing. The error is then retriable.
pub(super) async fn check_omitted_topics(
    client: &Client,
    names: &[&str],
) -> Result<(), ClientError> {
    if names.is_empty() {
        return Ok(());
    }
    let results = client.topics(names).await?;

    let denied = ErrorCode::TopicAuthorizationFailed;
    let is_any_denied = results
        .iter()
        .any(|(_, topic)| topic.as_ref().is_err_and(|error| error.code == denied));
    if is_any_denied {
        let why =
            "the principal may not describe all topics, so the balancer would overlook replicas";
        return Err(failure(denied, why));
    }

    // `UNUSED_TOPIC` only tests the permission, so it does not matter whether it exists.
    let has_appeared = results
        .iter()
        .any(|(name, topic)| topic.is_ok() && name != UNUSED_TOPIC);
    if has_appeared {
        let why = "the topics or their ACLs have changed during the observation";
        return Err(failure(ErrorCode::RequestTimedOut, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_must_agree_with_the_later_reassignments() {
        let running = Reassignment {
            replicas: vec![2, 1],
            adding: vec![2],
            removing: vec![1],
        };
        let listed = BTreeMap::from([(TopicPartition::new("t", 0), running)]);
        let none = BTreeMap::new();

        let target = |replicas: &[i32], earlier, later| {
            let partition = ottla_client::Partition {
                index: 0,
                leader: Some(1),
                leader_epoch: 0,
                replicas: replicas.to_vec(),
                isr: vec![1],
                offline: Vec::new(),
                elr: None,
                last_known_elr: None,
            };
            let metadata = ottla_client::Topic {
                name: "t".to_owned(),
                id: ottla_base::Uuid::nil(),
                is_internal: false,
                partitions: vec![partition],
                authorized_operations: i32::MIN,
            };
            combine(&metadata, earlier, later).map(|topic| topic.partitions[0].target_replicas())
        };

        assert_eq!(
            target(&[1], &none, &listed),
            None,
            "started after the metadata"
        );
        assert_eq!(target(&[2, 1], &none, &listed), Some(vec![2]));
        assert_eq!(
            target(&[2, 1], &listed, &none),
            Some(vec![2]),
            "ended after the metadata"
        );
        assert_eq!(
            target(&[1], &listed, &none),
            Some(vec![1]),
            "cancelled before the metadata"
        );
    }

    #[test]
    fn maintenance_expires_only_if_its_time_is_visible() {
        let values = [(1, "1000"), (2, "1001"), (3, "")];
        let defaults =
            values.map(|(id, value)| (Directive::Maintenance(id).to_string(), value.to_owned()));
        let remaining = [2, 3].map(Directive::Maintenance);
        assert_eq!(directives(&defaults.into(), 1000), remaining.into());
    }
}
