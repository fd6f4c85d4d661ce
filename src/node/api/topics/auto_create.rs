//! Automatic creation of topics: the missing topics of a Metadata request, and the internal topics
//! of streams groups.
//!
//! A *creation* is one background request to the controller, for the missing topics of one Metadata
//! request. `AutoCreations` tracks the creations in flight, so that clients that retry their
//! Metadata requests do not start another creation of the same topic.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use ottla_base::{ErrorCode, topic_name};
use ottla_config::{BrokerConfig, Key, Settings, keys};
use ottla_coordinator_runtime::group_coordinator::internal_topics::InternalTopic;
use ottla_kraft::controller_client::Client;
use ottla_metadata::controller::{CreateTopic, CreateTopicsResult, Problem};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::info;

use crate::Ctx;

/// Maximum number of topics in all creations in flight. The controller accepts no more than this in
/// one request.
const TOPICS_MAX: usize = 10_000;
/// Maximum number of creations in flight. Each holds the client id of its request, which keeps up
/// to 64 KiB of the request frame in memory.
const CREATIONS_MAX: usize = 256;
/// Maximum time that a Metadata response waits for creations. If no controller is available, a
/// creation takes longer than the request timeout of the clients.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The creations in flight. A creation that would exceed a limit is not started; the client repeats
/// its Metadata request anyway.
#[derive(Default)]
pub struct AutoCreations {
    /// Topics that are being created. The topics of one creation share a channel that carries no
    /// messages. `end` drops its senders, which closes the channel and wakes the waiting requests.
    topics: HashMap<String, watch::Sender<()>>,
    /// Number of creations in flight.
    count: usize,
}

impl AutoCreations {
    /// Registers a creation of the topics that are not in flight yet, and returns those; `None` if
    /// there are none or a limit is reached.
    fn begin(&mut self, mut names: Vec<String>) -> Option<Vec<String>> {
        if self.count == CREATIONS_MAX {
            return None;
        }

        names.retain(|name| !self.topics.contains_key(name));
        if names.is_empty() || self.topics.len() + names.len() > TOPICS_MAX {
            return None;
        }

        let channel = watch::Sender::new(());
        let mut registered = Vec::with_capacity(names.len());
        for name in names {
            // The request may repeat a name.
            if let Entry::Vacant(entry) = self.topics.entry(name.clone()) {
                entry.insert(channel.clone());
                registered.push(name);
            }
        }
        registered.shrink_to_fit();
        self.count += 1;

        Some(registered)
    }

    fn end(&mut self, names: &[String]) {
        self.count -= 1;
        for name in names {
            self.topics.remove(name);
        }
    }

    /// Returns a future that resolves when the current creations of these topics have ended, or
    /// after [`WAIT_MAX`].
    pub fn wait(&self, names: &[String]) -> impl Future<Output = ()> + use<> {
        let receivers: Vec<_> = names
            .iter()
            .filter_map(|name| self.topics.get(name))
            .map(watch::Sender::subscribe)
            .collect();
        let deadline = Instant::now() + WAIT_MAX;

        async move {
            for mut receiver in receivers {
                // No message is ever sent, so `changed` returns when `end` closes the channel.
                let _ = timeout_at(deadline, receiver.changed()).await;
            }
        }
    }
}

/// Creates the topics in the background, except those whose creation is already in flight.
pub fn start(ctx: &Ctx, mut names: Vec<String>) {
    // Topics with invalid names cannot be created. The Metadata response reports their error.
    names.retain(|name| topic_name::problem(name).is_none());
    if names.is_empty() {
        return;
    }

    let Some(names) = ctx.node.auto_creations.lock().begin(names) else {
        return;
    };

    let creation = tokio::spawn(create(ctx.clone(), names.clone()));
    let node = ctx.node.clone();
    tokio::spawn(async move {
        // This is a second task so that the topics are also unregistered if the first one panics.
        // Otherwise no later request could create them.
        let _ = creation.await;
        node.auto_creations.lock().end(&names);
    });
}

