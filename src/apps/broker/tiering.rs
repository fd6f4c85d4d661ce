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

/// Opens the remote storage and starts the tasks of tiered storage. Returns `None` if tiered
/// storage is disabled.
pub(super) async fn start(
    node: &Node,
    image: &Image,
    brokers: &PeerSettingsResult,
) -> Result<Option<Arc<TierTasks>>, BrokerError> {
    check_metadata_topic(&node.config, image)?;

    let config = node.config.clone();
    let open_store = move || RemoteStore::open(&config).map_err(BrokerError::from);
    let Some(store) = spawn_blocking(open_store).await?? else {
        return Ok(None);
    };

    let tier = Tier::new(
        store,
        node.replicas.clone(),
        node.controller.clone(),
        brokers.clone().ok(),
        node.clock.clone(),
    );
    Ok(Some(TierTasks::start(tier)))
}

/// Returns the subscriber that passes metadata changes to tiered storage, if it is enabled.
pub(super) fn subscriber(
    tier: &Option<Arc<TierTasks>>,
    membership: Option<Membership>,
) -> impl Subscriber + use<> {
    let tier = tier.clone();
    subscribe_after_registration(membership, move |image: &Arc<Image>, delta: &Delta| {
        if let Some(tier) = &tier {
            tier.apply(image, delta);
        }
    })
}
