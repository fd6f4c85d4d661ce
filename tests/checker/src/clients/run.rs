//! A run: creates the topics, runs the workers until the time is up, then reads every partition to
//! its end.
//!
//! The workers are concurrent clients. Writers fill the input topic, and copiers copy it to the
//! output topic in transactions. Readers follow both topics, the offset poller reads the group's
//! offsets, and the reassigner moves replicas. They record their operations in a history, which the
//! caller checks.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Args;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::history::{History, Isolation, Outcome};

use super::copier::Copier;
use super::link::{Link, NONE, Resend, UNKNOWN_SERVER_ERROR, is_temporary};
use super::offset_poller;
use super::offsets::WITNESS;
use super::reader::Reader;
use super::reassigner;
use super::routes::{Destination, FIND_COORDINATOR_VERSION, KEY_TYPE_GROUP, KEY_TYPE_TRANSACTION};
use super::shared::{Errors, INPUTS, OUTPUTS, Shared};
use super::writer;

const WRITERS: usize = 2;
const CREATE_TOPICS_VERSION: i16 = 7;
const CREATE_TIMEOUT_MS: i32 = 10_000;

const LEADER_NOT_AVAILABLE: i16 = ResponseError::LeaderNotAvailable.code();
const TOPIC_ALREADY_EXISTS: i16 = ResponseError::TopicAlreadyExists.code();
const INVALID_REPLICATION_FACTOR: i16 = ResponseError::InvalidReplicationFactor.code();

#[derive(Args)]
pub struct Options {
    /// Address of a node, or of several nodes separated by commas. With several, clients look up
    /// leaders and coordinators.
    #[arg(long)]
    pub bootstrap: String,
    /// Replicas per partition. With more than one, clients look up leaders and coordinators, and
    /// replicas and leaders are moved during the run.
    #[arg(long, default_value_t = 1)]
    pub replicas: i16,
    /// Do not move replicas and leaders, because another tool does.
    #[arg(long)]
    pub no_moves: bool,
    /// Segments are damaged for a while during the run, so consumers retry at damaged batches. The
    /// final reads must succeed.
    #[arg(long)]
    pub temporary_damage: bool,
    /// Use only the transaction protocol from before KIP-890, for a cluster with
    /// `transaction.version` below 2.
    #[arg(long)]
    pub old_transactions: bool,
    /// Time between two requests of a worker.
    #[arg(long, default_value_t = 10)]
    pub pause_ms: u64,
    /// A setting of all topics of the run, as key=value.
    #[arg(long)]
    pub topic_config: Vec<String>,
    /// How long the workers run, not including the final reads.
    #[arg(long)]
    pub seconds: u64,
    /// The workers stop earlier, as soon as this file exists.
    #[arg(long)]
    pub stop_file: Option<PathBuf>,
    /// Seconds after the workers stop in which everything must complete: the last restart, open
    /// transactions and the final reads.
    #[arg(long, default_value_t = 60)]
    pub patience: u64,
    /// Seed for the random choices of the workers. The timing of the broker is not reproducible.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Prefix of the names of topics, groups and transactional ids.
    #[arg(long, default_value = "checker")]
    pub name: String,
}

/// Returns the history and the errors, even if the run failed. Must be called within a `LocalSet`.
pub async fn run(options: &Options) -> (History, Errors, Result<()>) {
    let shared = Shared::new(options);
    let result = run_workers(&shared, options).await;
    let (history, errors) = shared.into_history();
    (history, errors, result)
}

async fn run_workers(shared: &Shared, options: &Options) -> Result<()> {
    create_topics(shared, &options.topic_config).await?;
    create_internal_topics(shared).await?;

    let mut workers = JoinSet::new();
    for _ in 0..WRITERS {
        workers.spawn_local(writer::write(shared.clone()));
    }
    for input in 0..INPUTS {
        workers.spawn_local(Copier::new(shared, input).copy());
    }
    for isolation in [Isolation::Uncommitted, Isolation::Committed] {
        workers.spawn_local(Reader::new(shared).watch(isolation));
    }
    workers.spawn_local(offset_poller::poll(shared.clone()));
    if shared.is_cluster() && !options.no_moves {
        workers.spawn_local(reassigner::reassign(shared.clone()));
    }

    // Wait for all workers, and keep the first error.
    let mut result = Ok(());
    while let Some(joined) = workers.join_next().await {
        let worker_result = joined.context("a worker")?;
        result = result.and(worker_result);
    }

    // Read the partitions even if a worker failed; their contents may explain the failure.
    let mut reader = Reader::new(shared);
    for partition in 0..INPUTS + OUTPUTS {
        for isolation in [Isolation::Uncommitted, Isolation::Committed] {
            reader.drain(partition, isolation).await?;
        }
    }

    result
}

