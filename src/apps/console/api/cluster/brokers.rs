//! The registered brokers, the controller quorum and the feature levels.
//!
//! A *directive* is a cluster-wide config that instructs the balancer, for example to pause or to
//! move all replicas off a broker.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_api::authorizer::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client_operations::cluster::{self, Feature, QuorumMember};
use ottla_config::Address;
use ottla_metadata::Image;
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_metadata::image::{self, Partition};
use serde::{Deserialize, Serialize};

use super::{on_cluster, require_registered};
use crate::api::balance::{BrokerDirectives, broker_directives};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, NoInput, Preview, Route, command};

/// The operations on the cluster, with their names in [`Brokers::operations`].
const OPERATIONS: [(Operation, &str); 3] = [
    (Alter, "alter"),
    (DescribeConfigs, "describe_configs"),
    (AlterConfigs, "alter_configs"),
];

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::get(
            "cluster",
            "List the brokers with their numbers of replicas and leaders",
            on_cluster(Describe).and(Access::filtered_by(DescribeConfigs, Resource::Cluster)),
            list,
        ),
        Route::get(
            "cluster/quorum",
            "Describe the controller quorum",
            on_cluster(Describe),
            quorum,
        ),
        Route::get(
            "cluster/features",
            "List the feature levels",
            Access::in_process(),
            features,
        ),
    ];
    routes.extend(Route::change::<Unregister>());
    routes
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Brokers {
    brokers: Vec<Broker>,
    /// The active controller, according to this node.
    controller: Option<i32>,
    partitions: usize,
    /// Number of partitions with a reassignment in progress.
    moving: usize,
    operations: Vec<&'static str>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Broker {
    id: i32,
    rack: Option<String>,
    state: BrokerState,
    endpoints: Vec<String>,
    #[serde(flatten)]
    load: Load,
    /// `None` without DescribeConfigs on the cluster.
    directives: Option<BrokerDirectives>,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "RegistrationState")
)]
#[serde(rename_all = "snake_case")]
enum BrokerState {
    Active,
    Stopping,
    Fenced,
}

/// Numbers of a broker's partitions.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Load {
    replicas: usize,
    leaders: usize,
    out_of_sync: usize,
    /// The broker is the preferred leader and in the ISR, but not the leader.
    electable: usize,
}

impl Broker {
    fn new(broker: &image::Broker, load: Load, directives: Option<BrokerDirectives>) -> Self {
        let state = match (broker.fenced, broker.in_controlled_shutdown) {
            (true, _) => BrokerState::Fenced,
            (false, true) => BrokerState::Stopping,
            (false, false) => BrokerState::Active,
        };
        let endpoints = broker.endpoints.iter().map(|endpoint| {
            let address = Address {
                host: endpoint.host.clone(),
                port: endpoint.port,
            };
            format!("{}://{address}", endpoint.name)
        });

        Self {
            id: broker.id,
            rack: broker.rack.clone(),
            state,
            endpoints: endpoints.collect(),
            load,
            directives,
        }
    }
}

async fn list(call: Call, _: NoInput) -> Result<Brokers, Error> {
    call.blocking(brokers).await
}

fn brokers(call: &Call) -> Brokers {
    let image = call.ctx.image();

    let mut loads = BTreeMap::new();
    let mut partitions = 0;
    let mut moving = 0;
    for partition in all_partitions(&image) {
        partitions += 1;
        moving += usize::from(!partition.adding.is_empty() || !partition.removing.is_empty());
        add_load(&mut loads, partition);
    }

    let mut directives_by_node = call
        .allows_on_cluster(DescribeConfigs)
        .then(|| broker_directives(call));
    let mut brokers = Vec::with_capacity(image.brokers.len());
    for broker in image.brokers.values() {
        let load = loads.remove(&broker.id).unwrap_or_default();
        let directives = directives_by_node
            .as_mut()
            .map(|by_node| by_node.remove(&broker.id).unwrap_or_default());
        brokers.push(Broker::new(broker, load, directives));
    }

    // The id is negative while the quorum has no known leader.
    let leader_id = call.ctx.node.controller.quorum().leader_id;
    let operations = OPERATIONS
        .into_iter()
        .filter(|(operation, _)| call.allows_on_cluster(*operation))
        .map(|(_, name)| name)
        .collect();

    Brokers {
        brokers,
        controller: (leader_id >= 0).then_some(leader_id),
        partitions,
        moving,
        operations,
    }
}

