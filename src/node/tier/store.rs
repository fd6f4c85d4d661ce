//! Reads, writes and deletes the objects of remote segments. All errors name the key.
//!
//! A request to a cloud store runs on the threads of [`Transfers`], and its HTTP client applies the
//! timeouts. A file system has no such client, so this module limits its requests, and checks that
//! it is mounted.
//!
//! A segment has three objects: the segment file, its indexes, and a *manifest* that describes
//! both. Their format and the settings of the store are those of the *plugin*, Aiven's
//! `RemoteStorageManager` for Apache Kafka. A *probe* is a temporary object that proves that
//! requests reach the bucket.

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
use crate::format::encryption::{Cipher, KeyPair, KeyRing};
use crate::format::indexes::{self, CHECKSUMS_BYTES};
use crate::format::manifest::{IndexKind, IndexRanges};
use crate::format::records::ObjectName;
use crate::limits::{InFlight, Link, stall_timeout, watch};
use crate::segments::RemoteSegment;
use crate::transfers::Transfers;
use crate::upload::{PART_BYTES, PARTS_IN_FLIGHT, Upload};

// The suffixes of the keys of a segment.
pub const LOG: &str = "log";
pub const INDEXES: &str = "indexes";
pub const MANIFEST: &str = "rsm-manifest";
/// The objects of a segment, in the order of their deletion. The manifest goes first, because a
/// restore takes it as the proof that the others exist.
pub const SUFFIXES: [&str; 3] = [MANIFEST, INDEXES, LOG];

pub const DELETES_IN_FLIGHT: usize = 8;
/// The bulk of a manifest is the list of the sizes of the compressed chunks of the segment file,
/// which takes up to 10 MiB before its own compression.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;
const INDEX_BYTES_MAX: u32 = 256 << 20;
/// Size from which an upload waits for the limit of the bytes in flight. Smaller ones do not queue
/// behind the parts of other segments.
const LINK_BYTES_MIN: u64 = 1 << 20;
/// An empty directory in the root of a file system, which shows that it is mounted while it has no
/// objects.
const MOUNT_SENTINEL: &str = "ottla-mounted";
/// Each request to a file system occupies a thread of the blocking pool, which the logs also need.
const FILE_REQUESTS_MAX: usize = 32;

/// The object store of a broker, with its settings and keys.
pub struct RemoteStore {
    objects: Arc<dyn ObjectStore>,
    /// The attributes of new objects, which can have the storage class of S3.
    attributes: Attributes,

    file_requests: Arc<Semaphore>,
    /// Limits the bytes that all large uploads together have in flight.
    upload_link: Arc<Link>,
    transfers: Arc<Transfers>,
    /// Keys of probes that may still exist. The next deletions use them again, so that they do not
    /// accumulate.
    failed_probes: Mutex<Vec<String>>,

    pub(crate) settings: TieredSettings,
    pub(crate) keys: KeyRing,
}

impl ObjectName {
    /// Returns the key of one of the objects of the segment.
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

/// Opening the store.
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

        // An error names `ottla.tiered.url` if that is set, and otherwise the setting of the
        // plugin.
        let plugin = PluginSettings::of_storage(config);
        let url_key = keys::OTTLA_TIERED_URL.name();
        let invalid = |key: &str, why: String| match config.raw_value(url_key) {
            Some(_) => config.locate(SettingError::new(url_key, why)),
            None => plugin.error(key, why),
        };

        // A prefix may end with a slash, which a key must not, so the check uses a sample key.
        path(&format!("{}x", settings.key_prefix))
            .map_err(|error| invalid("key.prefix", error.to_string()))?;

        let objects = backend::open(&settings.backend, &plugin)?
            .map_err(|why| invalid("storage.backend.class", why))?;
        let mut attributes = Attributes::new();
        if let Some(class) = plugin.get("storage.s3.storage.class")
            && matches!(settings.backend, Backend::S3 { .. })
        {
            attributes.insert(Attribute::StorageClass, class.to_owned().into());
        }