/// Creates the topics. Internal topics get the same partitions, replicas and settings as when a
/// coordinator creates them, because monitoring tools read them before the first group exists.
///
/// Failures are only logged. As in Apache Kafka, the client gets UNKNOWN_TOPIC_OR_PARTITION and
/// retries, which succeeds once enough brokers and the controller are available.
async fn create(ctx: Ctx, names: Vec<String>) {
    let config = &*ctx.node.config;
    let topics = names
        .into_iter()
        .map(|name| topic_to_create(name, config))
        .collect();

    let results = match create_for_client(&ctx, topics).await {
        Ok(results) => results,
        Err(error) => {
            info!(
                ?error,
                "no controller creates topics for a Metadata request"
            );
            return;
        }
    };

    let mut failures = results
        .into_iter()
        .filter_map(|(topic, result)| Some((topic, result.err()?)))
        .filter(|(_, problem)| problem.code != ErrorCode::TopicAlreadyExists);
    if let Some((topic, problem)) = failures.next() {
        let others = failures.count();
        info!(topic, %problem, others, "failed to create topics for a Metadata request");
    }
}

/// Creates topics with the permissions and the quota of the client.
pub async fn create_for_client(
    ctx: &Ctx,
    topics: Vec<CreateTopic>,
) -> Result<CreateTopicsResult, ErrorCode> {
    let client = Client {
        principal: ctx.connection.principal.clone(),
        address: ctx.connection.peer_addr.ip(),
        id: ctx.client_id.clone(),
    };

    let client_ctx = ctx.clone();
    // The controller calls `permit` with the number of new partitions, which count toward the
    // client's partition mutation quota.
    let permit = move |partitions| {
        client_ctx.try_charge_mutations(partitions).map_err(|_| {
            Problem::new(
                ErrorCode::ThrottlingQuotaExceeded,
                "the client's quota is used up",
            )
        })
    };

    let controller = &ctx.node.controller;
    controller.create_topics(topics, Some(client), permit).await
}

fn topic_to_create(name: String, config: &BrokerConfig) -> CreateTopic {
    if let Some(internal) = InternalTopic::by_name(&name) {
        return internal.create(config);
    }

    // Unless this broker sets the key, send -1 so that the controller's default applies (KIP-1211).
    let explicit_value = |key: Key<i32>| {
        if config.is_set(key.name()) {
            config.get(key)
        } else {
            -1
        }
    };
    let partitions = explicit_value(keys::NUM_PARTITIONS);
    let replication_factor = explicit_value(keys::DEFAULT_REPLICATION_FACTOR);

    CreateTopic {
        name,
        partitions,
        replication_factor: i16::try_from(replication_factor).unwrap_or(i16::MAX),
        ..CreateTopic::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_creation_for_a_limited_time() {
        let mut creations = AutoCreations::default();
        let names = creations
            .begin(vec!["a".to_owned(), "b".to_owned()])
            .unwrap();
        let start = Instant::now();

        creations.wait(&names).await;
        assert_eq!(start.elapsed(), WAIT_MAX);

        let wait = creations.wait(&names);
        creations.end(&names);
        wait.await;
        assert_eq!(start.elapsed(), WAIT_MAX);
    }

    #[test]
    fn creations_are_limited_and_not_repeated_while_in_flight() {
        let mut creations = AutoCreations::default();
        let topic = |number: usize| vec![number.to_string()];
        for number in 0..CREATIONS_MAX {
            assert_eq!(creations.begin(topic(number)), Some(topic(number)));
            assert_eq!(creations.begin(topic(number)), None);
        }

        assert_eq!(creations.begin(topic(CREATIONS_MAX)), None);

        creations.end(&topic(0));
        assert_eq!(
            creations.begin((0..=TOPICS_MAX).flat_map(topic).collect()),
            None
        );
        assert_eq!(
            creations.begin([topic(0), topic(1)].concat()),
            Some(topic(0))
        );
    }
}