/// Returns the partitions of all topics, whether or not the user may describe them.
fn all_partitions(image: &Image) -> impl Iterator<Item = &Partition> {
    image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
        .map(Arc::as_ref)
}

/// Adds a partition to the load of each broker that has one of its replicas.
fn add_load(loads: &mut BTreeMap<i32, Load>, partition: &Partition) {
    for (position, id) in partition.replicas.iter().enumerate() {
        let is_preferred = position == 0;
        let is_leader = partition.leader == *id;
        let is_in_sync = partition.isr.contains(id);
        let is_electable = is_preferred && is_in_sync && !is_leader && partition.has_leader();

        let load = loads.entry(*id).or_default();
        load.replicas += 1;
        load.leaders += usize::from(is_leader);
        // A replica that a reassignment is adding is expected to be outside the ISR while it
        // copies.
        load.out_of_sync += usize::from(!is_in_sync && !partition.adding.contains(id));
        load.electable += usize::from(is_electable);
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Quorum {
    leader_epoch: i32,
    high_watermark: i64,
    members: Vec<QuorumMember>,
}

async fn quorum(call: Call, _: NoInput) -> Result<Quorum, Error> {
    let quorum = call.client().await?.describe_quorum().await?;
    Ok(Quorum {
        leader_epoch: quorum.leader_epoch,
        high_watermark: quorum.high_watermark,
        members: cluster::quorum_members(&quorum),
    })
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Features {
    features: Vec<FeatureRow>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct FeatureRow {
    #[serde(flatten)]
    feature: Feature,
    /// Name of the level, such as `4.3-IV0`. Only `metadata.version` has names.
    level_name: Option<String>,
}

async fn features(call: Call, _: NoInput) -> Result<Features, Error> {
    let features = cluster::features(&call.client().await?).await?;
    let rows = features.into_iter().map(|feature| FeatureRow {
        level_name: (feature.name == METADATA_VERSION)
            .then(|| MetadataVersion(feature.level).to_string()),
        feature,
    });
    Ok(Features {
        features: rows.collect(),
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Unregister {
    broker: i32,
}

impl Change for Unregister {
    const NAME: &'static str = "unregister-broker";
    const SUMMARY: &'static str = "Remove the registration of a stopped broker without replicas";
    type Plan = ();

    fn access() -> Access<Self> {
        on_cluster(Alter)
    }

    fn resource(&self) -> String {
        format!("broker/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let id = self.broker;
        require_registered(&call.ctx.image(), id)?;
        cluster::check_unused(&call.client().await?, id).await?;

        // The check above sees only the topics that the user may describe.
        let has_hidden_replicas = call
            .blocking(move |call| has_replicas(&call.ctx.image(), id))
            .await?;
        if has_hidden_replicas {
            let why =
                format!("Broker {id} still has replicas of topics that you may not describe.");
            return Err(Error::new(Code::InvalidRequest, why));
        }

        let preview = Preview {
            summary: format!("Unregister broker {id}"),
            differences: vec![Difference {
                name: "registration".to_owned(),
                old: Some("fenced".to_owned()),
                new: None,
            }],
            consequences: vec!["If the broker starts again, it registers again.".to_owned()],
            command: command("cluster unregister", &id.to_string(), &[]),
            confirm: Some(id.to_string()),
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        Ok(call.client().await?.unregister_broker(self.broker).await?)
    }
}

fn has_replicas(image: &Image, broker: i32) -> bool {
    all_partitions(image).any(|partition| partition.replicas.contains(&broker))
}
