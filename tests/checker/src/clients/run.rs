//! A run: creates the topics, runs the workers until the time is up, then reads every partition to
//! its end.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Args;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, FindCoordinatorRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::history::{History, Isolation, Outcome};

use super::copier::Copier;
use super::link::{Link, is_temporary};
use super::offset_poller;
use super::offsets::WITNESS;
use super::reader::Reader;
use super::reassigner;
use super::routes::To;
use super::shared::{Errors, INPUTS, OUTPUTS, Shared};
use super::writer;

const WRITERS: usize = 2;
const CREATE_TIMEOUT_MS: i32 = 10_000;
const LEADER_NOT_AVAILABLE: i16 = 5;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const INVALID_REPLICATION_FACTOR: i16 = 38;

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
    let ended = work(&shared, options).await;
    let (history, errors) = shared.into_history();
    (history, errors, ended)
}

async fn work(shared: &Shared, options: &Options) -> Result<()> {
    prepare(shared, &options.topic_config).await?;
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
    let mut all = Ok(());
    while let Some(ended) = workers.join_next().await {
        all = all.and(ended.context("a worker")?);
    }
    // Read the partitions even if a worker failed; their contents may explain the failure.
    let mut reader = Reader::new(shared);
    for partition in 0..INPUTS + OUTPUTS {
        for isolation in [Isolation::Uncommitted, Isolation::Committed] {
            reader.drain(partition, isolation).await?;
        }
    }
    all
}

/// Creates the test topics, and the coordinators' internal topics by sending the first
/// FindCoordinator request.
async fn prepare(shared: &Shared, topic_config: &[String]) -> Result<()> {
    let topic = |name, partitions: u32| {
        let topic = CreatableTopic::default()
            .with_name(TopicName(shared.text(name)))
            .with_num_partitions(partitions.cast_signed())
            .with_replication_factor(shared.replicas());
        // Some topics sync records to disk before acknowledging them. This is a different code path
        // in the broker with the same guarantees.
        let flush = (shared.below(2) > 0).then_some(("flush.messages", "1"));
        let settings = topic_config
            .iter()
            .filter_map(|setting| setting.split_once('='));
        let configs = settings.chain(flush).map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string(name.to_owned()))
                .with_value(Some(StrBytes::from_string(value.to_owned())))
        });
        topic.with_configs(configs.collect())
    };
    let mut topics = vec![topic("in", INPUTS), topic("out", OUTPUTS)];
    if shared.is_cluster() {
        topics.push(topic(WITNESS, 1));
    }
    let create = CreateTopicsRequest::default()
        .with_timeout_ms(CREATE_TIMEOUT_MS)
        .with_topics(topics);
    must(shared, 7, &create, |response| {
        let mut errors = response.topics.iter().map(|it| it.error_code);
        // The topics may already exist, because the broker was killed after creating them and
        // before responding.
        match errors.find(|error| ![0, TOPIC_ALREADY_EXISTS].contains(error)) {
            // Too many brokers are fenced at the moment.
            Some(INVALID_REPLICATION_FACTOR) => LEADER_NOT_AVAILABLE,
            error => error.unwrap_or(0),
        }
    })
    .await
    .context("CreateTopics")?;
    for (kind, key) in [(0, shared.group().0), (1, shared.text("copier-0"))] {
        let find = FindCoordinatorRequest::default()
            .with_key_type(kind)
            .with_coordinator_keys(vec![key]);
        must(shared, 4, &find, |response| {
            response.coordinators.first().map_or(-1, |it| it.error_code)
        })
        .await
        .context("FindCoordinator")?;
    }
    Ok(())
}

async fn must<Q: Request + Clone>(
    shared: &Shared,
    version: i16,
    request: &Q,
    error_of: fn(&Q::Response) -> i16,
) -> Result<()> {
    let mut link = Link::new(shared.clone());
    loop {
        let result = link
            .ask(&To::AnyBroker, version, request, true, error_of)
            .await;
        if result.outcome == Outcome::Ok {
            return Ok(());
        }
        if !is_temporary(result.error)
            || (shared.is_over() && Instant::now() >= shared.last_response_by())
        {
            bail!("error {}", result.error);
        }
    }
}
