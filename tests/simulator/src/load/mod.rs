//! The clients of a run, each with the checks of what it has written or read.
//!
//! The history checker shares no code with the node. The other clients use `ottla-client`, and so
//! test it as well.
//!
//! The history checker records all requests and responses of its clients, and its judge then looks
//! for contradictions. A stream is a topic with an idempotent producer, a table is a compacted
//! topic, and the groups consume a stream. A finding is a failed check, and ends the run.

pub mod admin;
mod expiring;
mod groups;
pub mod members;
mod membership;
mod producers;
pub mod quorum_probes;
mod reader;
mod replicas;
pub mod share;
mod stream;
pub mod streams;
mod table;

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use ottla_base::ErrorCode;
use ottla_base::ids::{CONSUMER_OFFSETS_TOPIC, METADATA_TOPIC, TRANSACTION_STATE_TOPIC};
use ottla_checker::clients::{self, Options};
use ottla_checker::history::{Action, History, Outcome};
use ottla_checker::judge::{Finding, Rule, judge};
use ottla_client::NewTopic;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

pub use self::producers::TOPIC as LEDGER_TOPIC;
pub use self::producers::pipeline::write_burst;
pub use self::replicas::{ACKS_ALL, Probe};
pub use self::stream::Stream;
use crate::checks::{RECOVERY_MAX, must};
use crate::cluster::{Cluster, bootstrap_servers, connect, feature_level, one_in};
use crate::guarantees::tolerances::FENCED_PRODUCER_ENDS_EMPTY_TRANSACTION;
use crate::node::{mount, path};
use crate::plan::Workload;
use crate::report::fail;

/// The history checker stops when this file exists.
const STOP_FILE: &str = "/sim/clients/stop";

/// The clients that check their own results. The streams are in [`Cluster::streams`], because
/// operations add and remove them.
pub struct Load {
    clients: JoinSet<()>,
}

impl Load {
    /// Starts the workloads of the plan, the reader and at least one stream.
    pub async fn start(cluster: &'static Cluster) -> Result<Self> {
        let mut load = Self {
            clients: JoinSet::new(),
        };
        let plan = &cluster.plan;
        let directory = path(mount("clients"));
        let has_transactions_v2 = feature_level("transaction.version").await? >= 2;

        if plan.runs(Workload::HistoryChecker) {
            load.spawn(check_history(cluster, has_transactions_v2, directory));
        }
        if plan.runs(Workload::Administrator) {
            load.spawn(admin::run(cluster));
        }
        if plan.runs(Workload::QuorumProbes) {
            load.spawn(quorum_probes::run(cluster));
        }
        if plan.runs(Workload::ReplicaProbes) {
            load.spawn(replicas::run(cluster));
        }
        if plan.runs(Workload::GroupMembers) {
            load.spawn(members::run(cluster));
        }
        if plan.runs(Workload::Table) {
            load.spawn(table::run(cluster, "table", table::Mode::Idempotent));
        }
        if plan.runs(Workload::TransactionalTable) {
            let mode = table::Mode::Transactional {
                has_v2: has_transactions_v2,
            };
            load.spawn(table::run(cluster, "table-txn", mode));
        }
        if plan.runs(Workload::Ledger) {
            load.spawn(producers::run(cluster));
        }
        if plan.runs(Workload::GroupConsumers) {
            let has_consumer_groups = feature_level("group.version").await? > 0;
            let has_share_groups = feature_level("share.version").await? > 0;
            load.spawn(groups::run(cluster, has_consumer_groups, has_share_groups));
        }
        if plan.runs(Workload::ShareGroup) {
            load.spawn(share::run(cluster));
        }
        if plan.runs(Workload::StreamsGroup) {
            load.spawn(streams::run(cluster));
        }

        for name in expiring::topics(plan) {
            load.spawn(expiring::run(cluster, name));
        }
        load.spawn(reader::run(cluster));

        let stream_count = plan.seed.choose("streams", &[1, 2]);
        for name in &["stream", "stream2"][..stream_count] {
            let expires = false;
            let stream = Stream::start(cluster, name, expires).await;
            cluster.streams.borrow_mut().push(stream);
        }

        // The clients write some records before the first round.
        sleep(Duration::from_secs(5)).await;
        Ok(load)
    }

    /// Runs a client in the background. Its error is a finding.
    fn spawn(&mut self, client: impl Future<Output = Result<()>> + 'static) {
        self.clients
            .spawn_local(async { client.await.unwrap_or_else(|finding| fail(finding)) });
    }

    /// Stops the clients, and waits for their checks.
    pub async fn finish(self, cluster: &Cluster) -> Result<()> {
        cluster.has_load.set(false);
        std::fs::write(STOP_FILE, "")?;

        for stream in cluster.streams.take() {
            stream.check().await?;
        }
        self.clients.join_all().await;
        Ok(())
    }
}

