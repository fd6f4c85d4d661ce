//! One page of a search, as a stream of chunks.
//!
//! Each chunk has matches together with the cursor that follows them. A browser that cancels the
//! stream and continues with the cursor of its last chunk therefore gets each record exactly once.
//!
//! A *cursor* holds the position of the search in each partition. The *coverage* tells how much of
//! each partition has been searched. A *scan* is a task that reads and decodes records on one of a
//! few threads that all users share. The *budget* is the console's memory limit. An *omission*
//! tells the user which part of a response is missing and why, so that one failure does not fail
//! the whole request.

use std::slice;
use std::sync::Arc;

use ottla_base::{TopicPartition, Uuid};
use ottla_client::{Client, Position};
use ottla_client_operations::lookup::find_topic;
use ottla_client_operations::records::{
    Bound, Coverage, Cursor, FoundRecord, Order, RecordMatcher, Search, SearchEvent, SearchRequest,
    partitions_of_key, select_partitions,
};
use ottla_client_serdes::Encoding;
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;

use super::matcher::{Encodings, Matcher};
use super::view::{Extent, RecordView};
use super::{omissions, scan_options, start_reading, unavailable};
use crate::error::{Error, sentence};
use crate::json::Long;
use crate::router::{Call, Encode, ItemStream, Items, Omission};

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 1000;
/// Size of the records at which a chunk is sent early.
const CHUNK_BYTES: usize = 256 << 10;
/// The queue to the browser is short, so that the scan pauses soon after the browser stops reading.
const QUEUED_CHUNKS_MAX: usize = 1;

/// Streams one page of matches as the rows of a table.
pub async fn search(call: Call, query: Query) -> Result<Items<Chunk<RecordView>>, Error> {
    start_reading(&call).await?;
    let started = query.start(&call, LIMIT_MAX).await?;
    Ok(started.stream(call, Rows))
}

/// A selection of records. A live tail ignores the range, the order, the limit and the cursor.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Query {
    pub topic: String,
    /// Text or an expression.
    #[serde(default)]
    pub filter: String,
    /// Empty for all.
    #[serde(default)]
    partitions: Vec<i32>,
    /// Selects the partitions to which the default partitioners write this key, instead of
    /// `partitions`.
    partitions_of_key: Option<String>,
    from: Option<Point>,
    until: Option<Point>,
    #[serde(default)]
    order: Order,
    limit: Option<usize>,
    /// The id of the topic, a dot, and a [`Cursor`].
    cursor: Option<String>,
    #[serde(default)]
    pub includes_uncommitted: bool,
    key_encoding: Option<Encoding>,
    value_encoding: Option<Encoding>,
}

#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Point {
    Offset(Long),
    TimeMs(Long),
    AgeMs(Long),
}

/// Converts a point to a bound of the search. Times are never negative, because ListOffsets uses
/// negative times for special offsets. An age is therefore also limited to the time since 1970.
fn bound(point: Option<Point>, default: Position) -> Bound {
    Bound::At(match point {
        None => default,
        Some(Point::Offset(Long(offset))) => Position::Offset(offset),
        Some(Point::TimeMs(Long(time_ms))) => Position::Time(time_ms.max(0)),
        Some(Point::AgeMs(Long(age_ms))) => {
            Position::Age(age_ms.clamp(0, ottla_client::time::now_ms()))
        }
    })
}

impl Query {
    /// Compiles the filter.
    pub async fn matcher(&self, call: &Call) -> Result<Matcher, Error> {
        let scan_call = call.clone();
        let filter = self.filter.clone();
        let encodings = Encodings::new(
            &call.state,
            &self.topic,
            self.key_encoding,
            self.value_encoding,
        );

        // Compiling regular expressions can take milliseconds.
        call.scan(async move { Matcher::new(&scan_call, &filter, encodings) })
            .await
    }

    pub fn is_whole_topic(&self) -> bool {
        self.partitions.is_empty() && self.partitions_of_key.is_none()
    }

    /// Returns the partitions that the query selects.
    pub async fn partitions(&self, client: &Client) -> Result<Vec<TopicPartition>, Error> {
        let topic = find_topic(client, &self.topic).await?;
        if let Some(key) = &self.partitions_of_key {
            return Ok(partitions_of_key(&topic, key.as_bytes()));
        }

        let partitions = select_partitions(slice::from_ref(&topic), &self.partitions)?;
        Ok(partitions)
    }

