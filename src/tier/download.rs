//! Downloads remote segments into the cache.
//!
//! The unit is an extent: a few MiB of whole batches, between two entries of the offset index. Its batches are verified, and stored in an
//! unnamed file in a log directory. Responses send them with `sendfile`, so slow consumers hold no memory. An extent never changes, and
//! disappears with its last file descriptor.

use std::fs::File;
use std::io::Write as _;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::{Settings, keys};
use ottla_replica::Partition;
use ottla_storage::AbortedRange;
use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::BatchIter;
use ottla_storage::txn_index::AbortedTxn;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::cache::{Cache, Entry, Weighted};
use crate::error::{Result, TierError};
use crate::format::chunks::{ChunkDecoder, Transform};
use crate::format::indexes::{decode_aborted, offset_entries};
use crate::format::manifest::{IndexKind, IndexRanges, Manifest};
use crate::format::records::ObjectName;
use crate::limits::{Budget, Pacer};
use crate::segments::RemoteSegment;
use crate::store::{INDEXES, LOG, MANIFEST};
use crate::{Tier, blocking};

/// Size of an extent if the object equals the segment file.
pub const EXTENT_BYTES: u64 = 4 << 20;
/// Minimum weight of an extent in the cache, which limits the number of file descriptors.
const EXTENT_WEIGHT_MIN: u64 = 1 << 20;
/// Distance between the batches whose positions an extent keeps in memory.
const MARK_INTERVAL_BYTES: u64 = 4 << 10;

/// A segment and the number of one of its extents.
pub type ExtentKey = (Uuid, usize);

pub struct Downloads {
    layouts: Cache<Uuid, Layout>,
    pub extents: Cache<ExtentKey, Extent>,
    transaction_indexes: Cache<Uuid, Vec<AbortedTxn>>,
    /// The aborted transactions that overlap an extent, with the offsets of their markers. A truncation can change them, so the key
    /// has the number of truncations.
    pub aborted: Cache<(Uuid, usize, u64), Vec<(AbortedRange, i64)>>,
    /// Has no values. It shares the catch-ups of the readers that find no segment for an offset.
    pub lookups: Cache<(TopicIdPartition, i64), ()>,
    /// Disk space of the extents that were read ahead and are not used yet.
    pub read_ahead: Budget,
    memory: Budget,
    /// Leaves half of the cores to the local traffic.
    threads: Semaphore,
    pacer: Pacer,
}

impl Downloads {
    pub fn new(memory_bytes: u64, cache_bytes: u64) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            layouts: Cache::new(memory_bytes / 16),
            extents: Cache::new(cache_bytes),
            transaction_indexes: Cache::new(memory_bytes / 16),
            aborted: Cache::new(memory_bytes / 16),
            lookups: Cache::new(0),
            read_ahead: Budget::new(cache_bytes / 2),
            memory: Budget::new(memory_bytes / 4 * 3),
            threads: Semaphore::new(cores.div_ceil(2)),
            pacer: Pacer::default(),
        }
    }
}

/// The manifest of a segment, and its extents.
pub struct Layout {
    pub segment: Arc<RemoteSegment>,
    pub name: ObjectName,
    indexes: IndexRanges,
    decoder: ChunkDecoder,
    /// The last offset of the first batch of each extent, and its position. The first entry is the start of the segment.
    starts: Vec<(i64, u64)>,
}

pub struct Extent {
    pub file: Arc<File>,
    pub size_bytes: u64,
    pub offsets: Range<i64>,
    pub has_transactions: bool,
    /// Positions of some batches, each with the end offset of the batch before it.
    marks: Vec<(i64, u64)>,
    /// Number of extents that were read ahead together with this one.
    pub window: usize,
    pub read_ahead_permit: Mutex<Option<OwnedSemaphorePermit>>,
    pub has_started_read_ahead: AtomicBool,
}

impl Layout {
    pub fn extent_count(&self) -> usize {
        self.starts.len()
    }

    /// Returns the extent at which the search for an offset starts.
    pub fn extent_of(&self, offset: i64) -> usize {
        self.starts
            .partition_point(|(start, _)| *start <= offset)
            .saturating_sub(1)
    }

    pub fn positions(&self, extent: usize) -> Range<u64> {
        let start = |extent| {
            self.starts
                .get(extent)
                .map_or(self.decoder.file_bytes, |(_, position): &(_, _)| *position)
        };
        start(extent)..start(extent + 1)
    }

    pub fn weight_of(&self, extent: usize) -> u64 {
        let positions = self.positions(extent);
        (positions.end - positions.start).max(EXTENT_WEIGHT_MIN)
    }

    /// Two neighbouring extents both download the chunk at their boundary, so an extent has several chunks.
    fn extent_bytes(&self) -> u64 {
        let chunk_bytes = if self.decoder.transform.is_identity() {
            0
        } else {
            self.decoder.chunk_bytes
        };
        (4 * chunk_bytes).clamp(EXTENT_BYTES, chunk_bytes.max(4 * EXTENT_BYTES))
    }
}

