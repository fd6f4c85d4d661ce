//! Temporary subscriptions to the metrics of a client (KIP-714).
//!
//! The name of a subscription holds its expiry time, and the address and the principal of the user
//! that has created it. Any console of the cluster can therefore remove it with that user's
//! permission, also after a restart.
//!
//! An *application* is all connections with the same principal and client id, apart from a trailing
//! number or UUID that distinguishes its *instances*.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_api::authorizer::{Operation, Resource};
use ottla_api::{Ctx, Node};
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::{Client, ClientError, ClientSettings};
use ottla_config::{Address, Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::ConfigKind;
use ottla_peers::brokers::Connector;
use ottla_peers::{InProcess, PeerError, Transport, UntypedRequest};
use ottla_security::acls::CLUSTER;
use ottla_wire::service::Service;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::error::{Code, Error};
use crate::router::{Access, CLIENT_ID, Call, Change, Difference, Preview, command};

/// Lifetime of a subscription.
const DURATION_MS: i64 = 15 * 60_000;
const CLIENT_ID_BYTES_MAX: usize = 256;

/// The settings of a subscription.
const KEYS: [&str; 3] = ["match", "metrics", "interval.ms"];
/// The value of `metrics`: prefixes of the names of the collected metrics.
const METRICS: &str = "org.apache.kafka.producer.,org.apache.kafka.consumer.";
/// The value of `interval.ms`.
const PUSH_INTERVAL_MS: &str = "10000";

/// Interval between the searches for expired subscriptions.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(10);

/// The contents of the name of a subscription that a console has created.
#[derive(Debug, PartialEq)]
pub(super) struct Subscription {
    until_ms: i64,
    address: IpAddr,
    principal: String,
}

impl Subscription {
    fn name(&self) -> String {
        format!(
            "console-until-{}-from-{}-by-{}",
            self.until_ms, self.address, self.principal
        )
    }

    /// Returns `None` for a name that no console has created.
    fn parse(name: &str) -> Option<Self> {
        let (until_ms, rest) = name.strip_prefix("console-until-")?.split_once("-from-")?;
        let (address, principal) = rest.split_once("-by-")?;
        let parsed = Self {
            until_ms: until_ms.parse().ok()?,
            address: address.parse().ok()?,
            principal: principal.to_owned(),
        };

        // Numbers and addresses have several spellings, such as `7` and `007`. `remove` builds the
        // name from the parsed fields, so it could never delete a subscription that is spelled
        // differently.
        (parsed.name() == name).then_some(parsed)
    }

    /// Returns the console's subscription for a client id, even if it has expired.
    fn of_client(image: &Image, client_id: &str) -> Option<Self> {
        let pattern = pattern(client_id);
        image
            .configs
            .of_kind(ConfigKind::ClientMetrics)
            .filter(|(_, values)| values.get("match") == Some(&pattern))
            .filter_map(|(name, _)| Self::parse(name))
            .last()
    }

    fn resource(&self) -> ConfigResource {
        ConfigResource::new(ResourceKind::ClientMetrics, self.name())
    }

    /// Resets all keys, which deletes the subscription.
    async fn remove(&self, client: &Client) -> Result<(), ClientError> {
        let changes = KEYS.map(|key| (key.to_owned(), None));
        let validate_only = false;
        client
            .alter_configs(&self.resource(), &changes, validate_only)
            .await
    }
}

/// Returns the value of `match` for the instances of an application. A character with a meaning in
/// the setting or in a regular expression becomes a wildcard.
fn pattern(client_id: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let literal: String = client_id
        .chars()
        .map(|c| if is_plain(c) { c } else { '.' })
        .collect();

    // The suffix covers the numbers and UUIDs that distinguish the instances.
    format!("client_id={literal}[-_.#:0-9a-fA-F]*")
}

/// The state of the collection for one client id.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct Collection {
    /// Why the user cannot start or stop it.
    denied: Option<String>,
    /// `None` if there is no subscription, or the user lacks DescribeConfigs on the cluster.
    until_ms: Option<i64>,
}

