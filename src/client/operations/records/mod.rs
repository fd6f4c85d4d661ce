//! Reads records: a range in the order of arrival ([`RangeReader`]), a [`Search`] in pages, or a
//! live [`Tail`].

mod dead_letter;
mod filter;
mod keys;
mod last;
mod scan;
mod search;
mod tail;
mod watch;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::TopicPartition;
use ottla_client::time::now_ms;
use ottla_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerSettings, Isolation, Position,
    Subscription, Topic,
};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::OperationError;
pub use dead_letter::Origin;
pub use filter::{HeaderFilter, RecordFilter, RecordMatcher, Undecodable, Verdict};
pub use keys::{BinaryForm, Partitioner};
pub use last::last;
pub use scan::{BatchSummary, FoundRecord, Missing, ScanOptions, partitions_of_key};
pub use search::{
    Coverage, Cursor, Order, PartitionCoverage, Search, SearchEvent, SearchOffsets, SearchRequest,
};
pub use tail::{Tail, TailEvent, TailStatus};
pub use watch::{METADATA_INTERVAL, watch_outages};

/// Start or end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    At(Position),
    /// This number of records before the end of each partition.
    BeforeEnd(i64),
}

/// Offsets between which partitions are read.
#[derive(Clone, Debug)]
pub struct RecordRange {
    pub starts: BTreeMap<TopicPartition, i64>,
    /// Offsets after the last records. Empty if the range has no end, or ends in the future.
    pub stops: BTreeMap<TopicPartition, i64>,
    /// Time at which reading stops, if the range ends in the future.
    deadline: Option<Instant>,
}

impl RecordRange {
    /// Finds the offsets of the bounds. Fails if the range starts after its end.
    pub async fn new(
        client: &Client,
        partitions: &[TopicPartition],
        from: Bound,
        until: Option<Bound>,
        isolation: Isolation,
    ) -> Result<Self, OperationError> {
        let starts = offsets(client, partitions, from, isolation).await?;
        let (stops, deadline) = match until {
            Some(Bound::At(Position::Time(at_ms))) if at_ms > now_ms() => {
                let wait = Duration::from_millis((at_ms - now_ms()).unsigned_abs());
                (BTreeMap::new(), Some(Instant::now() + wait))
            }
            Some(until) => (offsets(client, partitions, until, isolation).await?, None),
            None => (BTreeMap::new(), None),
        };

        let range = Self {
            starts,
            stops,
            deadline,
        };
        if range.is_reversed(from, until) {
            return Err(OperationError::Invalid(
                "the range of records starts after its end".to_owned(),
            ));
        }
        Ok(range)
    }

    /// Returns whether the range, which was resolved from these bounds, starts after its end.
    fn is_reversed(&self, from: Bound, until: Option<Bound>) -> bool {
        match (from, until) {
            (Bound::At(Position::Offset(start)), Some(Bound::At(Position::Offset(stop))))
            | (Bound::At(Position::Time(start)), Some(Bound::At(Position::Time(stop)))) => {
                start > stop
            }
            // With bounds of different kinds, the order can differ between partitions. The range
            // is reversed only if it is empty in all of them and reversed in at least one.
            _ => {
                let is_empty_everywhere = self
                    .starts
                    .values()
                    .zip(self.stops.values())
                    .all(|(start, stop)| start >= stop);
                !self.stops.is_empty() && is_empty_everywhere && self.starts != self.stops
            }
        }
    }
}

/// Reads the records of a range.
pub struct RangeReader {
    consumer: Consumer,
    /// Receives the partitions that are added to the subscription.
    added: mpsc::Receiver<TopicPartition>,
    deadline: Option<Instant>,
}

impl RangeReader {
    /// Creates a reader. If the range has no stop offsets, the reader also reads partitions that
    /// are later added to the subscription `growing`, from their start.
    pub fn new(
        client: Arc<Client>,
        settings: ConsumerSettings,
        range: &RecordRange,
        growing: Option<Subscription>,
    ) -> Self {
        let (sender, added) = mpsc::channel(1);
        if let Some(subscription) = growing
            && range.stops.is_empty()
        {
            let assigned = range.starts.keys().cloned().collect();
            let watcher =
                watch::find_new_partitions(client.clone(), subscription, assigned, sender);
            tokio::spawn(watcher);
        }

        let mut consumer = Consumer::new(client, settings);
        for (partition, start) in &range.starts {
            let stop = range.stops.get(partition).copied();
            consumer.assign(partition.clone(), Position::Offset(*start), stop);
        }

        Self {
            consumer,
            added,
            deadline: range.deadline,
        }
    }

    /// Returns a receiver that holds a partition whose leader does not respond. See
    /// [`watch_outages`].
    pub fn outage(&self) -> tokio::sync::watch::Receiver<Option<TopicPartition>> {
        self.consumer.outage()
    }

