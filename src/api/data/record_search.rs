//! Record search for the console: the newest records of a topic, records from an offset or timestamp on, or records
//! that contain a text.
//!
//! Each search is limited in bytes and time and reports how far it got. Uncommitted records are included, as for a
//! consumer with READ_UNCOMMITTED. It blocks on disk reads, so it must not run on a reactor thread.

use std::collections::VecDeque;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_base::{ErrorCode, FileSlice};
use ottla_replica::{Partition, ReadRequest};
use ottla_storage::batch::{self, AnyBatch, Record};
use ottla_storage::{Blocking, ReadBound, ReadOptions};

use super::partition_lookup;
use crate::Ctx;
use crate::authorizer::{Operation, Resource};

/// Limits of one search, in bytes and time.
const SCANNED_BYTES_MAX: usize = 64 << 20;
const SCAN_TIME_MAX: Duration = Duration::from_secs(3);
const CHUNK_BYTES: usize = 1 << 20;
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Maximum number of headers to return per record. A record may have millions.
const HEADERS_MAX: usize = 100;
/// Maximum number of offsets per step when searching backwards for the newest records.
const STEP_MAX: i64 = 10_000;

/// Search criteria.
#[derive(Clone, Debug)]
pub struct SearchRequest {
    pub topic: String,
    /// `None` for all partitions of the topic on this node.
    pub partition: Option<i32>,
    pub from: Position,
    /// Text to find in key, value or headers; case-sensitive.
    pub text: Option<String>,
    pub records_max: usize,
    /// Maximum number of bytes to return of each key, value and header.
    pub part_bytes_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The newest records, or the newest before an offset.
    Newest(Option<i64>),
    Offset(i64),
    /// The first record with at least this timestamp, in milliseconds since 1970.
    Time(i64),
}

/// Matching records, oldest first, and the extent of the search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResult {
    pub records: Vec<FoundRecord>,
    pub scanned_records: u64,
    pub scanned_bytes: usize,
    /// True if a limit ended the search before it found enough records or reached the end.
    pub is_cut_short: bool,
    /// Partitions that were not searched, because this node has no readable replica of them.
    pub skipped_partitions: Vec<i32>,
    /// Partitions whose replica on this node is not in the ISR, and can lack the newest records.
    pub lagging_partitions: Vec<i32>,
    /// Partitions in which a limit ended the search, with the range of offsets searched.
    pub unfinished_partitions: Vec<(i32, (i64, i64))>,
    /// Number of batches whose records cannot be parsed.
    pub unreadable_batches: usize,
    /// Range of offsets searched, if the search covered one partition.
    pub range: Option<(i64, i64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Excerpt>,
    pub value: Option<Excerpt>,
    pub headers: Vec<(Excerpt, Option<Excerpt>)>,
}

/// The first bytes of a key, value or header, and its full size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excerpt {
    pub bytes: Bytes,
    pub size_bytes: usize,
}

impl Excerpt {
    /// Takes at most `left` bytes and subtracts them from `left`.
    fn of(bytes: &Bytes, left: &mut usize) -> Self {
        let len = bytes.len().min(*left);
        *left -= len;
        Self {
            // Copied, because a reference would keep the whole batch in memory.
            bytes: Bytes::copy_from_slice(&bytes[..len]),
            size_bytes: bytes.len(),
        }
    }
}

impl SearchRequest {
    /// Reads records from the log. Blocks on disk I/O.
    pub fn run(&self, ctx: &Ctx) -> Result<SearchResult, ErrorCode> {
        if !ctx.authorize(Operation::Read, Resource::Topic, &self.topic) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let mut seen = SearchResult::default();
        let partitions = self.partitions(ctx, &mut seen)?;
        let end = Instant::now() + SCAN_TIME_MAX;
        let mut search = Search {
            browse: self,
            until: end,
            bytes_max: SCANNED_BYTES_MAX,
            seen,
        };
        let mut found = Vec::new();
        for (done, partition) in partitions.iter().enumerate() {
            search.share(end, partitions.len() - done);
            let (records, range) = search.partition(partition)?;
            if std::mem::take(&mut search.seen.is_cut_short) {
                let index = partition.name().partition;
                search.seen.unfinished_partitions.push((index, range));
            }
            found.extend(records);
            match partitions.len() {
                1 => search.seen.range = Some(range),
                _ => self.choose(&mut found),
            }
        }
        let mut seen = search.seen;
        seen.is_cut_short = !seen.unfinished_partitions.is_empty();
        seen.records = found;
        Ok(seen)
    }

