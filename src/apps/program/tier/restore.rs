//! `ottla tier restore`: creates a topic from the segments in the *store*, the remote storage of
//! tiered topics (decision 35).
//!
//! The *source* is a topic whose segments are in the store, for example a topic of a lost cluster.
//! The *target* is a new topic, which receives a copy of each segment. The source is never changed.
//!
//! The *plan* lists the segments of the source by partition. The *catalog* lists the segments that
//! `__remote_log_metadata` records, which are those that the brokers know.
//!
//! The command keeps no state of its own. Two settings of the target, [`REJECT_RECORDS`] and
//! [`COPY_IN_PROGRESS`], show how far the restore is, so the same command continues after an
//! interruption:
//!
//! 1. The target is created with both settings.
//! 2. The segments are copied and recorded in `__remote_log_metadata`.
//! 3. [`COPY_IN_PROGRESS`] is removed. The replicas then move their empty logs to the offset after
//!    the last restored segment.
//! 4. The open transactions are aborted, and [`REJECT_RECORDS`] is removed. Clients can now
//!    produce.
//!
//! [`Restore`] selects the source and performs step 1, and [`RestoreJob`] performs the other steps.
//! A segment that cannot be restored does not stop them. It is recorded as a *problem*, a message
//! with which the command fails after it has restored the rest.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::{StreamExt as _, stream};
use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_client::configs::{ConfigResource, ConfigSource, ResourceKind};
use ottla_client::time::now_ms;
use ottla_client::transactions::AbortTarget;
use ottla_client::{Client, ClientError, NewTopic, OffsetSpec, Topic, count, eprintln, join};
use ottla_client_operations::tiering;
use ottla_commands::{CommandError, Connection, Output, fail_if_any, format_timestamp};
use ottla_config::tiered::INITIAL_LEADER_EPOCH;
use ottla_tier::{Listing, RemoteStore, RestorePlan, SourceSegment, StoredTopic, TierError};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::metadata_topic::{MetadataReader, MetadataWriter};
use super::{StoreOptions, failed, size};

/// Setting that makes the target reject all records. A record that a client produced during the
/// restore would get an offset that belongs to a restored record.
const REJECT_RECORDS: (&str, &str) = ("max.message.bytes", "0");
/// Setting that shows the leaders of the target that its list of segments is still incomplete.
const COPY_IN_PROGRESS: (&str, &str) = ("remote.log.copy.disable", "true");
/// Settings of the new topic. Its retention is unlimited, because the store does not record the
/// retention of the source, and the default could delete the restored records at once.
const TARGET_CONFIGS: [(&str, &str); 6] = [
    ("remote.storage.enable", "true"),
    ("cleanup.policy", "delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    // -2 means the same limit as the total retention.
    ("local.retention.ms", "-2"),
    ("local.retention.bytes", "-2"),
];

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time before the first check of the errors that brokers report, and between two checks. An
/// earlier check could find an error from the previous step.
const BROKER_ERROR_DELAY: Duration = Duration::from_secs(10);
/// Time for which the command waits for a step of the brokers.
const BROKER_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct Restore {
    /// Name of the topic in the store. Without it, the command lists the topics that are there.
    topic: Option<String>,
    /// Id of the topic in the store, if several have this name.
    #[arg(long, requires = "topic", allow_hyphen_values = true)]
    id: Option<String>,
    /// Name of the new topic. Default: the same name.
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Number of partitions. Default: up to the last partition that has a segment.
    #[arg(short, long, requires = "topic")]
    partitions: Option<i32>,
    /// Number of replicas. Default: that of the cluster.
    #[arg(short, long, requires = "topic")]
    replication_factor: Option<i16>,
    /// Number of segments that are copied at the same time.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1000))]
    concurrency: u16,
    /// Only show what the store has.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreOptions,
}

/// A topic in the list of the topics in the store.
#[derive(Serialize)]
struct TopicRow {
    topic: String,
    topic_id: String,
    /// Number of partitions, up to the last one that has a segment.
    partitions: i32,
    segments: usize,
    size_bytes: u64,
    last_copy_ms: i64,
    /// The topic is the result of an interrupted restore.
    is_incomplete: bool,
}

/// A partition in the plan of a restore.
#[derive(Serialize)]
struct PartitionRow {
    partition: i32,
    segments: usize,
    size_bytes: u64,
    /// The first and the last offset of each range.
    offsets: Vec<(i64, i64)>,
}

/// The topic that a restore fills.
struct TargetTopic {
    topic: Topic,
    phase: Phase,
}

/// How far the restore of a target has progressed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The target has [`COPY_IN_PROGRESS`], so segments may be added to it.
    Copying,
    /// An earlier attempt has removed [`COPY_IN_PROGRESS`], so the list of segments is final.
    Finishing,
}