impl Collection {
    pub fn of(call: &Call, client_id: &str) -> Self {
        let is_visible = call.allows_on_cluster(Operation::DescribeConfigs);
        let subscription = if is_visible {
            Subscription::of_client(&call.ctx.image(), client_id)
        } else {
            None
        };

        let denied = if !call.allows_on_cluster(Operation::AlterConfigs) {
            Some("You lack the permission AlterConfigs on the cluster.".to_owned())
        } else if subscription.is_some() {
            // A subscription can be stopped even if telemetry is switched off.
            None
        } else {
            check_enabled(call).err().map(|error| error.message)
        };

        let until_ms = subscription.map(|subscription| subscription.until_ms);
        Self { denied, until_ms }
    }
}

fn check_enabled(call: &Call) -> Result<(), Error> {
    let config = &call.ctx.node.config;
    if config.get(keys::OTTLA_CLIENT_TELEMETRY_ENABLE) {
        return Ok(());
    }

    let why = "Telemetry is switched off. Set ottla.client.telemetry.enable=true on each broker.";
    Err(Error::new(Code::Disabled, why))
}

/// Returns the checks of both changes. They need DescribeConfigs, because they reveal whether a
/// subscription exists.
fn access<I: 'static>() -> Access<I> {
    let requires = |operation| Access::requires(operation, Resource::Cluster, |_| CLUSTER);
    requires(Operation::AlterConfigs).and(requires(Operation::DescribeConfigs))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Collect {
    client_id: String,
}

impl Change for Collect {
    const NAME: &'static str = "collect-telemetry";
    const SUMMARY: &'static str = "Collect the metrics of a client for 15 minutes";
    type Plan = (ConfigResource, Vec<(String, Option<String>)>);

    fn access() -> Access<Self> {
        access()
    }

    fn resource(&self) -> String {
        format!("client/{}", self.client_id)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        check_enabled(call)?;
        if self.client_id.len() > CLIENT_ID_BYTES_MAX {
            return Err(Error::invalid(format!(
                "The client id exceeds {CLIENT_ID_BYTES_MAX} bytes."
            )));
        }

        let now_ms = call.ctx.now_ms();
        let existing = Subscription::of_client(&call.ctx.image(), &self.client_id);
        if existing.is_some_and(|subscription| subscription.until_ms > now_ms) {
            let why = "The metrics of this client are already being collected.";
            return Err(Error::new(Code::Conflict, why));
        }

        let principal: &str = &call.ctx.connection.principal;
        let subscription = Subscription {
            until_ms: now_ms + DURATION_MS,
            address: call.ctx.connection.peer_addr.ip(),
            principal: principal.to_owned(),
        };

        let values = [
            pattern(&self.client_id),
            METRICS.to_owned(),
            PUSH_INTERVAL_MS.to_owned(),
        ];
        let mut differences = Vec::new();
        let mut options = Vec::new();
        let mut changes = Vec::new();
        for (key, value) in KEYS.into_iter().zip(values) {
            options.push(format!("{key}={value}"));
            changes.push((key.to_owned(), Some(value.clone())));
            differences.push(Difference {
                name: key.to_owned(),
                old: None,
                new: Some(value),
            });
        }

        let resource = format!("client-metrics/{}", subscription.name());
        let preview = Preview {
            summary: format!(
                "Collect the metrics of client {} for 15 minutes",
                self.client_id
            ),
            differences,
            consequences: vec![
                "A running client can take 5 minutes to notice the subscription.".to_owned(),
                "The subscription applies to this client id of all principals.".to_owned(),
            ],
            command: command("config set", &resource, &options),
            confirm: None,
        };
        Ok((preview, (subscription.resource(), changes)))
    }