        let transfers = match settings.backend {
            Backend::FileSystem { .. } => Transfers::default(),
            _ => Transfers::start()
                .map_err(|error| invalid("storage.backend.class", error.to_string()))?,
        };

        // The limit starts at the parts of one upload, and never falls below one part.
        let in_flight = InFlight::new((PARTS_IN_FLIGHT * PART_BYTES) as u64, PART_BYTES as u64);
        let keys = key_ring(&settings, &plugin)?;

        Ok(Some(Self {
            objects,
            attributes,
            file_requests: Arc::new(Semaphore::new(FILE_REQUESTS_MAX)),
            upload_link: Arc::new(Link::new(in_flight)),
            transfers: Arc::new(transfers),
            failed_probes: Mutex::default(),
            settings,
            keys,
        }))
    }

    /// Writes, reads and deletes a small object.
    pub async fn check_access(&self) -> Result<()> {
        let key = self.probe_key();
        self.put(&key, key.clone().into()).await?;

        // The object is deleted even if it cannot be read.
        let read = self.get_range(&key, 0..key.len() as u64).await;
        self.delete(&key).await?;
        read.map(drop)
    }
}

/// Checks that a file system is mounted. An unmounted one looks like a store without objects.
impl RemoteStore {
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

        match read.await.flatten() {
            Ok(first_entry) => Ok(first_entry.is_none()),
            Err(error) => Err(TierError::local(format!(
                "{} is not available: {error}",
                root.display()
            ))),
        }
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
            let create = tokio::fs::create_dir(root.join(MOUNT_SENTINEL));
            let _ = self.on_file_system(0, create).await;
        }
    }

    fn is_file_system(&self) -> bool {
        matches!(self.settings.backend, Backend::FileSystem { .. })
    }
}

/// The limits and the threads through which the requests pass.
impl RemoteStore {
    /// Limits the number and the duration of the requests to a file system, which shows no progress
    /// while it transfers `bytes`. After a timeout, a request keeps its permit until it ends.
    async fn on_file_system<T: Send + 'static>(
        &self,
        bytes: u64,
        request: impl Future<Output = T> + Send + 'static,
    ) -> std::io::Result<T> {
        let limited = async {
            let permit = self.file_requests.clone().acquire_owned().await;
            let task = async move {
                let response = request.await;
                drop(permit);
                response
            };

            // With the box, requests with the same output share one task type.
            tokio::spawn(task.boxed()).await
        };

        Ok(timeout(stall_timeout(bytes), limited).await??)
    }

    /// Like [`Self::sized_request`], for a request whose size does not extend its timeout.
    async fn request<T: Send + 'static, F>(
        &self,
        key: &str,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.sized_request(key, 0, send).await
    }

    /// Sends a request that reads or writes up to `bytes`.
    async fn sized_request<T: Send + 'static, F>(
        &self,
        key: &str,
        bytes: u64,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let request = send(self.objects.clone(), path(key)?);
        let response = if self.is_file_system() {
            self.on_file_system(bytes, request)
                .await
                .map_err(|error| store_error(key, &error))?
        } else {
            self.transfers.run(request).await
        };

        response.map_err(failed(key))
    }
}

/// Reads.
impl RemoteStore {
    /// Returns the name of the objects of a segment. Its custom metadata can override the key
    /// prefix.
    pub(crate) fn object_name(
        &self,
        id: TopicIdPartition,
        name: &TopicPartition,
        segment: &RemoteSegment,
    ) -> ObjectName {
        let topic_id = uuid_to_string(id.topic_id);
        let segment_id = uuid_to_string(segment.id);
        let default = ObjectName {
            prefix: self.settings.key_prefix.clone(),
            path: format!(
                "{}-{topic_id}/{}/{:020}-{segment_id}",
                name.topic, name.partition, segment.offsets.start
            ),
        };

        let Some(custom_metadata) = &segment.custom_metadata else {
            return default;
        };

        // The custom metadata is not trusted to name the objects of another partition or segment.
        let mut custom = default.clone();
        match custom.apply(custom_metadata) {
            Ok(()) if custom.path == default.path => custom,
            _ => default,
        }
    }

