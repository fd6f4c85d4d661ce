//! Ottla's controller with its thread and its metadata log, as the only voter of a cluster whose
//! brokers are simulated. Requests are submitted in process, so the results include neither the
//! network nor the replication of the log.
//!
//! The image is the controller's view of all metadata. Each phase of the benchmark prints its own
//! measurements.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ottla_base::{SystemClock, Uuid};
use ottla_config::{BrokerConfig, SettingError, Source};
use ottla_kraft::controller_loop::{ControllerHandle, ControllerLoop, Options};
use ottla_kraft::format::{BOOTSTRAP_FILE, FormatOptions, format};
use ottla_kraft::metadata_log::snapshot_file::{self, Head, SnapshotId};
use ottla_kraft::metadata_log::store::log_config;
use ottla_kraft::metadata_publisher::Publisher;
use ottla_metadata::controller::{
    AlterPartition, CreateTopic, Heartbeat, IsrMember, RegisterBroker, ReplicaReport, unlimited,
};
use ottla_metadata::image::FeatureRange;
use ottla_metadata::{Controller, Image, Outcome, Problem, features};
use ottla_storage::LogDirs;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::process::{Processes, Work};

const CLUSTER_ID: &str = "AAECAwQFBgcICQoLDA0ODw";
const CONTROLLER_ID: i32 = 1_000_000;
const PARTITIONS_PER_TOPIC: i32 = 100;
const REPLICATION_FACTOR: i16 = 3;
const TOPICS_PER_REQUEST: usize = 100;

#[derive(Args)]
pub struct SimulationOptions {
    /// Directory for the metadata log.
    #[arg(long)]
    dir: PathBuf,
    #[arg(long, default_value_t = 1000)]
    brokers: i32,
    /// Number of partitions, each with three replicas.
    #[arg(long, default_value_t = 2_000_000)]
    partitions: i32,
    /// Only load the snapshot of an earlier run.
    #[arg(long)]
    load: bool,
}

pub async fn run(options: &SimulationOptions) -> Result<()> {
    if options.load {
        load_snapshot(options).await
    } else {
        simulate(options).await
    }
}

/// Measures the start of a controller from the snapshot that [`simulate`] has written.
async fn load_snapshot(options: &SimulationOptions) -> Result<()> {
    let cluster = measure("load", Cluster::open(&options.dir)).await?;

    let topics = i32::try_from(cluster.image().topics.len())?;
    ensure!(
        topics == options.partitions / PARTITIONS_PER_TOPIC,
        "the snapshot has {topics} topics"
    );

    cluster.controller.stop().await;
    Ok(())
}

/// Creates a cluster, and measures one phase after another.
async fn simulate(options: &SimulationOptions) -> Result<()> {
    let dir = &options.dir;
    format(&FormatOptions {
        cluster_id: CLUSTER_ID.into(),
        node_id: CONTROLLER_ID,
        log_dirs: vec![dir.clone()],
        metadata_log_dir: dir.clone(),
        controller_listener: "CONTROLLER".into(),
        ..FormatOptions::default()
    })?;
    let cluster = Cluster::open(dir).await?;
    let all_brokers = 0..options.brokers;
    cluster.start_brokers(all_brokers.clone()).await?;

    let topics = options.partitions / PARTITIONS_PER_TOPIC;
    measure("create", cluster.create_topics(topics)).await?;
    measure("heartbeats", cluster.send_heartbeats(all_brokers.clone())).await?;
    measure("failover", cluster.activate(all_brokers)).await?;

    // One broker fails and returns. Building the leaders' requests is not the controller's work, so
    // it is not measured.
    measure("fence", cluster.fence(0..1)).await?;
    let expansions = isr_expansions(&cluster.image());
    measure("return", cluster.restore(0..1, expansions)).await?;

    let image = cluster.image();
    ensure!(
        is_balanced(&image),
        "the broker has not returned to all its partitions"
    );

    measure("fence-tenth", cluster.fence(0..options.brokers / 10)).await?;

    cluster.controller.stop().await;
    measure("snapshot", async { write_snapshot(dir, &cluster.image()) }).await
}

