//! Faults that are aimed at the holder of a role, at a [`Moment`] in which its failure matters.
//!
//! Each action waits for a first moment, and impairs the node that has reached it. It then often
//! waits for a moment of the resulting failover, and impairs that node too. A node returns soon
//! after it has lost its role, so little time passes without a change. Like the other faults, these
//! destroy no acknowledged data.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kafka_protocol::messages::ApiKey;
use ottla_base::TopicPartition;
use ottla_base::ids::{CONSUMER_OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use ottla_client::Election;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::impairments::Impairment;
use super::messages::{self, Protocol};
use crate::cluster::{Cluster, any, connect, connect_to, one_in, some, wait_up_to};
use crate::injector::{self, Hit, Moment, Target, Trap};
use crate::observer::{self, World};
use crate::report::now;

const FIRST_MOMENT_WAIT_MAX: Duration = Duration::from_secs(4);
/// Time for an election or a restart, after the session of a failed node has expired.
const TAKEOVER_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A part that nodes play, with the moments at which it is most vulnerable.
struct Role {
    /// Moments of the normal operation.
    first: &'static [Moment],
    /// Moments of the recovery from a failure.
    next: &'static [Moment],
    /// The protocols that the recovery needs.
    protocols: &'static [&'static Protocol],
    impairments: &'static [Impairment],
    /// Returns whether a node still has the role, as far as the cluster is concerned.
    is_held: fn(&World<'_>, i32) -> bool,
}

const BROKER_IMPAIRMENTS: &[Impairment] = &[
    Impairment::Crash,
    Impairment::Crash,
    Impairment::Crash,
    Impairment::Crash,
    Impairment::Stop,
    Impairment::Pause,
    Impairment::Pause,
    Impairment::Isolation,
    Impairment::CutFromNodes,
    Impairment::CutFromNodes,
    Impairment::CutFromControllers,
    Impairment::CutFromBrokers,
];

const QUORUM_LEADER: Role = Role {
    first: &[
        Moment::MetadataAppend,
        Moment::MetadataAppend,
        Moment::MetadataCommit,
        // An idle quorum may append nothing.
        Moment::Response(&[ApiKey::BrokerHeartbeat]),
    ],
    next: &[
        Moment::QuorumElection,
        Moment::QuorumElection,
        Moment::Vote,
        Moment::MetadataCommit,
        Moment::Truncation,
        Moment::Request(&[ApiKey::Vote]),
        Moment::Request(&[ApiKey::BeginQuorumEpoch, ApiKey::FetchSnapshot]),
    ],
    protocols: &[&messages::QUORUM, &messages::QUORUM, &messages::CONTROLLER],
    impairments: &[
        Impairment::Crash,
        Impairment::Crash,
        Impairment::Crash,
        Impairment::Stop,
        Impairment::Pause,
        Impairment::CutFromNodes,
        Impairment::CutFromControllers,
        Impairment::CutFromControllers,
    ],
    is_held: |world, node| injector::quorum_leader(world) == Some(node),
};

const PARTITION_LEADER: Role = Role {
    first: &[
        Moment::Append(None),
        Moment::Append(None),
        Moment::Response(&[ApiKey::Produce]),
    ],
    next: &[
        Moment::FirstAppend,
        Moment::FirstAppend,
        Moment::FirstAppend,
        Moment::Election,
        Moment::Truncation,
    ],
    protocols: &[
        &messages::REPLICATION,
        &messages::CONTROLLER,
        &messages::RECORDS,
    ],
    impairments: BROKER_IMPAIRMENTS,
    is_held: leads_partition,
};

/// The first node fails only so that it has to join the ISR again.
const REJOINING_REPLICA: Role = Role {
    first: &[
        Moment::Request(&[ApiKey::BrokerHeartbeat]),
        Moment::Append(None),
    ],
    next: &[
        Moment::IsrExpansion,
        Moment::IsrExpansion,
        Moment::IsrChange,
        Moment::Registration,
        Moment::Request(&[ApiKey::AlterPartition]),
        Moment::Response(&[ApiKey::AlterPartition]),
    ],
    protocols: &[
        &messages::CONTROLLER,
        &messages::CONTROLLER,
        &messages::REPLICATION,
    ],
    ..PARTITION_LEADER
};

const TRANSACTION_MOMENTS: &[Moment] = &[
    Moment::Append(Some(TRANSACTION_STATE_TOPIC)),
    Moment::Prepare,
    Moment::Marker,
    Moment::Request(&[ApiKey::WriteTxnMarkers]),
    Moment::Response(&[ApiKey::EndTxn]),
    Moment::Response(&[ApiKey::InitProducerId, ApiKey::AddPartitionsToTxn]),
];
const TRANSACTION_COORDINATOR: Role = Role {
    first: TRANSACTION_MOMENTS,
    next: TRANSACTION_MOMENTS,
    protocols: &[&messages::TRANSACTIONS, &messages::REPLICATION],
    ..PARTITION_LEADER
};

const GROUP_MOMENTS: &[Moment] = &[
    Moment::Append(Some(CONSUMER_OFFSETS_TOPIC)),
    Moment::Append(Some(CONSUMER_OFFSETS_TOPIC)),
    Moment::Response(&[ApiKey::OffsetCommit, ApiKey::TxnOffsetCommit]),
    Moment::Response(&[ApiKey::JoinGroup, ApiKey::SyncGroup]),
    Moment::Response(&[ApiKey::ConsumerGroupHeartbeat, ApiKey::ShareGroupHeartbeat]),
];
const GROUP_COORDINATOR: Role = Role {
    first: GROUP_MOMENTS,
    next: GROUP_MOMENTS,
    protocols: &[&messages::GROUPS, &messages::REPLICATION],
    ..PARTITION_LEADER
};

const SHARE_MOMENTS: &[Moment] = &[
    Moment::Append(Some(SHARE_GROUP_STATE_TOPIC)),
    Moment::Request(&[ApiKey::WriteShareGroupState]),
    Moment::Response(&[ApiKey::WriteShareGroupState, ApiKey::ReadShareGroupState]),
    Moment::Response(&[ApiKey::ShareFetch, ApiKey::ShareAcknowledge]),
];
const SHARE_COORDINATOR: Role = Role {
    first: SHARE_MOMENTS,
    next: SHARE_MOMENTS,
    protocols: &[&messages::SHARE_STATE, &messages::REPLICATION],
    ..PARTITION_LEADER
};

fn leads_partition(world: &World<'_>, node: i32) -> bool {
    let mut partitions = world.metadata.image().topics.partitions_on(node);
    partitions.any(|partition| partition.leader == node)
}

pub async fn quorum_leader(cluster: &Cluster) -> Result<()> {
    QUORUM_LEADER.attack(cluster).await
}

pub async fn partition_leader(cluster: &Cluster) -> Result<()> {
    PARTITION_LEADER.attack(cluster).await
}

pub async fn rejoining_replica(cluster: &Cluster) -> Result<()> {
    ensure!(
        cluster.plan.replication_factor > 1,
        "there are no followers"
    );
    REJOINING_REPLICA.attack(cluster).await
}

/// Attacks one of the kinds of coordinators that the clients have used.
pub async fn coordinator(cluster: &Cluster) -> Result<()> {
    let image = observer::inspect(|world| world.metadata.image().clone());
    let roles = [
        (TRANSACTION_STATE_TOPIC, &TRANSACTION_COORDINATOR),
        (CONSUMER_OFFSETS_TOPIC, &GROUP_COORDINATOR),
        (SHARE_GROUP_STATE_TOPIC, &SHARE_COORDINATOR),
    ];

    let used = roles
        .into_iter()
        .filter(|(topic, _)| image.topics.by_name(topic).is_some());
    let (_, role) = any(used)?;
    role.attack(cluster).await
}

impl Role {
    /// Impairs up to four nodes in a row. Meanwhile, the recovery may lose messages too.
    async fn attack(&self, cluster: &Cluster) -> Result<()> {
        let hit = self.await_first_hit().await?;

        let _rules = if one_in(3) {
            Some(any(self.protocols)?.disturb()?)
        } else {
            None
        };
        self.pursue(cluster, hit, any([0, 1, 1, 2, 3])?).await
    }

    async fn await_first_hit(&self) -> Result<Hit> {
        // A frequent moment would always come first, so the rare ones get their own chance.
        for moments in [vec![*any(self.first)?], self.first.to_vec()] {
            let trap = Trap::set(Target {
                moments,
                ..Target::default()
            });
            if let Some(hit) = trap.wait(FIRST_MOMENT_WAIT_MAX / 2).await {
                return Ok(hit);
            }
        }
        bail!("no node has reached one of {:?}", self.first)
    }

    /// Impairs a frozen node, and up to `successors` nodes that take part in the recovery.
    async fn pursue(&self, cluster: &Cluster, hit: Hit, successors: u8) -> Result<()> {
        if successors == 0 {
            return self.impair(cluster, hit).await;
        }

        let trap = Trap::set(Target {
            moments: some(self.next.iter().copied()),
            partition: hit.partition,
        });
        let next = async {
            match trap
                .wait(cluster.plan.session_timeout() + TAKEOVER_MAX)
                .await
            {
                Some(hit) => Box::pin(self.pursue(cluster, hit, successors - 1)).await,
                None => Ok(()),
            }
        };

        let (first, later) = tokio::join!(self.impair(cluster, hit), next);
        first.and(later)
    }

    /// Impairs a frozen node, usually until another one has taken over.
    async fn impair(&self, cluster: &Cluster, hit: Hit) -> Result<()> {
        let nodes = cluster.nodes_where(|node| node.id == hit.node);
        let node = *nodes.first().context("the node was retired")?;
        let impairment = *any(self.impairments)?;
        info!("{} has reached the moment {:?}", node.name, hit.moment);

        // The node cannot run before the next await, at which it is already impaired.
        drop(hit);
        let _impaired = impairment.apply(cluster, node).await;

        // Some nodes return before their failure is noticed.
        if one_in(4) {
            wait_up_to(2).await;
            return Ok(());
        }

        let end = now() + cluster.plan.session_timeout() + TAKEOVER_MAX;
        while now() < end && observer::inspect(|world| (self.is_held)(world, node.id)) {
            sleep(POLL_INTERVAL).await;
        }
        wait_up_to(6).await;
        Ok(())
    }
}

/// Moves all leaderships away from a broker that receives no metadata. Its clients and the other
/// brokers still reach it, so its writes as a leader or a coordinator are fenced or time out.
pub async fn depose_unaware_leader(cluster: &Cluster) -> Result<()> {
    let quorum_leader = observer::inspect(injector::quorum_leader);
    let node = any(cluster.nodes_where(|it| it.is_broker && Some(it.id) != quorum_leader))?;
    let others = cluster.nodes_where(|it| it.is_broker && it.id != node.id);
    ensure!(
        cluster.plan.replication_factor > 1,
        "there are no followers"
    );

    let client = connect_to(&others).await?;
    let topics = client.all_topics().await?;
    let all = topics.iter().flat_map(|topic| topic.named_partitions());
    let led = all.filter(|(_, partition)| partition.leader == Some(node.id));
    let led: Vec<_> = led.map(|(name, _)| name).collect();
    ensure!(!led.is_empty(), "{} leads no partition", node.name);

    // The broker is cut off only after the change of the order, which it may have to forward.
    let mut targets = shuffled_replicas(&led);
    for replicas in targets.values_mut().flatten() {
        replicas.sort_by_key(|id| *id == node.id);
    }
    let allow_replication_factor_change = false;
    client
        .reassign(&targets, allow_replication_factor_change)
        .await?;

    let _cut = Impairment::CutFromControllers.apply(cluster, node).await;
    let duration = Duration::from_secs(any([4, 8, 14])?);
    let election = client.elect_leaders(Election::Preferred, Some(&led));
    let _ = tokio::join!(timeout(duration, election), sleep(duration));
    Ok(())
}

/// Changes the leaders of some partitions several times, by preferred elections after a change of
/// the order of their replicas. No node fails, so the former leaders stay in reach of the clients.
pub async fn swap_leaders(cluster: &Cluster) -> Result<()> {
    ensure!(
        cluster.plan.replication_factor > 1,
        "there are no followers"
    );
    let client = connect().await?;
    let topics = client.all_topics().await?;
    let chosen = some(topics.iter().flat_map(|topic| topic.topic_partitions()));

    for _ in 0..fastrand::u8(1..6) {
        let targets = shuffled_replicas(&chosen);
        let allow_replication_factor_change = false;
        client
            .reassign(&targets, allow_replication_factor_change)
            .await?;
        client
            .elect_leaders(Election::Preferred, Some(&chosen))
            .await?;
        wait_up_to(3).await;
    }
    Ok(())
}

/// Returns the current replicas of partitions in a random order. It omits those that are moving.
fn shuffled_replicas(partitions: &[TopicPartition]) -> BTreeMap<TopicPartition, Option<Vec<i32>>> {
    let image = observer::inspect(|world| world.metadata.image().clone());

    let mut targets = BTreeMap::new();
    for name in partitions {
        if let Some(partition) = image.partition(&name.topic, name.partition)
            && !partition.is_reassigning()
        {
            let mut replicas = partition.replicas.clone();
            fastrand::shuffle(&mut replicas);
            targets.insert(name.clone(), Some(replicas));
        }
    }
    targets
}
