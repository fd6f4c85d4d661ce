//! The probes of a node, and the readiness that paces a rolling update: the next node can stop
//! without leaving a partition below its minimum ISR.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::TopicIdPartition;
use ottla_config::tls::ClientAuth;
use ottla_config::{Address, BrokerConfig, EffectiveConfig, SettingError, keys};
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_monitoring::{NodeState, NodeStatus, Probes};
use ottla_security::tls::Identity;
use ottla_tasks::spawn_blocking;
use tokio::time::sleep;

use super::{Broker, BrokerError};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the probes of a node. At `agent`, also serves Strimzi's Kafka Agent to the clients that
/// can connect as another node.
pub async fn open_probes(
    config: &Arc<BrokerConfig>,
    agent: Option<Address>,
) -> Result<Probes, BrokerError> {
    let mut probes = Probes::default();
    let served = probes.serve(&config.probe_listeners()).await;
    served.map_err(|error| config.locate(SettingError::new(keys::OTTLA_PROBE_LISTENERS, error)))?;
    let listeners = &config.listeners;
    let internal = listeners.all.iter().find(|listener| {
        listener.protocol.has_tls()
            && (listener.is_controller || listener.name == listeners.inter_broker)
    });
    if let Some((address, listener)) = agent.zip(internal) {
        let mut settings = EffectiveConfig::of_file(config.clone()).tls(listener)?;
        settings.client_auth = ClientAuth::Required;
        let identity = spawn_blocking(move || -> Result<_, BrokerError> {
            Ok(Identity::load(&settings, &|path| std::fs::read(path))?)
        })
        .await??;
        let served = probes.serve_agent(address, identity.server().clone()).await;
        served.map_err(|error| BrokerError::Unsupported(error.to_string()))?;
    }
    Ok(probes)
}

impl Broker {
    /// Sets `status` to ready once this broker has been in the ISR of each of its partitions. Must
    /// be called after [`Self::serve_clients`], by which a controller has also caught up with a
    /// leader.
    pub async fn report_readiness(&self, status: &NodeStatus) {
        let (node_id, mut lagging) = (self.node.config.node_id, None);
        loop {
            let (image, previous) = (Arc::clone(&self.node.image.load()), lagging.take());
            let current = spawn_blocking(move || lagging_partitions(&image, node_id, previous));
            let Ok(current) = current.await else { return };
            if current.is_empty() {
                return status.set(NodeState::Ready);
            }
            status.set(NodeState::Lagging(current.len()));
            lagging = Some(current);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns the partitions in whose ISR the broker is missing, among `previous` or else among all.
fn lagging_partitions(
    image: &Image,
    node_id: i32,
    previous: Option<Vec<TopicIdPartition>>,
) -> Vec<TopicIdPartition> {
    let mut ids = previous.unwrap_or_else(|| {
        let of_topics = image.topics.iter().flat_map(|topic| {
            let id = |partition: &i32| TopicIdPartition {
                topic_id: topic.id,
                partition: *partition,
            };
            topic.partitions.keys().map(id)
        });
        of_topics.collect()
    });
    ids.retain(|id| {
        let state = image
            .topics
            .by_id(id.topic_id)
            .and_then(|topic| topic.partitions.get(&id.partition));
        state.is_some_and(|state| is_lagging(state, node_id))
    });
    ids
}

/// A partition without a leader may need the restart of another broker, and a reassignment can take
/// hours.
fn is_lagging(state: &Partition, node_id: i32) -> bool {
    state.has_leader()
        && state.replicas.contains(&node_id)
        && !state.isr.contains(&node_id)
        && !state.adding.contains(&node_id)
}
