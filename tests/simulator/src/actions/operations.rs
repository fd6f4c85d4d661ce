//! Requests of an operator. They run during faults, so any of them may fail. An operation that
//! must undo its change repeats that request until it succeeds.
//!
//! A stream is a topic with a producer, whose acknowledged records are checked at the end of the
//! run. `cluster.has_loss` is set while another action has destroyed data of a node that is not
//! repaired yet. The cluster then depends on its eligible leader replicas (ELR, KIP-966) to elect a
//! replica with all records, so operations must neither clear nor disable the ELR.
//!
//! `any` chooses one random item, and `some` several. `must` retries a request, and fails the run
//! if it never succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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

use super::procedures::settle;
use crate::checks::{RETRY_INTERVAL, must};
use crate::cluster::{Cluster, any, any_result, connect, one_in, some, wait_up_to};
use crate::guarantees::tolerances::LOSS_NEEDS_ELR;
use crate::load::{Stream, new_topic};
use crate::node::{CLIENT_PORT, path};
use crate::report::now;

/// A request that takes longer may have been abandoned and repeated.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(1);
const STREAMS_MAX: usize = 4;
const ALTER_CONFIGS_VERSION: i16 = 2;
const THROTTLE_BYTES_PER_S: i64 = 2000;
/// The value with which `local.retention.ms` and `local.retention.bytes` follow `retention.ms` and
/// `retention.bytes`.
const RETENTION_OF_TOPIC: &str = "-2";

/// Creates a topic with its own producer and checks.
pub async fn create_topic(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.streams.borrow().len() < STREAMS_MAX,
        "there are enough topics"
    );

    let name = format!("stream{}", fastrand::u32(..));
    let expires = one_in(3);
    let stream = Stream::start(cluster, &name, expires).await;
    cluster.streams.borrow_mut().push(stream);
    Ok(())
}

/// Adds partitions to a topic.
pub async fn grow_topic(cluster: &Cluster) -> Result<()> {
    let topic = any(cluster.streams.borrow().clone())?.name.clone();
    let partitions = NewPartitions {
        topic,
        total: fastrand::i32(2..7),
        ..NewPartitions::default()
    };

    let client = connect().await?;
    let validate_only = false;
    any_result(client.add_partitions(&[partitions], validate_only).await?)
}

/// Deletes a topic while its producer runs, and sometimes creates another one with the same name.
///
/// The records of the new topic are not checked. Requests address topics by name, so a delayed
/// request for the old topic may change the new one.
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
        any_result(client.delete_topics(&[&stream.name]).await?)?;

        if fastrand::bool() {
            let topic = new_topic(cluster, &stream.name);
            let validate_only = false;
            client.create_topic(&topic, validate_only).await?;
            wait_up_to(30).await;
        }
        Ok(())
    };
    let result = replace.await;

    // The producer stops even if a request has failed, because the stream is no longer listed.
    stream.stop();
    result
}

/// Deletes a topic, and possibly creates it again, while a broker is down.
pub async fn replace_topic_during_outage(cluster: &Cluster) -> Result<()> {
    ensure!(!cluster.has_loss.get(), "the outage would disturb a loss");
    ensure!(cluster.streams.borrow().len() > 1, "one topic must remain");
    let node = cluster.victim(|node| node.is_broker && cluster.quorum_survives(node))?;

    let _down = node.stop().await;
    delete_topic(cluster).await
}

/// Deletes the oldest records of a partition with DeleteRecords.
pub async fn trim(cluster: &Cluster) -> Result<()> {
    let stream = any(cluster.streams.borrow().clone())?;
    let (partition, offset) = stream.permit_trim()?;
    info!("trimming {partition} to {offset}");

    let offsets = BTreeMap::from([(partition, offset)]);
    let client = connect().await?;
    any_result(client.delete_records(&offsets).await)?;
    Ok(())
}

async fn some_partitions(client: &Client) -> Result<Vec<TopicPartition>> {
    let topics = client.all_topics().await?;
    let partitions = topics.iter().flat_map(|topic| topic.topic_partitions());
    Ok(some(partitions))
}

