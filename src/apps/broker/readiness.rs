//! The HTTP health probes of a node (`/live`, `/started` and `/ready`), and the check behind
//! `/ready`.
//!
//! A rolling update stops the next node as soon as this one is ready. So a broker is ready only
//! when it has rejoined the ISRs of its partitions. Otherwise the update could leave a partition
//! below its minimum ISR.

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

/// Starts the HTTP probes of a node.
///
/// If `agent` is set, it also serves the API of the Kafka Agent at that address, from which the
/// Kubernetes operator Strimzi reads the state of a broker. That API uses the TLS settings of a
/// listener between the nodes, and requires a client certificate. It is not served if no such
/// listener has TLS.
pub async fn open_probes(
    config: &Arc<BrokerConfig>,
    agent: Option<Address>,
) -> Result<Probes, BrokerError> {
    let mut probes = Probes::default();
    let served = probes.serve(&config.probe_listeners()).await;
    served.map_err(|error| config.locate(SettingError::new(keys::OTTLA_PROBE_LISTENERS, error)))?;

    let listeners = &config.listeners;
    let inter_node_listener = listeners.all.iter().find(|listener| {
        let is_for_nodes = listener.is_controller || listener.name == listeners.inter_broker;
        is_for_nodes && listener.protocol.has_tls()
    });
    if let Some(address) = agent
        && let Some(listener) = inter_node_listener
    {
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
    /// Sets `status` to ready once this broker has joined the ISR of each of its partitions.
    ///
    /// Must be called after [`Self::serve_clients`]. A controller has caught up with the quorum
    /// leader by then, so a controller-only node, which has no partitions, is ready at once.
    pub async fn report_readiness(&self, status: &NodeStatus) {
        let node_id = self.node.config.node_id;
        let mut lagging = None;

        loop {
            // After the first pass, only the partitions that were still lagging are checked.
            let image = self.node.image.load_full();
            let previous = lagging.take();
            let check = spawn_blocking(move || lagging_partitions(&image, node_id, previous));
            let Ok(current) = check.await else { return };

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
    let mut ids = previous.unwrap_or_else(|| all_partitions(image));
    ids.retain(|id| {
        let topic = image.topics.by_id(id.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&id.partition));
        state.is_some_and(|state| is_lagging(state, node_id))
    });
    ids
}

fn all_partitions(image: &Image) -> Vec<TopicIdPartition> {
    let mut ids = Vec::new();
    for topic in image.topics.iter() {
        for &partition in topic.partitions.keys() {
            ids.push(TopicIdPartition {
                topic_id: topic.id,
                partition,
            });
        }
    }
    ids
}

/// Returns whether the readiness of the broker waits for this partition to add it to the ISR.
///
/// It does not wait for a partition without a leader, which may need the restart of another broker,
/// or for a reassignment, which can take hours.
fn is_lagging(state: &Partition, node_id: i32) -> bool {
    state.has_leader()
        && state.replicas.contains(&node_id)
        && !state.isr.contains(&node_id)
        && !state.adding.contains(&node_id)
}