    /// Merges the records of several partitions by timestamp and keeps the requested number.
    fn choose(&self, found: &mut Vec<FoundRecord>) {
        found.sort_by_key(|record| (record.timestamp, record.partition, record.offset));
        match self.from {
            Position::Newest(_) => drop(found.drain(..found.len().saturating_sub(self.records_max))),
            _ => found.truncate(self.records_max),
        }
    }

    /// Returns the replicas to search. Adds the partitions that they do not cover completely to `result`.
    fn partitions(&self, ctx: &Ctx, result: &mut SearchResult) -> Result<Vec<Arc<Partition>>, ErrorCode> {
        let image = ctx.image();
        let topic = image.topics.by_name(&self.topic);
        let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let indexes = match self.partition {
            Some(index) => vec![index],
            None => topic.partitions.keys().copied().collect(),
        };
        let mut replicas = Vec::new();
        for index in indexes {
            match partition_lookup::of_topic(ctx, topic, index) {
                Ok(replica) => {
                    replicas.push(replica);
                    let state = topic.partitions.get(&index);
                    if state.is_some_and(|state| !state.isr.contains(&ctx.node.config.node_id)) {
                        result.lagging_partitions.push(index);
                    }
                }
                Err(error) if self.partition.is_some() => return Err(error),
                Err(_) => result.skipped_partitions.push(index),
            }
        }
        Ok(replicas)
    }

    fn matches(&self, record: &Record) -> bool {
        let Some(text) = self.text.as_deref() else {
            return true;
        };
        let holds = |bytes: &Option<Bytes>| {
            let bytes = bytes.as_deref().unwrap_or_default();
            String::from_utf8_lossy(bytes).contains(text)
        };
        let in_header = |(key, value): (Bytes, Option<Bytes>)| {
            String::from_utf8_lossy(&key).contains(text) || holds(&value)
        };
        holds(&record.value) || holds(&record.key) || record.headers.iter().any(in_header)
    }

    fn found_record(&self, partition: i32, record: &Record) -> FoundRecord {
        let part = |bytes: &Bytes| Excerpt::of(bytes, &mut { self.part_bytes_max });
        // All headers together get the same limit as a value.
        let mut left = self.part_bytes_max;
        let headers = record.headers.iter().take(HEADERS_MAX);
        let headers = headers.map(|(key, value)| {
            let key = Excerpt::of(&key, &mut left);
            (key, value.as_ref().map(|value| Excerpt::of(value, &mut left)))
        });
        FoundRecord {
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.as_ref().map(part),
            value: record.value.as_ref().map(part),
            headers: headers.collect(),
        }
    }
}

/// A search in progress.
struct Search<'a> {
    browse: &'a SearchRequest,
    /// Time and total number of bytes after which the search continues with the next partition.
    until: Instant,
    bytes_max: usize,
    seen: SearchResult,
}

/// Which of the matching records to keep.
#[derive(Clone, Copy)]
enum Keep {
    First(usize),
    Last(usize),
}

impl Keep {
    fn is_enough(self, found: &VecDeque<FoundRecord>) -> bool {
        matches!(self, Self::First(count) if found.len() >= count)
    }

    fn put(self, found: &mut VecDeque<FoundRecord>, record: FoundRecord) {
        if matches!(self, Self::Last(count) if found.len() >= count) {
            found.pop_front();
        }
        found.push_back(record);
    }
}