impl Extent {
    /// Returns a position from which the batch with `offset` is found.
    pub fn position_before(&self, offset: i64) -> u64 {
        let before = self
            .marks
            .iter()
            .take(self.marks.partition_point(|(end, _)| *end <= offset));
        before.map(|(_, position)| *position).next_back().unwrap_or(0)
    }

    /// Verifies the batches, which must be within `limits`. The checksum does not cover their offsets. Blocks.
    fn verified(file: File, size_bytes: u64, limits: Range<i64>) -> Result<Self, String> {
        let (mut offsets, mut marks, mut has_transactions) = (limits.start..limits.start, Vec::new(), false);
        let (mut batches, mut marked_position) = (BatchIter::batches(&file, 0, size_bytes), 0);
        while let Some(found) = batches.next_complete() {
            let (found, bytes) = found.map_err(|error| error.to_string())?;
            let first_offset = found.batch.first_offset(bytes);
            if first_offset < offsets.end || found.batch.next_offset() > limits.end {
                return Err(format!("the batch with offset {first_offset} is out of order"));
            }
            if found.position == 0 {
                offsets.start = first_offset;
            } else if found.position - marked_position >= MARK_INTERVAL_BYTES {
                marks.push((offsets.end, found.position));
                marked_position = found.position;
            }
            offsets.end = found.batch.next_offset();
            has_transactions |= matches!(found.batch, AnyBatch::Current(header) if header.is_transactional());
        }
        drop(batches);
        Ok(Self {
            file: Arc::new(file),
            size_bytes,
            offsets,
            has_transactions,
            marks,
            window: 0,
            read_ahead_permit: Mutex::new(None),
            has_started_read_ahead: AtomicBool::new(false),
        })
    }
}

impl Weighted for Layout {
    fn weight_bytes(&self) -> Option<u64> {
        Some((2048 + size_of_val(self.starts.as_slice()) + self.decoder.memory_bytes()) as u64)
    }
}

impl Weighted for Extent {
    fn weight_bytes(&self) -> Option<u64> {
        Some(self.size_bytes.max(EXTENT_WEIGHT_MIN))
    }
}

impl<T: Send + Sync + 'static> Weighted for Vec<T> {
    fn weight_bytes(&self) -> Option<u64> {
        Some((256 + size_of_val(self.as_slice())) as u64)
    }
}

impl Weighted for () {
    fn weight_bytes(&self) -> Option<u64> {
        None
    }
}

impl Tier {
    pub(crate) fn layout(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
    ) -> Entry<Layout> {
        self.downloads.layouts.get(segment.id, partition, || {
            let (tier, partition, segment) = (self.clone(), partition.clone(), segment.clone());
            async move {
                let layout = tier.load_layout(&partition, segment).await;
                partition.update_remote_stats(|stats| stats.fetches.record(layout.is_ok(), 0));
                layout
            }
        })
    }

    /// `read_ahead` has the window and the permit if no reader waits for the extent yet.
    pub(crate) fn extent(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number: usize,
        read_ahead: Option<(usize, OwnedSemaphorePermit)>,
    ) -> Entry<Extent> {
        self.downloads
            .extents
            .get((layout.segment.id, number), partition, || {
                let (tier, partition, layout) = (self.clone(), partition.clone(), layout.clone());
                async move {
                    let extent = tier.load_extent(layout, number).await;
                    let bytes = extent.as_ref().map_or(0, |extent| extent.size_bytes);
                    partition.update_remote_stats(|stats| stats.fetches.record(extent.is_ok(), bytes));
                    let (window, permit) = read_ahead.unzip();
                    Ok(Extent {
                        window: window.unwrap_or(0),
                        read_ahead_permit: Mutex::new(permit),
                        ..extent?
                    })
                }
            })
    }

    pub(crate) fn transaction_index(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
    ) -> Entry<Vec<AbortedTxn>> {
        self.downloads.transaction_indexes.get(segment.id, partition, || {
            let (tier, partition, segment) = (self.clone(), partition.clone(), segment.clone());
            async move {
                let layout = tier.layout(&partition, &segment).wait().await?;
                let index = tier.index(&layout, IndexKind::Transaction).await?;
                decode_aborted(&index, segment.offsets.clone())
                    .map_err(TierError::damaged(&layout.name.key(INDEXES)))
            }
        })
    }

    /// Downloads an index. It is not cached.
    pub(crate) async fn index(&self, layout: &Layout, kind: IndexKind) -> Result<Vec<u8>> {
        let size_bytes = layout.indexes.of(kind).size;
        let _memory = self.downloads.memory.acquire(2 * u64::from(size_bytes)).await;
        let cipher = layout.decoder.transform.cipher.as_ref();
        self.store
            .index(&layout.name.key(INDEXES), &layout.indexes, cipher, kind)
            .await
    }

