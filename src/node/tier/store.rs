//! The objects of remote segments. All errors name the key.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, GetResultPayload, ObjectMeta, ObjectStore,
    ObjectStoreExt as _, PutMultipartOptions, PutOptions,
};
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::tiered::{Backend, PluginSettings, TieredSettings};
use ottla_config::{BrokerConfig, SettingError, keys};
use parking_lot::Mutex;
use rsa::pkcs8::{DecodePrivateKey as _, DecodePublicKey as _};
use rsa::{PrivateKey, PublicKey};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use crate::backend;
use crate::error::{Result, TierError, failed, store_error};
use crate::format::encryption::{Cipher, KeyRing};
use crate::format::indexes::{self, CHECKSUMS_BYTES};
use crate::format::manifest::{IndexKind, IndexRanges};
use crate::format::records::ObjectName;
use crate::limits::{InFlight, Link, stall_timeout, watch};
use crate::segments::RemoteSegment;
use crate::transfers::Transfers;
use crate::upload::{PART_BYTES, PARTS_IN_FLIGHT, Upload};

pub const LOG: &str = "log";
pub const INDEXES: &str = "indexes";
pub const MANIFEST: &str = "rsm-manifest";
/// The objects of a segment, in the order of their deletion.
pub const SUFFIXES: [&str; 3] = [MANIFEST, INDEXES, LOG];

pub const DELETES_IN_FLIGHT: usize = 8;
/// The chunk sizes take up to 10 MiB before they are compressed.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;
const INDEX_BYTES_MAX: u32 = 256 << 20;
/// Smaller uploads do not wait for the parts of other segments.
const LINK_BYTES_MIN: u64 = 1 << 20;
/// An empty directory in the root of a file system, which shows that it is mounted while it has no
/// objects.
const MOUNT_SENTINEL: &str = "ottla-mounted";
/// Each request to a file system occupies a thread of the blocking pool, which the logs also need.
const FILE_REQUESTS_MAX: usize = 32;

/// The object store of a broker, with its settings and keys.
pub struct RemoteStore {
    objects: Arc<dyn ObjectStore>,
    attributes: Attributes,
    file_requests: Arc<Semaphore>,
    uploads: Arc<Link>,
    transfers: Arc<Transfers>,
    /// Keys of probes that may still exist. The next deletions use them again, so that they do not
    /// accumulate.
    failed_probes: Mutex<Vec<String>>,
    pub(crate) settings: TieredSettings,
    pub(crate) keys: KeyRing,
}

impl ObjectName {
    pub fn key(&self, suffix: &str) -> String {
        format!("{}{}.{suffix}", self.prefix, self.path)
    }
}

/// Formats the bucket and the key prefix as a URL.
impl fmt::Display for RemoteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

impl RemoteStore {
    /// Returns `None` if tiered storage is disabled. Sends no request, so that a broker also starts
    /// during an outage. Blocks.
    pub fn open(config: &BrokerConfig) -> Result<Option<Self>, SettingError> {
        Self::open_with(config, true)
    }

    /// Like [`Self::open`], but does not create the directory of a file system.
    pub fn open_for_tool(config: &BrokerConfig) -> Result<Option<Self>, SettingError> {
        Self::open_with(config, false)
    }

    fn open_with(config: &BrokerConfig, is_broker: bool) -> Result<Option<Self>, SettingError> {
        let Some(mut settings) = TieredSettings::of(config)? else {
            return Ok(None);
        };
        if let Backend::FileSystem { creates_root, .. } = &mut settings.backend {
            *creates_root &= is_broker;
        }
        let plugin = PluginSettings::of_storage(config);
        let invalid = |key: &str, why: String| match config.raw_value(keys::OTTLA_TIERED_URL.name())
        {
            Some(_) => config.locate(SettingError::new(keys::OTTLA_TIERED_URL.name(), why)),
            None => plugin.error(key, why),
        };
        path(&format!("{}x", settings.key_prefix))
            .map_err(|error| invalid("key.prefix", error.to_string()))?;
        let objects = backend::open(&settings.backend, &plugin)?
            .map_err(|why| invalid("storage.backend.class", why))?;
        let class = plugin
            .get("storage.s3.storage.class")
            .filter(|_| matches!(settings.backend, Backend::S3 { .. }));
        let attributes = class.map(|class| (Attribute::StorageClass, class.to_owned()));
        let transfers = match settings.backend {
            Backend::FileSystem { .. } => Transfers::default(),
            _ => Transfers::start()
                .map_err(|error| invalid("storage.backend.class", error.to_string()))?,
        };
        Ok(Some(Self {
            transfers: Arc::new(transfers),
            objects,
            attributes: attributes.into_iter().collect(),
            file_requests: Arc::new(Semaphore::new(FILE_REQUESTS_MAX)),
            uploads: Arc::new(Link::new(InFlight::new(
                (PARTS_IN_FLIGHT * PART_BYTES) as u64,
                PART_BYTES as u64,
            ))),
            failed_probes: Mutex::default(),
            keys: key_ring(&settings, &plugin)?,
            settings,
        }))
    }