/// Moves partitions to random brokers, and sometimes cancels the moves.
pub async fn reassign(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;

    let mut targets = BTreeMap::new();
    for partition in some_partitions(&client).await? {
        let mut brokers: Vec<_> = cluster.brokers().iter().map(|node| node.id).collect();
        fastrand::shuffle(&mut brokers);
        brokers.truncate(cluster.plan.replication_factor);
        targets.insert(partition, Some(brokers));
    }
    info!("reassigning {targets:?}");
    let allow_replication_factor_change = true;
    any_result(
        client
            .reassign(&targets, allow_replication_factor_change)
            .await?,
    )?;

    if one_in(4) {
        wait_up_to(2).await;
        info!("cancelling the reassignments");
        targets.values_mut().for_each(|target| *target = None);
        client
            .reassign(&targets, allow_replication_factor_change)
            .await?;
    }
    Ok(())
}

/// Elects the preferred leaders of all partitions.
pub async fn elect(_: &Cluster) -> Result<()> {
    let client = connect().await?;
    client.elect_leaders(Election::Preferred, None).await?;
    Ok(())
}

/// Enables unclean leader elections for a topic other than the first. The topic may then lose
/// acknowledged records, but its replicas must still agree.
pub async fn enable_unclean_elections(cluster: &Cluster) -> Result<()> {
    // The first stream is skipped, so that this operation leaves a topic whose records are checked.
    let stream = any(cluster.streams.borrow().iter().skip(1).cloned())?;
    stream.may_lose_records.set(true);

    let topic = ConfigResource::new(ResourceKind::Topic, stream.name.as_str());
    set_config(&topic, "unclean.leader.election.enable", "true").await
}

/// Moves some replicas of a broker to one of its log directories.
pub async fn move_between_disks(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    let node = any(cluster.nodes_where(|node| node.log_dirs.len() > 1))?;
    let replica_dirs = client.replica_dirs(&[node.id].into()).await?;
    let replicas = some(replica_dirs.into_keys());
    let target = path(*any(&node.log_dirs)?);
    info!("moving {replicas:?} to {target}");

    let targets = replicas
        .into_iter()
        .map(|replica| (replica, target.clone()))
        .collect();
    any_result(client.move_replicas(&targets).await?)
}

async fn set_config(resource: &ConfigResource, key: &str, value: &str) -> Result<()> {
    info!("setting {key}={value} for {resource:?}");
    let settings = [(key.to_owned(), Some(value.to_owned()))];
    let client = connect().await?;
    let validate_only = false;
    Ok(client
        .alter_configs(resource, &settings, validate_only)
        .await?)
}

async fn set_min_isr(resource: &ConfigResource, min_isr: usize) -> Result<()> {
    set_config(resource, "min.insync.replicas", &min_isr.to_string()).await
}

async fn any_topic() -> Result<ConfigResource> {
    let client = connect().await?;
    let topic = any(client.all_topics().await?)?;
    Ok(ConfigResource::new(ResourceKind::Topic, topic.name))
}

/// Changes a setting that affects the files of any topic, which may be an internal one.
pub async fn change_topic_settings(_: &Cluster) -> Result<()> {
    let (key, values) = any([
        ("segment.ms", ["2000", "600000"]),
        ("index.interval.bytes", ["0", "100000"]),
        ("min.cleanable.dirty.ratio", ["0", "0.9"]),
        ("file.delete.delay.ms", ["0", "30000"]),
        ("flush.ms", ["100", "10000"]),
        ("preallocate", ["true", "false"]),
    ])?;

    let topic = any_topic().await?;
    set_config(&topic, key, any(values)?).await
}