    /// Downloads a manifest without decoding it.
    pub(crate) async fn manifest(&self, key: &str) -> Result<Bytes> {
        let request = self.request(key, |objects, path| async move {
            let object = objects.get(&path).await?;
            if object.meta.size > MANIFEST_BYTES_MAX {
                return Ok(None);
            }
            object.bytes().await.map(Some)
        });

        let manifest = request.await?;
        manifest.ok_or_else(|| TierError::damaged(key)("it is too large"))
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

        let len = range.end - range.start;
        // A file is read in one call, which shows no progress until it ends.
        let unobserved_bytes = if self.is_file_system() { len } else { 0 };
        let progress = Arc::new(Notify::new());
        let request = self.get_at_most(key, range.clone(), progress.clone());
        let bytes = watch(request, &progress, unobserved_bytes, on_silence).await?;

        if bytes.len() as u64 != len {
            let why = format!("it ends before byte {}", range.end);
            return Err(TierError::damaged(key)(why));
        }

        Ok(bytes)
    }

    /// Returns up to `len` bytes from `position` on, which may be the end of the object. `position`
    /// must not be 0.
    async fn get_after(&self, key: &str, position: u64, len: u64) -> Result<Bytes> {
        // A store rejects a range that starts at the end of the object. The request therefore
        // starts one byte earlier, and that byte is removed from the result.
        let range = position.saturating_sub(1)..position + len;
        let bytes = self.get_at_most(key, range, Arc::default()).await?;

        let extra_bytes = bytes.len().min(1);
        Ok(bytes.slice(extra_bytes..))
    }

    /// Returns the part of `range` that the object has. Notifies `progress` whenever bytes arrive
    /// over the network.
    async fn get_at_most(
        &self,
        key: &str,
        range: Range<u64>,
        progress: Arc<Notify>,
    ) -> Result<Bytes> {
        let len = range.end.saturating_sub(range.start);
        let options = GetOptions::new().with_range(Some(range));

        self.sized_request(key, len, |objects, path| async move {
            let mut object = objects.get_opts(&path, options).await?;
            object.payload = match object.payload {
                GetResultPayload::Stream(parts) => {
                    let observed = parts.inspect(move |_| progress.notify_one());
                    GetResultPayload::Stream(observed.boxed())
                }
                file => file,
            };
            object.bytes().await
        })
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

        // The checksums follow the last index. The plugin writes none, and an empty list skips the
        // check.
        let checksums = async {
            match kind {
                // Reads verify the offset index against the batches, so its damage need not fail
                // them.
                IndexKind::Offset => Ok(Bytes::new()),
                _ => {
                    self.get_after(key, ranges.end(), CHECKSUMS_BYTES as u64)
                        .await
                }
            }
        };
        let (stored, checksums) = tokio::try_join!(self.get_range(key, range.bytes()), checksums)?;
        indexes::verify(kind, &stored, &checksums).map_err(TierError::damaged(key))?;

        // An empty index is not encrypted.
        match cipher {
            Some(cipher) if !stored.is_empty() => {
                cipher.decrypt(&stored).map_err(TierError::damaged(key))
            }
            _ => Ok(stored.into()),
        }
    }

    /// Returns the size of an object, or [`TierError::NotFound`].
    pub(crate) async fn size_bytes(&self, key: &str) -> Result<u64> {
        let head = self.request(
            key,
            |objects, path| async move { objects.head(&path).await },
        );
        Ok(head.await?.size)
    }

    /// Returns the keys of the directories in `parent`.
    pub(crate) async fn directories(&self, parent: &str) -> Result<Vec<String>> {
        let listed = self.request(parent, |objects, path| async move {
            objects.list_with_delimiter(Some(&path)).await
        });
        let listed = listed
            .await
            .map_err(|error| self.explain_not_found(error))?;

        let directories = listed.common_prefixes.into_iter().map(String::from);
        Ok(directories.collect())
    }