    /// Writes, reads and deletes a small object.
    pub async fn check_access(&self) -> Result<()> {
        let key = self.probe_key();
        self.put(&key, key.clone().into()).await?;
        let read = self.get_range(&key, 0..key.len() as u64).await;
        self.delete(&key).await.and(read.map(drop))
    }

    /// Fails if the directory of a file system is missing. A write would create it again, and a
    /// deletion would find nothing.
    pub(crate) async fn check_root(&self) -> Result<()> {
        self.is_empty_directory().await.map(drop)
    }

    /// Returns whether the store is a file system whose directory has no entries. Fails if that
    /// cannot be read.
    pub(crate) async fn is_empty_directory(&self) -> Result<bool> {
        let Backend::FileSystem { root, .. } = &self.settings.backend else {
            return Ok(false);
        };
        let directory = root.clone();
        let read = self.on_file_system(0, async {
            tokio::fs::read_dir(directory).await?.next_entry().await
        });
        let first = read.await.and_then(|read| read);
        first.map(|first| first.is_none()).map_err(|error| {
            TierError::local(format!("{} is not available: {error}", root.display()))
        })
    }

    /// Fails if the directory of a file system is missing or empty. Deletions would then succeed,
    /// although the file system that has the objects may not be mounted.
    pub(crate) async fn prepare_deletions(&self) -> Result<()> {
        if self.is_empty_directory().await? {
            return Err(TierError::Local(format!(
                "{self} is empty, but the metadata lists segments. Mount the file system that all \
                 brokers share. If the objects are lost, create any file in the directory"
            )));
        }
        self.mark_mounted().await;
        Ok(())
    }

    /// Keeps the directory of a file system from looking unmounted while it has no objects.
    pub(crate) async fn mark_mounted(&self) {
        if let Backend::FileSystem { root, .. } = &self.settings.backend {
            // Deletions must also work on a full file system, so an error is ignored.
            let _ = self
                .on_file_system(0, tokio::fs::create_dir(root.join(MOUNT_SENTINEL)))
                .await;
        }
    }

    fn is_file_system(&self) -> bool {
        matches!(self.settings.backend, Backend::FileSystem { .. })
    }