/// Returns whether every partition has a full ISR and its preferred leader.
fn is_balanced(image: &Image) -> bool {
    image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
        .all(|state| {
            state.isr.len() == REPLICATION_FACTOR as usize
                && state.leader == state.preferred_leader()
        })
}

/// Runs one phase, and prints its duration and the CPU time and memory of this process.
async fn measure<T>(phase: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let meter = Processes::new(&[std::process::id()]).start_meter()?;
    let result = work.await?;
    meter.end(phase, Work::of(1))?;
    Ok(result)
}

/// Handles a request at a time in milliseconds.
type Operation<R, T> = fn(&mut Controller, &Image, &R, i64) -> Result<Outcome<T>, Problem>;

/// The running controller, with methods that send the requests of the simulated brokers.
struct Cluster {
    controller: ControllerHandle,
    _dirs: LogDirs,
}

impl Cluster {
    async fn open(dir: &Path) -> Result<Self> {
        // The simulation itself fences the brokers and writes the snapshot.
        let overrides = [
            ("node.id", CONTROLLER_ID.to_string()),
            (
                "controller.quorum.voters",
                format!("{CONTROLLER_ID}@localhost:9093"),
            ),
            ("broker.session.timeout.ms", i32::MAX.to_string()),
            (
                "metadata.log.max.record.bytes.between.snapshots",
                i64::MAX.to_string(),
            ),
        ];

        let config = BrokerConfig::load(&Source {
            file: None,
            overrides: &overrides.map(|(key, value)| (key.to_owned(), value)),
            environment: &|_| None,
        })?;

        let dirs = LogDirs::open(&[dir.to_owned()], None)?;
        let (controller_loop, controller) = ControllerLoop::open(Options {
            log: dirs.open_metadata_log(Arc::new(log_config(&config)), 0)?,
            config: Arc::new(config),
            cluster_id: CLUSTER_ID.into(),
            directory_id: dirs.dirs().first().context("no log directory")?.id(),
            endpoints: Vec::new(),
            bootstrap: dir.join(BOOTSTRAP_FILE),
            clock: Arc::new(SystemClock),
            seed: 1,
            controllers: Err(SettingError::new(
                "listeners",
                "the simulation has no network",
            )),
            runtime: Handle::current(),
        })?;
        controller_loop.start(Publisher::default(), Handle::current())?;

        // The response follows the publication of the loaded image.
        controller.write(|_, _, _| Outcome::nothing(())).await?;
        Ok(Self {
            controller,
            _dirs: dirs,
        })
    }

    fn image(&self) -> Arc<Image> {
        self.controller.published().borrow().clone()
    }

    /// Submits all requests at once, and waits until their records are committed.
    async fn submit<R: Send + 'static, T: Send + 'static>(
        &self,
        requests: impl IntoIterator<Item = R>,
        operation: Operation<R, T>,
    ) -> Result<Vec<T>> {
        let mut tasks = JoinSet::new();
        for request in requests {
            let handle = self.controller.clone();
            tasks.spawn(async move {
                handle
                    .try_write(move |controller, image, now_ms| {
                        operation(controller, image, &request, now_ms)
                    })
                    .await
            });
        }

        let results = tasks.join_all().await;
        Ok(results.into_iter().collect::<Result<_, _>>()?)
    }

    /// Registers the brokers, and unfences them with a heartbeat.
    async fn start_brokers(&self, ids: Range<i32>) -> Result<()> {
        let features = features::SUPPORTED.iter().map(|feature| FeatureRange {
            name: feature.name.into(),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
        });
        let requests = ids.clone().map(|broker_id| RegisterBroker {
            broker_id,
            incarnation_id: Uuid::new_v4(),
            features: features.clone().collect(),
            log_dirs: vec![Uuid::from_u64_pair(1, broker_id.unsigned_abs().into())],
            // -1 means that the broker has no record of a clean shutdown.
            previous_broker_epoch: -1,
            ..RegisterBroker::default()
        });

        self.submit(requests, Controller::register_broker).await?;
        self.send_heartbeats(ids).await
    }

