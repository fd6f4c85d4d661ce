//! Downloads the extents and the indexes of remote segments into memory (decision 43).
//!
//! An *extent* is a run of whole batches of a segment, typically 1 MiB, and the unit of download.
//! The *layout* of a segment lists its extents, and describes how to decode them. The *link* is the
//! network path to the store.
//!
//! Extents go through the `Schedule`: a reader queues a download, and `Tier::run_downloads` starts
//! it when the link and the memory have room. Each request for an extent renews its *lease*, the
//! short time for which the extent stays queued or is safe from eviction. Layouts and transaction
//! indexes have a `Cache` each, which starts their downloads at once.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::background;
use ottla_base::per_core::cores;
use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::{Settings, keys};
use ottla_replica::Partition;
use ottla_replica::remote::WaitKind;
use ottla_storage::txn_index::AbortedTxn;
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use crate::Tier;
use crate::aborts::{ExtentAbort, ExtentAbortsKey, WithoutAbortsKey};
use crate::cache::{Cache, Entry, Reporter, Weighted, without_panic};
use crate::error::{Result, TierError};
use crate::extent::Extent;
use crate::format::indexes::decode_aborted;
use crate::format::manifest::IndexKind;
use crate::layout::Layout;
use crate::limits::{Budget, Pacer};
use crate::read_ahead::Sequences;
use crate::schedule::{LEASE, Lookup, Schedule};
use crate::segments::RemoteSegment;
use crate::store::{INDEXES, LOG};
use crate::waits::{Wait, Waits};

/// Intervals at which the schedule is checked for leases that have ended, with and without queued
/// downloads.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// An extent is this large only because of a damaged batch length. The default of
/// `socket.request.max.bytes` is 100 MiB.
const EXTENT_BYTES_MAX: u64 = 256 << 20;
/// Weight of a cached list in addition to its elements, so that empty lists also count.
const LIST_OVERHEAD_BYTES: usize = 256;

/// A segment and the number of one of its extents.
pub type ExtentKey = (Uuid, usize);

/// The state of the read path: the downloaded data, and the limits for further downloads.
pub struct Downloads {
    layouts: Cache<Uuid, Layout>,
    pub schedule: Mutex<Schedule<ExtentKey, Download, Arc<Extent>>>,
    /// Recognizes sequential readers, to limit their read-ahead.
    pub sequences: Mutex<Sequences<TopicIdPartition>>,
    /// Notified when a queued download may be able to start.
    schedule_changed: Notify,
    download_ended: Notify,

    transaction_indexes: Cache<Uuid, Vec<AbortedTxn>>,
    /// The aborted transactions that overlap an extent.
    pub aborted: Cache<ExtentAbortsKey, Vec<ExtentAbort>>,
    /// The remote offsets of a partition that have no abort marker.
    pub without_aborts: Cache<WithoutAbortsKey, Vec<Range<i64>>>,
    /// The running lookups in the metadata topic, by partition and offset. Readers that find no
    /// segment for an offset share one lookup through this cache, which stores no results.
    pub lookups: Cache<(TopicIdPartition, i64), ()>,

    /// The indexes that are being downloaded, and the pieces that are scanned for batch boundaries.
    pub index_memory: Budget,
    /// The records in responses that are not sent yet.
    pub response_memory: Budget,
    /// The part of that memory for one response, so that a client that does not read it leaves the
    /// rest to others.
    pub response_bytes_max: usize,

    reporter: Arc<Reporter>,
    /// Limits the threads that decode downloads, which leaves half of the cores to the local
    /// traffic.
    threads: Semaphore,
    /// Enforces `remote.log.manager.fetch.max.bytes.per.second`.
    pacer: Pacer,
}

/// The download of an extent.
pub struct Download {
    partition: Arc<Partition>,
    layout: Arc<Layout>,
    number: usize,
    wait: Wait,
}

impl Downloads {
    /// Must be called on the runtime.
    pub fn new(memory_bytes: u64, waits: &Waits) -> Self {
        let reporter = Arc::new(Reporter::new(waits.clone()));

        // The memory is divided into 64 shares. Three users below get eight shares each, three get
        // one share each, and the extents get the rest.
        let share_bytes = memory_bytes / 64;
        let extents_bytes = share_bytes * (64 - 3 * 8 - 3);
        let eight_shares_bytes = memory_bytes / 8;

        Self {
            schedule: Mutex::new(Schedule::new(extents_bytes)),
            sequences: Mutex::default(),

            index_memory: Budget::new(eight_shares_bytes),
            response_memory: Budget::new(eight_shares_bytes),
            layouts: Cache::new(eight_shares_bytes, &reporter),

            transaction_indexes: Cache::new(share_bytes, &reporter),
            aborted: Cache::new(share_bytes, &reporter),
            without_aborts: Cache::new(share_bytes, &reporter),

            // A quarter of `response_memory`.
            response_bytes_max: (memory_bytes / 32) as usize,
            lookups: Cache::new(0, &reporter),
            schedule_changed: Notify::new(),
            download_ended: Notify::new(),
            reporter,
            threads: Semaphore::new(cores().div_ceil(2)),
            pacer: Pacer::default(),
        }
    }