    /// Limits the number and the duration of the requests to a file system, which shows no progress
    /// while it transfers `bytes`. After a timeout, a request keeps its permit until it ends.
    async fn on_file_system<T: Send + 'static>(
        &self,
        bytes: u64,
        request: impl Future<Output = T> + Send + 'static,
    ) -> std::io::Result<T> {
        let limited = async {
            let permit = self.file_requests.clone().acquire_owned().await;
            // With the box, requests with the same output share one task type.
            tokio::spawn(async move { (request.await, permit).0 }.boxed()).await
        };
        Ok(timeout(stall_timeout(bytes), limited).await??)
    }

    async fn request<T: Send + 'static, F>(
        &self,
        key: &str,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.transfer(key, 0, send).await
    }

    /// Sends a request that reads or writes up to `bytes`.
    async fn transfer<T: Send + 'static, F>(
        &self,
        key: &str,
        bytes: u64,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let request = send(self.objects.clone(), path(key)?);
        let response = match self.settings.backend {
            Backend::FileSystem { .. } => self
                .on_file_system(bytes, request)
                .await
                .map_err(|error| store_error(key, &error))?,
            _ => self.transfers.run(request).await,
        };
        response.map_err(failed(key))
    }

    pub(crate) fn name(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        segment: &RemoteSegment,
    ) -> ObjectName {
        let (topic_id, segment_id) = (uuid_to_string(id.topic_id), uuid_to_string(segment.id));
        let default = ObjectName {
            prefix: self.settings.key_prefix.clone(),
            path: format!(
                "{}-{topic_id}/{}/{:020}-{segment_id}",
                name.topic, name.partition, segment.offsets.start
            ),
        };
        let (mut named, custom) = (default.clone(), segment.custom_metadata.as_deref());
        // The custom metadata is not trusted to name the objects of another partition or segment.
        match custom.map(|custom| named.apply(custom)) {
            Some(Ok(())) if named.path == default.path => named,
            _ => default,
        }
    }

    pub(crate) async fn manifest(&self, key: &str) -> Result<Bytes> {
        let found = self.request(key, |objects, path| async move {
            let found = objects.get(&path).await?;
            if found.meta.size > MANIFEST_BYTES_MAX {
                return Ok(None);
            }
            found.bytes().await.map(Some)
        });
        found
            .await?
            .ok_or_else(|| TierError::damaged(key)("it is too large"))
    }

    /// Returns exactly these bytes.
    pub(crate) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes> {
        self.get_watched(key, range, || ()).await
    }

    /// Like [`Self::get_range`]. Calls `on_silence` once if the store sends nothing for a few
    /// seconds.
    pub(crate) async fn get_watched(
        &self,
        key: &str,
        range: Range<u64>,
        on_silence: impl FnOnce(),
    ) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let progress = Arc::new(Notify::new());
        let unobserved_bytes = if self.is_file_system() {
            range.end - range.start
        } else {
            0
        };
        let request = self.get_at_most(key, range.clone(), progress.clone());
        let bytes = watch(request, &progress, unobserved_bytes, on_silence).await?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(TierError::damaged(key)(format!(
                "it ends before byte {}",
                range.end
            )));
        }
        Ok(bytes)
    }

    /// Returns up to `len` bytes from `position` on, which may be the end of the object.
    async fn get_after(&self, key: &str, position: u64, len: u64) -> Result<Bytes> {
        // A range must start inside the object.
        let bytes = self
            .get_at_most(
                key,
                position.saturating_sub(1)..position + len,
                Arc::default(),
            )
            .await?;
        Ok(bytes.slice(bytes.len().min(1)..))
    }

    /// Notifies `progress` whenever bytes arrive over the network.
    async fn get_at_most(
        &self,
        key: &str,
        range: Range<u64>,
        progress: Arc<Notify>,
    ) -> Result<Bytes> {
        self.transfer(
            key,
            range.end.saturating_sub(range.start),
            |objects, path| async move {
                let mut found = objects
                    .get_opts(&path, GetOptions::new().with_range(Some(range)))
                    .await?;
                found.payload = match found.payload {
                    GetResultPayload::Stream(parts) => GetResultPayload::Stream(
                        parts.inspect(move |_| progress.notify_one()).boxed(),
                    ),
                    file => file,
                };
                found.bytes().await
            },
        )
        .await
    }

    /// Downloads, verifies and decrypts an index.
    pub(crate) async fn index(
        &self,
        key: &str,
        ranges: &IndexRanges,
        cipher: Option<&Cipher>,
        kind: IndexKind,
    ) -> Result<Vec<u8>> {
        let range = ranges.of(kind);
        if range.size > INDEX_BYTES_MAX {
            return Err(TierError::damaged(key)(
                "its manifest has an index that is too large",
            ));
        }
        let checksums = async {
            match kind {
                // Reads verify it against the batches, so its damage need not fail them.
                IndexKind::Offset => Ok(Bytes::new()),
                _ => {
                    self.get_after(key, ranges.end(), CHECKSUMS_BYTES as u64)
                        .await
                }
            }
        };
        let (stored, checksums) = tokio::try_join!(self.get_range(key, range.bytes()), checksums)?;
        indexes::verify(kind, &stored, &checksums).map_err(TierError::damaged(key))?;
        match cipher.filter(|_| !stored.is_empty()) {
            Some(cipher) => cipher.decrypt(&stored).map_err(TierError::damaged(key)),
            None => Ok(stored.into()),
        }
    }

    pub(crate) async fn size_bytes(&self, key: &str) -> Result<u64> {
        let found = self.request(
            key,
            |objects, path| async move { objects.head(&path).await },
        );
        Ok(found.await?.size)
    }

    /// Returns the keys of the directories in `parent`.
    pub(crate) async fn directories(&self, parent: &str) -> Result<Vec<String>> {
        let listed = self.request(parent, |objects, path| async move {
            objects.list_with_delimiter(Some(&path)).await
        });
        let listed = listed.await.map_err(|error| self.of_bucket(error))?;
        Ok(listed
            .common_prefixes
            .into_iter()
            .map(String::from)
            .collect())
    }

    /// Returns the objects below a directory.
    pub(crate) fn list(&self, directory: &str) -> Result<impl Stream<Item = Result<ObjectMeta>>> {
        let objects = self.objects.list(Some(&path(directory)?));
        Ok(objects.map(move |found| found.map_err(failed(directory))))
    }

    /// Copies an object inside the store.
    pub(crate) async fn copy(&self, from: &str, to: &str) -> Result<()> {
        let target = path(to)?;
        // On a file system, a copy is a hard link and a rename. If the target is the same inode,
        // the rename leaves the temporary link behind.
        self.remove(to).await?;
        self.request(from, |objects, path| async move {
            objects.copy(&path, &target).await
        })
        .await?;
        // Azure can complete a copy after its response.
        let (expected, found) = tokio::try_join!(self.size_bytes(from), self.size_bytes(to))?;
        (found == expected)
            .then_some(())
            .ok_or_else(|| TierError::damaged(to)("its copy is incomplete"))
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let (options, size_bytes) = (
            PutOptions::from(self.attributes.clone()),
            bytes.len() as u64,
        );
        let written = self.transfer(key, size_bytes, |objects, path| async move {
            objects.put_opts(&path, bytes.into(), options).await
        });
        let written = match size_bytes {
            LINK_BYTES_MIN.. => self.uploads.transfer(size_bytes, written).await,
            _ => written.await,
        };
        written.map(drop).map_err(|error| self.of_bucket(error))
    }

    /// Explains the status 404 for a request that needs no object.
    fn of_bucket(&self, error: TierError) -> TierError {
        match error {
            TierError::NotFound { .. } => {
                TierError::Local(format!("the bucket of {self} does not exist"))
            }
            error => error,
        }
    }

    pub(crate) async fn start_upload(&self, key: &str) -> Result<Upload> {
        let options = PutMultipartOptions::from(self.attributes.clone());
        let upload = self.request(key, |objects, path| async move {
            objects.put_multipart_opts(&path, options).await
        });
        let upload = upload.await.map_err(|error| self.of_bucket(error))?;
        Ok(Upload::new(
            key,
            upload,
            self.uploads.clone(),
            self.transfers.clone(),
            self.is_file_system(),
        ))
    }

    /// Succeeds also if the object does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<()> {
        let missing = (!self.remove(key).await?).then(|| key.to_owned());
        self.confirm_deletions(missing.into_iter().collect()).await
    }

    /// Completes the deletion of the objects for which [`Self::remove`] has returned false.
    ///
    /// The status 404 is also the response for a missing bucket, and that of a gateway without a
    /// route. Only the deletion of an existing object proves that requests reach the bucket. That
    /// probe has a random key, because several brokers may delete the same objects.
    pub(crate) async fn confirm_deletions(&self, keys: Vec<String>) -> Result<()> {
        let left_over = self.failed_probes.lock().pop();
        if self.is_file_system() || (keys.is_empty() && left_over.is_none()) {
            return Ok(());
        }
        let mut next = left_over.or_else(|| Some(self.probe_key()));
        // Concurrent deletions may have left several probes, and this may be the last deletion.
        while let Some(probe) = next {
            if let Err(error) = self.write_and_remove(&probe).await {
                self.failed_probes.lock().push(probe);
                return Err(error);
            }
            next = self.failed_probes.lock().pop();
        }
        // The bucket may have returned only after the first attempt.
        stream::iter(keys)
            .map(Ok)
            .try_for_each_concurrent(DELETES_IN_FLIGHT, |key| async move {
                self.remove(&key).await.map(drop)
            })
            .await
    }

    fn probe_key(&self) -> String {
        format!(
            "{}ottla-check-{}",
            self.settings.key_prefix,
            uuid_to_string(random_id())
        )
    }

    async fn write_and_remove(&self, key: &str) -> Result<()> {
        self.put(key, Bytes::new()).await?;
        let is_removed = self.remove(key).await?;
        is_removed.then_some(()).ok_or_else(|| TierError::Store {
            key: key.to_owned(),
            why: "the store reports that the object does not exist, although it was just written"
                .to_owned(),
        })
    }

    /// Returns false if the store reports that the object does not exist.
    pub(crate) async fn remove(&self, key: &str) -> Result<bool> {
        if let Backend::FileSystem { root, .. } = &self.settings.backend {
            // A crash during an upload leaves a temporary file. The crate `object_store` appends a
            // number to its name, and can neither list nor delete such files.
            let file = root.join(key).display().to_string();
            let removed = self.on_file_system(0, async move {
                for number in 0.. {
                    // Copies count from 0, and uploads from 1.
                    if tokio::fs::remove_file(format!("{file}#{number}"))
                        .await
                        .is_err()
                        && number > 0
                    {
                        break;
                    }
                }
            });
            removed.await.map_err(|error| store_error(key, &error))?;
        }
        match self
            .request(
                key,
                |objects, path| async move { objects.delete(&path).await },
            )
            .await
        {
            Err(TierError::NotFound { .. }) => Ok(false),
            deleted => deleted.map(|()| true),
        }
    }
}