impl Search<'_> {
    /// Divides the remaining time and bytes evenly between the remaining partitions, so that a large first one does not
    /// use up everything.
    fn share(&mut self, end: Instant, partitions: usize) {
        let (now, scanned) = (Instant::now(), self.seen.scanned_bytes);
        let parts = u32::try_from(partitions).unwrap_or(u32::MAX).max(1);
        self.until = now + end.saturating_duration_since(now) / parts;
        self.bytes_max = scanned + SCANNED_BYTES_MAX.saturating_sub(scanned) / partitions.max(1);
    }

    fn is_within_limits(&self) -> bool {
        self.seen.scanned_bytes < self.bytes_max && !self.has_timed_out()
    }

    fn has_timed_out(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Searches one partition. Returns the matching records and the range of offsets searched.
    fn partition(&mut self, partition: &Partition) -> Result<(VecDeque<FoundRecord>, (i64, i64)), ErrorCode> {
        let log = partition.log();
        let start = log.log_start_offset();
        // When a log is reset to a new offset, the log start offset can briefly be above the high watermark.
        let end = log.high_watermark().max(start);
        let from = match self.browse.from {
            Position::Newest(before) => {
                let end = before.map_or(end, |before| before.clamp(start, end));
                return self.backwards(partition, start, end);
            }
            Position::Offset(offset) => offset.clamp(start, end),
            Position::Time(timestamp) => {
                let found = log.offset_for_timestamp(timestamp, Blocking::Allowed);
                let found = found.map_err(|_| ErrorCode::KafkaStorageError)?;
                found.map_or(end, |found| found.offset.min(end))
            }
        };
        let mut found = VecDeque::new();
        let keep = Keep::First(self.browse.records_max);
        let to = self.forwards(partition, from, end, keep, &mut found)?;
        Ok((found, (from, to)))
    }

    /// Searches backwards in steps of increasing size. Each step reads forwards, because logs cannot be read backwards.
    /// To continue without missing records, search before the start of the returned range.
    fn backwards(
        &mut self,
        partition: &Partition,
        start: i64,
        mut end: i64,
    ) -> Result<(VecDeque<FoundRecord>, (i64, i64)), ErrorCode> {
        let wanted = self.browse.records_max;
        let (mut from, mut found) = (end, VecDeque::new());
        let mut step = i64::try_from(wanted).unwrap_or(STEP_MAX).clamp(1, STEP_MAX);
        while from > start && found.len() < wanted {
            if !self.is_within_limits() {
                self.seen.is_cut_short = true;
                break;
            }
            let begin = (from - step).max(start);
            let mut older = VecDeque::new();
            let keep = Keep::Last(wanted - found.len());
            let reached = self.forwards(partition, begin, from, keep, &mut older)?;
            if reached < from && !self.is_within_limits() {
                self.seen.is_cut_short = true;
                if from < end || reached == begin {
                    // This step was cut short, which leaves a gap between its records and those found earlier. Discard
                    // its records; the next search repeats the step.
                    break;
                }
                end = reached;
            }
            older.append(&mut found);
            found = older;
            from = match found.front() {
                // The search stopped at the requested number of records, so there may be more matches before the first
                // one.
                Some(first) if found.len() == wanted => first.offset,
                _ => begin,
            };
            step = (step * 4).min(STEP_MAX);
        }
        Ok((found, (from, end)))
    }

    /// Adds the matching records of an offset range (end exclusive) and returns the offset reached.
    fn forwards(
        &mut self,
        partition: &Partition,
        from: i64,
        end: i64,
        keep: Keep,
        found: &mut VecDeque<FoundRecord>,
    ) -> Result<i64, ErrorCode> {
        let mut at = from;
        while at < end && !keep.is_enough(found) {
            if !self.is_within_limits() {
                self.seen.is_cut_short = true;
                break;
            }
            let read = partition.read(&request(at)).map_err(|error| error.code())?;
            let Some(slice) = read.slice else { break };
            let chunk = load(&slice).map_err(|_| ErrorCode::KafkaStorageError)?;
            self.seen.scanned_bytes += chunk.len();
            let next = self.chunk(partition, &chunk, (at, end), keep, found);
            if next <= at {
                break;
            }
            at = next;
        }
        Ok(at)
    }

    /// Searches the complete batches of a chunk of the log and returns the offset after the last one searched.
    fn chunk(
        &mut self,
        partition: &Partition,
        chunk: &Bytes,
        (from, end): (i64, i64),
        keep: Keep,
        found: &mut VecDeque<FoundRecord>,
    ) -> i64 {
        let (mut next, mut rest) = (from, chunk.clone());
        while let Ok(header) = AnyBatch::parse(&rest) {
            let size = header.size_bytes();
            // A small batch can decompress to many megabytes, so the time limit is also checked here. At least one
            // batch is read, so that every search makes progress.
            let is_over = next >= end || (next > from && self.has_timed_out());
            if size > rest.len() || is_over || keep.is_enough(found) {
                break;
            }
            let batch = rest.split_to(size);
            next = header.next_offset();
            if matches!(&header, AnyBatch::Current(header) if header.is_control()) {
                continue;
            }
            let Ok(records) = batch::records_shared(&batch, DECOMPRESSED_BYTES_MAX) else {
                self.seen.unreadable_batches += 1;
                continue;
            };
            for record in records.map_while(Result::ok) {
                if record.offset < from || record.offset >= end {
                    continue;
                }
                if keep.is_enough(found) || (record.offset > from && self.has_timed_out()) {
                    return record.offset;
                }
                self.seen.scanned_records += 1;
                if self.browse.matches(&record) {
                    keep.put(
                        found,
                        self.browse.found_record(partition.name().partition, &record),
                    );
                }
            }
        }
        next.min(end)
    }
}

fn request(offset: i64) -> ReadRequest<'static> {
    ReadRequest {
        leader_only: false,
        ..ReadRequest::new(ReadOptions::new(offset, CHUNK_BYTES, ReadBound::HighWatermark))
    }
}

fn load(slice: &FileSlice) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position)?;
    Ok(bytes.into())
}