    /// Ends the lease of an extent that its reader has finished, so that a queued download can take
    /// its memory.
    pub fn release(&self, key: ExtentKey) {
        let mut schedule = self.schedule.lock();
        if schedule.release(key) && schedule.has_queue() {
            self.schedule_changed.notify_one();
        }
    }
}

impl<T: Send + Sync + 'static> Weighted for Vec<T> {
    fn weight_bytes(&self) -> Option<u64> {
        Some((LIST_OVERHEAD_BYTES + size_of_val(self.as_slice())) as u64)
    }
}

/// The results in `Downloads::lookups` are never kept.
impl Weighted for () {
    fn weight_bytes(&self) -> Option<u64> {
        None
    }
}

impl Tier {
    /// Starts the queued downloads. Never returns.
    pub(crate) async fn run_downloads(self: Arc<Self>) {
        let mut checked_at = Instant::now();

        loop {
            let now = Instant::now();
            let mut expiring = Vec::new();

            let (admitted, has_queue) = {
                let mut schedule = self.downloads.schedule.lock();

                // Each new download wakes this loop. The scans of all entries need not run that
                // often.
                if now >= checked_at + BUSY_INTERVAL {
                    let downloads = schedule.expiring(now);
                    expiring.extend(downloads.map(|download| download.partition.clone()));
                    self.waits.expire();
                    checked_at = now;
                }

                let admitted = schedule.admit(now);
                (admitted, schedule.has_queue())
            };

            for download in admitted {
                self.start_download(download);
            }

            // The requests that still wait read again, which keeps their downloads in the queue.
            for partition in &expiring {
                partition.wake_waiters();
            }

            let interval = if has_queue {
                BUSY_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            let _ = timeout(interval, self.downloads.schedule_changed.notified()).await;
        }
    }

    /// Returns the layout of a segment from the cache, or starts its download.
    pub(crate) fn layout(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
    ) -> Entry<Layout> {
        self.downloads.layouts.get(segment.id, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            let segment = segment.clone();

            async move {
                let layout = tier.load_layout(&partition, segment).await;
                partition.update_remote_stats(|stats| stats.fetches.record(layout.is_ok(), 0));
                layout
            }
        })
    }

    /// Returns an extent, or queues its download. The end of that wakes the requests that wait for
    /// `partition`.
    pub(crate) fn request_extent(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number: usize,
    ) -> Lookup<Arc<Extent>> {
        let key = layout.extent_key(number);
        let positions = layout.positions(number);
        let cost = layout.cost(&positions);

        // Large compression or encryption chunks make for large extents, so the limit grows with
        // the target size.
        if cost.kept_bytes > EXTENT_BYTES_MAX.max(2 * layout.extent_bytes()) {
            let why = format!(
                "the batch at byte {} of the segment is invalid or too large",
                positions.start
            );
            return Lookup::Failed(TierError::damaged(&layout.name.key(LOG))(why));
        }

        let new_download = || {
            self.downloads.schedule_changed.notify_one();
            self.new_download(partition, layout, number)
        };
        let lookup =
            self.downloads
                .schedule
                .lock()
                .request(key, cost, Instant::now(), new_download);

        if let Lookup::Ready(extent) = &lookup {
            // The layout may have been evicted and loaded again since the download recorded this.
            layout.set_end(number, extent.offsets.end);
        }
        lookup
    }

    /// Like [`Self::request_extent`], but waits for the download.
    pub(crate) async fn wait_for_extent(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number: usize,
    ) -> Result<Arc<Extent>> {
        loop {
            // Created before the lookup, so that a download that ends in between is not missed.
            let ended = self.downloads.download_ended.notified();

            match self.request_extent(partition, layout, number) {
                Lookup::Ready(extent) => return Ok(extent),
                Lookup::Failed(error) => return Err(error),
                Lookup::Pending(_) => {
                    // A queued download is dropped unless it is requested again within its lease.
                    let _ = timeout(LEASE / 4, ended).await;
                }
            }
        }
    }