    async fn apply(&self, call: &Call, (resource, changes): Self::Plan) -> Result<(), Error> {
        let client = call.client().await?;
        let validate_only = false;
        Ok(client
            .alter_configs(&resource, &changes, validate_only)
            .await?)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Stop {
    client_id: String,
}

impl Change for Stop {
    const NAME: &'static str = "stop-telemetry";
    const SUMMARY: &'static str = "Stop collecting the metrics of a client";
    type Plan = Subscription;

    fn access() -> Access<Self> {
        access()
    }

    fn resource(&self) -> String {
        format!("client/{}", self.client_id)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Subscription), Error> {
        let Some(subscription) = Subscription::of_client(&call.ctx.image(), &self.client_id) else {
            let why = "The console has no subscription for this client.";
            return Err(Error::new(Code::NotFound, why));
        };

        let resource = format!("client-metrics/{}", subscription.name());
        let preview = Preview {
            summary: format!("Stop collecting the metrics of client {}", self.client_id),
            differences: vec![Difference {
                name: "subscription".to_owned(),
                old: Some(subscription.name()),
                new: None,
            }],
            consequences: Vec::new(),
            command: command("config unset", &resource, &KEYS.map(str::to_owned)),
            confirm: None,
        };
        Ok((preview, subscription))
    }

    async fn apply(&self, call: &Call, subscription: Subscription) -> Result<(), Error> {
        Ok(subscription.remove(&call.client().await?).await?)
    }
}

/// Sends every request to this node, which forwards changes to the controller.
struct ThisNode(InProcess);

impl Transport for ThisNode {
    fn call<'a>(
        &'a self,
        _broker_id: i32,
        address: &'a Address,
        request: UntypedRequest<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<(i16, Bytes), PeerError>> {
        Box::pin(self.0.call(address, request, limit))
    }
}

/// Removes the console's subscriptions after they expire. Never returns.
pub async fn remove_expired_subscriptions(node: Arc<Node>, service: Arc<dyn Service>) {
    loop {
        for subscription in expired_subscriptions(&node) {
            let name = subscription.name();
            match remove_as_creator(&node, service.clone(), &subscription).await {
                Ok(()) => info!(?name, "removed expired client metrics subscription"),
                Err(error) => {
                    warn!(?name, %error, "failed to remove expired client metrics subscription")
                }
            }
        }

        sleep(CHECK_INTERVAL).await;
    }
}

fn expired_subscriptions(node: &Node) -> Vec<Subscription> {
    let image = node.image.load_full();
    let now_ms = node.clock.now_ms();

    image
        .configs
        .of_kind(ConfigKind::ClientMetrics)
        .filter_map(|(name, _)| Subscription::parse(name))
        .filter(|subscription| subscription.until_ms <= now_ms)
        .collect()
}

/// Removes a subscription with the principal and the address in its name, so the ACLs of that user
/// apply.
async fn remove_as_creator(
    node: &Arc<Node>,
    service: Arc<dyn Service>,
    subscription: &Subscription,
) -> Result<(), ClientError> {
    let ctx = Ctx::inside(
        node,
        &subscription.principal,
        (subscription.address, 0).into(),
    );
    let transport = Arc::new(ThisNode(InProcess::new(service, ctx.connection, CLIENT_ID)));

    // `ThisNode` opens no socket, so the address is only a placeholder.
    let address = Address {
        host: "localhost".to_owned(),
        port: 0,
    };
    let node_id = node.config.node_id;
    let connector = Connector::Transport(transport);
    let settings = ClientSettings::inside_broker(
        node_id,
        address,
        connector,
        REMOVAL_WAIT_MAX,
        REMOVAL_WAIT_MAX,
    );
    let client = Client::connect(settings).await?;

    subscription.remove(&client).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_the_console_are_parsed() {
        let subscription = Subscription {
            until_ms: 17,
            address: "::1".parse().unwrap(),
            principal: "User:CN=a-by-b-from-c".to_owned(),
        };

        assert_eq!(
            Subscription::parse(&subscription.name()),
            Some(subscription)
        );
        assert_eq!(Subscription::parse("console-until-17"), None);
    }

    #[test]
    fn a_client_id_cannot_extend_the_pattern() {
        assert_eq!(pattern("a|.*,b=c"), "client_id=a....b.c[-_.#:0-9a-fA-F]*");
    }
}
