//! `ottla tier restore`: creates a topic from the segments in the store (decision 35).
//!
//! The progress is in the cluster, so the same command continues after an interruption:
//!
//! 1. The topic is created with [`CLOSED`] and [`COPYING`].
//! 2. The segments are copied and recorded in the metadata topic.
//! 3. [`COPYING`] is removed, and the replicas move to the end of the segments.
//! 4. The open transactions are aborted, and [`CLOSED`] is removed.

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

/// Rejects all records, which would take the offsets of the restored ones.
const CLOSED: (&str, &str) = ("max.message.bytes", "0");
/// Shows the leaders that the list of segments is incomplete.
const COPYING: (&str, &str) = ("remote.log.copy.disable", "true");
/// The store does not have the retention of the source. The default could delete the restored
/// records at once.
const CONFIGS: [(&str, &str); 6] = [
    ("remote.storage.enable", "true"),
    ("cleanup.policy", "delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("local.retention.ms", "-2"),
    ("local.retention.bytes", "-2"),
];
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which an error that a broker reports is no longer one from before the last step.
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

#[derive(Serialize)]
struct Listed {
    topic: String,
    topic_id: String,
    /// Up to the last one that has a segment.
    partitions: i32,
    segments: usize,
    size_bytes: u64,
    last_copy_ms: i64,
    /// The topic is the result of an interrupted restore.
    is_incomplete: bool,
}

#[derive(Serialize)]
struct Row {
    partition: i32,
    segments: usize,
    size_bytes: u64,
    /// The first and the last offset of each range.
    offsets: Vec<(i64, i64)>,
}

impl Restore {
    pub async fn run(self, connection: &Connection, output: Output) -> Result<(), CommandError> {
        let store = self.store.open()?;
        let Some(name) = &self.topic else {
            return print_topics(&self.sources(&store, None).await?, output);
        };
        let new_name = self.new_name.as_ref().unwrap_or(name);
        let (mut client, mut unfinished) = (None, None);
        if !self.dry_run {
            let client = client.insert(Arc::new(connection.connect().await?));
            unfinished = unfinished_restore(client, new_name).await?;
        }
        let sources = self
            .sources(&store, unfinished.as_ref().map(|(target, _)| target.id))
            .await?;
        let [(source, listing)] = sources.try_into().or_else(|several: Vec<_>| {
            print_topics(&several, output)?;
            Err(CommandError::Usage(format!(
                "{store} has several topics named {name}. Select one with --id"
            )))
        })?;
        let mut problems = Vec::from_iter(listing.is_incomplete.then(|| {
            "the source lacks segments, because its own restore was interrupted".to_owned()
        }));
        let plan = store.plan_restore(&source, listing).await.map_err(failed)?;
        problems.extend(
            plan.unusable
                .iter()
                .map(|error| format!("skipped a segment: {error}")),
        );
        print_plan(&plan, output)?;
        let Some(client) = client else {
            problems.extend(gaps(&plan, |partition| plan.offsets(partition)));
            return fail_if_any(&problems);
        };
        let (topic, is_copying) = match unfinished {
            Some(unfinished) => unfinished,
            None => (self.create(&client, new_name, &plan).await?, true),
        };
        eprintln!(
            "{new_name} rejects records until the restore is complete. After an interruption, run \
             this command again."
        );
        let target = StoredTopic {
            name: topic.name.clone(),
            id: topic.id,
        };
        let job = RestoreJob {
            client,
            store,
            source,
            target,
            plan,
            topic,
        };
        let restored = job.run(is_copying, self.concurrency.into()).await;
        problems.extend(
            restored.inspect_err(|_| eprintln!("The restore of {new_name} is incomplete."))?,
        );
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

    /// Returns the selected topics that have segments, except `target`. Fails if there is none.
    async fn sources(
        &self,
        store: &RemoteStore,
        target: Option<Uuid>,
    ) -> Result<Vec<(StoredTopic, Listing)>, CommandError> {
        let mut sources = Vec::new();
        for topic in store.topics().await.map_err(failed)? {
            if self.topic.as_ref().is_none_or(|name| *name == topic.name)
                && self
                    .id
                    .as_ref()
                    .is_none_or(|id| *id == uuid_to_string(topic.id))
                && target != Some(topic.id)
            {
                let listing = store.listing(&topic).await.map_err(failed)?;
                sources.extend((listing.segments() > 0).then_some((topic, listing)));
            }
        }
        match &self.topic {
            _ if !sources.is_empty() => Ok(sources),
            Some(_) => Err(CommandError::Failed(format!(
                "{store} has no such topic. Run the command without a topic for a list"
            ))),
            None => Err(CommandError::Failed(format!(
                "{store} has no topics. Check the bucket and the key prefix"
            ))),
        }
    }

    async fn create(
        &self,
        client: &Client,
        name: &str,
        plan: &RestorePlan,
    ) -> Result<Topic, CommandError> {
        let last = plan.partitions.keys().last();
        let needed = last
            .ok_or_else(|| CommandError::Failed("the topic has no complete segment".to_owned()))?
            .saturating_add(1);
        if self
            .partitions
            .is_some_and(|partitions| partitions < needed)
        {
            return Err(CommandError::Usage(format!(
                "the topic had at least {needed} partitions"
            )));
        }
        if self.partitions.is_none() {
            eprintln!(
                "Assuming that the topic had {}. If it had more, keys move to other partitions: \
                 use --partitions.",
                count(needed as usize, "partition")
            );
        }
        let configs = CONFIGS.into_iter().chain([CLOSED, COPYING]);
        let mut configs: BTreeMap<_, _> = configs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        configs.insert(
            INITIAL_LEADER_EPOCH.to_owned(),
            plan.leader_epoch().to_string(),
        );
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(self.partitions.unwrap_or(needed)),
            replication_factor: self.replication_factor,
            configs,
            ..NewTopic::default()
        };
        client
            .create_topic(&topic, false)
            .await
            .inspect_err(|error| {
                if error.to_string().contains(INITIAL_LEADER_EPOCH) {
                    eprintln!("A restore needs Ottla on all controllers and brokers.");
                }
            })?;
        // Another broker may not have the topic yet.
        wait_for("the topic is created", async || {
            existing(client, name).await
        })
        .await
    }
}

async fn existing(client: &Client, name: &str) -> Result<Option<Topic>, CommandError> {
    match client.topic(name).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        topic => Ok(Some(topic?)),
    }
}