    /// Starts the downloads of these extents before a reader needs them. Stops and returns false at
    /// the first one that cannot start, as when the link or the memory has no room.
    ///
    /// `window` is the number of extents of the whole read-ahead, which can span several segments.
    /// The schedule stores it with each extent, to size the read-ahead that starts there.
    pub(crate) fn read_extents_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        numbers: Range<usize>,
        window: usize,
    ) -> bool {
        let now = Instant::now();

        for number in numbers.start..numbers.end.min(layout.extent_count()) {
            let key = layout.extent_key(number);
            let cost = layout.cost(&layout.positions(number));

            let mut schedule = self.downloads.schedule.lock();
            if schedule.contains(key) {
                continue;
            }
            let is_admitted = schedule.try_admit_ahead(key, cost, window, now);
            drop(schedule);
            if !is_admitted {
                return false;
            }

            let download = self.new_download(partition, layout, number);
            self.start_download(download);
        }

        true
    }

    fn new_download(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number: usize,
    ) -> Download {
        Download {
            partition: partition.clone(),
            layout: layout.clone(),
            number,
            wait: self.waits.begin(partition, WaitKind::Read),
        }
    }

    /// The download runs to its end even if its requests have ended, so a reader makes progress
    /// however slow the store is.
    fn start_download(self: &Arc<Self>, download: Download) {
        self.runtime.spawn(self.clone().run_download(download));
    }

    /// Downloads an extent, stores the result in the schedule, and wakes its readers.
    async fn run_download(self: Arc<Self>, download: Download) {
        let Download {
            partition,
            layout,
            number,
            wait,
        } = download;
        let downloads = &self.downloads;

        let load = without_panic(self.load_extent(&layout, number));
        let result = wait.during(load).await;

        let bytes = match &result {
            Ok((extent, _)) => extent.batches.len() as u64,
            Err(_) => 0,
        };
        partition.update_remote_stats(|stats| stats.fetches.record(result.is_ok(), bytes));

        let key = layout.extent_key(number);
        let error = result.as_ref().err().cloned();
        let is_retry = downloads
            .schedule
            .lock()
            .finish(key, result, Instant::now());
        downloads
            .reporter
            .report(&partition, error.as_ref(), is_retry);

        partition.wake_waiters();
        downloads.download_ended.notify_waiters();
        downloads.schedule_changed.notify_one();
    }

    /// Returns the aborted transactions whose markers are in a segment from the cache, or starts
    /// their download.
    pub(crate) fn transaction_index(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
    ) -> Entry<Vec<AbortedTxn>> {
        let cache = &self.downloads.transaction_indexes;
        cache.get(segment.id, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            let segment = segment.clone();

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
        let cipher = layout.decoder.transform.cipher.as_ref();

        // An encrypted index is in memory twice while it is decrypted.
        let copies = if cipher.is_some() { 2 } else { 1 };
        let peak_bytes = copies * u64::from(layout.indexes.of(kind).size);
        let _memory = self.downloads.index_memory.acquire(peak_bytes).await;

        let key = layout.name.key(INDEXES);
        self.store.index(&key, &layout.indexes, cipher, kind).await
    }

    /// Downloads and verifies an extent. Also returns the duration of the transfer.
    async fn load_extent(
        &self,
        layout: &Arc<Layout>,
        number: usize,
    ) -> Result<(Arc<Extent>, Duration)> {
        let positions = layout.positions(number);

        // A download that hangs stops counting towards the link, so that it does not block others.
        let on_silence = || {
            let key = layout.extent_key(number);
            self.downloads.schedule.lock().record_silence(key);
            self.downloads.schedule_changed.notify_one();
        };
        let (batches, duration) = self.download(layout, positions.clone(), on_silence).await?;

        let offsets = layout.segment.offsets.clone();
        let verify = move || Ok(Extent::verified(batches, offsets));

        // The outer error is a failure of the thread, and the inner one describes a damaged batch.
        let extent = self.run_cpu_work(verify).await?.map_err(|why| {
            let why = format!(
                "in the range from byte {} of the segment: {why}",
                positions.start
            );
            TierError::damaged(&layout.name.key(LOG))(why)
        })?;

        layout.set_end(number, extent.offsets.end);
        Ok((Arc::new(extent), duration))
    }

    /// Returns a range of the segment file, and the duration of its transfer. The caller must have
    /// reserved the memory. Calls `on_silence` once if the store sends nothing for a few seconds.
    pub(crate) async fn download(
        &self,
        layout: &Arc<Layout>,
        plain: Range<u64>,
        on_silence: impl FnOnce(),
    ) -> Result<(Bytes, Duration)> {
        let key = layout.name.key(LOG);
        let stored_range = layout.decoder.stored_range(&plain);

        let bytes_per_second = self
            .replicas
            .config()
            .get(keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND);
        let stored_bytes = stored_range.end - stored_range.start;
        self.downloads
            .pacer
            .wait(stored_bytes, bytes_per_second)
            .await;

        let start = Instant::now();
        let stored = self
            .store
            .get_watched(&key, stored_range, on_silence)
            .await?;
        let duration = start.elapsed();
        if layout.decoder.transform.is_identity() {
            return Ok((stored, duration));
        }

        let layout = layout.clone();
        self.run_cpu_work(move || {
            let mut bytes = Vec::with_capacity((plain.end - plain.start) as usize);
            layout
                .decoder
                .decode(&plain, &stored, |part| bytes.extend_from_slice(part))
                .map_err(TierError::damaged(&key))?;
            Ok((bytes.into(), duration))
        })
        .await
    }

    /// Runs the CPU work of a read on a blocking thread, which regularly yields its core.
    pub(crate) async fn run_cpu_work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let _permit = self.downloads.threads.acquire().await;
        spawn_blocking(|| background::run(work)).await?
    }
}