    /// Returns the next record if it has already been fetched.
    pub fn next_ready(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        if let Ok(partition) = self.added.try_recv() {
            self.consumer.assign(partition, Position::Earliest, None);
        }
        self.consumer.next_ready()
    }

    /// Returns the next record, or `None` at the end of the range. This method is cancel safe.
    pub async fn next(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        let deadline = self.deadline;
        loop {
            // `select!` needs a future even for a disabled branch.
            let range_end = sleep_until(deadline.unwrap_or_else(Instant::now));
            tokio::select! {
                biased;
                () = range_end, if deadline.is_some() => return Ok(None),
                Some(partition) = self.added.recv() => {
                    self.consumer.assign(partition, Position::Earliest, None);
                }
                record = self.consumer.next() => return record,
            }
        }
    }

    /// Returns the next record that the matcher accepts, or `None` at the end of the range.
    pub async fn find<M: RecordMatcher>(
        &mut self,
        matcher: &mut M,
    ) -> Result<Option<ConsumedRecord>, M::Error> {
        while let Some(record) = self.next().await.map_err(OperationError::from)? {
            if matcher.check(&record).await?.is_match {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

/// An offset before the start or after the end of all selected partitions.
#[derive(Debug, Serialize)]
pub struct OutOfRange {
    pub offset: i64,
    /// Name of the partition if only one is selected.
    pub partition: Option<String>,
    pub start: i64,
    pub end: i64,
}

impl OutOfRange {
    /// Returns `None` if `offset` is between the lowest start offset and the highest end offset of
    /// the partitions.
    pub async fn check(
        client: &Client,
        partitions: &[TopicPartition],
        offset: i64,
    ) -> Result<Option<Self>, ClientError> {
        let isolation = Isolation::ReadUncommitted;
        let starts = find_position(client, partitions, Position::Earliest, isolation).await?;
        let ends = find_position(client, partitions, Position::Latest, isolation).await?;

        let Some(start) = starts.into_values().min() else {
            return Ok(None);
        };
        let Some(end) = ends.into_values().max() else {
            return Ok(None);
        };
        if (start..=end).contains(&offset) {
            return Ok(None);
        }

        let partition = match partitions {
            [partition] => Some(partition.to_string()),
            _ => None,
        };
        Ok(Some(Self {
            offset,
            partition,
            start,
            end,
        }))
    }
}

impl fmt::Display for OutOfRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            offset, start, end, ..
        } = self;
        let owner = self.partition.as_deref().unwrap_or("the partitions");
        write!(
            f,
            "offset {offset} is out of range: the offsets of {owner} start at {start} and end at \
             {end}"
        )
    }
}

/// Returns the partitions of the topics that have one of the indexes. An empty list selects all.
pub fn select_partitions(
    topics: &[Topic],
    indexes: &[i32],
) -> Result<Vec<TopicPartition>, OperationError> {
    let mut partitions: Vec<TopicPartition> =
        topics.iter().flat_map(Topic::topic_partitions).collect();
    partitions.retain(|name| indexes.is_empty() || indexes.contains(&name.partition));

    for &index in indexes {
        if !partitions.iter().any(|name| name.partition == index) {
            let message = format!("there is no partition {index}");
            return Err(OperationError::Invalid(message));
        }
    }
    Ok(partitions)
}

/// Resolves a bound to an offset in each partition, clamped to the partition's start and end
/// offsets.
pub async fn offsets(
    client: &Client,
    partitions: &[TopicPartition],
    bound: Bound,
    isolation: Isolation,
) -> Result<BTreeMap<TopicPartition, i64>, OperationError> {
    match bound {
        Bound::At(Position::Offset(offset)) => {
            offsets_from_ends(client, partitions, isolation, move |end| offset.min(end)).await
        }
        Bound::BeforeEnd(count) => {
            offsets_from_ends(client, partitions, isolation, move |end| {
                end.saturating_sub(count)
            })
            .await
        }
        Bound::At(position) => Ok(find_position(client, partitions, position, isolation).await?),
    }
}

/// Derives an offset from the end offset of each partition, and raises it to the start offset if it
/// is lower.
async fn offsets_from_ends(
    client: &Client,
    partitions: &[TopicPartition],
    isolation: Isolation,
    from_end: impl Fn(i64) -> i64,
) -> Result<BTreeMap<TopicPartition, i64>, OperationError> {
    let start_offsets = find_position(client, partitions, Position::Earliest, isolation).await?;
    let mut offsets = find_position(client, partitions, Position::Latest, isolation).await?;

    for (partition, offset) in &mut offsets {
        let start_offset = start_offsets.get(partition).copied().unwrap_or(0);
        *offset = from_end(*offset).max(start_offset);
    }
    Ok(offsets)
}

/// Resolves the same position to an offset in each partition.
async fn find_position(
    client: &Client,
    partitions: &[TopicPartition],
    position: Position,
    isolation: Isolation,
) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
    let targets = partitions
        .iter()
        .map(|partition| (partition.clone(), position))
        .collect();
    client.find_positions(&targets, isolation).await
}