    async fn load_layout(
        self: &Arc<Self>,
        partition: &Partition,
        segment: Arc<RemoteSegment>,
    ) -> Result<Layout> {
        let (tier, name) = (
            self.clone(),
            self.store.name(partition.id(), partition.name(), &segment),
        );
        let key = name.key(MANIFEST);
        let manifest = self.store.manifest(&key).await?;
        let mut layout = self
            .decode(move || {
                let manifest: Manifest =
                    serde_json::from_slice(&manifest).map_err(TierError::damaged(&key))?;
                let cipher = manifest
                    .encryption
                    .map(|wrapped| tier.store.keys.open(&wrapped))
                    .transpose();
                let decoder = cipher.and_then(|cipher| {
                    ChunkDecoder::new(
                        &manifest.chunk_index,
                        Transform {
                            is_compressed: manifest.compression,
                            cipher,
                        },
                    )
                });
                let decoder = decoder.map_err(TierError::damaged(&key))?;
                if decoder.file_bytes != u64::from(segment.size_bytes) {
                    return Err(TierError::damaged(&key)(
                        "the size of the segment differs from its metadata",
                    ));
                }
                let starts = vec![(segment.offsets.start, 0)];
                Ok(Layout {
                    segment,
                    name,
                    indexes: manifest.segment_indexes,
                    decoder,
                    starts,
                })
            })
            .await?;
        let (extent_bytes, file_bytes, offsets) = (
            layout.extent_bytes(),
            layout.decoder.file_bytes,
            layout.segment.offsets.clone(),
        );
        if file_bytes > extent_bytes {
            let index = self.index(&layout, IndexKind::Offset).await?;
            for (offset, position) in offset_entries(&index, offsets.start) {
                let (last_offset, last_position) = layout.starts.last().copied().unwrap_or_default();
                if (last_position + extent_bytes..file_bytes).contains(&position)
                    && (last_offset + 1..offsets.end).contains(&offset)
                {
                    layout.starts.push((offset, position));
                }
            }
        }
        Ok(layout)
    }

    async fn load_extent(self: &Arc<Self>, layout: Arc<Layout>, number: usize) -> Result<Extent> {
        let (positions, key, mut file) = (layout.positions(number), layout.name.key(LOG), None);
        // An extent needs several requests only if its batches or the gaps of the index are very large.
        let request_bytes = 2 * layout.extent_bytes();
        for start in positions.clone().step_by(request_bytes as usize) {
            let plain = start..positions.end.min(start + request_bytes);
            let stored = layout.decoder.stored_range(&plain);
            let stored_bytes = stored.end - stored.start;
            let rate = self
                .replicas
                .config()
                .get(keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND);
            self.downloads.pacer.wait(stored_bytes, rate).await;
            let _memory = self.downloads.memory.acquire(stored_bytes).await;
            let stored = self.store.get_range(&key, stored).await?;
            let (tier, layout) = (self.clone(), layout.clone());
            file = Some(
                self.decode(move || tier.append_to_cache(file, &layout, &plain, &stored))
                    .await?,
            );
        }
        let (tier, offsets) = (self.clone(), layout.segment.offsets.clone());
        self.decode(move || {
            let file = file.map_or_else(|| tier.create_cache_file(), Ok)?;
            let extent = Extent::verified(file, positions.end - positions.start, offsets);
            extent.map_err(|why| {
                TierError::damaged(&key)(format!(
                    "in the range from byte {} of the segment: {why}",
                    positions.start
                ))
            })
        })
        .await
    }

    /// Blocks.
    fn append_to_cache(
        &self,
        file: Option<File>,
        layout: &Layout,
        plain: &Range<u64>,
        stored: &[u8],
    ) -> Result<File> {
        let (mut file, mut written) = (file.map_or_else(|| self.create_cache_file(), Ok)?, Ok(()));
        let decoded = layout.decoder.decode(plain, stored, |bytes| {
            if written.is_ok() {
                written = file.write_all(bytes);
            }
        });
        decoded.map_err(TierError::damaged(&layout.name.key(LOG)))?;
        written.map(|()| file).map_err(|error| {
            // The disk may be full, and the logs need the space more.
            self.downloads.extents.clear();
            TierError::Local(format!("failed to write to the cache: {error}"))
        })
    }

    fn create_cache_file(&self) -> Result<File> {
        let online = self
            .replicas
            .log_dirs()
            .dirs()
            .iter()
            .filter(|dir| !dir.is_offline());
        let mut created = Err(std::io::Error::other("all log directories are offline"));
        for dir in online {
            created = created.or_else(|_| tempfile::tempfile_in(dir.path()));
        }
        created.map_err(|error| TierError::Local(format!("failed to create a file for the cache: {error}")))
    }

    /// Runs the CPU work and the disk I/O of a read.
    pub(crate) async fn decode<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let _permit = self.downloads.threads.acquire().await;
        blocking(work).await
    }
}
