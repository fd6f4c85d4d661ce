//! The registered brokers, the controller quorum and the feature levels.

use std::collections::BTreeMap;

use ottla_api::authorizer::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client_operations::cluster::{self, Feature, QuorumMember};
use ottla_config::Address;
use ottla_metadata::Image;
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use serde::{Deserialize, Serialize};

use super::{is_fenced, on_cluster};
use crate::api::balance::{BrokerDirectives, broker_directives};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, NoInput, Preview, Route, command};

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

async fn list(call: Call, _: NoInput) -> Result<Brokers, Error> {
    call.blocking(brokers).await
}

fn brokers(call: &Call) -> Brokers {
    let image = call.ctx.image();
    let (mut loads, mut partitions, mut moving) = (BTreeMap::<i32, Load>::new(), 0, 0);
    for partition in image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
    {
        partitions += 1;
        moving += usize::from(!partition.adding.is_empty() || !partition.removing.is_empty());
        for (rank, id) in partition.replicas.iter().enumerate() {
            let (is_leader, is_in_sync) = (partition.leader == *id, partition.isr.contains(id));
            let load = loads.entry(*id).or_default();
            load.replicas += 1;
            load.leaders += usize::from(is_leader);
            load.out_of_sync += usize::from(!is_in_sync && !partition.adding.contains(id));
            load.electable +=
                usize::from(rank == 0 && is_in_sync && !is_leader && partition.has_leader());
        }
    }
    let mut directives = call
        .allows_on_cluster(DescribeConfigs)
        .then(|| broker_directives(call));
    let brokers = image.brokers.values().map(|broker| {
        let endpoints = broker.endpoints.iter().map(|endpoint| {
            let (host, port) = (endpoint.host.clone(), endpoint.port);
            format!("{}://{}", endpoint.name, Address { host, port })
        });
        Broker {
            id: broker.id,
            rack: broker.rack.clone(),
            state: match (broker.fenced, broker.in_controlled_shutdown) {
                (true, _) => BrokerState::Fenced,
                (false, true) => BrokerState::Stopping,
                (false, false) => BrokerState::Active,
            },
            endpoints: endpoints.collect(),
            load: loads.remove(&broker.id).unwrap_or_default(),
            directives: (directives.as_mut()).map(|all| all.remove(&broker.id).unwrap_or_default()),
        }
    });
    let allowed = OPERATIONS
        .into_iter()
        .filter(|(operation, _)| call.allows_on_cluster(*operation));
    Brokers {
        brokers: brokers.collect(),
        controller: Some(call.ctx.node.controller.quorum().leader_id).filter(|id| *id >= 0),
        partitions,
        moving,
        operations: allowed.map(|(_, name)| name).collect(),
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
        is_fenced(&call.ctx.image(), id)?;
        cluster::check_unused(&call.client().await?, id).await?;
        if call
            .blocking(move |call| has_replicas(&call.ctx.image(), id))
            .await?
        {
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
    let mut partitions = image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values());
    partitions.any(|partition| partition.replicas.contains(&broker))
}