    /// Returns the objects below a directory.
    pub(crate) fn list(&self, directory: &str) -> Result<impl Stream<Item = Result<ObjectMeta>>> {
        let objects = self.objects.list(Some(&path(directory)?));
        Ok(objects.map_err(failed(directory)))
    }
}

/// Writes.
impl RemoteStore {
    /// Copies an object inside the store.
    pub(crate) async fn copy(&self, from: &str, to: &str) -> Result<()> {
        let target = path(to)?;

        // On a file system, a copy is a hard link and a rename. If the target is the same inode,
        // the rename leaves the temporary link behind.
        self.delete_unconfirmed(to).await?;
        self.request(from, |objects, path| async move {
            objects.copy(&path, &target).await
        })
        .await?;

        // Azure can complete a copy after its response.
        let (source_bytes, copy_bytes) =
            tokio::try_join!(self.size_bytes(from), self.size_bytes(to))?;
        if copy_bytes != source_bytes {
            return Err(TierError::damaged(to)("its copy is incomplete"));
        }

        Ok(())
    }

    /// Writes an object with a single request.
    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let options = PutOptions::from(self.attributes.clone());
        let size_bytes = bytes.len() as u64;
        let request = self.sized_request(key, size_bytes, |objects, path| async move {
            objects.put_opts(&path, bytes.into(), options).await
        });

        let written = if size_bytes >= LINK_BYTES_MIN {
            self.upload_link.transfer(size_bytes, request).await
        } else {
            request.await
        };
        written.map_err(|error| self.explain_not_found(error))?;

        Ok(())
    }

    /// Explains the status 404 for a request that needs no object.
    fn explain_not_found(&self, error: TierError) -> TierError {
        match error {
            TierError::NotFound { .. } => {
                TierError::Local(format!("the bucket of {self} does not exist"))
            }
            error => error,
        }
    }

    /// Starts a multipart upload.
    pub(crate) async fn start_upload(&self, key: &str) -> Result<Upload> {
        let options = PutMultipartOptions::from(self.attributes.clone());
        let upload = self.request(key, |objects, path| async move {
            objects.put_multipart_opts(&path, options).await
        });
        let upload = upload
            .await
            .map_err(|error| self.explain_not_found(error))?;

        Ok(Upload::new(
            key,
            upload,
            self.upload_link.clone(),
            self.transfers.clone(),
            self.is_file_system(),
        ))
    }
}

