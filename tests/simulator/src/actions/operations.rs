//! Requests of an operator.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use kafka_protocol::messages::AlterConfigsRequest;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_base::TopicPartition;
use ottla_checker::connection::Connection;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::features::FeatureChange;
use ottla_client::{Client, Election, NewPartitions, text};
use ottla_client_operations::balancer::{Goal, Observation, Request};
use ottla_client_operations::repairs;
use tracing::info;

use crate::checks::{RETRY_INTERVAL, must};
use crate::cluster::{Cluster, any, connect, one_in, some, wait_up_to};
use crate::load::Stream;
use crate::node::{CLIENT_PORT, path};

const STREAMS_MAX: usize = 4;

pub async fn create_topic(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.streams.borrow().len() < STREAMS_MAX,
        "there are enough topics"
    );
    let stream = Stream::start(cluster, &format!("stream{}", fastrand::u32(..)), one_in(3)).await;
    cluster.streams.borrow_mut().push(stream);
    Ok(())
}

pub async fn grow_topic(cluster: &Cluster) -> Result<()> {
    let topic = any(cluster.streams.borrow().clone())?.name.clone();
    let partitions = NewPartitions {
        topic,
        total: fastrand::i32(2..7),
        ..NewPartitions::default()
    };
    Ok(any(connect()
        .await?
        .add_partitions(&[partitions], false)
        .await?)?
    .1?)
}

/// Sometimes creates another topic with the same name. It has no checks, because delayed requests
/// address topics by name.
pub async fn delete_topic(cluster: &Cluster) -> Result<()> {
    let stream = any(cluster.streams.borrow().clone())?;
    cluster
        .streams
        .borrow_mut()
        .retain(|other| other.name != stream.name);
    stream.may_lose_records.set(true);
    let replace = async {
        let client = connect().await?;
        info!("deleting {}", stream.name);
        any(client.delete_topics(&[&stream.name]).await?)?.1?;
        if fastrand::bool() {
            client
                .create_topic(&crate::load::new_topic(cluster, &stream.name), false)
                .await?;
            wait_up_to(30).await;
        }
        Ok(())
    };
    let result = replace.await;
    stream.stop();
    result
}

pub async fn trim(cluster: &Cluster) -> Result<()> {
    let stream = any(cluster.streams.borrow().clone())?;
    let (partition, offset) = stream.permit_trim()?;
    info!("trimming {partition} to {offset}");
    any(connect()
        .await?
        .delete_records(&[(partition, offset)].into())
        .await)?
    .1?;
    Ok(())
}

async fn some_partitions(client: &Client) -> Result<Vec<TopicPartition>> {
    Ok(some(
        client
            .all_topics()
            .await?
            .iter()
            .flat_map(|topic| topic.topic_partitions()),
    ))
}

/// Moves partitions to random brokers, and sometimes cancels the moves.
pub async fn reassign(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    let target = |partition| {
        let mut brokers: Vec<_> = cluster.brokers().iter().map(|node| node.id).collect();
        fastrand::shuffle(&mut brokers);
        brokers.truncate(cluster.plan.replication_factor);
        (partition, Some(brokers))
    };
    let mut targets: BTreeMap<_, _> = some_partitions(&client)
        .await?
        .into_iter()
        .map(target)
        .collect();
    info!("reassigning {targets:?}");
    any(client.reassign(&targets, true).await?)?.1?;
    if one_in(4) {
        wait_up_to(2).await;
        info!("cancelling the reassignments");
        targets.values_mut().for_each(|target| *target = None);
        client.reassign(&targets, true).await?;
    }
    Ok(())
}

pub async fn elect(_: &Cluster) -> Result<()> {
    connect()
        .await?
        .elect_leaders(Election::Preferred, None)
        .await?;
    Ok(())
}

/// The topic may then lose acknowledged records, but its replicas must still agree.
pub async fn enable_unclean_elections(cluster: &Cluster) -> Result<()> {
    let stream = any(cluster.streams.borrow().iter().skip(1).cloned())?;
    stream.may_lose_records.set(true);
    set(
        &ConfigResource::new(ResourceKind::Topic, stream.name.as_str()),
        "unclean.leader.election.enable",
        "true",
    )
    .await
}

pub async fn move_between_disks(cluster: &Cluster) -> Result<()> {
    let (client, node) = (
        connect().await?,
        any(cluster.nodes_where(|node| node.log_dirs.len() > 1))?,
    );
    let replicas = some(client.replica_dirs(&[node.id].into()).await?.into_keys());
    let target = path(*any(&node.log_dirs)?);
    info!("moving {replicas:?} to {target}");
    let targets = replicas
        .into_iter()
        .map(|replica| (replica, target.clone()))
        .collect();
    Ok(any(client.move_replicas(&targets).await?)?.1?)
}

async fn set(resource: &ConfigResource, key: &str, value: &str) -> Result<()> {
    info!("setting {key}={value} for {resource:?}");
    Ok(connect()
        .await?
        .alter_configs(resource, &[(key.to_owned(), Some(value.to_owned()))], false)
        .await?)
}

async fn any_topic() -> Result<ConfigResource> {
    Ok(ConfigResource::new(
        ResourceKind::Topic,
        any(connect().await?.all_topics().await?)?.name,
    ))
}

pub async fn change_topic_settings(_: &Cluster) -> Result<()> {
    let (key, values) = any([
        ("segment.ms", ["2000", "600000"]),
        ("index.interval.bytes", ["0", "100000"]),
        ("min.cleanable.dirty.ratio", ["0", "0.9"]),
        ("file.delete.delay.ms", ["0", "30000"]),
        ("flush.ms", ["100", "10000"]),
        ("preallocate", ["true", "false"]),
    ])?;
    set(&any_topic().await?, key, any(values)?).await
}