/// Changes `min.insync.replicas`. It usually raises the value of a topic or of the cluster for a
/// while, and otherwise sets the current value on one broker.
pub async fn change_min_isr(cluster: &Cluster) -> Result<()> {
    ensure!(!needs_elr(cluster), "the change clears the ELR");
    let resource_to_raise = permanent_topic_or_cluster().await?;

    let result = if one_in(4) {
        set_min_isr_on_one_broker(cluster).await
    } else {
        raise_min_isr(cluster, resource_to_raise).await
    };
    result.inspect_err(|_| cluster.may_lose_elr.set(true))
}

/// Returns whether an operation that clears or disables the ELR must be omitted.
fn needs_elr(cluster: &Cluster) -> bool {
    LOSS_NEEDS_ELR.excuses(cluster.has_loss.get())
}

/// Chooses the defaults of the cluster, or a topic that no operation deletes.
async fn permanent_topic_or_cluster() -> Result<ConfigResource> {
    if !fastrand::bool() {
        // A broker resource without a name stands for the defaults of the cluster.
        return Ok(ConfigResource::new(ResourceKind::Broker, ""));
    }

    // `delete_topic` may remove a stream at any time, and restoring its setting would then never
    // succeed.
    let topic = any_topic().await?;
    ensure!(
        !topic.name.starts_with("stream"),
        "the topic may be deleted"
    );
    Ok(topic)
}

/// Repeats the value of the plan as a dynamic setting of a broker, so nothing has to be restored.
async fn set_min_isr_on_one_broker(cluster: &Cluster) -> Result<()> {
    let node = any(cluster.brokers())?;
    let broker = ConfigResource::new(ResourceKind::Broker, node.id.to_string());
    set_min_isr(&broker, cluster.plan.min_isr).await
}

/// Raises `min.insync.replicas` to the replication factor for a while.
async fn raise_min_isr(cluster: &Cluster, resource: ConfigResource) -> Result<()> {
    // A request that has failed may still have taken effect, so the value is always restored.
    let started_at = now();
    let raised = set_min_isr(&resource, cluster.plan.replication_factor).await;
    if raised.is_err() || now() - started_at > FIRST_ATTEMPT_MAX {
        let mut late_changes = cluster.late_min_isr_changes.borrow_mut();
        late_changes.push(resource.clone());
    }

    wait_up_to(30).await;
    restore_min_isr(cluster, &resource).await;
    raised
}

async fn restore_min_isr(cluster: &Cluster, resource: &ConfigResource) {
    must("restore min.insync.replicas", async || {
        set_min_isr(resource, cluster.plan.min_isr).await
    })
    .await;
}

/// Restores `min.insync.replicas` again once no abandoned request can raise it. TCP delivers such a
/// request up to minutes after its sender has closed the connection. No fault may be in effect.
pub async fn undo_late_changes(cluster: &Cluster) {
    for resource in cluster.late_min_isr_changes.take() {
        settle().await;
        restore_min_isr(cluster, &resource).await;
    }
}

/// Replaces all dynamic settings of a broker or of the cluster, as tools with the old AlterConfigs
/// API do.
pub async fn overwrite_settings(cluster: &Cluster) -> Result<()> {
    let node = any(cluster.brokers())?;
    let mut resource =
        AlterConfigsResource::default().with_resource_type(ResourceKind::Broker as i8);

    // During a loss, the cluster's `min.insync.replicas` must not be written, because that can
    // clear the ELR.
    let targets_one_broker = fastrand::bool() || needs_elr(cluster);
    if targets_one_broker {
        // The resource lists no settings, so the request removes all of them.
        resource.resource_name = text(node.id.to_string());
    } else {
        // Without a name, the resource stands for the defaults of the cluster.
        let min_isr = AlterableConfig::default()
            .with_name(text("min.insync.replicas"))
            .with_value(Some(text(cluster.plan.min_isr.to_string())));
        resource.configs.push(min_isr);
    }
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);

    let call = async {
        let address = format!("{}:{CLIENT_PORT}", node.name);
        let mut connection = Connection::open(&address, "tool").await?;
        connection.call(ALTER_CONFIGS_VERSION, &request).await
    };
    let response = tokio::time::timeout(5 * RETRY_INTERVAL, call).await;
    if !targets_one_broker && !matches!(response, Ok(Ok(_))) {
        cluster.may_lose_elr.set(true);
    }
    let response = response??;

    // The response has one result, because the request has one resource.
    let error_code = any(response.responses)?.error_code;
    Ok(ottla_client::check(error_code, None)?)
}