/// Fails for a key that the client would change, such as one with a leading slash.
fn path(key: &str) -> Result<Path> {
    let path = Path::parse(key).ok().filter(|path| path.as_ref() == key);
    path.ok_or_else(|| {
        TierError::local(format!(
            "{key} is not a valid object key: it must not contain empty or relative path segments"
        ))
    })
}

/// Reads the key pairs. Checks that the one for new segments decrypts its own data keys, because
/// the segments would be lost otherwise.
fn key_ring(
    settings: &TieredSettings,
    plugin: &PluginSettings<'_>,
) -> Result<KeyRing, SettingError> {
    let mut ring = KeyRing::default();
    for pair in &settings.key_pairs {
        let read = |(key, path): &(String, std::path::PathBuf)| {
            std::fs::read_to_string(path).map_err(|error| {
                plugin.error(key, format!("cannot read {}: {error}", path.display()))
            })
        };
        let public = PublicKey::from_public_key_pem(read(&pair.public)?.trim());
        let public = public.map_err(|error| {
            plugin.error(
                &pair.public.0,
                format!("is not an RSA PUBLIC KEY in PEM: {error}"),
            )
        })?;
        let private = PrivateKey::from_pkcs8_pem(read(&pair.private)?.trim());
        let private = private.map_err(|error| {
            plugin.error(
                &pair.private.0,
                format!("is not an RSA PRIVATE KEY in PEM: {error}"),
            )
        })?;
        ring.0.insert(pair.id.clone(), (public, private));
    }
    if let Some(id) = &settings.encryption_key_id {
        let round_trip = ring.generate(id).and_then(|wrapped| ring.open(&wrapped));
        round_trip.map_err(|why| plugin.error("encryption.key.pair.id", why))?;
    }
    Ok(ring)
}