/// The result of copying one segment.
enum CopyOutcome {
    Copied,
    /// The source no longer has the segment. The error names the missing object.
    SourceMissing(TierError),
}

impl Restore {
    /// Restores the topic that the arguments name, or lists the topics in the store if they name
    /// none.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<(), CommandError> {
        let store = self.store.open()?;
        let Some(name) = &self.topic else {
            let sources = self.sources(&store, None).await?;
            return print_topics(&sources, output);
        };

        if self.dry_run {
            return self.preview(&store, name, output).await;
        }
        let client = Arc::new(connection.connect().await?);
        self.restore(client, store, name, output).await
    }

    /// Prints the plan of a restore. Fails if the restore would be incomplete.
    async fn preview(
        &self,
        store: &RemoteStore,
        name: &str,
        output: Output,
    ) -> Result<(), CommandError> {
        let (source, listing) = self.only_source(store, name, None, output).await?;
        let (plan, mut problems) = plan_restore(store, &source, listing).await?;
        print_plan(&plan, output)?;

        problems.extend(describe_gaps(&plan, |partition| plan.offsets(partition)));
        fail_if_any(&problems)
    }

    /// Restores the source with this name, or continues an interrupted restore of it.
    async fn restore(
        &self,
        client: Arc<Client>,
        store: RemoteStore,
        name: &str,
        output: Output,
    ) -> Result<(), CommandError> {
        let new_name = self.new_name.as_deref().unwrap_or(name);
        let unfinished = unfinished_restore(&client, new_name).await?;

        // An interrupted restore has already copied segments for its target, which by default has
        // the name of the source. Exclude the target, or the store would seem to have two sources
        // with this name.
        let target_id = unfinished.as_ref().map(|target| target.topic.id);
        let (source, listing) = self.only_source(&store, name, target_id, output).await?;
        let (plan, mut problems) = plan_restore(&store, &source, listing).await?;
        print_plan(&plan, output)?;

        let target = match unfinished {
            Some(target) => target,
            None => self.create(&client, new_name, &plan).await?,
        };
        eprintln!(
            "{new_name} rejects records until the restore is complete. After an interruption, run \
             this command again."
        );

        let job = RestoreJob {
            client,
            store,
            source,
            plan,
            target: target.topic,
            initial_phase: target.phase,
            concurrency: self.concurrency.into(),
        };
        match job.run().await {
            Ok(new_problems) => problems.extend(new_problems),
            Err(error) => {
                eprintln!("The restore of {new_name} is incomplete.");
                return Err(error);
            }
        }

        let extent = if problems.is_empty() {
            ""
        } else {
            "a part of "
        };
        eprintln!(
            "Restored {extent}{new_name}. It keeps all records, also on the disks, until you set \
             retention.ms and local.retention.ms."
        );
        fail_if_any(&problems)
    }

    /// Returns the one selected topic other than the target. If there are several, lists them and
    /// fails.
    async fn only_source(
        &self,
        store: &RemoteStore,
        name: &str,
        target_id: Option<Uuid>,
        output: Output,
    ) -> Result<(StoredTopic, Listing), CommandError> {
        let mut sources = self.sources(store, target_id).await?;
        if sources.len() == 1 {
            return Ok(sources.remove(0));
        }

        print_topics(&sources, output)?;
        Err(CommandError::Usage(format!(
            "{store} has several topics named {name}. Select one with --id"
        )))
    }

    /// Returns the selected topics that have segments, except the target. Fails if there is none.
    async fn sources(
        &self,
        store: &RemoteStore,
        target_id: Option<Uuid>,
    ) -> Result<Vec<(StoredTopic, Listing)>, CommandError> {
        let mut sources = Vec::new();
        for topic in store.topics().await.map_err(failed)? {
            if !self.selects(&topic) || target_id == Some(topic.id) {
                continue;
            }

            let listing = store.listing(&topic).await.map_err(failed)?;
            if listing.segments() > 0 {
                sources.push((topic, listing));
            }
        }

        if !sources.is_empty() {
            return Ok(sources);
        }
        match &self.topic {
            Some(_) => Err(CommandError::Failed(format!(
                "{store} has no such topic. Run the command without a topic for a list"
            ))),
            None => Err(CommandError::Failed(format!(
                "{store} has no topics. Check the bucket and the key prefix"
            ))),
        }
    }

    /// Returns whether `topic` has the name and the id that the arguments give, if any.
    fn selects(&self, topic: &StoredTopic) -> bool {
        let has_name = self.topic.as_ref().is_none_or(|name| *name == topic.name);
        let has_id = self
            .id
            .as_ref()
            .is_none_or(|id| *id == uuid_to_string(topic.id));
        has_name && has_id
    }

    /// Creates the target topic: step 1 of the module documentation.
    async fn create(
        &self,
        client: &Client,
        name: &str,
        plan: &RestorePlan,
    ) -> Result<TargetTopic, CommandError> {
        let partitions = self.partition_count(plan)?;
        let mut configs: BTreeMap<_, _> = TARGET_CONFIGS
            .into_iter()
            .chain([REJECT_RECORDS, COPY_IN_PROGRESS])
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        // Start the target with a leader epoch above those of all restored records. Clients reject
        // a leader whose epoch is below that of a record.
        configs.insert(
            INITIAL_LEADER_EPOCH.to_owned(),
            plan.leader_epoch().to_string(),
        );

        let new_topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: self.replication_factor,
            configs,
            ..NewTopic::default()
        };
        let validate_only = false;
        if let Err(error) = client.create_topic(&new_topic, validate_only).await {
            // Apache Kafka rejects this setting as unknown.
            if error.to_string().contains(INITIAL_LEADER_EPOCH) {
                eprintln!("A restore needs Ottla on all controllers and brokers.");
            }
            return Err(error.into());
        }

        // The broker that answers the Metadata request may not have learned of the topic yet.
        let topic = wait_for("the topic is created", async || {
            find_topic(client, name).await
        })
        .await?;
        Ok(TargetTopic {
            topic,
            phase: Phase::Copying,
        })
    }

    /// Returns the number of partitions of the new topic. The store shows only a lower bound,
    /// because the last partitions may have no segments.
    fn partition_count(&self, plan: &RestorePlan) -> Result<i32, CommandError> {
        let Some(last_partition) = plan.partitions.keys().last() else {
            return Err(CommandError::Failed(
                "the topic has no complete segment".to_owned(),
            ));
        };
        let needed = last_partition.saturating_add(1);

        match self.partitions {
            Some(partitions) if partitions >= needed => Ok(partitions),
            Some(_) => Err(CommandError::Usage(format!(
                "the topic had at least {needed} partitions"
            ))),
            None => {
                eprintln!(
                    "Assuming that the topic had {}. If it had more, keys move to other \
                     partitions: use --partitions.",
                    count(needed as usize, "partition")
                );
                Ok(needed)
            }
        }
    }
}