    /// Parses the cursor. Fails if the topic was deleted and created again, because the offsets
    /// then belong to other records.
    fn cursor(&self, topic_id: Uuid) -> Result<Option<Cursor>, Error> {
        let Some(text) = &self.cursor else {
            return Ok(None);
        };
        let Some(cursor) = text.strip_prefix(&format!("{topic_id}.")) else {
            let why = "The cursor belongs to another topic, or to a deleted one with this name. \
                       Start the search again.";
            return Err(Error::invalid(why));
        };
        Ok(Some(cursor.parse()?))
    }

    /// Resolves the partitions and the range. Reads no records.
    pub async fn start(&self, call: &Call, limit_max: usize) -> Result<StartedSearch, Error> {
        let limit = self.limit.unwrap_or(LIMIT_DEFAULT);
        if limit > limit_max {
            return Err(Error::invalid(format!(
                "The limit can be at most {limit_max}."
            )));
        }

        let matcher = self.matcher(call).await?;
        let client = Arc::new(call.client().await?);
        let topic_id = find_topic(&client, &self.topic).await?.id;
        let request = SearchRequest {
            partitions: self.partitions(&client).await?,
            from: bound(self.from, Position::Earliest),
            until: bound(self.until, Position::Latest),
            order: self.order,
            limit,
            cursor: self.cursor(topic_id)?,
            options: scan_options(call, self.includes_uncommitted),
        };

        let search = Search::start(client, request).await?;
        Ok(StartedSearch {
            search,
            matcher,
            topic_id,
            order: self.order,
            limit,
        })
    }
}

/// A search for one page of matches. Its range is fixed, and it has not read any records yet.
pub struct StartedSearch {
    search: Search,
    matcher: Matcher,
    topic_id: Uuid,
    order: Order,
    limit: usize,
}

impl StartedSearch {
    /// Describes the offsets that the search can read, as in
    /// `last 50 matches in [0:10..20, 3:0..7]`. Omits empty partitions.
    pub fn describe_range(&self) -> String {
        let mut ranges = Vec::new();
        for partition in self.search.coverage().partitions {
            let Some(offsets) = partition.offsets else {
                continue;
            };
            // No record has been read yet, so `position` is where the search begins. It moves
            // towards `start` or towards `end`, depending on the order.
            let range = match self.order {
                Order::NewestFirst => offsets.start..offsets.position,
                Order::OldestFirst => offsets.position..offsets.end,
            };
            if !range.is_empty() {
                ranges.push(format!("{}:{range:?}", partition.partition));
            }
        }

        let first_or_last = match self.order {
            Order::NewestFirst => "last",
            Order::OldestFirst => "first",
        };
        format!(
            "{first_or_last} {} matches in [{}]",
            self.limit,
            ranges.join(", ")
        )
    }

    /// Runs the search, and converts its matches with `format`.
    pub fn stream<F: Format>(self, call: Call, format: F) -> Items<Chunk<F::Record>> {
        Items::new(|encode| self.chunks(call, format, encode))
    }

    /// Sends the chunks from a scan, until the search ends or the browser disconnects.
    fn chunks<F: Format>(
        mut self,
        call: Call,
        format: F,
        encode: Encode<Chunk<F::Record>>,
    ) -> ItemStream {
        let threads = call.state.scans.clone();
        let owner = call.account.owner().clone();

        threads.stream(owner, QUEUED_CHUNKS_MAX, |sender| async move {
            loop {
                let NextChunk { chunk, is_last } = self.read_chunk(&call, &format).await?;
                // Only the encoded item counts towards the budget, so the chunk is dropped before
                // the scan waits.
                let item = encode(&call, &chunk)?;
                drop(chunk);

                let is_disconnected = sender.send(item).await.is_err();
                if is_disconnected || is_last {
                    return Ok(());
                }
                yield_now().await;
            }
        })
    }

    /// Collects matches until the chunk is full, the search reports progress, or the search ends.
    async fn read_chunk<F: Format>(
        &mut self,
        call: &Call,
        format: &F,
    ) -> Result<NextChunk<F::Record>, Error> {
        let mut records = Vec::new();
        let mut chunk_bytes = 0;

        let (coverage, is_last) = loop {
            let found = match self.search.next(&mut self.matcher).await? {
                SearchEvent::Match(found) => found,
                SearchEvent::Progress(coverage) => break (coverage, false),
                SearchEvent::Done(coverage) => break (coverage, true),
            };

            let (record, size_bytes) = format.convert(call, found, &self.matcher.encodings).await?;
            records.push(record);
            chunk_bytes += size_bytes;
            if chunk_bytes >= CHUNK_BYTES {
                break (self.search.coverage(), false);
            }
        };

        let progress = Progress::new(call, self.topic_id, coverage);
        let chunk = Chunk { records, progress };
        Ok(NextChunk { chunk, is_last })
    }
}