#[cfg(test)]
mod tests {
    //! Tests of deletions and of error messages.

    use super::*;
    use crate::error::summary;

    /// Returns a store with the rules of S3, whose objects are in memory.
    fn in_memory() -> RemoteStore {
        RemoteStore {
            objects: Arc::new(object_store::memory::InMemory::new()),
            attributes: Attributes::new(),
            file_requests: Arc::new(Semaphore::new(1)),
            uploads: Arc::new(Link::new(InFlight::new(1, 1))),
            failed_probes: Mutex::default(),
            transfers: Arc::default(),
            keys: KeyRing::default(),
            settings: TieredSettings {
                backend: Backend::S3 {
                    bucket: "b".to_owned(),
                },
                key_prefix: String::new(),
                chunk_bytes: 1,
                compresses: false,
                uses_compression_heuristic: false,
                encryption_key_id: None,
                key_pairs: Vec::new(),
                custom_fields: Vec::new(),
                upload_bytes_per_second: 1,
                metadata_topic: ottla_config::tiered::MetadataTopicSettings {
                    partitions: 1,
                    replication_factor: 1,
                    min_insync_replicas: 1,
                    retention_ms: -1,
                },
            },
        }
    }

    #[tokio::test]
    async fn an_outage_during_a_deletion_leaves_neither_objects_nor_probes() {
        let (store, key) = (in_memory(), "segment".to_owned());
        store.put(&key, Bytes::new()).await.unwrap();
        store.confirm_deletions(vec![key]).await.unwrap();
        assert_eq!(store.objects.list(None).count().await, 0);

        let probe = store.probe_key();
        store.put(&probe, Bytes::new()).await.unwrap();
        store.failed_probes.lock().push(probe);
        store.confirm_deletions(vec![]).await.unwrap();
        assert_eq!(store.objects.list(None).count().await, 0);
    }

    #[test]
    fn errors_have_no_signatures() {
        assert_eq!(
            summary("PUT https://host/key?sig=secret failed:\n why?"),
            "PUT https://host/key failed: why?"
        );
        assert_eq!(
            summary("PUT http://user:secret@host/key failed"),
            "PUT http://[hidden]@host/key failed"
        );
    }

    #[tokio::test]
    async fn a_deletion_removes_all_probes_that_have_failed() {
        let store = in_memory();
        for probe in ["a", "b"] {
            store.put(probe, Bytes::new()).await.unwrap();
            store.failed_probes.lock().push(probe.to_owned());
        }
        store.confirm_deletions(Vec::new()).await.unwrap();
        assert_eq!(store.objects.list(None).count().await, 0);
    }
}