/// Returns the plan for a source, and a message for each reason why the plan lacks segments.
async fn plan_restore(
    store: &RemoteStore,
    source: &StoredTopic,
    listing: Listing,
) -> Result<(RestorePlan, Vec<String>), CommandError> {
    let mut problems = Vec::new();
    if listing.is_incomplete {
        problems
            .push("the source lacks segments, because its own restore was interrupted".to_owned());
    }

    let plan = store.plan_restore(source, listing).await.map_err(failed)?;
    for error in &plan.unusable {
        problems.push(format!("skipped a segment: {error}"));
    }
    Ok((plan, problems))
}

async fn find_topic(client: &Client, name: &str) -> Result<Option<Topic>, CommandError> {
    match client.topic(name).await {
        Ok(topic) => Ok(Some(topic)),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the topic of an interrupted restore, which is recognized by its settings. Fails if
/// another topic has the name.
async fn unfinished_restore(
    client: &Client,
    name: &str,
) -> Result<Option<TargetTopic>, CommandError> {
    let Some(topic) = find_topic(client, name).await? else {
        return Ok(None);
    };

    let resource = ConfigResource::new(ResourceKind::Topic, name);
    let configs = client.describe_configs(&resource).await?;
    let has_config = |(key, value): (&str, &str)| {
        configs
            .iter()
            .filter(|entry| entry.source == ConfigSource::Topic)
            .any(|entry| entry.name == key && entry.value.as_deref() == Some(value))
    };
    let is_target = has_config(REJECT_RECORDS) && TARGET_CONFIGS.into_iter().all(has_config);
    if !is_target {
        return Err(CommandError::Failed(format!(
            "topic {name} exists already. If a client has created it, stop the clients and delete \
             it. For another copy, choose a name with --as"
        )));
    }

    let phase = if has_config(COPY_IN_PROGRESS) {
        Phase::Copying
    } else {
        Phase::Finishing
    };
    Ok(Some(TargetTopic { topic, phase }))
}

fn print_topics(topics: &[(StoredTopic, Listing)], output: Output) -> Result<(), CommandError> {
    let rows: Vec<_> = topics
        .iter()
        .map(|(topic, listing)| TopicRow {
            topic: topic.name.clone(),
            topic_id: uuid_to_string(topic.id),
            partitions: listing.partitions(),
            segments: listing.segments(),
            size_bytes: listing.size_bytes(),
            last_copy_ms: listing.modified_ms,
            is_incomplete: listing.is_incomplete,
        })
        .collect();

    output.list(&rows, |table| {
        table
            .column("TOPIC", |row| &row.topic)
            .column("ID", |row| &row.topic_id)
            .column("PARTITIONS", |row| row.partitions)
            .column("SEGMENTS", |row| row.segments)
            .column("STORED", |row| size(row.size_bytes))
            .column("LAST COPY", |row| format_timestamp(row.last_copy_ms))
            .column("NOTE", |row| {
                if row.is_incomplete {
                    "interrupted restore"
                } else {
                    ""
                }
            })
    })
}

fn print_plan(plan: &RestorePlan, output: Output) -> Result<(), CommandError> {
    let rows: Vec<_> = plan
        .partitions
        .iter()
        .map(|(&partition, segments)| PartitionRow {
            partition,
            segments: segments.len(),
            size_bytes: segments.iter().map(|segment| segment.size_bytes).sum(),
            offsets: plan
                .offsets(partition)
                .iter()
                .map(|range| (range.start, range.end - 1))
                .collect(),
        })
        .collect();

    output.list(&rows, |table| {
        table
            .column("PARTITION", |row| row.partition)
            .column("SEGMENTS", |row| row.segments)
            .column("STORED", |row| size(row.size_bytes))
            .column("OFFSETS", |row| {
                let ranges = row
                    .offsets
                    .iter()
                    .map(|(first, last)| format!("{first} to {last}"));
                join(ranges, ", ")
            })
    })
}

/// Describes the partitions that have a gap. `offsets` returns the contiguous ranges of offsets
/// that the segments of a partition cover.
fn describe_gaps(plan: &RestorePlan, offsets: impl Fn(i32) -> Vec<Range<i64>>) -> Vec<String> {
    let mut gaps = Vec::new();
    for &partition in plan.partitions.keys() {
        let ranges = offsets(partition);
        if ranges.len() > 1
            && let Some(last) = ranges.last()
        {
            gaps.push(format!(
                "partition {partition} lacks segments before offset {}. Consumers stop at the \
                 missing offsets until they seek past them, or until 'ottla topic trim' deletes \
                 the earlier records",
                last.start
            ));
        }
    }
    gaps
}

/// A restore whose target topic exists: steps 2 to 4 of the module documentation.
struct RestoreJob {
    client: Arc<Client>,
    store: RemoteStore,
    source: StoredTopic,
    plan: RestorePlan,
    target: Topic,
    /// The phase that the target was in when this job began.
    initial_phase: Phase,
    /// Number of segments that are copied at the same time.
    concurrency: usize,
}

impl RestoreJob {
    /// Completes the restore. Returns a message for each skipped segment and each gap.
    async fn run(&self) -> Result<Vec<String>, CommandError> {
        let mut metadata = MetadataReader::load(self.client.clone()).await?;
        self.wait_for_metadata_topic(&mut metadata).await?;
        if !self.target_matches_plan(&metadata) {
            return Err(self.source_mismatch());
        }

        // Step 2: copy the segments, and find the offsets that the target still lacks.
        let mut problems = self.copy_missing_segments(&metadata).await?;
        let catalog = metadata.refresh().await?;
        let gaps = describe_gaps(&self.plan, |partition| {
            catalog.offsets(self.target.id, partition)
        });
        let has_gaps = !gaps.is_empty();
        problems.extend(gaps);

        // Step 3: let the replicas continue after the restored segments.
        self.remove_config(COPY_IN_PROGRESS).await?;

        // Step 4: finish each partition, and then accept records.
        for &index in self.plan.partitions.keys() {
            let partition = TopicPartition::new(&*self.target.name, index);
            // Each partition of the plan must have a restored segment by now. If one has none, the
            // target is assumed to have been filled from another source.
            let Some(end_offset) = catalog.restored_end(self.target.id, index) else {
                return Err(self.source_mismatch());
            };
            self.finish_partition(&partition, end_offset, has_gaps)
                .await?;
        }
        self.remove_config(REJECT_RECORDS).await?;

        Ok(problems)
    }

    /// Waits until the replicas continue after the restored segments, and aborts the open
    /// transactions.
    async fn finish_partition(
        &self,
        partition: &TopicPartition,
        end_offset: i64,
        has_gaps: bool,
    ) -> Result<(), CommandError> {
        self.wait_for_replicas(partition, end_offset, has_gaps)
            .await?;

        // The abort markers must reach all replicas too.
        let has_aborted = self.abort_transactions(partition).await?;
        if has_aborted {
            self.wait_for_replicas(partition, end_offset, has_gaps)
                .await?;
        }
        Ok(())
    }

    /// Waits until the leaders of the new topic have created the metadata topic.
    async fn wait_for_metadata_topic(
        &self,
        metadata: &mut MetadataReader,
    ) -> Result<(), CommandError> {
        let poll = async || {
            metadata.refresh().await?;
            if metadata.partitions() > 0 {
                return Ok(Some(()));
            }

            self.check_brokers().await?;
            Ok(None)
        };
        wait_for("__remote_log_metadata is created", poll).await
    }

    /// Returns whether the partitions, leader epochs and segments of the target fit the plan. They
    /// may not if an interrupted restore had another source.
    fn target_matches_plan(&self, metadata: &MetadataReader) -> bool {
        let required_epoch = self.plan.leader_epoch();
        for &index in self.plan.partitions.keys() {
            let Some(partition) = self.target.partition(index) else {
                return false;
            };
            if partition.leader_epoch < required_epoch {
                return false;
            }
        }

        self.plan.is_source_of(self.target.id, &metadata.catalog)
    }

    fn source_mismatch(&self) -> CommandError {
        CommandError::Failed(format!(
            "{} is an interrupted restore of a different source. Delete it, and run the command \
             again",
            self.target.name
        ))
    }

    /// Returns the name and id under which the store keeps the segments of the target.
    fn target_in_store(&self) -> StoredTopic {
        StoredTopic {
            name: self.target.name.clone(),
            id: self.target.id,
        }
    }

    /// Copies the segments that the target lacks. Returns a message for each segment that was
    /// deleted before its copy.
    async fn copy_missing_segments(
        &self,
        metadata: &MetadataReader,
    ) -> Result<Vec<String>, CommandError> {
        let target = &self.target_in_store();

        // Mark the target in the store until all copies are done. If it ever becomes the source of
        // another restore, the mark shows that it lacks segments.
        self.store
            .set_incomplete(target, true)
            .await
            .map_err(failed)?;

        let listing = self.store.listing(target).await.map_err(failed)?;
        let writer = MetadataWriter::open(self.client.clone()).await?;
        let segments = self.segments_to_copy(metadata, &listing);
        let skipped = self
            .copy_segments(segments, &writer, metadata.partitions())
            .await?;

        self.store
            .set_incomplete(target, false)
            .await
            .map_err(failed)?;
        Ok(skipped)
    }

    /// Returns the segments that the target lacks, the newest first. `listing` has its objects.
    ///
    /// If the source still belongs to a running cluster, its retention deletes the oldest segments
    /// during the restore. In this order, the target then only starts at a later offset, instead of
    /// having a gap in the middle.
    fn segments_to_copy(
        &self,
        metadata: &MetadataReader,
        listing: &Listing,
    ) -> Vec<&SourceSegment> {
        let may_add_segments = self.initial_phase == Phase::Copying;

        let mut segments = Vec::new();
        for segment in self.plan.partitions.values().flatten().rev() {
            let is_in_catalog = segment.is_restored(self.target.id, &metadata.catalog);
            let is_new = !is_in_catalog && may_add_segments;
            // An earlier attempt may have written the objects to the wrong store. They are copied
            // again in either phase, because that adds no segment to the catalog.
            let lacks_objects = is_in_catalog && !segment.is_stored(self.target.id, listing);

            if is_new || lacks_objects {
                segments.push(segment);
            }
        }
        segments
    }

    /// Copies several segments at a time, and reports the progress. Returns a message for each
    /// segment that the source no longer has.
    async fn copy_segments(
        &self,
        segments: Vec<&SourceSegment>,
        writer: &MetadataWriter,
        metadata_partitions: usize,
    ) -> Result<Vec<String>, CommandError> {
        let mut remaining = segments.len();
        let mut reported_at = Instant::now();
        let mut skipped = Vec::new();

        let mut copies = stream::iter(segments)
            .map(|segment| self.copy_segment(segment, writer, metadata_partitions))
            .buffer_unordered(self.concurrency);
        while let Some(outcome) = copies.next().await {
            if let CopyOutcome::SourceMissing(error) = outcome? {
                skipped.push(format!("skipped a segment: {error}"));
            }

            remaining -= 1;
            if reported_at.elapsed() > PROGRESS_INTERVAL {
                eprintln!("{} left to copy.", count(remaining, "segment"));
                reported_at = Instant::now();
            }
        }

        Ok(skipped)
    }

    /// Copies a segment, and records the start and the end of the copy in the metadata topic, as a
    /// broker does.
    async fn copy_segment(
        &self,
        segment: &SourceSegment,
        writer: &MetadataWriter,
        metadata_partitions: usize,
    ) -> Result<CopyOutcome, CommandError> {
        let target = self.target_in_store();

        let is_finished = false;
        let (partition, copy_started) = segment
            .metadata_record(&target, metadata_partitions, is_finished, now_ms())
            .map_err(failed)?;
        writer.write(partition, copy_started).await?;

        let result = self
            .store
            .restore_segment(&self.source, segment, &target, now_ms())
            .await;
        match result {
            Ok(()) => {}
            Err(error @ TierError::NotFound { .. }) => {
                return Ok(CopyOutcome::SourceMissing(error));
            }
            Err(error) => return Err(failed(error)),
        }

        let is_finished = true;
        let (partition, copy_finished) = segment
            .metadata_record(&target, metadata_partitions, is_finished, now_ms())
            .map_err(failed)?;
        writer.write(partition, copy_finished).await?;

        Ok(CopyOutcome::Copied)
    }

    /// Waits until all replicas have the same log end offset, at least `end`.
    ///
    /// Waiting for the leader is not enough. If a follower whose log still ends at offset 0 became
    /// the leader, it would give new records the offsets of the restored ones.
    ///
    /// The wait fails early if the brokers report an error for the topic. That check is skipped if
    /// the restore `has_gaps`, because the brokers report a gap as an error too.
    async fn wait_for_replicas(
        &self,
        partition: &TopicPartition,
        end: i64,
        has_gaps: bool,
    ) -> Result<(), CommandError> {
        let mut checked_at = Instant::now();
        let poll = async || {
            if !has_gaps && checked_at.elapsed() > BROKER_ERROR_DELAY {
                self.check_brokers().await?;
                checked_at = Instant::now();
            }

            let end_offsets = match self.replica_end_offsets(partition).await {
                Ok(end_offsets) => end_offsets,
                Err(error) if error.is_denied() => return Err(error.into()),
                // The next poll tries again.
                Err(_) => return Ok(None),
            };

            // The offsets may exceed `end`, because abort markers follow the restored records.
            let has_reached_end = end_offsets.first().is_some_and(|offset| *offset >= end);
            let are_equal = end_offsets.iter().min() == end_offsets.iter().max();
            Ok((has_reached_end && are_equal).then_some(()))
        };

        let goal = format!("the replicas of {partition} have reached offset {end}");
        wait_for(&goal, poll).await
    }

    /// Returns the log end offset of each replica of the partition.
    async fn replica_end_offsets(
        &self,
        partition: &TopicPartition,
    ) -> Result<Vec<i64>, ClientError> {
        let topic = self.client.topic(&self.target.name).await?;
        let Some(state) = topic.partition(partition.partition) else {
            return Ok(Vec::new());
        };

        let mut end_offsets = Vec::new();
        for &broker in &state.replicas {
            let offset = self
                .client
                .replica_offset(broker, partition, OffsetSpec::Latest)
                .await?;
            end_offsets.push(offset);
        }
        Ok(end_offsets)
    }

    /// Aborts the transactions whose markers were not in the store. Returns whether there were any.
    async fn abort_transactions(&self, partition: &TopicPartition) -> Result<bool, CommandError> {
        let mut producers = self
            .client
            .retry(|| self.client.producers(partition, None))
            .await?;
        // The start offset is -1 for a producer without an open transaction.
        producers.retain(|producer| producer.current_txn_start_offset >= 0);

        for producer in &producers {
            let transaction = AbortTarget {
                partition: partition.clone(),
                producer_id: producer.producer_id.0,
                producer_epoch: producer.producer_epoch as i16,
                // No coordinator of this cluster knows the transaction. 0 is the lowest valid
                // epoch.
                coordinator_epoch: 0,
            };
            self.client
                .retry(|| self.client.abort_transaction(&transaction))
                .await?;

            eprintln!(
                "Aborted the transaction at offset {} of {partition}, because the store does not \
                 have its outcome.",
                producer.current_txn_start_offset
            );
        }

        Ok(!producers.is_empty())
    }

    /// Fails if a leader of the topic cannot use the store or the metadata topic.
    async fn check_brokers(&self) -> Result<(), CommandError> {
        let topics = tiering::status(&self.client).await?.topics;
        let error = topics
            .into_iter()
            .find(|status| status.topic == self.target.name)
            .and_then(|status| status.error);

        match error {
            Some(error) => fail_if_any(&[format!(
                "{error}\nThe brokers must use {}, with the same keys",
                self.store
            )]),
            None => Ok(()),
        }
    }

    async fn remove_config(&self, (key, _): (&str, &str)) -> Result<(), CommandError> {
        let resource = ConfigResource::new(ResourceKind::Topic, &self.target.name);
        let removal = [(key.to_owned(), None)];
        let validate_only = false;
        self.client
            .alter_configs(&resource, &removal, validate_only)
            .await?;
        Ok(())
    }
}

/// Calls `poll` until it returns a value, for at most [`BROKER_TIMEOUT`]. `goal` completes the
/// message "timed out waiting until ...".
async fn wait_for<T>(
    goal: &str,
    mut poll: impl AsyncFnMut() -> Result<Option<T>, CommandError>,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        sleep(POLL_INTERVAL).await;
    }

    Err(CommandError::Failed(format!(
        "timed out waiting until {goal}. See 'ottla tier status'"
    )))
}
