//! Start of tiered storage.

use std::sync::Arc;

use ottla_api::Node;
use ottla_kraft::metadata_publisher::Subscriber;
use ottla_kraft::metadata_publisher::membership::{Membership, subscribe_after_registration};
use ottla_metadata::{Delta, Image};
use ottla_tasks::spawn_blocking;
use ottla_tier::{RemoteStore, Tier, TierTasks, check_metadata_topic};

use super::BrokerError;
use super::peer_settings::PeerSettingsResult;

/// Returns `None` if tiered storage is disabled.
pub(super) async fn start(
    node: &Node,
    image: &Image,
    brokers: &PeerSettingsResult,
) -> Result<Option<Arc<TierTasks>>, BrokerError> {
    check_metadata_topic(&node.config, image)?;
    let config = node.config.clone();
    let store =
        spawn_blocking(move || -> Result<_, BrokerError> { Ok(RemoteStore::open(&config)?) })
            .await??;
    Ok(store.map(|store| {
        let (replicas, controller) = (node.replicas.clone(), node.controller.clone());
        TierTasks::start(Tier::new(
            store,
            replicas,
            controller,
            brokers.clone().ok(),
            node.clock.clone(),
        ))
    }))
}

pub(super) fn subscriber(
    tier: &Option<Arc<TierTasks>>,
    membership: Option<Membership>,
) -> impl Subscriber + use<> {
    let tier = tier.clone();
    subscribe_after_registration(membership, move |image: &Arc<Image>, delta: &Delta| {
        tier.iter().for_each(|tier| tier.apply(image, delta))
    })
}