/// Returns the topic of an interrupted restore, and whether it has [`COPYING`]. Fails if another
/// topic has the name.
async fn unfinished_restore(
    client: &Client,
    name: &str,
) -> Result<Option<(Topic, bool)>, CommandError> {
    let Some(topic) = existing(client, name).await? else {
        return Ok(None);
    };
    let configs = client
        .describe_configs(&ConfigResource::new(ResourceKind::Topic, name))
        .await?;
    let has = |(key, value): (&str, &str)| {
        let mut own = configs
            .iter()
            .filter(|entry| entry.source == ConfigSource::Topic);
        own.any(|entry| entry.name == key && entry.value.as_deref() == Some(value))
    };
    if has(CLOSED) && CONFIGS.into_iter().all(has) {
        return Ok(Some((topic, has(COPYING))));
    }
    Err(CommandError::Failed(format!(
        "topic {name} exists already. If a client has created it, stop the clients and delete it. \
         For another copy, choose a name with --as"
    )))
}

fn print_topics(topics: &[(StoredTopic, Listing)], output: Output) -> Result<(), CommandError> {
    let rows = topics.iter().map(|(topic, listing)| Listed {
        topic: topic.name.clone(),
        topic_id: uuid_to_string(topic.id),
        partitions: listing.partitions(),
        segments: listing.segments(),
        size_bytes: listing.size_bytes(),
        last_copy_ms: listing.modified_ms,
        is_incomplete: listing.is_incomplete,
    });
    output.list(&rows.collect::<Vec<_>>(), |table| {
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
    let rows = plan.partitions.iter().map(|(&partition, segments)| Row {
        partition,
        segments: segments.len(),
        size_bytes: segments.iter().map(|segment| segment.size_bytes).sum(),
        offsets: plan
            .offsets(partition)
            .iter()
            .map(|range| (range.start, range.end - 1))
            .collect(),
    });
    output.list(&rows.collect::<Vec<_>>(), |table| {
        table
            .column("PARTITION", |row| row.partition)
            .column("SEGMENTS", |row| row.segments)
            .column("STORED", |row| size(row.size_bytes))
            .column("OFFSETS", |row| {
                join(
                    row.offsets
                        .iter()
                        .map(|(first, last)| format!("{first} to {last}")),
                    ", ",
                )
            })
    })
}

/// Describes the partitions whose `offsets` have a gap.
fn gaps(plan: &RestorePlan, offsets: impl Fn(i32) -> Vec<Range<i64>>) -> Vec<String> {
    let describe = |partition: &i32| match offsets(*partition).as_slice() {
        [.., _, last] => Some(format!(
            "partition {partition} lacks segments before offset {}. Consumers stop at the missing \
             offsets until they seek past them, or until 'ottla topic trim' deletes the earlier \
             records",
            last.start
        )),
        _ => None,
    };
    plan.partitions.keys().filter_map(describe).collect()
}

/// A restore whose target topic exists: steps 2 to 4 of the module documentation.
struct RestoreJob {
    client: Arc<Client>,
    store: RemoteStore,
    source: StoredTopic,
    target: StoredTopic,
    plan: RestorePlan,
    topic: Topic,
}

impl RestoreJob {
    /// Completes the restore. Returns a message for each skipped segment and each gap.
    async fn run(&self, is_copying: bool, concurrency: usize) -> Result<Vec<String>, CommandError> {
        let mut metadata = MetadataReader::load(self.client.clone()).await?;
        // The leaders of the new topic create the metadata topic.
        let is_created = async || {
            metadata.current().await?;
            if metadata.partitions() > 0 {
                return Ok(Some(()));
            }
            self.check_brokers().await.map(|()| None)
        };
        wait_for("__remote_log_metadata is created", is_created).await?;
        let fits = |index: &i32| {
            self.topic
                .partition(*index)
                .is_some_and(|found| found.leader_epoch >= self.plan.leader_epoch())
        };
        if !(self.plan.partitions.keys().all(fits)
            && self.plan.is_source_of(self.topic.id, &metadata.catalog))
        {
            return Err(self.source_mismatch());
        }
        let mut problems = self.copy(&metadata, is_copying, concurrency).await?;
        let catalog = metadata.current().await?;
        let gaps = gaps(&self.plan, |partition| {
            catalog.offsets(self.topic.id, partition)
        });
        self.remove_config(COPYING).await?;
        for index in self.plan.partitions.keys() {
            let partition = TopicPartition::new(&*self.topic.name, *index);
            let end = catalog
                .restored_end(self.topic.id, *index)
                .ok_or_else(|| self.source_mismatch())?;
            self.wait_for_replicas(&partition, end, gaps.is_empty())
                .await?;
            if self.abort_transactions(&partition).await? {
                self.wait_for_replicas(&partition, end, gaps.is_empty())
                    .await?;
            }
        }
        problems.extend(gaps);
        self.remove_config(CLOSED).await.map(|()| problems)
    }

    fn source_mismatch(&self) -> CommandError {
        CommandError::Failed(format!(
            "{} is an interrupted restore of a different source. Delete it, and run the command \
             again",
            self.topic.name
        ))
    }

    /// Copies the segments, newest first, so that the retention of a live source causes no gap.
    /// Returns a message for each segment that was deleted first.
    ///
    /// Without `is_copying`, only replaces missing objects of recorded segments. An earlier attempt
    /// may have written them to the wrong store.
    async fn copy(
        &self,
        metadata: &MetadataReader,
        is_copying: bool,
        concurrency: usize,
    ) -> Result<Vec<String>, CommandError> {
        let target = &self.target;
        self.store
            .set_incomplete(target, true)
            .await
            .map_err(failed)?;
        let listing = self.store.listing(target).await.map_err(failed)?;
        let writer = MetadataWriter::open(self.client.clone()).await?;
        let copy = async |segment: &SourceSegment| {
            let record = |is_finished| {
                segment
                    .metadata_record(target, metadata.partitions(), is_finished, now_ms())
                    .map_err(failed)
            };
            writer.write(record(false)?).await?;
            match self
                .store
                .restore_segment(&self.source, segment, target, now_ms())
                .await
            {
                Ok(()) => writer.write(record(true)?).await.map(|()| None),
                Err(error @ TierError::NotFound { .. }) => {
                    Ok(Some(format!("skipped a segment: {error}")))
                }
                Err(error) => Err(failed(error)),
            }
        };
        let segments = self.plan.partitions.values().flatten().rev();
        let segments: Vec<_> = segments
            .filter(|segment| {
                if segment.is_restored(target.id, &metadata.catalog) {
                    !segment.is_stored(target.id, &listing)
                } else {
                    is_copying
                }
            })
            .collect();
        let (mut remaining, mut reported_at, mut skipped) =
            (segments.len(), Instant::now(), Vec::new());
        let mut copies = stream::iter(segments)
            .map(copy)
            .buffer_unordered(concurrency);
        while let Some(copied) = copies.next().await {
            skipped.extend(copied?);
            remaining -= 1;
            if reported_at.elapsed() > PROGRESS_INTERVAL {
                eprintln!("{} left to copy.", count(remaining, "segment"));
                reported_at = Instant::now();
            }
        }
        self.store
            .set_incomplete(target, false)
            .await
            .map_err(failed)?;
        Ok(skipped)
    }

    /// Waits until all replicas have the same log end offset, at least `end`. A lagging replica
    /// could become the leader and assign the restored offsets again. Brokers report a gap as an
    /// error, so their errors are ignored unless `is_complete`.
    async fn wait_for_replicas(
        &self,
        partition: &TopicPartition,
        end: i64,
        is_complete: bool,
    ) -> Result<(), CommandError> {
        let mut checked_at = Instant::now();
        let has_moved = async || {
            if is_complete && checked_at.elapsed() > BROKER_ERROR_DELAY {
                self.check_brokers().await?;
                checked_at = Instant::now();
            }
            match self.replica_ends(partition).await {
                Ok(ends) => Ok((ends.first() >= Some(&end)
                    && ends.iter().min() == ends.iter().max())
                .then_some(())),
                Err(error) if error.is_denied() => Err(error.into()),
                Err(_) => Ok(None),
            }
        };
        wait_for(
            &format!("the replicas of {partition} have reached offset {end}"),
            has_moved,
        )
        .await
    }

    async fn replica_ends(&self, partition: &TopicPartition) -> Result<Vec<i64>, ClientError> {
        let (topic, mut ends) = (self.client.topic(&self.topic.name).await?, Vec::new());
        for broker in topic
            .partition(partition.partition)
            .iter()
            .flat_map(|found| &found.replicas)
        {
            ends.push(
                self.client
                    .replica_offset(*broker, partition, OffsetSpec::Latest)
                    .await?,
            );
        }
        Ok(ends)
    }

    /// Aborts the transactions whose markers were not in the store. Returns whether there were any.
    async fn abort_transactions(&self, partition: &TopicPartition) -> Result<bool, CommandError> {
        let mut producers = self
            .client
            .retry(|| self.client.producers(partition, None))
            .await?;
        producers.retain(|producer| producer.current_txn_start_offset >= 0);
        for producer in &producers {
            let target = AbortTarget {
                partition: partition.clone(),
                producer_id: producer.producer_id.0,
                producer_epoch: producer.producer_epoch as i16,
                coordinator_epoch: 0,
            };
            self.client
                .retry(|| self.client.abort_transaction(&target))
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
            .find(|found| found.topic == self.topic.name)
            .and_then(|found| found.error);
        fail_if_any(
            error
                .map(|error| {
                    format!(
                        "{error}\nThe brokers must use {}, with the same keys",
                        self.store
                    )
                })
                .as_slice(),
        )
    }

    async fn remove_config(&self, (key, _): (&str, &str)) -> Result<(), CommandError> {
        let resource = ConfigResource::new(ResourceKind::Topic, &self.topic.name);
        Ok(self
            .client
            .alter_configs(&resource, &[(key.to_owned(), None)], false)
            .await?)
    }
}

async fn wait_for<T>(
    what: &str,
    mut poll: impl AsyncFnMut() -> Result<Option<T>, CommandError>,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(found) = poll().await? {
            return Ok(found);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CommandError::Failed(format!(
        "timed out waiting until {what}. See 'ottla tier status'"
    )))
}