/// Starts another stream if operations have deleted all streams that must keep their records.
pub async fn ensure_stream(cluster: &'static Cluster) {
    let streams = &cluster.streams;
    if streams.borrow().iter().any(|it| !it.may_lose_records.get()) {
        return;
    }

    let name = format!("stream{}", fastrand::u32(..));
    let expires = false;
    let stream = Stream::start(cluster, &name, expires).await;

    // No operation enables unclean elections for the first stream.
    streams.borrow_mut().insert(0, stream);
}

/// Runs the history checker until the load ends. After a finding, its history is in `directory`.
async fn check_history(
    cluster: &Cluster,
    has_transactions_v2: bool,
    directory: String,
) -> Result<()> {
    let plan = &cluster.plan;
    let options = Options {
        bootstrap: bootstrap_servers(),
        replicas: plan.replication_factor as i16,
        // The actions of the simulator already move replicas and leaders, and damage segments.
        no_moves: true,
        temporary_damage: true,
        old_transactions: !has_transactions_v2,
        pause_ms: 2 * plan.pause.as_millis() as u64,
        topic_config: new_topic(cluster, "checker")
            .configs
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
        // The stop file ends the checker, so this limit is never reached.
        seconds: u32::MAX.into(),
        stop_file: Some(STOP_FILE.into()),
        patience: RECOVERY_MAX.as_secs(),
        seed: plan.seed.0,
        name: "checker".to_owned(),
    };
    // The error of the run is reported after the findings, which may explain it.
    let (history, _, run_result) = clients::run(&options).await;

    let mut findings = judge(&history);
    if !has_transactions_v2 {
        for _ in findings.extract_if(.., |finding| ends_empty_transaction(&history, finding)) {
            FENCED_PRODUCER_ENDS_EMPTY_TRANSACTION.count();
        }
    }

    if let Some(first) = findings.first() {
        std::fs::write(format!("{directory}/history.txt"), history.to_string())?;
        bail!("the judge has {} findings, such as {first}", findings.len());
    }
    run_result.context("the history checker failed")
}

/// Returns whether a finding reports that a fenced producer has ended a transaction in which none
/// of its writes has succeeded.
fn ends_empty_transaction(history: &History, finding: &Finding) -> bool {
    let has_write = history.operations.iter().any(|operation| {
        let txn = match &operation.action {
            Action::Send(send) => send.txn,
            Action::CommitOffset { txn, .. } => Some(*txn),
            _ => None,
        };
        let is_reported = |txn| finding.text.contains(&format!("ended transaction {txn} "));
        operation.outcome == Outcome::Ok && txn.is_some_and(is_reported)
    });
    finding.rule == Rule::Zombie && finding.text.contains("ended transaction") && !has_write
}

/// Returns whether the name of a topic or of a partition belongs to a log whose old records are
/// replaced.
pub fn is_compacted(name: &str) -> bool {
    let prefixes = [
        "table",
        CONSUMER_OFFSETS_TOPIC,
        TRANSACTION_STATE_TOPIC,
        METADATA_TOPIC,
    ];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns a topic with random settings, none of which deletes the latest record of a key.
pub fn new_topic(cluster: &Cluster, name: &str) -> NewTopic {
    let mut configs = Vec::new();
    if let Some(bytes) = fastrand::choice(["4000", "4000", "20000", "1000000"]) {
        configs.push(("internal.segment.bytes", bytes));
    }

    if is_compacted(name) {
        configs.push(("cleanup.policy", "compact"));
        configs.extend(table::settings());
    } else if cluster.plan.is_tiered && !one_in(4) {
        configs.push(("remote.storage.enable", "true"));
        configs.extend(fastrand::choice([
            ("local.retention.ms", "1000"),
            ("local.retention.bytes", "5000"),
        ]));
    }
    info!("topic {name}: {configs:?}");

    NewTopic {
        name: name.to_owned(),
        partitions: Some(fastrand::i32(1..=2)),
        configs: configs
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        ..NewTopic::default()
    }
}

/// Creates a topic. It may already exist, because an attempt that has failed can take effect.
pub async fn create(topic: &NewTopic) {
    must("create a topic", async || {
        let validate_only = false;
        match connect().await?.create_topic(topic, validate_only).await {
            Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => Ok(()),
            result => Ok(result?),
        }
    })
    .await;
}

/// Runs one session of a client after the other, as long as `continues` holds. Sessions may fail.
async fn run_sessions(
    name: &str,
    continues: impl Fn() -> bool,
    mut session: impl AsyncFnMut() -> Result<()>,
) {
    while continues() {
        if let Err(error) = Box::pin(session()).await {
            tracing::debug!("client of {name} failed: {error:#}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Returns a value that starts with `number`, padded with a random number of spaces.
fn encode(number: u64) -> Vec<u8> {
    let width = fastrand::usize(..200);
    format!("{number:<width$}").into_bytes()
}

/// Returns the number in a value from [`encode`].
fn decode(value: Option<&bytes::Bytes>) -> Option<u64> {
    str::from_utf8(value?).ok()?.trim_end().parse().ok()
}