/// Upgrades features to their latest levels. If there is nothing to upgrade, it disables ELR.
pub async fn change_features(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    let features = client.features(None).await?;

    let mut levels: BTreeMap<_, _> = features
        .supported
        .into_iter()
        .map(|(name, supported)| (name, *supported.end()))
        .collect();

    // Upgrading `kraft.version` makes a static quorum dynamic for the rest of the run, so it is
    // done less often.
    if levels.contains_key("kraft.version") && !one_in(3) {
        levels.remove("kraft.version");
    }
    levels.retain(|name, level| features.finalized.get(name) != Some(level));

    let change = if levels.is_empty() {
        ensure!(!needs_elr(cluster), "the cluster needs ELR");
        levels.insert("eligible.leader.replicas.version".to_owned(), 0);
        FeatureChange::SafeDowngrade
    } else {
        FeatureChange::Upgrade
    };

    info!("setting {levels:?}");
    let dry_run = false;
    let results = client.update_features(&levels, change, dry_run).await;
    if results.is_err() && levels.get("eligible.leader.replicas.version") == Some(&0) {
        cluster.may_lose_elr.set(true);
    }
    any_result(results?)
}

/// Passes a goal to the built-in balancer.
pub async fn request_goal(goal: Goal) -> Result<()> {
    let client = connect().await?;
    let request = Request {
        // The remaining brokers may have too few racks, so the moved replicas may share one.
        relaxes_racks: matches!(goal, Goal::Drain(_)),
        ..Request::new([goal])
    };

    let observation = Observation::read(&client).await?;
    let preview = request.preview(&observation.cluster).await?;
    preview.check()?;
    Ok(preview.submit(&client).await?)
}

pub async fn balance(_: &Cluster) -> Result<()> {
    let goal = any([Goal::Balance, Goal::BalanceLeaders])?;
    request_goal(goal).await
}

/// Slows down the moves between disks for a while, so that faults can interrupt them.
pub async fn throttle(cluster: &Cluster) -> Result<()> {
    let brokers: BTreeSet<_> = cluster.brokers().iter().map(|node| node.id).collect();
    let moves = async {
        connect()
            .await?
            .throttle_log_dirs(brokers.clone(), THROTTLE_BYTES_PER_S)
            .await?;
        move_between_disks(cluster).await?;
        wait_up_to(70).await;
        Ok(())
    };
    let result = moves.await;

    must("remove the throttles", async || {
        let client = connect().await?;
        Ok(client.clear_broker_throttles(brokers.clone()).await?)
    })
    .await;
    result
}

/// Enables tiered storage for a topic, or stops its copies.
pub async fn toggle_remote_copies(cluster: &Cluster) -> Result<()> {
    let name = any(cluster.streams.borrow().clone())?.name.clone();
    let topic = ConfigResource::new(ResourceKind::Topic, name);

    // If copies are disabled, the local log must keep the records for the retention of the topic.
    let (is_disabled, retention) = any([("true", RETENTION_OF_TOPIC), ("false", "1000")])?;
    let settings = [
        ("remote.storage.enable", "true"),
        ("remote.log.copy.disable", is_disabled),
        ("local.retention.ms", retention),
        ("local.retention.bytes", retention),
    ];
    info!("setting {settings:?} for {}", topic.name);

    let settings = settings.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    let client = connect().await?;
    let validate_only = false;
    Ok(client
        .alter_configs(&topic, &settings, validate_only)
        .await?)
}

/// Scrubs all replicas, and ignores the findings.
pub async fn scrub(_: &Cluster) -> Result<()> {
    let client = connect().await?;
    let all = repairs::Selection::new(&client, &[], &[]).await?;
    repairs::scrub(&client, &all, |_, _| ()).await?;
    Ok(())
}