struct NextChunk<R> {
    chunk: Chunk<R>,
    /// Whether the search has ended with this chunk.
    is_last: bool,
}

/// The form in which a stream sends its matches.
pub trait Format: Send + Sync + 'static {
    type Record: Serialize + Send + 'static;

    /// Converts a match. Also returns the approximate size of the result in bytes.
    fn convert(
        &self,
        call: &Call,
        found: FoundRecord,
        encodings: &Encodings,
    ) -> impl Future<Output = Result<(Self::Record, usize), Error>> + Send;
}

/// The format of the table of search results.
struct Rows;

impl Format for Rows {
    type Record = RecordView;

    async fn convert(
        &self,
        call: &Call,
        found: FoundRecord,
        encodings: &Encodings,
    ) -> Result<(RecordView, usize), Error> {
        let row = RecordView::new(&call.state.decoder, &found, encodings, Extent::Row).await;
        let bytes = row.memory_bytes();
        Ok((row, bytes))
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Chunk<R> {
    records: Vec<R>,
    progress: Progress,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "SearchProgress")
)]
struct Progress {
    is_complete: bool,
    fraction: f64,
    /// Counts only this request.
    undecodable: i64,
    partitions: Vec<PartitionProgress>,
    omissions: Vec<Omission>,
    cursor: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct PartitionProgress {
    partition: i32,
    searched: i64,
    total: Option<i64>,
    ends_at_open_transaction: bool,
    problem: Option<String>,
}

impl Progress {
    fn new(call: &Call, topic_id: Uuid, coverage: Coverage) -> Self {
        let partitions = coverage.partitions.iter().map(|partition| {
            let missing_reason = partition.missing.as_ref().map(|missing| &missing.reason);
            let problem = missing_reason.or(partition.batch_error.as_ref());
            PartitionProgress {
                partition: partition.partition,
                searched: saturating_i64(partition.searched),
                total: partition.total().map(saturating_i64),
                ends_at_open_transaction: partition.ends_at_open_transaction,
                problem: problem.map(|text| sentence(text)),
            }
        });

        let missing = coverage
            .partitions
            .iter()
            .filter_map(|partition| partition.missing.as_ref());
        Self {
            is_complete: coverage.is_complete(),
            fraction: coverage.fraction(),
            undecodable: saturating_i64(coverage.undecodable()),
            partitions: partitions.collect(),
            omissions: omissions(call, missing),
            cursor: format!("{topic_id}.{}", coverage.cursor),
        }
    }
}

/// Converts a count to `i64`, which the API writes as a string so that JavaScript keeps all digits.
pub fn saturating_i64(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns the matches of a search. Fails if a partition or a batch cannot be read.
pub async fn read_matches(
    client: Arc<Client>,
    request: SearchRequest,
    matcher: &mut impl RecordMatcher<Error = Error>,
) -> Result<Vec<FoundRecord>, Error> {
    let mut records = Vec::new();
    let collect = |found| {
        records.push(found);
        Ok(())
    };
    read_each(client, request, matcher, collect).await?;
    Ok(records)
}

/// Like [`read_matches`], but passes each match to `accept`.
pub async fn read_each(
    client: Arc<Client>,
    request: SearchRequest,
    matcher: &mut impl RecordMatcher<Error = Error>,
    mut accept: impl FnMut(FoundRecord) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut search = Search::start(client, request).await?;
    let coverage = loop {
        match search.next(matcher).await? {
            SearchEvent::Match(found) => accept(found)?,
            SearchEvent::Progress(_) => {}
            SearchEvent::Done(coverage) => break coverage,
        }
    };

    for partition in &coverage.partitions {
        if let Some(missing) = &partition.missing {
            return Err(unavailable(missing));
        }
        // The records of a damaged or oversized batch count as undecodable. Any of them could have
        // been a match, so the result may be incomplete.
        if let Some(error) = &partition.batch_error
            && partition.undecodable > 0
        {
            return Err(Error::invalid(format!("Failed to read the {error}.")));
        }
    }
    Ok(())
}
