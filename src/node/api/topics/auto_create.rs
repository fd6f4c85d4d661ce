//! Automatic creation of topics: the missing topics of a Metadata request, and the internal topics of streams groups.

use ottla_base::{ErrorCode, topic_name};
use ottla_config::{BrokerConfig, Key, Settings, keys};
use ottla_coordinator_runtime::group_coordinator::internal_topics::InternalTopic;
use ottla_kraft::controller_client::Client;
use ottla_metadata::controller::{CreateTopic, CreateTopicsResult, Problem};
use ottla_tasks::critical;
use tracing::info;

use crate::Ctx;

/// Maximum number of topics in [`Node::auto_creations`](crate::Node::auto_creations). The controller accepts no more
/// in one request.
const IN_FLIGHT_MAX: usize = 10_000;

/// Creates the topics in the background, except those whose creation is already in flight.
pub fn start(ctx: &Ctx, mut names: Vec<String>) {
    names.retain(|name| topic_name::problem(name).is_none());
    if names.is_empty() {
        return;
    }
    let mut in_flight = ctx.node.auto_creations.lock();
    if in_flight.len() + names.len() > IN_FLIGHT_MAX {
        drop(in_flight);
        info!(
            topics = names.len(),
            "too many topics to create for Metadata requests"
        );
        return;
    }
    names.retain(|name| in_flight.insert(name.clone()));
    drop(in_flight);
    if names.is_empty() {
        return;
    }
    let ctx = ctx.clone();
    tokio::spawn(critical("automatic topic creation", async move {
        create(&ctx, names.clone()).await;
        let mut in_flight = ctx.node.auto_creations.lock();
        for name in &names {
            in_flight.remove(name);
        }
    }));
}

/// Creates the topics. Internal topics get the same partitions, replicas and settings as when a coordinator creates
/// them, because monitoring tools read them before the first group exists.
///
/// Failures are only logged. As in Apache Kafka, the client gets UNKNOWN_TOPIC_OR_PARTITION and retries, which succeeds
/// once enough brokers and the controller are available.
async fn create(ctx: &Ctx, names: Vec<String>) {
    let config = &*ctx.node.config;
    let topics = names.into_iter().map(|name| topic(name, config)).collect();
    match create_for_client(ctx, topics).await {
        Err(error) => info!(?error, "no controller creates topics for a Metadata request"),
        Ok(results) => {
            let failed = results
                .into_iter()
                .filter_map(|(topic, result)| Some((topic, result.err()?)));
            let mut failed = failed.filter(|(_, problem)| problem.code != ErrorCode::TopicAlreadyExists);
            if let Some((topic, problem)) = failed.next() {
                let others = failed.count();
                info!(topic, %problem, others, "failed to create topics for a Metadata request");
            }
        }
    }
}

/// Creates topics with the permissions and the quota of the client.
pub async fn create_for_client(ctx: &Ctx, topics: Vec<CreateTopic>) -> Result<CreateTopicsResult, ErrorCode> {
    let client = Client {
        principal: ctx.connection.principal.clone(),
        address: ctx.connection.peer_addr.ip(),
        id: ctx.client_id.clone(),
    };
    let quota = ctx.clone();
    let permit = move |partitions| {
        let permit = quota.change_partitions(partitions);
        permit.map_err(|_| {
            Problem::new(
                ErrorCode::ThrottlingQuotaExceeded,
                "the client's quota is used up",
            )
        })
    };
    ctx.node
        .controller
        .create_topics(topics, Some(client), permit)
        .await
}

fn topic(name: String, config: &BrokerConfig) -> CreateTopic {
    // Unless this broker sets the key, send -1 so that the controller's default applies (KIP-1211).
    let own = |key: Key<i32>| {
        if config.is_set(key.name()) {
            config.get(key)
        } else {
            -1
        }
    };
    match InternalTopic::by_name(&name) {
        Some(internal) => internal.create(config),
        None => CreateTopic {
            name,
            partitions: own(keys::NUM_PARTITIONS),
            replication_factor: i16::try_from(own(keys::DEFAULT_REPLICATION_FACTOR)).unwrap_or(i16::MAX),
            ..CreateTopic::default()
        },
    }
}