/// Raises `min.insync.replicas` of a topic or of the cluster for a while, or pins that of a broker.
pub async fn change_min_isr(cluster: &Cluster) -> Result<()> {
    ensure!(!cluster.has_loss.get(), "the change clears the ELR");
    let resource = if fastrand::bool() {
        any_topic().await?
    } else {
        ConfigResource::new(ResourceKind::Broker, "")
    };
    ensure!(
        !resource.name.starts_with("stream"),
        "the topic may be deleted"
    );
    if one_in(4) {
        let broker =
            ConfigResource::new(ResourceKind::Broker, any(cluster.brokers())?.id.to_string());
        return set(
            &broker,
            "min.insync.replicas",
            &cluster.plan.min_isr.to_string(),
        )
        .await;
    }
    let raised = set(
        &resource,
        "min.insync.replicas",
        &cluster.plan.replication_factor.to_string(),
    )
    .await;
    wait_up_to(30).await;
    must("restore min.insync.replicas", async || {
        set(
            &resource,
            "min.insync.replicas",
            &cluster.plan.min_isr.to_string(),
        )
        .await
    })
    .await;
    raised
}

/// Replaces all dynamic settings of a broker or of the cluster, as tools with the old AlterConfigs
/// API do.
pub async fn overwrite_settings(cluster: &Cluster) -> Result<()> {
    let node = any(cluster.brokers())?;
    let mut resource =
        AlterConfigsResource::default().with_resource_type(ResourceKind::Broker as i8);
    if fastrand::bool() || cluster.has_loss.get() {
        resource.resource_name = text(node.id.to_string());
    } else {
        let min_isr = AlterableConfig::default().with_name(text("min.insync.replicas"));
        resource
            .configs
            .push(min_isr.with_value(Some(text(cluster.plan.min_isr.to_string()))));
    }
    let call = async {
        let mut connection =
            Connection::open(&format!("{}:{CLIENT_PORT}", node.name), "tool").await?;
        connection
            .call(
                2,
                &AlterConfigsRequest::default().with_resources(vec![resource]),
            )
            .await
    };
    let response = tokio::time::timeout(5 * RETRY_INTERVAL, call).await??;
    Ok(ottla_client::check(
        any(response.responses)?.error_code,
        None,
    )?)
}

/// Upgrades features to their latest levels, or disables ELR.
pub async fn change_features(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    let features = client.features(None).await?;
    let mut levels: BTreeMap<_, _> = features
        .supported
        .into_iter()
        .map(|(name, levels)| (name, *levels.end()))
        .collect();
    levels.retain(|name, level| {
        (name != "kraft.version" || one_in(3)) && features.finalized.get(name) != Some(level)
    });
    let mut change = FeatureChange::Upgrade;
    if levels.is_empty() {
        ensure!(!cluster.has_loss.get(), "the cluster needs ELR");
        levels.insert("eligible.leader.replicas.version".to_owned(), 0);
        change = FeatureChange::SafeDowngrade;
    }
    info!("setting {levels:?}");
    Ok(any(client.update_features(&levels, change, false).await?)?.1?)
}

/// Passes a goal to the built-in balancer.
pub async fn request_goal(goal: Goal) -> Result<()> {
    let client = connect().await?;
    let request = Request {
        relaxes_racks: matches!(goal, Goal::Drain(_)),
        ..Request::new([goal])
    };
    let preview = request
        .preview(&Observation::read(&client).await?.cluster)
        .await?;
    preview.check()?;
    Ok(preview.submit(&client).await?)
}

pub async fn balance(_: &Cluster) -> Result<()> {
    request_goal(any([Goal::Balance, Goal::BalanceLeaders])?).await
}

/// Slows down the moves between disks for a while, so that faults can interrupt them.
pub async fn throttle(cluster: &Cluster) -> Result<()> {
    let brokers: BTreeSet<_> = cluster.brokers().iter().map(|node| node.id).collect();
    let moves = async {
        connect()
            .await?
            .throttle_log_dirs(brokers.clone(), 2000)
            .await?;
        move_between_disks(cluster).await?;
        wait_up_to(70).await;
        Ok(())
    };
    let result = moves.await;
    must("remove the throttles", async || {
        Ok(connect()
            .await?
            .clear_broker_throttles(brokers.clone())
            .await?)
    })
    .await;
    result
}

/// Enables tiered storage for a topic, or stops its copies.
pub async fn toggle_remote_copies(cluster: &Cluster) -> Result<()> {
    let topic = ConfigResource::new(
        ResourceKind::Topic,
        any(cluster.streams.borrow().clone())?.name.as_str(),
    );
    let (is_disabled, retention) = any([("true", "-2"), ("false", "1000")])?;
    let settings = [
        ("remote.storage.enable", "true"),
        ("remote.log.copy.disable", is_disabled),
        ("local.retention.ms", retention),
        ("local.retention.bytes", retention),
    ];
    info!("setting {settings:?} for {}", topic.name);
    let settings = settings.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    Ok(connect()
        .await?
        .alter_configs(&topic, &settings, false)
        .await?)
}

pub async fn scrub(_: &Cluster) -> Result<()> {
    let client = connect().await?;
    repairs::scrub(
        &client,
        &repairs::Selection::new(&client, &[], &[]).await?,
        |_, _| (),
    )
    .await?;
    Ok(())
}