    async fn send_heartbeats(&self, ids: Range<i32>) -> Result<()> {
        let image = self.image();
        let requests = image.brokers.range(ids).map(|(id, broker)| Heartbeat {
            broker_id: *id,
            broker_epoch: broker.epoch,
            current_metadata_offset: image.offset,
            report: Some(ReplicaReport::default()),
            ..Heartbeat::default()
        });

        let responses = self.submit(requests, Controller::heartbeat).await?;
        ensure!(
            responses.iter().all(|response| !response.is_fenced),
            "a broker is fenced"
        );
        Ok(())
    }

    async fn create_topics(&self, count: i32) -> Result<()> {
        let topics = Vec::from_iter((0..count).map(|number| CreateTopic {
            name: format!("topic-{number}"),
            partitions: PARTITIONS_PER_TOPIC,
            replication_factor: REPLICATION_FACTOR,
            ..CreateTopic::default()
        }));

        let requests = topics.chunks(TOPICS_PER_REQUEST).map(<[_]>::to_vec);
        let responses = self
            .submit(requests, |controller, image, topics, _| {
                Ok(controller.create_topics(image, topics, false, &mut unlimited))
            })
            .await?;

        for (_, created) in responses.into_iter().flatten() {
            created?;
        }
        Ok(())
    }

    /// Does the work of a newly elected controller: starts the sessions, and processes the first
    /// heartbeat of each broker.
    async fn activate(&self, ids: Range<i32>) -> Result<()> {
        self.controller
            .write(|controller, image, now_ms| {
                controller.activate(image, now_ms);
                Outcome::nothing(())
            })
            .await?;

        self.send_heartbeats(ids).await
    }

    async fn fence(&self, ids: Range<i32>) -> Result<()> {
        let image = self.image();
        let brokers = image.brokers.range(ids).map(|(_, broker)| broker.clone());

        self.submit(brokers, |controller, image, broker, _| {
            controller.fence(image, broker)
        })
        .await?;
        Ok(())
    }

    /// Restarts fenced brokers, adds them to their ISRs, and elects the preferred leaders.
    async fn restore(&self, ids: Range<i32>, expansions: IsrExpansions) -> Result<()> {
        self.start_brokers(ids).await?;

        self.submit(expansions, |controller, image, (leader, changes), _| {
            let epoch = image.brokers.get(leader).map_or(-1, |broker| broker.epoch);
            controller.alter_partition(image, *leader, epoch, changes)
        })
        .await?;

        loop {
            let has_more = self
                .controller
                .write(|controller, image, _| controller.balance_leaders(image))
                .await?;
            if !has_more {
                return Ok(());
            }
        }
    }
}

/// The AlterPartition request of each leader.
type IsrExpansions = BTreeMap<i32, Vec<AlterPartition>>;

/// Returns the requests that add all missing replicas to the ISRs.
fn isr_expansions(image: &Image) -> IsrExpansions {
    let mut requests = IsrExpansions::new();
    let member = |id: &i32| IsrMember {
        broker_id: *id,
        // -1 skips the check of the replica's broker epoch, which changes when that broker
        // restarts.
        broker_epoch: -1,
    };

    for topic in image.topics.iter() {
        for (index, state) in topic.partitions.iter() {
            if state.isr.len() >= state.replicas.len() {
                continue;
            }

            let change = AlterPartition {
                topic_id: topic.id,
                partition_id: *index,
                leader_epoch: state.leader_epoch,
                isr: state.replicas.iter().map(member).collect(),
                leader_recovery: state.leader_recovery,
                partition_epoch: state.partition_epoch,
            };
            requests.entry(state.leader).or_default().push(change);
        }
    }
    requests
}

fn write_snapshot(dir: &Path, image: &Image) -> Result<()> {
    let id = SnapshotId {
        end_offset: image.offset + 1,
        epoch: image.epoch,
    };
    let head = Head {
        epoch: image.epoch,
        quorum: None,
        last_contained_log_timestamp: 0,
        metadata_version: image.features.metadata_version(),
        now_ms: 0,
    };

    let path = dir.join("__cluster_metadata-0").join(id.file_name());
    Ok(snapshot_file::write(&path, &head, image.records())?)
}
