//! Finds unreachable controllers when there is no active controller to describe the quorum.

use std::time::Duration;

use futures::future::join_all;
use ottla_client::Client;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_config::Address;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Settings of a broker with the addresses of the controllers, in order of precedence.
const KEYS: [&str; 2] = [
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
];
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the number of controllers in a broker's configuration, and those that this machine
/// cannot connect to, as `HOST:PORT` or `ID@HOST:PORT`. There are none if the configuration cannot
/// be described, or if one of the brokers reaches an active controller.
///
/// `running` has the brokers that respond. Those that are also controllers are never returned,
/// because their controller listener may be closed to clients.
pub async fn unreachable(client: &Client, running: &[i32]) -> (usize, Vec<String>) {
    let Some(broker) = running.first() else {
        return (0, Vec::new());
    };
    let resource = ConfigResource::new(ResourceKind::Broker, broker.to_string());
    let Ok(Ok(configs)) = timeout(TIMEOUT, client.describe_configs(&resource)).await else {
        return (0, Vec::new());
    };

    let value_of = |key: &&str| {
        let config = configs.iter().find(|config| config.name == *key)?;
        config.value.as_deref().filter(|value| !value.is_empty())
    };
    let controllers = KEYS.iter().find_map(value_of).unwrap_or_default();

    let checks = controllers
        .split(',')
        .map(str::trim)
        .map(|entry| async move {
            let address: Address = entry.rsplit('@').next()?.parse().ok()?;
            let id = entry.split_once('@').and_then(|(id, _)| id.parse().ok());
            if id.is_some_and(|id| running.contains(&id)) || accepts_connection(&address).await {
                return None;
            }
            Some(entry.to_owned())
        });
    let results = join_all(checks).await;
    let count = results.len();
    let unreachable: Vec<String> = results.into_iter().flatten().collect();

    // Clients often have no route to the controllers, so a failed connection proves no outage. The
    // broker that got the first request may be the only one that is cut off.
    if !unreachable.is_empty() && has_active_controller(client, running).await {
        return (count, Vec::new());
    }
    (count, unreachable)
}

async fn has_active_controller(client: &Client, brokers: &[i32]) -> bool {
    let describe = |id: &i32| client.describe_quorum_via(*id, TIMEOUT);
    let responses = join_all(brokers.iter().map(describe)).await;
    responses.iter().any(Result::is_ok)
}

async fn accepts_connection(address: &Address) -> bool {
    let connect = TcpStream::connect((address.host.as_str(), address.port));
    matches!(timeout(TIMEOUT, connect).await, Ok(Ok(_)))
}
