//! Temporary subscriptions to the metrics of a client (KIP-714).
//!
//! The name of a subscription holds its end, and the address and the principal of the user that has
//! created it. Any console of the cluster can therefore remove it with that user's permission, also
//! after a restart.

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

const DURATION_MS: i64 = 15 * 60_000;
const CLIENT_ID_BYTES_MAX: usize = 256;
const KEYS: [&str; 3] = ["match", "metrics", "interval.ms"];
const METRICS: &str = "org.apache.kafka.producer.,org.apache.kafka.consumer.";
const PUSH_INTERVAL_MS: &str = "10000";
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

    fn parse(name: &str) -> Option<Self> {
        let (until_ms, rest) = name.strip_prefix("console-until-")?.split_once("-from-")?;
        let (address, principal) = rest.split_once("-by-")?;
        let parsed = Self {
            until_ms: until_ms.parse().ok()?,
            address: address.parse().ok()?,
            principal: principal.to_owned(),
        };
        (parsed.name() == name).then_some(parsed)
    }

    fn of_client(image: &Image, client_id: &str) -> Option<Self> {
        let wanted = pattern(client_id);
        let all = image.configs.of_kind(ConfigKind::ClientMetrics);
        let matching = all.filter(|(_, values)| values.get("match") == Some(&wanted));
        matching.filter_map(|(name, _)| Self::parse(name)).last()
    }

    fn resource(&self) -> ConfigResource {
        ConfigResource::new(ResourceKind::ClientMetrics, self.name())
    }

    async fn remove(&self, client: &Client) -> Result<(), ClientError> {
        let changes = KEYS.map(|key| (key.to_owned(), None));
        client
            .alter_configs(&self.resource(), &changes, false)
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
        let subscription =
            Subscription::of_client(&call.ctx.image(), client_id).filter(|_| is_visible);
        let denied = if call.allows_on_cluster(Operation::AlterConfigs) {
            check_enabled(call)
                .err()
                .filter(|_| subscription.is_none())
                .map(|error| error.message)
        } else {
            Some("You lack the permission AlterConfigs on the cluster.".to_owned())
        };
        let until_ms = subscription.map(|subscription| subscription.until_ms);
        Self { denied, until_ms }
    }
}

fn check_enabled(call: &Call) -> Result<(), Error> {
    if call
        .ctx
        .node
        .config
        .get(keys::OTTLA_CLIENT_TELEMETRY_ENABLE)
    {
        return Ok(());
    }
    let why = "Telemetry is switched off. Set ottla.client.telemetry.enable=true on each broker.";
    Err(Error::new(Code::Disabled, why))
}

/// Both changes reveal whether a subscription exists.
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
        if Subscription::of_client(&call.ctx.image(), &self.client_id)
            .is_some_and(|one| one.until_ms > now_ms)
        {
            return Err(Error::new(
                Code::Conflict,
                "The metrics of this client are already being collected.",
            ));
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
        let (mut differences, mut options, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        for (key, value) in KEYS.into_iter().zip(values) {
            options.push(format!("{key}={value}"));
            changes.push((key.to_owned(), Some(value.clone())));
            differences.push(Difference {
                name: key.to_owned(),
                old: None,
                new: Some(value),
            });
        }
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
            command: command(
                "config set",
                &format!("client-metrics/{}", subscription.name()),
                &options,
            ),
            confirm: None,
        };
        Ok((preview, (subscription.resource(), changes)))
    }

    async fn apply(&self, call: &Call, (resource, changes): Self::Plan) -> Result<(), Error> {
        Ok(call
            .client()
            .await?
            .alter_configs(&resource, &changes, false)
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
        let missing = || {
            Error::new(
                Code::NotFound,
                "The console has no subscription for this client.",
            )
        };
        let subscription =
            Subscription::of_client(&call.ctx.image(), &self.client_id).ok_or_else(missing)?;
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

/// Removes the console's subscriptions after their end. Never returns.
pub async fn remove_expired_subscriptions(node: Arc<Node>, service: Arc<dyn Service>) {
    loop {
        let (image, now_ms) = (node.image.load_full(), node.clock.now_ms());
        let names = image
            .configs
            .of_kind(ConfigKind::ClientMetrics)
            .map(|(name, _)| name);
        let expired: Vec<Subscription> = names
            .filter_map(Subscription::parse)
            .filter(|one| one.until_ms <= now_ms)
            .collect();
        drop(image);
        for subscription in expired {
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
    subscription.remove(&Client::connect(settings).await?).await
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