/// Deletions.
impl RemoteStore {
    /// Deletes an object. Succeeds also if it does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<()> {
        let existed = self.delete_unconfirmed(key).await?;
        let missing = if existed {
            Vec::new()
        } else {
            vec![key.to_owned()]
        };
        self.confirm_deletions(missing).await
    }

    /// Completes the deletion of the objects for which [`Self::delete_unconfirmed`] has returned
    /// false.
    ///
    /// The status 404 does not prove that an object is gone. It is also the response for a missing
    /// bucket, and from a gateway without a route. So this function first writes and deletes a
    /// *probe*, an empty object, to prove that requests reach the bucket. It then deletes `keys`
    /// again.
    ///
    /// The probe has a random key, because several brokers may delete the same objects.
    pub(crate) async fn confirm_deletions(&self, keys: Vec<String>) -> Result<()> {
        // A file system needs no probe, because `prepare_deletions` checks that it is mounted.
        if self.is_file_system() {
            return Ok(());
        }

        // The key of a probe that has failed earlier is used again, which also removes its object.
        let first_probe = match self.take_failed_probe() {
            Some(failed_probe) => failed_probe,
            None if keys.is_empty() => return Ok(()),
            None => self.probe_key(),
        };
        self.run_probe(first_probe).await?;

        // The other failed probes are removed now too, because this may be the last deletion.
        while let Some(probe) = self.take_failed_probe() {
            self.run_probe(probe).await?;
        }

        // The bucket may have been unreachable during the first deletions, and have returned just
        // before the probe. The objects would then still exist.
        stream::iter(keys)
            .map(Ok)
            .try_for_each_concurrent(DELETES_IN_FLIGHT, |key| async move {
                self.delete_unconfirmed(&key).await.map(drop)
            })
            .await
    }

    /// Returns a new random key for a temporary object.
    fn probe_key(&self) -> String {
        format!(
            "{}ottla-check-{}",
            self.settings.key_prefix,
            uuid_to_string(random_id())
        )
    }

    fn take_failed_probe(&self) -> Option<String> {
        self.failed_probes.lock().pop()
    }

    /// Writes and deletes a probe. After a failure, the object may still exist, so its key is kept
    /// for the next deletion.
    async fn run_probe(&self, key: String) -> Result<()> {
        let result = self.write_and_delete(&key).await;
        if result.is_err() {
            self.failed_probes.lock().push(key);
        }
        result
    }

    async fn write_and_delete(&self, key: &str) -> Result<()> {
        self.put(key, Bytes::new()).await?;

        let existed = self.delete_unconfirmed(key).await?;
        if !existed {
            let why =
                "the store reports that the object does not exist, although it was just written";
            return Err(TierError::Store {
                key: key.to_owned(),
                why: why.to_owned(),
            });
        }

        Ok(())
    }

    /// Sends the request that deletes an object. Returns false if the store reports that it does
    /// not exist, which [`Self::confirm_deletions`] must then confirm.
    pub(crate) async fn delete_unconfirmed(&self, key: &str) -> Result<bool> {
        if let Backend::FileSystem { root, .. } = &self.settings.backend {
            let file = root.join(key).display().to_string();
            self.on_file_system(0, remove_temporary_files(file))
                .await
                .map_err(|error| store_error(key, &error))?;
        }

        let request = self.request(
            key,
            |objects, path| async move { objects.delete(&path).await },
        );
        match request.await {
            Ok(()) => Ok(true),
            Err(TierError::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Removes the temporary files that crashes during uploads of `file` have left. The crate
/// `object_store` appends a number to their names, and can neither list nor delete them.
async fn remove_temporary_files(file: String) {
    for number in 0.. {
        let removed = tokio::fs::remove_file(format!("{file}#{number}")).await;
        // Copies count from 0, and uploads from 1.
        if removed.is_err() && number > 0 {
            break;
        }
    }
}

/// Fails for a key that the client would change, such as one with a leading slash.
fn path(key: &str) -> Result<Path> {
    match Path::parse(key) {
        Ok(path) if path.as_ref() == key => Ok(path),
        _ => Err(TierError::local(format!(
            "{key} is not a valid object key: it must not contain empty or relative path segments"
        ))),
    }
}

/// Reads the key pairs. Checks that the one for new segments decrypts its own data keys, because
/// the segments would be lost otherwise.
fn key_ring(
    settings: &TieredSettings,
    plugin: &PluginSettings<'_>,
) -> Result<KeyRing, SettingError> {
    let read = |(setting, path): &(String, std::path::PathBuf)| {
        std::fs::read_to_string(path).map_err(|error| {
            plugin.error(setting, format!("cannot read {}: {error}", path.display()))
        })
    };

    let mut ring = KeyRing::default();
    for pair in &settings.key_pairs {
        let (public_setting, _) = &pair.public;
        let pem = read(&pair.public)?;
        let public = PublicKey::from_public_key_pem(pem.trim()).map_err(|error| {
            let why = format!("is not an RSA PUBLIC KEY in PEM: {error}");
            plugin.error(public_setting, why)
        })?;

        let (private_setting, _) = &pair.private;
        let pem = read(&pair.private)?;
        let private = PrivateKey::from_pkcs8_pem(pem.trim()).map_err(|error| {
            let why = format!("is not an RSA PRIVATE KEY in PEM: {error}");
            plugin.error(private_setting, why)
        })?;

        ring.insert(pair.id.clone(), KeyPair { public, private });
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
            upload_link: Arc::new(Link::new(InFlight::new(1, 1))),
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
        let store = in_memory();
        let key = "segment".to_owned();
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