async fn create_topics(shared: &Shared, topic_config: &[String]) -> Result<()> {
    let mut topics = vec![
        creatable_topic(shared, "in", INPUTS, topic_config),
        creatable_topic(shared, "out", OUTPUTS, topic_config),
    ];
    // Clients commit an offset of the witness topic to confirm that a coordinator is still active.
    if shared.is_cluster() {
        topics.push(creatable_topic(shared, WITNESS, 1, topic_config));
    }

    let request = CreateTopicsRequest::default()
        .with_timeout_ms(CREATE_TIMEOUT_MS)
        .with_topics(topics);
    call_until_ok(shared, CREATE_TOPICS_VERSION, &request, create_topics_error)
        .await
        .context("CreateTopics")
}

fn creatable_topic(
    shared: &Shared,
    name: &str,
    partitions: u32,
    topic_config: &[String],
) -> CreatableTopic {
    // Some topics sync records to disk before acknowledging them. This is a different code path
    // in the broker with the same guarantees.
    let flush = (!shared.one_in(2)).then_some(("flush.messages", "1"));
    let configs = topic_config
        .iter()
        .filter_map(|setting| setting.split_once('='))
        .chain(flush)
        .map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string(name.to_owned()))
                .with_value(Some(StrBytes::from_string(value.to_owned())))
        });

    CreatableTopic::default()
        .with_name(TopicName(shared.prefixed(name)))
        .with_num_partitions(partitions.cast_signed())
        .with_replication_factor(shared.replicas())
        .with_configs(configs.collect())
}

fn create_topics_error(response: &CreateTopicsResponse) -> i16 {
    for topic in &response.topics {
        match topic.error_code {
            // The topic may already exist, because the broker was killed after creating it and
            // before responding.
            NONE | TOPIC_ALREADY_EXISTS => {}
            // Too many brokers are fenced at the moment, so report a retriable error.
            INVALID_REPLICATION_FACTOR => return LEADER_NOT_AVAILABLE,
            error => return error,
        }
    }
    NONE
}

/// Creates the coordinators' internal topics by sending the first FindCoordinator requests.
async fn create_internal_topics(shared: &Shared) -> Result<()> {
    let keys = [
        (KEY_TYPE_GROUP, shared.group().0),
        (KEY_TYPE_TRANSACTION, shared.prefixed("copier-0")),
    ];
    for (key_type, key) in keys {
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_coordinator_keys(vec![key]);
        call_until_ok(
            shared,
            FIND_COORDINATOR_VERSION,
            &request,
            find_coordinator_error,
        )
        .await
        .context("FindCoordinator")?;
    }
    Ok(())
}

fn find_coordinator_error(response: &FindCoordinatorResponse) -> i16 {
    response
        .coordinators
        .first()
        .map_or(UNKNOWN_SERVER_ERROR, |coordinator| coordinator.error_code)
}

/// Sends a request to any broker until it succeeds. Fails after a permanent error, or at the final
/// deadline of the run.
async fn call_until_ok<Q: Request + Clone>(
    shared: &Shared,
    version: i16,
    request: &Q,
    error_of: fn(&Q::Response) -> i16,
) -> Result<()> {
    let mut link = Link::new(shared.clone());
    loop {
        let result = link
            .call(
                &Destination::AnyBroker,
                version,
                request,
                Resend::Allowed,
                error_of,
            )
            .await;
        if result.outcome == Outcome::Ok {
            return Ok(());
        }

        let error = result.error.unwrap_or(UNKNOWN_SERVER_ERROR);
        if !is_temporary(error) {
            bail!("error {error}");
        }

        let has_stopped = shared.poll_stop();
        if has_stopped && Instant::now() >= shared.final_deadline() {
            bail!("error {error}");
        }
    }
}
